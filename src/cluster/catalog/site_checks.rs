//! The keys that sites add to their HTTP checks, when a file replaces a stored catalog that lacks them. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::json::JsonObject;
use super::resource::{ResourceKind, list_resources};

/// The key that peers of version 0.2 do not know.
const FORWARDED_PROTO: &str = "forwarded_proto";

/// Removes the keys of sites that peers of version 0.2 do not know, so that an unchanged file still applies beside
/// them. A pool keeps a key that it has in the stored catalog. Returns a warning if anything is removed.
pub fn leave_out_new_keys(desired: &mut JsonObject, stored: &JsonObject) -> Option<String> {
    let stored_pools = pools_by_name(stored);
    let pools = desired.get_mut(ResourceKind::Pool.key())?.as_array_mut()?;
    let mut sites = BTreeSet::new();

    for pool in pools.iter_mut().filter_map(Value::as_object_mut) {
        let Some(name) = text(pool, "name") else { continue };
        let Some(site) = text(pool, "site") else { continue };

        let is_key_stored = stored_pools
            .get(name)
            .is_some_and(|stored_pool| has_key(stored_pool, FORWARDED_PROTO));
        if has_key(pool, FORWARDED_PROTO) && !is_key_stored {
            sites.insert(site.to_owned());
            remove_forwarded_proto(pool);
        }
    }

    // Without affected sites, there is no warning.
    let site_names = name_sites(&sites)?;
    Some(format!(
        "the health checks of {site_names} do not send X-Forwarded-Proto yet, because not all peers are known to run \
         version 0.3; apply the file again when they do"
    ))
}

/// Removes the key [`FORWARDED_PROTO`] from all health checks of a pool.
fn remove_forwarded_proto(pool: &mut JsonObject) {
    let checks = match pool.get_mut("health") {
        Some(Value::Array(checks)) => checks.iter_mut().collect(),
        Some(single_check) => vec![single_check],
        None => Vec::new(),
    };
    for check in checks.into_iter().filter_map(Value::as_object_mut) {
        check.retain(|key, _| key != FORWARDED_PROTO);
    }
}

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
    fn only_sites_that_do_not_have_the_new_key_yet_lose_it() {
        let old = json!({ "type": "http", "host": "a.test" });
        let new = json!({ "type": "http", "host": "a.test", "forwarded_proto": "https" });
        let catalog = |of_second_site: &Value| {
            let pools = json!([
                { "name": "a.test", "site": "a.test", "health": new },
                { "name": "b.test", "site": "b.test", "health": [{ "type": "tcp" }, of_second_site] },
                { "name": "written", "health": new },
            ]);
            JsonObject::from_iter([("pool".to_owned(), pools)])
        };
        let mut stored = catalog(&old);
        stored["pool"].as_array_mut().unwrap().pop();
        let mut desired = catalog(&new);

        let warning = leave_out_new_keys(&mut desired, &stored).unwrap();

        assert!(warning.contains("of site \"b.test\" do not send"), "{warning}");
        assert_eq!(desired, catalog(&old));
        assert_eq!(leave_out_new_keys(&mut desired, &stored), None);
    }
}
