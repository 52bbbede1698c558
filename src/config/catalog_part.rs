//! The catalog sections of a settings file, without the others, for commands that send them to a peer: the file may
//! belong to another machine.

use std::path::Path;
use std::sync::Arc;

use evenkeel_cluster::catalog::JsonObject;
use evenkeel_cluster::catalog::schema::PARTS;
use evenkeel_core::model::CatalogParts;
use evenkeel_core::settings::DocumentReader;
use evenkeel_core::settings::{
    DocumentError, DocumentFault, DocumentTable, ValueOrigin, find_nearest, parse_toml, shorten,
};

use super::descriptions::descriptions;
use super::file::{STANDARD_INPUT, read_file, read_standard_input};
use super::sites::{self, SitePlaces};
use super::skipped_sections::{SkippedSection, find_skipped_sections};
use super::{catalog_text, shared, short_forms};

/// Description of the catalog in a file, for hints.
pub(super) const CATALOG: &str = "a catalog consists of [[site]], [[pool]], [[region]], [[server]], [[route]], \
    [[certificate]], [acme], [failover], [alerts] and [shared]";

/// The two kinds of files that users write.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum FileKind {
    /// The settings of a peer, with or without a catalog.
    Settings,
    /// A catalog for `evenkeel apply`. The listeners and other sections that it needs are in the files of the peers.
    Catalog,
}

impl FileKind {
    /// Returns the kind of a file. One that cannot be read counts as settings, which then report the error.
    pub(crate) fn of_file(path: &Path) -> Self {
        // A pipe can be read only once.
        if !path.is_file() {
            return Self::Settings;
        }
        let Ok(text) = read_file(path, CATALOG) else {
            return Self::Settings;
        };
        let Ok(root) = parse_toml(&Arc::from(""), &text) else {
            return Self::Settings;
        };

        let is_catalog = !root.0.is_empty() && root.0.iter().all(|(key, _)| is_catalog_section(key));
        if is_catalog { Self::Catalog } else { Self::Settings }
    }
}

/// Selects whether the values in pools and routes are checked, which takes most of the time to read a text.
#[derive(Clone, Copy)]
pub(crate) enum LongFormCheck {
    Run,
    /// For a catalog that is checked elsewhere. A text with other errors is still checked, so that all are listed.
    Skip,
}

/// The catalog in a file.
#[derive(Debug)]
pub(crate) struct CatalogSections {
    pub(crate) desired: JsonObject,
    /// The catalog's sections as they are written, with their comments.
    pub(crate) text: String,
    pub(crate) sites: SitePlaces,
    pub(crate) skipped: Vec<SkippedSection>,
    /// The errors outside sites and shared settings, with their lines. A peer of a later version may accept these keys.
    pub(crate) other_faults: Vec<DocumentFault>,
}

/// Reads the catalog sections of a file. Every section must be one of a settings file, because a misspelled one would
/// otherwise remove a pool. Only the values of sites and shared settings are checked here, because the peer may run a
/// later version. The path `-` is the standard input.
pub(crate) fn read_catalog_sections(path: &Path) -> Result<CatalogSections, DocumentError> {
    let (source_name, text): (Arc<str>, String) = if path == Path::new("-") {
        (STANDARD_INPUT.into(), read_standard_input()?)
    } else {
        (path.display().to_string().into(), read_file(path, CATALOG)?)
    };

    let sections = expand_document(parse_toml(&source_name, &text)?, &text, LongFormCheck::Run)?;
    if sections.desired.is_empty() {
        let origin = ValueOrigin::File {
            path: source_name,
            line: 0,
        };
        let fault = DocumentFault::new(origin, "", "the file has no catalog part");
        let hint =
            format!("{CATALOG}; add a [[site]] or a [[pool]]; to change the catalog in use, run `evenkeel edit`");
        return Err(fault.with_hint(hint).into());
    }

    Ok(sections)
}

/// Returns the catalog in the document `root`, which was parsed from `text`.
pub(super) fn expand_document(
    mut root: DocumentTable,
    text: &str,
    check: LongFormCheck,
) -> Result<CatalogSections, DocumentError> {
    check_section_names(&root)?;
    // The conversion serves only as a check: it rejects text without quotes, also in sections that are skipped.
    for (_, value) in &root.0 {
        value.to_json()?;
    }
    let skipped = find_skipped_sections(&root);

    let mut reader = DocumentReader::for_file(None, descriptions());
    let sites = sites::expand(&mut reader, &mut root);
    short_forms::expand(&mut root);
    let other_faults = match check {
        LongFormCheck::Skip if reader.faults.count() == 0 && has_valid_shared_keys(&root) => Vec::new(),
        _ => check_sites(reader, &root, &sites)?,
    };

    let desired = catalog_document(&root)?;
    let text = catalog_text::add_implied_pools(&catalog_text::extract(text), &desired);
    Ok(CatalogSections {
        desired,
        text,
        sites,
        skipped,
        other_faults,
    })
}

