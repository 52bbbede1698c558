//! Runs a configuration and its translation before the same nodes, and compares what they do with requests.
//!
//! A configuration names the ports 80, 443 and 8081, the nodes `NODE_A` to `NODE_C`, and its folder as `FOLDER`.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::Path;

use cluster_tests::certificates::Authority;
use cluster_tests::haproxy::Haproxy;
use cluster_tests::nginx::Nginx;
use cluster_tests::node::TestNode;
use cluster_tests::peer::{self, Peer};
use cluster_tests::raw::RawClient;
use cluster_tests::{need, ports};
use serde_json::Value;
use tempfile::TempDir;

use super::findings::{Difference, is_announced};

const PORTS: [u16; 3] = [80, 443, 8_081];
/// The name in the certificate, for which all TLS clients ask.
const TLS_NAME: &str = "shop.test";
/// The headers that belong to one connection or one moment.
const UNCOMPARED_HEADERS: [&str; 5] = [
    "connection",
    "keep-alive",
    "content-length",
    "transfer-encoding",
    "date",
];
/// The files in the folder. Each has its path as its content.
const FILES: [&str; 10] = [
    "www/index.html",
    "www/about.html",
    "www/404.html",
    "www/.env",
    "www/app.js",
    "www/static/site.css",
    "www/static/logo.PNG",
    "www/docs/index.html",
    "www/private/index.html",
    "media/photo.png",
];
const NGINX_PROCESS: &str = "daemon off; master_process off; pid pid; error_log stderr warn;";
const NGINX_FOLDERS: &str =
    "client_body_temp_path a; proxy_temp_path b; fastcgi_temp_path c; uwsgi_temp_path d; scgi_temp_path e;";

/// A request.
#[derive(Clone, Debug)]
pub(super) struct Probe {
    pub(super) port: u16,
    pub(super) method: &'static str,
    pub(super) host: String,
    pub(super) target: String,
    pub(super) headers: Vec<(&'static str, &'static str)>,
    /// The line that comes before the request, with its end; empty for none.
    pub(super) proxy_header: &'static str,
}

impl Probe {
    pub(super) fn get(port: u16, host: &str, target: &str) -> Self {
        Self {
            port,
            method: "GET",
            host: host.to_owned(),
            target: target.to_owned(),
            headers: Vec::new(),
            proxy_header: "",
        }
    }

    pub(super) fn with(mut self, name: &'static str, value: &'static str) -> Self {
        self.headers.push((name, value));
        self
    }
}

/// The parts of an exchange, by the names that findings use.
type Outcome = BTreeMap<String, String>;

/// The number of requests by their result.
#[derive(Debug, Default)]
pub(super) struct Tally {
    /// Those with the same status, node and target.
    pub(super) same: usize,
    /// Those of them that have reached a node.
    pub(super) forwarded: usize,
    pub(super) announced: usize,
}

pub(super) struct Judge {
    /// The output of `import --json`.
    pub(super) report: Value,
    pub(super) catalog: String,
    pub(super) nodes: [TestNode; 3],
    original_addresses: BTreeMap<u16, SocketAddr>,
    peer_addresses: BTreeMap<u16, SocketAddr>,
    authority: Authority,
    _processes: (Box<dyn Any>, Peer),
    _folder: TempDir,
}

impl Judge {
    pub(super) fn start(configuration: &str) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let authority = Authority::new();
        write_files(folder.path(), &authority);

        let nodes = ["A", "B", "C"].map(TestNode::start);
        let mut text = configuration.replace("FOLDER", folder.path().to_str().expect("a path in UTF-8"));
        for node in &nodes {
            text = text.replace(&format!("NODE_{}", node.name()), &node.address().to_string());
        }

        let (report, catalog, mut settings) = import(folder.path(), &text);
        let [original_addresses, peer_addresses] =
            [(); 2].map(|()| BTreeMap::from(PORTS.map(|port| (port, ports::free()))));
        for (port, address) in &peer_addresses {
            settings = settings.replace(&format!("\"0.0.0.0:{port}\""), &format!("\"{address}\""));
        }
        let peer = Peer::start_file(&format!("[api]\nlisten = '127.0.0.1:0'\n{settings}{catalog}"), &[]);

