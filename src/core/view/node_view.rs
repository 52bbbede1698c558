//! A node in a view.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::sync::atomic::fence;
use std::time::{Duration, Instant};

use serde::Serialize;

use super::instances::Expansion;
use super::peer_reports::{ObserverSet, StoredReport};
use super::tiers::{NodeRank, node_rank};
use crate::balance::NodeActivity;
use crate::balance::score::{HealthRating, HealthScore, SCORE_MIN};
use crate::model::{
    AdminState, DrainProgress, DrainStatus, Health, Node, NodeHealthReport, NodeKey, NodeScope, Observation,
    ReplicationState, ResourceUsage, Revision, RunState, Verdict,
};
use crate::report::round_hundredths;

/// A node, or an instance behind its host name, with its configuration, its state, and all observations of it.
#[derive(Clone, Debug)]
pub struct NodeView {
    /// The [settings](Self::settings), by the name that released programs use.
    pub node: Node,
    /// Key by which peers refer to the node in their messages.
    pub key: NodeKey,
    /// Live counters of the node.
    pub live: Arc<NodeActivity>,
    /// Addresses that the node's name resolves to, or its literal address. Empty if the name does not resolve.
    pub addresses: Vec<SocketAddr>,
    /// Administrative state, run state and health verdict.
    pub state: NodeState,
    /// Result of this peer's own health checks of the node.
    pub observation: Observation,
    /// Number of this peer's health checks of the node. Unlike that in `observation`, it continues after a move.
    pub checks_total: u64,
    /// Number of these checks that have failed.
    pub checks_failed: u64,
    /// Reports of other peers, sorted by slot.
    pub(super) reports: Vec<StoredReport>,
    /// Key of the node at its address, if its host name leads to a single instance. Other peers may resolve the name to
    /// other addresses.
    pub(super) address_key: Option<NodeKey>,
    /// Reports of other peers by this key, sorted by slot.
    pub(super) address_reports: Vec<StoredReport>,
    /// Fraction of the node's weight that outlier detection leaves it: see [`crate::balance::OutlierDetector`].
    pub(super) share: f64,
    /// Configured weight × slow start × 0.5 if degraded × `share`.
    pub effective_weight: f64,
    /// Latency of connections through the node, from speed tests. It replaces the time to connect to the node itself.
    pub latency_through: Option<Duration>,
    /// Latency through the node. If it was not tested, the moving average of the time in which health checks connect to
    /// it; the median over all observers.
    pub latency: Option<Duration>,
    /// Download speed in Mbit/s, if the latest speed test is recent and has measured it.
    pub download_mbps: Option<f64>,
    /// CPU and memory usage; the median over all observers.
    pub usage: ResourceUsage,
    /// Replication role and timeline of a PostgreSQL server, combined from all observers.
    pub replication: Option<ReplicationState>,
    /// Time since which the verdict has been up or degraded without a break. Slow start begins here.
    pub usable_since: Option<Instant>,
    /// Time since which no vote on the node has counted; `None` if at least one counts.
    pub(super) silent_since: Option<Instant>,
    /// The last verdict that was based on votes.
    pub(super) voted_verdict: Verdict,
    /// True if this peer has ever had a verdict on the node.
    pub(super) was_judged: bool,
    /// True if the node gets no requests before a health check has confirmed its id.
    pub(super) needs_confirmed_id: bool,
    /// True if the node was in the catalog when this peer started, so that it may have sessions from before.
    pub(super) is_from_start: bool,
    /// Start of the current drain; `None` if the node is not draining.
    pub(super) drain: Option<DrainStart>,
    /// True if the node is draining and the deadline of the drain has passed.
    pub(super) drain_is_over: bool,
    /// Relation to the instances behind a host name.
    pub(super) expansion: Expansion,
}

impl NodeView {
    /// Returns the settings of the node.
    #[inline]
    pub fn settings(&self) -> &Node {
        &self.node
    }

    /// Returns whether the node is up or degraded, is enabled, and has an address to connect to.
    pub fn is_usable(&self) -> bool {
        matches!(self.state.verdict, Verdict::Up | Verdict::Degraded) && self.is_enabled_with_address()
    }

    /// Returns the number of requests and connections that this peer may have at the node now.
    pub fn slots_max(&self) -> u32 {
        self.live.slots_max(self.settings().max_connections.get())
    }

    /// Returns whether this peer has as many requests and connections at the node as it may have.
    pub fn is_full(&self) -> bool {
        !self.live.has_free_slot(self.settings().max_connections.get())
    }

    /// Returns whether the node may be used as a last resort: it is enabled and has an address.
    pub(super) fn is_enabled_with_address(&self) -> bool {
        self.state.admin == AdminState::Enabled && !self.addresses.is_empty()
    }

