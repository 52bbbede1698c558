//! The causes of missing links that neither time nor a restart removes. Pure.

use std::net::{IpAddr, SocketAddr};

use evenkeel_core::model::PeerId;

use super::{LinkState, LinksSnapshot, TakenId};

/// The size of the first packets of QUIC (RFC 9000, section 14), with the headers of UDP and IPv4. They must not be
/// fragmented. IPv6 guarantees more than it needs.
const MTU_MIN: u32 = 1_228;

/// A cause of missing links.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum LinkObstacle {
    /// Two running processes have the same id.
    TakenId(TakenId),
    /// Another peer advertises the address of this one, so gossip cannot tell them apart.
    SameAddress(PeerId, SocketAddr),
    /// The path to an address does not carry the packets of a handshake.
    SmallMtu {
        /// The address that does not answer.
        address: SocketAddr,
        /// The size of the largest packet on the path.
        mtu: u32,
    },
}

impl LinkObstacle {
    /// Returns true if the other peers refuse this one.
    pub fn is_own_id_taken(&self) -> bool {
        matches!(self, Self::TakenId(TakenId { rival: None, .. }))
    }

    /// Returns the cause, as a sentence without a period.
    pub fn cause(&self) -> String {
        match self {
            Self::TakenId(TakenId { id, rival: None }) => {
                format!("the others refuse this peer, because a running peer has the same id, {id}")
            }
            Self::TakenId(TakenId { id, rival: Some(rival) }) => {
                format!("the machine at {rival} is refused, because it has the same id as the running peer {id}")
            }
            Self::SameAddress(peer, address) => format!("this peer and {peer} both advertise the address {address}"),
            Self::SmallMtu { address, mtu } => {
                format!("the path to {address} has an MTU of {mtu} bytes, and peers need {MTU_MIN}")
            }
        }
    }

    /// Returns the remedy, as whole sentences.
    pub fn remedy(&self) -> &'static str {
        match self {
            Self::TakenId(_) => {
                "If the refused machine is a copy, make it a new peer: run `sudo evenkeel rename NEW-ID` there, or \
                 start it with another --id."
            }
            Self::SameAddress(..) => {
                "On each machine, set `cluster.advertise` to the address at which the others reach it."
            }
            Self::SmallMtu { .. } => "Raise the MTU of the interface or tunnel, or let the peers use another network.",
        }
    }
}

/// Finds the obstacles of a peer that advertises `own_address`. `path_mtu` returns the MTU toward an address.
pub fn find_obstacles(
    links: &LinksSnapshot,
    own_address: SocketAddr,
    path_mtu: impl Fn(IpAddr) -> Option<u32>,
) -> Vec<LinkObstacle> {
    let mut found: Vec<LinkObstacle> = links.taken_ids.iter().cloned().map(LinkObstacle::TakenId).collect();

    for link in &links.peers {
        if link.state == LinkState::Up && link.address == own_address {
            found.push(LinkObstacle::SameAddress(link.id.clone(), own_address));
        }
    }
    for &address in &links.silent_addresses {
        if let Some(mtu) = path_mtu(address.ip())
            && mtu < MTU_MIN
        {
            found.push(LinkObstacle::SmallMtu { address, mtu });
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_address_is_an_obstacle_only_behind_a_small_mtu() {
        let address = SocketAddr::from(([10, 0, 0, 2], 7940));
        let links = LinksSnapshot {
            silent_addresses: vec![address],
            ..LinksSnapshot::default()
        };
        let find = |mtu| find_obstacles(&links, SocketAddr::from(([10, 0, 0, 1], 7940)), |_| mtu);

        assert_eq!(find(Some(1_227)), [LinkObstacle::SmallMtu { address, mtu: 1_227 }]);
        assert_eq!(find(Some(1_228)), []);
        assert_eq!(find(None), []);
    }
}
