//! Carries out one plan: decides what to do at its current step, and which step follows. The step itself is stored in
//! the catalog. This module keeps only what the current leader has requested and received, which the next leader
//! finds out again.

use std::time::{Duration, Instant};

use evenkeel_cluster::catalog::{Plan, PlanChange, ServerSnapshot};
use evenkeel_core::model::{
    AdminState, DrainProgress, DriverName, FailoverMode, FailoverPolicy, Node, NodeAddress, PeerId, PlanId, PlanKind,
    PlanOutcome, PlanStep, Pool, Server, ServerId, Verdict,
};
use evenkeel_driver::{DriverAction, Effect, EffectNode, EffectServer, ExecutorResponse};

use super::facts::{Facts, NodeFacts};
use super::output::{FailoverWrite, Output};
use super::trigger::{FORGOTTEN, VERDICT_DOWN};

/// Interval of requests to an executor that is still working on a plan.
const REQUEST_INTERVAL: Duration = Duration::from_millis(300);
/// Time until a request is repeated to an executor that did not respond, or that cannot carry it out now.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// Time without a response of the executor after which a plan is abandoned.
pub(super) const SILENT_MAX: Duration = Duration::from_secs(600);
/// Minimum time for which the current leader must have waited for a response before that. After an outage of all peers,
/// or when the executor was the last leader, the executor may still be starting.
const SILENT_TO_LEADER_MIN: Duration = Duration::from_secs(20);
/// Minimum time for which the current leader retries a failed cleanup. After an outage of all peers, the driver may
/// still be starting.
const CLEANUP_BY_LEADER_MIN: Duration = Duration::from_secs(120);
/// Time for which the cleanup after a successful move is retried.
const FINISH_MAX: Duration = Duration::from_secs(60);
/// Interval at which the leader looks whether the executor of an abandoned plan is back, and the shortest time for
/// which a plan stays abandoned.
const ABANDONED_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Interval at which peers are asked for their remaining requests to a node that drains.
const DRAIN_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Time for which a started container may be gone while its node is verified: it may have a restart policy.
const GONE_MAX: Duration = Duration::from_secs(5);
/// Interval of checks while a node is verified.
const VERIFY_EVERY: Duration = Duration::from_millis(250);

/// State of a running plan that the leader keeps in memory, not in the catalog.
#[derive(Debug)]
pub(super) struct PlanExecution {
    /// Step of the plan to which this state belongs.
    step: PlanStep,
    /// Time at which this peer first saw the plan at this step.
    entered: Instant,
    /// True if the step began in an earlier term.
    began_in_earlier_term: bool,
    /// True while a request of the plan has no response.
    is_waiting: bool,
    /// Time before which no request of the plan is sent.
    not_before: Instant,
    /// Time since which the executor has not responded.
    silent_since: Option<Instant>,
    /// Last reason why the executor could not carry out the requested action.
    unable: Option<String>,
    /// Change of the plan that has to be written to the catalog.
    to_write: Option<PlanChange>,
    /// True if the node passed its last check.
    is_verified: bool,
    /// Result of the last check of the node.
    found: Option<String>,
    /// Time since which the node that is verified has had no address.
    gone_since: Option<Instant>,
    /// True if no peer has requests to the node any more.
    is_drained: bool,
    /// Time since which a cleanup step has failed.
    failing_since: Option<Instant>,
    /// True if the step began in an earlier term, and the executor has not responded to this leader yet.
    awaits_first_response: bool,
    /// True if the executor may have begun the action of this step: an earlier leader requested it, or this leader
    /// did and does not know the result.
    may_have_begun: bool,
    /// True if the executor has lost its record of earlier actions.
    has_lost_fence: bool,
    /// Challenge of the executor that the leader must return to it before the next [`Output::Ask`].
    challenge: Option<u64>,
}

