//! Writes the traffic of the last hour or month into the data folder of a peer that does not run yet, so that its pages
//! have something to show.

use std::fs;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;

use evenkeel::sys;
use evenkeel_control::history::{History, HistorySettings};
use evenkeel_core::model::{Event, EventKind, NodeSample, PeerId};
use evenkeel_core::telemetry::events::EventLog;

use crate::wait::{WAIT_TIMEOUT, wait_until};

/// Length of an interval in seconds, which is the default of `history.interval`.
const INTERVAL_S: u32 = 30;
/// Number of intervals in an hour.
const INTERVALS: u64 = 120;
const HOUR_MS: u64 = 3_600_000;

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
    let interval_ms = u64::from(INTERVAL_S) * 1_000;
    let begin_ms = (sys::wall_now_ms() / interval_ms - INTERVALS) * interval_ms;
    let mut rng = fastrand::Rng::with_seed(1);
    write_history(data_folder, peer, HistorySettings::default(), |history, _| {
        for interval in 0..INTERVALS {
            let at_ms = begin_ms + interval * interval_ms;
            write_samples(
                history,
                nodes
                    .iter()
                    .map(|node| sample(node, at_ms, interval, &mut rng))
                    .collect(),
            );
        }
    });
}

/// Writes the hourly samples and the events of 30 days in which the only node of the pool `web` was replaced
/// `names_per_hour` times an hour. Each of these nodes had one request.
pub fn write_month_of_new_names(data_folder: &Path, peer: &str, names_per_hour: u64) {
    let mut settings = HistorySettings::default();
    settings.keep.samples = settings.keep.samples_1h;
    let first_hour = sys::wall_now_ms() / HOUR_MS - 30 * 24;
    for day in 0..30 {
        // A history measures its windows when it starts, and otherwise too rarely for days that pass this fast.
        write_history(data_folder, peer, settings, |history, events| {
            for hour in 0..24 {
                let at_ms = (first_hour + day * 24 + hour) * HOUR_MS;
                write_hour_of_new_names(history, events, peer, at_ms, names_per_hour);
            }
        });
    }

    // A history accepts only measured samples. Their windows take the place of those with longer intervals.
    let folder = data_folder.join("history/v1");
    let entries = fs::read_dir(&folder).expect("the history has a folder").flatten();
    let names: Vec<String> = entries
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .collect();
    for name in &names {
        if name.starts_with("samples-5m-") || name.starts_with("samples-1h-") {
            fs::remove_dir_all(folder.join(name)).expect("can remove a window");
        }
    }
    for name in &names {
        if let Some(("samples", begin)) = name.rsplit_once('-') {
            fs::rename(folder.join(name), folder.join(format!("samples-1h-{begin}"))).expect("can rename a window");
        }
    }
}

fn write_hour_of_new_names(history: &History, events: &EventLog, peer: &str, at_ms: u64, names: u64) {
    let peer: PeerId = peer.parse().expect("the ID of the peer is valid");
    let mut rng = fastrand::Rng::with_seed(at_ms);
    let mut samples = Vec::new();
    for number in 0..names {
        let added_ms = at_ms + number * HOUR_MS / names;
        let node = PastNode {
            id: format!("web-{:016x}", rng.u64(..)),
            pool: "web",
            region: "default",
            per_second: 1.0,
        };
        samples.push(NodeSample {
            interval_s: 3_600,
            observed_s: u32::try_from(3_600 / names).ok(),
            requests: 1,
            ..sample(&node, at_ms, number, &mut rng)
        });
        events.keep(Event {
            id: format!("catalog-{added_ms}"),
            at_ms: added_ms,
            peer: peer.clone(),
            happened: EventKind::CatalogChanged {
                revision: added_ms,
                by: "ada".to_owned(),
                via: peer.clone(),
                what: format!("added node {}", node.id),
            },
        });
    }
    write_samples(history, samples);
}

/// Runs the history in a data folder while `write` adds records to it.
fn write_history(data_folder: &Path, peer: &str, settings: HistorySettings, write: impl FnOnce(&History, &EventLog)) {
    let peer = peer.parse().expect("the ID of the peer is valid");
    let events = EventLog::default();
    let history = History::new(peer, events.clone(), Some((settings, data_folder.join("history"))));
    let runtime = tokio::runtime::Runtime::new().expect("can start a runtime");
    let writing = history.clone();
    runtime.spawn(async move { writing.write().await });

    write(&history, &events);

    runtime.block_on(history.release_folder());
    runtime.shutdown_timeout(WAIT_TIMEOUT);
}

/// Hands the samples of an interval to the history. The history drops what it cannot write soon, so this tries again.
fn write_samples(history: &History, mut samples: Vec<NodeSample>) {
    samples.sort_unstable_by(|a, b| a.node.cmp(&b.node));
    let dropped = || history.counts().expect("the history is on disk").dropped.load(Relaxed);
    wait_until("room for the samples", || {
        let before = dropped();
        history.keep_samples(samples.clone());
        dropped() == before
    });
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
        observed_s: None,
    }
}
