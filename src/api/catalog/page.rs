//! Shows who changed what and when, and the revisions of the catalog, which can be compared and rolled back.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::Path;
use axum::response::Response;
use evenkeel_cluster::catalog::{CatalogDiff, CatalogHistoryEntry};
use evenkeel_control::history::HistoryFilter;
use evenkeel_core::model::{EventKind, PeerId, PlanEvent, StableSort};
use maud::{Markup, html};

use super::summary::{RevisionSummaries, summarize_revisions};
use super::{GetCatalog, GetRevision, RevisionResponse, RollBack};
use crate::api::dashboard::action_pages::hidden_fields;
use crate::api::dashboard::cache::EventList;
use crate::api::dashboard::{
    Action, Dashboard, PageContext, PageError, RangeLength, SubjectKind, TimeRange, TimeStyle, capitalized,
    pending_notice, table_head, time_element,
};
use crate::api::events::page::missing_peers_notice;
use crate::api::history::page::range_links;
use crate::api::operation::{Operation, parse_time};

/// Something that a user did.
#[derive(Clone, Debug, Eq, PartialEq)]
struct UserChange {
    at_ms: u64,
    by: String,
    what: String,
    /// Revision of the catalog that it created.
    revision: Option<u64>,
}

/// Kinds of events that users cause.
const KINDS: [&str; 4] = ["catalog_changed", "plan_begun", "plan_refused", "node_tested"];

/// Returns what users did, from the events of the cluster: changes of the catalog, which include drains and shifts,
/// plans, and tests of nodes. The newest come first.
fn user_changes(events: &[Arc<EventList>]) -> Vec<UserChange> {
    let mut changes = Vec::new();
    for event in events.iter().flat_map(|list| &list.events) {
        let (by, what, revision) = match &event.event.happened {
            EventKind::CatalogChanged { revision, by, what, .. } => (by, what.clone(), Some(*revision)),
            EventKind::PlanBegun(PlanEvent { by, plan, node, .. }) => {
                (by, format!("{} of node {node}", plan.name()), None)
            }
            EventKind::PlanRefused {
                by, plan, pool, reason, ..
            } => (by, format!("{} in pool {pool}, refused: {reason}", plan.name()), None),
            EventKind::NodeTested { node, test, by } => (by, format!("{test} of node {node}"), None),
            _ => continue,
        };
        if !by.is_empty() {
            changes.push(UserChange {
                at_ms: event.event.at_ms,
                by: by.clone(),
                what: capitalized(&what),
                revision,
            });
        }
    }

    changes.stable_sort_by_key(|change| std::cmp::Reverse(change.at_ms));
    changes
}

/// `GET /ui/changes?range=&until=`: who did what and when.
pub(crate) async fn show(page: PageContext) -> Response {
    let dashboard = &page.dashboard;
    let range = match page.query.get("range") {
        Some(_) => page.range(),
        None => TimeRange {
            length: RangeLength::Week,
            ..page.range()
        },
    };

    let events = load_change_events(dashboard, range).await;
    let changes = events.as_deref().map(user_changes);

    let history = dashboard.handles.catalog.history();
    let stored_revisions: Vec<u64> = history.iter().map(CatalogHistoryEntry::change_number).collect();
    let summaries = load_revision_summaries(dashboard).await;

    let content = html! {
        h1 { "Who did what" }
        (range_links(range, &page))
        @match &changes {
            None => (pending_notice("changes")),
            Some(changes) if changes.is_empty() => p { "Nobody changed anything in this period." },
            Some(changes) => (change_table(changes, &stored_revisions, summaries.as_deref())),
        }
        @if let Some(events) = &events { (omission_notice(events)) }
        p.quiet { "Health checks and speed tests are listed if they were started in a dashboard." }
    };
    page.respond_with_live_page("Changes", &content)
}

