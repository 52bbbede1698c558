//! The layer of shared settings below the file of this machine.
//!
//! `selection.rs` chooses the form of each item, with the checks in `obstacles.rs`, and `merge.rs` adds the result to
//! the machine's own settings. `saved.rs` keeps it for the next start, and `report.rs` describes it for users.
//! `process/reload/shared.rs` applies it to the running peer, in the order that `transition.rs` decides.

mod merge;
mod obstacles;
mod report;
mod restrictions;
mod saved;
mod selection;
#[cfg(test)]
mod tests;
mod transition;

use std::net::SocketAddr;

use evenkeel_core::model::{Member, SharedItem};
use evenkeel_core::settings::Setting;

use self::saved::SavedSelection;
use self::selection::Selector;
use crate::config::Settings;

pub(super) use self::merge::is_item_key;
pub(super) use self::saved::SelectionFile;
pub(super) use self::selection::{ItemSelection, SelectionCause};

/// The shared settings of this peer.
pub(crate) struct SharedLayer {
    member: Member,
    /// The last settings of the machine's file that were accepted, without their catalog.
    own: Settings,
    /// The values of the listeners, addresses, folders and webhooks in `own`.
    own_values: Vec<Setting>,
    /// The items that the peer should have.
    pub(super) wanted: Vec<SharedItem>,
    /// The items that it has.
    pub(super) selection: ItemSelection,
    pub(super) file: SelectionFile,
}

impl SharedLayer {
    /// Chooses the items with which a peer starts: those that it has used last. Its catalog cannot be read yet, because
    /// the previous process may still use the data folder. `inherited`: the addresses of the sockets from that process.
    pub(super) fn restore(own: &Settings, values: &[Setting], inherited: &[SocketAddr]) -> Self {
        let peer = &own.peer;
        let file = SelectionFile::open(&peer.data_dir);
        let SavedSelection { items, busy_ports } = file.content().clone();
        let starts_with_file = peer.follow_file && peer.cluster.is_none();
        let wanted = if starts_with_file {
            transition::wanted_at_start(&items, peer)
        } else {
            items.clone()
        };

        let mut layer = Self {
            member: Member {
                id: peer.id.clone(),
                region: peer.region.clone(),
            },
            own: without_catalog(own),
            own_values: values_of_items(values),
            wanted,
            selection: ItemSelection {
                items: Vec::new(),
                last_good: items,
                busy_ports,
            },
            file,
        };
        layer.set_selection(layer.select(own, &layer.wanted, inherited, SelectionCause::Update));
        layer
    }

    pub(super) fn own(&self) -> &Settings {
        &self.own
    }

    /// Notes the settings of the machine's file, after the peer has accepted them.
    pub(super) fn set_own(&mut self, own: &Settings, values: &[Setting]) {
        self.own = without_catalog(own);
        self.own_values = values_of_items(values);
    }

    /// Returns the values in effect of all listeners, addresses, folders and webhooks.
    pub(super) fn item_values(&self) -> Vec<Setting> {
        self.selection.merge_values(self.own_values.clone())
    }

    /// Chooses the form of each `wanted` item below the settings `own`. `listening`: the addresses of the peer's
    /// listeners now.
    pub(super) fn select(
        &self,
        own: &Settings,
        wanted: &[SharedItem],
        listening: &[SocketAddr],
        cause: SelectionCause,
    ) -> ItemSelection {
        let selector = Selector {
            member: &self.member,
            own,
            previous_own: &self.own,
            previous: &self.selection,
            listening,
            cause,
        };
        selector.select(wanted)
    }
}

/// Copies settings without their catalog, which may be large.
fn without_catalog(settings: &Settings) -> Settings {
    let mut copy = settings.clone();
    copy.peer.catalog = Default::default();
    copy.peer.desired = Default::default();
    copy
}

fn values_of_items(values: &[Setting]) -> Vec<Setting> {
    values.iter().filter(|value| is_item_key(&value.key)).cloned().collect()
}
