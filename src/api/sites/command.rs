//! `evenkeel sites`: lists the sites.

use super::{ListSites, SiteResponse};
use crate::api::client::{CliError, Column, RequestArgs, format_list, or_dash};
use crate::api::operation::join_values;

const COLUMNS: [Column<SiteResponse>; 8] = [
    ("SITE", |site| site.name.clone()),
    ("SERVES", SiteResponse::describe_destinations),
    ("USABLE NODES", |site| {
        let has_pools = !site.pools.is_empty();
        or_dash(has_pools.then(|| format!("{} of {}", site.nodes.usable, site.nodes.total)))
    }),
    ("CERTIFICATE", |site| {
        or_dash(site.certificate.as_ref().map(|certificate| &certificate.state))
    }),
    ("LOGIN", |site| or_dash(site.login.then_some("yes"))),
    ("MAINTENANCE UNTIL", |site| {
        or_dash(site.maintenance.as_ref().map(|period| &period.until))
    }),
    ("OUTAGE", |site| or_dash(site.describe_outages(str::to_owned))),
    ("~POOLS", |site| {
        let has_pools = !site.pools.is_empty();
        or_dash(has_pools.then(|| join_values(&site.pools)))
    }),
];

/// Runs `evenkeel sites`.
pub(crate) async fn sites(request: &RequestArgs, color: bool) -> Result<(), CliError> {
    let none = "The catalog has no [[site]]. Add one with `evenkeel apply FILE`; `evenkeel pools` lists the pools.";
    request
        .show(&ListSites {}, |list| format_list(&COLUMNS, &list.items, none, color))
        .await
}
