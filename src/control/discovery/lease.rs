//! The listings of all peers, and how long each instance counts without news from its source.
//!
//! The peer that has a source decides about its instances. If that peer falls silent, it may only be cut off, so an
//! instance whose lease has ended stays for as long as the health checks of this peer succeed.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::instance::{Listing, Reports, Source};
use crate::model::bounds::{DISCOVERED_MAX, NODES_MAX, PEERS_MAX};
use crate::model::{NodeId, PeerId};

/// Interval at which a peer repeats its report.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// Time without a report after which a peer counts as silent.
const SILENCE_MAX: Duration = Duration::from_secs(7);
/// Time for which the lists of a silent peer stay complete, so that its containers keep their hosts during a reboot.
const LIST_TTL: Duration = Duration::from_secs(600);

/// The listings of all peers.
#[derive(Debug)]
pub(super) struct LeaseTable {
    own: PeerId,
    peers: BTreeMap<PeerId, PeerLeases>,
    /// Number of changes other than renewals.
    pub(super) changes: u64,
    /// Number of the reasons to report the listings of this peer at once.
    pub(super) own_changes: u64,
}

#[derive(Debug)]
struct PeerLeases {
    heard: Instant,
    /// Each listing, with the time at which this peer has learned of its last renewal.
    leases: BTreeMap<Source, (Listing, Instant)>,
}

/// The error if a peer would report too many instances and servers. The registrations of each pool have a limit of
/// their own, so that one token cannot block the others.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("a peer takes at most {DISCOVERED_MAX} entries from its sources, and as many registrations for a pool")]
pub struct TableFullError;

/// A listing that counts.
pub(super) struct Lease<'a> {
    /// The peer that has the source.
    pub(super) peer: &'a PeerId,
    pub(super) listing: &'a Listing,
    /// The end of the lease; `None`: the listing counts until its source replaces it.
    pub(super) until: Option<Instant>,
}

impl LeaseTable {
    /// Creates the table from the reports that an earlier process has saved. Their leases begin again.
    pub(super) fn new(own: PeerId, saved: Reports, now: Instant) -> Self {
        let mut table = Self { own, peers: BTreeMap::new(), changes: 0, own_changes: 0 };
        saved.into_iter().for_each(|(peer, listings)| table.set_report(peer, listings, now));
        table
    }

    /// Replaces all listings of a peer.
    pub(super) fn set_report(&mut self, peer: PeerId, listings: Vec<Listing>, now: Instant) {
        let before = self.peers.remove(&peer).map(|of| of.leases).unwrap_or_default();
        let is_known = |new: &Listing| before.get(&new.source).is_some_and(|(old, _)| old.has_same_content(new));
        if listings.len() != before.len() || !listings.iter().all(is_known) {
            self.count_change(peer == self.own);
        }
        let lease = |new: Listing| {
            let same = before.get(&new.source).filter(|(old, _)| old.renewed_ms == new.renewed_ms);
            (new.source.clone(), (new, same.map_or(now, |(_, renewed)| *renewed)))
        };
        if !listings.is_empty() && (self.peers.len() < PEERS_MAX || peer == self.own) {
            self.peers.insert(peer, PeerLeases { heard: now, leases: listings.into_iter().map(lease).collect() });
        }
    }

    /// Adds, replaces or renews a listing of this peer.
    pub(super) fn put(&mut self, listing: Listing, now: Instant) -> Result<(), TableFullError> {
        let own = self.peers.entry(self.own.clone()).or_insert(PeerLeases { heard: now, leases: BTreeMap::new() });
        let others = || own.leases.values().map(|(other, _)| other).filter(|other| other.source != listing.source);
        let of_same_group = others().filter(|other| other.registered_pool() == listing.registered_pool());
        if of_same_group.map(Listing::size).sum::<usize>() + listing.size() > DISCOVERED_MAX
            || others().count() >= NODES_MAX
        {
            return Err(TableFullError);
        }
        let is_renewal = own.leases.get(&listing.source).is_some_and(|(old, _)| old.has_same_content(&listing));
        own.leases.insert(listing.source.clone(), (listing, now));
        if !is_renewal {
            self.count_change(true);
        }
        Ok(())
    }

    /// Removes the listings of a source at all peers. Returns true if there was one.
    pub(super) fn remove(&mut self, source: &Source) -> bool {
        let mut removed = Vec::new();
        for (peer, of) in &mut self.peers {
            removed.extend(of.leases.remove(source).map(|_| *peer == self.own));
        }
        removed.iter().for_each(|is_own| self.count_change(*is_own));
        !removed.is_empty()
    }

