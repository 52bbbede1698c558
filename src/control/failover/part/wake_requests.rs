//! Asks the leader for the first node of each pool for which requests wait at this peer.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use evenkeel_cluster::supervise::{ChildSpec, next_change};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::super::handle::FailoverHandle;
use super::super::operation::{Operation, OperationAction};

/// Interval at which a peer looks for waiting requests while a pool is asleep.
const WAKE_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the child that asks the leader to wake the pools for which requests wait at this peer.
pub fn wake_child(handle: &FailoverHandle) -> ChildSpec {
    ChildSpec::task("wake-pools", handle.clone(), |handle| async move {
        let (view, region) = (&handle.context().view, &handle.context().own.region);
        let mut catalogs = view.catalogs();
        loop {
            let asleep: Vec<_> = view.load().pools().filter(|pool| pool.pool.is_asleep()).cloned().collect();
            let mut requests = JoinSet::new();
            for pool in asleep.iter().filter(|pool| pool.live.is_wanted.swap(false, Relaxed)) {
                let what = OperationAction::Wake { pool: pool.pool.name.clone(), region: region.clone() };
                let handle = handle.clone();
                // After a refusal, the waiting requests ask again.
                requests
                    .spawn(async move { handle.operate(Operation { what, by: String::new(), evidence: None }).await });
            }
            requests.join_all().await;
            if asleep.is_empty() { next_change(&mut catalogs).await } else { sleep(WAKE_INTERVAL).await }
        }
    })
}
