//! Events of the cluster, from the histories of all peers.

use std::ops::Range;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use axum::response::Response;
use evenkeel_control::history::{HistoryFilter, HistoryKind, HistoryPage, HistoryQuery, TimelineEvent};
use evenkeel_core::model::{EventKind, IdError, PeerId, RegionName};
use evenkeel_core::sys;
use evenkeel_core::view::View;
use maud::{Markup, html};

use crate::api::catalog::visible::shared_event_id;
use crate::api::dashboard::cache::EventList;
use crate::api::dashboard::{
    Dashboard, FilterProblem, PageContext, PageQuery, RangeLength, TimeRange, TimeStyle, capitalized,
    describe_filter_problems, pending_notice, replace_underscores, time_element,
};
use crate::api::history::page::range_links;
use crate::api::operation::join_values;
use crate::peer::Handles;

/// Number of events that one page shows.
const EVENTS_MAX: usize = 300;
/// Number of events that one query reads. Each takes some kilobytes for every peer that responds.
const EVENTS_PER_QUERY: usize = 1_024;
/// Number of pages of the history after which a list skips older events, because the history has too many.
const PAGES_MAX: usize = 16;
/// Time after which a list is read again.
const MAX_AGE: Duration = Duration::from_secs(2);

impl Dashboard {
    /// Returns the events that match `only`; `None` while they are read for the first time.
    pub(crate) async fn events_if_loaded(&self, only: HistoryFilter, range: TimeRange) -> Option<Arc<EventList>> {
        let key = format!("{range:?} {only:?}");
        let load = |_| load_events(self.handles.clone(), only, event_period(range, sys::wall_now_ms()));
        self.events.get(&key, MAX_AGE, Self::PATIENCE, load).await
    }
}

/// Returns the period whose events a page shows.
fn event_period(range: TimeRange, now_ms: u64) -> Range<u64> {
    /// Time by which the clocks of other peers may be ahead.
    const AHEAD_MS: u64 = 60_000;
    let Range { start, end } = range.bounds(now_ms);
    // An earlier period ends exactly where the next one begins, so that no event is in both.
    let ends_now = range.until_ms.is_none();
    start..if ends_now { end + AHEAD_MS } else { end }
}

async fn load_events(handles: Handles, only: HistoryFilter, period: Range<u64>) -> EventList {
    read_latest_events(|query| handles.timeline(query), only, period).await
}

/// Reads the latest events of a period with the function `read_page`, which returns a page of the history and the peers
/// that did not respond.
///
/// The history is read from old to new. If the period has too many pages, a binary search finds a later start from
/// which enough events remain to fill the list.
async fn read_latest_events<P>(
    read_page: impl Fn(HistoryQuery) -> P,
    only: HistoryFilter,
    period: Range<u64>,
) -> EventList
where
    P: Future<Output = (HistoryPage<TimelineEvent>, Vec<PeerId>)>,
{
    let mut query = HistoryQuery {
        what: HistoryKind::Events,
        from_ms: period.start,
        until_ms: period.end,
        after: None,
        limit: EVENTS_PER_QUERY,
        only,
    };
    let mut list = EventList::default();
    // Reading from before this range takes too many pages; reading from after it finds too few events.
    let mut possible_starts = period;

    loop {
        match read_pages(&read_page, query.clone(), possible_starts.end, &mut list).await {
            ReadOutcome::TooManyPages { reached_ms } => {
                // Search for a later start.
                possible_starts.start = reached_ms;
                list.left_out += list.events.len();
                list.has_unread = true;
            }
            ReadOutcome::ReachedEnd => {
                let is_list_full = list.events.len() >= EVENTS_MAX;
                let is_earliest_start = query.from_ms <= possible_starts.start + 1;
                if is_list_full || is_earliest_start {
                    break;
                }
                // Search for an earlier start.
                possible_starts.end = query.from_ms;
            }
        }

        // Begin again in the middle, but at least 1 ms into the range, so that the search makes progress.
        let middle_ms = possible_starts.start.midpoint(possible_starts.end);
        query.from_ms = middle_ms.max(possible_starts.start + 1);
        list.events.clear();
    }

    list.events.reverse();
    // The list stays in the cache, and had room for a whole query.
    list.events.shrink_to_fit();
    list.missing.sort_unstable();
    list.missing.dedup();
    list
}

/// The reason why [`read_pages`] has stopped.
enum ReadOutcome {
    ReachedEnd,
    /// The events after `reached_ms` are still unread.
    TooManyPages {
        reached_ms: u64,
    },
}

/// Reads the pages of a query into `list`. Gives up after [`PAGES_MAX`] pages, unless they reach `latest_start_ms`: in
/// that case no later start is left to try.
async fn read_pages<P>(
    read_page: &impl Fn(HistoryQuery) -> P,
    mut query: HistoryQuery,
    latest_start_ms: u64,
    list: &mut EventList,
) -> ReadOutcome
where
    P: Future<Output = (HistoryPage<TimelineEvent>, Vec<PeerId>)>,
{
    let mut pages_read = 0;
    loop {
        let (HistoryPage { items, next }, missing) = read_page(query.clone()).await;
        pages_read += 1;
        append_and_drop_oldest(list, items);
        list.missing.extend(missing);

        let Some(last_read) = next else {
            return ReadOutcome::ReachedEnd;
        };
        let reached_ms = last_read.at_ms;
        if pages_read >= PAGES_MAX && reached_ms < latest_start_ms {
            return ReadOutcome::TooManyPages { reached_ms };
        }
        query.after = Some(last_read);
    }
}

