//! Checks all active responses regularly. So a response needs no timer, and ends at a drain's deadline even if the
//! program does not read it.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use evenkeel_core::sys;
use tokio::sync::Notify;
use tokio::task::coop::consume_budget;
use tokio::time::sleep;

use super::active_response::ActiveResponse;
use super::http_connections::SWEEP_INTERVAL;
use super::{CallError, ProgramCaller};
use crate::settings::HttpSettings;

/// A response that the program reads, and that the peer may end.
pub(super) struct WatchedResponse {
    /// `None`: the response has ended.
    pub(super) active: Option<ActiveResponse>,
    /// The error with which the peer has ended the response, until the program gets it.
    pub(super) error: Option<CallError>,
}

/// The active responses. Each one holds a permit of its node, which limits their number.
#[derive(Default)]
pub(super) struct ResponseWatch {
    /// The key is the address of the value in memory.
    responses: Mutex<HashMap<usize, Arc<Mutex<WatchedResponse>>>>,
    added: Notify,
}

impl ResponseWatch {
    pub(super) fn add(&self, active: ActiveResponse) -> Arc<Mutex<WatchedResponse>> {
        let response = Arc::new(Mutex::new(WatchedResponse {
            active: Some(active),
            error: None,
        }));
        sys::lock(&self.responses).insert(Arc::as_ptr(&response).addr(), Arc::clone(&response));
        self.added.notify_one();
        response
    }

    pub(super) fn remove(&self, response: &Arc<Mutex<WatchedResponse>>) {
        sys::lock(&self.responses).remove(&Arc::as_ptr(response).addr());
    }

    pub(super) fn clear(&self) {
        sys::lock(&self.responses).clear();
    }

    pub(super) async fn keep_checking(&self, caller: &Arc<ProgramCaller>) {
        let limits = HttpSettings::default();
        loop {
            let is_empty = sys::lock(&self.responses).is_empty();
            if is_empty {
                self.added.notified().await;
            }
            sleep(SWEEP_INTERVAL).await;

            let responses: Vec<_> = sys::lock(&self.responses).values().cloned().collect();
            for response in responses {
                self.check(&response, caller, &limits);
                // The heartbeats of the peer run on the same thread.
                consume_budget().await;
            }
        }
    }

    fn check(&self, response: &Arc<Mutex<WatchedResponse>>, caller: &Arc<ProgramCaller>, limits: &HttpSettings) {
        let mut watched = sys::lock(response);
        let Some(mut active) = watched.active.take() else {
            return;
        };

        if active.is_closed_upgrade() {
            active.finish(caller);
        } else if let Some(reason) = active.check(caller, limits, sys::now()) {
            watched.error = Some(active.cut(caller, reason));
        } else {
            watched.active = Some(active);
            return;
        }
        drop(watched);
        self.remove(response);
    }
}
