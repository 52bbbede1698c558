//! Health checks of real servers, of containers, and of nodes that report their own status.

use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster_tests::certificates::Authority;
use cluster_tests::cluster::{Cluster, ClusterOptions, Shape};
use cluster_tests::docker::{Engine, SOCKET};
use cluster_tests::grpc::Grpc;
use cluster_tests::mariadb::MariaDb;
use cluster_tests::mosquitto::Mosquitto;
use cluster_tests::nginx::Nginx;
use cluster_tests::node::{Behavior, TestNode, Then};
use cluster_tests::peer::{Peer, evenkeel, write_settings};
use cluster_tests::postgres::Postgres;
use cluster_tests::process::Spawn;
use cluster_tests::raw::RawClient;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::{pause, wait_for, wait_until};
use cluster_tests::{binary, need, procfs};
use rustix::process::Signal;

const TIMING: &str = "interval = \"100ms\", timeout = \"2s\", rise = 2, fall = 2";

/// Returns the verdict on a node, and the observations of its checks as JSON.
fn node_health(peer: &Peer, node: &str) -> (String, String) {
    let response = peer.json(&format!("/api/v1/nodes/{node}"));
    let verdict = response["state"]["verdict"].as_str().unwrap_or_default().to_owned();
    (
        verdict,
        peer.json(&format!("/api/v1/nodes/{node}/observations")).to_string(),
    )
}

fn wait_verdict(peer: &Peer, node: &str, verdict: &str, result: &str) {
    wait_until(&format!("{node} to be {verdict}: {result}"), || {
        let (current, observations) = node_health(peer, node);
        current == verdict && observations.contains(result)
    });
}

fn status_response(status: &str) -> Behavior {
    json_response(&format!("{{\"node\":{{\"status\":\"{status}\"}}}}"))
}

fn json_response(body: &str) -> Behavior {
    Behavior::raw(
        format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len()),
        Then::Keep,
    )
}

#[test]
fn a_degraded_node_gets_half_its_weight_and_an_unhealthy_node_nothing() {
    let nodes = TestNode::start_many(2);
    nodes
        .iter()
        .for_each(|node| node.set_behavior("/health", status_response("healthy")));
    let health = format!("{{ type = \"http\", path = \"/health\", json = \"node.status\", {TIMING} }}");
    let pool = Pool::new("web")
        .line("strategy = \"round_robin\"")
        .line("slow_start = \"0s\"")
        .checked(&health);
    let peer = Peer::start(&Settings::default().serve("http", pool.nodes(nodes.iter().map(TestNode::address))));
    wait_verdict(&peer, "web-1", "up", "healthy");
    wait_verdict(&peer, "web-2", "up", "healthy");
    let request_counts = || {
        let before: Vec<u64> = nodes
            .iter()
            .map(|node| node.inspect(|seen| seen.requests_total))
            .collect();
        let mut client = RawClient::connect(peer.listener("web"));
        for _ in 0..300 {
            assert_eq!(client.get("/").status, 200);
        }
        let after = nodes.iter().map(|node| node.inspect(|seen| seen.requests_total));
        after
            .zip(before)
            .map(|(after, before)| after - before)
            .collect::<Vec<_>>()
    };
    nodes[0].set_behavior("/health", status_response("degraded"));
    wait_verdict(&peer, "web-1", "degraded", "degraded");
    let [first, second] = request_counts()[..] else {
        panic!()
    };
    assert!(
        first.abs_diff(100) <= 5 && second.abs_diff(200) <= 5,
        "{first} {second}"
    );
    nodes[0].set_behavior("/health", status_response("unhealthy"));
    wait_verdict(&peer, "web-1", "down", "unhealthy");
    assert_eq!(request_counts()[0], 0);
    nodes[0].set_behavior("/health", status_response("ok"));
    wait_verdict(&peer, "web-1", "up", "ok");
    let [first, second] = request_counts()[..] else {
        panic!()
    };
    assert!(first.abs_diff(second) <= 5, "{first} {second}");
}

