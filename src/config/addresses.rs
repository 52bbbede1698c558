//! Checks of addresses against each other: listeners must not use the same address, the machine should have it, and a
//! node must not be this peer itself.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use evenkeel_core::model::{Host, NodeAddress, Pool, Route};
use evenkeel_core::settings::DocumentReader;
use evenkeel_core::sys::receives_at;
use evenkeel_proxy::{ListenerSettings, Protocol};

use super::api_settings::{ApiSettings, ListenAddress};
use super::settings::Settings;
use super::sources::MachineDefaults;
use super::traffic::TrafficSections;

/// Reports conflicts between the addresses of listeners, the API, the DNS server and nodes.
pub(super) fn report_conflicts(reader: &mut DocumentReader, traffic: &TrafficSections, api: Option<&ApiSettings>) {
    // Each address that is in use, with the name of its user.
    let mut used: Vec<(SocketAddr, String)> = Vec::new();
    if let Some(ListenAddress::Ip(address)) = api.map(ApiSettings::listen) {
        used.push((*address, "the API (api.listen)".to_owned()));
    }

    for listener in &traffic.listeners {
        let key = format!("listener \"{}\" listen", listener.name);
        let conflict = used
            .iter()
            .find_map(|(other, owner)| conflict_reason(listener.address, *other, owner));
        if let Some(why) = conflict {
            let hint = "give one of them another port; sites on one port are told apart by routes with when.host";
            reader.error(&key, why, hint);
        }

        let owner = format!("listener \"{}\" ({})", listener.name, reader.origin(&key));
        used.push((listener.address, owner));
    }

    if let Some(dns) = &traffic.dns {
        report_dns_conflicts(reader, &dns.listen, &used);
    }
    report_request_loops(reader, traffic);
}

/// Reports addresses in `listen` of the DNS server that conflict with each other or with `used`, which has the TCP
/// addresses in use and their owners. The DNS server listens on TCP as well as UDP.
fn report_dns_conflicts(reader: &mut DocumentReader, listen: &[SocketAddr], used: &[(SocketAddr, String)]) {
    for (index, address) in listen.iter().enumerate() {
        if let Some(why) = find_dns_conflict(listen, index, used) {
            let hint = "remove it, or choose another address or port";
            reader.error("dns.listen", format!("{address}: {why}"), hint);
        }
    }
}

/// Returns the reason why the DNS server cannot listen on `listen[index]`, beside `used` and its earlier addresses.
fn find_dns_conflict(listen: &[SocketAddr], index: usize, used: &[(SocketAddr, String)]) -> Option<String> {
    let address = listen[index];

    // `[::]:53` of the DNS server accepts only IPv6 if the list has an IPv4 address with the same port. `[::]:53` of a
    // listener or of the API always accepts both.
    let has_ipv4 = listen
        .iter()
        .any(|other| other.is_ipv4() && other.port() == address.port());
    let accepts_ipv4 = address.is_ipv4() || !has_ipv4;
    let with_others = used
        .iter()
        .filter(|(other, _)| accepts_ipv4 || other.is_ipv6())
        .find_map(|(other, owner)| conflict_reason(address, *other, owner));

    let within_list = listen[..index]
        .iter()
        .filter(|other| other.is_ipv4() == address.is_ipv4())
        .find_map(|other| conflict_reason(address, *other, "this list"));
    with_others.or(within_list)
}

/// Warns of sockets at an address that the machine does not have, and of floating addresses at which nothing listens.
pub(super) fn warn_of_missing(reader: &mut DocumentReader, settings: &Settings, machine: &MachineDefaults) {
    let Settings { peer, api, .. } = settings;

    let mut sockets: Vec<(String, SocketAddr)> = Vec::new();
    for listener in &peer.proxy.listeners {
        sockets.push((format!("listener \"{}\" listen", listener.name), listener.address));
    }
    for address in peer.dns.iter().flat_map(|dns| &dns.listen) {
        sockets.push(("dns.listen".to_owned(), *address));
    }

    warn_of_unserved_floating_addresses(reader, settings, &sockets);

    // The API and the cluster do not count as serving a floating address, but their addresses must exist too.
    if let ListenAddress::Ip(address) = api.listen() {
        sockets.push(("api.listen".to_owned(), *address));
    }
    if let Some(cluster) = &peer.cluster {
        sockets.push(("cluster.listen".to_owned(), cluster.listen));
    }

    warn_of_absent_addresses(reader, settings, machine, &sockets);
}

