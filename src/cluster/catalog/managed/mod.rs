//! Changes that operators and the cluster made on top of the desired state that users write. `apply` never modifies
//! them. The files `*_changes.rs` apply writes to the records that the other files define.

mod alert;
mod alert_changes;
mod container;
mod drill;
mod earlier_plans;
mod evacuation;
mod node;
mod node_changes;
mod placement;
mod plan;
mod plan_changes;
mod region_changes;
mod saved;
mod server;
mod server_users;
mod shift;
mod silence;
mod strategy_switch;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use alert::{AlertChange, ManagedAlert, ManagedAlerts};
pub use container::NodeContainer;
pub use drill::{DrillChange, DrillEnd, ManagedDrill};
pub use earlier_plans::{EarlierPlans, FailedMove, ScalingResults, ServerFailures};
pub use evacuation::Evacuation;
pub use node::{ContainerAddressChange, ManagedNode, NodeLoad, NodeMove, StartedNode};
pub use placement::PlacementObstacle;
pub use plan::{Plan, PlanAttempt, PlanChange, ServerSnapshot};
pub use saved::{SavedDrain, SavedRuntimeState};
pub use server::ManagedServer;
pub use server_users::{ServerUsers, find_unclear_spares};
pub use shift::{ManagedShift, ShiftChange};
pub use silence::{ManagedSilence, SilenceChange};
pub use strategy_switch::StrategySwitch;

use evenkeel_core::model::{
    Catalog, Electors, Node, NodeId, PlanId, PlanKind, PlanStep, RegionName, RunState, Server, ServerId,
};

use super::json::JsonObject;

/// Maximum number of drains, and of entries of the blacklist, whose discovered node or server is missing.
const MISSING_MAX: usize = 256;

/// The changes to a catalog that operators and the cluster made on top of the desired state. Keys that a later version
/// wrote are kept.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct ManagedState {
    /// Nodes that an operator drains or that were moved, by ID.
    #[serde(default)]
    pub nodes: BTreeMap<NodeId, ManagedNode>,
    /// Nodes that the cluster started, by ID.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub started: BTreeMap<NodeId, StartedNode>,
    /// Average load of the other nodes that made a started node necessary, by the ID of the started node. It is not in
    /// [`StartedNode`], because a leader of release 712bda5 keeps unknown keys only here.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub started_loads: BTreeMap<NodeId, NodeLoad>,
    /// Servers that an operator put on the blacklist, by ID.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub servers: BTreeMap<ServerId, ManagedServer>,
    /// Regions whose traffic is shifted.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub shifts: BTreeMap<RegionName, ManagedShift>,
    /// Regions that `evenkeel join` has made private. The key `private` in the desired state wins.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub private_regions: BTreeSet<RegionName>,
    /// Last drill of each region.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub drills: BTreeMap<RegionName, ManagedDrill>,
    /// Plans that are running or abandoned.
    #[serde(rename = "intents", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub plans: BTreeMap<PlanId, Plan>,
    /// Last plans that have ended, the newest last.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub attempts: Vec<PlanAttempt>,
    /// Results of the plans before them.
    #[serde(default, skip_serializing_if = "EarlierPlans::is_empty")]
    pub earlier: EarlierPlans,
    /// Moves of failed nodes whose old servers are not known to work again, the newest last.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub evacuations: Vec<Evacuation>,
    /// Alerts that are active, or whose end is not yet known to every receiver.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub alerts: ManagedAlerts,
    /// Alerts whose remedy switched the strategy of their pool, and that have ended a short time ago or have returned,
    /// by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub strategy_switches: BTreeMap<String, StrategySwitch>,
    /// Silences of alerts by ID. Expired ones may be among them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub silences: BTreeMap<String, ManagedSilence>,
    /// Containers of nodes, by the ID of the node.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub containers: BTreeMap<NodeId, NodeContainer>,
    /// The electors that the leader establishes by itself; `None`: only users change them. If it names only the founder
    /// of the cluster, two peers are to join it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target_electors: Option<Electors>,
    /// Time at which a single elector founded the cluster, in milliseconds since 1970 by its clock. `None` if users
    /// chose the first electors, or if the founder had a version before 0.3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub founded_at_ms: Option<u64>,
    /// Keys that this version does not know.
    #[serde(flatten)]
    pub other: JsonObject,
}

impl ManagedState {
    /// Returns true if both states have the same effect, regardless of who changed nodes and when.
    pub fn says_the_same(&self, other: &Self) -> bool {
        let without_authors = |state: &Self| {
            let mut state = state.clone();
            for node in state.nodes.values_mut() {
                node.at_ms = 0;
                node.by.clear();
            }
            state
        };
        without_authors(self) == without_authors(other)
    }

    /// Removes entries for nodes, servers and regions that no longer exist in the catalog. Plans are kept, because a
    /// plan that has begun must be brought to an end. The newest entries of discovered nodes and servers are kept
    /// too, because discovery may find them again.
    pub fn prune(&mut self, catalog: &Catalog) {
        let written_nodes: BTreeSet<&NodeId> = catalog.nodes().map(|(_, node)| &node.id).collect();
        let node_exists = |id: &NodeId| written_nodes.contains(id) || self.started.contains_key(id);
        retain_existing(&mut self.nodes, node_exists, |node| {
            node.discovered.then_some(node.at_ms)
        });
        self.containers.retain(|id, _| node_exists(id));
        self.started_loads.retain(|id, _| self.started.contains_key(id));

        let written_servers: BTreeMap<_, _> = catalog.servers().iter().map(|server| (&server.id, server)).collect();
        self.update_moves(catalog, &written_servers);

        let server_exists = |id: &ServerId| written_servers.contains_key(id);
        retain_existing(&mut self.servers, server_exists, |server| {
            server.discovered.then_some(server.at_ms)
        });
        self.earlier.prune(catalog);

        let shifts = &self.shifts;
        self.drills
            .retain(|region, _| catalog.has_region(region) || shifts.contains_key(region));
    }

