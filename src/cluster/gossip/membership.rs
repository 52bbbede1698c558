//! The living peers, as seen by this peer. There are two sources: heartbeats, which also arrive through other peers
//! (phi), and the direct link to a peer. Heartbeats take longer to show a failure, but also detect a peer that hangs.
//! The link reports a shutdown at once, but shows only the connection between two hosts. When packets are lost or a CPU
//! is busy, heartbeats alone are sometimes late. So while the link still receives data, a peer without heartbeats is at
//! first only suspect.
//!
//! | heartbeats | link | state |
//! | --- | --- | --- |
//! | increase | up, or none yet | alive |
//! | increase | lost | suspect: the peer is alive, and other peers reach it |
//! | missing (phi) | up, and received data lately | suspect, and dead after twice the time |
//! | missing (phi) | any other state | dead |
//! | no increase since the loss | lost, and dialing it again failed | dead |
//! | no increase later than the detection time after the close | closed by the peer | dead |
//!
//! Phi judges a silence only within bounds, because it depends on the usual interval of heartbeats. A small cluster
//! leaves out exchanges while all is well, and a heartbeat that is forwarded late looks like a long interval.
//!
//! The inputs are sightings, link events and the time; the output is the list of peers. Nothing here depends on
//! chitchat or sockets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use evenkeel_core::model::bounds::PEERS_MAX;
use evenkeel_core::model::{PeerId, PeerState, Preset, RegionName};

use super::peer_info::ElectionReport;
use super::settings::{GossipTiming, SMALL_CLUSTER_OTHERS_MAX};

/// Time for which a dead peer stays in the list.
const SHOWN_AFTER_DEATH: Duration = Duration::from_secs(600);
/// The same for a transient peer, which rarely returns. Drains wait for it meanwhile.
const TRANSIENT_SHOWN_AFTER_DEATH: Duration = Duration::from_secs(60);
/// Part of the detection time within which a link must have received data to count as active: slightly more than the
/// time between two keep-alives of an idle link.
const LINK_ACTIVE_DETECTION: f64 = 0.5;
/// Part of the detection time for which a peer may always be silent, whatever phi says: the first heartbeats of a new
/// peer arrive over many paths at once, and any other interval looks long compared to theirs.
const SILENT_DETECTION: f64 = 0.6;
/// Multiple of the detection time for which heartbeats may be missing while the link is active.
const MISSING_HEARTBEATS_DETECTIONS: u32 = 2;
/// Multiple of the detection time after which a peer that gossip no longer names counts as silent.
const FORGOTTEN_DETECTIONS: u32 = 3;
/// Time for which a peer keeps the detection time of `wan` after its timers have become faster. The peers that
/// forward its heartbeats may learn of that later.
const PACE_CHANGE_TIME: Duration = Duration::from_secs(3);

/// The state of a peer according to gossip.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct Sighting {
    /// Id of the peer that gossip has named.
    pub(super) id: PeerId,
    /// Number of the incarnation. Each start of a peer has another one.
    pub(super) incarnation: u64,
    /// Address that the peer advertises.
    pub(super) address: SocketAddr,
    /// Region of the peer, once published.
    pub(super) region: Option<RegionName>,
    /// True if the peer is alive according to phi.
    pub(super) is_alive: bool,
    /// Heartbeat counter of the peer, which increases while the peer is alive.
    pub(super) heartbeat: u64,
    /// True if the peer has no data folder.
    pub(super) is_transient: bool,
    /// True if the peer is shutting down.
    pub(super) leaving: bool,
    /// True if the peer restarts, or is about to.
    pub(super) restarting: bool,
    /// Its part in elections, once published.
    pub(super) election: Option<ElectionReport>,
}

