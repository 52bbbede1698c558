//! Checks of the addresses to which speed tests connect.
//!
//! Everybody who may change the catalog chooses the targets of tests. They must not reach addresses that only this
//! machine can reach. So the address is checked after the name was resolved, and the test connects to that same
//! address.

use std::net::{IpAddr, SocketAddr};

use evenkeel_cluster::guard::ConnectionGuard;
use evenkeel_core::model::{AddressKind, Cidr, Host, HostPattern, unwrap_embedded_ipv4};
use evenkeel_core::route::matches_pattern;
use evenkeel_core::settings::{ListOf, SettingType, Text, section};
use evenkeel_core::sys;

const HOST: Text<HostPattern> = Text::parsed(
    "host names or addresses without a port; * matches any characters: \"cdn.example\", \"*.example.com\"",
);

section! {
    /// Addresses and hosts that speed tests may reach beyond the public internet, as the settings of this peer allow.
    #[derive(Clone, Debug, Default, PartialEq)]
    pub struct AllowedTargets {
        /// Address ranges in which targets are allowed that would otherwise be rejected. The peer's own API and
        /// listeners are always rejected.
        networks: Vec<Cidr> = ListOf(Cidr::SETTING, 256).default_empty(),
        /// Hosts to which a download may be redirected, in addition to those that its pool names.
        hosts: Vec<HostPattern> = ListOf(HOST, 256).default_empty(),
    }
}

/// The reason why a speed test must not connect to an address.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub(super) enum ForbiddenAddressError {
    /// The address is of a kind that tests reach only if the settings allow it.
    #[error("{0} is {1}; speed tests connect to it only if speed_test.networks in this peer's file contains it")]
    Kind(IpAddr, AddressKind),
    /// A public name resolves to a private address. The owner of the name may try to reach a private network.
    #[error(
        "{0} is a private address with a public name; speed tests connect to it only if speed_test.networks in this \
            peer's file contains it"
    )]
    PrivateOfPublicName(IpAddr),
    /// This peer itself listens at the address.
    #[error("{0} is an address of this peer itself")]
    Own(SocketAddr),
}

/// The source of an address, which decides how strictly a speed test checks it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum AddressOrigin {
    /// The address of a node. The peer sends requests there all the time, also within this machine and its networks.
    Node,
    /// An IP address that is written in the settings, so no DNS lookup can change it.
    Literal,
    /// An address from public DNS. The owner of the name can change it at any time.
    PublicName,
    /// An address of a name that exists only in private networks.
    PrivateName,
}

impl AddressOrigin {
    /// Returns the source of the address of a target in the settings: an IP address, or a public or private name.
    pub(super) fn from_host(host: &Host) -> Self {
        match host {
            Host::Ip(_) => Self::Literal,
            Host::Name(name) if is_private_name(name) => Self::PrivateName,
            Host::Name(_) => Self::PublicName,
        }
    }
}

/// Returns true if public DNS cannot have this host name, because it has a single label or is below a domain for
/// private use (RFC 6761, 6762 appendix G, 8375, and `.internal`).
fn is_private_name(name: &str) -> bool {
    const PRIVATE: [&str; 11] = [
        "localhost",
        "local",
        "internal",
        "intranet",
        "private",
        "corp",
        "home",
        "lan",
        "test",
        "invalid",
        "home.arpa",
    ];
    let name = name.strip_suffix('.').unwrap_or(name);
    let is_below = |domain: &&str| {
        name.strip_suffix(domain)
            .is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    };
    !name.contains('.') || PRIVATE.iter().any(is_below)
}

impl AllowedTargets {
    /// Checks that a speed test may connect to this address. The function `is_own` returns true for addresses at which
    /// this peer listens.
    pub(super) fn check_address(
        &self,
        address: SocketAddr,
        origin: AddressOrigin,
        is_own: impl Fn(SocketAddr) -> bool,
    ) -> Result<(), ForbiddenAddressError> {
        let ip = unwrap_embedded_ipv4(address.ip());
        let destination = SocketAddr::new(ip, address.port());
        // No setting allows a test of the peer itself.
        if is_own(destination) {
            return Err(ForbiddenAddressError::Own(destination));
        }
        let is_allowed_by_settings = self.networks.iter().any(|network| network.contains(ip));
        if is_allowed_by_settings {
            return Ok(());
        }

        match (AddressKind::from_ip(ip), origin) {
            (AddressKind::Public, _) | (AddressKind::Private | AddressKind::Loopback, AddressOrigin::Node) => Ok(()),
            (AddressKind::Private, AddressOrigin::Literal | AddressOrigin::PrivateName) => Ok(()),
            (AddressKind::Private, AddressOrigin::PublicName) => Err(ForbiddenAddressError::PrivateOfPublicName(ip)),
            (kind, _) => Err(ForbiddenAddressError::Kind(ip, kind)),
        }
    }

