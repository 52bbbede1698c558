//! The part that ends leases, adds the instances to the catalog, and reports those of this peer to the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_cluster::catalog::Discovered;
use evenkeel_cluster::context::{PeerContext, living_peers};
use evenkeel_cluster::gossip::PeerRow;
use evenkeel_cluster::link::{Channel, MessageTarget};
use evenkeel_cluster::part::{Part, Step, follow};
use evenkeel_cluster::shared_entries::EntryTable;
use evenkeel_cluster::wire::FailureHint;
use evenkeel_core::model::{NodeId, PeerId, PeerState};

use super::handle::{DiscoveryHandle, DiscoveryRequest};
use super::hearing::Hearing;
use super::lease::{LeaseTable, REPORT_INTERVAL, end_of, read_ended, report_interval};
use super::merge::merge;
use super::readmission::Readmissions;

/// Interval at which leases are checked.
const TICK: Duration = Duration::from_millis(250);
/// Shortest time between two changes of the catalog, so that a burst of instances makes few of them.
const MERGE_PAUSE: Duration = Duration::from_millis(50);
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) enum Event {
    /// The table of leases may have changed.
    Changed,
    /// A report was sent to a peer. `true`: it has arrived.
    Sent(PeerId, bool),
    /// The peer of a service was asked for a report. `true`: it has responded.
    Asked(NodeId, bool),
}

/// The part for discovered instances.
pub(super) struct DiscoveryPart {
    handle: DiscoveryHandle,
    /// The number of changes of the table that the catalog has.
    merged_changes: Option<u64>,
    merged_at: Instant,
    next_tick_at: Instant,
    /// The shared entries whose ends of registrations the table has.
    shared_entries: Arc<EntryTable>,
    /// The time at which living peers that have stopped reporting are asked next.
    next_follow_up_at: Instant,
    /// The last report to each peer.
    sent: BTreeMap<PeerId, SentListings>,
    hearing: Hearing,
    readmissions: Readmissions,
    /// Number of dials of the peers of silent services, which take turns.
    dials: usize,
}

struct SentListings {
    /// The incarnation of the receiver, and the number of changes that the report includes.
    version: (u64, u64),
    /// The time at which the same version is sent again; `None`: never, because it is empty.
    repeats_at: Option<Instant>,
    /// True until the peer has responded. With one report at a time, they arrive in order.
    is_in_flight: bool,
}

impl SentListings {
    fn is_next_report_due(&self, current_version: (u64, u64), now: Instant) -> bool {
        if self.is_in_flight {
            return false;
        }
        self.version != current_version || self.repeats_at.is_some_and(|at| at <= now)
    }
}

impl Part for DiscoveryPart {
    const NAME: &'static str = "discovery";
    type Setup = DiscoveryHandle;
    type Event = Event;

    async fn start(_: PeerContext, handle: DiscoveryHandle) -> Result<Self, String> {
        let now = evenkeel_core::sys::now();
        Ok(Self {
            handle,
            merged_changes: None,
            merged_at: now,
            next_tick_at: now,
            shared_entries: Arc::default(),
            next_follow_up_at: now,
            sent: BTreeMap::new(),
            hearing: Hearing::default(),
            readmissions: Readmissions::default(),
            dials: 0,
        })
    }

    fn on_event(&mut self, event: Event, step: &mut Step<Event>) {
        match event {
            Event::Changed => {}
            Event::Asked(id, has_responded) => self.readmissions.end_request(&id, has_responded.then_some(step.now)),
            Event::Sent(peer, has_arrived) => {
                let Some(sent) = self.sent.get_mut(&peer) else { return };
                sent.is_in_flight = false;
                if !has_arrived {
                    let retry_at = step.now + REPORT_INTERVAL;
                    sent.repeats_at = Some(sent.repeats_at.map_or(retry_at, |at| at.min(retry_at)));
                }
            }
        }
    }

