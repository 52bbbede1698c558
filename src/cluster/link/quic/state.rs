//! The state shared by all tasks of a link.
//!
//! The tasks execute the decisions of the [`LinkMachine`]. It is behind one lock, which is held only briefly and never
//! across an await. A task that passes an input to it ([`QuicState::update`]) executes the outputs before it releases
//! the lock, so they keep their order.
//!
//! Log lines about the link to one peer have a rate limit: a link that breaks many times a minute would hide all other
//! lines. [`crate::link::LinkCounts`] and the events include every change.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use evenkeel_core::model::PeerId;
use evenkeel_core::model::bounds::PEERS_MAX;
use evenkeel_core::sys::{self, Rng};
use quinn::{ClientConfig, Connection, Endpoint};
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;

use super::super::events::LinkSubscribers;
use super::super::machine::{ConnectionToken, LinkMachine, Output};
use super::super::protocols::Protocols;
use super::super::trust::PeerTlsConfig;
use super::super::{InboxSenders, LinkEvent, LinkTiming};
use super::guests::GuestList;
use super::round_trips::RoundTrips;
use super::transfer::QuicConnection;
use super::{close, handshake};
use crate::wire::{Hello, RejectReason};

/// Timeout for a ping, in addition to the round-trip time. A connection that does not respond in time counts as dead if
/// another one could replace it.
const PING_LIMIT: Duration = Duration::from_millis(300);

/// State shared by all tasks of a link.
pub(super) struct QuicState {
    pub(super) core: Mutex<QuicCore>,
    pub(super) endpoint: Endpoint,
    pub(super) client: ArcSwap<DialConfig>,
    /// Its lock is never taken while that of `core` is held.
    pub(super) guests: Mutex<GuestList>,
    pub(super) inbox_senders: InboxSenders,
    pub(super) timing: LinkTiming,
    pub(super) protocols: Protocols,
    pub(super) runtime: Handle,
    /// Notified when the next deadline of the link machine may have changed.
    pub(super) has_changed: Notify,
}

/// The configuration for dialing, which is replaced as a whole when keys change.
pub(super) struct DialConfig {
    pub(super) config: ClientConfig,
    pub(super) trust: PeerTlsConfig,
}

/// The state behind the lock.
pub(super) struct QuicCore {
    pub(super) machine: LinkMachine,
    pub(super) connections: BTreeMap<ConnectionToken, Arc<QuicConnection>>,
    /// Connections that wait for the decision of the link machine.
    pub(super) verdicts: BTreeMap<ConnectionToken, oneshot::Sender<ConnectionVerdict>>,
    pub(super) subscribers: LinkSubscribers,
    pub(super) round_trips: RoundTrips,
    log_limiter: LogLimiter,
}

/// The decision about a new connection.
pub(super) enum ConnectionVerdict {
    Accept,
    Reject(RejectReason),
}

