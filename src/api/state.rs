//! The state that the handlers of the API share.

use std::sync::Arc;
use std::time::SystemTime;

use arc_swap::ArcSwap;
use axum::extract::FromRef;
use evenkeel_core::settings::Setting;
use tokio::sync::Semaphore;

use super::event_stream::EventBroadcaster;
use super::problems::Problems;
use super::restart::RestartCell;
use crate::peer::Handles;

/// State that is shared by all handlers.
#[derive(Clone, Debug)]
pub(super) struct ApiState {
    pub(super) handles: Handles,
    /// Wall-clock time at which the peer started. It is computed once, so that it is the same in every response.
    pub(super) started: SystemTime,
    /// Current settings of the peer, for `/api/config`.
    pub(super) settings: SettingsCell,
    /// Source of new events, for event streams.
    pub(super) live: EventBroadcaster,
    /// Permits that limit the number of event streams.
    pub(super) streams: Arc<Semaphore>,
    /// Everything that is wrong.
    pub(super) problems: Problems,
    /// The means to restart the process.
    pub(super) restarts: RestartCell,
}

/// Settings for `/api/config`. A reload replaces them.
pub(super) type SettingsCell = Arc<ArcSwap<Vec<Setting>>>;

impl FromRef<ApiState> for Handles {
    fn from_ref(state: &ApiState) -> Self {
        state.handles.clone()
    }
}

impl FromRef<ApiState> for Problems {
    fn from_ref(state: &ApiState) -> Self {
        state.problems.clone()
    }
}
