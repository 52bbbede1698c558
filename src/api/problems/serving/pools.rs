//! Finds out why this peer has no node for the requests of a route or listener.

use evenkeel_control::problems::{Problem, ProblemCode, advise_private_region, is_enabled};
use evenkeel_core::model::{Fallback, Forward, ForwardTarget, PoolName, Verdict};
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
            && may_cover_failures(fallback)
            && self.pool_cause(&fallback.pool).is_none()
        {
            return None;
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
            return self
                .find_in_pool(ProblemCode::RequestsFailing, name)
                .or_else(|| self.failing_regions_cause(pool, is_allowed));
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
            Some(node) => Problem::new(
                ProblemCode::NodesOutOfReach,
                format!("The nodes of pool {name} are up for other peers, but this peer cannot reach them."),
                advise_private_region(self.view, node)
                    .unwrap_or_else(|| "Check the network between this peer and the nodes.".to_owned()),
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

    /// Returns the cause if all regions that a route allows fail their requests.
    fn failing_regions_cause(&mut self, pool: &PoolView, is_allowed: &dyn Fn(&NodeView) -> bool) -> Option<Cause> {
        let view = self.view;
        let mut regions = Vec::new();
        for node in pool.instances.iter() {
            if is_allowed(node) && responds_to_this_peer(node) {
                if !view.is_in_failing_region(pool, node) {
                    return None;
                }
                regions.push(view.region_for_picks(node));
            }
        }

        // A region that has lost its other requests has a problem already.
        let name = &pool.settings().name;
        let known_cause = self.problems.iter().position(|problem| {
            problem.code == ProblemCode::RegionFailing
                && problem.pool.as_ref() == Some(name)
                && problem.region.as_ref().is_some_and(|region| regions.contains(&region))
        });
        if known_cause.is_some() {
            return known_cause;
        }

        let problem = Problem::new(
            ProblemCode::RequestsFailing,
            format!("The nodes of pool {name} that a route may use pass their checks, but fail nearly all requests."),
            "To see the errors, run `evenkeel requests`. Repair these nodes, or let the route use others.",
        );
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

/// Returns true if a fallback is meant for any server error. The exact statuses of failed requests are not counted.
fn may_cover_failures(fallback: &Fallback) -> bool {
    (500..600).any(|status| fallback.is_for(status))
}

#[cfg(test)]
mod tests {
    use evenkeel_control::problems::Severity;
    use evenkeel_core::model::StatusRange;

    use super::*;

    #[test]
    fn a_fallback_counts_if_it_is_for_any_server_error() {
        for (low, high, expected) in [(502, 504, true), (500, 500, true), (404, 404, false)] {
            let fallback = Fallback {
                pool: "spare".parse().unwrap(),
                statuses: vec![StatusRange::new(low, high).unwrap()],
            };
            assert_eq!(may_cover_failures(&fallback), expected, "{low}-{high}");
        }
    }

    #[test]
    fn failing_requests_alone_are_a_warning() {
        let problem = Problem::new(ProblemCode::RequestsFailing, "", "");
        assert_eq!(problem.severity, Severity::Warning);
    }
}
