//! The text of the catalog and shared tokens in a cluster with a peer of version 0.2.

use std::fs;
use std::path::Path;
use std::process::Command;

use cluster_tests::binary;
use cluster_tests::loopback::Loopback;
use cluster_tests::peer::Peer;
use cluster_tests::released_program::released_program;
use cluster_tests::wait::wait_until;
use evenkeel_cluster::catalog::TEXT_NOT_STORED;

const VERSION_0_2: &str = "e8904392";
const PORTS: &str = "[api]\nlisten = '127.0.0.1:0'\n[[listener]]\nname = 'web'\nlisten = '127.0.0.1:0'\n";

/// Runs a command of `program` at the command socket of a peer, and returns all that it prints.
#[track_caller]
fn sudo(program: &Path, peer: &mut Peer, arguments: &[&str]) -> String {
    let socket = format!("unix:{}/commands.sock", peer.process().folder().display());
    let mut command = Command::new(program);
    command.args(arguments).env_clear().env("EVENKEEL_API", socket);

    let output = command.output().expect("evenkeel runs");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

fn catalog(retries: usize) -> String {
    format!("[[pool]]\nname = 'app' # the shop\nretries = {retries}\n")
}

fn apply(peer: &mut Peer, text: &str) -> String {
    let file = peer.process().folder().join("catalog.toml");
    fs::write(&file, text).expect("a temporary folder takes a file");
    sudo(&binary::evenkeel(), peer, &["apply", "--yes", &file.to_string_lossy()])
}

fn wait_until_can_store(peer: &Peer, expected: bool) {
    wait_until("the version of the other peer", || {
        peer.json("/api/v1/catalog/source")["can_store"] == expected
    });
}

fn has_token_file(data_folder: &Path) -> bool {
    let mut files = fs::read_dir(data_folder.join("secrets"))
        .into_iter()
        .flatten()
        .flatten();
    files.any(|file| file.file_name().to_string_lossy().starts_with("token."))
}

#[test]
#[ignore = "soak: builds the releases"]
fn soak_the_text_is_stored_once_the_last_peer_is_upgraded() {
    let current = binary::evenkeel();
    let released = released_program(VERSION_0_2);

    // The first peer is the only elector, so the release is the follower once, and the leader once.
    for (old, new) in [(1, 0), (0, 1)] {
        let loopback = Loopback::new(2).with_seeds(1);
        let spawn = |index: usize| {
            let program = if index == old { &released } else { &current };
            loopback.spawn_with_command_socket(index, program, PORTS)
        };
        let mut peers = [0, 1].map(spawn).map(Peer::await_ready_of);
        for peer in &peers {
            peer.wait_for_first_commit();
        }
        wait_until_can_store(&peers[new], false);

        for (retries, index) in [old, new].into_iter().enumerate() {
            let output = apply(&mut peers[index], &catalog(retries));
            assert!(output.contains(TEXT_NOT_STORED), "{output}");
            wait_until("the change at both peers", || {
                peers
                    .iter()
                    .all(|peer| peer.json("/api/v1/catalog")["desired"]["pool"][0]["retries"] == retries)
            });
        }
        apply(&mut peers[new], &catalog(1));
        let unchanged = peers[new].json("/api/v1/catalog/source");
        assert_eq!(unchanged["revision"], 3);
        assert_eq!(unchanged["is_stored"], false);

        sudo(
            &current,
            &mut peers[new],
            &["tokens", "create", "pipeline", "--role", "admin"],
        );
        wait_until("the token at the release", || {
            has_token_file(&loopback.data_folder(old))
        });
        let file = peers[old].process().folder().join("evenkeel.backup");
        sudo(&released, &mut peers[old], &["backup", &file.to_string_lossy()]);
        let backup = fs::read_to_string(file).unwrap();
        assert!(backup.starts_with("evenkeel-backup-1"));
        assert!(!backup.contains("pipeline") && !backup.contains("\"token."));

        peers[old].process().terminate();
        peers[old] = Peer::await_ready_of(loopback.spawn_with_command_socket(old, &current, PORTS));
        wait_until("the leader", || peers[0].json("/api/v1/leader")["leader"].is_object());
        wait_until_can_store(&peers[0], true);

        let output = apply(&mut peers[0], &catalog(1));
        assert!(!output.contains(TEXT_NOT_STORED), "{output}");
        wait_until("the text", || {
            peers[1].json("/api/v1/catalog/source")["source"] == catalog(1)
        });
    }
}
