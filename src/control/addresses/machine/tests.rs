//! Simulates peers in one network, in steps of 50 ms.

use Change::{
    Configure, CutLink, FailCommand, Freeze, Heal, Kill, Move, Pools, Restart, Start, Stranger, Thaw, Unplug, Wait,
};
use evenkeel_core::sys;

use super::*;
use crate::addresses::claim::{HardwareAddress, MoveCause};
use crate::addresses::frame::FrameSighting;
use crate::addresses::kernel::LIFETIME;
use crate::addresses::obstacle::HoldError;

const STEP: Duration = Duration::from_millis(50);
const COMMAND_TIME: Duration = Duration::from_secs(3);
const STRANGER: HardwareAddress = HardwareAddress([9; 6]);

/// Something that happens to a peer, or to the network.
#[derive(Clone, Copy, Debug)]
enum Change {
    Start(usize),
    /// A new process takes the place of the running one.
    Restart(usize),
    /// The settings of a running peer now have this many of the addresses.
    Configure(usize, usize),
    Kill(usize),
    Freeze(usize),
    Thaw(usize),
    /// Only the reports are lost.
    CutLink(usize),
    /// Reports and frames are lost.
    Unplug(usize),
    Heal,
    Pools(usize, Option<u16>),
    /// The holder of the first address is asked to move it.
    Move(usize),
    FailCommand(usize),
    Stranger(bool),
    Wait(u64),
}

#[derive(Default)]
struct SimulatedPeer {
    machine: Option<PeerMachine>,
    is_frozen: bool,
    is_unlinked: bool,
    is_unplugged: bool,
    fails_command: bool,
    pools: Option<u16>,
    connections: u64,
    /// The addresses on its interface, each with the time of its last renewal.
    interface: BTreeMap<IpAddr, Instant>,
    frames: Vec<(IpAddr, FrameSighting)>,
    commands: Vec<(IpAddr, Instant)>,
}

struct Network {
    peers: Vec<SimulatedPeer>,
    addresses: Vec<FloatingAddress>,
    preferred: Option<usize>,
    command_time: Duration,
    /// The number of commands that peers have started.
    commands_run: usize,
    has_stranger: bool,
    /// The peer to which the network sends the clients of each address.
    routes: BTreeMap<IpAddr, usize>,
    now: Now,
    changes: Vec<Change>,
}

fn id(peer: usize) -> PeerId {
    format!("p{peer}").parse().unwrap()
}

fn hardware(peer: usize) -> HardwareAddress {
    HardwareAddress([u8::try_from(peer).unwrap(); 6])
}

impl Network {
    fn new(addresses: u8, command: Option<&str>, preferred: Option<usize>) -> Self {
        let address = |number: u8| FloatingAddress {
            address: format!("192.0.2.{}/24", 10 + number).parse().unwrap(),
            interface: None,
            prefer: false,
            command: command.map(|name| name.parse().unwrap()),
        };
        Self {
            peers: (0..3).map(|_| SimulatedPeer::default()).collect(),
            addresses: (0..addresses).map(address).collect(),
            preferred,
            command_time: COMMAND_TIME,
            commands_run: 0,
            has_stranger: false,
            routes: BTreeMap::new(),
            now: Now { at: sys::now(), ms: 0 },
            changes: Vec::new(),
        }
    }

    fn apply(&mut self, changes: &[Change]) -> &mut Self {
        self.changes.extend(changes);
        for change in changes {
            match *change {
                Start(peer) => self.start(peer, false),
                Restart(peer) => self.start(peer, true),
                Configure(peer, count) => self.configure(peer, count),
                Kill(peer) => self.peers[peer].machine = None,
                Freeze(peer) => self.peers[peer].is_frozen = true,
                Thaw(peer) => self.peers[peer].is_frozen = false,
                CutLink(peer) => self.peers[peer].is_unlinked = true,
                Unplug(peer) => (self.peers[peer].is_unlinked, self.peers[peer].is_unplugged) = (true, true),
                Heal => self
                    .peers
                    .iter_mut()
                    .for_each(|of| (of.is_unlinked, of.is_unplugged) = (false, false)),
                Pools(peer, pools) => self.peers[peer].pools = pools,
                Move(to) => assert_eq!(self.begin_move(Some(to)), Ok(id(to))),
                FailCommand(peer) => self.peers[peer].fails_command = true,
                Stranger(is_there) => self.has_stranger = is_there,
                Wait(ms) => (0..ms / 50).for_each(|_| self.step()),
            }
        }
        self
    }

