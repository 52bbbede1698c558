//! Merges the changes of an edit into the catalog in use, item by item and key by key. Pure.

use std::collections::{BTreeMap, HashMap};

use serde_json::Value;

use super::items::{CatalogItems, ItemPlace, differing_paths, keys_of_both, path_to};
use super::json::JsonObject;

/// A three-way merge of catalogs. In a conflict, the edit wins.
pub struct CatalogMerge {
    base: CatalogItems,
    edited: CatalogItems,
    /// The catalog in use.
    pub current: CatalogItems,
    merged: CatalogItems,
    /// The places at which the edit overrules a change of others.
    pub conflicts: Vec<ItemPlace>,
    /// The new label of each item that others have deleted, and that the edit brings back under another name.
    new_labels: HashMap<String, String>,
}

impl CatalogMerge {
    /// Merges the keys of `edited` and `current`, which both descend from `base`.
    pub fn new(base: JsonObject, edited: &JsonObject, current: &JsonObject) -> Self {
        let base = CatalogItems::new(base);
        let edited = CatalogItems::new(edited.clone());
        let current = CatalogItems::new(current.clone());

        let mut conflicts = Vec::new();
        let mut merged = CatalogItems::default();
        for label in edited.labels_of_both(&current) {
            let [before, ours, theirs] = [&base, &edited, &current].map(|items| items.0.get(label));
            if let Some(item) = merge_values(vec![label.clone()], before, ours, theirs, &mut conflicts) {
                merged.0.insert(label.clone(), item);
            }
        }

        Self {
            base,
            edited,
            current,
            merged,
            conflicts,
            new_labels: HashMap::new(),
        }
    }

    /// Reports and removes the values that the user has deleted from an outdated text, and that are still there. The
    /// stored text may have them in another form, or not at all if they come from the API.
    pub fn repeat_removals(&mut self, seen: &CatalogItems, wanted: &CatalogItems) {
        for path in seen.differing_paths(wanted) {
            if wanted.get(&path).is_none() && self.merged.get(&path) == seen.get(&path) {
                self.merged.remove(&path);
                self.conflicts.push(ItemPlace::Key(path));
            }
        }
    }

    /// Finds the conflicts between different items, and returns the merged catalog. The arguments are those of
    /// [`Self::new`].
    pub fn finish(&mut self, edited: &JsonObject, current: &JsonObject) -> JsonObject {
        self.empty_removed_pools();
        self.restore_needed_pools();
        self.report_returning_items();
        self.extend_host_changes();

        let is_reordered_by_edit = self.base.find_swapped_routes(&self.edited).is_some();
        let is_reordered_by_others = self.base.find_swapped_routes(&self.current).is_some();
        if is_reordered_by_edit
            && is_reordered_by_others
            && let Some(place) = self.current.find_swapped_routes(&self.edited)
        {
            self.conflicts.push(place);
        }
        let keeps_current_order = is_reordered_by_others && !is_reordered_by_edit;

        // Items know no empty lists, so an equal catalog is passed on as it is.
        let merged = std::mem::take(&mut self.merged);
        if merged == self.edited && !keeps_current_order {
            return edited.clone();
        }
        if merged == self.current && self.current.find_swapped_routes(&self.edited).is_none() {
            return current.clone();
        }

        if keeps_current_order {
            merged.into_desired(&merge_order(&self.current, &self.edited))
        } else {
            merged.into_desired(&merge_order(&self.edited, &self.current))
        }
    }

    /// Returns the first key at or below a place that others have changed. Its author is the other party.
    pub fn find_cause(&self, place: &ItemPlace) -> ItemPlace {
        if let ItemPlace::Key(path) = place
            && let Some(first) = differing_paths(path.clone(), self.base.get(path), self.current.get(path)).first()
        {
            return ItemPlace::Key(first.clone());
        }
        place.clone()
    }

    /// Returns the label under which the deleted item at a place comes back.
    pub fn new_label(&self, place: &ItemPlace) -> Option<&String> {
        match place {
            ItemPlace::Key(path) => self.new_labels.get(path.first()?),
            ItemPlace::Order(..) => None,
        }
    }

    /// Gives the routes that one side has added to a site the hosts that the other side has given to that site.
    /// Otherwise a new login would not apply to a new host.
    fn extend_host_changes(&mut self) {
        let mut new_hosts = HashMap::new();
        for side in [&self.current, &self.edited] {
            for (label, item) in &side.0 {
                if let Some((site, hosts)) = find_site_hosts(item)
                    && let Some((_, old_hosts)) = self.base.0.get(label).and_then(find_site_hosts)
                    && hosts != old_hosts
                {
                    new_hosts.insert((site, old_hosts), hosts);
                }
            }
        }

        for item in self.merged.0.values_mut() {
            let found = find_site_hosts(item).and_then(|key| new_hosts.get(&key));
            if let Some(hosts) = found.map(|hosts| Value::clone(hosts)) {
                item["when"]["host"] = hosts;
            }
        }
    }

    /// Handles the nodes that others have put in a pool which the edit removes.
    fn empty_removed_pools(&mut self) {
        for label in self.current.0.keys() {
            let Some(pool) = self.merged.pool_of(label) else {
                continue;
            };
            if self.merged.contains(&pool) || !self.current.contains(&pool) {
                continue;
            }

            self.conflicts.push(ItemPlace::Key(vec![label.clone()]));
            if let Some(node) = self.edited.0.get(label) {
                self.merged.0.insert(label.clone(), node.clone());
            } else {
                self.merged.0.swap_remove(label);
            }
        }
    }

