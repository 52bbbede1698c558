//! Rebalances long-lived connections: nodes that have more than their share close some, and their clients reconnect.
//!
//! A node is picked only once for each connection, and a WebSocket or a session with a broker lasts for hours. So a
//! node that was added or came back stays nearly empty until somebody requests a rebalance.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::cell::{RelayCheckGuard, ViewCell};
use super::node_view::NodeView;
use crate::balance::{NodeActivity, excess_connections, own_share_of_excess};
use crate::model::{Pool, PoolName, RegionName};

/// Pool and region whose long-lived connections are rebalanced.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct RebalanceScope {
    /// Region of the nodes whose connections are rebalanced.
    pub region: RegionName,
    /// Pool of the nodes; `None` stands for all pools, each rebalanced separately.
    pub pool: Option<PoolName>,
}

impl RebalanceScope {
    /// Returns true if the rebalance is requested for this pool.
    pub fn includes(&self, pool: &Pool) -> bool {
        self.pool.as_ref().is_none_or(|name| pool.name == *name)
    }

    /// Returns the reason why a pool is skipped: its clients would return to the same node.
    pub fn skip_reason(&self, pool: &Pool) -> Option<&'static str> {
        let reasons = [
            (pool.sticky.is_some(), "sticky sessions"),
            (pool.strategy_in(&self.region).is_by_hash(), "hashing"),
            (pool.checks.postgres().is_some(), "PostgreSQL roles"),
        ];
        reasons
            .into_iter()
            .find_map(|(applies, reason)| applies.then_some(reason))
    }
}

/// A running rebalance: nodes with the number of connections that they have to close. Dropping it ends the rebalance.
#[must_use = "connections end only until it is dropped"]
pub struct RebalanceRun {
    closing: Vec<(Arc<NodeActivity>, u32)>,
    _relay_checks: RelayCheckGuard,
}

impl RebalanceRun {
    /// Returns whether all connections that the rebalance has to close are closed.
    pub fn is_over(&self) -> bool {
        self.closing.iter().all(|(live, _)| live.connections_to_close() == 0)
    }

    /// Ends the rebalance and returns the number of connections that closed. The others stay open.
    pub fn finish(self) -> u32 {
        self.closing
            .iter()
            .map(|(live, count)| count.saturating_sub(live.cancel_closing()))
            .sum()
    }
}

impl Drop for RebalanceRun {
    /// Ends the rebalance, also if the request for it was canceled.
    fn drop(&mut self) {
        for (live, _) in &self.closing {
            live.cancel_closing();
        }
    }
}

impl ViewCell {
    /// Makes this peer's connections close at nodes that have more than their share. Affects only relays and upgraded
    /// connections, because an HTTP exchange ends by itself.
    pub fn rebalance(&self, scope: &RebalanceScope) -> RebalanceRun {
        let view = self.load();
        let takes_part = |node: &&Arc<NodeView>| {
            node.is_usable() && !node.settings().backup && *view.region_of(node.settings()) == scope.region
        };

        let mut closing = Vec::new();
        for pool in view.pools() {
            if !scope.includes(pool.settings()) || scope.skip_reason(pool.settings()).is_some() {
                continue;
            }

            let nodes: Vec<_> = pool.instances.iter().filter(takes_part).collect();
            let loads: Vec<_> = nodes
                .iter()
                .map(|node| (node.effective_weight, node.live.load_everywhere()))
                .collect();
            for (node, excess) in nodes.iter().zip(excess_connections(&loads)) {
                let count = own_share_of_excess(excess, node.live.slots_in_use(), node.live.load_everywhere());
                if count > 0 {
                    node.live.mark_connections_to_close(count);
                    closing.push((Arc::clone(&node.live), count));
                }
            }
        }

        RebalanceRun {
            closing,
            _relay_checks: self.request_relay_checks(),
        }
    }

    /// Makes all relays and upgraded connections of this peer close that lead to a node.
    pub fn close_connections(&self, node: &Arc<NodeActivity>) -> RebalanceRun {
        let count = node.in_flight();
        node.mark_connections_to_close(count);
        RebalanceRun {
            closing: vec![(Arc::clone(node), count)],
            _relay_checks: self.request_relay_checks(),
        }
    }
}
