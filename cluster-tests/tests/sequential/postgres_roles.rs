//! Tests PostgreSQL behind a listener for writers, which follows the primary, and one for readers: three servers, three
//! peers, `pgbench`, and promotions while the old primary is frozen or dead.

use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use cluster_tests::api::{Api, Request};
use cluster_tests::peer::{Peer, evenkeel};
use cluster_tests::postgres::Postgres;
use cluster_tests::report;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::time_limit::assert_in_time;
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for, wait_until};
use evenkeel::sys;
use evenkeel_core::keys::ClusterKey;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

/// Limit of the time until the writer listener follows a promotion.
const FOLLOWS_WITHIN: Duration = Duration::from_secs(2);
/// Time for which a connection waits for a primary. A failure and a promotion fit in, also on busy cores.
const QUEUE_TIMEOUT: &str = "8s";

/// Peers with the same servers, each with a listener for writers and one for readers.
struct Peers {
    peers: Vec<Peer>,
    _key: TempDir,
}

impl Peers {
    fn start(count: usize, servers: &[&Postgres]) -> Self {
        let key = tempfile::tempdir().expect("a temporary folder");
        let key_file = key.path().join("cluster.key");
        let text = ClusterKey::generate().expect("a machine has random numbers").to_text();
        std::fs::write(&key_file, text.as_bytes()).expect("a temporary folder takes a file");
        let mut peers: Vec<Peer> = Vec::new();
        for number in 0..count {
            let seeds: Vec<String> = peers
                .iter()
                .map(|peer| format!("\"{}\"", cluster_address(peer)))
                .collect();
            let settings = role_settings(servers, "").peer_line(format!("id = \"p{number}\""));
            let cluster = format!(
                r#"
                [cluster]
                listen = "127.0.0.1:0"
                seeds = [{}]
                key_file = {key_file:?}
                expect = {count}
                "#,
                seeds.join(", ")
            );
            peers.push(Peer::start_file(&format!("{}{cluster}", settings.evenkeel_toml()), &[]));
        }
        Self { peers, _key: key }
    }

    /// Returns the address of a peer's listener for writers.
    fn writer(&self, peer: usize) -> SocketAddr {
        self.peers[peer].listener("db")
    }

    /// Returns the address of a peer's listener for readers.
    fn reader(&self, peer: usize) -> SocketAddr {
        self.peers[peer].listener("reads")
    }

    /// Waits until every peer reports this role and timeline for a node.
    #[track_caller]
    fn wait_role(&self, node: &str, role: &str, timeline: u32) -> Duration {
        let has_role = |peer: &Peer| {
            let response = peer.json(&format!("/api/v1/nodes/{node}"));
            response["role"] == role && response["timeline"] == timeline
        };
        wait_until(&format!("{node} to be a {role} of timeline {timeline}"), || {
            self.peers.iter().all(has_role)
        })
    }
}

/// Returns settings with a listener for writers and one for readers. `check` holds further settings of the health
/// check.
fn role_settings(servers: &[&Postgres], check: &str) -> Settings {
    let db = Pool::new("db")
        .checked(&format!("{{ type = \"postgres\", user = \"postgres\"{check} }}"))
        .line(format!("queue_timeout = \"{QUEUE_TIMEOUT}\""))
        .line("alerts = { down_for = \"1s\", clear_after = \"1s\" }")
        .nodes(servers.iter().map(|server| server.address()));
    let settings = Settings::default().serve("tcp", db);
    let mut reads = settings.listeners[0].clone();
    reads.name = "reads".to_owned();
    reads.lines.push("role = \"reader\"".to_owned());
    let mut settings = settings.listener_line("role = \"writer\"");
    settings.listeners.push(reads);
    settings
}

fn cluster_address(peer: &Peer) -> SocketAddr {
    let peers = peer.json("/api/v1/peers");
    let own = peers["items"]
        .as_array()
        .and_then(|all| all.iter().find(|of| of["this"] == true))
        .cloned();
    own.and_then(|own| own["addresses"][0].as_str()?.parse().ok())
        .expect("a peer reports its cluster address")
}

/// Runs one statement on a connection of its own.
fn run_statement(server: &Postgres, through: SocketAddr, statement: &str) -> Output {
    let mut psql = server.client("psql", through);
    psql.args([
        "--no-psqlrc",
        "--quiet",
        "--tuples-only",
        "--no-align",
        "--command",
        statement,
    ]);
    psql.output().expect("psql is installed")
}

/// Writes a row and returns the port of the server that took it, or `None` if the write failed.
fn write_row(server: &Postgres, through: SocketAddr) -> Option<u16> {
    let written = run_statement(
        server,
        through,
        "INSERT INTO seen DEFAULT VALUES RETURNING inet_server_port()",
    );
    String::from_utf8_lossy(&written.stdout)
        .trim()
        .parse()
        .ok()
        .filter(|_| written.status.success())
}

