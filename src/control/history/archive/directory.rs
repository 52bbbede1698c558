//! The stores that a cluster has had, and who has their records now. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use evenkeel_cluster::gossip::PeerRow;
use evenkeel_cluster::link::PeerCall;
use evenkeel_cluster::wire::Query;
use evenkeel_core::model::PeerId;
use evenkeel_core::settings::CatalogLevel;
use serde::{Deserialize, Serialize};

use crate::history::query::{HistoryKind, HistoryQuery};

/// Maximum number of stores that a peer remembers, and that it inherits.
pub(super) const STORES_MAX: usize = 512;
/// Time by which an heir may be behind the end of its peer, in milliseconds. No more is lost then than at any stop: the
/// last interval.
const HEIR_DELAY_MS: u64 = 15_000;
/// Time by which the saved stores of a peer may be older than its stop, in milliseconds. They are saved every five minutes.
const RESUMED_SLACK_MS: u64 = 360_000;
/// The difference between the clocks of peers that the history tolerates, in milliseconds.
const CLOCK_DIFFERENCE_MAX_MS: u64 = 10_000;

/// The name of the history that one peer has written on one disk.
#[derive(Clone, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub struct StoreName {
    /// The peer that has written it.
    pub peer: PeerId,
    /// The time at which it began, in milliseconds since 1970; 0 if version 0.3 or earlier began it.
    pub since_ms: u64,
}

/// Returns the store of another peer; `None` if it has none, or has not said so yet.
pub fn store_of(row: &PeerRow) -> Option<StoreName> {
    let is_of_earlier_version = row.level.is_some_and(|level| level < CatalogLevel::V0_4);
    let since_ms = match row.history {
        Some(mark) => mark.since_ms,
        None if is_of_earlier_version && !row.is_transient => 0,
        None => return None,
    };
    Some(StoreName {
        peer: row.id.clone(),
        since_ms,
    })
}

/// A store that a peer has seen or has heard of.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(super) struct KnownStore {
    pub(super) name: StoreName,
    /// The last time at which its peer was known to run.
    pub(super) seen_ms: u64,
    /// The last mark of its events that is known.
    pub(super) changed: u64,
    /// The mark up to which the peer that knows this has its events; 0: it has none.
    pub(super) copied: u64,
    /// The time for which it lacks samples, because its data folder was restored from a snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) gap: Option<Range<u64>>,
}

impl KnownStore {
    /// Returns the time in which the peer was seen to run before `started_ms`, and of which its folder knows nothing.
    pub(super) fn find_gap(&self, resumed_from_ms: u64, started_ms: u64) -> Option<Range<u64>> {
        let is_of_earlier_run = self.seen_ms + CLOCK_DIFFERENCE_MAX_MS < started_ms;
        let is_folder_older = resumed_from_ms > 0 && resumed_from_ms + RESUMED_SLACK_MS < self.seen_ms;
        (is_of_earlier_run && is_folder_older).then_some(resumed_from_ms..self.seen_ms)
    }
}

/// The stores of other peers, present and past.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct KnownStores(Vec<KnownStore>);

impl KnownStores {
    pub(super) fn get(&self, name: &StoreName) -> Option<&KnownStore> {
        self.0.iter().find(|store| store.name == *name)
    }

    /// Adds news of a store. All its numbers only grow.
    pub(super) fn add(&mut self, news: KnownStore) {
        let Some(store) = self.0.iter_mut().find(|store| store.name == news.name) else {
            self.0.push(news);
            return;
        };
        store.seen_ms = store.seen_ms.max(news.seen_ms);
        store.changed = store.changed.max(news.changed);
        store.copied = store.copied.max(news.copied);
        let gaps = store.gap.take().into_iter().chain(news.gap);
        store.gap = gaps.reduce(|one, other| one.start.min(other.start)..one.end.max(other.end));
    }

    /// Returns the last time at which any of their peers was known to run; 0 if there are none.
    pub(super) fn last_seen_ms(&self) -> u64 {
        self.0.iter().map(|store| store.seen_ms).max().unwrap_or(0)
    }

    /// Adds all that another peer knows. That claims its copies too, so the caller must have its events.
    pub(super) fn add_all(&mut self, other: Self) {
        for store in other.0 {
            self.add(store);
        }
    }

    /// Forgets the stores that ended before this time, and the oldest ones of too many.
    pub(super) fn forget_before(&mut self, before_ms: u64) {
        self.0.retain(|store| store.seen_ms >= before_ms);
        if self.0.len() > STORES_MAX {
            self.0.sort_by_key(|store| std::cmp::Reverse(store.seen_ms));
            self.0.truncate(STORES_MAX);
        }
    }

    /// Returns the names of all stores.
    pub fn names(&self) -> impl Iterator<Item = &StoreName> {
        self.0.iter().map(|store| &store.name)
    }
}

/// The samples of another peer that an heir has.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct InheritedStore {
    /// The store that they come from.
    pub name: StoreName,
    /// The time up to which they are complete; 0 while they are first fetched.
    pub until_ms: u64,
    /// The time up to which an heir has deleted some of them for lack of space; 0 if none has.
    #[serde(default)]
    pub trimmed_until_ms: u64,
}

