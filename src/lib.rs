//! A load balancer whose instances form one cluster, as a library: a Rust service becomes a member of the cluster,
//! offers itself, and calls others with health checks, regions and failover, without a proxy in between.
//!
//! **Linux only.** The crate does not compile for other systems.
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
//! | to | use |
//! | --- | --- |
//! | start and stop a peer | [`Peer::builder`], [`Peer::stop`] |
//! | offer a service | [`Peer::register`], [`RegistrationBuilder::ready_when`], [`Registration::drain`] |
//! | call a service | [`Pool::http`], [`Pool::grpc`], [`Pool::pick`] for other protocols, [`Pool::session`] |
//! | know the members and the leader | [`Peer::cluster`], [`Peer::cluster_changes`] |
//! | watch nodes and events | [`Pool::nodes`], [`Peer::events`] |
//! | start, stop and move nodes in a failover | [`NodeDriver`], [`PeerBuilder::driver`] |
//! | serve the API | [`PeerBuilder::api`], [`Peer::api_router`] |
//! | read settings as `evenkeel run` does | [`config::load`], [`start()`] |
//!
//! The program needs a tokio runtime. Messages for the log go to [`tracing`](https://docs.rs/tracing).
//! The manual, which comes with the source code, describes the settings and the limits.
//!
//! # Complete programs
//!
//! - [`examples::shop`]: two axum services in two regions.
//! - [`examples::grpc_client`]: a tonic client.
//! - [`examples::mqtt_brokers`]: an MQTT client that avoids failed brokers.
//! - [`examples::cluster_in_one_process`]: three ordinary peers that replace their leader.
//! - [`examples::failover_in_regions`]: three peers in three regions, whose driver replaces a failed node.
//!
//! # Features
//!
//! | feature | adds |
//! | --- | --- |
//! | `dashboard` | the pages under `/ui/` of the API |
//! | `docker`, `otlp` | the driver and the discovery for containers; traces |
//! | `cli`, `top`, `mimalloc` | the program `evenkeel`, its command `top`, and its allocator |
//!
//! All are on by default. A program that embeds a peer needs none of them: set `default-features = false`.
//!
//! # Effects on the rest of your program
//!
//! Cargo builds a dependency once, with the features that any crate asks for. So these features apply to your code too:
//!
//! - **`rustls` has `aws_lc_rs`.** If another dependency turns on `ring`, rustls has two providers and selects neither.
//!   Then `ClientConfig::builder()` and `ServerConfig::builder()` panic, also inside other libraries. To prevent that,
//!   call `rustls::crypto::ring::default_provider().install_default()` at the start of `main`. A peer always uses
//!   AWS-LC; it does not read or install the default provider.
//! - **`jsonwebtoken` has `aws_lc_rs`.** If another dependency turns on `rust_crypto`, checks of tokens panic in the
//!   same way. Call `jsonwebtoken::crypto::aws_lc::DEFAULT_PROVIDER.install_default()` at the start of `main`.
//! - **`serde_json` has `float_roundtrip`**, so it parses numbers exactly. That can change their last digit.
//! - **`flate2` has `zlib-rs`**, so the same data may be compressed to other bytes.
//! - **`tracing` has `log`**, so without a subscriber its events go to the logger of the crate `log`.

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
#[doc(hidden)]
pub mod peer;
#[cfg(feature = "cli")]
mod process;
#[cfg(feature = "cli")]
mod signals;

mod start;

/// Names, addresses and events: the plain values that the rest of the library returns.
///
/// # Examples
///
/// ```no_run
/// use evenkeel::model::NodeId;
///
/// let node: NodeId = "web-1".parse()?;
/// assert_eq!(node.as_str(), "web-1");
/// # Ok::<(), evenkeel::model::IdError>(())
/// ```
pub mod model {
    #[doc(inline)]
    pub use evenkeel_core::model::{
        AddressError, Alert, AlertCondition, AlertLevel, AlertSubject, DrillCounts, DrillEvent, DrillOutcome, Event,
        EventKind, Health, Host, IdError, NodeAddress, NodeId, PeerEvent, PeerId, PeerVote, PlanEvent, PlanId,
        PlanIdError, PlanKind, PlanOutcome, PlanStep, PlanStepRecord, PoolName, PresetError, RegionName,
        ServerCandidate, ServerId, ShiftEvent, ShiftKind, Verdict, VerdictChange,
    };
}

/// Complete programs. This module exists only in the documentation.
#[cfg(doc)]
pub mod examples {
    macro_rules! pages {
        ($($(#[$summary:meta])* $name:ident,)*) => {$(
            $(#[$summary])*
            #[doc = concat!("\n\n```no_run\n", include_str!(concat!("../examples/", stringify!($name), ".rs")), "```")]
            pub mod $name {}
        )*};
    }

    pages! {
        /// Three ordinary peers that replace their leader.
        cluster_in_one_process,
        /// Three peers in three regions, whose driver replaces a failed node.
        failover_in_regions,
        /// A tonic client.
        grpc_client,
        /// An MQTT client that avoids failed brokers.
        mqtt_brokers,
        /// Two axum services in two regions.
        shop,
    }
}

pub use evenkeel_core::model::Preset;
#[doc(hidden)]
pub use evenkeel_core::sys;
pub use evenkeel_core::telemetry::events::{EventSubscription, SkippedError};
pub use evenkeel_proxy::call::{CallError, Node, NodeStream, PoolResponseBody, PoolService, RespondingNode};

pub use embed::{
    ClusterMember, ClusterSnapshot, DriverError, DriverServer, DriverStep, JoinError, NoUsersError, NodeDriver,
    PeerBuilder, Pool, PoolNode, RegisterError, Registration, RegistrationBuilder,
};
#[doc(inline)]
pub use peer::PeerStartError;
pub use start::{Peer, StartError, start};
