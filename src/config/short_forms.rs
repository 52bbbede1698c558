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

/// Replaces all short forms in a document.
pub(super) fn expand(root: &mut DocumentTable) {
    root.tables_mut("pool").into_iter().for_each(expand_nodes);
    let to_listener = |table: &mut DocumentTable| {
        let [name, pool, protocol] = ["name", "pool", "protocol"].map(|key| table.text(key).unwrap_or_default());
        ListenerPool {
            name: name.to_owned(),
            pool: pool.to_owned(),
            is_tcp: matches!(protocol, "tcp" | "proxy"),
        }
    };
    let listeners: Vec<_> = root
        .tables_mut("listener")
        .into_iter()
        .take(LISTENERS_MAX)
        .map(to_listener)
        .collect();
    for route in root.tables_mut("route") {
        add_pool_of_listeners(route, &listeners);
    }
}

/// Replaces `nodes = ["10.0.1.10:8000"]` by elements of `node`, before those that the pool has. With regions, the form
/// is `nodes = { eu = ["10.0.1.10:8000"] }`, and the ids have the region too.
fn expand_nodes(pool: &mut DocumentTable) {
    // With tables in it, it stays as an unknown key, whose hint shows both forms.
    let is_short = |(key, value): &(String, DocumentValue)| {
        let has_lists = |regions: &DocumentTable| {
            regions
                .0
                .iter()
                .all(|(_, of)| matches!(of.content, ValueContent::List(_)))
        };
        let has_no_tables = || value.elements().iter().all(|element| element.as_table().is_none());
        key == "nodes" && value.as_table().map_or_else(has_no_tables, has_lists)
    };
    let Some(at) = pool.0.iter().position(is_short) else {
        return;
    };
    let (_, addresses) = pool.0.remove(at);
    let name = pool
        .text("name")
        .filter(|name| name.parse::<PoolName>().is_ok())
        .unwrap_or("pool");
    let to_node = |region: Option<&str>, address: &DocumentValue| {
        let prefix = region.map_or_else(|| name.to_owned(), |region| format!("{name}-{region}"));
        let id = node_id(
            &prefix,
            address.content.as_text().unwrap_or(&address.content.to_string()),
        );
        let keys = [
            ("id", ValueContent::Text(id).at(&address.origin)),
            ("address", address.clone()),
        ];
        let region = region.map(|region| ("region", ValueContent::from(region).at(&address.origin)));
        ValueContent::Table(keys.into_iter().chain(region).collect()).at(&address.origin)
    };
    let nodes: Vec<DocumentValue> = match addresses.as_table() {
        Some(regions) => regions
            .0
            .iter()
            .flat_map(|(region, list)| list.elements().iter().map(|of| to_node(Some(region), of)))
            .collect(),
        None => addresses
            .elements()
            .iter()
            .map(|address| to_node(None, address))
            .collect(),
    };
    match pool.get_mut("node").map(|value| &mut value.content) {
        Some(ValueContent::List(long)) => drop(long.splice(0..0, nodes)),
        // The reader reports its wrong form.
        Some(_) => {}
        None => pool.set("node", ValueContent::List(nodes).at(&addresses.origin)),
    }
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

/// Adds `pool` to a route that has only `then.region`, if all of its listeners have the same pool.
fn add_pool_of_listeners(route: &mut DocumentTable, listeners: &[ListenerPool]) -> Option<()> {
    let then = route.get("then")?.as_table()?;
    let region = then
        .get("region")
        .filter(|_| FinalAction::KEYS.iter().all(|key| then.get(key).is_none()))?;
    let find = |name: &DocumentValue| {
        listeners
            .iter()
            .find(|of| Some(of.name.as_str()) == name.content.as_text())
    };
    let meant: Vec<&ListenerPool> = match route.get("when").and_then(|when| when.as_table()?.get("listener")) {
        Some(names) => names.elements().iter().map(find).collect::<Option<_>>()?,
        None => listeners.iter().filter(|listener| !listener.is_tcp).collect(),
    };
    let pool: PoolName = meant
        .first()
        .filter(|first| meant.iter().all(|of| of.pool == first.pool))?
        .pool
        .parse()
        .ok()?;
    let value = ValueContent::from(pool.as_str()).at(&region.origin);
    route.tables_mut("then").pop()?.set("pool", value);
    Some(())
}
