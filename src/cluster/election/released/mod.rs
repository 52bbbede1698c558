//! Compares the files of an elector with those of released versions: its ballot, and the values of the cluster.

use std::time::Duration;

use evenkeel_core::model::{ClusterId, Electors, EntryHeader, MinElectionTimeout, PeerId, Revision, Term, ValueHash};
use evenkeel_testing::{Sample, check};

use super::{Ballot, ClusterValue, Vote, WriteFingerprint, WriteKey, WriteOutcomes};
use crate::wire::BallotMemory;

fn electors(ids: [&str; 3]) -> Electors {
    Electors::new(ids.map(|id| id.parse::<PeerId>().unwrap())).unwrap()
}

fn entry(stamp: u64, revision: u8) -> EntryHeader {
    EntryHeader {
        stamp: Term::new(stamp).unwrap(),
        revision: Revision::new(revision.into()).unwrap(),
        hash: ValueHash::new([revision; 32]),
        electors: electors(["ams-1", "fra-2", "waw-3"]),
        cluster: ClusterId([0xc1; 16]),
    }
}

#[test]
fn ballots_and_values_stay_compatible_with_released_versions() {
    let whole = Ballot {
        memory: BallotMemory::Whole,
        term: Term::new(0x33).unwrap(),
        vote: Vote::For("fra-2".parse().unwrap()),
        founding: Some(electors(["a", "b", "c"])),
        accepted: Some(entry(0x22, 0x55)),
        committed: Some(entry(0x11, 0x44)),
        min_timeout: MinElectionTimeout::new(Duration::from_millis(300)).unwrap(),
    };
    let founding = Ballot {
        vote: Vote::Open,
        accepted: None,
        committed: None,
        ..whole.clone()
    };
    let forgotten = Ballot {
        vote: Vote::Forgotten,
        founding: None,
        ..whole.clone()
    };
    let lost = Ballot {
        term: Term::new(0x33).unwrap(),
        ..Ballot::lost(MinElectionTimeout::default())
    };
    let ballots = [
        ("whole", whole),
        ("founding", founding),
        ("forgotten_vote", forgotten),
        ("lost", lost),
    ];
    let ballot = |(name, ballot)| Sample::bytes(format!("ballot/{name}"), ballot, Ballot::encode, Ballot::decode);

    let mut outcomes = WriteOutcomes::default();
    for (id, revision) in [("first", 0x11), ("second", 0x12)] {
        let key = WriteKey {
            id: id.parse().unwrap(),
            fingerprint: WriteFingerprint::of(id.as_bytes()),
        };
        outcomes.push(key, Revision::new(revision).unwrap());
    }
    let value = ClusterValue {
        outcomes,
        body: br#"{"desired":{}}"#.to_vec(),
    };
    let read = |bytes: &[u8]| ClusterValue::decode(bytes, ValueHash::of(bytes));
    let samples: Vec<Sample> = ballots
        .into_iter()
        .map(ballot)
        .chain([Sample::bytes("value", value, ClusterValue::encode, read)])
        .collect();
    check(concat!(env!("CARGO_MANIFEST_DIR"), "/election/released"), &samples, &[]);
}
