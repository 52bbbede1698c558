//! Decides which of the stored certificates serves each name. Pure.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use evenkeel_cluster::shared_entries::SharedEntry;
use evenkeel_core::model::{Catalog, SiteName};
use evenkeel_core::tls::{Certificate, CertificateName};

use super::imported::Imports;
use super::ordered::OrderedCertificate;
use super::store::{self, IMPORT_PREFIX};

/// The parsed certificates by the names of their secrets.
pub(super) type ParsedCertificates = BTreeMap<String, (SharedEntry, Certificate)>;

/// Returns the imported certificates, the latest first.
pub(super) fn select_imported(parsed: &ParsedCertificates, imports: &Imports, catalog: &Catalog) -> Vec<Certificate> {
    // A listener may have such a name as its `default`, which has to work as with an ordered certificate.
    let names = catalog.certificates().iter().flat_map(|wanted| &wanted.names);
    let below_wildcards: Vec<SiteName> = names
        .filter(|name| imports.covers(name) && imports.find(name.as_str()).is_none())
        .cloned()
        .collect();

    let stored = imports
        .all()
        .iter()
        .filter_map(|imported| parsed.get(&imported.entry()));
    stored
        .map(|(_, certificate)| with_covered_names(certificate, &below_wildcards))
        .collect()
}

/// Returns the ordered certificates that serve at least one name, each with the name of its secret.
pub(super) fn select_ordered(
    parsed: &ParsedCertificates,
    ordered: &[OrderedCertificate],
    now_ms: u64,
) -> Vec<(String, Certificate)> {
    let mut selected = Vec::new();
    let mut unserved = Vec::new();

    for OrderedCertificate { wanted, reduced, .. } in ordered {
        let entry = store::certificate_name(wanted);
        match parsed.get(&entry) {
            Some((_, certificate)) if reduced.is_none() && now_ms < certificate.validity().end_ms() => {
                selected.push((entry, with_covered_names(certificate, &wanted.names)));
            }
            _ => unserved.extend(wanted.names.iter().cloned()),
        }
    }

    selected.extend(select_substitutes(parsed, &unserved));
    selected
}

/// Finds substitutes for names that lack their own certificate, for example among the certificates from before the
/// names were changed. Each name gets the stored certificate that covers it and lasts longest. Returns each substitute
/// with the name of its secret.
fn select_substitutes(parsed: &ParsedCertificates, names: &[SiteName]) -> Vec<(String, Certificate)> {
    let mut candidates: Vec<_> = parsed
        .iter()
        .filter(|(entry, _)| !entry.starts_with(IMPORT_PREFIX))
        .collect();
    candidates
        .sort_by_key(|(_, (secret, certificate))| Reverse((certificate.validity().end_ms(), secret.changed_ms())));

    let mut unserved: BTreeSet<&str> = names.iter().map(SiteName::as_str).collect();
    let mut selected = Vec::new();
    for (entry, (_, candidate)) in candidates {
        if unserved.is_empty() {
            break;
        }

        // The candidate takes its names out of `unserved`, so that no later candidate serves them too.
        let take_if_unserved = |name: &CertificateName| unserved.remove(name.to_string().as_str());
        let substitute = with_covered_names(candidate, names).retain_names(take_if_unserved);
        if !substitute.names().is_empty() {
            selected.push((entry.clone(), substitute));
        }
    }
    selected
}

/// Calls [`Certificate::with_covered_names`] only for wildcards, because there may be thousands of names.
fn with_covered_names(certificate: &Certificate, names: &[SiteName]) -> Certificate {
    let has_wildcard = certificate
        .names()
        .iter()
        .any(|name| matches!(name, CertificateName::Wildcard(_)));
    if has_wildcard {
        certificate.clone().with_covered_names(names)
    } else {
        certificate.clone()
    }
}
