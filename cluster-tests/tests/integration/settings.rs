//! Tests of settings and their errors: `evenkeel check`, environment variables, and options of commands.

use std::net::{SocketAddr, TcpListener};

use cluster_tests::certificates::Authority;
use cluster_tests::network::Network;
use cluster_tests::node::TestNode;
use cluster_tests::peer::{Peer, evenkeel, write_settings};
use cluster_tests::process::Spawn;
use cluster_tests::raw::RawClient;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for};
use cluster_tests::{binary, settings};
use rustix::process::Signal;
use serde_json::{Value, json};

/// A file with an error in nearly every line.
const INVALID_FILE: &str = r#"
[peer]
id = "Ams 1"
regoin = "us"
[[listener]]
name = "web"
listen = "127.0.0.1:99999"
protocol = "htpp"
pool = "wbe"
[[pool]]
name = "web"
strategy = "round_robbin"
slow_start = "fast"
[[pool.node]]
id = "web-1"
address = "10.0.1.10"
weight = 0
"#;
/// Texts that the errors must contain.
const EXPECTED_TEXTS: [&str; 9] = [
    "Ams 1",
    "regoin",
    "region",
    "99999",
    "htpp",
    "wbe",
    "round_robbin",
    "slow_start",
    "weight",
];

#[test]
fn check_and_run_report_the_same_errors() {
    let folder = tempfile::tempdir().unwrap();
    let file = write_settings(folder.path(), INVALID_FILE);
    let file = file.to_str().unwrap();
    let check = evenkeel(&["check", file], &[]);
    let run = evenkeel(&["run", "--config", file], &[]);
    assert_eq!((check.status.code(), run.status.code()), (Some(64), Some(64)));
    let output =
        |printed: &cluster_tests::peer::CommandOutput| format!("{}{}", printed.out, printed.err).trim().to_owned();
    assert_eq!(output(&check), output(&run), "both commands print the same errors");
    for word in EXPECTED_TEXTS {
        assert!(
            output(&check).contains(word),
            "{word:?} is missing:\n{}",
            output(&check)
        );
    }
    for line in ["3", "4", "7", "8", "9", "12", "13", "16", "17"] {
        assert!(
            output(&check).contains(&format!(" line {line}:")),
            "line {line} is missing:\n{}",
            output(&check)
        );
    }
    assert!(
        output(&check).contains("round_robin"),
        "the error suggests the nearest valid value"
    );
}

#[test]
fn check_accepts_a_valid_file_and_opens_no_connections() {
    let node = TestNode::start("a");
    let folder = tempfile::tempdir().unwrap();
    let settings = settings::Settings::one("web", "http", [node.address()]);
    let file = write_settings(folder.path(), &settings.evenkeel_toml());
    let check = evenkeel(&["check", file.to_str().unwrap()], &[]);
    assert_eq!(check.status.code(), Some(0), "{}{}", check.out, check.err);
    assert_eq!(node.seen().connections, 0);
}

#[test]
fn check_warns_about_a_missing_folder_and_an_unreachable_route() {
    let folder = tempfile::tempdir().unwrap();
    let logs = folder.path().join("logs");
    let settings = settings::Settings::one("web", "http", [])
        .with_data_folder(folder.path())
        .listener_line(format!("access_log.to = \"file:{}/web.log\"", logs.display()));
    let routes = r#"
        [[route]]
        name = "files"
        when = { path = "/files/*" }
        then = { pool = "web" }

        [[route]]
        name = "private"
        when = { path = "/files/private/*" }
        then = { refuse = 403 }
        "#;
    let file = write_settings(folder.path(), &(settings.evenkeel_toml() + routes));
    let file = file.to_str().unwrap();
    let warnings = || {
        let check = evenkeel(&["check", file, "--json"], &[]);
        assert_eq!(check.status.code(), Some(0), "{}{}", check.out, check.err);
        let output: Value = serde_json::from_str(&check.out).unwrap();
        let items = output["warnings"].as_array().unwrap().iter();
        items
            .map(|warning| warning["key"].as_str().unwrap().to_owned())
            .collect::<Vec<_>>()
    };
    let (log, route) = (
        "listener \"web\" access_log.to".to_owned(),
        "route \"private\"".to_owned(),
    );
    assert!(
        warnings().contains(&log) && warnings().contains(&route),
        "{:?}",
        warnings()
    );
    let output = evenkeel(&["check", file], &[]).out;
    assert!(
        output.contains(&format!("there is no folder {}", logs.display())) && output.contains("route \"files\""),
        "{output}"
    );
    let run = evenkeel(&["run", "--config", file], &[]);
    assert_eq!(
        run.status.code(),
        Some(1),
        "the peer must not start: {}{}",
        run.out,
        run.err
    );

    std::fs::create_dir(&logs).unwrap();
    assert!(
        !warnings().contains(&log) && warnings().contains(&route),
        "{:?}",
        warnings()
    );
}

