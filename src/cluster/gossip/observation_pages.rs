//! Reports about nodes (observations) as text: pages that fit into a gossip value, and that change only when something
//! changes that matters for routing.
//!
//! A node takes 8 bytes: its key (6), flags (1) and latency (1). Its resource usage takes 2 more (CPU, memory), and the
//! replication state of a PostgreSQL server 5 more (role and lag, timeline). 10,000 nodes in one value would block
//! every later key of their peer, so nodes are spread over pages by the first bits of their keys. A vote about one node
//! sends one page again.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use evenkeel_core::model::bounds::{GOSSIP_VALUE_BYTES_MAX, HEARD_PAGES_MAX, NODES_MAX, OBSERVATIONS_PER_PAGE_MAX};
use evenkeel_core::model::{Health, NodeHealthReport, NodeKey, PostgresRole, ReplicationState, ResourceUsage};

/// The first byte of every page. Pages that begin with another byte are of a later version and are ignored.
const VERSION: u8 = 2;
/// Minimum size of a node on a page, in bytes.
const ENTRY_BYTES: usize = 8;
/// Size of a node's resource usage on a page, in bytes.
const USAGE_BYTES: usize = 2;
/// Size of a node's replication state on a page, in bytes.
const REPLICATION_BYTES: usize = 5;
/// Maximum size of a node on a page, in bytes.
const ENTRY_BYTES_MAX: usize = ENTRY_BYTES + USAGE_BYTES + REPLICATION_BYTES;
/// Maximum number of key bits that select a page. For 10,000 nodes, which a hash spreads evenly, 6 are enough; the
/// seventh is a reserve.
const PAGE_BITS_MAX: u32 = HEARD_PAGES_MAX.ilog2();
/// The ratio between two steps of a latency (7 %): 255 steps reach from 10 µs to five minutes.
const LATENCY_STEP: f64 = 1.07;
/// The lowest latency that can be encoded.
const LATENCY_LEAST: Duration = Duration::from_micros(10);
/// Number of steps (14 %) by which a latency must change to be sent again, so that small variations of the average cost
/// nothing.
const LATENCY_STEPS_NEW: u8 = 2;
/// Percentage points by which the CPU usage must change to be sent again.
const CPU_PERCENT_NEW: u8 = 5;
/// The lowest memory usage that can be encoded, in MB.
const MEMORY_LEAST_MB: f64 = 0.1;
/// The ratio between two steps of a memory usage.
const MEMORY_STEP: f64 = LATENCY_STEP;
/// The shortest lag in milliseconds. A replica with less lag counts as up to date.
const LAG_LEAST_MS: f64 = 100.0;
/// The ratio between two steps of a lag (25 %): 100 steps reach from 100 ms to years. The choice of replicas for reads
/// depends on it, so each step is sent.
const LAG_STEP: f64 = 1.25;

/// Minimum time between two sends of a page on which only measured values changed. A connect may take 0.1 ms and then 3
/// ms, and no decision depends on the difference. Without this pause, latencies were nearly the whole cost of 1,000
/// nodes.
const MEASURES_EVERY: Duration = Duration::from_secs(10);

const VOTE: u8 = 0b0000_0011;
const REACHED_BEFORE: u8 = 0b0000_0100;
const EJECTED: u8 = 0b0000_1000;
const SAYS_USAGE: u8 = 0b0001_0000;
const SAYS_REPLICATION: u8 = 0b0010_0000;
/// The bit for a primary, in the byte with the lag of a replica.
const PRIMARY: u8 = 0b1000_0000;

const _: () = assert!((1 + OBSERVATIONS_PER_PAGE_MAX * ENTRY_BYTES_MAX).div_ceil(3) * 4 <= GOSSIP_VALUE_BYTES_MAX);
const _: () = assert!(NODES_MAX * 2 <= OBSERVATIONS_PER_PAGE_MAX << PAGE_BITS_MAX);
const _: () = assert!(PAGE_BITS_MAX <= u8::BITS, "the first byte of a key names its page");

