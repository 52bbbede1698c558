//! The cell with the current view, the routing state of a peer.

use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::sync::watch;

use super::snapshot::View;

/// Makes long-lived connections check whether they have to close, until this guard is dropped.
#[derive(Debug)]
pub(super) struct RelayCheckGuard(watch::Sender<u32>);

impl Drop for RelayCheckGuard {
    fn drop(&mut self) {
        self.0.send_modify(|reasons| *reasons -= 1);
    }
}

/// Shared cell that holds the current view, the routing state of a peer. One writer replaces it, and all threads read
/// it.
#[derive(Clone)]
pub struct ViewCell {
    view: Arc<ArcSwap<View>>,
    changes: watch::Sender<()>,
    catalogs: watch::Sender<()>,
    roles: watch::Sender<()>,
    /// Number of reasons for which long-lived connections have to check whether they close.
    relays: watch::Sender<u32>,
}

/// Leaves out the view, which has the whole catalog.
impl fmt::Debug for ViewCell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ViewCell").finish_non_exhaustive()
    }
}

impl ViewCell {
    /// Creates the shared cell for the view, with its first view.
    pub fn new(view: View) -> Self {
        Self {
            view: Arc::new(ArcSwap::from_pointee(view)),
            changes: watch::channel(()).0,
            catalogs: watch::channel(()).0,
            roles: watch::channel(()).0,
            relays: watch::channel(0).0,
        }
    }

    /// Returns the current view, with up-to-date counters of nodes whose host name stands for several instances.
    /// Workers use [`ViewCell::cache`], which does not add them up.
    pub fn load(&self) -> Arc<View> {
        let view = self.view.load_full();
        for &pool in &view.index.pools_with_instances {
            view.pools[pool].instances.collect_counts();
        }
        view
    }

    /// Calls a function with the current view, on any thread. The counters of host names are not added up.
    pub fn read<T>(&self, ask: impl FnOnce(&View) -> T) -> T {
        ask(&self.view.load())
    }

    /// Returns a reader for one thread, which costs one relaxed load while the view is the same.
    pub fn cache(&self) -> ViewCache {
        ViewCache(arc_swap::Cache::new(Arc::clone(&self.view)))
    }

    /// Returns a watch channel that is notified of every new view. As with [`ViewCell::catalogs`], several changes may
    /// cause only one notification.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Returns a watch channel that is notified when the view has a new catalog, or when the deadline of a drain
    /// changes. Read the current state from the view: several changes may cause only one notification.
    pub fn catalogs(&self) -> watch::Receiver<()> {
        self.catalogs.subscribe()
    }

    /// Returns a watch channel that is notified when the roles of PostgreSQL servers in a pool change. As with
    /// [`ViewCell::catalogs`], several changes may cause only one notification.
    pub fn roles(&self) -> watch::Receiver<()> {
        self.roles.subscribe()
    }

    /// Returns a watch channel whose value is above 0 while long-lived connections have to check whether they close.
    pub fn relay_check_requests(&self) -> watch::Receiver<u32> {
        self.relays.subscribe()
    }

    pub(super) fn request_relay_checks(&self) -> RelayCheckGuard {
        self.relays.send_modify(|reasons| *reasons += 1);
        RelayCheckGuard(self.relays.clone())
    }

    /// Publishes a view. Returns true if [`Self::catalogs`] or [`Self::roles`] have changed. Only the writer of the
    /// view may call this.
    pub fn store(&self, view: Arc<View>) -> bool {
        let before = self.load();
        let has_catalog_changed =
            !view.has_same_catalog_and_instances_as(&before) || view.deadlines_moved != before.deadlines_moved;
        let have_roles_changed = view.has_different_roles(&before);

        self.view.store(view);
        self.changes.send_replace(());
        if has_catalog_changed {
            self.catalogs.send_replace(());
        }
        if have_roles_changed {
            self.roles.send_replace(());
        }
        has_catalog_changed || have_roles_changed
    }
}

/// Reader of the view for one thread.
#[derive(Debug)]
pub struct ViewCache(arc_swap::Cache<Arc<ArcSwap<View>>, Arc<View>>);

impl ViewCache {
    /// Returns the current view.
    pub fn load(&mut self) -> &Arc<View> {
        self.0.load()
    }
}
