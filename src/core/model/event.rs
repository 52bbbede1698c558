//! Events of the cluster, as kept in the history and shown to users.

use std::fmt;
use std::net::IpAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::alert::Alert;
use super::drill::{DrillEvent, DrillOutcome};
use super::id::{NodeId, PeerId, PoolName, RegionName, ServerId};
use super::observation::Verdict;
use super::plan::{PlanKind, PlanOutcome, PlanStep, PlanStepRecord, ServerCandidate};
use super::plan_id::PlanId;
use super::plan_text::{PlanText, describe_trigger};
use super::verdict_change::VerdictChange;

/// The reason why traffic is shifted away from a region.
#[derive(Clone, Copy, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ShiftKind {
    /// The region failed. Its traffic returns after it has been healthy for a while.
    Lost,
    /// An operator shifted the traffic. It returns after the set time, or when the operator ends the shift.
    Operator,
    /// A drill: a small part of the traffic is shifted for a short time.
    Drill,
    /// A reason that this version does not know. It does not change such a shift.
    #[serde(other)]
    Unknown,
}

impl ShiftKind {
    /// Returns the name of the reason for a shift in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Lost => "lost",
            Self::Operator => "operator",
            Self::Drill => "drill",
            Self::Unknown => "unknown",
        }
    }
}

/// An event of the cluster, such as a change of its leader.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Event {
    /// Id of the event. Several peers may report the same event; it then has the same id.
    pub id: String,
    /// Time of the event in milliseconds since 1970, by the clock of the reporting peer.
    pub at_ms: u64,
    /// The peer that reports the event.
    pub peer: PeerId,
    /// The kind of event, with its details.
    #[serde(flatten)]
    pub happened: EventKind,
}

