//! Watches containers for restarts without their engine, by short connections to each.
//!
//! While a container restarts, its port refuses connections. So if two connections shortly after each other succeed, it
//! has not restarted between them. The program in the container gets none of them ([`sys::test_port`]).
//!
//! A port forwarding of the engine may outlive its container. That hides no reuse of the address, because the port
//! belongs to no other container until the forwarding has closed it.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use evenkeel_core::model::{Host, NodeKey};
use evenkeel_core::sys;
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

/// Time between two connections to a container, if few are watched.
const INTERVAL_MIN: Duration = Duration::from_millis(250);
/// Maximum number of connections that this peer opens in a second. With more containers, the interval is longer.
const CONNECTIONS_PER_SECOND_MAX: u32 = 400;
/// Time that a connection may be late. A container needs at least as long to restart.
const LATE_MAX: Duration = Duration::from_millis(350);
/// Timeout of a connection attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Signs of restarts that the connections to a container have shown.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct ConnectionHistory {
    /// Time since which the container has not restarted; `None`: no connection has succeeded since it may have.
    pub unbroken_since: Option<Instant>,
    /// True if the container may have restarted since the last call of [`RestartWatch::take_history`].
    pub was_broken: bool,
    /// Last time at which a connection was refused.
    pub refused_at: Option<Instant>,
}

/// Connections to containers, which show whether these restart.
#[derive(Debug, Default)]
pub struct RestartWatch {
    containers: BTreeMap<NodeKey, WatchedContainer>,
    /// Number of these containers, which determines the interval.
    count: Arc<AtomicU32>,
    /// Notified when a container may have restarted.
    broken: Arc<Notify>,
}

#[derive(Debug)]
struct WatchedContainer {
    history: Arc<Mutex<ConnectionHistory>>,
    task: AbortHandle,
}

impl Drop for WatchedContainer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The result of a connection to a container.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Contact {
    /// The container accepted the connection at this time.
    Accepted(Instant),
    /// Nothing accepted connections at the address at this time.
    Refused(Instant),
    /// This peer could not connect, for a reason of its own or because of the network.
    Unknown,
}

impl RestartWatch {
    /// Watches the containers of these nodes, and no others.
    pub fn set_nodes(&mut self, nodes: &BTreeMap<NodeKey, SocketAddr>) {
        self.containers.retain(|node, _| nodes.contains_key(node));
        self.count
            .store(u32::try_from(nodes.len()).unwrap_or(u32::MAX), Relaxed);

        for (node, address) in nodes {
            if self.containers.contains_key(node) {
                continue;
            }
            let container = self.spawn_watch(*node, *address);
            self.containers.insert(*node, container);
        }
    }

    /// Spawns the task that watches one container. Dropping the result stops the task.
    fn spawn_watch(&self, node: NodeKey, address: SocketAddr) -> WatchedContainer {
        let history = Arc::<Mutex<ConnectionHistory>>::default();
        let task_history = Arc::clone(&history);
        let node_count = Arc::clone(&self.count);
        let broken = Arc::clone(&self.broken);

        // To spread the first connections, the last byte of the key selects one of 256 slots in the interval.
        let [.., slot] = node.to_bytes();
        let task = sys::spawn(async move {
            sleep(connection_interval(node_count.load(Relaxed)) * u32::from(slot) / 256).await;
            watch_container(address, &task_history, &node_count, &broken).await;
        });
        WatchedContainer {
            history,
            task: task.abort_handle(),
        }
    }

    /// Returns what the connections to the container of a node have shown since the last call.
    pub fn take_history(&self, node: NodeKey) -> ConnectionHistory {
        let Some(watched) = self.containers.get(&node) else {
            return ConnectionHistory::default();
        };
        let mut history = sys::lock(&watched.history);
        let taken = *history;
        history.was_broken = false;
        taken
    }

    /// Waits until a container may have restarted.
    pub async fn wait_for_possible_restart(&self) {
        self.broken.notified().await;
    }
}

/// Returns the time between two connections to a container.
fn connection_interval(count: u32) -> Duration {
    INTERVAL_MIN.max(Duration::from_secs(1) * count / CONNECTIONS_PER_SECOND_MAX)
}

