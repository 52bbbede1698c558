//! The HTTP API for operators, with its commands and its dashboard. It reads the state of the peer through the handles
//! of `peer`, without waiting for the parts.
//!
//! Each subject, such as `nodes/` or `failover/`, has a folder with its operations, its command, its page and its
//! metrics. `subjects.rs` and `pages.rs` list them. The other folders have what they share:
//!
//! | folder | contents |
//! | --- | --- |
//! | `operation/` | what an operation is; errors, lists and writes |
//! | `server/`, `access/`, `openapi.rs` | the sockets and the router; logins and roles; the description of the API |
//! | `client/` | how commands call operations, and print their responses |
//! | `dashboard/` | what all pages and actions need |
//! | `metrics/` | the format of `/metrics` |
//! | `compat/` | the paths of the systems that Evenkeel replaces |

pub mod access;
pub(crate) mod addresses;
pub(crate) mod alerts;
pub(crate) mod backup;
pub(crate) mod bans;
pub(crate) mod cache;
pub(crate) mod catalog;
pub(crate) mod certificates;
#[cfg(feature = "cli")]
pub(crate) mod client;
pub(crate) mod compat;
#[cfg(feature = "dashboard")]
pub(crate) mod dashboard;
pub(crate) mod dns;
pub(crate) mod election;
pub(crate) mod events;
pub(crate) mod explain;
pub(crate) mod failover;
pub(crate) mod health;
pub(crate) mod history;
pub(crate) mod instances;
pub(crate) mod listeners;
pub(crate) mod maintenance;
pub(crate) mod membership;
pub(crate) mod metrics;
pub(crate) mod nodes;
pub(crate) mod openapi;
pub(crate) mod operation;
#[cfg(feature = "dashboard")]
pub(crate) mod overview;
#[cfg(feature = "dashboard")]
pub(crate) mod pages;
pub(crate) mod peers;
pub(crate) mod pools;
pub(crate) mod problems;
pub(crate) mod reload;
pub(crate) mod reports;
pub(crate) mod requests;
pub(crate) mod restart;
pub(crate) mod retirement;
#[cfg(feature = "dashboard")]
pub(crate) mod routes;
pub(crate) mod server;
pub(crate) mod settings;
pub(crate) mod sites;
pub(crate) mod speed_tests;
pub(crate) mod subjects;
pub(crate) mod tokens;
#[cfg(feature = "top")]
pub(crate) mod top;
pub(crate) mod users;

pub use crate::config::api_settings::{ApiSettings, InsecureSettingsError, ListenAddress};
#[doc(hidden)]
pub use operation::error::SERVER_ERROR_CODES;
pub(crate) use restart::control::{NewProcess, RestartControl, RestartError, RestartRequest, RestartStatus};
pub use server::BoundApi;
pub(crate) use server::actor::child;
pub(crate) use server::bind_inherited;
pub(crate) use server::command_socket::CommandSocket;
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub use server::simulation::SimulatedApi;

#[cfg(test)]
mod tests;
