//! Writes out the pools that routes take from a `[[listener]]`, because that section stays on its machine.

use std::collections::HashMap;
use std::sync::Arc;

use evenkeel_cluster::catalog::{JsonObject, ResourceKind, list_resources};
use evenkeel_core::settings::parse_toml;

use super::formatting::format_string;
use super::outline::split_sections;
use super::statements::split_statements;
use crate::config::short_forms;

/// Adds `then.pool` to each `[[route]]` of an extracted text that has it only in `desired`, the catalog of the file.
pub(crate) fn add_implied_pools(text: &str, desired: &JsonObject) -> String {
    let pools = find_missing_pools(text, desired);
    if pools.is_empty() {
        return text.to_owned();
    }

    let statements = split_statements(text);
    let mut result = String::new();
    let mut next = 0;
    let mut missing_pool = None;
    for section in split_sections(&statements) {
        if section.header.path == ["route"] {
            missing_pool = section.item_name().and_then(|name| pools.get(&name));
        }
        let Some(pool) = missing_pool else { continue };

        for line in section.body.iter().filter(|line| !line.path.is_empty()) {
            let path = [section.header.path.as_slice(), line.path.as_slice()].concat();
            let (offset, addition) = if path == ["route", "then", "region"] {
                let key = if line.path.len() == 1 { "pool" } else { "then.pool" };
                (line.start, format!("{}{key} = {pool}\n", line.indent()))
            } else if path == ["route", "then"] && line.value_text().starts_with('{') {
                (line.start + line.value.start + 1, format!(" pool = {pool},"))
            } else {
                continue;
            };

            result.push_str(&text[next..offset]);
            result.push_str(&addition);
            next = offset;
        }
    }
    result + &text[next..]
}

/// Returns the pools that the text lacks, in quotes, by the names of their routes.
fn find_missing_pools(text: &str, desired: &JsonObject) -> HashMap<String, String> {
    let mut pools = HashMap::new();
    for (name, _, route) in list_resources(desired, ResourceKind::Route) {
        if let Some(then) = route.get("then")
            && then.get("region").is_some()
            && let Some(pool) = then["pool"].as_str()
        {
            pools.insert(name.to_owned(), format_string(pool));
        }
    }

    // Most catalogs have no such route, and need not be parsed again.
    if !pools.is_empty()
        && let Ok(mut root) = parse_toml(&Arc::from("text"), text)
    {
        short_forms::expand(&mut root);
        for route in root.tables_mut("route") {
            let pool = route.get("then").and_then(|then| then.as_table()?.get("pool"));
            if pool.is_some() {
                pools.remove(route.text("name").unwrap_or_default());
            }
        }
    }
    pools
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::catalog_part::{LongFormCheck, expand_document};
    use crate::config::catalog_text::read;

    #[test]
    fn the_text_has_the_catalog_of_its_file_without_the_listener() {
        let listener = "[[listener]]\nname = 'web'\nlisten = '127.0.0.1:80'\npool = 'web'\n";
        let route = "[[pool]]\nname = 'web'\n[[route]]\nname = 'r'\n";
        let complete = "then = { pool = 'web', region = 'eu' }\n";

        for (written, expected) in [
            ("then.region = 'eu'", "then.pool = \"web\"\nthen.region = 'eu'"),
            (
                "then = { region = 'eu' }\n",
                "then = { pool = \"web\", region = 'eu' }\n",
            ),
            (
                "[route.then]\n  region = 'eu'\n",
                "[route.then]\n  pool = \"web\"\n  region = 'eu'\n",
            ),
            (complete, complete),
        ] {
            let file = format!("{listener}{route}{written}");
            let sections = expand_document(
                parse_toml(&Arc::from("file"), &file).unwrap(),
                &file,
                LongFormCheck::Run,
            )
            .unwrap();

            assert_eq!(sections.text, format!("{route}{expected}"));
            assert_eq!(read("text", &sections.text).unwrap().desired, sections.desired);
        }
    }
}
