//! Failover reports of all peers. The leader needs them to decide. The other electors request them too, because the
//! next leader is one of them: it then knows for how long a node has been overloaded, even if only the driver of
//! another peer measures that node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use evenkeel_core::model::{Members, PeerId};

use crate::failover::handle::FailoverHandle;
use crate::failover::report::{PeerReport, TrafficTally};

/// Time for which a peer's failover report counts.
const REPORT_COUNTS_FOR: Duration = Duration::from_secs(8);

/// A response to a request for a report.
pub(in crate::failover) struct ReportResponse {
    round: u64,
    peer: PeerId,
    /// `None`: the peer did not respond in time.
    report: Option<PeerReport>,
}

/// The latest failover report of each peer, and the requests for the next ones.
#[derive(Debug)]
pub(super) struct FailoverReports {
    /// The reports that count, each with the time when it arrived.
    pub(super) latest: BTreeMap<PeerId, (Instant, PeerReport)>,
    /// Traffic in the reports so far.
    pub(super) tally: TrafficTally,
    /// Increases when the open requests are given up.
    round: u64,
    /// Peers whose request of this round has ended, with a report or without one.
    asked: BTreeSet<PeerId>,
    /// Number of open requests.
    awaited: usize,
    request_at: Instant,
}

impl FailoverReports {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            latest: BTreeMap::new(),
            tally: TrafficTally::default(),
            round: 0,
            asked: BTreeSet::new(),
            awaited: 0,
            request_at: now,
        }
    }

    /// Requests the next reports at this time, if they were not due earlier.
    pub(super) fn request_no_later_than(&mut self, at: Instant) {
        self.request_at = self.request_at.min(at);
    }

    /// Requests the next reports at once, even if responses to earlier requests are missing.
    pub(super) fn request_now(&mut self, now: Instant) {
        self.round += 1;
        self.awaited = 0;
        self.request_at = now;
        self.asked.clear();
    }

    /// Returns whether every member has been asked for its report. Until then, its drivers may be unknown.
    pub(super) fn has_asked(&self, members: &Members) -> bool {
        members
            .iter()
            .all(|member| self.asked.contains(&member.id) || self.latest.contains_key(&member.id))
    }

    /// Drops outdated reports, and returns a request to every peer if that is due. `interval`: the time between two
    /// rounds of requests; `None`: this peer needs no reports.
    pub(super) fn refresh(
        &mut self,
        interval: Option<Duration>,
        members: &Members,
        handle: &FailoverHandle,
        now: Instant,
    ) -> Vec<impl Future<Output = ReportResponse> + use<>> {
        self.latest
            .retain(|_, (at, _)| now.saturating_duration_since(*at) < REPORT_COUNTS_FOR);
        self.tally.retain_peers(|peer| self.latest.contains_key(peer));
        self.asked.retain(|peer| members.contains(peer));

        let is_due = self.request_at <= now || !self.has_asked(members);
        if !is_due || self.awaited > 0 {
            return Vec::new();
        }
        let Some(interval) = interval else { return Vec::new() };

        self.request_at = now + interval;
        self.awaited = members.iter().count();
        let requests = members.iter().map(|member| {
            let handle = handle.clone();
            let peer = member.id.clone();
            let round = self.round;
            async move {
                ReportResponse {
                    round,
                    report: handle.request_report(&peer).await,
                    peer,
                }
            }
        });
        requests.collect()
    }

    /// Adds the report of a peer, unless a newer one was requested meanwhile.
    pub(super) fn add_response(&mut self, ReportResponse { round, peer, report }: ReportResponse, now: Instant) {
        if round != self.round {
            return;
        }
        self.awaited -= 1;
        self.asked.insert(peer.clone());
        if let Some(report) = report {
            self.tally.add_report(&peer, &report);
            self.latest.insert(peer, (now, report));
        }
    }

    /// Returns whether a driver of any peer is known.
    pub(super) fn has_drivers(&self) -> bool {
        self.latest
            .values()
            .any(|(_, report)| !report.executor.drivers.is_empty())
    }
}
