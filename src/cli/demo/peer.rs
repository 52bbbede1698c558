//! Peer of the demo, which can be stopped and started again with the same addresses.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use evenkeel_cluster::catalog::schema::{self, UnknownKeys};
use evenkeel_cluster::election::Founders;
use evenkeel_cluster::gossip::Seed;
use evenkeel_cluster::link::{Protocols, TrustSource};
use evenkeel_control::history::HistorySettings;
use evenkeel_control::speed_test::PeerSpeedSettings;
use evenkeel_core::keys::KeyRing;
use evenkeel_core::model::{Electors, ListenerName, PeerId, PoolName, Preset};
use evenkeel_proxy::{ConnectionPoolSettings, HttpSettings, ListenerSettings, Protocol, ProxySettings};

use super::region::{DemoRegion, first_catalog};
use super::{PEERS, log_settings};
use crate::api::ApiSettings;
use crate::peer::{self, PeerSettings};
use crate::{Peer, StartError, config};

/// API port of the first peer, if it is free.
const API_PORT: u16 = 8080;
/// Maximum number of attempts to start a killed peer.
const START_ATTEMPTS_MAX: u32 = 50;
/// Pause between two attempts to start a killed peer.
const START_PAUSE: Duration = Duration::from_millis(100);

/// A peer of the demo.
pub(super) struct DemoPeer {
    settings: config::Settings,
    /// Address of the peer's API.
    api: SocketAddr,
    running: Option<Peer>,
}

impl DemoPeer {
    /// Starts a new peer. `number` counts from 0; `seeds` are peers that already run.
    pub(super) async fn start_new(
        number: u16,
        regions: &[DemoRegion],
        seeds: Vec<Seed>,
        folder: &Path,
    ) -> Result<Self, Box<dyn std::error::Error>> {
        let mut settings = settings(number, regions, folder)?;
        if let Some(cluster) = &mut settings.peer.cluster {
            cluster.seeds = seeds;
        }
        let mut peer = Self {
            settings,
            api: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
            running: None,
        };
        peer.start().await?;
        Ok(peer)
    }

    pub(super) fn id(&self) -> &PeerId {
        &self.settings.peer.id
    }

    pub(super) fn running(&self) -> Option<&Peer> {
        self.running.as_ref()
    }

    pub(super) fn traffic_address(&self) -> Option<SocketAddr> {
        self.settings.peer.proxy.listeners.first().map(|web| web.address)
    }

    pub(super) fn api_address(&self) -> SocketAddr {
        self.api
    }

    pub(super) fn cluster_address(&self) -> Option<SocketAddr> {
        self.settings.peer.cluster.as_ref().map(|cluster| cluster.listen)
    }

    /// Sets the seeds: the peers that this peer contacts first when it starts again.
    pub(super) fn set_seeds(&mut self, seeds: &[Seed]) {
        if let Some(cluster) = &mut self.settings.peer.cluster {
            cluster.seeds = seeds.to_vec();
        }
    }

    /// Starts the peer, and stores its actual addresses, so that it has the same ones after a restart.
    async fn start(&mut self) -> Result<(), StartError> {
        let running = crate::start(self.settings.clone()).await?;
        let handles = running.handles();

        let listeners = &mut self.settings.peer.proxy.listeners;
        for (listener, bound) in listeners.iter_mut().zip(handles.listeners.now().iter()) {
            listener.address = bound.address;
        }
        if let Some(cluster) = &mut self.settings.peer.cluster
            && let Some(joined) = &handles.cluster
        {
            cluster.listen = joined.advertise;
        }
        if let Some(api) = running.api_address() {
            self.api = api;
            self.settings.api = ApiSettings::of_loopback(api.port());
        }

        self.running = Some(running);
        Ok(())
    }

    /// Starts a killed peer. Its earlier threads may hold its ports and its folder for a moment, so this retries.
    pub(super) async fn start_again(&mut self) -> Result<(), StartError> {
        let mut attempts = 1;
        loop {
            let started = self.start().await;
            if started.is_ok() || attempts == START_ATTEMPTS_MAX {
                return started;
            }
            attempts += 1;
            tokio::time::sleep(START_PAUSE).await;
        }
    }

    /// Stops the peer as in a crash: without a drain, and without a message to other peers.
    pub(super) fn crash(&mut self) {
        self.running = None;
    }

    /// Drains and stops the peer.
    pub(super) async fn stop(&mut self) {
        if let Some(running) = self.running.take() {
            running.stop().await;
        }
    }
}

