//! Evaluates the alert conditions at one moment: each condition is a row of one table, or a function beside it. Pure.

pub(super) mod lasting_problems;
mod many_sites;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use evenkeel_cluster::catalog::{ManagedAlert, ManagedState};
use evenkeel_core::balance::response_times::percentile_ms;
use evenkeel_core::model::bounds::ALERT_NAMES_MAX;
use evenkeel_core::model::{
    Alert, AlertCondition, AlertPolicy, AlertSubject, Catalog, Node, NodeSpeed, PeerId, PlanStep, Pool, RegionName,
    RunState, Verdict,
};
use evenkeel_core::report::Traffic;
use evenkeel_core::view::{NodeView, PoolView, View};

use self::lasting_problems::{OUTAGE_LASTS_MAX, evaluate_problems, has_known_outage, level_of, may_still_fail};
use super::summary::{Affected, measured_limit, names_of, round_value, summarize};
use super::traffic::{ClusterReport, PoolTraffic, ROOM_AFTER};
use crate::problems::address_name::format_address_name;
use crate::problems::{ClusterProblems, Now, is_enabled};

/// Minimum number of errors within a minute for an alert about errors, whatever their share of the responses.
const ERRORS_MIN: u64 = 5;
/// Factor between the limit that raises an alert and the one below which the alert ends: 10 % better than the limit.
/// This prevents flapping of a value that stays close to its limit.
const BAND: f64 = 0.9;
/// Time in which a peer that is back has to stop the nodes that were moved away from it.
const STOPPED_WITHIN: Duration = Duration::from_secs(60);
/// The best health score of a node.
const SCORE_MAX: f64 = 100.0;

/// The inputs of all alert conditions, as one peer sees them at one moment.
pub(super) struct AlertInputs<'a> {
    pub view: &'a View,
    pub catalog: &'a Catalog,
    pub managed: &'a ManagedState,
    /// The merged reports of all peers to the leader; `None` on a peer that is not the leader.
    pub cluster_report: Option<&'a ClusterReport>,
    /// Returns the result of the newest speed test of a node.
    pub speed_of: &'a dyn Fn(&Node) -> Option<NodeSpeed>,
    /// Peers that are unreachable and did not shut down cleanly.
    pub lost: &'a BTreeSet<PeerId>,
    /// The problems of all peers.
    pub problems: &'a ClusterProblems,
    /// The current time.
    pub now: Now,
}

/// A condition that is over its limit, or close to it.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ObservedCondition {
    pub subject: AlertSubject,
    /// The affected node or peer; empty if the condition is about the pool as a whole.
    pub affected: String,
    /// Measured value, which is compared with the limit.
    pub value: Option<f64>,
    /// True if the value is over its limit. If false, it is so close to the limit that an active alert continues.
    pub is_over: bool,
    /// The time for which the condition must last before it raises an alert.
    pub lasts: Duration,
}

/// A condition that is evaluated for each node.
struct NodeCondition {
    condition: AlertCondition,
    /// Measures the node and compares the value with its limit; `None` if the value is not close to the limit, or
    /// unknown.
    measure: fn(&NodeView, &AlertPolicy, &AlertInputs<'_>) -> Option<(f64, LimitPosition)>,
    lasts: fn(&AlertPolicy) -> Duration,
}

/// The position of a value relative to its limit.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum LimitPosition {
    Over,
    Near,
    /// The value is unknown, and an active alert stays as it is.
    Unknown,
}

