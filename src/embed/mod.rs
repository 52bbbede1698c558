//! The library for programs that embed a peer: `builder.rs` starts one, `registration.rs` offers a service, and
//! `pool.rs` calls those of others, by way of `proxy/call/`.

mod builder;
mod pool;
mod registration;

pub use builder::{JoinError, NoUsersError, PeerBuilder};
pub use pool::{Pool, PoolNode};
pub use registration::{RegisterError, RegistrationBuilder};

pub use crate::peer::leases::Registration;
