//! Decides whether a request for `/api` gets a last slash, so that it meets the rewrite of `/api/`.

use evenkeel_core::route::{matches_pattern, path};
use evenkeel_core::settings::{DocumentTable, DocumentValue};

use super::keys::PassedKeys;

/// The actions with which a route may keep clients away from a node.
const GUARDS: [&str; 5] = ["login", "check", "refuse", "answer", "redirect"];

/// Returns the prefix of the rewrite of a `[[site.path]]` if it is that path with a last slash. `None` also if a
/// written route guards only the form with the slash: the added slash would lead around that route.
pub(super) fn prefix_to_complete<'k>(
    own_path: &str,
    keys: &'k PassedKeys,
    routes: &[DocumentValue],
) -> Option<&'k str> {
    let prefix = keys.table.get("rewrite")?.as_table()?.text("prefix")?;

    // A prefix is percent-encoded, and a path is not.
    let with_slash = format!("{own_path}/");
    if own_path.is_empty() || *path::normalize(prefix.as_bytes()) != *with_slash.as_bytes() {
        return None;
    }

    for route in routes.iter().filter_map(DocumentValue::as_table) {
        let is_guard = tables(route, "then").any(|then| GUARDS.iter().any(|key| then.get(key).is_some()));
        if is_guard && tables(route, "when").any(|when| tells_apart(when, own_path, &with_slash)) {
            return None;
        }
    }

    Some(prefix)
}

/// Returns true if conditions have patterns that match only one of two paths.
fn tells_apart(when: &DocumentTable, one: &str, other: &str) -> bool {
    let matches = |path: &str| {
        let mut patterns = values(when, "path").filter_map(|pattern| pattern.content.as_text());
        patterns.any(|pattern| matches_pattern(pattern.as_bytes(), path.as_bytes(), false))
    };
    let mut nested = tables(when, "any").chain(tables(when, "not"));

    matches(one) != matches(other) || nested.any(|when| tells_apart(when, one, other))
}

fn values<'t>(table: &'t DocumentTable, key: &str) -> impl Iterator<Item = &'t DocumentValue> {
    table.get(key).into_iter().flat_map(DocumentValue::elements)
}

fn tables<'t>(table: &'t DocumentTable, key: &str) -> impl Iterator<Item = &'t DocumentTable> {
    values(table, key).filter_map(DocumentValue::as_table)
}
