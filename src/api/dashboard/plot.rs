//! Plots as SVG. Their labels are HTML, so that they have the same size on every screen, and the script can show times
//! in the reader's zone.

use std::fmt::Write;
use std::ops::Range;

use maud::{Markup, html};

use super::format::{TimeStyle, format_measurement, format_number, time_element};

/// Size of the drawing, in its own unit. The stylesheet stretches it to the width of the page.
const WIDTH: f64 = 600.0;
const HEIGHT: f64 = 100.0;
/// Number of sections of the time axis.
const SECTIONS: u64 = 2;
/// Longest period of which the time axis shows hours and minutes, and not days.
const CLOCK_MS_MAX: u64 = 25 * 3_600_000;

/// A measured value over time.
#[derive(Clone, Debug)]
pub(crate) struct Plot {
    pub(crate) title: &'static str,
    pub(crate) unit: &'static str,
    pub(crate) period: Range<u64>,
    /// The intervals with data, the oldest first.
    pub(crate) values: Vec<PlottedValue>,
}

/// The value of one interval; `None` if it was not measured.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct PlottedValue {
    pub(crate) at_ms: u64,
    pub(crate) interval_ms: u64,
    pub(crate) value: Option<f64>,
}

impl PlottedValue {
    fn end_ms(&self) -> u64 {
        self.at_ms + self.interval_ms
    }
}

/// Draws a plot with its latest value, and marks the time without data.
pub(crate) fn draw(plot: &Plot) -> Markup {
    let highest = plot.values.iter().filter_map(|value| value.value).reduce(f64::max);
    let latest = plot.values.last().and_then(|value| value.value);
    let latest = format_measurement(latest, plot.unit);
    let highest_text = format_measurement(highest, plot.unit);
    let axis_max = round_up_to_axis_end(highest.unwrap_or_default());

    html! {
        figure.plot {
            figcaption { span { (plot.title) } " " strong { span.hidden { "latest " } (latest) } }
            div.plot-values aria-hidden="true" {
                @for share in [1.0, 0.5, 0.0] { span { @if highest.is_some() { (format_number(axis_max * share)) } } }
            }
            div.plot-area data-points=(hover_points(plot)) data-unit=(plot.unit)
                data-period=(format!("{},{}", plot.period.start, plot.period.end)) {
                svg viewBox=(format!("0 0 {WIDTH} {HEIGHT}")) preserveAspectRatio="none" role="img"
                    aria-label=(format!("{}: latest {latest}, highest {highest_text}", plot.title)) {
                    @for gap in gaps(plot) {
                        rect.no-data x=(format_x(plot, gap.start)) y="0" height=(HEIGHT)
                            width=(format!("{:.1}", x(plot, gap.end) - x(plot, gap.start))) {}
                    }
                    @for y in [0.0, HEIGHT / 2.0, HEIGHT] { line x1="0" x2=(WIDTH) y1=(y) y2=(y) {} }
                    path d=(line_path(plot, axis_max)) {}
                }
            }
            (time_axis(plot))
            (missing_data_notice(plot))
        }
    }
}

/// Returns pairs of "time,value", from which the script of the page shows the value under the mouse pointer.
fn hover_points(plot: &Plot) -> String {
    let points = plot.values.iter().filter_map(|point| {
        let middle_ms = point.at_ms + point.interval_ms / 2;
        point.value.map(|value| format!("{middle_ms},{value:.3}"))
    });
    points.collect::<Vec<_>>().join(" ")
}

/// Shows evenly spaced times below a plot, or dates if its period is long.
fn time_axis(plot: &Plot) -> Markup {
    let period_ms = plot.period.end - plot.period.start;
    let step = period_ms / SECTIONS;
    let style = if period_ms > CLOCK_MS_MAX {
        TimeStyle::Date
    } else {
        TimeStyle::Clock
    };

    html! {
        div.plot-times aria-hidden="true" {
            @for section in 0..=SECTIONS { (time_element(plot.period.start + section * step, style)) }
        }
    }
}

/// Shows a notice if a plot has no data, or if its data begins later than its period.
fn missing_data_notice(plot: &Plot) -> Markup {
    let Some(first) = plot.values.first() else {
        return html! { p.quiet { "There is no data for this period." } };
    };
    html! {
        @if has_late_begin(plot) {
            p.quiet { "There is no data before " (time_element(first.at_ms, TimeStyle::Full)) "." }
        }
    }
}

/// Returns the parts of the period that are marked as being without data.
fn gaps(plot: &Plot) -> Vec<Range<u64>> {
    let mut gaps = Vec::new();
    let mut end = plot.period.start;
    for value in &plot.values {
        if value.at_ms > end.saturating_add(value.interval_ms) {
            gaps.push(end..value.at_ms.min(plot.period.end));
        }
        end = value.end_ms();
    }
    // The latest intervals are not complete yet.
    let patience = plot.values.last().map_or(0, |last| 3 * last.interval_ms);
    if end.saturating_add(patience) < plot.period.end {
        gaps.push(end..plot.period.end);
    }
    gaps
}

