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
        Self { table, comparison: Comparison::with_steps(STEPS_MAX) }
    }

    /// Returns false if the limit is reached.
    pub fn has_steps_left(&self) -> bool {
        self.comparison.has_steps_left()
    }

    /// Returns the final routes that HTTP requests with these conditions may reach; `None` stands for the listener's
    /// pool. Leaves out the requests that match a route for which `stops` returns true.
    pub fn find(&self, when: &Conditions, stops: impl Fn(&Route) -> bool) -> Vec<Option<&'t Route>> {
        let ends = split_conditions(when).into_iter().flat_map(|part| self.find_for_part(&part, &stops));
        Some(ends.collect()).filter(|_| self.has_steps_left()).unwrap_or_default()
    }

    fn find_for_part(&self, when: &Conditions, stops: &impl Fn(&Route) -> bool) -> Vec<Option<&'t Route>> {
        let routes = self.table.entries.iter().map(|entry| &entry.route).take_while(|_| self.has_steps_left());
        let deciding = routes.filter(|route| stops(route) || route.then.end.is_some() && !route.then.is_passthrough());
        let (mut earlier, mut ends) = (Vec::<&Route>::new(), Vec::new());
        for route in deciding.filter(|route| !self.comparison.excludes(&route.when, when)) {
            let both = Conditions { any: vec![route.when.clone()], ..when.clone() };
            if !stops(route) && !earlier.iter().any(|earlier| self.comparison.covers(&earlier.when, &both)) {
                ends.push(Some(route));
            }
            if self.comparison.covers(&route.when, when) {
                return ends;
            }
            earlier.push(route);
        }
        ends.push(None);
        ends
    }
}
