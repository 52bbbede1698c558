//! Reports of peers about the containers of nodes, as lists of nodes in text. Only a peer whose driver reaches the
//! container engine can locate them.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use chitchat::NodeState;
use evenkeel_core::model::bounds::{GOSSIP_VALUE_BYTES_MAX, LOCATED_CONTAINERS_MAX};
use evenkeel_core::model::{NodeKey, PeerId};

use super::keys;

/// The first byte. Texts that begin with another byte are of a later version.
const VERSION: u8 = 1;
/// Size of a node in a list, in bytes.
const ENTRY_BYTES: usize = 6;

const _: () = assert!((1 + LOCATED_CONTAINERS_MAX * ENTRY_BYTES).div_ceil(3) * 4 <= GOSSIP_VALUE_BYTES_MAX);

/// The report of a peer about the containers of nodes. Other peers get at most [`LOCATED_CONTAINERS_MAX`] nodes of each
/// list.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct ContainerReport {
    /// Nodes whose container is not at the address of the node.
    pub gone: BTreeSet<NodeKey>,
    /// Nodes whose container is at the address of the node, according to a driver of the peer.
    pub located: BTreeSet<NodeKey>,
    /// Nodes that no driver can locate now, but whose container has not restarted since a driver located it.
    pub unchanged: BTreeSet<NodeKey>,
}

impl ContainerReport {
    /// The keys of the lists in gossip, in the order in which other peers have to read them: the address of a container
    /// that is gone must not count as valid at any time.
    const KEYS: [&str; 3] = [keys::STALE, keys::LOCATED, keys::UNCHANGED];

    fn lists(&self) -> [&BTreeSet<NodeKey>; 3] {
        [&self.gone, &self.located, &self.unchanged]
    }

    /// Returns the list with this key in gossip.
    fn list_mut(&mut self, key: &str) -> Option<&mut BTreeSet<NodeKey>> {
        match key {
            keys::STALE => Some(&mut self.gone),
            keys::LOCATED => Some(&mut self.located),
            keys::UNCHANGED => Some(&mut self.unchanged),
            _ => None,
        }
    }
}

/// The reports of other peers about the containers of nodes.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct ReportedContainers(BTreeMap<PeerId, ContainerReport>);

impl ReportedContainers {
    /// Returns the reports of the peers for which `is_included` returns true.
    pub fn reports_of<'r>(
        &'r self,
        is_included: impl Fn(&PeerId) -> bool + 'r,
    ) -> impl Iterator<Item = &'r ContainerReport> {
        self.0
            .iter()
            .filter(move |(peer, _)| is_included(peer))
            .map(|(_, report)| report)
    }

    /// Replaces a list of a peer.
    pub(super) fn set_list(&mut self, peer: &PeerId, key: &str, nodes: BTreeSet<NodeKey>) {
        if (!nodes.is_empty() || self.0.contains_key(peer))
            && let Some(list) = self.0.entry(peer.clone()).or_default().list_mut(key)
        {
            *list = nodes;
        }
    }

    /// Removes the report of a peer.
    pub(super) fn forget(&mut self, peer: &PeerId) {
        self.0.remove(peer);
    }
}

/// The report of this peer as text, and the lists that are not written yet.
#[derive(Debug, Default)]
pub(super) struct OwnContainerReport {
    texts: [Option<String>; 3],
    changed: [bool; 3],
}

impl OwnContainerReport {
    pub(super) fn set(&mut self, report: &ContainerReport) {
        for (index, nodes) in report.lists().into_iter().enumerate() {
            let text = encode(nodes);
            self.changed[index] |= self.texts[index] != text;
            self.texts[index] = text;
        }
    }

    /// Writes the changed lists to the state of chitchat.
    pub(super) fn write_changes(&mut self, state: &mut NodeState) {
        let changed = std::mem::take(&mut self.changed);
        for (index, key) in ContainerReport::KEYS.iter().enumerate() {
            if !changed[index] {
                continue;
            }
            match &self.texts[index] {
                Some(text) => state.set(*key, text),
                None => state.delete(key),
            }
        }
    }
}

