//! Checks plans against constraints. Each constraint is a row of one table.

use evenkeel_cluster::catalog::{FailedMove, Plan};
use evenkeel_core::model::{
    AdminState, AlertCondition, DriverName, FailoverPolicy, NodeId, PeerId, PlanKind, PlanOutcome, Pool, RegionName,
    Verdict,
};
use evenkeel_core::report::format_count;

use super::facts::{ExecutorFacts, Facts, scaled_regions};
use super::lost_nodes::LostNodes;
use super::trigger::{FORCED, REMEDY, VERDICT_DOWN};

/// A plan that was requested, as it is checked against the constraints.
#[derive(Clone, Copy, Debug)]
pub(super) struct PlanProposal<'a> {
    /// Kind of the requested plan: move, start or stop.
    pub plan: PlanKind,
    /// Node of the plan; `None`: a new node is started.
    pub node: Option<&'a NodeId>,
    /// Pool of the node that is moved, started or stopped.
    pub pool: &'a Pool,
    /// Region of the node that is moved, started or stopped.
    pub region: &'a RegionName,
    /// Driver that carries out the plan; `None`: the plan only changes the catalog.
    pub driver: Option<&'a DriverName>,
    /// Name of the trigger of the plan.
    pub trigger: &'a str,
    /// True if the limits on how often a node moves do not apply.
    pub ignores_limits: bool,
    /// Nodes that do not count toward `min_nodes` and `max_nodes`.
    pub lost: &'a LostNodes,
}

/// A constraint that a requested plan violates.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct ConstraintViolation {
    /// Name of the violated constraint, such as `moves_per_hour`.
    pub constraint: &'static str,
    /// Explanation of the violation, for users.
    pub reason: String,
}

/// Plans to which a constraint applies.
#[derive(Clone, Copy, PartialEq)]
enum ConstraintScope {
    /// The constraint applies to all plans.
    All,
    /// The constraint applies to plans that no operator requested, remedies of alerts included.
    Unforced,
    /// The constraint applies to plans that neither an operator nor an alert requested.
    Automatic,
    /// The constraint applies to plans that do not ignore limits.
    Limited,
}

struct Constraint {
    name: &'static str,
    plans: &'static [PlanKind],
    scope: ConstraintScope,
    check: fn(&PlanProposal<'_>, &Facts<'_>) -> Option<String>,
}

pub(super) const HOUR_MS: u64 = 3_600_000;
/// Name of the constraint that only one plan is in progress in a region.
pub(super) const ONE_PLAN_IN_A_REGION: &str = "one_plan_in_a_region";

