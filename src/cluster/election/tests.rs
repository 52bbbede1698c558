//! Tests a single election state machine with disk errors, pauses and failed fetches, which the other tests do
//! not cover.

use std::time::Duration;

use evenkeel_core::model::{
    ClusterId, Electors, EntryHeader, EntryId, MinElectionTimeout, PeerId, Preset, Revision, Term, ValueHash,
};
use evenkeel_core::sys::{self, Rng};

use crate::election::ballot::{Ballot, samples};
use crate::election::clock::ClockReading;
use crate::election::event::{Event, Leadership, Output};
use crate::election::machine::Election;
use crate::election::settings::{ElectionSettings, ElectionTiming};
use crate::wire::{ElectionMessage, Message, VotePhase, VoteResult};

struct TestPeer {
    machine: Election,
    now: ClockReading,
    rng: Rng,
}

impl TestPeer {
    fn new(own: &str, ballot: Ballot) -> Self {
        let now = ClockReading {
            at: sys::now(),
            asleep: Duration::ZERO,
        };
        let mut rng = Rng::from_seed(1);
        let settings = ElectionSettings {
            own: own.parse().unwrap(),
            timing: ElectionTiming::from_preset(Preset::Lan),
        };
        Self {
            machine: Election::new(settings, ballot, now, &mut rng),
            now,
            rng,
        }
    }

    /// Handles an event after a delay, and returns the outputs.
    fn handle_after(&mut self, ms: u64, event: Event) -> Vec<Output> {
        self.now.at += Duration::from_millis(ms);
        self.machine.handle(event, self.now, &mut self.rng);
        std::iter::from_fn(|| self.machine.poll_output()).collect()
    }

    /// Like `handle_after`, but every ballot is written to disk at once.
    fn handle_and_persist(&mut self, ms: u64, event: Event) -> Vec<Output> {
        let mut all = self.handle_after(ms, event);
        let mut at = 0;
        while at < all.len() {
            if let Output::Persist { number, .. } = all[at] {
                all.extend(self.handle_after(0, Event::Persisted(number)));
            }
            at += 1;
        }
        all
    }

    fn is_leader(&self) -> bool {
        matches!(self.machine.leadership(), Leadership::Own { .. })
    }
}

fn sole_leader() -> TestPeer {
    let own: PeerId = "a".parse().unwrap();
    let mut peer = TestPeer::new("a", Ballot::lost(MinElectionTimeout::default()));
    peer.handle_and_persist(0, Event::FirstElectors(Some(Electors::alone(own))));
    peer.handle_and_persist(700, Event::DeadlineReached);
    assert!(
        peer.is_leader() && peer.machine.leader_lease(peer.now).is_none(),
        "a leader has no lease before its first commit"
    );
    peer.handle_and_persist(
        0,
        Event::Propose {
            on: Revision::ZERO,
            value: ValueHash::of(b"first"),
        },
    );
    assert!(peer.machine.leader_lease(peer.now).is_some());
    peer
}

#[test]
fn a_single_elector_with_a_damaged_value_continues_from_the_committed_one() {
    let own: PeerId = "a".parse().unwrap();
    let mut ballot = samples::full_ballot();
    for entry in [&mut ballot.accepted, &mut ballot.committed].into_iter().flatten() {
        entry.electors = Electors::alone(own.clone());
    }
    let (term, committed) = (ballot.term, ballot.committed.clone());
    for forgotten in [term, Term::ZERO] {
        let damaged = Ballot {
            term: forgotten,
            ..ballot.clone().after_value_loss(true)
        };
        let mut peer = TestPeer::new("a", damaged);
        peer.handle_and_persist(0, Event::FirstElectors(Some(Electors::alone(own.clone()))));
        assert_eq!(peer.machine.ballots.durable().accepted, committed);
        assert!(peer.machine.term() >= forgotten.max(committed.as_ref().unwrap().stamp));
        peer.handle_and_persist(1_000, Event::DeadlineReached);
        peer.handle_and_persist(1_000, Event::DeadlineReached);
        assert!(peer.is_leader() && peer.machine.term() > forgotten);
        assert_eq!(
            peer.machine.committed().map(|entry| entry.revision),
            committed.as_ref().map(|entry| entry.revision)
        );
    }
}

