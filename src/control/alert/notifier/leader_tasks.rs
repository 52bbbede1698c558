//! The tasks of the leader: it collects the traffic of all peers, commits alerts and runs remedies.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_cluster::catalog::{AlertChange, CatalogChange, ManagedAlerts, ManagedState, Plan};
use evenkeel_core::model::{Alert, PeerId, PlanKind, RegionName, Remedy, Term};
use evenkeel_core::view::View;
use tokio::time::sleep;

use super::super::traffic::{PeerStatusReport, TrafficWindow};
use super::delivery::record_notifications;
use super::{AlertEvent, AlertRunner, AlertStep};
use crate::failover::{FailoverHandle, ManualOperation, OperationAction, OperationResponse};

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
    /// Remedies by the name of their alert and the revision in which it began. They are removed once the catalog no
    /// longer requests them.
    remedies: BTreeMap<(String, u64), RemedyState>,
}

#[derive(Clone, Copy, Eq, PartialEq)]
enum RemedyState {
    Running,
    Finished,
}

impl LeaderTasks {
    pub(super) fn new(term: Term, now: Instant) -> Self {
        Self {
            term,
            since: now,
            traffic: TrafficWindow::default(),
            awaited_reports: 0,
            next_reports_at: now,
            is_writing: false,
            remedies: BTreeMap::new(),
        }
    }

    /// Records the response of a peer to the request for its report.
    pub(super) fn add_report(&mut self, peer: &PeerId, report: Option<PeerStatusReport>, now: Instant) {
        self.awaited_reports -= 1;
        if let Some(report) = report {
            self.traffic.add_report(peer, report, now);
        }
    }

    /// Starts the remedies that the alerts request, unless they were started before.
    fn start_new_remedies(&mut self, alerts: &ManagedAlerts, failover: &FailoverHandle, step: &mut AlertStep) {
        for (name, managed) in alerts {
            let Some(remedy) = managed.remedy else { continue };
            let key = (name.clone(), managed.begun);
            if self.remedies.contains_key(&key) {
                continue;
            }

            self.remedies.insert(key.clone(), RemedyState::Running);
            let running = start_remedy(failover.clone(), remedy, managed.alert.clone());
            step.spawn_as_leader(async move {
                let (name, _) = &key;
                match running.await {
                    Ok(done) => tracing::info!(alert = name, done, "Ran the remedy of an alert"),
                    Err(why) => tracing::warn!(alert = name, why, "Cannot run the remedy of an alert"),
                }
                AlertEvent::Remedied(key)
            });
        }
    }

    pub(super) fn mark_remedy_finished(&mut self, alert: (String, u64)) {
        self.remedies.insert(alert, RemedyState::Finished);
    }

    /// Returns the changes of the catalog that record the finished remedies.
    fn changes_for_finished_remedies(&self) -> impl Iterator<Item = AlertChange> {
        let finished = self
            .remedies
            .iter()
            .filter(|(_, state)| **state == RemedyState::Finished);
        finished.map(|((name, begun), _)| AlertChange::Remedied {
            name: name.clone(),
            begun: *begun,
        })
    }

    /// Forgets the remedies that the alerts no longer request.
    fn forget_obsolete_remedies(&mut self, alerts: &ManagedAlerts) {
        self.remedies.retain(|(name, begun), _| {
            alerts
                .get(name)
                .is_some_and(|alert| alert.begun == *begun && alert.remedy.is_some())
        });
    }
}

