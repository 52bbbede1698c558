//! Tests of retries. A failed connection attempt does not count as a retry.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::Duration;

use cluster_tests::certificates::Authority;
use cluster_tests::http2::Http2;
use cluster_tests::node::{Behavior, NodeProcess, TestNode, Then};
use cluster_tests::peer::Peer;
use cluster_tests::raw::RawClient;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::tcp_server;
use cluster_tests::wait::{pause, wait_until};
use cluster_tests::websocket::WebSocket;
use evenkeel::sys;
use socket2::{Domain, Socket, Type};

/// Returns a port that refuses connections. The socket reserves the port.
fn refusing_port() -> (Socket, SocketAddr) {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    socket
        .bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into())
        .expect("a free port");
    let address = socket
        .local_addr()
        .ok()
        .and_then(|address| address.as_socket())
        .expect("a bound socket has an address");
    (socket, address)
}

/// Returns a port that does not respond, because its backlog is full.
pub(super) fn unresponsive_port() -> (Socket, SocketAddr, Vec<TcpStream>) {
    let (socket, address) = refusing_port();
    socket.listen(0).expect("a bound socket can listen");
    let connect = |_: usize| TcpStream::connect_timeout(&address, Duration::from_millis(100)).ok();
    let backlog = (0..8).map_while(connect).collect();
    (socket, address, backlog)
}

/// Returns a pool of these nodes, which are all broken, and a working backup.
fn pool(name: &str, retries: u8, nodes: &[SocketAddr], backup: &TestNode) -> Pool {
    let pool = Pool::new(name)
        .unchecked()
        .line(format!("retries = {retries}"))
        .nodes(nodes.iter().copied());
    pool.node(&backup.address().to_string(), &["backup = true"])
}

/// Sends a request to a listener and returns the status of the response.
type SendRequest = fn(SocketAddr) -> u16;

fn get(at: SocketAddr) -> u16 {
    RawClient::connect(at).get("/").status
}

fn post(at: SocketAddr) -> u16 {
    let request = "POST /digest HTTP/1.1\r\nHost: test\r\nContent-Length: 5\r\n\r\nhello";
    RawClient::connect(at).request(request).expect("a response").status
}

fn post_over_http2(at: SocketAddr) -> u16 {
    Http2::connect(at).post("/digest", b"hello").expect("a response").status
}

fn open_websocket(at: SocketAddr) -> u16 {
    WebSocket::handshake(&mut RawClient::connect(at), "/upgrade", "")
        .expect("a response")
        .status
}

#[test]
fn the_first_request_reaches_the_backup_when_all_other_nodes_are_down() {
    const NODES: usize = 24;
    let (_sockets, dead): (Vec<Socket>, Vec<SocketAddr>) = (0..NODES).map(|_| refusing_port()).unzip();
    let backup = TestNode::start("backup");
    let clients: [(&str, &str, SendRequest, u16); 5] = [
        ("get", "http", get, 200),
        ("post", "http", post, 200),
        ("http2", "http", post_over_http2, 200),
        ("websocket", "http", open_websocket, 101),
        ("tcp", "tcp", get, 200),
    ];
    // Each pool gets one request, so that no earlier failure is known.
    let pools = [(1, 0), (3, 2), (4, 0), (NODES, 1)];
    let name = |client: &str, nodes: usize| format!("{client}-{nodes}");
    let mut settings = Settings::default();
    for (client, protocol, ..) in clients {
        for (nodes, retries) in pools {
            settings = settings.serve(protocol, pool(&name(client, nodes), retries, &dead[..nodes], &backup));
        }
    }
    let peer = Peer::start(&settings);
    for (client, _, send, expected) in clients {
        for (nodes, retries) in pools {
            let status = send(peer.listener(&name(client, nodes)));
            assert_eq!(status, expected, "{client}: {nodes} dead nodes and {retries} retries");
        }
    }
}

#[test]
fn a_request_tries_each_unreachable_node_once() {
    const NODES: usize = 24;
    let (_sockets, dead): (Vec<Socket>, Vec<SocketAddr>) = (0..NODES).map(|_| refusing_port()).unzip();
    let peer = Peer::start(&Settings::one("web", "http", dead));
    assert_eq!(get(peer.listener("web")), 502);
    assert_eq!(peer.json("/api/v1/pools/web")["retries_total"], NODES - 1);
}

