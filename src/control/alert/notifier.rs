//! Runs the alerts of a peer. The leader evaluates the conditions, commits the alerts and sends notifications. The
//! other electors evaluate the conditions too, to keep the timers. Every peer records changes of the alerts in the
//! catalog as events.

mod delivery;
mod leader_alerts;
mod leader_tasks;
mod no_leader;
mod senders;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::sleep_until;

use super::changes::{AlertEvaluation, evaluate};
use super::conditions::AlertInputs;
use super::events::events_between;
use super::handle::AlertHandle;
use super::machine::AlertMachine;
use crate::catalog::{AlertChange, AppliedCatalog, CatalogChange, CatalogSource, ManagedAlerts};
use crate::election::ElectionStatus;
use crate::gossip::{PeerRow, lost_peers};
use crate::link::Link;
use crate::model::{Alert, Node, NodeSpeed, PeerId, Remedy};
use crate::sys;
use crate::telemetry::events::EventLog;
use delivery::{ContactedReceiver, Deliveries, DueNotification, RetryState, record_notifications};
use leader_alerts::LeaderAlerts;
use leader_tasks::LeaderTasks;

/// The same at an elector that is not the leader. A new leader may raise an alert later by this time.
const TIMER_INTERVAL: Duration = Duration::from_secs(2);
/// The pause after an evaluation, and after a change of the catalog that follows it, is at least this multiple of the
/// time that they took. With many nodes, each of them costs CPU time, and an outage raises alerts one after the other.
const PAUSE_TIMES: u32 = 25;
/// The longest of these pauses.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// A function that returns the result of the newest speed test of a node.
pub type SpeedLookup = dyn Fn(&Node) -> Option<NodeSpeed> + Send + Sync;

/// A remedy in progress. Its result is the outcome in words, or the reason why nothing could be done.
pub type RemedyFuture = Pin<Box<dyn Future<Output = Result<String, String>> + Send>>;

/// The inputs of [`run_alerts`], the same at every start.
#[derive(Clone)]
pub struct Arguments {
    /// The id of this peer.
    pub own: PeerId,
    /// Access to the peer's alerts, catalog and receivers.
    pub handle: AlertHandle,
    /// Connections to the other peers; `None` in a cluster of one.
    pub link: Option<Arc<dyn Link>>,
    /// The other peers and their states.
    pub peers: Option<watch::Receiver<Arc<Vec<PeerRow>>>>,
    /// Returns the result of the newest speed test of a node.
    pub speed_of: Arc<SpeedLookup>,
    /// Starts a remedy for an alert.
    pub remedy: Arc<dyn Fn(Remedy, Alert) -> RemedyFuture + Send + Sync>,
    /// The events of this peer.
    pub events: EventLog,
    /// The alerts that this peer raised itself while there is no leader, for the API.
    pub shown: watch::Sender<Arc<ManagedAlerts>>,
}

struct AlertRunner {
    arguments: Arguments,
    status: watch::Receiver<Arc<ElectionStatus>>,
    applied: watch::Receiver<Arc<AppliedCatalog>>,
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
    leader_alerts: LeaderAlerts,
    /// Alerts that this peer raised itself while there is no leader.
    own: ManagedAlerts,
    tries: BTreeMap<DueNotification, RetryState>,
    deliveries: Deliveries,
    on_their_way: BTreeSet<DueNotification>,
    /// Receivers that may know an active alert.
    contacted: BTreeSet<ContactedReceiver>,
    /// Notifications that were sent or given up, until the catalog records that.
    done: BTreeSet<DueNotification>,
    /// The time of the last evaluation. There is none while the catalog is changed after the previous one.
    evaluated_at: Instant,
    evaluate_at: Instant,
}

/// Runs the alerts for as long as the peer runs.
pub async fn run_alerts(arguments: Arguments) {
    let (status, applied) = (arguments.handle.catalog.watch_election_status(), arguments.handle.catalog.follow());
    let committed = committed_alerts(&applied.borrow());
    let own = ManagedAlerts::clone(&arguments.shown.borrow());
    let mut runner = AlertRunner {
        own,
        arguments,
        status,
        applied,
        committed,
        machine: AlertMachine::default(),
        started_at: sys::now(),
        led_at: sys::now(),
        timers_at: sys::now(),
        leader_tasks: None,
        leader_alerts: LeaderAlerts::default(),
        tries: BTreeMap::new(),
        deliveries: Deliveries::default(),
        on_their_way: BTreeSet::new(),
        contacted: BTreeSet::new(),
        done: BTreeSet::new(),
        evaluated_at: sys::now(),
        evaluate_at: sys::now(),
    };
    loop {
        runner.update_leader_tasks();
        if runner.evaluate_at <= sys::now() {
            if runner.leader_tasks.as_ref().is_none_or(|leader_tasks| leader_tasks.writing.is_empty()) {
                runner.evaluated_at = sys::now();
            }
            runner.update_no_leader_alert();
            runner.request_status_reports();
            runner.request_leader_alerts();
            runner.evaluate_alerts().await;
            runner.send_due_notifications();
            let interval = runner.arguments.handle.view.load().pass_interval();
            runner.evaluate_at = runner.pause_end().max(runner.evaluated_at + interval);
        }
        if !runner.handle_next_event().await {
            // The peer is shutting down.
            std::future::pending::<()>().await;
        }
    }
}

