//! Shared settings need a cluster in which no peer has version 0.2.

use std::fs;

use cluster_tests::binary;
use cluster_tests::loopback::Loopback;
use cluster_tests::peer::{Peer, evenkeel};
use cluster_tests::released_program::released_program;
use cluster_tests::wait::wait_until;

const VERSION_0_2: &str = "e8904392";
const POOL: &str = "[[pool]]\nname = 'app'\n";

#[test]
#[ignore = "soak: builds the releases"]
fn soak_shared_settings_are_refused_until_the_last_peer_is_upgraded() {
    let current = binary::evenkeel();
    let released = released_program(VERSION_0_2);
    let sections = format!("[api]\nlisten = '127.0.0.1:0'\n{POOL}");

    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("catalog.toml");
    fs::write(
        &file,
        format!("{POOL}[[shared.listener]]\nname = 'web'\ncompression = {{}}\n"),
    )
    .unwrap();

    // The first peer is the only elector, so the release is the follower once, and the leader once.
    for old in [1, 0] {
        let loopback = Loopback::new(2).with_seeds(1);
        let mut programs = [current.as_path(); 2];
        programs[old] = released.as_path();
        let mut peers = loopback.start(&programs, &sections);
        for peer in &peers {
            peer.wait_for_first_commit();
        }

        let new = &peers[1 - old];
        wait_until("the version of the release", || {
            new.get("/api/v1/peers").text().contains("0.2.0")
        });
        let api = new.api().to_string();
        let apply = || evenkeel(&["apply", "--yes", file.to_str().unwrap(), "--api", &api], &[]);

        let refused = apply();
        let reason = format!("would misread it: {}", loopback.id(old));
        assert!(
            !refused.status.success() && refused.err.contains(&reason),
            "{refused:?}"
        );
        assert!(new.json("/api/v1/catalog")["desired"]["shared"].is_null());

        peers[old].process().terminate();
        peers[old] = Peer::await_ready_of(loopback.spawn(old, &current, &sections));
        wait_until("the accepted change", || apply().status.success());
    }
}