/// Repeats a write until this server takes it, and returns the time of that write.
#[track_caller]
fn write_until_taken_by(server: &Postgres, through: SocketAddr, at: SocketAddr) -> Instant {
    wait_for("a write at the new primary", WAIT_TIMEOUT, || {
        (write_row(server, through) == Some(at.port())).then(sys::now)
    })
    .0
}

fn spawn(command: &mut Command) -> Child {
    command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the client programs of PostgreSQL are installed")
}

/// Waits until a child process ends, and returns that time.
#[track_caller]
fn wait_for_end(what: &str, child: &mut Child) -> Instant {
    wait_for(what, WAIT_TIMEOUT, || {
        child
            .try_wait()
            .expect("the status of a child process can be read")
            .map(|_| sys::now())
    })
    .0
}

/// Returns the events of this kind of all peers, as one peer reports them.
fn events(peer: &Peer, kind: &str) -> Vec<Value> {
    peer.json(&format!("/api/v1/events?kind={kind}"))["items"]
        .as_array()
        .expect("a list")
        .clone()
}

#[test]
#[ignore = "system: needs postgresql"]
fn timed_writes_follow_the_primary_and_reads_continue() {
    run_beside_others(|| {
        let mut first = Postgres::start();
        first.query(&["CREATE TABLE seen (at timestamptz DEFAULT now())"]);
        let (mut second, third) = (first.replica(), first.replica());
        let peers = Peers::start(3, &[&first, &second, &third]);
        peers.wait_role("db-1", "primary", 1);
        peers.wait_role("db-3", "replica", 1);
        assert_eq!(write_row(&first, peers.writer(0)), Some(first.address().port()));
        let initialise = first
            .client("pgbench", peers.writer(0))
            .args(["-i", "-q", "postgres"])
            .output()
            .unwrap();
        assert!(
            initialise.status.success(),
            "{}",
            String::from_utf8_lossy(&initialise.stderr)
        );

        replace_frozen_primary(&peers, &mut first, &second);
        replace_dead_primary(&peers, &mut second, &third, first.address());
        restart_dead_primary(&peers, &mut second, &third);
        drop(first);
    });
}

/// Freezes the first server, which accepts no new connections then but keeps the open ones, and promotes the second.
/// Then resumes the first, which still acts as a primary.
fn replace_frozen_primary(peers: &Peers, first: &mut Postgres, second: &Postgres) {
    let mut writing = spawn(
        first
            .client("pgbench", peers.writer(1))
            .args(["-N", "-n", "-c", "4", "-T", "60", "postgres"]),
    );
    // `reading` opens a connection for each transaction, and `staying` reuses its connections.
    let mut reading = spawn(
        first
            .client("pgbench", peers.reader(1))
            .args(["-S", "-n", "-C", "-c", "2", "-T", "5", "postgres"]),
    );
    let mut staying = spawn(
        first
            .client("pgbench", peers.reader(2))
            .args(["-S", "-n", "-c", "2", "-T", "5", "postgres"]),
    );
    wait_until("pgbench to write", || {
        peers.peers[1].json("/api/v1/nodes/db-1")["in_flight"].as_u64() >= Some(4)
    });
    wait_until("all its sessions to be open", || {
        first.query(&["SELECT count(*) > 0 FROM pgbench_history"]) == "t"
    });

    first.process().signal(Signal::STOP);
    second.promote();
    let promoted_at = sys::now();
    let closed_after = wait_for_end("connections to the old primary to be closed", &mut writing) - promoted_at;
    let written_after = write_until_taken_by(first, peers.writer(0), second.address()) - promoted_at;
    report::figure(
        "time from promotion until connections to the old primary are closed",
        format!("{closed_after:?}"),
    );
    report::figure(
        "time from promotion to the first write at the new primary, old primary alive",
        format!("{written_after:?}"),
    );
    assert_in_time("closing the old connections", closed_after, FOLLOWS_WITHIN);
    assert_in_time("the first write", written_after, FOLLOWS_WITHIN);

    wait_for_end("pgbench to finish with a connection per transaction", &mut reading);
    wait_for_end("pgbench to finish with persistent connections", &mut staying);
    for (what, child) in [
        ("a connection per transaction", reading),
        ("persistent connections", staying),
    ] {
        let output = child.wait_with_output().expect("pgbench has ended");
        let (stdout, stderr) = (
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr),
        );
        assert!(
            output.status.success() && stdout.contains("number of failed transactions: 0 "),
            "{what}: {stdout}{stderr}"
        );
        stdout
            .lines()
            .filter(|line| line.starts_with("tps"))
            .for_each(|line| report::line(&format!("reads, {what}: {line}")));
    }

    // The old primary still claims to be the primary, and gets no writes.
    first.process().signal(Signal::CONT);
    wait_until("the old primary to be up", || {
        peers.peers[0].json("/api/v1/nodes/db-1")["state"]["verdict"] == "up"
    });
    peers.wait_role("db-1", "primary", 1);
    let before = first.query(&["SELECT count(*) FROM seen"]);
    for peer in 0..3 {
        assert_eq!(write_row(first, peers.writer(peer)), Some(second.address().port()));
    }
    assert_eq!(first.query(&["SELECT count(*) FROM seen"]), before);
    let explained = evenkeel(
        &[
            "explain",
            "--listener",
            "db",
            "--api",
            &peers.peers[0].api().to_string(),
        ],
        &[],
    );
    assert!(
        explained.out.contains("old timeline"),
        "{}{}",
        explained.out,
        explained.err
    );
    let changed = events(&peers.peers[2], "primary_changed");
    assert_eq!(changed.len(), 1, "the event is reported once: {changed:?}");
    assert_eq!(
        (&changed[0]["node"], &changed[0]["before"]),
        (&"db-2".into(), &"db-1".into())
    );
    let counted = peers.peers[1].json("/api/health/detailed");
    assert_eq!(counted["counts"]["demotions_cut"], 4, "{counted}");
}

