//! Earlier revisions of the catalog, from this peer's disk or from another peer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use evenkeel_core::sys::spawn_blocking;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::super::applied::CatalogSource;
use super::super::json::{self, Etag, JsonObject};
use super::super::replicated_value::CatalogHistoryEntry;
use super::super::versions::DesiredRequest;
use super::CatalogHandle;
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

    /// Returns the desired state of the catalog with this ETag, from this peer's disk or from another peer. `None` if
    /// no reachable peer has it.
    pub async fn fetch_desired(&self, etag: Etag) -> Option<JsonObject> {
        let versions = self.setup.versions.clone();
        if let Ok(Some(desired)) = spawn_blocking(move || versions.get(etag)).await {
            return Some(desired);
        }
        let link = self.context.link.as_ref()?;
        let mut peers = link.known().peers.into_iter().filter(|peer| peer.state == LinkState::Up);
        let mut requests = JoinSet::new();
        let mut query_next_peer = |requests: &mut JoinSet<Option<JsonObject>>| {
            let Some(peer) = peers.next() else { return };
            let link = Arc::clone(link);
            requests.spawn(async move {
                let bytes = link.call(&peer.id, &DesiredRequest(etag), DESIRED_LIMIT).await.ok()??;
                let parse = move || json::parse_object(&bytes).ok().filter(|desired| Etag::of(desired) == etag);
                spawn_blocking(parse).await.ok()?
            });
        };
        (0..PARALLEL_REQUESTS_MAX).for_each(|_| query_next_peer(&mut requests));
        let found = async {
            while let Some(answered) = requests.join_next().await {
                if let Ok(Some(desired)) = answered {
                    return Some(desired);
                }
                query_next_peer(&mut requests);
            }
            None
        };
        timeout(DESIRED_LIMIT, found).await.ok()?
    }

    /// Returns the ETags that these desired states have with their secrets hidden, by the ETag of the whole state.
    /// States that this peer has not saved are missing in the result.
    pub async fn etags_without_secrets(&self, etags: BTreeSet<Etag>) -> BTreeMap<Etag, Etag> {
        let versions = self.setup.versions.clone();
        spawn_blocking(move || versions.etags_without_secrets(&etags)).await.unwrap_or_default()
    }

    /// Returns the desired state of the catalog with this ETag as JSON, if this peer has saved it.
    pub async fn read_saved_desired(&self, etag: Etag) -> Option<Vec<u8>> {
        let versions = self.setup.versions.clone();
        spawn_blocking(move || versions.get(etag).map(|desired| json::encode_canonical(&desired))).await.ok()?
    }
}
