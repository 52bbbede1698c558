//! Tells the membership, the links and the transport which timers apply toward each peer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_core::model::{PeerId, PeerState, Preset};

use super::super::partners::{Pace, Paces};
use super::super::quiet::PeerRelation;
use super::{Gossip, PEERS_FEW};
use crate::gossip::PeerRow;
use crate::link::LinkTiming;
use crate::state::State;

/// Time without a heartbeat of a peer after which its link gets the usual keep-alives again. When the heartbeats are
/// judged, the link then shows whether the peer lives. The list of peers adds up to a second.
const SUSPICIOUS_SILENCE: Duration = Duration::from_millis(3_500);

impl Gossip {
    pub(super) fn update_paces(&mut self, now: Instant) {
        // A peer that restarts or leaves waits only a few rounds of its preset for that news to spread.
        let state = self.context.state.load();
        let has_urgent_news = state.report.is_restarting || state.report.is_leaving;

        let mut wan_peers = BTreeSet::new();
        let mut paces = Paces {
            decompressing: self.decompressing.clone(),
            ..Paces::default()
        };
        if state.leader() == Some(&self.context.own.id) {
            paces.leader = Some(self.own.gossip_advertise_addr);
        }

        for peer in self.memory.membership.peers() {
            let other = &peer.sighting;
            let relation = PeerRelation {
                is_own_peer_quiet: self.publisher.is_quiet,
                is_other_peer_quiet: self.memory.reader.is_quiet(&other.id),
                is_same_region: other.region.as_ref() == Some(&self.context.own.region),
                is_linked: self.linked.contains(&other.id),
            };

            if relation.has_wan_timers() {
                wan_peers.insert(other.id.clone());
            }
            if peer.state != PeerState::Dead {
                let is_hurried = has_urgent_news && relation.is_linked;
                let pace = if is_hurried { Pace::Preset } else { relation.pace() };
                paces.by_address.insert(other.address, pace);
            }
            if state.leader() == Some(&other.id) {
                paces.leader = Some(other.address);
            }
        }

        // chitchat would contact such a seed in every round, because no living peer has its address.
        for (address, peer) in &self.aliases {
            if wan_peers.contains(peer) {
                paces.by_address.entry(*address).or_insert(Pace::Passive);
            }
        }

        self.memory.membership.set_wan_peers(&wan_peers);
        self.update_link_timings(&wan_peers, &state, now);
        if **self.paces.load() != paces {
            self.paces.store(Arc::new(paces));
        }
    }

    /// Gives fewer keep-alives to the links to `wan_peers`, and in a large cluster to all that need none.
    fn update_link_timings(&mut self, wan_peers: &BTreeSet<PeerId>, state: &State, now: Instant) {
        let settings = &self.setup.settings;
        // DNS answers avoid a peer soon after its last packet.
        let is_in_dns_answers = !settings.public_addresses.is_empty();
        let quiet_timing = if is_in_dns_answers {
            LinkTiming::WAN
        } else {
            LinkTiming::QUIET
        };
        let mut timings: BTreeMap<PeerId, LinkTiming> =
            wan_peers.iter().map(|peer| (peer.clone(), quiet_timing)).collect();

        // With other presets, a link notices a death well before the heartbeats do.
        let is_large = settings.setup.preset == Preset::Wan && state.peers.len() > PEERS_FEW;
        if is_large
            && !is_in_dns_answers
            && let Some(electors) = &state.election.electors
            && !electors.contains(&settings.id)
        {
            let is_heard = |row: &PeerRow| now.saturating_duration_since(row.heard) < SUSPICIOUS_SILENCE;
            let needs_keep_alives = |row: &PeerRow| electors.contains(&row.id) || !row.public_addresses.is_empty();
            for row in state
                .peers
                .iter()
                .filter(|row| is_heard(row) && !needs_keep_alives(row))
            {
                timings.insert(row.id.clone(), LinkTiming::SPARSE);
            }
        }

        if self.link_timings.as_ref() != Some(&timings) {
            self.setup.link.set_timings(timings.clone());
            self.link_timings = Some(timings);
        }
    }
}
