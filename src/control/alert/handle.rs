//! Access to a peer's alerts, for its other parts and for other peers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use evenkeel_cluster::catalog::{ManagedAlert, ManagedAlerts, ManagedSilence};
use evenkeel_cluster::context::PeerContext;
use evenkeel_cluster::link::PeerCall;
use evenkeel_cluster::wire::Query;
use evenkeel_core::model::{Alert, AlertLevel, PeerId, PoolName, ReceiverName};
use evenkeel_core::sys;
use evenkeel_core::tls::CertificateList;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::current::{CurrentAlerts, RECOVERING};
use super::notification::Notice;
use super::receiver::Notifier;
use super::reply::ReceiverReply;
use super::traffic::PeerStatusReport;
use crate::failover::FailoverHandle;
use crate::history::{self, History};
use crate::problems::{Problem, ProblemCode, RaisedAlert, Severity};

/// The timeout of a request for the report of another peer.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// Access to a peer's alerts.
#[derive(Clone)]
pub struct AlertHandle {
    /// Runs the remedies of alerts.
    pub failover: FailoverHandle,
    /// Alerts that this peer raised itself, because there is no leader.
    pub own: watch::Sender<Arc<ManagedAlerts>>,
    /// The current values of the alerts in the catalog.
    pub current: Arc<CurrentAlerts>,
    /// The problems that this peer has found in its last search.
    pub found_problems: Arc<ArcSwap<Vec<Problem>>>,
    /// The notification receivers in this peer's file.
    pub notifier: Notifier,
    /// The history of this peer, whose failure is an alert.
    pub history: History,
    /// Returns the PostgreSQL pools whose primary has a listener on this peer.
    pub writer_pools: Arc<dyn Fn() -> BTreeSet<PoolName> + Send + Sync>,
    /// The certificates that this peer uses.
    pub certificates: CertificateList,
    /// Describes the certificates of the catalog that are late, and the sources of nodes that fail.
    pub problems: Arc<dyn Fn() -> Vec<Problem> + Send + Sync>,
}

impl std::fmt::Debug for AlertHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AlertHandle")
            .field("own", &self.own)
            .field("notifier", &self.notifier)
            .finish_non_exhaustive()
    }
}

/// An active alert, with the silence that applies to it.
#[derive(Clone, Debug, PartialEq)]
pub struct ActiveAlert {
    /// Its name, which is made of its subject.
    pub name: String,
    /// The alert with its current values.
    pub alert: ManagedAlert,
    /// The silence that suppresses its notifications, with the id of the silence.
    pub silence: Option<(String, ManagedSilence)>,
}

impl ActiveAlert {
    /// Notes this alert in the problems that it reports. Returns false if there are none.
    pub fn mark_reported(&self, problems: &mut [Problem]) -> bool {
        let mut has_marked = false;
        for problem in problems {
            if problem.is_reported_by(&self.alert.alert.subject) {
                problem.alert = Some(self.to_raised());
                has_marked = true;
            }
        }
        has_marked
    }

    /// Returns the alert as a problem that this peer has seen since the alert was raised, or since its own start at
    /// `started_ms`. Returns `None` if the condition is over, and the alert ends soon.
    pub fn to_problem(&self, started_ms: u64) -> Option<Problem> {
        let Alert {
            subject,
            level,
            of,
            summary,
            ..
        } = &self.alert.alert;
        if summary.starts_with(RECOVERING) {
            return None;
        }

        let severity = match level {
            _ if self.silence.is_some() => Severity::Notice,
            AlertLevel::Critical => Severity::Critical,
            AlertLevel::Warning => Severity::Warning,
        };

        let first_sentence_end = summary.find(". ").map_or(summary.len(), |period| period + 1);
        let (message, advice) = summary.split_at(first_sentence_end);
        Some(Problem {
            severity,
            pool: subject.pool.clone(),
            region: subject.region.clone(),
            name: subject.condition.name().to_owned(),
            of: of.clone(),
            since_ms: Some(self.alert.at_ms.max(started_ms)),
            alert: Some(self.to_raised()),
            ..Problem::new(ProblemCode::Alert, message, advice.trim_start())
        })
    }

    fn to_raised(&self) -> RaisedAlert {
        RaisedAlert {
            name: self.name.clone(),
            at_ms: self.alert.at_ms,
            is_silenced: self.silence.is_some(),
        }
    }
}

/// A request for the status report of another peer.
struct StatusReportRequest;

impl PeerCall for StatusReportRequest {
    type Response = PeerStatusReport;

    fn query(&self) -> serde_json::Result<Query> {
        Ok(Query::Traffic)
    }
}

/// A request to another peer to send a notice to a receiver in that peer's file.
#[derive(Debug, Deserialize, Serialize)]
pub struct NoticeRequest {
    pub receiver: ReceiverName,
    pub notice: Notice,
    /// True if the requesting peer supports [`NoticeOutcome::Answered`]. Peers of the first release neither request nor
    /// send it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub wants_reply: bool,
}