    /// Ends leases, updates the catalog and sends reports, as far as each is due. Returns when to run again.
    fn advance(&mut self, step: &mut Step<Event>) -> Option<Instant> {
        let handle = self.handle.clone();
        let now = step.now;
        let mut table = handle.lock_table();

        self.end_revived_registrations(&mut table, step);
        let has_new_entries = follow(&mut self.shared_entries, &handle.shared_entries.table());
        if has_new_entries {
            table.set_ended(read_ended(&self.shared_entries));
        }

        let is_tick = self.next_tick_at <= now;
        if is_tick {
            self.review_services(&mut table, step);
            table.expire(|id| handle.passes_checks(id), now);
            self.next_tick_at = now + TICK;
        }

        if self.next_follow_up_at <= now {
            self.next_follow_up_at = now + REPORT_INTERVAL;
            self.follow_up_silent_peers(&table, step);
            if step.state.members.is_alone() {
                self.dial_peer_of_silent_service(&table, now);
            }
        }

        let next_merge_at = self.merged_at + MERGE_PAUSE;
        if next_merge_at <= now {
            self.merge_and_save_changes(&table, is_tick, step);
        }

        let is_merged = self.merged_changes == Some(table.changes);
        let has_leases = !table.is_empty();
        let own_changes = table.own_changes;
        let requesters = self.take_requesters(&mut table);
        drop(table);
        self.send_reports(own_changes, &requesters, step);

        if is_merged {
            self.next_needed_tick(has_leases)
        } else {
            Some(next_merge_at)
        }
    }
}

impl DiscoveryPart {
    /// Removes the services that have died with their peers, and admits those that are back after a refusal.
    fn review_services(&mut self, table: &mut LeaseTable, step: &mut Step<Event>) {
        let context = &self.handle.context;
        let view = context.view.load();
        let now = step.now;

        self.hearing.record_wakeup(self.next_tick_at, now);
        let has_services = table.services().next().is_some();
        if has_services && let Some(link) = &context.link {
            self.hearing.set_links(link.known(), now);
        }
        table.remove_services(
            |service| !self.hearing.keeps(service, &step.state.members, &view, now),
            now,
        );

        for (id, peer) in self.readmissions.advance(&context.own.id, table, &view) {
            let response = context.call(&peer, DiscoveryRequest::Repeat, REPORT_TIMEOUT);
            step.spawn(async { Event::Asked(id, response.await.is_some()) });
        }
    }

    /// Dials the peer of one silent service, to find out whether it is locked out. After a restart, gossip does not know
    /// that peer. They take turns, because the link remembers only one rejected port for each machine.
    fn dial_peer_of_silent_service(&mut self, table: &LeaseTable, now: Instant) {
        let Some(link) = &self.handle.context.link else { return };
        let services: Vec<_> = table.silent_services(now).collect();
        let Some(turn) = self.dials.checked_rem(services.len()) else {
            return;
        };
        self.dials = self.dials.wrapping_add(1);

        // Any message causes a dial. This one only makes the receiver check its service.
        let service = &services[turn];
        if let Some(address) = service.peer_address
            && let Some(hint) = FailureHint::new(vec![service.id.clone()])
            && let Ok(bytes) = hint.encode()
        {
            link.send(MessageTarget::AddressDialedOnce(address), Channel::Hint, bytes.into());
        }
    }

    /// Returns the peers that gossip or a link hears, each with its incarnation.
    fn heard_peers<'a>(&'a self, rows: &'a [PeerRow], now: Instant) -> BTreeMap<&'a PeerId, u64> {
        let mut peers = BTreeMap::new();
        for link in self.hearing.heard_links(now) {
            peers.insert(&link.id, link.incarnation);
        }
        for row in rows {
            if matches!(row.state, PeerState::Alive | PeerState::Suspect) {
                peers.insert(&row.id, row.incarnation);
            }
        }
        peers
    }

    /// Takes the peers that have asked for a report, except those to which one is still in flight.
    fn take_requesters(&self, table: &mut LeaseTable) -> BTreeSet<PeerId> {
        let is_busy = |peer: &PeerId| self.sent.get(peer).is_some_and(|sent| sent.is_in_flight);
        let (busy, free) = std::mem::take(&mut table.requesters).into_iter().partition(is_busy);
        table.requesters = busy;
        free
    }

    /// Shares the ends of registrations that have expired here, and that their peers have reported again.
    fn end_revived_registrations(&self, table: &mut LeaseTable, step: &mut Step<Event>) {
        if table.revived.is_empty() {
            return;
        }

        let now_ms = evenkeel_core::sys::wall_now_ms();
        let revived = table.revived.drain(..);
        let ends = revived
            .map(|(id, renewed_ms)| end_of(&id, renewed_ms, now_ms))
            .collect();
        let shared_entries = self.handle.shared_entries.clone();
        step.perform(async move { drop(shared_entries.share(ends).await) });
    }

