//! Builds the settings of a peer from the sections of its file.

use std::collections::BTreeSet;
use std::sync::Arc;

use evenkeel_cluster::catalog::schema::build_catalog;
use evenkeel_core::settings::DocumentReader;
use serde_json::{Map, Value};

use super::super::settings::Settings;
use super::FileSections;
use crate::peer;

impl FileSections {
    /// Builds the settings, unless the document has errors. `desired` is its catalog as JSON.
    pub(in crate::config) fn build(self, reader: &mut DocumentReader, desired: Map<String, Value>) -> Option<Settings> {
        let Self { peer, api, log, traces, upstream, cluster, traffic, history, .. } = self;
        let mut seen = BTreeSet::new();
        for source in self.discover.iter().map(|of| of.source(&peer.id)).filter(|of| !seen.insert(of.clone())) {
            reader.error("discover", format!("two sections read {source}"), "join them into one");
        }
        let proxy = evenkeel_proxy::Settings {
            workers: peer.workers,
            listeners: traffic.listeners,
            announce: peer.announce,
            drain: peer.drain,
            idle: upstream,
            connections_max: peer.max_connections,
            traces,
        };
        let peer = peer::Settings {
            id: peer.id,
            region: peer.region,
            data_dir: peer.data_dir,
            proxy,
            catalog: build_catalog(reader, traffic.catalog)?,
            desired: Arc::new(desired),
            follow_file: self.catalog.follow_file,
            tls: traffic.tls,
            node_sockets: peer.node_sockets,
            carry_to: peer.carry_to,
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
