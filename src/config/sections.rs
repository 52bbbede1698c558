//! All sections of the settings file, and the settings of the whole process that they make.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use evenkeel_cluster::catalog::schema::build_catalog;
use evenkeel_control::addresses::FloatingAddress;
use evenkeel_control::alert::Receivers;
use evenkeel_control::discovery::SourceSettings;
use evenkeel_control::history::HistorySettings;
use evenkeel_control::limits::ListSource;
use evenkeel_control::speed_test::PeerSpeedSettings;
use evenkeel_core::login::ProviderSettings;
use evenkeel_core::model::bounds::{DRIVERS_MAX, FLOATING_ADDRESSES_MAX};
use evenkeel_core::model::{DriverName, PoolName};
use evenkeel_core::settings::{DocumentReader, PermittedFolders, inline, list, section, table};
use evenkeel_core::sys::WatchedFile;
use evenkeel_core::telemetry::log::LogSettings;
use evenkeel_driver::DriverSettings;
use evenkeel_proxy::traces::TraceSettings;
use evenkeel_proxy::{ConnectionPoolSettings, ProxySettings};
use serde_json::{Map, Value};

use super::api::read_api;
use super::api_settings::ApiSettings;
use super::cluster::{ClusterOverrides, read_cluster};
use super::driver::read_driver;
use super::optional_parts::OptionalParts;
use super::peer::{CatalogKeys, PeerKeys};
use super::receiver::read_receivers;
use super::settings::Settings;
use super::sources::MachineDefaults;
use super::traffic::TrafficSections;
use crate::peer::{ClusterSettings, PeerSettings, SharedSettingsBase};

section! {
    /// The top level of the settings file.
    pub(super) struct FileSections(machine: &MachineDefaults, parts: OptionalParts, overrides: &ClusterOverrides) {
        /// Name, location and resources of this peer, and how it shuts down.
        peer: PeerKeys = table(|s| PeerKeys::read_with_guard(s, machine)),
        /// The HTTP API for operators, and `/metrics`.
        api: ApiSettings = table(read_api),
        /// The log, one line for each event, on standard error.
        log: LogSettings = table(LogSettings::read),
        /// Sends traces of requests to an OpenTelemetry collector, by OTLP over gRPC. Spans have the attribute names of
        /// OpenTelemetry.
        traces: Option<TraceSettings> = table(|s| Some(TraceSettings::read(s))),
        /// Idle connections to nodes, kept open for the next requests.
        upstream: ConnectionPoolSettings = table(ConnectionPoolSettings::read),
        /// Peers that share the catalog and the health of nodes. Without this section, the peer runs alone and opens no
        /// port for other peers.
        cluster: Option<(ClusterSettings, Vec<WatchedFile>)> = table(|s| {
            let id = if parts.has_cluster { peer.as_ref().map(|peer| &peer.id) } else { None };
            Some(read_cluster(s, id, overrides))
        }),
        /// A floating address: one of the peers that have it in their settings holds it, and another one takes it when
        /// that peer fails. See docs/manual/floating-address.md.
        address: Vec<FloatingAddress> = list(FloatingAddress::read).at_most(FLOATING_ADDRESSES_MAX),
        /// Use of the catalog in this file by the cluster: `[[pool]]`, `[[region]]`, `[[server]]`, `[[route]]`,
        /// `[[certificate]]`, `[acme]`, `[failover]`, `[alerts]` and `[shared]`. Also the bounds for shared settings.
        catalog: CatalogKeys = table(|s| CatalogKeys::read(s, parts)),
        /// A source of nodes or servers that are not written in the catalog. All peers use what one of them finds. See
        /// docs/manual/discovery.md.
        discover: Vec<SourceSettings> = list(SourceSettings::read).at_most(SourceSettings::COUNT_MAX),
        /// A list of client addresses or of domains, for routes. The leader reads it and sends it to all peers, so give
        /// every elector the same section. See docs/manual/limits.md.
        lists: Vec<ListSource> = list(ListSource::read).at_most(ListSource::COUNT_MAX).named("list"),
        providers: ProviderSettings = inline(ProviderSettings::read),
        traffic: TrafficSections = inline(|s| {
            let with_source = pools_with_source(api.as_ref(), discover.as_deref().unwrap_or_default());
            TrafficSections::read_and_check(s, parts, api.as_ref(), &with_source)
        }),
        /// A way to move, start and stop nodes from this peer. Pools use it by name in `failover` and `scaling`. The
        /// leader asks a peer whose file has the driver.
        driver: Vec<(DriverName, DriverSettings)> =
            list(|s| read_driver(s, peer.as_ref().map_or(Path::new(""), |peer| &peer.data_dir))).at_most(DRIVERS_MAX),
        receivers: Receivers = inline(read_receivers),
        /// History of events and node metrics, in the folder `history` of `data_dir`. Each peer keeps its own, and each
        /// can show those of all.
        history: Option<HistorySettings> = table(|s| Some(HistorySettings::read_if_enabled(s))),
        /// Servers to which this peer may connect for speed tests. What is tested is set in `[pool.speed_test]`. A
        /// target is resolved once. It is rejected if its address is loopback, link-local, multicast, reserved or the
        /// metadata service of a cloud, or if it is private although the name is public.
        speed_test: PeerSpeedSettings = table(PeerSpeedSettings::read),
    }
}

