//! Tests of uploads: slow uploads, empty ones, and responses that arrive before the upload ends.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::thread;
use std::time::Duration;

use cluster_tests::certificates::Authority;
use cluster_tests::frames::{DATA, END_HEADERS, END_STREAM, Frame, Frames, HEADERS, PING, fields};
use cluster_tests::http2::{self, Http2};
use cluster_tests::node::{Behavior, BodyRead, TestNode, Then};
use cluster_tests::pattern::Pattern;
use cluster_tests::peer::Peer;
use cluster_tests::process::Spawn;
use cluster_tests::raw::{End, RawClient};
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::{WAIT_TIMEOUT, pause, wait_until};
use cluster_tests::{need, ports, tcp_server};
use http::Request;
use rustix::process::Signal;

#[test]
fn an_http_2_upload_is_read_to_its_end_after_an_early_response() {
    let node = TestNode::start("a");
    let rejection = "HTTP/1.1 413 Content Too Large\r\nContent-Length: 5\r\n\r\nlarge";
    node.set_behavior(
        "/limited",
        Behavior {
            body_read: BodyRead::Last,
            ..Behavior::raw(rejection, Then::Keep)
        },
    );
    let body = Pattern::shared().body(700_000);
    for (nodes, status) in [(vec![node.address()], 413), (vec![], 503)] {
        let peer = Peer::start(&Settings::one("web", "http", nodes).pool_line("buffer = 0"));
        let client = Http2::connect(peer.listener("web"));
        for length in [None, Some("700000")] {
            let mut request = Request::post("http://test/limited");
            if let Some(length) = length {
                request = request.header("content-length", length);
            }
            let (response, mut stream) = client.begin(request.body(()).unwrap());
            client.run(async {
                assert_eq!(http2::whole(response.await.unwrap()).await.unwrap().status, status);
                // Some clients read the response only after they have sent everything.
                http2::send_all(&mut stream, &body, true).await.unwrap();
            });
        }
        assert!(client.ended().is_none(), "one connection serves all uploads");
    }
}

#[test]
fn an_http_2_client_may_send_256_kib_without_waiting_for_the_peer() {
    let node = TestNode::start("a");
    let peer = Peer::start(&Settings::one("web", "http", [node.address()]));
    let client = Http2::connect(peer.listener("web"));
    assert_eq!(
        client.get("/").unwrap().status,
        200,
        "the client knows the settings of the peer now"
    );
    let (_response, mut stream) = client.begin(http2::request("POST", "/echo"));
    stream.reserve_capacity(1024 * 1024);
    let window = client.run(std::future::poll_fn(|cx| stream.poll_capacity(cx)));
    assert_eq!(window.unwrap().unwrap(), 256 * 1024);
}

/// Starts a node that reads only the head of each request, and closes the connection after its response.
fn start_node_that_reads_no_body(response: &'static str) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("an address");
    thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.expect("a connection");
            let (mut head, mut byte) = (Vec::new(), [0]);
            while !head.ends_with(b"\r\n\r\n") && stream.read_exact(&mut byte).is_ok() {
                head.push(byte[0]);
            }
            // The kernel resets the connection, because the body has arrived in the meantime and was not read.
            pause(Duration::from_millis(50));
            let _ = stream.write_all(response.as_bytes());
        }
    });
    address
}

#[test]
fn a_response_without_a_length_is_complete_if_its_node_did_not_read_the_request() {
    let node = start_node_that_reads_no_body("HTTP/1.1 413 Content Too Large\r\n\r\nlarge");
    let peer = Peer::start(&Settings::one("web", "http", [node]));
    let http_2 = Http2::connect(peer.listener("web"));
    for length in [10_000, 3_000_000, 10_000, 3_000_000] {
        let body = Pattern::shared().body(length);
        let response = http_2.post("/", &body).unwrap();
        assert_eq!(
            (response.status, response.text().as_str()),
            (413, "large"),
            "HTTP/2 with {length} bytes"
        );
    }
    let mut client = RawClient::connect(peer.listener("web"));
    let head = "POST / HTTP/1.1\r\nHost: test\r\nContent-Length: 10000\r\n\r\n";
    let response = client
        .request([head.as_bytes(), &Pattern::shared().body(10_000)].concat())
        .unwrap();
    assert_eq!((response.status, response.text().as_str()), (413, "large"), "HTTP/1.1");
}

