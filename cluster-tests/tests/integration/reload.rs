//! Tests of reloading settings: changes that apply without a restart, changes that need one, and invalid files.

use std::fs::File;
use std::io::Write;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Instant;

use cluster_tests::api::{Api, Request};
use cluster_tests::binary;
use cluster_tests::load::{Load, Plan, failures};
use cluster_tests::node::TestNode;
use cluster_tests::peer::{Peer, evenkeel, write_settings};
use cluster_tests::process::Spawn;
use cluster_tests::raw::RawClient;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::{WAIT_TIMEOUT, wait_until};
use evenkeel::sys;
use evenkeel_core::keys::ClusterKey;
use rustix::fs::{CWD, FileType, Mode, mknodat};
use rustix::process::Signal;
use serde_json::{Value, json};

/// Starts a peer of a cluster that uses the keys in this file.
fn start_peer(id: &str, key_file: &Path, seeds: &[SocketAddr]) -> Peer {
    let seeds: Vec<String> = seeds.iter().map(|seed| format!("\"{seed}\"")).collect();
    let settings = Settings::default()
        .peer_line(format!("id = \"{id}\""))
        .serve("http", Pool::new("web").unchecked());
    let cluster = format!(
        r#"
        [cluster]
        listen = "127.0.0.1:0"
        preset = "wan"
        seeds = [{}]
        key_file = {key_file:?}
        "#,
        seeds.join(", ")
    );
    Peer::start_file(&format!("{}{cluster}", settings.evenkeel_toml()), &[])
}

fn write_keys(file: &Path, keys: &[&ClusterKey]) {
    let text: String = keys
        .iter()
        .map(|key| format!("{}\n", key.to_text().trim_end()))
        .collect();
    std::fs::write(file, text).expect("a temporary folder takes a file");
}

/// Returns the peers that a peer lists, itself included.
fn list_peers(peer: &Peer) -> Vec<Value> {
    peer.json("/api/v1/peers")["items"].as_array().expect("a list").clone()
}

fn cluster_address(peer: &Peer) -> SocketAddr {
    let own = list_peers(peer)
        .into_iter()
        .find(|peer| peer["this"] == true)
        .expect("a peer lists itself");
    own["addresses"][0]
        .as_str()
        .and_then(|address| address.parse().ok())
        .expect("an address")
}

/// Returns whether a peer sees the other one alive, with an open link.
fn is_linked(peer: &Peer, other: &str) -> bool {
    list_peers(peer)
        .iter()
        .any(|listed| listed["id"] == other && listed["state"] == "alive" && listed["link"]["state"] == "up")
}

/// Asserts that the link to `other` has been open without interruption since `up`.
#[track_caller]
fn assert_link_open_since(peer: &Peer, other: &str, up: Instant) {
    let least_ms = up.elapsed().as_millis();
    // A peer that was briefly delayed is suspect, while its link stays open.
    wait_until("the other peer to be alive", || is_linked(peer, other));
    let peers = list_peers(peer);
    let listed = peers
        .iter()
        .find(|listed| listed["id"] == other)
        .expect("the other peer is listed");
    assert!(
        listed["link"]["since_ms"]
            .as_u64()
            .is_some_and(|since| u128::from(since) >= least_ms),
        "{least_ms}: {listed}"
    );
}

/// Sends SIGHUP to a peer, and waits until its log has one more line with this message.
fn reload(peer: &mut Peer, message: &str) {
    let before = peer.process().log().matches(message).count();
    peer.process().signal(Signal::HUP);
    peer.process().wait_log(message, WAIT_TIMEOUT, |log| {
        (log.matches(message).count() > before).then_some(())
    });
}

/// Replaces the settings of a peer, sends SIGHUP, and waits until its log has one more line with this message.
fn rewrite(peer: &mut Peer, toml: &str, message: &str) {
    // The peer may notice the new file before it gets the signal.
    let before = peer.process().log().matches(message).count();
    write_settings(peer.process().folder(), toml);
    peer.process().signal(Signal::HUP);
    peer.process().wait_log(message, WAIT_TIMEOUT, |log| {
        (log.matches(message).count() > before).then_some(())
    });
}

