//! The states of one floating address at this peer.
//!
//! ```text
//! standby --nobody holds it--> probing --no answer--> held --another peer can do better--> handover
//!    |  ^                                              ^ |                                    |
//!    |  +------ a holder with a higher priority -------|-+------------------------------------+
//!    +-- its holder offers it, or is cut off and unfit +
//! ```
//!
//! A handover ends like any conflict: the next holder takes the address with a higher term, and this one releases it.
//! An address that the settings no longer have *retires*: its holder hands it over as in a shutdown.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use evenkeel_core::model::PeerId;

use super::{Effects, SILENCE_MAX, Service};
use crate::addresses::choice::LivingPeers;
use crate::addresses::claim::{Claim, Handover, HardwareAddress, Holding, MoveCause, Priority};
use crate::addresses::frame::FrameSighting;
use crate::addresses::kernel::{KernelObservation, KernelOperation, LIFETIME};
use crate::addresses::obstacle::{self, HoldError, MoveError};
use crate::addresses::settings::FloatingAddress;
use crate::problems::{Now, Problem};

/// Interval at which a holder renews the address, and announces it if that is needed.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(450);
/// Time for which a new holder announces the address: until the kernel of a failed holder has removed it.
const ANNOUNCE_FOR: Duration = Duration::from_secs(3);
/// Number of probes before a peer takes an address, and the time for the answer to each.
const PROBES: u8 = 2;
const PROBE_INTERVAL: Duration = Duration::from_millis(90);
/// Time after which a peer takes an address although another one should, because they disagree about who is alive.
const TAKER_WAIT_MAX: Duration = Duration::from_secs(1);
/// Time after which an address without a holder is a problem.
const FREE_MAX: Duration = Duration::from_secs(3);
/// Time after the answer of a machine that is no peer until the next probe.
const STRANGER_PAUSE: Duration = Duration::from_secs(1);
/// Time for which a failure or the answer of such a machine counts as an obstacle.
const OBSTACLE_FOR: Duration = Duration::from_secs(5);
/// Time for which another peer has to be the better holder. Peers notice a change of nodes at different times.
const BETTER_FOR: Duration = Duration::from_secs(2);
/// First step of a handover: time in which clients close the connections that they keep between requests.
const CLOSE_FOR: Duration = Duration::from_secs(1);
/// Second step: time in which new connections wait, and active requests finish.
const PAUSE_FOR: Duration = Duration::from_secs(1);
/// Third step: time in which the next holder has to take the address.
const OFFER_FOR: Duration = Duration::from_secs(1);
/// Time for which a released address stays on the interface, so that the resets of its connections can leave.
const RESET_FOR: Duration = Duration::from_millis(90);
/// Time in which nobody takes a free address after one more peer has got it, so that all choose among the same peers.
const LISTEN_FOR: Duration = Duration::from_secs(1);
/// Time for which a retiring address waits for a successor. The same change may give it to another peer a bit later.
const SUCCESSOR_WAIT: Duration = Duration::from_secs(1);
/// Time after which a retiring address is released although no handover has succeeded.
const RETIRE_MAX: Duration = Duration::from_secs(10);

/// Everything beside its own state on which the decision about an address depends.
pub(super) struct Surroundings<'a> {
    pub(super) peers: LivingPeers<'a>,
    /// True if other peers have the address, and the reports of all of them are recent.
    pub(super) is_heard: bool,
    /// True while this peer may not have heard all living peers yet.
    pub(super) is_starting: bool,
    /// True if this process has taken the place of a running one.
    pub(super) is_planned_restart: bool,
    pub(super) may_hand_over: bool,
    pub(super) now: Now,
}

