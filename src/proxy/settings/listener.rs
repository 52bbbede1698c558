//! `[[listener]]`: an address that accepts client traffic.

use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU32;

use evenkeel_core::model::{Cidr, LISTEN_ADDRESS, ListenerName, ListenerRole, PoolName, Scheme};
use evenkeel_core::settings::{
    Bool, CatalogLevel, ListOf, SectionReader, SettingType, inline, integer, optional_table, section,
};

use super::protocol::Protocol;
use super::tls::ListenerTls;
use crate::access_log::AccessLogSettings;

section! {
    /// A listener for client traffic.
    #[derive(Clone, Debug, PartialEq)]
    pub struct ListenerSettings {
        /// Name of the listener, unique in the peer.
        name: ListenerName = ListenerName::SETTING.required("web").unique(),
        /// Address to listen on.
        address: SocketAddr = LISTEN_ADDRESS.required("127.0.0.1:8000").named("listen"),
        /// Pool that gets the traffic, unless a site or a route decides otherwise. Without one, an HTTP listener
        /// responds to that traffic with 404.
        pool: PoolName = PoolName::SETTING
            .derived_default(PoolName::none(), "none; required with other protocols than `http`")
            .refers_to(&["pool"]),
        /// Maximum number of client connections, over all workers. Further connections are closed at once and counted.
        /// Each connection needs a file descriptor, and a second one for the connection to its node.
        connections_max: u32 = integer(1, 1_000_000).default(16_384).named("max_connections"),
        /// Maximum number of connections from one client, identified by its address, or by the first 64 bits of an IPv6
        /// address. Further connections are closed at once and counted. `trusted_proxies` have no such limit, because
        /// they send the requests of many clients.
        connections_per_client_max: Option<NonZeroU32> =
            integer(1, 1_000_000).optional("`max_connections`").named("max_connections_per_client"),
        /// Proxies whose `Forwarded` and `X-Forwarded-*` headers are trusted and extended. From all other clients,
        /// these headers are replaced.
        trusted_proxies: Vec<Cidr> = ListOf(Cidr::SETTING, 1_024).default_empty(),
        /// Expects a PROXY header, version 1 or 2, from `trusted_proxies`. The client that it names then takes the
        /// place of the proxy everywhere. Other senders are served as clients, and closed if they send such a header.
        proxy_protocol: bool = Bool.default(false),
        /// With `proxy_protocol`, closes the connections of all senders that are not in `trusted_proxies`, so that no
        /// client can go around the proxies.
        proxy_protocol_required: bool = Bool.default(false).since(CatalogLevel::V0_4),
        /// The protocol that clients use.
        protocol: Protocol = inline(Protocol::read),
        /// TLS for connections from clients. Without this section, they do not use TLS.
        tls: Option<ListenerTls> =
            optional_table(|s| ListenerTls::read(s, protocol.as_ref().map_or(&[], Protocol::alpn_names))),
        /// The access log: one line for each request, or for each connection of a `tcp` or `proxy` listener. Without
        /// this section, nothing is logged.
        access_log: Option<AccessLogSettings> = optional_table(AccessLogSettings::read),
    }
    check: Self::check
}

impl ListenerSettings {
    fn check(&self, s: &mut SectionReader<'_>) {
        if self.pool.is_none() && !matches!(self.protocol, Protocol::Http(_)) {
            s.error(
                "pool",
                "it is missing",
                "add it, such as pool = \"web\"; only HTTP listeners need none",
            );
        }

        if self.proxy_protocol && self.trusted_proxies.is_empty() {
            let hint = "add trusted_proxies = [\"10.0.0.0/8\"], with the addresses of your load balancers";
            s.error(
                "proxy_protocol",
                "only trusted proxies may send a PROXY header, and there are none",
                hint,
            );
        }

        if self.proxy_protocol_required && !self.proxy_protocol {
            s.error(
                "proxy_protocol_required",
                "the listener reads no PROXY header",
                "add proxy_protocol = true",
            );
        }

        // With the PROXY protocol, a load balancer can bring remote clients even to a loopback address.
        let is_reachable_remotely = self.proxy_protocol || !self.address.ip().to_canonical().is_loopback();
        if let Protocol::Proxy(proxy) = &self.protocol
            && proxy.users.is_empty()
            && proxy.clients.is_empty()
            && is_reachable_remotely
        {
            let hint = "add users = \"*\" or clients = [\"10.0.0.0/8\"], or listen on 127.0.0.1";
            s.error("listen", "everybody who reaches this address could use the proxy", hint);
        }
    }

    /// Returns true if this address is one of `trusted_proxies`.
    pub fn trusts(&self, sender: IpAddr) -> bool {
        self.trusted_proxies.iter().any(|range| range.contains(sender))
    }

    /// Returns the scheme of the listener's URLs.
    pub fn scheme(&self) -> Scheme {
        if self.tls.is_some() {
            Scheme::Https
        } else {
            Scheme::Http
        }
    }

    /// Returns true if clients of the listener can use this scheme. Trusted proxies can have clients with both.
    pub fn may_have_scheme(&self, scheme: Scheme) -> bool {
        let has_proxies = matches!(self.protocol, Protocol::Http(_)) && !self.trusted_proxies.is_empty();
        scheme == self.scheme() || has_proxies
    }

    /// Returns the role of the PostgreSQL servers that get the listener's traffic; `None`: any node does.
    pub fn role(&self) -> Option<ListenerRole> {
        match &self.protocol {
            Protocol::Tcp(tcp) => tcp.role,
            Protocol::Http(_) | Protocol::Proxy(_) => None,
        }
    }

    /// Returns the name of the listener's protocol: `http`, `https`, `tcp`, `tls` or `proxy`.
    pub fn protocol_shown(&self) -> &'static str {
        match (&self.protocol, &self.tls) {
            (Protocol::Http(_), None) => "http",
            (Protocol::Http(_), Some(_)) => "https",
            (Protocol::Tcp(_), None) => "tcp",
            (Protocol::Tcp(_), Some(_)) => "tls",
            (Protocol::Proxy(_), _) => "proxy",
        }
    }
}
