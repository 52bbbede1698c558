//! Environment variables of the systems that Evenkeel replaces.

use evenkeel_core::model::{CatalogParts, NodeAddress, Pool, RegionName};
use evenkeel_core::settings::{
    DocumentError, DocumentReader, DocumentTable, DocumentValue, ValueContent, ValueOrigin, shorten,
};
use serde_json::{Value, json};

use super::overrides::variable_fault;
use super::sources::Environment;

/// The variable that creates a pool with one node for each region.
const REGIONAL_ENDPOINTS: &str = "REGIONAL_ENDPOINTS";
const BALANCER_ENABLED: &str = "LOAD_BALANCER_ENABLED";
/// The variables with the strategy that selects a node, and with the one that selects a region. They are from two
/// systems, and users confuse them.
const NODE_STRATEGY: &str = "LOAD_BALANCER_STRATEGY";
const REGION_STRATEGY: &str = "LOAD_BALANCING_STRATEGY";

/// The variables that set a key in all sections of one kind, each with that section and key.
pub(super) const VARIABLES: [(&str, &str, &str); 9] = [
    (NODE_STRATEGY, "pool", "strategy"),
    (REGION_STRATEGY, "pool", "region_strategy"),
    ("HEALTH_CHECK_INTERVAL", "pool.health", "interval"),
    ("FAILOVER_THRESHOLD", "pool.health", "fall"),
    ("FAILOVER_ENABLED", "failover", "enabled"),
    ("AUTO_SCALE_ENABLED", "pool.scaling", "enabled"),
    ("MAX_NODES_PER_COUNTRY", "pool.scaling", "max_nodes"),
    ("SCALE_UP_THRESHOLD", "pool.scaling.connections", "up"),
    ("SCALE_DOWN_THRESHOLD", "pool.scaling.connections", "down"),
];

pub(super) fn variable_names() -> impl Iterator<Item = &'static str> {
    VARIABLES
        .into_iter()
        .map(|(name, ..)| name)
        .chain([REGIONAL_ENDPOINTS, BALANCER_ENABLED])
}

/// Returns the value of a variable. A comment after the value is removed: `.env` files have some
/// (`SCALE_UP_THRESHOLD=50 # connections per node`), and systemd and Docker pass them on with the value.
fn read_text<'e>(environment: &'e Environment, name: &str) -> Option<&'e str> {
    let text = environment.get(name)?;
    let comment_start = text
        .match_indices('#')
        .map(|(index, _)| index)
        .find(|&index| text[..index].ends_with(char::is_whitespace));
    let end = comment_start.unwrap_or(text.len());
    Some(text[..end].trim()).filter(|text| !text.is_empty())
}

/// Changes the document `root` as the variables say.
pub(super) fn apply(reader: &mut DocumentReader, root: &mut DocumentTable, environment: &Environment) {
    if let Some(text) = read_text(environment, BALANCER_ENABLED)
        && !text.eq_ignore_ascii_case("true")
    {
        let fault = variable_fault(BALANCER_ENABLED, "load balancing cannot be disabled").with_found(shorten(text));
        let hint = "remove the variable; to send no traffic to a node, drain it";
        reader.faults.push(fault.with_allowed("true").with_hint(hint));
    }

    if let Some(text) = read_text(environment, REGIONAL_ENDPOINTS) {
        add_regional_endpoints(reader, root, text);
    }

    for (name, section, key) in VARIABLES {
        let Some(text) = read_text(environment, name) else {
            continue;
        };
        apply_variable(reader, root, name, section, key, text);
    }
}

