//! Five peers after faults of networks, machines and disks. Two minutes after the end of a fault at the latest, the
//! cluster is healthy, all peers use the same revision, each node runs once, and all five vote.
//!
//! Each fault has a cluster of its own, and all clusters run at the same time.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use cluster_tests::api::Request;
use cluster_tests::cluster::{Cluster, ClusterOptions, Shape};
use cluster_tests::time_limit::allowed;
use cluster_tests::turns::run_alone;
use cluster_tests::wait::{WAIT_TIMEOUT, pause, wait_for};
use cluster_tests::{binary, report};
use evenkeel::sys;
use rustix::process::Signal;
use serde_json::json;

const PEERS: usize = 5;
/// Duration of each fault. It is longer than all timeouts after which peers and nodes count as failed.
const FAULT: Duration = Duration::from_secs(25);
/// Time after the end of a fault in which all has to be as before.
const WHOLE_AGAIN_MAX: Duration = Duration::from_secs(120);
/// Time in which three of five electors have to elect a leader and commit a write.
const WRITE_MAX: Duration = Duration::from_secs(30);
/// The peer on whose machine the driver runs a node at first.
const MACHINE: usize = 4;

/// A name, the fault, and two peers that it spares. When the fault is over, these are killed: the others have to vote.
type Fault = (&'static str, fn(&mut Cluster), [usize; 2]);

const FAULTS: [Fault; 7] = [
    ("one path to the leader is broken", break_path_to_leader, [0, 1]),
    ("two electors lose their disks", lose_disks, [0, 1]),
    ("the machine of a node is cut off", cut_off_machine, [0, 1]),
    ("two machines lose power", stop_machines, [0, 1]),
    ("the leader hangs", freeze_leader, [0, 1]),
    ("all nodes fail", fail_nodes, [0, 1]),
    ("a third of all packets is lost", lose_packets, [3, 4]),
];

fn break_path_to_leader(cluster: &mut Cluster) {
    let ((leader, _), _) = cluster.wait_for_leader(&cluster.running());
    let behind = (leader + 1) % PEERS;
    cluster.network().cut(leader, behind);
    let began = sys::now();
    for value in (1..=10).cycle() {
        write_value(cluster, behind, value);
        if began.elapsed() > FAULT {
            break;
        }
        pause(Duration::from_secs(1));
    }
    cluster.network().heal();
}

fn lose_disks(cluster: &mut Cluster) {
    for peer in [3, 4] {
        cluster.kill_peer(peer);
        std::fs::remove_dir_all(cluster.memory(peer)).expect("the peer had a data folder");
    }
    for peer in [3, 4] {
        cluster.restart_peer(peer);
    }
}

fn cut_off_machine(cluster: &mut Cluster) {
    let is_recorded = || cluster.json(0, "/api/v1/catalog")["managed"]["containers"]["moving"].is_object();
    wait_for("the leader to record where the node runs", WAIT_TIMEOUT, || {
        is_recorded().then_some(())
    });
    for other in (0..PEERS).filter(|other| *other != MACHINE) {
        cluster.network().cut(MACHINE, other);
    }
    wait_for("the node to be moved", WHOLE_AGAIN_MAX, || {
        (running_copies(cluster) == 2).then_some(())
    });
    cluster.network().heal();
}

fn stop_machines(cluster: &mut Cluster) {
    for peer in [2, 3] {
        cluster.kill_peer(peer);
    }
    pause(FAULT);
    for peer in [2, 3] {
        cluster.restart_peer(peer);
    }
}

fn freeze_leader(cluster: &mut Cluster) {
    let ((leader, _), _) = cluster.wait_for_leader(&cluster.running());
    cluster.peer(leader).process().signal(Signal::STOP);
    pause(FAULT);
    cluster.peer(leader).process().signal(Signal::CONT);
}

fn fail_nodes(cluster: &mut Cluster) {
    for node in [0, 1] {
        cluster.kill_node(node);
    }
    pause(FAULT);
    for node in [0, 1] {
        cluster.start_node(node);
    }
}

fn lose_packets(cluster: &mut Cluster) {
    for one in 0..PEERS {
        for other in one + 1..PEERS {
            cluster.network().lose(one, other, 33);
        }
    }
    pause(FAULT);
    cluster.network().heal();
}

/// Writes a value at a peer, and asserts that the peer then uses it.
#[track_caller]
fn write_value(cluster: &Cluster, peer: usize, value: u64) {
    let (path, capacity) = ("/api/v1/regions/default", format!("{value}/s"));
    let request = Request::write("PUT", path, json!({ "capacity": capacity }));
    let is_accepted = || matches!(cluster.send(peer, &request).status, 200 | 201);
    wait_for("a peer to accept a write", WRITE_MAX, || is_accepted().then_some(()));
    let is_used = || cluster.json(peer, path)["capacity"] == capacity.as_str();
    wait_for("the peer to use it", WAIT_TIMEOUT, || is_used().then_some(()));
}

/// Folder with the driver, and with the process of each node that the driver has started.
fn machines() -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).join("machines")
}

/// Servers, a pool with a node that the driver moves, and its listener.
const CATALOG: &str = r#"
[[server]]
id = "s1"
region = "default"
address = "10.77.0.101"
[[server]]
id = "s2"
region = "default"
address = "10.77.0.102"
[[pool]]
name = "moving"
health = { type = "tcp", interval = "1s", fall = 2 }
failover = { driver = "machines", cooldown = "0s" }
[[pool.node]]
id = "moving"
address = "10.77.0.5:9000"
server = "s1"
[[listener]]
name = "moving"
listen = "0.0.0.0:8001"
protocol = "tcp"
pool = "moving"
"#;

