//! Groups the nodes of a pool by priority, and prepares them for picks.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use super::instances::Instances;
use super::node_view::NodeView;
use super::peer_reports::NearbyObservers;
use super::region_strategy::{RegionChooser, RegionStats, median, nearer_regions};
use super::regions::Regions;
use super::session_hash::{HashCandidate, SessionTables};
use crate::balance::{CachePadded, PickCandidate, Picker, hash};
use crate::model::{
    AdminState, NodeId, NodeOrigin, PanicMode, Pool, RegionName, RegionStrategy, RunState, Sticky, Strategy,
};
use crate::sys::Rng;

/// Nodes of a pool by priority. Nodes that are draining, disabled or without an address are in no tier.
#[derive(Clone, Debug)]
pub(super) struct Tiers {
    /// Nodes that are enabled, up or degraded, and reachable from this peer.
    pub(super) usable: Arc<Tier>,
    /// Backup nodes with the same properties.
    pub(super) backup: Arc<Tier>,
    /// Nodes, backups included, that are enabled and up or degraded for the cluster, but not reachable from this peer.
    pub(super) out_of_reach: Arc<Tier>,
    /// Nodes that are enabled, and down or unknown.
    pub(super) rest: Arc<Tier>,
    /// Usable nodes by region. `None` if all nodes are in one region.
    pub(super) regions: Option<Arc<RegionTiers>>,
    /// Region of all nodes, if they are in the same one.
    pub(super) only_region: Option<RegionName>,
    /// Tables that map session hashes to nodes; `None` if the pool has no such sessions.
    pub(super) homes: Option<Arc<SessionTables>>,
}

/// Usable nodes of a pool by region.
#[derive(Debug)]
pub(super) struct RegionTiers {
    pub(super) tiers: HashMap<RegionName, Arc<Tier>>,
    /// Region of every node, usable or not.
    pub(super) of_node: HashMap<u64, RegionName>,
    /// Regions with usable nodes, among which the region strategy chooses.
    pub(super) names: Vec<RegionName>,
    /// Those of them that `nearest` tries when the preferred ones fail, the nearest first.
    nearer: Vec<RegionName>,
    pub(super) chooser: RegionChooser,
    /// Regions among which the strategy would choose if all nodes were usable.
    all: Vec<RegionName>,
    intended: RegionChooser,
    /// Position of `round_robin` among the regions.
    turns: Arc<CachePadded<AtomicUsize>>,
}

impl RegionTiers {
    fn is_same_as(&self, other: &Self) -> bool {
        let is_same = |(name, tier): (&RegionName, &Arc<Tier>)| {
            other
                .tiers
                .get(name)
                .is_some_and(|other_tier| Arc::ptr_eq(tier, other_tier))
        };
        self.tiers.len() == other.tiers.len()
            && self.tiers.iter().all(is_same)
            && self.names == other.names
            && self.nearer == other.nearer
            && self.of_node == other.of_node
            && self.chooser == other.chooser
            && self.all == other.all
            && self.intended == other.intended
    }

    /// Returns the regions in the order in which `nearest` tries them for a client. All others follow.
    pub(super) fn nearest_first<'a>(
        &'a self,
        regions: &'a Regions,
        client: Option<&'a RegionName>,
    ) -> impl Iterator<Item = &'a RegionName> {
        regions.order(client.unwrap_or(regions.own())).chain(&self.nearer)
    }

    /// Returns the region that would be chosen if all nodes were usable and, if that region has no usable node, its
    /// replacement.
    pub(super) fn choose_region_and_substitute(&self, rng: &mut Rng) -> [Option<&RegionName>; 2] {
        let Some(intended) = self
            .intended
            .choose(&self.turns, rng)
            .and_then(|index| self.all.get(index))
        else {
            return [None; 2];
        };
        let is_usable = self.tiers.get(intended).is_some_and(|tier| !tier.positions.is_empty());
        let instead = if is_usable {
            None
        } else {
            self.chooser.choose_substitute(rng)
        };
        [Some(intended), instead.and_then(|index| self.names.get(index))]
    }

    /// Returns the region that the region strategy chooses for the next request.
    pub(super) fn choose(&self, rng: &mut Rng) -> Option<&RegionName> {
        self.names.get(self.chooser.choose(&self.turns, rng)?)
    }
}

/// Functions by which the nodes of a pool are sorted by priority.
#[derive(Clone, Copy)]
pub(super) struct TierRules<'t> {
    /// Returns the priority of a node.
    pub(super) rank: &'t dyn Fn(&NodeView) -> NodeRank,
    /// Returns whether a node belongs to any tier.
    pub(super) may: &'t dyn Fn(&NodeView) -> bool,
}

