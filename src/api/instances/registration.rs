//! Instances that add themselves to a pool, for as long as they renew their lease.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::num::NonZeroU16;
use std::ops::RangeInclusive;
use std::time::Duration;

use axum::http::StatusCode;
use evenkeel_control::discovery::{Registration, RegistrationError};
use evenkeel_core::model::{NodeId, PoolName, RegionName, Weight};
use evenkeel_core::sys;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::format_instant;
use crate::api::access::ApiClient;
use crate::api::operation::{
    ApiError, ApiRoute, Call, Operation, Register, find_name, parse_client_ip, parse_duration_field,
};

/// The lease of an instance.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Lease")]
pub(crate) struct LeaseResponse {
    pub(crate) node: NodeId,
    pub(crate) address: SocketAddr,
    pub(crate) until: String,
    /// The requests that all peers still have at a draining instance; `null` while one of them may send new ones.
    pub(crate) active_requests: Option<u64>,
}

/// The end of a lease.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "LeaseEnd")]
pub(crate) struct LeaseEndResponse {
    pub(crate) node: NodeId,
    /// False if the instance had no lease.
    pub(crate) removed: bool,
}

const TTL_DEFAULT: Duration = Duration::from_secs(30);
pub(super) const TTL: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(3_600);

/// The request of an instance for a lease, or for its renewal.
#[derive(Deserialize, JsonSchema, Serialize)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Registration")]
pub(super) struct RegisterInstance {
    pub(super) pool: String,
    /// The port at which the instance gets requests.
    pub(super) port: NonZeroU16,
    /// Default: the address from which the request comes. Any other must be in `addresses` of the user.
    pub(super) address: Option<IpAddr>,
    /// 1 to 1000. Default: 1.
    pub(super) weight: Option<u16>,
    /// Default: the region of the peer.
    pub(super) region: Option<RegionName>,
    /// Time after which the lease ends without a renewal: `1s` to `1h`. Default: `30s`.
    pub(super) ttl: Option<String>,
    /// True if the instance wants no new requests.
    #[serde(default)]
    pub(super) draining: bool,
}

impl Operation for RegisterInstance {
    const ROUTE: ApiRoute = ApiRoute::put(
        "/api/v1/pools/{pool}/nodes/self",
        Register,
        "Register an instance, or renew its lease",
    );
    type Response = LeaseResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let Self {
            pool,
            port,
            address,
            weight,
            region,
            ttl,
            draining,
        } = self;
        let pool = find_permitted_pool(call, &pool)?;
        let address = SocketAddr::new(permit_address(call, address)?, port.get());
        let weight = match weight {
            Some(number) => Weight::new(number)
                .ok_or_else(|| ApiError::bad_field("weight", format_args!("it must be 1 to {}", Weight::MAX)))?,
            None => Weight::DEFAULT,
        };
        let ttl = parse_duration_field("ttl", ttl.as_deref(), TTL)?.unwrap_or(TTL_DEFAULT);

        let discovery = &call.handles.discovery;
        let until = format_instant(sys::now() + ttl);
        let registration = Registration {
            pool,
            address,
            weight,
            region,
            ttl,
            is_draining: draining,
        };
        let node = discovery.register(registration).map_err(to_api_error)?;

        let active_requests = if draining {
            discovery.active_requests(&node).await
        } else {
            None
        };
        Ok(LeaseResponse {
            node,
            address,
            until,
            active_requests,
        })
    }
}

#[derive(Deserialize, JsonSchema, Serialize)]
pub(super) struct Deregister {
    pub(super) pool: String,
    /// The registered port. Required.
    pub(super) port: Option<NonZeroU16>,
    /// The registered IP address. Default: the one from which the request comes.
    #[schemars(extend("format" = "ipv4"))]
    pub(super) address: Option<String>,
}

impl Operation for Deregister {
    const ROUTE: ApiRoute = ApiRoute::delete(
        "/api/v1/pools/{pool}/nodes/self",
        Register,
        "End the lease of an instance",
    );
    type Response = LeaseEndResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let pool = find_permitted_pool(call, &self.pool)?;
        let port = self
            .port
            .ok_or_else(|| ApiError::bad_query("The port is missing", "Example: ?port=8000"))?;
        let ip = permit_address(call, parse_client_ip("address", self.address.as_deref())?)?;
        let address = SocketAddr::new(ip, port.get());
        let (node, removed, delivery) = call
            .handles
            .discovery
            .deregister(&pool, address)
            .await
            .map_err(to_api_error)?;
        ApiError::unless_saved(&delivery.unsaved)?;
        Ok(LeaseEndResponse { node, removed })
    }
}

/// Returns the pool with this name. A token with the role `register` may name only the pool that it is limited to.
fn find_permitted_pool(call: &Call, name: &str) -> Result<PoolName, ApiError> {
    let token_pool = call
        .caller
        .as_ref()
        .and_then(|caller| caller.registers.as_ref())
        .map(|scope| &scope.pool);
    if let Some(token_pool) = token_pool
        && token_pool.as_str() != name
    {
        return Err(forbidden(
            format!("This token registers instances only in pool {token_pool}"),
            "Correct the pool.",
        ));
    }

    let view = call.handles.view.load();
    let pools = view.pools().map(|pool| &pool.settings().name);
    // The error for an unknown name suggests candidates, which must not reveal other pools to such a token.
    let permitted = pools.filter(|pool| token_pool.is_none_or(|token_pool| token_pool == *pool));
    find_name("pool", name, permitted)
}

/// Returns the address of an instance, if the caller may register it.
fn permit_address(call: &Call, named: Option<IpAddr>) -> Result<IpAddr, ApiError> {
    let own = match call.client {
        ApiClient::Ip(ip) | ApiClient::OwnAccount(ip) => ip.to_canonical(),
        ApiClient::Unix | ApiClient::Owner => IpAddr::V4(Ipv4Addr::LOCALHOST),
    };
    let address = named.map_or(own, |ip| ip.to_canonical());
    let scope = call.caller.as_ref().and_then(|caller| caller.registers.as_ref());
    if address == own || scope.is_none_or(|scope| scope.ranges.iter().any(|range| range.contains(address))) {
        return Ok(address);
    }
    let hint = "Leave the address out, or add its range to `addresses` of the [[api.user]].";
    Err(forbidden(
        format!("A request from {own} may not register {address}"),
        hint,
    ))
}

fn forbidden(message: String, hint: &str) -> ApiError {
    ApiError::new(StatusCode::FORBIDDEN, "forbidden", message, hint)
}

fn to_api_error(error: RegistrationError) -> ApiError {
    let message = format!("Cannot register the instance: {error}");
    match error {
        RegistrationError::Address(_) => forbidden(message, "Name another address of the instance."),
        RegistrationError::Full(_) => ApiError::new(
            StatusCode::CONFLICT,
            "too_many_instances",
            message,
            "Register at another peer.",
        ),
    }
}
