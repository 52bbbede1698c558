//! Starts the proxies to measure.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use cluster_tests::haproxy::Haproxy;
use cluster_tests::nginx::{Nginx, Shape};
use cluster_tests::peer::Peer;
use cluster_tests::procfs;
use cluster_tests::raw::TlsClient;
use cluster_tests::settings::Settings;

use crate::{pair, work};

/// The kind of proxy.
#[derive(Clone, Copy, Debug, Eq, PartialEq, clap::ValueEnum)]
pub(crate) enum Kind {
    /// An Evenkeel peer.
    Evenkeel,
    /// An Evenkeel peer of the version to compare with.
    #[value(skip)]
    Before,
    /// nginx with one worker.
    Nginx,
    /// A later nginx than Debian's, with one worker.
    NewNginx,
    /// HAProxy with one thread.
    Haproxy,
}

/// A running proxy.
pub(crate) struct Contender {
    pub(crate) kind: Kind,
    pub(crate) address: SocketAddr,
    /// The proxy, or both of a pair.
    pids: Vec<u32>,
    /// Stops the proxy when dropped.
    running: Running,
}

enum Running {
    Evenkeel { peer: Peer },
    Nginx { _nginx: Nginx },
    Haproxy { _haproxy: Haproxy },
    Peers { _peers: Box<[Peer; 2]> },
    Nginxes { _nginxes: Box<[Nginx; 2]> },
}

impl Contender {
    /// Starts a proxy and waits until it serves requests. Returns `None` if it has no program or does not support the
    /// workload.
    pub(crate) fn start(
        kind: Kind,
        settings: &Settings,
        binary: Option<&Path>,
        client: Option<&TlsClient>,
    ) -> Option<Self> {
        let settings = settings.clone();
        let (address, pid, running) = match kind {
            Kind::Evenkeel | Kind::Before => {
                let peer = Peer::start_binary(binary?, &settings);
                (peer.listener("bench"), peer.pid(), Running::Evenkeel { peer })
            }
            Kind::NewNginx if settings.listeners.iter().any(|listener| listener.protocol == "tcp") => return None,
            Kind::Nginx | Kind::NewNginx => {
                let nginx = Nginx::start_front_with(binary?, &settings.with_own_ports(), Shape::Worker);
                (nginx.address(), nginx.pid(), Running::Nginx { _nginx: nginx })
            }
            Kind::Haproxy => {
                let haproxy = Haproxy::start_front(&settings.with_own_ports());
                (haproxy.address(), haproxy.pid(), Running::Haproxy { _haproxy: haproxy })
            }
        };
        work::await_service(address, client);
        Some(Self { kind, address, pids: vec![pid], running })
    }

    /// Starts two proxies in a row like [`Self::start`]. nginx needs a certificate for the connections between them.
    pub(crate) fn start_pair(
        kind: Kind,
        settings: &Settings,
        binary: Option<&Path>,
        certificate: &Path,
    ) -> Option<Self> {
        let (address, pids, running) = match kind {
            Kind::Evenkeel => {
                let peers = Box::new(pair::start_peers(binary?, settings));
                (peers[0].listener("bench"), peers.each_ref().map(Peer::pid), Running::Peers { _peers: peers })
            }
            Kind::Nginx | Kind::NewNginx => {
                let nginxes = Box::new(pair::start_nginxes(binary?, settings, certificate));
                (nginxes[0].address(), nginxes.each_ref().map(Nginx::pid), Running::Nginxes { _nginxes: nginxes })
            }
            Kind::Before | Kind::Haproxy => return None,
        };
        work::await_service(address, None);
        Some(Self { kind, address, pids: pids.into(), running })
    }

    /// Returns the peer; `None` for other proxies.
    pub(crate) fn peer(&self) -> Option<&Peer> {
        match &self.running {
            Running::Evenkeel { peer } => Some(peer),
            _ => None,
        }
    }

    /// Returns the CPU time of all processes of the proxy.
    pub(crate) fn cpu_time(&self) -> Duration {
        self.processes().map(procfs::cpu_time).sum()
    }

    /// Returns the resident memory of all processes of the proxy.
    pub(crate) fn resident_bytes(&self) -> u64 {
        self.processes().map(procfs::resident_bytes).sum()
    }

    fn processes(&self) -> impl Iterator<Item = u32> {
        self.pids.iter().flat_map(|pid| procfs::children(*pid).into_iter().chain([*pid]))
    }
}
