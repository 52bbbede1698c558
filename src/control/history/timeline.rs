//! Merges the histories of several peers, sorted by time and without duplicates. Pure.
//!
//! Most events have an id that is the same on all peers. Events that each peer detects by itself, such as a changed
//! health verdict, are merged if different peers report them at about the same time. Two reports by the same peer are
//! two events. So the count of a flapping node is right, and after a network partition the reports of both sides are
//! shown next to each other.

use std::collections::{BTreeSet, HashMap};

use evenkeel_core::model::{Event, NodeSample, PeerId, SpeedTestResult};

use super::merge_samples::{MergeDimension, SampleMerger};
use super::query::{HistoryKind, HistoryPage, HistoryQuery, RegionSample, Resolution, TimelineItem, TimelinePosition};

/// The maximum time between the reports of different peers about the same event.
pub const NEAR_MS: u64 = 10_000;
/// The maximum delay with which a peer reports an event whose id is the same everywhere: a peer that was frozen or cut
/// off learns of a new leader when it is back. Queries for a page begin this much earlier.
pub const LATE_MS: u64 = 600_000;

/// An event, and the peers that report it.
#[derive(Clone, Debug, PartialEq)]
pub struct TimelineEvent {
    /// The event as the first peer reports it.
    pub event: Event,
    /// All peers that report it.
    pub by: Vec<PeerId>,
    /// The positions of the merged reports of other peers, where these have other ids.
    pub also: Vec<TimelinePosition>,
}

impl TimelineEvent {
    /// Returns all positions of the event. A client may have any of them as its cursor, depending on which peers
    /// responded.
    pub fn places(&self) -> impl Iterator<Item = TimelinePosition> {
        std::iter::once(self.event.position()).chain(self.also.iter().cloned())
    }
}

/// Merges events of several peers. Returns those after a position, at most `limit`.
pub fn merge_events(
    pages: Vec<HistoryPage<Event>>,
    after: Option<&TimelinePosition>,
    limit: usize,
) -> HistoryPage<TimelineEvent> {
    let (reports, end) = collect_complete_items(pages);
    let mut merged = merge_duplicate_reports(reports);
    merged.retain(|item| after.is_none_or(|after| item.position() > *after));

    // The reports are complete only up to `end`. An event shortly before `end` may get further reports from the next
    // page, so it is left for that page, unless this page would then be empty.
    let is_settled = |item: &TimelineEvent| end.as_ref().is_none_or(|end| item.event.at_ms + NEAR_MS <= end.at_ms);
    let settled_count = merged.iter().take_while(|item| is_settled(item)).count();
    let page_length = if settled_count > 0 {
        limit.min(settled_count)
    } else {
        limit
    };
    first_page(merged, page_length, end)
}

/// Returns one report for each event that is among the `offered` ones, and not among the `known` ones.
pub(super) fn select_new_events(known: Vec<Event>, offered: Vec<Event>) -> Vec<Event> {
    let known_ids: BTreeSet<String> = known.iter().map(|event| event.id.clone()).collect();
    let mut reports = [known, offered].concat();
    reports.sort_by_cached_key(TimelineItem::position);

    let merged = merge_duplicate_reports(reports).into_iter();
    let new = merged.filter(|item| item.places().all(|place| !known_ids.contains(&place.name)));
    new.map(|item| item.event).collect()
}