/// The reason why a page cannot be read.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub(super) enum ObservationPageError {
    /// The text is not base64.
    #[error("it is not base64")]
    Text,
    /// The page is of a later version.
    #[error("it is of version {0}, and this peer reads {VERSION}")]
    Version(u8),
    /// The page is empty, too long, or ends within a node.
    #[error("it has {0} bytes")]
    Length(usize),
}

/// The reports of this peer about nodes, on pages.
#[derive(Debug, Default)]
pub(super) struct ObservationPages {
    nodes: BTreeMap<NodeKey, EncodedNode>,
    /// Number of key bits that select the page.
    bits: u32,
    /// The difference between each page and its last sent version.
    changed: Vec<PageChange>,
    /// Time when each page was sent; `None`: it was not sent, or was deleted.
    sent_at: Vec<Option<Instant>>,
}

/// The difference between a page and its last sent version.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
enum PageChange {
    #[default]
    Nothing,
    /// Only measured values differ.
    Measures,
    /// Values differ on which decisions of other peers depend.
    Votes,
}

/// A node in encoded form.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct EncodedNode {
    /// Flags without [`SAYS_USAGE`] and [`SAYS_REPLICATION`], which follow from the other fields.
    flags: u8,
    measures: EncodedMeasurements,
    /// One byte with the role and the lag, and the timeline.
    replication: Option<(u8, u32)>,
}

/// Measured values of a node in encoded form. 0: unknown.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
struct EncodedMeasurements {
    latency: u8,
    cpu: u8,
    memory: u8,
}

impl ObservationPages {
    /// Stores the report about a node, and marks its page for sending if the report has changed enough.
    ///
    /// Removes the node if there is no report, or the report has neither a health vote nor an ejection. That is common
    /// in a large cluster, where only a few peers check each node.
    pub(super) fn set_report(&mut self, node: NodeKey, report: Option<&NodeHealthReport>) {
        let Some(report) = report.filter(|report| report.vote.is_some() || report.ejected) else {
            let removed = self.nodes.remove(&node);
            if removed.is_some() {
                self.mark_page_changed(node, PageChange::Votes);
            }
            return;
        };

        let entry = EncodedNode::from_report(report);
        let change = match self.nodes.get(&node) {
            Some(previous) if previous.flags != entry.flags || previous.replication != entry.replication => {
                PageChange::Votes
            }
            Some(previous) if previous.measures.are_far_from(entry.measures) => PageChange::Measures,
            Some(_) => return,
            // The limit allows two reports for each node: one for its host name and one for its address.
            None if self.nodes.len() >= NODES_MAX * 2 => return,
            None => PageChange::Votes,
        };

        self.nodes.insert(node, entry);
        self.mark_page_changed(node, change);
        self.add_pages_if_full(node);
    }

    /// Returns the pages to send now, with their texts; `None`: the page is deleted.
    pub(super) fn take_changes(&mut self, now: Instant) -> Vec<(u16, Option<String>)> {
        self.sent_at.resize(usize::from(self.page_count()), None);
        let is_long_ago = |sent_at: Instant| now.saturating_duration_since(sent_at) >= MEASURES_EVERY;

        let mut changes = Vec::new();
        for page in 0..self.page_count() {
            let slot = usize::from(page);
            let is_due = match self.changed.get(slot).copied().unwrap_or_default() {
                PageChange::Nothing => false,
                PageChange::Measures => self.sent_at[slot].is_none_or(is_long_ago),
                PageChange::Votes => true,
            };
            if !is_due {
                continue;
            }
            self.changed[slot] = PageChange::Nothing;

            // An empty page has no text. Other peers need its deletion only if the page was sent before.
            let text = self.encode_page(page);
            let was_sent = self.sent_at[slot].is_some();
            self.sent_at[slot] = text.is_some().then_some(now);
            if text.is_some() || was_sent {
                changes.push((page, text));
            }
        }
        changes
    }

