//! The exchange of entries between peers. A peer sends what it writes to all others at once. It also compares its
//! entries with each peer that appears, and every second with the next one, for messages that were lost. It skips
//! a peer with which it has compared lately, unless something has changed since.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use evenkeel_core::model::{PeerId, PeerState, ValueHash};
use evenkeel_core::sys;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::timeout_at;

use super::entry::{EntryChange, EntryScope, SharedEntry};
use super::table::{EntryRank, Reader};
use super::{SharedEntries, read_clocks};
use crate::link::PeerCall;
use crate::supervise::next_change;
use crate::wire::Query;

/// Time that a peer has to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval at which a peer compares its entries with those of the next peer.
const EXCHANGE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which comparisons are repeated although nothing has changed.
const UNCHANGED_INTERVAL: Duration = Duration::from_secs(30);
/// Number of peers for each of which that interval passes once, so that the traffic of a peer does not grow with them.
const PEERS_PER_INTERVAL: usize = 8;
/// Maximum number of entries in one message, which stays below the limit of the link even if all have the largest size.
const ENTRIES_PER_MESSAGE: usize = 24;

/// The part that requests and responses have in common.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
struct Parcel {
    /// True if the sender gets secrets, and not only public entries.
    keeps_secrets: bool,
    /// Always true. Without it, a peer of 0.3 would leave out some entries.
    knows_origins: bool,
    /// Entries for the receiver.
    entries: Vec<(String, SharedEntry)>,
    /// The time that each of the entries has left, because the clocks of the peers may differ.
    times_left: Vec<Duration>,
}

impl Parcel {
    fn sender(&self) -> Reader {
        Reader {
            keeps_secrets: self.keeps_secrets,
        }
    }
}

/// A request to another peer about the shared entries.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct EntriesRequest {
    #[serde(flatten)]
    parcel: Parcel,
    /// Hash of the ranks of the sender's entries. If the receiver has other ones, it responds with their ranks.
    summary: Option<ValueHash>,
    /// Names of the entries that the sender wants.
    wanted: Vec<String>,
    /// True if the receiver is to save its entries before it responds.
    saves: bool,
}

/// The response to a [`EntriesRequest`].
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct EntriesResponse {
    #[serde(flatten)]
    parcel: Parcel,
    ranks: Option<BTreeMap<String, EntryRank>>,
    /// The reason why the entries are not saved.
    disk_error: Option<String>,
}

impl PeerCall for EntriesRequest {
    type Response = EntriesResponse;

    fn query(&self) -> serde_json::Result<Query> {
        serde_json::to_vec(self).map(Query::Secrets)
    }
}

/// The peers that a change has reached, or has not. It takes effect in any case, and spreads when it can.
#[derive(Debug, Default)]
pub struct Delivery {
    /// The living peers that did not respond.
    pub silent: Vec<PeerId>,
    /// These peers, and those that are dead or have not been heard of.
    pub unreached: BTreeSet<PeerId>,
    /// The peers that have the change only in memory, each with the error of its disk.
    pub unsaved: BTreeMap<PeerId, String>,
}

impl Delivery {
    /// Summarizes the receipts of the called peers; `None` stands for no response. Each of `expected_peers` counts as
    /// unreached unless it has sent a receipt.
    fn from_receipts(expected_peers: BTreeSet<PeerId>, receipts: Vec<(PeerId, Option<Receipt>)>) -> Self {
        let mut delivery = Self {
            unreached: expected_peers,
            ..Self::default()
        };
        for (peer, receipt) in receipts {
            let Some(receipt) = receipt else {
                delivery.unreached.insert(peer.clone());
                delivery.silent.push(peer);
                continue;
            };
            delivery.unreached.remove(&peer);
            if let Some(error) = receipt.disk_error {
                delivery.unsaved.insert(peer, error);
            }
        }
        delivery
    }
}

/// The confirmation that a peer has received entries.
struct Receipt {
    /// The reason why the peer could not save the entries.
    disk_error: Option<String>,
}

/// The facts whose change calls for new comparisons. Another peer whose entries change begins one itself.
#[derive(Debug, PartialEq)]
struct ComparisonBasis {
    summary: ValueHash,
    keeps_secrets: bool,
    /// The incarnation and the state of each peer. A restart or an interruption may have lost messages.
    peers: Vec<(u64, PeerState)>,
    expires_at: Instant,
}

