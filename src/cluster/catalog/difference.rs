//! Comparison of two catalog documents, by resource and by key, with the changes by operators and the cluster that
//! remain in effect on top.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use evenkeel_core::model::{Route, SharedKind};
use evenkeel_core::settings::NOT_SHOWN;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::json::{JsonObject, encode_canonical};
use super::managed::ManagedState;
use super::resource::{ResourceKind, ResourceName, SharedKeyPath, list_resources, list_shared_items};
use super::secret::{hide_resource_secrets, is_secret};

/// Difference between two catalog documents.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema, PartialEq, Serialize)]
pub struct CatalogDiff {
    /// Changed resources, pools first.
    pub changes: Vec<ResourceDiff>,
    /// Changed keys of the document that are not lists of resources, and a changed order of the routes. The keys
    /// of shared settings begin with their item: `shared.listener "db".listen`.
    pub other: Vec<KeyDiff>,
    /// Nodes whose settings remain overridden by an operator or by a move.
    pub overridden: Vec<NodeOverride>,
    /// True if only the order of lists changes, which has no effect.
    pub reordered: bool,
}

/// Kind of change to a resource of the catalog, such as a pool.
#[derive(Clone, Copy, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum DiffOperation {
    /// The resource is new.
    Add,
    /// Keys of the resource change.
    Change,
    /// The resource is removed.
    Remove,
}

/// A resource of the catalog, such as a pool, that differs between two documents.
#[derive(Clone, Debug, Deserialize, JsonSchema, PartialEq, Serialize)]
pub struct ResourceDiff {
    /// Kind of change to the resource: added, changed or removed.
    pub operation: DiffOperation,
    /// Kind and name of the resource.
    #[serde(flatten)]
    pub name: ResourceName,
    /// Pool of the node. `None` for other resources.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pool: Option<String>,
    /// First host of the site that the resource was made for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    /// Changed keys. Empty for a resource that is removed.
    pub keys: Vec<KeyDiff>,
}

/// A key of the catalog whose value differs between two documents. Values that may be secrets are not shown.
#[derive(Clone, Debug, Deserialize, JsonSchema, PartialEq, Serialize)]
pub struct KeyDiff {
    /// Name of the key. For a key of a nested table, its path: `health.path`.
    pub key: String,
    /// Value of the key before the change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub before: Option<Value>,
    /// Value of the key after the change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<Value>,
}

/// A node that an operator drains, or that was moved. The new document does not change that.
#[derive(Clone, Debug, Deserialize, JsonSchema, PartialEq, Serialize)]
pub struct NodeOverride {
    /// ID of the drained or moved node.
    pub node: String,
    /// Administrative state that an operator set: `draining`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub admin: Option<String>,
    /// Address that the node was moved to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved: Option<String>,
    /// Operator who set the state. Empty for a node that was only moved.
    pub by: String,
}

/// Key for the health checks of a pool: a table, or a list of tables.
const CHECKS: &str = "health";

/// Compares two catalog documents.
pub fn compare_documents(before: &JsonObject, after: &JsonObject, managed: &ManagedState) -> CatalogDiff {
    let pool_sites: BTreeMap<&str, String> = [before, after]
        .into_iter()
        .flat_map(|document| list_resources(document, ResourceKind::Pool))
        .filter_map(|(id, _, pool)| Some((id, own_site(pool)?)))
        .collect();
    let mut changes = Vec::new();
    for kind in ResourceKind::ALL {
        changes.extend(compare_resources(before, after, kind, &pool_sites));
    }

    let mut other = compare_non_resource_keys(before, after);
    other.extend(compare_route_order(before, after));

    let reordered = changes.is_empty() && other.is_empty() && encode_canonical(before) != encode_canonical(after);
    CatalogDiff {
        changes,
        other,
        overridden: list_overrides(after, managed),
        reordered,
    }
}

