//! Tests that this version opens the data folders of clusters of released versions, and continues with everything in
//! them.
//!
//! Each release has a folder named after its commit: `data_folder_<peer>.tar.gz` is the data folder of one of three
//! peers, and `data_folder.json` has the responses of their API about its content. The peers use the public key of
//! loopback clusters. Their clocks were set to the year 2100, because a peer removes history that is older than a year.
//!
//! A new release is recorded with its own binary, with libfaketime, and with what the tests of certificates need:
//!
//! ```sh
//! EVENKEEL_TEST_BINARY=target/debug/evenkeel RELEASE=$(git rev-parse --short HEAD) \
//!     LIBFAKETIME=$(dpkg -L libfaketime | grep MT.so) \
//!     cargo test --package cluster-tests --test released record_the_data_folders -- --ignored
//! ```

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use cluster_tests::api::{Api, Request};
use cluster_tests::peer::{Peer, evenkeel, write_settings};
use cluster_tests::process::{Process, Spawn};
use cluster_tests::raw::get_once;
use cluster_tests::wait::{WAIT_TIMEOUT, pause, wait_for, wait_until};
use cluster_tests::{binary, environment, ports};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::shared_state;

const PEERS: [&str; 3] = ["p1", "p2", "p3"];
/// Query for the day of the recorded history.
const DAY: &str = "since=2100-01-01T00:00:00Z&until=2100-01-02T00:00:00Z";
/// Addresses of the nodes that run while a release is recorded. No node runs there when its data folders are opened.
const NODES: [&str; 2] = ["127.71.2.1:9071", "127.71.2.2:9071"];
/// The start of a recorded peer's clock.
const CLOCK: &str = "@2100-01-01 12:00:00";

/// Cluster of three peers on loopback. `folders` contains the data folder of each peer, named after its id.
struct Cluster {
    peers: Vec<Peer>,
}

impl Cluster {
    /// Starts the peers. `sections` are added to their settings.
    fn start(folders: &Path, sections: &str, variables: &[(&str, String)]) -> Self {
        let addresses = PEERS.map(|_| ports::free());
        let spawn = |at: usize| {
            let folder = tempfile::tempdir().expect("a temporary folder");
            let file = write_settings(
                folder.path(),
                &(settings(at, &addresses, &folders.join(PEERS[at])) + sections),
            );
            let spawn = Spawn::new(format!("evenkeel {}", PEERS[at]), &binary::evenkeel(), Signal::KILL);
            let spawn = spawn.arg("run").arg("--config").arg(file);
            variables
                .iter()
                .fold(spawn, |spawn, (name, value)| spawn.env(name, value))
                .start(folder)
        };
        // A new cluster waits for all of its electors.
        let started: Vec<Process> = (0..PEERS.len()).map(spawn).collect();
        Self {
            peers: started.into_iter().map(Peer::await_ready_of).collect(),
        }
    }

    /// Waits until all peers know the same leader, and returns its id.
    fn wait_for_leader(&self) -> String {
        let leader = |peer: &Peer| peer.json("/api/v1/leader")["leader"]["id"].as_str().map(str::to_owned);
        let find_leader = || {
            let first = leader(&self.peers[0])?;
            self.peers
                .iter()
                .all(|peer| leader(peer).as_ref() == Some(&first))
                .then_some(first)
        };
        wait_for("one leader", WAIT_TIMEOUT, find_leader).0
    }

    /// Waits until each peer sees all peers as alive. It asks only peers that it knows for their history, and an
    /// election can be faster than gossip.
    fn wait_for_members(&self) {
        let sees_all = |peer: &Peer| {
            let list = peer.json("/api/v1/peers");
            list["items"]
                .as_array()
                .into_iter()
                .flatten()
                .filter(|row| row["state"] == "alive")
                .count()
                == PEERS.len()
        };
        wait_until("all peers to see each other", || self.peers.iter().all(sees_all));
    }

    /// Sends a write to the first peer.
    fn write(&self, method: &str, path: &str, body: Value) {
        let api = Api {
            address: self.peers[0].api(),
            namespace: None,
        };
        let response = api
            .request(&Request::write(method, path, body), WAIT_TIMEOUT)
            .expect("the API responds");
        assert!(
            (200..300).contains(&response.status),
            "{method} {path}: {} {}",
            response.status,
            response.json
        );
    }