/// Warns of each floating address at which none of `sockets` receives traffic.
fn warn_of_unserved_floating_addresses(
    reader: &mut DocumentReader,
    settings: &Settings,
    sockets: &[(String, SocketAddr)],
) {
    for floating in &settings.peer.addresses {
        if !sockets.iter().any(|(_, bound)| receives_at(bound.ip(), floating.ip())) {
            let message = "this peer never takes the address, because no listener accepts connections there; \
                \"[::]:80\" includes all IPv4 and IPv6 addresses";
            reader.warn(&format!("address \"{}\" address", floating.ip()), message);
        }
    }
}

/// Warns of each socket whose address is neither on the machine nor floating. Each socket comes with its settings key.
fn warn_of_absent_addresses(
    reader: &mut DocumentReader,
    settings: &Settings,
    machine: &MachineDefaults,
    sockets: &[(String, SocketAddr)],
) {
    for (key, address) in sockets {
        let ip = address.ip().to_canonical();
        let is_floating = settings.peer.addresses.iter().any(|floating| floating.ip() == ip);
        if (machine.lacks_address)(ip) && !is_floating {
            let message = format!(
                "no interface of this machine has the address {ip}, and it is not in [[address]]; check it for a \
                 typing error, because nothing can connect until an interface has it"
            );
            reader.warn(key, message);
        }
    }
}

/// Reports nodes with the address of a listener of this peer, because requests to them would come back to the peer.
fn report_request_loops(reader: &mut DocumentReader, traffic: &TrafficSections) {
    for pool in &traffic.catalog.pools {
        for node in &pool.nodes {
            let targets = connect_addresses(&node.address);
            let leads_back = |listener: &&ListenerSettings| {
                targets.iter().any(|to| receives(listener.address, *to)) && !is_next_listener(traffic, pool, listener)
            };

            if let Some(ListenerSettings { name, .. }) = traffic.listeners.iter().find(leads_back) {
                reader.error(
                    &format!("pool \"{}\" node \"{}\" address", pool.name, node.id),
                    format!("it is the address of listener \"{name}\", so requests would come back to this peer"),
                    "write the address of the server itself, or change the port of the listener",
                );
            }
        }
    }
}

/// Returns true if `pool` forwards to an HTTP `listener` of this peer on purpose, as when a `tcp` listener shares its
/// port with HTTPS. Both must use the PROXY protocol, and no HTTP request may reach the pool, which would be a loop.
fn is_next_listener(traffic: &TrafficSections, pool: &Pool, listener: &ListenerSettings) -> bool {
    let is_http = |listener: &ListenerSettings| matches!(listener.protocol, Protocol::Http(_));
    if pool.proxy_protocol.is_none() || !listener.proxy_protocol || !is_http(listener) {
        return false;
    }

    let http_listeners: Vec<_> = traffic.listeners.iter().filter(|other| is_http(other)).collect();
    if http_listeners.iter().any(|other| other.pool == pool.name) {
        return false;
    }

    let sends_http_to_pool = |Route { when, then, .. }: &Route| {
        let applies_to_http =
            when.listeners.is_empty() || http_listeners.iter().any(|other| when.listeners.contains(&other.name));
        let names_node = pool.nodes.iter().any(|node| then.node() == Some(&node.id));
        let names_pool = then.pools().any(|name| *name == pool.name);
        applies_to_http && (names_node || names_pool)
    };
    !traffic.catalog.routes.iter().any(sends_http_to_pool)
}

/// Returns the reason why sockets cannot listen on both `this` and `other`; `None` if they can. `owner` names the user
/// of `other` in the reason.
pub(crate) fn conflict_reason(this: SocketAddr, other: SocketAddr, owner: &str) -> Option<String> {
    // Each port 0 becomes a different port.
    if this.port() != other.port() || this.port() == 0 {
        None
    } else if this.ip().to_canonical() == other.ip().to_canonical() {
        Some(format!("{owner} already uses this address"))
    } else if receives_at(other.ip(), this.ip()) {
        Some(format!("{owner} already uses {other}, which includes this address"))
    } else if receives_at(this.ip(), other.ip()) {
        Some(format!("it includes {other}, which {owner} already uses"))
    } else {
        None
    }
}

