//! Starts the link of a peer to the others of its cluster.

use std::io;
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
    /// Starts the link on the runtime of the cluster thread; `None`: a cluster of one. `api` is the address of this
    /// peer's API, which other peers display.
    pub(super) async fn start(
        runtime: &runtime::Handle,
        settings: &PeerSettings,
        api: &str,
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

        let advertise = advertise.map(AdvertisedAddress::get);
        let (link, quic, advertise, inboxes): (Arc<dyn Link>, _, _, _) = match simulated::<SimulatedNetwork>() {
            Some(network) => {
                let (link, inboxes) = network.start_peer(&own, timing, Some(listen));
                (Arc::new(link), None, listen, inboxes)
            }
            None => {
                let settings = LinkSettings {
                    own,
                    listen,
                    advertise,
                    trust,
                    timing,
                    protocols,
                };
                let started = runtime.spawn(async move { QuicLink::start(&settings) }).await;
                let (link, inboxes) = started.map_err(|error| PeerStartError::Thread(io::Error::other(error)))??;
                let advertise = link.advertised();
                let link = Arc::new(link);
                (Arc::<QuicLink>::clone(&link), Some(link), advertise, inboxes)
            }
        };

        let trunks = quic.is_some().then(|| create_trunks(settings, cluster, incarnation));
        let handles = ClusterHandles {
            name,
            preset,
            advertise,
            api: api.to_owned(),
            incarnation,
            link,
            quic,
            trunks,
            gossip: Arc::default(),
        };
        Ok((Some(Self { handles, incarnations }), inboxes))
    }
}