    /// Moves `web-1` to this server and waits until `is_done` returns true for the current plans. Only the first peer
    /// has the driver for the move, and the driver remembers earlier operations on the node.
    fn move_node(&self, server: &str, is_done: impl Fn(&[Value]) -> bool) {
        self.write(
            "POST",
            "/api/v1/nodes/web-1/move",
            json!({ "to": server, "ignore_limits": true }),
        );
        let plans = || {
            self.peers[0].json("/api/v1/failover")["plans"]
                .as_array()
                .cloned()
                .unwrap_or_default()
        };
        wait_until("the node to be moved", || is_done(&plans()));
    }
}

/// Returns the settings of a peer. Their catalog is used only until the cluster has one.
fn settings(at: usize, addresses: &[SocketAddr; 3], data: &Path) -> String {
    let [one, two] = NODES;
    let seeds = addresses.map(|address| format!("\"{address}\"")).join(", ");
    let servers = [1, 2, 3].map(|rack| {
        format!(
            r#"
            [[server]]
            id = "rack-{rack}"
            region = "default"
            address = "127.1.0.{rack}"
            "#
        )
    });
    let servers = servers.concat();
    let driver = r#"
        [[driver]]
        name = "hand"
        type = "exec"
        command = ["/bin/sh", "-c", "cat > /dev/null"]
        "#;
    format!(
        r#"
        [peer]
        id = "{}"
        data_dir = {data:?}
        workers = 2

        [api]
        listen = "127.0.0.1:0"

        [cluster]
        listen = "{}"
        preset = "wan"
        seeds = [{seeds}]
        electors = ["p1", "p2", "p3"]

        [history]
        interval = "1s"
        {}

        [[listener]]
        name = "web"
        listen = "127.0.0.1:0"
        protocol = "http"
        pool = "web"
        {servers}

        [[pool]]
        name = "web"
        health = {{ type = "none" }}
        failover = {{ driver = "hand", enabled = false }}
        node = [
            {{ id = "web-1", address = "{one}", server = "rack-1" }},
            {{ id = "web-2", address = "{two}" }},
        ]

        [[pool]]
        name = "gone"
        health = {{ type = "tcp", interval = "250ms", rise = 1, fall = 2 }}
        node = [{{ id = "gone-1", address = "127.1.0.9:9" }}]
        "#,
        PEERS[at],
        addresses[at],
        if at == 0 { driver } else { "" },
    )
}

/// Returns the responses of a peer about everything that its data folder must keep.
fn content(peer: &Peer) -> Value {
    let catalog = peer.json("/api/v1/catalog");
    let history = peer.json("/api/v1/catalog/history")["items"].clone();
    let revisions = history
        .as_array()
        .into_iter()
        .flatten()
        .map(|record| record["revision"].to_string());
    let desired = revisions.map(|revision| {
        let then = peer.json(&format!("/api/v1/catalog/history/{revision}"))["desired"].clone();
        (revision, then)
    });
    json!({
        "revision": catalog["revision"],
        "etag": catalog["etag"],
        "desired": catalog["desired"],
        "managed": catalog["managed"],
        "history": history,
        "desired_then": desired.collect::<serde_json::Map<_, _>>(),
        "events": all_pages(peer, "/api/v1/history/events?"),
        "samples": all_pages(peer, "/api/v1/history/samples?resolution=measured&"),
    })
}

/// Reads all pages of a list for the recorded day.
fn all_pages(peer: &Peer, path: &str) -> Vec<Value> {
    let (mut items, mut after) = (Vec::new(), String::new());
    loop {
        let (page, _) = wait_for("a response with data of all peers", WAIT_TIMEOUT, || {
            let page = peer.json(&format!("{path}{DAY}{after}"));
            (page["missing_peers"] == json!([])).then_some(page)
        });
        items.extend(
            page["items"]
                .as_array()
                .unwrap_or_else(|| panic!("{path}: {page}"))
                .iter()
                .cloned(),
        );
        match page["next"].as_str() {
            Some(next) => after = format!("&after={next}"),
            None => return items,
        }
    }
}

/// Reduces each event to the fields that identify it. Its summary is text for people and may change.
fn event_keys(content: &Value) -> BTreeSet<String> {
    let items = content["events"].as_array().expect("a list of events");
    let event_key = |event: &Value| {
        let told_by: BTreeSet<&str> = event["told_by"].as_array()?.iter().filter_map(Value::as_str).collect();
        Some(json!([event["id"], event["at"], event["kind"], told_by]).to_string())
    };
    items.iter().filter_map(event_key).collect()
}

