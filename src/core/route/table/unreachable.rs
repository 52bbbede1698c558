//! Finds routes that never match.

use super::super::compare::Comparison;
use super::{CandidateLists, Table, reverse_host};
use crate::model::bounds::HOST_BYTES_MAX;
use crate::model::{Conditions, ListenerName, PathPattern, RouteName};

/// Maximum number of comparisons in one search. Ten thousand routes need fewer, unless most of them are for the same
/// hosts and paths.
const STEPS_MAX: u32 = 500_000;
/// Maximum number of parts into which the conditions of one route are split. Each part may be covered by another route.
const PARTS_MAX: usize = 64;

/// The reason why a route never matches.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum UnreachableReason<'t> {
    /// The route's own conditions exclude each other.
    Contradiction,
    /// These earlier routes together match every request that the route would match.
    Taken(Vec<&'t RouteName>),
}

impl Table {
    /// Finds the routes that never match, in the order in which they are checked. If very many routes are for the same
    /// requests, checks only the first ones.
    ///
    /// `may_relay` returns whether a listener may have connections that are not HTTP, to which fewer routes apply.
    pub fn find_unreachable(
        &self,
        may_relay: impl Fn(&ListenerName) -> bool,
    ) -> Vec<(&RouteName, UnreachableReason<'_>)> {
        let comparison = Comparison::with_steps(STEPS_MAX);
        let mut unreachable = Vec::new();
        for (route_index, entry) in (0u32..).zip(self.entries.iter()) {
            if !comparison.has_steps_left() {
                break;
            }

            let when = &entry.route.when;
            if comparison.is_impossible(when) {
                unreachable.push((&entry.route.name, UnreachableReason::Contradiction));
            } else if let Some(covering) = self.find_covering_routes(when, route_index, &comparison, &may_relay) {
                let names = covering
                    .into_iter()
                    .map(|covering| &self.entries[covering as usize].route.name);
                unreachable.push((&entry.route.name, UnreachableReason::Taken(names.collect())));
            }
        }
        unreachable
    }

    /// Returns true if routes with a final action match every request of an HTTP listener, so that its pool gets none.
    pub fn covers_listener(&self, listener: &ListenerName) -> bool {
        self.covers_all_of(Some(listener), false)
    }

    /// Returns true if routes with a final action match every connection of a `tcp` listener, so that its pool gets
    /// none.
    pub fn covers_tcp_listener(&self, listener: &ListenerName) -> bool {
        self.covers_all_of(Some(listener), true)
    }

    /// Returns true if routes with a final action match every HTTP request, whatever its listener.
    pub fn covers_every_request(&self) -> bool {
        self.covers_all_of(None, false)
    }

    /// Returns true if routes with a final action match everything that a listener accepts; `None`: any listener.
    fn covers_all_of(&self, listener: Option<&ListenerName>, is_tcp: bool) -> bool {
        let when = Conditions {
            listeners: listener.into_iter().cloned().collect(),
            ..Conditions::default()
        };
        self.find_covering_routes(&when, u32::MAX, &Comparison::with_steps(STEPS_MAX), &|_| is_tcp)
            .is_some()
    }

    /// Returns the routes before `route_index` that together match every request of these conditions; `None` if some
    /// request is left.
    fn find_covering_routes(
        &self,
        when: &Conditions,
        route_index: u32,
        comparison: &Comparison,
        may_relay: &impl Fn(&ListenerName) -> bool,
    ) -> Option<Vec<u32>> {
        let parts = split_conditions(when);
        let covering = parts
            .iter()
            .map(|part| self.find_covering_route(part, route_index, comparison, may_relay));
        let mut covering = covering.collect::<Option<Vec<u32>>>()?;
        covering.sort_unstable();
        covering.dedup();
        Some(covering)
    }

