//! Tests a rolling upgrade under load: the peers of a release are replaced one by one by the current source, with their
//! data folders, and clients lose no request.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};
use std::thread;

use cluster_tests::api::{Api, Request};
use cluster_tests::loopback::Loopback;
use cluster_tests::node::TestNode;
use cluster_tests::peer::Peer;
use cluster_tests::raw::{RawClient, get_once};
use cluster_tests::released_program::released_programs;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_until};
use cluster_tests::{binary, report};
use serde_json::json;

const PEERS: usize = 3;
/// Number of clients that send one request after the other.
const CLIENTS: usize = 4;
/// Number of requests before the first and after each upgrade of a peer.
const REQUESTS_BETWEEN: usize = 500;

/// The clients of a load balancer or of DNS in front of the cluster: they use the peers whose `/health` returns 200.
#[derive(Default)]
struct Clients {
    /// Addresses of the API and of the listener of each peer; `None` while the peer does not run.
    peers: Mutex<[Option<(SocketAddr, SocketAddr)>; PEERS]>,
    sent: AtomicUsize,
    lost: Mutex<Vec<String>>,
    has_ended: AtomicBool,
}

impl Clients {
    fn set_peer(&self, index: usize, peer: Option<&Peer>) {
        let addresses = peer.map(|peer| (peer.api(), peer.listener("web")));
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)[index] = addresses;
    }

    /// Sends requests to all healthy peers in turn.
    fn send_requests(&self) {
        for turn in 0.. {
            if self.has_ended.load(Relaxed) {
                return;
            }
            let peer = self.peers.lock().unwrap_or_else(PoisonError::into_inner)[turn % PEERS];
            let Some((api, web)) = peer else { continue };
            if !is_healthy(api) {
                continue;
            }
            let status = get_once(web, "/").map(|response| response.status);
            if status != Some(200) {
                let mut lost = self.lost.lock().unwrap_or_else(PoisonError::into_inner);
                lost.push(format!("peer {}: {status:?}", turn % PEERS + 1));
            }
            self.sent.fetch_add(1, Relaxed);
        }
    }

    fn wait_for_requests(&self) {
        let before = self.sent.load(Relaxed);
        wait_until("more requests", || self.sent.load(Relaxed) >= before + REQUESTS_BETWEEN);
    }
}

/// Ends the load when it is dropped, also if the test fails: the threads of the clients would run forever.
struct LoadGuard<'c>(&'c Clients);

impl Drop for LoadGuard<'_> {
    fn drop(&mut self) {
        self.0.has_ended.store(true, Relaxed);
    }
}

/// Returns whether a peer reports that it accepts traffic.
fn is_healthy(api: SocketAddr) -> bool {
    let Ok(mut client) = RawClient::try_connect(api) else {
        return false;
    };
    let response = client.request("GET /health HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    response.is_ok_and(|response| response.status == 200)
}

/// Returns whether this peer sees all peers alive, all nodes up, and a leader.
fn sees_a_complete_cluster(peer: &Peer) -> bool {
    let cluster = peer.json("/api/v1/cluster");
    cluster["peers"]["alive"] == PEERS
        && cluster["nodes"]["up"] == 2
        && peer.json("/api/v1/leader")["leader"]["id"].is_string()
}

#[test]
#[ignore = "soak: builds the releases"]
fn soak_a_rolling_upgrade_under_load_loses_no_request() {
    for (release, program) in released_programs() {
        upgrade_under_load(&release, &program);
    }
}

fn upgrade_under_load(release: &str, program: &Path) {
    let nodes = ["web-1", "web-2"].map(TestNode::start);
    let pool = nodes.iter().enumerate().map(|(index, node)| {
        format!(
            r#"
            [[pool.node]]
            id = "web-{}"
            address = "{}"
            "#,
            index + 1,
            node.address()
        )
    });
    let sections = format!(
        r#"
        [api]
        listen = "127.0.0.1:0"

        [[listener]]
        name = "web"
        listen = "127.0.0.1:0"
        pool = "web"

        [[pool]]
        name = "web"
        {}
        "#,
        pool.collect::<String>()
    );
    let loopback = Loopback::new(PEERS).with_short_timers().with_announce("1s");
    let mut peers = loopback.start(&[program; PEERS], &sections);
    wait_until("a complete cluster", || peers.iter().all(sees_a_complete_cluster));
    let api = Api {
        address: peers[0].api(),
        namespace: None,
    };
    let written = api.request(
        &Request::write("POST", "/api/v1/regions", json!({ "name": "moon" })),
        WAIT_TIMEOUT,
    );
    assert_eq!(written.expect("a response").status, 201);

    let clients = Clients::default();
    peers
        .iter()
        .enumerate()
        .for_each(|(index, peer)| clients.set_peer(index, Some(peer)));
    let current = binary::evenkeel();
    thread::scope(|scope| {
        let _load = LoadGuard(&clients);
        for _ in 0..CLIENTS {
            scope.spawn(|| clients.send_requests());
        }
        clients.wait_for_requests();
        for index in 0..PEERS {
            upgrade(&loopback, &mut peers, index, (&current, &sections), &clients);
        }
    });
    let lost = clients.lost.into_inner().unwrap_or_else(PoisonError::into_inner);
    assert!(
        lost.is_empty(),
        "{} requests were lost: {:?}",
        lost.len(),
        &lost[..lost.len().min(10)]
    );
    for peer in &peers {
        let regions = peer.json("/api/v1/regions");
        let names = regions["items"]
            .as_array()
            .expect("a list has items")
            .iter()
            .map(|region| &region["name"]);
        assert!(
            names.clone().any(|name| name == "moon"),
            "the catalog outlives the upgrade: {regions}"
        );
    }
    report::figure(
        &format!("requests during the upgrade from {release}, none of them lost"),
        clients.sent.into_inner(),
    );
}

/// Stops a peer as an operator does, and starts `program` with its data folder.
fn upgrade(
    loopback: &Loopback,
    peers: &mut [Peer],
    index: usize,
    (program, sections): (&Path, &str),
    clients: &Clients,
) {
    assert_eq!(
        peers[index].process().terminate().code(),
        Some(0),
        "the peer ends without an error"
    );
    clients.set_peer(index, None);
    peers[index] = Peer::await_ready_of(loopback.spawn(index, program, sections));
    clients.set_peer(index, Some(&peers[index]));
    wait_until("a complete cluster", || peers.iter().all(sees_a_complete_cluster));
    clients.wait_for_requests();
}