    /// Brings back the pools that others have deleted, with their nodes, if the edit changes something in them.
    fn restore_needed_pools(&mut self) {
        for label in self.edited.0.keys() {
            if let Some(pool) = self.merged.pool_of(label)
                && !self.merged.contains(&pool)
                && let Some(content) = self.edited.0.get(&pool)
            {
                self.merged.0.insert(pool.clone(), content.clone());
                self.conflicts.push(ItemPlace::Key(vec![pool]));
            }
        }

        for (label, node) in &self.edited.0 {
            if let Some(pool) = self.edited.pool_of(label)
                && self.merged.contains(&pool)
                && !self.current.contains(&pool)
                && !self.merged.contains(label)
            {
                self.merged.0.insert(label.clone(), node.clone());
            }
        }
    }

    /// Reports the items that others have deleted, and that come back under a new name, as when a site is renamed.
    fn report_returning_items(&mut self) {
        let mut added_by_trait = HashMap::new();
        for (label, item) in &self.merged.0 {
            if !self.current.contains(label) {
                for item_trait in identifying_traits(label, item) {
                    added_by_trait.entry(item_trait).or_insert(label);
                }
            }
        }

        for (label, item) in &self.base.0 {
            if self.current.contains(label) || self.edited.contains(label) {
                continue;
            }
            let traits = identifying_traits(label, item);
            if let Some(new_label) = traits.iter().find_map(|item_trait| added_by_trait.get(item_trait)) {
                self.conflicts.push(ItemPlace::Key(vec![label.clone()]));
                self.new_labels.insert(label.clone(), (*new_label).clone());
            }
        }
    }
}

/// Returns the site that a route was made for, and the hosts of the route.
fn find_site_hosts(item: &Value) -> Option<(&Value, &Value)> {
    Some((item.get("site")?, item.pointer("/when/host")?))
}

/// A part of an item by which it is recognized under another name.
#[derive(Eq, Hash, PartialEq)]
enum ItemTrait<'i> {
    NodeAddress(&'i Value),
    RouteActions(&'i Value),
    /// A host, with one key of `then`. A site has a route for each kind of action.
    RouteHost(&'i Value, &'i str),
    CertificateName(&'i Value),
}

/// Returns the traits of an item, the most specific one first.
fn identifying_traits<'i>(label: &str, item: &'i Value) -> Vec<ItemTrait<'i>> {
    let mut traits = Vec::new();
    match label.split(' ').next() {
        Some("node") => traits.push(ItemTrait::NodeAddress(&item["address"])),
        Some("route") => {
            traits.push(ItemTrait::RouteActions(&item["then"]));
            for host in one_or_many(&item["when"]["host"]) {
                let actions = item["then"].as_object().into_iter().flat_map(JsonObject::keys);
                traits.extend(actions.map(|action| ItemTrait::RouteHost(host, action)));
            }
        }
        Some("certificate") => traits.extend(one_or_many(&item["names"]).iter().map(ItemTrait::CertificateName)),
        _ => {}
    }
    traits
}

fn one_or_many(value: &Value) -> &[Value] {
    match value {
        Value::Null => &[],
        Value::Array(values) => values,
        one => std::slice::from_ref(one),
    }
}

/// Merges the values at `path`; `None` stands for a missing one. A list counts as one value.
fn merge_values(
    path: Vec<String>,
    base: Option<&Value>,
    edited: Option<&Value>,
    current: Option<&Value>,
    conflicts: &mut Vec<ItemPlace>,
) -> Option<Value> {
    match (edited, current) {
        _ if edited == base || edited == current => current.cloned(),
        _ if current == base => edited.cloned(),
        (Some(Value::Object(ours)), Some(Value::Object(theirs))) => {
            let mut merged = JsonObject::new();
            for key in keys_of_both(ours, theirs) {
                let before = base.and_then(|base| base.get(key));
                if let Some(value) =
                    merge_values(path_to(&path, key), before, ours.get(key), theirs.get(key), conflicts)
                {
                    merged.insert(key.clone(), value);
                }
            }
            Some(merged.into())
        }
        _ => {
            conflicts.push(ItemPlace::Key(path));
            edited.cloned()
        }
    }
}

/// Returns the labels of both catalogs in the order of `leading`. Further items of `other` come last, as the API adds
/// them, but a route stays before the routes of its priority that follow it in `other`.
fn merge_order<'i>(leading: &'i CatalogItems, other: &'i CatalogItems) -> Vec<&'i str> {
    let positions = leading.positions();
    let mut first_follower_by_priority = BTreeMap::new();
    let mut placed: Vec<(usize, &str)> = Vec::new();

    for label in other.0.keys().rev() {
        let priority = other.priority_of(label);
        let first_follower = first_follower_by_priority.entry(priority).or_insert(usize::MAX);
        match positions.get(label.as_str()) {
            Some(&position) if priority.is_some() => *first_follower = position.min(*first_follower),
            Some(_) => {}
            None => placed.push((*first_follower, label.as_str())),
        }
    }

    placed.reverse();
    placed.extend(leading.0.keys().map(String::as_str).enumerate());
    placed.sort_by_key(|(position, _)| *position);
    placed.into_iter().map(|(_, label)| label).collect()
}