impl QuicState {
    pub(super) fn lock_guests(&self) -> MutexGuard<'_, GuestList> {
        sys::lock(&self.guests)
    }

    /// Passes an input to the link machine and executes its outputs.
    pub(super) fn update<T>(self: &Arc<Self>, change: impl FnOnce(&mut QuicCore) -> T) -> T {
        let mut core = self.lock();
        let result = change(&mut core);
        while let Some(output) = core.machine.poll_output() {
            self.execute_output(&mut core, output);
        }
        // The next deadline may have changed, even without outputs.
        self.has_changed.notify_one();
        result
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, QuicCore> {
        // A panic of another task leaves consistent data: every input is processed completely or not at all.
        sys::lock(&self.core)
    }

    fn execute_output(self: &Arc<Self>, core: &mut QuicCore, output: Output) {
        match output {
            Output::Dial { token, address } => {
                self.runtime
                    .spawn(handshake::dial_and_transfer_messages(Arc::clone(self), token, address));
            }
            Output::Ping { old, newcomer } => {
                let old_connection = core.connections.get(&old).cloned();
                let shared = Arc::clone(self);
                self.runtime.spawn(async move {
                    let answered = match old_connection {
                        Some(peer_connection) => {
                            let limit = PING_LIMIT + peer_connection.connection.rtt();
                            timeout(limit, peer_connection.ping()).await.unwrap_or(false)
                        }
                        None => false,
                    };
                    shared.update(|core| core.machine.on_ping_result(old, newcomer, answered, sys::now()));
                });
            }
            Output::Accept { token } => core.send_verdict(token, ConnectionVerdict::Accept),
            Output::Reject { token, reason } => core.send_verdict(token, ConnectionVerdict::Reject(reason)),
            Output::Retire { token } => {
                if let Some(peer_connection) = core.connections.get(&token) {
                    peer_connection.retire();
                }
            }
            Output::Close { token, reason } => {
                if let Some(peer_connection) = core.connections.get(&token) {
                    let (code, name) = match reason {
                        Some(reason) => (close::close_code(reason), reason.name()),
                        None => (close::GOODBYE, "forgotten"),
                    };
                    peer_connection.connection.close(code, name.as_bytes());
                }
            }
            Output::Notify(event) => {
                log_event(&event, &mut core.log_limiter, sys::now());
                core.subscribers.send(&event);
            }
        }
    }

    pub(super) fn close_all(&self) {
        let mut core = self.lock();
        core.machine.close();
        // Waiting connections are notified that there will be no decision.
        core.verdicts.clear();
        self.endpoint.close(close::GOODBYE, b"goodbye");
    }

    /// Registers a connection, so that outputs of the link machine can refer to it.
    pub(super) fn register(&self, token: ConnectionToken, connection: &Connection) -> Arc<QuicConnection> {
        let peer_connection = Arc::new(QuicConnection::new(connection.clone()));
        self.lock().connections.insert(token, Arc::clone(&peer_connection));
        peer_connection
    }

    pub(super) fn unregister(&self, token: ConnectionToken) {
        self.lock().connections.remove(&token);
    }
}

impl QuicCore {
    /// Creates the state of a link without connections.
    pub(super) fn new(own: Hello) -> Self {
        Self {
            machine: LinkMachine::new(own, Rng::new()),
            connections: BTreeMap::new(),
            verdicts: BTreeMap::new(),
            subscribers: LinkSubscribers::default(),
            round_trips: RoundTrips::default(),
            log_limiter: LogLimiter::default(),
        }
    }

    fn send_verdict(&mut self, token: ConnectionToken, verdict: ConnectionVerdict) {
        if let Some(waiting) = self.verdicts.remove(&token) {
            // A task that no longer waits has seen the end of the connection and reports it to the link machine.
            let _ = waiting.send(verdict);
        }
    }
}

/// Logs an event, unless too many lines about its peer were logged recently.
fn log_event(event: &LinkEvent, log_limiter: &mut LogLimiter, now: Instant) {
    let suppressed = match event {
        LinkEvent::Up { peer, .. } | LinkEvent::Lost { peer, .. } | LinkEvent::RedialFailed { peer, .. } => {
            let Some(suppressed) = log_limiter.admit_line(peer, now) else {
                return;
            };
            // Omit the field if nothing was suppressed.
            (suppressed > 0).then_some(suppressed)
        }
        LinkEvent::Closed { .. } | LinkEvent::Refused { .. } | LinkEvent::Missed => None,
    };
    write_log_line(event, suppressed);
}

/// Writes the log line for an event. `suppressed` is the number of lines about its peer omitted since the last line.
fn write_log_line(event: &LinkEvent, suppressed: Option<u64>) {
    match event {
        LinkEvent::Up {
            peer,
            incarnation,
            region,
            address,
        } => {
            tracing::info!(%peer, incarnation, %region, %address, suppressed, "Connected to a peer");
        }
        LinkEvent::Lost {
            peer,
            incarnation,
            said_goodbye: true,
        } => {
            tracing::info!(%peer, incarnation, suppressed, "A peer disconnected because it is stopping");
        }
        LinkEvent::Lost {
            peer,
            incarnation,
            said_goodbye: false,
        } => {
            tracing::warn!(%peer, incarnation, suppressed, "This peer lost the link to another one; reconnecting");
        }
        LinkEvent::RedialFailed { peer, incarnation } => {
            tracing::warn!(%peer, incarnation, suppressed, "A lost peer does not respond; still trying to reconnect");
        }
        LinkEvent::Refused {
            reason,
            address,
            by_other: false,
        } => {
            tracing::warn!(%reason, %address, "Rejected a connection with another peer: {}", reason.hint());
        }
        LinkEvent::Refused {
            reason,
            address,
            by_other: true,
        } => {
            tracing::warn!(%reason, %address, "Another peer rejected the connection with this one: {}", reason.hint());
        }
        // Closing the link to a peer of another cluster also causes `Refused`, which is logged.
        LinkEvent::Closed { .. } | LinkEvent::Missed => {}
    }
}

