//! Warnings that need a catalog together with the settings of a peer. `evenkeel check` finds them for the catalog in
//! the file, and a running peer for that of the cluster.

use evenkeel_cluster::catalog::schema::UnknownKeys;
use evenkeel_core::route::Table;
use evenkeel_core::settings::{DocumentReader, Warning};

use super::{hosts, missing_parts, protocols, routes, sites};
use crate::peer::PeerSettings;

/// Warns of routes and pools that do not fit each other or the listeners, which a file with only a catalog lacks.
pub(super) fn warn_of_catalog(reader: &mut DocumentReader, peer: &PeerSettings) {
    let table = Table::of(peer.catalog.routes());
    routes::warn_of_unmatched_requests(reader, &peer.proxy.listeners, peer.catalog.routes(), &table);
    hosts::warn_of_hosts(reader, peer, &table);
    sites::warn_of_sites(reader, peer);
    protocols::warn_of_protocol_mismatches(reader, peer, &table);
    missing_parts::warn_of_missing_catalog_parts(reader, peer);
}

/// Returns the warnings about the catalog of a running peer, which need not be the one in its file.
pub(crate) fn find_catalog_warnings(peer: &PeerSettings) -> Vec<Warning> {
    let mut reader = DocumentReader::for_catalog(UnknownKeys::Kept, &[]);
    warn_of_catalog(&mut reader, peer);
    // The listeners of other peers decide about the traffic.
    if !peer.proxy.listeners.is_empty() {
        routes::warn_of_unknown_listeners(&mut reader, &peer.proxy.listeners, peer.catalog.routes());
        missing_parts::warn_of_parts_that_catalog_needs(&mut reader, peer);
    }
    reader.take_warnings()
}
