//! Endpoints of regions in the catalog. Their removal leaves the catalog as it was before they were added.

use std::collections::BTreeSet;

use axum::http::StatusCode;
use evenkeel_cluster::catalog::{JsonObject, ResourceKind, list_resources};
use evenkeel_core::model::NodeAddress;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::api::operation::ApiError;
use crate::api::operation::write::{find_resource_mut, resource_list_mut};

/// Default pool for the endpoints of regions. The environment variable `REGIONAL_ENDPOINTS` creates the same pool.
pub(crate) const POOL: &str = "regions";

/// Labels of a node that was added with a weight for its region: this weight, and the one that it replaced.
const WEIGHT: &str = "region_weight";
const WEIGHT_BEFORE: &str = "region_weight_before";
/// Values of [`WEIGHT_BEFORE`] if the catalog had no settings of the region, or settings without a weight.
const NO_REGION: &str = "none";
const NO_WEIGHT: &str = "default";

/// Adds an endpoint of a region to a pool, unless it exists there, and sets the weight of the region. Returns the id of
/// its node. Creates the default pool if it is missing.
pub(crate) fn add_endpoint(
    desired: &mut JsonObject,
    pool: &str,
    region: &str,
    address: &str,
    weight: Option<f64>,
) -> Result<String, ApiError> {
    let new_id = unused_node_id(desired, region);
    let replaced_weight = match weight {
        Some(weight) => set_region_weight(desired, region, weight)?,
        None => None,
    };

    let pools = resource_list_mut(desired, ResourceKind::Pool)?;
    let is_default_pool = pool == POOL;
    if is_default_pool && !pools.iter().any(|existing| existing["name"] == POOL) {
        pools.push(json!({ "name": POOL, "host": "node" }));
    }

    let pool_settings = find_resource_mut(desired, ResourceKind::Pool, pool)?;
    let nodes = resource_list_mut(pool_settings, ResourceKind::Node)?;
    let node = find_or_add_node(nodes, region, address, &new_id);

    // The labels of the node keep the replaced weight, so that removing the endpoint can restore it.
    if let (Some(weight), Some(replaced_weight)) = (weight, replaced_weight) {
        record_weight_change(&mut node["labels"], weight, replaced_weight);
    }
    Ok(node["id"].as_str().unwrap_or_default().to_owned())
}

/// Returns the node with this region and address. If there is none, adds it with the id `new_id`.
fn find_or_add_node<'n>(nodes: &'n mut Vec<Value>, region: &str, address: &str, new_id: &str) -> &'n mut Value {
    let is_match = |node: &Value| is_same_address(&node["address"], address) && node["region"] == region;
    if let Some(index) = nodes.iter().position(is_match) {
        return &mut nodes[index];
    }

    let new_index = nodes.len();
    nodes.push(json!({ "id": new_id, "address": address, "region": region }));
    &mut nodes[new_index]
}

fn unused_node_id(desired: &JsonObject, region: &str) -> String {
    let nodes = list_resources(desired, ResourceKind::Node).into_iter();
    let existing_ids: Vec<String> = nodes.map(|(id, ..)| id.to_owned()).collect();
    (1..)
        .map(|number| format!("{region}-{number}"))
        .find(|id| !existing_ids.contains(id))
        .unwrap_or_default()
}

/// Notes in the labels of an endpoint that it has changed the weight of its region, so that its removal can undo that.
fn record_weight_change(labels: &mut Value, weight: f64, before: String) {
    // If the endpoint had set the previous weight too, the one to restore is still the weight before that.
    let own_weight = parse_weight(&labels[WEIGHT]);
    let replaces_own_weight = own_weight.is_some() && own_weight == before.parse().ok();
    if !replaces_own_weight {
        labels[WEIGHT_BEFORE] = before.into();
    }
    labels[WEIGHT] = json!(weight).to_string().into();
}

/// Returns true if the address of a node in the catalog is this one, although it may be written in another way:
/// `https://eu.example` is `https://eu.example:443`.
fn is_same_address(written: &Value, address: &str) -> bool {
    written == address || NodeAddress::deserialize(written).is_ok_and(|written| written.to_string() == address)
}

/// Sets the weight of a region. Returns the previous one as text; `None` if it was the same.
fn set_region_weight(desired: &mut JsonObject, region: &str, weight: f64) -> Result<Option<String>, ApiError> {
    let regions = resource_list_mut(desired, ResourceKind::Region)?;
    let before = match regions.iter().find(|existing| existing["name"] == region) {
        None => {
            regions.push(json!({ "name": region }));
            NO_REGION.to_owned()
        }
        Some(existing) if existing["weight"].is_null() => NO_WEIGHT.to_owned(),
        Some(existing) if existing["weight"].as_f64() == Some(weight) => return Ok(None),
        Some(existing) => existing["weight"].to_string(),
    };
    find_resource_mut(desired, ResourceKind::Region, region)?.insert("weight".to_owned(), json!(weight));
    Ok(Some(before))
}

