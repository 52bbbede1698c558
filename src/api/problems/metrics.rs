//! Metrics of the problems of all peers, as of the last search.

use std::collections::BTreeMap;

use evenkeel_control::problems::ClusterProblems;
use evenkeel_core::model::PeerId;
use evenkeel_core::telemetry::metrics;

use crate::api::metrics::writer::{EncodeResult, MetricsWriter};
use crate::peer::Handles;

pub(crate) fn write_metrics(handles: &Handles, page: &mut MetricsWriter<'_>) -> EncodeResult {
    let problems = ClusterProblems::new(handles.alerts.found_problems.load().to_vec(), &handles.state());

    let mut counts: BTreeMap<[&str; 3], f64> = BTreeMap::new();
    let mut unserved: BTreeMap<[&str; 3], f64> = BTreeMap::new();
    for problem in &problems.current {
        let code = problem.code.name();
        let peer = problem.peers.first().map_or("", PeerId::as_str);
        *counts.entry([code, problem.severity.name(), peer]).or_default() += 1.0;
        for site in &problem.unserved {
            unserved.insert([site, peer, code], 1.0);
        }
    }

    page.write_metric(metrics::PROBLEMS, counts)?;
    page.write_metric(metrics::UNSERVED, unserved)
}