#[test]
fn an_unknown_environment_variable_prevents_the_start() {
    let folder = tempfile::tempdir().unwrap();
    let file = write_settings(folder.path(), "");
    let variable = "EVENKEEL_API_USER";
    let run = evenkeel(&["run", "--config", file.to_str().unwrap()], &[(variable, "true")]);
    assert_eq!(run.status.code(), Some(64), "{}{}", run.out, run.err);
    assert!(
        run.err.contains(variable) && run.err.contains("there is no such setting"),
        "{}",
        run.err
    );
}

#[test]
#[ignore = "system: needs root"]
fn a_peer_runs_with_only_regional_endpoints() {
    // The peer uses the documented default ports. Other processes may use them here, but not in a separate network.
    let network = Network::of(1);
    // A build may need the network of this machine, so it runs before the test enters the other network.
    binary::evenkeel();
    let taken = ["127.0.0.1:8000", "127.0.0.1:8080"].map(TcpListener::bind);
    network.host(0).within(run_with_regional_endpoints);
    drop(taken);
}

fn run_with_regional_endpoints() {
    let (us, eu) = (TestNode::start("us"), TestNode::start("eu"));
    let regions = format!("us-east:http://{},eu-west:{}", us.address(), eu.address());
    let peer = Peer::start_bare(&[
        ("REGIONAL_ENDPOINTS", &regions),
        ("LOAD_BALANCING_STRATEGY", "round_robin"),
    ]);
    assert_eq!(peer.listener("regions").to_string(), "127.0.0.1:8000");
    assert_eq!(peer.api().to_string(), "127.0.0.1:8080");
    let mut client = RawClient::connect(peer.listener("regions"));
    for _ in 0..10 {
        assert_eq!(client.get("/").status, 200);
    }
    for node in [&us, &eu] {
        let seen = node.seen();
        assert_eq!(seen.requests_total, 5);
        assert_eq!(
            seen.requests[0].field("host"),
            Some(node.address().to_string().as_str()),
            "a node gets its own address as the host"
        );
    }
}

/// Starts a peer with a listener for the pool of `REGIONAL_ENDPOINTS`, and with these environment variables.
fn regional_peer(variables: &[(&str, &str)]) -> Peer {
    let file = r#"
        [api]
        listen = "127.0.0.1:0"

        [[listener]]
        name = "regions"
        listen = "127.0.0.1:0"
        protocol = "http"
        pool = "regions"
        "#;
    Peer::start_file(file, variables)
}

#[test]
fn https_nodes_need_a_trusted_certificate_for_their_name() {
    let authority = Authority::new();
    let folder = tempfile::tempdir().unwrap();
    let ca_file = authority.write(folder.path());
    let ca_file = ca_file.to_str().unwrap();
    let node = TestNode::start_tls("tls", &authority.server(&["localhost"]));
    let endpoint = format!("eu:https://localhost:{}", node.address().port());

    let peer = regional_peer(&[("REGIONAL_ENDPOINTS", &endpoint), ("SSL_CERT_FILE", ca_file)]);
    let mut client = RawClient::connect(peer.listener("regions"));
    for _ in 0..5 {
        assert_eq!(client.get("/").text(), "tls\n");
    }
    let seen = node.seen();
    assert_eq!(
        seen.requests[0].field("host"),
        Some(endpoint.trim_start_matches("eu:https://"))
    );
    assert!(
        seen.connections < 10,
        "TLS connections are reused: {}",
        seen.connections
    );

    let untrusted_certificate = Authority::new().server(&["localhost"]);
    let untrusted = TestNode::start_tls("stranger", &untrusted_certificate);
    let misnamed = TestNode::start_tls("misnamed", &authority.server(&["other.example"]));
    for (node, name) in [
        (&untrusted, "localhost"),
        (&misnamed, "localhost"),
        (&node, "127.0.0.1"),
    ] {
        node.forget();
        let address = format!("eu:https://{name}:{}", node.address().port());
        let peer = regional_peer(&[("REGIONAL_ENDPOINTS", &address), ("SSL_CERT_FILE", ca_file)]);
        let response = RawClient::connect(peer.listener("regions")).get("/");
        assert!(
            matches!(response.status, 502 | 503),
            "{} as {name}: {}",
            node.name(),
            response.status
        );
        let seen = node.seen();
        assert_eq!(
            (seen.requests.len(), seen.checks),
            (0, 0),
            "{} as {name} gets no requests",
            node.name()
        );
        let nodes = peer.json("/api/v1/nodes");
        assert_ne!(nodes["items"][0]["state"]["verdict"], "up", "{} as {name}", node.name());
    }
}