impl SharedEntries {
    /// Makes changes, sends them to the living peers, and waits until this peer and those have saved them.
    pub async fn share(&self, changes: Vec<EntryChange>) -> Delivery {
        let saves = changes.iter().any(|change| change.scope != EntryScope::Memory);
        self.deliver(self.write(changes), saves).await
    }

    /// Sends existing entries to the living peers again, to find out which peers have not saved them.
    pub async fn confirm(&self, names: Vec<String>) -> Delivery {
        self.deliver(names, true).await
    }

    /// Sends the named entries to all living peers in parallel. If `saves` is true, every peer, including this one,
    /// also writes them to disk. Returns which peers were not reached or could not save.
    async fn deliver(&self, names: Vec<String>, saves: bool) -> Delivery {
        let state = self.context.state.load();
        let mut calls = JoinSet::new();
        for peer in self.other_peers() {
            let shared_entries = self.clone();
            let names = names.clone();
            calls.spawn(async move {
                let receipt = shared_entries.send(&peer, &names, saves).await;
                (peer, receipt)
            });
        }
        let disk_error = if saves { self.save().await.err() } else { None };

        // Lost peers and all electors need the entries too, even if they were not called.
        let mut expected_peers = state.lost_peers(sys::now());
        if let Some(electors) = &state.election.electors {
            expected_peers.extend(electors.iter().cloned());
        }

        let mut receipts = calls.join_all().await;
        receipts.push((self.context.own.id.clone(), Some(Receipt { disk_error })));
        Delivery::from_receipts(expected_peers, receipts)
    }

    /// Gets the changes of all living peers, and sends them its own.
    pub async fn exchange_with_all(&self) {
        self.exchange_with_each(self.other_peers()).await;
    }

    /// Handles a request of another peer.
    pub async fn handle_request(&self, from: &PeerId, request: EntriesRequest) -> EntriesResponse {
        let sender = request.parcel.sender();
        // A peer may restart with or without listeners so fast that it never leaves the members.
        if self.met.borrow().contains_key(from) {
            self.record_peer(from, Some(sender));
        }
        self.unpack(request.parcel);

        let table = self.table();
        let common = self.in_common_with(sender);
        let tables_differ = request.summary.is_some_and(|summary| summary != table.summary(common));
        EntriesResponse {
            ranks: tables_differ.then(|| table.ranks(common)),
            parcel: self.pack(&request.wanted, sender),
            disk_error: if request.saves { self.save().await.err() } else { None },
        }
    }

    /// Exchanges entries forever: with each new peer at once, and with one peer per interval in round-robin order.
    pub(super) async fn keep_exchanging(self) {
        if self.context.link.is_none() {
            loop {
                sys::sleep_until_tick(EXCHANGE_INTERVAL).await;
                self.remove_expired_entries();
            }
        }

        let mut states = self.context.state.subscribe();
        let mut turn = 0;
        let mut next_turn_at = sys::next_tick(sys::now(), EXCHANGE_INTERVAL);
        let mut basis = self.comparison_basis();
        let mut compared = BTreeSet::<PeerId>::new();

        loop {
            let current_basis = self.comparison_basis();
            if current_basis != basis {
                basis = current_basis;
                compared.clear();
            }

            let peers = self.other_peers();
            // Forget peers that have left, so that they count as new when they return.
            self.met.send_modify(|met| met.retain(|peer, _| peers.contains(peer)));

            let is_new = |peer: &PeerId| self.is_kept_by(peer).is_none();
            let mut due: Vec<PeerId> = peers.iter().filter(|peer| is_new(peer)).cloned().collect();
            if next_turn_at <= sys::now() {
                turn += 1;
                next_turn_at = sys::next_tick(sys::now(), EXCHANGE_INTERVAL);
                if !peers.is_empty() {
                    let peer = &peers[turn % peers.len()];
                    if !compared.contains(peer) || self.kind_of(peer).is_none() {
                        due.push(peer.clone());
                    }
                }
                self.remove_expired_entries();
            }

            compared.extend(self.exchange_with_each(due).await);
            // Wait for the next turn, or for a state change, which may bring a new peer.
            let _ = timeout_at(next_turn_at.into(), next_change(&mut states)).await;
        }
    }

