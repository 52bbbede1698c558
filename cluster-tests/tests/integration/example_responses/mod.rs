//! The examples in `deploy/examples` respond like the setups of nginx and HAProxy that they replace.
//!
//! The tables in `example_responses/` were recorded from those programs. A paragraph lists requests, each as `>` with
//! listener, method, target and perhaps a header, and then what they all get. `forwarded` is a header that the node
//! gets, and `*` stands for a difference that the manual describes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use cluster_tests::example::{Example, Running};
use cluster_tests::raw::{RawClient, Response};
use cluster_tests::wait::wait_until;
use cluster_tests::web_app::WebApp;

const TABLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/integration/example_responses");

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

/// Returns what clients and nodes notice of a request for this target.
fn describe(response: &Response, target: &str) -> BTreeMap<String, String> {
    let mut described = BTreeMap::from([("status".to_owned(), response.status.to_string())]);
    if let Some(location) = response.field("location") {
        // nginx adds the scheme and the host to a path.
        let path = location.strip_prefix("http").and_then(|url| url.splitn(4, '/').nth(3));
        let path = path.map_or_else(|| location.to_owned(), |path| format!("/{path}"));
        described.insert("location".into(), if path == target { "{target}".into() } else { path });
    }
    if response.status != 200 {
        return described;
    }
    for name in FIELDS.into_iter().filter(|name| response.field(name).is_some()) {
        let values: BTreeSet<&str> = response.head.all(name).flat_map(|value| value.split(", ")).collect();
        described.insert(name.into(), Vec::from_iter(values).join(", "));
    }
    if target.ends_with("/fields") {
        let fields: BTreeMap<String, String> = serde_json::from_slice(&response.body).expect("the node sends JSON");
        described.extend(
            fields
                .into_iter()
                .map(|(name, value)| (format!("forwarded {name}"), value)),
        );
    } else if response.field("content-encoding").is_none() && !response.body.is_empty() {
        let (text, length) = (response.text(), response.body.len());
        let body = if length > 100 {
            format!("{:?} of {length} bytes", &text[..20])
        } else {
            format!("{text:?}")
        };
        described.insert("body".into(), body);
    }
    described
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

/// Starts a peer with an example, without its rate limits.
fn start(name: &str, apps: &[WebApp; 3]) -> Running {
    let mut example = Example::of(name).with_test_host();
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
        example = example
            .put("burst = 11", "burst = 11000")
            .put("burst = 21", "burst = 21000");
    } else if name == "haproxy-app-with-api.toml" {
        example = example.put("burst = 20", "burst = 20000");
    }
    let Running { peer, machine } = example.start();
    for folder in ["/var/www/portal/static", "/var/www/shop/static", "/var/www/shop/media"] {
        if machine.path(folder).exists() {
            fs::write(
                machine.path(folder).join("a.txt"),
                "a file that is long enough for gzip\n",
            )
            .expect("can write to the temporary folder");
        }
    }
    Running { peer, machine }
}

/// Sends the requests of a table to the peer with its example, and compares the responses and the access log.
fn compare(name: &str, table: &str, apps: &[WebApp; 3]) {
    let Running { peer, machine } = start(name, apps);
    let tls = machine.authority.client(if name.contains("app-with-api") {
        "portal.example.com"
    } else {
        "shop.example.com"
    });
    let mut logged = Vec::new();
    for paragraph in table.split("\n\n") {
        let (requests, lines): (Vec<&str>, Vec<&str>) = paragraph.lines().partition(|line| line.starts_with("> "));
        let pairs = lines
            .iter()
            .map(|line| line.split_once(": ").expect("a name and a value"));
        let (any, mut expected): (BTreeMap<String, String>, BTreeMap<String, String>) = pairs
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .partition(|(_, value)| value == "*");
        let is_logged = expected.remove("logged").is_some();
        for request in requests {
            let words: Vec<&str> = request.splitn(5, ' ').collect();
            let (listener, line) = (words[1], format!("{} {} HTTP/1.1", words[2], words[3]));
            let address = peer.listener(listener);
            let mut client = if listener == "https" {
                RawClient::connect_tls(address, &tls)
            } else {
                RawClient::connect(address)
            };
            let field = words.get(4).map(|field| format!("{field}\r\n")).unwrap_or_default();
            let response = client
                .request(format!("{line}\r\nHost: test\r\n{field}\r\n"))
                .expect(request);
            let mut found = describe(&response, words[3]);
            // A peer adds more headers for nodes than the other programs.
            found.retain(|name, _| {
                expected.contains_key(name) || !any.contains_key(name) && !name.starts_with("forwarded ")
            });
            assert_eq!(found, expected, "{name} {request}");
            logged.extend(is_logged.then(|| format!("{line} {}", response.status)));
        }
    }
    if !logged.is_empty() {
        let log = machine.path("/var/log/evenkeel/access.log");
        wait_until("the lines of the access log", || read_log(&log).len() >= logged.len());
        logged.sort_unstable();
        assert_eq!(read_log(&log), logged, "{name}");
    }
}

#[test]
#[ignore = "system: needs python3"]
fn examples_respond_like_the_setups_that_they_replace() {
    let apps = WebApp::start_each(["app", "web", "static"]);
    for name in [
        "haproxy-app-with-api",
        "haproxy-web-app",
        "nginx-api",
        "nginx-app-with-api",
        "nginx-fallback",
        "nginx-web-app",
    ] {
        let table = fs::read_to_string(format!("{TABLES}/{name}.txt")).unwrap();
        compare(&format!("{name}.toml"), &table, &apps);
    }
}
