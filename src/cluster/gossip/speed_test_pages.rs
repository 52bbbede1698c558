//! Latest speed test results of nodes, as text on pages. A new result sends one page again, and each node has one per
//! hour.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use evenkeel_core::model::bounds::{GOSSIP_VALUE_BYTES_MAX, NODES_MAX};
use evenkeel_core::model::{NodeKey, NodeSpeed, PeerId};

use super::keys::SPEED_PAGES;

/// The first byte of every page. Pages that begin with another byte are of a later version and are ignored.
const VERSION: u8 = 1;
/// Bytes of an entry: key (6), flags (1), time (4), latency, download and upload speed (4 each).
const ENTRY_BYTES: usize = 23;
const TIME_OFFSET: usize = 7;
const LATENCY_OFFSET: usize = 11;
const DOWNLOAD_OFFSET: usize = 15;
const UPLOAD_OFFSET: usize = 19;
/// Maximum number of nodes on a page: 50 % more than the average, because a hash spreads nodes evenly.
const NODES_PER_PAGE_MAX: usize = NODES_MAX * 3 / 2 / SPEED_PAGES as usize;

const _: () = assert!((1 + NODES_PER_PAGE_MAX * ENTRY_BYTES).div_ceil(3) * 4 <= GOSSIP_VALUE_BYTES_MAX);

const LATENCY: u8 = 1;
const DOWNLOAD: u8 = 2;
const UPLOAD: u8 = 4;
const REACHES: u8 = 8;
const REACHES_NOT: u8 = 16;

type NodeSpeeds = Arc<[(NodeKey, NodeSpeed)]>;

/// The speed test results that this peer publishes.
#[derive(Debug, Default)]
pub(super) struct OwnSpeeds {
    nodes: BTreeMap<NodeKey, NodeSpeed>,
    /// A bit for each page that needs to be sent again.
    changed: u64,
    /// A bit for each page that was sent and not deleted since.
    sent: u64,
}

const _: () = assert!(SPEED_PAGES as u32 <= u64::BITS);

impl OwnSpeeds {
    /// Sets the result of a node; `None`: the last result is no longer valid.
    pub(super) fn set(&mut self, node: NodeKey, speed: Option<NodeSpeed>) {
        match speed {
            Some(speed) if self.nodes.len() < NODES_MAX || self.nodes.contains_key(&node) => {
                self.nodes.insert(node, speed);
            }
            Some(_) => return,
            None => {
                if self.nodes.remove(&node).is_none() {
                    return;
                }
            }
        }
        self.changed |= 1 << page_index(node);
    }

    /// Returns the pages to send now, with their texts; `None`: the page is deleted.
    pub(super) fn take_changes(&mut self) -> Vec<(u8, Option<String>)> {
        let changed = std::mem::take(&mut self.changed);
        let mut changes = Vec::new();
        for page in 0..SPEED_PAGES {
            let page_bit = 1_u64 << page;
            if changed & page_bit == 0 {
                continue;
            }

            let text = self.encode_page(page);
            let was_sent = self.sent & page_bit != 0;
            if text.is_some() {
                self.sent |= page_bit;
            } else {
                self.sent &= !page_bit;
            }

            if text.is_some() || was_sent {
                changes.push((page, text));
            }
        }
        changes
    }

    /// Returns the text of a page; `None` if it has no nodes.
    fn encode_page(&self, page: u8) -> Option<String> {
        let on_page = self.nodes.iter().filter(|(node, _)| page_index(**node) == page);
        let mut bytes = vec![VERSION];
        for (node, speed) in on_page.take(NODES_PER_PAGE_MAX) {
            encode_entry(&mut bytes, *node, *speed);
        }
        (bytes.len() > 1).then(|| BASE64.encode(bytes))
    }
}

fn page_index(node: NodeKey) -> u8 {
    let [first, ..] = node.to_bytes();
    first % SPEED_PAGES
}

/// The speed test results of all other peers.
#[derive(Clone, Debug, Default)]
pub struct PeerSpeeds(BTreeMap<PeerId, BTreeMap<u8, NodeSpeeds>>);

impl PeerSpeeds {
    /// Returns the latest result of a node, with the peer that measured it.
    pub fn of(&self, node: NodeKey) -> Option<(&PeerId, NodeSpeed)> {
        let page = page_index(node);
        let found = self.0.iter().filter_map(|(peer, pages)| {
            let page = pages.get(&page)?;
            let index = page.binary_search_by_key(&node, |(node, _)| *node).ok()?;
            let (_, speed) = page[index];
            Some((peer, speed))
        });
        found.max_by_key(|(_, speed)| speed.at_s)
    }

    /// Replaces a page of a peer.
    pub(super) fn set_page(&mut self, peer: &PeerId, page: u8, mut nodes: Vec<(NodeKey, NodeSpeed)>) {
        nodes.retain(|(node, _)| page_index(*node) == page);
        nodes.sort_unstable_by_key(|(node, _)| *node);
        self.0.entry(peer.clone()).or_default().insert(page, nodes.into());
    }

    /// Removes all results of a peer.
    pub(super) fn forget(&mut self, peer: &PeerId) {
        self.0.remove(peer);
    }

