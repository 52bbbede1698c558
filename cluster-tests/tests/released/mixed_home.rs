//! Tests that peers of the latest release get all the heartbeats that they expect, also from a quiet peer.

use std::time::Duration;

use cluster_tests::home_line::{HOST, HomeLine, LineMachine, SITE, status_of};
use cluster_tests::released_program::latest_released_program;
use cluster_tests::wait::{pause, wait_until};
use cluster_tests::{binary, report};

#[test]
#[ignore = "soak: builds the release, and waits for ten minutes"]
fn soak_no_peer_is_called_dead_in_ten_minutes_with_released_peers_and_a_home() {
    let old = latest_released_program();
    let new = binary::evenkeel();
    let mut line = HomeLine::new(4);

    // Each version has an elector and a peer without a vote.
    let cluster = line.cluster_section(&[1, 2, 3]);
    for (server, program) in line.servers.iter_mut().zip([&new, &old, &new, &old]) {
        server.start_with(
            program,
            &format!("{cluster}[[listener]]\nname = 'web'\nlisten = '0.0.0.0:80'\n"),
        );
    }
    line.servers[0].wait_for_first_commit();
    line.servers[0].apply(&format!(
        "[[region]]\nname = 'home'\nprivate = true\n\
         [[site]]\nhost = '{HOST}'\nnodes = {{ home = ['192.168.1.20:8000'] }}\n"
    ));
    line.home.start_with(
        &new,
        &format!("region = 'home'\ncarry_to = ['192.168.1.20']\n{cluster}"),
    );

    let _visitor = line.visit();
    let machines: Vec<&LineMachine> = line.servers.iter().chain([&line.home]).collect();
    let is_complete = || machines.iter().all(|machine| machine.living_peers() == machines.len());
    let entries = [SITE, ([198, 18, 1, 2], 80).into()];
    let is_served = || entries.iter().all(|entry| status_of(*entry, "GET /") == Ok(200));
    wait_until("all peers", is_complete);
    wait_until("the site at both versions", is_served);

    for minute in 1..=10 {
        pause(Duration::from_secs(60));
        for machine in &machines {
            let log = machine.log();
            let death = log.lines().find(|entry| entry.contains("peer is dead"));
            assert_eq!(death, None, "at {} in minute {minute}", machine.id);
        }
        assert!(is_served(), "in minute {minute}");
    }

    wait_until("all peers", is_complete);
    for machine in &machines {
        let suspicions = machine.log().matches("peer is suspect").count();
        report::line(&format!(
            "{}: no death and {suspicions} suspicions in ten minutes",
            machine.id
        ));
    }
}
