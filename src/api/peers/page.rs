//! The peers of the cluster: on the overview, and on a page with everything that helps to find out why one is missing.

use axum::response::Response;
use evenkeel_control::history::HistoryFilter;
use evenkeel_control::problems::{Now, no_leader};
use evenkeel_core::model::{PeerState, RegionName};
use maud::{Markup, html};

use super::{PeerResponse, RefusalResponse, all_peers};
use crate::api::dashboard::{
    Column, PageContext, TimeRange, dashboard_address, elapsed_time, format_measurement, format_rough_duration,
    replace_underscores, table_head,
};
use crate::api::election::LeaderResponse;
use crate::api::events::page::event_section;
use crate::api::operation::join_values;

/// The columns of the table on the overview.
const COLUMNS: [Column; 5] = [
    ("Peer", None),
    ("State", None),
    ("Role", None),
    ("Region", None),
    ("Round trip", Some("number wide")),
];

/// The peers, and who leads them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerList<'a> {
    pub(crate) peers: &'a [PeerResponse],
    pub(crate) leader: &'a LeaderResponse,
}

impl PeerList<'_> {
    pub(crate) fn is_leader(&self, peer: &PeerResponse) -> bool {
        let leader = self.leader.leader.as_ref().map(|leader| &leader.id);
        leader.is_some() && leader == peer.id.as_ref()
    }

    fn is_elector(&self, peer: &PeerResponse) -> bool {
        self.leader
            .electors
            .iter()
            .any(|elector| Some(&elector.id) == peer.id.as_ref())
    }
}

impl PeerResponse {
    /// Returns a text that no other peer on a page has, and that stays the same when the page updates itself. The id of
    /// a peer whose connection was refused is unknown, and its port may change.
    pub(crate) fn page_key(&self) -> String {
        let of_refusal =
            |refused: &RefusalResponse| format!("{}:{}:{}", self.machine_address(), refused.reason, refused.by);
        self.refused.as_ref().map_or_else(|| self.name(), of_refusal)
    }

    /// Returns the name for readers: the id, or the address if the id is unknown.
    fn name(&self) -> String {
        self.id
            .as_ref()
            .map_or_else(|| format!("unknown ({})", self.machine_address()), ToString::to_string)
    }

    fn machine_address(&self) -> String {
        self.addresses
            .first()
            .map(|address| address.ip().to_string())
            .unwrap_or_default()
    }

    /// Returns the class, the symbol and the word for the state of the peer.
    pub(crate) fn class_symbol_word(&self) -> (&'static str, &'static str, String) {
        match self.state.as_str() {
            "alive" if self.leaving => ("warning", "!", "shutting down".to_owned()),
            "alive" if self.retired => ("warning", "!", "retired".to_owned()),
            "alive" => ("ok", "\u{2713}", "alive".to_owned()),
            "suspect" => ("warning", "?", "suspect".to_owned()),
            state => ("critical", "\u{2715}", replace_underscores(state)),
        }
    }
}

/// Shows the state of a peer in words.
fn peer_state(peer: &PeerResponse) -> Markup {
    let (class, symbol, word) = peer.class_symbol_word();
    html! { span.(class) { span aria-hidden="true" { (symbol) } " " (word) } }
}

