//! Updates the addresses of nodes whose containers were restarted and got new ones, and records which nodes run in
//! containers.
//!
//! Otherwise requests would go to the container that has the old address now, perhaps one in another country. Peers
//! need the records after a start, and while the driver does not respond.
//!
//! An address that a user wrote is replaced only if the driver has found the container there before, or if it is in a
//! network of the container and belongs neither to the container nor to the gateway.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use evenkeel_cluster::catalog::{ContainerAddressChange, ManagedState, NodeContainer, PlanAttempt};
use evenkeel_core::model::bounds::{ATTEMPTS_MAX, LOCATED_CONTAINERS_MAX};
use evenkeel_core::model::{Host, Node, NodeId, PeerId, PlanId};

use super::copies::find_former_peers;
use super::facts::Facts;
use super::machine::Machine;
use super::output::{FailoverWrite, Output};

/// Minimum time between two writes about containers, so that a rejected write is not repeated at once.
const WRITE_AGAIN_AFTER: Duration = Duration::from_secs(2);
/// Time after the end of a plan during which the reports of drivers may be older than the plan.
const PLANNED_FOR: Duration = Duration::from_secs(15);
/// Time for which a container must be at the address of its node before it is recorded. By then, all peers know from
/// gossip that the driver has located it. Otherwise they would not use the address until they know.
const RECORDED_AFTER: Duration = Duration::from_secs(3);
/// Time for which a former peer of a node must not run it until the record no longer has this peer. A driver that has
/// just started may not have found its nodes yet.
const FORMER_RECORDED_FOR: Duration = Duration::from_secs(30);

/// Timers for writes about containers.
#[derive(Debug, Default)]
pub(super) struct ContainerTracker {
    written_at: Option<Instant>,
    /// Containers that the catalog has not recorded yet, each with the time since which it has been at its address.
    unrecorded: BTreeMap<NodeId, (NodeContainer, Instant)>,
    /// Ended plans that the catalog lists, each with the time at which this leader first saw its end.
    ended: BTreeMap<PlanId, Instant>,
}

impl Machine {
    /// Requests at most one catalog write: the new addresses of nodes whose containers have changed their address, or
    /// else the changes to the records of containers.
    pub(super) fn write_container_changes(&mut self, facts: &Facts<'_>, now: Instant, out: &mut Vec<Output>) {
        // Both calls update timers, so they run even if it is too early for another write.
        let recent_plans = self.containers.find_recent_plans(facts, now);
        let record_changes = self.containers.find_record_changes(facts, now);
        if let Some(written_at) = self.containers.written_at
            && now.saturating_duration_since(written_at) < WRITE_AGAIN_AFTER
        {
            return;
        }

        let address_changes: Vec<ContainerAddressChange> = container_nodes(facts, &recent_plans)
            .filter_map(|node| find_new_address(node, facts))
            .collect();
        let write = if !address_changes.is_empty() {
            FailoverWrite::Relocate(address_changes)
        } else if !record_changes.is_empty() {
            FailoverWrite::Containers(record_changes)
        } else {
            return;
        };
        self.containers.written_at = Some(now);
        out.push(Output::Write(write));
    }
}

impl ContainerTracker {
    /// Returns the plans that ended less than [`PLANNED_FOR`] ago. If the clock of an earlier leader was ahead, a plan
    /// seems to end in the future. Then the time since this leader first saw its end counts.
    pub(super) fn find_recent_plans(&mut self, facts: &Facts<'_>, now: Instant) -> BTreeSet<PlanId> {
        let before = std::mem::take(&mut self.ended);
        let mut recent = BTreeSet::new();
        for PlanAttempt { id, ended_ms, .. } in &facts.managed.attempts {
            let seen = before.get(id).copied().unwrap_or(now);
            self.ended.insert(*id, seen);
            let age = Duration::from_millis(facts.wall_now_ms.saturating_sub(*ended_ms));
            if age.max(now.saturating_duration_since(seen)) < PLANNED_FOR {
                recent.insert(*id);
            }
        }
        recent
    }

