//! The floating addresses in the kernel of this machine: their interfaces, and the frames about them. All functions
//! block.

use std::io::{self, Read};
use std::net::IpAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::Duration;

use evenkeel_core::sys;
use evenkeel_core::sys::simulation::simulated;
use nix::ifaddrs::getifaddrs;
use nix::libc::ARPHRD_ETHER;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::{LinkAddr, SockaddrStorage, bind};
use rustix::thread::{CapabilitySet, capabilities};
use socket2::{Domain, Protocol, Socket, Type};

use super::claim::{HardwareAddress, Priority};
use super::frame::{self, FrameSighting};
use super::netlink::{self, InterfaceAddress};
use super::obstacle::HoldError;
use super::settings::FloatingAddress;
use super::simulation::SimulatedInterface;

/// Time after which the kernel removes an address that is not renewed.
pub(super) const LIFETIME: Duration = Duration::from_secs(2);
/// Maximum number of frames about one address that are read at a time.
const FRAMES_MAX: usize = 256;

/// The error for a process that may not use floating addresses.
#[derive(Debug, thiserror::Error)]
#[error(
    "[[address]] needs {0}. Under systemd, run `sudo evenkeel addresses allow`, which adds the drop-in \
     /usr/share/doc/evenkeel/examples/addresses.conf to the service and restarts it. A container needs the network of \
     its host, and --cap-add NET_ADMIN"
)]
pub struct PermissionError(&'static str);

impl PermissionError {
    /// Returns what the process lacks, such as `the capability CAP_NET_ADMIN`.
    pub fn missing(&self) -> &'static str {
        self.0
    }
}

/// Checks that this process may set and announce these addresses.
pub fn check_permissions(addresses: &[FloatingAddress]) -> Result<(), PermissionError> {
    if addresses.is_empty() {
        return Ok(());
    }

    if !capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::NET_ADMIN)) {
        return Err(PermissionError("the capability CAP_NET_ADMIN"));
    }
    netlink::open().map_err(|_| PermissionError("sockets of the family AF_NETLINK"))?;

    if addresses.iter().any(|address| address.command.is_none()) {
        let socket = Socket::new(Domain::PACKET, Type::RAW, None);
        socket.map_err(|_| PermissionError("the capability CAP_NET_RAW, and sockets of the family AF_PACKET"))?;
    }
    Ok(())
}

/// The error for an address that does not fit the network of this machine.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct AddressFitError(HoldError);

/// Checks that an interface of this machine could get this address now. Changes and sends nothing.
pub fn check_interface(address: &FloatingAddress) -> Result<(), AddressFitError> {
    if simulated::<Arc<dyn SimulatedInterface>>().is_some() {
        return Ok(());
    }

    let from_kernel = |error: io::Error| AddressFitError(HoldError::Kernel(error.to_string()));
    let interfaces = list_interfaces().map_err(from_kernel)?;
    let addresses = netlink::list_addresses().map_err(from_kernel)?;

    let interface = find_usable_interface(address, &interfaces, &addresses).map_err(AddressFitError)?;
    if address.command.is_none() {
        interface.ethernet().map_err(AddressFitError)?;
    }
    Ok(())
}

/// An operation on one address.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum KernelOperation {
    /// Adds the address to its interface, or renews it.
    Set,
    Remove,
    /// Asks whether another machine has the address.
    Probe,
    Announce(Priority),
}

/// A fact about one address.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum KernelObservation {
    /// The interface works. `has_address`: this process or an earlier one has set the address there.
    Interface {
        hardware: Option<HardwareAddress>,
        has_address: bool,
    },
    /// There is no interface that could get the address.
    NoInterface(HoldError),
    /// The address could not be set.
    Failed(HoldError),
    /// Another machine has the address.
    Frame(FrameSighting),
}

/// The floating addresses of this machine, as of the last inspection.
#[derive(Debug, Default)]
pub(super) struct Kernel(Vec<KernelAddress>);

