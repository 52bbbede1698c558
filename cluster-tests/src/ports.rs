//! Finds free ports for servers that cannot use port 0.
//!
//! A port looks free until its server has started, and again while that server is down. So each test program takes its
//! ports from blocks that no other program has, and gives out no port twice.

use std::fs::{self, File};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

use rustix::fs::{FlockOperation, flock};
use rustix::process::geteuid;
use socket2::{Domain, Socket, Type};

/// The range is below the ports that the kernel uses for outgoing connections, so that a port stays free while its
/// server is down.
const RANGE: Range<u16> = 10_240..32_000;
/// Number of ports in a block. Each block keeps a file open.
const BLOCK_SIZE: u16 = 128;

/// The ports of this process.
static OWN: Mutex<Ports> = Mutex::new(Ports::NONE);

/// Blocks of ports, which belong to nobody else until this is dropped or the process ends.
struct Ports {
    /// A locked file for each block.
    locks: Vec<File>,
    /// The rest of the latest block.
    unused: Range<u16>,
}

impl Ports {
    const NONE: Self = Self {
        locks: Vec::new(),
        unused: 0..0,
    };

    fn take(&mut self) -> u16 {
        if self.unused.is_empty() {
            self.reserve_block();
        }
        self.unused.next().expect("a new block has ports")
    }

    fn reserve_block(&mut self) {
        // One user could not create files in the folder of another.
        let folder = std::env::temp_dir().join(format!("evenkeel-test-ports-{}", geteuid().as_raw()));
        fs::create_dir_all(&folder).expect("can create a temporary folder");

        // In a fixed order, a program would begin with the ports that the one before it has just used.
        let mut first_ports = Vec::from_iter(RANGE.step_by(BLOCK_SIZE.into()));
        fastrand::shuffle(&mut first_ports);
        for first in first_ports {
            let lock = File::create(folder.join(first.to_string())).expect("can create a temporary file");
            if flock(&lock, FlockOperation::NonBlockingLockExclusive).is_ok() {
                self.locks.push(lock);
                self.unused = first..first + BLOCK_SIZE;
                return;
            }
        }
        panic!("test programs have reserved all ports in {RANGE:?}; run fewer at the same time");
    }
}

/// Returns a loopback address that is free for TCP and UDP. No other call returns it while this process runs.
pub fn free() -> SocketAddr {
    loop {
        let port = OWN.lock().unwrap_or_else(PoisonError::into_inner).take();
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Without the locks, two of 40 random blocks would be the same in 99 of 100 runs.
    #[test]
    fn no_two_programs_get_the_same_port() {
        let mut programs = [Ports::NONE; 20];
        let mut taken = BTreeSet::new();
        for program in &mut programs {
            for _ in 0..=BLOCK_SIZE {
                let port = program.take();
                assert!(RANGE.contains(&port) && taken.insert(port), "{port}");
            }
        }
    }
}
