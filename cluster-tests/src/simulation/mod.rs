//! Simulates a cluster from a seed. Each peer runs all parts of a real one, its workers and its API, in virtual time. The same seed
//! produces the same trace, so a failure can be replayed. `src/bin/simulate.rs` is the command.
//!
//! | files | job |
//! | --- | --- |
//! | `peers.rs`, `process.rs`, `setup.rs` | run the peers in lockstep; one running peer; their settings |
//! | `machine.rs`, `sockets/`, `segment.rs`, `authority.rs`, `driver.rs` | the fakes around a peer |
//! | `nodes.rs`, `node_server.rs`, `clients.rs`, `bodies.rs` | HTTP servers and clients on those sockets |
//! | `system.rs` | makes random numbers and clocks of the process deterministic |
//! | `faults.rs` | injects random faults |
//! | `scenario.rs`, `invariants.rs`, `catalogs.rs` | scenarios and invariants for gossip and health checks |
//! | `regions.rs` | the scenario for peers that are far from each other |
//! | `quiet_peers.rs` | the scenario for peers without a vote in private regions |
//! | `unused_peers.rs` | the scenario for peers that have run alone, and get a list of seeds |
//! | `machine_changes/` | the scenario for any lists of seeds, and for machines that are cloned, restored and retired |
//! | `transient_peers/` | the scenario for programs that embed a peer, offer services and call each other |
//! | `traffic/` | the scenarios for requests: with random faults, and with the times that the manual promises |
//! | `cases/` | the scenarios that tell one story after the other: alerts, outages, shifts and failing nodes |
//! | `shared_state/` | clients and invariants for everything else that peers share |

mod authority;
mod bodies;
mod cases;
mod catalogs;
mod clients;
mod driver;
mod faults;
mod invariants;
mod machine;
mod machine_changes;
mod node_server;
mod nodes;
mod peers;
mod process;
mod quiet_peers;
mod regions;
pub mod scenario;
mod segment;
mod setup;
mod shared_state;
mod sockets;
pub mod system;
pub mod trace;
mod traffic;
mod transient_peers;
mod unused_peers;

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use evenkeel::sys::Rng;

/// Describes a violated invariant.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Violation(pub String);

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns a random time from `least` to `most` milliseconds.
fn random_time(rng: &mut Rng, (least, most): (usize, usize)) -> Duration {
    Duration::from_millis((least + rng.below(most - least)) as u64)
}

/// Returns a random one of `items`; `None` if there are none.
fn choose<T: Copy>(rng: &mut Rng, items: &[T]) -> Option<T> {
    items.get(rng.below(items.len().max(1))).copied()
}
