//! Limits of all peers together, bans, and lists of clients. No request waits for any of this.
//!
//! ```text
//! workers --outbox--> part --five reports a second--> other peers --> their counters, their places of nodes
//!                      |
//! API, lists --> table of clients --changes, and groups that differ--> other peers
//!                      '--> view
//! ```
//!
//! `ledger/` decides what a report says and does, and divides the places of a node. `client_table.rs` has
//! the bans and lists, `list_source.rs` reads a list, and `list_format.rs` parses it.

mod client_table;
mod handle;
mod ledger;
mod list_format;
mod list_source;
mod part;
#[cfg(test)]
mod released;

pub use client_table::{Ban, ClientUpdate, TableSummary};
pub use handle::{BanError, LimitsHandle, LimitsRequest, ProtectedRanges, SavedClients};
pub use list_source::ListSource;
