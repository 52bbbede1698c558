//! Converts the settings file, the environment and the flags to the settings of each module and a catalog.
//!
//! [`load`] and [`load_text`] return the settings for [`start`](crate::start()). Most programs use
//! [`Peer::builder`](crate::Peer::builder) instead.

// Each key is declared once, with its name, type, range, default and description: beside the code that uses it, or in
// this folder if its section only names files or other parts. This declaration reads the key, and generates the
// reference in `docs/reference/settings.md`.

mod addresses;
mod api;
pub(crate) mod api_settings;
pub(crate) mod api_users;
mod catalog_part;
pub(crate) mod catalog_text;
mod catalog_warnings;
mod client_regions;
mod cluster;
mod compat;
pub(crate) mod descriptions;
mod dns;
mod driver;
mod file;
mod finding;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
mod geoip;
mod hazards;
mod hosts;
mod idle_protections;
mod listener_parts;
mod loaded;
mod missing_parts;
mod node_identity;
mod node_regions;
mod open_logins;
mod optional_parts;
mod overrides;
mod peer;
mod program;
mod protocols;
mod receiver;
#[cfg(test)]
mod reference;
mod references;
mod routes;
mod second_ways;
mod sections;
mod settings;
mod shared;
mod short_forms;
mod sites;
mod skipped_sections;
mod sources;
#[cfg(test)]
mod tests;
mod tls_profile;
mod traffic;

pub(crate) use addresses::conflict_reason;
pub(crate) use api::parse_time_or_date;
pub(crate) use catalog_part::{CatalogSections, FileKind, LongFormCheck, read_catalog_sections};
pub(crate) use catalog_warnings::find_catalog_warnings;
pub(crate) use cluster::{PORT as CLUSTER_PORT, reread_key_files};
#[doc(hidden)]
pub use evenkeel_core::settings::Setting;
#[doc(inline)]
pub use evenkeel_core::settings::{DocumentError, DocumentFault, ValueOrigin, Warning};
pub(crate) use hazards::{find_hazards, first_at_each_place};
pub(crate) use loaded::describe_fault;
pub use loaded::{LoadedSettings, SettingsError};
#[cfg(feature = "cli")]
pub(crate) use overrides::preferred_editor;
pub(crate) use overrides::{COMMAND_SOCKET, PREDECESSOR_VARIABLE};
pub(crate) use overrides::{os_user_name, secret_variable, user_file_path};
pub(crate) use program::{ProgramSettings, builder_error, builder_origin, key_error};
pub use settings::Settings;
pub(crate) use shared::{ItemSettings, MergedItem, check_shared_keys, read_merged_item, read_shared_items};
pub(crate) use sites::SitePlaces;
pub(crate) use skipped_sections::SkippedSection;
#[doc(hidden)]
pub use sources::{Environment, MachineDefaults, StateFolder};
pub use sources::{SettingsFlags, SettingsSources};

use std::path::Path;
use std::sync::Arc;

use evenkeel_cluster::catalog::limit_counts;
use evenkeel_core::settings::{DocumentReader, DocumentTable, parse_toml};

use self::optional_parts::OptionalParts;
use self::program::ProgramInput;
use self::sections::FileSections;

/// Loads the settings from all sources. The error lists all keys that are invalid.
pub fn load(sources: &SettingsSources) -> Result<LoadedSettings, SettingsError> {
    load_as(FileKind::Settings, sources)
}

/// Loads the settings like [`load`], from a file of this kind.
pub(crate) fn load_as(kind: FileKind, sources: &SettingsSources) -> Result<LoadedSettings, SettingsError> {
    let Some(path) = sources.file() else {
        return read_text(FileKind::Settings, "no settings file", "", None, sources);
    };

    let text = file::read_file(path, traffic::MINIMAL_FILE).map_err(|mut errors| {
        if sources.file.is_none() {
            for hint in errors.faults.iter_mut().filter_map(|fault| fault.hint.as_mut()) {
                hint.insert_str(0, &format!("{} is set to this path; ", sources::FILE_VARIABLE));
            }
        }
        errors
    })?;
    read_text(kind, &path.display().to_string(), &text, path.parent(), sources)
}