impl InheritedStore {
    /// Describes a store from which nothing was deleted.
    pub fn new(name: StoreName, until_ms: u64) -> Self {
        Self {
            name,
            until_ms,
            trimmed_until_ms: 0,
        }
    }
}

/// The progress of an heir with a retired peer.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct HandoverProgress {
    /// The incarnation that is retired.
    pub incarnation: u64,
    /// Number of bytes that have arrived.
    pub bytes: u64,
    /// True if the heir has had everything once. It goes on fetching what is new.
    pub is_complete: bool,
    /// The reason why the last attempt has failed.
    pub error: Option<String>,
}

/// The stores that a peer has or knows of.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct StoreDirectory {
    /// Its own store.
    pub own: Option<StoreName>,
    /// The stores whose samples it has.
    pub inherited: Vec<InheritedStore>,
    /// The stores of other peers.
    pub known: KnownStores,
    /// Its progress with each retired peer whose heir it is.
    pub handovers: BTreeMap<PeerId, HandoverProgress>,
}

/// A request for the [`StoreDirectory`] of a peer.
#[derive(Clone, Copy, Debug)]
pub struct DirectoryRequest;

impl PeerCall for DirectoryRequest {
    type Response = StoreDirectory;

    fn query(&self) -> serde_json::Result<Query> {
        Ok(Query::HistoryDirectory)
    }
}

/// The places of the records for a query, beyond the stores that have answered it.
#[derive(Debug, Default, Eq, PartialEq)]
pub struct PastSources {
    /// The inherited stores to ask, each with the peer that has it.
    pub inherited: BTreeMap<StoreName, PeerId>,
    /// The peers of which some records in the range of the query are nowhere.
    pub lost: BTreeSet<PeerId>,
}

impl PastSources {
    /// Finds the sources for a query that the stores in `answered` have answered themselves.
    pub fn find(
        query: &HistoryQuery,
        answered: &BTreeSet<StoreName>,
        directories: &[(PeerId, StoreDirectory)],
    ) -> Self {
        let is_in_range = |time: Range<u64>| time.start < query.until_ms && query.from_ms <= time.end;
        let mut known = KnownStores::default();
        for (_, directory) in directories {
            known.add_all(directory.known.clone());
        }
        let has_gap = |store: &&KnownStore| store.gap.clone().is_some_and(is_in_range);
        let with_gaps: Vec<PeerId> = known
            .0
            .iter()
            .filter(has_gap)
            .map(|store| store.name.peer.clone())
            .collect();
        known.0.retain(|store| !answered.contains(&store.name));

        let mut sources = Self::default();
        if query.what == HistoryKind::Events {
            for store in known.0.iter().filter(|store| store.copied < store.changed) {
                // Old events may have come after the copy, but other peers have recorded those too.
                if is_in_range(store.copied.max(store.name.since_ms)..store.seen_ms) {
                    sources.lost.insert(store.name.peer.clone());
                }
            }
            return sources;
        }

        sources.lost.extend(with_gaps);
        let holders = find_best_holders(directories);
        for (&name, &(store, holder)) in holders.iter().filter(|(name, _)| !answered.contains(**name)) {
            if is_in_range(name.since_ms..store.until_ms) {
                sources.inherited.insert(name.clone(), holder.clone());
            }
            if store.trimmed_until_ms > 0 && is_in_range(name.since_ms..store.trimmed_until_ms) {
                sources.lost.insert(name.peer.clone());
            }
        }
        for store in &known.0 {
            let kept_until_ms = holders.get(&store.name).map(|(kept, _)| kept.until_ms);
            let is_kept = kept_until_ms.is_some_and(|until_ms| store.seen_ms <= until_ms + HEIR_DELAY_MS);
            if !is_kept && is_in_range(kept_until_ms.unwrap_or(store.name.since_ms)..store.seen_ms) {
                sources.lost.insert(store.name.peer.clone());
            }
        }
        sources
    }
}