/// The kind of an event, with its details.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "snake_case", tag = "kind")]
pub enum EventKind {
    /// A plan to move, start or stop a node has started.
    PlanBegun(PlanEvent),
    /// A plan has reached its next step.
    PlanStep {
        /// Id of the plan that has reached the step.
        intent: PlanId,
        /// Node that the plan moves, starts or stops.
        node: NodeId,
        /// Region of the node that the plan moves, starts or stops.
        region: RegionName,
        /// Step that the plan has reached.
        step: PlanStep,
        /// Reason why the plan failed, if the new step is a consequence of that.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        failure: Option<String>,
        /// Term of the leader that began the step.
        term: u64,
    },
    /// A plan has ended.
    PlanEnded {
        /// The plan that has ended.
        #[serde(flatten)]
        plan: PlanEvent,
        /// Result with which the plan ended.
        outcome: PlanOutcome,
        /// Reason why the plan failed or was canceled.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        failure: Option<String>,
        /// All steps, each with its time and the term of its leader.
        steps: Vec<PlanStepRecord>,
        /// Duration of the plan in milliseconds, by the clocks of the leaders.
        took_ms: u64,
    },
    /// A plan was needed, but a constraint prevented it.
    PlanRefused {
        /// Type of the prevented plan: move, start or stop.
        plan: PlanKind,
        /// The node of the plan; `None` if the plan was to start a new node.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        node: Option<NodeId>,
        /// Pool of the node that was to be moved, started or stopped.
        pool: PoolName,
        /// Region of the node that was to be moved, started or stopped.
        region: RegionName,
        /// Name of the trigger of the plan.
        trigger: String,
        /// The observations that triggered the plan.
        evidence: String,
        /// User who requested the plan. Empty: it was automatic.
        by: String,
        /// Name of the constraint: `moves_per_hour`, `cooldown`, `candidates`.
        constraint: String,
        /// Explanation of the constraint, for people.
        reason: String,
        /// The servers that were considered, each with the result.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        candidates: Vec<ServerCandidate>,
        /// Term of the leader that refused the plan.
        term: u64,
    },
    /// A peer that carries out plans rejected an order, because it came from the leader of an earlier term, or belongs
    /// to an earlier plan.
    OrderRefused {
        /// Node that the order was about.
        node: NodeId,
        /// Id of the plan that the order belonged to.
        intent: PlanId,
        /// Term of the leader that gave the order.
        term: u64,
        /// The highest term that this peer has seen.
        highest: u64,
    },
    /// Traffic is kept away from a region.
    ShiftBegun(ShiftEvent),
    /// The part of the traffic that stays in a shifted region has changed: it is returning, or was taken away again.
    ShiftTurned(ShiftEvent),
    /// A shift has ended.
    ShiftEnded(ShiftEvent),
    /// A drill has ended, or was skipped.
    DrillEnded(DrillEvent),
    /// Another PostgreSQL server of a pool is the primary.
    PrimaryChanged {
        /// Name of the pool that has another primary.
        pool: PoolName,
        /// Node that is the primary now.
        node: NodeId,
        /// The timeline that began with its promotion.
        timeline: u32,
        /// Node that was the primary before.
        before: NodeId,
    },
    /// Several PostgreSQL servers of a pool report to be the primary, and none of them was promoted after the others.
    PrimariesRival {
        /// Name of the pool that has several primaries.
        pool: PoolName,
        /// The servers that report to be the primary.
        nodes: Vec<NodeId>,
        /// The timeline that all of them write.
        timeline: u32,
    },
    /// An alert has begun.
    AlertRaised(Alert),
    /// An alert is over.
    AlertCleared(Alert),
    /// The cluster's verdict about a node has changed.
    VerdictChanged(VerdictChange),
    /// The cluster has another leader, or none.
    LeaderChanged {
        /// The leader; `None`: there is none.
        leader: Option<PeerId>,
        /// The latest term.
        term: u64,
    },
    /// A peer has started.
    PeerStarted(PeerEvent),
    /// A peer has shut down in an orderly way.
    PeerStopped(PeerEvent),
    /// A peer has disappeared without announcing a shutdown.
    PeerLost(PeerEvent),
    /// A lost peer is reachable again.
    PeerBack(PeerEvent),
    /// A user or an operator changed the catalog.
    CatalogChanged {
        /// Revision that the change created.
        revision: u64,
        /// The author, as given in the request.
        by: String,
        /// The peer that received the request.
        via: PeerId,
        /// Short description of the change.
        what: String,
    },
    /// A user checked a node or measured its speed in the dashboard.
    NodeTested {
        /// Node that the user tested.
        node: NodeId,
        /// The kind of test: `health check` or `speed test`.
        test: String,
        /// Name of the user, or the address of the client if the API has no users.
        by: String,
    },
    /// A part of a peer's history is damaged and cannot be read. The rest is not affected.
    HistoryDamaged {
        /// Description of the damaged part of the history.
        lost: String,
    },
    /// A peer cannot write its history.
    HistoryFailing {
        /// Reason why the history cannot be written.
        why: String,
    },
    /// A peer can write its history again.
    HistoryBack {
        /// Number of records that were lost in the meantime.
        dropped: u64,
    },
    /// A peer has taken a floating address.
    AddressMoved {
        /// The floating address.
        address: IpAddr,
        /// The peer that holds the address now.
        holder: PeerId,
        /// The reason for the move, as the API names it: `failure`, `operator`.
        cause: String,
    },
    /// A password was set without knowing of another change of its user, and has lost against that change.
    UserChangeLost {
        /// The name of the user.
        user: String,
        /// The peer at which the password was set.
        loser: PeerId,
        /// The peer at which the other change was made.
        winner: PeerId,
        /// True if the other change has removed the user.
        is_removed: bool,
    },
    /// A path for traffic has ended while it was still needed, and with it the connections that it carried.
    PathEnded {
        /// The peer at the other end.
        member: PeerId,
        /// `out` if that peer connected to the nodes, and `in` if the reporting peer did.
        direction: String,
        /// Explanation of the reason, for people.
        why: String,
    },
    /// A machine has used an invitation of this peer, and has got the cluster key.
    InvitationUsed {
        /// The id that the machine has given.
        member: PeerId,
        /// The address from which it has connected.
        address: IpAddr,
    },
    /// A peer has found that its data folder is a copy, or that it has another id than before.
    DataFolderCopied {
        /// The peer that runs on the folder.
        member: PeerId,
        /// The finding of the peer and its consequence, for people.
        why: String,
    },
    /// A peer was retired, so that its machine can be switched off.
    PeerRetired {
        /// The peer that was retired.
        member: PeerId,
        /// The user who has retired it.
        by: String,
    },
}

