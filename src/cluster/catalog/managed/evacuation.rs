//! Moves of failed nodes, each remembered until the server that the node has left works again.

use evenkeel_core::model::{NodeId, PlanId, PlanKind, PoolName, RegionName, ServerId};
use serde::{Deserialize, Serialize};

use super::{ManagedState, Plan};

/// Maximum number of evacuations in the catalog. The oldest are forgotten first.
const EVACUATIONS_MAX: usize = 256;

/// A completed move of a node that had failed. Its old server counts as down for as long as this record exists.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Evacuation {
    /// ID of the plan that moved the node.
    pub plan: PlanId,
    /// ID of the node that had failed.
    pub node: NodeId,
    /// Pool of the node at the time of the move.
    pub pool: PoolName,
    /// Region in which the node was moved.
    pub region: RegionName,
    /// Server on which the node failed; `None`: the node was on no server of the catalog.
    pub from: Option<ServerId>,
    /// Server to which the node was moved.
    pub to: ServerId,
    /// End of the move, in milliseconds since 1970, by the clock of the leader.
    pub at_ms: u64,
}

impl Plan {
    /// Returns true if the plan moves a node because it has failed, and not because of its load or on request.
    pub fn is_evacuation(&self) -> bool {
        let has_failed = [Self::VERDICT_DOWN, Self::ENDPOINTS_UNREACHABLE].contains(&self.trigger.as_str());
        self.kind == PlanKind::Move && has_failed
    }
}

impl ManagedState {
    /// Records the completed move of a failed node, in place of an earlier move of that node from the same server.
    pub(super) fn record_evacuation(&mut self, id: PlanId, plan: &Plan, at_ms: u64) {
        let Some(to) = &plan.to else { return };

        self.evacuations
            .retain(|earlier| earlier.node != plan.node || earlier.from != plan.from);
        if self.evacuations.len() >= EVACUATIONS_MAX {
            self.evacuations.remove(0);
        }
        self.evacuations.push(Evacuation {
            plan: id,
            node: plan.node.clone(),
            pool: plan.pool.clone(),
            region: plan.region.clone(),
            from: plan.from.clone(),
            to: to.clone(),
            at_ms,
        });
    }

    /// Returns the time since which a server counts as down, in milliseconds since 1970; `None`: it does not.
    pub fn server_down_since_ms(&self, server: &ServerId) -> Option<u64> {
        let first = self
            .evacuations
            .iter()
            .find(|moved| moved.from.as_ref() == Some(server))?;
        Some(first.at_ms)
    }
}
