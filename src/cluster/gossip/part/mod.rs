//! Gossip as a part: runs chitchat, publishes the report of this peer, and passes on what other peers publish.
//!
//! The loop of chitchat is one task. When it ends, for whatever reason, the part fails with it and is restarted with a
//! new generation, which publishes everything again. The known peers outlive both in [`GossipMemory`].

mod chitchat_settings;
mod pacing;
mod state_sync;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use chitchat::{ChitchatHandle, ChitchatId, ListenerHandle, spawn_chitchat};
use evenkeel_core::model::{PeerId, PeerState};
use evenkeel_core::sys::{self, Incarnations, NameError, NameResolver, ResolvedName};
use evenkeel_core::view::{self, Distances};
use tokio::sync::{Mutex, Notify, OwnedMutexGuard, mpsc, watch};

use self::chitchat_settings::chitchat_config;
use super::announcer::Announcer;
use super::description::PeerDescription;
use super::membership::{LinkStatus, OtherPeerStates, PeerStateChange};
use super::metrics::GossipCounters;
use super::partners::Paces;
use super::peer_info::PeerRow;
use super::publisher::Publisher;
use super::reader::GossipReader;
use super::seeds::HostNameSeeds;
use super::settings::GossipSettings;
use super::transport::DesertedAddresses;
use super::transport::LinkTransport;
use super::{keys, public_addresses, quiet};
use crate::context::PeerContext;
use crate::link::{
    Link, LinkEvent, LinkEvents, LinkState, LinkTiming, LinksSnapshot, PeerLink, ReceivedMessage, find_obstacles,
};
use crate::part::{Inbox, Part, Step};
use crate::state::State;
use crate::supervise::ChildSpec;
use crate::wire::RejectReason;
use crate::wire::SoftwareVersion;

/// Minimum time between two reads of the gossip state. With many peers, something always changes.
const READ_PAUSE: Duration = Duration::from_millis(40);
/// The same in a cluster with more than [`PEERS_FEW`] other peers, where each read takes longer.
const READ_PAUSE_MANY: Duration = Duration::from_millis(100);
/// Maximum number of other peers with which each change is read soon.
const PEERS_FEW: usize = 8;
/// Number of intervals by which the timer may be late. A longer delay means that this peer itself was stalled.
const LATE_INTERVALS: u32 = 2;
/// Minimum time between two searches for the causes of missing links, which ask the kernel about each silent address.
const OBSTACLES_INTERVAL: Duration = Duration::from_millis(900);

/// Everything that gossip needs beside the context of its peer.
pub struct GossipSetup {
    /// Gossip settings.
    pub settings: GossipSettings,
    /// Transport to other peers.
    pub link: Arc<dyn Link>,
    /// Gossip messages that the link has received.
    pub inbox: Arc<Mutex<mpsc::Receiver<ReceivedMessage>>>,
    /// Gossip metrics.
    pub counts: Arc<GossipCounters>,
    /// Source of incarnation numbers, which only increase.
    pub incarnations: Incarnations,
}

/// Returns the child that gossips with the other peers.
pub fn gossip_child(context: &PeerContext, setup: GossipSetup) -> ChildSpec {
    let membership = OtherPeerStates::new(context.own.id.clone(), setup.settings.timing.detection_time());
    let memory = GossipMemory {
        clusters_left: 0,
        membership,
        reader: GossipReader::default(),
        distances: Distances::new(),
        unsent: VecDeque::new(),
    };

    let part_setup = (Arc::new(setup), Arc::new(Mutex::new(memory)));
    ChildSpec::part::<Gossip>(context, part_setup, Inbox::default()).critical()
}

/// The knowledge about other peers with which a restarted part continues.
struct GossipMemory {
    /// The number in the state when this knowledge began.
    clusters_left: u64,
    membership: OtherPeerStates,
    reader: GossipReader,
    /// The distances to other regions that the view has got.
    distances: Distances,
    /// Events for which the queue of the view had no room. Nothing more is read until they are sent.
    unsent: VecDeque<view::Event>,
}

