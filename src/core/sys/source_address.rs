//! The source address of this machine for connections to other machines.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// Returns the source address that this machine uses for remote addresses of the same family. Returns `None` if it has
/// no route.
pub fn outgoing_address(family: IpAddr) -> Option<IpAddr> {
    // These documentation addresses stand for any remote address (RFC 5737, RFC 3849). Nothing is sent: connecting a
    // datagram socket only selects its local address.
    let far: IpAddr = match family {
        IpAddr::V4(_) => Ipv4Addr::new(192, 0, 2, 1).into(),
        IpAddr::V6(_) => Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into(),
    };
    source_address(far)
}

/// Returns the source address that this machine uses for another one; `None` if it has no route to it.
pub fn source_address(far: IpAddr) -> Option<IpAddr> {
    let any: IpAddr = if far.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind(SocketAddr::new(any, 0)).ok()?;
    socket.connect(SocketAddr::new(far, 9)).ok()?;
    socket
        .local_addr()
        .ok()
        .map(|own| own.ip())
        .filter(|own| !own.is_unspecified() && !own.is_loopback())
}

/// Returns the size of the largest packet that this machine sends to an IPv4 address, as its routes and the routers on
/// the way have told it. Nothing is sent.
pub fn path_mtu(far: IpAddr) -> Option<u32> {
    if super::simulation::is_simulated() {
        return None;
    }
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect((far, 9)).ok()?;
    rustix::net::sockopt::ip_mtu(&socket).ok()
}
