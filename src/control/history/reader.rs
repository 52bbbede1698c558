//! Answers queries from a peer's own history on disk.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use evenkeel_core::model::bounds::HISTORY_ITEMS_MAX;
use evenkeel_core::model::{Event, NodeId, NodeSample, PoolName, RegionName, SpeedTestResult};

use super::archive::is_key_of_copy;
use super::db::DbError;
use super::encoding::{self, NodeNameMode};
use super::merge_samples::{MergeDimension, SampleMerger};
use super::query::{
    HistoryFilter, HistoryPage, HistoryQuery, RegionSample, Resolution, TimelineItem, TimelinePosition,
};
use super::series::{RecordSeries, SampleInterval};
use super::store::{HistoryStore, key, read_key};

/// Reads events. The result also has matching events before the begin of the page, because the caller merges events of
/// several peers and needs them for that.
pub(super) fn read_events(store: &HistoryStore, query: &HistoryQuery) -> Result<HistoryPage<Event>, DbError> {
    read_selected_events(store, query, |key| !is_key_of_copy(key))
}

/// Reads events like [`read_events`], together with the copies of those of other peers.
pub(super) fn read_events_with_copies(
    store: &HistoryStore,
    query: &HistoryQuery,
) -> Result<HistoryPage<Event>, DbError> {
    read_selected_events(store, query, |_| true)
}

fn read_selected_events(
    store: &HistoryStore,
    query: &HistoryQuery,
    is_selected: impl Fn(&[u8]) -> bool,
) -> Result<HistoryPage<Event>, DbError> {
    let from = key(query.from_ms, &[]);
    let until = key(query.until_ms, &[]);
    let mut page = PageBuilder::new(query);
    let HistoryFilter { kind, node, pool, .. } = &query.only;
    let names = [
        kind.as_deref(),
        node.as_ref().map(NodeId::as_str),
        pool.as_ref().map(PoolName::as_str),
    ];

    store.scan(RecordSeries::Events, &from, &until, &mut |key, value| {
        let may_match = names
            .iter()
            .flatten()
            .all(|name| encoding::may_contain_name(value, name));
        if !may_match || !is_selected(key) {
            return ControlFlow::Continue(());
        }
        match encoding::decode_json::<Event>(value) {
            Ok(event) if query.matches_event(&event) => page.push(event),
            // Unknown events of a later version are skipped.
            Ok(_) | Err(_) => ControlFlow::Continue(()),
        }
    })?;
    Ok(page.into_page())
}

/// Reads the results of speed tests.
pub(super) fn read_speed_tests(
    store: &HistoryStore,
    query: &HistoryQuery,
) -> Result<HistoryPage<SpeedTestResult>, DbError> {
    let after = query.after.as_ref();
    let from_ms = after.map_or(query.from_ms, |after| after.at_ms.max(query.from_ms));
    let mut page = PageBuilder::new(query);
    let is_requested = |test: &SpeedTestResult| {
        query.only.matches_speed_test(test) && after.is_none_or(|after| test.position() > *after)
    };

    let from = key(from_ms, &[]);
    let until = key(query.until_ms, &[]);
    store.scan(RecordSeries::SpeedTests, &from, &until, &mut |_, value| {
        match encoding::decode_json(value) {
            Ok(test) if is_requested(&test) => page.push(test),
            // Unknown results of a later version are skipped.
            Ok(_) | Err(_) => ControlFlow::Continue(()),
        }
    })?;
    Ok(page.into_page())
}

/// Collects a page: the last items up to a position, and the first ones after it.
pub(super) struct PageBuilder<T> {
    after: Option<TimelinePosition>,
    limit: usize,
    preceding_items: Vec<T>,
    /// The items of the page itself, which follow the position `after`.
    behind: Vec<T>,
    has_more: bool,
}