struct Gossip {
    context: PeerContext,
    setup: Arc<GossipSetup>,
    memory: OwnedMutexGuard<GossipMemory>,
    announcer: Announcer,
    publisher: Publisher,
    own: ChitchatId,
    chitchat: ChitchatHandle,
    /// The events of links, until the first step begins to wait for them.
    link_events: Option<LinkEvents>,
    /// Notified when a key of any peer changes.
    changed: Arc<Notify>,
    /// True while a task waits for `changed`.
    is_waiting_for_change: bool,
    _listener: ListenerHandle,
    seeds: HostNameSeeds,
    deserted: DesertedAddresses,
    paces: Arc<ArcSwap<Paces>>,
    /// The peers whose links were up at the last tick.
    linked: BTreeSet<PeerId>,
    /// The addresses of those of them that read compressed messages.
    decompressing: BTreeSet<SocketAddr>,
    /// Further addresses of these peers.
    aliases: Vec<(SocketAddr, PeerId)>,
    /// The links that have slower timers than the preset; `None` until the link was told.
    link_timings: Option<BTreeMap<PeerId, LinkTiming>>,
    names: NameResolver,
    started_at: Instant,
    tick_at: Instant,
    obstacles_at: Instant,
    /// True if there may be something to write to the gossip state, or to read from it.
    must_sync: bool,
    sync_not_before: Instant,
    /// True if the list of peers is to be published again, whatever changed.
    is_list_due: bool,
}

enum Event {
    Link(LinkEvent, LinkEvents),
    Changed,
    NewView(watch::Receiver<()>),
    Resolved((String, u16), Result<ResolvedName, NameError>),
    Ended(anyhow::Result<()>),
}

impl Part for Gossip {
    const NAME: &'static str = "gossip";
    const ENDS_WITH_CLUSTER: bool = true;
    type Setup = (Arc<GossipSetup>, Arc<Mutex<GossipMemory>>);
    type Event = Event;

    async fn start(context: PeerContext, (setup, memory): Self::Setup) -> Result<Self, String> {
        let now = sys::now();
        let settings = &setup.settings;
        let own = ChitchatId::new(settings.id.as_str(), setup.incarnations.next(), settings.advertise);
        let transport = LinkTransport {
            link: Arc::clone(&setup.link),
            inbox: Arc::clone(&setup.inbox),
            counts: Arc::clone(&setup.counts),
            own: own.clone(),
            cluster: settings.cluster.clone(),
            timing: settings.timing,
            deserted: DesertedAddresses::default(),
            paces: Arc::default(),
        };

        // Put the status into the very first message. Without its "restarting" flag, other peers would conclude that
        // this peer has finished restarting.
        let state = context.state.load();
        let mut publisher = Publisher::new(settings.setup);
        publisher.set_status(state.applied.revision(), &state.report);
        let initial_values = publisher.texts().chain(static_values(settings)).collect();
        let chitchat = spawn_chitchat(chitchat_config(settings, own.clone()), initial_values, &transport).await;
        let chitchat = chitchat.map_err(|error| error.to_string())?;

        let changed = Arc::new(Notify::new());
        let listener = notify_on_any_change(&chitchat, Arc::clone(&changed)).await;

        // The new chitchat starts empty, so the values of other peers are forgotten and read again.
        let mut memory = memory.lock_owned().await;
        forget_values_of_other_peers(&mut memory, &context);
        if memory.clusters_left != state.clusters_left {
            memory.clusters_left = state.clusters_left;
            memory.membership.remove_peers(|_| true);
            memory.reader = GossipReader::default();
        }

        Ok(Self {
            announcer: Announcer::new(settings.timing.interval, now),
            publisher,
            link_events: Some(setup.link.events()),
            seeds: HostNameSeeds::new(&settings.seeds, now),
            deserted: transport.deserted,
            paces: transport.paces,
            linked: BTreeSet::new(),
            decompressing: BTreeSet::new(),
            aliases: Vec::new(),
            link_timings: None,
            names: NameResolver::from_system_files(),
            context,
            setup,
            memory,
            own,
            chitchat,
            changed,
            is_waiting_for_change: false,
            _listener: listener,
            started_at: now,
            tick_at: now,
            obstacles_at: now,
            must_sync: true,
            sync_not_before: now,
            is_list_due: true,
        })
    }

