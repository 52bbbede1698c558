//! The protocol of a listener, and the keys that each protocol has.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use evenkeel_core::model::bounds::{H2_STREAMS_MAX, LOGIN_NAMES_MAX};
use evenkeel_core::model::{Cidr, FieldName, ListenerRole, SecurityHeaders, TextPattern};
use evenkeel_core::settings::{
    BYTES, Bool, Choice, Field, OneOf, OneOrMore, SectionReader, SettingType, Text, ValueError, defaults, duration,
    inline, integer, is_one_of, optional_table, quote, section,
};

use super::certificate_guard::CertificateGuard;
use super::folder::StaticFolder;
use crate::{Compression, ErrorPages};

/// The protocol of a listener.
#[derive(Clone, Debug, PartialEq)]
pub enum Protocol {
    /// HTTP/1.1, and HTTP/2 if it is enabled.
    Http(HttpSettings),
    /// Raw TCP.
    Tcp(TcpSettings),
    /// A forward proxy: HTTP CONNECT, plain proxy requests and SOCKS5.
    Proxy(ForwardProxySettings),
}

section! {
    /// The key `protocol` of a listener, and the keys of each protocol.
    struct ProtocolKeys {
        /// `http` for HTTP requests, `tcp` for other protocols, whose data is forwarded as it is. `proxy` is an HTTP
        /// and SOCKS5 proxy, whose nodes are exits: see docs/manual/vpn-exits.md.
        protocol: &'static str = OneOf(&["http", "tcp", "proxy"]).default("http"),
        http: HttpSettings =
            inline(HttpSettings::read).only_with("protocol = \"http\"", is_one_of(protocol, &["http"])),
        tcp: TcpSettings = inline(TcpSettings::read)
            .only_with("protocol = \"tcp\" or \"proxy\"", is_one_of(protocol, &["tcp", "proxy"])),
        proxy: ForwardProxySettings = inline(|s| ForwardProxySettings::read(s, tcp.as_ref()))
            .only_with("protocol = \"proxy\"", is_one_of(protocol, &["proxy"])),
    }
}

impl Protocol {
    pub(super) fn read(s: &mut SectionReader<'_>) -> Option<Self> {
        let ProtocolKeys {
            protocol,
            http,
            tcp,
            proxy,
        } = ProtocolKeys::read(s)?;
        match protocol {
            "http" => Some(Self::Http(http)),
            "tcp" => Some(Self::Tcp(tcp)),
            _ if tcp.role.is_some() => s.reject("role", "a proxy has no PostgreSQL role", "remove it"),
            _ => Some(Self::Proxy(proxy)),
        }
    }

    /// Returns the protocols that a listener offers in the TLS handshake (ALPN).
    pub(super) fn alpn_names(&self) -> &'static [&'static str] {
        match self {
            Self::Http(http) if http.http2 => &["h2", "http/1.1", "http/1.0"],
            Self::Http(_) => &["http/1.1", "http/1.0"],
            Self::Tcp(_) | Self::Proxy(_) => &[],
        }
    }
}

const REGION_HEADER: Text<FieldName> = Text::parsed("a header name, \"x-client-region\"");
const ROLE: Choice<ListenerRole> = Choice::new(&[("writer", ListenerRole::Writer), ("reader", ListenerRole::Reader)]);

const HEALTH_PATH: Text<Arc<str>> = Text::new(
    "a path, \"/health\"",
    |text| {
        let is_path = text.starts_with('/')
            && text.len() <= 1_024
            && text.chars().all(|c| c.is_ascii_graphic() && !matches!(c, '?' | '#'));
        if is_path {
            Ok(Arc::from(text))
        } else {
            Err(ValueError::new("it is not a path, or it has a query"))
        }
    },
    quote,
);

