//! Weighted round robin by a schedule that is built with the view. Each node occurs in it in proportion to its weight
//! and as evenly spread as possible, so that a heavy node gets no bursts.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Maximum length of a schedule. For more than half as many nodes it is two slots for each node.
const SLOTS: usize = 4_096;

/// A prepared schedule. Candidates are numbered from 0.
#[derive(Debug)]
pub(super) struct RoundRobinSchedule {
    slots: Vec<u32>,
}

impl RoundRobinSchedule {
    /// Builds a schedule in which candidate `i` has at least one slot, and a share of slots as close to its share of
    /// all weights as the length allows. Weights are positive.
    pub(super) fn new(weights: &[f64]) -> Self {
        let quotas = slot_quotas(weights);
        let phases = Self::spread_phases(&quotas);

        // Earliest deadline first: the k-th slot of a node with quota q is due at (k + phase) / q of the schedule.
        let mut due: Vec<(f64, u32)> = Vec::with_capacity(quotas.iter().sum());
        for (i, (&quota, phase)) in quotas.iter().zip(phases).enumerate() {
            let node = u32::try_from(i).unwrap_or(u32::MAX);
            due.extend((0..quota).map(|k| ((k as f64 + phase) / quota as f64, node)));
        }

        due.sort_unstable_by(|(due_a, node_a), (due_b, node_b)| due_a.total_cmp(due_b).then(node_a.cmp(node_b)));
        Self {
            slots: due.into_iter().map(|(_, node)| node).collect(),
        }
    }

    /// Returns a phase between 0 and 1 for each node. Nodes with the same quota get evenly spread phases, or all light
    /// nodes would be due at the same time. The quotas `[1, 3, 1]` give the phases `[0.25, 0.5, 0.75]`.
    fn spread_phases(quotas: &[usize]) -> impl Iterator<Item = f64> {
        // Number the nodes that have the same quota: the quotas [1, 3, 1] give the ranks [0, 0, 1].
        let mut ranks: Vec<usize> = vec![0; quotas.len()];
        let mut node_count_by_quota = std::collections::HashMap::<usize, usize>::new();
        for (rank, &quota) in ranks.iter_mut().zip(quotas) {
            let node_count = node_count_by_quota.entry(quota).or_default();
            *rank = *node_count;
            *node_count += 1;
        }

        ranks
            .into_iter()
            .zip(quotas)
            .map(move |(rank, quota)| (rank as f64 + 0.5) / node_count_by_quota[quota] as f64)
    }

    /// Returns the next candidate; `None` if there are no candidates.
    pub(super) fn next(&self, cursor: &AtomicUsize) -> Option<usize> {
        if self.slots.is_empty() {
            return None;
        }
        let turn = cursor.fetch_add(1, Relaxed) % self.slots.len();
        Some(self.slots[turn] as usize)
    }
}

/// Returns the number of slots of each candidate: exactly in proportion if weights are whole numbers and the schedule
/// is long enough, otherwise by the largest remainder method (Hamilton 1792).
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "weights are positive and bounded by 1000"
)]
fn slot_quotas(weights: &[f64]) -> Vec<usize> {
    let slots_max = SLOTS.max(2 * weights.len());
    // Whole weights keep their exact ratio if it fits into the schedule.
    if weights.iter().all(|weight| weight.fract() == 0.0) {
        let whole: Vec<usize> = weights.iter().map(|&weight| weight as usize).collect();
        let divisor = whole.iter().copied().fold(0, greatest_common_divisor).max(1);
        if whole.iter().sum::<usize>() / divisor <= slots_max {
            return whole.into_iter().map(|weight| weight / divisor).collect();
        }
    }

    let sum: f64 = weights.iter().sum();
    let ideal: Vec<f64> = weights.iter().map(|weight| weight / sum * slots_max as f64).collect();
    let mut quotas: Vec<usize> = ideal.iter().map(|&ideal| (ideal as usize).max(1)).collect();

    // The slots that rounding down has left go to the largest remainders.
    let spare_slots = slots_max.saturating_sub(quotas.iter().sum());
    let mut by_remainder: Vec<usize> = (0..ideal.len()).filter(|&i| ideal[i] >= 1.0).collect();
    by_remainder.sort_by(|&a, &b| ideal[b].fract().total_cmp(&ideal[a].fract()));
    for i in by_remainder.into_iter().take(spare_slots) {
        quotas[i] += 1;
    }
    quotas
}

fn greatest_common_divisor(a: usize, b: usize) -> usize {
    if b == 0 { a } else { greatest_common_divisor(b, a % b) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pick_one_round(weights: &[f64]) -> Vec<usize> {
        let schedule = RoundRobinSchedule::new(weights);
        let cursor = AtomicUsize::new(0);
        (0..schedule.slots.len())
            .map(|_| schedule.next(&cursor).unwrap())
            .collect()
    }

    #[test]
    fn equal_nodes_take_turns_in_order() {
        assert_eq!(pick_one_round(&[1.0, 1.0, 1.0]), [0, 1, 2]);
        assert_eq!(pick_one_round(&[7.0, 7.0]), [0, 1]);
        assert_eq!(RoundRobinSchedule::new(&[]).next(&AtomicUsize::new(0)), None);
    }

    #[test]
    fn picks_of_a_heavy_node_are_spread_over_the_round() {
        assert_eq!(pick_one_round(&[3.0, 1.0]), [0, 0, 1, 0]);
        assert_eq!(pick_one_round(&[5.0, 1.0, 1.0]), [0, 1, 0, 0, 0, 2, 0]);
        let mut weights = vec![1.0; 100];
        weights.push(100.0);
        let order = pick_one_round(&weights);
        assert!(
            order.windows(3).all(|three| three.iter().any(|&node| node != 100)),
            "{order:?}"
        );
    }

    #[test]
    fn the_share_of_a_node_matches_its_weight() {
        for weights in [
            vec![0.1, 1.0, 1.0],
            vec![1_000.0, 999.0, 7.0],
            vec![1.0, 2.5, 0.5],
            vec![1_000.0, 0.1],
        ] {
            let order = pick_one_round(&weights);
            let sum: f64 = weights.iter().sum();
            for (i, weight) in weights.iter().enumerate() {
                let share = order.iter().filter(|&&node| node == i).count() as f64 / order.len() as f64;
                assert!(
                    (share - weight / sum).abs() < 2.0 / SLOTS as f64,
                    "{weights:?} node {i}: {share}"
                );
                assert!(share > 0.0);
            }
        }
    }

    #[test]
    fn the_length_of_a_round_is_bounded() {
        let weights: Vec<f64> = (0..10_000).map(|i| 1.0 + f64::from(i % 1_000)).collect();
        let order = pick_one_round(&weights);
        assert!(order.len() <= 30_000, "{}", order.len());
    }
}
