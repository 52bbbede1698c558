//! The exchange of secrets between peers. A peer sends what it writes to all others at once. It also compares its
//! secrets with each peer that appears, and every second with the next one, for messages that were lost.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use evenkeel_core::model::{PeerId, ValueHash};
use evenkeel_core::sys;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::timeout_at;

use super::secret::{Secret, SecretChange, SecretScope};
use super::table::{Reader, SecretRank};
use super::{Secrets, read_clocks};
use crate::link::PeerCall;
use crate::supervise::next_change;
use crate::wire::Query;

/// Time that a peer has to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval at which a peer compares its secrets with those of the next peer.
const EXCHANGE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of entries in one message, which stays below the limit of the link even if all have the largest size.
const ENTRIES_PER_MESSAGE: usize = 24;

/// The part that requests and responses have in common.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
struct Parcel {
    /// True if the sender gets secrets, and not only public entries.
    keeps_secrets: bool,
    /// Missing in the messages of earlier releases.
    knows_origins: bool,
    /// Entries for the receiver.
    entries: Vec<(String, Secret)>,
    /// The time that each of the entries has left, because the clocks of the peers may differ.
    times_left: Vec<Duration>,
}

impl Parcel {
    fn sender(&self) -> Reader {
        Reader {
            keeps_secrets: self.keeps_secrets,
            knows_origins: self.knows_origins,
        }
    }
}

/// A request to another peer about the shared secrets.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct SecretsRequest {
    #[serde(flatten)]
    parcel: Parcel,
    /// Hash of the ranks of the sender's entries. If the receiver has other ones, it responds with their ranks.
    summary: Option<ValueHash>,
    /// Names of the entries that the sender wants.
    wanted: Vec<String>,
    /// True if the receiver is to save its entries before it responds.
    saves: bool,
}

/// The response to a [`SecretsRequest`].
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct SecretsResponse {
    #[serde(flatten)]
    parcel: Parcel,
    ranks: Option<BTreeMap<String, SecretRank>>,
    /// The reason why the entries are not saved.
    disk_error: Option<String>,
}

impl PeerCall for SecretsRequest {
    type Response = SecretsResponse;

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

impl Secrets {
    /// Makes changes, sends them to the living peers, and waits until this peer and those have saved them.
    pub async fn share(&self, changes: Vec<SecretChange>) -> Delivery {
        let saves = changes.iter().any(|change| change.scope != SecretScope::Memory);
        self.deliver(self.write(changes), saves).await
    }

    /// Sends existing entries to the living peers again, to find out which peers have not saved them.
    pub async fn confirm(&self, names: Vec<String>) -> Delivery {
        self.deliver(names, true).await
    }

    async fn deliver(&self, names: Vec<String>, saves: bool) -> Delivery {
        let state = self.context.state.load();
        let send = |peer: PeerId| {
            let (secrets, names) = (self.clone(), names.clone());
            async move { (secrets.send(&peer, &names, saves).await, peer) }
        };
        let calls: JoinSet<_> = self.other_peers().into_iter().map(send).collect();
        let own = (
            Some(if saves { self.save().await } else { Ok(()) }),
            self.context.own.id.clone(),
        );
        let electors = state
            .election
            .electors
            .iter()
            .flat_map(|electors| electors.iter().cloned());
        let unreached = state.lost_peers(sys::now()).into_iter().chain(electors).collect();
        let mut delivery = Delivery {
            unreached,
            ..Delivery::default()
        };
        for (result, peer) in calls.join_all().await.into_iter().chain([own]) {
            delivery.unreached.remove(&peer);
            match result {
                None => delivery.silent.push(peer),
                Some(result) => delivery.unsaved.extend(result.err().map(|error| (peer, error))),
            }
        }
        delivery.unreached.extend(delivery.silent.iter().cloned());
        delivery
    }

    /// Gets the changes of all living peers, and sends them its own.
    pub async fn exchange_with_all(&self) {
        self.exchange_with_each(self.other_peers()).await;
    }

    /// Handles a request of another peer.
    pub async fn handle_request(&self, from: &PeerId, request: SecretsRequest) -> SecretsResponse {
        let sender = request.parcel.sender();
        // A peer may restart with or without listeners so fast that it never leaves the members.
        if self.met.borrow().contains_key(from) {
            self.record_peer(from, Some(sender));
        }
        self.unpack(request.parcel);
        let (table, both) = (self.table(), self.in_common_with(sender));
        SecretsResponse {
            ranks: request
                .summary
                .filter(|summary| *summary != table.summary(both))
                .map(|_| table.ranks(both)),
            parcel: self.pack(&request.wanted, sender),
            disk_error: if request.saves { self.save().await.err() } else { None },
        }
    }

