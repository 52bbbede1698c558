//! Finds free ports for servers that cannot use port 0.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::{Mutex, PoisonError};

use socket2::{Domain, Socket, Type};

/// The range is below the ports that the kernel uses for outgoing connections, so that a port stays free while its
/// server is down.
const RANGE: std::ops::Range<u16> = 10_240..32_000;

/// The ports that [`free`] has tried. It tries no port twice, so that it neither gives one port to two servers nor
/// occupies a port at the moment when the server that got it starts.
static TRIED: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());

/// Returns a loopback address that is free for TCP and UDP. No other call in this process returns it.
pub fn free() -> SocketAddr {
    let mut rng = fastrand::Rng::with_seed(seed());
    loop {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, rng.u16(RANGE)));
        let is_new = TRIED
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(address.port());
        if !is_new {
            continue;
        }
        match probe_tcp(address).and_then(|()| UdpSocket::bind(address)) {
            Ok(_) => return address,
            Err(error) => assert_eq!(error.kind(), io::ErrorKind::AddrInUse, "cannot bind {address}: {error}"),
        }
    }
}

/// Fails if a server listens at the address. The probe does not listen, because a child process of another test may
/// hold a copy of its socket until `exec`.
fn probe_tcp(address: SocketAddr) -> io::Result<()> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())
}

/// Returns a random seed.
fn seed() -> u64 {
    use std::hash::{BuildHasher, RandomState};
    RandomState::new().hash_one(std::thread::current().id())
}
