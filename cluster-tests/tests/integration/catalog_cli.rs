//! The catalog commands: their output for people, their JSON output, and their exit codes.

use std::net::SocketAddr;
use std::path::PathBuf;

use cluster_tests::node::TestNode;
use cluster_tests::peer::{CommandOutput, Peer, evenkeel};
use cluster_tests::raw::RawClient;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::wait_until;
use serde_json::{Value, json};

/// A cluster of one peer, `ams-1`, whose catalog changes only through commands. Pool `web` has one node.
struct SinglePeerCluster {
    peer: Peer,
    node: TestNode,
}

impl SinglePeerCluster {
    #[track_caller]
    fn start() -> Self {
        let node = TestNode::start("a");
        let settings = Settings::one("web", "http", [node.address()]).peer_line("id = \"ams-1\"");
        let peer = Peer::start_file(
            &format!("{}[catalog]\nfollow_file = false\n", settings.evenkeel_toml()),
            &[],
        );
        let cluster = Self { peer, node };
        wait_until("the first catalog", || cluster.revision() == 1);
        cluster
    }

    /// Runs `evenkeel` against this peer, without a terminal.
    fn run(&self, arguments: &[&str]) -> CommandOutput {
        let api = self.peer.api().to_string();
        evenkeel(arguments, &[("EVENKEEL_API", &api), ("LOGNAME", "ada")])
    }

    /// Runs a command that must succeed without warnings, and returns its output.
    #[track_caller]
    fn run_ok(&self, arguments: &[&str]) -> String {
        let CommandOutput { status, out, err } = self.run(arguments);
        assert_eq!((status.code(), err.as_str()), (Some(0), ""), "{arguments:?}: {out}");
        out
    }

    /// Runs a command with `--json`, which must succeed and print one JSON value.
    #[track_caller]
    fn json(&self, arguments: &[&str]) -> Value {
        let out = self.run_ok(&[arguments, &["--json"]].concat());
        serde_json::from_str(&out).unwrap_or_else(|error| panic!("{arguments:?}: {error}: {out}"))
    }

    /// Runs a command that must fail with this exit code, and returns its error, which must have a hint.
    #[track_caller]
    fn run_error(&self, arguments: &[&str], code: i32) -> String {
        let CommandOutput { status, err, .. } = self.run(arguments);
        assert_eq!(status.code(), Some(code), "{arguments:?}: {err}");
        assert!(err.lines().count() > 1, "a hint follows the error: {err}");
        err
    }

    /// Writes a file next to the settings of the peer and returns its path.
    fn write_file(&mut self, name: &str, toml: &str) -> String {
        let path: PathBuf = self.peer.process().folder().join(name);
        std::fs::write(&path, toml).expect("the file is written");
        path.to_str().expect("the path is UTF-8").to_owned()
    }

    /// Writes a file in which pool `web` has this strategy and one more node.
    fn write_catalog(&mut self, strategy: &str) -> String {
        let addresses = [self.node.address(), SocketAddr::from(([127, 0, 0, 1], 9))];
        let pool = Pool::new("web")
            .unchecked()
            .line(format!("strategy = {strategy:?}"))
            .nodes(addresses);
        let toml = Settings::default().serve("http", pool).evenkeel_toml();
        self.write_file("wanted.toml", &toml)
    }

    #[track_caller]
    fn revision(&self) -> u64 {
        self.peer.json("/api/v1/catalog")["revision"].as_u64().unwrap_or(0)
    }
}

#[test]
fn apply_prints_the_difference_and_requires_confirmation() {
    let mut cluster = SinglePeerCluster::start();
    let file = cluster.write_catalog("random");
    let unconfirmed = cluster.run(&["apply", &file]);
    assert_eq!(unconfirmed.status.code(), Some(1), "{unconfirmed:?}");
    for line in [
        "~ pool \"web\"",
        "    strategy: \"random\"",
        "+ node \"web-2\" of pool \"web\"",
    ] {
        assert!(
            unconfirmed.out.lines().any(|printed| printed == line),
            "{line}: {}",
            unconfirmed.out
        );
    }
    assert!(
        unconfirmed.err.contains("no terminal") && unconfirmed.err.contains("--yes"),
        "{}",
        unconfirmed.err
    );
    assert_eq!(cluster.run_ok(&["apply", &file, "--dry-run"]), unconfirmed.out);
    assert_eq!(cluster.run_ok(&["catalog", "diff", &file]), unconfirmed.out);
    let dry_run = cluster.json(&["apply", &file, "--dry-run"]);
    assert_eq!(
        (
            &dry_run["changed"],
            dry_run["difference"]["changes"].as_array().unwrap().len()
        ),
        (&json!(false), 2)
    );
    assert_eq!(cluster.json(&["catalog", "diff", &file]), dry_run["difference"]);
    let unconfirmed = cluster.run(&["apply", &file, "--json"]);
    assert_eq!((unconfirmed.status.code(), unconfirmed.out.as_str()), (Some(1), ""));
    cluster.run_error(&["apply", &file, "--yes", "--dry-run"], 64);
    assert_eq!(cluster.revision(), 1);

    let applied = cluster.run_ok(&["apply", &file, "--yes"]);
    assert!(applied.ends_with("revision 2\n"), "{applied}");
    assert_eq!(cluster.peer.json("/api/v1/pools/web")["strategy"], "random");
    let unchanged = cluster.run_ok(&["apply", &file]);
    assert!(
        unchanged.ends_with("No changes: the catalog matches the file\n"),
        "{unchanged}"
    );
    assert_eq!(cluster.json(&["apply", &file])["changed"], false);
    assert_eq!(cluster.revision(), 2);
    let file = cluster.write_catalog("p2c");
    let applied = cluster.json(&["apply", &file, "--yes"]);
    assert_eq!(
        (&applied["changed"], &applied["written"]["revision"]),
        (&json!(true), &json!(3)),
        "{applied}"
    );
}

