//! The Ethernet segment on which simulated peers share one floating IPv4 address.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use evenkeel::sys;
use evenkeel_control::addresses::SimulatedInterface;

use super::lock;

/// Maximum number of frames that wait at an interface.
const FRAMES_MAX: usize = 256;
/// Positions of the sender's hardware address in a frame, and of the addresses of its sender and target in ARP.
const SOURCE: usize = 6;
const ARP_SENDER: usize = 28;
const ARP_TARGET: usize = 38;

/// The interfaces of all machines, and the router of the clients. Clones share them.
#[derive(Clone, Debug)]
pub(super) struct Segment(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    interfaces: Vec<Interface>,
    /// The machine whose announcement the router has seen last.
    announced: Option<usize>,
}

#[derive(Clone, Debug, Default)]
struct Interface {
    is_unplugged: bool,
    has_address_until: Option<Instant>,
    frames: Vec<Vec<u8>>,
}

impl Interface {
    fn has_address(&self, now: Instant) -> bool {
        self.has_address_until.is_some_and(|until| now < until)
    }
}

impl Segment {
    pub(super) fn new(machines: usize) -> Self {
        Self(Arc::new(Mutex::new(State {
            interfaces: vec![Interface::default(); machines],
            announced: None,
        })))
    }

    /// Returns the interface of a machine, for a process that has just started.
    pub(super) fn open(&self, machine: usize) -> Arc<dyn SimulatedInterface> {
        lock(&self.0).interfaces[machine].frames.clear();
        Arc::new(Port {
            segment: self.clone(),
            machine,
        })
    }

    /// Moves a machine to another switch, or back. Its interface stays up.
    pub(super) fn set_unplugged(&self, machine: usize, is_unplugged: bool) {
        lock(&self.0).interfaces[machine].is_unplugged = is_unplugged;
    }

    pub(super) fn is_unplugged(&self, machine: usize) -> bool {
        lock(&self.0).interfaces[machine].is_unplugged
    }

    pub(super) fn cut_power(&self, machine: usize) {
        lock(&self.0).interfaces[machine].has_address_until = None;
    }

    /// Returns the machines on the segment that have the address.
    pub(super) fn holders(&self, now: Instant) -> Vec<usize> {
        let state = lock(&self.0);
        let holds = |interface: &Interface| !interface.is_unplugged && interface.has_address(now);
        (0..state.interfaces.len())
            .filter(|machine| holds(&state.interfaces[*machine]))
            .collect()
    }

    /// Returns the machine at which clients arrive; `None`: the router sends them to one without the address.
    pub(super) fn client_target(&self, now: Instant) -> Option<usize> {
        let holders = self.holders(now);
        lock(&self.0).announced.filter(|machine| holders.contains(machine))
    }
}

struct Port {
    segment: Segment,
    machine: usize,
}

fn hardware(machine: usize) -> [u8; 6] {
    [
        2,
        0,
        0,
        0,
        0,
        u8::try_from(machine).expect("a cluster has fewer than 256 peers"),
    ]
}

impl SimulatedInterface for Port {
    fn hardware(&self) -> [u8; 6] {
        hardware(self.machine)
    }

    fn has_address(&self) -> bool {
        lock(&self.segment.0).interfaces[self.machine].has_address(sys::now())
    }

    fn set_address(&self, lifetime: Duration) {
        lock(&self.segment.0).interfaces[self.machine].has_address_until = Some(sys::now() + lifetime);
    }

    fn send(&self, frame: &[u8]) {
        let holders = self.segment.holders(sys::now());
        let mut state = lock(&self.segment.0);
        if state.interfaces[self.machine].is_unplugged {
            return;
        }
        let is_probe = frame[ARP_SENDER..][..4] == [0; 4];
        if is_probe {
            // The kernel of each holder answers, also if its peer is dead.
            for holder in holders.into_iter().filter(|holder| *holder != self.machine) {
                let mut answer = frame[..ARP_TARGET + 4].to_vec();
                answer[SOURCE..][..6].copy_from_slice(&hardware(holder));
                answer.copy_within(ARP_TARGET.., ARP_SENDER);
                state.interfaces[self.machine].frames.push(answer);
            }
            return;
        }
        state.announced = Some(self.machine);
        for (machine, interface) in state.interfaces.iter_mut().enumerate() {
            if machine != self.machine && !interface.is_unplugged && interface.frames.len() < FRAMES_MAX {
                interface.frames.push(frame.to_vec());
            }
        }
    }

    fn receive(&self) -> Vec<Vec<u8>> {
        std::mem::take(&mut lock(&self.segment.0).interfaces[self.machine].frames)
    }
}
