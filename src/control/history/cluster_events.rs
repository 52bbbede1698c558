//! Detects changes of the cluster and returns them as events: a new leader, peers that join or leave, new catalogs.
//! Pure: the current state and the time are inputs.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use evenkeel_cluster::catalog::{AppliedCatalog, CatalogSource};
use evenkeel_cluster::election::{ElectionStatus, Leadership};
use evenkeel_cluster::gossip::PeerRow;
use evenkeel_core::model::{Event, EventKind, Member, PeerEvent, PeerId, PeerState, RegionName};

/// The time without a leader after which an event reports that. Elections take less.
const LEADERLESS_AFTER: Duration = Duration::from_secs(3);
/// Maximum difference between the clocks of peers. The start time of a peer comes from its own clock; if it is further
/// in the future than this, the local time is used.
const CLOCKS_DIFFER_MS: u64 = 24 * 3_600_000;

/// The state at the last comparison.
#[derive(Debug)]
pub(super) struct ClusterEventDetector {
    own: Member,
    incarnation: u64,
    leader: Option<PeerId>,
    /// The term at the first comparison. The leader of this term was elected before this peer started.
    first_term: Option<u64>,
    peers: BTreeMap<PeerId, ObservedPeer>,
    /// The last catalog revision for which there is an event.
    revision: u64,
    event_count: u64,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct ObservedPeer {
    incarnation: u64,
    lives: bool,
    has_stopped: bool,
}

impl ClusterEventDetector {
    /// Creates the detector when a peer starts. `revision` is the one with which it starts.
    pub(super) fn new(own: Member, incarnation: u64, revision: u64) -> Self {
        Self {
            own,
            incarnation,
            leader: None,
            first_term: None,
            peers: BTreeMap::new(),
            revision,
            event_count: 0,
        }
    }

    /// Returns the event for the start of this peer.
    pub(super) fn own_start_event(&self, now_ms: u64) -> Event {
        let Member { id, region } = &self.own;
        self.start_event(id, Some(region), self.incarnation, now_ms)
    }

    /// Returns the event for the shutdown of this peer.
    pub(super) fn own_stop_event(&self, now_ms: u64) -> Event {
        let Member { id, region } = &self.own;
        self.stop_event(id, Some(region), self.incarnation, now_ms)
    }

    /// Compares the state of the election, and returns an event if the leader changed.
    pub(super) fn on_election_status(&mut self, status: &ElectionStatus, now: Instant, now_ms: u64) -> Option<Event> {
        let current_term = status.term.get();
        // Before the elector has read its disk, it has neither electors nor a term.
        if status.electors.is_some() {
            self.first_term.get_or_insert(current_term);
        }
        let term_at_start = self.first_term.unwrap_or_default();

        let (leader, event_id) = match &status.leadership {
            Leadership::Nobody => {
                let may_be_electing = now.saturating_duration_since(status.since) < LEADERLESS_AFTER;
                if self.leader.is_none() || may_be_electing {
                    return None;
                }
                (None, self.next_event_id("leaderless", now_ms))
            }
            Leadership::Own { term, .. } => (Some(self.own.id.clone()), format!("leader-{term}")),
            Leadership::Other { leader, term } => (Some(leader.clone()), format!("leader-{term}")),
        };
        if leader == self.leader {
            return None;
        }

        // A peer that starts and learns of the existing leader has not seen a change.
        let was_elected_before_start = self.leader.is_none()
            && matches!(&status.leadership, Leadership::Other { term, .. } if term.get() <= term_at_start);
        self.leader.clone_from(&leader);
        if was_elected_before_start {
            return None;
        }
        let happened = EventKind::LeaderChanged {
            leader,
            term: current_term,
        };
        Some(self.new_event(event_id, now_ms, happened))
    }

    /// Compares the list of peers, and returns an event for each change.
    pub(super) fn on_peer_list(&mut self, rows: &[PeerRow], now_ms: u64) -> Vec<Event> {
        let mut events = Vec::new();
        for row in rows.iter().filter(|row| row.state != PeerState::Refused) {
            self.on_peer_row(row, now_ms, &mut events);
        }

        // Removes peers that gossip has forgotten.
        self.peers.retain(|id, _| rows.iter().any(|row| row.id == *id));
        events
    }