/// Returns a list of events for each of [`KINDS`], or `None` while any list is still loading.
async fn load_change_events(dashboard: &Dashboard, range: TimeRange) -> Option<Vec<Arc<EventList>>> {
    // A query returns a limited number of events. Each kind has its own query, so frequent kinds cannot displace it.
    let load_events = |kind: &str| {
        let filter = HistoryFilter {
            kind: Some(kind.to_owned()),
            ..HistoryFilter::default()
        };
        dashboard.events_if_loaded(filter, range)
    };
    let [catalog, plans, refused, tests] = KINDS.map(load_events);
    let (catalog, plans, refused, tests) = tokio::join!(catalog, plans, refused, tests);
    [catalog, plans, refused, tests].into_iter().collect()
}

/// Returns the summaries of the stored revisions, or `None` while they are computed for the first time.
async fn load_revision_summaries(dashboard: &Dashboard) -> Option<Arc<RevisionSummaries>> {
    // All visitors share one entry of the cache.
    let cache_key = "";
    let max_age = Duration::from_secs(1);
    let refresh = |cached| summarize_revisions(dashboard.handles.clone(), cached);
    dashboard
        .revisions
        .get(cache_key, max_age, Dashboard::PATIENCE, refresh)
        .await
}

/// Says what the list of changes lacks.
fn omission_notice(events: &[Arc<EventList>]) -> Markup {
    let missing: BTreeSet<&PeerId> = events.iter().flat_map(|list| &list.missing).collect();
    let missing: Vec<PeerId> = missing.into_iter().cloned().collect();
    html! {
        @if events.iter().any(|list| list.left_out > 0) {
            p.quiet { "There were so many changes that some of the older ones are not shown." }
        }
        (missing_peers_notice(&missing))
    }
}

