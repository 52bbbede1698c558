//! Finds listeners whose pool is not in the catalog. They reject requests that no route handles, so the log and the API
//! report them.

use std::collections::BTreeSet;

use evenkeel_cluster::supervise::{ChildSpec, next_change};
use evenkeel_core::model::ListenerName;
use evenkeel_core::view::{View, ViewCell};

use super::bound_listeners::{BoundListener, BoundListeners};
use super::handles::Handles;

impl Handles {
    /// Returns the listeners of this peer whose pool is not in the catalog.
    pub fn listeners_without_pool(&self, view: &View) -> Vec<BoundListener> {
        find_without_pool(&self.listeners.now(), view).cloned().collect()
    }
}

fn find_without_pool<'l>(listeners: &'l [BoundListener], view: &'l View) -> impl Iterator<Item = &'l BoundListener> {
    listeners.iter().filter(|listener| view.pool(&listener.pool).is_none())
}

/// Returns the child that logs when a listener loses its pool, and when the pool is back.
pub(super) fn missing_pools_child(listeners: BoundListeners, view: ViewCell) -> ChildSpec {
    ChildSpec::task("listener-pools", (listeners, view), |(mut listeners, view)| async move {
        let mut catalogs = view.catalogs();
        let mut reported = BTreeSet::<ListenerName>::new();
        loop {
            catalogs.borrow_and_update();
            let bound = listeners.now();
            let without: BTreeSet<_> = find_without_pool(&bound, &view.load()).map(|of| of.name.clone()).collect();
            for BoundListener { name, pool, .. } in bound.iter() {
                match (reported.contains(name), without.contains(name)) {
                    (false, true) => tracing::warn!(
                        listener = %name,
                        %pool,
                        "The pool of this listener is not in the catalog, so requests that no route handles are \
                            rejected. Add it with `evenkeel apply`."
                    ),
                    (true, false) => {
                        tracing::info!(listener = %name, %pool, "The catalog has the pool of this listener now");
                    }
                    (true, true) | (false, false) => {}
                }
            }
            reported = without;
            tokio::select! {
                () = next_change(&mut catalogs) => {}
                () = listeners.changed() => {}
            }
        }
    })
}
