//! Formats the results as tables and as JSON.

use std::fmt::Write;

use serde_json::{Value, json};

use crate::contender::Kind;
use crate::measure::Measured;
use crate::{Outcome, name_of};

/// The median, minimum and maximum of some numbers.
pub(crate) struct Spread {
    median: f64,
    min: f64,
    max: f64,
}

impl Spread {
    pub(crate) fn of(mut numbers: Vec<f64>) -> Option<Self> {
        numbers.sort_by(f64::total_cmp);
        let (min, max) = (*numbers.first()?, *numbers.last()?);
        let half = numbers.len() / 2;
        let median =
            if numbers.len() % 2 == 1 { numbers[half] } else { f64::midpoint(numbers[half - 1], numbers[half]) };
        Some(Self { median, min, max })
    }

    pub(crate) fn text(&self) -> String {
        format!("{:.2} ({:.2} to {:.2})", self.median, self.min, self.max)
    }

    pub(crate) fn json(&self) -> Value {
        json!({ "median": self.median, "min": self.min, "max": self.max })
    }
}

impl Outcome {
    fn kinds(&self) -> Vec<Kind> {
        let mut kinds: Vec<Kind> = self.rounds[0].iter().map(|(kind, _)| *kind).collect();
        kinds.sort_by_key(|kind| *kind as u8);
        kinds
    }

    fn spread(&self, kind: Kind, value_of: impl Fn(&Measured) -> f64) -> Spread {
        let measurements = self.rounds.iter().flatten().filter(|(measured_kind, _)| *measured_kind == kind);
        Spread::of(measurements.map(|(_, measured)| value_of(measured)).collect())
            .expect("every proxy was measured in every round")
    }

    /// Returns the CPU time per request relative to the best of nginx and HAProxy in the same round; `None` if
    /// none was measured.
    fn ratio(&self, kind: Kind) -> Option<Spread> {
        self.relative_to(kind, &[Kind::Nginx, Kind::NewNginx, Kind::Haproxy])
    }

    /// Returns the CPU time per request relative to the best of these proxies in the same round; `None` if none of them
    /// was measured.
    fn relative_to(&self, kind: Kind, others: &[Kind]) -> Option<Spread> {
        let ratios = self.rounds.iter().filter_map(|round| {
            let of = |wanted: Kind| round.iter().find(|(kind, _)| *kind == wanted).map(|(_, measured)| measured.cpu_us);
            let best = others.iter().copied().filter_map(of).min_by(f64::total_cmp)?;
            Some(of(kind)? / best)
        });
        Spread::of(ratios.collect())
    }
}

/// Formats the results of one workload as a table.
pub(crate) fn text(outcome: &Outcome) -> String {
    let mut text =
        format!("\n{}: {} rounds, median (least to greatest)\n", name_of(&outcome.work), outcome.rounds.len());
    let _ = writeln!(
        text,
        "{:<9} {:>26} {:>20} {:>11} {:>9} {:>8} {:>7}",
        "proxy", "CPU a request, µs", "beside the best", "requests/s", "p99, ms", "MiB", "failed"
    );
    for kind in outcome.kinds() {
        let cpu = outcome.spread(kind, |measured| measured.cpu_us);
        let ratio = outcome.ratio(kind).map_or_else(String::new, |ratio| ratio.text());
        let failed: u64 = outcome
            .rounds
            .iter()
            .flatten()
            .filter(|(measured_kind, _)| *measured_kind == kind)
            .map(|(_, measured)| measured.failed)
            .sum();
        let _ = writeln!(
            text,
            "{:<9} {:>26} {:>20} {:>11.0} {:>9.2} {:>8.1} {:>7}",
            name_of(&kind),
            cpu.text(),
            ratio,
            outcome.spread(kind, |measured| measured.requests_per_second).median,
            outcome.spread(kind, |measured| measured.latency_us_p99).median / 1e3,
            outcome.spread(kind, |measured| measured.resident_kib as f64).max / 1024.0,
            failed
        );
    }
    if let Some(ratio) = outcome.relative_to(Kind::Evenkeel, &[Kind::Before]) {
        let _ = writeln!(text, "evenkeel beside the version before: {}", ratio.text());
    }
    text
}

/// Returns all results as JSON, including each single measurement.
pub(crate) fn json(machine: &Value, outcomes: &[Outcome]) -> Value {
    let works: Vec<Value> = outcomes
        .iter()
        .map(|outcome| {
            let proxies: serde_json::Map<String, Value> = outcome
                .kinds()
                .into_iter()
                .map(|kind| {
                    let rounds: Vec<&Measured> = outcome
                        .rounds
                        .iter()
                        .flatten()
                        .filter(|(measured_kind, _)| *measured_kind == kind)
                        .map(|(_, measured)| measured)
                        .collect();
                    let summary = json!({
                        "cpu_us": outcome.spread(kind, |measured| measured.cpu_us).json(),
                        "ratio": outcome.ratio(kind).map(|ratio| ratio.json()),
                        "rounds": rounds,
                    });
                    (name_of(&kind), summary)
                })
                .collect();
            json!({ "work": name_of(&outcome.work), "proxies": proxies })
        })
        .collect();
    json!({ "machine": machine, "works": works })
}
