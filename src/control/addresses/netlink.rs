//! Lists, sets and removes the addresses of network interfaces (rtnetlink(7)). Each call blocks until the kernel has
//! responded.

use std::io::{self, Read};
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use evenkeel_core::model::Cidr;
use nix::libc;
use socket2::{Domain, Socket, Type};

/// Length of the header of a message.
const HEADER_BYTES: usize = 16;
/// Length of the fields of an address before its attributes.
const ADDRESS_BYTES: usize = 8;
/// Length of the fields of a route before its attributes.
const ROUTE_BYTES: usize = 12;
/// Maximum size of a datagram of the kernel.
const DATAGRAM_BYTES_MAX: usize = 32 * 1024;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

const ERROR: u16 = 2;
const DONE: u16 = 3;
const REQUEST: u16 = 0x001;
const ACKNOWLEDGE: u16 = 0x004;
const DUMP: u16 = 0x300;
const CREATE_OR_REPLACE: u16 = 0x500;

/// An address of an interface of this machine.
#[derive(Clone, Copy, Debug)]
pub(super) struct InterfaceAddress {
    /// The index of the interface.
    pub(super) interface: u32,
    pub(super) address: Cidr,
    /// The time after which the kernel removes the address.
    pub(super) lifetime: Duration,
}

/// Opens a connection to the kernel.
pub(super) fn open() -> io::Result<Socket> {
    let socket = Socket::new(Domain::from(libc::AF_NETLINK), Type::RAW, None)?;
    socket.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    Ok(socket)
}

/// Lists the addresses of all interfaces.
pub(super) fn list_addresses() -> io::Result<Vec<InterfaceAddress>> {
    let messages = request(libc::RTM_GETADDR, DUMP, &[0; ADDRESS_BYTES])?;
    Ok(messages.iter().filter_map(|message| decode_address(message)).collect())
}

/// Adds an address to an interface, or renews it. It has no network and is deprecated, so that the machine never uses
/// it for its own connections. An IPv6 address works at once, without duplicate address detection.
pub(super) fn set_address(interface: u32, address: IpAddr, lifetime: Duration) -> io::Result<()> {
    let preferred = 0;
    let valid = u32::try_from(lifetime.as_secs()).unwrap_or(u32::MAX);
    let lifetimes = [preferred, valid, 0, 0].map(u32::to_ne_bytes).concat();
    let flags = libc::IFA_F_NODAD | libc::IFA_F_NOPREFIXROUTE;
    let body = [
        encode_address(interface, address),
        encode_attribute(libc::IFA_CACHEINFO, &lifetimes),
        encode_attribute(libc::IFA_FLAGS, &flags.to_ne_bytes()),
    ];
    request(libc::RTM_NEWADDR, CREATE_OR_REPLACE | ACKNOWLEDGE, &body.concat()).map(drop)
}

/// Removes an address that [`set_address`] has added.
pub(super) fn remove_address(interface: u32, address: IpAddr) -> io::Result<()> {
    request(libc::RTM_DELADDR, ACKNOWLEDGE, &encode_address(interface, address)).map(drop)
}

/// Returns true if the default route of this machine leads through this address.
pub(super) fn is_default_gateway(address: IpAddr) -> bool {
    // The whole table may be huge, so this asks for the route to an address for documentation. No packet is sent.
    let far_away = match address {
        IpAddr::V4(_) => IpAddr::from([198, 51, 100, 1]),
        IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0xffff, 0, 0, 0, 0, 1)),
    };
    let mut body = family_and_prefix(far_away).to_vec();
    body.resize(ROUTE_BYTES, 0);
    body.extend_from_slice(&encode_attribute(libc::RTA_DST, &octets(far_away)));

    // The request fails on a machine without a default route.
    for route in request(libc::RTM_GETROUTE, ACKNOWLEDGE, &body).unwrap_or_default() {
        let mut rest = route.get(ROUTE_BYTES..).unwrap_or_default();
        while let Some((kind, value)) = take_attribute(&mut rest) {
            if kind == libc::RTA_GATEWAY {
                return value == octets(address);
            }
        }
    }
    false
}

/// Sends a request, and returns the bodies of the responses.
fn request(kind: u16, flags: u16, body: &[u8]) -> io::Result<Vec<Vec<u8>>> {
    let length = u32::try_from(HEADER_BYTES + body.len()).expect("the request is short");
    let sequence_and_port = [0; 8];
    let message = [
        &length.to_ne_bytes()[..],
        &kind.to_ne_bytes(),
        &(REQUEST | flags).to_ne_bytes(),
        &sequence_and_port,
        body,
    ]
    .concat();

    let mut socket = open()?;
    socket.send(&message)?;
    read_responses(&mut socket)
}