impl Sighting {
    /// Returns whether the two differ only in their heartbeats.
    fn differs_only_in_heartbeat(&self, other: &Self) -> bool {
        self.incarnation == other.incarnation
            && self.address == other.address
            && self.is_alive == other.is_alive
            && self.leaving == other.leaving
            && self.restarting == other.restarting
            && self.is_transient == other.is_transient
            && self.region == other.region
            && self.election == other.election
    }
}

/// State of the link to a peer.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum LinkStatus {
    /// The link is up.
    Up,
    /// The link broke and is being dialed again.
    Lost,
    /// The link broke, and dialing it again failed.
    Failed,
    /// The peer closed the link because it shuts down.
    Closed,
}

/// All known peers except this one, and their states.
#[derive(Debug)]
pub(super) struct OtherPeerStates {
    own: PeerId,
    /// Time that phi takes to detect a dead peer.
    detection: Duration,
    peers: BTreeMap<PeerId, KnownPeer>,
    /// The peers that get the detection time of `wan`.
    wan_peers: BTreeSet<PeerId>,
    /// End of the time in which missing heartbeats are probably the fault of this peer itself.
    stalled_until: Option<Instant>,
    /// Time after which the next timer of this peer is late.
    timer_late_after: Option<Instant>,
    /// Number of times that a new peer was ignored because there are too many.
    refused_total: u64,
    /// True if anything but heartbeats changed.
    changed: bool,
}

/// Another peer that gossip has named, with the state of the link to it.
#[derive(Clone, Debug)]
pub(super) struct KnownPeer {
    pub(super) sighting: Sighting,
    pub(super) state: PeerState,
    /// Time of the last increase of its heartbeat, or of the first sighting.
    pub(super) last_heartbeat: Instant,
    /// True if the silence since then has become too long, whatever phi says.
    is_overdue: bool,
    /// Time until which its heartbeats may come at the pace of `wan`.
    slow_until: Option<Instant>,
    link: Option<LinkStatus>,
    link_changed: Instant,
    /// Number of datagrams received on the link, at its last increase.
    link_received: u64,
    /// Time when `link_received` last increased.
    link_active_at: Option<Instant>,
    dead_since: Option<Instant>,
    /// Time when gossip named the peer last.
    last_sighted: Instant,
}

/// A change of the state of a peer, for the log.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct PeerStateChange {
    pub(super) id: PeerId,
    pub(super) state: PeerState,
    pub(super) why: &'static str,
}

impl OtherPeerStates {
    pub(super) fn new(own: PeerId, detection_time: Duration) -> Self {
        Self {
            own,
            detection: detection_time,
            peers: BTreeMap::new(),
            wan_peers: BTreeSet::new(),
            stalled_until: None,
            timer_late_after: None,
            refused_total: 0,
            changed: false,
        }
    }

    /// Returns all known peers except this one, sorted by id.
    pub(super) fn peers(&self) -> impl Iterator<Item = &KnownPeer> {
        self.peers.values()
    }

    /// Returns how often a new peer was ignored because there are [`PEERS_MAX`].
    pub(super) fn ignored_peers_total(&self) -> u64 {
        self.refused_total
    }

