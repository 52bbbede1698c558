//! Creates the discovery of a peer.

use std::net::SocketAddr;

use evenkeel_cluster::secrets::Secrets;
use evenkeel_cluster::supervise::ChildSpec;
use evenkeel_control::discovery::DiscoveryHandle;
use evenkeel_core::sys::command::Commands;

use super::resources::PeerResources;
use super::settings::PeerSettings;

/// Creates the discovery, and adds its children. `advertised` is the address of this peer in its cluster.
pub(super) fn build_discovery(
    settings: &PeerSettings,
    (PeerResources { saved, .. }, secrets): (&PeerResources, &Secrets),
    advertised: Option<SocketAddr>,
    commands: &Commands,
    children: &mut Vec<ChildSpec>,
) -> DiscoveryHandle {
    let address = advertised.map(|address| address.ip().to_canonical());
    let (handle, own_children) = DiscoveryHandle::new(
        secrets,
        address,
        (&settings.sources, commands),
        (&saved.folder, saved.discovered.clone()),
    );
    children.extend(own_children);
    handle
}
