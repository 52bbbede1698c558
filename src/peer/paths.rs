//! The paths of a peer for traffic through other peers. They go on with its workers, and end after them.

use std::time::Instant;

use evenkeel_cluster::carry::{PathSettings, Paths};
use evenkeel_cluster::wire::PathEnd;

use super::settings::{ClusterSettings, PeerSettings};

/// Number of workers for which the paths get one thread.
const WORKERS_PER_THREAD: usize = 2;
/// Maximum number of threads for the paths.
const THREADS_MAX: usize = 8;

/// Creates the paths of the process of a peer with this incarnation.
pub(super) fn create_paths(settings: &PeerSettings, cluster: &ClusterSettings, incarnation: u64) -> Paths {
    let path_settings = PathSettings {
        cluster: cluster.name.clone(),
        own: PathEnd {
            id: settings.id.clone(),
            incarnation,
        },
        listen: cluster.traffic_address(),
        threads: (settings.proxy.workers.get() / WORKERS_PER_THREAD).clamp(1, THREADS_MAX),
    };
    Paths::new(path_settings, cluster.trust.clone())
}

/// Closes the paths of a peer when it is dropped; a peer without a cluster has none.
#[derive(Debug)]
pub(super) struct PathsGuard(pub(super) Option<Paths>);

impl PathsGuard {
    pub(super) fn get(&self) -> Option<&Paths> {
        self.0.as_ref()
    }

    /// Waits until this peer carries no connections for others any more.
    pub(super) async fn carried_ended(&self) {
        if let Some(paths) = &self.0 {
            paths.carried_ended().await;
        }
    }

    /// Lets the paths end until `deadline`. Returns false if that cuts connections.
    pub(super) async fn finish(&self, deadline: Instant) -> bool {
        match &self.0 {
            Some(paths) => paths.finish(deadline).await,
            None => true,
        }
    }
}

impl Drop for PathsGuard {
    fn drop(&mut self) {
        if let Some(paths) = &self.0 {
            paths.close();
        }
    }
}
