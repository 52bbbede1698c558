//! The faults that keep a peer from holding or moving an address, with their words for users.

use std::net::IpAddr;

use evenkeel_core::model::PeerId;
use serde::{Deserialize, Serialize};

use super::claim::HardwareAddress;
use crate::problems::{Problem, ProblemCode};

/// A fault that concerns a floating address at this peer.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub(super) enum HoldError {
    #[error("no interface has an address in its network")]
    NoNetwork,
    #[error("there is no interface {0:?}")]
    NoInterface(String),
    #[error("interface {0} is down")]
    InterfaceDown(String),
    #[error("interface {0} does not use ARP")]
    NoArp(String),
    #[error("another program has put it on an interface of this machine")]
    Configured,
    #[error("it is the default gateway of this machine")]
    Gateway,
    #[error("it is the address of peer {0}")]
    OfPeer(PeerId),
    #[error("it is moving to interface {0}")]
    InterfaceChanged(String),
    #[error("a machine that is no peer uses it ({0})")]
    Stranger(HardwareAddress),
    #[error("its command failed: {0}")]
    Command(String),
    #[error("the kernel reports: {0}")]
    Kernel(String),
}

impl HoldError {
    /// Describes the fault as a problem of this peer.
    pub(super) fn to_problem(&self, address: IpAddr) -> Problem {
        let advice = match self {
            Self::NoNetwork | Self::NoInterface(_) => "Correct `address` or `interface` in [[address]].",
            Self::InterfaceDown(_) => "Check the cable and the network settings of the machine.",
            Self::NoArp(_) => "Set `command` in [[address]], or choose another interface.",
            Self::Configured => "Remove it from the network settings of the machine, and stop keepalived.",
            Self::Gateway | Self::OfPeer(_) => "Choose an unused address of the network.",
            Self::InterfaceChanged(_) => "Wait a few seconds. The peer tries again.",
            Self::Stranger(_) => {
                "Remove it from that machine, or choose another address. If that is a peer, see `evenkeel peers`."
            }
            Self::Command(_) => "Run the command by hand to find the cause. The peer tries again.",
            Self::Kernel(_) => "Check the permissions of the service. The peer tries again.",
        };
        let message = format!("This peer cannot use the floating address {address}: {self}.");
        Problem {
            name: address.to_string(),
            ..Problem::new(ProblemCode::AddressUnusable, message, advice)
        }
    }
}

/// Describes an address that no peer holds.
pub(super) fn not_held(address: IpAddr) -> Problem {
    let message = format!("No peer holds the floating address {address}.");
    let advice = "`evenkeel addresses` shows the reason of each peer.";
    Problem {
        name: address.to_string(),
        ..Problem::new(ProblemCode::AddressNotHeld, message, advice)
    }
}

/// The reason why an address cannot be moved by hand.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize, thiserror::Error)]
pub enum MoveError {
    /// The peer that got the request does not hold the address.
    #[error("no peer that responds holds it")]
    NotHeld,
    /// The address is moving already, or its holder restarts.
    #[error("it is moving already, or its holder is restarting")]
    Busy,
    /// The chosen peer cannot take the address.
    #[error(
        "{0} does not respond, does not have it in its settings, or cannot serve its clients as well as its holder"
    )]
    Unfit(PeerId),
    /// No other peer can take the address.
    #[error("no other peer can serve its clients as well as its holder")]
    NoSuccessor,
    /// The address would return to a peer with `prefer`.
    #[error("it would return to {0}, which has `prefer` in its settings")]
    Preferred(PeerId),
}