    /// Returns the first route before `route_index` that matches every request of these conditions.
    fn find_covering_route(
        &self,
        when: &Conditions,
        route_index: u32,
        comparison: &Comparison,
        may_relay: &impl Fn(&ListenerName) -> bool,
    ) -> Option<u32> {
        let matches_non_http = !when.needs_http() && when.listeners.iter().any(may_relay);
        let is_covering = |&earlier: &u32| {
            let earlier_when = &self.entries[earlier as usize].route.when;
            let is_final = self.headers[earlier as usize].ends;
            // A route applies to non-HTTP connections only if it names their listener and has no HTTP condition.
            let misses_non_http = matches_non_http && (earlier_when.needs_http() || earlier_when.listeners.is_empty());
            // `when` may match by the TLS server name, before there is an HTTP request for the earlier route to match.
            let comes_too_late = !when.needs_http() && when.needs_server_name() && earlier_when.needs_http();
            is_final && !misses_non_http && !comes_too_late && comparison.covers(earlier_when, when)
        };

        // A route that matches all requests of `when` matches any one of them, so one example finds all candidates.
        let mut candidates = self.candidates_for_example(when);
        std::iter::from_fn(|| candidates.next())
            .take_while(|&earlier| earlier < route_index)
            .find(is_covering)
    }

    /// Returns the routes that may match an example request with the first host, path and listener of `when`.
    fn candidates_for_example(&self, when: &Conditions) -> CandidateLists<'_> {
        let host = first_value(when, |when| when.hosts.first()).map(|host| host.as_str().replace('*', "x"));
        let path = first_value(when, |when| when.paths.first()).map(|path| path.as_str().replace('*', "x"));
        let listener = first_value(when, |when| when.listeners.first());

        let mut buffer = [0; HOST_BYTES_MAX];
        let host = reverse_host(host.as_deref().unwrap_or_default().as_bytes(), &mut buffer);
        let path = path.as_deref().unwrap_or("/").as_bytes();
        let mut lists = CandidateLists::default();
        let listener_index = listener.and_then(|name| self.by_listener.get(name));
        for hosts in listener_index.into_iter().chain([&self.all_listeners]) {
            hosts.visit_candidates(host, path, &mut |route_indexes| lists.add(route_indexes));
        }
        lists
    }
}

/// Returns true if `when` matches no other path than `health_path`, and may match GET or HEAD requests. A listener
/// responds to GET and HEAD requests for its `health_path` itself, so they never reach a route.
pub fn is_only_for_health_path(when: &Conditions, health_path: &str) -> bool {
    let Ok(path) = health_path.parse::<PathPattern>() else {
        return false;
    };
    // In the path of a listener, a star is an ordinary character.
    if path.as_str().contains('*') {
        return false;
    }

    let methods = ["GET", "HEAD"]
        .iter()
        .filter_map(|method| method.parse().ok())
        .collect();
    let any_method = Conditions {
        paths: vec![path],
        ..Conditions::default()
    };
    let health_requests = Conditions {
        methods,
        ..any_method.clone()
    };

    let comparison = Comparison::with_steps(STEPS_MAX);
    comparison.covers(&any_method, when) && !comparison.excludes(&health_requests, when)
}

/// Returns the first value of a list in these conditions, or else in the first of their `any` alternatives.
fn first_value<T>(when: &Conditions, first: impl Fn(&Conditions) -> Option<&T> + Copy) -> Option<&T> {
    first(when).or_else(|| first_value(when.any.first()?, first))
}

/// Splits conditions into parts with one value each that together match the same requests. Returns the conditions
/// unchanged if there would be too many parts.
pub(super) fn split_conditions(when: &Conditions) -> Vec<Conditions> {
    let counts = [
        when.listeners.len(),
        when.hosts.len(),
        when.paths.len(),
        when.methods.len(),
        when.any.len(),
    ];
    if counts.iter().map(|&count| count.max(1)).product::<usize>() > PARTS_MAX {
        return vec![when.clone()];
    }

    let parts = split_list(vec![when.clone()], |part| &mut part.listeners);
    let parts = split_list(parts, |part| &mut part.hosts);
    let parts = split_list(parts, |part| &mut part.paths);
    let parts = split_list(parts, |part| &mut part.methods);
    split_list(parts, |part| &mut part.any)
}

fn split_list<T>(parts: Vec<Conditions>, list: impl Fn(&mut Conditions) -> &mut Vec<T>) -> Vec<Conditions> {
    let mut out = Vec::with_capacity(parts.len());
    for mut part in parts {
        let values = std::mem::take(list(&mut part));
        if values.is_empty() {
            out.push(part);
            continue;
        }
        for value in values {
            let mut copy = part.clone();
            list(&mut copy).push(value);
            out.push(copy);
        }
    }
    out
}
