//! Tests that this version continues with machines that have joined by invitation under a release, and restores their
//! backup. They have sites, a login, a certificate, a maintenance and a private region.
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
use cluster_tests::raw::{RawClient, Response};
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
