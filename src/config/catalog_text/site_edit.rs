//! Adds, changes and removes a site in a text, for the forms of the dashboard.

use std::collections::HashMap;
use std::ops::Range;

use toml::{Table, Value};

use super::brackets::Brackets;
use super::formatting::{format_path, format_string, format_value};
use super::outline::{TextSection, normalize_host, split_sections};
use super::statements::{Statement, StatementKind, is_valid_toml, split_statements, with_complete_lines};

/// A change of one site, which is known by its first host.
pub(crate) enum SiteEdit {
    Add(Vec<KeyEdit>),
    Change { site: String, keys: Vec<KeyEdit> },
    Remove { site: String },
}

/// A change of one key of a site.
pub(crate) struct KeyEdit {
    /// The parts of the key: `["health", "path"]`.
    pub(crate) path: Vec<&'static str>,
    /// Replaces the whole value. `None` removes the key.
    pub(crate) value: Option<Value>,
}

/// Returns the keys of a site as they are written.
pub(crate) fn site_keys(text: &str, first_host: &str) -> Option<Table> {
    let wanted = normalize_host(first_host);
    match parse_sites(text)
        .into_iter()
        .find(|site| site_name(site).as_ref() == Some(&wanted))?
    {
        Value::Table(keys) => Some(keys),
        _ => None,
    }
}

/// Returns the text after an edit. The result is valid TOML, but its values are not checked.
pub(crate) fn edit_site(text: &str, edit: &SiteEdit) -> Result<String, String> {
    if !is_valid_toml(text) {
        return Err("The text of the catalog is not valid TOML. Correct it with `evenkeel edit`.".to_owned());
    }

    let mut result = with_complete_lines(text);
    match edit {
        SiteEdit::Add(keys) => {
            if !result.is_empty() && !result.ends_with("\n\n") {
                result.push('\n');
            }
            result.push_str(&edit_keys("[[site]]\n", keys)?);
        }
        SiteEdit::Change { site, keys } => {
            let range = find_site(&result, site)?;
            let changed = edit_keys(&result[range.clone()], keys)?;
            if changed == result[range.clone()] {
                return Ok(text.to_owned());
            }
            result.replace_range(range, &changed);
        }
        SiteEdit::Remove { site } => {
            let range = find_site(&result, site)?;
            let other_sections = remove_key(&result[range.clone()], &["site".to_owned()]);
            result.replace_range(range.clone(), other_sections.trim_start_matches('\n'));
            close_gap(&mut result, range.start);
        }
    }

    if !is_valid_toml(&result) {
        return Err(unsupported_form("site"));
    }
    Ok(result)
}

fn unsupported_form(key: &str) -> String {
    format!("The form cannot change \"{key}\" in the way that it is written. Change it with `evenkeel edit`.")
}

fn parse_sites(text: &str) -> Vec<Value> {
    match text.parse::<Table>().ok().and_then(|mut root| root.remove("site")) {
        Some(Value::Array(sites)) => sites,
        other => other.into_iter().collect(),
    }
}

fn site_name(site: &Value) -> Option<String> {
    let hosts = site.get("host")?;
    hosts.get(0).unwrap_or(hosts).as_str().map(normalize_host)
}

/// Returns the bytes from the comment above a site to the end of its last section. Other sections may be in between.
fn find_site(text: &str, host: &str) -> Result<Range<usize>, String> {
    let host = normalize_host(host);
    let statements = split_statements(text);
    let mut sections = split_sections(&statements)
        .into_iter()
        .filter(|section| section.header.path[0] == "site");

    let is_site = |section: &TextSection<'_, '_>| section.header.path.len() == 1;
    let Some(site) = sections.find(|section| is_site(section) && section.item_name().as_ref() == Some(&host)) else {
        if site_keys(text, &host).is_some() {
            return Err(unsupported_form("site"));
        }
        let host = format_string(&host);
        return Err(format!(
            "The text of the catalog has no site {host}. Reload the list of sites."
        ));
    };

    let last = sections.take_while(|section| !is_site(section)).last();
    Ok(site.range().start..last.as_ref().unwrap_or(&site).range().end)
}

/// Removes the blank line that is left over where a site was.
fn close_gap(text: &mut String, offset: usize) {
    let (before, after) = text.split_at(offset);
    if before.ends_with("\n\n") && (after.is_empty() || after.starts_with('\n')) {
        text.remove(offset - 1);
    } else if before.is_empty() && after.starts_with('\n') {
        text.remove(0);
    }
}

/// Edits the lines of one site.
fn edit_keys(site: &str, keys: &[KeyEdit]) -> Result<String, String> {
    let mut text = site.to_owned();
    for key in keys {
        text = edit_key(&text, key).ok_or_else(|| unsupported_form(&key.path.join(".")))?;
    }
    Ok(text)
}

/// Edits one key in the lines of a site. Returns `None` if the key is written in a form that does not allow it.
fn edit_key(text: &str, edit: &KeyEdit) -> Option<String> {
    let site = parse_sites(text).pop()?;
    let mut written = Some(&site);
    for key in &edit.path {
        written = match written {
            Some(Value::Table(table)) => table.get(*key),
            None | Some(Value::Boolean(false)) => None,
            // In a list of checks, for example, the key could belong to any element.
            Some(_) => return None,
        };
    }
    let value = edit.value.as_ref();
    if written == value {
        return Some(text.to_owned());
    }

    let path: Vec<String> = ["site"].iter().chain(&edit.path).map(|&key| key.to_owned()).collect();
    let statements = split_statements(text);
    for section in split_sections(&statements) {
        let Some(inner_path) = path.strip_prefix(section.header.path.as_slice()) else {
            continue;
        };
        if let Some(statement) = section
            .body
            .iter()
            .find(|statement| is_edited_in_place(statement, inner_path, value))
        {
            let changed = edit_statement(statement, inner_path, value)?;
            return Some([&text[..statement.start], &changed, &text[statement.end()..]].concat());
        }
    }

    let text = remove_key(text, &path);
    match value {
        Some(value) => insert_key(&text, &path, value),
        None => Some(text),
    }
}

