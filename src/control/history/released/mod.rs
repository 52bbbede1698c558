//! Compares history records on disk and queries between peers with those of released versions.

use evenkeel_core::model::{Event, EventKind, NodeSample, PlanId, ShiftEvent, ShiftKind, SpeedTestResult};
use evenkeel_testing::{Rewrite, Sample, check, rewrite};

use super::encoding::{self, NodeNameMode};
use super::store::{key, read_key};
use super::{HistoryQuery, HistoryResponse};

const AT_MS: u64 = 1_795_277_804_495;

/// Two samples with the same time: one with all values, and one without the optional ones.
fn samples() -> Vec<NodeSample> {
    let full = NodeSample {
        node: "web-1".parse().unwrap(),
        pool: "web".parse().unwrap(),
        region: "eu-west".parse().unwrap(),
        at_ms: AT_MS,
        interval_s: 30,
        requests: 701,
        errors: 3,
        bytes: 1_234_567,
        connections_mean: Some(3.25),
        connections_max: Some(9),
        latency_ms: Some(0.37),
        response_ms: Some(12.5),
        health_score: Some(97.5),
        cpu_percent: Some(42.0),
        memory_mb: Some(512.0),
        up_percent: Some(99.0),
        observed_s: None,
    };
    let empty = NodeSample {
        node: "web-2".parse().unwrap(),
        pool: "shop".parse().unwrap(),
        region: "us".parse().unwrap(),
        connections_mean: None,
        connections_max: None,
        latency_ms: None,
        response_ms: None,
        health_score: None,
        cpu_percent: None,
        memory_mb: None,
        up_percent: None,
        ..full.clone()
    };
    vec![full, empty]
}

/// Events with several fields of the same type, which could be confused.
fn events() -> [Sample; 3] {
    let event = |name: &str, number: u64, happened| {
        let event = Event {
            id: format!("e-{number}"),
            at_ms: AT_MS + number,
            peer: "ams-1".parse().unwrap(),
            happened,
        };
        Sample::json(&format!("event/{name}"), event)
    };
    let shift = ShiftEvent {
        region: "eu-west".parse().unwrap(),
        shift: ShiftKind::Lost,
        begun: 41,
        to: Some("us".parse().unwrap()),
        stays_percent: 10,
        taken_back: 2,
        by: "ada".to_owned(),
        why: "maintenance".to_owned(),
    };
    let changed = EventKind::PrimaryChanged {
        pool: "db".parse().unwrap(),
        node: "db-2".parse().unwrap(),
        timeline: 8,
        before: "db-1".parse().unwrap(),
    };
    let refused = EventKind::OrderRefused {
        node: "web-1".parse().unwrap(),
        intent: PlanId::of_revision(42),
        term: 7,
        highest: 8,
    };
    [
        event("shift_begun", 19, EventKind::ShiftBegun(shift)),
        event("primary_changed", 26, changed),
        event("order_refused", 18, refused),
    ]
}

fn read_samples(record: &[u8]) -> Result<Vec<NodeSample>, encoding::RecordError> {
    encoding::decode_samples(AT_MS, record, NodeNameMode::Each, |_, _, _| true)
}

/// Returns the first byte of a record and the decompressed rest.
fn unpacked(record: &[u8]) -> Option<Vec<u8>> {
    let (first, rest) = record.split_first()?;
    Some([&[*first], &zstd::bulk::decompress(rest, 64 * 1024).ok()?[..]].concat())
}

#[test]
fn released_history_records_are_readable_and_keep_their_bytes() {
    let record = |samples: &Vec<NodeSample>| {
        let mut records = encoding::encode_samples(samples);
        if records.len() == 1 {
            records.pop().map(|(_, record)| record).ok_or(())
        } else {
            Err(())
        }
    };
    let pack_again = |plain: &[u8]| {
        let (first, rest) = plain.split_first().ok_or("it is empty")?;
        let rest = zstd::bulk::compress(rest, 1).map_err(|_| "it cannot be compressed")?;
        read_samples(&[&[*first], &rest[..]].concat()).map_err(|_| "it cannot be read")
    };
    let text = |text: &String| encoding::encode_json(text).ok_or(());
    let key_of = |(at_ms, name): &(u64, Vec<u8>)| Ok::<_, ()>(key(*at_ms, name));
    let read_key = |bytes: &[u8]| {
        read_key(bytes)
            .map(|(at_ms, name)| (at_ms, name.to_vec()))
            .ok_or("it has no time")
    };
    let all = [
        Sample::bytes("key", (AT_MS, b"web-2".to_vec()), key_of, read_key),
        // Another version of zstd may compress it into other bytes, so its content is recorded too.
        Sample::bytes("samples/compressed", samples(), record, read_samples).allow_other_encodings(),
        Sample::bytes(
            "samples/plain",
            samples(),
            |samples| unpacked(&record(samples)?).ok_or(()),
            pack_again,
        ),
        Sample::bytes("json/plain", "short".to_owned(), text, encoding::decode_json::<String>),
        Sample::bytes(
            "json/compressed",
            "long ".repeat(1_000),
            text,
            encoding::decode_json::<String>,
        )
        .allow_other_encodings(),
    ];
    let json: &[(&str, Rewrite)] = &[
        ("event", rewrite::<Event>),
        ("speed_test", rewrite::<SpeedTestResult>),
        ("ask", rewrite::<HistoryQuery>),
        ("answer", rewrite::<HistoryResponse>),
    ];
    check(
        concat!(env!("CARGO_MANIFEST_DIR"), "/history/released"),
        &all.into_iter().chain(events()).collect::<Vec<_>>(),
        json,
    );
}
