//! Tells a quiet stream from one whose server is frozen, and closes the connection of the latter.
//!
//! The probe is a new connection, on which the server has to send one byte. A TCP health check cannot tell, because the
//! kernel accepts connections for a frozen process. Regular PING frames would harm healthy streams: gRPC servers in Go,
//! Java and C++ allow one in five minutes, and then end the connection with `too_many_pings`. So only a server that
//! does not respond to the probe gets a PING: it may work, although no new connection reaches it.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_core::model::Pool;
use evenkeel_core::peer_trunk::CarryError;
use evenkeel_core::probe::ProbeError;
use evenkeel_core::sys;
use evenkeel_core::tls::InnerProtocol;
use evenkeel_core::view::{NodeView, PickedNode};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

use super::ProgramCaller;
use super::grpc::CallDeadline;
use super::http_connections::Setup;
use super::pick::shared_node;
use crate::connect::ConnectError;
use crate::pick_source::PickSource;
use crate::trunk_watch::run_opening_step;

/// Time without a byte from the node after which it gets a probe.
const QUIET_MAX: Duration = Duration::from_secs(12);
/// The time for a probe is counted in steps, so that a pause of this process uses up only one of them.
const PROBE_STEP: Duration = Duration::from_secs(1);
const PROBE_STEPS: u32 = 10;
/// The number of steps after which the quiet connection itself gets a PING.
const STEPS_BEFORE_PING: u32 = 4;
/// The number of PING frames that gRPC servers tolerate at any interval, and the interval for further ones.
const EARLY_PINGS_MAX: u32 = 2;
const PING_INTERVAL_MIN: Duration = Duration::from_secs(310);
/// Time for which calls may miss their deadlines on a connection without a byte from the node.
const UNANSWERED_MAX: Duration = Duration::from_secs(1);
/// The preface of HTTP/2 with empty settings, to which every server responds with its own settings.
const HTTP2_PROBE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// The reason why the connection to a frozen node is closed.
pub(super) const FROZEN: &str = "the node has stopped responding";

/// The time for which a node has sent nothing on one connection.
#[derive(Debug)]
pub(super) struct QuietPeriod {
    reads: u64,
    since: Instant,
    is_probing: bool,
    pings: u32,
    /// The earliest time for the next probe, which may need a PING.
    probe_allowed_at: Instant,
    /// The number of reads at the last missed deadline, and the start of the first call with that number.
    unanswered: Option<(u64, Instant)>,
    /// True if the connection was closed because a probe got no response.
    pub(super) is_frozen: bool,
}

impl QuietPeriod {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            reads: 0,
            since: now,
            is_probing: false,
            pings: 0,
            probe_allowed_at: now,
            unanswered: None,
            is_frozen: false,
        }
    }

    /// Records the number of reads from the connection. Returns true if a probe is due.
    fn update(&mut self, reads: u64, now: Instant) -> bool {
        if reads != self.reads {
            self.reads = reads;
            self.since = now;
        }
        !self.is_probing && !self.is_frozen && now >= self.since + QUIET_MAX && now >= self.probe_allowed_at
    }

    fn record_ping(&mut self, now: Instant) {
        self.pings += 1;
        if self.pings >= EARLY_PINGS_MAX {
            self.probe_allowed_at = now + PING_INTERVAL_MIN;
        }
    }

    /// Records a call during which the node has sent nothing. Returns true if the connection should be replaced.
    fn record_missed_deadline(&mut self, reads: u64, sent_at: Instant, now: Instant) -> bool {
        let since = match self.unanswered {
            Some((seen, since)) if seen == reads => since.min(sent_at),
            _ => sent_at,
        };
        self.unanswered = Some((reads, since));
        now >= since + UNANSWERED_MAX
    }
}

/// Discards a silent connection when a deadline drops the wait for a response, which may be too short for any other
/// check. The node is not blamed: the handshake of the next connection shows whether it is frozen or only slow.
pub(super) struct MissedDeadlineGuard<'a> {
    pub(super) caller: &'a ProgramCaller,
    pub(super) node: &'a NodeView,
    pub(super) setup: &'a Arc<Setup>,
    pub(super) deadline: CallDeadline,
    pub(super) sent_at: Instant,
    pub(super) reads_before: u64,
}

impl Drop for MissedDeadlineGuard<'_> {
    fn drop(&mut self) {
        if self.setup.socket.reads() != self.reads_before {
            return;
        }

        let now = sys::now();
        let is_silent = self.deadline.has_passed(now)
            && sys::lock(&self.setup.quiet).record_missed_deadline(self.reads_before, self.sent_at, now);
        if is_silent {
            self.caller.connections.discard(self.node, self.setup);
        }
    }
}

impl ProgramCaller {
    /// Starts a probe if a connection has been quiet for too long. Each stream that waits calls this regularly.
    pub(super) fn probe_if_quiet(self: &Arc<Self>, picked: &PickedNode, setup: &Arc<Setup>, now: Instant) {
        let reads = setup.socket.reads();
        let mut quiet = sys::lock(&setup.quiet);
        let is_due = quiet.update(reads, now);
        // An HTTP/1 server with one process responds to no probe during a request, so its state has to agree.
        if !is_due || !(setup.is_http2 || self.is_down_or_removed(picked.node())) {
            return;
        }
        quiet.is_probing = true;
        drop(quiet);

        let caller = Arc::clone(self);
        let pool = Arc::clone(picked.pool());
        let Some(node) = shared_node(picked) else { return };
        let setup = Arc::clone(setup);
        tokio::spawn(async move {
            let total_stall = || setup.carrier.as_ref().map(|carrier| carrier.trunk.total_silence());
            let stall_before = total_stall();
            let is_void = || setup.socket.reads() != reads || total_stall() != stall_before;
            let send_ping = || {
                if setup.is_http2 {
                    sys::lock(&setup.quiet).record_ping(sys::now());
                    setup.socket.send_ping();
                }
            };
            let is_frozen = stays_unanswered(caller.probe(pool.settings(), &node, &setup), is_void, send_ping).await;

            let mut quiet = sys::lock(&setup.quiet);
            quiet.since = sys::now();
            quiet.is_probing = false;
            quiet.is_frozen = is_frozen;
            drop(quiet);

            if is_frozen {
                caller.connections.discard(&node, &setup);
                setup.abort(FROZEN);
            }
        });
    }

