//! The library for programs that embed a peer: `builder.rs` starts one, `registration.rs` offers a service, and
//! `pool.rs` calls those of others, by way of `proxy/call/`. `goodbye.rs` handles a peer that is dropped.

mod builder;
mod goodbye;
mod pool;
mod registration;

pub use builder::{JoinError, NoUsersError, PeerBuilder};
pub(crate) use goodbye::Goodbye;
pub use pool::{Pool, PoolNode};
pub(crate) use registration::Registrations;
pub use registration::{RegisterError, Registration, RegistrationBuilder};
