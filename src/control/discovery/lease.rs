//! The listings of all peers, and how long each instance counts without news from its source.
//!
//! The peer that has a source decides about its instances. If that peer falls silent, it may only be cut off, so an
//! instance whose lease has ended stays for as long as the health checks of this peer succeed.
//! The services of programs do not expire here: `hearing.rs` decides about them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use evenkeel_cluster::shared_entries::{DEREGISTERED_PREFIX, EntryChange, EntryScope, EntryTable, SharedEntry};
use evenkeel_core::model::bounds::{DISCOVERED_MAX, NODES_MAX, PEERS_MAX};
use evenkeel_core::model::{NodeId, PeerId};

use super::instance::{Listing, Reports, Source};

/// Interval at which a peer repeats its report.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// The same on a line that should be quiet, for listings that need no renewals. Changes are still sent at once.
const QUIET_REPORT_INTERVAL: Duration = Duration::from_secs(30);
/// Time without a report after which a peer counts as silent.
const SILENCE_MAX: Duration = Duration::from_secs(7);
/// Time for which the lists of a silent peer stay complete, so that its containers keep their hosts during a reboot.
const LIST_TTL: Duration = Duration::from_secs(600);
/// Time for which the end of a registration is kept. A peer that was down for longer lists the instance again, until
/// its lease ends.
const END_KEPT_MS: u64 = 7 * 24 * 3_600 * 1_000;

/// The listings of all peers.
#[derive(Debug)]
pub(super) struct LeaseTable {
    own: PeerId,
    peers: BTreeMap<PeerId, PeerLeases>,
    /// The registrations that were ended, each with the time up to which its renewals are void.
    ended: BTreeMap<Source, u64>,
    /// The registrations that have expired here while their peers were silent, each with its last renewal.
    expired: BTreeMap<NodeId, u64>,
    /// Those of them that their peers have reported again without a renewal. These peers have to learn of the end.
    pub(super) revived: Vec<(NodeId, u64)>,
    /// Number of changes other than renewals.
    pub(super) changes: u64,
    /// Number of the reasons to report the listings of this peer at once.
    pub(super) own_changes: u64,
    /// The peers that have asked for a report, and have not been sent one since.
    pub(super) requesters: BTreeSet<PeerId>,
}

#[derive(Debug)]
struct PeerLeases {
    heard: Instant,
    /// Arrival of the report before the last one.
    heard_before: Option<Instant>,
    /// Time after `heard` from which the peer counts as silent.
    silence_max: Duration,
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

/// A service of the program of a peer.
pub(super) struct ListedService<'a> {
    pub(super) id: &'a NodeId,
    pub(super) peer: &'a PeerId,
    pub(super) peer_address: Option<SocketAddr>,
    /// Arrival of the last report of that peer.
    pub(super) reported_at: Instant,
    /// Arrival of the report before it.
    pub(super) reported_before_at: Option<Instant>,
}

/// Returns the interval at which these listings are repeated between two peers.
pub(super) fn report_interval(listings: &[Listing], has_wan_timers: bool) -> Duration {
    let needs_renewals = listings.iter().any(|listing| listing.ttl_ms.is_some());
    if has_wan_timers && !needs_renewals {
        QUIET_REPORT_INTERVAL
    } else {
        REPORT_INTERVAL
    }
}

/// Returns the change of the shared table that voids the renewals of a registration up to `ended_ms`.
pub(super) fn end_of(id: &NodeId, ended_ms: u64, now_ms: u64) -> EntryChange {
    let expires_ms = now_ms + END_KEPT_MS;
    let end = EntryChange::new(
        format!("{DEREGISTERED_PREFIX}{id}"),
        ended_ms.to_string(),
        EntryScope::Public,
        expires_ms,
    );
    EntryChange {
        precedence: ended_ms,
        ..end
    }
}

/// Returns the registrations that were ended, each with the time of its end.
pub(super) fn read_ended(table: &EntryTable) -> BTreeMap<Source, u64> {
    let read = |(name, end): (&str, &SharedEntry)| {
        Some((
            Source::Registered(name.strip_prefix(DEREGISTERED_PREFIX)?.parse().ok()?),
            end.value.parse().ok()?,
        ))
    };
    table.with_prefix(DEREGISTERED_PREFIX).filter_map(read).collect()
}