    /// Returns whether anything but heartbeats changed since the last call.
    pub(super) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.changed)
    }

    /// Sets the peers that get the detection time of `wan`.
    pub(super) fn set_wan_peers(&mut self, peers: &BTreeSet<PeerId>) {
        let has_changed = self.wan_peers != *peers;
        if has_changed {
            self.wan_peers.clone_from(peers);
            self.changed = true;
        }
    }

    /// Returns true if a peer gets the detection time of `wan`.
    pub(super) fn has_wan_timers(&self, peer: &PeerId) -> bool {
        self.wan_peers.contains(peer)
    }

    /// Records that the timer of this peer was late. Messages that arrived meanwhile may not be read yet, so neither
    /// silence nor a failed dial makes a peer dead until the detection time has passed.
    pub(super) fn record_late_timer(&mut self, now: Instant) {
        self.stalled_until = Some(now + self.detection);
    }

    /// Records when the next timer is late. After a pause of this peer, link events may arrive before that timer.
    pub(super) fn expect_timer_by(&mut self, late_after: Instant) {
        self.timer_late_after = Some(late_after);
    }

    /// Updates all peers from gossip, with one sighting for each peer that it names. It has forgotten all others.
    pub(super) fn update_sightings(&mut self, sightings: Vec<Sighting>, now: Instant) -> Vec<PeerStateChange> {
        for sighting in sightings {
            self.update_sighting(sighting, now);
        }
        for peer in self.peers.values_mut() {
            // After a restart, gossip needs some time until it knows all peers again.
            let forgotten = now.saturating_duration_since(peer.last_sighted) > self.detection * FORGOTTEN_DETECTIONS;
            if forgotten {
                peer.sighting.is_alive = false;
            }
        }
        self.update_states(now)
    }

    /// Removes the peers whose last sighting matches, because they belong to another cluster or have left for good.
    pub(super) fn remove_peers(&mut self, is_gone: impl Fn(&Sighting) -> bool) {
        let before = self.peers.len();
        self.peers.retain(|_, peer| !is_gone(&peer.sighting));
        self.changed |= self.peers.len() != before;
    }

    /// Updates the link state of a peer.
    pub(super) fn update_link(&mut self, id: &PeerId, linked: LinkStatus, now: Instant) -> Vec<PeerStateChange> {
        if let Some(peer) = self.peers.get_mut(id) {
            // A failed dial is no second loss: heartbeats since the first loss still count.
            let is_same_loss = peer.link == Some(LinkStatus::Lost) && linked == LinkStatus::Failed;
            if !is_same_loss {
                peer.link_changed = now;
            }
            peer.link = Some(linked);
        }
        self.update_states(now)
    }

    /// Updates the number of datagrams received from a peer. It is called regularly: only an increase counts.
    pub(super) fn update_received_datagrams(&mut self, id: &PeerId, received: u64, now: Instant) {
        if let Some(peer) = self.peers.get_mut(id)
            && peer.link_received != received
        {
            if (1..received).contains(&peer.link_received) {
                // The link may have come up before gossip named the peer.
                peer.link = peer.link.or(Some(LinkStatus::Up));
            }
            // The time of the first value is unknown.
            peer.link_active_at = (peer.link_received != 0).then_some(now);
            peer.link_received = received;
        }
    }

    /// Records what gossip reports about a peer, and adds the peer if it is new and alive.
    fn update_sighting(&mut self, sighting: Sighting, now: Instant) {
        if sighting.id == self.own {
            return;
        }

        let Some(peer) = self.peers.get_mut(&sighting.id) else {
            // Gossip also names peers that died before our process started. Those are not added.
            if sighting.is_alive {
                self.add_peer(sighting, now);
            }
            return;
        };

        let restarted = peer.sighting.incarnation != sighting.incarnation;
        if restarted && peer.link != Some(LinkStatus::Up) {
            // The link state was that of the previous process.
            peer.link = None;
        }
        if restarted || sighting.heartbeat > peer.sighting.heartbeat {
            peer.last_heartbeat = now;
            peer.is_overdue = false;
        }
        self.changed |= !peer.sighting.differs_only_in_heartbeat(&sighting);
        peer.sighting = sighting;
        peer.last_sighted = now;
    }

    /// Adds a living peer. If the list is full, the new peer replaces a dead peer, or is ignored if none is dead.
    fn add_peer(&mut self, sighting: Sighting, now: Instant) {
        let other_peers_max = PEERS_MAX - 1;
        if self.peers.len() >= other_peers_max {
            let has_made_room = self.evict_dead_peer();
            if !has_made_room {
                self.refused_total = self.refused_total.saturating_add(1);
                return;
            }
        }

        let peer = KnownPeer {
            state: PeerState::Alive,
            last_heartbeat: now,
            is_overdue: false,
            slow_until: None,
            link: None,
            link_changed: now,
            link_received: 0,
            link_active_at: None,
            dead_since: None,
            last_sighted: now,
            sighting: sighting.clone(),
        };
        self.changed = true;
        self.peers.insert(sighting.id, peer);
    }

    /// Makes room by removing the peer that has been dead for longest. Returns false if no peer is dead.
    fn evict_dead_peer(&mut self) -> bool {
        let oldest = self
            .peers
            .iter()
            .filter_map(|(id, peer)| Some((peer.dead_since?, id.clone())))
            .min();
        let Some((_, id)) = oldest else { return false };
        self.peers.remove(&id);
        true
    }

    /// Reevaluates the state of every peer, and removes peers that have been dead for long. Returns the state changes.
    fn update_states(&mut self, now: Instant) -> Vec<PeerStateChange> {
        // A late timer shows that this process was paused, and may not have read the heartbeats of other peers yet.
        let was_timer_late_recently = self.stalled_until.is_some_and(|until| now < until);
        let is_timer_late = self.timer_late_after.is_some_and(|deadline| now > deadline);
        let is_stalled = was_timer_late_recently || is_timer_late;

        let is_in_rounds = |peer: &&KnownPeer| peer.state != PeerState::Dead && !self.has_wan_timers(&peer.sighting.id);
        let is_small_cluster = self.peers().filter(is_in_rounds).count() <= SMALL_CLUSTER_OTHERS_MAX;
        let wan_detection = GossipTiming::from_preset(Preset::Wan).detection_time();

        let mut changes = Vec::new();
        for (id, peer) in &mut self.peers {
            if self.wan_peers.contains(id) {
                peer.expect_slow_heartbeats(now);
            }
            let is_slow = peer.is_slow(now);
            let detection = if is_slow { wan_detection } else { self.detection };

            peer.note_overdue_heartbeat(detection, is_small_cluster && !is_slow, now);
            let (state, why) = peer.evaluate_state(is_stalled, detection, now);
            if state != peer.state {
                peer.state = state;
                peer.dead_since = (state == PeerState::Dead).then_some(now);
                changes.push(PeerStateChange {
                    id: id.clone(),
                    state,
                    why,
                });
            }
        }
        self.changed |= !changes.is_empty();

        self.peers.retain(|_, peer| peer.is_still_shown(now));
        changes
    }
}

