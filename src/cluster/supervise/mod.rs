//! Supervises the parts of a peer, which are its children. A failed child is restarted after a growing pause. A child
//! that keeps failing is given up, with an error in the log.
//!
//! ractor has no restart strategies: its default supervisor stops when a child ends, and a failed `pre_start` is
//! returned to the caller of `spawn`. Therefore one actor supervises all children of a peer, each with a [`ChildSpec`].
//! Its handlers never wait for a child, except to stop it, so a child that is slow to start or to fail does not delay
//! the others.
//!
//! Nearly all children are the actor in `task.rs`, which runs a future: a part (see [`crate::part`]), or a loop that
//! decides nothing by itself.

mod board;
mod restarts;
mod task;

use std::fmt;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use evenkeel_core::sys::{self, Rng};
use ractor::{Actor, ActorCell, ActorId, ActorProcessingErr, ActorRef, ActorStatus, SpawnErr, SupervisionEvent};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::{AbortHandle, JoinSet};

use self::restarts::{RestartDecision, RestartPolicy};
pub(crate) use board::ChildMeter;
pub use board::{ChildState, ChildStatus, ChildStatusBoard};
pub use task::next_change;

/// Longest time that one start of a child may take. A start only binds and connects; work that waits for others comes
/// later.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest time that a killed child may take to end. Only a child that blocks its thread needs longer.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);
/// Time that a child has to stop if its specification does not set another one.
const STOP_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);

type StartFuture = Pin<Box<dyn Future<Output = Result<ActorCell, SpawnErr>> + Send>>;

/// The specification of a supervised child: its name, and how to start and stop it.
pub struct ChildSpec {
    name: String,
    start: Box<dyn Fn(ActorCell) -> StartFuture + Send + Sync>,
    critical: bool,
    stop_timeout: Duration,
    meter: Option<Arc<ChildMeter>>,
}

impl ChildSpec {
    /// Creates the specification of a child that is an actor. The function `make` returns a new actor and its arguments
    /// for each start. An error in the actor's `pre_start` fails the start.
    pub fn new<A, F>(name: impl Into<String>, make: F) -> Self
    where
        A: Actor,
        F: Fn() -> (A, A::Arguments) + Send + Sync + 'static,
    {
        let start = move |supervisor: ActorCell| -> StartFuture {
            // A panic in `make` would end the supervisor. Panics in the actor are caught by ractor.
            let created = catch_unwind(AssertUnwindSafe(&make));
            Box::pin(async move {
                let (actor, arguments) =
                    created.map_err(|panic| SpawnErr::StartupFailed(panic_message(&*panic).into()))?;
                // The actor has no name, because names are unique in a process and one process may run several peers.
                let (child, _ended) = supervisor.spawn_linked(None, actor, arguments).await?;
                Ok(child.get_cell())
            })
        };

        Self {
            name: name.into(),
            start: Box::new(start),
            critical: false,
            stop_timeout: STOP_TIMEOUT_DEFAULT,
            meter: None,
        }
    }

    /// Lets the child run on another runtime than its supervisor, with all tasks that it spawns.
    #[must_use]
    pub fn on_runtime(self, runtime: Handle) -> Self {
        let start_here = self.start;
        let start = move |supervisor: ActorCell| -> StartFuture {
            // Dropping the set aborts a start that has taken too long.
            let mut starting = JoinSet::new();
            starting.spawn_on(start_here(supervisor), &runtime);
            Box::pin(async move {
                match starting.join_next().await {
                    Some(Ok(started)) => started,
                    Some(Err(_)) | None => Err(SpawnErr::StartupFailed("its thread has ended".into())),
                }
            })
        };
        Self {
            start: Box::new(start),
            ..self
        }
    }

    /// Marks the child as critical. Without a critical child the peer is unhealthy, and not only degraded.
    #[must_use]
    pub fn critical(self) -> Self {
        Self { critical: true, ..self }
    }

