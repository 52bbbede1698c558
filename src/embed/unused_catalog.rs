//! Warns of the sections in the settings of a program that the catalog of its cluster overrides.

use evenkeel_cluster::catalog::limit_counts;
use evenkeel_cluster::state::State;
use serde_json::Value;

use crate::config::{self, LoadedSettings, Warning};

const NO_EFFECT: &str = "it has no effect, because this peer uses the catalog of its cluster; put it into that \
    catalog with `evenkeel apply`, and remove it here";

/// Adds a warning for each section of the program's catalog that the cluster's catalog lacks, or has with other values.
pub(super) fn warn_of_unused_catalog(loaded: &mut LoadedSettings, state: &State) {
    let peer = &loaded.settings.peer;
    let committed = state.applied.revision().map(|_| state.applied.desired());
    // The first catalog comes from a peer with a data folder. Without such a peer, each one keeps its own.
    let expects_catalog = peer.is_transient() && state.peers.iter().any(|row| !row.is_transient);
    if peer.follow_file || (committed.is_none() && !expects_catalog) {
        return;
    }

    let desired = limit_counts::complete_file(&peer.desired, state.applied.desired());
    for (part, written) in &desired {
        let in_effect = committed
            .and_then(|catalog| catalog.get(part))
            .map(sections)
            .unwrap_or_default();
        for section in sections(written).iter().filter(|section| !in_effect.contains(section)) {
            let key = match section["name"].as_str().or(section["id"].as_str()) {
                Some(name) => format!("{part} \"{name}\""),
                None => part.clone(),
            };
            let first_value = loaded
                .values
                .iter()
                .find(|value| value.key.starts_with(&key) && value.origin.is_document());
            loaded.warnings.push(Warning {
                origin: first_value.map_or_else(config::builder_origin, |value| value.origin.clone()),
                key,
                message: NO_EFFECT.to_owned(),
            });
        }
    }
}

/// Returns the sections of a list such as `[[pool]]`, or a single one such as `[alerts]`.
fn sections(part: &Value) -> &[Value] {
    match part {
        Value::Array(list) => list,
        single => std::slice::from_ref(single),
    }
}