/// Reads the bodies of the responses up to the last message, which has the result of the request.
fn read_responses(socket: &mut impl Read) -> io::Result<Vec<Vec<u8>>> {
    let mut bodies = Vec::new();
    let mut datagram = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        let length = socket.read(&mut datagram)?;
        let mut rest = &datagram[..length];
        while let Some((kind, body)) = take_message(&mut rest) {
            if kind != ERROR && kind != DONE {
                bodies.push(body.to_vec());
                continue;
            }
            return match body.first_chunk().map_or(0, |code| i32::from_ne_bytes(*code)) {
                0 => Ok(bodies),
                code => Err(io::Error::from_raw_os_error(code.saturating_neg())),
            };
        }
    }
}

/// Takes the first message, and returns its kind and body.
fn take_message<'a>(bytes: &mut &'a [u8]) -> Option<(u16, &'a [u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    let length = u32::from_ne_bytes(*length) as usize;
    let kind = u16::from_ne_bytes(*rest.first_chunk()?);
    Some((kind, take_padded(bytes, length)?.get(HEADER_BYTES..)?))
}

/// Takes the first attribute, and returns its kind and value.
fn take_attribute<'a>(bytes: &mut &'a [u8]) -> Option<(u16, &'a [u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    let length = u16::from_ne_bytes(*length);
    let kind = u16::from_ne_bytes(*rest.first_chunk()?);
    Some((kind, take_padded(bytes, length.into())?.get(4..)?))
}

/// Takes `length` bytes, and skips the padding after them.
fn take_padded<'a>(bytes: &mut &'a [u8], length: usize) -> Option<&'a [u8]> {
    let taken = bytes.get(..length)?;
    *bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
    Some(taken)
}

/// Returns the first two fields of a message about a single address or the route to it.
fn family_and_prefix(address: IpAddr) -> [u8; 2] {
    if address.is_ipv4() { [2, 32] } else { [10, 128] }
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

fn encode_address(interface: u32, address: IpAddr) -> Vec<u8> {
    let [family, prefix_bits] = family_and_prefix(address);
    let octets = octets(address);
    let attributes = [libc::IFA_LOCAL, libc::IFA_ADDRESS].map(|kind| encode_attribute(kind, &octets));
    [
        &[family, prefix_bits, 0, 0][..],
        &interface.to_ne_bytes(),
        &attributes.concat(),
    ]
    .concat()
}

/// Encodes an attribute whose value needs no padding.
fn encode_attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = u16::try_from(4 + value.len()).expect("the value is short");
    [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), value].concat()
}

/// Decodes an `ifaddrmsg` and the attributes that follow it. Returns `None` if the message has no valid address.
fn decode_address(message: &[u8]) -> Option<InterfaceAddress> {
    let (fields, mut rest) = message.split_first_chunk::<ADDRESS_BYTES>()?;
    let [_family, prefix_bits, _flags, _scope, interface_index @ ..] = *fields;
    let attributes: Vec<_> = std::iter::from_fn(|| take_attribute(&mut rest)).collect();
    let find = |wanted: u16| {
        attributes
            .iter()
            .find(|(kind, _)| *kind == wanted)
            .map(|(_, value)| *value)
    };

    let octets = find(libc::IFA_LOCAL).or_else(|| find(libc::IFA_ADDRESS))?;
    let ip = <[u8; 4]>::try_from(octets)
        .map(IpAddr::from)
        .or_else(|_| <[u8; 16]>::try_from(octets).map(IpAddr::from));

    // The attribute begins with two numbers of 4 bytes: the preferred lifetime, then the valid lifetime.
    let valid_seconds = find(libc::IFA_CACHEINFO).and_then(|lifetimes| lifetimes.get(4..)?.first_chunk().copied());

    Some(InterfaceAddress {
        interface: u32::from_ne_bytes(interface_index),
        address: Cidr::new(ip.ok()?, prefix_bits)?,
        lifetime: Duration::from_secs(valid_seconds.map_or(u32::MAX, u32::from_ne_bytes).into()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_has_the_loopback_address() {
        let all = list_addresses().unwrap();
        let found = all.iter().find(|of| of.address.to_string() == "127.0.0.1/8").unwrap();
        assert_eq!((found.interface, found.lifetime.as_secs()), (1, u32::MAX.into()));
    }
}