/// Returns true if a statement has the key at `path`, and remains after the edit.
fn is_edited_in_place(statement: &Statement<'_>, path: &[String], value: Option<&Value>) -> bool {
    let is_removed = value.is_none() && statement.path == path;
    statement.kind == StatementKind::Key && path.starts_with(&statement.path) && !is_removed
}

/// Returns a statement with another value at `path`, which begins with its own key.
fn edit_statement(statement: &Statement<'_>, path: &[String], value: Option<&Value>) -> Option<String> {
    let written = statement.value_text();
    let inner_path = &path[statement.path.len()..];
    let changed = match value {
        _ if written.starts_with('{') && !inner_path.is_empty() => edit_inline_table(written, inner_path, value)?,
        Some(Value::Array(elements)) if written.starts_with('[') => edit_list(written, elements)?,
        _ => format_nested(inner_path, value?)?,
    };

    let mut text = statement.text.to_owned();
    text.replace_range(statement.value.clone(), &changed);
    Some(text)
}

fn edit_inline_table(written: &str, path: &[String], value: Option<&Value>) -> Option<String> {
    let mut table = Brackets::new(written);
    let mut is_done = false;
    let mut is_dotted = false;

    for mut element in std::mem::take(&mut table.elements) {
        let statement = split_statements(&element.code).pop()?;
        is_dotted |= statement.path.first() == path.first();
        if is_edited_in_place(&statement, path, value) {
            element.code = edit_statement(&statement, path, value)?;
            is_done = true;
        } else if statement.path.starts_with(path) {
            continue;
        }
        table.elements.push(element);
    }

    if !is_done && let Some(value) = value {
        table.push(format_entry(path, value, is_dotted)?);
    }
    Some(table.text())
}

fn edit_list(written: &str, values: &[Value]) -> Option<String> {
    let mut list = Brackets::new(written);
    let mut by_value = HashMap::new();
    for element in std::mem::take(&mut list.elements) {
        let code = format_nested(&[], &element.code.parse().ok()?)?;
        by_value.entry(code).or_insert(element);
    }

    for value in values {
        let code = format_nested(&[], value)?;
        match by_value.remove(&code) {
            Some(element) => list.elements.push(element),
            None => list.push(code),
        }
    }
    Some(list.text())
}

/// Removes the statements and sections at and below `path`.
fn remove_key(text: &str, path: &[String]) -> String {
    let statements = split_statements(text);
    let mut result = String::new();
    let mut next = 0;

    for section in split_sections(&statements) {
        if section.header.path.starts_with(path) {
            let range = section.range();
            // Free comments between the sections of a site go only with the whole site.
            let removed_lines = section
                .before
                .iter()
                .rev()
                .take_while(|line| line.is_blank() || path.len() == 1);
            result.push_str(&text[next..removed_lines.last().map_or(range.start, |line| line.start)]);
            next = range.end;
        } else if let Some(inner_path) = path.strip_prefix(section.header.path.as_slice()) {
            for statement in section.body.iter().filter(|line| line.path.starts_with(inner_path)) {
                result.push_str(&text[next..statement.start]);
                next = statement.end();
            }
        }
    }
    result + &text[next..]
}

/// Adds a key to the innermost section that can have it, below the keys of the same table.
fn insert_key(text: &str, path: &[String], value: &Value) -> Option<String> {
    let statements = split_statements(text);
    let sections = split_sections(&statements);
    let owners = sections.iter().filter(|section| path.starts_with(&section.header.path));
    let owner = owners.max_by_key(|section| section.header.path.len())?;
    let depth = owner.header.path.len();

    // An inline table cannot be combined with dotted keys or sections of the same name.
    let sibling = owner.body.iter().rfind(|line| line.path.first() == path.get(depth));
    let has_section = sections
        .iter()
        .any(|section| section.header.path.starts_with(&path[..=depth]));
    let entry = format_entry(&path[depth..], value, sibling.is_some() || has_section)?;

    let last_key = owner.body.iter().rfind(|line| line.kind == StatementKind::Key);
    let previous = sibling.or(last_key).unwrap_or(owner.header);
    let (before, after) = text.split_at(previous.end());
    Some([before, previous.indent(), &entry, "\n", after].concat())
}

/// Writes `a.b = 1`, or else `a = { b = 1 }`.
fn format_entry(path: &[String], value: &Value, is_dotted: bool) -> Option<String> {
    let (key, inner_path) = path.split_at(if is_dotted { path.len() } else { 1 });
    Some(format!("{} = {}", format_path(key), format_nested(inner_path, value)?))
}

/// Writes a value inside an inline table for each key of `path`.
fn format_nested(path: &[String], value: &Value) -> Option<String> {
    if path.is_empty() {
        return format_value(&serde_json::to_value(value).ok()?).ok();
    }
    Some(format!("{{ {} }}", format_entry(path, value, false)?))
}
