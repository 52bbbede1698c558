//! Exact measurements of nodes: latency, CPU and memory usage.
//!
//! Pages of observations have rounded numbers, and their layout is released. So the exact numbers are published
//! separately, for peers that read them. They change all the time, so a measurement is sent again only when the
//! difference matters.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use evenkeel_core::model::{NodeHealthReport, NodeKey, ResourceUsage};
use serde::{Deserialize, Serialize};

use super::keys::FIGURE_PAGES;
use super::value_budget::ByteAllowance;
use super::value_pages::{PageValue, SentPages};

/// Maximum relative difference between an exact value and its rounded one. Rounding changes a value by up to 4 %, and
/// the rounded value is sent again when it is 14 % off.
const NEAR: f64 = 0.2;
/// The same for the CPU usage, in percentage points: the rounded value is sent again when it is five points off.
const CPU_NEAR: f64 = 6.0;
/// Rounding changes a shorter latency by less than a millisecond. If nothing else is known of a node, its exact latency
/// is not sent: with many nodes in the same network, it would cost more than all other values.
const ROUNDED_LATENCY_US_MAX: u32 = 25_000;

/// The figures of one node, as integers. 0: unknown.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(super) struct Figures {
    latency_us: u32,
    /// Hundredths of a percent, plus 1.
    cpu: u16,
    /// Hundredths of a megabyte, plus 1.
    memory: u32,
}

impl PageValue for Figures {
    const PAGES: u8 = FIGURE_PAGES;
    const BYTES_MAX: usize = 5 + 3 + 5;
}

impl Figures {
    /// Encodes the exact measurements of a report, with 0 for unknown values. Returns all zeros if there is nothing to
    /// send: this peer has no health vote on the node, or the rounded values are precise enough.
    fn from_report(report: Option<&NodeHealthReport>) -> Self {
        let Some(report) = report.filter(|report| report.vote.is_some()) else {
            return Self::default();
        };
        let latency_us = report.latency.map_or(0, |latency| {
            u32::try_from(latency.as_micros()).unwrap_or(u32::MAX).max(1)
        });
        let cpu = encode_hundredths(report.usage.cpu_percent)
            .and_then(|cpu| u16::try_from(cpu).ok())
            .unwrap_or(0);
        let memory = encode_hundredths(report.usage.memory_mb).unwrap_or(0);

        let is_usage_unknown = cpu == 0 && memory == 0;
        let is_rounded_latency_enough = latency_us < ROUNDED_LATENCY_US_MAX;
        if is_usage_unknown && is_rounded_latency_enough {
            return Self::default();
        }
        Self {
            latency_us,
            cpu,
            memory,
        }
    }

    /// Replaces the rounded measurements in `report` with the exact values in `self`.
    ///
    /// The two are published separately. If `self` was published before the report, it may be outdated, so each exact
    /// value is used only if it is close to the rounded value.
    pub(super) fn replace_rounded_values(self, report: &mut NodeHealthReport, is_newer_than_report: bool) {
        let is_plausible =
            |exact: f64, rounded: f64, tolerance: f64| is_newer_than_report || (exact - rounded).abs() <= tolerance;

        if let Some(rounded) = report.latency
            && self.latency_us > 0
        {
            let exact = Duration::from_micros(self.latency_us.into());
            let tolerance = (rounded.as_secs_f64() * NEAR).max(0.001);
            if is_plausible(exact.as_secs_f64(), rounded.as_secs_f64(), tolerance) {
                report.latency = Some(exact);
            }
        }

        let ResourceUsage { cpu_percent, memory_mb } = report.usage;
        if let Some(rounded) = cpu_percent
            && let Some(exact) = decode_hundredths(self.cpu.into())
            && is_plausible(exact, rounded, CPU_NEAR)
        {
            report.usage.cpu_percent = Some(exact);
        }
        if let Some(rounded) = memory_mb
            && let Some(exact) = decode_hundredths(self.memory)
            && is_plausible(exact, rounded, (rounded * NEAR).max(1.0))
        {
            report.usage.memory_mb = Some(exact);
        }
    }

