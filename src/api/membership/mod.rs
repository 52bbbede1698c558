//! The operations and commands that add a machine to a cluster or remove it. They work only at the command socket,
//! except for the one that says where that is.
//!
//! The service cannot write its own settings, so the commands do: `invite.rs`, `join.rs`, `leave.rs` and `rename.rs`, by way of
//! `machine.rs` and `settings_file.rs`. They write what a user could write, and restart the peer. `witness.rs`,
//! `carrier.rs`, `carrier_settings.rs`, `port_test.rs`, `own_address.rs`, `catalog_template.rs` and `gaps.rs` are steps
//! of `join`, which decide by the facts in `setup.rs`. `guest_requests.rs` is the inviting peer's side of `carrier.rs`.

#[cfg(feature = "cli")]
mod carrier;
#[cfg(feature = "cli")]
mod carrier_settings;
#[cfg(feature = "cli")]
mod catalog_template;
#[cfg(feature = "cli")]
mod gaps;
mod guest_requests;
#[cfg(feature = "cli")]
pub(crate) mod invite;
#[cfg(feature = "cli")]
pub(crate) mod join;
#[cfg(feature = "cli")]
pub(crate) mod leave;
#[cfg(feature = "cli")]
mod machine;
#[cfg(feature = "cli")]
mod new_cluster;
#[cfg(feature = "cli")]
mod own_address;
#[cfg(feature = "cli")]
mod port_test;
#[cfg(feature = "cli")]
pub(crate) mod rename;
#[cfg(feature = "cli")]
mod settings_file;
mod setup;
#[cfg(feature = "cli")]
mod witness;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use evenkeel_cluster::context::living_peers;
use evenkeel_cluster::election::Founders;
use evenkeel_cluster::gossip::Seed;
use evenkeel_cluster::link::{OnAdmission, QuicLink, TrustSource};
use evenkeel_core::keys::KeyRing;
use evenkeel_core::model::{ClusterName, Event, EventKind, PeerId, PeerState, Preset, RegionName};
use evenkeel_core::settings::ValueOrigin;
use evenkeel_core::sys;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use self::guest_requests::GuestService;
#[cfg(feature = "cli")]
pub(crate) use self::machine::is_peer_ready;
use self::setup::MachineSetup;
use crate::api::access::RequiredAccess::CommandSocket;
use crate::api::election::LeaderResponse;
use crate::api::operation::{
    Admin, ApiError, ApiRoute, Call, Endpoint, Operation, endpoints_of, parse_duration_field, whole_ms,
};
use crate::config::COMMAND_SOCKET;
use crate::peer::{BoundListener, ClusterSettings, Handles, NextStart};

pub(crate) fn endpoints() -> Vec<Endpoint> {
    endpoints_of![
        GetMachine,
        GetCommandSocket,
        PrepareNextStart,
        CreateInvitation,
        RevokeInvitations
    ]
}

const VALIDITY_DEFAULT: Duration = Duration::from_secs(15 * 60);
const VALIDITY_MAX: Duration = Duration::from_secs(24 * 3_600);

/// The facts about a peer from which the commands decide what to change.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
struct MachineResponse {
    id: PeerId,
    settings_file: Option<PathBuf>,
    /// The group of the process.
    group: u32,
    follow_file: bool,
    drain_ms: u64,
    listeners: BTreeSet<String>,
    /// True if its settings have a `[cluster]`.
    has_cluster: bool,
    /// True if its settings name no other peer, so that it would create a cluster with an empty data folder.
    founds_alone: bool,
    /// True if it has a catalog that is not empty, users, certificates or bans.
    has_data: bool,
    /// True if it has users or certificates, and no other running peer keeps them.
    has_only_secrets: bool,
    /// True if the leader chooses the electors.
    adds_electors: bool,
    /// The other peers that run.
    others: Vec<PeerId>,
    /// The other peers that it knows, and that do not run.
    dead: Vec<PeerId>,
    election: LeaderResponse,
    setup: MachineSetup,
}

#[derive(Deserialize, JsonSchema, Serialize)]
struct GetMachine {}

impl Operation for GetMachine {
    const ROUTE: ApiRoute = ApiRoute::get("/api/v1/machine", "Get what `invite`, `join` and `leave` need to know")
        .with_access(CommandSocket);
    type Response = MachineResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let handles = &call.handles;
        let state = handles.state();
        let settings_file = settings_file_path(call);

        let status = handles.settings.load_full();
        let cluster = status.as_ref().and_then(|status| status.settings.cluster.as_ref());
        let founds_alone = cluster.is_none_or(|settings| is_only_founder(handles, settings));
        let drain_ms = status
            .as_ref()
            .map_or(0, |status| whole_ms(status.settings.proxy.drain));

        let managed = state.applied.managed();
        let adds_electors = managed.is_some_and(|managed| managed.target_electors.is_some());