/// Returns the pause after an evaluation and its change of the catalog, which took this time.
fn pause_after(took: Duration) -> Duration {
    took.saturating_mul(PAUSE_TIMES).min(PAUSE_MAX)
}

fn committed_alerts(applied: &AppliedCatalog) -> ManagedAlerts {
    match &applied.source {
        CatalogSource::File { .. } => ManagedAlerts::new(),
        CatalogSource::Committed { body, .. } => body.managed.alerts.clone(),
    }
}

impl AlertRunner {
    /// Waits for the next event and handles it. Returns false if the peer is shutting down.
    async fn handle_next_event(&mut self) -> bool {
        let (mut no_reports, mut no_writes, mut no_remedies) = (JoinSet::new(), JoinSet::new(), JoinSet::new());
        let (report_requests, writing, remedying) = match &mut self.leader_tasks {
            Some(leader_tasks) => {
                (&mut leader_tasks.report_requests, &mut leader_tasks.writing, &mut leader_tasks.remedying)
            }
            None => (&mut no_reports, &mut no_writes, &mut no_remedies),
        };
        tokio::select! {
            changed = self.status.changed() => return changed.is_ok(),
            changed = self.applied.changed() => {
                self.record_alert_events();
                return changed.is_ok();
            }
            Some(Ok((peer, report))) = report_requests.join_next(), if !report_requests.is_empty() => {
                if let (Some(leader_tasks), Some(report)) = (&mut self.leader_tasks, report) {
                    leader_tasks.traffic.add_report(&peer, report, sys::now());
                }
            }
            Some(Ok((alerts, committed))) = self.leader_alerts.request.join_next(),
                if !self.leader_alerts.request.is_empty() =>
            {
                self.arguments.handle.current.set(alerts, &committed);
            }
            Some(written) = writing.join_next(), if !writing.is_empty() => match written {
                // Commits soon that the notifications were sent, not at the next regular evaluation.
                Ok(Ok(())) => self.evaluate_at = self.pause_end(),
                // The next evaluation tries again.
                Ok(Err(refused)) => tracing::debug!(%refused, "Cannot save the state of alerts; trying again"),
                Err(_) => {}
            },
            Some(Ok(done)) = remedying.join_next(), if !remedying.is_empty() => {
                if let Some(leader_tasks) = &mut self.leader_tasks {
                    leader_tasks.remedied.insert(done, true);
                }
            }
            Some(Ok((due, result))) = self.deliveries.tasks.join_next(),
                if !self.deliveries.tasks.is_empty() =>
            {
                self.handle_send_result(due, result);
            }
            () = sleep_until(self.evaluate_at.into()) => {}
        }
        true
    }

    /// Returns the end of the pause that follows the last evaluation and its change of the catalog, if they end now.
    fn pause_end(&self) -> Instant {
        let now = sys::now();
        now + pause_after(now.saturating_duration_since(self.evaluated_at))
    }

    /// Records the changes of alerts in a new catalog as events.
    fn record_alert_events(&mut self) {
        let alerts = committed_alerts(&self.applied.borrow_and_update());
        if alerts != self.committed {
            for event in events_between(&self.committed, &alerts, &self.arguments.own, sys::wall_now_ms()) {
                self.arguments.events.push(event);
            }
            self.committed = alerts;
        }
    }

    /// Returns the peers that are unreachable and did not shut down cleanly.
    fn lost_peers(&self) -> BTreeSet<PeerId> {
        let rows = self.arguments.peers.as_ref().map(|peers| Arc::clone(&peers.borrow())).unwrap_or_default();
        lost_peers(&rows, self.status.borrow().electors.as_ref(), &self.arguments.own, sys::now())
    }