const KEYS_UPDATED: &str = "cluster keys updated";
const CATALOG_UPDATED: &str = "Catalog updated from the settings file of this peer";
const RELOAD_FAILED: &str = "Reload failed: the settings have errors";

#[test]
fn sighup_keeps_serving_and_reports_settings_that_need_a_restart() {
    let node = TestNode::start("a");
    let pool = || Pool::new("web").unchecked().nodes([node.address()]);
    let mut peer = Peer::start(&Settings::default().serve("http", pool()));
    for _ in 0..2 {
        reload(&mut peer, "nothing changed");
        assert_eq!(RawClient::connect(peer.listener("web")).get("/").status, 200);
    }
    let changed = Settings::default()
        .serve("http", pool().line("retries = 0"))
        .peer_line("drain = \"1s\"");
    rewrite(
        &mut peer,
        &changed.evenkeel_toml(),
        "Some changed settings need a restart",
    );
    assert!(
        peer.process().log().contains("sections=\"[peer]\""),
        "{}",
        peer.process().log()
    );
    peer.process().wait_log("the new pool", WAIT_TIMEOUT, |log| {
        log.contains(CATALOG_UPDATED).then_some(())
    });
    rewrite(&mut peer, "[peer]\nid = 7\n[pool]\n", RELOAD_FAILED);
    assert!(
        peer.process().log().contains("peer.id"),
        "the log has every error: {}",
        peer.process().log()
    );
    assert_eq!(RawClient::connect(peer.listener("web")).get("/").status, 200);
    assert_eq!(peer.process().terminate().code(), Some(0));
}

#[test]
fn sighup_while_the_settings_are_loaded_reloads_them_after_the_start() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = folder.path().join("evenkeel.toml");
    // A peer that reads a pipe waits until the test writes to it.
    mknodat(CWD, &file, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).expect("a pipe can be created");
    let spawn = Spawn::new("evenkeel", &binary::evenkeel(), Signal::KILL)
        .arg("run")
        .arg("--config")
        .arg(&file);
    let mut peer = spawn.start(folder);
    let mut pipe = File::options()
        .write(true)
        .open(&file)
        .expect("the peer opens the pipe");
    peer.signal(Signal::HUP);
    let settings = Settings::default()
        .serve("http", Pool::new("web").unchecked())
        .evenkeel_toml();
    // The reload reads a normal file.
    std::fs::remove_file(&file).expect("the pipe can be removed");
    write_settings(peer.folder(), &settings);
    pipe.write_all(settings.as_bytes()).expect("the peer still runs");
    drop(pipe);
    peer.wait_log("a reload", WAIT_TIMEOUT, |log| {
        log.contains("Settings reloaded").then_some(())
    });
}

/// Starts two nodes, and a peer whose settings have the first one and these lines.
fn start_with_nodes(lines: &str) -> (Peer, [TestNode; 2]) {
    let nodes = [TestNode::start("a"), TestNode::start("b")];
    let peer = Peer::start_file(
        &format!("{}{lines}", settings_with([nodes[0].address()]).evenkeel_toml()),
        &[],
    );
    wait_until("the first catalog", || catalog(&peer)["source"] == "cluster");
    (peer, nodes)
}

/// Returns the settings of a peer with a pool of these nodes.
fn settings_with(nodes: impl IntoIterator<Item = SocketAddr>) -> Settings {
    Settings::default().serve("http", Pool::new("web").unchecked().nodes(nodes))
}

fn catalog(peer: &Peer) -> Value {
    peer.json("/api/v1/catalog")
}

/// Returns the name of the node that responds.
fn served_by(peer: &Peer) -> String {
    RawClient::connect(peer.listener("web"))
        .get("/")
        .text()
        .trim_end()
        .to_owned()
}

