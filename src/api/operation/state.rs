//! The state that the handlers of the API share.

use std::sync::Arc;
use std::time::SystemTime;

use arc_swap::ArcSwap;
use axum::extract::FromRef;
use evenkeel_core::settings::Setting;
use tokio::sync::Semaphore;

use crate::api::events::stream::EventBroadcaster;
use crate::api::problems::Problems;
use crate::api::restart::RestartCell;
use crate::peer::Handles;

/// State that is shared by all handlers.
#[derive(Clone, Debug)]
pub(crate) struct ApiState {
    pub(crate) handles: Handles,
    /// Wall-clock time at which the peer started. It is computed once, so that it is the same in every response.
    pub(crate) started: SystemTime,
    /// Current settings of the peer, for `/api/config`.
    pub(crate) settings: SettingsCell,
    /// Source of new events, for event streams.
    pub(crate) live: EventBroadcaster,
    /// Permits that limit the number of event streams.
    pub(crate) streams: Arc<Semaphore>,
    /// Everything that is wrong.
    pub(crate) problems: Problems,
    /// The means to restart the process.
    pub(crate) restarts: RestartCell,
}

/// Settings for `/api/config`. A reload replaces them.
pub(crate) type SettingsCell = Arc<ArcSwap<Vec<Setting>>>;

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
