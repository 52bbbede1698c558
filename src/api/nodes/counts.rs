//! Numbers of nodes by verdict, for the responses about pools and about health.

use std::sync::Arc;

use evenkeel_core::model::{AdminState, Verdict};
use evenkeel_core::view::NodeView;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The number of nodes, by state.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[schemars(rename = "NodeTally")]
pub(crate) struct VerdictCounts {
    pub(crate) total: usize,
    /// Nodes that are enabled, and up or degraded.
    pub(crate) usable: usize,
    pub(crate) up: usize,
    pub(crate) degraded: usize,
    pub(crate) down: usize,
    pub(crate) unknown: usize,
}

impl VerdictCounts {
    pub(crate) fn from_nodes<'a>(nodes: impl IntoIterator<Item = &'a Arc<NodeView>>) -> Self {
        let mut tally = Self::default();
        for node in nodes {
            tally.total += 1;
            match node.state.verdict {
                Verdict::Up => tally.up += 1,
                Verdict::Degraded => tally.degraded += 1,
                Verdict::Down => tally.down += 1,
                Verdict::Unknown => tally.unknown += 1,
            }

            let responds = matches!(node.state.verdict, Verdict::Up | Verdict::Degraded);
            if responds && node.settings().admin == AdminState::Enabled {
                tally.usable += 1;
            }
        }
        tally
    }

    /// Returns the number of nodes with each health verdict, by the name of the verdict.
    pub(crate) fn by_verdict(&self) -> [(&'static str, usize); 4] {
        [
            (Verdict::Up.name(), self.up),
            (Verdict::Degraded.name(), self.degraded),
            (Verdict::Down.name(), self.down),
            (Verdict::Unknown.name(), self.unknown),
        ]
    }
}
