//! An event in lists and streams.

use evenkeel_cluster::catalog::JsonObject;
use evenkeel_control::history::TimelineEvent;
use evenkeel_core::model::{EventKind, PeerId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::api::operation::rfc3339_from_ms;

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Event")]
pub(crate) struct EventResponse {
    pub(crate) id: String,
    pub(crate) at: String,
    /// The first peer that reported the event.
    pub(crate) peer: PeerId,
    /// All peers that reported the event.
    pub(crate) told_by: Vec<PeerId>,
    /// The event in words.
    pub(crate) summary: String,
    #[serde(flatten)]
    #[schemars(with = "EventKind")]
    pub(crate) happened: EventDetails,
}

/// An [`EventKind`], or one that only a later version knows.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct EventDetails {
    pub(crate) kind: String,
    #[serde(flatten)]
    fields: JsonObject,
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
            happened: serde_json::from_value(json!(event.happened)).unwrap_or_default(),
        }
    }
}
