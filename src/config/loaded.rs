//! Result of loading the settings.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;

use evenkeel_core::settings::{DocumentError, DocumentFault, Setting, Warning};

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