impl KnownPeer {
    /// Returns whether the peer shuts down. The link to a transient one may show that before gossip does.
    pub(super) fn is_leaving(&self) -> bool {
        let has_closed = self.link == Some(LinkStatus::Closed) && self.state == PeerState::Dead;
        self.sighting.leaving || (self.sighting.is_transient && has_closed)
    }

    /// Returns false if the peer has been dead for so long that it leaves the list.
    fn is_still_shown(&self, now: Instant) -> bool {
        let shown_for = if self.sighting.is_transient {
            TRANSIENT_SHOWN_AFTER_DEATH
        } else {
            SHOWN_AFTER_DEATH
        };
        self.dead_since.is_none_or(|since| now < since + shown_for)
    }

    fn is_slow(&self, now: Instant) -> bool {
        self.slow_until.is_some_and(|until| now < until)
    }

    fn expect_slow_heartbeats(&mut self, now: Instant) {
        // A neighbor that dies loses its link, and must get no more time for that.
        let is_link_broken = matches!(self.link, Some(LinkStatus::Lost | LinkStatus::Failed));
        let may_have_died = is_link_broken && self.last_heartbeat <= self.link_changed;
        if self.is_slow(now) || !may_have_died {
            self.slow_until = Some(now + PACE_CHANGE_TIME);
        }
    }

    /// Applies the upper bound for a silence. Only a new heartbeat undoes that.
    fn note_overdue_heartbeat(&mut self, detection: Duration, is_heard_each_round: bool, now: Instant) {
        let silence_max = if is_heard_each_round {
            detection.mul_f64(SILENT_DETECTION)
        } else {
            detection * MISSING_HEARTBEATS_DETECTIONS
        };
        self.is_overdue |= now >= self.last_heartbeat + silence_max;
    }

