//! Instances that register themselves.

use std::ops::Range;
use std::time::Duration;

use cluster_tests::api::{Api, Request};
use cluster_tests::cluster::{Cluster, ClusterOptions};
use cluster_tests::load::{Load, Plan, failures};
use cluster_tests::peer::{Peer, evenkeel};
use cluster_tests::process::Process;
use cluster_tests::time_limit::{assert_in_time, timeout_for};
use cluster_tests::turns::{run_alone, run_beside_others};
use cluster_tests::wait::{WAIT_TIMEOUT, pause, wait_for, wait_until};
use cluster_tests::{binary, report};
use evenkeel::sys;
use rustix::process::Signal;
use serde_json::json;

use super::{items, nodes_text, start_cluster, start_load, wait_for_nodes};

const SELF: &str = "/api/v1/pools/web/nodes/self";
const TTL: Duration = Duration::from_secs(3);

/// Starts nodes on the host of the client, from port 9000 on.
fn start_nodes(cluster: &Cluster, count: u16) -> Process {
    let spawn = cluster.client().spawn("test-node", &binary::test_node(), Signal::TERM);
    let spawn = spawn.args(["--listen", "0.0.0.0:9000", "--more", &(count - 1).to_string()]);
    let mut process = spawn.start(tempfile::tempdir().expect("can create a temporary folder"));
    process.wait_log("the nodes", WAIT_TIMEOUT, |log| log.contains("control ").then_some(()));
    process
}

fn renew(cluster: &Cluster, peer: usize, ports: Range<u16>) {
    for port in ports {
        let body = json!({ "address": cluster.client().address(), "port": port, "ttl": format!("{TTL:?}") });
        let response = cluster.send(peer, &Request::write("PUT", SELF, body));
        assert_eq!(response.status, 200, "{}", response.json);
    }
}

/// It runs alone: beside other tests, fifty renewals can take longer than a lease lasts.
#[test]
#[ignore = "system: needs root"]
fn timed_instances_count_while_they_renew_their_leases() {
    run_alone(|| {
        let mut cluster = start_cluster(3, ClusterOptions::default());
        let (_nodes, revision) = (
            start_nodes(&cluster, 50),
            cluster.json(0, "/api/v1/catalog")["revision"].clone(),
        );
        let has_nodes = |cluster: &Cluster, count| (0..3).all(|at| items(cluster, at, "/api/v1/nodes").len() == count);
        wait_until("50 nodes", || {
            renew(&cluster, 0, 9_000..9_050);
            has_nodes(&cluster, 50)
        });
        let text = nodes_text(&cluster, 2);
        assert!(text.contains("UNTIL") && text.contains("registered at p1"), "{text}");

        // These ten still pass their checks, so only the end of their leases removes them.
        renew(&cluster, 0, 9_040..9_050);
        let last_renewal = sys::now();
        wait_for("40 nodes", timeout_for(TTL * 2), || {
            renew(&cluster, 0, 9_000..9_040);
            has_nodes(&cluster, 40).then_some(())
        });
        let took = sys::now() - last_renewal;
        report::figure(
            "from the last renewal until no peer has an instance, with a ttl of 3 s",
            format!("{took:.2?}"),
        );
        assert!(took > TTL.mul_f32(0.9), "{took:?}");
        assert_in_time("the end of the leases", took, TTL * 2);
        let saved = |peer| std::fs::read_to_string(cluster.memory(peer).join("discovered.json")).unwrap_or_default();
        wait_until("the files", || {
            renew(&cluster, 0, 9_000..9_040);
            (0..3)
                .map(saved)
                .all(|text| text.contains(":9039") && !text.contains(":904"))
        });
        assert_eq!(cluster.json(0, "/api/v1/catalog")["revision"], revision);

        let path = format!("{SELF}?port=9039&address={}", cluster.client().address());
        assert_eq!(
            cluster.send(1, &Request::write("DELETE", &path, json!({}))).json["removed"],
            true
        );
        wait_until("39 nodes", || {
            renew(&cluster, 0, 9_000..9_039);
            has_nodes(&cluster, 39)
        });
        let drain = format!("/api/v1/nodes/web-{}-9000/drain", cluster.client().address());
        assert_eq!(cluster.send(2, &Request::write("POST", &drain, json!({}))).status, 200);

        // A peer that is cut off keeps the instances, also when it restarts.
        renew(&cluster, 0, 9_000..9_039);
        [0, 1].into_iter().for_each(|other| cluster.network().cut(other, 2));
        let cut = sys::now();
        while sys::now() < cut + Duration::from_secs(9) {
            renew(&cluster, 0, 9_000..9_039);
            pause(TTL / 6);
        }
        cluster.restart_peer(2);
        wait_for_nodes(&cluster, &[2], 39);
        assert_eq!(items(&cluster, 2, "/api/v1/nodes")[0]["state"]["admin"], "draining");
        cluster.network().heal();
        wait_until("no nodes", || has_nodes(&cluster, 0));
    });
}

