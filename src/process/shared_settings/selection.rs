//! Chooses the form in which a peer uses each shared item: that of the catalog, the last one that worked, or none. An
//! item that fails affects no other one.

use std::net::SocketAddr;
use std::sync::Arc;

use evenkeel_core::model::{Member, SharedItem, SharedKind};

use super::merge::find_own_settings;
use super::obstacles;
use super::restrictions::{has_restrictions, keeps_restrictions, own_listener_lacks_restrictions};
use crate::config::{ItemSettings, MergedItem, Settings, read_merged_item};
use crate::peer::{ObstacleCause, PeerSettings, SharedItemObstacle, SharedItemState};

/// The occasion on which items are chosen.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum SelectionCause {
    /// The wanted items may have changed, or an obstacle may be gone.
    Update,
    /// The machine's file was read again, so the files of unchanged items are too.
    Reload,
    /// An operator applies the catalog: a reload in which busy ports are tried again.
    Retry,
    /// A retry of which only the result is shown. It creates no file.
    Check,
}

/// The use of all shared items at this peer.
#[derive(Default)]
pub(crate) struct ItemSelection {
    /// The items that are meant for this peer, in the order of the catalog.
    pub(super) items: Vec<SelectedItem>,
    /// The last form that worked of each of them, even if it does not work now.
    pub(super) last_good: Vec<SharedItem>,
    /// The addresses that another program had. If they were tried again, it would lose them when it restarts.
    pub(super) busy_ports: Vec<SocketAddr>,
}

/// The use of one shared item.
pub(super) struct SelectedItem {
    pub(super) wanted: SharedItem,
    pub(super) state: SharedItemState,
    /// The form in use, as it is written.
    form: Option<SharedItem>,
    /// The form in use, as it was read.
    pub(super) merged: Option<Arc<MergedItem>>,
    pub(super) obstacle: Option<SharedItemObstacle>,
}

impl ItemSelection {
    /// Returns the forms in use.
    pub(super) fn in_use(&self) -> impl Iterator<Item = &MergedItem> {
        self.items.iter().filter_map(|item| item.merged.as_deref())
    }

    /// Returns true if an item is not in use as wanted, for a reason that may end by itself.
    pub(crate) fn needs_another_attempt(&self) -> bool {
        let failed = self.items.iter().filter(|item| item.state != SharedItemState::Used);
        let mut obstacles = failed.filter_map(|item| item.obstacle.as_ref());
        obstacles.any(|obstacle| matches!(obstacle.cause, ObstacleCause::FolderMissing | ObstacleCause::Other))
    }

    /// Notes that no item is in use. Returns true if there were any.
    pub(crate) fn forget_forms_in_use(&mut self) -> bool {
        !std::mem::take(&mut self.items).is_empty()
    }

    fn last_good_of(&self, item: &SharedItem) -> Option<&SharedItem> {
        self.last_good.iter().find(|form| form.is_same_item(item))
    }
}

/// Returns true if a peer would take this item, provided that it accepts shared settings.
pub(super) fn is_meant_for(item: &SharedItem, member: &Member, own: &PeerSettings) -> bool {
    let fits_role = match item.kind {
        // The catalog must not make a peer with `carry_to` connect to other addresses.
        SharedKind::Webhook => !own.carry_policy().guards_checks,
        // With a listener, a peer would get the private keys of all sites.
        SharedKind::Listener | SharedKind::Address | SharedKind::Files => !own.proxy.listeners.is_empty(),
    };
    fits_role && item.is_for(member)
}

/// All that the choice depends on, apart from the state of the machine.
pub(super) struct Selector<'a> {
    pub(super) member: &'a Member,
    pub(super) own: &'a Settings,
    /// The own settings with which `previous` was chosen.
    pub(super) previous_own: &'a Settings,
    pub(super) previous: &'a ItemSelection,
    pub(super) listening: &'a [SocketAddr],
    pub(super) cause: SelectionCause,
}

