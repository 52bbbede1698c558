//! Running effects, and the callers that wait for their results.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use evenkeel_core::model::{PlanId, ServerId};
use tokio::sync::{oneshot, watch};
use tokio::time::timeout_at;

use super::super::effect::{DriverAction, Effect};
use super::super::order::ExecutorResponse;

/// An effect that was started by this process.
#[derive(Debug)]
pub(super) struct RunningEffect {
    pub(super) key: EffectKey,
    pub(super) plan_id: PlanId,
    /// The result; `None` while the effect is running.
    pub(super) outcome: watch::Sender<Option<ExecutorResponse>>,
    pub(super) ended: OnceLock<Instant>,
    pub(super) is_delivered: AtomicBool,
}

/// The identity of an effect. Requests with the same identity share one effect.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum EffectKey {
    /// A step of a plan.
    Step(PlanId, DriverAction),
    /// A probe of a server, for any plan.
    Probe(Option<ServerId>),
}

/// A caller that waits for the response to a request.
pub(super) struct RequestCaller {
    pub(super) reply: oneshot::Sender<ExecutorResponse>,
    /// Set once, by the first of two events: the effect starts, or the caller stops waiting for it.
    pub(super) is_settled: Arc<AtomicBool>,
}

impl RequestCaller {
    /// Returns true if the effect may start, because the caller is still waiting. After that, the caller can no longer
    /// prevent it.
    pub(super) fn disable_cancel_if_waiting(&self) -> bool {
        !self.reply.is_closed() && !self.is_settled.swap(true, Ordering::AcqRel)
    }
}

impl RunningEffect {
    /// Sends the result to a caller if there is one before `until`, and otherwise that the effect is running.
    pub(super) async fn send_result_or_running(&self, reply: oneshot::Sender<ExecutorResponse>, until: Instant) {
        let mut outcome = self.outcome.subscribe();
        let ended = timeout_at(until.into(), outcome.wait_for(Option::is_some)).await;
        let Some(response) = ended.ok().and_then(Result::ok).and_then(|outcome| outcome.clone()) else {
            let _ = reply.send(ExecutorResponse::Running);
            return;
        };
        // This is set before the response is sent, so that an immediate repetition does not get the same result.
        self.is_delivered.store(true, Ordering::Release);
        if reply.send(response).is_err() {
            self.is_delivered.store(false, Ordering::Release);
        }
    }
}

impl EffectKey {
    pub(super) fn from_effect(effect: &Effect) -> Self {
        match effect.action {
            DriverAction::Probe => Self::Probe(effect.to.as_ref().map(|server| server.id.clone())),
            action => Self::Step(effect.plan_id, action),
        }
    }
}