impl PlanExecution {
    /// Creates the state of a plan at its current step. `entered`: the time at which this peer first saw it there.
    pub(super) fn new(plan: &Plan, entered: Instant, facts: &Facts<'_>, now: Instant) -> Self {
        let began_in_earlier_term = plan.steps.last().is_none_or(|record| record.term != facts.term.get());
        Self {
            step: plan.step,
            entered,
            began_in_earlier_term,
            is_waiting: false,
            not_before: now,
            silent_since: None,
            unable: None,
            to_write: None,
            is_verified: false,
            found: None,
            gone_since: None,
            is_drained: false,
            failing_since: None,
            awaits_first_response: began_in_earlier_term,
            may_have_begun: began_in_earlier_term,
            has_lost_fence: false,
            challenge: None,
        }
    }

    /// Returns the next action for the plan, if one is due.
    pub(super) fn tick(&mut self, id: PlanId, plan: &Plan, facts: &Facts<'_>, now: Instant) -> Option<Output> {
        if self.step != plan.step {
            self.reset_for_new_step(plan, facts, now);
        }

        if self.is_waiting || now < self.not_before {
            return None;
        }
        if let Some(progress) = self.to_write.clone() {
            let write = FailoverWrite::Progress { plan_id: id, progress };
            return Some(self.wait_for_result_of(Output::Write(write)));
        }

        match plan.step {
            PlanStep::Drain => self.run_drain_step(id, plan, facts, now),
            PlanStep::Act => self.run_act_step(id, plan, facts, now),
            PlanStep::Verify => self.run_verify_step(id, plan, facts, now),
            PlanStep::Finish => self.request_action(id, plan, DriverAction::Finish, facts, now),
            PlanStep::Undo if plan.driver.is_none() => self.end_plan(id, plan, PlanOutcome::RolledBack, None),
            PlanStep::Undo => self.request_action(id, plan, DriverAction::Undo, facts, now),
            PlanStep::Abandoned => self.try_resume(id, plan, facts, now),
            PlanStep::Unknown => None,
        }
    }

    /// Forgets the state of the last step, except that one of its requests may still await a response.
    fn reset_for_new_step(&mut self, plan: &Plan, facts: &Facts<'_>, now: Instant) {
        let entered = now;
        *self = Self {
            is_waiting: self.is_waiting,
            ..Self::new(plan, entered, facts, now)
        };
    }

    fn wait_for_result_of(&mut self, output: Output) -> Output {
        self.is_waiting = true;
        output
    }

    fn write_progress(&mut self, id: PlanId, progress: PlanChange) -> Option<Output> {
        self.to_write = Some(progress.clone());
        Some(self.wait_for_result_of(Output::Write(FailoverWrite::Progress { plan_id: id, progress })))
    }

    fn enter_step(
        &mut self,
        id: PlanId,
        to: PlanStep,
        facts: &Facts<'_>,
        address: Option<String>,
        failure: Option<String>,
    ) -> Option<Output> {
        let change = PlanChange::Step {
            plan_id: id,
            from: self.step,
            to,
            address,
            failure,
            term: facts.term.get(),
        };
        self.write_progress(id, change)
    }

    fn end_plan(&mut self, id: PlanId, plan: &Plan, outcome: PlanOutcome, failure: Option<String>) -> Option<Output> {
        let failure = match (&plan.failure, failure) {
            (Some(before), Some(after)) => Some(format!("{before}; then: {after}")),
            (before, after) => after.or_else(|| before.clone()),
        };
        self.write_progress(
            id,
            PlanChange::End {
                plan_id: id,
                from: self.step,
                outcome,
                address: None,
                failure,
                load: None,
            },
        )
    }

    /// Ends the plan after its changes were undone. The node may have a new address.
    fn end_rolled_back_plan(&mut self, id: PlanId, plan: &Plan, address: Option<String>) -> Option<Output> {
        let change = PlanChange::End {
            plan_id: id,
            from: self.step,
            outcome: PlanOutcome::RolledBack,
            address,
            failure: plan.failure.clone(),
            load: None,
        };
        self.write_progress(id, change)
    }

