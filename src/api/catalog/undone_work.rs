//! Says whose work a new catalog or a rollback would undo.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use evenkeel_cluster::catalog::items::{CatalogItems, ItemPlace, path_to};
use evenkeel_cluster::catalog::{AppliedCatalog, CatalogHistoryEntry, JsonObject};
use evenkeel_core::sys;
use serde_json::Value;

use super::authors::{AuthorSearch, ChangeAuthor, LastChange, history_of};
use super::visible::visible_catalog;
use crate::api::operation::{Call, join_values, rfc3339_from_ms};

/// Number of sites and items that one sentence names.
const NAMES_MAX: usize = 5;

/// The sentence for a search that has not come to its end.
const NOT_SEARCHED: &str = "This may undo the work of others: not all revisions could be read in time. `evenkeel \
    catalog history` lists them.";

/// A place that the new catalog changes.
struct ChangedPlace {
    place: ItemPlace,
    /// Its site, or else its item.
    name: String,
    /// True if the catalog in use has no value there.
    is_added: bool,
}

/// Returns a sentence for each revision of others that `next` would undo, in part or as a whole.
pub(super) async fn describe_undone_work(
    call: &Call,
    applied: &Arc<AppliedCatalog>,
    next: Arc<JsonObject>,
    deadline: Instant,
) -> Vec<String> {
    let Ok(author) = ChangeAuthor::from_call(call) else {
        return Vec::new();
    };
    // A caller without a login works at this machine, and so its settings file is the caller's own.
    let is_local = call.caller.as_ref().is_none_or(|caller| caller.user.is_none());
    let is_own = |entry: &CatalogHistoryEntry| author.has_made(entry) || (is_local && author.is_at_file_of(entry));

    let history = history_of(applied);
    let is_complete = history.first().is_none_or(|first| first.change_number() == 1);
    if is_complete && history.iter().all(is_own) {
        return Vec::new();
    }
    if sys::now() >= deadline {
        return vec![NOT_SEARCHED.to_owned()];
    }

    let caller = call.caller.clone();
    let current = Arc::clone(applied);
    let compare = move || {
        let visible = |desired: &JsonObject| CatalogItems::new(visible_catalog(caller.as_ref(), desired).into_owned());
        find_changed_places(&visible(current.desired()), &visible(&next))
    };
    let changed = sys::spawn_blocking(compare).await.unwrap_or_default();

    let search = AuthorSearch::Items {
        places: changed.iter().map(|changed| changed.place.clone()).collect(),
        sees_secrets: call.sees_secrets(),
    };
    let found = search.run(&call.handles, history, deadline).await;
    format_sentences(&changed, &found, history, &is_own)
}

/// Returns a sentence for each other author whose revisions a rollback to `restored` would undo.
pub(super) fn describe_later_revisions(
    call: &Call,
    applied: &AppliedCatalog,
    restored: &CatalogHistoryEntry,
) -> Vec<String> {
    let Ok(author) = ChangeAuthor::from_call(call) else {
        return Vec::new();
    };

    // A later revision with the same content has undone all that came between the two.
    let is_same = |entry: &CatalogHistoryEntry| entry.etag == restored.etag && entry.text == restored.text;
    let steps = history_of(applied)
        .windows(2)
        .rev()
        .take_while(|step| !is_same(&step[1]));
    // A rollback leaves alone what is no part of the settings, such as electors and drains.
    let changes_settings = |step: &&[CatalogHistoryEntry]| step[0].etag != step[1].etag || step[0].text != step[1].text;
    let later = steps.filter(changes_settings).map(|step| &step[1]);

    let mut revisions_by_author: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for entry in later.filter(|entry| !author.has_made(entry)) {
        let revisions = revisions_by_author
            .entry(ChangeAuthor::from_entry(entry).name())
            .or_default();
        revisions.push(format!(
            "revision {} ({})",
            entry.change_number(),
            rfc3339_from_ms(entry.at_ms)
        ));
    }

    let mut sentences = Vec::new();
    for (name, revisions) in revisions_by_author {
        sentences.push(format!(
            "This undoes the work of {name} in {}.",
            join_values(&revisions)
        ));
    }
    sentences
}

