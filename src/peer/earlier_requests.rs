//! Requests and connections from before a restart. The peer that runs now counts them too, so that the drain of a node
//! waits for them.

use std::mem;
use std::sync::Arc;

use evenkeel_core::balance::NodeActivity;
use evenkeel_core::model::NodeId;
use evenkeel_core::view::ViewCell;

/// Returns the number of active requests and connections of a peer at each node that has any.
pub(crate) fn count_active_requests(view: &ViewCell) -> Vec<(NodeId, u32)> {
    let view = view.load();
    let nodes = view.pools().flat_map(|pool| &pool.nodes);
    nodes
        .map(|node| (node.settings().id.clone(), node.live.in_flight()))
        .filter(|(_, count)| *count > 0)
        .collect()
}

/// The requests and connections that an earlier peer still has, which the nodes of the current one show. Dropping it
/// removes them there.
#[derive(Debug)]
pub(crate) struct EarlierRequests {
    /// The view of the current peer.
    view: ViewCell,
    counted: Vec<(Arc<NodeActivity>, u32)>,
}

impl EarlierRequests {
    /// Starts without requests. `view`: the view of the current peer.
    pub(crate) fn new(view: ViewCell) -> Self {
        Self {
            view,
            counted: Vec::new(),
        }
    }

    /// Sets the numbers of requests and connections. Nodes that are missing have none.
    pub(crate) fn set(&mut self, requests: &[(NodeId, u32)]) {
        let view = self.view.load();
        let nodes = requests.iter().filter_map(|(id, count)| {
            let (_, node) = view.node(id)?;
            Some((Arc::clone(&node.live), *count))
        });
        let before = mem::replace(&mut self.counted, nodes.collect());

        // They are added first, so that no drain appears complete in between.
        for (node, count) in &self.counted {
            node.add_in_flight_without_slot(*count);
        }
        for (node, count) in before {
            node.add_in_flight_without_slot(count.wrapping_neg());
        }
    }
}

impl Drop for EarlierRequests {
    fn drop(&mut self) {
        self.set(&[]);
    }
}
