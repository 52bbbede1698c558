//! gRPC with the client and the server of grpcio, through the peers of a cluster.

use std::net::SocketAddr;

use cluster_tests::grpc::{Grpc, start_client};
use cluster_tests::loopback::Loopback;
use cluster_tests::peer::{Peer, evenkeel};
use cluster_tests::process::Process;
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_until};
use cluster_tests::{binary, ports, report};
use rustix::process::{Pid, Signal, kill_process};

/// Three peers in front of three servers.
struct Setup {
    peers: Vec<Peer>,
    servers: Vec<Grpc>,
    _cluster: Loopback,
}

impl Setup {
    fn start() -> Self {
        let servers: Vec<Grpc> = (0..3).map(|_| Grpc::start(None)).collect();
        let nodes = servers.iter().enumerate();
        let nodes: Vec<String> = nodes
            .map(|(at, of)| format!("{{ id = \"n{at}\", address = \"{}\" }}", of.address()))
            .collect();
        let sections = format!(
            r#"
            [api]
            listen = "127.0.0.1:0"
            [[listener]]
            name = "calls"
            listen = "127.0.0.1:0"
            pool = "calls"
            [[pool]]
            name = "calls"
            http2 = true
            strategy = "round_robin"
            max_body = "5MiB"
            health = {{ type = "grpc" }}
            node = [{}]
            [[pool]]
            name = "dead"
            http2 = true
            panic = "closed"
            node = [{{ id = "dead", address = "{}" }}]
            [[route]]
            name = "blocked"
            when = {{ path = "/test.Calls/Blocked" }}
            then = {{ refuse = 403 }}
            [[route]]
            name = "nowhere"
            when = {{ path = "/test.Calls/Nowhere" }}
            then = {{ pool = "dead" }}
            "#,
            nodes.join(", "),
            ports::free(),
        );
        let (cluster, program) = (Loopback::new(3), binary::evenkeel());
        let peers = cluster.start(&[&program, &program, &program], &sections);
        for (peer, (node, verdict)) in peers.iter().flat_map(|peer| {
            [("n0", "up"), ("n1", "up"), ("n2", "up"), ("dead", "down")].map(|expected| (peer, expected))
        }) {
            wait_until(node, || {
                peer.json(&format!("/api/v1/nodes/{node}"))["state"]["verdict"] == verdict
            });
        }
        wait_until("a leader", || {
            peers
                .iter()
                .all(|peer| peer.json("/api/v1/leader")["leader"].is_object())
        });
        Self {
            peers,
            servers,
            _cluster: cluster,
        }
    }

    fn client(&self, scenario: &str, peers: &[usize]) -> Process {
        let addresses: Vec<SocketAddr> = peers.iter().map(|&peer| self.peers[peer].listener("calls")).collect();
        start_client(scenario, &addresses)
    }

    /// Runs a command at the first peer.
    fn command(&self, arguments: &[&str]) {
        let output = evenkeel(&[arguments, &["--api", &self.peers[0].api().to_string()]].concat(), &[]);
        assert!(output.status.success(), "{arguments:?}: {}{}", output.out, output.err);
    }

    /// Starts a long stream through a peer, and returns it with the number of its server.
    fn begin_stream(&self, peer: usize) -> (Process, usize) {
        let mut client = self.client("stream", &[peer]);
        let address = result(&mut client, "server");
        (
            client,
            self.servers
                .iter()
                .position(|server| server.address().to_string() == address)
                .expect("a server"),
        )
    }
}

impl Drop for Setup {
    fn drop(&mut self) {
        // The first process of a peer ends with the test, and one that has replaced it does not.
        let response = self.peers[0].try_send("/api/v1/restart").ok();
        let status = response.and_then(|response| serde_json::from_slice::<serde_json::Value>(&response.body).ok());
        let process = status
            .and_then(|status| status["process"].as_u64())
            .filter(|id| *id != u64::from(self.peers[0].pid()));
        if let Some(process) = process.and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
            let _ = kill_process(process, Signal::KILL);
        }
    }
}

