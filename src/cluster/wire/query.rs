//! Queries from one peer to another, and the responses.

use evenkeel_core::model::bounds::QUERY_BYTES_MAX;
use evenkeel_core::model::{DrainStatus, NodeId, PeerId, ValueHash};
use serde::{Deserialize, Serialize};

use super::codec::{WireError, decode, encode};
use super::frame::Kind;

/// The maximum length of a query's body, in bytes. The limit of the link includes the kind of the message.
const BODY_BYTES_MAX: usize = QUERY_BYTES_MAX - 2;

/// A query from one peer to another.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum Query {
    /// Fetches the encoded value with this hash that the cluster replicates.
    Value(ValueHash),
    /// Fetches the document of an earlier catalog revision, by its ETag.
    Desired([u8; 16]),
    /// Writes to the catalog; the request is JSON. Only the leader accepts it, and does not forward it.
    Write(Vec<u8>),
    /// Adds or removes an elector. Only the leader accepts it, and does not forward it.
    Electors(ElectorsChange),
    /// Returns the progress of a node's drain at the peer.
    Drain(NodeId),
    /// Sends an order of the leader to the executor of the peer, as JSON.
    Order(Vec<u8>),
    /// Sends an operator's request to the leader, as JSON. The leader does not forward it.
    Operate(Vec<u8>),
    /// Returns the drivers of the peer with their nodes, and its traffic by region, for failover.
    Report,
    /// Returns the last events of the peer.
    Events,
    /// Reads the history of the peer; the query is JSON.
    History(Vec<u8>),
    /// Requests of speed tests, as JSON: to reserve a turn, to run a test, and to get its progress or its result.
    Speed(Vec<u8>),
    /// Checks nodes from the peer at once; the list of nodes is JSON.
    Check(Vec<u8>),
    /// Returns errors and response times of the peer's traffic, for alerts.
    Traffic,
    /// Sends a notification about an alert through a webhook or command in the peer's settings file; its name and the
    /// notice are JSON.
    Notice(Vec<u8>),
    /// Measures latency or throughput from inside of a node's container; the node and the measurement are JSON.
    Measure(Vec<u8>),
    /// Rebalances long-lived connections; the selection is JSON.
    Rebalance(Vec<u8>),
    /// Forwards another query, which is encoded, to the leader. The leader does not forward it again.
    Forward(Vec<u8>),
    /// Compares, sends or fetches shared entries; the request is JSON.
    Secrets(Vec<u8>),
    /// Reports, reads or moves floating addresses; the request is JSON.
    Addresses(Vec<u8>),
    /// Reports or removes discovered instances; the request is JSON.
    Discovery(Vec<u8>),
    /// Reports the use of shared limits, or delivers bans and lists; the request is bincode.
    Limits(Vec<u8>),
    /// Runs the checks of a pool at an address that no node has yet; the request is JSON.
    CheckAddress(Vec<u8>),
    /// Carries a query between two peers that have no link to each other, by way of a third one.
    Relay {
        /// The peer that asks.
        from: PeerId,
        /// The peer that responds.
        to: PeerId,
        /// The encoded query.
        query: Vec<u8>,
    },
    /// Asks the peer for a trunk on which it carries connections to nodes; the request is JSON.
    Path(Vec<u8>),
    /// Returns the latest failed and slow requests of the peer; the filter is JSON.
    Requests(Vec<u8>),
    /// Returns the numbers of the peer's requests by site, region and node; the selection is JSON.
    Counters(Vec<u8>),
    /// Returns the settings of the peer, or checks or retries shared ones; the request is JSON. Its only secrets are
    /// those of the catalog, which every peer stores.
    Settings(Vec<u8>),
    /// Fetches the text of an earlier catalog revision, by its hash.
    Text([u8; 16]),
    /// Applies a log of purges to the cache of the peer; the log is JSON.
    Purge(Vec<u8>),
    /// Returns the histories that the peer has or knows of.
    HistoryDirectory,
    /// Fetches records of a history as they are stored; the request is JSON.
    HistoryRecords(Vec<u8>),
}

/// A change of the list of electors, the peers that vote in elections.
#[derive(Clone, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub enum ElectorsChange {
    /// Makes this peer an elector.
    Add(PeerId),
    /// Removes this peer from the electors.
    Remove(PeerId),
}

/// The response to a [`Query`].
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum QueryResponse {
    /// The requested bytes; `None` if the peer does not have them.
    Bytes(Option<Vec<u8>>),
    /// The progress of a drain; `None` if the peer knows of none.
    Drain(Option<DrainStatus>),
    /// The result of the request, as JSON.
    Outcome(Vec<u8>),
}

impl Query {
    /// Returns whether a third peer may carry the query. Secrets must not pass a witness, and most other queries are
    /// meant to fail without a link.
    pub fn may_be_relayed(&self) -> bool {
        let is_for_operator = matches!(
            self,
            Self::Events
                | Self::History(_)
                | Self::HistoryDirectory
                | Self::HistoryRecords(_)
                | Self::Check(_)
                | Self::Rebalance(_)
                | Self::Requests(_)
                | Self::Counters(_)
                | Self::Settings(_)
                | Self::Purge(_)
        );
        is_for_operator
            || matches!(
                self,
                Self::Drain(_) | Self::Traffic | Self::Discovery(_) | Self::CheckAddress(_)
            )
    }