impl LeaseTable {
    /// Creates the table from the reports that an earlier process has saved. Their leases begin again.
    pub(super) fn new(own: PeerId, saved: Reports, now: Instant) -> Self {
        let mut table = Self {
            own,
            peers: BTreeMap::new(),
            ended: BTreeMap::new(),
            expired: BTreeMap::new(),
            revived: Vec::new(),
            changes: 0,
            own_changes: 0,
            requesters: BTreeSet::new(),
        };
        for (peer, listings) in saved {
            table.set_report(peer, listings, now);
        }
        table
    }

    /// Takes the report of another peer. If that has restarted, it cannot know which of its leases have ended since.
    pub(super) fn receive_report(&mut self, peer: &PeerId, listings: Vec<Listing>, now: Instant) {
        for listing in &listings {
            if let Source::Registered(id) = &listing.source
                && let Some(renewed_ms) = self.expired.remove(id)
                && listing.renewed_ms <= renewed_ms
                && !is_ended(&self.ended, listing)
            {
                self.ended.insert(listing.source.clone(), renewed_ms);
                self.revived.push((id.clone(), renewed_ms));
            }
        }

        let heard_before = self.peers.get(peer).map(|entry| entry.heard);
        self.set_report(peer.clone(), listings, now);
        if let Some(entry) = self.peers.get_mut(peer) {
            entry.heard_before = heard_before;
        }
    }

    /// Records that a peer has asked for the listings of this one.
    pub(super) fn request_report(&mut self, requester: PeerId) {
        if self.requesters.len() < PEERS_MAX {
            self.requesters.insert(requester);
        }
    }

    /// Records the interval after which a peer will repeat its last report.
    pub(super) fn expect_report_after(&mut self, peer: &PeerId, interval: Duration) {
        if let Some(entry) = self.peers.get_mut(peer) {
            entry.silence_max = SILENCE_MAX + interval.saturating_sub(REPORT_INTERVAL);
        }
    }

    /// Replaces all listings of a peer.
    fn set_report(&mut self, peer: PeerId, mut listings: Vec<Listing>, now: Instant) {
        listings.retain(|listing| !is_ended(&self.ended, listing));
        let old_leases = self.peers.remove(&peer).map(|entry| entry.leases).unwrap_or_default();
        if !has_same_listings(&old_leases, &listings) {
            self.count_change(peer == self.own);
        }

        let has_room = self.peers.len() < PEERS_MAX || peer == self.own;
        if listings.is_empty() || !has_room {
            return;
        }

        let mut leases = BTreeMap::new();
        for listing in listings {
            // A report that only repeats a listing does not extend its lease.
            let renewed_at = match old_leases.get(&listing.source) {
                Some((old, renewed_at)) if old.renewed_ms == listing.renewed_ms => *renewed_at,
                _ => now,
            };
            leases.insert(listing.source.clone(), (listing, renewed_at));
        }
        self.peers.insert(
            peer,
            PeerLeases {
                heard: now,
                heard_before: None,
                silence_max: SILENCE_MAX,
                leases,
            },
        );
    }

    /// Adds listings of the silent `peer` that a third peer has passed on. Listings that the table already has stay as
    /// they are. Does nothing if `peer` still reports to this peer.
    pub(super) fn adopt(&mut self, peer: &PeerId, mut listings: Vec<Listing>, now: Instant) {
        if *peer == self.own {
            return;
        }
        let Some(silent_since) = self.silent_since(peer, now) else {
            return;
        };

        if let Some(entry) = self.peers.get(peer) {
            listings.retain(|listing| !entry.leases.contains_key(&listing.source));
        }
        let existing_listings = self.report_of(peer);
        self.set_report(peer.clone(), [existing_listings, listings].concat(), now);
        // `set_report` has marked the peer as heard now, but it is still silent.
        if let Some(entry) = self.peers.get_mut(peer) {
            entry.heard = silent_since;
        }
    }