#[test]
fn a_leader_steps_down_on_a_disk_error_and_retries_the_write() {
    let mut peer = sole_leader();
    let on = peer.machine.committed().unwrap().revision;
    let outputs = peer.handle_after(
        0,
        Event::Propose {
            on,
            value: ValueHash::of(b"second"),
        },
    );
    let [Output::Persist { number, ballot }] = outputs.as_slice() else {
        panic!("{outputs:?}")
    };
    let after_failure = peer.handle_after(0, Event::PersistFailed(*number));
    assert_eq!(after_failure, [Output::LeaderChanged(Leadership::Nobody)]);
    assert!(peer.machine.leader_lease(peer.now).is_none());
    assert_eq!(
        peer.handle_after(100, Event::DeadlineReached),
        [],
        "a failed write must not be retried at once"
    );
    let again = peer.handle_after(400, Event::DeadlineReached);
    assert_eq!(
        again,
        [Output::Persist {
            number: *number,
            ballot: ballot.clone()
        }]
    );
    peer.handle_and_persist(0, Event::Persisted(*number));
    peer.handle_and_persist(700, Event::DeadlineReached);
    peer.handle_and_persist(700, Event::DeadlineReached);
    assert!(peer.is_leader());
    assert_eq!(
        peer.machine.committed().map(|entry| entry.hash),
        Some(ValueHash::of(b"second"))
    );
}

/// A peer that lost its disk has such a ballot if it recovered while a change was undecided.
#[test]
fn a_majority_elects_a_peer_that_knows_only_of_an_undecided_change() {
    let ballot = Ballot {
        committed: None,
        ..samples::full_ballot()
    };
    let campaign_term = ballot.term.next().unwrap();
    let mut peer = TestPeer::new("a", ballot);
    peer.handle_and_persist(1_000, Event::DeadlineReached);
    for phase in [VotePhase::PreVote, VotePhase::Vote] {
        let (run_id, result) = (peer.machine.run_id, VoteResult::Granted);
        let content = Message::VoteResponse {
            run_id,
            phase,
            campaign_term,
            result,
        };
        let message = ElectionMessage {
            cluster: None,
            electors: None,
            term: peer.machine.term(),
            content,
        };
        peer.handle_and_persist(
            1,
            Event::Received {
                from: "b".parse().unwrap(),
                message,
            },
        );
    }
    assert!(peer.is_leader(), "two of three electors agree");
}

#[test]
fn the_leader_lease_has_the_newest_accepted_revision() {
    let mut peer = sole_leader();
    let accepted = |peer: &TestPeer| peer.machine.leader_lease(peer.now).unwrap().accepted;
    let first = peer.machine.committed().unwrap().revision;
    assert_eq!(accepted(&peer), first);
    let outputs = peer.handle_after(
        0,
        Event::Propose {
            on: first,
            value: ValueHash::of(b"second"),
        },
    );
    let [Output::Persist { number, .. }] = outputs.as_slice() else {
        panic!("{outputs:?}")
    };
    assert_eq!(peer.machine.committed().unwrap().revision, first);
    assert_eq!(
        accepted(&peer),
        first.next().unwrap(),
        "the value is accepted but not committed yet"
    );
    peer.handle_and_persist(0, Event::Persisted(*number));
    assert_eq!(
        Some(accepted(&peer)),
        peer.machine.committed().map(|entry| entry.revision)
    );
}

#[test]
fn proposals_on_an_old_revision_or_beside_another_one_are_declined() {
    let mut peer = sole_leader();
    let value = ValueHash::of(b"second");
    let declined = |outputs: Vec<Output>| outputs.iter().any(|output| matches!(output, Output::Declined(_)));
    assert!(declined(peer.handle_and_persist(
        0,
        Event::Propose {
            on: Revision::ZERO,
            value
        }
    )));
    let on = peer.machine.committed().unwrap().revision;
    assert!(!declined(peer.handle_after(0, Event::Propose { on, value })));
    assert!(declined(peer.handle_after(
        0,
        Event::Propose {
            on,
            value: ValueHash::of(b"third")
        }
    )));
}

/// Returns the header of the entry after the accepted one of [`samples::full`], with the term of a leader.
fn next_of_sample(term: Term) -> EntryHeader {
    let accepted = samples::full_ballot().accepted.unwrap();
    EntryHeader {
        stamp: term,
        revision: accepted.revision.next().unwrap(),
        hash: ValueHash::of(b"new"),
        ..accepted
    }
}

/// Returns a heartbeat that proposes this entry.
fn heartbeat(from: &str, term: Term, number: u64) -> Event {
    let content = Message::Heartbeat {
        run_id: 1,
        number,
        min_timeout: samples::full_ballot().min_timeout,
        proposed: Some(next_of_sample(term)),
        committed: None,
    };
    message_from(from, term, content)
}

/// Returns a message of a peer in the cluster of [`samples::full_ballot`].
fn message_from(from: &str, term: Term, content: Message) -> Event {
    let cluster = samples::full_ballot().accepted.map(|entry| entry.cluster);
    Event::Received {
        from: from.parse().unwrap(),
        message: ElectionMessage {
            cluster,
            electors: None,
            term,
            content,
        },
    }
}

