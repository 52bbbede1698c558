//! Tells the membership, the links and the transport which timers apply toward each peer.

use std::collections::BTreeSet;
use std::sync::Arc;

use evenkeel_core::model::{PeerId, PeerState, Preset};

use super::super::partners::{Pace, Paces};
use super::super::quiet::PeerRelation;
use super::Gossip;
use crate::link::LinkTiming;

impl Gossip {
    pub(super) fn update_paces(&mut self) {
        // A peer that restarts or leaves waits only a few rounds of its preset for that news to spread.
        let state = self.context.state.load();
        let has_urgent_news = state.report.is_restarting || state.report.is_leaving;

        let mut wan_peers = BTreeSet::new();
        let mut paces = Paces::default();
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
        self.update_slow_links(wan_peers);
        if **self.paces.load() != paces {
            self.paces.store(Arc::new(paces));
        }
    }

    /// Gives fewer keep-alives to the links to these peers, and with `wan` to those between transient peers.
    fn update_slow_links(&mut self, mut peers: BTreeSet<PeerId>) {
        let settings = &self.setup.settings;
        // These are most links of a large cluster. With other presets, their loss would be noticed later.
        if settings.setup.is_transient && settings.setup.preset == Preset::Wan {
            let transient = self.memory.membership.peers().filter(|peer| peer.sighting.is_transient);
            peers.extend(transient.map(|peer| peer.sighting.id.clone()));
        }
        if self.slow_links.as_ref() == Some(&peers) {
            return;
        }

        // DNS answers avoid a peer soon after its last packet.
        let is_in_dns_answers = !settings.public_addresses.is_empty();
        let timing = if is_in_dns_answers {
            LinkTiming::WAN
        } else {
            LinkTiming::QUIET
        };
        self.setup.link.set_wan_peers(peers.clone(), timing);
        self.slow_links = Some(peers);
    }
}
