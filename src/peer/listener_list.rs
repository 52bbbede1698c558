//! Keeps the listeners of a peer. Workers follow the list of open listeners, and the API displays it. A new listener
//! may have to wait until it is opened, because the catalog in the same settings file may have the routes that restrict
//! its traffic.

use std::sync::{Arc, Mutex, MutexGuard};

use evenkeel_core::sys;
use evenkeel_proxy::{Listeners, OpenListener};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::AbortHandle;

use super::bound_listeners::{BoundListener, BoundListeners};

/// The listeners of a peer: those that are open, and those that wait to be opened.
#[derive(Clone, Debug)]
pub(super) struct PeerListeners {
    now: watch::Sender<Listeners>,
    shown: watch::Sender<Arc<[BoundListener]>>,
    next: Arc<Mutex<Option<PendingListeners>>>,
}

/// A list of listeners of which some are not open yet.
#[derive(Debug)]
struct PendingListeners {
    all: Listeners,
    waiting: AbortHandle,
}

impl PeerListeners {
    /// Creates the list of a peer's listeners, all of which are bound and open.
    pub(super) fn new(listeners: Listeners) -> Self {
        let shown = watch::Sender::new(display_listeners(&listeners));
        Self {
            now: watch::Sender::new(listeners),
            shown,
            next: Arc::default(),
        }
    }

    /// Returns a channel that always has the open listeners.
    pub(super) fn subscribe(&self) -> watch::Receiver<Listeners> {
        self.now.subscribe()
    }

    /// Returns the open listeners in the form for display.
    pub(super) fn subscribe_display(&self) -> BoundListeners {
        BoundListeners::from(self.shown.subscribe())
    }

    /// Returns all bound listeners, open or not.
    pub(super) fn open_and_pending(&self) -> Listeners {
        self.lock_pending()
            .as_ref()
            .map_or_else(|| Arc::clone(&self.now.borrow()), |next| Arc::clone(&next.all))
    }

    /// Replaces the listeners with `wanted`. With `delay`, new listeners open only when its future completes on its
    /// runtime. An earlier list that still waits to be opened is discarded.
    pub(super) fn replace(
        &self,
        wanted: &Listeners,
        delay: Option<(impl Future<Output = ()> + Send + 'static, &Handle)>,
    ) {
        let previous = self.open_and_pending();
        let mut pending = self.lock_pending();
        if let Some(PendingListeners { waiting, .. }) = pending.take() {
            waiting.abort();
        }
        evenkeel_proxy::retire(&previous, wanted);

        let open = Arc::clone(&self.now.borrow());
        let open_meanwhile = already_open(wanted, &open);
        let are_all_open = open_meanwhile
            .iter()
            .map(Arc::as_ptr)
            .eq(wanted.iter().map(Arc::as_ptr));
        let (catalog_applied, runtime) = match delay {
            Some(delay) if !are_all_open => delay,
            _ => {
                self.publish(Arc::clone(wanted));
                return;
            }
        };

        let names = names_of_unopened(wanted, &open_meanwhile);
        tracing::info!(
            listeners = names,
            "New listeners will accept connections when the catalog matches the settings file"
        );
        self.publish(open_meanwhile);

        let this = self.clone();
        let to_open = Arc::clone(wanted);
        let waiting = runtime.spawn(async move {
            catalog_applied.await;
            this.open_if_still_pending(to_open, &names);
        });
        *pending = Some(PendingListeners {
            all: Arc::clone(wanted),
            waiting: waiting.abort_handle(),
        });
    }

    /// Opens `listeners`, unless a newer list has replaced them meanwhile. `new_names` is for the log.
    fn open_if_still_pending(&self, listeners: Listeners, new_names: &str) {
        let mut pending = self.lock_pending();
        let is_still_pending = pending.as_ref().is_some_and(|list| Arc::ptr_eq(&list.all, &listeners));
        if is_still_pending {
            *pending = None;
            tracing::info!(
                listeners = new_names,
                "New listeners accept connections: the catalog matches the settings file"
            );
            self.publish(listeners);
        }
    }

    /// Closes all listeners.
    pub(super) fn close(&self) {
        for bound in self.open_and_pending().iter() {
            bound.close();
        }
        if let Some(PendingListeners { waiting, .. }) = self.lock_pending().take() {
            waiting.abort();
        }
    }

    fn publish(&self, listeners: Listeners) {
        self.shown.send_replace(display_listeners(&listeners));
        self.now.send_replace(listeners);
    }

    fn lock_pending(&self) -> MutexGuard<'_, Option<PendingListeners>> {
        sys::lock(&self.next)
    }
}

/// Returns those of `all` listeners whose sockets accept connections already. Routes refer to a listener by its name,
/// so a renamed listener is returned with its old name and settings.
fn already_open(all: &Listeners, open: &Listeners) -> Listeners {
    all.iter()
        .filter_map(|new| {
            let old = open.iter().find(|old| new.shares_sockets_with(old))?;
            let is_renamed = old.listener.name != new.listener.name;
            Some(Arc::clone(if is_renamed { old } else { new }))
        })
        .collect()
}

/// Returns the names of the `wanted` listeners that are not in `open`, separated by commas.
fn names_of_unopened(wanted: &Listeners, open: &Listeners) -> String {
    let is_open = |bound: &Arc<OpenListener>| open.iter().any(|listener| Arc::ptr_eq(listener, bound));
    let names: Vec<&str> = wanted
        .iter()
        .filter(|&bound| !is_open(bound))
        .map(|bound| bound.listener.name.as_str())
        .collect();
    names.join(", ")
}

fn display_listeners(listeners: &Listeners) -> Arc<[BoundListener]> {
    listeners.iter().map(|bound| display_listener(bound)).collect()
}

fn display_listener(bound: &OpenListener) -> BoundListener {
    BoundListener {
        connections_max: bound.listener.connections_max,
        name: bound.listener.name.clone(),
        address: bound.address,
        protocol: bound.listener.protocol_shown(),
        pool: bound.listener.pool.clone(),
        role: bound.listener.role(),
        counts: Arc::clone(&bound.counts),
        failures: Arc::clone(&bound.failures),
        log: bound.log.clone(),
    }
}