#[test]
fn nodes_whose_connections_time_out_are_skipped() {
    let ports: Vec<_> = (0..4).map(|_| unresponsive_port()).collect();
    let addresses: Vec<SocketAddr> = ports.iter().map(|(_, address, _)| *address).collect();
    let backup = TestNode::start("backup");
    let pool = |name: &str| pool(name, 1, &addresses, &backup).line("connect_timeout = \"200ms\"");
    let peer = Peer::start(
        &Settings::default()
            .serve("http", pool("web"))
            .serve("tcp", pool("relay")),
    );
    assert_eq!((get(peer.listener("web")), get(peer.listener("relay"))), (200, 200));
}

#[test]
fn nodes_with_an_untrusted_certificate_are_skipped() {
    let (authority, other_authority, folder) = (
        Authority::new(),
        Authority::new(),
        tempfile::tempdir().expect("a folder"),
    );
    let certificate = other_authority.server(&["db.test"]);
    let nodes: Vec<TestNode> = (0..4).map(|_| TestNode::start_tls("wrong", &certificate)).collect();
    let addresses: Vec<SocketAddr> = nodes.iter().map(TestNode::address).collect();
    let backup = TestNode::start_tls("backup", &authority.server(&["db.test"]));
    let pool = |name: &str| pool(name, 1, &addresses, &backup).line("tls = \"inner\"");
    let settings = Settings::default()
        .serve("http", pool("web"))
        .serve("tcp", pool("relay"));
    let ca = authority.write(folder.path());
    let profile = format!(
        r#"
        [[tls]]
        name = "inner"
        ca_file = {ca:?}
        server_name = "db.test"
        "#
    );
    let peer = Peer::start_file(&format!("{}{profile}", settings.evenkeel_toml()), &[]);
    assert_eq!((get(peer.listener("web")), get(peer.listener("relay"))), (200, 200));
}

#[test]
fn a_node_whose_tls_handshake_hangs_is_left_soon() {
    let (authority, folder) = (Authority::new(), tempfile::tempdir().expect("a folder"));
    let ca = authority.write(folder.path());
    let profile = format!(
        r#"
        [[tls]]
        name = "inner"
        ca_file = {ca:?}
        server_name = "db.test"
        "#
    );
    let healthy = TestNode::start_tls("healthy", &authority.server(&["db.test"]));
    for protocol in ["http", "tcp"] {
        // The kernel accepts the connections, as that of a frozen node does.
        let (socket, frozen) = refusing_port();
        socket.listen(64).expect("a bound socket can listen");
        let pool = Pool::new("web")
            .unchecked()
            .line("strategy = \"round_robin\"")
            .line("connect_timeout = \"5m\"");
        let pool = pool.line("tls = \"inner\"").nodes([frozen, healthy.address()]);
        let settings = Settings::default().serve(protocol, pool).evenkeel_toml();
        let peer = Peer::start_file(&format!("{settings}{profile}"), &[]);
        let began = sys::now();
        for send in [get, post, get, post] {
            assert_eq!(send(peer.listener("web")), 200, "{protocol}");
        }
        assert!(
            began.elapsed() < Duration::from_secs(60),
            "{protocol}: {:?}",
            began.elapsed()
        );
        assert_eq!(
            peer.json("/api/v1/nodes/web-1")["state"]["local"],
            "ejected",
            "{protocol}"
        );
        assert_ne!(peer.json("/api/v1/pools/web")["retries_total"], 0, "{protocol}");
    }
}

#[test]
fn a_request_restricted_to_a_region_reaches_the_backup_there() {
    let (_sockets, dead): (Vec<Socket>, Vec<SocketAddr>) = (0..4).map(|_| refusing_port()).unzip();
    let (near, far) = (TestNode::start("near"), TestNode::start("far"));
    let add_eu_node = |pool: Pool, address: &SocketAddr| pool.node(&address.to_string(), &["region = \"eu\""]);
    let pool = dead
        .iter()
        .fold(Pool::new("web").unchecked().line("retries = 1"), add_eu_node);
    let pool = pool.node(&near.address().to_string(), &["region = \"eu\"", "backup = true"]);
    let pool = pool.node(&far.address().to_string(), &["region = \"us\""]);
    let route = r#"
        [[route]]
        name = "eu"
        when = { path = "/eu/*" }
        then = { pool = "web", region = "eu", strict = true }
        "#;
    let settings = Settings::default().serve("http", pool).evenkeel_toml();
    let peer = Peer::start_file(&format!("{settings}{route}"), &[]);
    assert_eq!(
        RawClient::connect(peer.listener("web")).get("/eu/1").field("node"),
        Some("near")
    );
}

