//! Compression of responses, read by curl and by a browser.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};

use cluster_tests::need;
use cluster_tests::network::isolate;
use cluster_tests::node::{Behavior, TestNode, Then};
use cluster_tests::peer::Peer;
use cluster_tests::raw::RawClient;
use cluster_tests::settings::Settings;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for};

/// Returns 30 kB of text in which every line is different.
fn text() -> String {
    (0..1_000)
        .map(|line| format!("line {line} of a text that repeats\n"))
        .collect()
}

fn response_with(content_type: &str, fields: &str, body: &str) -> String {
    format!(
        "HTTP/1.1 200 OK\r\nContent-Type: {content_type}\r\nContent-Length: {}\r\n{fields}\r\n{body}",
        body.len()
    )
}

/// Starts a node with a text at `/text`, `/json`, `/tiny`, `/image`, `/packed`, `/fixed` and, in chunks, at `/chunks`.
fn start_node() -> TestNode {
    let node = TestNode::start("a");
    let text = text();
    let chunked: String = text
        .as_bytes()
        .chunks(700)
        .map(|part| format!("{:x}\r\n{}\r\n", part.len(), String::from_utf8_lossy(part)))
        .collect();
    for (path, response) in [
        (
            "/text",
            response_with(
                "text/html; charset=utf-8",
                "ETag: \"v1\"\r\nAccept-Ranges: bytes\r\n",
                &text,
            ),
        ),
        ("/json", response_with("application/problem+json", "", &text)),
        ("/tiny", response_with("text/plain", "", "short")),
        ("/image", response_with("image/png", "", &text)),
        (
            "/packed",
            response_with("text/plain", "Content-Encoding: br\r\n", &text),
        ),
        (
            "/fixed",
            response_with("text/plain", "Cache-Control: no-transform\r\n", &text),
        ),
        (
            "/chunks",
            format!(
                "HTTP/1.1 200 OK\r\nContent-Type: text/css\r\nTransfer-Encoding: chunked\r\n\r\n{chunked}0\r\n\r\n"
            ),
        ),
    ] {
        node.set_behavior(path, Behavior::raw(response, Then::Keep));
    }
    node
}

fn start_peer(node: &TestNode, compression_settings: &str) -> Peer {
    Peer::start(
        &Settings::one("web", "http", [node.address()])
            .listener_line(format!("compression = {{ {compression_settings} }}")),
    )
}

/// Runs curl and returns the response head in lower case and the body, decoded if `arguments` has `--compressed`.
fn run_curl(program: &Path, address: SocketAddr, path: &str, arguments: &[&str]) -> (String, String) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let (head, body) = (folder.path().join("head"), folder.path().join("body"));
    let output = Command::new(program)
        .args(["-s", "-S", "-D"])
        .arg(&head)
        .arg("-o")
        .arg(&body)
        .args(arguments)
        .arg(format!("http://{address}{path}"))
        .output()
        .expect("curl runs");
    assert!(
        output.status.success(),
        "{path} {arguments:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    let body = fs::read(body)
        .map(|body| String::from_utf8_lossy(&body).into_owned())
        .unwrap_or_default();
    (
        fs::read_to_string(head)
            .expect("curl wrote the head")
            .to_ascii_lowercase(),
        body,
    )
}

#[test]
#[ignore = "system: needs curl"]
fn responses_have_the_encoding_that_the_client_prefers() {
    let program = need::program("curl");
    let node = start_node();
    let peer = start_peer(&node, "");
    let web = peer.listener("web");
    for (accepted, encoding) in [
        ("gzip", Some("gzip")),
        ("br", Some("br")),
        ("zstd", Some("zstd")),
        ("gzip, deflate, br, zstd", Some("zstd")),
        ("gzip;q=0.9, br;q=1.0, zstd;q=0.5", Some("br")),
        ("*", Some("zstd")),
        ("gzip;q=0", None),
        ("identity", None),
        ("deflate", None),
    ] {
        for path in ["/text", "/json", "/chunks"] {
            let header = format!("Accept-Encoding: {accepted}");
            let (head, body) = run_curl(&program, web, path, &["--compressed", "-H", &header]);
            let content_encoding = head.lines().find_map(|line| line.strip_prefix("content-encoding: "));
            assert_eq!(content_encoding, encoding, "{path} {accepted}: {head}");
            assert_eq!(body, text(), "{path} {accepted}");
            assert!(head.contains("vary: accept-encoding"), "{path} {accepted}: {head}");
            if path == "/text" {
                let is_compressed = encoding.is_some();
                assert_eq!(head.contains("etag: w/\"v1\""), is_compressed, "{head}");
                assert_eq!(head.contains("accept-ranges"), !is_compressed, "{head}");
                assert_eq!(head.contains("content-length"), !is_compressed, "{head}");
            }
        }
    }
    let sent: f64 = counter(&peer, "evenkeel_listener_sent_bytes_total");
    let received: f64 = counter(&peer, "evenkeel_node_received_bytes_total");
    assert!(
        sent < received * 0.6,
        "the peer received {received} bytes from the node and sent {sent}"
    );
}

