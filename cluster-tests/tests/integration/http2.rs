//! HTTP/2 between clients and a peer, with HTTP/1.1 nodes behind it.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use cluster_tests::certificates::Authority;
use cluster_tests::http2::{self, Http2};
use cluster_tests::need;
use cluster_tests::node::{Behavior, BodyRead, NodeResponse, TestNode, Then};
use cluster_tests::pattern::{Digest, Pattern};
use cluster_tests::peer::{Peer, write_settings};
use cluster_tests::procfs;
use cluster_tests::raw::RawClient;
use cluster_tests::report;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::{WAIT_TIMEOUT, wait_until};
use evenkeel_core::model::bounds::{H2_STREAM_WINDOW_BYTES_MAX, H2_WINDOW_GROWTH_BYTES_MAX};
use h2::Reason;
use http::Request;
use rustix::process::Signal;
use tempfile::TempDir;

const MIB: u64 = 1024 * 1024;

fn settings_for(nodes: &[&TestNode]) -> Settings {
    Settings::one("web", "http", nodes.iter().map(|node| node.address()))
}

/// Reads a counter of the peer or of its listener.
fn counter(peer: &Peer, kind: &str) -> u64 {
    let health = peer.json("/api/health/detailed");
    let value = health["counts"][kind]
        .as_u64()
        .or_else(|| health["listeners"][0]["counts"][kind].as_u64());
    value.unwrap_or_else(|| panic!("no counter {kind}: {health}"))
}

/// Starts a peer with a TLS listener, and returns the authority that clients have to trust.
fn start_tls_peer(settings: Settings) -> (Peer, Authority, TempDir) {
    let (authority, folder) = (Authority::new(), tempfile::tempdir().expect("a temporary folder"));
    let file = authority.issue_in_one(folder.path(), &["x.test", "127.0.0.1"]);
    (Peer::start(&settings.over_tls(&file)), authority, folder)
}

