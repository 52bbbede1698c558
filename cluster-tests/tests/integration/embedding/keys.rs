//! The cluster key of an embedded peer: from memory, and from a file that changes.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use cluster_tests::api::Request;
use evenkeel::config::{self, SettingsSources};
use evenkeel::{JoinError, Peer, PeerBuilder, Preset};
use evenkeel_core::keys::ClusterKey;

use super::joining::call_api;
use super::{builder, wait_until};

fn new_key() -> String {
    ClusterKey::generate()
        .expect("random numbers")
        .to_text()
        .as_str()
        .to_owned()
}

fn with_key(id: &str, seeds: &[&Peer], key: &str) -> PeerBuilder {
    builder(id, seeds).preset(Preset::Wan).key(key)
}

async fn assert_accepts_only(seed: &Peer, key: &str, old_key: &str) {
    let (accepted, refused) = tokio::join!(
        with_key("new", &[seed], key).start(),
        with_key("old", &[seed], old_key).start()
    );
    assert!(matches!(refused, Err(JoinError::Refused { .. })), "{refused:?}");
    let accepted = accepted.expect("the key is trusted");
    wait_until("two members", || accepted.cluster().members.len() == 2).await;
}

/// Replaces the file `key` in a folder as Kubernetes does. `None` removes it.
fn mount(folder: &Path, version: &str, text: Option<&str>) {
    fs::create_dir(folder.join(version)).expect("a new folder");
    if let Some(text) = text {
        fs::write(folder.join(version).join("key"), text).expect("a new file");
    }
    symlink(version, folder.join("..next")).expect("a new link");
    fs::rename(folder.join("..next"), folder.join("..data")).expect("the link is replaced");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_from_memory_is_never_shown_and_can_be_replaced() {
    let [old, new] = [new_key(), new_key()];
    let secret = &old[20..40];
    let error = with_key("seed", &[], &old[..50]).start().await.unwrap_err().to_string();
    assert!(error.contains("incomplete") && !error.contains(secret), "{error}");

    let settings = with_key("seed", &[], &old).api("127.0.0.1:0");
    assert!(!format!("{settings:?}").contains(secret));
    let seed = settings.start().await.unwrap();
    let shown = call_api(&seed, &Request::get("/api/config")).json.to_string();
    assert!(shown.contains("cluster.preset") && !shown.contains(secret), "{shown}");

    seed.set_key(&new).unwrap();
    assert!(seed.set_key("").is_err());
    assert_accepts_only(&seed, &new, &old).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mounted_key_file_is_followed_and_a_broken_one_is_reported() {
    let [old, new] = [new_key(), new_key()];
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("key");
    mount(folder.path(), "first", Some(&old));
    symlink("..data/key", &file).unwrap();

    let data = folder.path().join("data");
    let text = format!(
        "peer = {{ data_dir = {data:?} }}\napi.listen = '127.0.0.1:0'\n\
         cluster = {{ listen = '127.0.0.1:0', preset = 'wan', key_file = {file:?} }}"
    );
    let loaded = config::load_text(&text, &SettingsSources::default()).unwrap();
    let started = evenkeel::start(loaded.settings).await.unwrap();
    let built = Peer::builder("built")
        .settings(text)
        .data_dir(folder.path().join("built"))
        .start()
        .await
        .unwrap();
    assert!(built.set_key(&new).is_err());

    let report = |text: &str| {
        [&started, &built].map(|peer| {
            call_api(peer, &Request::get("/api/v1/problems"))
                .json
                .to_string()
                .contains(text)
        })
    };
    for (version, text, problem) in [
        ("missing", None, "no such file"),
        ("half", Some(&new[..30]), "incomplete or damaged"),
    ] {
        mount(folder.path(), version, text);
        wait_until(problem, || report(problem) == [true; 2]).await;
    }

    mount(folder.path(), "second", Some(&new));
    wait_until("the new key", || report("changed key file") == [false; 2]).await;
    tokio::join!(
        assert_accepts_only(&started, &new, &old),
        assert_accepts_only(&built, &new, &old)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn other_peers_report_the_broken_key_file_of_a_transient_peer_until_it_ends() {
    let key = new_key();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("key");
    fs::write(&file, &key).unwrap();

    let seed = with_key("seed", &[], &key).data_dir(folder.path().join("data"));
    let seed = seed.api("127.0.0.1:0").start().await.unwrap();
    let service = builder("orders-1", &[&seed]).preset(Preset::Wan).key_file(&file);
    let service = service.start().await.unwrap();
    let is_reported = || {
        let problems = call_api(&seed, &Request::get("/api/v1/problems")).json.to_string();
        problems.contains("At peer orders-1, a changed settings file or key file was rejected")
    };

    fs::remove_file(&file).unwrap();
    wait_until("the problem at the seed", is_reported).await;

    service.stop().await;
    wait_until("the end of the problem", || !is_reported()).await;
}
