//! Writes `exact_paths` beside the protections of paths. In the original, a rule for `/admin` leaves `/Admin` to other
//! rules, and the translation has to do the same.

use super::site::ImportedSite;
use super::table::{TomlTable, Value};
use super::when::When;

const KEY: &str = "exact_paths";

/// Returns the actions of a route, with the key if they need it.
pub(super) fn mark_route(when: &When, mut then: TomlTable) -> TomlTable {
    if protects(&then) && when.uses(&["path", "path_regex"]) {
        then.set(KEY, true);
    }
    then
}

/// Adds the key to the sites whose paths have protections of their own.
pub(super) fn mark_sites(sites: &mut [ImportedSite]) {
    for site in sites.iter_mut().filter(|site| site.paths.iter().any(protects)) {
        site.keys.set(KEY, true);
    }
}

fn protects(keys: &TomlTable) -> bool {
    let status = keys.table("answer").and_then(|answer| answer.get("status"));
    let is_error = matches!(status, Some(Value::Number(400..)));
    is_error || ["refuse", "clients", "login", "check"].iter().any(|key| keys.has(key))
}
