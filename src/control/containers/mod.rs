//! The containers of nodes, as the drivers of all peers know them.
//!
//! `engines.rs` asks for the state of a container wherever its engine is. `reused_addresses/` keeps requests away
//! from addresses at which the container of another node may answer.

mod engines;
mod reused_addresses;

pub use engines::ContainerEngines;
pub use reused_addresses::address_problems_child;
