//! `evenkeel deploy` with three peers and three nodes.

use std::{fs, thread};

use cluster_tests::load::{Load, Plan, failures};
use cluster_tests::loopback::Loopback;
use cluster_tests::node::{Behavior, NodeProcess};
use cluster_tests::peer::{CommandOutput, Peer, evenkeel};
use cluster_tests::wait::{pause, wait_until};
use serde_json::{Value, json};

use super::{output, start_three_peers};

/// Names its node in the file `$0`, and waits until the test has restarted the node.
const SCRIPT: &str =
    "echo $EVENKEEL_NODE $EVENKEEL_HOST:$EVENKEEL_PORT >$0.new; mv $0.new $0; while [ -e $0 ]; do sleep 0.05; done";

fn start(health: &str) -> (Vec<NodeProcess>, Loopback, Vec<Peer>) {
    let nodes = Vec::from_iter((0..3).map(|node| NodeProcess::start(&format!("web-{node}"))));
    let written = |pool: &str| -> String {
        nodes
            .iter()
            .enumerate()
            .map(|(at, of)| format!("{{ id = '{pool}-{at}', address = '{}' }},", of.address()))
            .collect()
    };
    let pool = |name: &str| {
        let keys = format!("avoid_silent_nodes = false\nhealth = {{ {health}, interval = '500ms', timeout = '3s' }}");
        format!(
            r"
            [[pool]]
            name = '{name}'
            {keys}
            node = [{}]
            ",
            written(name)
        )
    };
    // The pool `admin` has the same servers, and gets a part of the requests.
    let routes = r"
        [[route]]
        name = 'admin'
        when.path = '/admin'
        then.pool = 'admin'

        [[route]]
        name = 'all'
        then.pool = 'web'
        ";
    let (cluster, peers) = start_three_peers(&format!(
        "[alerts]\nresponse_ms = 30000\n{routes}{}{}",
        pool("web"),
        pool("admin")
    ));
    wait_until("usable nodes", || {
        peers
            .iter()
            .all(|peer| peer.json("/api/v1/cluster")["nodes"]["usable"] == 6)
    });
    (nodes, cluster, peers)
}

fn deploy(peer: &Peer, options: &str, command: &[&str]) -> CommandOutput {
    let arguments: Vec<&str> = ["deploy", "web"]
        .into_iter()
        .chain(options.split(' '))
        .chain(["--"])
        .collect();
    evenkeel(
        &[&arguments, command].concat(),
        &[("EVENKEEL_API", &peer.api().to_string())],
    )
}

/// Deploys a version that responds to its health check with this status. Returns the result in JSON.
fn deploy_version(peer: &Peer, nodes: &mut [NodeProcess], options: &str, status: u16) -> Value {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = folder.path().join("node");
    thread::scope(|scope| {
        let running = scope.spawn(|| deploy(peer, options, &["/bin/sh", "-c", SCRIPT, &file.to_string_lossy()]));
        while !running.is_finished() {
            if let Ok(line) = fs::read_to_string(&file) {
                let is_meant =
                    |(at, node): &(usize, &mut NodeProcess)| line == format!("web-{at} {}\n", node.address());
                let (_, node) = nodes
                    .iter_mut()
                    .enumerate()
                    .find(is_meant)
                    .expect("the variables name a node");
                node.kill();
                // The new version starts to listen only after the command has ended.
                fs::remove_file(&file).expect("the file exists");
                pause(std::time::Duration::from_millis(700));
                node.restart();
                node.set_behavior("*", Behavior::status(status));
            }
            pause(std::time::Duration::from_millis(20));
        }
        let CommandOutput { status, out, err } = running.join().expect("the command runs");
        let result: Value = serde_json::from_str(&out).unwrap_or_else(|_| panic!("{out}{err}"));
        assert!(
            status.success() == result["error"].is_null() && !err.contains("warning"),
            "{out}{err}"
        );
        result
    })
}

