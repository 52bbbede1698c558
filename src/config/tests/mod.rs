//! Settings as users write them.

use evenkeel_core::model::{CheckKind, HashKey, HostHeaderSource, ObserverPolicy, PanicMode, Strategy};
use evenkeel_core::telemetry::log::{self, LogSettings};
use evenkeel_proxy::Protocol;

use super::api_settings::ApiSettings;
use super::*;

mod access;
mod bad_values;
mod desired;
mod editors;
mod environment;
mod faults;
mod flags;
mod hostile;
mod hosts;
mod idle_protections;
mod missing_parts;
mod mistakes;
mod short_forms;
mod tls;
mod warnings;
mod webhook;

fn sources(environment: &[(&str, &str)]) -> SettingsSources {
    SettingsSources {
        environment: environment.iter().copied().collect(),
        ..SettingsSources::default()
    }
}

fn of_text(text: &str) -> Result<LoadedSettings, SettingsError> {
    read_text(
        FileKind::Settings,
        "evenkeel.toml",
        text,
        None,
        &SettingsSources::default(),
    )
}

fn of_environment(environment: &[(&str, &str)]) -> Result<LoadedSettings, SettingsError> {
    load(&sources(environment))
}

fn with_environment(text: &str, environment: &[(&str, &str)]) -> Result<LoadedSettings, SettingsError> {
    read_text(FileKind::Settings, "evenkeel.toml", text, None, &sources(environment))
}

fn faults(result: Result<LoadedSettings, SettingsError>) -> DocumentError {
    result.expect_err("the settings are invalid").faults
}

/// A valid file. Tests of errors append invalid settings.
const GOOD: &str = r#"
[[listener]]
name = "web"
listen = "127.0.0.1:8000"
pool = "web"

[[pool]]
name = "web"

[[pool.node]]
id = "web-1"
address = "127.0.0.1:3000"
"#;

#[test]
fn a_text_replaces_the_settings_file() {
    let flags = SettingsFlags {
        id: Some("embedded".to_owned()),
        ..SettingsFlags::default()
    };
    let file = Some("/nonexistent/evenkeel.toml".into());
    let sources = SettingsSources {
        file,
        flags,
        ..sources(&[("EVENKEEL_PEER_REGION", "eu")])
    };
    let settings = load_text(GOOD, &sources).unwrap().settings;
    assert_eq!(
        (settings.peer.id.as_str(), settings.peer.region.as_str()),
        ("embedded", "eu")
    );
    assert_eq!(settings.peer.proxy.listeners.len(), 1);
    let error = load_text(
        r#"[peer]
workers = 0
[[pool]]
name = "web""#,
        &sources,
    )
    .unwrap_err();
    assert_eq!(error.faults.faults[0].origin.to_string(), "settings line 2");
}

#[test]
fn a_minimal_file_has_the_default_settings() {
    let loaded = of_text(GOOD).unwrap();
    assert_eq!(loaded.warnings, []);
    let Settings { peer, api, log } = loaded.settings;
    assert_eq!((peer.id.as_str(), peer.region.as_str()), ("peer", "default"));
    assert_eq!(
        (peer.data_dir.to_str(), peer.follow_file),
        (Some("evenkeel-peer"), true)
    );
    assert_eq!(api, ApiSettings::default());
    assert_eq!(log, LogSettings::default());
    assert_eq!(peer.proxy.idle, evenkeel_proxy::ConnectionPoolSettings::default());
    assert_eq!(
        peer.proxy.listeners[0].protocol,
        Protocol::Http(evenkeel_proxy::HttpSettings::default())
    );
    let pool = &peer.catalog.pools()[0];
    let node = evenkeel_core::model::Node::new("web-1".parse().unwrap(), "127.0.0.1:3000".parse().unwrap());
    let expected = evenkeel_core::model::Pool {
        nodes: vec![node],
        ..evenkeel_core::model::Pool::new("web".parse().unwrap())
    };
    assert_eq!(*pool, expected);
}