/// One floating address at this peer.
#[derive(Debug)]
pub(super) struct AddressMachine {
    settings: FloatingAddress,
    service: Service,
    /// The hardware address of the interface, or the reason why none works; `None`: that is not known yet.
    interface: Option<Result<Option<HardwareAddress>, HoldError>>,
    /// The last failure to set or route the address.
    failure: Option<(HoldError, Instant)>,
    /// The last machine that has the address and is no peer.
    stranger: Option<(HardwareAddress, Instant)>,
    /// The last announcement of another peer.
    announced: Option<(Priority, Instant)>,
    /// The time since which this peer is fitter than a holder that it knows only from announcements.
    fitter_since: Option<Instant>,
    term: u32,
    /// True while the command runs, also if the address was lost meanwhile.
    is_routing: bool,
    /// The time at which this peer has released the address, until it is removed from the interface.
    released: Option<Instant>,
    /// The time at which this peer or another one last got the address in its settings.
    added: Option<Instant>,
    /// The time since which the settings no longer have the address.
    retiring_since: Option<Instant>,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// A peer has just started or got the address, and this one has not heard of a holder yet.
    Listening,
    /// Another peer holds the address.
    Standby,
    /// No peer holds the address.
    Free {
        since: Instant,
        probes: u8,
        probed: Instant,
    },
    Held(Held),
}

#[derive(Debug)]
struct Held {
    since_ms: u64,
    cause: MoveCause,
    renewed: Option<Instant>,
    announced: Option<Instant>,
    announces_until: Instant,
    /// True if the network may send the clients to another machine, so that this one has to claim them.
    is_contested: bool,
    /// The time since which another peer is the better holder.
    better_since: Option<Instant>,
    /// True once clients are known to arrive here: the command has succeeded, or one has connected since a takeover.
    is_confirmed: bool,
    /// The last failure to route a confirmed address again. Clients probably still arrive here.
    reroute_failure: Option<(HoldError, Instant)>,
    /// The time since which other peers know a later term.
    behind_since: Option<Instant>,
    /// The handover in progress, and the time at which its second step is due.
    handover: Option<(Handover, Instant)>,
    /// The time at which the second step really began.
    paused_since: Option<Instant>,
    has_successor: bool,
    /// True if the address does not move only to even out the numbers of addresses.
    is_pinned: bool,
}

impl Held {
    fn new(cause: MoveCause, now: Now) -> Self {
        Self {
            since_ms: now.ms,
            cause,
            renewed: None,
            announced: None,
            announces_until: now.at,
            is_contested: true,
            better_since: None,
            is_confirmed: false,
            reroute_failure: None,
            behind_since: None,
            handover: None,
            paused_since: None,
            has_successor: false,
            is_pinned: false,
        }
    }

    /// Continues with an address that an earlier process has left. If that one was killed, another peer may hold the
    /// address by now, so this one listens before it announces anything. It does announce after that, because such a
    /// peer may have released the address again unheard, and the network would go on sending the clients there.
    fn inherit(now: Now) -> Self {
        let announced = Some(now.at + RENEWAL_INTERVAL);
        Self {
            is_contested: false,
            is_confirmed: true,
            announced,
            announces_until: now.at + ANNOUNCE_FOR,
            ..Self::new(MoveCause::Restart, now)
        }
    }

    fn begin_handover(&mut self, to: &PeerId, cause: MoveCause, now: Instant) {
        let handover = Handover {
            to: to.clone(),
            cause,
            is_offered: false,
        };
        self.handover = Some((handover, now + CLOSE_FOR));
        self.paused_since = None;
    }

    /// Begins a handover once there has been a better holder for [`BETTER_FOR`]. A shutdown does not wait.
    fn begin_handover_if_due(&mut self, to: &PeerId, cause: MoveCause, now: Instant) {
        if cause == MoveCause::Spread && self.is_pinned {
            self.better_since = None;
            return;
        }

        if cause != MoveCause::Shutdown {
            let better_since = *self.better_since.get_or_insert(now);
            if now < better_since + BETTER_FOR {
                return;
            }
        }
        self.begin_handover(to, cause, now);
    }

    /// Offers the address when that is due. Cancels the handover if this peer may no longer hand over, or if the next
    /// holder is no longer able to take the address or has not taken it in time.
    fn continue_handover(&mut self, address: IpAddr, around: &Surroundings<'_>) {
        let Some((handover, pauses_at)) = &mut self.handover else {
            return;
        };
        let now = around.now.at;

        // New connections pause first, so that active requests finish before the address is offered. A late poll
        // begins the pause late, and must not shorten it.
        if now >= *pauses_at && self.paused_since.is_none() {
            self.paused_since = Some(now);
        }
        let offers_at = self.paused_since.unwrap_or(*pauses_at) + PAUSE_FOR;
        handover.is_offered = now >= offers_at;

        let next_holder = around.peers.successors(address).find(|(peer, _)| **peer == handover.to);
        let has_time_left = now < offers_at + OFFER_FOR;
        let can_succeed = next_holder.is_some_and(|(_, claim)| has_time_left || claim.holding.is_some());
        if !around.may_hand_over || !can_succeed {
            self.handover = None;
            self.better_since = None;
        }
    }
}