/// Shows one row for each change. Revisions that are still stored link to their comparison. `summaries` is `None` while
/// they are loading.
fn change_table(changes: &[UserChange], stored_revisions: &[u64], summaries: Option<&RevisionSummaries>) -> Markup {
    html! {
        div.table data-pending[summaries.is_none()] {
            table aria-label="Changes by users" {
                (table_head(&[("Time", None), ("User", None), ("What", None), ("Revision", None)]))
                tbody {
                    @for change in changes {
                        tr {
                            td { (time_element(change.at_ms, TimeStyle::Full)) }
                            td { (change.by) }
                            td {
                                (change.what)
                                @let lines = change.revision.and_then(|revision| summaries?.get(&revision));
                                @for line in lines.into_iter().flatten() { span.line.quiet { (line) } }
                            }
                            td {
                                @match change.revision {
                                    Some(revision) if stored_revisions.contains(&revision) => {
                                        a href=(format!("/ui/changes/{revision}")) { (revision) " (compare)" }
                                    }
                                    Some(revision) => { (revision) }
                                    None => {}
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// `GET /ui/changes/{revision}`: what a revision of the catalog changed, and what a rollback to it would change.
pub(crate) async fn show_revision(page: PageContext, Path(revision): Path<String>) -> Result<Response, PageError> {
    let PageContext { dashboard, visitor, .. } = &page;
    // The version before the comparison: if somebody changes the catalog later, the rollback is refused.
    let etag = dashboard.call(visitor, GetCatalog {}, None).await?.etag;
    let get_revision = GetRevision {
        revision: revision.clone(),
    };
    let RevisionResponse {
        change,
        difference,
        rollback_difference: rollback,
        ..
    } = dashboard.call(visitor, get_revision, None).await?;

    let time = time_element(parse_time(&change.at, 0).unwrap_or_default(), TimeStyle::Full);
    let has_effect = rollback
        .as_ref()
        .is_some_and(|diff| !diff.changes.is_empty() || !diff.other.is_empty());
    let can_roll_back = has_effect && page.can_change() && visitor.may(ROLLBACK.route);

    let title = format!("Revision {revision}");
    let content = html! {
        h1 { "Revision " (revision) " of the catalog" }
        p { (capitalized(&change.what)) ", by " (change.by) " at peer " (change.via) ", " (time) }
        h2 { "What it changed" }
        (difference_text(difference.as_ref(), "There is no earlier revision to compare it with."))
        h2 { "What a rollback would change now" }
        (difference_text(rollback.as_ref(), "It is not known."))
        @if can_roll_back {
            p { (ROLLBACK.effect) }
            form.action method="post" action="/ui/actions/rollback" {
                (hidden_fields(visitor, &ROLLBACK, &revision, etag))
                p.buttons { button { "Roll back to revision " (revision) } " " a href="/ui/changes" { "Cancel" } }
            }
        }
    };
    Ok(page.respond_with_static_page(&title, &content))
}

fn difference_text(difference: Option<&CatalogDiff>, if_unknown: &str) -> Markup {
    let text = difference.map(ToString::to_string);
    html! {
        @match text.as_deref() {
            None => p { (if_unknown) },
            Some("") => p { "Nothing." },
            Some(text) => pre tabindex="0" { (text) },
        }
    }
}

pub(crate) const ROLLBACK: Action = Action {
    name: "rollback",
    title: "Roll back",
    subject: SubjectKind::Revision,
    effect: "The catalog gets the content of this revision again. Drains and other runtime state are kept.",
    fields: &[],
    route: &RollBack::ROUTE,
    perform: |input| {
        Box::pin(async {
            input
                .write(RollBack {
                    revision: input.number("revision")?.unwrap_or_default(),
                })
                .await
        })
    },
};

#[cfg(test)]
mod tests {
    use evenkeel_control::history::TimelineEvent;
    use evenkeel_core::model::Event;

    use super::*;

    #[test]
    fn the_list_has_what_users_did_and_not_what_the_cluster_did() {
        let event = |at_ms: u64, happened: EventKind| TimelineEvent {
            event: Event {
                id: at_ms.to_string(),
                at_ms,
                peer: "ams-1".parse().unwrap(),
                happened,
            },
            by: Vec::new(),
            also: Vec::new(),
        };
        let catalog = |by: &str| EventKind::CatalogChanged {
            revision: 4,
            by: by.to_owned(),
            via: "ams-1".parse().unwrap(),
            what: "drain node \"web-1\"".to_owned(),
        };
        let events = vec![
            event(9, catalog("ada")),
            event(8, catalog("")),
            event(7, EventKind::LeaderChanged { leader: None, term: 3 }),
        ];
        let tested = EventKind::NodeTested {
            node: "web-1".parse().unwrap(),
            test: "speed test".to_owned(),
            by: "eve".to_owned(),
        };
        let lists = [events, vec![event(10, tested)]].map(|events| {
            Arc::new(EventList {
                events,
                ..EventList::default()
            })
        });
        let changes = user_changes(&lists);
        let shown: Vec<(&str, &str, Option<u64>)> = changes
            .iter()
            .map(|change| (change.by.as_str(), change.what.as_str(), change.revision))
            .collect();
        assert_eq!(
            shown,
            [
                ("eve", "Speed test of node web-1", None),
                ("ada", "Drain node \"web-1\"", Some(4))
            ]
        );
    }

    #[test]
    fn the_page_says_what_the_list_lacks() {
        let list = |left_out: usize, missing: &[&str]| {
            let missing = missing.iter().map(|peer| peer.parse().unwrap()).collect();
            Arc::new(EventList {
                left_out,
                missing,
                ..EventList::default()
            })
        };
        assert_eq!(omission_notice(&[list(0, &[]), list(0, &[])]).into_string(), "");
        let text = omission_notice(&[list(0, &["waw-1"]), list(1, &["fra-1", "waw-1"])]).into_string();
        assert!(text.contains("some of the older ones are not shown"), "{text}");
        assert!(
            text.contains("Without the events of fra-1, waw-1, which did not respond."),
            "{text}"
        );
    }
}
