//! The HTTP API for operators. It reads the state of the peer through the handles of `peer`, without waiting for the
//! parts.
//!
//! `paths/` lists all operations (`operation.rs`), each with its handler, required role, parameters and response.
//! `router.rs` builds the router from this table, and `openapi.rs` the OpenAPI document, so there is no path outside of
//! it. `access/` authenticates the callers. `schema.rs` has the schemas that are not derived; other crates have a file
//! of that name too. `problems/` finds what is wrong, and `dashboard/` has the pages for browsers.

pub mod access;
mod actor;
mod addresses;
mod alerts;
mod bans;
mod body_error;
mod catalog;
mod certificates;
mod checks;
mod cluster;
mod command_socket;
mod compat;
mod config;
mod dashboard;
mod deadline;
mod draining;
mod editing;
mod electors;
mod error;
mod event_cursor;
mod event_stream;
mod events;
mod explain;
mod explain_dns;
pub(crate) mod explain_text;
mod failover;
mod forecast;
mod health;
mod health_report;
mod history;
mod instances;
pub(crate) mod json_text;
mod lingering_close;
mod list;
mod metrics;
mod nodes;
mod observations;
mod old_names;
mod openapi;
mod operation;
mod parameters;
mod paths;
mod peers;
mod pools;
mod problems;
mod registration;
mod report;
mod request_body;
mod resources;
mod restart;
mod rounding;
mod router;
mod schema;
mod serve;
mod server_error_code;
mod settings;
mod silences;
#[cfg(feature = "simulation")]
mod simulation;
mod speed_tests;
mod state;
mod streaming;
mod timestamp;
mod users;
mod verdict_counts;
mod visible_catalog;
mod write;

pub(crate) use actor::child;
pub(crate) use command_socket::CommandSocket;
pub(crate) use failover::ScaleDirection;
#[doc(hidden)]
pub use old_names::*;
pub(crate) use restart::{NewProcess, RestartControl, RestartError, RestartRequest, RestartStatus};
pub use serve::BoundApi;
pub(crate) use serve::bind_inherited;
#[doc(hidden)]
pub use server_error_code::SERVER_ERROR_CODES;
pub use settings::{ApiSettings, InsecureSettingsError, ListenAddress};
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub use simulation::SimulatedApi;

#[cfg(test)]
mod tests;
