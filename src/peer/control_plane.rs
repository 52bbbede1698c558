//! The running control plane of a peer, and its orderly end.

use std::time::Duration;

use evenkeel_cluster::catalog::CatalogHandle;
use evenkeel_cluster::gossip::GossipTiming;
use evenkeel_cluster::shared_entries::SharedEntries;
use evenkeel_cluster::supervise::Supervisor;
use evenkeel_control::history::{ClusterEventRecorder, History};
use evenkeel_control::limits::LimitsHandle;
use tokio::time::{Sleep, sleep};

use super::cluster::ClusterLink;
use super::cluster_thread::ClusterThread;

/// The control plane of a running peer.
#[derive(Debug)]
pub(super) struct ControlPlane {
    pub(super) catalog: CatalogHandle,
    pub(super) limits: LimitsHandle,
    pub(super) shared_entries: SharedEntries,
    pub(super) history: History,
    pub(super) recorder: ClusterEventRecorder,
    pub(super) supervisor: Supervisor,
    /// The link to the other peers; `None`: a cluster of one.
    pub(super) cluster: Option<ClusterLink>,
    pub(super) thread: ClusterThread,
}

impl ControlPlane {
    /// Tells the other peers that this one shuts down. If it is the leader, it resigns. The returned timer ends when
    /// gossip has had the time to spread the news. If it stopped earlier, the others would take this peer for lost.
    pub(super) async fn announce_shutdown(&self) -> Sleep {
        self.recorder.record_shutdown();
        self.catalog.resign().await;
        self.catalog.context().state.update(|state| {
            state.report.is_leaving = true;
            if state.report.has_left_cluster {
                // The others must not wait for it.
                state.report.is_restarting = false;
            }
        });

        let timing = self
            .cluster
            .as_ref()
            .map(|cluster| GossipTiming::from_preset(cluster.handles.preset));
        sleep(timing.map_or(Duration::ZERO, |timing| timing.interval * 2))
    }

    /// Stops all parts of the control plane, then the link to the other peers, and then the cluster thread.
    pub(super) async fn stop(self) {
        self.history.end().await;
        self.supervisor.stop().await;
        // The children have logged a disk that fails.
        let _ = tokio::join!(self.limits.save(), self.shared_entries.save());

        if let Some(ClusterLink { handles, .. }) = self.cluster {
            // The other peers notice this at once, and need not wait for missing heartbeats.
            let _ = self
                .thread
                .runtime
                .spawn(async move { handles.link.close().await })
                .await;
        }
        self.thread.stop().await;
    }
}