    /// Returns whether this peer has to evaluate the conditions now. With many nodes that costs CPU time, so it is done
    /// only as often as needed.
    fn must_evaluate(&mut self, status: &ElectionStatus, now: Instant) -> bool {
        let own = &self.arguments.own;
        if let Some(leader_tasks) = &self.leader_tasks {
            return leader_tasks.writing.is_empty();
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

    /// Evaluates the conditions, and measures active alerts. A leader commits the resulting changes of alerts.
    async fn evaluate_alerts(&mut self) {
        let now = sys::now();
        let status = Arc::clone(&self.status.borrow());
        if !self.must_evaluate(&status, now) {
            return;
        }
        let lost = self.lost_peers();
        let view = self.arguments.handle.view.load();
        // A peer that is cut off from the others sees the nodes differently, so its timers do not count later.
        let is_cut_off = status.is_cut_off(&self.arguments.own, |peer| !lost.contains(peer), now);
        if is_cut_off {
            self.machine = AlertMachine::default();
        }
        let applied = Arc::clone(&self.applied.borrow());
        let CatalogSource::Committed { body, revision, .. } = &applied.source else { return };
        // A leader whose applied catalog is older than the committed one would raise the same alerts again.
        let lags = self.status.borrow().committed.is_some_and(|committed| committed > *revision);
        // Some nodes can never be checked. After a while, the timers run all the same.
        let since = self.leader_tasks.as_ref().map_or(self.started_at, |leader_tasks| leader_tasks.since);
        if lags || !view.is_settled(now.saturating_duration_since(since)) {
            return;
        }
        let cluster_report = self.leader_tasks.as_mut().map(|leader_tasks| leader_tasks.traffic.cluster_report(now));
        let speed_of = Arc::clone(&self.arguments.speed_of);
        let (catalog, committed) = (Arc::clone(&applied.catalog), Arc::clone(body));
        let mut machine = std::mem::take(&mut self.machine);
        // This runs on a blocking thread: there may be many nodes, and the `cluster` thread keeps time.
        let evaluation = spawn_blocking(move || {
            let inputs = AlertInputs {
                view: &view,
                catalog: &catalog,
                managed: &committed.managed,
                cluster_report: cluster_report.as_ref(),
                speed_of: &*speed_of,
                lost: &lost,
                now,
                now_ms: sys::wall_now_ms(),
            };
            let evaluation = evaluate(&mut machine, &inputs);
            (machine, evaluation)
        });
        let Ok((machine, AlertEvaluation { changes, measured })) = evaluation.await else { return };
        if !is_cut_off {
            self.machine = machine;
        }
        let alerts = &body.managed.alerts;
        // The other peers get the current values of alerts from the leader.
        if self.leader_tasks.is_some() || status.is_leaderless(&self.arguments.own, now) {
            self.arguments.handle.current.set(measured, alerts);
        }
        self.commit_changes_and_start_remedies(changes, alerts);
    }

    /// Commits changes of alerts and the notifications that were sent, and starts remedies, if this peer leads.
    fn commit_changes_and_start_remedies(&mut self, changes: Vec<AlertChange>, alerts: &ManagedAlerts) {
        let Some(leader_tasks) = &mut self.leader_tasks else { return };
        // Notifications that were sent come first, because the end of a silenced alert is sent only to receivers that
        // were notified of its begin.
        let mut alerting = record_notifications(&self.done, &self.contacted, &changes, alerts);
        alerting.extend(changes);
        leader_tasks.remedied.retain(|(name, begun), _| {
            alerts.get(name).is_some_and(|alert| alert.begun == *begun && alert.remedy.is_some())
        });
        let over = leader_tasks.remedied.iter().filter(|(_, is_over)| **is_over);
        alerting.extend(over.map(|((name, begun), _)| AlertChange::Remedied { name: name.clone(), begun: *begun }));
        for (name, managed) in alerts {
            let key = (name.clone(), managed.begun);
            let Some(remedy) = managed.remedy.filter(|_| !leader_tasks.remedied.contains_key(&key)) else { continue };
            leader_tasks.remedied.insert(key.clone(), false);
            let doing = (self.arguments.remedy)(remedy, managed.alert.clone());
            leader_tasks.remedying.spawn(async move {
                match doing.await {
                    Ok(done) => tracing::info!(alert = key.0, done, "Ran the remedy of an alert"),
                    Err(why) => tracing::warn!(alert = key.0, why, "Cannot run the remedy of an alert"),
                }
                key
            });
        }
        if !alerting.is_empty() {
            let (catalog, term) = (self.arguments.handle.catalog.clone(), leader_tasks.term);
            leader_tasks
                .writing
                .spawn(async move { catalog.write_as_leader(CatalogChange::Alert(alerting), term).await.map(drop) });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alerts_of_a_large_catalog_are_committed_less_often() {
        for (took_ms, pause_ms) in [(0, 0), (8, 200), (100, 2_500), (2_000, 5_000)] {
            assert_eq!(pause_after(Duration::from_millis(took_ms)), Duration::from_millis(pause_ms), "{took_ms} ms");
        }
    }
}