    /// Returns when the node shows any sign of life, or cannot be judged. A refused connection is such a sign: a server
    /// that shuts down closes its port before it finishes its streams.
    async fn probe(&self, pool: &Pool, node: &NodeView, setup: &Setup) {
        let (protocol, request) = if setup.is_http2 {
            (InnerProtocol::Http2, HTTP2_PROBE.to_vec())
        } else {
            let request = format!(
                "OPTIONS * HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\r\n",
                setup.authority
            );
            (InnerProtocol::Http, request.into_bytes())
        };

        let (mut io, carrier) = loop {
            match self.connect(pool, node, protocol).await {
                Ok(opened) => break opened,
                Err(error) if self.is_silence(node, &error, setup.is_http2) => {}
                Err(_) => return,
            }
            sleep(PROBE_STEP).await;
        };

        let exchange = pin!(async {
            io.write_all(&request).await?;
            io.flush().await?;
            io.read_u8().await
        });
        // Only silence counts against the node, and no error does.
        let _ = run_opening_step(&node.live, carrier.as_deref(), exchange).await;
    }

    /// Returns true if the failure of a connection means that nothing responds for the node.
    fn is_silence(&self, node: &NodeView, error: &ConnectError, is_http2: bool) -> bool {
        match error {
            ConnectError::Timeout(_) => true,
            ConnectError::Failed(error) => {
                matches!(
                    ProbeError::of_connect(error),
                    ProbeError::TimedOut(_) | ProbeError::Unreachable(_)
                )
            }
            // No peer carries new connections to a node that the cluster has given up. A removed node may still work,
            // which only a PING can show.
            ConnectError::Trunk(CarryError::NoTrunk | CarryError::NotCarried) => self.with_view(|view| {
                view.node_by_key(node.key)
                    .map_or(is_http2, |(_, current)| !current.may_work())
            }),
            _ => false,
        }
    }
}

/// Returns true if a probe does not end in time, unless `is_void` says that this proves nothing.
async fn stays_unanswered(probe: impl Future<Output = ()>, is_void: impl Fn() -> bool, send_ping: impl Fn()) -> bool {
    let mut probe = pin!(probe);
    for step in 0..PROBE_STEPS {
        if step == STEPS_BEFORE_PING {
            send_ping();
        }
        if timeout(PROBE_STEP, probe.as_mut()).await.is_ok() || is_void() {
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::pending;

    use super::*;

    #[test]
    fn only_a_quiet_connection_gets_a_probe_and_one_at_a_time() {
        let began = sys::now();
        let at = |seconds| began + Duration::from_secs(seconds);
        let mut quiet = QuietPeriod::new(began);
        assert!(!quiet.update(3, at(40)));
        assert!(!quiet.update(3, at(51)));
        assert!(quiet.update(3, at(52)));

        quiet.is_probing = true;
        assert!(!quiet.update(3, at(53)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_frozen_node_is_found_within_30_s_but_not_a_slow_one_or_one_behind_a_stall() {
        let left = Duration::from_secs(29) - QUIET_MAX;
        assert_eq!(
            timeout(left, stays_unanswered(pending(), || false, || ())).await,
            Ok(true)
        );
        assert!(!stays_unanswered(sleep(Duration::from_secs(9)), || false, || ()).await);
        assert!(!stays_unanswered(pending(), || true, || ()).await);
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_unanswered_probe_leads_to_a_ping_whose_response_saves_the_connection() {
        let pings = Cell::new(0);
        let send_ping = || pings.set(pings.get() + 1);
        assert!(!stays_unanswered(sleep(Duration::from_secs(3)), || false, send_ping).await);
        assert_eq!(pings.get(), 0);

        assert!(!stays_unanswered(pending(), || pings.get() > 0, send_ping).await);
        assert!(stays_unanswered(pending(), || false, send_ping).await);
        assert_eq!(pings.get(), 2);
    }

    #[test]
    fn the_third_ping_waits_for_over_five_minutes() {
        let began = sys::now();
        let at = |seconds| began + Duration::from_secs(seconds);
        let mut quiet = QuietPeriod::new(began);
        quiet.record_ping(at(16));
        assert!(quiet.update(0, at(30)));

        quiet.record_ping(at(34));
        assert!(!quiet.update(0, at(334)));
        assert!(quiet.update(0, at(350)));
    }

    #[test]
    fn missed_deadlines_add_up_until_the_node_sends_something() {
        let began = sys::now();
        let at = |ms| began + Duration::from_millis(ms);
        let mut quiet = QuietPeriod::new(began);
        assert!(!quiet.record_missed_deadline(3, at(5_000), at(5_200)));
        assert!(!quiet.record_missed_deadline(4, at(5_900), at(6_100)));
        assert!(quiet.record_missed_deadline(4, at(6_700), at(6_900)));
    }
}
