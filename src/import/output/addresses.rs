//! The addresses of listeners and nodes.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use evenkeel_core::model::NodeAddress;

use super::table::TomlTable;

/// The senders from which PROXY headers are accepted if the original accepts them from anyone.
pub(crate) const PRIVATE_RANGES: [&str; 6] = [
    "127.0.0.0/8",
    "10.0.0.0/8",
    "172.16.0.0/12",
    "192.168.0.0/16",
    "::1",
    "fc00::/7",
];

pub(crate) const PRIVATE_RANGES_MESSAGE: &str = "PROXY headers are accepted from trusted_proxies, which has all private \
    ranges. Narrow it to your balancer: every client in it can claim another address, also with X-Forwarded-For.";

/// Parses an address such as `*:80`, `:80`, `:::80`, `[::]:80` or `localhost:80`.
pub(crate) fn parse_listen_address(text: &str) -> Option<SocketAddr> {
    let (host, port) = text.rsplit_once(':')?;
    let address: IpAddr = match host.trim_matches(['[', ']']) {
        "" | "*" => [0, 0, 0, 0].into(),
        "localhost" => [127, 0, 0, 1].into(),
        other => other.parse().ok()?,
    };
    Some(SocketAddr::new(address, port.parse().ok().filter(|port| *port > 0)?))
}

/// Returns the address of a node as a pool has it; `None` if it is not valid.
pub(crate) fn node_address(text: &str, default_port: Option<u16>, has_tls: bool) -> Option<String> {
    if text.starts_with("unix:") {
        return (!has_tls && NodeAddress::from_text_without_port(text).is_some()).then(|| text.to_owned());
    }

    let has_port = text.rsplit_once(':').is_some_and(|(_, port)| !port.contains(']'));
    let address = if has_port {
        text.to_owned()
    } else {
        format!("{text}:{}", default_port?)
    };
    let address = if has_tls { format!("https://{address}") } else { address };
    address.parse::<NodeAddress>().is_ok().then_some(address)
}

/// Returns true if Evenkeel corrects the `Location` of this node by default.
pub(crate) fn is_loopback_node(node: &TomlTable) -> bool {
    loopback_address(node).is_some()
}

/// Returns the address of a node, if that is on loopback.
pub(super) fn loopback_address(node: &TomlTable) -> Option<SocketAddr> {
    let text = node.text("address")?.trim_start_matches("https://");
    parse_listen_address(text).filter(|address| address.ip().is_loopback())
}

/// Returns the one address that takes the connections of two on the same port; `None` if they need a listener each.
pub(crate) fn joined_address(one: SocketAddr, other: SocketAddr) -> Option<SocketAddr> {
    let are_wildcards = one.ip().is_unspecified() && other.ip().is_unspecified();
    if one == other {
        Some(one)
    } else if are_wildcards && one.port() == other.port() {
        // It includes IPv4.
        Some(SocketAddr::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), one.port()))
    } else {
        None
    }
}

/// Returns true if a listener at `wildcard` keeps one from listening at `address`.
pub(crate) fn is_hidden_by(address: SocketAddr, wildcard: SocketAddr) -> bool {
    let has_family = wildcard.is_ipv6() || address.is_ipv4();
    wildcard.ip().is_unspecified() && !address.ip().is_unspecified() && wildcard.port() == address.port() && has_family
}

/// Returns true if sites fit the listener, because it is one of those that the package has.
pub(crate) fn is_standard_listener(address: SocketAddr, has_tls: bool) -> bool {
    address.ip().is_unspecified() && address.port() == if has_tls { 443 } else { 80 }
}
