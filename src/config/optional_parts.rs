//! The parts of a peer that run only if the settings ask for them.

use evenkeel_core::settings::DocumentTable;

use super::{cluster, dns};

/// The optional parts that a peer has. One environment can serve peers with different files, so a variable such as
/// `EVENKEEL_CLUSTER_NAME` alone enables none.
#[derive(Clone, Copy, Default)]
pub(super) struct OptionalParts {
    pub(super) has_cluster: bool,
    pub(super) has_dns: bool,
    /// True if the file has sites, or says where its catalog comes from.
    pub(super) has_catalog: bool,
}

impl OptionalParts {
    pub(super) fn from_document(root: &DocumentTable) -> Self {
        Self {
            has_cluster: is_enabled(root, "cluster", &cluster::JOINING_KEYS),
            has_dns: is_enabled(root, "dns", &dns::ENABLING_KEYS),
            has_catalog: root.get("site").is_some() || is_enabled(root, "catalog", &[]),
        }
    }
}

/// Returns true if the file has a section, or if a variable or a flag sets one of its `keys`.
fn is_enabled(root: &DocumentTable, section: &str, keys: &[&str]) -> bool {
    let Some(section) = root.get(section) else { return false };
    // `--seeds ""` names no peer to join.
    let counts = |key: &str, text: &str| key != "seeds" || text.split(',').any(|seed| !seed.trim().is_empty());
    let is_set = |key: &&str| {
        section
            .as_table()
            .and_then(|table| table.text(key))
            .is_some_and(|text| counts(key, text))
    };
    section.origin.is_document() || keys.iter().any(is_set)
}
