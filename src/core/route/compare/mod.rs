//! Compares conditions: whether one set of conditions matches every request that another one matches, and whether any
//! request can match both.
//!
//! Positive results are certain. A negative result can also mean that the comparison was not conclusive, so a route is
//! reported as unreachable only if it is.

use std::cell::Cell;
use std::sync::Arc;

use memchr::memmem;

use super::glob;
use crate::model::{ClientPattern, Conditions, HostPattern, NamedMatcher, PathPattern, Percent, TimeWindow};

/// Runs comparisons that share one limit on the amount of work.
pub(super) struct Comparison {
    steps_left: Cell<u32>,
}

impl Comparison {
    /// Creates a value that compares at most this many conditions. After that, every result is negative.
    pub(super) fn with_steps(steps_max: u32) -> Self {
        Self {
            steps_left: Cell::new(steps_max),
        }
    }

    /// Returns false if the limit is reached, so that every further result is negative.
    pub(super) fn has_steps_left(&self) -> bool {
        self.steps_left.get() > 0
    }

    fn try_step(&self) -> bool {
        let left = self.steps_left.get();
        self.steps_left.set(left.saturating_sub(1));
        left > 0
    }

    /// Returns true if every request that matches `narrower` matches `wider` too.
    pub(super) fn covers(&self, wider: &Conditions, narrower: &Conditions) -> bool {
        let Conditions {
            listeners,
            scheme,
            server_names,
            hosts,
            paths,
            path_regex,
            methods,
            headers,
            cookies,
            queries,
            claims,
            user_agents,
            clients,
            regions,
            domains,
            ports,
            exit_regions,
            times,
            share,
            any,
            not,
        } = wider;

        // Every path begins with a slash. The only exception is `OPTIONS *`, for which nobody writes a route.
        let is_any_path = paths.iter().any(|path| path.as_str() == "/*");
        // Tests a condition on `narrower` itself, or else on all of its `any` alternatives.
        let always_holds = |condition: &dyn Fn(&Conditions) -> bool| self.always_holds(narrower, condition);

        // All comparisons share a limit on their work. Beyond that limit, the result is false.
        let is_within_work_limit = self.try_step();
        is_within_work_limit
            && share.is_none_or(|share| share.percent == Percent::ALL)
            && always_holds(&|when| are_within(&when.listeners, listeners, |a, b| a == b))
            && always_holds(&|when| scheme.is_none() || when.scheme == *scheme)
            && always_holds(&|when| are_within(&when.server_names, server_names, is_host_within))
            && always_holds(&|when| are_within(&when.hosts, hosts, is_host_within))
            && (is_any_path || always_holds(&|when| are_within(&when.paths, paths, is_path_within)))
            && always_holds(&|when| path_regex.is_none() || when.path_regex == *path_regex)
            && always_holds(&|when| are_within(&when.methods, methods, |a, b| a == b))
            && always_holds(&|when| are_within(&when.headers, headers, is_value_within))
            && always_holds(&|when| are_within(&when.cookies, cookies, is_value_within))
            && always_holds(&|when| are_within(&when.queries, queries, is_value_within))
            && always_holds(&|when| are_within(&when.claims, claims, is_value_within))
            && always_holds(&|when| are_within(&when.user_agents, user_agents, is_user_agent_within))
            && always_holds(&|when| are_within(&when.clients, clients, is_range_within))
            && always_holds(&|when| are_within(&when.regions, regions, |a, b| a == b))
            && always_holds(&|when| are_within(&when.domains, domains, |a, b| a == b))
            && always_holds(&|when| are_within(&when.ports, ports, |a, b| a == b))
            && always_holds(&|when| are_within(&when.exit_regions, exit_regions, |a, b| a == b))
            && always_holds(&|when| are_within(&when.times, times, is_time_within))
            && (any.is_empty() || always_holds(&|when| any.iter().any(|alternative| self.covers(alternative, when))))
            && not.iter().all(|excluded| self.excludes(excluded, narrower))
    }

    /// Returns true if a condition holds for every request that matches `when`.
    fn always_holds(&self, when: &Conditions, condition: &dyn Fn(&Conditions) -> bool) -> bool {
        condition(when)
            || (!when.any.is_empty()
                && self.try_step()
                && when
                    .any
                    .iter()
                    .all(|alternative| self.always_holds(alternative, condition)))
    }

