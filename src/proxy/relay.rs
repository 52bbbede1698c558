//! Relays bytes between two connections in both directions until both have ended. TCP listeners and upgraded HTTP
//! connections use it.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use evenkeel_core::balance::NodeActivity;
use evenkeel_core::sys;
use tokio::io::AsyncWrite;

use super::buffer::BufferPool;
use super::copy::{Pump, PumpError, PumpSide};
use super::deadline_timer::DeadlineTimer;
use super::listen::OpenListener;
use super::stream::{AbortOnClose, BufferedStream, Stream};

/// Number of times within the idle timeout that a relay is checked for progress. A relay therefore ends up to one
/// interval late, but relayed bytes need no clock.
const IDLE_TICKS: u32 = 8;

/// The reason why a relay ended.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RelayEnd {
    /// Both sides closed the connection normally.
    Closed,
    /// One side reset the connection or failed.
    Broken,
    /// No bytes moved for the idle timeout.
    Idle,
    /// The drain deadline of the node has passed.
    Drained,
    /// The connection is for writes, and the node no longer accepts them.
    Demoted,
    /// The connection is for reads, and the replication lag of the node was too high for too long.
    Behind,
    /// The connection was closed so that its client uses another node: this one had more than its share, or is down.
    Moved,
    /// The user has lost access.
    Revoked,
    /// The first bytes of the client are not for this node alone. They are still in the input buffer of the client, and
    /// both sides stay open.
    Withheld,
}

type FirstBytesCheck<'a> = dyn Fn(&[u8]) -> bool + 'a;

/// Conditions that end a relay, apart from its two sides.
pub(crate) struct RelayLimits<'a> {
    /// Maximum time without traffic before the relay ends.
    pub(crate) idle: Duration,
    /// Function that returns the reason to end the relay now, if there is one. The task has to be woken when that
    /// changes.
    pub(crate) closing_reason: &'a dyn Fn() -> Option<RelayEnd>,
    /// Function that checks the first bytes of the client before the node gets them. If it returns true, the relay ends
    /// with [`RelayEnd::Withheld`].
    pub(crate) first_bytes_check: Option<&'a FirstBytesCheck<'a>>,
}

/// The number of relayed bytes of one connection. They also count for its listener and its node.
pub(crate) struct RelayedBytes<'a> {
    listener: &'a OpenListener,
    up: Cell<u64>,
    down: Cell<u64>,
}

impl<'a> RelayedBytes<'a> {
    /// Creates the counters of a connection that has relayed no bytes yet.
    pub(crate) fn new(listener: &'a OpenListener) -> Self {
        Self {
            listener,
            up: Cell::new(0),
            down: Cell::new(0),
        }
    }

    /// Returns the number of relayed bytes from the client.
    pub(crate) fn bytes_from_client(&self) -> u64 {
        self.up.get()
    }

    /// Returns the number of relayed bytes to the client.
    pub(crate) fn bytes_to_client(&self) -> u64 {
        self.down.get()
    }

    /// Counts relayed bytes from the client to a node.
    pub(crate) fn count_from_client(&self, node: &NodeActivity, bytes: u64) {
        self.count_up(Some(node), bytes);
    }

    /// Counts relayed bytes from a node to the client.
    pub(crate) fn count_to_client(&self, node: &NodeActivity, bytes: u64) {
        self.count_down(Some(node), bytes);
    }

    /// Counts relayed bytes from the client, whose connection may have no node.
    pub(crate) fn count_up(&self, node: Option<&NodeActivity>, bytes: u64) {
        self.up.set(self.up.get() + bytes);
        self.listener.counts.bytes_received.fetch_add(bytes, Relaxed);
        if let Some(node) = node {
            node.counts.bytes_sent.fetch_add(bytes, Relaxed);
        }
    }

    /// Counts relayed bytes to the client, whose connection may have no node.
    pub(crate) fn count_down(&self, node: Option<&NodeActivity>, bytes: u64) {
        self.down.set(self.down.get() + bytes);
        self.listener.counts.bytes_sent.fetch_add(bytes, Relaxed);
        if let Some(node) = node {
            node.counts.bytes_received.fetch_add(bytes, Relaxed);
        }
    }
}

/// Two relayed connections. Dropping this resets both unless both sides have closed normally, so that neither side
/// mistakes an error, the idle timeout or the end of the peer for a normal end.
struct RelayedPair<'a> {
    client: &'a mut BufferedStream<Stream>,
    node: &'a mut BufferedStream<Stream>,
    resets_on_drop: bool,
}

