//! Problems that depend on the peer that answers: on its listeners, its settings and its components.

use std::collections::BTreeSet;

use evenkeel_cluster::catalog::ManagedState;
use evenkeel_cluster::supervise::{ChildState, ChildStatus};
use evenkeel_control::problems::{self, HealthStatus, Now, Problem, ProblemCode};
use evenkeel_core::model::{Actions, ListenerRole};
use evenkeel_core::sys;
use evenkeel_core::view::{PoolView, View};

use crate::api::nodes::counts::VerdictCounts;
use crate::peer::{BoundListener, Handles, NotReadyError};

/// Describes a peer that is starting or shutting down.
pub(crate) fn not_ready(handles: &Handles) -> Option<Problem> {
    let (code, message, advice) = match handles.ready().err()? {
        NotReadyError::Starting => (
            ProblemCode::Starting,
            "Not all nodes have been checked yet.",
            "Wait a few seconds.",
        ),
        NotReadyError::Draining => (
            ProblemCode::Draining,
            "The peer is shutting down and accepts no new traffic.",
            "Use another peer.",
        ),
        // The component is a problem of its own.
        NotReadyError::PartGivenUp => return None,
    };
    Some(Problem::new(code, message, advice))
}

/// Describes a component that has failed; `None` if it has not.
pub(crate) fn failed_child(child: &ChildStatus) -> Option<Problem> {
    let name = child.name.clone();
    let reason = child.last_failure.as_deref().unwrap_or("no reason is known");

    let problem = match child.state {
        ChildState::GivenUp => {
            let message =
                format!("Component {name} failed too often and is stopped until the peer restarts: {reason}.");
            let problem = Problem::new(
                ProblemCode::ChildGivenUp,
                message,
                "Restart the peer. Its log has the details.",
            );
            unhealthy_if(child.critical, problem)
        }
        ChildState::Restarting => {
            let message = format!("Component {name} failed and is restarting: {reason}.");
            Problem::new(
                ProblemCode::ChildRestarting,
                message,
                "The log of the peer has the details.",
            )
        }
        ChildState::Starting | ChildState::Running | ChildState::Stopped => return None,
    };
    Some(Problem { name, ..problem })
}

fn unhealthy_if(is_unhealthy: bool, mut problem: Problem) -> Problem {
    if is_unhealthy {
        problem.health = Some(HealthStatus::Unhealthy);
    }
    problem
}

/// Returns whether a pool has a usable node, or a request would start one.
pub(crate) fn is_serving(pool: &PoolView) -> bool {
    VerdictCounts::from_nodes(&pool.nodes).usable > 0 || pool.settings().is_asleep()
}

/// Returns whether a pool is serving, or this peer has no listeners and leaves that question to others.
pub(super) fn may_be_serving(view: &View, pool: &PoolView, has_listeners: bool) -> bool {
    is_serving(pool) || (!has_listeners && problems::has_nodes_left_to_others(view, pool))
}

/// Describes the pools that need nodes and have no usable one. The peer is unhealthy if its clients can use no pool.
pub(crate) fn pool_outages(handles: &Handles, view: &View, managed: &ManagedState) -> Vec<Problem> {
    let has_listeners = !handles.listeners.now().is_empty();
    let mut empty: Vec<_> = view
        .pools()
        .filter(|pool| !may_be_serving(view, pool, has_listeners))
        .collect();
    empty.sort_by_key(|pool| &pool.settings().name);
    let serves_any = !empty.is_empty()
        && view
            .pools()
            .any(|pool| may_be_serving(view, pool, has_listeners) && is_in_use(pool, handles, view));

    let outages = empty.into_iter().filter_map(|pool| {
        let is_in_use = is_in_use(pool, handles, view);
        let is_needed = is_in_use || !pool.nodes.is_empty();
        is_needed.then(|| unhealthy_if(is_in_use && !serves_any, problems::pool_outage(view, pool, managed)))
    });
    outages.collect()
}

/// Returns true if a listener, a route or the DNS server of this peer may send clients to the nodes of a pool.
fn is_in_use(pool: &PoolView, handles: &Handles, view: &View) -> bool {
    let name = &pool.settings().name;
    let routes = view.routes();
    let listeners = handles.listeners.now();
    if listeners.is_empty() {
        // Listeners of other peers may use the pool, and this peer does not know them.
        return true;
    }

    let routes_take_all_traffic = |listener: &BoundListener| match listener.protocol {
        "http" | "https" => routes.covers_listener(&listener.name),
        _ => routes.covers_tcp_listener(&listener.name),
    };
    let listener_uses_pool = |listener: &BoundListener| listener.pool == *name && !routes_take_all_traffic(listener);

    listeners.iter().any(listener_uses_pool)
        || routes
            .entries()
            .iter()
            .any(|entry| targets_pool(&entry.route.then, pool))
        || handles.dns.as_ref().is_some_and(|dns| dns.uses_pool(name))
}

