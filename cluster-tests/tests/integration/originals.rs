//! Compares the examples in `deploy/examples` with the configurations of nginx and HAProxy that they replace: both get
//! the same requests.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use cluster_tests::example::{Example, Running};
use cluster_tests::haproxy::Haproxy;
use cluster_tests::nginx::Nginx;
use cluster_tests::ports;
use cluster_tests::raw::{RawClient, Response};
use cluster_tests::wait::{WAIT_TIMEOUT, pause};
use cluster_tests::web_app::WebApp;
use evenkeel::sys;
use serde_json::{Map, Value};

/// Requests that each listener gets: method, path and a header field.
const REQUESTS: [(&str, &str, &str); 44] = [
    ("GET", "/", ""),
    ("GET", "/?page=2", ""),
    ("GET", "/index.html", ""),
    ("GET", "/jobs/7", ""),
    ("GET", "/a%20b", ""),
    ("GET", "/fields", ""),
    ("GET", "/api", ""),
    ("GET", "/api/", ""),
    ("GET", "/api/users", ""),
    ("GET", "/api/users?page=2&sort=name", ""),
    ("GET", "/api/users/7/fields", ""),
    ("GET", "/api/auth", ""),
    ("GET", "/api/auth/", ""),
    ("GET", "/api/auth/login?next=/jobs", ""),
    ("GET", "/api/health/detailed", ""),
    ("GET", "/apis", ""),
    ("GET", "/API/users", ""),
    ("GET", "/ws", ""),
    ("GET", "/ws/", ""),
    ("GET", "/ws/fields", ""),
    ("GET", "/static", ""),
    ("GET", "/static/a.txt", ""),
    ("GET", "/static/a.txt?v=3", ""),
    ("GET", "/static/missing.txt", ""),
    ("GET", "/media", ""),
    ("GET", "/media/a.txt", ""),
    ("GET", "/health", ""),
    ("GET", "/health/", ""),
    ("GET", "/health/live", ""),
    ("GET", "/healthz", ""),
    ("GET", "/long", ""),
    ("GET", "/", "Accept-Encoding: gzip"),
    ("GET", "/long", "Accept-Encoding: gzip"),
    ("GET", "/api/users", "Accept-Encoding: gzip"),
    ("GET", "/health/", "Accept-Encoding: gzip"),
    ("GET", "/static/a.txt", "Accept-Encoding: gzip"),
    ("GET", "/static/a.txt", "Range: bytes=1-2"),
    ("GET", "/api/fields", "Cookie: session=7"),
    ("HEAD", "/", ""),
    ("HEAD", "/api/users", ""),
    ("HEAD", "/static/a.txt", ""),
    ("POST", "/", "Content-Length: 0"),
    ("POST", "/api/users", "Content-Length: 0"),
    ("POST", "/api", "Content-Length: 0"),
];

/// Response fields that are compared if the status is 200.
const FIELDS: [&str; 8] = [
    "node",
    "cache-control",
    "content-encoding",
    "content-security-policy",
    "strict-transport-security",
    "x-content-type-options",
    "x-frame-options",
    "x-xss-protection",
];

/// Differences that the manual describes: example, listener, and response field.
const DESCRIBED: [(&str, &str, &str); 2] = [
    ("nginx-app-with-api.toml", "http", "strict-transport-security"),
    ("haproxy-web-app.toml", "https", "cache-control"),
];

/// Starts the program that an example replaces, with listeners at these addresses.
fn start(configuration: &str, http: SocketAddr, https: SocketAddr) -> Option<(Option<Nginx>, Option<Haproxy>)> {
    let text = configuration.replace("listen 80;", &format!("listen {http};"));
    let text = text.replace("listen 443", &format!("listen {https}"));
    let text = text.replace("bind *:80", &format!("bind {http}")).replace("bind *:443", &format!("bind {https}"));
    Some(if text.contains("frontend") {
        (None, Some(Haproxy::start(&text, http, None)?))
    } else {
        (Some(Nginx::start_http(&format!("include /etc/nginx/mime.types;\n{text}"), http)?), None)
    })
}

/// Returns what clients notice in a response.
fn describe(response: &Response) -> BTreeMap<&'static str, String> {
    let mut described = BTreeMap::from([("status", response.status.to_string())]);
    if let Some(location) = response.field("location") {
        // nginx adds the scheme and the host to a path.
        let path = location.strip_prefix("http").and_then(|url| url.splitn(4, '/').nth(3));
        described.insert("location", path.map_or_else(|| location.to_owned(), |path| format!("/{path}")));
    }
    if response.status == 200 {
        for name in FIELDS {
            let values: BTreeSet<&str> = response.head.all(name).flat_map(|value| value.split(", ")).collect();
            described.insert(name, values.into_iter().collect::<Vec<_>>().join(", "));
        }
        if response.field("content-encoding").is_none() {
            described.insert("body", response.text());
        }
    }
    described
}

/// Returns the header fields that a node got, if its response contains them.
fn request_fields(response: &Response) -> Map<String, Value> {
    let mut fields: Map<String, Value> = serde_json::from_slice(&response.body).unwrap_or_default();
    fields.remove("connection");
    fields
}

