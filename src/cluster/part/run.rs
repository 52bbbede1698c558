//! Runs any part: waits for its events and its deadline, calls its steps, and starts its effects.

use std::convert::Infallible;
use std::future::poll_fn;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use evenkeel_core::model::Term;
use evenkeel_core::sys;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::task::{JoinSet, yield_now};
use tokio::time::sleep_until;

use super::{Effect, Inbox, Part, Step};
use crate::context::PeerContext;
use crate::state::State;
use crate::supervise::{ChildMeter, ChildSpec};

/// Time for which a part may handle events before the other parts and the timers get their turn.
pub(super) const TIME_SLICE: Duration = Duration::from_millis(5);
/// Maximum number of events in one step.
const STEP_EVENTS_MAX: u64 = 1_024;

impl ChildSpec {
    /// Creates the specification of a supervised child that runs the [`Part`] `P`. Each restart creates a new `P` with
    /// the same setup and inbox.
    pub fn part<P: Part>(context: &PeerContext, setup: P::Setup, inbox: Inbox<P::Event>) -> Self {
        let meter = Arc::new(ChildMeter::with_queue(inbox.counter()));
        let ownership = Arc::new(Mutex::new(()));
        let start_arguments = (context.clone(), setup, inbox, ownership, Arc::clone(&meter));

        Self::metered(
            P::NAME,
            meter,
            start_arguments,
            |(context, setup, inbox, ownership, meter)| async move {
                // After a failure, the previous runner and its unfinished writes may still hold this lock.
                let ownership = Arc::new(ownership.lock_owned().await);
                let clusters_left = context.state.load().clusters_left;
                let part = P::start(context.clone(), setup.clone()).await?;

                let runner = Runner {
                    part,
                    inbox,
                    tasks: JoinSet::new(),
                    leader_tasks: JoinSet::new(),
                    term: None,
                    clusters_left,
                    meter,
                    ownership,
                };
                let run_until_failure = async move {
                    let Err(reason) = runner.run(context, setup).await;
                    reason
                };
                Ok(run_until_failure)
            },
        )
    }
}

struct Runner<P: Part> {
    part: P,
    inbox: Inbox<P::Event>,
    tasks: JoinSet<Option<P::Event>>,
    /// The tasks of the leader of `term`.
    leader_tasks: JoinSet<Option<P::Event>>,
    term: Option<Term>,
    /// The number in the state when the part started.
    clusters_left: u64,
    meter: Arc<ChildMeter>,
    /// Held by this start of the part and by each of its writes. The next start waits for it.
    ownership: Arc<OwnedMutexGuard<()>>,
}

impl<P: Part> Runner<P> {
    /// Runs the part until it fails, and returns the reason.
    async fn run(mut self, context: PeerContext, setup: P::Setup) -> Result<Infallible, String> {
        let mut state_changes = context.state.subscribe();
        let mut waking_event = None;
        let mut busy_since_yield = Duration::ZERO;

        loop {
            let began = sys::now();
            let state = Arc::clone(&state_changes.borrow_and_update());
            if P::ENDS_WITH_CLUSTER && state.clusters_left != self.clusters_left {
                self.clusters_left = state.clusters_left;
                self.tasks = JoinSet::new();
                self.leader_tasks = JoinSet::new();
                waking_event = None;
                // The new part may wait for locks that this one holds.
                drop(self.part);
                self.part = P::start(context.clone(), setup.clone()).await?;
                continue;
            }

            let (deadline, event_count) = self.step(waking_event, state, began)?;
            self.meter.count_events(event_count);

            busy_since_yield += sys::now().saturating_duration_since(began);
            if busy_since_yield >= TIME_SLICE || event_count == STEP_EVENTS_MAX {
                busy_since_yield = Duration::ZERO;
                yield_now().await;
            }

            waking_event = tokio::select! {
                // Check the state first: if this peer has lost leadership, the next step must cancel the leader tasks
                // before their results are read.
                biased;
                _ = state_changes.changed() => None,
                event = poll_fn(|cx| self.poll_event(cx)) => Some(event?),
                // `select!` also evaluates a disabled branch, so `began` stands in for a missing deadline.
                () = sleep_until(deadline.unwrap_or(began).into()), if deadline.is_some() => None,
            };
        }
    }

    /// Wakes the part, passes it `waking_event` and a batch of ready events, and starts the resulting effects. Returns
    /// its next deadline and the number of events handled, or the reason why it failed.
    fn step(
        &mut self,
        waking_event: Option<P::Event>,
        state: Arc<State>,
        began: Instant,
    ) -> Result<(Option<Instant>, u64), String> {
        let leader_term = state.election.leads();
        if self.term != leader_term {
            self.term = leader_term;
            // Dropping the set cancels the tasks of the previous term.
            self.leader_tasks = JoinSet::new();
        }

        let mut step = Step {
            state,
            now: began,
            effects: Vec::new(),
            failure: None,
        };
        self.part.on_wake(&mut step);

        let event_count = self.handle_ready_events(waking_event, &mut step, began + TIME_SLICE)?;
        let deadline = self.part.advance(&mut step);
        for effect in step.effects {
            self.start(effect);
        }

        match step.failure {
            Some(reason) => Err(reason),
            None => Ok((deadline, event_count)),
        }
    }

    /// Passes `waking_event` and then the ready events to the part, until the step is full or `slice_end` has come.
    /// Never waits. Returns the number of events handled.
    fn handle_ready_events(
        &mut self,
        mut waking_event: Option<P::Event>,
        step: &mut Step<P::Event>,
        slice_end: Instant,
    ) -> Result<u64, String> {
        let mut event_count = 0;
        while event_count < STEP_EVENTS_MAX && step.now < slice_end {
            let event = if let Some(event) = waking_event.take() {
                event
            } else if let Poll::Ready(event) = self.poll_event(&mut Context::from_waker(Waker::noop())) {
                event?
            } else {
                break;
            };
            self.part.on_event(event, step);
            event_count += 1;
            step.now = sys::now();
        }
        Ok(event_count)
    }

    /// Takes the next result of an effect, or else the next message.
    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Result<P::Event, String>> {
        for tasks in [&mut self.tasks, &mut self.leader_tasks] {
            while let Poll::Ready(Some(ended)) = tasks.poll_join_next(cx) {
                match ended {
                    Ok(Some(event)) => return Poll::Ready(Ok(event)),
                    Ok(None) => {}
                    Err(error) => return Poll::Ready(Err(error.to_string())),
                }
            }
        }
        self.inbox
            .poll(cx)
            .map_or(Poll::Pending, |event| Poll::Ready(Ok(event)))
    }

    fn start(&mut self, effect: Effect<P::Event>) {
        match effect {
            Effect::Task(task) => self.tasks.spawn(task),
            Effect::LeaderTask(task) => self.leader_tasks.spawn(task),
            Effect::Compute(work) => self.tasks.spawn(run_blocking(work)),
            Effect::Write(write) => {
                let ownership = Arc::clone(&self.ownership);
                self.tasks.spawn(run_blocking(move || {
                    let _ownership = ownership;
                    write()
                }))
            }
        };
    }
}

/// Begins work on a blocking thread. The returned future panics if the work does.
fn run_blocking<E: Send + 'static>(work: impl FnOnce() -> E + Send + 'static) -> impl Future<Output = Option<E>> {
    let running = sys::spawn_blocking(work);
    async {
        match running.await {
            Ok(event) => Some(event),
            Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
            Err(_) => None,
        }
    }
}
