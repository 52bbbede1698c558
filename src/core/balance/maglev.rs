//! Weighted consistent hashing by Maglev (Eisenbud et al., NSDI 2016). All peers with the same nodes build the same
//! table, whatever the order of the nodes. If a node is removed, few keys of other nodes move.

/// Number of slots in the table. It is prime, and at least 100 for each node of up to 650 nodes, which makes shares
/// accurate to about 1 %.
const SLOTS: u64 = 65_537;

/// Value of an empty slot while the table is filled. Nodes are numbered below 10,000.
const EMPTY: u16 = u16::MAX;

/// A lookup table. Candidates are numbered from 0.
#[derive(Debug)]
pub struct MaglevTable {
    table: Vec<u16>,
}

impl MaglevTable {
    /// Builds the table. `keys[i]` is the hash of the id of candidate `i`, and `weights[i]` its positive weight.
    pub fn new(keys: &[u64], weights: &[f64]) -> Self {
        Self {
            table: build_table(keys, weights, SLOTS),
        }
    }

    /// Returns the candidates for `hash` in order of preference. Some occur more than once.
    pub fn candidates_for(&self, hash: u64) -> impl Iterator<Item = usize> + '_ {
        let slots = self.table.len().max(1);
        let start = usize::try_from(hash % slots as u64).unwrap_or(0);
        let (before, from) = self.table.split_at(start.min(self.table.len()));
        from.iter().chain(before).map(|&candidate| usize::from(candidate))
    }
}

/// Fills the table. In each round, each candidate takes the next free slot of its own permutation. A candidate with
/// twice the mean weight takes two slots in a round, one with half of it takes a slot every other round.
fn build_table(keys: &[u64], weights: &[f64], slots: u64) -> Vec<u16> {
    if keys.is_empty() {
        return Vec::new();
    }

    let mut candidates = sorted_candidates(keys, weights, slots);
    let mut table = vec![EMPTY; usize::try_from(slots).unwrap_or(0)];
    let mut free_slots = table.len();
    while free_slots > 0 {
        for candidate in &mut candidates {
            candidate.credit += candidate.slots_per_round;
            while candidate.credit >= 1.0 && free_slots > 0 {
                candidate.credit -= 1.0;
                let slot = candidate.next_free_slot(&mut table, slots);
                table[slot] = candidate.index;
                free_slots -= 1;
            }
        }
    }
    table
}

/// Returns the candidates in the order in which they take slots, each at the start of its permutation.
fn sorted_candidates(keys: &[u64], weights: &[f64], slots: u64) -> Vec<MaglevCandidate> {
    let mean = weights.iter().sum::<f64>() / weights.len() as f64;
    // The permutation of a candidate starts at `next_slot` and advances by `skip`. The number of slots is prime, so any
    // `skip` from 1 to `slots - 1` visits every slot.
    let mut candidates: Vec<MaglevCandidate> = (0..keys.len())
        .map(|i| MaglevCandidate {
            index: u16::try_from(i).unwrap_or(EMPTY),
            key: keys[i],
            next_slot: keys[i] % slots,
            skip: keys[i].rotate_left(32) % (slots - 1) + 1,
            slots_per_round: weights[i] / mean,
            credit: 0.0,
        })
        .collect();
    // Sort by key, so that the table does not depend on the configured order of the nodes.
    candidates.sort_by_key(|candidate| candidate.key);
    candidates
}

struct MaglevCandidate {
    index: u16,
    key: u64,
    next_slot: u64,
    skip: u64,
    slots_per_round: f64,
    credit: f64,
}

impl MaglevCandidate {
    /// Returns the next free slot of its permutation. There always is one, because the caller counts the free slots.
    fn next_free_slot(&mut self, table: &mut [u16], slots: u64) -> usize {
        loop {
            let slot = usize::try_from(self.next_slot).unwrap_or(0);
            self.next_slot = (self.next_slot + self.skip) % slots;
            if table[slot] == EMPTY {
                return slot;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::balance::hash;

    fn keys(ids: &[&str]) -> Vec<u64> {
        ids.iter().map(|id| hash::hash_bytes(id.as_bytes())).collect()
    }

    #[test]
    fn picks_are_the_same_in_every_version() {
        let ids = ["web-1", "web-2", "web-3", "web-4", "web-5"];
        let table = MaglevTable::new(&keys(&ids), &[1.0, 1.0, 1.0, 1.0, 2.0]);
        let picked = |key: &str| ids[table.candidates_for(hash::hash_bytes(key.as_bytes())).next().unwrap()];
        let golden = [
            "",
            "/",
            "/cart",
            "alice",
            "bob",
            "10.0.0.1",
            "203.0.113.7",
            "2001:db8::1",
        ]
        .map(picked);
        assert_eq!(
            golden,
            ["web-1", "web-5", "web-4", "web-1", "web-3", "web-5", "web-1", "web-4"]
        );
    }

    #[test]
    fn the_order_of_the_nodes_does_not_matter() {
        let ids = ["a", "b", "c", "d"];
        let weights = [1.0, 2.0, 3.0, 4.0];
        let forward = build_table(&keys(&ids), &weights, 1_009);
        let backward = build_table(&keys(&["d", "c", "b", "a"]), &[4.0, 3.0, 2.0, 1.0], 1_009);
        assert!(forward.iter().zip(&backward).all(|(&a, &b)| a == 3 - b));
    }

    #[test]
    fn slots_are_distributed_by_weight() {
        let weights = [1.0, 2.0, 5.0, 0.5];
        let table = build_table(&keys(&["a", "b", "c", "d"]), &weights, SLOTS);
        for (i, weight) in weights.iter().enumerate() {
            let share = table.iter().filter(|&&slot| usize::from(slot) == i).count() as f64 / table.len() as f64;
            assert!((share - weight / 8.5).abs() < 0.001, "node {i}: {share}");
        }
    }

    #[test]
    fn removing_a_node_moves_few_keys_of_other_nodes() {
        let ids: Vec<String> = (0..20).map(|i| format!("node-{i}")).collect();
        let ids: Vec<&str> = ids.iter().map(String::as_str).collect();
        let before = build_table(&keys(&ids), &[1.0; 20], SLOTS);
        let after = build_table(&keys(&ids[..19]), &[1.0; 19], SLOTS);
        let moved = before.iter().zip(&after).filter(|&(&a, &b)| a != 19 && a != b).count();
        assert!(moved < before.len() / 20, "{moved} slots of other nodes moved");
    }

    #[test]
    fn candidates_include_every_node_of_the_table() {
        let table = MaglevTable::new(&keys(&["a", "b", "c"]), &[1.0; 3]);
        let candidates: std::collections::HashSet<usize> = table.candidates_for(u64::MAX).collect();
        assert_eq!(candidates.len(), 3);
        assert_eq!(MaglevTable::new(&[], &[]).candidates_for(1).next(), None);
    }
}