    /// Notes which containers the catalog has not recorded, and since when.
    fn update_unrecorded(&mut self, facts: &Facts<'_>, now: Instant) {
        // After a plan, a container is recorded as soon as it is at the new address of its node. An outdated report
        // still has it at another one.
        let recent = BTreeSet::new();
        let mut unrecorded = BTreeMap::new();
        for node in container_nodes(facts, &recent) {
            let Some(container) = find_unrecorded_container(node, facts) else {
                continue;
            };
            let since = match self.unrecorded.remove(&node.id) {
                Some((before, since)) if before == container => since,
                _ => now,
            };
            unrecorded.insert(node.id.clone(), (container, since));
        }
        self.unrecorded = unrecorded;
    }

    /// Returns the records of containers to write: new ones, and `None` for those whose driver was removed from the
    /// settings.
    fn find_record_changes(&mut self, facts: &Facts<'_>, now: Instant) -> BTreeMap<NodeId, Option<NodeContainer>> {
        self.update_unrecorded(facts, now);

        let records = &facts.managed.containers;
        let outdated = records
            .iter()
            .filter(|(id, container)| is_record_outdated(id, container, facts));
        let mut changes: BTreeMap<NodeId, Option<NodeContainer>> = outdated.map(|(id, _)| (id.clone(), None)).collect();

        let mut records_per_peer = count_records_per_peer(records);
        for (id, (container, since)) in &self.unrecorded {
            let old_record = records.get(id);
            if now.saturating_duration_since(*since) < recording_delay(old_record, container) {
                continue;
            }

            let is_new_for_peer = old_record.is_none_or(|old| old.executor != container.executor);
            if is_new_for_peer {
                let record_count = records_per_peer.entry(&container.executor).or_default();
                if *record_count >= LOCATED_CONTAINERS_MAX {
                    continue;
                }
                *record_count += 1;
            }
            changes.insert(id.clone(), Some(container.clone()));
        }
        changes
    }
}

fn count_records_per_peer(records: &BTreeMap<NodeId, NodeContainer>) -> BTreeMap<&PeerId, usize> {
    let mut records_per_peer: BTreeMap<&PeerId, usize> = BTreeMap::new();
    for container in records.values() {
        *records_per_peer.entry(&container.executor).or_default() += 1;
    }
    records_per_peer
}

/// Returns how long a new record has to wait before it is written to the catalog.
fn recording_delay(old_record: Option<&NodeContainer>, new_record: &NodeContainer) -> Duration {
    let drops_former_peer = old_record.is_some_and(|old| old.former.len() > new_record.former.len());
    if drops_former_peer {
        FORMER_RECORDED_FOR
    } else {
        RECORDED_AFTER
    }
}

/// Returns whether no peer can locate a recorded container any more, because its driver was removed from the settings
/// or no longer knows the addresses of its nodes, or because the peer runs an earlier version again.
fn is_record_outdated(id: &NodeId, container: &NodeContainer, facts: &Facts<'_>) -> bool {
    let Some(executor) = facts.executors.get(&container.executor) else {
        return false;
    };
    if executor.cannot_locate.contains(&container.driver) {
        return true;
    }
    match executor.drivers.get(&container.driver) {
        Some(nodes) => {
            let mut locations = facts.locations.get(id).into_iter().flatten();
            nodes.contains(id) && !locations.any(|(peer, _)| *peer == container.executor)
        }
        None => !executor.failing.contains_key(&container.driver),
    }
}

/// Returns the nodes whose containers a driver has reported, without those that a plan moves or has just moved.
fn container_nodes<'f>(facts: &'f Facts<'_>, recent: &'f BTreeSet<PlanId>) -> impl Iterator<Item = &'f Node> {
    let nodes = facts.catalog.nodes().map(|(_, node)| node);
    nodes.filter(move |node| facts.locations.contains_key(&node.id) && !had_recent_plan(node, recent, facts))
}

