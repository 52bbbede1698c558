//! Adds the chosen shared items to the settings of a machine.

use std::path::Path;
use std::sync::Arc;

use evenkeel_core::model::{SharedItem, SharedKind};
use evenkeel_core::settings::Setting;
use evenkeel_proxy::{CertificateGuard, ListenerSettings, Protocol, StaticFolder};

use super::restrictions::own_listener_lacks_restrictions;
use super::selection::ItemSelection;
use crate::config::{ItemSettings, Settings};
use crate::peer::{PeerSettings, SharedItemState};

/// Returns true if this full name of a key belongs to a listener, an address, a folder or a webhook.
pub(crate) fn is_item_key(key: &str) -> bool {
    let section = key.split(' ').next();
    SharedKind::ALL.iter().any(|kind| section == Some(kind.section()))
}

/// Returns the machine's own listener or address to which a shared item adds keys.
pub(super) fn find_own_settings(item: &SharedItem, own: &PeerSettings) -> Option<ItemSettings> {
    match item.kind {
        SharedKind::Listener => {
            let listener = own.proxy.listeners.iter().find(|own| own.name.as_str() == item.name)?;
            Some(ItemSettings::Listener(Box::new(listener.clone())))
        }
        SharedKind::Address => {
            let address = own.addresses.iter().find(|own| own.ip().to_string() == item.name)?;
            Some(ItemSettings::Address(address.clone()))
        }
        SharedKind::Files | SharedKind::Webhook => None,
    }
}

/// Removes the machine's own listeners that would run without the restrictions of the `unused` items. The others do not
/// take over their sites.
fn close_unrestricted<'i>(
    listeners: &mut Vec<ListenerSettings>,
    unused: impl Iterator<Item = &'i SharedItem>,
    own: &PeerSettings,
) {
    let mut closed = Vec::new();
    for item in unused.filter(|item| own_listener_lacks_restrictions(item, own)) {
        closed.extend(listeners.extract_if(.., |listener| listener.name.as_str() == item.name));
    }
    CertificateGuard::install(listeners, &closed);
}

impl ItemSelection {
    /// Returns the machine's `own` settings together with the items in use.
    pub(crate) fn merge_with(&self, own: &Settings) -> Settings {
        let mut settings = own.clone();
        let peer = &mut settings.peer;
        let mut folders = peer.shared.own_folders.clone();

        for merged in self.in_use() {
            match merged.settings.clone() {
                ItemSettings::Listener(listener) => {
                    let listeners = &mut peer.proxy.listeners;
                    match listeners.iter_mut().find(|own| own.name == listener.name) {
                        Some(own) => *own = *listener,
                        None => listeners.push(*listener),
                    }
                }
                ItemSettings::Address(address) => {
                    match peer.addresses.iter_mut().find(|own| own.ip() == address.ip()) {
                        Some(own) => *own = address,
                        None => peer.addresses.push(address),
                    }
                }
                ItemSettings::Folder(folder) => folders.push(folder),
                ItemSettings::Webhook(name, webhook) => {
                    peer.receivers.webhooks.insert(name, *webhook);
                }
            }
        }

        let unused = self.items.iter().filter(|item| item.state == SharedItemState::Unused);
        close_unrestricted(&mut peer.proxy.listeners, unused.map(|item| &item.wanted), &own.peer);

        let folders: Arc<[StaticFolder]> = folders.into();
        for listener in &mut peer.proxy.listeners {
            if let Protocol::Http(http) = &mut listener.protocol {
                http.folders = Arc::clone(&folders);
            }
        }
        settings
    }

    /// Returns the listeners that the machine may open without any of the items.
    pub(crate) fn listeners_without_items(&self, own: &PeerSettings) -> Vec<ListenerSettings> {
        let mut listeners = own.proxy.listeners.clone();
        close_unrestricted(&mut listeners, self.items.iter().map(|item| &item.wanted), own);
        listeners
    }

    /// Returns the `values` of the machine's own settings together with those of the items in use.
    pub(crate) fn merge_values(&self, mut values: Vec<Setting>) -> Vec<Setting> {
        for item in &self.items {
            if let Some(merged) = &item.merged {
                let label = item.wanted.label();
                values.retain(|value| !value.key.starts_with(&label));
                values.extend_from_slice(&merged.values);
            }
        }
        values
    }

    /// Returns the files that the items in use have read.
    pub(crate) fn files(&self) -> impl Iterator<Item = &Path> {
        self.in_use().flat_map(|merged| &merged.files).map(AsRef::as_ref)
    }
}
