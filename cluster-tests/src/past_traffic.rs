//! Writes the traffic of the last hour into the data folder of a peer that does not run yet, so that its pages have
//! something to show.

use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use evenkeel::model::NodeSample;
use evenkeel::sys;
use evenkeel_control::history::{History, HistorySettings};
use evenkeel_core::telemetry::events::EventLog;

use crate::wait::{WAIT_TIMEOUT, wait_until};

/// Length of an interval in seconds, which is the default of `history.interval`.
const INTERVAL_S: u32 = 30;
/// Number of intervals in an hour.
const INTERVALS: u64 = 120;

/// A node that had traffic.
#[derive(Clone, Debug)]
pub struct PastNode {
    /// The ID of the node.
    pub id: String,
    /// Its pool.
    pub pool: &'static str,
    /// Its region.
    pub region: &'static str,
    /// Its average number of requests per second.
    pub per_second: f64,
}

/// Writes samples of these nodes for the last hour. `data_folder`: the data folder of the peer.
#[track_caller]
pub fn write_last_hour(data_folder: &Path, peer: &str, nodes: &[PastNode]) {
    let settings = HistorySettings {
        interval: Duration::from_secs(INTERVAL_S.into()),
        ..HistorySettings::default()
    };
    let peer = peer.parse().expect("the ID of the peer is valid");
    let history = History::new(peer, EventLog::default(), Some((settings, data_folder.join("history"))));
    let runtime = tokio::runtime::Runtime::new().expect("can start a runtime");
    let writing = history.clone();
    runtime.spawn(async move { writing.write().await });
    let written = || history.counts().expect("the history is on disk").written.load(Relaxed);
    let interval_ms = u64::from(INTERVAL_S) * 1_000;
    let begin_ms = (sys::wall_now_ms() / interval_ms - INTERVALS) * interval_ms;
    let mut rng = fastrand::Rng::with_seed(1);
    for interval in 0..INTERVALS {
        let before = written();
        let mut samples: Vec<NodeSample> = nodes
            .iter()
            .map(|node| sample(node, begin_ms + interval * interval_ms, interval, &mut rng))
            .collect();
        samples.sort_unstable_by(|a, b| a.node.cmp(&b.node));
        history.keep_samples(samples);
        // The history drops what it cannot write soon.
        wait_until("the interval to be written", || written() > before);
    }
    runtime.block_on(history.release_folder());
    let dropped = history.counts().expect("the history is on disk").dropped.load(Relaxed);
    assert_eq!(dropped, 0, "all samples are written");
    runtime.shutdown_timeout(WAIT_TIMEOUT);
}

/// Returns the sample of a node in an interval. The traffic goes up and down over the hour.
fn sample(node: &PastNode, at_ms: u64, interval: u64, rng: &mut fastrand::Rng) -> NodeSample {
    let wave = (interval as f64 / 17.0).sin() * 0.2 + (interval as f64 / 5.0).sin() * 0.05;
    let rate = node.per_second * (1.0 + wave + 0.1 * rng.f64());
    let response_ms = 22.0 + 14.0 * wave + 4.0 * rng.f64();
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "rates are small and not negative"
    )]
    let requests = (rate * f64::from(INTERVAL_S)) as u64;
    NodeSample {
        node: node.id.parse().expect("the ID is valid"),
        pool: node.pool.parse().expect("the name is valid"),
        region: node.region.parse().expect("the name is valid"),
        at_ms,
        interval_s: INTERVAL_S,
        requests,
        errors: requests * rng.u64(0..3) / 500,
        bytes: requests * 9_000,
        connections_mean: Some(rate * response_ms / 1_000.0),
        connections_max: Some(4),
        latency_ms: Some(0.8),
        response_ms: Some(response_ms),
        health_score: Some(96.0),
        cpu_percent: None,
        memory_mb: None,
        up_percent: Some(100.0),
    }
}
