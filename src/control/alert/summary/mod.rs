//! Texts of alerts for people. Each says what happened, to what, and what to do. Problems that every peer can find by
//! itself have their words in [`crate::problems`].

mod lasting_problems;

use std::collections::BTreeSet;

use evenkeel_core::model::{Alert, AlertCondition, AlertSubject, PeerId, PlanStep, Pool, RegionName};
use evenkeel_core::report::format_count;
use evenkeel_core::view::{NodeView, PoolView};

use super::conditions::{AlertInputs, counts_all_peers, error_shares};
use super::traffic::RejectionCauses;
use crate::problems::address_name::format_address_name;
use crate::problems::{self, format_time, is_enabled, join_names};

/// An affected node or peer with its measured value. The name is empty if the alert is about a pool as a whole.
pub(super) type Affected = (String, Option<f64>);

/// Returns the names of the affected nodes, peers or sites.
pub(super) fn names_of(affected: &[Affected]) -> BTreeSet<&str> {
    affected.iter().map(|(name, _)| name.as_str()).collect()
}

/// Describes a problem from the nodes or peers that are affected now, the worst first.
pub(super) fn summarize(subject: &AlertSubject, affected: &[Affected], inputs: &AlertInputs<'_>) -> String {
    let names = join_names(affected.iter().map(|(name, _)| name.as_str()), affected.len());
    let first_name = affected.first().map(|(name, _)| name.as_str()).unwrap_or_default();
    let all_names = || affected.iter().map(|(name, _)| name.clone()).collect();
    let pool = subject.pool.as_ref().and_then(|pool| inputs.view.pool(pool));
    let describe_pool = |describe: &dyn Fn(&PoolView) -> String| pool.map(|pool| describe(pool)).unwrap_or_default();

    match subject.condition {
        AlertCondition::NodeDown => describe_pool(&|pool| describe_down_nodes(pool, subject.region.as_ref(), affected)),
        AlertCondition::PoolDown => {
            describe_pool(&|pool| problems::pool_outage(inputs.view, pool, inputs.managed).summary())
        }
        AlertCondition::Errors if subject.pool.is_none() => format!(
            "Too many responses are errors in the pools {names}. Look for a common cause with `evenkeel requests`."
        ),
        AlertCondition::Errors | AlertCondition::ResponseTime => describe_traffic(subject, affected, inputs),
        AlertCondition::RivalPrimaries => {
            describe_pool(&|pool| problems::rival_primaries(&pool.settings().name, all_names()).summary())
        }
        AlertCondition::NoPrimary => describe_pool(&|pool| problems::no_primary(pool, inputs.now).summary()),
        AlertCondition::PlanAbandoned => describe_abandoned_plan(first_name, affected.len(), inputs),
        AlertCondition::DuplicateNode => describe_duplicate_nodes(&names, affected, inputs),
        AlertCondition::PeerLost => problems::peers_missing(all_names()).summary(),
        AlertCondition::HistoryFailing => {
            let (peers, folders) = if affected.len() == 1 {
                ("Peer", "its data folder")
            } else {
                ("Peers", "their data folders")
            };
            format!("{peers} {names} cannot write history to disk. Check the free space and permissions of {folders}.")
        }
        AlertCondition::CertificateExpiring => describe_certificates(affected, inputs),
        AlertCondition::CertificateLate => {
            let cause = inputs
                .cluster_report
                .and_then(|report| report.late_certificates.get(first_name));
            format!(
                "Orders of certificates fail: {names}. {}",
                cause.map_or("Run `evenkeel certificates`.", String::as_str)
            )
        }
        AlertCondition::DiscoveryFailing => {
            let cause = inputs
                .cluster_report
                .and_then(|report| report.failing_sources.get(first_name));
            format!(
                "Discovery fails at {names}. {}",
                cause.map_or("Run `evenkeel health` there.", String::as_str)
            )
        }
        AlertCondition::Problem(code) => lasting_problems::describe_problems(code, subject, affected, inputs),
        AlertCondition::NoLeader | AlertCondition::Test | AlertCondition::Unknown => {
            subject.condition.name().to_owned()
        }
        _ => describe_measurements(subject, affected, inputs),
    }
}