/// Kills the primary. A write waits until another server is promoted, and does not go to the old primary.
fn replace_dead_primary(peers: &Peers, second: &mut Postgres, third: &Postgres, old: SocketAddr) {
    let killed_at = sys::now();
    second.process().kill();
    let mut waiting = spawn(third.client("psql", peers.writer(2)).args([
        "--quiet",
        "--tuples-only",
        "--no-align",
        "--command",
        "INSERT INTO seen DEFAULT VALUES RETURNING inet_server_port()",
    ]));
    wait_until("all peers to notice that the primary is gone", || {
        peers
            .peers
            .iter()
            .all(|peer| peer.json("/api/v1/pools/db")["primary"].is_null())
    });
    report::figure(
        "time from the death of the primary until every peer knows",
        format!("{:?}", killed_at.elapsed()),
    );
    wait_until("the write to be queued", || {
        peers.peers[2].json("/api/v1/pools/db")["waiting"] == 1
    });
    third.promote();
    let promoted_at = sys::now();
    let written_at = wait_for_end("the queued write", &mut waiting);
    let output = waiting.wait_with_output().expect("psql has ended");
    let port = String::from_utf8_lossy(&output.stdout).trim().parse::<u16>().ok();
    assert_eq!(
        port,
        Some(third.address().port()),
        "the write went to another server than the new primary, maybe {old}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    report::figure(
        "time from promotion to the queued write",
        format!("{:?}", written_at - promoted_at),
    );
    report::figure(
        "time from the death of the primary to the queued write",
        format!("{:?}", written_at - killed_at),
    );
    assert_in_time("the queued write", written_at - promoted_at, FOLLOWS_WITHIN);
}

/// Restarts the killed server with its old data. Both servers were promoted from the first, so neither is chosen as the
/// primary.
fn restart_dead_primary(peers: &Peers, second: &mut Postgres, third: &Postgres) {
    second.start_again();
    peers.wait_role("db-2", "primary", 2);
    wait_until("no server to be the primary", || {
        peers
            .peers
            .iter()
            .all(|peer| peer.json("/api/v1/pools/db")["primary"].is_null())
    });
    let began_at = sys::now();
    assert_eq!(write_row(third, peers.writer(0)), None);
    report::figure(
        "time until a write without a primary fails",
        format!("{:?}", began_at.elapsed()),
    );
    let conflicts = events(&peers.peers[1], "primaries_rival");
    assert_eq!(
        (conflicts.len(), &conflicts[0]["nodes"]),
        (1, &serde_json::json!(["db-2", "db-3"])),
        "{conflicts:?}"
    );
    let health = peers.peers[0].json("/api/health");
    assert!(health.to_string().contains("writer_without_primary"), "{health}");

    second.process().kill();
    write_until_taken_by(third, peers.writer(0), third.address());
}