    fn start(&mut self, index: usize, is_planned_restart: bool) {
        let (prefer, peer) = (self.preferred == Some(index), &mut self.peers[index]);
        let addresses: Vec<_> = self
            .addresses
            .iter()
            .map(|of| FloatingAddress { prefer, ..of.clone() })
            .collect();
        let start = PeerStart {
            is_alone: false,
            is_planned_restart,
        };
        let mut machine = PeerMachine::new(id(index), &addresses, start, self.now.at);
        for of in &addresses {
            let has_address = peer.interface.contains_key(&of.ip());
            let interface = KernelObservation::Interface {
                hardware: Some(hardware(index)),
                has_address,
            };
            machine.on_observation(of.ip(), interface, self.now);
        }
        (peer.machine, peer.pools, peer.frames) = (Some(machine), Some(1), Vec::new());
    }

    fn configure(&mut self, index: usize, count: usize) {
        let mut addresses = self.addresses[..count].to_vec();
        for address in &mut addresses {
            address.prefer = self.preferred == Some(index);
        }

        let peer = &mut self.peers[index];
        let machine = peer.machine.as_mut().unwrap();
        machine.set_addresses(&addresses, self.now.at);
        for address in addresses.iter().map(FloatingAddress::ip) {
            let interface = KernelObservation::Interface {
                hardware: Some(hardware(index)),
                has_address: peer.interface.contains_key(&address),
            };
            machine.on_observation(address, interface, self.now);
        }
    }

    fn machine(&mut self, index: usize) -> &mut PeerMachine {
        self.peers[index].machine.as_mut().unwrap()
    }

    /// Returns the peers that have the first address on their interface.
    fn interfaces(&self) -> Vec<usize> {
        let address = self.addresses[0].ip();
        (0..3)
            .filter(|peer| self.peers[*peer].interface.contains_key(&address))
            .collect()
    }

    fn begin_move(&mut self, to: Option<usize>) -> Result<PeerId, MoveError> {
        let address = self.addresses[0].ip();
        let holder = self.peers[self.routes[&address]].machine.as_mut().unwrap();
        holder.begin_move(address, to.map(id).as_ref(), self.now.at)
    }

    fn step(&mut self) {
        self.now.at += STEP;
        let now = self.now;
        for index in 0..self.peers.len() {
            let peer = &mut self.peers[index];
            peer.interface.retain(|_, renewed| now.at < *renewed + LIFETIME);
            let Some(machine) = peer.machine.as_mut().filter(|_| !peer.is_frozen) else {
                continue;
            };
            for (address, sighting) in peer.frames.drain(..) {
                machine.on_observation(address, KernelObservation::Frame(sighting), now);
            }
            for (address, _) in peer.commands.extract_if(.., |(_, ends)| *ends <= now.at) {
                let is_done = !peer.fails_command && !peer.is_unplugged;
                self.routes.extend(is_done.then_some((address, index)));
                machine.on_routed(address, if is_done { Ok(()) } else { Err("denied".to_owned()) }, now.at);
            }
            peer.connections += u64::from(!peer.is_unplugged && self.routes.values().any(|to| *to == index));
            let service = Service {
                usable_pools: peer.pools,
                connections: peer.connections,
            };
            let effects = machine.advance(PeerPhase::Running, |_| service, now);
            self.commands_run += effects.commands.len();
            peer.commands.extend(
                effects
                    .commands
                    .iter()
                    .map(|(address, _)| (*address, now.at + self.command_time)),
            );
            let (report, is_linked) = (machine.report(), !peer.is_unlinked);
            effects
                .operations
                .into_iter()
                .for_each(|(address, operation)| self.operate(index, address, operation));
            for (_, other) in self
                .peers
                .iter_mut()
                .enumerate()
                .filter(|(other, _)| *other != index && is_linked)
            {
                if let Some(machine) = other
                    .machine
                    .as_mut()
                    .filter(|_| !other.is_unlinked && !other.is_frozen)
                {
                    machine.on_report(id(index), report.clone(), now.at);
                }
            }
        }
    }