impl AlertRunner {
    /// Requests the status reports of all peers.
    pub(super) fn request_status_reports(&mut self, step: &mut AlertStep) {
        let members = Arc::clone(&step.state.members);
        let now = step.now;
        let Some(leader) = &mut self.leader_tasks else { return };
        if now < leader.next_reports_at {
            return;
        }

        leader.next_reports_at = now + REPORT_INTERVAL;
        leader
            .traffic
            .add_report(&self.context.own.id, self.handle.status_report(), now);
        leader.traffic.retain_members(|peer| members.contains(peer));

        let is_previous_round_open = leader.awaited_reports > 0;
        if is_previous_round_open {
            return;
        }
        for member in members.others() {
            let peer = member.id.clone();
            let report = self.handle.request_report(&member.id);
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
        let Some(leader_tasks) = &mut self.leader_tasks else {
            return;
        };

        // Notifications that were sent come first, because the end of a silenced alert is sent only to receivers that
        // were notified of its begin.
        let mut to_commit = record_notifications(&self.done, &self.contacted, &changes, alerts);
        to_commit.extend(changes);

        leader_tasks.forget_obsolete_remedies(alerts);
        to_commit.extend(leader_tasks.changes_for_finished_remedies());
        leader_tasks.start_new_remedies(alerts, &self.handle.failover, step);

        if !to_commit.is_empty() {
            let catalog = self.handle.failover.catalog().clone();
            let term = leader_tasks.term;
            leader_tasks.is_writing = true;
            step.spawn_as_leader(async move {
                let result = catalog.write_as_leader(CatalogChange::Alert(to_commit), term).await;
                AlertEvent::Written(result.map(drop))
            });
        }
    }
}

/// Interval at which a remedy is requested again while another plan is in progress in its region.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Starts the remedy for an alert like a request by an operator, with the same safety checks. Returns a description of
/// the plan, or the reason why there is none.
async fn start_remedy(failover: FailoverHandle, remedy: Remedy, alert: Alert) -> Result<String, String> {
    let catalog = failover.catalog();
    let subject = &alert.subject;
    let pool = subject.pool.as_ref().ok_or("the alert belongs to no pool")?;

    let action = match remedy {
        // The alert itself switches the strategy.
        Remedy::SwitchStrategy => return Ok("another strategy".to_owned()),
        Remedy::Scale => {
            let region = subject
                .region
                .clone()
                .or_else(|| busiest_region(&catalog.context().view.load(), pool.as_str()));
            OperationAction::Scale {
                pool: pool.clone(),
                region: region.ok_or("the pool of the alert has no node")?,
                up: true,
            }
        }
        Remedy::Failover => {
            let node = alert
                .of
                .first()
                .and_then(|node| node.parse().ok())
                .ok_or("the alert names no node")?;
            OperationAction::Move {
                node,
                to: None,
                mode: None,
                ignores_limits: false,
            }
        }
    };

    let by = format!("alert {subject}");
    let evidence = Some(format!("{by}: {}", alert.summary));
    let operation = ManualOperation {
        what: action,
        by,
        evidence,
    };

    operate_with_retries(&failover, &operation, &alert).await
}

/// Requests the operation, and retries for as long as the region is busy and the alert still needs the operation.
/// Returns a description of the plan, or the reason for the last refusal.
async fn operate_with_retries(
    failover: &FailoverHandle,
    operation: &ManualOperation,
    alert: &Alert,
) -> Result<String, String> {
    loop {
        let refused = match failover.operate(operation.clone()).await {
            OperationResponse::Planned { plan_id, node, .. } => return Ok(format!("plan {plan_id} of node {node}")),
            OperationResponse::Resolved { plan_id } => return Ok(format!("plan {plan_id}")),
            OperationResponse::Refused(refused) => refused,
        };

        let should_retry = refused.is_region_busy()
            && failover
                .catalog()
                .applied()
                .managed()
                .is_some_and(|managed| is_still_needed(&operation.what, alert, managed));
        if !should_retry {
            return Err(refused.to_string());
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Returns whether a remedy has to wait for the plan in its region: the alert is active, and the plan does something
/// else. For example, it starts a node of another pool.
fn is_still_needed(action: &OperationAction, alert: &Alert, managed: &ManagedState) -> bool {
    let active = managed
        .alerts
        .get(&alert.subject.to_string())
        .filter(|alert| alert.cleared_ms.is_none());
    let is_same = |plan: &Plan| match action {
        OperationAction::Scale { pool, region, .. } => {
            (plan.kind, &plan.pool, &plan.region) == (PlanKind::Start, pool, region)
        }
        OperationAction::Move { node, .. } => plan.node == *node,
        OperationAction::Wake { .. } | OperationAction::Forget { .. } | OperationAction::Resolve { .. } => false,
    };
    active.is_some() && !managed.plans.values().any(is_same)
}

/// Returns the region of the pool's node with the most active requests.
fn busiest_region(view: &View, pool: &str) -> Option<RegionName> {
    let pool = view.pool(&pool.parse().ok()?)?;
    let busiest = pool.nodes.iter().max_by_key(|node| node.live.in_flight_everywhere())?;
    Some(view.region_of(busiest.settings()).clone())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_remedy_waits_for_plans_of_other_pools_while_its_alert_is_active() {
        let is_needed = |remedy: &OperationAction, plan: (&str, &str, &str), cleared_ms: Option<u64>| {
            let alert = json!({ "condition": "connections", "pool": "aar", "region": "dk", "level": "warning",
                "of": ["aar-1"], "count": 1, "summary": "120 connections" });
            let (kind, node, pool) = plan;
            let plan =
                json!({ "plan": kind, "node": node, "pool": pool, "region": "dk", "step": "act", "trigger": "" });
            let managed_alert = json!({ "alert": alert, "begun": 1, "at_ms": 1, "cleared_ms": cleared_ms });
            let managed = json!({ "intents": { "i7": plan }, "alerts": { "connections:aar:dk": managed_alert } });
            let alert: Alert = serde_json::from_value(alert).unwrap();
            is_still_needed(remedy, &alert, &serde_json::from_value(managed).unwrap())
        };
        let scale = OperationAction::Scale {
            pool: "aar".parse().unwrap(),
            region: "dk".parse().unwrap(),
            up: true,
        };
        assert!(is_needed(&scale, ("start", "cph-i7", "cph"), None));
        assert!(is_needed(&scale, ("move", "aar-1", "aar"), None));
        assert!(
            !is_needed(&scale, ("start", "aar-i7", "aar"), None),
            "the plan starts the node that the alert needs"
        );
        assert!(
            !is_needed(&scale, ("start", "cph-i7", "cph"), Some(9)),
            "the alert has ended"
        );
        let node = "aar-1".parse().unwrap();
        let failover = OperationAction::Move {
            node,
            to: None,
            mode: None,
            ignores_limits: false,
        };
        assert!(is_needed(&failover, ("move", "aar-2", "aar"), None));
        assert!(!is_needed(&failover, ("move", "aar-1", "aar"), None));
    }
}
