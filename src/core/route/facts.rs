//! The properties of a request that routes check.

use std::net::IpAddr;

use jiff::Timestamp;

use super::glob::matches_pattern;
use crate::model::{ClientPattern, DomainPattern, ListName, ListenerName, NodeAddress, RegionName, Scheme};

/// Properties of a request, or of a connection that is not HTTP, as routes see them.
pub trait RequestFacts {
    /// Returns the listener at which it arrived.
    fn listener(&self) -> &ListenerName;
    /// Returns the scheme, which says whether it arrived over TLS.
    fn scheme(&self) -> Scheme;
    /// Returns the protocol of a listener with TLS that has not decrypted the connection; `None` in all other cases.
    fn undecrypted(&self) -> Option<Undecrypted> {
        None
    }
    /// Returns the name that a TLS client requests; `None` if there is none.
    fn server_name(&self) -> Option<&[u8]> {
        None
    }
    /// Returns the address of the client.
    fn client(&self) -> IpAddr;
    /// Returns whether the client is in the list with this name.
    fn is_listed(&self, _list: &ListName) -> bool {
        false
    }
    /// Returns what the client of a proxy listener asks for; `None` at other listeners.
    fn destination(&self) -> Option<&Destination> {
        None
    }
    /// Returns whether the host of the destination is in the list with this name.
    fn is_destination_listed(&self, _list: &ListName) -> bool {
        false
    }
    /// Returns whether the claim with this name in a verified token has a value for which `is_it` returns true.
    fn has_claim(&self, _name: &str, _is_it: &mut dyn FnMut(&[u8]) -> bool) -> bool {
        false
    }
    /// Returns the region of the client; `None` if it is unknown.
    fn region(&self) -> Option<&RegionName>;
    /// Returns the current wall-clock time.
    fn now(&self) -> Timestamp;
    /// Returns the head of the HTTP request; `None` if the connection is not HTTP.
    fn head(&self) -> Option<RequestTarget<'_>>;
    /// Returns whether a header field with this name, in lower case, has a value for which `is_it` returns true.
    fn has_field(&self, name: &str, is_it: &mut dyn FnMut(&[u8]) -> bool) -> bool;
    /// Returns the first value of the header field with this name that a node would get.
    fn field_value(&self, _name: &str) -> Option<&[u8]> {
        None
    }
    /// Returns the port to which the client has connected.
    fn port(&self) -> u16 {
        0
    }
    /// Returns the random number that identifies the request.
    fn request_id(&self) -> u128 {
        0
    }
    /// Returns the verified certificate of the client, as DER.
    fn client_certificate(&self) -> Option<&[u8]> {
        None
    }
    /// Returns the request as the client has written it, if this is the same with another spelling of its path.
    fn as_written(&self) -> Option<&dyn RequestFacts> {
        None
    }
    /// Returns the result of all conditions on a share or a time, if this is no real request.
    fn assumed_chance(&self) -> Option<bool> {
        None
    }
}

/// A request with another path, for the conditions of routes.
pub(super) struct AtPath<'a> {
    facts: &'a dyn RequestFacts,
    path: &'a [u8],
    is_respelled: bool,
}

impl<'a> AtPath<'a> {
    pub(super) fn new(facts: &'a dyn RequestFacts, path: &'a [u8]) -> Self {
        Self {
            facts,
            path,
            is_respelled: false,
        }
    }

    /// Creates a request for which `not` still compares the path of `facts`.
    pub(super) fn respelled(facts: &'a dyn RequestFacts, path: &'a [u8]) -> Self {
        Self {
            is_respelled: true,
            ..Self::new(facts, path)
        }
    }
}