/// Appends events to a list, and keeps only its last [`EVENTS_MAX`] events. The others count as left out.
fn append_and_drop_oldest(list: &mut EventList, events: Vec<TimelineEvent>) {
    list.events.extend(events);
    let excess = list.events.len().saturating_sub(EVENTS_MAX);
    list.events.drain(..excess);
    list.left_out += excess;
}

/// Shows the newest events, at most `max`.
pub(crate) fn event_list(list: Option<&EventList>, max: usize) -> Markup {
    let Some(list) = list else {
        return pending_notice("events");
    };

    let left_out = list.left_out + list.events.len().saturating_sub(max);
    html! {
        @if list.events.is_empty() { p { "There are no events in this period." } }
        ol.events {
            @for event in list.events.iter().take(max) {
                @let kind = &event.event.happened;
                li data-key=(shared_event_id(&event.event.id)) .trouble[kind.is_trouble()] {
                    (time_element(event.event.at_ms, TimeStyle::Full))
                    " "
                    @if kind.is_trouble() { span.mark { "!" } " " }
                    (capitalized(&kind.to_string()))
                }
            }
        }
        @if left_out > 0 {
            p.quiet { @if list.has_unread { "At least " } (left_out) " older events are not shown." }
        }
        (missing_peers_notice(&list.missing))
    }
}

/// Names the peers whose events are missing in a list.
pub(crate) fn missing_peers_notice(missing: &[PeerId]) -> Markup {
    html! {
        @if !missing.is_empty() {
            p.quiet { "Without the events of " (join_values(missing)) ", which did not respond." }
        }
    }
}

/// Shows the newest events about a page's subject, under a heading.
pub(crate) fn event_section(title: &str, list: Option<&EventList>) -> Markup {
    /// Number of events in the section.
    const EVENTS_SHOWN: usize = 20;
    html! {
        section aria-labelledby="events" {
            h2 #events { (title) }
            (event_list(list, EVENTS_SHOWN))
        }
    }
}

/// Returns the filter for events in the parameters of a page, or the parameters with values that no event can match.
fn filter_from_query(query: &PageQuery) -> Result<HistoryFilter, Vec<FilterProblem>> {
    let mut problems = Vec::new();
    let kind = query.get("kind").map(str::to_owned);
    if let Some(kind) = query.get("kind").filter(|kind| !EventKind::KINDS.contains(kind)) {
        problems.push(FilterProblem {
            name: "kind",
            text: format!("Unknown kind of events {kind:?}."),
        });
    }

    let node = parse_name(query, "node", &mut problems);
    let pool = parse_name(query, "pool", &mut problems);
    let region = parse_name(query, "region", &mut problems);

    if problems.is_empty() {
        Ok(HistoryFilter {
            kind,
            node,
            pool,
            region,
        })
    } else {
        Err(problems)
    }
}

/// Parses a parameter as a name. Adds an invalid one to the problems.
fn parse_name<T: FromStr<Err = IdError>>(
    query: &PageQuery,
    name: &'static str,
    problems: &mut Vec<FilterProblem>,
) -> Option<T> {
    let value = query.get(name)?;
    match value.parse() {
        Ok(parsed) => Some(parsed),
        Err(error) => {
            problems.push(FilterProblem {
                name,
                text: format!("Invalid {name} {value:?}: {error}."),
            });
            None
        }
    }
}

/// Returns the names in a filter that do not exist now. There may be events from before they were deleted.
fn unknown_names(filter: &HistoryFilter, view: &View) -> Vec<FilterProblem> {
    let is_known_region = |region: &RegionName| {
        let mut nodes = view.pools().flat_map(|pool| &pool.nodes);
        view.regions().get(region).is_some()
            || nodes.any(|node| view.region_of(node.settings()) == region)
            || view.members().iter().any(|member| member.region == *region)
    };
    let unknown = |name: &'static str, value: &str| FilterProblem {
        name,
        text: format!("There is no {name} {value} now."),
    };

    let mut problems = Vec::new();
    if let Some(node) = &filter.node
        && view.node(node).is_none()
    {
        problems.push(unknown("node", node.as_str()));
    }
    if let Some(pool) = &filter.pool
        && view.pool(pool).is_none()
    {
        problems.push(unknown("pool", pool.as_str()));
    }
    if let Some(region) = &filter.region
        && !is_known_region(region)
    {
        problems.push(unknown("region", region.as_str()));
    }
    problems
}