        let original = start_original(&text, report["program"] == "nginx", &original_addresses);
        Self {
            report,
            catalog,
            nodes,
            original_addresses,
            peer_addresses,
            authority,
            _processes: (original, peer),
            _folder: folder,
        }
    }

    /// Sends each request to both programs. Fails if a difference was not announced, or if Evenkeel is more open.
    pub(super) fn compare(&self, probes: &[Probe]) -> Tally {
        let mut tally = Tally::default();
        let mut failures = Vec::new();
        for probe in probes {
            let [original, evenkeel] =
                [&self.original_addresses, &self.peer_addresses].map(|addresses| self.send(probe, addresses));
            let status: u16 = evenkeel["status"].parse().unwrap_or_default();
            let differences = differences(&original, &evenkeel);

            let is_refused = ["401", "403", ""].contains(&original["status"].as_str());
            if is_refused && (status < 300 || !evenkeel["node"].is_empty()) && original["node"].is_empty() {
                failures.push(format!("{probe:?} is served, but was refused"));
            }
            for difference in differences
                .iter()
                .filter(|difference| !is_announced(&self.report, probe, status, difference))
            {
                failures.push(format!("{difference:?} for {probe:?}"));
            }

            if differences
                .iter()
                .any(|difference| ["status", "node", "target"].contains(&difference.part.as_str()))
            {
                tally.announced += 1;
            } else {
                tally.same += 1;
                tally.forwarded += usize::from(!evenkeel["node"].is_empty());
            }
        }

        let count = failures.len();
        failures.truncate(40);
        assert!(
            failures.is_empty(),
            "{count} differences:\n{}\n{}",
            failures.join("\n"),
            self.catalog
        );
        println!("{tally:?}");
        tally
    }

    /// Returns the status with which Evenkeel responds.
    pub(super) fn status(&self, probe: &Probe) -> String {
        self.send(probe, &self.peer_addresses)["status"].clone()
    }

    /// Returns one part of the exchange, such as `status`, with the original and with Evenkeel.
    pub(super) fn both(&self, probe: &Probe, part: &str) -> [String; 2] {
        let outcomes = [&self.original_addresses, &self.peer_addresses].map(|addresses| self.send(probe, addresses));
        outcomes.map(|mut outcome| outcome.remove(part).unwrap_or_default())
    }

    fn send(&self, probe: &Probe, addresses: &BTreeMap<u16, SocketAddr>) -> Outcome {
        for node in &self.nodes {
            node.forget();
        }
        let mut outcome = Outcome::from(["status", "node"].map(|part| (part.to_owned(), String::new())));
        let address = addresses[&probe.port];
        let mut client = match probe.port {
            443 => RawClient::connect_tls(address, &self.authority.client(TLS_NAME)),
            _ => match RawClient::try_connect(address) {
                // HAProxy rejects a connection with a reset, which may arrive before `connect` returns.
                Err(error) if error.kind() == ErrorKind::ConnectionReset => return outcome,
                result => result.expect("the port is open"),
            },
        };

        let headers: String = probe
            .headers
            .iter()
            .map(|(name, value)| format!("{name}: {value}\r\n"))
            .collect();
        let body = if probe.method == "POST" {
            "Content-Length: 2\r\n\r\nhi"
        } else {
            "\r\n"
        };
        let Probe {
            method, target, host, ..
        } = probe;
        // A program that closes the connection at this point gives no response below.
        let _ = client.send(probe.proxy_header);
        let response = client.request(format!("{method} {target} HTTP/1.1\r\nHost: {host}\r\n{headers}{body}"));

        if let Ok(response) = response {
            outcome.insert("status".to_owned(), response.status.to_string());
            outcome.insert("body".to_owned(), response.text());
            add_headers(&mut outcome, "response_header", &response.head.fields);
        }
        // The last node is asked only by checks.
        for node in &self.nodes[..2] {
            if let Some(request) = node.seen().requests.pop_back() {
                outcome.insert("node".to_owned(), node.name().to_owned());
                outcome.insert(
                    "target".to_owned(),
                    request.line.split(' ').nth(1).unwrap_or_default().to_owned(),
                );
                add_headers(&mut outcome, "request_header", &request.fields);
            }
        }

        if let Some(location) = outcome.get_mut("response_header:location") {
            let origin = format!("{}://{host}", if probe.port == 443 { "https" } else { "http" });
            *location = location.replace(&format!(":{}", address.port()), "");
            if location.starts_with('/') {
                location.insert_str(0, &origin);
            }
        }
        for value in outcome
            .values_mut()
            .filter(|value| **value == address.port().to_string())
        {
            *value = probe.port.to_string();
        }
        outcome
    }
}