#[test]
fn an_early_response_over_tls_is_forwarded_although_its_node_resets_the_connection() {
    let (authority, folder) = (Authority::new(), tempfile::tempdir().expect("a folder"));
    let node = TestNode::start_tls("a", &authority.server(&["db.test"]));
    // When the node responds, the peer waits for it to read more of the request.
    node.set_behavior(
        "*",
        Behavior {
            body_read: BodyRead::Never,
            delay_ms: 200,
            ..Behavior::status(413)
        },
    );
    let settings = Settings::one("web", "http", [node.address()])
        .pool_line("tls = \"inner\"")
        .evenkeel_toml();
    let ca = authority.write(folder.path());
    let profile = format!(
        r#"
        [[tls]]
        name = "inner"
        ca_file = {ca:?}
        server_name = "db.test"
        "#
    );
    let peer = Peer::start_file(&format!("{settings}{profile}"), &[]);
    let client = Http2::connect(peer.listener("web"));
    let body = Pattern::shared().body(16_000_000);
    for _ in 0..10 {
        assert_eq!(client.post("/", &body).unwrap().status, 413);
    }
}

#[test]
fn http_2_requests_without_a_body_reach_the_node_with_a_correct_length() {
    let node = TestNode::start("a");
    let peer = Peer::start(&Settings::one("web", "http", [node.address()]));
    let client = Http2::connect(peer.listener("web"));
    let mut frames = Frames::connect(peer.listener("web"));
    for (stream, method, length) in [(1, "PUT", Some("0")), (3, "PATCH", Some("0")), (5, "DELETE", None)] {
        let lengths = || {
            let seen = node.seen().requests.pop_back().expect("a request");
            assert_eq!(seen.line, format!("{method} /orders HTTP/1.1"));
            ["content-length", "transfer-encoding"].map(|name| seen.field(name).map(str::to_owned))
        };
        let expected = [length.map(str::to_owned), None];
        client
            .run(http2::send_request(
                client.sender(),
                http2::request(method, "/orders"),
                &[],
            ))
            .unwrap();
        assert_eq!(lengths(), expected, "{method} with END_STREAM on HEADERS");
        node.forget();
        let head = fields(&[
            (":method", method),
            (":scheme", "http"),
            (":path", "/orders"),
            (":authority", "x.test"),
        ]);
        let end = Frame::new(DATA, END_STREAM, stream, []);
        assert!(frames.send(&[Frame::new(HEADERS, END_HEADERS, stream, head), end]));
        frames
            .find(|frame| frame.kind == HEADERS && frame.stream == stream)
            .expect("a response");
        assert_eq!(lengths(), expected, "{method} with END_STREAM on an empty DATA frame");
    }
}

/// Starts an upload of 20 bytes by sending only its head.
fn begin_upload(peer: &Peer, listener: &str) -> RawClient {
    let mut client = RawClient::connect(peer.listener(listener));
    client
        .send("POST /digest HTTP/1.1\r\nHost: test\r\nContent-Length: 20\r\n\r\n")
        .expect("the peer reads the head");
    client
}

/// Sends the body at 10 bytes a second until the response arrives, and returns its status.
fn finish_slowly(client: &mut RawClient) -> u16 {
    for _ in 0..20 {
        if client.state() != End::Open || client.send("x").is_err() {
            break;
        }
        pause(Duration::from_millis(100));
    }
    client.read_response("POST").expect("a response").status
}

#[test]
fn a_slow_upload_gets_408_only_near_the_connection_limit_or_below_a_set_rate() {
    const CONNECTIONS_HELD: usize = 3;
    let node = TestNode::start("a");
    let settings = [
        ("plenty", ""),
        ("scarce", "max_connections = 5"),
        ("strict", "body_rate_min = 1000"),
    ]
    .into_iter()
    .fold(Settings::default(), |settings, (name, line)| {
        let settings = settings.serve("http", Pool::new(name).unchecked().nodes([node.address()]));
        settings
            .listener_line("body_rate_grace = \"200ms\"")
            .listener_line(line)
    });
    let peer = Peer::start(&settings);
    let _held: Vec<RawClient> = (0..CONNECTIONS_HELD)
        .map(|_| RawClient::connect(peer.listener("scarce")))
        .collect();
    wait_until("the connections to be open", || {
        peer.json("/api/health/detailed")["listeners"][1]["counts"]["connections_open"] == CONNECTIONS_HELD
    });
    for (listener, status) in [("plenty", 200), ("scarce", 408), ("strict", 408)] {
        assert_eq!(finish_slowly(&mut begin_upload(&peer, listener)), status, "{listener}");
    }
    wait_until("both timeouts to be counted", || {
        peer.json("/api/health/detailed")["counts"]["timeouts_body_rate"] == 2
    });
}

