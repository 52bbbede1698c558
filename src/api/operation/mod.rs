//! Operations of the API: each is one type with its route, its input, its response, and the function that runs it.
//!
//! The router, the OpenAPI document, the client of the commands and the dashboard all follow from these types.
//! `input.rs` assigns their fields to the path, the query and the body, and `endpoint.rs` makes a list of them
//! possible. The other files have what many operations need: errors, lists, writes to the catalog, and lookups by name.

mod aliases;
pub(crate) mod body_error;
pub(crate) mod endpoint;
pub(crate) mod error;
pub(crate) mod input;
pub(crate) mod list;
pub(crate) mod lookup;
pub(crate) mod streaming;
pub(crate) mod values;
pub(crate) mod write;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use evenkeel_cluster::catalog::{Author, CatalogChange, Etag, WriteReceipt};
use evenkeel_core::model::bounds::API_STREAMS_MAX;
use evenkeel_core::settings::Setting;
use evenkeel_core::sys;
use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;

use self::write::WriteHeaders;
use super::access::gate::{ApiClient, Caller};
use super::access::{RequiredAccess, UserRole};
use super::events::stream::EventBroadcaster;
use super::problems::finder::Problems;
use super::restart::control::RestartCell;
use crate::peer::Handles;

#[cfg(feature = "cli")]
pub(crate) use self::aliases::is_same_address;
pub(crate) use self::aliases::site_with_host;
pub(crate) use self::endpoint::{Endpoint, endpoints_of};
pub(crate) use self::error::{ApiError, ErrorResponse, PlanRejection, SERVER_ERROR_CODES, ServerErrorCode};
pub(crate) use self::input::{
    InputLayout, IpText, NameText, TimeText, check_reason, parse_client_ip, parse_duration_field, parse_name,
};
pub(crate) use self::list::{ListResponse, PageRequest};
pub(crate) use self::lookup::{
    PoolNode, find_catalog_pool, find_name, find_node, find_peer, find_pool, find_pool_view,
    find_present_or_retired_peer, group_by_region, parse_node_filter, parse_node_id, parse_pool_filter, scaled_regions,
};
pub(crate) use self::streaming::{stream_channel, streaming_response};
pub(crate) use self::values::{
    HOUR_MS, Open, join_values, now_rfc3339, parse_time, rfc3339, rfc3339_from_ms, round_to_thousandths, to_ms,
    whole_ms,
};
pub(crate) use crate::config::api_users::UserRole::{Admin, Operator, Register, Viewer};

/// Time limit for a response, from the end of the request body.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs a long computation on a blocking thread, so that other requests need not wait for it.
pub(crate) async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, ApiError> {
    sys::spawn_blocking(work).await.map_err(|_| {
        let code = ServerErrorCode::Internal;
        ApiError::new(
            code.status(),
            code.as_str(),
            "Internal error of the peer",
            "See the log of the peer.",
        )
    })
}

/// An operation of the API. Its fields are its input: see [`InputLayout`](input::InputLayout).
pub(crate) trait Operation: DeserializeOwned + JsonSchema + Send + 'static {
    const ROUTE: ApiRoute;

    /// The body of a successful response. If a command reads it, a field that earlier releases lack needs a default,
    /// and an enum that may grow needs [`Open`](values::Open).
    type Response: Serialize + JsonSchema + Send;

    /// Carries the operation out. The caller has the role that the route requires.
    fn run(self, call: &mut Call) -> impl Future<Output = Result<Self::Response, ApiError>> + Send;

    /// Responds to an HTTP request. Only operations whose response is constant, or not one JSON document, override
    /// this.
    fn respond(self, mut call: Call) -> impl Future<Output = Result<Response, ApiError>> + Send {
        async move {
            let body = self.run(&mut call).await?;
            Ok(call.respond_with_json(serde_json::to_vec(&body)))
        }
    }

    /// Returns the path to which a client sends the operation, if it has several.
    fn path(&self) -> &'static str {
        Self::ROUTE.path
    }
}

/// The method and path of an operation, who may use it, and what its type does not tell about it.
#[derive(Clone, Debug)]
pub(crate) struct ApiRoute {
    pub(crate) method: Method,
    /// It has at most one parameter.
    pub(crate) path: &'static str,
    pub(crate) access: RequiredAccess,
    /// One line for the OpenAPI document: a verb, and the kind of resource.
    pub(crate) summary: &'static str,
    /// The statuses with which the response can come. The first one is the default.
    pub(crate) statuses: &'static [u16],
    /// The fields of a `POST` or `PUT` that are in the query, and not in the body.
    pub(crate) query: &'static [&'static str],
    /// True if the query may have the fields of the body, too, which are names. Those in the body count first.
    pub(crate) has_body_in_query: bool,
    /// True if the response is one page of a list, which `limit` and `after` select.
    pub(crate) is_paged: bool,
    /// True if the operation takes effect only once for each `Idempotency-Key`, so that clients can repeat it.
    pub(crate) is_idempotent: bool,
    pub(crate) media_type: &'static str,
    /// The media type of a stream that clients can request instead.
    pub(crate) stream_type: Option<&'static str>,
}

impl ApiRoute {
    const fn new(method: Method, path: &'static str, role: UserRole, summary: &'static str) -> Self {
        Self {
            method,
            path,
            access: RequiredAccess::Role(role),
            summary,
            statuses: &[200],
            query: &[],
            has_body_in_query: false,
            is_paged: false,
            is_idempotent: false,
            media_type: "application/json",
            stream_type: None,
        }
    }

    /// Creates the route of a `GET`, which every viewer may use.
    pub(crate) const fn get(path: &'static str, summary: &'static str) -> Self {
        Self::new(Method::GET, path, Viewer, summary)
    }