impl<T: TimelineItem> PageBuilder<T> {
    pub(super) fn new(query: &HistoryQuery) -> Self {
        Self {
            after: query.after.clone(),
            limit: query.limit(),
            preceding_items: Vec::new(),
            behind: Vec::new(),
            has_more: false,
        }
    }

    /// Adds the next item in order of time. Breaks if the page is full, so that the item belongs to the next page.
    pub(super) fn push(&mut self, item: T) -> ControlFlow<()> {
        let precedes_page = self.after.as_ref().is_some_and(|after| item.position() <= *after);
        if precedes_page {
            if self.preceding_items.len() >= HISTORY_ITEMS_MAX {
                self.preceding_items.drain(..HISTORY_ITEMS_MAX / 2);
            }
            self.preceding_items.push(item);
            return ControlFlow::Continue(());
        }

        // Items of the same time arrive in any order, so all of them are collected before the page is cut.
        let page_items = &mut self.behind;
        let has_same_time = |last: &T| last.position().at_ms == item.position().at_ms;
        if page_items.len() < self.limit || page_items.last().is_some_and(has_same_time) {
            page_items.push(item);
            return ControlFlow::Continue(());
        }

        self.has_more = true;
        ControlFlow::Break(())
    }

    pub(super) fn into_page(mut self) -> HistoryPage<T> {
        self.behind.sort_by_cached_key(TimelineItem::position);
        self.has_more |= self.behind.len() > self.limit;
        self.behind.truncate(self.limit);
        let next = if self.has_more {
            self.behind.last().map(TimelineItem::position)
        } else {
            None
        };

        self.preceding_items.append(&mut self.behind);
        HistoryPage {
            items: self.preceding_items,
            next,
        }
    }
}

/// Reads samples of nodes. `now_ms` is the current time, in milliseconds since 1970.
pub(super) fn read_samples(
    store: &HistoryStore,
    query: &HistoryQuery,
    resolution: Resolution,
    now_ms: u64,
) -> Result<HistoryPage<NodeSample>, DbError> {
    if resolution == Resolution::Whole {
        return read_range_totals(store, query, now_ms);
    }

    let mut page = HistoryPage::default();
    let after = query.after.as_ref();
    let from_ms = after.map_or(query.from_ms, |after| after.at_ms.max(query.from_ms));
    let interval = resolution.sample_interval(query.range_ms());

    scan_samples(store, query, interval, NodeNameMode::Each, from_ms, &mut |sample| {
        add_to_page(&mut page, query, sample)
    })?;
    Ok(page)
}

/// Adds an item to the page, unless it belongs to an earlier page. Breaks if the page is already full.
fn add_to_page<T: TimelineItem>(page: &mut HistoryPage<T>, query: &HistoryQuery, item: T) -> ControlFlow<()> {
    if query.after.as_ref().is_some_and(|after| item.position() <= *after) {
        return ControlFlow::Continue(());
    }
    if page.items.len() == query.limit() {
        page.next = page.items.last().map(TimelineItem::position);
        return ControlFlow::Break(());
    }
    page.items.push(item);
    ControlFlow::Continue(())
}

