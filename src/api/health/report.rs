//! The health status of this peer, its pools and its cluster, which follows from the problems.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use evenkeel_control::problems::{HealthStatus, Problem, ProblemCode};
use evenkeel_core::model::PoolName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::operation::{Open, now_rfc3339};
use crate::api::problems::ProblemResponse;
use crate::api::problems::own::is_serving;
use crate::peer::Handles;

/// Returns the health status of a peer with these problems.
pub(crate) fn health_status<'p>(problems: impl IntoIterator<Item = &'p Problem>) -> HealthStatus {
    problems
        .into_iter()
        .filter_map(|problem| problem.health)
        .max()
        .unwrap_or(HealthStatus::Healthy)
}

/// Returns the status code of a response with this health status.
pub(crate) fn http_status(status: HealthStatus) -> StatusCode {
    if status == HealthStatus::Unhealthy {
        StatusCode::SERVICE_UNAVAILABLE
    } else {
        StatusCode::OK
    }
}

/// An area of the health report. Each reason belongs to one.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum HealthArea {
    Peer,
    Listeners,
    Nodes,
    Peers,
    Leader,
    Catalog,
    Disk,
}

impl HealthArea {
    const ALL: [Self; 7] = [
        Self::Peer,
        Self::Listeners,
        Self::Nodes,
        Self::Peers,
        Self::Leader,
        Self::Catalog,
        Self::Disk,
    ];

    /// Returns the area of a reason for the health status.
    fn of(code: ProblemCode) -> Self {
        match code {
            ProblemCode::Starting
            | ProblemCode::Draining
            | ProblemCode::ReloadRejected
            | ProblemCode::ChildRestarting
            | ProblemCode::ChildGivenUp => Self::Peer,
            ProblemCode::ListenerWithoutPool
            | ProblemCode::WriterWithoutPrimary
            | ProblemCode::LoginWithoutUsers
            | ProblemCode::ListenerMissing
            | ProblemCode::StandbyWithoutListener
            | ProblemCode::FolderMissing
            | ProblemCode::CertificateMissing => Self::Listeners,
            ProblemCode::PeersMissing => Self::Peers,
            ProblemCode::NobodyLeads | ProblemCode::FewElectors | ProblemCode::VotesLost => Self::Leader,
            ProblemCode::CatalogBehind => Self::Catalog,
            ProblemCode::DiskFailing | ProblemCode::SecretsUnreadable => Self::Disk,
            _ => Self::Nodes,
        }
    }
}

/// Status of one area of the health report.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub(crate) struct AreaHealth {
    pub(crate) status: Open<HealthStatus>,
    /// The reasons in words; `null` if there are none.
    pub(crate) error: Option<String>,
}

/// Returns the status of every area.
pub(crate) fn status_by_area(problems: &[Problem]) -> BTreeMap<String, AreaHealth> {
    let result = |area: HealthArea| {
        let reasons = || {
            problems
                .iter()
                .filter(|problem| problem.health.is_some() && HealthArea::of(problem.code) == area)
        };
        let messages: Vec<&str> = reasons().map(|reason| reason.message.as_str()).collect();
        let health = AreaHealth {
            status: health_status(reasons()).into(),
            error: (!messages.is_empty()).then(|| messages.join(" ")),
        };
        (Open::from(area).to_string(), health)
    };
    HealthArea::ALL.map(result).into()
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "PeerHealth")]
pub(crate) struct HealthResponse {
    pub(crate) status: Open<HealthStatus>,
    /// The time of the report.
    #[serde(default)]
    pub(crate) timestamp: String,
    pub(crate) ready: bool,
    /// The problems from which the status follows.
    pub(crate) reasons: Vec<ProblemResponse>,
    /// The problems that do not change the status, such as a full region or an alert about errors.
    #[serde(default)]
    pub(crate) other_problems: Vec<ProblemResponse>,
    pub(crate) pools_total: usize,
    pub(crate) pools_without_usable_nodes: Vec<PoolName>,
    pub(crate) children_given_up: Vec<String>,
}

impl HealthResponse {
    /// Returns the status. One that only a later version knows counts as unhealthy.
    pub(crate) fn status(&self) -> HealthStatus {
        self.status.known().unwrap_or(HealthStatus::Unhealthy)
    }

    pub(crate) fn new(handles: &Handles, problems: &[Problem]) -> Self {
        let view = handles.view.load();
        let mut unusable_pools: Vec<_> = view
            .pools()
            .filter(|pool| !is_serving(pool))
            .map(|pool| pool.settings().name.clone())
            .collect();
        unusable_pools.sort();

        // Only a problem that has a `health` affects the status, and so is a reason for that status.
        let reasons = problems.iter().filter(|problem| problem.health.is_some());
        let other_problems = problems.iter().filter(|problem| problem.health.is_none());
        let given_up = problems
            .iter()
            .filter(|problem| problem.code == ProblemCode::ChildGivenUp && !problem.is_remote);

        Self {
            status: health_status(problems).into(),
            timestamp: now_rfc3339(),
            ready: handles.ready().is_ok(),
            reasons: reasons.map(ProblemResponse::new).collect(),
            other_problems: other_problems.map(ProblemResponse::new).collect(),
            pools_total: view.pools().count(),
            pools_without_usable_nodes: unusable_pools,
            children_given_up: given_up.map(|problem| problem.name.clone()).collect(),
        }
    }
}
