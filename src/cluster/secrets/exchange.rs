//! The exchange of secrets between peers. A peer sends what it writes to all others at once. It also compares its
//! secrets with each peer that appears, and from time to time with the next one, for messages that were lost.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::timeout_at;

use super::Secrets;
use super::table::{Secret, SecretRank, SecretScope, SecretTable};
use crate::link::PeerCall;
use crate::model::{PeerId, ValueHash};
use crate::supervise::next_change;
use crate::sys;
use crate::wire::Query;

/// Time that a peer has to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval at which a peer compares its secrets with those of the next peer.
const EXCHANGE_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of entries in one message, which stays below the limit of the link even if all have the largest size.
const ENTRIES_PER_MESSAGE: usize = 24;

/// A request to another peer about the shared secrets.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct SecretsRequest {
    /// True if the sender gets secrets, and not only public entries.
    keeps_secrets: bool,
    /// Entries for the receiver.
    entries: Vec<(String, Secret)>,
    /// Hash of the ranks of the sender's entries. If the receiver has other ones, it responds with their ranks.
    summary: Option<ValueHash>,
    /// Names of the entries that the sender wants.
    wanted: Vec<String>,
}

/// The response to a [`SecretsRequest`].
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct SecretsResponse {
    keeps_secrets: bool,
    ranks: Option<BTreeMap<String, SecretRank>>,
    entries: Vec<(String, Secret)>,
}

impl PeerCall for SecretsRequest {
    type Response = SecretsResponse;

    fn query(&self) -> serde_json::Result<Query> {
        serde_json::to_vec(self).map(Query::Secrets)
    }
}

impl Secrets {
    /// Writes an entry, and sends it to the living peers. Returns those that did not respond.
    pub async fn share(&self, name: &str, secret: Secret) -> Vec<PeerId> {
        self.share_all(vec![(name.to_owned(), secret)]).await
    }

    /// Writes entries with the same scope, like [`Self::share`].
    pub async fn share_all(&self, entries: Vec<(String, Secret)>) -> Vec<PeerId> {
        let is_public = entries.iter().all(|(_, secret)| secret.scope == SecretScope::Public);
        self.merge(entries.clone());
        let mut calls = JoinSet::new();
        for peer in self.other_peers() {
            let (secrets, entries) = (self.clone(), entries.clone());
            calls.spawn(async move {
                // Only a peer that says that it keeps secrets gets one.
                let keeps_secrets = match secrets.is_kept_by(&peer) {
                    Some(true) => Some(true),
                    Some(false) | None => secrets.exchange_with(&peer).await,
                };
                let is_done = match keeps_secrets {
                    Some(false) if !is_public => true,
                    Some(_) => secrets.send(&peer, &entries).await.is_some(),
                    None => false,
                };
                (!is_done).then_some(peer)
            });
        }
        calls.join_all().await.into_iter().flatten().collect()
    }

    /// Gets the newer entries of all living peers, and sends them its own.
    pub async fn exchange_with_all(&self) {
        self.exchange_with_each(self.other_peers()).await;
    }

    /// Handles a request of another peer.
    pub fn handle_request(&self, from: &PeerId, request: SecretsRequest) -> SecretsResponse {
        // A peer may restart with or without listeners so fast that it never leaves the members.
        if self.met.borrow().contains_key(from) {
            self.record_peer(from, request.keeps_secrets);
        }
        self.merge(request.entries);
        let (table, keeps_secrets) = (self.table(), self.is_kept_here());
        let ranks = request.summary.map(|summary| (summary, table.ranks(!request.keeps_secrets)));
        SecretsResponse {
            keeps_secrets,
            ranks: ranks.filter(|(summary, ranks)| *summary != summarize(ranks)).map(|(_, ranks)| ranks),
            entries: select(&table, &request.wanted, request.keeps_secrets),
        }
    }

    pub(super) async fn keep_exchanging(self) {
        let mut states = self.context.state.subscribe();
        let (mut turn, mut turn_at) = (0, sys::now() + EXCHANGE_INTERVAL);
        loop {
            let peers = self.other_peers();
            self.met.send_modify(|met| met.retain(|peer, _| peers.contains(peer)));
            let mut due: Vec<PeerId> = peers.iter().filter(|peer| self.is_kept_by(peer).is_none()).cloned().collect();
            if turn_at <= sys::now() {
                (turn, turn_at) = (turn + 1, sys::now() + EXCHANGE_INTERVAL);
                due.extend(peers.get(turn % peers.len().max(1)).cloned());
                // This removes the expired entries.
                self.merge([]);
            }
            self.exchange_with_each(due).await;
            let _ = timeout_at(turn_at.into(), next_change(&mut states)).await;
        }
    }