    fn operate(&mut self, index: usize, address: IpAddr, operation: KernelOperation) {
        let sends_frames = self.addresses[0].command.is_none() && !self.peers[index].is_unplugged;
        let others: Vec<usize> = (0..3)
            .filter(|other| *other != index && !self.peers[*other].is_unplugged)
            .collect();
        match operation {
            KernelOperation::Set => drop(self.peers[index].interface.insert(address, self.now.at)),
            KernelOperation::Remove => drop(self.peers[index].interface.remove(&address)),
            KernelOperation::Probe if sends_frames => {
                let kernels = others
                    .into_iter()
                    .filter(|other| self.peers[*other].interface.contains_key(&address));
                let answers: Vec<_> = kernels
                    .map(hardware)
                    .chain(self.has_stranger.then_some(STRANGER))
                    .collect();
                let frames = answers
                    .into_iter()
                    .map(|from| (address, FrameSighting { from, priority: None }));
                self.peers[index].frames.extend(frames);
            }
            KernelOperation::Announce(priority) if sends_frames => {
                self.routes.insert(address, index);
                let sighting = FrameSighting {
                    from: hardware(index),
                    priority: Some(priority),
                };
                others
                    .into_iter()
                    .for_each(|other| self.peers[other].frames.push((address, sighting)));
            }
            KernelOperation::Probe | KernelOperation::Announce(_) => {}
        }
    }

    /// Returns the holder of each address with its cause. Asserts that there is only one, and that clients reach it.
    fn holders(&self) -> Vec<(usize, MoveCause)> {
        let mut all = Vec::new();
        for address in self.addresses.iter().map(FloatingAddress::ip) {
            let running = self
                .peers
                .iter()
                .enumerate()
                .filter(|(_, peer)| !peer.is_frozen && !peer.is_unplugged);
            let claims = running.filter_map(|(index, peer)| Some((index, peer.machine.as_ref()?.report())));
            let holders: Vec<_> = claims
                .filter_map(|(index, of)| Some((index, of.claim(address)?.holding.as_ref()?.cause)))
                .collect();
            let is_reached = |(index, _): &(usize, MoveCause)| self.routes.get(&address) == Some(index);
            assert!(holders.iter().all(is_reached), "{holders:?} after {:?}", self.changes);
            all.extend(holders);
        }
        all
    }
}

const START_ALL: [Change; 4] = [Start(0), Start(1), Start(2), Wait(6_000)];