/// Merges the reports about the same event: those with the same id, and those that different peers made about the same
/// subject at about the same time. `reports` is sorted by time.
fn merge_duplicate_reports(reports: Vec<Event>) -> Vec<TimelineEvent> {
    let mut merged: Vec<TimelineEvent> = Vec::new();
    let mut index_by_id: HashMap<String, usize> = HashMap::new();
    let mut indexes_by_subject: HashMap<(&'static str, String), Vec<usize>> = HashMap::new();

    for event in reports {
        let subject = event
            .happened
            .deduplication_key()
            .map(|(kind, name)| (kind, name.to_owned()));
        let with_same_id = index_by_id.get(&event.id).copied();
        let original_index = with_same_id.or_else(|| {
            let with_same_subject = indexes_by_subject.get(subject.as_ref()?)?;
            find_report_by_other_peers(&event, with_same_subject, &merged)
        });

        if let Some(index) = original_index {
            let original = &mut merged[index];
            // A report arrives several times if other peers have copies of it.
            let is_new_id = index_by_id.insert(event.id.clone(), index).is_none();
            if is_new_id {
                original.also.push(event.position());
            }
            if !original.by.contains(&event.peer) {
                original.by.push(event.peer);
            }
            continue;
        }

        index_by_id.insert(event.id.clone(), merged.len());
        if let Some(subject) = subject {
            indexes_by_subject.entry(subject).or_default().push(merged.len());
        }
        merged.push(TimelineEvent {
            by: vec![event.peer.clone()],
            also: Vec::new(),
            event,
        });
    }

    merged
}

/// Returns the last of these indexes into `merged` at which only other peers reported something shortly before `event`.
fn find_report_by_other_peers(event: &Event, indexes: &[usize], merged: &[TimelineEvent]) -> Option<usize> {
    indexes
        .iter()
        .copied()
        .rev()
        .take_while(|&index| event.at_ms - merged[index].event.at_ms <= NEAR_MS)
        .find(|&index| !merged[index].by.contains(&event.peer))
}

impl TimelineItem for TimelineEvent {
    fn position(&self) -> TimelinePosition {
        self.event.position()
    }
}

/// Merges samples of several peers: those of the same node and interval become one.
pub fn merge_samples(pages: Vec<HistoryPage<NodeSample>>, limit: usize) -> HistoryPage<NodeSample> {
    merge_pages(pages, limit, |same| merge_peer_samples(same.iter()))
}

/// Returns a query for a longer time range if the responses to this one have totals of different ranges: a peer that
/// has only coarser samples of the requested range adds up whole intervals. All peers can add up exactly the longer
/// range, so their next totals can be merged.
pub fn widen_totals_query(query: &HistoryQuery, pages: &[HistoryPage<NodeSample>]) -> Option<HistoryQuery> {
    if query.what != HistoryKind::Samples(Resolution::Whole) {
        return None;
    }

    let totals = pages.iter().filter_map(|page| page.items.first());
    let ranges: BTreeSet<(u64, u64)> = totals
        .map(|total| {
            (
                total.at_ms,
                total.at_ms.saturating_add(u64::from(total.interval_s) * 1_000),
            )
        })
        .collect();

    let from_ms = ranges.iter().map(|(begin_ms, _)| *begin_ms).min()?;
    let until_ms = ranges.iter().map(|(_, end_ms)| *end_ms).max()?;
    (ranges.len() > 1).then(|| HistoryQuery {
        from_ms,
        until_ms,
        ..query.clone()
    })
}

/// Merges the results of speed tests. Each result comes from one peer.
pub fn merge_speed_tests(pages: Vec<HistoryPage<SpeedTestResult>>, limit: usize) -> HistoryPage<SpeedTestResult> {
    merge_pages(pages, limit, |same| same.first().cloned())
}

/// Merges samples of regions of several peers.
pub fn merge_region_samples(pages: Vec<HistoryPage<RegionSample>>, limit: usize) -> HistoryPage<RegionSample> {
    merge_pages(pages, limit, |same| {
        let nodes = same.iter().map(|region| region.nodes).max()?;
        Some(RegionSample {
            nodes,
            sample: merge_peer_samples(same.iter().map(|region| &region.sample))?,
        })
    })
}

fn merge_peer_samples<'s>(mut samples: impl Iterator<Item = &'s NodeSample>) -> Option<NodeSample> {
    let first = samples.next()?;
    let mut gathered = SampleMerger::new(MergeDimension::Peers, first, first.at_ms, first.interval_s);
    for sample in samples {
        gathered.add(sample);
    }
    Some(gathered.into_sample())
}

