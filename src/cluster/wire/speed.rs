//! Messages that measure the network speed between two peers.

use evenkeel_core::model::bounds::SPEED_BYTES_MAX;
use serde::{Deserialize, Serialize};

use super::codec::{WireError, decode, encode};
use super::frame::Kind;

/// The maximum length of a speed test message's body, in bytes. The limit of the link includes the kind of the message.
const BODY_BYTES_MAX: usize = SPEED_BYTES_MAX - 2;

/// A message of a speed test between two peers.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum SpeedMessage {
    /// A part of the test data. The peer that gets it drops the data and confirms the part.
    Part {
        /// Id of the speed test that the part belongs to.
        test: u64,
        /// Number of the part, with which it is confirmed.
        number: u32,
        /// The test data.
        filler: Vec<u8>,
    },
    /// Confirms a part of the test data.
    Heard {
        /// Id of the speed test that the part belongs to.
        test: u64,
        /// Number of the part that is confirmed.
        number: u32,
    },
}

impl SpeedMessage {
    /// Encodes the speed test message.
    pub fn encode(&self) -> Result<Vec<u8>, WireError> {
        Ok(Kind::Speed.encode_message(&encode::<BODY_BYTES_MAX>(self)?))
    }

    /// Decodes a speed test message.
    pub fn decode(message: &[u8]) -> Result<Self, WireError> {
        decode::<Self, BODY_BYTES_MAX>(Kind::Speed.expect_body(message)?)
    }
}

#[cfg(any(test, fuzzing))]
pub(super) mod samples {
    use super::*;

    pub(crate) fn messages() -> Vec<SpeedMessage> {
        vec![
            SpeedMessage::Part {
                test: 7,
                number: 1,
                filler: vec![7; 100],
            },
            SpeedMessage::Heard { test: 7, number: 1 },
        ]
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_encoding_is_the_same_in_all_versions() {
        for message in samples::messages() {
            assert_eq!(SpeedMessage::decode(&message.encode().unwrap()), Ok(message));
        }
        assert_eq!(
            SpeedMessage::Heard { test: 7, number: 1 }.encode().unwrap(),
            [0, 7, 1, 7, 1]
        );
        let part = SpeedMessage::Part {
            test: 7,
            number: 1,
            filler: vec![9],
        };
        assert_eq!(part.encode().unwrap(), [0, 7, 0, 7, 1, 1, 9]);
    }

    proptest! {
        #[test]
        fn decoding_any_bytes_does_not_panic(bytes: Vec<u8>) {
            if let Ok(message) = SpeedMessage::decode(&Kind::Speed.encode_message(&bytes)) {
                prop_assert_eq!(SpeedMessage::decode(&message.encode().unwrap()), Ok(message));
            }
        }
    }
}