    fn comparison_basis(&self) -> ComparisonBasis {
        let state = self.context.state.load();
        let own_kind = self.own_kind();
        let intervals = u32::try_from(state.peers.len().div_ceil(PEERS_PER_INTERVAL)).unwrap_or(1);
        ComparisonBasis {
            summary: self.table().summary(own_kind),
            keeps_secrets: own_kind.keeps_secrets,
            peers: state.peers.iter().map(|row| (row.incarnation, row.state)).collect(),
            expires_at: sys::next_tick(sys::now(), UNCHANGED_INTERVAL * intervals.max(1)),
        }
    }

    fn remove_expired_entries(&self) {
        // Every merge removes the expired entries, even if it adds nothing.
        self.merge(|_, _| Vec::new());
    }

    fn other_peers(&self) -> Vec<PeerId> {
        let state = self.context.state.load();
        state
            .members
            .iter()
            .map(|member| member.id.clone())
            .filter(|peer| *peer != self.context.own.id)
            .collect()
    }

    /// Returns the peers with which the exchange has succeeded.
    async fn exchange_with_each(&self, peers: Vec<PeerId>) -> Vec<PeerId> {
        let mut exchanges = JoinSet::new();
        for peer in peers {
            let shared_entries = self.clone();
            exchanges.spawn(async move { shared_entries.exchange_with(&peer).await.map(|_| peer) });
        }
        exchanges.join_all().await.into_iter().flatten().collect()
    }

    /// Exchanges the entries that differ with a peer, and returns its kind; `None`: it did not respond.
    async fn exchange_with(&self, peer: &PeerId) -> Option<Reader> {
        let reader = self.try_exchange_with(peer).await;
        self.record_peer(peer, reader);
        reader
    }

    fn record_peer(&self, peer: &PeerId, reader: Option<Reader>) {
        let is_changed = self.met.send_if_modified(|met| {
            let previous = met.insert(peer.clone(), reader);
            previous != Some(reader)
        });
        if is_changed {
            self.context.state.wake_parts();
        }
    }

    fn kind_of(&self, peer: &PeerId) -> Option<Reader> {
        self.met.borrow().get(peer).copied().flatten()
    }

    /// Returns the kind of reader that has what both this peer and another one may have.
    fn in_common_with(&self, other: Reader) -> Reader {
        Reader {
            keeps_secrets: other.keeps_secrets && self.is_kept_here(),
        }
    }

    /// Compares the entries with those of a peer, then fetches and sends the entries that differ. Returns the kind of
    /// the peer, which determines the entries that it may have; `None` if it did not respond.
    async fn try_exchange_with(&self, peer: &PeerId) -> Option<Reader> {
        // Send one hash of all entries that both peers may have. If its own hash differs, the peer responds with the
        // rank (version and hash) of each entry.
        let assumed_kind = self.kind_of(peer).unwrap_or(self.own_kind());
        let summary = self.table().summary(self.in_common_with(assumed_kind));
        let request = EntriesRequest {
            summary: Some(summary),
            ..self.request()
        };
        let response = self.call(peer, request).await?;
        let peer_kind = response.parcel.sender();
        let Some(their_ranks) = response.ranks else {
            // Both peers have the same entries.
            return Some(peer_kind);
        };

        let own_ranks = || self.table().ranks(self.in_common_with(peer_kind));
        let to_fetch = differing_names(&their_ranks, &own_ranks());
        for names in to_fetch.chunks(ENTRIES_PER_MESSAGE) {
            let request = EntriesRequest {
                wanted: names.to_vec(),
                ..self.request()
            };
            let response = self.call(peer, request).await?;
            self.unpack(response.parcel);
        }

        // The fetched entries may have changed the ranks of this peer.
        let to_send = differing_names(&own_ranks(), &their_ranks);
        for names in to_send.chunks(ENTRIES_PER_MESSAGE) {
            let request = EntriesRequest {
                parcel: self.pack(names, peer_kind),
                ..self.request()
            };
            self.call(peer, request).await?;
        }
        Some(peer_kind)
    }

    /// Sends the named entries to a peer, and asks it to save them if `saves` is true. Returns `None` if the peer did
    /// not respond.
    async fn send(&self, peer: &PeerId, names: &[String], saves: bool) -> Option<Receipt> {
        // Secrets go only to peers that keep secrets. Unless the peer is known to do so, an exchange finds out whether
        // it does now.
        let reader = match self.kind_of(peer) {
            Some(reader) if reader.keeps_secrets => reader,
            _ => self.exchange_with(peer).await?,
        };

        let mut messages = names.chunks(ENTRIES_PER_MESSAGE).peekable();
        let mut disk_error = None;
        while let Some(names) = messages.next() {
            let parcel = self.pack(names, reader);
            if parcel.entries.is_empty() {
                continue;
            }
            let is_last = messages.peek().is_none();
            let request = EntriesRequest {
                parcel,
                saves: saves && is_last,
                ..self.request()
            };
            disk_error = self.call(peer, request).await?.disk_error;
        }

        Some(Receipt { disk_error })
    }

