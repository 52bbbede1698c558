//! `[[listener]]`: an address that accepts client traffic.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::folders::read_folders;
use super::single_address::SingleAddress;
use super::tls;
use super::{access_log, compression, error_pages};
use crate::catalog::schema::SECURITY_HEADERS;
use crate::document::{
    BYTES, Bool, Choice, DurationRange, ListOf, SectionReader, Text, ValueError, ValueOrigin, limit, name_type,
    parse_text, quote,
};
use crate::model::{Cidr, FieldName, ListenerName, ListenerRole, PoolName};
use crate::proxy::{HttpSettings, ListenerSettings, Protocol, TcpSettings};

/// Default limit of client connections per listener: enough for ten thousand idle ones, and several thousand active
/// ones.
pub(super) const CONNECTIONS_DEFAULT: u32 = 16_384;
const TRUSTED_PROXIES_MAX: usize = 1_024;

const MS_10: Duration = Duration::from_millis(10);
const HOUR: Duration = Duration::from_secs(3_600);
const DAY: Duration = Duration::from_secs(24 * 3_600);
const WEEK: Duration = Duration::from_secs(7 * 24 * 3_600);

const KEEP_ALIVE_TIMEOUT: DurationRange = DurationRange(MS_10, DAY);

#[derive(Clone, Copy, PartialEq)]
enum ListenerProtocol {
    Http,
    Tcp,
}

const PROTOCOL: Choice<ListenerProtocol> =
    Choice::new(&[("http", ListenerProtocol::Http), ("tcp", ListenerProtocol::Tcp)]);

const ROLE: Choice<ListenerRole> = Choice::new(&[("writer", ListenerRole::Writer), ("reader", ListenerRole::Reader)]);

const FIELD_NAME: Text<FieldName> = Text::new("a header name, \"x-client-region\"", parse_text, quote);

const CIDR: Text<Cidr> = Text::new("IP addresses or ranges, \"10.0.0.0/8\"", parse_text, quote);

const HEALTH_PATH: Text<Arc<str>> = Text::new(
    "a path, \"/health\"",
    |text| {
        let is_path = text.starts_with('/')
            && text.len() <= 1_024
            && text.chars().all(|c| c.is_ascii_graphic() && !matches!(c, '?' | '#'));
        if is_path { Ok(Arc::from(text)) } else { Err(ValueError::new("it is not a path, or it has a query")) }
    },
    quote,
);

/// Parts of a `[[listener]]` section. Each is `None` if it was invalid, which is reported.
pub(super) struct ParsedListener {
    pub name: Option<(ListenerName, ValueOrigin)>,
    pub address: Option<(SocketAddr, ValueOrigin)>,
    pub pool: Option<(PoolName, ValueOrigin)>,
    /// Place of the key `role` in the settings, if it is set.
    pub role: Option<ValueOrigin>,
    /// Name of the listener in error messages.
    pub place: String,
    pub listener: Option<ListenerSettings>,
}

/// Returns true if the file has an HTTP listener with this name.
pub(super) fn is_http(listeners: &[ParsedListener], name: &ListenerName) -> bool {
    let mut parsed = listeners.iter().filter_map(|read| read.listener.as_ref());
    parsed.any(|listener| listener.name == *name && matches!(listener.protocol, Protocol::Http(_)))
}

/// Reads `[[files]]` and `[[listener]]`. Each HTTP listener gets all folders.
pub(super) fn read_listeners(s: &mut SectionReader<'_, '_, '_>) -> Vec<ParsedListener> {
    let folders = read_folders(s);
    let mut listeners =
        s.list("listener", "An address on which this peer accepts traffic from clients.", read_listener);
    for listener in listeners.iter_mut().filter_map(|read| read.listener.as_mut()) {
        if let Protocol::Http(http) = &mut listener.protocol {
            http.folders = Arc::clone(&folders);
        }
    }
    listeners
}