        // Transient peers store no data, so they do not count as other peers here.
        let is_transient = |id: &PeerId| state.peers.iter().any(|row| row.id == *id && row.is_transient);
        let is_permanent = |id: &&PeerId| !is_transient(id);

        // Secrets are users and certificates. Their keepers are the peers that store a copy.
        let has_secrets = handles.shared_entries.table().has_saved_entries();
        let keepers = handles.shared_entries.keepers().unwrap_or_default();
        let is_only_keeper = keepers.iter().filter(is_permanent).all(|peer| *peer == handles.id);

        Ok(MachineResponse {
            id: handles.id.clone(),
            settings_file,
            group: rustix::process::getegid().as_raw(),
            follow_file: handles.catalog_file.is_followed,
            drain_ms,
            listeners: describe_listeners(&handles.listeners.now()),
            has_cluster: handles.cluster.is_some(),
            founds_alone,
            has_data: !state.applied.desired().is_empty() || has_secrets || !handles.limits.bans().is_empty(),
            has_only_secrets: has_secrets && is_only_keeper,
            adds_electors,
            others: living_peers(&state.peers).filter(is_permanent).cloned().collect(),
            dead: handles.dead_peers().iter().filter(is_permanent).cloned().collect(),
            election: LeaderResponse::from_handles(handles),
            setup: MachineSetup::from_call(call),
        })
    }
}

/// The place of the socket for commands, for a command that has found only the API of a peer.
#[derive(Deserialize, JsonSchema, Serialize)]
pub(crate) struct GetCommandSocket {}

#[derive(Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "CommandSocket")]
pub(crate) struct CommandSocketResponse {
    pub(crate) path: PathBuf,
}

impl Operation for GetCommandSocket {
    const ROUTE: ApiRoute = ApiRoute::get(
        "/api/v1/command-socket",
        "Get the path of the socket for commands in the data folder",
    );
    type Response = CommandSocketResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let path = data_folder_path(&call.handles).join(COMMAND_SOCKET);
        Ok(CommandSocketResponse { path })
    }
}

fn data_folder_path(handles: &Handles) -> PathBuf {
    let path = handles.data_folder.path();
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

/// Returns the absolute path of the file from which the peer has read its settings.
fn settings_file_path(call: &Call) -> Option<PathBuf> {
    call.api
        .settings
        .load()
        .iter()
        .find_map(|setting| match &setting.origin {
            ValueOrigin::File { path, .. } => std::path::absolute(&**path).ok(),
            _ => None,
        })
}

/// Returns true if the seeds are the founders of the cluster, and name no peer other than this one.
fn is_only_founder(handles: &Handles, settings: &ClusterSettings) -> bool {
    let own_seed = handles.cluster.as_ref().map(|cluster| Seed::Address(cluster.advertise));
    let is_own_seed = |seed: &Seed| own_seed.as_ref() == Some(seed);
    settings.founders == Founders::Seeds && settings.seeds.iter().all(is_own_seed)
}

/// Describes listeners by what is usually the same on all machines.
fn describe_listeners(listeners: &[BoundListener]) -> BTreeSet<String> {
    let describe = |listener: &BoundListener| {
        let BoundListener {
            name,
            protocol,
            address,
            pool,
            ..
        } = listener;
        let pool = if pool.is_none() {
            String::new()
        } else {
            format!(", pool \"{pool}\"")
        };
        format!("\"{name}\" ({protocol}, port {}{pool})", address.port())
    };
    listeners.iter().map(describe).collect()
}

#[derive(Deserialize, JsonSchema, Serialize)]
struct PrepareNextStart {
    data: NextStart,
}

impl Operation for PrepareNextStart {
    const ROUTE: ApiRoute = ApiRoute::put(
        "/api/v1/machine/next-start",
        Admin,
        "Say what happens to the data folder at the next start",
    )
    .with_access(CommandSocket);
    type Response = NextStart;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let prepared = call.handles.prepare_next_start(self.data).await;
        prepared.map_err(|error| refused(format!("Cannot write to the data folder: {error}"), "Check its disk."))?;
        Ok(self.data)
    }
}

/// The facts about a cluster that a machine gets together with the key.
#[derive(Debug, Deserialize, Serialize)]
struct ClusterDetails {
    inviter: PeerId,
    /// The address from which the machine has connected, as the inviting peer sees it.
    seen_at: IpAddr,
    name: ClusterName,
    cluster_id: Option<String>,
    preset: Preset,
    election_timeout_ms: Option<u64>,
    has_cookie_key_file: bool,
    /// The addresses of the running peers, without the inviting one.
    peers: BTreeMap<PeerId, SocketAddr>,
    /// The address of the inviting peer, and those of the other electors.
    seeds: Vec<SocketAddr>,
    listeners: BTreeSet<String>,
    /// The traffic port of the inviting peer.
    traffic_port: u16,
    private_regions: Vec<RegionName>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
struct InvitationResponse {
    invitation: String,
    /// The address to which other machines connect.
    address: SocketAddr,
    valid_ms: u64,
}

#[derive(Deserialize, JsonSchema, Serialize)]
struct CreateInvitation {
    duration: Option<String>,
}

impl CreateInvitation {
    fn validity(&self) -> Result<Duration, ApiError> {
        let range = Duration::from_secs(1)..=VALIDITY_MAX;
        Ok(parse_duration_field("duration", self.duration.as_deref(), range)?.unwrap_or(VALIDITY_DEFAULT))
    }
}

impl Operation for CreateInvitation {
    const ROUTE: ApiRoute =
        ApiRoute::post("/api/v1/invitations", Admin, "Invite machines to the cluster").with_access(CommandSocket);
    type Response = InvitationResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let handles = &call.handles;
        let validity = self.validity()?;