#[test]
fn every_key_is_applied() {
    let text = r#"
peer = { id = "ams-1", region = "eu-west", data_dir = "/srv/ek", workers = 3, announce = "2s", drain = "1m" }
api.listen = "[::1]:9090"
log = { level = "debug", format = "json" }
upstream = { idle_connections = 7, idle_timeout = "9s", age_max = "10m" }
catalog.follow_file = false

[[listener]]
name = "web"
listen = "0.0.0.0:80"
pool = "web"
max_connections = 10
trusted_proxies = ["10.0.0.0/8", "::1"]
via = false
head_timeout = "1s"
keep_alive_timeout = "2s"
stream_idle_timeout = "3s"
body_rate_min = "2KB"
body_rate_grace = "4s"
tunnel_idle_timeout = "5s"

[[listener]]
name = "db"
listen = "0.0.0.0:5432"
protocol = "tcp"
pool = "db"
idle_timeout = "6h"

[[pool]]
name = "web"
strategy = "consistent_hash"
hash = "header:X-User"
health = { type = "http", path = "/health?deep=1", host = "web.internal:81", statuses = 204, interval = "1s", timeout = "500ms", rise = 1, fall = 4 }
observe = "everywhere"
host = "node"
panic = "closed"
slow_start = "0s"
retries = 0
connect_timeout = "1s"
response_timeout = "2s"
avoid_silent_nodes = false
avoid_failing_nodes = false
accept_invalid_responses = true
queue = 0
queue_timeout = "3s"

  [[pool.node]]
  id = "web-1"
  address = "https://web.example"
  region = "us-east"
  weight = 1000
  backup = true
  max_connections = 100

[[pool]]
name = "db"
strategy = "health_score"
exact = true
health = { send = "PING\r\n", expect = "PONG" }
"#;
    let Settings { peer, api, log } = of_text(text).unwrap().settings;
    assert_eq!((peer.id.as_str(), peer.region.as_str()), ("ams-1", "eu-west"));
    assert_eq!((peer.data_dir, peer.follow_file), ("/srv/ek".into(), false));
    assert_eq!(api.listen().to_string(), "[::1]:9090");
    assert_eq!(
        log,
        LogSettings {
            level: log::LogLevel::Debug,
            format: log::LogFormat::Json
        }
    );
    let proxy = &peer.proxy;
    assert_eq!(
        (proxy.workers.get(), proxy.announce.as_secs(), proxy.drain.as_secs()),
        (3, 2, 60)
    );
    assert_eq!(
        (
            proxy.idle.connections_max,
            proxy.idle.idle_timeout.as_secs(),
            proxy.idle.age_max.as_secs()
        ),
        (7, 9, 600)
    );
    let Protocol::Http(http) = &proxy.listeners[0].protocol else {
        panic!("http")
    };
    assert_eq!(proxy.listeners[0].trusted_proxies.len(), 2);
    assert!(!http.via);
    assert_eq!(
        (
            http.head_timeout.as_secs(),
            http.keep_alive_timeout.as_secs(),
            http.stream_idle_timeout.as_secs()
        ),
        (1, 2, 3)
    );
    assert_eq!(
        (
            http.body_rate_min,
            http.body_rate_grace.as_secs(),
            http.tunnel_idle_timeout.as_secs()
        ),
        (2_000, 4, 5)
    );
    assert!(http.body_rate_always, "a configured rate is always enforced");
    assert_eq!(proxy.listeners[0].connections_max, 10);
    let Protocol::Tcp(tcp) = &proxy.listeners[1].protocol else {
        panic!("tcp")
    };
    assert_eq!(tcp.idle_timeout.as_secs(), 6 * 3_600);
    let web = &peer.catalog.pools()[0];
    assert_eq!(
        (web.strategy, &web.hash),
        (Strategy::ConsistentHash, &HashKey::Header("x-user".into()))
    );
    let CheckKind::Http(check) = &web.checks.first().kind else {
        panic!("http")
    };
    assert_eq!(
        (&*check.path, check.host.as_deref(), check.statuses.to_string()),
        ("/health?deep=1", Some("web.internal:81"), "204".into())
    );
    let first_check = web.checks.first();
    assert_eq!(
        (
            first_check.interval.as_millis(),
            first_check.timeout.as_millis(),
            first_check.rise.get(),
            first_check.fall.get()
        ),
        (1_000, 500, 1, 4)
    );
    assert_eq!(
        (web.host_sent, web.panic, web.retries, web.queue),
        (HostHeaderSource::Node, PanicMode::Closed, 0, 0)
    );
    assert_eq!(
        (web.observe, peer.catalog.pools()[1].observe),
        (ObserverPolicy::Everywhere, ObserverPolicy::Divided)
    );
    assert_eq!(
        (web.avoid_silent_nodes, peer.catalog.pools()[1].avoid_silent_nodes),
        (false, true),
        "the default is on"
    );
    assert_eq!(
        (web.avoid_failing_nodes, peer.catalog.pools()[1].avoid_failing_nodes),
        (false, true),
        "the default is on"
    );
    assert_eq!(
        (
            web.accept_invalid_responses,
            peer.catalog.pools()[1].accept_invalid_responses
        ),
        (true, false),
        "the default is off"
    );
    assert_eq!(
        (
            web.slow_start.as_secs(),
            web.connect_timeout.as_secs(),
            web.response_timeout.as_secs(),
            web.queue_timeout.as_secs()
        ),
        (0, 1, 2, 3)
    );
    let node = &web.nodes[0];
    assert_eq!(
        (
            node.address.to_string(),
            node.weight.get(),
            node.backup,
            node.max_connections.get()
        ),
        ("https://web.example:443".into(), 1_000, true, 100)
    );
    assert_eq!(
        node.region.as_ref().map(evenkeel_core::model::RegionName::as_str),
        Some("us-east")
    );
    let db = &peer.catalog.pools()[1];
    assert!(db.exact);
    let CheckKind::Tcp(check) = &db.checks.first().kind else {
        panic!("tcp")
    };
    assert_eq!((&*check.send, &*check.expect), (&b"PING\r\n"[..], &b"PONG"[..]));
}