/// A peer, as described by an event.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct PeerEvent {
    /// Id of the peer that the event is about.
    pub member: PeerId,
    /// Region of the peer, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<RegionName>,
}

/// A plan to move, start or stop a node, as described by an event.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct PlanEvent {
    /// Id of the plan that the event is about.
    pub intent: PlanId,
    /// Type of the plan: move, start or stop.
    pub plan: PlanKind,
    /// Node that the plan moves, starts or stops.
    pub node: NodeId,
    /// Pool of the node that the plan moves, starts or stops.
    pub pool: PoolName,
    /// Region of the node that the plan moves, starts or stops.
    pub region: RegionName,
    /// Name of the trigger that led to the plan, such as `verdict_down`.
    pub trigger: String,
    /// The observations that triggered the plan.
    pub evidence: String,
    /// User who requested the plan. Empty: it was automatic.
    pub by: String,
    /// The previous server of the node.
    pub from: Option<ServerId>,
    /// The new server of the node.
    pub to: Option<ServerId>,
    /// The peer that carries out the plan; `None`: only the catalog changes.
    pub executor: Option<PeerId>,
    /// The servers that were considered, each with the result.
    pub candidates: Vec<ServerCandidate>,
    /// Term of the leader that created the plan.
    pub term: u64,
}

impl PlanEvent {
    fn text(&self) -> PlanText<'_> {
        PlanText {
            kind: self.plan,
            node: &self.node,
            from: self.from.as_ref(),
            to: self.to.as_ref(),
        }
    }
}

/// A shift of traffic away from a region, as described by an event.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct ShiftEvent {
    /// Region from which traffic is or was kept away.
    pub region: RegionName,
    /// Cause of the shift: a failure, an operator or a drill.
    pub shift: ShiftKind,
    /// Revision of the catalog with which the shift began.
    pub begun: u64,
    /// Region that gets the traffic first.
    pub to: Option<RegionName>,
    /// Part of the traffic that stays in the region, in percent.
    pub stays_percent: u8,
    /// Number of times that returning traffic was taken away again.
    pub taken_back: u32,
    /// User who requested the shift. Empty: it was automatic.
    pub by: String,
    /// Explanation of the reason, for people.
    pub why: String,
}

impl EventKind {
    /// The names of all kinds of events.
    pub const KINDS: [&str; 30] = [
        "plan_begun",
        "plan_step",
        "plan_ended",
        "plan_refused",
        "order_refused",
        "shift_begun",
        "shift_turned",
        "shift_ended",
        "drill_ended",
        "primary_changed",
        "primaries_rival",
        "alert_raised",
        "alert_cleared",
        "verdict_changed",
        "leader_changed",
        "peer_started",
        "peer_stopped",
        "peer_lost",
        "peer_back",
        "catalog_changed",
        "node_tested",
        "history_damaged",
        "history_failing",
        "history_back",
        "address_moved",
        "user_change_lost",
        "invitation_used",
        "path_ended",
        "data_folder_copied",
        "peer_retired",
    ];