/// Describes a pool whose response time, share of rejected clients or share of errors is over its limit.
fn describe_traffic(subject: &AlertSubject, affected: &[Affected], inputs: &AlertInputs<'_>) -> String {
    let limits = &inputs.catalog.alerts(subject.pool.as_ref()).limits;
    let place = describe_place(subject);
    let value = affected.first().and_then(|(_, value)| *value);
    let value = value
        .map(|value| round_value(value, measured_limit(subject, inputs)).to_string())
        .unwrap_or_default();

    let format_limit = |limit: Option<f64>| limit.map(|limit| limit.to_string()).unwrap_or_default();

    if subject.condition == AlertCondition::ResponseTime {
        format!(
            "5 % of the responses of {place} take {value} ms or more; the limit is {} ms. Check the logs and the load \
                of its nodes.",
            format_limit(limits.response_ms)
        )
    } else if reports_rejections(subject, inputs) {
        format!(
            "{value} % of the requests and connections to {place} are rejected; the limit is {} %. {}",
            format_limit(limits.errors_percent),
            explain_rejections(subject, inputs)
        )
    } else {
        format!(
            "{value} % of the responses of {place} are errors (5xx or no response); the limit is {} %. Check the logs \
                of its nodes.",
            format_limit(limits.errors_percent)
        )
    }
}

/// Describes moved nodes whose old copies may still run. `names` lists the affected nodes.
fn describe_duplicate_nodes(names: &str, affected: &[Affected], inputs: &AlertInputs<'_>) -> String {
    let container_of = |(name, _): &Affected| inputs.managed.containers.get(name.as_str());
    let former = affected
        .iter()
        .filter_map(container_of)
        .flat_map(|container| container.former.keys());
    let peers: BTreeSet<&str> = former.map(PeerId::as_str).collect();
    format!(
        "Node {names} may run on two machines: {} did not respond during a move, and has not stopped the old \
            copy since. Stop it there.",
        join_names(peers.iter().copied(), peers.len())
    )
}

/// Describes nodes that are down, and nodes of which only some addresses are down.
fn describe_down_nodes(pool: &PoolView, region: Option<&RegionName>, affected: &[Affected]) -> String {
    let names = names_of(affected);
    let nodes: Vec<&NodeView> = pool
        .nodes
        .iter()
        .map(|node| &**node)
        .filter(|node| names.contains(node.settings().id.as_str()))
        .collect();

    let is_affected_address = |instance: &&NodeView| {
        let name = instance
            .instance_address()
            .map(|address| format_address_name(&instance.settings().id, address));
        name.is_some_and(|name| names.contains(name.as_str()))
    };
    let addresses: Vec<&NodeView> = pool
        .instances
        .iter()
        .map(|instance| &**instance)
        .filter(is_affected_address)
        .collect();

    // The result of a check may quote the node or a command, so it is not sent to receivers or kept in the catalog.
    let mut summaries = Vec::new();
    if !nodes.is_empty() {
        summaries.push(problems::nodes_down(pool, region, &nodes, |_| String::new()).summary());
    }
    if !addresses.is_empty() {
        summaries.push(problems::addresses_down(pool, region, &addresses).summary());
    }
    summaries.join(" ")
}

