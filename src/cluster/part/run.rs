//! Runs any part: waits for its events and its deadline, calls its steps, and starts its effects.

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
use crate::state::{State, StateCell};
use crate::supervise::{ChildMeter, ChildSpec};

/// Time for which a part may handle events before the other parts and the timers get their turn.
pub(super) const TIME_SLICE: Duration = Duration::from_millis(5);
/// Maximum number of events in one step.
const STEP_EVENTS_MAX: u64 = 1_024;

impl ChildSpec {
    /// Creates the specification of a child that is a part.
    pub fn part<P: Part>(context: &PeerContext, setup: P::Setup, inbox: Inbox<P::Event>) -> Self {
        let meter = Arc::new(ChildMeter::with_queue(inbox.counter()));
        let ownership = Arc::new(Mutex::new(()));
        let start_arguments = (context.clone(), setup, inbox, ownership, Arc::clone(&meter));

        Self::metered(
            P::NAME,
            meter,
            start_arguments,
            |(context, setup, inbox, ownership, meter)| async move {
                // Waits until the previous start of the part and its writes have ended.
                let ownership = Arc::new(ownership.lock_owned().await);
                let state = context.state.clone();
                let part = P::start(context, setup).await?;

                let runner = Runner {
                    part,
                    inbox,
                    tasks: JoinSet::new(),
                    leader_tasks: JoinSet::new(),
                    term: None,
                    meter,
                    ownership,
                };
                Ok(async move { runner.run(state).await.err().unwrap_or_default() })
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
    meter: Arc<ChildMeter>,
    /// Held by this start of the part and by each of its writes. The next start waits for it.
    ownership: Arc<OwnedMutexGuard<()>>,
}

impl<P: Part> Runner<P> {
    /// Runs the part until it fails, and returns the reason.
    async fn run(mut self, state: StateCell) -> Result<(), String> {
        let mut changes = state.subscribe();
        let mut waking_event = None;
        let mut busy = Duration::ZERO;

        loop {
            let began = sys::now();
            let state = Arc::clone(&changes.borrow_and_update());
            let (deadline, event_count) = self.step(waking_event, state, began)?;
            self.meter.count_events(event_count);

            busy += sys::now().saturating_duration_since(began);
            if busy >= TIME_SLICE || event_count == STEP_EVENTS_MAX {
                busy = Duration::ZERO;
                yield_now().await;
            }

            waking_event = tokio::select! {
                // The state comes first, so that no result of a lost term is taken.
                biased;
                _ = changes.changed() => None,
                event = poll_fn(|cx| self.poll_event(cx)) => Some(event?),
                () = sleep_until(deadline.unwrap_or(began).into()), if deadline.is_some() => None,
            };
        }
    }

    /// Runs one step. Returns the deadline of the part, and the number of events.
    fn step(
        &mut self,
        mut first: Option<P::Event>,
        state: Arc<State>,
        began: Instant,
    ) -> Result<(Option<Instant>, u64), String> {
        if self.term != state.election.leads() {
            self.term = state.election.leads();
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

        let mut events = 0;
        while events < STEP_EVENTS_MAX && step.now < began + TIME_SLICE {
            let event = match first.take() {
                Some(event) => event,
                None => match self.poll_event(&mut Context::from_waker(Waker::noop())) {
                    Poll::Ready(event) => event?,
                    Poll::Pending => break,
                },
            };
            self.part.on_event(event, &mut step);
            events += 1;
            step.now = sys::now();
        }

        let deadline = self.part.advance(&mut step);
        for effect in step.effects {
            self.start(effect);
        }

        match step.failure {
            Some(reason) => Err(reason),
            None => Ok((deadline, events)),
        }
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
