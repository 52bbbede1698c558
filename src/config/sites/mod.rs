//! `[[site]]`: the short form for a pool or a folder, its routes and a certificate.
//!
//! `keys.rs` reads the sites, and `long_form.rs` makes what the catalog gets. The values that are passed on keep their
//! lines, and are checked like those of written pools and routes. [`SitePlaces`] then names the sites in the messages.
//! `checks.rs` completes their health checks, and `warnings.rs` finds valid sites that cannot work.

mod checks;
mod conditions;
mod keys;
mod last_slash;
mod long_form;
mod paths;
mod table_builder;
#[cfg(test)]
mod tests;
mod warnings;

use std::collections::{BTreeMap, BTreeSet};

use evenkeel_core::model::SiteName;
use evenkeel_core::model::bounds::{FOLDERS_MAX, ORDERED_CERTIFICATES_MAX, POOLS_MAX, ROUTES_MAX};
use evenkeel_core::settings::SectionReader;
use evenkeel_core::settings::{DocumentError, DocumentReader, DocumentTable, DocumentValue, ValueContent, ValueOrigin};

use self::keys::{Site, Sites};
use self::long_form::LongForm;
pub(super) use self::paths::PathScope;
pub(super) use self::warnings::warn_of_sites;

/// The places of the sites in a file.
#[derive(Debug, Default)]
pub(crate) struct SitePlaces {
    /// The line of each site, by its first host.
    origins: BTreeMap<String, ValueOrigin>,
    /// See [`LongForm::labels`].
    labels: BTreeMap<String, String>,
}

/// Adds the keys of sites to the reference and to the hints. [`expand`] has removed them from the document by now.
pub(super) fn describe(s: &mut SectionReader<'_>) {
    Sites::read(s, false);
}

/// Replaces the sites in a document by their long forms. If one has errors, they are reported, and none is added.
pub(super) fn expand(reader: &mut DocumentReader, root: &mut DocumentTable) -> SitePlaces {
    let written = DocumentTable(root.0.extract_if(.., |(key, _)| key == "site").collect());
    let Some(origin) = written.get("site").map(|sites| sites.origin.clone()) else {
        return SitePlaces::default();
    };
    let sites = read_sorted(reader, &written, &origin, root.get("acme").is_some());

    let covered = certificate_names(root);
    let written_routes = root.get("route").map(DocumentValue::elements).unwrap_or_default();
    let mut long_form = LongForm::default();
    for site in &sites {
        long_form.add_site(site, &sites, &covered, written_routes);
    }
    if !check_limits(reader, root, &long_form, sites.len()) {
        return SitePlaces::default();
    }

    add_to_list(root, "pool", Vec::new(), long_form.pools, &origin);
    let last_routes = [long_form.last_routes, long_form.default_routes].concat();
    add_to_list(root, "route", long_form.first_routes, last_routes, &origin);
    add_to_list(root, "certificate", Vec::new(), long_form.certificates, &origin);
    if !long_form.folders.is_empty()
        && let Some(shared) = root.tables_at(&["shared"], &origin).pop()
    {
        add_to_list(shared, "files", Vec::new(), long_form.folders, &origin);
    }

    let origins = sites
        .into_iter()
        .map(|site| (site.hosts[0].to_string(), site.keys.origin))
        .collect();
    SitePlaces {
        origins,
        labels: long_form.labels.into_iter().collect(),
    }
}

/// Reads the sites, sorted by their hosts. Returns none if one has errors.
fn read_sorted(
    reader: &mut DocumentReader,
    written: &DocumentTable,
    origin: &ValueOrigin,
    has_acme: bool,
) -> Vec<Site> {
    let listed_before = reader.settings.len();
    let sites = reader.read(written, origin.clone(), |s| Sites::read(s, has_acme));
    // The list of settings shows the long form.
    reader.settings.truncate(listed_before);

    let mut sites = sites.map(|sites| sites.list).unwrap_or_default();
    // Another order in the file is no change of the catalog.
    sites.sort_by(|one, other| one.hosts.cmp(&other.hosts));
    sites
}