    /// Returns the priority of the node for new clients, without regard to PostgreSQL roles. A node whose connections
    /// or requests fail at this peer counts as out of reach.
    pub fn rank(&self) -> NodeRank {
        match node_rank(self) {
            NodeRank::Usable | NodeRank::Backup if self.live.is_avoided() => NodeRank::OutOfReach,
            rank => rank,
        }
    }

    /// Returns whether existing sessions stay at this node: it is usable, or it is draining and its deadline has not
    /// passed. A node without any verdict so far also keeps its sessions: this peer has just started, and the peer that
    /// began the session had checked the node. But if checks compare the id of the node, another server may have its
    /// address by now.
    pub fn keeps_sessions(&self) -> bool {
        let may_be_well = match self.state.verdict {
            Verdict::Up | Verdict::Degraded => true,
            Verdict::Unknown => !self.was_judged && !self.needs_confirmed_id,
            Verdict::Down => false,
        };
        let is_well = may_be_well && !self.addresses.is_empty() && !self.is_out_of_reach();
        is_well
            && match self.state.admin {
                AdminState::Enabled => true,
                AdminState::Draining { .. } => !self.drain_is_over,
                AdminState::Disabled => false,
            }
    }

    /// Returns whether sessions by hash stay at this node. Unlike other sessions, they are not begun by a peer that had
    /// checked the node, so a node that was added later and has no verdict keeps none.
    pub(super) fn keeps_sessions_by_hash(&self) -> bool {
        self.keeps_sessions() && (self.state.verdict != Verdict::Unknown || self.is_from_start)
    }

    /// Returns the time at which this peer closes the node's remaining connections; `None` if the node is not draining,
    /// or if the drain has no deadline.
    pub fn drain_deadline(&self) -> Option<Instant> {
        match self.settings().admin {
            AdminState::Draining {
                timeout: Some(timeout), ..
            } => self.drain?.since.checked_add(timeout),
            _ => None,
        }
    }

    /// Returns the progress of the drain at this peer; `None` if this peer knows of no drain.
    pub fn drain_left(&self) -> Option<DrainProgress> {
        let cut_before = self.drain?.cut_before;
        let in_flight = self.live.in_flight();
        // A closed connection is counted before its permit is released. Read in this order, no connection is missing in
        // both.
        fence(Acquire);
        let cut = self.live.counts.drains_cut.load(Relaxed).saturating_sub(cut_before);
        Some(DrainProgress { in_flight, cut })
    }

    /// Returns the progress of the node's drain, as this peer reports it to the others.
    pub fn drain_seen(&self, now: Instant) -> Option<DrainStatus> {
        let DrainStart { since, revision, .. } = self.drain?;
        let passed_ms = u64::try_from(now.saturating_duration_since(since).as_millis()).unwrap_or(u64::MAX);
        Some(DrainStatus {
            begun: revision,
            passed_ms,
            left: self.drain_left()?,
        })
    }

    /// Returns the revision that began the current drain, if that drain has a deadline that has not passed.
    pub fn timed_drain_revision(&self) -> Option<Revision> {
        let drain = self.drain?;
        let has_deadline_ahead = !self.drain_is_over && self.drain_deadline().is_some();
        has_deadline_ahead.then_some(drain.revision)
    }

    /// Returns the fraction of the node's weight that outlier detection leaves it.
    pub fn outlier_weight_factor(&self) -> f64 {
        self.share
    }

    /// Returns false if the node is down by this peer's own checks, or by the verdict if this peer does not check it.
    pub fn may_work(&self) -> bool {
        self.observation
            .vote
            .map_or(self.state.verdict != Verdict::Down, |vote| vote != Health::Down)
    }

    /// Returns whether this peer's own checks fail, whatever the cluster's verdict is: the cause may be the network
    /// trunk from here. Such a node is used only when no other is left.
    pub fn is_out_of_reach(&self) -> bool {
        self.observation.vote == Some(Health::Down)
    }

    /// Returns whether no peer's vote on this node counts. The last verdict then remains valid for
    /// [`HOLD`](super::verdict::HOLD).
    pub fn is_unobserved(&self) -> bool {
        self.silent_since.is_some()
    }

    /// Returns whether no peer's vote on this node has counted for this time.
    pub fn is_unobserved_for(&self, time: Duration, now: Instant) -> bool {
        self.silent_since
            .is_some_and(|since| now.saturating_duration_since(since) >= time)
    }

    /// Returns the report on this node that this peer sends to the others, from its own health checks and requests.
    pub fn own_report(&self) -> NodeHealthReport {
        let ejected = self.local() == LocalStatus::Ejected && !self.live.lacks_trunk();
        NodeHealthReport {
            ejected,
            ..self.observation.to_report()
        }
    }

