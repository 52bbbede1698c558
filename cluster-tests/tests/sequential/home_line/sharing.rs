//! Measures how a download shares a slow uplink, in comparison with the TCP of the kernel.

use std::net::SocketAddr;
use std::time::Duration;

use cluster_tests::home_line::{EndlessDownload, FORWARDED_PORT, HomeLine, SITE, request_head, status_of};
use cluster_tests::raw::RawClient;
use cluster_tests::report;
use cluster_tests::time_limit::{assert_at_least, assert_in_time};
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::pause;
use evenkeel::sys;

/// Time in which a new transfer finds its rate.
const WARM_UP: Duration = Duration::from_secs(5);
/// Length of each measurement. The kernel's BBR measures the round trip again every 10 s.
const MEASURED: Duration = Duration::from_secs(20);
const REQUEST_INTERVAL: Duration = Duration::from_millis(200);

/// The figures of a download, and of small requests beside it.
struct DownloadFigures {
    /// Its body as a share of the line, whose rate includes headers.
    line_percent: f64,
    dropped_percent: f64,
    median_request: Duration,
}

/// Measures a download from `address`, with small requests to the same address.
fn measure_download(line: &HomeLine, mbit: u32, address: SocketAddr, name: &str) -> DownloadFigures {
    let mut client = RawClient::connect(address);
    let download = EndlessDownload::start(address);
    pause(WARM_UP);

    let packets_before = line.uplink_packets();
    let bytes_before = download.bytes();
    let began = sys::now();
    let mut times = Vec::new();
    while began.elapsed() < MEASURED {
        let sent = sys::now();
        let response = client.request(request_head("GET /bytes/500"));
        assert_eq!(response.map(|response| response.status), Ok(200), "{name}");
        times.push(sent.elapsed());
        pause(REQUEST_INTERVAL);
    }
    assert!(!download.has_ended(), "{name}");

    times.sort();
    let packets = line.uplink_packets();
    let dropped = packets.dropped - packets_before.dropped;
    let passed = packets.passed - packets_before.passed;
    let figures = DownloadFigures {
        line_percent: percent_of_line(download.bytes() - bytes_before, began.elapsed(), mbit),
        dropped_percent: 100.0 * dropped as f64 / (dropped + passed) as f64,
        median_request: times[times.len() / 2],
    };
    report::line(&format!(
        "{name}: {:.0} % of the line, {:.1} % dropped, small request {:.0?}",
        figures.line_percent, figures.dropped_percent, figures.median_request
    ));
    figures
}

/// Returns the percentage of the line that a transfer with Cubic gets when it starts beside a carried download.
fn measure_cubic(line: &HomeLine, mbit: u32, name: &str) -> f64 {
    line.set_tcp_congestion("cubic");
    let carried = EndlessDownload::start(SITE);
    pause(WARM_UP);
    let cubic = EndlessDownload::start(FORWARDED_PORT);
    pause(WARM_UP);

    let carried_before = carried.bytes();
    let cubic_before = cubic.bytes();
    pause(MEASURED);
    let carried_percent = percent_of_line(carried.bytes() - carried_before, MEASURED, mbit);
    let cubic_percent = percent_of_line(cubic.bytes() - cubic_before, MEASURED, mbit);

    report::line(&format!(
        "{name}, together: Cubic {cubic_percent:.0} %, carried {carried_percent:.0} % of the line"
    ));
    assert!(!carried.has_ended(), "{name}");
    cubic_percent
}

fn percent_of_line(bytes: u64, time: Duration, mbit: u32) -> f64 {
    let bits_per_second = 8.0 * bytes as f64 / time.as_secs_f64();
    100.0 * bits_per_second / (f64::from(mbit) * 1e6)
}

fn assert_line_is_shared(mbit: u32, queue_ms: u32) {
    let name = format!("{mbit} Mbit/s, queue of {queue_ms} ms");
    let line = HomeLine::publish(1);
    let _visitor = line.visit();
    line.shape(mbit, queue_ms);

    line.set_tcp_congestion("bbr");
    let kernel = measure_download(&line, mbit, FORWARDED_PORT, &format!("{name}, kernel BBR"));
    let fresh = measure_download(&line, mbit, SITE, &format!("{name}, carried"));

    // A window can grow without a bound while traffic never fills it, above all on a path that has had no loss yet.
    line.home.run("restart", "").expect("the peer restarts");
    for _ in 0..100 {
        assert_eq!(status_of(SITE, "GET /bytes/30000"), Ok(200));
        pause(REQUEST_INTERVAL);
    }
    let later = measure_download(&line, mbit, SITE, &format!("{name}, carried after light traffic"));
    let cubic_percent = measure_cubic(&line, mbit, &name);

    for carried in [fresh, later] {
        assert_at_least(&format!("{name}, percent of the line"), carried.line_percent, 80.0);
        assert!(carried.dropped_percent < 3.0, "{name}");
        assert_in_time(
            &format!("{name}, median request"),
            carried.median_request,
            2 * kernel.median_request,
        );
    }
    assert_at_least(&format!("{name}, percent for Cubic"), cubic_percent, 25.0);
}

#[test]
#[ignore = "soak: measures for minutes, and needs BBR and Cubic in the kernel"]
fn soak_timed_a_download_shares_5_mbit_with_a_short_queue() {
    run_beside_others(|| {
        assert_line_is_shared(5, 20);
    });
}

#[test]
#[ignore = "soak: measures for minutes, and needs BBR and Cubic in the kernel"]
fn soak_timed_a_download_shares_5_mbit_with_a_long_queue() {
    run_beside_others(|| {
        assert_line_is_shared(5, 2_000);
    });
}

#[test]
#[ignore = "soak: measures for minutes, and needs BBR and Cubic in the kernel"]
fn soak_timed_a_download_shares_20_mbit_with_a_short_queue() {
    run_beside_others(|| {
        assert_line_is_shared(20, 20);
    });
}

#[test]
#[ignore = "soak: measures for minutes, and needs BBR and Cubic in the kernel"]
fn soak_timed_a_download_shares_20_mbit_with_a_long_queue() {
    run_beside_others(|| {
        assert_line_is_shared(20, 2_000);
    });
}