#[test]
fn one_peer_holds_the_address_after_each_change() {
    for (changes, expected) in [
        (&[][..], (0, MoveCause::Start)),
        (&[Kill(0), Wait(850)], (1, MoveCause::Failure)),
        (&[Kill(0), Kill(1), Wait(850)], (2, MoveCause::Failure)),
        (&[Kill(0), Wait(9_000), Start(0), Wait(9_000)], (1, MoveCause::Failure)),
        (
            &[Kill(0), Wait(5_000), Start(0), Wait(200), Kill(1), Wait(850)],
            (0, MoveCause::Failure),
        ),
        // The new process finds the address of the killed one, and takes no clients from the new holder.
        (&[Kill(0), Wait(1_000), Start(0), Wait(50)], (1, MoveCause::Failure)),
        (&[Kill(0), Wait(300), Start(0), Wait(9_000)], (0, MoveCause::Restart)),
        // A new holder that is less fit releases the address before the new process has heard of it.
        (
            &[Kill(0), Wait(1_000), Pools(1, Some(0)), Start(0), Wait(1_000)],
            (0, MoveCause::Restart),
        ),
        (
            &[Kill(0), Start(0), Wait(3_000), Move(2), Wait(2_200)],
            (2, MoveCause::Operator),
        ),
        (&[Freeze(0), Wait(400), Thaw(0), Wait(9_000)], (0, MoveCause::Start)),
        (&[Freeze(0), Wait(1_000), Thaw(0), Wait(50)], (1, MoveCause::Failure)),
        (&[Freeze(0), Wait(5_000), Thaw(0), Wait(50)], (1, MoveCause::Failure)),
        (&[Freeze(1), Wait(5_000), Thaw(1), Wait(5_000)], (0, MoveCause::Start)),
        (&[CutLink(0), Wait(20_000)], (0, MoveCause::Start)),
        (&[CutLink(0), Wait(5_000), Kill(0), Wait(850)], (1, MoveCause::Failure)),
        (&[Unplug(0), Wait(5_000), Heal, Wait(100)], (1, MoveCause::Failure)),
        (
            &[Unplug(0), Wait(5_000), Heal, CutLink(0), Wait(550)],
            (1, MoveCause::Failure),
        ),
        // The old holder hears only the third peer, which knows the term of the new one.
        (
            &[Unplug(0), Wait(5_000), Heal, CutLink(1), Wait(3_000)],
            (1, MoveCause::Failure),
        ),
        (
            &[
                Move(1),
                Wait(3_000),
                Unplug(1),
                Wait(5_000),
                Heal,
                CutLink(0),
                Wait(3_000),
            ],
            (0, MoveCause::Failure),
        ),
        // No living peer knows that another one had the clients.
        (
            &[
                Unplug(0),
                Wait(5_000),
                Kill(1),
                Kill(2),
                Wait(3_100),
                Start(1),
                Heal,
                Wait(500),
            ],
            (0, MoveCause::Start),
        ),
        (&[Unplug(1), Wait(1_500), Heal, Wait(100)], (0, MoveCause::Start)),
        (&[Unplug(2), Wait(1_500), Heal, Wait(100)], (0, MoveCause::Start)),
        (
            &[Unplug(1), Pools(1, Some(0)), Wait(5_000), Heal, Wait(100)],
            (0, MoveCause::Start),
        ),
        (&[Pools(0, None), Wait(2_200)], (1, MoveCause::Shutdown)),
        (
            &[Pools(0, None), Wait(1_500), Kill(1), Wait(3_000)],
            (2, MoveCause::Shutdown),
        ),
        (
            &[Pools(0, Some(0)), Wait(4_200), Pools(0, Some(1)), Wait(9_000)],
            (1, MoveCause::Nodes),
        ),
        (
            &[
                Pools(0, Some(0)),
                Wait(1_500),
                Pools(1, Some(0)),
                Pools(2, Some(0)),
                Wait(9_000),
            ],
            (0, MoveCause::Start),
        ),
        (&[Pools(1, Some(0)), Kill(0), Wait(850)], (2, MoveCause::Failure)),
    ] {
        let mut network = Network::new(1, None, None);
        network.apply(&START_ALL).apply(changes);
        let is_inherited = matches!(changes, [.., Start(0), Wait(50)]);
        assert_eq!(
            network.routes.values().collect::<Vec<_>>(),
            [&expected.0],
            "{changes:?}"
        );
        assert_eq!(
            network.apply(&[Wait(if is_inherited { 500 } else { 0 })]).holders(),
            [expected],
            "{changes:?}"
        );
    }
}

#[test]
fn a_command_routes_the_address_to_its_last_holder() {
    for (changes, expected) in [
        (&[][..], (0, MoveCause::Start)),
        (&[Kill(0), Wait(4_000)], (1, MoveCause::Failure)),
        (&[FailCommand(1), Kill(0), Wait(7_500)], (2, MoveCause::Failure)),
        (&[Move(2), Wait(5_500)], (2, MoveCause::Operator)),
        (&[FailCommand(2), Move(2), Wait(9_000)], (0, MoveCause::Start)),
        (
            &[FailCommand(0), FailCommand(2), Move(2), Wait(30_000)],
            (0, MoveCause::Start),
        ),
        (
            &[CutLink(1), Wait(5_000), Pools(1, Some(0)), Heal, Wait(4_500)],
            (0, MoveCause::Start),
        ),
        (
            &[CutLink(1), Wait(2_000), Pools(1, Some(0)), Heal, Wait(6_000)],
            (0, MoveCause::Start),
        ),
    ] {
        let mut network = Network::new(1, Some("route"), None);
        assert_eq!(
            network.apply(&START_ALL).apply(changes).holders(),
            [expected],
            "{changes:?}"
        );
    }
}