fn find_changed_places(current: &CatalogItems, next: &CatalogItems) -> Vec<ChangedPlace> {
    let mut changed = Vec::new();
    for path in current.differing_paths(next) {
        let label = &path[0];
        let name = match current.site_of(label).or_else(|| next.site_of(label)) {
            Some(site) => format!("site {site:?}"),
            None => label.clone(),
        };

        let value = current.get(&path);
        let paths = match value {
            // Each key of a removed table may have another author.
            Some(Value::Object(table)) if !table.is_empty() => table.keys().map(|key| path_to(&path, key)).collect(),
            _ => vec![path],
        };
        for path in paths {
            changed.push(ChangedPlace {
                place: ItemPlace::Key(path),
                name: name.clone(),
                is_added: value.is_none(),
            });
        }
    }

    if let Some(place) = current.find_swapped_routes(next) {
        changed.push(ChangedPlace {
            name: place.to_string(),
            place,
            is_added: false,
        });
    }
    changed
}

/// `found` has the last change of each place in `changed`.
fn format_sentences(
    changed: &[ChangedPlace],
    found: &[LastChange],
    history: &[CatalogHistoryEntry],
    is_own: &dyn Fn(&CatalogHistoryEntry) -> bool,
) -> Vec<String> {
    let mut names_by_change: BTreeMap<LastChange, BTreeSet<&str>> = BTreeMap::new();
    for (place, change) in changed.iter().zip(found) {
        // An addition undoes something only if somebody is known to have removed it.
        if !place.is_added || matches!(change, LastChange::At(_)) {
            names_by_change.entry(*change).or_default().insert(&place.name);
        }
    }

    let mut sentences = Vec::new();
    for (change, names) in names_by_change {
        let mut list = join_values(names.iter().take(NAMES_MAX));
        if names.len() > NAMES_MAX {
            list += &format!(" and {} more", names.len() - NAMES_MAX);
        }

        match change {
            LastChange::At(position) if is_own(&history[position]) => {}
            LastChange::At(position) => {
                let entry = &history[position];
                sentences.push(format!(
                    "This undoes the work of {} in revision {} ({}): {list}.",
                    ChangeAuthor::from_entry(entry).name(),
                    entry.change_number(),
                    rfc3339_from_ms(entry.at_ms)
                ));
            }
            LastChange::BeforeHistory => {
                sentences.push(format!(
                    "This changes work that is older than the history, so its author is unknown: {list}."
                ));
            }
            LastChange::Unknown => sentences.push(NOT_SEARCHED.to_owned()),
        }
    }
    sentences
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn entry(by: &str, sudo_user: Option<&str>, via: &str) -> CatalogHistoryEntry {
        let entry = json!({
            "revision": 7, "at_ms": 0, "by": by, "sudo_user": sudo_user, "via": via, "what": "apply",
            "etag": "0".repeat(32),
        });
        serde_json::from_value(entry).unwrap()
    }

    fn items(desired: &Value) -> CatalogItems {
        CatalogItems::new(desired.as_object().unwrap().clone())
    }

    #[test]
    fn root_or_an_address_at_another_peer_is_somebody_else() {
        for (by, sudo_user, is_same) in [
            ("root", None, false),
            ("127.0.0.1", None, false),
            ("root", Some("ada"), true),
            ("token ci", None, true),
        ] {
            let author = ChangeAuthor::from_entry(&entry(by, sudo_user, "ams-1"));
            assert!(author.has_made(&entry(by, sudo_user, "ams-1")));
            assert!(!author.has_made(&entry(by, Some("bob"), "ams-1")));
            assert_eq!(author.has_made(&entry(by, sudo_user, "fra-1")), is_same, "{by}");
        }
    }

    #[test]
    fn the_work_of_others_is_grouped_by_revision_and_site() {
        let current = items(&json!({ "pool": [
            { "name": "a.test", "site": "a.test", "node": [{ "id": "a-1" }] },
            { "name": "own" },
            { "name": "old" },
        ] }));
        let next = items(&json!({ "pool": [{ "name": "deleted" }, { "name": "new" }] }));
        let history = [entry("root", Some("ada"), "ams-1"), entry("bob", None, "ams-1")];

        let changed = find_changed_places(&current, &next);
        let last_change = |place: &ChangedPlace| match place.name.as_str() {
            "pool \"own\"" => LastChange::At(1),
            "pool \"old\"" | "pool \"new\"" => LastChange::BeforeHistory,
            _ => LastChange::At(0),
        };
        let found: Vec<LastChange> = changed.iter().map(last_change).collect();

        assert_eq!(
            format_sentences(&changed, &found, &history, &|entry| entry.by.as_str() == "bob"),
            [
                "This undoes the work of ada (as root) in revision 7 (1970-01-01T00:00:00.000Z): pool \"deleted\", \
                 site \"a.test\".",
                "This changes work that is older than the history, so its author is unknown: pool \"old\"."
            ]
        );
    }
}