    /// Returns the name of this kind of event.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::PlanBegun(_) => "plan_begun",
            Self::PlanStep { .. } => "plan_step",
            Self::PlanEnded { .. } => "plan_ended",
            Self::PlanRefused { .. } => "plan_refused",
            Self::OrderRefused { .. } => "order_refused",
            Self::ShiftBegun(_) => "shift_begun",
            Self::ShiftTurned(_) => "shift_turned",
            Self::ShiftEnded(_) => "shift_ended",
            Self::DrillEnded(_) => "drill_ended",
            Self::PrimaryChanged { .. } => "primary_changed",
            Self::PrimariesRival { .. } => "primaries_rival",
            Self::AlertRaised(_) => "alert_raised",
            Self::AlertCleared(_) => "alert_cleared",
            Self::VerdictChanged(_) => "verdict_changed",
            Self::LeaderChanged { .. } => "leader_changed",
            Self::PeerStarted(_) => "peer_started",
            Self::PeerStopped(_) => "peer_stopped",
            Self::PeerLost(_) => "peer_lost",
            Self::PeerBack(_) => "peer_back",
            Self::CatalogChanged { .. } => "catalog_changed",
            Self::NodeTested { .. } => "node_tested",
            Self::HistoryDamaged { .. } => "history_damaged",
            Self::HistoryFailing { .. } => "history_failing",
            Self::HistoryBack { .. } => "history_back",
            Self::AddressMoved { .. } => "address_moved",
            Self::UserChangeLost { .. } => "user_change_lost",
            Self::InvitationUsed { .. } => "invitation_used",
            Self::PathEnded { .. } => "path_ended",
            Self::DataFolderCopied { .. } => "data_folder_copied",
            Self::PeerRetired { .. } => "peer_retired",
        }
    }

    /// Returns whether the event is a problem that may need an operator.
    pub fn is_trouble(&self) -> bool {
        match self {
            Self::PlanEnded { outcome, .. } => *outcome != PlanOutcome::Done,
            Self::PlanStep { step, .. } => matches!(step, PlanStep::Undo | PlanStep::Abandoned),
            Self::PlanRefused { .. } | Self::OrderRefused { .. } | Self::PrimariesRival { .. } => true,
            Self::ShiftBegun(shift) => shift.shift == ShiftKind::Lost,
            Self::ShiftTurned(shift) => shift.stays_percent == 0,
            Self::DrillEnded(drill) => matches!(drill.outcome, DrillOutcome::Stopped | DrillOutcome::Skipped),
            Self::VerdictChanged(judged) => judged.verdict == Verdict::Down,
            Self::LeaderChanged { leader, .. } => leader.is_none(),
            Self::AddressMoved { cause, .. } => cause == "failure",
            Self::UserChangeLost { .. } | Self::PathEnded { .. } | Self::DataFolderCopied { .. } => true,
            Self::AlertRaised(_) | Self::PeerLost(_) | Self::HistoryDamaged { .. } | Self::HistoryFailing { .. } => {
                true
            }
            Self::PlanBegun(_)
            | Self::ShiftEnded(_)
            | Self::PrimaryChanged { .. }
            | Self::AlertCleared(_)
            | Self::PeerStarted(_)
            | Self::PeerStopped(_)
            | Self::PeerBack(_)
            | Self::CatalogChanged { .. }
            | Self::NodeTested { .. }
            | Self::InvitationUsed { .. }
            | Self::PeerRetired { .. }
            | Self::HistoryBack { .. } => false,
        }
    }

    /// Returns the node that the event is about. If there are several, returns the first one.
    pub fn node(&self) -> Option<&NodeId> {
        match self {
            Self::PlanBegun(plan) | Self::PlanEnded { plan, .. } => Some(&plan.node),
            Self::PlanStep { node, .. }
            | Self::OrderRefused { node, .. }
            | Self::PrimaryChanged { node, .. }
            | Self::NodeTested { node, .. } => Some(node),
            Self::PrimariesRival { nodes, .. } => nodes.first(),
            Self::PlanRefused { node, .. } => node.as_ref(),
            Self::VerdictChanged(judged) => Some(&judged.node),
            _ => None,
        }
    }

    /// Returns the pool that the event is about.
    pub fn pool(&self) -> Option<&PoolName> {
        match self {
            Self::PlanBegun(plan) | Self::PlanEnded { plan, .. } => Some(&plan.pool),
            Self::PlanRefused { pool, .. } => Some(pool),
            Self::VerdictChanged(judged) => Some(&judged.pool),
            Self::PrimaryChanged { pool, .. } | Self::PrimariesRival { pool, .. } => Some(pool),
            Self::AlertRaised(alert) | Self::AlertCleared(alert) => alert.subject.pool.as_ref(),
            _ => None,
        }
    }

    /// Returns the region that the event is about.
    pub fn region(&self) -> Option<&RegionName> {
        match self {
            Self::PlanBegun(plan) | Self::PlanEnded { plan, .. } => Some(&plan.region),
            Self::PlanStep { region, .. } | Self::PlanRefused { region, .. } => Some(region),
            Self::ShiftBegun(shift) | Self::ShiftTurned(shift) | Self::ShiftEnded(shift) => Some(&shift.region),
            Self::DrillEnded(drill) => Some(&drill.region),
            Self::VerdictChanged(judged) => Some(&judged.region),
            Self::AlertRaised(alert) | Self::AlertCleared(alert) => alert.subject.region.as_ref(),
            Self::PeerStarted(peer) | Self::PeerStopped(peer) | Self::PeerLost(peer) | Self::PeerBack(peer) => {
                peer.region.as_ref()
            }
            _ => None,
        }
    }

    /// Returns a key by which reports of several peers about one change are recognized: the kind of change and its
    /// subject. Each peer detects such a change by itself and reports it with an event id of its own. Events with the
    /// same key and about the same time are one event. Returns `None` for events that have the same id at every peer.
    pub fn deduplication_key(&self) -> Option<(&'static str, &str)> {
        match self {
            Self::VerdictChanged(judged) => Some((judged.verdict.name(), judged.node.as_str())),
            Self::LeaderChanged { leader: None, .. } => Some(("nobody leads", "")),
            Self::PeerLost(peer) => Some(("lost", peer.member.as_str())),
            Self::PeerBack(peer) => Some(("back", peer.member.as_str())),
            // The peer itself and the others number its starts differently, so the ids differ.
            Self::PeerStarted(peer) => Some(("started", peer.member.as_str())),
            Self::PeerStopped(peer) => Some(("stopped", peer.member.as_str())),
            _ => None,
        }
    }
}