/// Nodes of the same priority, among which a strategy picks.
#[derive(Debug)]
pub(super) struct Tier {
    pub(super) picker: Picker,
    /// Position of each candidate in the pool.
    pub(super) positions: Vec<u32>,
}

impl Tiers {
    /// Sorts the nodes into tiers. Reuses each tier of `previous` that is unchanged, with all data prepared for it.
    pub(super) fn new(
        pool: &Pool,
        nodes: &Instances,
        regions: &Regions,
        near: &NearbyObservers,
        rules: TierRules<'_>,
        previous: Option<&Self>,
    ) -> Self {
        let is_panicking = is_panicking(pool, nodes, rules);
        let rank = |node: &NodeView| match (rules.rank)(node) {
            NodeRank::LastResort if is_panicking && !node.settings().backup => NodeRank::Usable,
            rank => rank,
        };
        let rules = TierRules { rank: &rank, ..rules };
        let builder = TierBuilder {
            pool,
            nodes,
            regions,
            near,
            rules,
        };

        let only_region = builder.only_region().cloned();
        let has_nodes = nodes.iter().next().is_some();
        let has_several_regions = has_nodes && only_region.is_none();

        let has_hashed_sessions =
            matches!(pool.sticky_by(), Some(Sticky::Key(_))) || !pool.sticky_fallback().is_empty();
        let previous_tables = previous.and_then(|tiers| tiers.homes.as_ref());
        let session_tables =
            has_hashed_sessions.then(|| builder.build_session_tables(has_several_regions, previous_tables));

        let previous_regions = previous.and_then(|tiers| tiers.regions.as_ref());
        let region_tiers = has_several_regions.then(|| builder.build_region_tiers(previous_regions));

        let strategy = only_region
            .as_ref()
            .map_or(pool.strategy, |region| pool.strategy_in(region));
        let tier = |rank: NodeRank, previous: Option<&Arc<Tier>>| {
            let is_in_order = rank == NodeRank::Backup && pool.ordered_backups;
            builder.build_tier(strategy, is_in_order, &|node| (rules.rank)(node) == rank, previous)
        };
        Self {
            homes: session_tables,
            regions: region_tiers,
            usable: tier(NodeRank::Usable, previous.map(|tiers| &tiers.usable)),
            backup: tier(NodeRank::Backup, previous.map(|tiers| &tiers.backup)),
            out_of_reach: tier(NodeRank::OutOfReach, previous.map(|tiers| &tiers.out_of_reach)),
            rest: tier(NodeRank::LastResort, previous.map(|tiers| &tiers.rest)),
            only_region,
        }
    }

    /// Returns whether both share the same prepared tiers of nodes.
    pub(super) fn is_same_as(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.usable, &other.usable)
            && Arc::ptr_eq(&self.backup, &other.backup)
            && Arc::ptr_eq(&self.out_of_reach, &other.out_of_reach)
            && Arc::ptr_eq(&self.rest, &other.rest)
            && self.only_region == other.only_region
            && self.homes.as_ref().map(Arc::as_ptr) == other.homes.as_ref().map(Arc::as_ptr)
            && match (&self.regions, &other.regions) {
                (Some(one), Some(other)) => Arc::ptr_eq(one, other),
                (None, None) => true,
                _ => false,
            }
    }
}

/// Returns whether so few nodes are usable that those that are down share the load with them. Without any usable node,
/// backup nodes come first.
fn is_panicking(pool: &Pool, nodes: &Instances, rules: TierRules<'_>) -> bool {
    if pool.panic_below == 0 || pool.panic == PanicMode::Closed {
        return false;
    }
    let count = |rank: NodeRank| {
        let regular = nodes.iter().filter(|node| (rules.may)(node) && !node.settings().backup);
        regular.filter(|node| (rules.rank)(node) == rank).count()
    };
    let usable = count(NodeRank::Usable);
    usable > 0 && usable * 100 < (usable + count(NodeRank::LastResort)) * usize::from(pool.panic_below)
}

/// The nodes of a pool, and the rules by which they are sorted into tiers.
struct TierBuilder<'t> {
    pool: &'t Pool,
    nodes: &'t Instances,
    regions: &'t Regions,
    near: &'t NearbyObservers,
    rules: TierRules<'t>,
}