    /// Returns when a silent peer was last heard; `None` if it still reports.
    fn silent_since(&self, peer: &PeerId, now: Instant) -> Option<Instant> {
        match self.peers.get(peer) {
            Some(entry) => entry.is_silent(now).then_some(entry.heard),
            // An unknown peer counts as having just become silent.
            None => now.checked_sub(SILENCE_MAX),
        }
    }

    /// Returns the registrations of each silent peer whose instances pass their checks.
    pub(super) fn orphans(&self, passes_checks: impl Fn(&NodeId) -> bool, now: Instant) -> Reports {
        let works = |listing: &Listing| {
            listing.service().is_none() && matches!(&listing.source, Source::Registered(id) if passes_checks(id))
        };
        let silent = self
            .peers
            .keys()
            .filter(|peer| **peer != self.own && self.is_silent(peer, now));
        silent
            .map(|peer| (peer.clone(), self.report_of(peer).into_iter().filter(works).collect()))
            .collect()
    }

    /// Replaces the registrations that were ended, and removes their listings.
    pub(super) fn set_ended(&mut self, ended: BTreeMap<Source, u64>) {
        self.remove_if(|listing| is_ended(&ended, listing));
        self.ended = ended;
    }

    /// Returns the time of the latest renewal of a source at any peer.
    pub(super) fn last_renewal_ms(&self, source: &Source) -> Option<u64> {
        self.peers
            .values()
            .filter_map(|entry| Some(entry.leases.get(source)?.0.renewed_ms))
            .max()
    }

    /// Adds, replaces or renews a listing of this peer.
    pub(super) fn put(&mut self, listing: Listing, now: Instant) -> Result<(), TableFullError> {
        let own = self.peers.entry(self.own.clone()).or_insert(PeerLeases {
            heard: now,
            heard_before: None,
            silence_max: SILENCE_MAX,
            leases: BTreeMap::new(),
        });

        let others = || {
            own.leases
                .values()
                .map(|(other, _)| other)
                .filter(|other| other.source != listing.source)
        };
        // The registrations of each pool are a group with its own limit. All other sources together are one group.
        let of_same_group = others().filter(|other| other.registered_pool() == listing.registered_pool());
        let group_size = of_same_group.map(Listing::size).sum::<usize>() + listing.size();
        if group_size > DISCOVERED_MAX || others().count() >= NODES_MAX {
            return Err(TableFullError);
        }

        let is_renewal = own
            .leases
            .get(&listing.source)
            .is_some_and(|(old, _)| old.has_same_content(&listing));
        own.leases.insert(listing.source.clone(), (listing, now));
        if !is_renewal {
            self.count_change(true);
        }
        Ok(())
    }

    /// Removes the listings of all peers that meet a condition. Returns true if there was one.
    pub(super) fn remove_if(&mut self, is_removed: impl Fn(&Listing) -> bool) -> bool {
        let mut removed = Vec::new();
        for (peer, entry) in &mut self.peers {
            let before = entry.leases.len();
            entry.leases.retain(|_, (listing, _)| !is_removed(listing));
            if entry.leases.len() < before {
                removed.push(*peer == self.own);
            }
        }

        for &is_own in &removed {
            self.count_change(is_own);
        }
        !removed.is_empty()
    }

    /// Removes the listings of other peers, except for services, whose peers follow into the next cluster.
    pub(super) fn forget_cluster(&mut self) {
        for (peer, entry) in &mut self.peers {
            if *peer != self.own {
                entry.leases.retain(|_, (listing, _)| listing.service().is_some());
            }
        }
        self.expired.clear();
        self.count_change(false);
    }

