//! Collects the state of a drain from all peers, and names those that do not respond. A peer that started while a node
//! drained, or was disconnected from the others, gets the start time of the drain from them.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use evenkeel_core::model::{DrainProgress, DrainStatus, NodeId, NodeKey, PeerId, PeerState, Revision};
use evenkeel_core::sys;
use evenkeel_core::view::{self, ViewCell};
use tokio::time::timeout;

use crate::context::PeerContext;
use crate::link::PeerCall;
use crate::readiness::NotReadyError;
use crate::supervise::ChildSpec;
use crate::wire::{Query, QueryResponse};

/// Time that another peer has to respond to a request for the state of a drain.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
/// Interval at which peers are asked for the start time of a drain, until they have responded with it.
const QUERY_INTERVAL: Duration = Duration::from_millis(500);

/// A request for the state of a node's drain. The response is `None` if the peer has not applied the drain yet.
#[derive(Clone)]
struct DrainStateRequest(NodeId);

impl PeerCall for DrainStateRequest {
    type Response = Option<DrainStatus>;

    fn query(&self) -> serde_json::Result<Query> {
        Ok(Query::Drain(self.0.clone()))
    }

    fn read_response(response: QueryResponse) -> Option<Self::Response> {
        if let QueryResponse::Drain(seen) = response {
            Some(seen)
        } else {
            None
        }
    }
}

/// The state of a node's drain at one peer.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum PeerDrain {
    /// The peer drains the node, and still has this many requests and connections there.
    Draining(DrainProgress),
    /// The peer responds, but has not applied the drain yet. It may send new requests to the node.
    NotApplied,
    /// The peer is dead or did not respond in time. If it is running, it may send new requests to the node.
    NoResponse,
}

impl PeerDrain {
    /// Returns the number of requests and connections that the peer still has at the node; `None`: it may send new
    /// ones.
    pub fn left(self) -> Option<DrainProgress> {
        match self {
            Self::Draining(left) => Some(left),
            Self::NotApplied | Self::NoResponse => None,
        }
    }

    fn from_status(seen: Option<DrainStatus>) -> Self {
        seen.map_or(Self::NotApplied, |seen| Self::Draining(seen.left))
    }
}

impl PeerContext {
    /// Asks all peers at the same time for the state of a node's drain. Peers that were shut down are left out.
    pub async fn query_drain_states(&self, node: &NodeId) -> Vec<(PeerId, PeerDrain)> {
        let here = async { Some(self.local_drain_status(node)) };
        let (answers, missing) = self
            .call_all(&DrainStateRequest(node.clone()), |_| true, RESPONSE_TIMEOUT, here)
            .await;
        let answers = answers
            .into_iter()
            .map(|(peer, seen)| (peer, PeerDrain::from_status(seen)));
        let mut by_peer: Vec<_> = answers
            .chain(missing.into_iter().map(|peer| (peer, PeerDrain::NoResponse)))
            .collect();
        by_peer.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
        by_peer
    }

    /// Returns the number of requests and connections that each peer still has at a draining node. `None`: the peer may
    /// send new ones.
    pub async fn drain_left(&self, node: &NodeId) -> Vec<(PeerId, Option<DrainProgress>)> {
        self.query_drain_states(node)
            .await
            .into_iter()
            .map(|(peer, drain)| (peer, drain.left()))
            .collect()
    }

    /// Returns the state of a node's drain at this peer; `None`: the peer has not applied the drain, or it does not
    /// accept connections yet. Until it does, the process that it replaces may still send new requests to the node.
    pub fn local_drain_status(&self, node: &NodeId) -> Option<DrainStatus> {
        // A transient peer replaces no process.
        let is_ordinary = || self.state.load().members.ordinary().any(|member| *member == self.own);
        if self.readiness.check() == Err(NotReadyError::Starting) && is_ordinary() {
            return None;
        }
        self.view
            .load()
            .node(node)
            .and_then(|(_, node)| node.drain_seen(sys::now()))
    }
}

