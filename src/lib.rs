//! A load balancer whose instances form one cluster, as a library: a Rust service becomes a member of the cluster,
//! offers itself, and calls others with health checks, regions and failover, without a proxy in between.
//!
//! ```no_run
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let peer = evenkeel::Peer::builder("orders-1")
//!         .region("eu")
//!         .listen("0.0.0.0:7940")
//!         .seeds(["10.0.0.1:7940"])
//!         .key_file("cluster.key")
//!         .start()
//!         .await?;
//!     let _registration = peer.register("orders", 8000).await?; // Traffic until it is drained or dropped.
//!
//!     let stock = peer.pool("stock");
//!     let _service = stock.grpc(); // A tower Service, as in `StockClient::new(service)`: each call is balanced.
//!     let node = stock.pick().await?; // Or any protocol of your own,
//!     let _stream = node.connect().await?; // also into a private region.
//!     println!("Connected to {}", node.id());
//!
//!     peer.stop().await;
//!     Ok(())
//! }
//! ```
//!
//! **A program with the cluster key is an administrator**: it can change everything, and ask for all private keys.
//! Services that you trust less use `evenkeel register`, or a cluster of their own.
//!
//! `docs/manual/embedding.md` has the line for `Cargo.toml`, and the limits.
//!
//! | to | use |
//! | --- | --- |
//! | start and stop a peer | [`Peer::builder`], [`Peer::stop`] |
//! | offer a service | [`Peer::register`], [`RegistrationBuilder::ready_when`], [`Registration::drain`] |
//! | call a service | [`Pool::http`], [`Pool::grpc`], [`Pool::pick`] for other protocols, [`Pool::session`] |
//! | watch the cluster | [`Pool::nodes`], [`Peer::events`] |
//! | serve the API | [`PeerBuilder::api`], [`Peer::api_router`] |
//! | read settings as `evenkeel run` does | [`config::load`], [`start()`] |
//!
//! The program needs a tokio runtime. Messages for the log go to [`tracing`](https://docs.rs/tracing).
//!
//! # Complete programs
//!
//! - [`examples/shop.rs`](../../../examples/shop.rs): two axum services in two regions.
//! - [`examples/grpc_client.rs`](../../../examples/grpc_client.rs): a tonic client.
//! - [`examples/mqtt_brokers.rs`](../../../examples/mqtt_brokers.rs): an MQTT client that avoids failed brokers.
//! - [`examples/cluster_in_one_process.rs`](../../../examples/cluster_in_one_process.rs): three ordinary peers that
//!   replace their leader.
//!
//! # Features
//!
//! | feature | adds |
//! | --- | --- |
//! | `dashboard` | the pages under `/ui/` of the API |
//! | `docker`, `otlp` | the driver and the discovery for containers; traces |
//! | `cli`, `top`, `mimalloc` | the program `evenkeel`, its command `top`, and its allocator |
//!
//! All are on by default. A program that embeds a peer needs none of them.

// Commands and pages are the only users of many items.
#![cfg_attr(not(feature = "cli"), allow(dead_code, unused_imports))]

#[doc(hidden)]
pub mod api;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod cli;
pub mod config;
mod embed;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzzing;
pub mod peer;
#[cfg(feature = "cli")]
mod process;
#[cfg(feature = "cli")]
mod signals;

mod start;

pub use evenkeel_core::model;
pub use evenkeel_core::telemetry::events::{EventSubscription, SkippedError};
#[doc(hidden)]
pub use evenkeel_core::{sys, view};
pub use evenkeel_proxy::call::{CallError, Node, NodeStream, PoolResponseBody, PoolService};

pub use embed::{
    JoinError, NoUsersError, PeerBuilder, Pool, PoolNode, RegisterError, Registration, RegistrationBuilder,
};
pub use start::{Peer, StartError, start};

/// Earlier names, for programs that embed a peer.
#[doc(hidden)]
pub use self::{Peer as Running, Peer as RunningPeer};