/// Returns true if the top-level section with this name belongs to the catalog.
pub(super) fn is_catalog_section(name: &str) -> bool {
    name == "site" || PARTS.contains(&name)
}

/// Returns an error for each section that a settings file cannot have.
fn check_section_names(root: &DocumentTable) -> Result<(), DocumentError> {
    let names: Vec<&str> = descriptions()
        .iter()
        .map(|section| section.name.as_str())
        .filter(|name| !name.contains('.'))
        .collect();

    let mut errors = DocumentError::default();
    for (key, value) in root.0.iter().filter(|(key, _)| !names.contains(&key.as_str())) {
        let hint = match find_nearest(key, names.iter().copied()) {
            Some(meant) => format!("did you mean {meant}?"),
            None => CATALOG.to_owned(),
        };
        let fault = DocumentFault::new(value.origin.clone(), shorten(key), "there is no such section");
        errors.push(fault.with_hint(hint));
    }

    if errors.count() > 0 { Err(errors) } else { Ok(()) }
}

fn has_valid_shared_keys(root: &DocumentTable) -> bool {
    let mut reader = DocumentReader::default();
    shared::report_invalid_keys(&mut reader, root);
    reader.faults.count() == 0
}

/// Checks the pools, routes and certificates that the sites in `root` were expanded to, and fails with the errors that
/// belong to a site or to shared settings. The peer that gets the catalog could not tell their line numbers.
/// Otherwise returns the other errors.
fn check_sites(
    mut reader: DocumentReader,
    root: &DocumentTable,
    sites: &SitePlaces,
) -> Result<Vec<DocumentFault>, DocumentError> {
    let parts: DocumentTable = PARTS
        .iter()
        .filter_map(|part| Some((*part, root.get(part)?.clone())))
        .collect();
    reader.read(&parts, ValueOrigin::Default, CatalogParts::read);
    shared::report_invalid_keys(&mut reader, root);

    // Only references to pools are checked. Sections such as [[tls]] are in the settings files of the peers.
    for reference in reader.broken_references() {
        if reference.targets == ["pool"] {
            reader.report_reference(&reference);
        }
    }

    // After this, an error in a generated pool or route has the key of its site.
    sites.reword_errors(&mut reader.faults);
    let is_checked_here = |fault: &DocumentFault| fault.key.starts_with("site") || fault.key.starts_with("shared");
    let (faults, other_faults): (Vec<_>, Vec<_>) = reader.faults.faults.into_iter().partition(is_checked_here);
    if faults.is_empty() {
        return Ok(other_faults);
    }

    let errors = DocumentError {
        faults,
        ..DocumentError::default()
    };
    Err(errors.sort_by_origin())
}

/// Returns the catalog sections of a document as JSON. Fails if one of their values is not valid TOML.
pub(super) fn catalog_document(root: &DocumentTable) -> Result<JsonObject, DocumentError> {
    let parts = PARTS.iter().filter_map(|part| Some((*part, root.get(part)?)));
    parts
        .map(|(part, value)| Ok((part.to_owned(), value.to_json()?)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_sections(text: &str) -> Result<JsonObject, String> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("evenkeel.toml");
        std::fs::write(&path, text).unwrap();
        read_catalog_sections(&path)
            .map(|sections| sections.desired)
            .map_err(|faults| faults.to_string())
    }

    #[test]
    fn only_the_catalog_sections_are_read() {
        let text = r#"[cluster]
listen = "10.0.0.1:7940"
key_file = "/nowhere"
[[pool]]
name = "web"
retries = 3"#;
        let desired = read_sections(text).unwrap();
        assert_eq!(
            serde_json::Value::Object(desired),
            serde_json::json!({"pool": [{"name": "web", "retries": 3}]})
        );
    }

    #[test]
    fn a_missing_file_is_named() {
        let folder = tempfile::tempdir().unwrap();
        let error = read_catalog_sections(&folder.path().join("catalog.toml"))
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("catalog.toml\n    wrong:   there is no such file\n    hint:    check the path"),
            "{error}"
        );
        assert!(!error.contains("REGIONAL_ENDPOINTS"), "{error}");
    }

    #[test]
    fn misspelled_and_missing_catalog_sections_are_errors() {
        let errors = read_sections(
            r#"[[pol]]
name = "web""#,
        )
        .unwrap_err();
        assert!(
            errors.contains("line 1: pol") && errors.contains("did you mean pool?"),
            "{errors}"
        );
        let errors = read_sections(
            r#"[peer]
id = "ams-1""#,
        )
        .unwrap_err();
        assert!(errors.contains("no catalog part"), "{errors}");
        let errors = read_sections("[[pool]]\nname = web").unwrap_err();
        assert!(errors.contains("line 2"), "{errors}");
    }
}
