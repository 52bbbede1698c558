//! The page of a node: its state and the reason for it, the checks of each peer, the parts of its score, its traffic,
//! speed tests and events.

use axum::extract::Path;
use axum::response::Response;
use evenkeel_control::history::HistoryFilter;
use evenkeel_control::problems::is_unexpectedly_down;
use evenkeel_core::balance::score::{ScoreFactor, score_factors};
use evenkeel_core::http_client::percent_encode;
use evenkeel_core::model::Health;
use evenkeel_core::view::{NodeView, PeerObservation, PoolView, View};
use maud::{Markup, html};

use super::actions::node_action_buttons;
use super::drain::{DrainResponse, drain_progress};
use super::list_page::{node_status, status_mark};
use crate::api::dashboard::{
    Column, PageContext, PageError, capitalized, elapsed_time, format_measurement, table_head,
};
use crate::api::events::page::event_section;
use crate::api::history::page::{health_plots, history_section};
use crate::api::instances::{NodeSources, SourceResponse};
use crate::api::nodes::pace::PaceResponse;
use crate::api::operation::{find_node, join_values};
use crate::api::overview::groups::pool_link;
use crate::api::speed_tests::page::speed_test_table;
use crate::api::speed_tests::plots::speed_plots;

/// The columns of the table of health checks.
const CHECK_COLUMNS: [Column; 5] = [
    ("Peer", None),
    ("Result", None),
    ("Counts", None),
    ("Latency", Some("number")),
    ("Active", Some("number")),
];

/// `GET /ui/nodes/{node}?range=&until=`: a node.
pub(crate) async fn show(page: PageContext, Path(id): Path<String>) -> Result<Response, PageError> {
    let dashboard = &page.dashboard;
    let view = dashboard.handles.view.load();
    let (pool, node) = find_node(&view, &id)?;

    let range = page.range();
    let period = range.bounds(page.now_ms);
    let only = HistoryFilter {
        node: Some(node.settings().id.clone()),
        ..HistoryFilter::default()
    };
    let (traffic, events, tests, past_tests, drain) = tokio::join!(
        dashboard.traffic_if_loaded(only.clone(), range),
        dashboard.events_if_loaded(only, range),
        dashboard.speed_tests_if_loaded(&node.settings().id),
        dashboard.past_speed_tests_if_loaded(&node.settings().id, range),
        drain_progress(&dashboard.handles, &node.settings().id),
    );
    let down_since = dashboard.api.problems.down_since_ms(&node.settings().id);

    let content = html! {
        h1 { "Node " (id) " " (status_mark(node_status(&view, pool, node))) }
        (outage_notice(node, down_since, page.now_ms))
        @if pool.is_outdated_primary(node) {
            p.warning {
                "! It still acts as the primary, although another node was promoted later, so it gets no connections. "
                "Turn it into a replica (pg_rewind, pg_basebackup), or stop it."
            }
        }
        @if let Some(drain) = &drain { (drain_text(drain)) }
        (node_action_buttons(&page, pool, node))
        (facts(&view, pool, node, &NodeSources::new(&dashboard.handles).of(node.settings())))
        div.columns {
            (check_table(&view.opinions(&node.settings().id).unwrap_or_default(), node))
            (score_table(node))
        }
        (history_section(traffic.as_deref(), range, &page))
        div.plots {
            @if let Some(history) = &traffic { (health_plots(history, &period)) }
            @if let Some(tests) = &past_tests { (speed_plots(tests, &period)) }
        }
        (speed_test_table(tests.as_deref().map_or(&[], Vec::as_slice)))
        (event_section("Events", events.as_deref()))
    };
    Ok(page.respond_with_live_page(&format!("Node {id}"), &content))
}

/// Says that the node is not usable now, and why. `since_ms`: the beginning, which is noted and forgotten a few seconds
/// late. So it does not tell whether the node is usable.
fn outage_notice(node: &NodeView, since_ms: Option<u64>, now_ms: u64) -> Markup {
    html! {
        @if is_unexpectedly_down(node) {
            p.warning {
                @if let Some(since_ms) = since_ms {
                    "! It has not been usable for " (elapsed_time(since_ms, now_ms)) ". "
                }
                @else { "! It is not usable. " }
                @if !node.observation.last_result.is_empty() {
                    "The last check: " strong { (node.observation.last_result) } "."
                }
            }
        }
    }
}

/// Describes the progress of a drain, which the API returns with the node.
fn drain_text(drain: &DrainResponse) -> Markup {
    let left = drain.in_flight;
    let missing = join_values(&drain.missing_peers);
    html! {
        p.notice role="status" {
            "The node is draining"
            @if !drain.by.is_empty() { ", started by " (drain.by) }
            ". "
            @if left > 0 { (left) " requests or connections are still active." }
            @else if missing.is_empty() { "No request is active on any peer: you can stop it." }
            @else { "No request is active on the peers that respond." }
            @if !missing.is_empty() { " No response from " (missing) "." }
        }
    }
}