    /// Encodes the query.
    pub fn encode(&self) -> Result<Vec<u8>, WireError> {
        Ok(Kind::Query.encode_message(&encode::<BODY_BYTES_MAX>(self)?))
    }

    /// Decodes a query.
    pub fn decode(message: &[u8]) -> Result<Self, WireError> {
        decode::<Self, BODY_BYTES_MAX>(Kind::Query.expect_body(message)?)
    }
}

impl QueryResponse {
    /// Encodes the response to a query.
    pub fn encode(&self) -> Result<Vec<u8>, WireError> {
        Ok(Kind::QueryAnswer.encode_message(&encode::<BODY_BYTES_MAX>(self)?))
    }

    /// Decodes the response to a query.
    pub fn decode(message: &[u8]) -> Result<Self, WireError> {
        decode::<Self, BODY_BYTES_MAX>(Kind::QueryAnswer.expect_body(message)?)
    }
}

#[cfg(any(test, fuzzing))]
pub(super) mod samples {
    use evenkeel_core::model::{DrainProgress, Revision};

    use super::*;

    pub(crate) fn queries() -> Vec<Query> {
        let hash = ValueHash::of(b"value");
        let peer: PeerId = "ams-1".parse().expect("the sample is valid");
        vec![
            Query::Value(hash),
            Query::Desired([7; 16]),
            Query::Write(b"{}".to_vec()),
            Query::Electors(ElectorsChange::Add(peer.clone())),
            Query::Electors(ElectorsChange::Remove(peer.clone())),
            Query::Drain("web-1".parse().expect("the sample is valid")),
            Query::Order(b"{}".to_vec()),
            Query::Operate(b"{}".to_vec()),
            Query::Report,
            Query::Events,
            Query::History(b"{}".to_vec()),
            Query::Speed(b"{}".to_vec()),
            Query::Check(b"{}".to_vec()),
            Query::Traffic,
            Query::Notice(b"{}".to_vec()),
            Query::Measure(b"{}".to_vec()),
            Query::Rebalance(b"{}".to_vec()),
            Query::Forward(vec![0, 5, 8]),
            Query::Secrets(b"{}".to_vec()),
            Query::Addresses(b"{}".to_vec()),
            Query::Discovery(b"{}".to_vec()),
            Query::Limits(vec![0, 0, 0, 0]),
            Query::CheckAddress(b"{}".to_vec()),
            Query::Relay {
                from: peer.clone(),
                to: peer,
                query: vec![0, 5, 8],
            },
            Query::Path(b"{}".to_vec()),
            Query::Requests(b"{}".to_vec()),
            Query::Counters(b"{}".to_vec()),
            Query::Settings(b"{}".to_vec()),
            Query::Text([8; 16]),
            Query::Purge(b"{}".to_vec()),
            Query::HistoryDirectory,
            Query::HistoryRecords(b"{}".to_vec()),
        ]
    }

    pub(crate) fn answers() -> Vec<QueryResponse> {
        vec![
            QueryResponse::Bytes(Some(b"value".to_vec())),
            QueryResponse::Bytes(None),
            QueryResponse::Drain(Some(DrainStatus {
                begun: Revision::new(9).expect("the sample is valid"),
                passed_ms: 1_500,
                left: DrainProgress { in_flight: 7, cut: 1 },
            })),
            QueryResponse::Outcome(b"{}".to_vec()),
        ]
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::bounds::VALUE_BYTES_MAX;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn requests_and_responses_survive_a_round_trip() {
        for query in samples::queries() {
            let bytes = query.encode().unwrap();
            assert_eq!(Query::decode(&bytes), Ok(query.clone()));
            for cut in 0..bytes.len() {
                assert!(Query::decode(&bytes[..cut]).is_err(), "{query:?} cut to {cut}");
            }
        }
        for response in samples::answers() {
            assert_eq!(QueryResponse::decode(&response.encode().unwrap()), Ok(response));
        }
    }

    #[test]
    fn a_response_has_a_maximum_length() {
        let longest = QueryResponse::Bytes(Some(vec![7; VALUE_BYTES_MAX]));
        assert_eq!(QueryResponse::decode(&longest.encode().unwrap()), Ok(longest));
        let longer = QueryResponse::Bytes(Some(vec![7; QUERY_BYTES_MAX]));
        assert!(matches!(longer.encode(), Err(WireError::TooLong { .. })));
    }

    /// The encoding must never change, or peers of different versions cannot communicate.
    #[test]
    fn the_encoding_is_the_same_in_all_versions() {
        assert_eq!(Query::Write(b"{}".to_vec()).encode().unwrap(), [0, 5, 2, 2, b'{', b'}']);
        let add = Query::Electors(ElectorsChange::Add("a".parse().unwrap()));
        assert_eq!(add.encode().unwrap(), [0, 5, 3, 0, 1, b'a']);
        assert_eq!(
            Query::History(b"{}".to_vec()).encode().unwrap(),
            [0, 5, 9, 2, b'{', b'}']
        );
        assert_eq!(QueryResponse::Bytes(None).encode().unwrap(), [0, 6, 0, 0]);
    }

    proptest! {
        #[test]
        fn decoding_any_bytes_does_not_panic(bytes: Vec<u8>) {
            if let Ok(query) = Query::decode(&Kind::Query.encode_message(&bytes)) {
                prop_assert_eq!(Query::decode(&query.encode().unwrap()), Ok(query));
            }
            let _ = QueryResponse::decode(&Kind::QueryAnswer.encode_message(&bytes));
        }
    }
}
