//! One cluster with all features at the same time: packaged machines that begin with the latest release.
//!
//! - `cluster.rs` has the machines, `upgrade.rs` installs and upgrades them, and `features.rs` adds everything else.
//! - `servers.rs` and `programs.rs` serve the `sites.rs`. `clients.rs` sends requests, `page.rs` signs the bodies, and
//!   `ledger.rs` records what has gone wrong.
//! - `seeded.rs` causes the `faults.rs` and the `losses.rs`. `endurance.rs` measures whether anything grows.

mod clients;
mod cluster;
mod endurance;
mod faults;
mod features;
mod ledger;
mod losses;
mod page;
mod programs;
mod seeded;
mod servers;
mod sites;
mod upgrade;
