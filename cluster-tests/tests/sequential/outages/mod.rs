//! Tests that `evenkeel health` and the receivers of alerts learn of each outage that clients notice, and of no other.
//!
//! These are the cases that need a process: its settings file, its certificates and its commands. The scenarios `outages`
//! and `many-sites` of the simulation have the others.
//!
//! `seeded.rs` causes the `faults.rs` one after another, and `routine.rs` does work that is no outage. `machines.rs` runs
//! their peers, and `clients.rs` sends their requests.

mod clients;
mod faults;
mod machines;
mod routine;
mod seeded;

use std::time::Duration;

/// Time after the first failed request within which all peers and the receiver have to know of an outage.
const REPORTED_WITHIN: Duration = Duration::from_secs(30);
/// Keys of `[alerts]` that shorten a test.
const SHORT_TIMERS: &str = "lasts_for = '5s'\nclear_after = '1s'";
/// Time after which a lasting problem has caused its notification, with [`SHORT_TIMERS`]. A warning about an outage
/// waits 15 s.
const NOTIFIED_AFTER: Duration = Duration::from_secs(19);