    /// Checks that a target is on the internet, or in a network that the owner of this peer has opened.
    pub(super) fn check_with_guard(&self, address: SocketAddr, guard: &ConnectionGuard) -> Result<(), String> {
        let ip = unwrap_embedded_ipv4(address.ip());
        // With IPv6, the machines of a home network have public addresses too.
        let is_on_internet = ip.is_ipv4() && AddressKind::from_ip(ip) == AddressKind::Public;
        if is_on_internet || self.networks.iter().any(|network| network.contains(ip)) {
            return Ok(());
        }

        guard
            .check(&Host::Ip(address.ip()), address)
            .map_err(|error| error.to_string())
    }

    /// Checks that a measurement may connect to this address of the host `server`. `listens` has the addresses at which
    /// this peer listens.
    pub fn allows(&self, server: &Host, address: SocketAddr, listens: &[SocketAddr]) -> Result<(), String> {
        let is_own = |target| {
            listens
                .iter()
                .any(|own| reaches_listener(target, *own, sys::is_local_address))
        };
        self.check_address(address, AddressOrigin::from_host(server), is_own)
            .map_err(|refused| refused.to_string())
    }

    /// Returns true if the settings allow that the download of a speed test is redirected to this host.
    pub(super) fn allows_redirect_to(&self, host: &Host) -> bool {
        let host = host.to_string();
        let host = host.trim_start_matches('[').trim_end_matches(']').trim_end_matches('.');
        self.hosts
            .iter()
            .any(|allowed| matches_pattern(allowed.as_str().as_bytes(), host.as_bytes(), true))
    }
}

