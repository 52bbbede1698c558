//! Applies observations to the next view: results of this peer's checks, and reports of other peers.

use std::sync::Arc;
use std::time::Instant;

use super::builder::ViewDraft;
use super::peer_reports::{NodePosition, OWN, StoredReport};
use super::pending_changes::{NodeChange, PeerChange, ViewChanges};
use super::snapshot::View;
use crate::model::{NodeHealthReport, PeerId};

impl ViewDraft<'_> {
    /// Applies all collected events to the next view, except a new catalog.
    pub(super) fn apply_observations(&mut self, changes: ViewChanges, now: Instant) {
        for (key, change) in changes.nodes {
            let place = self.previous.index.keys.get(&key).filter(|place| !place.is_address);
            let Some(&place) = place else { continue };
            self.apply_node_change(place, change, now);
        }

        self.next.members = changes.members.unwrap_or_else(|| Arc::clone(&self.previous.members));
        if let Some(distances) = changes.distances {
            Arc::make_mut(&mut self.next.regions).distances = distances;
        }
        if let Some(lists) = changes.client_lists {
            self.next.client_lists = lists;
        }

        self.next.dropped += changes.dropped;
        if let Some(swept_at) = changes.own_swept {
            self.next.observers.record_sweep(OWN, swept_at);
        }

        for (id, change) in changes.peers {
            let is_applied = self.try_apply_peer_change(&id, change);
            if !is_applied {
                self.next.dropped += 1;
            }
        }
    }

    /// Applies what this peer has observed about the node at `place`.
    fn apply_node_change(&mut self, place: NodePosition, change: NodeChange, now: Instant) {
        if let Some(addresses) = &change.addresses {
            self.set_instances(place, &change.instances, addresses, now);
        }

        let node = self.node_mut(place);
        if let Some(observation) = change.observation {
            node.checks_total += observation.checks_total.saturating_sub(node.observation.checks_total);
            node.checks_failed += observation.checks_failed.saturating_sub(node.observation.checks_failed);
            node.observation = observation;
        }

        // An instance that has left has no address.
        if let Some(addresses) = change.addresses
            && !node.has_left()
        {
            node.addresses = addresses;
            let has_new_key = node.update_address_key();
            // The index finds nodes by their keys, so a new key needs a new index.
            self.has_moved_nodes |= has_new_key;
        }

        let node = self.node_mut(place);
        if let Some(share) = change.share {
            node.share = share;
        }
        if let Some(mbps) = change.download_mbps {
            node.download_mbps = mbps;
        }
        if let Some(latency) = change.latency_through {
            node.latency_through = latency;
        }

        // A drain counts from the earliest time at which any peer knew of it.
        let earlier_drain = change
            .drain
            .and_then(|(revision, since)| node.drain?.with_earlier_start(revision, since));
        if earlier_drain.is_some() {
            node.drain = earlier_drain;
            self.next.deadlines_moved += 1;
        }
    }

    /// Applies the reports of one peer. Returns false if there is no free slot for another peer.
    fn try_apply_peer_change(&mut self, id: &PeerId, change: PeerChange) -> bool {
        if change.forgotten
            && let Some(slot) = self.next.observers.find(id)
        {
            self.forget_observer(slot);
        }

        let has_nothing_to_store =
            change.swept.is_none() && change.pages.is_empty() && change.load.is_none() && change.demand.is_none();
        if has_nothing_to_store {
            return true;
        }

        let Some(slot) = self.find_or_assign_slot(id) else {
            return false;
        };

        if let Some(swept_at) = change.swept {
            self.next.observers.record_sweep(slot, swept_at);
        }

        for (page, reports) in change.pages {
            self.apply_page(slot, page, reports);
        }

        if let Some(load) = change.load {
            self.next.observers.set_load(slot, load);
        }
        if let Some(demand) = change.demand {
            self.next.observers.set_demand(slot, demand);
        }

        true
    }

    /// Replaces one page of the reports of the observer in `slot`. `reports` are sorted by position.
    fn apply_page(&mut self, slot: usize, page: u16, reports: Vec<(NodePosition, NodeHealthReport)>) {
        let places: Vec<NodePosition> = reports.iter().map(|(place, _)| *place).collect();
        let previous_places = self.next.observers.replace_page(slot, page, places);
        for &place in previous_places.iter() {
            let is_still_on_page = reports.binary_search_by_key(&place, |(place, _)| *place).is_ok();
            if !is_still_on_page {
                self.remove_report(place, slot, Some(page));
            }
        }
        for (place, report) in reports {
            self.store_report(place, StoredReport { slot, page, report });
        }
    }

    /// Returns the slot of an observer. If none is free, a member takes the slot of a peer that is no member.
    fn find_or_assign_slot(&mut self, id: &PeerId) -> Option<usize> {
        let View { observers, members, .. } = &mut self.next;
        if let Some(slot) = observers.find(id).or_else(|| observers.assign_slot(id)) {
            return Some(slot);
        }
        if !members.contains(id) {
            return None;
        }

        let stranger = observers.find_non_member(members)?;
        self.forget_observer(stranger);
        self.next.observers.assign_slot(id)
    }

    fn forget_observer(&mut self, slot: usize) {
        for place in self.next.observers.forget(slot) {
            self.remove_report(place, slot, None);
        }
    }

    fn store_report(&mut self, place: NodePosition, new_report: StoredReport) {
        let reports = self.node(place).stored_reports(place.is_address);
        match reports.binary_search_by_key(&new_report.slot, |report| report.slot) {
            Ok(index) if reports[index] == new_report => {}
            Ok(index) => self.node_mut(place).stored_reports_mut(place.is_address)[index] = new_report,
            Err(index) => self
                .node_mut(place)
                .stored_reports_mut(place.is_address)
                .insert(index, new_report),
        }
    }

    /// Deletes the peer's report on a node. If a page is given, deletes it only if it came from that page.
    fn remove_report(&mut self, place: NodePosition, slot: usize, page: Option<u16>) {
        let reports = self.node(place).stored_reports(place.is_address);
        if let Ok(index) = reports.binary_search_by_key(&slot, |report| report.slot)
            && page.is_none_or(|page| reports[index].page == page)
        {
            self.node_mut(place).stored_reports_mut(place.is_address).remove(index);
        }
    }
}