const ROWS: [Constraint; 16] = [
    Constraint {
        name: "settled",
        plans: &[PlanKind::Move, PlanKind::Start, PlanKind::Stop],
        scope: ConstraintScope::Automatic,
        check: |_, facts| {
            (!facts.is_checked).then(|| "not every node has been checked yet; try again in a moment".to_owned())
        },
    },
    Constraint {
        name: ONE_PLAN_IN_A_REGION,
        plans: &[PlanKind::Move, PlanKind::Start, PlanKind::Stop],
        scope: ConstraintScope::All,
        check: |proposal, facts| {
            let running = facts.managed.plan_in(proposal.region)?;
            Some(format!("plan {running} is running in region \"{}\"", proposal.region))
        },
    },
    Constraint {
        name: "abandoned",
        plans: &[PlanKind::Move, PlanKind::Stop],
        scope: ConstraintScope::All,
        check: |proposal, facts| {
            let (id, _) = facts
                .managed
                .plans
                .iter()
                .find(|(_, plan)| Some(&plan.node) == proposal.node)?;
            Some(format!(
                "plan {id} of the node was abandoned; check the node, then run `evenkeel failover resolve {id}`"
            ))
        },
    },
    Constraint {
        name: "enabled",
        plans: &[PlanKind::Move],
        scope: ConstraintScope::Automatic,
        check: |proposal, _| {
            let enabled = proposal.pool.failover.as_ref().is_some_and(|failover| failover.enabled);
            (!enabled).then(|| format!("failover of pool \"{}\" is not enabled", proposal.pool.name))
        },
    },
    Constraint {
        name: "enabled",
        plans: &[PlanKind::Start, PlanKind::Stop],
        scope: ConstraintScope::Automatic,
        check: |proposal, _| {
            let enabled = proposal.pool.scaling.as_ref().is_some_and(|scaling| scaling.enabled);
            (!enabled).then(|| format!("scaling of pool \"{}\" is not enabled", proposal.pool.name))
        },
    },
    Constraint {
        name: "operator",
        plans: &[PlanKind::Move, PlanKind::Stop],
        scope: ConstraintScope::Unforced,
        check: |proposal, facts| {
            let managed = facts.managed.nodes.get(proposal.node?)?;
            managed
                .is_draining()
                .then(|| "an operator has set the node to draining".to_owned())
        },
    },
    Constraint {
        name: "only_node",
        plans: &[PlanKind::Move, PlanKind::Stop],
        scope: ConstraintScope::All,
        check: |proposal, facts| {
            // A driver stops the node before it starts it elsewhere. A slow node is better than none, but one without
            // CPU time or memory soon fails.
            if proposal.driver.is_none() || proposal.trigger != REMEDY {
                return None;
            }
            let id = proposal.node.filter(|id| !is_overloaded(id, facts))?;
            is_only_usable_node(id, proposal.pool, proposal.region, facts).then(|| {
                format!(
                    "no other node of the pool works in region \"{}\", so its clients would have none during the move; \
                        add a node or `scaling`",
                    proposal.region
                )
            })
        },
    },
    Constraint {
        name: "moves_per_hour",
        plans: &[PlanKind::Move],
        scope: ConstraintScope::Limited,
        check: |proposal, facts| {
            let most = failover_policy(proposal).moves_per_hour;
            let ages = move_ages_ms(proposal, facts)
                .filter(|age| *age < HOUR_MS)
                .collect::<Vec<_>>();
            let count = u32::try_from(ages.len()).unwrap_or(u32::MAX);
            // The next move is allowed once fewer than `most` moves are within the last hour.
            let counted = usize::try_from(most).ok().and_then(|most| ages.len().checked_sub(most));
            let left_s = counted
                .and_then(|at| ages.get(at))
                .map_or(0, |age| (HOUR_MS - age).div_ceil(1_000));
            (count >= most).then(|| {
                format!(
                    "the node was moved {count} times in the last hour, and {most} are allowed; possible again in \
                        {left_s} s"
                )
            })
        },
    },
    Constraint {
        name: "cooldown",
        plans: &[PlanKind::Move],
        scope: ConstraintScope::Limited,
        check: |proposal, facts| {
            let cooldown_ms = u64::try_from(failover_policy(proposal).cooldown.as_millis()).unwrap_or(u64::MAX);
            let last = move_ages_ms(proposal, facts).last()?;
            let left_s = cooldown_ms.saturating_sub(last).div_ceil(1_000);
            (left_s > 0).then(|| {
                format!(
                    "{}; possible again in {left_s} s",
                    describe_last_move(proposal, last / 1_000, facts)
                )
            })
        },
    },
    Constraint {
        name: "executor",
        plans: &[PlanKind::Move, PlanKind::Start, PlanKind::Stop],
        scope: ConstraintScope::All,
        check: |proposal, facts| {
            let driver = proposal.driver?;
            let may_act = |executor: &&ExecutorFacts| !executor.is_retired || proposal.plan != PlanKind::Start;
            let mut executors = facts.executors.values().filter(may_act);
            let has = executors.any(|executor| executor.drivers.contains_key(driver));
            (!has).then(|| match find_driver_error(driver, facts) {
                Some((peer, error)) => format!("driver \"{driver}\" of peer \"{peer}\" does not work: {error}"),
                None => {
                    format!(
                        "no reachable peer has a driver \"{driver}\"; check the [[driver]] in the files of the peers"
                    )
                }
            })
        },
    },
    Constraint {
        name: "executor_in_region",
        plans: &[PlanKind::Start],
        scope: ConstraintScope::All,
        check: |proposal, facts| {
            let driver = proposal.driver?;
            let region = proposal.region;
            // The traffic of the node would leave from the machine of its peer.
            let mut executors = facts
                .executors
                .values()
                .filter(|executor| executor.drivers.contains_key(driver));
            let is_elsewhere =
                executors.all(|executor| executor.is_outside(region) && executor.ignoring_regions.contains(driver));
            (is_elsewhere && !facts.has_server_in(proposal.pool, region)).then(|| {
                format!(
                    "region \"{region}\" has no [[server]], and all peers with a working driver \"{driver}\" are in \
                        other regions; add a [[server]], or a peer in this region that has the driver"
                )
            })
        },
    },
    Constraint {
        name: "owner",
        plans: &[PlanKind::Move, PlanKind::Stop],
        scope: ConstraintScope::All,
        check: |proposal, facts| {
            let driver = proposal.driver?;
            let node = proposal.node?;
            let owner = find_unavailable_owner(node, driver, facts)?;
            // If the owner is gone and the node is down, another peer may take the node over. If the node were up, it
            // would run twice.
            let is_down = facts.nodes.get(node).is_some_and(|node| node.verdict == Verdict::Down);
            let may_go_on = proposal.plan == PlanKind::Move && is_down;
            (!may_go_on).then(|| {
                let error = facts
                    .executors
                    .get(&owner)
                    .and_then(|executor| executor.failing.get(driver));
                let cause = match error {
                    Some(error) => format!("its driver \"{driver}\" does not work: {error}"),
                    None => format!("it is unreachable or has no driver \"{driver}\""),
                };
                format!("only peer \"{owner}\" can do this, because it runs the node, but {cause}")
            })
        },
    },
    Constraint {
        name: "region_is_whole",
        plans: &[PlanKind::Stop],
        scope: ConstraintScope::Automatic,
        check: |proposal, facts| {
            // A node that is down does not help when the traffic returns, and may have to make room for another one.
            if proposal.trigger == VERDICT_DOWN {
                return None;
            }
            let region = proposal.region;
            let shift = facts.managed.shifts.get(region)?;
            Some(format!(
                "traffic of region \"{region}\" is shifted to other regions ({}), and its nodes are needed when it \
                    returns",
                shift.kind.name()
            ))
        },
    },
    Constraint {
        name: "max_nodes",
        plans: &[PlanKind::Start],
        scope: ConstraintScope::All,
        check: |proposal, facts| {
            let most = proposal.pool.scaling.as_ref()?.max_nodes;
            let count = count_nodes_in_region(proposal, facts);
            (count >= most).then(|| {
                let nodes = format_count(count, "node");
                format!(
                    "the pool has {nodes} in region \"{}\", and max_nodes is {most}",
                    proposal.region
                )
            })
        },
    },
    Constraint {
        name: "min_nodes",
        plans: &[PlanKind::Stop],
        scope: ConstraintScope::All,
        check: |proposal, facts| {
            let scaling = proposal.pool.scaling.as_ref()?;
            let least = scaling.min_nodes;
            let count = count_nodes_in_region(proposal, facts);
            // In other regions, a pool needs none of the nodes that were started earlier.
            let is_scaled = scaled_regions(proposal.pool, scaling, facts).contains(proposal.region);
            // Another node starts in place of one that is down, or whose machine is about to go.
            let may_go = |id: &NodeId| {
                facts.runs_at_retired_peer(id) && !is_only_usable_node(id, proposal.pool, proposal.region, facts)
            };
            let is_replaced = proposal.trigger == VERDICT_DOWN || proposal.node.is_some_and(may_go);
            (count <= least && is_scaled && !is_replaced).then(|| {
                let nodes = format_count(count, "node");
                format!(
                    "the pool has {nodes} in region \"{}\", and min_nodes is {least}",
                    proposal.region
                )
            })
        },
    },
    Constraint {
        name: "region_is_well",
        plans: &[PlanKind::Stop],
        scope: ConstraintScope::Automatic,
        check: |proposal, facts| {
            if proposal.trigger == VERDICT_DOWN {
                return None;
            }
            let siblings = proposal
                .pool
                .nodes
                .iter()
                .filter(|node| facts.region_of(node) == proposal.region);
            let unwell = siblings
                .filter(|node| !proposal.lost.contains(&node.id))
                .filter(|node| Some(&node.id) != proposal.node && node.admin == AdminState::Enabled && !node.backup)
                .find(|node| !facts.nodes.get(&node.id).is_some_and(|facts| facts.is_usable))?;
            Some(format!("node \"{}\" of the region is not usable", unwell.id))
        },
    },
];

