//! Radix trees that find all matching prefixes of a text in one walk: along a path, or along a host from its end.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

/// Several radix trees over bytes, stored together so that the data of one walk is close in memory. Their values are
/// numbers: positions of routes in the order in which they are checked, or the numbers of other trees.
#[derive(Debug, Default)]
pub(super) struct RadixForest {
    /// Nodes in breadth-first order, so that the children of a node are adjacent. Each tree is followed by an
    /// additional node that marks its end.
    nodes: Box<[TrieNode]>,
    /// First byte of each node's label, which is enough to find the right child. Followed by eight bytes of padding.
    firsts: Box<[u8]>,
    /// Labels of all nodes: the bytes between a node and its parent.
    labels: Box<[u8]>,
    /// Values of all nodes, sorted for each node.
    values: Box<[u32]>,
}

/// A tree of a [`RadixForest`], identified by the index of its root.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct TreeId(pub(super) u32);

/// Start of a node's data in the arrays of the [`RadixForest`]. It ends where the data of the next node starts.
#[derive(Clone, Copy, Debug)]
struct TrieNode {
    label: u32,
    children: u32,
    /// Start of the values for all texts with this prefix.
    prefix_values: u32,
    /// Start of the values for exactly this text, which follow the others.
    exact_values: u32,
}

/// Texts and their values, from which a tree is built.
#[derive(Debug, Default)]
pub(super) struct TrieTexts(BTreeMap<Box<[u8]>, TrieValues>);

#[derive(Debug, Default)]
struct TrieValues {
    prefix_values: Vec<u32>,
    exact_values: Vec<u32>,
}

impl TrieTexts {
    /// Returns whether there are no texts.
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a value for all texts with this prefix.
    pub(super) fn add_prefix(&mut self, prefix: &[u8], value: u32) {
        push_unique(&mut self.0.entry(prefix.into()).or_default().prefix_values, value);
    }

    /// Adds a value for exactly this text.
    pub(super) fn add_exact(&mut self, text: &[u8], value: u32) {
        push_unique(&mut self.0.entry(text.into()).or_default().exact_values, value);
    }
}

/// Adds a value without duplicates. Values arrive in ascending order, so only the last one can be equal.
fn push_unique(values: &mut Vec<u32>, value: u32) {
    if values.last() != Some(&value) {
        values.push(value);
    }
}

/// A text with its values.
type TrieEntry = (Box<[u8]>, TrieValues);

/// Builder for a [`RadixForest`].
#[derive(Default)]
pub(super) struct ForestBuilder {
    nodes: Vec<TrieNode>,
    firsts: Vec<u8>,
    labels: Vec<u8>,
    values: Vec<u32>,
}

/// A node that is not built yet: the sorted texts below it, and the range of its label, which they share.
struct PendingNode<'k> {
    keys: &'k [TrieEntry],
    label: Range<usize>,
}

impl ForestBuilder {
    /// Adds a radix tree for these texts, and returns its id. Nodes are appended in breadth-first order, so that the
    /// children of a node are adjacent.
    pub(super) fn add_tree(&mut self, texts: TrieTexts) -> TreeId {
        let all_keys: Vec<TrieEntry> = texts.0.into_iter().collect();
        let no_values = TrieValues::default();
        let root = self.nodes.len();
        let mut next_child = root + 1;

        // The root stands for the empty text, even if it has no values.
        let mut pending = VecDeque::from([PendingNode {
            keys: &all_keys,
            label: 0..0,
        }]);
        while let Some(PendingNode { keys, label }) = pending.pop_front() {
            let depth = label.end;
            let label_bytes = keys.first().map_or(&[][..], |(text, _)| &text[label]);

            // The texts are sorted, so only the first one can end at this node.
            let (values, longer_keys) = match keys {
                [(text, values), rest @ ..] if text.len() == depth => (values, rest),
                _ => (&no_values, keys),
            };
            self.push_node(label_bytes, values, next_child);

            // Texts with the same next byte share a child, whose label extends as far as these texts are equal.
            for group in longer_keys.chunk_by(|(a, _), (b, _)| a[depth] == b[depth]) {
                pending.push_back(PendingNode {
                    keys: group,
                    label: depth..common_prefix_length(group, depth),
                });
                next_child += 1;
            }
        }

        // This additional node marks where the data of the last one ends.
        self.push_node(&[], &no_values, next_child);
        TreeId(index(root))
    }