impl ConnectionHistory {
    /// Records the result of a connection attempt, and updates `last_accepted_at`. Returns true if the container may
    /// have restarted. A pause of more than `pause_max` between two accepted connections could hide a restart.
    fn record_contact(
        &mut self,
        contact: Contact,
        last_accepted_at: &mut Option<Instant>,
        pause_max: Duration,
    ) -> bool {
        match contact {
            Contact::Accepted(time) => {
                let is_pause_too_long =
                    last_accepted_at.is_some_and(|previous| time.saturating_duration_since(previous) > pause_max);
                *last_accepted_at = Some(time);

                if is_pause_too_long {
                    self.mark_broken();
                }
                self.unbroken_since.get_or_insert(time);
                is_pause_too_long
            }
            Contact::Refused(time) => {
                self.mark_broken();
                self.refused_at = Some(time);
                *last_accepted_at = None;
                true
            }
            Contact::Unknown => false,
        }
    }

    fn mark_broken(&mut self) {
        self.unbroken_since = None;
        self.was_broken = true;
    }
}

async fn watch_container(address: SocketAddr, history: &Mutex<ConnectionHistory>, count: &AtomicU32, broken: &Notify) {
    let mut last = None;
    loop {
        let began = sys::now();
        let interval = connection_interval(count.load(Relaxed));
        let contact = check_connection(address).await;
        if sys::lock(history).record_contact(contact, &mut last, interval + LATE_MAX) {
            broken.notify_one();
        }
        sleep(interval.saturating_sub(sys::now().saturating_duration_since(began))).await;
    }
}

async fn check_connection(address: SocketAddr) -> Contact {
    let host = Host::Ip(address.ip());
    match timeout(CONNECT_TIMEOUT, sys::test_port(&host, address)).await {
        Ok(Ok(())) => Contact::Accepted(sys::now()),
        Ok(Err(error)) if matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset) => {
            Contact::Refused(sys::now())
        }
        _ => Contact::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_refused_connection_or_a_pause_may_hide_a_restart() {
        let (start, pause_max) = (sys::now(), 600 * MS);
        let (mut history, mut last) = (ConnectionHistory::default(), None);
        let mut apply = |contact| {
            (
                history.record_contact(contact, &mut last, pause_max),
                history.unbroken_since,
            )
        };
        let accepted = |ms: u32| Contact::Accepted(start + ms * MS);
        assert_eq!(apply(accepted(0)), (false, Some(start)));
        assert_eq!(apply(accepted(600)), (false, Some(start)));
        assert_eq!(
            apply(Contact::Unknown),
            (false, Some(start)),
            "this peer has no free port, for example"
        );
        assert_eq!(apply(accepted(1_200)), (false, Some(start)));
        let late = start + 1_801 * MS;
        assert_eq!(
            apply(accepted(1_801)),
            (true, Some(late)),
            "the peer was paused, and did not see the container"
        );
        assert_eq!(apply(Contact::Refused(start + 2_000 * MS)), (true, None));
        assert_eq!(apply(accepted(9_000)), (false, Some(start + 9_000 * MS)));
        assert_eq!(history.refused_at, Some(start + 2_000 * MS));
    }

    #[test]
    fn many_containers_get_no_more_connections_than_the_limit() {
        assert_eq!(
            (connection_interval(0), connection_interval(100)),
            (INTERVAL_MIN, INTERVAL_MIN)
        );
        assert_eq!(connection_interval(1_000), 2_500 * MS);
    }

    #[tokio::test]
    async fn a_restart_is_noticed_and_the_program_gets_no_connection() {
        let node = NodeKey::from_bytes([1; 6]);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();
        let mut watch = RestartWatch::default();
        assert_eq!(watch.take_history(node), ConnectionHistory::default());
        watch.set_nodes(&[(node, address)].into());
        while watch.take_history(node).unbroken_since.is_none() {
            sleep(10 * MS).await;
        }
        assert_eq!(listener.accept().unwrap_err().kind(), ErrorKind::WouldBlock);

        drop(listener);
        while watch.take_history(node).refused_at.is_none() {
            watch.wait_for_possible_restart().await;
        }
        assert_eq!(watch.take_history(node).unbroken_since, None);
        watch.set_nodes(&BTreeMap::new());
        assert_eq!(watch.take_history(node), ConnectionHistory::default());
    }
}
