//! Events of the cluster, as a list or as a stream.

pub(crate) mod command;
pub(crate) mod cursor;
pub(crate) mod page;
pub(crate) mod stream;

use std::sync::Arc;

use axum::Extension;
use axum::extract::State;
use axum::http::{HeaderMap, Uri, header};
use axum::response::Response;
use evenkeel_control::history::{HistoryKind, HistoryQuery, TimelineEvent};
use evenkeel_core::model::bounds::API_STREAMS_MAX;
use evenkeel_core::model::{EventKind, PeerId};
use schemars::JsonSchema;
use serde::Serialize;

use super::access::Caller;
use super::catalog::visible::{visible_events, visible_position};
use super::history::{FILTERS, RANGE, page_response, parse_history_query};
use super::operation::error::{ApiError, ServerErrorCode};
use super::operation::list::{PageRequest, QueryParams};
use super::operation::state::ApiState;
use super::operation::streaming::streaming_response;
use super::operation::values::rfc3339_from_ms;
use crate::peer::Handles;

/// Media type of a response with server-sent events.
const STREAM: &str = "text/event-stream";
/// Header in which a client that reconnects sends the id of the last event that it received.
const LAST_EVENT_ID: &str = "last-event-id";
/// Default period of a list of events, if the request has no `since`: a day.
const SINCE_MS: u64 = 24 * 3_600_000;

/// `GET /api/v1/events`: a list of past events. For clients that accept `text/event-stream`, a stream of new events,
/// which begins after the event in `Last-Event-ID` if that header is sent.
pub(crate) async fn stream_or_list(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    uri: Uri,
    fields: HeaderMap,
) -> Result<Response, ApiError> {
    let takes = fields.get_all(header::ACCEPT).iter().filter_map(|field| field.to_str().ok());
    if !takes.flat_map(|field| field.split(',')).any(|kind| kind.trim().starts_with(STREAM)) {
        return list(State(state.handles), Extension(caller), uri).await;
    }
    let params = QueryParams::from_uri(&uri, &[&["kind"], &FILTERS[..]].concat())?;
    let only = parse_query(&params)?.only;
    let last_event_id = fields.get(LAST_EVENT_ID).map(|id| id.to_str().ok().and_then(|id| id.parse().ok()));
    if last_event_id.as_ref().is_some_and(Option::is_none) {
        return Err(ApiError::bad_header(
            LAST_EVENT_ID,
            "it is not the id of an event",
            "Send the `id` of the last event that you received, or omit the header.",
        ));
    }
    let Ok(place) = Arc::clone(&state.streams).try_acquire_owned() else {
        let message = format!("This peer already serves {API_STREAMS_MAX} event streams, the maximum");
        return Err(ApiError::unavailable(ServerErrorCode::TooManyStreams, message, "Use another peer."));
    };
    let ApiState { handles, live, .. } = state;
    Ok(streaming_response(STREAM, |out| async move {
        let _place = place;
        live.stream_to_client(handles, (only, last_event_id.flatten()), caller, out).await;
    }))
}

/// `GET /api/v1/history/events?since=&until=&kind=&node=&pool=&region=`: lists past events.
pub(crate) async fn list(
    State(handles): State<Handles>,
    Extension(caller): Extension<Caller>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let params = QueryParams::from_uri(&uri, &[&["kind"], &FILTERS[..], &RANGE, &PageRequest::PARAMS].concat())?;
    let mut query = parse_query(&params)?;
    query.after = query.after.map(|after| visible_position(&caller, after));
    let (page, missing) = handles.timeline(query).await;
    Ok(page_response(visible_events(&caller, page), EventResponse::from_timeline, missing))
}

/// Reads the filters and the page for events from a query.
fn parse_query(params: &QueryParams) -> Result<HistoryQuery, ApiError> {
    if let Some(kind) = params.get("kind").filter(|kind| !EventKind::KINDS.contains(kind)) {
        return Err(ApiError::bad_query(
            format!("Unknown event kind {kind:?}"),
            format!("Use one of {}.", EventKind::KINDS.join(", ")),
        ));
    }
    let mut query = parse_history_query(params, HistoryKind::Events, SINCE_MS)?;
    query.only.kind = params.get("kind").map(str::to_owned);
    Ok(query)
}

#[derive(JsonSchema, Serialize)]
#[schemars(rename = "Event")]
pub(crate) struct EventResponse {
    id: String,
    at: String,
    /// The first peer that reported the event.
    peer: PeerId,
    /// All peers that reported the event.
    told_by: Vec<PeerId>,
    /// The event in words.
    summary: String,
    #[serde(flatten)]
    happened: EventKind,
}

impl EventResponse {
    pub(crate) fn from_timeline(TimelineEvent { event, by, .. }: TimelineEvent) -> Self {
        let summary = event.happened.to_string();
        Self {
            id: event.id,
            at: rfc3339_from_ms(event.at_ms),
            peer: event.peer,
            told_by: by,
            summary,
            happened: event.happened,
        }
    }
}