    fn other_peers(&self) -> Vec<PeerId> {
        let state = self.context.state.load();
        state.members.iter().map(|member| member.id.clone()).filter(|peer| *peer != self.context.own.id).collect()
    }

    async fn exchange_with_each(&self, peers: Vec<PeerId>) {
        let exchanges = peers.into_iter().map(|peer| (self.clone(), peer));
        let exchanges = exchanges.map(|(secrets, peer)| async move { secrets.exchange_with(&peer).await });
        exchanges.collect::<JoinSet<Option<bool>>>().join_all().await;
    }

    /// Exchanges the newer entries with a peer, and returns whether it keeps secrets; `None`: it did not respond.
    async fn exchange_with(&self, peer: &PeerId) -> Option<bool> {
        let response = self.try_exchange_with(peer).await;
        self.record_peer(peer, response.unwrap_or(false));
        response
    }

    /// Records whether a peer keeps secrets.
    fn record_peer(&self, peer: &PeerId, keeps_secrets: bool) {
        if self.met.send_if_modified(|met| met.insert(peer.clone(), keeps_secrets) != Some(keeps_secrets)) {
            self.context.state.wake_parts();
        }
    }

    async fn try_exchange_with(&self, peer: &PeerId) -> Option<bool> {
        let table = self.table();
        let own = table.ranks(!self.is_kept_here());
        let request = SecretsRequest { summary: Some(summarize(&own)), ..SecretsRequest::default() };
        let SecretsResponse { keeps_secrets, ranks, .. } = self.call(peer, request).await?;
        let Some(other) = ranks else { return Some(keeps_secrets) };
        let newer = |one: &BTreeMap<String, SecretRank>, other: &BTreeMap<String, SecretRank>| -> Vec<String> {
            one.iter().filter(|(name, rank)| other.get(*name) < Some(rank)).map(|(name, _)| name.clone()).collect()
        };
        for wanted in newer(&other, &own).chunks(ENTRIES_PER_MESSAGE) {
            let request = SecretsRequest { wanted: wanted.to_vec(), ..SecretsRequest::default() };
            self.merge(self.call(peer, request).await?.entries);
        }
        for names in newer(&table.ranks(!keeps_secrets), &other).chunks(ENTRIES_PER_MESSAGE) {
            let entries = select(&table, names, keeps_secrets);
            self.call(peer, SecretsRequest { entries, ..SecretsRequest::default() }).await?;
        }
        Some(keeps_secrets)
    }

    async fn send(&self, peer: &PeerId, entries: &[(String, Secret)]) -> Option<()> {
        for entries in entries.chunks(ENTRIES_PER_MESSAGE) {
            self.call(peer, SecretsRequest { entries: entries.to_vec(), ..SecretsRequest::default() }).await?;
        }
        Some(())
    }

    async fn call(&self, peer: &PeerId, request: SecretsRequest) -> Option<SecretsResponse> {
        let request = SecretsRequest { keeps_secrets: self.is_kept_here(), ..request };
        self.context.call(peer, request, RESPONSE_TIMEOUT).await
    }
}

fn summarize(ranks: &BTreeMap<String, SecretRank>) -> ValueHash {
    ValueHash::of(&serde_json::to_vec(ranks).unwrap_or_default())
}

/// Returns the entries with these names that a peer may have.
fn select(table: &SecretTable, names: &[String], keeps_secrets: bool) -> Vec<(String, Secret)> {
    let entries =
        names.iter().take(ENTRIES_PER_MESSAGE).filter_map(|name| Some((name.clone(), table.get(name)?.clone())));
    entries.filter(|(_, secret)| keeps_secrets || secret.scope == SecretScope::Public).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::catalog::AppliedCatalog;
    use crate::context::PeerContext;
    use crate::model::{Member, RegionName};
    use crate::secrets::SavedSecrets;

    #[test]
    fn a_request_shows_that_a_peer_has_lost_or_gained_its_listeners() {
        let own = Member { id: "own".parse().unwrap(), region: RegionName::default() };
        let (context, _) = PeerContext::new(own, AppliedCatalog::default());
        let secrets = Secrets::new(&context, SavedSecrets::default(), Arc::new(|| true));
        let other: PeerId = "other".parse().unwrap();
        let request = |keeps_secrets: bool| SecretsRequest { keeps_secrets, ..SecretsRequest::default() };
        secrets.handle_request(&other, request(true));
        assert_eq!(secrets.is_kept_by(&other), None, "the first exchange is still due");
        secrets.record_peer(&other, true);
        for keeps_secrets in [false, true] {
            secrets.handle_request(&other, request(keeps_secrets));
            assert_eq!(secrets.is_kept_by(&other), Some(keeps_secrets));
        }
    }
}