/// Returns for each inherited store its longest copy, and the peer that has it.
fn find_best_holders(directories: &[(PeerId, StoreDirectory)]) -> BTreeMap<&StoreName, (&InheritedStore, &PeerId)> {
    let mut holders = BTreeMap::new();
    for (peer, directory) in directories {
        for store in directory.inherited.iter().filter(|store| store.until_ms > 0) {
            let best = holders.entry(&store.name).or_insert((store, peer));
            let (best_store, best_peer) = *best;
            if (store.until_ms, peer) > (best_store.until_ms, best_peer) {
                *best = (store, peer);
            }
        }
    }
    holders
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::query::Resolution;

    const MINUTE_MS: u64 = 60_000;
    const SAMPLES: HistoryKind = HistoryKind::Samples(Resolution::Measured);

    fn old() -> StoreName {
        StoreName {
            peer: "old".parse().unwrap(),
            since_ms: 10 * MINUTE_MS,
        }
    }

    /// The directory of a peer that has seen `old` until minute 20, with new events in minute 18.
    fn directory(peer: &str, copied_minute: u64, inherited_minute: Option<u64>) -> (PeerId, StoreDirectory) {
        let known = KnownStore {
            name: old(),
            seen_ms: 20 * MINUTE_MS,
            changed: 18 * MINUTE_MS,
            copied: copied_minute * MINUTE_MS,
            gap: None,
        };
        let inherited = inherited_minute.map(|minute| InheritedStore::new(old(), minute * MINUTE_MS));
        let directory = StoreDirectory {
            known: KnownStores(vec![known]),
            inherited: Vec::from_iter(inherited),
            ..StoreDirectory::default()
        };
        (peer.parse().unwrap(), directory)
    }

    /// Returns the peer that is asked for the samples of `old`, and whether some of its records are lost.
    fn find(what: HistoryKind, minutes: Range<u64>, directories: &[(PeerId, StoreDirectory)]) -> (String, bool) {
        let query = HistoryQuery {
            what,
            ..HistoryQuery::all_samples(minutes.start * MINUTE_MS..minutes.end * MINUTE_MS)
        };
        let sources = PastSources::find(&query, &BTreeSet::new(), directories);
        let asked = sources.inherited.values().map(PeerId::to_string).collect();
        (asked, !sources.lost.is_empty())
    }

    #[test]
    fn lost_samples_are_named_only_for_the_time_in_which_their_peer_ran() {
        let directories = [directory("a", 18, None)];
        for (minutes, is_lost) in [(0..10, false), (0..11, true), (15..16, true), (21..30, false)] {
            assert_eq!(find(SAMPLES, minutes, &directories), (String::new(), is_lost));
        }
    }

    #[test]
    fn the_heir_with_most_samples_answers_and_an_old_copy_hides_no_loss() {
        let stale = [directory("clone", 0, Some(12))];
        assert_eq!(find(SAMPLES, 0..11, &stale), ("clone".to_owned(), false));
        assert_eq!(find(SAMPLES, 0..30, &stale), ("clone".to_owned(), true));

        let both = [directory("clone", 0, Some(12)), directory("heir", 0, Some(20))];
        assert_eq!(find(SAMPLES, 0..30, &both), ("heir".to_owned(), false));
        let unfinished = [directory("heir", 0, Some(0))];
        assert_eq!(find(SAMPLES, 0..30, &unfinished), (String::new(), true));
    }

    #[test]
    fn samples_that_an_heir_has_deleted_for_its_quota_are_named_as_lost() {
        let (heir, mut trimmed) = directory("heir", 0, Some(20));
        trimmed.inherited[0].trimmed_until_ms = 14 * MINUTE_MS;
        let directories = [(heir, trimmed)];

        assert_eq!(find(SAMPLES, 0..30, &directories), ("heir".to_owned(), true));
        assert_eq!(find(SAMPLES, 15..30, &directories), ("heir".to_owned(), false));
    }

    #[test]
    fn the_samples_since_a_restored_snapshot_are_named_as_lost_although_their_peer_answers() {
        let (observer, mut seen) = directory("a", 18, None);
        let store = &mut seen.known.0[0];
        let gap = |resumed_minute: u64, started_ms| store.find_gap(resumed_minute * MINUTE_MS, started_ms);
        assert_eq!(gap(15, 90 * MINUTE_MS), None, "an ordinary start after a long pause");
        assert_eq!(gap(0, 90 * MINUTE_MS), None, "the first start of this version");
        assert_eq!(
            gap(11, 20 * MINUTE_MS + 5_000),
            None,
            "the new run was seen, by another clock"
        );
        store.gap = gap(11, 21 * MINUTE_MS);
        assert_eq!(store.gap, Some(11 * MINUTE_MS..20 * MINUTE_MS));

        let directories = [(observer, seen)];
        for (minutes, is_lost) in [(0..11, false), (12..13, true), (21..30, false)] {
            let query = HistoryQuery::all_samples(minutes.start * MINUTE_MS..minutes.end * MINUTE_MS);
            let sources = PastSources::find(&query, &BTreeSet::from([old()]), &directories);
            assert_eq!(sources.lost.contains(&old().peer), is_lost, "{minutes:?}");
        }
    }

    #[test]
    fn a_store_that_answers_itself_does_not_count_twice() {
        let query = HistoryQuery::all_samples(0..30 * MINUTE_MS);
        let sources = PastSources::find(&query, &BTreeSet::from([old()]), &[directory("heir", 0, Some(15))]);
        assert_eq!(sources, PastSources::default());
    }

    #[test]
    fn events_are_lost_only_after_the_last_copy_of_any_keeper() {
        let behind = [directory("a", 0, None), directory("b", 17, None)];
        assert!(!find(HistoryKind::Events, 0..16, &behind).1);
        assert!(find(HistoryKind::Events, 0..30, &behind).1);
        let complete = [directory("a", 0, None), directory("b", 18, None)];
        assert!(!find(HistoryKind::Events, 0..30, &complete).1);
    }
}
