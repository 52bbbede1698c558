//! Closes the long-lived connections to nodes whose machine no longer responds, so that their clients connect again.
//! The kernel would wait for a quarter of an hour. With `cut_when_down`, it is enough that the node is down.

use std::collections::HashSet;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use evenkeel_cluster::rebalance::finish_closing;
use evenkeel_cluster::supervise::ChildSpec;
use evenkeel_core::model::{NodeKey, Verdict};
use evenkeel_core::peer_trunk::{Carrier, CarryError};
use evenkeel_core::probe::ProbeError;
use evenkeel_core::sys;
use evenkeel_core::view::{NodeView, PoolView, ViewCell};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// Interval at which the nodes are searched for those that do not work.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// Time without any sign of a node's machine after which its connections are closed.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Time limit for a connection to a node that does not work, and the pause before the next one.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after the machine has responded. Some servers block clients that often connect without sending anything.
const RESPONSE_PAUSE: Duration = Duration::from_secs(60);

/// Returns the child that closes the connections to dead nodes.
pub fn dead_nodes_child(view: ViewCell) -> ChildSpec {
    ChildSpec::task("dead-nodes", view, |view| async move {
        let mut search = DeadNodeSearch::default();
        loop {
            search.search_pools(&view);
            sys::sleep_until_tick(SEARCH_INTERVAL).await;
            search.forget_ended_watchers();
        }
    })
}

/// State of the periodic search for nodes that do not work.
#[derive(Default)]
struct DeadNodeSearch {
    /// Nodes that the current search has found down.
    down: HashSet<NodeKey>,
    /// Nodes that the previous search found down.
    previously_down: HashSet<NodeKey>,
    /// Nodes that have a task in `watchers`.
    watched: HashSet<NodeKey>,
    watchers: JoinSet<NodeKey>,
}

impl DeadNodeSearch {
    fn search_pools(&mut self, view: &ViewCell) {
        let current_view = view.load();
        self.previously_down = std::mem::take(&mut self.down);
        for pool in current_view.pools() {
            self.search_pool(pool, view);
        }
    }

    /// Closes the connections to each node of `pool` that does not work, or starts to watch its machine.
    fn search_pool(&mut self, pool: &PoolView, view: &ViewCell) {
        let cut_when_down = pool.settings().cut_when_down;
        // While all nodes are down, clients may connect to any of them. Once a node works again, those connections are
        // closed too, so that the clients move to the working node.
        let can_move_clients = cut_when_down && pool.instances.iter().any(|node| node.is_usable() && works(node));

        for node in pool.instances.iter().filter(|node| !works(node)) {
            let must_close_now = if node.state.verdict == Verdict::Down {
                let is_newly_down = self.record_down(node.key);
                can_move_clients || (cut_when_down && is_newly_down)
            } else {
                false
            };

            if node.live.in_flight() == 0 {
                continue;
            }
            if must_close_now {
                sys::spawn(close_connections(view.clone(), Arc::clone(node)));
            } else if !self.watched.contains(&node.key) {
                // The watcher closes the connections only if the machine stops responding.
                self.watched.insert(node.key);
                self.watchers.spawn(watch(view.clone(), Arc::clone(node)));
            }
        }
    }

    /// Records that a node is down. Returns true if neither this search nor the previous one knew that.
    fn record_down(&mut self, key: NodeKey) -> bool {
        let is_new_in_this_search = self.down.insert(key);
        is_new_in_this_search && !self.previously_down.contains(&key)
    }

    fn forget_ended_watchers(&mut self) {
        while let Some(ended) = self.watchers.try_join_next() {
            if let Ok(key) = ended {
                self.watched.remove(&key);
            }
        }
    }
}

/// Returns false if the node is down, or cannot be reached from here.
fn works(node: &NodeView) -> bool {
    node.state.verdict != Verdict::Down && !node.is_out_of_reach() && !node.live.is_suspect()
}

async fn close_connections(view: ViewCell, node: Arc<NodeView>) {
    let closed = finish_closing(view.close_connections(&node.live)).await;
    if closed > 0 {
        tracing::info!(node = %node.settings().id, closed, "closed the connections to a node that is down");
    }
}

/// Closes the connections to a node as soon as its machine is dead. Ends when the node works again or has no
/// connections. The node may have left the view: its successor runs on another machine.
async fn watch(view: ViewCell, node: Arc<NodeView>) -> NodeKey {
    let bytes_received = || node.live.counts.bytes_received.load(Relaxed);
    let mut silence = Silence {
        since: sys::now(),
        bytes_received: bytes_received(),
    };
    while node.live.in_flight() > 0 && view.load().node_by_key(node.key).is_none_or(|(_, now)| !works(now)) {
        let has_responded = responds(&node).await;
        if silence.is_dead(has_responded, bytes_received(), sys::now()) {
            close_connections(view, Arc::clone(&node)).await;
            break;
        }
        sleep(if has_responded { RESPONSE_PAUSE } else { CONNECT_TIMEOUT }).await;
    }
    node.key
}

/// Returns true if the machine of a node responds to a connection, even if it refuses it.
async fn responds(node: &NodeView) -> bool {
    if node.settings().is_carried {
        // Another peer relays the connections to this node. A missing or silent trunk says nothing about the node,
        // and ends its connections by itself, so the node counts as responding.
        let Ok((_, mut stream)) = Carrier::open(node.live.best_trunk(), node.key, CONNECT_TIMEOUT) else {
            return true;
        };
        return poll_fn(|cx| stream.poll_connected(cx)).await != Err(CarryError::Unreachable);
    }

    for address in &node.addresses {
        let connecting = sys::test_port(&node.settings().address.host, *address);
        let Ok(connect_result) = timeout(CONNECT_TIMEOUT, connecting).await else {
            continue;
        };
        let Err(error) = connect_result else { return true };
        let is_silent = matches!(
            ProbeError::of_connect(&error),
            ProbeError::TimedOut(_) | ProbeError::Unreachable(_)
        );
        if !is_silent {
            return true;
        }
    }
    false
}

/// The time without any sign of a node's machine.
struct Silence {
    since: Instant,
    bytes_received: u64,
}

impl Silence {
    /// Records an attempt to connect, and the number of bytes from the node so far. Returns true if its machine is
    /// dead.
    fn is_dead(&mut self, has_responded: bool, bytes_received: u64, now: Instant) -> bool {
        if has_responded || bytes_received != self.bytes_received {
            *self = Self {
                since: now,
                bytes_received,
            };
        }
        now.saturating_duration_since(self.since) >= SILENCE_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_is_dead_after_30_s_without_a_connection_or_a_byte() {
        let begin = sys::now();
        for (name, attempts, expected) in [
            (
                "no response",
                vec![(5, false, 0), (29, false, 0), (30, false, 0)],
                vec![false, false, true],
            ),
            (
                "late response",
                vec![(29, true, 0), (58, false, 0), (59, false, 0)],
                vec![false, false, true],
            ),
            (
                "bytes",
                vec![(5, false, 7), (34, false, 9), (63, false, 9), (64, false, 9)],
                vec![false, false, false, true],
            ),
        ] {
            let mut silence = Silence {
                since: begin,
                bytes_received: 0,
            };
            let results: Vec<bool> = (attempts.into_iter())
                .map(|(at, has_responded, bytes)| {
                    silence.is_dead(has_responded, bytes, begin + Duration::from_secs(at))
                })
                .collect();
            assert_eq!(results, expected, "{name}");
        }
    }
}
