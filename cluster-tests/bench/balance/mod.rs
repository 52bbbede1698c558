//! Measures how well balancers choose nodes: the times and failures that clients see behind three of each kind.
//!
//! All kinds get the same requests at the same time, each with nodes of its own.

mod balancers;
mod plot;
mod scenarios;
mod traffic;

use std::path::Path;
use std::process::Command;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cluster_tests::{need, report};
use evenkeel::sys;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use self::balancers::BalancerKind;
use self::plot::PlotRow;
pub(crate) use self::scenarios::BalanceScenario;
use self::scenarios::{DURATION, SCENARIOS, WARM_UP};
use self::traffic::{PlannedRequest, plan_requests, send_requests, start_nodes};
use crate::Arguments;

/// A request is hurt if it fails, or takes this much longer than its work at a healthy node.
const HURT_AFTER: Duration = Duration::from_millis(300);
/// Time for the balancers to find their nodes and each other.
const PREPARATION: Duration = Duration::from_secs(3);
/// Number of runs of each scenario, with other requests each time.
const SEEDS: u64 = 3;

/// The experience of the clients of one kind of balancer.
#[derive(Clone, Copy, Debug, Default)]
struct ClientFigures {
    /// Times of the requests, with the patience of the clients for those that have failed.
    median_ms: f64,
    p99_ms: f64,
    hurt_percent: f64,
    served_per_second: f64,
}

impl ClientFigures {
    fn mean(runs: &[Self]) -> Self {
        let mean = |read: fn(&Self) -> f64| runs.iter().map(read).sum::<f64>() / runs.len() as f64;
        Self {
            median_ms: mean(|figures| figures.median_ms),
            p99_ms: mean(|figures| figures.p99_ms),
            hurt_percent: mean(|figures| figures.hurt_percent),
            served_per_second: mean(|figures| figures.served_per_second),
        }
    }
}

/// Measures these scenarios, or all, and prints a table. Returns its rows, and a plot of them.
pub(crate) fn run(chosen: &[BalanceScenario], arguments: &Arguments, binary: Option<&Path>) -> (Value, String) {
    let kinds = find_balancers(arguments, binary);
    let seeds = if arguments.quick { 1 } else { SEEDS };
    let mut rows = Vec::new();
    let mut plot_rows = Vec::new();
    report::line(
        "| scenario | balancer | median, ms | p99, ms | hurt, % | served per second |\n| --- | --- | --- | --- | --- | --- |",
    );

    for scenario in if chosen.is_empty() { &SCENARIOS[..] } else { chosen } {
        let runs: Vec<Vec<ClientFigures>> = (1..=seeds).map(|seed| measure(scenario, &kinds, seed)).collect();
        let mut ours = None;
        let mut rivals = Vec::new();
        for (index, (name, kind)) in kinds.iter().enumerate() {
            let figures = ClientFigures::mean(&Vec::from_iter(runs.iter().map(|run| run[index])));
            rows.push(report_row(scenario, name, figures));
            match kind {
                BalancerKind::Evenkeel(_) => ours = ours.or(Some(figures)),
                BalancerKind::Nginx(..) | BalancerKind::Haproxy => rivals.push((*name, figures)),
            }
        }
        plot_rows.extend(ours.map(|ours| PlotRow {
            scenario: *scenario,
            ours,
            rivals,
        }));
    }
    (rows.into(), plot::draw(&plot_rows))
}

/// Prints a row of the table, and returns it as JSON.
fn report_row(scenario: &BalanceScenario, balancer: &str, figures: ClientFigures) -> Value {
    let ClientFigures {
        median_ms,
        p99_ms,
        hurt_percent,
        served_per_second,
    } = figures;
    report::line(&format!(
        "| {} | {balancer} | {median_ms:.0} | {p99_ms:.0} | {hurt_percent:.2} | {served_per_second:.0} |",
        scenario.name
    ));
    json!({
        "scenario": scenario.name, "balancer": balancer, "median_ms": median_ms, "p99_ms": p99_ms,
        "hurt_percent": hurt_percent, "served_per_second": served_per_second,
    })
}

fn find_balancers(arguments: &Arguments, binary: Option<&Path>) -> Vec<(&'static str, BalancerKind)> {
    let new_nginx = arguments
        .new_nginx
        .canonicalize()
        .ok()
        .filter(|program| has_least_time(program));
    let kinds = [
        (
            "Evenkeel",
            binary.map(|program| BalancerKind::Evenkeel(program.to_owned())),
        ),
        ("before", arguments.before.clone().map(BalancerKind::Evenkeel)),
        (
            "nginx, `least_conn`",
            need::find("nginx").map(|program| BalancerKind::Nginx(program, "least_conn")),
        ),
        (
            "nginx, `least_time`",
            new_nginx.map(|program| BalancerKind::Nginx(program, "least_time header inflight")),
        ),
        ("HAProxy", need::find("haproxy").map(|_program| BalancerKind::Haproxy)),
    ];
    kinds
        .into_iter()
        .filter_map(|(name, kind)| Some((name, kind?)))
        .collect()
}

/// Returns true if this nginx has version 1.31 or later.
fn has_least_time(program: &Path) -> bool {
    let output = Command::new(program).arg("-v").output().expect("can run nginx");
    let version = String::from_utf8_lossy(&output.stderr).into_owned();
    version.split('.').nth(1).and_then(|minor| minor.parse::<u32>().ok()) >= Some(31)
}

fn measure(scenario: &BalanceScenario, kinds: &[(&str, BalancerKind)], seed: u64) -> Vec<ClientFigures> {
    let runtime = Runtime::new().expect("can start a runtime");
    let began = Arc::new(OnceLock::new());
    let start =
        |(_, kind): &(&str, BalancerKind)| kind.start(scenario, &runtime.block_on(start_nodes(scenario, &began)));
    let running: Vec<_> = kinds.iter().map(start).collect();

    let began = *began.get_or_init(|| sys::now() + PREPARATION);
    let requests = plan_requests(scenario, seed);
    let clients: Vec<_> = running
        .iter()
        .map(|balancers| {
            runtime.spawn(send_requests(
                requests.clone(),
                balancers.addresses.clone(),
                scenario.patience,
                began,
            ))
        })
        .collect();
    let outcomes = clients
        .into_iter()
        .map(|clients| runtime.block_on(clients).expect("no client panics"));
    outcomes.map(|outcomes| summarize(scenario, outcomes)).collect()
}

fn summarize(scenario: &BalanceScenario, mut outcomes: Vec<(PlannedRequest, Option<Duration>)>) -> ClientFigures {
    outcomes.retain(|(request, _)| request.at >= WARM_UP && !request.is_costly);
    let is_hurt = |(request, time): &&(PlannedRequest, Option<Duration>)| {
        time.is_none_or(|time| time > request.work.mul_f64(scenario.common_slowness_at(request.at + time)) + HURT_AFTER)
    };
    let served = outcomes.iter().filter(|(_, time)| time.is_some()).count();

    let mut times: Vec<Duration> = outcomes
        .iter()
        .map(|(_, time)| time.unwrap_or(scenario.patience))
        .collect();
    times.sort_unstable();
    ClientFigures {
        median_ms: 1_000.0 * times[times.len() / 2].as_secs_f64(),
        p99_ms: 1_000.0 * times[times.len() * 99 / 100].as_secs_f64(),
        hurt_percent: 100.0 * outcomes.iter().filter(is_hurt).count() as f64 / outcomes.len() as f64,
        served_per_second: served as f64 / (DURATION - WARM_UP).as_secs_f64(),
    }
}
