//! Tests of the PROXY protocol, with HAProxy in front of a peer, and nginx, HAProxy and MariaDB behind it.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use cluster_tests::certificates::Authority;
use cluster_tests::haproxy::Haproxy;
use cluster_tests::http2::Http2;
use cluster_tests::mariadb::MariaDb;
use cluster_tests::nginx::Nginx;
use cluster_tests::node::TestNode;
use cluster_tests::peer::Peer;
use cluster_tests::raw::{End, RawClient};
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::{WAIT_TIMEOUT, pause, wait_until};
use cluster_tests::{ports, tcp_server};

const FROM_LOOPBACK: &str = "proxy_protocol = true\ntrusted_proxies = [\"127.0.0.0/8\"]";
const FROM_ELSEWHERE: &str = "proxy_protocol = true\ntrusted_proxies = [\"10.0.0.0/8\"]";
const V1: &[u8] = b"PROXY TCP4 203.0.113.7 192.0.2.1 5000 443\r\n";
const V2_SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
const FORGED_REQUEST: &str =
    "GET / HTTP/1.1\r\nHost: test\r\nX-Forwarded-For: 198.51.100.1\r\nForwarded: for=198.51.100.1\r\n\r\n";

/// Returns a header of version 2 with the addresses of [`V1`] and these extra fields.
fn v2(fields: &[u8]) -> Vec<u8> {
    let content = [&[203, 0, 113, 7, 192, 0, 2, 1, 0x13, 0x88, 0x01, 0xbb], fields].concat();
    [
        V2_SIGNATURE,
        &[0x21, 0x11],
        &u16::try_from(content.len()).expect("the header is short").to_be_bytes(),
        &content,
    ]
    .concat()
}

fn connect_with(to: SocketAddr, header: &[u8]) -> RawClient {
    let mut client = RawClient::connect(to);
    client.send(header).expect("the peer accepts the header");
    client
}

fn is_closed(client: &mut RawClient) -> bool {
    matches!(client.end(WAIT_TIMEOUT), End::Closed | End::Reset)
}

fn start_haproxy(lines: &str) -> Haproxy {
    let address = ports::free();
    let defaults =
        "defaults\ntimeout connect 10s\ntimeout client 30s\ntimeout server 30s\nlog stdout format raw local0";
    Haproxy::start(
        &format!("{defaults}\nlisten only\nbind {address} {lines}\n"),
        address,
        None,
    )
}

/// Starts HAProxy in front of a listener. All its clients seem to have the address 203.0.113.7.
fn start_front(listener: SocketAddr, options: &str) -> Haproxy {
    start_haproxy(&format!(
        "\ntcp-request connection set-src ipv4(203.0.113.7)\nserver peer {listener} {options}"
    ))
}

/// Starts nginx as a node that needs a header, and logs and tells its addresses and the number of the connection.
fn start_nginx() -> Nginx {
    let (address, seen) = (
        ports::free(),
        "$proxy_protocol_addr $proxy_protocol_server_addr $connection",
    );
    let lines = format!(
        "log_format seen 'client {seen}'; \
         server {{ listen {address} proxy_protocol; access_log /dev/stderr seen; location / {{ return 200 '{seen}'; }} \
         location /status {{ stub_status; }} }}"
    );
    Nginx::start_http(&lines, address)
}

fn wait_until_all_nodes_are_up(peer: &Peer) {
    wait_until("the health checks to pass", || {
        let nodes = peer.json("/api/v1/nodes");
        nodes["items"]
            .as_array()
            .expect("the response is a list")
            .iter()
            .all(|node| node["state"]["verdict"] == "up")
    });
}