    fn on_wake(&mut self, step: &mut Step<Event>) {
        if let Some(events) = self.link_events.take() {
            step.spawn(events.into_next(Event::Link));
            step.spawn(wait_for_new_view(self.context.view.changes()));
            let ended = self.chitchat.termination_watcher();
            step.spawn(async { Event::Ended(ended.await) });
        }
    }

    fn on_event(&mut self, event: Event, step: &mut Step<Event>) {
        match event {
            Event::Link(event, events) => {
                self.on_link_event(&event, step.now);
                step.spawn(events.into_next(Event::Link));
            }
            Event::Changed => {
                self.must_sync = true;
                self.is_waiting_for_change = false;
            }
            Event::NewView(views) => {
                self.announcer.record_new_view();
                step.spawn(wait_for_new_view(views));
            }
            Event::Resolved(name, answer) => self.seeds.record_lookup(&name, &answer, step.now),
            Event::Ended(Ok(())) => step.fail("the loop of gossip ended".to_owned()),
            Event::Ended(Err(error)) => step.fail(format!("the loop of gossip ended: {error:#}")),
        }
    }

    /// Does the work that is due: resolves seeds, collects local changes and synchronizes with chitchat. Returns the
    /// time of the next step.
    fn advance(&mut self, step: &mut Step<Event>) -> Option<Instant> {
        let now = step.now;
        self.resolve_due_seeds(step);
        if self.tick_at <= now {
            self.tick(&step.state.peers, now);
            self.contact_all_if_transient(&step.state);
            self.dial_electors(&step.state);
        }

        self.collect_own_changes(step);
        self.sync_if_due(step);

        let next_timer = self.tick_at.min(self.announcer.next_due());
        if self.must_sync {
            // The synchronization was not due yet, or has to be tried again.
            return Some(next_timer.min(self.sync_not_before));
        }
        self.wake_on_next_change(step);
        Some(next_timer)
    }
}

async fn wait_for_new_view(mut views: watch::Receiver<()>) -> Event {
    // This cannot fail, because the context of the part has the sender.
    let _ = views.changed().await;
    Event::NewView(views)
}

/// Notifies `changed` whenever a key of any peer changes, until the returned handle is dropped.
async fn notify_on_any_change(handle: &ChitchatHandle, changed: Arc<Notify>) -> ListenerHandle {
    let all_keys_prefix = "";
    let chitchat = handle.chitchat();
    let chitchat = chitchat.lock().await;
    chitchat.subscribe_event(all_keys_prefix, move |_| changed.notify_one())
}

/// Clears what was read from other peers, and queues the events that make the view forget it too.
fn forget_values_of_other_peers(memory: &mut GossipMemory, context: &PeerContext) {
    let forget_events = memory.reader.reset();
    memory.unsent.extend(forget_events);
    context.state.update(|state| {
        state.speeds = Arc::default();
        state.containers = Arc::default();
    });
}

impl Drop for Gossip {
    fn drop(&mut self) {
        self.chitchat.abort();
    }
}

impl Gossip {
    /// Starts a DNS lookup for each seed whose host name is due.
    fn resolve_due_seeds(&mut self, step: &mut Step<Event>) {
        let is_alone = step.state.peers.iter().all(|row| row.state == PeerState::Dead);
        while let Some(name) = self.seeds.take_due_name(is_alone, step.now) {
            let names = self.names.clone();
            step.spawn(async move {
                names.clear_cache().await;
                Event::Resolved(name.clone(), names.resolve(&name.0).await)
            });
        }
    }

