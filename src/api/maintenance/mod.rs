//! The maintenance of hosts: its list, and the requests that begin and end it.

#[cfg(feature = "dashboard")]
pub(crate) mod actions;
#[cfg(feature = "cli")]
pub(crate) mod command;

use std::collections::BTreeSet;
use std::time::Duration;

use axum::http::StatusCode;
use evenkeel_cluster::shared_entries::Delivery;
use evenkeel_core::model::{Catalog, Cidr, HostPattern, Route};
use evenkeel_core::route::{Maintenance, matches_pattern};
use evenkeel_core::sys;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::operation::{
    ApiError, ApiRoute, Call, Endpoint, ListResponse, Operation, Operator, endpoints_of, parse_duration_field,
    rfc3339_from_ms, site_with_host, whole_ms,
};
use crate::peer::Handles;

const DURATION_MAX: Duration = Duration::from_secs(30 * 24 * 3_600);
/// Maximum number of ranges of clients that may pass.
const ALLOWED_MAX: usize = 64;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    endpoints_of![ListMaintenance, BeginMaintenance, EndMaintenance]
}

/// A period in which a host responds with 503.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Maintenance")]
pub(crate) struct MaintenanceResponse {
    /// The first host of a site, which stands for all of its hosts, or another host.
    pub(crate) host: String,
    pub(crate) since: String,
    pub(crate) until: String,
    /// The clients whose requests pass.
    pub(crate) allow: Vec<String>,
    /// The user who has begun it.
    pub(crate) by: String,
}

impl From<Maintenance> for MaintenanceResponse {
    fn from(period: Maintenance) -> Self {
        Self {
            host: period.host,
            since: rfc3339_from_ms(period.since_ms),
            until: rfc3339_from_ms(period.until_ms),
            allow: period.allow.iter().map(ToString::to_string).collect(),
            by: period.by,
        }
    }
}

/// A period of maintenance that has begun or ended.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "MaintenanceChange")]
pub(crate) struct MaintenanceChangeResponse {
    #[serde(flatten)]
    pub(crate) maintenance: MaintenanceResponse,
    /// The reasons why the change may not apply to all requests.
    pub(crate) warnings: Vec<String>,
}

impl MaintenanceChangeResponse {
    fn new(period: Maintenance, delivery: &Delivery, mut warnings: Vec<String>) -> Result<Self, ApiError> {
        ApiError::unless_saved(&delivery.unsaved)?;
        warnings.extend(
            delivery
                .unreached
                .iter()
                .map(|peer| format!("Peer {peer} gets the change when it is back.")),
        );
        Ok(Self {
            maintenance: period.into(),
            warnings,
        })
    }
}

#[derive(Deserialize, JsonSchema, Serialize)]
struct ListMaintenance {}

impl Operation for ListMaintenance {
    const ROUTE: ApiRoute = ApiRoute::list("/api/v1/maintenance", "List the hosts that are in maintenance");
    type Response = ListResponse<MaintenanceResponse>;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        Ok(call.paginate(
            call.handles.maintenance.active(),
            |period| period.host.clone(),
            MaintenanceResponse::from,
        ))
    }
}

/// A new period of maintenance. It replaces that of the same host.
#[derive(Deserialize, JsonSchema, Serialize)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "MaintenanceRequest")]
struct BeginMaintenance {
    host: String,
    /// Time until it ends by itself, from 1s to 30d.
    duration: String,
    /// Addresses or ranges of clients whose requests pass; at most 64.
    #[serde(default)]
    #[schemars(with = "Vec<String>")]
    allow: Vec<Cidr>,
}

impl Operation for BeginMaintenance {
    const ROUTE: ApiRoute = ApiRoute::put(
        "/api/v1/maintenance/{host}",
        Operator,
        "Let all peers respond to a host with 503 for some time",
    );
    type Response = MaintenanceChangeResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let by = call.author()?.as_str().to_owned();
        let handles = &call.handles;
        let duration = parse_duration_field("duration", Some(&self.duration), Duration::from_secs(1)..=DURATION_MAX)?;
        if self.allow.len() > ALLOWED_MAX {
            return Err(ApiError::bad_field(
                "allow",
                format_args!("it has more than {ALLOWED_MAX} ranges"),
            ));
        }

        let (host, mut warnings) = resolve_host(handles, &self.host)?;
        let since_ms = sys::wall_now_ms();
        let until_ms = since_ms + duration.map_or(0, whole_ms);
        let hosts = hosts_of_site(&handles.catalog.applied().catalog, &host);
        let period = Maintenance {
            host,
            hosts,
            since_ms,
            until_ms,
            allow: self.allow,
            by,
        };

        // The new period replaces each active period whose hosts it covers completely.
        let is_replaced = |earlier: &Maintenance| earlier.hosts.iter().all(|host| period.hosts.contains(host));
        let replaced = Vec::from_iter(handles.maintenance.active().into_iter().filter(is_replaced));
        let delivery = handles.maintenance.begin(&period).await.map_err(|error| {
            ApiError::new(
                StatusCode::CONFLICT,
                "too_many_hosts",
                error.to_string(),
                "Use a route with then.answer.",
            )
        })?;