impl AddressMachine {
    pub(super) fn new(settings: FloatingAddress) -> Self {
        Self {
            settings,
            service: Service::default(),
            interface: None,
            failure: None,
            stranger: None,
            announced: None,
            fitter_since: None,
            term: 0,
            is_routing: false,
            released: None,
            added: None,
            retiring_since: None,
            stage: Stage::Listening,
        }
    }

    pub(super) fn ip(&self) -> IpAddr {
        self.settings.ip()
    }

    pub(super) fn settings(&self) -> &FloatingAddress {
        &self.settings
    }

    /// Takes the current settings of the address. A retiring address stays after all.
    pub(super) fn set_settings(&mut self, settings: &FloatingAddress) {
        if let Stage::Held(held) = &mut self.stage {
            held.is_contested |= settings.command != self.settings.command;
        }
        self.settings = settings.clone();
        self.retiring_since = None;
    }

    /// Records that this peer or another one has just got the address. If peers ended their waits at different times,
    /// one could give up on the chosen peer just when that one takes the address.
    pub(super) fn on_added(&mut self, now: Instant) {
        self.added = Some(now);
        if matches!(self.stage, Stage::Free { .. }) {
            self.stage = Stage::Listening;
        }
    }

    /// Keeps a held address here although this peer may now hold more addresses than another one.
    pub(super) fn pin(&mut self) {
        if let Stage::Held(held) = &mut self.stage {
            held.is_pinned = true;
        }
    }

    /// Begins to give up the address, because the settings no longer have it.
    pub(super) fn retire(&mut self, now: Instant) {
        self.retiring_since.get_or_insert(now);
    }

    /// Returns true if nothing is left to do for a retiring address.
    pub(super) fn has_retired(&self) -> bool {
        self.retiring_since.is_some() && self.held().is_none() && !self.is_released() && !self.is_routing
    }

    pub(super) fn has_command(&self) -> bool {
        self.settings.command.is_some()
    }

    fn held(&self) -> Option<&Held> {
        if let Stage::Held(held) = &self.stage {
            Some(held)
        } else {
            None
        }
    }

    pub(super) fn is_handing_over(&self) -> bool {
        self.held().is_some_and(|held| held.handover.is_some())
    }

    /// Returns true if new connections wait for the next holder. A command takes too long for that.
    pub(super) fn is_paused(&self, now: Instant) -> bool {
        // A connection that is accepted after the resets would never learn that the address has left.
        if self.is_released() {
            return true;
        }

        !self.has_command()
            && self
                .held()
                .and_then(|held| held.handover.as_ref())
                .is_some_and(|(_, at)| now >= *at)
    }

    pub(super) fn is_released(&self) -> bool {
        self.released.is_some()
    }

    pub(super) fn has_successor(&self) -> bool {
        self.held().is_some_and(|held| held.has_successor)
    }

    /// Returns the fault because of which this peer cannot have the address on its interface.
    fn own_obstacle(&self) -> Option<&HoldError> {
        let of_interface = self.interface.as_ref().and_then(|interface| interface.as_ref().err());
        of_interface.or(self.failure.as_ref().map(|(obstacle, _)| obstacle))
    }

    fn obstacle(&self) -> Option<HoldError> {
        let of_command = self
            .held()
            .and_then(|held| held.reroute_failure.as_ref())
            .map(|(obstacle, _)| obstacle);
        self.own_obstacle()
            .or(of_command)
            .cloned()
            .or(self.stranger.map(|(hardware, _)| HoldError::Stranger(hardware)))
    }