    fn mark_all_pages_changed(&mut self) {
        self.changed = vec![PageChange::Votes; usize::from(self.page_count())];
    }

    fn page_count(&self) -> u16 {
        1 << self.bits
    }

    fn page_index(&self, node: NodeKey) -> u16 {
        let [first, ..] = node.to_bytes();
        u16::from(first) >> (u8::BITS - self.bits)
    }

    fn mark_page_changed(&mut self, node: NodeKey, change: PageChange) {
        let slot = usize::from(self.page_index(node));
        self.changed.resize(usize::from(self.page_count()), PageChange::Nothing);
        self.changed[slot] = self.changed[slot].max(change);
    }

    /// Doubles the number of pages while the page of `node` is too full.
    fn add_pages_if_full(&mut self, node: NodeKey) {
        while self.nodes_on_page(self.page_index(node)).count() > OBSERVATIONS_PER_PAGE_MAX && self.bits < PAGE_BITS_MAX
        {
            self.bits += 1;
            self.mark_all_pages_changed();
        }
    }

    fn nodes_on_page(&self, page: u16) -> impl Iterator<Item = (&NodeKey, &EncodedNode)> {
        let bound = |page: u16| {
            u8::try_from(page << (u8::BITS - self.bits))
                .ok()
                .map(|first| [first, 0, 0, 0, 0, 0])
        };
        let first = bound(page).map_or(Bound::Unbounded, |first| Bound::Included(NodeKey::from_bytes(first)));
        // The last page has no upper bound.
        let end = bound(page + 1).map_or(Bound::Unbounded, |end| Bound::Excluded(NodeKey::from_bytes(end)));
        self.nodes.range((first, end))
    }

    fn encode_page(&self, page: u16) -> Option<String> {
        let mut bytes = vec![VERSION];
        for (node, entry) in self.nodes_on_page(page).take(OBSERVATIONS_PER_PAGE_MAX) {
            bytes.extend_from_slice(&node.to_bytes());
            entry.write(&mut bytes);
        }
        (bytes.len() > 1).then(|| BASE64.encode(bytes))
    }
}

impl EncodedNode {
    fn from_report(report: &NodeHealthReport) -> Self {
        let vote = match report.vote {
            None => 0,
            Some(Health::Up) => 1,
            Some(Health::Degraded) => 2,
            Some(Health::Down) => 3,
        };
        let flag = |set: bool, bit: u8| if set { bit } else { 0 };
        let flags = vote | flag(report.reached_before, REACHED_BEFORE) | flag(report.ejected, EJECTED);

        let measures = EncodedMeasurements {
            latency: encode_latency(report.latency),
            cpu: report.usage.cpu_percent.map_or(0, encode_cpu),
            memory: report
                .usage
                .memory_mb
                .map_or(0, |mb| encode_logarithmic(mb, MEMORY_LEAST_MB, MEMORY_STEP, u8::MAX)),
        };

        let replication = report
            .replication
            .map(|state| (encode_role(state.role), state.timeline));

        Self {
            flags,
            measures,
            replication,
        }
    }

    fn write(self, bytes: &mut Vec<u8>) {
        let EncodedMeasurements { latency, cpu, memory } = self.measures;
        let has_usage = cpu != 0 || memory != 0;
        let mut flags = self.flags;
        if has_usage {
            flags |= SAYS_USAGE;
        }
        if self.replication.is_some() {
            flags |= SAYS_REPLICATION;
        }

        bytes.extend_from_slice(&[flags, latency]);
        if has_usage {
            bytes.extend_from_slice(&[cpu, memory]);
        }
        if let Some((role, timeline)) = self.replication {
            bytes.push(role);
            bytes.extend_from_slice(&timeline.to_be_bytes());
        }
    }

