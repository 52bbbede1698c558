//! Decides with which peers gossip begins an exchange. Pure.
//!
//! In each round, chitchat proposes up to three living peers and sometimes a seed. The first message of an exchange is
//! the same for every receiver, so it can be left out, or sent to a partner that needs it more.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::settings::{GossipTiming, SMALL_CLUSTER_OTHERS_MAX, WAN_INTERVAL};

/// Number of exchanges in one round of chitchat.
const EXCHANGES_PER_ROUND: usize = 3;
/// Time between two attempts to reach a peer of [`Pace::Unlinked`]. Each costs a dozen full packets.
const UNLINKED_PAUSE: Duration = Duration::from_secs(60);

/// The frequency at which this peer begins exchanges with a living peer.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Pace {
    /// As often as its preset says.
    Preset,
    /// As often as with the preset `wan`, because this peer is quiet.
    Wan,
    /// Never: the other peer is quiet and begins them, or it is reached at another address.
    Passive,
    /// Rarely: one of the two is quiet, and they have no link. Both may be behind NAT.
    Unlinked,
}

/// The facts about the living peers that decide who begins exchanges, how often, and in which form.
#[derive(Debug, Default, Eq, PartialEq)]
pub(super) struct Paces {
    pub(super) by_address: BTreeMap<SocketAddr, Pace>,
    /// The address of the leader, which may be this peer.
    pub(super) leader: Option<SocketAddr>,
    /// The addresses of the linked peers that read compressed messages. Those of version 0.3 do not.
    pub(super) decompressing: BTreeSet<SocketAddr>,
}

/// A hash of the versions in a digest. Two peers with equal hashes have only heartbeats to tell each other.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct VersionsHash(pub(super) u64);

/// The living peers, and the last exchanges with them.
#[derive(Debug)]
pub(super) struct Partners {
    own: SocketAddr,
    leader: Option<SocketAddr>,
    timing: GossipTiming,
    partners: BTreeMap<SocketAddr, Partner>,
    wan_round_at: Instant,
}

#[derive(Debug)]
struct Partner {
    pace: Pace,
    known_since: Instant,
    /// The last time that it was this partner's turn, and the versions of this peer then.
    last_turn: Option<(Instant, VersionsHash)>,
    /// The last exchange that the partner has begun, and its versions then.
    last_request: Option<(Instant, VersionsHash)>,
}

impl Partner {
    fn turn_at(&self) -> Option<Instant> {
        self.last_turn.map(|(at, _)| at)
    }

    fn had_turn_within(&self, span: Duration, now: Instant) -> bool {
        self.turn_at().is_some_and(|at| now < at + span)
    }
}

impl Partners {
    pub(super) fn new(own: SocketAddr, timing: GossipTiming, now: Instant) -> Self {
        Self {
            own,
            leader: None,
            timing,
            partners: BTreeMap::new(),
            wan_round_at: now,
        }
    }

    /// Replaces the list of living peers.
    pub(super) fn set_paces(&mut self, paces: &Paces, now: Instant) {
        self.leader = paces.leader;
        self.partners
            .retain(|address, partner| paces.by_address.get(address) == Some(&partner.pace));
        for (&address, &pace) in &paces.by_address {
            self.partners.entry(address).or_insert(Partner {
                pace,
                known_since: now,
                last_turn: None,
                last_request: None,
            });
        }
    }

    /// Records that a peer has begun an exchange.
    pub(super) fn record_request(&mut self, from: SocketAddr, versions: VersionsHash, now: Instant) {
        if let Some(partner) = self.partners.get_mut(&from) {
            partner.last_request = Some((now, versions));
        }
    }

    /// Returns the number of peers that take no part in the rounds of the preset.
    pub(super) fn count_slow(&self) -> usize {
        self.partners.len() - self.with_pace(Pace::Preset).count()
    }

    /// Returns the peers outside the rounds of the preset with which an exchange is due.
    pub(super) fn take_due_slow(&mut self, versions: VersionsHash, now: Instant) -> Vec<SocketAddr> {
        if now < self.wan_round_at {
            return Vec::new();
        }
        // A round of chitchat that comes a little early still counts.
        self.wan_round_at = now + WAN_INTERVAL - self.timing.interval / 2;

        let mut due = Vec::new();
        for (pace, pause) in [(Pace::Wan, WAN_INTERVAL / 2), (Pace::Unlinked, UNLINKED_PAUSE)] {
            for _ in 0..EXCHANGES_PER_ROUND {
                let Some(address) = self.longest_waiting(pace, pause, now) else {
                    break;
                };
                self.record_turn(address, versions, now);
                due.push(address);
            }
        }
        due
    }

    /// Returns the receiver of the exchange that chitchat proposes; `None`: it would say nothing new.
    pub(super) fn choose(&mut self, proposed: SocketAddr, versions: VersionsHash, now: Instant) -> Option<SocketAddr> {
        let Some(partner) = self.partners.get(&proposed) else {
            return Some(proposed);
        };

        let this_round = self.timing.interval / 2;
        let has_same_versions = partner.last_turn.is_some_and(|(_, sent)| sent == versions);
        let is_repeated = has_same_versions && partner.had_turn_within(this_round, now);
        // Without a substitute, a few servers among many quiet peers would rarely hear each other.
        let chosen = if partner.pace == Pace::Preset && !is_repeated {
            proposed
        } else {
            self.longest_waiting(Pace::Preset, this_round, now)?
        };

        self.record_turn(chosen, versions, now);
        (!self.is_left_to(chosen, versions, now)).then_some(chosen)
    }

