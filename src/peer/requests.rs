//! Collects the failed requests and the request counters of all peers.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use evenkeel_cluster::context::Responses;
use evenkeel_cluster::link::PeerCall;
use evenkeel_cluster::wire::Query;
use evenkeel_core::model::{Cidr, NodeId, RegionName};
use evenkeel_core::report::Traffic;
use evenkeel_core::telemetry::failed_requests::FailedRequest;
use evenkeel_core::view::View;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::cache_counters::CacheCounters;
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
        let is_site = |site: &String| *site == request.host || Some(site) == request.site.as_ref();
        let has_status = |(low, high): (u16, u16)| request.status.is_some_and(|status| (low..=high).contains(&status));

        self.id.as_ref().is_none_or(|id| *id == request.id)
            && self.site.as_ref().is_none_or(is_site)
            && self.client.is_none_or(|range| range.contains(request.client))
            && self.statuses.is_none_or(has_status)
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
    /// Responses with a status of 5xx, and failed attempts, by node. Missing if the peer does not report them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) node_errors: Option<BTreeMap<NodeId, u64>>,
    /// Missing unless a route of the peer has a cache.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cache: Option<CacheCounters>,
}

impl Handles {
    /// Returns the latest failed requests of each peer, the newest first.
    pub(crate) async fn failed_requests(&self, filter: &RequestFilter) -> Responses<Vec<FailedRequest>> {
        let here = ready(Some(self.own_failed_requests(filter)));
        self.context().call_all(filter, |_| true, RESPONSE_TIMEOUT, here).await
    }

    pub(super) fn own_failed_requests(&self, filter: &RequestFilter) -> Vec<FailedRequest> {
        self.context()
            .failed_requests
            .latest(filter.count.min(REQUESTS_MAX.into()), |request| filter.matches(request))
    }

    /// Returns the counters of each peer.
    pub(crate) async fn request_counters(&self, selection: CounterSelection) -> Responses<RequestCounters> {
        let here = ready(Some(self.own_counters(selection)));
        self.context()
            .call_all(&selection, |_| true, RESPONSE_TIMEOUT, here)
            .await
    }

    /// Returns the request counters of this peer by site, by region and, if selected, by node.
    pub(super) fn own_counters(&self, selection: CounterSelection) -> RequestCounters {
        let view = self.view.load();

        let mut sites = BTreeMap::new();
        let mut site_errors = BTreeMap::new();
        for entry in view.routes().entries() {
            let requests = entry.site_counts.requests.load(Relaxed);
            if requests > 0
                && let Some(site) = &entry.route.site
            {
                *sites.entry(site.to_string()).or_default() += requests;
                *site_errors.entry(site.to_string()).or_default() += entry.site_counts.errors.load(Relaxed);
            }
        }

        let regions = self.context().traffic.count_by_region(&view).into_iter();
        let nodes = if selection.nodes {
            count_by_node(&view, |traffic| traffic.tries)
        } else {
            BTreeMap::new()
        };

        RequestCounters {
            region: self.region.clone(),
            uptime_s: evenkeel_core::sys::now()
                .saturating_duration_since(self.started)
                .as_secs_f64(),
            sites,
            site_errors,
            regions: regions.map(|(region, traffic)| (region, traffic.tries)).collect(),
            nodes,
            node_errors: selection.nodes.then(|| count_by_node(&view, |traffic| traffic.errors)),
            cache: view.routes().has_cache().then(|| self.own_cache_counters()),
        }
    }
}

/// Returns one number of the traffic of this peer for each node. Nodes for which it is 0 are left out.
fn count_by_node(view: &View, select: fn(Traffic) -> u64) -> BTreeMap<NodeId, u64> {
    let mut counts = BTreeMap::new();
    for node in view.pools().flat_map(|pool| &pool.nodes) {
        let count = select(node.traffic());
        if count > 0 {
            counts.insert(node.settings().id.clone(), count);
        }
    }
    counts
}
