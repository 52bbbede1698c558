//! The origin of a request: its sender and, if trusted proxies forwarded it, the client behind them.

use std::net::{IpAddr, SocketAddr};

use evenkeel_core::model::{Cidr, Scheme};

use super::fields::{Fields, KnownField};
use crate::access_log::TlsVersionName;

/// The sender of the requests on one connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestOrigin {
    pub(crate) client: SocketAddr,
    /// True if the sender is a trusted proxy, whose information about the client is used.
    pub(crate) trusted: bool,
    /// True if the connection uses TLS.
    pub(crate) over_tls: bool,
    /// True if the client uses TLS, with this peer or with a proxy that reports a server name in its PROXY header.
    pub(crate) has_server_name: bool,
    /// Version of TLS, if it is known.
    pub(crate) tls: Option<TlsVersionName>,
}

impl RequestOrigin {
    pub(crate) fn new(client: SocketAddr, over_tls: bool, proxies: &[Cidr]) -> Self {
        let client = SocketAddr::new(client.ip().to_canonical(), client.port());
        Self {
            client,
            trusted: is_trusted_proxy(client.ip(), proxies),
            over_tls,
            has_server_name: over_tls,
            tls: None,
        }
    }

    /// Returns the scheme of this connection.
    pub(crate) fn scheme(self) -> Scheme {
        if self.over_tls { Scheme::Https } else { Scheme::Http }
    }

    /// Returns the address of the client that sent a request, and the scheme that it uses. Behind trusted proxies, this
    /// is the last address in their chain that is not a trusted proxy. The addresses before it are not trusted.
    /// `Forwarded` is only used without `X-Forwarded-For`, because a proxy that sets only `X-Forwarded-For` passes on a
    /// `Forwarded` that the client has forged.
    pub(crate) fn find_client(self, fields: &Fields, proxies: &[Cidr]) -> (IpAddr, Scheme) {
        let mut client = self.client.ip();
        if !self.trusted {
            return (client, self.scheme());
        }

        let has_x_forwarded_for = fields.values(KnownField::XForwardedFor).next().is_some();
        let chain = if has_x_forwarded_for {
            KnownField::XForwardedFor
        } else {
            KnownField::Forwarded
        };
        let mut links_followed = 0;
        for link in links_from_end(fields, chain) {
            let address = if has_x_forwarded_for {
                link
            } else {
                forwarded_parameter(link, b"for=").unwrap_or_default()
            };
            // The chain cannot be followed beyond a hidden address (`unknown`, `_hidden`).
            let Some(ip) = parse_ip(address) else { break };
            client = ip;
            links_followed += 1;
            if !is_trusted_proxy(ip, proxies) {
                break;
            }
        }

        let scheme = reported_scheme(fields, has_x_forwarded_for, links_followed).and_then(parse_scheme);
        (client, scheme.unwrap_or(self.scheme()))
    }
}

/// Returns the scheme that proxies report for the client whose address is `links_followed` from the end of the chain.
fn reported_scheme(fields: &Fields, has_x_forwarded_for: bool, links_followed: usize) -> Option<&[u8]> {
    // The client's scheme is as far from the end of its list as the client's address. Most proxies send only one
    // scheme, so the first entry counts if the list is shorter.
    let position_from_end = links_followed.max(1);
    let link_of_client = |field| links_from_end(fields, field).take(position_from_end).last();

    if let Some(scheme) = link_of_client(KnownField::XForwardedProto) {
        return Some(scheme);
    }
    if has_x_forwarded_for {
        // The client may have forged `Forwarded`.
        return None;
    }
    forwarded_parameter(link_of_client(KnownField::Forwarded)?, b"proto=")
}

/// Returns the elements that proxies have added to a field, beginning with the last proxy.
fn links_from_end(fields: &Fields, known: KnownField) -> impl Iterator<Item = &[u8]> {
    let links = fields
        .values(known)
        .rev()
        .flat_map(|value| value.rsplit(|&byte| byte == b','));
    links.map(<[u8]>::trim_ascii).filter(|link| !link.is_empty())
}

