//! Metrics of what the peers agree on: the leader, the catalog, failover and the alerts.

use evenkeel_cluster::election::Leadership;
use evenkeel_core::model::{Alert, AlertSubject, Electors, PoolName, RegionName, Revision};
use evenkeel_core::telemetry::metrics;

use super::writer::{EncodeResult, MetricsWriter};
use crate::peer::Handles;

pub(crate) fn write_metrics(handles: &Handles, page: &mut MetricsWriter<'_>) -> EncodeResult {
    let (status, applied) = (handles.election_status(), handles.catalog.applied());
    page.write_single(metrics::ELECTION_TERM, [status.term.get()])?;
    page.write_single(metrics::ELECTION_LEADING, [matches!(status.leadership, Leadership::Own { .. })])?;
    page.write_single(metrics::ELECTION_LEADER_KNOWN, [status.leader(&handles.id).is_some()])?;
    page.write_single(metrics::ELECTORS, [status.electors.as_ref().map_or(0, Electors::len)])?;
    page.write_single(metrics::CATALOG_REVISION, [applied.last_change_number().map_or(0, Revision::get)])?;
    page.write_single(metrics::CATALOG_BEHIND, [applied.behind.is_some()])?;

    let events = handles.context().events.counts();
    page.write_metric(metrics::PLANS, events.plans)?;
    page.write_metric(metrics::SHIFTS, events.shifts)?;
    page.write_single(metrics::RECOVERIES, [events.recoveries])?;
    page.write_single(metrics::RECOVERY_TIME, [events.recovery_time.as_secs_f64()])?;

    let raised = handles.alerts.raised();
    page.write_metric(metrics::ALERTS, raised.iter().map(|raised| (alert_labels(&raised.alert.alert), true)))?;
    let silenced = raised.iter().map(|raised| (alert_labels(&raised.alert.alert), raised.silence.is_some()));
    page.write_metric(metrics::ALERTS_SILENCED, silenced)
}

fn alert_labels(Alert { subject, level, .. }: &Alert) -> [&str; 4] {
    let AlertSubject { condition, pool, region } = subject;
    let (pool, region) = (pool.as_ref().map_or("", PoolName::as_str), region.as_ref().map_or("", RegionName::as_str));
    [condition.name(), level.name(), pool, region]
}