    /// Returns the state that follows from the heartbeats and the link of the peer, with a reason for the log.
    /// `detection` is the time that the failure detector takes to notice a dead peer.
    fn evaluate_state(
        &self,
        is_own_process_stalled: bool,
        detection: Duration,
        now: Instant,
    ) -> (PeerState, &'static str) {
        let is_heard_since_link_change = self.last_heartbeat > self.link_changed;
        // Other peers still forward its last heartbeats for some rounds.
        let has_outlived_close = self.last_heartbeat > self.link_changed + detection;
        if self.link == Some(LinkStatus::Closed) && !has_outlived_close {
            return (PeerState::Dead, "it shut down");
        }

        // While our own process is stalled, silence proves nothing: no peer becomes dead, but a dead peer stays dead.
        let may_declare_dead = !is_own_process_stalled || self.state == PeerState::Dead;
        if self.have_heartbeats_stopped(detection, now) && may_declare_dead {
            if self.is_kept_alive_by_link(detection, now) {
                return (
                    PeerState::Suspect,
                    "its heartbeats stopped, but its link is still active",
                );
            }
            return (PeerState::Dead, "its heartbeats stopped");
        }

        match self.link {
            Some(LinkStatus::Failed) if is_heard_since_link_change => (PeerState::Suspect, "only others reach it"),
            // A dial also times out if our own process is paused during the handshake.
            Some(LinkStatus::Failed) if may_declare_dead => (PeerState::Dead, "its link broke and it cannot be dialed"),
            Some(LinkStatus::Lost | LinkStatus::Failed) => (PeerState::Suspect, "its link broke"),
            Some(LinkStatus::Up | LinkStatus::Closed) | None => (PeerState::Alive, "its heartbeats arrive"),
        }
    }

    /// Returns whether the failure detector reports the peer as dead. That verdict can be premature, so a recent
    /// heartbeat overrules it, unless the peer is already dead.
    fn have_heartbeats_stopped(&self, detection: Duration, now: Instant) -> bool {
        if self.sighting.is_alive && !self.is_overdue {
            return false;
        }
        let silence = now.saturating_duration_since(self.last_heartbeat);
        self.state == PeerState::Dead || silence >= detection.mul_f64(SILENT_DETECTION)
    }