    pub(super) fn claim(&self) -> Claim {
        let is_retiring = self.retiring_since.is_some();
        let can_hold = self.interface.is_some() && self.own_obstacle().is_none() && !is_retiring;
        let obstacle = if is_retiring {
            Some("it is no longer in the settings of the peer".to_owned())
        } else {
            self.obstacle().map(|obstacle| obstacle.to_string())
        };

        Claim {
            address: self.ip(),
            usable_pools: if can_hold { self.service.usable_pools } else { None },
            is_preferred: self.settings.prefer,
            term: self.term,
            hardware: self.interface.clone().and_then(Result::ok).flatten(),
            holding: self.held().map(|held| Holding {
                since_ms: held.since_ms,
                cause: held.cause,
                is_routing: self.is_routing,
                is_doubtful: held.cause == MoveCause::Failure && !held.is_confirmed,
                handover: held.handover.as_ref().map(|(handover, _)| handover.clone()),
            }),
            obstacle,
        }
    }

    pub(super) fn problems(&self, now: Instant) -> impl Iterator<Item = Problem> {
        let is_free = matches!(self.stage, Stage::Free { since, .. } if now > since + FREE_MAX);
        let of_obstacle = self.obstacle().map(|obstacle| obstacle.to_problem(self.ip()));
        is_free
            .then(|| obstacle::not_held(self.ip()))
            .into_iter()
            .chain(of_obstacle)
    }

    pub(super) fn set_service(&mut self, service: Service) {
        let has_new_clients = self.service.connections != service.connections;
        self.service = service;

        if let Stage::Held(held) = &mut self.stage
            && has_new_clients
            && !held.is_confirmed
            && self.settings.command.is_none()
        {
            held.is_confirmed = true;
            // The last announcement may have had a lower priority.
            held.announced = None;
        }
    }

    /// Records what the kernel reports about the interface, or about another machine that uses the address.
    pub(super) fn on_observation(&mut self, observation: KernelObservation, now: Now) {
        match observation {
            KernelObservation::Interface { hardware, has_address } => {
                self.on_working_interface(hardware, has_address, now);
            }
            KernelObservation::NoInterface(obstacle) => self.interface = Some(Err(obstacle)),
            KernelObservation::Failed(obstacle) => self.failure = Some((obstacle, now.at)),
            // Only peers put a priority into their frames. Any other sender is a stranger.
            KernelObservation::Frame(FrameSighting { from, priority }) => match priority {
                Some(priority) => self.on_frame_of_peer(priority, now.at),
                None => self.on_frame_of_stranger(from, now.at),
            },
        }
    }

    /// Records that the interface works, and inherits the address if an earlier process has left it there.
    fn on_working_interface(&mut self, hardware: Option<HardwareAddress>, has_address: bool, now: Now) {
        let is_first_inspection = self.interface.is_none();
        let has_interface_changed = self.interface != Some(Ok(hardware));
        self.interface = Some(Ok(hardware));

        let is_left_by_earlier_process = is_first_inspection && has_address;
        if is_left_by_earlier_process {
            self.stage = Stage::Held(Held::inherit(now));
            self.term = 1;
        } else if let Stage::Held(held) = &mut self.stage {
            held.is_contested |= has_interface_changed;
        }
    }

    /// Records that another peer announces the address. A holder replies at once, to end the conflict.
    fn on_frame_of_peer(&mut self, priority: Priority, now: Instant) {
        self.announced = Some((priority, now));
        if let Stage::Held(held) = &mut self.stage {
            held.announces_until = now + ANNOUNCE_FOR;
            held.announced = None;
        }
    }

    /// Records that a machine outside the cluster has the address. A holder replies only at the usual interval: the
    /// stranger may answer each announcement, so an immediate reply could start an endless exchange.
    fn on_frame_of_stranger(&mut self, from: HardwareAddress, now: Instant) {
        self.stranger = Some((from, now));
        if let Stage::Held(held) = &mut self.stage {
            held.announces_until = now + ANNOUNCE_FOR;
        }
    }

    pub(super) fn on_routed(&mut self, result: Result<(), String>, now: Instant) {
        self.is_routing = false;
        let failure = result.err().map(|reason| (HoldError::Command(reason), now));
        match &mut self.stage {
            Stage::Held(held) if held.is_confirmed || failure.is_none() => {
                held.is_confirmed = true;
                held.reroute_failure = failure;
            }
            _ => self.failure = failure,
        }
    }

