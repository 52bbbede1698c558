//! The library for programs that embed a peer: `builder.rs` starts one, `registration.rs` offers a service, and
//! `pool.rs` calls those of others, by way of `proxy/call/`.

mod builder;
mod pool;
mod registration;

pub use builder::{JoinError, NoUsersError, PeerBuilder};
pub use pool::{NodeStatus, Pool};
pub(crate) use registration::Registrations;
pub use registration::{RegisterError, Registration, RegistrationBuilder};