/// Describes nodes by their measured values and the limit.
fn describe_measurements(subject: &AlertSubject, affected: &[Affected], inputs: &AlertInputs<'_>) -> String {
    let limits = &inputs.catalog.alerts(subject.pool.as_ref()).limits;
    let first = affected.first().map(|(name, _)| name.as_str()).unwrap_or_default();
    let describe = |what: &str, unit: &str, bound_kind: &str, bound: Option<f64>, advice: &str| {
        let values = describe_values(affected, |value| format!("{}{unit}", round_value(value, bound)));
        let bound = bound.map(|bound| bound.to_string()).unwrap_or_default();
        format!(
            "{}: {what} is {values}; the {bound_kind} is {bound}{unit}. {advice}",
            describe_nodes(subject, affected)
        )
    };

    match subject.condition {
        AlertCondition::Cpu => {
            let advice = "Check what uses the CPU, or add nodes.";
            describe("CPU usage", " %", "limit", limits.cpu_percent, advice)
        }
        AlertCondition::Memory => {
            let advice = "Check what uses the memory, or raise `memory_mb` in `[alerts]`.";
            describe("memory usage", " MB", "limit", limits.memory_mb, advice)
        }
        AlertCondition::Latency => {
            let advice = format!("Check the network: `evenkeel check-node {first}`.");
            describe("latency", " ms", "limit", limits.latency_ms, &advice)
        }
        AlertCondition::Speed => {
            let advice = "Check the network connection.";
            describe("measured speed", " Mbit/s", "minimum", limits.speed_mbps, advice)
        }
        AlertCondition::HealthScore => {
            let advice = "To see latency and load, run `evenkeel nodes`.";
            describe("health score", "", "minimum", limits.health_score, advice)
        }
        // `Connections` is the only other condition that is measured for each node.
        _ => {
            let values = describe_values(affected, |value| {
                let source = if counts_all_peers(value, limits.connections) {
                    ""
                } else {
                    " from one peer"
                };
                format!("{}{source}", format_count(value, "connection"))
            });
            let limits = describe_connection_limits(subject, first, inputs);
            format!(
                "{}: {values}; the limit is {limits}. Add nodes to share the load.",
                describe_nodes(subject, affected)
            )
        }
    }
}

/// Describes the end of an alert, in words that nobody takes for an active problem.
pub(super) fn summarize_end(alert: &Alert) -> String {
    let subject = &alert.subject;
    let place = describe_place(subject);
    let count = usize::try_from(alert.count).unwrap_or(usize::MAX).max(alert.of.len());
    let names = join_names(alert.of.iter().map(String::as_str), count);
    let is_one = count <= 1;
    let nodes = match (names.is_empty(), is_one) {
        (true, _) => format!("the nodes of {place}"),
        (false, true) => format!("node {names} of {place}"),
        (false, false) => format!("nodes {names} of {place}"),
    };
    // These values do not count while a node is down or drained.
    let below = |what: &str| format!("{what} of {nodes} is below the limit again, or no longer checked");
    let above = |what: &str| format!("{what} of {nodes} is above the minimum again, or no longer checked");

    match subject.condition {
        AlertCondition::NodeDown if is_one && !names.is_empty() => format!("{nodes} is up again, or no longer in use"),
        AlertCondition::NodeDown => format!("{nodes} are up again, or no longer in use"),
        AlertCondition::PoolDown => format!("{place} has a working node again, or none in use"),
        AlertCondition::Errors if subject.pool.is_none() => {
            format!("the error rates of the pools {names} are below the limit again")
        }
        AlertCondition::Errors if subject.region.is_none() => {
            format!("the share of errors and rejected clients of {place} is below the limit again")
        }
        AlertCondition::Errors => format!("the error rate of {place} is below the limit again"),
        AlertCondition::ResponseTime => format!("the response time of {place} is below the limit again"),
        AlertCondition::Connections => below("the number of connections"),
        AlertCondition::Cpu => below("the CPU usage"),
        AlertCondition::Memory => below("the memory usage"),
        AlertCondition::Latency => below("the latency"),
        AlertCondition::Speed => above("the measured speed"),
        AlertCondition::HealthScore => above("the health score"),
        AlertCondition::RivalPrimaries => format!("{place} no longer has several PostgreSQL primaries"),
        AlertCondition::NoPrimary => format!("{place} has a primary again, or no longer needs one"),
        AlertCondition::PlanAbandoned if is_one => format!("the stuck plan for node {names} has ended"),
        AlertCondition::PlanAbandoned => format!("the stuck plans for nodes {names} have ended"),
        AlertCondition::DuplicateNode => format!("{names} no longer runs on two machines"),
        AlertCondition::PeerLost if is_one => format!("peer {names} is back, or was removed from the cluster"),
        AlertCondition::PeerLost => format!("peers {names} are back, or were removed from the cluster"),
        AlertCondition::HistoryFailing if is_one => format!("peer {names} no longer fails to write its history"),
        AlertCondition::HistoryFailing => format!("peers {names} no longer fail to write their history"),
        AlertCondition::CertificateExpiring if is_one => {
            format!("peer {names} no longer has a certificate that expires soon")
        }
        AlertCondition::CertificateExpiring => {
            format!("peers {names} no longer have certificates that expire soon")
        }
        AlertCondition::CertificateLate => format!("the certificates for {names} are issued, or no longer wanted"),
        AlertCondition::DiscoveryFailing => format!("discovery works again at {names}"),
        AlertCondition::NoLeader => "the cluster has a leader again; failover, scaling and changes work".to_owned(),
        AlertCondition::Problem(code) => format!("the problem {} no longer affects {names}", code.name()),
        AlertCondition::Test => "this was only a test; no action is needed".to_owned(),
        // The leader, which knows this condition, has described its end.
        AlertCondition::Unknown => alert.summary.clone(),
    }
}

