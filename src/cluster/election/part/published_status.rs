//! The status that the elector publishes for the rest of its peer.

use std::sync::Arc;

use evenkeel_core::sys;

use super::Elector;
use crate::election::event::Leadership;
use crate::election::quorum::QuorumSize;
use crate::election::status::ElectionStatus;
use crate::gossip::ElectionReport;

impl Elector {
    pub(super) fn publish_status(&mut self) {
        let before = Arc::clone(&self.published);
        let leadership = self.machine.leadership();
        let since = if leadership == before.leadership { before.since } else { sys::now() };
        let strangers = self.machine.strangers();
        let status = ElectionStatus {
            leadership,
            since,
            term: self.machine.term(),
            memory: self.machine.memory(),
            electors: self.machine.electors().cloned(),
            cluster: self.machine.cluster(),
            committed: self.machine.committed().map(|entry| entry.revision),
            announced: self.machine.announced_revision(),
            needs_all_electors: self.machine.required_quorum() == QuorumSize::All,
            takes_changes: self.machine.accepts_changes(),
            disk_failing: self.disk_error.as_deref().map(Arc::from),
            damage: Arc::clone(&self.damage),
            strangers: if strangers.iter().eq(before.strangers.iter().map(|(peer, cluster)| (peer, cluster))) {
                Arc::clone(&before.strangers)
            } else {
                strangers.iter().map(|(peer, cluster)| (peer.clone(), *cluster)).collect()
            },
        };
        if status != *before {
            self.publish(status);
        }
    }

    fn publish(&mut self, status: ElectionStatus) {
        let report = ElectionReport { memory: status.memory, leader: status.leader(&self.context.own.id).cloned() };
        self.published = Arc::new(status);
        self.context.state.update(|state| {
            state.election = Arc::clone(&self.published);
            state.report.election = Some(report);
        });
    }
}

impl Drop for Elector {
    /// Publishes that there is no known leader, however the elector ended, so that nothing waits for it. The rest of
    /// its status remains until the next elector replaces it.
    fn drop(&mut self) {
        let before = Arc::clone(&self.published);
        if before.leadership != Leadership::Nobody {
            let (leadership, since) = (Leadership::Nobody, sys::now());
            let status = ElectionStatus { leadership, since, takes_changes: false, ..(*before).clone() };
            self.publish(status);
        }
    }
}
