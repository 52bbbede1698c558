//! Closes long-lived connections on overloaded nodes, at every peer, so that clients reconnect elsewhere.

use std::time::Duration;

use evenkeel_core::model::PeerId;
use evenkeel_core::view::{RebalanceRun, RebalanceScope};
use tokio::time::sleep;

use crate::context::PeerContext;

/// Time that another peer has to respond to a request to rebalance its connections, longer than it waits for them to
/// close.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Longest time that a peer waits for connections to close when it rebalances them.
const CLOSE_TIME_MAX: Duration = Duration::from_millis(500);
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Waits until the connections have closed that have to, up to a timeout. Returns how many did.
pub async fn finish_closing(ending: RebalanceRun) -> u32 {
    for _ in 0..CLOSE_TIME_MAX.as_millis() / CHECK_INTERVAL.as_millis() {
        if ending.is_over() {
            break;
        }
        sleep(CHECK_INTERVAL).await;
    }
    ending.finish()
}

impl PeerContext {
    /// Closes long-lived connections of this peer on overloaded nodes. Returns the number of connections that closed.
    pub async fn rebalance_local(&self, scope: &RebalanceScope) -> u32 {
        finish_closing(self.view.rebalance(scope)).await
    }

    /// Closes long-lived connections of all peers on overloaded nodes. Returns the number of connections that closed,
    /// and the peers that did not respond.
    pub async fn rebalance(&self, scope: &RebalanceScope) -> (u32, Vec<PeerId>) {
        let here = async { Some(self.rebalance_local(scope).await) };
        let (closed, missing) = self.call_all(scope, |_| true, RESPONSE_TIMEOUT, here).await;
        let total = closed.into_iter().map(|(_, count)| count).fold(0, u32::saturating_add);
        (total, missing)
    }
}
