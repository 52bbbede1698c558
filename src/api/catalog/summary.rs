//! Says in a few lines what each revision of the catalog has changed. Summaries name no values, so all roles may read
//! them. Excerpts of the text may have passwords, and are for admins.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use evenkeel_cluster::catalog::{CatalogDiff, DiffOperation, KeyDiff, ManagedState, compare_documents, hide_secrets};

use super::text::GetText;
use crate::api::dashboard::PageContext;
use crate::api::operation::join_values;
use crate::peer::Handles;

const LINES_MAX: usize = 6;
const EXCERPT_LINES_MAX: usize = 12;
const EXCERPT_LINE_CHARS_MAX: usize = 200;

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

/// Returns an excerpt for each revision that has changed the text. It reads only the revisions that `known` lacks.
pub(super) async fn collect_excerpts(page: PageContext, known: Option<Arc<RevisionSummaries>>) -> RevisionSummaries {
    let history = page.dashboard.handles.catalog.history();
    let mut excerpts = RevisionSummaries::new();
    for pair in history.windows(2) {
        if pair[1].text.is_none() || pair[0].text == pair[1].text {
            continue;
        }

        let number = pair[1].change_number();
        let get_text = GetText { revision: Some(number) };
        if let Some(lines) = known.as_ref().and_then(|known| known.get(&number)) {
            excerpts.insert(number, lines.clone());
        } else if let Ok(text) = page.dashboard.call(&page.visitor, get_text, None).await {
            excerpts.insert(number, excerpt(&text.lines.unwrap_or_default()));
        }
    }
    excerpts
}

/// Returns the first lines of a unified diff, and says how many changed lines follow.
fn excerpt(unified_diff: &str) -> Vec<String> {
    let mut remaining = unified_diff.lines().skip_while(|line| line.starts_with("@@"));
    let mut lines = Vec::new();
    for line in remaining.by_ref().take(EXCERPT_LINES_MAX) {
        lines.push(match line.char_indices().nth(EXCERPT_LINE_CHARS_MAX) {
            Some((end, _)) => format!("{}\u{2026}", &line[..end]),
            None => line.to_owned(),
        });
    }

    let more = remaining.filter(|line| line.starts_with(['+', '-'])).count();
    if more > 0 {
        lines.push(format!("\u{2026} and {more} more"));
    }
    lines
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
    fn an_excerpt_has_few_and_short_lines() {
        assert_eq!(excerpt("@@ -1,2 +1,2 @@\n a\n-b\n+c\n"), [" a", "-b", "+c"]);

        let long_line = format!("+{}\n", "\u{e4}".repeat(300));
        let lines = excerpt(&format!("{} unchanged\n", long_line.repeat(15)));
        assert_eq!(lines[0].chars().count(), 201);
        assert_eq!(lines[12..], ["\u{2026} and 3 more"]);
    }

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
