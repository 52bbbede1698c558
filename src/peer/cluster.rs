//! Starts the link of a peer to the others of its cluster.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;

use evenkeel_cluster::link::memory::SimulatedNetwork;
use evenkeel_cluster::link::{self, Inboxes, Link, LinkSettings, LinkTiming, QuicLink};
use evenkeel_cluster::wire::AdvertisedAddress;
use evenkeel_core::model::Preset;
use evenkeel_core::sys::Incarnations;
use evenkeel_core::sys::simulation::simulated;
use tokio::runtime;

use super::handles::ClusterHandles;
use super::settings::{ClusterSettings, PeerSettings};
use super::start_error::PeerStartError;
use super::trunks::create_trunks;

/// The running link of a peer to its cluster.
#[derive(Debug)]
pub(super) struct ClusterLink {
    pub(super) handles: ClusterHandles,
    pub(super) incarnations: Incarnations,
}

impl ClusterLink {
    /// Starts the link on the runtime of the cluster thread, and returns it with the inboxes for received messages.
    /// Without cluster settings, returns `None` and closed inboxes. `api` is the address of this peer's API, which
    /// other peers display. Without a `socket`, the link binds the address in the settings.
    pub(super) async fn start(
        runtime: &runtime::Handle,
        settings: &PeerSettings,
        api: &str,
        socket: Option<UdpSocket>,
    ) -> Result<(Option<Self>, Inboxes), PeerStartError> {
        let Some(cluster) = &settings.cluster else {
            return Ok((None, Inboxes::closed()));
        };
        let ClusterSettings {
            name,
            listen,
            advertise,
            preset,
            trust,
            protocols,
            ..
        } = cluster.clone();

        let incarnations = Incarnations::new();
        let incarnation = incarnations.next();
        let own = link::PeerIdentity {
            cluster: name.clone(),
            id: settings.id.clone(),
            region: settings.region.clone(),
            incarnation,
        };
        let timing = match preset {
            Preset::Local => LinkTiming::LOCAL,
            Preset::Lan => LinkTiming::LAN,
            Preset::Wan => LinkTiming::WAN,
        };

        let transport = match simulated::<SimulatedNetwork>() {
            Some(network) => {
                let (link, inboxes) = network.start_peer(&own, timing, Some(listen));
                Transport {
                    link: Arc::new(link),
                    quic: None,
                    advertise: listen,
                    inboxes,
                }
            }
            None => {
                let link_settings = LinkSettings {
                    own,
                    listen,
                    advertise: advertise.map(AdvertisedAddress::get),
                    trust,
                    timing,
                    protocols,
                };
                start_quic(runtime, link_settings, socket).await?
            }
        };

        let handles = ClusterHandles {
            name,
            preset,
            advertise: transport.advertise,
            api: api.to_owned(),
            incarnation,
            link: transport.link,
            quic: transport.quic,
            trunks: create_trunks(settings, cluster, incarnation),
            gossip: Arc::default(),
        };
        Ok((Some(Self { handles, incarnations }), transport.inboxes))
    }
}

/// A started link, over QUIC or over a simulated network.
struct Transport {
    link: Arc<dyn Link>,
    /// The same link with its concrete type; `None` in a simulation.
    quic: Option<Arc<QuicLink>>,
    advertise: SocketAddr,
    inboxes: Inboxes,
}

/// Starts a QUIC link whose tasks run on `runtime`.
async fn start_quic(
    runtime: &runtime::Handle,
    settings: LinkSettings,
    socket: Option<UdpSocket>,
) -> Result<Transport, PeerStartError> {
    let task = runtime.spawn(async move {
        match socket {
            Some(socket) => QuicLink::start_on(&settings, socket),
            None => QuicLink::start(&settings),
        }
    });
    let started = task
        .await
        .map_err(|error| PeerStartError::Thread(io::Error::other(error)))?;
    let (link, inboxes) = started?;

    let advertise = link.advertised();
    let link = Arc::new(link);
    Ok(Transport {
        link: Arc::<QuicLink>::clone(&link),
        quic: Some(link),
        advertise,
        inboxes,
    })
}