    /// Returns whether no other peer has published results.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a cast of a float saturates"
)]
fn encode_entry(bytes: &mut Vec<u8>, node: NodeKey, speed: NodeSpeed) {
    let NodeSpeed {
        at_s,
        latency_ms,
        download_mbps,
        upload_mbps,
        reaches_endpoints,
    } = speed;

    let flag = |is_set: bool, bit: u8| if is_set { bit } else { 0 };
    let flags = flag(latency_ms.is_some(), LATENCY)
        | flag(download_mbps.is_some(), DOWNLOAD)
        | flag(upload_mbps.is_some(), UPLOAD)
        | flag(reaches_endpoints == Some(true), REACHES)
        | flag(reaches_endpoints == Some(false), REACHES_NOT);

    bytes.extend_from_slice(&node.to_bytes());
    bytes.push(flags);
    bytes.extend_from_slice(&at_s.to_be_bytes());
    // Microseconds, and kbit/s.
    for number in [latency_ms, download_mbps, upload_mbps] {
        let thousandths = (number.unwrap_or_default() * 1e3).round() as u32;
        bytes.extend_from_slice(&thousandths.to_be_bytes());
    }
}

/// Parses a page; `None` if it is invalid or of a later version.
pub(super) fn decode_page(text: &str) -> Option<Vec<(NodeKey, NodeSpeed)>> {
    if text.len() > GOSSIP_VALUE_BYTES_MAX {
        return None;
    }
    let bytes = BASE64.decode(text).ok()?;
    let (&VERSION, entries) = bytes.split_first()? else {
        return None;
    };

    let (entries, rest) = entries.as_chunks::<ENTRY_BYTES>();
    if !rest.is_empty() || entries.len() > NODES_PER_PAGE_MAX {
        return None;
    }
    Some(entries.iter().map(decode_entry).collect())
}

fn decode_entry(entry: &[u8; ENTRY_BYTES]) -> (NodeKey, NodeSpeed) {
    let [a, b, c, d, e, f, flags, ..] = *entry;
    let has = |bit: u8| flags & bit != 0;
    let u32_at =
        |offset: usize| u32::from_be_bytes([entry[offset], entry[offset + 1], entry[offset + 2], entry[offset + 3]]);
    let thousandths_at = |offset: usize| f64::from(u32_at(offset)) / 1e3;

    let reaches_endpoints = if has(REACHES) {
        Some(true)
    } else if has(REACHES_NOT) {
        Some(false)
    } else {
        None
    };
    let speed = NodeSpeed {
        at_s: u32_at(TIME_OFFSET),
        latency_ms: has(LATENCY).then(|| thousandths_at(LATENCY_OFFSET)),
        download_mbps: has(DOWNLOAD).then(|| thousandths_at(DOWNLOAD_OFFSET)),
        upload_mbps: has(UPLOAD).then(|| thousandths_at(UPLOAD_OFFSET)),
        reaches_endpoints,
    };
    (NodeKey::from_bytes([a, b, c, d, e, f]), speed)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns keys that are spread evenly, like hashes.
    fn key(number: u64) -> NodeKey {
        let [bytes @ .., _, _] = number.wrapping_mul(0x9E37_79B9_7F4A_7C15).to_be_bytes();
        NodeKey::from_bytes(bytes)
    }

    fn speed(at_s: u32) -> NodeSpeed {
        NodeSpeed {
            at_s,
            latency_ms: Some(12.345),
            download_mbps: Some(93.5),
            upload_mbps: None,
            reaches_endpoints: Some(false),
        }
    }

    fn send_changes(own: &mut OwnSpeeds, speeds: &mut PeerSpeeds, peer: &str) -> usize {
        let changes = own.take_changes();
        let count = changes.len();
        for (page, text) in changes {
            let text = text.unwrap_or_default();
            assert!(text.len() <= GOSSIP_VALUE_BYTES_MAX);
            speeds.set_page(&peer.parse().unwrap(), page, decode_page(&text).unwrap_or_default());
        }
        count
    }

    #[test]
    fn the_newest_result_of_each_node_is_used() {
        let (mut a, mut b, mut speeds) = (OwnSpeeds::default(), OwnSpeeds::default(), PeerSpeeds::default());
        (0..10_000).for_each(|number| a.set(key(number), Some(speed(7))));
        send_changes(&mut a, &mut speeds, "a");
        for number in 0..10_000 {
            let (peer, found) = speeds.of(key(number)).unwrap();
            assert_eq!((peer.as_str(), found), ("a", speed(7)));
        }
        b.set(key(3), Some(speed(9)));
        assert_eq!(
            send_changes(&mut b, &mut speeds, "b"),
            1,
            "one new result must change only one page"
        );
        assert_eq!(speeds.of(key(3)).unwrap().1.at_s, 9);
        b.set(key(3), None);
        assert_eq!(send_changes(&mut b, &mut speeds, "b"), 1);
        assert_eq!(speeds.of(key(3)).unwrap().1.at_s, 7);
        speeds.forget(&"a".parse().unwrap());
        assert_eq!(speeds.of(key(3)), None);
    }

    proptest! {
        #[test]
        fn arbitrary_text_does_not_panic(text in ".{0,100}", bytes in proptest::collection::vec(any::<u8>(), 0..100)) {
            let _ = decode_page(&text);
            let _ = decode_page(&BASE64.encode([&[VERSION][..], &bytes].concat()));
        }
    }
}