impl TierBuilder<'_> {
    fn region_of<'n>(&'n self, node: &'n NodeView) -> &'n RegionName {
        node.settings().region.as_ref().unwrap_or(self.regions.own())
    }

    /// Returns the region that all nodes are in. Returns `None` if there are several regions, or no nodes.
    fn only_region(&self) -> Option<&RegionName> {
        let mut regions = self.nodes.iter().map(|node| self.region_of(node));
        let first = regions.next()?;
        regions.all(|region| region == first).then_some(first)
    }

    /// Returns the tier of the nodes for which the function `belongs` returns true; `previous` itself if nothing has
    /// changed.
    fn build_tier(
        &self,
        strategy: Strategy,
        is_in_order: bool,
        belongs: &dyn Fn(&NodeView) -> bool,
        previous: Option<&Arc<Tier>>,
    ) -> Arc<Tier> {
        let exact = self.pool.exact;
        let mut members: Vec<(usize, &Arc<NodeView>)> = self
            .nodes
            .with_positions()
            .filter(|(_, node)| belongs(node) && (self.rules.may)(node))
            .collect();
        if is_in_order {
            // The instances behind host names come after all nodes, and not at the place of their node.
            let written_position = |node: &NodeView| {
                let id = &node.settings().id;
                self.pool.nodes.iter().position(|written| written.id == *id)
            };
            members.sort_by_key(|(_, node)| written_position(node));
        }

        let positions: Vec<u32> = members
            .iter()
            .map(|(position, _)| u32::try_from(*position).unwrap_or(u32::MAX))
            .collect();
        let candidates: Vec<PickCandidate> = members.iter().map(|(_, node)| new_candidate(node)).collect();

        if let Some(previous) = previous
            && previous.positions == positions
            && previous.picker.is_in_order() == is_in_order
            && previous.picker.is_prepared_for(strategy, exact, &candidates)
        {
            return Arc::clone(previous);
        }

        let mut picker = Picker::new(strategy, exact, candidates);
        if is_in_order {
            picker = picker.in_order();
        }
        if let Some(previous) = previous {
            picker = picker.with_turns_of(&previous.picker);
        }
        Arc::new(Tier { picker, positions })
    }

    /// Groups the usable nodes by region, and prepares the choice among the regions. Returns `previous` itself if
    /// nothing has changed.
    fn build_region_tiers(&self, previous: Option<&Arc<RegionTiers>>) -> Arc<RegionTiers> {
        let region_of_node: HashMap<u64, RegionName> = self
            .nodes
            .iter()
            .map(|node| (node.instance_hash(), self.region_of(node).clone()))
            .collect();
        let sorted_regions: BTreeSet<&RegionName> = region_of_node.values().collect();

        let mut tiers: HashMap<RegionName, Arc<Tier>> = HashMap::with_capacity(sorted_regions.len());
        let mut usable_regions: Vec<RegionName> = Vec::new();
        for name in sorted_regions {
            let tier = self.build_tier_of_region(name, previous);
            if !tier.positions.is_empty() {
                usable_regions.push(name.clone());
            }
            tiers.insert(name.clone(), tier);
        }

        let chooser = RegionChooser::new(self.pool.region_strategy, &usable_regions, |name: &RegionName| {
            RegionStats {
                weight: self.regions.weight(name),
                latency: self.region_latency(name, &tiers[name]),
            }
        });
        let nearest_first = nearer_regions(&usable_regions, |name| {
            let distance = self.regions.distances.get(name).copied();
            distance.or_else(|| self.region_latency(name, &tiers[name]))
        });

        // Capacity limits need to know the first choice of a request even while that region is down.
        let all_regions = self.regions_with_regular_nodes();
        let chooser_if_all_usable =
            self.chooser_if_all_usable(&all_regions, &usable_regions, &chooser, previous.map(Arc::as_ref));

        let built = RegionTiers {
            tiers,
            names: usable_regions,
            nearer: nearest_first,
            chooser,
            all: all_regions,
            intended: chooser_if_all_usable,
            of_node: region_of_node,
            // Round robin continues where it was.
            turns: previous.map_or_else(Arc::default, |previous| Arc::clone(&previous.turns)),
        };
        match previous {
            Some(previous) if built.is_same_as(previous) => Arc::clone(previous),
            _ => Arc::new(built),
        }
    }

    /// Returns the tier of the usable nodes in one region.
    fn build_tier_of_region(&self, name: &RegionName, previous: Option<&Arc<RegionTiers>>) -> Arc<Tier> {
        let belongs = |node: &NodeView| (self.rules.rank)(node) == NodeRank::Usable && self.region_of(node) == name;
        let previous_tier = previous.and_then(|by_region| by_region.tiers.get(name));
        let is_in_order = false;
        self.build_tier(self.pool.strategy_in(name), is_in_order, &belongs, previous_tier)
    }

    /// Returns the regions that have a node other than a backup, usable or not, sorted by name.
    fn regions_with_regular_nodes(&self) -> Vec<RegionName> {
        let regular_nodes = self.nodes.iter().filter(|node| !node.settings().backup);
        let names: BTreeSet<&RegionName> = regular_nodes.map(|node| self.region_of(node)).collect();
        names.into_iter().cloned().collect()
    }

    /// Returns the median latency from this peer to the nodes in the tier of a region.
    fn region_latency(&self, name: &RegionName, tier: &Tier) -> Option<Duration> {
        let nodes = tier.positions.iter().map(|&position| &self.nodes[position as usize]);
        let latencies = nodes.filter_map(|node| match node.observation.latency {
            // The distance of the node from here, and the path through it.
            Some(distance) => Some(distance + node.latency_through.unwrap_or_default()),
            None if self.near.is_measured_elsewhere(name) => None,
            None => node.latency,
        });
        median(latencies.collect())
    }

    /// Returns how the region strategy would choose among `all` regions if every node were usable. `chooser` is its
    /// actual choice, among the `usable` regions.
    fn chooser_if_all_usable(
        &self,
        all: &[RegionName],
        usable: &[RegionName],
        chooser: &RegionChooser,
        previous: Option<&RegionTiers>,
    ) -> RegionChooser {
        match self.pool.region_strategy {
            RegionStrategy::LeastLatency => {
                let previous_nearest = previous.and_then(|previous| match previous.intended {
                    RegionChooser::One(index) => previous.all.get(index),
                    _ => None,
                });
                let nearest_usable = if let RegionChooser::One(index) = chooser {
                    usable.get(*index)
                } else {
                    None
                };

                let is_down = |name: &RegionName| !usable.contains(name) && all.contains(name);
                let nearest = match previous_nearest {
                    // The latency of a region cannot be measured while it is down, so it still counts as the nearest.
                    Some(name) if is_down(name) => Some(name),
                    _ => nearest_usable,
                };
                let position = nearest.and_then(|nearest| all.iter().position(|name| name == nearest));
                position.map_or(RegionChooser::Nobody, RegionChooser::One)
            }
            strategy => RegionChooser::new(strategy, all, |name| RegionStats {
                weight: self.regions.weight(name),
                latency: None,
            }),
        }
    }

    /// Returns the tables that map session hashes to nodes; `previous` itself if nothing has changed.
    fn build_session_tables(&self, has_regions: bool, previous: Option<&Arc<SessionTables>>) -> Arc<SessionTables> {
        let state_allows_sessions = |node: &NodeView| match node.state.admin {
            AdminState::Enabled => true,
            // A hash does not tell an old session from a new one, so a draining node keeps getting new sessions.
            // Without a timeout, the drain would never end.
            AdminState::Draining { timeout, .. } => timeout.is_some() && !node.drain_is_over,
            AdminState::Disabled => false,
        };
        let gets_sessions = |node: &NodeView| {
            state_allows_sessions(node) && !node.settings().backup && !node.has_left() && (self.rules.may)(node)
        };

        let nodes = self.nodes.with_positions().filter(|(_, node)| gets_sessions(node));
        let candidates = nodes.map(|(at, node)| HashCandidate {
            at: u32::try_from(at).unwrap_or(u32::MAX),
            key: node.instance_hash(),
            weight: node.settings().weight.get(),
            region: has_regions.then(|| self.region_of(node).clone()),
        });
        SessionTables::from_candidates(candidates.collect(), previous)
    }
}

