//! Malformed and hostile API requests get an error with a reason, and change nothing.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use cluster_tests::peer::Peer;
use cluster_tests::raw::RawClient;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::{WAIT_TIMEOUT, pause, wait_until};

/// Sends these bytes and returns the status and the error code of the response.
fn send_bytes(peer: &Peer, bytes: &[u8]) -> (u16, String) {
    let mut stream = TcpStream::connect(peer.api()).expect("the API listens");
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("the timeout is set");
    // The API may reject the request and close the connection before it has read everything.
    let _ = stream.write_all(bytes);
    let mut response = Vec::new();
    let _ = stream.read_to_end(&mut response);
    let response = String::from_utf8_lossy(&response);
    let status = response
        .split(' ')
        .nth(1)
        .and_then(|status| status.parse().ok())
        .unwrap_or(0);
    (
        status,
        response
            .split("\"code\":\"")
            .nth(1)
            .and_then(|rest| rest.split('"').next())
            .unwrap_or_default()
            .to_owned(),
    )
}

fn put(path: &str, length: usize, body: &[u8]) -> Vec<u8> {
    let head =
        format!("PUT {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n");
    [head.as_bytes(), body].concat()
}

fn get(target: &str) -> Vec<u8> {
    format!("GET {target} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").into_bytes()
}

#[test]
fn malformed_requests_get_an_error_code_and_change_nothing() {
    let peer = Peer::start(&Settings::default().serve("http", Pool::new("web").unchecked().node("127.0.0.1:1", &[])));
    wait_until("the first catalog to be committed", || {
        peer.json("/api/v1/catalog")["revision"].is_u64()
    });
    let before = peer.json("/api/v1/catalog")["etag"].clone();
    let catalog = |body: &str| put("/api/v1/catalog", body.len(), body.as_bytes());
    let deep = format!("{{\"desired\":{}1{}}}", "[".repeat(100_000), "]".repeat(100_000));
    for (name, bytes, status) in [
        ("100 MiB", put("/api/v1/catalog", 100 << 20, &vec![b' '; 16 << 20]), 413),
        ("deep nesting", catalog(&deep), 422),
        ("a key twice", catalog("{\"desired\":{\"pool\":[],\"pool\":[]}}"), 422),
        (
            "NUL in a name",
            catalog("{\"desired\":{\"pool\":[{\"name\":\"a\\u0000b\"}]}}"),
            422,
        ),
        ("NUL in the body", catalog("{\"desired\":\u{0}{}}"), 422),
        ("a body that is cut", catalog("{\"desired\":{\"pool\":["), 422),
        ("no JSON", catalog("pool=web"), 422),
        ("traversal", get("/api/v1/nodes/..%2f..%2fetc%2fpasswd"), 404),
        ("traversal in plain", get("/api/v1/../../etc/passwd"), 404),
        ("CRLF in a name", get("/api/v1/nodes/web-1%0d%0aSet-Cookie:%20a=b"), 404),
        ("CRLF in a query", get("/api/v1/nodes?pool=%0d%0aX:%20y"), 404),
        ("NUL in a path", get("/api/v1/nodes/%00"), 404),
        (
            "two hosts",
            b"GET /api/v1/nodes HTTP/1.1\r\nHost: localhost\r\nHost: a\r\nConnection: close\r\n\r\n".to_vec(),
            400,
        ),
        (
            "another host",
            b"GET /api/v1/nodes HTTP/1.1\r\nHost: evil.example\r\nConnection: close\r\n\r\n".to_vec(),
            403,
        ),
        (
            "another host that begins like this one",
            b"GET /api/v1/nodes HTTP/1.1\r\nHost: localhost:8080.evil.example\r\nConnection: close\r\n\r\n".to_vec(),
            403,
        ),
    ] {
        let (got, code) = send_bytes(&peer, &bytes);
        assert_eq!(got, status, "{name}: {code}");
        assert!(!code.is_empty(), "{name}: the response has no error code");
    }
    assert_eq!(peer.json("/api/v1/catalog")["etag"], before);
}

#[test]
fn a_body_that_stops_gets_408_and_a_slow_one_is_accepted() {
    let settings = Settings::one("web", "http", []).evenkeel_toml();
    let peer = Peer::start_file(&format!("{settings}[catalog]\nfollow_file = false\n"), &[]);
    wait_until("the first catalog to be committed", || {
        peer.json("/api/v1/catalog")["revision"].is_u64()
    });
    let send_head = |length: usize| {
        let mut client = RawClient::connect(peer.api());
        client.set_timeout(2 * WAIT_TIMEOUT);
        let head = format!("POST /api/v1/pools HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n");
        client.send(head).expect("the head is sent");
        client
    };
    let mut stopped = send_head(300);
    stopped.send("{\"name\":\"never").expect("a part of the body is sent");
    // All bytes together take longer than the time that a client may be silent.
    let body = "{\"name\":\"slow\"}";
    let mut slow = send_head(body.len());
    for byte in body.bytes() {
        slow.send([byte]).expect("a byte is sent");
        pause(Duration::from_millis(800));
    }
    assert_eq!(slow.read_response("POST").map(|response| response.status), Ok(201));
    let response = stopped.read_response("POST").expect("a response");
    assert_eq!(response.status, 408);
    assert!(response.text().contains("\"body_timeout\""), "{}", response.text());
}

#[test]
fn a_client_that_sends_all_before_it_reads_still_gets_413() {
    let peer = Peer::start(&Settings::one("web", "http", []));
    let mut client = RawClient::connect(peer.api());
    client
        .send(put("/api/v1/catalog", 24 << 20, &vec![b' '; 24 << 20]))
        .expect("the whole body is sent");
    assert_eq!(client.read_response("PUT").map(|response| response.status), Ok(413));
}