/// Compares the resources of one kind. Removed ones come last. `pool_sites` has the site of each pool that has one.
fn compare_resources(
    before: &JsonObject,
    after: &JsonObject,
    kind: ResourceKind,
    pool_sites: &BTreeMap<&str, String>,
) -> Vec<ResourceDiff> {
    let old = resources_by_id(before, kind);
    let new = resources_by_id(after, kind);
    let describe = |operation, id: &str, resource: &ListedResource<'_>, keys| ResourceDiff {
        operation,
        name: ResourceName {
            kind,
            id: id.to_owned(),
        },
        pool: resource.pool.map(str::to_owned),
        site: own_site(resource.content).or_else(|| pool_sites.get(resource.pool?).cloned()),
        keys,
    };

    let mut changes = Vec::new();
    for (id, resource) in &new {
        let Some(previous) = old.get(id) else {
            let keys = compare_keys(&JsonObject::new(), resource.content, Some(kind));
            changes.push(describe(DiffOperation::Add, id, resource, keys));
            continue;
        };

        let mut keys = compare_keys(previous.content, resource.content, Some(kind));
        if previous.pool != resource.pool {
            let pool_change = KeyDiff {
                key: "pool".to_owned(),
                before: previous.pool.map(Value::from),
                after: resource.pool.map(Value::from),
            };
            keys.insert(0, pool_change);
        }
        if !keys.is_empty() {
            changes.push(describe(DiffOperation::Change, id, resource, keys));
        }
    }

    for (id, resource) in &old {
        if !new.contains_key(id) {
            changes.push(describe(DiffOperation::Remove, id, resource, Vec::new()));
        }
    }
    changes
}

/// A resource in a catalog document.
struct ListedResource<'d> {
    /// Pool of the node. `None` for other resources.
    pool: Option<&'d str>,
    content: &'d JsonObject,
}

fn resources_by_id(document: &JsonObject, kind: ResourceKind) -> BTreeMap<&str, ListedResource<'_>> {
    list_resources(document, kind)
        .into_iter()
        .map(|(id, pool, content)| (id, ListedResource { pool, content }))
        .collect()
}

/// Returns the site that a resource names itself.
fn own_site(resource: &JsonObject) -> Option<String> {
    Some(resource.get("site")?.as_str()?.to_owned())
}

/// Returns the nodes of a document that are drained or moved.
fn list_overrides(document: &JsonObject, managed: &ManagedState) -> Vec<NodeOverride> {
    let nodes = resources_by_id(document, ResourceKind::Node);

    let mut overrides = Vec::new();
    for (id, node) in &managed.nodes {
        let is_overridden = node.admin.is_some() || node.moved.is_some();
        if is_overridden && nodes.contains_key(id.as_str()) {
            overrides.push(NodeOverride {
                node: id.to_string(),
                admin: node.admin.clone(),
                moved: node.moved.as_ref().map(|moved| moved.address.clone()),
                by: node.by.clone(),
            });
        }
    }
    overrides
}

/// Compares the keys of two catalog documents that are not lists of resources, such as `failover`.
fn compare_non_resource_keys(before: &JsonObject, after: &JsonObject) -> Vec<KeyDiff> {
    compare_keys(&without_resources(before), &without_resources(after), None)
}

/// Returns a document without its lists of resources, and with one key for each certificate and shared item.
fn without_resources(document: &JsonObject) -> JsonObject {
    let mut rest = JsonObject::new();
    for (key, value) in document {
        let lists_resources = ResourceKind::ALL.iter().any(|kind| key == kind.key());
        if !lists_resources && key != "certificate" && key != "shared" {
            rest.insert(key.clone(), value.clone());
        }
    }

    // Certificates have no id. Each is compared with the one that has the same first name.
    if let Some(Value::Array(certificates)) = document.get("certificate") {
        for certificate in certificates {
            rest.insert(format!("certificate {}", certificate["names"][0]), certificate.clone());
        }
    }

    for kind in SharedKind::ALL {
        for (label, item) in list_shared_items(document, kind) {
            rest.insert(label, item.clone());
        }
    }
    // A later version may share further sections.
    if let Some(Value::Object(shared)) = document.get("shared") {
        for (key, value) in shared {
            if SharedKind::ALL.iter().all(|kind| key != kind.section()) {
                rest.insert(format!("shared.{key}"), value.clone());
            }
        }
    }
    rest
}

