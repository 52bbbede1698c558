//! Collects the failed requests and the request counters of all peers.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use evenkeel_cluster::context::Responses;
use evenkeel_cluster::link::PeerCall;
use evenkeel_cluster::wire::Query;
use evenkeel_core::model::{Cidr, NodeId, RegionName};
use evenkeel_core::telemetry::failed_requests::FailedRequest;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::handles::Handles;

/// Time that another peer has to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of failed requests in a response.
pub(crate) const REQUESTS_MAX: u16 = 500;

/// A selection of failed requests.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct RequestFilter {
    pub(crate) id: Option<String>,
    /// The first host of a site, or the host of the request.
    pub(crate) site: Option<String>,
    pub(crate) client: Option<Cidr>,
    /// The lowest and the highest status.
    pub(crate) statuses: Option<(u16, u16)>,
    pub(crate) count: usize,
}

impl RequestFilter {
    fn matches(&self, request: &FailedRequest) -> bool {
        self.id.as_ref().is_none_or(|id| *id == request.id)
            && self
                .site
                .as_ref()
                .is_none_or(|site| *site == request.host || Some(site) == request.site.as_ref())
            && self.client.is_none_or(|range| range.contains(request.client))
            && self
                .statuses
                .is_none_or(|(low, high)| request.status.is_some_and(|of| (low..=high).contains(&of)))
    }
}

impl PeerCall for RequestFilter {
    type Response = Vec<FailedRequest>;

    fn query(&self) -> serde_json::Result<Query> {
        serde_json::to_vec(self).map(Query::Requests)
    }
}

/// A request for the counters of a peer.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct CounterSelection {
    /// True if the response is to have the counters of nodes too, of which there may be thousands.
    pub(crate) nodes: bool,
}

impl PeerCall for CounterSelection {
    type Response = RequestCounters;

    fn query(&self) -> serde_json::Result<Query> {
        serde_json::to_vec(self).map(Query::Counters)
    }
}

/// The numbers of requests at one peer since its start. Sites and nodes without requests are left out.
#[derive(Clone, Debug, Deserialize, JsonSchema, PartialEq, Serialize)]
pub(crate) struct RequestCounters {
    /// The region of the peer.
    pub(crate) region: RegionName,
    /// The time since the start of the peer.
    pub(crate) uptime_s: f64,
    /// Requests of clients by site.
    pub(crate) sites: BTreeMap<String, u64>,
    /// Responses with a status of 5xx, and incomplete ones, by site.
    pub(crate) site_errors: BTreeMap<String, u64>,
    /// Requests and connections to nodes, by the region of the node.
    pub(crate) regions: BTreeMap<RegionName, u64>,
    /// Requests and connections by node.
    pub(crate) nodes: BTreeMap<NodeId, u64>,
}

impl Handles {
    /// Returns the latest failed requests of each peer, the newest first.
    pub(crate) async fn failed_requests(&self, filter: &RequestFilter) -> Responses<Vec<FailedRequest>> {
        self.context()
            .call_all(
                filter,
                |_| true,
                RESPONSE_TIMEOUT,
                ready(Some(self.own_failed_requests(filter))),
            )
            .await
    }

    pub(super) fn own_failed_requests(&self, filter: &RequestFilter) -> Vec<FailedRequest> {
        self.context()
            .failed_requests
            .latest(filter.count.min(REQUESTS_MAX.into()), |request| filter.matches(request))
    }

    /// Returns the counters of each peer.
    pub(crate) async fn request_counters(&self, selection: CounterSelection) -> Responses<RequestCounters> {
        self.context()
            .call_all(
                &selection,
                |_| true,
                RESPONSE_TIMEOUT,
                ready(Some(self.own_counters(selection))),
            )
            .await
    }

    pub(super) fn own_counters(&self, selection: CounterSelection) -> RequestCounters {
        let (view, mut sites, mut site_errors) = (self.view.load(), BTreeMap::new(), BTreeMap::new());
        for entry in view.routes().entries() {
            let requests = entry.site_counts.requests.load(Relaxed);
            if let Some(site) = entry.route.site.as_ref().filter(|_| requests > 0) {
                *sites.entry(site.to_string()).or_default() += requests;
                *site_errors.entry(site.to_string()).or_default() += entry.site_counts.errors.load(Relaxed);
            }
        }
        let regions = self.context().traffic.count_by_region(&view).into_iter();
        let nodes = view.pools().filter(|_| selection.nodes).flat_map(|pool| &pool.nodes);
        let nodes = nodes.map(|node| (node.node.id.clone(), node.traffic().tries));
        RequestCounters {
            region: self.region.clone(),
            uptime_s: evenkeel_core::sys::now()
                .saturating_duration_since(self.started)
                .as_secs_f64(),
            sites,
            site_errors,
            regions: regions.map(|(region, traffic)| (region, traffic.tries)).collect(),
            nodes: nodes.filter(|(_, count)| *count > 0).collect(),
        }
    }
}