    /// Passes the changes of this peer to the publisher, for the next synchronization.
    fn collect_own_changes(&mut self, step: &Step<Event>) {
        self.publisher.is_quiet = quiet::is_quiet(&step.state, self.setup.settings.setup.preset);
        let announced = self
            .announcer
            .announce(&step.state, &self.context.view, &mut self.publisher, step.now);
        self.must_sync |= announced.has_changes;
        if announced.is_node_set_changed {
            // Other peers may have reported on the new nodes before the view had them, so read their reports again.
            self.memory.reader.mark_for_reread();
        }
    }

    /// Synchronizes with chitchat, if that is needed and the pause after the last attempt is over.
    fn sync_if_due(&mut self, step: &Step<Event>) {
        if self.must_sync && self.sync_not_before <= step.now {
            let has_many_peers = step.state.peers.len() > PEERS_FEW;
            let pause = if has_many_peers { READ_PAUSE_MANY } else { READ_PAUSE };
            self.sync_not_before = step.now + pause;
            let is_synced = self.sync_state(step.now);
            self.must_sync = !is_synced;
        }
    }

    /// Makes sure that one task waits to send [`Event::Changed`] when a key of any peer changes.
    fn wake_on_next_change(&mut self, step: &mut Step<Event>) {
        if self.is_waiting_for_change {
            return;
        }
        self.is_waiting_for_change = true;
        let changed = Arc::clone(&self.changed);
        step.spawn(async move {
            changed.notified().await;
            Event::Changed
        });
    }

    /// Runs once per interval, because phi may change its verdict without a changed key.
    fn tick(&mut self, peers: &[PeerRow], now: Instant) {
        self.schedule_next_tick(now);
        self.read_links(now);
        self.contact_unmet_seeds(peers, now);
        self.is_list_due = true;
        self.must_sync = true;
    }

    /// Sets the time of the next tick, and records it if the current one is late.
    fn schedule_next_tick(&mut self, now: Instant) {
        let interval = self.setup.settings.timing.interval;
        let late = now.saturating_duration_since(self.tick_at);
        if late > interval * LATE_INTERVALS {
            tracing::warn!(
                late_ms = late.as_millis(),
                "This peer was paused or got too little CPU time; for a while, it declares no other peer dead"
            );
            self.memory.membership.record_late_timer(now);
        }

        self.tick_at = sys::next_tick(now, interval);
        self.memory
            .membership
            .expect_timer_by(self.tick_at + interval * LATE_INTERVALS);
    }

    /// Copies the distances, the cluster id and the counts of received datagrams from the links. Forgets links to peers
    /// that belong to another cluster or have left permanently.
    fn read_links(&mut self, now: Instant) {
        let links = self.setup.link.known();
        self.publish_obstacles(&links, now);
        let state = self.context.state.load();
        let GossipMemory {
            membership,
            reader,
            distances,
            unsent,
            ..
        } = &mut *self.memory;

        let measured = measure_distances(&links.peers, distances);
        // While events wait for the view, do not add to the backlog: a later call measures again.
        if measured != *distances && unsent.is_empty() {
            distances.clone_from(&measured);
            unsent.push_back(view::Event::Distances(measured));
        }

        if let Some(cluster) = links.cluster_id {
            self.publisher.set_cluster_id(cluster);
            reader.set_cluster_id(cluster);
        }

        self.aliases = links.aliases;
        self.linked.clear();
        self.decompressing.clear();
        for link in links.peers {
            membership.update_received_datagrams(&link.id, link.datagrams_received, now);
            let is_up = link.state == LinkState::Up;
            // Such a link exists if neither peer knew its cluster when they connected.
            let is_of_other_cluster = is_up && reader.is_foreign_link(&link);
            // A transient peer that was killed says no goodbye, and leaves the list some time after its death.
            let is_unlisted = || membership.peers().all(|peer| peer.sighting.id != link.id);
            let has_expired = || reader.is_transient(&link.id) && is_unlisted();
            let has_retired = || state.is_retired(&link.id) && state.peers.iter().all(|row| row.id != link.id);
            let is_gone_for_good = !is_up && (reader.has_departed(&link.id) || has_expired() || has_retired());
            if is_of_other_cluster || is_gone_for_good {
                self.setup.link.forget(&link.id);
            } else if is_up {
                if !SoftwareVersion::is_previous_release(&link.software) {
                    self.decompressing.insert(link.address);
                }
                self.linked.insert(link.id);
            }
        }
    }