#[test]
fn the_sample_file_is_valid_without_warnings() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/evenkeel.toml");
    let loaded = load(&SettingsSources {
        file: Some(path.into()),
        ..SettingsSources::default()
    })
    .unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(loaded.warnings, []);
    assert!(loaded.settings.peer.cluster.is_none(), "a single peer needs no cluster");
}

#[test]
fn all_other_shipped_settings_files_are_valid() {
    // `container/peer.toml` needs the files of its volume. The test of the compose file runs it.
    for file in [
        "debian/evenkeel.toml",
        "debian/catalog.toml",
        "container/evenkeel.toml",
        "container/nodes.toml",
    ] {
        let path = format!("{}/deploy/{file}", env!("CARGO_MANIFEST_DIR"));
        let loaded = load(&SettingsSources {
            file: Some(path.into()),
            ..SettingsSources::default()
        });
        let loaded = loaded.unwrap_or_else(|error| panic!("{error}"));
        assert!(
            loaded.settings.peer.cluster.is_none(),
            "{file}: a single peer needs no cluster"
        );
    }
}

#[test]
fn no_shipped_catalog_has_a_finding_that_apply_refuses() {
    let read = |file: &str| std::fs::read_to_string(format!("{}/deploy/{file}", env!("CARGO_MANIFEST_DIR"))).unwrap();
    // The `[api]` above the listeners needs the files of a volume.
    let from_listeners = |text: &str| text[text.find("[[listener]]").unwrap()..].to_owned();
    let manifests = read("kubernetes/evenkeel.yaml");
    let config_map = manifests.split("\n---").find(|part| part.contains("evenkeel.toml: |"));

    // The tests of `evenkeel.toml` and of `examples/` permit no warning at all.
    for text in [
        read("debian/evenkeel.toml") + &read("debian/catalog.toml"),
        read("container/evenkeel.toml"),
        read("container/nodes.toml"),
        from_listeners(&read("container/peer.toml")),
        from_listeners(config_map.unwrap()),
    ] {
        let loaded = load_text(&text, &SettingsSources::default()).unwrap_or_else(|error| panic!("{error}"));
        let hazards = find_hazards(&loaded.settings.peer);
        assert!(hazards.is_empty(), "{hazards:?}");
    }
}

#[test]
fn each_kind_of_file_may_refer_to_the_other() {
    let listener = r#"
        [[listener]]
        name = "web"
        listen = "127.0.0.1:8000"
        pool = "web"
    "#;
    let machine = format!("catalog.follow_file = false\n{listener}");
    let catalog = r#"
        [[pool]]
        name = "web"
        tls = "inner"
        nodes = ["https://a.example"]
    "#;
    let certificate = "[[certificate]]\nnames = [\"shop.example\"]\n";
    let misspelled = format!(
        r#"
        {catalog}
        [[route]]
        name = "a"
        then.pool = "wbe"
        "#
    );
    for (kind, text, is_valid) in [
        (FileKind::Settings, machine.as_str(), true),
        (FileKind::Settings, listener, false),
        (FileKind::Settings, catalog, false),
        (FileKind::Catalog, catalog, true),
        (FileKind::Catalog, &misspelled, false),
        (FileKind::Settings, &format!("{machine}tls = {{}}\n"), true),
        (FileKind::Settings, &format!("{machine}[api]\ntls = {{}}\n"), false),
        (FileKind::Catalog, &format!("{catalog}[acme]\n{certificate}"), true),
        (FileKind::Catalog, &format!("{catalog}{certificate}"), false),
        (
            FileKind::Catalog,
            &format!("{catalog}[acme]\n{certificate}{certificate}"),
            false,
        ),
        (FileKind::Catalog, &format!("{catalog}[acme]\n[[certificate]]"), false),
        (
            FileKind::Catalog,
            &format!("{catalog}[acme]\ndirectory = \"http://a.example\""),
            false,
        ),
    ] {
        let warnings = read_text(kind, "a.toml", text, None, &SettingsSources::default()).map(|of| of.warnings);
        assert_eq!(warnings.ok(), is_valid.then(Vec::new), "{kind:?}: {text}");
    }
}

#[test]
fn the_sample_file_contains_every_key() {
    let sample = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/evenkeel.toml")).unwrap();
    for (section, key) in descriptions::descriptions()
        .iter()
        .flat_map(|of| of.keys.iter().map(|key| (&of.name, key.name)))
    {
        assert!(sample.contains(&format!("{key} = ")), "{section} {key}");
    }
}

#[test]
fn the_systemd_unit_gives_a_peer_enough_time_to_stop() {
    let unit =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/systemd/evenkeel.service")).unwrap();
    let seconds = unit.lines().find_map(|line| {
        line.strip_prefix("TimeoutStopSec=")?
            .strip_suffix('s')?
            .parse::<u64>()
            .ok()
    });
    let proxy = of_text(GOOD).unwrap().settings.peer.proxy;
    assert!(seconds.unwrap() > (proxy.announce + proxy.drain).as_secs());
}
