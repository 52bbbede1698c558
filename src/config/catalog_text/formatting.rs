//! Writes catalogs and values as TOML, and the difference between two texts.

use std::time::Duration;

use evenkeel_cluster::catalog::JsonObject;
use evenkeel_cluster::catalog::schema::PARTS;
use serde_json::Value;
use similar::TextDiff;

use super::outline::id_key;

/// After this time, a difference is completed with more lines than necessary.
const DIFF_TIME_MAX: Duration = Duration::from_secs(1);

/// Returns a unified diff without a file header. It is empty if the texts have the same lines.
pub(crate) fn changed_lines(before: &str, after: &str) -> String {
    let before: Vec<&str> = before.lines().collect();
    let after: Vec<&str> = after.lines().collect();

    let diff = TextDiff::configure()
        .timeout(DIFF_TIME_MAX)
        .diff_slices(&before, &after);
    diff.unified_diff().missing_newline_hint(false).to_string()
}

/// Writes a catalog without short forms. Keys that are null, and sections that this version does not know, are left
/// out.
pub(crate) fn long_form(desired: &JsonObject) -> Result<String, String> {
    let parts = PARTS.iter().filter_map(|part| Some((*part, desired.get(*part)?)));

    let mut text = String::new();
    write_table(&mut text, "", parts.collect())?;
    Ok(text.trim_start().to_owned())
}

/// Writes the keys of a table, and then its sections. `prefix` is its name with a dot, or empty at the top level.
fn write_table(text: &mut String, prefix: &str, entries: Vec<(&str, &Value)>) -> Result<(), String> {
    let mut sections = String::new();
    for (key, value) in entries {
        let key = format_key(key);
        let name = format!("{prefix}{key}");
        let has_items =
            |list: &[Value]| id_key(&name).is_some() && !list.is_empty() && list.iter().all(Value::is_object);

        match value {
            Value::Null => {}
            Value::Object(table) if prefix.is_empty() => {
                sections.push_str(&format!("\n[{name}]\n"));
                write_section(&mut sections, &name, table)?;
            }
            Value::Array(list) if has_items(list) => {
                for item in list.iter().filter_map(Value::as_object) {
                    sections.push_str(&format!("\n[[{name}]]\n"));
                    write_section(&mut sections, &name, item)?;
                }
            }
            _ => text.push_str(&format!("{key} = {}\n", format_value(value)?)),
        }
    }

    text.push_str(&sections);
    Ok(())
}

/// Writes the lines below a header, beginning with the key that names the item.
fn write_section(text: &mut String, name: &str, table: &JsonObject) -> Result<(), String> {
    let mut entries: Vec<_> = table.iter().map(|(key, value)| (key.as_str(), value)).collect();
    if let Some(position) = entries.iter().position(|(key, _)| Some(*key) == id_key(name)) {
        entries[..=position].rotate_right(1);
    }
    write_table(text, &format!("{name}."), entries)
}

/// Writes a value in one line.
pub(super) fn format_value(value: &Value) -> Result<String, String> {
    let mut parts = Vec::new();
    match value {
        Value::Null => Err("a list contains null, which TOML cannot express; remove it through the API".to_owned()),
        Value::Bool(_) | Value::Number(_) => Ok(value.to_string()),
        Value::String(text) => Ok(format_string(text)),
        Value::Array(list) => {
            for element in list {
                parts.push(format_value(element)?);
            }
            Ok(format!("[{}]", parts.join(", ")))
        }
        Value::Object(table) => {
            for (key, value) in table.iter().filter(|(_, value)| !value.is_null()) {
                parts.push(format!("{} = {}", format_key(key), format_value(value)?));
            }
            let padding = if parts.is_empty() { "" } else { " " };
            Ok(format!("{{{padding}{}{padding}}}", parts.join(", ")))
        }
    }
}

/// Writes a dotted key.
pub(super) fn format_path(path: &[String]) -> String {
    let keys: Vec<String> = path.iter().map(|key| format_key(key)).collect();
    keys.join(".")
}

fn format_key(key: &str) -> String {
    let is_bare = !key.is_empty() && key.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
    if is_bare { key.to_owned() } else { format_string(key) }
}

/// Quotes a text, and escapes the characters that break a line, change its direction, or control a terminal.
pub(super) fn format_string(text: &str) -> String {
    let mut quoted = String::from('"');
    for character in text.chars() {
        match character {
            '"' | '\\' | '\n' | '\r' | '\t' => quoted.extend(character.escape_default()),
            '\0'..='\u{1f}' | '\u{7f}'..='\u{9f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
                quoted.push_str(&format!("\\u{:04X}", u32::from(character)));
            }
            _ => quoted.push(character),
        }
    }
    quoted.push('"');
    quoted
}