const NODE_CONDITIONS: [NodeCondition; 6] = [
    NodeCondition {
        condition: AlertCondition::Connections,
        measure: |node, policy, inputs| {
            let limits = &policy.limits;
            let sum = Some(f64::from(node.live.in_flight_everywhere()));
            let all = over_or_near_maximum(sum, limits.connections);
            // Each peer counts the connections to a node for itself, so the peer with most connections decides.
            let places = f64::from(node.settings().max_connections.get());
            let of_places = limits.connections_percent.map(|percent| places * percent / 100.0);
            // No single peer has more connections than all together, and the total is cheaper to read.
            let fullest = over_or_near_maximum(sum, of_places).and_then(|_| {
                over_or_near_maximum(
                    Some(f64::from(inputs.view.highest_in_flight_at_one_peer(node))),
                    of_places,
                )
            });
            let is_over = |found: &(f64, LimitPosition)| found.1 == LimitPosition::Over;
            all.filter(is_over).or(fullest.filter(is_over)).or(all).or(fullest)
        },
        lasts: |policy| policy.lasts_for,
    },
    NodeCondition {
        condition: AlertCondition::Cpu,
        measure: |node, policy, _| over_or_near_maximum(node.usage.cpu_percent, policy.limits.cpu_percent),
        lasts: |policy| policy.hot_for,
    },
    NodeCondition {
        condition: AlertCondition::Memory,
        measure: |node, policy, _| over_or_near_maximum(node.usage.memory_mb, policy.limits.memory_mb),
        lasts: |policy| policy.hot_for,
    },
    NodeCondition {
        condition: AlertCondition::Latency,
        measure: |node, policy, _| {
            over_or_near_maximum(
                node.latency.map(|latency| latency.as_secs_f64() * 1e3),
                policy.limits.latency_ms,
            )
        },
        lasts: |policy| policy.lasts_for,
    },
    NodeCondition {
        condition: AlertCondition::Speed,
        measure: |node, policy, inputs| {
            let least = policy.limits.speed_mbps?;
            // Without speed tests, nobody can tell whether the node is slow.
            let pool = inputs.view.node(&node.settings().id)?.0.settings();
            pool.speed_test.as_ref()?;
            let speed = (inputs.speed_of)(node.settings());
            let measured = speed
                .into_iter()
                .flat_map(|speed| [speed.download_mbps, speed.upload_mbps]);
            // If the test measured nothing, or none was made since the measuring peer started, the alert stays as it
            // is.
            let slowest = measured.flatten().reduce(f64::min);
            match slowest {
                Some(slowest) => under_or_near_minimum(slowest, Some(least), f64::INFINITY),
                None => has_speed_alert(node, pool, inputs).then_some((0.0, LimitPosition::Unknown)),
            }
        },
        // A speed test is a single measurement, and the next one may be hours away.
        lasts: |_| Duration::ZERO,
    },
    NodeCondition {
        condition: AlertCondition::HealthScore,
        measure: |node, policy, _| under_or_near_minimum(node.health_score(), policy.limits.health_score, SCORE_MAX),
        lasts: |policy| policy.lasts_for,
    },
];

/// Returns whether an active alert reports this node as slow.
fn has_speed_alert(node: &NodeView, pool: &Pool, inputs: &AlertInputs<'_>) -> bool {
    let subject = AlertSubject {
        condition: AlertCondition::Speed,
        pool: Some(pool.name.clone()),
        region: node.settings().region.clone(),
    };
    let alert = inputs
        .managed
        .alerts
        .get(&subject.to_string())
        .filter(|alert| alert.cleared_ms.is_none());
    alert.is_some_and(|alert| {
        alert
            .alert
            .of
            .iter()
            .any(|affected| affected == node.settings().id.as_str())
    })
}

fn over_or_near_maximum(value: Option<f64>, maximum: Option<f64>) -> Option<(f64, LimitPosition)> {
    let value = value?;
    let maximum = maximum?;
    let position = if value > maximum {
        LimitPosition::Over
    } else {
        LimitPosition::Near
    };
    (value > maximum * BAND).then_some((value, position))
}

/// Returns whether the value of a `connections` alert counts those from all peers together; otherwise it counts those
/// from the peer with the most. `limit`: the one for all peers together. The value of a single peer is only reported
/// while the total is not over this limit.
pub(super) fn counts_all_peers(value: f64, limit: Option<f64>) -> bool {
    over_or_near_maximum(Some(value), limit).is_some()
}

/// Compares a value with its minimum. `best`: the highest possible value. An alert ends at the latest half way from the
/// minimum to the best value, because 10 % more than the minimum may be impossible.
fn under_or_near_minimum(value: f64, minimum: Option<f64>, best: f64) -> Option<(f64, LimitPosition)> {
    let minimum = minimum?;
    let position = if value < minimum {
        LimitPosition::Over
    } else {
        LimitPosition::Near
    };
    (value < (minimum / BAND).min((minimum + best) / 2.0)).then_some((value, position))
}

