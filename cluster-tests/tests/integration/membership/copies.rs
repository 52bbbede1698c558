//! Machines that are cloned or restored from a snapshot, with their data folders.

use std::fs;
use std::path::Path;
use std::process::Command;

use cluster_tests::wait::wait_until;
use serde_json::Value;

use super::machine::Machine;
use super::{APPLIED, THREE, served, site, wait_served};

fn copy_folder(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    assert!(
        Command::new("cp")
            .arg("-a")
            .args([from, to])
            .status()
            .expect("cp runs")
            .success()
    );
}

/// Returns three electors that serve `/old`, and a snapshot of the third in its folder `snapshot`. They serve `/new` now.
fn cluster_with_snapshot() -> [Machine; 3] {
    let [first, second, mut third] = [1, 2, 3].map(|number| Machine::install(number, APPLIED));
    let invitation = first.invite();
    for machine in [&second, &third] {
        machine.join(&invitation, &[]).expect("the machine joins");
    }
    first.apply(&site("/old"));
    wait_served(&third, "/old");

    third.kill();
    copy_folder(&third.path("data"), &third.path("snapshot"));
    third.start();
    first.apply(&site("/new"));
    wait_served(&third, "/new");
    [first, second, third]
}

fn has_event(machine: &Machine, kind: &str) -> bool {
    let events = machine.get(&format!("/api/v1/history/events?kind={kind}"));
    events["items"].as_array().is_some_and(|items| !items.is_empty())
}

#[test]
fn a_clone_is_refused_until_one_command_makes_it_a_new_peer() {
    let [first, _second, third] = cluster_with_snapshot();
    let mut clone = Machine::install(4, APPLIED);
    clone.kill();
    copy_folder(&third.path("snapshot"), &clone.path("data"));
    fs::copy(third.path("cluster.key"), clone.path("cluster.key")).unwrap();
    let folders = [&third, &clone].map(|machine| machine.path("").display().to_string());
    let mut settings = third.settings().replace(&folders[0], &folders[1]);
    for (original, own) in [
        (third.web, clone.web),
        (third.api, clone.api),
        (third.address, clone.address),
    ] {
        settings = settings.replace(&original.to_string(), &own.to_string());
    }
    fs::write(clone.path("evenkeel.toml"), settings).unwrap();
    clone.start();

    for machine in [&first, &clone] {
        wait_until("both sides to name the conflict", || {
            machine.get("/api/v1/problems").to_string().contains("evenkeel rename")
        });
    }
    assert!(clone.run(&["electors", "forget", "lb-1", "--yes"], "").is_err());
    let refused = third.run(&["rename", "lb-9"], "").unwrap_err();
    assert!(refused.contains("its vote would be lost"), "{refused}");

    assert!(clone.run(&["rename", "lb-4"], "").unwrap().contains("lb-3 is now lb-4"));
    wait_served(&clone, "/new");
    assert_eq!(served(&first).as_deref(), Some("/new"));
    wait_until("the same electors", || clone.electors() == THREE);
    wait_until("the event", || has_event(&first, "data_folder_copied"));
}

#[test]
fn a_restored_snapshot_elects_nobody_with_a_peer_that_lacks_the_last_change() {
    let [mut first, mut second, mut third] = cluster_with_snapshot();
    // The second peer has heard of the later state of the third, and then misses a change.
    wait_served(&second, "/new");
    wait_until("the memory of the second peer", || {
        let read = |machine: &Machine, name: &str| -> Value {
            let json = fs::read(machine.path("data/election").join(name)).unwrap_or_default();
            serde_json::from_slice(&json).unwrap_or_default()
        };
        let origin = read(&third, "origin.json");
        let present_run = origin["lineage"]
            .as_array()
            .and_then(|runs| runs.last())
            .expect("a run");
        read(&second, "remembered.json")["lb-3"][1]["run"] == present_run["run"]
    });
    second.kill();
    wait_until("a leader", || {
        !first.electors().is_empty() && first.leader()["leader"]["id"] != "lb-2"
    });
    first.apply(&site("/last"));

    first.kill();
    third.kill();
    copy_folder(&third.path("snapshot"), &third.path("data"));
    second.start();
    third.start();
    wait_until("the restored peer to notice", || {
        has_event(&third, "data_folder_copied")
    });
    assert!(second.electors().is_empty(), "{}", second.leader());

    first.start();
    for machine in [&first, &second, &third] {
        wait_served(machine, "/last");
    }
}
