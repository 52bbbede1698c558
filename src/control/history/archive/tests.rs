//! Copies of events and inherited samples on a real disk.

use std::ops::ControlFlow;
use std::path::Path;

use evenkeel_core::model::{Event, EventKind, PeerEvent};

use super::copies::store_copies;
use super::directory::InheritedStore;
use super::heir::read_page;
use super::inherited::{InheritedStores, roll_up_rest};
use super::*;
use crate::history::encoding::{self, tests::sample};
use crate::history::metrics::HistoryCounters;
use crate::history::query::{HistoryKind, HistoryQuery, Resolution};
use crate::history::reader;
use crate::history::series::{RecordSeries, SampleInterval};
use crate::history::store::{HistoryRecord, HistoryStore, key};
use crate::history::timeline::merge_events;

const MEASURED: RecordSeries = RecordSeries::Samples(SampleInterval::Measured);

fn store(folder: &Path) -> HistoryStore {
    HistoryStore::new(folder, Retention::default())
}

/// The report of `peer` that the peer `lost` is gone.
fn loss(peer: &str, lost: &str, at_ms: u64) -> Event {
    Event {
        id: format!("{peer}-lost-{at_ms}"),
        at_ms,
        peer: peer.parse().unwrap(),
        happened: EventKind::PeerLost(PeerEvent {
            member: lost.parse().unwrap(),
            region: None,
        }),
    }
}

fn put_own(store: &HistoryStore, event: &Event) {
    let value = encoding::encode_json(event).unwrap();
    let record = HistoryRecord::with_id(RecordSeries::Events, event.at_ms, &event.id, value);
    store.put(&[&record]).unwrap();
}

fn all_events() -> HistoryQuery {
    HistoryQuery {
        what: HistoryKind::Events,
        ..HistoryQuery::all_samples(0..u64::MAX)
    }
}

/// Writes samples of 300 nodes every 30 seconds, and returns the number of their requests.
fn put_samples(store: &HistoryStore, from_ms: u64, count: u64) -> u64 {
    let mut requests = 0;
    for at_ms in (0..count).map(|number| from_ms + number * 30_000) {
        let samples: Vec<_> = (0..300).map(|node| sample(node, at_ms)).collect();
        requests += samples.iter().map(|sample| sample.requests).sum::<u64>();
        let records = HistoryRecord::of_samples(SampleInterval::Measured, &samples);
        store.put(&records.iter().collect::<Vec<_>>()).unwrap();
    }
    store.sync().unwrap();
    requests
}

fn count_requests(store: &HistoryStore, resolution: Resolution) -> u64 {
    let regions = reader::read_region_samples(store, &HistoryQuery::all_samples(0..u64::MAX), resolution).unwrap();
    regions.items.iter().map(|region| region.sample.requests).sum()
}

fn last_hour_begin_ms() -> u64 {
    sys::wall_now_ms() / 3_600_000 * 3_600_000 - 3_600_000
}

#[test]
fn a_keeper_copies_only_what_it_has_not_seen_and_hides_copies_from_version_0_3() {
    let folder = tempfile::tempdir().unwrap();
    let store = store(folder.path());
    let own = loss("keeper", "x", 1_000_000);
    put_own(&store, &own);

    let earlier = loss("other", "y", 5_000);
    let again = loss("other", "x", 1_002_000);
    let offered = vec![earlier.clone(), loss("other", "x", 1_000_500), again.clone()];
    assert_eq!(store_copies(&store, Vec::new(), offered.clone()), Ok(Some(5_000)));

    let with_copies = reader::read_events_with_copies(&store, &all_events()).unwrap();
    assert_eq!(with_copies.items, [earlier, own.clone(), again]);
    assert_eq!(reader::read_events(&store, &all_events()).unwrap().items, [own]);
    assert_eq!(store_copies(&store, Vec::new(), offered), Ok(None));
}

#[test]
fn a_report_and_its_copies_are_one_event() {
    let page = |items| crate::history::HistoryPage { items, next: None };
    let first = loss("a", "x", 1_000);
    let second = loss("b", "x", 1_200);
    let pages = vec![page(vec![first]), page(vec![second.clone()]), page(vec![second])];
    assert_eq!(merge_events(pages, None, 10).items.len(), 1);
}

#[test]
fn an_heir_resumes_after_a_restart_and_keeps_the_last_hour_beyond_the_fine_samples() {
    let folder = tempfile::tempdir().unwrap();
    let retired = store(&folder.path().join("retired"));
    let requests = put_samples(&retired, last_hour_begin_ms(), 90);
    let name = StoreName {
        peer: "retired".parse().unwrap(),
        since_ms: 1,
    };

    // Each page goes to a new process of the heir.
    let open_heir = || InheritedStores::new(&folder.path().join("heir"), Retention::default());
    let mut pages = 0;
    loop {
        let heir = open_heir();
        let page = read_page(&retired, MEASURED, &heir.first_missing_key(&name, MEASURED).unwrap()).unwrap();
        if page.is_empty() {
            break;
        }
        pages += 1;
        heir.add(&name, MEASURED, page, &HistoryCounters::default()).unwrap();
    }
    assert!(pages > 1, "the samples need several pages");

    let heir = open_heir();
    assert_eq!(heir.list()[0].until_ms, 0);
    let complete = InheritedStore::new(name, 77);
    assert_eq!(heir.confirm(&complete), Ok(true));
    assert_eq!(open_heir().list(), std::slice::from_ref(&complete));

    let inherited = heir.find(&complete.name).unwrap();
    assert_eq!(count_requests(&inherited, Resolution::Measured), requests);
    roll_up_rest(&inherited).unwrap();
    let mut hourly_records = 0;
    let hours = RecordSeries::Samples(SampleInterval::Hour);
    let scanned = inherited.scan(hours, &[], &key(u64::MAX, &[]), &mut |_, _| {
        hourly_records += 1;
        ControlFlow::Continue(())
    });
    assert_eq!((scanned, hourly_records), (Ok(()), 5));
    assert_eq!(count_requests(&inherited, Resolution::Hour), requests);
}

#[test]
fn a_folder_under_another_id_keeps_its_samples_as_those_of_the_former_one() {
    let data = tempfile::tempdir().unwrap();
    let folder = data.path().join("history");
    let claim = |peer: &str, now_ms| claim_folder(data.path(), &folder, &peer.parse().unwrap(), true, now_ms);
    assert_eq!(claim("a", 10), 10);
    let begin_ms = last_hour_begin_ms();
    let requests = put_samples(&store(&folder), begin_ms, 2);
    put_own(&store(&folder), &loss("a", "x", begin_ms));
    assert_eq!(claim("a", 20), 10);

    assert_eq!(claim("b", 30), 30);
    let own = store(&folder);
    assert_eq!(count_requests(&own, Resolution::Measured), 0);
    assert_eq!(reader::read_events(&own, &all_events()).unwrap().items.len(), 1);

    let inherited = InheritedStores::new(&folder, Retention::default());
    let InheritedStore { name, until_ms, .. } = inherited.list().remove(0);
    assert_eq!(
        (name.peer.as_str(), name.since_ms, until_ms),
        ("a", 10, begin_ms + 30_000)
    );
    assert_eq!(
        count_requests(&inherited.find(&name).unwrap(), Resolution::Measured),
        requests
    );
}
