//! Builds the directory of names again when nodes, peers, regions or settings change.

use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_cluster::context::PeerContext;
use evenkeel_cluster::readiness::NotReadyError;
use tokio::sync::watch;

use super::directory::Directory;
use super::peers::{DnsCandidate, PeerAvailability, SilenceDetector, collect_dns_candidates};
use super::region_distances::RegionDistances;
use super::settings::DnsSettings;

/// Maximum age of a directory. The load of regions and the times to other peers change without an event.
const AGE_MAX: Duration = Duration::from_secs(1);

/// The parts of a peer from which the DNS server learns what to answer.
#[derive(Clone, Debug)]
pub struct DnsSources {
    /// Current DNS settings.
    pub settings: watch::Receiver<Arc<DnsSettings>>,
    /// The state of this peer, the other peers, and the nodes.
    pub context: PeerContext,
    /// Distances between regions, which are the same at every peer.
    pub distances: watch::Receiver<Arc<RegionDistances>>,
}

impl DnsSources {
    /// Returns the directory for the current state.
    pub(super) fn build_directory(&self, silence: &mut SilenceDetector, now: Instant) -> Directory {
        let settings = Arc::clone(&self.settings.borrow());
        Directory::new(
            &settings,
            self.context.view.load(),
            self.read_dns_candidates(&settings, silence, now),
            now,
        )
        .with_distances(Arc::clone(&self.distances.borrow()))
    }

    fn read_dns_candidates(
        &self,
        settings: &DnsSettings,
        silence: &mut SilenceDetector,
        now: Instant,
    ) -> Vec<DnsCandidate> {
        let own = DnsCandidate {
            id: self.context.own.id.clone(),
            region: self.context.own.region.clone(),
            addresses: settings.public_addresses.clone(),
            status: match self.context.readiness.check() {
                Ok(()) => PeerAvailability::Alive,
                Err(NotReadyError::Draining) => PeerAvailability::Leaving,
                Err(NotReadyError::Starting | NotReadyError::PartGivenUp) => PeerAvailability::Starting,
            },
            round_trip: Some(Duration::ZERO),
        };

        let Some(link) = &self.context.link else {
            return vec![own];
        };
        let links = link.known().peers;
        silence.record_received_datagrams(&links, now);
        collect_dns_candidates(own, &self.context.state.load().peers, &links, silence, now)
    }
}

/// Keeps a directory up to date.
#[derive(Debug)]
pub(super) struct DirectoryUpdater {
    sources: DnsSources,
    silence: SilenceDetector,
    settings: Arc<DnsSettings>,
    built_at: Instant,
}

impl DirectoryUpdater {
    pub(super) fn new(sources: DnsSources, now: Instant) -> Self {
        let settings = Arc::clone(&sources.settings.borrow());
        Self {
            sources,
            silence: SilenceDetector::default(),
            settings,
            built_at: now,
        }
    }

    /// Returns a new directory if something has changed since `current` was built. Call this several times a second.
    pub(super) fn rebuild_if_changed(&mut self, current: &Directory, now: Instant) -> Option<Directory> {
        let settings = Arc::clone(&self.sources.settings.borrow());
        let peers = self.sources.read_dns_candidates(&settings, &mut self.silence, now);
        let view = self.sources.context.view.load();
        let is_same = Arc::ptr_eq(&settings, &self.settings)
            && Arc::ptr_eq(&view, current.view())
            && peers
                .iter()
                .map(comparable_fields)
                .eq(current.peers().iter().map(comparable_fields))
            && now.saturating_duration_since(self.built_at) < AGE_MAX;
        if is_same {
            return None;
        }

        self.settings = Arc::clone(&settings);
        self.built_at = now;
        let distances = Arc::clone(&self.sources.distances.borrow());
        Some(Directory::new(&settings, view, peers, now).with_distances(distances))
    }
}

