//! Hints about nodes that have just failed. A hint makes other peers check a node at once, and never decides about its
//! health.

use evenkeel_core::model::NodeId;
use evenkeel_core::model::bounds::{HINT_BYTES_MAX, HINT_NODES_MAX};
use serde::{Deserialize, Deserializer, Serialize, de};

use super::codec::{WireError, decode, encode};
use super::frame::Kind;

/// A message about nodes that the sender itself saw failing, at least one and at most [`HINT_NODES_MAX`].
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
pub struct FailureHint(Vec<NodeId>);

impl FailureHint {
    /// Creates a hint about `nodes`; `None` if there are none, or more than a hint may have.
    pub fn new(nodes: Vec<NodeId>) -> Option<Self> {
        (1..=HINT_NODES_MAX).contains(&nodes.len()).then_some(Self(nodes))
    }

    /// Returns the failed nodes, in the sender's order.
    pub fn nodes(&self) -> &[NodeId] {
        &self.0
    }

    /// Encodes the hint about failed nodes.
    pub fn encode(&self) -> Result<Vec<u8>, WireError> {
        Ok(Kind::Hint.encode_message(&encode::<HINT_BYTES_MAX>(self)?))
    }

    /// Decodes a hint about failed nodes.
    pub fn decode(message: &[u8]) -> Result<Self, WireError> {
        decode::<Self, HINT_BYTES_MAX>(Kind::Hint.expect_body(message)?)
    }
}

/// A message about nodes that accept connections but responded to none of the sender's requests. A new connection to
/// them proves nothing, so the peer that gets the message has to send them a request. Peers of the first release ignore
/// this message, and get a [`FailureHint`] about the same nodes in addition.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SilenceHint(FailureHint);

impl SilenceHint {
    /// Creates a hint about nodes that do not respond; `None` if `nodes` is empty, or longer than a hint may be.
    pub fn new(nodes: Vec<NodeId>) -> Option<Self> {
        FailureHint::new(nodes).map(Self)
    }

    /// Returns the nodes that do not respond, in the sender's order.
    pub fn nodes(&self) -> &[NodeId] {
        self.0.nodes()
    }

    /// Encodes the hint about nodes that do not respond.
    pub fn encode(&self) -> Result<Vec<u8>, WireError> {
        Ok(Kind::SilenceHint.encode_message(&encode::<HINT_BYTES_MAX>(&self.0)?))
    }

    /// Decodes a hint about nodes that do not respond.
    pub fn decode(message: &[u8]) -> Result<Self, WireError> {
        decode::<FailureHint, HINT_BYTES_MAX>(Kind::SilenceHint.expect_body(message)?).map(Self)
    }
}

impl<'de> Deserialize<'de> for FailureHint {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let nodes = Vec::deserialize(deserializer)?;
        Self::new(nodes).ok_or_else(|| de::Error::custom(format_args!("a hint names 1 to {HINT_NODES_MAX} nodes")))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn nodes(count: usize) -> Vec<NodeId> {
        (0..count).map(|at| format!("{at:0>63}").parse().unwrap()).collect()
    }

    #[test]
    fn hints_survive_a_round_trip() {
        for count in [1, HINT_NODES_MAX] {
            let hint = FailureHint::new(nodes(count)).unwrap();
            assert_eq!(FailureHint::decode(&hint.encode().unwrap()), Ok(hint));
            let silence = SilenceHint::new(nodes(count)).unwrap();
            assert_eq!(SilenceHint::decode(&silence.encode().unwrap()), Ok(silence.clone()));
            assert!(
                FailureHint::decode(&silence.encode().unwrap()).is_err(),
                "failure hints and silence hints are different messages"
            );
        }
    }

    #[test]
    fn a_hint_has_1_to_128_nodes() {
        assert_eq!(FailureHint::new(nodes(0)), None);
        assert_eq!(FailureHint::new(nodes(HINT_NODES_MAX + 1)), None);
        assert!(FailureHint::decode(&Kind::Hint.encode_message(&[0])).is_err());
        let many = encode::<HINT_BYTES_MAX>(&nodes(HINT_NODES_MAX + 1)).unwrap();
        let error = FailureHint::decode(&Kind::Hint.encode_message(&many))
            .unwrap_err()
            .to_string();
        assert!(error.contains("1 to 128 nodes"), "{error}");
    }

    proptest! {
        #[test]
        fn decoding_any_bytes_does_not_panic(bytes: Vec<u8>) {
            if let Ok(hint) = FailureHint::decode(&Kind::Hint.encode_message(&bytes)) {
                prop_assert!((1..=HINT_NODES_MAX).contains(&hint.nodes().len()));
            }
        }
    }
}