#[test]
#[ignore = "system: needs mosquitto_passwd"]
fn an_mqtt_broker_is_up_while_it_accepts_the_credentials() {
    let mut broker = Mosquitto::start_for("probe", "s3cr3t-pw");
    let open = Mosquitto::start();
    let health = |credentials: &str| format!("{{ type = \"mqtt\", {TIMING}{credentials} }}");
    let pool = |name: &str, broker: &Mosquitto, credentials: &str| {
        Pool::new(name).checked(&health(credentials)).nodes([broker.address()])
    };
    let settings = Settings::default()
        .serve(
            "tcp",
            pool("known", &broker, ", user = \"probe\", password = \"s3cr3t-pw\""),
        )
        .serve(
            "tcp",
            pool("wrong", &broker, ", user = \"probe\", password = \"s3cr3t\""),
        )
        .serve("tcp", pool("nobody", &broker, ""))
        .serve("tcp", pool("open", &open, ""));
    let peer = Peer::start(&settings);
    wait_verdict(&peer, "known-1", "up", "accepted");
    wait_verdict(&peer, "open-1", "up", "accepted");
    wait_verdict(&peer, "wrong-1", "down", "response: ");
    wait_verdict(&peer, "nobody-1", "down", "response: ");
    // A frozen broker still accepts connections, but no logins.
    broker.process().signal(Signal::STOP);
    wait_verdict(&peer, "known-1", "down", "response: timed out");
    broker.process().signal(Signal::CONT);
    wait_verdict(&peer, "known-1", "up", "accepted");
    broker.process().kill();
    wait_verdict(&peer, "known-1", "down", "connect: refused");
    for text in [
        peer.log(),
        peer.json("/api/v1/pools").to_string(),
        peer.json("/api/v1/nodes").to_string(),
    ] {
        assert!(!text.contains("s3cr3t"), "the password is not printed");
    }
}

#[test]
#[ignore = "system: needs mariadbd"]
fn mariadb_counts_no_aborted_connection_for_a_check_that_only_tests_its_port() {
    let mut server = MariaDb::start();
    let pool = |name: &str| {
        Pool::new(name)
            .checked(&format!("{{ {TIMING} }}"))
            .nodes([server.address()])
    };
    let settings = Settings::default()
        .serve("tcp", pool("db"))
        .serve("tcp", pool("with-header").line("proxy_protocol = \"v2\""));
    let peer = Peer::start(&settings);
    for node in ["db-1", "with-header-1"] {
        wait_verdict(&peer, node, "up", "connected");
    }
    let aborted = server.query_at(peer.listener("db"), "SHOW GLOBAL STATUS LIKE 'Aborted_connects'");
    assert_eq!(aborted, "Aborted_connects\t0");
    server.process().kill();
    wait_verdict(&peer, "db-1", "down", "connect: refused");
}

#[test]
#[ignore = "system: needs mariadbd"]
fn a_mysql_check_logs_in_so_that_the_server_counts_no_aborted_connection() {
    let mut server = MariaDb::start();
    server.query("CREATE USER evenkeel; CREATE USER locked IDENTIFIED BY 'pw'");
    let pool = |name: &str, more: &str| {
        Pool::new(name)
            .checked(&format!("{{ type = \"mysql\", {TIMING}{more} }}"))
            .nodes([server.address()])
    };
    let settings = Settings::default().serve("tcp", pool("db", ""));
    let peer = Peer::start(&settings);
    wait_verdict(&peer, "db-1", "up", "accepted");
    let count = |name: &str| -> u64 {
        let row = server.query(&format!("SHOW GLOBAL STATUS LIKE '{name}'"));
        row.split('\t')
            .next_back()
            .and_then(|count| count.parse().ok())
            .expect("a counter")
    };
    wait_until("20 checks", || count("Connections") > 40);
    assert_eq!((count("Aborted_connects"), count("Aborted_clients")), (0, 0));
    drop(peer);
    let peer = Peer::start(&Settings::default().serve("tcp", pool("db", ", user = \"locked\"")));
    wait_verdict(&peer, "db-1", "down", "Access denied for user 'locked'");
    server.query("ALTER USER locked IDENTIFIED BY ''");
    wait_verdict(&peer, "db-1", "up", "accepted");
    server.process().kill();
    wait_verdict(&peer, "db-1", "down", "connect: refused");
}

