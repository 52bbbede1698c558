//! `GET /api/v1/explain/dns`: which addresses a client gets for a name, and why.

pub(crate) mod command;

use std::net::{IpAddr, Ipv4Addr};

use axum::Json;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use evenkeel_control::dns::{AddressFamily, DnsCandidate, DnsExplanation, DnsName, RegionOutcome};
use evenkeel_core::model::{PeerId, PoolName, RegionName};
use evenkeel_core::sys::Rng;
use evenkeel_core::view::{NodeRank, RankReason, RankedNode};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

use super::operation::error::ApiError;
use super::operation::list::QueryParams;
use crate::peer::Handles;

/// `GET /api/v1/explain/dns?name=&from=&type=`: explains the answer to a DNS query.
pub(crate) async fn explain(State(handles): State<Handles>, uri: Uri) -> Result<Response, ApiError> {
    let params = QueryParams::from_uri(&uri, &["name", "from", "type"])?;
    let Some(name) = params.parse_name::<DnsName>("name")? else {
        return Err(ApiError::bad_query(
            "Query parameter \"name\" is missing",
            "Set it to a name, such as \
            www.example.com.",
        ));
    };
    let from = params.parse_client_ip("from")?.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
    let family = match params.get("type") {
        None => AddressFamily::V4,
        Some(text) if text.eq_ignore_ascii_case("A") => AddressFamily::V4,
        Some(text) if text.eq_ignore_ascii_case("AAAA") => AddressFamily::V6,
        Some(text) => {
            return Err(ApiError::bad_query(format!("Invalid value {text:?} for \"type\""), "Use A or AAAA."));
        }
    };
    let Some(dns) = &handles.dns else {
        return Err(ApiError::rejected(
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
        ApiError::rejected(
            StatusCode::NOT_FOUND,
            "unknown_dns_name",
            format!("This peer does not answer for {name}"),
            hint,
        )
    })?;
    Ok(Json(DnsExplanationResponse::from_explanation(&answer, from, &handles.id)).into_response())
}

#[derive(JsonSchema, Serialize)]
#[schemars(rename = "DnsExplanation")]
pub(crate) struct DnsExplanationResponse<'a> {
    /// The peer whose state was used.
    peer: &'a PeerId,
    name: &'a str,
    /// The pool whose nodes the answer names; `null`: it names peers.
    pool: Option<&'a PoolName>,
    client: IpAddr,
    client_region: &'a RegionName,
    ttl_s: u64,
    /// The addresses in the answer this time. Empty if the name has no such address.
    addresses: &'a [IpAddr],
    /// The regions that were considered, in order, each with its `result`: `chosen`, or the reason why not.
    regions: Vec<Value>,
    /// The nodes of the pool, or the peers. If the host name of a node has several addresses, each of them is an entry.
    candidates: Vec<DnsCandidateResponse<'a>>,
}

#[derive(JsonSchema, Serialize)]
#[schemars(rename = "DnsCandidate")]
struct DnsCandidateResponse<'a> {
    id: &'a str,
    region: &'a RegionName,
    rank: NodeRank,
    /// True if the answer has one of the addresses.
    picked: bool,
    addresses: Vec<IpAddr>,
    weight: f64,
    /// The reasons why it is not a first choice; empty if there are none.
    excluded: Vec<Value>,
}

impl<'a> DnsExplanationResponse<'a> {
    fn from_explanation(answer: &'a DnsExplanation, client: IpAddr, peer: &'a PeerId) -> Self {
        let pool = answer.settings.pool.as_ref();
        let candidates = match pool {
            Some(name) => {
                let view = answer.directory.view();
                let nodes = view.pool(name).map(|pool| view.rank_instances(pool)).unwrap_or_default();
                nodes.into_iter().map(|node| DnsCandidateResponse::from_node(node, answer)).collect()
            }
            None => {
                let peers = answer.directory.peers().iter();
                peers.map(|peer| DnsCandidateResponse::from_peer(peer, &answer.addresses)).collect()
            }
        };
        let region =
            |(name, outcome): &(RegionName, RegionOutcome)| json!({ "region": name, "result": outcome.name() });
        Self {
            peer,
            name: answer.settings.name.as_str(),
            pool,
            client,
            client_region: &answer.client_region,
            ttl_s: answer.settings.ttl.as_secs(),
            addresses: &answer.addresses,
            regions: answer.regions.iter().map(region).collect(),
            candidates,
        }
    }
}

impl<'a> DnsCandidateResponse<'a> {
    fn from_node(RankedNode { node, region, against, .. }: RankedNode<'a>, answer: &DnsExplanation) -> Self {
        let addresses: Vec<IpAddr> = node.addresses.iter().map(|address| address.ip().to_canonical()).collect();
        let (rank, lost) = answer.directory.rank_node(node, region);
        let against = against.into_iter().chain(lost.map(|reason| RankReason { reason, by: Vec::new() }));
        let excluded = against.map(|RankReason { reason, by }| json!({ "reason": reason, "by": by }));
        Self {
            id: node.node.id.as_str(),
            region,
            rank,
            picked: addresses.iter().any(|address| answer.addresses.contains(address)),
            addresses,
            weight: node.effective_weight,
            excluded: excluded.collect(),
        }
    }

    fn from_peer(peer: &'a DnsCandidate, answer: &[IpAddr]) -> Self {
        let unnamed = peer.addresses.is_empty().then_some("no_public_address");
        let reasons = peer.status.reason_to_avoid().into_iter().chain(unnamed);
        Self {
            id: peer.id.as_str(),
            region: &peer.region,
            rank: if unnamed.is_some() { NodeRank::Excluded } else { peer.status.rank() },
            picked: peer.addresses.iter().any(|address| answer.contains(address)),
            addresses: peer.addresses.clone(),
            weight: 1.0,
            excluded: reasons.map(|reason| json!({ "reason": reason, "by": [] })).collect(),
        }
    }
}