    /// Sets the time that the child has to stop, including its `post_stop`, before it is killed. The default is 5 s.
    #[must_use]
    pub fn stop_timeout(self, stop_timeout: Duration) -> Self {
        Self { stop_timeout, ..self }
    }
}

impl fmt::Debug for ChildSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChildSpec")
            .field("name", &self.name)
            .field("critical", &self.critical)
            .finish_non_exhaustive()
    }
}

/// An error from [`Supervisor::add`].
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum AddChildError {
    /// The first start failed. The child is restarted, as after any other failure.
    #[error("{child} did not start: {reason}")]
    NotStarted {
        /// Name of the child that did not start.
        child: String,
        /// Reason why the child did not start.
        reason: String,
    },
    /// The supervisor is stopping or has stopped, and accepts no more children.
    #[error("the peer is stopping")]
    Stopping,
}

/// The supervisor of all actors of one peer. It and its children run on the runtime on which it was started.
#[derive(Clone, Debug)]
pub struct Supervisor(ActorRef<Message>);

impl Supervisor {
    /// Starts a supervisor without children. It writes the status of each child to `board`, and uses the random numbers
    /// of `rng` to vary the pauses before restarts.
    pub async fn start(board: ChildStatusBoard, rng: Rng) -> Result<Self, SpawnErr> {
        let (actor, _ended) = Actor::spawn(None, SupervisorActor, (board, rng)).await?;
        Ok(Self(actor))
    }

    /// Adds a child, and waits until its first start has succeeded or failed. The child is supervised in both cases.
    pub async fn add(&self, spec: ChildSpec) -> Result<(), AddChildError> {
        let (reply, answer) = oneshot::channel();
        self.0
            .send_message(Message::Add(Box::new(spec), reply))
            .map_err(|_| AddChildError::Stopping)?;
        answer.await.unwrap_or(Err(AddChildError::Stopping))
    }

    /// Kills a running child. It is restarted as after any failure. Returns false if no child with this name is
    /// running.
    pub async fn kill(&self, name: &str) -> bool {
        let (reply, answer) = oneshot::channel();
        self.0.send_message(Message::Kill(name.to_owned(), reply)).is_ok() && answer.await.unwrap_or(false)
    }

    /// Stops all children, the last added first and each within its own timeout, and then the supervisor.
    pub async fn stop(&self) {
        // If the message cannot be sent, the supervisor is already stopping or gone.
        let _ = self.0.send_message(Message::Stop);
        self.wait_ended().await;
    }

    /// Waits until the supervisor and its children have ended.
    pub async fn wait_ended(&self) {
        // Without a timeout, this cannot fail.
        let _ = self.0.get_cell().wait(None).await;
    }
}

/// A message to the supervisor.
enum Message {
    Add(Box<ChildSpec>, oneshot::Sender<Result<(), AddChildError>>),
    /// The result of a child's start, with the index of the child.
    Started(usize, Result<ActorCell, String>),
    /// The end of the pause before a child's restart, with the index of the child.
    StartAgain(usize),
    Kill(String, oneshot::Sender<bool>),
    Stop,
}

/// The actor behind [`Supervisor`].
struct SupervisorActor;

struct State {
    children: Vec<SupervisedChild>,
    /// Actors that ended before their [`Message::Started`] was handled, each with the reason.
    ended_early: Vec<(ActorId, String)>,
    board: ChildStatusBoard,
    rng: Rng,
    stopping: bool,
}

struct SupervisedChild {
    spec: ChildSpec,
    restarts: RestartPolicy,
    phase: ChildPhase,
    /// The caller that waits for the result of the child's first start.
    first_start_reply: Option<oneshot::Sender<Result<(), AddChildError>>>,
}

enum ChildPhase {
    Starting(AbortHandle),
    Running(ActorCell),
    /// Not running: the child waits for a restart, was given up or was stopped.
    Down,
}

