//! The best nodes for a client that connects to them directly.

use std::net::IpAddr;
use std::sync::Arc;

use evenkeel_core::model::{ListenerRole, NodeAddress, NodeId, PeerId, PoolName, RegionName};
use evenkeel_core::view::{NodeView, PoolView, View};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::access::ApiClient;
use crate::api::operation::{
    ApiError, ApiRoute, Call, IpText, NameText, Open, Operation, find_pool, group_by_region, now_rfc3339,
    parse_client_ip, to_ms,
};

/// Number of endpoints in the response if the request has no `limit`.
const LIMIT_DEFAULT: usize = 10;

/// The PostgreSQL servers that a client needs.
#[derive(Clone, Copy, Debug, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::ValueEnum))]
#[serde(rename_all = "snake_case")]
enum ClientRole {
    Writer,
    Reader,
}

/// Returns whether a client with this role may connect to a node.
fn is_offered(pool: &PoolView, node: &NodeView, role: ListenerRole) -> bool {
    if !node.is_usable() {
        return false;
    }
    if pool.has_roles() {
        return pool.is_first_choice(node, role);
    }

    let is_usable_main_node = |node: &Arc<NodeView>| node.is_usable() && !node.settings().backup;
    !node.settings().backup || !pool.nodes.iter().any(is_usable_main_node)
}

/// Usable nodes, those in the region of the client first, and in each region by health score.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Endpoints")]
pub(crate) struct EndpointsResponse {
    pub(super) from: Option<IpAddr>,
    /// The region of the client.
    pub(super) region: RegionName,
    pub(super) items: Vec<EndpointResponse>,
    pub(super) as_of: String,
    pub(super) missing_peers: Vec<PeerId>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub(super) struct EndpointResponse {
    pub(super) id: NodeId,
    pub(super) address: Open<NodeAddress>,
    pub(super) region: RegionName,
    pub(super) pool: PoolName,
    pub(super) health_score: f64,
    pub(super) latency_ms: Option<f64>,
    pub(super) connections: u32,
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
pub(crate) struct ListEndpoints {
    /// Client address; default: the one from which the request comes.
    #[cfg_attr(feature = "cli", arg(long, value_name = "ADDRESS"))]
    from: Option<IpText>,
    /// Only this pool.
    #[cfg_attr(feature = "cli", arg(long))]
    pool: Option<NameText>,
    /// For pools with a postgres check: writer lists the primary, and reader the replicas. Default: writer.
    #[cfg_attr(feature = "cli", arg(long))]
    role: Option<ClientRole>,
    /// Maximum number of items. Default: 10.
    #[cfg_attr(feature = "cli", arg(skip))]
    #[schemars(range(min = 1, max = 100))]
    limit: Option<usize>,
}

impl Operation for ListEndpoints {
    const ROUTE: ApiRoute = ApiRoute::get(
        "/api/v1/endpoints",
        "List the best nodes for a client, those of its region first",
    );
    type Response = EndpointsResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let from = parse_client_ip("from", self.from.as_deref())?.or_else(|| match call.client {
            ApiClient::Ip(ip) | ApiClient::OwnAccount(ip) => Some(ip.to_canonical()),
            ApiClient::Unix | ApiClient::Owner => None,
        });
        let view = call.handles.view.load();
        let pool = find_pool(&view, self.pool.as_deref())?;
        let client_region = from.and_then(|from| call.handles.explainer.region_of(from));
        let client_region = client_region.as_ref().unwrap_or(view.regions().own());

        let role = match self.role {
            // A client that does not say what it does may write.
            None | Some(ClientRole::Writer) => ListenerRole::Writer,
            Some(ClientRole::Reader) => ListenerRole::Reader,
        };

        let candidates = ranked_candidates(&view, pool.as_ref(), client_region, role);
        let items = candidates.into_iter().take(self.limit.unwrap_or(LIMIT_DEFAULT)).map(
            |EndpointCandidate { region, pool, node, .. }| EndpointResponse {
                id: node.settings().id.clone(),
                address: node.settings().address.clone().into(),
                region: region.clone(),
                pool: pool.settings().name.clone(),
                health_score: node.health_score(),
                latency_ms: node.latency.map(to_ms),
                connections: node.live.in_flight_everywhere(),
            },
        );

        Ok(EndpointsResponse {
            from,
            region: client_region.clone(),
            items: items.collect(),
            as_of: now_rfc3339(),
            missing_peers: call.handles.dead_peers(),
        })
    }
}

/// A node to which a client may connect.
struct EndpointCandidate<'v> {
    /// The position of `region` among the regions that the client prefers. 0 is the best; unlisted regions come last.
    region_rank: usize,
    region: &'v RegionName,
    pool: &'v PoolView,
    node: &'v NodeView,
}

/// Returns the usable nodes: the best region for the client first, and within a region the highest health score.
fn ranked_candidates<'v>(
    view: &'v View,
    only_pool: Option<&PoolName>,
    client_region: &RegionName,
    role: ListenerRole,
) -> Vec<EndpointCandidate<'v>> {
    let mut candidates = Vec::new();
    for (region, nodes) in group_by_region(view, only_pool) {
        let region_rank = view
            .regions()
            .order(client_region)
            .position(|listed| listed == region)
            .unwrap_or(usize::MAX);
        for (pool, node) in nodes {
            if is_offered(pool, node, role) {
                candidates.push(EndpointCandidate {
                    region_rank,
                    region,
                    pool,
                    node,
                });
            }
        }
    }

    candidates.sort_by(|a, b| {
        a.region_rank
            .cmp(&b.region_rank)
            .then_with(|| b.node.health_score().total_cmp(&a.node.health_score()))
            .then_with(|| a.node.settings().id.cmp(&b.node.settings().id))
    });
    candidates
}
