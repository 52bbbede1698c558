//! The nodes and the traffic of each row.

use std::time::Duration;

/// Duration of the traffic, the part at its start that is not counted, and the time at which a fault begins.
pub(super) const DURATION: Duration = Duration::from_secs(30);
pub(super) const WARM_UP: Duration = Duration::from_secs(6);
pub(super) const FAULT_AT: Duration = Duration::from_secs(8);
/// The work of a costly request, as a multiple of that of the others.
pub(super) const COSTLY_TIMES: f64 = 25.0;

/// The change that happens at [`FAULT_AT`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum ScenarioFault {
    None,
    /// The first node takes this many times as long.
    SlowNode(f64),
    /// The first node fails this share of its requests at once, with 500.
    FailingNode(f64),
    /// All nodes take this many times as long.
    SlowDatabase(f64),
    /// The load rises to this share of the capacity.
    Surge(f64),
}

/// The figure that matters most to the clients of a scenario.
#[derive(Clone, Copy, Debug)]
pub(super) enum Headline {
    Median,
    P99,
    Hurt,
}

/// One row of the benchmark.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BalanceScenario {
    pub(super) name: &'static str,
    pub(super) title: &'static str,
    pub(super) headline: Headline,
    pub(super) nodes: usize,
    /// Number of requests that a node works on at a time, and whether it has further workers if it needs them.
    pub(super) workers: usize,
    pub(super) is_unlimited: bool,
    /// Share of the capacity that the clients use.
    pub(super) load: f64,
    pub(super) mean_work: Duration,
    /// Standard deviation of the logarithm of the work.
    pub(super) spread: f64,
    /// Share of the requests that are costly. They are not counted.
    pub(super) costly: f64,
    pub(super) patience: Duration,
    pub(super) fault: ScenarioFault,
}

const EQUAL: BalanceScenario = BalanceScenario {
    name: "equal",
    title: "Equal, healthy servers",
    headline: Headline::P99,
    nodes: 5,
    workers: 3,
    is_unlimited: false,
    load: 0.7,
    mean_work: Duration::from_millis(80),
    spread: 0.6,
    costly: 0.0,
    patience: Duration::from_secs(6),
    fault: ScenarioFault::None,
};

pub(super) const SCENARIOS: [BalanceScenario; 6] = [
    EQUAL,
    BalanceScenario {
        name: "costly",
        title: "Some requests are costly",
        nodes: 10,
        workers: 1,
        mean_work: Duration::from_millis(35),
        spread: 0.3,
        costly: 0.025,
        ..EQUAL
    },
    BalanceScenario {
        name: "slow",
        title: "One server is slow",
        headline: Headline::Hurt,
        load: 0.6,
        fault: ScenarioFault::SlowNode(8.0),
        ..EQUAL
    },
    BalanceScenario {
        name: "failing",
        title: "One server often fails",
        headline: Headline::Hurt,
        load: 0.6,
        fault: ScenarioFault::FailingNode(0.4),
        ..EQUAL
    },
    BalanceScenario {
        name: "overload",
        title: "Overload",
        headline: Headline::Median,
        patience: Duration::from_millis(1_500),
        fault: ScenarioFault::Surge(1.4),
        ..EQUAL
    },
    BalanceScenario {
        name: "database",
        title: "The database is slow",
        is_unlimited: true,
        fault: ScenarioFault::SlowDatabase(6.0),
        ..EQUAL
    },
];

impl BalanceScenario {
    pub(crate) fn parse(name: &str) -> Result<Self, String> {
        let found = SCENARIOS.into_iter().find(|scenario| scenario.name == name);
        found.ok_or_else(|| format!("use one of {}", SCENARIOS.map(|scenario| scenario.name).join(", ")))
    }

    /// Returns the requests per second at this time.
    pub(super) fn rate_at(&self, time: Duration) -> f64 {
        let mean_work_s = self.mean_work.as_secs_f64() * (1.0 + self.costly * (COSTLY_TIMES - 1.0));
        let capacity = (self.nodes * self.workers) as f64 / mean_work_s;
        match self.fault {
            ScenarioFault::Surge(load) if time >= FAULT_AT => load * capacity,
            _ => self.load * capacity,
        }
    }

    /// Returns the factor for the time that a healthy node needs at this time.
    pub(super) fn common_slowness_at(&self, time: Duration) -> f64 {
        match self.fault {
            ScenarioFault::SlowDatabase(times) if time >= FAULT_AT => times,
            _ => 1.0,
        }
    }

    /// Returns a time that hardly any request needs at a healthy node, for the timeouts of the rivals.
    pub(super) fn longest_work(&self) -> Duration {
        let kind = if self.costly > 0.0 { COSTLY_TIMES } else { 1.0 };
        let times = kind * self.common_slowness_at(DURATION) * (4.0 * self.spread).exp();
        self.mean_work.mul_f64(times).max(Duration::from_secs(1))
    }
}
