//! The configuration of chitchat, with the parameters by which it detects dead peers.

use chitchat::{ChitchatConfig, ChitchatId, FailureDetectorConfig};

use super::super::settings::{GossipSettings, Seed};

/// Maximum number of heartbeat intervals from which phi is computed.
const PHI_WINDOW: usize = 1_000;

pub(super) fn chitchat_config(settings: &GossipSettings, own: ChitchatId) -> ChitchatConfig {
    let timing = settings.timing;
    let addresses = settings.seeds.iter().filter_map(|seed| match seed {
        Seed::Address(address) => Some(address.to_string()),
        Seed::Name(..) => None,
    });
    ChitchatConfig {
        listen_addr: own.gossip_advertise_addr,
        chitchat_id: own,
        cluster_id: settings.cluster.to_string(),
        gossip_interval: timing.interval,
        seed_nodes: addresses.collect(),
        failure_detector_config: FailureDetectorConfig::new(
            timing.phi,
            PHI_WINDOW,
            timing.phi_sample_max(),
            // With the default of 5 s, the death of a peer that started recently would be detected after 15 s.
            timing.interval,
            timing.grace,
        ),
        marked_for_deletion_grace_period: timing.grace,
        catchup_callback: None,
        // Chitchat copies all values of the peers in its list of live ones whenever a value changes. Nobody reads that
        // list, so it stays empty: `live_nodes()` does not use this function.
        extra_liveness_predicate: Some(Box::new(|_| false)),
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::Arc;
    use std::time::Duration;

    use async_trait::async_trait;
    use chitchat::transport::{Socket, Transport};
    use chitchat::{ChitchatMessage, Deserializable, spawn_chitchat};
    use evenkeel_core::model::{Preset, RegionName};
    use evenkeel_core::sys;
    use tokio::sync::{Mutex, mpsc};
    use tokio::time::sleep;

    use super::*;
    use crate::gossip::{GossipTiming, PeerSetup, fuzzing};

    type Inbox = mpsc::Receiver<ChitchatMessage>;

    /// Receives the messages of the test, and sends nothing.
    struct FakeTransport(Arc<Mutex<Inbox>>);

    #[async_trait]
    impl Transport for FakeTransport {
        async fn open(&self, _listen: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
            Ok(Box::new(Self(Arc::clone(&self.0))))
        }
    }

    #[async_trait]
    impl Socket for FakeTransport {
        async fn send(&mut self, _to: SocketAddr, _message: ChitchatMessage) -> anyhow::Result<()> {
            Ok(())
        }

        async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
            let message = self.0.lock().await.recv().await.unwrap();
            Ok(("10.77.0.1:7940".parse().unwrap(), message))
        }
    }

    /// Returns how long a peer counts as alive after the last of these heartbeats.
    async fn time_alive_after(rises_ms: &[u64]) -> Duration {
        let settings = GossipSettings {
            cluster: "evenkeel".parse().unwrap(),
            id: "own".parse().unwrap(),
            region: RegionName::default(),
            advertise: "10.77.0.9:7940".parse().unwrap(),
            api: String::new(),
            public_addresses: Vec::new(),
            setup: PeerSetup::default(),
            seeds: Vec::new(),
            timing: GossipTiming::from_preset(Preset::Lan),
        };
        let own = ChitchatId::new("own", 1, settings.advertise);
        let (sender, inbox) = mpsc::channel(1);
        let transport = FakeTransport(Arc::new(Mutex::new(inbox)));
        let chitchat = spawn_chitchat(chitchat_config(&settings, own), Vec::new(), &transport)
            .await
            .unwrap();
        let began = sys::now();
        for (heartbeat, ms) in (1..).zip(rises_ms) {
            tokio::time::sleep_until((began + Duration::from_millis(*ms)).into()).await;
            let message = ChitchatMessage::deserialize(&mut &fuzzing::syn_message(heartbeat)[..]).unwrap();
            sender.send(message).await.unwrap();
        }
        let last = sys::now();
        let mut alive_for = Duration::ZERO;
        while sys::now() < last + Duration::from_secs(5) {
            sleep(Duration::from_millis(10)).await;
            if chitchat.chitchat().lock().await.live_nodes().count() > 1 {
                alive_for = sys::now() - last;
            }
        }
        alive_for
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_that_becomes_quiet_stays_alive() {
        let quiet = (5..30).map(|beat| 1_000 * beat);
        let beats: Vec<u64> = (0..100).map(|beat| 50 * beat).chain(quiet).collect();
        assert!(time_alive_after(&beats).await > Duration::from_secs(4));
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_with_the_slow_heartbeats_of_a_large_cluster_stays_alive() {
        let beats: Vec<u64> = (0..100).map(|beat| 250 * beat).collect();
        assert!(time_alive_after(&beats).await > Duration::from_millis(800));
    }
}