#[test]
#[ignore = "system: needs postgresql"]
fn a_postgres_check_reports_the_role_before_and_after_a_promotion() {
    let mut primary = Postgres::start();
    primary.create_user("probe", "s3cr3t-pw");
    let (replica, authority) = (primary.replica(), Authority::new());
    replica.enable_tls(&authority, &["127.0.0.1"]);
    let folder = tempfile::tempdir().unwrap();
    let health = |password: &str| {
        format!("{{ type = \"postgres\", user = \"probe\", password = \"{password}\", max_lag = \"1s\", {TIMING} }}")
    };
    let pool = |name: &str, password: &str| Pool::new(name).checked(&health(password));
    let over_tls = pool("over-tls", "s3cr3t-pw").node(&format!("https://{}", replica.address()), &[]);
    let settings = Settings::default()
        .serve(
            "tcp",
            pool("db", "s3cr3t-pw").nodes([primary.address(), replica.address()]),
        )
        .serve("tcp", over_tls)
        .serve("tcp", pool("wrong", "s3cr3t").nodes([primary.address()]));
    let ca = authority.write(folder.path());
    let peer = Peer::start_file(&settings.evenkeel_toml(), &[("SSL_CERT_FILE", ca.to_str().unwrap())]);
    wait_verdict(&peer, "db-1", "up", "primary of timeline 1");
    wait_verdict(&peer, "db-2", "up", "replica of timeline 1");
    wait_verdict(&peer, "over-tls-1", "up", "replica of timeline 1");
    wait_verdict(&peer, "wrong-1", "down", "password authentication failed for user");

    // An idle replica has no lag, even if the last write is older than `max_lag`.
    primary.query(&["CREATE TABLE t (i int)"]);
    pause(Duration::from_millis(1_500));
    wait_verdict(&peer, "db-2", "up", "replica of timeline 1 in");
    primary.process().kill();
    wait_verdict(&peer, "db-1", "down", "connect: refused");
    wait_verdict(&peer, "db-2", "degraded", "last transaction");
    replica.promote();
    wait_verdict(&peer, "db-2", "up", "primary of timeline 2");
    for text in [
        peer.log(),
        peer.json("/api/v1/pools").to_string(),
        peer.json("/api/v1/nodes").to_string(),
    ] {
        assert!(!text.contains("s3cr3t"), "the password is not printed");
    }
}

#[test]
#[ignore = "system: needs nginx"]
fn https_checks_verify_the_response_and_the_certificate() {
    let (authority, folder) = (Authority::new(), tempfile::tempdir().unwrap());
    let (certificate, key) = authority.issue_to(folder.path(), "nginx", &["127.0.0.1"]);
    let body = r#"{"status":"ok","cpu_percent":12.5,"memory_mb":64}"#;
    let nginx = Nginx::start_tls(&certificate, &key, body);
    let pool = |name: &str, check: &str| {
        Pool::new(name)
            .checked(&format!("{{ {check}, {TIMING} }}"))
            .node(&format!("https://{}", nginx.address()), &[])
    };
    let settings = Settings::default()
        .serve(
            "http",
            pool("web", "type = \"http\", path = \"/health\", json = \"status\""),
        )
        .serve("http", pool("days", "type = \"tls\", min_days = 30"));
    let ca = authority.write(folder.path());
    let peer = Peer::start_file(&settings.evenkeel_toml(), &[("SSL_CERT_FILE", ca.to_str().unwrap())]);
    wait_verdict(&peer, "web-1", "up", "ok");
    wait_verdict(&peer, "days-1", "up", "days");
    wait_until("the CPU usage from the response", || {
        peer.json("/api/v1/nodes/web-1").to_string().contains("12.5")
    });
    // This peer does not trust the authority of the certificate.
    let without_ca = Peer::start_file(&settings.evenkeel_toml(), &[]);
    wait_verdict(&without_ca, "web-1", "down", "tls");
}

