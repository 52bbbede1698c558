//! Regions that are down or full, or whose traffic is shifted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use evenkeel_cluster::catalog::{ManagedShift, ManagedState};
use evenkeel_cluster::gossip::PeerRow;
use evenkeel_cluster::state::State;
use evenkeel_core::model::RegionName;
use evenkeel_core::report::format_count;
use evenkeel_core::view::{NodeView, PoolView, View};

use super::now::Now;
use super::problem::{Problem, ProblemCode, Severity};

/// The status of the nodes that a region's pools have in other regions, so that no text promises their help
/// where there is none.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum OtherRegionsStatus {
    /// The pools have no nodes in other regions.
    Missing,
    /// None of the nodes in other regions is usable.
    Down,
    /// At least one node in another region is usable.
    Usable,
}

impl OtherRegionsStatus {
    /// Returns the status of the nodes in other regions that could serve the requests of `region`.
    pub fn from_view(view: &View, region: &RegionName) -> Self {
        let is_here = |node: &Arc<NodeView>| view.region_of(node.settings()) == region;
        let has_nodes_here = |pool: &Arc<PoolView>| pool.nodes.iter().any(is_here);
        // The clients of a region without nodes use any pool.
        let is_empty = !view.pools().any(has_nodes_here);
        let pools = view.pools().filter(|pool| is_empty || has_nodes_here(pool));
        let elsewhere = pools.flat_map(|pool| &pool.nodes).filter(|node| !is_here(node));
        elsewhere.fold(Self::Missing, |found, node| match found {
            Self::Usable => found,
            _ if node.is_usable() => Self::Usable,
            _ => Self::Down,
        })
    }
}

/// Finds the other regions that have lost all their peers and nodes. Each causes many other problems.
pub fn dead_regions(view: &View, state: &State, now: Now) -> Vec<Problem> {
    let lost = state.lost_peers(now.at);
    let mut regions: BTreeMap<&RegionName, Vec<&PeerRow>> = BTreeMap::new();
    for row in state.peers.iter().filter(|row| !row.is_transient) {
        if let Some(region) = row
            .region
            .as_ref()
            .filter(|region| **region != state.members.own().region)
        {
            regions.entry(region).or_default().push(row);
        }
    }
    // A peer that reaches nobody is more likely cut off itself. The line to a private region has its own problems.
    if regions.len() > 1 && state.members.is_alone() {
        return Vec::new();
    }
    regions.retain(|region, rows| {
        !state.applied.catalog.is_private(region) && rows.iter().all(|row| lost.contains(&row.id))
    });

    let mut problems = Vec::new();
    for (region, rows) in regions {
        let nodes = view.pools().flat_map(|pool| &pool.nodes);
        let nodes: Vec<_> = nodes.filter(|node| view.region_of(node.settings()) == region).collect();
        // Without nodes, the problem of the missing peers says all.
        if nodes.is_empty() || nodes.iter().any(|node| node.is_usable()) {
            continue;
        }

        let message = format!(
            "Region {region} is down: it has {} and {}, and none responds.",
            format_count(rows.len(), "peer"),
            format_count(nodes.len(), "node")
        );
        let effect = match OtherRegionsStatus::from_view(view, region) {
            OtherRegionsStatus::Usable => "Requests that reach other peers go to the nodes of other regions.",
            OtherRegionsStatus::Missing | OtherRegionsStatus::Down => "No other region can serve its pools.",
        };
        let advice = format!("{effect} Check its machines and network. Most other problems follow from this one.");
        problems.push(Problem {
            region: Some(region.clone()),
            since_ms: rows.iter().map(|row| now.ms_at(row.heard)).max(),
            ..Problem::new(ProblemCode::RegionDown, message, advice)
        });
    }
    problems
}

/// Finds the regions that get nearly as many requests as their capacity or more, and those that are shifted.
pub fn region_problems(view: &View, managed: &ManagedState, now: Instant) -> Vec<Problem> {
    // A region without a usable node is down, and not full.
    let is_served = |region: &RegionName| {
        let mut nodes = view.pools().flat_map(|pool| &pool.nodes);
        nodes.any(|node| node.is_usable() && view.region_of(node.settings()) == region)
    };
    let others = |region: &RegionName| OtherRegionsStatus::from_view(view, region);

    let mut problems = Vec::new();
    for (region, load) in view.region_loads(now) {
        if !load.accepts_guests && is_served(&region) {
            problems.push(region_full(&region, load.demand, load.capacity, others(&region)));
        }
    }
    for (region, shift) in &managed.shifts {
        problems.push(region_shifted(region, shift, others(region)));
    }
    problems
}

