//! Values of nodes as text on pages, for values that change often.
//!
//! A new page has the values that changed, so a change costs few bytes however many nodes have values. If several pages
//! have the same node, the page that was written last counts. The number of pages is limited. A page is free when later
//! pages have all its nodes. If none is free, the new page also repeats the values of the shortest pages, which are
//! then free.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use evenkeel_core::model::NodeKey;
use evenkeel_core::model::bounds::GOSSIP_VALUE_BYTES_MAX;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::wire::{read_record, write_record};

/// The first byte of every page. Pages that begin with another byte are of a later version and are ignored.
const VERSION: u8 = 2;
/// Maximum bytes of a page before it is encoded as text.
const PAGE_BYTES_MAX: usize = GOSSIP_VALUE_BYTES_MAX / 4 * 3;
/// Maximum bytes of a page without its nodes: the version, the number of the write and the number of nodes.
const HEAD_BYTES_MAX: usize = 1 + 9 + 3;

/// A value that is sent on pages. Nodes without a value have the default.
pub(super) trait PageValue: Copy + Default + PartialEq + Serialize + DeserializeOwned {
    /// Number of pages to which a peer distributes the values of its nodes.
    const PAGES: u8;
    /// Maximum bytes of a value as bincode writes it.
    const BYTES_MAX: usize;
    /// Maximum bytes of a node with its value in the text of a page.
    const TEXT_BYTES_MAX: usize = ((NodeKey::BYTES + Self::BYTES_MAX) * 4).div_ceil(3);
    /// Maximum number of nodes on a page.
    const NODES_PER_PAGE_MAX: usize = (PAGE_BYTES_MAX - HEAD_BYTES_MAX) / (NodeKey::BYTES + Self::BYTES_MAX);
    /// Maximum number of nodes that may have a value. It leaves room for changes on every page.
    const NODES_MAX: usize = Self::PAGES as usize * Self::NODES_PER_PAGE_MAX / 10 * 8;
}

/// A page before it is encoded as text: the number of the write and the nodes. The number makes every text different,
/// so that chitchat regards each page as changed.
type PageRecord<V> = (u64, Vec<([u8; NodeKey::BYTES], V)>);

/// The pages that this peer has sent.
#[derive(Debug, Default)]
pub(super) struct SentPages<V> {
    pages: BTreeMap<u8, BTreeMap<NodeKey, V>>,
    /// The page of each node that was written last.
    latest: BTreeMap<NodeKey, u8>,
    writes: u64,
}

impl<V: PageValue> SentPages<V> {
    /// Returns the value of a node that was sent last.
    pub(super) fn get(&self, node: NodeKey) -> V {
        let page = self.latest.get(&node).and_then(|page| self.pages.get(page));
        page.and_then(|page| page.get(&node)).copied().unwrap_or_default()
    }

    /// Returns the nodes that the pages name.
    pub(super) fn nodes(&self) -> impl Iterator<Item = &NodeKey> {
        self.latest.keys()
    }

    /// Writes a page with the current values of these nodes, as many as fit. Returns its number and its text.
    pub(super) fn write_page(&mut self, changed: &[NodeKey], value: impl Fn(&NodeKey) -> V) -> Option<(u8, String)> {
        let (page, nodes) = self.select_page(changed, &value)?;
        let written: BTreeMap<NodeKey, V> = nodes.iter().map(|node| (*node, value(node))).collect();
        self.writes += 1;
        let entries = written.iter().map(|(node, value)| (node.to_bytes(), *value)).collect();
        let record: PageRecord<V> = (self.writes, entries);

        self.latest.extend(nodes.into_iter().map(|node| (node, page)));
        self.pages.insert(page, written);
        let pages = &self.pages;
        self.latest
            .retain(|node, page| pages.get(page).is_some_and(|page| page.contains_key(node)));

        let body = write_record::<PAGE_BYTES_MAX>(&record).ok()?;
        Some((page, BASE64.encode([&[VERSION][..], &body].concat())))
    }