    /// Returns true if the exchanges that a partner begins are enough.
    fn is_left_to(&self, address: SocketAddr, versions: VersionsHash, now: Instant) -> bool {
        if self.goes_before(address) || self.with_pace(Pace::Preset).count() > SMALL_CLUSTER_OTHERS_MAX {
            return false;
        }
        let partner = &self.partners[&address];
        let Some((requested_at, their_versions)) = partner.last_request else {
            return false;
        };

        // A new partner needs several heartbeats until it counts this peer as alive.
        let is_new = now < partner.known_since + self.timing.detection_time();
        let was_just_heard = now < requested_at + self.timing.interval * 5 / 4;
        !is_new && was_just_heard && their_versions == versions
    }

    /// Returns true if this peer never leaves exchanges to a partner. One of the two must not, or both might be silent in
    /// the same round. The leader goes first, because its exchanges fit into the packets of its heartbeats.
    fn goes_before(&self, partner: SocketAddr) -> bool {
        match self.leader {
            Some(leader) if leader == self.own => true,
            Some(leader) if leader == partner => false,
            _ => self.own <= partner,
        }
    }

    /// Returns the partner of a pace whose last turn is the oldest, and at least `pause` ago.
    fn longest_waiting(&self, pace: Pace, pause: Duration, now: Instant) -> Option<SocketAddr> {
        let (address, partner) = self.with_pace(pace).min_by_key(|(_, partner)| partner.turn_at())?;
        (!partner.had_turn_within(pause, now)).then_some(*address)
    }

    fn with_pace(&self, pace: Pace) -> impl Iterator<Item = (&SocketAddr, &Partner)> {
        self.partners.iter().filter(move |(_, partner)| partner.pace == pace)
    }

    fn record_turn(&mut self, address: SocketAddr, versions: VersionsHash, now: Instant) {
        if let Some(partner) = self.partners.get_mut(&address) {
            partner.last_turn = Some((now, versions));
        }
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::Preset;
    use evenkeel_core::sys;

    use super::*;

    const SAME: VersionsHash = VersionsHash(1);
    const ROUND: Duration = Duration::from_millis(100);

    fn host(number: u8) -> SocketAddr {
        SocketAddr::from(([192, 0, 2, number], 7_940))
    }

    fn partners_of_host_five(paces: &[(u8, Pace)], now: Instant) -> Partners {
        let mut partners = Partners::new(host(5), GossipTiming::from_preset(Preset::Lan), now);
        let paces = Paces {
            decompressing: BTreeSet::new(),
            by_address: paces.iter().map(|&(number, pace)| (host(number), pace)).collect(),
            leader: None,
        };
        partners.set_paces(&paces, now);
        partners
    }

    #[test]
    fn an_exchange_is_left_only_to_a_lower_peer_that_was_just_heard_and_lacks_nothing() {
        let cases = [
            (1, 20, 21, SAME, false),
            (9, 20, 21, SAME, true),
            (1, 20, 22, SAME, true),
            (1, 20, 21, VersionsHash(2), true),
            (1, 2, 3, SAME, true),
        ];
        for case @ (other, heard_in, round, versions, is_begun) in cases {
            let start = sys::now();
            let mut partners = partners_of_host_five(&[(other, Pace::Preset)], start);
            partners.record_request(host(other), SAME, start + ROUND * heard_in);

            let chosen = partners.choose(host(other), versions, start + ROUND * round);
            assert_eq!(chosen, is_begun.then_some(host(other)), "{case:?}");
        }
    }

    #[test]
    fn the_leader_begins_the_exchanges_whatever_its_address_is() {
        for case @ (other, leader, is_begun) in [(1, 5, true), (9, 9, false), (1, 7, false), (9, 7, true)] {
            let start = sys::now();
            let mut partners = partners_of_host_five(&[(other, Pace::Preset)], start);
            partners.leader = Some(host(leader));
            partners.record_request(host(other), SAME, start + ROUND * 20);

            let chosen = partners.choose(host(other), SAME, start + ROUND * 21);
            assert_eq!(chosen, is_begun.then_some(host(other)), "{case:?}");
        }
    }

    #[test]
    fn the_turn_of_a_quiet_peer_goes_to_a_server_once_in_a_round() {
        let now = sys::now();
        let mut partners = partners_of_host_five(&[(1, Pace::Preset), (2, Pace::Preset), (9, Pace::Passive)], now);

        let chosen = [9, 1, 2, 77].map(|proposed| partners.choose(host(proposed), SAME, now));
        assert_eq!(chosen, [Some(host(1)), Some(host(2)), None, Some(host(77))]);
        assert_eq!(partners.choose(host(1), VersionsHash(2), now), Some(host(1)));
    }

    #[test]
    fn a_quiet_peer_begins_three_exchanges_a_second_and_rarely_dials() {
        let start = sys::now();
        let mut paces: Vec<(u8, Pace)> = (10..16).map(|number| (number, Pace::Wan)).collect();
        paces.push((20, Pace::Unlinked));
        let mut partners = partners_of_host_five(&paces, start);

        let mut counts: BTreeMap<SocketAddr, u32> = BTreeMap::new();
        for round in 0..6_000 {
            let now = start + ROUND * round;
            assert_eq!(partners.choose(host(10), SAME, now), None);
            for address in partners.take_due_slow(SAME, now) {
                *counts.entry(address).or_default() += 1;
            }
        }
        assert_eq!(Vec::from_iter(counts.into_values()), [300, 300, 300, 300, 300, 300, 10]);
    }
}
