use std::collections::BTreeSet;
use std::fs::OpenOptions;
use std::io::{Seek, SeekFrom, Write};
use std::time::Duration;

use evenkeel_core::model::bounds::HISTORY_WINDOW_BYTES_MAX;
use evenkeel_core::sys::Rng;

use super::*;
use crate::history::series::SampleInterval;

const HOUR: u64 = 3_600_000;

/// Keeps events for ten hours, in windows of one hour.
fn retention() -> Retention {
    Retention {
        events: Duration::from_secs(10 * 3_600),
        ..Retention::default()
    }
}

fn record(number: u64) -> HistoryRecord {
    let value = number.to_be_bytes().repeat(40);
    // There is one record every ten seconds.
    HistoryRecord {
        series: RecordSeries::Events,
        at_ms: HOUR + number * 10_000,
        name: b"name".to_vec(),
        value,
    }
}

fn put(store: &HistoryStore, numbers: std::ops::Range<u64>) {
    for number in numbers.clone().step_by(100) {
        let records: Vec<HistoryRecord> = (number..numbers.end.min(number + 100)).map(record).collect();
        store.put(&records.iter().collect::<Vec<_>>()).unwrap();
    }
}

/// Checks the content of all records in this period and returns their numbers.
#[track_caller]
fn read(store: &HistoryStore, from_ms: u64, until_ms: u64) -> Vec<u64> {
    let mut numbers = Vec::new();
    let scanned = store.scan(
        RecordSeries::Events,
        &key(from_ms, &[]),
        &key(until_ms, &[]),
        &mut |key, value| {
            let number = (read_key(key).unwrap().0 - HOUR) / 10_000;
            assert_eq!((key, value), (&record(number).key()[..], &record(number).value[..]));
            numbers.push(number);
            ControlFlow::Continue(())
        },
    );
    assert_eq!(scanned, Ok(()));
    numbers
}

fn folders(folder: &Path) -> BTreeSet<String> {
    fs::read_dir(folder.join(FORM))
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect()
}

#[test]
fn records_are_read_in_order_after_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let store = HistoryStore::new(folder.path(), retention());
    put(&store, 0..1_000);
    store.close();
    drop(store);
    // The records cover three hours. Unknown folders are ignored.
    assert_eq!(
        folders(folder.path()),
        ["events-10800000", "events-3600000", "events-7200000"]
            .map(str::to_owned)
            .into()
    );
    fs::create_dir(folder.path().join("v2")).unwrap();
    fs::create_dir(folder.path().join("v1/notes")).unwrap();
    let store = HistoryStore::new(folder.path(), retention());
    assert_eq!(read(&store, 0, u64::MAX), (0..1_000).collect::<Vec<_>>());
    assert_eq!(
        read(&store, HOUR + 3_500_000, HOUR + 3_700_000),
        (350..370).collect::<Vec<_>>()
    );
    assert_eq!(
        store.last_key(RecordSeries::Events, u64::MAX).unwrap(),
        Some(record(999).key())
    );
    assert_eq!(
        store
            .last_key(RecordSeries::Samples(SampleInterval::Hour), u64::MAX)
            .unwrap(),
        None
    );
    // A late record belongs to the window of its own time.
    let late = HistoryRecord {
        name: b"late".to_vec(),
        ..record(7)
    };
    store.put(&[&late]).unwrap();
    assert_eq!(folders(folder.path()).len(), 4);
    assert_eq!(store.take_losses(), [""; 0]);
}

#[test]
fn old_windows_are_removed_one_by_one_and_the_newest_stays() {
    let folder = tempfile::tempdir().unwrap();
    let store = HistoryStore::new(folder.path(), retention());
    put(&store, 0..1_800);
    store.sync().unwrap();
    let begins = |store: &HistoryStore| store.lock().by_id.keys().map(|id| id.1 / HOUR).collect::<Vec<_>>();
    assert_eq!(begins(&store), [1, 2, 3, 4, 5]);
    // Two windows have expired, and each call removes one.
    store.tidy(13 * HOUR + 1).unwrap();
    assert_eq!(begins(&store), [2, 3, 4, 5]);
    store.tidy(13 * HOUR + 1).unwrap();
    assert_eq!(begins(&store), [3, 4, 5]);
    store.tidy(13 * HOUR + 1).unwrap();
    assert_eq!(begins(&store), [3, 4, 5]);
    let store = HistoryStore::new(
        folder.path(),
        Retention {
            bytes_max: 1,
            ..retention()
        },
    );
    let size = store.tidy(13 * HOUR).unwrap();
    assert_eq!(begins(&store), [5]);
    assert!(size.bytes > 0);
    assert_eq!(folders(folder.path()).len(), 1);
}

