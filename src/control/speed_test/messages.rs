//! Requests and responses between peers about speed tests, encoded as JSON.

use evenkeel_cluster::link::PeerCall;
use evenkeel_cluster::wire::Query;
use evenkeel_core::model::{NodeId, PeerId, SpeedTestResult, SpeedTestSize, Term};
use serde::{Deserialize, Serialize};

use super::progress::SpeedTestProgress;
use super::slots::{SlotResponse, TestTarget};

/// A request about speed tests to another peer.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum SpeedTestRequest {
    /// Requests a slot for a speed test from the leader.
    Take(TestTarget),
    /// Returns the slot of a speed test to the leader.
    Free {
        /// Term of the leader that granted the slot.
        term: Term,
        /// Number of the slot that is returned.
        number: u64,
    },
    /// Asks for the running speed test. A new leader sends this to all peers.
    Measures {
        /// Term of the new leader that asks.
        term: Term,
    },
    /// Starts a speed test.
    Run {
        /// Id of the test, for [`SpeedTestRequest::Follow`].
        id: String,
        /// The node or link to measure.
        subject: TestTarget,
        /// Number of bytes to transfer; `None` for the size in the settings.
        size: Option<SpeedTestSize>,
    },
    /// Asks for the progress of a speed test. A peer cancels a test for which it has not received this for some
    /// seconds.
    Follow {
        /// Id of the test whose progress is requested.
        id: String,
    },
    /// Asks for the last speed test results: all of one node, or the newest of each node and link.
    Results {
        /// The node whose results are requested; `None` for all.
        node: Option<NodeId>,
    },
}

impl PeerCall for SpeedTestRequest {
    type Response = SpeedTestResponse;

    fn query(&self) -> serde_json::Result<Query> {
        serde_json::to_vec(self).map(Query::Speed)
    }
}

/// The response to a request about speed tests.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum SpeedTestResponse {
    /// Response to [`SpeedTestRequest::Take`].
    Slot(SlotResponse),
    /// Response to [`SpeedTestRequest::Measures`]: the running speed tests, each with the maximum time that it still
    /// takes, in milliseconds.
    Measures(Vec<(TestTarget, u64)>),
    /// The request was accepted.
    Noted,
    /// The queue of the peer for speed tests is full.
    Full,
    /// The test is waiting or running.
    Goes {
        /// Progress of the requested test.
        progress: SpeedTestProgress,
        /// The peer that measures the same target, if the test waits for its end.
        behind: Option<PeerId>,
    },
    /// The test is over, with this result.
    Over(Box<SpeedTestResult>),
    /// The test failed to run.
    NotDone {
        /// The reason why the test failed to run, as a text for users.
        why: String,
    },
    /// The peer has no speed test with this id.
    Unknown,
    /// Response to [`SpeedTestRequest::Results`].
    Results(Vec<SpeedTestResult>),
}

impl SpeedTestResponse {
    /// Returns the results in the response to [`SpeedTestRequest::Results`], cut to their limits.
    pub(super) fn into_results(self) -> Option<Vec<SpeedTestResult>> {
        let Self::Results(results) = self else { return None };
        Some(results.into_iter().map(SpeedTestResult::truncated).collect())
    }
}
