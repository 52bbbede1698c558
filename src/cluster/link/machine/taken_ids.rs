//! Processes that claim the id of a running peer, such as on the clone of a machine. Such a process is a *rival*.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use evenkeel_core::model::PeerId;
use evenkeel_core::model::bounds::PEERS_MAX;

use crate::link::TakenId;
use crate::wire::Hello;

/// Time for which a peer without a link keeps its id from a rival. It covers a restart of the peer.
const RESERVED_FOR: Duration = Duration::from_secs(10);
/// Time after the last refusal for which a conflict is reported. A refused peer dials again every second.
const REPORTED_FOR: Duration = Duration::from_secs(10);

/// The recent conflicts about ids.
#[derive(Debug, Default)]
pub(super) struct TakenIds {
    /// The last rival of each peer that this peer has refused.
    rivals: BTreeMap<PeerId, Rival>,
    /// The addresses of the peers that refuse this one as a rival, each with the last time.
    refused_by: BTreeMap<SocketAddr, Instant>,
}

#[derive(Debug)]
struct Rival {
    incarnation: u64,
    address: SocketAddr,
    refused_at: Instant,
}

impl TakenIds {
    pub(super) fn record_rival(&mut self, hello: &Hello, address: SocketAddr, now: Instant) {
        self.rivals.retain(|_, rival| now < rival.refused_at + REPORTED_FOR);
        if self.rivals.len() < PEERS_MAX {
            let rival = Rival {
                incarnation: hello.incarnation,
                address,
                refused_at: now,
            };
            self.rivals.insert(hello.id.clone(), rival);
        }
    }

    /// Ends the conflicts that a new link settles: its peer was a rival, or has refused this peer as one.
    pub(super) fn record_link(&mut self, hello: &Hello, address: SocketAddr) {
        self.refused_by.remove(&address);
        self.refused_by.remove(&hello.advertised.get());
        if self.is_rival(hello) {
            self.rivals.remove(&hello.id);
        }
    }

    pub(super) fn record_own_refusal(&mut self, by: SocketAddr, now: Instant) {
        self.refused_by.retain(|_, at| now < *at + REPORTED_FOR);
        if self.refused_by.len() < PEERS_MAX {
            self.refused_by.insert(by, now);
        }
    }

    /// Returns true if a hello is that of a rival, and the peer with its id may only be restarting.
    pub(super) fn must_wait(&self, hello: &Hello, unlinked_since: Instant, now: Instant) -> bool {
        self.is_rival(hello) && now < unlinked_since + RESERVED_FOR
    }

    fn is_rival(&self, hello: &Hello) -> bool {
        let rival = self.rivals.get(&hello.id);
        rival.is_some_and(|rival| rival.incarnation == hello.incarnation)
    }

    /// Returns the conflicts that last.
    pub(super) fn recent(&self, own: &PeerId, now: Instant) -> Vec<TakenId> {
        let is_recent = |at: Instant| now < at + REPORTED_FOR;
        let mut taken = Vec::new();
        if self.refused_by.values().copied().any(is_recent) {
            taken.push(TakenId {
                id: own.clone(),
                rival: None,
            });
        }
        for (id, rival) in self.rivals.iter().filter(|(_, rival)| is_recent(rival.refused_at)) {
            taken.push(TakenId {
                id: id.clone(),
                rival: Some(rival.address.ip()),
            });
        }
        taken
    }
}
