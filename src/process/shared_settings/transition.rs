//! The shared items that serve both the current catalog and the next one, so that no request fails in between.

use evenkeel_core::model::{Catalog, SharedItem, SharedKind};

/// Returns the `current` items, with what the routes and pools of `next` need from their first moment. All other
/// changes wait, because the routes of `next` may be what protects a new port.
pub(crate) fn transitional_items(current: &[SharedItem], next: &Catalog) -> Vec<SharedItem> {
    let mut items = current.to_vec();
    for next_item in next.shared() {
        let Some(item) = items.iter_mut().find(|item| item.is_same_item(next_item)) else {
            if matches!(next_item.kind, SharedKind::Files | SharedKind::Webhook) {
                items.push(next_item.clone());
            }
            continue;
        };

        // A listener goes on with its previous pool until the catalog has the new one.
        let is_removed = |name: &str| next.pools().iter().all(|pool| pool.name.as_str() != name);
        if item.text("pool").is_some_and(is_removed)
            && let Some(next_pool) = next_item.keys.get("pool")
        {
            item.keys.insert("pool".to_owned(), next_pool.clone());
        }
    }
    items
}
