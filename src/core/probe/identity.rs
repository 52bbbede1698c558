//! The id of a node in the response that its check expects.
//!
//! An address may belong to another server after a restart of a machine. A check whose expected text contains `{node}`
//! notices that: the text in the response has to contain the id of the very node that is checked.

use std::borrow::Cow;

use memchr::memmem::Finder;

use super::error::{ProbeError, sanitize_message};
use crate::model::{Check, NodeId};

/// The text that the response to the health check of a node must contain.
#[derive(Debug, Eq, PartialEq)]
pub(super) struct ExpectedText<'a> {
    /// The text, with the id of the node in place of `{node}`.
    pub(super) text: Cow<'a, [u8]>,
    /// True if the text contains the id of the node.
    names_node: bool,
}

impl<'a> ExpectedText<'a> {
    /// Replaces `{node}` in the expected text of a health check by the id of the node.
    pub(super) fn new(text: &'a [u8], node: &NodeId) -> Self {
        let finder = Finder::new(Check::NODE_PLACEHOLDER);
        let mut filled = Vec::new();
        let mut copied_until = 0;
        for placeholder_start in finder.find_iter(text) {
            filled.extend_from_slice(&text[copied_until..placeholder_start]);
            filled.extend_from_slice(node.as_str().as_bytes());
            copied_until = placeholder_start + Check::NODE_PLACEHOLDER.len();
        }

        let has_placeholder = copied_until > 0;
        if !has_placeholder {
            return Self {
                text: Cow::Borrowed(text),
                names_node: false,
            };
        }

        filled.extend_from_slice(&text[copied_until..]);
        Self {
            text: Cow::Owned(filled),
            names_node: true,
        }
    }

    /// Returns the error for a response without the expected text: [`ProbeError::OtherServer`] if the text contains the
    /// id of the node, and else `otherwise`.
    pub(super) fn other_server_error_or(&self, otherwise: ProbeError) -> ProbeError {
        if self.names_node {
            ProbeError::OtherServer {
                expected: sanitize_message(String::from_utf8_lossy(&self.text)),
            }
        } else {
            otherwise
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_placeholder_is_replaced_with_the_node_id() {
        let node: NodeId = "fr-1".parse().unwrap();
        for (text, filled, names_node) in [
            ("{node}", "fr-1", true),
            ("exit {node}, {node}!", "exit fr-1, fr-1!", true),
            ("{\"status\":\"up\"}", "{\"status\":\"up\"}", false),
            ("", "", false),
        ] {
            let expected = ExpectedText::new(text.as_bytes(), &node);
            assert_eq!(
                (&*expected.text, expected.names_node),
                (filled.as_bytes(), names_node),
                "{text}"
            );
            let error = expected.other_server_error_or(ProbeError::ExpectedMissing { received: 7 });
            assert_eq!(error.is_other_server(), names_node, "{error}");
        }
    }
}