/// Reads one sample for each node, which covers the whole time range.
///
/// A page has the first `query.limit()` nodes by id that follow the last node of the previous page. The stored samples
/// are sorted by time first, so each page needs a scan of the whole range.
fn read_range_totals(
    store: &HistoryStore,
    query: &HistoryQuery,
    now_ms: u64,
) -> Result<HistoryPage<NodeSample>, DbError> {
    let previous_page_end: Option<NodeId> = query.after.as_ref().and_then(|after| after.name.parse().ok());
    let (interval, range) = choose_samples_for_totals(store, query, now_ms);
    let from_ms = range.start;
    let range_length_s = u32::try_from(range.end.saturating_sub(from_ms) / 1_000).unwrap_or(u32::MAX);

    let mut nodes: BTreeMap<NodeId, SampleMerger> = BTreeMap::new();
    let mut has_more = false;
    scan_samples(store, query, interval, NodeNameMode::Each, from_ms, &mut |sample| {
        if previous_page_end.as_ref().is_some_and(|end| sample.node <= *end) {
            return ControlFlow::Continue(());
        }
        if let Some(merger) = nodes.get_mut(&sample.node) {
            merger.add(&sample);
            return ControlFlow::Continue(());
        }

        let merger = SampleMerger::new(MergeDimension::Time, &sample, from_ms, range_length_s);
        nodes.insert(sample.node, merger);
        if nodes.len() > query.limit() {
            // The node with the highest id belongs to a later page. It cannot come back with a partial total: the page
            // stays full of lower ids, so each further sample of that node is removed here too.
            nodes.pop_last();
            has_more = true;
        }
        ControlFlow::Continue(())
    })?;

    let items: Vec<NodeSample> = nodes.into_values().map(SampleMerger::into_sample).collect();
    let next = if has_more {
        items.last().map(TimelineItem::position)
    } else {
        None
    };
    Ok(HistoryPage { items, next })
}

/// Returns the interval of the samples from which totals are computed, and the time range that the totals cover.
fn choose_samples_for_totals(store: &HistoryStore, query: &HistoryQuery, now_ms: u64) -> (SampleInterval, Range<u64>) {
    let preferred_interval = Resolution::Whole.sample_interval(query.range_ms());
    let interval = store
        .keep
        .stored_interval(preferred_interval, now_ms.saturating_sub(query.from_ms));

    // An old range may only have coarser samples left, so it is widened to whole intervals: with hourly samples, the
    // totals for 10:20 to 10:40 cover 10:00 to 11:00.
    let mut from_ms = query.from_ms;
    let mut until_ms = query.until_ms;
    if interval != preferred_interval
        && let Some(interval_ms) = interval.interval_ms()
    {
        from_ms = from_ms / interval_ms * interval_ms;
        until_ms = until_ms.checked_next_multiple_of(interval_ms).unwrap_or(until_ms);
    }
    (interval, from_ms..until_ms)
}

/// Reads samples of regions.
pub(super) fn read_region_samples(
    store: &HistoryStore,
    query: &HistoryQuery,
    resolution: Resolution,
) -> Result<HistoryPage<RegionSample>, DbError> {
    let mut page = HistoryPage::default();
    let after = query.after.as_ref();
    let from_ms = after.map_or(query.from_ms, |after| after.at_ms.max(query.from_ms));

    // The samples of one time are merged by region, and move to the page when the next time begins.
    let mut at_ms = 0;
    let mut regions: BTreeMap<RegionName, (usize, SampleMerger)> = BTreeMap::new();
    let interval = resolution.sample_interval(query.range_ms());
    scan_samples(store, query, interval, NodeNameMode::First, from_ms, &mut |sample| {
        if sample.at_ms != at_ms {
            at_ms = sample.at_ms;
            add_regions_to_page(&mut page, query, std::mem::take(&mut regions))?;
        }

        match regions.get_mut(&sample.region) {
            Some((node_count, merger)) => {
                *node_count += 1;
                merger.add(&sample);
            }
            None => {
                let merger = SampleMerger::new(MergeDimension::Nodes, &sample, sample.at_ms, sample.interval_s);
                regions.insert(sample.region, (1, merger));
            }
        }
        ControlFlow::Continue(())
    })?;

    // Adds the regions of the last time. If the scan stopped at a full page, `regions` is empty.
    let _ = add_regions_to_page(&mut page, query, regions);
    Ok(page)
}

/// Adds a sample for each region, from its number of nodes and their merged samples. Breaks if the page is full.
fn add_regions_to_page(
    page: &mut HistoryPage<RegionSample>,
    query: &HistoryQuery,
    regions: BTreeMap<RegionName, (usize, SampleMerger)>,
) -> ControlFlow<()> {
    for (nodes, merger) in regions.into_values() {
        let sample = merger.into_sample();
        add_to_page(page, query, RegionSample { nodes, sample })?;
    }
    ControlFlow::Continue(())
}

