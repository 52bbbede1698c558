//! Finds free ports for servers that cannot use port 0.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::sync::{Mutex, PoisonError};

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
        match TcpListener::bind(address)
            .map(drop)
            .and_then(|()| UdpSocket::bind(address))
        {
            Ok(_) => return address,
            Err(error) => assert_eq!(error.kind(), io::ErrorKind::AddrInUse, "cannot bind {address}: {error}"),
        }
    }
}

/// Returns a random seed.
fn seed() -> u64 {
    use std::hash::{BuildHasher, RandomState};
    RandomState::new().hash_one(std::thread::current().id())
}
