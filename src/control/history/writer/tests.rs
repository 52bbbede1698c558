use std::path::Path;

use evenkeel_core::model::PeerEvent;
use evenkeel_core::report::{ReportBuilder, ReportedNode};
use evenkeel_core::sys;

use super::super::encoding::tests::sample;
use super::super::query::{HistoryKind, HistoryQuery, Resolution};
use super::super::series::Retention;
use super::super::timeline::{merge_samples, widen_totals_query};
use super::*;

const MINUTE: u64 = 60_000;
const DAY: u64 = 24 * 60 * MINUTE;
/// 2026-11-21, at midnight.
const START_MS: u64 = 1_795_219_200_000;

fn start_writer(folder: &Path, retention: Retention) -> (HistoryWriter, Arc<HistoryStore>, EventLog) {
    let (store, events) = (Arc::new(HistoryStore::new(folder, retention)), EventLog::default());
    events.start_history_queue();
    let writer = HistoryWriter::new(
        "ams-1".parse().unwrap(),
        Arc::clone(&store),
        events.clone(),
        Arc::default(),
        Duration::ZERO,
    );
    (writer, store, events)
}

fn samples(nodes: usize, at_ms: u64) -> Vec<NodeSample> {
    (0..nodes).map(|node| sample(node, at_ms)).collect()
}

fn read(store: &HistoryStore, resolution: Resolution, from_ms: u64, until_ms: u64) -> Vec<NodeSample> {
    let kind = HistoryKind::Samples(resolution);
    let query = HistoryQuery {
        what: kind,
        from_ms,
        until_ms,
        after: None,
        limit: 4_096,
        only: HistoryFilter::default(),
    };
    reader::read_samples(store, &query, resolution, until_ms).unwrap().items
}

#[test]
#[ignore = "system: creates load"]
fn thirty_days_of_samples_stay_within_the_quota() {
    // On a disk, the test would wait for some thousand flushes.
    let folder = if Path::new("/dev/shm").is_dir() {
        tempfile::tempdir_in("/dev/shm")
    } else {
        tempfile::tempdir()
    };
    let folder = folder.unwrap();
    let retention = Retention {
        bytes_max: 8 * 1024 * 1024,
        ..Retention::default()
    };
    let (mut writer, store, _) = start_writer(folder.path(), retention);
    let mut now = sys::now();
    let mut max_bytes = 0;
    for hour in 0..30 * 24 {
        for tick in 0..30 {
            writer.store_samples(
                SampleInterval::Measured,
                &samples(20, START_MS + hour * 60 * MINUTE + tick * 2 * MINUTE),
            );
        }
        now += TIDY_EVERY;
        writer.tick(now, START_MS + (hour + 1) * 60 * MINUTE + 15_000);
        assert!(writer.failing.is_none());
        max_bytes = max_bytes.max(writer.counts.bytes.load(Relaxed));
    }
    println!(
        "{} KiB at most, {} KiB now",
        max_bytes / 1024,
        writer.counts.bytes.load(Relaxed) / 1024
    );
    assert!(max_bytes <= retention.bytes_max, "{max_bytes}");
    let end = START_MS + 30 * DAY;
    for (resolution, at, interval_s) in [
        (Resolution::Measured, end - 10 * MINUTE, 30_u32),
        (Resolution::FiveMinutes, end - DAY, 300),
        (Resolution::Hour, end - 20 * DAY, 3_600),
    ] {
        let read = read(&store, resolution, at, at + 60 * MINUTE);
        assert!(read.len() >= 20, "{resolution:?}: {}", read.len());
        assert_eq!(
            (read[0].interval_s, read[0].requests),
            (interval_s, u64::from(interval_s.div_ceil(120)) * sample(0, 0).requests)
        );
    }
}

#[test]
fn longer_intervals_are_stored_when_they_end_and_readable_before() {
    let folder = tempfile::tempdir().unwrap();
    let (mut writer, store, _) = start_writer(folder.path(), Retention::default());
    for tick in 0..25 {
        writer.store_samples(SampleInterval::Measured, &samples(3, START_MS + tick * MINUTE / 2));
    }
    writer.tick(sys::now(), START_MS + 12 * MINUTE + 15_000);
    let expected = |counts: &[u64]| {
        counts
            .iter()
            .map(|count| count * sample(1, 0).requests)
            .collect::<Vec<_>>()
    };
    let requests_of_one_node = |resolution| {
        let read = read(&store, resolution, START_MS, START_MS + 60 * MINUTE);
        read.iter()
            .filter(|node_sample| node_sample.node.as_str() == "web-0001")
            .map(|node_sample| node_sample.requests)
            .collect::<Vec<_>>()
    };
    assert_eq!(
        store
            .last_key(RecordSeries::Samples(SampleInterval::FiveMinutes), u64::MAX)
            .unwrap()
            .and_then(|key| Some(read_key(&key)?.0)),
        Some(START_MS + 5 * MINUTE)
    );
    assert_eq!(requests_of_one_node(Resolution::FiveMinutes), expected(&[10, 10, 5]));
    assert_eq!(requests_of_one_node(Resolution::Hour), expected(&[25]));
    assert_eq!(requests_of_one_node(Resolution::Whole), expected(&[25]));
    // A restarted writer continues where the first one stopped.
    drop(writer);
    store.close();
    let (mut writer, store, _) = start_writer(folder.path(), Retention::default());
    writer.tick(sys::now(), START_MS + 16 * MINUTE);
    assert_eq!(writer.made_until, [Some(START_MS + 15 * MINUTE), Some(START_MS)]);
    assert_eq!(
        read(&store, Resolution::FiveMinutes, START_MS, START_MS + 60 * MINUTE).len(),
        9
    );
}