type SampleVisitor<'a> = &'a mut dyn FnMut(NodeSample) -> ControlFlow<()>;

/// Reads all samples of this resolution from a time on, sorted by time and node. Recent intervals that were not
/// computed yet are computed from finer samples.
fn scan_samples(
    store: &HistoryStore,
    query: &HistoryQuery,
    interval: SampleInterval,
    names: NodeNameMode,
    from_ms: u64,
    take: SampleVisitor<'_>,
) -> Result<(), DbError> {
    let Some(interval_ms) = interval.interval_ms() else {
        // These are the finest samples, so there are none to compute them from.
        scan_stored_samples(store, &query.only, interval, names, from_ms..query.until_ms, take)?;
        return Ok(());
    };

    // The first interval may begin before the requested time.
    let begin_ms = from_ms / interval_ms * interval_ms;
    let range = begin_ms..query.until_ms;
    let mut stored_until_ms = begin_ms;
    let mut has_visitor_stopped = false;
    let last_record_ms = scan_stored_samples(store, &query.only, interval, names, range, &mut |sample| {
        stored_until_ms = sample.at_ms + interval_ms;
        let next = take(sample);
        has_visitor_stopped = next.is_break();
        next
    })?;

    if has_visitor_stopped {
        Ok(())
    } else {
        // If the stored intervals lack a node, so do their finer samples. Only the last one may be partly written.
        let pending_from_ms = stored_until_ms.max(last_record_ms);
        compute_samples(store, &query.only, interval, pending_from_ms..query.until_ms, take)
    }
}

/// Merges finer samples into one sample for each node and `interval`, such as twelve of five minutes into an hour.
/// Calls `take` with the results, sorted by time and node, until it breaks.
pub(super) fn compute_samples(
    store: &HistoryStore,
    only: &HistoryFilter,
    interval: SampleInterval,
    range: Range<u64>,
    take: SampleVisitor<'_>,
) -> Result<(), DbError> {
    let Some((interval_ms, finer)) = interval.interval_ms().zip(interval.finer_interval()) else {
        return Ok(());
    };
    let interval_s = u32::try_from(interval_ms / 1_000).unwrap_or(u32::MAX);

    if range.is_empty() {
        return Ok(());
    }

    let mut current = IntervalMerger::new(range.start, interval_s);
    let mut has_visitor_stopped = false;
    let query = HistoryQuery {
        only: only.clone(),
        ..HistoryQuery::all_samples(range)
    };
    scan_samples(store, &query, finer, NodeNameMode::Each, query.from_ms, &mut |sample| {
        // Samples arrive in order of time, so the first sample of another interval completes the current interval.
        let begin_ms = sample.at_ms / interval_ms * interval_ms;
        if begin_ms != current.begin_ms {
            let completed = std::mem::replace(&mut current, IntervalMerger::new(begin_ms, interval_s));
            if completed.emit_samples(take).is_break() {
                has_visitor_stopped = true;
                return ControlFlow::Break(());
            }
        }
        current.add(sample);
        ControlFlow::Continue(())
    })?;

    if !has_visitor_stopped {
        // No later sample completes the last interval.
        let _ = current.emit_samples(take);
    }
    Ok(())
}

/// Merges the finer samples within one interval into one sample for each node.
struct IntervalMerger {
    begin_ms: u64,
    interval_s: u32,
    nodes: BTreeMap<NodeId, SampleMerger>,
    /// The time of the last added sample.
    last_at_ms: Option<u64>,
    /// The seconds of the interval that the added samples cover.
    covered_s: u32,
}

impl IntervalMerger {
    fn new(begin_ms: u64, interval_s: u32) -> Self {
        Self {
            begin_ms,
            interval_s,
            nodes: BTreeMap::new(),
            last_at_ms: None,
            covered_s: 0,
        }
    }

