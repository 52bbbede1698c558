//! The page of the listeners of this peer: where clients connect, and which pool gets their traffic.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use axum::response::Response;
use evenkeel_core::model::ListenerRole;
use maud::html;

use crate::api::dashboard::{Column, PageContext, format_number, table_head};
use crate::api::overview::groups::pool_link;

const COLUMNS: [Column; 7] = [
    ("Listener", None),
    ("Address", None),
    ("Protocol", None),
    ("Pool", None),
    ("Open connections", Some("number wide")),
    ("Requests", Some("number wide")),
    ("Rejected", Some("number wide")),
];

/// `GET /ui/listeners`: the listeners.
pub(crate) async fn show(page: PageContext) -> Response {
    let handles = &page.dashboard.handles;
    let listeners = handles.listeners.now();
    let view = handles.view.load();
    let sum = |counts: &[&AtomicU64]| format_number(counts.iter().map(|count| count.load(Relaxed)).sum::<u64>() as f64);

    let content = html! {
        h1 #listeners { "Listeners" }
        (page.own_settings_notice())
        @if listeners.is_empty() {
            p { "This peer has no " code { "[[listener]]" } ", so it accepts no traffic." }
        } @else {
            div.table {
                table aria-labelledby="listeners" {
                    (table_head(&COLUMNS))
                    tbody {
                        @for listener in listeners.iter() {
                            @let counts = &listener.counts;
                            tr data-key=(listener.name) {
                                th scope="row" { (listener.name) }
                                td { (listener.address) }
                                td { (listener.protocol) }
                                td {
                                    @if view.pool(&listener.pool).is_some() { (pool_link(listener.pool.as_str())) }
                                    @else if listener.pool.is_none() { "none" }
                                    @else { span.critical { "\u{2715} " (listener.pool) " is not in the catalog" } }
                                    @match listener.role {
                                        Some(ListenerRole::Writer) => ", writes",
                                        Some(ListenerRole::Reader) => ", reads",
                                        None => {}
                                    }
                                }
                                td.number.wide { (sum(&[&counts.connections_open])) }
                                td.number.wide { (sum(&[&counts.requests_total])) }
                                td.number.wide { (sum(&[&counts.requests_refused, &counts.connections_refused])) }
                            }
                        }
                    }
                }
            }
            p.quiet {
                "The pool gets what no " a href="/ui/routes" { "route" } " handles. Counts begin when the peer starts."
            }
        }
    };
    page.respond_with_live_page("Listeners", &content)
}