/// Starts a node that closes each connection at the moment when a second request arrives on it.
fn start_node_that_closes_idle_connections() -> SocketAddr {
    tcp_server::start(|mut stream: TcpStream| -> std::io::Result<()> {
        let (mut head, mut byte) = (Vec::new(), [0]);
        while !head.ends_with(b"\r\n\r\n") {
            stream.read_exact(&mut byte)?;
            head.push(byte[0]);
        }
        let head = String::from_utf8_lossy(&head).to_ascii_lowercase();
        let length: Option<usize> = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        stream.read_exact(&mut vec![0_u8; length.unwrap_or(0)])?;
        stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")?;
        stream.read_exact(&mut byte)
    })
}

#[test]
fn an_upload_that_cannot_be_repeated_gets_a_new_connection() {
    let node = start_node_that_closes_idle_connections();
    let peer = Peer::start(&Settings::one("web", "http", [node]).peer_line("workers = 1"));
    let put = |body_bytes: usize| {
        let head = format!("PUT / HTTP/1.1\r\nHost: test\r\nContent-Length: {body_bytes}\r\n\r\n");
        let request = [head.into_bytes(), vec![b'x'; body_bytes]].concat();
        RawClient::connect(peer.listener("web"))
            .request(request)
            .expect("a response")
            .status
    };
    assert_eq!(put(5), 200);
    pause(Duration::from_millis(2_100));
    assert_eq!(put(1_000_000), 200);
}

#[test]
fn long_responses_do_not_use_up_the_retry_budget() {
    let (unavailable, backup) = (TestNode::start("unavailable"), TestNode::start("backup"));
    unavailable.set_behavior("*", Behavior::status(503));
    let peer = Peer::start(&Settings::default().serve("http", pool("web", 1, &[unavailable.address()], &backup)));
    let mut clients: Vec<RawClient> = (0..6).map(|_| RawClient::connect(peer.listener("web"))).collect();
    for client in &mut clients {
        client
            .send("GET /slow/1000000000 HTTP/1.1\r\nHost: test\r\n\r\n")
            .expect("the request is sent");
        assert_eq!(
            client.head().expect("a response").status(),
            Ok(200),
            "the request is retried at the backup"
        );
    }
}

/// Sends 40 requests at once, each over a new connection, and calls `meanwhile`. Returns the statuses.
fn statuses_of_a_burst(peer: &Peer, meanwhile: impl FnOnce()) -> Vec<u16> {
    let mut clients: Vec<RawClient> = (0..40).map(|_| RawClient::connect(peer.listener("web"))).collect();
    for client in &mut clients {
        client
            .send("GET / HTTP/1.1\r\nHost: test\r\n\r\n")
            .expect("the request is sent");
    }
    meanwhile();
    clients
        .iter_mut()
        .map(|client| client.head().expect("a response").status().expect("a status"))
        .collect()
}

#[test]
fn all_requests_of_a_killed_node_are_retried_beyond_the_retry_budget() {
    let (mut node, backup) = (NodeProcess::start("node"), TestNode::start("backup"));
    node.set_behavior("/", Behavior::freeze());
    let pool = Pool::new("web")
        .checked(RARE_CHECK)
        .line("avoid_silent_nodes = false")
        .nodes([node.address()]);
    let peer =
        Peer::start(&Settings::default().serve("http", pool.node(&backup.address().to_string(), &["backup = true"])));
    let statuses = statuses_of_a_burst(&peer, || {
        wait_until("all requests at the node", || node.seen().requests_total == 40);
        node.kill();
    });
    assert_eq!(statuses, [200; 40]);
    let totals = peer.json("/api/v1/pools/web");
    assert_eq!([&totals["retries_total"], &totals["retries_refused_total"]], [40, 0]);
}

