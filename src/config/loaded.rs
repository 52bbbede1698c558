//! Result of loading the settings.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;

use evenkeel_cluster::catalog::schema::PARTS;
use evenkeel_cluster::catalog::{CatalogText, TEXT_NOT_STORED};
use evenkeel_core::settings::{DocumentError, DocumentFault, Setting, ValueOrigin, Warning};

use super::catalog_text;
use super::settings::Settings;

/// Valid settings, with which a peer can start.
#[derive(Clone)]
pub struct LoadedSettings {
    /// The settings.
    pub settings: Settings,
    /// Warnings about probable mistakes in the settings.
    pub warnings: Vec<Warning>,
    /// All settings in effect, with their origins, in the order of the reference. For nodes only those that are set.
    pub values: Vec<Setting>,
    /// Other files that were read, such as certificates and keys.
    pub files: BTreeSet<PathBuf>,
}

impl LoadedSettings {
    /// Adds the catalog's sections of `file`, the text of the settings file, if they alone result in the catalog.
    pub(super) fn add_catalog_text(&mut self, file: &str) {
        let peer = &mut self.settings.peer;
        if peer.desired.is_empty() {
            return;
        }

        let text = catalog_text::add_implied_pools(&catalog_text::extract(file), &peer.desired);
        if text.is_empty() {
            return;
        }
        // Reading a large catalog again takes time, and only an override can make it differ.
        if self.values.iter().any(overrides_catalog) {
            let is_same = catalog_text::read("settings", &text).is_ok_and(|read| read.desired == *peer.desired);
            if !is_same {
                return;
            }
        }

        match CatalogText::new(&text) {
            Ok(text) => peer.text = Some(text),
            Err(error) if peer.follow_file => self.warnings.push(Warning {
                origin: ValueOrigin::Default,
                key: String::new(),
                message: format!("{TEXT_NOT_STORED}: {error}. Keep a copy of the settings file."),
            }),
            Err(_) => {}
        }
    }
}

/// Returns true for a key of the catalog that an environment variable or a flag has set.
fn overrides_catalog(value: &Setting) -> bool {
    let is_override = matches!(value.origin, ValueOrigin::Environment { .. } | ValueOrigin::Flag { .. });
    is_override && PARTS.iter().any(|part| value.key.starts_with(*part))
}

/// Leaves out the list of all values, which is long.
impl fmt::Debug for LoadedSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LoadedSettings")
            .field("settings", &self.settings)
            .field("warnings", &self.warnings)
            .finish_non_exhaustive()
    }
}

/// Error for invalid settings.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SettingsError {
    /// All errors in the settings.
    pub faults: DocumentError,
    /// Warnings about probable mistakes, as far as the settings could be read.
    pub warnings: Vec<Warning>,
    /// Other files that the settings name, such as certificates and keys, as far as the settings could be read.
    pub files: BTreeSet<PathBuf>,
}

/// Writes the warnings, one per line, and then the errors.
impl fmt::Display for SettingsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for warning in &self.warnings {
            writeln!(f, "warning: {warning}")?;
        }
        if !self.warnings.is_empty() {
            writeln!(f)?;
        }
        self.faults.fmt(f)
    }
}

impl std::error::Error for SettingsError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.faults)
    }
}

impl From<DocumentError> for SettingsError {
    fn from(faults: DocumentError) -> Self {
        Self {
            faults,
            warnings: Vec::new(),
            files: BTreeSet::new(),
        }
    }
}

/// Describes an error in the settings. The value is left out, because it may be a secret in the wrong place.
pub(crate) fn describe_fault(fault: &DocumentFault) -> String {
    let DocumentFault { origin, key, wrong, .. } = fault;
    match key.as_str() {
        "" => format!("{origin}: {wrong}"),
        key => format!("{origin}: {key}: {wrong}"),
    }
}

#[cfg(test)]
mod tests {
    use crate::config::{SettingsSources, load_text};

    const LISTENER: &str = "[[listener]]\nname = 'web'\nlisten = '127.0.0.1:8000'\npool = 'web'\n";
    const POOL: &str = "[[pool]]\nname = 'web' # the shop\n";

    #[test]
    fn the_settings_have_a_text_unless_the_environment_changes_their_catalog() {
        for (variable, expected) in [
            (("EVENKEEL_LOG_LEVEL", "debug"), Some(POOL)),
            (("EVENKEEL_ACME_EMAIL", "ada@example.com"), None),
            (("REGIONAL_ENDPOINTS", "us-east:http://192.0.2.1"), None),
        ] {
            let sources = SettingsSources {
                environment: [variable].into_iter().collect(),
                ..SettingsSources::default()
            };
            let loaded = load_text(&format!("{LISTENER}{POOL}"), &sources).unwrap();
            let text = loaded.settings.peer.text.and_then(|text| text.read());
            assert_eq!(text.as_deref(), expected, "{variable:?}");
        }
    }
}
