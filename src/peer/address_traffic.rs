//! Connects the floating addresses of a peer with its listeners.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use evenkeel_control::addresses::{ListenerAccess, Service, Vacating};
use evenkeel_core::sys;
use evenkeel_core::view::View;
use evenkeel_proxy::TrafficPhase;
use tokio::sync::watch;

use super::handles::Handles;
use super::listener_list::PeerListeners;

/// The listeners of a peer, and the state of its nodes.
pub(super) struct AddressTraffic {
    pub(super) handles: Handles,
    pub(super) listeners: PeerListeners,
    pub(super) phase: watch::Sender<TrafficPhase>,
    pub(super) floating_addresses: watch::Sender<Vec<IpAddr>>,
    pub(super) has_floating_addresses: Arc<AtomicBool>,
    pub(super) moved_addresses: watch::Sender<Vec<IpAddr>>,
}

impl ListenerAccess for AddressTraffic {
    /// Returns how many pools this peer can serve at `address`, and how many connections it has accepted there.
    fn service(&self, address: IpAddr) -> Service {
        let Handles {
            listeners, dns, view, ..
        } = &self.handles;
        let listeners = listeners.now();
        let view = view.load();

        let receives_at_address = |bound: &SocketAddr| sys::receives_at(bound.ip(), address);
        let listeners_at_address: Vec<_> = listeners
            .iter()
            .filter(|listener| receives_at_address(&listener.address))
            .collect();
        let is_listening =
            !listeners_at_address.is_empty() || dns.iter().any(|dns| dns.addresses.iter().any(receives_at_address));

        let can_serve = is_listening && self.handles.ready().is_ok();
        // A retired peer gives way to every other one, also if it is preferred, and is better than none.
        let is_retired = self.handles.state().is_retired(&self.handles.id);
        Service {
            usable_pools: can_serve.then(|| if is_retired { 0 } else { count_usable_pools(&view) }),
            connections: listeners_at_address
                .iter()
                .map(|listener| listener.counts.connections_total.load(Relaxed))
                .sum(),
        }
    }

    fn set_addresses(&self, addresses: Vec<IpAddr>) {
        self.has_floating_addresses.store(!addresses.is_empty(), Relaxed);

        // Workers read the list, and should not wait for a write that changes nothing.
        let has_changed = *self.floating_addresses.borrow() != addresses;
        if has_changed {
            self.floating_addresses.send_replace(addresses);
        }
    }

    /// Tells the workers and listeners which connections to reset, close or pause while floating addresses move.
    fn vacate(&self, vacating: &Vacating) {
        self.moved_addresses.send_replace(vacating.moved.clone());

        let next = if vacating.closes_connections {
            TrafficPhase::Vacating
        } else {
            TrafficPhase::Serving
        };
        self.phase.send_if_modified(|phase| {
            // A peer that is starting or shutting down keeps its phase.
            let is_running = matches!(phase, TrafficPhase::Serving | TrafficPhase::Vacating);
            let must_change = is_running && *phase != next;
            if must_change {
                *phase = next;
            }
            must_change
        });

        for listener in self.listeners.open_and_pending().iter() {
            if let Err(error) = listener.pause_connections(&vacating.paused) {
                tracing::warn!(%error, listener = %listener.listener.name, "Cannot pause or resume new connections");
            }
        }
    }
}

/// Counts the pools that have a usable node which this peer can reach.
///
/// Failed requests are ignored here. Only the peer that holds the floating address gets requests, so it would look
/// worse than the other peers, and the address would move back and forth.
fn count_usable_pools(view: &View) -> u16 {
    let usable_pools = view.pools().filter(|pool| {
        pool.nodes
            .iter()
            .any(|node| node.is_usable() && !node.is_out_of_reach())
    });
    u16::try_from(usable_pools.count()).unwrap_or(u16::MAX)
}
