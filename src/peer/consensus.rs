//! Creates the election and the catalog of a peer.

use std::sync::Arc;

use evenkeel_cluster::catalog::{CatalogFile, CatalogHandle, CatalogSetup};
use evenkeel_cluster::election::{ElectionTiming, Founders, election_child};
use evenkeel_cluster::link::ReceivedMessage;
use evenkeel_cluster::supervise::ChildSpec;
use evenkeel_core::model::Preset;
use tokio::sync::mpsc;

use super::resources::PeerResources;
use super::settings::PeerSettings;

/// Creates the election and the catalog, and adds their children. `messages` are those of other electors.
pub(super) fn build_catalog(
    settings: &PeerSettings,
    PeerResources { context, saved, .. }: &PeerResources,
    messages: mpsc::Receiver<ReceivedMessage>,
    children: &mut Vec<ChildSpec>,
) -> (CatalogHandle, CatalogFile) {
    let cluster = settings.cluster.as_ref();
    let timing = ElectionTiming::from_preset(cluster.map_or(Preset::Local, |cluster| cluster.preset));
    let timing = cluster.and_then(|cluster| timing.with_timeout(cluster.election_timeout?)).unwrap_or(timing);
    let timing = if settings.catalog.pools().is_empty() { timing.yielding_first_election() } else { timing };
    let (elector, election) = election_child(context, timing, Arc::clone(&saved.store), messages);
    let setup = CatalogSetup {
        desired: Arc::clone(&settings.desired),
        default_electors: cluster.is_none_or(|cluster| cluster.founders == Founders::Seeds),
        file_first: settings.follow_file && cluster.is_none(),
        elector,
        store: Arc::clone(&saved.store),
        versions: saved.versions.clone(),
    };
    let (catalog, child) = CatalogHandle::new(context, setup);
    let file = CatalogFile::new(catalog.clone(), &settings.desired, settings.follow_file);
    children.extend([election, child]);
    children.extend(file.child().into_iter().chain(cluster.map(|_| catalog.electors_child())));
    (catalog, file)
}