impl fmt::Display for EventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PlanBegun(plan) => write!(f, "{}{}", plan.text().in_progress(), reason_suffix(&plan.evidence)),
            Self::PlanStep {
                node, step, failure, ..
            } => {
                let failure = reason_suffix(failure.as_deref().unwrap_or_default());
                write!(f, "the plan for node {node} is {}{failure}", step.describe())
            }
            Self::PlanEnded {
                plan, outcome, failure, ..
            } => {
                f.write_str(&plan.text().ended(*outcome))?;
                if *outcome == PlanOutcome::Done {
                    write!(f, ", because {}", describe_trigger(&plan.trigger))?;
                }
                f.write_str(&reason_suffix(failure.as_deref().unwrap_or_default()))
            }
            Self::PlanRefused {
                plan,
                node,
                pool,
                constraint,
                reason,
                ..
            } => {
                let subject = node
                    .as_ref()
                    .map_or_else(|| format!("a node of pool {pool}"), |node| format!("node {node}"));
                write!(
                    f,
                    "cannot {} {subject}{} ({constraint})",
                    plan.name(),
                    reason_suffix(reason)
                )
            }
            Self::OrderRefused {
                node,
                intent,
                term,
                highest,
            } => {
                write!(
                    f,
                    "rejected an outdated order of plan {intent} for node {node}: its term is {term}, the latest is \
                        {highest}"
                )
            }
            Self::ShiftBegun(shift) => write_shift_begun(f, shift),
            Self::ShiftTurned(shift) => write_shift_turned(f, shift),
            Self::ShiftEnded(ShiftEvent { region, .. }) => write!(f, "region {region} has all of its traffic again"),
            Self::DrillEnded(DrillEvent {
                region, outcome, why, ..
            }) => {
                write!(
                    f,
                    "a drill of region {region}: {}{}",
                    outcome.name(),
                    reason_suffix(why)
                )
            }
            Self::PrimaryChanged {
                pool,
                node,
                timeline,
                before,
            } => {
                write!(
                    f,
                    "node {node} is now the primary of pool {pool}, instead of {before}; timeline {timeline}"
                )
            }
            Self::PrimariesRival { pool, nodes, timeline } => {
                let nodes: Vec<&str> = nodes.iter().map(NodeId::as_str).collect();
                let nodes = nodes.join(" and ");
                write!(
                    f,
                    "nodes {nodes} of pool {pool} all report to be primary, on timeline {timeline}: none of them gets \
                        new connections"
                )
            }
            Self::AlertRaised(alert) => write!(f, "{} alert: {}", alert.level.name(), alert.summary),
            Self::AlertCleared(alert) => {
                write!(f, "alert resolved: {}", alert.summary.trim_start_matches("resolved: "))
            }
            Self::VerdictChanged(judged) => judged.fmt(f),
            Self::LeaderChanged {
                leader: Some(leader),
                term,
            } => {
                write!(f, "peer {leader} is the leader of term {term}")
            }
            Self::LeaderChanged { leader: None, term } => write!(f, "no leader in term {term}"),
            Self::PeerStarted(PeerEvent { member, .. }) => write!(f, "peer {member} started"),
            Self::PeerStopped(PeerEvent { member, .. }) => write!(f, "peer {member} stopped"),
            Self::PeerLost(PeerEvent { member, .. }) => write!(f, "peer {member} is lost"),
            Self::PeerBack(PeerEvent { member, .. }) => write!(f, "peer {member} is back"),
            Self::CatalogChanged {
                revision,
                by,
                via,
                what,
            } => {
                write!(f, "the catalog is at revision {revision}: {what}, by ")?;
                // The leader also makes changes that nobody requested.
                if by.is_empty() {
                    write!(f, "peer {via}")
                } else {
                    write!(f, "{by} at peer {via}")
                }
            }
            Self::NodeTested { node, test, by } => write!(f, "{test} of node {node}, by {by}"),
            Self::HistoryDamaged { lost } => write!(f, "part of the history is damaged: {lost}"),
            Self::HistoryFailing { why } => write!(f, "the history cannot be written: {why}"),
            Self::HistoryBack { dropped: 0 } => write!(f, "the history can be written again; no records were lost"),
            Self::HistoryBack { dropped } => write!(f, "the history can be written again; {dropped} records were lost"),
            Self::AddressMoved { address, holder, cause } => {
                write!(f, "peer {holder} took floating address {address} ({cause})")
            }
            Self::PathEnded { member, direction, why } => {
                let way = if direction == "out" { "through" } else { "for" };
                write!(f, "the path for traffic {way} peer {member} ended: {why}")
            }
            Self::DataFolderCopied { member, why } => write!(f, "the data folder of peer {member} {why}"),
            Self::PeerRetired { member, by } => write!(f, "peer {member} was retired by {by}"),
            Self::InvitationUsed { member, address } => {
                write!(f, "{member} at {address} has got the cluster key by an invitation")
            }
            Self::UserChangeLost {
                user,
                loser,
                winner,
                is_removed,
            } => {
                let change = if *is_removed {
                    "removed the user"
                } else {
                    "set another one"
                };
                write!(
                    f,
                    "the password that {loser} set for user {user} was dropped: {winner} {change} meanwhile"
                )
            }
        }
    }
}

