//! Tests a line that passes nothing for a while, or everything late.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use cluster_tests::home_line::{
    EndlessDownload, HOST, HomeLine, SITE, TCP_LISTENER, open_echo, request_head, status_of,
};
use cluster_tests::raw::{End, RawClient};
use cluster_tests::time_limit::{assert_in_time, timeout_for};
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{WAIT_TIMEOUT, pause, pause_until, wait_for, wait_until};
use cluster_tests::{procfs, report};
use evenkeel::sys;

const FLOWS_WITHIN: Duration = Duration::from_secs(2);
/// Time after which a silent path ends its connections, and how much later a client may notice.
const SILENCE_MAX: Duration = Duration::from_secs(60);
const END_DELAY_MAX: Duration = Duration::from_secs(5);
const CARRIER_LEFT_WITHIN: Duration = Duration::from_secs(6);
const REQUEST_INTERVAL: Duration = Duration::from_millis(250);
/// Several times the first window of a stream, so that a stall blocks the upload.
/// More than the `buffer` of a pool, so that the request reaches the node before its body arrives.
const UPLOAD_BYTES: usize = 1_100_000;

/// A WebSocket, a TCP session, and a download that keeps the congestion window full.
struct LongConnections {
    echoes: [RawClient; 2],
    download: EndlessDownload,
}

impl LongConnections {
    fn open(line: &HomeLine) -> Self {
        line.shape(5, 100);
        let echoes = [SITE, TCP_LISTENER].map(open_echo);
        let download = EndlessDownload::start(SITE);
        wait_until("a running download", || download.bytes() > 500_000);
        Self { echoes, download }
    }

    /// Stalls the line while `meanwhile` runs, and asserts that all connections go on soon afterward.
    fn assert_survive_stall(&mut self, line: &HomeLine, meanwhile: impl FnOnce()) {
        let mut upload = begin_upload();
        assert_eq!(upload.head().expect("an interim response").status(), Ok(100));
        // A request that begins at the same moment as a stall counts as new, and waits for only 10 s.
        pause(Duration::from_secs(2));
        let entry = line.servers[0].pid().expect("the peer runs");
        let cpu_before = procfs::cpu_time(entry);

        line.stall();
        let stalled = sys::now();
        let uploading = thread::spawn(move || finish_upload(upload));
        for echo in &mut self.echoes {
            echo.send("ping").expect("the connection is open");
        }

        meanwhile();
        for echo in &mut self.echoes {
            assert_eq!(echo.state(), End::Open, "after {:?}", stalled.elapsed());
        }
        let cpu = procfs::cpu_time(entry) - cpu_before;
        assert!(cpu < stalled.elapsed() / 4, "the entry was busy for {cpu:?}");
        let before = self.download.bytes();
        line.resume();
        let resumed = sys::now();

        for echo in &mut self.echoes {
            echo.set_timeout(timeout_for(FLOWS_WITHIN));
            assert_eq!(echo.bytes(4), Ok(b"ping".to_vec()));
        }
        wait_until("more of the download than probes carry", || {
            assert!(!self.download.has_ended());
            self.download.bytes() > before + 30_000
        });

        let took = resumed.elapsed();
        report::figure(
            &format!("traffic flows after a stall of {:.0?}, ms", resumed - stalled),
            took.as_millis(),
        );
        assert_in_time("traffic after a stall", took, FLOWS_WITHIN);
        uploading.join().expect("the upload succeeds");
    }
}

/// Sends the head of a large request that cannot be repeated.
fn begin_upload() -> RawClient {
    let mut client = RawClient::connect(SITE);
    let fields = format!("Host: {HOST}\r\nExpect: 100-continue\r\nContent-Length: {UPLOAD_BYTES}\r\n");
    client
        .send(format!("PATCH / HTTP/1.1\r\n{fields}\r\n"))
        .expect("the connection is open");
    client
}

fn finish_upload(mut client: RawClient) {
    let limit = Duration::from_secs(90);
    client.set_timeout(limit);
    client
        .stream()
        .set_write_timeout(Some(limit))
        .expect("the timeout is not zero");

    client.send(vec![b'u'; UPLOAD_BYTES]).expect("the connection is open");
    assert_eq!(client.read_response("PATCH").expect("a response").status, 200);
}

#[test]
#[ignore = "system: needs root and network namespaces"]
fn timed_stalls_of_2_and_5_seconds_end_no_connection_and_fail_no_request() {
    run_beside_others(|| {
        let line = HomeLine::publish(1);
        let _visitor = line.visit();
        let mut connections = LongConnections::open(&line);

        let send = |start: String| assert_eq!(status_of(SITE, &start), Ok(200), "{start}");
        for seconds in [2, 5] {
            thread::scope(|scope| {
                connections.assert_survive_stall(&line, || {
                    scope.spawn(|| {
                        let mut upload = begin_upload();
                        upload.set_timeout(WAIT_TIMEOUT);
                        assert_eq!(upload.head().expect("an interim response").status(), Ok(100));
                        finish_upload(upload);
                    });
                    for number in 0..4 * seconds {
                        scope.spawn(move || send(format!("GET /{seconds}/{number}")));
                        scope.spawn(move || send(format!("POST /{seconds}/{number}")));
                        pause(REQUEST_INTERVAL);
                    }
                });
            });
        }

        let seen = line.app.seen().requests.into_iter().map(|request| request.line);
        let posts: Vec<String> = seen.filter(|start| start.starts_with("POST")).collect();
        assert_eq!(posts.len(), 4 * (2 + 5), "{posts:?}");
        assert_eq!(BTreeSet::from_iter(&posts).len(), posts.len(), "{posts:?}");
    });
}