/// Returns true if `now` contains all of `before`. Later versions may add fields, and the cluster measured more after
/// the record was made.
fn contains(now: &Value, before: &Value) -> bool {
    match (now, before) {
        (Value::Object(now), Value::Object(before)) => before
            .iter()
            .all(|(key, before)| now.get(key).is_some_and(|now| contains(now, before))),
        (Value::Array(now), Value::Array(before)) => {
            now.len() >= before.len() && now.iter().zip(before).all(|(now, before)| contains(now, before))
        }
        _ => now == before,
    }
}

fn releases() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released");
    let entries = fs::read_dir(folder)
        .expect("a folder of releases")
        .map(|entry| entry.expect("the entry can be read").path());
    let mut releases: Vec<PathBuf> = entries
        .filter(|entry| entry.join("data_folder.json").is_file())
        .collect();
    releases.sort();
    releases
}

/// Returns the files that peers have marked as damaged below a folder.
fn damaged(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    let found = entries.flat_map(|path| {
        let is_damaged = path
            .file_name()
            .is_some_and(|name| name.to_string_lossy().contains("damaged"));
        if is_damaged { vec![path] } else { damaged(&path) }
    });
    found.collect()
}

#[test]
fn a_cluster_continues_with_the_data_folders_of_every_release() {
    let releases = releases();
    assert!(!releases.is_empty());
    for release in releases {
        let folders = tempfile::tempdir().expect("a temporary folder");
        for peer in PEERS {
            let archive = release.join(format!("data_folder_{peer}.tar.gz"));
            let unpacked = Command::new("tar")
                .arg("-xmzf")
                .arg(archive)
                .arg("-C")
                .arg(folders.path())
                .status();
            assert!(
                unpacked.is_ok_and(|status| status.success()),
                "the data folder of {peer} is unpacked"
            );
        }
        let recorded = fs::read(release.join("data_folder.json")).expect("the recorded responses of the release");
        expect_cluster_continues(folders.path(), &serde_json::from_slice(&recorded).expect("JSON"));
    }
}

fn expect_cluster_continues(folders: &Path, recorded: &Value) {
    // The first releases had no such state.
    let shared = recorded.get("shared");
    let cluster = Cluster::start(folders, shared.map_or("", |_| shared_state::LISTENER), &[]);
    cluster.wait_for_leader();
    cluster.wait_for_members();
    for peer in &cluster.peers {
        shared
            .into_iter()
            .for_each(|shared| shared_state::expect_kept(peer, shared));
        wait_until("the committed catalog", || {
            peer.json("/api/v1/catalog")["revision"].as_u64() >= recorded["revision"].as_u64()
        });
        let now = content(peer);
        for part in ["etag", "desired", "history", "desired_then", "samples"] {
            assert!(
                contains(&now[part], &recorded[part]),
                "{part} was {}\nand is now {}",
                recorded[part],
                now[part]
            );
        }
        for part in ["nodes", "servers", "attempts"] {
            let (now, before) = (&now["managed"][part], &recorded["managed"][part]);
            assert!(contains(now, before), "{part} was {before}\nand is now {now}");
        }
        let lost: Vec<String> = event_keys(recorded).difference(&event_keys(&now)).cloned().collect();
        assert!(lost.is_empty(), "these events are lost: {lost:#?}");
        let drain = &peer.json("/api/v1/nodes/web-2")["drain"];
        assert!(drain.is_object(), "the drain continues: {drain}");
        // The alert that was active is still active, with its original time.
        let is_original = |alert: &Value| {
            let raised_at = alert["raised_at"].as_str().unwrap_or_default();
            alert["name"] == "node_down:gone" && raised_at.starts_with("2100-01-01T12:")
        };
        wait_until("the active alert with its original time", || {
            peer.json("/api/v1/alerts")["items"]
                .as_array()
                .is_some_and(|alerts| alerts.iter().any(is_original))
        });
    }
    let printed = evenkeel(
        &["catalog", "history"],
        &[("EVENKEEL_API", &cluster.peers[1].api().to_string())],
    );
    let rows: Vec<&str> = printed
        .out
        .lines()
        .skip(1)
        .filter_map(|row| row.split_whitespace().next())
        .collect();
    let records = recorded["history"].as_array().expect("a list");
    assert_eq!(
        rows,
        records
            .iter()
            .map(|record| record["revision"].to_string())
            .collect::<Vec<_>>(),
        "{printed:?}"
    );

    // The cluster accepts writes on top of the old data, and the driver accepts the fencing token.
    cluster.write("PUT", "/api/v1/regions/later", json!({}));
    cluster.move_node("rack-3", |plans| plans.iter().any(|plan| plan["step"] == "verify"));
    for peer in &cluster.peers {
        let log = peer.log();
        let bad: Vec<&str> = log
            .lines()
            .filter(|line| line.contains(" ERROR ") || line.contains("damage"))
            .collect();
        assert!(bad.is_empty(), "{bad:#?}");
    }
    let damaged = damaged(folders);
    assert!(damaged.is_empty(), "{damaged:?}");
}