    /// Adapts the move of each node to the edits that users have made since, or removes the move.
    fn update_moves(&mut self, catalog: &Catalog, servers: &BTreeMap<&ServerId, &Server>) {
        for (_, node) in catalog.nodes() {
            let Some(managed) = self.nodes.get_mut(&node.id) else {
                continue;
            };
            let Some(moved) = &mut managed.moved else { continue };

            // An edit of the node ends its move for good, even if the user later restores the old text.
            if !moved.applies_to(node) {
                managed.moved = None;
                continue;
            }

            let may_stay_on_server = moved.follow_server(node, servers);
            if !may_stay_on_server {
                managed.moved = None;
            }
        }
    }

    /// Adds the nodes that the cluster started to a catalog.
    pub fn add_started_nodes(&self, catalog: &mut Catalog) {
        for (id, started) in &self.started {
            let Ok(address) = started.address.parse() else { continue };
            let node = Node {
                region: Some(started.region.clone()),
                server: started.server.clone(),
                ..Node::new(id.clone(), address)
            };
            // Has no effect if users have added a node with the same ID since.
            catalog.add_node(&started.pool, node);
        }
    }

    /// Applies the drain, the move and the running plan of a node.
    pub(super) fn apply_to_node(&self, node: &mut Node) {
        if let Some(managed) = self.nodes.get(&node.id) {
            managed.apply_to(node);
        }
        if let Some((id, plan)) = self.plans.iter().rfind(|(_, plan)| plan.node == node.id) {
            plan.apply_to(*id, node);
        }
    }

    /// Applies all changes by operators and the cluster to a catalog that users wrote.
    pub fn apply_to(&self, catalog: &mut Catalog) {
        self.add_started_nodes(catalog);
        self.add_starting_nodes(catalog);
        self.apply_traffic_shifts(catalog);
        self.apply_switched_strategies(catalog);
        self.apply_to_nodes(catalog);
    }

    /// Adds the nodes that plans are starting, once they have an address that can be checked.
    fn add_starting_nodes(&self, catalog: &mut Catalog) {
        for plan in self.plans.values().filter(|plan| plan.kind == PlanKind::Start) {
            let Some(address) = plan.address.as_ref().and_then(|address| address.parse().ok()) else {
                continue;
            };
            if !matches!(plan.step, PlanStep::Verify | PlanStep::Finish) {
                continue;
            }

            let node = Node {
                region: Some(plan.region.clone()),
                server: plan.to.clone(),
                run: RunState::Starting,
                ..Node::new(plan.node.clone(), address)
            };
            catalog.add_node(&plan.pool, node);
        }
    }

    /// Applies the drains, moves and running plans of all nodes.
    fn apply_to_nodes(&self, catalog: &mut Catalog) {
        if self.nodes.is_empty() && self.plans.is_empty() && self.started.is_empty() {
            return;
        }

        let server_regions: BTreeMap<ServerId, RegionName> = catalog
            .servers()
            .iter()
            .map(|server| (server.id.clone(), server.region.clone()))
            .collect();
        catalog.change_nodes(|node| {
            let written_server = node.server.clone();
            self.apply_to_node(node);

            let is_started_by_cluster = node.run == RunState::Starting || self.started.contains_key(&node.id);
            let is_moved_by_cluster = node.server != written_server;
            let is_placed_by_cluster = is_started_by_cluster || is_moved_by_cluster;

            // Users may have assigned the server to another region after the cluster put the node on it. The node
            // then counts for the region of its server.
            if is_placed_by_cluster && let Some(server_region) = differing_server_region(node, &server_regions) {
                let previous_region = node.region.replace(server_region.clone());
                // `wanted_region` is the region that users wrote, and they wrote none for a started node.
                node.wanted_region = if is_started_by_cluster { None } else { previous_region };
            }
        });
    }
}

/// Returns the region of the node's server, if the node names a different region.
fn differing_server_region<'r>(
    node: &Node,
    server_regions: &'r BTreeMap<ServerId, RegionName>,
) -> Option<&'r RegionName> {
    let server_region = server_regions.get(node.server.as_ref()?)?;
    let node_region = node.region.as_ref()?;
    (server_region != node_region).then_some(server_region)
}

/// Removes the entries whose subject does not exist, except the newest of those for which `discovered_ms` has a time.
fn retain_existing<K: Clone + Ord, T>(
    entries: &mut BTreeMap<K, T>,
    exists: impl Fn(&K) -> bool,
    discovered_ms: impl Fn(&T) -> Option<u64>,
) {
    let missing = entries.iter().filter(|(id, _)| !exists(id));
    let by_time: BTreeSet<(u64, K)> = missing
        .filter_map(|(id, entry)| Some((discovered_ms(entry)?, id.clone())))
        .collect();
    let kept: BTreeSet<K> = by_time.into_iter().rev().take(MISSING_MAX).map(|(_, id)| id).collect();
    entries.retain(|id, _| exists(id) || kept.contains(id));
}
