//! The settings with which a peer starts.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use evenkeel_cluster::catalog::CatalogText;
use evenkeel_cluster::election::Founders;
use evenkeel_cluster::gossip::Seed;
use evenkeel_cluster::guard::{CarryPolicy, CarryRule};
use evenkeel_cluster::link::{Protocols, TrustSource};
use evenkeel_cluster::wire::AdvertisedAddress;
use evenkeel_control::addresses::FloatingAddress;
use evenkeel_control::alert::Receivers;
use evenkeel_control::discovery::SourceSettings;
use evenkeel_control::dns::DnsSettings;
use evenkeel_control::history::HistorySettings;
use evenkeel_control::speed_test::PeerSpeedSettings;
use evenkeel_core::geo::GeoDatabase;
use evenkeel_core::keys::KeyRing;
use evenkeel_core::model::{Catalog, ClusterName, DriverName, PeerId, Preset, RegionName, SiteName};
use evenkeel_core::route::matches_pattern;
use evenkeel_core::sys::{self, NodeSocketRules};
use evenkeel_core::tls::{Certificate, TlsProfile};
use evenkeel_driver::DriverSettings;
use evenkeel_proxy::ProxySettings;
use serde_json::{Map, Value};

use super::shared_base::SharedSettingsBase;

/// All settings of a peer, validated.
#[derive(Clone, PartialEq)]
pub struct PeerSettings {
    /// ID of the peer.
    pub id: PeerId,
    /// Region of the peer.
    pub region: RegionName,
    /// Folder for persistent data. It is created if it is missing. No other peer may use the same folder. Empty:
    /// the peer is transient.
    pub data_dir: PathBuf,
    /// Settings of the data plane.
    pub proxy: ProxySettings,
    /// Catalog from the settings file.
    pub catalog: Catalog,
    /// The document that users write, from which `catalog` was read. Its limits lack the default of `count`.
    pub desired: Arc<Map<String, Value>>,
    /// The catalog's sections of the settings file, with their comments; `None`: no text results in `desired`.
    pub text: Option<CatalogText>,
    /// True if this catalog replaces the cluster's catalog each time the file is read. If false, it is only used to
    /// start a new cluster.
    pub follow_file: bool,
    /// The bounds for the shared settings of the catalog. Only `evenkeel run` takes these.
    pub shared: SharedSettingsBase,
    /// TLS profiles for connections to nodes. Pools refer to them by name.
    pub tls: Vec<TlsProfile>,
    /// Unix sockets of this machine that nodes may have, and folders with such sockets. Those of nodes in `catalog`
    /// need no entry.
    pub node_sockets: Vec<PathBuf>,
    /// Addresses and sockets of nodes to which other peers may send connections through this one.
    pub carry_to: Vec<CarryRule>,
    /// True if `carry_to` also limits the checks of this peer; `None`: only if the peer has no listeners.
    pub guard_checks: Option<bool>,
    /// Drivers that move, start and stop nodes.
    pub drivers: BTreeMap<DriverName, DriverSettings>,
    /// Webhooks that receive alerts, and commands for alerts and health checks.
    pub receivers: Receivers,
    /// GeoIP database, which maps addresses to locations; `None`: locations are unknown.
    pub geo: Option<Arc<GeoDatabase>>,
    /// Settings of the history on disk; `None`: the history is only kept in memory.
    pub history: Option<HistorySettings>,
    /// Settings of speed tests, such as the addresses that they may reach.
    pub speed: PeerSpeedSettings,
    /// Settings of DNS answers; `None`: the peer answers no queries, and no answers name it.
    pub dns: Option<DnsSettings>,
    /// Addresses that move between this peer and others.
    pub addresses: Vec<FloatingAddress>,
    /// Sources from which this peer learns of nodes and servers.
    pub sources: Vec<SourceSettings>,
    /// Sources of lists of clients.
    pub lists: Vec<evenkeel_control::limits::ListSource>,
    /// OpenID providers and issuers of tokens.
    pub providers: evenkeel_core::login::ProviderSettings,
    /// Settings of the cluster; `None`: a cluster of one.
    pub cluster: Option<ClusterSettings>,
}

/// The cluster settings of a peer.
#[derive(Clone, Debug, PartialEq)]
pub struct ClusterSettings {
    /// Name of the cluster.
    pub name: ClusterName,
    /// UDP address on which this peer listens for other peers.
    pub listen: SocketAddr,
    /// Address at which other peers dial this one; `None`: the address on which it listens.
    pub advertise: Option<AdvertisedAddress>,
    /// UDP port for traffic through other peers; `None`: the one after that of `listen`.
    pub traffic_port: Option<u16>,
    /// Addresses of the peers to contact first.
    pub seeds: Vec<Seed>,
    /// Distance between the peers, which determines timeouts.
    pub preset: Preset,
    /// Time without heartbeats after which a new leader is elected; `None`: that of the preset.
    pub election_timeout: Option<Duration>,
    /// Keys or certificates that other peers must have.
    pub trust: TrustSource,
    /// Keys that sign session cookies; `None`: keys derived from the cluster keys, if there are any.
    pub cookie_keys: Option<KeyRing>,
    /// Supported versions of the protocol between peers.
    pub protocols: Protocols,
    /// The setting that defines the first electors of a new cluster.
    pub founders: Founders,
}

