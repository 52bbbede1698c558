//! The state that an elector must remember over a crash, and its file format.
//!
//! The file has eight bytes for its type and version, the length and the first eight bytes of the SHA-256 of the
//! content, and then the content in bincode. It is replaced atomically. A truncated, damaged or empty file is not a
//! ballot. A peer without a ballot counts as one that forgot its vote, never as one that has not voted.

use evenkeel_core::model::bounds::BALLOT_BYTES_MAX;
use evenkeel_core::model::{
    ClusterId, Electors, EntryHeader, EntryId, MinElectionTimeout, PeerId, Revision, Term, ValueHash,
};
use serde::{Deserialize, Serialize};

use crate::wire::{BallotMemory, WireError, read_record, write_record};

/// The persistent state of an elector: its term, its vote, and the values that it accepted.
#[derive(Clone, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub struct Ballot {
    /// Completeness of the ballot. If it is `Lost`, only `committed` is meaningful.
    pub memory: BallotMemory,
    /// The highest term that this peer takes part in.
    pub term: Term,
    /// Vote of this peer in that term.
    pub vote: Vote,
    /// The electors until a first value is accepted.
    pub founding: Option<Electors>,
    /// The newest value that this peer accepted. It may be lost.
    pub accepted: Option<EntryHeader>,
    /// The newest value that a majority has accepted, as far as this peer knows. It is never lost.
    pub committed: Option<EntryHeader>,
    /// Time without votes after a heartbeat: the minimum election timeout of the leader or of this peer, whichever is
    /// longer.
    pub min_timeout: MinElectionTimeout,
}

/// The vote of a peer in one term.
#[derive(Clone, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub enum Vote {
    /// The peer has not voted.
    Open,
    /// The peer voted for this candidate.
    For(PeerId),
    /// The peer may have voted before it lost its ballot, so it does not vote in this term.
    Forgotten,
}

/// The reason why a file is not a valid ballot.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum BallotError {
    /// The file has another type or version.
    #[error("it is not a ballot of this version")]
    Foreign,
    /// The length is wrong, or exceeds the maximum.
    #[error("its length of {0} bytes is wrong")]
    Length(usize),
    /// The file was changed after it was written.
    #[error("its checksum is wrong")]
    Checksum,
    /// The checksum is correct, but the content cannot be decoded.
    #[error("it cannot be read: {0}")]
    Content(WireError),
    /// The fields contradict each other.
    #[error("its fields contradict each other")]
    Contradiction,
}

const MAGIC: [u8; 8] = *b"ekballo1";
const HEAD_BYTES: usize = MAGIC.len() + 4 + 8;
/// Maximum length of the file in bytes.
pub const BALLOT_FILE_BYTES_MAX: usize = HEAD_BYTES + BALLOT_BYTES_MAX;

impl Ballot {
    /// Returns the ballot of a peer that has none, because it is new or lost its disk.
    pub fn lost(min_timeout: MinElectionTimeout) -> Self {
        Self {
            memory: BallotMemory::Lost,
            term: Term::ZERO,
            vote: Vote::Open,
            founding: None,
            accepted: None,
            committed: None,
            min_timeout,
        }
    }

    /// Returns the ballot to use if the file of one of its values is damaged or missing. The committed value stays if
    /// `committed_is_there`. The accepted value is dropped, because this peer can no longer keep the promise. The term
    /// stays: nothing of an earlier term may be accepted again, and the next leader has a later term.
    pub fn after_value_loss(self, committed_is_there: bool) -> Self {
        let committed = if committed_is_there { self.committed } else { None };
        Self {
            term: self.term,
            committed,
            ..Self::lost(self.min_timeout)
        }
    }

    /// Returns the revision of the committed value; 0 without one.
    pub(super) fn committed_revision(&self) -> Revision {
        self.committed.as_ref().map(|entry| entry.revision).unwrap_or_default()
    }

    /// Returns the id of the cluster, once a first value was accepted.
    pub(super) fn cluster(&self) -> Option<ClusterId> {
        let newest = self.accepted.as_ref().or(self.committed.as_ref());
        newest.map(|entry| entry.cluster)
    }

    /// Returns the hashes of the values that must be on disk for this ballot.
    pub fn values(&self) -> impl Iterator<Item = ValueHash> {
        self.accepted.iter().chain(&self.committed).map(|entry| entry.hash)
    }

    /// Returns the position of the accepted value.
    pub(super) fn accepted_entry_id(&self) -> EntryId {
        self.accepted
            .as_ref()
            .map_or_else(EntryId::default, EntryHeader::newness)
    }