impl PeerCall for NoticeRequest {
    type Response = NoticeOutcome;

    fn query(&self) -> serde_json::Result<Query> {
        serde_json::to_vec(self).map(Query::Notice)
    }
}

/// The response of a peer that was asked to send a notice to a receiver in its file.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum NoticeOutcome {
    /// The receiver accepted the notice.
    Taken,
    /// The receiver did not accept the notice, for this reason.
    Refused(String),
    /// The file of that peer does not have the receiver.
    NotHere,
    /// The response of the receiver to a test message.
    Answered(ReceiverReply),
}

impl AlertHandle {
    pub(super) fn context(&self) -> &PeerContext {
        self.failover.catalog().context()
    }

    /// Requests the report of another peer; `None`: it does not respond.
    pub(super) fn request_report(&self, peer: &PeerId) -> impl Future<Output = Option<PeerStatusReport>> + use<> {
        self.context().call(peer, StatusReportRequest, REPORT_TIMEOUT)
    }

    /// Returns the active alerts with their current values, by name.
    pub fn raised(&self) -> Vec<ActiveAlert> {
        let applied = self.failover.catalog().applied();
        let now_ms = sys::wall_now_ms();
        let managed = applied.managed();
        let cluster_alerts = managed.map(|managed| &managed.alerts);
        let local_alerts = Arc::clone(&self.own.borrow());

        let all = cluster_alerts.into_iter().flatten().chain(local_alerts.iter());
        let active = all.filter(|(_, alert)| alert.cleared_ms.is_none());
        let raised = active.map(|(name, alert)| {
            let silence = managed.and_then(|managed| managed.active_silence_for(&alert.alert.subject, now_ms));
            let silence = silence.map(|(id, silence)| (id.to_owned(), silence.clone()));
            ActiveAlert {
                name: name.clone(),
                alert: self.current.with_current_values(alert),
                silence,
            }
        });
        raised.collect()
    }

    /// Returns this peer's report: its traffic, whether its history works, its certificates that expire soon, and the
    /// current alerts: those of the cluster if it leads, otherwise those that it raised itself.
    pub fn status_report(&self) -> PeerStatusReport {
        let PeerContext {
            view, state, traffic, ..
        } = self.context();
        let view = view.load();
        let is_leader = state.load().election.leads().is_some();
        let history_failing = self
            .history
            .counts()
            .is_some_and(|counts| counts.state() == history::State::Failing);
        let mut report = PeerStatusReport::new(&view, traffic.count(&view), history_failing, (self.writer_pools)());

        let problems = (self.problems)();
        report.failing_source = self.find_failing_source(&problems).map(Problem::summary);
        report.expiring_certificates = self.certificates.expiring(sys::wall_now());
        if is_leader {
            // All peers know the same imported and late certificates, so only the leader reports them.
            let imported = self.context().tls.imported.expiring(sys::wall_now());
            report.expiring_certificates.extend(imported);
            let late = problems
                .iter()
                .filter(|problem| problem.code == ProblemCode::CertificateLate);
            report.late_certificates = late.map(|problem| (problem.name.clone(), problem.summary())).collect();

            report.alerts = self.current.list();
        } else {
            let local_alerts = Arc::clone(&self.own.borrow());
            let active = local_alerts.values().filter(|alert| alert.cleared_ms.is_none());
            report.alerts = active.map(|alert| alert.alert.clone()).collect();
        }
        report
    }

    /// Returns the problem of a discovery source that has failed for at least `down_for`. Each peer checks this time
    /// itself, because reports are too rare for the leader to tell how long a source has failed.
    fn find_failing_source<'a>(&self, problems: &'a [Problem]) -> Option<&'a Problem> {
        let down_for = self.context().state.load().applied.catalog.alerts(None).down_for;
        let has_failed_long_enough =
            |since_ms| Duration::from_millis(sys::wall_now_ms().saturating_sub(since_ms)) >= down_for;
        problems
            .iter()
            .filter(|problem| problem.code == ProblemCode::DiscoveryFailing)
            .find(|problem| problem.since_ms.is_some_and(has_failed_long_enough))
    }

    /// Sends a notice for another peer, if this peer's file has the receiver.
    pub async fn send_notice_for_peer(&self, request: NoticeRequest) -> NoticeOutcome {
        let NoticeRequest {
            receiver,
            notice,
            wants_reply,
        } = request;
        if !self.notifier.has(&receiver) {
            return NoticeOutcome::NotHere;
        }
        if wants_reply {
            return NoticeOutcome::Answered(self.notifier.send_test_message(&receiver, &notice).await);
        }

        match self.notifier.notify(&receiver, &notice).await {
            Ok(()) => NoticeOutcome::Taken,
            Err(reason) => NoticeOutcome::Refused(reason),
        }
    }
}