    fn add(&mut self, sample: NodeSample) {
        // The samples of all nodes of one time follow each other and have the same length, which counts only once.
        if self.last_at_ms != Some(sample.at_ms) {
            self.last_at_ms = Some(sample.at_ms);
            self.covered_s = self.covered_s.saturating_add(sample.interval_s);
        }

        match self.nodes.get_mut(&sample.node) {
            Some(merger) => merger.add(&sample),
            None => {
                let merger = SampleMerger::new(MergeDimension::Time, &sample, self.begin_ms, self.interval_s);
                self.nodes.insert(sample.node, merger);
            }
        }
    }

    /// Calls `take` with the merged sample of each node, until it breaks.
    fn emit_samples(self, take: SampleVisitor<'_>) -> ControlFlow<()> {
        for merger in self.nodes.into_values() {
            take(merger.into_interval_sample(self.covered_s))?;
        }
        ControlFlow::Continue(())
    }
}

/// Reads the stored samples of a resolution. Records that cannot contain the requested node are not decompressed.
/// Returns the time of the last record that it has passed, or 0.
fn scan_stored_samples(
    store: &HistoryStore,
    only: &HistoryFilter,
    interval: SampleInterval,
    names: NodeNameMode,
    range: Range<u64>,
    take: SampleVisitor<'_>,
) -> Result<u64, DbError> {
    let from = key(range.start, &[]);
    let until = key(range.end, &[]);
    // The time and the last node of the previous record.
    let mut previous_at_ms = 0;
    let mut previous_last_node: Vec<u8> = Vec::new();

    store.scan(RecordSeries::Samples(interval), &from, &until, &mut |key, value| {
        let Some((at_ms, last_node)) = read_key(key) else {
            return ControlFlow::Continue(());
        };
        // The records of one time are sorted by node, and the key of each names its last one.
        let lacks_node = only.node.as_ref().is_some_and(|node| {
            let node = node.as_str().as_bytes();
            let is_in_earlier_record = previous_at_ms == at_ms && node <= previous_last_node.as_slice();
            is_in_earlier_record || node > last_node
        });
        previous_at_ms = at_ms;
        previous_last_node = last_node.to_vec();
        if lacks_node {
            return ControlFlow::Continue(());
        }

        let samples = encoding::decode_samples(at_ms, value, names, |node, pool, region| {
            only.matches_node(node, pool, region)
        });
        for sample in samples.unwrap_or_default() {
            take(sample)?;
        }
        ControlFlow::Continue(())
    })?;
    Ok(previous_at_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    impl TimelineItem for TimelinePosition {
        fn position(&self) -> TimelinePosition {
            self.clone()
        }
    }

    #[test]
    fn pages_contain_each_item_once_even_with_equal_times() {
        // On disk, items with the same time can have any order.
        let all = ["1-c", "1-a", "1-b", "2-e", "2-d", "3-f"].map(|place| place.parse::<TimelinePosition>().unwrap());
        let mut sorted = all.clone();
        sorted.sort();
        for limit in 1..=all.len() + 1 {
            let (mut query, mut found) = (
                HistoryQuery {
                    limit,
                    ..HistoryQuery::all_samples(0..10)
                },
                Vec::new(),
            );
            loop {
                let mut page = PageBuilder::new(&query);
                let _ = all.iter().try_for_each(|item| page.push(item.clone()));
                let HistoryPage { items, next } = page.into_page();
                let new: Vec<TimelinePosition> = items
                    .into_iter()
                    .filter(|item| Some(item) > query.after.as_ref())
                    .collect();
                assert!(new.len() <= limit, "{new:?}");
                found.extend(new);
                query.after = next;
                if query.after.is_none() {
                    break;
                }
            }
            assert_eq!(found, sorted, "{limit} items per page");
        }
    }
}
