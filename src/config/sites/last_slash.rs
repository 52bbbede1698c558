//! Decides whether a request for `/api` gets a last slash, so that it meets the rewrite of `/api/`.

use evenkeel_core::model::PathRegex;
use evenkeel_core::route::{matches_pattern, path};
use evenkeel_core::settings::{DocumentTable, DocumentValue};

use super::keys::PassedKeys;

/// The actions with which a route may keep clients away from a node.
const GUARDS: [&str; 5] = ["login", "check", "refuse", "answer", "redirect"];

/// Returns `rewrite.prefix` of a `[[site.path]]` if requests need a trailing slash to match it: the path is `/api`, and
/// the prefix is `/api/`.
///
/// Returns `None` if one of `routes` restricts access to only one of these two forms. If a login covered only `/api/`,
/// a request for `/api` would bypass the login and then get the slash.
pub(super) fn prefix_to_complete<'k>(
    site_path: &str,
    keys: &'k PassedKeys,
    routes: &[DocumentValue],
) -> Option<&'k str> {
    let prefix = keys.table.get("rewrite")?.as_table()?.text("prefix")?;

    let is_whole_site = site_path.is_empty();
    let with_slash = format!("{site_path}/");
    // The prefix is percent-encoded and the path is not, so the prefix is normalized first.
    if is_whole_site || *path::normalize(prefix.as_bytes()) != *with_slash.as_bytes() {
        return None;
    }

    for route in routes.iter().filter_map(DocumentValue::as_table) {
        let restricts_access = tables(route, "then").any(|then| GUARDS.iter().any(|key| then.get(key).is_some()));
        if restricts_access && tables(route, "when").any(|when| matches_only_one(when, site_path, &with_slash)) {
            return None;
        }
    }

    Some(prefix)
}

/// Returns true if conditions have patterns that match only one of two paths.
fn matches_only_one(when: &DocumentTable, one: &str, other: &str) -> bool {
    let matches = |path: &str| {
        let mut patterns = values(when, "path").filter_map(|pattern| pattern.content.as_text());
        patterns.any(|pattern| matches_pattern(pattern.as_bytes(), path.as_bytes(), false))
    };
    let regex = when.text("path_regex").and_then(|text| text.parse::<PathRegex>().ok());
    let regex_differs = regex.is_some_and(|regex| regex.is_match(one.as_bytes()) != regex.is_match(other.as_bytes()));
    let mut nested = tables(when, "any").chain(tables(when, "not"));

    matches(one) != matches(other) || regex_differs || nested.any(|when| matches_only_one(when, one, other))
}

fn values<'t>(table: &'t DocumentTable, key: &str) -> impl Iterator<Item = &'t DocumentValue> {
    table.get(key).into_iter().flat_map(DocumentValue::elements)
}

fn tables<'t>(table: &'t DocumentTable, key: &str) -> impl Iterator<Item = &'t DocumentTable> {
    values(table, key).filter_map(DocumentValue::as_table)
}