/// Returns all conditions that are over their limits, and those close to them if there are active alerts.
pub(super) fn evaluate_conditions(inputs: &AlertInputs<'_>) -> Vec<ObservedCondition> {
    let mut observed = Vec::new();
    for pool in inputs.view.pools() {
        let policy = inputs.catalog.alerts_of(pool.settings());
        evaluate_nodes(pool, policy, inputs, &mut observed);
        evaluate_traffic(pool, policy, inputs, &mut observed);
    }
    keep_nodes_with_unknown_speed(&mut observed);
    evaluate_cluster(inputs, &mut observed);
    evaluate_problems(inputs, &mut observed);

    // An alert ends when its condition is missing from the result. If this peer lacks the data to tell, a condition
    // without a value keeps the alert active.
    let active = inputs
        .managed
        .alerts
        .values()
        .filter(|alert| alert.cleared_ms.is_none());
    let undecided = active
        .map(|alert| &alert.alert)
        .filter(|alert| is_end_unknown(alert, inputs));
    observed.extend(undecided.map(|alert| ObservedCondition {
        subject: alert.subject.clone(),
        affected: String::new(),
        value: None,
        is_over: false,
        lasts: Duration::ZERO,
    }));

    observed
}

/// Returns whether this peer cannot tell whether the condition of an active alert has ended. Then the alert stays
/// active.
fn is_end_unknown(alert: &Alert, inputs: &AlertInputs<'_>) -> bool {
    match alert.subject.condition {
        AlertCondition::Errors | AlertCondition::ResponseTime => {
            inputs.cluster_report.is_none_or(|report| report.is_partial)
        }
        AlertCondition::PoolDown | AlertCondition::Problem(_) => may_still_fail(alert, inputs),
        // A peer that is lost cannot report that its disk works again, or that its certificate was replaced.
        AlertCondition::HistoryFailing
        | AlertCondition::CertificateExpiring
        | AlertCondition::CertificateLate
        | AlertCondition::DiscoveryFailing => {
            inputs.cluster_report.is_none()
                || inputs
                    .lost
                    .iter()
                    .any(|peer| alert.of.iter().any(|affected| affected == peer.as_str()))
        }
        _ => false,
    }
}

/// Keeps nodes whose speed is unknown in an alert that another node keeps active. Otherwise the alert would no longer
/// count them.
fn keep_nodes_with_unknown_speed(observed: &mut [ObservedCondition]) {
    let slow = observed
        .iter()
        .filter(|observed| observed.is_over && observed.subject.condition == AlertCondition::Speed);
    let slow: BTreeSet<AlertSubject> = slow.map(|observed| observed.subject.clone()).collect();
    for observed in observed.iter_mut().filter(|observed| observed.value.is_none()) {
        observed.is_over |= slow.contains(&observed.subject);
    }
}

/// Returns whether an active alert is about this node, or was. Only then does a value close to its limit continue the
/// alert. Otherwise, a node that is always close to the limit would keep the alert about another one active forever.
fn is_affected(node: &NodeView, subject: &AlertSubject, inputs: &AlertInputs<'_>) -> bool {
    let active = inputs
        .managed
        .alerts
        .values()
        .filter(|managed| managed.cleared_ms.is_none());
    active
        .filter(|managed| managed.alert.subject == *subject)
        .any(|ManagedAlert { alert, named, .. }| {
            // Alerts about many nodes do not name all of them.
            let names_all = alert.of.len() == alert.count as usize;
            !names_all
                || alert
                    .of
                    .iter()
                    .chain(named)
                    .any(|affected| affected == node.settings().id.as_str())
        })
}