    fn publish_obstacles(&mut self, links: &LinksSnapshot, now: Instant) {
        // The election has to learn this before its timeout.
        let is_own_id_taken = links.taken_ids.iter().any(|taken| taken.rival.is_none());
        let is_urgent = is_own_id_taken != self.context.state.load().own_id_conflict().is_some();
        if now < self.obstacles_at && !is_urgent {
            return;
        }
        self.obstacles_at = now + OBSTACLES_INTERVAL;

        let obstacles = find_obstacles(links, self.own.gossip_advertise_addr, sys::path_mtu);
        if *self.context.state.load().link_obstacles != *obstacles {
            self.context
                .state
                .update(|state| state.link_obstacles = obstacles.into());
        }
    }

    /// Dials the leader and the electors that this peer has only heard of. Gossip chooses its partners at random, so in
    /// a large cluster it would take a minute to meet them, and heartbeats need a link.
    fn dial_electors(&self, state: &State) {
        let leader = state.leader_known_anywhere();
        let electors = state.election.electors.as_ref();
        let is_needed = |id: &PeerId| leader == Some(id) || electors.is_some_and(|electors| electors.contains(id));

        // Toward peers with the timers of `wan`, the pace of gossip limits the dials.
        for row in state
            .peers
            .iter()
            .filter(|row| row.state == PeerState::Alive && !row.has_wan_timers)
        {
            if is_needed(&row.id) && !self.linked.contains(&row.id) {
                self.setup.link.identify(row.address);
            }
        }
    }

    fn contact_unmet_seeds(&mut self, peers: &[PeerRow], now: Instant) {
        let own = self.own.gossip_advertise_addr;
        let is_met = |address| {
            address == own
                || peers
                    .iter()
                    .any(|peer| peer.address == address && peer.state != PeerState::Dead)
        };

        for address in self.seeds.take_due_addresses(now, is_met) {
            // If the loop has ended, the event `Ended` follows.
            let _ = self.chitchat.gossip(address);
        }
    }

    /// Lets a transient peer gossip with each living peer that has no link to it, and with all of them while it leaves.
    /// Partners that are chosen at random may all be replicas that leave too, and the others would then miss this one.
    fn contact_all_if_transient(&self, state: &State) {
        if !self.setup.settings.setup.is_transient {
            return;
        }

        let links = self.setup.link.known().peers;
        for row in state.peers.iter().filter(|row| row.state != PeerState::Dead) {
            let was_linked = links.binary_search_by(|link| link.id.cmp(&row.id)).is_ok();
            if state.report.is_leaving || !was_linked {
                let _ = self.chitchat.gossip(row.address);
            }
        }
    }
}

fn log_changes(changes: &[PeerStateChange]) {
    for PeerStateChange { id, state, why } in changes {
        match state {
            PeerState::Dead => tracing::warn!(peer = %id, why, "A peer is dead"),
            state => tracing::info!(peer = %id, why, "A peer is {}", state.name()),
        }
    }
}

/// Returns the distance to the nearest peer of each region, in whole milliseconds. A region without a working link
/// keeps the one in `known`, because its nodes may outlive its peers.
fn measure_distances(links: &[PeerLink], known: &Distances) -> Distances {
    let mut measured: Distances = BTreeMap::new();
    for link in links {
        let Some(rtt) = link.min_rtt else { continue };
        let distance = Duration::new(rtt.as_secs(), rtt.subsec_millis() * 1_000_000);
        measured
            .entry(link.region.clone())
            .and_modify(|least| *least = distance.min(*least))
            .or_insert(distance);
    }

    for (region, distance) in links.iter().filter_map(|link| known.get_key_value(&link.region)) {
        measured.entry(region.clone()).or_insert(*distance);
    }
    measured
}

