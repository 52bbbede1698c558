//! The access log: its fields, escaping, rotation, syslog and dropped lines.

use std::fs;
use std::net::UdpSocket;
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use cluster_tests::http2::{self, Http2};
use cluster_tests::node::{Behavior, TestNode, Then};
use cluster_tests::peer::Peer;
use cluster_tests::raw::{End, RawClient};
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for, wait_until};
use http::Request;
use rustix::process::Signal;
use serde_json::Value;

use super::retries::unresponsive_port;

/// Starts a peer in front of `node` whose listener has an access log with these settings.
fn start_peer(protocol: &'static str, node: &TestNode, log_settings: &str, routes: &str) -> Peer {
    let settings = Settings::one("web", protocol, [node.address()]).peer_line("id = \"ams-1\"");
    let settings = settings.listener_line(format!("access_log = {{ {log_settings} }}"));
    Peer::start_file(&format!("{}{routes}", settings.evenkeel_toml()), &[])
}

/// Returns the complete lines of the file. The peer may be writing another one.
fn read_lines(file: &Path) -> Vec<String> {
    let bytes = fs::read(file).unwrap_or_default();
    let length = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
    std::str::from_utf8(&bytes[..length])
        .expect("the log is UTF-8")
        .lines()
        .map(str::to_owned)
        .collect()
}

/// Waits until the file has `count` lines or more and returns all of them.
#[track_caller]
fn wait_lines(file: &Path, count: usize) -> Vec<String> {
    wait_for("lines of the access log", WAIT_TIMEOUT, || {
        Some(read_lines(file)).filter(|lines| lines.len() >= count)
    })
    .0
}

#[track_caller]
pub(super) fn wait_records(file: &Path, count: usize) -> Vec<Value> {
    let parse = |line: &String| serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"));
    wait_lines(file, count).iter().map(parse).collect()
}

#[test]
fn each_request_is_logged_with_client_request_and_node() {
    let node = TestNode::start("a");
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("access.log");
    let routes = r#"
        [[route]]
        name = "quiet"
        when = { path = "/health" }
        then = { access_log = false, answer = { body = "up\n" } }

        [[route]]
        name = "closed"
        when = { path = "/admin" }
        then = { refuse = 403 }
        "#;
    let peer = start_peer("http", &node, &format!("to = \"file:{}\"", file.display()), routes);
    let mut client = RawClient::connect(peer.listener("web"));
    assert_eq!(client.get("/health").text(), "up\n");
    let request = "GET /bytes/1000?token=secret HTTP/1.1\r\nHost: shop.example\r\nUser-Agent: test/1\r\nReferer: \
        http://a/b?c\r\nAuthorization: Basic hidden\r\nCookie: session=hidden\r\nX-Request-Id: id-7\r\n\r\n";
    assert_eq!(client.request(request).unwrap().body.len(), 1_000);
    let post = "POST /digest HTTP/1.1\r\nHost: shop.example\r\nContent-Length: 5\r\n\r\nhello";
    assert_eq!(client.request(post).unwrap().status, 200);
    assert_eq!(client.get("/admin").status, 403);
    assert_eq!(client.request("GET / HTTP/3.0\r\nHost: a\r\n\r\n").unwrap().status, 505);

    let records = wait_records(&file, 4);
    assert_eq!(records.len(), 4, "the route `quiet` disables the log: {records:?}");
    let first = &records[0];
    for (key, value) in [
        ("client", "127.0.0.1"),
        ("sender", "127.0.0.1"),
        ("listener", "web"),
        ("pool", "web"),
        ("node", "web-1"),
        ("scheme", "http"),
        ("method", "GET"),
        ("host", "shop.example"),
        ("path", "/bytes/1000"),
        ("protocol", "HTTP/1.1"),
        ("user_agent", "test/1"),
        ("referer", "http://a/b"),
        ("request_id", "id-7"),
        ("end", "whole"),
    ] {
        assert_eq!(first[key], value, "{key} of {first}");
    }
    assert_eq!(
        (&first["status"], &first["bytes_out"], &first["retries"]),
        (&200.into(), &1_000.into(), &0.into())
    );
    assert!(
        first["node_ms"].as_f64().unwrap() <= first["duration_ms"].as_f64().unwrap(),
        "{first}"
    );
    assert_eq!(
        (&records[1]["method"], &records[1]["bytes_in"]),
        (&"POST".into(), &5.into())
    );
    let blocked = &records[2];
    assert_eq!(
        (&blocked["status"], &blocked["route"], &blocked["own"]),
        (&403.into(), &"closed".into(), &"blocked by a routing rule".into())
    );
    assert_eq!((&blocked["node"], &blocked["pool"]), (&Value::Null, &Value::Null));
    assert_eq!(
        (&records[3]["status"], &records[3]["method"]),
        (&505.into(), &Value::Null)
    );
    let text = fs::read_to_string(&file).unwrap();
    assert!(!text.contains("secret") && !text.contains("hidden"), "{text}");
}

