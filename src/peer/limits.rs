//! Creates the shared limits, bans and lists of a peer.

use std::net::SocketAddr;
use std::sync::Arc;

use super::resources::PeerResources;
use super::settings::Settings;
use crate::addresses::FloatingAddress;
use crate::limits::LimitsHandle;
use crate::model::Cidr;
use crate::supervise::ChildSpec;

/// Creates the limits, and adds their children. `advertised` is the address of this peer in its cluster.
pub(super) fn build_limits(
    settings: &Settings,
    PeerResources { context, saved, listeners, tls, .. }: &PeerResources,
    advertised: Option<SocketAddr>,
    children: &mut Vec<ChildSpec>,
) -> LimitsHandle {
    let own =
        advertised.map(|address| address.ip()).into_iter().chain(settings.addresses.iter().map(FloatingAddress::ip));
    let (own, listeners): (Vec<Cidr>, _) = (own.map(Cidr::from).collect(), listeners.subscribe());
    let protected = Arc::new(move || {
        let listeners = Arc::clone(&listeners.borrow());
        let proxies = listeners.iter().flat_map(|open| &open.listener.trusted_proxies);
        proxies.chain(&own).copied().collect()
    });
    let (handle, own_children) =
        LimitsHandle::new(context, protected, (&settings.lists, tls), (&saved.folder, saved.clients.clone()));
    children.extend(own_children);
    handle
}
