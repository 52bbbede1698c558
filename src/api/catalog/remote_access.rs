//! The keys `api` and `edit` of dashboards, through which people change the catalog without the machine of a peer.

use std::collections::BTreeSet;

use evenkeel_cluster::catalog::JsonObject;
use serde_json::Value;

/// Returns the names of the enabled routes whose `dashboard` has this key switched on.
pub(crate) fn routes_with<'d>(key: &str, desired: &'d JsonObject) -> BTreeSet<&'d str> {
    let routes = desired.get("route").and_then(Value::as_array).into_iter().flatten();
    routes
        .filter(|route| route["enabled"] != false && route["then"]["dashboard"][key] == true)
        .filter_map(|route| route["name"].as_str())
        .collect()
}

/// Returns a warning for each of the two keys that the `next` catalog removes from the last dashboard that has it.
pub(super) fn describe_lockouts(current: &JsonObject, next: &JsonObject) -> Vec<String> {
    let is_ended = |key: &str| !routes_with(key, current).is_empty() && routes_with(key, next).is_empty();

    let mut warnings = Vec::new();
    if is_ended("api") {
        warnings.push(
            "This removes the last `dashboard.api = true`, which locks out all shared tokens. To undo it, you need the \
             machine or the API port of a peer."
                .to_owned(),
        );
    }
    if is_ended("edit") {
        warnings.push(
            "This removes the last `dashboard.edit = true`, which ends editing in the browser. Only a command can \
             switch it on again."
                .to_owned(),
        );
    }
    warnings
}