    /// Begins a handover for an operator. A move to this peer itself announces or routes the address again.
    pub(super) fn begin_move(
        &mut self,
        peers: &LivingPeers<'_>,
        to: Option<&PeerId>,
        now: Instant,
    ) -> Result<PeerId, MoveError> {
        let own = self.claim();
        let Stage::Held(held) = &mut self.stage else {
            return Err(MoveError::NotHeld);
        };

        if held.handover.is_some() || self.is_routing {
            return Err(MoveError::Busy);
        }
        if to == Some(peers.own) {
            held.is_contested = true;
            return Ok(peers.own.clone());
        }

        let to = peers.check_move(&own, to)?;
        held.begin_handover(to, MoveCause::Operator, now);
        Ok(to.clone())
    }

    /// Does the work that is due: releases, takes, hands over or renews the address.
    pub(super) fn advance(&mut self, around: &Surroundings<'_>, effects: &mut Effects) {
        let now = around.now.at;
        self.failure.take_if(|(_, at)| now >= *at + OBSTACLE_FOR);
        self.stranger.take_if(|(_, at)| now >= *at + OBSTACLE_FOR);
        self.announced.take_if(|(_, at)| now >= *at + SILENCE_MAX);

        if self.held().is_some() && self.must_release(around) {
            self.stage = Stage::Standby;
            self.released = Some(now);
        }
        if self.released.is_some_and(|at| now >= at + RESET_FOR) {
            self.released = None;
            effects.operations.push((self.ip(), KernelOperation::Remove));
        }

        if self.held().is_none()
            && let Some(cause) = self.wait_for_turn(around, effects)
        {
            self.term = self.term.saturating_add(1);
            self.stranger = None;
            self.released = None;
            self.stage = Stage::Held(Held::new(cause, around.now));
        }

        self.hand_over(around);
        self.keep(around, effects);
    }

    /// Returns true if the address is lost or has to retire now, or if another holder has a higher priority.
    fn must_release(&self, around: &Surroundings<'_>) -> bool {
        let has_expired = self
            .held()
            .and_then(|held| held.renewed)
            .is_some_and(|at| around.now.at >= at + LIFETIME);
        let own = self.claim().priority(around.peers.own);
        let rivals = around
            .peers
            .other_claims(self.ip())
            .filter(|(_, claim)| claim.is_routed());
        let mut rivals = rivals
            .map(|(peer, claim)| claim.priority(peer))
            .chain(self.announced.map(|(priority, _)| priority));
        let is_over = has_expired || self.must_retire_without_handover(around);

        // The winner routes the address again when the loser has released it, so no command may end after that.
        self.own_obstacle().is_some() || !self.is_routing && (is_over || rivals.any(|rival| rival > own))
    }

    fn must_retire_without_handover(&self, around: &Surroundings<'_>) -> bool {
        let Some(since) = self.retiring_since else { return false };

        let has_successor = around.peers.successors(self.ip()).next().is_some();
        let wait = if has_successor { RETIRE_MAX } else { SUCCESSOR_WAIT };
        around.now.at >= since + wait
    }

    /// Waits until the holder offers the address, an unreachable holder is less fit than this peer, or probes show that
    /// the address is free. Returns the reason to take the address now; `None` to keep waiting.
    fn wait_for_turn(&mut self, around: &Surroundings<'_>, effects: &mut Effects) -> Option<MoveCause> {
        let peers = &around.peers;
        let now = around.now.at;
        let can_take = self.claim().usable_pools.is_some() && !self.is_routing;

        self.term = self.latest_reported_term(peers);
        if let Some((holder, _)) = self.announced {
            self.term = self.term.max(holder.term);
        }

        if can_take && let Some(cause) = self.find_offer(peers) {
            return Some(cause);
        }

        if can_take && self.is_fitter_than_cut_off_holder(peers) {
            let has_waited_enough = self.wait_as_fitter_peer(peers, now);
            if has_waited_enough {
                return Some(MoveCause::Nodes);
            }
        } else {
            self.fitter_since = None;
        }

        self.update_waiting_stage(around);
        self.probe_free_address(can_take, around, effects)
    }