/// Sets `key` in every `section` of `root` to `text`, the value of the variable `name`. Reports an invalid value.
fn apply_variable(
    reader: &mut DocumentReader,
    root: &mut DocumentTable,
    name: &str,
    section: &str,
    key: &str,
    text: &str,
) {
    let value = match parse_variable(name, section, key, text) {
        Ok(value) => value,
        Err(errors) => {
            for fault in errors.faults {
                reader.faults.push(fault);
            }
            return;
        }
    };

    let origin = value.origin.clone();
    let tables = find_sections(root, section, &origin);
    if tables.is_empty() && section.starts_with("pool.scaling") {
        let message = "it has no effect, because no pool is scaled; add `scaling` with a driver to a pool";
        reader.warn_at(origin, name, message);
    }

    // A health check with type = "none" has no keys such as `interval`.
    for table in tables.into_iter().filter(|table| table.text("type") != Some("none")) {
        table.set(key, value.clone());
    }
}

/// Returns a catalog that allows every value of the keys in [`VARIABLES`].
fn permissive_catalog() -> DocumentTable {
    let scaling = json!({"driver": "any", "min_nodes": 0, "connections": {"up": 1e9, "down": 0}});
    let pools = ValueContent::from_json(&json!([{"name": "any", "scaling": scaling}]), &ValueOrigin::Default);
    [("pool", pools.at(&ValueOrigin::Default))].into_iter().collect()
}

/// Parses `text`, the value of the variable `name`, by the rules for `key` in `section`. To apply these rules, it
/// writes the value into a dummy catalog and reads that catalog.
fn parse_variable(name: &str, section: &str, key: &str, text: &str) -> Result<DocumentValue, DocumentError> {
    // These variables come from other load balancers, which accept `True` for `true`, and `30` for `30s`.
    let word = match text.parse::<u64>() {
        Ok(seconds) if key == "interval" => format!("{seconds}s"),
        _ => text.to_lowercase(),
    };

    let origin = ValueOrigin::Environment { name: name.to_owned() };
    let mut dummy_catalog = permissive_catalog();
    for table in find_sections(&mut dummy_catalog, section, &ValueOrigin::Default) {
        table.set(key, ValueContent::Word(word.clone()).at(&origin));
    }
    let mut reader = DocumentReader::for_file(None, &[]);
    reader.read(&dummy_catalog, ValueOrigin::Default, CatalogParts::read);

    // `reader.settings` has each accepted value as TOML text. For these keys, that text is also valid JSON.
    let accepted = reader.settings.iter().find(|setting| setting.origin == origin);
    if let Some(value) = accepted.and_then(|setting| serde_json::from_str(&setting.value).ok()) {
        return Ok(ValueContent::from_json(&value, &origin).at(&origin));
    }

    // The value is invalid. The errors have to name the variable instead of the key.
    for fault in &mut reader.faults.faults {
        fault.key = name.to_owned();
        fault.found = Some(shorten(text));
        if fault.hint.is_none() && [NODE_STRATEGY, REGION_STRATEGY].contains(&name) {
            fault.hint = Some(format!(
                "{NODE_STRATEGY} selects a node, and {REGION_STRATEGY} a region"
            ));
        }
    }
    Err(reader.faults)
}

/// Returns all sections with this name. Missing ones are created, except for pools and their `scaling`.
fn find_sections<'d>(root: &'d mut DocumentTable, name: &str, origin: &ValueOrigin) -> Vec<&'d mut DocumentTable> {
    name.split('.').fold(vec![root], |tables, key| {
        let enter = |table: &'d mut DocumentTable| match key {
            "pool" | "scaling" => table.tables_mut(key),
            _ => table.tables_at(&[key], origin),
        };
        tables.into_iter().flat_map(enter).collect()
    })
}

/// Adds the pool `regions`, and a listener for it if the file has none. `text` has one node for each region:
/// `us-east:https://us.example.com` becomes node `us-east-1`.
fn add_regional_endpoints(reader: &mut DocumentReader, root: &mut DocumentTable, text: &str) {
    let nodes = read_regional_nodes(reader, text);
    let origin = ValueOrigin::Environment {
        name: REGIONAL_ENDPOINTS.to_owned(),
    };

    if let Some(pools) = find_or_create_list(root, "pool", &origin) {
        let pool = json!({"name": "regions", "host": "node", "node": nodes});
        pools.push(ValueContent::from_json(&pool, &origin).at(&origin));
    }

    if let Some(listeners) = find_or_create_list(root, "listener", &origin)
        && listeners.is_empty()
    {
        let listener = json!({"name": "regions", "listen": "127.0.0.1:8000", "pool": "regions"});
        listeners.push(ValueContent::from_json(&listener, &origin).at(&origin));
    }
}

