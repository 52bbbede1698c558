//! The timelines of PostgreSQL servers that a peer knew before its start.
//!
//! Only the timeline of the new primary shows that another one is outdated. If the new primary is down while the peer
//! starts, its saved timeline stands in until it reports again.

use std::sync::Arc;

use super::node_view::NodeView;
use super::snapshot::View;
use crate::model::{AdminState, KnownTimeline, KnownTimelines};

impl View {
    /// Returns this first view with the timelines from the last run of the peer.
    #[must_use]
    pub fn with_saved_timelines(&self, saved_timelines: KnownTimelines) -> Self {
        Self {
            saved_timelines,
            ..self.clone()
        }
    }

    /// Returns the last timelines of all PostgreSQL servers, for the next start.
    pub fn known_timelines(&self) -> KnownTimelines {
        let mut known = self.saved_timelines.clone();
        known.retain(|key, _| self.node_by_key(*key).is_some());
        for roles in self.pools().filter_map(|pool| pool.roles.as_ref()) {
            known.extend(&roles.reported);
        }
        known
    }

    /// Drops the saved timelines of servers that have reported one, or were removed after the view `previous`.
    pub(super) fn drop_outdated_timelines(&mut self, previous: &Self) {
        let mut saved = std::mem::take(&mut self.saved_timelines);
        saved.retain(|key, _| match self.node_by_key(*key) {
            Some((_, node)) => node.replication.is_none(),
            // Discovered nodes, and the servers behind a host name, are not in the first views.
            None => previous.node_by_key(*key).is_none(),
        });
        self.saved_timelines = saved;
    }
}

/// Returns the timelines that these servers have reported.
pub(super) fn reported_timelines(nodes: &[Arc<NodeView>]) -> KnownTimelines {
    let reported = nodes.iter().filter_map(|node| {
        let known = KnownTimeline {
            timeline: node.replication?.timeline,
            system_id: node.observation.system_id,
        };
        Some((node.key, known))
    });
    reported.collect()
}

/// Returns the newest saved timeline among the servers of a pool that have not reported one yet.
pub(super) fn newest_saved_timeline(nodes: &[Arc<NodeView>], saved: &KnownTimelines) -> Option<u32> {
    let in_service = || nodes.iter().filter(|node| node.state.admin != AdminState::Disabled);
    let reporting = || in_service().filter(|node| node.replication.is_some());

    // A database that was created anew begins with timeline 1, and has lost no writes of another database.
    let is_of_other_database = |known: &KnownTimeline| {
        let differs = |node: &Arc<NodeView>| {
            let ids = node.observation.system_id.zip(known.system_id);
            ids.is_some_and(|(reported, saved)| reported != saved)
        };
        reporting().next().is_some() && reporting().all(differs)
    };

    in_service()
        .filter(|node| node.replication.is_none())
        .filter_map(|node| saved.get(&node.key))
        .filter(|known| !is_of_other_database(known))
        .map(|known| known.timeline)
        .max()
}
