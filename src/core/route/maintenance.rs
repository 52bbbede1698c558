//! The hosts that are in maintenance, and the requests that this concerns.

use std::net::IpAddr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use serde::{Deserialize, Serialize};

use super::{RouteDecision, host_of, matches_pattern};
use crate::model::Cidr;

/// A period in which a host responds with 503.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Maintenance {
    /// The first host of a site, which stands for all of its hosts, or a host that belongs to no site.
    pub host: String,
    /// All hosts of the site at the beginning. A written route may take a request before any route of the site.
    pub hosts: Vec<String>,
    /// The beginning, in milliseconds since 1970.
    pub since_ms: u64,
    /// The end, in milliseconds since 1970.
    pub until_ms: u64,
    /// Clients whose requests pass.
    pub allow: Vec<Cidr>,
    /// The user who has begun it.
    pub by: String,
}

impl Maintenance {
    /// Returns true if the period is for one of these hosts, as they are written. The hosts of a site may have changed.
    pub fn is_for_any<'h>(&self, hosts: impl IntoIterator<Item = &'h String>) -> bool {
        hosts.into_iter().any(|host| self.hosts.contains(host))
    }
}

/// The periods of maintenance, including some that have just ended. All clones share them.
#[derive(Clone, Debug, Default)]
pub struct MaintenanceCell(Arc<ArcSwap<Vec<Maintenance>>>);

impl MaintenanceCell {
    /// Replaces all periods.
    pub fn set(&self, periods: Vec<Maintenance>) {
        self.0.store(Arc::new(periods));
    }

    /// Returns the milliseconds until the maintenance that blocks this request ends; `None` if no maintenance blocks
    /// it. The dashboard is never blocked. The clock is read only for a host in maintenance.
    pub fn time_left_ms(
        &self,
        authority: &[u8],
        client: IpAddr,
        decision: &RouteDecision,
        now_ms: impl Fn() -> u64,
    ) -> Option<u64> {
        let periods = self.0.load();
        if periods.is_empty() {
            return None;
        }

        let site = decision.site().map(|(site, _)| site.as_str());
        let matches_request = |host: &String| {
            if Some(host.as_str()) == site {
                return true;
            }
            // Maintenance of `*.example.com` does not block `shop.example.com` if that host is a separate site.
            if site.is_some() && host.contains('*') {
                return false;
            }
            matches_pattern(host.as_bytes(), host_of(authority), true)
        };

        let blocking_periods = periods
            .iter()
            .filter(|period| period.hosts.iter().any(matches_request))
            .filter(|period| !period.allow.iter().any(|range| range.contains(client)));
        let left_ms = blocking_periods
            .map(|period| period.until_ms.saturating_sub(now_ms()))
            .max()?;
        (left_ms > 0 && decision.dashboard().is_none()).then_some(left_ms)
    }
}