#[track_caller]
fn counter(peer: &Peer, name: &str) -> f64 {
    let page = peer.get("/metrics").text();
    let line = page
        .lines()
        .find(|line| line.starts_with(name))
        .unwrap_or_else(|| panic!("no {name} in {page}"));
    line.rsplit(' ')
        .next()
        .and_then(|value| value.parse().ok())
        .expect("a number")
}

#[test]
fn unsuitable_responses_are_not_compressed() {
    let node = start_node();
    let peer = start_peer(&node, "");
    let mut client = RawClient::connect(peer.listener("web"));
    let request = |path: &str, fields: &str| {
        format!("GET {path} HTTP/1.1\r\nHost: a\r\nAccept-Encoding: gzip, br\r\n{fields}\r\n")
    };
    for path in ["/tiny", "/image", "/fixed"] {
        let response = client.request(request(path, "")).unwrap();
        assert_eq!(
            (response.field("content-encoding"), response.field("vary")),
            (None, None),
            "{path}"
        );
    }
    assert_eq!(
        client
            .request(request("/text", "Cache-Control: no-transform\r\n"))
            .unwrap()
            .text(),
        text()
    );
    let already_compressed = client.request(request("/packed", "")).unwrap();
    assert_eq!(
        (already_compressed.field("content-encoding"), already_compressed.text()),
        (Some("br"), text())
    );
    node.set_behavior(
        "/part",
        Behavior::raw(
            "HTTP/1.1 206 Partial Content\r\nContent-Type: text/plain\r\nContent-Range: bytes \
            0-4/90000\r\nContent-Length: 5\r\n\r\nhello",
            Then::Keep,
        ),
    );
    assert_eq!(
        client.request(request("/part", "Range: bytes=0-4\r\n")).unwrap().text(),
        "hello"
    );
    let head = response_with("text/html", "", "").replace("Content-Length: 0", "Content-Length: 30000");
    node.set_behavior("/text", Behavior::raw(head, Then::Keep));
    let head = client.request(request("/text", "").replace("GET", "HEAD")).unwrap();
    assert_eq!(
        (head.field("content-encoding"), head.field("content-length")),
        (Some("br"), None),
        "HEAD has the same fields as GET"
    );
    assert_eq!(
        client.get("/tiny").text(),
        "short",
        "the peer sent no extra bytes before this response"
    );
}

#[test]
fn a_304_response_has_the_etag_that_the_client_cached() {
    let node = start_node();
    let peer = start_peer(&node, "");
    let mut client = RawClient::connect(peer.listener("web"));
    let mut get = |encoding: &str, fields: &str| {
        client
            .request(format!(
                "GET /text HTTP/1.1\r\nHost: a\r\nAccept-Encoding: {encoding}\r\n{fields}\r\n"
            ))
            .unwrap()
    };
    let cached = ["gzip", "br", "identity"].map(|encoding| {
        let page = get(encoding, "");
        (encoding, page.field("etag").expect("an ETag").to_owned())
    });
    assert_eq!(
        cached.each_ref().map(|(_, tag)| tag.as_str()),
        ["W/\"v1\"", "W/\"v1\"", "\"v1\""]
    );
    let not_modified =
        "HTTP/1.1 304 Not Modified\r\nETag: \"v1\"\r\nContent-Length: 30000\r\nAccept-Ranges: bytes\r\n\r\n";
    node.set_behavior("/text", Behavior::raw(not_modified, Then::Keep));
    for (encoding, tag) in cached {
        let not_modified = get(encoding, &format!("If-None-Match: {tag}\r\n"));
        assert_eq!(
            (not_modified.status, not_modified.field("etag")),
            (304, Some(tag.as_str())),
            "{encoding}"
        );
        let is_compressed = encoding != "identity";
        assert_eq!(
            not_modified.field("content-length").is_none(),
            is_compressed,
            "the Content-Length of the node is that of the uncompressed page"
        );
        assert_eq!(
            not_modified.field("accept-ranges").is_none(),
            is_compressed,
            "{encoding}"
        );
        assert_eq!(not_modified.field("vary"), Some("Accept-Encoding"));
    }
}

#[test]
fn http_1_0_clients_and_excluded_routes_get_uncompressed_responses() {
    let node = start_node();
    let settings = Settings::one("web", "http", [node.address()])
        .listener_line("compression = { min_size = 0, types = [\"text/*\"] }");
    let route = r#"
        [[route]]
        name = "plain"
        when = { path = "/text" }
        then = { compression = false }
        "#;
    let peer = Peer::start_file(&format!("{}{route}", settings.evenkeel_toml()), &[]);
    let mut client = RawClient::connect(peer.listener("web"));
    let request =
        |path: &str, version: &str| format!("GET {path} HTTP/{version}\r\nHost: a\r\nAccept-Encoding: gzip\r\n\r\n");
    assert_eq!(client.request(request("/text", "1.1")).unwrap().text(), text());
    assert_eq!(
        client.request(request("/json", "1.1")).unwrap().text(),
        text(),
        "the content type is not in the list"
    );
    assert_eq!(
        client
            .request(request("/tiny", "1.1"))
            .unwrap()
            .field("content-encoding"),
        Some("gzip"),
        "min_size is 0"
    );
    assert_eq!(client.request(request("/chunks", "1.0")).unwrap().text(), text());
}