/// `GET /ui/events?range=&until=&kind=&node=&pool=&region=`: the events of a period.
pub(crate) async fn show(page: PageContext) -> Response {
    let range = page.range();
    let (problems, events) = match filter_from_query(&page.query) {
        Ok(filter) => {
            let unknown = unknown_names(&filter, &page.dashboard.handles.view.load());
            let events = page.dashboard.events_if_loaded(filter, range).await;
            (unknown, event_list(events.as_deref(), EVENTS_MAX))
        }
        Err(problems) => (problems, html! {}),
    };

    let content = html! {
        h1 { "Events" }
        (range_links(range, &page))
        (filter_form(&page.query, range))
        (describe_filter_problems(&problems, &page.query, page.path()))
        (events)
    };
    page.respond_with_live_page("Events", &content)
}

fn filter_form(query: &PageQuery, range: TimeRange) -> Markup {
    html! {
        form.filter role="search" data-filter {
            @if range.length != RangeLength::default() {
                input type="hidden" name="range" value=(range.length.name());
            }
            @if let Some(until) = query.get("until") { input type="hidden" name="until" value=(until); }
            label { "Kind "
                select name="kind" {
                    option value="" { "all" }
                    @for kind in EventKind::KINDS {
                        option value=(kind) selected[query.get("kind") == Some(kind)] { (replace_underscores(kind)) }
                    }
                }
            }
            @for (name, label) in [("node", "Node"), ("pool", "Pool"), ("region", "Region")] {
                label { (label) " " input name=(name) value=(query.get(name).unwrap_or_default()) autocomplete="off"; }
            }
            button { "Filter" }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use evenkeel_control::history::TimelinePosition;
    use evenkeel_core::model::Event;

    use super::*;

    #[test]
    fn an_earlier_period_has_no_events_of_the_next_one() {
        let period = |until_ms| {
            event_period(
                TimeRange {
                    until_ms,
                    ..TimeRange::default()
                },
                9_000_000,
            )
        };
        assert_eq!(period(Some(5_000_000)), 1_400_000..5_000_000);
        assert_eq!(period(None), 5_400_000..9_060_000, "clocks of other peers may be ahead");
    }

    #[tokio::test]
    async fn a_list_names_the_peers_that_are_missing_in_any_page() {
        let page_of = |query: HistoryQuery| {
            let is_first = query.after.is_none();
            let next = is_first.then(|| TimelinePosition {
                at_ms: 5,
                name: String::new(),
            });
            let missing = if is_first { "waw-1" } else { "fra-1" };
            ready((
                HistoryPage {
                    items: Vec::new(),
                    next,
                },
                vec![missing.parse().unwrap()],
            ))
        };
        let list = read_latest_events(page_of, HistoryFilter::default(), 0..10).await;
        assert_eq!(join_values(&list.missing), "fra-1, waw-1");
    }

    #[test]
    fn viewers_do_not_get_the_etag_of_the_catalog() {
        let etag = "4197b8a764d361e7a698147c5d1a1848";
        let event = Event {
            id: format!("catalog-12-{etag}"),
            at_ms: 5,
            peer: "ams-1".parse().unwrap(),
            happened: EventKind::LeaderChanged { leader: None, term: 1 },
        };
        let events = vec![TimelineEvent {
            event,
            by: Vec::new(),
            also: Vec::new(),
        }];
        let text = event_list(
            Some(&EventList {
                events,
                ..EventList::default()
            }),
            1,
        )
        .into_string();
        assert!(
            text.contains("data-key=\"catalog-12-~\"") && !text.contains(etag),
            "{text}"
        );
    }

    #[tokio::test]
    async fn a_list_has_the_latest_events_of_a_long_history() {
        // There is an event in every millisecond of the first ten seconds, and a page has a hundred of them.
        let page_of = |query: HistoryQuery| {
            let from_ms = query.after.map_or(query.from_ms, |after| after.at_ms + 1);
            let until_ms = (from_ms + 100).min(10_000);
            let items = (from_ms..until_ms).map(|at_ms| TimelineEvent {
                event: Event {
                    id: at_ms.to_string(),
                    at_ms,
                    peer: "ams-1".parse().unwrap(),
                    happened: EventKind::LeaderChanged { leader: None, term: 1 },
                },
                by: Vec::new(),
                also: Vec::new(),
            });
            let next = (until_ms < 10_000).then(|| TimelinePosition {
                at_ms: until_ms - 1,
                name: String::new(),
            });
            ready((
                HistoryPage {
                    items: items.collect(),
                    next,
                },
                Vec::new(),
            ))
        };
        // The longer period has no events after that.
        for (end_ms, left_out) in [(10_000, 4_201), (1_000_000, 1_901)] {
            let list = read_latest_events(page_of, HistoryFilter::default(), 0..end_ms).await;
            let times: Vec<u64> = list.events.iter().map(|event| event.event.at_ms).collect();
            assert_eq!(times, (9_700..10_000).rev().collect::<Vec<u64>>(), "until {end_ms}");
            assert_eq!((list.left_out, list.has_unread), (left_out, true), "until {end_ms}");
            let text = event_list(Some(&list), EVENTS_MAX).into_string();
            assert!(
                text.contains(&format!("At least {left_out} older events are not shown.")),
                "{text}"
            );
        }
    }
}
