//! Names of single addresses in problems and alerts. A host name may lead to several servers. If only some of them are
//! down, the alert about nodes that are down has names such as `web at 10.0.0.3:80` in place of the node.

use std::net::SocketAddr;

use evenkeel_core::model::NodeId;

/// Nothing that an alert can name otherwise contains a space.
const SEPARATOR: &str = " at ";

/// Returns the name of one address of a node.
pub fn format_address_name(node: &NodeId, address: SocketAddr) -> String {
    format!("{node}{SEPARATOR}{address}")
}

/// Returns the node and the address in the name of an address; `None` for the name of a node or peer.
pub fn split_address_name(name: &str) -> Option<(&str, &str)> {
    name.split_once(SEPARATOR)
}

/// Returns whether `name` is an address of the node `node`.
pub fn is_address_of(name: &str, node: &str) -> bool {
    split_address_name(name).is_some_and(|(owner, _)| owner == node)
}

/// Returns whether one of these names is `name`, or the node whose address `name` is.
pub fn includes(names: &[String], name: &str) -> bool {
    names
        .iter()
        .any(|included| included == name || is_address_of(name, included))
}
