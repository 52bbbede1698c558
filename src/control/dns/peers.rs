//! The peers that DNS answers can name, with their addresses and states.
//!
//! In a cluster across several regions, it takes up to eight seconds until a peer that lost its power counts as dead,
//! because a short outage must not change the cluster. DNS answers avoid such a peer much sooner, since another one
//! costs clients only a little time.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use evenkeel_cluster::gossip::PeerRow;
use evenkeel_cluster::link::{LinkState, PeerLink};
use evenkeel_core::model::{PeerId, PeerState, RegionName};
use evenkeel_core::view::NodeRank;

/// Time without any data on the link to a peer after which answers avoid the peer. With a round-trip time of 250 ms and
/// 100 ms of jitter, it must be
///
/// - longer than any silence of a living peer. An idle link sends a keep-alive after 500 ms, and the response arrives
///   350 ms later, or 50 ms after that if both peers delay their acknowledgments. If one of these packets is lost, the
///   next keep-alive follows 500 ms later: 1.4 s in total. A peer that hangs for 0.5 s is silent for as long.
/// - short enough for answers without a lost region after 1.9 s. Its last packet arrives after up to 175 ms, and the
///   server notices a packet and a silence up to 100 ms late each: 1.825 s in total.
const SILENT_AFTER: Duration = Duration::from_millis(1_450);
/// Time after which a silent link no longer matters: the cluster has noticed that the peer is dead, or knows from other
/// peers that it is alive.
const DECIDED_AFTER: Duration = Duration::from_secs(15);

/// A peer that DNS answers can name.
#[derive(Clone, Debug, PartialEq)]
pub struct DnsCandidate {
    /// ID of the peer that answers can name.
    pub id: PeerId,
    /// Region in which the peer runs.
    pub region: RegionName,
    /// Addresses at which clients reach the peer; empty: answers do not name it.
    pub addresses: Vec<IpAddr>,
    /// State of the peer, which decides whether answers name it.
    pub status: PeerAvailability,
    /// Round-trip time between the peer and this one.
    pub round_trip: Option<Duration>,
}

/// State of a peer for DNS answers.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum PeerAvailability {
    /// The peer accepts clients.
    Alive,
    /// The peer has just started and checks its nodes.
    Starting,
    /// Nothing was received from the peer for a moment.
    Silent,
    /// The peer shuts down.
    Leaving,
    /// The peer is dead.
    Dead,
}

impl PeerAvailability {
    /// Returns the priority of the peer in answers.
    pub fn rank(self) -> NodeRank {
        match self {
            Self::Alive => NodeRank::Usable,
            Self::Starting | Self::Silent => NodeRank::OutOfReach,
            Self::Leaving | Self::Dead => NodeRank::LastResort,
        }
    }

    /// Returns the reason why answers avoid the peer; `None` if they do not.
    pub fn reason_to_avoid(self) -> Option<&'static str> {
        match self {
            Self::Alive => None,
            Self::Starting => Some("starting"),
            Self::Silent => Some("silent"),
            Self::Leaving => Some("leaving"),
            Self::Dead => Some("dead"),
        }
    }
}

/// Detects peers from which nothing is received any more.
#[derive(Debug, Default)]
pub(super) struct SilenceDetector(BTreeMap<PeerId, LastDatagram>);

#[derive(Debug)]
struct LastDatagram {
    count: u64,
    at: Instant,
}

impl SilenceDetector {
    /// Records how many datagrams were received from each peer. Call this several times a second.
    pub(super) fn record_received_datagrams(&mut self, links: &[PeerLink], now: Instant) {
        self.0.retain(|id, _| links.iter().any(|link| link.id == *id));
        for link in links.iter().filter(|link| link.state == LinkState::Up) {
            let count = link.datagrams_received;
            let last = self.0.entry(link.id.clone()).or_insert(LastDatagram { count, at: now });
            if last.count != count {
                *last = LastDatagram { count, at: now };
            }
        }
    }

    fn is_silent(&self, peer: &PeerId, now: Instant) -> bool {
        self.0
            .get(peer)
            .is_some_and(|last| (SILENT_AFTER..DECIDED_AFTER).contains(&now.saturating_duration_since(last.at)))
    }
}

/// Returns this peer and all others whose region is known.
pub(super) fn collect_dns_candidates(
    own: DnsCandidate,
    rows: &[PeerRow],
    links: &[PeerLink],
    silence: &SilenceDetector,
    now: Instant,
) -> Vec<DnsCandidate> {
    let others = rows.iter().filter(|row| row.id != own.id).filter_map(|row| {
        let status = match row.state {
            _ if row.leaving => PeerAvailability::Leaving,
            _ if silence.is_silent(&row.id, now) => PeerAvailability::Silent,
            PeerState::Dead => PeerAvailability::Dead,
            _ => PeerAvailability::Alive,
        };
        Some(DnsCandidate {
            id: row.id.clone(),
            region: row.region.clone()?,
            addresses: row.public_addresses.clone(),
            status,
            round_trip: links.iter().find(|link| link.id == row.id).and_then(|link| link.rtt),
        })
    });

    let mut all: Vec<DnsCandidate> = others.collect();
    all.push(own);
    all
}