/// A value of an earlier term was never committed if a later leader did not have it, however high its revision is.
#[test]
fn a_voter_compares_the_terms_of_values_before_their_revisions() {
    // The voter has revision 12 of term 7.
    for (stamp, revision, expected) in [
        (6, 13, VoteResult::Refused),
        (7, 11, VoteResult::Refused),
        (7, 12, VoteResult::Granted),
        (8, 11, VoteResult::Granted),
    ] {
        let ballot = samples::full_ballot();
        let campaign_term = ballot.term.next().unwrap();
        let mut voter = TestPeer::new("a", ballot);
        let request = Message::VoteRequest {
            run_id: 1,
            phase: VotePhase::Vote,
            campaign_term,
            newest: EntryId {
                stamp: Term::new(stamp).unwrap(),
                revision: Revision::new(revision).unwrap(),
            },
        };

        let outputs = voter.handle_and_persist(1_000, message_from("c", campaign_term, request));
        let result = outputs.iter().find_map(|output| match output {
            Output::Send { message, .. } => match message.content {
                Message::VoteResponse { result, .. } => Some(result),
                _ => None,
            },
            _ => None,
        });
        assert_eq!(result, Some(expected), "revision {revision} of term {stamp}");
    }
}

/// The same peer may lead again by the time that its resignation arrives, and then relies on the withheld votes.
#[test]
fn a_resignation_from_an_earlier_term_frees_no_vote() {
    let ballot = samples::full_ballot();
    let earlier = ballot.term;
    let term = earlier.next().unwrap();
    let mut follower = TestPeer::new("a", ballot);
    follower.handle_and_persist(1_000, heartbeat("b", term, 1));

    follower.handle_and_persist(1, message_from("b", earlier, Message::Resign));
    assert!(follower.machine.withholds_votes_for_ms(follower.now).is_some());
    follower.handle_and_persist(1, message_from("b", term, Message::Resign));
    assert_eq!(follower.machine.withholds_votes_for_ms(follower.now), None);
}

fn count_fetches(outputs: &[Output]) -> usize {
    outputs
        .iter()
        .filter(|output| matches!(output, Output::Fetch { .. }))
        .count()
}

#[test]
fn fetching_a_value_that_cannot_be_written_backs_off() {
    let ballot = samples::full_ballot();
    let (term, value) = (ballot.term, ValueHash::of(b"new"));
    let mut follower = TestPeer::new("a", ballot);
    let mut fetched_at = Vec::new();
    for number in 1..=6_000 {
        if count_fetches(&follower.handle_and_persist(20, heartbeat("b", term, number))) > 0 {
            fetched_at.push(number * 20);
            follower.handle_and_persist(0, Event::FetchUnwritten(value));
        }
    }
    let pauses: Vec<u64> = fetched_at.windows(2).map(|two| two[1] - two[0]).collect();
    assert_eq!(pauses, [500, 1_000, 2_000, 4_000, 8_000, 16_000, 32_000, 32_000]);
    follower.handle_and_persist(32_000, heartbeat("b", term, 6_001));
    follower.handle_and_persist(0, Event::Fetched(value));
    assert_eq!(follower.machine.ballots.durable().accepted, Some(next_of_sample(term)));
}

#[test]
fn a_missing_value_is_fetched_from_a_new_leader_at_once() {
    let ballot = samples::full_ballot();
    let (term, later) = (ballot.term, ballot.term.next().unwrap());
    let mut follower = TestPeer::new("a", ballot);
    assert_eq!(
        count_fetches(&follower.handle_and_persist(0, heartbeat("b", term, 1))),
        1
    );
    let outputs = follower.handle_and_persist(100, heartbeat("c", later, 1));
    let from = |output: &Output| matches!(output, Output::Fetch { from, .. } if from.as_str() == "c");
    assert!(outputs.iter().any(from), "{outputs:?}");
    assert_eq!(
        count_fetches(&follower.handle_and_persist(100, heartbeat("c", later, 2))),
        0,
        "there must be only one fetch at a time"
    );
}

#[test]
fn a_failed_fetch_is_retried_at_the_next_heartbeat() {
    let ballot = samples::full_ballot();
    let (value, entry) = (ValueHash::of(b"new"), next_of_sample(ballot.term));
    let heartbeat = |number| heartbeat("b", samples::full_ballot().term, number);
    let mut follower = TestPeer::new("a", ballot);
    assert_eq!(count_fetches(&follower.handle_and_persist(0, heartbeat(1))), 1);
    assert_eq!(
        count_fetches(&follower.handle_and_persist(100, heartbeat(2))),
        0,
        "there must be only one fetch at a time"
    );
    assert_eq!(
        count_fetches(&follower.handle_and_persist(10, Event::FetchFailed(value))),
        0
    );
    assert_eq!(count_fetches(&follower.handle_and_persist(90, heartbeat(3))), 1);
    let outputs = follower.handle_and_persist(10, Event::Fetched(value));
    let accepted = |output: &Output| match output {
        Output::Persist { ballot, .. } => ballot.accepted.as_ref() == Some(&entry),
        _ => false,
    };
    assert!(outputs.iter().any(accepted), "{outputs:?}");
}

