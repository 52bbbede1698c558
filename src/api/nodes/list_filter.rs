//! Lists of nodes: which nodes a page shows, and in which order. Pure. Filters and order are in the URL.

use std::cmp::Ordering;
use std::fmt::Display;

use crate::api::dashboard::PageQuery;
use crate::api::history::traffic::NodeTraffic;

/// Number of nodes on one page.
pub(crate) const PAGE_SIZE: usize = 100;

/// The state of a node in one word, the worst first.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum NodeStatus {
    Down,
    Unknown,
    /// The node is a PostgreSQL server that acts as the primary, although another one was promoted later.
    FormerPrimary,
    /// The node is up, but the connections or checks of this peer fail.
    Avoided,
    Full,
    Stopping,
    Starting,
    Draining,
    Degraded,
    Disabled,
    Up,
}

impl NodeStatus {
    pub(crate) const ALL: [Self; 11] = [
        Self::Down,
        Self::Unknown,
        Self::FormerPrimary,
        Self::Avoided,
        Self::Full,
        Self::Stopping,
        Self::Starting,
        Self::Draining,
        Self::Degraded,
        Self::Disabled,
        Self::Up,
    ];

    /// Returns the name of the state, which is also its value in URLs.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Down => "down",
            Self::Unknown => "unknown",
            Self::FormerPrimary => "former primary",
            Self::Avoided => "avoided",
            Self::Full => "full",
            Self::Stopping => "stopping",
            Self::Starting => "starting",
            Self::Draining => "draining",
            Self::Degraded => "degraded",
            Self::Disabled => "disabled",
            Self::Up => "up",
        }
    }

    /// Returns the class in the stylesheet and a symbol, so that the color is not the only sign.
    pub(crate) fn class_and_symbol(self) -> (&'static str, &'static str) {
        match self {
            Self::Up => ("ok", "\u{2713}"),
            Self::Down => ("critical", "\u{2715}"),
            Self::Unknown | Self::FormerPrimary | Self::Avoided | Self::Full | Self::Degraded => ("warning", "!"),
            Self::Starting | Self::Stopping | Self::Draining | Self::Disabled => ("notice", "\u{2013}"),
        }
    }
}

/// A node in a list. Values that were not measured are `None`.
#[derive(Clone)]
pub(crate) struct NodeRow<'v> {
    pub(crate) id: &'v str,
    pub(crate) pool: &'v str,
    pub(crate) region: &'v str,
    pub(crate) server: Option<&'v str>,
    /// Its address, written only for the nodes that are shown or searched.
    pub(crate) address: &'v (dyn Display + Sync),
    pub(crate) status: NodeStatus,
    /// Role of a PostgreSQL server.
    pub(crate) role: Option<&'static str>,
    pub(crate) weight: u16,
    pub(crate) score: f64,
    pub(crate) connections: u32,
    pub(crate) latency_ms: Option<f64>,
    pub(crate) download_mbps: Option<f64>,
    pub(crate) cpu_percent: Option<f64>,
    pub(crate) traffic: Option<NodeTraffic>,
}

/// A column by which a list can be sorted.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) enum SortColumn {
    /// The worst state first, then the name.
    #[default]
    State,
    Name,
    Pool,
    Region,
    Score,
    Connections,
    Requests,
    Errors,
    ResponseTime,
    Latency,
    Download,
    Cpu,
    Weight,
}

impl SortColumn {
    pub(crate) const ALL: [(Self, &'static str); 13] = [
        (Self::State, "state"),
        (Self::Name, "name"),
        (Self::Pool, "pool"),
        (Self::Region, "region"),
        (Self::Score, "score"),
        (Self::Connections, "connections"),
        (Self::Requests, "requests"),
        (Self::Errors, "errors"),
        (Self::ResponseTime, "response"),
        (Self::Latency, "latency"),
        (Self::Download, "download"),
        (Self::Cpu, "cpu"),
        (Self::Weight, "weight"),
    ];

    /// Returns the value of the column in URLs.
    pub(crate) fn name(self) -> &'static str {
        Self::ALL
            .iter()
            .find(|(column, _)| *column == self)
            .map_or("", |(_, name)| name)
    }