    /// Packs the named entries for one message, without those that the receiving peer, `reader`, may not have.
    fn pack(&self, names: &[String], reader: Reader) -> Parcel {
        let table = self.table();
        let now = read_clocks();

        let mut entries = Vec::new();
        let mut times_left = Vec::new();
        for name in names.iter().take(ENTRIES_PER_MESSAGE) {
            if let Some((entry, time_left)) = table.read(name, reader, now) {
                entries.push((name.clone(), entry));
                times_left.push(time_left);
            }
        }

        Parcel {
            keeps_secrets: self.is_kept_here(),
            knows_origins: true,
            entries,
            times_left,
        }
    }

    fn unpack(&self, parcel: Parcel) {
        let times_left = parcel.times_left.into_iter().chain(std::iter::repeat(Duration::ZERO));
        let entries = parcel.entries.into_iter().zip(times_left);
        self.merge(|_, _| entries.map(|((name, secret), left)| (name, secret, left)).collect());
    }

    /// Returns a request that says only what kind of peer this one is.
    fn request(&self) -> EntriesRequest {
        EntriesRequest {
            parcel: self.pack(&[], self.own_kind()),
            ..EntriesRequest::default()
        }
    }

    async fn call(&self, peer: &PeerId, request: EntriesRequest) -> Option<EntriesResponse> {
        self.context.call(peer, request, RESPONSE_TIMEOUT).await
    }
}

/// Returns the names in `ranks` that have another rank in `other`, or none.
fn differing_names(ranks: &BTreeMap<String, EntryRank>, other: &BTreeMap<String, EntryRank>) -> Vec<String> {
    ranks
        .iter()
        .filter(|(name, rank)| other.get(*name) != Some(rank))
        .map(|(name, _)| name.clone())
        .collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use evenkeel_core::model::{Member, RegionName};

    use super::*;
    use crate::catalog::AppliedCatalog;
    use crate::context::PeerContext;
    use crate::shared_entries::SavedEntries;

    #[tokio::test]
    async fn a_request_shows_that_a_peer_has_lost_or_gained_its_listeners() {
        let own = Member {
            id: "own".parse().unwrap(),
            region: RegionName::default(),
        };
        let (context, _) = PeerContext::new(own, AppliedCatalog::default());
        let shared_entries = SharedEntries::new(&context, SavedEntries::default(), Arc::new(|| true));
        let other: PeerId = "other".parse().unwrap();
        let request =
            |keeps_secrets: bool| serde_json::from_str(&format!(r#"{{"keeps_secrets":{keeps_secrets}}}"#)).unwrap();
        shared_entries.handle_request(&other, request(true)).await;
        assert_eq!(
            shared_entries.is_kept_by(&other),
            None,
            "the first exchange is still due"
        );
        shared_entries.record_peer(&other, Some(shared_entries.own_kind()));
        for keeps_secrets in [false, true] {
            shared_entries.handle_request(&other, request(keeps_secrets)).await;
            assert_eq!(shared_entries.is_kept_by(&other), Some(keeps_secrets));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn comparisons_count_until_the_listeners_change_or_they_expire() {
        let own = Member {
            id: "own".parse().unwrap(),
            region: RegionName::default(),
        };
        let (context, _) = PeerContext::new(own, AppliedCatalog::default());
        let listens = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&listens);
        let entries = SharedEntries::new(
            &context,
            SavedEntries::default(),
            Arc::new(move || flag.load(Ordering::Relaxed)),
        );

        let first = entries.comparison_basis();
        tokio::time::advance(UNCHANGED_INTERVAL / 2).await;
        assert_eq!(entries.comparison_basis(), first);

        listens.store(true, Ordering::Relaxed);
        let with_listeners = entries.comparison_basis();
        assert_ne!(with_listeners, first);

        tokio::time::advance(UNCHANGED_INTERVAL / 2).await;
        assert_ne!(entries.comparison_basis(), with_listeners);
    }
}