/// Returns `pool web in eu-west`, or `pool web` without a region.
fn describe_place(subject: &AlertSubject) -> String {
    let pool = subject
        .pool
        .as_ref()
        .map(|pool| format!("pool {pool}"))
        .unwrap_or_default();
    subject
        .region
        .as_ref()
        .map_or_else(|| pool.clone(), |region| format!("{pool} in {region}"))
}

/// Returns `node web-1 of pool web`, or `3 nodes of pool web`.
fn describe_nodes(subject: &AlertSubject, affected: &[Affected]) -> String {
    let place = describe_place(subject);
    match affected {
        [(node, _)] => format!("Node {node} of {place}"),
        nodes => format!("{} nodes of {place}", nodes.len()),
    }
}

/// Returns the value of a single node, or the values of several nodes with their names.
fn describe_values(affected: &[Affected], format: impl Fn(f64) -> String) -> String {
    let value = |value: Option<f64>| value.map_or_else(|| "unknown".to_owned(), &format);
    if let [(_, of_node)] = affected {
        return value(*of_node);
    }
    let shown = affected
        .iter()
        .map(|(node, of_node)| format!("{} ({node})", value(*of_node)));
    join_names(shown, affected.len())
}

/// Returns the limit with which the measured values of an alert are compared; `None` if there is none, or if the values
/// are whole numbers.
pub(super) fn measured_limit(subject: &AlertSubject, inputs: &AlertInputs<'_>) -> Option<f64> {
    let limits = &inputs.catalog.alerts(subject.pool.as_ref()).limits;
    match subject.condition {
        AlertCondition::Errors => limits.errors_percent,
        AlertCondition::ResponseTime => limits.response_ms,
        AlertCondition::Cpu => limits.cpu_percent,
        AlertCondition::Memory => limits.memory_mb,
        AlertCondition::Latency => limits.latency_ms,
        AlertCondition::Speed => limits.speed_mbps,
        AlertCondition::HealthScore => limits.health_score,
        _ => None,
    }
}

/// Rounds a measured value to one decimal place, or to more if it would look equal to its limit otherwise.
pub(super) fn round_value(value: f64, limit: Option<f64>) -> f64 {
    let rounded = [10.0, 100.0, 1_000.0].map(|factor| (value * factor).round() / factor);
    let is_distinct = |rounded: &f64| limit.is_none_or(|limit| value == limit || *rounded != limit);
    rounded.into_iter().find(is_distinct).unwrap_or(value)
}