/// Waits for the line with this name that a client prints.
#[track_caller]
fn result(client: &mut Process, name: &str) -> String {
    let find = |log: &str| {
        let mut lines = log.split_inclusive('\n');
        lines.find_map(|line| {
            Some(
                line.strip_prefix(name)?
                    .strip_prefix(": ")?
                    .strip_suffix('\n')?
                    .to_owned(),
            )
        })
    };
    client.wait_log(name, WAIT_TIMEOUT, find)
}

#[test]
#[ignore = "system: needs Python packages"]
fn each_kind_of_call_gets_its_response_or_the_right_status_at_every_peer() {
    run_beside_others(|| {
        let mut setup = Setup::start();
        for peer in 0..3 {
            let mut client = setup.client("kinds", &[peer]);
            for (call, expected) in [
                ("unary", "(b'hello', True)"),
                ("large", "True"),
                ("server stream", "20"),
                ("client stream", "True"),
                ("both streams", "b'ABC'"),
                ("error", "NOT_FOUND as requested:"),
                ("deadline", "DEADLINE_EXCEEDED"),
                ("cancel", "CANCELLED"),
                ("servers", "3"),
                ("blocked", "PERMISSION_DENIED blocked by a routing rule"),
                ("too large", "RESOURCE_EXHAUSTED the request body is too large"),
                ("too large later", "RESOURCE_EXHAUSTED the request body is too large"),
                ("no node", "UNAVAILABLE no upstream server is available"),
            ] {
                let found = result(&mut client, call);
                assert!(found.starts_with(expected), "{call} at peer {peer}: {found}");
            }
        }
        let mut count = |line: &str| {
            setup
                .servers
                .iter_mut()
                .map(|of| of.process().log().matches(line).count())
                .sum::<usize>()
        };
        wait_until("the servers to learn of each deadline and cancellation", || {
            count("call ended") == 6
        });
        assert_eq!(
            count("time left 2\n") + count("time left 1\n"),
            3,
            "calls that have reached a server with their deadline"
        );
        let metrics = setup.peers[0].get("/metrics").text();
        for (status, calls) in [
            ("OK", 17),
            ("NOT_FOUND", 1),
            ("PERMISSION_DENIED", 1),
            ("UNAVAILABLE", 1),
            ("INTERNAL", 0),
        ] {
            let line = format!("evenkeel_listener_grpc_calls_total{{listener=\"calls\",status=\"{status}\"}} {calls}");
            assert!(
                metrics.lines().any(|found| found.trim_end_matches(".0") == line),
                "{line} in {metrics}"
            );
        }
    });
}

#[test]
#[ignore = "system: needs Python packages"]
fn no_call_is_lost_to_a_drain_or_a_restart_and_a_killed_node_ends_its_streams() {
    run_beside_others(|| {
        let mut setup = Setup::start();
        let mut load = setup.client("load", &[0, 1, 2]);
        let (mut stream, server) = setup.begin_stream(1);
        setup.command(&["drain", &format!("n{server}")]);
        assert_eq!(result(&mut stream, "end"), "500", "a stream at a drained node");

        let (mut stream, _) = setup.begin_stream(0);
        setup.command(&["restart"]);
        assert_eq!(result(&mut stream, "end"), "500", "a stream at a peer that restarts");
        // A server of grpcio that stops cancels the calls that it has not begun yet.
        load.signal(Signal::USR1);
        assert_eq!(result(&mut load, "end"), "OK");
        report::line(&format!("{} calls, none failed", result(&mut load, "calls")));

        let (mut stream, server) = setup.begin_stream(2);
        setup.servers[server].process().signal(Signal::USR2);
        assert_eq!(result(&mut stream, "end"), "500", "a stream at a node that stops");

        let (mut stream, server) = setup.begin_stream(1);
        setup.servers[server].process().kill();
        assert_eq!(
            result(&mut stream, "end"),
            "UNAVAILABLE the connection to the upstream server was lost"
        );
    });
}