    /// Creates the route of a `GET` whose response is one page of a list.
    pub(crate) const fn list(path: &'static str, summary: &'static str) -> Self {
        let mut route = Self::get(path, summary);
        route.is_paged = true;
        route
    }

    pub(crate) const fn post(path: &'static str, role: UserRole, summary: &'static str) -> Self {
        Self::new(Method::POST, path, role, summary)
    }

    pub(crate) const fn put(path: &'static str, role: UserRole, summary: &'static str) -> Self {
        Self::new(Method::PUT, path, role, summary)
    }

    pub(crate) const fn delete(path: &'static str, role: UserRole, summary: &'static str) -> Self {
        Self::new(Method::DELETE, path, role, summary)
    }

    pub(crate) const fn with_access(mut self, access: RequiredAccess) -> Self {
        self.access = access;
        self
    }

    pub(crate) const fn with_statuses(mut self, statuses: &'static [u16]) -> Self {
        self.statuses = statuses;
        self
    }

    pub(crate) const fn with_query(mut self, fields: &'static [&'static str]) -> Self {
        self.query = fields;
        self
    }

    pub(crate) const fn with_body_in_query(mut self) -> Self {
        self.has_body_in_query = true;
        self
    }

    pub(crate) const fn idempotent(mut self) -> Self {
        self.is_idempotent = true;
        self
    }

    pub(crate) const fn with_media_types(mut self, whole: &'static str, stream: Option<&'static str>) -> Self {
        self.media_type = whole;
        self.stream_type = stream;
        self
    }
}

/// The state that all operations of a peer share.
#[derive(Clone, Debug)]
pub(crate) struct ApiState {
    /// Wall-clock time at which the peer started. It is computed once, so that it is the same in every response.
    pub(crate) started: SystemTime,
    pub(crate) settings: SettingsCell,
    pub(crate) events: EventBroadcaster,
    /// Permits that limit the number of event streams.
    pub(crate) streams: Arc<Semaphore>,
    pub(crate) problems: Problems,
    pub(crate) restarts: RestartCell,
}

/// Settings for `/api/config`. A reload replaces them.
pub(crate) type SettingsCell = Arc<ArcSwap<Vec<Setting>>>;

impl ApiState {
    pub(crate) fn new(problems: Problems, settings: SettingsCell, restarts: RestartCell) -> Self {
        let uptime = sys::now().saturating_duration_since(problems.handles().started);
        let now = sys::wall_now();
        let started = now.checked_sub(uptime).unwrap_or(now);
        let streams = Arc::new(Semaphore::new(API_STREAMS_MAX));

        Self {
            started,
            settings,
            events: EventBroadcaster::default(),
            streams,
            problems,
            restarts,
        }
    }
}

/// One call of an operation: the peer, the caller, and the head of the response.
pub(crate) struct Call {
    pub(crate) handles: Handles,
    pub(crate) api: ApiState,
    /// `None`: the route needs no login.
    pub(crate) caller: Option<Caller>,
    pub(crate) client: ApiClient,
    pub(crate) headers: HeaderMap,
    pub(crate) page: PageRequest,
    pub(crate) status: StatusCode,
    pub(crate) response_headers: HeaderMap,
}

impl Call {
    pub(crate) fn new(api: ApiState, caller: Option<Caller>, client: ApiClient, headers: HeaderMap) -> Self {
        Self {
            handles: api.problems.handles().clone(),
            api,
            caller,
            client,
            headers,
            page: PageRequest::default(),
            status: StatusCode::OK,
            response_headers: HeaderMap::new(),
        }
    }

    /// Creates the response with this body. It is not generic, so that all operations share its code.
    fn respond_with_json(&mut self, body: serde_json::Result<Vec<u8>>) -> Response {
        let response = match body {
            Ok(json) => ([(header::CONTENT_TYPE, "application/json")], json).into_response(),
            Err(error) => return (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
        };
        (self.status, std::mem::take(&mut self.response_headers), response).into_response()
    }

    /// Returns true if the caller may see the passwords in the catalog.
    pub(crate) fn sees_secrets(&self) -> bool {
        Caller::can_see_secrets(self.caller.as_ref())
    }

    /// Returns the requested page of a list. See [`PageRequest::select`].
    pub(crate) fn paginate<T, S>(
        &self,
        all: impl IntoIterator<Item = T>,
        key: impl Fn(&T) -> String,
        show: impl Fn(T) -> S,
    ) -> ListResponse<S> {
        self.page.select(all, key, show, self.handles.dead_peers())
    }

    /// Reads the author, the conditions and the idempotency key of a write.
    pub(crate) fn write_headers(&self) -> Result<WriteHeaders, ApiError> {
        WriteHeaders::from_headers(&self.headers, self.caller.as_ref(), self.client)
    }

    /// Sends a change of the catalog to the leader, and returns the result.
    pub(crate) async fn write(&self, change: CatalogChange) -> Result<WriteReceipt, ApiError> {
        self.write_headers()?.write(&self.handles, change).await
    }

    /// Returns the author of a change that supports neither conditions nor an idempotency key.
    pub(crate) fn author(&self) -> Result<Author, ApiError> {
        self.write_headers()?
            .reject_conditions_and_key()?
            .into_unconditional_author()
    }

    /// Sets the `ETag` header of the response.
    pub(crate) fn set_etag(&mut self, etag: Option<Etag>) {
        if let Some(etag) = etag
            && let Ok(value) = HeaderValue::from_str(&format!("\"{etag}\""))
        {
            self.response_headers.insert(header::ETAG, value);
        }
    }

    /// Sets the `ETag` of a response to a write of the whole catalog.
    pub(crate) fn with_catalog_etag(&mut self, written: WriteReceipt) -> WriteReceipt {
        self.set_etag(written.etag);
        written
    }
}