#[test]
#[ignore = "system: needs postgresql"]
fn a_pool_without_a_primary_raises_an_alert_until_a_replica_is_promoted() {
    run_beside_others(|| {
        let mut primary = Postgres::start();
        let replica = primary.replica();
        let peer = Peer::start(&role_settings(&[&primary, &replica], ""));
        wait_until("the primary to be known", || {
            peer.json("/api/v1/pools/db")["primary"] == "db-1"
        });
        let alert = || {
            let alerts = peer.json("/api/v1/alerts")["items"]
                .as_array()
                .cloned()
                .expect("a list");
            alerts.into_iter().find(|alert| alert["condition"] == "no_primary")
        };
        assert_eq!(alert(), None);

        primary.process().kill();
        let (raised, took) = wait_for("the alert", 2 * WAIT_TIMEOUT, alert);
        report::figure(
            "time from the death of the primary to the alert (down_for 1 s)",
            format!("{took:?}"),
        );
        assert_eq!(
            (&raised["pool"], &raised["level"]),
            (&"db".into(), &"critical".into()),
            "{raised}"
        );
        let summary = raised["summary"].as_str().expect("a text");
        assert!(summary.starts_with("Pool db has no primary since 2"), "{summary}");

        replica.promote();
        wait_for("the end of the alert", 2 * WAIT_TIMEOUT, || {
            alert().is_none().then_some(())
        });
        wait_until("the event", || {
            events(&peer, "alert_cleared")
                .iter()
                .any(|event| event["condition"] == "no_primary")
        });
    });
}

#[test]
#[ignore = "system: needs postgresql"]
fn a_former_primary_gets_no_writes_after_a_restart_of_the_peer() {
    run_beside_others(|| {
        let old = Postgres::start();
        old.query(&["CREATE TABLE seen (at timestamptz DEFAULT now())"]);
        let mut new = old.replica();
        let data = tempfile::tempdir().unwrap();
        let settings = role_settings(&[&old, &new], "").peer_line(format!("data_dir = {:?}", data.path()));
        let mut peer = Peer::start(&settings);
        new.promote();
        write_until_taken_by(&old, peer.listener("db"), new.address());
        let system_id = old.query(&["SELECT system_identifier FROM pg_control_system()"]);
        wait_until("the saved timeline", || {
            let saved = std::fs::read_to_string(data.path().join("timelines.json")).unwrap_or_default();
            saved.contains(&format!(r#"{{"timeline":2,"system_id":{system_id}}}"#))
        });

        peer.process().kill();
        new.process().kill();
        let peer = Peer::start(&settings);
        wait_until("the former primary to be up", || {
            peer.json("/api/v1/nodes/db-1")["state"]["verdict"] == "up"
        });
        assert_eq!(peer.json("/api/v1/pools/db")["primary"], Value::Null);
        assert_eq!(write_row(&old, peer.listener("db")), None);

        new.start_again();
        write_until_taken_by(&old, peer.listener("db"), new.address());
    });
}

/// Paused process of a primary that sends its changes to a replica. It resumes when this is dropped.
struct PausedReplication(Pid);

impl PausedReplication {
    fn start(primary: &Postgres) -> Self {
        let sender = primary
            .query(&["SELECT pid FROM pg_stat_replication"])
            .parse()
            .ok()
            .and_then(Pid::from_raw);
        let sender = sender.expect("a replica is connected");
        kill_process(sender, Signal::STOP).expect("the process is running");
        Self(sender)
    }
}

impl Drop for PausedReplication {
    fn drop(&mut self) {
        // The process may have ended with its server.
        let _ = kill_process(self.0, Signal::CONT);
    }
}

#[test]
#[ignore = "system: needs postgresql"]
fn reads_avoid_a_replica_while_its_lag_is_too_high() {
    run_beside_others(|| {
        let primary = Postgres::start();
        primary.query(&["CREATE TABLE seen (at timestamptz DEFAULT now())"]);
        let replica = primary.replica();
        let peer = Peer::start(&role_settings(&[&primary, &replica], ", max_lag = \"1s\""));
        let reads_reach = |server: &Postgres| {
            let output = run_statement(&primary, peer.listener("reads"), "SELECT inet_server_port()");
            String::from_utf8_lossy(&output.stdout).trim() == server.address().port().to_string()
        };
        wait_until("reads at the replica", || reads_reach(&replica));
        let paused_replication = PausedReplication::start(&primary);
        let took = wait_until("reads at the primary", || {
            primary.query(&["INSERT INTO seen DEFAULT VALUES"]);
            reads_reach(&primary)
        });
        report::figure(
            "time until reads avoid a lagging replica (max_lag 1 s)",
            format!("{took:?}"),
        );
        drop(paused_replication);
        wait_until("reads at the replica again", || reads_reach(&replica));

        // Rebalancing could only send writers back to the same server.
        let connect = |_| TcpStream::connect(peer.listener("db")).expect("the listener accepts connections");
        let _writers: Vec<TcpStream> = (0..4).map(connect).collect();
        wait_until("the connections to reach the primary", || {
            peer.json("/api/v1/nodes/db-1")["connections"].as_u64() >= Some(4)
        });
        let api = Api {
            address: peer.api(),
            namespace: None,
        };
        let request = Request::write("POST", "/api/load-balancer/rebalance/default", serde_json::json!({}));
        let response = api.request(&request, WAIT_TIMEOUT).expect("a response");
        assert_eq!(response.json["rebalanced_connections"], 0, "{}", response.json);
    });
}
