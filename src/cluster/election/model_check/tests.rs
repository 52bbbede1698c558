//! Checks the scenarios, and that the checker finds a violation if a safety rule is disabled.

use evenkeel_core::model::PeerId;
use evenkeel_core::sys;
use stateright::{Checker, HasDiscoveries, Model};

use super::properties::*;
use super::scenario::*;
use super::space::*;
use crate::election::event::ElectorsChange;
use crate::election::safety_rules::{SafetyRule, SafetyRules};

/// Returns a scenario of three electors with a committed value. Two of them campaign.
fn three_electors() -> Scenario {
    let peer = |id| (id, Disk::Committed("a,b,c"), None);
    Scenario {
        name: "three electors",
        rules: SafetyRules::default(),
        peers: vec![peer("a"), peer("b"), peer("c")],
        candidates: &[0, 1],
        term_max: 2,
        crashes: 0,
        crash_peers: &[0, 1, 2],
        wipes: 0,
        wipe_peers: &[0, 1, 2],
        damaged: false,
        writes: 0,
        changes: vec![],
        slow_disk: false,
        led_by: None,
        steps: 0,
        heartbeats: 0,
        pauses: 0,
        catch_up: &[],
        omits_redundant: true,
    }
}

/// Returns the same scenario with `a` as the leader of term 2, known to all. `b` campaigns for term 3.
fn with_leader() -> Scenario {
    Scenario {
        led_by: Some(0),
        candidates: &[1],
        term_max: 3,
        ..three_electors()
    }
}

/// Returns a scenario of three peers with empty disks, which name the same first electors.
fn new_cluster() -> Scenario {
    let peer = |id| (id, Disk::Empty, Some("a,b,c"));
    Scenario {
        peers: vec![peer("a"), peer("b"), peer("c")],
        term_max: 1,
        ..three_electors()
    }
}

/// Returns a scenario in which two of three electors lost their disks, and their settings name only those two.
fn second_founding() -> Scenario {
    let lost = |id| (id, Disk::Empty, Some("b,c"));
    let peers = vec![("a", Disk::Committed("a,b,c"), None), lost("b"), lost("c")];
    Scenario {
        name: "beside a committed value",
        peers,
        candidates: &[1],
        ..three_electors()
    }
}

/// Returns a scenario with a clock: `a` is the leader, `c` does not hear from it and campaigns, and `b` restarts.
fn with_clock() -> Scenario {
    Scenario {
        name: "leases on a clock",
        candidates: &[2],
        crashes: 1,
        crash_peers: &[1],
        steps: 4,
        heartbeats: 2,
        ..with_leader()
    }
}

/// Returns the maximum number of states of one scenario; the nearest come first. `EVENKEEL_SOAK=1` removes the limit,
/// which takes minutes.
fn max_states() -> usize {
    evenkeel_testing::size(75_000, usize::MAX)
}

fn check(scenario: Scenario, max_states: usize) -> impl Checker<Space> {
    let name = scenario.name;
    let start = sys::now();
    let checker = Space::new(scenario).checker().target_state_count(max_states);
    let checker = checker.finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    let seconds = sys::now().duration_since(start).as_secs_f64();
    let (states, steps) = (checker.unique_state_count(), checker.state_count());
    println!(
        "{name}: {states} states, {steps} steps, at most {} deep, {seconds:.1} s",
        checker.max_depth()
    );
    checker
}

/// Checks that no reachable state violates a property, and that the expected examples occur.
fn assert_holds(scenario: Scenario) -> impl Checker<Space> {
    assert_holds_within(scenario, max_states())
}

/// Checks the same for this number of the nearest states.
fn assert_holds_within(scenario: Scenario, max_states: usize) -> impl Checker<Space> {
    let checker = check(scenario, max_states);
    for (property, path) in checker.discoveries() {
        let is_example = [ELECTED, ELECTED_AGAIN, COMMITTED, CHANGED, RECOVERED].contains(&property);
        assert!(
            is_example,
            "violated: {property}\n{}",
            checker.model().trace(&path.into_actions())
        );
    }
    // Late events may be beyond the limit of states.
    if checker.state_count() < max_states {
        checker.assert_properties();
    }
    checker
}