impl Selector<'_> {
    pub(super) fn select(&self, wanted: &[SharedItem]) -> ItemSelection {
        let own = &self.own.peer;
        let mut staying = Vec::new();
        let mut moving = Vec::new();
        let mut new = Vec::new();
        for item in wanted {
            if !own.shared.is_accepted || !is_meant_for(item, self.member, own) {
                continue;
            }
            match self.previous.last_good_of(item) {
                Some(form) if form.keys.get("listen") == item.keys.get("listen") => staying.push(item),
                Some(_) => moving.push(item),
                None => new.push(item),
            }
        }

        // Earlier items get their ports first. A listener that cannot move to its new port must keep its old one, or
        // its clients would reach the listener that has taken it.
        loop {
            let selection = self.select_in_order(&[&staying[..], &moving, &new].concat());
            let mut moved = selection.items.iter().skip(staying.len()).take(moving.len());
            match moved.position(|item| item.state == SharedItemState::Unused) {
                Some(stuck) => staying.push(moving.remove(stuck)),
                None => return self.finish(selection, wanted),
            }
        }
    }

    fn select_in_order(&self, items: &[&SharedItem]) -> ItemSelection {
        let mut selection = ItemSelection::default();
        if matches!(self.cause, SelectionCause::Update | SelectionCause::Reload) {
            selection.busy_ports.clone_from(&self.previous.busy_ports);
        }

        for item in items {
            let selected = self.select_form(item, &mut selection);
            selection.items.push(selected);
        }
        selection
    }

    /// Puts the items into the order of the catalog, and notes their last good forms.
    fn finish(&self, mut selection: ItemSelection, wanted: &[SharedItem]) -> ItemSelection {
        let mut unordered = std::mem::take(&mut selection.items);
        for item in wanted {
            let Some(position) = unordered.iter().position(|other| other.wanted.is_same_item(item)) else {
                continue;
            };
            let selected = unordered.remove(position);

            let last_good = selected.form.as_ref().or(self.previous.last_good_of(item));
            selection.last_good.extend(last_good.cloned());
            selection.items.push(selected);
        }
        selection
    }

    /// Chooses the form of one item, beside those in `selection`.
    fn select_form(&self, item: &SharedItem, selection: &mut ItemSelection) -> SelectedItem {
        let selected = |state, form: Option<&SharedItem>, merged, obstacle| SelectedItem {
            wanted: item.clone(),
            state,
            form: form.cloned(),
            merged,
            obstacle,
        };
        if self.is_replaced(item) {
            return selected(SharedItemState::Replaced, None, None, None);
        }

        let read = self.read(item);
        let obstacle = match &read {
            Ok(merged) => self.find_obstacle(item, merged, selection),
            Err(obstacle) => Some(obstacle.clone()),
        };
        let Some(obstacle) = obstacle else {
            return selected(SharedItemState::Used, Some(item), read.ok(), None);
        };

        let earlier_form = self.previous.last_good_of(item);
        let last_good = earlier_form.filter(|form| keeps_restrictions(form, item));
        if let Some(form) = last_good
            && let Some(merged) = self.try_last_good(form, selection)
        {
            return selected(SharedItemState::LastGood, last_good, Some(merged), Some(obstacle));
        }
        // The files of a folder are served as soon as somebody copies them.
        if obstacle.cause == ObstacleCause::FolderMissing {
            return selected(SharedItemState::Used, Some(item), read.ok(), Some(obstacle));
        }
        for form in [item].into_iter().chain(last_good) {
            if let Some(merged) = self.try_without_files(form, selection) {
                return selected(SharedItemState::Partial, Some(form), Some(merged), Some(obstacle));
            }
        }

        // The next start uses the saved forms before it has the catalog, and must keep this port closed too.
        let would_open = earlier_form.is_some() || own_listener_lacks_restrictions(item, &self.own.peer);
        let is_saved = has_restrictions(item) && last_good.is_none() && would_open;
        selected(SharedItemState::Unused, is_saved.then_some(item), None, Some(obstacle))
    }

    /// Returns true if the machine has an item that takes the place of this one as a whole.
    fn is_replaced(&self, item: &SharedItem) -> bool {
        let own = &self.own.peer;
        let has_own = own.shared.own_item(item.kind, &item.name).is_some();
        match item.kind {
            SharedKind::Listener | SharedKind::Address => false,
            SharedKind::Files => has_own,
            SharedKind::Webhook => has_own || own.receivers.commands.contains_key(item.name.as_str()),
        }
    }

    /// Returns the last form of an item that worked, if it still does.
    fn try_last_good(&self, form: &SharedItem, selection: &mut ItemSelection) -> Option<Arc<MergedItem>> {
        // An error page that is being replaced must not close its listener, so what is in memory stays in use.
        let merged = self.read(form).ok().or_else(|| self.find_in_memory(form))?;
        match self.find_obstacle(form, &merged, selection) {
            None => Some(merged),
            Some(_) => None,
        }
    }

    /// Returns a listener without its error pages or its access log, if it works so. A missing file must neither close
    /// a port, nor take TLS or a restriction of clients from it.
    fn try_without_files(&self, form: &SharedItem, selection: &mut ItemSelection) -> Option<Arc<MergedItem>> {
        const OMISSIONS: [&[&str]; 3] = [&["error_pages"], &["access_log"], &["error_pages", "access_log"]];

        for omitted in OMISSIONS {
            let mut reduced = form.clone();
            reduced.keys.retain(|key, _| !omitted.contains(&key.as_str()));
            if reduced.keys.len() + omitted.len() == form.keys.len()
                && let Ok(merged) = self.read(&reduced)
                && self.find_obstacle(&reduced, &merged, selection).is_none()
            {
                return Some(merged);
            }
        }
        None
    }

    /// Reads one form of an item, unless nothing can have changed since it was read last.
    fn read(&self, form: &SharedItem) -> Result<Arc<MergedItem>, SharedItemObstacle> {
        let is_unchanged = |item: &SelectedItem| item.state == SharedItemState::Used && item.wanted == *form;
        if self.cause == SelectionCause::Update
            && self.previous.items.iter().any(is_unchanged)
            && let Some(merged) = self.find_in_memory(form)
        {
            return Ok(merged);
        }

        let lacks_address = form.kind == SharedKind::Listener && !form.keys.contains_key("listen");
        if lacks_address && find_own_settings(form, &self.own.peer).is_none() {
            return Err(obstacles::no_such_listener());
        }
        match read_merged_item(form, &self.own.peer.shared) {
            Ok(merged) => Ok(Arc::new(merged)),
            Err(errors) => Err(obstacles::from_errors(form, &errors)),
        }
    }

    /// Returns the form in use of an item, unless the machine's owner has changed what it was based on.
    fn find_in_memory(&self, item: &SharedItem) -> Option<Arc<MergedItem>> {
        let own = &self.own.peer;
        let previous_own = &self.previous_own.peer;
        if own.shared.permitted_folders != previous_own.shared.permitted_folders
            || find_own_settings(item, own) != find_own_settings(item, previous_own)
        {
            return None;
        }

        let mut previous_items = self.previous.items.iter();
        let previous = previous_items.find(|previous| previous.wanted.is_same_item(item))?;
        if previous.state == SharedItemState::Partial {
            return None;
        }
        previous.merged.clone()
    }

    /// Returns the reason why this machine cannot use a valid form. Notes a busy port in `selection`.
    fn find_obstacle(
        &self,
        form: &SharedItem,
        merged: &MergedItem,
        selection: &mut ItemSelection,
    ) -> Option<SharedItemObstacle> {
        let is_added = find_own_settings(form, &self.own.peer).is_none();
        if is_added && let Some(obstacle) = obstacles::of_count(form.kind, &self.own.peer, selection) {
            return Some(obstacle);
        }

        let is_in_use = self.previous.in_use().any(|open| open.settings == merged.settings);
        let listener = match &merged.settings {
            ItemSettings::Listener(listener) => listener,
            ItemSettings::Address(address) => {
                let has_worked = is_in_use || self.previous.last_good_of(form) == Some(form);
                return obstacles::of_address(address, has_worked);
            }
            ItemSettings::Folder(folder) => return obstacles::of_folder(folder),
            ItemSettings::Webhook(..) => return None,
        };
        if is_added && let Some(obstacle) = obstacles::of_port_conflict(listener, self.own, selection) {
            return Some(obstacle);
        }
        if is_in_use {
            return None;
        }

        // The port of an own listener is not the business of shared settings.
        let mut listening = self.listening.to_vec();
        if !is_added {
            listening.push(listener.address);
        }
        let opens_log = self.cause != SelectionCause::Check;
        obstacles::of_opening(listener, &listening, opens_log, &mut selection.busy_ports)
    }
}
