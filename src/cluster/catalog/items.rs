//! A catalog as a flat table of named items, in which two catalogs can be compared key by key. Pure.

use std::collections::{BTreeMap, HashMap};
use std::fmt;

use evenkeel_core::model::{Route, SharedKind};
use indexmap::IndexMap;
use serde_json::Value;

use super::json::JsonObject;
use super::resource::ResourceKind;

/// The key under which a node has the name of its pool. No setting has a space in its name.
const POOL_KEY: &str = "in pool";

/// The items of a catalog in the order of its lists, by labels such as `node "web-1"`, `shared.listener "db"` and
/// `acme`. Nodes are items of their own, because they keep their identity in another pool. Equality ignores the order.
#[derive(Default, PartialEq)]
pub struct CatalogItems(pub(super) IndexMap<String, Value>);

/// Something in a catalog that a change can set.
#[derive(Clone, Debug, PartialEq)]
pub enum ItemPlace {
    /// The label of an item, followed by the keys that lead to a value in it.
    Key(Vec<String>),
    /// The order of the routes with these labels.
    Order(String, String),
}

impl fmt::Display for ItemPlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Key(path) if path.len() > 1 => write!(f, "{} {}", path[0], path[1..].join(".")),
            Self::Key(path) => f.write_str(&path.concat()),
            Self::Order(first, second) => write!(f, "the order of {first} and {second}"),
        }
    }
}

impl CatalogItems {
    /// Splits a catalog into its items.
    pub fn new(desired: JsonObject) -> Self {
        let mut items = Self::default();
        let mut counts = HashMap::new();
        for (section, value) in desired {
            items.add_section(&section, value, &mut counts);
        }
        items
    }

    /// `counts` tells how often each label has occurred.
    fn add_section(&mut self, section: &str, value: Value, counts: &mut HashMap<String, usize>) {
        match value {
            Value::Object(shared) if section == "shared" => {
                for (inner, value) in shared {
                    self.add_section(&format!("shared.{inner}"), value, counts);
                }
            }
            Value::Array(list) => {
                for item in list {
                    self.add_item(section, item, counts);
                }
            }
            value => {
                self.0.insert(section.to_owned(), value);
            }
        }
    }

    fn add_item(&mut self, section: &str, mut item: Value, counts: &mut HashMap<String, usize>) {
        let name = item_name(section, &item);
        let mut label = format!("{section} {name}");

        // Duplicates and malformed lists stay, so that the check of the catalog reports them.
        let count = counts.entry(label.clone()).or_default();
        *count += 1;
        if *count > 1 {
            label += &format!(" ({count})");
        }
        let has_nodes = item["node"]
            .as_array()
            .is_some_and(|nodes| nodes.iter().all(Value::is_object));

        let nodes = match &mut item {
            Value::Object(pool) if section == "pool" && has_nodes => pool.remove("node"),
            _ => None,
        };
        self.0.insert(label, item);

        if let Some(Value::Array(nodes)) = nodes {
            for mut node in nodes {
                node[POOL_KEY] = name.clone();
                self.add_item("node", node, counts);
            }
        }
    }

    /// Converts the items back to a catalog, whose lists have the order of `labels`.
    pub fn into_desired(mut self, labels: &[&str]) -> JsonObject {
        for label in labels {
            if let Some(pool) = self.pool_of(label)
                && let Some(Value::Object(mut node)) = self.0.swap_remove(*label)
                && let Some(Value::Object(pool)) = self.0.get_mut(&pool)
            {
                node.remove(POOL_KEY);
                append(pool, "node", node.into());
            }
        }

        let mut desired = JsonObject::new();
        let mut shared = JsonObject::new();
        for label in labels {
            let Some(item) = self.0.swap_remove(*label) else {
                continue;
            };
            let (parent, name) = match label.strip_prefix("shared.") {
                Some(name) => (&mut shared, name),
                None => (&mut desired, *label),
            };
            if let Some((section, _)) = name.split_once(' ') {
                append(parent, section, item);
            } else {
                parent.insert(name.to_owned(), item);
            }
        }

        if !shared.is_empty() {
            desired.entry("shared").or_insert(Value::Object(shared));
        }
        desired
    }

    /// Returns true if there is an item with this label.
    pub fn contains(&self, label: &str) -> bool {
        self.0.contains_key(label)
    }

    /// Returns the value at a path as in [`ItemPlace::Key`].
    pub fn get(&self, path: &[String]) -> Option<&Value> {
        let (label, keys) = path.split_first()?;
        keys.iter().try_fold(self.0.get(label)?, |value, key| value.get(key))
    }

    /// Removes the value at a path as in [`ItemPlace::Key`]. The order of the items may change.
    pub(super) fn remove(&mut self, path: &[String]) -> Option<Value> {
        let (label, keys) = path.split_first()?;
        let Some((last_key, outer_keys)) = keys.split_last() else {
            return self.0.swap_remove(label);
        };

        let item = self.0.get_mut(label)?;
        let table = outer_keys.iter().try_fold(item, |value, key| value.get_mut(key))?;
        table.as_object_mut()?.remove(last_key)
    }

