//! The addresses in `[cluster]` at which peers are reached: of this peer, and of the seeds.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use evenkeel_cluster::gossip::Seed;
use evenkeel_cluster::wire::AdvertisedAddress;
use evenkeel_core::settings::{Text, ValueError, quote, shorten};

/// Default port for connections between peers.
pub(super) const PORT: u16 = 7_940;

/// Setting type for an address of this machine. `None`: the port is that of `listen`.
pub(super) const ADVERTISED: Text<(IpAddr, Option<u16>)> = Text::new(
    "an IP address to which other peers can connect, \"10.0.0.1:7940\"; without a port, it has that of `listen`",
    |text| {
        let address = text.parse().map(|address: SocketAddr| (address.ip(), Some(address.port())));
        let address = address.or_else(|_| text.parse().map(|ip| (ip, None)));
        let (ip, port) = address.map_err(|_| ValueError::new("it is not an IP address"))?;
        match AdvertisedAddress::new(SocketAddr::new(ip, port.unwrap_or(PORT))) {
            Some(_) => Ok((ip, port)),
            None => Err(ValueError::new("other peers cannot connect to it; write one address of this machine")),
        }
    },
    |(ip, port)| port.map_or_else(|| quote(ip), |port| quote(&SocketAddr::new(*ip, port))),
);

pub(super) const SEED: Text<Seed> = Text::new(
    "addresses or host names, each with a port: \"10.0.0.1:7940\", \"peers.internal:7940\"",
    parse_seed,
    |seed| match seed {
        Seed::Address(address) => quote(address),
        Seed::Name(name, port) => format!("\"{name}:{port}\""),
    },
);

fn parse_seed(text: &str) -> Result<Seed, ValueError> {
    if let Ok(address) = text.parse::<SocketAddr>() {
        return match AdvertisedAddress::new(address) {
            Some(_) => Ok(Seed::Address(address)),
            None => Err(ValueError::new(format!("peers cannot connect to {address}"))),
        };
    }
    let hint = format!("write host:port, such as \"10.0.0.1:{PORT}\" or \"[2001:db8::1]:{PORT}\"");
    let is_label = |label: &str| {
        !label.is_empty() && label.len() <= 63 && label.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b))
    };
    let is_name = |name: &str| name.len() <= 253 && name.split('.').all(is_label);
    let why = match text.rsplit_once(':').map(|(name, port)| (name, port.parse::<u16>())) {
        Some((name, _)) if !is_name(name.strip_suffix('.').unwrap_or(name)) => "is neither an address nor a host name",
        Some((name, Ok(port @ 1..))) => return Ok(Seed::Name(name.to_owned(), port)),
        _ => "has no port from 1 to 65535",
    };
    Err(ValueError::new(format!("\"{}\" {why}", shorten(text))).with_hint(hint))
}

/// Returns the address to which other peers connect if the settings have none; `None` if it is known only after the
/// start, or not at all.
pub(super) fn default_advertise(
    listen: SocketAddr,
    outgoing_address: impl Fn(IpAddr) -> Option<IpAddr>,
) -> Option<AdvertisedAddress> {
    if listen.port() == 0 {
        return None;
    }
    let address = if listen.ip().is_unspecified() {
        // A socket for all IPv6 addresses accepts IPv4, too.
        outgoing_address(listen.ip()).or_else(|| outgoing_address(Ipv4Addr::UNSPECIFIED.into()))?
    } else {
        listen.ip()
    };
    AdvertisedAddress::new(SocketAddr::new(address, listen.port()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_listen_address_is_replaced_by_the_outgoing_address() {
        let own: IpAddr = "10.0.0.7".parse().unwrap();
        for (listen, own, advertised) in [
            ("0.0.0.0:7945", Some(own), Some("10.0.0.7:7945")),
            ("0.0.0.0:7945", None, None),
            ("[::]:7945", Some(own), Some("10.0.0.7:7945")),
            ("0.0.0.0:0", Some(own), None),
            ("10.0.0.1:7945", Some(own), Some("10.0.0.1:7945")),
        ] {
            let found = default_advertise(listen.parse().unwrap(), |family| own.filter(|_| family.is_ipv4()));
            let found = found.map(|address| address.get().to_string());
            assert_eq!(found.as_deref(), advertised, "{listen} {own:?}");
        }
    }
}