    /// Asks silent peers that live for their reports, and passes on the working instances of dead ones.
    fn follow_up_silent_peers(&self, table: &LeaseTable, step: &mut Step<Event>) {
        let context = &self.handle.context;
        let state = Arc::clone(&step.state);
        let now = step.now;

        // After a restart without its sources or its data folder, a peer does not know that it has reported.
        let heard_peers = self.heard_peers(&state.peers, now);
        for peer in heard_peers.into_keys().filter(|peer| table.is_silent(peer, now)) {
            let response = context.call(peer, DiscoveryRequest::Repeat, REPORT_TIMEOUT);
            step.perform(async { _ = response.await });
        }

        for (peer, listings) in table.orphans(|id| self.handle.passes_checks(id), now) {
            if !listings.is_empty() && !state.members.contains(&peer) {
                let request = DiscoveryRequest::Orphans(peer, listings);
                let calls = context.call_each(&request, living_peers(&state.peers), REPORT_TIMEOUT);
                step.perform(async { drop(calls.join_all().await) });
            }
        }
    }

    /// Returns the time of the next tick; `None` if there is no lease to check and no report to repeat.
    fn next_needed_tick(&self, has_leases: bool) -> Option<Instant> {
        let is_repeating = self.sent.values().any(|sent| sent.repeats_at.is_some());
        (has_leases || is_repeating).then_some(self.next_tick_at)
    }

    /// Updates the catalog if it may be outdated, and saves the listings if they have changed.
    fn merge_and_save_changes(&mut self, table: &LeaseTable, is_tick: bool, step: &Step<Event>) {
        let has_changed = self.merged_changes != Some(table.changes);
        if has_changed {
            self.merge_into_catalog(table, step);
            if table.changes > 0 {
                self.handle.saved.send_replace(Arc::new(table.reports()));
            }
        } else if is_tick && table.has_rivals() {
            // If peers have different listings of one source, a mere renewal can change which listing counts.
            self.merge_into_catalog(table, step);
        }
    }

    /// Replaces the discovered parts of the catalog with the current listings.
    fn merge_into_catalog(&mut self, table: &LeaseTable, step: &Step<Event>) {
        let now = step.now;
        self.merged_changes = Some(table.changes);
        self.merged_at = now;
        let discovered = merge(&self.handle.own.peer, &table.leases(now));
        log_changes(&step.state.discovered, &discovered);
        self.handle
            .context
            .state
            .update_and_wake_if(|state| state.set_discovered(discovered));
    }

    /// Sends the listings of this peer to the others: at an interval, when they have changed, and on request.
    fn send_reports(&mut self, changes: u64, requesters: &BTreeSet<PeerId>, step: &mut Step<Event>) {
        let now = step.now;
        let mut sent = std::mem::take(&mut self.sent);

        // A peer that never had a listing sends nothing unasked.
        let mut receivers = if changes > 0 {
            self.heard_peers(&step.state.peers, now)
        } else {
            BTreeMap::new()
        };
        for peer in requesters {
            receivers.entry(peer).or_default();
        }
        sent.retain(|peer, last| last.is_in_flight || receivers.contains_key(peer));

        let mut due = Vec::new();
        for (peer, incarnation) in receivers {
            let version = (incarnation, changes);
            if requesters.contains(peer) || sent.get(peer).is_none_or(|last| last.is_next_report_due(version, now)) {
                due.push((peer.clone(), version));
            }
        }

        self.sent = sent;
        for (peer, version) in due {
            self.send_report(peer, version, step);
        }
    }

    /// Sends the listings of this peer to `peer`, and records the report as in flight.
    fn send_report(&mut self, peer: PeerId, version: (u64, u64), step: &mut Step<Event>) {
        let listings = self.handle.lock_table().report_of(&self.handle.own.peer);
        let interval = report_interval(&listings, self.handle.has_wan_timers(&peer));
        let repeats_at = (!listings.is_empty()).then_some(step.now + interval);
        self.sent.insert(
            peer.clone(),
            SentListings {
                version,
                repeats_at,
                is_in_flight: true,
            },
        );

        let response = self
            .handle
            .context
            .call(&peer, DiscoveryRequest::Report(listings), REPORT_TIMEOUT);
        step.spawn(async { Event::Sent(peer, response.await.is_some()) });
    }
}

fn log_changes(before: &Discovered, after: &Discovered) {
    let ids = |discovered: &Discovered| {
        discovered
            .nodes
            .iter()
            .map(|(_, node)| node.id.clone())
            .collect::<BTreeSet<NodeId>>()
    };
    let old = ids(before);
    let new = ids(after);

    for (pool, node) in after.nodes.iter().filter(|(_, node)| !old.contains(&node.id)) {
        tracing::info!(node = %node.id, %pool, address = %node.address, "Discovered a node");
    }
    for (pool, node) in before.nodes.iter().filter(|(_, node)| !new.contains(&node.id)) {
        tracing::info!(node = %node.id, %pool, "A discovered node is gone");
    }
}