    /// Returns the labels of this catalog, followed by those that only `other` has.
    pub(super) fn labels_of_both<'i>(&'i self, other: &'i Self) -> impl Iterator<Item = &'i String> {
        let further_labels = other.0.keys().filter(|label| !self.contains(label));
        self.0.keys().chain(further_labels)
    }

    /// Returns the paths of the values that differ in `other`.
    pub fn differing_paths(&self, other: &Self) -> Vec<Vec<String>> {
        self.labels_of_both(other)
            .flat_map(|label| differing_paths(vec![label.clone()], self.0.get(label), other.0.get(label)))
            .collect()
    }

    /// Returns the value at a place. That of an order is the list of the two names.
    pub fn value_at(&self, place: &ItemPlace) -> Option<Value> {
        match place {
            ItemPlace::Key(path) => self.get(path).cloned(),
            ItemPlace::Order(first, second) => {
                let routes = self.0.iter().filter(|(label, _)| *label == first || *label == second);
                Some(routes.map(|(_, route)| route["name"].clone()).collect())
            }
        }
    }

    /// Returns the label of the pool of a node, and `None` for other items.
    pub fn pool_of(&self, label: &str) -> Option<String> {
        if !label.starts_with("node ") {
            return None;
        }
        Some(format!("pool {}", self.0.get(label)?.get(POOL_KEY)?))
    }

    /// Returns the first host of the site that an item was made for.
    pub fn site_of(&self, label: &str) -> Option<&str> {
        let pool = self.pool_of(label);
        self.0.get(pool.as_deref().unwrap_or(label))?.get("site")?.as_str()
    }

    /// Returns the priority of a route, and `None` for other items.
    pub fn priority_of(&self, label: &str) -> Option<u64> {
        if !label.starts_with("route ") {
            return None;
        }
        let written = self.0.get(label)?["priority"].as_u64();
        Some(written.unwrap_or(u64::from(Route::PRIORITY_DEFAULT)))
    }

    /// Returns the position of each label.
    pub fn positions(&self) -> HashMap<&str, usize> {
        self.0.keys().map(String::as_str).zip(0..).collect()
    }

    /// Finds two routes with the same priority that `other` has in the opposite order.
    pub fn find_swapped_routes(&self, other: &Self) -> Option<ItemPlace> {
        let positions = other.positions();
        let mut last_by_priority = BTreeMap::new();

        for label in self.0.keys() {
            if let Some(priority) = self.priority_of(label)
                && let Some(&position) = positions.get(label.as_str())
                && let Some((previous, previous_position)) = last_by_priority.insert(priority, (label, position))
                && previous_position > position
            {
                return Some(ItemPlace::Order(previous.clone(), label.clone()));
            }
        }
        None
    }
}

/// Returns the value that tells an item from the others in its list.
fn item_name(section: &str, item: &Value) -> Value {
    if let Some(kind) = ResourceKind::ALL.into_iter().find(|kind| kind.key() == section) {
        return item[kind.id_key()].clone();
    }
    if section == "certificate" {
        let names = &item["names"];
        return names.get(0).unwrap_or(names).clone();
    }

    let shared_section = section.strip_prefix("shared.");
    match SharedKind::ALL
        .into_iter()
        .find(|kind| Some(kind.section()) == shared_section)
    {
        Some(kind) => kind
            .item_name(item[kind.name_key()].as_str().unwrap_or_default())
            .into(),
        None => item["name"].clone(),
    }
}

fn append(parent: &mut JsonObject, key: &str, item: Value) {
    if let Value::Array(list) = parent.entry(key).or_insert(Value::Array(Vec::new())) {
        list.push(item);
    }
}

/// Returns the keys that at least one of two tables has.
pub(super) fn keys_of_both<'t>(one: &'t JsonObject, other: &'t JsonObject) -> impl Iterator<Item = &'t String> {
    one.keys()
        .chain(other.keys().filter(move |key| !one.contains_key(*key)))
}

/// Returns the path of a key in the table at `path`.
pub fn path_to(path: &[String], key: &str) -> Vec<String> {
    let mut longer = path.to_vec();
    longer.push(key.to_owned());
    longer
}

/// Returns the paths at or below `path` at which two values differ.
pub(super) fn differing_paths(path: Vec<String>, one: Option<&Value>, other: Option<&Value>) -> Vec<Vec<String>> {
    match (one, other) {
        _ if one == other => Vec::new(),
        (Some(Value::Object(one)), Some(Value::Object(other))) => keys_of_both(one, other)
            .flat_map(|key| differing_paths(path_to(&path, key), one.get(key), other.get(key)))
            .collect(),
        _ => vec![path],
    }
}