/// Writes the records 0 to 499 to two windows, and leaves an unfinished snapshot in the second, which it returns.
fn interrupt_a_snapshot(folder: &Path, written: &[u8]) -> PathBuf {
    let store = HistoryStore::new(folder, retention());
    put(&store, 0..500);
    store.close();
    let window = folder.join("v1/events-7200000");
    fs::write(window.join("snap.00000000000F0000.generating"), written).unwrap();
    window
}

#[test]
fn an_unfinished_snapshot_loses_no_record() {
    for written in [&[][..], &[7; 300]] {
        let folder = tempfile::tempdir().unwrap();
        interrupt_a_snapshot(folder.path(), written);
        let store = HistoryStore::new(folder.path(), retention());
        assert_eq!(read(&store, 0, u64::MAX), (0..500).collect::<Vec<_>>());
        assert_eq!(store.take_losses(), [""; 0]);
    }
}

#[test]
fn a_window_that_was_set_aside_for_an_unfinished_snapshot_is_recovered() {
    // A new window has begun after the records that were set aside, or under the same name.
    for later in [500..520, 360..365] {
        let folder = tempfile::tempdir().unwrap();
        let window = interrupt_a_snapshot(folder.path(), &[]);
        let elsewhere = folder.path().join("elsewhere");
        fs::rename(window, &elsewhere).unwrap();
        let store = HistoryStore::new(folder.path(), retention());
        put(&store, later.clone());
        store.close();
        fs::rename(elsewhere, folder.path().join("v1/damaged-events-7200000")).unwrap();
        fs::create_dir(folder.path().join("v1/damaged-events-1")).unwrap();

        let store = HistoryStore::new(folder.path(), retention());
        store.tidy(3 * HOUR).unwrap();
        assert_eq!(read(&store, 0, u64::MAX), (0..later.end.max(500)).collect::<Vec<_>>());
        let mut set_aside = folders(folder.path());
        set_aside.retain(|name| !name.starts_with("events-"));
        assert_eq!(set_aside, ["damaged-events-1".to_owned()].into());
    }
}

/// A way to damage a file.
type Damage = fn(&mut Vec<u8>, &mut Rng);

const DAMAGES: [(&str, Damage); 4] = [
    ("cut off", |bytes, rng| bytes.truncate(rng.below(bytes.len()))),
    ("flipped", |bytes, rng| {
        let at = rng.below(bytes.len());
        bytes[at] ^= 1 << rng.below(8);
    }),
    ("zeroed in part", |bytes, rng| {
        let at = rng.below(bytes.len());
        let end = bytes.len().min(at + 4_096);
        bytes[at..end].fill(0);
    }),
    ("zeroed", |bytes, _| bytes.fill(0)),
];

