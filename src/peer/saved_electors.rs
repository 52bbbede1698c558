//! Saves what a peer knows about the other electors. After its next start, it dials their addresses like seeds, so its
//! seeds need not name the peers that have joined after it. And it knows the version of one that is down.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use evenkeel_cluster::context::PeerContext;
use evenkeel_cluster::saved::SavedFile;
use evenkeel_cluster::state::State;
use evenkeel_cluster::supervise::ChildSpec;
use evenkeel_core::model::PeerId;
use evenkeel_core::settings::CatalogLevel;
use evenkeel_core::sys::DataFolder;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

/// The last news of another elector.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub(super) struct SavedElector {
    pub(super) address: SocketAddr,
    /// The level of the catalog that it understands.
    level: Option<String>,
}

pub(super) type SavedElectors = BTreeMap<PeerId, SavedElector>;

pub(super) const ELECTORS: SavedFile = SavedFile {
    name: "electors.json",
    bytes_max: 16 * 1024,
    pause: Duration::from_millis(100),
    if_lost: "After a restart, this peer finds its cluster only through its seeds.",
};

/// Restores the catalog levels of the electors. Returns two children: one writes the file, the other gives it the
/// electors whenever they change.
pub(super) fn children(context: &PeerContext, folder: &DataFolder, saved: &Arc<SavedElectors>) -> [ChildSpec; 2] {
    // An elector with a lower level than this peer may be down for its upgrade, so its saved level may be outdated.
    let trusted_levels = saved.iter().filter_map(|(id, elector)| {
        let level: CatalogLevel = elector.level.as_ref()?.parse().ok()?;
        (level >= CatalogLevel::OWN).then(|| (id.clone(), level))
    });
    let levels = Arc::new(trusted_levels.collect());
    context.state.update(|state| state.levels = levels);

    let (electors, to_write) = watch::channel(Arc::clone(saved));
    let watch_electors = ChildSpec::task(
        "saved-electors",
        (context.state.clone(), electors),
        |(state_cell, electors)| async move {
            loop {
                let last_sent = Arc::clone(&electors.borrow());
                let has_changed = |state: &State| current_electors(state, &last_sent) != *last_sent;
                let state = state_cell.wait_for(has_changed).await;
                electors.send_replace(Arc::new(current_electors(&state, &last_sent)));
            }
        },
    );
    [ELECTORS.child("electors-file", folder, to_write), watch_electors]
}

/// Returns the other electors now. One that gossip has forgotten keeps its address in `known`.
fn current_electors(state: &State, known: &SavedElectors) -> SavedElectors {
    let Some(electors) = &state.election.electors else {
        return known.clone();
    };

    let describe = |id: &PeerId| {
        let address = state.peers.iter().find(|row| row.id == *id).map(|row| row.address);
        let address = address.or_else(|| Some(known.get(id)?.address))?;
        let level = state.levels.get(id).map(|level| level.to_string());
        Some((id.clone(), SavedElector { address, level }))
    };
    electors.iter().filter_map(describe).collect()
}
