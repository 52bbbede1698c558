//! Settings for moving the nodes of a pool to other servers.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::bounds::MOVES_KEPT_MAX;
use crate::model::DriverName;
use crate::settings::{
    Bool, Choice, Never, Positive, SettingType, Text, defaults, duration, integer, parse_text, quote, section,
};

/// The way in which a node is moved to another server: by a driver, or only in the catalog.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub enum FailoverDriver {
    /// Only the catalog changes: the node gets the address of its new server.
    #[default]
    Static,
    /// The driver of this name moves the node, on a peer that has the driver in its settings.
    Driver(DriverName),
}

impl FailoverDriver {
    /// The name of [`FailoverDriver::Static`] in settings. No driver can have this name.
    pub const STATIC: &'static str = "static";

    /// Returns the name of the driver that moves nodes; `None` for [`FailoverDriver::Static`].
    pub fn driver(&self) -> Option<&DriverName> {
        match self {
            Self::Static => None,
            Self::Driver(name) => Some(name),
        }
    }

    /// Returns the name in settings: that of the driver, or `static`.
    pub fn name(&self) -> &str {
        self.driver().map_or(Self::STATIC, DriverName::as_str)
    }
}

/// The way in which a node leaves its server.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum FailoverMode {
    /// The node is moved at once.
    #[default]
    Immediate,
    /// The node is moved after its active requests have finished, or after the drain timeout.
    Graceful,
}

impl FailoverMode {
    /// All ways in which a node can leave its server, with their names in settings.
    pub const ALL: [(&'static str, Self); 2] = [("immediate", Self::Immediate), ("graceful", Self::Graceful)];
}

/// The usage of CPU or memory above which a node is moved.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum UsageLimit {
    /// The limit if users have written none. It applies only to exits: they have no state, and a new one uses little.
    /// An application would need as much on any server, and a move only interrupts it.
    ForExits(f64),
    /// The limit that users have written; `None`: never.
    Written(Option<f64>),
}

impl UsageLimit {
    /// Returns the limit for an exit, or for another node; `None`: there is none.
    pub fn for_node(self, is_exit: bool) -> Option<f64> {
        match self {
            Self::ForExits(limit) => is_exit.then_some(limit),
            Self::Written(limit) => limit,
        }
    }
}

const DRIVER: Text<FailoverDriver> = Text::new(
    "\"static\", or the name of a [[driver]] in the files of peers",
    |text| {
        if text == FailoverDriver::STATIC {
            Ok(FailoverDriver::Static)
        } else {
            parse_text(text).map(FailoverDriver::Driver)
        }
    },
    |driver| quote(&driver.name()),
);

section! {
    /// Settings for moving the nodes of a pool to other servers.
    #[derive(Clone, Debug, PartialEq)]
    pub struct FailoverPolicy {
        /// Mode of a move: `immediate` switches at once, `graceful` first waits until its active requests are
        /// finished, or until `drain_timeout` has passed.
        mode: FailoverMode = Choice::new(&FailoverMode::ALL).default("immediate"),
        /// Moves failed nodes automatically. With `false`, only operators move them.
        enabled: bool = Bool.default(true),
        /// Driver that moves a node. `static`: its address becomes that of the new server, with the port of the server
        /// or, if it has none, the port of the node. The name of a driver: the driver moves it, on a peer whose file
        /// has this driver.
        by: FailoverDriver = DRIVER.default("static").refers_to(&["driver"]).named("driver"),
        /// Time that active requests may take to finish.
        drain_timeout: Duration = duration("0s", "24h")
            .default("1m")
            .only_with("mode = \"graceful\"", mode.map(|mode| mode == FailoverMode::Graceful)),
        /// Maximum number of moves of one node in an hour. Moves by operators count only for further ones of
        /// operators, who can ignore the limit.
        moves_per_hour: u32 = integer(1, MOVES_KEPT_MAX as u64).default(3),
        /// Minimum time between two moves of a node.
        cooldown: Duration = duration("0s", "24h").default("5m"),
        /// Number of servers that are probed, the best first. The best one that responds is used.
        candidates: u32 = integer(1, 16).default(3),
        /// Time for which a node must be down before it is moved.
        down_for: Duration = duration("0s", "24h").default("0s"),
        /// A node that uses more than this percentage of the CPU available to it for `hot_for` is moved. See
        /// docs/manual/nodes.md for the nodes whose usage is known.
        cpu_percent: UsageLimit = Never(Positive(100.0))
            .optional("90 for exits, otherwise \"never\"")
            .map(|written| written.map_or(UsageLimit::ForExits(90.0), UsageLimit::Written)),
        /// A node that uses more than this much memory for `hot_for` is moved, in MB (1,000,000 bytes). See
        /// docs/manual/nodes.md for the nodes whose usage is known.
        memory_mb: UsageLimit = Never(Positive(1e8))
            .optional("1000 for exits, otherwise \"never\"")
            .map(|written| written.map_or(UsageLimit::ForExits(1_000.0), UsageLimit::Written)),
        /// Time for which CPU or memory usage must be above its limit, or the health score critical, before a node is
        /// moved. The score counts only for exits, and for nodes with one of these limits.
        hot_for: Duration = duration("1s", "24h").default("5m"),
        /// Time that a node may take to be up on its new server. If it takes longer, it is moved back.
        verify_timeout: Duration = duration("1s", "1h").default("1m"),
    }
}

impl Default for FailoverPolicy {
    fn default() -> Self {
        defaults(Self::read)
    }
}