/// Returns true if a connection to `target` reaches the listener at `listens`. The function `is_here` returns true for
/// addresses of this machine.
pub(super) fn reaches_listener(target: SocketAddr, listens: SocketAddr, is_here: impl Fn(IpAddr) -> bool) -> bool {
    let ip = target.ip().to_canonical();
    let own = listens.ip().to_canonical();
    // A connection to the unspecified address reaches this machine.
    let is_met = ip == own || ip.is_unspecified() || (own.is_unspecified() && is_here(ip));
    target.port() == listens.port() && is_met
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(networks: &[&str], address: &str, origin: AddressOrigin) -> Result<(), ForbiddenAddressError> {
        let networks = networks.iter().map(|network| network.parse().unwrap()).collect();
        let allowed = AllowedTargets {
            networks,
            hosts: Vec::new(),
        };
        allowed.check_address(SocketAddr::new(address.parse().unwrap(), 80), origin, |_| false)
    }

    #[test]
    fn special_purpose_addresses_are_rejected_in_every_notation() {
        for (address, kind) in [
            ("127.0.0.1", AddressKind::Loopback),
            ("127.255.0.9", AddressKind::Loopback),
            ("::1", AddressKind::Loopback),
            ("::ffff:127.0.0.1", AddressKind::Loopback),
            ("::ffff:0:127.0.0.1", AddressKind::Loopback),
            ("::127.0.0.1", AddressKind::Loopback),
            ("2002:7f00:1::", AddressKind::Loopback),
            ("64:ff9b::7f00:1", AddressKind::Loopback),
            ("64:ff9b:1::7f00:1", AddressKind::Loopback),
            ("2001:0:4136:e378:8000:63bf:80ff:fffe", AddressKind::Loopback),
            ("169.254.1.1", AddressKind::LinkLocal),
            ("fe80::1", AddressKind::LinkLocal),
            ("169.254.169.254", AddressKind::Metadata),
            ("::ffff:169.254.169.254", AddressKind::Metadata),
            ("2002:a9fe:a9fe::1", AddressKind::Metadata),
            ("fd00:ec2::254", AddressKind::Metadata),
            ("100.100.100.200", AddressKind::Metadata),
            ("0.0.0.0", AddressKind::Unspecified),
            ("0.1.2.3", AddressKind::Unspecified),
            ("::", AddressKind::Unspecified),
            ("224.0.0.1", AddressKind::Multicast),
            ("ff02::1", AddressKind::Multicast),
            ("255.255.255.255", AddressKind::Reserved),
            ("100::1", AddressKind::Reserved),
        ] {
            for origin in [
                AddressOrigin::Literal,
                AddressOrigin::PublicName,
                AddressOrigin::PrivateName,
            ] {
                let result = check(&[], address, origin);
                assert!(
                    matches!(result, Err(ForbiddenAddressError::Kind(_, actual)) if actual == kind),
                    "{address}: {result:?}"
                );
            }
        }
    }

    #[test]
    fn private_addresses_are_rejected_for_public_names() {
        for address in [
            "10.0.0.1",
            "172.31.0.1",
            "192.168.1.1",
            "100.64.0.1",
            "fd12::1",
            "::ffff:10.0.0.1",
        ] {
            assert_eq!(check(&[], address, AddressOrigin::Literal), Ok(()), "{address}");
            assert_eq!(check(&[], address, AddressOrigin::PrivateName), Ok(()), "{address}");
            let result = check(&[], address, AddressOrigin::PublicName);
            assert!(
                matches!(result, Err(ForbiddenAddressError::PrivateOfPublicName(_))),
                "{address}"
            );
        }
        for (name, is_private) in [
            ("files", true),
            ("files.lan", true),
            ("files.home.arpa.", true),
            ("localhost", true),
            ("speed.example.com", false),
            ("notinternal.example", false),
            ("mylan", true),
            ("a.mylan", false),
        ] {
            let origin = if is_private {
                AddressOrigin::PrivateName
            } else {
                AddressOrigin::PublicName
            };
            assert_eq!(AddressOrigin::from_host(&Host::Name(name.into())), origin, "{name}");
        }
    }

    #[test]
    fn an_allowed_network_allows_exactly_its_own_addresses() {
        assert_eq!(check(&["127.0.0.0/8"], "127.0.0.1", AddressOrigin::PublicName), Ok(()));
        assert_eq!(
            check(&["127.0.0.0/8"], "::ffff:127.0.0.1", AddressOrigin::PublicName),
            Ok(())
        );
        assert!(check(&["127.0.0.0/8"], "::1", AddressOrigin::PublicName).is_err());
        assert!(check(&["10.0.0.0/8"], "169.254.169.254", AddressOrigin::Literal).is_err());
        // Only the embedded address, which receives the connection, counts.
        assert!(check(&["2002::/16"], "2002:7f00:1::", AddressOrigin::Literal).is_err());
        assert_eq!(check(&[], "203.0.113.7", AddressOrigin::PublicName), Ok(()));
        assert_eq!(check(&[], "2600:1f18::1", AddressOrigin::PublicName), Ok(()));
    }

    #[test]
    fn nodes_may_have_private_and_loopback_addresses() {
        for address in ["127.0.0.1", "10.0.0.1", "::1", "203.0.113.7"] {
            assert_eq!(check(&[], address, AddressOrigin::Node), Ok(()), "{address}");
        }
        for address in ["169.254.169.254", "0.0.0.0", "224.0.0.1"] {
            assert!(check(&[], address, AddressOrigin::Node).is_err(), "{address}");
        }
    }

    #[test]
    fn listeners_of_this_peer_are_always_rejected() {
        let api: SocketAddr = "127.0.0.1:8080".parse().unwrap();
        let web: SocketAddr = "0.0.0.0:80".parse().unwrap();
        let here: IpAddr = "10.0.0.5".parse().unwrap();
        let is_here = |ip: IpAddr| ip == here || ip.is_loopback();
        let is_own = |target| [api, web].into_iter().any(|own| reaches_listener(target, own, is_here));
        let allowed = AllowedTargets {
            networks: vec!["0.0.0.0/0".parse().unwrap(), "::/0".parse().unwrap()],
            hosts: vec![],
        };
        for (address, own) in [
            ("127.0.0.1:8080", true),
            ("[::ffff:127.0.0.1]:8080", true),
            ("[2002:7f00:1::]:8080", true),
            ("0.0.0.0:8080", true),
            ("127.0.0.1:8081", false),
            ("10.0.0.5:80", true),
            ("127.0.0.1:80", true),
            ("10.0.0.6:80", false),
            ("10.0.0.5:8080", false),
        ] {
            for origin in [AddressOrigin::Node, AddressOrigin::Literal] {
                let result = allowed.check_address(address.parse().unwrap(), origin, is_own);
                assert_eq!(
                    matches!(result, Err(ForbiddenAddressError::Own(_))),
                    own,
                    "{address}: {result:?}"
                );
            }
        }
    }

    #[test]
    fn redirects_are_allowed_only_to_configured_hosts() {
        let hosts = ["cdn.example", "*.speed.example"]
            .map(|host| host.parse().unwrap())
            .to_vec();
        let allowed = AllowedTargets {
            networks: Vec::new(),
            hosts,
        };
        let allows = |host: &str| allowed.allows_redirect_to(&Host::Name(host.into()));
        assert!(allows("cdn.example") && allows("a.speed.example") && allows("cdn.example."));
        assert!(!allows("a.cdn.example") && !allows("speed.example") && !allows("evil.example"));
    }
}
