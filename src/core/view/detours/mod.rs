//! Sends the requests for a failing region to other regions or to backup nodes, as [`crate::balance::RegionFailureDetector`] has decided.

use std::sync::Arc;

use super::node_view::NodeView;
use super::pick::{AttemptedNodes, PickRequest, PickedNode};
use super::shifts::is_worth_leaving_for;
use super::snapshot::{PoolView, View};
use super::tiers::{RegionTiers, Tier};
use crate::balance::Detour;
use crate::model::RegionName;
use crate::sys::Rng;

/// The regions whose nodes a pick leaves out.
#[derive(Clone, Debug)]
pub(super) struct AvoidedRegions {
    names: Arc<[RegionName]>,
    /// `None`: all nodes are in the region of the detour.
    tiers: Option<Arc<RegionTiers>>,
    backups: Arc<Tier>,
}

impl AvoidedRegions {
    #[cold]
    pub(super) fn contains_node(&self, key: u64) -> bool {
        if self.backups.picker.has_candidate(key) {
            return self.names.contains(RegionName::backups());
        }
        let is_avoided =
            |tiers: &Arc<RegionTiers>| tiers.of_node.get(&key).is_some_and(|name| self.names.contains(name));
        self.tiers.as_ref().is_none_or(is_avoided)
    }
}

impl View {
    /// Replaces the picked node by one in another region, if its region has a detour and it is the turn of this request
    /// to leave. Keeps the node if no other region can take the request.
    #[cold]
    pub(super) fn follow_detour(
        &self,
        picked: PickedNode,
        pool: &Arc<PoolView>,
        request: &PickRequest<'_>,
        attempted: &AttemptedNodes,
        rng: &mut Rng,
    ) -> PickedNode {
        let failures = pool.live.failures();
        let region = self.region_for_picks(picked.node());
        let Some(detour) = failures.as_ref().and_then(|failures| failures.detour(region)) else {
            return picked;
        };
        let is_bound = request
            .regions
            .is_some_and(|choice| choice.strict && choice.prefer.iter().all(|name| detour.avoided.contains(name)));
        if is_bound || attempted.ignores_detours || picked.node().settings().backup {
            return picked;
        }

        // Requests that have failed before would distort the comparison.
        let is_compared = attempted.is_empty();
        let leaves = if is_compared {
            detour.take_turn()
        } else {
            detour.is_moved
        };
        let elsewhere = if leaves {
            self.pick_on_detour(detour, &picked, pool, request, attempted, rng)
        } else {
            None
        };
        let is_sample = elsewhere.is_some() && !detour.is_moved;
        let (mut picked, counts) = match elsewhere {
            Some(elsewhere) => (elsewhere, &detour.counts.away),
            None => (picked, &detour.counts.home),
        };
        picked.is_sample = is_sample;
        if is_compared {
            picked.detour_counts = Some(Arc::clone(counts));
        }
        picked
    }

    /// Picks a healthy node outside of the regions that a detour avoids, in place of `picked`.
    fn pick_on_detour(
        &self,
        detour: &Detour,
        picked: &PickedNode,
        pool: &Arc<PoolView>,
        request: &PickRequest<'_>,
        attempted: &AttemptedNodes,
        rng: &mut Rng,
    ) -> Option<PickedNode> {
        // With an attempted node, the request does not count a second time as demand for its region.
        let mut excluded = attempted.clone();
        excluded.add(picked);
        excluded.avoided_regions = Some(Box::new(AvoidedRegions {
            names: Arc::clone(&detour.avoided),
            tiers: pool.tiers.regions.clone(),
            backups: Arc::clone(&pool.tiers.backup),
        }));

        // A shifted region comes last, but is better than a failure.
        for nodes in pool.away.iter().chain([pool]) {
            match self.pick_as_guest(&detour.region, nodes, request, &excluded, rng) {
                Some(elsewhere) if is_worth_leaving_for(elsewhere.node(), attempted) => return Some(elsewhere),
                Some(unsuitable) => unsuitable.release_unused(),
                None => {}
            }
        }
        None
    }

    /// Returns true if the region of a node keeps failing nearly all requests that it gets.
    pub fn is_in_failing_region(&self, pool: &PoolView, node: &NodeView) -> bool {
        let failures = pool.live.failures();
        failures.is_some_and(|failures| failures.failing_regions.contains(self.region_for_picks(node)))
    }

    /// Returns the region in which picks find a node. A node without a region is local to every peer.
    pub fn region_for_picks<'v>(&'v self, node: &'v NodeView) -> &'v RegionName {
        node.settings().region.as_ref().unwrap_or(self.regions.own())
    }
}

#[cfg(test)]
mod tests;
