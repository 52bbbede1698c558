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
        let state = (
            context.clone(),
            setup,
            inbox,
            Arc::new(Mutex::new(())),
            Arc::clone(&meter),
        );
        Self::metered(
            P::NAME,
            meter,
            state,
            |(context, setup, inbox, ownership, meter)| async move {
                let ownership = Arc::new(ownership.lock_owned().await);
                let state = context.state.clone();
                let part = P::start(context, setup).await?;
                let (tasks, leader_tasks) = (JoinSet::new(), JoinSet::new());
                let runner = Runner {
                    part,
                    inbox,
                    tasks,
                    leader_tasks,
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
        let (mut event, mut busy) = (None, Duration::ZERO);
        loop {
            let (began, state) = (sys::now(), Arc::clone(&changes.borrow_and_update()));
            let (deadline, events) = self.step(event, state, began)?;
            self.meter.count_events(events);
            busy += sys::now().saturating_duration_since(began);
            if busy >= TIME_SLICE || events == STEP_EVENTS_MAX {
                busy = Duration::ZERO;
                yield_now().await;
            }
            event = tokio::select! {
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
            (self.term, self.leader_tasks) = (state.election.leads(), JoinSet::new());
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
            let next = || self.poll_event(&mut Context::from_waker(Waker::noop()));
            let Poll::Ready(event) = first.take().map_or_else(next, |event| Poll::Ready(Ok(event))) else {
                break;
            };
            self.part.on_event(event?, &mut step);
            (events, step.now) = (events + 1, sys::now());
        }
        let deadline = self.part.advance(&mut step);
        step.effects.into_iter().for_each(|effect| self.start(effect));
        step.failure.map_or(Ok((deadline, events)), Err)
    }

    /// Takes the next result of an effect, or else the next message.
    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Result<P::Event, String>> {
        for tasks in [&mut self.tasks, &mut self.leader_tasks] {
            while let Poll::Ready(Some(ended)) = tasks.poll_join_next(cx) {
                if let Some(event) = ended.map_err(|error| error.to_string()).transpose() {
                    return Poll::Ready(event);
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
        running
            .await
            .map_err(|error| error.try_into_panic().map(resume_unwind))
            .ok()
    }
}