    /// Returns true if no request matches both.
    pub(super) fn excludes(&self, a: &Conditions, b: &Conditions) -> bool {
        self.try_step()
            && (are_disjoint(a, b)
                || a.not.iter().any(|not| self.covers(not, b))
                || b.not.iter().any(|not| self.covers(not, a))
                || (!a.any.is_empty() && a.any.iter().all(|any| self.excludes(any, b)))
                || (!b.any.is_empty() && b.any.iter().all(|any| self.excludes(a, any))))
    }

    /// Returns true if no request matches, because the conditions exclude each other.
    pub(super) fn is_impossible(&self, when: &Conditions) -> bool {
        let is_impossible = |any: &Conditions| self.is_impossible(any) || self.excludes(any, when);
        self.try_step()
            && (when.not.iter().any(|not| self.covers(not, when))
                || (!when.any.is_empty() && when.any.iter().all(is_impossible)))
    }
}

/// Returns true if each value of `narrower` is within one of `wider`. An empty list allows everything.
fn are_within<T>(narrower: &[T], wider: &[T], is_within: impl Fn(&T, &T) -> bool) -> bool {
    let is_listed = |narrow: &T| wider.iter().any(|wide| is_within(narrow, wide));
    wider.is_empty() || (!narrower.is_empty() && narrower.iter().all(is_listed))
}

fn is_host_within(narrower: &HostPattern, wider: &HostPattern) -> bool {
    glob::covers(wider.as_str().as_bytes(), narrower.as_str().as_bytes(), true)
}

fn is_path_within(narrower: &PathPattern, wider: &PathPattern) -> bool {
    glob::covers(wider.as_str().as_bytes(), narrower.as_str().as_bytes(), false)
}

fn is_value_within<N: PartialEq>(narrower: &NamedMatcher<N>, wider: &NamedMatcher<N>) -> bool {
    narrower.name == wider.name
        && (wider.ignore_case || !narrower.ignore_case || wider.values.is_empty())
        && are_within(&narrower.values, &wider.values, |a, b| {
            glob::covers(b.as_str().as_bytes(), a.as_str().as_bytes(), wider.ignore_case)
        })
}

fn is_user_agent_within(narrower: &Arc<str>, wider: &Arc<str>) -> bool {
    memmem::find(narrower.as_bytes(), wider.as_bytes()).is_some()
}

pub(super) fn is_range_within(narrower: &ClientPattern, wider: &ClientPattern) -> bool {
    match (narrower, wider) {
        (ClientPattern::Range(narrower), ClientPattern::Range(wider)) => {
            let (first, last) = narrower.bounds();
            let (wider_first, wider_last) = wider.bounds();
            narrower.is_v6() == wider.is_v6() && wider_first <= first && last <= wider_last
        }
        _ => narrower == wider,
    }
}

fn is_time_within(narrower: &TimeWindow, wider: &TimeWindow) -> bool {
    // Windows that end on the next day are compared only as a whole.
    let is_one_day = wider.from <= narrower.from && narrower.from < narrower.to && narrower.to <= wider.to;
    narrower == wider
        || (narrower.zone == wider.zone && is_one_day && are_within(&narrower.days, &wider.days, |a, b| a == b))
}

/// Returns true if both restrict the same property of a request, such as its method, to values that exclude each other.
fn are_disjoint(a: &Conditions, b: &Conditions) -> bool {
    let hosts = |a: &HostPattern, b: &HostPattern| glob::overlap(a.as_str().as_bytes(), b.as_str().as_bytes());
    let paths = |a: &PathPattern, b: &PathPattern| glob::overlap(a.as_str().as_bytes(), b.as_str().as_bytes());
    let is_list = |pattern: &ClientPattern| matches!(pattern, ClientPattern::List(_));
    let ranges = |a: &ClientPattern, b: &ClientPattern| {
        is_list(a) || is_list(b) || is_range_within(a, b) || is_range_within(b, a)
    };

    has_none_in_common(&a.listeners, &b.listeners, |a, b| a == b)
        || a.scheme.zip(b.scheme).is_some_and(|(a, b)| a != b)
        || has_none_in_common(&a.server_names, &b.server_names, hosts)
        || has_none_in_common(&a.hosts, &b.hosts, hosts)
        || has_none_in_common(&a.paths, &b.paths, paths)
        || has_none_in_common(&a.methods, &b.methods, |a, b| a == b)
        || has_none_in_common(&a.clients, &b.clients, ranges)
        || has_none_in_common(&a.regions, &b.regions, |a, b| a == b)
}

fn has_none_in_common<T>(a: &[T], b: &[T], is_common: impl Fn(&T, &T) -> bool) -> bool {
    !a.is_empty() && !b.is_empty() && !a.iter().any(|a| b.iter().any(|b| is_common(a, b)))
}

#[cfg(test)]
mod tests;
