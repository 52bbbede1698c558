//! The network interface of a simulated peer, in place of the kernel.

use std::net::IpAddr;
use std::time::Duration;

use super::claim::HardwareAddress;
use super::frame;
use super::kernel::{KernelObservation, KernelOperation, LIFETIME};

/// An Ethernet interface that can have one floating address. The fake is an `Arc<dyn SimulatedInterface>`.
pub trait SimulatedInterface: Send + Sync {
    /// Returns the hardware address of the interface.
    fn hardware(&self) -> [u8; 6];
    /// Returns true if the interface has the address.
    fn has_address(&self) -> bool;
    /// Gives the address to the interface for this time.
    fn set_address(&self, lifetime: Duration);
    /// Sends a frame to all machines.
    fn send(&self, frame: &[u8]);
    /// Takes the frames that have arrived.
    fn receive(&self) -> Vec<Vec<u8>>;
}

impl dyn SimulatedInterface {
    pub(super) fn inspect(&self) -> KernelObservation {
        let hardware = Some(HardwareAddress(self.hardware()));
        KernelObservation::Interface {
            hardware,
            has_address: self.has_address(),
        }
    }

    pub(super) fn apply(
        &self,
        address: IpAddr,
        operations: &[(IpAddr, KernelOperation)],
    ) -> Vec<(IpAddr, KernelObservation)> {
        let from = HardwareAddress(self.hardware());
        for (_, operation) in operations {
            match *operation {
                KernelOperation::Set => self.set_address(LIFETIME),
                KernelOperation::Remove => self.set_address(Duration::ZERO),
                KernelOperation::Probe => self.send(&frame::probe(from, address)),
                KernelOperation::Announce(priority) => self.send(&frame::announcement(from, address, priority)),
            }
        }

        let sightings = self
            .receive()
            .into_iter()
            .filter_map(|frame| frame::read_sighting(&frame, address));
        sightings
            .map(|sighting| (address, KernelObservation::Frame(sighting)))
            .collect()
    }
}
