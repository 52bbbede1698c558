//! The contract for the parts of the control plane, such as the election, health checks and alerts.
//!
//! A part is a state machine that never waits. In each [`Step`], it gets the [`State`] of the cluster, the time and its
//! events, and returns effects and its next deadline. An effect runs beside the part, and its result is a later event.
//!
//! `run.rs` runs any part as a supervised actor, and `inbox.rs` has its queues. The runner guarantees:
//!
//! - The result of a write arrives when the write has ended. So what a part does in response leaves after that.
//! - The effects of a part end with it. A restarted part begins when the [`Step::write`] of its predecessor has ended.
//! - No event that is in a queue is dropped. Queues outlive the part, and are served in turn.
//! - A step takes no more events after a few milliseconds, however many wait, so that no part delays the timers of
//!   another.

mod inbox;
mod run;
#[cfg(test)]
mod tests;

use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Instant;

use crate::context::PeerContext;
use crate::state::State;
use crate::supervise::panic_message;

pub use inbox::Inbox;

/// A part of the control plane. A step calls [`Part::on_wake`], then [`Part::on_event`] for each waiting event, and
/// then [`Part::advance`]. There is a step after the start, after each event, after each change of the [`State`], and
/// at the deadline.
pub trait Part: Sized + Send + 'static {
    /// Name in `evenkeel status`, metrics and the log.
    const NAME: &'static str;
    /// True if the part takes no further step after [`State::forget_cluster`], and starts again.
    const ENDS_WITH_CLUSTER: bool = false;
    /// Everything that the part needs beside the [`PeerContext`]. Each start gets a clone.
    type Setup: Clone + Send + Sync + 'static;
    /// A message from a queue, or the result of an effect.
    type Event: Send + 'static;

    /// Creates the part, at the start of the peer and after each failure.
    fn start(context: PeerContext, setup: Self::Setup) -> impl Future<Output = Result<Self, String>> + Send;

    /// Begins a step. The state may have changed since the last one.
    fn on_wake(&mut self, _step: &mut Step<Self::Event>) {}

    /// Handles an event.
    fn on_event(&mut self, event: Self::Event, step: &mut Step<Self::Event>);

    /// Does the work that is due. Returns the time for the next step if nothing happens until then.
    fn advance(&mut self, step: &mut Step<Self::Event>) -> Option<Instant>;
}

/// The inputs of one step of a part, and the effects that it requests. They begin when the step has ended. A panic in
/// an effect fails the part, which would otherwise wait for the result forever.
pub struct Step<E> {
    /// The state of the cluster when the step began.
    pub state: Arc<State>,
    /// The current time.
    pub now: Instant,
    effects: Vec<Effect<E>>,
    failure: Option<String>,
}

type EffectFuture<E> = Pin<Box<dyn Future<Output = Option<E>> + Send>>;

enum Effect<E> {
    Task(EffectFuture<E>),
    LeaderTask(EffectFuture<E>),
    Compute(Box<dyn FnOnce() -> E + Send>),
    Write(Box<dyn FnOnce() -> E + Send>),
}

impl<E> Step<E> {
    /// Runs a task that waits for the network or for other parts. It may return an event.
    pub fn spawn(&mut self, task: impl Future<Output = impl Into<Option<E>>> + Send + 'static) {
        self.effects.push(Effect::Task(Box::pin(async { task.await.into() })));
    }

    /// Runs a task that has no result.
    pub fn perform(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn(async {
            task.await;
            None
        });
    }

    /// Runs a task like [`Step::spawn`]. It is canceled, and its event dropped, when this peer loses its current term.
    pub fn spawn_as_leader(&mut self, task: impl Future<Output = impl Into<Option<E>>> + Send + 'static) {
        self.effects
            .push(Effect::LeaderTask(Box::pin(async { task.await.into() })));
    }

    /// Runs work that computes for long or reads from the disk on a blocking thread.
    pub fn compute(&mut self, work: impl FnOnce() -> E + Send + 'static) {
        self.effects.push(Effect::Compute(Box::new(work)));
    }

    /// Runs a write to the disk on a blocking thread. It cannot be canceled, so a restart of the part waits for it.
    pub fn write(&mut self, write: impl FnOnce() -> E + Send + 'static) {
        self.effects.push(Effect::Write(Box::new(write)));
    }

    /// Fails the part after this step, so that it is restarted.
    pub fn fail(&mut self, reason: String) {
        self.failure = Some(reason);
    }
}

/// Runs a task whose panic must not fail its part. Returns the message of the panic as an error.
pub async fn catch_panic<T>(task: impl Future<Output = T>) -> Result<T, String> {
    let mut task = pin!(task);
    poll_fn(|cx| match catch_unwind(AssertUnwindSafe(|| task.as_mut().poll(cx))) {
        Ok(polled) => polled.map(Ok),
        Err(panic) => Poll::Ready(Err(panic_message(&*panic))),
    })
    .await
}

/// Replaces the value that a part has seen last by the current one. Returns true if that is another one.
pub fn follow<T: ?Sized>(seen: &mut Arc<T>, current: &Arc<T>) -> bool {
    let previous = std::mem::replace(seen, Arc::clone(current));
    !Arc::ptr_eq(&previous, current)
}
