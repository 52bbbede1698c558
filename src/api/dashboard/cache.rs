//! Results of queries to all peers, which all open pages share. However many pages are open, each query runs at most
//! once at a time, and no page waits long for it.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use evenkeel_control::history::TimelineEvent;
use evenkeel_core::model::PeerId;
use evenkeel_core::sys;
use tokio::sync::watch;
use tokio::time::timeout;

/// Maximum number of different queries whose results are kept.
const ENTRIES_MAX: usize = 64;
/// Time after which a result that no page uses gives way to a new query.
const UNUSED_MAX: Duration = Duration::from_secs(120);

/// The latest result of each query, by its key.
#[derive(Debug)]
pub(crate) struct QueryCache<V>(Arc<Mutex<HashMap<String, Arc<CacheEntry<V>>>>>);

#[derive(Debug)]
struct CacheEntry<V> {
    result: watch::Sender<Option<Arc<V>>>,
    state: Mutex<EntryState>,
}

#[derive(Debug)]
struct EntryState {
    /// Time of the latest result.
    loaded: Option<Instant>,
    is_loading: bool,
    used: Instant,
}

impl<V> Default for QueryCache<V> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<V> Clone for QueryCache<V> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<V> CacheEntry<V> {
    fn lock(&self) -> MutexGuard<'_, EntryState> {
        sys::lock(&self.state)
    }
}

/// Marks an entry as not loading any more when the query ends, also if it fails.
struct LoadingGuard<V>(Arc<CacheEntry<V>>);

impl<V> LoadingGuard<V> {
    /// Stores the result of the query, and wakes the pages that wait for it.
    fn publish(&self, result: V) {
        let Self(entry) = self;
        let result = Some(Arc::new(result));

        // The time and the result change under one lock, so that no page sees the old result with the new time.
        let mut state = entry.lock();
        state.loaded = Some(sys::now());
        entry.result.send_replace(result);
    }
}

impl<V> Drop for LoadingGuard<V> {
    fn drop(&mut self) {
        self.0.lock().is_loading = false;
    }
}

impl<V: Send + Sync + 'static> QueryCache<V> {
    /// Returns the result of the query `key`, and refreshes a result that is missing or older than `max_age`.
    ///
    /// The refresh calls `load` with the previous result, and runs in the background. If it takes longer than `wait`,
    /// this function returns the previous result, or `None` if there is none yet.
    pub(crate) async fn get<F: Future<Output = V> + Send + 'static>(
        &self,
        key: &str,
        max_age: Duration,
        wait: Duration,
        load: impl FnOnce(Option<Arc<V>>) -> F,
    ) -> Option<Arc<V>> {
        let now = sys::now();
        let entry = self.get_or_insert_entry(key, now);
        let mut results = entry.result.subscribe();

        let (previous, was_loading) = {
            let mut state = entry.lock();
            state.used = now;
            let previous = results.borrow_and_update().clone();
            if state.loaded.is_some_and(|loaded| now < loaded + max_age) {
                return previous;
            }
            let was_loading = state.is_loading;
            state.is_loading = true;
            (previous, was_loading)
        };

        if !was_loading {
            let guard = LoadingGuard(Arc::clone(&entry));
            let loading = load(previous.clone());
            sys::spawn(async move { guard.publish(loading.await) });
        }

        let refreshed_in_time = timeout(wait, results.changed())
            .await
            .is_ok_and(|change| change.is_ok());
        if refreshed_in_time {
            results.borrow().clone()
        } else {
            previous
        }
    }

    fn get_or_insert_entry(&self, key: &str, now: Instant) -> Arc<CacheEntry<V>> {
        let mut entries = sys::lock(&self.0);
        if let Some(entry) = entries.get(key) {
            return Arc::clone(entry);
        }

        entries.retain(|_, entry| now < entry.lock().used + UNUSED_MAX);
        if entries.len() >= ENTRIES_MAX {
            let oldest = entries
                .iter()
                .min_by_key(|(_, entry)| entry.lock().used)
                .map(|(key, _)| key.clone());
            if let Some(oldest) = oldest {
                entries.remove(&oldest);
            }
        }

        let state = Mutex::new(EntryState {
            loaded: None,
            is_loading: false,
            used: now,
        });
        let entry = Arc::new(CacheEntry {
            result: watch::Sender::new(None),
            state,
        });
        entries.insert(key.to_owned(), Arc::clone(&entry));
        entry
    }
}