    /// Appends a node with its label and values. Its children will be stored from the index `first_child` on.
    fn push_node(&mut self, label: &[u8], values: &TrieValues, first_child: usize) {
        self.nodes.push(TrieNode {
            label: index(self.labels.len()),
            children: index(first_child),
            prefix_values: index(self.values.len()),
            exact_values: index(self.values.len() + values.prefix_values.len()),
        });
        self.firsts.push(label.first().copied().unwrap_or_default());
        self.labels.extend_from_slice(label);
        self.values.extend_from_slice(&values.prefix_values);
        self.values.extend_from_slice(&values.exact_values);
    }

    /// Returns the forest with all trees that were added.
    pub(super) fn build(self) -> RadixForest {
        let Self {
            nodes,
            mut firsts,
            labels,
            values,
        } = self;
        firsts.extend([0; 8]);
        RadixForest {
            nodes: nodes.into(),
            firsts: firsts.into(),
            labels: labels.into(),
            values: values.into(),
        }
    }
}

fn index(at: usize) -> u32 {
    u32::try_from(at).unwrap_or(u32::MAX)
}

/// Returns the length of the prefix that these sorted texts have in common; at least `from`.
fn common_prefix_length(keys: &[TrieEntry], from: usize) -> usize {
    let Some(((first, _), (last, _))) = keys.first().zip(keys.last()) else {
        return from;
    };
    from + first[from..]
        .iter()
        .zip(&last[from..])
        .take_while(|(a, b)| a == b)
        .count()
}

/// Values of a node that a walk has reached.
#[derive(Clone, Copy, Debug)]
pub(super) struct NodeValues<'t> {
    /// Values for all texts with the prefix that was walked.
    pub(super) prefix_values: &'t [u32],
    /// Values for exactly the text that was walked.
    pub(super) exact_values: &'t [u32],
}

impl RadixForest {
    /// Calls `visit` with the values of each node on the way along `text` in one tree. Each list is sorted.
    pub(super) fn walk<'t>(&'t self, tree: TreeId, text: &[u8], visit: &mut impl FnMut(&'t [u32])) {
        let mut walk = self.start_walk(tree);
        if walk.advance(text, &mut |node| visit(node.prefix_values)) {
            visit(walk.exact_values());
        }
    }

    /// Starts a walk at the root of a tree.
    pub(super) fn start_walk(&self, tree: TreeId) -> TrieWalk<'_> {
        TrieWalk {
            forest: self,
            node: tree.0 as usize,
            needs_visit: true,
            unmatched_label: &[],
        }
    }

    /// Returns the child of `parent` whose label begins with `byte`.
    #[inline]
    fn find_child(&self, parent: usize, byte: u8) -> Option<usize> {
        let children_start = self.nodes[parent].children;
        let children_end = self.nodes[parent + 1].children;
        position(&self.firsts, children_start, children_end, byte)
    }

    #[inline]
    fn label_after_first_byte(&self, node: usize) -> &[u8] {
        let label_start = self.nodes[node].label;
        let label_end = self.nodes[node + 1].label;
        slice_between(&self.labels, label_start + 1, label_end)
    }

    fn node_values(&self, at: usize) -> NodeValues<'_> {
        let node = self.nodes[at];
        let next = self.nodes[at + 1];
        let values = |from, to| slice_between(&self.values, from, to);
        NodeValues {
            prefix_values: values(node.prefix_values, node.exact_values),
            exact_values: values(node.exact_values, next.prefix_values),
        }
    }
}

