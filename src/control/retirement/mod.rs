//! The retirements of peers. Each is a public entry of the shared table, so that peers of every version store it and
//! pass it on. The parts read them in the state.

use std::collections::BTreeMap;
use std::sync::Arc;

use evenkeel_cluster::gossip::Retirement;
use evenkeel_cluster::shared_entries::{Delivery, EntryChange, EntryScope, RETIRED_PREFIX, SharedEntries};
use evenkeel_cluster::supervise::{ChildSpec, next_change};
use evenkeel_core::model::{Event, EventKind, PeerId};
use evenkeel_core::sys;

/// Time for which a retirement is remembered, in milliseconds. Its machine may run for a while longer.
const KEPT_FOR_MS: u64 = 90 * 24 * 3_600_000;

/// The retirements of a cluster. All clones share them.
#[derive(Clone, Debug)]
pub struct Retirements {
    entries: SharedEntries,
    /// The incarnation of this peer.
    incarnation: u64,
}

impl Retirements {
    /// Creates the handle of a peer in this incarnation.
    pub fn new(entries: SharedEntries, incarnation: u64) -> Self {
        Self { entries, incarnation }
    }

    /// Returns the child that keeps the retirements in the state current.
    pub fn child(self) -> ChildSpec {
        ChildSpec::task("retirements", self, |retirements| async move {
            let mut tables = retirements.entries.subscribe();
            loop {
                retirements.publish();
                retirements.remove_outdated().await;
                next_change(&mut tables).await;
            }
        })
    }

    /// Exchanges the shared entries with all peers. Another one may have begun a retirement, whose record a new one must
    /// not replace. And the peer that goes may have users or certificates that have not spread yet.
    pub async fn catch_up(&self) {
        self.entries.exchange_with_all().await;
        self.publish();
    }

    /// Retires a peer, or changes its retirement. `by` is the user who asks for it.
    pub async fn retire(&self, peer: &PeerId, retirement: &Retirement, by: &str) -> Delivery {
        let context = self.entries.context();
        let is_new = !context.state.load().is_retired(peer);
        let now_ms = sys::wall_now_ms();

        let value = serde_json::to_string(retirement).unwrap_or_default();
        let name = format!("{RETIRED_PREFIX}{peer}");
        let change = EntryChange::new(name, value, EntryScope::Public, now_ms + KEPT_FOR_MS);

        // The event comes first, because the caller may not wait for the other peers.
        if is_new {
            context.events.push(Event {
                id: format!("retired-{peer}-{}", retirement.incarnation),
                at_ms: now_ms,
                peer: context.own.id.clone(),
                happened: EventKind::PeerRetired {
                    member: peer.clone(),
                    by: by.to_owned(),
                },
            });
        }
        let delivery = self.entries.share(vec![change]).await;
        self.publish();

        delivery
    }

    /// Removes the retirement of an earlier process with the id of this peer. Otherwise it would count again once gossip
    /// has forgotten this one.
    async fn remove_outdated(&self) {
        let name = format!("{RETIRED_PREFIX}{}", self.entries.context().own.id);
        let is_outdated = self.entries.table().with_prefix(&name).any(|(found, entry)| {
            let retirement = serde_json::from_str::<Retirement>(&entry.value);
            found == name && retirement.is_ok_and(|retirement| !retirement.covers(self.incarnation))
        });
        if is_outdated {
            let expires_ms = sys::wall_now_ms() + KEPT_FOR_MS;
            let removal = EntryChange::new(name, String::new(), EntryScope::Public, expires_ms);
            self.entries.share(vec![removal]).await;
        }
    }

    fn publish(&self) {
        let context = self.entries.context();
        let table = self.entries.table();
        let read = |name: &str, value: &str| {
            let peer = name.strip_prefix(RETIRED_PREFIX)?.parse().ok()?;
            Some((peer, serde_json::from_str(value).ok()?))
        };

        let entries = table.with_prefix(RETIRED_PREFIX);
        let mut retired: BTreeMap<PeerId, Retirement> =
            entries.filter_map(|(name, entry)| read(name, &entry.value)).collect();
        retired.retain(|peer, retirement| *peer != context.own.id || retirement.covers(self.incarnation));

        if *context.state.load().retired != retired {
            context.state.update(|state| state.retired = Arc::new(retired));
        }
    }
}