#[test]
fn field_values_are_escaped_and_truncated() {
    let node = TestNode::start("a");
    let folder = tempfile::tempdir().unwrap();
    let (text, json) = (folder.path().join("own.log"), folder.path().join("json.log"));
    let format = "{client} \\\"{request}\\\" {status} \\\"{user_agent}\\\" \\\"{header:x-name}\\\"";
    let settings = Settings::one("web", "http", [node.address()])
        .listener_line(format!(
            "access_log = {{ to = \"file:{}\", format = \"{format}\" }}",
            text.display()
        ))
        .serve("http", Pool::new("api").unchecked().nodes([node.address()]))
        .listener_line(format!(
            "access_log = {{ to = \"file:{}\", query = true }}",
            json.display()
        ));
    let peer = Peer::start(&settings);
    // RFC 9110 allows quotes, tabs and bytes above 127 in a field value. The peer rejects the other characters.
    let hostile_values: &[&[u8]] = &[
        b"a\"b\\c\td",
        b"\xff\xfe\x80 \xc3\x28",
        "\u{2028}forged 127.0.0.1 \u{85} \u{202e}".as_bytes(),
        b"nul\0inside",
        b"cr\rinside",
        b"lf\ninside",
        &[b'x'; 14_000],
        &[b'x'; 100_000],
    ];
    for listener in ["web", "api"] {
        for value in hostile_values {
            let mut client = RawClient::connect(peer.listener(listener));
            let head = b"GET /a?b=%0a%22 HTTP/1.1\r\nHost: a\r\nX-Name: ";
            let _ = client.send([head.as_slice(), value, b"\r\nUser-Agent: ", value, b"\r\n\r\n"].concat());
            let _ = client.read_response("GET");
        }
    }
    let count = hostile_values.len();
    for file in [&text, &json] {
        let found_lines = wait_lines(file, count);
        assert_eq!(found_lines.len(), count, "{found_lines:#?}");
        for line in &found_lines {
            assert!(
                line.len() < 10_000 && !line.chars().any(char::is_control),
                "{} bytes: {line:?}",
                line.len()
            );
        }
    }
    assert!(read_lines(&text).iter().all(|line| line.starts_with("127.0.0.1 \"")));
    // Each request had a connection of its own, so the order of the lines is not certain.
    let records = wait_records(&json, count);
    let statuses: Vec<_> = records.iter().map(|line| line["status"].as_u64()).collect();
    assert_eq!(
        statuses.iter().filter(|status| **status == Some(200)).count(),
        4,
        "{statuses:?}"
    );
    assert!(
        records.iter().any(|line| line["user_agent"] == "a\"b\\c\td"),
        "{records:?}"
    );
}