/// A walk along a text that is supplied in parts.
pub(super) struct TrieWalk<'t> {
    forest: &'t RadixForest,
    node: usize,
    /// True if the values of the current node were not reported yet.
    needs_visit: bool,
    /// Part of the current node's label that was not matched yet.
    unmatched_label: &'t [u8],
}

impl<'t> TrieWalk<'t> {
    /// Continues along `text` and calls `visit` with the values of each node on the way. Returns false if no text of
    /// the tree continues this way.
    pub(super) fn advance(&mut self, text: &[u8], visit: &mut impl FnMut(NodeValues<'t>)) -> bool {
        let forest = self.forest;
        let mut text = text;
        loop {
            // If the text ends within the label of the current node, the next call matches the rest of the label.
            if text.len() < self.unmatched_label.len() {
                let (label_start, label_rest) = self.unmatched_label.split_at(text.len());
                self.unmatched_label = label_rest;
                return label_start == text;
            }
            let (text_start, after_label) = text.split_at(self.unmatched_label.len());
            if !is_same(self.unmatched_label, text_start) {
                return false;
            }

            self.unmatched_label = &[];
            if self.needs_visit {
                self.needs_visit = false;
                visit(forest.node_values(self.node));
            }

            let Some((&byte, after_byte)) = after_label.split_first() else {
                return true;
            };
            let Some(child) = forest.find_child(self.node, byte) else {
                return false;
            };

            self.node = child;
            self.needs_visit = true;
            text = after_byte;
            // The first byte was already matched when the child was selected.
            self.unmatched_label = forest.label_after_first_byte(child);
        }
    }

    /// Returns the values for exactly the text that was walked.
    pub(super) fn exact_values(&self) -> &'t [u32] {
        if self.unmatched_label.is_empty() {
            self.forest.node_values(self.node).exact_values
        } else {
            &[]
        }
    }
}

/// Compares short labels byte by byte, because most have only a few bytes, for which `memcmp` takes longer.
fn is_same(label: &[u8], read: &[u8]) -> bool {
    if label.len() > 16 {
        label == read
    } else {
        label.iter().zip(read).all(|(a, b)| a == b)
    }
}

/// Returns the position of `byte` among those from `from` to `to`, all of which are different. Compares eight at a
/// time, without a branch for each byte that the processor would mispredict.
fn position(firsts: &[u8], from: u32, to: u32, byte: u8) -> Option<usize> {
    const ONES: u64 = u64::from_ne_bytes([0x01; 8]);
    const TOPS: u64 = u64::from_ne_bytes([0x80; 8]);

    let mut start = from as usize;
    let to = to as usize;
    while start < to {
        let eight = u64::from_le_bytes(*firsts[start..].first_chunk()?);
        let differences = eight ^ (ONES * u64::from(byte));
        let zeros = differences.wrapping_sub(ONES) & !differences & TOPS;
        let found = start + zeros.trailing_zeros() as usize / 8;
        if zeros != 0 {
            return (found < to).then_some(found);
        }
        start += 8;
    }
    None
}