    /// Returns the number of the page to overwrite, and the nodes to write on it: as many changed nodes as fit, and the
    /// nodes whose values the overwrite would lose. Returns `None` if no changed node can be written.
    fn select_page(&self, changed: &[NodeKey], value: impl Fn(&NodeKey) -> V) -> Option<(u8, BTreeSet<NodeKey>)> {
        let mut pages = self.nodes_to_repeat_by_page(value);

        // Overwriting a page erases its values, so the new page needs room to repeat those that are still in use.
        let fewest_repeated = pages.iter().map(|(_, repeated)| repeated.len()).min()?;
        let room = V::NODES_PER_PAGE_MAX.saturating_sub(fewest_repeated);
        let mut nodes: BTreeSet<NodeKey> = changed.iter().take(room).copied().collect();
        if nodes.is_empty() {
            return None;
        }

        // The changed nodes are written anyway, so no page has to repeat them.
        for (_, repeated) in &mut pages {
            repeated.retain(|node| !nodes.contains(node));
        }
        pages.sort_by_key(|(_, repeated)| repeated.len());

        // The page with the fewest nodes to repeat is replaced.
        let mut shortest_first = pages.into_iter();
        let (selected, repeated) = shortest_first.next()?;
        if !repeated.is_empty() {
            // No page was free, so also free some pages for later writes.
            nodes.extend(repeated);
            Self::absorb_short_pages(&mut nodes, shortest_first);
        }
        Some((selected, nodes))
    }

    /// Adds the nodes of whole pages to `nodes`, so that those pages have nothing left to repeat.
    fn absorb_short_pages(nodes: &mut BTreeSet<NodeKey>, shortest_first: impl Iterator<Item = (u8, Vec<NodeKey>)>) {
        for (_, page_nodes) in shortest_first {
            // Absorbing a long page into a short page would send many unchanged values again for little gain.
            let is_longer = page_nodes.len() > nodes.len();
            let would_overflow = nodes.len() + page_nodes.len() > V::NODES_PER_PAGE_MAX;
            if is_longer || would_overflow {
                break;
            }
            nodes.extend(page_nodes);
        }
    }

    /// Returns each page number with the nodes that must be written again if that page is overwritten.
    fn nodes_to_repeat_by_page(&self, value: impl Fn(&NodeKey) -> V) -> Vec<(u8, Vec<NodeKey>)> {
        let mut pages: Vec<(u8, Vec<NodeKey>)> = (0..V::PAGES).map(|page| (page, Vec::new())).collect();
        for (node, page) in &self.latest {
            // The default means "no value". It is repeated only to hide an outdated value on another page.
            if value(node) != V::default() || self.has_value_elsewhere(*node, *page) {
                let (_, repeated) = &mut pages[usize::from(*page)];
                repeated.push(*node);
            }
        }
        pages
    }

    fn has_value_elsewhere(&self, node: NodeKey, page: u8) -> bool {
        let mut others = self.pages.iter().filter(|(other, _)| **other != page);
        others.any(|(_, nodes)| nodes.get(&node).is_some_and(|value| *value != V::default()))
    }
}

/// The pages that another peer has sent.
#[derive(Debug, Default)]
pub(super) struct ReceivedPages<V> {
    /// The nodes of each page, and the version of its key.
    pages: BTreeMap<u8, (u64, Vec<(NodeKey, V)>)>,
    /// The value of each node that was written last, and the version of its page.
    latest: BTreeMap<NodeKey, (V, u64)>,
}

impl<V: PageValue> ReceivedPages<V> {
    /// Reads a page; an empty text deletes it. `version` is that of its key. Returns false if the text is invalid.
    pub(super) fn read_page(&mut self, page: u8, text: &str, version: u64) -> bool {
        let (replaced_version, replaced_nodes) = self.pages.remove(&page).unwrap_or_default();
        let nodes = decode_page(text);
        let is_valid = text.is_empty() || nodes.is_some();
        if let Some(nodes) = nodes {
            keep_latest(&mut self.latest, &nodes, version);
            self.pages.insert(page, (version, nodes));
        }

        // A replaced page seldom has the latest value of a node. If it has, that of an older page counts again.
        let has_lost_values = replaced_nodes
            .iter()
            .any(|(node, _)| self.get(*node).is_some_and(|(_, version)| version == replaced_version));
        if has_lost_values {
            self.latest.clear();
            for (version, nodes) in self.pages.values() {
                keep_latest(&mut self.latest, nodes, *version);
            }
        }
        is_valid
    }

    /// Returns the nodes of a page.
    pub(super) fn page_nodes(&self, page: u8) -> impl Iterator<Item = NodeKey> {
        self.pages
            .get(&page)
            .into_iter()
            .flat_map(|(_, nodes)| nodes.iter().map(|(node, _)| *node))
    }

    /// Returns the value of a node, and the version of the key from which it is. A default value means that the node
    /// has none.
    pub(super) fn get(&self, node: NodeKey) -> Option<(V, u64)> {
        self.latest.get(&node).copied()
    }

    /// Returns all nodes, with the same details.
    pub(super) fn iter(&self) -> impl Iterator<Item = (NodeKey, (V, u64))> {
        self.latest.iter().map(|(node, value)| (*node, *value))
    }
}

