//! Totals of this peer's traffic by pool and region. They never decrease when nodes are added, removed or moved to
//! another region, and the earlier traffic of a node does not count for its next region. The totals by region do not
//! decrease when a pool is removed either.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use rustc_hash::FxHashMap;

use super::{NodeView, View};
use crate::model::{NodeId, PoolName, RegionName};
use crate::report::{Counters, Traffic};
use crate::sys;

/// Traffic by pool and by the region of the nodes.
pub type TrafficSums = BTreeMap<(PoolName, RegionName), Traffic>;

/// Counter of this peer's traffic, added up over all nodes. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct TrafficCounter(Arc<Mutex<TrafficCounts>>);

#[derive(Debug, Default)]
struct TrafficCounts {
    /// Counters of each node at the last count. A node whose host name gains or loses instances gets another
    /// `NodeActivity`, which contains what was counted before.
    nodes: FxHashMap<NodeId, Traffic>,
    sums: TrafficSums,
    /// Totals by region, with the traffic of removed pools.
    regions: BTreeMap<RegionName, Traffic>,
}

impl TrafficCounter {
    /// Returns the totals of this peer's traffic so far, without removed pools.
    pub fn count(&self, view: &View) -> TrafficSums {
        self.update_totals(view).sums.clone()
    }

    /// Returns the totals of this peer's traffic so far by region of the nodes, with the traffic of removed pools.
    pub fn count_by_region(&self, view: &View) -> BTreeMap<RegionName, Traffic> {
        self.update_totals(view).regions.clone()
    }

    /// Adds the traffic since the last call to the totals, and returns the totals, still locked.
    fn update_totals(&self, view: &View) -> MutexGuard<'_, TrafficCounts> {
        let mut counted = sys::lock(&self.0);
        let TrafficCounts {
            nodes: last_by_node,
            sums: pool_totals,
            regions: region_totals,
        } = &mut *counted;

        let mut node_count = 0;
        for pool in view.pools() {
            for node in &pool.nodes {
                node_count += 1;
                let current = node.traffic();
                // Skip idle nodes, which are the majority in a large catalog.
                if last_by_node.get(&node.settings().id) == Some(&current) {
                    continue;
                }

                let last_counts = last_by_node
                    .insert(node.settings().id.clone(), current)
                    .unwrap_or_default();
                let region = view.region_of(node.settings());
                pool_totals
                    .entry((pool.settings().name.clone(), region.clone()))
                    .or_default()
                    .add_increase(&last_counts, &current);
                region_totals
                    .entry(region.clone())
                    .or_default()
                    .add_increase(&last_counts, &current);
            }
        }

        let has_removed_nodes = last_by_node.len() > node_count;
        if has_removed_nodes {
            last_by_node.retain(|id, _| view.node(id).is_some());
        }
        pool_totals.retain(|(pool, _), _| view.pool(pool).is_some());
        counted
    }
}

impl NodeView {
    /// Returns the traffic that this peer has sent to the node since the peer started.
    pub fn traffic(&self) -> Traffic {
        let counts = &self.live.counts;
        Traffic {
            tries: counts.tries(),
            errors: counts.errors(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering::Relaxed;

    use super::super::first_view;
    use super::*;
    use crate::model::{Catalog, Member, Members, Node, Pool, RegionName};
    use crate::sys;

    fn catalog(nodes: &[(&str, &str)]) -> Catalog {
        let mut pool = Pool::new("web".parse().unwrap());
        for (id, region) in nodes {
            let mut node = Node::new(id.parse().unwrap(), "192.0.2.1:80".parse().unwrap());
            node.region = Some(region.parse().unwrap());
            pool.nodes.push(node);
        }
        Catalog::new(vec![pool]).unwrap()
    }

    #[test]
    fn traffic_of_a_region_is_kept_when_its_nodes_and_pools_are_removed() {
        let own = Member {
            id: "ams".parse().unwrap(),
            region: RegionName::default(),
        };
        let members = Arc::new(Members::alone(own));
        let counter = TrafficCounter::default();
        let view = first_view(&catalog(&[("a", "eu"), ("b", "us")]), Arc::clone(&members), sys::now());
        let live = |view: &View, id: &str| Arc::clone(&view.node(&id.parse().unwrap()).unwrap().1.live);
        live(&view, "a").counts.requests.fetch_add(1_000, Relaxed);
        live(&view, "a").counts.exchange_failures.fetch_add(900, Relaxed);
        live(&view, "b").counts.requests.fetch_add(10, Relaxed);
        let traffic_of = |sums: &TrafficSums, region: &str| {
            let traffic = sums
                .get(&("web".parse().unwrap(), region.parse().unwrap()))
                .copied()
                .unwrap_or_default();
            (traffic.tries, traffic.errors)
        };
        let sums = counter.count(&view);
        assert_eq!(
            (traffic_of(&sums, "eu"), traffic_of(&sums, "us")),
            ((1_000, 900), (10, 0))
        );
        live(&view, "b").counts.requests.fetch_add(1, Relaxed);
        let sums = counter.count(&view);
        assert_eq!(
            (traffic_of(&sums, "eu"), traffic_of(&sums, "us")),
            ((1_000, 900), (11, 0))
        );
        // The catalog now has another node instead.
        let other_view = first_view(&catalog(&[("c", "us")]), Arc::clone(&members), sys::now());
        live(&other_view, "c").counts.requests.fetch_add(5, Relaxed);
        let sums = counter.count(&other_view);
        assert_eq!(
            (traffic_of(&sums, "eu"), traffic_of(&sums, "us")),
            ((1_000, 900), (16, 0))
        );
        // The catalog now has no pool.
        let empty = first_view(&Catalog::default(), members, sys::now());
        assert_eq!(counter.count(&empty), TrafficSums::new());
        let regions = counter.count_by_region(&empty);
        assert_eq!((regions["eu"].tries, regions["us"].tries), (1_000, 16));
    }
}
