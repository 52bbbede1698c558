//! Runs the alerts of a peer. The leader evaluates the conditions, commits the alerts and sends notifications. The
//! other electors evaluate the conditions too, to keep the timers. Every peer records changes of the alerts in the
//! catalog as events.
//!
//! All peers read the same catalogs, so each records the changes of alerts as events, whoever leads.

mod delivery;
mod leader_tasks;
mod no_leader;
mod senders;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_cluster::catalog::{
    AppliedCatalog, CatalogBody, CatalogSource, CatalogWriteError, ManagedAlert, ManagedAlerts,
};
use evenkeel_cluster::context::PeerContext;
use evenkeel_cluster::election::ElectionStatus;
use evenkeel_cluster::part::{Part, Step, follow};
use evenkeel_core::model::{Alert, Event, EventKind, PeerId, ReceiverName, Term};
use evenkeel_core::sys;

use self::delivery::{ContactedReceiver, DueNotification, RetryState};
use self::leader_tasks::LeaderTasks;
use self::senders::DeliveryError;
use super::changes::{AlertEvaluation, evaluate};
use super::conditions::AlertInputs;
use super::handle::AlertHandle;
use super::machine::AlertMachine;
use super::summary::summarize_end;
use super::traffic::PeerStatusReport;
use crate::problems::{ClusterProblems, Now};

/// Interval at which a peer that does not lead requests the current values of active alerts.
const LEADER_ALERTS_INTERVAL: Duration = Duration::from_secs(5);
/// Interval at which an elector that is not the leader evaluates the conditions. A new leader may raise an alert later
/// by this time.
const TIMER_INTERVAL: Duration = Duration::from_secs(2);
/// The pause after an evaluation, and after a change of the catalog that follows it, is at least this multiple of the
/// time that they took. With many nodes, each of them costs CPU time, and an outage raises alerts one after the other.
const PAUSE_TIMES: u32 = 25;
/// The longest of these pauses.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Longest delay of a round with which it still counts as having begun at its planned time.
const TIMER_JITTER_MAX: Duration = Duration::from_millis(20);

pub(super) struct AlertRunner {
    context: PeerContext,
    handle: AlertHandle,
    /// The catalog whose alerts are in `committed`.
    applied: Arc<AppliedCatalog>,
    /// The alerts whose changes were recorded as events.
    committed: ManagedAlerts,
    /// The timers of the conditions. Every elector keeps them, so that a new leader does not begin to wait again.
    machine: AlertMachine,
    /// The time at which these alerts started to run.
    started_at: Instant,
    /// The last time at which the cluster had a leader.
    led_at: Instant,
    /// The time from which on an elector that is not the leader evaluates the conditions again.
    timers_at: Instant,
    leader_tasks: Option<LeaderTasks>,
    /// The time at which the leader is asked for its alerts again; `None` while a request is open.
    leader_alerts_at: Option<Instant>,
    /// Alerts that this peer raised itself while there is no leader.
    own: ManagedAlerts,
    tries: BTreeMap<DueNotification, RetryState>,
    /// The last peer that could not send a notification, by receiver. As long as there are notifications for the
    /// receiver, the next try begins with the next peer.
    failed_senders: BTreeMap<ReceiverName, PeerId>,
    on_their_way: BTreeSet<DueNotification>,
    /// Receivers that may know an active alert.
    contacted: BTreeSet<ContactedReceiver>,
    /// Notifications that were sent or given up, until the catalog records that.
    done: BTreeSet<DueNotification>,
    /// The time of the last evaluation. There is none while the catalog is changed after the previous one.
    evaluated_at: Instant,
    evaluate_at: Instant,
    is_evaluating: bool,
}

pub(super) enum AlertEvent {
    /// The conditions were evaluated.
    Evaluated(Box<Evaluated>),
    /// The changes of alerts were committed, or refused.
    Written(Result<(), CatalogWriteError>),
    /// The response of a peer to the leader's request for its report.
    Reported(PeerId, Option<PeerStatusReport>),
    /// The current alerts of the leader, and those that were in the catalog when they were requested. If the catalog
    /// has changed meanwhile, the response may describe the state before.
    FromLeader(Vec<Alert>, ManagedAlerts),
    /// The remedy of an alert is over: its name, and the revision in which it began.
    Remedied((String, u64)),
    Delivered(DueNotification, Result<(), DeliveryError>),
}