/// Returns the first constraint that a requested plan violates.
pub(super) fn find_violation(proposal: &PlanProposal<'_>, facts: &Facts<'_>) -> Option<ConstraintViolation> {
    for row in &ROWS {
        let is_in_scope = match row.scope {
            ConstraintScope::All => true,
            ConstraintScope::Unforced => proposal.trigger != FORCED,
            ConstraintScope::Automatic => ![FORCED, REMEDY].contains(&proposal.trigger),
            ConstraintScope::Limited => !proposal.ignores_limits,
        };
        if is_in_scope
            && row.plans.contains(&proposal.plan)
            && let Some(reason) = (row.check)(proposal, facts)
        {
            return Some(ConstraintViolation {
                constraint: row.name,
                reason,
            });
        }
    }
    None
}

fn failover_policy(proposal: &PlanProposal<'_>) -> FailoverPolicy {
    proposal.pool.failover.clone().unwrap_or_default()
}

/// Describes the last move of a node, which began `ago_s` seconds ago, by its outcome.
fn describe_last_move(proposal: &PlanProposal<'_>, ago_s: u64, facts: &Facts<'_>) -> String {
    let failed_move = proposal.node.and_then(|node| {
        let begun_ms = *facts.managed.nodes.get(node)?.moves_ms.last()?;
        facts.managed.failed_move(node, begun_ms)
    });
    let Some(FailedMove { outcome, failure, .. }) = failed_move else {
        return format!("the node was moved {ago_s} s ago");
    };
    let how = match outcome {
        PlanOutcome::RolledBack => "was rolled back",
        _ => "failed and could not be rolled back",
    };
    let why = failure.map(|why| format!(" ({why})")).unwrap_or_default();
    format!("the last move of the node, {ago_s} s ago, {how}{why}")
}