#[test]
fn requests_that_a_living_node_drops_are_retried_only_within_the_retry_budget() {
    let (node, backup) = (TestNode::start("node"), TestNode::start("backup"));
    node.set_behavior("/", Behavior::raw("", Then::Reset));
    // The retries keep their permits until all other requests have ended.
    backup.set_behavior("/", Behavior::delayed(3_000));
    let pool = Pool::new("web")
        .checked(RARE_CHECK)
        .line("avoid_silent_nodes = false\navoid_failing_nodes = false");
    let pool = pool
        .nodes([node.address()])
        .node(&backup.address().to_string(), &["backup = true"]);
    let peer = Peer::start(&Settings::default().serve("http", pool));
    let served = statuses_of_a_burst(&peer, || ())
        .into_iter()
        .filter(|status| *status == 200)
        .count();
    assert!((3..=11).contains(&served), "{served}");
    let totals = peer.json("/api/v1/pools/web");
    assert_eq!(
        [&totals["retries_total"], &totals["retries_refused_total"]],
        [served, 40 - served]
    );
}

#[test]
fn no_session_begins_at_a_node_whose_response_was_discarded() {
    let (unavailable, broken) = (TestNode::start("unavailable"), TestNode::start("broken"));
    unavailable.set_behavior("*", Behavior::status(503));
    broken.set_behavior("*", Behavior::raw("", Then::Reset));
    let pool = pool("web", 1, &[unavailable.address()], &broken);
    let pool = pool.line("sticky = { by = \"cookie\", name = \"SID\", ttl = \"1h\" }");
    let peer = Peer::start(&Settings::default().serve("http", pool));
    let response = RawClient::connect(peer.listener("web")).get("/");
    assert_eq!((response.status, response.field("set-cookie")), (502, None));
    assert_eq!(
        (unavailable.seen().requests_total, broken.seen().requests_total),
        (1, 1)
    );
}

/// A health check that is too rare to find a frozen node.
const RARE_CHECK: &str = "{ type = \"http\", path = \"/health\", interval = \"60s\" }";

/// Starts a node, a backup, and a peer that uses the backup when the node does not respond.
fn start_with_backup() -> (NodeProcess, NodeProcess, Peer) {
    start_with_check("{ type = \"http\", path = \"/health\" }")
}

/// Does the same with this health check. Uploads are not buffered, so that they reach the node while it is frozen.
fn start_with_check(health: &str) -> (NodeProcess, NodeProcess, Peer) {
    let (node, backup) = (NodeProcess::start("node"), NodeProcess::start("backup"));
    let pool = Pool::new("web")
        .checked(health)
        .line("buffer = 0")
        .nodes([node.address()]);
    let pool = pool.node(&backup.address().to_string(), &["backup = true"]);
    let peer = Peer::start(&Settings::default().serve("http", pool));
    (node, backup, peer)
}

#[test]
fn requests_leave_a_failing_node_while_others_are_queued() {
    let (full, failing, free) = (
        TestNode::start("full"),
        NodeProcess::start("failing"),
        TestNode::start("free"),
    );
    let pool = Pool::new("web")
        .checked("{ type = \"http\", path = \"/health\" }")
        .line("queue_timeout = \"5m\"");
    let pool = pool.node(&full.address().to_string(), &["max_connections = 1"]);
    let settings = Settings::default()
        .serve("http", pool.nodes([failing.address(), free.address()]))
        .evenkeel_toml();
    let routes = r#"
        [[route]]
        name = "full"
        when = { path = "/delay/*" }
        then = { node = "web-1", strict = true }

        [[route]]
        name = "failing"
        when = { path = "/failing/*" }
        then = { node = "web-2" }
        "#;
    let peer = Peer::start_file(&format!("{settings}{routes}"), &[]);
    let _waiting = [("the request at its node", 0), ("the request in the queue", 1)].map(|(event, queued)| {
        let mut client = RawClient::connect(peer.listener("web"));
        client
            .send("GET /delay/60000 HTTP/1.1\r\nHost: test\r\n\r\n")
            .expect("the request is sent");
        wait_until(event, || {
            full.seen().requests_total == 1 && peer.json("/api/health/detailed")["pools"][0]["waiting"] == queued
        });
        client
    });

    failing.set_behavior("/failing/503", Behavior::status(503));
    assert_eq!(
        RawClient::connect(peer.listener("web"))
            .get("/failing/503")
            .field("node"),
        Some("free")
    );
    assert!(has_seen(&failing, "/failing/503"));
    failing.freeze();
    assert_eq!(
        RawClient::connect(peer.listener("web"))
            .get("/failing/frozen")
            .field("node"),
        Some("free")
    );
}