impl FileSections {
    /// Returns true if the catalog in the file replaces that of the cluster.
    pub(super) fn follows_file(&self) -> bool {
        self.catalog.follow_file
    }
}

/// Returns the pools that get their nodes from sources or by registration.
fn pools_with_source<'a>(api: Option<&'a ApiSettings>, sources: &'a [SourceSettings]) -> Vec<&'a PoolName> {
    let registering = api
        .into_iter()
        .flat_map(|api| api.access().users())
        .filter_map(|user| user.registers.as_ref());
    sources
        .iter()
        .flat_map(SourceSettings::pools)
        .chain(registering.map(|scope| &scope.pool))
        .collect()
}

impl FileSections {
    /// Builds the settings, unless the document has errors. `desired` is its catalog as JSON.
    pub(in crate::config) fn build(self, reader: &mut DocumentReader, desired: Map<String, Value>) -> Option<Settings> {
        let Self {
            peer,
            api,
            log,
            traces,
            upstream,
            cluster,
            traffic,
            history,
            ..
        } = self;

        let mut seen = BTreeSet::new();
        for section in &self.discover {
            let source = section.source(&peer.id);
            if !seen.insert(source.clone()) {
                reader.error("discover", format!("two sections read {source}"), "join them into one");
            }
        }

        if peer.data_dir.as_os_str().is_empty() && !self.driver.is_empty() {
            reader.error(
                "driver",
                "a driver needs a data folder",
                "call `data_dir` of the builder, or remove the driver",
            );
        }

        let proxy = ProxySettings {
            workers: peer.workers,
            listeners: traffic.listeners,
            announce: peer.announce,
            drain: peer.drain,
            idle: upstream,
            connections_max: peer.max_connections,
            cache_bytes: peer.cache_memory,
            traces,
        };
        let (cluster, key_files) = cluster.unzip();
        let shared = SharedSettingsBase {
            is_accepted: self.catalog.accept_shared,
            permitted_folders: PermittedFolders {
                files: self.catalog.file_folders,
                logs: self.catalog.log_folders,
            },
            own_folders: traffic.files,
            key_files: key_files.unwrap_or_default(),
            ..SharedSettingsBase::default()
        };
        let peer = PeerSettings {
            id: peer.id,
            region: peer.region,
            data_dir: peer.data_dir,
            proxy,
            catalog: build_catalog(reader, traffic.catalog)?,
            desired: Arc::new(desired),
            text: None,
            follow_file: self.catalog.follow_file,
            shared,
            tls: traffic.tls,
            node_sockets: peer.node_sockets,
            carry_to: peer.carry_to,
            guard_checks: peer.guard_checks,
            drivers: self.driver.into_iter().collect(),
            receivers: self.receivers,
            geo: traffic.geoip,
            history,
            speed: self.speed_test,
            dns: traffic.dns,
            addresses: self.address,
            sources: self.discover,
            lists: self.lists,
            providers: self.providers,
            cluster,
        };

        Some(Settings { peer, api, log })
    }
}
