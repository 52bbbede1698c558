//! Chooses the address that a joining peer advertises. Links and gossip tell peers apart by it, so it must be unique.

use std::net::{IpAddr, SocketAddr};

use evenkeel_core::model::PeerId;

use super::machine::{AddressArgs, wildcard_ip};
use crate::api::client::CliError;
use crate::config::CLUSTER_PORT;

/// The first port for peers behind a router. All are below those that Linux gives to outgoing connections.
const LOCAL_PORT_FIRST: u16 = 20_000;
/// Number of such ports. Each is followed by its traffic port.
const LOCAL_PORTS: u16 = 4_999;

/// The place of a joining machine in the network.
pub(super) struct NetworkPosition {
    /// Its address as the inviting peer sees it.
    pub(super) seen_at: IpAddr,
    /// The address from which it sends to the inviting peer.
    pub(super) source: Option<IpAddr>,
    /// The address of its default route, which a peer advertises by itself if a seed is behind that route.
    pub(super) outgoing: Option<IpAddr>,
    /// The value of `cluster.listen`, from the command or the file.
    pub(super) listen: Option<SocketAddr>,
    /// True if no peer of another region needs to dial it.
    pub(super) is_carrier: bool,
    /// The addresses of the other running peers.
    pub(super) taken: Vec<SocketAddr>,
}

impl NetworkPosition {
    /// Returns the addresses for the settings of a peer for which the user has not set `advertise`.
    pub(super) fn choose_addresses(&self, id: &PeerId) -> Result<AddressArgs, CliError> {
        let listen_ip = self.listen.map(|listen| listen.ip()).filter(|ip| !ip.is_unspecified());
        let port = self.listen.map_or(CLUSTER_PORT, |listen| listen.port());
        let shares_router = self.taken.contains(&SocketAddr::new(self.seen_at, port));

        let mut ip = listen_ip.unwrap_or(self.seen_at);
        let mut listen = self.listen;
        // The public address of a cloud machine leads to it. That of a home leads only to the router.
        if let Some(source) = self.source
            && source != self.seen_at
            && (self.is_carrier || shares_router)
        {
            ip = listen_ip.unwrap_or(source);
            let local = listen.unwrap_or_else(|| SocketAddr::new(wildcard_ip(ip), self.unique_port(id)));
            let advertised = SocketAddr::new(ip, local.port());
            if self.taken.contains(&advertised) {
                return Err(CliError::new(
                    format_args!("Another peer has the address {advertised} in its own network"),
                    "Nothing was changed. Choose another port with --listen.",
                ));
            }
            listen = Some(local);
        }

        // Without `advertise`, a peer follows a new address from DHCP at its next start.
        let finds_address = listen_ip.is_some() || (self.outgoing == Some(ip) && self.source == Some(ip));
        Ok(AddressArgs {
            listen,
            advertise: (!finds_address).then_some(ip),
        })
    }

    /// Returns a port that no running peer has, because many homes have the same addresses. It depends on the id, to
    /// differ also from the ports of peers that are switched off or join at the same time.
    fn unique_port(&self, id: &PeerId) -> u16 {
        let mix = |hash: u16, byte: u8| hash.wrapping_mul(257).wrapping_add(u16::from(byte));
        let first = id.as_str().bytes().fold(0, mix) % LOCAL_PORTS;

        (first..first + LOCAL_PORTS)
            .map(|index| LOCAL_PORT_FIRST + 2 * (index % LOCAL_PORTS))
            .find(|port| self.taken.iter().all(|other| other.port() != *port))
            .unwrap_or(CLUSTER_PORT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn behind_nat(is_carrier: bool) -> NetworkPosition {
        NetworkPosition {
            seen_at: "203.0.113.9".parse().unwrap(),
            source: "192.168.1.20".parse().ok(),
            outgoing: "192.168.1.20".parse().ok(),
            listen: None,
            is_carrier,
            taken: Vec::new(),
        }
    }

    fn advertised(position: &NetworkPosition, id: &str) -> SocketAddr {
        let chosen = position.choose_addresses(&id.parse().unwrap()).unwrap();
        let port = chosen.listen.map_or(CLUSTER_PORT, |listen| listen.port());
        SocketAddr::new(chosen.advertise.or(position.outgoing).unwrap(), port)
    }

    #[test]
    fn only_one_peer_advertises_the_address_of_a_router() {
        let mut position = behind_nat(false);
        let first = advertised(&position, "a");
        assert_eq!(first.to_string(), "203.0.113.9:7940");

        position.taken.push(first);
        assert_eq!(advertised(&position, "b").to_string(), "192.168.1.20:20196");
    }

    #[test]
    fn homes_with_the_same_local_address_get_different_ports() {
        let mut position = behind_nat(true);
        let first = advertised(&position, "a");
        assert_eq!(first.to_string(), "192.168.1.20:20194");
        assert_eq!(advertised(&position, "c").port(), 20_198);

        position.taken.push(first);
        assert_eq!(advertised(&position, "a").port(), 20_196);

        position.listen = Some(first);
        assert!(position.choose_addresses(&"a".parse().unwrap()).is_err());
    }

    #[test]
    fn a_carrier_without_nat_keeps_the_default_port() {
        let mut position = behind_nat(true);
        position.source = Some(position.seen_at);
        assert_eq!(advertised(&position, "a").to_string(), "203.0.113.9:7940");
    }
}