/// Notifies the link machine of its deadlines.
pub(super) async fn run_timers(shared: Arc<QuicState>) {
    loop {
        let deadline = shared.lock().machine.next_deadline(sys::now());
        let changed = shared.has_changed.notified();
        let Some(deadline) = deadline else {
            changed.await;
            continue;
        };

        let wait = deadline.saturating_duration_since(sys::now());
        let is_due = timeout(wait, changed).await.is_err();
        if is_due {
            shared.update(|core| core.machine.on_deadline(sys::now()));
        }
    }
}

/// Maximum number of lines about one peer in one [`SPAN`].
const LINES_MAX: u32 = 6;
/// Period of the rate limit.
const SPAN: Duration = Duration::from_secs(60);

/// Rate limiter for log lines about each peer. It also counts the lines that it suppresses.
#[derive(Debug, Default)]
struct LogLimiter(BTreeMap<PeerId, LoggedLines>);

#[derive(Debug)]
struct LoggedLines {
    since: Instant,
    lines: u32,
    suppressed: u64,
}

impl LogLimiter {
    /// Counts a line about this peer against the rate limit. Returns `None` if the line must be suppressed, and
    /// otherwise the number of lines suppressed since the last logged line.
    fn admit_line(&mut self, peer: &PeerId, now: Instant) -> Option<u64> {
        if !self.0.contains_key(peer) && self.0.len() >= PEERS_MAX {
            self.evict_oldest_peer();
        }

        let logged = self.0.entry(peer.clone()).or_insert(LoggedLines {
            since: now,
            lines: 0,
            suppressed: 0,
        });
        if now.saturating_duration_since(logged.since) >= SPAN {
            logged.since = now;
            logged.lines = 0;
        }

        if logged.lines >= LINES_MAX {
            logged.suppressed += 1;
            return None;
        }
        logged.lines += 1;
        Some(std::mem::take(&mut logged.suppressed))
    }

    fn evict_oldest_peer(&mut self) {
        let oldest = self
            .0
            .iter()
            .min_by_key(|(_, logged)| logged.since)
            .map(|(id, _)| id.clone());
        if let Some(oldest) = oldest {
            self.0.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::*;

    #[test]
    fn log_lines_per_peer_are_limited_and_suppressed_ones_counted() {
        let start = sys::now();
        let mut limiter = LogLimiter::default();
        let mut admit_line =
            |id: &str, ms: u64| limiter.admit_line(&id.parse().unwrap(), start + Duration::from_millis(ms));
        let logged = (0..1_000).filter(|&ms| admit_line("rogue", ms).is_some()).count();
        assert_eq!(logged, LINES_MAX as usize);
        assert_eq!(admit_line("ams", 1_000), Some(0), "other peers are not affected");
        assert_eq!(admit_line("rogue", 60_000), Some(1_000 - u64::from(LINES_MAX)));
        assert_eq!(admit_line("rogue", 60_001), Some(0));
    }

    #[test]
    fn the_table_of_peers_is_bounded() {
        let start = sys::now();
        let mut limiter = LogLimiter::default();
        for at in 0..10 * PEERS_MAX {
            let id = format!("p{at}").parse().unwrap();
            assert_eq!(
                limiter.admit_line(&id, start + Duration::from_micros(at as u64)),
                Some(0)
            );
        }
        assert_eq!(limiter.0.len(), PEERS_MAX);
    }
}
