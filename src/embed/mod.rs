//! The library for programs that embed a peer: `builder.rs` starts one, `registration.rs` offers a service, and
//! `pool.rs` calls those of others, by way of `proxy/call/`. `cluster.rs` shows the members and the leader, and
//! `driver/` runs the failover steps of a program.

mod builder;
mod cluster;
mod driver;
mod local_services;
mod pool;
mod registration;
#[cfg(feature = "simulation")]
mod simulation;
mod unused_catalog;

pub use builder::{JoinError, NoUsersError, PeerBuilder};
pub use cluster::{ClusterMember, ClusterSnapshot};
pub use driver::{DriverError, DriverServer, DriverStep, NodeDriver};
pub use pool::{Pool, PoolNode};
pub use registration::{RegisterError, RegistrationBuilder};

pub use crate::peer::leases::Registration;
