//! How long questions about the past take, and what it costs: a day of a thousand nodes, a sample each 30 seconds, is
//! written as a peer writes it, and asked for as the API asks. Prints milliseconds, the median of seven.
//!
//! `cargo bench --bench history`

#![expect(clippy::print_stdout, reason = "it is there to print")]

use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use evenkeel::sys::{now, wall_now_ms};
use evenkeel_control::history::{
    History, HistoryFilter, HistoryKind, HistoryQuery, HistoryResponse, HistorySettings, Resolution,
};
use evenkeel_core::model::NodeSample;
use evenkeel_core::telemetry::events::EventLog;

const NODES: u32 = 1_000;
const INTERVAL_MS: u64 = 30_000;
const DAY_MS: u64 = 24 * 3_600_000;
const ROUNDS: usize = 7;
/// Of one moment at least.
const RECORDS: u64 = 16;
/// Intervals of five minutes and of an hour of a day that are over, less one of each at its ends.
const LONGER_PER_DAY: u64 = 286 + 22;

fn main() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .expect("a runtime");
    runtime.block_on(run(folder.path()));
}

async fn run(folder: &Path) {
    let history = begin(folder);
    let until_ms = wall_now_ms() / INTERVAL_MS * INTERVAL_MS;
    let from_ms = until_ms - DAY_MS;
    let began = now();
    for (number, at_ms) in (from_ms..until_ms)
        .step_by(usize::try_from(INTERVAL_MS).expect("it fits"))
        .enumerate()
    {
        history.keep_samples((0..NODES).map(|node| sample(node, at_ms)).collect());
        let counts = history.counts().expect("it keeps a history");
        // What cannot wait would be dropped.
        while counts.written.load(Relaxed) + 40 * RECORDS < number as u64 * RECORDS {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    history.end().await;
    println!("history: a day of {NODES} nodes was written in {:.0?}", now() - began);
    // That was faster than days go, so longer intervals were not made as they ended: they are made up for.
    for window in std::fs::read_dir(folder.join("v1")).expect("a folder").flatten() {
        if ["samples-5m", "samples-1h"]
            .iter()
            .any(|name| window.file_name().to_string_lossy().starts_with(name))
        {
            std::fs::remove_dir_all(window.path()).expect("a window can be removed");
        }
    }
    let (began, history) = (now(), begin(folder));
    let counts = history.counts().expect("it keeps a history");
    while counts.written.load(Relaxed) < LONGER_PER_DAY * RECORDS {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    println!("longer intervals of it were made in {:.0?}", now() - began);
    println!(
        "{:44}{:>8} MiB, {} dropped",
        "on disk",
        counts.bytes.load(Relaxed) >> 20,
        counts.dropped.load(Relaxed)
    );
    let one = HistoryFilter {
        node: Some("web-0700".parse().expect("a name")),
        ..HistoryFilter::default()
    };
    for (name, what, only) in [
        (
            "one line a node",
            HistoryKind::Samples(Resolution::Whole),
            HistoryFilter::default(),
        ),
        (
            "one node by 5 min",
            HistoryKind::Samples(Resolution::FiveMinutes),
            one.clone(),
        ),
        (
            "one node as it was measured",
            HistoryKind::Samples(Resolution::Measured),
            one,
        ),
        (
            "regions by 5 min",
            HistoryKind::Regions(Resolution::FiveMinutes),
            HistoryFilter::default(),
        ),
        (
            "regions by the hour",
            HistoryKind::Regions(Resolution::Hour),
            HistoryFilter::default(),
        ),
    ] {
        let ask = HistoryQuery {
            what,
            from_ms,
            until_ms,
            after: None,
            limit: 4_096,
            only,
        };
        let mut times = Vec::new();
        let mut items = 0;
        for _ in 0..ROUNDS {
            let began = now();
            items = match history.answer(ask.clone()).await {
                Some(HistoryResponse::Samples(page)) => page.items.len(),
                Some(HistoryResponse::Regions(page)) => page.items.len(),
                _ => 0,
            };
            times.push(now() - began);
        }
        times.sort_unstable();
        println!(
            "{name:44}{:>8.1} ms, {items} items",
            times[ROUNDS / 2].as_secs_f64() * 1e3
        );
    }
    history.end().await;
}

fn begin(folder: &Path) -> History {
    let settings = Some((HistorySettings::default(), folder.to_owned()));
    let history = History::new("ams-1".parse().expect("a name"), EventLog::default(), settings);
    let writes = history.clone();
    tokio::spawn(async move { writes.write().await });
    history
}

/// A node that is a little busy.
fn sample(number: u32, at_ms: u64) -> NodeSample {
    let n = u64::from(number) + at_ms / INTERVAL_MS;
    let part = |of: u64| f64::from(u32::try_from(n % of).unwrap_or_default());
    NodeSample {
        node: format!("web-{number:04}").parse().expect("a name"),
        pool: "web".parse().expect("a name"),
        region: if number.is_multiple_of(2) { "eu-west" } else { "us-east" }
            .parse()
            .expect("a name"),
        at_ms,
        interval_s: 30,
        requests: 700 + n * 7 % 100,
        errors: u64::from(n % 50 == 3),
        bytes: 1_234_567 + n * 7_919 % 100_000,
        connections_mean: Some(3.25 + part(10)),
        connections_max: Some(9),
        latency_ms: Some(0.37 + part(100) / 100.0),
        response_ms: Some(12.5 + part(30)),
        health_score: Some(97.5),
        cpu_percent: None,
        memory_mb: None,
        up_percent: Some(100.0),
        observed_s: None,
    }
}