#[test]
fn the_log_file_is_reopened_on_signals_without_losing_lines() {
    let node = TestNode::start("a");
    let folder = tempfile::tempdir().unwrap();
    let (file, rotated) = (folder.path().join("access.log"), folder.path().join("access.log.1"));
    let peer = start_peer(
        "http",
        &node,
        &format!("to = \"file:{}\", format = \"{{target}}\"", file.display()),
        "",
    );
    let mut client = RawClient::connect(peer.listener("web"));
    client.get("/1");
    assert_eq!(wait_lines(&file, 1), ["/1"]);
    fs::rename(&file, &rotated).unwrap();
    client.get("/2");
    assert_eq!(
        wait_lines(&rotated, 2),
        ["/1", "/2"],
        "the peer writes to the renamed file until it gets a signal"
    );
    let mut peer = peer;
    for (signal, path) in [(Signal::HUP, "/3"), (Signal::USR1, "/3")] {
        let _ = fs::remove_file(&file);
        peer.process().signal(signal);
        wait_until("the new log file", || file.exists());
        client.get(path);
        assert_eq!(wait_lines(&file, 1), [path]);
    }
    assert!(
        !peer.log().contains("reloaded") || peer.log().matches("reloaded").count() == 1,
        "{}",
        peer.log()
    );
    assert_eq!(read_lines(&rotated), ["/1", "/2"]);
    client.get("/4");
    assert_eq!(peer.process().terminate().code(), Some(0));
    assert_eq!(
        read_lines(&file),
        ["/3", "/4"],
        "a graceful shutdown writes the pending lines"
    );
}

#[test]
fn a_tcp_connection_is_logged_when_it_ends() {
    let node = TestNode::start("a");
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("access.log");
    let peer = start_peer("tcp", &node, &format!("to = \"file:{}\"", file.display()), "");
    let mut client = RawClient::connect(peer.listener("web"));
    let request = "GET /bytes/500 HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
    client.send(request).unwrap();
    assert_eq!(client.read_response("GET").unwrap().body.len(), 500);
    assert_eq!(read_lines(&file), [""; 0], "the connection is still open");
    client.shutdown_write();
    let record = &wait_records(&file, 1)[0];
    assert_eq!(
        (&record["scheme"], &record["node"], &record["end"]),
        (&"tcp".into(), &"web-1".into(), &"whole".into())
    );
    assert_eq!(record["bytes_in"], request.len());
    assert!(record["bytes_out"].as_u64().unwrap() > 500, "{record}");
    drop(node);
    // The peer may reset the connection before `try_connect` returns.
    if let Ok(mut client) = RawClient::try_connect(peer.listener("web")) {
        assert!(!matches!(client.end(WAIT_TIMEOUT), End::Bytes(_)));
    }
    assert_eq!(wait_records(&file, 2)[1]["end"], "no_node");
}