#[test]
#[ignore = "system: needs nginx"]
fn the_client_of_haproxy_is_in_the_logs_of_the_peer_and_of_nginx() {
    let mut nginx = start_nginx();
    let (authority, folder) = (Authority::new(), tempfile::tempdir().unwrap());
    let certificate = authority.issue_in_one(folder.path(), &["shop.test"]);
    for (protocol, received, sent, is_tls) in [
        ("http", "send-proxy", "v2", false),
        ("http", "send-proxy-v2", "v1", true),
        ("tcp", "send-proxy", "v1", true),
        ("tcp", "send-proxy-v2 proxy-v2-options crc32c", "v2", false),
    ] {
        let pool = Pool::new("web")
            .checked_fast()
            .line(format!("proxy_protocol = {sent:?}"))
            .nodes([nginx.address()]);
        let log = folder.path().join(format!("{protocol}-{sent}.log"));
        let settings = Settings::default().serve(protocol, pool).listener_line(FROM_LOOPBACK);
        let settings = settings.listener_line(format!(
            "access_log = {{ to = \"file:{}\", format = \"{{client}}\" }}",
            log.display()
        ));
        let peer = Peer::start(&if is_tls {
            settings.over_tls(&certificate)
        } else {
            settings
        });
        wait_until_all_nodes_are_up(&peer);
        // The health checks of HAProxy send a header too, which names no client in version 2.
        let front = start_front(peer.listener("web"), &format!("{received} check inter 50"));
        let mut client = match is_tls {
            true => RawClient::connect_tls(front.address(), &authority.client("shop.test")),
            false => RawClient::connect(front.address()),
        };
        let seen = client.get("/").text();
        assert!(
            seen.starts_with(&format!("203.0.113.7 {} ", front.address().ip())),
            "{received} {sent}: {seen}"
        );
        drop(client);
        nginx
            .process()
            .wait_log("the client", WAIT_TIMEOUT, |log| log.find(&format!("client {seen}\n")));
        wait_until("the access log", || {
            std::fs::read_to_string(&log).is_ok_and(|log| log.contains("203.0.113.7"))
        });
        assert_eq!(
            peer.failures("proxy_headers_malformed") + peer.failures("proxy_headers_missing"),
            0
        );
    }
}

#[test]
#[ignore = "system: needs haproxy"]
fn haproxy_gets_the_client_and_the_server_name() {
    let seen = "%[src] %[fc_pp_authority]";
    let lines =
        format!("mode http\nlog-format \"{seen}\"\nhttp-request return content-type text/plain lf-string \"{seen}\"");
    let mut node = start_haproxy(&format!("accept-proxy\n{lines}"));
    let (authority, folder) = (Authority::new(), tempfile::tempdir().unwrap());
    let pool = |name: &str| {
        Pool::new(name)
            .checked_fast()
            .line("proxy_protocol = \"v2\"")
            .nodes([node.address()])
    };
    let settings = Settings::default()
        .serve("http", pool("plain"))
        .listener_line(FROM_LOOPBACK);
    let settings = settings.serve("http", pool("tls").line("http2 = true"));
    let peer = Peer::start(&settings.over_tls(&authority.issue_in_one(folder.path(), &["shop.test"])));
    wait_until_all_nodes_are_up(&peer);
    let mut client = connect_with(peer.listener("plain"), &v2(b"\x02\0\x09blog.test"));
    assert_eq!(client.get("/").text(), "203.0.113.7 blog.test");
    let client = Http2::connect_tls(peer.listener("tls"), &authority.client("shop.test"));
    assert_eq!(client.get("/").unwrap().text(), "127.0.0.1 shop.test");
    node.process()
        .wait_log("the client", WAIT_TIMEOUT, |log| log.find("203.0.113.7 blog.test"));
}

#[test]
#[ignore = "system: needs mariadbd"]
fn mariadb_logs_the_client() {
    let arguments = [
        "--skip-name-resolve",
        "--proxy-protocol-networks=127.0.0.0/8",
        "--general-log",
        "--log-output=TABLE",
    ];
    let server = MariaDb::start_with(&arguments);
    server.query("CREATE USER root@'203.0.113.7', evenkeel@'127.0.0.1'");
    let pool = Pool::new("db")
        .checked("{ type = \"mysql\" }")
        .line("proxy_protocol = \"v2\"")
        .nodes([server.address()]);
    let peer = Peer::start(&Settings::default().serve("tcp", pool).listener_line(FROM_LOOPBACK));
    wait_until_all_nodes_are_up(&peer);
    let front = start_front(peer.listener("db"), "send-proxy");
    assert_eq!(server.query_at(front.address(), "SELECT USER()"), "root@203.0.113.7");
    let log = server.query("SELECT argument FROM mysql.general_log WHERE command_type = 'Connect'");
    assert!(log.contains("root@203.0.113.7"), "{log}");
}