/// Returns the regions whose peers have all become silent at the same time. Their nodes are probably gone too, although
/// health checks have not noticed it yet.
pub(super) fn silent_regions(peers: &[DnsCandidate]) -> BTreeSet<RegionName> {
    regions_without_living_peers(peers, &[PeerAvailability::Silent])
}

/// Returns the regions whose peers are dead or have become silent. A region whose peers all shut down is not one of
/// them: its nodes continue to work.
pub(super) fn dead_or_silent_regions(peers: &[DnsCandidate]) -> BTreeSet<RegionName> {
    regions_without_living_peers(peers, &[PeerAvailability::Silent, PeerAvailability::Dead])
}

/// Returns the regions without a living peer in which another peer has one of these states.
fn regions_without_living_peers(peers: &[DnsCandidate], states: &[PeerAvailability]) -> BTreeSet<RegionName> {
    let in_state = |states: &[PeerAvailability]| -> BTreeSet<RegionName> {
        peers
            .iter()
            .filter(|peer| states.contains(&peer.status))
            .map(|peer| peer.region.clone())
            .collect()
    };
    &in_state(states) - &in_state(&[PeerAvailability::Alive, PeerAvailability::Starting])
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::super::samples::{peer, region, row};
    use super::*;

    fn link(id: &str, datagrams_received: u64, now: Instant) -> PeerLink {
        PeerLink {
            id: id.parse().unwrap(),
            region: region("eu"),
            address: "192.0.2.1:7940".parse().unwrap(),
            remote: None,
            incarnation: 1,
            software: String::new(),
            state: LinkState::Up,
            since: now,
            dropped: 0,
            rtt: Some(Duration::from_millis(30)),
            min_rtt: None,
            bytes_sent: 0,
            bytes_received: 0,
            datagrams_received,
            heard_at: None,
            dial_refusal: None,
        }
    }

    #[test]
    fn a_silent_peer_is_avoided_until_the_cluster_has_decided() {
        let start = sys::now();
        let at = |ms: u64| start + Duration::from_millis(ms);
        let mut silence = SilenceDetector::default();
        let rows = [row("a", PeerState::Alive, false)];
        let status = |silence: &SilenceDetector, ms: u64| {
            collect_dns_candidates(peer("own", "ap", "192.0.2.9"), &rows, &[], silence, at(ms))[0].status
        };
        assert_eq!(
            status(&silence, 0),
            PeerAvailability::Alive,
            "nothing is known about its link"
        );
        for ms in [0, 1_000] {
            silence.record_received_datagrams(&[link("a", ms, start)], at(ms));
        }
        let mut lost = link("a", 0, start);
        lost.state = LinkState::Lost;
        silence.record_received_datagrams(&[lost], at(1_500));
        assert_eq!(status(&silence, 2_400), PeerAvailability::Alive);
        assert_eq!(status(&silence, 2_500), PeerAvailability::Silent);
        assert_eq!(
            status(&silence, 16_100),
            PeerAvailability::Alive,
            "other peers still hear from it"
        );
        silence.record_received_datagrams(&[link("a", 1_001, start)], at(2_900));
        assert_eq!(status(&silence, 3_000), PeerAvailability::Alive);
    }

    #[test]
    fn peers_have_the_state_and_the_distance_that_the_cluster_knows() {
        let now = sys::now();
        let rows = [
            row("a", PeerState::Alive, false),
            row("b", PeerState::Suspect, false),
            row("c", PeerState::Dead, false),
            row("d", PeerState::Alive, true),
        ];
        let peers = collect_dns_candidates(
            peer("own", "ap", "192.0.2.9"),
            &rows,
            &[link("a", 1, now)],
            &SilenceDetector::default(),
            now,
        );
        let states: Vec<_> = peers.iter().map(|peer| (peer.id.as_str(), peer.status)).collect();
        use PeerAvailability::{Alive, Dead, Leaving};
        assert_eq!(
            states,
            [("a", Alive), ("b", Alive), ("c", Dead), ("d", Leaving), ("own", Alive)]
        );
        assert_eq!(peers[0].round_trip, Some(Duration::from_millis(30)));
    }

    #[test]
    fn a_region_is_lost_when_all_of_its_peers_are_silent_and_dead_when_none_is_left() {
        let in_state = |id: &str, of: &str, status| DnsCandidate {
            status,
            ..peer(id, of, "192.0.2.1")
        };
        use PeerAvailability::{Alive, Dead, Leaving, Silent};
        let lost = |peers: &[DnsCandidate]| {
            silent_regions(peers)
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
        };
        let all = [
            ("a", "eu", Silent),
            ("b", "eu", Leaving),
            ("c", "eu", Dead),
            ("d", "us", Alive),
        ];
        assert_eq!(lost(&all.map(|(id, of, status)| in_state(id, of, status))), ["eu"]);
        assert_eq!(
            lost(&[in_state("a", "eu", Silent), in_state("b", "eu", Alive)]),
            [""; 0]
        );
        assert_eq!(
            lost(&[in_state("a", "eu", Dead)]),
            [""; 0],
            "from now on, health checks decide"
        );
        let dead =
            |status| !dead_or_silent_regions(&[in_state("a", "eu", status), in_state("b", "eu", Leaving)]).is_empty();
        assert_eq!([Alive, Silent, Dead, Leaving].map(dead), [false, true, true, false]);
    }
}