    fn run_drain_step(&mut self, id: PlanId, plan: &Plan, facts: &Facts<'_>, now: Instant) -> Option<Output> {
        if let Some(why) = find_cancel_reason(plan, facts) {
            return self.end_plan(id, plan, PlanOutcome::Cancelled, Some(why));
        }

        let is_over = now.saturating_duration_since(self.entered) >= Duration::from_millis(plan.drain_timeout_ms);
        if self.is_drained || is_over {
            return match (&plan.driver, &plan.address) {
                // Without a driver, the address is known from the start.
                (None, Some(_)) => self.enter_step(id, PlanStep::Verify, facts, None, None),
                _ => self.enter_step(id, PlanStep::Act, facts, None, None),
            };
        }

        self.not_before = now + DRAIN_CHECK_INTERVAL;
        let node = plan.node.clone();
        Some(self.wait_for_result_of(Output::CountDrain { plan_id: id, node }))
    }

    fn run_act_step(&mut self, id: PlanId, plan: &Plan, facts: &Facts<'_>, now: Instant) -> Option<Output> {
        if plan.driver.is_none() {
            return self.enter_step(id, PlanStep::Verify, facts, None, None);
        }
        match plan.kind {
            PlanKind::Move => self.request_action(id, plan, DriverAction::Switch, facts, now),
            PlanKind::Start => self.request_action(id, plan, DriverAction::Start, facts, now),
            PlanKind::Stop if plan.trigger == FORGOTTEN => self.end_plan(id, plan, PlanOutcome::Done, None),
            PlanKind::Stop => self.request_action(id, plan, DriverAction::Stop, facts, now),
            PlanKind::Unknown => None,
        }
    }

    /// Waits for the node to be up at its address after a move or start. Returns the write that advances the plan, the
    /// write that rolls it back after an exit of the container or a timeout, or else a request for another check.
    fn run_verify_step(&mut self, id: PlanId, plan: &Plan, facts: &Facts<'_>, now: Instant) -> Option<Output> {
        let address = plan.address.as_deref().and_then(|address| address.parse().ok());
        let Some(address) = address else {
            let failure = "the new address of the node is not known".to_owned();
            return self.enter_step(id, PlanStep::Undo, facts, None, Some(failure));
        };

        let node = facts.nodes.get(&plan.node).filter(|node| node.address == address);
        let is_up = node.is_some_and(|node| node.is_up() && node.has_address);
        // If the address is unchanged, `is_up` may date from before the move. Then a check that this step has requested
        // must pass as well.
        let has_new_address = plan.address != plan.from_address;
        if is_up && (has_new_address || self.is_verified) {
            return match (plan.kind, &plan.driver) {
                (PlanKind::Move, Some(_)) => self.enter_step(id, PlanStep::Finish, facts, None, None),
                _ => self.end_plan(id, plan, PlanOutcome::Done, None),
            };
        }

        self.update_gone_since(node, facts, now);
        if let Some(failure) = self.find_verify_failure(plan, &address, node, facts, now) {
            return self.enter_step(id, PlanStep::Undo, facts, None, Some(failure));
        }

        self.not_before = now + VERIFY_EVERY;
        let server = plan.to.as_ref().and_then(|to| facts.catalog.server(to));
        let region = server.map_or(&plan.region, |server| &server.region).clone();
        Some(self.wait_for_result_of(Output::Verify {
            plan_id: id,
            pool: plan.pool.clone(),
            address,
            region,
        }))
    }

    /// Returns the reason to stop waiting for the node at `address`: its container has exited, or the time is over.
    fn find_verify_failure(
        &self,
        plan: &Plan,
        address: &NodeAddress,
        node: Option<&NodeFacts>,
        facts: &Facts<'_>,
        now: Instant,
    ) -> Option<String> {
        if let Some(gone_since) = self.gone_since
            && now.saturating_duration_since(gone_since) >= GONE_MAX
        {
            return Some(format!("the container at {address} has exited"));
        }

        let limit = Duration::from_millis(plan.verify_timeout_ms);
        let has_timed_out = now.saturating_duration_since(self.entered) >= limit;
        // The timeout may have ended while there was no leader, so a rollback needs at least one check result.
        if has_timed_out
            && facts.is_checked
            && let Some(last_check) = &self.found
        {
            let verdict = node.map_or("unknown", |node| node.verdict.name());
            return Some(format!(
                "the node was not up at {address} within {} s: {last_check}; its health status is {verdict}",
                limit.as_secs()
            ));
        }
        None
    }

