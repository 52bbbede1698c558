//! The shared items that serve both the current catalog and the next one, so that no request fails in between.

use evenkeel_cluster::catalog::read_followed_file;
use evenkeel_core::model::{Catalog, SharedItem, SharedKind};

use super::SharedLayer;
use super::restrictions::has_restrictions;
use crate::config::read_shared_items;
use crate::peer::PeerSettings;

impl SharedLayer {
    /// Makes the changes that must precede the routes and pools of `next`. All others wait, because these routes may be
    /// what protects a new port.
    pub(crate) fn prepare_for(&mut self, next: &Catalog) {
        // A port closes before the routes that protect it are gone.
        self.wanted.retain(|item| !is_port_removed(item, next));

        for next_item in next.shared() {
            let is_new = !self.wanted.iter().any(|item| item.is_same_item(next_item));
            if is_new && matches!(next_item.kind, SharedKind::Files | SharedKind::Webhook) {
                self.wanted.push(next_item.clone());
            }

            // A listener keeps clients out before it gets the sites that are not meant for them.
            let only_adds_keys = next_item.text("listen").is_none() && next_item.text("pool").is_none();
            let is_restricted = |item: &SharedItem| item.is_same_item(next_item) && has_restrictions(item);
            if only_adds_keys && has_restrictions(next_item) && !self.wanted.iter().any(is_restricted) {
                self.wanted.retain(|item| !item.is_same_item(next_item));
                self.wanted.push(next_item.clone());
            }
        }

        for item in self.wanted.iter_mut().chain(&mut self.selection.last_good) {
            replace_removed_pool(item, next);
        }
    }

    /// Returns the wanted items, with those that an edit has moved to `[shared]` in a file that the peer follows.
    /// Without them, a port would be closed until the catalog of the file is committed.
    pub(crate) fn wanted_after_edit(&self, edited: &PeerSettings) -> Vec<SharedItem> {
        let mut wanted = self.wanted.clone();
        if !edited.follow_file {
            return wanted;
        }

        for item in edited.catalog.shared() {
            let is_own = |peer: &PeerSettings| peer.shared.own_item(item.kind, &item.name).is_some();
            if is_own(&self.own.peer) && !is_own(edited) {
                wanted.retain(|other| !other.is_same_item(item));
                wanted.push(item.clone());
            }
        }
        wanted
    }
}

/// Returns the `saved` items with the changes in a followed file since it was applied last. Blocks.
pub(super) fn wanted_at_start(saved: &[SharedItem], peer: &PeerSettings) -> Vec<SharedItem> {
    let in_file = peer.catalog.shared();
    let previous = read_followed_file(&peer.data_dir)
        .and_then(|previous| read_shared_items(previous.get("shared")?.as_object()?))
        .unwrap_or_default();

    let changed = Vec::from_iter(in_file.iter().filter(|item| !previous.contains(item)).cloned());
    let is_in = |items: &[SharedItem], item: &SharedItem| items.iter().any(|other| other.is_same_item(item));
    let is_removed = |item: &SharedItem| is_in(&previous, item) && !is_in(in_file, item);

    let mut wanted = saved.to_vec();
    wanted.retain(|item| !is_removed(item) && !is_in(&changed, item));
    wanted.extend(changed);
    wanted
}

fn is_port_removed(item: &SharedItem, next: &Catalog) -> bool {
    let Some(address) = item.text("listen") else {
        return false;
    };
    let continues_it = |other: &SharedItem| other.is_same_item(item) || other.text("listen") == Some(address);
    !next.shared().iter().any(continues_it)
}

/// Gives a listener whose pool is renamed the new name. It goes on with the old pool until the new one exists.
fn replace_removed_pool(item: &mut SharedItem, next: &Catalog) {
    let is_removed = |name: &str| next.pools().iter().all(|pool| pool.name.as_str() != name);
    if item.text("pool").is_some_and(is_removed)
        && let Some(next_item) = next.shared().iter().find(|other| other.is_same_item(item))
        && let Some(next_pool) = next_item.keys.get("pool")
    {
        item.keys.insert("pool".to_owned(), next_pool.clone());
    }
}
