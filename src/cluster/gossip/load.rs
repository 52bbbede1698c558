//! The load of nodes as text: the busiest nodes, each with a rounded number of active requests and connections.
//!
//! 1,000 nodes with one request each are no significant load, and publishing them every second would cost more than all
//! other gossip. So a peer names only its busiest nodes, and counts are rounded to steps of 25 %, so that small
//! variations do not change the text.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use evenkeel_core::model::NodeKey;
use evenkeel_core::model::bounds::{GOSSIP_VALUE_BYTES_MAX, LOADS_PER_PEER_MAX};

use super::connection_counts::ConnectionCount;
use super::value_pages::ReceivedPages;

/// The first byte. Texts that begin with another byte are of a later version.
const VERSION: u8 = 1;
/// Bytes of an entry: six for the key and one for the count.
const ENTRY_BYTES: usize = 7;
/// The lowest count that is published.
const COUNT_LEAST: u32 = 2;
/// The ratio between two steps of a count.
const COUNT_STEP: f64 = 1.25;

const _: () = assert!((1 + LOADS_PER_PEER_MAX * ENTRY_BYTES).div_ceil(3) * 4 <= GOSSIP_VALUE_BYTES_MAX);

/// Returns the text for the busiest nodes of `loads`; `None` if no node has enough load.
pub(super) fn encode(mut loads: Vec<(NodeKey, u32)>) -> Option<String> {
    loads.retain(|(_, count)| *count >= COUNT_LEAST);
    // Sort by step and then by key, so that two nodes with about the same count do not alternate.
    loads.sort_unstable_by_key(|&(node, count)| (std::cmp::Reverse(encode_count(count)), node));
    loads.truncate(LOADS_PER_PEER_MAX);
    loads.sort_unstable_by_key(|(node, _)| *node);

    let mut bytes = vec![VERSION];
    for (node, count) in &loads {
        bytes.extend_from_slice(&node.to_bytes());
        bytes.push(encode_count(*count));
    }
    (!loads.is_empty()).then(|| BASE64.encode(bytes))
}

/// Parses the text; `None` if it is invalid or of a later version.
pub(super) fn decode(text: &str) -> Option<Vec<(NodeKey, u32)>> {
    if text.len() > GOSSIP_VALUE_BYTES_MAX {
        return None;
    }
    let bytes = BASE64.decode(text).ok()?;
    let (&VERSION, entries) = bytes.split_first()? else {
        return None;
    };
    let (entries, rest) = entries.as_chunks::<ENTRY_BYTES>();
    if !rest.is_empty() || entries.len() > LOADS_PER_PEER_MAX {
        return None;
    }

    let entry =
        |&[a, b, c, d, e, f, count]: &[u8; ENTRY_BYTES]| (NodeKey::from_bytes([a, b, c, d, e, f]), decode_count(count));
    Some(entries.iter().map(entry).collect())
}

