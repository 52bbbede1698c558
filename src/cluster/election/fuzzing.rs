//! Fuzz target for the decoder of this module, called by `crate::fuzzing`.

use super::ballot::{Ballot, samples};

pub(crate) fn fuzz_ballot(bytes: &[u8]) {
    if let Ok(ballot) = Ballot::decode(bytes) {
        assert_eq!(
            Ballot::decode(&ballot.encode().expect("a decoded ballot can be encoded")),
            Ok(ballot)
        );
    }
}

pub(crate) fn seed_ballots() -> Vec<Vec<u8>> {
    vec![samples::full_ballot().encode().expect("the ballot can be encoded")]
}
