//! Applies observations to the next view: results of this peer's checks, and reports of other peers.

use std::sync::Arc;
use std::time::Instant;

use super::builder::ViewDraft;
use super::peer_reports::{NodePosition, OWN, StoredReport};
use super::pending_changes::{PeerChange, ViewChanges};
use super::snapshot::View;
use crate::model::PeerId;

impl ViewDraft<'_> {
    /// Applies all collected events to the next view, except a new catalog.
    pub(super) fn apply_observations(&mut self, changes: ViewChanges, now: Instant) {
        for (key, change) in changes.nodes {
            let place = self.previous.index.keys.get(&key).filter(|place| !place.is_address);
            let Some(&place) = place else { continue };
            if let Some(addresses) = &change.addresses {
                self.set_instances(place, &change.instances, addresses, now);
            }
            let node = self.node_mut(place);
            if let Some(observation) = change.observation {
                node.observation = observation;
            }
            // An instance that has left has no address.
            let mut has_moved = false;
            if let Some(addresses) = change.addresses.filter(|_| !node.has_left()) {
                node.addresses = addresses;
                has_moved = node.update_address_key();
            }
            if let Some(share) = change.share {
                node.share = share;
            }
            if let Some(latency) = change.latency_through {
                node.latency_through = latency;
            }
            let longer = change
                .drain
                .and_then(|(begun, since)| node.drain?.with_earlier_start(begun, since));
            if longer.is_some() {
                node.drain = longer;
                self.next.deadlines_moved += 1;
            }
            self.has_moved_nodes |= has_moved;
        }
        self.next.members = changes.members.unwrap_or_else(|| Arc::clone(&self.previous.members));
        if let Some(distances) = changes.distances {
            Arc::make_mut(&mut self.next.regions).distances = distances;
        }
        if let Some(lists) = changes.client_lists {
            self.next.client_lists = lists;
        }
        self.next.dropped += changes.dropped;
        if let Some(at) = changes.own_swept {
            self.next.observers.record_sweep(OWN, at);
        }
        for (id, change) in changes.peers {
            self.next.dropped += u64::from(!self.try_apply_peer_change(&id, change));
        }
    }

    /// Applies the reports of one peer. Returns false if there is no free slot for another peer.
    fn try_apply_peer_change(&mut self, id: &PeerId, change: PeerChange) -> bool {
        if change.forgotten
            && let Some(slot) = self.next.observers.find(id)
        {
            self.forget_observer(slot);
        }
        if change.swept.is_none() && change.pages.is_empty() && change.load.is_none() && change.demand.is_none() {
            return true;
        }
        let existing = self
            .next
            .observers
            .find(id)
            .or_else(|| self.next.observers.assign_slot(id));
        let slot = existing.or_else(|| {
            let View { observers, members, .. } = &self.next;
            let stranger = observers.find_non_member(members).filter(|_| members.contains(id))?;
            self.forget_observer(stranger);
            self.next.observers.assign_slot(id)
        });
        let Some(slot) = slot else { return false };
        if let Some(at) = change.swept {
            self.next.observers.record_sweep(slot, at);
        }
        for (page, nodes) in change.pages {
            let places: Vec<NodePosition> = nodes.iter().map(|(place, _)| *place).collect();
            let before = self.next.observers.replace_page(slot, page, places);
            for &place in before
                .iter()
                .filter(|place| nodes.binary_search_by_key(*place, |(at, _)| *at).is_err())
            {
                self.remove_report(place, slot, Some(page));
            }
            for (place, report) in nodes {
                self.store_report(place, StoredReport { slot, page, report });
            }
        }
        if let Some(load) = change.load {
            self.next.observers.set_load(slot, load);
        }
        if let Some(demand) = change.demand {
            self.next.observers.set_demand(slot, demand);
        }
        true
    }

    fn forget_observer(&mut self, slot: usize) {
        for place in self.next.observers.forget(slot) {
            self.remove_report(place, slot, None);
        }
    }

    fn store_report(&mut self, place: NodePosition, new_report: StoredReport) {
        let reports = self.node(place).stored_reports(place.is_address);
        match reports.binary_search_by_key(&new_report.slot, |report| report.slot) {
            Ok(at) if reports[at] == new_report => {}
            Ok(at) => self.node_mut(place).stored_reports_mut(place.is_address)[at] = new_report,
            Err(at) => self
                .node_mut(place)
                .stored_reports_mut(place.is_address)
                .insert(at, new_report),
        }
    }

    /// Deletes the peer's report on a node. If a page is given, deletes it only if it came from that page.
    fn remove_report(&mut self, place: NodePosition, slot: usize, page: Option<u16>) {
        let reports = self.node(place).stored_reports(place.is_address);
        if let Ok(at) = reports.binary_search_by_key(&slot, |report| report.slot)
            && page.is_none_or(|page| reports[at].page == page)
        {
            self.node_mut(place).stored_reports_mut(place.is_address).remove(at);
        }
    }
}
