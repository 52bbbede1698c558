//! Tests of sticky sessions: they stay at their node on every peer, also when peers fail and nodes drain.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cluster_tests::api::Request;
use cluster_tests::certificates::Authority;
use cluster_tests::cluster::{Cluster, ClusterOptions, Shape};
use cluster_tests::node::TestNode;
use cluster_tests::peer::Peer;
use cluster_tests::raw::{RawClient, Response};
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for, wait_until};
use evenkeel::sys::now;
use evenkeel_core::keys::KeyRing;
use serde_json::json;

const SESSIONS: usize = 60;
const DRAIN: Duration = Duration::from_secs(16);
const FAST_CHECK: &str =
    "{ type = \"http\", path = \"/health\", interval = \"250ms\", timeout = \"3s\", rise = 1, fall = 2 }";

/// A session as a client sees it.
#[derive(Clone, Debug)]
struct Session {
    cookie: String,
    node: String,
}

/// Sends a request with this cookie.
fn send(to: SocketAddr, cookie: Option<&str>) -> Response {
    let field = cookie.map_or(String::new(), |cookie| format!("Cookie: theme=dark; {cookie}\r\n"));
    let request = format!("GET / HTTP/1.1\r\nHost: test\r\n{field}\r\n");
    let response = RawClient::connect(to).request(request).expect("a response");
    assert_eq!(response.status, 200, "{}", response.text());
    response
}

fn node(response: &Response) -> String {
    response.field("node").expect("the response names its node").to_owned()
}

/// Returns the cookie that a response sets, as a browser sends it back.
fn cookie(response: &Response) -> Option<String> {
    let set = response.field("set-cookie")?;
    assert_eq!(
        response.field("cache-control"),
        Some("private"),
        "a shared cache must not store the response"
    );
    set.split(';').next().map(str::to_owned)
}

/// Starts a session.
fn begin(to: SocketAddr) -> Session {
    let response = send(to, None);
    Session {
        cookie: cookie(&response).expect("a cookie"),
        node: node(&response),
    }
}

/// Sends a request of every session to each of these peers. Returns how often sessions of a node moved away from it.
fn count_moves(sessions: &[Session], peers: &[SocketAddr]) -> BTreeMap<String, usize> {
    let mut moves = BTreeMap::new();
    for session in sessions {
        for &peer in peers {
            let response = send(peer, Some(&session.cookie));
            if node(&response) != session.node || cookie(&response).is_some() {
                *moves.entry(session.node.clone()).or_default() += 1;
            }
        }
    }
    moves
}

