//! Clusters that start by flags alone on machines with two networks: their founding, the replacement of all their
//! machines, and their cost with many peers or nodes.

mod fleet;
mod replacement;
mod size;

use std::process::Command;

use cluster_tests::node::TestNode;
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{wait_for, wait_until};

use self::fleet::{FORMED_WITHIN, Fleet};

#[test]
#[ignore = "system: needs root"]
fn peers_that_each_list_only_the_next_one_found_one_cluster_and_leave_without_a_settings_file() {
    run_beside_others(|| {
        let mut fleet = Fleet::new(4, "lan");
        for machine in 0..3 {
            fleet.start(machine, &[(machine + 1) % 3]);
        }
        fleet.start(3, &[1]);
        fleet.wait_for_leader();
        let electors = |fleet: &Fleet| -> Vec<String> {
            let electors = fleet.items(3, "/api/v1/electors");
            electors
                .iter()
                .map(|elector| elector["id"].as_str().unwrap().to_owned())
                .collect()
        };
        assert_eq!(electors(&fleet), ["lb-0", "lb-1", "lb-2"]);

        // The commands find the socket in the data folder, although nothing tells them where that is.
        fleet.apply(0, "[[pool]]\nname = 'saved'\n");
        let backup = fleet.path("backup").display().to_string();
        fleet.run(0, &["backup", &backup]).unwrap();
        fleet.apply(0, "[[pool]]\nname = 'later'\n");
        fleet.run(1, &["restore", "--yes", &backup]).unwrap();
        assert_eq!(fleet.items(1, "/api/v1/pools")[0]["name"], "saved");

        let left = fleet.run(2, &["leave", "--yes"]).unwrap();
        assert!(left.contains("lb-2 is retired. Stop it now"), "{left}");
        wait_until("the new electors", || electors(&fleet) == ["lb-0", "lb-1", "lb-3"]);
    });
}

#[test]
#[ignore = "system: needs root"]
fn health_begins_with_the_region_that_is_down() {
    run_beside_others(|| {
        let mut fleet = Fleet::new(3, "lan");
        (0..3).for_each(|machine| fleet.start(machine, &[0, 1, 2]));
        fleet.wait_for_leader();
        let addresses = [0, 2].map(|machine| fleet.address(machine, 9_000));
        let start_node = |machine: usize, address| fleet.host(machine).within(|| TestNode::start_at("node", address));
        let _staying = start_node(0, addresses[0]);
        let dying = start_node(2, addresses[1]);
        let [eu, ap] = addresses;
        fleet.apply(
            0,
            &format!("[[pool]]\nname = 'web'\nnodes = {{ eu = ['{eu}'], ap = ['{ap}'] }}\n"),
        );

        drop(dying);
        fleet.peers.remove(&2);
        wait_for("the first problem", FORMED_WITHIN, || {
            let problems = fleet.items(0, "/api/v1/problems");
            (problems.first()?["code"] == "region_down").then_some(())
        });
        let health = fleet.run(0, &["health"]).unwrap_or_else(|printed| printed);
        let first_line = health.lines().nth(1).unwrap_or_default();
        assert!(
            first_line.contains("Region ap is down: it has 1 peer and 1 node"),
            "{health}"
        );
    });
}

#[test]
#[ignore = "system: needs root"]
fn the_clone_of_an_only_elector_does_not_lead_and_the_original_goes_on() {
    run_beside_others(|| {
        let mut fleet = Fleet::new(3, "lan");
        (0..2).for_each(|machine| fleet.start(machine, &[0]));
        fleet.wait_for_leader();
        fleet.peers.remove(&0);
        let mut copy = Command::new("cp");
        copy.arg("-a").args(["lb-0", "lb-2"].map(|name| fleet.path(name)));
        assert!(copy.status().unwrap().success());
        fleet.start(0, &[0]);
        fleet.wait_for_leader();

        fleet.start_as(2, "lb-0", &[0]);
        wait_until("the clone to stand back", || {
            let status = fleet.json(2, "/api/v1/leader");
            status["leader"].is_null() && status["waits_for"].to_string().contains("has the same id")
        });
        wait_until("the third machine to name the clone", || {
            let health = fleet.run(1, &["health"]).unwrap_or_else(|printed| printed);
            health.contains("with the id of a running peer is refused: lb-0") || health.contains("10.77.0.3 is refused")
        });
        fleet.apply(1, "[[pool]]\nname = 'later'\n");
        assert!(fleet.json(2, "/api/v1/leader")["leader"].is_null());
    });
}