fn read_listener(s: &mut SectionReader<'_, '_, '_>) -> ParsedListener {
    let name: Option<ListenerName> = s.read_required("name", &name_type(), "Name of the listener, unique in the peer.");
    if let Some(name) = &name {
        s.set_name("listener", name, "");
    }
    let address = s.read_required("listen", &SingleAddress, "Address to listen on.");
    let protocol = s.read_key_if_valid(
        "protocol",
        &PROTOCOL,
        ListenerProtocol::Http,
        "`http` for HTTP requests, `tcp` for other protocols, whose data is forwarded as it is.",
    );
    let pool: Option<PoolName> =
        s.read_required("pool", &name_type(), "Pool that gets the traffic, unless a route decides otherwise.");
    let connections_max = s.read_key(
        "max_connections",
        &limit(1_000_000),
        CONNECTIONS_DEFAULT,
        "Maximum number of client connections, over all workers. Further connections are closed at once and counted. \
         Each connection needs a file descriptor, and a second one for the connection to its node.",
    );
    let connections_per_client_max = s.read_optional(
        "max_connections_per_client",
        &limit(1_000_000),
        "`max_connections`",
        "Maximum number of connections from one client, identified by its address, or by the first 64 bits of an IPv6 \
         address. Further connections are closed at once and counted. `trusted_proxies` have no such limit, because \
         they send the requests of many clients.",
    );
    let http = s.with_condition(
        protocol.is_none_or(|spoken| spoken == ListenerProtocol::Http),
        "protocol = \"http\"",
        read_http,
    );
    let tcp =
        s.with_condition(protocol.is_none_or(|spoken| spoken == ListenerProtocol::Tcp), "protocol = \"tcp\"", read_tcp);
    // `role` is only for PostgreSQL, but `idle_timeout` may also be meant for HTTP.
    if protocol == Some(ListenerProtocol::Http) && s.is_set("idle_timeout") && !s.is_set("role") {
        suggest_keep_alive_timeout(s);
    }
    let tls_is_wrong = |tls: &Option<_>, s: &SectionReader<'_, '_, '_>| tls.is_none() && s.is_set("tls");
    let inside: &[&[u8]] = match protocol {
        Some(ListenerProtocol::Http) if http.http2 => &[b"h2", b"http/1.1", b"http/1.0"],
        Some(ListenerProtocol::Http) => &[b"http/1.1", b"http/1.0"],
        _ => &[],
    };
    let tls = tls::read_listener_tls(s, inside);
    let access_log = access_log::read_access_log(s);
    let protocol = protocol.filter(|_| !tls_is_wrong(&tls, s));
    let protocol = protocol.map(|spoken| match spoken {
        ListenerProtocol::Http => Protocol::Http(http),
        ListenerProtocol::Tcp => Protocol::Tcp(tcp),
    });
    let listener = match (&name, address, &pool, protocol) {
        (Some(name), Some(address), Some(pool), Some(protocol)) => Some(ListenerSettings {
            name: name.clone(),
            address,
            pool: pool.clone(),
            connections_max,
            connections_per_client_max,
            protocol,
            tls,
            access_log,
        }),
        _ => None,
    };
    ParsedListener {
        name: name.map(|name| (name, s.key_origin("name"))),
        address: address.map(|address| (address, s.key_origin("listen"))),
        pool: pool.map(|pool| (pool, s.key_origin("pool"))),
        role: (s.is_set("role") && !s.has_fault("role")).then(|| s.key_origin("role")),
        place: s.name().to_owned(),
        listener,
    }
}

/// Adds the setting for HTTP to the error of `idle_timeout`, which has an effect only with TCP.
fn suggest_keep_alive_timeout(s: &mut SectionReader<'_, '_, '_>) {
    let key = s.key_path("idle_timeout");
    let (has_protocol, has_timeout) = (s.is_set("protocol"), s.is_set("keep_alive_timeout"));
    let Some(fault) = s.reader().faults.faults.iter_mut().find(|fault| fault.key == key) else { return };
    let value = fault.found.as_deref().and_then(|found| found.strip_prefix("idle_timeout = "));
    let is_valid = |value: &&str| KEEP_ALIVE_TIMEOUT.parse(value.trim_matches('"')).is_ok();
    let cure = match value.filter(is_valid).filter(|_| !has_timeout) {
        Some(value) => format!("write keep_alive_timeout = {value}"),
        None => "remove it".to_owned(),
    };
    let verb = if has_protocol { "write" } else { "add" };
    fault.hint = Some(format!("{cure}, or {verb} protocol = \"tcp\" if the clients do not use HTTP"));
}

