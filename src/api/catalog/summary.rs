//! Says in a few lines what each revision of the catalog has changed. They name no values, so all roles may read them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use evenkeel_cluster::catalog::{CatalogDiff, DiffOperation, KeyDiff, ManagedState, compare_documents, hide_secrets};

use crate::api::operation::join_values;
use crate::peer::Handles;

const LINES_MAX: usize = 6;

/// The lines of each revision, by its number.
pub(super) type RevisionSummaries = BTreeMap<u64, Vec<String>>;

/// Summarizes the revisions of the history that `known` lacks.
pub(super) async fn summarize_revisions(handles: Handles, known: Option<Arc<RevisionSummaries>>) -> RevisionSummaries {
    let catalog = &handles.catalog;
    let mut summaries = RevisionSummaries::new();
    for pair in catalog.history().windows(2).filter(|pair| pair[0].etag != pair[1].etag) {
        let number = pair[1].change_number();
        if let Some(lines) = known.as_ref().and_then(|known| known.get(&number)) {
            summaries.insert(number, lines.clone());
        } else if let Some(before) = catalog.fetch_desired(pair[0].etag).await
            && let Some(after) = catalog.fetch_desired(pair[1].etag).await
        {
            let difference = compare_documents(&hide_secrets(&before), &hide_secrets(&after), &ManagedState::default());
            summaries.insert(number, summarize(&difference));
        }
    }
    summaries
}

/// Returns one line for each changed resource, shared item or section, at most [`LINES_MAX`] in total.
fn summarize(difference: &CatalogDiff) -> Vec<String> {
    let mut lines = Vec::new();
    for change in &difference.changes {
        let name = format!("{} {}", change.name.kind, change.name.id);
        lines.push(describe_change(&name, change.operation, &change.keys));
    }

    let mut sections = BTreeSet::new();
    for (operation, keys) in difference.other_changes() {
        if let Some(item) = keys[0].shared_item() {
            lines.push(describe_change(item, operation, keys));
        } else if let Some(section) = keys[0].key.split(['.', ' ', '[']).next() {
            // Other keys are reported by their section: `acme.email` becomes `acme`.
            sections.insert(section);
        }
    }
    lines.extend(sections.iter().map(|section| format!("changed {section}")));

    if lines.len() > LINES_MAX {
        let more = lines.split_off(LINES_MAX - 1).len();
        lines.push(format!("and {more} more"));
    }
    lines
}

fn describe_change(name: &str, operation: DiffOperation, keys: &[KeyDiff]) -> String {
    match operation {
        DiffOperation::Add => format!("added {name}"),
        DiffOperation::Remove => format!("removed {name}"),
        DiffOperation::Change => format!("changed {} of {name}", join_values(keys.iter().map(KeyDiff::short_key))),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_summary_names_what_has_changed_without_values() {
        let mut before = json!({ "pool": [{ "name": "web", "retries": 1 }, { "name": "old" }] });
        let mut after =
            json!({ "pool": [{ "name": "web", "retries": 7 }, { "name": "new" }], "acme": { "email": "a@b" } });
        before["shared"] = json!({ "listener": [{ "name": "db", "pool": "old" }] });
        after["shared"] = json!({ "listener": [{ "name": "db", "pool": "new" }] });
        let object = |value: &Value| value.as_object().unwrap().clone();
        let mut lines = summarize(&compare_documents(
            &object(&before),
            &object(&after),
            &ManagedState::default(),
        ));
        lines.sort();
        assert_eq!(
            lines,
            [
                "added pool new",
                "changed acme",
                "changed pool of shared.listener \"db\"",
                "changed retries of pool web",
                "removed pool old"
            ]
        );
    }
}