fn region_full(region: &RegionName, demand: f64, capacity: f64, others: OtherRegionsStatus) -> Problem {
    let is_over = demand > capacity;
    let (severity, state) = if is_over {
        (Severity::Warning, "full")
    } else {
        (Severity::Notice, "nearly full")
    };
    let effect = match (is_over, others) {
        (true, OtherRegionsStatus::Usable) => "The others go to other regions if these have room. ",
        (true, OtherRegionsStatus::Missing | OtherRegionsStatus::Down) => "The others are rejected. ",
        (false, OtherRegionsStatus::Usable | OtherRegionsStatus::Down) => "It takes no requests of other regions. ",
        (false, OtherRegionsStatus::Missing) => "",
    };
    let message = format!("Region {region} is {state}: it gets {demand:.0} requests/s and can serve {capacity:.0}.");
    let advice = format!("{effect}Add nodes to the region, or raise its capacity if the nodes can do more.");
    Problem {
        severity,
        region: Some(region.clone()),
        ..Problem::new(ProblemCode::RegionFull, message, advice)
    }
}

fn region_shifted(region: &RegionName, shift: &ManagedShift, others: OtherRegionsStatus) -> Problem {
    let ManagedShift {
        to,
        stays_percent,
        by,
        why,
        at_ms,
        until_ms,
        ..
    } = shift;
    let to = to
        .as_ref()
        .map_or_else(|| "to other regions".to_owned(), |to| format!("to region {to}"));
    let part = if *stays_percent == 0 {
        String::new()
    } else {
        format!(", {stays_percent} % stays")
    };
    let by = if by.is_empty() {
        String::new()
    } else {
        format!(" by {by}")
    };
    let why = if why.is_empty() {
        String::new()
    } else {
        format!(": {why}")
    };

    // The last step of a return gives the region all its traffic, and watches it for errors.
    let is_back = *stays_percent >= 100;
    let message = match others {
        _ if is_back => format!("Region {region} gets all its traffic, but its shift has not ended yet."),
        OtherRegionsStatus::Usable => format!("Traffic of region {region} is shifted {to}{by}{part}{why}."),
        OtherRegionsStatus::Missing | OtherRegionsStatus::Down => {
            format!("Traffic of region {region} was shifted{by}, but stays there: no other region can serve it.")
        }
    };
    let advice = if is_back && shift.is_returning {
        "The shift ends by itself if the region stays healthy."
    } else {
        "Return the traffic when the region is ready."
    };
    let problem = Problem::new(ProblemCode::RegionShifted, message, advice);
    Problem {
        region: Some(region.clone()),
        since_ms: Some(*at_ms),
        until_ms: *until_ms,
        ..problem
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn traffic_that_has_returned_is_not_called_shifted() {
        let shift = json!({
            "kind": "lost", "begun": 1, "stays_percent": 100, "is_returning": true, "at_ms": 5, "step_ms": 5,
            "by": "", "why": "",
        });
        let shift: ManagedShift = serde_json::from_value(shift).unwrap();

        let problem = region_shifted(&"us".parse().unwrap(), &shift, OtherRegionsStatus::Usable);
        assert_eq!(
            problem.message,
            "Region us gets all its traffic, but its shift has not ended yet."
        );
        assert_eq!(problem.advice, "The shift ends by itself if the region stays healthy.");
    }

    #[test]
    fn no_problem_promises_the_help_of_regions_that_cannot_help() {
        let region: RegionName = "us".parse().unwrap();
        for (demand, others, expected) in [
            (
                130.0,
                OtherRegionsStatus::Usable,
                "The others go to other regions if these have room. Add nodes",
            ),
            (130.0, OtherRegionsStatus::Down, "The others are rejected. Add nodes"),
            (130.0, OtherRegionsStatus::Missing, "The others are rejected. Add nodes"),
            (
                110.0,
                OtherRegionsStatus::Usable,
                "It takes no requests of other regions. Add nodes",
            ),
            (110.0, OtherRegionsStatus::Missing, "Add nodes"),
        ] {
            let advice = region_full(&region, demand, 120.0, others).advice;
            assert!(advice.starts_with(expected), "{demand} {others:?}: {advice}");
        }
        let shift = json!({
            "kind": "drill", "begun": 1, "to": "eu", "stays_percent": 20, "at_ms": 5, "step_ms": 5,
            "by": "ada", "why": "new disks",
        });
        let shift = serde_json::from_value(shift).unwrap();
        for (others, expected) in [
            (
                OtherRegionsStatus::Usable,
                "is shifted to region eu by ada, 20 % stays: new disks.",
            ),
            (
                OtherRegionsStatus::Down,
                "was shifted by ada, but stays there: no other region can serve it.",
            ),
        ] {
            assert_eq!(
                region_shifted(&region, &shift, others).message,
                format!("Traffic of region us {expected}")
            );
        }
    }
}
