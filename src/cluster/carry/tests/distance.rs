//! The speed of streams over a long distance, in virtual time.

use std::collections::VecDeque;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use evenkeel_core::peer_trunk::PeerTrunk;
use evenkeel_core::sys::{self, Rng};
use quinn::congestion::CubicConfig;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, Endpoint, EndpointConfig, TokioRuntime, TransportConfig, UdpPoller};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Semaphore;
use tokio::time::{Sleep, sleep};

use super::super::handshake::{TrunkConfig, transport_config};
use super::super::stream::{StreamReader, StreamWriter, WINDOW_MIN, register};
use super::super::trunk::Trunk;
use super::super::trunks::WINDOW_BUDGET_BYTES;
use super::{end, trust};

const ROUND_TRIP: Duration = Duration::from_millis(150);
const MIB: u64 = 1024 * 1024;

/// The properties of a line, in each direction.
#[derive(Clone, Copy, Debug)]
struct Line {
    mbit: u32,
    /// The share of packets that are lost by chance. Others are lost if they would queue for a whole round trip.
    loss: f64,
}

const CLEAN: Line = Line { mbit: 500, loss: 0.0 };
const LOSSY: Line = Line { mbit: 500, loss: 0.01 };

/// The packets on their way in one direction.
#[derive(Debug)]
struct Direction {
    packets: VecDeque<(Instant, Vec<u8>)>,
    busy_until: Instant,
    rng: Rng,
    receiver: Option<Waker>,
}

#[derive(Debug)]
struct LineSocket {
    line: Line,
    addresses: [SocketAddr; 2],
    /// The direction that leads here, and the other one.
    directions: [Arc<Mutex<Direction>>; 2],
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
        let (mut out, now) = (self.directions[1].lock().unwrap(), sys::now());
        if out.rng.fraction() >= self.line.loss && out.busy_until < now + ROUND_TRIP {
            let sending = Duration::from_micros(8 * transmit.contents.len() as u64) / self.line.mbit;
            out.busy_until = out.busy_until.max(now) + sending;
            let arrives = out.busy_until + ROUND_TRIP / 2;
            out.packets.push_back((arrives, transmit.contents.to_vec()));
            out.receiver.take().into_iter().for_each(Waker::wake);
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut incoming = self.directions[0].lock().unwrap();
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
            addr: self.addresses[1],
            len: packet.len(),
            stride: packet.len(),
            ..RecvMeta::default()
        };
        Poll::Ready(Ok(1))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.addresses[0])
    }

    fn may_fragment(&self) -> bool {
        false
    }
}

/// Returns the entry of a trunk over a line. Its carrier sends as many bytes as each stream asks for.
async fn connect(line: Line, transport: fn() -> TransportConfig) -> Arc<Trunk> {
    let direction = |seed| Direction {
        packets: VecDeque::new(),
        busy_until: sys::now(),
        rng: Rng::from_seed(seed),
        receiver: None,
    };
    let directions = [1, 2].map(|seed| Arc::new(Mutex::new(direction(seed))));
    let addresses = [1, 2].map(|host| SocketAddr::from(([192, 0, 2, host], 7_941)));
    let [(near, dialing), (far, accepting)] = [("eu", [0, 1]), ("ap", [1, 0])].map(|(id, order)| {
        let config = TrunkConfig::new(&trust("prod"), &"prod".parse().unwrap(), &end(id, 1), transport()).unwrap();
        let (addresses, directions) = (
            order.map(|at| addresses[at]),
            order.map(|at| Arc::clone(&directions[at])),
        );
        let socket = Arc::new(LineSocket {
            line,
            addresses,
            directions,
            timer: Mutex::new(Box::pin(sleep(Duration::ZERO))),
        });
        let server = Some(config.server.clone());
        (
            config,
            Endpoint::new_with_abstract_socket(EndpointConfig::default(), server, socket, Arc::new(TokioRuntime))
                .unwrap(),
        )
    });
    let accepted = async { far.accept(accepting.accept().await?).await };
    let ends: [_; 2] = tokio::join!(near.dial(&dialing, addresses[1], end("ap", 1), true), accepted).into();
    let budget = Arc::new(Semaphore::new(WINDOW_BUDGET_BYTES));
    let [entry, carrier] = ends.map(|new| {
        let (connection, other, is_outgoing) = new.unwrap();
        connection.set_max_concurrent_bi_streams(1_000_u32.into());
        let trunk = Arc::new(Trunk::new(connection, other, is_outgoing, Arc::clone(&budget)));
        let running = Arc::clone(&trunk);
        tokio::spawn(async move { running.run_as_entry(|| ()).await });
        trunk
    });
    tokio::spawn(async move {
        while let Ok((send, recv)) = carrier.connection.accept_bi().await {
            let (mut from, mut to) = register(Arc::clone(&carrier), send, recv);
            tokio::spawn(async move {
                let (mut left, part) = (usize::try_from(from.read_u64().await?).unwrap(), vec![7; 32 * 1024]);
                while left > 0 {
                    left -= to.write(&part[..left.min(part.len())]).await?;
                }
                to.shutdown().await?;
                from.read_to_end(&mut Vec::new()).await
            });
        }
    });
    sleep(Duration::from_secs(30)).await;
    entry
}

