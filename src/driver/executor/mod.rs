//! Carries out the effects that leaders request, each one once, and rejects requests of former leaders.
//!
//! Each request runs in a task of its own, so its caller may cancel it at any time. Requests for the same node are
//! processed one at a time. Each one reads the [fence](super::fence) of the node, writes changes to disk, and only then
//! starts an effect or responds. The effect itself runs in a separate task, while further requests get the response
//! that it is running. Its result is processed like another request.
//!
//! Three responses may be sent before the term is on disk, and guarantee nothing: there are too many requests, the disk
//! fails, or the disk is too slow for the maximum response time. After the last one, no effect of that request starts.
//! Any other response to a term guarantees that no effect of an earlier term starts from then on.
//!
//! Probes are fenced like all other effects. They change nothing, so they run beside other effects, but the same server
//! is probed only once at a time for a node. The result of a probe is not written to disk. It is kept in memory for a
//! short time and returned once; after that, a request starts a new probe. A failed cleanup ([`is_retryable`]) is also
//! reported once before it is retried, so that the leader learns of the failure.

mod fence_store;
mod nodes;
mod running_effect;

use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex as StdMutex, OnceLock, Weak};
use std::task::Poll;
use std::time::{Duration, Instant};

use evenkeel_core::model::{DriverName, NodeId, PlanId, Term, sanitize_line};
use evenkeel_core::sys::{self, Rng};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, oneshot, watch};
use tokio::time::timeout;

use self::nodes::{ExecutorNodeState, ExecutorNodeStates, FenceState, NODES_REMEMBERED_MAX, UNDELIVERED_MAX};
use self::running_effect::{EffectKey, RequestCaller, RunningEffect};
use super::container_measurement::{MeasurementGuard, MeasurementRequest};
use super::describe::DriverQueries;
use super::effect::{Driver, DriverAction, Drivers, Effect, EffectError, EffectResult};
use super::fence::{Fence, FenceDecision, is_retryable, sanitize_result};
use super::order::{DriverStatus, ExecutorRequest, ExecutorResponse};

/// Maximum time for a response, even if the disk is slow.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(1);
/// Maximum time to wait for the result of an effect, before the response is that it is running.
const EFFECT_WAITED_FOR: Duration = Duration::from_millis(500);
/// Part of [`RESPONSE_TIME_MAX`] that is kept free, so that a known result is still returned in time.
const ANSWER_SPARE: Duration = Duration::from_millis(100);
/// Maximum number of concurrent effects.
const EFFECTS_MAX: usize = 16;
/// Maximum number of concurrent requests, including those that wait for their turn at a node.
const ORDERS_MAX: usize = 64;
/// Maximum number of concurrent probes. They have a limit of their own, so that probes that hang do not block effects.
const PROBES_MAX: usize = 32;
/// Maximum number of concurrent measurements inside nodes. They may take minutes, and must not block effects.
const MEASURES_MAX: usize = 8;

/// Carries out the effects that leaders request. Cheap to clone; all clones are the same executor. Effects run on the
/// runtime that calls [`Executor::order`].
///
/// Only one executor may use the folder at a time. When the last clone is dropped, running effects continue, but their
/// results are not written to disk. The next executor of the folder finds them as started, as after a crash.
#[derive(Clone, Debug)]
pub struct Executor(pub(super) Arc<ExecutorInner>);

#[derive(Debug)]
pub(crate) struct ExecutorInner {
    folder: PathBuf,
    pub(crate) drivers: watch::Sender<Arc<Drivers>>,
    queries: DriverQueries,
    nodes: StdMutex<ExecutorNodeStates>,
    rng: StdMutex<Rng>,
    orders: Arc<Semaphore>,
    effects: Arc<Semaphore>,
    probes: Arc<Semaphore>,
    measures: Semaphore,
    may_measure: GuardCell,
    cleaned: StdMutex<Option<Instant>>,
}

/// The function that decides which measurements are allowed, once it is set.
#[derive(Default)]
struct GuardCell(OnceLock<Arc<MeasurementGuard>>);

impl fmt::Debug for GuardCell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Guard").field(&self.0.get().is_some()).finish()
    }
}

