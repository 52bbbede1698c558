//! The entries of `carry_to`. Pure.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::{Component, PathBuf};

use evenkeel_core::model::{Cidr, Host};
use evenkeel_core::settings::{Text, ValueError, quote};

/// Ranges that lead to this machine or to the metadata service of its cloud, each with its prefix length.
const SPECIAL: [(IpAddr, u8); 6] = [
    (IpAddr::V4(Ipv4Addr::LOCALHOST), 8),
    (IpAddr::V4(Ipv4Addr::UNSPECIFIED), 8),
    (IpAddr::V4(Ipv4Addr::new(169, 254, 0, 0)), 16),
    (IpAddr::V6(Ipv6Addr::LOCALHOST), 128),
    (IpAddr::V6(Ipv6Addr::UNSPECIFIED), 128),
    (IpAddr::V6(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0)), 10),
];

/// An entry of `carry_to`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum CarryRule {
    /// All ports of a range of addresses.
    Range(Cidr),
    /// Some ports of a range of addresses.
    Ports(Cidr, RangeInclusive<u16>),
    /// A Unix socket, or a folder with sockets.
    Socket(PathBuf),
}

impl CarryRule {
    /// Setting type for an entry of `carry_to`.
    pub const SETTING: Text<Self> = Text::new(
        "IP addresses or ranges, with or without ports, such as \"10.3.0.0/16\", \"10.3.0.7:8000-8009\" and \
         \"[fd00::/64]:80\", or sockets and their folders: \"unix:/run/apps\"",
        |text| {
            Self::parse(text).ok_or_else(|| {
                let hint = "write the addresses of the nodes without a host name, such as \"10.3.0.0/24:8000\"";
                ValueError::new("it is neither an IP address, nor a range, nor a socket").with_hint(hint)
            })
        },
        quote,
    );

    /// Parses a socket (`unix:/run/apps`), a range (`10.3.0.0/16`), or a range with ports (`10.3.0.7:8000-8009`,
    /// `[fd00::/64]:80`). Returns `None` for any other text.
    fn parse(text: &str) -> Option<Self> {
        if let Some(path) = text.strip_prefix("unix:") {
            return path.starts_with('/').then(|| Self::Socket(path.into()));
        }
        if let Ok(range) = text.parse() {
            return Some(Self::Range(range));
        }

        let (range, ports) = text.rsplit_once(':')?;
        let range = range
            .strip_prefix('[')
            .and_then(|range| range.strip_suffix(']'))
            .unwrap_or(range);

        let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
        let ports: RangeInclusive<u16> = first.parse().ok()?..=last.parse().ok()?;
        if ports.is_empty() || ports.contains(&0) {
            return None;
        }

        Some(Self::Ports(range.parse().ok()?, ports))
    }

    /// Returns whether the rule permits a connection to a host at this address.
    pub(crate) fn permits(&self, host: &Host, address: SocketAddr) -> bool {
        match (self, host.socket_path()) {
            (Self::Socket(permitted), Some(path)) => {
                path.starts_with(permitted) && !path.components().any(|part| part == Component::ParentDir)
            }
            (Self::Range(range), None) => includes(range, address.ip()),
            (Self::Ports(range, ports), None) => includes(range, address.ip()) && ports.contains(&address.port()),
            _ => false,
        }
    }
}

/// Returns whether a range includes an address. It includes special addresses only if it has no others.
fn includes(range: &Cidr, ip: IpAddr) -> bool {
    let special = SPECIAL.iter().filter_map(|(network, bits)| Cidr::new(*network, *bits));
    let mut narrower = special.filter(|special| range.prefix_bits() < special.prefix_bits());
    range.contains(ip) && !narrower.any(|special| special.contains(ip))
}

impl fmt::Display for CarryRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Range(range) => write!(f, "{range}"),
            Self::Socket(path) => write!(f, "unix:{}", path.display()),
            Self::Ports(range, ports) => {
                if range.is_v6() {
                    write!(f, "[{range}]:{}", ports.start())?;
                } else {
                    write!(f, "{range}:{}", ports.start())?;
                }
                if ports.end() > ports.start() {
                    write!(f, "-{}", ports.end())?;
                }
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_shown_as_written_and_invalid_ones_are_rejected() {
        for text in ["10.3.0.0/16:80", "10.3.0.0/16:80-90", "[fd00::/64]:443"] {
            assert_eq!(CarryRule::parse(text).unwrap().to_string(), text);
        }
        for text in [
            "10.3.0.1:0",
            "10.3.0.1:90-80",
            "10.3.0.1:",
            "10.3.0.1:65536",
            "nas:80",
            "unix:app",
        ] {
            assert_eq!(CarryRule::parse(text), None, "{text}");
        }
    }
}
