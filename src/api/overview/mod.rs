//! The overview: whether all is well, what is wrong, the picture of the cluster, and its sites, traffic and pools.

pub(crate) mod first_steps;
pub(crate) mod groups;
mod map;

use std::time::Duration;

use axum::response::Response;
use evenkeel_control::history::HistoryFilter;
use evenkeel_control::problems::{HealthStatus, ProblemCode, Severity};
use maud::{Markup, html};

use self::first_steps::{first_steps, is_empty};
use self::groups::{group_table, pool_rows, region_rows};
use self::map::cluster_map;
use super::dashboard::{Dashboard, PageContext, ShownHealth, TimeRange};
use super::election::LeaderResponse;
use super::events::page::event_list;
use super::history::page::traffic_plots;
use super::peers::all_peers;
use super::peers::page::{PeerList, peer_table};
use super::problems::page::{ProblemCard, problem_cards, problem_list};
use super::sites::list_page::{SiteFilter, load_sites, overview_section};

/// Number of events on the overview.
const EVENTS_SHOWN: usize = 8;

/// `GET /ui/`: the overview.
pub(crate) async fn show(page: PageContext) -> Response {
    let PageContext { dashboard, now_ms, .. } = &page;
    let view = dashboard.handles.view.load();
    let mut problems = dashboard.api.problems.current();
    let leader = LeaderResponse::from_handles(&dashboard.handles);
    let peers = all_peers(&dashboard.handles);

    if is_empty(&dashboard.handles) {
        // The setup guide explains how to add pools and nodes, so their absence is not listed as a problem.
        problems.retain(|problem| {
            !matches!(
                problem.code,
                ProblemCode::ListenerWithoutPool | ProblemCode::PoolWithoutUsableNodes
            )
        });
        let content = html! {
            (first_steps(&dashboard.handles))
            (problem_list(&problem_cards(&problems), *now_ms))
            (peer_table(&PeerList { peers: &peers, leader: &leader }))
        };
        return page.respond_with_live_page("Overview", &content);
    }

    let (live_traffic, plots, events, node_traffic, sites) = tokio::join!(
        dashboard.live_traffic_if_loaded(),
        dashboard.traffic_if_loaded(HistoryFilter::default(), TimeRange::default()),
        dashboard.events_if_loaded(HistoryFilter::default(), TimeRange::default()),
        dashboard.node_traffic_if_loaded(None),
        load_sites(dashboard, SiteFilter::default()),
    );
    let node_traffic = node_traffic.unwrap_or_default();

    let cards = problem_cards(&problems);
    let regions = region_rows(&view, &problems, &node_traffic);
    let peers = PeerList {
        peers: &peers,
        leader: &leader,
    };

    let content = html! {
        h1.hidden { "Overview" }
        (banner(ShownHealth::from_problems(&problems), &cards))
        div { (problem_list(&cards, *now_ms)) }
        (cluster_map(&peers, &regions, live_traffic.as_deref()))
        (overview_section(&page, &sites, live_traffic.as_deref()))
        section aria-labelledby="traffic" {
            h2 #traffic { "Traffic of the last hour" }
            (traffic_plots(plots.as_deref(), &TimeRange::default().bounds(*now_ms)))
        }
        (group_table("Pool", &pool_rows(&view, &node_traffic)))
        @if regions.len() > 1 { (group_table("Region", &regions)) }
        p.quiet { "Requests, errors and response times are averages of up to a minute, over all peers." }
        (peer_table(&peers))
        section aria-labelledby="events" {
            h2 #events { "Latest events" }
            (event_list(events.as_deref(), EVENTS_SHOWN))
            p { a href="/ui/events" { "All events" } }
        }
    };
    page.respond_with_live_page("Overview", &content)
}

impl Dashboard {
    /// Longest time that a page waits for data of other peers. Meanwhile it shows the previous data.
    pub(crate) const PATIENCE: Duration = Duration::from_millis(60);
}

/// Says in one line whether all is well.
fn banner(health: ShownHealth, cards: &[ProblemCard<'_>]) -> Markup {
    let status = health.status;
    let (health_class, symbol, word) = health.class_symbol_word();
    let count = |severity: Severity| cards.iter().filter(|card| card.problem.severity == severity).count();
    let critical = count(Severity::Critical);
    let warnings = count(Severity::Warning);

    let asks_for_action =
        |card: &ProblemCard<'_>| matches!(card.problem.code, ProblemCode::CatalogWarning | ProblemCode::RestartDue);
    let problem_count = critical + warnings;
    let text = match status {
        HealthStatus::Unhealthy => "Requests may fail. See below.".to_owned(),
        HealthStatus::Healthy if cards.is_empty() => "All nodes and peers are up.".to_owned(),
        HealthStatus::Healthy if problem_count == 0 && !cards.iter().any(asks_for_action) => {
            "Nothing needs to be repaired.".to_owned()
        }
        _ => describe_problem_counts(problem_count, critical),
    };

    // A critical problem gives the banner the color of "unhealthy", even if the health status is better.
    let class = if critical > 0 { "unhealthy" } else { health_class };
    html! {
        p.banner.(class) { span.symbol aria-hidden="true" { (symbol) } " " strong { (word) "." } " " (text) }
    }
}

fn describe_problem_counts(problems: usize, critical: usize) -> String {
    match problems {
        0 => "Traffic is served. See below.".to_owned(),
        1 if critical == 0 => "Traffic is served, but 1 problem needs attention.".to_owned(),
        _ if critical == 0 => format!("Traffic is served, but {problems} problems need attention."),
        // A part of the traffic may fail. The list says which one.
        1 => "1 critical problem needs attention.".to_owned(),
        _ => format!("{problems} problems need attention, {critical} of them critical."),
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_control::problems::Problem;

    use super::*;

    #[test]
    fn the_first_line_promises_nothing_about_traffic_that_may_fail() {
        use Severity::{Critical, Notice, Warning};
        let problem = |severity: &Severity| Problem {
            severity: *severity,
            ..Problem::new(ProblemCode::Alert, "", "")
        };
        for (status, severities, expected) in [
            (HealthStatus::Healthy, &[][..], "All nodes and peers are up."),
            (HealthStatus::Healthy, &[Notice], "Nothing needs to be repaired."),
            (
                HealthStatus::Healthy,
                &[Warning],
                "Traffic is served, but 1 problem needs attention.",
            ),
            (
                HealthStatus::Degraded,
                &[Warning, Notice],
                "Traffic is served, but 1 problem needs attention.",
            ),
            (
                HealthStatus::Degraded,
                &[Critical, Notice],
                "1 critical problem needs attention.",
            ),
            (
                HealthStatus::Degraded,
                &[Critical, Warning],
                "2 problems need attention, 1 of them critical.",
            ),
            (HealthStatus::Unhealthy, &[Critical], "Requests may fail. See below."),
        ] {
            let problems: Vec<Problem> = severities.iter().map(problem).collect();
            let shown = banner(
                ShownHealth {
                    status,
                    ..ShownHealth::from_problems(&problems)
                },
                &problem_cards(&problems),
            )
            .into_string();
            assert_eq!(
                shown.contains("Healthy"),
                severities.iter().all(|of| *of == Notice),
                "{shown}"
            );
            assert!(shown.ends_with(&format!("</strong> {expected}</p>")), "{shown}");
        }
    }
}