/// Compares the order of the routes that are in both documents: the first matching route decides where a request goes.
/// Returns the part of the list in which the order differs.
fn compare_route_order(before: &JsonObject, after: &JsonObject) -> Option<KeyDiff> {
    let mut old = route_names_in_order(before);
    let mut new = route_names_in_order(after);
    let old_names: BTreeSet<&str> = old.iter().copied().collect();
    let new_names: BTreeSet<&str> = new.iter().copied().collect();
    old.retain(|name| new_names.contains(name));
    new.retain(|name| old_names.contains(name));

    // Leave out the common prefix and suffix: a, b, c, d against a, c, b, d is shown as b, c against c, b.
    let prefix_len = old.iter().zip(&new).position(|(old, new)| old != new)?;
    let suffix_len = old[prefix_len..]
        .iter()
        .rev()
        .zip(new[prefix_len..].iter().rev())
        .take_while(|(old, new)| old == new)
        .count();

    let differing_part = |names: &[&str]| Some(Value::from(&names[prefix_len..names.len() - suffix_len]));
    Some(KeyDiff {
        key: "order of routes".to_owned(),
        before: differing_part(&old),
        after: differing_part(&new),
    })
}

/// Returns the names of all routes in the order in which requests are compared with them.
fn route_names_in_order(document: &JsonObject) -> Vec<&str> {
    let mut routes = list_resources(document, ResourceKind::Route);
    routes.sort_by_key(|(_, _, route)| {
        route
            .get("priority")
            .and_then(Value::as_u64)
            .unwrap_or(Route::PRIORITY_DEFAULT.into())
    });
    routes.into_iter().map(|(name, ..)| name).collect()
}

/// Returns the keys whose values differ, sorted by path. The values of secrets are hidden.
fn compare_keys(before: &JsonObject, after: &JsonObject, kind: Option<ResourceKind>) -> Vec<KeyDiff> {
    let mut old = BTreeMap::new();
    let mut new = BTreeMap::new();
    collect_key_paths(before, "", kind, &mut old);
    collect_key_paths(after, "", kind, &mut new);

    let mut keys: Vec<&String> = old.keys().chain(new.keys()).collect();
    keys.sort_unstable();
    keys.dedup();

    keys.retain(|key| old.get(*key) != new.get(*key));
    if keys.is_empty() {
        return Vec::new();
    }

    let [mut shown_before, mut shown_after] = [before, after].map(|object| collect_shown_values(object, kind));
    keys.into_iter()
        .map(|key| KeyDiff {
            key: key.clone(),
            before: shown_before.remove(key),
            after: shown_after.remove(key),
        })
        .collect()
}

/// Returns the values of a resource by their paths, with its secrets hidden.
fn collect_shown_values(object: &JsonObject, kind: Option<ResourceKind>) -> BTreeMap<String, Value> {
    // In a route, the path of a value does not tell whether it is a secret.
    let mut shown = Cow::Borrowed(object);
    if kind == Some(ResourceKind::Route) {
        hide_resource_secrets(ResourceKind::Route, shown.to_mut());
    }

    let mut values = BTreeMap::new();
    collect_key_paths(&shown, "", kind, &mut values);
    let redact = |(key, value): (String, &Value)| {
        let value = if is_secret(&key) {
            Value::from(NOT_SHOWN)
        } else {
            value.clone()
        };
        (key, value)
    };
    values.into_iter().map(redact).collect()
}