    /// Returns the electors, as far as this peer knows.
    pub(super) fn electors(&self) -> Option<&Electors> {
        self.accepted
            .as_ref()
            .or(self.committed.as_ref())
            .map(|entry| &entry.electors)
            .or(self.founding.as_ref())
    }

    /// Returns whether the cluster has no value yet, as far as this peer knows.
    pub(super) fn is_founding(&self) -> bool {
        self.memory == BallotMemory::Whole && self.accepted.is_none()
    }

    fn is_consistent(&self) -> bool {
        let accepted = self.accepted_entry_id();
        let committed = self
            .committed
            .as_ref()
            .map_or_else(EntryId::default, EntryHeader::newness);

        match self.memory {
            BallotMemory::Whole => {
                committed <= accepted
                    && accepted.stamp <= self.term
                    && self.electors().is_some()
                    && (self.term > Term::ZERO || self.vote == Vote::Open)
            }
            BallotMemory::Lost => self.accepted.is_none() && self.founding.is_none() && self.vote == Vote::Open,
        }
    }

    /// Encodes the ballot as the content of its file.
    pub fn encode(&self) -> Result<Vec<u8>, WireError> {
        let body = write_record::<BALLOT_BYTES_MAX>(self)?;
        let length = u32::try_from(body.len()).unwrap_or(u32::MAX);

        let mut bytes = Vec::with_capacity(HEAD_BYTES + body.len());
        bytes.extend_from_slice(&MAGIC);
        bytes.extend_from_slice(&length.to_be_bytes());
        bytes.extend_from_slice(&checksum(&body));
        bytes.extend_from_slice(&body);
        Ok(bytes)
    }

    /// Decodes a ballot file, which consists of `MAGIC`, the length of the body, its checksum, and the body.
    pub fn decode(file: &[u8]) -> Result<Self, BallotError> {
        let Some((head, body)) = file.split_at_checked(HEAD_BYTES) else {
            return Err(BallotError::Length(file.len()));
        };
        if !head.starts_with(&MAGIC) {
            return Err(BallotError::Foreign);
        }

        let (stored_length, stored_checksum) = head[MAGIC.len()..].split_at(size_of::<u32>());
        let actual_length = u32::try_from(body.len()).unwrap_or(0).to_be_bytes();
        if body.len() > BALLOT_BYTES_MAX || *stored_length != actual_length {
            return Err(BallotError::Length(file.len()));
        }
        if *stored_checksum != checksum(body) {
            return Err(BallotError::Checksum);
        }

        let ballot: Self = read_record::<_, BALLOT_BYTES_MAX>(body).map_err(BallotError::Content)?;
        if ballot.is_consistent() {
            Ok(ballot)
        } else {
            Err(BallotError::Contradiction)
        }
    }
}

fn checksum(body: &[u8]) -> [u8; 8] {
    let mut first = [0; 8];
    first.copy_from_slice(&ValueHash::of(body).bytes()[..8]);
    first
}

#[cfg(any(test, fuzzing))]
pub(super) mod samples {
    use std::time::Duration;

    use super::*;