impl RequestFacts for AtPath<'_> {
    fn head(&self) -> Option<RequestTarget<'_>> {
        let path = self.path;
        self.facts.head().map(|head| RequestTarget { path, ..head })
    }

    fn as_written(&self) -> Option<&dyn RequestFacts> {
        self.is_respelled.then_some(self.facts)
    }

    fn listener(&self) -> &ListenerName {
        self.facts.listener()
    }

    fn scheme(&self) -> Scheme {
        self.facts.scheme()
    }

    fn server_name(&self) -> Option<&[u8]> {
        self.facts.server_name()
    }

    fn client(&self) -> IpAddr {
        self.facts.client()
    }

    fn is_listed(&self, list: &ListName) -> bool {
        self.facts.is_listed(list)
    }

    fn has_claim(&self, name: &str, is_it: &mut dyn FnMut(&[u8]) -> bool) -> bool {
        self.facts.has_claim(name, is_it)
    }

    fn region(&self) -> Option<&RegionName> {
        self.facts.region()
    }

    fn now(&self) -> Timestamp {
        self.facts.now()
    }

    fn has_field(&self, name: &str, is_it: &mut dyn FnMut(&[u8]) -> bool) -> bool {
        self.facts.has_field(name, is_it)
    }

    fn assumed_chance(&self) -> Option<bool> {
        self.facts.assumed_chance()
    }
}

/// Returns whether one of the patterns matches the client of a request.
pub(super) fn has_client<F: RequestFacts + ?Sized>(patterns: &[ClientPattern], facts: &F) -> bool {
    let client = facts.client();
    patterns.iter().any(|pattern| match pattern {
        ClientPattern::Range(range) => range.contains(client),
        ClientPattern::List(name) => facts.is_listed(name),
    })
}

/// The host that the client of a proxy listener wants to reach, and the region from which.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Destination {
    /// The host, without a final dot, and the port.
    pub address: NodeAddress,
    /// The region of the exit, if the client names one.
    pub exit_region: Option<RegionName>,
}

/// Returns whether one of the patterns matches the destination of a connection.
pub(super) fn has_domain<F: RequestFacts + ?Sized>(patterns: &[DomainPattern], facts: &F) -> bool {
    let Some(host) = facts.destination().map(|to| to.address.host.to_string()) else {
        return false;
    };
    patterns.iter().any(|pattern| match pattern {
        DomainPattern::Name(name) => matches_pattern(name.as_str().as_bytes(), host.as_bytes(), true),
        DomainPattern::List(name) => facts.is_destination_listed(name),
    })
}

/// The kind of listener that has a TLS connection which it has not decrypted.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Undecrypted {
    /// An HTTPS listener, to which also the routes apply that name no listener.
    Https,
    /// A `tcp` listener with TLS.
    Tcp,
}

/// The parts of an HTTP request's head that routes check, without the header fields.
#[derive(Clone, Copy, Debug)]
pub struct RequestTarget<'a> {
    /// Request method.
    pub method: &'a [u8],
    /// Host and port, as they were sent.
    pub authority: &'a [u8],
    /// Path and query, as they were sent.
    pub target: &'a [u8],
    /// Normalized path: see [`super::path::normalize`].
    pub path: &'a [u8],
}

impl<'a> RequestTarget<'a> {
    /// Returns the host without the port (RFC 3986 section 3.2).
    pub fn host(&self) -> &'a [u8] {
        host_of(self.authority)
    }

    /// Returns the query as it was sent; empty if there is none.
    pub fn query(&self) -> &'a [u8] {
        memchr::memchr(b'?', self.target).map_or(&[], |question| &self.target[question + 1..])
    }
}

/// Returns the host of `host[:port]`, without the port (RFC 3986 section 3.2).
pub fn host_of(authority: &[u8]) -> &[u8] {
    // An IPv6 address contains colons and is written in brackets.
    let from = if authority.first() == Some(&b'[') {
        memchr::memchr(b']', authority).unwrap_or(0)
    } else {
        0
    };
    let host = memchr::memchr(b':', &authority[from..]).map_or(authority, |colon| &authority[..from + colon]);
    // A final dot marks an absolute name, which is the same host.
    host.strip_suffix(b".").unwrap_or(host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_host_is_the_authority_without_the_port() {
        for (authority, host) in [
            ("shop.example", "shop.example"),
            ("shop.example:8080", "shop.example"),
            ("shop.example.:80", "shop.example"),
            ("[::1]:80", "[::1]"),
            ("[::1]", "[::1]"),
            ("", ""),
        ] {
            assert_eq!(host_of(authority.as_bytes()), host.as_bytes());
        }
    }
}
