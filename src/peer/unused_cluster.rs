//! Lets a running peer give up a cluster that nobody has used, when a peer of another cluster dials it.
//!
//! A peer that is its own only seed founds a cluster within a second. After a lost disk, its real cluster often dials
//! it only later.

use evenkeel_cluster::catalog::CatalogSource;
use evenkeel_cluster::election::ElectionRequest;
use evenkeel_cluster::link::LinkEvent;
use evenkeel_cluster::supervise::ChildSpec;
use evenkeel_cluster::wire::RejectReason;
use evenkeel_core::model::Revision;
use tokio::sync::mpsc;

use super::fresh_start::is_untouched;
use super::handles::Handles;

/// Returns the child that waits for a peer of another cluster.
pub(super) fn unused_cluster_child(handles: &Handles, elector: mpsc::Sender<ElectionRequest>) -> ChildSpec {
    ChildSpec::task(
        "unused-cluster",
        (handles.clone(), elector),
        |(handles, elector)| async move {
            let Some(cluster) = &handles.cluster else {
                return std::future::pending().await;
            };

            let mut events = cluster.link.events();
            loop {
                let event = events.next().await;
                if matches!(
                    event,
                    LinkEvent::Refused {
                        reason: RejectReason::OtherCluster,
                        ..
                    }
                ) {
                    // The refusal may come before this peer has applied its first catalog.
                    handles
                        .context()
                        .state
                        .wait_for(|state| state.applied.revision().is_some())
                        .await;
                    // The elector checks that this peer has never had a link, and that no change has begun since.
                    if let Some(revision) = unused_revision(&handles) {
                        let _ = elector.send(ElectionRequest::AbandonUnused(revision)).await;
                    }
                }
            }
        },
    )
}

/// Returns the revision of the catalog, if the peer has nothing to lose.
fn unused_revision(handles: &Handles) -> Option<Revision> {
    let state = handles.state();
    let CatalogSource::Committed { revision, body, .. } = &state.applied.source else {
        return None;
    };
    let has_other_data = handles.shared_entries.table().has_saved_entries() || !handles.limits.bans().is_empty();
    (is_untouched(body) && !has_other_data).then_some(*revision)
}