fn slice_between<T>(all: &[T], from: u32, to: u32) -> &[T] {
    &all[from as usize..to as usize]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the values that a search for `path` finds in a tree of these texts. The forest also has another tree.
    fn found(texts: TrieTexts, path: &str) -> Vec<u32> {
        let mut subtree = TrieTexts::default();
        subtree.add_prefix(b"", 7_000);
        subtree.add_prefix(b"/a", 7_001);
        let mut builder = ForestBuilder::default();
        builder.add_tree(subtree);
        let tree = builder.add_tree(texts);
        let mut all = Vec::new();
        builder
            .build()
            .walk(tree, path.as_bytes(), &mut |values| all.extend_from_slice(values));
        all
    }

    #[test]
    fn a_search_finds_all_prefixes_and_exact_matches() {
        let paths = || {
            let mut paths = TrieTexts::default();
            paths.add_prefix(b"/", 0);
            paths.add_exact(b"/health", 1);
            paths.add_prefix(b"/api/", 2);
            paths.add_prefix(b"/api/v2/", 3);
            paths.add_prefix(b"/ap", 4);
            paths.add_exact(b"/api/v2/x", 5);
            paths
        };
        for (path, values) in [
            ("/", &[0][..]),
            ("/health", &[0, 1]),
            ("/healthy", &[0]),
            ("/heal", &[0]),
            ("/ap", &[0, 4]),
            ("/api", &[0, 4]),
            ("/api/", &[0, 4, 2]),
            ("/api/v2/x", &[0, 4, 2, 3, 5]),
            ("/api/v2/x/y", &[0, 4, 2, 3]),
            ("", &[]),
            ("*", &[]),
        ] {
            assert_eq!(found(paths(), path), values, "{path}");
        }
        assert!(found(TrieTexts::default(), "/").is_empty());
    }

    #[test]
    fn a_byte_is_searched_only_among_those_of_its_node() {
        let firsts = [b"acegikmoqs", &b"bd"[..], &[0; 8]].concat();
        for (byte, value) in [
            (b'a', Some(0)),
            (b'o', Some(7)),
            (b'q', Some(8)),
            (b's', Some(9)),
            (b'b', None),
            (0, None),
        ] {
            assert_eq!(position(&firsts, 0, 10, byte), value, "{byte}");
        }
        assert_eq!(position(&firsts, 10, 12, b'd'), Some(11));
        assert_eq!(position(&firsts, 10, 12, b'a'), None);
        assert_eq!(position(&firsts, 12, 12, 0), None);
    }

    proptest::proptest! {
        #[test]
        fn the_tree_finds_the_same_values_as_a_linear_search(
            prefixes in proptest::collection::vec("/[ab]{0,4}", 0..40),
            wholes in proptest::collection::vec("/[ab]{0,4}", 0..40),
            path in "/[abc]{0,6}",
        ) {
            let mut paths = TrieTexts::default();
            let mut expected = Vec::new();
            for (value, prefix) in (0u32..).zip(&prefixes) {
                paths.add_prefix(prefix.as_bytes(), value);
                if path.starts_with(prefix) {
                    expected.push(value);
                }
            }
            for (value, text) in (1_000u32..).zip(&wholes) {
                paths.add_exact(text.as_bytes(), value);
                if path == *text {
                    expected.push(value);
                }
            }
            let mut walked = found(paths, &path);
            walked.sort_unstable();
            proptest::prop_assert_eq!(walked, expected);
        }

        #[test]
        fn a_search_in_parts_finds_the_same_values(
            prefixes in proptest::collection::vec("[ab]{0,6}", 0..40),
            parts in proptest::collection::vec("[ab]{0,3}", 1..5),
        ) {
            let mut texts = TrieTexts::default();
            for (value, prefix) in (0u32..).zip(&prefixes) {
                texts.add_prefix(prefix.as_bytes(), value);
                texts.add_exact(prefix.as_bytes(), value + 1_000);
            }
            let mut builder = ForestBuilder::default();
            let tree = builder.add_tree(texts);
            let forest = builder.build();
            let (mut at_once, mut in_parts) = (Vec::new(), Vec::new());
            forest.walk(tree, parts.concat().as_bytes(), &mut |values| at_once.extend_from_slice(values));
            let mut walk = forest.start_walk(tree);
            let mut collect = |values: NodeValues<'_>| in_parts.extend_from_slice(values.prefix_values);
            if parts.iter().all(|part| walk.advance(part.as_bytes(), &mut collect)) {
                in_parts.extend_from_slice(walk.exact_values());
            }
            proptest::prop_assert_eq!(at_once, in_parts);
        }
    }
}