/// Damages each file of one window in turn, in every way.
#[test]
fn damage_affects_one_window_and_is_reported_once() {
    let rounds = if evenkeel_testing::is_soak() { 200 } else { 4 };
    let intact = tempfile::tempdir().unwrap();
    let store = HistoryStore::new(intact.path(), retention());
    put(&store, 0..1_080);
    store.close();
    drop(store);
    let window = "v1/events-7200000";
    let mut rng = Rng::from_seed(7);
    let mut reported = 0;
    for round in 0..rounds {
        for (kind, damage) in DAMAGES {
            for entry in fs::read_dir(intact.path().join(window)).unwrap() {
                let name = entry.unwrap().file_name();
                let folder = tempfile::tempdir().unwrap();
                copy(intact.path(), folder.path());
                let path = folder.path().join(window).join(&name);
                if path.is_dir() {
                    continue;
                }
                let mut bytes = fs::read(&path).unwrap();
                damage(&mut bytes, &mut rng);
                fs::write(&path, &bytes).unwrap();

                let case = format!("{name:?} {kind}, round {round}");
                let store = HistoryStore::new(folder.path(), retention());
                let first = read(&store, 0, u64::MAX);
                let numbers = read(&store, 0, u64::MAX);
                let is_intact = |number: &&u64| !(360..720).contains(*number);
                assert_eq!(numbers.iter().filter(is_intact).count(), 720, "{case}");
                assert!(
                    numbers.len() >= first.len(),
                    "{case}: the remaining records stay readable"
                );
                let lost = store.take_losses();
                assert!(lost.len() <= 1, "{case}: {lost:?}");
                assert!(
                    numbers.len() == 1_080 || lost.len() == 1,
                    "{case}: {} of 1080, and {lost:?}",
                    numbers.len()
                );
                reported += lost.len();
                // The window still accepts records.
                let late = HistoryRecord {
                    name: b"late".to_vec(),
                    ..record(500)
                };
                store.put(&[&late]).unwrap();
                assert_eq!(store.take_losses(), [""; 0], "{case}");
            }
        }
    }
    println!("{reported} losses were reported");
    assert!(reported > 0);
}

fn copy(from: &Path, to: &Path) {
    for entry in fs::read_dir(from).unwrap() {
        let (from, to) = (entry.as_ref().unwrap().path(), to.join(entry.unwrap().file_name()));
        if from.is_dir() {
            fs::create_dir(&to).unwrap();
            copy(&from, &to);
        } else {
            fs::copy(from, to).unwrap();
        }
    }
}

#[test]
fn a_window_damaged_while_open_stays_usable() {
    let folder = tempfile::tempdir().unwrap();
    let store = HistoryStore::new(
        folder.path(),
        Retention {
            events: Duration::from_secs(1_000 * 3_600),
            ..retention()
        },
    );
    // The records exceed the page cache, so that some pages are read from disk.
    for number in (0..40_000).step_by(500) {
        let records: Vec<HistoryRecord> = (number..number + 500)
            .map(|number| HistoryRecord {
                value: vec![7; 1_000],
                ..record(number)
            })
            .collect();
        store.put(&records.iter().collect::<Vec<_>>()).unwrap();
    }
    let mut file = OpenOptions::new()
        .write(true)
        .open(folder.path().join("v1/events-3600000/db"))
        .unwrap();
    file.seek(SeekFrom::Start(1024 * 1024)).unwrap();
    file.write_all(&vec![0xab; 64 * 1024]).unwrap();
    let mut count = 0;
    let scan = |count: &mut u64| {
        *count = 0;
        store.scan(RecordSeries::Events, &[], &[0xff; 9], &mut |_, _| {
            *count += 1;
            ControlFlow::Continue(())
        })
    };
    scan(&mut count).unwrap();
    let lost = store.take_losses();
    scan(&mut count).unwrap();
    println!("{count} of 40000 are left; {lost:?}");
    assert!(
        lost.len() == 1 && count > 0 && count < 40_000,
        "{count} are left; {lost:?}"
    );
    assert_eq!(store.take_losses(), [""; 0]);
    store.put(&[&record(50_000)]).unwrap();
}

#[test]
fn a_scan_closes_the_windows_that_it_has_read() {
    let folder = tempfile::tempdir().unwrap();
    let store = HistoryStore::new(folder.path(), retention());
    put(&store, 0..1_100);
    for (bytes, expected) in [(1_000, 2), (HISTORY_WINDOW_BYTES_MAX, 1)] {
        store.close();
        for window in store.lock().by_id.values_mut() {
            window.bytes = bytes;
        }
        assert_eq!(read(&store, 0, u64::MAX).len(), 1_100);
        let open = store.lock().by_id.values().filter(|window| window.db.is_some()).count();
        assert_eq!(open, expected, "windows of {bytes} bytes");
    }
}
