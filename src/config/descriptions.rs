//! Descriptions of all sections and keys of the settings file, for hints and for the reference.

use std::sync::LazyLock;

use evenkeel_core::settings::{SectionDescription, describe};

use super::cluster::ClusterOverrides;
use super::optional_parts::OptionalParts;
use super::sections::FileSections;
use super::sources::MachineDefaults;

/// Returns the description of all sections and keys.
pub(crate) fn descriptions() -> &'static [SectionDescription] {
    static SECTIONS: LazyLock<Vec<SectionDescription>> = LazyLock::new(|| {
        describe(|s| {
            FileSections::read(
                s,
                &MachineDefaults::default(),
                OptionalParts::default(),
                &ClusterOverrides::default(),
            )
        })
    });
    &SECTIONS
}
