//! The lowest layers of Evenkeel: settings, models, routes, balancing and the state of nodes. All other crates build on
//! them, and `evenkeel` exports `model`, `sys` and `view` as its own.

// The crates that use system calls of Linux depend on this one, so this error comes before theirs.
#[cfg(not(target_os = "linux"))]
compile_error!("Evenkeel runs on Linux only. On another system, build and run it in a container or a virtual machine.");

pub mod balance;
pub mod geo;
pub mod http_client;
pub mod keys;
pub mod login;
pub mod model;
pub mod peer_trunk;
pub mod probe;
pub mod rate_limit;
pub mod report;
pub mod route;
pub mod settings;
pub mod sys;
pub mod telemetry;
pub mod tls;
pub mod view;

mod schema;