    /// Remembers the state of one peer, and adds events if the peer has started, has stopped, is lost or is back.
    fn on_peer_row(&mut self, row: &PeerRow, now_ms: u64, events: &mut Vec<Event>) {
        let id = &row.id;
        let region = row.region.as_ref();
        let current = ObservedPeer {
            incarnation: row.incarnation,
            lives: row.state != PeerState::Dead,
            has_stopped: row.leaving,
        };
        let seems_lost = !current.lives && !current.has_stopped;

        let previous = self.peers.get(id).copied();
        match previous {
            // A peer keeps its incarnation until it restarts.
            Some(previous) if previous.incarnation == current.incarnation => {
                if let Some(event) = self.peer_change_event(row, previous, current, now_ms) {
                    events.push(event);
                }
            }
            // The peer has just restarted and has not responded yet; its state is from before the restart.
            Some(_) if seems_lost => return,
            // Transient peers come and go all day, so their starts and stops are no events.
            _ if row.is_transient => {}
            // The peer has restarted, or is new.
            _ => {
                if current.lives {
                    events.push(self.start_event(id, region, current.incarnation, now_ms));
                }
                if current.has_stopped {
                    events.push(self.stop_event(id, region, current.incarnation, now_ms));
                }
            }
        }
        self.peers.insert(id.clone(), current);
    }

    /// Compares two states of one run of a peer. Returns an event if the peer has stopped, is lost or is back.
    fn peer_change_event(
        &mut self,
        row: &PeerRow,
        previous: ObservedPeer,
        current: ObservedPeer,
        now_ms: u64,
    ) -> Option<Event> {
        let has_just_stopped = current.has_stopped && !previous.has_stopped;
        if has_just_stopped && !row.is_transient {
            return Some(self.stop_event(&row.id, row.region.as_ref(), current.incarnation, now_ms));
        }

        let peer_event = || PeerEvent {
            member: row.id.clone(),
            region: row.region.clone(),
        };
        let (label, happened) = match (previous.lives, current.lives) {
            (true, false) if !current.has_stopped => ("lost", EventKind::PeerLost(peer_event())),
            (false, true) => ("back", EventKind::PeerBack(peer_event())),
            _ => return None,
        };
        let event_id = self.next_event_id(label, now_ms);
        Some(self.new_event(event_id, now_ms, happened))
    }

    /// Returns an event for each new revision of the applied catalog.
    pub(super) fn on_catalog(&mut self, applied: &AppliedCatalog) -> Vec<Event> {
        let CatalogSource::Committed { body, .. } = &applied.source else {
            return Vec::new();
        };

        let new = body.history.iter().filter(|record| record.revision > self.revision);
        let events = new.map(|record| {
            let happened = EventKind::CatalogChanged {
                revision: record.change_number(),
                by: record.by.as_str().to_owned(),
                via: record.via.clone(),
                what: record.what.clone(),
            };
            let id = format!("catalog-{}-{}", record.revision, record.etag);
            self.new_event(id, record.at_ms, happened)
        });
        let events: Vec<Event> = events.collect();

        if let Some(last) = body.history.last() {
            self.revision = self.revision.max(last.revision);
        }
        events
    }

    /// Creates the event for the start of a peer. Its id is the same on every peer, because it is made of what the
    /// started peer reports about itself.
    fn start_event(&self, id: &PeerId, region: Option<&RegionName>, incarnation: u64, now_ms: u64) -> Event {
        let at_ms = if incarnation < now_ms + CLOCKS_DIFFER_MS {
            incarnation
        } else {
            now_ms
        };
        let peer_event = PeerEvent {
            member: id.clone(),
            region: region.cloned(),
        };
        self.new_event(
            format!("started-{id}-{incarnation}"),
            at_ms,
            EventKind::PeerStarted(peer_event),
        )
    }

    fn stop_event(&self, id: &PeerId, region: Option<&RegionName>, incarnation: u64, now_ms: u64) -> Event {
        let peer_event = PeerEvent {
            member: id.clone(),
            region: region.cloned(),
        };
        self.new_event(
            format!("stopped-{id}-{incarnation}"),
            now_ms,
            EventKind::PeerStopped(peer_event),
        )
    }

