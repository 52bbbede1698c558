//! Listening sockets that two processes share: a process and the one that replaces it, or the one that systemd starts
//! next. They stay open in between, so that no connection is refused.

use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::Path;

use socket2::{SockRef, Type};

/// Sockets that two processes share. In the new process, each part of the peer takes those at its addresses.
#[derive(Debug, Default)]
pub struct SharedSockets {
    sockets: Vec<SharedSocket>,
    /// True if a peer accepts connections from them until the next one does.
    are_served: bool,
}

#[derive(Debug)]
struct SharedSocket {
    /// Use of the socket in the old process, such as `listener web`; empty if it is unknown.
    purpose: String,
    fd: OwnedFd,
}

impl SharedSockets {
    /// Creates an empty list for the sockets of a running peer, which accepts connections from them until another peer
    /// takes its place.
    pub fn for_running_peer() -> Self {
        Self {
            are_served: true,
            ..Self::default()
        }
    }

    /// Adds a socket. `purpose`: its use in the old process, or an empty text.
    pub fn add(&mut self, purpose: impl Into<String>, socket: impl Into<OwnedFd>) {
        self.sockets.push(SharedSocket {
            purpose: purpose.into(),
            fd: socket.into(),
        });
    }

    /// Returns true if there are no sockets.
    pub fn is_empty(&self) -> bool {
        self.sockets.is_empty()
    }

    /// Returns copies of all sockets.
    pub fn try_clone(&self) -> io::Result<Self> {
        let copy = |socket: &SharedSocket| {
            Ok(SharedSocket {
                purpose: socket.purpose.clone(),
                fd: socket.fd.try_clone()?,
            })
        };
        let sockets = self.sockets.iter().map(copy).collect::<io::Result<_>>()?;
        Ok(Self {
            sockets,
            are_served: self.are_served,
        })
    }

    /// Iterates over all sockets, each with its purpose.
    pub fn iter(&self) -> impl Iterator<Item = (&str, BorrowedFd<'_>)> {
        self.sockets
            .iter()
            .map(|socket| (socket.purpose.as_str(), socket.fd.as_fd()))
    }

    /// Takes the TCP sockets at a configured address. There may be several, one for each worker of the old process.
    pub fn take_tcp(&mut self, purpose: &str, address: SocketAddr) -> Vec<TcpListener> {
        self.take(Type::STREAM, purpose, address)
            .map(TcpListener::from)
            .collect()
    }

    /// Takes the UDP sockets at a configured address.
    pub fn take_udp(&mut self, purpose: &str, address: SocketAddr) -> Vec<UdpSocket> {
        self.take(Type::DGRAM, purpose, address).map(UdpSocket::from).collect()
    }

    /// Takes the Unix socket at this path.
    pub fn take_unix(&mut self, path: &Path) -> Option<UnixListener> {
        let is_there = |socket: &SharedSocket| {
            let address = SockRef::from(&socket.fd).local_addr();
            address.is_ok_and(|address| address.as_pathname() == Some(path))
        };
        let found = self.sockets.iter().position(is_there)?;
        Some(UnixListener::from(self.sockets.swap_remove(found).fd))
    }

    /// Removes all sockets at other IP addresses than these, and returns them.
    pub fn take_except(&mut self, addresses: &[SocketAddr]) -> Self {
        let is_other = |socket: &SharedSocket| {
            let bound = SockRef::from(&socket.fd)
                .local_addr()
                .ok()
                .and_then(|address| address.as_socket());
            bound.is_some_and(|bound| !addresses.contains(&bound))
        };
        let (others, left): (Vec<_>, Vec<_>) = std::mem::take(&mut self.sockets).into_iter().partition(is_other);
        self.sockets = left;
        Self {
            sockets: others,
            are_served: self.are_served,
        }
    }

    /// Returns the addresses of the TCP sockets that are left, one for each socket.
    pub fn tcp_addresses(&self) -> Vec<SocketAddr> {
        self.sockets
            .iter()
            .filter_map(|socket| socket.address(Type::STREAM))
            .collect()
    }

    /// Returns the TCP ports of the sockets that are left. This process can bind them at other addresses.
    pub fn tcp_ports(&self) -> Vec<u16> {
        self.tcp_addresses().iter().map(SocketAddr::port).collect()
    }

