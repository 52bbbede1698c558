//! Says in a few lines what each revision of the catalog has changed. They name no values, so all roles may read them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use evenkeel_cluster::catalog::{
    CatalogDiff, DiffOperation, ManagedState, ResourceDiff, compare_documents, hide_secrets,
};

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

/// Returns one line for each changed resource or section, at most [`LINES_MAX`] in total.
fn summarize(difference: &CatalogDiff) -> Vec<String> {
    // Keys outside of resources are reported by their section: `acme.email` becomes `acme`.
    let sections: BTreeSet<&str> = difference
        .other
        .iter()
        .filter_map(|changed| changed.key.split(['.', ' ', '[']).next())
        .collect();
    let section_lines = sections.iter().map(|section| format!("changed {section}"));

    let mut lines: Vec<String> = difference
        .changes
        .iter()
        .map(describe_change)
        .chain(section_lines)
        .collect();
    if lines.len() > LINES_MAX {
        let more = lines.split_off(LINES_MAX - 1).len();
        lines.push(format!("and {more} more"));
    }
    lines
}

fn describe_change(change: &ResourceDiff) -> String {
    let name = format!("{} {}", change.name.kind, change.name.id);
    match change.operation {
        DiffOperation::Add => format!("added {name}"),
        DiffOperation::Remove => format!("removed {name}"),
        DiffOperation::Change => format!(
            "changed {} of {name}",
            join_values(change.keys.iter().map(|changed| &changed.key))
        ),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_summary_names_what_has_changed_without_values() {
        let before = json!({ "pool": [{ "name": "web", "retries": 1 }, { "name": "old" }] });
        let after = json!({ "pool": [{ "name": "web", "retries": 7 }, { "name": "new" }], "acme": { "email": "a@b" } });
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
                "changed retries of pool web",
                "removed pool old"
            ]
        );
    }
}