#[test]
fn a_holder_that_returns_from_a_crash_routes_the_address_back() {
    for command_ms in [50, 200, 1_000] {
        for absence_ms in (0..2_500).step_by(50) {
            let mut network = Network::new(1, Some("route"), None);
            network.command_time = Duration::from_millis(command_ms);
            network.apply(&START_ALL).apply(&[Kill(0), Wait(absence_ms)]);

            // The others are less fit, so one that has taken the address releases it as soon as it hears of the holder.
            network.apply(&[Pools(1, Some(0)), Pools(2, Some(0)), Start(0), Wait(9_000)]);
            let holders = network.holders();
            assert!(matches!(holders[..], [(0, _)]), "{holders:?} after {absence_ms} ms");
        }
    }
}

#[test]
fn a_planned_restart_runs_no_command() {
    let mut network = Network::new(1, Some("route"), None);
    network.apply(&START_ALL).apply(&[Move(1), Wait(9_000)]);
    assert_eq!(network.commands_run, 2);

    network.apply(&[Restart(1), Wait(9_000)]);
    assert_eq!(network.holders(), [(1, MoveCause::Restart)]);
    assert_eq!(network.commands_run, 2);
}

#[test]
fn addresses_spread_at_the_start_and_stay_after_a_failure() {
    let one_by_one = [Start(0), Wait(5_000), Start(1), Wait(9_000), Start(2), Wait(9_000)];
    for (start, changes, expected) in [
        (&START_ALL[..], &[][..], [2, 2, 2]),
        (&one_by_one, &[], [2, 2, 2]),
        (&START_ALL, &[Kill(0), Wait(1_000)], [0, 3, 3]),
        (&START_ALL, &[Kill(0), Wait(5_000), Start(0), Wait(9_000)], [0, 3, 3]),
        (&START_ALL, &[Move(1), Wait(9_000)], [1, 3, 2]),
        (&START_ALL, &[Pools(0, None), Wait(2_200)], [0, 3, 3]),
    ] {
        let holders = Network::new(6, None, None).apply(start).apply(changes).holders();
        let counts = [0, 1, 2].map(|peer| holders.iter().filter(|(holder, _)| *holder == peer).count());
        assert_eq!(counts, expected, "{start:?} {changes:?}");
    }
}

#[test]
fn an_address_returns_to_the_preferred_peer_and_cannot_be_moved_away() {
    let mut network = Network::new(1, None, Some(2));
    assert_eq!(network.apply(&START_ALL).holders(), [(2, MoveCause::Start)]);
    assert_eq!(network.begin_move(None), Err(MoveError::Preferred(id(2))));
    network.apply(&[Kill(2), Wait(5_000), Pools(1, Some(0)), Wait(100)]);
    assert_eq!(network.begin_move(Some(2)), Err(MoveError::Unfit(id(2))));
    assert_eq!(network.begin_move(None), Err(MoveError::NoSuccessor));
    assert_eq!(
        network.apply(&[Start(2), Wait(4_500)]).holders(),
        [(2, MoveCause::Prefer)]
    );
}

#[test]
fn the_address_of_a_stranger_is_taken_only_when_it_has_gone() {
    let mut network = Network::new(1, None, None);
    assert_eq!(
        network
            .apply(&[Stranger(true)])
            .apply(&START_ALL)
            .apply(&[Wait(20_000)])
            .holders(),
        []
    );
    for machine in network.peers.iter().filter_map(|peer| peer.machine.as_ref()) {
        let address = network.addresses[0].ip();
        let expected = [
            crate::addresses::obstacle::not_held(address),
            HoldError::Stranger(STRANGER).to_problem(address),
        ];
        assert_eq!(machine.problems(network.now.at), expected);
    }
    assert_eq!(network.apply(&[Stranger(false), Wait(1_500)]).holders().len(), 1);
    assert!(
        network
            .peers
            .iter()
            .all(|peer| peer.machine.as_ref().unwrap().problems(network.now.at).is_empty())
    );
}

const REMOVE_ALL: [Change; 4] = [Configure(0, 0), Configure(1, 0), Configure(2, 0), Wait(1_300)];