#[derive(Debug)]
struct KernelAddress {
    settings: FloatingAddress,
    /// The last interface that worked.
    interface: Option<Interface>,
}

#[derive(Debug)]
struct Interface {
    index: u32,
    /// The hardware address, and the socket for frames; `None`: a command routes the address.
    ethernet: Option<(HardwareAddress, Socket)>,
}

/// A network interface as the kernel lists it.
struct ListedInterface {
    index: u32,
    name: String,
    flags: InterfaceFlags,
    link: Option<LinkAddr>,
}

impl Kernel {
    /// Replaces the addresses. Those that stay keep their sockets.
    fn set_addresses(&mut self, addresses: Vec<FloatingAddress>) {
        let mut previous = std::mem::take(&mut self.0);
        for settings in addresses {
            let known = previous.iter_mut().find(|known| known.settings.ip() == settings.ip());
            let interface = known.and_then(|known| known.interface.take());
            self.0.push(KernelAddress { settings, interface });
        }
    }

    /// Finds the interface of each of these addresses, and forgets all others.
    pub(super) fn inspect(&mut self, floating: Vec<FloatingAddress>) -> Vec<(IpAddr, KernelObservation)> {
        self.set_addresses(floating);
        if self.0.is_empty() {
            return Vec::new();
        }

        if let Some(interface) = simulated::<Arc<dyn SimulatedInterface>>() {
            return self
                .0
                .iter()
                .map(|floating| (floating.settings.ip(), interface.inspect()))
                .collect();
        }

        // Listing fails if a list changes while it is read. Without new observations, the previous ones stay valid.
        let Ok(interfaces) = list_interfaces() else {
            return Vec::new();
        };
        let Ok(addresses) = netlink::list_addresses() else {
            return Vec::new();
        };

        let mut observed = Vec::new();
        for floating in &mut self.0 {
            let observation = floating
                .refresh_interface(&interfaces, &addresses)
                .unwrap_or_else(KernelObservation::NoInterface);
            observed.push((floating.settings.ip(), observation));
        }
        observed
    }

    /// Carries out operations, and then reads the frames that have arrived.
    pub(super) fn apply(&mut self, operations: &[(IpAddr, KernelOperation)]) -> Vec<(IpAddr, KernelObservation)> {
        if let Some(interface) = simulated::<Arc<dyn SimulatedInterface>>() {
            return self
                .0
                .iter()
                .flat_map(|floating| interface.apply(floating.settings.ip(), operations))
                .collect();
        }

        let mut observed = Vec::new();
        for KernelAddress { settings, interface } in &self.0 {
            let Some(interface) = interface else { continue };
            let address = settings.ip();

            for (_, operation) in operations.iter().filter(|(target, _)| *target == address) {
                let result = interface.apply(address, *operation);
                // Only a failed `Set` matters: an address that is not removed expires, and frames are sent again.
                if let Err(error) = result
                    && matches!(operation, KernelOperation::Set)
                {
                    observed.push((address, KernelObservation::Failed(HoldError::Kernel(error.to_string()))));
                }
            }

            for sighting in interface.read_frames(address) {
                observed.push((address, KernelObservation::Frame(sighting)));
            }
        }
        observed
    }

    /// Removes these addresses. Operations that are still on their way do nothing.
    pub(super) fn close(&mut self, held: impl Iterator<Item = IpAddr>) {
        let removals: Vec<_> = held.map(|address| (address, KernelOperation::Remove)).collect();
        self.apply(&removals);
        self.0.clear();
    }
}

