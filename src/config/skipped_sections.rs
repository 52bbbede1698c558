//! Warnings about the sections that `evenkeel apply` skips, because each peer reads them from its own file.

use evenkeel_cluster::catalog::schema::PARTS;
use evenkeel_core::model::SharedKind;
use evenkeel_core::settings::{DocumentTable, Warning};

/// Sections that mark a file as the whole settings of a peer. Nobody expects `apply` to take all of such a file.
const MARKS_OF_SETTINGS: [&str; 3] = ["peer", "cluster", "api"];

const MESSAGE: &str = "it is not applied, because it is no part of the catalog; write it into evenkeel.toml of each peer, and reload them";

/// A section that its author may expect to take effect.
#[derive(Debug)]
pub(crate) struct SkippedSection {
    pub(crate) warning: Warning,
    /// The name of a listener in the whole settings of a peer. It needs no warning if the peer has it already.
    pub(crate) unless_listener: Option<String>,
}

/// Returns a warning for each section that `evenkeel apply` skips although the user may expect it to take effect. In
/// the whole settings file of a peer, that is only true of listeners which the peer does not have yet.
pub(super) fn find_skipped_sections(root: &DocumentTable) -> Vec<SkippedSection> {
    let is_whole_settings = MARKS_OF_SETTINGS.iter().any(|key| root.get(key).is_some());

    let mut skipped = Vec::new();
    for (key, value) in &root.0 {
        let is_applied = key == "site" || PARTS.contains(&key.as_str());
        let is_skip_expected = is_whole_settings && key != "listener";
        if is_applied || is_skip_expected {
            continue;
        }

        let message = if SharedKind::ALL.iter().any(|kind| kind.section() == key) {
            format!("it is not applied, because it is no part of the catalog; write [[shared.{key}]] for all peers")
        } else {
            MESSAGE.to_owned()
        };
        for section in value.elements() {
            let name = section.as_table().and_then(|table| table.text("name"));
            let label = name.map_or_else(|| key.clone(), |name| format!("{key} {name:?}"));
            // In a whole settings file, only listeners get here. Their warning is dropped if the peer has them already.
            let listener_name = if is_whole_settings {
                name.map(str::to_owned)
            } else {
                None
            };

            skipped.push(SkippedSection {
                warning: Warning {
                    origin: section.origin.clone(),
                    key: label,
                    message: message.clone(),
                },
                unless_listener: listener_name,
            });
        }
    }
    skipped
}