/// Encodes a list of nodes as text for gossip; `None` if it is empty.
fn encode(nodes: &BTreeSet<NodeKey>) -> Option<String> {
    let keys = nodes
        .iter()
        .take(LOCATED_CONTAINERS_MAX)
        .flat_map(|node| node.to_bytes());
    let bytes: Vec<u8> = std::iter::once(VERSION).chain(keys).collect();
    (!nodes.is_empty()).then(|| BASE64.encode(bytes))
}

/// Returns the nodes of the list with this key in gossip, or `None` if it is the key of another value. The list itself
/// is `None` if the text is invalid or of a later version. An empty text is a list that was deleted.
pub(super) fn parse_if_container_list(key: &str, text: &str) -> Option<Option<BTreeSet<NodeKey>>> {
    if !ContainerReport::KEYS.contains(&key) {
        return None;
    }
    let nodes = if text.is_empty() {
        Some(BTreeSet::new())
    } else {
        decode(text)
    };
    Some(nodes)
}

/// Decodes a list of nodes from its text in gossip; `None` if the text is invalid or of a later version.
fn decode(text: &str) -> Option<BTreeSet<NodeKey>> {
    if text.len() > GOSSIP_VALUE_BYTES_MAX {
        return None;
    }
    let bytes = BASE64.decode(text).ok()?;
    let (&VERSION, keys) = bytes.split_first()? else {
        return None;
    };
    let (keys, rest) = keys.as_chunks::<ENTRY_BYTES>();
    rest.is_empty()
        .then(|| keys.iter().map(|key| NodeKey::from_bytes(*key)).collect())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn nodes(count: u16) -> BTreeSet<NodeKey> {
        (0..count)
            .map(|number| {
                let [high, low] = number.to_be_bytes();
                NodeKey::from_bytes([7, 0, 0, 0, high, low])
            })
            .collect()
    }

    #[test]
    fn encoded_nodes_survive_a_round_trip() {
        assert_eq!(encode(&nodes(0)), None);
        assert_eq!(decode(&encode(&nodes(3)).unwrap()), Some(nodes(3)));
        assert_eq!(
            decode(&encode(&nodes(2_000)).unwrap()).unwrap().len(),
            LOCATED_CONTAINERS_MAX
        );
        for invalid in ["", "AA", "AgcAAAAAAA", "AQcAAA", "?"] {
            assert_eq!(decode(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn only_changed_lists_are_written() {
        let mut own = OwnContainerReport::default();
        let mut state = NodeState::for_test();
        let mut written = |own: &mut OwnContainerReport| {
            let before = state.max_version();
            own.write_changes(&mut state);
            let counts = ContainerReport::KEYS.map(|key| state.get(key).map(|text| decode(text).unwrap().len()));
            (state.max_version() - before, counts)
        };
        own.set(&ContainerReport {
            gone: nodes(1),
            located: nodes(2),
            ..ContainerReport::default()
        });
        assert_eq!(written(&mut own), (2, [Some(1), Some(2), None]));
        own.set(&ContainerReport {
            located: nodes(2),
            unchanged: nodes(3),
            ..ContainerReport::default()
        });
        assert_eq!(written(&mut own), (2, [None, Some(2), Some(3)]));
        assert_eq!(written(&mut own), (0, [None, Some(2), Some(3)]));
    }

    #[test]
    fn only_reports_of_accepted_peers_are_used() {
        let [a, b]: [PeerId; 2] = ["a", "b"].map(|id| id.parse().unwrap());
        let mut reported = ReportedContainers::default();
        reported.set_list(&a, keys::STALE, nodes(2));
        reported.set_list(&b, keys::STALE, nodes(3));
        let of_a: Vec<_> = reported.reports_of(|peer| *peer == a).collect();
        assert_eq!(
            of_a,
            [&ContainerReport {
                gone: nodes(2),
                ..ContainerReport::default()
            }]
        );
        reported.forget(&b);
        reported.set_list(&b, keys::UNCHANGED, nodes(0));
        assert_eq!(reported.reports_of(|_| true).count(), 1);
    }

    proptest! {
        #[test]
        fn arbitrary_text_does_not_panic(text in ".{0,200}") {
            let _ = decode(&text);
        }
    }
}