/// Returns the valid nodes in the value of [`REGIONAL_ENDPOINTS`], and reports the others.
fn read_regional_nodes(reader: &mut DocumentReader, text: &str) -> Vec<Value> {
    let mut parts: Vec<&str> = text.split(',').map(str::trim).filter(|part| !part.is_empty()).collect();
    // A value with nothing but commas is reported as a whole.
    if parts.is_empty() {
        parts.push(text);
    }

    let mut nodes = Vec::new();
    for part in parts {
        match parse_regional_node(part, &nodes) {
            Ok(node) => nodes.push(node),
            Err(why) => {
                let allowed = "region:address, separated by commas: us-east:https://us.example.com,eu-west:10.0.0.7:80";
                let fault = variable_fault(REGIONAL_ENDPOINTS, why).with_found(shorten(part));
                reader.faults.push(fault.with_allowed(allowed));
            }
        }
    }
    nodes
}

/// Returns the list under a key; `None` if the key has a value of another type.
pub(super) fn find_or_create_list<'d>(
    root: &'d mut DocumentTable,
    key: &str,
    origin: &ValueOrigin,
) -> Option<&'d mut Vec<DocumentValue>> {
    if root.get(key).is_none() {
        root.set(key, ValueContent::List(Vec::new()).at(origin));
    }

    match &mut root.get_mut(key)?.content {
        ValueContent::List(list) => Some(list),
        _ => None,
    }
}

/// Parses the node of a region, which must not have one of the `earlier` ones.
fn parse_regional_node(part: &str, earlier: &[Value]) -> Result<Value, String> {
    let parts = part.split_once(':').filter(|(_, address)| !address.starts_with("//"));
    let (region, address) = parts.ok_or("it is not a region and an address with a colon between them")?;
    let region: RegionName = region.trim().parse().map_err(|error| format!("the region: {error}"))?;
    let address: NodeAddress = address
        .trim()
        .parse()
        .map_err(|error| format!("the address: {error}"))?;

    if earlier.iter().any(|node| node["region"] == region.as_str()) {
        return Err("it contains this region twice".to_owned());
    }
    Ok(json!({"id": format!("{region}-1"), "address": address, "region": region}))
}

/// Warns if one of the variables for strategies has no effect, because the other one was probably meant.
pub(super) fn warn_of_confused_strategies(reader: &mut DocumentReader, pools: &[Pool], environment: &Environment) {
    let is_set = |name: &str| read_text(environment, name).is_some();
    let may_span_regions = pools
        .iter()
        .any(|pool| pool.scaling.is_some() || pool.nodes.iter().any(|node| node.region != pool.nodes[0].region));
    let mut warn = |name: &str, message: String| {
        reader.warn_at(ValueOrigin::Environment { name: name.to_owned() }, name, message);
    };

    if is_set(REGION_STRATEGY) {
        let has_no_region_to_select = !may_span_regions && !pools.is_empty();
        if has_no_region_to_select {
            let cause = "it has no effect: it selects a region, and no pool has nodes in several";
            warn(
                REGION_STRATEGY,
                format!("{cause}; to select a node, set {NODE_STRATEGY}"),
            );
        }
    } else if is_set(NODE_STRATEGY) {
        let has_only_regional_endpoints = is_set(REGIONAL_ENDPOINTS) && pools.len() == 1;
        if may_span_regions && has_only_regional_endpoints {
            let cause = format!("it selects a node in a region, and {REGIONAL_ENDPOINTS} has one for each region");
            warn(
                NODE_STRATEGY,
                format!("{cause}; to select a region, set {REGION_STRATEGY}"),
            );
        }
    }
}