fn merge_pages<T: TimelineItem>(
    pages: Vec<HistoryPage<T>>,
    limit: usize,
    merge: impl Fn(&[T]) -> Option<T>,
) -> HistoryPage<T> {
    let (all, end) = collect_complete_items(pages);
    first_page(
        all.chunk_by(|a, b| a.position() == b.position())
            .filter_map(merge)
            .collect(),
        limit,
        end,
    )
}

/// Returns the first `limit` items. `end` is the position up to which the list is complete.
fn first_page<T: TimelineItem>(mut items: Vec<T>, limit: usize, end: Option<TimelinePosition>) -> HistoryPage<T> {
    let is_cut = items.len() > limit;
    items.truncate(limit);
    let next = if is_cut {
        items.last().map(TimelineItem::position)
    } else {
        end
    };
    HistoryPage { items, next }
}

/// Returns all items up to the earliest end of the incomplete pages, sorted. After that position, items may be missing.
fn collect_complete_items<T: TimelineItem>(pages: Vec<HistoryPage<T>>) -> (Vec<T>, Option<TimelinePosition>) {
    let end = pages.iter().filter_map(|page| page.next.clone()).min();
    let mut all: Vec<(TimelinePosition, T)> = pages
        .into_iter()
        .flat_map(|page| page.items)
        .map(|item| (item.position(), item))
        .collect();
    all.retain(|(place, _)| end.as_ref().is_none_or(|end| place <= end));
    all.sort_by(|(a, _), (b, _)| a.cmp(b));
    (all.into_iter().map(|(_, item)| item).collect(), end)
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::{EventKind, PeerEvent, Verdict, VerdictChange};

    use super::*;

    /// Parses events such as `ams 3 down`: peer ams reports at second 3 that node web-1 is down. `ams 3 started` is the
    /// report of ams that peer waw started. That event has the same id on every peer.
    fn parse_events(lines: &str) -> HistoryPage<Event> {
        let line = |line: &str| {
            let mut words = line.split_whitespace();
            let (peer, at, kind) = (words.next()?, words.next()?.parse::<u64>().ok()?, words.next()?);
            let (id, happened) = match kind {
                "started" => {
                    let waw = PeerEvent {
                        member: "waw".parse().ok()?,
                        region: None,
                    };
                    ("started-waw".to_owned(), EventKind::PeerStarted(waw))
                }
                verdict => {
                    let is = |is| if is == "down" { Verdict::Down } else { Verdict::Up };
                    let was = is(if verdict == "down" { "up" } else { "down" });
                    let change = VerdictChange {
                        node: "web-1".parse().ok()?,
                        pool: "web".parse().ok()?,
                        region: "eu".parse().ok()?,
                        was,
                        verdict: is(verdict),
                        found: String::new(),
                        votes: Vec::new(),
                    };
                    (format!("{peer}-{at}"), EventKind::VerdictChanged(change))
                }
            };
            Some(Event {
                id,
                at_ms: at * 1_000,
                peer: peer.parse().ok()?,
                happened,
            })
        };
        HistoryPage {
            items: lines.split(',').filter_map(line).collect(),
            next: None,
        }
    }

    fn format_events(page: &HistoryPage<TimelineEvent>) -> String {
        let line = |entry: &TimelineEvent| {
            let by: Vec<&str> = entry.by.iter().map(PeerId::as_str).collect();
            let kind = entry
                .event
                .happened
                .deduplication_key()
                .map_or("started", |(kind, _)| kind);
            format!("{} {kind} {}", entry.event.at_ms / 1_000, by.join("+"))
        };
        page.items.iter().map(line).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn events_reported_by_several_peers_are_merged() {
        for (pages, expected) in [
            (&["ams 1 down", "fra 2 down", "waw 3 down"][..], "1 down ams+fra+waw"),
            // Events with the same id are merged, however late a peer reports them.
            (&["ams 1 started", "fra 7200 started"], "1 started ams+fra"),
            (
                &["ams 0 down, ams 3 up, ams 6 down", "fra 1 down, fra 4 up, fra 7 down"],
                "0 down ams+fra, 3 up ams+fra, 6 down ams+fra",
            ),
            // Peer fra started later and missed the first events.
            (
                &["ams 0 down, ams 3 up, ams 6 down", "fra 7 down"],
                "0 down ams, 3 up ams, 6 down ams+fra",
            ),
            // A much later report is another event.
            (&["ams 0 down", "fra 60 down"], "0 down ams, 60 down fra"),
            // The cluster is partitioned.
            (&["ams 0 down", "fra 1 up"], "0 down ams, 1 up fra"),
        ] {
            let pages = pages.iter().map(|lines| parse_events(lines)).collect();
            assert_eq!(format_events(&merge_events(pages, None, 100)), expected);
        }
    }

    /// The number of additional events from each peer that the last events of a page may be merged with.
    const AHEAD: usize = 3;

    #[test]
    fn paging_returns_the_same_events() {
        let peers = [
            "ams 0 down, ams 3 up, ams 6 down, ams 30 up",
            "fra 1 down, fra 4 up, fra 7 down, fra 29 up",
        ];
        let all = merge_events(peers.iter().map(|lines| parse_events(lines)).collect(), None, 100);
        assert_eq!(
            format_events(&all),
            "0 down ams+fra, 3 up ams+fra, 6 down ams+fra, 29 up fra+ams"
        );
        for limit in 1..=4 {
            let mut items = Vec::new();
            let mut after: Option<TimelinePosition> = None;
            loop {
                let from_ms = after
                    .as_ref()
                    .map_or(0, |after| after.at_ms.saturating_sub(2 * NEAR_MS));
                let pages = peers.iter().map(|lines| {
                    let mut page = parse_events(lines);
                    page.items.retain(|event| event.at_ms >= from_ms);
                    let behind = |event: &&Event| after.as_ref().is_none_or(|after| event.position() > *after);
                    let before = page.items.len() - page.items.iter().filter(behind).count();
                    let limit = limit + AHEAD;
                    let is_cut = page.items.len() > before + limit;
                    page.items.truncate(before + limit);
                    page.next = page.items.last().filter(|_| is_cut).map(TimelineItem::position);
                    page
                });
                let page = merge_events(pages.collect(), after.as_ref(), limit);
                assert!(page.items.len() <= limit);
                items.extend(page.items);
                assert!(page.next.is_none() || page.next > after, "the next page starts later");
                after = page.next;
                if after.is_none() {
                    break;
                }
            }
            assert_eq!(
                format_events(&HistoryPage { items, next: None }),
                format_events(&all),
                "{limit} events per page"
            );
        }
    }

    #[test]
    fn samples_are_summed_and_incomplete_ones_left_for_the_next_page() {
        use super::super::encoding::tests::sample;
        let samples_of = |numbers: &[usize]| numbers.iter().map(|number| sample(*number, 0)).collect::<Vec<_>>();
        let cut = HistoryPage {
            next: Some(sample(2, 0).position()),
            items: samples_of(&[1, 2]),
        };
        let page = merge_samples(
            vec![
                cut,
                HistoryPage {
                    items: samples_of(&[1, 3]),
                    next: None,
                },
            ],
            10,
        );
        assert_eq!(
            page.items.iter().map(|sample| sample.node.as_str()).collect::<Vec<_>>(),
            ["web-0001", "web-0002"]
        );
        assert_eq!(page.items[0].requests, 2 * sample(1, 0).requests);
        assert_eq!(page.next, Some(sample(2, 0).position()));
    }
}
