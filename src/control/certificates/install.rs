//! Gives the listeners and the DNS server the certificates and the answers to challenges that are in the shared
//! secrets.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use evenkeel_cluster::part::follow;
use evenkeel_cluster::secrets::{Secret, SecretTable, Secrets};
use evenkeel_cluster::supervise::next_change;
use evenkeel_core::model::{Catalog, SiteName};
use evenkeel_core::sys::spawn_blocking;
use evenkeel_core::tls::{Certificate, Challenge, ChallengeAnswers};

use super::handle::CertificateHandle;
use super::store::{self, CERTIFICATE_PREFIX, CHALLENGES_PREFIX};

/// The parsed certificates by the names of their secrets.
type ParsedCertificates = BTreeMap<String, (Secret, Certificate)>;

/// Installs certificates and answers, and remembers the certificates that it has parsed.
#[derive(Clone, Default)]
pub(super) struct Installer(Arc<Mutex<ParsedCertificates>>);

impl Installer {
    /// Installs the current certificates and answers.
    pub(super) async fn install(&self, secrets: &Secrets) {
        let (parsed, secrets) = (Arc::clone(&self.0), secrets.clone());
        let installing = spawn_blocking(move || {
            // With the lock, an earlier call cannot replace the result of a later one.
            let mut parsed = parsed.lock().unwrap_or_else(PoisonError::into_inner);
            let (context, table) = (secrets.context(), secrets.table());
            let catalog = Arc::clone(&context.state.load().applied.catalog);
            context.tls.set_challenges(answers(&table, &catalog));
            *parsed = parse_certificates(&table, std::mem::take(&mut parsed));
            context.tls.set_certificates(certificates_in_use(&parsed, &catalog));
        });
        // A panic was logged.
        let _ = installing.await;
    }
}

/// Installs certificates and answers whenever the secrets or the catalog change.
pub(super) async fn keep_installing(CertificateHandle { secrets, installer, .. }: CertificateHandle) {
    let (mut tables, mut states) = (secrets.subscribe(), secrets.context().state.subscribe());
    let mut catalog = Arc::clone(&states.borrow().applied.catalog);
    loop {
        installer.install(&secrets).await;
        tokio::select! {
            () = next_change(&mut tables) => {}
            _ = states.wait_for(|state| follow(&mut catalog, &state.applied.catalog)) => {}
        }
    }
}

fn answers(table: &SecretTable, catalog: &Catalog) -> ChallengeAnswers {
    // A host has one answer in TLS, and an earlier one may be left from a peer that has stopped.
    let mut entries: Vec<(&str, &Secret)> = table.with_prefix(CHALLENGES_PREFIX).collect();
    entries.sort_by_key(|(_, secret)| Reverse(secret.version));
    let lists = entries.into_iter().filter_map(|(name, _)| store::read::<Vec<Challenge>>(table, name));
    let names = catalog.certificates().iter().flat_map(|of| of.names.iter().filter(|name| of.uses_dns(name)));
    ChallengeAnswers::new(lists.flatten().collect(), names.map(SiteName::host))
}

fn parse_certificates(table: &SecretTable, mut known: ParsedCertificates) -> ParsedCertificates {
    let entries = table.with_prefix(CERTIFICATE_PREFIX).filter_map(|(name, secret)| {
        let unchanged = known.remove(name).filter(|(before, _)| before == secret);
        let parse = || Some((secret.clone(), parse_certificate(&secret.value).ok()?));
        Some((name.to_owned(), unchanged.or_else(parse)?))
    });
    entries.collect()
}

/// Reads a chain with its key.
pub(super) fn parse_certificate(pem: &str) -> Result<Certificate, String> {
    let certificates =
        Certificate::from_server_pem(pem.as_bytes(), pem.as_bytes()).map_err(|error| error.to_string())?;
    certificates.into_iter().next().ok_or_else(|| "there is no certificate".to_owned())
}

/// Returns the certificates of the catalog. If a name has none yet, because the names of its certificate were changed,
/// the earlier ones that are valid for it follow.
fn certificates_in_use(parsed: &ParsedCertificates, catalog: &Catalog) -> Vec<Certificate> {
    let (mut used, mut missing) = (Vec::new(), BTreeSet::new());
    for wanted in catalog.certificates() {
        match parsed.get(&store::certificate_name(wanted)) {
            Some((_, certificate)) => used.push(certificate.clone().with_covered_names(&wanted.names)),
            None => missing
                .extend(wanted.names.iter().flat_map(|of| of.covering_wildcard().into_iter().chain([of.clone()]))),
        }
    }
    let is_needed = |of: &&Certificate| {
        of.names().iter().any(|name| name.to_string().parse().is_ok_and(|name: SiteName| missing.contains(&name)))
    };
    let mut earlier: Vec<Certificate> = parsed.values().map(|(_, of)| of).filter(is_needed).cloned().collect();
    earlier.sort_by_key(|certificate| Reverse(certificate.validity().end_ms()));
    used.extend(earlier);
    used
}