    /// Starts the timer `gone_since` when the container of the node has exited, and clears it otherwise.
    fn update_gone_since(&mut self, node: Option<&NodeFacts>, facts: &Facts<'_>, now: Instant) {
        // A missing address proves an exit only for a node with an IP address, because a host name may just be slow to
        // resolve. It proves nothing until this peer has determined the state of every node after its own start.
        let has_lost_ip = node.is_some_and(|node| !node.has_address && node.address.literal().is_some());
        if facts.is_checked && has_lost_ip {
            self.gone_since.get_or_insert(now);
        } else {
            self.gone_since = None;
        }
    }

    /// Returns the order for the executor, the peer that runs the driver, to carry out `action`. If the executor has
    /// sent a challenge, answers that first. Abandons the plan once the executor has been silent for [`SILENT_MAX`].
    fn request_action(
        &mut self,
        id: PlanId,
        plan: &Plan,
        action: DriverAction,
        facts: &Facts<'_>,
        now: Instant,
    ) -> Option<Output> {
        let (Some(driver), Some(executor)) = (&plan.driver, &plan.executor) else {
            let failure = "the plan names no driver or no peer that runs it".to_owned();
            return self.end_plan(id, plan, PlanOutcome::Failed, Some(failure));
        };
        if self
            .silent_since
            .is_some_and(|since| now.saturating_duration_since(since) >= SILENT_MAX)
        {
            let why = self
                .unable
                .clone()
                .unwrap_or_else(|| format!("peer \"{executor}\" does not respond"));
            return self.enter_step(id, PlanStep::Abandoned, facts, None, Some(why));
        }

        let executor = executor.clone();
        if let Some(challenge) = self.challenge.take() {
            return Some(self.wait_for_result_of(Output::Fence {
                executor,
                plan_id: id,
                action,
                node: plan.node.clone(),
                challenge,
            }));
        }

        // `again` warns the driver that the action may be partly done. The executor normally knows that itself, so the
        // leader sets the flag only if the executor has lost its record of earlier actions.
        let again = self.has_lost_fence && self.may_have_begun;
        let effect = Effect {
            again,
            ..make_effect(id, plan, action, facts)
        };
        let driver = driver.clone();
        Some(self.wait_for_result_of(Output::Ask {
            executor,
            driver,
            effect,
        }))
    }

    /// Resumes an abandoned plan once its executor is back and the region has no other plan. Ends the plan if another
    /// peer can move the node instead.
    fn try_resume(&mut self, id: PlanId, plan: &Plan, facts: &Facts<'_>, now: Instant) -> Option<Output> {
        self.not_before = now + ABANDONED_CHECK_INTERVAL;
        let driver = plan.driver.as_ref()?;
        let executor = plan.executor.as_ref()?;

        let is_executor_back = facts
            .executors
            .get(executor)
            .is_some_and(|executor| executor.drivers.contains_key(driver));
        if !is_executor_back {
            // A new leader may not have heard from the executor yet, so a single absence does not end the plan.
            let is_first_absence = self.silent_since.is_none();
            self.silent_since = Some(now);
            if is_first_absence || !can_be_taken_over(plan, driver, facts) {
                return None;
            }
            let why = format!("peer \"{executor}\" cannot continue the plan, and another peer can move the node");
            return self.end_plan(id, plan, PlanOutcome::Resolved, Some(why));
        }

        self.silent_since = None;
        let interrupted_step = plan.last_active_step()?;
        let is_region_busy = facts.managed.plan_in(&plan.region).is_some();
        let abandoned_for = now.saturating_duration_since(self.entered);
        if is_region_busy || abandoned_for < resume_pause(plan) {
            return None;
        }
        self.enter_step(id, interrupted_step, facts, None, None)
    }

