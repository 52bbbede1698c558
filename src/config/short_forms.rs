//! Short forms in a settings file. They are replaced by their long forms before anything is read, because the catalog
//! goes to peers of older versions too.

use evenkeel_core::model::bounds::{ID_BYTES_MAX, LISTENERS_MAX};
use evenkeel_core::model::{FinalAction, NodeAddress, PoolName};
use evenkeel_core::settings::{DocumentTable, DocumentValue, ValueContent};

/// The keys of a listener that tell which routes may leave out its pool.
struct ListenerPool {
    name: String,
    pool: String,
    is_tcp: bool,
}

/// Returns the shared listeners and the own ones. If both have a name, the own keys win.
fn find_listeners(root: &DocumentTable) -> Vec<ListenerPool> {
    let shared = root.get("shared").and_then(|shared| shared.as_table()?.get("listener"));

    let mut listeners: Vec<ListenerPool> = Vec::new();
    for list in [shared, root.get("listener")].into_iter().flatten() {
        for keys in list
            .elements()
            .iter()
            .take(LISTENERS_MAX)
            .filter_map(DocumentValue::as_table)
        {
            let name = keys.text("name").unwrap_or_default();
            let mut listener = match listeners.iter().position(|known| known.name == name) {
                Some(position) if !name.is_empty() => listeners.remove(position),
                _ => ListenerPool {
                    name: name.to_owned(),
                    pool: String::new(),
                    is_tcp: false,
                },
            };

            if let Some(pool) = keys.text("pool") {
                pool.clone_into(&mut listener.pool);
            }
            if let Some(protocol) = keys.text("protocol") {
                listener.is_tcp = matches!(protocol, "tcp" | "proxy");
            }
            listeners.push(listener);
        }
    }
    listeners
}

/// Replaces all short forms in a document.
pub(super) fn expand(root: &mut DocumentTable) {
    for pool in root.tables_mut("pool") {
        expand_nodes(pool);
    }

    let listeners = find_listeners(root);
    for route in root.tables_mut("route") {
        if let Some(pool) = implied_pool(route, &listeners)
            && let Some(then) = route.tables_mut("then").pop()
        {
            then.set("pool", pool);
        }
    }
}

/// Replaces `nodes = ["10.0.1.10:8000"]` by elements of `node`, before those that the pool has. With regions, the form
/// is `nodes = { eu = ["10.0.1.10:8000"] }`, and the ids have the region too.
fn expand_nodes(pool: &mut DocumentTable) {
    let Some(position) = pool
        .0
        .iter()
        .position(|(key, value)| key == "nodes" && has_only_addresses(value))
    else {
        return;
    };
    let (_, addresses) = pool.0.remove(position);
    let pool_name = pool
        .text("name")
        .filter(|name| name.parse::<PoolName>().is_ok())
        .unwrap_or("pool");

    let mut nodes = Vec::new();
    if let Some(regions) = addresses.as_table() {
        for (region, list) in &regions.0 {
            for address in list.elements() {
                nodes.push(node_table(pool_name, Some(region.as_str()), address));
            }
        }
    } else {
        for address in addresses.elements() {
            nodes.push(node_table(pool_name, None, address));
        }
    }

    match pool.get_mut("node").map(|value| &mut value.content) {
        Some(ValueContent::List(written)) => {
            written.splice(0..0, nodes);
        }
        // The reader reports its wrong form.
        Some(_) => {}
        None => pool.set("node", ValueContent::List(nodes).at(&addresses.origin)),
    }
}

/// Returns true if the value of `nodes` is a short form. With tables in it, it stays as an unknown key, whose hint
/// shows both forms.
fn has_only_addresses(nodes: &DocumentValue) -> bool {
    match nodes.as_table() {
        Some(regions) => regions
            .0
            .iter()
            .all(|(_, addresses)| matches!(addresses.content, ValueContent::List(_))),
        None => nodes.elements().iter().all(|element| element.as_table().is_none()),
    }
}