fn facts(view: &View, pool: &PoolView, node: &NodeView, source: &SourceResponse) -> Markup {
    let settings = node.settings();
    let waiting = pool.live.queue.len();
    let pool = pool.settings().name.as_str();
    let region = view.region_of(settings).as_str();
    let active = node.live.in_flight_everywhere();
    let resolved = join_values(&node.addresses);
    let fact = |name: &str, value: String| html! { div { dt { (name) } dd { (value) } } };

    html! {
        dl.facts {
            div { dt { "Pool" } dd { (pool_link(pool)) } }
            div { dt { "Region" } dd { a href=(format!("/ui/regions/{}", percent_encode(region))) { (region) } } }
            (fact("Address", settings.address.to_string()))
            @if settings.address.literal().is_none() {
                (fact("Resolves to", if resolved.is_empty() { "nothing".to_owned() } else { resolved }))
            }
            @if let Some(server) = &settings.server { (fact("Server", server.to_string())) }
            (fact("Source", source.describe()))
            @if let Some(until) = &source.until { (fact("Counts until", until.clone())) }
            (fact("Weight", settings.weight.get().to_string()))
            (fact("Connections", format!("{active} active, at most {} for each peer", settings.max_connections)))
            @if let Some(pace) = PaceResponse::from_view(node) {
                (fact("Speed", format!("{:.1} times the usual response time", pace.slowness)))
                (fact("Learned limit", match pace.learned_limit {
                    Some(limit) => format!("{limit} at a time, with {} more in its queue", pace.queued),
                    None => "none so far".to_owned(),
                }))
                (fact("Queue of the pool at this peer", waiting.to_string()))
            }
            @if settings.backup { (fact("Backup", "used only if no other node is usable".to_owned())) }
            @if let Some(replication) = node.replication { (fact("PostgreSQL", replication.role.name().to_owned())) }
            @for (name, value) in settings.labels.iter() { (fact(name, value.to_string())) }
        }
    }
}

fn check_table(observations: &[PeerObservation], node: &NodeView) -> Markup {
    let latency_ms = |seen: &PeerObservation| seen.heard.latency.map(|latency| latency.as_secs_f64() * 1_000.0);

    html! {
        section aria-labelledby="checks" {
            h2 #checks { "Health checks by peer" }
            @if !node.observation.last_result.is_empty() {
                p { "Last result: " strong { (node.observation.last_result) } }
            }
            div.table {
                table aria-labelledby="checks" tabindex="0" {
                    (table_head(&CHECK_COLUMNS))
                    tbody {
                        @for seen in observations {
                            tr data-key=(seen.peer) {
                                th scope="row" { (seen.peer) }
                                td {
                                    (seen.heard.vote.map_or("not checked", Health::name))
                                    @if seen.heard.ejected { ", avoids the node" }
                                }
                                td { (describe_whether_counted(seen, node)) }
                                td.number {
                                    (format_measurement(latency_ms(seen), "ms"))
                                }
                                td.number { (seen.in_flight) }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Says whether the observation of a peer counts for the health of the node, and why not.
fn describe_whether_counted(seen: &PeerObservation, node: &NodeView) -> &'static str {
    let is_socket = node.settings().address.host.socket_path().is_some();
    if !seen.fresh {
        "no, it is old"
    } else if !seen.near && is_socket {
        "no, the peer has its own socket"
    } else if !seen.near {
        "no, the peer is in another region"
    } else if seen.doubtful {
        "no, the peer contradicts the others"
    } else {
        "yes"
    }
}

fn score_table(node: &NodeView) -> Markup {
    let factors = score_factors(node.latency, node.usage, node.live.in_flight_everywhere());
    let name = |factor: &ScoreFactor| {
        if factor.name == "cpu" {
            "CPU".to_owned()
        } else {
            capitalized(factor.name)
        }
    };
    let points = |factor: &ScoreFactor| {
        factor
            .points
            .map_or("not known".to_owned(), |points| format_measurement(Some(points), ""))
    };

    html! {
        section aria-labelledby="score" {
            h2 #score {
                "Health score: " (format_measurement(Some(node.health_score()), "")) " (" (node.band().name()) ")"
            }
            div.table {
                table aria-labelledby="score" {
                    (table_head(&[("Part", None), ("Weight", Some("number")), ("Points", Some("number"))]))
                    tbody {
                        @for factor in factors {
                            tr {
                                th scope="row" { (name(&factor)) }
                                td.number { (format_measurement(Some(factor.weight), "")) }
                                td.number { (points(&factor)) }
                            }
                        }
                    }
                }
            }
            p.quiet { "The score is the weighted average, from 50 to 100. A node that is down has 50." }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::tests::handles;

    #[tokio::test]
    async fn a_node_is_called_unusable_exactly_while_it_is() {
        // Node `web-1` is up, and `web-2` is down.
        let view = handles().view.load();
        let notice = |id: &str, since_ms: Option<u64>| {
            let (_, node) = view.node(&id.parse().unwrap()).unwrap();
            outage_notice(node, since_ms, 60_000).into_string()
        };
        assert_eq!(
            notice("web-1", Some(0)),
            "",
            "it is up again, and the beginning is not forgotten yet"
        );
        assert!(notice("web-2", Some(0)).contains("! It has not been usable for 1 min ("));
        let new = notice("web-2", None);
        assert!(
            new.contains("! It is not usable. The last check: <strong>ok 200 in 1.5 ms</strong>."),
            "{new}"
        );
    }
}