    /// Returns whether the difference from the sent figures matters: 0.5 % of the memory usage, one percentage point of
    /// CPU usage, and 5 % of the latency but at least 1 ms.
    fn is_far_from(self, sent: Self) -> bool {
        (self.latency_us == 0) != (sent.latency_us == 0)
            || (self.cpu == 0) != (sent.cpu == 0)
            || (self.memory == 0) != (sent.memory == 0)
            || self.latency_us.abs_diff(sent.latency_us) > 1_000.max(sent.latency_us / 20)
            || self.cpu.abs_diff(sent.cpu) >= 100
            || self.memory.abs_diff(sent.memory) > sent.memory / 200
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a cast from a float saturates"
)]
fn encode_hundredths(value: Option<f64>) -> Option<u32> {
    value.map(|value| ((value * 100.0).round() as u32).saturating_add(1))
}

fn decode_hundredths(figure: u32) -> Option<f64> {
    figure.checked_sub(1).map(|hundredths| f64::from(hundredths) / 100.0)
}

/// The figures that this peer sends.
#[derive(Debug, Default)]
pub(super) struct OwnFigures {
    nodes: BTreeMap<NodeKey, Figures>,
    sent: SentPages<Figures>,
    /// Nodes whose figures are to be sent again.
    changed: BTreeSet<NodeKey>,
    /// The last of the nodes that were sent because they changed. Those behind it have waited longest.
    last: Option<NodeKey>,
}

impl OwnFigures {
    /// Sets the report about a node; `None`: this peer no longer observes it.
    pub(super) fn set_report(&mut self, node: NodeKey, report: Option<&NodeHealthReport>) {
        let figures = Figures::from_report(report);
        if figures == Figures::default() {
            self.nodes.remove(&node);
        } else if self.nodes.len() < Figures::NODES_MAX || self.nodes.contains_key(&node) {
            self.nodes.insert(node, figures);
        } else {
            // Other peers have the rounded figures.
            return;
        }
        if figures.is_far_from(self.sent.get(node)) {
            self.changed.insert(node);
        } else {
            self.changed.remove(&node);
        }
    }

