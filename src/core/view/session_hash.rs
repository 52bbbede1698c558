//! Maps session hashes to nodes. The tables depend only on the catalog, so every peer finds the same node, and a node
//! that fails moves no sessions but its own.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use crate::balance::MaglevTable;
use crate::model::RegionName;

/// Number of slots in a session table that are searched for a usable node. If one node in a hundred is usable, 1,024
/// slots miss it once in 30,000 sessions, but more often if its weight is far below that of the others.
const WALK_MAX: usize = 1_024;
/// Maximum number of nodes that are tried one after the other if none of these slots has a usable node. Only sessions
/// for which none of them is usable either go where the strategy sends them.
const NODES_TRIED_MAX: usize = 64;

/// A node that sessions can be assigned to.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct HashCandidate {
    /// Position of the node in the pool.
    pub(super) at: u32,
    /// Key of the node for hashing.
    pub(super) key: u64,
    /// Configured weight, without slow start: a rising weight would move sessions back and forth.
    pub(super) weight: u16,
    /// Region of the node; `None` if all nodes of the pool are in one region.
    pub(super) region: Option<RegionName>,
}

/// Session tables of a pool: one for all nodes, and one for each region.
#[derive(Debug)]
pub(super) struct SessionTables {
    residents: Vec<HashCandidate>,
    whole: SessionTable,
    by_region: HashMap<RegionName, SessionTable>,
}

impl SessionTables {
    /// Creates the tables for these nodes, or returns the previous ones if the nodes are the same.
    pub(super) fn from_candidates(residents: Vec<HashCandidate>, previous: Option<&Arc<Self>>) -> Arc<Self> {
        if let Some(previous) = previous.filter(|previous| previous.residents == residents) {
            return Arc::clone(previous);
        }

        let names: BTreeSet<&RegionName> = residents
            .iter()
            .filter_map(|resident| resident.region.as_ref())
            .collect();
        let in_region = |name: &RegionName| {
            SessionTable::from_candidates(
                residents
                    .iter()
                    .filter(|resident| resident.region.as_ref() == Some(name)),
            )
        };
        let by_region = names.into_iter().map(|name| (name.clone(), in_region(name))).collect();
        Arc::new(Self {
            whole: SessionTable::from_candidates(residents.iter()),
            by_region,
            residents,
        })
    }

    /// Returns the session table for all nodes of the pool.
    pub(super) fn global_table(&self) -> &SessionTable {
        &self.whole
    }

    /// Returns the session table for the nodes of one region.
    pub(super) fn region_table(&self, name: &RegionName) -> Option<&SessionTable> {
        self.by_region.get(name)
    }
}

/// Session table: maps a hash to the position of a node.
#[derive(Debug)]
pub(super) struct SessionTable {
    table: MaglevTable,
    positions: Vec<u32>,
}

impl SessionTable {
    fn from_candidates<'r>(residents: impl Iterator<Item = &'r HashCandidate>) -> Self {
        let residents: Vec<&HashCandidate> = residents.collect();
        let keys: Vec<u64> = residents.iter().map(|resident| resident.key).collect();
        let weights: Vec<f64> = residents.iter().map(|resident| f64::from(resident.weight)).collect();
        Self {
            table: MaglevTable::new(&keys, &weights),
            positions: residents.iter().map(|resident| resident.at).collect(),
        }
    }

    /// Returns the position of the first node in this hash's order for which the function `may` returns true. The order
    /// does not depend on which nodes are excluded.
    pub(super) fn find_node(&self, hash: u64, may: impl Fn(usize) -> bool) -> Option<usize> {
        let mut last = usize::MAX;
        for candidate in self.table.candidates_for(hash).take(WALK_MAX) {
            let position = self.positions[candidate] as usize;
            if position != last && may(position) {
                return Some(position);
            }
            last = position;
        }

        // The slots may miss the few usable nodes, so try the nodes themselves.
        let count = self.positions.len();
        let start = usize::try_from(hash >> 32).unwrap_or(0) % count.max(1);
        let numbers = start..start + count.min(NODES_TRIED_MAX);
        numbers
            .map(|number| self.positions[number % count] as usize)
            .find(|&position| may(position))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::balance::hash;

    fn candidates(count: u32) -> Vec<HashCandidate> {
        let of = |at: u32| HashCandidate {
            at,
            key: hash::hash_bytes(format!("node-{at}").as_bytes()),
            weight: 1,
            region: None,
        };
        (0..count).map(of).collect()
    }

    proptest! {
        #[test]
        fn excluding_a_node_moves_only_its_sessions(
            count in 2_u32..40,
            out in 0_usize..40,
            sessions in prop::collection::vec(any::<u64>(), 50),
        ) {
            let out = out % count as usize;
            let tables = SessionTables::from_candidates(candidates(count), None);
            for session in sessions {
                let before = tables.global_table().find_node(session, |_| true).unwrap();
                let after = tables.global_table().find_node(session, |at| at != out);
                prop_assert!(after.is_some() && after != Some(out));
                prop_assert!(before == out || after == Some(before));
            }
        }
    }

    #[test]
    fn sessions_of_an_excluded_node_are_spread_over_all_others() {
        let tables = SessionTables::from_candidates(candidates(5), None);
        let mut counts = [0_u32; 5];
        for session in 0..10_000_u64 {
            let session = hash::hash_bytes(&session.to_be_bytes());
            counts[tables.global_table().find_node(session, |at| at != 0).unwrap()] += 1;
        }
        assert_eq!(counts[0], 0);
        assert!(
            counts[1..].iter().all(|count| count.abs_diff(2_500) < 300),
            "{counts:?}"
        );
    }

    #[test]
    fn sessions_keep_a_node_if_only_nodes_with_a_small_weight_are_left() {
        let mut candidates = candidates(3);
        candidates[0].weight = 1_000;
        let tables = SessionTables::from_candidates(candidates, None);
        let mut counts = [0_u32; 3];
        for session in 0..10_000_u64 {
            let session = hash::hash_bytes(&session.to_be_bytes());
            counts[tables.global_table().find_node(session, |at| at != 0).unwrap()] += 1;
        }
        assert_eq!(counts[0], 0);
        assert!(counts[1..].iter().all(|count| *count > 3_500), "{counts:?}");
    }

    #[test]
    fn unchanged_tables_are_reused() {
        let first = SessionTables::from_candidates(candidates(3), None);
        assert!(Arc::ptr_eq(
            &SessionTables::from_candidates(candidates(3), Some(&first)),
            &first
        ));
        assert!(!Arc::ptr_eq(
            &SessionTables::from_candidates(candidates(4), Some(&first)),
            &first
        ));
        assert_eq!(
            SessionTables::from_candidates(Vec::new(), None)
                .global_table()
                .find_node(7, |_| true),
            None
        );
    }
}
