//! Measures the traffic on the line while nobody visits the site.

use std::time::Duration;

use cluster_tests::home_line::{HomeLine, SITE, status_of};
use cluster_tests::report;
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::pause;

/// Time in which the messages of the start end.
const WARM_UP: Duration = Duration::from_secs(20);

fn measure_megabytes_a_day(servers: u8) -> u64 {
    let line = HomeLine::publish(servers);
    pause(WARM_UP);

    let before = line.bytes();
    pause(Duration::from_secs(60));
    let megabytes = (line.bytes() - before) * 24 * 60 / 1_000_000;
    report::figure(&format!("idle line to {servers} servers, MB a day"), megabytes);

    let _visitor = line.visit();
    assert_eq!(status_of(SITE, "GET /"), Ok(200));
    assert_eq!(line.home.living_peers(), usize::from(servers) + 1);
    megabytes
}

#[test]
#[ignore = "soak: measures for a minute"]
fn soak_an_idle_line_to_one_server_carries_under_120_mb_a_day() {
    run_beside_others(|| {
        assert!(measure_megabytes_a_day(1) < 120);
    });
}

#[test]
#[ignore = "soak: measures for a minute"]
fn soak_an_idle_line_to_three_servers_carries_at_most_three_times_as_much() {
    run_beside_others(|| {
        assert!(measure_megabytes_a_day(3) < 3 * 120);
    });
}