    /// Returns the page to send now, with its text.
    pub(super) fn take_page(&mut self, allowance: &mut ByteAllowance) -> Option<(u8, String)> {
        let nodes_max = allowance.affordable_nodes(Figures::TEXT_BYTES_MAX);
        if self.changed.is_empty() || nodes_max == 0 {
            return None;
        }

        let behind = (self.last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let waiting = self.changed.range(behind).chain(&self.changed);
        let changed: Vec<NodeKey> = waiting.take(nodes_max.min(self.changed.len())).copied().collect();

        let figures = |node: &NodeKey| self.nodes.get(node).copied().unwrap_or_default();
        let page = self.sent.write_page(&changed, figures)?;
        allowance.spend(&page.1);

        self.last = changed.last().copied();
        self.changed
            .retain(|node| figures(node).is_far_from(self.sent.get(*node)));
        Some(page)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use evenkeel_core::model::Health;
    use evenkeel_core::sys;

    use super::super::value_budget::ValueBudget;
    use super::super::value_pages::ReceivedPages;
    use super::*;

    fn key(number: u16) -> NodeKey {
        let [high, low] = number.to_be_bytes();
        NodeKey::from_bytes([low, high, 0, 0, 0, 0])
    }

    fn report(latency_ms: f64, cpu: f64, memory: f64) -> NodeHealthReport {
        NodeHealthReport {
            vote: Some(Health::Up),
            latency: Some(Duration::from_secs_f64(latency_ms / 1e3)),
            usage: ResourceUsage {
                cpu_percent: Some(cpu),
                memory_mb: Some(memory),
            },
            ..NodeHealthReport::default()
        }
    }

    /// A peer of a large cluster that sends its figures, and one that reads them.
    #[derive(Default)]
    struct Peers {
        own: OwnFigures,
        budget: ValueBudget,
        received: ReceivedPages<Figures>,
        version: u64,
    }

    impl Peers {
        /// Sends a page if one is due. Returns the number of bytes.
        fn send(&mut self, now: Instant) -> usize {
            self.budget.refill(19, now);
            let Some((page, text)) = self.own.take_page(&mut self.budget.measurements) else {
                return 0;
            };
            self.version += 1;
            assert!(self.received.read_page(page, &text, self.version), "{text:?}");
            text.len()
        }

        fn figures(&self, number: u16) -> Option<Figures> {
            let figures = self.received.get(key(number)).map(|(figures, _)| figures);
            figures.filter(|figures| *figures != Figures::default())
        }
    }

    #[test]
    fn other_peers_get_the_numbers_that_were_measured() {
        let (mut peers, start) = (Peers::default(), sys::now());
        let measured = [
            report(206.5, 79.6, 490.0),
            report(0.37, 0.0, 3_141.59),
            report(12.0, 100.0, 0.0),
        ];
        for (number, measured) in (1..).zip(&measured) {
            // The first results of health checks arrive one after another, and each is sent at once.
            peers.own.set_report(key(number), Some(measured));
            assert!(peers.send(start) > 0);
        }
        for (number, measured) in (1..).zip(&measured) {
            let by = |value: f64| value * 1.04;
            let latency_ms = measured.latency.unwrap().as_secs_f64() * 1e3;
            let mut rounded = report(
                by(latency_ms),
                measured.usage.cpu_percent.unwrap().round(),
                by(measured.usage.memory_mb.unwrap()),
            );
            peers
                .figures(number)
                .unwrap()
                .replace_rounded_values(&mut rounded, false);
            assert_eq!(rounded, *measured);
        }
        // The load of the node has increased since then, and its exact figures were not sent again yet.
        let increased = report(900.0, 95.0, 900.0);
        let mut later = increased;
        peers.figures(1).unwrap().replace_rounded_values(&mut later, false);
        assert_eq!(later, increased);
        // Its rounded figures were not sent again yet.
        peers.figures(1).unwrap().replace_rounded_values(&mut later, true);
        assert_eq!(later, measured[0]);
        // What a peer does not know of a node stays unknown.
        let mut unknown = NodeHealthReport::default();
        peers.figures(1).unwrap().replace_rounded_values(&mut unknown, true);
        assert_eq!(unknown, NodeHealthReport::default());

        peers.own.set_report(key(2), None);
        peers.send(start + Duration::from_secs(10));
        assert_eq!((peers.figures(1).is_some(), peers.figures(2)), (true, None));
    }

    #[test]
    fn a_short_latency_is_sent_only_with_other_figures() {
        let (mut peers, start) = (Peers::default(), sys::now());
        let connected_in = |latency_ms: f64| NodeHealthReport {
            usage: ResourceUsage::default(),
            ..report(latency_ms, 0.0, 0.0)
        };
        peers.own.set_report(key(1), Some(&connected_in(24.9)));
        assert_eq!(peers.send(start), 0);
        peers.own.set_report(key(1), Some(&connected_in(206.5)));
        assert!(peers.send(start) > 0);
        assert_eq!(peers.figures(1).map(|figures| figures.latency_us), Some(206_500));
        peers.own.set_report(key(1), Some(&connected_in(24.9)));
        peers.send(start + Duration::from_secs(10));
        assert_eq!(peers.figures(1), None);
    }

    #[test]
    fn changing_figures_use_limited_bandwidth_and_steady_ones_none() {
        let (mut peers, start) = (Peers::default(), sys::now());
        let mut run = |from_s: u64, to_s: u64, latency: &dyn Fn(u64) -> f64| {
            let seconds = from_s..to_s;
            let sent = seconds.map(|second| {
                (0..1_000).for_each(|node| {
                    peers
                        .own
                        .set_report(key(node), Some(&report(latency(second), 7.0, 80.0)));
                });
                peers.send(start + Duration::from_secs(second))
            });
            sent.sum::<usize>()
        };
        let first = run(0, 400, &|_| 20.0);
        assert!(
            (15_000..60_000).contains(&first),
            "1,000 nodes are sent once: {first} bytes"
        );
        assert_eq!(run(400, 500, &|_| 20.1), 0, "a small change is not sent");
        let fluctuating = run(500, 700, &|second| if second % 2 == 0 { 20.0 } else { 90.0 });
        assert!((20_000..=50_000).contains(&fluctuating), "{fluctuating} bytes in 200 s");
        // Every node is sent in turn.
        run(700, 1_100, &|_| 500.0);
        assert!((0..1_000).all(|node| peers.figures(node).unwrap().latency_us == 500_000));
    }
}