/// An evaluation of the conditions, with what it was based on.
pub(super) struct Evaluated {
    machine: AlertMachine,
    result: AlertEvaluation,
    body: Arc<CatalogBody>,
    term: Option<Term>,
}

type AlertStep = Step<AlertEvent>;

impl Part for AlertRunner {
    const NAME: &'static str = "alerts";
    type Setup = AlertHandle;
    type Event = AlertEvent;

    async fn start(context: PeerContext, handle: AlertHandle) -> Result<Self, String> {
        let applied = Arc::clone(&context.state.load().applied);
        let now = sys::now();
        let own = ManagedAlerts::clone(&handle.own.borrow());

        Ok(Self {
            context,
            handle,
            committed: committed_alerts(&applied),
            applied,
            machine: AlertMachine::default(),
            started_at: now,
            led_at: now,
            timers_at: now,
            leader_tasks: None,
            leader_alerts_at: Some(now),
            own,
            tries: BTreeMap::new(),
            failed_senders: BTreeMap::new(),
            on_their_way: BTreeSet::new(),
            contacted: BTreeSet::new(),
            done: BTreeSet::new(),
            evaluated_at: now,
            evaluate_at: now,
            is_evaluating: false,
        })
    }

    fn on_wake(&mut self, step: &mut AlertStep) {
        let term = step.state.election.leads();
        if self.term() != term {
            self.leader_tasks = term.map(|term| LeaderTasks::new(term, step.now));
        }
        if follow(&mut self.applied, &step.state.applied) {
            let alerts = committed_alerts(&self.applied);
            for event in events_between(&self.committed, &alerts, &self.context.own.id, sys::wall_now_ms()) {
                self.context.events.push(event);
            }
            self.committed = alerts;

            // After a slow write, the next evaluation is seconds away.
            if self.leader_tasks.is_some() && !step.state.lags() {
                self.send_due_notifications(step);
            }
        }
    }

    fn on_event(&mut self, event: AlertEvent, step: &mut AlertStep) {
        match (event, &mut self.leader_tasks) {
            (AlertEvent::Evaluated(evaluated), _) => {
                self.apply_evaluation(*evaluated, step);
                self.finish_round(step);
            }
            (AlertEvent::Delivered(due, result), _) => self.handle_send_result(due, result, step.now),
            (AlertEvent::FromLeader(alerts, committed), leader_tasks) => {
                self.leader_alerts_at = Some(step.now + LEADER_ALERTS_INTERVAL);
                if leader_tasks.is_none() {
                    self.handle.current.set(alerts, &committed);
                }
            }
            (AlertEvent::Written(written), Some(leader_tasks)) => {
                leader_tasks.is_writing = false;
                match written {
                    // Evaluate again early, so that the catalog soon records which notifications were sent.
                    Ok(()) => self.evaluate_at = self.pause_end(step.now),
                    // The next evaluation tries again.
                    Err(refused) => tracing::debug!(%refused, "Cannot save the state of alerts; trying again"),
                }
            }
            (AlertEvent::Reported(peer, report), Some(leader_tasks)) => {
                leader_tasks.add_report(&peer, report, step.now);
            }
            (AlertEvent::Remedied(alert), Some(leader_tasks)) => leader_tasks.mark_remedy_finished(alert),
            // These are results of a leader's tasks, which end with its term.
            (AlertEvent::Written(_) | AlertEvent::Reported(..) | AlertEvent::Remedied(_), None) => {}
        }
    }

    fn advance(&mut self, step: &mut AlertStep) -> Option<Instant> {
        if !self.is_evaluating && self.evaluate_at <= step.now {
            if self.leader_tasks.as_ref().is_none_or(|leader| !leader.is_writing) {
                self.evaluated_at = step.now;
            }

            // Otherwise a wait of whole seconds would often miss its round by a millisecond, and take a second longer.
            if step.now <= self.evaluate_at + TIMER_JITTER_MAX {
                step.now = self.evaluate_at;
            }

            self.update_no_leader_alert(&step.state, step.now);
            self.request_status_reports(step);
            self.request_leader_alerts(step);
            self.start_evaluation(step);
            if !self.is_evaluating {
                self.finish_round(step);
            }
        }
        (!self.is_evaluating).then_some(self.evaluate_at)
    }
}