#[test]
#[ignore = "system: needs Python packages"]
fn a_grpc_check_reports_the_status_of_a_service() {
    let authority = Authority::new();
    let folder = tempfile::tempdir().unwrap();
    let (certificate, key) = authority.issue_to(folder.path(), "grpc", &["127.0.0.1"]);
    let server = Grpc::start(None);
    let over_tls = Grpc::start(Some((&certificate, &key)));
    let pool = |name: &str, service: &str| {
        Pool::new(name).checked(&format!("{{ type = \"grpc\", service = \"{service}\", {TIMING} }}"))
    };
    let settings = Settings::default()
        .serve("http", pool("server", "").nodes([server.address()]))
        .serve("http", pool("shop", "shop").nodes([server.address()]))
        .serve("http", pool("cart", "cart").nodes([server.address()]))
        .serve("http", pool("other", "other").nodes([server.address()]))
        .serve(
            "http",
            pool("tls", "shop").node(&format!("https://{}", over_tls.address()), &[]),
        );
    let ca = authority.write(folder.path());
    let peer = Peer::start_file(&settings.evenkeel_toml(), &[("SSL_CERT_FILE", ca.to_str().unwrap())]);
    wait_verdict(&peer, "server-1", "up", "SERVING");
    wait_verdict(&peer, "shop-1", "up", "SERVING");
    wait_verdict(&peer, "tls-1", "up", "SERVING");
    wait_verdict(&peer, "cart-1", "down", "NOT_SERVING");
    wait_verdict(&peer, "other-1", "down", "the server does not know the service");
    server.invert_health();
    wait_verdict(&peer, "shop-1", "down", "NOT_SERVING");
    wait_verdict(&peer, "cart-1", "up", "SERVING");
    wait_verdict(&peer, "server-1", "up", "SERVING");
}