    pub(super) async fn keep_exchanging(self) {
        let mut states = self.context.state.subscribe();
        let (mut turn, mut turn_at) = (0, sys::now() + EXCHANGE_INTERVAL);
        loop {
            let peers = self.other_peers();
            self.met.send_modify(|met| met.retain(|peer, _| peers.contains(peer)));
            let mut due: Vec<PeerId> = peers
                .iter()
                .filter(|peer| self.is_kept_by(peer).is_none())
                .cloned()
                .collect();
            if turn_at <= sys::now() {
                (turn, turn_at) = (turn + 1, sys::now() + EXCHANGE_INTERVAL);
                due.extend(peers.get(turn % peers.len().max(1)).cloned());
                // This removes the expired entries.
                self.merge(|_, _| Vec::new());
            }
            self.exchange_with_each(due).await;
            let _ = timeout_at(turn_at.into(), next_change(&mut states)).await;
        }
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

    async fn exchange_with_each(&self, peers: Vec<PeerId>) {
        let exchanges = peers.into_iter().map(|peer| (self.clone(), peer));
        let exchanges = exchanges.map(|(secrets, peer)| async move { secrets.exchange_with(&peer).await });
        exchanges.collect::<JoinSet<Option<Reader>>>().join_all().await;
    }

    /// Exchanges the entries that differ with a peer, and returns its kind; `None`: it did not respond.
    async fn exchange_with(&self, peer: &PeerId) -> Option<Reader> {
        let reader = self.try_exchange_with(peer).await;
        self.record_peer(peer, reader);
        reader
    }

    fn record_peer(&self, peer: &PeerId, reader: Option<Reader>) {
        if self
            .met
            .send_if_modified(|met| met.insert(peer.clone(), reader) != Some(reader))
        {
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
            ..other
        }
    }

    async fn try_exchange_with(&self, peer: &PeerId) -> Option<Reader> {
        let summary = Some(
            self.table()
                .summary(self.in_common_with(self.kind_of(peer).unwrap_or(self.own_kind()))),
        );
        let SecretsResponse { parcel, ranks, .. } = self
            .call(
                peer,
                SecretsRequest {
                    summary,
                    ..self.request()
                },
            )
            .await?;
        let (reader, Some(theirs)) = (parcel.sender(), ranks) else {
            return Some(parcel.sender());
        };
        let own = || self.table().ranks(self.in_common_with(reader));
        let differing = |one: &BTreeMap<String, SecretRank>, other: &BTreeMap<String, SecretRank>| -> Vec<String> {
            one.iter()
                .filter(|(name, rank)| other.get(*name) != Some(rank))
                .map(|(name, _)| name.clone())
                .collect()
        };
        for wanted in differing(&theirs, &own()).chunks(ENTRIES_PER_MESSAGE) {
            self.unpack(
                self.call(
                    peer,
                    SecretsRequest {
                        wanted: wanted.to_vec(),
                        ..self.request()
                    },
                )
                .await?
                .parcel,
            );
        }
        for names in differing(&own(), &theirs).chunks(ENTRIES_PER_MESSAGE) {
            self.call(
                peer,
                SecretsRequest {
                    parcel: self.pack(names, reader),
                    ..self.request()
                },
            )
            .await?;
        }
        Some(reader)
    }

    /// Sends entries to a peer. Returns the result of its disk; `None`: it did not respond.
    async fn send(&self, peer: &PeerId, names: &[String], saves: bool) -> Option<Result<(), String>> {
        // Only a peer that says that it keeps secrets gets one.
        let reader = match self.kind_of(peer).filter(|reader| reader.keeps_secrets) {
            Some(reader) => reader,
            None => self.exchange_with(peer).await?,
        };
        let (mut messages, mut disk_error) = (names.chunks(ENTRIES_PER_MESSAGE).peekable(), None);
        while let Some(names) = messages.next() {
            let (parcel, saves) = (self.pack(names, reader), saves && messages.peek().is_none());
            if !parcel.entries.is_empty() {
                disk_error = self
                    .call(
                        peer,
                        SecretsRequest {
                            parcel,
                            saves,
                            ..self.request()
                        },
                    )
                    .await?
                    .disk_error;
            }
        }
        Some(disk_error.map_or(Ok(()), Err))
    }

    /// Returns the entries with these names that a reader may have.
    fn pack(&self, names: &[String], reader: Reader) -> Parcel {
        let (table, now) = (self.table(), read_clocks());
        let read = names
            .iter()
            .take(ENTRIES_PER_MESSAGE)
            .filter_map(|name| Some((name, table.read(name, reader, now)?)));
        let (entries, times_left) = read
            .map(|(name, (secret, left))| ((name.clone(), secret), left))
            .unzip();
        Parcel {
            keeps_secrets: self.is_kept_here(),
            knows_origins: true,
            entries,
            times_left,
        }
    }

    fn unpack(
        &self,
        Parcel {
            entries, times_left, ..
        }: Parcel,
    ) {
        let entries = entries
            .into_iter()
            .zip(times_left.into_iter().chain(std::iter::repeat(Duration::ZERO)));
        self.merge(|_, _| entries.map(|((name, secret), left)| (name, secret, left)).collect());
    }

    /// Returns a request that says only what kind of peer this one is.
    fn request(&self) -> SecretsRequest {
        SecretsRequest {
            parcel: self.pack(&[], self.own_kind()),
            ..SecretsRequest::default()
        }
    }

    async fn call(&self, peer: &PeerId, request: SecretsRequest) -> Option<SecretsResponse> {
        self.context.call(peer, request, RESPONSE_TIMEOUT).await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use evenkeel_core::model::{Member, RegionName};

    use super::*;
    use crate::catalog::AppliedCatalog;
    use crate::context::PeerContext;
    use crate::secrets::SavedSecrets;

    #[tokio::test]
    async fn a_request_shows_that_a_peer_has_lost_or_gained_its_listeners() {
        let own = Member {
            id: "own".parse().unwrap(),
            region: RegionName::default(),
        };
        let (context, _) = PeerContext::new(own, AppliedCatalog::default());
        let secrets = Secrets::new(&context, SavedSecrets::default(), Arc::new(|| true));
        let other: PeerId = "other".parse().unwrap();
        let request =
            |keeps_secrets: bool| serde_json::from_str(&format!(r#"{{"keeps_secrets":{keeps_secrets}}}"#)).unwrap();
        secrets.handle_request(&other, request(true)).await;
        assert_eq!(secrets.is_kept_by(&other), None, "the first exchange is still due");
        secrets.record_peer(&other, Some(secrets.own_kind()));
        for keeps_secrets in [false, true] {
            secrets.handle_request(&other, request(keeps_secrets)).await;
            assert_eq!(secrets.is_kept_by(&other), Some(keeps_secrets));
        }
    }
}