/// An `exec` driver, which runs a node on the machine of its peer. A machine is a network namespace.
const DRIVER: &str = r#"#!/bin/sh
folder=$1 address=10.77.0.${2#p}:9000 program=$3
process=$folder/$(readlink /proc/self/ns/net)
order=$(cat)
is_running() { [ -s "$process" ] && kill -0 "$(cat "$process")" 2>/dev/null; }
case $order in
*'"action":"locate"'*)
    if is_running; then echo "{\"nodes\":{\"moving\":\"$address\"}}"; else echo '{"nodes":{}}'; fi ;;
*'"action":"switch"'*)
    if ! is_running; then
        # The limit of time ends the node if the test is killed.
        setsid timeout 900 "$program" --name moving --listen "$address" </dev/null >/dev/null 2>&1 &
        echo $! >"$process"
    fi
    echo "{\"address\":\"$address\"}" ;;
*'"action":"stop"'* | *'"action":"undo"'*)
    if is_running; then kill "$(cat "$process")"; fi
    rm -f "$process" ;;
esac
"#;

fn driver_command(peer: usize) -> [String; 5] {
    let folder = machines();
    let path = |path: &Path| path.to_str().expect("the path is text").to_owned();
    [
        "/bin/sh".to_owned(),
        path(&folder.join("driver")),
        path(&folder),
        format!("p{}", peer + 1),
        path(&binary::test_node()),
    ]
}

/// Runs the driver on the machine of a peer, and returns its output.
fn run_driver(cluster: &Cluster, peer: usize, action: &str) -> String {
    let command = driver_command(peer);
    cluster.network().host(peer).within(|| {
        let mut child = Command::new(&command[0])
            .args(&command[1..])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("can run a shell");
        let order = json!({ "action": action }).to_string();
        let mut stdin = child.stdin.take().expect("the stream is piped");
        stdin.write_all(order.as_bytes()).expect("the driver reads its order");
        drop(stdin);
        String::from_utf8(child.wait_with_output().expect("the driver ends").stdout).expect("the output is text")
    })
}

/// Returns the number of machines on which the node of the driver runs.
fn running_copies(cluster: &Cluster) -> usize {
    (0..PEERS)
        .filter(|peer| run_driver(cluster, *peer, "locate").contains("moving"))
        .count()
}

fn start_cluster() -> Cluster {
    let driver = |peer: usize| {
        let command = json!(driver_command(peer));
        format!(
            r#"
            [[driver]]
            name = "machines"
            type = "exec"
            locates = true
            command = {command}
            "#
        )
    };
    let special = ClusterOptions {
        catalog: CATALOG,
        sections: Some(driver),
        // A leader that finds the node down would start it on another machine.
        before_peers: Some(|cluster| drop(run_driver(cluster, MACHINE, "switch"))),
        ..ClusterOptions::default()
    };
    Cluster::start_with_options(
        Shape {
            peers: 5,
            nodes: 2,
            preset: "lan",
            health: None,
        },
        special,
    )
}

/// Returns everything that is not as before.
fn differences(cluster: &Cluster) -> Vec<String> {
    let mut found = Vec::new();
    let mut revisions = Vec::new();
    for peer in 0..PEERS {
        let [health, leader, catalog] =
            ["/api/health", "/api/v1/leader", "/api/v1/catalog"].map(|path| cluster.json(peer, path));
        let id = cluster.id(peer);
        if health["status"] != "healthy" {
            found.push(format!("{id}: {health}"));
        }
        if leader["electors"].as_array().map(Vec::len) != Some(PEERS) || leader["warnings"] != json!([]) {
            found.push(format!("{id}: {leader}"));
        }
        revisions.push((
            leader["leader"]["id"].clone(),
            catalog["revision"].clone(),
            catalog["etag"].clone(),
        ));
    }
    revisions.dedup();
    if revisions.len() != 1 {
        found.push(format!("different leaders or catalogs: {revisions:?}"));
    }
    let copies = running_copies(cluster);
    if copies != 1 {
        found.push(format!("a node runs {copies} times"));
    }
    found
}

/// Causes a fault, and asserts that all is as before soon after its end.
fn run((name, cause, spared): Fault) {
    let mut cluster = start_cluster();
    wait_for(&format!("a healthy cluster before: {name}"), WHOLE_AGAIN_MAX, || {
        differences(&cluster).is_empty().then_some(())
    });
    cause(&mut cluster);
    let ended = sys::now();
    loop {
        let left = differences(&cluster);
        if left.is_empty() {
            break;
        }
        assert!(
            ended.elapsed() < allowed(WHOLE_AGAIN_MAX),
            "after \"{name}\":\n{}",
            left.join("\n")
        );
        pause(Duration::from_secs(1));
    }
    report::line(&format!("{name}: all as before after {:.0?}", ended.elapsed()));
    for peer in spared {
        cluster.kill_peer(peer);
    }
    write_value(&cluster, 2, 77);
    (0..PEERS).for_each(|peer| drop(run_driver(&cluster, peer, "stop")));
}

#[test]
#[ignore = "soak: takes minutes"]
fn soak_timed_a_cluster_is_whole_two_minutes_after_any_fault() {
    run_alone(|| {
        std::fs::create_dir_all(machines()).expect("can create a folder");
        std::fs::write(machines().join("driver"), DRIVER).expect("can write the driver");
        thread::scope(|scope| {
            for fault in FAULTS {
                let thread = thread::Builder::new().name(fault.0.to_owned());
                thread
                    .spawn_scoped(scope, move || run(fault))
                    .expect("can start a thread");
            }
        });
    });
}
