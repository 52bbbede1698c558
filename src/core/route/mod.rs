//! Compiled routes: finds the routes that a request matches without checking all of them. Pure: the time and the random
//! number generator are passed in.
//!
//! Both the data plane and `explain` call [`Table::find`]. The properties of a request are read through
//! [`RequestFacts`], one at a time and only if a route needs them.
//!
//! `table/` finds routes by listener, host and path (`trie.rs`), and `checks.rs` checks the other conditions.
//! `compare/` compares the conditions of two routes, and `table/unreachable.rs` uses it to find routes that never
//! match. `config/routes.rs` warns about these. `earlier.rs` determines which routes earlier connections may have
//! taken.
//!
//! `protections/` says what protects the page or the file that a request gets after `rewrites.rs`, and `second_ways/`
//! searches a catalog for requests that avoid a protection.

mod cache_outcome;
mod checks;
mod compare;
mod earlier;
mod facts;
mod glob;
mod maintenance;
pub mod path;
pub mod protections;
mod purge;
pub mod query;
mod ranges;
pub mod readings;
mod render;
pub mod rewrites;
pub mod second_ways;
mod table;
mod trie;

pub use cache_outcome::{CacheCounts, CacheOutcome};
pub use facts::host_of;
pub use facts::{Destination, RequestFacts, RequestTarget, Undecrypted};
pub use glob::matches_pattern;
pub use maintenance::{Maintenance, MaintenanceCell};
pub use purge::{Purge, PurgeSelector, PurgeSubject, purge_hash, write_page_name};
pub use ranges::{ClientLists, ClientRanges};
pub use render::{CaptureError, lacks_value, render, render_for_cache, render_path, render_url};
pub use table::{
    EndSearch, LimitRejections, MatchedRoutes, RouteDecision, RouteEntry, SiteCounts, Table, UnreachableReason,
    is_only_for_health_path,
};
