//! Metrics of the latest speed test of each node.

use evenkeel_core::model::NodeSpeed;
use evenkeel_core::telemetry::metrics;

use crate::api::metrics::writer::{EncodeResult, MetricReader, MetricsWriter};
use crate::peer::Handles;

const BYTES_PER_MEGABIT: f64 = 125_000.0;

/// Values of a speed test. The value is `None` if the test did not measure it.
const VALUES: [MetricReader<NodeSpeed, Option<f64>>; 3] = [
    (metrics::NODE_DOWNLOAD_SPEED, |speed| {
        speed.download_mbps.map(to_bytes_per_second)
    }),
    (metrics::NODE_UPLOAD_SPEED, |speed| {
        speed.upload_mbps.map(to_bytes_per_second)
    }),
    (metrics::NODE_SPEED_TEST_TIME, |speed| Some(speed.at_s.into())),
];

fn to_bytes_per_second(mbps: f64) -> f64 {
    (mbps * BYTES_PER_MEGABIT).round()
}

/// Writes the speeds of all nodes that were tested.
pub(crate) fn write_metrics(handles: &Handles, page: &mut MetricsWriter<'_>) -> EncodeResult {
    let view = handles.view.load();
    let state = handles.state();
    let mut tested = Vec::new();
    for pool in view.pools() {
        for node in &pool.nodes {
            if let Some((_peer, speed)) = state.speed_of(node.settings()) {
                tested.push(([pool.settings().name.as_str(), node.settings().id.as_str()], speed));
            }
        }
    }

    for (metric, read) in VALUES {
        let samples = tested
            .iter()
            .filter_map(|(labels, speed)| Some((*labels, read(speed)?)));
        page.write_metric(metric, samples)?;
    }
    Ok(())
}