#[test]
fn a_failed_check_that_is_not_critical_only_degrades_the_node() {
    let [web, agent, disk] = &TestNode::start_many(3)[..] else {
        panic!()
    };
    agent.set_behavior(
        "/load",
        json_response(r#"{"status":"ok","cpu_percent":42.5,"stats":{"rss":512}}"#),
    );
    let check = |name: &str, node: &TestNode, settings: &str| {
        let port = node.address().port();
        format!("{{ name = \"{name}\", type = \"http\", port = {port}, {TIMING}{settings} }}")
    };
    let checks = [
        format!("{{ type = \"tcp\", {TIMING} }}"),
        check(
            "agent",
            agent,
            ", path = \"/load\", json = \"status\", memory_mb = \"stats.rss\"",
        ),
        check("disk", disk, ", critical = false"),
    ];
    let pool = Pool::new("web")
        .checked(&format!("[{}]", checks.join(", ")))
        .nodes([web.address()]);
    let peer = Peer::start(&Settings::default().serve("http", pool));
    wait_verdict(&peer, "web-1", "up", "tcp: ok connected");
    wait_until("the CPU and memory usage of the node", || {
        let node = peer.json("/api/v1/nodes/web-1");
        (node["cpu_percent"].as_f64(), node["memory_mb"].as_f64()) == (Some(42.5), Some(512.0))
    });
    disk.set_behavior(
        "/",
        Behavior::raw("HTTP/1.1 500 No\r\nContent-Length: 0\r\n\r\n".to_owned(), Then::Keep),
    );
    wait_verdict(&peer, "web-1", "degraded", "disk: status 500");
    agent.set_behavior("/load", json_response(r#"{"status":"unhealthy"}"#));
    wait_verdict(&peer, "web-1", "down", "agent: says");

    // `check-node` runs each check once. It fails if a critical check fails.
    let api = format!("http://{}", peer.api());
    let printed = evenkeel(&["check-node", "web-1", "--api", &api], &[]);
    assert_eq!(printed.status.code(), Some(1), "{}{}", printed.out, printed.err);
    for line in ["tcp", "agent", "disk"] {
        assert!(
            printed.out.lines().any(|row| row.contains(line) && row.contains(" ms")),
            "{}",
            printed.out
        );
    }
    agent.set_behavior("/load", json_response(r#"{"status":"ok"}"#));
    let printed = evenkeel(&["check-node", "web-1", "--json", "--api", &api], &[]);
    let json: serde_json::Value = serde_json::from_str(&printed.out).unwrap();
    let results: Vec<_> = json["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|row| (&row["check"], &row["found"]))
        .collect();
    assert_eq!(
        serde_json::json!(results),
        serde_json::json!([["tcp", "up"], ["agent", "up"], ["disk", "down"]])
    );
    assert_eq!(
        printed.status.code(),
        Some(0),
        "a failed check that is not critical does not fail the command"
    );
}

#[test]
#[ignore = "system: needs docker"]
fn a_docker_check_follows_the_health_of_the_container() {
    let engine = Engine::here();
    let id = format!("checked-{}", std::process::id());
    let container = engine.run_first(&id, engine.image_with_health(), &[]);
    let ip = engine.inspect(&container)["NetworkSettings"]["IPAddress"]
        .as_str()
        .unwrap()
        .to_owned();
    let health =
        "{ type = \"docker\", driver = \"exits\", interval = \"250ms\", timeout = \"5s\", rise = 1, fall = 1 }";
    let mut pool = Pool::new("exits").checked(health).node(&format!("{ip}:8000"), &[]);
    pool.nodes[0].id.clone_from(&id);
    let driver = format!(
        r#"
        [[driver]]
        name = "exits"
        type = "docker"
        image = {:?}
        port = 8000
        "#,
        engine.image()
    );
    let toml = Settings::default().serve("http", pool).evenkeel_toml();
    let peer = Peer::start_file(&format!("{toml}\n{driver}"), &[]);
    let wait = |verdict: &str, result: &str| {
        let has_verdict = || {
            let (current, observations) = node_health(&peer, &id);
            (current == verdict && observations.contains(result)).then_some(())
        };
        wait_for(&format!("{verdict}: {result}"), Duration::from_secs(60), has_verdict);
    };
    wait("up", "healthy");
    engine.make_unhealthy(&container);
    wait("down", "unhealthy");
    engine.kill(&container);
    wait("down", "its container or process is not running");
}

/// Returns the path of the socket of an engine that accepts connections and never responds.
fn frozen_engine_socket() -> PathBuf {
    std::env::temp_dir().join(format!("evenkeel-frozen-{}.sock", std::process::id()))
}

/// Returns the drivers of a peer. Only the second peer has any.
fn drivers_of_second_peer(peer: usize) -> String {
    let driver = |name: &str, engine: &Path| {
        format!(
            r#"
            [[driver]]
            name = "{name}"
            type = "docker"
            image = "exit"
            port = 8000
            engine = "unix://{}"
            "#,
            engine.display()
        )
    };
    if peer == 1 {
        driver("exits", Path::new(SOCKET)) + &driver("frozen", &frozen_engine_socket())
    } else {
        String::new()
    }
}

#[test]
#[ignore = "system: needs docker"]
fn a_frozen_docker_engine_hides_no_result_of_another_engine() {
    let engine = Engine::here();
    // The socket accepts connections, like that of a stopped process.
    let frozen = UnixListener::bind(frozen_engine_socket()).expect("the socket is created");
    let id = format!("elsewhere-{}", std::process::id());
    let container = engine.run_first(&id, engine.image_with_health(), &[]);
    // The address must accept connections: peers also connect to a node that has problems, and would report a failed
    // connection instead.
    let catalog = format!(
        r#"
        [[pool]]
        name = "exits"
        node = [{{ id = "{id}", address = "10.77.0.3:9000" }}]
        health = {{ type = "docker", driver = "exits", interval = "2s", timeout = "2s", rise = 1, fall = 1 }}
        "#
    );
    let special = ClusterOptions {
        catalog: catalog.leak(),
        sections: Some(drivers_of_second_peer),
        ..ClusterOptions::default()
    };
    let shape = Shape {
        peers: 2,
        nodes: 1,
        preset: "wan",
        health: None,
    };
    let cluster = Cluster::start_with_options(shape, special);
    let wait_both = |result: &str| {
        let path = format!("/api/v1/nodes/{id}/observations");
        let reports_result = |peer: usize| {
            let observations = cluster.json(peer, &path);
            let own = observations["items"]
                .as_array()
                .and_then(|rows| rows.iter().find(|row| row["observer"] == cluster.id(peer)));
            own.is_some_and(|row| row.to_string().contains(result))
        };
        wait_for(
            &format!("both peers to report {result}"),
            Duration::from_secs(60),
            || (reports_result(0) && reports_result(1)).then_some(()),
        );
    };
    wait_both("\"healthy");
    engine.make_unhealthy(&container);
    wait_both("unhealthy");
    drop(frozen);
    let _ = std::fs::remove_file(frozen_engine_socket());
}

/// Starts a peer that gets all processes whose parents have ended, as the first process of a container does. It checks
/// a node with this shell script.
fn start_first_process(python: &Path, node: &TestNode, script: &str) -> Peer {
    const START: &str = "import ctypes, os, sys; ctypes.CDLL(None).prctl(36, 1); os.execv(sys.argv[1], sys.argv[1:])";
    let health = "{ type = \"exec\", command = \"check\", interval = \"1s\", timeout = \"200ms\", fall = 1 }";
    let settings = Settings::default().serve("http", Pool::new("web").checked(health).nodes([node.address()]));
    let command = format!(
        r#"
        [[command]]
        name = "check"
        command = ["/bin/sh", "-c", "{script}"]
        "#
    );
    let folder = tempfile::tempdir().expect("can create a temporary folder");
    let file = write_settings(folder.path(), &format!("{}{command}", settings.evenkeel_toml()));
    let spawn = Spawn::new("evenkeel", python, Signal::KILL)
        .args(["-c", START])
        .arg(binary::evenkeel());
    Peer::await_ready_of(spawn.args(["run", "--config"]).arg(file).start(folder))
}

#[test]
#[ignore = "system: needs python3"]
fn the_first_process_of_a_container_reaps_the_processes_of_slow_checks() {
    let python = need::program("python3");
    let node = TestNode::start("a");
    let peer = start_first_process(&python, &node, "sleep 30 & sleep 30");
    wait_until("the first check to end", || node_health(&peer, "web-1").0 == "down");
    wait_until("no processes of checks", || procfs::children(peer.pid()).is_empty());
}

#[test]
#[ignore = "system: needs python3"]
fn the_first_process_of_a_container_reaps_processes_that_commands_leave_behind() {
    let python = need::program("python3");
    let node = TestNode::start("a");
    let peer = start_first_process(&python, &node, "(setsid sleep 0.1 & sleep 0.1 &) > /dev/null 2>&1");
    wait_until("the first check to end", || node_health(&peer, "web-1").0 == "up");
    wait_until("no processes of checks", || procfs::children(peer.pid()).is_empty());
}