/// Returns the time since each move of a node in milliseconds, the oldest move first. If the clock of an earlier leader
/// was ahead, the time is 0. Moves that are more than a day in the future are ignored, because that clock was wrong.
fn move_ages_ms(proposal: &PlanProposal<'_>, facts: &Facts<'_>) -> impl Iterator<Item = u64> {
    let now_ms = facts.wall_now_ms;
    let managed = proposal.node.and_then(|node| facts.managed.nodes.get(node));
    let mut moves = managed.map(|managed| managed.moves_ms.clone()).unwrap_or_default();

    // The limits keep a node from wandering. Work on its servers must not cost it the move after a failure.
    if proposal.trigger != FORCED {
        let plans = facts.managed.attempts.iter().map(|attempt| &attempt.plan);
        for plan in plans.filter(|plan| plan.trigger == FORCED && Some(&plan.node) == proposal.node) {
            moves.retain(|at_ms| *at_ms != plan.at_ms());
        }
    }
    moves
        .into_iter()
        .filter(move |at_ms| at_ms.saturating_sub(now_ms) < 24 * HOUR_MS)
        .map(move |at_ms| now_ms.saturating_sub(at_ms))
}

/// Returns whether `moves_per_hour` or `cooldown` forbids a move.
pub(super) fn exceeds_move_limits(proposal: &PlanProposal<'_>, facts: &Facts<'_>) -> bool {
    let mut limits = ROWS.iter().filter(|row| row.scope == ConstraintScope::Limited);
    limits.any(|row| (row.check)(proposal, facts).is_some())
}

/// Returns whether an active alert says that a node uses too much CPU or memory.
fn is_overloaded(id: &NodeId, facts: &Facts<'_>) -> bool {
    facts
        .managed
        .alerts
        .values()
        .filter(|managed| managed.cleared_ms.is_none())
        .any(|managed| {
            let is_about_load =
                [AlertCondition::Cpu, AlertCondition::Memory].contains(&managed.alert.subject.condition);
            is_about_load && managed.alert.of.iter().any(|name| name == id.as_str())
        })
}