    /// Removes what has no lease any more. The function `passes_checks` says whether this peer reaches a node.
    pub(super) fn expire(&mut self, passes_checks: impl Fn(&NodeId) -> bool, now: Instant) {
        let mut changed = Vec::new();
        for (peer, PeerLeases { heard, leases }) in &mut self.peers {
            let is_own = *peer == self.own;
            leases.retain(|_, (listing, renewed)| {
                let is_silent = !is_own && now >= *heard + SILENCE_MAX;
                let has_ended = lease_end(listing, *renewed, is_silent.then_some(*heard)).is_some_and(|at| at <= now);
                if !has_ended || !(is_own || is_silent) {
                    return true;
                }
                let size = listing.size();
                listing.instances.retain(|instance| is_silent && passes_checks(&instance.id));
                listing.servers.clear();
                changed.extend((listing.size() < size).then_some(is_own));
                listing.size() > 0
            });
        }
        self.peers.retain(|_, of| !of.leases.is_empty());
        changed.into_iter().for_each(|is_own| self.count_change(is_own));
    }

    /// Returns the newest listing of each source.
    pub(super) fn leases(&self, now: Instant) -> Vec<Lease<'_>> {
        let mut newest: BTreeMap<&Source, Lease<'_>> = BTreeMap::new();
        for (peer, PeerLeases { heard, leases }) in &self.peers {
            let silent_since = Some(*heard).filter(|heard| *peer != self.own && now >= *heard + SILENCE_MAX);
            for (source, (listing, renewed)) in leases {
                if newest.get(source).is_none_or(|other| other.listing.renewed_ms < listing.renewed_ms) {
                    newest.insert(source, Lease { peer, listing, until: lease_end(listing, *renewed, silent_since) });
                }
            }
        }
        newest.into_values().collect()
    }

    /// Returns true if peers have different listings of one source, so that a renewal can change which one counts.
    pub(super) fn has_rivals(&self) -> bool {
        let mut all = self.peers.values().flat_map(|of| &of.leases);
        let mut seen: BTreeMap<&Source, &Listing> = BTreeMap::new();
        all.any(|(source, (new, _))| seen.insert(source, new).is_some_and(|old| !old.has_same_content(new)))
    }

    /// Returns true if another peer has listings here, and has stopped reporting them.
    pub(super) fn is_silent(&self, peer: &PeerId, now: Instant) -> bool {
        self.peers.get(peer).is_some_and(|of| now >= of.heard + SILENCE_MAX)
    }

    /// Returns the listings of one peer.
    pub(super) fn report_of(&self, peer: &PeerId) -> Vec<Listing> {
        self.peers.get(peer).iter().flat_map(|of| of.leases.values()).map(|(listing, _)| listing.clone()).collect()
    }

    /// Returns the listings of all peers.
    pub(super) fn reports(&self) -> Reports {
        self.peers.keys().map(|peer| (peer.clone(), self.report_of(peer))).collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.peers.is_empty()
    }

    fn count_change(&mut self, is_own: bool) {
        self.changes += 1;
        self.own_changes += u64::from(is_own);
    }
}

fn lease_end(listing: &Listing, renewed: Instant, silent_since: Option<Instant>) -> Option<Instant> {
    listing.ttl_ms.map(|ms| renewed + Duration::from_millis(ms)).or(silent_since.map(|since| since + LIST_TTL))
}

#[cfg(test)]
mod tests {
    use super::super::instance::{ListedInstance, Place};
    use super::*;

    #[test]
    fn an_instance_counts_until_its_lease_ends_or_its_silent_peer_cannot_be_asked() {
        // The peer with the source, its ttl, its last report, whether checks succeed, the time, and the result.
        for (peer, ttl_s, reported_s, passes, at_s, counts) in [
            ("own", Some(30), 0, false, 29, true),
            ("own", Some(30), 0, true, 30, false),
            ("own", None, 0, false, 9_000, true),
            // Another peer that is heard decides itself.
            ("other", Some(30), 28, false, 31, true),
            ("other", Some(30), 0, false, 29, true),
            ("other", Some(30), 0, false, 30, false),
            ("other", Some(30), 0, true, 9_000, true),
            ("other", None, 0, false, 599, true),
            ("other", None, 0, false, 600, false),
            ("other", None, 0, true, 9_000, true),
        ] {
            let (start, id) = (crate::sys::now(), "web-1".parse::<NodeId>().unwrap());
            let instance = ListedInstance { id: id.clone(), place: Ok(Place::new("web".parse().unwrap(), None, None)) };
            let ttl_ms = ttl_s.map(|seconds: u64| seconds * 1_000);
            let listing = Listing { ttl_ms, ..Listing::new(Source::Registered(id), vec![instance], 1) };
            let mut table = LeaseTable::new("own".parse().unwrap(), Reports::new(), start);
            for seconds in [0, reported_s] {
                table.set_report(peer.parse().unwrap(), vec![listing.clone()], start + Duration::from_secs(seconds));
            }
            table.expire(|_| passes, start + Duration::from_secs(at_s));
            assert_eq!((!table.is_empty(), table.changes), (counts, 2 - u64::from(counts)), "{peer} {ttl_s:?} {at_s}");
        }
    }
}
