//! Health checks on request.

use evenkeel_control::health::{ManualCheckResult, NodeFilter};
use evenkeel_core::model::PeerId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::operation::{
    ApiError, ApiRoute, Call, Operation, Operator, find_name, find_node, find_peer, find_pool, group_by_region,
    now_rfc3339,
};
use crate::peer::CheckOrigin;

/// Value of the parameter `from` that selects all peers which monitor a node.
pub(super) const EVERY: &str = "every";

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Checks")]
pub(crate) struct CheckNodesResponse {
    pub(crate) items: Vec<NodeCheckResponse>,
    /// The number of checks that were skipped, because there were too many or no time was left.
    pub(crate) left_out: usize,
    pub(crate) as_of: String,
    pub(crate) missing_peers: Vec<PeerId>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "CheckDone")]
pub(crate) struct NodeCheckResponse {
    /// The peer that ran the check.
    pub(crate) peer: PeerId,
    #[serde(flatten)]
    pub(crate) row: ManualCheckResult,
}

/// The nodes to check. The results do not count as votes.
#[derive(Default, Deserialize, JsonSchema, Serialize)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ChecksAsked")]
pub(crate) struct CheckNodes {
    /// Only this node.
    pub(crate) node: Option<String>,
    /// Only this pool.
    pub(crate) pool: Option<String>,
    /// Only nodes of this region.
    pub(crate) region: Option<String>,
    /// Peer that runs the checks, or `every` for all peers that monitor the nodes. Default: the peer that responds.
    pub(crate) from: Option<String>,
    /// In place of checks, send this node `GET /` with the host of its site, from the peer that responds. There is no
    /// result if its pool gets no HTTP requests, or if only other peers reach it. It allows no other field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) start_page: Option<String>,
}

impl Operation for CheckNodes {
    const ROUTE: ApiRoute =
        ApiRoute::post("/api/v1/lb/health/check", Operator, "Run health checks of nodes now").with_body_in_query();
    type Response = CheckNodesResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let view = call.handles.view.load();
        let nodes_by_region = group_by_region(&view, None);
        let regions_with_nodes = nodes_by_region
            .iter()
            .filter(|(_, nodes)| !nodes.is_empty())
            .map(|(region, _)| *region);

        let filter = NodeFilter {
            node: self
                .node
                .map(|id| find_node(&view, &id).map(|(_, node)| node.settings().id.clone()))
                .transpose()?,
            pool: find_pool(&view, self.pool.as_deref())?,
            region: self
                .region
                .map(|name| find_name("region", &name, regions_with_nodes))
                .transpose()?,
            observed: false,
        };
        let from = match self.from.as_deref() {
            None => CheckOrigin::Here,
            Some(EVERY) => CheckOrigin::Observers,
            Some(id) => CheckOrigin::Peer(find_peer(&call.handles, id)?),
        };

        let (reports, missing_peers) = match &self.start_page {
            None => call.handles.check_now(filter, from).await,
            Some(id) => {
                let (pool, node) = find_node(&view, id)?;
                if filter != NodeFilter::default() || from != CheckOrigin::Here {
                    return Err(ApiError::bad_field(
                        "start_page",
                        "it cannot be combined with other fields",
                    ));
                }

                let only_node = NodeFilter {
                    node: Some(node.settings().id.clone()),
                    ..filter
                };
                let report = call.handles.request_start_page(pool.settings(), &only_node).await;
                (vec![(call.handles.id.clone(), report)], Vec::new())
            }
        };

        let mut items = Vec::new();
        let mut left_out = 0;
        for (peer, report) in reports {
            left_out += report.left_out;
            for row in report.items {
                items.push(NodeCheckResponse {
                    peer: peer.clone(),
                    row,
                });
            }
        }

        Ok(CheckNodesResponse {
            items,
            left_out,
            as_of: now_rfc3339(),
            missing_peers,
        })
    }
}
