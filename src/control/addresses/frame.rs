//! Ethernet frames that ask who has an address, and that announce it: ARP for IPv4 (RFC 826, RFC 5227), and neighbor
//! discovery for IPv6 (RFC 4861). Pure.
//!
//! An announcement of a peer carries its priority where other machines ignore it: in the padding of ARP, and in an
//! experimental option (RFC 4727) of a neighbor advertisement.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use evenkeel_core::sys::PacketWord;

use super::claim::{HardwareAddress, Priority};

const ARP: u16 = 0x0806;
const IPV6: u16 = 0x86dd;
const ICMPV6: u8 = 58;
const NEIGHBOR_SOLICITATION: u8 = 135;
const NEIGHBOR_ADVERTISEMENT: u8 = 136;
/// The flag that lets an advertisement replace what its receiver knows.
const OVERRIDE: u8 = 0x20;
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
/// The beginning of the priority: the type of the option, and its length in units of 8 bytes.
const PRIORITY_OPTION: [u8; 2] = [253, 2];

/// Positions in a frame.
const ARP_SENDER: u32 = 28;
const IPV6_NEXT_HEADER: u32 = 20;
const ICMPV6_TYPE: u32 = 54;
const ICMPV6_TARGET: u32 = 62;

/// A frame in which a machine says that it has the address.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct FrameSighting {
    pub(super) from: HardwareAddress,
    /// Present if a peer has sent the frame, and not only the kernel of a machine.
    pub(super) priority: Option<Priority>,
}

/// Returns the type of the Ethernet frames for an address.
pub(super) fn ether_type(address: IpAddr) -> u16 {
    if address.is_ipv4() { ARP } else { IPV6 }
}

/// Returns the conditions that frames of this type meet if their sender has the address.
pub(super) fn sighting_filter(address: IpAddr) -> Vec<PacketWord> {
    let byte = |offset: u32, value: u8| PacketWord {
        offset,
        mask: 0xff << 24,
        value: u32::from(value) << 24,
    };

    if address.is_ipv4() {
        return PacketWord::for_address(ARP_SENDER, address);
    }
    let advertisement = vec![
        byte(IPV6_NEXT_HEADER, ICMPV6),
        byte(ICMPV6_TYPE, NEIGHBOR_ADVERTISEMENT),
    ];
    [advertisement, PacketWord::for_address(ICMPV6_TARGET, address)].concat()
}

/// Reads a frame; `None`: it does not say that its sender has the address.
pub(super) fn read_sighting(frame: &[u8], address: IpAddr) -> Option<FrameSighting> {
    let is_met = |word: &PacketWord| {
        let bytes = frame.get(word.offset as usize..).and_then(<[u8]>::first_chunk);
        bytes.is_some_and(|bytes| u32::from_be_bytes(*bytes) & word.mask == word.value)
    };

    if !sighting_filter(address).iter().all(is_met) {
        return None;
    }

    let priority_at = if address.is_ipv4() { 42 } else { 86 };
    let priority = frame.get(priority_at..).and_then(decode_priority);
    Some(FrameSighting {
        from: HardwareAddress(*frame[6..].first_chunk()?),
        priority,
    })
}

/// Builds the question whether a machine has the address. It changes nothing at its receivers.
pub(super) fn probe(from: HardwareAddress, address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => arp_request(from, Ipv4Addr::UNSPECIFIED, address, [0; 16]),
        IpAddr::V6(address) => {
            let solicited_nodes = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0);
            let group = Ipv6Addr::from_bits(solicited_nodes.to_bits() | address.to_bits() & 0xff_ffff);
            let message = [&[NEIGHBOR_SOLICITATION, 0, 0, 0, 0, 0, 0, 0][..], &address.octets()].concat();
            icmpv6(from, Ipv6Addr::UNSPECIFIED, group, message)
        }
    }
}

/// Builds the announcement with which routers and clients learn that this interface has the address.
pub(super) fn announcement(from: HardwareAddress, address: IpAddr, priority: Priority) -> Vec<u8> {
    let priority = encode_priority(priority);
    match address {
        IpAddr::V4(address) => arp_request(from, address, address, priority),
        IpAddr::V6(address) => {
            let head = [NEIGHBOR_ADVERTISEMENT, 0, 0, 0, OVERRIDE, 0, 0, 0];
            let hardware_option = [2, 1];
            let message = [&head[..], &address.octets(), &hardware_option, &from.0, &priority].concat();
            icmpv6(from, address, ALL_NODES, message)
        }
    }
}