fn has_seen(node: &NodeProcess, target: &str) -> bool {
    node.seen().requests.iter().any(|request| request.line.contains(target))
}

#[test]
fn a_resumed_node_may_respond_before_the_retry() {
    let (node, backup, peer) = start_with_backup();
    backup.set_behavior("/both", Behavior::delayed(20_000));
    let mut client = RawClient::connect(peer.listener("web"));
    assert_eq!(client.get("/").field("node"), Some("node"));
    node.freeze();
    let response = thread::scope(|scope| {
        let request = scope.spawn(|| client.get("/both"));
        wait_until("the request at the backup", || has_seen(&backup, "/both"));
        node.thaw();
        request.join().expect("a response")
    });
    assert_eq!((response.status, response.field("node")), (200, Some("node")));
    assert_eq!(client.get("/").status, 200, "the connection stays open");
}

#[test]
fn an_error_of_the_second_node_does_not_replace_the_response_of_a_resumed_node() {
    // Behavior of the backup and of the frozen node, and the status that the client gets.
    let cases = [
        (Behavior::status(507), Behavior::default(), 200),
        (Behavior::status(502), Behavior::status(404), 404),
        (Behavior::raw("", Then::Reset), Behavior::default(), 200),
        (Behavior::status(504), Behavior::status(500), 504),
        (Behavior::raw("", Then::Close), Behavior::status(501), 502),
    ];
    for (of_backup, of_node, expected) in cases {
        let case = format!("{of_backup:?}, then {of_node:?}");
        let (node, backup, peer) = start_with_backup();
        node.set_behavior("/both", of_node);
        backup.set_behavior("/both", of_backup);
        let mut client = RawClient::connect(peer.listener("web"));
        assert_eq!(client.get("/").field("node"), Some("node"));
        node.freeze();
        let response = thread::scope(|scope| {
            let request = scope.spawn(|| client.get("/both"));
            wait_until("the request at the backup", || has_seen(&backup, "/both"));
            // The client must not get the error of the backup in this time.
            pause(Duration::from_millis(300));
            assert!(!request.is_finished(), "{case}");
            node.thaw();
            request.join().expect("a response")
        });
        assert_eq!(response.status, expected, "{case}");
    }
}

#[test]
fn an_authorization_request_leaves_a_node_that_hangs() {
    let (first, second) = (NodeProcess::start("first"), NodeProcess::start("second"));
    let web = TestNode::start("web");
    let mut settings = Settings::one("web", "http", [web.address()]);
    let pool = Pool::new("auth").checked("{ type = \"http\", path = \"/health\", interval = \"30s\" }");
    settings.pools.push(
        pool.line("strategy = \"round_robin\"")
            .nodes([first.address(), second.address()]),
    );
    let route = r#"
        [[route]]
        name = "private"
        when = { path = "/*" }
        then = { check = { pool = "auth", path = "/verify", timeout = "9s" } }
        "#;
    let peer = Peer::start_file(&format!("{}{route}", settings.evenkeel_toml()), &[]);
    let get_authorized = || assert_eq!(get(peer.listener("web")), 200);
    wait_until("authorization requests at both nodes", || {
        get_authorized();
        has_seen(&first, "/verify") && has_seen(&second, "/verify")
    });
    assert_eq!(peer.json("/api/v1/pools/auth")["retries_total"], 0);
    first.freeze();
    wait_until("a retry of an authorization request", || {
        get_authorized();
        peer.json("/api/v1/pools/auth")["retries_total"] != 0
    });
    first.thaw();
}

#[test]
fn an_authorization_request_leaves_a_node_that_cannot_be_connected_to() {
    let (_socket, dead, _backlog) = unresponsive_port();
    let (auth, web) = (TestNode::start("auth"), TestNode::start("web"));
    let mut settings = Settings::one("web", "http", [web.address()]);
    let pool = Pool::new("auth").unchecked().line("strategy = \"round_robin\"");
    settings.pools.push(pool.nodes([dead, auth.address()]));
    let route = r#"
        [[route]]
        name = "private"
        when = { path = "/*" }
        then = { check = { pool = "auth", path = "/verify" } }
        "#;
    let peer = Peer::start_file(&format!("{}{route}", settings.evenkeel_toml()), &[]);
    // While the machine is too slow, the peer does not leave the dead node.
    wait_until("a retry of an authorization request", || {
        let status = get(peer.listener("web"));
        let has_retried = peer.json("/api/v1/pools/auth")["retries_total"] != 0;
        assert!(!has_retried || status == 200, "the client got {status}");
        has_retried
    });
}