#[test]
fn failed_requests_are_logged_with_cause_and_retries() {
    let (bad, good) = (TestNode::start("a"), TestNode::start("b"));
    bad.set_behavior("*", Behavior::raw("", Then::Reset));
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("access.log");
    let settings = Settings::one("web", "http", [bad.address(), good.address()])
        .pool_line("strategy = \"round_robin\"")
        .listener_line(format!("access_log = {{ to = \"file:{}\" }}", file.display()))
        .peer_line("workers = 1");
    let peer = Peer::start(&settings);
    let mut client = RawClient::connect(peer.listener("web"));
    for _ in 0..2 {
        assert_eq!(client.get("/").status, 200);
    }
    let records = wait_records(&file, 2);
    let retries: Vec<_> = records.iter().map(|line| line["retries"].as_u64().unwrap()).collect();
    assert!(
        retries.contains(&1) && retries.iter().all(|&retries| retries <= 1),
        "{records:?}"
    );
    assert!(records.iter().all(|line| line["node"] == "web-2"));

    good.set_behavior(
        "*",
        Behavior::raw("HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nshort", Then::Close),
    );
    let _ =
        RawClient::connect(peer.listener("web")).request("POST /cut HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n");
    let mut other_client = RawClient::connect(peer.listener("web"));
    other_client
        .send("POST /cut HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n")
        .unwrap();
    let _ = other_client.read_response("POST");
    let causes: Vec<_> = wait_records(&file, 4)[2..]
        .iter()
        .map(|line| line["own"].clone())
        .collect();
    assert!(
        causes.contains(&"the connection to the upstream server was lost".into()),
        "one request reached the node that resets connections: {causes:?}"
    );
    assert!(wait_records(&file, 4)[2..].iter().any(|line| line["end"] == "node_cut"));

    good.set_behavior("*", Behavior::freeze());
    bad.set_behavior("*", Behavior::freeze());
    let mut canceled = RawClient::connect(peer.listener("web"));
    canceled.send("GET /slow HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
    wait_until("a node to get the request", || {
        [&bad, &good].iter().any(|node| {
            node.seen()
                .requests
                .iter()
                .any(|request| request.line.contains("/slow"))
        })
    });
    canceled.reset();
    let last = &wait_records(&file, 5)[4];
    assert_eq!(
        (&last["end"], &last["status"], &last["path"]),
        (&"client_gone".into(), &499.into(), &"/slow".into())
    );
}

#[test]
fn a_response_that_the_client_did_not_get_is_not_logged() {
    let (unavailable, backup) = (TestNode::start("a"), TestNode::start("b"));
    unavailable.set_behavior("*", Behavior::status(503));
    backup.set_behavior("*", Behavior::freeze());
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("access.log");
    let pool = Pool::new("web").unchecked().nodes([unavailable.address()]);
    let pool = pool.node(&backup.address().to_string(), &["backup = true"]);
    let settings = Settings::default().serve("http", pool);
    let peer = Peer::start(&settings.listener_line(format!("access_log = {{ to = \"file:{}\" }}", file.display())));
    let mut client = RawClient::connect(peer.listener("web"));
    client.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
    wait_until("the retry", || !backup.seen().requests.is_empty());
    client.reset();
    let record = &wait_records(&file, 1)[0];
    assert_eq!(
        (&record["end"], &record["status"]),
        (&"client_gone".into(), &499.into()),
        "{record}"
    );
    assert_eq!(
        (&record["node"], &record["node_ms"]),
        (&"web-2".into(), &Value::Null),
        "{record}"
    );
}

#[test]
fn an_http_2_client_that_leaves_during_a_connection_attempt_is_logged_as_gone() {
    let (_socket, address, _backlog) = unresponsive_port();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("access.log");
    let settings = Settings::one("web", "http", [address])
        .pool_line("connect_timeout = \"1m\"")
        .pool_line("buffer_wait = \"10ms\"")
        .listener_line(format!("access_log = {{ to = \"file:{}\" }}", file.display()));
    let peer = Peer::start(&settings);
    let client = Http2::connect(peer.listener("web"));
    let open = client.begin(http2::get("/"));
    wait_until("the connection attempt", || {
        peer.json("/api/v1/nodes")["items"][0]["in_flight"] == 1
    });
    drop((open, client));
    let record = &wait_records(&file, 1)[0];
    assert_eq!(
        (&record["end"], &record["status"]),
        (&"client_gone".into(), &499.into()),
        "{record}"
    );
}

#[test]
fn a_websocket_request_over_http_2_without_a_handshake_is_logged_as_502() {
    let node = TestNode::start("a");
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("access.log");
    let route = r#"
        [[route]]
        name = "fixed"
        when = { path = "/fixed" }
        then = { answer = { body = "up" } }
        "#;
    let peer = start_peer("http", &node, &format!("to = \"file:{}\"", file.display()), route);
    let client = Http2::connect(peer.listener("web"));
    client.get("/").unwrap();
    for (number, path) in [(1, "/page"), (2, "/fixed")] {
        let websocket = h2::ext::Protocol::from_static("websocket");
        let request = Request::connect(format!("http://test{path}"))
            .extension(websocket)
            .body(())
            .unwrap();
        let (response, _stream) = client.begin(request);
        assert_eq!(client.run(response).unwrap().status().as_u16(), 502, "{path}");
        let record = &wait_records(&file, number + 1)[number];
        assert_eq!(
            (&record["status"], &record["end"]),
            (&502.into(), &"whole".into()),
            "{record}"
        );
        assert_eq!(
            (&record["own"], &record["bytes_out"]),
            (&"the response is not a WebSocket handshake".into(), &84.into())
        );
    }
    assert_eq!(peer.json("/api/health/detailed")["counts"]["clients_gone"], 0);
}

#[test]
fn requests_aborted_by_a_shutdown_are_logged() {
    let node = TestNode::start("a");
    node.set_behavior("*", Behavior::freeze());
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("access.log");
    let settings = Settings::one("web", "http", [node.address()])
        .listener_line(format!("access_log = {{ to = \"file:{}\" }}", file.display()))
        .peer_line("announce = \"0s\"")
        .peer_line("drain = \"0s\"");
    let mut peer = Peer::start(&settings);
    let mut client = RawClient::connect(peer.listener("web"));
    client.send("GET /cut HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
    wait_until("the node to get the request", || !node.seen().requests.is_empty());
    assert_eq!(peer.process().terminate().code(), Some(0));
    let record = &wait_records(&file, 1)[0];
    assert_eq!(
        (&record["path"], &record["end"]),
        (&"/cut".into(), &"peer_ended".into())
    );
}

#[test]
fn local_and_remote_syslog_get_valid_messages() {
    let node = TestNode::start("a");
    let folder = tempfile::tempdir().unwrap();
    let socket = folder.path().join("log");
    let (local, server) = (
        UnixDatagram::bind(&socket).unwrap(),
        UdpSocket::bind("127.0.0.1:0").unwrap(),
    );
    local.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    server.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let format = "format = \"{path} {status}\"";
    let settings = Settings::one("web", "http", [node.address()])
        .listener_line(format!(
            "access_log = {{ to = \"syslog:unix:{}\", {format} }}",
            socket.display()
        ))
        .serve("http", Pool::new("api").unchecked().nodes([node.address()]))
        .listener_line(format!(
            "access_log = {{ to = \"syslog:udp://{}\", facility = \"local0\", {format} }}",
            server.local_addr().unwrap()
        ));
    let peer = Peer::start(&settings);
    let mut bytes = [0; 4_096];
    RawClient::connect(peer.listener("web")).get("/local");
    let count = local.recv(&mut bytes).unwrap();
    let line = std::str::from_utf8(&bytes[..count]).unwrap();
    assert!(
        line.starts_with("<190>") && line.ends_with(&format!(" evenkeel[{}]: /local 200", peer.pid())),
        "{line}"
    );
    RawClient::connect(peer.listener("api")).get("/far");
    let count = server.recv(&mut bytes).unwrap();
    let line = std::str::from_utf8(&bytes[..count]).unwrap();
    assert!(
        line.starts_with("<134>1 20") && line.ends_with(&format!(" evenkeel {} access - /far 200", peer.pid())),
        "{line}"
    );

    // The peer counts the lines that it cannot deliver, and reconnects when syslog is back.
    drop(local);
    fs::remove_file(&socket).unwrap();
    RawClient::connect(peer.listener("web")).get("/lost");
    let dropped = format!(
        "evenkeel_access_log_dropped_lines_total{{to=\"syslog:unix:{}\",why=\"unwritable\"}} 1",
        socket.display()
    );
    wait_until("the dropped line to be counted", || {
        peer.get("/metrics").text().contains(&dropped)
    });
    let local = UnixDatagram::bind(&socket).unwrap();
    local.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    RawClient::connect(peer.listener("web")).get("/again");
    let count = local.recv(&mut bytes).unwrap();
    assert!(std::str::from_utf8(&bytes[..count]).unwrap().ends_with("/again 200"));
}

#[test]
fn one_write_takes_the_lines_of_many_requests() {
    let (node, folder) = (TestNode::start("a"), tempfile::tempdir().unwrap());
    let file = folder.path().join("access.log");
    let peer = start_peer("http", &node, &format!("to = \"file:{}\"", file.display()), "");
    let (mut client, began) = (RawClient::connect(peer.listener("web")), evenkeel::sys::now());
    (0..1_000).for_each(|_| assert_eq!(client.get("/").status, 200));
    wait_lines(&file, 1_000);
    let pauses = began.elapsed().as_millis() / 20;
    let mut threads = fs::read_dir(format!("/proc/{}/task", peer.pid()))
        .unwrap()
        .flatten()
        .map(|thread| thread.path());
    let writer =
        threads.find(|thread| fs::read_to_string(thread.join("comm")).is_ok_and(|name| name == "access-log\n"));
    let counters = fs::read_to_string(writer.unwrap().join("io")).unwrap();
    let writes: u128 = counters
        .lines()
        .find_map(|line| line.strip_prefix("syscw: ")?.parse().ok())
        .unwrap();
    assert!(
        (1..=pauses + 10).contains(&writes),
        "{writes} writes in {pauses} pauses"
    );
}

#[test]
fn a_blocked_log_delays_no_request_and_dropped_lines_are_counted() {
    let node = TestNode::start("a");
    let folder = tempfile::tempdir().unwrap();
    let pipe = folder.path().join("pipe");
    let status = std::process::Command::new("mkfifo").arg(&pipe).status().unwrap();
    assert!(status.success());
    // Nobody reads the pipe, so the kernel buffers 64 KiB and no more.
    let long = "x".repeat(1_900);
    let log_settings = format!(
        "to = \"file:{}\", format = \"{long} {{path}} {{header:a}} {{header:b}} {{header:c}}\"",
        pipe.display()
    );
    let peer = start_peer("http", &node, &log_settings, "");
    let mut client = RawClient::connect(peer.listener("web"));
    let request = format!("GET / HTTP/1.1\r\nHost: a\r\nA: {long}\r\nB: {long}\r\nC: {long}\r\n\r\n");
    let is_counted = || {
        peer.get("/metrics").text().lines().any(|line| {
            line.starts_with("evenkeel_access_log_dropped_lines_total")
                && line.contains("\"full\"")
                && !line.ends_with(" 0")
        })
    };
    // The peer queues at most 8 MiB, which is about 1,100 of these lines.
    for _ in 0..1_300 {
        assert_eq!(client.request(&request).unwrap().status, 200);
    }
    wait_until("the dropped lines to be counted", is_counted);
}

#[test]
fn startup_fails_if_the_log_cannot_be_written() {
    let settings = Settings::one("web", "http", []).listener_line("access_log = { to = \"file:/nowhere/access.log\" }");
    let folder = tempfile::tempdir().unwrap();
    let file = cluster_tests::peer::write_settings(folder.path(), &settings.evenkeel_toml());
    let printed = cluster_tests::peer::evenkeel(&["run", "--config", file.to_str().unwrap()], &[]);
    assert!(!printed.status.success());
    assert!(
        printed
            .err
            .contains("listener web: the access log cannot be written to file:/nowhere/access.log"),
        "{}",
        printed.err
    );
    assert!(printed.err.contains("create its folder first"), "{}", printed.err);
}

#[test]
fn parameters_of_a_path_are_left_out_like_the_query() {
    let node = TestNode::start("a");
    let folder = tempfile::tempdir().unwrap();
    let routes = r"
        [[route]]
        name = 'closed'
        when.path = '/cart*'
        then.refuse = 403
        ";

    for (format, with_query) in [("json", false), ("combined", false), ("json", true)] {
        let file = folder.path().join(format!("{format}-{with_query}"));
        let log = format!(
            "to = 'file:{}', format = '{format}', query = {with_query}",
            file.display()
        );
        let peer = start_peer("http", &node, &log, routes);

        let request = "GET /cart;sid=secret/items;v=secret HTTP/1.1\r\nHost: a\r\nReferer: http://a/;s=secret\r\n\r\n";
        assert_eq!(
            RawClient::connect(peer.listener("web"))
                .request(request)
                .unwrap()
                .status,
            403
        );

        wait_until("a line in the log", || !read_lines(&file).is_empty());
        let line = &read_lines(&file)[0];
        assert_eq!(line.contains("secret"), with_query, "{line}");
        assert_eq!(line.contains("/cart/items"), !with_query, "{line}");
        assert_eq!(peer.json("/api/v1/requests")["items"][0]["path"], "/cart/items");
    }
}