fn arp_request(from: HardwareAddress, sender: Ipv4Addr, target: Ipv4Addr, padding: [u8; 16]) -> Vec<u8> {
    let request_for_ipv4 = [0, 1, 8, 0, 6, 4, 0, 1];
    let ethernet = [&[0xff; 6][..], &from.0, &ARP.to_be_bytes()].concat();
    [
        &ethernet[..],
        &request_for_ipv4,
        &from.0,
        &sender.octets(),
        &[0; 6],
        &target.octets(),
        &padding,
        &[0; 2],
    ]
    .concat()
}

fn icmpv6(from: HardwareAddress, source: Ipv6Addr, group: Ipv6Addr, mut message: Vec<u8>) -> Vec<u8> {
    let length = u16::try_from(message.len())
        .expect("the message is short")
        .to_be_bytes();
    let source = source.octets();
    let group = group.octets();

    let pseudo_header = [&source[..], &group, &length, &[0, ICMPV6]].concat();
    let sum = checksum(&[&pseudo_header[..], &message].concat());
    message[2..4].copy_from_slice(&sum.to_be_bytes());

    let multicast_prefix = [0x33, 0x33];
    let ethernet_header = [&multicast_prefix[..], &group[12..], &from.0, &IPV6.to_be_bytes()].concat();

    let version_and_flow = [0x60, 0, 0, 0];
    // Receivers require this value, which shows that no router has forwarded the message.
    let hop_limit = 255;
    let ip_header = [&version_and_flow[..], &length, &[ICMPV6, hop_limit], &source, &group].concat();

    [ethernet_header, ip_header, message].concat()
}

/// Returns the checksum of an even number of bytes (RFC 1071).
fn checksum(bytes: &[u8]) -> u16 {
    let add = |sum: u16, word: &[u8; 2]| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(*word));
        sum + u16::from(carry)
    };
    !bytes.as_chunks().0.iter().fold(0, add)
}

fn encode_priority(priority: Priority) -> [u8; 16] {
    let bytes = [
        &PRIORITY_OPTION[..],
        &priority.fitness.to_be_bytes(),
        &priority.term.to_be_bytes(),
        &priority.tie_break.to_be_bytes(),
    ]
    .concat();
    bytes.try_into().expect("the fields have 16 bytes")
}

fn decode_priority(bytes: &[u8]) -> Option<Priority> {
    let (fitness, rest) = bytes.strip_prefix(&PRIORITY_OPTION)?.split_first_chunk()?;
    let (term, rest) = rest.split_first_chunk()?;
    Some(Priority {
        fitness: u16::from_be_bytes(*fitness),
        term: u32::from_be_bytes(*term),
        tie_break: u64::from_be_bytes(*rest.first_chunk()?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_announcements_of_the_address_are_sightings() {
        let (from, priority) = (
            HardwareAddress([2, 0, 0, 0, 0, 1]),
            Priority {
                fitness: 2,
                term: 7,
                tie_break: 9,
            },
        );
        for (address, other, length) in [("192.0.2.10", "192.0.2.11", 60), ("2001:db8::10", "2001:db9::10", 102)] {
            let (address, other) = (address.parse().unwrap(), other.parse().unwrap());
            let frame = announcement(from, address, priority);
            assert_eq!(frame.len(), length);
            assert_eq!(
                read_sighting(&frame, address),
                Some(FrameSighting {
                    from,
                    priority: Some(priority)
                })
            );
            assert_eq!(read_sighting(&frame, other), None);
            assert_eq!(read_sighting(&probe(from, address), address), None);
            // A kernel sends no priority.
            for cut in 0..length - 2 {
                assert_eq!(
                    read_sighting(&frame[..cut], address).and_then(|sighting| sighting.priority),
                    None
                );
            }
        }
    }

    /// Peers of different versions read each other's announcements.
    #[test]
    fn the_encoding_of_a_priority_is_the_same_in_all_versions() {
        let bytes = encode_priority(Priority {
            fitness: 2,
            term: 7,
            tie_break: 9,
        });
        assert_eq!(bytes, [253, 2, 0, 2, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, 9]);
    }
}