/// Collects the keys of a resource with their paths, including those of nested tables. The name of the resource and
/// the nodes of a pool are left out.
fn collect_key_paths<'d>(
    object: &'d JsonObject,
    path_prefix: &str,
    kind: Option<ResourceKind>,
    out: &mut BTreeMap<String, &'d Value>,
) {
    for (key, value) in object {
        let path = if path_prefix.is_empty() {
            key.clone()
        } else {
            format!("{path_prefix}.{key}")
        };
        let is_name = path_prefix.is_empty() && kind.is_some_and(|kind| key == kind.id_key());
        let is_nodes = path_prefix.is_empty() && kind == Some(ResourceKind::Pool) && key == ResourceKind::Node.key();
        if is_name || is_nodes {
            continue;
        }

        collect_value_paths(value, path, kind, out);
    }
}

/// Collects a value under `path`. A table or a list of health checks is split up, as in `health[1].interval`.
fn collect_value_paths<'d>(
    value: &'d Value,
    path: String,
    kind: Option<ResourceKind>,
    out: &mut BTreeMap<String, &'d Value>,
) {
    match value {
        Value::Object(table) if !table.is_empty() => collect_key_paths(table, &path, kind, out),
        // As a single value, the list would be shown with the secrets in its checks.
        Value::Array(checks) if path == CHECKS => {
            for (index, check) in checks.iter().enumerate() {
                collect_value_paths(check, format!("{path}[{}]", index + 1), kind, out);
            }
        }
        _ => {
            out.insert(path, value);
        }
    }
}

impl CatalogDiff {
    /// Returns true if the two documents are the same.
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty() && self.other.is_empty() && !self.reordered
    }

    /// Returns the number of resources, certificates and shared items that are added, changed and removed. Other
    /// changed keys count as changes.
    pub fn count_added_changed_removed(&self) -> (usize, usize, usize) {
        let count = |wanted: DiffOperation| {
            let resources = self.changes.iter().filter(|change| change.operation == wanted);
            let others = self.other_changes().filter(|(operation, _)| *operation == wanted);
            resources.count() + others.count()
        };
        (
            count(DiffOperation::Add),
            count(DiffOperation::Change),
            count(DiffOperation::Remove),
        )
    }

    /// Returns the changes in [`Self::other`]: the keys of a certificate or shared item together, and each other key
    /// alone.
    pub fn other_changes(&self) -> impl Iterator<Item = (DiffOperation, &[KeyDiff])> {
        let is_same = |one: &KeyDiff, next: &KeyDiff| one.owner().is_some() && one.owner() == next.owner();
        self.other.chunk_by(is_same).map(|keys| {
            let operation = match keys.iter().find(|diff| diff.identifies_owner()) {
                Some(KeyDiff { before: None, .. }) => DiffOperation::Add,
                Some(KeyDiff { after: None, .. }) => DiffOperation::Remove,
                _ => DiffOperation::Change,
            };
            (operation, keys)
        })
    }
}

impl KeyDiff {
    /// Returns the shared item to which the key belongs: `shared.listener "db"`.
    pub fn shared_item(&self) -> Option<&str> {
        Some(SharedKeyPath::parse(&self.key)?.item)
    }

    /// Returns the name of the key without its shared item.
    pub fn short_key(&self) -> &str {
        SharedKeyPath::parse(&self.key).map_or(self.key.as_str(), |path| path.key)
    }

    /// Returns the shared item or certificate to which the key belongs.
    fn owner(&self) -> Option<&str> {
        self.shared_item().or_else(|| self.certificate())
    }

    /// Returns true for the key that comes and goes only with its shared item or certificate.
    fn identifies_owner(&self) -> bool {
        match SharedKeyPath::parse(&self.key) {
            Some(path) => path.key == path.kind.name_key(),
            None => self.certificate().is_some() && self.key.ends_with(".names"),
        }
    }

    /// Returns the certificate to which the key belongs: `certificate "shop.example.com"`.
    fn certificate(&self) -> Option<&str> {
        Some(self.key.rsplit_once('.')?.0).filter(|section| section.starts_with("certificate "))
    }
}

impl DiffOperation {
    fn sign(self) -> char {
        match self {
            Self::Add => '+',
            Self::Change => '~',
            Self::Remove => '-',
        }
    }
}

