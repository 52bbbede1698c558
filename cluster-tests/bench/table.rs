//! Formats the results as tables and as JSON.

use std::collections::BTreeMap;
use std::fmt::Write;

use serde_json::{Value, json};

use crate::contender::Kind;
use crate::many_sites::IdleCost;
use crate::measure::Measured;
use crate::work::Work;

/// The measurements of one workload.
pub(crate) struct Outcome {
    pub(crate) work: Work,
    pub(crate) rounds: Vec<BTreeMap<Kind, Measured>>,
    /// The costs before the first request; empty if the workload does not measure them.
    pub(crate) idle_costs: Vec<IdleCost>,
}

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
        let median = if numbers.len() % 2 == 1 {
            numbers[half]
        } else {
            f64::midpoint(numbers[half - 1], numbers[half])
        };
        Some(Self { median, min, max })
    }

    pub(crate) fn text(&self) -> String {
        format!("{:.2} ({:.2} to {:.2})", self.median, self.min, self.max)
    }

    pub(crate) fn whole_text(&self) -> String {
        format!("{:.0} ({:.0} to {:.0})", self.median, self.min, self.max)
    }

    pub(crate) fn json(&self) -> Value {
        json!({ "median": self.median, "min": self.min, "max": self.max })
    }
}

impl Outcome {
    fn kinds(&self) -> impl Iterator<Item = Kind> {
        self.rounds[0].keys().copied()
    }

    fn measurements(&self, kind: Kind) -> impl Iterator<Item = &Measured> {
        self.rounds.iter().filter_map(move |round| round.get(&kind))
    }

    /// Returns a value of a proxy over all rounds; `None` if it was not measured.
    fn spread(&self, kind: Kind, value_of: impl Fn(&Measured) -> Option<f64>) -> Option<Spread> {
        Spread::of(self.measurements(kind).filter_map(value_of).collect())
    }

    fn cpu_us(&self, kind: Kind) -> Option<Spread> {
        self.spread(kind, |measured| Some(measured.cpu_us))
    }

    /// Returns the CPU time per request relative to the best of these proxies in the same round; `None` if none of them
    /// was measured.
    fn ratio(&self, kind: Kind, others: &[Kind]) -> Option<Spread> {
        let ratios = self.rounds.iter().filter_map(|round| {
            let of = |kind: &Kind| round.get(kind).map(|measured| measured.cpu_us);
            Some(of(&kind)? / others.iter().filter_map(of).min_by(f64::total_cmp)?)
        });
        Spread::of(ratios.collect())
    }
}

/// Formats the results of one workload as a table.
pub(crate) fn text(outcome: &Outcome) -> String {
    let mut text = format!(
        "\n{}: {} rounds, median (least to greatest)\n",
        outcome.work.name,
        outcome.rounds.len()
    );
    let mut add_row = |[proxy, cpu, ratio, rate, latency, memory, failed]: [&str; 7]| {
        let _ = writeln!(
            text,
            "{proxy:<10} {cpu:>30} {ratio:>20} {rate:>11} {latency:>8} {memory:>18} {failed:>7}"
        );
    };
    add_row([
        "proxy",
        "CPU a request, µs",
        "beside the best",
        "requests/s",
        "p99, µs",
        "peak MiB (program)",
        "failed",
    ]);
    for kind in outcome.kinds() {
        let whole = |spread: Option<Spread>| spread.map_or_else(String::new, |spread| format!("{:.0}", spread.median));
        let memory = outcome
            .measurements(kind)
            .map(|measured| (measured.resident_kib, measured.program_kib));
        let (peak_kib, program_kib) = memory.max().unwrap_or_default();
        add_row([
            kind.name(),
            &outcome.cpu_us(kind).map_or_else(String::new, |cpu| cpu.text()),
            &outcome
                .ratio(kind, &Kind::RIVALS)
                .map_or_else(String::new, |ratio| ratio.text()),
            &whole(outcome.spread(kind, |measured| Some(measured.requests_per_second))),
            &whole(outcome.spread(kind, |measured| measured.latency_us_p99)),
            &format!("{:.1} ({:.1})", peak_kib as f64 / 1024.0, program_kib as f64 / 1024.0),
            &outcome
                .measurements(kind)
                .map(|measured| measured.failed)
                .sum::<u64>()
                .to_string(),
        ]);
    }
    for (other, name) in [
        (Kind::Before, "the version before"),
        (Kind::OneWorker, "itself with one worker"),
    ] {
        if let Some(ratio) = outcome.ratio(Kind::Evenkeel, &[other]) {
            let _ = writeln!(text, "evenkeel beside {name}: {}", ratio.text());
        }
    }
    for cost in &outcome.idle_costs {
        let _ = writeln!(text, "{}", cost.text());
    }
    text
}

/// Formats the CPU times of all workloads as one table in Markdown.
pub(crate) fn summary(outcomes: &[Outcome]) -> String {
    let mut text = "| workload | `--works` | Evenkeel | nginx | later nginx | HAProxy | Varnish ".to_owned();
    text += &format!("| ratio | target |\n{}|\n", "| --- ".repeat(9));
    for outcome @ Outcome { work, .. } in outcomes {
        let times = [
            Kind::Evenkeel,
            Kind::Nginx,
            Kind::NewNginx,
            Kind::Haproxy,
            Kind::Varnish,
        ]
        .map(|kind| {
            let format = |cpu: Spread| format!("{:.*}", usize::from(cpu.median < 100.0), cpu.median);
            outcome.cpu_us(kind).map_or_else(String::new, format)
        });
        let ratio = outcome
            .ratio(Kind::Evenkeel, &Kind::RIVALS)
            .map_or_else(String::new, |ratio| ratio.text());
        let target = work
            .target_percent
            .map_or_else(String::new, |percent| format!("{:.2}", f64::from(percent) / 100.0));
        let _ = writeln!(
            text,
            "| {} | `{}` | {} | {ratio} | {target} |",
            work.title,
            work.name,
            times.join(" | ")
        );
    }
    text
}

/// Returns all results as JSON, including each single measurement.
pub(crate) fn json(machine: &Value, outcomes: &[Outcome]) -> Value {
    let of_work = |outcome: &Outcome| {
        let of_proxy = |kind: Kind| {
            let summary = json!({
                "cpu_us": outcome.cpu_us(kind).map(|cpu| cpu.json()),
                "ratio": outcome.ratio(kind, &Kind::RIVALS).map(|ratio| ratio.json()),
                "rounds": outcome.measurements(kind).collect::<Vec<_>>(),
            });
            (kind.name(), summary)
        };
        json!({
            "work": outcome.work.name,
            "proxies": outcome.kinds().map(of_proxy).collect::<BTreeMap<_, _>>(),
            "idle_costs": outcome.idle_costs,
        })
    };
    json!({ "machine": machine, "works": outcomes.iter().map(of_work).collect::<Vec<_>>() })
}
