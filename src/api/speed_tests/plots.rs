//! Plots of a node's speed, from the speed tests in the history.

use std::ops::Range;
use std::sync::Arc;

use evenkeel_control::history::{HistoryFilter, HistoryKind, HistoryQuery};
use evenkeel_core::model::bounds::HISTORY_ITEMS_MAX;
use evenkeel_core::model::{NodeId, SpeedTestResult};
use evenkeel_core::sys;
use maud::{Markup, html};

use crate::api::dashboard::plot::{Plot, PlottedValue, draw};
use crate::api::dashboard::{Dashboard, TimeRange};
use crate::api::operation::HOUR_MS;
use crate::peer::Handles;

/// Number of intervals in a plot.
const INTERVALS: u64 = 240;
/// Longest time for which a plot shows a result if no other test follows. Tests are rare, so mere dots would hardly be
/// visible.
const RESULT_SHOWN_MS: u64 = 24 * HOUR_MS;
/// Maximum number of pages of the history for one plot.
const PAGES_MAX: usize = 32;

impl Dashboard {
    /// Returns the speed tests for the plots of a node, the oldest first; `None` while they are read for the first
    /// time.
    pub(crate) async fn past_speed_tests_if_loaded(
        &self,
        node: &NodeId,
        range: TimeRange,
    ) -> Option<Arc<Vec<SpeedTestResult>>> {
        let key = format!("{node} {range:?}");
        let load = |_| load_tests(self.handles.clone(), node.clone(), range.bounds(sys::wall_now_ms()));
        self.speed_tests
            .get(&key, range.length.max_age(), Self::PATIENCE, load)
            .await
    }
}

/// Reads the last test of a node before a period, and the last one in each of its intervals.
async fn load_tests(handles: Handles, node: NodeId, period: Range<u64>) -> Vec<SpeedTestResult> {
    let mut query = HistoryQuery {
        what: HistoryKind::SpeedTests,
        from_ms: period.start.saturating_sub(RESULT_SHOWN_MS),
        until_ms: period.end,
        after: None,
        limit: HISTORY_ITEMS_MAX,
        only: HistoryFilter {
            node: Some(node),
            ..HistoryFilter::default()
        },
    };
    let interval_of = |test: &SpeedTestResult| test.at_ms.saturating_sub(period.start) / interval_ms(&period);

    let mut tests: Vec<SpeedTestResult> = Vec::new();
    for _ in 0..PAGES_MAX {
        let (page, _) = handles.past_speed_tests(query.clone()).await;
        for test in page.items {
            if tests.last().is_some_and(|last| interval_of(last) == interval_of(&test)) {
                tests.pop();
            }
            tests.push(test);
        }
        query.after = page.next;
        if query.after.is_none() {
            break;
        }
    }
    tests
}

fn interval_ms(period: &Range<u64>) -> u64 {
    ((period.end - period.start) / INTERVALS).max(1)
}

/// Draws the download and upload speeds of a node.
pub(crate) fn speed_plots(tests: &[SpeedTestResult], period: &Range<u64>) -> Markup {
    let plot = |title, speed: fn(&SpeedTestResult) -> Option<f64>| {
        let results: Vec<_> = tests.iter().map(|test| (test.at_ms, speed(test))).collect();
        draw(&Plot {
            title,
            unit: "Mbit/s",
            period: period.clone(),
            values: latest_in_each_interval(&results, period),
        })
    };
    html! {
        (plot("Download speed", |test| test.download_mbps))
        (plot("Upload speed", |test| test.upload_mbps))
    }
}

/// Returns the latest speed at the end of each interval. `results` has the time and the speed of each test, the oldest
/// first. A test without a speed leaves a gap.
fn latest_in_each_interval(results: &[(u64, Option<f64>)], period: &Range<u64>) -> Vec<PlottedValue> {
    let interval_ms = interval_ms(period);
    let mut values = Vec::new();
    for index in 0..INTERVALS {
        let at_ms = period.start + index * interval_ms;
        let known = results.partition_point(|(tested_ms, _)| *tested_ms < at_ms + interval_ms);
        if let Some(&(tested_ms, Some(mbps))) = results[..known].last()
            && at_ms.saturating_sub(tested_ms) < RESULT_SHOWN_MS
        {
            values.push(PlottedValue {
                at_ms,
                interval_ms,
                value: Some(mbps),
            });
        }
    }
    values
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_speed_is_shown_until_the_next_test_or_for_a_day() {
        let results = [
            (5 * HOUR_MS, Some(50.0)),
            (12 * HOUR_MS, None),
            (100 * HOUR_MS, Some(2.0)),
        ];
        let values = latest_in_each_interval(&results, &(10 * HOUR_MS..250 * HOUR_MS));
        let by_hour: Vec<_> = values
            .iter()
            .map(|point| (point.at_ms / HOUR_MS, point.value))
            .collect();

        let mut expected = vec![(10, Some(50.0)), (11, Some(50.0))];
        expected.extend((100..124).map(|hour| (hour, Some(2.0))));
        assert_eq!(by_hour, expected);
    }
}