#[test]
#[ignore = "system: needs nginx"]
fn clients_share_no_connection_to_a_node() {
    let nginx = start_nginx();
    let settings = Settings::one("web", "http", [nginx.address()]).pool_line("proxy_protocol = \"v1\"");
    let peer = Peer::start(&settings.listener_line("trusted_proxies = [\"127.0.0.1\"]"));
    // One connection of a proxy carries the requests of two clients.
    let mut proxy = RawClient::connect(peer.listener("web"));
    let mut seen = BTreeSet::new();
    for client in ["203.0.113.7", "203.0.113.8"].repeat(3) {
        let request = format!("GET / HTTP/1.1\r\nHost: test\r\nX-Forwarded-For: {client}\r\n\r\n");
        let text = proxy.request(request).unwrap().text();
        assert!(text.starts_with(client), "{client}: {text}");
        seen.insert(text);
    }
    assert_eq!(seen.len(), 2, "each client keeps its connection: {seen:?}");
    drop(proxy);
    let status = || connect_with(nginx.address(), V1).get("/status").text();
    wait_until("the connections to end with their client", || {
        status().starts_with("Active connections: 1 ")
    });
}

#[test]
fn the_header_decides_who_the_client_is_and_whether_it_is_trusted() {
    let node = TestNode::start("a");
    let peer = Peer::start(&Settings::one("web", "http", [node.address()]).listener_line(FROM_LOOPBACK));
    for (header, expected) in [
        (V1.to_vec(), "203.0.113.7"),
        (v2(b"\xea\0\x03abc\x04\0\x02\0\0"), "203.0.113.7"),
        (b"PROXY TCP6 2001:db8::7 ::1 5000 443\r\n".to_vec(), "2001:db8::7"),
        (
            b"PROXY TCP4 127.0.0.9 192.0.2.1 5000 443\r\n".to_vec(),
            "198.51.100.1, 127.0.0.9",
        ),
        (b"PROXY UNKNOWN\r\n".to_vec(), "198.51.100.1, 127.0.0.1"),
        ([V2_SIGNATURE, &[0x20, 0, 0, 0]].concat(), "198.51.100.1, 127.0.0.1"),
    ] {
        for split in 0..header.len() {
            let mut client = connect_with(peer.listener("web"), &header[..split]);
            pause(Duration::from_millis(2));
            client
                .send([&header[split..], FORGED_REQUEST.as_bytes()].concat())
                .unwrap();
            assert_eq!(client.read_response("GET").unwrap().status, 200);
            let request = node.seen().requests.pop_back().unwrap();
            assert_eq!(
                request.field("x-forwarded-for"),
                Some(expected),
                "{header:?} split at {split}"
            );
            assert_eq!(
                request.field("forwarded").unwrap().contains("198.51.100.1"),
                expected.contains(',')
            );
            node.forget();
        }
    }
}