/// Removes the endpoints of a region from a pool, and restores the weight of the region. Removes the default pool with
/// its last endpoint, if it has no settings and is not used. Returns the number of removed endpoints.
pub(crate) fn remove_endpoints(
    desired: &mut JsonObject,
    pool_name: &str,
    region: &str,
    is_pool_used: bool,
) -> Result<usize, ApiError> {
    let pools = list_pools_in_region(desired, region);
    if !pools.contains(&pool_name) {
        return Err(missing_endpoint_error(desired, region, pool_name, &pools));
    }

    let pool = find_resource_mut(desired, ResourceKind::Pool, pool_name)?;
    let nodes = resource_list_mut(pool, ResourceKind::Node)?;
    let (removed, kept): (Vec<Value>, Vec<Value>) = nodes.drain(..).partition(|node| node["region"] == region);
    *nodes = kept;
    remove_empty_list(pool, ResourceKind::Node);

    let is_default_pool = pool_name == POOL;
    let has_only_generated_keys = pool.keys().all(|key| ["name", "host"].contains(&key.as_str()));
    if is_default_pool && has_only_generated_keys && !is_pool_used {
        resource_list_mut(desired, ResourceKind::Pool)?.retain(|pool| pool["name"] != POOL);
        remove_empty_list(desired, ResourceKind::Pool);
    }

    // Each endpoint may have replaced the weight that an earlier endpoint set, so the newest is undone first.
    for node in removed.iter().rev() {
        restore_region_weight(desired, region, &node["labels"])?;
    }
    remove_empty_list(desired, ResourceKind::Region);
    Ok(removed.len())
}

/// Returns the pools that have nodes in a region.
fn list_pools_in_region<'d>(desired: &'d JsonObject, region: &str) -> BTreeSet<&'d str> {
    let nodes = list_resources(desired, ResourceKind::Node).into_iter();
    let in_region = nodes.filter(|(.., node)| node.get("region").is_some_and(|of_node| of_node == region));
    in_region.filter_map(|(_, pool, _)| pool).collect()
}

/// Creates the error for a region in which a pool has no endpoints. `others`: the pools that have some.
fn missing_endpoint_error(desired: &JsonObject, region: &str, pool: &str, others: &BTreeSet<&str>) -> ApiError {
    if others.is_empty() {
        let nodes = list_resources(desired, ResourceKind::Node).into_iter();
        return ApiError::unknown(
            "region",
            region,
            nodes.filter_map(|(.., node)| node.get("region")?.as_str()),
        );
    }
    let names = others.iter().copied().collect::<Vec<_>>().join(", ");
    let message = format!("Pool {pool:?} has no endpoint in region {region:?}");
    let hint = format!("To remove all nodes that another pool has there, add ?pool= with one of {names}.");
    ApiError::new(StatusCode::NOT_FOUND, "unknown_region", message, hint)
}

/// Restores the weight that a region had before an endpoint with these labels was added, unless the weight was changed
/// later.
fn restore_region_weight(desired: &mut JsonObject, region: &str, labels: &Value) -> Result<(), ApiError> {
    let (Some(assigned_weight), Some(weight_before)) = (parse_weight(&labels[WEIGHT]), labels[WEIGHT_BEFORE].as_str())
    else {
        return Ok(());
    };

    let regions = resource_list_mut(desired, ResourceKind::Region)?;
    let is_unchanged =
        |existing: &Value| existing["name"] == region && existing["weight"].as_f64() == Some(assigned_weight);
    let Some(index) = regions.iter().position(is_unchanged) else {
        return Ok(());
    };
    let Some(settings) = regions[index].as_object_mut() else {
        return Ok(());
    };

    match serde_json::from_str::<Value>(weight_before) {
        Ok(earlier_weight) => {
            settings.insert("weight".to_owned(), earlier_weight);
        }
        // The label is not a number: the region had no weight (`NO_WEIGHT`), or no settings at all (`NO_REGION`).
        Err(_) => {
            settings.remove("weight");
            let has_only_name = settings.len() == 1;
            if weight_before == NO_REGION && has_only_name {
                regions.remove(index);
            }
        }
    }
    Ok(())
}

/// Returns the weight in a label.
fn parse_weight(label: &Value) -> Option<f64> {
    label.as_str()?.parse().ok()
}