impl KernelAddress {
    /// Finds the interface for this address, stores it in `self.interface`, and returns its state. The error says why
    /// this peer cannot hold the address.
    fn refresh_interface(
        &mut self,
        interfaces: &[ListedInterface],
        addresses: &[InterfaceAddress],
    ) -> Result<KernelObservation, HoldError> {
        let ip = self.settings.ip();
        let entries_with_ip = || addresses.iter().filter(|entry| entry.address.address() == ip);

        let found = find_usable_interface(&self.settings, interfaces, addresses);
        if matches!(found, Err(HoldError::Configured)) {
            // Without an interface, no operation can remove the address or shorten its life.
            self.interface = None;
        }
        let current = found?;

        // The holder releases the address first, because nobody has probed the network of the new interface.
        if let Some(previous) = &self.interface
            && previous.index != current.index
            && entries_with_ip().any(|entry| entry.interface == previous.index)
        {
            return Err(HoldError::InterfaceChanged(current.name.clone()));
        }

        let hardware = self.open_interface_if_changed(current)?;
        Ok(KernelObservation::Interface {
            hardware,
            has_address: entries_with_ip().any(|entry| entry.interface == current.index),
        })
    }

    /// Opens `current` as `self.interface`, unless it is open already. Returns the hardware address from which this
    /// peer sends frames, if it sends any.
    fn open_interface_if_changed(&mut self, current: &ListedInterface) -> Result<Option<HardwareAddress>, HoldError> {
        // If a command routes the address, the peer sends no Ethernet frames to announce it.
        let ethernet = if self.settings.command.is_none() {
            Some(current.ethernet()?)
        } else {
            None
        };
        let hardware = ethernet.map(|(hardware, _)| hardware);

        let is_unchanged = self
            .interface
            .as_ref()
            .is_some_and(|previous| previous.index == current.index && previous.hardware() == hardware);
        if !is_unchanged {
            self.interface = Some(Interface::open(current.index, self.settings.ip(), ethernet)?);
        }
        Ok(hardware)
    }
}

impl Interface {
    /// Creates the interface. With `ethernet`, opens a socket for the frames about `ip`.
    fn open(index: u32, ip: IpAddr, ethernet: Option<(HardwareAddress, LinkAddr)>) -> Result<Self, HoldError> {
        let with_socket = match ethernet {
            Some((hardware, link)) => {
                let socket = open_frame_socket(ip, &link).map_err(|error| HoldError::Kernel(error.to_string()))?;
                Some((hardware, socket))
            }
            None => None,
        };
        Ok(Self {
            index,
            ethernet: with_socket,
        })
    }

    fn hardware(&self) -> Option<HardwareAddress> {
        self.ethernet.as_ref().map(|(hardware, _)| *hardware)
    }

    fn apply(&self, address: IpAddr, operation: KernelOperation) -> io::Result<()> {
        match (operation, &self.ethernet) {
            (KernelOperation::Set, _) => netlink::set_address(self.index, address, LIFETIME),
            (KernelOperation::Remove, _) => netlink::remove_address(self.index, address),
            (KernelOperation::Probe, Some((from, socket))) => socket.send(&frame::probe(*from, address)).map(drop),
            (KernelOperation::Announce(priority), Some((from, socket))) => {
                socket.send(&frame::announcement(*from, address, priority)).map(drop)
            }
            (KernelOperation::Probe | KernelOperation::Announce(_), None) => Ok(()),
        }
    }

    fn read_frames(&self, address: IpAddr) -> impl Iterator<Item = FrameSighting> {
        let read = move || {
            let mut socket = &self.ethernet.as_ref()?.1;
            let mut frame = [0; 128];
            let length = socket.read(&mut frame).ok()?;
            Some(frame::read_sighting(&frame[..length], address))
        };
        // Some switches send a broadcast back to its sender.
        std::iter::from_fn(read)
            .take(FRAMES_MAX)
            .flatten()
            .filter(|sighting| Some(sighting.from) != self.hardware())
    }
}

impl ListedInterface {
    /// Returns the hardware address, also in the form to which a socket can be bound.
    fn ethernet(&self) -> Result<(HardwareAddress, LinkAddr), HoldError> {
        let uses_arp =
            |link: &LinkAddr| link.hatype() == ARPHRD_ETHER && !self.flags.contains(InterfaceFlags::IFF_NOARP);
        let found = self
            .link
            .filter(uses_arp)
            .and_then(|link| Some((HardwareAddress(link.addr()?), link)));
        found.ok_or_else(|| HoldError::NoArp(self.name.clone()))
    }
}