/// The decision whether a request starts its effect.
enum EffectAdmission {
    /// Call the driver. `again` is true if the same action may have been started before.
    Start {
        driver: Arc<dyn Driver>,
        permit: OwnedSemaphorePermit,
        again: bool,
    },
    /// Do not call the driver, and continue with this step.
    Skip(RequestStep),
}

/// The next step of a request after its turn at a node.
enum RequestStep {
    Respond(ExecutorResponse),
    /// Wait for the result of a running effect.
    Await(Arc<RunningEffect>),
    /// Do nothing, because the caller no longer waits.
    Gone,
}

impl Executor {
    /// Creates an executor with these drivers. It stores its state in this folder, which is created when needed.
    pub fn new(drivers: BTreeMap<DriverName, Arc<dyn Driver>>, folder: PathBuf, rng: Rng) -> Self {
        Self(Arc::new(ExecutorInner {
            folder,
            drivers: watch::Sender::new(Arc::new(drivers)),
            queries: DriverQueries::default(),
            nodes: StdMutex::default(),
            rng: StdMutex::new(rng),
            orders: Arc::new(Semaphore::new(ORDERS_MAX)),
            effects: Arc::new(Semaphore::new(EFFECTS_MAX)),
            probes: Arc::new(Semaphore::new(PROBES_MAX)),
            measures: Semaphore::new(MEASURES_MAX),
            may_measure: GuardCell::default(),
            cleaned: StdMutex::default(),
        }))
    }

    /// Sets the function that decides which measurements are allowed from inside the nodes of this executor. Until
    /// then, none are. Only the first call has an effect.
    pub fn set_measurement_guard(&self, guard: Arc<MeasurementGuard>) {
        // An error means that the function is already set.
        let _ = self.0.may_measure.0.set(guard);
    }

    /// Returns true if the executor has any driver.
    pub fn has_drivers(&self) -> bool {
        !self.0.drivers.borrow().is_empty()
    }

    /// Replaces the drivers. Running effects continue with the driver that started them.
    pub fn set_drivers(&self, drivers: BTreeMap<DriverName, Arc<dyn Driver>>) {
        self.0.drivers.send_replace(Arc::new(drivers));
    }

    /// Returns the nodes of one driver, without waiting for other drivers. Returns `None` if there is no driver with
    /// this name.
    pub async fn query_driver(&self, name: &DriverName) -> Option<DriverStatus> {
        let drivers = Arc::clone(&self.0.drivers.borrow());
        Some(self.0.queries.query_driver(name, drivers.get(name)?).await)
    }

    /// Handles a request. Responds within about a second, or three seconds for [`ExecutorRequest::Describe`]. The
    /// future may be dropped at any time: an effect that has started continues, and one that has not does not start.
    pub async fn order(&self, request: ExecutorRequest) -> ExecutorResponse {
        if request == ExecutorRequest::Describe {
            self.0.clean_up_files_if_due();
            let drivers = Arc::clone(&self.0.drivers.borrow());
            return ExecutorResponse::Described(self.0.queries.query_all(&drivers).await);
        }
        if let ExecutorRequest::Measure { node, measure } = &request {
            return self.0.measure_inside(node, measure).await;
        }

        self.process_in_task(request).await
    }

    /// Processes a request that changes a node, and waits at most [`RESPONSE_TIME_MAX`] for the response. The work runs
    /// in its own task, so that dropping this future does not interrupt it halfway.
    async fn process_in_task(&self, request: ExecutorRequest) -> ExecutorResponse {
        let Ok(permit) = Arc::clone(&self.0.orders).try_acquire_owned() else {
            return unable_response(format!(
                "this peer is busy: {ORDERS_MAX} commands for drivers are waiting; try again later"
            ));
        };

        let (sender, response) = oneshot::channel();
        let is_settled = Arc::new(AtomicBool::new(false));
        let caller = RequestCaller {
            reply: sender,
            is_settled: Arc::clone(&is_settled),
        };
        let inner = Arc::clone(&self.0);
        sys::spawn(async move {
            let _permit = permit;
            inner.process_request(request, caller).await;
        });

        match timeout(RESPONSE_TIME_MAX, response).await {
            Ok(received) => received.unwrap_or_else(|_sender_dropped| {
                unable_response("this peer is shutting down, or the command failed unexpectedly; try again".to_owned())
            }),
            Err(_elapsed) => {
                // This timeout and the task race to set the flag. The task starts the effect only if it is first.
                let has_started = is_settled.swap(true, Ordering::AcqRel);
                if has_started {
                    ExecutorResponse::Running
                } else {
                    unable_response("the disk of this peer is too slow; try again".to_owned())
                }
            }
        }
    }
}