/// Checks that the checker finds a violation of this property if a safety rule is disabled.
fn assert_violated_without(rule: SafetyRule, scenario: Scenario, property: &'static str) {
    let without_rule = Scenario {
        rules: SafetyRules::without(rule),
        ..scenario
    };
    let checker = check(without_rule, max_states());
    let path = checker
        .discovery(property)
        .unwrap_or_else(|| panic!("the checker finds no violation without {rule:?}"));
    let actions = path.into_actions();
    println!("without {rule:?}, {} events violate: {property}", actions.len());
    println!("{}", checker.model().trace(&actions));
}

#[test]
fn all_messages_of_an_election_in_every_order() {
    assert_holds(Scenario {
        name: "every word",
        omits_redundant: false,
        ..three_electors()
    });
}

#[test]
fn two_candidates_a_slow_disk_and_a_crash() {
    assert_holds(Scenario {
        name: "a slow disk and a crash",
        slow_disk: true,
        crashes: 1,
        ..three_electors()
    });
}

#[test]
fn two_candidates_for_two_terms() {
    assert_holds(Scenario {
        name: "two more terms",
        term_max: 3,
        ..three_electors()
    });
}

#[test]
fn two_writes_during_a_change_of_leader() {
    assert_holds(Scenario {
        name: "two writes, two leaders",
        writes: 2,
        ..with_leader()
    });
}

#[test]
fn committed_values_from_any_peer_during_a_change_of_leader() {
    for catch_up in [&[1][..], &[2]] {
        let scenario = Scenario {
            name: "a peer catches up, two leaders",
            catch_up,
            ..with_leader()
        };
        assert_holds(Scenario {
            writes: 1,
            ..scenario.clone()
        });
        let changes = vec![ElectorsChange::Remove("c".parse().unwrap())];
        assert_holds(Scenario { changes, ..scenario });
    }
}

#[test]
fn a_write_and_a_crash_during_a_change_of_leader() {
    assert_holds(Scenario {
        name: "a write, a crash, two leaders",
        writes: 1,
        crashes: 1,
        slow_disk: true,
        ..with_leader()
    });
}

#[test]
fn a_voter_that_loses_its_disk_between_two_candidates() {
    assert_holds(Scenario {
        name: "a voter loses its disk",
        wipes: 1,
        wipe_peers: &[2],
        ..three_electors()
    });
}

#[test]
fn a_write_and_a_lost_disk_during_a_change_of_leader() {
    // The disk of the leader, which may then vote; of the candidate; and of the voter that both need.
    for (wipe_peers, writes) in [(&[0][..], 1), (&[1], 0), (&[2], 1)] {
        assert_holds(Scenario {
            name: "a lost disk, two leaders",
            writes,
            wipes: 1,
            wipe_peers,
            ..with_leader()
        });
    }
}

#[test]
fn a_write_and_a_damaged_value_during_a_change_of_leader() {
    for (wipe_peers, writes) in [(&[0][..], 1), (&[1], 0), (&[2], 1)] {
        let scenario = Scenario {
            name: "a damaged value, two leaders",
            damaged: true,
            ..with_leader()
        };
        assert_holds(Scenario {
            writes,
            wipes: 1,
            wipe_peers,
            ..scenario
        });
    }
}

#[test]
fn removing_an_elector_during_a_change_of_leader() {
    for gone in ["a", "c"] {
        let changes = vec![ElectorsChange::Remove(gone.parse().unwrap())];
        assert_holds(Scenario {
            name: "an elector goes",
            candidates: &[1, 2],
            changes,
            ..with_leader()
        });
    }
}

#[test]
fn adding_an_elector_during_a_change_of_leader() {
    let peer = |id| (id, Disk::Committed("a,b,c"), None);
    let peers = ["a", "b", "c", "d"].map(peer).into();
    let changes = vec![ElectorsChange::Add("d".parse().unwrap())];
    assert_holds(Scenario {
        name: "an elector comes",
        peers,
        changes,
        ..with_leader()
    });
}

#[test]
fn removing_an_elector_while_another_loses_its_disk() {
    let changes = vec![ElectorsChange::Remove("c".parse().unwrap())];
    let scenario = Scenario {
        name: "an elector goes, another loses its disk",
        changes,
        ..with_leader()
    };
    assert_holds(Scenario {
        wipes: 1,
        wipe_peers: &[1],
        ..scenario
    });
}

