//! Sums up what the clients notice after a key has changed the load or the speed of a node. No I/O.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::clients::ClientOutcome;

/// Time that each line covers, and the number of lines after a key.
const PERIOD: Duration = Duration::from_secs(5);
const LINES: u32 = 6;

/// Reports the traffic for a while after a key.
#[derive(Default)]
pub(super) struct TrafficReporter {
    /// The end of the current period, and the number of lines after its own; `None`: no line is due.
    period: Option<(Instant, u32)>,
    outcomes: Vec<ClientOutcome>,
}

impl TrafficReporter {
    pub(super) fn begin(&mut self, now: Instant) {
        self.period = Some((now + PERIOD, LINES - 1));
        self.outcomes.clear();
    }

    /// Adds the requests that have ended, and returns the line if a period is over.
    pub(super) fn add(&mut self, outcomes: Vec<ClientOutcome>, now: Instant) -> Option<String> {
        let (ends_at, lines_left) = self.period?;
        self.outcomes.extend(outcomes);
        if now < ends_at {
            return None;
        }
        self.period = lines_left.checked_sub(1).map(|left| (now + PERIOD, left));
        Some(describe(&std::mem::take(&mut self.outcomes)))
    }
}

fn describe(outcomes: &[ClientOutcome]) -> String {
    let mut times = Vec::new();
    let mut counts: BTreeMap<&str, u32> = BTreeMap::new();
    for outcome in outcomes {
        if let ClientOutcome::Served { node, time } = outcome {
            times.push(*time);
            *counts.entry(node).or_default() += 1;
        }
    }
    times.sort_unstable();

    let mut line = format!("=> In {} s: {} served", PERIOD.as_secs(), times.len());
    if let Some(median) = times.get(times.len() / 2) {
        let by_node: Vec<String> = counts.iter().map(|(node, count)| format!("{node}: {count}")).collect();
        line += &format!(" ({}), median {} ms", by_node.join(", "), median.as_millis());
    }
    let refused = outcomes
        .iter()
        .filter(|outcome| **outcome == ClientOutcome::Refused)
        .count();
    line + &format!(
        "; {refused} refused, {} failed.",
        outcomes.len() - times.len() - refused
    )
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::*;

    #[test]
    fn each_request_after_a_key_is_in_one_line_and_the_lines_end() {
        let served = |node: &str, ms| ClientOutcome::Served {
            node: node.to_owned(),
            time: Duration::from_millis(ms),
        };
        let began = sys::now();
        let mut traffic = TrafficReporter::default();
        assert_eq!(traffic.add(vec![served("web-3", 1)], began), None);

        traffic.begin(began);
        assert_eq!(
            traffic.add(vec![served("web-2", 30), served("web-1", 900)], began),
            None
        );
        let later = vec![served("web-2", 20), ClientOutcome::Refused];
        assert_eq!(
            traffic.add(later, began + PERIOD).unwrap(),
            "=> In 5 s: 3 served (web-1: 1, web-2: 2), median 30 ms; 1 refused, 0 failed."
        );

        let lines = (2..20).filter_map(|number| traffic.add(vec![ClientOutcome::Failed], began + PERIOD * number));
        assert_eq!(
            lines.collect::<Vec<_>>(),
            ["=> In 5 s: 0 served; 0 refused, 1 failed."; 5]
        );
    }
}