#[test]
fn invalid_files_are_rejected_with_all_errors() {
    let mut cluster = SinglePeerCluster::start();
    let misspelled = cluster.write_file(
        "misspelt.toml",
        r#"[[pol]]
name = "web"
"#,
    );
    let without_catalog = cluster.write_file(
        "none.toml",
        r#"[peer]
id = "x"
"#,
    );
    let invalid_toml = cluster.write_file("broken.toml", "[[pool]]\nname = web\n");
    for command in [&["apply"][..], &["catalog", "diff"]] {
        let error_of = |file: &str| cluster.run_error(&[command, &[file]].concat(), 64);
        let error = error_of(&misspelled);
        assert!(
            error.contains("line 1: pol") && error.contains("did you mean pool?"),
            "{error}"
        );
        assert!(error_of(&without_catalog).contains("no catalog part"));
        assert!(error_of(&invalid_toml).contains("line 2"));
        assert!(error_of("/nowhere/evenkeel.toml").contains("/nowhere/evenkeel.toml"));
    }
    let invalid_values = cluster.write_file(
        "faulty.toml",
        r#"[[pool]]
name = "web"
strategy = "rond_robin"
retires = 3
[[pool.node]]
id = "web-1"
address = "10.0.0.1"
"#,
    );
    let error = cluster.run_error(&["apply", &invalid_values, "--yes"], 1);
    for part in [
        "3 errors",
        "strategy",
        "rond_robin",
        "retires",
        "did you mean retries?",
        "address",
        "port",
    ] {
        assert!(error.contains(part), "{part}: {error}");
    }
    assert_eq!(cluster.revision(), 1);
}

#[test]
fn the_catalog_and_its_history_are_printed_and_can_be_rolled_back() {
    let mut cluster = SinglePeerCluster::start();
    let shown: Value = serde_json::from_str(&cluster.run_ok(&["catalog", "show"])).expect("the catalog as JSON");
    assert_eq!(cluster.json(&["catalog", "show"])["desired"], shown);
    let file = cluster.write_catalog("random");
    cluster.run_ok(&["apply", &file, "--yes"]);
    let history = cluster.run_ok(&["catalog", "history"]);
    let rows: Vec<Vec<&str>> = history.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(rows[0], ["REVISION", "TIME", "BY", "PEER", "CHANGE"]);
    let cells = |row: &[&str]| [row[0], row[2], row[3], row[4]].map(str::to_owned);
    assert_eq!(cells(&rows[1]), ["2", "ada", "ams-1", "apply"], "{history}");
    assert_eq!(rows.len(), 3, "{history}");
    assert_eq!(cluster.json(&["catalog", "history"])["items"][0]["revision"], 2);

    let unconfirmed = cluster.run_error(&["catalog", "rollback", "1"], 1);
    assert!(unconfirmed.contains("--yes"), "{unconfirmed}");
    let unknown = cluster.run_error(&["catalog", "rollback", "9", "--yes"], 1);
    assert!(
        unknown.contains("Revision \"9\"") && unknown.contains("revisions: 1, 2"),
        "{unknown}"
    );
    let rollback = cluster.run_ok(&["catalog", "rollback", "1", "--yes"]);
    assert!(
        rollback.contains("- node \"web-2\"") && rollback.ends_with("revision 3\n"),
        "{rollback}"
    );
    assert_eq!(cluster.json(&["catalog", "show"])["desired"], shown);
    let rollback = cluster.json(&["catalog", "rollback", "2", "--yes"]);
    assert_eq!(rollback["written"]["revision"], 4, "{rollback}");
    cluster.run_error(&["catalog"], 64);
}

