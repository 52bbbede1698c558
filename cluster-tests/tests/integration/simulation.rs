//! Tests with simulated clusters, whose events depend on a seed. `CLUSTER_SEED=0x51` replays one seed;
//! `EVENKEEL_SOAK=1` runs hundreds.

use std::process::{Command, Output};

use cluster_tests::environment::{is_soak, variable};
use cluster_tests::report;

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
    lines
        .lines()
        .filter(is_figure)
        .for_each(|line| report::line(&format!("{arguments}: {line}")));
}

/// Returns the seeds of a test: the one in `CLUSTER_SEED`, `fresh` random ones with `EVENKEEL_SOAK=1`, or else `fixed`.
fn seeds(fixed: &[u32], fresh: usize) -> Vec<String> {
    match variable("CLUSTER_SEED") {
        Some(seed) => vec![seed.into_string().expect("a seed is a number")],
        None if is_soak() => (0..fresh).map(|_| fastrand::u32(..).to_string()).collect(),
        None => fixed.iter().map(u32::to_string).collect(),
    }
}

/// Returns the lines of a scenario with three peers and one round of faults.
fn trace_of(scenario: &str, seed: u32) -> String {
    let arguments = format!("--seed {seed} --peers 3 --minutes 0.1 --scenario {scenario}");
    let output = simulate(&arguments).output().expect("the simulation runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    lines(&output)
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    let first = trace_of("shared-state", 0x51);
    assert!(first.lines().count() > 80, "a round has many events: {first}");
    assert_eq!(first, trace_of("shared-state", 0x51));
    assert_ne!(
        first,
        trace_of("shared-state", 0x52),
        "another seed gives another trace"
    );
}

#[test]
fn the_same_seed_gives_the_same_requests_and_packets() {
    let first = trace_of("traffic", 0x51);
    assert!(first.contains(" ms: "), "some requests fail during the faults: {first}");
    assert_eq!(first, trace_of("traffic", 0x51));
}

#[test]
fn a_case_has_the_same_trace_alone_and_after_others() {
    let run = |part: &str| {
        let output = simulate("--scenario failing-nodes --case").arg(part).output();
        lines(&output.expect("the simulation runs"))
    };
    let (both, second) = (run("hangs at a"), run("hangs at a high"));
    assert!(second.contains("\ntrace 0x"), "{second}");
    assert!(both.len() > second.len() && both.ends_with(&second), "{both}\n{second}");
}

#[test]
fn no_body_is_wrong_and_no_post_is_repeated_whatever_fails() {
    for seed in seeds(&[1], 200) {
        assert_simulation(&format!(
            "--seed {seed} --peers 3 --minutes {} --scenario traffic",
            minutes(0.1, 2.0)
        ));
    }
}

#[test]
fn requests_end_at_the_times_that_the_manual_promises() {
    for seed in seeds(&[1], 100) {
        assert_simulation(&format!("--seed {seed} --scenario promises"));
    }
}

#[test]
fn failing_nodes_get_few_requests_until_they_work_again() {
    for seed in seeds(&[1], 50) {
        assert_simulation(&format!("--seed {seed} --scenario failing-nodes"));
    }
}

#[test]
fn the_traffic_of_a_region_is_shifted_and_returns() {
    for seed in seeds(&[1], 50) {
        assert_simulation(&format!("--seed {seed} --scenario shifts"));
    }
}

#[test]
fn each_alert_is_sent_once_whichever_peer_leads() {
    for seed in seeds(&[1], 50) {
        assert_simulation(&format!("--seed {seed} --scenario alerts"));
    }
}

#[test]
fn each_outage_is_reported_within_half_a_minute_and_until_its_end() {
    for seed in seeds(&[1], 20) {
        assert_simulation(&format!(
            "--seed {seed} --minutes {} --scenario outages",
            minutes(0.1, 1.0)
        ));
    }
}

#[test]
fn one_cause_that_breaks_many_sites_sends_one_message() {
    // Peers tell each other the names of at most 256 sites.
    let sites = if is_soak() { 1_000 } else { 300 };
    for seed in seeds(&[1], 3) {
        assert_simulation(&format!("--seed {seed} --nodes {sites} --scenario many-sites"));
    }
}

#[test]
fn shared_state_survives_faults_of_peers_disks_clocks_and_links() {
    for (peers, fixed) in [(2, &[2, 7, 100_837][..]), (3, &[3, 100_619]), (5, &[1])] {
        for seed in seeds(fixed, 700) {
            let minutes = minutes(0.1, 1.0);
            assert_simulation(&format!(
                "--seed {seed} --peers {peers} --minutes {minutes} --scenario shared-state"
            ));
        }
    }
}

#[test]
fn peers_agree_within_two_seconds_after_random_faults_end() {
    for seed in seeds(&[1], 300) {
        assert_simulation(&format!("--seed {seed} --minutes {}", minutes(1.0, 2.0)));
    }
}

#[test]
fn peers_with_delayed_catalogs_reach_the_same_verdicts() {
    for seed in 1..=if is_soak() { 100 } else { 1 } {
        assert_simulation(&format!(
            "--seed {seed} --minutes {} --nodes 24 --scenario catalogs",
            minutes(1.0, 2.0)
        ));
    }
}

#[test]
fn distant_regions_with_private_addresses_form_one_cluster() {
    for seed in seeds(&[1], 100) {
        assert_simulation(&format!("--seed {seed} --scenario regions"));
    }
}

#[test]
fn quiet_peers_cause_no_false_death_and_delay_no_detection_among_the_others() {
    for (peers, fresh) in [(2, 100), (4, 100), (6, 100), (12, 30)] {
        for seed in seeds(&[1], fresh) {
            let minutes = minutes(0.2, 1.0);
            assert_simulation(&format!(
                "--seed {seed} --peers {peers} --minutes {minutes} --scenario quiet-peers"
            ));
        }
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

#[test]
fn unused_peers_with_the_same_seeds_form_one_cluster_and_lose_no_catalog() {
    for seed in seeds(&[1, 2], 200) {
        assert_simulation(&format!(
            "--seed {seed} --minutes {} --scenario unused-peers",
            minutes(1.5, 5.0)
        ));
    }
}

#[test]
fn any_seeds_found_a_cluster_and_no_copy_or_retirement_loses_a_change() {
    for seed in seeds(&Vec::from_iter((1..=16).chain([83, 601_802])), 2_000) {
        assert_simulation(&format!("--seed {seed} --scenario machine-changes"));
    }
}

#[test]
fn programs_call_no_service_that_has_ended_and_nothing_is_left_of_it() {
    for seed in seeds(&[2], 100) {
        let minutes = minutes(1.5, 5.0);
        assert_simulation(&format!(
            "--seed {seed} --peers 9 --minutes {minutes} --scenario transient-peers"
        ));
    }
}

#[test]
#[ignore = "soak: simulates 100 peers for ten minutes"]
fn soak_a_hundred_peers_drop_no_living_service_during_calls_and_restarts() {
    for seed in seeds(&[2], 1) {
        assert_simulation(&format!(
            "--seed {seed} --peers 100 --minutes 10 --scenario transient-peers"
        ));
    }
}