#[test]
fn a_host_name_works_if_one_of_its_addresses_responds() {
    let node = TestNode::start("a");
    let endpoint = format!("eu:http://localhost:{}", node.address().port());
    let peer = regional_peer(&[("REGIONAL_ENDPOINTS", &endpoint)]);
    let address = peer.listener("regions");
    let (response, _) = wait_for("a response", WAIT_TIMEOUT, || {
        Some(RawClient::connect(address).get("/")).filter(|response| response.status == 200)
    });
    assert_eq!(response.text(), "a\n");
}

#[test]
fn check_json_has_the_same_keys_for_valid_and_invalid_files() {
    let folder = tempfile::tempdir().unwrap();
    let valid = r#"
        [[listener]]
        name = "web"
        listen = "127.0.0.1:8000"
        pool = "web"

        [[pool]]
        name = "web"
        "#;
    let mut keys: Vec<Vec<String>> = Vec::new();
    for (text, ok, shape_only) in [
        (valid.to_owned(), true, false),
        (format!("{valid}[log]\nlevel = 99\n"), false, false),
        ("%%%".to_owned(), false, true),
    ] {
        let file = write_settings(folder.path(), &text);
        let file = file.to_str().unwrap();
        let check = evenkeel(&["check", file, "--json"], &[("EVENKEEL_API", "127.0.0.1:9")]);
        assert_eq!(
            check.status.code(),
            Some(if ok { 0 } else { 64 }),
            "{}{}",
            check.out,
            check.err
        );
        let output: Value = serde_json::from_str(&check.out).unwrap();
        assert_eq!(
            (&output["ok"], &output["file"], &output["shape_only"]),
            (&json!(ok), &json!(file), &json!(shape_only))
        );
        assert_eq!(
            (output["faults"].as_array().unwrap().is_empty(), &output["unlisted"]),
            (ok, &json!(0)),
            "{output}"
        );
        // The warning about the pool without nodes does not depend on errors in other sections.
        assert_eq!(
            output["warnings"].as_array().unwrap().len(),
            usize::from(!shape_only),
            "{output}"
        );
        keys.push(output.as_object().unwrap().keys().cloned().collect());
    }
    assert!(keys.iter().all(|list| *list == keys[0]), "{keys:?}");
}

#[test]
fn check_values_shows_the_origin_of_each_value() {
    let folder = tempfile::tempdir().unwrap();
    let text = r#"[[pool]]
name = "web"
retries = 5
health = { send = "AUTH hunter2" }
"#;
    let file = write_settings(folder.path(), text);
    let file = file.to_str().unwrap();
    let check = evenkeel(
        &["check", file, "--values", "--id", "ams-1"],
        &[("EVENKEEL_LOG_LEVEL", "debug")],
    );
    assert_eq!(check.status.code(), Some(0), "{}{}", check.out, check.err);
    let row = |key: &str| {
        let line = check
            .out
            .lines()
            .find_map(|line| line.strip_prefix(key)?.strip_prefix("  "));
        line.unwrap_or_else(|| panic!("{key} is missing:\n{}", check.out))
            .trim()
            .to_owned()
    };
    for (key, value, origin) in [
        ("peer.id", "\"ams-1\"", "flag --id"),
        ("log.level", "\"debug\"", "environment EVENKEEL_LOG_LEVEL"),
        ("log.format", "\"text\"", "default"),
        ("pool \"web\" retries", "5", &format!("{file} line 3")),
        (
            "pool \"web\" health.send",
            "(12 bytes, not shown)",
            &format!("{file} line 4"),
        ),
    ] {
        let output = row(key);
        assert!(output.starts_with(value) && output.ends_with(origin), "{key}: {output}");
    }
    let json = evenkeel(&["check", file, "--values", "--json"], &[]);
    let output: Value = serde_json::from_str(&json.out).unwrap();
    let retries = output["values"]
        .as_array()
        .unwrap()
        .iter()
        .find(|value| value["key"] == "pool \"web\" retries");
    assert_eq!(
        retries.unwrap()["origin"],
        json!({"from": "file", "path": file, "line": 3})
    );
    for result in [&check, &json] {
        assert!(!result.out.contains("hunter2"), "{}", result.out);
    }
}