/// Adds the values of a page to `latest`, except those that a later page has.
fn keep_latest<V: PageValue>(latest: &mut BTreeMap<NodeKey, (V, u64)>, nodes: &[(NodeKey, V)], version: u64) {
    for &(node, value) in nodes {
        let (known_value, known_version) = latest.entry(node).or_default();
        if version >= *known_version {
            *known_value = value;
            *known_version = version;
        }
    }
}

fn decode_page<V: PageValue>(text: &str) -> Option<Vec<(NodeKey, V)>> {
    if text.len() > GOSSIP_VALUE_BYTES_MAX {
        return None;
    }
    let bytes = BASE64.decode(text).ok()?;
    let (&VERSION, body) = bytes.split_first()? else {
        return None;
    };
    let (_, entries): PageRecord<V> = read_record::<_, PAGE_BYTES_MAX>(body).ok()?;
    Some(
        entries
            .into_iter()
            .map(|(node, value)| (NodeKey::from_bytes(node), value))
            .collect(),
    )
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde::Deserialize;

    use super::*;

    /// A value with so few and short pages that they are full soon.
    #[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Serialize)]
    struct TestValue(u32);

    impl PageValue for TestValue {
        const PAGES: u8 = 4;
        const BYTES_MAX: usize = 5;
        const NODES_PER_PAGE_MAX: usize = 10;
    }

    fn key(number: u8) -> NodeKey {
        NodeKey::from_bytes([number, 0, 0, 0, 0, 0])
    }

    /// A peer that sends its values, and one that reads them.
    #[derive(Default)]
    struct Peers {
        values: BTreeMap<NodeKey, TestValue>,
        sent: SentPages<TestValue>,
        received: ReceivedPages<TestValue>,
        version: u64,
    }

    impl Peers {
        fn send_changes(&mut self) {
            let value = |node: &NodeKey| self.values.get(node).copied().unwrap_or_default();
            loop {
                let nodes = (0..=u8::MAX).map(key);
                let changed: Vec<NodeKey> = nodes.filter(|node| value(node) != self.sent.get(*node)).collect();
                let Some((page, text)) = self.sent.write_page(&changed, value) else {
                    break;
                };
                self.version += 1;
                assert!(page < TestValue::PAGES && text.len() <= GOSSIP_VALUE_BYTES_MAX);
                assert!(self.received.read_page(page, &text, self.version));
            }
        }

        fn received_values(&self) -> BTreeMap<NodeKey, TestValue> {
            let values = self.received.iter().map(|(node, (value, _))| (node, value));
            values.filter(|(_, value)| *value != TestValue::default()).collect()
        }
    }

    #[test]
    fn a_node_that_has_lost_its_value_is_named_once() {
        let mut peers = Peers {
            values: BTreeMap::from([(key(1), TestValue(7))]),
            ..Peers::default()
        };
        peers.send_changes();
        peers.values.clear();
        peers.send_changes();
        assert_eq!(peers.received.get(key(1)), Some((TestValue(0), 2)));
        peers.values.insert(key(2), TestValue(7));
        peers.send_changes();
        assert_eq!(peers.received.iter().collect::<Vec<_>>(), [(key(2), (TestValue(7), 3))]);
    }

    #[test]
    fn the_latest_remaining_page_counts_in_any_order_of_reading() {
        let text = |value| {
            SentPages::default()
                .write_page(&[key(1)], |_| TestValue(value))
                .unwrap()
                .1
        };
        let mut received = ReceivedPages::default();

        received.read_page(0, &text(20), 2);
        received.read_page(1, &text(10), 1);
        assert_eq!(received.get(key(1)), Some((TestValue(20), 2)));

        received.read_page(0, "", 3);
        assert_eq!(received.get(key(1)), Some((TestValue(10), 1)));

        received.read_page(1, "", 4);
        assert_eq!(received.get(key(1)), None);
    }

    proptest! {
        #[test]
        fn the_other_peer_has_all_values_after_any_changes(
            rounds in proptest::collection::vec(proptest::collection::vec((0_u8..60, 0_u32..4), 0..40), 1..60),
        ) {
            let mut peers = Peers::default();
            for changes in rounds {
                for (node, value) in changes {
                    peers.values.remove(&key(node));
                    if value > 0 && peers.values.len() < TestValue::NODES_MAX {
                        peers.values.insert(key(node), TestValue(value));
                    }
                }
                peers.send_changes();
                prop_assert_eq!(peers.received_values(), peers.values.clone());
            }
        }

        #[test]
        fn arbitrary_text_does_not_panic(text in ".{0,100}", bytes in proptest::collection::vec(any::<u8>(), 0..100)) {
            let _ = decode_page::<TestValue>(&text);
            let _ = decode_page::<TestValue>(&BASE64.encode([&[VERSION][..], &bytes].concat()));
        }
    }
}
