//! The settings of all peers: the source of each value, and the use of shared settings.
//!
//! `answers.rs` formats the reports of peers, `common.rs` finds what their files have in common, and `rollout.rs` asks
//! them around a change of the catalog.

#[cfg(feature = "cli")]
pub(crate) mod answers;
#[cfg(feature = "cli")]
pub(crate) mod command;
#[cfg(feature = "cli")]
mod common;
#[cfg(feature = "cli")]
pub(crate) mod rollout;

use evenkeel_cluster::catalog::JsonObject;
use evenkeel_cluster::context::living_peers;
use evenkeel_core::model::{PeerId, Revision, SharedKind};
use evenkeel_core::sys;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::operation::{Admin, ApiError, ApiRoute, Call, Endpoint, NameText, Operation, endpoints_of, find_peer};
use crate::peer::{Handles, SETTINGS_QUERY_TIMEOUT, SettingsQuery, SettingsReport};

pub(crate) fn endpoints() -> Vec<Endpoint> {
    endpoints_of![GetSettings, GetSharedSettings, CheckSharedSettings, RetrySharedSettings]
}

/// The reports of peers about their settings.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema, Serialize)]
pub(crate) struct PeerReports {
    /// Sorted by id. Transient peers are left out.
    pub(crate) peers: Vec<PeerSettingsAnswer>,
}

/// The response of one peer.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub(crate) struct PeerSettingsAnswer {
    pub(crate) peer: String,
    /// `null` if the peer is down, or did not respond within 3 seconds.
    pub(crate) report: Option<SettingsReport>,
}

impl PeerReports {
    /// Returns the peers without a report.
    fn silent_peers(&self) -> Vec<String> {
        let silent = self.peers.iter().filter(|answer| answer.report.is_none());
        silent.map(|answer| answer.peer.clone()).collect()
    }
}

#[derive(Deserialize, JsonSchema, Serialize)]
pub(crate) struct GetSettings {
    /// Only this peer. Default: all peers.
    #[schemars(with = "Option<NameText>")]
    pub(crate) peer: Option<String>,
}

impl Operation for GetSettings {
    const ROUTE: ApiRoute = ApiRoute::get(
        "/api/v1/settings",
        "Get the settings of each peer, with their sources; secrets are hidden",
    );
    type Response = PeerReports;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let handles = &call.handles;
        let peers = match &self.peer {
            Some(id) => vec![find_peer(handles, id)?],
            None => lasting_peers(handles),
        };
        Ok(ask_peers(handles, SettingsQuery::Values, &peers, &[]).await)
    }
}

#[derive(Deserialize, JsonSchema, Serialize)]
pub(crate) struct GetSharedSettings {}

impl Operation for GetSharedSettings {
    const ROUTE: ApiRoute = ApiRoute::get("/api/v1/shared-settings", "Show which shared settings each peer uses");
    type Response = PeerReports;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let handles = &call.handles;
        let revision = applied_revision(handles);
        let query = SettingsQuery::Status { revision };
        Ok(ask_peers(handles, query, &lasting_peers(handles), &[]).await)
    }
}

#[derive(Deserialize, JsonSchema, Serialize)]
#[serde(deny_unknown_fields)]
struct CheckSharedSettings {
    /// The part `shared` of a catalog.
    shared: JsonObject,
}

impl Operation for CheckSharedSettings {
    // It changes nothing, but it tells which ports and folders the machines have.
    const ROUTE: ApiRoute = ApiRoute::post(
        "/api/v1/shared-settings/check",
        Admin,
        "Ask each peer whether it could use these shared settings",
    );
    type Response = PeerReports;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let handles = &call.handles;
        let query = SettingsQuery::Check { shared: self.shared };
        Ok(ask_peers(handles, query, &lasting_peers(handles), &[]).await)
    }
}

#[derive(Deserialize, JsonSchema, Serialize)]
#[serde(deny_unknown_fields)]
struct RetrySharedSettings {
    /// Peers that get the request too, but for which the response does not wait.
    #[serde(default)]
    silent_peers: Vec<String>,
}

impl Operation for RetrySharedSettings {
    const ROUTE: ApiRoute = ApiRoute::post(
        "/api/v1/shared-settings/retry",
        Admin,
        "Make each peer try the shared ports again that were busy",
    );
    type Response = PeerReports;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        // This rejects conditions and idempotency keys, which would have no effect.
        call.author()?;

        let handles = &call.handles;
        let revision = applied_revision(handles);
        let query = SettingsQuery::Retry { revision };
        Ok(ask_peers(handles, query, &lasting_peers(handles), &self.silent_peers).await)
    }
}

fn applied_revision(handles: &Handles) -> u64 {
    handles.state().applied.revision().map_or(0, Revision::get)
}

/// Returns this peer and all others that are not transient, including dead ones, sorted by id.
fn lasting_peers(handles: &Handles) -> Vec<PeerId> {
    let state = handles.state();

    // Gossip forgets a dead elector after a while.
    let mut peers = state.lost_peers(sys::now());
    for row in state.peers.iter() {
        if row.is_transient {
            peers.remove(&row.id);
        } else {
            peers.insert(row.id.clone());
        }
    }

    peers.insert(handles.id.clone());
    peers.into_iter().collect()
}

/// Asks peers at the same time. Dead peers and those in `not_awaited` have no report.
async fn ask_peers(handles: &Handles, query: SettingsQuery, peers: &[PeerId], not_awaited: &[String]) -> PeerReports {
    let state = handles.state();

    let mut calls = Vec::new();
    for peer in peers {
        let is_living = living_peers(&state.peers).any(|id| id == peer);
        if is_living {
            // The timeout ends the task, also if nobody waits for it.
            let call = handles.context().call(peer, query.clone(), SETTINGS_QUERY_TIMEOUT);
            calls.push(Some(tokio::spawn(call)));
        } else {
            calls.push(None);
        }
    }

    let mut own_report = None;
    if peers.contains(&handles.id) {
        own_report = handles.answer_settings_query(query).await;
    }

    let mut answers = Vec::new();
    for (id, call) in peers.iter().zip(calls) {
        let peer = id.to_string();
        let report = match call {
            Some(call) if !not_awaited.contains(&peer) => call.await.ok().flatten(),
            None if *id == handles.id => own_report.take(),
            _ => None,
        };
        answers.push(PeerSettingsAnswer { peer, report });
    }
    PeerReports { peers: answers }
}

/// Returns the items of one kind in `[shared]`, or in the lists of a machine's file.
fn items_of(lists: &JsonObject, kind: SharedKind) -> &[Value] {
    match lists.get(kind.section()) {
        Some(Value::Array(items)) => items,
        Some(item) => std::slice::from_ref(item),
        None => &[],
    }
}

/// Returns the name of an item as the reports of peers have it.
fn name_of(item: &Value, kind: SharedKind) -> String {
    kind.item_name(item[kind.name_key()].as_str().unwrap_or_default())
}
