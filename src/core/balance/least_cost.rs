//! Selection of the candidate with the least cost: among all, or among a few drawn by weight where comparing all would
//! take too long (Mitzenmacher 2001: a few random choices are nearly as good as all).

use std::ops::Range;

use super::weighted_random::AliasTable;
use crate::sys::Rng;

/// Number of costs that are computed before any is compared. Without a branch between them, the processor loads the
/// counters of many nodes at the same time.
const AT_ONCE: usize = 64;
/// Number of independent lanes in which the least cost is determined.
const LANES: usize = 8;
/// Maximum rounds of draws before the caller has to compare all candidates.
const ROUNDS_MAX: usize = 4;
/// Maximum additional draws to get another candidate than the previous one.
const REDRAWS_MAX: usize = 3;

/// Returns the candidate with the least cost. A candidate with infinite cost is never returned. Ties are broken at
/// random by weight, so that an idle pool distributes requests by weight and does not always start with its first node.
#[expect(clippy::cast_possible_truncation, reason = "a chance needs no more than 24 bits")]
pub(super) fn least_of_all(
    count: usize,
    rng: &mut Rng,
    weight: impl Fn(usize) -> f32,
    mut cost: impl FnMut(usize) -> f32,
) -> Option<usize> {
    let mut best: Option<usize> = None;
    let mut least = f32::INFINITY;
    let mut tied_weight = 0.0;

    // Candidates are compared in batches. `tied_weight` sums the weights of all so far that have the `least` cost.
    for start in (0..count).step_by(AT_ONCE) {
        let mut costs = [f32::INFINITY; AT_ONCE];
        for (slot, candidate) in costs.iter_mut().zip(start..count) {
            *slot = cost(candidate);
        }

        let batch_least = minimum(&costs);
        if batch_least > least || batch_least == f32::INFINITY {
            continue;
        }
        if batch_least < least {
            best = None;
            least = batch_least;
            tied_weight = 0.0;
        }

        let weights = weights_of_cheapest(start..count, &costs, least, &weight);
        let batch_weight: f32 = weights.iter().sum();
        tied_weight += batch_weight;

        // This batch wins against the earlier ones with its share of the weight of all tied candidates.
        let chance = rng.fraction() as f32 * tied_weight;
        if best.is_none() || chance < batch_weight {
            // The same random number also selects the candidate within this batch.
            best = position_by_weight(&weights, chance).map(|offset| start + offset);
        }
    }
    best
}

/// Returns the weight of each candidate of a batch that has the `least` cost, and 0 for the others. The batch consists
/// of the first `AT_ONCE` of `candidates`.
#[inline]
fn weights_of_cheapest(
    candidates: Range<usize>,
    costs: &[f32; AT_ONCE],
    least: f32,
    weight: &impl Fn(usize) -> f32,
) -> [f32; AT_ONCE] {
    let mut weights = [0.0; AT_ONCE];
    for ((slot, &candidate_cost), candidate) in weights.iter_mut().zip(costs).zip(candidates) {
        let candidate_weight = weight(candidate);
        *slot = if candidate_cost <= least { candidate_weight } else { 0.0 };
    }
    weights
}

/// Returns the position at which the sum of the weights exceeds `chance`.
#[inline]
fn position_by_weight(weights: &[f32; AT_ONCE], chance: f32) -> Option<usize> {
    let mut left = chance;
    for (position, weight) in weights.iter().enumerate() {
        left -= weight;
        if left < 0.0 {
            return Some(position);
        }
    }

    // Rounding may leave a remainder at the end.
    weights.iter().rposition(|&weight| weight > 0.0)
}

fn minimum(costs: &[f32; AT_ONCE]) -> f32 {
    let mut lanes = [f32::INFINITY; LANES];
    for costs in costs.chunks_exact(LANES) {
        for (lane, &cost) in lanes.iter_mut().zip(costs) {
            *lane = if cost < *lane { cost } else { *lane };
        }
    }
    lanes.into_iter().fold(f32::INFINITY, f32::min)
}

