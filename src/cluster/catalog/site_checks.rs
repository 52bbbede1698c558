//! The keys that sites add to their HTTP checks, when a file replaces a stored catalog that lacks them. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::json::JsonObject;
use super::resource::{ResourceKind, list_resources};

/// The key with the scheme that a check names in `X-Forwarded-Proto`.
const FORWARDED_PROTO: &str = "forwarded_proto";

/// Returns a warning if existing HTTP checks of sites begin to send the host or the scheme of their site.
pub fn describe_changed_checks(desired: &JsonObject, stored: &JsonObject) -> Option<String> {
    let stored_pools = pools_by_name(stored);
    let mut sites = BTreeSet::new();

    for (name, pool) in pools_by_name(desired) {
        let Some(site) = text(pool, "site") else { continue };
        let Some(stored) = stored_pools.get(name) else { continue };

        let is_added = |key| has_key(pool, key) && !has_key(stored, key);
        let had_http_check = http_checks(stored).next().is_some();
        if had_http_check && (is_added("host") || is_added(FORWARDED_PROTO)) {
            sites.insert(site.to_owned());
        }
    }

    // Without affected sites, there is no warning.
    let site_names = name_sites(&sites)?;
    Some(format!(
        "the health checks of {site_names} change: they get Host and X-Forwarded-Proto like the requests of clients; \
         to check without these headers, write health_like_requests = false in the [[site]]"
    ))
}

fn pools_by_name(document: &JsonObject) -> BTreeMap<&str, &JsonObject> {
    list_resources(document, ResourceKind::Pool)
        .into_iter()
        .map(|(name, _, pool)| (name, pool))
        .collect()
}

fn text<'p>(pool: &'p JsonObject, key: &str) -> Option<&'p str> {
    pool.get(key)?.as_str()
}

fn http_checks(pool: &JsonObject) -> impl Iterator<Item = &Value> {
    let checks = match pool.get("health") {
        Some(Value::Array(checks)) => checks.as_slice(),
        Some(check) => std::slice::from_ref(check),
        None => &[],
    };
    checks.iter().filter(|check| check["type"] == "http")
}

fn has_key(pool: &JsonObject, key: &str) -> bool {
    http_checks(pool).any(|check| check.get(key).is_some())
}

/// Names the first site and counts the others; `None` without sites.
fn name_sites(sites: &BTreeSet<String>) -> Option<String> {
    let first = sites.first()?;
    match sites.len() - 1 {
        0 => Some(format!("site {first:?}")),
        more => Some(format!("site {first:?} and {more} more")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_sites_whose_checks_gain_a_key_are_named() {
        let old = json!({ "type": "http", "host": "a.test" });
        let new = json!({ "type": "http", "host": "a.test", "forwarded_proto": "https" });
        let catalog = |check: &Value| {
            let pools = json!([
                { "name": "a.test", "site": "a.test", "health": new },
                { "name": "b.test", "site": "b.test", "health": [{ "type": "tcp" }, check] },
                { "name": "written", "health": check },
            ]);
            JsonObject::from_iter([("pool".to_owned(), pools)])
        };

        let warning = describe_changed_checks(&catalog(&new), &catalog(&old)).unwrap();

        assert!(warning.contains("of site \"b.test\" change"), "{warning}");
        assert_eq!(describe_changed_checks(&catalog(&new), &catalog(&new)), None);
    }
}
