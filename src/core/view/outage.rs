//! The handling of requests for a pool while none of its nodes is usable, in words.

use std::collections::BTreeSet;
use std::fmt;

use super::snapshot::{PoolView, View};
use crate::model::{AdminState, FinalAction, Forward, ForwardTarget, PanicMode, PoolName, Sticky};

/// Handling of requests for a pool without usable nodes. Its text follows a sentence that names the pool.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct OutageHandling {
    /// True if requests are still sent to nodes of the pool, because one of them may respond.
    pub tries_nodes: bool,
    /// True if draining nodes still serve the sessions that they have.
    pub keeps_sessions: bool,
    /// Pools with usable nodes, to which routes send the requests that fail in this one.
    pub fallbacks: BTreeSet<PoolName>,
}

impl View {
    /// Returns how requests for this pool are handled while none of its nodes is usable.
    pub fn outage_handling(&self, pool: &PoolView) -> OutageHandling {
        let tries_nodes =
            pool.settings().panic == PanicMode::Open && pool.nodes.iter().any(|node| node.is_enabled_with_address());
        let keeps_sessions = has_draining_node_with_sessions(pool);

        // Requests fail with 502 or 504 if nodes are tried in vain, and with 503 if no node is tried.
        let failure_statuses: &[u16] = if tries_nodes { &[502, 504] } else { &[503] };
        let fallbacks = self.usable_fallbacks(pool, failure_statuses);

        OutageHandling {
            tries_nodes,
            keeps_sessions,
            fallbacks,
        }
    }

    /// Returns the pools with a usable node to which routes send requests that fail in `pool` with these statuses.
    fn usable_fallbacks(&self, pool: &PoolView, failure_statuses: &[u16]) -> BTreeSet<PoolName> {
        let targets_pool = |forward: &Forward| match &forward.to {
            ForwardTarget::Pool(name) => *name == pool.settings().name,
            ForwardTarget::Node { node, .. } => pool.nodes.iter().any(|member| member.settings().id == *node),
        };

        let mut fallbacks = BTreeSet::new();
        for entry in self.routes().entries() {
            let Some(FinalAction::Forward(forward)) = &entry.route.then.end else {
                continue;
            };
            let Some(fallback) = &forward.fallback else { continue };

            let covers_outage = targets_pool(forward) && failure_statuses.iter().any(|status| fallback.is_for(*status));
            if covers_outage
                && let Some(fallback_pool) = self.pool(&fallback.pool)
                && has_usable_node(fallback_pool)
            {
                fallbacks.insert(fallback_pool.settings().name.clone());
            }
        }
        fallbacks
    }
}

fn has_usable_node(pool: &PoolView) -> bool {
    pool.nodes.iter().any(|node| node.is_usable())
}

/// Returns whether a draining node of the pool still serves sticky sessions. Sessions by key stay at a draining node
/// only if the drain has a timeout.
fn has_draining_node_with_sessions(pool: &PoolView) -> bool {
    pool.nodes
        .iter()
        .any(|node| match (pool.settings().sticky_by(), node.state.admin) {
            (Some(Sticky::Cookie(_)), AdminState::Draining { .. })
            | (Some(Sticky::Key(_)), AdminState::Draining { timeout: Some(_), .. }) => node.keeps_sessions(),
            _ => false,
        })
}

impl fmt::Display for OutageHandling {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.keeps_sessions {
            f.write_str("Draining nodes still serve their sessions. ")?;
        }

        let fallbacks = self
            .fallbacks
            .iter()
            .map(PoolName::as_str)
            .collect::<Vec<_>>()
            .join(", ");
        match (self.tries_nodes, fallbacks.is_empty()) {
            (true, true) => f.write_str("Requests are still sent to its nodes, and fail if none of them responds."),
            (true, false) => write!(
                f,
                "Requests are still sent to its nodes. If none of them responds, they go to the fallback pool of their \
                    route ({fallbacks}), and fail if it has none."
            ),
            (false, true) => f.write_str("New requests are rejected."),
            (false, false) => write!(
                f,
                "New requests go to the fallback pool of their route ({fallbacks}), and are rejected if it has none."
            ),
        }
    }
}