fn write_files(folder: &Path, authority: &Authority) {
    for file in FILES {
        let path = folder.join(file);
        fs::create_dir_all(path.parent().expect("a folder")).expect("can create a folder");
        fs::write(path, file).expect("can write a file");
    }
    fs::rename(authority.issue_in_one(folder, &[TLS_NAME]), folder.join("tls.pem"))
        .expect("can rename the certificate");
}

/// Imports a configuration without running it. Returns true if that succeeds, and the verdict on its first directive
/// with this name.
pub(super) fn verdict_on(text: &str, directive: &str) -> (bool, String) {
    let folder = tempfile::tempdir().expect("a folder");
    let (report, ..) = import(folder.path(), text);

    let mut entries = report["directives"].as_array().expect("a list").iter();
    let entry = entries
        .find(|entry| entry["directive"] == directive)
        .expect("the file has the directive");
    (
        report["ok"] == true,
        entry["verdict"].as_str().expect("a verdict").to_owned(),
    )
}

/// Returns the report, the catalog and the settings.
fn import(folder: &Path, text: &str) -> (Value, String, String) {
    let [file, output] = ["original", "imported"].map(|name| folder.join(name).display().to_string());
    fs::write(&file, text).expect("can write the configuration");

    let result = peer::evenkeel(&["import", &file, "--output", &output, "--json"], &[]);
    let report: Value = serde_json::from_str(&result.out).unwrap_or_else(|_| panic!("{result:?}"));
    assert_eq!(report["faults"], serde_json::json!([]));
    assert_eq!(report["ok"], result.status.success());

    let [catalog, settings] =
        ["catalog", "settings"].map(|key| fs::read_to_string(report[key].as_str().expect("a path")).expect("a file"));
    (report, catalog, settings)
}

fn start_original(original: &str, is_nginx: bool, addresses: &BTreeMap<u16, SocketAddr>) -> Box<dyn Any> {
    let mut text = original.to_owned();
    let mut last = None;
    for (port, address) in addresses {
        let written = format!("{} *:{port}", if is_nginx { "listen" } else { "bind" });
        for end in [" ", ";", "\n"]
            .into_iter()
            .filter(|end| original.contains(&format!("{written}{end}")))
        {
            text = text.replace(
                &format!("{written}{end}"),
                &format!("{}{end}", written.replace(&format!("*:{port}"), &address.to_string())),
            );
            last = Some(*address);
        }
    }

    let address = last.expect("the configuration has a port");
    if is_nginx {
        let text = format!(
            "{NGINX_PROCESS}{}",
            text.replacen("http {", &format!("http {{ access_log off; {NGINX_FOLDERS}"), 1)
        );
        Box::new(Nginx::start_file(&need::program("nginx"), (&text, address), None))
    } else {
        Box::new(Haproxy::start(&text, address, None))
    }
}

fn add_headers(outcome: &mut Outcome, prefix: &str, headers: &[(String, String)]) {
    for (name, value) in headers {
        let name = name.to_ascii_lowercase();
        if !UNCOMPARED_HEADERS.contains(&name.as_str()) {
            let known = outcome.entry(format!("{prefix}:{name}")).or_default();
            *known += &format!("{}{value}", if known.is_empty() { "" } else { ", " });
        }
    }
}

/// Returns the parts that differ. With another status, that is the only one.
fn differences(original: &Outcome, evenkeel: &Outcome) -> Vec<Difference> {
    let parts: BTreeSet<&String> = original.keys().chain(evenkeel.keys()).collect();
    let has_same_status = original["status"] == evenkeel["status"];

    let mut differences = Vec::new();
    for part in parts.into_iter().filter(|part| has_same_status || *part == "status") {
        let [original, evenkeel] = [original, evenkeel].map(|outcome| outcome.get(part).cloned().unwrap_or_default());
        if original != evenkeel {
            differences.push(Difference {
                part: part.clone(),
                original,
                evenkeel,
            });
        }
    }
    differences
}
