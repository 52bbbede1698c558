//! Decides when this peer takes, hands over and releases its floating addresses. Pure.
//!
//! This file keeps the reports of the peers. `address.rs` has the states of one address.

mod address;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use evenkeel_core::model::bounds::PEERS_MAX;
use evenkeel_core::model::{CommandName, PeerId};

use self::address::{AddressMachine, Surroundings};
use super::choice::LivingPeers;
use super::claim::AddressReport;
use super::kernel::{KernelObservation, KernelOperation};
use super::obstacle::MoveError;
use super::settings::FloatingAddress;
use crate::problems::{Now, Problem};

/// Interval at which a peer sends its report to those that have one of its addresses.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_millis(200);
/// Time without a report after which a peer counts as failed. It is longer than the interval of announcements.
const SILENCE_MAX: Duration = Duration::from_millis(600);
/// Time without a report after which a holder begins to announce its addresses. If only the link between two peers is
/// cut, the other one sees this before it takes them.
const LATE_AFTER: Duration = Duration::from_millis(300);
/// Value of [`SILENCE_MAX`] for a restarting peer whose addresses are routed by a command. Without announcements, the
/// others have no sign of life until its new process runs.
const RESTART_SILENCE_MAX: Duration = Duration::from_secs(10);
/// Time without a report after which a peer counts as gone for good.
const FORGET_AFTER: Duration = Duration::from_secs(3_600);
/// Time after its start in which a peer of a cluster only listens to the others.
const START_WAIT: Duration = Duration::from_secs(2);

/// The effects that a step of the machine requests.
#[derive(Debug, Default)]
pub(super) struct Effects {
    pub(super) operations: Vec<(IpAddr, KernelOperation)>,
    /// Commands that route addresses to this machine.
    pub(super) commands: Vec<(IpAddr, CommandName)>,
}

/// The state of this peer, apart from its addresses.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum PeerPhase {
    /// The peer accepts no connections yet. It keeps the addresses that an earlier process has left.
    Starting,
    Running,
    /// Another process is about to take the place of this one.
    Restarting,
}

/// The circumstances in which a peer starts.
#[derive(Clone, Copy, Debug)]
pub(super) struct PeerStart {
    /// True if the peer has no cluster.
    pub(super) is_alone: bool,
    /// True if the peer takes the place of a running process, so that the others have had no reason to take over.
    pub(super) is_planned_restart: bool,
}

/// The service that this peer gives to clients at an address.
#[derive(Clone, Copy, Debug, Default)]
pub struct Service {
    /// The number of pools with a usable node; `None`: the peer accepts no clients at the address.
    pub usable_pools: Option<u16>,
    /// The number of connections that the listeners for the address have accepted so far.
    pub connections: u64,
}

/// The steps that connections to this peer have to take, because addresses are handed over.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Vacating {
    /// True if connections end after their current requests.
    pub closes_connections: bool,
    /// The addresses at which new connections have to wait for the next holder.
    pub paused: Vec<IpAddr>,
    /// The addresses that this peer has just released. The connections that are left have to be reset.
    pub moved: Vec<IpAddr>,
}

/// All floating addresses of this peer.
#[derive(Debug)]
pub(super) struct PeerMachine {
    own: PeerId,
    addresses: Vec<AddressMachine>,
    /// The last report of each peer with which this one shares an address, and its time.
    peers: BTreeMap<PeerId, (AddressReport, Instant)>,
    phase: PeerPhase,
    takes_from: Instant,
    is_planned_restart: bool,
}

impl PeerMachine {
    /// Creates the machine of a peer that starts.
    pub(super) fn new(own: PeerId, addresses: &[FloatingAddress], start: PeerStart, now: Instant) -> Self {
        let addresses = addresses.iter().cloned().map(AddressMachine::new).collect();
        let takes_from = if start.is_alone { now } else { now + START_WAIT };
        Self {
            own,
            addresses,
            peers: BTreeMap::new(),
            phase: PeerPhase::Starting,
            takes_from,
            is_planned_restart: start.is_planned_restart,
        }
    }

