//! Tests a rolling upgrade under load: the peers of a release are replaced one by one by the current source, with their
//! data folders, and clients lose no request. The catalog has what only the release accepts from an operator.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};
use std::thread;

use cluster_tests::api::{Api, Request};
use cluster_tests::loopback::Loopback;
use cluster_tests::node::TestNode;
use cluster_tests::peer::Peer;
use cluster_tests::raw::RawClient;
use cluster_tests::released_program::released_programs;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_until};
use cluster_tests::{binary, report};
use serde_json::{Value, json};

const PEERS: usize = 3;
/// Number of clients that send one request after the other.
const CLIENTS: usize = 4;
/// Number of requests before the first and after each upgrade of a peer.
const REQUESTS_BETWEEN: usize = 500;

/// Sections that are unsafe, or whose meaning depends on a default that has changed.
const UNSAFE_SECTIONS: &str = r#"
    [[site]]
    host = "shop.test"
    pool = "web"
    rate_limit = { rate = "100000/s" }
    path = [{ path = "/admin", clients = "192.0.2.0/24" }]

    [[site]]
    host = "staging.test"
    pool = "web"

    [[jwt]]
    name = "corp"
    keys_url = "http://127.0.0.1:9/keys"
    issuer = "corp"
    audience = "crm"

    [[route]]
    name = "crm"
    when.host = "crm.test"
    then = { login.jwt = "corp", answer.body = "crm" }

    [[server]]
    id = "spare"
    region = "default"
    address = "127.0.0.3:9"

    [[pool]]
    name = "store"
    health.type = "none"
    failover.driver = "static"
    node = [{ id = "store-1", address = "127.0.0.1:9" }]

    [[pool]]
    name = "payroll"
    health.type = "none"
    failover.driver = "static"
    node = [{ id = "payroll-1", address = "127.0.0.2:9" }]
    "#;

/// Requests that both versions permit.
const REQUESTS: [&str; 4] = [
    "GET / HTTP/1.1\r\nHost: test\r\n\r\n",
    "GET /cart HTTP/1.1\r\nHost: shop.test\r\n\r\n",
    "GET /admin HTTP/1.1\r\nHost: staging.test\r\n\r\n",
    "PUT /cart HTTP/1.1\r\nHost: shop.test\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n",
];

fn status_of(web: SocketAddr, request: &str) -> Option<u16> {
    let response = RawClient::try_connect(web).ok()?.request(request).ok()?;
    Some(response.status)
}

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
            let status = status_of(web, REQUESTS[turn % REQUESTS.len()]);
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
        && cluster["nodes"]["up"] == 4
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
        {UNSAFE_SECTIONS}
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
    expect_safety_without_an_outage(&peers);
    report::figure(
        &format!("requests during the upgrade from {release}, none of them lost"),
        clients.sent.into_inner(),
    );
}

/// Checks that the request path is corrected at once, and that the rest waits for the operator without blocking work.
fn expect_safety_without_an_outage(peers: &[Peer]) {
    for peer in peers {
        let other_capitals = "GET /Admin HTTP/1.1\r\nHost: shop.test\r\n\r\n";
        assert_eq!(status_of(peer.listener("web"), other_capitals), Some(403));

        for code in ["second_way", "login_for_everybody", "unclear_spare"] {
            wait_until(code, || {
                let health = peer.json("/api/health");
                let mut reasons = health["reasons"].as_array().into_iter().flatten();
                reasons.any(|reason| reason["code"] == code)
            });
        }
    }

    let write = |path: &str, body: Value| {
        let api = Api {
            address: peers[0].api(),
            namespace: None,
        };
        let response = api.request(&Request::write("POST", path, body), WAIT_TIMEOUT);
        response.expect("a response").status
    };
    assert_eq!(write("/api/v1/nodes/web-2/drain", json!({})), 200);
    assert_eq!(write("/api/v1/regions", json!({ "name": "mars" })), 201);
    let another_way = json!({ "name": "beta", "when": { "host": "beta.test" }, "then": { "pool": "web" } });
    assert_eq!(write("/api/v1/routes", another_way), 422);

    let routes = peers[0].json("/api/v1/catalog")["desired"]["route"].clone();
    let routes = routes.as_array().expect("a list of routes").iter();
    let limits: Vec<&Value> = routes.filter_map(|route| route["then"].get("rate_limit")).collect();
    assert!(
        !limits.is_empty() && limits.iter().all(|limit| limit.get("count").is_none()),
        "{limits:?}"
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
