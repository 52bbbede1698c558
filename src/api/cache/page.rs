//! The cache of a site in the dashboard: its counters, and the button for a purge.

use maud::{Markup, html};

use super::{PurgeCache, format_bytes};
use crate::api::dashboard::{
    Action, ActionField, ActionInput, ActionOutcome, FieldKind, PageContext, PageError, SubjectKind,
    format_measurement, table_head,
};
use crate::api::operation::{ApiError, Operation, join_values};
use crate::peer::cache_counters::SiteCacheCounters;

pub(crate) const PURGE: Action = Action {
    name: "purge-cache",
    title: "Purge cache",
    subject: SubjectKind::Site,
    effect: "All peers remove these stored responses, so that nodes get the next requests for them. A removed response \
        is no longer there for an outage either.",
    fields: &[ActionField {
        name: "url",
        label: "A URL, or its beginning with *",
        kind: FieldKind::Text,
        if_empty: Some("the whole site"),
    }],
    route: &PurgeCache::ROUTE,
    perform: |input| Box::pin(purge(input)),
};

async fn purge(input: &ActionInput) -> Result<ActionOutcome, PageError> {
    let site = input.subject();
    let mut request = PurgeCache::default();
    match input.text("url") {
        Some(path) if path.starts_with('/') => {
            let why = format_args!("it has no host; write https://{site}{path}");
            return Err(ApiError::bad_field("url", why).into());
        }
        Some(url) => request.urls.push(url),
        None => request.site = Some(site),
    }

    let result = input.call(request).await?;
    let mut outcome = ActionOutcome::done(format!("purged at {}.", result.describe_peers()), result.warnings);
    if !result.unreached.is_empty() {
        let peers = join_values(&result.unreached);
        outcome.is_done = false;
        outcome
            .details
            .push(format!("These peers apply the purge when they are back: {peers}."));
    }
    Ok(outcome)
}

/// Shows what the cache has done for a site at all peers.
pub(crate) fn cache_section(page: &PageContext, site_name: &str, counters: Option<&SiteCacheCounters>) -> Markup {
    let misses = counters.map(SiteCacheCounters::misses).unwrap_or_default();
    let hit_percent = counters.and_then(SiteCacheCounters::hit_percent);
    html! {
        section aria-labelledby="cache" {
            h2 #cache { "Cache" }
            dl.facts data-pending[counters.is_none()] {
                div { dt { "Hits" } dd { (format_measurement(hit_percent, "%")) } }
                div { dt { "Requests" } dd { (counters.map_or(0, SiteCacheCounters::total)) } }
                div { dt { "Saved" } dd { (format_bytes(counters.map_or(0, |counters| counters.saved_bytes))) } }
            }
            div {
                @if !misses.is_empty() {
                    div.table {
                        table.summary aria-label="Reasons of misses" {
                            (table_head(&[("Miss", None), ("Requests", Some("number")), ("Reason", None)]))
                            tbody {
                                @for (reason, count) in misses {
                                    tr data-key=(reason.name()) {
                                        th.one-line scope="row" { (reason.name()) }
                                        td.number { (count) }
                                        td { span.line { (reason.describe()) } }
                                    }
                                }
                            }
                        }
                    }
                }
            }
            p.quiet { "The numbers count from the start of each peer." }
            (page.action_buttons(&[(PURGE, true)], site_name))
        }
    }
}
