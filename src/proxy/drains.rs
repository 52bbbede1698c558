//! Drain deadlines: finds the nodes whose deadline has passed at this peer, and the next deadline.
//!
//! Pure logic, without I/O. A node that is removed while it drains keeps its deadline for as long as it has traffic in
//! flight.

use std::sync::Arc;
use std::time::Instant;

use evenkeel_core::balance::NodeActivity;
use evenkeel_core::view::View;

use super::listen::OpenListener;
use super::listener_counters::increment;

/// The nodes that drain with a deadline. Nearly always empty.
#[derive(Debug, Default)]
pub(super) struct DrainDeadlines {
    nodes: Vec<DrainDeadline>,
}

#[derive(Debug)]
struct DrainDeadline {
    live: Arc<NodeActivity>,
    cut_at: Instant,
}

impl DrainDeadlines {
    /// Updates the drain deadlines of nodes from this view.
    pub(super) fn update(&mut self, view: &View) {
        let nodes = || view.pools().flat_map(|pool| pool.instances.with_nodes());
        let previous = std::mem::take(&mut self.nodes);

        for node in nodes() {
            if let Some(cut_at) = node.drain_deadline() {
                let live = Arc::clone(&node.live);
                self.nodes.push(DrainDeadline { live, cut_at });
            }
        }

        let is_removed = |drain: &DrainDeadline| nodes().all(|node| !Arc::ptr_eq(&node.live, &drain.live));
        for drain in previous {
            if drain.live.in_flight() > 0 && is_removed(&drain) {
                self.nodes.push(drain);
            }
        }
    }

    /// Returns the nodes whose drain deadline has passed.
    pub(super) fn expired_nodes(&self, now: Instant) -> Vec<Arc<NodeActivity>> {
        self.nodes
            .iter()
            .filter(|drain| drain.cut_at <= now)
            .map(|drain| Arc::clone(&drain.live))
            .collect()
    }

    /// Returns the next drain deadline of a node.
    pub(super) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        self.nodes
            .iter()
            .map(|drain| drain.cut_at)
            .filter(|cut_at| *cut_at > now)
            .min()
    }
}

/// Counts a request or connection that was closed because the drain deadline of its node had passed.
pub(crate) fn count_closed_by_drain(listener: &OpenListener, node: &NodeActivity) {
    increment(&listener.failures.drains_cut);
    increment(&node.counts.drains_cut);
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use evenkeel_core::model::{AdminState, Catalog, Member, Members, Node, Pool, RegionName, Revision};
    use evenkeel_core::sys;
    use evenkeel_core::view::{Event, ViewChanges, first_view};

    use super::*;

    fn catalog(nodes: &[(&str, Option<u64>)]) -> Catalog {
        let mut pool = Pool::new("web".parse().unwrap());
        for (id, seconds) in nodes {
            let mut node = Node::new(id.parse().unwrap(), "192.0.2.1:80".parse().unwrap());
            if let Some(seconds) = seconds {
                node.admin = AdminState::Draining {
                    begun: Revision::ZERO,
                    timeout: Some(Duration::from_secs(*seconds)),
                };
            }
            pool.nodes.push(node);
        }
        Catalog::new(vec![pool]).unwrap()
    }

    #[test]
    fn a_drain_deadline_lasts_until_the_drain_is_canceled_or_complete() {
        let now = sys::now();
        let at = |seconds| now + Duration::from_secs(seconds);
        let own = Member {
            id: "own".parse().unwrap(),
            region: RegionName::default(),
        };
        let view = first_view(
            &catalog(&[("a", Some(5)), ("b", Some(9)), ("c", None)]),
            Arc::new(Members::alone(own)),
            now,
        );
        let change = |view: &View, nodes: &[(&str, Option<u64>)]| {
            let mut changes = ViewChanges::default();
            changes.add(view, Event::Catalog(Arc::new(catalog(nodes))));
            view.with_changes(changes, now)
        };
        let mut drains = DrainDeadlines::default();
        assert_eq!(
            (drains.next_deadline(now), drains.expired_nodes(at(99)).len()),
            (None, 0)
        );
        drains.update(&view);
        assert_eq!(
            (drains.next_deadline(now), drains.expired_nodes(at(4)).len()),
            (Some(at(5)), 0)
        );
        assert_eq!(
            (drains.next_deadline(at(5)), drains.expired_nodes(at(5)).len()),
            (Some(at(9)), 1)
        );
        assert_eq!(
            (drains.next_deadline(at(9)), drains.expired_nodes(at(9)).len()),
            (None, 2)
        );

        let pool = Arc::clone(view.pools().next().unwrap());
        let b = Arc::clone(&pool.nodes[1].live);
        assert!(pool.live.try_take_slot(&b, 1));
        let undrained = change(&view, &[("a", None), ("c", None)]);
        drains.update(&undrained);
        assert_eq!(
            drains.next_deadline(now),
            Some(at(9)),
            "node b is removed but still busy, and node a no longer drains"
        );
        pool.live.release_slot(&b);
        drains.update(&undrained);
        assert_eq!(drains.next_deadline(now), None);
    }
}