#[test]
#[ignore = "system: needs curl"]
fn server_sent_events_are_flushed_immediately() {
    let program = need::program("curl");
    let node = TestNode::start("a");
    let event = "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\nd\r\ndata: \
        hello\n\n\r\n";
    node.set_behavior("*", Behavior::raw(event, Then::Hang));
    let peer = start_peer(&node, "");
    for encoding in ["gzip", "br", "zstd"] {
        let mut curl = Command::new(&program)
            .args([
                "-s",
                "-N",
                "--compressed",
                "-H",
                &format!("Accept-Encoding: {encoding}"),
            ])
            .arg(format!("http://{}/events", peer.listener("web")))
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut line = String::new();
        BufReader::new(curl.stdout.take().unwrap())
            .read_line(&mut line)
            .unwrap();
        assert_eq!(line, "data: hello\n", "{encoding}");
        curl.kill().unwrap();
        curl.wait().unwrap();
    }
}

/// A page that loads a script, loads it again in a frame, and fetches data twice.
const PAGE: &str = r#"<!doctype html><title>page</title><body><script src="/app.js"></script>
<iframe src="/frame.html"></iframe><script>
(async () => {
  const first = await (await fetch('/data.json')).json();
  const second = await (await fetch('/data.json')).json();
  const p = document.createElement('p');
  p.textContent = 'data ' + first.length + ' ' + second.length + ' ' + window.loaded;
  document.body.append(p);
})();
</script>"#;

#[test]
#[ignore = "system: needs root"]
fn a_browser_decodes_and_caches_compressed_responses() {
    let _isolation = isolate();
    let program = need::program("chromium");
    let node = TestNode::start("a");
    let folder = tempfile::tempdir().unwrap();
    let (site, log, profile) = (
        folder.path().join("site"),
        folder.path().join("log"),
        folder.path().join("profile"),
    );
    fs::create_dir(&site).unwrap();
    fs::write(site.join("index.html"), PAGE).unwrap();
    fs::write(
        site.join("frame.html"),
        "<!doctype html><script src=\"/app.js\"></script>",
    )
    .unwrap();
    fs::write(site.join("app.js"), format!("/*{}*/ window.loaded = 'script';", text())).unwrap();
    let numbers: Vec<String> = (0..2_000).map(|number| number.to_string()).collect();
    fs::write(site.join("data.json"), format!("[{}]", numbers.join(","))).unwrap();
    let format = "{method} {path} {status} {answer_header:content-encoding}";
    let settings = Settings::one("web", "http", [node.address()])
        .listener_line("compression = { }")
        .listener_line(format!(
            "access_log = {{ to = \"file:{}\", format = \"{format}\" }}",
            log.display()
        ));
    let routes = format!(
        r#"
        [[files]]
        name = "site"
        root = {site:?}

        [[route]]
        name = "data"
        priority = 1
        when = {{ path = "/data.json" }}
        then = {{ files = {{ folder = "site", cache = "0s" }} }}

        [[route]]
        name = "site"
        then = {{ files = {{ folder = "site", cache = "1h" }} }}
        "#
    );
    let peer = Peer::start_file(&format!("{}{routes}", settings.evenkeel_toml()), &[]);
    let output = Command::new(program)
        .args([
            "--headless=new",
            "--no-sandbox",
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--disable-background-networking",
        ])
        .args(["--no-first-run", "--virtual-time-budget=8000", "--dump-dom"])
        .arg(format!("--user-data-dir={}", profile.display()))
        .arg(format!("http://{}/", peer.listener("web")))
        .output()
        .unwrap();
    let dom = String::from_utf8_lossy(&output.stdout).into_owned();
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(dom.contains("data 2000 2000 script"), "{dom}\n{errors}");
    let (lines, _) = wait_for("the lines of the access log", WAIT_TIMEOUT, || {
        let text = fs::read_to_string(&log).ok()?;
        // The peer may be writing another line.
        let lines: Vec<String> = text.rsplit_once('\n')?.0.lines().map(str::to_owned).collect();
        (lines.iter().filter(|line| line.contains("/data.json")).count() >= 2).then_some(lines)
    });
    let lines_with = |path: &str| -> Vec<String> { lines.iter().filter(|line| line.contains(path)).cloned().collect() };
    assert_eq!(
        lines_with("/app.js"),
        ["GET /app.js 200 zstd"],
        "the browser caches the script: {lines:?}"
    );
    assert_eq!(
        lines_with("/data.json"),
        ["GET /data.json 200 zstd", "GET /data.json 304 -"],
        "the browser revalidates the data: {lines:?}"
    );
}