/// Returns the child that asks each living peer, once for every drain with a deadline, for the start time of the drain,
/// and sends it to the view. Without that, a restarted peer would give the node the full time again.
pub fn drain_start_times_child(context: &PeerContext) -> ChildSpec {
    ChildSpec::task("learn-drains", context.clone(), |context| async move {
        let mut catalogs = context.view.catalogs();
        let mut responders = RespondersByDrain::new();
        loop {
            let drains = drains_with_deadline(&context.view);
            responders.retain(|drain, _| drains.iter().any(|(_, key, begun)| (*key, *begun) == *drain));
            query_start_times(&context, &drains, &mut responders).await;

            let pause = if drains.is_empty() {
                Duration::MAX
            } else {
                QUERY_INTERVAL
            };
            let _ = timeout(pause, catalogs.changed()).await;
        }
    })
}

/// The peers that have sent the start time of a drain, by its node and the revision in which it began.
type RespondersByDrain = HashMap<(NodeKey, Revision), HashSet<PeerId>>;

/// Asks the living peers that are not in `responders` yet when the drains began, and sends the times to the view.
/// A drain is identified by its node and by `begun`, the revision of the catalog that started it.
async fn query_start_times(
    context: &PeerContext,
    drains: &[(NodeId, NodeKey, Revision)],
    responders: &mut RespondersByDrain,
) {
    let mut calls_by_drain = Vec::new();
    for (id, key, begun) in drains {
        let responded = responders.entry((*key, *begun)).or_default();
        let state = context.state.load();
        let peers_to_ask = state
            .peers
            .iter()
            .filter(|row| row.state == PeerState::Alive && !responded.contains(&row.id))
            .map(|row| &row.id);
        let calls = context.call_each(&DrainStateRequest(id.clone()), peers_to_ask, RESPONSE_TIMEOUT);
        calls_by_drain.push((*key, *begun, calls));
    }

    for (key, begun, mut calls) in calls_by_drain {
        while let Some(called) = calls.join_next().await {
            let Ok((peer, response)) = called else { continue };
            // A peer that did not respond, or has not applied this drain yet, is asked again in the next round.
            if let Some(status) = response.flatten()
                && status.begun == begun
            {
                responders.entry((key, begun)).or_default().insert(peer);
                send_start_time(context, key, &status).await;
            }
        }
    }
}

/// Tells the view when the drain of `node` began, according to the `status` from another peer.
async fn send_start_time(context: &PeerContext, node: NodeKey, status: &DrainStatus) {
    let elapsed = Duration::from_millis(status.passed_ms);
    let Some(since) = sys::now().checked_sub(elapsed) else {
        return;
    };
    let event = view::Event::DrainKnown {
        node,
        begun: status.begun,
        since,
    };
    let _ = context.view_events.send(event).await;
}

fn drains_with_deadline(view: &ViewCell) -> Vec<(NodeId, NodeKey, Revision)> {
    let view = view.load();
    let nodes = view.pools().flat_map(|pool| &pool.nodes);
    nodes
        .filter_map(|node| Some((node.settings().id.clone(), node.key, node.timed_drain_revision()?)))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use evenkeel_core::model::{AdminState, Catalog, Member, Node, Pool, RegionName};

    use super::*;
    use crate::catalog::AppliedCatalog;

    #[test]
    fn a_peer_has_not_applied_a_drain_before_it_accepts_connections() {
        let mut node = Node::new("web-1".parse().unwrap(), "192.0.2.1:80".parse().unwrap());
        node.admin = AdminState::Draining {
            begun: Revision::ZERO,
            timeout: None,
        };
        let id = node.id.clone();
        let mut pool = Pool::new("web".parse().unwrap());
        pool.nodes.push(node);
        let own = Member {
            id: "own".parse().unwrap(),
            region: RegionName::default(),
        };
        let catalog = Arc::new(Catalog::new(vec![pool]).unwrap());
        let (context, _) = PeerContext::new(own, AppliedCatalog::from_file(Arc::default(), catalog));
        let readiness = &context.readiness;
        let state = || PeerDrain::from_status(context.local_drain_status(&id));
        assert_eq!(state(), PeerDrain::NotApplied, "another process may serve the clients");
        readiness.set_ready();
        assert_eq!(state(), PeerDrain::Draining(DrainProgress::default()));
        readiness.set_draining();
        assert_eq!(state(), PeerDrain::Draining(DrainProgress::default()));
    }
}
