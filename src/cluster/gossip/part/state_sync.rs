//! Exchanges the state of peers with chitchat: publishes the changes of this peer, and forwards those of others.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use chitchat::{Chitchat, ChitchatId};
use evenkeel_core::model::{Member, Members, NodeKey, PeerId, PeerState};
use evenkeel_core::view::Event;

use super::super::membership::KnownPeer;
use super::super::peer_info::PeerRow;
use super::super::reader::SpeedPage;
use super::{Gossip, GossipMemory, log_changes};
use crate::gossip::Seed;

/// Time after its start in which a peer learns which other peers are alive.
const STARTING_TIME: Duration = Duration::from_secs(10);

impl Gossip {
    /// Publishes the changes of this peer and reads those of other peers. Returns false if the caller must try again,
    /// because chitchat is locked or the event queue of the view is full.
    pub(super) fn sync_state(&mut self, now: Instant) -> bool {
        let chitchat = self.chitchat.chitchat();
        // The lock should be free: the task of chitchat runs on this thread, and does not wait while holding the lock.
        let Ok(mut chitchat) = chitchat.try_lock() else {
            return false;
        };

        let live: BTreeSet<ChitchatId> = chitchat.live_nodes().cloned().collect();
        let other_peers = self.count_other_peers(&chitchat, &live, now);
        self.publisher
            .write_changes(chitchat.self_node_state(), other_peers, now);

        // Nothing more is read until the events of the last read are sent.
        let is_backlog_sent = self.send_to_view();
        if !is_backlog_sent {
            return false;
        }

        self.read_other_peers(&chitchat, &live, now);
        self.send_to_view()
    }

    /// Returns the number of other peers that will read what this peer publishes.
    fn count_other_peers(&self, chitchat: &Chitchat, live: &BTreeSet<ChitchatId>, now: Instant) -> usize {
        // Peers count as live only after several heartbeats, so shortly after the start, count all known peers instead.
        let is_starting = now.saturating_duration_since(self.started_at) < STARTING_TIME;
        let cluster_size = if is_starting {
            chitchat.node_states().len()
        } else {
            live.len()
        };
        cluster_size.saturating_sub(1)
    }

    /// Applies the changes of other peers to the membership and the local state, and queues the events for the view.
    fn read_other_peers(&mut self, chitchat: &Chitchat, live: &BTreeSet<ChitchatId>, now: Instant) {
        let GossipMemory { reader, membership, .. } = &mut *self.memory;
        let update = reader.read(&self.own, chitchat.node_states(), live, now);
        log_changes(&membership.update_sightings(update.sightings, now));
        membership.remove_peers(|peer| reader.is_foreign(&peer.id, peer.incarnation) || reader.has_departed(&peer.id));
        self.setup
            .counts
            .set_ignored_totals(reader.unreadable_values_total(), membership.ignored_peers_total());

        self.update_paces(now);
        let deserted = self.find_deserted_addresses();
        if **self.deserted.load() != deserted {
            self.deserted.store(Arc::new(deserted));
        }

        self.publish_speeds_and_containers(&update.events, update.speeds, update.containers);
        self.memory.unsent.extend(update.events);

        // Most reads find only new heartbeats.
        let have_peers_changed = self.memory.membership.take_changed();
        if self.is_list_due || have_peers_changed {
            self.is_list_due = false;
            self.publish_peers(have_peers_changed);
        }
    }

    /// Returns the addresses of departed peers, except those of seeds and those that a known peer has now.
    fn find_deserted_addresses(&self) -> BTreeSet<SocketAddr> {
        let seeds = &self.setup.settings.seeds;
        let is_seed = |address: SocketAddr| self.seeds.leads_to(address) || seeds.contains(&Seed::Address(address));

        let departed = self.memory.reader.departed_addresses();
        let mut deserted: BTreeSet<SocketAddr> = departed.filter(|address| !is_seed(*address)).collect();
        for peer in self.memory.membership.peers() {
            deserted.remove(&peer.sighting.address);
        }
        deserted
    }

    /// Publishes new speed test results and lists of containers, and removes those of the peers that `events` forget.
    fn publish_speeds_and_containers(
        &self,
        events: &[Event],
        speed_pages: Vec<SpeedPage>,
        container_lists: Vec<(PeerId, String, BTreeSet<NodeKey>)>,
    ) {
        let forgets_peers = events.iter().any(|event| matches!(event, Event::Forgotten { .. }));
        if !forgets_peers && speed_pages.is_empty() && container_lists.is_empty() {
            return;
        }

        self.context.state.update(|state| {
            let speeds = Arc::make_mut(&mut state.speeds);
            let containers = Arc::make_mut(&mut state.containers);

            for event in events {
                if let Event::Forgotten { observer } = event {
                    speeds.forget(observer);
                    containers.forget(observer);
                }
            }
            for page in speed_pages {
                speeds.set_page(&page.observer, page.page, page.nodes);
            }
            for (peer, key, nodes) in container_lists {
                containers.set_list(&peer, &key, nodes);
            }
        });
    }

