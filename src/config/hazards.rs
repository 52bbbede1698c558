//! The list of findings in a valid catalog that need a decision of the operator.
//!
//! `api/catalog/hazards.rs` refuses the writes that add one, and shows the stored ones in `health`. A settings file is
//! never refused for them, because a peer has to start.

use std::collections::HashSet;

use evenkeel_cluster::catalog::find_unclear_spares;
use evenkeel_core::model::Hazard;
use evenkeel_core::settings::DocumentReader;

use super::{idle_protections, open_logins, second_ways};
use crate::peer::PeerSettings;

/// Each function finds one kind of hazard in the catalog of a peer. It reads nothing but these settings.
const DETECTORS: &[fn(&PeerSettings) -> Vec<Hazard>] = &[
    // Requests that avoid a login, a check, a list of clients, a refusal or client certificates.
    second_ways::find_open_ways,
    second_ways::find_skipped_protections,
    idle_protections::find_idle_protections,
    |peer| open_logins::find_logins_for_everybody(&peer.catalog),
    |peer| find_unclear_spares(&peer.catalog),
];

/// Maximum number of hazards that one output lists. One mistake can cause a hazard in each site.
const SHOWN_MAX: usize = 20;

/// Returns all hazards in the catalog of a peer. Blocks.
pub(crate) fn find_hazards(peer: &PeerSettings) -> Vec<Hazard> {
    DETECTORS.iter().flat_map(|detect| detect(peer)).collect()
}

/// Returns the hazards to show: one of each kind for each place that has to change.
pub(crate) fn first_at_each_place<'h>(hazards: impl IntoIterator<Item = &'h Hazard>) -> Vec<&'h Hazard> {
    let mut places = HashSet::new();
    let firsts = hazards
        .into_iter()
        .filter(|hazard| places.insert((hazard.code, &hazard.key)));
    firsts.take(SHOWN_MAX).collect()
}

pub(super) fn warn_of_hazards(reader: &mut DocumentReader, peer: &PeerSettings) {
    for hazard in first_at_each_place(&find_hazards(peer)) {
        let message = format!("{}; {}. `apply` refuses this if it is new", hazard.wrong, hazard.hint);
        reader.warn(&hazard.key, message);
    }
}
