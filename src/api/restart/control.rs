//! The channels between the API and the program that restarts the process and reloads its settings.

use std::sync::{Arc, OnceLock};

use evenkeel_core::model::PeerId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot, watch};

use crate::api::reload::ReloadRequest;

/// The means to restart the process; empty: a program embeds the peer.
pub(crate) type RestartCell = Arc<OnceLock<RestartControl>>;

/// The means to restart the process of a peer, or only to reload its settings.
#[derive(Clone, Debug)]
pub(crate) struct RestartControl {
    /// Channel for requests to restart the process.
    pub(crate) requests: mpsc::Sender<RestartRequest>,
    /// Channel for requests to reload the settings.
    pub(crate) reloads: mpsc::Sender<ReloadRequest>,
    /// Tells whether the process is restarting, and how that goes.
    pub(crate) status: watch::Receiver<RestartStatus>,
}

/// A request to restart the process.
#[derive(Debug)]
pub(crate) struct RestartRequest {
    /// True if the process restarts although another peer is restarting, or changes cannot be saved.
    pub(crate) force: bool,
    /// Receives the new process once it has checked its settings, or the reason why there is none.
    pub(crate) reply: oneshot::Sender<Result<NewProcess, RestartError>>,
}

/// The process that takes the place of the current one.
#[derive(Debug)]
pub(crate) struct NewProcess {
    /// The id of the process.
    pub(crate) id: u32,
    /// The new address of the API; `None` if it stays the same.
    pub(crate) new_api: Option<String>,
}

/// The reason why a process is not restarted.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub(crate) enum RestartError {
    /// Other peers are restarting.
    #[error("{} {} restarting", .0.iter().map(PeerId::as_str).collect::<Vec<_>>().join(", "), is_or_are(.0))]
    OtherPeers(Vec<PeerId>),
    /// This process is restarting already, or is starting or shutting down.
    #[error("it is starting, restarting or shutting down")]
    Busy,
    /// This process cannot be replaced by another one.
    #[error("{0}")]
    Unsupported(&'static str),
    /// The new process did not start, or rejected its settings. This one goes on.
    #[error("{0}")]
    Failed(String),
}

fn is_or_are(peers: &[PeerId]) -> &'static str {
    if peers.len() == 1 { "is" } else { "are" }
}

/// The state of a peer's process.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Restart")]
pub(crate) struct RestartStatus {
    /// The id of the process.
    pub(crate) process: u32,
    /// True while the process starts, or while another one takes its place.
    pub(crate) restarting: bool,
    /// The reason why the last restart failed; `null` if it did not.
    pub(crate) error: Option<String>,
}
