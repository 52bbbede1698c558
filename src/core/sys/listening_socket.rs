//! Sockets at which this process receives connections or datagrams.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};

use socket2::{Domain, Socket, Type};

/// Binds a socket to an address, also if no interface of this machine has it yet: an address that moves between two
/// machines belongs to one of them at a time. `[::]` includes IPv4. `configure` sets other options before.
pub fn bind_socket(
    address: SocketAddr,
    kind: Type,
    configure: impl FnOnce(&Socket) -> io::Result<()>,
) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), kind, None)?;
    socket.set_nonblocking(true)?;
    if kind == Type::STREAM {
        // Connections that the last process has closed must not prevent a restart.
        socket.set_reuse_address(true)?;
    }

    // Where the kernel does not support this, binding fails if the address is missing.
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
        let _ = socket.set_freebind_v6(true);
    } else {
        let _ = socket.set_freebind_v4(true);
    }

    configure(&socket)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

/// Returns true if a socket that is bound to `bound` receives connections to `address`: 0.0.0.0 includes all IPv4
/// addresses of the machine, and `[::]` all IPv4 and IPv6 addresses.
pub fn receives_at(bound: IpAddr, address: IpAddr) -> bool {
    let bound = bound.to_canonical();
    let address = address.to_canonical();
    bound == address || bound.is_unspecified() && (bound.is_ipv6() || address.is_ipv4())
}

/// Returns true if no interface of this machine has an address.
pub fn is_missing_address(address: IpAddr) -> bool {
    UdpSocket::bind((address, 0)).is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "system: needs IPv6"]
    fn sockets_can_be_bound_before_the_machine_has_their_address() {
        for (address, kind) in [
            ("192.0.2.7:0", Type::STREAM),
            ("192.0.2.7:0", Type::DGRAM),
            ("[2001:db8::7]:0", Type::STREAM),
            ("[2001:db8::7]:0", Type::DGRAM),
            ("[::]:0", Type::STREAM),
        ] {
            let address: SocketAddr = address.parse().unwrap();
            let socket = bind_socket(address, kind, |_| Ok(())).unwrap();
            assert_eq!(socket.local_addr().unwrap().as_socket().unwrap().ip(), address.ip());
            assert!(
                !address.ip().is_unspecified() || !socket.only_v6().unwrap(),
                "IPv4 is included"
            );
        }
    }
}
