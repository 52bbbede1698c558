//! Plans for a cluster in which `a` is the leader and answers.

use std::sync::Arc;

use evenkeel_cluster::catalog::AppliedCatalog;
use evenkeel_cluster::election::Leadership;
use evenkeel_cluster::gossip::HistoryMark;
use evenkeel_cluster::state::StateCell;
use evenkeel_core::model::Members;
use evenkeel_core::sys;

use super::*;

fn id(name: &str) -> PeerId {
    name.parse().unwrap()
}

/// Returns a cluster of `a` and `others`, each younger than the one before. Those in `dead` have died.
fn cluster(electors: &str, others: &str, dead: &str) -> State {
    let member = |name: &str| Member {
        id: id(name),
        region: Default::default(),
    };
    let mark = |since_ms| {
        Some(HistoryMark {
            since_ms,
            ..HistoryMark::default()
        })
    };
    let applied = AppliedCatalog::from_file(Arc::default(), Arc::default());
    let mut state = State::clone(&StateCell::new(member("a"), applied).load());
    state.report.history = mark(0);

    let rows = others.split_whitespace().zip(1..).map(|(name, number)| PeerRow {
        region: Some(Default::default()),
        state: if dead.contains(name) {
            PeerState::Dead
        } else {
            PeerState::Alive
        },
        history: mark(number),
        ..PeerRow::new(id(name), format!("10.0.0.{number}:7940").parse().unwrap(), sys::now())
    });
    state.peers = Arc::new(rows.collect());
    let living = others.split_whitespace().filter(|name| !dead.contains(name));
    state.members = Arc::new(Members::new(member("a"), living.map(member)));

    let election = Arc::make_mut(&mut state.election);
    election.electors = Electors::new(electors.split(' ').map(id)).ok();
    election.leadership = Leadership::Own {
        term: election.term,
        first: false,
    };
    state
}

fn facts<'f>(state: &'f State, peer: &str) -> RetirementFacts<'f> {
    RetirementFacts {
        peer: id(peer),
        state,
        own_ip: "10.0.0.100".parse().unwrap(),
        held_addresses: Vec::new(),
        directories: &[],
        has_secrets: false,
        secret_keepers: Vec::new(),
        now_ms: 1_000,
    }
}

/// Returns the refusal, or else the steps.
fn outcome(facts: &RetirementFacts<'_>) -> String {
    let response = facts.plan().response;
    let steps: Vec<String> = response.steps.iter().map(ToString::to_string).collect();
    response.refusal.map_or(steps.join("; "), |refusal| refusal.message)
}

#[test]
fn the_vote_goes_to_the_youngest_peer_while_all_electors_run() {
    for (electors, others, dead, peer, expected) in [
        (
            "a b c",
            "b c d e",
            "",
            "b",
            "give a vote to e; take the vote from b; hand the history over to e",
        ),
        ("a b c", "b c d", "b", "b", "take the vote from b; give a vote to d"),
        (
            "a b c",
            "b c",
            "",
            "a",
            "take the vote from a; hand the history over to c",
        ),
        (
            "a",
            "b",
            "",
            "a",
            "give a vote to b; take the vote from a; hand the history over to b",
        ),
        (
            "a b c d",
            "b c d e",
            "",
            "b",
            "take the vote from b; hand the history over to e",
        ),
        ("a", "b c", "", "b", "hand the history over to c"),
    ] {
        assert_eq!(outcome(&facts(&cluster(electors, others, dead), peer)), expected);
    }
}

#[test]
fn an_interrupted_retirement_adds_exactly_one_elector() {
    for (electors_then, dead, expected) in [
        ("a b c e", "", "take the vote from b; hand the history over to e"),
        ("a c", "b", "give a vote to e"),
        ("a c e", "b", ""),
    ] {
        let retirement = facts(&cluster("a b c", "b c d e", dead), "b").plan().retirement;
        let mut state = cluster(electors_then, "b c d e", dead);
        state.retired = Arc::new([(id("b"), retirement)].into());
        assert_eq!(outcome(&facts(&state, "b")), expected);
    }
}

#[test]
fn what_would_lose_the_majority_the_catalog_or_secrets_is_refused() {
    let with_dead_elector = cluster("a b c", "b c d", "c");
    assert_eq!(
        outcome(&facts(&with_dead_elector, "b")),
        "Without b, the electors would have no majority, because of c"
    );
    assert_eq!(
        outcome(&facts(&cluster("a", "b", "b"), "a")),
        "No other peer would have the catalog without a"
    );

    let state = cluster("a b c", "b c", "");
    let mut only_keeper = facts(&state, "b");
    only_keeper.has_secrets = true;
    only_keeper.secret_keepers = vec![id("b")];
    assert_eq!(
        outcome(&only_keeper),
        "No other running peer keeps the users and certificates"
    );
    only_keeper.secret_keepers.push(id("c"));
    assert_eq!(
        outcome(&only_keeper),
        "take the vote from b; hand the history over to c"
    );
}

#[test]
fn the_samples_of_a_dead_peer_and_those_that_it_has_inherited_are_named() {
    let mut state = cluster("a", "b c", "c");
    assert_eq!(facts(&state, "b").plan().response.lost_samples, []);

    let earlier = Retirement {
        incarnation: 1,
        ip: None,
        heir: Some(id("c")),
        electors: 1,
    };
    state.retired = Arc::new([(id("old"), earlier)].into());
    assert_eq!(facts(&state, "c").plan().response.lost_samples, [id("c"), id("old")]);
}