/// Returns true if the data begins later than the period.
fn has_late_begin(plot: &Plot) -> bool {
    plot.values
        .first()
        .is_some_and(|first| first.at_ms > plot.period.start + first.interval_ms)
}

/// Returns the SVG path of the line, with gaps where values are missing. `axis_max` is the value at the top edge.
fn line_path(plot: &Plot, axis_max: f64) -> String {
    let mut path = String::new();
    let mut previous_end = None;
    for point in &plot.values {
        let Some(value) = point.value else {
            previous_end = None;
            continue;
        };

        let half_interval_ms = point.interval_ms / 2;
        let continues_line = previous_end.is_some_and(|end: u64| point.at_ms <= end + half_interval_ms);
        let command = if continues_line { 'L' } else { 'M' };
        let x = format_x(plot, point.at_ms + half_interval_ms);
        let y = HEIGHT - value / axis_max * HEIGHT;

        // `L` draws to the point, and `M` jumps there. `h.1` adds a tiny stroke, which makes an isolated point visible.
        // Writing to a string cannot fail.
        let _ = write!(path, "{command}{x} {y:.1}h.1");
        previous_end = Some(point.end_ms());
    }
    path
}

fn format_x(plot: &Plot, at_ms: u64) -> String {
    format!("{:.1}", x(plot, at_ms))
}

fn x(plot: &Plot, at_ms: u64) -> f64 {
    let Range { start, end } = plot.period;
    at_ms.clamp(start, end).saturating_sub(start) as f64 / (end - start).max(1) as f64 * WIDTH
}

/// Returns the end of the value axis: the next higher number that is 1, 2 or 5 followed by zeros.
fn round_up_to_axis_end(highest: f64) -> f64 {
    if !highest.is_finite() || highest <= 0.0 {
        return 1.0;
    }
    let magnitude = 10_f64.powf(highest.log10().floor());
    let steps = [1.0, 2.0, 5.0, 10.0].map(|step| step * magnitude);
    steps.into_iter().find(|step| *step >= highest).unwrap_or(highest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plot(values: &[(u64, Option<f64>)]) -> Plot {
        let value = |&(at, value): &(u64, Option<f64>)| PlottedValue {
            at_ms: at * 100,
            interval_ms: 100,
            value,
        };
        Plot {
            title: "Requests",
            unit: "/s",
            period: 0..1_000,
            values: values.iter().map(value).collect(),
        }
    }

    #[test]
    fn the_line_is_interrupted_where_values_are_missing() {
        let values = [
            (5, Some(5.0)),
            (6, Some(10.0)),
            (7, None),
            (8, Some(0.0)),
            (9, Some(2.0)),
        ];
        assert_eq!(
            line_path(&plot(&values), 10.0),
            "M330.0 50.0h.1L390.0 0.0h.1M510.0 100.0h.1L570.0 80.0h.1"
        );
    }

    #[test]
    fn time_without_data_is_marked() {
        let gaps = |values: &[(u64, Option<f64>)]| -> Vec<(u64, u64)> {
            gaps(&plot(values))
                .into_iter()
                .map(|gap| (gap.start, gap.end))
                .collect()
        };
        assert_eq!(
            gaps(&[(4, Some(1.0)), (5, Some(1.0)), (9, None)]),
            [(0, 400), (600, 900)]
        );
        assert_eq!(gaps(&[(0, Some(1.0)), (1, Some(1.0))]), [(200, 1_000)]);
        assert_eq!(gaps(&[]), [(0, 1_000)]);
        let full: Vec<(u64, Option<f64>)> = (0..8).map(|at| (at, Some(1.0))).collect();
        assert_eq!(gaps(&full), [], "the latest intervals are not complete yet");
    }

    #[test]
    fn a_plot_says_its_values_in_words() {
        let shown = draw(&plot(&[(4, Some(1_500.0)), (5, Some(12.0))])).into_string();
        assert!(
            shown.contains("aria-label=\"Requests: latest 12\u{a0}/s, highest 1,500\u{a0}/s\""),
            "{shown}"
        );
        assert!(
            shown.contains("<span>2,000</span><span>1,000</span>") && shown.contains("There is no data before"),
            "{shown}"
        );
        assert!(
            draw(&plot(&[]))
                .into_string()
                .contains("There is no data for this period.")
        );
    }

    #[test]
    fn the_scale_ends_at_a_round_number() {
        for (highest, end) in [
            (0.0, 1.0),
            (0.3, 0.5),
            (1.0, 1.0),
            (1.1, 2.0),
            (42.0, 50.0),
            (501.0, 1_000.0),
        ] {
            assert!((round_up_to_axis_end(highest) - end).abs() < 1e-9, "{highest}");
        }
    }
}
