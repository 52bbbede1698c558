//! Nodes that a peer which only carries traffic cannot judge. It learns of their outages from the summaries of the
//! other peers, and from alerts.

use evenkeel_core::model::{NodeScope, Verdict};
use evenkeel_core::view::{NodeView, PoolView, View};

use super::nodes::is_enabled;

/// Returns true if this peer checks only its `carry_to`, has no verdict on a node, and is not meant to carry it.
pub(super) fn is_left_to_others(view: &View, node: &NodeView) -> bool {
    let own = view.members().own();
    if !view.members().is_guarded(&own.id) || node.state.verdict != Verdict::Unknown {
        return false;
    }

    let settings = node.settings();
    let is_own = match &settings.scope {
        NodeScope::Peer(peer) => *peer == own.id,
        NodeScope::Cluster | NodeScope::Region => settings.region.as_ref() == Some(&own.region),
    };
    !is_own && is_enabled(node)
}

/// Returns true if a pool has a node that may be usable, and that only other peers can judge.
pub fn has_nodes_left_to_others(view: &View, pool: &PoolView) -> bool {
    pool.nodes.iter().any(|node| is_left_to_others(view, node))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use evenkeel_core::model::{Catalog, Member, Members, Node, NodeId, Pool};
    use evenkeel_core::view::first_view;

    use super::super::now::Now;
    use super::*;

    #[test]
    fn a_carrier_ignores_only_unknown_nodes_outside_its_region() {
        for (guarded, region, verdict, expected) in [
            ("attic", None, Verdict::Unknown, true),
            ("attic", Some("eu"), Verdict::Unknown, true),
            ("attic", Some("eu"), Verdict::Down, false),
            ("attic", Some("home"), Verdict::Unknown, false),
            ("cellar", None, Verdict::Unknown, false),
        ] {
            let own = Member {
                id: "attic".parse().unwrap(),
                region: "home".parse().unwrap(),
            };
            let members = Members::alone(own).with_guarded([guarded.parse().unwrap()].into());

            let id: NodeId = "www".parse().unwrap();
            let mut settings = Node::new(id.clone(), "192.0.2.1:80".parse().unwrap());
            settings.region = region.map(|name: &str| name.parse().unwrap());
            let mut pool = Pool::new("web".parse().unwrap());
            pool.nodes.push(settings);

            let view = first_view(&Catalog::new(vec![pool]).unwrap(), Arc::new(members), Now::read().at);
            let mut node = NodeView::clone(view.node(&id).unwrap().1);
            node.state.verdict = verdict;
            assert_eq!(is_left_to_others(&view, &node), expected, "{guarded} {region:?}");
        }
    }
}
