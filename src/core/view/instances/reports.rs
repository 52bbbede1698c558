//! Reports of other peers on a node with a host name, which may lead to other machines there.
//!
//! So the only address of a name has a key of its own too, as each instance behind a name has.

use crate::model::{Health, Instance, NodeHealthReport, Verdict};
use crate::view::node_view::NodeView;
use crate::view::peer_reports::{OWN, ObserverSet, StoredReport};
use crate::view::snapshot::PoolView;

use super::Expansion;

impl NodeView {
    /// Returns the reports of these observers on this node, by slot. The evidence of this peer's own traffic is not
    /// included.
    ///
    /// If an observer votes on the address to which the host name of the node leads here, the reports of peers that do
    /// not know this address are left out: they are about another instance. Otherwise they count, because peers of
    /// earlier releases report on no address.
    pub(in crate::view) fn reports_from(
        &self,
        observers: ObserverSet,
    ) -> impl Iterator<Item = (usize, NodeHealthReport)> {
        let has_votes = self.has_votes_on_address(observers);
        let others = self
            .reports
            .iter()
            .filter(move |stored| !has_votes && !self.has_address_report_from(stored.slot));
        let all = self
            .same_address_reports()
            .chain(others.map(|stored| (stored.slot, stored.report)));
        all.filter(move |(slot, _)| observers.contains(*slot))
    }

    /// Returns whether one of these observers votes on the only address to which the host name of the node leads here.
    pub(in crate::view) fn has_votes_on_address(&self, observers: ObserverSet) -> bool {
        self.address_key.is_some()
            && self
                .same_address_reports()
                .any(|(slot, report)| observers.contains(slot) && report.vote.is_some())
    }

    /// Returns whether the host name of the node leads to a single instance here, on which another peer that checks the
    /// node does not report: the name leads to another one there, or the peer has an earlier release.
    pub fn resolves_differently_at_peers(&self) -> bool {
        let is_elsewhere =
            |stored: &StoredReport| stored.report.vote.is_some() && !self.has_address_report_from(stored.slot);
        self.address_key.is_some() && self.reports.iter().any(is_elsewhere)
    }

    /// Returns the report of this peer, and those of the peers that resolve the host name of the node to the same
    /// address.
    fn same_address_reports(&self) -> impl Iterator<Item = (usize, NodeHealthReport)> {
        std::iter::once((OWN, self.observation.to_report()))
            .chain(self.address_reports.iter().map(|stored| (stored.slot, stored.report)))
    }

    /// Returns whether this observer has reported on the address to which the host name of the node leads here.
    fn has_address_report_from(&self, slot: usize) -> bool {
        self.address_reports.iter().any(|stored| stored.slot == slot)
    }

    /// Returns the reports of other peers on the node, or those on its address.
    pub(in crate::view) fn stored_reports(&self, on_address: bool) -> &[StoredReport] {
        if on_address {
            &self.address_reports
        } else {
            &self.reports
        }
    }

    pub(in crate::view) fn stored_reports_mut(&mut self, on_address: bool) -> &mut Vec<StoredReport> {
        if on_address {
            &mut self.address_reports
        } else {
            &mut self.reports
        }
    }

    /// Returns the observers whose votes decide on this node: those that are `near`, or else all that are `counting`.
    /// In the region of a node, its host name may lead to other instances. Then those who know this one vote on it.
    pub(in crate::view) fn deciding_observers(&self, near: ObserverSet, counting: ObserverSet) -> ObserverSet {
        let is_known_near = || self.reports_from(near).any(|(_, report)| report.vote.is_some());
        if self.instance_state().is_none() || is_known_near() {
            near
        } else {
            counting
        }
    }

    /// Updates the key of the node's only address after its addresses have changed. Returns true if it is another one.
    pub(in crate::view) fn update_address_key(&mut self) -> bool {
        let is_one = matches!(self.expansion, Expansion::Single)
            && self.settings().fixed_address().is_none()
            && !self.addresses.is_empty();
        let instance = || Instance {
            addresses: self.addresses.clone(),
            rank: None,
        };
        let key = is_one.then(|| instance().key(&self.settings().id, &self.settings().address));

        let before = std::mem::replace(&mut self.address_key, key);
        if before != key {
            self.address_reports.clear();
        }
        before != key
    }
}

impl PoolView {
    /// Returns the verdict on a node for decisions of the whole cluster, such as failover. A node that is down here is
    /// only degraded if its host name leads to other addresses at another peer, which reaches it there.
    pub fn cluster_verdict(&self, node: &NodeView) -> Verdict {
        let knows = |instance: &NodeView, slot| instance.reports.iter().any(|stored| stored.slot == slot);
        let is_elsewhere = |slot| {
            !node.has_address_report_from(slot) && !self.instances.behind(node).any(|instance| knows(instance, slot))
        };
        let is_reached = |stored: &StoredReport| {
            let is_up = matches!(stored.report.vote, Some(Health::Up | Health::Degraded));
            is_up && self.observers.counting.contains(stored.slot) && is_elsewhere(stored.slot)
        };

        let has_name = node.settings().fixed_address().is_none();
        let is_down = node.state.verdict == Verdict::Down;
        if is_down && has_name && node.reports.iter().any(is_reached) {
            Verdict::Degraded
        } else {
            node.state.verdict
        }
    }
}