/// Loads the settings like [`load`], with `text` in place of a settings file. Errors call it `settings`.
pub fn load_text(text: &str, sources: &SettingsSources) -> Result<LoadedSettings, SettingsError> {
    read_text(FileKind::Settings, "settings", text, None, sources)
}

/// Loads the settings from the text of a file in `folder`, whose name in messages is `path`.
fn read_text(
    kind: FileKind,
    path: &str,
    text: &str,
    folder: Option<&Path>,
    sources: &SettingsSources,
) -> Result<LoadedSettings, SettingsError> {
    let path: Arc<str> = Arc::from(path);
    let root = parse_toml(&path, text)?;
    let mut loaded = read_document(kind, path, root, folder, sources, None)?;
    loaded.add_catalog_text(text);
    Ok(loaded)
}

/// Checks the document `root`, which is from a file or from the builder of a `program`. Environment variables and flags
/// override its keys. Both the settings and the error come with the warnings.
fn read_document(
    kind: FileKind,
    path: Arc<str>,
    mut root: DocumentTable,
    folder: Option<&Path>,
    sources: &SettingsSources,
    program: Option<ProgramInput>,
) -> Result<LoadedSettings, SettingsError> {
    let is_embedded = program.is_some();
    let program = program.unwrap_or_default();
    let mut reader = DocumentReader::for_file(folder, descriptions::descriptions());

    overrides::apply(&mut reader, &mut root, sources);
    let parts = OptionalParts::from_document(&root);
    let sites = sites::expand(&mut reader, &mut root);
    let own_items = shared::take_own_items(&mut reader, &mut root);
    short_forms::expand(&mut root);
    // Taken before the defaults, because a written `count` changes a stored limit, and the default does not.
    let desired = catalog_part::catalog_document(&root);
    limit_counts::complete_document(&mut root);

    let sections = reader.read(&root, ValueOrigin::File { path, line: 0 }, |s| {
        FileSections::read(s, &sources.machine, parts, &program.cluster)
    });
    let follows_file = sections.as_ref().is_none_or(FileSections::follows_file);
    references::report_broken_references(&mut reader, kind, parts.has_cluster, follows_file, &program.drivers);
    shared::report_invalid_keys(&mut reader, &root);

    if is_embedded && sections.as_ref().is_some_and(|sections| sections.catalog.accept_shared) {
        let hint = "remove it, and give the builder the listeners that the program needs";
        reader.error(
            "catalog.accept_shared",
            "an embedded peer takes no shared settings",
            hint,
        );
    }

    let mut settings = sections.and_then(|sections| sections.build(&mut reader, desired.ok()?));
    if let Some(settings) = &mut settings {
        settings.peer.shared.own_items = own_items;
        settings.peer.shared.settings_folder = folder.map(Path::to_owned);
        warn_of_probable_mistakes(&mut reader, settings, kind, sources, is_embedded);
    }

    // Messages must name the [[site]] that the user wrote, not the pools and routes generated from it.
    let mut warnings = reader.take_warnings();
    for warning in &mut warnings {
        warning.key = sites.reword(&warning.key);
        warning.message = sites.reword(&warning.message);
    }
    sites.reword_errors(&mut reader.faults);

    match settings {
        Some(settings) => Ok(LoadedSettings {
            settings,
            warnings,
            values: reader.settings,
            files: reader.files,
        }),
        None => Err(SettingsError {
            faults: reader.faults.sort_by_origin(),
            warnings,
            files: reader.files,
        }),
    }
}

/// Warns of valid settings that do not fit each other, the machine or the environment.
fn warn_of_probable_mistakes(
    reader: &mut DocumentReader,
    settings: &Settings,
    kind: FileKind,
    sources: &SettingsSources,
    is_embedded: bool,
) {
    let peer = &settings.peer;

    catalog_warnings::warn_of_catalog(reader, peer);
    hazards::warn_of_hazards(reader, peer);
    if kind == FileKind::Settings {
        addresses::warn_of_missing(reader, settings, &sources.machine);
        references::warn_of_unused_sections(reader, peer, is_embedded);
        missing_parts::warn_of_missing_peer_parts(reader, peer);
        shared::warn_of_ignored_items(reader, peer);
    }
    compat::warn_of_confused_strategies(reader, peer.catalog.pools(), &sources.environment);
}
