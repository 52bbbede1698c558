//! Plots of requests, errors, response times, connections and health, and the links that select their period.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use evenkeel_control::history::HistoryFilter;
use evenkeel_core::sys;
use maud::{Markup, html};

use super::traffic::{TrafficHistory, TrafficPoint, load_traffic};
use crate::api::dashboard::plot::{Plot, PlottedValue, draw};
use crate::api::dashboard::{Dashboard, PageContext, RangeLength, TimeRange, TimeStyle, pending_notice, time_element};
use crate::api::operation::join_values;

impl RangeLength {
    /// Returns the time after which the plots of a period are read again.
    pub(crate) fn max_age(self) -> Duration {
        Duration::from_secs(match self {
            Self::Hour => 10,
            Self::Day => 60,
            Self::Week | Self::Month => 300,
        })
    }
}

impl Dashboard {
    /// Returns the traffic of the nodes that match `only`; `None` while it is read for the first time.
    pub(crate) async fn traffic_if_loaded(&self, only: HistoryFilter, range: TimeRange) -> Option<Arc<TrafficHistory>> {
        let key = format!("{range:?} {only:?}");
        let load = |previous| load_traffic(self.handles.clone(), only, range.bounds(sys::wall_now_ms()), previous);
        self.traffic
            .get(&key, range.length.max_age(), Self::PATIENCE, load)
            .await
    }
}

/// Draws the traffic of a period.
pub(crate) fn traffic_plots(history: Option<&TrafficHistory>, period: &Range<u64>) -> Markup {
    let Some(history) = history else {
        return pending_notice("history");
    };

    let plot = |title, unit, value: PointReader| draw_history(history, period, title, unit, value);
    html! {
        div.plots {
            (plot("Requests", "/s", |point| per_second(point.requests, point.interval_s)))
            (plot("Errors", "/s", |point| per_second(point.errors, point.interval_s)))
            (plot("Response time", "ms", |point| point.response_ms))
            (plot("Connections", "", |point| point.connections))
        }
        @if !history.missing.is_empty() {
            p.quiet {
                "Without the data of "
                (join_values(&history.missing))
                ", which did not respond."
            }
        }
    }
}

/// Draws the health score of a node, and the latency of its checks.
pub(crate) fn health_plots(history: &TrafficHistory, period: &Range<u64>) -> Markup {
    html! {
        (draw_history(history, period, "Health score", "", |point| point.health_score))
        (draw_history(history, period, "Latency", "ms", |point| point.latency_ms))
    }
}

/// A function that selects the plotted value of an interval.
type PointReader = fn(&TrafficPoint) -> Option<f64>;

fn draw_history(
    history: &TrafficHistory,
    period: &Range<u64>,
    title: &'static str,
    unit: &'static str,
    value: PointReader,
) -> Markup {
    let point = |point: &TrafficPoint| PlottedValue {
        at_ms: point.at_ms,
        interval_ms: u64::from(point.interval_s) * 1_000,
        value: value(point),
    };
    draw(&Plot {
        title,
        unit,
        period: period.clone(),
        values: history.points.iter().map(point).collect(),
    })
}

fn per_second(count: u64, seconds: u32) -> Option<f64> {
    Some(count as f64 / f64::from(seconds.max(1)))
}

/// Shows the history of a page's subject, with links that select its period.
pub(crate) fn history_section(history: Option<&TrafficHistory>, range: TimeRange, page: &PageContext) -> Markup {
    html! {
        section aria-labelledby="traffic" {
            h2 #traffic { "History" }
            (range_links(range, page))
            (traffic_plots(history, &range.bounds(page.now_ms)))
        }
    }
}

/// Shows the links that select the length of the period, and the ones to the period before and after.
pub(crate) fn range_links(range: TimeRange, page: &PageContext) -> Markup {
    let PageContext { query, now_ms, .. } = page;
    let path = page.path();
    let now_ms = *now_ms;
    let period = range.bounds(now_ms);
    let earlier = range.previous_until_ms(now_ms).to_string();

    html! {
        nav.range aria-label="Period" {
            ul {
                @for length in RangeLength::ALL {
                    li {
                        a href=(query.link(path, &[("range", length.name())]))
                            aria-current=[(length == range.length).then_some("true")] data-part { (length.name()) }
                    }
                }
                li { a href=(query.link(path, &[("until", &earlier)])) data-part { "earlier" } }
                @if let Some(until) = range.next_until(now_ms) {
                    li { a href=(query.link(path, &[("until", &until)])) data-part { "later" } }
                }
            }
            @if range.until_ms.is_some() {
                p.quiet {
                    (time_element(period.start, TimeStyle::Full)) " to " (time_element(period.end, TimeStyle::Full))
                }
            }
        }
    }
}
