//! Ranges of IP addresses.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::settings::{Text, parse_text, quote};

/// A range of IP addresses: `10.0.0.0/8`, `2001:db8::/32`, or a single address.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Cidr {
    network: IpAddr,
    prefix_bits: u8,
}

/// The error for a text that is neither an IP address nor a range of them.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{0:?} is neither an IP address nor a range such as 10.0.0.0/8")]
pub struct CidrError(String);

fn bits_and_width(ip: IpAddr) -> (u128, u8) {
    match ip {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96, 32),
        IpAddr::V6(ip) => (ip.to_bits(), 128),
    }
}

impl Cidr {
    /// Setting type for a range of addresses.
    pub const SETTING: Text<Self> = Text::new("IP addresses or ranges, \"10.0.0.0/8\"", parse_text, quote);

    /// Creates the range of all addresses whose first `prefix_bits` bits are those of `network`. Returns `None` if an
    /// address has fewer bits. A range of IPv4-mapped IPv6 addresses (`::ffff:10.0.0.0/104`) becomes one of IPv4
    /// addresses, because [`Self::contains`] treats such addresses as IPv4.
    pub fn new(network: IpAddr, prefix_bits: u8) -> Option<Self> {
        /// Length of the prefix that all IPv4-mapped addresses have.
        const MAPPED_BITS: u8 = 96;
        if prefix_bits > bits_and_width(network).1 {
            return None;
        }
        let is_mapped = network.is_ipv6() && network.to_canonical().is_ipv4() && prefix_bits >= MAPPED_BITS;
        Some(if is_mapped {
            Self {
                network: network.to_canonical(),
                prefix_bits: prefix_bits - MAPPED_BITS,
            }
        } else {
            Self { network, prefix_bits }
        })
    }

    /// Returns whether the range contains `ip`. An IPv4-mapped IPv6 address (`::ffff:a.b.c.d`) counts as IPv4.
    pub fn contains(&self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        if ip.is_ipv4() != self.network.is_ipv4() {
            return false;
        }
        let mask = u128::MAX.checked_shl(128 - u32::from(self.prefix_bits)).unwrap_or(0);
        bits_and_width(ip).0 & mask == bits_and_width(self.network).0 & mask
    }

    /// Returns the address as it was written, before the prefix length.
    pub fn address(&self) -> IpAddr {
        self.network
    }

    /// Returns the same range, written with its first address.
    #[must_use]
    pub fn normalized(self) -> Self {
        let (first, _) = self.bounds();
        let network = match u32::try_from(first) {
            Ok(first) if !self.is_v6() => IpAddr::V4(first.into()),
            _ => IpAddr::V6(first.into()),
        };
        Self { network, ..self }
    }

    /// Returns whether this is an IPv6 range.
    pub fn is_v6(&self) -> bool {
        self.network.is_ipv6()
    }

    /// Returns the first and the last address of the range as numbers.
    pub fn bounds(&self) -> (u128, u128) {
        let (number, width) = match self.network {
            IpAddr::V4(ip) => (u128::from(ip.to_bits()), 32),
            IpAddr::V6(ip) => (ip.to_bits(), 128),
        };
        let free = u32::from(width - self.prefix_bits);
        let rest = 1u128.checked_shl(free).map_or(u128::MAX, |count| count - 1);
        (number & !rest, number | rest)
    }

    /// Returns the length of the prefix in bits. Of two ranges that contain the same address, the one with the longer
    /// prefix is more specific.
    pub fn prefix_bits(&self) -> u8 {
        self.prefix_bits
    }
}

/// Writes the range as in settings. A single address has no prefix length.
impl fmt::Display for Cidr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.prefix_bits == bits_and_width(self.network).1 {
            write!(f, "{}", self.network)
        } else {
            write!(f, "{}/{}", self.network, self.prefix_bits)
        }
    }
}

impl From<IpAddr> for Cidr {
    fn from(ip: IpAddr) -> Self {
        let network = ip.to_canonical();
        Self {
            network,
            prefix_bits: bits_and_width(network).1,
        }
    }
}

impl Serialize for Cidr {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Cidr {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

impl FromStr for Cidr {
    type Err = CidrError;

    fn from_str(text: &str) -> Result<Self, CidrError> {
        let error = || CidrError(text.to_owned());
        let (ip, prefix) = match text.split_once('/') {
            Some((ip, prefix)) => (ip, Some(prefix)),
            None => (text, None),
        };
        let network: IpAddr = ip.parse().map_err(|_| error())?;
        let prefix_bits = match prefix {
            Some(prefix) => prefix.parse().map_err(|_| error())?,
            None => bits_and_width(network).1,
        };
        Self::new(network, prefix_bits).ok_or_else(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_contains_only_its_addresses() {
        for (range, inside, outside) in [
            ("10.0.0.0/8", "10.255.0.1", "11.0.0.1"),
            ("192.0.2.7", "192.0.2.7", "192.0.2.8"),
            ("0.0.0.0/0", "203.0.113.9", "::1"),
            ("2001:db8::/32", "2001:db8:ffff::1", "2001:db9::1"),
            ("127.0.0.0/8", "::ffff:127.0.0.1", "::1"),
            ("::ffff:10.0.0.0/104", "10.255.0.1", "11.0.0.1"),
            ("::ffff:192.0.2.7", "::ffff:192.0.2.7", "192.0.2.8"),
        ] {
            let range: Cidr = range.parse().unwrap();
            assert!(range.contains(inside.parse().unwrap()), "{range:?} {inside}");
            assert!(!range.contains(outside.parse().unwrap()), "{range:?} {outside}");
        }
        for invalid in ["", "10.0.0.0/33", "10.0.0/8", "::/129", "a/8", "10.0.0.0/"] {
            assert!(invalid.parse::<Cidr>().is_err(), "{invalid}");
        }
    }
}
