//! Reads the data of a report from the histories of all peers, one page at a time.

use std::collections::{BTreeSet, HashSet};
use std::ops::Range;

use evenkeel_control::history::{HistoryKind, HistoryPage, HistoryQuery, Resolution};
use evenkeel_core::model::{NodeSample, PeerId};
use evenkeel_core::report::ReportBuilder;

use super::query_with_largest_page;
use crate::api::operation::HOUR_MS;
use crate::peer::Handles;

const DAY_MS: u64 = 24 * HOUR_MS;

/// Runs the queries of one report.
pub(super) struct ReportReader<'h> {
    handles: &'h Handles,
    period: Range<u64>,
    /// The peers that have failed a query.
    missing: BTreeSet<PeerId>,
}

impl<'h> ReportReader<'h> {
    pub(super) fn new(handles: &'h Handles, period: Range<u64>) -> Self {
        Self {
            handles,
            period,
            missing: BTreeSet::new(),
        }
    }

    /// Adds all data of the period to a report. Returns the peers that did not respond to every query.
    pub(super) async fn read_into(mut self, report: &mut ReportBuilder) -> Vec<PeerId> {
        for query in sample_queries(&self.period) {
            self.read_samples(query, &mut |sample| report.add_sample(sample)).await;
        }
        self.read_short_trends(report).await;
        self.read_speed_tests(report).await;
        self.read_ended_plans(report).await;
        Vec::from_iter(self.missing)
    }

    async fn read_samples(&mut self, query: HistoryQuery, add: &mut (dyn FnMut(&NodeSample) + Send)) {
        let handles = self.handles;
        read_pages(
            query,
            &mut self.missing,
            |query| handles.samples(query, None),
            |sample| add(&sample),
        )
        .await;
    }

    /// Reads ever finer samples of the nodes that have too few values for a trend, such as new nodes.
    async fn read_short_trends(&mut self, report: &mut ReportBuilder) {
        for (resolution, interval_s) in [
            (Resolution::Hour, 3_600),
            (Resolution::FiveMinutes, 300),
            (Resolution::Measured, 0),
        ] {
            let Some((nodes, period)) = report.restart_short_trends(interval_s) else {
                continue;
            };

            let until_ms = period.end.min(self.period.end);
            let mut query = query_with_largest_page(HistoryKind::Samples(resolution), period.start, until_ms);
            // A query can select one node or all nodes.
            if nodes.len() == 1 {
                query.only.node = nodes.first().cloned();
            }
            let mut add = |sample: &NodeSample| {
                if nodes.contains(&sample.node) {
                    report.add_trend_sample(sample);
                }
            };
            self.read_samples(query, &mut add).await;
        }
    }

    /// Reads the stored speed tests, and the recent ones, which may be only in memory.
    async fn read_speed_tests(&mut self, report: &mut ReportBuilder) {
        let handles = self.handles;
        let (recent, missing) = handles.speed_tests.all_results(None).await;
        self.missing.extend(missing);

        let mut unstored: HashSet<String> = recent.iter().map(|test| test.id.clone()).collect();
        let query = query_with_largest_page(HistoryKind::SpeedTests, self.period.start, self.period.end);
        let read_page = |query| handles.past_speed_tests(query);
        read_pages(query, &mut self.missing, read_page, |test| {
            unstored.remove(&test.id);
            report.add_speed_test(&test);
        })
        .await;

        for test in &recent {
            if test.at_ms >= self.period.start && unstored.contains(&test.id) {
                report.add_speed_test(test);
            }
        }
    }

    async fn read_ended_plans(&mut self, report: &mut ReportBuilder) {
        let handles = self.handles;
        // A search through all events of a month could take longer than peers wait for each other.
        for mut query in daily_queries(HistoryKind::Events, &self.period) {
            query.only.kind = Some("plan_ended".to_owned());
            let read_page = |query| handles.timeline(query);
            read_pages(query, &mut self.missing, read_page, |item| {
                report.add_event(&item.event);
            })
            .await;
        }
    }
}

/// Returns the queries for the samples of a period, with an interval that gives some dozens of values for each node.
fn sample_queries(period: &Range<u64>) -> Vec<HistoryQuery> {
    let resolution = match (period.end - period.start) / HOUR_MS {
        0..6 => Resolution::FiveMinutes,
        6..=48 => Resolution::Hour,
        _ => {
            // The days begin at a full hour, so that no hourly sample is split between two of them.
            let days = period.start / HOUR_MS * HOUR_MS..period.end;
            return daily_queries(HistoryKind::Samples(Resolution::Whole), &days);
        }
    };
    vec![query_with_largest_page(
        HistoryKind::Samples(resolution),
        period.start,
        period.end,
    )]
}

/// Returns a query for each 24 hours of a period.
fn daily_queries(kind: HistoryKind, period: &Range<u64>) -> Vec<HistoryQuery> {
    let days = (period.end - period.start).div_ceil(DAY_MS);
    (0..days)
        .map(|day| period.start + day * DAY_MS)
        .map(|from_ms| query_with_largest_page(kind, from_ms, period.end.min(from_ms + DAY_MS)))
        .collect()
}

/// Passes the items of all pages of a query to `add`, and notes the peers that are missing in any page. The timeout of
/// the request limits the number of pages, so that no report silently lacks the last ones.
async fn read_pages<T, P>(
    mut query: HistoryQuery,
    missing: &mut BTreeSet<PeerId>,
    read_page: impl Fn(HistoryQuery) -> P,
    mut add: impl FnMut(T),
) where
    P: Future<Output = (HistoryPage<T>, Vec<PeerId>)>,
{
    loop {
        let (page, missing_in_page) = read_page(query.clone()).await;
        missing.extend(missing_in_page);
        for item in page.items {
            add(item);
        }

        query.after = page.next;
        if query.after.is_none() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use evenkeel_control::history::TimelinePosition;

    use super::*;

    #[tokio::test]
    async fn all_pages_are_read_and_a_peer_that_fails_one_is_named() {
        let peer: PeerId = "waw-1".parse().unwrap();
        let read_page = |query: HistoryQuery| {
            let at_ms = query.after.map_or(1, |after| after.at_ms + 1);
            let next = (at_ms < 100).then(|| TimelinePosition {
                at_ms,
                name: String::new(),
            });
            let missing = if at_ms == 70 { vec![peer.clone()] } else { Vec::new() };
            ready((
                HistoryPage {
                    items: vec![at_ms],
                    next,
                },
                missing,
            ))
        };

        let mut missing = BTreeSet::new();
        let mut sum = 0;
        let query = query_with_largest_page(HistoryKind::Events, 0, 1_000);
        read_pages(query, &mut missing, read_page, |item: u64| sum += item).await;
        assert_eq!((sum, missing), (5_050, BTreeSet::from([peer])));
    }
}