#[test]
fn a_slow_upload_succeeds_while_its_node_responds_to_nothing_else() {
    let node = TestNode::start("a");
    // The only worker of an application reads the upload, so the health check waits too.
    node.set_behavior("*", Behavior::freeze());
    node.set_behavior("/digest", Behavior::of_target("/digest"));
    let pool = Pool::new("web").unchecked().line("buffer = 0").nodes([node.address()]);
    let settings = Settings::default().serve("http", pool);
    let peer = Peer::start(&settings.listener_line("body_rate_grace = \"200ms\""));
    let mut slow = begin_upload(&peer, "web");
    let mut next = RawClient::connect(peer.listener("web"));
    next.send("GET /freeze HTTP/1.1\r\nHost: test\r\n\r\n")
        .expect("the peer reads the request");
    wait_until("the node to be suspected", || {
        peer.json("/api/health/detailed")
            .to_string()
            .contains("does not respond")
    });
    assert_eq!(finish_slowly(&mut slow), 200);
}

#[test]
fn a_slow_upload_gets_408_while_another_request_is_queued() {
    let node = TestNode::start("a");
    let pool = Pool::new("web")
        .unchecked()
        .line("queue_timeout = \"30s\"")
        .line("buffer = 0");
    let pool = pool.node(&node.address().to_string(), &["max_connections = 1"]);
    let settings = Settings::default()
        .serve("http", pool)
        .listener_line("body_rate_grace = \"200ms\"");
    let peer = Peer::start(&settings);
    let mut slow = begin_upload(&peer, "web");
    wait_until("the upload at the node", || node.seen().in_flight == 1);
    let mut next = RawClient::connect(peer.listener("web"));
    next.send("GET / HTTP/1.1\r\nHost: test\r\n\r\n")
        .expect("the peer reads the request");
    wait_until("the request to be queued", || {
        peer.json("/api/health/detailed")["pools"][0]["waiting"] == 1
    });
    assert_eq!(finish_slowly(&mut slow), 408);
    assert_eq!(next.read_response("GET").map(|response| response.status), Ok(200));
}

#[test]
fn a_body_over_the_limit_of_its_pool_or_route_gets_413() {
    let node = TestNode::start("a");
    let settings = Settings::one("web", "http", [node.address()])
        .pool_line("max_body = \"100KB\"")
        .evenkeel_toml();
    let routes = r#"
        [[route]]
        name = "photos"
        when = { path = "/digest/*" }
        then = { max_body = "1MB" }
        "#;
    let peer = Peer::start_file(&format!("{settings}{routes}"), &[]);
    let http_2 = Http2::connect(peer.listener("web"));
    for (path, size, status) in [
        ("/digest", 100_000, 200),
        ("/digest", 100_001, 413),
        ("/digest/large", 1_000_000, 200),
        ("/digest/large", 1_000_001, 413),
    ] {
        let body = Pattern::shared().body(size);
        for has_length in [true, false] {
            node.forget();
            let framing = if has_length {
                format!("Content-Length: {size}")
            } else {
                "Transfer-Encoding: chunked".into()
            };
            let mut request = format!("POST {path} HTTP/1.1\r\nHost: test\r\n{framing}\r\n\r\n").into_bytes();
            if has_length {
                request.extend_from_slice(&body);
            } else {
                for chunk in body.chunks(10_000) {
                    request.extend_from_slice(format!("{:x}\r\n", chunk.len()).as_bytes());
                    request.extend_from_slice(chunk);
                    request.extend_from_slice(b"\r\n");
                }
                request.extend_from_slice(b"0\r\n\r\n");
            }
            let found = RawClient::connect(peer.listener("web"))
                .request(request)
                .expect("a response")
                .status;
            assert_eq!(found, status, "{path} with {size} bytes, has_length: {has_length}");
            let mut request = Request::post(format!("http://test{path}"));
            if has_length {
                request = request.header("content-length", size);
            }
            let (response, mut stream) = http_2.begin(request.body(()).unwrap());
            let found = http_2.run(async {
                let _ = http2::send_all(&mut stream, &body, true).await;
                response.await.expect("a response").status().as_u16()
            });
            assert_eq!(
                found, status,
                "HTTP/2: {path} with {size} bytes, has_length: {has_length}"
            );
            // A node may get the beginning of a body without a length, if that arrives slowly.
            let requests = node
                .seen()
                .requests
                .iter()
                .filter(|seen| has_length || seen.whole)
                .count();
            assert_eq!(requests > 0, status == 200, "requests at the node");
        }
    }
}