    /// Follows changed settings. An address that they no longer have stays until it is handed over or released.
    pub(super) fn set_addresses(&mut self, addresses: &[FloatingAddress], now: Instant) {
        for machine in &mut self.addresses {
            // A change of one address must not end the connections of another.
            machine.pin();
            match addresses.iter().find(|settings| settings.ip() == machine.ip()) {
                Some(settings) => machine.set_settings(settings),
                None => machine.retire(now),
            }
        }

        for settings in addresses {
            if !has_address(&self.addresses, settings.ip()) {
                let mut machine = AddressMachine::new(settings.clone());
                machine.on_added(now);
                self.addresses.push(machine);
            }
        }
    }

    /// Returns the settings of all addresses, including retiring ones.
    pub(super) fn settings(&self) -> Vec<FloatingAddress> {
        self.addresses
            .iter()
            .map(|machine| machine.settings().clone())
            .collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.addresses.is_empty()
    }

    /// Returns the report of this peer.
    pub(super) fn report(&self) -> AddressReport {
        let claims = self.addresses.iter().map(AddressMachine::claim).collect();
        AddressReport {
            is_restarting: self.phase == PeerPhase::Restarting,
            claims,
        }
    }

    /// Returns the peers with which this one shares an address, living or not.
    pub(super) fn sharing_peers(&self) -> impl Iterator<Item = &PeerId> {
        self.peers.keys()
    }

    /// Stores the report of another peer. Returns true if it has changed.
    pub(super) fn on_report(&mut self, peer: PeerId, mut report: AddressReport, now: Instant) -> bool {
        report
            .claims
            .retain(|claim| has_address(&self.addresses, claim.address));
        let before = self.peers.remove(&peer).map(|(before, _)| before);

        for machine in &mut self.addresses {
            let was_shared = before
                .as_ref()
                .is_some_and(|before| before.claim(machine.ip()).is_some());
            if !was_shared && report.claim(machine.ip()).is_some() {
                machine.on_added(now);
            }
        }

        let is_new = before.is_none_or(|before| before != report);
        if !report.claims.is_empty() && self.peers.len() < PEERS_MAX {
            self.peers.insert(peer, (report, now));
        }
        is_new
    }

    /// Takes in a fact about an address from the kernel.
    pub(super) fn on_observation(&mut self, address: IpAddr, observation: KernelObservation, now: Now) {
        // The kernel of a peer that was killed or is frozen goes on answering until the address expires. Only a claim
        // to this very address counts: any other peer that answers has it in its own network settings.
        if let KernelObservation::Frame(sighting) = &observation
            && sighting.priority.is_none()
            && self
                .peers
                .values()
                .filter_map(|(report, _)| report.claim(address))
                .any(|claim| claim.hardware == Some(sighting.from))
        {
            return;
        }
        if let Some(machine) = self.addresses.iter_mut().find(|machine| machine.ip() == address) {
            machine.on_observation(observation, now);
        }
    }

    /// Takes in the result of the command that routes an address to this machine.
    pub(super) fn on_routed(&mut self, address: IpAddr, result: Result<(), String>, now: Instant) {
        if let Some(machine) = self.addresses.iter_mut().find(|machine| machine.ip() == address) {
            machine.on_routed(result, now);
        }
    }

    /// Begins to hand over an address for an operator, and returns its next holder.
    pub(super) fn begin_move(
        &mut self,
        address: IpAddr,
        to: Option<&PeerId>,
        now: Instant,
    ) -> Result<PeerId, MoveError> {
        let own = self.report();
        let machine = self
            .addresses
            .iter_mut()
            .find(|machine| machine.ip() == address)
            .ok_or(MoveError::NotHeld)?;

        if self.phase != PeerPhase::Running {
            return Err(MoveError::Busy);
        }

        let peers = living_peers(&self.own, &own, &self.peers, |_| SILENCE_MAX, now);
        machine.begin_move(&peers, to, now)
    }