    /// Parses an entry and removes it from the front of `bytes`; `None` if it is incomplete.
    fn read(bytes: &mut &[u8]) -> Option<(NodeKey, Self)> {
        let (&[a, b, c, d, e, f, flags, latency], mut rest) = bytes.split_first_chunk::<ENTRY_BYTES>()?;

        let mut measures = EncodedMeasurements {
            latency,
            ..EncodedMeasurements::default()
        };
        if flags & SAYS_USAGE != 0 {
            let (&[cpu, memory], behind) = rest.split_first_chunk::<USAGE_BYTES>()?;
            measures.cpu = cpu;
            measures.memory = memory;
            rest = behind;
        }

        let mut replication = None;
        if flags & SAYS_REPLICATION != 0 {
            let (&[role, timeline @ ..], behind) = rest.split_first_chunk::<REPLICATION_BYTES>()?;
            replication = Some((role, u32::from_be_bytes(timeline)));
            rest = behind;
        }

        *bytes = rest;
        let entry = Self {
            flags: flags & !(SAYS_USAGE | SAYS_REPLICATION),
            measures,
            replication,
        };
        Some((NodeKey::from_bytes([a, b, c, d, e, f]), entry))
    }

    fn to_report(self) -> NodeHealthReport {
        let vote = match self.flags & VOTE {
            1 => Some(Health::Up),
            2 => Some(Health::Degraded),
            3 => Some(Health::Down),
            _ => None,
        };

        NodeHealthReport {
            vote,
            reached_before: self.flags & REACHED_BEFORE != 0,
            latency: decode_latency(self.measures.latency),
            usage: ResourceUsage {
                cpu_percent: decode_cpu(self.measures.cpu),
                memory_mb: decode_logarithmic(self.measures.memory, MEMORY_LEAST_MB, MEMORY_STEP),
            },
            replication: self.replication.map(|(role, timeline)| ReplicationState {
                role: decode_role(role),
                timeline,
            }),
            ejected: self.flags & EJECTED != 0,
        }
    }
}

impl EncodedMeasurements {
    fn are_far_from(self, new: Self) -> bool {
        let moved = |a: u8, b: u8, least: u8| (a == 0) != (b == 0) || a.abs_diff(b) >= least;
        moved(self.latency, new.latency, LATENCY_STEPS_NEW)
            || moved(self.cpu, new.cpu, CPU_PERCENT_NEW)
            || moved(self.memory, new.memory, LATENCY_STEPS_NEW)
    }
}

/// Parses a page. Flags of later versions are ignored.
pub(super) fn decode_page(text: &str) -> Result<Vec<(NodeKey, NodeHealthReport)>, ObservationPageError> {
    if text.len() > GOSSIP_VALUE_BYTES_MAX {
        return Err(ObservationPageError::Length(text.len()));
    }
    let bytes = BASE64.decode(text).map_err(|_| ObservationPageError::Text)?;
    let (&version, entries) = bytes.split_first().ok_or(ObservationPageError::Length(0))?;
    if version != VERSION {
        return Err(ObservationPageError::Version(version));
    }

    let mut rest = entries;
    let mut nodes = Vec::new();
    while !rest.is_empty() {
        let (node, entry) = EncodedNode::read(&mut rest).ok_or(ObservationPageError::Length(bytes.len()))?;
        if nodes.len() >= OBSERVATIONS_PER_PAGE_MAX {
            return Err(ObservationPageError::Length(bytes.len()));
        }
        nodes.push((node, entry.to_report()));
    }
    Ok(nodes)
}

fn encode_latency(latency: Option<Duration>) -> u8 {
    latency.map_or(0, |latency| {
        encode_logarithmic(
            latency.as_secs_f64(),
            LATENCY_LEAST.as_secs_f64(),
            LATENCY_STEP,
            u8::MAX,
        )
    })
}

