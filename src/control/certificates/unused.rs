//! Removes the certificates that the catalog no longer needs. Otherwise names that keep changing would fill the shared
//! table, and no new name would get a certificate.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use evenkeel_cluster::shared_entries::{EntryChange, EntryTable, SharedEntries};
use evenkeel_core::model::StableSort;
use evenkeel_core::model::bounds::ORDERED_CERTIFICATES_MAX;
use evenkeel_core::sys;

use super::handle::CertificateHandle;
use super::schedule::choose_orderer;
use super::store;

/// Maximum number of unused certificates that stay until they expire, because their names may come back.
const UNUSED_MAX: usize = ORDERED_CERTIFICATES_MAX;
const REMOVAL_INTERVAL: Duration = Duration::from_secs(60);
/// Time for which a removal takes room in the table. A peer that misses it brings the certificate back until the next.
const REMOVAL_KEPT_MS: u64 = 60_000;

/// Removes unused certificates at an interval, while this peer orders for the cluster.
pub(super) async fn keep_removing(handle: CertificateHandle) {
    let shared_entries = &handle.shared_entries;
    loop {
        sys::sleep_until_tick(REMOVAL_INTERVAL).await;
        if !is_responsible(shared_entries) {
            continue;
        }

        let Some(used) = find_used(&handle).await else { continue };
        let changes = removals(&shared_entries.table(), &used, sys::wall_now_ms());
        if !changes.is_empty() {
            shared_entries.share(changes).await;
        }
    }
}

/// Returns true if this peer orders certificates, and has the catalog of a leader.
fn is_responsible(shared_entries: &SharedEntries) -> bool {
    let state = shared_entries.context().state.load();
    let keepers = shared_entries.keepers().unwrap_or_default();
    let is_orderer = choose_orderer(state.leader(), &keepers) == Some(&state.members.own().id);
    is_orderer && state.leader().is_some() && !state.lags()
}

/// Returns the names of the entries of the certificates that the catalog wants, and of those that stand in for them.
async fn find_used(handle: &CertificateHandle) -> Option<BTreeSet<String>> {
    let installed = handle.installer.install(&handle.shared_entries).await?;
    let mut used: BTreeSet<String> = installed.into_iter().map(|(entry, _)| entry).collect();

    for certificate in handle.list() {
        for ordered in certificate.with_reduced() {
            used.insert(store::certificate_name(&ordered.wanted));
        }
    }
    Some(used)
}

/// Returns the changes that remove unused certificates with their statuses: those that are of no more use, and of the
/// others those over the limit that end first.
fn removals(table: &EntryTable, used: &BTreeSet<String>, now_ms: u64) -> Vec<EntryChange> {
    let mut unused = Vec::new();
    for entry in store::ordered_entries(table).difference(used) {
        unused.push((useful_until_ms(table, entry), entry.clone()));
    }
    unused.stable_sort_by_key(|(until_ms, _)| Reverse(*until_ms));

    let mut changes = Vec::new();
    for (position, (until_ms, entry)) in unused.into_iter().enumerate() {
        if now_ms < until_ms && position < UNUSED_MAX {
            continue;
        }

        for name in [store::status_name(&entry), entry] {
            let Some(stored) = store::get(table, &name) else {
                continue;
            };
            changes.push(EntryChange {
                expires_ms: now_ms + REMOVAL_KEPT_MS,
                ..store::removal(&name, stored)
            });
        }
    }
    changes
}

/// Returns the end of a certificate, or that of the wait after a failed order, which applies if the names come back.
fn useful_until_ms(table: &EntryTable, entry: &str) -> u64 {
    let status = store::status_of_entry(table, entry);
    let end_ms = status.issued.map_or(0, |issued| issued.expires_ms);
    end_ms.max(status.failure.map_or(0, |failure| failure.retry_ms))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use evenkeel_cluster::catalog::AppliedCatalog;
    use evenkeel_cluster::context::PeerContext;
    use evenkeel_cluster::shared_entries::{EntryScope, SavedEntries};
    use evenkeel_core::model::{Member, RegionName, WantedCertificate};

    use super::super::schedule::{CertificateStatus, IssuedCertificate, OrderFailure};
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn empty_table() -> SharedEntries {
        let own = Member {
            id: "lb-1".parse().unwrap(),
            region: RegionName::default(),
        };
        let (context, _) = PeerContext::new(own, AppliedCatalog::default());
        SharedEntries::new(&context, SavedEntries::default(), Arc::new(|| true))
    }

    fn wanted(label: &str) -> WantedCertificate {
        WantedCertificate {
            names: vec![format!("{label}.example.com").parse().unwrap()],
            challenge: None,
            site: None,
        }
    }

    fn status_until(expires_ms: u64) -> CertificateStatus {
        let issued = IssuedCertificate {
            expires_ms,
            ..IssuedCertificate::default()
        };
        CertificateStatus {
            issued: Some(issued),
            failure: None,
        }
    }

    fn entries_of<const N: usize>(labels: [&str; N]) -> BTreeSet<String> {
        labels.map(|label| store::certificate_name(&wanted(label))).into()
    }

    #[tokio::test]
    async fn an_unused_certificate_stays_while_it_is_valid_or_has_to_wait() {
        let shared_entries = empty_table();
        let now_ms = sys::wall_now_ms();
        for (label, end_ms) in [("used", now_ms), ("expired", now_ms), ("valid", now_ms + HOUR_MS)] {
            store::write_certificate(&shared_entries, &wanted(label), "key", &status_until(end_ms)).await;
        }
        for (label, retry_ms) in [("failed", now_ms), ("waiting", now_ms + HOUR_MS)] {
            let failure = Some(OrderFailure {
                retry_ms,
                ..OrderFailure::default()
            });
            let status = CertificateStatus { issued: None, failure };
            store::write_status(&shared_entries, &wanted(label), &status).await;
        }
        let imported = format!("{}1", store::IMPORT_PREFIX);
        let import = EntryChange::new(imported.clone(), "key".to_owned(), EntryScope::Saved, now_ms + HOUR_MS);
        shared_entries.share(vec![import]).await;

        let used = entries_of(["used"]);
        let changes = removals(&shared_entries.table(), &used, now_ms);
        assert_eq!(changes.len(), 3);
        shared_entries.share(changes).await;

        let table = shared_entries.table();
        assert_eq!(store::ordered_entries(&table), entries_of(["used", "valid", "waiting"]));
        assert!(store::get(&table, &imported).is_some());
        assert!(removals(&table, &used, now_ms).is_empty());

        let removed = table.get(&store::certificate_name(&wanted("expired"))).unwrap();
        assert_eq!((removed.value.as_str(), removed.expires_ms), ("", now_ms + 60_000));
    }

    #[tokio::test]
    async fn over_the_limit_the_unused_certificates_that_end_first_are_removed() {
        let shared_entries = empty_table();
        let now_ms = sys::wall_now_ms();
        let certificate = |number: usize| {
            let entry = store::certificate_name(&wanted(&format!("site-{number}")));
            let expires_ms = now_ms + HOUR_MS + number as u64 + store::KEPT_FOR_MS;
            EntryChange::new(entry, "key".to_owned(), EntryScope::Saved, expires_ms)
        };
        shared_entries
            .share((0..UNUSED_MAX + 3).map(certificate).collect())
            .await;

        let before = store::ordered_entries(&shared_entries.table());
        let changes = removals(&shared_entries.table(), &entries_of(["site-0"]), now_ms);
        shared_entries.share(changes).await;

        let after = store::ordered_entries(&shared_entries.table());
        assert_eq!(&before - &after, entries_of(["site-1", "site-2"]));
    }
}
