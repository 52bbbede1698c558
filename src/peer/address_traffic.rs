//! Connects the floating addresses of a peer with its listeners.

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::Ordering::Relaxed;

use evenkeel_control::addresses::{ListenerAccess, Service, Vacating};
use evenkeel_core::sys;
use evenkeel_proxy::TrafficPhase;
use tokio::sync::watch;

use super::handles::Handles;
use super::listener_list::PeerListeners;

/// The listeners of a peer, and the state of its nodes.
pub(super) struct AddressTraffic {
    pub(super) handles: Handles,
    pub(super) listeners: PeerListeners,
    pub(super) phase: watch::Sender<TrafficPhase>,
    pub(super) moved_addresses: watch::Sender<Vec<IpAddr>>,
}

impl ListenerAccess for AddressTraffic {
    fn service(&self, address: IpAddr) -> Service {
        let Handles {
            listeners, dns, view, ..
        } = &self.handles;
        let listeners = listeners.now();
        let view = view.load();

        let receives = |bound: &SocketAddr| sys::receives_at(bound.ip(), address);
        let listeners_at_address = || listeners.iter().filter(|listener| receives(&listener.address));
        let is_served =
            listeners_at_address().next().is_some() || dns.iter().any(|dns| dns.addresses.iter().any(receives));

        // Failed requests do not count: only the holder has any, so the address would move back and forth.
        let usable_pools = view.pools().filter(|pool| {
            pool.nodes
                .iter()
                .any(|node| node.is_usable() && !node.is_out_of_reach())
        });
        let can_serve = is_served && self.handles.ready().is_ok();
        Service {
            usable_pools: can_serve.then(|| u16::try_from(usable_pools.count()).unwrap_or(u16::MAX)),
            connections: listeners_at_address()
                .map(|listener| listener.counts.connections_total.load(Relaxed))
                .sum(),
        }
    }

    fn vacate(&self, vacating: &Vacating) {
        self.moved_addresses.send_replace(vacating.moved.clone());

        let next = if vacating.closes_connections {
            TrafficPhase::Vacating
        } else {
            TrafficPhase::Serving
        };
        self.phase.send_if_modified(|phase| {
            let changes = matches!(phase, TrafficPhase::Serving | TrafficPhase::Vacating) && *phase != next;
            if changes {
                *phase = next;
            }
            changes
        });

        for listener in self.listeners.open_and_pending().iter() {
            if let Err(error) = listener.pause_connections(&vacating.paused) {
                tracing::warn!(%error, listener = %listener.listener.name, "Cannot pause or resume new connections");
            }
        }
    }
}