impl ResourceDiff {
    fn write(&self, f: &mut impl fmt::Write, indent: &str) -> fmt::Result {
        write!(f, "{indent}{} {}", self.operation.sign(), self.name)?;
        match &self.pool {
            Some(pool) if self.site.is_none() => writeln!(f, " of pool {pool:?}")?,
            _ => writeln!(f)?,
        }

        for diff in &self.keys {
            // Nobody has written these keys.
            let is_generated =
                self.site.is_some() && diff.before.is_none() && ["site", "priority"].contains(&diff.key.as_str());
            if !is_generated {
                writeln!(f, "{indent}    {diff}")?;
            }
        }
        Ok(())
    }
}

/// Writes the changes of a shared item like those of a resource.
fn write_shared_item(f: &mut impl fmt::Write, item: &str, operation: DiffOperation, keys: &[KeyDiff]) -> fmt::Result {
    writeln!(f, "{} {item}", operation.sign())?;
    if operation == DiffOperation::Remove {
        return Ok(());
    }

    for diff in keys.iter().filter(|diff| diff.short_key() != "name") {
        writeln!(f, "    {diff}")?;
    }
    Ok(())
}

impl fmt::Display for KeyDiff {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { before, after, .. } = self;
        let key = self.short_key();
        let [before, after] = [before, after].map(|value| value.as_ref().map(escape_control_characters));
        match (before, after) {
            (Some(before), Some(after)) => write!(f, "{key}: {before} -> {after}"),
            (None, Some(after)) => write!(f, "{key}: {after}"),
            (Some(before), None) => write!(f, "{key}: {before} -> (not set)"),
            (None, None) => f.write_str(key),
        }
    }
}

/// Formats a value as JSON, and also escapes the control characters that JSON allows. In a terminal, they could hide
/// parts of a difference.
fn escape_control_characters(value: &Value) -> String {
    let mut text = String::new();
    for c in value.to_string().chars() {
        match c {
            c if c.is_control() => text += &format!("\\u{:04x}", u32::from(c)),
            c => text.push(c),
        }
    }
    text
}

impl fmt::Display for CatalogDiff {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write_with_places(f, |_| String::new())
    }
}

impl CatalogDiff {
    /// Writes one line for each changed resource and key. The changes of a site are indented below a heading, which
    /// has the name of the site and the text that `place` returns for that name.
    pub fn write_with_places(&self, f: &mut impl fmt::Write, place: impl Fn(&str) -> String) -> fmt::Result {
        let mut changes: Vec<&ResourceDiff> = self.changes.iter().collect();
        changes.sort_by_key(|change| &change.site);
        for site_changes in changes.chunk_by(|one, next| one.site == next.site) {
            let site = site_changes[0].site.as_deref();
            if let Some(site) = site {
                writeln!(f, "site {site:?}{}:", place(site))?;
            }
            let indent = if site.is_some() { "  " } else { "" };
            for change in site_changes {
                change.write(f, indent)?;
            }
        }

        for (operation, keys) in self.other_changes() {
            if let Some(item) = keys[0].shared_item() {
                write_shared_item(f, item, operation, keys)?;
                continue;
            }

            for diff in keys {
                // The key `site` is left out if a whole certificate is added or removed.
                let is_shown = operation == DiffOperation::Change || !diff.key.ends_with(".site");
                if is_shown {
                    writeln!(f, "{} {diff}", operation.sign())?;
                }
            }
        }
        if self.reordered {
            writeln!(f, "~ only the order of lists, which has no effect")?;
        }

        self.write_overrides(f)
    }

