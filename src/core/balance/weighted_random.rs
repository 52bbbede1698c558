//! Weighted random selection with an alias table (Walker 1977, construction by Vose 1991). A draw costs one random
//! number and one table lookup, however many candidates there are.

use crate::sys::Rng;

/// An alias table. Candidates are numbered from 0.
#[derive(Debug)]
pub(super) struct AliasTable {
    columns: Vec<AliasColumn>,
}

/// A column of the table. Its own candidate wins if a random 32-bit number is at most `threshold`, otherwise `alias`
/// wins.
#[derive(Clone, Copy, Debug)]
struct AliasColumn {
    threshold: u32,
    alias: u32,
}

impl AliasTable {
    /// Builds the table. Candidate `i` wins with probability `weights[i]` ÷ sum of all weights. Weights are positive.
    pub(super) fn new(weights: &[f64]) -> Self {
        // Each candidate has one column, which holds exactly the mean weight: a `fill` of 1.
        let mean = weights.iter().sum::<f64>() / weights.len().max(1) as f64;
        let mut fill: Vec<f64> = weights.iter().map(|weight| weight / mean).collect();
        let (mut underfull, mut overfull): (Vec<usize>, Vec<usize>) = (0..fill.len()).partition(|&i| fill[i] < 1.0);
        let mut columns: Vec<AliasColumn> = (0..fill.len())
            .map(|i| AliasColumn {
                threshold: u32::MAX,
                alias: candidate_index(i),
            })
            .collect();

        // A donor fills up the column of a receiver, and becomes its alias. That may leave the donor underfull.
        while let Some(&receiver) = underfull.last()
            && let Some(&donor) = overfull.last()
        {
            underfull.pop();
            columns[receiver] = AliasColumn {
                threshold: threshold(fill[receiver]),
                alias: candidate_index(donor),
            };
            fill[donor] -= 1.0 - fill[receiver];
            if fill[donor] < 1.0 {
                overfull.pop();
                underfull.push(donor);
            }
        }
        Self { columns }
    }

    /// Draws a candidate at random. Returns `None` if there are no candidates.
    pub(super) fn draw(&self, rng: &mut Rng) -> Option<usize> {
        let bits = rng.bits();
        // The high half selects the column by multiply and shift (Lemire 2019) without the bias correction: the bias of
        // 10,000 candidates in 2³² is negligible. The low half selects one of the two candidates of the column.
        let column = ((bits >> 32) * self.columns.len() as u64) >> 32;
        let lot = self.columns.get(usize::try_from(column).ok()?)?;
        let low = bits & u64::from(u32::MAX);
        Some(if low <= u64::from(lot.threshold) {
            usize::try_from(column).ok()?
        } else {
            lot.alias as usize
        })
    }
}

fn candidate_index(i: usize) -> u32 {
    u32::try_from(i).unwrap_or(u32::MAX)
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a fraction of 0 to 1 of 2³²; the cast saturates"
)]
fn threshold(fraction: f64) -> u32 {
    (fraction * f64::from(u32::MAX)) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn candidates_are_drawn_in_proportion_to_their_weights() {
        for weights in [
            vec![1.0],
            vec![1.0, 1.0],
            vec![3.0, 1.0],
            vec![0.1, 1.0, 10.0],
            vec![1.0, 1_000.0, 5.0, 5.0],
        ] {
            let table = AliasTable::new(&weights);
            let mut rng = Rng::from_seed(7);
            let mut picks = vec![0_u32; weights.len()];
            for _ in 0..200_000 {
                picks[table.draw(&mut rng).unwrap()] += 1;
            }
            let sum: f64 = weights.iter().sum();
            for (weight, count) in weights.iter().zip(picks) {
                let (expected, actual) = (weight / sum, f64::from(count) / 200_000.0);
                assert!(
                    (expected - actual).abs() < 0.005,
                    "{weights:?}: expected {expected}, got {actual}"
                );
            }
        }
    }

    #[test]
    fn an_empty_table_draws_no_candidate() {
        assert_eq!(AliasTable::new(&[]).draw(&mut Rng::from_seed(1)), None);
    }
}
