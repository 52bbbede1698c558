//! Tests that this version continues with machines that have joined by invitation under a release, and restores their
//! backup. They have sites, a login, a certificate, a maintenance and a private region. From 0.3 on, they also have a
//! stored text, a shared listener, an imported certificate, tokens and a purge.
//!
//! `record-joined-cluster` writes the data. Its keys protect nothing else.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cluster_tests::binary;
use cluster_tests::node::TestNode;
use cluster_tests::peer::{Peer, evenkeel};
use cluster_tests::process::{Process, Spawn};
use cluster_tests::raw::{RawClient, Response, TlsClient};
use cluster_tests::released::{Recorded, recorded};
use cluster_tests::wait::wait_until;
use evenkeel_cluster::link::Invitation;
use rustix::process::Signal;
use serde_json::Value;

use super::shared_state::{PASSWORD, send};

const FILE: &str = "joined_cluster.json";

fn path_of(release: &str, file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/released")
        .join(release)
        .join(file)
}

/// Starts the peer of an unpacked machine, with the settings that `invite` or `join` wrote.
fn spawn(folder: &Path, id: &str) -> Process {
    let file = folder.join(id).join("evenkeel.toml");
    let settings = fs::read_to_string(&file).expect("the recorded settings");
    fs::write(&file, settings.replace("{folder}", &folder.to_string_lossy())).expect("can write the settings");

    // The long timeout keeps a busy machine from causing elections.
    let spawn = Spawn::new(id, &binary::evenkeel(), Signal::KILL).env("EVENKEEL_CLUSTER_ELECTION_TIMEOUT", "1500ms");
    spawn
        .arg("run")
        .arg("--config")
        .arg(file)
        .start(tempfile::tempdir().expect("a temporary folder"))
}

fn get(peer: &Peer, host: &str) -> Response {
    let request = format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n");
    RawClient::connect(peer.listener("web"))
        .request(request)
        .expect("the peer responds")
}

/// Checks that a peer has the recorded catalog, serves the certificate, and knows which user was removed.
fn expect_catalog_and_secrets(peer: &Peer, release: &str, catalog: &Value) {
    wait_until("the recorded catalog", || {
        peer.json("/api/v1/catalog")["etag"] == catalog["etag"]
    });
    assert_eq!(peer.json("/api/v1/catalog")["desired"], catalog["desired"]);
    wait_until("the certificate", || {
        peer.json("/api/v1/certificates")["items"][0]["state"] == "valid"
    });

    let data = recorded("data_folder.json")
        .into_iter()
        .find(|of| of.release == release)
        .expect("data folders")
        .data;
    let root = data["shared"]["root"].as_str().expect("a root certificate");
    for (user, status) in [("ada", 302), ("bob", 401)] {
        let fields = format!(
            "Authorization: Basic {}\r\n",
            STANDARD.encode(format!("{user}:{PASSWORD}"))
        );
        assert_eq!(send(peer, root, "GET /", &fields, "").status, status, "{user}");
    }
}

/// Returns the status of a request with a token, at the site that has the API and the imported certificate.
fn status_with_token(peer: &Peer, api: &Value, token: &str) -> u16 {
    let [root, token] = ["root", token].map(|key| api[key].as_str().expect("a text"));
    let request = format!("GET /api/v1/pools HTTP/1.1\r\nHost: admin.test\r\nAuthorization: Bearer {token}\r\n\r\n");
    let mut client = RawClient::connect_tls(peer.listener("https"), &TlsClient::trusting(root, "admin.test"));
    client.request(request).expect("the peer responds").status
}

/// Returns the files with the logs of purges in the data folder of a machine.
fn purge_logs(folder: &Path, id: &str) -> Vec<PathBuf> {
    let files = fs::read_dir(folder.join(id).join("data/secrets")).expect("the folder of shared entries");
    let is_log = |file: &fs::DirEntry| {
        let name = file.file_name().to_string_lossy().into_owned();
        name.starts_with("purge.") && name.ends_with(".json")
    };
    files.flatten().filter(is_log).map(|file| file.path()).collect()
}

