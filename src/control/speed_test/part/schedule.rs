//! Keeps the schedule of speed tests in line with the catalog, the peers and the settings.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_cluster::state::State;
use evenkeel_core::model::NodeKey;
use evenkeel_core::view::View;

use super::SpeedTests;
use crate::speed_test::assignment::list_regular_tests;

impl SpeedTests {
    /// Updates the schedule of speed tests after a change of the catalog, of the peers or of the settings. Removes
    /// results of nodes that moved to another server or address, or no longer exist.
    pub(super) fn update_schedule(&mut self, state: &State, now: Instant) {
        let view = self.context.view.load();
        let every = self.setup.settings.borrow().peers_every;
        let is_same = |(seen, of): &(Arc<View>, Option<Duration>)| {
            view.has_same_catalog_and_instances_as(seen) && Arc::ptr_eq(view.members(), seen.members()) && *of == every
        };
        // Replaced every time, because an old view keeps the old state of every node in memory.
        if self.followed.replace((Arc::clone(&view), every)).as_ref().is_some_and(is_same) {
            return;
        }
        self.schedule.replace_tests(list_regular_tests(&view, every), now, &mut self.rng);
        let nodes = view.pools().flat_map(|pool| &pool.nodes).map(|node| &node.node);
        let stay: BTreeSet<NodeKey> =
            nodes.map(|node| NodeKey::of_placement(&node.id, &node.address, node.server.as_ref())).collect();
        if state.report.speeds.keys().any(|key| !stay.contains(key)) {
            self.context
                .state
                .update(|state| Arc::make_mut(&mut state.report.speeds).retain(|key, _| stay.contains(key)));
        }
    }
}