#[test]
fn connections_are_not_counted_twice_in_longer_intervals_when_a_node_is_replaced() {
    let folder = tempfile::tempdir().unwrap();
    let (mut writer, store, _) = start_writer(folder.path(), Retention::default());
    for tick in 0..10 {
        let node = if tick < 3 { 0 } else { 1 };
        let node_sample = NodeSample {
            connections_mean: Some(10.0),
            ..sample(node, START_MS + tick * MINUTE / 2)
        };
        writer.store_samples(SampleInterval::Measured, &[node_sample]);
    }
    writer.tick(sys::now(), START_MS + 6 * MINUTE);
    for resolution in [Resolution::FiveMinutes, Resolution::Hour] {
        let read = read(&store, resolution, START_MS, START_MS + 60 * MINUTE);
        let means: Vec<_> = read.iter().map(|node_sample| node_sample.connections_mean).collect();
        assert_eq!(means, [Some(3.0), Some(7.0)], "{resolution:?}");
    }
}

#[test]
fn totals_of_an_old_period_come_from_the_samples_that_are_still_stored() {
    let folder = tempfile::tempdir().unwrap();
    let (mut writer, store, _) = start_writer(folder.path(), Retention::default());
    for hour in 0..4 {
        let hourly = NodeSample {
            interval_s: 3_600,
            ..sample(1, START_MS + hour * 60 * MINUTE)
        };
        writer.store_samples(SampleInterval::Hour, &[hourly]);
    }
    let now_ms = START_MS + 10 * DAY;
    writer.tick(sys::now(), now_ms);
    let query = HistoryQuery::all_samples(START_MS + 90 * MINUTE..START_MS + 170 * MINUTE);
    let totals = reader::read_samples(&store, &query, Resolution::Whole, now_ms)
        .unwrap()
        .items;
    let totals: Vec<_> = totals
        .iter()
        .map(|total| (total.at_ms, total.interval_s, total.requests))
        .collect();
    assert_eq!(totals, [(START_MS + 60 * MINUTE, 7_200, 2 * sample(1, 0).requests)]);
}

#[test]
fn peers_with_different_retention_return_totals_of_the_same_period() {
    let stores = [12, 48].map(|hours| {
        let folder = tempfile::tempdir().unwrap();
        let retention = Retention {
            samples: Duration::from_secs(hours * 3_600),
            ..Retention::default()
        };
        let (mut writer, store, _) = start_writer(folder.path(), retention);
        (0..60).for_each(|tick| {
            writer.store_samples(SampleInterval::Measured, &samples(1, START_MS + tick * MINUTE / 2));
        });
        writer.tick(sys::now(), START_MS + 31 * MINUTE);
        (folder, store)
    });
    // The first peer has only the samples of five minutes, and the second one also the measured ones.
    let read_totals = |query: &HistoryQuery| {
        stores
            .each_ref()
            .map(|(_, store)| reader::read_samples(store, query, Resolution::Whole, START_MS + DAY).unwrap())
    };
    let query = HistoryQuery {
        what: HistoryKind::Samples(Resolution::Whole),
        ..HistoryQuery::all_samples(START_MS + 7 * MINUTE..START_MS + 13 * MINUTE)
    };
    let wider = widen_totals_query(&query, &read_totals(&query)).unwrap();
    assert_eq!(
        (wider.from_ms, wider.until_ms),
        (START_MS + 5 * MINUTE, START_MS + 15 * MINUTE)
    );
    let totals = read_totals(&wider);
    assert_eq!(widen_totals_query(&wider, &totals), None);
    let merged = merge_samples(totals.into(), 10).items;
    let merged: Vec<_> = merged
        .iter()
        .map(|total| (total.at_ms, total.interval_s, total.requests))
        .collect();
    assert_eq!(merged, [(START_MS + 5 * MINUTE, 600, 2 * 20 * sample(0, 0).requests)]);
}

