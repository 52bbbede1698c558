//! The page of the listeners of all peers: where clients connect, and which pool gets their traffic.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use axum::response::Response;
use evenkeel_cluster::gossip::PeerRow;
use evenkeel_core::model::{ListenerRole, ListenerSummary, PeerState, PeerSummary};
use maud::{Markup, html};

use crate::api::dashboard::{Column, PageContext, format_number, table_head};
use crate::api::overview::groups::pool_link;
use crate::peer::Handles;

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
    let state = handles.state();
    let content = html! {
        h1 { "Listeners" }
        section { (own_listeners(handles)) }
        @if !state.peers.is_empty() { (listeners_of_others(&state.peers)) }
    };
    page.respond_with_live_page("Listeners", &content)
}

fn own_listeners(handles: &Handles) -> Markup {
    let listeners = handles.listeners.now();
    let view = handles.view.load();
    let sum = |counts: &[&AtomicU64]| format_number(counts.iter().map(|count| count.load(Relaxed)).sum::<u64>() as f64);

    html! {
        h2 #listeners { "This peer: " (handles.id) }
        @if listeners.is_empty() {
            p { "This peer has no " code { "[[listener]]" } ", so it accepts no traffic." }
        } @else {
            div.table {
                table aria-labelledby="listeners" tabindex="0" {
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
    }
}

fn listeners_of_others(peers: &[PeerRow]) -> Markup {
    html! {
        h2 #others { "Other peers" }
        div.table {
            table.wrapping aria-labelledby="others" tabindex="0" {
                (table_head(&[("Peer", None), ("Listener", None), ("Address", None), ("Accepts", None)]))
                tbody {
                    @for peer in peers {
                        @match published_listeners(peer.state, peer.summary.as_deref()) {
                            Ok(listeners) => {
                                @for listener in listeners {
                                    tr {
                                        th scope="row" { (peer.id) }
                                        td { (listener.name) }
                                        td { (listener.address) }
                                        td { (accepted_traffic(listener)) }
                                    }
                                }
                            }
                            Err(reason) => tr { th scope="row" { (peer.id) } td.quiet colspan="3" { (reason) } },
                        }
                    }
                }
            }
        }
        p.quiet { "These are the addresses in the settings of each peer. HTTPS may also come through a trusted proxy." }
    }
}

/// Returns the listeners of another peer, or the reason why there are none to show.
fn published_listeners(state: PeerState, summary: Option<&PeerSummary>) -> Result<&[ListenerSummary], &'static str> {
    match state {
        PeerState::Dead => return Err("Unknown: the peer has stopped or is unreachable."),
        PeerState::Refused => return Err("Unknown: the peer was refused."),
        PeerState::Alive | PeerState::Suspect => {}
    }

    let summary = summary.ok_or("Unknown: the peer has only just started.")?;
    let setup = summary
        .setup
        .as_ref()
        .ok_or("Unknown: the peer is transient, or has too many listeners to report.")?;
    if setup.listeners.is_empty() {
        return Err("The peer has no listener.");
    }
    Ok(&setup.listeners)
}

fn accepted_traffic(listener: &ListenerSummary) -> &'static str {
    if listener.https {
        "https"
    } else if listener.http {
        "http"
    } else {
        "other traffic"
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::ServingSetup;

    use super::*;

    #[test]
    fn a_peer_without_known_listeners_has_a_reason() {
        let shortened = PeerSummary::default();
        let empty = PeerSummary {
            setup: Some(ServingSetup::default()),
            ..PeerSummary::default()
        };
        for (state, summary, expected) in [
            (PeerState::Dead, Some(&empty), "has stopped"),
            (PeerState::Alive, None, "just started"),
            (PeerState::Alive, Some(&shortened), "too many"),
            (PeerState::Suspect, Some(&empty), "no listener"),
        ] {
            let reason = published_listeners(state, summary).unwrap_err();
            assert!(reason.contains(expected), "{reason}");
        }
    }
}