impl Actor for SupervisorActor {
    type Msg = Message;
    type State = State;
    type Arguments = (ChildStatusBoard, Rng);

    async fn pre_start(
        &self,
        _myself: ActorRef<Message>,
        (board, rng): Self::Arguments,
    ) -> Result<State, ActorProcessingErr> {
        Ok(State {
            children: Vec::new(),
            ended_early: Vec::new(),
            board,
            rng,
            stopping: false,
        })
    }

    async fn handle(
        &self,
        myself: ActorRef<Message>,
        message: Message,
        state: &mut State,
    ) -> Result<(), ActorProcessingErr> {
        if state.stopping {
            return Ok(());
        }

        match message {
            Message::Add(spec, reply) => state.add(&myself, *spec, reply),
            Message::Started(index, Ok(cell)) => state.on_child_started(&myself, index, cell),
            Message::Started(index, Err(reason)) => state.on_child_failed(&myself, index, &reason),
            Message::StartAgain(index) => state.restart(&myself, index),
            Message::Kill(name, reply) => {
                let _ = reply.send(state.kill(&name));
            }
            Message::Stop => {
                state.stop(&myself).await;
                myself.stop(None);
            }
        }
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<Message>,
        event: SupervisionEvent,
        state: &mut State,
    ) -> Result<(), ActorProcessingErr> {
        let (cell, reason) = match event {
            SupervisionEvent::ActorFailed(cell, error) => (cell, error.to_string()),
            SupervisionEvent::ActorTerminated(cell, _, Some(reason)) => (cell, format!("it ended: {reason}")),
            SupervisionEvent::ActorTerminated(cell, _, None) => (cell, "it stopped unexpectedly".to_owned()),
            _ => return Ok(()),
        };

        if !state.stopping {
            state.on_child_ended(&myself, &cell, reason);
        }
        Ok(())
    }
}

impl State {
    fn add(&mut self, myself: &ActorRef<Message>, spec: ChildSpec, reply: oneshot::Sender<Result<(), AddChildError>>) {
        let index = self
            .board
            .add_with_meter(ChildStatus::starting(&spec.name, spec.critical), spec.meter.clone());
        debug_assert_eq!(index, self.children.len(), "one board, one supervisor");
        let phase = ChildPhase::Starting(spawn_start(myself, index, &spec));
        self.children.push(SupervisedChild {
            spec,
            restarts: RestartPolicy::default(),
            phase,
            first_start_reply: Some(reply),
        });
    }

    fn restart(&mut self, myself: &ActorRef<Message>, index: usize) {
        let child = &mut self.children[index];
        child.phase = ChildPhase::Starting(spawn_start(myself, index, &child.spec));
        self.board.update(index, |status| status.restarts += 1);
    }

    fn on_child_started(&mut self, myself: &ActorRef<Message>, index: usize, cell: ActorCell) {
        // Supervision events overtake messages, so the failure of a child right after its start may already be known.
        if let Some(position) = self.ended_early.iter().position(|(id, _)| *id == cell.get_id()) {
            let (_, reason) = self.ended_early.swap_remove(position);
            return self.on_child_failed(myself, index, &reason);
        }

        let child = &mut self.children[index];
        child.phase = ChildPhase::Running(cell);
        child.restarts.on_child_started(sys::now());
        if let Some(reply) = child.first_start_reply.take() {
            let _ = reply.send(Ok(()));
        } else {
            tracing::info!(child = child.spec.name, "Component restarted");
        }
        self.board.update(index, |status| status.state = ChildState::Running);
    }

    fn on_child_ended(&mut self, myself: &ActorRef<Message>, cell: &ActorCell, reason: String) {
        let has_ended = |child: &SupervisedChild| matches!(&child.phase, ChildPhase::Running(actor) if actor == cell);
        match self.children.iter().position(has_ended) {
            Some(index) => self.on_child_failed(myself, index, &reason),
            None => self.ended_early.push((cell.get_id(), reason)),
        }
    }