    pub(crate) fn full_ballot() -> Ballot {
        let electors = Electors::new(["a", "b", "c"].map(|id| id.parse().expect("the sample is valid")))
            .expect("the sample is valid");
        let entry = EntryHeader {
            stamp: Term::new(7).expect("the sample is valid"),
            revision: Revision::new(12).expect("the sample is valid"),
            hash: ValueHash::of(b"value"),
            electors: electors.clone(),
            cluster: ClusterId([3; 16]),
        };
        Ballot {
            memory: BallotMemory::Whole,
            term: Term::new(8).expect("the sample is valid"),
            vote: Vote::For("b".parse().expect("the sample is valid")),
            founding: Some(electors),
            accepted: Some(entry.clone()),
            committed: Some(entry),
            min_timeout: MinElectionTimeout::new(Duration::from_millis(300)).expect("the sample is valid"),
        }
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::bounds::{ELECTORS_MAX, ID_BYTES_MAX};
    use evenkeel_core::sys::DurableFile;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn ballots_of_any_size_survive_a_round_trip() {
        let ids = (0..ELECTORS_MAX).map(|at| format!("{at:0>width$}", width = ID_BYTES_MAX).parse().unwrap());
        let electors = Electors::new(ids).unwrap();
        let mut longest = samples::full_ballot();
        longest.founding = Some(electors.clone());
        longest.accepted.as_mut().unwrap().electors = electors.clone();
        longest.committed.as_mut().unwrap().electors = electors;
        for ballot in [
            samples::full_ballot(),
            longest,
            Ballot::lost(MinElectionTimeout::default()),
        ] {
            assert_eq!(Ballot::decode(&ballot.encode().unwrap()), Ok(ballot));
        }
    }

    /// The format is frozen: later versions must read the files of this one.
    #[test]
    fn the_file_format_is_stable() {
        let mut ballot = Ballot::lost(MinElectionTimeout::default());
        ballot.term = Term::new(2).unwrap();
        let head = [&b"ekballo1"[..], &[0, 0, 0, 7], &checksum(&[1, 2, 0, 0, 0, 0, 0])].concat();
        assert_eq!(ballot.encode().unwrap(), [&head[..], &[1, 2, 0, 0, 0, 0, 0]].concat());
    }

    #[test]
    fn truncated_extended_and_corrupt_files_are_rejected() {
        let whole = samples::full_ballot().encode().unwrap();
        for cut in 0..whole.len() {
            assert!(Ballot::decode(&whole[..cut]).is_err(), "cut to {cut}");
        }
        assert!(Ballot::decode(&[&whole[..], &[0]].concat()).is_err());
        for at in 0..whole.len() {
            for bit in 0..8 {
                let mut corrupt = whole.clone();
                corrupt[at] ^= 1 << bit;
                assert!(Ballot::decode(&corrupt).is_err(), "bit {bit} of byte {at}");
            }
        }
    }

    #[test]
    fn inconsistent_files_are_rejected() {
        let good = samples::full_ballot();
        let early = Ballot {
            term: Term::new(6).unwrap(),
            ..good.clone()
        };
        let unaccepted = Ballot {
            accepted: None,
            ..good.clone()
        };
        let without_electors = Ballot {
            accepted: None,
            committed: None,
            founding: None,
            ..good.clone()
        };
        let remembered = Ballot {
            memory: BallotMemory::Lost,
            ..good
        };
        for ballot in [early, unaccepted, without_electors, remembered] {
            assert_eq!(
                Ballot::decode(&ballot.encode().unwrap()),
                Err(BallotError::Contradiction),
                "{ballot:?}"
            );
        }
    }

    /// Tests the file on disk: a damaged file is an error, and a missing one is `None`.
    #[test]
    fn damage_of_the_real_file_is_detected() {
        let folder = tempfile::tempdir().unwrap();
        let file = DurableFile::new(folder.path(), "ballot", BALLOT_FILE_BYTES_MAX);
        assert_eq!(file.read().unwrap(), None);
        let written = samples::full_ballot().encode().unwrap();
        file.replace(&written).unwrap();
        let read = || Ballot::decode(&file.read().unwrap().unwrap());
        assert_eq!(read(), Ok(samples::full_ballot()));

        std::fs::OpenOptions::new()
            .write(true)
            .open(file.path())
            .unwrap()
            .set_len(40)
            .unwrap();
        assert_eq!(read(), Err(BallotError::Length(40)));
        let mut flipped = written.clone();
        flipped[50] ^= 1;
        std::fs::write(file.path(), &flipped).unwrap();
        assert_eq!(read(), Err(BallotError::Checksum));
        std::fs::write(file.path(), b"").unwrap();
        assert_eq!(read(), Err(BallotError::Length(0)));
        std::fs::write(
            file.path(),
            br#"[peer]
id = "a"
region = "eu"
"#,
        )
        .unwrap();
        assert_eq!(read(), Err(BallotError::Foreign));
    }

    #[test]
    fn a_missing_value_makes_the_ballot_lost_and_keeps_the_rest() {
        let lost = samples::full_ballot().after_value_loss(true);
        assert_eq!((lost.memory, lost.accepted.as_ref()), (BallotMemory::Lost, None));
        assert_eq!(lost.committed, samples::full_ballot().committed);
        assert_eq!(lost.min_timeout, samples::full_ballot().min_timeout);
        assert_eq!(
            (lost.term, &lost.vote),
            (samples::full_ballot().term, &Vote::Open),
            "the vote must be open, because the peer first has to hear from all others"
        );
        assert_eq!(samples::full_ballot().after_value_loss(false).committed, None);
        assert!(Ballot::decode(&lost.encode().unwrap()).is_ok());
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_give_an_error_or_a_valid_ballot(bytes: Vec<u8>) {
            let head = [&MAGIC[..], &u32::try_from(bytes.len()).unwrap().to_be_bytes(), &checksum(&bytes)].concat();
            if let Ok(ballot) = Ballot::decode(&[head, bytes].concat()) {
                prop_assert_eq!(Ballot::decode(&ballot.encode().unwrap()), Ok(ballot));
            }
        }
    }
}