    /// Collects the votes of the `fresh` observers on this node, by slot, to find observers that contradict the others.
    /// Leaves out votes of down from peers that have never reached the node: they may have no route to it. Votes on a
    /// Unix socket are about a different program at each peer, so they contradict nobody. The same is true of an
    /// address that leads to another machine in each region.
    pub(super) fn collect_votes(&self, fresh: ObserverSet, votes: &mut Vec<(usize, Health)>) {
        votes.clear();
        let is_in_each_region = self.settings().scope == NodeScope::Region && self.settings().region.is_none();
        if self.settings().address.host.socket_path().is_some() || self.settings().is_local() || is_in_each_region {
            return;
        }

        let can_contradict = |report: &NodeHealthReport| report.vote != Some(Health::Down) || report.reached_before;
        let reports = self.reports_from(fresh).filter(|(_, report)| can_contradict(report));
        votes.extend(reports.filter_map(|(slot, report)| Some((slot, report.vote?))));
    }

    /// Returns the health score of the node as a function of the number of connections. Both routing and status output
    /// use it.
    pub(super) fn score(&self) -> HealthScore {
        HealthScore::new(self.latency, self.usage)
    }

    /// Returns the current local status of the node, by this peer's own traffic and checks.
    pub fn local(&self) -> LocalStatus {
        if self.live.is_avoided() || self.is_out_of_reach() {
            LocalStatus::Ejected
        } else {
            LocalStatus::Admitted
        }
    }

    /// Returns the time to connect to the node itself, after which this peer may suspect that it does not respond.
    pub fn connect_time(&self) -> Option<Duration> {
        let time = if self.latency_through.is_some() {
            self.observation.latency
        } else {
            self.latency
        };
        self.live
            .best_trunk()
            .map(|trunk| trunk.round_trip() + time.unwrap_or_default())
            .or(time)
    }

    /// Returns the score to display: [`SCORE_MIN`] for a node that is down, else [`Self::measured_score`].
    pub fn health_score(&self) -> f64 {
        if self.state.verdict == Verdict::Down {
            SCORE_MIN
        } else {
            self.measured_score()
        }
    }

    /// Returns the score of the last measurements, whatever the verdict is: 50 to 100 in hundredths, for the current
    /// number of requests in flight. See [`crate::balance::score`].
    pub fn measured_score(&self) -> f64 {
        round_hundredths(self.score().for_connections(self.live.in_flight_everywhere()).into())
    }

    /// Returns the name of the range in which the displayed health score lies.
    pub fn band(&self) -> HealthRating {
        HealthRating::of(self.health_score())
    }
}

/// Start of a node's drain, as this peer knows it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct DrainStart {
    /// Time at which this peer learned of the drain, or another peer, if that was earlier.
    pub(super) since: Instant,
    /// Catalog revision that began the drain, which identifies it.
    revision: Revision,
    /// Number of the node's connections that earlier drains had closed.
    cut_before: u64,
}

impl DrainStart {
    /// Returns the drain that the administrative state `admin` describes; `None` if the node is not draining. If
    /// `previous` is the same drain, its start is kept.
    pub(super) fn from_admin(
        admin: AdminState,
        previous: Option<Self>,
        live: &NodeActivity,
        now: Instant,
    ) -> Option<Self> {
        let AdminState::Draining { begun: revision, .. } = admin else {
            return None;
        };

        if previous.is_some_and(|previous| previous.revision == revision) {
            return previous;
        }
        Some(Self {
            since: now,
            revision,
            cut_before: live.counts.drains_cut.load(Relaxed),
        })
    }

    /// Returns this drain with an earlier start, if another peer has known of the same drain for longer.
    pub(super) fn with_earlier_start(self, revision: Revision, since: Instant) -> Option<Self> {
        (self.revision == revision && since < self.since).then_some(Self { since, ..self })
    }
}

/// State of a node: set by operators, by the cluster's leader, and by the votes of peers. The status by this peer's own
/// traffic is not included because it changes between two views: see [`NodeView::local`].
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct NodeState {
    /// Administrative state, set by an operator.
    pub admin: AdminState,
    /// Run state: starting, running or stopping.
    pub run: RunState,
    /// Health verdict of the cluster.
    pub verdict: Verdict,
}

/// Local status of a node, by this peer's own traffic and checks.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum LocalStatus {
    /// The node gets traffic as usual.
    Admitted,
    /// A connection was refused or reset, this peer's checks fail, the node fails far more requests than the others, or
    /// it responds to none.
    Ejected,
}