/// Returns true if the actions of a route name the pool or one of its nodes.
fn targets_pool(actions: &Actions, pool: &PoolView) -> bool {
    actions.pools().any(|name| *name == pool.settings().name)
        || actions
            .node()
            .is_some_and(|id| pool.nodes.iter().any(|node| node.settings().id == *id))
}

/// Describes the listeners that cannot serve their clients, and the pools that this peer cannot connect to.
pub(crate) fn listener_problems(handles: &Handles, view: &View, now: Now) -> Vec<Problem> {
    let listeners = handles.listeners.now();
    let without_pool = handles.listeners_without_pool(view);

    let mut found = missing_pools(&without_pool, listeners.len());
    found.extend(missing_addresses(handles, &listeners));
    found.extend(missing_primaries(&listeners, view, now));
    found.extend(missing_tls_profiles(handles, view));
    found
}

fn of_listener(listener: &BoundListener, problem: Problem) -> Problem {
    Problem {
        name: listener.name.to_string(),
        ..problem
    }
}

/// Describes the listeners without a pool. The peer is unhealthy if it has no other listener.
fn missing_pools(without_pool: &[BoundListener], listener_count: usize) -> Vec<Problem> {
    let mut found = Vec::new();
    for listener in without_pool {
        let advice = "Add a [[pool]] with this name to catalog.toml and run `evenkeel apply catalog.toml`, or change \
            the listener.";
        let problem = Problem::new(
            ProblemCode::ListenerWithoutPool,
            describe_missing_pool(listener),
            advice,
        );
        let problem = unhealthy_if(without_pool.len() == listener_count, problem);
        found.push(of_listener(listener, problem));
    }
    found
}

fn missing_addresses(handles: &Handles, listeners: &[BoundListener]) -> Vec<Problem> {
    let mut found = Vec::new();
    for listener in listeners {
        let ip = listener.address.ip().to_canonical();
        if !handles.addresses.has(ip) && sys::is_missing_address(ip) {
            let message = format!(
                "Clients cannot reach listener {}: no interface of this machine has its address {ip}.",
                listener.name
            );
            let advice =
                "Correct `listen`, or add the address to the machine, or as [[shared.address]] or [[address]].";
            found.push(of_listener(
                listener,
                Problem::new(ProblemCode::ListenerWithoutAddress, message, advice),
            ));
        }
    }
    found
}

/// Describes why listeners with the role `writer` have no primary to forward to.
fn missing_primaries(listeners: &[BoundListener], view: &View, now: Now) -> Vec<Problem> {
    let mut primary_problems = Vec::new();
    let mut pools_with_role_check = BTreeSet::new();
    let writers = listeners
        .iter()
        .filter(|listener| listener.role == Some(ListenerRole::Writer));
    for listener in writers {
        if let Some(message) = describe_missing_role_check(listener, view) {
            let problem = Problem::new(
                ProblemCode::WriterWithoutPrimary,
                message,
                "Add this health check to the pool.",
            );
            primary_problems.push(of_listener(listener, problem.in_pool(&listener.pool)));
        } else {
            pools_with_role_check.insert(&listener.pool);
        }
    }

    let pools = pools_with_role_check.into_iter().filter_map(|name| view.pool(name));
    for pool in pools.filter(|pool| pool.primary().is_none()) {
        let rivals: Vec<String> = pool
            .rival_primaries()
            .iter()
            .map(|node| node.settings().id.to_string())
            .collect();
        if rivals.is_empty() {
            primary_problems.push(problems::no_primary(pool, now));
        } else {
            primary_problems.push(problems::rival_primaries(&pool.settings().name, rivals));
        }
    }
    primary_problems
}

fn missing_tls_profiles(handles: &Handles, view: &View) -> Vec<Problem> {
    let mut found = Vec::new();
    for (pool, profile) in handles.pools_without_profile(view) {
        let message = format!(
            "This peer does not use the nodes of pool {pool}, because its settings have no [[tls]] with the name \
                {profile}."
        );
        let advice = "Add the profile to the settings of this peer.";
        found.push(Problem::new(ProblemCode::PoolWithoutTls, message, advice).in_pool(&pool));
    }
    found
}

/// Describes a listener whose pool is not in the catalog.
pub(crate) fn describe_missing_pool(listener: &BoundListener) -> String {
    let BoundListener { name, pool, .. } = listener;
    format!(
        "Listener {name} of this peer rejects all requests that no route handles, because its pool {pool} is not in \
            the catalog."
    )
}

/// Describes a listener that forwards to the primary of a pool without a PostgreSQL health check, so that the primary
/// is never known; `None` if the listener is not affected.
pub(crate) fn describe_missing_role_check(listener: &BoundListener, view: &View) -> Option<String> {
    let BoundListener { name, pool, role, .. } = listener;
    if *role != Some(ListenerRole::Writer) || view.pool(pool)?.settings().checks.postgres().is_some() {
        return None;
    }

    Some(format!(
        "Listener {name} rejects its clients: it forwards to the primary of pool {pool}, which needs a health \
         check of type postgres."
    ))
}