#[test]
fn a_node_that_does_not_continue_an_upload_is_suspected() {
    // The body does not fit into the buffers between the client and the node.
    const BODY_BYTES: usize = 40_000_000;
    let (node, _backup, peer) = start_with_check(RARE_CHECK);
    let listener = peer.listener("web");
    assert_eq!(RawClient::connect(listener).get("/").field("node"), Some("node"));
    let head = format!("POST /digest HTTP/1.1\r\nHost: test\r\nContent-Length: {BODY_BYTES}\r\n\r\n");
    let request = [head.into_bytes(), vec![b'x'; BODY_BYTES]].concat();
    let mut client = RawClient::connect(listener);
    node.freeze();
    thread::scope(|scope| {
        let upload = scope.spawn(|| client.send(&request));
        wait_until("the suspicion", || {
            peer.json("/api/v1/nodes/web-1")["state"]["local"] == "ejected"
        });
        assert_eq!(RawClient::connect(listener).get("/").field("node"), Some("backup"));
        node.thaw();
        upload.join().expect("no panic").expect("the upload continues");
    });
}

#[test]
fn a_read_is_retried_when_its_node_hangs_and_writes_wait() {
    let (node, backup, peer) = start_with_backup();
    let listener = peer.listener("web");
    assert_eq!(get(listener), 200);
    let send = |method: &str, field: &str| {
        let mut client = RawClient::connect(listener);
        let head = format!("{method} /digest HTTP/1.1\r\nHost: test\r\n{field}Content-Length: 5\r\n\r\n");
        client.send(head).expect("the peer reads the head");
        client
    };

    node.freeze();
    let mut clients = ["GET", "PUT", "DELETE", "POST"].map(|method| send(method, ""));
    let mut expecting = send("PUT", "Expect: 100-continue\r\n");
    for client in &mut clients {
        client.send("hello").expect("the peer reads the body");
    }
    let [mut read, writes @ ..] = clients;
    let read = read.read_response("GET").expect("a response");
    assert_eq!(read.field("node"), Some("backup"));
    assert_eq!(expecting.head().expect("an interim response").status(), Ok(100));
    expecting.send("hello").expect("the peer reads the body");

    node.thaw();
    for mut write in writes.into_iter().chain([expecting]) {
        let response = write.read_response("PUT").expect("a response");
        assert_eq!(response.text(), read.text(), "all nodes got the same body");
    }
    assert_eq!(
        peer.json("/api/v1/pools/web")["retries_total"],
        1,
        "only the read was sent twice"
    );
    assert!(has_seen(&backup, "/digest"));
}

#[test]
fn a_session_keeps_its_cookie_when_a_request_leaves_its_frozen_node() {
    let nodes = ["a", "b"].map(NodeProcess::start);
    let pool = Pool::new("web").checked("{ type = \"http\", path = \"/health\", interval = \"60s\" }");
    let pool = pool.line("sticky = { by = \"cookie\", name = \"SID\", ttl = \"1h\" }");
    let peer = Peer::start(&Settings::default().serve("http", pool.nodes(nodes.iter().map(NodeProcess::address))));
    let mut client = RawClient::connect(peer.listener("web"));
    let first = client.get("/");
    let cookie = first
        .field("set-cookie")
        .and_then(|cookie| cookie.split(';').next())
        .expect("a cookie")
        .to_owned();
    let mut get_in_session = || {
        let request = format!("GET / HTTP/1.1\r\nHost: test\r\nCookie: {cookie}\r\n\r\n");
        client.request(request).expect("a response")
    };
    let home = nodes
        .iter()
        .zip(["a", "b"])
        .find(|(_, name)| first.field("node") == Some(*name))
        .expect("its node")
        .0;
    home.freeze();
    let elsewhere = get_in_session();
    assert_ne!(elsewhere.field("node"), first.field("node"));
    assert_eq!(
        (elsewhere.status, elsewhere.field("set-cookie")),
        (200, None),
        "the session keeps its node"
    );
    assert_ne!(peer.json("/api/v1/pools/web")["retries_total"], 0);
    home.thaw();
    wait_until("the session to return", || {
        get_in_session().field("node") == first.field("node")
    });
}
