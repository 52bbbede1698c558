//! A line in virtual time, with a bottleneck and a queue that all its sockets share.

use std::collections::VecDeque;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use evenkeel_core::sys::{self, Rng};
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::time::{Sleep, sleep};

/// The addresses of the two ends.
pub(super) fn address(side: usize) -> SocketAddr {
    SocketAddr::from(([192, 0, 2, [1, 2][side]], 7_941))
}

/// The properties of a line, in each direction.
#[derive(Clone, Copy, Debug)]
pub(super) struct LineShape {
    pub(super) mbit: u32,
    pub(super) round_trip: Duration,
    /// Packets that would wait longer than this are dropped.
    pub(super) queue: Duration,
    /// The share of packets that are lost by chance.
    pub(super) loss: f64,
    /// Packets arrive in batches that are up to this time apart, as over a radio or at a busy process.
    pub(super) jitter: Duration,
}

impl LineShape {
    pub(super) const fn new(mbit: u32, round_trip_ms: u64, queue_ms: u64) -> Self {
        Self {
            mbit,
            round_trip: Duration::from_millis(round_trip_ms),
            queue: Duration::from_millis(queue_ms),
            loss: 0.0,
            jitter: Duration::ZERO,
        }
    }
}

#[derive(Debug)]
pub(super) struct LineState {
    pub(super) shape: LineShape,
    pub(super) sent_bytes: usize,
    /// The bytes that did not fit into the queue.
    pub(super) dropped_bytes: usize,
    /// The time of the next batch from each side. No packet arrives earlier.
    pub(super) held_until: [Instant; 2],
    busy_until: [Instant; 2],
    rng: Rng,
}

impl LineState {
    /// Returns the time at which a packet arrives, unless it is lost.
    fn transmit(&mut self, side: usize, bytes: usize, now: Instant) -> Option<Instant> {
        self.sent_bytes += bytes;
        if self.rng.fraction() < self.shape.loss {
            return None;
        }
        if self.busy_until[side] > now + self.shape.queue {
            self.dropped_bytes += bytes;
            return None;
        }

        let sending = Duration::from_micros(8 * bytes as u64) / self.shape.mbit;
        self.busy_until[side] = self.busy_until[side].max(now) + sending;

        let earliest = self.busy_until[side] + self.shape.round_trip / 2;
        if earliest > self.held_until[side] {
            self.held_until[side] = earliest + self.shape.jitter.mul_f64(self.rng.fraction());
        }
        Some(self.held_until[side])
    }
}

#[derive(Clone, Debug)]
pub(super) struct Line(Arc<Mutex<LineState>>);

impl Line {
    pub(super) fn new(shape: LineShape) -> Self {
        Self(Arc::new(Mutex::new(LineState {
            shape,
            sent_bytes: 0,
            dropped_bytes: 0,
            held_until: [sys::now(); 2],
            busy_until: [sys::now(); 2],
            rng: Rng::from_seed(1),
        })))
    }

    pub(super) fn state(&self) -> MutexGuard<'_, LineState> {
        sys::lock(&self.0)
    }

    /// Returns two new sockets that reach each other over this line.
    pub(super) fn sockets(&self) -> [Arc<LineSocket>; 2] {
        let arrivals = Arc::default();
        [0, 1].map(|side| {
            Arc::new(LineSocket {
                line: self.clone(),
                side,
                arrivals: Arc::clone(&arrivals),
                timer: Mutex::new(Box::pin(sleep(Duration::ZERO))),
            })
        })
    }
}

/// The packets on their way to one socket.
#[derive(Debug, Default)]
struct PacketArrivals {
    packets: VecDeque<(Instant, Vec<u8>)>,
    receiver: Option<Waker>,
}

#[derive(Debug)]
pub(super) struct LineSocket {
    line: Line,
    side: usize,
    arrivals: Arc<[Mutex<PacketArrivals>; 2]>,
    timer: Mutex<Pin<Box<Sleep>>>,
}

#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl AsyncUdpSocket for LineSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let Some(arrives) = self
            .line
            .state()
            .transmit(self.side, transmit.contents.len(), sys::now())
        else {
            return Ok(());
        };

        let mut outgoing = self.arrivals[1 - self.side].lock().unwrap();
        outgoing.packets.push_back((arrives, transmit.contents.to_vec()));
        if let Some(receiver) = outgoing.receiver.take() {
            receiver.wake();
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut incoming = self.arrivals[self.side].lock().unwrap();
        let Some(&(arrives, _)) = incoming.packets.front() else {
            incoming.receiver = Some(cx.waker().clone());
            return Poll::Pending;
        };
        if arrives > sys::now() {
            let mut timer = self.timer.lock().unwrap();
            timer.as_mut().reset(arrives.into());
            ready!(timer.as_mut().poll(cx));
        }
        let (_, packet) = incoming.packets.pop_front().unwrap();
        bufs[0][..packet.len()].copy_from_slice(&packet);
        meta[0] = RecvMeta {
            addr: address(1 - self.side),
            len: packet.len(),
            stride: packet.len(),
            ..RecvMeta::default()
        };
        Poll::Ready(Ok(1))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(address(self.side))
    }

    fn may_fragment(&self) -> bool {
        false
    }
}