#[test]
fn drain_waits_for_active_requests_or_the_timeout() {
    let cluster = SinglePeerCluster::start();
    let listener = cluster.peer.listener("web");
    let in_flight = || cluster.peer.json("/api/v1/nodes/web-1")["in_flight"].clone();
    let mut slow_client = RawClient::connect(listener);
    slow_client
        .send("GET /delay/4000 HTTP/1.1\r\nHost: test\r\n\r\n")
        .unwrap();
    wait_until("the slow request to reach the node", || in_flight() == 1);
    // The pool has no other node, so the command also prints a warning.
    let run_with_warning = |arguments: &[&str]| {
        let CommandOutput { out, err, .. } = cluster.run(arguments);
        assert!(err.starts_with("warning: Pool web has no usable node left"), "{err}");
        out
    };
    assert_eq!(
        run_with_warning(&["drain", "web-1"]),
        "Node web-1 is drained on every peer\n"
    );
    assert_eq!(in_flight(), 0);
    assert_eq!(
        slow_client
            .read_response("GET")
            .expect("a drain does not abort the request")
            .status,
        200,
        "the command waited for this response"
    );
    assert_eq!(RawClient::connect(listener).get("/").status, 503);
    let nodes = cluster.run_ok(&["nodes"]);
    assert!(nodes.contains("draining"), "{nodes}");
    assert_eq!(
        cluster.run_ok(&["undrain", "web-1"]),
        "Node web-1 is no longer draining (catalog revision 3)\n"
    );
    assert_eq!(RawClient::connect(listener).get("/").status, 200);
    assert_eq!(
        cluster.run_ok(&["undrain", "web-1"]),
        "No changes: node web-1 was not draining (catalog revision 3)\n"
    );

    let mut frozen_client = RawClient::connect(listener);
    frozen_client
        .send("GET /freeze HTTP/1.1\r\nHost: test\r\n\r\n")
        .unwrap();
    wait_until("the frozen request to reach the node", || in_flight() == 1);
    let draining = "Node web-1 is now draining (catalog revision 4)\nwarning: ";
    assert!(cluster.run_ok(&["drain", "web-1", "--no-wait"]).starts_with(draining));
    assert_eq!(in_flight(), 1, "--no-wait neither waits for requests nor aborts them");
    assert_eq!(cluster.json(&["undrain", "web-1"])["revision"], 5);
    let drained = cluster.json(&["drain", "web-1", "--timeout", "200ms"]);
    assert_eq!(drained["written"]["revision"], 6, "{drained}");
    assert_eq!(
        (&drained["drain"]["in_flight"], &drained["drain"]["cut"]),
        (&json!(0), &json!(1)),
        "{drained}"
    );
    assert_eq!(
        run_with_warning(&["drain", "web-1", "--timeout", "200ms"]),
        "Node web-1 is drained on every peer; 1 request or connection was closed at the timeout\n"
    );
    assert_eq!(
        cluster.json(&["drain", "web-1", "--timeout", "200ms", "--no-wait"])["changed"],
        false
    );

    assert!(cluster.run_error(&["drain", "web-9"], 1).contains("web-9"));
    assert!(cluster.run_error(&["undrain", "web-9"], 1).contains("web-9"));
    assert!(
        cluster
            .run_error(&["drain", "web-1", "--timeout", "soon"], 1)
            .contains("timeout")
    );
}

#[test]
fn commands_without_effect_name_the_reason() {
    let cluster = SinglePeerCluster::start();
    // The node has no region of its own, so it belongs to the region of the peer.
    let error = cluster.run_error(&["failover", "restore", "default"], 1);
    assert!(
        error.contains("is not shifted\n  `evenkeel failover` or GET "),
        "{error}"
    );
    let silence = cluster.run_ok(&["alerts", "silence", "--region", "default", "--for", "1h"]);
    assert!(
        silence.contains("\nwarning: No node in the catalog has region = \"default\""),
        "{silence}"
    );
}