/// Two uploads are in progress, and the only node has room for one request.
#[test]
fn slow_uploads_keep_nobody_else_from_their_node() {
    let node = TestNode::start("a");
    let pool = Pool::new("web")
        .unchecked()
        .node(&node.address().to_string(), &["max_connections = 1"]);
    let peer = Peer::start(&Settings::default().serve("http", pool));
    let mut slow = [begin_upload(&peer, "web"), RawClient::connect(peer.listener("web"))];
    slow[1]
        .send("POST /digest HTTP/1.1\r\nHost: test\r\nExpect: 100-continue\r\nContent-Length: 20\r\n\r\n")
        .unwrap();
    assert_eq!(slow[1].head().expect("an interim response").status(), Ok(100));
    for client in &mut slow {
        client.send("0123456789").expect("the peer reads the first half");
    }
    assert_eq!(RawClient::connect(peer.listener("web")).get("/").status, 200);
    assert_eq!(node.seen().requests.len(), 1, "requests at the node");
    for client in &mut slow {
        client.send("0123456789").expect("the peer reads the second half");
        let response = client.read_response("POST").expect("a response");
        assert_eq!(response.status, 200);
        assert!(response.text().starts_with("20 "), "{}", response.text());
    }
}

/// Uploads 700 and then 800 bytes in chunks, with a pause between them, and returns the text of the response.
fn upload_in_chunks(listener: SocketAddr, expects_continue: bool) -> String {
    let mut client = RawClient::connect(listener);
    let expect = if expects_continue {
        "Expect: 100-continue\r\n"
    } else {
        ""
    };
    client
        .send(format!(
            "POST / HTTP/1.1\r\nHost: test\r\nTransfer-Encoding: chunked\r\n{expect}\r\n"
        ))
        .expect("open");
    if expects_continue {
        assert_eq!(client.head().expect("an interim response").status(), Ok(100));
    }
    client
        .send(format!("2bc\r\n{}\r\n", "x".repeat(700)))
        .expect("the peer reads the first chunk");
    pause(Duration::from_millis(300));
    client
        .send(format!("320\r\n{}\r\n0\r\n\r\n", "y".repeat(800)))
        .expect("the peer reads the second chunk");
    client.read_response("POST").expect("a response").text()
}

#[test]
#[ignore = "system: needs gunicorn"]
fn django_gets_a_slow_body_without_a_length() {
    let gunicorn = need::program("gunicorn");
    let (address, apps) = (ports::free(), concat!(env!("CARGO_MANIFEST_DIR"), "/apps"));
    let arguments = [
        "--pythonpath",
        apps,
        "--bind",
        &address.to_string(),
        "--preload",
        "django_app",
    ];
    let spawn = Spawn::new("gunicorn", &gunicorn, Signal::TERM)
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .args(arguments);
    let mut django = spawn.start(tempfile::tempdir().expect("a folder"));
    django.wait_log("a worker", WAIT_TIMEOUT, |log| {
        log.contains("Booting worker").then_some(())
    });
    let peer = Peer::start(&Settings::default().serve("http", Pool::new("web").unchecked().nodes([address])));
    for expects_continue in [false, true] {
        assert_eq!(
            upload_in_chunks(peer.listener("web"), expects_continue),
            "1500",
            "Expect: {expects_continue}"
        );
    }
    let client = Http2::connect(peer.listener("web"));
    let (response, mut stream) = client.begin(http2::request("POST", "/"));
    client.run(http2::send_all(&mut stream, &[1; 30], false)).unwrap();
    pause(Duration::from_millis(300));
    client.run(http2::send_all(&mut stream, &[2; 12], true)).unwrap();
    assert_eq!(
        client
            .run(async { http2::whole(response.await?).await })
            .unwrap()
            .text(),
        "42",
        "over HTTP/2"
    );
}