/// Returns true if a connection to `target` would reach a listener on `listen`, as far as this is known without the
/// list of the machine's addresses.
fn receives(listen: SocketAddr, target: SocketAddr) -> bool {
    if listen.port() != target.port() || !receives_at(listen.ip(), target.ip()) {
        return false;
    }

    let is_known_as_local = target.ip().to_canonical().is_loopback() || listen.ip() == target.ip();
    !listen.ip().is_unspecified() || is_known_as_local
}

/// Returns the addresses to which connections to a node go, as far as they are known without DNS.
fn connect_addresses(address: &NodeAddress) -> Vec<SocketAddr> {
    let ips = match &address.host {
        // A connection to the unspecified address goes to this machine.
        Host::Ip(IpAddr::V4(Ipv4Addr::UNSPECIFIED)) => vec![Ipv4Addr::LOCALHOST.into()],
        Host::Ip(IpAddr::V6(Ipv6Addr::UNSPECIFIED)) => vec![Ipv6Addr::LOCALHOST.into()],
        Host::Ip(ip) => vec![*ip],
        Host::Name(name) if name.strip_suffix('.').unwrap_or(name) == "localhost" => {
            vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()]
        }
        Host::Name(_) => Vec::new(),
    };
    ips.into_iter().map(|ip| SocketAddr::new(ip, address.port)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[test]
    fn addresses_conflict_if_one_includes_the_other() {
        for (a, b, conflicts) in [
            ("127.0.0.1:80", "127.0.0.1:80", true),
            ("0.0.0.0:80", "127.0.0.1:80", true),
            ("[::]:80", "127.0.0.1:80", true),
            ("[::]:80", "0.0.0.0:80", true),
            ("[::]:80", "[::1]:80", true),
            ("[::ffff:127.0.0.1]:80", "127.0.0.1:80", true),
            ("0.0.0.0:80", "[::1]:80", false),
            ("127.0.0.1:80", "127.0.0.2:80", false),
            ("127.0.0.1:80", "[::1]:80", false),
            ("0.0.0.0:80", "0.0.0.0:81", false),
            ("0.0.0.0:0", "0.0.0.0:0", false),
        ] {
            assert_eq!(conflict_reason(at(a), at(b), "a").is_some(), conflicts, "{a} {b}");
            assert_eq!(conflict_reason(at(b), at(a), "a").is_some(), conflicts, "{b} {a}");
        }
    }

    #[test]
    fn only_sockets_of_the_dns_server_leave_ipv4_to_each_other() {
        for (dns, listener, conflicts) in [
            ("0.0.0.0:53", "[::]:53", true),
            ("127.0.0.1:53", "[::]:53", true),
            ("[::]:53", "127.0.0.1:53", true),
            ("0.0.0.0:53 127.0.0.1:53", "[::]:80", true),
            ("0.0.0.0:53", "[::1]:53", false),
            ("[::]:53 0.0.0.0:53", "[::]:80", false),
            ("127.0.0.2:53 [::]:53", "127.0.0.1:53", false),
        ] {
            let listen: Vec<SocketAddr> = dns.split(' ').map(at).collect();
            let used = [(at(listener), String::new())];
            let found = (0..listen.len()).find_map(|index| find_dns_conflict(&listen, index, &used));
            assert_eq!(found.is_some(), conflicts, "{dns} beside {listener}");
        }
    }

    #[test]
    fn a_node_address_that_reaches_a_listener_is_detected() {
        for (listen, node, reaches_listener) in [
            ("127.0.0.1:80", "127.0.0.1:80", true),
            ("127.0.0.1:80", "localhost:80", true),
            ("127.0.0.1:80", "0.0.0.0:80", true),
            ("10.0.0.1:80", "http://10.0.0.1", true),
            ("0.0.0.0:80", "127.0.0.9:80", true),
            ("[::]:443", "https://localhost", true),
            ("0.0.0.0:80", "10.0.0.1:80", false),
            ("127.0.0.1:80", "127.0.0.1:81", false),
            ("10.0.0.1:80", "localhost:80", false),
            ("127.0.0.1:80", "localhost.example:80", false),
        ] {
            let address: NodeAddress = node.parse().unwrap();
            let found = connect_addresses(&address)
                .into_iter()
                .any(|target| receives(at(listen), target));
            assert_eq!(found, reaches_listener, "{listen} {node}");
        }
    }
}
