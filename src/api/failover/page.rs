//! The page "Failover": servers and spares, moves of nodes, and shifts of regions.

use std::collections::BTreeSet;

use axum::response::Response;
use evenkeel_cluster::catalog::{ManagedDrill, ManagedState, Plan, PlanAttempt};
use evenkeel_control::history::HistoryFilter;
use evenkeel_control::problems::{OtherRegionsStatus, ProblemCode};
use evenkeel_core::model::{PlanOutcome, PlanText, RegionName, describe_trigger};
use evenkeel_core::view::View;
use maud::{Markup, html};

use super::actions::{RESOLVE, region_action_buttons};
use super::server_table::server_section;
use crate::api::dashboard::{
    PageContext, SubjectKind, TimeRange, TimeStyle, capitalized, format_rough_duration, table_head, time_element,
};
use crate::api::events::page::event_section;
use crate::api::pools::page::shift_notice;
use crate::api::problems::page::{problem_cards, problem_list};

/// Number of ended plans on the page.
const ENDED_SHOWN: usize = 10;

/// `GET /ui/failover?q=&page=`: the state of failover.
pub(crate) async fn show(page: PageContext) -> Response {
    let dashboard = &page.dashboard;
    let only_refusals = HistoryFilter {
        kind: Some("plan_refused".to_owned()),
        ..HistoryFilter::default()
    };
    let refusals = dashboard.events_if_loaded(only_refusals, TimeRange::default()).await;

    let view = dashboard.handles.view.load();
    let applied = dashboard.handles.catalog.applied();
    let unmanaged = ManagedState::default();
    let managed = applied.managed().unwrap_or(&unmanaged);
    let mut problems = dashboard.api.problems.current();
    problems.retain(|problem| matches!(problem.code, ProblemCode::ServerDown | ProblemCode::NoSpareServer));

    let content = html! {
        h1 { "Failover" }
        // The parts that come and go share one element, so that the filter below them keeps the focus.
        div {
            @if !page.can_change() {
                p.warning { "! There is no leader, so no node is moved and no region is shifted." }
            }
            (problem_list(&problem_cards(&problems), page.now_ms))
        }
        (plan_section(&page, managed))
        (server_section(&page, &view, &applied.catalog, managed))
        (region_section(&page, &view, managed))
        @if refusals.as_ref().is_some_and(|list| !list.events.is_empty()) {
            (event_section("Refused in the last hour", refusals.as_deref()))
        }
    };
    page.respond_with_live_page("Failover", &content)
}

/// Shows the running plans, and then the latest ones that have ended.
fn plan_section(page: &PageContext, managed: &ManagedState) -> Markup {
    html! {
        section aria-labelledby="moves" {
            h2 #moves { "Moves, starts and stops" }
            @if managed.plans.is_empty() && managed.attempts.is_empty() {
                p { "No node has been moved, started or stopped yet." }
            } @else {
                ul.events {
                    @for (id, plan) in managed.plans.iter().rev() {
                        @let can_resolve = page.can_change() && !plan.is_under_way();
                        li data-key=(id) {
                            (time_element(plan.at_ms(), TimeStyle::Full)) " "
                            strong { (capitalized(&plan_text(plan).in_progress())) } ": " (plan.step.describe()) "."
                            (plan_details(plan))
                            (page.action_buttons(&[(RESOLVE, can_resolve)], &id.to_string()))
                        }
                    }
                    @for attempt in managed.attempts.iter().rev().take(ENDED_SHOWN) { (ended_plan(attempt)) }
                }
            }
            @if managed.attempts.len() > ENDED_SHOWN {
                p { a href="/ui/events?kind=plan_ended&range=month" { "Earlier ones" } }
            }
        }
    }
}

fn ended_plan(attempt: &PlanAttempt) -> Markup {
    let plan = &attempt.plan;
    let took = match attempt.ended_ms.saturating_sub(plan.at_ms()) {
        0..1_000 => "less than a second".to_owned(),
        ms => format_rough_duration(ms),
    };
    html! {
        li data-key=(attempt.id) {
            (time_element(attempt.ended_ms, TimeStyle::Full)) " "
            @if attempt.outcome != PlanOutcome::Done { span.mark aria-hidden="true" { "! " } }
            (capitalized(&plan_text(plan).ended(attempt.outcome))) ". It took " (took) "."
            (plan_details(plan))
        }
    }
}

fn plan_text(plan: &Plan) -> PlanText<'_> {
    PlanText {
        kind: plan.kind,
        node: &plan.node,
        from: plan.from.as_ref(),
        to: plan.to.as_ref(),
    }
}

/// Shows the reason for a plan, and its error.
fn plan_details(plan: &Plan) -> Markup {
    html! {
        span.line.quiet {
            @if plan.trigger == Plan::FORCED && !plan.by.is_empty() { "Requested by " (plan.by) }
            @else if plan.evidence.is_empty() { "Reason: " (describe_trigger(&plan.trigger)) }
            @else { "Reason: " (plan.evidence) }
        }
        @if let Some(failure) = &plan.failure { span.line.critical { (capitalized(failure)) } }
    }
}

/// Shows where the traffic of each region goes.
fn region_section(page: &PageContext, view: &View, managed: &ManagedState) -> Markup {
    let nodes = view.pools().flat_map(|pool| &pool.nodes);
    let mut regions: BTreeSet<&RegionName> = nodes.map(|node| view.region_of(node.settings())).collect();
    // A region may have lost its last node since its shift began.
    regions.extend(managed.shifts.keys());

    html! {
        section aria-labelledby="regions" {
            h2 #regions { "Regions" }
            @if regions.len() < 2 && managed.shifts.is_empty() {
                p { "Traffic can be shifted when a pool has nodes in several regions." }
            } @else {
                div.table {
                    table aria-labelledby="regions" tabindex="0" {
                        (table_head(&[("Region", None), ("Nodes", None), ("Traffic", None)]))
                        tbody { @for region in regions { (region_row(page, view, managed, region)) } }
                    }
                }
            }
        }
    }
}

fn region_row(page: &PageContext, view: &View, managed: &ManagedState, region: &RegionName) -> Markup {
    let all_nodes = view.pools().flat_map(|pool| &pool.nodes);
    let nodes: Vec<_> = all_nodes
        .filter(|node| view.region_of(node.settings()) == region)
        .collect();
    let usable = nodes.iter().filter(|node| node.is_usable()).count();
    let shift = managed.shifts.get(region);
    let others = OtherRegionsStatus::from_view(view, region);
    let can_shift = others == OtherRegionsStatus::Usable;

    html! {
        tr data-key=(region) {
            th scope="row" { a href=(SubjectKind::Region.page_path(region.as_str())) { (region) } }
            td.critical[usable == 0] { (usable) " of " (nodes.len()) " usable" }
            td {
                div.with-buttons {
                    div {
                        @if let Some(shift) = shift {
                            (shift_notice(shift, others))
                            @if shift.is_returning { p { "The traffic is returning in steps." } }
                        } @else { "Not shifted." }
                        @if let Some(drill) = managed.drills.get(region) { (drill_result(drill)) }
                    }
                    (region_action_buttons(page, region.as_str(), shift.is_some(), can_shift))
                }
            }
        }
    }
}

fn drill_result(drill: &ManagedDrill) -> Markup {
    html! {
        p.quiet {
            @if let Some(end) = &drill.ended {
                "Last drill at " (time_element(end.at_ms, TimeStyle::Full)) ": " (end.outcome.name()) ". "
                (capitalized(&end.why))
            } @else { "A drill is running." }
        }
    }
}