#[test]
fn a_reload_updates_the_catalog_without_dropping_connections() {
    let (mut peer, nodes) = start_with_nodes("");
    assert_eq!(catalog(&peer)["file"], json!({"follow": true, "differs": false}));
    let load = Load::start(&Plan::get(peer.listener("web"), 200));
    wait_until("traffic", || load.count() > 50);
    let mut client = RawClient::connect(peer.listener("web"));
    for node in [&nodes[1], &nodes[0], &nodes[1]] {
        rewrite(
            &mut peer,
            &settings_with([node.address()]).evenkeel_toml(),
            CATALOG_UPDATED,
        );
        wait_until("traffic at the other node", || served_by(&peer) == node.name());
        assert_eq!(client.get("/").status, 200, "the client's connection stays open");
        assert_eq!(catalog(&peer)["file"]["differs"], false);
        let count = load.count();
        wait_until("more traffic", || load.count() > count + 20);
    }
    assert_eq!(failures(&load.stop(), 10), [""; 0]);

    // A reload keeps the changes that were made through the API.
    let api = Api {
        address: peer.api(),
        namespace: None,
    };
    let post = Request::write("POST", "/api/v1/pools", json!({"name": "api"}));
    assert_eq!(api.request(&post, WAIT_TIMEOUT).expect("a response").status, 201);
    assert_eq!(catalog(&peer)["file"]["differs"], true);
    let reloaded = evenkeel(&["reload", "--api", &peer.api().to_string()], &[]);
    assert!(reloaded.status.success(), "{reloaded:?}");
    assert_eq!(peer.get("/api/v1/pools/api").status, 200);

    let revision = catalog(&peer)["revision"].clone();
    rewrite(
        &mut peer,
        r#"[[pool]]
name = "web"
strategy = "rond"
retires = 1
"#,
        RELOAD_FAILED,
    );
    let log = peer.log();
    assert!(
        log.contains("strategy") && log.contains("retires"),
        "the log has every error: {log}"
    );
    assert_eq!(
        (served_by(&peer).as_str(), &catalog(&peer)["revision"]),
        ("b", &revision)
    );
}

#[test]
fn a_changed_comment_in_the_file_keeps_changes_made_through_the_api() {
    const UNCHANGED: &str = "Settings reloaded: nothing changed";
    let (mut peer, nodes) = start_with_nodes("");
    let api = Api {
        address: peer.api(),
        namespace: None,
    };
    let post = Request::write("POST", "/api/v1/pools", json!({"name": "api"}));
    assert_eq!(api.request(&post, WAIT_TIMEOUT).expect("a response").status, 201);
    let with_comment = format!(
        "# It is read as it is written.\n{}",
        settings_with([nodes[0].address()]).evenkeel_toml()
    );
    write_settings(peer.process().folder(), &with_comment);
    peer.process()
        .wait_log(UNCHANGED, WAIT_TIMEOUT, |log| log.contains(UNCHANGED).then_some(()));
    assert_eq!(peer.get("/api/v1/pools/api").status, 200);
}

#[test]
fn without_follow_file_only_apply_changes_the_catalog() {
    let (mut peer, nodes) = start_with_nodes("[catalog]\nfollow_file = false\n");
    let changed = format!(
        "{}[catalog]\nfollow_file = false\n",
        settings_with([nodes[1].address()]).evenkeel_toml()
    );
    rewrite(&mut peer, &changed, "`evenkeel apply FILE`");
    let file = peer.process().folder().join("evenkeel.toml");
    assert!(!peer.log().contains("need a restart"), "{}", peer.log());
    assert_eq!(catalog(&peer)["file"], json!({"follow": false, "differs": true}));
    assert_eq!(served_by(&peer), "a");
    reload(&mut peer, "nothing changed");
    let api = peer.api().to_string();
    let applied = evenkeel(&["apply", file.to_str().unwrap(), "--yes", "--api", &api], &[]);
    assert!(applied.status.success(), "{applied:?}");
    assert_eq!(served_by(&peer), "b");
    assert_eq!(catalog(&peer)["file"]["differs"], false);
}