    /// Returns whether recent data on the link makes up for missing heartbeats. Such data counts only for a grace
    /// period, and never revives a dead peer.
    fn is_kept_alive_by_link(&self, detection: Duration, now: Instant) -> bool {
        if self.state == PeerState::Dead || self.link != Some(LinkStatus::Up) {
            return false;
        }
        let Some(active_at) = self.link_active_at else {
            return false;
        };

        let has_recent_data = now.saturating_duration_since(active_at) < detection.mul_f64(LINK_ACTIVE_DETECTION);
        let grace_period = detection * MISSING_HEARTBEATS_DETECTIONS;
        has_recent_data && now.saturating_duration_since(self.last_heartbeat) < grace_period
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::*;

    struct Fixture {
        membership: OtherPeerStates,
        start: Instant,
    }

    impl Fixture {
        fn new() -> Self {
            let membership = OtherPeerStates::new("me".parse().unwrap(), Duration::from_secs(1));
            Self {
                membership,
                start: sys::now(),
            }
        }

        fn sighting(id: &str, incarnation: u64, heartbeat: u64, is_alive: bool) -> Sighting {
            Sighting {
                id: id.parse().unwrap(),
                incarnation,
                address: "192.0.2.1:7940".parse().unwrap(),
                region: None,
                is_alive,
                heartbeat,
                is_transient: false,
                leaving: false,
                restarting: false,
                election: None,
            }
        }

        fn receive_sighting(&mut self, ms: u64, heartbeat: u64, is_alive: bool) -> Option<PeerState> {
            let sighting = Self::sighting("a", 1, heartbeat, is_alive);
            self.membership
                .update_sightings(vec![sighting], self.start + Duration::from_millis(ms));
            self.state()
        }

        fn update_link(&mut self, ms: u64, status: LinkStatus) -> Option<PeerState> {
            let id = "a".parse().unwrap();
            self.membership
                .update_link(&id, status, self.start + Duration::from_millis(ms));
            self.state()
        }

        fn state(&self) -> Option<PeerState> {
            self.membership.peers().next().map(|peer| peer.state)
        }
    }

    const ALIVE: Option<PeerState> = Some(PeerState::Alive);
    const SUSPECT: Option<PeerState> = Some(PeerState::Suspect);
    const DEAD: Option<PeerState> = Some(PeerState::Dead);

    #[test]
    fn a_lost_link_makes_a_peer_suspect_and_a_failed_reconnect_makes_it_dead() {
        let mut fixture = Fixture::new();
        assert_eq!(fixture.receive_sighting(0, 1, true), ALIVE);
        assert_eq!(fixture.update_link(100, LinkStatus::Up), ALIVE);
        assert_eq!(fixture.update_link(200, LinkStatus::Lost), SUSPECT);
        assert_eq!(fixture.update_link(300, LinkStatus::Failed), DEAD);
        // A higher heartbeat has arrived through other peers.
        assert_eq!(fixture.receive_sighting(400, 2, true), SUSPECT);
        assert_eq!(fixture.update_link(500, LinkStatus::Up), ALIVE);
    }

    #[test]
    fn a_peer_with_recent_heartbeats_stays_suspect_after_a_failed_reconnect() {
        let mut fixture = Fixture::new();
        fixture.receive_sighting(0, 1, true);
        assert_eq!(fixture.update_link(200, LinkStatus::Lost), SUSPECT);
        assert_eq!(fixture.receive_sighting(2_150, 2, true), SUSPECT);
        assert_eq!(fixture.update_link(2_200, LinkStatus::Failed), SUSPECT);
    }

    #[test]
    fn a_peer_without_heartbeats_is_dead_even_if_its_link_is_up() {
        let mut fixture = Fixture::new();
        fixture.receive_sighting(0, 1, true);
        fixture.update_link(0, LinkStatus::Up);
        assert_eq!(fixture.receive_sighting(900, 1, false), DEAD);
        assert_eq!(fixture.receive_sighting(1_000, 2, true), ALIVE);
    }

    #[test]
    fn messages_on_the_link_keep_a_silent_peer_suspect_for_twice_the_time() {
        let mut fixture = Fixture::new();
        let receive_message = |fixture: &mut Fixture, ms: u64, received: u64| {
            let now = fixture.start + Duration::from_millis(ms);
            fixture
                .membership
                .update_received_datagrams(&"a".parse().unwrap(), received, now);
        };
        fixture.receive_sighting(0, 1, true);
        fixture.update_link(0, LinkStatus::Up);
        receive_message(&mut fixture, 100, 5);
        receive_message(&mut fixture, 700, 6);
        assert_eq!(fixture.receive_sighting(900, 1, false), SUSPECT);
        // The counter has not increased, so no message has arrived.
        receive_message(&mut fixture, 1_200, 6);
        assert_eq!(fixture.receive_sighting(1_200, 1, false), DEAD);
        receive_message(&mut fixture, 1_250, 7);
        assert_eq!(
            fixture.receive_sighting(1_250, 1, false),
            DEAD,
            "messages on the link alone must not revive a peer"
        );

        assert_eq!(fixture.receive_sighting(1_300, 2, true), ALIVE);
        receive_message(&mut fixture, 3_000, 8);
        assert_eq!(fixture.receive_sighting(3_000, 2, false), SUSPECT);
        receive_message(&mut fixture, 3_290, 9);
        assert_eq!(fixture.receive_sighting(3_290, 2, false), SUSPECT);
        assert_eq!(fixture.receive_sighting(3_300, 2, false), DEAD);
    }

    #[test]
    fn a_link_that_was_up_before_the_first_heartbeat_counts() {
        let mut fixture = Fixture::new();
        assert_eq!(fixture.update_link(0, LinkStatus::Up), None);
        fixture.receive_sighting(10, 1, true);
        for (ms, received) in [(100, 5), (700, 6)] {
            let now = fixture.start + Duration::from_millis(ms);
            fixture
                .membership
                .update_received_datagrams(&"a".parse().unwrap(), received, now);
        }
        assert_eq!(fixture.receive_sighting(900, 1, false), SUSPECT);
        assert_eq!(
            fixture.receive_sighting(1_300, 1, false),
            DEAD,
            "the link has been silent"
        );
    }

    #[test]
    fn a_peer_that_closes_its_link_is_dead_until_it_restarts() {
        let mut fixture = Fixture::new();
        fixture.receive_sighting(0, 1, true);
        assert_eq!(fixture.update_link(10, LinkStatus::Closed), DEAD);
        assert_eq!(fixture.receive_sighting(20, 1, true), DEAD);
        let again = Fixture::sighting("a", 2, 1, true);
        fixture
            .membership
            .update_sightings(vec![again], fixture.start + Duration::from_millis(50));
        assert_eq!(fixture.state(), ALIVE);
    }

    #[test]
    fn a_late_timer_postpones_the_detection_of_dead_peers() {
        let mut fixture = Fixture::new();
        fixture.receive_sighting(0, 1, true);
        fixture
            .membership
            .record_late_timer(fixture.start + Duration::from_millis(3_000));
        assert_eq!(fixture.receive_sighting(3_000, 1, false), ALIVE);
        assert_eq!(fixture.receive_sighting(3_900, 1, false), ALIVE);
        assert_eq!(fixture.receive_sighting(4_100, 1, false), DEAD);
    }

    #[test]
    fn a_dial_that_fails_during_a_pause_of_this_peer_marks_no_peer_dead() {
        let mut fixture = Fixture::new();
        fixture.receive_sighting(0, 1, true);
        fixture.update_link(100, LinkStatus::Lost);
        fixture
            .membership
            .record_late_timer(fixture.start + Duration::from_millis(3_000));
        assert_eq!(fixture.update_link(3_000, LinkStatus::Failed), SUSPECT);
        assert_eq!(fixture.receive_sighting(3_900, 1, true), SUSPECT);
        assert_eq!(fixture.receive_sighting(4_100, 1, true), DEAD);
    }

    #[test]
    fn a_link_event_before_a_late_timer_marks_no_peer_dead() {
        for (late_after_ms, expected) in [(400, Some(PeerState::Suspect)), (3_100, DEAD)] {
            let mut fixture = Fixture::new();
            fixture.receive_sighting(0, 1, true);
            assert_eq!(fixture.receive_sighting(100, 1, false), ALIVE);
            fixture
                .membership
                .expect_timer_by(fixture.start + Duration::from_millis(late_after_ms));
            assert_eq!(fixture.update_link(3_000, LinkStatus::Lost), expected);
        }
    }

    #[test]
    fn dead_peers_are_not_added_and_are_forgotten_after_ten_minutes() {
        let mut fixture = Fixture::new();
        assert_eq!(fixture.receive_sighting(0, 1, false), None);
        assert_eq!(fixture.receive_sighting(10, 2, true), ALIVE);
        assert_eq!(
            fixture.receive_sighting(20, 2, false),
            ALIVE,
            "a heartbeat that is 10 ms old must be recent enough"
        );
        assert_eq!(fixture.receive_sighting(620, 2, false), DEAD);
        fixture
            .membership
            .update_sightings(Vec::new(), fixture.start + Duration::from_secs(600));
        assert_eq!(fixture.state(), DEAD);
        fixture
            .membership
            .update_sightings(Vec::new(), fixture.start + Duration::from_secs(601));
        assert_eq!(fixture.state(), None);
    }

    #[test]
    fn peers_of_another_cluster_are_removed_at_once() {
        let mut fixture = Fixture::new();
        fixture.receive_sighting(0, 1, true);
        fixture.membership.take_changed();
        fixture.membership.remove_peers(|sighting| sighting.incarnation == 2);
        assert_eq!((fixture.state(), fixture.membership.take_changed()), (ALIVE, false));
        fixture.membership.remove_peers(|sighting| sighting.incarnation == 1);
        assert_eq!((fixture.state(), fixture.membership.take_changed()), (None, true));
    }

    #[test]
    fn the_number_of_peers_is_limited_and_dead_ones_make_room() {
        let mut fixture = Fixture::new();
        let many = |is_alive: bool| -> Vec<Sighting> {
            (0..PEERS_MAX)
                .map(|number| Fixture::sighting(&format!("p{number}"), 1, 1, is_alive))
                .collect()
        };
        fixture.membership.update_sightings(many(true), fixture.start);
        assert_eq!(fixture.membership.peers().count(), PEERS_MAX - 1);
        assert_eq!(fixture.membership.ignored_peers_total(), 1);
        fixture
            .membership
            .update_sightings(many(false), fixture.start + Duration::from_secs(1));
        fixture
            .membership
            .update_sightings(vec![Fixture::sighting("late", 1, 1, true)], fixture.start);
        assert!(
            fixture
                .membership
                .peers()
                .any(|peer| peer.sighting.id.as_str() == "late")
        );
        assert_eq!(fixture.membership.peers().count(), PEERS_MAX - 1);
    }

    #[test]
    fn a_long_silence_is_a_death_whatever_phi_says() {
        for (others, dead_after_ms) in [(2, 600), (9, 2_000)] {
            let mut fixture = Fixture::new();
            for (ms, expected) in [(0, ALIVE), (dead_after_ms - 1, ALIVE), (dead_after_ms, DEAD)] {
                let sightings = (0..others).map(|number| Fixture::sighting(&format!("p{number}"), 1, 1, true));
                let now = fixture.start + Duration::from_millis(ms);
                fixture.membership.update_sightings(sightings.collect(), now);
                assert_eq!(fixture.state(), expected, "{others} others after {ms} ms");
            }
        }
    }

    #[test]
    fn a_quiet_peer_has_the_time_of_wan_until_shortly_after_it_speeds_up() {
        let mut fixture = Fixture::new();
        fixture.membership.set_wan_peers(&["a".parse().unwrap()].into());
        fixture.receive_sighting(0, 1, true);
        assert_eq!(fixture.receive_sighting(4_700, 1, false), ALIVE);
        assert_eq!(fixture.receive_sighting(4_900, 1, false), DEAD);
        assert_eq!(fixture.receive_sighting(5_000, 2, true), ALIVE);

        fixture.membership.set_wan_peers(&BTreeSet::new());
        assert_eq!(fixture.receive_sighting(6_000, 2, true), ALIVE);
        assert_eq!(fixture.receive_sighting(8_000, 3, true), ALIVE);
        assert_eq!(fixture.receive_sighting(8_600, 3, true), DEAD);
    }

    #[test]
    fn a_forwarded_heartbeat_does_not_revive_a_peer_that_has_shut_down() {
        let mut fixture = Fixture::new();
        fixture.receive_sighting(0, 1, true);
        fixture.update_link(10, LinkStatus::Closed);
        assert_eq!(fixture.receive_sighting(300, 2, true), DEAD);
        assert_eq!(fixture.receive_sighting(1_100, 2, true), DEAD);
        // It has closed only this link.
        assert_eq!(fixture.receive_sighting(1_200, 9, true), ALIVE);
    }
}