fn write_shift_begun(f: &mut fmt::Formatter<'_>, event: &ShiftEvent) -> fmt::Result {
    let ShiftEvent {
        region, stays_percent, ..
    } = event;
    let kind = event.shift.name();
    let why = reason_suffix(&event.why);
    write!(
        f,
        "traffic of region {region} is shifted to other regions, {stays_percent} % stay ({kind}){why}"
    )
}

fn write_shift_turned(f: &mut fmt::Formatter<'_>, event: &ShiftEvent) -> fmt::Result {
    let region = &event.region;
    let stays_percent = event.stays_percent;
    if stays_percent == 0 {
        let why = reason_suffix(&event.why);
        write!(f, "traffic of region {region} is shifted away again{why}")
    } else {
        write!(
            f,
            "traffic is returning to region {region}: {stays_percent} % stay there"
        )
    }
}

/// Returns `: reason` for the end of a message, or an empty text if the reason is empty.
fn reason_suffix(reason: &str) -> String {
    if reason.is_empty() {
        String::new()
    } else {
        format!(": {reason}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_accept_every_kind() {
        // The error lists all variants.
        let error = serde_json::from_str::<EventKind>(r#"{"kind": "?"}"#)
            .unwrap_err()
            .to_string();
        let mut variants: Vec<&str> = error.split('`').skip(3).step_by(2).collect();
        let mut kinds = EventKind::KINDS;
        variants.sort_unstable();
        kinds.sort_unstable();
        assert_eq!(variants, kinds);
    }

    #[test]
    fn a_change_of_the_catalog_names_its_author_or_else_the_leader() {
        for (by, author) in [("ada", "ada at peer ams-1"), ("", "peer ams-1")] {
            let (by, what) = (by.to_owned(), "shift region \"us\"".to_owned());
            let changed = EventKind::CatalogChanged {
                revision: 7,
                by,
                via: "ams-1".parse().unwrap(),
                what,
            };
            let expected = format!("the catalog is at revision 7: shift region \"us\", by {author}");
            assert_eq!(changed.to_string(), expected);
        }
    }
}