    /// Returns true if the most interesting values are the greatest ones, so that a list begins with them.
    pub(super) fn is_descending_by_default(self) -> bool {
        !matches!(self, Self::State | Self::Name | Self::Pool | Self::Region | Self::Score)
    }

    /// Compares two rows by this column, in ascending order. A missing value is less than any number.
    fn compare(self, a: &NodeRow<'_>, b: &NodeRow<'_>) -> Ordering {
        let by_value = |value: fn(&NodeRow<'_>) -> Option<f64>| match (value(a), value(b)) {
            (Some(a), Some(b)) => a.total_cmp(&b),
            (a, b) => a.is_some().cmp(&b.is_some()),
        };
        match self {
            Self::State => a.status.cmp(&b.status),
            // The caller breaks all ties by name.
            Self::Name => Ordering::Equal,
            Self::Pool => a.pool.cmp(b.pool),
            Self::Region => a.region.cmp(b.region),
            Self::Score => a.score.total_cmp(&b.score),
            Self::Connections => a.connections.cmp(&b.connections),
            Self::Requests => by_value(|row| Some(row.traffic?.per_second)),
            Self::Errors => by_value(|row| row.traffic?.errors_percent),
            Self::ResponseTime => by_value(|row| row.traffic?.response_ms),
            Self::Latency => by_value(|row| row.latency_ms),
            Self::Download => by_value(|row| row.download_mbps),
            Self::Cpu => by_value(|row| row.cpu_percent),
            Self::Weight => a.weight.cmp(&b.weight),
        }
    }
}

/// The filters, the order and the page of a list.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct NodeFilter {
    /// Words that must all occur in the id, the pool, the region, the server or the address of a node.
    pub(crate) words: Vec<String>,
    pub(crate) pool: Option<String>,
    pub(crate) region: Option<String>,
    pub(crate) status: Option<NodeStatus>,
    /// A state that does not exist, so that no node matches.
    pub(crate) unknown_status: Option<String>,
    pub(crate) sort: SortColumn,
    /// True if the order is the opposite of the usual one of the column.
    pub(crate) is_reversed: bool,
    /// Number of the page; the first one is 0.
    pub(crate) page: usize,
}

impl NodeFilter {
    pub(crate) fn from_query(query: &PageQuery) -> Self {
        let text = |name: &str| query.get(name).map(str::to_owned);
        let sort = SortColumn::ALL
            .into_iter()
            .find(|(_, name)| query.get("sort") == Some(name));
        let status = NodeStatus::ALL
            .into_iter()
            .find(|status| query.get("state") == Some(status.name()));

        Self {
            words: query
                .get("q")
                .unwrap_or_default()
                .split_whitespace()
                .map(str::to_lowercase)
                .collect(),
            pool: text("pool"),
            region: text("region"),
            status,
            unknown_status: if status.is_none() { text("state") } else { None },
            sort: sort.map(|(column, _)| column).unwrap_or_default(),
            is_reversed: query.get("order") == Some("reversed"),
            page: query
                .get("page")
                .and_then(|page| page.parse::<usize>().ok())
                .map_or(0, |page| page.saturating_sub(1)),
        }
    }

    fn matches(&self, row: &NodeRow<'_>) -> bool {
        let is_same = |wanted: &Option<String>, value: &str| wanted.as_ref().is_none_or(|wanted| wanted == value);
        if !is_same(&self.pool, row.pool)
            || !is_same(&self.region, row.region)
            || self.status.is_some_and(|status| status != row.status)
            || self.unknown_status.is_some()
        {
            return false;
        }
        self.words.iter().all(|word| {
            let names = [row.id, row.pool, row.region, row.server.unwrap_or_default()];
            names.iter().any(|name| name.contains(word.as_str())) || row.address.to_string().contains(word.as_str())
        })
    }