    /// Creates an id for a change that this peer detects by itself.
    fn next_event_id(&mut self, kind: &str, now_ms: u64) -> String {
        self.event_count += 1;
        format!("{}-{kind}-{now_ms}-{}", self.own.id, self.event_count)
    }

    fn new_event(&self, id: String, at_ms: u64, happened: EventKind) -> Event {
        Event {
            id,
            at_ms,
            peer: self.own.id.clone(),
            happened,
        }
    }
}

#[cfg(test)]
mod tests {

    use evenkeel_core::model::{Electors, RegionName, Term};

    use super::*;

    fn row(id: &str, incarnation: u64, state: PeerState, leaving: bool) -> PeerRow {
        let row = PeerRow::new(
            id.parse().unwrap(),
            "192.0.2.1:7940".parse().unwrap(),
            evenkeel_core::sys::now(),
        );
        PeerRow {
            incarnation,
            state,
            leaving,
            ..row
        }
    }

    fn cluster_events(id: &str) -> ClusterEventDetector {
        ClusterEventDetector::new(
            Member {
                id: id.parse().unwrap(),
                region: RegionName::default(),
            },
            1_000,
            0,
        )
    }

    #[test]
    fn an_existing_leader_is_not_reported_as_new() {
        let election_status = |own: u64, leader: Option<u64>| ElectionStatus {
            leadership: leader.map_or(Leadership::Nobody, |term| Leadership::Other {
                leader: "fra".parse().unwrap(),
                term: Term::new(term).unwrap(),
            }),
            term: Term::new(own).unwrap_or(Term::ZERO),
            electors: (own > 0).then(|| Electors::alone("fra".parse().unwrap())),
            ..ElectionStatus::new(evenkeel_core::sys::now())
        };
        let reports_leader = |statuses: &[(u64, Option<u64>)]| -> Vec<bool> {
            let mut cluster_events = cluster_events("ams");
            let now = evenkeel_core::sys::now();
            let events = statuses
                .iter()
                .map(|(own, leader)| cluster_events.on_election_status(&election_status(*own, *leader), now, 1_000));
            events.map(|event| event.is_some()).collect()
        };
        assert_eq!(
            reports_leader(&[(0, None), (7, None), (7, Some(7)), (8, Some(8))]),
            [false, false, false, false]
        );
        assert_eq!(
            reports_leader(&[(0, None), (7, None), (8, Some(8))]),
            [false, false, true]
        );
    }

    #[test]
    fn peer_changes_are_reported_once_and_starts_have_a_common_id() {
        use PeerState::{Alive, Dead, Suspect};
        let (mut ams, mut fra) = (cluster_events("ams"), cluster_events("fra"));
        let event_kinds = |cluster_events: &mut ClusterEventDetector, row: PeerRow, now_ms| -> Vec<String> {
            cluster_events
                .on_peer_list(&[row], now_ms)
                .into_iter()
                .map(|event| event.happened.kind().to_owned())
                .collect()
        };
        let first = ams.on_peer_list(&[row("waw", 5_000, Alive, false)], 5_900);
        assert_eq!(
            (first.len(), first[0].id.as_str(), first[0].at_ms),
            (1, "started-waw-5000", 5_000)
        );
        assert_eq!(
            fra.on_peer_list(&[row("waw", 5_000, Suspect, false)], 5_300)[0].id,
            first[0].id
        );
        for (row, expected) in [
            (row("waw", 5_000, Suspect, false), &[][..]),
            (row("waw", 5_000, Dead, false), &["peer_lost"]),
            (row("waw", 5_000, Dead, false), &[]),
            (row("waw", 5_000, Alive, false), &["peer_back"]),
            // The peer restarted before it was reported as lost.
            (row("waw", 7_000, Alive, false), &["peer_started"]),
            (row("waw", 7_000, Alive, true), &["peer_stopped"]),
            (row("waw", 7_000, Dead, true), &[]),
            // The peer restarts and is not reachable yet.
            (row("waw", 9_000, Dead, false), &[]),
            (row("waw", 9_000, Alive, false), &["peer_started"]),
        ] {
            assert_eq!(event_kinds(&mut ams, row, 10_000), expected);
        }
    }
}
