//! Removes the certificates that the catalog no longer needs. Otherwise names that keep changing would fill the shared
//! table, and no new name would get a certificate.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use evenkeel_cluster::shared_entries::{EntryChange, EntryTable, SharedEntries};
use evenkeel_core::model::bounds::ORDERED_CERTIFICATES_MAX;
use evenkeel_core::sys;

use super::handle::CertificateHandle;
use super::schedule::choose_orderer;
use super::store;

/// Maximum number of unused certificates that stay until they expire, because their names may come back.
const UNUSED_MAX: usize = ORDERED_CERTIFICATES_MAX;
/// Time for which one over that limit stays nevertheless, so that a wrong catalog can be undone.
const UNUSED_KEPT_MIN: Duration = Duration::from_secs(3_600);
const REMOVAL_INTERVAL: Duration = Duration::from_secs(60);
/// Time for which a removal takes room in the table. A peer that misses it brings the certificate back until the next.
const REMOVAL_KEPT_MS: u64 = 60_000;

/// The unused certificates by the names of their entries, each with the time since which this peer knows that.
#[derive(Default)]
struct UnusedCertificates(BTreeMap<String, Instant>);

impl UnusedCertificates {
    fn update(&mut self, table: &EntryTable, used: &BTreeSet<String>, now: Instant) {
        let earlier = std::mem::take(&mut self.0);
        for entry in store::ordered_entries(table).difference(used) {
            let since = earlier.get(entry).copied().unwrap_or(now);
            self.0.insert(entry.clone(), since);
        }
    }

    /// Returns the changes that remove certificates with their statuses: those that are of no more use, and of the
    /// others those over the limit that have been unused longest.
    fn removals(&self, table: &EntryTable, now: Instant, now_ms: u64) -> Vec<EntryChange> {
        let mut unused = Vec::new();
        for (entry, since) in &self.0 {
            unused.push((*since, useful_until_ms(table, entry), entry));
        }
        unused.sort_by_key(|(since, until_ms, _)| Reverse((*since, *until_ms)));

        let mut changes = Vec::new();
        for (position, (since, until_ms, entry)) in unused.into_iter().enumerate() {
            let has_room = position < UNUSED_MAX || now < since + UNUSED_KEPT_MIN;
            if has_room && now_ms < until_ms {
                continue;
            }

            for name in [entry, &store::status_name(entry)] {
                let Some(stored) = store::get(table, name) else {
                    continue;
                };
                changes.push(EntryChange {
                    expires_ms: now_ms + REMOVAL_KEPT_MS,
                    ..store::removal(name, stored)
                });
            }
        }
        changes
    }
}

/// Removes unused certificates at an interval, while this peer orders for the cluster.
pub(super) async fn keep_removing(handle: CertificateHandle) {
    let shared_entries = &handle.shared_entries;
    let mut unused = UnusedCertificates::default();
    loop {
        sys::sleep_until_tick(REMOVAL_INTERVAL).await;
        if !is_responsible(shared_entries) {
            unused = UnusedCertificates::default();
            continue;
        }

        let Some(used) = find_used(&handle).await else { continue };
        let table = shared_entries.table();
        unused.update(&table, &used, sys::now());

        let changes = unused.removals(&table, sys::now(), sys::wall_now_ms());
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

/// Returns the end of a certificate, or that of the wait after a failed order, which applies if the names come back.
fn useful_until_ms(table: &EntryTable, entry: &str) -> u64 {
    let status = store::status_of_entry(table, entry);
    let end_ms = status.issued.map_or(0, |issued| issued.expires_ms);
    let wait_end_ms = status
        .failure
        .map_or(0, |failure| failure.retry_ms.max(failure.not_before_ms));
    end_ms.max(wait_end_ms)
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
        for (label, not_before_ms) in [("failed", now_ms), ("waiting", now_ms + HOUR_MS)] {
            let failure = Some(OrderFailure {
                not_before_ms,
                ..OrderFailure::default()
            });
            let status = CertificateStatus { issued: None, failure };
            store::write_status(&shared_entries, &wanted(label), &status).await;
        }
        let imported = format!("{}1", store::IMPORT_PREFIX);
        let import = EntryChange::new(imported.clone(), "key".to_owned(), EntryScope::Saved, now_ms + HOUR_MS);
        shared_entries.share(vec![import]).await;

        let mut unused = UnusedCertificates::default();
        unused.update(&shared_entries.table(), &entries_of(["used"]), sys::now());
        let changes = unused.removals(&shared_entries.table(), sys::now(), now_ms);
        assert_eq!(changes.len(), 3);
        shared_entries.share(changes).await;

        let table = shared_entries.table();
        assert_eq!(store::ordered_entries(&table), entries_of(["used", "valid", "waiting"]));
        assert!(store::get(&table, &imported).is_some());
        assert!(unused.removals(&table, sys::now(), now_ms).is_empty());

        let removed = table.get(&store::certificate_name(&wanted("expired"))).unwrap();
        assert_eq!((removed.value.as_str(), removed.expires_ms), ("", now_ms + 60_000));
    }

    #[tokio::test]
    async fn over_the_limit_the_longest_unused_certificates_are_removed_after_an_hour() {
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

        let table = shared_entries.table();
        let start = sys::now();
        let mut unused = UnusedCertificates::default();
        unused.update(&table, &entries_of(["site-0", "site-1"]), start);
        unused.update(&table, &entries_of(["site-0"]), start + REMOVAL_INTERVAL);
        assert!(unused.removals(&table, start + REMOVAL_INTERVAL, now_ms).is_empty());

        let changes = unused.removals(&table, start + 2 * UNUSED_KEPT_MIN, now_ms);
        let removed: BTreeSet<String> = changes.into_iter().map(|change| change.name).collect();
        assert_eq!(removed, entries_of(["site-2", "site-3"]));
    }
}
