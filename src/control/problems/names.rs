//! Names of nodes, peers, places and times in the texts of problems.

use std::fmt::Display;

use evenkeel_core::model::{PoolName, RegionName};

/// Maximum number of nodes or peers that a text names. The others are counted.
pub(super) const NAMES_MAX: usize = 3;

/// Joins the first names of `count` nodes or peers with commas, and counts the others.
pub fn join_names(names: impl IntoIterator<Item = impl Display>, count: usize) -> String {
    let shown = names
        .into_iter()
        .take(NAMES_MAX)
        .map(|name| name.to_string())
        .collect::<Vec<_>>()
        .join(", ");
    match count.saturating_sub(NAMES_MAX) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

/// Returns `pool web in eu-west`, or `pool web` without a region.
pub(super) fn place(pool: &PoolName, region: Option<&RegionName>) -> String {
    region.map_or_else(|| format!("pool {pool}"), |region| format!("pool {pool} in {region}"))
}

/// Returns the advice to check a node.
pub(super) fn advise_check(node: impl Display) -> String {
    format!("To see why, run `evenkeel check-node {node}`.")
}

/// Formats a time in milliseconds since 1970 as RFC 3339.
pub fn format_time(ms: u64) -> String {
    let at = i64::try_from(ms)
        .ok()
        .and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    at.unwrap_or(jiff::Timestamp::UNIX_EPOCH).to_string()
}
