//! The paths between simulated machines: which of them work, and how long packets need.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hash;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use evenkeel::sys::Rng;
use xxhash_rust::xxh3::Xxh3Default;

pub(super) struct Paths {
    /// The time of the simulation at the start of the current step.
    pub(super) now: Duration,
    /// The paths that are cut, each as sender and receiver.
    pub(super) cuts: BTreeSet<(IpAddr, IpAddr)>,
    pub(super) delays: BTreeMap<(IpAddr, IpAddr), Duration>,
    pub(super) unplugged: BTreeSet<IpAddr>,
    pub(super) without_power: BTreeSet<IpAddr>,
    /// The share of datagrams that are lost.
    pub(super) loss: f64,
    pub(super) rng: Rng,
    pub(super) arrivals: Xxh3Default,
}

impl Paths {
    pub(super) fn new(rng: Rng) -> Self {
        Self {
            now: Duration::ZERO,
            cuts: BTreeSet::new(),
            delays: BTreeMap::new(),
            unplugged: BTreeSet::new(),
            without_power: BTreeSet::new(),
            loss: 0.0,
            rng,
            arrivals: Xxh3Default::new(),
        }
    }

    /// Returns true if a packet gets from one address to another now.
    pub(super) fn is_open(&self, from: SocketAddr, to: SocketAddr) -> bool {
        let is_off = |machine: IpAddr| self.unplugged.contains(&machine) || self.without_power.contains(&machine);
        !is_off(from.ip()) && !is_off(to.ip()) && !self.cuts.contains(&(from.ip(), to.ip()))
    }

    /// Returns the time at which a packet arrives that is sent now.
    pub(super) fn arrival_time(&self, from: SocketAddr, to: SocketAddr) -> Duration {
        self.now + self.delays.get(&(from.ip(), to.ip())).copied().unwrap_or_default()
    }

    /// Adds a packet to the hash of the trace. Its bytes do not count, because TLS has random numbers of its own.
    pub(super) fn record_arrival(&mut self, to: SocketAddr, length: usize) {
        (self.now, to, length).hash(&mut self.arrivals);
    }
}
