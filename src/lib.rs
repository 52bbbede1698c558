//! Evenkeel: a load balancer whose instances form one cluster.
//!
//! Each instance, a peer, listens for clients, checks the health of nodes (upstream servers), and agrees with the other
//! peers of its cluster on pools, nodes and a leader. This crate has the program `evenkeel`, and can run peers inside
//! other programs.
//!
//! # Start a peer
//!
//! [`config::load`] reads the settings from a file, environment variables and flags, as `evenkeel run` does.
//! [`start()`] starts a peer with them. The caller needs a tokio runtime; the peer runs on threads of its own.
//! [`RunningPeer::stop`] stops it.
//!
//! ```no_run
#![doc = include_str!("../examples/snippets/start_peer.rs")]
//! ```
//!
//! [`config::load_text`] reads settings from the code of a program:
//!
//! ```no_run
#![doc = include_str!("../examples/snippets/settings_in_code.rs")]
//! ```
//!
//! Messages for the log go to [`tracing`](https://docs.rs/tracing): the program decides where they are written.
//!
//! # Run several peers in one process
//!
//! Each peer needs an id, a data folder and addresses of its own. The peers can still share their settings: port 0 is
//! any free port, [`config::SettingsFlags`] override the settings, and with [`config::StateFolder::Shared`] each peer
//! gets a subfolder with its id. `examples/cluster_in_one_process.rs` does this.
//!
//! # Watch nodes and events
//!
//! [`RunningPeer::handles`] gives access to the state of a peer. A [`view::View`] is a snapshot of all nodes:
//!
//! ```no_run
#![doc = include_str!("../examples/snippets/node_state.rs")]
//! ```
//!
//! [`RunningPeer::events`] waits for events, such as a node that is down or a new leader:
//!
//! ```no_run
#![doc = include_str!("../examples/snippets/node_failure.rs")]
//! ```
//!
//! # Pick a node for a client
//!
//! A program that connects to nodes itself can use the strategy and the health checks of a pool:
//!
//! ```no_run
#![doc = include_str!("../examples/snippets/pick_node.rs")]
//! ```
//!
//! To pick another node after a failure, record the failed one with [`view::AttemptedNodes::add`].
//! [`view::AttemptedNodes::exclude`] excludes a node by its id.
//!
//! # Complete programs
//!
//! - [`examples/embed_peer.rs`](../../../examples/embed_peer.rs) starts a peer from a settings file, and prints each
//!   change of a node's state.
//! - [`examples/cluster_in_one_process.rs`](../../../examples/cluster_in_one_process.rs) starts three peers, stops
//!   their leader, and prints the next one.
//! - [`examples/mqtt_brokers.rs`](../../../examples/mqtt_brokers.rs) picks brokers for an MQTT client, and avoids those
//!   that failed.
//!
//! # Source code
//!
//! `docs/internals/layout.md` lists the crates, layers and threads. The documentation of each module describes its
//! folder.

pub mod api;
#[doc(hidden)]
pub mod cli;
pub mod config;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzzing;
pub mod peer;
mod process;
mod signals;

#[cfg(test)]
#[path = "../examples/snippets/tests.rs"]
mod snippets;
mod start;

// `examples/snippets` use this crate by its name.
#[cfg(test)]
extern crate self as evenkeel;

pub use evenkeel_core::{model, sys, view};

pub use start::{RunningPeer, StartError, start};

/// Earlier name, for programs that embed a peer.
#[doc(hidden)]
pub use self::RunningPeer as Running;
