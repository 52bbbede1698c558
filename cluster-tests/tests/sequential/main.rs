//! The subjects whose system tests measure time or create load. Those take turns, by the functions of [`turns`], and a
//! test below checks that.
//!
//! [`turns`]: cluster_tests::turns

mod acme_failures;
mod acme_names;
mod acme_orders;
mod acme_secrets;
mod acme_theft;
mod after_faults;
mod api_partial;
mod cluster_agrees;
mod cluster_cut;
mod cluster_hostile;
mod cluster_size;
mod cluster_starved;
mod containers;
mod dashboard;
mod dashboard_causes;
mod dashboard_failover;
mod dashboard_images;
mod dashboard_map;
mod dashboard_pages;
mod dashboard_setup;
mod dashboard_size;
mod dashboard_states;
mod discovery;
mod dns_answers;
mod dns_floods;
mod driver_outages;
mod embedded_grpc;
mod embedded_services;
mod embedded_streams;
mod exits_under_faults;
mod failover;
mod failover_docker;
mod floating_addresses;
mod forward_proxy;
mod grpc;
mod history;
mod home_line;
mod kill_loop;
mod leader_death;
mod leaving;
mod living_catalog;
mod logins;
mod machines;
mod many_nodes;
mod many_services;
mod missing_parts;
mod node_death;
mod nothing_lost;
mod outages;
mod pace;
mod parts;
mod postgres_roles;
mod private_regions;
mod problems;
mod regions;
mod shared_limits;
mod slow_clients;
mod speed_tests;
mod start_and_stop;
mod versions;
mod witness;
mod writes;

use std::fs;
use std::path::Path;

/// The ways in which a system test of this program may begin.
const TURNS: [&str; 2] = ["run_beside_others(|| {", "run_alone(|| {"];

#[test]
fn every_system_test_of_this_program_takes_its_turn() {
    let mut paths = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/sequential")];
    let mut tests = 0;
    while let Some(path) = paths.pop() {
        if let Ok(folder) = fs::read_dir(&path) {
            paths.extend(folder.map(|entry| entry.expect("a file").path()));
            continue;
        }
        if path.file_name().is_some_and(|name| name == "main.rs") {
            continue;
        }
        let text = fs::read_to_string(&path).expect("source code is text");
        for test in text.split("#[test]\n#[ignore").skip(1) {
            let (head, body) = test.split_once('{').expect("a test has a body");
            let first = body.trim_start();
            let takes_turn = TURNS.iter().any(|turn| first.starts_with(turn));
            assert!(
                takes_turn,
                "{}: {head}does not begin with one of {TURNS:?}",
                path.display()
            );
            tests += 1;
        }
    }
    assert!(tests > 20, "only {tests} tests were found");
}