#[test]
#[ignore = "soak: waits for over a minute"]
fn soak_timed_stalls_of_20_and_45_seconds_end_no_connection() {
    run_beside_others(|| {
        let line = HomeLine::publish(1);
        let _visitor = line.visit();
        let mut connections = LongConnections::open(&line);

        for seconds in [20, 45] {
            let stall = Duration::from_secs(seconds);
            let mut visitor = None;
            connections.assert_survive_stall(&line, || {
                pause(stall);
                visitor = Some(thread::spawn(|| {
                    wait_until("a new request", || status_of(SITE, "GET /") == Ok(200))
                }));
            });

            let took = visitor.unwrap().join().unwrap();
            report::figure(
                &format!("new requests work after a stall of {stall:?}, ms"),
                took.as_millis(),
            );
            assert_in_time("a new request after a stall", took, FLOWS_WITHIN);
            wait_until("both peers", || line.servers[0].living_peers() == 2);
        }
    });
}

#[test]
#[ignore = "soak: waits for over a minute"]
fn soak_timed_connections_end_after_a_silent_minute_and_an_event_says_why() {
    run_beside_others(|| {
        let line = HomeLine::publish(1);
        let _visitor = line.visit();
        let mut connections = LongConnections::open(&line);

        line.stall();
        let stalled = sys::now();
        let status = status_of(SITE, "GET /");
        report::figure(
            "a request at the start of the stall",
            format!("{status:?} after {:.1?}", stalled.elapsed()),
        );

        // Requests no longer wait for a peer that has been silent for 10 s.
        pause_until(stalled + Duration::from_secs(12));
        let sent = sys::now();
        assert!(status_of(SITE, "GET /").unwrap() >= 502);
        assert_in_time("an error response", sent.elapsed(), Duration::from_secs(1));

        wait_for(
            "the end of the download",
            SILENCE_MAX + timeout_for(END_DELAY_MAX),
            || connections.download.has_ended().then_some(()),
        );
        let took = stalled.elapsed();
        report::figure("connections end after", format!("{took:.1?}"));
        assert!(took > Duration::from_secs(58), "{took:?}");
        assert_in_time("delay of the end", took.saturating_sub(SILENCE_MAX), END_DELAY_MAX);
        for echo in &mut connections.echoes {
            assert!(matches!(echo.end(FLOWS_WITHIN), End::Closed | End::Reset));
        }

        let (event, _) = wait_for("the event", WAIT_TIMEOUT, || {
            let events = line.servers[0].json("/api/v1/events?kind=path_ended");
            let mut texts = events["items"].as_array()?.iter().map(ToString::to_string);
            texts.find(|text| text.contains("home-1") && text.contains("silent"))
        });
        report::figure("event", event);

        line.resume();
        let took = wait_until("the site", || status_of(SITE, "GET /") == Ok(200));
        report::figure("the site is back after", format!("{took:.1?}"));
    });
}

#[test]
#[ignore = "system: needs root and network namespaces"]
fn links_and_paths_connect_at_a_round_trip_of_2_seconds() {
    run_beside_others(|| {
        let round_trip = Duration::from_secs(2);
        let mut line = HomeLine::publish(1);
        line.home.kill();
        line.set_round_trip(round_trip);
        let _visitor = line.visit();

        let started = sys::now();
        line.home.start();
        wait_for("the link and the path", Duration::from_secs(60), || {
            let is_linked = line.home.living_peers() == 2 && line.servers[0].living_peers() == 2;
            (is_linked && status_of(SITE, "GET /") == Ok(200)).then_some(())
        });
        report::figure(
            "first response at a round trip of 2 s",
            format!("{:.1?}", started.elapsed()),
        );

        // The peer cannot repeat this request, so it fails if the path does not last.
        let sent = sys::now();
        assert_eq!(status_of(SITE, "POST /"), Ok(200));
        assert!(sent.elapsed() >= round_trip);
    });
}

#[test]
#[ignore = "system: needs root and network namespaces"]
fn timed_requests_leave_a_carrier_that_silently_loses_its_node_for_a_good_one() {
    run_beside_others(|| {
        let line = HomeLine::publish(1);
        let _visitor = line.visit();
        // A new connection takes the carrier with the fewest streams, so this makes the second one the best.
        let _session = open_echo(SITE);
        let _good_carrier = line.add_carrier(2);
        wait_until("the second carrier", || {
            let explained = line.servers[0].run(&format!("explain http://{HOST}/"), "");
            explained.is_ok_and(|text| text.contains("through peer home-2"))
        });

        line.hide_app_from_first_carrier();
        let hidden = sys::now();
        // Concurrent requests spread over both carriers.
        thread::scope(|scope| {
            for _ in 0..16 {
                scope.spawn(|| {
                    let mut client = RawClient::connect(SITE);
                    client.set_timeout(timeout_for(CARRIER_LEFT_WITHIN));
                    assert_eq!(client.request(request_head("GET /")).expect("a response").status, 200);
                });
            }
        });

        // One `connect_timeout` of 3 s shows the loss.
        let took = hidden.elapsed();
        report::figure("requests leave a carrier without its node, ms", took.as_millis());
        assert_in_time("leaving the carrier", took, CARRIER_LEFT_WITHIN);
        assert_eq!(status_of(SITE, "POST /"), Ok(200));
    });
}