        let settings = handles
            .settings
            .load()
            .as_ref()
            .and_then(|status| status.settings.cluster.clone());
        // Without a configured key, a peer uses a built-in key that is valid only on loopback.
        let has_configured_key =
            |cluster: &ClusterSettings| cluster.trust != TrustSource::Keys(KeyRing::of_loopback(&cluster.name));
        let (Some(link), Some(settings)) = (quic_link(handles), settings.filter(has_configured_key)) else {
            return Err(refused(
                "This peer has no cluster key",
                "Add `key_file` to [cluster] on all peers.",
            ));
        };

        let service = Arc::new(GuestService::new(handles.catalog.clone(), settings.traffic_address()));
        let invitation = link.invite(validity, on_admission(handles, settings), move |guest, request| {
            let service = Arc::clone(&service);
            Box::pin(async move {
                let outcome = service.handle(&guest, request).await;
                json!(outcome)
            })
        });
        let hint = "To add a machine without an invitation, see docs/manual/cluster-changes.md.";
        let invitation = invitation.map_err(|error| refused(format!("Cannot invite: {error}"), hint))?;
        tracing::info!(
            by = call.author()?.as_str(),
            seconds = validity.as_secs(),
            "Opened an invitation"
        );

        Ok(InvitationResponse {
            invitation: invitation.to_text(),
            address: link.advertised(),
            valid_ms: whole_ms(validity),
        })
    }
}

/// Returns the callback for a used invitation: it records an event, and returns `ClusterDetails` for the new member.
/// The link stores the callback, so capturing all of `handles`, which has the link, would create a reference cycle.
fn on_admission(handles: &Handles, settings: ClusterSettings) -> OnAdmission {
    let state_cell = handles.context().state.clone();
    let events = handles.context().events.clone();
    let inviter = handles.id.clone();
    let listeners = handles.listeners.clone();
    let advertised = handles.cluster.as_ref().map(|cluster| cluster.advertise);

    Arc::new(move |member, address| {
        let happened = EventKind::InvitationUsed {
            member: member.clone(),
            address,
        };
        let at_ms = sys::wall_now_ms();
        tracing::info!("{happened}");
        events.push(Event {
            id: format!("invitation-{inviter}-{member}-{at_ms}"),
            at_ms,
            peer: inviter.clone(),
            happened,
        });

        let state = state_cell.load();
        let running = state
            .peers
            .iter()
            .filter(|row| row.state != PeerState::Dead && !row.is_transient);
        let is_elector = |id: &PeerId| state.election.electors.as_ref().is_some_and(|all| all.contains(id));
        let other_electors = running.clone().filter(|row| is_elector(&row.id) && row.id != *member);
        let private_regions = state.applied.catalog.regions().iter().filter(|region| region.private);

        json!(ClusterDetails {
            inviter: inviter.clone(),
            seen_at: address,
            name: settings.name.clone(),
            cluster_id: state.election.cluster.map(|id| id.to_string()),
            preset: settings.preset,
            election_timeout_ms: settings.election_timeout.map(whole_ms),
            has_cookie_key_file: settings.cookie_keys.is_some(),
            peers: running.map(|row| (row.id.clone(), row.address)).collect(),
            seeds: advertised
                .into_iter()
                .chain(other_electors.map(|row| row.address))
                .collect(),
            listeners: describe_listeners(&listeners.now()),
            traffic_port: settings.traffic_address().port(),
            private_regions: private_regions.map(|region| region.name.clone()).collect(),
        })
    })
}

#[derive(Deserialize, JsonSchema, Serialize)]
struct RevokeInvitations {}

impl Operation for RevokeInvitations {
    const ROUTE: ApiRoute =
        ApiRoute::delete("/api/v1/invitations", Admin, "End all invitations of this peer").with_access(CommandSocket);
    /// The number of invitations that were open.
    type Response = usize;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        Ok(quic_link(&call.handles).map_or(0, QuicLink::revoke_invitations))
    }
}

fn quic_link(handles: &Handles) -> Option<&QuicLink> {
    handles.cluster.as_ref()?.quic.as_deref()
}

fn refused(message: impl Into<String>, hint: &str) -> ApiError {
    ApiError::new(StatusCode::CONFLICT, "refused", message.into(), hint)
}