#[test]
fn a_body_that_exceeds_buffer_wait_goes_in_chunks_and_is_counted() {
    let node = TestNode::start("a");
    let pools = [
        ("fits", "buffer = 1500"),
        ("large", "buffer = 600"),
        ("late", "buffer_wait = \"10ms\""),
    ];
    let peer = Peer::start(&pools.into_iter().fold(Settings::default(), |settings, (name, line)| {
        settings.serve("http", Pool::new(name).unchecked().line(line).nodes([node.address()]))
    }));
    for (name, length, count) in [("fits", Some("1500"), 0), ("large", Some("1500"), 0), ("late", None, 1)] {
        upload_in_chunks(peer.listener(name), true);
        let seen = node.seen().requests.pop_back().expect("a request");
        assert_eq!(
            (seen.field("content-length"), seen.body_bytes),
            (length, 1_500),
            "{name}"
        );
        let line = format!("evenkeel_listener_requests_chunked_total{{listener=\"{name}\"}} {count}");
        assert!(peer.get("/metrics").text().contains(&line), "{line}");
    }
}

#[test]
fn bodies_that_exceed_the_memory_for_buffers_together_all_get_their_length() {
    const MIB: usize = 1024 * 1024;
    let node = TestNode::start("a");
    let pool = Pool::new("web")
        .unchecked()
        .line("buffer = '30MB'")
        .line("buffer_wait = '5m'");
    let peer = Peer::start(&Settings::default().serve("http", pool.nodes([node.address()])));
    let (listener, chunk) = (peer.listener("web"), format!("{MIB:x}\r\n{}\r\n", "x".repeat(MIB)));
    let send_half = |client: &mut RawClient| (0..10).for_each(|_| client.send(&chunk).unwrap());
    // The first halves fit, and leave no room for any second half.
    let clients = [(); 6].map(|()| {
        let mut client = RawClient::connect(listener);
        client
            .send("POST / HTTP/1.1\r\nHost: test\r\nTransfer-Encoding: chunked\r\n\r\n")
            .unwrap();
        send_half(&mut client);
        client
    });
    thread::scope(|scope| {
        for mut client in clients {
            scope.spawn(move || {
                send_half(&mut client);
                upload_in_chunks(listener, false);
                client.send("0\r\n\r\n").unwrap();
                assert_eq!(client.read_response("POST").unwrap().status, 200);
            });
        }
    });
    let seen = node.seen().requests;
    // The peer probes a node that takes long to respond.
    let uploads = seen.iter().filter(|seen| !seen.line.starts_with("OPTIONS "));
    let mut lengths: Vec<_> = uploads
        .map(|seen| (seen.field("content-length"), seen.body_bytes))
        .collect();
    lengths.sort_unstable();
    assert_eq!(
        lengths,
        [[(Some("1500"), 1_500); 6], [(Some("20971520"), 20_971_520); 6]].concat()
    );
}

#[test]
fn the_peer_asks_for_a_large_body_if_its_node_ignores_expect() {
    let node = tcp_server::start(|mut stream| {
        let mut reader = BufReader::new(stream.try_clone()?);
        reader
            .by_ref()
            .lines()
            .map_while(Result::ok)
            .take_while(|line| !line.is_empty())
            .for_each(drop);
        reader.read_exact(&mut [0; 3_000])?;
        // This one is too late for the client.
        stream.write_all(b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 201 Created\r\nConnection: close\r\n\r\n")
    });
    let peer = Peer::start(
        &Settings::default().serve("http", Pool::new("web").unchecked().line("buffer = 100").nodes([node])),
    );
    let mut client = RawClient::connect(peer.listener("web"));
    client
        .send("PUT / HTTP/1.1\r\nHost: test\r\nExpect: 100-continue\r\nContent-Length: 3000\r\n\r\n")
        .unwrap();
    assert_eq!(client.head().expect("an interim response").status(), Ok(100));
    client.send([7; 3_000]).unwrap();
    let response = client.read_response("PUT").expect("a response");
    assert_eq!((response.status, response.interim), (201, vec![]));
}

#[test]
fn a_frame_follows_the_end_of_an_http_2_upload_that_was_answered_early() {
    let node = TestNode::start("a");
    let peer = Peer::start(&Settings::one("web", "http", [node.address()]).pool_line("buffer = 0"));
    let mut frames = Frames::connect(peer.listener("web"));
    assert!(frames.head(
        1,
        false,
        &[
            (":method", "PUT"),
            (":scheme", "http"),
            (":path", "/early"),
            (":authority", "x")
        ]
    ));
    frames
        .find(|frame| frame.stream == 1 && frame.flags & END_STREAM != 0)
        .expect("a whole response");
    assert!(frames.send(&[Frame::new(DATA, END_STREAM, 1, *b"late")]));
    // curl 7 waits for this frame.
    assert_eq!(frames.find(|_| true).map(|frame| frame.kind), Some(PING));
}
