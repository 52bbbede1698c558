//! Messages by which the peers of a region share the active requests and latest responses of their pools.

use evenkeel_core::model::bounds::PACE_BYTES_MAX;
use evenkeel_core::model::{PaceReport, PoolName};
use serde::{Deserialize, Serialize};

use super::codec::{WireError, decode, encode};
use super::frame::Kind;

/// The maximum length of the body, in bytes. The limit of the link includes the kind of the message.
const BODY_BYTES_MAX: usize = PACE_BYTES_MAX - 2;

/// The reports of one peer on the pools that have changed.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct PaceMessage {
    /// A number that grows from message to message, because they can overtake each other.
    pub number: u64,
    /// The reports, each with the name of its pool.
    pub pools: Vec<(PoolName, PaceReport)>,
}

impl PaceMessage {
    /// Encodes the reports.
    pub fn encode(&self) -> Result<Vec<u8>, WireError> {
        Ok(Kind::Pace.encode_message(&encode::<BODY_BYTES_MAX>(self)?))
    }

    /// Decodes the reports.
    pub fn decode(message: &[u8]) -> Result<Self, WireError> {
        decode::<Self, BODY_BYTES_MAX>(Kind::Pace.expect_body(message)?)
    }
}
