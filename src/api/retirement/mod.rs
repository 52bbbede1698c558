//! Retires a machine, living or dead: its duties go to other peers, and nobody misses it afterwards.
//!
//! `plan/` finds what is left to do, from the state of the cluster alone. `command.rs` does it with the operations of
//! the other subjects. So nothing is lost if the command is interrupted, and the next one goes on.

#[cfg(feature = "cli")]
pub(crate) mod command;
mod plan;

use std::fmt;
use std::net::IpAddr;

use axum::http::StatusCode;
use evenkeel_control::retirement::Retirements;
use evenkeel_core::model::{NodeId, PeerId, PoolName, RegionName, ServerId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::plan::{RetirementFacts, RetirementPlan};
use super::addresses::describe_addresses;
use super::operation::{Admin, ApiError, ApiRoute, Call, Endpoint, Operation, endpoints_of, find_name};
use crate::peer::Handles;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    endpoints_of![GetRetirement, RetirePeer]
}

/// The plan that retires a peer, or the rest of that plan.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Retirement")]
pub(crate) struct RetirementResponse {
    pub(crate) peer: PeerId,
    pub(crate) running: bool,
    /// True if the peer is marked as retired. Its machine may go once there are no `steps` either.
    pub(crate) retired: bool,
    /// The work that is left, in its order.
    pub(crate) steps: Vec<RetirementStep>,
    /// True while failover carries out a plan. Steps that concern nodes have to wait for its end.
    pub(crate) busy: bool,
    /// The peers whose samples are lost with the machine.
    pub(crate) lost_samples: Vec<PeerId>,
    pub(crate) warnings: Vec<String>,
    /// The reason why the peer cannot be retired now.
    pub(crate) refusal: Option<Refusal>,
}

/// The reason why a peer cannot be retired.
#[derive(Clone, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[schemars(rename = "RetirementRefusal")]
pub(crate) struct Refusal {
    pub(crate) message: String,
    pub(crate) hint: String,
    /// True if `force` overrides it.
    pub(crate) can_be_forced: bool,
}

/// One step of a retirement. The history is handed over by itself; each other step is a request to this API.
#[derive(Clone, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "snake_case", tag = "step")]
pub(crate) enum RetirementStep {
    MoveAddress {
        address: IpAddr,
    },
    AddElector {
        peer: PeerId,
    },
    RemoveElector {
        peer: PeerId,
    },
    BlacklistServer {
        server: ServerId,
    },
    MoveNode {
        node: NodeId,
    },
    /// Scale the pool up and then down, which stops the node at the retired peer.
    ReplaceNode {
        node: NodeId,
        pool: PoolName,
        region: RegionName,
    },
    /// Delete a node that scaling has started at the dead peer.
    ForgetNode {
        node: NodeId,
    },
    HandOverHistory {
        heir: PeerId,
        /// Number of bytes that the heir has so far.
        bytes: u64,
        /// The reason why its last attempt has failed.
        error: Option<String>,
    },
}

impl fmt::Display for RetirementStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MoveAddress { address } => write!(f, "move the floating address {address} to another peer"),
            Self::AddElector { peer } => write!(f, "give a vote to {peer}"),
            Self::RemoveElector { peer } => write!(f, "take the vote from {peer}"),
            Self::BlacklistServer { server } => write!(f, "put server {server} on the blacklist"),
            Self::MoveNode { node } => write!(f, "move node {node} to another server"),
            Self::ReplaceNode { node, .. } => write!(f, "start a node at another peer, and stop node {node}"),
            Self::ForgetNode { node } => write!(f, "forget node {node}, so that scaling replaces it"),
            Self::HandOverHistory { heir, .. } => write!(f, "hand the history over to {heir}"),
        }
    }
}

#[derive(Deserialize, JsonSchema, Serialize)]
struct GetRetirement {
    peer: String,
}

impl Operation for GetRetirement {
    const ROUTE: ApiRoute = ApiRoute::get(
        "/api/v1/peers/{id}/retirement",
        "Get the steps that retire a peer, or those that are left",
    );
    type Response = RetirementResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        Ok(make_plan(&call.handles, &self.peer).await?.response)
    }
}

#[derive(Deserialize, JsonSchema, Serialize)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "RetirementAsked")]
struct RetirePeer {
    peer: String,
    /// Retire a dead peer although no running one has the users and certificates.
    #[serde(default)]
    force: bool,
}

impl Operation for RetirePeer {
    const ROUTE: ApiRoute = ApiRoute::post(
        "/api/v1/peers/{id}/retirement",
        Admin,
        "Mark a peer as retired, and begin to hand its history over",
    );
    type Response = RetirementResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let by = call.author()?;
        let handles = &call.handles;
        let incarnation = handles.cluster.as_ref().map_or(0, |cluster| cluster.incarnation);
        let retirements = Retirements::new(handles.shared_entries.clone(), incarnation);
        retirements.catch_up().await;

        let RetirementPlan {
            mut response,
            retirement,
        } = make_plan(handles, &self.peer).await?;
        if let Some(refusal) = response
            .refusal
            .take_if(|refusal| !(self.force && refusal.can_be_forced))
        {
            return Err(ApiError::new(
                StatusCode::CONFLICT,
                "refused",
                refusal.message,
                refusal.hint,
            ));
        }

        // A peer that this does not reach gets the entry when it is back.
        retirements.retire(&response.peer, &retirement, by.as_str()).await;
        response.retired = true;
        Ok(response)
    }
}

async fn make_plan(handles: &Handles, peer: &str) -> Result<RetirementPlan, ApiError> {
    let ((address_reports, _), directories) = tokio::join!(
        handles.addresses.read_all(handles.context()),
        handles.history_directories()
    );
    let state = handles.state();
    let peer = find_name("peer", peer, plan::known_peers(&state, &directories).iter())?;

    let addresses = describe_addresses(&address_reports).into_iter();
    let held = addresses.filter(|floating| floating.holder.as_ref() == Some(&peer));
    let entries = &handles.shared_entries;
    let keepers = state
        .members
        .iter()
        .filter(|member| entries.is_kept_by(&member.id) == Some(true));

    let facts = RetirementFacts {
        state: &state,
        own_ip: handles.ip(),
        held_addresses: held.map(|floating| floating.address).collect(),
        directories: &directories,
        has_secrets: entries.table().has_saved_entries(),
        secret_keepers: keepers.map(|member| member.id.clone()).collect(),
        now_ms: evenkeel_core::sys::wall_now_ms(),
        peer,
    };
    Ok(facts.plan())
}
