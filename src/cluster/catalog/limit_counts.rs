//! Adds `count = "cluster"` to limits when they are written. Pure.
//!
//! A stored limit without `count` counts at each peer, for every release. So the default is written into the catalog:
//! all peers read the same, a stored limit keeps its meaning, and the difference of `apply` shows the change.

use std::collections::BTreeSet;

use evenkeel_core::model::Rate;
use evenkeel_core::settings::{CatalogLevel, DocumentTable, ValueContent};
use serde_json::Value;

use super::json::JsonObject;
use super::resource::{ResourceKind, list_resources};

const LIMITS: [&str; 2] = ["rate_limit", "connection_limit"];
const COUNT: &str = "count";
const CLUSTER: &str = "cluster";

/// Completes the limits of a catalog that is written, except those that `stored` has without `count` too. `level` is
/// the one that all peers understand.
pub fn complete_catalog(desired: &mut JsonObject, stored: &JsonObject, level: CatalogLevel) {
    for limit in find_new_limits(list_routes(desired), stored) {
        complete_limit(limit, level);
    }
}

/// Completes the limits of one route in the same way. `name` is its name.
pub fn complete_route(name: &str, route: &mut JsonObject, stored: &JsonObject, level: CatalogLevel) {
    for limit in find_new_limits(vec![(name.to_owned(), route)], stored) {
        complete_limit(limit, level);
    }
}

/// Writes out what the limits in the catalog of a backup mean, so that they are not taken for new ones.
pub fn keep_meaning(restored: &mut JsonObject, stored: &JsonObject) {
    for limit in find_new_limits(list_routes(restored), stored) {
        limit[COUNT] = "peer".into();
    }
}

/// Returns what the catalog that is `written` in a settings file stands for after `earlier`. It must be usable beside
/// any peer, because a start is never refused.
pub fn complete_file(written: &JsonObject, earlier: &JsonObject) -> JsonObject {
    let mut desired = written.clone();
    complete_catalog(&mut desired, earlier, CatalogLevel::V0_3);
    desired
}

/// Completes the limits of a settings file before its keys are read, as [`complete_file`] does for a new cluster.
pub fn complete_document(root: &mut DocumentTable) {
    let routes = root.tables_mut("route").into_iter();
    for then in routes.flat_map(|route| route.tables_mut("then")) {
        for key in LIMITS {
            let Some(limit) = then.get_mut(key) else { continue };
            let is_due = |limit: Value| lacks_count(&limit) && can_share(&limit, CatalogLevel::V0_3);
            if limit.to_json().is_ok_and(is_due)
                && let ValueContent::Table(keys) = &mut limit.content
            {
                keys.set(COUNT, ValueContent::from(CLUSTER).at(&limit.origin));
            }
        }
    }
}

fn list_routes(desired: &mut JsonObject) -> Vec<(String, &mut JsonObject)> {
    let routes = desired.get_mut(ResourceKind::Route.key()).and_then(Value::as_array_mut);
    let routes = routes.into_iter().flatten().filter_map(Value::as_object_mut);
    routes
        .filter_map(|route| Some((route.get("name")?.as_str()?.to_owned(), route)))
        .collect()
}

/// Returns the limits without `count` that the stored route of the same name does not have without `count`.
fn find_new_limits<'r>(routes: Vec<(String, &'r mut JsonObject)>, stored: &JsonObject) -> Vec<&'r mut Value> {
    let mut kept = BTreeSet::new();
    for (name, _, route) in list_resources(stored, ResourceKind::Route) {
        for key in LIMITS {
            if route.get("then").is_some_and(|then| lacks_count(&then[key])) {
                kept.insert((name, key));
            }
        }
    }

    let mut limits = Vec::new();
    for (name, route) in routes {
        let actions = route.get_mut("then").and_then(Value::as_object_mut);
        for (key, limit) in actions.into_iter().flatten() {
            let is_limit = LIMITS.contains(&key.as_str());
            if is_limit && lacks_count(limit) && !kept.contains(&(name.as_str(), key.as_str())) {
                limits.push(limit);
            }
        }
    }
    limits
}

fn lacks_count(limit: &Value) -> bool {
    limit.as_object().is_some_and(|keys| !keys.contains_key(COUNT))
}

fn complete_limit(limit: &mut Value, level: CatalogLevel) {
    if can_share(limit, level) {
        limit[COUNT] = CLUSTER.into();
    }
}

/// Returns false if peers of this level would reject the limit with `count = "cluster"`, because of its small burst.
fn can_share(limit: &Value, level: CatalogLevel) -> bool {
    let rate = limit["rate"].as_str().and_then(|rate| rate.parse::<Rate>().ok());
    let has_small_burst = rate
        .zip(limit["burst"].as_u64())
        .is_some_and(|(rate, burst)| burst < u64::from(rate.shared_burst_min()));
    !has_small_burst || level >= CatalogLevel::V0_4
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn catalog(limit: &Value) -> JsonObject {
        let route = json!({ "name": "search", "then": { "rate_limit": limit } });
        JsonObject::from_iter([("route".to_owned(), json!([route]))])
    }

    #[test]
    fn only_a_new_limit_that_all_peers_can_share_gets_the_default() {
        use CatalogLevel as Level;
        let plain = json!({ "rate": "40/s" });
        let strict = json!({ "rate": "40/s", "burst": 19 });
        let local = json!({ "rate": "40/s", "count": "peer" });

        for (written, stored, level, count) in [
            (&plain, &Value::Null, Level::V0_3, Some("cluster")),
            (&plain, &local, Level::V0_4, Some("cluster")),
            (&plain, &strict, Level::V0_4, None),
            (&local, &Value::Null, Level::V0_4, Some("peer")),
            (&strict, &Value::Null, Level::V0_3, None),
            (&strict, &Value::Null, Level::V0_4, Some("cluster")),
            (&json!("40/s"), &Value::Null, Level::V0_4, None),
        ] {
            let mut desired = catalog(written);
            complete_catalog(&mut desired, &catalog(stored), level);
            let found = desired["route"][0]["then"]["rate_limit"]["count"].as_str();
            assert_eq!(found, count, "{written} after {stored} at level {level}");
        }
    }
}