/// If two electors lost their disks and wait for each other, the leader removes one, and then adds it again.
#[test]
fn removing_and_adding_an_elector_that_lost_its_disk() {
    // All states would take over 16 GiB of memory.
    let max_states = max_states().min(2_000_000);
    let lost: PeerId = "e".parse().unwrap();
    for (electors, change) in [
        ("a,b,c,d,e", ElectorsChange::Remove(lost.clone())),
        ("a,b,c,d", ElectorsChange::Add(lost.clone())),
    ] {
        let whole = ["a", "b", "c"].map(|id| (id, Disk::Committed(electors), None));
        let peers: Vec<_> = whole
            .into_iter()
            .chain(["d", "e"].map(|id| (id, Disk::Empty, None)))
            .collect();
        for crash_peers in [&[0][..], &[1], &[3], &[4]] {
            let scenario = Scenario {
                name: "a lost elector goes or returns",
                peers: peers.clone(),
                ..with_leader()
            };
            let with_change = Scenario {
                changes: vec![change.clone()],
                crashes: 1,
                crash_peers,
                ..scenario
            };
            let checker = assert_holds_within(with_change, max_states);
            assert!(checker.discovery(CHANGED).is_some(), "{change:?}");
        }
    }
}

#[test]
fn a_new_cluster_is_founded_once() {
    assert_holds(Scenario {
        name: "a new cluster",
        ..new_cluster()
    });
}

#[test]
fn a_new_cluster_and_a_lost_disk() {
    let scenario = Scenario {
        name: "a new cluster and a lost disk",
        candidates: &[0],
        ..new_cluster()
    };
    assert_holds(Scenario {
        wipes: 1,
        wipe_peers: &[1],
        ..scenario
    });
}

#[test]
fn no_second_cluster_is_founded_after_a_commit() {
    assert_holds(Scenario { ..second_founding() });
}

#[test]
fn only_one_leader_has_a_lease_and_only_with_a_quorum() {
    assert_holds(with_clock());
}

#[test]
fn an_excused_pause_lengthens_no_lease() {
    assert_holds(Scenario {
        name: "a leader is paused",
        pauses: 1,
        crashes: 0,
        steps: 5,
        ..with_clock()
    });
}

#[test]
fn the_checker_detects_votes_that_are_not_on_disk() {
    let scenario = Scenario {
        name: "votes told too early",
        slow_disk: true,
        crashes: 1,
        crash_peers: &[2],
        ..three_electors()
    };
    assert_violated_without(SafetyRule::VoteIsDurable, scenario, ONE_LEADER);
}

#[test]
fn the_checker_detects_votes_after_a_lost_disk() {
    let peers = ["a", "b", "c"]
        .map(|id| (id, Disk::Committed("a,b,c"), Some("a,b,c")))
        .into();
    let scenario = Scenario {
        name: "votes after a lost disk",
        wipes: 1,
        wipe_peers: &[2],
        peers,
        ..three_electors()
    };
    assert_violated_without(SafetyRule::LostBallotIsSilent, scenario, ONE_LEADER);
}

#[test]
fn the_checker_detects_a_recovery_without_all_peers() {
    let scenario = Scenario {
        name: "recovery from some",
        writes: 1,
        wipes: 1,
        ..with_leader()
    };
    assert_violated_without(SafetyRule::RecoveryHearsAll, scenario, NEVER_LOST);
}

#[test]
fn the_checker_detects_accepted_values_reported_as_committed() {
    let scenario = Scenario {
        name: "accepted told as committed",
        writes: 2,
        ..with_leader()
    };
    assert_violated_without(SafetyRule::AcceptedMayBeLost, scenario, NEVER_LOST);
}

#[test]
fn the_checker_detects_votes_right_after_a_start() {
    assert_violated_without(
        SafetyRule::SilenceAfterStart,
        Scenario {
            name: "no silence after a start",
            ..with_clock()
        },
        ONE_ACTS,
    );
}

#[test]
fn the_checker_detects_a_second_founding() {
    assert_violated_without(SafetyRule::NoSecondFounding, second_founding(), NEVER_LOST);
}
