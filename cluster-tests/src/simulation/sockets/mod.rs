//! The sockets of all simulated machines: TCP for clients and nodes, and UDP for trunks.
//!
//! Packets move only in [`Sockets::advance`], between two steps. So one needs at least a step, and the order in which
//! the machines run changes nothing. Tasks of any runtime can use a socket, because it has no timer.

mod connection;
mod paths;
mod tcp;
mod udp;

use std::fmt;
use std::hash::Hasher;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use evenkeel::sys::Rng;

use self::paths::Paths;
use self::tcp::TcpSockets;
use self::udp::UdpSockets;

/// The first port that a machine chooses by itself.
const FIRST_FREE_PORT: u16 = 32_768;

/// The sockets of all machines, and the paths between them. Clones share them.
#[derive(Clone)]
pub(super) struct Sockets(Arc<Mutex<SocketTables>>);

struct SocketTables {
    paths: Paths,
    tcp: TcpSockets,
    udp: UdpSockets,
    next_port: u16,
}

impl Sockets {
    pub(super) fn new(rng: Rng) -> Self {
        Self(Arc::new(Mutex::new(SocketTables {
            paths: Paths::new(rng),
            tcp: TcpSockets::default(),
            udp: UdpSockets::default(),
            next_port: FIRST_FREE_PORT,
        })))
    }

    /// Returns the means to open sockets on a machine.
    pub(super) fn on(&self, machine: IpAddr) -> MachineSockets {
        MachineSockets {
            sockets: self.clone(),
            machine,
        }
    }

    /// Delivers the packets that have arrived by this time of the simulation.
    pub(super) fn advance(&self, now: Duration) {
        let SocketTables { paths, tcp, udp, .. } = &mut *self.lock();
        paths.now = now;
        tcp.deliver(paths);
        udp.deliver(paths);
    }

    /// Closes all sockets of a machine, as its kernel does when a process dies. The process has no last word.
    pub(super) fn close_all(&self, machine: IpAddr) {
        let SocketTables { paths, tcp, udp, .. } = &mut *self.lock();
        tcp.close_all(machine, paths);
        udp.close_all(machine);
    }

    /// Switches a machine off. The other ends of its connections learn of that only from a reset, if they send
    /// something after [`Self::restore_power`].
    pub(super) fn cut_power(&self, machine: IpAddr) {
        let mut tables = self.lock();
        tables.paths.without_power.insert(machine);
        tables.tcp.forget_all(machine);
        tables.udp.close_all(machine);
    }

    pub(super) fn restore_power(&self, machine: IpAddr) {
        self.lock().paths.without_power.remove(&machine);
    }

    /// Cuts a machine from all others, or connects it again.
    pub(super) fn set_unplugged(&self, machine: IpAddr, is_unplugged: bool) {
        let unplugged = &mut self.lock().paths.unplugged;
        if is_unplugged {
            unplugged.insert(machine);
        } else {
            unplugged.remove(&machine);
        }
    }

    /// Cuts or restores the path from one machine to another, in this direction only.
    pub(super) fn set_cut(&self, from: IpAddr, to: IpAddr, is_cut: bool) {
        let cuts = &mut self.lock().paths.cuts;
        if is_cut {
            cuts.insert((from, to));
        } else {
            cuts.remove(&(from, to));
        }
    }

    pub(super) fn is_cut(&self, from: IpAddr, to: IpAddr) -> bool {
        self.lock().paths.cuts.contains(&(from, to))
    }

    /// Sets the time that a packet needs from one machine to another.
    pub(super) fn set_delay(&self, from: IpAddr, to: IpAddr, delay: Duration) {
        self.lock().paths.delays.insert((from, to), delay);
    }

    /// Sets the share of datagrams that are lost.
    pub(super) fn set_loss(&self, loss: f64) {
        self.lock().paths.loss = loss;
    }

    /// Returns the number of TCP connections that a machine has begun to open.
    pub(super) fn connections_from(&self, machine: IpAddr) -> u64 {
        self.lock().tcp.begun.get(&machine).copied().unwrap_or(0)
    }

    /// Returns a hash of the time, the receiver and the length of all packets that have arrived.
    pub(super) fn trace_hash(&self) -> u64 {
        self.lock().paths.arrivals.finish()
    }

    fn lock(&self) -> MutexGuard<'_, SocketTables> {
        super::lock(&self.0)
    }
}

/// Leaves out the sockets, which are many.
impl fmt::Debug for Sockets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sockets")
    }
}

/// Opens the sockets of one machine.
#[derive(Clone, Debug)]
pub(super) struct MachineSockets {
    sockets: Sockets,
    machine: IpAddr,
}

impl MachineSockets {
    /// Returns the address of a new socket at this port. With 0, the machine chooses one.
    fn address_at(&self, port: u16) -> SocketAddr {
        if port != 0 {
            return SocketAddr::new(self.machine, port);
        }

        let next_port = &mut self.sockets.lock().next_port;
        *next_port = next_port.checked_add(1).unwrap_or(FIRST_FREE_PORT);
        SocketAddr::new(self.machine, *next_port)
    }
}

#[cfg(test)]
mod tests;