/// Returns the nodes of the alert's pool that are supposed to serve traffic, in all regions.
fn enabled_nodes<'a>(subject: &AlertSubject, inputs: &AlertInputs<'a>) -> impl Iterator<Item = &'a NodeView> {
    let pool = subject.pool.as_ref().and_then(|pool| inputs.view.pool(pool));
    pool.into_iter()
        .flat_map(|pool| &pool.nodes)
        .map(|node| &**node)
        .filter(|node| is_enabled(node))
}

/// Describes the limits of `connections` alerts for a node, as they apply to its `max_connections`.
fn describe_connection_limits(subject: &AlertSubject, node: &str, inputs: &AlertInputs<'_>) -> String {
    let limits = &inputs.catalog.alerts(subject.pool.as_ref()).limits;
    let node = node
        .parse()
        .ok()
        .and_then(|node| inputs.view.node(&node))
        .map(|(_, node)| node.settings().max_connections);
    let of_all = limits
        .connections
        .map(|limit| format!("{limit} from all peers together"));
    let of_one = limits.connections_percent.zip(node).map(|(percent, places)| {
        let limit = (f64::from(places.get()) * percent / 100.0).floor();
        format!("{limit} from one peer ({percent} % of `max_connections`)")
    });
    of_all.into_iter().chain(of_one).collect::<Vec<_>>().join(" and ")
}

/// Returns whether an alert about errors reports rejected clients. Otherwise, it reports responses of nodes.
fn reports_rejections(subject: &AlertSubject, inputs: &AlertInputs<'_>) -> bool {
    let pool = subject.pool.as_ref();
    let traffic = pool.and_then(|pool| inputs.cluster_report?.pools.get(pool));
    let shares = pool
        .and_then(|pool| inputs.view.pool(pool))
        .zip(traffic)
        .map(|(pool, traffic)| error_shares(pool, traffic));
    let share = shares.and_then(|shares| shares.get(&None::<&RegionName>).copied());
    subject.region.is_none() && share.is_none_or(|share| share.are_rejections)
}

/// Explains why the clients of a pool are rejected, and what to do about the most frequent cause.
fn explain_rejections(subject: &AlertSubject, inputs: &AlertInputs<'_>) -> String {
    let pool = subject.pool.as_ref();
    let traffic = pool.and_then(|pool| inputs.cluster_report?.pools.get(pool));
    let rejections: RejectionCauses = traffic.map(|traffic| traffic.turned_away_by).unwrap_or_default();
    let Some(view) = pool.and_then(|pool| inputs.view.pool(pool)) else {
        return String::new();
    };
    let Pool {
        queue, queue_timeout, ..
    } = view.settings().as_ref();

    let are_full = describe_full_nodes(subject, inputs);
    let queue_full_text = match queue {
        0 => format!("{are_full}, and it has no queue. Add nodes, or raise `max_connections` or `queue`."),
        _ => format!(
            "{are_full}, and its queue is full ({}). Add nodes, or raise `max_connections`.",
            format_count(*queue, "request")
        ),
    };
    let queue_timeout_text = format!(
        "{are_full}, and clients waited in the queue for longer than `queue_timeout` ({} s). Add nodes, or \
            raise `max_connections`.",
        queue_timeout.as_secs_f64()
    );
    let no_primary_text =
        "it has no PostgreSQL primary, and the queue for one is full. Promote a replica, or start the last primary.";

    let no_node_text = "none of the nodes that may serve these requests is usable. Run `evenkeel requests`.";
    let overload_text =
        "its nodes get more requests than they can serve before the clients give up. Add nodes or workers.";

    let explanations = [
        (rejections.over_capacity, explain_capacity(view, inputs)),
        (rejections.queue_full, queue_full_text),
        (rejections.queue_timeout, queue_timeout_text),
        (rejections.no_primary, no_primary_text.to_owned()),
        (rejections.no_node, no_node_text.to_owned()),
        (rejections.overload, overload_text.to_owned()),
    ];
    describe_main_cause(explanations)
}