/// Returns the candidate with the least cost of `DRAWS` candidates drawn by weight. Draws again, up to [`ROUNDS_MAX`]
/// times, if all of them have infinite cost. In a tie the first one drawn wins, so that an idle pool distributes
/// requests by weight. The same candidate is not drawn twice in a row, if possible, because comparing it with itself is
/// useless.
pub(super) fn least_of_drawn<const DRAWS: usize>(
    table: &AliasTable,
    rng: &mut Rng,
    mut cost: impl FnMut(usize) -> f32,
) -> Option<usize> {
    for _ in 0..ROUNDS_MAX {
        // All draws come first, then all costs, then the comparison, so that the processor loads the counters of
        // several nodes at the same time.
        let mut drawn = [0; DRAWS];
        let mut previous = None;
        for slot in &mut drawn {
            let candidate = draw_other_than(previous, table, rng)?;
            previous = Some(candidate);
            *slot = candidate;
        }

        let costs = drawn.map(&mut cost);
        let mut best = None;
        let mut least = f32::INFINITY;
        for (cost, candidate) in costs.into_iter().zip(drawn) {
            if cost < least {
                best = Some(candidate);
                least = cost;
            }
        }
        if best.is_some() {
            return best;
        }
    }
    None
}

/// Draws a candidate, and draws again up to [`REDRAWS_MAX`] times while it is `previous`. `None`: the table is empty.
#[inline]
fn draw_other_than(previous: Option<usize>, table: &AliasTable, rng: &mut Rng) -> Option<usize> {
    let mut candidate = table.draw(rng)?;
    for _ in 0..REDRAWS_MAX {
        if previous != Some(candidate) {
            break;
        }
        candidate = table.draw(rng)?;
    }
    Some(candidate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_available_candidate_with_the_lowest_cost_is_picked() {
        let costs = [3.0, f32::INFINITY, 1.0, 2.0];
        let mut rng = Rng::from_seed(1);
        assert_eq!(least_of_all(4, &mut rng, |_| 1.0, |i| costs[i]), Some(2));
        let table = AliasTable::new(&[1.0; 4]);
        assert_eq!(least_of_drawn::<16>(&table, &mut rng, |i| costs[i]), Some(2));
        assert_eq!(
            least_of_all(1_000, &mut rng, |_| 1.0, |i| if i == 777 { -1.0 } else { i as f32 }),
            Some(777)
        );
        assert_eq!(least_of_all(0, &mut rng, |_| 1.0, |_| 0.0), None);
        assert_eq!(least_of_all(4, &mut rng, |_| 1.0, |_| f32::INFINITY), None);
        assert_eq!(least_of_drawn::<2>(&table, &mut rng, |_| f32::INFINITY), None);
    }

    #[test]
    fn candidates_of_equal_cost_are_picked_by_weight() {
        let weights = [1.0_f32, 2.0, 5.0];
        let table = AliasTable::new(&[1.0, 2.0, 5.0]);
        let mut rng = Rng::from_seed(3);
        let mut picks = [[0_u32; 3]; 2];
        for _ in 0..80_000 {
            picks[0][least_of_all(3, &mut rng, |i| weights[i], |_| 0.0).unwrap()] += 1;
            picks[1][least_of_drawn::<2>(&table, &mut rng, |_| 0.0).unwrap()] += 1;
        }
        // Two of 200 candidates share the lowest cost. They are in different batches.
        let costs = |i| if i == 3 || i == 150 { 1.0 } else { 2.0 };
        let second_picks = (0..8_000)
            .filter(|_| least_of_all(200, &mut rng, |_| 1.0, costs) == Some(150))
            .count();
        assert!(second_picks.abs_diff(4_000) < 300, "{second_picks}");
        for counts in picks {
            for (count, expected) in counts.into_iter().zip([10_000, 20_000, 50_000]) {
                assert!(count.abs_diff(expected) < 800, "expected {expected}, got {count}");
            }
        }
    }
}