fn read_http(s: &mut SectionReader<'_, '_, '_>) -> HttpSettings {
    let default = HttpSettings::default();
    HttpSettings {
        trusted_proxies: s.read_key(
            "trusted_proxies",
            &ListOf(CIDR, TRUSTED_PROXIES_MAX),
            default.trusted_proxies,
            "Proxies whose `Forwarded` and `X-Forwarded-*` headers are trusted and extended. From all other clients, \
             these headers are replaced.",
        ),
        region_header: s.read_optional(
            "region_header",
            &FIELD_NAME,
            "none",
            "Header in which `trusted_proxies` send the region of the client. Its value is the name of a region.",
        ),
        http2: s.read_key(
            "http2",
            &Bool,
            default.http2,
            "Whether clients may use HTTP/2: over TLS by ALPN, without TLS by prior knowledge. For nodes, see `http2` \
             of the pool.",
        ),
        via: s.read_key(
            "via",
            &Bool,
            default.via,
            "Whether requests to nodes have a `Via` header (RFC 9110 section 7.6.3), which ends loops of load \
             balancers. nginx as a node does not compress responses to requests with this header, unless its \
             `gzip_proxied` allows it.",
        ),
        head_timeout: s.read_key(
            "head_timeout",
            &DurationRange(MS_10, HOUR),
            default.head_timeout,
            "How long a client may take to send all headers of a request.",
        ),
        keep_alive_timeout: s.read_key(
            "keep_alive_timeout",
            &KEEP_ALIVE_TIMEOUT,
            default.keep_alive_timeout,
            "How long an idle client connection is kept open for the next request. Load balancers in front of the peer \
             should close them sooner.",
        ),
        stream_idle_timeout: s.read_key(
            "stream_idle_timeout",
            &DurationRange(MS_10, DAY),
            default.stream_idle_timeout,
            "How long the transfer of a request or response body may stall.",
        ),
        body_rate_min: s.read_key(
            "body_rate_min",
            &BYTES,
            default.body_rate_min,
            "Minimum speed of request bodies in bytes per second, once `body_rate_grace` is over. 0 allows any speed. \
             If this key is not set, slower clients are disconnected only near capacity: at 80 % of `max_connections` \
             of the listener or the peer, or while requests wait for a node.",
        ),
        body_rate_always: s.is_set("body_rate_min"),
        body_rate_grace: s.read_key(
            "body_rate_grace",
            &DurationRange(Duration::ZERO, HOUR),
            default.body_rate_grace,
            "How long a request body may take before its speed counts.",
        ),
        tunnel_idle_timeout: s.read_key(
            "tunnel_idle_timeout",
            &DurationRange(MS_10, WEEK),
            default.tunnel_idle_timeout,
            "How long an upgraded connection (WebSocket) may be idle.",
        ),
        compression: compression::read_compression(s),
        security_headers: s.read_key(
            "security_headers",
            &SECURITY_HEADERS,
            default.security_headers,
            "Adds security headers to all responses that do not have them. `basic` suits almost every site, `strict` \
             only sites that are made for it. `Strict-Transport-Security` is only sent over TLS.",
        ),
        health_path: s.read_optional(
            "health_path",
            &HEALTH_PATH,
            "none",
            "Path at which the peer itself responds, before any route: with 200 while `pool` has a usable node and the \
             peer accepts traffic, otherwise with 503. For load balancers in front of the peer. These requests are not \
             logged.",
        ),
        error_pages: error_pages::read_error_pages(s),
        // The folders have their own sections; `read_listeners` adds them.
        folders: default.folders,
    }
}

fn read_tcp(s: &mut SectionReader<'_, '_, '_>) -> TcpSettings {
    TcpSettings {
        idle_timeout: s.read_key(
            "idle_timeout",
            &DurationRange(MS_10, WEEK),
            TcpSettings::default().idle_timeout,
            "How long a connection may be idle in both directions. For MQTT, set at least 1.5 × the keep-alive time of \
             the clients.",
        ),
        role: s.read_optional(
            "role",
            &ROLE,
            "any node of the pool",
            "For pools with a `postgres` check. `writer`: connections go to the primary, follow it when another node \
             is promoted, and are closed at a primary that was replaced. `reader`: connections go to replicas that lag \
             behind by at most `max_lag` of the check, or else to the primary.",
        ),
    }
}
