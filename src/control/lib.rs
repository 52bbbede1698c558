//! Health checks, failover, alerts, speed tests, history, certificates, floating addresses and DNS answers: the parts
//! of a peer that watch the nodes and act on what they find. Each folder returns its children, and
//! `peer/parts.rs` of the crate `evenkeel` starts them.

pub mod addresses;
pub mod alert;
pub mod certificates;
pub mod containers;
pub mod discovery;
pub mod dns;
pub mod failover;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzzing;
pub mod health;
pub mod history;
pub mod limits;
pub mod maintenance;
pub mod pace;
pub mod problems;
pub mod purges;
pub mod retirement;
pub mod speed_test;
pub mod tokens;
pub mod users;