    /// Returns true if another peer accepts connections from these sockets, until the next one does.
    pub fn are_served(&self) -> bool {
        self.are_served
    }

    /// Returns the TCP ports at which another peer accepts connections.
    pub fn served_tcp_ports(&self) -> Vec<u16> {
        if self.are_served { self.tcp_ports() } else { Vec::new() }
    }

    fn take(&mut self, kind: Type, purpose: &str, wanted: SocketAddr) -> impl Iterator<Item = OwnedFd> + use<> {
        let is_wanted = |socket: &SharedSocket| {
            socket
                .address(kind)
                .is_some_and(|bound| is_at(wanted, bound, socket.purpose == purpose))
        };
        let (taken, left): (Vec<_>, Vec<_>) = std::mem::take(&mut self.sockets).into_iter().partition(is_wanted);
        self.sockets = left;
        taken.into_iter().map(|socket| socket.fd)
    }
}

impl SharedSocket {
    /// Returns the address of the socket if it is an IP socket of this type that can still be used.
    fn address(&self, kind: Type) -> Option<SocketAddr> {
        let socket = SockRef::from(&self.fd);
        if socket.r#type().ok()? != kind {
            return None;
        }

        // The old process shuts a socket down if the worker that accepts from it has failed.
        let is_open = kind != Type::STREAM || socket.is_listener().unwrap_or(false);
        if !is_open {
            return None;
        }
        socket.local_addr().ok()?.as_socket()
    }
}

/// Returns true if a socket that is bound to `bound` is the one for the configured address `wanted`. Port 0 stands for
/// any free port; then the purpose has to be the same.
fn is_at(wanted: SocketAddr, bound: SocketAddr, has_same_purpose: bool) -> bool {
    if wanted.port() == 0 {
        has_same_purpose && wanted.ip() == bound.ip()
    } else {
        wanted == bound
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[test]
    fn sockets_are_found_by_their_address_or_for_port_0_by_their_purpose() {
        for (wanted, bound, has_same_purpose, expected) in [
            ("127.0.0.1:80", "127.0.0.1:80", false, true),
            ("127.0.0.1:80", "127.0.0.1:81", true, false),
            ("0.0.0.0:80", "127.0.0.1:80", true, false),
            ("127.0.0.1:0", "127.0.0.1:80", true, true),
            ("127.0.0.1:0", "127.0.0.1:80", false, false),
            ("127.0.0.1:0", "127.0.0.2:80", true, false),
            ("[::]:80", "[::]:80", false, true),
        ] {
            let found = is_at(address(wanted), address(bound), has_same_purpose);
            assert_eq!(found, expected, "{wanted} {bound} {has_same_purpose}");
        }
    }

    #[test]
    fn each_socket_is_taken_once_with_its_type() {
        let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
        let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("api.sock");
        let unix = UnixListener::bind(&path).unwrap();
        let (tcp_address, udp_address) = (tcp.local_addr().unwrap(), udp.local_addr().unwrap());
        let mut shared = SharedSockets::default();
        shared.add("listener web", tcp.try_clone().unwrap());
        shared.add("listener web", tcp);
        shared.add("dns", udp);
        shared.add("api", unix);
        let other = TcpListener::bind("127.0.0.1:0").unwrap();
        let other_address = other.local_addr().unwrap();
        shared.add("", other);
        let others = shared.take_except(&[udp_address, tcp_address]);
        assert_eq!(
            (others.tcp_ports(), shared.is_empty()),
            (vec![other_address.port()], false)
        );
        assert_eq!(shared.tcp_ports(), [tcp_address.port(); 2]);
        assert!(shared.take_udp("", tcp_address).is_empty() && shared.take_tcp("", udp_address).is_empty());
        let any_port = SocketAddr::new(tcp_address.ip(), 0);
        assert!(shared.take_tcp("listener other", any_port).is_empty());
        assert_eq!(shared.take_tcp("listener web", any_port).len(), 2);
        assert_eq!(shared.take_udp("", udp_address).len(), 1);
        assert!(shared.take_unix(Path::new("/nowhere")).is_none() && shared.take_unix(&path).is_some());
        assert!(shared.is_empty());
    }
}