    /// Handles the response of an executor to the order for `action`; `answer` is `None` if it did not respond. Returns
    /// a catalog write if the plan ends or enters another step. Otherwise [`Self::tick`] repeats the order.
    pub(super) fn on_executor_response(
        &mut self,
        id: PlanId,
        plan: &Plan,
        action: DriverAction,
        answer: Option<ExecutorResponse>,
        facts: &Facts<'_>,
        now: Instant,
    ) -> Option<Output> {
        self.is_waiting = false;
        let is_outdated = self.step != plan.step || !belongs_to_step(plan, action);
        if is_outdated {
            return None;
        }
        let Some(answer) = answer else {
            // The order may have arrived although the response was lost.
            self.may_have_begun = true;
            self.record_no_response(None, now);
            return None;
        };
        // A refusal counts as no response, so that a plan is also abandoned if its executor keeps refusing.
        let is_refusal = matches!(answer, ExecutorResponse::Unable { .. } | ExecutorResponse::Stale { .. });
        if !is_refusal {
            self.awaits_first_response = false;
        }

        match answer {
            ExecutorResponse::Running => {
                self.may_have_begun = true;
                self.silent_since = None;
                self.not_before = now + REQUEST_INTERVAL;
                None
            }
            ExecutorResponse::Done(done) => self.on_action_done(id, plan, action, done.address, facts),
            ExecutorResponse::Failed { why } => self.on_action_failed(id, plan, action, why, facts, now),
            ExecutorResponse::NoFence { challenge } => {
                self.challenge = Some(challenge);
                self.silent_since = None;
                self.has_lost_fence = true;
                None
            }
            ExecutorResponse::Fenced => {
                self.silent_since = None;
                None
            }
            ExecutorResponse::Stale { term, plan_id: latest } => {
                let latest = latest.map_or_else(String::new, |latest| format!(" and plan {latest}"));
                self.record_no_response(
                    Some(format!(
                        "the peer that runs the driver has newer information about the node: term {term}{latest}"
                    )),
                    now,
                );
                None
            }
            ExecutorResponse::Unable { why } => {
                self.record_no_response(Some(why), now);
                None
            }
            ExecutorResponse::Described(_) | ExecutorResponse::Measured(_) => None,
        }
    }

    /// Goes on after a driver has carried out an action. `address`: the address that it returned for the node.
    fn on_action_done(
        &mut self,
        id: PlanId,
        plan: &Plan,
        action: DriverAction,
        address: Option<String>,
        facts: &Facts<'_>,
    ) -> Option<Output> {
        let address = address.map(|address| add_tls_if_used(address, action, plan, facts));
        match action {
            DriverAction::Switch | DriverAction::Start => {
                let address = address.or_else(|| plan.from_address.clone());
                if address.is_none() {
                    let why = "the driver started a node, but did not return its address; the driver must return \
                               `address`";
                    return self.enter_step(id, PlanStep::Undo, facts, None, Some(why.to_owned()));
                }
                self.enter_step(id, PlanStep::Verify, facts, address, None)
            }
            DriverAction::Undo => self.end_rolled_back_plan(id, plan, address),
            _ => self.end_plan(id, plan, PlanOutcome::Done, None),
        }
    }

    /// Rolls back after a failed move or start. Other actions are retried for some time.
    fn on_action_failed(
        &mut self,
        id: PlanId,
        plan: &Plan,
        action: DriverAction,
        why: String,
        facts: &Facts<'_>,
        now: Instant,
    ) -> Option<Output> {
        let failing_for = self
            .failing_since
            .map_or(Duration::ZERO, |since| now.saturating_duration_since(since));
        match action {
            DriverAction::Switch | DriverAction::Start => self.enter_step(id, PlanStep::Undo, facts, None, Some(why)),
            // The node is where it should be. An operator has to remove what is left behind.
            DriverAction::Finish if failing_for >= FINISH_MAX => self.end_plan(id, plan, PlanOutcome::Done, Some(why)),
            _ if failing_for >= SILENT_MAX => self.end_plan(id, plan, PlanOutcome::Failed, Some(why)),
            // Cleanup has to succeed in the end: a container engine that restarts fails for a while.
            _ => {
                self.record_failed_cleanup(action, now);
                None
            }
        }
    }

    fn record_failed_cleanup(&mut self, action: DriverAction, now: Instant) {
        // If this leader found the plan at this step, the cleanup has failed since the step began, as far as is known.
        let earliest = now.checked_sub(SILENT_MAX - CLEANUP_BY_LEADER_MIN);
        let has_failed_before = self.began_in_earlier_term && action != DriverAction::Finish;
        let since = if has_failed_before {
            self.entered.max(earliest.unwrap_or(now))
        } else {
            now
        };
        self.failing_since.get_or_insert(since);
        self.silent_since = None;
        self.not_before = now + RETRY_DELAY;
    }