#[test]
fn a_listener_keeps_its_old_pool_until_the_catalog_has_the_new_one() {
    const LISTENERS_UPDATED: &str = "listeners updated";
    let (mut peer, nodes) = start_with_nodes("[catalog]\nfollow_file = false\n");
    let settings_for = |pool: &str, lines: &str| {
        let toml = settings_with([nodes[0].address()]).evenkeel_toml();
        let renamed = toml.replace("pool = \"web\"\n", &format!("pool = {pool:?}\n{lines}"));
        assert_ne!(renamed, toml);
        // Without the pool, the file would be invalid.
        format!("{renamed}[catalog]\nfollow_file = false\n[[pool]]\nname = {pool:?}\n")
    };
    for (pool, lines) in [("shop", ""), ("shop", "head_timeout = \"11s\"\n"), ("mall", "")] {
        rewrite(&mut peer, &settings_for(pool, lines), LISTENERS_UPDATED);
        assert_eq!(served_by(&peer), "a", "{pool} {lines}");
    }
}

#[test]
#[ignore = "system: measures time"]
fn rotating_the_cluster_key_keeps_links_open() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("cluster.key");
    let (old, new) = (ClusterKey::generate().unwrap(), ClusterKey::generate().unwrap());
    write_keys(&file, &[&old]);
    let mut first = start_peer("a", &file, &[]);
    let seed = cluster_address(&first);
    let mut second = start_peer("b", &file, &[seed]);
    wait_until("a link between the two peers", || {
        is_linked(&first, "b") && is_linked(&second, "a")
    });
    let up = sys::now();

    for keys in [&[&old, &new][..], &[&new, &old], &[&new]] {
        // For a moment the peers use different keys, because each one reads the file by itself.
        let count_updates = |peer: &Peer| peer.log().matches(KEYS_UPDATED).count();
        let before = [count_updates(&first), count_updates(&second)];
        write_keys(&file, keys);
        for (peer, before) in [&mut first, &mut second].into_iter().zip(before) {
            peer.process().signal(Signal::HUP);
            peer.process().wait_log(KEYS_UPDATED, WAIT_TIMEOUT, |log| {
                (log.matches(KEYS_UPDATED).count() > before).then_some(())
            });
        }
        assert_link_open_since(&first, "b", up);
        assert_link_open_since(&second, "a", up);
    }

    // Now peers with the new key can join, and peers with the old key cannot.
    let third = start_peer("c", &file, &[seed]);
    wait_until("links to the peer with the new key", || {
        is_linked(&first, "c") && is_linked(&second, "c")
    });
    let old_file = folder.path().join("old.key");
    write_keys(&old_file, &[&old]);
    let outdated = start_peer("d", &old_file, &[seed]);
    let sees_wrong_key = |peer: &Peer| {
        list_peers(peer)
            .iter()
            .any(|listed| listed["refused"]["reason"] == "wrong_key")
    };
    wait_until("the peer with the old key to be rejected", || {
        sees_wrong_key(&first) && sees_wrong_key(&outdated)
    });
    assert!(list_peers(&first).iter().all(|listed| listed["id"] != "d"));

    // An invalid key file changes nothing.
    std::fs::write(&file, "no key\n").unwrap();
    first.process().wait_log(RELOAD_FAILED, WAIT_TIMEOUT, |log| {
        log.contains(RELOAD_FAILED).then_some(())
    });
    assert!(
        first.process().log().contains("Error in cluster.key_file"),
        "{}",
        first.process().log()
    );
    let new_file = folder.path().join("new.key");
    write_keys(&new_file, &[&new]);
    let fifth = start_peer("e", &new_file, &[seed]);
    wait_until("a link to a peer with the current key", || {
        is_linked(&first, "e") && is_linked(&fifth, "a")
    });
    assert_link_open_since(&first, "b", up);
    assert_link_open_since(&second, "a", up);
    drop((third, outdated));
}

#[test]
fn the_api_shows_a_new_key_file_beside_settings_that_need_a_restart() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let [old, new] = ["old.key", "new.key"].map(|name| folder.path().join(name));
    for file in [&old, &new] {
        write_keys(file, &[&ClusterKey::generate().expect("a key")]);
    }
    let mut peer = start_peer("a", &old, &[]);
    let toml = std::fs::read_to_string(peer.process().folder().join("evenkeel.toml")).expect("the settings file");
    let changed = toml
        .replace("old.key", "new.key")
        .replace("preset = \"wan\"", "preset = \"lan\"");
    rewrite(&mut peer, &changed, "Some changed settings need a restart");
    let value = |key: &str| {
        let config = peer.json("/api/config");
        let setting = config["settings"]
            .as_array()
            .expect("a list")
            .iter()
            .find(|setting| setting["key"] == key);
        setting.expect("a setting")["value"].clone()
    };
    wait_until("the new key file", || {
        value("cluster.key_file") == json!(format!("{new:?}"))
    });
    assert_eq!(value("cluster.preset"), "\"wan\"");
}

