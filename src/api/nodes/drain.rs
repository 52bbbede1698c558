//! Draining of nodes.

use std::time::Duration;

use evenkeel_cluster::catalog::{Author, CatalogChange, CatalogSource, WriteReceipt};
use evenkeel_cluster::drains::PeerDrain;
use evenkeel_core::model::{DrainProgress, NodeId, PeerId};
use evenkeel_core::sys;
use evenkeel_core::view::View;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::operation::{
    ApiError, ApiRoute, Call, Operation, Operator, parse_duration_field, parse_node_id, rfc3339_from_ms, whole_ms,
};
use crate::peer::Handles;

/// The beginning of the author of a drain that belongs to a deployment. The user follows in parentheses.
pub(super) const DEPLOYMENT_AUTHOR: &str = "deploy (";

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Drain")]
pub(super) struct DrainNode {
    /// The id or the address of the node.
    pub(super) node: String,
    /// Time for active requests to finish, such as 30s; then their connections are closed. Default: no limit.
    #[cfg_attr(feature = "cli", arg(long, value_name = "TIME"))]
    pub(super) timeout: Option<String>,
    /// Set by `evenkeel deploy`, so that later deployments recognize the drain.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[cfg_attr(feature = "cli", arg(skip))]
    pub(super) deployment: bool,
}

impl Operation for DrainNode {
    const ROUTE: ApiRoute = ApiRoute::post(
        "/api/v1/nodes/{node}/drain",
        Operator,
        "Drain a node: stop new requests and let active ones finish",
    )
    .idempotent();
    type Response = WriteReceipt;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let timeout_range = Duration::ZERO..=Duration::from_secs(7 * 24 * 3_600);
        let timeout_ms = parse_duration_field("timeout", self.timeout.as_deref(), timeout_range)?.map(whole_ms);
        let node = parse_node_id(&call.handles, &self.node)?;

        let mut headers = call.write_headers()?;
        if self.deployment {
            // For example `deploy (ada)`: the constant includes the opening parenthesis.
            headers.by = Author::new(&format!("{DEPLOYMENT_AUTHOR}{})", headers.by.as_str()));
        }
        let change = CatalogChange::Drain {
            node: node.clone(),
            timeout_ms,
        };
        let mut written = headers.write(&call.handles, change).await?;

        // This check follows the write, because other requests may drain other nodes of the pool at the same time.
        written
            .warnings
            .extend(outage_warning(&call.handles.view.load(), &node));
        Ok(written)
    }
}

/// Returns a warning if the pool that a node belongs to has no usable nodes.
fn outage_warning(view: &View, id: &NodeId) -> Option<String> {
    let (pool, _) = view.node(id)?;
    let has_usable_node = pool.nodes.iter().any(|node| node.is_usable());
    let name = &pool.settings().name;
    (!has_usable_node).then(|| format!("Pool {name} has no usable node left. {}", view.outage_handling(pool)))
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
pub(crate) struct UndrainNode {
    /// The id or the address of the node.
    pub(super) node: String,
}

impl Operation for UndrainNode {
    const ROUTE: ApiRoute = ApiRoute::post(
        "/api/v1/nodes/{node}/undrain",
        Operator,
        "Undrain a node: send requests to it again",
    )
    .idempotent();
    type Response = WriteReceipt;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let change = CatalogChange::Undrain {
            node: parse_node_id(&call.handles, &self.node)?,
        };
        call.write(change).await
    }
}

/// Describes the progress of a drain: the active requests on each peer, and the peers that are missing. `None` if the
/// node is not being drained.
pub(crate) async fn drain_progress(handles: &Handles, id: &NodeId) -> Option<DrainResponse> {
    let applied = handles.catalog.applied();
    let CatalogSource::Committed { body, .. } = &applied.source else {
        return None;
    };
    let managed = body.managed.nodes.get(id).filter(|node| node.is_draining())?;
    let cut_at = handles.view.load().node(id).and_then(|(_, node)| node.drain_deadline());

    let drains = handles.context().query_drain_states(id).await;
    let mut by_peer = Vec::new();
    let mut missing_peers = Vec::new();
    let mut unreachable_peers = Vec::new();
    for (peer, drain) in drains {
        match drain {
            // A peer with no active and no cut requests is not listed.
            PeerDrain::Draining(progress) if progress == DrainProgress::default() => {}
            PeerDrain::Draining(progress) => by_peer.push(DrainAtPeer {
                peer,
                in_flight: progress.in_flight.into(),
                cut: progress.cut,
            }),
            PeerDrain::NotApplied => missing_peers.push(peer),
            PeerDrain::NoResponse => {
                missing_peers.push(peer.clone());
                unreachable_peers.push(peer);
            }
        }
    }

    Some(DrainResponse {
        since: rfc3339_from_ms(managed.at_ms),
        by: managed.by.clone(),
        timeout_ms: managed.drain_timeout_ms,
        cut_in_ms: cut_at.map(|deadline| whole_ms(deadline.saturating_duration_since(sys::now()))),
        in_flight: by_peer.iter().map(|peer| peer.in_flight).sum(),
        cut: by_peer.iter().map(|peer| peer.cut).sum(),
        by_peer,
        dead_peers: handles
            .dead_peers()
            .into_iter()
            .filter(|peer| missing_peers.contains(peer))
            .collect(),
        missing_peers,
        unreachable_peers,
    })
}

/// The progress of a drain on all peers.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(inline)]
pub(crate) struct DrainResponse {
    since: String,
    pub(super) by: String,
    pub(super) timeout_ms: Option<u64>,
    /// The time until the remaining connections are closed.
    pub(super) cut_in_ms: Option<u64>,
    pub(super) in_flight: u64,
    /// The number of requests and connections that were closed at the timeout.
    pub(super) cut: u64,
    pub(super) by_peer: Vec<DrainAtPeer>,
    /// The missing peers that are known to be dead.
    pub(super) dead_peers: Vec<PeerId>,
    /// The peers that did not respond, or have not applied the drain yet.
    pub(super) missing_peers: Vec<PeerId>,
    /// The missing peers that did not respond.
    #[serde(default)]
    pub(super) unreachable_peers: Vec<PeerId>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub(super) struct DrainAtPeer {
    pub(super) peer: PeerId,
    pub(super) in_flight: u64,
    cut: u64,
}