/// Adds the conditions of a pool that follow from the state of its nodes, and those of each enabled node.
fn evaluate_nodes(
    pool: &PoolView,
    policy: &AlertPolicy,
    inputs: &AlertInputs<'_>,
    observed: &mut Vec<ObservedCondition>,
) {
    let enabled_nodes = || pool.nodes.iter().filter(|node| is_enabled(node));
    let has_enabled_nodes = enabled_nodes().next().is_some();
    let are_all_down = has_enabled_nodes && enabled_nodes().all(|node| node.state.verdict == Verdict::Down);

    if are_all_down {
        observed.push(pool_condition(pool, AlertCondition::PoolDown, policy.down_for));
    } else if let Some(timeout) = first_start_timeout(pool) {
        // The pool has no node yet. Scaling gets time to start the first node before an alert is raised.
        let lasts = policy.down_for.max(timeout);
        observed.push(pool_condition(pool, AlertCondition::PoolDown, lasts));
    }

    if has_enabled_nodes && lacks_primary(pool) {
        // If another alert reports the cause, `is_over` is false. That raises no new alert, but keeps an active alert
        // from ending before there is a primary again.
        let has_alert_for_cause = are_all_down || !pool.rival_primaries().is_empty();
        observed.push(ObservedCondition {
            is_over: !has_alert_for_cause && needs_primary(pool, inputs),
            ..pool_condition(pool, AlertCondition::NoPrimary, policy.down_for)
        });
    }

    for node in enabled_nodes() {
        evaluate_node(pool, node, policy, inputs, observed);
    }

    for node in pool.rival_primaries() {
        observed.push(ObservedCondition {
            affected: node.settings().id.to_string(),
            ..pool_condition(pool, AlertCondition::RivalPrimaries, policy.down_for)
        });
    }
}

/// Returns a condition of a whole pool that raises an alert once it has held for `lasts`.
fn pool_condition(pool: &PoolView, condition: AlertCondition, lasts: Duration) -> ObservedCondition {
    ObservedCondition {
        subject: AlertSubject {
            condition,
            pool: Some(pool.settings().name.clone()),
            region: None,
        },
        affected: String::new(),
        value: None,
        is_over: true,
        lasts,
    }
}

/// Adds the conditions of one node: the node or some of its addresses are down, or values are over or near a limit.
fn evaluate_node(
    pool: &PoolView,
    node: &NodeView,
    policy: &AlertPolicy,
    inputs: &AlertInputs<'_>,
    observed: &mut Vec<ObservedCondition>,
) {
    let subject_for = |condition| AlertSubject {
        condition,
        pool: Some(pool.settings().name.clone()),
        region: node.settings().region.clone(),
    };
    let down = |affected| ObservedCondition {
        subject: subject_for(AlertCondition::NodeDown),
        affected,
        value: None,
        is_over: true,
        lasts: policy.down_for,
    };

    if node.state.verdict == Verdict::Down {
        // Other values of a node that is down mean nothing, and neither do its addresses.
        observed.push(down(node.settings().id.to_string()));
        return;
    }

    for instance in pool.instances.of(node) {
        if instance.state.verdict == Verdict::Down
            && let Some(address) = instance.instance_address()
        {
            observed.push(down(format_address_name(&node.settings().id, address)));
        }
    }

    for rule in &NODE_CONDITIONS {
        let Some((value, position)) = (rule.measure)(node, policy, inputs) else {
            continue;
        };
        let subject = subject_for(rule.condition);
        // A value near its limit only keeps an alert active, and only an alert that is about this node.
        if position == LimitPosition::Near && !is_affected(node, &subject, inputs) {
            continue;
        }

        observed.push(ObservedCondition {
            subject,
            affected: node.settings().id.to_string(),
            value: (position != LimitPosition::Unknown).then_some(value),
            is_over: position == LimitPosition::Over,
            lasts: (rule.lasts)(policy),
        });
    }
}

/// Returns how long scaling may take to start the first node of a pool; `None` if the pool has nodes or needs none.
fn first_start_timeout(pool: &PoolView) -> Option<Duration> {
    let scaling = pool.settings().scaling.as_ref()?;
    let needs_node = scaling.enabled && scaling.min_nodes > 0 && scaling.regions.is_some();
    let has_node = pool.nodes.iter().any(|node| node.settings().run != RunState::Starting);
    (needs_node && !has_node).then_some(scaling.verify_timeout)
}

/// Returns true if the nodes are PostgreSQL servers, and none of them takes new writes.
fn lacks_primary(pool: &PoolView) -> bool {
    pool.timeline().is_some() && (pool.primary().is_none() || pool.headless_since().is_some())
}