impl ExecutorInner {
    /// Measures with the first driver that has the node.
    async fn measure_inside(&self, node: &NodeId, measure: &MeasurementRequest) -> ExecutorResponse {
        // The requesting peer has checked the target against its own settings. The settings of this peer decide what
        // may be reached from here.
        let permission = match self.may_measure.0.get() {
            Some(guard) => guard(measure),
            None => Err("this peer cannot run speed tests inside containers".to_owned()),
        };
        if let Err(why) = permission {
            return ExecutorResponse::Failed {
                why: sanitize_line(&why),
            };
        }

        let Ok(_permit) = self.measures.acquire().await else {
            return ExecutorResponse::Measured(None);
        };
        let drivers = Arc::clone(&self.drivers.borrow());
        let mut failed = None;
        for driver in drivers.values() {
            match driver.measure_inside(node, measure).await {
                Ok(Some(measured)) => return ExecutorResponse::Measured(Some(measured)),
                Ok(None) => {}
                Err(EffectError { why }) => failed = Some(why),
            }
        }

        match failed {
            Some(why) => ExecutorResponse::Failed {
                why: sanitize_line(&why),
            },
            None => ExecutorResponse::Measured(None),
        }
    }

    /// Processes an `Act` or `Fence` request under the lock of its node, and responds to the caller. Other requests
    /// never arrive here, because [`Executor::order`] handles them itself.
    async fn process_request(self: Arc<Self>, request: ExecutorRequest, caller: RequestCaller) {
        let response_deadline = sys::now() + RESPONSE_TIME_MAX - ANSWER_SPARE;
        let id = match &request {
            ExecutorRequest::Describe | ExecutorRequest::Measure { .. } => return,
            ExecutorRequest::Act { effect, .. } => &effect.node.id,
            ExecutorRequest::Fence { node, .. } => node,
        };
        let Some(state_mutex) = sys::lock(&self.nodes).get_or_create(id) else {
            let why = format!(
                "this peer is busy: the results for {NODES_REMEMBERED_MAX} nodes are not on disk yet; try again later"
            );
            let _ = caller.reply.send(unable_response(why));
            return;
        };

        let mut state = state_mutex.lock().await;
        // A caller that waited too long has received the response that nothing was done.
        if caller.reply.is_closed() {
            return;
        }
        let step = match request {
            ExecutorRequest::Describe | ExecutorRequest::Measure { .. } => return,
            ExecutorRequest::Act { driver, effect } => {
                self.process_effect(&state_mutex, &mut state, &driver, *effect, &caller)
                    .await
            }
            ExecutorRequest::Fence { node, term, challenge } => {
                RequestStep::Respond(self.process_confirmation(&mut state, &node, term, challenge).await)
            }
        };
        drop(state);

        match step {
            RequestStep::Gone => {}
            RequestStep::Respond(response) => {
                let _ = caller.reply.send(response);
            }
            RequestStep::Await(running_effect) => {
                let until = response_deadline.min(sys::now() + EFFECT_WAITED_FOR);
                running_effect.send_result_or_running(caller.reply, until).await;
            }
        }
    }

