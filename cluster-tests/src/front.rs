//! Starts the proxy under test. It is a peer, unless `CLUSTER_TESTS_FRONT` selects `nginx` or `haproxy`. This shows
//! that a test can fail, and how other proxies handle the same input. Other proxies need `--include-ignored`.

use std::net::SocketAddr;

use crate::haproxy::Haproxy;
use crate::nginx::Nginx;
use crate::peer::Peer;
use crate::process::Process;
use crate::settings::Settings;

/// The kind of proxy under test.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Kind {
    /// An Evenkeel peer.
    Evenkeel,
    /// nginx.
    Nginx,
    /// HAProxy.
    Haproxy,
}

/// A running proxy.
#[derive(Debug)]
pub enum Front {
    /// An Evenkeel peer.
    Evenkeel(Peer),
    /// nginx.
    Nginx(Nginx, Vec<(String, SocketAddr)>),
    /// HAProxy.
    Haproxy(Haproxy, Vec<(String, SocketAddr)>),
}

impl Kind {
    /// Returns the proxy that the environment selects.
    pub fn chosen() -> Self {
        let name = crate::environment::variable("CLUSTER_TESTS_FRONT").unwrap_or_default();
        match name.to_str() {
            Some("" | "evenkeel") => Self::Evenkeel,
            Some("nginx") => Self::Nginx,
            Some("haproxy") => Self::Haproxy,
            _ => panic!(
                "CLUSTER_TESTS_FRONT is {}; use evenkeel, nginx or haproxy",
                name.display()
            ),
        }
    }
}

impl Front {
    /// Starts the selected proxy.
    #[track_caller]
    pub fn start(settings: &Settings) -> Self {
        if Kind::chosen() == Kind::Evenkeel {
            return Self::Evenkeel(Peer::start(settings));
        }
        let settings = settings.clone().with_fixed_ports();
        let listeners = settings
            .listeners
            .iter()
            .map(|listener| (listener.name.clone(), listener.listen))
            .collect();
        match Kind::chosen() {
            Kind::Haproxy => Self::Haproxy(Haproxy::start_front(&settings), listeners),
            _ => Self::Nginx(Nginx::start_front(&settings), listeners),
        }
    }

    /// Returns the kind of proxy.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Evenkeel(_) => Kind::Evenkeel,
            Self::Nginx(..) => Kind::Nginx,
            Self::Haproxy(..) => Kind::Haproxy,
        }
    }

    /// Returns whether the proxy is a peer, which has to pass all assertions.
    pub fn is_peer(&self) -> bool {
        self.kind() == Kind::Evenkeel
    }

    /// Returns the address of a listener.
    #[track_caller]
    pub fn listener(&self, name: &str) -> SocketAddr {
        let listeners = match self {
            Self::Evenkeel(peer) => peer.listeners(),
            Self::Nginx(_, listeners) | Self::Haproxy(_, listeners) => listeners,
        };
        let found = listeners.iter().find(|(listener, _)| listener == name);
        found.unwrap_or_else(|| panic!("no listener {name} in {listeners:?}")).1
    }

    /// Returns the process.
    pub fn process(&mut self) -> &mut Process {
        match self {
            Self::Evenkeel(peer) => peer.process(),
            Self::Nginx(nginx, _) => nginx.process(),
            Self::Haproxy(haproxy, _) => haproxy.process(),
        }
    }

    /// Returns the process ID.
    pub fn pid(&mut self) -> u32 {
        self.process().pid()
    }
}