/// Returns true if a PostgreSQL pool had a primary, or a listener forwards writes to it. Other pools may consist of
/// replicas on purpose.
fn needs_primary(pool: &PoolView, inputs: &AlertInputs<'_>) -> bool {
    let has_listener = |cluster_report: &ClusterReport| cluster_report.writer_pools.contains(&pool.settings().name);
    pool.headless_since().is_some() || inputs.cluster_report.is_some_and(has_listener)
}

/// Evaluates errors and response times of a pool. They are sums over a minute, so they need not last any longer to
/// raise an alert.
fn evaluate_traffic(
    pool: &PoolView,
    policy: &AlertPolicy,
    inputs: &AlertInputs<'_>,
    observed: &mut Vec<ObservedCondition>,
) {
    let name = &pool.settings().name;
    let Some(pool_traffic) = inputs.cluster_report.and_then(|report| report.pools.get(name)) else {
        return;
    };

    let mut observe = |condition, region: Option<&RegionName>, value: f64, position: LimitPosition, lasts| {
        let subject = AlertSubject {
            condition,
            pool: Some(name.clone()),
            region: region.cloned(),
        };
        observed.push(ObservedCondition {
            subject,
            affected: String::new(),
            value: Some(value),
            is_over: position == LimitPosition::Over,
            lasts,
        });
    };

    for (region, share) in error_shares(pool, pool_traffic) {
        let Some((value, position)) = over_or_near_maximum(Some(share.percent), policy.limits.errors_percent) else {
            continue;
        };

        // Clients that find no usable node mostly have a problem as their cause, whose alert says more.
        let lacks_nodes = share.are_rejections && pool_traffic.turned_away_by.no_node == pool_traffic.turned_away;
        if !lacks_nodes {
            observe(AlertCondition::Errors, region, value, position, Duration::ZERO);
        } else if !has_known_outage(name, inputs) {
            // Rejections still count for a while after the end of their problem.
            observe(
                AlertCondition::Errors,
                region,
                value,
                position,
                ROOM_AFTER + OUTAGE_LASTS_MAX,
            );
        }
    }

    if pool_traffic.times.iter().sum::<u64>() >= policy.limits.responses_min
        && let Some((value, position)) =
            over_or_near_maximum(percentile_ms(&pool_traffic.times, 95.0), policy.limits.response_ms)
    {
        observe(AlertCondition::ResponseTime, None, value, position, Duration::ZERO);
    }
}

/// The share of errors in the traffic of a pool.
#[derive(Clone, Copy, Debug)]
pub(super) struct ErrorShare {
    pub percent: f64,
    /// True if the errors are clients that no node could take; false if they are responses of nodes.
    pub are_rejections: bool,
}

/// Returns the share of errors of a pool in each region with at least `ERRORS_MIN` errors. The key `None` is for nodes
/// without a region and for rejected clients: one alert reports both, so only the greater share counts.
pub(super) fn error_shares<'a>(
    pool: &PoolView,
    pool_traffic: &'a PoolTraffic,
) -> BTreeMap<Option<&'a RegionName>, ErrorShare> {
    let mut shares = BTreeMap::new();
    for (region, traffic) in traffic_by_region(pool, pool_traffic) {
        if traffic.errors >= ERRORS_MIN {
            let share = ErrorShare {
                percent: traffic.error_percent(),
                are_rejections: false,
            };
            shares.insert(region, share);
        }
    }

    if let Some(rejections) = rejection_share(pool_traffic) {
        let errors_without_region = shares.get(&None);
        if errors_without_region.is_none_or(|errors| errors.percent < rejections.percent) {
            shares.insert(None, rejections);
        }
    }

    shares
}

/// Returns the traffic of a pool by the region of its nodes. The key `None` is for nodes without a region.
fn traffic_by_region<'a>(pool: &PoolView, pool_traffic: &'a PoolTraffic) -> BTreeMap<Option<&'a RegionName>, Traffic> {
    let has_node_in =
        |region: Option<&RegionName>| pool.nodes.iter().any(|node| node.settings().region.as_ref() == region);
    let has_node_without_region = has_node_in(None);

    let mut by_region: BTreeMap<Option<&RegionName>, Traffic> = BTreeMap::new();
    for (region, traffic) in &pool_traffic.regions {
        // Peers report the traffic of nodes without a region under the region of the first living peer, which can
        // change. So traffic in a region where the pool has no node belongs to the nodes without a region.
        let stands_for_no_region = has_node_without_region && !has_node_in(Some(region));
        let region = if stands_for_no_region { None } else { Some(region) };
        *by_region.entry(region).or_default() += *traffic;
    }
    by_region
}