#[test]
#[ignore = "system: needs root"]
fn the_command_drains_its_app_before_it_ends_it() {
    run_beside_others(|| {
        let cluster = start_cluster(2, ClusterOptions::default());
        let (host, api, app) = (cluster.network().host(0), cluster.api(0).address, binary::test_node());
        let register = |port: u16| {
            let options = format!(
                "register --pool web --port {port} --api {api} --address {} --",
                host.address()
            );
            let spawn = host
                .spawn("register", &binary::evenkeel(), Signal::TERM)
                .args(options.split(' '));
            let spawn = spawn
                .arg(&app)
                .args(["--name", &port.to_string(), "--listen", &format!("0.0.0.0:{port}")]);
            spawn.start(tempfile::tempdir().unwrap())
        };
        let (mut first, _second) = (register(9_000), register(9_001));
        wait_for_nodes(&cluster, &[0, 1], 2);
        let load = start_load(&cluster, 1, "test");
        let to = cluster.traffic(1);
        let slow = cluster.client().within(|| {
            let request = "POST /delay/700 HTTP/1.1\r\nHost: test\r\nContent-Length: 0\r\n\r\n".to_owned();
            Load::start(&Plan {
                request,
                ..Plan::busy(to, 8)
            })
        });
        wait_until("traffic", || {
            slow.inspect(|all| all.iter().any(|outcome| outcome.node() == Some("9000")))
        });
        assert!(first.terminate().success(), "{}", first.log());
        wait_for_nodes(&cluster, &[0, 1], 1);
        assert_eq!(failures(&[load.stop(), slow.stop()].concat(), 5), [""; 0]);
        assert!(
            host.within(|| std::net::TcpStream::connect((host.address(), 9_000)))
                .is_err(),
            "the app has ended"
        );
    });
}

#[test]
fn a_token_registers_only_its_own_address_in_its_own_pool() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("token").display().to_string();
    let user = evenkeel(&["token", "web", &file, "--role", "register", "--pool", "web"], &[]).out;
    let settings = r#"
        [api]
        listen = "127.0.0.1:0"

        [[pool]]
        name = "web"

        [[pool]]
        name = "db"
        "#;
    let peer = Peer::start_file(
        &format!("{settings}{user}addresses = [\"127.0.1.0/24\", \"169.254.0.0/16\"]\n"),
        &[],
    );
    let (api, token) = (
        Api {
            address: peer.api(),
            namespace: None,
        },
        std::fs::read_to_string(&file).unwrap(),
    );
    for (method, path, body, status) in [
        ("PUT", SELF, json!({ "port": 1 }), 200),
        ("PUT", SELF, json!({ "port": 1, "address": "127.0.1.7" }), 200),
        ("PUT", SELF, json!({ "port": 1, "address": "127.0.2.7" }), 403),
        ("PUT", SELF, json!({ "port": 1, "ttl": "2h" }), 422),
        ("PUT", SELF, json!({ "port": 0 }), 422),
        ("PUT", "/api/v1/pools/db/nodes/self", json!({ "port": 1 }), 403),
        ("PUT", "/api/v1/pools/none/nodes/self", json!({ "port": 1 }), 403),
        // The end of a lease has the same rules as its beginning, and no address is contacted if they fail.
        ("DELETE", &format!("{SELF}?port=1&address=169.254.0.1"), json!({}), 403),
        (
            "DELETE",
            &format!("{SELF}?port=1&address=::ffff:169.254.0.1"),
            json!({}),
            403,
        ),
        ("DELETE", &format!("{SELF}?port=1&address=127.0.2.7"), json!({}), 403),
        ("DELETE", &format!("{SELF}?port=1"), json!({}), 200),
        ("GET", "/api/v1/nodes", json!({}), 403),
        ("GET", "/ui/nodes", json!({}), 403),
    ] {
        let request = Request::write(method, path, body).field("Authorization", format!("Bearer {}", token.trim()));
        let response = api.request(&request, WAIT_TIMEOUT).unwrap();
        assert_eq!(response.status, status, "{request:?}: {}", response.json);
    }
}