#[test]
fn a_file_changed_while_the_peer_was_down_applies_from_the_first_request() {
    let (old, new) = (TestNode::start("old"), TestNode::start("new"));
    let folder = tempfile::tempdir().expect("a temporary folder");
    let start = |node: &TestNode| {
        let pool = Pool::new("web").node(&node.address().to_string(), &["weight = 2"]);
        Peer::start(&Settings::default().with_data_folder(folder.path()).serve("http", pool))
    };
    let count_requests = |node: &TestNode| {
        node.inspect(|seen| {
            seen.requests
                .iter()
                .filter(|request| request.line.contains("/mine"))
                .count()
        })
    };
    let mut peer = start(&old);
    wait_until("the first catalog", || {
        peer.json("/api/v1/catalog")["source"] == "cluster"
    });
    RawClient::connect(peer.listener("web")).get("/mine");
    assert_eq!(count_requests(&old), 1);
    let first = peer.json("/api/v1/catalog")["revision"].as_u64().expect("a revision");
    peer.process().kill();

    let peer = start(&new);
    let mut client = RawClient::connect(peer.listener("web"));
    let is_updated = || peer.json("/api/v1/catalog")["revision"].as_u64() > Some(first);
    let mut requests = 0;
    wait_until("the catalog of the changed file", || {
        requests += 1;
        assert_eq!(client.get("/mine").status, 200);
        is_updated()
    });
    assert_eq!(
        (count_requests(&old), count_requests(&new)),
        (1, requests),
        "the node of the old file gets no more requests"
    );
}

#[test]
fn the_reload_command_waits_for_the_result_and_fails_if_the_settings_are_rejected() {
    let settings = |body: &str, more: &str| {
        format!(
            "api.listen = '127.0.0.1:0'\n\
             [[listener]]\nname = 'web'\nlisten = '127.0.0.1:0'\n\
             [[route]]\nname = 'all'\nthen.answer.body = '{body}'\n{more}"
        )
    };
    let mut peer = Peer::start_file(&settings("first", ""), &[]);
    peer.wait_for_first_commit();
    let occupant = TestNode::start("a");
    let occupied = format!("[[listener]]\nname = 'other'\nlisten = '{}'", occupant.address());

    for (body, more, code, message, served) in [
        ("second", "", 0, "Settings reloaded\n", "second"),
        ("third", "mistake = 1", 1, "mistake", "second"),
        ("third", occupied.as_str(), 1, "in use", "second"),
        ("third", "[peer]\ndrain = '7s'", 0, "[peer] need a restart", "third"),
    ] {
        write_settings(peer.process().folder(), &settings(body, more));
        let output = evenkeel(&["reload", "--api", &peer.api().to_string()], &[]);

        let text = output.out + &output.err;
        assert_eq!(output.status.code(), Some(code), "{text}");
        assert!(text.contains(message), "{text}");
        assert_eq!(RawClient::connect(peer.listener("web")).get("/").text(), served);
    }
}

#[test]
fn the_reload_command_sends_sighup_to_a_process_whose_api_does_not_respond() {
    let mut peer = Peer::start(&Settings::default().serve("http", Pool::new("web").unchecked()));
    let api = cluster_tests::ports::free().to_string();

    assert_eq!(evenkeel(&["reload", "--api", &api], &[]).status.code(), Some(1));
    let output = evenkeel(&["reload", "--api", &api, "--process", &peer.pid().to_string()], &[]);
    assert!(output.status.success(), "{}", output.err);
    peer.process()
        .wait_log("the reload", WAIT_TIMEOUT, |log| log.find("Settings reloaded"));
}
