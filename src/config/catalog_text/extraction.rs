//! Selects the lines of a settings file that may leave the machine.
//!
//! Sections outside the catalog are called foreign here. Their comments may have secrets, such as a previous token, so
//! a comment that could belong to either side stays on the machine.

use super::statements::{Statement, is_valid_toml, split_statements, start_of_prose, with_unix_line_ends};
use crate::config::catalog_part::is_catalog_section;
use crate::config::descriptions::descriptions;

/// Returns the catalog's sections of a file with their comments, or an empty text if the file is not valid TOML.
pub(crate) fn extract(file: &str) -> String {
    if !is_valid_toml(file) {
        return String::new();
    }
    let file = with_unix_line_ends(file);
    let statements = split_statements(&file);

    let mut text = String::new();
    let mut content_end = 0;
    let mut is_skipping = false;
    for (index, is_kept) in select(&statements).into_iter().enumerate() {
        let statement = &statements[index];
        if !is_kept || (is_skipping && statement.is_blank()) {
            text.truncate(content_end);
            is_skipping = true;
            continue;
        }

        // At most one blank line remains where lines are left out.
        if is_skipping && !text.is_empty() && statements[index - 1].is_blank() {
            text.push('\n');
        }
        is_skipping = false;

        text.push_str(statement.text);
        if !statement.is_blank() {
            content_end = text.len();
        }
    }
    text
}

/// Returns the line and the name of the first foreign section. Without one, [`extract`] keeps all lines.
pub(super) fn find_foreign_section(text: &str) -> Option<(u32, String)> {
    let text = with_unix_line_ends(text);
    let statements = split_statements(&text);

    for (statement, name) in statements.iter().zip(section_names(&statements)) {
        if let Some(name) = name
            && !is_catalog_section(&name)
        {
            let line = text[..statement.start].matches('\n').count() + 1;
            return Some((u32::try_from(line).unwrap_or(u32::MAX), name));
        }
    }
    None
}

/// Returns, for each statement, the top-level section that it begins. Headers do that, and keys above the first
/// header, also if they are commented out.
fn section_names(statements: &[Statement<'_>]) -> Vec<Option<String>> {
    let mut names = Vec::new();
    let mut is_below_header = false;
    let mut is_below_commented_header = false;

    for (index, statement) in statements.iter().enumerate() {
        let name = if let Some(name) = find_annotated_header(statement, statements.get(index + 1)) {
            is_below_commented_header = true;
            Some(name)
        } else if let Some(inner) = statement.commented_out() {
            is_below_commented_header |= inner.is_header();
            let begins_section = inner.is_header() || !(is_below_header || is_below_commented_header);
            // `# [draft]` is an ordinary comment.
            inner
                .path
                .into_iter()
                .next()
                .filter(|name| begins_section && is_known_section(name))
        } else if statement.is_header() || !is_below_header {
            statement.path.first().cloned()
        } else {
            None
        };

        is_below_header |= statement.is_header();
        names.push(name);
    }
    names
}

/// Returns the foreign section in a comment such as `# Until May: [[webhook]]`, if the next comment is one of its keys.
fn find_annotated_header(statement: &Statement<'_>, next: Option<&Statement<'_>>) -> Option<String> {
    if !statement.is_comment() || !statement.text.contains('[') {
        return None;
    }
    let below = next?.commented_out().filter(|below| !below.is_header())?;
    let key = below.path.first()?;

    for section in descriptions() {
        let top_level = section.name.split('.').next()?;
        let is_named = statement.text.contains(&format!("[{}]", section.name));
        if is_named && !is_catalog_section(top_level) && section.keys.iter().any(|known| known.name == key) {
            return Some(top_level.to_owned());
        }
    }
    None
}

fn is_known_section(name: &str) -> bool {
    descriptions().iter().any(|section| section.name == name)
}

/// Returns, for each statement, whether it belongs to the catalog.
fn select(statements: &[Statement<'_>]) -> Vec<bool> {
    let names = section_names(statements);

    // The head of the file goes with the first section.
    let first_name = statements.iter().find_map(|statement| statement.path.first());
    let mut is_in_catalog = first_name.is_none_or(|name| is_catalog_section(name));
    let mut is_kept = is_in_catalog;

    let mut selected = Vec::new();
    for (index, statement) in statements.iter().enumerate() {
        if let Some(name) = &names[index] {
            if !statement.is_comment() {
                is_in_catalog = is_catalog_section(name);
            }
            is_kept = is_in_catalog && is_catalog_section(name);

            let start = if is_kept {
                start_of_own_comments(statements, &selected, index)
            } else {
                start_of_foreign_comments(statements, &names, index)
            };
            selected[start..].fill(is_kept);
        } else if !statement.path.is_empty() {
            // A key ends a section that is commented out.
            is_kept = is_in_catalog;
        }

        selected.push(is_kept);
    }
    selected
}

/// Returns the index of the first comment that surely describes the catalog's section at `index`.
fn start_of_own_comments(statements: &[Statement<'_>], selected: &[bool], index: usize) -> usize {
    let start = start_of_prose(statements, index);
    let touches_foreign_section = start > 0 && !selected[start - 1] && !statements[start - 1].is_blank();
    if touches_foreign_section { index } else { start }
}

/// Returns the index of the first comment that may describe the foreign section at `index`.
fn start_of_foreign_comments(statements: &[Statement<'_>], names: &[Option<String>], index: usize) -> usize {
    let previous = (0..index).rfind(|&above| names[above].is_some() || !statements[above].path.is_empty());
    let first = previous.map_or(0, |previous| previous + 1);
    let mut blanks = (first..index).filter(|&between| statements[between].is_blank());

    // The previous section keeps the comments directly below it, and the file keeps its head.
    let boundary = if previous.is_some() {
        blanks.next()
    } else {
        blanks.next_back()
    };
    boundary.unwrap_or(first)
}