    /// Starts an effect if it is admitted, saves the node's fence, and returns how to respond to the caller. `state` is
    /// the locked content of `state_mutex`.
    async fn process_effect(
        self: &Arc<Self>,
        state_mutex: &Arc<Mutex<ExecutorNodeState>>,
        state: &mut ExecutorNodeState,
        driver_name: &DriverName,
        effect: Effect,
        caller: &RequestCaller,
    ) -> RequestStep {
        let old_fence = match self.load_fence(state, &effect.node.id, Some(effect.term)).await {
            Ok(fence) => fence.clone(),
            Err(response) => return RequestStep::Respond(response),
        };

        let mut fence = old_fence.clone();
        fence.raise_term(effect.term);

        let key = EffectKey::from_effect(&effect);
        match self.admit_effect(state, &fence, driver_name, &effect, &key) {
            EffectAdmission::Start { driver, permit, again } => {
                // The start must be on disk before the driver is called.
                fence.record_start(effect.plan_id, effect.action);
                if let Err(why) = self.save_fence_if_changed(state, &old_fence, fence).await {
                    return RequestStep::Respond(unable_response(why));
                }
                let is_caller_waiting = caller.disable_cancel_if_waiting();
                if !is_caller_waiting {
                    return RequestStep::Gone;
                }

                let effect = Effect { again, ..effect };
                let running_effect = self.start_effect(state_mutex, state, key, driver, effect, permit).await;
                RequestStep::Await(running_effect)
            }
            EffectAdmission::Skip(step) => {
                if let RequestStep::Respond(ExecutorResponse::Stale { .. }) = step {
                    warn_of_stale_request(&effect.node.id, effect.term, fence.term(), Some(&effect));
                }
                // Even if nothing starts, the raised term must be on disk before the response.
                match self.save_fence_if_changed(state, &old_fence, fence).await {
                    Ok(()) => step,
                    Err(why) => RequestStep::Respond(unable_response(why)),
                }
            }
        }
    }

    /// Decides whether an effect starts now, and reserves its driver if so.
    fn admit_effect(
        &self,
        state: &mut ExecutorNodeState,
        fence: &Fence,
        driver_name: &DriverName,
        effect: &Effect,
        key: &EffectKey,
    ) -> EffectAdmission {
        // Probes of different servers may run side by side. Other effects run one at a time for each node.
        let is_probe = effect.action == DriverAction::Probe;
        let in_progress = if is_probe {
            state.probes.iter().find(|probe| probe.key == *key).cloned()
        } else {
            state.current.clone()
        };

        let decision = fence.decide_effect(effect, in_progress.is_some());

        // A repeated request for the effect in progress waits for the result of that effect.
        if matches!(decision, FenceDecision::Respond(ExecutorResponse::Running))
            && let Some(running_effect) = in_progress
            && running_effect.key == *key
        {
            return EffectAdmission::Skip(RequestStep::Await(running_effect));
        }
        let was_started_before = match decision {
            FenceDecision::Run { again } => again,
            FenceDecision::Respond(response) => return EffectAdmission::Skip(RequestStep::Respond(response)),
        };

        let undelivered = state.undelivered_result(key);
        let reservation = self.reserve_driver(driver_name, is_probe);
        if let Some(finished_effect) = undelivered {
            // The same effect has already run, and no caller has received its result yet.
            return EffectAdmission::Skip(RequestStep::Await(finished_effect));
        }
        match reservation {
            Ok((driver, permit)) => EffectAdmission::Start {
                driver,
                permit,
                again: was_started_before || effect.again,
            },
            Err(response) => EffectAdmission::Skip(RequestStep::Respond(response)),
        }
    }

    /// Processes a leader's reply to the challenge of [`ExecutorResponse::NoFence`]. If the challenge matches,
    /// recreates the lost fence of the node with the leader's term.
    async fn process_confirmation(
        &self,
        state: &mut ExecutorNodeState,
        id: &NodeId,
        term: Term,
        challenge: u64,
    ) -> ExecutorResponse {
        let old_fence = match self.load_fence(state, id, None).await {
            Ok(fence) => fence.clone(),
            Err(ExecutorResponse::NoFence { challenge: current }) if current == challenge => {
                return self.recreate_fence(state, id, term).await;
            }
            Err(response) => return response,
        };

        // The fence already exists, for example because the leader repeats a confirmation whose response was lost.
        let mut fence = old_fence.clone();
        fence.raise_term(term);
        if fence.term() > term {
            warn_of_stale_request(id, term, fence.term(), None);
            return fence.stale_response();
        }
        match self.save_fence_if_changed(state, &old_fence, fence).await {
            Ok(()) => ExecutorResponse::Fenced,
            Err(why) => unable_response(why),
        }
    }

