//! Finds out why this peer has no node for the requests of a route or listener.

use evenkeel_control::problems::{Problem, ProblemCode, is_enabled};
use evenkeel_core::model::{Forward, ForwardTarget, PoolName, Verdict};
use evenkeel_core::view::{NodeView, PoolView};

use super::{Cause, OutageSearch};

impl OutageSearch<'_> {
    /// Returns why the requests of a route fail, also in its fallback pool.
    pub(super) fn forward_cause(&mut self, forward: &Forward) -> Option<Cause> {
        let view = self.view;
        let (pool, only_node) = match &forward.to {
            ForwardTarget::Pool(name) => (view.pool(name)?, None),
            ForwardTarget::Node { node, strict } => (view.node(node)?.0, strict.then_some(node)),
        };

        if let Some(fallback) = &forward.fallback
            && self.pool_cause(&fallback.pool).is_none()
        {
            // Nodes that fail their requests mostly respond with 500, for which the fallback may not be meant.
            if fallback.is_for(500) {
                return None;
            }
            return self.find_in_pool(ProblemCode::RequestsFailing, &pool.settings().name);
        }

        let only_regions = forward.regions.as_ref().filter(|regions| regions.strict);
        let is_allowed = |node: &NodeView| {
            only_node.is_none_or(|id| *id == node.settings().id)
                && only_regions.is_none_or(|regions| regions.prefer.contains(view.region_of(node.settings())))
        };
        self.nodes_cause(pool, &is_allowed)
    }

    /// Returns why requests fail that may use any node of a pool.
    pub(super) fn pool_cause(&mut self, name: &PoolName) -> Option<Cause> {
        let view = self.view;
        let pool = view.pool(name)?;
        self.nodes_cause(pool, &|_| true)
    }

    fn nodes_cause(&mut self, pool: &PoolView, is_allowed: &dyn Fn(&NodeView) -> bool) -> Option<Cause> {
        let name = &pool.settings().name;
        if pool.settings().is_asleep() {
            return None;
        }
        if let Some(cause) = self.find_in_pool(ProblemCode::PoolWithoutTls, name) {
            return Some(cause);
        }

        let allowed = || {
            pool.instances
                .iter()
                .map(|node| &**node)
                .filter(|node| is_allowed(node))
        };
        if allowed().any(responds_to_this_peer) {
            return self.find_in_pool(ProblemCode::RequestsFailing, name);
        }

        // Nodes without a path soon have no verdict either, and the missing path stays the cause.
        if let Some(cause) = allowed().find_map(|node| self.path_cause(node)) {
            return Some(cause);
        }
        if let Some(cause) = self.find_in_pool(ProblemCode::PoolWithoutUsableNodes, name) {
            return Some(cause);
        }

        let problem = match allowed().find(|node| node.is_usable()) {
            // The path is being opened.
            Some(node) if node.live.lacks_trunk() => return None,
            Some(node) if node.live.is_not_responding() => {
                return self.find_in_pool(ProblemCode::NodesNotResponding, name);
            }
            Some(_) => Problem::new(
                ProblemCode::NodesOutOfReach,
                format!("The nodes of pool {name} are up for other peers, but this peer cannot reach them."),
                "Check the network between this peer and the nodes.",
            ),
            None if pool.nodes.iter().all(|node| is_allowed(node)) => return None,
            None => Problem::new(
                ProblemCode::RouteWithoutNodes,
                format!("Pool {name} has no usable node among those that a route with `strict` allows."),
                "Repair these nodes, or let the route use others.",
            ),
        };
        Some(self.find_or_add(problem.in_pool(name)))
    }

    fn path_cause(&self, node: &NodeView) -> Option<Cause> {
        if !node.live.lacks_trunk() || !is_enabled(node) || node.state.verdict == Verdict::Down {
            return None;
        }

        let id = node.settings().id.as_str();
        self.problems.iter().position(|problem| {
            matches!(problem.code, ProblemCode::PathMissing | ProblemCode::RegionUnreachable)
                && problem.of.iter().any(|name| name == id)
        })
    }
}

fn responds_to_this_peer(node: &NodeView) -> bool {
    node.is_usable() && !node.is_out_of_reach() && !node.live.lacks_trunk() && !node.live.is_not_responding()
}