fn is_trusted_proxy(ip: IpAddr, proxies: &[Cidr]) -> bool {
    proxies.iter().any(|range| range.contains(ip))
}

/// Returns the value of a parameter in an element of `Forwarded` (RFC 7239 section 4), such as `for=`.
fn forwarded_parameter<'a>(element: &'a [u8], parameter: &[u8]) -> Option<&'a [u8]> {
    let value = element.split(|&byte| byte == b';').find_map(|pair| {
        let (name, value) = pair.trim_ascii().split_at_checked(parameter.len())?;
        name.eq_ignore_ascii_case(parameter).then_some(value)
    })?;
    let quoted = value.strip_prefix(b"\"").and_then(|value| value.strip_suffix(b"\""));
    Some(quoted.unwrap_or(value))
}

/// Parses the scheme that a proxy reports. Traefik reports `ws` and `wss` for WebSockets.
fn parse_scheme(text: &[u8]) -> Option<Scheme> {
    const NAMES: [(&[u8], Scheme); 4] = [
        (b"https", Scheme::Https),
        (b"http", Scheme::Http),
        (b"wss", Scheme::Https),
        (b"ws", Scheme::Http),
    ];
    NAMES
        .iter()
        .find(|(name, _)| text.eq_ignore_ascii_case(name))
        .map(|(_, scheme)| *scheme)
}

