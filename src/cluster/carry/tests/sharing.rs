//! Trunks on slow, shared and changing lines, in virtual time.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use evenkeel_core::sys;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::super::congestion::controller_factory;
use super::super::handshake::transport_config;
use super::super::trunk::Trunk;
use super::distance::{connect, download, request, with_cubic};
use super::line::{Line, LineShape};

const SECOND: Duration = Duration::from_secs(1);

/// Endless downloads. Dropping them closes their trunk.
struct Downloads {
    trunk: Arc<Trunk>,
    received: Arc<AtomicUsize>,
}

impl Downloads {
    async fn start(trunk: &Arc<Trunk>, streams: usize) -> Self {
        let received = Arc::new(AtomicUsize::new(0));
        for _ in 0..streams {
            let (mut from, _to) = request(trunk, u32::MAX.into()).await;
            let received = Arc::clone(&received);
            tokio::spawn(async move {
                let mut buffer = vec![0; 64 * 1024];
                while let Ok(count @ 1..) = from.read(&mut buffer).await {
                    received.fetch_add(count, Relaxed);
                }
            });
        }
        Self {
            trunk: Arc::clone(trunk),
            received,
        }
    }

    /// Returns the part of the line that the downloads get in the coming time.
    async fn share(&self, line: &Line, time: Duration) -> f64 {
        self.received.store(0, Relaxed);
        sleep(time).await;
        let mbit = 8.0 * self.received.load(Relaxed) as f64 / time.as_secs_f64() / 1e6;
        mbit / f64::from(line.state().shape.mbit)
    }
}

impl Drop for Downloads {
    fn drop(&mut self) {
        self.trunk.connection.close(0_u32.into(), b"");
    }
}

/// Returns the median time of small requests.
async fn request_time(trunk: &Arc<Trunk>) -> Duration {
    let mut times = Vec::new();
    for _ in 0..15 {
        sleep(SECOND / 5).await;
        times.push(download(trunk, 100).await);
    }
    times.sort();
    times[times.len() / 2]
}

/// Checks that downloads fill the line, and that a small request beside them takes less than two round trips.
async fn assert_full_and_responsive(line: &Line, downloads: &Downloads, time: Duration) {
    let shape = line.state().shape;
    let share = downloads.share(line, time).await;
    let delay = request_time(&downloads.trunk).await;
    println!("{shape:?}: {share:.2} of the line, a request takes {delay:?}");
    assert!(share > 0.8);
    assert!(delay < 2 * (shape.round_trip + shape.jitter));
}

async fn check_alone(shape: LineShape, earlier_requests: usize, time: Duration) {
    let line = Line::new(shape);
    let trunk = connect(&line, transport_config).await;
    for _ in 0..earlier_requests {
        download(&trunk, 30_000).await;
        sleep(SECOND / 10).await;
    }
    line.state().sent_bytes = 0;
    line.state().dropped_bytes = 0;

    let downloads = Downloads::start(&trunk, 1).await;
    assert_full_and_responsive(&line, &downloads, time).await;

    let state = line.state();
    let dropped = state.dropped_bytes as f64 / state.sent_bytes as f64;
    println!("    {dropped:.4} dropped after {earlier_requests} requests");
    assert!(dropped < 0.03);
}

async fn check_beside_cubic(shape: LineShape, is_cubic_first: bool, time: Duration) {
    let line = Line::new(shape);
    let own = connect(&line, transport_config).await;
    let cubic = connect(&line, with_cubic).await;

    // The window of one stream would not fill the longest queue.
    let start = async |trunk: &Arc<Trunk>, is_first: bool| {
        if !is_first {
            sleep(time / 4).await;
        }
        Downloads::start(trunk, 2).await
    };
    let (own, cubic) = tokio::join!(start(&own, !is_cubic_first), start(&cubic, is_cubic_first));
    sleep(time / 2).await;

    let (own_share, cubic_share) = tokio::join!(own.share(&line, time), cubic.share(&line, time));
    println!("{shape:?}, Cubic first {is_cubic_first}: own {own_share:.2}, Cubic {cubic_share:.2}");
    assert!(cubic_share > 0.25);
    // With seconds in the queue, the share depends on a few losses.
    let own_share_min = if shape.queue > SECOND { 0.05 } else { 0.15 };
    assert!(own_share > own_share_min);

    // The trunk must not keep the queue that Cubic has built.
    drop(cubic);
    sleep(time / 2).await;
    assert_full_and_responsive(&line, &own, 2 * SECOND).await;
}