fn decode_latency(code: u8) -> Option<Duration> {
    decode_logarithmic(code, LATENCY_LEAST.as_secs_f64(), LATENCY_STEP).map(Duration::from_secs_f64)
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "clamped to what a byte holds"
)]
fn encode_cpu(percent: f64) -> u8 {
    percent.clamp(0.0, 100.0).round() as u8 + 1
}

/// Decodes a CPU usage: code 0 means unknown, and codes 1 to 101 mean 0 to 100 %.
fn decode_cpu(code: u8) -> Option<f64> {
    code.checked_sub(1).map(|percent| f64::from(percent.min(100)))
}

/// Encodes a role in one byte: the highest bit marks a primary, and the other bits are a replica's lag (0: unknown).
fn encode_role(role: PostgresRole) -> u8 {
    match role {
        PostgresRole::Primary => PRIMARY,
        PostgresRole::Replica { lag_ms: None } => 0,
        PostgresRole::Replica { lag_ms: Some(ms) } => {
            encode_logarithmic(ms.into(), LAG_LEAST_MS, LAG_STEP, PRIMARY - 1)
        }
    }
}

fn decode_role(code: u8) -> PostgresRole {
    if code & PRIMARY != 0 {
        return PostgresRole::Primary;
    }
    // Code 1 means no lag.
    let lag_ms = if code == 1 {
        Some(0.0)
    } else {
        decode_logarithmic(code, LAG_LEAST_MS, LAG_STEP)
    };
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a cast from a float saturates"
    )]
    PostgresRole::Replica {
        lag_ms: lag_ms.map(|ms| ms.round() as u32),
    }
}

/// Encodes a value as its number of steps above `least`, from 1 to `most`. 0 is reserved for unknown values.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "clamped to what a byte holds"
)]
fn encode_logarithmic(value: f64, least: f64, step: f64, most: u8) -> u8 {
    let steps = (value / least).max(1.0).log(step).round();
    (steps + 1.0).clamp(1.0, f64::from(most)) as u8
}