/// Returns the container at the address of a node, if the catalog has no record of it.
fn find_unrecorded_container(node: &Node, facts: &Facts<'_>) -> Option<NodeContainer> {
    let address = node.address.literal()?;
    let driver_of = |peer: &PeerId| {
        let mut drivers = facts.executors.get(peer)?.drivers.iter();
        drivers
            .find(|(_, nodes)| nodes.contains(&node.id))
            .map(|(driver, _)| driver.clone())
    };

    let mut located = Vec::new();
    for (peer, location) in facts.locations.get(&node.id)? {
        if location.is_reachable_at(address)
            && let Some(driver) = driver_of(peer)
        {
            located.push(NodeContainer {
                address: node.address.to_string(),
                executor: peer.clone(),
                driver,
                former: find_former_peers(&node.id, peer, facts),
            });
        }
    }

    // Several peers may reach the engine. The record changes only if its peer no longer locates the container.
    let is_recorded = facts
        .managed
        .containers
        .get(&node.id)
        .is_some_and(|record| located.contains(record));
    if is_recorded { None } else { located.into_iter().next() }
}

/// Returns whether a plan for a node is in progress or has just ended. The plan determines the node's address then, and
/// reports of drivers may be outdated.
pub(super) fn had_recent_plan(node: &Node, recent: &BTreeSet<PlanId>, facts: &Facts<'_>) -> bool {
    let ManagedState {
        nodes,
        started,
        plans,
        attempts,
        ..
    } = facts.managed;
    let is_recent = |attempt: &PlanAttempt| recent.contains(&attempt.id);
    let is_in_progress = plans.values().any(|plan| plan.node == node.id);
    if is_in_progress
        || attempts
            .iter()
            .any(|attempt| is_recent(attempt) && attempt.plan.node == node.id)
    {
        return true;
    }

    // `attempts` holds only the latest ended plans. If it is full and even its oldest entry is recent, a recent plan
    // may have been dropped. That plan could concern any node that was moved or started.
    let may_miss_recent_plans = attempts.len() >= ATTEMPTS_MAX && attempts.first().is_some_and(is_recent);
    let was_moved = nodes.get(&node.id).is_some_and(|managed| !managed.moves_ms.is_empty());
    may_miss_recent_plans && (was_moved || started.contains_key(&node.id))
}

/// Returns the change of address that a node needs if its container is no longer at the address in the catalog.
fn find_new_address(node: &Node, facts: &Facts<'_>) -> Option<ContainerAddressChange> {
    let managed = facts.managed.nodes.get(&node.id);
    let planned_executor = match managed.and_then(|managed| managed.moved.as_ref()) {
        // A move without a driver points the node away from its container on purpose.
        Some(moved) if moved.executor.is_none() => return None,
        Some(moved) => moved.executor.as_ref(),
        None => facts.managed.started.get(&node.id).map(|started| &started.executor),
    };
    let old_address = node.address.literal()?;

    // Several peers may have a container of the node. After a move or start, only the peer of that plan counts.
    let locations: Vec<_> = facts
        .locations
        .get(&node.id)?
        .iter()
        .filter(|(peer, _)| planned_executor.is_none_or(|planned| planned == peer))
        .collect();
    let is_still_there = locations
        .iter()
        .any(|(_, location)| location.is_reachable_at(old_address));
    if is_still_there {
        return None;
    }

    let is_address_from_driver = planned_executor.is_some();
    let follows_container = is_address_from_driver || may_replace_user_address(node, old_address, facts);
    let (executor, new_address) = locations
        .iter()
        .find_map(|(peer, location)| Some((peer, location.find_new_address(old_address, follows_container)?)))?;

    let mut address = node.address.clone();
    address.host = Host::Ip(new_address.ip());
    address.port = new_address.port();
    Some(ContainerAddressChange {
        node: node.id.clone(),
        from: node.address.to_string(),
        to: address.to_string(),
        executor: executor.clone(),
    })
}

/// Returns true if any new address of a node's container may replace the address that a user wrote. The user's address
/// may differ on purpose, for example to point to a proxy. So this requires that the address was the container's, or
/// that it now leads to another node.
fn may_replace_user_address(node: &Node, address: SocketAddr, facts: &Facts<'_>) -> bool {
    let record = facts.managed.containers.get(&node.id);
    let was_container_address = record.is_some_and(|record| record.is_at(&node.address));
    was_container_address || is_taken_by_other_node(address, &node.id, facts)
}