/// Returns the priority of a node, without regard to PostgreSQL roles.
pub(super) fn node_rank(node: &NodeView) -> NodeRank {
    if !node.is_enabled_with_address() {
        return NodeRank::Excluded;
    }
    if !node.is_usable() {
        return if is_new(node) {
            NodeRank::Excluded
        } else {
            NodeRank::LastResort
        };
    }

    if node.is_out_of_reach() {
        NodeRank::OutOfReach
    } else if node.settings().backup {
        NodeRank::Backup
    } else {
        NodeRank::Usable
    }
}

/// Returns true if a node was started or discovered, and has not worked yet.
fn is_new(node: &NodeView) -> bool {
    node.settings().run == RunState::Starting
        || node.settings().origin != NodeOrigin::Catalog && !node.observation.reached_before
}

pub(super) fn new_candidate(node: &NodeView) -> PickCandidate {
    PickCandidate {
        live: Arc::clone(&node.live),
        key: node.instance_hash(),
        weight: f64::from(node.settings().weight.get()),
        effective_weight: node.effective_weight,
        latency: node.latency,
        download_mbps: node.download_mbps,
        score: node.score(),
        share: node.outlier_weight_factor(),
        max_in_flight: node.settings().max_connections.get(),
    }
}

/// Returns the [`NodeView::instance_hash`] of a node with this id that is its own instance.
pub(super) fn id_hash(node: &NodeId) -> u64 {
    hash::hash_bytes(node.as_str().as_bytes())
}

/// Priority of a node in a pick.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeRank {
    /// Picked first.
    Usable,
    /// Picked if no node of the first rank is usable.
    Backup,
    /// Picked if none of these is left: this peer's own checks do not reach the node.
    OutOfReach,
    /// Picked if nothing else is left.
    LastResort,
    /// Never picked.
    Excluded,
}