#[test]
#[ignore = "system: needs root"]
fn peers_with_their_own_authority_share_a_key_for_cookies() {
    let shape = Shape {
        peers: 3,
        nodes: 3,
        preset: "lan",
        health: Some(FAST_CHECK),
    };
    let pool_lines = vec!["sticky = { by = \"cookie\" }"];
    let special = ClusterOptions {
        pool_lines,
        authority: Some(Authority::new()),
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::start_with_options(shape, special);
    let traffic: Vec<SocketAddr> = (0..3).map(|peer| cluster.traffic(peer)).collect();
    let moves = |cluster: &Cluster, sessions: &[Session]| cluster.client().within(|| count_moves(sessions, &traffic));
    let (sessions, _) = wait_for("cookies that every peer accepts", WAIT_TIMEOUT, || {
        let sessions: Vec<Session> = cluster
            .client()
            .within(|| traffic.iter().map(|peer| begin(*peer)).collect());
        moves(&cluster, &sessions).is_empty().then_some(sessions)
    });
    cluster.kill_peer(0);
    cluster.restart_peer(0);
    wait_until("the same key after a restart", || moves(&cluster, &sessions).is_empty());
}

#[test]
#[ignore = "system: needs root"]
fn sessions_survive_a_leader_failure_and_a_node_drain() {
    let shape = Shape {
        peers: 3,
        nodes: 3,
        preset: "lan",
        health: Some(FAST_CHECK),
    };
    let special = ClusterOptions {
        pool_lines: vec!["sticky = { by = \"cookie\", name = \"SERVERID\", ttl = \"1h\" }"],
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::start_with_options(shape, special);
    let traffic: Vec<SocketAddr> = (0..3).map(|peer| cluster.traffic(peer)).collect();
    let sessions: Vec<Session> = cluster
        .client()
        .within(|| (0..SESSIONS).map(|at| begin(traffic[at % 3])).collect());
    let nodes: BTreeSet<&str> = sessions.iter().map(|session| session.node.as_str()).collect();
    assert_eq!(nodes.len(), 3, "{nodes:?}");
    let moves_at = |cluster: &Cluster, peers: &[SocketAddr]| cluster.client().within(|| count_moves(&sessions, peers));
    assert_eq!(
        moves_at(&cluster, &traffic),
        BTreeMap::new(),
        "every peer accepts sessions of the others"
    );

    let ((leader, _), _) = cluster.wait_for_leader(&[0, 1, 2]);
    cluster.kill_peer(leader);
    let remaining: Vec<SocketAddr> = (0..3)
        .filter(|peer| *peer != leader)
        .map(|peer| traffic[peer])
        .collect();
    assert_eq!(
        moves_at(&cluster, &remaining),
        BTreeMap::new(),
        "sessions stay after a peer was killed"
    );
    cluster.wait_for_leader(&cluster.running());

    let peer = *cluster.running().first().expect("two peers run");
    let drain = Request::write(
        "POST",
        "/api/v1/nodes/web-1/drain",
        json!({"timeout": format!("{}s", DRAIN.as_secs())}),
    );
    let drain_start = now();
    let response = cluster.send(peer, &drain);
    assert!(response.status < 300, "{response:?}");
    wait_until("the drain at both peers", || {
        cluster.running().iter().all(|&peer| {
            let node = cluster.json(peer, "/api/v1/nodes/web-1");
            node["state"]["admin"] == "draining"
        })
    });
    assert_eq!(
        moves_at(&cluster, &remaining),
        BTreeMap::new(),
        "sessions stay at a draining node until its deadline"
    );
    let new_sessions: Vec<Session> = cluster
        .client()
        .within(|| (0..12).map(|at| begin(remaining[at % 2])).collect());
    let at: BTreeSet<&str> = new_sessions.iter().map(|session| session.node.as_str()).collect();
    assert_eq!(
        at,
        BTreeSet::from(["web-2", "web-3"]),
        "a draining node gets no new sessions"
    );

    wait_until("half of the drain", || drain_start.elapsed() > DRAIN / 2);
    assert_eq!(
        moves_at(&cluster, &remaining),
        BTreeMap::new(),
        "sessions still stay at the draining node"
    );
    let restart_time = now();
    cluster.restart_peer(leader);
    let drained_sessions = || sessions.iter().filter(|session| session.node == "web-1");
    let all_moved = BTreeMap::from([("web-1".to_owned(), drained_sessions().count() * traffic.len())]);
    wait_until("the deadline of the drain at every peer", || {
        moves_at(&cluster, &traffic) == all_moved
    });
    assert!(
        restart_time.elapsed() < DRAIN,
        "a restarted peer uses the original deadline"
    );
    let moved_sessions: Vec<Session> = cluster.client().within(|| {
        let moved = drained_sessions().map(|session| {
            let response = send(traffic[0], Some(&session.cookie));
            Session {
                cookie: cookie(&response).expect("a new cookie"),
                node: node(&response),
            }
        });
        moved.collect()
    });
    let moves = cluster.client().within(|| count_moves(&moved_sessions, &traffic));
    assert_eq!(
        moves,
        BTreeMap::new(),
        "moved sessions stay at their new node on every peer"
    );
}

/// The payload of a session cookie and the key that signs it, in the format of `proxy/sticky/cookie.rs`.
#[derive(Clone)]
struct CookieForger {
    payload: Vec<u8>,
    key: hmac::Key,
}

impl CookieForger {
    const TAG_BYTES: usize = 32;

    fn from_cookie(cookie: &str, ring: &KeyRing) -> Self {
        let (_, value) = cookie.split_once('=').expect("a name and a value");
        let mut payload = URL_SAFE_NO_PAD.decode(value).expect("base64url");
        payload.truncate(payload.len() - Self::TAG_BYTES);
        let key = ring.trusted().next().expect("a key").cookie_key();
        Self {
            payload,
            key: hmac::Key::new(hmac::HMAC_SHA256, key.as_slice()),
        }
    }

    fn with_expiry(mut self, expiry_s: u64) -> Self {
        self.payload[1..9].copy_from_slice(&expiry_s.to_be_bytes());
        self
    }

    fn bytes(&self, pool: &str) -> Vec<u8> {
        let tag = hmac::sign(&self.key, &[&self.payload, &b"\0"[..], pool.as_bytes()].concat());
        [&self.payload, tag.as_ref()].concat()
    }

    fn sign(&self, pool: &str) -> String {
        Self::cookie(&self.bytes(pool))
    }

    fn sign_with_invalid_tag(self, pool: &str) -> String {
        let mut bytes = self.bytes(pool);
        *bytes.last_mut().expect("a tag") ^= 1;
        Self::cookie(&bytes)
    }

    fn sign_and_change_expiry(self, pool: &str) -> String {
        let mut bytes = self.bytes(pool);
        bytes[1] ^= 1;
        Self::cookie(&bytes)
    }

    fn cookie(bytes: &[u8]) -> String {
        format!("SID={}", URL_SAFE_NO_PAD.encode(bytes))
    }
}

#[test]
fn forged_foreign_and_expired_cookies_start_a_new_session() {
    let nodes = [TestNode::start("a"), TestNode::start("b")];
    let pool = |name: &str| {
        Pool::new(name)
            .unchecked()
            .nodes(nodes.iter().map(TestNode::address))
            .line("strategy = \"round_robin\"")
            .line("sticky = { by = \"cookie\", name = \"SID\", ttl = \"1m\" }")
    };
    let folder = tempfile::tempdir().expect("a folder");
    let settings = Settings::default()
        .serve("http", pool("web"))
        .serve("http", pool("shop"));
    let one = Peer::start(&settings.with_data_folder(folder.path()));
    let other = Peer::start(&Settings::default().serve("http", pool("web")));
    let web = one.listener("web");
    let session = begin(web);
    for _ in 0..6 {
        let response = send(web, Some(&session.cookie));
        assert_eq!((node(&response), cookie(&response)), (session.node.clone(), None));
    }
    let key = std::fs::read_to_string(folder.path().join("state/cookie.key")).expect("the key of the peer");
    let forger = CookieForger::from_cookie(&session.cookie, &KeyRing::parse(&key).expect("a key"));
    assert_eq!(
        forger.sign("web"),
        session.cookie,
        "the test signs cookies like the peer"
    );
    let now_s = evenkeel::sys::wall_now_ms() / 1_000;
    let valid = forger.clone().with_expiry(now_s + 60).sign("web");
    assert_eq!(
        node(&send(web, Some(&valid))),
        session.node,
        "a cookie that has not expired is accepted"
    );
    let mut truncated = session.cookie.clone();
    truncated.pop();
    for (description, value) in [
        (
            "expired, with a valid signature",
            forger.clone().with_expiry(now_s - 1).sign("web"),
        ),
        ("signed for another pool", forger.sign("shop")),
        ("with an invalid signature", forger.clone().sign_with_invalid_tag("web")),
        (
            "with an expiry changed after signing",
            forger.clone().sign_and_change_expiry("web"),
        ),
        ("of a peer in another cluster", begin(other.listener("web")).cookie),
        ("of another pool", begin(one.listener("shop")).cookie),
        ("truncated", truncated),
        ("made up", "SID=web-1".to_owned()),
        ("empty", "SID=".to_owned()),
        ("long", format!("SID={}", "A".repeat(3_000))),
    ] {
        assert!(cookie(&send(web, Some(&value))).is_some(), "{description}");
    }
}

#[test]
fn sessions_with_an_id_in_the_request_have_the_same_node_on_every_peer() {
    let nodes: Vec<TestNode> = ["a", "b", "c", "d"].map(TestNode::start).into();
    for (by, request) in [
        (
            "header:x-session",
            "GET / HTTP/1.1\r\nHost: test\r\nX-Session: {}\r\n\r\n",
        ),
        ("cookie:app", "GET / HTTP/1.1\r\nHost: test\r\nCookie: app={}\r\n\r\n"),
        ("query:user", "GET /?user={} HTTP/1.1\r\nHost: test\r\n\r\n"),
        ("session:sid", "GET /cart;sid={} HTTP/1.1\r\nHost: test\r\n\r\n"),
    ] {
        let pool = Pool::new("web")
            .unchecked()
            .nodes(nodes.iter().map(TestNode::address))
            .line(format!("sticky = {{ by = {by:?} }}"));
        let settings = Settings::default().serve("http", pool);
        let nodes_at = |peer: &Peer| -> Vec<String> {
            let mut client = RawClient::connect(peer.listener("web"));
            let mut node_of = |id: usize| {
                let response = client
                    .request(request.replace("{}", &format!("user-{id}")))
                    .expect("a response");
                assert_eq!(cookie(&response), None);
                node(&response)
            };
            (0..40)
                .map(|id| {
                    let first = node_of(id);
                    assert_eq!(node_of(id), first);
                    first
                })
                .collect()
        };
        let first = nodes_at(&Peer::start(&settings));
        assert_eq!(first.iter().collect::<BTreeSet<_>>().len(), 4, "{by}: {first:?}");
        assert_eq!(nodes_at(&Peer::start(&settings)), first, "{by}");
    }
}

#[test]
fn clients_without_cookies_are_sticky_by_header_or_query() {
    let nodes: Vec<TestNode> = ["a", "b", "c"].map(TestNode::start).into();
    let pool = Pool::new("web")
        .unchecked()
        .nodes(nodes.iter().map(TestNode::address))
        .line("sticky = { by = \"cookie\", fallback = [\"header:x-user\", \"query:user\"] }");
    let settings = Settings::default().serve("http", pool);
    let peers = [Peer::start(&settings), Peer::start(&settings)];
    let send_request = |peer: &Peer, target: &str, fields: &str| {
        let request = format!("GET {target} HTTP/1.1\r\nHost: test\r\n{fields}\r\n");
        RawClient::connect(peer.listener("web"))
            .request(request)
            .expect("a response")
    };
    let mut nodes_used = BTreeSet::new();
    for id in 0..SESSIONS {
        let (query, header) = (format!("/ws?x=1&user=u{id}"), format!("X-User: u{id}\r\n"));
        let responses = [
            send_request(&peers[0], &query, ""),
            send_request(&peers[1], &query, ""),
            send_request(&peers[0], "/", &header),
        ];
        let at: BTreeSet<String> = responses.iter().map(node).collect();
        assert_eq!(
            (at.len(), responses.iter().find_map(cookie)),
            (1, None),
            "u{id}: {at:?}"
        );
        nodes_used.extend(at);
    }
    assert_eq!(nodes_used.len(), 3, "{nodes_used:?}");

    let session = begin(peers[0].listener("web"));
    for id in 0..20 {
        let response = send_request(
            &peers[0],
            &format!("/?user=u{id}"),
            &format!("Cookie: {}\r\n", session.cookie),
        );
        assert_eq!(
            node(&response),
            session.node,
            "the cookie takes precedence over the query"
        );
    }
}

#[test]
fn mqtt_clients_are_sticky_by_client_id() {
    let brokers: Vec<std::net::TcpListener> = (0..3)
        .map(|_| std::net::TcpListener::bind("127.0.0.1:0").expect("a free port"))
        .collect();
    let addresses = brokers.iter().map(|broker| broker.local_addr().expect("an address"));
    let pool = Pool::new("mqtt")
        .unchecked()
        .nodes(addresses)
        .line("sticky = { by = \"mqtt_client_id\" }");
    let peer = Peer::start(&Settings::default().serve("tcp", pool));
    brokers
        .iter()
        .for_each(|broker| broker.set_nonblocking(true).expect("a socket"));
    let broker_of = |id: &str, in_parts: bool| {
        let mut packet = vec![0x10, u8::try_from(12 + id.len()).expect("short"), 0, 4];
        packet.extend_from_slice(b"MQTT\x04\x02\x00\x3c\x00");
        packet.push(u8::try_from(id.len()).expect("short"));
        packet.extend_from_slice(id.as_bytes());
        let mut client = RawClient::connect(peer.listener("mqtt"));
        let (head, rest) = packet.split_at(if in_parts { 5 } else { packet.len() });
        client.send(head).expect("a connection");
        client.send(rest).expect("a connection");
        let mut found = None;
        wait_until("the broker to be reached", || {
            found = found.or_else(|| {
                brokers.iter().position(|broker| match broker.accept() {
                    Ok((mut stream, _)) => {
                        stream.set_nonblocking(false).expect("a socket");
                        stream
                            .set_read_timeout(Some(Duration::from_secs(10)))
                            .expect("a socket");
                        let mut received = vec![0; packet.len()];
                        std::io::Read::read_exact(&mut stream, &mut received).expect("the whole packet");
                        assert_eq!(received, packet);
                        true
                    }
                    Err(_) => false,
                })
            });
            found.is_some()
        });
        found.expect("a broker got the connection")
    };
    let chosen: Vec<usize> = (0..12)
        .map(|id| broker_of(&format!("meter-{id}"), id % 2 == 0))
        .collect();
    assert_eq!(chosen.iter().collect::<BTreeSet<_>>().len(), 3, "{chosen:?}");
    for (id, broker) in chosen.iter().enumerate() {
        assert_eq!(broker_of(&format!("meter-{id}"), id % 3 == 0), *broker);
    }
}
