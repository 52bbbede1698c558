//! Events of the cluster, as a list or as a stream.

#[cfg(feature = "cli")]
pub(crate) mod command;
pub(crate) mod cursor;
#[cfg(feature = "dashboard")]
pub(crate) mod page;
pub(crate) mod response;
pub(crate) mod stream;

use std::sync::Arc;

use axum::Json;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use evenkeel_control::history::{HistoryKind, HistoryQuery};
use evenkeel_core::model::EventKind;
use evenkeel_core::model::bounds::API_STREAMS_MAX;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::cursor::StreamPosition;
use self::response::EventResponse;
use super::access::Caller;
use super::catalog::visible::{visible_events, visible_position};
use super::history::filter::{HistoryScope, page_response};
use super::operation::{
    ApiError, ApiRoute, Call, Endpoint, ListResponse, Operation, PageRequest, ServerErrorCode, endpoints_of,
    stream_channel, streaming_response,
};

pub(crate) fn endpoints() -> Vec<Endpoint> {
    endpoints_of![ListEvents, FollowEvents]
}

/// Media type of a response with server-sent events.
const STREAM: &str = "text/event-stream";
/// Header in which a client that reconnects sends the id of the last event that it received.
const LAST_EVENT_ID: &str = "last-event-id";
/// Default period of a list of events, if the request has no `since`: a day.
const SINCE_MS: u64 = 24 * 3_600_000;

/// For clients that accept `text/event-stream`, the response is a stream of new events. It begins after the event in
/// `Last-Event-ID` if that header is sent.
#[derive(Deserialize, JsonSchema, Serialize)]
struct FollowEvents {
    #[serde(flatten)]
    events: ListEvents,
}

impl Operation for FollowEvents {
    const ROUTE: ApiRoute = ApiRoute::list(
        "/api/v1/events",
        "List past events, or follow new ones as text/event-stream",
    )
    .with_media_types("application/json", Some(STREAM));
    type Response = ListResponse<EventResponse>;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        self.events.run(call).await
    }

    async fn respond(self, mut call: Call) -> Result<Response, ApiError> {
        let accepted = call
            .headers
            .get_all(header::ACCEPT)
            .iter()
            .filter_map(|field| field.to_str().ok());
        let wants_stream = accepted
            .flat_map(|field| field.split(','))
            .any(|kind| kind.trim().starts_with(STREAM));
        if !wants_stream {
            return Ok(Json(self.run(&mut call).await?).into_response());
        }

        if let Some(name) = find_list_parameter(&self.events.scope, &call.page) {
            return Err(ApiError::unknown_parameter(name, &["kind", "node", "pool", "region"]));
        }
        let only = self.events.to_query(&call)?.only;
        let last_event_id = parse_last_event_id(&call)?;

        let Ok(permit) = Arc::clone(&call.api.streams).try_acquire_owned() else {
            let message = format!("This peer already serves {API_STREAMS_MAX} event streams, the maximum");
            return Err(ApiError::unavailable(
                ServerErrorCode::TooManyStreams,
                message,
                "Use another peer.",
            ));
        };

        let caller = viewer(&call);
        let Call { handles, api, .. } = call;
        let (out, parts) = stream_channel();
        Ok(streaming_response(STREAM, parts, async move {
            let _permit = permit;
            api.events
                .stream_to_client(handles, only, last_event_id, caller, out)
                .await;
        }))
    }
}

/// Returns the position at which a client resumes the stream; `None` if the request has no `Last-Event-ID`.
fn parse_last_event_id(call: &Call) -> Result<Option<StreamPosition>, ApiError> {
    let Some(id) = call.headers.get(LAST_EVENT_ID) else {
        return Ok(None);
    };
    match id.to_str().ok().and_then(|id| id.parse().ok()) {
        Some(position) => Ok(Some(position)),
        None => Err(ApiError::bad_header(
            LAST_EVENT_ID,
            "it is not the id of an event",
            "Send the `id` of the last event that you received, or omit the header.",
        )),
    }
}

/// Returns the name of a given parameter that only lists have, and streams do not.
fn find_list_parameter(scope: &HistoryScope, page: &PageRequest) -> Option<&'static str> {
    if scope.since.is_some() {
        Some("since")
    } else if scope.until.is_some() {
        Some("until")
    } else if page.after.is_some() {
        Some("after")
    } else if *page != PageRequest::default() {
        Some("limit")
    } else {
        None
    }
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
struct ListEvents {
    /// Only this kind, such as verdict_changed or plan_ended. If the value is invalid, the error lists all kinds.
    #[cfg_attr(feature = "cli", arg(long))]
    #[schemars(extend("enum" = EventKind::KINDS))]
    kind: Option<String>,
    #[cfg_attr(feature = "cli", command(flatten))]
    #[serde(flatten)]
    scope: HistoryScope,
}

impl ListEvents {
    fn to_query(&self, call: &Call) -> Result<HistoryQuery, ApiError> {
        if let Some(kind) = self.kind.as_deref().filter(|kind| !EventKind::KINDS.contains(kind)) {
            let hint = format!("Use one of {}.", EventKind::KINDS.join(", "));
            return Err(ApiError::bad_query(format!("Unknown event kind {kind:?}"), hint));
        }
        let mut query = self.scope.to_query(call, HistoryKind::Events, SINCE_MS)?;
        query.only.kind.clone_from(&self.kind);
        Ok(query)
    }
}

fn viewer(call: &Call) -> Caller {
    call.caller.clone().expect("the routes of events need a role")
}

impl Operation for ListEvents {
    const ROUTE: ApiRoute = ApiRoute::list("/api/v1/history/events", "List past events");
    type Response = ListResponse<EventResponse>;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let caller = viewer(call);
        let mut query = self.to_query(call)?;
        query.after = query.after.map(|after| visible_position(&caller, after));
        let (page, missing) = call.handles.timeline(query).await;
        Ok(page_response(
            visible_events(&caller, page),
            EventResponse::from_timeline,
            missing,
        ))
    }
}