/// Returns everything about a peer but the time to it, which changes with each packet.
fn comparable_fields(peer: &DnsCandidate) -> impl PartialEq {
    (&peer.id, &peer.region, &peer.addresses, peer.status)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use evenkeel_cluster::link::memory::{MemoryLink, NetworkPath, SimulatedNetwork};
    use evenkeel_cluster::link::{Channel, Inboxes, Link, LinkEvent, LinkTiming, MessageTarget, PeerIdentity};
    use evenkeel_core::model::PeerState;
    use evenkeel_core::sys;
    use tokio::time::sleep;

    use super::super::samples::{listed, peer_context, region, row, settings};
    use super::super::server::UPDATE_INTERVAL;
    use super::*;

    /// Time that a packet takes from one peer to the other: half of the round-trip time of 250 ms.
    const DELAY: Duration = Duration::from_millis(125);
    /// Time within which answers must avoid a peer that has failed.
    const AVOIDED_WITHIN: Duration = Duration::from_millis(1_900);

    /// Two peers that are far from each other, and the directory of one of them.
    struct FarPeers {
        network: SimulatedNetwork,
        own: Arc<MemoryLink>,
        far: MemoryLink,
        _inboxes: [Inboxes; 2],
        updater: DirectoryUpdater,
        directory: Directory,
    }

    impl FarPeers {
        async fn start() -> Self {
            let network = SimulatedNetwork::new(1);
            network.set_default_path(NetworkPath {
                delay: DELAY,
                loss: 0.0,
            });
            let start = |id: &str| {
                let identity = PeerIdentity {
                    cluster: "prod".parse().unwrap(),
                    id: id.parse().unwrap(),
                    region: region("eu"),
                    incarnation: 1,
                };
                network.start_peer(&identity, LinkTiming::WAN, None)
            };
            let ((own, own_inboxes), (far, far_inboxes)) = (start("own"), start("ams"));
            let mut events = own.events();
            own.send(
                MessageTarget::Address(far.address()),
                Channel::Gossip,
                Bytes::from_static(b"greeting"),
            );
            while !matches!(events.next().await, LinkEvent::Up { .. }) {}
            let own = Arc::new(own);
            let link: Arc<dyn Link> = Arc::<MemoryLink>::clone(&own);
            let context = peer_context(region("ap"));
            context
                .state
                .update(|state| state.peers = Arc::new(vec![row("ams", PeerState::Alive, false)]));
            let sources = DnsSources {
                settings: watch::channel(Arc::new(settings(vec![listed("edge.example", None)]))).1,
                context: PeerContext {
                    link: Some(link),
                    ..context
                },
                distances: watch::channel(Arc::default()).1,
            };
            let directory = sources.build_directory(&mut SilenceDetector::default(), sys::now());
            let updater = DirectoryUpdater::new(sources, sys::now());
            Self {
                network,
                own,
                far,
                _inboxes: [own_inboxes, far_inboxes],
                updater,
                directory,
            }
        }

        /// Updates the directory for this time, or until answers avoid the far peer. Returns whether they do.
        async fn avoid_far_peer_within(&mut self, limit: Duration) -> bool {
            let end = sys::now() + limit;
            while sys::now() < end {
                sleep(UPDATE_INTERVAL).await;
                if let Some(directory) = self.updater.rebuild_if_changed(&self.directory, sys::now()) {
                    self.directory = directory;
                }
                if self.directory.peers()[0].status == PeerAvailability::Silent {
                    return true;
                }
            }
            false
        }
    }

    #[tokio::test(start_paused = true)]
    async fn answers_avoid_a_far_peer_soon_after_its_failure() {
        let mut longest = Duration::ZERO;
        // The peer fails at different times after its last keep-alive, and after the last update of the directory.
        for offset_ms in (0..600).step_by(30) {
            let mut peers = FarPeers::start().await;
            assert!(!peers.avoid_far_peer_within(Duration::from_secs(3)).await);
            let (network, address) = (peers.network.clone(), peers.far.address());
            let failure = tokio::spawn(async move {
                sleep(Duration::from_millis(offset_ms)).await;
                network.kill(address);
                sys::now()
            });
            assert!(peers.avoid_far_peer_within(Duration::from_secs(5)).await);
            longest = longest.max(sys::now() - failure.await.unwrap());
        }
        assert!(longest <= AVOIDED_WITHIN, "{longest:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn answers_name_a_far_peer_that_was_busy_or_lost_a_packet() {
        let mut peers = FarPeers::start().await;
        let (own, far) = (peers.own.address(), peers.far.address());
        let recovery = Duration::from_millis(1_130);
        for _ in 0..20 {
            peers.network.pause(far);
            assert!(
                !peers.avoid_far_peer_within(Duration::from_millis(500)).await,
                "the peer was busy"
            );
            peers.network.resume(far);
            assert!(!peers.avoid_far_peer_within(recovery).await);
            // This is shorter than the interval between two keep-alives, so at most one is lost.
            peers.network.cut(far, own);
            assert!(
                !peers
                    .avoid_far_peer_within(LinkTiming::WAN.keep_alive() - UPDATE_INTERVAL)
                    .await
            );
            peers.network.heal(far, own);
            assert!(!peers.avoid_far_peer_within(recovery).await, "one packet was lost");
        }
    }
}