/// Says that the enabled nodes have reached `max_connections`. Names the node if there is only one.
fn describe_full_nodes(subject: &AlertSubject, inputs: &AlertInputs<'_>) -> String {
    let nodes: Vec<&NodeView> = enabled_nodes(subject, inputs).collect();
    match nodes[..] {
        [only] => format!("its only node {} has reached `max_connections`", only.settings().id),
        _ => "all of its nodes that may serve these requests have reached `max_connections`".to_owned(),
    }
}

/// Describes the cause of the most rejections. Each explanation comes with the number of clients rejected for it.
fn describe_main_cause(explanations: impl IntoIterator<Item = (u64, String)>) -> String {
    let mut causes: Vec<(u64, String)> = explanations.into_iter().filter(|(count, _)| *count > 0).collect();
    causes.sort_by_key(|(count, _)| std::cmp::Reverse(*count));
    match &causes[..] {
        [(_, cause)] => format!("Cause: {cause}"),
        [(_, cause), ..] => format!("Main cause: {cause}"),
        // Peers of earlier releases report rejections without their causes.
        [] => "No node or region had room for them. Add nodes, or raise `max_connections`.".to_owned(),
    }
}

/// Explains rejections because of the `capacity` of the regions in which a pool has nodes.
fn explain_capacity(pool: &PoolView, inputs: &AlertInputs<'_>) -> String {
    let regions: BTreeSet<&RegionName> = pool
        .nodes
        .iter()
        .map(|node| inputs.view.region_of(node.settings()))
        .collect();
    let limits = regions.into_iter().filter_map(|region| {
        let capacity = inputs.view.regions().get(region)?.capacity?;
        Some(format!(
            "{region} ({} per second)",
            format_count(capacity.0.get(), "request")
        ))
    });

    let limits: Vec<String> = limits.collect();
    let names = join_names(limits.iter().map(String::as_str), limits.len());
    let have = if limits.len() == 1 {
        "region has reached its"
    } else {
        "regions have reached their"
    };
    format!("the {have} `capacity`: {names}. Raise it if the nodes can take more, or add nodes first.")
}

/// Describes a plan whose executor does not respond, and how to close it.
fn describe_abandoned_plan(node: &str, count: usize, inputs: &AlertInputs<'_>) -> String {
    let mut plans = inputs
        .managed
        .plans
        .iter()
        .filter(|(_, plan)| plan.step == PlanStep::Abandoned);
    let plan = plans.find(|(_, plan)| plan.node.as_str() == node);
    let peer = plan.and_then(|(_, plan)| plan.executor.as_ref());
    let peer = peer.map_or_else(|| "its peer".to_owned(), |peer| format!("peer {peer}"));
    let id = plan.map_or_else(|| "PLAN".to_owned(), |(id, _)| id.to_string());
    let more = if count > 1 {
        format!(" ({} more: see `evenkeel failover`)", count - 1)
    } else {
        String::new()
    };
    format!(
        "A move, start or stop of node {node} is stuck, because {peer} does not respond{more}. Start {peer}, or check \
            the node yourself and run `evenkeel failover resolve {id}`."
    )
}

/// Describes the certificates of peers that have expired or expire soon.
fn describe_certificates(affected: &[Affected], inputs: &AlertInputs<'_>) -> String {
    let describe_peer = |(peer, _): &Affected| {
        let reports = inputs
            .cluster_report
            .iter()
            .flat_map(|report| &report.expiring_certificates);
        let certificates = reports
            .filter(|(id, _)| id.as_str() == peer)
            .flat_map(|(_, certificates)| certificates);
        let ends: Vec<String> = certificates
            .map(|(purpose, end_ms)| format!("{purpose}, {}", format_time(*end_ms)))
            .collect();
        if ends.is_empty() {
            format!("peer {peer}")
        } else {
            format!("peer {peer} ({})", ends.join("; "))
        }
    };

    format!(
        "Certificates have expired or expire soon: {}. Replace their files, or import new ones. No restart is needed.",
        join_names(affected.iter().map(describe_peer), affected.len())
    )
}

#[cfg(test)]
mod tests;