/// Returns whether a driver reports `address` as published by another node that has no container network.
fn is_taken_by_other_node(address: SocketAddr, node: &NodeId, facts: &Facts<'_>) -> bool {
    facts
        .locations
        .iter()
        .filter(|(id, _)| *id != node)
        .flat_map(|(_, locations)| locations)
        .any(|(_, location)| location.networks.is_empty() && location.published.contains(&address))
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::{Catalog, Pool, RegionName, Term};
    use evenkeel_core::sys;
    use evenkeel_driver::ContainerAddresses;
    use serde_json::json;

    use super::*;
    use crate::failover::facts::ExecutorFacts;

    struct Cluster {
        catalog: Catalog,
        managed: ManagedState,
        /// Published address of the container of node `fr`.
        published: &'static str,
        /// The only driver of the peer `ams-1`.
        driver: &'static str,
        /// True if `ams-1` runs a version that does not report the addresses of containers.
        is_old: bool,
        /// True if the driver does not know the addresses of its nodes.
        cannot_locate: bool,
    }

    impl Cluster {
        fn new() -> Self {
            let mut pool = Pool::new("exits".parse().unwrap());
            pool.nodes
                .push(Node::new("fr".parse().unwrap(), "10.0.0.7:32800".parse().unwrap()));
            let catalog = Catalog::new(vec![pool]).unwrap();
            Self {
                catalog,
                managed: ManagedState::default(),
                published: "10.0.0.7:32800",
                driver: "exits",
                is_old: false,
                cannot_locate: false,
            }
        }

        /// Records that the container was at the address of its node.
        fn record_container(&mut self) {
            let (address, executor) = ("10.0.0.7:32800".to_owned(), "ams-1".parse().unwrap());
            let container = NodeContainer {
                address,
                executor,
                driver: "exits".parse().unwrap(),
                former: BTreeMap::new(),
            };
            self.managed.containers.insert("fr".parse().unwrap(), container);
        }

        /// Returns what the leader writes to the catalog at this time.
        fn write(&self, machine: &mut Machine, now: Instant) -> Option<FailoverWrite> {
            let (fr, ams): (NodeId, PeerId) = ("fr".parse().unwrap(), "ams-1".parse().unwrap());
            let location = ContainerAddresses {
                networks: Vec::new(),
                published: vec![self.published.parse().unwrap()],
            };
            let drivers = [(self.driver.parse().unwrap(), [fr.clone()].into())].into();
            let cannot_locate = self
                .cannot_locate
                .then(|| self.driver.parse().unwrap())
                .into_iter()
                .collect();
            let executor = ExecutorFacts {
                drivers,
                cannot_locate,
                ..ExecutorFacts::default()
            };
            let facts = Facts {
                home: &RegionName::default(),
                peer_regions: BTreeSet::new(),
                term: Term::default(),
                revision: 1,
                catalog: &self.catalog,
                managed: &self.managed,
                nodes: BTreeMap::new(),
                regions: BTreeMap::new(),
                requests: BTreeMap::new(),
                executors: [(ams.clone(), executor)].into(),
                locations: [(fr, if self.is_old { Vec::new() } else { vec![(ams, location)] })].into(),
                is_checked: true,
                wall_now_ms: 0,
            };
            let mut out = Vec::new();
            machine.write_container_changes(&facts, now, &mut out);
            assert!(out.len() <= 1, "{out:?}");
            match out.pop() {
                Some(Output::Write(write)) => Some(write),
                _ => None,
            }
        }
    }

    #[test]
    fn a_container_is_recorded_and_its_published_port_is_followed_from_then_on() {
        let (mut cluster, mut machine, start) = (Cluster::new(), Machine::default(), sys::now());
        let at = |seconds: u64| start + Duration::from_secs(seconds);
        assert_eq!(cluster.write(&mut machine, at(0)), None);
        assert_eq!(
            cluster.write(&mut machine, at(2)),
            None,
            "other peers may not know the location yet"
        );
        let Some(FailoverWrite::Containers(recorded)) = cluster.write(&mut machine, at(3)) else {
            panic!("the container is not recorded");
        };
        let (id, container) = recorded.into_iter().next().unwrap();
        let container = container.unwrap();
        assert_eq!(
            (id.as_str(), &*container.address, container.driver.as_str()),
            ("fr", "10.0.0.7:32800", "exits")
        );
        cluster.managed.containers.insert(id.clone(), container);
        assert_eq!(cluster.write(&mut machine, at(60)), None, "nothing has changed");

        cluster.published = "10.0.0.7:32801";
        let Some(FailoverWrite::Relocate(relocated)) = cluster.write(&mut machine, at(70)) else {
            panic!("the node does not follow its container");
        };
        assert_eq!(
            (&*relocated[0].from, &*relocated[0].to),
            ("10.0.0.7:32800", "10.0.0.7:32801")
        );
        cluster.published = "10.0.9.9:3128";
        let Some(FailoverWrite::Relocate(relocated)) = cluster.write(&mut machine, at(75)) else {
            panic!("the node does not follow its process to another IP address");
        };
        assert_eq!(&*relocated[0].to, "10.0.9.9:3128");

        cluster.published = "10.0.0.7:32800";
        let removed = Some(FailoverWrite::Containers([(id, None)].into()));
        cluster.is_old = true;
        assert_eq!(
            cluster.write(&mut machine, at(80)),
            removed,
            "no peer reports the address"
        );
        (cluster.is_old, cluster.driver) = (false, "renamed");
        assert_eq!(
            cluster.write(&mut machine, at(90)),
            removed,
            "the driver is not in the settings any more"
        );
        (cluster.cannot_locate, cluster.driver) = (true, "exits");
        assert_eq!(
            cluster.write(&mut machine, at(100)),
            removed,
            "the driver no longer locates its nodes"
        );
    }

    /// Returns the end of a move.
    fn moved(node: &str, ended_ms: u64) -> PlanAttempt {
        let attempt = json!({
            "id": "i30", "outcome": "done", "ended_ms": ended_ms, "plan": "move", "node": node, "pool": "exits",
            "region": "de", "step": "finish", "trigger": "verdict_down",
        });
        serde_json::from_value(attempt).unwrap()
    }

    #[test]
    fn a_move_by_a_leader_whose_clock_was_ahead_delays_a_new_address_only_briefly() {
        let (mut cluster, mut machine, start) = (Cluster::new(), Machine::default(), sys::now());
        let at = |seconds: u64| start + Duration::from_secs(seconds);
        cluster.record_container();
        cluster.managed.attempts = vec![moved("fr", 3_600_000)];
        cluster.published = "10.0.0.7:32801";
        assert_eq!(cluster.write(&mut machine, at(0)), None);
        assert_eq!(
            cluster.write(&mut machine, at(14)),
            None,
            "the report of the driver may be older than the move"
        );
        let Some(FailoverWrite::Relocate(relocated)) = cluster.write(&mut machine, at(15)) else {
            panic!("the node does not follow its container");
        };
        assert_eq!(&*relocated[0].to, "10.0.0.7:32801");
    }

    /// Until then, the address is not protected if the container restarts while its driver does not respond.
    #[test]
    fn a_container_is_recorded_shortly_after_the_move_of_its_node() {
        let (mut cluster, mut machine, start) = (Cluster::new(), Machine::default(), sys::now());
        cluster.managed.attempts = vec![moved("fr", 0)];
        assert_eq!(cluster.write(&mut machine, start), None);
        let write = cluster.write(&mut machine, start + RECORDED_AFTER);
        assert!(matches!(write, Some(FailoverWrite::Containers(_))), "{write:?}");
    }

    /// While many plans end at once, those of the last seconds are not all listed.
    #[test]
    fn a_node_that_was_moved_waits_until_all_recent_plans_are_listed() {
        for (count, was_moved, is_written) in [
            (ATTEMPTS_MAX, true, false),
            (ATTEMPTS_MAX, false, true),
            (ATTEMPTS_MAX - 1, true, true),
        ] {
            let (mut cluster, mut machine, start) = (Cluster::new(), Machine::default(), sys::now());
            cluster.managed.attempts = vec![moved("de", 0); count];
            if was_moved {
                cluster
                    .managed
                    .nodes
                    .entry("fr".parse().unwrap())
                    .or_default()
                    .moves_ms
                    .push(0);
            }
            cluster.record_container();
            cluster.published = "10.0.0.7:32801";
            let write = cluster.write(&mut machine, start);
            assert_eq!(write.is_some(), is_written, "{count} plans, moved: {was_moved}");
        }
    }
}
