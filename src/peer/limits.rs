//! Creates the shared limits, bans and lists of a peer, and tells which addresses are those of peers.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use evenkeel_cluster::context::PeerContext;
use evenkeel_cluster::secrets::Secrets;
use evenkeel_cluster::supervise::ChildSpec;
use evenkeel_control::addresses::FloatingAddress;
use evenkeel_control::limits::LimitsHandle;
use evenkeel_core::model::Cidr;

use super::resources::PeerResources;
use super::settings::PeerSettings;

/// Creates the limits, and adds their children. `advertised` is the address of this peer in its cluster.
pub(super) fn build_limits(
    settings: &PeerSettings,
    (PeerResources { saved, listeners, tls, .. }, secrets): (&PeerResources, &Secrets),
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
        LimitsHandle::new(secrets, protected, (&settings.lists, tls), (&saved.folder, saved.clients.clone()));
    children.extend(own_children);
    handle
}

/// Returns a function that says whether an address belongs to another peer, or is a floating or public one of this
/// peer.
pub(super) fn peer_addresses(
    settings: &PeerSettings,
    context: &PeerContext,
) -> Arc<dyn Fn(IpAddr) -> bool + Send + Sync> {
    let public = settings.dns.iter().flat_map(|dns| dns.public_addresses.iter().copied());
    let advertised = settings.cluster.as_ref().and_then(|cluster| cluster.advertise).map(|address| address.get().ip());
    let own: Vec<IpAddr> = settings.addresses.iter().map(FloatingAddress::ip).chain(public).chain(advertised).collect();
    let state = context.state.clone();
    Arc::new(move |ip| {
        let peers = Arc::clone(&state.load().peers);
        own.contains(&ip)
            || peers.iter().any(|peer| peer.address.ip().to_canonical() == ip || peer.public_addresses.contains(&ip))
    })
}