#[tokio::test(start_paused = true)]
async fn a_download_after_light_traffic_fills_the_line_but_not_its_queue() {
    for queue_ms in [20, 2_000] {
        check_alone(LineShape::new(5, 30, queue_ms), 100, 8 * SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_download_shares_the_line_with_cubic() {
    check_beside_cubic(LineShape::new(5, 30, 20), false, 10 * SECOND).await;
    check_beside_cubic(LineShape::new(5, 30, 200), true, 20 * SECOND).await;
}

#[tokio::test(start_paused = true)]
async fn three_trunks_on_one_line_keep_its_queue_short() {
    let line = Line::new(LineShape::new(5, 30, 2_000));
    let factory = controller_factory();
    let of_one_process = || {
        let mut transport = transport_config();
        transport.congestion_controller_factory(Arc::clone(&factory));
        transport
    };
    let mut trunks = Vec::new();
    for _ in 0..3 {
        trunks.push(connect(&line, of_one_process).await);
    }
    let mut all = Vec::new();
    for trunk in &trunks {
        all.push(Downloads::start(trunk, 1).await);
        sleep(2 * SECOND).await;
    }
    sleep(20 * SECOND).await;

    for downloads in &all {
        let (share, delay) = tokio::join!(downloads.share(&line, 3 * SECOND), request_time(&downloads.trunk));
        println!("{share:.2} of the line, a request takes {delay:?}");
        assert!(share > 0.1 && delay < SECOND / 6);
    }
}

#[tokio::test(start_paused = true)]
async fn the_window_follows_the_rate_and_the_round_trip() {
    let line = Line::new(LineShape::new(20, 40, 2_000));
    let downloads = Downloads::start(&connect(&line, transport_config).await, 1).await;
    sleep(2 * SECOND).await;

    for (mbit, round_trip_ms) in [(3, 40), (3, 200), (3, 40), (10, 40)] {
        line.state().shape = LineShape::new(mbit, round_trip_ms, 2_000);
        sleep(6 * SECOND).await;
        assert_full_and_responsive(&line, &downloads, 3 * SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_download_recovers_from_stalls_that_lose_or_hold_its_packets() {
    let line = Line::new(LineShape::new(2, 30, 200));
    let downloads = Downloads::start(&connect(&line, transport_config).await, 1).await;
    sleep(2 * SECOND).await;

    for is_held in [false, true] {
        for stall in [2, 5, 20, 45].map(Duration::from_secs) {
            if is_held {
                line.state().held_until = [sys::now() + stall; 2];
            } else {
                line.state().shape.loss = 1.0;
            }
            sleep(stall).await;
            line.state().shape.loss = 0.0;

            let (at_first, delay) = tokio::join!(downloads.share(&line, 2 * SECOND), download(&downloads.trunk, 100));
            sleep(2 * SECOND).await;
            let later = downloads.share(&line, 2 * SECOND).await;
            println!("{stall:?}, held {is_held}: {at_first:.2}, then {later:.2}; a request takes {delay:?}");
            assert!(at_first > 0.1 && later > 0.8 && delay < 2 * SECOND);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_short_response_goes_before_downloads_also_after_a_long_one_on_its_stream() {
    let line = Line::new(LineShape::new(5, 30, 200));
    let trunk = connect(&line, transport_config).await;
    let (mut from, mut to) = request(&trunk, 1_000_000).await;
    let mut buffer = vec![0; 1_000_000];
    from.read_exact(&mut buffer).await.unwrap();
    let _downloads = Downloads::start(&trunk, 20).await;
    sleep(2 * SECOND).await;

    // With an equal share of the line, it would take a second.
    let began = sys::now();
    to.write_u64(30_000).await.unwrap();
    from.read_exact(&mut buffer[..30_000]).await.unwrap();
    let time = sys::now() - began;
    assert!(time < SECOND / 5, "{time:?}");
}

#[tokio::test(start_paused = true)]
async fn short_responses_that_fill_the_line_do_not_stop_a_download() {
    let line = Line::new(LineShape::new(5, 30, 200));
    let trunk = connect(&line, transport_config).await;
    let downloads = Downloads::start(&trunk, 1).await;
    let mut clients = JoinSet::new();
    for _ in 0..5 {
        let (mut from, mut to) = request(&trunk, 30_000).await;
        clients.spawn(async move {
            let mut buffer = vec![0; 30_000];
            while from.read_exact(&mut buffer).await.is_ok() && to.write_u64(30_000).await.is_ok() {}
        });
    }
    sleep(SECOND).await;

    let share = downloads.share(&line, 5 * SECOND).await;
    assert!(share > 0.04, "{share}");
}

#[tokio::test(start_paused = true)]
#[ignore = "soak: runs each home line for minutes"]
async fn soak_figures_of_home_lines() {
    for mbit in [5, 20] {
        for queue_ms in [20, 200, 2_000] {
            let shape = LineShape::new(mbit, 30, queue_ms);
            check_alone(shape, 0, 20 * SECOND).await;
            check_alone(shape, 500, 20 * SECOND).await;

            // Shares settle in round trips, which a full queue makes long.
            let time = 40 * (SECOND + shape.queue);
            check_beside_cubic(shape, false, time).await;
            check_beside_cubic(shape, true, time).await;
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "soak: moves gigabits"]
async fn soak_figures_of_uneven_lines() {
    for (clean, jitter_ms, loss) in [
        (LineShape::new(1_000, 0, 20), 4, 0.0),
        (LineShape::new(200, 0, 50), 20, 0.0),
        (LineShape::new(20, 30, 500), 20, 0.0),
        (LineShape::new(20, 30, 500), 5, 0.01),
        (LineShape::new(20, 30, 500), 0, 0.05),
        (LineShape::new(50, 150, 5), 0, 0.0),
    ] {
        let jitter = Duration::from_millis(jitter_ms);
        let shape = LineShape { loss, jitter, ..clean };
        let line = Line::new(shape);
        let downloads = Downloads::start(&connect(&line, transport_config).await, 1).await;

        let time = SECOND / 2 + 100 * (shape.round_trip + jitter);
        sleep(time / 4).await;
        let share = downloads.share(&line, time).await;
        println!("{shape:?}: {share:.2} of the line");
        assert!(share > 0.6);
    }
}