/// Lists the network interfaces of this machine, each once.
fn list_interfaces() -> io::Result<Vec<ListedInterface>> {
    let mut interfaces = Vec::new();
    // `getifaddrs` returns one entry for each interface, with its link address if it has one. It also returns one entry
    // for each IP address.
    for entry in getifaddrs()? {
        let link = entry.address.as_ref().and_then(SockaddrStorage::as_link_addr).copied();
        let is_ip_entry = entry.address.is_some() && link.is_none();
        if is_ip_entry {
            continue;
        }

        let index = match link {
            Some(link) => u32::try_from(link.ifindex()).ok(),
            None => nix::net::if_::if_nametoindex(entry.interface_name.as_str()).ok(),
        };
        let Some(index) = index else { continue };
        interfaces.push(ListedInterface {
            index,
            name: entry.interface_name,
            flags: entry.flags,
            link,
        });
    }
    Ok(interfaces)
}

/// Returns the interface for an address, provided that it is up and that the machine has no other use for the address.
fn find_usable_interface<'a>(
    settings: &FloatingAddress,
    interfaces: &'a [ListedInterface],
    addresses: &[InterfaceAddress],
) -> Result<&'a ListedInterface, HoldError> {
    let ip = settings.ip();
    // No peer sets such a long lifetime, so somebody else has added the address.
    if addresses
        .iter()
        .any(|entry| entry.address.address() == ip && entry.lifetime > LIFETIME)
    {
        return Err(HoldError::Configured);
    }
    // Probes would not protect the router while it reboots, or if the settings name another interface.
    if netlink::is_default_gateway(ip) {
        return Err(HoldError::Gateway);
    }

    let current = find_interface(settings, interfaces, addresses)?;
    if !current
        .flags
        .contains(InterfaceFlags::IFF_UP | InterfaceFlags::IFF_RUNNING)
    {
        return Err(HoldError::InterfaceDown(current.name.clone()));
    }
    Ok(current)
}

/// Returns the interface in the settings, or else the one with the smallest network that fits the address.
fn find_interface<'a>(
    settings: &FloatingAddress,
    interfaces: &'a [ListedInterface],
    addresses: &[InterfaceAddress],
) -> Result<&'a ListedInterface, HoldError> {
    if let Some(name) = &settings.interface {
        return interfaces
            .iter()
            .find(|interface| interface.name == *name)
            .ok_or_else(|| HoldError::NoInterface(name.clone()));
    }

    let candidates = addresses.iter().filter_map(|entry| {
        let interface = interfaces.iter().find(|interface| interface.index == entry.interface)?;
        let is_loopback = interface.flags.contains(InterfaceFlags::IFF_LOOPBACK);
        // Peers set floating addresses with a short lifetime. Only the other addresses show an interface's networks.
        let is_floating = entry.lifetime <= LIFETIME;
        let network = &entry.address;
        let overlaps = network.contains(settings.ip()) || settings.address.contains(network.address());
        let is_candidate = overlaps && !is_floating && !is_loopback;
        is_candidate.then_some((network, interface))
    });

    // Networks that contain the floating address come first. Among equals, the longest prefix wins.
    let best = candidates.max_by_key(|(network, _)| (network.contains(settings.ip()), network.prefix_bits()));
    best.map(|(_, interface)| interface).ok_or(HoldError::NoNetwork)
}

/// Opens a socket that sends frames through an interface, and receives those about the address.
fn open_frame_socket(address: IpAddr, link: &LinkAddr) -> io::Result<Socket> {
    let protocol = Protocol::from(i32::from(frame::ether_type(address).to_be()));
    let socket = Socket::new(Domain::PACKET, Type::RAW, Some(protocol))?;
    sys::keep_packets(&socket, frame::sighting_filter(address))?;
    socket.set_nonblocking(true)?;
    bind(socket.as_raw_fd(), link)?;
    Ok(socket)
}
