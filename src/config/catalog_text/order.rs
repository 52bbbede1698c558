//! Merges the order of the parts of a text.

use std::collections::HashMap;

/// The ids of the same siblings in three versions of a text. Ids that the merged text lacks are left out.
pub(super) struct SiblingOrders<'i> {
    pub(super) base: Vec<&'i str>,
    pub(super) edited: Vec<&'i str>,
    pub(super) current: Vec<&'i str>,
    /// For each id, the position in the base of the nearest part at or above it, even if the other side removed that.
    pub(super) anchors: HashMap<&'i str, Option<usize>>,
}

impl<'i> SiblingOrders<'i> {
    /// Returns true if the two sides have different orders, and neither merely kept that of the base.
    pub(super) fn is_conflict(&self) -> bool {
        !have_same_order(&self.edited, &self.current)
            && self.is_reordered(&self.edited) == self.is_reordered(&self.current)
    }

    /// Returns all ids, in the order of the side that changed it. If both did, that is the current one.
    pub(super) fn merge(&self) -> Vec<&'i str> {
        if self.is_reordered(&self.edited) && !self.is_reordered(&self.current) {
            self.merge_as_edited()
        } else {
            self.insert_missing(&self.current, &self.edited)
        }
    }

    /// Returns all ids, in the order of the edited side.
    pub(super) fn merge_as_edited(&self) -> Vec<&'i str> {
        self.insert_missing(&self.edited, &self.current)
    }

    /// Returns `leading` with the ids that only `other` has. Each comes after all that precede it in `other`.
    fn insert_missing(&self, leading: &[&'i str], other: &[&'i str]) -> Vec<&'i str> {
        let in_leading = positions(leading);
        let in_other = positions(other);

        let mut merged = Vec::new();
        let mut next = 0;
        for id in other {
            if let Some(&position) = in_leading.get(id) {
                let end = next.max(position + 1);
                merged.extend_from_slice(&leading[next..end]);
                next = end;
                continue;
            }

            // If both sides add something at one place, the leading side comes first.
            while let Some(&added) = leading.get(next)
                && !in_other.contains_key(added)
                && self.anchors.get(added) <= self.anchors.get(id)
            {
                merged.push(added);
                next += 1;
            }
            merged.push(id);
        }

        merged.extend_from_slice(&leading[next..]);
        merged
    }

    fn is_reordered(&self, side: &[&str]) -> bool {
        !have_same_order(&self.base, side)
    }
}

fn positions<'i>(ids: &[&'i str]) -> HashMap<&'i str, usize> {
    ids.iter().copied().zip(0..).collect()
}

/// Compares the order of the ids that both lists have.
fn have_same_order(one: &[&str], other: &[&str]) -> bool {
    let positions = positions(one);
    other.iter().filter_map(|id| positions.get(id)).is_sorted()
}
