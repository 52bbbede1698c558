//! Shows who changed what and when, and the revisions of the catalog, which can be compared and rolled back.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::Path;
use axum::response::Response;
use evenkeel_cluster::catalog::{CatalogDiff, CatalogHistoryEntry};
use evenkeel_control::history::HistoryFilter;
use evenkeel_core::model::{EventKind, PeerId, PlanEvent};
use evenkeel_core::sys;
use maud::{Markup, html};

use super::summary::{RevisionSummaries, collect_excerpts, summarize_revisions};
use super::text::{GetText, TextResponse};
use super::{ChangeResponse, GetCatalog, GetRevision, RevisionResponse, RollBack, desired_at};
use crate::api::dashboard::action_pages::hidden_fields;
use crate::api::dashboard::cache::EventList;
use crate::api::dashboard::editing::check_rollback;
use crate::api::dashboard::{
    Action, ActionInput, ActionOutcome, Dashboard, PageContext, PageError, RangeLength, SubjectKind, TimeRange,
    TimeStyle, capitalized, pending_notice, table_head, time_element, with_code,
};
use crate::api::events::page::missing_peers_notice;
use crate::api::history::page::range_links;
use crate::api::operation::{Operation, parse_time};
use crate::config::catalog_text::changed_lines;

/// Maximum number of lines that a page shows of one difference.
const DIFF_LINES_MAX: usize = 2_000;
/// Time after which the list of changes looks for new revisions.
const MAX_AGE: Duration = Duration::from_secs(1);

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

    changes.sort_by_key(|change| std::cmp::Reverse(change.at_ms));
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

    let revisions = StoredRevisions::load(&page).await;

    let content = html! {
        h1 { "Who did what" }
        (range_links(range, &page))
        @match &changes {
            None => (pending_notice("changes")),
            Some(changes) if changes.is_empty() => p { "Nobody changed anything in this period." },
            Some(changes) => (change_table(changes, &revisions)),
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

/// The revisions in the history of the catalog, as one visitor may see them.
struct StoredRevisions {
    history: Vec<CatalogHistoryEntry>,
    /// `None` while they are computed for the first time, like `excerpts`.
    summaries: Option<Arc<RevisionSummaries>>,
    /// Empty unless the visitor may read the text.
    excerpts: Option<Arc<RevisionSummaries>>,
}

impl StoredRevisions {
    async fn load(page: &PageContext) -> Self {
        let dashboard = &page.dashboard;
        let summarize = |cached| summarize_revisions(dashboard.handles.clone(), cached);
        let summaries = dashboard
            .revisions
            .get("", MAX_AGE, Dashboard::PATIENCE, summarize)
            .await;

        // Other roles neither fill nor read this cache.
        let excerpts = if page.visitor.may(&GetText::ROUTE) {
            let collect = |cached| collect_excerpts(page.clone(), cached);
            dashboard
                .written_lines
                .get("", MAX_AGE, Dashboard::PATIENCE, collect)
                .await
        } else {
            Some(Arc::default())
        };

        Self {
            history: dashboard.handles.catalog.history(),
            summaries,
            excerpts,
        }
    }

    /// Shows the lines that a revision has changed in the text, or else its summary.
    fn describe(&self, revision: u64) -> Markup {
        let excerpt = self.excerpts.as_ref().and_then(|excerpts| excerpts.get(&revision));
        if let Some(lines) = excerpt
            && !lines.is_empty()
        {
            return render_lines(&lines.join("\n"));
        }

        let summary = self.summaries.as_ref().and_then(|summaries| summaries.get(&revision));
        html! { @for line in summary.into_iter().flatten() { span.line.quiet { (line) } } }
    }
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

fn change_table(changes: &[UserChange], revisions: &StoredRevisions) -> Markup {
    let is_loading = revisions.summaries.is_none() || revisions.excerpts.is_none();
    html! {
        div.table data-pending[is_loading] {
            table.changes aria-label="Changes by users" {
                (table_head(&[("Time", None), ("User", None), ("What", None), ("Revision", None)]))
                tbody { @for change in changes { (change_row(change, revisions)) } }
            }
        }
    }
}

/// Shows a change. If its revision is still stored, the row links to the comparison.
fn change_row(change: &UserChange, revisions: &StoredRevisions) -> Markup {
    let record = revisions
        .history
        .iter()
        .find(|record| Some(record.change_number()) == change.revision);
    let author = match record {
        Some(record) if record.by.as_str() == change.by => ChangeResponse::new(record, None).author(),
        _ => change.by.clone(),
    };

    html! {
        tr {
            td.one-line { (time_element(change.at_ms, TimeStyle::Full)) }
            td { (author) }
            td.what {
                (change.what)
                @if let Some(revision) = change.revision { (revisions.describe(revision)) }
            }
            td.one-line {
                @match change.revision {
                    Some(revision) if record.is_some() => {
                        a href=(format!("/ui/changes/{revision}")) { (revision) " (compare)" }
                    }
                    Some(revision) => { (revision) }
                    None => {}
                }
            }
        }
    }
}

/// `GET /ui/changes/{revision}`: what a revision of the catalog changed, and what a rollback to it would change.
/// With `?undo=1`, the page has only the rollback.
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
        rollback_warnings,
        ..
    } = dashboard.call(visitor, get_revision, None).await?;

    // The page also works for roles that may not read the text, and if no peer has that text any more.
    let get_text = GetText {
        revision: Some(change.revision),
    };
    let text = dashboard.call(visitor, get_text, None).await.ok();
    let lines = text.as_ref().and_then(|text| text.lines.clone()).unwrap_or_default();
    let text_rollback = match text {
        Some(text) => describe_text_rollback(dashboard, text).await,
        None => None,
    };

    let time = time_element(parse_time(&change.at, 0).unwrap_or_default(), TimeStyle::Full);
    let changes_catalog = rollback
        .as_ref()
        .is_some_and(|diff| !diff.changes.is_empty() || !diff.other.is_empty());
    let has_effect = changes_catalog || text_rollback.is_some();
    let can_roll_back = has_effect && page.can_change() && visitor.may(ROLLBACK.route);

    let is_undo = page.query.get("undo").is_some();
    let title = if is_undo {
        "Undo".to_owned()
    } else {
        format!("Revision {revision}")
    };
    let content = html! {
        @if is_undo {
            h1 { "Undo all changes after revision " (revision) }
        } @else {
            h1 { "Revision " (revision) " of the catalog" }
            p { (capitalized(&change.what)) ", by " (change.author()) " at peer " (change.via) ", " (time) }
            h2 { "What it changed" }
            (describe_revision(&lines, difference.as_ref()))
        }
        h2 { "What a rollback would change now" }
        @if let Some(text_rollback) = &text_rollback { (text_rollback) }
        @match &rollback {
            None => p { "It is not known." },
            Some(_) if has_effect && !changes_catalog => p { "Only the text would change." },
            Some(rollback) => (render_difference(rollback)),
        }
        @if can_roll_back {
            @for warning in &rollback_warnings { p.warning { "! " (with_code(warning)) } }
            p { (ROLLBACK.effect) }
            form.action method="post" action="/ui/actions/rollback" {
                (hidden_fields(visitor, &ROLLBACK, &revision, etag))
                p.buttons { button { "Roll back to revision " (revision) } " " a href="/ui/changes" { "Cancel" } }
            }
        }
    };
    Ok(page.respond_with_static_page(&title, &content))
}

/// Shows the changed lines of the text, if there are any, and the difference from the revision before.
fn describe_revision(lines: &str, difference: Option<&CatalogDiff>) -> Markup {
    html! {
        (render_lines(lines))
        @match difference {
            None => p { "There is no earlier revision to compare it with." },
            Some(difference) if difference.is_empty() => p { "No setting has changed." },
            Some(difference) if lines.is_empty() => (render_difference(difference)),
            Some(difference) => details { summary { "Effect on pools and routes" } (render_difference(difference)) },
        }
    }
}

/// Shows how a rollback would change the stored text; `None` if the text would stay.
async fn describe_text_rollback(dashboard: &Dashboard, restored: TextResponse) -> Option<Markup> {
    let current = dashboard.handles.catalog.applied().text().cloned();
    if !restored.is_stored {
        return current.map(|_| html! { p.warning { "! The stored text would be removed, with its comments." } });
    }

    let compare = move || {
        let current = current.and_then(|text| text.read()).unwrap_or_default();
        changed_lines(&current, &restored.source)
    };
    let lines = sys::spawn_blocking(compare).await.ok()?;
    (!lines.is_empty()).then(|| render_lines(&lines))
}

/// Shows the changed lines of a text, or nothing if there are none. Only admins may see them.
pub(crate) fn render_lines(unified_diff: &str) -> Markup {
    render_signed_lines(unified_diff, |line| line.chars().next())
}

/// Shows the difference between two catalogs.
pub(crate) fn render_difference(difference: &CatalogDiff) -> Markup {
    let text = difference.to_string();
    if text.is_empty() {
        return html! { p { "Nothing." } };
    }
    render_signed_lines(&text, |line| line.trim_start().chars().next())
}

/// Shows each line in the color of its sign.
fn render_signed_lines(text: &str, sign_of: fn(&str) -> Option<char>) -> Markup {
    let class_of = |line: &str| match sign_of(line) {
        Some('+') => Some("added"),
        Some('-') => Some("removed"),
        Some('@') => Some("quiet"),
        _ => None,
    };
    let left_out = text.lines().count().saturating_sub(DIFF_LINES_MAX);

    html! {
        @if !text.is_empty() {
            pre.diff { @for line in text.lines().take(DIFF_LINES_MAX) { span class=[class_of(line)] { (line) "\n" } } }
        }
        @if left_out > 0 { p.warning { "! The difference is too long. Lines that are not shown: " (left_out) "." } }
    }
}

pub(crate) const ROLLBACK: Action = Action {
    name: "rollback",
    title: "Roll back",
    subject: SubjectKind::Revision,
    effect: "The catalog gets the content of this revision again. Drains and other runtime state are kept.",
    fields: &[],
    route: &RollBack::ROUTE,
    perform: |input| Box::pin(roll_back(input)),
};

async fn roll_back(input: &ActionInput) -> Result<ActionOutcome, PageError> {
    let ActionInput { dashboard, visitor, .. } = input;
    let (record, restored) = desired_at(&dashboard.handles, &input.subject()).await?;
    let current = dashboard.call(visitor, GetCatalog {}, None).await?;

    let etag = current.etag.ok_or_else(PageError::outdated_page)?;
    if input.text("etag").is_some_and(|seen| seen != etag.to_string()) {
        return Err(PageError::bad_request(
            "The catalog has changed since you opened the page",
            "Open the revision again, and check what a rollback would change now.",
        ));
    }
    check_rollback(&current.desired, &restored)?;

    // The check holds only for this version of the catalog, so the write needs its ETag also if the form has none.
    let operation = RollBack {
        revision: record.change_number(),
    };
    Ok(dashboard.call(visitor, operation, Some(etag)).await?.into())
}

#[cfg(test)]
mod tests {
    use evenkeel_control::history::TimelineEvent;
    use evenkeel_core::model::Event;

    use super::*;

    #[test]
    fn changed_lines_are_marked_by_their_first_character_and_stay_text() {
        assert_eq!(render_lines("").into_string(), "");
        assert_eq!(
            render_lines(" -1\n-a\n+<b>\n").into_string(),
            "<pre class=\"diff\"><span> -1\n</span><span class=\"removed\">-a\n</span>\
             <span class=\"added\">+&lt;b&gt;\n</span></pre>"
        );

        let long = render_lines(&"+a\n".repeat(DIFF_LINES_MAX + 3)).into_string();
        assert_eq!(long.matches("+a").count(), DIFF_LINES_MAX);
        assert!(long.ends_with("not shown: 3.</p>"));
    }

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