#[test]
fn machines_that_joined_under_a_release_continue_with_their_settings_and_data() {
    let _node = TestNode::start_at("shop", "127.71.3.9:9071".parse().unwrap());
    for Recorded { release, data } in recorded(FILE) {
        let folder = tempfile::tempdir().unwrap();
        let archive = path_of(&release, "joined_cluster.tar.gz");
        assert!(
            Command::new("tar")
                .arg("-xmzf")
                .arg(archive)
                .arg("-C")
                .arg(folder.path())
                .status()
                .unwrap()
                .success()
        );

        // A peer gets these back only if the others have read theirs.
        let removed_logs = purge_logs(folder.path(), "lb-1");
        for log in &removed_logs {
            fs::remove_file(log).unwrap();
        }

        // Without the inviter, which is their only seed, the others find each other by the saved electors.
        let [second, third] = ["lb-2", "lb-3"]
            .map(|id| spawn(folder.path(), id))
            .map(Peer::await_ready_of);
        wait_until("a leader", || second.json("/api/v1/leader")["leader"].is_object());
        let first = Peer::await_ready_of(spawn(folder.path(), "lb-1"));

        for peer in [&first, &second, &third] {
            expect_catalog_and_secrets(peer, &release, &data);
            wait_until("the node of the private region", || {
                get(peer, "shop.test").text() == "shop\n"
            });
            assert_eq!(get(peer, "www.blog.test").status, 503, "the maintenance continues");
        }

        let Some(api) = data.get("api") else { continue };
        for peer in [&first, &second, &third] {
            assert_eq!(peer.json("/api/v1/catalog/source")["source"], data["text"]);
            assert_eq!(status_with_token(peer, api, "token"), 200);
            assert_eq!(status_with_token(peer, api, "revoked"), 401);
        }
        assert_eq!(second.listener("shared").to_string(), "127.71.3.2:9076");
        assert_eq!(removed_logs.len(), 1);
        wait_until("the log of purges", || {
            purge_logs(folder.path(), "lb-1") == removed_logs
        });
    }
}

#[test]
fn the_backup_of_every_release_is_restored() {
    for Recorded { release, data } in recorded(FILE) {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().to_string_lossy();
        let settings = format!(
            r"
            peer.data_dir = '{path}/data'
            catalog.follow_file = false
            api.listen = '127.0.0.1:0'

            [[listener]]
            name = 'web'
            listen = '127.0.0.1:0'

            [[listener]]
            name = 'https'
            listen = '127.0.0.1:0'
            tls = {{}}
            "
        );
        let peer = Peer::start_file(&settings, &[("RUNTIME_DIRECTORY", &path)]);
        peer.wait_for_first_commit();

        let backup = path_of(&release, "backup.txt");
        let socket = format!("unix:{path}/commands.sock");
        let restored = evenkeel(
            &["restore", "--yes", backup.to_str().unwrap()],
            &[("EVENKEEL_API", &socket)],
        );

        assert!(restored.status.success(), "{restored:?}");
        expect_catalog_and_secrets(&peer, &release, &data);
        assert_eq!(get(&peer, "www.blog.test").field("location"), Some("/blog"));

        let Some(api) = data.get("api") else { continue };
        assert_eq!(peer.json("/api/v1/catalog/source")["source"], data["text"]);
        assert_eq!(status_with_token(&peer, api, "token"), 401, "no backup has tokens");
    }
}

#[test]
fn the_invitation_of_every_release_is_read_and_written_alike() {
    for Recorded { release, .. } in recorded(FILE) {
        let text = fs::read_to_string(path_of(&release, "invitation.txt")).unwrap();
        let invitation: Invitation = text.trim().parse().unwrap();

        assert_eq!(invitation.address.to_string(), "127.71.3.1:9075");
        assert_eq!(invitation.to_text(), text.trim());
    }
}