    /// Returns the services of all peers.
    pub(super) fn services(&self) -> impl Iterator<Item = ListedService<'_>> {
        self.peers.iter().flat_map(|(peer, entry)| {
            entry.leases.values().filter_map(move |(listing, _)| {
                Some(ListedService {
                    id: listing.service()?,
                    peer,
                    peer_address: listing.peer_address,
                    reported_at: entry.heard,
                    reported_before_at: entry.heard_before,
                })
            })
        })
    }

    /// Returns the services of the other peers that have stopped reporting.
    pub(super) fn silent_services(&self, now: Instant) -> impl Iterator<Item = ListedService<'_>> {
        self.services()
            .filter(move |service| *service.peer != self.own && self.is_silent(service.peer, now))
    }

    /// Removes the services of silent peers that meet a condition.
    pub(super) fn remove_services(&mut self, is_gone: impl Fn(&ListedService<'_>) -> bool, now: Instant) {
        let mut gone = Vec::new();
        for service in self.silent_services(now) {
            if is_gone(&service) {
                gone.push((service.peer.clone(), service.id.clone()));
            }
        }

        for (peer, id) in gone {
            if let Some(entry) = self.peers.get_mut(&peer) {
                entry.leases.retain(|_, (listing, _)| listing.service() != Some(&id));
                self.changes += 1;
            }
        }
    }

    /// Removes the instances and servers whose leases have ended, from the listings of this peer and of silent peers.
    /// The other peers expire their own listings. `passes_checks` says whether this peer reaches a node.
    pub(super) fn expire(&mut self, passes_checks: impl Fn(&NodeId) -> bool, now: Instant) {
        for (peer, entry) in &mut self.peers {
            if *peer == self.own {
                let expiry = entry.expire(None, |_| false, now);
                self.changes += expiry.changed_listings;
                self.own_changes += expiry.changed_listings;
            } else if entry.is_silent(now) {
                // Instances that still work outlive the silent peer that listed them.
                let expiry = entry.expire(Some(entry.heard), &passes_checks, now);
                self.changes += expiry.changed_listings;
                // Remember the expiry, so that the silent peer cannot bring the registrations back when it returns.
                self.expired.extend(expiry.removed_registrations);
            }
        }

        self.forget_oldest_expired();
        self.peers.retain(|_, entry| !entry.leases.is_empty());
    }

    /// Limits the number of expired registrations that are remembered.
    fn forget_oldest_expired(&mut self) {
        let excess = self.expired.len().saturating_sub(DISCOVERED_MAX);
        if excess == 0 {
            return;
        }

        let mut times: Vec<u64> = self.expired.values().copied().collect();
        let (_, last_forgotten_ms, _) = times.select_nth_unstable(excess - 1);
        self.expired.retain(|_, renewed_ms| *renewed_ms > *last_forgotten_ms);
    }

    /// Returns the newest listing of each source.
    pub(super) fn leases(&self, now: Instant) -> Vec<Lease<'_>> {
        let mut newest: BTreeMap<_, Lease<'_>> = BTreeMap::new();
        for (peer, entry) in &self.peers {
            let silent_since = (*peer != self.own && entry.is_silent(now)).then_some(entry.heard);
            for (listing, renewed) in entry.leases.values() {
                let source = listing.rivalry();
                let rival = newest.get(&source);
                if rival.is_none_or(|rival| rival.listing.renewed_ms < listing.renewed_ms) {
                    let until = lease_end(listing, *renewed, silent_since);
                    newest.insert(source, Lease { peer, listing, until });
                }
            }
        }
        newest.into_values().collect()
    }

    /// Returns true if peers have different listings of one source, so that a renewal can change which one counts.
    pub(super) fn has_rivals(&self) -> bool {
        let mut all = self.peers.values().flat_map(|entry| &entry.leases);
        let mut seen: BTreeMap<_, &Listing> = BTreeMap::new();
        all.any(|(_, (new, _))| {
            seen.insert(new.rivalry(), new)
                .is_some_and(|old| !old.has_same_content(new))
        })
    }

    /// Returns true if another peer has listings here, and has stopped reporting them.
    pub(super) fn is_silent(&self, peer: &PeerId, now: Instant) -> bool {
        self.peers.get(peer).is_some_and(|entry| entry.is_silent(now))
    }

    /// Returns the listings of one peer.
    pub(super) fn report_of(&self, peer: &PeerId) -> Vec<Listing> {
        self.peers
            .get(peer)
            .iter()
            .flat_map(|entry| entry.leases.values())
            .map(|(listing, _)| listing.clone())
            .collect()
    }

    /// Returns the listings of all peers.
    pub(super) fn reports(&self) -> Reports {
        self.peers
            .keys()
            .map(|peer| (peer.clone(), self.report_of(peer)))
            .collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.peers.is_empty()
    }

    fn count_change(&mut self, is_own: bool) {
        self.changes += 1;
        self.own_changes += u64::from(is_own);
    }
}

