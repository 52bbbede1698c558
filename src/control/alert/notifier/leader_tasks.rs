//! The tasks of the leader: it collects the traffic of all peers, commits alerts and runs remedies.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_cluster::catalog::{AlertChange, CatalogChange, ManagedAlerts};
use evenkeel_core::model::{PeerId, Term};

use super::super::remedies::start_remedy;
use super::super::traffic::{PeerStatusReport, TrafficWindow};
use super::delivery::record_notifications;
use super::{AlertEvent, AlertRunner, AlertStep};

/// The interval at which the leader requests the status reports of all peers.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// The state of the notifier while its peer leads.
pub(super) struct LeaderTasks {
    pub(super) term: Term,
    pub(super) since: Instant,
    pub(super) traffic: TrafficWindow,
    /// Number of peers whose report is requested and has not arrived.
    awaited_reports: usize,
    next_reports_at: Instant,
    /// True while changes of alerts are being committed.
    pub(super) is_writing: bool,
    /// Remedies by alert: false while in progress, true when done. They are removed once the catalog no longer requests
    /// them.
    pub(super) remedied: BTreeMap<(String, u64), bool>,
}

impl LeaderTasks {
    pub(super) fn new(term: Term, now: Instant) -> Self {
        let (traffic, remedied) = Default::default();
        Self { term, since: now, traffic, awaited_reports: 0, next_reports_at: now, is_writing: false, remedied }
    }

    /// Records the response of a peer to the request for its report.
    pub(super) fn add_report(&mut self, peer: &PeerId, report: Option<PeerStatusReport>, now: Instant) {
        self.awaited_reports -= 1;
        report.into_iter().for_each(|report| self.traffic.add_report(peer, report, now));
    }
}

impl AlertRunner {
    /// Requests the status reports of all peers.
    pub(super) fn request_status_reports(&mut self, step: &mut AlertStep) {
        let (members, now) = (Arc::clone(&step.state.members), step.now);
        let Some(leader) = self.leader_tasks.as_mut().filter(|leader| leader.next_reports_at <= now) else { return };
        leader.next_reports_at = now + REPORT_INTERVAL;
        leader.traffic.add_report(&self.context.own.id, self.handle.status_report(), now);
        leader.traffic.retain_members(|peer| members.contains(peer));
        if leader.awaited_reports > 0 {
            return;
        }
        for member in members.others() {
            let (peer, report) = (member.id.clone(), self.handle.request_report(&member.id));
            leader.awaited_reports += 1;
            step.spawn_as_leader(async { AlertEvent::Reported(peer, report.await) });
        }
    }

    /// Commits changes of alerts and the notifications that were sent, and starts remedies, if this peer leads.
    pub(super) fn commit_changes_and_start_remedies(
        &mut self,
        changes: Vec<AlertChange>,
        alerts: &ManagedAlerts,
        step: &mut AlertStep,
    ) {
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
            let doing = start_remedy(self.handle.failover.clone(), remedy, managed.alert.clone());
            step.spawn_as_leader(async move {
                match doing.await {
                    Ok(done) => tracing::info!(alert = key.0, done, "Ran the remedy of an alert"),
                    Err(why) => tracing::warn!(alert = key.0, why, "Cannot run the remedy of an alert"),
                }
                AlertEvent::Remedied(key)
            });
        }
        if !alerting.is_empty() {
            let (catalog, term) = (self.handle.failover.catalog().clone(), leader_tasks.term);
            leader_tasks.is_writing = true;
            step.spawn_as_leader(async move {
                AlertEvent::Written(catalog.write_as_leader(CatalogChange::Alert(alerting), term).await.map(drop))
            });
        }
    }
}
