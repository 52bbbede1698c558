//! Queries for a peer's history, and the responses to them.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use evenkeel_cluster::link::PeerCall;
use evenkeel_cluster::wire::Query;
use evenkeel_core::model::bounds::HISTORY_ITEMS_MAX;
use evenkeel_core::model::{Event, NodeId, NodeSample, PoolName, RegionName, SpeedTestResult, SpeedTestSubject};
use serde::{Deserialize, Serialize};

use super::archive::StoreName;
use super::series::SampleInterval;
use super::timeline::NEAR_MS;

const HOUR_MS: u64 = 3_600_000;

/// A query for the history of a peer.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct HistoryQuery {
    /// Kind of the records that are returned.
    pub what: HistoryKind,
    /// The begin of the time range, in milliseconds since 1970, inclusive.
    pub from_ms: u64,
    /// The end of the time range, exclusive.
    pub until_ms: u64,
    /// The position after which the page begins; `None`: at the begin of the range.
    #[serde(default)]
    pub after: Option<TimelinePosition>,
    /// Maximum number of records on the page.
    pub limit: usize,
    /// Filter that the returned records match.
    #[serde(default)]
    pub only: HistoryFilter,
}

/// A query as one peer sends it to another.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct ScopedQuery {
    /// The records that are wanted.
    #[serde(flatten)]
    pub query: HistoryQuery,
    /// The part of the history in which they are. Version 0.3 neither sends nor reads this.
    #[serde(default)]
    pub scope: StoreScope,
}

/// A part of what a peer has on its disk.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum StoreScope {
    /// Its own records. A peer of 0.3 would show some copies of events as further events.
    #[default]
    Own,
    /// Its own records, and its copies of the events of other peers.
    WithCopies,
    /// The same, from the oldest event on that it has got since it published this number of its changes. If it does not
    /// know that, the range of the query applies.
    ChangedSince(u64),
    /// The samples and speed tests that it has inherited from another peer.
    Inherited(StoreName),
}

impl PeerCall for ScopedQuery {
    type Response = HistoryResponse;

    fn query(&self) -> serde_json::Result<Query> {
        serde_json::to_vec(self).map(Query::History)
    }
}

/// A kind of records in the history.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum HistoryKind {
    /// Events.
    Events,
    /// Metrics of each node.
    Samples(Resolution),
    /// Metrics of each region, with all its nodes taken together.
    Regions(Resolution),
    /// Results of speed tests.
    SpeedTests,
}

/// The time between two samples.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Resolution {
    /// The interval at which the samples were measured.
    Measured,
    /// Five minutes.
    FiveMinutes,
    /// An hour.
    Hour,
    /// One sample for the whole time range.
    Whole,
}

impl Resolution {
    /// Returns the resolution for a range of this length, such that each node has some hundred samples and not some
    /// thousand.
    pub fn from_range(range_ms: u64) -> Self {
        match range_ms / HOUR_MS {
            0..3 => Self::Measured,
            3..=48 => Self::FiveMinutes,
            _ => Self::Hour,
        }
    }

    /// Returns the stored samples from which this resolution is read.
    pub(super) fn sample_interval(self, range_ms: u64) -> SampleInterval {
        match self {
            Self::Measured => SampleInterval::Measured,
            Self::FiveMinutes => SampleInterval::FiveMinutes,
            Self::Hour => SampleInterval::Hour,
            // The coarsest samples that still match the begin and the end of the range well.
            Self::Whole => match range_ms / HOUR_MS {
                0 => SampleInterval::Measured,
                1..12 => SampleInterval::FiveMinutes,
                _ => SampleInterval::Hour,
            },
        }
    }
}

/// A filter for records. Fields that are `None` match everything.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub struct HistoryFilter {
    /// Matches events of this kind.
    pub kind: Option<String>,
    /// Matches records of this node.
    pub node: Option<NodeId>,
    /// Matches records of this pool.
    pub pool: Option<PoolName>,
    /// Matches records of this region.
    pub region: Option<RegionName>,
}

impl HistoryFilter {
    /// Returns whether an event matches the filter.
    pub fn has(&self, event: &Event) -> bool {
        let Self {
            kind,
            node,
            pool,
            region,
        } = self;
        let happened = &event.happened;
        kind.as_deref().is_none_or(|kind| happened.kind() == kind)
            && (node.is_none() || happened.node() == node.as_ref())
            && (pool.is_none() || happened.pool() == pool.as_ref())
            && (region.is_none() || happened.region() == region.as_ref())
    }

    pub(super) fn matches_speed_test(&self, test: &SpeedTestResult) -> bool {
        let (node, pool) = match &test.of {
            SpeedTestSubject::Node { node, pool, .. } => (Some(node), Some(pool)),
            SpeedTestSubject::Peer(_) => (None, None),
        };
        (self.node.is_none() || node == self.node.as_ref())
            && (self.pool.is_none() || pool == self.pool.as_ref())
            && self.region.as_ref().is_none_or(|region| *region == test.region)
    }

