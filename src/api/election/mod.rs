//! The leader, the electors, and changes to the electors.

#[cfg(feature = "cli")]
pub(crate) mod command;

use std::time::Duration;

use axum::http::StatusCode;
use evenkeel_cluster::catalog::{ChangeElectorsError, reason_to_keep_elector};
use evenkeel_cluster::election::{ElectionStatus, Leadership};
use evenkeel_cluster::wire::ElectorsChange;
use evenkeel_control::problems::{disk_failing, missing_leader_reason};
use evenkeel_core::model::{ClusterId, Electors, PeerId, PeerState, RegionName, Revision, Term};
use evenkeel_core::sys;
use evenkeel_core::telemetry::metrics;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::metrics::writer::{EncodeResult, MetricsWriter};
use super::operation::{
    Admin, ApiError, ApiRoute, Call, Endpoint, ListResponse, Open, Operation, ServerErrorCode, endpoints_of, rfc3339,
};
use super::peers::all_peers;
use crate::peer::Handles;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    endpoints_of![GetLeader, ListElectors, AddElector, RemoveElector]
}

/// Interval at which a request to forget an elector checks whether there is a leader.
const SETTLED_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Deserialize, JsonSchema, Serialize)]
pub(crate) struct GetLeader {}

impl Operation for GetLeader {
    const ROUTE: ApiRoute = ApiRoute::get(
        "/api/v1/leader",
        "Get the leader and the electors, or why there is no leader",
    );
    type Response = LeaderResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        Ok(LeaderResponse::from_handles(&call.handles))
    }
}

/// The leader and the electors, as known to the peer that responds.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Leader")]
pub(crate) struct LeaderResponse {
    /// `null` if this peer knows no leader.
    pub(crate) leader: Option<LeadingPeerResponse>,
    pub(crate) term: Term,
    /// The time when this peer learned of the leader, or that there is none.
    pub(crate) since: String,
    pub(crate) electors: Vec<ElectorResponse>,
    /// The number of electors that must agree; `null` while the electors are not known.
    pub(crate) quorum: Option<usize>,
    /// The latest committed revision that this peer knows.
    pub(crate) committed_revision: Option<Revision>,
    /// The id of the cluster; `null` until it has committed its first catalog.
    pub(crate) cluster_id: Option<String>,
    /// Condition that a cluster without a leader is waiting for.
    pub(crate) waits_for: Option<String>,
    /// Problems of this peer and its cluster, such as a single elector or a failing disk.
    pub(crate) warnings: Vec<String>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "LeadingPeer")]
pub(crate) struct LeadingPeerResponse {
    pub(crate) id: PeerId,
    pub(crate) region: Option<RegionName>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "ElectorKnown")]
pub(crate) struct ElectorResponse {
    pub(crate) id: PeerId,
    /// The state as seen by this peer; `null` if it has had no contact with the elector since its start, or for ten
    /// minutes.
    pub(crate) state: Option<Open<PeerState>>,
}

impl LeaderResponse {
    /// Returns the hint for a command that has failed because there is no leader.
    #[cfg(feature = "cli")]
    pub(crate) fn hint_without_leader(&self) -> String {
        match &self.waits_for {
            Some(reason) => format!("Waiting: {}.", reason.trim_end_matches('.')),
            None => "`evenkeel leader` says why.".to_owned(),
        }
    }

    pub(crate) fn from_handles(handles: &Handles) -> Self {
        let status = handles.election_status();
        let peers = all_peers(handles);
        let peer_with_id = |id: &PeerId| peers.iter().find(|peer| peer.id.as_ref() == Some(id));

        let elector_ids = status.electors.iter().flat_map(Electors::iter);
        let electors: Vec<ElectorResponse> = elector_ids
            .map(|id| ElectorResponse {
                id: id.clone(),
                state: peer_with_id(id).map(|peer| peer.state.clone()),
            })
            .collect();
        let leader = status.leader(&handles.id).map(|id| LeadingPeerResponse {
            id: id.clone(),
            region: peer_with_id(id).and_then(|peer| peer.region.clone()),
        });

        // `status.since` is on the monotonic clock, and the response needs a date.
        let elapsed = sys::now().saturating_duration_since(status.since);
        let wall_now = sys::wall_now();
        let since = wall_now.checked_sub(elapsed).unwrap_or(wall_now);

        Self {
            waits_for: leader.is_none().then(|| missing_leader_reason(&handles.state())),
            leader,
            term: status.term,
            since: rfc3339(since),
            quorum: (!electors.is_empty()).then_some(electors.len() / 2 + 1),
            electors,
            committed_revision: status
                .committed
                .map(|revision| handles.catalog.applied().change_number_at(revision)),
            cluster_id: status.cluster.map(|id: ClusterId| id.to_string()),
            warnings: warnings(handles, &status),
        }
    }
}