    /// Replaces the lost fence of a node by a new one with this term.
    async fn recreate_fence(&self, state: &mut ExecutorNodeState, id: &NodeId, term: Term) -> ExecutorResponse {
        let fence = Fence::new(id.clone(), term);
        match self.save_fence(state, fence).await {
            Ok(()) => {
                tracing::info!(node = %id, %term, "Created the missing plan state of a node again, with the \
                    current term of the leader");
                ExecutorResponse::Fenced
            }
            Err(why) => unable_response(why),
        }
    }

    /// Returns the driver, and a permit for another effect.
    fn reserve_driver(
        &self,
        driver: &DriverName,
        is_probe: bool,
    ) -> Result<(Arc<dyn Driver>, OwnedSemaphorePermit), ExecutorResponse> {
        let drivers = Arc::clone(&self.drivers.borrow());
        let found = drivers.get(driver).cloned();
        let found = found.ok_or_else(|| {
            unable_response(format!(
                "this peer has no driver {driver}; add a [[driver]] with this name to its file"
            ))
        })?;

        let (permits, limit, kind) = if is_probe {
            (&self.probes, PROBES_MAX, "probes")
        } else {
            (&self.effects, EFFECTS_MAX, "driver actions")
        };
        let permit = Arc::clone(permits).try_acquire_owned();
        let permit = permit.map_err(|_| {
            unable_response(format!(
                "this peer is busy: {limit} {kind} are running; try again later"
            ))
        })?;
        Ok((found, permit))
    }

    /// Starts an effect. When this returns, the driver has been called, so later requests for the node come after that.
    async fn start_effect(
        self: &Arc<Self>,
        state_mutex: &Arc<Mutex<ExecutorNodeState>>,
        state: &mut ExecutorNodeState,
        key: EffectKey,
        driver: Arc<dyn Driver>,
        effect: Effect,
        permit: OwnedSemaphorePermit,
    ) -> Arc<RunningEffect> {
        tracing::info!(
            node = %effect.node.id,
            intent = %effect.plan_id,
            term = %effect.term,
            action = %effect.action,
            again = effect.again,
            "Driver action started"
        );

        let running_effect = Arc::new(RunningEffect {
            key,
            plan_id: effect.plan_id,
            outcome: watch::Sender::new(None),
            ended: OnceLock::new(),
            is_delivered: AtomicBool::new(false),
        });
        match effect.action {
            DriverAction::Probe => state.probes.push(Arc::clone(&running_effect)),
            _ => state.current = Some(Arc::clone(&running_effect)),
        }

        let node_id = effect.node.id.clone();
        let mut secrets = driver.secrets(&effect);
        secrets.retain(|secret| !effect.is_public_text(secret));

        let (report_called, driver_called) = oneshot::channel();
        let driver_task = sys::spawn(async move {
            let _permit = permit;
            act_and_report_call(driver.as_ref(), &effect, report_called).await
        });

        // A second task takes the result, so that it also sees a panic of the driver.
        let executor = Arc::downgrade(self);
        let state_mutex = Arc::clone(state_mutex);
        let effect_to_finish = Arc::clone(&running_effect);
        sys::spawn(async move {
            let outcome = match driver_task.await {
                Ok(outcome) => sanitize_result(outcome, &secrets),
                Err(error) if error.is_panic() => Err(EffectError::new(
                    "the driver failed unexpectedly (panic); see the log of the peer",
                )),
                // The runtime is shutting down, so it is unknown how much was done.
                Err(_) => return,
            };
            Self::finish_effect(&executor, &state_mutex, &node_id, &effect_to_finish, outcome).await;
        });

        // The channel is closed if the driver panicked at once. The panic becomes the result of the effect.
        let _ = driver_called.await;
        running_effect
    }

