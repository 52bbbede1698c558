//! Tells public IP addresses from those that only this machine or its network can reach.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The kind of an IP address, as far as it decides whether the peer may connect to it for others.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum AddressKind {
    /// Addresses on the internet.
    Public,
    /// Private networks: RFC 1918, 4193 and 6598.
    Private,
    /// Loopback addresses.
    Loopback,
    /// Link-local addresses.
    LinkLocal,
    /// Metadata services of clouds, which give credentials to machines.
    Metadata,
    /// The unspecified address, which leads to this machine.
    Unspecified,
    /// Multicast addresses.
    Multicast,
    /// Reserved addresses, which no host on the internet has.
    Reserved,
}

impl fmt::Display for AddressKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Public => "a public address",
            Self::Private => "a private address",
            Self::Loopback => "a loopback address",
            Self::LinkLocal => "a link-local address",
            Self::Metadata => "the address of a cloud metadata service",
            Self::Unspecified => "the unspecified address",
            Self::Multicast => "a multicast address",
            Self::Reserved => "a reserved address",
        })
    }
}

/// Returns the IPv4 address that an IPv6 address contains in one of several formats, or the address itself.
pub fn unwrap_embedded_ipv4(ip: IpAddr) -> IpAddr {
    let IpAddr::V6(v6) = ip else { return ip };
    let [a, b, c, d, e, f, g, h] = v6.segments();
    let v4 = |high: u16, low: u16| IpAddr::V4(Ipv4Addr::from(u32::from(high) << 16 | u32::from(low)));
    match (a, b, c, d, e, f) {
        // IPv4-mapped, ::ffff:a.b.c.d, and IPv4-translated, ::ffff:0:a.b.c.d (RFC 4291, 2765).
        (0, 0, 0, 0, 0, 0xffff) | (0, 0, 0, 0, 0xffff, 0) => v4(g, h),
        // IPv4-compatible, ::a.b.c.d, except :: and ::1.
        (0, 0, 0, 0, 0, 0) if g != 0 || h > 1 => v4(g, h),
        // 6to4 (RFC 3056).
        (0x2002, high, low, ..) => v4(high, low),
        // NAT64 with the well-known prefix and with the prefix for local use (RFC 6052, 8215).
        (0x64, 0xff9b, 0, 0, 0, 0) | (0x64, 0xff9b, 1, ..) => v4(g, h),
        // Teredo, which inverts the bits of the address (RFC 4380).
        (0x2001, 0, ..) => v4(!g, !h),
        _ => ip,
    }
}

impl AddressKind {
    /// Returns the kind of an address, or of the IPv4 address that it contains.
    pub fn from_ip(ip: IpAddr) -> Self {
        match unwrap_embedded_ipv4(ip) {
            IpAddr::V4(ip) => classify_ipv4(ip),
            IpAddr::V6(ip) => classify_ipv6(ip),
        }
    }
}

fn classify_ipv4(ip: Ipv4Addr) -> AddressKind {
    /// Metadata addresses of Amazon, Google, Microsoft and others; of containers at Amazon; of Alibaba; of Oracle; and
    /// of the host agent of Microsoft.
    const METADATA: [Ipv4Addr; 5] = [
        Ipv4Addr::new(169, 254, 169, 254),
        Ipv4Addr::new(169, 254, 170, 2),
        Ipv4Addr::new(100, 100, 100, 200),
        Ipv4Addr::new(192, 0, 0, 192),
        Ipv4Addr::new(168, 63, 129, 16),
    ];

    match ip.octets() {
        _ if METADATA.contains(&ip) => AddressKind::Metadata,
        [0, ..] => AddressKind::Unspecified,
        [127, ..] => AddressKind::Loopback,
        [169, 254, ..] => AddressKind::LinkLocal,
        [10, ..] | [172, 16..=31, ..] | [192, 168, ..] | [100, 64..=127, ..] | [198, 18..=19, ..] => {
            AddressKind::Private
        }
        [192, 0, 0, _] | [240..=255, ..] => AddressKind::Reserved,
        [224..=239, ..] => AddressKind::Multicast,
        _ => AddressKind::Public,
    }
}

fn classify_ipv6(ip: Ipv6Addr) -> AddressKind {
    /// Metadata addresses of Amazon and Google.
    const METADATA: [Ipv6Addr; 2] = [
        Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254),
        Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254),
    ];
    match ip.segments() {
        _ if METADATA.contains(&ip) => AddressKind::Metadata,
        [0, 0, 0, 0, 0, 0, 0, 0] => AddressKind::Unspecified,
        [0, 0, 0, 0, 0, 0, 0, 1] => AddressKind::Loopback,
        [0xfe80..=0xfebf, ..] => AddressKind::LinkLocal,
        [0xfc00..=0xfdff, ..] | [0xfec0..=0xfeff, ..] => AddressKind::Private,
        [0xff00..=0xffff, ..] => AddressKind::Multicast,
        [0x2000..=0x3fff, ..] => AddressKind::Public,
        _ => AddressKind::Reserved,
    }
}