/// Returns the differences between the response of an example and the original one, except those in [`DESCRIBED`].
fn find_differences(
    example: &str,
    listener: &str,
    path: &str,
    response: &Response,
    original: &Response,
) -> Vec<String> {
    let (mut described, mut expected) = (describe(response), describe(original));
    let mut differences = Vec::new();
    if path.ends_with("/fields") && described.remove("body").is_some() {
        expected.remove("body");
        // A peer adds more fields than the other programs.
        let fields = request_fields(response);
        for (name, value) in request_fields(original).iter().filter(|(name, value)| fields.get(*name) != Some(value)) {
            differences.push(format!("nodes get {name} {:?}, not {value}", fields.get(name)));
        }
    }
    for (what, value) in expected {
        if !DESCRIBED.contains(&(example, listener, what)) && described.get(what) != Some(&value) {
            differences.push(format!("{what} {:?}, not {value:?}", described.get(what)));
        }
    }
    differences
}

/// Returns the request lines and statuses in an access log in the format `combined`.
fn read_log(file: &Path) -> Vec<String> {
    let of_line = |line: &str| {
        let (_, rest) = line.split_once("] \"")?;
        let (request, rest) = rest.split_once("\" ")?;
        Some(format!("{request} {}", rest.split(' ').next()?))
    };
    let log = fs::read_to_string(file).expect("can read the log");
    let mut lines: Vec<String> = log.lines().filter_map(of_line).collect();
    // Workers log at the same time.
    lines.sort_unstable();
    lines
}

/// Sends all requests to the peer with an example and to the program that it replaces. Returns the differences.
fn compare(name: &str, apps: &[WebApp; 3]) -> Option<Vec<String>> {
    let mut example = Example::of(name);
    for address in example.addresses() {
        // All servers of one kind are the same app, so that its name does not depend on the balancing.
        let kind = match address.rsplit(':').next() {
            Some("3000") => 1,
            Some("80") => 2,
            _ => 0,
        };
        example = example.node(&address, apps[kind].address());
    }
    if name == "nginx-app-with-api.toml" {
        example = example.put("burst = 11", "burst = 11000").put("burst = 21", "burst = 21000");
    } else if name == "haproxy-app-with-api.toml" {
        example = example.put("burst = 20", "burst = 20000");
    }
    let [http, https] = [ports::free(), ports::free()];
    let configuration = example.original().to_owned();
    let Running { peer, machine } = example.start();
    for folder in ["/var/www/portal/static", "/var/www/shop/static", "/var/www/shop/media"] {
        if machine.path(folder).exists() {
            fs::write(machine.path(folder).join("a.txt"), "a file that is long enough for gzip\n")
                .expect("can write to the temporary folder");
        }
    }
    let running = start(&configuration, http, https)?;

    let host = if name.contains("app-with-api") || name.contains("fallback") {
        "portal.example.com"
    } else {
        "shop.example.com"
    };
    let tls = machine.authority.client(host);
    let mut differences = Vec::new();
    for (listener, original) in [("http", http), ("https", https)] {
        if listener == "https" && !configuration.contains("ssl") {
            continue;
        }
        for (method, path, field) in REQUESTS {
            let fields = if field.is_empty() { String::new() } else { format!("{field}\r\n") };
            let request = format!("{method} {path} HTTP/1.1\r\nHost: test\r\n{fields}\r\n");
            let [ours, theirs] = [peer.listener(listener), original].map(|address| {
                let mut client = if listener == "https" {
                    RawClient::connect_tls(address, &tls)
                } else {
                    RawClient::connect(address)
                };
                client.request(&request).unwrap_or_else(|error| panic!("{name}: {listener} {method} {path}: {error:?}"))
            });
            for difference in find_differences(name, listener, path, &ours, &theirs) {
                differences.push(format!("{listener} {method} {path} {field}: {difference}"));
            }
        }
    }
    let [log, original_log] =
        ["access.log", "access.log.nginx"].map(|name| machine.path("/var/log/evenkeel").join(name));
    if log.exists() {
        // Both programs write the last lines after the responses.
        let began = sys::now();
        while read_log(&log) != read_log(&original_log) {
            if began.elapsed() > WAIT_TIMEOUT {
                differences.push(format!("log: {:#?}, not {:#?}", read_log(&log), read_log(&original_log)));
                break;
            }
            pause(Duration::from_millis(50));
        }
    }
    drop(running);
    Some(differences)
}

#[test]
fn examples_answer_like_the_configurations_that_they_replace() {
    let Some(apps) = WebApp::start_each(["app", "web", "static"]) else { return };
    let mut differences = String::new();
    for name in [
        "nginx-app-with-api.toml",
        "nginx-fallback.toml",
        "haproxy-app-with-api.toml",
        "nginx-web-app.toml",
        "haproxy-web-app.toml",
        "nginx-api.toml",
    ] {
        let Some(found) = compare(name, &apps) else { continue };
        for difference in found {
            differences.push_str(&format!("{name}: {difference}\n"));
        }
    }
    assert!(differences.is_empty(), "{differences}");
}