async fn request(trunk: &Arc<Trunk>, bytes: u64) -> (StreamReader, StreamWriter) {
    let (send, recv) = trunk.connection.open_bi().await.unwrap();
    let (from, mut to) = register(Arc::clone(trunk), send, recv);
    to.write_u64(bytes).await.unwrap();
    (from, to)
}

/// Returns the time for a download.
async fn download(trunk: &Arc<Trunk>, bytes: u64) -> Duration {
    let (began, (mut from, _to)) = (sys::now(), request(trunk, bytes).await);
    let (mut buffer, mut received) = (vec![0; 64 * 1024], 0);
    while let count @ 1.. = from.read(&mut buffer).await.unwrap() {
        received += count as u64;
    }
    assert_eq!(received, bytes);
    sys::now() - began
}

async fn mbit_per_s(trunk: &Arc<Trunk>, bytes: u64) -> f64 {
    (8 * bytes) as f64 / download(trunk, bytes).await.as_secs_f64() / 1e6
}

fn with_cubic() -> TransportConfig {
    let mut transport = transport_config();
    transport.congestion_controller_factory(Arc::new(CubicConfig::default()));
    transport
}

#[tokio::test(start_paused = true)]
async fn a_request_takes_one_round_trip_and_a_stream_carries_100_mbit() {
    let trunk = connect(CLEAN, transport_config).await;
    let first = download(&trunk, 10_000).await;
    assert!(first < ROUND_TRIP + Duration::from_millis(20), "{first:?}");
    let speed = mbit_per_s(&trunk, 64 * MIB).await;
    assert!(speed > 100.0, "{speed} Mbit/s");
    assert_eq!(trunk.streams(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_hundred_clients_that_read_nothing_delay_no_other_stream() {
    let trunk = connect(CLEAN, transport_config).await;
    let mut stalled = Vec::new();
    for _ in 0..100 {
        stalled.push(request(&trunk, 1_024 * MIB).await);
    }
    sleep(Duration::from_secs(5)).await;
    let received = trunk.status().bytes_received;
    assert!(
        (100 * WINDOW_MIN..110 * WINDOW_MIN).contains(&received),
        "{received} bytes"
    );
    let small = download(&trunk, 1_000).await;
    assert!(small < ROUND_TRIP + Duration::from_millis(20), "{small:?}");
    assert!(download(&trunk, 8 * MIB).await < Duration::from_secs(2));
}

#[tokio::test(start_paused = true)]
async fn only_unread_bytes_use_the_budget() {
    let trunk = connect(CLEAN, transport_config).await;
    let used = || (WINDOW_BUDGET_BYTES - trunk.window_budget.available_permits()) as u64;
    let ((mut from, _to), mut buffer) = (request(&trunk, 16 * MIB).await, vec![0; 8 << 20]);
    from.read_exact(&mut buffer).await.unwrap();
    sleep(Duration::from_secs(2)).await;
    assert!((2 * MIB..=4 * MIB).contains(&used()), "{}", used());

    // Without a budget, another stream keeps the smallest window.
    let rest = u32::try_from(trunk.window_budget.available_permits()).unwrap();
    let rest = trunk.window_budget.try_acquire_many(rest).unwrap();
    let round_trips = download(&trunk, 10 * WINDOW_MIN).await.div_duration_f64(ROUND_TRIP);
    assert!((9.0..15.0).contains(&round_trips), "{round_trips}");
    drop(rest);

    from.read_exact(&mut buffer).await.unwrap();
    sleep(ROUND_TRIP).await;
    assert_eq!((trunk.streams(), used()), (1, 0));
}

#[tokio::test(start_paused = true)]
#[ignore = "soak: moves 1 GiB, and compares congestion controllers"]
async fn soak_figures_of_long_distances() {
    let speed = mbit_per_s(&connect(CLEAN, transport_config).await, 1_024 * MIB).await;
    println!("1 GiB without loss: {speed:.0} Mbit/s");
    assert!(speed > 100.0);
    for (name, transport) in [("BBR", transport_config as fn() -> _), ("Cubic", with_cubic)] {
        for (line, mib) in [(CLEAN, 128), (LOSSY, 32), (Line { mbit: 20, loss: 0.0 }, 32)] {
            let trunk = connect(line, transport).await;
            let page = download(&trunk, 100_000).await;
            let beside = async {
                sleep(Duration::from_secs(2)).await;
                download(&trunk, 1_000).await
            };
            let (speed, beside) = tokio::join!(mbit_per_s(&trunk, mib * MIB), beside);
            let (before, idle) = (trunk.status().bytes_received, 600);
            sleep(Duration::from_secs(idle)).await;
            let idle = (trunk.status().bytes_received - before) / idle;
            let later = download(&trunk, 100_000).await;
            println!(
                "{name} {line:?}: {speed:.1} Mbit/s, a request beside it {beside:.0?}; 100 kB at first {page:.0?}, after \
                 idling {later:.0?}; idle {idle} B/s"
            );
        }
    }
}
