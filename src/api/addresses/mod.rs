//! The floating addresses of all peers: their list, and the request that moves one.

#[cfg(feature = "cli")]
pub(crate) mod allow;
#[cfg(feature = "cli")]
pub(crate) mod command;

use std::collections::BTreeMap;
use std::net::IpAddr;

use axum::http::StatusCode;
use evenkeel_control::addresses::{AddressReport, Claim, MoveCause, MoveError};
use evenkeel_core::model::PeerId;
use evenkeel_core::telemetry::metrics;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::metrics::writer::{EncodeResult, MetricsWriter};
use super::operation::{
    ApiError, ApiRoute, Call, Endpoint, ListResponse, Open, Operation, Operator, endpoints_of, find_name,
    rfc3339_from_ms,
};
use crate::peer::Handles;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    endpoints_of![ListAddresses, MoveAddress]
}

/// An address that moves between peers.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "FloatingAddress")]
pub(crate) struct FloatingAddressResponse {
    pub(crate) address: IpAddr,
    /// The peer that clients reach at the address; `null` if none that responds holds it.
    pub(crate) holder: Option<PeerId>,
    /// The time at which the holder took the address.
    pub(crate) since: Option<String>,
    /// The reason why the holder took the address.
    pub(crate) cause: Option<Open<MoveCause>>,
    /// The peers that have the address in their settings.
    pub(crate) peers: Vec<AddressPeerResponse>,
}

/// The state of a floating address at one peer.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "FloatingAddressPeer")]
pub(crate) struct AddressPeerResponse {
    pub(crate) peer: PeerId,
    /// `holding`, `handing_over`, `taking` (its command runs), `standby`, or `unable`.
    pub(crate) state: String,
    pub(crate) prefer: bool,
    /// Number of pools in which the peer has a usable node; `null` if it cannot serve clients at the address.
    pub(crate) usable_pools: Option<u16>,
    /// A fault that concerns the address at this peer.
    pub(crate) problem: Option<String>,
}

impl AddressPeerResponse {
    fn new(peer: &PeerId, claim: &Claim) -> Self {
        let accepts_clients = claim.usable_pools.is_some();
        let state = match &claim.holding {
            Some(holding) if holding.is_routing => "taking",
            Some(holding) if holding.handover.is_some() => "handing_over",
            Some(_) => "holding",
            None if !accepts_clients || claim.obstacle.is_some() => "unable",
            None => "standby",
        };

        let not_accepting = "the peer is starting or shutting down, or has no listener for this address";
        let problem = match &claim.obstacle {
            Some(obstacle) => Some(obstacle.clone()),
            None if accepts_clients => None,
            None => Some(not_accepting.to_owned()),
        };

        Self {
            peer: peer.clone(),
            state: state.to_owned(),
            prefer: claim.is_preferred,
            usable_pools: claim.usable_pools,
            problem,
        }
    }
}

/// Groups the claims of all peers by their address.
pub(crate) fn describe_addresses(reports: &[(PeerId, AddressReport)]) -> Vec<FloatingAddressResponse> {
    let mut by_address: BTreeMap<IpAddr, Vec<(&PeerId, &Claim)>> = BTreeMap::new();
    for (peer, report) in reports {
        for claim in &report.claims {
            by_address.entry(claim.address).or_default().push((peer, claim));
        }
    }

    let describe = |(address, claims): (IpAddr, Vec<(&PeerId, &Claim)>)| {
        let holder = claims
            .iter()
            .filter(|(_, claim)| claim.is_routed())
            .max_by_key(|(_, claim)| claim.term);
        let holding = holder.and_then(|(_, claim)| claim.holding.as_ref());
        FloatingAddressResponse {
            address,
            holder: holder.map(|(peer, _)| PeerId::clone(peer)),
            since: holding.map(|holding| rfc3339_from_ms(holding.since_ms)),
            cause: holding.map(|holding| holding.cause.into()),
            peers: claims
                .iter()
                .map(|(peer, claim)| AddressPeerResponse::new(peer, claim))
                .collect(),
        }
    };
    by_address.into_iter().map(describe).collect()
}

#[derive(Deserialize, JsonSchema, Serialize)]
struct ListAddresses {}

impl Operation for ListAddresses {
    const ROUTE: ApiRoute = ApiRoute::list("/api/v1/addresses", "List floating addresses with their holders");
    type Response = ListResponse<FloatingAddressResponse>;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let (reports, missing) = call.handles.addresses.read_all(call.handles.context()).await;
        Ok(call.page.select(
            describe_addresses(&reports),
            |floating| floating.address.to_string(),
            |floating| floating,
            missing,
        ))
    }
}

/// A move that has begun. It takes about two seconds; the list of addresses shows its end.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "FloatingAddressMove")]
pub(crate) struct MoveResponse {
    pub(crate) address: IpAddr,
    pub(crate) from: PeerId,
    pub(crate) to: PeerId,
}

/// The next holder of an address.
#[derive(Deserialize, JsonSchema, Serialize)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "MoveRequest")]
struct MoveAddress {
    address: String,
    /// Default: the best other peer. If this is the holder, it announces the address or runs its command again.
    #[schemars(with = "Option<PeerId>")]
    to: Option<String>,
}

impl Operation for MoveAddress {
    const ROUTE: ApiRoute = ApiRoute::post(
        "/api/v1/addresses/{address}/move",
        Operator,
        "Begin to move a floating address to another peer",
    );
    type Response = MoveResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let by = call.author()?;
        let requested_peer = self.to.as_deref().map(str::parse::<PeerId>).transpose();
        let requested_peer = requested_peer.map_err(|why| ApiError::bad_field("to", why))?;

        let addresses = &call.handles.addresses;
        let context = call.handles.context();
        let (reports, _) = addresses.read_all(context).await;
        let floating_addresses = describe_addresses(&reports);

        // An IPv6 address has several spellings.
        let canonical = match self.address.parse::<IpAddr>() {
            Ok(address) => address.to_string(),
            Err(_) => self.address,
        };
        let address = find_name(
            "address",
            &canonical,
            floating_addresses.iter().map(|floating| &floating.address),
        )?;
        let holder = floating_addresses
            .into_iter()
            .find(|floating| floating.address == address)
            .and_then(|floating| floating.holder);

        let rejected = |error: MoveError| {
            let hint = "`evenkeel addresses` or GET /api/v1/addresses shows the state of each peer.";
            ApiError::new(
                StatusCode::CONFLICT,
                "address_stays",
                format!("Cannot move {address}: {error}"),
                hint,
            )
        };
        let from = holder.ok_or_else(|| rejected(MoveError::NotHeld))?;
        let to = addresses
            .begin_move(context, &from, address, requested_peer)
            .await
            .map_err(rejected)?;

        tracing::info!(by = by.as_str(), %address, %from, %to, "A move of a floating address was requested");
        Ok(MoveResponse { address, from, to })
    }
}

pub(crate) fn write_metrics(handles: &Handles, page: &mut MetricsWriter<'_>) -> EncodeResult {
    let held = handles.addresses.list().into_iter();
    let held: Vec<_> = held.map(|(address, is_held)| (address.to_string(), is_held)).collect();
    page.write_metric(
        metrics::ADDRESS_HELD,
        held.iter().map(|(address, is_held)| ([address.as_str()], *is_held)),
    )
}
