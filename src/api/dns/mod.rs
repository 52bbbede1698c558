//! The DNS server of a peer: which addresses a client gets for a name and why, and its metrics.

#[cfg(feature = "cli")]
pub(crate) mod command;

use std::net::{IpAddr, Ipv4Addr};

use axum::http::StatusCode;
use evenkeel_control::dns::{AddressFamily, DnsCandidate, DnsExplanation, DnsName, RegionOutcome};
use evenkeel_core::model::{PeerId, PoolName, RegionName};
use evenkeel_core::sys::Rng;
use evenkeel_core::telemetry::metrics;
use evenkeel_core::view::{NodeRank, RankReason, RankedNode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::explain::response::NodeIssue;
use super::metrics::writer::{EncodeResult, MetricsWriter};
use super::operation::{ApiError, ApiRoute, Call, Endpoint, IpText, Open, Operation, endpoints_of, parse_client_ip};
use crate::peer::Handles;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    endpoints_of![ExplainDns]
}

#[derive(Deserialize, JsonSchema, Serialize)]
pub(crate) struct ExplainDns {
    /// Name for which the peer answers DNS queries, such as www.example.com. Required.
    #[schemars(length(min = 1), example = &"www.example.com")]
    pub(crate) name: String,
    /// Address of the client: the client subnet in the query, or else the resolver. Default: 127.0.0.1.
    pub(crate) from: Option<IpText>,
    /// Record type: IPv4 or IPv6 addresses. Default: A.
    #[serde(rename = "type")]
    #[schemars(extend("enum" = ["A", "AAAA"]))]
    pub(crate) record_type: Option<String>,
}

impl Operation for ExplainDns {
    const ROUTE: ApiRoute = ApiRoute::get(
        "/api/v1/explain/dns",
        "Show which addresses a client gets for a DNS name, and why",
    );
    type Response = DnsExplanationResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let name = self.name.parse::<DnsName>();
        let name = name.map_err(|why| ApiError::bad_parameter("name", &self.name, why.to_string()))?;
        let from = parse_client_ip("from", self.from.as_deref())?.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
        let family = match self.record_type.as_deref() {
            None => AddressFamily::V4,
            Some(text) if text.eq_ignore_ascii_case("A") => AddressFamily::V4,
            Some(text) if text.eq_ignore_ascii_case("AAAA") => AddressFamily::V6,
            Some(text) => return Err(ApiError::bad_parameter("type", text, "Use A or AAAA.")),
        };

        let Some(dns) = &call.handles.dns else {
            return Err(ApiError::new(
                StatusCode::NOT_FOUND,
                "no_dns",
                "This peer answers no DNS queries",
                "Add [dns] to its settings, or use a peer that has it.",
            ));
        };

        let answer = dns.explain(&name, family, from, &mut Rng::new()).ok_or_else(|| {
            let names: Vec<String> = dns.names().iter().map(ToString::to_string).collect();
            let hint = match &names[..] {
                [] => "Add a [[dns.name]] to the settings of this peer.".to_owned(),
                names => format!("This peer answers for {}.", names.join(", ")),
            };
            ApiError::new(
                StatusCode::NOT_FOUND,
                "unknown_dns_name",
                format!("This peer does not answer for {name}"),
                hint,
            )
        })?;

        Ok(DnsExplanationResponse::from_explanation(
            &answer,
            from,
            &call.handles.id,
        ))
    }
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "DnsExplanation")]
pub(crate) struct DnsExplanationResponse {
    /// The peer whose state was used.
    pub(crate) peer: PeerId,
    pub(crate) name: String,
    /// The pool whose nodes the answer names; `null`: it names peers.
    pub(crate) pool: Option<PoolName>,
    pub(crate) client: IpAddr,
    pub(crate) client_region: RegionName,
    pub(crate) ttl_s: u64,
    /// The addresses in the answer this time. Empty if the name has no such address.
    pub(crate) addresses: Vec<IpAddr>,
    /// The regions that were considered, in order, each with its `result`: `chosen`, or the reason why not.
    pub(crate) regions: Vec<RegionResult>,
    /// The nodes of the pool, or the peers. If the host name of a node has several addresses, each of them is an entry.
    pub(crate) candidates: Vec<DnsCandidateResponse>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "DnsCandidate")]