#[test]
fn a_deployment_under_load_fails_no_request_and_a_broken_version_stops_after_one_node() {
    let (mut nodes, _cluster, peers) = start("type = 'http', path = '/health'");
    let load = |(peer, path): (&Peer, &str)| {
        let request = format!("POST {path} HTTP/1.1\r\nHost: shop.test\r\nContent-Length: 1\r\n\r\nx");
        Load::start(&Plan {
            request,
            ..Plan::get(peer.listener("web"), 20)
        })
    };
    let loads: Vec<Load> = peers.iter().zip(["/order", "/order", "/admin"]).map(load).collect();

    let good = deploy_version(&peers[1], &mut nodes, "--json", 200);
    assert_eq!(
        good,
        json!({ "deployed": ["web-0", "web-1", "web-2"], "skipped": [], "drained": [], "error": null })
    );
    let broken = deploy_version(&peers[2], &mut nodes, "--json --check-timeout 3s", 500);
    assert_eq!(
        (&broken["deployed"], &broken["drained"]),
        (&json!([]), &json!(["web-0", "admin-0"]))
    );
    assert!(
        broken["error"]
            .as_str()
            .unwrap()
            .contains("web-0 is not healthy after 3 s: "),
        "{broken}"
    );
    let repeated = deploy_version(&peers[1], &mut nodes, "--json --check-timeout 3s", 500);
    assert_eq!(
        repeated["drained"], broken["drained"],
        "a repetition harms no further node"
    );
    assert!(
        peers[0]
            .json("/api/v1/problems")
            .to_string()
            .contains("started by deploy (")
    );
    assert_eq!(deploy_version(&peers[0], &mut nodes, "--json", 200), good);

    let outcomes: Vec<_> = loads.into_iter().flat_map(Load::stop).collect();
    assert!(
        outcomes.len() > 500 && failures(&outcomes, 3).is_empty(),
        "{:?}",
        failures(&outcomes, 3)
    );
    assert_eq!(
        output(&peers[0], "requests"),
        "No failed or slow request is known\n",
        "no retry was needed"
    );
}

#[test]
fn drained_nodes_are_skipped_and_the_last_usable_one_needs_force() {
    let (_nodes, _cluster, peers) = start("type = 'tcp'");
    let drained = || output(&peers[0], "nodes").matches("draining").count();
    let missing = deploy(&peers[0], "--json", &["/no/such/program"]);
    assert!(
        !missing.err.contains("warning") && missing.err.contains("Cannot run"),
        "{}",
        missing.err
    );
    assert_eq!(drained(), 0);

    output(&peers[0], "drain web-0 --no-wait");
    let failed = deploy(&peers[0], "--json", &["/bin/false"]);
    assert!(
        failed.status.code() == Some(1) && failed.err.contains("Node web-1 stays drained"),
        "{}",
        failed.err
    );
    assert_eq!(
        deploy(&peers[0], "--node web-1", &["/bin/true"]).out,
        "Deployed 1 node of pool web\n"
    );
    output(&peers[0], "drain web-1 --no-wait");
    let last = deploy(&peers[0], "--json", &["/bin/true"]);
    assert!(last.err.contains("Node web-2 is the last usable node"), "{}", last.err);
    let forced = deploy(&peers[0], "--force", &["/bin/true"]);
    assert_eq!(
        (forced.out.as_str(), drained()),
        ("Deployed 1 node of pool web; skipped web-0, web-1\n", 2)
    );
}

#[test]
fn a_deployment_is_refused_while_another_one_runs() {
    let (_nodes, _cluster, peers) = start("type = 'tcp'");
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("node");
    thread::scope(|scope| {
        // If the test fails, this removes the file. The command would otherwise wait forever, and the scope with it.
        let _folder = folder;
        let first = scope.spawn(|| {
            deploy(
                &peers[0],
                "--node web-1",
                &["/bin/sh", "-c", SCRIPT, &file.to_string_lossy()],
            )
        });
        wait_until("the command", || file.exists());
        let second = deploy(&peers[1], "--force", &["/bin/true"]);
        fs::remove_file(&file).unwrap();
        assert!(
            second.err.contains("Another deployment of pool web is at node web-1"),
            "{second:?}"
        );
        assert_eq!((second.status.code(), second.out.as_str()), (Some(1), ""));
        assert!(first.join().unwrap().status.success());
    });
}

#[test]
fn a_repeated_deployment_starts_with_the_failed_node_although_another_one_is_down() {
    let (mut nodes, _cluster, peers) = start("type = 'tcp'");
    assert_eq!(
        deploy(&peers[0], "--node web-1", &["/bin/false"]).status.code(),
        Some(1)
    );
    nodes[0].kill();
    wait_until("the node to be down", || {
        peers[0].json("/api/v1/nodes/web-0")["state"]["verdict"] == "down"
    });
    let repeated = deploy(&peers[0], "--json", &["/bin/false"]);
    assert!(
        repeated.err.contains("The command has failed for node web-1"),
        "{}",
        repeated.err
    );
}