/// Removes an empty list, as if it had never existed.
fn remove_empty_list(object: &mut JsonObject, kind: ResourceKind) {
    if object
        .get(kind.key())
        .and_then(Value::as_array)
        .is_some_and(Vec::is_empty)
    {
        object.remove(kind.key());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(value: &Value) -> JsonObject {
        value.as_object().unwrap().clone()
    }

    /// Catalogs to which endpoints of region `eu` are added.
    fn catalogs() -> Vec<JsonObject> {
        let web = json!({ "name": "web", "node": [{ "id": "eu-1", "address": "10.0.0.1:80", "region": "eu" }] });
        let regions = json!({
            "name": POOL, "host": "node", "node": [{ "id": "us-1", "address": "10.0.0.2:80", "region": "us" }],
        });
        [
            json!({}),
            json!({ "pool": [web] }),
            json!({ "pool": [web], "region": [{ "name": "eu" }] }),
            json!({ "pool": [web, regions], "region": [{ "name": "eu", "weight": 3 }, { "name": "us" }] }),
            json!({ "pool": [regions], "region": [{ "name": "eu", "clients": ["10.0.0.0/8"] }] }),
            json!({ "pool": [{ "name": POOL, "strategy": "random" }], "region": [{ "name": "eu", "weight": 0.5 }] }),
        ]
        .each_ref()
        .map(object)
        .into()
    }

    #[test]
    fn removed_endpoints_leave_no_trace() {
        for before in catalogs() {
            for weights in [
                &[None][..],
                &[Some(0.5)],
                &[Some(3.0), Some(0.5)],
                &[Some(0.5), None, Some(2.0)],
            ] {
                let mut desired = before.clone();
                for (at, weight) in weights.iter().enumerate() {
                    add_endpoint(&mut desired, POOL, "eu", &format!("10.0.1.{at}:80"), *weight).unwrap();
                }
                let last = weights.iter().rev().flatten().next();
                let weight = desired.get("region").and_then(|regions| regions[0]["weight"].as_f64());
                assert!(last.is_none_or(|last| weight == Some(*last)), "{desired:?}");
                assert_eq!(
                    remove_endpoints(&mut desired, POOL, "eu", false).unwrap(),
                    weights.len()
                );
                assert_eq!(desired, before, "{weights:?}");
            }
        }
    }

    #[test]
    fn an_endpoint_that_is_added_twice_exists_once() {
        for before in catalogs() {
            let mut desired = before.clone();
            let id = add_endpoint(&mut desired, POOL, "eu", "10.0.1.1:80", Some(0.25)).unwrap();
            let once = desired.clone();
            assert_eq!(
                add_endpoint(&mut desired, POOL, "eu", "10.0.1.1:80", Some(0.25)).unwrap(),
                id
            );
            assert_eq!(desired, once);
            assert_eq!(
                add_endpoint(&mut desired, POOL, "eu", "10.0.1.1:80", Some(4.0)).unwrap(),
                id
            );
            assert_eq!(remove_endpoints(&mut desired, POOL, "eu", false).unwrap(), 1);
            assert_eq!(desired, before);
        }
    }

    #[test]
    fn an_endpoint_is_found_however_its_address_is_written() {
        for (written, address) in [
            ("https://eu.example", "https://eu.example:443"),
            ("http://10.0.1.1/", "10.0.1.1:80"),
            ("EU.example:8000", "eu.example:8000"),
        ] {
            let node = json!({ "id": "eu-1", "address": written, "region": "eu" });
            let before = object(&json!({ "pool": [{ "name": POOL, "node": [node] }] }));
            let mut desired = before.clone();
            assert_eq!(add_endpoint(&mut desired, POOL, "eu", address, None).unwrap(), "eu-1");
            assert_eq!(desired, before, "{written}");
        }
    }

    #[test]
    fn endpoints_can_be_in_a_pool_that_has_other_nodes() {
        let web = json!({ "name": "web", "node": [{ "id": "us-1", "address": "10.0.0.1:80", "region": "us" }] });
        let before = object(&json!({ "pool": [web] }));
        let mut desired = before.clone();
        assert_eq!(
            add_endpoint(&mut desired, "web", "eu", "10.0.1.1:80", Some(0.5)).unwrap(),
            "eu-1"
        );
        assert_eq!(desired["pool"].as_array().map(Vec::len), Some(1));
        let in_default_pool = remove_endpoints(&mut desired, POOL, "eu", false).unwrap_err();
        assert!(
            format!("{in_default_pool:?}").contains("?pool= with one of web"),
            "{in_default_pool:?}"
        );
        assert_eq!(remove_endpoints(&mut desired, "web", "eu", true).unwrap(), 1);
        assert_eq!(desired, before);
        assert!(add_endpoint(&mut desired, "unknown", "eu", "10.0.1.1:80", None).is_err());
    }

    #[test]
    fn removing_an_unknown_region_changes_nothing() {
        for before in catalogs() {
            let mut desired = before.clone();
            assert!(remove_endpoints(&mut desired, POOL, "eu", false).is_err());
            assert!(remove_endpoints(&mut desired, POOL, "mars", false).is_err());
            assert_eq!(desired, before);
        }
    }

    #[test]
    fn later_changes_of_the_region_and_a_pool_in_use_are_kept() {
        let mut desired = JsonObject::new();
        add_endpoint(&mut desired, POOL, "eu", "10.0.1.1:80", Some(0.5)).unwrap();
        desired["region"][0]["weight"] = json!(7);
        remove_endpoints(&mut desired, POOL, "eu", true).unwrap();
        let expected = json!({ "pool": [{ "name": POOL, "host": "node" }], "region": [{ "name": "eu", "weight": 7 }] });
        assert_eq!(desired, object(&expected));
    }
}