    /// Returns true if the holder is cut off and less fit than this peer. The announcements of such a holder arrive,
    /// but not its reports, so it cannot hand the address over. That holder releases the address when a fitter peer
    /// announces the address.
    fn is_fitter_than_cut_off_holder(&self, peers: &LivingPeers<'_>) -> bool {
        let own_fitness = self.claim().priority(peers.own).fitness;
        let is_fitter = self.announced.is_some_and(|(holder, _)| holder.fitness < own_fitness);
        is_fitter && !self.has_reported_holder(peers)
    }

    /// Returns true if another peer says in its report that it holds the address.
    fn has_reported_holder(&self, peers: &LivingPeers<'_>) -> bool {
        peers.other_claims(self.ip()).any(|(_, claim)| claim.holding.is_some())
    }

    /// Sets the stage of a peer without the address: `Standby` if another peer holds the address, otherwise `Free`.
    fn update_waiting_stage(&mut self, around: &Surroundings<'_>) {
        if self.has_reported_holder(&around.peers) || self.announced.is_some() {
            self.stage = Stage::Standby;
            // Before the holder was known, an answer from its kernel may have been taken for that of a stranger.
            self.stranger = None;
            return;
        }

        // Just after its start or a change of settings, this peer may not have heard of the holder yet.
        let is_just_added = self.added.is_some_and(|at| around.now.at < at + LISTEN_FOR);
        if (around.is_starting || is_just_added) && matches!(self.stage, Stage::Listening) {
            return;
        }

        if !matches!(self.stage, Stage::Free { .. }) {
            let now = around.now.at;
            self.stage = Stage::Free {
                since: now,
                probes: 0,
                probed: now,
            };
        }
    }

    /// Returns the latest term among that of this peer and those in the reports of others.
    fn latest_reported_term(&self, peers: &LivingPeers<'_>) -> u32 {
        peers
            .other_claims(self.ip())
            .map(|(_, claim)| claim.term)
            .fold(self.term, u32::max)
    }

    /// Returns the cause of the handover, if a holder in the current term offers the address to this peer.
    fn find_offer(&self, peers: &LivingPeers<'_>) -> Option<MoveCause> {
        peers
            .other_claims(self.ip())
            .filter(|(_, claim)| claim.term == self.term)
            .filter_map(|(_, claim)| claim.holding.as_ref()?.handover.as_ref())
            .find(|handover| handover.is_offered && handover.to == *peers.own)
            .map(|handover| handover.cause)
    }

    /// Probes a free address if it is the turn of this peer. Returns the reason to take it if no probe got an answer.
    fn probe_free_address(
        &mut self,
        can_take: bool,
        around: &Surroundings<'_>,
        effects: &mut Effects,
    ) -> Option<MoveCause> {
        let address = self.ip();
        let peers = &around.peers;
        let now = around.now.at;
        let Stage::Free { since, probes, probed } = &mut self.stage else {
            return None;
        };

        let is_chosen = peers.choose_taker(address) == Some(peers.own) || now >= *since + TAKER_WAIT_MAX;
        let waits_for_stranger = self.stranger.is_some_and(|(_, seen_at)| now < seen_at + STRANGER_PAUSE);
        if !can_take || !is_chosen || waits_for_stranger {
            *probes = 0;
            return None;
        }

        let waits_for_answer = *probes > 0 && now < *probed + PROBE_INTERVAL;
        if waits_for_answer {
            return None;
        }
        if *probes == PROBES {
            let cause = if self.term == 0 {
                MoveCause::Start
            } else {
                MoveCause::Failure
            };
            return Some(cause);
        }

        *probes += 1;
        *probed = now;
        effects.operations.push((address, KernelOperation::Probe));
        None
    }

    /// Measures how long this peer has been fitter than the holder. Returns true when it may take the address.
    fn wait_as_fitter_peer(&mut self, peers: &LivingPeers<'_>, now: Instant) -> bool {
        let since = *self.fitter_since.get_or_insert(now);
        let is_chosen = peers.choose_taker(self.ip()) == Some(peers.own);
        let delay = if is_chosen { Duration::ZERO } else { TAKER_WAIT_MAX };

        let is_due = now >= since + BETTER_FOR + delay;
        if is_due {
            self.fitter_since = None;
        }
        is_due
    }

