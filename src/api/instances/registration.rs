//! Instances that add themselves to a pool, for as long as they renew their lease.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::num::NonZeroU16;
use std::time::Duration;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::{Extensions, StatusCode, Uri};
use evenkeel_control::discovery::{Registration, RegistrationError};
use evenkeel_core::model::{NodeId, PoolName, RegionName, Weight};
use evenkeel_core::settings::parse_duration;
use evenkeel_core::sys;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::format_instant;
use crate::api::access::{ApiClient, Caller};
use crate::api::operation::error::ApiError;
use crate::api::operation::list::QueryParams;
use crate::api::operation::write::parse_body;
use crate::peer::Handles;

const TTL_DEFAULT: &str = "30s";
const TTL_MIN: Duration = Duration::from_secs(1);
const TTL_MAX: Duration = Duration::from_secs(3_600);

/// The request of an instance for a lease, or for its renewal.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Registration")]
pub(crate) struct RegisterRequest {
    /// The port at which the instance gets requests.
    port: NonZeroU16,
    /// Default: the address from which the request comes. Any other must be in `addresses` of the user.
    #[serde(default)]
    address: Option<IpAddr>,
    /// 1 to 1000. Default: 1.
    #[serde(default)]
    weight: Option<u16>,
    /// Default: the region of the peer.
    #[serde(default)]
    region: Option<RegionName>,
    /// Time after which the lease ends without a renewal: `1s` to `1h`. Default: `30s`.
    #[serde(default)]
    ttl: Option<String>,
    /// True if the instance wants no new requests.
    #[serde(default)]
    draining: bool,
}

/// The lease of an instance.
#[derive(JsonSchema, Serialize)]
#[schemars(rename = "Lease")]
pub(crate) struct LeaseResponse {
    node: NodeId,
    address: SocketAddr,
    until: String,
    /// The requests that all peers still have at a draining instance; `null` while one of them may send new ones.
    active_requests: Option<u64>,
}

/// The end of a lease.
#[derive(JsonSchema, Serialize)]
#[schemars(rename = "LeaseEnd")]
pub(crate) struct LeaseEndResponse {
    node: NodeId,
    /// False if the instance had no lease.
    removed: bool,
}

/// `PUT /api/v1/pools/{pool}/nodes/self`: begins or renews the lease of an instance.
pub(crate) async fn register(
    State(handles): State<Handles>,
    Path(pool): Path<String>,
    uri: Uri,
    extensions: Extensions,
    body: Bytes,
) -> Result<Json<LeaseResponse>, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let pool = find_permitted_pool(&handles, &extensions, &pool)?;
    let RegisterRequest { port, address, weight, region, ttl, draining } = parse_body(&body)?;
    let address = SocketAddr::new(permit_address(&extensions, address)?, port.get());
    let invalid =
        |key: &str, why: &dyn std::fmt::Display| ApiError::bad_body(format!("Invalid value for \"{key}\": {why}"));
    let weight = weight.map_or(Some(Weight::DEFAULT), Weight::new);
    let weight = weight.ok_or_else(|| invalid("weight", &format_args!("it must be 1 to {}", Weight::MAX)))?;
    let ttl = parse_duration(ttl.as_deref().unwrap_or(TTL_DEFAULT), TTL_MIN, TTL_MAX);
    let ttl = ttl.map_err(|why| invalid("ttl", &why))?;
    let (discovery, until) = (&handles.discovery, format_instant(sys::now() + ttl));
    let registration = Registration { pool, address, weight, region, ttl, is_draining: draining };
    let node = discovery.register(registration).map_err(to_api_error)?;
    let active_requests = if draining { discovery.active_requests(&node).await } else { None };
    Ok(Json(LeaseResponse { node, address, until, active_requests }))
}

/// `DELETE /api/v1/pools/{pool}/nodes/self?port=`: ends the lease of an instance at all peers.
pub(crate) async fn deregister(
    State(handles): State<Handles>,
    Path(pool): Path<String>,
    uri: Uri,
    extensions: Extensions,
) -> Result<Json<LeaseEndResponse>, ApiError> {
    let params = QueryParams::from_uri(&uri, &["port", "address"])?;
    let pool = find_permitted_pool(&handles, &extensions, &pool)?;
    let port = params.get("port").and_then(|port| port.parse::<NonZeroU16>().ok());
    let port = port.ok_or_else(|| ApiError::bad_query("The port is missing or invalid", "Example: ?port=8000"))?;
    let address = SocketAddr::new(permit_address(&extensions, params.parse_client_ip("address")?)?, port.get());
    let (node, removed, delivery) = handles.discovery.deregister(&pool, address).await.map_err(to_api_error)?;
    ApiError::unless_saved(&delivery.unsaved)?;
    Ok(Json(LeaseEndResponse { node, removed }))
}

/// Returns the pool with this name. The role `register` learns nothing about other pools than its own.
fn find_permitted_pool(handles: &Handles, extensions: &Extensions, name: &str) -> Result<PoolName, ApiError> {
    let own = extensions.get::<Caller>().and_then(|caller| caller.registers.as_ref()).map(|scope| &scope.pool);
    if let Some(own) = own.filter(|own| own.as_str() != name) {
        return Err(forbidden(format!("This token registers instances only in pool {own}"), "Correct the pool."));
    }
    let view = handles.view.load();
    let names = || view.pools().map(|pool| &pool.pool.name).filter(|pool| own.is_none_or(|own| own == *pool));
    let found = names().find(|pool| pool.as_str() == name).cloned();
    found.ok_or_else(|| ApiError::unknown("pool", name, names().map(PoolName::as_str)))
}

/// Returns the address of an instance, if the caller may register it.
fn permit_address(extensions: &Extensions, named: Option<IpAddr>) -> Result<IpAddr, ApiError> {
    let own = match ApiClient::from_extensions(extensions) {
        ApiClient::Ip(ip) => ip.to_canonical(),
        ApiClient::Unix | ApiClient::Owner => IpAddr::V4(Ipv4Addr::LOCALHOST),
    };
    let address = named.map_or(own, |ip| ip.to_canonical());
    let scope = extensions.get::<Caller>().and_then(|caller| caller.registers.as_ref());
    if address == own || scope.is_none_or(|scope| scope.ranges.iter().any(|range| range.contains(address))) {
        return Ok(address);
    }
    let hint = "Leave the address out, or add its range to `addresses` of the [[api.user]].";
    Err(forbidden(format!("A request from {own} may not register {address}"), hint))
}

fn forbidden(message: String, hint: &str) -> ApiError {
    ApiError::rejected(StatusCode::FORBIDDEN, "forbidden", message, hint)
}

fn to_api_error(error: RegistrationError) -> ApiError {
    let message = format!("Cannot register the instance: {error}");
    match error {
        RegistrationError::Address(_) => forbidden(message, "Name another address of the instance."),
        RegistrationError::Full(_) => {
            ApiError::rejected(StatusCode::CONFLICT, "too_many_instances", message, "Register at another peer.")
        }
    }
}
