//! Messages of the leader election, which also replicate the value that the cluster agrees on.

use evenkeel_core::model::bounds::ELECTION_BYTES_MAX;
use evenkeel_core::model::{ClusterId, ElectorsHash, EntryHeader, EntryId, MinElectionTimeout, Term};
use serde::{Deserialize, Serialize};

use super::codec::{WireError, decode, encode};
use super::frame::Kind;

/// A message of the leader election. The fields that all messages have come first.
#[derive(Clone, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub struct ElectionMessage {
    /// The sender's cluster, once it knows one. Peers ignore messages of other clusters.
    pub cluster: Option<ClusterId>,
    /// The hash of the sender's list of electors: the list of the last value that it accepted, or the initial one if
    /// there is none. Heartbeats and their responses need no hash.
    pub electors: Option<ElectorsHash>,
    /// The sender's term.
    pub term: Term,
    /// The content, which depends on the type of the message.
    pub content: Message,
}

/// The content of an election message. Requests carry the *run id* of the sender, a random number that each start of a
/// peer draws anew, and responses return it. So a peer that has lost its disk does not count promises that were made to
/// it before.
///
/// The order of the variants is part of the protocol: add new ones at the end.
#[derive(Clone, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub enum Message {
    /// Requests the election state of another peer. Sent by a peer that does not remember its votes or knows no leader.
    StatusRequest {
        /// The run id of the sender.
        run_id: u64,
    },
    /// The response to [`Message::StatusRequest`]: the state of the sender, including changes that are not on its disk
    /// yet.
    Status(ElectorStatus),
    /// Requests a vote or a pre-vote.
    VoteRequest {
        /// The run id of the sender.
        run_id: u64,
        /// The phase of the election: pre-vote or vote.
        phase: VotePhase,
        /// The term for which the sender is a candidate. It is the sender's current term only in a real vote.
        campaign_term: Term,
        /// The position of the newest value that the sender accepted.
        newest: EntryId,
    },
    /// The response to [`Message::VoteRequest`].
    VoteResponse {
        /// The run id of the candidate.
        run_id: u64,
        /// The phase of the election from the request.
        phase: VotePhase,
        /// The term from the request.
        campaign_term: Term,
        /// The decision of the elector: whether it votes for the candidate.
        result: VoteResult,
    },
    /// The heartbeat of the leader, with the current value.
    Heartbeat {
        /// The run id of the leader.
        run_id: u64,
        /// The number of the heartbeat. With the response, it tells the leader when it sent the heartbeat.
        number: u64,
        /// The leader's minimum election timeout. Its lease is valid only while no elector votes within this time.
        min_timeout: MinElectionTimeout,
        /// The value to accept, stamped with the leader's term; `None` while the leader proposes nothing. The leader
        /// may leave out a value that equals `committed`.
        proposed: Option<EntryHeader>,
        /// The last value that a majority has accepted.
        committed: Option<EntryHeader>,
    },
    /// The response to [`Message::Heartbeat`].
    HeartbeatResponse {
        /// The run id of the leader from the heartbeat.
        run_id: u64,
        /// The number of the heartbeat to which this is the response.
        number: u64,
        /// Tells whether the sender remembers its votes. Only then does its response count towards a majority.
        memory: BallotMemory,
        /// The position of the newest value that the sender has accepted and synced to disk.
        accepted: EntryId,
    },
    /// The sender was the leader of this term and has stepped down, so the others can start an election at once.
    Resign,
}

/// The phase of an election.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub enum VotePhase {
    /// Asks whether the elector would vote for the candidate. This changes nobody's term.
    PreVote,
    /// Requests the vote.
    Vote,
}

/// The response of an elector to a candidate.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub enum VoteResult {
    /// The vote is granted, and stored on disk if it is a real one.
    Granted,
    /// The elector cannot vote yet, because it has heard from a leader recently or has just started.
    Held {
        /// Time until the elector may vote, in milliseconds.
        for_ms: u32,
    },
    /// The vote is denied: the elector has voted for another candidate, has a later term or a newer value, or has
    /// another initial list of electors.
    Refused,
    /// The elector does not remember its earlier votes, so it must not vote.
    Forgotten,
}

/// Tells whether a peer remembers all votes that it gave and all values that it accepted in elections.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub enum BallotMemory {
    /// The peer remembers all its votes and accepted values.
    Whole,
    /// The ballot file is missing or unreadable: the peer is new, or has lost its data.
    Lost,
}

/// The election state that a peer has on disk.
#[derive(Clone, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub struct ElectorStatus {
    /// The run id of the peer that requested it.
    pub run_id: u64,
    /// Tells whether the other fields include everything that the sender ever promised.
    pub memory: BallotMemory,
    /// The newest value that the sender accepted.
    pub accepted: Option<EntryHeader>,
    /// The newest value that, as far as the sender knows, a majority has accepted.
    pub committed: Option<EntryHeader>,
    /// The time for which the sender votes for nobody after it heard from a leader.
    pub min_timeout: MinElectionTimeout,
}

impl ElectionMessage {
    /// Encodes the election message.
    pub fn encode(&self) -> Result<Vec<u8>, WireError> {
        Ok(Kind::Election.encode_message(&encode::<ELECTION_BYTES_MAX>(self)?))
    }

