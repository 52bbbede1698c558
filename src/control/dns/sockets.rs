//! The sockets on which a peer receives DNS queries. They stay bound while the server restarts.

use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};

use evenkeel_core::sys::{self, SharedSockets};
use socket2::{Socket, Type};

/// Maximum number of TCP connections that wait in the kernel to be accepted.
const BACKLOG: i32 = 256;
/// Number of ports to try if the settings leave the port to the system, and only one of UDP and TCP has it free.
const PORTS_TRIED: usize = 16;
/// Purpose by which [`SharedSockets`] know the sockets of the DNS server.
const PURPOSE: &str = "dns";

/// An address on which the DNS server cannot listen.
#[derive(Debug, thiserror::Error)]
#[error("the DNS server cannot listen on {address}: {error}{}", bind_hint(.error))]
pub struct DnsBindError {
    /// Address in the settings that cannot be bound.
    pub address: SocketAddr,
    /// The error of the operating system.
    pub error: io::Error,
}

fn bind_hint(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrInUse => {
            "; another DNS server uses the port, often systemd-resolved on 127.0.0.53: write the public address of \
             this machine in `dns.listen`"
        }
        io::ErrorKind::PermissionDenied => "; ports below 1024 need CAP_NET_BIND_SERVICE",
        io::ErrorKind::AddrNotAvailable => "; no interface of this machine has that address",
        _ => "",
    }
}

/// The bound sockets of a DNS server.
#[derive(Debug)]
pub struct DnsSockets(pub(super) Vec<BoundAddress>);

/// An address with its sockets for UDP and TCP.
#[derive(Debug)]
pub(super) struct BoundAddress {
    pub(super) address: SocketAddr,
    pub(super) udp: UdpSocket,
    pub(super) tcp: TcpListener,
}

impl DnsSockets {
    /// Binds all addresses, each for UDP and TCP.
    pub fn bind(addresses: &[SocketAddr]) -> Result<Self, DnsBindError> {
        Self::bind_inherited(addresses, &mut SharedSockets::default())
    }

    /// Binds all addresses. Uses inherited sockets where there are any.
    pub fn bind_inherited(addresses: &[SocketAddr], inherited: &mut SharedSockets) -> Result<Self, DnsBindError> {
        let bound = addresses.iter().map(|&address| {
            // `[::]` accepts IPv4 too, unless another socket does.
            let is_other = |other: &SocketAddr| other.is_ipv4() && other.port() == address.port();
            let only_v6 = address.is_ipv6() && addresses.iter().any(is_other);
            let bound = take_inherited(address, only_v6, inherited)
                .and_then(|found| found.map_or_else(|| bind_address(address, only_v6), Ok));
            bound.map_err(|error| DnsBindError { address, error })
        });
        bound.collect::<Result<_, _>>().map(Self)
    }

    /// Returns the bound addresses, never with port 0.
    pub fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.0.iter().map(|bound| bound.address)
    }

    /// Adds copies of all sockets, for the process that replaces this one.
    pub fn copy_to(&self, copies: &mut SharedSockets) -> io::Result<()> {
        for BoundAddress { udp, tcp, .. } in &self.0 {
            copies.add(PURPOSE, udp.try_clone()?);
            copies.add(PURPOSE, tcp.try_clone()?);
        }
        Ok(())
    }
}

/// Takes the TCP and UDP sockets that the previous process had at an address. If only one was inherited, binds the
/// missing socket at the same address. Returns `None` if neither was inherited.
fn take_inherited(
    configured: SocketAddr,
    only_v6: bool,
    inherited: &mut SharedSockets,
) -> io::Result<Option<BoundAddress>> {
    // Both sockets need the same port, so the actual address of an inherited socket overrides the configured address.
    let tcp = inherited.take_tcp(PURPOSE, configured).pop();
    let tcp_address = tcp.as_ref().map_or(Ok(configured), TcpListener::local_addr)?;
    let udp = inherited.take_udp(PURPOSE, tcp_address).pop();
    let address = udp.as_ref().map_or(Ok(tcp_address), UdpSocket::local_addr)?;

    let (tcp, udp) = match (tcp, udp) {
        (None, None) => return Ok(None),
        (Some(tcp), Some(udp)) => (tcp, udp),
        (Some(tcp), None) => (tcp, open_socket(address, Type::DGRAM, only_v6)?.into()),
        (None, Some(udp)) => {
            let tcp = open_socket(address, Type::STREAM, only_v6)?;
            tcp.listen(BACKLOG)?;
            (tcp.into(), udp)
        }
    };
    Ok(Some(BoundAddress { address, udp, tcp }))
}

fn bind_address(address: SocketAddr, only_v6: bool) -> io::Result<BoundAddress> {
    let mut tried = 0;
    loop {
        let tcp = open_socket(address, Type::STREAM, only_v6)?;
        let bound_address = tcp.local_addr()?.as_socket().unwrap_or(address);
        match open_socket(bound_address, Type::DGRAM, only_v6) {
            Ok(udp) => {
                tcp.listen(BACKLOG)?;
                return Ok(BoundAddress {
                    address: bound_address,
                    udp: udp.into(),
                    tcp: tcp.into(),
                });
            }
            Err(error) if address.port() != 0 || tried == PORTS_TRIED => return Err(error),
            Err(_) => tried += 1,
        }
    }
}

fn open_socket(address: SocketAddr, kind: Type, only_v6: bool) -> io::Result<Socket> {
    sys::bind_socket(
        address,
        kind,
        |socket| if only_v6 { socket.set_only_v6(true) } else { Ok(()) },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn udp_and_tcp_share_a_free_port() {
        let bound = DnsSockets::bind(&["127.0.0.1:0".parse().unwrap()]).unwrap();
        let address = bound.addresses().next().unwrap();
        assert_ne!(address.port(), 0);
        assert_eq!(
            (
                bound.0[0].udp.local_addr().unwrap(),
                bound.0[0].tcp.local_addr().unwrap()
            ),
            (address, address)
        );
        let error = DnsSockets::bind(&[address]).unwrap_err();
        assert!(error.to_string().contains("dns.listen"), "{error}");
    }

    #[test]
    #[ignore = "system: needs IPv6"]
    fn all_ipv4_and_all_ipv6_addresses_can_be_listed_together() {
        let port = DnsSockets::bind(&["0.0.0.0:0".parse().unwrap()])
            .unwrap()
            .addresses()
            .next()
            .unwrap()
            .port();
        let all = [format!("0.0.0.0:{port}"), format!("[::]:{port}")].map(|address| address.parse().unwrap());
        assert_eq!(DnsSockets::bind(&all).unwrap().addresses().count(), 2);
    }

    #[test]
    fn shared_sockets_keep_their_port() {
        let any_port = ["127.0.0.1:0".parse().unwrap()];
        let old = DnsSockets::bind(&any_port).unwrap();
        let mut inherited = SharedSockets::default();
        old.copy_to(&mut inherited).unwrap();
        let new = DnsSockets::bind_inherited(&any_port, &mut inherited).unwrap();
        assert!(new.addresses().eq(old.addresses()));
        assert_eq!(new.0[0].udp.local_addr().unwrap(), old.0[0].udp.local_addr().unwrap());
    }
}
