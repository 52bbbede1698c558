//! Decides from a snapshot whether the cluster has finished its reaction to a key, and describes the result. No I/O.

use super::PEERS;
use super::snapshot::{DemoSnapshot, RegionSnapshot};

/// A change to which the cluster has to react. Each number is the index of a region.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Disturbance {
    NodeKilled(usize),
    FollowerKilled(usize),
    LeaderKilled(usize),
    RegionKilled(usize),
    /// Peers or servers have started.
    Started,
}

impl Disturbance {
    /// Returns the result; `None` while the cluster still reacts.
    pub(super) fn outcome(self, cluster: &DemoSnapshot) -> Option<String> {
        if cluster.running_peers() == 0 {
            return Some("no peer is running, so all requests fail (press s)".to_owned());
        }
        match self {
            Self::NodeKilled(index) => node_outcome(&cluster.regions[index], cluster),
            Self::FollowerKilled(index) => peer_outcome(&cluster.regions[index], cluster),
            Self::LeaderKilled(index) => leader_outcome(&cluster.regions[index], cluster),
            Self::RegionKilled(index) => region_outcome(&cluster.regions[index], cluster),
            Self::Started => start_outcome(cluster),
        }
    }

    /// Returns the result that the demo has expected, for the case that it does not come.
    pub(super) fn missing_outcome(self, cluster: &DemoSnapshot) -> String {
        match self {
            Self::NodeKilled(index) => format!("{} was not moved", cluster.regions[index].node),
            Self::FollowerKilled(_) | Self::LeaderKilled(_) => "the peers do not agree on a leader".to_owned(),
            Self::RegionKilled(index) => format!("region {} was not shifted", cluster.regions[index].name),
            Self::Started => "not all that runs is back in service".to_owned(),
        }
    }

    /// Returns true if a later key has undone this change, or has made it part of a larger one.
    pub(super) fn is_replaced_by(self, later: Self, cluster: &DemoSnapshot) -> bool {
        match self {
            Self::Started => true,
            Self::NodeKilled(index) => later == Self::RegionKilled(index) || !cluster.regions[index].has_killed_server,
            Self::FollowerKilled(index) | Self::LeaderKilled(index) => cluster.regions[index].is_peer_running,
            Self::RegionKilled(index) => later == self || cluster.regions[index].has_running_server,
        }
    }
}

fn node_outcome(region: &RegionSnapshot, cluster: &DemoSnapshot) -> Option<String> {
    let node = region.node;
    let placement = region.placement.as_ref()?;
    if region.is_node_up() {
        return Some(format!(
            "the leader moved {node} to the spare server {}, where it is up",
            placement.server
        ));
    }
    if !region.is_node_down() {
        return None;
    }

    if !placement.is_enabled {
        return Some(format!(
            "{node} is down, and is not moved because it is drained or disabled"
        ));
    }
    Some(format!("{node} is down, and is not moved: {}", lost_quorum(cluster)?))
}

fn peer_outcome(region: &RegionSnapshot, cluster: &DemoSnapshot) -> Option<String> {
    if region.is_peer_alive? {
        return None;
    }
    Some(format!("gossip reports {} dead; {}", region.peer, leadership(cluster)?))
}

fn leader_outcome(region: &RegionSnapshot, cluster: &DemoSnapshot) -> Option<String> {
    if !cluster.has_quorum() {
        return peer_outcome(region, cluster);
    }
    let leader = cluster.leader.as_ref()?;
    Some(format!(
        "the peers elected {leader} as the leader in place of {}",
        region.peer
    ))
}

fn region_outcome(region: &RegionSnapshot, cluster: &DemoSnapshot) -> Option<String> {
    if !region.is_node_down() {
        return None;
    }

    let name = region.name;
    let others = cluster.regions_up().join(" and ");
    if others.is_empty() {
        return Some(format!("region {name} is down, and no other region is up (press s)"));
    }
    if region.traffic_percent? == 0 {
        return Some(format!(
            "{name} is down, and the leader has shifted its traffic to {others}"
        ));
    }
    Some(format!(
        "region {name} is down, and requests go to {others}; {}",
        lost_quorum(cluster)?
    ))
}

fn start_outcome(cluster: &DemoSnapshot) -> Option<String> {
    for region in &cluster.regions {
        if region.is_peer_alive? != region.is_peer_running {
            return None;
        }

        // Only a leader can move a node to a running server, or end a shift.
        let is_settled = if cluster.has_quorum() && region.has_running_server {
            region.is_node_up() && region.traffic_percent? == 100
        } else {
            region.is_node_up() == region.placement.as_ref()?.is_server_running
        };
        if !is_settled {
            return None;
        }
    }

    Some(format!(
        "{} of {PEERS} peers and {} of {} nodes are up; {}",
        cluster.running_peers(),
        cluster.regions_up().len(),
        cluster.regions.len(),
        leadership(cluster)?
    ))
}

/// Names the leader, or says why there is none. Returns `None` while that is about to change.
fn leadership(cluster: &DemoSnapshot) -> Option<String> {
    if cluster.has_quorum() {
        return Some(format!("{} is the leader", cluster.leader.as_ref()?));
    }
    lost_quorum(cluster).map(str::to_owned)
}

/// Says that too few peers run, as soon as the last leader has stepped down.
fn lost_quorum(cluster: &DemoSnapshot) -> Option<&'static str> {
    let is_lost = !cluster.has_quorum() && cluster.leader.is_none();
    is_lost.then_some("one peer alone cannot elect a leader (press s)")
}
