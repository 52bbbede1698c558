//! Tests with simulated clusters, whose events depend on a seed. `CLUSTER_SEED=0x51` replays one seed;
//! `EVENKEEL_SOAK=1` runs hundreds.

use std::process::{Command, Output};

use cluster_tests::environment::{is_soak, variable};
use cluster_tests::report;
use cluster_tests::simulation::system::WALL_JUMPS;

fn simulate(arguments: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_simulate"));
    command.args(arguments.split_whitespace());
    command
}

fn lines(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Returns the minutes to simulate: `long` with `EVENKEEL_SOAK=1`, else `short`.
fn minutes(short: f64, long: f64) -> f64 {
    if is_soak() { long } else { short }
}

/// Asserts that a simulation succeeds. Reports its figures, or its last events if it fails.
#[track_caller]
fn assert_simulation(arguments: &str) {
    let output = simulate(arguments).output().expect("the simulation runs");
    let (lines, errors) = (lines(&output), String::from_utf8_lossy(&output.stderr));
    let last: Vec<&str> = lines.lines().rev().take(40).collect();
    let last = last.into_iter().rev().collect::<Vec<_>>().join("\n");
    assert!(output.status.success(), "simulate {arguments}\n{last}\n{errors}");
    let is_figure = |line: &&str| !line.starts_with(' ');
    lines.lines().filter(is_figure).for_each(|line| report::line(&format!("{arguments}: {line}")));
}

#[test]
fn the_same_seed_gives_the_same_trace_despite_wall_clock_jumps() {
    let arguments = "--seed 0x51 --minutes 0.25";
    let first = simulate(arguments).output().expect("the simulation runs");
    let jumping = simulate(arguments).env(WALL_JUMPS, "1").output().expect("the simulation runs");
    let other = simulate("--seed 0x52 --minutes 0.25").output().expect("the simulation runs");
    assert!(first.status.success(), "{}", String::from_utf8_lossy(&first.stderr));
    assert!(lines(&first).lines().count() > 150, "a quarter of a minute has many events");
    assert_eq!(lines(&first), lines(&jumping), "the wall clock jumped by a day and an hour, again and again");
    assert_ne!(lines(&first), lines(&other), "another seed gives another trace");
}

#[test]
fn peers_agree_within_two_seconds_after_random_faults_end() {
    let seeds: Vec<String> = match variable("CLUSTER_SEED") {
        Some(seed) => vec![seed.into_string().expect("a seed is a number")],
        None => (1..=if is_soak() { 300 } else { 1 }).map(|seed| seed.to_string()).collect(),
    };
    for seed in seeds {
        assert_simulation(&format!("--seed {seed} --minutes {}", minutes(1.0, 2.0)));
    }
}

#[test]
fn peers_with_delayed_catalogs_reach_the_same_verdicts() {
    for seed in 1..=if is_soak() { 100 } else { 1 } {
        assert_simulation(&format!("--seed {seed} --minutes {} --nodes 24 --scenario catalogs", minutes(1.0, 2.0)));
    }
}

#[test]
fn ten_percent_packet_loss_marks_no_peer_dead() {
    assert_simulation(&format!("--minutes {} --scenario loss", minutes(0.5, 30.0)));
}

#[test]
fn a_starved_peer_marks_no_other_peer_dead_when_it_resumes() {
    assert_simulation(&format!("--minutes {} --scenario starved", minutes(1.0, 4.0)));
}

#[test]
fn a_peer_that_reaches_no_node_is_doubtful_and_marks_no_node_down() {
    assert_simulation(&format!("--minutes {} --scenario doubtful", minutes(1.0, 3.0)));
}

#[test]
fn many_peers_discover_each_other_and_detect_a_death_within_two_seconds() {
    let sizes: &[u8] = if is_soak() { &[20, 50, 100] } else { &[20] };
    for peers in sizes {
        assert_simulation(&format!("--peers {peers} --nodes 20 --minutes 0.05 --scenario crowd"));
    }
}