pub(crate) struct DnsCandidateResponse {
    pub(crate) id: String,
    pub(crate) region: RegionName,
    pub(crate) rank: Open<NodeRank>,
    /// True if the answer has one of the addresses.
    pub(crate) picked: bool,
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) weight: f64,
    /// The reasons why it is not a first choice; empty if there are none.
    pub(crate) excluded: Vec<NodeIssue>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub(crate) struct RegionResult {
    region: RegionName,
    result: String,
}

impl DnsExplanationResponse {
    fn from_explanation(answer: &DnsExplanation, client: IpAddr, peer: &PeerId) -> Self {
        let pool = answer.settings.pool.as_ref();
        let candidates = match pool {
            Some(name) => {
                let view = answer.directory.view();
                let nodes = view
                    .pool(name)
                    .map(|pool| view.rank_instances(pool))
                    .unwrap_or_default();
                nodes
                    .into_iter()
                    .map(|node| DnsCandidateResponse::from_node(node, answer))
                    .collect()
            }
            None => {
                let peers = answer.directory.peers().iter();
                peers
                    .map(|peer| DnsCandidateResponse::from_peer(peer, &answer.addresses))
                    .collect()
            }
        };

        let region = |(name, outcome): &(RegionName, RegionOutcome)| RegionResult {
            region: name.clone(),
            result: outcome.name().to_owned(),
        };
        Self {
            peer: peer.clone(),
            name: answer.settings.name.to_string(),
            pool: pool.cloned(),
            client,
            client_region: answer.client_region.clone(),
            ttl_s: answer.settings.ttl.as_secs(),
            addresses: answer.addresses.clone(),
            regions: answer.regions.iter().map(region).collect(),
            candidates,
        }
    }
}

impl DnsCandidateResponse {
    fn from_node(ranked: RankedNode<'_>, answer: &DnsExplanation) -> Self {
        let RankedNode {
            node, region, against, ..
        } = ranked;
        let addresses: Vec<IpAddr> = node
            .addresses
            .iter()
            .map(|address| address.ip().to_canonical())
            .collect();

        // DNS has one more reason to avoid a node than the load balancer: the peers of the node's region are dead.
        let (rank, region_reason) = answer.directory.rank_node(node, region);
        let region_reason = region_reason.map(|reason| RankReason { reason, by: Vec::new() });
        let reasons_to_avoid = against.into_iter().chain(region_reason);

        Self {
            id: node.settings().id.to_string(),
            region: region.clone(),
            rank: rank.into(),
            picked: addresses.iter().any(|address| answer.addresses.contains(address)),
            addresses,
            weight: node.effective_weight,
            excluded: reasons_to_avoid.map(NodeIssue::from).collect(),
        }
    }

    fn from_peer(peer: &DnsCandidate, answer: &[IpAddr]) -> Self {
        let mut rank = peer.status.rank();
        let mut reasons = Vec::from_iter(peer.status.reason_to_avoid());
        if peer.addresses.is_empty() {
            rank = NodeRank::Excluded;
            reasons.push("no_public_address");
        }

        Self {
            id: peer.id.to_string(),
            region: peer.region.clone(),
            rank: rank.into(),
            picked: peer.addresses.iter().any(|address| answer.contains(address)),
            addresses: peer.addresses.clone(),
            weight: 1.0,
            excluded: reasons
                .into_iter()
                .map(|reason| RankReason { reason, by: Vec::new() }.into())
                .collect(),
        }
    }
}

/// Writes the metrics of the DNS server. A peer without `[dns]` has none.
pub(crate) fn write_metrics(handles: &Handles, page: &mut MetricsWriter<'_>) -> EncodeResult {
    let counters = handles.dns.as_ref().map(|dns| &dns.counters);
    let results = counters.iter().flat_map(|counters| counters.by_result());
    page.write_metric(metrics::DNS_QUERIES, results.map(|(name, count)| ([name], count)))?;
    page.write_single(
        metrics::DNS_LIMITED,
        counters.iter().map(|counters| counters.rate_limited_queries()),
    )
}