/// Returns the share of clients that no node could take, if there are at least `ERRORS_MIN` such clients.
fn rejection_share(pool_traffic: &PoolTraffic) -> Option<ErrorShare> {
    let rejected = pool_traffic.turned_away;
    if rejected < ERRORS_MIN {
        return None;
    }

    let forwarded: u64 = pool_traffic.regions.values().map(|traffic| traffic.tries).sum();
    let total = Traffic {
        tries: forwarded + rejected,
        errors: rejected,
    };
    Some(ErrorShare {
        percent: total.error_percent(),
        are_rejections: true,
    })
}

/// Evaluates the conditions that do not belong to a pool.
fn evaluate_cluster(inputs: &AlertInputs<'_>, observed: &mut Vec<ObservedCondition>) {
    let policy = inputs.catalog.alerts(None);
    let subject = |condition| AlertSubject {
        condition,
        pool: None,
        region: None,
    };
    let mut observe = |condition, affected: String, lasts| {
        observed.push(ObservedCondition {
            subject: subject(condition),
            affected,
            value: None,
            is_over: true,
            lasts,
        });
    };

    for peer in inputs.lost {
        observe(AlertCondition::PeerLost, peer.to_string(), policy.down_for);
    }

    if let Some(report) = inputs.cluster_report {
        for peer in &report.history_failing {
            observe(AlertCondition::HistoryFailing, peer.to_string(), policy.down_for);
        }
        for peer in report.expiring_certificates.keys() {
            observe(AlertCondition::CertificateExpiring, peer.to_string(), policy.down_for);
        }
        for name in report.late_certificates.keys() {
            observe(AlertCondition::CertificateLate, name.clone(), policy.down_for);
        }
        for peer in report.failing_sources.keys() {
            observe(AlertCondition::DiscoveryFailing, peer.to_string(), Duration::ZERO);
        }
    }

    let plans = inputs.managed.plans.values();
    for plan in plans.filter(|plan| plan.step == PlanStep::Abandoned) {
        observe(AlertCondition::PlanAbandoned, plan.node.to_string(), Duration::ZERO);
    }
    for (node, container) in &inputs.managed.containers {
        if container.former.keys().any(|peer| inputs.view.members().contains(peer)) {
            observe(AlertCondition::DuplicateNode, node.to_string(), STOPPED_WITHIN);
        }
    }
}

/// Builds an alert from the nodes or peers that are affected now.
pub(super) fn build_alert(subject: &AlertSubject, mut affected: Vec<Affected>, inputs: &AlertInputs<'_>) -> Alert {
    let lower_is_worse = matches!(subject.condition, AlertCondition::Speed | AlertCondition::HealthScore);
    // Several peers may report the same site.
    if matches!(subject.condition, AlertCondition::Problem(_)) {
        affected.sort_by(|(a, _), (b, _)| a.cmp(b));
        affected.dedup();
    }

    // The worst value comes first, and unknown values come last.
    let unknown = if lower_is_worse { f64::INFINITY } else { 0.0 };
    affected.sort_by(|(_, a), (_, b)| {
        let order = a.unwrap_or(unknown).total_cmp(&b.unwrap_or(unknown));
        if lower_is_worse { order } else { order.reverse() }
    });

    let names = affected
        .iter()
        .map(|(name, _)| name)
        .filter(|name| !name.is_empty())
        .take(ALERT_NAMES_MAX);

    Alert {
        subject: subject.clone(),
        level: level_of(subject, &names_of(&affected), inputs),
        of: names.cloned().collect(),
        count: u32::try_from(affected.len()).unwrap_or(u32::MAX),
        value: affected
            .first()
            .and_then(|(_, value)| *value)
            .map(|value| round_value(value, measured_limit(subject, inputs))),
        summary: summarize(subject, &affected, inputs),
    }
}

#[cfg(test)]
pub(super) mod tests;