/// Returns the pause after an evaluation and its change of the catalog, which took this time.
fn pause_after(took: Duration) -> Duration {
    took.saturating_mul(PAUSE_TIMES).min(PAUSE_MAX)
}

fn committed_alerts(applied: &AppliedCatalog) -> ManagedAlerts {
    applied
        .managed()
        .map(|managed| managed.alerts.clone())
        .unwrap_or_default()
}

impl AlertRunner {
    fn term(&self) -> Option<Term> {
        self.leader_tasks.as_ref().map(|leader| leader.term)
    }

    /// Returns the end of the pause that follows the last evaluation and its change of the catalog, if they end now.
    fn pause_end(&self, now: Instant) -> Instant {
        now + pause_after(now.saturating_duration_since(self.evaluated_at))
    }

    /// Sends the notifications that are due, and plans the next evaluation.
    fn finish_round(&mut self, step: &mut AlertStep) {
        self.send_due_notifications(step);
        let tick = sys::next_tick(self.evaluated_at, self.context.view.load().pass_interval());
        self.evaluate_at = self.pause_end(step.now).max(tick);
    }

    /// Requests the current values of active alerts if another peer leads, because only the leader knows the traffic of
    /// all peers.
    fn request_leader_alerts(&mut self, step: &mut AlertStep) {
        let is_any_active = self.committed.values().any(|alert| alert.cleared_ms.is_none());
        let is_due = self.leader_alerts_at.is_some_and(|due_at| due_at <= step.now);
        if is_any_active
            && is_due
            && let Some(leader) = step.state.leader()
            && *leader != self.context.own.id
        {
            self.leader_alerts_at = None;
            let report = self.handle.request_report(leader);
            let committed = self.committed.clone();
            // Without a response, this peer shows the alerts as they are in the catalog.
            step.spawn(async { AlertEvent::FromLeader(report.await.unwrap_or_default().alerts, committed) });
        }
    }

    /// Returns whether this peer has to evaluate the conditions now. With many nodes that costs CPU time, so it is done
    /// only as often as needed: a follower schedules its next evaluation here, and a peer that cannot become the leader
    /// discards its timers.
    fn advance_evaluation_schedule(&mut self, status: &ElectionStatus, now: Instant) -> bool {
        let own = &self.context.own.id;
        if let Some(leader_tasks) = &self.leader_tasks {
            return !leader_tasks.is_writing;
        }
        if status.is_leaderless(own, now) {
            return true;
        }
        if status.electors.as_ref().is_some_and(|electors| !electors.contains(own)) {
            // This peer cannot become the leader.
            self.machine = AlertMachine::default();
            return false;
        }
        let is_due = self.timers_at <= now;
        if is_due {
            self.timers_at = now + TIMER_INTERVAL;
        }
        is_due
    }

    /// Starts to evaluate the conditions in the background, if that is due and the data of this peer is up to date. The
    /// task takes the timers in `self.machine`, and returns them with its result in `AlertEvent::Evaluated`.
    fn start_evaluation(&mut self, step: &mut AlertStep) {
        let state = Arc::clone(&step.state);
        let now = step.now;
        let is_due = self.advance_evaluation_schedule(&state.election, now);
        if !is_due {
            return;
        }

        let lost = state.lost_peers(now);
        let view = self.context.view.load();

        // A peer that is cut off from the others sees the nodes differently, so it discards its timers.
        let is_cut_off = state
            .election
            .is_cut_off(&self.context.own.id, |peer| !lost.contains(peer), now);
        if is_cut_off {
            self.machine = AlertMachine::default();
        }

        let CatalogSource::Committed { body, .. } = &state.applied.source else {
            return;
        };
        // A leader that lags would raise the same alerts again.
        if state.lags() {
            return;
        }

        // Wait for the first checks of the nodes, but only for a while: some nodes can never be checked.
        if !view.is_settled(self.time_waited_for_checks(now)) {
            return;
        }

        let cluster_report = self
            .leader_tasks
            .as_mut()
            .map(|leader| leader.traffic.cluster_report(now));
        let mut machine = std::mem::take(&mut self.machine);
        let body = Arc::clone(body);
        let term = self.term();
        let own_problems = self.handle.found_problems.load_full();

        let is_small = view.is_small();
        let evaluation = move || {
            let inputs = AlertInputs {
                view: &view,
                catalog: &state.applied.catalog,
                managed: &body.managed,
                cluster_report: cluster_report.as_ref(),
                speed_of: &|node| state.speed_of(node).map(|(_, speed)| speed),
                lost: &lost,
                problems: &ClusterProblems::new(own_problems.to_vec(), &state),
                now: Now {
                    at: now,
                    ms: sys::wall_now_ms(),
                },
            };
            let result = evaluate(&mut machine, &inputs);
            // A peer that is cut off also discards the timers that this evaluation has started.
            let machine = if is_cut_off { AlertMachine::default() } else { machine };
            AlertEvent::Evaluated(Box::new(Evaluated {
                machine,
                result,
                body,
                term,
            }))
        };

        self.is_evaluating = true;
        if is_small {
            step.spawn(async move { evaluation() });
        } else {
            step.compute(evaluation);
        }
    }