    fn record_no_response(&mut self, unable: Option<String>, now: Instant) {
        // If this leader found the plan at this step, the executor has been silent since the step began, as far as is
        // known.
        let earliest = now.checked_sub(SILENT_MAX - SILENT_TO_LEADER_MIN);
        let since = if self.awaits_first_response {
            self.entered.max(earliest.unwrap_or(now))
        } else {
            now
        };
        self.silent_since.get_or_insert(since);
        self.unable = unable;
        self.not_before = now + RETRY_DELAY;
    }

    /// Handles the numbers of requests that peers still have to a draining node.
    pub(super) fn on_drain_count(&mut self, left: &[(PeerId, Option<DrainProgress>)]) {
        self.is_waiting = false;
        // A peer without a response may still send requests to the node. The drain timeout limits how long the plan
        // waits for it.
        self.is_drained = left
            .iter()
            .all(|(_, left)| left.is_some_and(|left| left.in_flight == 0));
    }

    /// Handles the result of a check of the node.
    pub(super) fn on_check_result(&mut self, found: Result<String, String>) {
        self.is_waiting = false;
        self.is_verified = found.is_ok();
        self.found = Some(found.unwrap_or_else(|error| error));
    }

    /// Handles the result of writing a change of the plan to the catalog. If the write was rejected, the plan in the
    /// catalog is evaluated again.
    pub(super) fn on_progress_written(&mut self, written: &Result<(), String>, now: Instant) {
        self.is_waiting = false;
        self.to_write = None;
        if written.is_err() {
            self.not_before = now + REQUEST_INTERVAL;
        }
    }
}

/// Returns the reason why a plan must not go on after its drain, if there is one.
fn find_cancel_reason(plan: &Plan, facts: &Facts<'_>) -> Option<String> {
    let Some((_, node)) = facts.node(&plan.node) else {
        return Some("the node was removed from the catalog".to_owned());
    };
    if plan.trigger == VERDICT_DOWN && facts.nodes.get(&plan.node).is_some_and(NodeFacts::is_up) {
        return Some("the node is up again".to_owned());
    }
    if plan.kind != PlanKind::Move {
        return None;
    }

    // Meanwhile, users may have excluded the server, or put the server or the node in another region.
    let to = plan.to.as_ref()?;
    let is_allowed = facts.catalog.server(to).is_some_and(|server| {
        node.target_region().is_none_or(|region| server.region == *region)
            && !facts.managed.is_blacklisted(&server.id, facts.wall_now_ms)
    });
    (!is_allowed).then(|| format!("server \"{to}\" was blacklisted, removed, or is in another region than the node"))
}

/// Returns whether failover would move the node of an abandoned plan again, with the driver of another peer, if the
/// plan had ended. The node must be down, or it would run twice.
fn can_be_taken_over(plan: &Plan, driver: &DriverName, facts: &Facts<'_>) -> bool {
    let is_down = facts
        .nodes
        .get(&plan.node)
        .is_some_and(|node| node.verdict == Verdict::Down);
    let is_automatic = facts
        .node(&plan.node)
        .filter(|(_, node)| node.admin == AdminState::Enabled)
        .and_then(|(pool, _)| pool.failover.as_ref())
        .is_some_and(|failover| failover.enabled && failover.by.driver() == Some(driver));
    let has_driver = facts
        .executors
        .values()
        .any(|executor| executor.drivers.contains_key(driver));
    plan.kind == PlanKind::Move && is_down && is_automatic && has_driver
}

/// Returns the time for which a plan stays abandoned at least. An executor that is back may reject the plan all the
/// same, and the plan then blocks all others of its region. So the pause doubles each time.
fn resume_pause(plan: &Plan) -> Duration {
    let abandoned = plan.steps.iter().filter(|record| record.step == PlanStep::Abandoned);
    let earlier_times = u32::try_from(abandoned.count()).unwrap_or(u32::MAX).saturating_sub(1);
    ABANDONED_CHECK_INTERVAL.saturating_mul(2_u32.saturating_pow(earlier_times))
}