    /// Records the failure of a child, and schedules a restart unless the child has failed too often.
    fn on_child_failed(&mut self, myself: &ActorRef<Message>, index: usize, reason: &str) {
        let child = &mut self.children[index];
        let name = child.spec.name.as_str();
        child.phase = ChildPhase::Down;
        if let Some(reply) = child.first_start_reply.take() {
            let _ = reply.send(Err(AddChildError::NotStarted {
                child: name.to_owned(),
                reason: reason.to_owned(),
            }));
        }

        let state = match child.restarts.on_child_failed(sys::now(), &mut self.rng) {
            RestartDecision::StartAfter(pause) => {
                tracing::warn!(
                    child = name,
                    reason,
                    ?pause,
                    "Component failed; restarting it after a pause"
                );
                // The timer has no effect if the supervisor ends first.
                myself.send_after(pause, move || Message::StartAgain(index));
                ChildState::Restarting
            }
            RestartDecision::GiveUp => {
                tracing::error!(
                    child = name,
                    reason,
                    "Component failed too often and will not be restarted. Restart the peer."
                );
                ChildState::GivenUp
            }
        };

        self.board.update(index, |status| {
            status.state = state;
            status.last_failure = Some(reason.to_owned());
        });
    }

    fn kill(&self, name: &str) -> bool {
        for child in &self.children {
            if let ChildPhase::Running(cell) = &child.phase
                && child.spec.name == name
            {
                cell.kill();
                return true;
            }
        }
        false
    }

    /// Stops the children one after the other, the last added first, because later ones may depend on earlier ones.
    async fn stop(&mut self, myself: &ActorRef<Message>) {
        self.stopping = true;
        for (index, child) in self.children.iter_mut().enumerate().rev() {
            match std::mem::replace(&mut child.phase, ChildPhase::Down) {
                ChildPhase::Running(cell) => stop_child(&child.spec.name, &cell, child.spec.stop_timeout).await,
                ChildPhase::Starting(start) => start.abort(),
                ChildPhase::Down => {}
            }
            self.board.update(index, |status| {
                if status.state != ChildState::GivenUp {
                    status.state = ChildState::Stopped;
                }
            });
        }

        // A start may have succeeded just before it was aborted.
        for cell in myself.get_children() {
            stop_child("a child that had just started", &cell, KILL_TIMEOUT).await;
        }
    }
}

/// Starts a child in a task of its own, which reports the result with [`Message::Started`].
fn spawn_start(myself: &ActorRef<Message>, index: usize, spec: &ChildSpec) -> AbortHandle {
    let start = tokio::time::timeout(START_TIMEOUT, (spec.start)(myself.get_cell()));
    let myself = myself.clone();
    let task = sys::spawn(async move {
        let outcome = match start.await {
            Ok(Ok(cell)) => Ok(cell),
            Ok(Err(SpawnErr::StartupFailed(error))) => Err(error.to_string()),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err(format!("it did not start within {START_TIMEOUT:?}")),
        };
        // If the supervisor is gone, its children have ended with it.
        let _ = myself.send_message(Message::Started(index, outcome));
    });
    task.abort_handle()
}

/// Stops a child, and kills it if that takes longer than `stop_timeout`.
async fn stop_child(name: &str, cell: &ActorCell, stop_timeout: Duration) {
    cell.stop(None);
    if cell.wait(Some(stop_timeout)).await.is_ok() {
        return;
    }

    tracing::warn!(
        child = name,
        ?stop_timeout,
        "Component did not stop in time; killing it"
    );
    if cell.kill_and_wait(Some(KILL_TIMEOUT)).await.is_err() && cell.get_status() != ActorStatus::Stopped {
        tracing::error!(child = name, "Cannot kill a component, because it blocks its thread");
    }
}

pub(crate) fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    text.unwrap_or("it panicked without a message").to_owned()
}

#[cfg(test)]
mod tests;