/// The result of expiring the leases of one peer.
#[derive(Default)]
struct Expiry {
    /// Number of listings that have lost instances or servers.
    changed_listings: u64,
    /// Each removed registration, with the time of its last renewal.
    removed_registrations: Vec<(NodeId, u64)>,
}

impl PeerLeases {
    fn is_silent(&self, now: Instant) -> bool {
        now >= self.heard + self.silence_max
    }

    /// Expires the listings whose leases have ended, and removes those that become empty.
    fn expire(
        &mut self,
        silent_since: Option<Instant>,
        outlives_lease: impl Fn(&NodeId) -> bool,
        now: Instant,
    ) -> Expiry {
        let mut expiry = Expiry::default();
        let mut emptied_sources = Vec::new();
        for (source, (listing, renewed)) in &mut self.leases {
            let has_ended = lease_end(listing, *renewed, silent_since).is_some_and(|end| end <= now);
            if !has_ended || listing.service().is_some() {
                continue;
            }

            let has_changed = expire_listing(listing, &outlives_lease);
            if has_changed {
                expiry.changed_listings += 1;
            }
            if listing.size() == 0 {
                emptied_sources.push((source.clone(), listing.renewed_ms));
            }
        }

        for (source, renewed_ms) in emptied_sources {
            self.leases.remove(&source);
            if let Source::Registered(id) = source {
                expiry.removed_registrations.push((id, renewed_ms));
            }
        }
        expiry
    }
}

/// Returns true if `listings` differ from the listings in `old_leases` at most by renewals.
fn has_same_listings(old_leases: &BTreeMap<Source, (Listing, Instant)>, listings: &[Listing]) -> bool {
    let is_unchanged = |new: &Listing| {
        old_leases
            .get(&new.source)
            .is_some_and(|(old, _)| old.has_same_content(new))
    };
    listings.len() == old_leases.len() && listings.iter().all(is_unchanged)
}

/// Removes all servers from a listing whose lease has ended, and the instances that do not outlive the lease. Returns
/// true if it has removed anything.
fn expire_listing(listing: &mut Listing, outlives_lease: impl Fn(&NodeId) -> bool) -> bool {
    let size_before = listing.size();
    listing.instances.retain(|instance| outlives_lease(&instance.id));
    listing.servers.clear();
    listing.size() < size_before
}

fn is_ended(ended: &BTreeMap<Source, u64>, listing: &Listing) -> bool {
    ended.get(&listing.source) >= Some(&listing.renewed_ms)
}

fn lease_end(listing: &Listing, renewed: Instant, silent_since: Option<Instant>) -> Option<Instant> {
    listing
        .ttl_ms
        .map(|ms| renewed + Duration::from_millis(ms))
        .or(silent_since.map(|since| since + LIST_TTL))
}

#[cfg(test)]
mod tests {
    use super::super::instance::{ListedInstance, Place, ProgramService};
    use super::*;

    fn registration(renewed_ms: u64) -> Listing {
        let id: NodeId = "web-1".parse().unwrap();
        let instance = ListedInstance {
            id: id.clone(),
            place: Ok(Place::new("web".parse().unwrap(), None, None)),
        };
        Listing {
            ttl_ms: Some(30_000),
            ..Listing::new(Source::Registered(id), vec![instance], renewed_ms)
        }
    }

    #[test]
    fn only_lists_without_leases_are_repeated_rarely_on_a_quiet_line() {
        let start = evenkeel_core::sys::now();
        let other: PeerId = "other".parse().unwrap();
        for (ttl_ms, has_wan_timers, interval_s, silent_s) in
            [(None, true, 30, 35), (None, false, 2, 7), (Some(30_000), true, 2, 7)]
        {
            let listings = vec![Listing {
                ttl_ms,
                ..registration(1)
            }];
            let interval = report_interval(&listings, has_wan_timers);
            assert_eq!(interval, Duration::from_secs(interval_s));

            let mut table = LeaseTable::new("own".parse().unwrap(), Reports::new(), start);
            table.receive_report(&other, listings, start);
            table.expect_report_after(&other, interval);
            assert!(!table.is_silent(&other, start + Duration::from_secs(silent_s - 1)));
            assert!(table.is_silent(&other, start + Duration::from_secs(silent_s)));
        }
    }