#[test]
fn leader_and_electors_are_printed_and_unknown_electors_rejected() {
    let cluster = SinglePeerCluster::start();
    let leader = cluster.run_ok(&["leader"]);
    assert!(
        leader.starts_with("Leader: ams-1, term ") && leader.contains("ELECTOR"),
        "{leader}"
    );
    assert_eq!(cluster.json(&["leader"])["leader"]["id"], "ams-1");
    let electors = cluster.run_ok(&["electors"]);
    assert!(
        electors
            .lines()
            .any(|line| line.split_whitespace().eq(["ams-1", "alive"])),
        "{electors}"
    );
    assert_eq!(cluster.json(&["electors"])["items"][0]["id"], "ams-1");
    for command in [
        &["electors", "add", "ams-2"],
        &["electors", "remove", "ams-1"],
        &["electors", "remove", "ams-2"],
    ] {
        cluster.run_error(command, 1);
    }
    cluster.run_error(&["electors", "add"], 64);
    assert_eq!(cluster.json(&["electors"])["items"].as_array().unwrap().len(), 1);

    let status = cluster.run_ok(&["status"]);
    let term = cluster.json(&["leader"])["term"].clone();
    assert!(
        status.contains(&format!("\n  leader ams-1, term {term}; catalog revision 1\n")),
        "{status}"
    );
    let status = cluster.json(&["status"]);
    assert_eq!(
        (&status["catalog"]["revision"], &status["leader"]["term"]),
        (&json!(1), &term)
    );
    let metrics = cluster.peer.get("/metrics").text();
    for line in [
        format!("evenkeel_election_term {term}.0"),
        "evenkeel_election_leading 1.0".to_owned(),
        "evenkeel_election_leader_known 1.0".to_owned(),
        "evenkeel_electors 1.0".to_owned(),
        "evenkeel_catalog_revision 1.0".to_owned(),
        "evenkeel_catalog_behind 0.0".to_owned(),
    ] {
        assert!(metrics.lines().any(|printed| printed == line), "{line}: {metrics}");
    }
}

#[test]
fn an_exported_catalog_is_named_as_json() {
    let mut cluster = SinglePeerCluster::start();
    let exported = r#"{
  "route": [
    {
      "then": {
        "answer": {
          "content_type": "text/plain; charset=utf-8"
        }
      }
    }
  ]
}"#;
    let file = cluster.write_file("catalog.json", exported);
    let error = cluster.run(&["apply", &file, "--yes"]).err;
    assert!(
        error.contains("the file is JSON") && error.contains("--method PUT"),
        "{error}"
    );
}

#[test]
fn the_log_numbers_revisions_like_the_history() {
    let catalog = r"
        [alerts]
        down_for = '0s'

        [[pool]]
        name = 'web'
        nodes = ['127.0.0.1:9']
        health = { type = 'tcp', interval = '250ms', fall = 1 }
        ";
    let peer = Peer::start_file(
        &format!(
            r"
            [api]
            listen = '127.0.0.1:0'

            [catalog]
            follow_file = false
            {catalog}
            "
        ),
        &[],
    );
    // The leader saves the alert in the catalog, which is no revision for users.
    wait_until("an alert", || {
        peer.json("/api/v1/catalog")["managed"].to_string().contains("_down")
    });
    let output = evenkeel(
        &["drain", "web-127.0.0.1-9"],
        &[("EVENKEEL_API", &peer.api().to_string())],
    );
    assert!(output.status.success(), "{output:?}");
    let log = peer.log();
    let logged = log
        .lines()
        .filter_map(|line| line.split("Applied a revision of the catalog revision=").nth(1));
    assert_eq!(logged.collect::<Vec<_>>(), ["1", "2"], "{log}");
    assert_eq!(peer.json("/api/v1/catalog")["revision"], 2);
}

#[test]
fn apply_warns_of_sections_that_it_skips() {
    let mut cluster = SinglePeerCluster::start();
    let sections = format!(
        "[[pool]]\nname = 'web'\nnodes = ['{}']\n[[listener]]\nname = 'web'\n[[listener]]\nname = 'mail'\n[log]\n",
        cluster.node.address()
    );

    for (more, expected) in [
        (
            "",
            &["line 4: listener \"web\"", "line 6: listener \"mail\"", "line 8: log"][..],
        ),
        ("[peer]\nid = 'ams-1'\n", &["line 6: listener \"mail\""]),
    ] {
        let file = cluster.write_file("mixed.toml", &format!("{sections}{more}"));
        let output = cluster.run_ok(&["apply", "--dry-run", &file]);

        assert_eq!(output.matches("it is not applied").count(), expected.len(), "{output}");
        for section in expected {
            assert!(output.contains(&format!("{section}: it is not applied")), "{output}");
        }
    }
}

#[test]
fn apply_warns_of_a_max_body_of_zero() {
    let mut cluster = SinglePeerCluster::start();
    let node = cluster.node.address();

    for (size, warnings) in [("0KB", 3), ("1KB", 0)] {
        let catalog = format!(
            r"
            [[pool]]
            name = 'web'
            nodes = ['{node}']
            max_body = '{size}'

            [[route]]
            name = 'forms'
            when.path = '/form'
            then.max_body = '{size}'

            [[site]]
            host = 'a.test'
            pool = 'web'

            [[site.path]]
            path = '/upload'
            max_body = '{size}'
            "
        );
        let file = cluster.write_file("limits.toml", &catalog);

        let output = cluster.run_ok(&["apply", "--dry-run", &file]);
        assert_eq!(
            output.matches("every request with a body gets 413").count(),
            warnings,
            "{output}"
        );
    }
}
