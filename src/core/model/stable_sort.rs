//! A stable sort that is compiled once.
//!
//! Each call of `sort_by` or `sort_by_key` adds its own copy of the algorithm, about 6 kB, to the program. These
//! methods give the same order with one copy. They allocate and are slower, so the request path does not use them.

use std::cmp::Ordering;

/// Sorts a slice, and keeps the order of equal elements.
pub trait StableSort<T> {
    /// Sorts like [`slice::sort_by`].
    fn stable_sort_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// Sorts like [`slice::sort_by_key`].
    fn stable_sort_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.stable_sort_by(|a, b| key(a).cmp(&key(b)));
    }
}

impl<T> StableSort<T> for [T] {
    fn stable_sort_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        let mut destinations = find_destinations(self.len(), &mut |a, b| compare(&self[a], &self[b]));

        // Each swap moves one element to its destination, where it stays.
        for index in 0..self.len() {
            while destinations[index] != index {
                let destination = destinations[index];
                self.swap(index, destination);
                destinations.swap(index, destination);
            }
        }
    }
}

/// Returns the index that each element has after sorting. `compare` gets the indices of two elements.
fn find_destinations(len: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut sources: Vec<usize> = (0..len).collect();
    sources.sort_by(|&a, &b| compare(a, b));

    let mut destinations = vec![0; len];
    for (destination, source) in sources.into_iter().enumerate() {
        destinations[source] = destination;
    }
    destinations
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::StableSort;

    proptest! {
        #[test]
        fn the_order_is_that_of_the_standard_library_also_for_equal_keys(keys in vec(0..8_u8, 0..200)) {
            let mut expected: Vec<(usize, u8)> = keys.into_iter().enumerate().collect();
            let mut sorted = expected.clone();

            expected.sort_by_key(|(_, key)| *key);
            sorted.stable_sort_by_key(|(_, key)| *key);

            prop_assert_eq!(sorted, expected);
        }
    }
}