impl ClusterSettings {
    /// Returns the UDP address for traffic through other peers. If `listen` has any free port, so does this.
    pub fn traffic_address(&self) -> SocketAddr {
        let next = match self.listen.port() {
            0 => None,
            port => port.checked_add(1),
        };
        SocketAddr::new(self.listen.ip(), self.traffic_port.or(next).unwrap_or(0))
    }
}

/// Leaves out most settings, because the document of the catalog has passwords.
impl fmt::Debug for PeerSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerSettings")
            .field("id", &self.id)
            .field("region", &self.region)
            .finish_non_exhaustive()
    }
}

impl PeerSettings {
    /// Returns true if the peer has no data folder, so that it keeps nothing and never votes.
    pub fn is_transient(&self) -> bool {
        self.data_dir.as_os_str().is_empty()
    }

    /// Returns the addresses that this peer opens to the cluster.
    pub fn carry_policy(&self) -> CarryPolicy {
        let only_carries = self.proxy.listeners.is_empty();
        CarryPolicy {
            rules: self.carry_to.clone(),
            guards_checks: self.guard_checks.unwrap_or(only_carries),
        }
    }

    /// Applies the rules for nodes on Unix sockets to this process.
    pub fn apply_node_socket_rules(&self) {
        let nodes = self
            .catalog
            .nodes()
            .filter_map(|(_, node)| node.address.host.socket_path());
        let permitted = nodes
            .map(Path::to_owned)
            .chain(self.node_sockets.iter().cloned())
            .collect();
        let engines = self
            .drivers
            .values()
            .filter_map(DriverSettings::engine_socket)
            .map(Path::to_owned)
            .collect();
        sys::set_node_socket_rules(NodeSocketRules { permitted, engines });
    }
}

impl PeerSettings {
    /// Describes why clients cannot use HTTPS for a host; `None` if they can, or if that is not known.
    pub(crate) fn describe_missing_certificate(&self, catalog: &Catalog, host: &str) -> Option<String> {
        let host = host.trim_matches(['[', ']']).to_ascii_lowercase();
        let wildcard = host.split_once('.').map(|(_, rest)| format!("*.{rest}"));
        let host_and_wildcard: Vec<&str> = [&host].into_iter().chain(&wildcard).map(String::as_str).collect();

        // If the cluster orders a certificate for the host from an authority, these are all names in that certificate.
        let ordered_names = catalog
            .certificates()
            .iter()
            .map(|certificate| certificate.names.as_slice())
            .find(|names| names.iter().any(|name| host_and_wildcard.contains(&name.as_str())));
        let is_ordered = ordered_names.is_some();

        let listeners = &self.proxy.listeners;
        let is_served = if listeners.is_empty() {
            // The listeners are unknown. If the catalog orders no certificates at all, assume that they use files.
            is_ordered || catalog.certificates().is_empty()
        } else {
            self.has_listener_with_certificate(&host_and_wildcard, ordered_names)
        };
        // Nodes have the certificates for connections that are not decrypted.
        if is_served || is_passed_through(catalog, &host) {
            return None;
        }

        let lacks_tls = !listeners.is_empty() && listeners.iter().all(|listener| listener.tls.is_none());
        let advice = if lacks_tls {
            "add a listener with `tls`"
        } else if is_ordered {
            "remove `cluster_certificates = false` from the listener"
        } else {
            "add the name to a [[certificate]], or run `evenkeel certificates import`"
        };
        Some(format!("there is no certificate for {host}; {advice}"))
    }

    /// Returns true if a listener has a certificate for one of `host_names`. `ordered_names`: all names in the
    /// certificate that the cluster orders for the host, if it orders one.
    fn has_listener_with_certificate(&self, host_names: &[&str], ordered_names: Option<&[SiteName]>) -> bool {
        // A listener also gets the ordered certificate if one of its certificate files shares any name with it. So a
        // file for a.example is enough for b.example, if the cluster orders one certificate for both.
        let mut sufficient_names = host_names.to_vec();
        if let Some(names) = ordered_names {
            sufficient_names.extend(names.iter().map(SiteName::as_str));
        }
        let has_sufficient_name = |file: &Certificate| sufficient_names.iter().any(|name| file.lists_name(name));

        let mut tls_settings = self.proxy.listeners.iter().filter_map(|listener| listener.tls.as_ref());
        tls_settings.any(|tls| {
            let gets_ordered = ordered_names.is_some() && tls.server.uses_cluster_certificates();
            gets_ordered || tls.server.certificates().any(has_sufficient_name)
        })
    }
}

/// Returns true if a route handles the TLS connections for a host by their server name alone.
fn is_passed_through(catalog: &Catalog, host: &str) -> bool {
    catalog
        .routes()
        .iter()
        .filter(|route| route.enabled && !route.when.needs_http() && route.then.end.is_some())
        .flat_map(|route| &route.when.server_names)
        .any(|name| matches_pattern(name.as_str().as_bytes(), host.as_bytes(), true))
}