#[test]
fn a_follower_waits_one_more_timeout_after_each_of_three_pauses_in_a_row() {
    let ballot = samples::full_ballot();
    let term = ballot.term;
    let mut follower = TestPeer::new("a", ballot);
    for number in 1..=2 {
        follower.handle_and_persist(0, heartbeat("b", term, number));
        let timeout = follower.machine.next_deadline().unwrap() - follower.now.at;
        let waits = [(); 4].map(|()| {
            follower.handle_and_persist(5_000, Event::Paused);
            follower
                .machine
                .next_deadline()
                .unwrap()
                .saturating_duration_since(follower.now.at)
        });
        assert_eq!(waits, [timeout, timeout, timeout, Duration::ZERO]);
    }
}

#[test]
fn a_leader_without_responses_survives_three_pauses_but_has_no_lease() {
    let ballot = samples::full_ballot();
    let campaign_term = ballot.term.next().unwrap();
    let mut leader = TestPeer::new("a", ballot);
    leader.handle_and_persist(5_000, Event::DeadlineReached);
    for phase in [VotePhase::PreVote, VotePhase::Vote] {
        let (run_id, result) = (leader.machine.run_id, VoteResult::Granted);
        let content = Message::VoteResponse {
            run_id,
            phase,
            campaign_term,
            result,
        };
        let message = ElectionMessage {
            cluster: None,
            electors: None,
            term: leader.machine.term(),
            content,
        };
        leader.handle_and_persist(
            1,
            Event::Received {
                from: "b".parse().unwrap(),
                message,
            },
        );
    }
    let leads = [(); 4].map(|()| {
        leader.handle_and_persist(5_000, Event::Paused);
        leader.handle_and_persist(0, Event::DeadlineReached);
        assert_eq!(leader.machine.leader_lease(leader.now), None);
        leader.is_leader()
    });
    assert_eq!(leads, [true, true, true, false]);
}

#[test]
fn a_peer_that_does_not_vote_forgets_a_silent_leader() {
    let ballot = samples::full_ballot();
    let term = ballot.term;
    let mut peer = TestPeer::new("d", ballot);
    peer.handle_and_persist(0, heartbeat("b", term, 1));
    assert!(matches!(peer.machine.leadership(), Leadership::Other { .. }));
    let silence = peer.machine.next_deadline().unwrap() - peer.now.at;
    assert!(
        silence > 2 * Duration::from_millis(800),
        "a lost heartbeat must do no harm"
    );
    peer.now.at += silence;
    peer.handle_and_persist(0, Event::DeadlineReached);
    assert_eq!(
        (peer.machine.leadership(), peer.machine.next_deadline()),
        (Leadership::Nobody, None)
    );
}

#[test]
fn a_peer_of_another_cluster_is_reported_once_and_ignored() {
    let mut peer = TestPeer::new("a", samples::full_ballot());
    let hail = |cluster| {
        let content = Message::StatusRequest { run_id: 1 };
        let message = ElectionMessage {
            cluster: Some(ClusterId(cluster)),
            electors: None,
            term: Term::ZERO,
            content,
        };
        Event::Received {
            from: "x".parse().unwrap(),
            message,
        }
    };
    let stranger = Output::Stranger {
        peer: "x".parse().unwrap(),
        cluster: ClusterId([9; 16]),
    };
    assert_eq!(peer.handle_and_persist(0, hail([9; 16])), [stranger]);
    assert_eq!(peer.handle_and_persist(0, hail([9; 16])), []);
    assert_eq!(peer.machine.strangers().len(), 1);
    assert!(matches!(
        peer.handle_and_persist(0, hail([3; 16])).as_slice(),
        [Output::Send { .. }]
    ));
    assert_eq!(
        peer.machine.strangers().len(),
        0,
        "a peer that has joined the cluster is no stranger"
    );
}

#[test]
fn a_peer_that_cannot_keep_a_ballot_does_not_lead_even_as_the_only_elector() {
    for never_votes in [false, true] {
        let mut peer = TestPeer::new("a", Ballot::lost(MinElectionTimeout::default()));
        peer.machine.never_votes = never_votes;
        peer.handle_and_persist(0, Event::FirstElectors(Some(Electors::alone("a".parse().unwrap()))));
        (0..50).for_each(|_| _ = peer.handle_and_persist(100, Event::DeadlineReached));
        assert_eq!(peer.machine.leadership() == Leadership::Nobody, never_votes);
    }
}