/// Parses an address with or without a port: `192.0.2.1`, `192.0.2.1:80`, `2001:db8::1`, `[2001:db8::1]:80`.
fn parse_ip(text: &[u8]) -> Option<IpAddr> {
    let text = std::str::from_utf8(text).ok()?;
    let bare = text
        .strip_prefix('[')
        .and_then(|text| text.strip_suffix(']'))
        .unwrap_or(text);
    let with_port = || text.parse::<SocketAddr>().ok().map(|address| address.ip());
    bare.parse().ok().or_else(with_port).map(|ip: IpAddr| ip.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The address of the sender, the headers, and the expected address or scheme of the client.
    type Row = (&'static str, &'static [(&'static str, &'static str)], &'static str);

    /// Returns the address and the scheme of the client of a request from this sender.
    fn find_client(sender: &str, over_tls: bool, headers: &[(&str, &str)]) -> (IpAddr, &'static str) {
        let proxies = ["10.0.0.0/8".parse().unwrap(), "2001:db8::/32".parse().unwrap()];
        let mut fields = Fields::default();
        headers
            .iter()
            .for_each(|(name, value)| fields.push(name.as_bytes(), value.as_bytes()));
        let origin = RequestOrigin::new(SocketAddr::new(sender.parse().unwrap(), 5_000), over_tls, &proxies);
        let (client, scheme) = origin.find_client(&fields, &proxies);
        (client, scheme.as_str())
    }

    #[test]
    fn only_trusted_proxies_can_set_the_client_address() {
        let rows: &[Row] = &[
            ("203.0.113.1", &[("X-Forwarded-For", "198.51.100.7")], "203.0.113.1"),
            ("10.0.0.1", &[], "10.0.0.1"),
            ("10.0.0.1", &[("X-Forwarded-For", "")], "10.0.0.1"),
            ("10.0.0.1", &[("X-Forwarded-For", "198.51.100.7")], "198.51.100.7"),
            (
                "::ffff:10.0.0.1",
                &[("X-Forwarded-For", "::ffff:198.51.100.7")],
                "198.51.100.7",
            ),
            (
                "10.0.0.1",
                &[("X-Forwarded-For", "9.9.9.9, 198.51.100.7, 10.0.0.2")],
                "198.51.100.7",
            ),
            (
                "10.0.0.1",
                &[("X-Forwarded-For", "198.51.100.7"), ("X-Forwarded-For", "10.0.0.2,,")],
                "198.51.100.7",
            ),
            ("10.0.0.1", &[("X-Forwarded-For", "10.0.0.3, 10.0.0.2")], "10.0.0.3"),
            (
                "10.0.0.1",
                &[("X-Forwarded-For", "198.51.100.7, unknown, 10.0.0.2")],
                "10.0.0.2",
            ),
            ("10.0.0.1", &[("X-Forwarded-For", "198.51.100.7:4711")], "198.51.100.7"),
            ("10.0.0.1", &[("X-Forwarded-For", "[2001:db9::1]:80")], "2001:db9::1"),
            ("10.0.0.1", &[("X-Forwarded-For", "[2001:db9::1]")], "2001:db9::1"),
            (
                "10.0.0.1",
                &[("Forwarded", "for=9.9.9.9"), ("X-Forwarded-For", "198.51.100.7")],
                "198.51.100.7",
            ),
            (
                "10.0.0.1",
                &[(
                    "Forwarded",
                    "for=9.9.9.9, proto=http;For=\"198.51.100.7:1\";by=10.0.0.1",
                )],
                "198.51.100.7",
            ),
            (
                "10.0.0.1",
                &[("Forwarded", "for=\"[2001:db9::1]:4711\", for=\"[2001:db8::1]\"")],
                "2001:db9::1",
            ),
            (
                "10.0.0.1",
                &[("Forwarded", "for=198.51.100.7, for=_hidden")],
                "10.0.0.1",
            ),
            ("10.0.0.1", &[("Forwarded", "by=198.51.100.7")], "10.0.0.1"),
        ];
        for (sender, headers, client) in rows {
            let (found, _) = find_client(sender, false, headers);
            assert_eq!(found, client.parse::<IpAddr>().unwrap(), "{sender} {headers:?}");
        }
    }

    #[test]
    fn only_trusted_proxies_can_set_the_scheme() {
        const CHAIN: (&str, &str) = ("X-Forwarded-For", "9.9.9.9, 198.51.100.7, 10.0.0.2");
        let rows: &[Row] = &[
            (
                "203.0.113.1",
                &[("X-Forwarded-Proto", "https"), ("Forwarded", "proto=https")],
                "http",
            ),
            ("10.0.0.1", &[], "http"),
            ("10.0.0.1", &[("X-Forwarded-Proto", "https")], "https"),
            ("10.0.0.1", &[("X-Forwarded-Proto", "WSS")], "https"),
            ("10.0.0.1", &[("X-Forwarded-Proto", "")], "http"),
            ("10.0.0.1", &[CHAIN, ("X-Forwarded-Proto", "https")], "https"),
            ("10.0.0.1", &[CHAIN, ("X-Forwarded-Proto", "https, http")], "https"),
            (
                "10.0.0.1",
                &[CHAIN, ("X-Forwarded-Proto", "https, http, https")],
                "http",
            ),
            (
                "10.0.0.1",
                &[("Forwarded", "for=198.51.100.7;Proto=\"https\", for=10.0.0.2;proto=http")],
                "https",
            ),
            (
                "10.0.0.1",
                &[("Forwarded", "for=9.9.9.9;proto=https, for=198.51.100.7;proto=http")],
                "http",
            ),
            ("10.0.0.1", &[("Forwarded", "for=_hidden;proto=https")], "https"),
            (
                "10.0.0.1",
                &[("Forwarded", "proto=https"), ("X-Forwarded-Proto", "http")],
                "http",
            ),
            (
                "10.0.0.1",
                &[("Forwarded", "proto=https"), ("X-Forwarded-For", "198.51.100.7")],
                "http",
            ),
        ];
        for (sender, headers, scheme) in rows {
            assert_eq!(find_client(sender, false, headers).1, *scheme, "{sender} {headers:?}");
        }
        for (sender, scheme) in [("203.0.113.1", "https"), ("10.0.0.1", "http")] {
            assert_eq!(
                find_client(sender, true, &[("X-Forwarded-Proto", "http")]).1,
                scheme,
                "{sender} over TLS"
            );
        }
    }
}