/// Returns the `[[pool.node]]` for an address.
fn node_table(pool: &str, region: Option<&str>, address: &DocumentValue) -> DocumentValue {
    let prefix = match region {
        Some(region) => format!("{pool}-{region}"),
        None => pool.to_owned(),
    };
    let id = match address.content.as_text() {
        Some(text) => node_id(&prefix, text),
        None => node_id(&prefix, &address.content.to_string()),
    };

    let mut node = DocumentTable::default();
    node.set("id", ValueContent::Text(id).at(&address.origin));
    node.set("address", address.clone());
    if let Some(region) = region {
        node.set("region", ValueContent::from(region).at(&address.origin));
    }
    ValueContent::Table(node).at(&address.origin)
}

/// Returns the id of a node that has only an address: `web-10.0.1.10-8000`. It must never change, because histories,
/// session cookies and drained nodes are known by it.
fn node_id(pool: &str, address: &str) -> String {
    let place = match (NodeAddress::SETTING.parse)(address) {
        Ok(NodeAddress { host, port: 0, .. }) => host.to_string(),
        Ok(NodeAddress { host, port, .. }) => format!("{host}-{port}"),
        Err(_) => address.to_owned(),
    };
    let whole = format!("{pool}-{}", place.trim_start_matches('/').replace(['[', ']'], ""));
    generated_name(&whole, &whole, false)
}

/// Makes a valid name of a text. If it is too long or `is_ambiguous`, it ends with a hash of `source`.
pub(super) fn generated_name(text: &str, source: &str, is_ambiguous: bool) -> String {
    /// Number of hexadecimal digits that tell names apart which are otherwise equal.
    const HASH_DIGITS: usize = 8;

    let mut name = text
        .to_ascii_lowercase()
        .replace(|c: char| !c.is_ascii_alphanumeric() && !"._".contains(c), "-");
    if name.len() <= ID_BYTES_MAX && !is_ambiguous {
        return name;
    }

    name.truncate(ID_BYTES_MAX - 1 - HASH_DIGITS);
    format!(
        "{name}-{:0HASH_DIGITS$x}",
        xxhash_rust::xxh3::xxh3_64(source.as_bytes()) >> 32
    )
}

/// Returns the `pool` for a route that has only `then.region`, if all of its listeners have the same pool.
fn implied_pool(route: &DocumentTable, listeners: &[ListenerPool]) -> Option<DocumentValue> {
    let then = route.get("then")?.as_table()?;
    let region = then.get("region")?;
    if FinalAction::KEYS.iter().any(|key| then.get(key).is_some()) {
        return None;
    }

    let find_listener = |name: &DocumentValue| {
        let name = name.content.as_text()?;
        listeners.iter().find(|listener| listener.name == name)
    };
    let listener_names = route.get("when").and_then(|when| when.as_table()?.get("listener"));
    let route_listeners: Vec<&ListenerPool> = match listener_names {
        // If one of the names is unknown, no pool is implied.
        Some(names) => names.elements().iter().map(find_listener).collect::<Option<_>>()?,
        None => listeners.iter().filter(|listener| !listener.is_tcp).collect(),
    };

    let first = route_listeners.first()?;
    if route_listeners.iter().any(|listener| listener.pool != first.pool) {
        return None;
    }

    let pool: PoolName = first.pool.parse().ok()?;
    Some(ValueContent::from(pool.as_str()).at(&region.origin))
}

#[cfg(test)]
mod tests {
    use evenkeel_core::settings::ValueOrigin;
    use serde_json::json;

    use super::*;

    #[test]
    fn shared_listeners_imply_a_pool_unless_an_own_key_wins() {
        for (own, expected) in [
            (json!([]), Some("web")),
            (json!([{ "name": "web" }, { "name": "db" }]), Some("web")),
            (json!([{ "name": "web", "pool": "own" }]), Some("own")),
            (json!([{ "name": "other", "pool": "own" }]), None),
        ] {
            let shared = json!([{ "name": "web", "pool": "web" }, { "name": "db", "pool": "db", "protocol": "tcp" }]);
            let route = json!({ "then": { "region": "eu" } });
            let file = json!({ "listener": own, "shared": { "listener": shared }, "route": [route] });
            let mut root = DocumentTable::from_json(file.as_object().unwrap(), &ValueOrigin::Catalog);
            expand(&mut root);

            let routes = root.get("route").unwrap().to_json().unwrap();
            assert_eq!(routes[0]["then"]["pool"].as_str(), expected, "{own}");
        }
    }
}
