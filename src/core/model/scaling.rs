//! Settings for the number of nodes that a pool has in a region.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::bounds::{NODES_MAX, REGIONS_MAX};
use super::failover::FailoverDriver;
use crate::model::{DriverName, RegionName};
use crate::settings::{
    Bool, Choice, Decimal, ListOf, Positive, SectionReader, SettingType, defaults, duration, integer, optional_table,
    section, table,
};

const LOW_LOAD: Decimal<f64> = Decimal {
    allowed: "a number, at least 0 and at most 1000000000",
    read: |number| (0.0..=1e9).contains(&number).then_some(number),
    show: f64::to_string,
};

section! {
    /// Thresholds for the load of a pool. Above `up`, a node is started; below `down` for a while, a node is stopped.
    #[derive(Clone, Copy, Debug, PartialEq)]
    pub struct LoadThresholds(up_default: i32, down_default: i32) {
        /// A node is started if the average is above this.
        up: f64 = Positive(1e9).default(up_default),
        /// A node is stopped if the average is below this for `down_for`.
        down: f64 = LOW_LOAD.default(down_default),
    }
    check: Self::check
}

impl LoadThresholds {
    fn check(&self, s: &mut SectionReader<'_>) {
        if self.down >= self.up {
            let why = format!(
                "it must be less than up ({}); otherwise nodes would be started and stopped in turn",
                self.up
            );
            s.error("down", why, "write a lower `down`, or a higher `up`");
        }
    }
}

/// A kind of load by which a pool is scaled. The average of the usable nodes counts.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum LoadMetric {
    /// Concurrent requests and connections of a node, over all peers.
    Connections,
    /// CPU usage, in percent of the CPU available to the node.
    Cpu,
    /// Memory usage, in MB (1,000,000 bytes).
    Memory,
}

impl LoadMetric {
    /// All kinds of load by which a pool is scaled, with their names in settings.
    pub const ALL: [(&'static str, Self); 3] = [
        ("connections", Self::Connections),
        ("cpu", Self::Cpu),
        ("memory", Self::Memory),
    ];

    /// Returns the name of this kind of load in settings.
    pub fn name(self) -> &'static str {
        Self::ALL
            .iter()
            .find(|(_, load)| *load == self)
            .map_or("", |(name, _)| name)
    }
}

section! {
    /// A target for the average load of nodes. Nodes are started and stopped to stay near it.
    #[derive(Clone, Copy, Debug, PartialEq)]
    pub struct LoadTarget {
        /// Metric to measure.
        load: LoadMetric = Choice::new(&LoadMetric::ALL).default("connections").named("of"),
        /// Value for each node.
        value: f64 = Positive(1e9).required(50),
    }
}

section! {
    /// Settings for scaling a pool, in each of its regions separately.
    #[derive(Clone, Debug, PartialEq)]
    pub struct Scaling {
        /// Driver that starts and stops nodes: the name of a `[[driver]]` in the files of peers.
        driver: DriverName = DriverName::SETTING.required("exits").refers_to(&["driver"]),
        /// Starts and stops nodes automatically. With `false`, only operators do it.
        enabled: bool = Bool.default(true),
        /// Regions in which the pool is scaled. Empty: every region with a node of the pool that scaling did not start.
        regions: Option<Vec<RegionName>> = ListOf(RegionName::SETTING, REGIONS_MAX)
            .default_empty()
            .map(|regions| (!regions.is_empty()).then_some(regions)),
        /// Minimum number of nodes in a region, including those in the catalog.
        min_nodes: u32 = integer(0, NODES_MAX as u64).default(1),
        /// Maximum number of nodes in a region.
        max_nodes: u32 = integer(1, NODES_MAX as u64).default(3),
        /// Keeps the average near this value: nodes are started or stopped if it differs by more than 10 %. Replaces
        /// `connections`, `cpu` and `memory`.
        target: Option<LoadTarget> = optional_table(LoadTarget::read),
        /// Scales by the number of concurrent requests and connections of a node, over all peers. The average of the
        /// usable nodes in the region counts.
        connections: Option<LoadThresholds> =
            table(|s| LoadThresholds::read(s, 50, 10)).map(|load| (target == Some(None)).then_some(load)),
        /// Scales by the CPU usage of a node, in percent of the CPU available to it. The average counts, as for
        /// `connections`. Without this section, CPU usage is ignored. See docs/manual/nodes.md for the nodes whose
        /// usage is known.
        cpu: Option<LoadThresholds> =
            optional_table(read_cpu).map(|load| if target == Some(None) { load } else { None }),
        /// Scales by the memory usage of a node, in MB (1,000,000 bytes). The average counts, as for `connections`.
        /// Without this section, memory usage is ignored. See docs/manual/nodes.md for the nodes whose usage is
        /// known.
        memory: Option<LoadThresholds> = optional_table(|s| LoadThresholds::read(s, 500, 300))
            .map(|load| if target == Some(None) { load } else { None }),
        /// Time for which the load must be too low before a node is stopped.
        down_for: Duration = duration("1s", "24h").default("5m"),
        /// Minimum time between two starts.
        cooldown_out: Duration = duration("0s", "24h").default("1m"),
        /// Minimum time between a start or stop and the next stop.
        cooldown_in: Duration = duration("0s", "24h").default("5m"),
        /// Time that active requests of a node may take to finish before it is stopped.
        drain_timeout: Duration = duration("0s", "24h").default("5m"),
        /// Time that a new node may take to be up. If it takes longer, it is stopped again.
        verify_timeout: Duration = duration("1s", "1h").default("2m"),
        /// With `min_nodes = 0` and `regions`, the last node stops after `down_for` without requests, and the next
        /// request starts one. This is the time for which clients wait for it; then they get 503.
        wake_timeout: Duration = duration("0s", "1h").default("1m"),
        /// Browsers do not wait for the first node, but get a page that reloads itself.
        wake_page: bool = Bool.default(false),
    }
    check: Self::check
}

fn read_cpu(s: &mut SectionReader<'_>) -> Option<LoadThresholds> {
    match LoadThresholds::read(s, 80, 20)? {
        load if load.up > 100.0 => s.reject(
            "up",
            "it is a percentage, so it cannot be above 100",
            "write at most 100",
        ),
        load => Some(load),
    }
}

impl Scaling {
    /// Creates default settings for scaling a pool with this driver.
    pub fn new(driver: DriverName) -> Self {
        Self {
            driver,
            ..defaults(Self::read)
        }
    }

    /// Returns true if the pool has no node while it gets no requests.
    pub fn sleeps(&self) -> bool {
        self.enabled && self.min_nodes == 0 && self.regions.is_some()
    }

    fn check(&self, s: &mut SectionReader<'_>) {
        for key in ["wake_timeout", "wake_page"] {
            s.warn_if_unused(
                key,
                !self.sleeps(),
                "only a pool with min_nodes = 0 and `regions` sleeps",
            );
        }

        if self.driver.as_str() == FailoverDriver::STATIC {
            s.error(
                "driver",
                "\"static\" cannot start nodes",
                "write the name of a [[driver]]",
            );
        }
        if self.max_nodes < self.min_nodes {
            s.error(
                "max_nodes",
                format!("it is less than min_nodes ({})", self.min_nodes),
                "write a higher number",
            );
        }

        for key in ["connections", "cpu", "memory"] {
            s.warn_if_unused(key, self.target.is_some(), "`target` replaces it");
        }
    }
}