#[test]
fn routes_and_limits_see_the_client_in_the_header() {
    let node = TestNode::start("a");
    let settings = Settings::one("web", "http", [node.address()]).listener_line(FROM_LOOPBACK);
    let routes = r#"
        [[route]]
        name = "block"
        when.client = "203.0.113.8"
        then.refuse = 403

        [[route]]
        name = "limit"
        then.rate_limit = { rate = "1/h", burst = 1 }
        "#;
    let peer = Peer::start_file(
        &(settings.listener_line("max_connections_per_client = 1").evenkeel_toml() + routes),
        &[],
    );
    let connect = |last: u8| {
        connect_with(
            peer.listener("web"),
            format!("PROXY TCP4 203.0.113.{last} 192.0.2.1 5000 443\r\n").as_bytes(),
        )
    };
    let mut clients = [7, 8, 9].map(connect);
    let statuses = clients
        .each_mut()
        .map(|client| [client.get("/").status, client.get("/").status]);
    assert_eq!(statuses, [[200, 429], [403, 403], [200, 429]]);
    assert!(is_closed(&mut connect(7)), "the client has a connection already");
    for (arguments, expected) in [
        (
            "--from 203.0.113.8 --proxy 127.0.0.1",
            "Route block rejects the request with 403",
        ),
        (
            "--from 203.0.113.8 --proxy 10.0.0.1",
            "closes the connection: the sender is not in trusted_proxies",
        ),
        (
            "--from 127.0.0.1",
            "closes the connection: the sender is in trusted_proxies, but sends no PROXY header",
        ),
    ] {
        let text = peer.explain(&format!("http://test/ {arguments}"));
        assert!(text.contains(expected), "{arguments}: {text}");
    }
}

#[test]
fn connections_with_a_wrong_header_are_closed_and_counted() {
    let node = TestNode::start("a");
    let settings = Settings::one("trusting", "http", [node.address()]).listener_line(FROM_LOOPBACK);
    let settings = settings.listener_line("head_timeout = \"2s\"");
    let settings = settings.serve("http", Pool::new("web").unchecked().nodes([node.address()]));
    let settings = settings.listener_line(FROM_ELSEWHERE);
    let settings = settings.serve("tcp", Pool::new("relay").unchecked().nodes([node.address()]));
    let peer = Peer::start(&settings.listener_line(FROM_ELSEWHERE));
    let request = FORGED_REQUEST.as_bytes();
    for (listener, first, second, reason) in [
        ("trusting", request, &[][..], "missing"),
        ("trusting", b"", b"", "missing"),
        ("trusting", &V1[..20], b"", "malformed"),
        ("trusting", b"PROXY TCP4 203.0.113.7\r\n", request, "malformed"),
        ("trusting", b"PROXY UNKNOWN ", &[b'x'; 100], "malformed"),
        ("trusting", &v2(&[0; 9_000]), request, "malformed"),
        ("trusting", &v2(b"\x02\0\x09a"), request, "malformed"),
        ("web", V1, request, "untrusted"),
        ("web", &v2(b""), request, "untrusted"),
        ("relay", V1, request, "untrusted"),
        ("relay", &V1[..1], &V1[1..], "untrusted"),
        ("relay", &v2(b"")[..2], &v2(b"")[2..], "untrusted"),
    ] {
        let counter = format!("proxy_headers_{reason}");
        let before = peer.failures(&counter);
        let mut client = RawClient::connect(peer.listener(listener));
        for bytes in [first, second] {
            // The peer may have closed the connection.
            let _ = client.send(bytes);
            pause(Duration::from_millis(20));
        }
        assert!(is_closed(&mut client), "{listener} {first:?}");
        assert_eq!(peer.failures(&counter), before + 1, "{listener} {first:?}");
    }
    let seen = node.seen();
    assert_eq!(
        (seen.requests_total, seen.faults.len()),
        (0, 0),
        "nothing reaches the node: {seen:?}"
    );
    for listener in ["web", "relay"] {
        let mut client = connect_with(peer.listener(listener), b"P");
        pause(Duration::from_millis(20));
        client
            .send("OST / HTTP/1.1\r\nHost: test\r\nContent-Length: 0\r\n\r\n")
            .unwrap();
        assert_eq!(
            client.read_response("POST").unwrap().status,
            200,
            "other senders are clients"
        );
    }
}

#[test]
fn a_server_that_begins_does_not_wait_for_a_sender_without_a_header() {
    let node = tcp_server::start(|mut stream| io::Write::write_all(&mut stream, b"220 ready\r\n"));
    let peer = Peer::start(&Settings::one("mail", "tcp", [node]).listener_line(FROM_ELSEWHERE));
    assert_eq!(
        RawClient::connect(peer.listener("mail")).read_to_end().unwrap(),
        b"220 ready\r\n"
    );
}
