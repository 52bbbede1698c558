//! Starts the DNS server of a peer.

use std::sync::Arc;

use evenkeel_cluster::supervise::{AddChildError, ChildSpec};
use evenkeel_control::dns::{DnsHandle, DnsServer, DnsSettings, DnsSockets, DnsSources, region_distances_child};
use evenkeel_core::geo::GeoCell;
use tokio::sync::watch;

use super::control_plane::ControlPlane;

/// The DNS server of a peer.
#[derive(Debug)]
pub(super) struct PeerDns {
    pub(super) handle: DnsHandle,
    pub(super) sockets: Arc<DnsSockets>,
    /// Channel for changed settings.
    pub(super) settings: watch::Sender<Arc<DnsSettings>>,
}

impl PeerDns {
    /// Starts the DNS server. Queries wait until the peer knows the state of its nodes.
    pub(super) async fn start(
        ControlPlane { context, agreed, supervisor, .. }: &ControlPlane,
        settings: &DnsSettings,
        sockets: DnsSockets,
        geo: GeoCell,
    ) -> Result<Self, AddChildError> {
        let settings = watch::Sender::new(Arc::new(settings.clone()));
        let (distances, distances_child) = region_distances_child(context, agreed.speed.clone());
        let sources = DnsSources { settings: settings.subscribe(), context: context.clone(), distances };
        let server = DnsServer::new(sockets, sources, geo);
        let dns = Self { handle: server.handle(), sockets: server.sockets(), settings };
        let child = ChildSpec::task("dns", (server, context.readiness.clone()), |(server, readiness)| async move {
            readiness.settled().await;
            server.run().await;
        });
        for child in distances_child.into_iter().chain([child]) {
            supervisor.add(child).await?;
        }
        Ok(dns)
    }
}
