//! Health checks, failover, alerts, speed tests, history, certificates, floating addresses and DNS answers: the parts
//! of a peer that watch the nodes and act on what they find. Each folder returns its children, and
//! `peer/control_plane.rs` of the crate `evenkeel` starts them.

// These modules have the same paths here as in the crate `evenkeel`.
use evenkeel_cluster::{
    catalog, context, election, gossip, link, part, readiness, rebalance, saved, secrets, state, supervise, wire,
};
use evenkeel_core::{
    balance, geo, http_client, login, model, peer_path, probe, rate_limit, report, route, settings, sys, telemetry,
    tls, view,
};
use evenkeel_driver as driver;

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
pub mod problems;
mod schema;
pub mod speed_test;
pub mod users;