/// Shows the peers with their state and role.
pub(crate) fn peer_table(list: &PeerList<'_>) -> Markup {
    html! {
        section aria-labelledby="peers" {
            h2 #peers { "Peers" }
            div.table {
                table aria-labelledby="peers" {
                    (table_head(&COLUMNS))
                    tbody {
                        @for peer in list.peers {
                            @let key = peer.page_key();
                            tr data-key=(key) {
                                th scope="row" {
                                    a href=(format!("/ui/peers#peer-{key}")) { (peer.name()) }
                                    @if peer.this { " (this peer)" }
                                }
                                td { (peer_state(peer)) }
                                td {
                                    @if list.is_leader(peer) { strong { "leader" } }
                                    @else if list.is_elector(peer) { "elector" }
                                }
                                td { (peer.region.as_ref().map_or("\u{2013}", RegionName::as_str)) }
                                td.number.wide {
                                    (format_measurement(peer.link.as_ref().and_then(|link| link.rtt_ms), "ms"))
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// `GET /ui/peers`: each peer with the state of its connection to this one.
pub(crate) async fn show(page: PageContext) -> Response {
    let dashboard = &page.dashboard;
    let leader = LeaderResponse::from_handles(&dashboard.handles);
    let peers = all_peers(&dashboard.handles);
    let list = PeerList {
        peers: &peers,
        leader: &leader,
    };
    let events = dashboard
        .events_if_loaded(HistoryFilter::default(), TimeRange::default())
        .await;

    let content = html! {
        h1 { "Peers" }
        @match &leader.leader {
            Some(peer) => p { "Peer " strong { (peer.id) } " is the leader of term " (leader.term) "." },
            None => p.warning { "! " (no_leader(&dashboard.handles.state(), Now::read()).summary()) },
        }
        @for warning in &leader.warnings { p.warning { "! " (warning) } }
        @for peer in &peers { (peer_section(&list, peer, page.now_ms)) }
        (event_section("Events of the last hour", events.as_deref()))
    };
    page.respond_with_live_page("Peers", &content)
}

/// Shows the card of a peer: its state, advice if it is not connected, and its details.
fn peer_section(list: &PeerList<'_>, peer: &PeerResponse, now_ms: u64) -> Markup {
    let key = peer.page_key();
    let name = peer.name();
    let this_peer = list.peers.iter().find(|listed| listed.this);
    let dashboard_url = match this_peer {
        Some(this_peer) if !peer.this => dashboard_address(peer, this_peer),
        _ => None,
    };
    let row = |name: &str, value: &dyn std::fmt::Display| html! { div { dt { (name) } dd { (value) } } };

    html! {
        section.card #{ "peer-" (key) } data-key=(key) {
            h2 { (name) " " (peer_state(peer)) }
            (connection_advice(peer, now_ms))
            dl {
                (row("Role", &match (list.is_leader(peer), list.is_elector(peer)) {
                    (true, _) => "leader",
                    (false, true) => "elector",
                    (false, false) => "none",
                }))
                (row("Region", &peer.region.as_ref().map_or("\u{2013}", RegionName::as_str)))
                (row("Address", &join_values(&peer.addresses)))
                @if let Some(link) = &peer.link {
                    (row("Connection", &format!("{} for {}", link.state, format_rough_duration(link.since_ms))))
                    (row("Round trip", &format_measurement(link.rtt_ms, "ms")))
                }
                @if let Some(revision) = peer.catalog_version { (row("Catalog revision", &revision)) }
                @if let Some(software) = &peer.software { (row("Program", software)) }
            }
            @if let Some(address) = dashboard_url {
                p { a href=(format!("{address}/ui/")) { "Open the dashboard of " (name) } }
            }
            @if peer.doubtful {
                p.warning { "! Its health votes do not count, because they contradict most other peers." }
            }
        }
    }
}

/// Explains why a peer is suspect, dead or refused, and what to check. Shows nothing for other peers.
fn connection_advice(peer: &PeerResponse, now_ms: u64) -> Markup {
    html! {
        @if peer.state == PeerState::Suspect {
            p {
                "The connection to it broke, or its heartbeats stopped. This peer tries to reconnect. If this "
                "lasts longer than a few seconds, check the network between the machines."
            }
        }
        @if peer.state == PeerState::Dead {
            p {
                "This peer has not heard from it"
                @if let Some(ms) = peer.last_heard_ms {
                    " for " strong { (elapsed_time(now_ms.saturating_sub(ms), now_ms)) }
                }
                ". Check on its machine whether it runs (" code { "systemctl status evenkeel" } "), "
                "and whether the machines reach each other at the address below."
            }
        }
        @if let Some(refused) = &peer.refused {
            p { "The connection was refused by " (if refused.by == "this" { "this peer" } else { "the other peer" })
                ": " (replace_underscores(&refused.reason)) ". " (refused.hint) }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::api::tests::complete;
    use serde_json::json;

    fn rejected_peer(address: &str, reason: &str, by: &str) -> PeerResponse {
        complete(&json!({ "state": "refused", "addresses": [address], "refused": { "reason": reason, "by": by } }))
    }

    #[test]
    fn a_suspect_peer_has_the_same_name_as_in_the_api_and_is_not_called_silent() {
        let peer = |state: &str| complete(&json!({ "id": "fra-1", "state": state, "last_heard_ms": 5 }));
        let leader = complete(&json!({}));
        for (state, expected, is_silent) in [("suspect", "?</span> suspect", false), ("dead", "</span> dead", true)] {
            let text = peer_section(
                &PeerList {
                    peers: &[],
                    leader: &leader,
                },
                &peer(state),
                0,
            )
            .into_string();
            assert!(text.contains(expected), "{text}");
            assert_eq!(text.contains("has not heard from it"), is_silent, "{text}");
        }
    }

    #[test]
    fn each_rejected_peer_has_a_key_and_an_anchor_of_its_own() {
        let peers = [
            rejected_peer("10.0.0.9:5000", "wrong_key", "this"),
            rejected_peer("10.0.0.9:5000", "wrong_key", "other"),
            rejected_peer("10.0.0.9:5000", "other_cluster", "this"),
            rejected_peer("[2001:db8::9]:5000", "wrong_key", "this"),
        ];
        let leader = complete(&json!({}));
        let list = PeerList {
            peers: &peers,
            leader: &leader,
        };
        let table = peer_table(&list).into_string();
        let keys: BTreeSet<String> = peers.iter().map(PeerResponse::page_key).collect();
        assert_eq!(keys.len(), peers.len(), "{keys:?}");
        for peer in &peers {
            let key = peer.page_key();
            let section = peer_section(&list, peer, 0).into_string();
            assert!(
                section.contains(&format!("id=\"peer-{key}\" data-key=\"{key}\"")),
                "{section}"
            );
            assert!(table.contains(&format!("data-key=\"{key}\"")), "{table}");
            assert!(table.contains(&format!("href=\"/ui/peers#peer-{key}\"")), "{table}");
        }
        let later = rejected_peer("10.0.0.9:5001", "wrong_key", "this");
        assert_eq!(
            (later.page_key(), later.name().as_str()),
            (peers[0].page_key(), "unknown (10.0.0.9)")
        );
    }
}