/// Returns the settings of a demo peer, which has one listener and is in the region with its number.
fn settings(
    number: u16,
    regions: &[DemoRegion],
    folder: &Path,
) -> Result<config::Settings, Box<dyn std::error::Error>> {
    let desired = first_catalog(regions).as_object().cloned().unwrap_or_default();
    let catalog = schema::read_catalog(&desired, UnknownKeys::Refused)?.catalog;

    let web = ListenerSettings {
        name: "web".parse::<ListenerName>()?,
        address: free_address(8000 + number),
        pool: "web".parse::<PoolName>()?,
        connections_max: 1_024,
        connections_per_client_max: None,
        trusted_proxies: Vec::new(),
        proxy_protocol: false,
        proxy_protocol_required: false,
        protocol: Protocol::Http(HttpSettings::default()),
        tls: None,
        access_log: None,
    };

    let name = "demo".parse()?;
    let id: PeerId = format!("demo-{}", number + 1).parse()?;

    Ok(config::Settings {
        peer: PeerSettings {
            data_dir: folder.join(id.as_str()),
            text: None,
            tls: Vec::new(),
            drivers: BTreeMap::new(),
            receivers: Default::default(),
            geo: None,
            dns: None,
            addresses: Vec::new(),
            sources: Vec::new(),
            lists: Vec::new(),
            providers: Default::default(),
            history: Some(HistorySettings {
                interval: Duration::from_secs(5),
                ..HistorySettings::default()
            }),
            speed: PeerSpeedSettings::default(),
            id,
            region: regions[usize::from(number)].name.parse()?,
            proxy: ProxySettings {
                workers: NonZeroUsize::MIN,
                listeners: vec![web],
                announce: Duration::ZERO,
                drain: Duration::from_secs(2),
                idle: ConnectionPoolSettings::default(),
                connections_max: None,
                cache_bytes: 16 << 20,
                traces: None,
            },
            catalog,
            desired: Arc::new(desired),
            follow_file: false,
            shared: Default::default(),
            node_sockets: Vec::new(),
            carry_to: Vec::new(),
            guard_checks: Some(false),
            cluster: Some(peer::ClusterSettings {
                traffic_port: None,
                trust: TrustSource::Keys(KeyRing::of_loopback(&name)),
                name,
                listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
                advertise: None,
                seeds: Vec::new(),
                preset: Preset::Lan,
                // With the timeout of the preset, a busy machine would cause elections without a key.
                election_timeout: Some(Duration::from_secs(1)),
                protocols: Protocols::OWN,
                cookie_keys: None,
                founders: Founders::Named(founders()?),
            }),
        },
        api: ApiSettings::of_loopback(free_address(API_PORT + number).port()),
        log: log_settings(),
    })
}

/// Returns all peers of the demo as the first electors. They must be named, because the peers start one after another
/// and the first has no seeds.
fn founders() -> Result<Electors, Box<dyn std::error::Error>> {
    let ids: Result<Vec<PeerId>, _> = (1..=PEERS).map(|number| format!("demo-{number}").parse()).collect();
    Ok(Electors::new(ids?)?)
}

/// Returns this port on loopback, or port 0 (any free one) if it is in use.
fn free_address(port: u16) -> SocketAddr {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    match TcpListener::bind(address) {
        Ok(_) => address,
        Err(_) => SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::telemetry::log;

    use super::*;
    use crate::cli::demo::region::start_regions;

    #[test]
    fn a_port_in_use_is_replaced_by_any_free_port() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        assert_eq!(free_address(listener.local_addr().unwrap().port()).port(), 0);
    }

    #[tokio::test]
    async fn a_demo_peer_has_one_pool_with_the_sample_nodes() {
        let regions = start_regions().await.unwrap();
        let settings = settings(1, &regions, Path::new("/nowhere")).unwrap();
        let pool = &settings.peer.catalog.pools()[0];
        assert_eq!(pool.nodes[0].address.literal(), Some(regions[0].servers[0].address()));
        assert_eq!(settings.peer.region.as_str(), "us");
        assert_eq!(settings.peer.proxy.listeners[0].pool, pool.name);
        assert_eq!(
            (pool.checks.first().kind.name(), pool.checks.first().interval),
            ("http", Duration::from_secs(1))
        );
        assert_eq!(
            settings.log.level,
            log::LogLevel::Error,
            "log lines would disturb the screen"
        );
    }
}
