//! The floating addresses of all peers: their list, and the request that moves one.

pub(crate) mod command;

use std::collections::BTreeMap;
use std::net::IpAddr;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use evenkeel_control::addresses::{AddressReport, Claim, MoveCause, MoveError};
use evenkeel_core::model::PeerId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::operation::error::ApiError;
use super::operation::list::{PageRequest, QueryParams};
use super::operation::values::rfc3339_from_ms;
use super::operation::write::{WriteHeaders, parse_optional_body};
use crate::peer::Handles;

/// An address that moves between peers.
#[derive(JsonSchema, Serialize)]
#[schemars(rename = "FloatingAddress")]
pub(crate) struct FloatingAddressResponse {
    address: IpAddr,
    /// The peer that clients reach at the address; `null` if none that responds holds it.
    holder: Option<PeerId>,
    /// The time at which the holder took the address.
    since: Option<String>,
    /// The reason why the holder took the address.
    cause: Option<MoveCause>,
    /// The peers that have the address in their settings.
    peers: Vec<PeerResponse>,
}

/// The state of a floating address at one peer.
#[derive(JsonSchema, Serialize)]
#[schemars(rename = "FloatingAddressPeer")]
struct PeerResponse {
    peer: PeerId,
    /// `holding`, `handing_over`, `taking` (its command runs), `standby`, or `unable`.
    state: &'static str,
    prefer: bool,
    /// Number of pools in which the peer has a usable node; `null` if it cannot serve clients at the address.
    usable_pools: Option<u16>,
    /// A fault that concerns the address at this peer.
    problem: Option<String>,
}

impl PeerResponse {
    fn new(peer: &PeerId, claim: &Claim) -> Self {
        let state = match &claim.holding {
            Some(holding) if holding.is_routing => "taking",
            Some(holding) if holding.handover.is_some() => "handing_over",
            Some(_) => "holding",
            None if claim.usable_pools.is_none() || claim.obstacle.is_some() => "unable",
            None => "standby",
        };
        let not_accepting = "the peer is starting or shutting down, or has no listener for this address";
        let problem = claim.obstacle.clone().or_else(|| claim.usable_pools.is_none().then(|| not_accepting.to_owned()));
        Self { peer: peer.clone(), state, prefer: claim.is_preferred, usable_pools: claim.usable_pools, problem }
    }
}

/// Groups the claims of all peers by their address.
fn describe_addresses(reports: &[(PeerId, AddressReport)]) -> Vec<(String, FloatingAddressResponse)> {
    let mut by_address: BTreeMap<IpAddr, Vec<(&PeerId, &Claim)>> = BTreeMap::new();
    for (peer, report) in reports {
        report.claims.iter().for_each(|claim| by_address.entry(claim.address).or_default().push((peer, claim)));
    }
    let describe = |(address, claims): (IpAddr, Vec<(&PeerId, &Claim)>)| {
        let holder = claims.iter().filter(|(_, claim)| claim.is_routed()).max_by_key(|(_, claim)| claim.term);
        let holding = holder.and_then(|(_, claim)| claim.holding.as_ref());
        let response = FloatingAddressResponse {
            address,
            holder: holder.map(|(peer, _)| PeerId::clone(peer)),
            since: holding.map(|holding| rfc3339_from_ms(holding.since_ms)),
            cause: holding.map(|holding| holding.cause),
            peers: claims.iter().map(|(peer, claim)| PeerResponse::new(peer, claim)).collect(),
        };
        (address.to_string(), response)
    };
    by_address.into_iter().map(describe).collect()
}

/// `GET /api/v1/addresses`: lists the floating addresses of all peers.
pub(crate) async fn list(State(handles): State<Handles>, uri: Uri) -> Result<Response, ApiError> {
    let page = PageRequest::from_params(&QueryParams::from_uri(&uri, &PageRequest::PARAMS)?)?;
    let (reports, missing) = handles.addresses.read_all(handles.context()).await;
    Ok(page.paginate_with_missing(describe_addresses(&reports), |(key, _)| key, |(_, of)| json!(of), missing))
}

/// The next holder of an address.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct MoveRequest {
    /// Default: the best other peer. If this is the holder, it announces the address or runs its command again.
    #[serde(default)]
    to: Option<PeerId>,
}

/// A move that has begun. It takes about two seconds; the list of addresses shows its end.
#[derive(JsonSchema, Serialize)]
#[schemars(rename = "FloatingAddressMove")]
pub(crate) struct MoveResponse {
    address: IpAddr,
    from: PeerId,
    to: PeerId,
}

/// `POST /api/v1/addresses/{address}/move`: lets the holder of an address hand it over.
pub(crate) async fn begin_move(
    State(handles): State<Handles>,
    Path(text): Path<String>,
    uri: Uri,
    headers: WriteHeaders,
    body: Bytes,
) -> Result<Json<MoveResponse>, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let (by, MoveRequest { to }) =
        (headers.reject_conditions_and_key()?.into_unconditional_author()?, parse_optional_body(&body)?);
    let (addresses, context) = (&handles.addresses, handles.context());
    let all = describe_addresses(&addresses.read_all(context).await.0);
    let found = all.iter().find(|(_, of)| text.parse() == Ok(of.address));
    let (_, FloatingAddressResponse { address, holder, .. }) =
        found.ok_or_else(|| ApiError::unknown("address", &text, all.iter().map(|(key, _)| key.as_str())))?;
    let rejected = |error: MoveError| {
        let hint = "`evenkeel addresses` or GET /api/v1/addresses shows the state of each peer.";
        ApiError::rejected(StatusCode::CONFLICT, "address_stays", format!("Cannot move {address}: {error}"), hint)
    };
    let from = holder.clone().ok_or_else(|| rejected(MoveError::NotHeld))?;
    let to = addresses.begin_move(context, (&from, *address), to).await.map_err(rejected)?;
    tracing::info!(by = by.as_str(), %address, %from, %to, "A move of a floating address was requested");
    Ok(Json(MoveResponse { address: *address, from, to }))
}