    /// Begins, continues or cancels the handover to a better holder.
    fn hand_over(&mut self, around: &Surroundings<'_>) {
        let own_claim = self.claim();
        let peers = &around.peers;
        let Stage::Held(held) = &mut self.stage else { return };
        held.has_successor = peers.successors(own_claim.address).next().is_some();

        if held.handover.is_some() {
            held.continue_handover(own_claim.address, around);
            return;
        }

        let may_begin = around.may_hand_over && !self.is_routing;
        if may_begin && let Some((to, cause)) = peers.choose_successor(&own_claim) {
            held.begin_handover_if_due(to, cause, around.now.at);
        } else {
            held.better_since = None;
        }
    }

    /// Renews the address, and keeps the network sending its clients to this machine.
    fn keep(&mut self, around: &Surroundings<'_>, effects: &mut Effects) {
        let address = self.ip();
        let peers = &around.peers;
        let now = around.now.at;
        let Stage::Held(held) = &mut self.stage else { return };

        if is_repetition_due(held.renewed, now) {
            held.renewed = Some(now);
            effects.operations.push((address, KernelOperation::Set));
        }

        let has_rival = has_rival_holder(peers, address);
        self.catch_up_with_term(around, has_rival);
        self.reclaim_clients(has_rival, now, effects);
        self.announce_if_due(around, effects);
    }

    /// Adopts a later term that others know: one whose holder is gone, or one of an earlier process of this peer.
    fn catch_up_with_term(&mut self, around: &Surroundings<'_>, has_rival: bool) {
        let now = around.now.at;
        let latest = self.latest_reported_term(&around.peers);
        let Stage::Held(held) = &mut self.stage else { return };

        if latest > self.term && !has_rival {
            held.behind_since.get_or_insert(now);
        } else {
            held.behind_since = None;
        }

        // A living holder has time to show up first, because with its term this peer could win against it.
        if held.behind_since.is_some_and(|since| now >= since + TAKER_WAIT_MAX) {
            // After a crash, the term may be that of a peer that has routed the address and released it unheard.
            let is_just_inherited = held.cause == MoveCause::Restart && self.term <= 1;
            let is_own_term = is_just_inherited && around.is_planned_restart;
            held.is_contested |= !is_own_term;
            self.term = latest;
        }
    }

    /// Announces and routes a contested address again, as soon as no rival holds it.
    fn reclaim_clients(&mut self, has_rival: bool, now: Instant, effects: &mut Effects) {
        let address = self.ip();
        let Stage::Held(held) = &mut self.stage else { return };

        let expired_failure = held
            .reroute_failure
            .take_if(|(_, failed_at)| !has_rival && now >= *failed_at + OBSTACLE_FOR);
        held.is_contested |= has_rival || expired_failure.is_some();

        if held.is_contested && !has_rival && !self.is_routing {
            held.is_contested = false;
            held.announced = None;
            held.announces_until = now + ANNOUNCE_FOR;
            if let Some(command) = &self.settings.command {
                effects.commands.push((address, command.clone()));
                self.is_routing = true;
            }
        }
    }

    fn announce_if_due(&mut self, around: &Surroundings<'_>, effects: &mut Effects) {
        let now = around.now.at;
        let Stage::Held(held) = &mut self.stage else { return };

        let is_announcing = now < held.announces_until || !around.is_heard;
        if is_announcing && is_repetition_due(held.announced, now) {
            held.announced = Some(now);
            if !around.is_heard {
                // This one may be lost too, and a peer that had the clients meanwhile may have forgotten that.
                held.announces_until = held.announces_until.max(now + 2 * RENEWAL_INTERVAL);
            }
            let priority = self.claim().priority(around.peers.own);
            effects
                .operations
                .push((self.ip(), KernelOperation::Announce(priority)));
        }
    }
}

/// Returns true if another peer holds the address, and is not handing it over to this one.
fn has_rival_holder(peers: &LivingPeers<'_>, address: IpAddr) -> bool {
    peers
        .other_claims(address)
        .filter_map(|(_, claim)| claim.holding.as_ref())
        .any(|holding| {
            let next_holder = holding.handover.as_ref().map(|handover| &handover.to);
            next_holder != Some(peers.own)
        })
}

/// Returns true if it is time for the next renewal or announcement.
fn is_repetition_due(last: Option<Instant>, now: Instant) -> bool {
    last.is_none_or(|last| now >= last + RENEWAL_INTERVAL)
}