#[test]
fn errors_about_missing_files_and_bad_addresses_suggest_a_fix() {
    let folder = tempfile::tempdir().unwrap();
    let missing = folder.path().join("evenkel.toml");
    let missing = missing.to_str().unwrap();
    let without_suggestion = evenkeel(&["check", missing], &[]);
    assert_eq!(without_suggestion.status.code(), Some(64));
    assert!(
        without_suggestion.err.contains("there is no such file") && without_suggestion.err.contains("[[listener]]"),
        "{}",
        without_suggestion.err
    );
    let similar = write_settings(folder.path(), "");
    let with_suggestion = evenkeel(&["check", missing], &[]);
    let name = similar.file_name().unwrap().to_string_lossy();
    assert!(
        with_suggestion.err.contains(&format!("did you mean {name}?")),
        "{}",
        with_suggestion.err
    );

    let status = evenkeel(&["status", "--api", "foo"], &[]);
    assert_eq!(status.status.code(), Some(64));
    assert!(
        status.err.contains("host:port") && status.err.contains("foo:8080"),
        "{}",
        status.err
    );
}

/// Returns settings with a listener and a pool of this node.
fn settings_with(node: SocketAddr) -> settings::Settings {
    settings::Settings::one("web", "http", [node])
}

#[test]
fn the_pool_option_filters_and_rejects_unknown_pools() {
    let node = TestNode::start("a");
    let text = settings_with(node.address()).evenkeel_toml()
        + r#"
[[pool]]
name = "spare"
"#;
    let peer = Peer::start_file(&text, &[]);
    let api = peer.api().to_string();
    for command in ["status", "pools", "nodes"] {
        let result = evenkeel(&[command, "--api", &api, "--pool", "spars"], &[]);
        assert_eq!(result.status.code(), Some(1), "{command}: {}{}", result.out, result.err);
        assert!(
            result.err.contains("spars") && result.err.contains("spare"),
            "{command}: {}",
            result.err
        );
        assert_eq!(result.out, "", "{command}");
    }
    let output = evenkeel(&["status", "--api", &api, "--pool", "spare", "--json"], &[]);
    let output: Value = serde_json::from_str(&output.out).unwrap();
    let pools: Vec<_> = output["pools"]
        .as_array()
        .unwrap()
        .iter()
        .map(|pool| &pool["name"])
        .collect();
    assert_eq!((pools, &output["listeners"]), (vec![&json!("spare")], &json!([])));
}

#[test]
fn a_peer_keeps_serving_when_standard_output_is_closed() {
    let node = TestNode::start("a");
    let folder = tempfile::tempdir().unwrap();
    let settings = settings_with(node.address()).with_fixed_ports();
    let file = write_settings(folder.path(), &settings.evenkeel_toml());
    let spawn = Spawn::new("evenkeel", &binary::evenkeel(), Signal::KILL)
        .arg("run")
        .arg("--config")
        .arg(file)
        .unread();
    let mut peer = spawn.start(folder);
    // The peer writes twice: its addresses, and `ready`.
    peer.wait_log("warnings about standard output", WAIT_TIMEOUT, |log| {
        (log.matches("Cannot write to standard output").count() == 2).then_some(())
    });
    assert_eq!(RawClient::connect(settings.listeners[0].listen).get("/").status, 200);
    assert_eq!(peer.terminate().code(), Some(0));
}

#[test]
fn the_settings_of_the_package_may_name_pools_that_only_the_catalog_has() {
    let folder = tempfile::tempdir().unwrap();
    let token = folder.path().join("token").display().to_string();
    let package = include_str!("../../../deploy/debian/evenkeel.toml").replace("0.0.0.0:443", "127.0.0.1:0");
    let package = package.replace("\"0.0.0.0:80\"", "'127.0.0.1:0'\npool = 'web'");
    let user = evenkeel(&["token", "api", &token, "--role", "register", "--pool", "api"], &[]).out;
    let sources = r"
        [[command]]
        name = 'none'
        command = ['/bin/true']

        [[discover]]
        from = 'exec'
        command = 'none'
        pool = 'jobs'
        ";
    for first_catalog in ["", "[[pool]]\nname = 'web'\n"] {
        let file = format!("{package}{user}{sources}{first_catalog}");
        let peer = Peer::start_file(&file, &[("EVENKEEL_API_LISTEN", "127.0.0.1:0")]);
        assert_eq!(RawClient::connect(peer.listener("web")).get("/").status, 503);
        assert_eq!(
            peer.log().contains("`evenkeel apply` has to add it"),
            !first_catalog.is_empty()
        );
    }
}