impl Gossip {
    fn on_link_event(&mut self, event: &LinkEvent, now: Instant) {
        let (peer, status) = match event {
            LinkEvent::Up { peer, .. } => (peer, LinkStatus::Up),
            LinkEvent::Lost {
                peer,
                said_goodbye: true,
                ..
            } => (peer, LinkStatus::Closed),
            LinkEvent::Lost { peer, .. } => (peer, LinkStatus::Lost),
            LinkEvent::RedialFailed { peer, .. } => (peer, LinkStatus::Failed),
            LinkEvent::Refused {
                reason: RejectReason::OtherCluster,
                address,
                ..
            } => {
                self.memory.reader.ignore_peer_at(*address);
                self.must_sync = true;
                return;
            }
            // Gossip itself finds out which peers are gone or belong to another cluster.
            LinkEvent::Closed { .. } | LinkEvent::Refused { .. } => return,
            LinkEvent::Missed => return self.refresh_links(now),
        };

        log_changes(&self.memory.membership.update_link(peer, status, now));
        self.must_sync = true;
    }

    /// Reads the state of every link from the table, after link events were missed.
    fn refresh_links(&mut self, now: Instant) {
        for link in self.setup.link.known().peers {
            let linked = match link.state {
                LinkState::Up => LinkStatus::Up,
                LinkState::Dialing => LinkStatus::Lost,
                LinkState::Lost => LinkStatus::Failed,
            };
            log_changes(&self.memory.membership.update_link(&link.id, linked, now));
        }
    }
}

/// Returns the keys and values that are published from the start and never change.
pub(super) fn static_values(settings: &GossipSettings) -> Vec<(String, String)> {
    let level = PeerDescription::new(settings.setup).to_words();
    let texts = [
        (keys::REGION, settings.region.as_str()),
        (keys::API, settings.api.as_str()),
        (keys::LEVEL, level.as_str()),
        (keys::SOFTWARE, concat!("evenkeel ", env!("CARGO_PKG_VERSION"))),
    ];
    let texts = texts.into_iter().map(|(key, value)| (key, value.to_owned()));
    let public = public_addresses::to_key_value(&settings.public_addresses);
    texts
        .chain(public)
        .map(|(key, value)| (key.to_owned(), value))
        .collect()
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::*;
    use crate::link::LinkState;

    #[test]
    fn the_nearest_peer_of_a_region_counts_and_a_lost_region_keeps_its_distance() {
        let link = |region: &str, rtt_us: Option<u64>| PeerLink {
            id: "peer".parse().unwrap(),
            region: region.parse().unwrap(),
            address: ([192, 0, 2, 1], 7_940).into(),
            remote: None,
            incarnation: 1,
            software: String::new(),
            state: if rtt_us.is_some() {
                LinkState::Up
            } else {
                LinkState::Lost
            },
            since: sys::now(),
            dropped: 0,
            rtt: None,
            min_rtt: rtt_us.map(Duration::from_micros),
            bytes_sent: 0,
            bytes_received: 0,
            datagrams_received: 0,
            heard_at: None,
            dial_refusal: None,
        };
        let distances = |list: &[(&str, u64)]| -> Distances {
            list.iter()
                .map(|(region, ms)| (region.parse().unwrap(), Duration::from_millis(*ms)))
                .collect()
        };
        let links = [
            link("eu", Some(47_000)),
            link("eu", Some(41_700)),
            link("ap", None),
            link("sa", None),
        ];
        let known = distances(&[("eu", 30), ("ap", 150), ("af", 90)]);
        assert_eq!(measure_distances(&links, &known), distances(&[("eu", 41), ("ap", 150)]));
    }
}