#[test]
fn a_clock_jump_leaves_no_gap() {
    let folder = tempfile::tempdir().unwrap();
    let (mut writer, store, _) = start_writer(folder.path(), Retention::default());
    let store_samples = |writer: &mut HistoryWriter, from: u64, until: u64| {
        (from..until)
            .for_each(|tick| writer.store_samples(SampleInterval::Measured, &samples(1, START_MS + tick * MINUTE)));
    };
    store_samples(&mut writer, 0, 7);
    writer.tick(sys::now(), START_MS + 7 * MINUTE);
    store_samples(&mut writer, 120, 126);
    (0..3).for_each(|_| writer.tick(sys::now(), START_MS + 130 * MINUTE));
    store_samples(&mut writer, 7, 21);
    (0..4).for_each(|_| writer.tick(sys::now(), START_MS + 21 * MINUTE));
    let stored_minutes = |until| {
        let mut minutes = Vec::new();
        store
            .scan(
                RecordSeries::Samples(SampleInterval::FiveMinutes),
                &key(START_MS, &[]),
                &key(until, &[]),
                &mut |key, _| {
                    minutes.extend(read_key(key).map(|(at_ms, _)| (at_ms - START_MS) / MINUTE));
                    ControlFlow::Continue(())
                },
            )
            .unwrap();
        minutes
    };
    assert_eq!(stored_minutes(START_MS + 60 * MINUTE), [0, 5, 10, 15]);
}

#[test]
fn failed_writes_are_reported_once_and_retried_without_loss() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("history");
    std::fs::write(&path, "a file stands where the folder should").unwrap();
    let (mut writer, store, events) = start_writer(&path, Retention::default());
    let event = |number: u64| {
        let (peer, member): (PeerId, PeerId) = ("ams-1".parse().unwrap(), "waw-1".parse().unwrap());
        let happened = EventKind::PeerStarted(PeerEvent { member, region: None });
        Event {
            id: format!("e{number}"),
            at_ms: START_MS + number,
            peer,
            happened,
        }
    };
    let kinds = |events: &EventLog| {
        events
            .all()
            .iter()
            .map(|event| event.happened.kind())
            .collect::<Vec<_>>()
    };
    let mut now = sys::now();
    for number in 0..100 {
        events.push(event(number));
        writer.tick(now, START_MS);
        now += Duration::from_secs(1);
    }
    assert_eq!(
        kinds(&events)
            .iter()
            .filter(|kind| **kind != "peer_started")
            .collect::<Vec<_>>(),
        [&"history_failing"]
    );
    assert_eq!(writer.counts.state(), State::Failing);

    std::fs::remove_file(&path).unwrap();
    now += PAUSE_MAX;
    writer.tick(now, START_MS + MINUTE);
    writer.tick(now, START_MS + MINUTE);
    assert_eq!(kinds(&events).last(), Some(&"history_back"));
    assert_eq!(writer.counts.state(), State::Fine);
    let query = HistoryQuery {
        what: HistoryKind::Events,
        ..HistoryQuery::all_samples(0..u64::MAX)
    };
    assert_eq!(
        reader::read_events(&store, &query).unwrap().items.len(),
        102,
        "no event is lost"
    );
}

#[test]
fn an_event_after_the_last_tick_is_stored_when_the_writer_closes() {
    let folder = tempfile::tempdir().unwrap();
    let (mut writer, _, events) = start_writer(folder.path(), Retention::default());
    writer.tick(sys::now(), START_MS);
    events.push(Event {
        id: "last".to_owned(),
        at_ms: START_MS + 1,
        peer: "ams-1".parse().unwrap(),
        happened: EventKind::HistoryBack { dropped: 0 },
    });
    writer.close(START_MS + 2);

    let (mut writer, store, _) = start_writer(folder.path(), Retention::default());
    writer.tick(sys::now(), START_MS + MINUTE);
    let query = HistoryQuery {
        what: HistoryKind::Events,
        ..HistoryQuery::all_samples(0..u64::MAX)
    };
    let stored = reader::read_events(&store, &query).unwrap().items;
    assert_eq!(Vec::from_iter(stored.iter().map(|event| event.id.as_str())), ["last"]);
}

#[test]
fn the_uptime_of_a_report_does_not_depend_on_where_hours_begin() {
    let folder = tempfile::tempdir().unwrap();
    let (mut writer, store, _) = start_writer(folder.path(), Retention::default());
    // The peer runs from 0:54 to 1:33, and the node is down for the first of these 39 minutes.
    for tick in 108..186 {
        let up_percent = Some(if tick < 110 { 0.0 } else { 100.0 });
        let measured = NodeSample {
            up_percent,
            ..sample(1, START_MS + tick * MINUTE / 2)
        };
        writer.store_samples(SampleInterval::Measured, &[measured]);
    }
    writer.tick(sys::now(), START_MS + 93 * MINUTE);

    for resolution in [
        Resolution::Measured,
        Resolution::FiveMinutes,
        Resolution::Hour,
        Resolution::Whole,
    ] {
        let NodeSample { node, pool, region, .. } = sample(1, 0);
        let mut report = ReportBuilder::new(
            24.0,
            vec![ReportedNode {
                node,
                pool,
                region,
                weight: 1.0,
                connections: 0,
            }],
        );
        for stored in read(&store, resolution, START_MS, START_MS + DAY) {
            report.add_sample(&stored);
        }
        assert_eq!(
            report.finish().nodes["web-0001"].up_percent,
            Some(97.44),
            "{resolution:?}"
        );
    }
}