/// Requests `GET /` with curl, and returns the body, the HTTP version and the status.
fn curl(peer: &Peer, authority: Option<&Path>, arguments: &[&str]) -> String {
    let listener = peer.listener("web");
    let mut curl = Command::new("curl");
    curl.args([
        "--silent",
        "--show-error",
        "--max-time",
        "10",
        "--write-out",
        "%{http_version} %{http_code}",
    ]);
    curl.arg("--resolve")
        .arg(format!("x.test:{}:{}", listener.port(), listener.ip()))
        .args(arguments);
    let scheme = match authority {
        Some(authority) => {
            curl.arg("--cacert").arg(authority);
            "https"
        }
        None => "http",
    };
    let output = curl
        .arg(format!("{scheme}://x.test:{}/", listener.port()))
        .output()
        .expect("curl runs");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

#[test]
#[ignore = "system: needs curl"]
fn http_2_is_used_when_the_client_selects_it_and_the_listener_allows_it() {
    need::program("curl");
    let node = TestNode::start("a");
    let (peer, authority, folder) = start_tls_peer(settings_for(&[&node]));
    let trusted = authority.write(folder.path());
    assert_eq!(
        curl(&peer, Some(&trusted), &[]),
        "a\n2 200",
        "curl offers both versions"
    );
    assert_eq!(curl(&peer, Some(&trusted), &["--http1.1"]), "a\n1.1 200");
    let plain = Peer::start(&settings_for(&[&node]));
    assert_eq!(curl(&plain, None, &["--http2-prior-knowledge"]), "a\n2 200");
    assert_eq!(
        curl(&plain, None, &["--http2"]),
        "a\n1.1 200",
        "upgrades to h2c are ignored"
    );
    assert_eq!(curl(&plain, None, &[]), "a\n1.1 200");
    assert_eq!(
        (
            counter(&peer, "http2_connections_total"),
            counter(&plain, "http2_connections_total")
        ),
        (1, 1)
    );

    let (off, authority, folder) = start_tls_peer(settings_for(&[&node]).listener_line("http2 = false"));
    assert_eq!(curl(&off, Some(&authority.write(folder.path())), &[]), "a\n1.1 200");
    let off = Peer::start(&settings_for(&[&node]).listener_line("http2 = false"));
    let response = RawClient::connect(off.listener("web"))
        .request("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        .unwrap();
    assert_eq!(response.status, 505);
}

#[test]
fn nodes_receive_http_1_requests_with_forwarding_headers() {
    let node = TestNode::start("a");
    let (peer, authority, _folder) = start_tls_peer(settings_for(&[&node]));
    let client = Http2::connect_tls(peer.listener("web"), &authority.client("x.test"));
    let request = Request::get("https://x.test/a?b=c")
        .header("cookie", "a=1")
        .header("cookie", "b=2");
    let response = client
        .run(http2::send_request(client.sender(), request.body(()).unwrap(), &[]))
        .unwrap();
    assert_eq!((response.status, response.text().as_str()), (200, "a\n"));
    assert!(
        response.field("date").is_some() && response.field("connection").is_none(),
        "{response:?}"
    );
    let seen = node.seen().requests.pop_back().expect("a request");
    assert_eq!(seen.line, "GET /a?b=c HTTP/1.1");
    for (name, value) in [
        ("host", "x.test"),
        ("cookie", "a=1; b=2"),
        ("x-forwarded-for", "127.0.0.1"),
        ("x-forwarded-proto", "https"),
        ("x-forwarded-host", "x.test"),
        ("forwarded", "for=127.0.0.1;host=\"x.test\";proto=https"),
    ] {
        assert_eq!(seen.field(name), Some(value), "{name}: {seen:?}");
    }
    assert!(
        seen.field("via").is_some_and(|via| via.starts_with("2.0 evenkeel-")),
        "{seen:?}"
    );
    assert_eq!(
        seen.fields
            .iter()
            .filter(|(name, _)| name.eq_ignore_ascii_case("host"))
            .count(),
        1
    );
}

#[test]
fn one_connection_serves_100_concurrent_streams() {
    let (a, b) = (TestNode::start("a"), TestNode::start("b"));
    let (tls, authority, _folder) = start_tls_peer(settings_for(&[&a, &b]));
    let plain = Peer::start(&settings_for(&[&a, &b]));
    for client in [
        Http2::connect(plain.listener("web")),
        Http2::connect_tls(tls.listener("web"), &authority.client("x.test")),
    ] {
        let body = Pattern::shared().body(300_000);
        let responses: Vec<_> = (0..100_usize)
            .map(|number| {
                let (send, body) = (client.sender(), body[..number * 3_000].to_vec());
                async move {
                    match number % 4 {
                        0 => http2::send_request(send, http2::get(&format!("/bytes/{}", number * 5_000)), &[]).await,
                        1 => http2::send_request(send, http2::get(&format!("/chunked/{}", number * 5_000)), &[]).await,
                        2 => http2::send_request(send, http2::request("POST", "/echo"), &[&body]).await,
                        _ => {
                            http2::send_request(send, http2::request("PUT", "/echo"), &[&body[..7], &body[7..], &[]])
                                .await
                        }
                    }
                }
            })
            .collect();
        let responses = client.run(async {
            let tasks: Vec<_> = responses.into_iter().map(tokio::spawn).collect();
            let mut done = Vec::new();
            for task in tasks {
                done.push(task.await.unwrap());
            }
            done
        });
        for (number, response) in responses.into_iter().enumerate() {
            let response = response.unwrap_or_else(|error| panic!("{number}: {error}"));
            let length = if number % 4 < 2 { number * 5_000 } else { number * 3_000 };
            assert_eq!((response.status, response.body.len()), (200, length), "{number}");
            assert_eq!(Pattern::shared().difference(0, &response.body), None, "{number}");
        }
        assert!(client.ended().is_none(), "the connection stays open");
    }
}

#[test]
fn large_transfers_use_bounded_memory() {
    let node = TestNode::start("a");
    let mut peer = Peer::start(&settings_for(&[&node]));
    let client = Http2::connect(peer.listener("web"));
    client.get("/").unwrap();
    let pid = peer.process().pid();
    let resident_before = procfs::forget_peak(pid);
    client.run(async {
        let (response, _) = client
            .sender()
            .ready()
            .await
            .unwrap()
            .send_request(http2::get(&format!("/bytes/{}", 100 * MIB)), true)
            .unwrap();
        let mut body = response.await.unwrap().into_body();
        let (mut received, mut difference) = (0, None);
        http2::read(&mut body, |part| {
            difference = difference.or_else(|| Pattern::shared().difference(received, part));
            received += part.len() as u64;
        })
        .await
        .unwrap();
        assert_eq!((received, difference), (100 * MIB, None));
    });
    let digest = client.run(async {
        let (response, mut stream) = client
            .sender()
            .ready()
            .await
            .unwrap()
            .send_request(http2::request("POST", "/digest"), false)
            .unwrap();
        let (mut digest, mut sent) = (Digest::default(), 0);
        while sent < 100 * MIB {
            let part = Pattern::shared().at(sent, usize::try_from((MIB / 2).min(100 * MIB - sent)).unwrap());
            digest.update(part);
            sent += part.len() as u64;
            http2::send_all(&mut stream, part, false).await.unwrap();
        }
        stream.send_data(bytes::Bytes::new(), true).unwrap();
        (
            http2::whole(response.await.unwrap()).await.unwrap().text(),
            format!("{sent} {:x}", digest.value()),
        )
    });
    assert_eq!(digest.0.trim_end(), digest.1);
    let growth = procfs::peak_resident_bytes(pid).saturating_sub(resident_before);
    report::line(&format!(
        "100 MiB down and up took {} KiB of memory more",
        growth / 1024
    ));
    // A busy machine has a long round trip, so the window of the upload may grow. Its buffer is copied when it does.
    let window_max = u64::from(H2_STREAM_WINDOW_BYTES_MAX);
    assert!(growth < 16 * MIB + 2 * window_max, "{growth} bytes");
}

#[test]
fn stalled_clients_and_nodes_use_bounded_memory() {
    let node = TestNode::start("a");
    node.set_behavior(
        "/stuck",
        Behavior {
            body_read: BodyRead::Never,
            ..Behavior::freeze()
        },
    );
    // The memory for bodies that are read ahead has a limit of its own. How much of it these uploads would get in
    // their first 50 ms depends on the speed of the machine.
    let mut peer = Peer::start(&settings_for(&[&node]).pool_line("buffer = 0"));
    // The client advertises huge windows and reads nothing.
    let set_large_windows = |builder: &mut h2::client::Builder| {
        builder
            .initial_window_size(1 << 30)
            .initial_connection_window_size(1 << 30)
            .max_concurrent_streams(1_000);
    };
    let (downloader, uploader) = (
        Http2::connect(peer.listener("web")),
        Http2::with(peer.listener("web"), None, set_large_windows),
    );
    uploader.get("/").unwrap();
    downloader.get("/").unwrap();
    let pid = peer.process().pid();
    let resident_before = procfs::forget_peak(pid);
    // With the default window, each download stops after 64 KiB, and the peer stops reading from the node.
    let stalled_downloads: Vec<_> = (0..50)
        .map(|_| {
            downloader.run(async {
                downloader
                    .sender()
                    .ready()
                    .await
                    .unwrap()
                    .send_request(http2::get("/bytes/50000000"), true)
                    .unwrap()
                    .0
                    .await
                    .unwrap()
            })
        })
        .collect();
    let growth = procfs::peak_resident_bytes(pid).saturating_sub(resident_before);
    assert!(growth < 48 * MIB, "{growth} bytes for the downloads");

    let sent = uploader.run(async {
        let mut sent = 0_u64;
        let mut streams = Vec::new();
        for _ in 0..50 {
            let (response, mut stream) = uploader
                .sender()
                .ready()
                .await
                .unwrap()
                .send_request(http2::request("POST", "/stuck"), false)
                .unwrap();
            while let Ok(Ok(())) = tokio::time::timeout(
                Duration::from_millis(50),
                http2::send_all(&mut stream, &[b'x'; 16_384], false),
            )
            .await
            {
                sent += 16_384;
            }
            streams.push((response, stream));
        }
        sent
    });
    let growth = procfs::peak_resident_bytes(pid).saturating_sub(resident_before);
    report::line(&format!(
        "50 stuck downloads and {sent} bytes of stuck uploads took {} KiB more",
        growth / 1024
    ));
    // On a busy machine, the windows grow while the kernel still takes the uploads for the node.
    assert!(growth < 48 * MIB + H2_WINDOW_GROWTH_BYTES_MAX, "{growth} bytes");
    drop(stalled_downloads);
    assert_eq!(downloader.get("/").unwrap().status, 200, "other streams still work");
}

#[test]
fn trailers_are_forwarded_in_both_directions_without_a_buffer() {
    let node = TestNode::start("a");
    let raw = "HTTP/1.1 200 OK\r\nContent-Type: application/grpc\r\nTransfer-Encoding: chunked\r\nTrailer: \
        grpc-status\r\n\r\n5\r\nhello\r\n0\r\ngrpc-status: 0\r\ngrpc-message: fine\r\n\r\n";
    node.set_behavior("/call", Behavior::raw(raw, Then::Keep));
    let peer = Peer::start(&settings_for(&[&node]).pool_line("buffer = 0"));
    let client = Http2::connect(peer.listener("web"));
    let request = Request::post("http://test/call")
        .header("te", "trailers")
        .body(())
        .unwrap();
    let response = client.run(async {
        let (response, mut stream) = client
            .sender()
            .ready()
            .await
            .unwrap()
            .send_request(request, false)
            .unwrap();
        stream.send_data("message".into(), false).unwrap();
        let mut trailers = http::HeaderMap::new();
        trailers.insert("checksum", "1".parse().unwrap());
        stream.send_trailers(trailers).unwrap();
        http2::whole(response.await.unwrap()).await.unwrap()
    });
    let trailers: Vec<_> = response
        .trailers
        .iter()
        .map(|(name, value)| (name.as_str(), value.to_str().unwrap()))
        .collect();
    assert_eq!((response.status, response.text().as_str()), (200, "hello"));
    assert_eq!(trailers, [("grpc-status", "0"), ("grpc-message", "fine")]);
    let seen = node.seen().requests.pop_back().expect("a request");
    assert_eq!((seen.trailers, seen.body_bytes), (vec!["checksum: 1".to_owned()], 7));
    assert_eq!(
        seen.fields
            .iter()
            .find(|(name, _)| name == "TE")
            .map(|(_, value)| value.as_str()),
        Some("trailers")
    );
}

#[test]
#[ignore = "system: needs nghttp"]
fn empty_and_interim_responses_and_expect_continue_are_forwarded() {
    let node = TestNode::start("a");
    node.set_behavior(
        "/hints",
        Behavior {
            interim: vec![103],
            ..Behavior::default()
        },
    );
    let peer = Peer::start(&settings_for(&[&node]));
    let client = Http2::connect(peer.listener("web"));
    let head = client
        .run(http2::send_request(
            client.sender(),
            http2::request("HEAD", "/bytes/5000"),
            &[],
        ))
        .unwrap();
    assert_eq!(
        (head.status, head.field("content-length"), head.body.len()),
        (200, Some("5000"), 0)
    );
    for status in [204, 304, 404] {
        let response = client.get(&format!("/status/{status}")).unwrap();
        assert_eq!((response.status, response.body.len()), (status, 0));
    }
    assert_eq!(client.get("/hints").unwrap().text(), "a\n");
    let request = Request::post("http://test/digest")
        .header("expect", "100-continue")
        .header("content-length", "5");
    let response = client
        .run(http2::send_request(
            client.sender(),
            request.body(()).unwrap(),
            &[b"hello"],
        ))
        .unwrap();
    assert!(response.text().starts_with("5 "), "{response:?}");

    let nghttp = need::program("nghttp");
    let url = |path: &str| format!("http://{}{path}", peer.listener("web"));
    let output = Command::new(&nghttp)
        .args(["--verbose", "--null-out", &url("/hints")])
        .output()
        .expect("nghttp runs");
    let output = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(
        output.contains(":status: 103") && output.contains(":status: 200"),
        "{output}"
    );
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(file.path(), "hello").expect("the file can be written");
    let mut command = Command::new(&nghttp);
    command
        .args(["--verbose", "--expect-continue", "--data"])
        .arg(file.path());
    let output = command.arg(url("/digest")).output().expect("nghttp runs");
    let output = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.contains(":status: 100") && output.contains("5 "), "{output}");
}

#[test]
fn an_early_response_ends_the_upload_without_an_error() {
    let node = TestNode::start("a");
    let peer = Peer::start(&settings_for(&[&node]).pool_line("buffer = 0"));
    let client = Http2::connect(peer.listener("web"));
    let (response, mut stream) = client.begin(http2::request("POST", "/early"));
    client.run(async {
        stream.send_data("some".into(), false).unwrap();
        assert_eq!(http2::whole(response.await.unwrap()).await.unwrap().text(), "a\n");
        let reason = std::future::poll_fn(|cx| stream.poll_reset(cx)).await.unwrap();
        assert_eq!(reason, Reason::NO_ERROR);
    });
    assert_eq!(client.get("/").unwrap().status, 200);
}

#[test]
fn a_truncated_response_resets_only_its_own_stream() {
    let node = TestNode::start("a");
    let counted = "HTTP/1.1 200 OK\r\nContent-Length: 100000\r\n\r\nhalf of it";
    let chunked = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n";
    let open = "HTTP/1.1 200 OK\r\n\r\nhalf of it";
    node.set_behavior("/counted", Behavior::raw(counted, Then::Close));
    node.set_behavior("/chunked", Behavior::raw(chunked, Then::Close));
    node.set_behavior("/open", Behavior::raw(open, Then::Reset));
    let peer = Peer::start(&settings_for(&[&node]));
    let client = Http2::connect(peer.listener("web"));
    let (other_response, other_stream) = client.begin(http2::request("POST", "/echo"));
    for path in ["/counted", "/chunked", "/open"] {
        let error = client.get(path).expect_err(path);
        assert_eq!(
            (error.is_reset(), error.reason()),
            (true, Some(Reason::INTERNAL_ERROR)),
            "{path}: {error}"
        );
    }
    for (path, status) in [("/close", 502), ("/reset", 502)] {
        assert_eq!(
            client.get(path).unwrap().status,
            status,
            "{path}: the node closed before its response"
        );
    }
    drop(other_stream);
    drop(other_response);
    assert_eq!(client.get("/").unwrap().status, 200);
}

#[test]
fn killing_a_node_during_its_response_resets_the_stream() {
    let mut node = cluster_tests::node::NodeProcess::start("a");
    let peer = Peer::start(&Settings::one("web", "http", [node.address()]));
    let client = Http2::connect(peer.listener("web"));
    let error = client.run(async {
        let (response, _) = client
            .sender()
            .ready()
            .await
            .unwrap()
            .send_request(http2::get("/slow/50000000"), true)
            .unwrap();
        let mut body = response.await.unwrap().into_body();
        body.data().await.unwrap().unwrap();
        node.kill();
        http2::read(&mut body, |_| {}).await.unwrap_err()
    });
    assert_eq!(
        (error.is_reset(), error.reason()),
        (true, Some(Reason::INTERNAL_ERROR)),
        "{error}"
    );
}

#[test]
fn canceled_streams_release_their_node_connections() {
    let node = TestNode::start("a");
    node.set_behavior(
        "/stuck",
        Behavior {
            delay_ms: 60_000,
            ..Behavior::default()
        },
    );
    let pool = Pool::new("web")
        .unchecked()
        .node(&node.address().to_string(), &["max_connections = 2"]);
    let peer = Peer::start(&Settings::default().serve("http", pool.line("buffer_wait = '10ms'")));
    let client = Http2::connect(peer.listener("web"));
    let open_streams = |client: &Http2| -> Vec<_> {
        let before = node.seen().requests_total;
        let open = ["/stuck", "/slow/50000000"].map(|path| client.begin(http2::get(path)));
        wait_until("the node to receive both requests", || {
            node.seen().requests_total == before + 2
        });
        open.into()
    };
    for _ in 0..3 {
        for (_, mut stream) in open_streams(&client) {
            stream.send_reset(Reason::CANCEL);
        }
        assert_eq!(client.get("/").unwrap().status, 200, "both connections are free");
    }
    let open = open_streams(&client);
    drop((open, client));
    assert_eq!(
        Http2::connect(peer.listener("web")).get("/").unwrap().status,
        200,
        "a closed client connection frees both"
    );
    wait_until("all canceled streams to be counted", || {
        counter(&peer, "clients_gone") == 8
    });
}

#[test]
fn streams_get_the_same_retries_and_error_responses_as_http_1() {
    let (dead, node) = (cluster_tests::ports::free(), TestNode::start("a"));
    let peer = Peer::start(&Settings::one("web", "http", [dead, node.address()]));
    let client = Http2::connect(peer.listener("web"));
    for _ in 0..20 {
        assert_eq!(client.get("/").unwrap().status, 200);
        assert_eq!(client.post("/echo", b"hello").unwrap().text(), "hello");
    }
    let without_nodes = Peer::start(&Settings::one("web", "http", []));
    let client = Http2::connect(without_nodes.listener("web"));
    let response = client.get("/").unwrap();
    assert_eq!((response.status, response.field("retry-after")), (503, Some("1")));
    assert!(response.text().starts_with("503 Service Unavailable"), "{response:?}");
    let head = client
        .run(http2::send_request(client.sender(), http2::request("HEAD", "/"), &[]))
        .unwrap();
    assert_eq!((head.status, head.body.len()), (503, 0));
    assert_eq!(
        client.post("/", &[b'x'; 300_000]).map(|response| response.status).ok(),
        Some(503)
    );
    let connect = client
        .run(http2::send_request(
            client.sender(),
            Request::connect("x.test:443").body(()).unwrap(),
            &[],
        ))
        .unwrap();
    assert_eq!(connect.status, 405);
}

#[test]
fn a_listener_change_drains_its_connections() {
    let node = TestNode::start("a");
    let settings = settings_for(&[&node]);
    let mut peer = Peer::start(&settings);
    let client = Http2::connect(peer.listener("web"));
    client.get("/").unwrap();
    let slow = client.run(async {
        client
            .sender()
            .ready()
            .await
            .unwrap()
            .send_request(http2::get("/slow/2000000"), true)
            .unwrap()
            .0
            .await
            .unwrap()
    });
    write_settings(
        peer.process().folder(),
        &settings.listener_line("keep_alive_timeout = \"50s\"").evenkeel_toml(),
    );
    peer.process().signal(Signal::HUP);
    // A client cannot open a stream after it received GOAWAY.
    wait_until("the client to receive GOAWAY", || {
        client.run(async { client.sender().ready().await.is_err() })
    });
    assert_eq!(client.run(http2::whole(slow)).unwrap().body.len(), 2_000_000);
    assert_eq!(client.await_end(WAIT_TIMEOUT), Ok(()));
    assert_eq!(Http2::connect(peer.listener("web")).get("/").unwrap().status, 200);
}

#[test]
fn no_stream_fails_when_a_peer_stops() {
    let node = TestNode::start("a");
    let mut peer = Peer::start(&settings_for(&[&node]).peer_line("announce = \"1s\""));
    let address = peer.listener("web");
    // The unread data of one stream must not fill the window of the connection.
    let set_large_window = |builder: &mut h2::client::Builder| {
        builder.initial_connection_window_size(1 << 20);
    };
    let clients: Vec<Http2> = (0..4).map(|_| Http2::with(address, None, set_large_window)).collect();
    let slow: Vec<_> = clients
        .iter()
        .map(|client| {
            let request = http2::get("/slow/6000000");
            client.run(async {
                client
                    .sender()
                    .ready()
                    .await
                    .unwrap()
                    .send_request(request, true)
                    .unwrap()
                    .0
                    .await
                    .unwrap()
            })
        })
        .collect();
    let (mut completed, mut refused) = (0, 0);
    peer.process().signal(Signal::TERM);
    for client in &clients {
        // Each request succeeds until the client receives GOAWAY.
        loop {
            match client.get("/") {
                Ok(response) => assert_eq!(response.status, 200),
                Err(error) => {
                    assert!(
                        error.is_go_away() && error.reason() == Some(Reason::NO_ERROR),
                        "{error}"
                    );
                    refused += 1;
                    break;
                }
            }
            completed += 1;
        }
    }
    for (client, slow) in clients.iter().zip(slow) {
        assert_eq!(client.run(http2::whole(slow)).unwrap().body.len(), 6_000_000);
        assert_eq!(client.await_end(WAIT_TIMEOUT), Ok(()));
    }
    report::line(&format!(
        "{completed} streams completed while the peer stopped, {refused} clients received GOAWAY"
    ));
    assert!(peer.process().wait(WAIT_TIMEOUT).success());
}

#[test]
fn idle_connections_are_closed() {
    let node = TestNode::start("a");
    let settings = settings_for(&[&node])
        .listener_line("keep_alive_timeout = \"1500ms\"")
        .listener_line("head_timeout = \"2s\"");
    let peer = Peer::start(&settings);
    let unused = Http2::connect(peer.listener("web"));
    let mut silent = RawClient::connect(peer.listener("web"));
    silent.send("PRI * HTTP/2.0\r\n\r\n").unwrap();
    let client = Http2::connect(peer.listener("web"));
    assert_eq!(client.get("/").unwrap().status, 200);
    assert_eq!(
        client.get("/delay/2500").unwrap().status,
        200,
        "the keep-alive timeout does not run during a request"
    );
    assert_eq!(client.await_end(WAIT_TIMEOUT), Ok(()));
    assert_eq!(counter(&peer, "timeouts_keep_alive"), 1);
    assert_eq!(unused.await_end(WAIT_TIMEOUT), Ok(()));
    wait_until("two timeouts to be counted", || counter(&peer, "timeouts_head") == 2);
}

#[test]
fn websockets_over_http_2_reach_http_1_nodes() {
    let node = TestNode::start("a");
    node.set_behavior(
        "/wrong",
        Behavior::raw(
            "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: \
        websocket\r\nSec-WebSocket-Accept: no\r\n\r\n",
            Then::Hang,
        ),
    );
    node.set_behavior("/none", NodeResponse::Name);
    let (peer, authority, _folder) = start_tls_peer(settings_for(&[&node]));
    let client = Http2::connect_tls(peer.listener("web"), &authority.client("x.test"));
    client.get("/").unwrap();
    let websocket = |path: &str| {
        let mut request = Request::connect(format!("https://x.test{path}")).header("sec-websocket-version", "13");
        request = request
            .header("sec-websocket-protocol", "chat")
            .extension(h2::ext::Protocol::from_static("websocket"));
        client.begin(request.body(()).unwrap())
    };
    let (response, mut stream) = websocket("/upgrade");
    client.run(async {
        let response = response.await.unwrap();
        assert_eq!(response.status(), 200);
        assert!(
            !response.headers().contains_key("sec-websocket-accept") && !response.headers().contains_key("upgrade")
        );
        let mut body = response.into_body();
        let sent = Pattern::shared().body(300_000);
        let echo = async {
            let mut echoed = Vec::new();
            while echoed.len() < sent.len() {
                let part = body.data().await.unwrap().unwrap();
                body.flow_control().release_capacity(part.len()).unwrap();
                echoed.extend_from_slice(&part);
            }
            echoed
        };
        let (echoed, sent_all) = tokio::join!(echo, http2::send_all(&mut stream, &sent, false));
        sent_all.unwrap();
        assert!(echoed == sent);
        stream.send_data(bytes::Bytes::new(), true).unwrap();
        http2::read(&mut body, |part| assert!(part.is_empty()))
            .await
            .expect("the node closes its side");
    });
    let seen = node.seen().requests.pop_back().expect("a request");
    assert_eq!(seen.line, "GET /upgrade HTTP/1.1");
    for (name, value) in [
        ("upgrade", "websocket"),
        ("connection", "upgrade"),
        ("sec-websocket-version", "13"),
        ("sec-websocket-protocol", "chat"),
    ] {
        assert_eq!(seen.field(name), Some(value), "{seen:?}");
    }
    assert_eq!(seen.field("sec-websocket-key").map(str::len), Some(24));
    for (path, status) in [("/wrong", 502), ("/none", 502), ("/status/404", 404)] {
        let (response, _stream) = websocket(path);
        assert_eq!(client.run(response).unwrap().status().as_u16(), status, "{path}");
    }
    assert_eq!(
        counter(&peer, "upgrades_total"),
        1,
        "only the successful upgrade is counted"
    );
}

#[test]
#[ignore = "system: needs h2load"]
fn all_10000_requests_of_h2load_succeed() {
    let h2load = need::program("h2load");
    let node = TestNode::start("a");
    // 800 connections at once overflow the accept queue of the node, and the kernel tries again after seconds.
    let (peer, _authority, _folder) = start_tls_peer(settings_for(&[&node]).pool_line("connect_timeout = \"1m\""));
    let url = format!("https://{}/bytes/2000", peer.listener("web"));
    let output = Command::new(h2load)
        .args(["-n", "10000", "-c", "8", "-m", "100", &url])
        .output()
        .expect("h2load runs");
    let output = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(
        output.contains("10000 succeeded, 0 failed, 0 errored, 0 timeout"),
        "{output}"
    );
    assert!(output.contains("Application protocol: h2"), "{output}");
}
