//! Simulates a cluster from a seed. Many peers run the product's own view, health checks, gossip and hints in virtual
//! time, over in-memory links and with simulated nodes. The same seed produces the same trace, so a failure can be
//! replayed.
//!
//! [`peers`] runs the peers in lockstep, [`nodes`] simulates the nodes, [`faults`] injects random faults,
//! [`invariants`] checks invariants, and [`scenario`] combines them. [`catalogs`] is the only scenario that adds and
//! removes nodes. [`system`] makes random numbers and clocks of the process deterministic. `src/bin/simulate.rs` is the
//! command.

mod bare_peer;
pub mod catalogs;
pub mod faults;
pub mod invariants;
pub mod nodes;
pub mod peers;
pub mod scenario;
pub mod system;
pub mod trace;

/// Describes a violated invariant.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Violation(pub String);