#[test]
fn an_added_address_never_has_two_holders() {
    for command in [None, Some("route")] {
        for delay in 0..50 {
            let mut network = Network::new(1, command, None);
            network.apply(&START_ALL).apply(&REMOVE_ALL);
            assert!(network.interfaces().is_empty() && network.machine(0).is_empty());

            // The peer that all would choose gets the address last.
            network.apply(&[Configure(1, 1), Configure(2, 1)]);
            for step in 0..150 {
                if step == delay {
                    network.configure(0, 1);
                }
                network.step();
                assert!(network.interfaces().len() <= 1, "{command:?}, {delay} steps later");
            }
            assert_eq!(network.holders().len(), 1);
        }
    }
}

#[test]
fn a_holder_that_loses_the_setting_hands_the_address_over() {
    let to_new_peer = [
        Configure(1, 0),
        Configure(2, 0),
        Wait(500),
        Configure(0, 0),
        Wait(500),
        Configure(1, 1),
    ];
    for command in [None, Some("route")] {
        for changes in [&[Configure(0, 0)][..], &to_new_peer] {
            let mut network = Network::new(1, command, None);
            network.apply(&START_ALL).apply(changes);

            for _ in 0..120 {
                network.step();
                let target = network.routes[&network.addresses[0].ip()];
                assert!(network.interfaces().contains(&target), "{command:?} {changes:?}");
            }
            assert_eq!(network.holders(), [(1, MoveCause::Shutdown)]);
            assert_eq!(network.interfaces(), [1]);
            assert!(network.machine(0).is_empty());
        }
    }
}

#[test]
fn an_added_address_moves_no_other() {
    let mut network = Network::new(2, None, None);
    network.apply(&START_ALL).apply(&REMOVE_ALL);
    network.apply(&[
        Configure(0, 1),
        Configure(1, 1),
        Wait(3_000),
        Configure(0, 2),
        Wait(9_000),
    ]);
    assert_eq!(network.holders(), [(0, MoveCause::Start); 2]);
}

#[test]
fn changed_settings_of_an_address_take_effect() {
    let mut network = Network::new(1, None, None);
    network.apply(&START_ALL);

    network.preferred = Some(2);
    network.apply(&[Configure(2, 1), Wait(4_500)]);
    assert_eq!(network.holders(), [(2, MoveCause::Prefer)]);

    network.addresses[0].command = Some("route".parse().unwrap());
    network.apply(&[Configure(2, 1), Wait(50)]);
    assert_eq!(network.peers[2].commands.len(), 1);
}

#[test]
fn the_permanent_address_of_a_peer_that_shares_another_one_is_not_taken() {
    let mut network = Network::new(2, None, None);
    network.apply(&START_ALL).apply(&REMOVE_ALL);
    let permanent = network.addresses[1].ip();
    let now = network.now;
    network.peers[0].interface.insert(permanent, now.at + FORGET_AFTER);

    network.apply(&[Configure(0, 1), Configure(1, 2), Wait(9_000)]);
    assert!(!network.peers[1].interface.contains_key(&permanent));
    let problem = HoldError::Stranger(hardware(0)).to_problem(permanent);
    assert!(network.machine(1).problems(now.at).contains(&problem));
}

#[test]
fn a_late_poll_does_not_shorten_the_pause_of_a_handover() {
    let mut network = Network::new(1, None, None);
    network.apply(&START_ALL);
    network.apply(&[Move(1), Wait(950), Freeze(0), Wait(400), Thaw(0)]);

    assert_eq!(network.apply(&[Wait(1_000)]).holders(), [(0, MoveCause::Start)]);
    assert_eq!(network.apply(&[Wait(200)]).holders(), [(1, MoveCause::Operator)]);
}

#[test]
fn the_pause_of_a_handover_lasts_until_the_address_has_left_the_interface() {
    let mut network = Network::new(1, None, None);
    let address = network.addresses[0].ip();
    network.apply(&START_ALL).apply(&[Move(1), Wait(1_500)]);

    let mut has_reset = false;
    for _ in 0..40 {
        let now = network.now.at;
        let vacating = network.machine(0).vacating(now);
        has_reset |= vacating.moved == [address];
        assert_eq!(vacating.paused == [address], network.interfaces().contains(&0));
        network.step();
    }
    assert!(has_reset);
    assert_eq!(network.interfaces(), [1]);
}