impl Drop for RelayedPair<'_> {
    fn drop(&mut self) {
        if self.resets_on_drop {
            self.client.io.abort_on_close();
            self.node.io.abort_on_close();
        }
    }
}

struct RelayDirection {
    pump: Pump,
    state: DirectionState,
    counted: u64,
}

#[derive(PartialEq)]
enum DirectionState {
    Moving,
    ShuttingDown,
    Closed,
    /// The receiver has reset its connection, so it gets no more data.
    Rejected,
}

impl RelayDirection {
    fn new() -> Self {
        Self {
            pump: Pump::until_close(),
            state: DirectionState::Moving,
            counted: 0,
        }
    }

    /// Returns true if the receiver has reset its connection.
    fn is_rejected(&self) -> bool {
        self.state == DirectionState::Rejected
    }

    /// Returns true if the receiver gets data as soon as there is more.
    fn awaits_data(&self) -> bool {
        self.state == DirectionState::Moving && self.pump.waits_for() == PumpSide::Source
    }

    /// Moves the bytes that can be moved now. After the last byte, closes the output, unless the `opposite` direction
    /// was rejected.
    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut BufferedStream<Stream>,
        to: &mut BufferedStream<Stream>,
        buffers: &BufferPool,
        count: &dyn Fn(u64),
        opposite: &DirectionState,
    ) -> Result<(), PumpError> {
        if self.state == DirectionState::Moving {
            let polled = self.pump.poll(cx, from, &mut to.io, buffers, 0);
            if self.pump.bytes_moved() != self.counted {
                count(self.pump.bytes_moved() - self.counted);
                self.counted = self.pump.bytes_moved();
            }

            match polled {
                Poll::Ready(Ok(())) => self.state = DirectionState::ShuttingDown,
                // A TLS node may close without close_notify. The data that it sent still belongs to the client.
                Poll::Ready(Err(PumpError::Read(error))) if error.kind() == std::io::ErrorKind::UnexpectedEof => {
                    self.state = DirectionState::ShuttingDown;
                }
                Poll::Ready(Err(PumpError::Write(_))) => self.state = DirectionState::Rejected,
                Poll::Ready(Err(error)) => return Err(error),
                Poll::Pending => {}
            }
        }

        if self.state == DirectionState::ShuttingDown && *opposite != DirectionState::Rejected {
            self.poll_close(cx, &mut to.io, opposite)?;
        }
        Ok(())
    }

    /// Tells the receiver that no more data follows. The state becomes `Closed` once that is done.
    fn poll_close(
        &mut self,
        cx: &mut Context<'_>,
        to: &mut Stream,
        opposite: &DirectionState,
    ) -> Result<(), PumpError> {
        if *opposite == DirectionState::Closed && matches!(to, Stream::Plain(_)) {
            // The relay ends now and the socket is closed, so a shutdown is not needed.
            self.state = DirectionState::Closed;
            return Ok(());
        }

        match Pin::new(to).poll_shutdown(cx) {
            Poll::Ready(Ok(())) => self.state = DirectionState::Closed,
            // The receiver has disconnected already. Nothing is lost, because everything was written to it.
            Poll::Ready(Err(error)) if error.kind() == std::io::ErrorKind::NotConnected => {
                self.state = DirectionState::Closed;
            }
            Poll::Ready(Err(error)) => return Err(PumpError::Write(error)),
            Poll::Pending => {}
        }
        Ok(())
    }
}

