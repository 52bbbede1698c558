//! The page "Speed": the matrix of regions, and the latest speed test of each node.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::response::Response;
use evenkeel_control::speed_test::{RegionLink, compute_region_links, select_latest_results};
use evenkeel_core::model::{RegionName, SpeedTestResult};
use evenkeel_core::report::format_count;
use maud::{Markup, html};

use super::page::result_cells;
use super::run::{RunSpeedTests, SpeedTestTargets};
use crate::api::dashboard::{
    Action, ActionInput, ActionOutcome, Column, Dashboard, PageContext, PageError, SubjectKind, TimeStyle,
    format_measurement, format_rough_duration, pending_notice, table_head, time_element,
};
use crate::api::nodes::list_filter::{NodeFilter, PAGE_SIZE};
use crate::api::nodes::list_page::page_links;
use crate::api::operation::Operation;

/// Time after which the results are read again.
const MAX_AGE: Duration = Duration::from_secs(5);

const NODE_COLUMNS: [Column; 6] = [
    ("Node", None),
    ("Region", Some("wide")),
    ("Tested", Some("wide")),
    ("Latency", Some("number")),
    ("Download", Some("number")),
    ("Upload", Some("number")),
];

pub(crate) const MEASURE_LINKS: Action = Action {
    name: "measure-links",
    title: "Measure the links",
    subject: SubjectKind::Links,
    effect: "The peers send test data to each other, and measure the round-trip time and the speed.",
    fields: &[],
    route: &RunSpeedTests::ROUTE,
    perform: |input| Box::pin(measure_links(input)),
};

async fn measure_links(input: &ActionInput) -> Result<ActionOutcome, PageError> {
    let body = SpeedTestTargets {
        peers: true,
        ..SpeedTestTargets::default()
    };
    let response = input.call(RunSpeedTests { follow: false, body }).await?;

    let mut measured = 0_usize;
    let mut details = Vec::new();
    for result in &response.results {
        match &result.failure {
            Some(failure) => details.push(format!("A test by peer {} failed: {failure}", result.peer)),
            None => measured += 1,
        }
    }
    for skipped in &response.not_done {
        details.push(format!(
            "A test by peer {} did not run: {}",
            skipped.test.peer, skipped.failure
        ));
    }
    Ok(ActionOutcome {
        is_done: measured > 0,
        message: format!("measured {}.", format_count(measured, "link")),
        details,
    })
}

/// `GET /ui/speed?page=`: the latest speed tests.
pub(crate) async fn show(page: PageContext) -> Response {
    let dashboard = &page.dashboard;
    let handles = dashboard.handles.clone();
    let load = |_| async move {
        let (results, _) = handles.speed_tests.all_results(None).await;
        select_latest_results(results, &handles.view.load())
    };
    let latest = dashboard.speed_tests.get("", MAX_AGE, Dashboard::PATIENCE, load).await;

    let content = html! {
        h1 { "Speed" }
        @if let Some(latest) = &latest {
            (region_section(&page, &compute_region_links(latest)))
            (node_section(&page, latest))
        } @else { (pending_notice("speed tests")) }
    };
    page.respond_with_live_page("Speed", &content)
}

fn region_section(page: &PageContext, links: &[RegionLink]) -> Markup {
    let handles = &page.dashboard.handles;
    let has_other_peers = handles.state().members.iter().count() > 1;

    html! {
        section aria-labelledby="matrix" {
            h2 #matrix { "Between regions" }
            @if !links.is_empty() { (matrix(links, page.now_ms)) }
            @else if has_other_peers { p { "The links between the peers have not been measured yet." } }
            @else { p { "There is no other peer, so there is no link to measure." } }
            @if let Some(cluster) = &handles.cluster {
                (page.action_buttons(&[(MEASURE_LINKS, has_other_peers)], cluster.name.as_str()))
            }
        }
    }
}