    /// Sends the events about other peers to the view. Returns false if its queue is full.
    fn send_to_view(&mut self) -> bool {
        let unsent = &mut self.memory.unsent;
        while let Ok(place) = self.context.view_events.try_reserve() {
            let Some(event) = unsent.pop_front() else { break };
            place.send(event);
        }
        unsent.is_empty()
    }

    /// Returns the peers that check only the addresses in their `carry_to`.
    fn guarded_peers(&self, others: &[PeerRow]) -> BTreeSet<PeerId> {
        let mut guarded = BTreeSet::new();
        if self.context.state.load().report.carry_policy.guards_checks {
            guarded.insert(self.context.own.id.clone());
        }

        for row in others {
            let facts = self.memory.reader.peer_facts(&row.id);
            if facts.description().is_some_and(|description| description.guards_checks) {
                guarded.insert(row.id.clone());
            }
        }
        guarded
    }

    /// Writes the list of peers and the living members to the shared state. Wakes its readers only if the peers or the
    /// members have changed; new heartbeats alone are no change.
    fn publish_peers(&self, have_peers_changed: bool) {
        let rows = self.peer_rows();
        let members = living_members(self.context.own.clone(), self.setup.settings.setup.is_transient, &rows);
        let members = members.with_guarded(self.guarded_peers(&rows));

        self.context.state.update_and_wake_if(|state| {
            state.levels = Arc::new(state.levels.updated(&rows, state.election.electors.as_ref()));
            let has_other_rows = state.peers.len() != rows.len();
            state.peers = Arc::new(rows);
            let have_members_changed = *state.members != members;
            if have_members_changed {
                state.members = Arc::new(members);
            }
            have_peers_changed || have_members_changed || has_other_rows
        });
    }

    /// Returns a row for each other peer, with its state and the facts that it has published. A retired peer that is
    /// dead and has given up its vote has none, so that nothing waits for it or reports it.
    fn peer_rows(&self) -> Vec<PeerRow> {
        let state = self.context.state.load();
        let is_gone = |peer: &KnownPeer| {
            let id = &peer.sighting.id;
            let is_elector = state.election.electors.as_ref().is_some_and(|all| all.contains(id));
            let retirement = state.retired.get(id).filter(|_| !is_elector);
            peer.state == PeerState::Dead && retirement.is_some_and(|retired| retired.covers(peer.sighting.incarnation))
        };

        self.memory
            .membership
            .peers()
            .filter(|peer| !is_gone(peer))
            .map(|peer| {
                let facts = self.memory.reader.peer_facts(&peer.sighting.id);
                PeerRow {
                    id: peer.sighting.id.clone(),
                    region: peer.sighting.region.clone(),
                    state: peer.state,
                    address: peer.sighting.address,
                    level: facts.level(),
                    setup: facts.description().map(|description| description.setup),
                    seeds: facts.description().and_then(|description| description.seeds.clone()),
                    history: facts.description().and_then(|description| description.history),
                    api: facts.api,
                    software: facts.software,
                    public_addresses: facts.public_addresses,
                    catalog: facts.catalog,
                    summary: facts.summary,
                    incarnation: peer.sighting.incarnation,
                    heard: peer.last_heartbeat,
                    is_transient: peer.sighting.is_transient,
                    has_wan_timers: self.memory.membership.has_wan_timers(&peer.sighting.id),
                    leaving: peer.is_leaving(),
                    restarting: peer.sighting.restarting,
                    election: peer.sighting.election.clone(),
                }
            })
            .collect()
    }
}

/// Returns this peer and all others that are not dead, have published their region and are not shutting down.
fn living_members(own: Member, is_transient: bool, rows: &[PeerRow]) -> Members {
    let living = || rows.iter().filter(|row| row.state != PeerState::Dead && !row.leaving);

    let mut transient: BTreeSet<PeerId> = living()
        .filter(|row| row.is_transient)
        .map(|row| row.id.clone())
        .collect();
    if is_transient {
        transient.insert(own.id.clone());
    }

    let others = living().filter_map(|row| {
        Some(Member {
            id: row.id.clone(),
            region: row.region.clone()?,
        })
    });
    Members::new(own, others).with_transient(transient)
}
