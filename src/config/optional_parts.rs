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
    if section.origin.is_document() {
        return true;
    }

    let Some(table) = section.as_table() else { return false };
    keys.iter().any(|&key| match table.text(key) {
        // `--seeds ""` names no peer to join.
        Some(seeds) if key == "seeds" => seeds.split(',').any(|seed| !seed.trim().is_empty()),
        Some(_) => true,
        None => false,
    })
}