    #[test]
    fn a_service_outlasts_late_renewals_and_failed_checks() {
        let start = evenkeel_core::sys::now();
        let now = start + Duration::from_secs(90);
        let mut listing = registration(1);
        listing.instances[0].place.as_mut().unwrap().program = Some(ProgramService {
            is_http2: false,
            is_unready: false,
            is_drain_over: false,
            is_private: false,
        });

        for (peer, left) in [("own", 1), ("other", 0)] {
            let reports = Reports::from([(peer.parse().unwrap(), vec![listing.clone()])]);
            let mut table = LeaseTable::new("own".parse().unwrap(), reports, start);
            table.remove_services(|_| true, start);
            table.expire(|_| false, now);
            assert_eq!(table.services().count(), 1, "{peer}");

            table.remove_services(|_| true, now);
            assert_eq!(table.services().count(), left, "{peer}");
        }
    }

    #[test]
    fn an_ended_registration_returns_only_with_a_later_renewal() {
        let (now, other) = (evenkeel_core::sys::now(), "other".parse::<PeerId>().unwrap());
        let mut table = LeaseTable::new(
            "own".parse().unwrap(),
            [(other.clone(), vec![registration(5)])].into(),
            now,
        );
        table.set_ended([(registration(0).source, 5)].into());
        assert_eq!(table.leases(now).len(), 0);
        for (renewed_ms, leases) in [(5, 0), (6, 1)] {
            table.set_report(other.clone(), vec![registration(renewed_ms)], now);
            assert_eq!(table.leases(now).len(), leases);
        }
    }

    #[test]
    fn a_returning_peer_revives_no_expired_registration_unless_it_was_renewed() {
        let (start, other) = (evenkeel_core::sys::now(), "other".parse::<PeerId>().unwrap());
        for (renewed_ms, leases, revived) in [(3, 0, vec![("web-1".parse().unwrap(), 5)]), (6, 1, Vec::new())] {
            let mut table = LeaseTable::new("own".parse().unwrap(), Reports::new(), start);
            table.receive_report(&other, vec![registration(5)], start);
            let now = start + Duration::from_secs(31);
            table.expire(|_| false, now);
            for _ in 0..2 {
                table.receive_report(&other, vec![registration(renewed_ms)], now);
            }
            assert_eq!((table.leases(now).len(), &table.revived), (leases, &revived));
        }
    }

    #[test]
    fn a_peer_adopts_instances_only_while_their_own_peer_is_silent() {
        let (now, other) = (
            evenkeel_core::sys::now() + SILENCE_MAX,
            "other".parse::<PeerId>().unwrap(),
        );
        let mut table = LeaseTable::new("own".parse().unwrap(), Reports::new(), now);
        table.adopt(&other, vec![registration(5)], now);
        assert_eq!(
            table.orphans(|_| true, now),
            [(other.clone(), vec![registration(5)])].into()
        );
        let listing = Listing {
            source: Source::Registered("web-2".parse().unwrap()),
            ..registration(6)
        };
        table.set_report(other.clone(), vec![listing.clone()], now);
        table.adopt(&other, vec![registration(5)], now);
        assert_eq!(table.report_of(&other), [listing]);
    }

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
            let start = evenkeel_core::sys::now();
            let listing = Listing {
                ttl_ms: ttl_s.map(|seconds: u64| seconds * 1_000),
                ..registration(1)
            };
            let mut table = LeaseTable::new("own".parse().unwrap(), Reports::new(), start);
            for seconds in [0, reported_s] {
                table.set_report(
                    peer.parse().unwrap(),
                    vec![listing.clone()],
                    start + Duration::from_secs(seconds),
                );
            }
            table.expire(|_| passes, start + Duration::from_secs(at_s));
            assert_eq!(
                (!table.is_empty(), table.changes),
                (counts, 2 - u64::from(counts)),
                "{peer} {ttl_s:?} {at_s}"
            );
        }
    }
}
