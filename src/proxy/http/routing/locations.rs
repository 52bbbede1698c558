//! Corrects `Location` headers that name the address of a node, which clients cannot reach.

use evenkeel_core::model::{Host, NodeAddress, Scheme};
use evenkeel_core::route::rewrites::{AppliedRewrites, resolve_dot_segments};

use super::RoutingResult;
use crate::http::message::{RequestHead, ResponseHead};

impl RoutingResult {
    /// Gives a `Location` with the address of `node` the scheme, the host and the path that the client knows.
    pub(crate) fn map_location(
        &self,
        request: &RequestHead,
        scheme: Scheme,
        node: &NodeAddress,
        response: &mut ResponseHead,
    ) {
        let route_setting = self.last_setting(|then| then.map_location);
        if !route_setting.unwrap_or(is_loopback(&node.host)) || request.authority.is_empty() {
            return;
        }
        let Some((origin, target)) = response.fields.first_value(b"location").and_then(split_url) else {
            return;
        };
        // A client that has itself named that address may be able to reach it.
        let is_known_to_client = origin.authority().as_bytes().eq_ignore_ascii_case(&request.authority);
        if is_known_to_client || !is_address_of(node, &origin) {
            return;
        }

        let rewrites = AppliedRewrites::new(&self.decision, resolve_dot_segments(&request.target));
        let target = rewrites.undo_in_url(target);
        let location = [scheme.as_str().as_bytes(), b"://", &request.authority, &target].concat();
        response.fields.drop_field(b"location");
        response.fields.push(b"Location", &location);
    }
}

/// Splits an absolute URL into its scheme, host and port, and the rest.
fn split_url(url: &[u8]) -> Option<(NodeAddress, &[u8])> {
    let host_start = memchr::memmem::find(url, b"://")? + 3;
    let host_length = memchr::memchr3(b'/', b'?', b'#', &url[host_start..]);
    let (origin, rest) = url.split_at(host_length.map_or(url.len(), |length| host_start + length));
    Some((std::str::from_utf8(origin).ok()?.parse().ok()?, rest))
}

fn is_address_of(node: &NodeAddress, origin: &NodeAddress) -> bool {
    if node.host.socket_path().is_some() {
        return origin.authority() == node.authority();
    }

    let is_same_host = node.host == origin.host || (is_loopback(&node.host) && is_loopback(&origin.host));
    is_same_host && node.port == origin.port
}

fn is_loopback(host: &Host) -> bool {
    match host {
        Host::Ip(address) => address.is_loopback(),
        Host::Name(name) => &**name == "localhost",
    }
}