    /// Writes a warning for each node whose state or move overrides the new catalog.
    fn write_overrides(&self, f: &mut impl fmt::Write) -> fmt::Result {
        for NodeOverride { node, admin, moved, by } in &self.overridden {
            let by = if by.is_empty() { "an operator" } else { by };
            if let Some(admin) = admin {
                writeln!(f, "! node {node:?} is {admin}, set by {by}; this does not change")?;
            }
            if let Some(moved) = moved {
                writeln!(
                    f,
                    "! node {node:?} was moved to {moved}; this does not change until its server or address is edited"
                )?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::json::parse_object;
    use super::super::managed::ManagedNode;
    use super::*;

    fn object(text: &str) -> JsonObject {
        parse_object(text.as_bytes()).unwrap()
    }

    const BEFORE: &str = r#"{"pool":[{"name":"web","health":{"type":"tcp","send":"secret"},"node":[
        {"id":"web-1","address":"a:1","weight":3},{"id":"web-2","address":"b:1"}]},{"name":"db"}]}"#;

    #[test]
    fn only_changed_resources_and_keys_are_listed() {
        let after = r#"{"pool":[{"name":"web","health":{"type":"tcp","send":"other"},"strategy":"p2c","node":[
            {"id":"web-1","address":"a:1"},{"id":"web-3","address":"c:1"}]},{"name":"db","node":[
            {"id":"web-2","address":"b:1"}]}]}"#;
        let difference = compare_documents(&object(BEFORE), &object(after), &ManagedState::default());
        assert_eq!(
            difference.to_string(),
            r#"~ pool "web"
    health.send: "(not shown)" -> "(not shown)"
    strategy: "p2c"
~ node "web-1" of pool "web"
    weight: 3 -> (not set)
~ node "web-2" of pool "db"
    pool: "web" -> "db"
+ node "web-3" of pool "web"
    address: "c:1"
"#
        );
        assert_eq!(difference.count_added_changed_removed(), (1, 3, 0));
    }

    #[test]
    fn passwords_in_a_list_of_checks_are_not_shown() {
        let catalog = |password: &str| {
            let checks =
                format!(r#"[{{"type":"tcp"}},{{"type":"mqtt","password":"{password}","user":"{password}-u"}}]"#);
            object(&format!(r#"{{"pool":[{{"name":"web","health":{checks}}}]}}"#))
        };
        let text = compare_documents(&catalog("a"), &catalog("b"), &ManagedState::default()).to_string();
        let expected = "~ pool \"web\"\n    health[2].password: \"(not shown)\" -> \"(not shown)\"\n    \
                        health[2].user: \"a-u\" -> \"b-u\"\n";
        assert_eq!(text, expected);
    }

    #[test]
    fn certificates_are_added_changed_and_removed_as_a_whole() {
        let before = object(r#"{"certificate":[{"names":["b.example"]},{"names":["c.example"]}]}"#);
        let after = object(
            r#"{"certificate":[{"names":["a.example"],"challenge":"dns"},{"names":["b.example"],"challenge":"dns"}]}"#,
        );
        let difference = compare_documents(&before, &after, &ManagedState::default());
        let signs: String = difference.to_string().lines().map(|line| &line[..1]).collect();
        assert_eq!(
            (signs.as_str(), difference.count_added_changed_removed()),
            ("++~-", (1, 1, 1))
        );
    }

    #[test]
    fn control_characters_cannot_hide_a_part_of_a_difference() {
        let after = object(r#"{"route":[{"name":"x","then":{"body":"a\u009b8m\u001bb\u007f"}}]}"#);
        let text = compare_documents(&object("{}"), &after, &ManagedState::default()).to_string();
        assert_eq!(text, "+ route \"x\"\n    then.body: \"a\\u009b8m\\u001bb\\u007f\"\n");
    }

    #[test]
    fn a_removed_pool_is_listed_with_its_nodes() {
        let text = compare_documents(
            &object(BEFORE),
            &object(r#"{"pool":[{"name":"db"}]}"#),
            &ManagedState::default(),
        )
        .to_string();
        assert_eq!(
            text,
            "- pool \"web\"\n- node \"web-1\" of pool \"web\"\n- node \"web-2\" of pool \"web\"\n"
        );
    }

    #[test]
    fn states_set_by_operators_are_listed() {
        let mut managed = ManagedState::default();
        let drain = ManagedNode {
            admin: Some("draining".to_owned()),
            by: "alice".to_owned(),
            ..ManagedNode::default()
        };
        managed.nodes.insert("web-1".parse().unwrap(), drain);
        let before = object(BEFORE);
        let difference = compare_documents(&before, &before, &managed);
        assert!(difference.is_empty());
        assert_eq!(
            difference.to_string(),
            "! node \"web-1\" is draining, set by alice; this does not change\n"
        );
    }

    #[test]
    fn changed_policies_count_as_changes() {
        let (before, after) = (r#"{"failover":{"enabled":true}}"#, r#"{"failover":{"enabled":false}}"#);
        let difference = compare_documents(&object(before), &object(after), &ManagedState::default());
        assert_eq!(difference.to_string(), "~ failover.enabled: true -> false\n");
        assert_eq!(difference.count_added_changed_removed(), (0, 1, 0));
    }

    #[test]
    fn a_changed_order_of_routes_is_shown() {
        let catalog = |names: &[&str]| {
            let routes: Vec<String> = names.iter().map(|name| format!(r#"{{"name":"{name}"}}"#)).collect();
            object(&format!(r#"{{"route":[{}]}}"#, routes.join(",")))
        };
        let compare = |before: &[&str], after: &[&str]| {
            compare_documents(&catalog(before), &catalog(after), &ManagedState::default())
        };
        let difference = compare(&["admin", "app", "login", "site"], &["admin", "login", "app", "site"]);
        assert!(!difference.is_empty() && !difference.reordered);
        assert_eq!(
            difference.to_string(),
            "~ order of routes: [\"app\",\"login\"] -> [\"login\",\"app\"]\n"
        );
        // Routes that are added or removed do not change the order of the others, and `priority` comes first.
        let difference = compare(&["app", "old", "site"], &["new", "app", "site"]);
        assert_eq!(difference.to_string(), "+ route \"new\"\n- route \"old\"\n");
        let before = object(r#"{"route":[{"name":"app"},{"name":"login","priority":1}]}"#);
        let after = object(r#"{"route":[{"name":"login","priority":1},{"name":"app"}]}"#);
        assert!(compare_documents(&before, &after, &ManagedState::default()).reordered);
    }

    #[test]
    fn a_different_order_changes_no_resource() {
        let after = r#"{"pool":[{"name":"db"},{"name":"web","health":{"send":"secret","type":"tcp"},"node":[
            {"id":"web-2","address":"b:1"},{"weight":3,"id":"web-1","address":"a:1"}]}]}"#;
        let difference = compare_documents(&object(BEFORE), &object(after), &ManagedState::default());
        assert!(difference.reordered && difference.changes.is_empty());
        let same = compare_documents(&object(BEFORE), &object(BEFORE), &ManagedState::default());
        assert!(same.is_empty() && same.to_string().is_empty());
    }

    #[test]
    fn shared_items_are_compared_key_by_key_without_their_secrets() {
        let before = r#"{"shared":{"address":[{"address":"192.0.2.10/24"}],"listener":[{"name":"same"}],"webhook":[
            {"name":"old","url":"secret"},{"name":"o.p","url":"secret-1"}]}}"#;
        let after = r#"{"shared":{"address":[{"address":"192.0.2.10/25"}],"listener":[{"name":"db","pool":"db"},
            {"name":"same"}],"webhook":[{"name":"o.p","url":"secret-2","headers":{"name":"secret"}}]}}"#;
        let difference = compare_documents(&object(before), &object(after), &ManagedState::default());
        assert_eq!(
            difference.to_string(),
            r#"~ shared.address "192.0.2.10"
    address: "192.0.2.10/24" -> "192.0.2.10/25"
+ shared.listener "db"
    pool: "db"
~ shared.webhook "o.p"
    headers.name: "(not shown)"
    url: "(not shown)" -> "(not shown)"
- shared.webhook "old"
"#
        );
        assert_eq!(difference.count_added_changed_removed(), (1, 2, 1));
        assert!(!serde_json::to_string(&difference).unwrap().contains("secret"));
        // The command of version 0.2 cannot read further kinds of resources.
        assert!(difference.changes.is_empty());
    }
}
