//! The leader, the electors, and changes to the electors.

pub(crate) mod command;

use std::time::Duration;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use evenkeel_cluster::catalog::{ChangeElectorsError, reason_to_keep_elector};
use evenkeel_cluster::election::ElectionStatus;
use evenkeel_cluster::wire::ElectorsChange;
use evenkeel_control::problems::{disk_failing, missing_leader_reason};
use evenkeel_core::model::{ClusterId, Electors, PeerId, PeerState, RegionName, Revision, Term};
use evenkeel_core::sys;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::sleep;

use super::operation::error::{ApiError, ServerErrorCode};
use super::operation::list::QueryParams;
use super::operation::values::rfc3339;
use super::operation::write::{WriteHeaders, parse_body};
use super::peers;
use crate::peer::Handles;

/// Interval at which a request to forget an elector checks whether there is a leader.
const SETTLED_INTERVAL: Duration = Duration::from_millis(100);

/// `GET /api/v1/leader`: returns the leader and the electors, or the reason why there is no leader.
pub(crate) async fn leader(State(handles): State<Handles>, uri: Uri) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    Ok(Json(LeaderResponse::from_handles(&handles)).into_response())
}

/// The leader and the electors, as known to the peer that responds.
#[derive(JsonSchema, Serialize)]
#[schemars(rename = "Leader")]
pub(crate) struct LeaderResponse {
    /// `null` if this peer knows no leader.
    leader: Option<LeadingPeerResponse>,
    term: Term,
    /// The time when this peer learned of the leader, or that there is none.
    since: String,
    electors: Vec<ElectorResponse>,
    /// The number of electors that must agree; `null` while the electors are not known.
    quorum: Option<usize>,
    /// The latest committed revision that this peer knows.
    committed_revision: Option<Revision>,
    /// The id of the cluster; `null` until it has committed its first catalog.
    cluster_id: Option<String>,
    /// Condition that a cluster without a leader is waiting for.
    waits_for: Option<String>,
    /// Problems of this peer and its cluster, such as a single elector or a failing disk.
    warnings: Vec<String>,
}

#[derive(JsonSchema, Serialize)]
#[schemars(rename = "LeadingPeer")]
struct LeadingPeerResponse {
    id: PeerId,
    region: Option<RegionName>,
}

#[derive(JsonSchema, Serialize)]
#[schemars(rename = "ElectorKnown")]
struct ElectorResponse {
    id: PeerId,
    /// The state as seen by this peer; `null` if it has had no contact with the elector since its start, or for ten
    /// minutes.
    state: Option<PeerState>,
}

impl LeaderResponse {
    pub(crate) fn from_handles(handles: &Handles) -> Self {
        let status = handles.election_status();
        let states = peers::peer_states(handles);
        let region = |id: &PeerId| states.iter().find(|peer| peer.id == *id).and_then(|peer| peer.region.clone());
        let state = |id: &PeerId| states.iter().find(|peer| peer.id == *id).map(|peer| peer.state);
        let electors: Vec<ElectorResponse> = (status.electors.iter().flat_map(Electors::iter))
            .map(|id| ElectorResponse { id: id.clone(), state: state(id) })
            .collect();
        let leader = status.leader(&handles.id).map(|id| LeadingPeerResponse { id: id.clone(), region: region(id) });
        let ago = sys::now().saturating_duration_since(status.since);
        let wall_now = sys::wall_now();
        Self {
            waits_for: leader.is_none().then(|| missing_leader_reason(&handles.state())),
            leader,
            term: status.term,
            since: rfc3339(wall_now.checked_sub(ago).unwrap_or(wall_now)),
            quorum: (!electors.is_empty()).then_some(electors.len() / 2 + 1),
            electors,
            committed_revision: status.committed.map(|revision| handles.catalog.applied().change_number_at(revision)),
            cluster_id: status.cluster.map(|id: ClusterId| id.to_string()),
            warnings: warnings(handles, &status),
        }
    }
}

fn warnings(handles: &Handles, status: &ElectionStatus) -> Vec<String> {
    let mut warnings = Vec::new();
    // A single peer without a cluster needs no warning about having one elector.
    if handles.cluster.is_some() {
        let unwise = status.electors.as_ref().and_then(Electors::warning);
        warnings.extend(unwise.map(|warning| warning.to_string()));
    }
    warnings.extend(handles.disk_error().map(|error| disk_failing(&error).message));
    warnings.extend(status.damage.iter().map(|damage| format!("Data was damaged when this peer started: {damage}")));
    let strangers = status.strangers.iter();
    warnings.extend(strangers.map(|(peer, cluster)| {
        format!(
            "Peer {peer} belongs to another cluster with the same name ({cluster}). To let it join this one, \
            clear its data folder."
        )
    }));
    warnings
}