    /// Saves the result of an effect, and passes it to the requests that wait for it.
    async fn finish_effect(
        executor: &Weak<Self>,
        state_mutex: &Mutex<ExecutorNodeState>,
        id: &NodeId,
        running_effect: &Arc<RunningEffect>,
        outcome: Result<EffectResult, EffectError>,
    ) {
        let plan_id = running_effect.plan_id;
        let action = match running_effect.key {
            EffectKey::Step(_, action) => action,
            EffectKey::Probe(_) => DriverAction::Probe,
        };
        match &outcome {
            Ok(done) => {
                tracing::info!(node = %id, intent = %plan_id, %action, note = done.note, "Driver action finished");
            }
            Err(failed) => {
                tracing::warn!(node = %id, intent = %plan_id, %action, why = failed.why, "Driver action failed");
            }
        }

        // If this executor is gone, a new executor may own the fence files by now, so nothing is written.
        let Some(executor) = executor.upgrade() else { return };
        let mut state = state_mutex.lock().await;
        executor.save_result(&mut state, id, plan_id, action, &outcome).await;

        match action {
            DriverAction::Probe => state.probes.retain(|probe| !Arc::ptr_eq(probe, running_effect)),
            _ => state.current = None,
        }
        // A repeated request normally gets its result from the fence. Probes and failed cleanups would run again
        // instead, so their results are queued until one caller has received them.
        let needs_queueing = action == DriverAction::Probe || (outcome.is_err() && is_retryable(action));
        if needs_queueing {
            if state.undelivered.len() == UNDELIVERED_MAX {
                state.undelivered.pop_front();
            }
            state.undelivered.push_back(Arc::clone(running_effect));
        }

        let _ = running_effect.ended.set(sys::now());
        running_effect.outcome.send_replace(Some(match outcome {
            Ok(done) => ExecutorResponse::Done(done),
            Err(EffectError { why }) => ExecutorResponse::Failed { why },
        }));
    }

    /// Records the result of an action in the node's fence, and saves the fence. If the write fails, the result stays
    /// in memory, and [`Self::load_fence`] repeats the write.
    async fn save_result(
        &self,
        state: &mut ExecutorNodeState,
        id: &NodeId,
        plan_id: PlanId,
        action: DriverAction,
        outcome: &Result<EffectResult, EffectError>,
    ) {
        let FenceState::Whole { fence: old_fence, .. } = &state.memory else {
            return;
        };
        let mut fence = old_fence.clone();
        fence.record_result(plan_id, action, outcome);
        if fence == *old_fence {
            return;
        }

        if let Err(error) = self.save_fence(state, fence.clone()).await {
            tracing::error!(
                node = %id, intent = %plan_id, %action, error,
                "Cannot save the result of a driver action to disk. It is lost if this peer stops."
            );
            state.memory = FenceState::Whole { fence, on_disk: false };
        }
    }
}

/// Runs an effect and returns its result. Signals `report_called` as soon as the driver has begun its work.
async fn act_and_report_call(
    driver: &dyn Driver,
    effect: &Effect,
    report_called: oneshot::Sender<()>,
) -> Result<EffectResult, EffectError> {
    // A future does nothing until it is polled, so poll it exactly once before the signal.
    let mut acting = pin!(driver.act(effect));
    let first_poll = poll_fn(|context| Poll::Ready(acting.as_mut().poll(context))).await;
    let _ = report_called.send(());
    match first_poll {
        Poll::Ready(outcome) => outcome,
        Poll::Pending => acting.await,
    }
}

fn warn_of_stale_request(node: &NodeId, term: Term, highest: Term, effect: Option<&Effect>) {
    let plan_id = effect.map(|effect| tracing::field::display(effect.plan_id));
    let action = effect.map(|effect| tracing::field::display(effect.action));
    if term < highest {
        tracing::warn!(%node, %term, %highest, intent = plan_id, action, "Rejected a driver action from an earlier term: \
            another leader was elected since");
    } else {
        tracing::warn!(%node, %term, %highest, intent = plan_id, action, "Rejected a driver action of an earlier plan: the node \
            has a newer plan");
    }
}

fn unable_response(why: String) -> ExecutorResponse {
    ExecutorResponse::Unable { why }
}

#[cfg(test)]
mod tests;
