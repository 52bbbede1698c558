//! Finds where the requests with certain conditions may end, for warnings about routes.

use super::super::compare::Comparison;
use super::Table;
use super::unreachable::split_conditions;
use crate::model::{Conditions, Route};

/// Maximum number of comparisons in all searches together. It is enough for some hundred sites with a login each.
const STEPS_MAX: u32 = 2_000_000;

/// Searches in a table, which share one limit on the amount of work. After that, they find nothing.
pub struct EndSearch<'t> {
    table: &'t Table,
    comparison: Comparison,
}

impl<'t> EndSearch<'t> {
    /// Begins to search in a table.
    pub fn new(table: &'t Table) -> Self {
        Self {
            table,
            comparison: Comparison::with_steps(STEPS_MAX),
        }
    }

    /// Returns false if the limit is reached.
    pub fn has_steps_left(&self) -> bool {
        self.comparison.has_steps_left()
    }

    /// Returns the final routes that HTTP requests with these conditions may reach; `None` stands for the listener's
    /// pool.
    pub fn find(&self, when: &Conditions) -> Vec<Option<&'t Route>> {
        let mut ends = Vec::new();
        for part in split_conditions(when) {
            ends.extend(self.find_for_part(self.routes(), &part));
        }
        if self.has_steps_left() { ends } else { Vec::new() }
    }

    /// Returns the earlier final routes that take requests of `route`, and do not look like exceptions from it.
    ///
    /// Such a route takes a whole host or path that `route` lists. Or `route` is about certain paths or listed clients,
    /// and the earlier one takes them together with others.
    pub fn find_bypasses(&self, route: &Route) -> Vec<&'t Route> {
        let is_selective = !route.when.all_paths().is_empty() || !route.when.lists().is_empty();
        let mut found = Vec::new();

        for part in split_conditions(&route.when) {
            let earlier = self.routes().take_while(|other| other.name != route.name);
            let ends = self.find_for_part(earlier, &part).into_iter().flatten();
            for end in ends {
                if self.comparison.covers(&end.when, &part)
                    || (is_selective && !self.is_exception(&end.when, route, &part))
                {
                    found.push(end);
                }
            }
        }

        if self.has_steps_left() { found } else { Vec::new() }
    }

    /// Returns true if the conditions of an earlier route look like an intended exception from this part of `route`:
    /// they name clients, leave some paths of the part, or match only requests of `route`.
    fn is_exception(&self, earlier: &Conditions, route: &Route, part: &Conditions) -> bool {
        let groups = earlier.any.iter().chain([earlier]);
        let earlier_paths = Conditions {
            paths: groups.flat_map(|group| group.paths.clone()).collect(),
            path_regex: earlier.path_regex.clone(),
            ..Conditions::default()
        };
        !earlier.clients.is_empty()
            || !self.comparison.covers(&earlier_paths, part)
            || self.comparison.covers(&route.when, earlier)
    }

    fn routes(&self) -> impl Iterator<Item = &'t Route> {
        self.table
            .entries
            .iter()
            .map(|entry| &entry.route)
            .take_while(|_| self.has_steps_left())
    }

    /// Returns the final routes among `routes` that HTTP requests matching `when` may reach; `None` stands for the
    /// listener's pool.
    fn find_for_part(&self, routes: impl Iterator<Item = &'t Route>, when: &Conditions) -> Vec<Option<&'t Route>> {
        let mut earlier_routes: Vec<&Route> = Vec::new();
        let mut final_routes = Vec::new();
        for route in routes {
            let is_final = route.then.end.is_some() && !route.then.is_passthrough();
            if !is_final || self.comparison.excludes(&route.when, when) {
                continue;
            }

            if self.is_reachable_after(&earlier_routes, route, when) {
                final_routes.push(Some(route));
            }

            let takes_all_requests = self.comparison.covers(&route.when, when);
            if takes_all_requests {
                return final_routes;
            }
            earlier_routes.push(route);
        }

        // No route takes all of the requests, so the rest reaches the listener's pool.
        final_routes.push(None);
        final_routes
    }

    /// Returns whether requests that match both `when` and `route` may get past the earlier routes. They cannot if a
    /// single earlier route takes all of them.
    fn is_reachable_after(&self, earlier_routes: &[&Route], route: &Route, when: &Conditions) -> bool {
        let common_requests = Conditions {
            any: vec![route.when.clone()],
            ..when.clone()
        };
        let takes_common_requests = |earlier: &&Route| self.comparison.covers(&earlier.when, &common_requests);
        !earlier_routes.iter().any(takes_common_requests)
    }
}
