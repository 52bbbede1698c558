//! Earlier revisions of the catalog, from the disk of this peer or from other peers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use evenkeel_core::model::PeerId;
use evenkeel_core::sys::spawn_blocking;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::super::applied::CatalogSource;
use super::super::json::{self, Etag, JsonObject};
use super::super::replicated_value::CatalogHistoryEntry;
use super::super::text::{CatalogText, TextHash};
use super::super::versions::SavedVersionRequest;
use super::CatalogHandle;
use crate::context::PeerContext;
use crate::link::LinkState;

/// Timeout for requests to other peers for an earlier revision of the catalog.
const DESIRED_LIMIT: Duration = Duration::from_secs(2);
/// Number of peers that are asked for an earlier revision of the catalog in parallel. Each response can be as large as
/// a catalog.
const PARALLEL_REQUESTS_MAX: usize = 4;

impl CatalogHandle {
    /// Returns the history of changes to the catalog, the oldest one first.
    pub fn history(&self) -> Vec<CatalogHistoryEntry> {
        match &self.applied().source {
            CatalogSource::File { .. } => Vec::new(),
            CatalogSource::Committed { body, .. } => body.history.clone(),
        }
    }

    /// Fetches and saves the revisions from before this peer joined, or that it has missed, so that a rollback does not
    /// depend on the peers that were there. Returns true if it has all revisions in the history then.
    pub async fn complete_revisions(&self) -> bool {
        let history = self.history();
        let versions = self.versions();
        let Ok((etags, hashes)) = spawn_blocking(move || versions.find_missing(&history)).await else {
            return false;
        };

        let mut has_all = true;
        for etag in etags {
            let fetched = self.fetch_desired(etag).await;
            let versions = self.versions();
            let saved = spawn_blocking(move || versions.save_fetched(etag, &fetched?).ok()).await;
            has_all &= saved.is_ok_and(|saved| saved.is_some());
        }
        for hash in hashes {
            let fetched = self.fetch_text(hash).await;
            let versions = self.versions();
            let saved = spawn_blocking(move || versions.save_fetched_text(&fetched?).ok()).await;
            has_all &= saved.is_ok_and(|saved| saved.is_some());
        }
        has_all
    }

    /// Returns the desired state of the catalog with this ETag, from this peer's disk or from another peer. `None` if
    /// no reachable peer has it.
    pub async fn fetch_desired(&self, etag: Etag) -> Option<JsonObject> {
        let versions = self.setup.versions.clone();
        if let Ok(Some(desired)) = spawn_blocking(move || versions.get(etag)).await {
            return Some(desired);
        }

        self.fetch_from_peers(move |context, peer| Self::fetch_desired_from_peer(context, peer, etag))
            .await
    }

    /// Returns the text with this hash, from this peer or from another one. `None` if no reachable peer has it.
    pub async fn fetch_text(&self, hash: TextHash) -> Option<CatalogText> {
        if let Some(text) = self.find_own_text(hash).await {
            return Some(text);
        }

        self.fetch_from_peers(move |context, peer| Self::fetch_text_from_peer(context, peer, hash))
            .await
    }

    /// Returns the text with this hash as JSON, if this peer has it.
    pub async fn read_saved_text(&self, hash: TextHash) -> Option<Vec<u8>> {
        let text = self.find_own_text(hash).await?;
        spawn_blocking(move || text.encode()).await.ok()
    }

    async fn find_own_text(&self, hash: TextHash) -> Option<CatalogText> {
        if let Some(current) = self.applied().text()
            && current.hash() == hash
        {
            return Some(current.clone());
        }

        let versions = self.setup.versions.clone();
        spawn_blocking(move || versions.get_text(hash)).await.ok()?
    }

    /// Calls `fetch` for the linked peers, a few at a time, until one call has a result.
    async fn fetch_from_peers<T, F>(&self, fetch: impl Fn(PeerContext, PeerId) -> F) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = Option<T>> + Send + 'static,
    {
        let link = self.context.link.as_ref()?;
        let mut peers = link
            .known()
            .peers
            .into_iter()
            .filter(|peer| peer.state == LinkState::Up);

        let fetch_from = |id: PeerId| fetch(self.context.clone(), id);

        let mut requests = JoinSet::new();
        for peer in peers.by_ref().take(PARALLEL_REQUESTS_MAX) {
            requests.spawn(fetch_from(peer.id));
        }
        let first_found = async {
            while let Some(answered) = requests.join_next().await {
                if let Ok(Some(found)) = answered {
                    return Some(found);
                }
                if let Some(peer) = peers.next() {
                    requests.spawn(fetch_from(peer.id));
                }
            }
            None
        };
        timeout(DESIRED_LIMIT + self.slow_line_allowance(), first_found)
            .await
            .ok()?
    }

    /// Asks one peer for the desired state with this ETag. Returns `None` unless the peer sends exactly that state.
    async fn fetch_desired_from_peer(context: PeerContext, peer: PeerId, etag: Etag) -> Option<JsonObject> {
        let link = context.link.as_ref()?;
        let bytes = link
            .call(&peer, &SavedVersionRequest::Desired(etag), DESIRED_LIMIT)
            .await
            .ok()??;
        let parse_and_verify = move || {
            let desired = json::parse_object(&bytes).ok()?;
            (Etag::of(&desired) == etag).then_some(desired)
        };
        spawn_blocking(parse_and_verify).await.ok()?
    }

    async fn fetch_text_from_peer(context: PeerContext, peer: PeerId, hash: TextHash) -> Option<CatalogText> {
        let link = context.link.as_ref()?;
        let bytes = link
            .call(&peer, &SavedVersionRequest::Text(hash), DESIRED_LIMIT)
            .await
            .ok()??;
        spawn_blocking(move || CatalogText::decode(&bytes, hash)).await.ok()?
    }

    /// Returns the ETags that these desired states have with their secrets hidden, by the ETag of the whole state.
    /// States that this peer has not saved are missing in the result.
    pub async fn etags_without_secrets(&self, etags: BTreeSet<Etag>) -> BTreeMap<Etag, Etag> {
        let versions = self.setup.versions.clone();
        spawn_blocking(move || versions.etags_without_secrets(&etags))
            .await
            .unwrap_or_default()
    }

    /// Returns the desired state of the catalog with this ETag as JSON, if this peer has saved it.
    pub async fn read_saved_desired(&self, etag: Etag) -> Option<Vec<u8>> {
        let versions = self.setup.versions.clone();
        spawn_blocking(move || versions.get(etag).map(|desired| json::encode_canonical(&desired)))
            .await
            .ok()?
    }
}