    /// Decodes an election message.
    pub fn decode(message: &[u8]) -> Result<Self, WireError> {
        decode::<Self, ELECTION_BYTES_MAX>(Kind::Election.expect_body(message)?)
    }
}

#[cfg(any(test, fuzzing))]
pub(super) mod samples {
    use std::time::Duration;

    use evenkeel_core::model::bounds::{ELECTORS_MAX, ID_BYTES_MAX};
    use evenkeel_core::model::{Electors, Revision, ValueHash};

    use super::*;

    fn entry_header() -> EntryHeader {
        let ids = (0..ELECTORS_MAX).map(|at| {
            format!("{at:0>width$}", width = ID_BYTES_MAX)
                .parse()
                .expect("the sample is valid")
        });
        EntryHeader {
            stamp: Term::MAX,
            revision: Revision::MAX,
            hash: ValueHash::of(b"value"),
            electors: Electors::new(ids).expect("the sample is valid"),
            cluster: ClusterId([7; 16]),
        }
    }

    /// Returns one message of each type with the maximum length.
    pub(crate) fn all() -> Vec<ElectionMessage> {
        let run_id = u64::MAX;
        let number = u64::MAX;
        let campaign_term = Term::MAX;
        let min_timeout = MinElectionTimeout::new(Duration::from_millis(300)).expect("the sample is valid");
        let newest = entry_header().newness();
        let status = ElectorStatus {
            run_id,
            memory: BallotMemory::Whole,
            accepted: Some(entry_header()),
            committed: Some(entry_header()),
            min_timeout,
        };

        let messages = [
            Message::StatusRequest { run_id },
            Message::Status(status),
            Message::VoteRequest {
                run_id,
                phase: VotePhase::PreVote,
                campaign_term,
                newest,
            },
            Message::VoteResponse {
                run_id,
                phase: VotePhase::Vote,
                campaign_term,
                result: VoteResult::Held { for_ms: u32::MAX },
            },
            Message::Heartbeat {
                run_id,
                number,
                min_timeout,
                proposed: Some(entry_header()),
                committed: Some(entry_header()),
            },
            Message::HeartbeatResponse {
                run_id,
                number,
                memory: BallotMemory::Lost,
                accepted: newest,
            },
            Message::Resign,
        ];

        let cluster = Some(ClusterId([7; 16]));
        let electors = Some(entry_header().electors.hash());
        messages
            .into_iter()
            .map(|content| ElectionMessage {
                cluster,
                electors,
                term: Term::MAX,
                content,
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn every_message_survives_a_round_trip() {
        for message in samples::all() {
            let bytes = message.encode().unwrap();
            assert_eq!(ElectionMessage::decode(&bytes), Ok(message.clone()));
            for cut in 0..bytes.len().min(200) {
                assert!(
                    ElectionMessage::decode(&bytes[..cut]).is_err(),
                    "{message:?} cut to {cut}"
                );
            }
        }
    }

    /// The encoding must never change, or peers of different versions cannot communicate.
    #[test]
    fn the_encoding_is_the_same_in_all_versions() {
        let term = Term::new(3).unwrap();
        let content = Message::VoteRequest {
            run_id: 9,
            phase: VotePhase::Vote,
            campaign_term: term,
            newest: EntryId::default(),
        };
        let message = ElectionMessage {
            cluster: None,
            electors: None,
            term,
            content,
        };
        assert_eq!(message.encode().unwrap(), [0, 4, 0, 0, 3, 2, 9, 1, 3, 0, 0]);
    }

    #[test]
    fn invalid_messages_are_rejected() {
        let valid = [0, 4, 0, 0, 3, 2, 9, 1, 3, 0, 0];
        assert!(ElectionMessage::decode(&valid).is_ok());
        let endless_term = [&[0, 4, 0, 0][..], &[0xfd; 1], &[0xff; 8], &[6]].concat();
        assert!(ElectionMessage::decode(&endless_term).is_err());
        let unknown_word = [0, 4, 0, 0, 3, 7];
        assert!(ElectionMessage::decode(&unknown_word).is_err());
        // These heartbeats have unsorted, duplicate or no electors.
        for ids in [&[2, 1, b'b', 1, b'a'][..], &[2, 1, b'a', 1, b'a'], &[0]] {
            let heartbeat = [&[0, 4, 0, 0, 3, 4, 1, 1, 0, 1, 3, 1][..], &[0; 32], ids, &[0; 16], &[0]].concat();
            assert!(ElectionMessage::decode(&heartbeat).is_err(), "{ids:?}");
        }
        let heartbeat = [
            &[0, 4, 0, 0, 3, 4, 1, 1, 0, 1, 3, 1][..],
            &[0; 32],
            &[2, 1, b'a', 1, b'b'],
            &[0; 16],
            &[0],
        ];
        assert!(ElectionMessage::decode(&heartbeat.concat()).is_ok());
    }

    proptest! {
        #[test]
        fn decoding_any_bytes_does_not_panic(bytes: Vec<u8>) {
            if let Ok(message) = ElectionMessage::decode(&Kind::Election.encode_message(&bytes)) {
                prop_assert_eq!(ElectionMessage::decode(&message.encode().unwrap()), Ok(message));
            }
        }
    }
}
