//! The messages that peers with floating addresses send each other, as JSON.

use std::fmt;
use std::net::IpAddr;

use evenkeel_core::model::PeerId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The state of all floating addresses of a peer.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct AddressReport {
    /// True if another process is about to take the place of this one. It keeps its addresses, and takes no others.
    pub is_restarting: bool,
    /// One claim for each address in the settings of the peer.
    pub claims: Vec<Claim>,
}

impl AddressReport {
    /// Returns the claim to an address, if the peer has it in its settings.
    pub fn claim(&self, address: IpAddr) -> Option<&Claim> {
        self.claims.iter().find(|claim| claim.address == address)
    }
}

/// The state of one floating address at one peer.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Claim {
    /// The floating address.
    pub address: IpAddr,
    /// The number of pools in which the peer has a usable node; `None`: it cannot serve clients at this address.
    pub usable_pools: Option<u16>,
    /// True if the settings of the peer have `prefer`.
    pub is_preferred: bool,
    /// The number of times that a peer has taken the address, as far as this one knows.
    pub term: u32,
    /// The hardware address of the interface of the peer.
    pub hardware: Option<HardwareAddress>,
    /// Present if the peer holds the address.
    pub holding: Option<Holding>,
    /// Text for users about a fault that concerns the address.
    pub obstacle: Option<String>,
}

impl Claim {
    /// Returns true if the peer holds the address, and clients reach it there.
    pub fn is_routed(&self) -> bool {
        self.holding.as_ref().is_some_and(|holding| !holding.is_routing)
    }

    /// Returns the priority of the peer with this claim.
    pub(super) fn priority(&self, peer: &PeerId) -> Priority {
        let tie_break = xxhash_rust::xxh3::xxh3_64(peer.as_str().as_bytes());
        let fitness = self.usable_pools.map_or(0, |pools| pools.saturating_add(1));
        let is_doubtful = self.holding.as_ref().is_some_and(|holding| holding.is_doubtful);
        Priority {
            fitness,
            term: if is_doubtful { 0 } else { self.term },
            tie_break,
        }
    }
}

/// The state of an address at its holder.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Holding {
    /// The time at which the peer took the address, in milliseconds since 1970.
    pub since_ms: u64,
    /// The reason why the peer took the address.
    pub cause: MoveCause,
    /// True while the command runs that routes the address to the peer.
    pub is_routing: bool,
    /// True if no client has connected since the peer took the address from a silent one. The peer may be cut off
    /// itself, so any other holder wins against it.
    pub is_doubtful: bool,
    /// The handover that is in progress.
    pub handover: Option<Handover>,
}

/// The move of an address to a peer that its holder has chosen.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Handover {
    /// The next holder.
    pub to: PeerId,
    /// The reason for the move.
    pub cause: MoveCause,
    /// True once the holder has finished its requests, so that the other peer may take the address.
    pub is_offered: bool,
}

/// The reason why a peer holds an address.
#[derive(Clone, Copy, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveCause {
    /// No peer had held it before.
    Start,
    /// The process that this one has replaced held it.
    Restart,
    /// Its holder failed.
    Failure,
    /// Its holder shut down, or stopped accepting connections.
    Shutdown,
    /// Its holder had usable nodes in fewer pools.
    Nodes,
    /// The settings of this peer have `prefer`.
    Prefer,
    /// Its holder had more addresses.
    Spread,
    /// An operator moved it.
    Operator,
    /// A reason that this version does not know.
    #[serde(other)]
    Unknown,
}

/// The rank of a holder. Of two peers that hold the same address, the one with the lower priority releases it.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Priority {
    /// The number of usable pools plus one; 0: the peer cannot serve clients.
    pub(super) fitness: u16,
    /// The later holder wins, because clients have moved there.
    pub(super) term: u32,
    pub(super) tie_break: u64,
}

/// The Ethernet address of an interface.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct HardwareAddress(pub(super) [u8; 6]);

impl fmt::Display for HardwareAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.map(|byte| format!("{byte:02x}")).join(":"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Peers of different versions read each other's reports.
    #[test]
    fn the_encoding_of_a_report_is_the_same_in_all_versions() {
        let json = r#"{"is_restarting":false,"claims":[{"address":"192.0.2.10","usable_pools":2,"is_preferred":true,
            "term":7,"hardware":[2,0,0,0,0,1],"holding":{"since_ms":5,"cause":"failure","is_routing":false,
            "is_doubtful":false,"handover":{"to":"lb-2","cause":"operator","is_offered":true}},"obstacle":null}]}"#;
        let report: AddressReport = serde_json::from_str(json).unwrap();
        assert_eq!(
            serde_json::to_string(&report).unwrap(),
            json.split_whitespace().collect::<String>()
        );
        assert_eq!(
            serde_json::from_str::<MoveCause>("\"later\"").unwrap(),
            MoveCause::Unknown
        );
    }
}
