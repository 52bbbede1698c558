//! Tests that HTTP/1.1, HTTP/2 and WebSocket clients lose no response while settings are reloaded, nodes are drained,
//! and nodes are killed and restarted.
//!
//! `EVENKEEL_SOAK=1` sends 100,000 requests.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::thread;

use cluster_tests::api::{Api, Request};
use cluster_tests::environment::is_soak;
use cluster_tests::http2::Http2;
use cluster_tests::load::{Load, Plan, failures};
use cluster_tests::node::{NodeProcess, TestNode};
use cluster_tests::pattern::Pattern;
use cluster_tests::peer::{Peer, write_settings};
use cluster_tests::raw::{RawClient, get_once};
use cluster_tests::report;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::turns::run_alone;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_until};
use cluster_tests::websocket::WebSocket;
use rustix::process::Signal;
use serde_json::json;

const REQUESTS_PER_SECOND: u32 = 400;
const DOWNLOAD_BYTES: usize = 1_000_000;

/// Counts of what clients beside those of the load have received.
#[derive(Default)]
struct Counts {
    http2_requests: AtomicUsize,
    messages: AtomicUsize,
    downloads: AtomicUsize,
}

/// Sends requests over HTTP/2 until `has_ended`, and reuses the connection.
fn send_over_http2(to: SocketAddr, counts: &Counts, has_ended: &AtomicBool) {
    let mut client = Http2::connect(to);
    while !has_ended.load(Relaxed) {
        // A server says by GOAWAY that a connection takes no more requests.
        if client.ended().is_some() {
            client = Http2::connect(to);
        }
        let response = client
            .get("/")
            .unwrap_or_else(|error| panic!("a request over HTTP/2 was lost: {error}"));
        assert_eq!(response.status, 200, "{}", response.text());
        counts.http2_requests.fetch_add(1, Relaxed);
    }
}

/// Sends messages over one WebSocket, with downloads in between, until `has_ended`.
fn send_messages_and_download(to: SocketAddr, counts: &Counts, has_ended: &AtomicBool) {
    let mut socket = RawClient::connect(to);
    let opened = WebSocket::handshake(&mut socket, "/upgrade", "").map(|response| response.status);
    assert_eq!(opened, Ok(101));
    let message = b"still there?";
    while !has_ended.load(Relaxed) {
        for _ in 0..10 {
            socket.send(message).expect("the WebSocket is open");
            // The node sends every byte back.
            assert_eq!(socket.bytes(message.len()), Ok(message.to_vec()), "a WebSocket was cut");
            counts.messages.fetch_add(1, Relaxed);
        }
        let response = get_once(to, &format!("/slow/{DOWNLOAD_BYTES}")).expect("a download completes");
        assert_eq!(
            (response.body.len(), Pattern::shared().difference(0, &response.body)),
            (DOWNLOAD_BYTES, None)
        );
        counts.downloads.fetch_add(1, Relaxed);
    }
}

#[test]
#[ignore = "system: creates load"]
fn no_response_is_lost_during_reloads_drains_and_node_crashes() {
    run_alone(|| {
        let requests = if is_soak() { 100_000 } else { 6_000 };
        let mut nodes = ["a", "b", "c"].map(NodeProcess::start);
        // WebSockets and downloads would end with a killed node, so these nodes are only drained.
        let lasting = ["d", "e"].map(TestNode::start);
        let web = Pool::new("web")
            .checked_fast()
            .line("retries = 2")
            .nodes(nodes.iter().map(NodeProcess::address));
        let others = Pool::new("lasting")
            .checked_fast()
            .nodes(lasting.iter().map(TestNode::address));
        let settings = Settings::default()
            .serve("http", web)
            .serve("http", others)
            .with_fixed_ports();
        let mut peer = Peer::start(&settings);
        let first = settings.evenkeel_toml();
        let files = [first.replace("retries = 2", "retries = 3"), first];
        let (web, others) = (peer.listener("web"), peer.listener("lasting"));
        let api = Api {
            address: peer.api(),
            namespace: None,
        };
        let (counts, has_ended) = (Counts::default(), AtomicBool::default());
        let load = Load::start(&Plan::get(web, REQUESTS_PER_SECOND));
        thread::scope(|scope| {
            scope.spawn(|| send_over_http2(web, &counts, &has_ended));
            scope.spawn(|| send_messages_and_download(others, &counts, &has_ended));
            let mut rounds = 0;
            while load.count() + counts.http2_requests.load(Relaxed) < requests {
                let node = &mut nodes[rounds % 3];
                node.kill();
                let drained = [
                    format!("web-{}", (rounds + 1) % 3 + 1),
                    format!("lasting-{}", rounds % 2 + 1),
                ];
                let change_drain = |action: &str| {
                    for name in &drained {
                        let path = format!("/api/v1/nodes/{name}/{action}");
                        let response = api
                            .request(&Request::write("POST", &path, json!({})), WAIT_TIMEOUT)
                            .expect("a response");
                        assert_eq!(response.status, 200, "{path}: {:?}", response.json);
                    }
                };
                change_drain("drain");
                let count = load.count();
                wait_until("traffic", || load.count() > count + 200);
                node.restart();
                change_drain("undrain");
                write_settings(peer.process().folder(), &files[rounds % 2]);
                peer.process().signal(Signal::HUP);
                let state_of = |name: &str| peer.json(&format!("/api/v1/nodes/{name}"))["state"].to_string();
                wait_until("all nodes to be enabled and up", || {
                    let names = ["web-1", "web-2", "web-3", "lasting-1", "lasting-2"];
                    names
                        .iter()
                        .all(|name| state_of(name).contains("\"enabled\"") && state_of(name).contains("\"up\""))
                });
                rounds += 1;
            }
            has_ended.store(true, Relaxed);
            report::figure("rounds of a reload, two drains, a kill and a restart", rounds);
        });
        let outcomes = load.stop();
        assert_eq!(failures(&outcomes, 10), [""; 0]);
        let Counts {
            http2_requests,
            messages,
            downloads,
        } = counts;
        report::line(&format!(
            "{} requests over HTTP/1.1, {} over HTTP/2, {} messages of a WebSocket, {} downloads: all complete",
            outcomes.len(),
            http2_requests.into_inner(),
            messages.into_inner(),
            downloads.into_inner()
        ));
    });
}