/// `GET /api/v1/electors`: lists the electors.
pub(crate) async fn list(State(handles): State<Handles>, uri: Uri) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let shown = LeaderResponse::from_handles(&handles);
    Ok(Json(json!({
        "items": shown.electors,
        "next": null,
        "quorum": shown.quorum,
        "warnings": shown.warnings,
        "as_of": rfc3339(sys::wall_now()),
        "missing_peers": peers::dead_peers(&handles),
    }))
    .into_response())
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Elector")]
pub(crate) struct ElectorRequest {
    id: PeerId,
}

/// `POST /api/v1/electors`: adds an elector.
pub(crate) async fn add(
    State(handles): State<Handles>,
    uri: Uri,
    headers: WriteHeaders,
    bytes: Bytes,
) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let (by, ElectorRequest { id }) = (headers.into_unconditional_author()?, parse_body(&bytes)?);
    electors_response(handles.catalog.change_electors(ElectorsChange::Add(id), by).await, StatusCode::CREATED)
}

/// `DELETE /api/v1/electors/{id}?forget=`: removes an elector by a majority vote, or with `forget=true` only on this
/// peer, to recover from a permanent loss of quorum.
pub(crate) async fn remove(
    State(handles): State<Handles>,
    Path(id): Path<String>,
    uri: Uri,
    headers: WriteHeaders,
) -> Result<Response, ApiError> {
    let params = QueryParams::from_uri(&uri, &["forget"])?;
    let by = headers.into_unconditional_author()?;
    let peer: PeerId = id.parse().map_err(|_| ApiError::unknown("peer", &id, std::iter::empty()))?;
    match params.get("forget") {
        None | Some("false") => {
            electors_response(handles.catalog.change_electors(ElectorsChange::Remove(peer), by).await, StatusCode::OK)
        }
        Some("true") => {
            wait_without_leader(&handles).await;
            if let Some(reason) = reason_to_keep_elector(&peer, &handles.state().peers) {
                return Err(electors_error(&ChangeElectorsError::Declined(reason)));
            }
            handles.catalog.forget_elector(peer, by).await.map_err(|why| electors_error(&why))?;
            let electors = handles.election_status().electors.clone();
            let electors: Vec<PeerId> = electors.iter().flat_map(Electors::iter).cloned().collect();
            Ok(Json(json!({ "electors": electors, "here_alone": true })).into_response())
        }
        Some(_) => Err(ApiError::bad_query("Invalid value for \"forget\"", "Use true or false.")),
    }
}

/// Waits until this peer has known no leader for a few seconds, or knows one. Until then, a peer that has just started
/// does not know the others.
async fn wait_without_leader(handles: &Handles) {
    let is_settled = || {
        let status = handles.election_status();
        status.leader(&handles.id).is_some() || status.is_leaderless(&handles.id, sys::now())
    };
    while !is_settled() {
        sleep(SETTLED_INTERVAL).await;
    }
}

fn electors_response(outcome: Result<Electors, ChangeElectorsError>, status: StatusCode) -> Result<Response, ApiError> {
    let electors = outcome.map_err(|why| electors_error(&why))?;
    let ids: Vec<&PeerId> = electors.iter().collect();
    let warning = electors.warning().map(|warning| warning.to_string());
    Ok((status, Json(json!({ "electors": ids, "warning": warning }))).into_response())
}

fn electors_error(refused: &ChangeElectorsError) -> ApiError {
    let message = refused.to_string();
    match refused {
        ChangeElectorsError::Declined(_) => ApiError::rejected(
            StatusCode::CONFLICT,
            "declined",
            message,
            "`evenkeel electors` lists the electors, and `evenkeel peers` the state of the peers.",
        ),
        ChangeElectorsError::NoLeader => ApiError::no_leader(message),
        ChangeElectorsError::OutcomeUnknown => ApiError::unavailable(
            ServerErrorCode::WriteOutcomeUnknown,
            message,
            "Check with GET /api/v1/electors whether the change was made.",
        ),
    }
}