/// Merges a peer's rounded counts, which list only its busiest nodes, with its exact counts. Returns the best known
/// count of each node that is not idle.
///
/// An exact count that was published after `rounded_version` always wins. An older exact count may be outdated, so it
/// is used only as far as it agrees with `rounded`.
pub(super) fn replace_rounded_counts(
    rounded: &[(NodeKey, u32)],
    rounded_version: u64,
    exact: &ReceivedPages<ConnectionCount>,
) -> Vec<(NodeKey, u32)> {
    let mut counts = Vec::new();
    for &(node, rounded_count) in rounded {
        let agrees_with_rounded = |count: u32| encode_count(count).abs_diff(encode_count(rounded_count)) <= 1;
        let best_count = match exact.get(node) {
            Some((ConnectionCount(count), version)) if version > rounded_version || agrees_with_rounded(count) => count,
            _ => rounded_count,
        };
        counts.push((node, best_count));
    }

    // If `rounded` is not full, it lists every node with at least `COUNT_LEAST`, so all other nodes have less.
    let unlisted_count_max = if rounded.len() < LOADS_PER_PEER_MAX {
        COUNT_LEAST - 1
    } else {
        u32::MAX
    };
    let is_listed = |node: &NodeKey| rounded.binary_search_by_key(node, |(key, _)| *key).is_ok();
    for (node, (ConnectionCount(count), version)) in exact.iter().filter(|(node, _)| !is_listed(node)) {
        if version > rounded_version {
            counts.push((node, count));
        } else {
            counts.push((node, count.min(unlisted_count_max)));
        }
    }

    counts.retain(|(_, count)| *count > 0);
    counts
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "clamped to what a byte holds"
)]
fn encode_count(count: u32) -> u8 {
    f64::from(count.max(1))
        .log(COUNT_STEP)
        .round()
        .clamp(0.0, f64::from(u8::MAX)) as u8
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a cast of a float saturates"
)]
fn decode_count(code: u8) -> u32 {
    COUNT_STEP.powi(i32::from(code)).round() as u32
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;
    use proptest::prelude::*;

    use super::super::connection_counts::OwnConnections;
    use super::super::value_budget::ValueBudget;
    use super::*;

    fn key(number: u16) -> NodeKey {
        let [high, low] = number.to_be_bytes();
        NodeKey::from_bytes([0, 0, 0, 0, high, low])
    }

    #[test]
    fn the_busiest_nodes_are_encoded_with_rounded_counts() {
        let loads = (1..=1_000).map(|number| (key(number), u32::from(number))).collect();
        let read = decode(&encode(loads).unwrap()).unwrap();
        assert_eq!(read.len(), LOADS_PER_PEER_MAX);
        for (node, count) in read {
            let [.., high, low] = node.to_bytes();
            let real = f64::from(u16::from_be_bytes([high, low]));
            assert!(
                real > 800.0 && (0.85..=1.15).contains(&(f64::from(count) / real)),
                "{real} became {count}"
            );
        }
    }

    #[test]
    fn low_counts_are_omitted_and_small_changes_are_not_visible() {
        assert_eq!(encode(vec![(key(1), 1), (key(2), 0)]), None);
        assert_eq!(
            encode(vec![(key(1), 100), (key(2), 101)]),
            encode(vec![(key(1), 101), (key(2), 100)])
        );
    }

    /// Returns the counts as another peer reads them, in a key with this version.
    fn exact_counts(counts: &[(NodeKey, u32)], version: u64) -> ReceivedPages<ConnectionCount> {
        let (mut own, mut budget, mut peer) = (
            OwnConnections::default(),
            ValueBudget::default(),
            ReceivedPages::default(),
        );
        own.set(counts);
        budget.refill(1, sys::now());
        let (page, text) = own.take_page(&mut budget.connections).unwrap();
        assert!(peer.read_page(page, &text, version));
        peer
    }

    #[test]
    fn exact_counts_replace_rounded_ones_unless_they_are_old() {
        let refined = |rounded: &[(NodeKey, u32)], version: u64, exact: &[(NodeKey, u32)]| {
            let mut refined = replace_rounded_counts(rounded, version, &exact_counts(exact, 5));
            refined.sort_unstable();
            refined
        };
        let counts = [(key(1), 130), (key(2), 1), (key(3), 7)];
        let rounded = decode(&encode(counts.to_vec()).unwrap()).unwrap();
        assert_ne!(rounded[0].1, 130);
        assert_eq!(
            replace_rounded_counts(&rounded, 4, &ReceivedPages::default()),
            rounded,
            "peers of earlier versions send no exact counts"
        );
        assert_eq!(refined(&rounded, 4, &counts), counts);
        assert_eq!(refined(&rounded, 6, &counts), counts);
        // 40 connections began and all others ended since the exact counts were sent.
        let rounded = decode(&encode(vec![(key(3), 40)]).unwrap()).unwrap();
        assert_eq!(refined(&rounded, 6, &counts), [(key(1), 1), (key(2), 1), rounded[0]]);
        // The exact counts are newer: the rounded ones are sent less often.
        assert_eq!(refined(&rounded, 4, &counts), counts);
        assert_eq!(refined(&[], 4, &counts), counts);
    }

    proptest! {
        #[test]
        fn arbitrary_text_does_not_panic(text in ".{0,100}", bytes in proptest::collection::vec(any::<u8>(), 0..100)) {
            let _ = decode(&text);
            let _ = decode(&BASE64.encode([&[VERSION][..], &bytes].concat()));
        }
    }
}