    pub(super) fn matches_node(&self, node: &str, pool: &PoolName, region: &RegionName) -> bool {
        self.node.as_ref().is_none_or(|only| only.as_str() == node)
            && self.pool.as_ref().is_none_or(|only| only == pool)
            && self.region.as_ref().is_none_or(|only| only == region)
    }
}

/// The position of an item in its list, by which lists are sorted. It serves as the cursor of a page, and stays valid
/// when newer items arrive.
#[derive(Clone, Debug, Default, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub struct TimelinePosition {
    /// The time of the item, in milliseconds since 1970.
    pub at_ms: u64,
    /// A name that is unique among the items of that time.
    pub name: String,
}

impl fmt::Display for TimelinePosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.at_ms, self.name)
    }
}

/// The text is not a valid [`TimelinePosition`].
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("it is not a valid page token; use the `next` value of the previous response")]
pub struct TimelinePositionError;

impl FromStr for TimelinePosition {
    type Err = TimelinePositionError;

    fn from_str(text: &str) -> Result<Self, TimelinePositionError> {
        let (at_ms, name) = text.split_once('-').ok_or(TimelinePositionError)?;
        Ok(Self {
            at_ms: at_ms.parse().map_err(|_| TimelinePositionError)?,
            name: name.to_owned(),
        })
    }
}

/// An item that has a position in its list.
pub trait TimelineItem {
    /// Returns the position of the item in its list.
    fn position(&self) -> TimelinePosition;
}

impl TimelineItem for Event {
    fn position(&self) -> TimelinePosition {
        TimelinePosition {
            at_ms: self.at_ms,
            name: self.id.clone(),
        }
    }
}

impl TimelineItem for SpeedTestResult {
    fn position(&self) -> TimelinePosition {
        TimelinePosition {
            at_ms: self.at_ms,
            name: self.id.clone(),
        }
    }
}

impl TimelineItem for NodeSample {
    fn position(&self) -> TimelinePosition {
        TimelinePosition {
            at_ms: self.at_ms,
            name: self.node.as_str().to_owned(),
        }
    }
}

/// The metrics of all nodes of a region in one interval.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct RegionSample {
    /// Number of nodes whose metrics are combined.
    pub nodes: usize,
    /// Their combined metrics. The fields for the node and the pool are those of one of them.
    pub sample: NodeSample,
}

impl TimelineItem for RegionSample {
    fn position(&self) -> TimelinePosition {
        TimelinePosition {
            at_ms: self.sample.at_ms,
            name: self.sample.region.as_str().to_owned(),
        }
    }
}

/// A page of items, sorted by position.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct HistoryPage<T> {
    /// Items on this page.
    pub items: Vec<T>,
    /// The position after which the next page begins; `None` on the last page. It may be after the last item, if the
    /// records between them were merged into items of this page.
    pub next: Option<TimelinePosition>,
}

impl<T> Default for HistoryPage<T> {
    fn default() -> Self {
        Self {
            items: Vec::new(),
            next: None,
        }
    }
}

/// The response of a peer to a [`HistoryQuery`].
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum HistoryResponse {
    /// Events as JSON. Each is decoded on its own, so that an unknown event of a later version does not affect the
    /// others.
    Events(HistoryPage<serde_json::Value>),
    /// Samples of nodes.
    Samples(HistoryPage<NodeSample>),
    /// Samples of regions.
    Regions(HistoryPage<RegionSample>),
    /// Results of speed tests.
    SpeedTests(HistoryPage<SpeedTestResult>),
}

impl HistoryResponse {
    /// Returns the events in the response, without those of a later version that this one cannot read.
    pub fn into_events(self) -> Option<HistoryPage<Event>> {
        let Self::Events(HistoryPage { items, next }) = self else {
            return None;
        };
        let items = items.into_iter().filter_map(|item| serde_json::from_value(item).ok());
        Some(HistoryPage {
            items: items.collect(),
            next,
        })
    }
}

impl HistoryQuery {
    /// Creates a query for the measured samples of all nodes in a time range.
    pub(super) fn all_samples(range: Range<u64>) -> Self {
        let kind = HistoryKind::Samples(Resolution::Measured);
        Self {
            what: kind,
            from_ms: range.start,
            until_ms: range.end,
            after: None,
            limit: HISTORY_ITEMS_MAX,
            only: HistoryFilter::default(),
        }
    }

    /// Returns whether an event matches the query, or may have to be merged with one that does. Events that each peer
    /// detects by itself are merged only if they are close in time, so those long before the page are left out: there
    /// may be many.
    pub(super) fn matches_event(&self, event: &Event) -> bool {
        let near_ms = self
            .after
            .as_ref()
            .map_or(0, |after| after.at_ms.saturating_sub(2 * NEAR_MS));
        self.only.has(event) && (event.at_ms >= near_ms || event.happened.deduplication_key().is_none())
    }

    /// Returns the maximum number of records, at most [`HISTORY_ITEMS_MAX`].
    pub(super) fn limit(&self) -> usize {
        self.limit.clamp(1, HISTORY_ITEMS_MAX)
    }

    /// Returns the length of the time range in milliseconds.
    pub(super) fn range_ms(&self) -> u64 {
        self.until_ms.saturating_sub(self.from_ms)
    }
}