        warnings.extend(removed_range_warnings(&replaced, &period));
        for earlier in replaced {
            // `begin` has overwritten only the period that is stored under the same host.
            if earlier.host != period.host {
                handles.maintenance.end(&earlier.host).await;
            }
        }
        tracing::info!(
            by = period.by,
            host = period.host,
            duration = self.duration,
            "A maintenance has begun"
        );

        MaintenanceChangeResponse::new(period, &delivery, warnings)
    }
}

/// Returns a warning for each range of clients that a replaced period allowed, and the new period does not.
fn removed_range_warnings(replaced: &[Maintenance], new_period: &Maintenance) -> Vec<String> {
    replaced
        .iter()
        .flat_map(|earlier| &earlier.allow)
        .filter(|range| !new_period.allow.contains(range))
        .map(|range| format!("{range} is no longer in the list of allowed clients."))
        .collect()
}

/// Returns the name under which the maintenance of a host is kept, and a warning if the host may be misspelled.
fn resolve_host(handles: &Handles, text: &str) -> Result<(String, Vec<String>), ApiError> {
    let catalog = &handles.catalog.applied().catalog;
    let unknown = || {
        let hosts = catalog.routes().iter().flat_map(|route| &route.when.hosts);
        ApiError::unknown("site", text, hosts.map(HostPattern::as_str))
    };
    let host = canonical_host(catalog, text).ok_or_else(unknown)?;

    let host_routes: Vec<&Route> = catalog
        .routes()
        .iter()
        .filter(|route| names_host(route, &host))
        .collect();
    let is_of_site = |route: &Route| route.site.as_ref().is_some_and(|site| site.as_str() == host);
    let shows_dashboard = host_routes
        .iter()
        .any(|route| is_of_site(route) && route.then.dashboard.is_some());
    if shows_dashboard {
        let hint = "It stays available, so that you can end the maintenance of other sites.";
        return Err(ApiError::new(
            StatusCode::CONFLICT,
            "dashboard_site",
            format!("{host} shows the dashboard"),
            hint,
        ));
    }
    if !host_routes.is_empty() {
        return Ok((host, Vec::new()));
    }

    // No route names the host. It may still be served: by a catch-all route if there are no sites, or by the default
    // pool of a listener.
    let has_sites = catalog.routes().iter().any(|route| route.site.is_some());
    let serves_only_named_hosts = has_sites && handles.listeners.now().iter().all(|listener| listener.pool.is_none());
    if serves_only_named_hosts {
        return Err(unknown());
    }

    let warning = format!("No site or route names {host}. Check its spelling.");
    Ok((host, vec![warning]))
}

fn names_host(route: &Route, host: &str) -> bool {
    let ignore_case = true;
    let mut patterns = route.when.hosts.iter();
    patterns.any(|pattern| matches_pattern(pattern.as_str().as_bytes(), host.as_bytes(), ignore_case))
}

/// Returns the first host of the site that has this host, or else the host in lower case; `None`: it is no host.
fn canonical_host(catalog: &Catalog, text: &str) -> Option<String> {
    let host = site_with_host(catalog.routes(), text)
        .cloned()
        .or_else(|| text.parse().ok())?;
    Some(host.to_string())
}

/// Returns all hosts of the site with this first host, or else only this host.
fn hosts_of_site(catalog: &Catalog, host: &str) -> Vec<String> {
    let routes = catalog
        .routes()
        .iter()
        .filter(|route| route.site.as_ref().is_some_and(|site| site.as_str() == host));
    let hosts = routes
        .flat_map(|route| &route.when.hosts)
        .map(HostPattern::as_str)
        .chain([host]);
    BTreeSet::from_iter(hosts).into_iter().map(str::to_owned).collect()
}

#[derive(Deserialize, JsonSchema, Serialize)]
struct EndMaintenance {
    host: String,
}

impl Operation for EndMaintenance {
    const ROUTE: ApiRoute = ApiRoute::delete("/api/v1/maintenance/{host}", Operator, "End the maintenance of a host");
    type Response = MaintenanceChangeResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let by = call.author()?;
        let handles = &call.handles;
        let catalog = &handles.catalog.applied().catalog;
        let hosts = hosts_of_site(catalog, &canonical_host(catalog, &self.host).unwrap_or_default());

        // The hosts of a site may be in several periods. All of them end, and the response describes the last one.
        let mut last_ended = None;
        for period in handles.maintenance.active() {
            if period.is_for_any(&hosts) {
                let delivery = handles.maintenance.end(&period.host).await;
                last_ended = Some((delivery, period));
            }
        }

        let Some((delivery, period)) = last_ended else {
            let message = format!(
                "{:?} is not in maintenance",
                evenkeel_core::settings::shorten(&self.host)
            );
            let hint = "`evenkeel maintenance` or GET /api/v1/maintenance lists the hosts that are.";
            return Err(ApiError::new(
                StatusCode::NOT_FOUND,
                "not_in_maintenance",
                message,
                hint,
            ));
        };

        tracing::info!(by = by.as_str(), host = period.host, "A maintenance was ended");
        MaintenanceChangeResponse::new(
            Maintenance {
                until_ms: sys::wall_now_ms(),
                ..period
            },
            &delivery,
            Vec::new(),
        )
    }
}
