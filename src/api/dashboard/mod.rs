//! The dashboard: pages for browsers that show the whole cluster, and let users act on it. Every peer serves it at the
//! address of its API, under `/ui/`.
//!
//! Pages are rendered here, with the same functions as the responses of the API, and work without JavaScript. The
//! script only replaces parts of an open page by newer ones. Actions are requests to the API within the process
//! (`api_request.rs`), so they have the same checks, log lines and authors as those of programs.
//!
//! | files | job |
//! | --- | --- |
//! | `visitor.rs`, `login.rs` | who sees a page: sessions, page tokens |
//! | `page_context.rs` | what every page needs from its request |
//! | `layout.rs`, `assets.rs`, `format.rs`, `plot.rs`, `table_head.rs` | the look of all pages |
//! | `problems.rs` | what is wrong, with a link to the cause |
//! | `query.rs`, `time_range.rs`, `node_list.rs`, `filter_problems.rs` | filters and periods in URLs |
//! | `cache.rs`, `traffic.rs`, `event_list.rs` | data that all peers must be asked for |
//! | `actions.rs`, `action_pages.rs`, `runs.rs` | what users can do, and the results |
//! | `overview.rs`, `node_page.rs`, `pool_page.rs`, `peer_list.rs`, `changes.rs`, `explain_page.rs` | the pages |
//! | `route_table.rs`, `listener_table.rs`, `certificate_table.rs` | the pages about settings |
//! | `first_steps.rs` | the overview while there are no nodes |

pub(crate) mod action_buttons;
pub(crate) mod action_pages;
pub(crate) mod action_results;
pub(crate) mod actions;
pub(crate) mod api_request;
pub(crate) mod assets;
pub(crate) mod cache;
pub(crate) mod format;
pub(crate) mod layout;
pub(crate) mod login;
pub(crate) mod page_context;
pub(crate) mod peers;
pub(crate) mod plot;
pub(crate) mod query;
pub(crate) mod routes;
pub(crate) mod runs;
#[cfg(test)]
mod tests;
pub(crate) mod time_range;
pub(crate) mod visitor;

use axum::Router;

pub(crate) use self::routes::{add_pages, redirect_browser_to_dashboard, show_error_if_page};

use evenkeel_core::model::SpeedTestResult;

use self::cache::{EventList, QueryCache};
use self::peers::{LeaderInfo, PeerInfo, convert_response};
use self::runs::ActionRuns;
use super::access::Authenticator;
use super::election::LeaderResponse;
use super::history::traffic::{NodeTrafficList, TrafficHistory};
use super::peers::all_peers;
use super::problems::Problems;
use crate::peer::Handles;

/// State that all pages share.
#[derive(Clone)]
pub(crate) struct Dashboard {
    pub(crate) handles: Handles,
    pub(crate) gate: Authenticator,
    /// The API, for requests within the process.
    pub(crate) api: Router,
    pub(crate) problems: Problems,
    pub(crate) traffic: QueryCache<TrafficHistory>,
    pub(crate) node_traffic: QueryCache<NodeTrafficList>,
    pub(crate) events: QueryCache<EventList>,
    pub(crate) speed_tests: QueryCache<Vec<SpeedTestResult>>,
    pub(crate) runs: ActionRuns,
}

impl Dashboard {
    /// Creates the state of the pages. `api`: the router of the API.
    pub(crate) fn new(handles: Handles, gate: Authenticator, api: Router, problems: Problems) -> Self {
        Self {
            handles,
            gate,
            api,
            problems,
            traffic: QueryCache::default(),
            node_traffic: QueryCache::default(),
            events: QueryCache::default(),
            speed_tests: QueryCache::default(),
            runs: ActionRuns::default(),
        }
    }

    /// Returns the leader and the electors, as the API shows them.
    pub(crate) fn leader(&self) -> LeaderInfo {
        convert_response(&LeaderResponse::from_handles(&self.handles))
    }

    /// Returns all peers, as the API lists them.
    pub(crate) fn peers(&self) -> Vec<PeerInfo> {
        convert_response(&all_peers(&self.handles))
    }
}