    /// Returns the time since this peer became the leader, or since its start if it does not lead.
    fn time_waited_for_checks(&self, now: Instant) -> Duration {
        let since = match &self.leader_tasks {
            Some(leader) => leader.since,
            None => self.started_at,
        };
        now.saturating_duration_since(since)
    }

    fn apply_evaluation(&mut self, evaluated: Evaluated, step: &mut AlertStep) {
        let Evaluated {
            machine,
            result,
            body,
            term,
        } = evaluated;
        self.machine = machine;
        self.is_evaluating = false;

        let alerts = &body.managed.alerts;
        // The other peers get the current values of alerts from the leader.
        if term.is_some() || step.state.election.is_leaderless(&self.context.own.id, step.now) {
            self.handle.current.set(result.measured, alerts);
        }
        if term == self.term() {
            self.commit_changes_and_start_remedies(result.changes, alerts, step);
        }
    }
}

/// Returns the event for the end of an alert. Its summary begins with "resolved", because programs may show the summary
/// alone.
fn resolved_event(alert: &Alert) -> EventKind {
    EventKind::AlertCleared(Alert {
        summary: format!("resolved: {}", summarize_end(alert)),
        ..alert.clone()
    })
}

/// Returns the events for the changes of alerts between two catalogs. Their ids are the same on every peer.
fn events_between(before: &ManagedAlerts, after: &ManagedAlerts, own_id: &PeerId, now_ms: u64) -> Vec<Event> {
    let event = |name: &str, alert: &ManagedAlert, id_suffix: &str, at_ms, happened| Event {
        id: format!("alert-{}-{name}-{id_suffix}", alert.begun),
        at_ms,
        peer: own_id.clone(),
        happened,
    };

    let mut events = Vec::new();
    for (name, alert) in after {
        // An alert that is raised again keeps its name. `begun` tells the occurrences apart.
        let previous = before.get(name).filter(|previous| previous.begun == alert.begun);
        if previous.is_none() {
            let raised = EventKind::AlertRaised(alert.alert.clone());
            events.push(event(name, alert, "raised", alert.at_ms, raised));
        }
        if let Some(cleared_ms) = alert.cleared_ms
            && previous.is_none_or(|previous| previous.cleared_ms.is_none())
        {
            events.push(event(name, alert, "cleared", cleared_ms, resolved_event(&alert.alert)));
        }
    }

    // An alert without notifications disappears from the catalog as soon as it ends.
    for (name, alert) in before.iter().filter(|(_, alert)| alert.cleared_ms.is_none()) {
        if after.get(name).is_none_or(|current| current.begun != alert.begun) {
            events.push(event(name, alert, "cleared", now_ms, resolved_event(&alert.alert)));
        }
    }
    events
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alerts_of_a_large_catalog_are_committed_less_often() {
        for (took_ms, pause_ms) in [(0, 0), (8, 200), (100, 2_500), (2_000, 5_000)] {
            assert_eq!(
                pause_after(Duration::from_millis(took_ms)),
                Duration::from_millis(pause_ms),
                "{took_ms} ms"
            );
        }
    }
}