section! {
    /// Settings of an HTTP listener.
    #[derive(Clone, Debug, PartialEq)]
    pub struct HttpSettings {
        /// Header in which `trusted_proxies` send the region of the client. Its value is the name of a region.
        region_header: Option<FieldName> = REGION_HEADER.optional("none"),
        /// Lets clients use HTTP/2: over TLS by ALPN, without TLS by prior knowledge. For nodes, see `http2` of the
        /// pool.
        http2: bool = Bool.default(true),
        /// Maximum number of concurrent requests on one HTTP/2 connection. Further ones wait at the client, so raise it
        /// for gRPC clients with many open streams. Each request may hold 256 KiB of its body, and
        /// [more on a long line](limits.md#listeners).
        http2_max_streams: u32 = integer(1, 10_000).default_value(H2_STREAMS_MAX),
        /// Gives requests to nodes a `Via` header (RFC 9110 section 7.6.3), which ends loops of load balancers. nginx
        /// as a node does not compress responses to requests with this header, unless its `gzip_proxied` allows it.
        via: bool = Bool.default(true),
        /// Time that a client may take to send all headers of a request.
        head_timeout: Duration = duration("10ms", "1h").default("10s"),
        /// Time for which an idle client connection is kept open for the next request. Load balancers in front of the
        /// peer should close them sooner.
        keep_alive_timeout: Duration = duration("10ms", "24h").default("75s"),
        /// Time for which the transfer of a request or response body may stall.
        stream_idle_timeout: Duration = duration("10ms", "24h").default("5m"),
        /// Minimum speed of request bodies in bytes per second, once `body_rate_grace` is over. 0 allows any speed. If
        /// this key is not set, slower clients are disconnected only near capacity: at 80 % of `max_connections` of the
        /// listener or the peer, or while requests wait for a node. While requests wait, a client that reads a response
        /// more slowly loses it too: after `body_rate_grace` if it holds an HTTP/2 stream back, otherwise after six
        /// times as long.
        body_rate_min: u64 = BYTES.default(1_000),
        /// Enforces `body_rate_min` at all times, and not only near capacity.
        body_rate_always: bool = inline(|s| Some(s.is_set("body_rate_min"))),
        /// Time that a request body may take before its speed counts.
        body_rate_grace: Duration = duration("0s", "1h").default("10s"),
        /// Time for which an upgraded connection (WebSocket) may be idle.
        tunnel_idle_timeout: Duration = duration("10ms", "7d").default("1h"),
        /// Reads responses ahead of slow clients, into memory and the data folder, so that their nodes are free for
        /// other requests. No byte is delayed. See docs/reference/nodes.md.
        buffer_responses: bool = Bool.default(true),
        /// Compresses responses for clients that accept it. Without this section, responses are sent as nodes send
        /// them. An empty section uses the defaults.
        compression: Option<Compression> = optional_table(Compression::read),
        /// Adds security headers to all responses that do not have them. `basic` suits almost every site, `strict` only
        /// sites that are made for it. `Strict-Transport-Security` is only sent over TLS.
        security_headers: SecurityHeaders = SecurityHeaders::SETTING.default("off"),
        /// Path at which the peer itself responds, before any route: with 200 while `pool` has a usable node and the
        /// peer accepts traffic, otherwise with 503. For load balancers in front of the peer. These requests are not
        /// logged.
        health_path: Option<Arc<str>> = HEALTH_PATH.optional("none"),
        /// Error pages for statuses from 400 to 599.
        error_pages: ErrorPages = optional_table(ErrorPages::read).map(Option::unwrap_or_default),
        /// Folders with static files on this machine, to which routes refer.
        folders: Arc<[StaticFolder]> = Field::fixed(Arc::from([])),
        /// The HTTPS listeners of the peer, if one of them requires client certificates and this listener does not.
        certificate_guard: Option<Arc<CertificateGuard>> = Field::fixed(None),
    }
}

impl Default for HttpSettings {
    fn default() -> Self {
        defaults(Self::read)
    }
}

section! {
    /// Settings of a TCP listener.
    #[derive(Clone, Debug, PartialEq)]
    pub struct TcpSettings {
        /// Time for which a connection may be idle in both directions. For MQTT, set at least 1.5 × the keep-alive time
        /// of the clients.
        idle_timeout: Duration = duration("10ms", "7d").default("1h"),
        /// For pools with a `postgres` check. `writer`: connections go to the primary, follow it when another node is
        /// promoted, and are closed at a primary that was replaced. `reader`: connections go to replicas that lag
        /// behind by at most `max_lag` of the check, or else to the primary.
        role: Option<ListenerRole> = ROLE.optional("any node of the pool"),
    }
}

impl Default for TcpSettings {
    fn default() -> Self {
        defaults(Self::read)
    }
}

const USER: Text<TextPattern> = Text::parsed("user names; * matches any characters: \"ada\", \"*\"");

section! {
    /// Settings of a proxy listener.
    #[derive(Clone, Debug, PartialEq)]
    pub struct ForwardProxySettings(tcp: Option<&TcpSettings>) {
        /// Users who may use the proxy, with the password from `evenkeel users set NAME --proxy`. Beyond loopback, this
        /// or `clients` is required. With both, both apply.
        users: Vec<TextPattern> = OneOrMore(USER, LOGIN_NAMES_MAX).optional("no login").map(Option::unwrap_or_default),
        /// Addresses of the clients that may use the proxy. Other connections are closed at once.
        clients: Vec<Cidr> = OneOrMore(Cidr::SETTING, 1_024).optional("any").map(Option::unwrap_or_default),
        /// Time in which the destination has to be reached, with all attempts.
        tunnel_timeout: Duration = duration("10ms", "10m").default("20s"),
        /// Time for which a connection may be idle in both directions.
        idle_timeout: Duration = Field::fixed(tcp.map_or(Duration::ZERO, |tcp| tcp.idle_timeout)),
    }
}

impl ForwardProxySettings {
    /// Returns true if `clients` lets this address use the proxy.
    pub(crate) fn admits(&self, client: IpAddr) -> bool {
        self.clients.is_empty() || self.clients.iter().any(|range| range.contains(client))
    }
}
