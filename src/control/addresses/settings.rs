//! The settings of a floating address.

use std::net::IpAddr;

use evenkeel_core::model::{Cidr, CommandName};
use evenkeel_core::settings::{Bool, SettingType, Text, ValueError, check_length, quote, section};

const ADDRESS: Text<Cidr> = Text::new(
    "an IP address with the prefix length of its network, \"192.0.2.10/24\"",
    parse_address,
    quote,
);

const INTERFACE: Text<String> = Text::new(
    "the name of a network interface, \"eth0\"",
    |text| Ok(check_length(text, 1, 15)?.to_owned()),
    quote,
);

section! {
    /// A floating address in the settings of a peer.
    #[derive(Clone, Debug, PartialEq)]
    pub struct FloatingAddress {
        /// The address, which no machine may have in its own network settings. The prefix length only helps to find the
        /// interface.
        address: Cidr = ADDRESS.required("192.0.2.10/24").unique_by(Cidr::address),
        /// The network interface that gets the address.
        interface: Option<String> = INTERFACE.optional("the interface that has an address in the same network"),
        /// Returns the address to this peer when it has recovered. Each move ends WebSockets and other long
        /// connections.
        prefer: bool = Bool.default(false),
        /// The `[[command]]` that routes the address to this machine, for clouds and other networks that ignore ARP. It
        /// gets the variables `EVENKEEL_ADDRESS` and `EVENKEEL_PEER`, and may run again while the machine has the
        /// address.
        command: Option<CommandName> = CommandName::SETTING
            .optional("the peer announces the address by ARP or neighbor discovery")
            .refers_to(&["command"]),
    }
}

impl FloatingAddress {
    /// Returns the address without its network.
    pub fn ip(&self) -> IpAddr {
        self.address.address()
    }
}

fn parse_address(text: &str) -> Result<Cidr, ValueError> {
    let range: Cidr = text.parse().map_err(|_| ValueError::new("it is not an IP address"))?;
    let ip = range.address();
    let (first, last) = range.bounds();

    let is_reserved = match ip {
        // Networks of one or two addresses have no reserved ones (RFC 3021).
        IpAddr::V4(ip) => ip.is_broadcast() || last - first > 1 && [first, last].contains(&ip.to_bits().into()),
        IpAddr::V6(ip) => ip.is_unicast_link_local() || last - first > 1 && first == ip.to_bits(),
    };

    if is_reserved || ip.is_unspecified() || ip.is_loopback() || ip.is_multicast() {
        let hint = "write an unused address of the network, such as \"192.0.2.10/24\"";
        return Err(ValueError::new("a machine cannot hold this address for clients").with_hint(hint));
    }
    Ok(range)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_of_machines_are_accepted() {
        for text in [
            "192.0.2.10/24",
            "192.0.2.0",
            "192.0.2.0/31",
            "192.0.3.0/23",
            "2001:db8::10/64",
            "2001:db8::",
        ] {
            assert_eq!(parse_address(text).unwrap().to_string(), text);
        }
        for text in [
            "192.0.2.0/24",
            "192.0.2.255/24",
            "192.0.2.10/33",
            "192.0.2.10:80",
            "0.0.0.0",
            "127.0.0.2/8",
            "224.0.0.18",
            "2001:db8::/64",
            "fe80::10/64",
            "example.com",
        ] {
            assert!(parse_address(text).is_err(), "{text}");
        }
    }
}