/// The latest events of a period, the newest first.
#[derive(Debug, Default)]
pub(crate) struct EventList {
    pub(crate) events: Vec<TimelineEvent>,
    /// Number of older events in the period that were left out, without those that were not read.
    pub(crate) left_out: usize,
    /// True if some of the older events were not read.
    pub(crate) has_unread: bool,
    /// Peers whose events are missing.
    pub(crate) missing: Vec<PeerId>,
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
    use std::thread;

    use tokio::time::sleep;

    use super::*;

    const MAX_AGE: Duration = Duration::from_secs(10);
    const WAIT: Duration = Duration::from_millis(100);

    /// Returns the result of a query that takes this time and counts its runs.
    async fn run(cache: &QueryCache<u32>, key: &str, took: Duration, runs: &Arc<AtomicU32>) -> Option<u32> {
        let runs = Arc::clone(runs);
        let load = |_| async move {
            sleep(took).await;
            runs.fetch_add(1, Relaxed) + 1
        };
        cache.get(key, MAX_AGE, WAIT, load).await.map(|result| *result)
    }

    #[tokio::test(start_paused = true)]
    async fn a_query_runs_once_for_all_pages_and_again_when_its_result_is_old() {
        let (cache, runs) = (QueryCache::default(), Arc::default());
        let quick = Duration::from_millis(10);
        let both = tokio::join!(run(&cache, "a", quick, &runs), run(&cache, "a", quick, &runs));
        assert_eq!(both, (Some(1), Some(1)));
        sleep(MAX_AGE / 2).await;
        assert_eq!(run(&cache, "a", quick, &runs).await, Some(1));
        assert_eq!(run(&cache, "b", quick, &runs).await, Some(2), "another query");
        sleep(MAX_AGE).await;
        assert_eq!(run(&cache, "a", quick, &runs).await, Some(3));
    }

    #[tokio::test(start_paused = true)]
    async fn a_page_does_not_wait_for_a_slow_query() {
        let (cache, runs) = (QueryCache::default(), Arc::default());
        let slow = Duration::from_secs(1);
        let began = sys::now();
        assert_eq!(run(&cache, "a", slow, &runs).await, None);
        assert_eq!(sys::now() - began, WAIT);
        sleep(slow).await;
        assert_eq!(run(&cache, "a", slow, &runs).await, Some(1));
        sleep(MAX_AGE).await;
        assert_eq!(
            run(&cache, "a", slow, &runs).await,
            Some(1),
            "the previous result is better than none"
        );
    }

    #[test]
    fn a_page_gets_a_result_that_arrives_while_it_looks_for_one() {
        let cache = QueryCache::default();
        let entry = cache.get_or_insert_entry("a", sys::now());
        let mut state = entry.lock();
        let page = thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_time()
                .build()
                .unwrap();
            runtime.block_on(run(&cache, "a", Duration::ZERO, &Arc::default()))
        });
        while entry.result.receiver_count() == 0 {
            thread::yield_now();
        }
        // It goes on until it needs the lock.
        (0..1_000).for_each(|_| thread::yield_now());
        state.loaded = Some(sys::now());
        entry.result.send_replace(Some(Arc::new(7)));
        drop(state);
        assert_eq!(page.join().unwrap(), Some(7));
    }

    #[tokio::test(start_paused = true)]
    async fn the_oldest_result_is_dropped() {
        let (cache, runs) = (QueryCache::default(), Arc::default());
        for key in 0..=ENTRIES_MAX {
            run(&cache, &key.to_string(), Duration::ZERO, &runs).await;
            sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(cache.0.lock().unwrap().len(), ENTRIES_MAX);
        assert!(!cache.0.lock().unwrap().contains_key("0"));
    }

    #[test]
    fn results_about_replaced_nodes_do_not_pile_up() {
        let cache = QueryCache::<u32>::default();
        let began = sys::now();
        for node in 0..100 {
            cache.get_or_insert_entry(&format!("web-{node}"), began + Duration::from_secs(10 * node));
        }
        assert_eq!(sys::lock(&cache.0).len(), 12);
    }
}
