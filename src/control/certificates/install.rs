//! Gives the listeners and the DNS server the certificates and the answers to challenges that are in the shared
//! secrets.

use std::cmp::Reverse;
use std::sync::{Arc, Mutex};

use evenkeel_cluster::part::follow;
use evenkeel_cluster::shared_entries::{EntryTable, SharedEntries, SharedEntry};
use evenkeel_cluster::supervise::next_change;
use evenkeel_core::model::{Catalog, SiteName};
use evenkeel_core::sys::{self, spawn_blocking};
use evenkeel_core::tls::{Certificate, Challenge, ChallengeAnswers};

use super::handle::CertificateHandle;
use super::imported::Imports;
use super::ordered;
use super::selection::{ParsedCertificates, select_imported, select_ordered};
use super::store::{self, CERTIFICATE_PREFIX, CHALLENGES_PREFIX, parse_certificate};

/// Installs certificates and answers, and remembers the certificates that it has parsed.
#[derive(Clone, Default)]
pub(super) struct Installer(Arc<Mutex<ParsedCertificates>>);

impl Installer {
    /// Installs the current certificates and answers. Returns the ordered certificates in use, each with the name of
    /// its secret; `None` after a panic, which is logged.
    pub(super) async fn install(&self, shared_entries: &SharedEntries) -> Option<Vec<(String, Certificate)>> {
        let parsed = Arc::clone(&self.0);
        let shared_entries = shared_entries.clone();
        let installing = spawn_blocking(move || {
            // With the lock, an earlier call cannot replace the result of a later one.
            let mut parsed = sys::lock(&parsed);
            let context = shared_entries.context();
            let table = shared_entries.table();
            let catalog = Arc::clone(&context.state.load().applied.catalog);
            context.tls.set_challenges(answers(&table, &catalog));

            *parsed = parse_certificates(&table, std::mem::take(&mut parsed));

            let imports = Imports::read(&table, shared_entries.is_kept_here());
            context.tls.imported.set(imports.uses());

            let ordered = select_ordered(&parsed, &ordered::list(&catalog, &table, &imports), sys::wall_now_ms());
            let mut certificates = select_imported(&parsed, &imports, &catalog);
            certificates.extend(ordered.iter().map(|(_, certificate)| certificate.clone()));
            context.tls.set_certificates(certificates);
            ordered
        });
        installing.await.ok()
    }
}

/// Installs certificates and answers whenever the secrets or the catalog change.
pub(super) async fn keep_installing(
    CertificateHandle {
        shared_entries,
        installer,
        ..
    }: CertificateHandle,
) {
    let mut tables = shared_entries.subscribe();
    let mut states = shared_entries.context().state.subscribe();
    let mut catalog = Arc::clone(&states.borrow().applied.catalog);
    loop {
        installer.install(&shared_entries).await;
        tokio::select! {
            () = next_change(&mut tables) => {}
            _ = states.wait_for(|state| follow(&mut catalog, &state.applied.catalog)) => {}
        }
    }
}

fn answers(table: &EntryTable, catalog: &Catalog) -> ChallengeAnswers {
    // A host has one answer in TLS, and an earlier one may be left from a peer that has stopped.
    let mut entries: Vec<(&str, &SharedEntry)> = table.with_prefix(CHALLENGES_PREFIX).collect();
    entries.sort_by_key(|(_, secret)| Reverse(secret.version));
    let lists = entries
        .into_iter()
        .filter_map(|(name, _)| store::read::<Vec<Challenge>>(table, name));
    let names = catalog
        .certificates()
        .iter()
        .flat_map(|wanted| wanted.names.iter().filter(|name| wanted.uses_dns(name)));
    ChallengeAnswers::new(lists.flatten().collect(), names.map(SiteName::host))
}

fn parse_certificates(table: &EntryTable, mut known: ParsedCertificates) -> ParsedCertificates {
    let entries = table.with_prefix(CERTIFICATE_PREFIX).filter_map(|(name, secret)| {
        let unchanged = known.remove(name).filter(|(before, _)| before == secret);
        let parse = || Some((secret.clone(), parse_certificate(&secret.value).ok()?));
        Some((name.to_owned(), unchanged.or_else(parse)?))
    });
    entries.collect()
}
