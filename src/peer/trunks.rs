//! The trunks of a peer for traffic through other peers. They go on with its workers, and end after them.

use std::time::Instant;

use evenkeel_cluster::carry::{TrunkSettings, Trunks};
use evenkeel_cluster::wire::TrunkEnd;

use super::settings::{ClusterSettings, PeerSettings};

/// Number of workers for which the trunks get one thread.
const WORKERS_PER_THREAD: usize = 2;
/// Maximum number of threads for the trunks.
const THREADS_MAX: usize = 8;

/// Creates the trunks of the process of a peer with this incarnation.
pub(super) fn create_trunks(settings: &PeerSettings, cluster: &ClusterSettings, incarnation: u64) -> Trunks {
    let trunk_settings = TrunkSettings {
        cluster: cluster.name.clone(),
        own: TrunkEnd {
            id: settings.id.clone(),
            incarnation,
        },
        listen: cluster.traffic_address(),
        threads: (settings.proxy.workers.get() / WORKERS_PER_THREAD).clamp(1, THREADS_MAX),
    };
    Trunks::new(trunk_settings, cluster.trust.clone())
}

/// Closes the trunks of a peer when it is dropped; a peer without a cluster has none.
#[derive(Debug)]
pub(super) struct TrunksGuard(pub(super) Option<Trunks>);

impl TrunksGuard {
    pub(super) fn get(&self) -> Option<&Trunks> {
        self.0.as_ref()
    }

    /// Waits until this peer carries no connections for others any more.
    pub(super) async fn carried_ended(&self) {
        if let Some(trunks) = &self.0 {
            trunks.carried_ended().await;
        }
    }

    /// Lets the trunks end until `deadline`. Returns false if that cuts connections.
    pub(super) async fn finish(&self, deadline: Instant) -> bool {
        match &self.0 {
            Some(trunks) => trunks.finish(deadline).await,
            None => true,
        }
    }
}

impl Drop for TrunksGuard {
    fn drop(&mut self) {
        if let Some(trunks) = &self.0 {
            trunks.close();
        }
    }
}