    /// Returns the nodes of the page, and the number of all that match the filters.
    pub(crate) fn select_page<'v>(&self, rows: impl Iterator<Item = NodeRow<'v>>) -> (Vec<NodeRow<'v>>, usize) {
        let mut rows: Vec<NodeRow<'v>> = rows.filter(|row| self.matches(row)).collect();
        let is_descending = self.sort.is_descending_by_default() != self.is_reversed;
        rows.sort_unstable_by(|a, b| {
            let order = self.sort.compare(a, b);
            let order = if is_descending { order.reverse() } else { order };
            order.then_with(|| match compare_names_naturally(a.id, b.id) {
                by_name if self.sort == SortColumn::Name && is_descending => by_name.reverse(),
                by_name => by_name,
            })
        });

        let count = rows.len();
        let page = rows
            .into_iter()
            .skip(self.page.saturating_mul(PAGE_SIZE))
            .take(PAGE_SIZE);
        (page.collect(), count)
    }
}

/// Compares two names so that `web-9` comes before `web-10`.
fn compare_names_naturally(a: &str, b: &str) -> Ordering {
    split_trailing_number(a)
        .cmp(&split_trailing_number(b))
        .then_with(|| a.cmp(b))
}

/// Splits a name into its text and the number at its end.
fn split_trailing_number(name: &str) -> (&str, u64) {
    let digits = name.bytes().rev().take_while(u8::is_ascii_digit).count();
    let (text, number) = name.split_at(name.len() - digits);
    (text, number.parse().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESS: &str = "10.0.0.1:80";

    fn row(id: &'static str, status: NodeStatus, per_second: Option<f64>) -> NodeRow<'static> {
        NodeRow {
            id,
            pool: "web",
            region: "eu-west",
            server: Some("rack-1"),
            address: &ADDRESS,
            status,
            role: None,
            weight: 1,
            score: 100.0,
            connections: 0,
            latency_ms: None,
            download_mbps: None,
            cpu_percent: None,
            traffic: per_second.map(|per_second| NodeTraffic {
                per_second,
                errors_percent: None,
                response_ms: None,
            }),
        }
    }

    fn list(query: &str) -> Vec<&'static str> {
        let rows = [
            row("web-10", NodeStatus::Up, Some(5.0)),
            row("web-9", NodeStatus::Up, None),
            row("web-11", NodeStatus::Down, Some(7.0)),
        ];
        let query = PageQuery::from_uri(&format!("/ui/nodes?{query}").parse().unwrap());
        NodeFilter::from_query(&query)
            .select_page(rows.into_iter())
            .0
            .into_iter()
            .map(|row| row.id)
            .collect()
    }

    #[test]
    fn nodes_are_sorted_by_the_column_in_the_url() {
        for (query, expected) in [
            ("", ["web-11", "web-9", "web-10"]),
            ("sort=state&order=reversed", ["web-9", "web-10", "web-11"]),
            ("sort=name", ["web-9", "web-10", "web-11"]),
            ("sort=name&order=reversed", ["web-11", "web-10", "web-9"]),
            ("sort=requests", ["web-11", "web-10", "web-9"]),
            ("sort=requests&order=reversed", ["web-9", "web-10", "web-11"]),
            ("sort=nothing", ["web-11", "web-9", "web-10"]),
        ] {
            assert_eq!(list(query), expected, "{query}");
        }
    }

    #[test]
    fn nodes_must_match_all_filters() {
        for (query, count) in [
            ("q=web-1", 2),
            ("q=WEB+rack+10.0.0", 3),
            ("q=web-1+nowhere", 0),
            ("state=down", 1),
            ("state=down&q=web-9", 0),
            ("state=broken", 0),
            ("pool=web&region=eu-west", 3),
            ("pool=api", 0),
            ("page=2", 0),
        ] {
            assert_eq!(list(query).len(), count, "{query}");
        }
    }

    #[test]
    fn a_long_list_has_pages() {
        let ids: Vec<String> = (0..250).map(|id| format!("web-{id}")).collect();
        let rows = || {
            ids.iter().map(|id| NodeRow {
                id: id.as_str(),
                ..row("", NodeStatus::Up, None)
            })
        };
        let page = |page| {
            NodeFilter {
                page,
                sort: SortColumn::Name,
                ..NodeFilter::default()
            }
            .select_page(rows())
        };
        let (first, count) = page(0);
        assert_eq!((first.len(), first[99].id, count), (100, "web-99", 250));
        assert_eq!(page(2).0.len(), 50);
        assert!(page(usize::MAX).0.is_empty());
    }
}