/// Returns whether an action belongs to the current step of a plan. Late responses to earlier actions are ignored.
fn belongs_to_step(plan: &Plan, action: DriverAction) -> bool {
    match plan.step {
        PlanStep::Act => matches!(action, DriverAction::Switch | DriverAction::Start | DriverAction::Stop),
        PlanStep::Finish => action == DriverAction::Finish,
        PlanStep::Undo => action == DriverAction::Undo,
        PlanStep::Drain | PlanStep::Verify | PlanStep::Abandoned | PlanStep::Unknown => false,
    }
}

/// Adds TLS to the address that a driver has returned, if the node used TLS before the plan. Drivers of containers
/// return only an IP address and a port.
fn add_tls_if_used(address: String, action: DriverAction, plan: &Plan, facts: &Facts<'_>) -> String {
    let Some(original) = find_original_address(plan, facts).filter(|original| original.tls) else {
        return address;
    };

    if action == DriverAction::Undo && original.literal().is_none() {
        // The node is back on its old server, and its certificate is valid for its host name only.
        return original.to_string();
    }
    // A driver that returns a scheme knows whether the new address uses TLS.
    let has_scheme = address.contains("://");
    match address.parse::<NodeAddress>() {
        Ok(returned) => NodeAddress {
            tls: returned.tls || !has_scheme,
            ..returned
        }
        .to_string(),
        Err(_) => address,
    }
}

/// Returns the address that the node had before a plan. For a new node, returns that of the first node of its pool.
fn find_original_address(plan: &Plan, facts: &Facts<'_>) -> Option<NodeAddress> {
    if let Some(text) = &plan.from_address
        && let Ok(address) = text.parse::<NodeAddress>()
    {
        return Some(address);
    }
    let first_node = facts.catalog.pool(&plan.pool)?.nodes.first()?;
    Some(first_node.address.clone())
}

/// Creates the request that asks a driver for an action of a plan.
pub(super) fn make_effect(id: PlanId, plan: &Plan, action: DriverAction, facts: &Facts<'_>) -> Effect {
    let server = |id: &Option<ServerId>, snapshot: &Option<ServerSnapshot>| {
        let id = id.as_ref()?;
        match snapshot {
            Some(snapshot) => Some(EffectServer {
                id: id.clone(),
                address: snapshot.address.clone(),
                labels: snapshot.labels.clone(),
            }),
            None => facts.catalog.server(id).map(effect_server),
        }
    };

    Effect {
        action,
        plan_id: id,
        term: facts.term,
        node: EffectNode {
            id: plan.node.clone(),
            pool: plan.pool.clone(),
            region: plan.region.clone(),
            address: plan.from_address.clone(),
        },
        from: server(&plan.from, &plan.from_server),
        to: server(&plan.to, &plan.to_server),
        again: false,
    }
}

/// Creates a request to a driver that belongs to no plan, and names no servers.
pub(super) fn make_effect_without_plan(
    action: DriverAction,
    pool: &Pool,
    node: &Node,
    address: Option<String>,
    facts: &Facts<'_>,
) -> Effect {
    Effect {
        action,
        // This id is at least that of all existing plans, and lower than the next one.
        plan_id: PlanId::of_revision(facts.revision),
        term: facts.term,
        node: EffectNode {
            id: node.id.clone(),
            pool: pool.name.clone(),
            region: facts.region_of(node).clone(),
            address,
        },
        from: None,
        to: None,
        again: false,
    }
}

pub(super) fn effect_server(server: &Server) -> EffectServer {
    EffectServer {
        id: server.id.clone(),
        address: server.address.to_string(),
        labels: server.labels.clone(),
    }
}

/// Returns the drain timeout of a node in milliseconds; 0 if it leaves immediately.
pub(super) fn drain_timeout_ms(failover: &FailoverPolicy, mode: FailoverMode) -> u64 {
    match mode {
        FailoverMode::Immediate => 0,
        FailoverMode::Graceful => u64::try_from(failover.drain_timeout.as_millis()).unwrap_or(u64::MAX),
    }
}