/// Returns whether a node can get requests, and no other node of its pool in the region can.
pub(super) fn is_only_usable_node(id: &NodeId, pool: &Pool, region: &RegionName, facts: &Facts<'_>) -> bool {
    let mut others = pool
        .nodes
        .iter()
        .filter(|node| node.id != *id && facts.region_of(node) == region);
    let is_usable = |id: &NodeId| facts.nodes.get(id).is_some_and(|node| node.is_usable);
    is_usable(id) && !others.any(|node| is_usable(&node.id))
}

/// Counts the nodes that a pool has in a region, without backup nodes and lost ones.
fn count_nodes_in_region(proposal: &PlanProposal<'_>, facts: &Facts<'_>) -> u32 {
    let pool = facts.catalog.pool(&proposal.pool.name);
    let nodes = pool.map(|pool| &pool.nodes[..]).unwrap_or_default();
    let count = pool.map_or(0, |pool| proposal.lost.count_remaining(pool, proposal.region, facts));

    // A node that is being started counts too, even if the outcome of its plan is unknown.
    let is_coming = |plan: &&Plan| {
        plan.kind == PlanKind::Start
            && plan.pool == proposal.pool.name
            && plan.region == *proposal.region
            && nodes.iter().all(|node| node.id != plan.node)
    };
    let coming = facts.managed.plans.values().filter(is_coming).count();
    count.saturating_add(u32::try_from(coming).unwrap_or(u32::MAX))
}

/// Returns the peer whose driver runs a node: the one that the last plan used, or else any peer whose driver has the
/// node. After a machine was replaced and has returned, its driver may still have a copy of the node.
pub(super) fn find_owner(id: &NodeId, driver: &DriverName, facts: &Facts<'_>) -> Option<PeerId> {
    let has_node = |executor: &ExecutorFacts| executor.drivers.get(driver).is_some_and(|nodes| nodes.contains(id));
    let recorded = find_recorded_owner(id, driver, facts);
    if let Some(peer) = &recorded
        && facts.executors.get(peer).is_some_and(has_node)
    {
        return recorded;
    }

    let found = facts.executors.iter().find(|(_, executor)| has_node(executor));
    found.map(|(peer, _)| peer.clone()).or(recorded)
}

/// Returns the peer that has moved, started or located a node, according to the catalog.
fn find_recorded_owner(id: &NodeId, driver: &DriverName, facts: &Facts<'_>) -> Option<PeerId> {
    // A record is outdated once users give the node another address. A node that has left the catalog with its pool
    // still runs at the recorded address.
    let is_still_valid = |recorded_address: &str| {
        facts
            .node(id)
            .is_none_or(|(_, node)| node.address.to_string() == recorded_address)
    };
    let moved = facts.managed.nodes.get(id).and_then(|managed| managed.moved.as_ref());
    if let Some(moved) = moved
        && is_still_valid(&moved.address)
        && moved.executor.is_some()
    {
        return moved.executor.clone();
    }

    if let Some(started) = facts.managed.started.get(id) {
        return Some(started.executor.clone());
    }

    // The peer may have located a node that no plan has touched.
    let record = facts.managed.containers.get(id)?;
    let is_current = record.driver == *driver && is_still_valid(&record.address);
    is_current.then(|| record.executor.clone())
}

/// Returns the error of a driver that does not work, with its peer.
fn find_driver_error<'f>(driver: &DriverName, facts: &'f Facts<'_>) -> Option<(&'f PeerId, &'f str)> {
    facts
        .executors
        .iter()
        .find_map(|(peer, executor)| Some((peer, executor.failing.get(driver)?.as_str())))
}

/// Returns the peer whose driver runs a node, if this peer is unreachable or its driver does not work.
pub(super) fn find_unavailable_owner(id: &NodeId, driver: &DriverName, facts: &Facts<'_>) -> Option<PeerId> {
    let has_driver = |peer: &PeerId| {
        facts
            .executors
            .get(peer)
            .is_some_and(|peer| peer.drivers.contains_key(driver))
    };
    find_owner(id, driver, facts).filter(|owner| !has_driver(owner))
}
