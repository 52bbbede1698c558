//! The sections of a machine's file with which shared settings are merged.

use evenkeel_core::model::SharedKind;
use evenkeel_core::settings::{DocumentReader, DocumentTable, DocumentValue, ValueContent};

use super::keys::check_section;
use crate::peer::PeerSettings;

/// Returns a copy of the sections that shared settings can have too.
///
/// In a file with `accept_shared`, a listener without `listen` only adds keys to a shared one. It is checked and
/// removed from `root`, because it is no listener by itself.
pub(in crate::config) fn take_own_items(reader: &mut DocumentReader, root: &mut DocumentTable) -> DocumentTable {
    let mut own_items = DocumentTable::default();
    for kind in SharedKind::ALL {
        if let Some(sections) = root.get(kind.section()) {
            own_items.set(kind.section(), sections.clone());
        }
    }

    if mentions_shared(root)
        && let Some(value) = root.get_mut("listener")
        && let ValueContent::List(listeners) = &mut value.content
        && listeners.len() <= SharedKind::Listener.count_max()
    {
        let written = std::mem::take(listeners);
        for listener in &written {
            if is_addition(listener, &written) {
                check_section(&mut reader.faults, SharedKind::Listener, listener.clone(), "");
            } else {
                listeners.push(listener.clone());
            }
        }
    }
    own_items
}

/// Returns true if the file sets `accept_shared`. Changing it to `false` must not make the file invalid.
fn mentions_shared(root: &DocumentTable) -> bool {
    let catalog = root.get("catalog").and_then(DocumentValue::as_table);
    catalog.is_some_and(|catalog| catalog.get("accept_shared").is_some())
}

/// Returns true if a listener only adds keys to a shared one. A doubtful one stays, so that its error is reported.
fn is_addition(listener: &DocumentValue, all: &[DocumentValue]) -> bool {
    let Some(keys) = listener.as_table() else { return false };
    let Some(name) = keys.text("name") else { return false };

    let tables = || all.iter().filter_map(DocumentValue::as_table);
    let is_unique = tables().filter(|other| other.text("name") == Some(name)).count() == 1;
    // A peer without a listener of its own takes no shared ones.
    let has_complete_listener = tables().any(|other| other.get("listen").is_some());
    keys.get("listen").is_none() && is_unique && has_complete_listener
}

/// Warns if the catalog in a settings file has shared settings that the same peer does not take.
pub(in crate::config) fn warn_of_ignored_items(reader: &mut DocumentReader, peer: &PeerSettings) {
    let items = peer.catalog.shared();
    if !peer.shared.is_accepted && !items.is_empty() {
        let message = "this peer ignores shared settings, which include the paths in `files` of sites; write \
                       accept_shared = true in [catalog], and for files also file_folders = [\"/var/www\"]";
        reader.warn("shared", message);
    } else if peer.proxy.listeners.is_empty() && items.iter().any(|item| item.kind != SharedKind::Webhook) {
        let message = "this peer takes only the webhooks, because it has no [[listener]] of its own";
        reader.warn("shared", message);
    }
}
