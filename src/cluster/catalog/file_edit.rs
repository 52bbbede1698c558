//! The changes in a followed settings file since it was applied last. Only these reach the catalog, so a start or a
//! reload undoes nothing that `apply` or the API has confirmed.

use std::path::Path;
use std::sync::Arc;

use super::json::JsonObject;
use super::limit_counts::complete_file;
use super::merge::CatalogMerge;
use super::replicated_value::CatalogBody;
use super::versions::{VERSIONS_FOLDER, VersionStore};

/// The author of revisions that equal a settings file.
pub(super) const WHOLE_FILE: &str = "settings file";
/// The author of revisions that also have changes of users.
pub(super) const MERGED_FILE: &str = "settings file (merged)";

/// Two versions of the catalog in a settings file.
#[derive(Clone, Debug)]
pub struct FileEdit {
    /// The version that was applied last.
    pub previous: Arc<JsonObject>,
    /// The version that the file has now, with the default `count` in its new limits.
    pub desired: Arc<JsonObject>,
}

impl FileEdit {
    /// Compares what is `written` in the file with the version that was applied last. Blocks.
    pub(super) fn new(previous: Arc<JsonObject>, written: &JsonObject) -> Self {
        let desired = Arc::new(complete_file(written, &previous));
        Self { previous, desired }
    }

    /// Compares `written` with the file that `versions` has saved. Without one, the history of `current` tells which
    /// file was applied last. If it does not, all of `written` counts as new, so nothing is removed. Blocks.
    pub fn load(written: &JsonObject, versions: &VersionStore, current: &CatalogBody) -> Self {
        let from_history = || {
            let entry = current.history.iter().rfind(|entry| entry.by.as_str() == WHOLE_FILE)?;
            if entry.etag == current.etag() {
                return Some(current.desired.clone());
            }
            versions.get(entry.etag)
        };

        match versions.read_followed().or_else(from_history) {
            Some(previous) => Self::new(Arc::new(previous), written),
            None => Self {
                previous: Arc::default(),
                desired: Arc::new(complete_file(written, &current.desired)),
            },
        }
    }

    /// Returns `current` with the changes of the file. Where users have changed the same key, the file wins. Blocks.
    pub fn apply_to(&self, current: &JsonObject) -> JsonObject {
        if *self.previous == *current {
            return (*self.desired).clone();
        }
        if self.previous == self.desired {
            return current.clone();
        }
        CatalogMerge::new((*self.previous).clone(), &self.desired, current).finish(&self.desired, current)
    }
}

/// Returns the catalog of the settings file that the peer with this data folder has applied last. Blocks.
pub fn read_followed_file(data_folder: &Path) -> Option<JsonObject> {
    VersionStore::new(data_folder.join(VERSIONS_FOLDER)).read_followed()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pools(names: &[&str]) -> JsonObject {
        let pools = Vec::from_iter(names.iter().map(|name| json!({ "name": name })));
        JsonObject::from_iter([("pool".to_owned(), json!(pools))])
    }

    #[test]
    fn a_merge_keeps_lists_whose_order_is_not_that_of_the_names() {
        let catalog = |routes: &[&str], nodes: &[&str]| {
            let routes = Vec::from_iter(routes.iter().map(|name| json!({ "name": name })));
            let nodes = Vec::from_iter(nodes.iter().map(|id| json!({ "id": id })));
            JsonObject::from_iter([
                ("route".to_owned(), json!(routes)),
                ("pool".to_owned(), json!([{ "name": "web", "node": nodes }])),
            ])
        };
        let edit = FileEdit {
            previous: Arc::new(catalog(&["z", "a"], &["y", "b"])),
            desired: Arc::new(catalog(&["z", "m", "a"], &["y", "b"])),
        };

        assert_eq!(
            edit.apply_to(&catalog(&["z", "c", "a"], &["y", "b", "a"])),
            catalog(&["z", "m", "c", "a"], &["y", "b", "a"])
        );
    }

    #[test]
    fn without_a_saved_file_the_history_tells_what_the_file_has_removed() {
        let versions = VersionStore::default();
        let file = pools(&["new"]);
        let mut current = CatalogBody::first(pools(&["old"]), &"ams".parse().unwrap(), 0);
        let edit = FileEdit::load(&file, &versions, &current);
        assert_eq!(edit.apply_to(&current.desired), pools(&["new"]));

        current.history.clear();
        let edit = FileEdit::load(&file, &versions, &current);
        assert_eq!(edit.apply_to(&current.desired), pools(&["new", "old"]));
    }

    #[test]
    fn a_stored_limit_gets_a_count_only_if_the_file_names_one() {
        let routes = |limits: &[Value]| {
            let route = |(index, limit)| json!({ "name": format!("r{index}"), "then": { "rate_limit": limit } });
            let routes = Vec::from_iter(limits.iter().enumerate().map(route));
            JsonObject::from_iter([("route".to_owned(), json!(routes))])
        };
        let plain = || json!({ "rate": "7/s" });
        let shared = || json!({ "rate": "7/s", "count": "cluster" });
        let file = routes(&[plain(), shared(), plain()]);

        let mut current = CatalogBody::first(routes(&[plain(), plain()]), &"ams".parse().unwrap(), 0);
        let apply =
            |current: &CatalogBody| FileEdit::load(&file, &VersionStore::default(), current).apply_to(&current.desired);
        assert_eq!(apply(&current), routes(&[plain(), shared(), shared()]));

        current.history.clear();
        assert_eq!(apply(&current), routes(&[plain(), shared(), shared()]));
    }
}
