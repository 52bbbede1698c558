//! Reference of all settings, generated from their definitions.

use std::fmt::Write as _;

use evenkeel_core::model::{NAME_ALLOWED, NAME_CHARACTERS};
use evenkeel_core::settings::{KeyDescription, SectionDescription};

use super::compat::VARIABLES;
use super::descriptions::descriptions;
use super::overrides::variables_of;
use super::sources::SettingsFlags;

const HEAD: &str = include_str!("reference_head.md");

const INHERITED: &str = include_str!("reference_compat.md");

/// Generates `docs/reference/settings.md`, a page in Markdown with all settings.
pub(super) fn reference() -> String {
    let mut page = HEAD.replace("NAME_CHARACTERS", &show_signs(NAME_CHARACTERS));

    for SectionDescription {
        name,
        header,
        doc,
        keys,
        ..
    } in descriptions()
    {
        page += &format!(
            "\n## `{header}`\n\n{doc}\n\n| key | allowed | default | what it does |\n| --- | --- | --- | --- |\n"
        );
        for key in keys {
            let allowed = format_cell(&key.allowed.replace(NAME_ALLOWED, "a name"));
            let default = format_cell(&key.default);
            let description = format_description(name, key).replace('|', "\\|");
            page += &format!("| `{}` | {allowed} | {default} | {description} |\n", key.name);
        }
    }

    page + "\n" + INHERITED
}

/// Returns the text for the column "what it does": the doc of a key, its requirements, its flag and its variables.
fn format_description(section: &str, key: &KeyDescription) -> String {
    let mut text = key.doc.to_owned();
    if let Some(condition) = key.only_with {
        text += &format!(" Only with {}.", format_cell(condition));
    }
    if let Some(level) = key.level {
        text += &format!(" All peers need version {}.", level.version());
    }
    if let Some((flag, _)) = SettingsFlags::default().get(section, key.name) {
        text += &format!(" Flag: `{flag}`.");
    }

    let compat_variables = VARIABLES
        .iter()
        .filter(|(_, variable_section, variable_key)| *variable_section == section && *variable_key == key.name);
    let strongest_first = variables_of(section, key.name).into_iter().rev();
    let variables = strongest_first.chain(compat_variables.map(|(name, ..)| (*name).to_owned()));
    let names: Vec<String> = variables.map(|name| format!("`{name}`")).collect();
    if !names.is_empty() {
        text += &format!(" Environment: {}.", names.join(", "));
    }
    text
}

/// Formats quoted texts in a table cell as code, so that Markdown does not change them.
fn format_cell(text: &str) -> String {
    let mut out = String::new();
    for (index, part) in text.split('"').enumerate() {
        let is_quoted = index % 2 == 1;
        if is_quoted {
            let _ = write!(out, "`\"{part}\"`");
        } else {
            out.push_str(part);
        }
    }
    out.replace('|', "\\|")
}

/// Formats the punctuation marks in a list of allowed characters as code: ` _ ` becomes `` `_` ``.
fn show_signs(characters: &str) -> String {
    let show = |word: &str| {
        if matches!(word, "." | "_" | "-") {
            format!("`{word}`")
        } else {
            word.to_owned()
        }
    };
    characters.split(' ').map(show).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(
        clippy::disallowed_methods,
        reason = "writes the page instead of comparing it, on request"
    )]
    fn the_settings_reference_matches_the_code() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/settings.md");
        if std::env::var("EVENKEEL_TEST_WRITE_DOCS").is_ok() {
            std::fs::create_dir_all(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference")).unwrap();
            std::fs::write(path, reference()).unwrap();
        }
        let page = std::fs::read_to_string(path).unwrap_or_default();
        assert!(
            page == reference(),
            "{path} is out of date; update it with EVENKEEL_TEST_WRITE_DOCS=1 cargo test --workspace --lib config"
        );
    }
}
