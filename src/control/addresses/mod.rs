//! Floating addresses: IP addresses that one of several peers holds, and that another one takes when it fails.
//! [Decision 23](../../../docs/decisions/0023-floating-addresses.md) has the reasons for the design.
//!
//! Peers with the same address send each other their [`Claim`] five times a second. They need no leader.
//!
//! - `machine/` decides when this peer takes, hands over and releases one address, and `choice.rs` which peer should
//!   hold it. Both are pure.
//! - `kernel.rs` carries out the decisions, with `netlink.rs` for the addresses of interfaces and `frame.rs` for ARP
//!   and neighbor discovery.
//! - `part.rs` connects them with the other peers, and `handle.rs` with the rest of this one.

mod choice;
mod claim;
mod frame;
mod handle;
mod kernel;
mod machine;
mod netlink;
mod obstacle;
mod part;
#[cfg(test)]
mod released;
mod settings;
mod simulation;

pub use claim::{AddressReport, Claim, Holding, MoveCause};
pub use handle::{AddressHandle, AddressRequest, AddressResponse};
pub use kernel::{AddressFitError, PermissionError, check_interface, check_permissions};
pub use machine::{Service, Vacating};
pub use obstacle::MoveError;
pub use part::ListenerAccess;
pub use settings::FloatingAddress;
pub use simulation::SimulatedInterface;