#[test]
#[ignore = "it records a release, as the head of this file says"]
fn record_the_data_folders() {
    let variable = |name: &str| {
        let value = environment::variable(name).unwrap_or_else(|| panic!("set {name}"));
        value.into_string().expect("a text")
    };
    let release = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/released")
        .join(variable("RELEASE"));
    let clock = [
        ("LD_PRELOAD", variable("LIBFAKETIME")),
        ("FAKETIME", CLOCK.to_owned()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
        ("TZ", "UTC".to_owned()),
    ];
    let folders = tempfile::tempdir().expect("a temporary folder");
    let _nodes = NODES.map(|listen| {
        let spawn = Spawn::new(format!("test-node {listen}"), &binary::test_node(), Signal::TERM);
        let mut node = spawn
            .args(["--name", "web", "--listen", listen, "--more", "0"])
            .start(tempfile::tempdir().expect("a temporary folder"));
        node.wait_log("the control address", WAIT_TIMEOUT, |log| {
            log.contains("control ").then_some(())
        });
        node
    });
    let (catalog, root) = shared_state::order_certificate(&PEERS.map(|peer| folders.path().join(peer)));
    let mut cluster = Cluster::start(folders.path(), &format!("{}{catalog}", shared_state::LISTENER), &clock);
    cluster.wait_for_leader();
    let revision = |peer: &Peer| peer.json("/api/v1/catalog")["revision"].as_u64();
    wait_until("a first catalog", || {
        cluster.peers.iter().all(|peer| revision(peer).is_some())
    });
    cluster.write("PUT", "/api/v1/regions/south", json!({}));
    let node = json!({ "address": NODES[0], "server": "rack-1", "weight": 7 });
    cluster.write("PUT", "/api/v1/nodes/web-1", node);
    cluster.move_node("rack-2", <[Value]>::is_empty);
    cluster.write("POST", "/api/v1/servers/rack-1/blacklist", json!({ "reason": "disk" }));
    for peer in &cluster.peers {
        (0..20).for_each(|_| {
            assert_eq!(
                get_once(peer.listener("web"), "/").map(|response| response.status),
                Some(200)
            );
        });
    }
    cluster.write("POST", "/api/v1/nodes/web-2/drain", json!({}));
    let is_reported = |kind: &str| {
        let events = all_pages(&cluster.peers[0], "/api/v1/history/events?");
        events
            .iter()
            .any(|event| event["kind"] == kind && event["told_by"].as_array().map(Vec::len) >= Some(1))
    };
    for kind in ["alert_raised", "verdict_changed", "plan_ended", "catalog_changed"] {
        wait_for(kind, 3 * WAIT_TIMEOUT, || is_reported(kind).then_some(()));
    }
    let cookie = shared_state::create(&cluster.peers[0], &root, |method, path, body| {
        cluster.write(method, path, body);
    });
    // Waits until the samples include the last requests and all peers have them.
    pause(Duration::from_secs(6));
    let mut recorded = content(&cluster.peers[0]);
    recorded["shared"] = shared_state::record(&cluster.peers[0], &root, &cookie);
    let samples = recorded["samples"].as_array_mut().expect("a list of samples");
    let last_ms = samples.last().and_then(|last| last["at_ms"].as_u64()).expect("samples");
    samples.retain(|sample| sample["at_ms"].as_u64() < Some(last_ms - 3_000));
    for peer in &mut cluster.peers {
        assert!(peer.process().terminate().success());
    }
    fs::create_dir_all(&release).expect("a folder for the release");
    let text = serde_json::to_string_pretty(&recorded).expect("JSON has a text");
    fs::write(release.join("data_folder.json"), text + "\n").expect("the folder takes a file");
    for peer in PEERS {
        let archive = release.join(format!("data_folder_{peer}.tar.gz"));
        let mut tar = Command::new("tar");
        tar.args([
            "--sort=name",
            "--owner=0",
            "--group=0",
            "--numeric-owner",
            "--mtime=2000-01-01",
            "--exclude=lock",
        ]);
        let packed = tar
            .args(["-I", "gzip -9n", "-cf"])
            .arg(archive)
            .arg("-C")
            .arg(folders.path())
            .arg(peer)
            .status();
        assert!(
            packed.is_ok_and(|status| status.success()),
            "the data folder of {peer} is packed"
        );
    }
}
