//! The speed of streams over a long distance, in virtual time.

use std::sync::Arc;
use std::time::Duration;

use evenkeel_core::peer_trunk::PeerTrunk;
use evenkeel_core::sys;
use quinn::congestion::CubicConfig;
use quinn::{Endpoint, EndpointConfig, TokioRuntime, TransportConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Semaphore;
use tokio::time::sleep;

use super::super::handshake::{TrunkConfig, transport_config};
use super::super::stream::{StreamReader, StreamWriter, WINDOW_MIN, register};
use super::super::trunk::Trunk;
use super::line::{Line, LineShape, LineSocket, address};
use super::{end, trust};

const ROUND_TRIP: Duration = CLEAN.round_trip;
const MIB: u64 = 1024 * 1024;
const WINDOW_BUDGET_BYTES: usize = 512 * 1024 * 1024;

const CLEAN: LineShape = LineShape::new(500, 150, 150);
const LOSSY: LineShape = LineShape { loss: 0.01, ..CLEAN };

fn endpoint(config: &TrunkConfig, socket: Arc<LineSocket>) -> Endpoint {
    let server = Some(config.server.clone());
    Endpoint::new_with_abstract_socket(EndpointConfig::default(), server, socket, Arc::new(TokioRuntime)).unwrap()
}

/// Sends as many bytes as each request on a stream asks for.
async fn respond(mut from: StreamReader, mut to: StreamWriter) -> std::io::Result<()> {
    let part = vec![7; 32 * 1024];
    loop {
        let mut left = usize::try_from(from.read_u64().await?).unwrap();
        while left > 0 {
            left -= to.write(&part[..left.min(part.len())]).await?;
        }
    }
}

/// Returns the entry of a new trunk over a line. Its carrier responds to [`request`].
pub(super) async fn connect(line: &Line, transport: impl Fn() -> TransportConfig) -> Arc<Trunk> {
    let cluster = "prod".parse().unwrap();
    let [near, far] =
        ["eu", "ap"].map(|id| TrunkConfig::new(&trust("prod"), &cluster, &end(id, 1), transport()).unwrap());
    let [near_socket, far_socket] = line.sockets();
    let dialing = endpoint(&near, near_socket);
    let accepting = endpoint(&far, far_socket);

    let accepted = async { far.accept(accepting.accept().await?).await };
    let ends: [_; 2] = tokio::join!(near.dial(&dialing, address(1), end("ap", 1), true), accepted).into();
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
            let (from, to) = register(Arc::clone(&carrier), send, recv);
            tokio::spawn(respond(from, to));
        }
    });
    sleep(Duration::from_secs(30)).await;
    entry
}

pub(super) async fn request(trunk: &Arc<Trunk>, bytes: u64) -> (StreamReader, StreamWriter) {
    let (send, recv) = trunk.connection.open_bi().await.unwrap();
    let (from, mut to) = register(Arc::clone(trunk), send, recv);
    to.write_u64(bytes).await.unwrap();
    (from, to)
}

/// Returns the time for a download.
pub(super) async fn download(trunk: &Arc<Trunk>, bytes: u64) -> Duration {
    let began = sys::now();
    let (mut from, mut to) = request(trunk, bytes).await;
    to.shutdown().await.unwrap();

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

pub(super) fn with_cubic() -> TransportConfig {
    let mut transport = transport_config();
    transport.congestion_controller_factory(Arc::new(CubicConfig::default()));
    transport
}

#[tokio::test(start_paused = true)]
async fn a_request_takes_one_round_trip_and_a_stream_carries_100_mbit() {
    let trunk = connect(&Line::new(CLEAN), transport_config).await;
    let first = download(&trunk, 10_000).await;
    assert!(first < ROUND_TRIP + Duration::from_millis(20), "{first:?}");
    let speed = mbit_per_s(&trunk, 64 * MIB).await;
    assert!(speed > 100.0, "{speed} Mbit/s");
    assert_eq!(trunk.streams(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_stream_carries_30_mbit_despite_random_loss() {
    let trunk = connect(&Line::new(LOSSY), transport_config).await;
    let speed = mbit_per_s(&trunk, 32 * MIB).await;
    assert!(speed > 30.0, "{speed} Mbit/s");
}

#[tokio::test(start_paused = true)]
async fn a_hundred_clients_that_read_nothing_delay_no_other_stream() {
    let trunk = connect(&Line::new(CLEAN), transport_config).await;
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
    let trunk = connect(&Line::new(CLEAN), transport_config).await;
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
    let speed = mbit_per_s(&connect(&Line::new(CLEAN), transport_config).await, 1_024 * MIB).await;
    println!("1 GiB without loss: {speed:.0} Mbit/s");
    assert!(speed > 100.0);
    for (name, transport) in [("Evenkeel", transport_config as fn() -> _), ("Cubic", with_cubic)] {
        for (line, mib) in [(CLEAN, 128), (LOSSY, 32), (LineShape::new(20, 150, 150), 32)] {
            let trunk = connect(&Line::new(line), transport).await;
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
