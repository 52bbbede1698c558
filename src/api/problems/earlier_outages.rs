//! Finds in the history since when nodes are down, for outages that began before this peer started.

use std::collections::HashMap;

use evenkeel_control::history::{HistoryFilter, HistoryKind, HistoryPage, HistoryQuery, TimelineEvent};
use evenkeel_core::model::bounds::HISTORY_ITEMS_MAX;
use evenkeel_core::model::{EventKind, NodeId, PeerId, Verdict, VerdictChange};
use evenkeel_core::sys;

use crate::peer::Handles;

/// Period of the history that is read.
const HISTORY_MS: u64 = 30 * 24 * 3_600_000;
/// Maximum number of pages of the history that are read.
const HISTORY_PAGES_MAX: usize = 16;

/// Returns the time since which each node is down; none if the history does not tell.
pub(crate) async fn down_times(handles: &Handles) -> HashMap<NodeId, u64> {
    let now_ms = sys::wall_now_ms();
    let only = HistoryFilter {
        kind: Some("verdict_changed".to_owned()),
        ..HistoryFilter::default()
    };
    let query = HistoryQuery {
        what: HistoryKind::Events,
        from_ms: now_ms.saturating_sub(HISTORY_MS),
        until_ms: now_ms,
        after: None,
        limit: HISTORY_ITEMS_MAX,
        only,
    };

    read_down_times(query, |query| handles.timeline(query))
        .await
        .unwrap_or_default()
}

/// Returns the time since which each node is down, from the pages of the history that the function `page_of` returns.
/// Returns `None` if the history is too long to read it to its end, because a node may have been up after that.
async fn read_down_times<P>(
    mut query: HistoryQuery,
    page_of: impl Fn(HistoryQuery) -> P,
) -> Option<HashMap<NodeId, u64>>
where
    P: Future<Output = (HistoryPage<TimelineEvent>, Vec<PeerId>)>,
{
    let mut down = HashMap::new();
    for _ in 0..HISTORY_PAGES_MAX {
        let (page, _) = page_of(query.clone()).await;
        for event in page.items {
            if let EventKind::VerdictChanged(change) = event.event.happened {
                note_verdict(&mut down, change, event.event.at_ms);
            }
        }

        query.after = page.next;
        if query.after.is_none() {
            return Some(down);
        }
    }
    None
}

/// Notes when a node went down, or that it is up again.
fn note_verdict(down: &mut HashMap<NodeId, u64>, change: VerdictChange, at_ms: u64) {
    match change.verdict {
        Verdict::Down => {
            down.entry(change.node).or_insert(at_ms);
        }
        Verdict::Up | Verdict::Degraded => {
            down.remove(&change.node);
        }
        Verdict::Unknown => {}
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use evenkeel_control::history::TimelinePosition;
    use evenkeel_core::model::Event;

    use super::*;

    fn change_to(verdict: Verdict) -> VerdictChange {
        VerdictChange {
            node: "web-1".parse().unwrap(),
            pool: "web".parse().unwrap(),
            region: "eu".parse().unwrap(),
            was: Verdict::Unknown,
            verdict,
            found: String::new(),
            votes: Vec::new(),
        }
    }

    #[test]
    fn the_history_has_the_time_of_the_first_report_that_a_node_is_down() {
        let mut down = HashMap::new();
        for (at_ms, verdict) in [
            (1, Verdict::Down),
            (2, Verdict::Up),
            (3, Verdict::Unknown),
            (4, Verdict::Down),
            // Another peer started, and reports the same.
            (5, Verdict::Down),
        ] {
            note_verdict(&mut down, change_to(verdict), at_ms);
        }
        assert_eq!(down, HashMap::from([("web-1".parse().unwrap(), 4)]));
    }

    #[tokio::test]
    async fn a_history_that_is_too_long_does_not_say_since_when_a_node_is_down() {
        for (pages, expected) in [
            (2, Some(HashMap::from([("web-1".parse().unwrap(), 1)]))),
            (u64::MAX, None),
        ] {
            let page_of = |query: HistoryQuery| {
                let at_ms = query.after.map_or(1, |after| after.at_ms + 1);
                let happened = EventKind::VerdictChanged(change_to(Verdict::Down));
                let event = Event {
                    id: at_ms.to_string(),
                    at_ms,
                    peer: "ams-1".parse().unwrap(),
                    happened,
                };
                let items = vec![TimelineEvent {
                    event,
                    by: Vec::new(),
                    also: Vec::new(),
                }];
                let next = (at_ms < pages).then(|| TimelinePosition {
                    at_ms,
                    name: String::new(),
                });
                ready((HistoryPage { items, next }, Vec::new()))
            };
            let query = HistoryQuery {
                what: HistoryKind::Events,
                from_ms: 0,
                until_ms: u64::MAX,
                after: None,
                limit: HISTORY_ITEMS_MAX,
                only: HistoryFilter::default(),
            };
            assert_eq!(read_down_times(query, page_of).await, expected, "{pages} pages");
        }
    }
}