/// Returns the valid names in the written certificates.
fn certificate_names(root: &DocumentTable) -> BTreeSet<SiteName> {
    let certificates = root.get("certificate").into_iter().flat_map(DocumentValue::elements);
    certificates
        .filter_map(|certificate| certificate.as_table()?.get("names"))
        .flat_map(DocumentValue::elements)
        .filter_map(|name| name.content.as_text()?.parse().ok())
        .collect()
}

/// Adds elements before and after the written ones of a list. A missing list is created with this origin.
fn add_to_list(
    root: &mut DocumentTable,
    key: &str,
    before: Vec<DocumentValue>,
    after: Vec<DocumentValue>,
    origin: &ValueOrigin,
) {
    if before.is_empty() && after.is_empty() {
        return;
    }
    if root.get(key).is_none() {
        root.set(key, ValueContent::List(Vec::new()).at(origin));
    }

    // The reader reports any other form.
    if let Some(ValueContent::List(list)) = root.get_mut(key).map(|value| &mut value.content) {
        list.splice(0..0, before);
        list.extend(after);
    }
}

/// Reports the first limit of a catalog that its sites exceed. Returns true if there is none.
fn check_limits(reader: &mut DocumentReader, root: &DocumentTable, long_form: &LongForm, sites: usize) -> bool {
    let routes = long_form.first_routes.len() + long_form.last_routes.len() + long_form.default_routes.len();
    let shared = root.get("shared").and_then(DocumentValue::as_table);
    let limits = [
        (
            "certificate",
            root.get("certificate"),
            long_form.certificates.len(),
            ORDERED_CERTIFICATES_MAX,
            "cover them with a wildcard [[certificate]]",
        ),
        (
            "pool",
            root.get("pool"),
            long_form.pools.len(),
            POOLS_MAX,
            "let sites with the same nodes share one [[pool]]",
        ),
        (
            "route",
            root.get("route"),
            routes,
            ROUTES_MAX,
            "remove paths, logins or limits, each of which is a route",
        ),
        (
            "folder",
            shared.and_then(|shared| shared.get("files")),
            long_form.folders.len(),
            FOLDERS_MAX,
            "let sites with the same folder name one [[shared.files]]",
        ),
    ];

    for (kind, list, needed, limit, advice) in limits {
        let written = list.map_or(0, |list| list.elements().len());
        let room = limit.saturating_sub(written);
        if needed > room {
            let why = format!("{sites} sites need {needed} {kind}s, but the catalog has room for {room}");
            reader.error(
                "site",
                why,
                &format!("join sites, each of which can have several hosts, or {advice}"),
            );
            return false;
        }
    }

    true
}

impl SitePlaces {
    /// Returns the file and the line of the site with this first host.
    pub(crate) fn origin(&self, site: &str) -> Option<&ValueOrigin> {
        self.origins.get(site)
    }

    /// Returns a message with the sites in place of the pools, routes and folders that were made for them.
    pub(crate) fn reword(&self, text: &str) -> String {
        let mut reworded = text.to_owned();
        for name in text.split('"') {
            for kind in ["pool", "route", "shared.files"] {
                let generated = format!("{kind} \"{name}\"");
                let Some(site) = self.labels.get(&generated) else {
                    continue;
                };

                // A site has the keys of `then` at its top level, and its `files` is the `root` of the folder.
                reworded = reworded
                    .replace(&format!("{generated} then."), &format!("{site} "))
                    .replace(&format!("{generated} root"), site)
                    .replace(&generated, site);
            }
        }
        reworded
    }

    /// Names the sites in errors.
    pub(super) fn reword_errors(&self, errors: &mut DocumentError) {
        for fault in &mut errors.faults {
            fault.key = self.reword(&fault.key);
        }
    }
}