/// Decodes a value; `None` if it is unknown.
fn decode_logarithmic(code: u8, least: f64, step: f64) -> Option<f64> {
    Some(least * step.powi(i32::from(code.checked_sub(1)?)))
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;
    use proptest::prelude::*;

    use super::*;

    fn report(vote: Option<Health>, latency_ms: u64) -> NodeHealthReport {
        NodeHealthReport {
            vote,
            reached_before: true,
            latency: Some(Duration::from_millis(latency_ms)),
            ejected: vote == Some(Health::Down),
            ..NodeHealthReport::default()
        }
    }

    /// Returns keys that are spread evenly, like hashes.
    fn key(number: u64) -> NodeKey {
        let [bytes @ .., _, _] = number.wrapping_mul(0x9E37_79B9_7F4A_7C15).to_be_bytes();
        NodeKey::from_bytes(bytes)
    }

    /// Publishes all changes, long after the last publication. Returns the number of changed pages.
    fn publish(pages: &mut ObservationPages, published: &mut BTreeMap<u16, String>) -> usize {
        let last = pages.sent_at.iter().flatten().max();
        let now = last.map_or_else(sys::now, |last| *last + MEASURES_EVERY);
        publish_at(pages, published, now)
    }

    fn publish_at(pages: &mut ObservationPages, published: &mut BTreeMap<u16, String>, now: Instant) -> usize {
        let changes = pages.take_changes(now);
        let count = changes.len();
        for (page, text) in changes {
            match text {
                Some(text) => {
                    assert!(text.len() <= GOSSIP_VALUE_BYTES_MAX);
                    published.insert(page, text);
                }
                None => drop(published.remove(&page)),
            }
        }
        count
    }

    fn decode_all(published: &BTreeMap<u16, String>) -> BTreeMap<NodeKey, NodeHealthReport> {
        published.values().flat_map(|text| decode_page(text).unwrap()).collect()
    }

    #[test]
    fn ten_thousand_nodes_fit_and_a_changed_vote_updates_one_page() {
        let (mut pages, mut published) = (ObservationPages::default(), BTreeMap::new());
        for number in 0..10_000 {
            pages.set_report(key(number), Some(&report(Some(Health::Up), 3)));
        }
        publish(&mut pages, &mut published);
        assert_eq!(decode_all(&published).len(), 10_000);

        pages.set_report(key(77), Some(&report(Some(Health::Down), 3)));
        assert_eq!(publish(&mut pages, &mut published), 1);
        assert_eq!(decode_all(&published)[&key(77)].vote, Some(Health::Down));
    }

    #[test]
    fn only_large_changes_of_a_latency_are_published() {
        let (mut pages, mut published) = (ObservationPages::default(), BTreeMap::new());
        pages.set_report(key(1), Some(&report(Some(Health::Up), 100)));
        assert_eq!(publish(&mut pages, &mut published), 1);
        for latency_ms in [101, 99, 104, 97] {
            pages.set_report(key(1), Some(&report(Some(Health::Up), latency_ms)));
            assert_eq!(publish(&mut pages, &mut published), 0, "{latency_ms} ms");
        }
        pages.set_report(key(1), Some(&report(Some(Health::Up), 150)));
        assert_eq!(publish(&mut pages, &mut published), 1);
        let latency_ms = decode_all(&published)[&key(1)].latency.unwrap().as_millis();
        assert!((140..=160).contains(&latency_ms), "{latency_ms} ms");
    }

    #[test]
    fn changed_latencies_are_rate_limited_and_votes_are_not() {
        let (mut pages, mut published) = (ObservationPages::default(), BTreeMap::new());
        let start = sys::now();
        let at = |ms: u64| start + Duration::from_millis(ms);
        pages.set_report(key(1), Some(&report(Some(Health::Up), 1)));
        assert_eq!(publish_at(&mut pages, &mut published, at(0)), 1);
        // Every 100 ms for a minute.
        let mut times = 0;
        for round in 1..=600 {
            pages.set_report(key(1), Some(&report(Some(Health::Up), 1 + 9 * (round % 2))));
            times += publish_at(&mut pages, &mut published, at(100 * round));
        }
        assert_eq!(times, 6);
        pages.set_report(key(1), Some(&report(Some(Health::Down), 7)));
        assert_eq!(publish_at(&mut pages, &mut published, at(60_001)), 1);
        let decoded = decode_all(&published)[&key(1)];
        assert_eq!(
            (decoded.vote, decoded.latency.unwrap().as_millis()),
            (Some(Health::Down), 7),
            "the latency must be published together with the vote"
        );
    }

    #[test]
    fn a_node_without_a_vote_is_published_only_if_it_is_ejected() {
        let (mut pages, mut published) = (ObservationPages::default(), BTreeMap::new());
        pages.set_report(key(1), Some(&report(None, 1)));
        assert_eq!(publish(&mut pages, &mut published), 0);
        pages.set_report(
            key(1),
            Some(&NodeHealthReport {
                ejected: true,
                ..report(None, 1)
            }),
        );
        assert_eq!(publish(&mut pages, &mut published), 1);
        pages.set_report(key(1), Some(&report(None, 1)));
        assert_eq!(publish(&mut pages, &mut published), 1);
        assert!(published.is_empty());
    }

    #[test]
    fn a_removed_node_disappears_from_its_page() {
        let (mut pages, mut published) = (ObservationPages::default(), BTreeMap::new());
        pages.set_report(key(1), Some(&report(Some(Health::Up), 1)));
        publish(&mut pages, &mut published);
        pages.set_report(key(1), None);
        assert_eq!(publish(&mut pages, &mut published), 1);
        assert!(published.is_empty());
    }

    #[test]
    fn encoded_latencies_are_accurate_to_four_percent() {
        for us in [1_u64, 10, 250, 1_000, 70_000, 2_000_000, 250_000_000] {
            let latency = Duration::from_micros(us);
            let read = decode_latency(encode_latency(Some(latency))).unwrap();
            let ratio = read.as_secs_f64() / latency.max(LATENCY_LEAST).as_secs_f64();
            assert!((0.96..=1.04).contains(&ratio), "{latency:?} became {read:?}");
        }
        assert_eq!(decode_latency(encode_latency(None)), None);
    }

    #[test]
    fn usage_and_replication_roles_are_published() {
        let (mut pages, mut published) = (ObservationPages::default(), BTreeMap::new());
        let usage = ResourceUsage {
            cpu_percent: Some(42.3),
            memory_mb: Some(512.0),
        };
        let replica = |lag_ms| {
            Some(ReplicationState {
                role: PostgresRole::Replica { lag_ms },
                timeline: 7,
            })
        };
        let up = report(Some(Health::Up), 1);
        pages.set_report(
            key(1),
            Some(&NodeHealthReport {
                usage,
                replication: replica(Some(0)),
                ..up
            }),
        );
        pages.set_report(
            key(2),
            Some(&NodeHealthReport {
                replication: Some(ReplicationState {
                    role: PostgresRole::Primary,
                    timeline: 8,
                }),
                ..up
            }),
        );
        pages.set_report(
            key(3),
            Some(&NodeHealthReport {
                usage,
                replication: replica(Some(5_000)),
                ..up
            }),
        );
        pages.set_report(
            key(4),
            Some(&NodeHealthReport {
                replication: replica(None),
                ..up
            }),
        );
        pages.set_report(key(5), Some(&up));
        publish(&mut pages, &mut published);
        let decoded = decode_all(&published);
        assert_eq!(decoded[&key(1)].usage.cpu_percent, Some(42.0));
        assert!((decoded[&key(1)].usage.memory_mb.unwrap() / 512.0 - 1.0).abs() < 0.04);
        assert_eq!(decoded[&key(1)].replication, replica(Some(0)));
        assert_eq!(
            decoded[&key(2)].replication,
            Some(ReplicationState {
                role: PostgresRole::Primary,
                timeline: 8
            })
        );
        let Some(ReplicationState {
            role: PostgresRole::Replica { lag_ms: Some(lag_ms) },
            timeline: 7,
        }) = decoded[&key(3)].replication
        else {
            panic!("{decoded:?}");
        };
        assert!((4_400..=5_600).contains(&lag_ms), "{lag_ms} ms");
        assert_eq!(decoded[&key(4)].replication, replica(None));
        assert_eq!(
            (decoded[&key(5)].usage, decoded[&key(5)].replication),
            (ResourceUsage::default(), None)
        );
        // A changed role is published at once, and so is a lag that affects the selection of readers.
        pages.set_report(
            key(4),
            Some(&NodeHealthReport {
                replication: replica(Some(9_000)),
                ..up
            }),
        );
        let last = *pages.sent_at.iter().flatten().max().unwrap();
        assert_eq!(publish_at(&mut pages, &mut published, last), 1);
    }

    #[test]
    fn invalid_pages_are_rejected() {
        for (text, error) in [
            ("", ObservationPageError::Length(0)),
            ("not base64!", ObservationPageError::Text),
            ("AQ", ObservationPageError::Version(1)),
            ("AgA", ObservationPageError::Length(2)),
        ] {
            assert_eq!(decode_page(text), Err(error), "{text:?}");
        }
        let long = BASE64.encode([&[VERSION][..], &[0; ENTRY_BYTES * (OBSERVATIONS_PER_PAGE_MAX + 1)]].concat());
        assert!(matches!(decode_page(&long), Err(ObservationPageError::Length(_))));
    }

    proptest! {
        #[test]
        fn arbitrary_text_does_not_panic(text in ".{0,200}", bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = decode_page(&text);
            let _ = decode_page(&BASE64.encode([&[VERSION][..], &bytes].concat()));
        }
    }
}
