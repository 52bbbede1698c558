//! The shared parts of the dashboard. The pages and actions themselves are in the folders of their subjects. Every
//! peer serves them at the address of its API, under `/ui/`, and at the sites that show the dashboard.
//!
//! Pages are rendered here, and work without JavaScript. The script only replaces parts of an open page by newer ones.
//! Actions run operations of the API, so they have the same checks, log lines and authors as those of programs.
//!
//! | files | job |
//! | --- | --- |
//! | `visitor.rs`, `login.rs` | who sees a page: sessions, page tokens |
//! | `routes.rs`, `page_context.rs` | the layers around pages, and what each needs from its request |
//! | `layout.rs`, `assets.rs`, `format.rs`, `plot.rs` | the look of all pages |
//! | `query.rs`, `time_range.rs` | filters and periods in URLs |
//! | `cache.rs`, `live_traffic.rs` | data that all peers must be asked for |
//! | `actions.rs`, `action_pages.rs`, `runs.rs` | the forms of actions, and their results |
//! | `editing.rs` | who may change sites and users |

pub(crate) mod action_pages;
pub(crate) mod actions;
pub(crate) mod assets;
pub(crate) mod cache;
pub(crate) mod editing;
pub(crate) mod format;
pub(crate) mod layout;
pub(crate) mod live_traffic;
pub(crate) mod login;
pub(crate) mod page_context;
pub(crate) mod plot;
pub(crate) mod query;
pub(crate) mod routes;
pub(crate) mod runs;
#[cfg(test)]
mod tests;
pub(crate) mod time_range;
pub(crate) mod visitor;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use evenkeel_cluster::catalog::Etag;
use evenkeel_core::model::SpeedTestResult;
use serde::Serialize;
use tokio::time::timeout;

use self::cache::{EventList, QueryCache};
use self::live_traffic::LiveTraffic;
use self::runs::ActionRuns;
use self::visitor::Visitor;
use super::access::gate::ChangeRecord;
use super::access::{Authenticator, Caller, RequiredAccess};
use super::history::traffic::{NodeTrafficList, TrafficHistory};
use super::operation::{ApiError, ApiState, Call, InputLayout, ListResponse, Operation, REQUEST_TIMEOUT};
use super::requests::RequestResponse;
use crate::peer::Handles;

pub(crate) use self::actions::{Action, ActionField, ActionInput, FieldKind, SubjectKind};
pub(crate) use self::format::{
    Column, TimeStyle, capitalized, elapsed_time, format_measurement, format_number, format_rough_duration,
    format_size, replace_underscores, table_head, time_element, with_code,
};
pub(crate) use self::layout::{PageError, ShownHealth, pending_notice};
pub(crate) use self::page_context::{PageContext, dashboard_address};
pub(crate) use self::query::{FilterProblem, PageQuery, describe_filter_problems, link};
pub(crate) use self::runs::ActionOutcome;
pub(crate) use self::time_range::{RangeLength, TimeRange};

pub(crate) use self::routes::{add_pages, pages_of_site, redirect_browser_to_dashboard, show_error_if_page};

/// State that all pages share.
#[derive(Clone)]
pub(crate) struct Dashboard {
    pub(crate) handles: Handles,
    pub(crate) gate: Authenticator,
    pub(crate) api: ApiState,
    actions: &'static [&'static [Action]],
    pub(crate) traffic: QueryCache<TrafficHistory>,
    pub(crate) node_traffic: QueryCache<NodeTrafficList>,
    pub(crate) events: QueryCache<EventList>,
    pub(crate) speed_tests: QueryCache<Vec<SpeedTestResult>>,
    live_traffic: QueryCache<LiveTraffic>,
    /// The requests that match a filter, or the reason why it is invalid.
    pub(crate) requests: QueryCache<Result<ListResponse<RequestResponse>, PageError>>,
    /// The changes of each revision of the catalog, in words.
    pub(crate) revisions: QueryCache<BTreeMap<u64, Vec<String>>>,
    /// The lines that each revision has changed in the text. Only admins may see them.
    pub(crate) written_lines: QueryCache<BTreeMap<u64, Vec<String>>>,
    pub(crate) runs: ActionRuns,
}

/// Time limit for an operation that sends programs its progress, such as a speed test.
const STREAM_TIMEOUT: Duration = Duration::from_secs(300);

impl Dashboard {
    pub(crate) fn new(api: ApiState, gate: Authenticator, actions: &'static [&'static [Action]]) -> Self {
        Self {
            handles: api.problems.handles().clone(),
            gate,
            api,
            actions,
            traffic: QueryCache::default(),
            node_traffic: QueryCache::default(),
            events: QueryCache::default(),
            speed_tests: QueryCache::default(),
            live_traffic: QueryCache::default(),
            requests: QueryCache::default(),
            revisions: QueryCache::default(),
            written_lines: QueryCache::default(),
            runs: ActionRuns::default(),
        }
    }

    /// Returns the current traffic; `None` while it is read for the first time.
    pub(crate) async fn live_traffic_if_loaded(&self) -> Option<Arc<LiveTraffic>> {
        let load = |previous| live_traffic::load(self.handles.clone(), previous);
        self.live_traffic
            .get("", live_traffic::MAX_AGE, Self::PATIENCE, load)
            .await
    }

    /// Runs an operation with the rights of the visitor. With an ETag, a write fails unless the target still has it.
    pub(crate) async fn call<O: Operation + Serialize>(
        &self,
        visitor: &Visitor,
        operation: O,
        etag: Option<Etag>,
    ) -> Result<O::Response, PageError> {
        let Visitor { caller, client, .. } = visitor;
        let (target, _) = InputLayout::write_operation(&operation);
        let path = target.split('?').next().unwrap_or_default();
        // The record logs a requested change when it is dropped, so also if this call is canceled.
        let mut record = ChangeRecord::begin(&O::ROUTE.method, path, caller, *client);

        let mut call = Call::new(self.api.clone(), Some(caller.clone()), *client, if_match_headers(etag));
        let result = authorize_and_run(operation, caller, path, &mut call)
            .await
            .map_err(PageError::from);

        let status = match &result {
            Ok(_) => call.status,
            Err(error) => error.status,
        };
        if let Some(record) = &mut record {
            record.status = Some(status.as_u16());
        }
        result
    }
}

/// Returns request headers with the ETag in `If-Match`. Without an ETag, they are empty.
fn if_match_headers(etag: Option<Etag>) -> HeaderMap {
    let mut headers = HeaderMap::new();
    if let Some(etag) = etag
        && let Ok(value) = HeaderValue::from_str(&format!("\"{etag}\""))
    {
        headers.insert(header::IF_MATCH, value);
    }
    headers
}

/// Checks that the caller may use an operation from the dashboard, and runs the operation with a timeout.
async fn authorize_and_run<O: Operation>(
    operation: O,
    caller: &Caller,
    path: &str,
    call: &mut Call,
) -> Result<O::Response, ApiError> {
    if O::ROUTE.access == RequiredAccess::CommandSocket {
        return Err(ApiError::unknown_path(path, &[]));
    }
    caller.require(O::ROUTE.access)?;

    let limit = if O::ROUTE.stream_type.is_some() {
        STREAM_TIMEOUT
    } else {
        REQUEST_TIMEOUT
    };
    let timed_out = |_| ApiError::from_status(&O::ROUTE.method, StatusCode::SERVICE_UNAVAILABLE);
    timeout(limit, operation.run(call)).await.map_err(timed_out)?
}
