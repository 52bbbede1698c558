//! Follows each recipe of `docs/manual/recovery.md`, with the commands that the page has.

use std::fs;

use cluster_tests::ports;
use cluster_tests::wait::wait_until;

use super::machine::Machine;
use super::{APPLIED, THREE, site, wait_served};

const PAGE: &str = include_str!("../../../../docs/manual/recovery.md");
const BACKUP: &str = "evenkeel.backup";

/// A reader of one section of the page.
struct Recipe {
    blocks: std::vec::IntoIter<&'static str>,
    invitation: String,
}

impl Recipe {
    fn new(title: &str) -> Self {
        let section = PAGE
            .split("\n## ")
            .find(|section| section.starts_with(title))
            .expect("the page has the section");
        let blocks: Vec<&str> = section
            .split("```")
            .filter_map(|part| part.strip_prefix("console\n"))
            .collect();
        Self {
            blocks: blocks.into_iter(),
            invitation: String::new(),
        }
    }

    /// Runs the next block of commands, each at the machine that its prompt names.
    #[track_caller]
    fn run_block(&mut self, machines: &[Machine]) {
        for line in self.blocks.next().expect("another block of commands").lines() {
            let (id, command) = line.split_once("$ sudo evenkeel ").expect("a prompt and a command");
            let machine = machines
                .iter()
                .find(|machine| machine.id == id)
                .expect("the machine of the prompt");
            let address = machine.address.to_string();
            let mut arguments: Vec<&str> = command.split(' ').collect();

            // The machines of a test cannot share the default port.
            if ["invite", "join"].contains(&arguments[0]) && !machine.settings().contains("\n[cluster]") {
                arguments.extend(["--listen", &address]);
            }

            match machine.run(&arguments, &self.invitation) {
                Ok(printed) if arguments[0] == "invite" => self.invitation = printed,
                Ok(_) => {}
                // The page names this case: machines may be lost before the leader has finished adding them.
                Err(error) if command.starts_with("electors add") && error.contains("is already an elector") => {}
                Err(error) => panic!("{line}: {error}"),
            }
        }
    }
}

/// Forms a cluster by invitation, with a site and a user.
fn cluster_of(count: usize) -> Vec<Machine> {
    let machines: Vec<Machine> = (1..=count).map(|number| Machine::install(number, APPLIED)).collect();
    machines[0].apply(&site("/saved"));
    machines[0]
        .run(&["users", "set", "grace"], "correct horse\n")
        .expect("the command succeeds");

    if count > 1 {
        let invitation = machines[0].invite();
        for machine in &machines[1..] {
            machine.join(&invitation, &[]).expect("the command succeeds");
        }
    }
    wait_for_saved_data(&machines);
    machines
}

/// Replaces a machine by one with the same settings and key, another address, and an empty data folder.
fn prepare_new_machine(machine: &mut Machine) {
    machine.kill();
    fs::remove_dir_all(machine.path("data")).expect("can delete the data folder");

    let old_address = std::mem::replace(&mut machine.address, ports::free());
    let settings = machine
        .settings()
        .replace(&format!("\"{old_address}\""), &format!("\"{}\"", machine.address));
    fs::write(machine.path("evenkeel.toml"), settings).expect("can write the settings");
    machine.start();
}

#[track_caller]
fn wait_for_saved_data(machines: &[Machine]) {
    for machine in machines {
        wait_served(machine, "/saved");
        wait_until("the user", || {
            machine.get("/api/v1/site-users")["items"][0]["name"] == "grace"
        });
    }
}

/// Asserts that nothing is lost, and that a change reaches all machines.
#[track_caller]
fn assert_recovered(machines: &[Machine], electors: &[&str]) {
    wait_for_saved_data(machines);
    wait_until("the electors", || {
        machines.iter().all(|machine| machine.electors() == electors)
    });

    machines[0].apply(&site("/changed"));
    for machine in machines {
        wait_served(machine, "/changed");
    }
}

#[test]
fn the_inviter_is_replaced_at_a_new_address() {
    let mut machines = cluster_of(3);
    let refused = machines[1].run(&["invite", "--new-cluster"], "").unwrap_err();
    assert!(refused.contains("this peer has a cluster"), "{refused}");

    prepare_new_machine(&mut machines[0]);
    wait_until("the advice", || {
        machines[0].leader()["waits_for"]
            .to_string()
            .contains("`sudo evenkeel join` here")
    });
    Recipe::new("Replace a machine").run_block(&machines);

    assert_recovered(&machines, &THREE);
}

#[test]
fn two_of_three_electors_are_replaced() {
    let mut machines = cluster_of(3);
    machines[1..].iter_mut().for_each(Machine::kill);
    wait_until("the loss", || {
        machines[0].leader()["waits_for"]
            .to_string()
            .contains("2 of 3 electors")
    });

    let mut recipe = Recipe::new("Recover from the loss of a majority");
    recipe.run_block(&machines);
    machines[1..].iter_mut().for_each(prepare_new_machine);
    recipe.run_block(&machines);

    assert_recovered(&machines, &THREE);
}

#[test]
fn the_only_elector_is_replaced_with_the_data_of_the_other_machine() {
    let mut machines = cluster_of(2);
    machines[0].kill();
    wait_until("the loss", || machines[1].leader()["electors"][0]["state"] == "dead");

    let mut recipe = Recipe::new("Recover from the loss of the only elector");
    recipe.run_block(&machines);
    machines[0] = Machine::install(1, APPLIED);
    fs::copy(machines[1].path(BACKUP), machines[0].path(BACKUP)).unwrap();
    recipe.run_block(&machines);

    assert_recovered(&machines, &["lb-1"]);
}

#[test]
fn all_machines_are_replaced_with_their_saved_settings() {
    let mut machines = cluster_of(3);
    machines[0].run(&["backup", BACKUP], "").unwrap();
    machines.iter_mut().for_each(Machine::kill);

    prepare_new_machine(&mut machines[0]);
    wait_until("the reason", || {
        machines[0].leader()["waits_for"]
            .to_string()
            .contains("cluster.existing")
    });
    let refused = machines[0].run(&["restore", BACKUP], "").unwrap_err();
    assert!(refused.contains("`sudo evenkeel invite --new-cluster`"), "{refused}");

    let mut recipe = Recipe::new("Recover from the loss of all machines");
    recipe.run_block(&machines);
    machines[1..].iter_mut().for_each(prepare_new_machine);
    recipe.run_block(&machines);

    assert_recovered(&machines, &THREE);
    assert!(machines[0].settings().contains("existing = true"));
}

#[test]
fn a_single_machine_is_restored_through_pipes() {
    let mut machines = cluster_of(1);
    let machine = &mut machines[0];
    let piped = machine
        .spawn(&machine.path("commands.sock"), &["backup", "-"], "")
        .wait_with_output()
        .unwrap();
    let backup = String::from_utf8(piped.stdout).unwrap();

    prepare_new_machine(machine);
    wait_until("a leader", || machine.electors() == ["lb-1"]);
    let refused = machine.run(&["restore", "-"], &backup[..backup.len() / 2]).unwrap_err();
    assert!(
        refused.contains("the standard input: it is damaged or incomplete"),
        "{refused}"
    );
    machine.run(&["restore", "--yes", "-"], &backup).unwrap();

    assert_recovered(&machines, &["lb-1"]);
}