    /// Does the work that is due. The function `service` describes this peer at an address.
    pub(super) fn advance(&mut self, phase: PeerPhase, service: impl Fn(IpAddr) -> Service, now: Now) -> Effects {
        self.phase = phase;
        self.forget_unused(now.at);
        for machine in &mut self.addresses {
            machine.set_service(service(machine.ip()));
        }

        let mut effects = Effects::default();
        for index in 0..self.addresses.len() {
            // Build the report again for each address, so that it includes the decisions about the previous addresses.
            let own_report = self.report();
            let machine = &self.addresses[index];
            let silence_max = |report: &AddressReport| allowed_silence(report, machine);

            let surroundings = Surroundings {
                is_heard: self.hears_all_sharing_peers(machine.ip(), now.at),
                peers: living_peers(&self.own, &own_report, &self.peers, silence_max, now.at),
                is_starting: now.at < self.takes_from,
                is_planned_restart: self.is_planned_restart,
                may_hand_over: phase == PeerPhase::Running,
                now,
            };
            self.addresses[index].advance(&surroundings, &mut effects);
        }
        effects
    }

    /// Forgets the addresses that have retired, and the peers that are gone or share no other address.
    fn forget_unused(&mut self, now: Instant) {
        self.addresses.retain(|machine| !machine.has_retired());
        self.peers.retain(|_, (report, heard_at)| {
            report
                .claims
                .retain(|claim| has_address(&self.addresses, claim.address));
            !report.claims.is_empty() && now < *heard_at + FORGET_AFTER
        });
    }

    /// Returns true if other peers share `address`, and the reports of all of them are recent.
    fn hears_all_sharing_peers(&self, address: IpAddr, now: Instant) -> bool {
        let oldest_report_at = self
            .peers
            .values()
            .filter(|(report, _)| report.claim(address).is_some())
            .map(|(_, heard_at)| *heard_at)
            .min();
        oldest_report_at.is_some_and(|heard_at| now < heard_at + LATE_AFTER)
    }

    /// Returns the steps that the handovers in progress need from the listeners.
    pub(super) fn vacating(&self, now: Instant) -> Vacating {
        Vacating {
            closes_connections: self.addresses.iter().any(AddressMachine::is_handing_over),
            paused: self
                .addresses
                .iter()
                .filter(|machine| machine.is_paused(now))
                .map(AddressMachine::ip)
                .collect(),
            moved: self
                .addresses
                .iter()
                .filter(|machine| machine.is_released())
                .map(AddressMachine::ip)
                .collect(),
        }
    }

    /// Returns true if this peer holds an address that another one could take, or has just released one.
    pub(super) fn can_hand_over(&self) -> bool {
        self.addresses
            .iter()
            .any(|machine| machine.has_successor() || machine.is_released())
    }

    /// Returns the faults that concern the addresses of this peer.
    pub(super) fn problems(&self, now: Instant) -> Vec<Problem> {
        self.addresses
            .iter()
            .flat_map(|machine| machine.problems(now))
            .collect()
    }
}

fn has_address(machines: &[AddressMachine], address: IpAddr) -> bool {
    machines.iter().any(|machine| machine.ip() == address)
}

fn living_peers<'a>(
    own: &'a PeerId,
    own_report: &'a AddressReport,
    others: &'a BTreeMap<PeerId, (AddressReport, Instant)>,
    silence_max: impl Fn(&AddressReport) -> Duration,
    now: Instant,
) -> LivingPeers<'a> {
    let living = others
        .iter()
        .filter(|(_, (report, heard_at))| now < *heard_at + silence_max(report));
    LivingPeers {
        own,
        reports: living
            .map(|(peer, (report, _))| (peer, report))
            .chain([(own, own_report)])
            .collect(),
    }
}

/// Returns how long after its `last_report` a peer counts as alive, for the address of `machine`.
fn allowed_silence(last_report: &AddressReport, machine: &AddressMachine) -> Duration {
    if last_report.is_restarting && machine.has_command() {
        RESTART_SILENCE_MAX
    } else {
        SILENCE_MAX
    }
}