/// Shows a row for each sending region, and a column for each receiving one.
fn matrix(links: &[RegionLink], now_ms: u64) -> Markup {
    let regions: BTreeSet<&RegionName> = links.iter().flat_map(|link| [&link.from, &link.to]).collect();

    html! {
        div.table {
            table aria-labelledby="matrix" tabindex="0" {
                thead { tr { th scope="col" { "From" } @for to in &regions { th scope="col" { "to " (to) } } } }
                tbody {
                    @for from in &regions {
                        tr data-key=(from) {
                            th scope="row" { (from) }
                            @for to in &regions {
                                @let link = links.iter().find(|link| link.from == **from && link.to == **to);
                                td { @if let Some(link) = link { (link_cell(link, now_ms)) } @else { "\u{2013}" } }
                            }
                        }
                    }
                }
            }
        }
        p.quiet {
            "Round-trip time and speed, as averages of the links between the peers."
            @if links.iter().any(|link| link.at_least) { " \"At least\" marks a test that reached its own rate limit." }
        }
    }
}

fn link_cell(link: &RegionLink, now_ms: u64) -> Markup {
    html! {
        @if link.round_trip_ms.is_none() && link.mbps.is_none() { div.critical { "failed" } } @else {
            strong { (format_measurement(link.round_trip_ms, "ms")) }
            div { @if link.at_least { "at least " } (format_measurement(link.mbps, "Mbit/s")) }
        }
        div.quiet { (format_rough_duration(now_ms.saturating_sub(link.at_ms))) " ago" }
    }
}

/// Shows the latest test of each node: failed ones first, and then the slowest.
fn node_section(page: &PageContext, latest: &[SpeedTestResult]) -> Markup {
    let download = |test: &SpeedTestResult| match test.failure {
        Some(_) => 0.0,
        None => test.download_mbps.unwrap_or(f64::INFINITY),
    };
    let mut tests: Vec<_> = latest.iter().filter_map(|test| Some((test.of.node()?, test))).collect();
    tests.sort_by(|(_, first), (_, second)| download(first).total_cmp(&download(second)));
    let page_number = NodeFilter::from_query(&page.query).page;
    let shown = tests.iter().skip(page_number.saturating_mul(PAGE_SIZE)).take(PAGE_SIZE);

    html! {
        section aria-labelledby="nodes" {
            h2 #nodes { "Nodes, the slowest first" }
            @if tests.is_empty() {
                p { "No node has been tested yet. Run a test on the page of a " a href="/ui/nodes" { "node" } "." }
            } @else {
                div.table {
                    table aria-labelledby="nodes" tabindex="0" {
                        (table_head(&NODE_COLUMNS))
                        tbody {
                            @for (node, test) in shown {
                                tr {
                                    th scope="row" { a href=(SubjectKind::Node.page_path(node.as_str())) { (node) } }
                                    td.wide { (test.region) }
                                    td.wide { (time_element(test.at_ms, TimeStyle::Full)) " by " (test.peer) }
                                    (result_cells(test))
                                }
                            }
                        }
                    }
                }
                (page_links(page_number, tests.len(), &page.query, page.path()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_matrix_has_a_cell_for_each_direction() {
        let link = |from: &str, to: &str, mbps: Option<f64>, at_least| RegionLink {
            from: from.parse().unwrap(),
            to: to.parse().unwrap(),
            round_trip_ms: mbps.map(|_| 80.0),
            mbps,
            at_least,
            ways: 1,
            at_ms: 0,
        };
        let links = [
            link("eu", "us", Some(100.0), true),
            link("us", "eu", Some(7.0), false),
            link("us", "us", None, false),
        ];
        let shown = matrix(&links, 120_000).into_string().replace('\u{a0}', " ");

        let cells: Vec<&str> = shown.split("<td>").skip(1).collect();
        assert_eq!(cells.len(), 4);
        for (cell, expected) in cells
            .iter()
            .zip(["\u{2013}", ">at least 100 Mbit/s<", ">7 Mbit/s<", "failed"])
        {
            assert!(cell.contains(expected), "{expected} in {cell}");
        }
    }
}
