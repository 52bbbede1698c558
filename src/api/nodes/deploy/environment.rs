//! The variables that the command of a deployment gets.
//!
//! Their values come from the catalog, whose authors need not have the rights of the user who deploys. Scripts pass
//! them to shells and to `ssh`, so each value has to be one plain word.

use evenkeel_core::model::{Host, NodeAddress};

use crate::api::client::CliError;
use crate::api::nodes::NodeResponse;

/// Returns the environment of the command for a node, or an error if a value is not safe.
pub(super) fn variables(node: &NodeResponse) -> Result<[(&'static str, String); 5], CliError> {
    let (host, port) = match node.address.as_str().parse() {
        // Formatting the `Host` would put an IPv6 address in brackets.
        Ok(NodeAddress {
            host: Host::Ip(ip),
            port,
            ..
        }) => (ip.to_string(), port),
        Ok(NodeAddress { host, port, .. }) => (host.to_string(), port),
        Err(_) => (node.address.to_string(), 0),
    };
    let variables = [
        ("EVENKEEL_NODE", node.id.to_string()),
        ("EVENKEEL_HOST", host),
        ("EVENKEEL_PORT", port.to_string()),
        ("EVENKEEL_NODE_REGION", node.region.to_string()),
        ("EVENKEEL_POOL", node.pool.to_string()),
    ];

    if let Some((name, value)) = variables.iter().find(|(_, value)| !is_plain_word(value)) {
        return Err(CliError::new(
            format_args!(
                "Cannot deploy node {}: {name} would be {value:?}, which a command may misread",
                node.id
            ),
            "Use only letters, digits and . _ - : / in it, and no dash at its start. Or name the other nodes with \
             --node.",
        ));
    }

    Ok(variables)
}

fn is_plain_word(value: &str) -> bool {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "._-:/".contains(character);
    !value.is_empty() && !value.starts_with('-') && value.chars().all(is_plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_words_reach_a_command() {
        for value in ["10.0.1.7", "fd00::7", "app-2.internal", "unix:/run/my_app.sock"] {
            assert!(is_plain_word(value), "{value}");
        }
        for value in [
            "",
            "-v",
            "unix:/a b",
            "unix:/a;b",
            "unix:/$a",
            "unix:/*",
            "unix:/a@b",
            "unix:/'",
            "a\u{a0}b",
        ] {
            assert!(!is_plain_word(value), "{value}");
        }
    }
}