fn warnings(handles: &Handles, status: &ElectionStatus) -> Vec<String> {
    let mut warnings = Vec::new();
    // A single peer without a cluster needs no warning about having one elector.
    if handles.cluster.is_some()
        && let Some(warning) = status.electors.as_ref().and_then(Electors::warning)
    {
        warnings.push(warning.to_string());
    }

    if let Some(error) = handles.disk_error() {
        warnings.push(disk_failing(&error).message);
    }
    for damage in status.damage.iter() {
        warnings.push(format!("Data was damaged when this peer started: {damage}"));
    }

    for (peer, cluster) in status.strangers.iter() {
        warnings.push(format!(
            "Peer {peer} belongs to another cluster with the same name ({cluster}). To let it join this one, \
            run `evenkeel invite` here, and `evenkeel join --discard` there."
        ));
    }
    warnings
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Electors")]
struct ElectorsResponse {
    #[serde(flatten)]
    list: ListResponse<ElectorResponse>,
    /// The number of electors that must agree; `null` while the electors are not known.
    quorum: Option<usize>,
    warnings: Vec<String>,
}

#[derive(Deserialize, JsonSchema, Serialize)]
struct ListElectors {}

impl Operation for ListElectors {
    const ROUTE: ApiRoute = ApiRoute::get("/api/v1/electors", "List the electors, the peers that elect the leader");
    type Response = ElectorsResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let LeaderResponse {
            electors,
            quorum,
            warnings,
            ..
        } = LeaderResponse::from_handles(&call.handles);
        Ok(ElectorsResponse {
            list: ListResponse::new(electors, None, call.handles.dead_peers()),
            quorum,
            warnings,
        })
    }
}

/// The electors after a change.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub(crate) struct ElectorsChanged {
    electors: Vec<PeerId>,
    pub(crate) warning: Option<String>,
    /// True if only the peer that responds has made the change.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    here_alone: bool,
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Elector")]
pub(crate) struct AddElector {
    /// The peer's id.
    #[cfg_attr(feature = "cli", arg(value_name = "PEER"))]
    #[schemars(with = "PeerId")]
    pub(crate) id: String,
}

impl Operation for AddElector {
    const ROUTE: ApiRoute = ApiRoute::post("/api/v1/electors", Admin, "Add an elector").with_statuses(&[201]);
    type Response = ElectorsChanged;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let headers = call.write_headers()?;
        let sudo_user = headers.sudo_user.clone();
        let by = headers.into_unconditional_author()?;

        let peer = self.id.parse().map_err(|why| ApiError::bad_field("id", why))?;
        describe_electors(
            call.handles
                .catalog
                .change_electors(ElectorsChange::Add(peer), by, sudo_user)
                .await,
        )
    }
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
pub(crate) struct RemoveElector {
    /// The peer's id.
    pub(crate) peer: String,
    /// Remove the elector on this peer only, to recover from a permanent loss of quorum.
    #[cfg_attr(feature = "cli", arg(skip))]
    #[serde(default)]
    pub(crate) forget: bool,
}

impl Operation for RemoveElector {
    const ROUTE: ApiRoute = ApiRoute::delete("/api/v1/electors/{id}", Admin, "Remove an elector");
    type Response = ElectorsChanged;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let handles = &call.handles;
        let headers = call.write_headers()?;
        let sudo_user = headers.sudo_user.clone();
        let by = headers.into_unconditional_author()?;

        let peer: PeerId = self
            .peer
            .parse()
            .map_err(|_| ApiError::unknown("peer", &self.peer, std::iter::empty()))?;
        if !self.forget {
            return describe_electors(
                handles
                    .catalog
                    .change_electors(ElectorsChange::Remove(peer), by, sudo_user)
                    .await,
            );
        }

        // `forget` recovers from a lost quorum: it removes the elector on this peer only, without a leader.
        call.require_address_of_peer()?;
        wait_until_leader_state_settles(handles).await;
        let state = handles.state();
        // The electors answer such a peer with a refusal, so gossip does not show them.
        if let Some(conflict) = state.own_id_conflict() {
            let reason = format!("{}. {}", conflict.cause(), conflict.remedy());
            return Err(electors_error(&ChangeElectorsError::Declined(reason)));
        }
        if let Some(reason) = reason_to_keep_elector(&state.members.own().id, &peer, &state.peers) {
            return Err(electors_error(&ChangeElectorsError::Declined(reason)));
        }
        handles
            .catalog
            .forget_elector(peer, by)
            .await
            .map_err(|why| electors_error(&why))?;

        let electors = handles
            .election_status()
            .electors
            .iter()
            .flat_map(Electors::iter)
            .cloned()
            .collect();
        Ok(ElectorsChanged {
            electors,
            warning: None,
            here_alone: true,
        })
    }
}

/// Waits until this peer has known no leader for a few seconds, or knows one. Until then, a peer that has just started
/// does not know the others.
async fn wait_until_leader_state_settles(handles: &Handles) {
    let is_settled = || {
        let status = handles.election_status();
        status.leader(&handles.id).is_some() || status.is_leaderless(&handles.id, sys::now())
    };
    while !is_settled() {
        sleep(SETTLED_INTERVAL).await;
    }
}

fn describe_electors(outcome: Result<Electors, ChangeElectorsError>) -> Result<ElectorsChanged, ApiError> {
    let electors = outcome.map_err(|why| electors_error(&why))?;
    let warning = electors.warning().map(|warning| warning.to_string());
    Ok(ElectorsChanged {
        electors: electors.iter().cloned().collect(),
        warning,
        here_alone: false,
    })
}

fn electors_error(refused: &ChangeElectorsError) -> ApiError {
    let message = refused.to_string();
    match refused {
        ChangeElectorsError::Declined(_) => ApiError::new(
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

pub(crate) fn write_metrics(handles: &Handles, page: &mut MetricsWriter<'_>) -> EncodeResult {
    let status = handles.election_status();
    page.write_single(metrics::ELECTION_TERM, [status.term.get()])?;
    page.write_single(
        metrics::ELECTION_LEADING,
        [matches!(status.leadership, Leadership::Own { .. })],
    )?;
    page.write_single(metrics::ELECTION_LEADER_KNOWN, [status.leader(&handles.id).is_some()])?;
    page.write_single(metrics::ELECTORS, [status.electors.as_ref().map_or(0, Electors::len)])
}