/// Relays bytes until both sides have ended, one of them fails, or a limit applies. Resets both connections unless they
/// end normally or their first bytes are withheld. The functions `count_from_client` and `count_to_client` are called
/// with the number of bytes from `client` to `node` and back.
pub(crate) async fn relay(
    client: &mut BufferedStream<Stream>,
    node: &mut BufferedStream<Stream>,
    timer: &mut DeadlineTimer,
    RelayLimits {
        idle,
        closing_reason,
        mut first_bytes_check,
    }: RelayLimits<'_>,
    buffers: &BufferPool,
    count_from_client: &dyn Fn(u64),
    count_to_client: &dyn Fn(u64),
) -> RelayEnd {
    let mut pair = RelayedPair {
        client,
        node,
        resets_on_drop: true,
    };
    let mut to_node = RelayDirection::new();
    let mut to_client = RelayDirection::new();
    let mut is_first_poll = true;
    let mut idle_detector = IdleDetector::start(timer, idle);

    let end = poll_fn(|cx| {
        if let Some(end) = closing_reason() {
            return Poll::Ready(end);
        }
        let RelayedPair { client, node, .. } = &mut pair;

        // While the client has sent nothing (`Pending`), the check waits for a later poll and the relay goes on below:
        // the node may have to send first, and the idle timeout has to run.
        if let Some(check) = first_bytes_check
            && let Poll::Ready(read) = poll_first_bytes(cx, client, buffers)
        {
            if read.is_err() {
                return Poll::Ready(RelayEnd::Broken);
            }
            let must_withhold = check(client.input.filled());
            if must_withhold {
                return Poll::Ready(RelayEnd::Withheld);
            }
            first_bytes_check = None;
        }

        let to_node_result = to_node.poll(cx, client, node, buffers, count_from_client, &to_client.state);
        if is_first_poll && to_node.pump.bytes_written() == 0 {
            // No client data has carried the last ACK of the TCP handshake, and the node may have to send first.
            node.io.send_delayed_ack();
        }
        is_first_poll = false;
        if to_node_result.is_err() {
            return Poll::Ready(RelayEnd::Broken);
        }

        let to_client_result = to_client.poll(cx, node, client, buffers, count_to_client, &to_node.state);
        if to_client_result.is_err() {
            return Poll::Ready(RelayEnd::Broken);
        }

        if has_ended_by_reset(&to_node, &to_client) {
            return Poll::Ready(RelayEnd::Broken);
        }
        if to_node.state == DirectionState::Closed && to_client.state == DirectionState::Closed {
            return Poll::Ready(RelayEnd::Closed);
        }

        ready!(idle_detector.poll_idle(cx, to_node.pump.progress() + to_client.pump.progress()));
        Poll::Ready(RelayEnd::Idle)
    })
    .await;

    pair.resets_on_drop = !matches!(end, RelayEnd::Closed | RelayEnd::Withheld);
    end
}

/// Returns true if one side has reset its connection, and no more of its data can be delivered.
///
/// A side may send data and then reset its connection, for example a node that rejects a long request. So after a
/// reset, the opposite direction continues, but only while its receiver takes the data without blocking.
fn has_ended_by_reset(to_node: &RelayDirection, to_client: &RelayDirection) -> bool {
    (to_node.is_rejected() && !to_client.awaits_data()) || (to_client.is_rejected() && !to_node.awaits_data())
}

/// Detects the idle timeout of a relay by checking its progress at regular ticks.
struct IdleDetector<'a> {
    timer: &'a mut DeadlineTimer,
    tick: Duration,
    last_progress: u64,
    quiet_ticks: u32,
}

impl<'a> IdleDetector<'a> {
    fn start(timer: &'a mut DeadlineTimer, idle_timeout: Duration) -> Self {
        let tick = idle_timeout / IDLE_TICKS;
        timer.set_deadline(sys::now() + tick);
        Self {
            timer,
            tick,
            last_progress: 0,
            quiet_ticks: 0,
        }
    }

    /// Completes once `progress` has stayed the same for [`IDLE_TICKS`] ticks in a row.
    fn poll_idle(&mut self, cx: &mut Context<'_>, progress: u64) -> Poll<()> {
        while self.timer.poll(cx).is_ready() {
            self.quiet_ticks = if progress == self.last_progress {
                self.quiet_ticks + 1
            } else {
                0
            };
            self.last_progress = progress;
            if self.quiet_ticks == IDLE_TICKS {
                return Poll::Ready(());
            }
            self.timer.set_deadline(sys::now() + self.tick);
        }
        Poll::Pending
    }
}

/// Waits until the input buffer of a client has bytes, or its connection has ended.
fn poll_first_bytes(
    cx: &mut Context<'_>,
    client: &mut BufferedStream<Stream>,
    buffers: &BufferPool,
) -> Poll<std::io::Result<()>> {
    if !client.input.is_empty() {
        return Poll::Ready(Ok(()));
    }

    match ready!(client.poll_fill(cx, buffers)) {
        Err(error) if error.kind() != std::io::ErrorKind::UnexpectedEof => Poll::Ready(Err(error)),
        // The pump reads the end of the connection again.
        _ => Poll::Ready(Ok(())),
    }
}
