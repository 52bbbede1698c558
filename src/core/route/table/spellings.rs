//! Finds the protections and limits that match a path with other capitals, or with or without its last slash. Express
//! and ASP.NET serve the page `/metrics` at `/Metrics/` too.

use std::borrow::Cow;
use std::sync::Arc;

use super::super::checks::{ChecksBuilder, IndexedConditions, ListRange};
use super::super::facts::{AtPath, RequestFacts};
use super::super::path;
use super::{HostIndex, HostIndexBuilder, RouteDecision, RouteEntry, Table, choose_indexed_conditions};
use crate::model::{Conditions, PathPattern, Route};
use crate::sys::Rng;

/// The routes whose paths count in every spelling.
#[derive(Debug, Default)]
pub(super) struct Spellings {
    /// Leads from a path in lower case to positions in `routes`.
    index: HostIndex,
    routes: Vec<SpelledRoute>,
}

#[derive(Debug)]
struct SpelledRoute {
    position: u32,
    /// All conditions, because the index proves none.
    checks: ListRange,
    patterns: Vec<Literals>,
}

/// The literal texts of one pattern or expression: `/` and `/Users` for `/*/Users`.
#[derive(Debug)]
struct Literals {
    texts: Vec<Box<[u8]>>,
    has_capitals: bool,
}

impl Spellings {
    pub(super) fn from_protections(entries: &[Arc<RouteEntry>], checks: &mut ChecksBuilder) -> Self {
        Self::new(entries, checks, |Route { when, then, .. }| {
            let is_protection = then.protects() && then.dashboard.is_none() && !then.exact_paths;
            // The clients that a route lets pass before a protection must not meet it at another spelling.
            let lets_clients_pass = !when.clients.is_empty() && then.end.is_some();
            is_protection || lets_clients_pass
        })
    }

    pub(super) fn from_limits(entries: &[Arc<RouteEntry>], checks: &mut ChecksBuilder) -> Self {
        Self::new(entries, checks, |route| route.limits_paths() && !route.then.exact_paths)
    }

    fn new(entries: &[Arc<RouteEntry>], checks: &mut ChecksBuilder, is_wanted: fn(&Route) -> bool) -> Self {
        let mut index = HostIndexBuilder::default();
        let mut routes = Vec::new();

        let wanted = entries
            .iter()
            .filter(|entry| entry.route.when.names_paths() && is_wanted(&entry.route));
        for (number, entry) in (0u32..).zip(wanted) {
            let when = &entry.route.when;
            let is_host_indexed = choose_indexed_conditions(&entry.route).host;
            let hosts = if is_host_indexed { &when.hosts[..] } else { &[] };
            let beginnings: Option<Vec<_>> = when.paths.iter().map(common_beginning).collect();
            index.add(hosts, &beginnings.unwrap_or_default(), number);

            routes.push(SpelledRoute {
                position: entry.position,
                checks: checks.add(when, IndexedConditions::default(), entry.seed),
                patterns: find_literals(when),
            });
        }

        Self {
            index: index.build(),
            routes,
        }
    }
}

/// Returns a pattern that matches all spellings in lower case: `/admin*` for `/Admin/*`. `None`: any path may be one.
fn common_beginning(pattern: &PathPattern) -> Option<PathPattern> {
    let beginning = pattern.as_str().split('*').next()?.trim_end_matches('/');
    format!("{}*", beginning.to_ascii_lowercase()).parse().ok()
}

fn find_literals(when: &Conditions) -> Vec<Literals> {
    let of_patterns = when
        .paths
        .iter()
        .map(|pattern| Literals::new(pattern.as_str().split('*').map(str::as_bytes)));
    let of_regex = when
        .path_regex
        .iter()
        .map(|regex| Literals::new(regex.parts().literals().into_iter()));
    let nested = when.any.iter().flat_map(find_literals);
    of_patterns.chain(of_regex).chain(nested).collect()
}

impl Literals {
    fn new<'t>(texts: impl Iterator<Item = &'t [u8]>) -> Self {
        let texts: Vec<Box<[u8]>> = texts.filter(|text| !text.is_empty()).map(Box::from).collect();
        let has_capitals = texts.iter().any(|text| path::has_capitals(text));
        Self { texts, has_capitals }
    }

    /// Returns the other spellings of a path that the pattern may match. Most paths have none, and need no allocation.
    fn respell(&self, written: &[u8]) -> Vec<Vec<u8>> {
        // Only a name may get a slash. Otherwise a refusal of all folders, `/$`, would match every path.
        let may_change_slash = written.ends_with(b"/") || self.texts.iter().any(|text| ends_with_name(written, text));
        let may_change_case = self.has_capitals || path::has_capitals(written);
        if !may_change_slash && !may_change_case {
            return Vec::new();
        }

        let mut forms = vec![written.to_vec()];
        if may_change_slash {
            forms.extend(path::with_other_end(written));
        }

        let mut spellings = Vec::new();
        for form in forms {
            // A class such as `[a-z]` may need small letters between the literal texts too.
            let in_lower_case = form.to_ascii_lowercase();
            spellings.extend([form, in_lower_case].map(|form| self.copy_capitals(form)));
        }
        spellings.dedup();
        spellings.retain(|spelling| spelling != written);
        spellings
    }

    fn copy_capitals(&self, mut path: Vec<u8>) -> Vec<u8> {
        for text in &self.texts {
            for start in 0..path.len() {
                if let Some(part) = path.get_mut(start..start + text.len())
                    && part.eq_ignore_ascii_case(text)
                {
                    part.copy_from_slice(text);
                }
            }
        }
        path
    }
}

fn ends_with_name(path: &[u8], text: &[u8]) -> bool {
    let name = text.strip_suffix(b"/").unwrap_or(text);
    let start = path.len().checked_sub(name.len());
    !name.is_empty() && start.is_some_and(|start| path[start..].eq_ignore_ascii_case(name))
}

impl Table {
    /// Returns the protecting routes that `decision` lacks and that match another spelling of the request's path, each
    /// with that spelling. Routes after the final one do not count, as for the path itself.
    pub(in crate::route) fn find_other_spellings(
        &self,
        decision: &RouteDecision,
        facts: &dyn RequestFacts,
        rng: &Rng,
    ) -> Vec<(&Arc<RouteEntry>, Vec<u8>)> {
        let mut found = self.find_spellings(&self.protected_spellings, decision, facts, rng);
        found.retain(|(entry, _)| entry.route.then.protects() && !entry.route.then.exact_paths);
        found
    }

    /// Returns the limiting routes that `decision` lacks and that match another spelling of the request's path.
    pub(in crate::route) fn find_limits_of_other_spellings(
        &self,
        decision: &RouteDecision,
        facts: &dyn RequestFacts,
        rng: &Rng,
    ) -> Vec<&Arc<RouteEntry>> {
        let found = self.find_spellings(&self.limited_spellings, decision, facts, rng);
        found.into_iter().map(|(entry, _)| entry).collect()
    }

    fn find_spellings(
        &self,
        wanted: &Spellings,
        decision: &RouteDecision,
        facts: &dyn RequestFacts,
        rng: &Rng,
    ) -> Vec<(&Arc<RouteEntry>, Vec<u8>)> {
        let mut found = Vec::new();
        if wanted.index.is_empty() {
            return found;
        }
        let Some(head) = facts.head() else { return found };

        let in_lower_case = if path::has_capitals(head.path) {
            Cow::Owned(head.path.to_ascii_lowercase())
        } else {
            Cow::Borrowed(head.path)
        };
        let end = decision.end.as_ref().map_or(u32::MAX, |end| end.position);

        let mut candidates = wanted.index.find_candidates(head.host(), &in_lower_case);
        while let Some(number) = candidates.next() {
            let route = &wanted.routes[number as usize];
            if route.position >= end {
                break;
            }
            if decision.before.iter().any(|entry| entry.position == route.position) {
                continue;
            }

            let mut spellings = route.patterns.iter().flat_map(|literals| literals.respell(head.path));
            let matches = |spelling: &Vec<u8>| {
                let respelled = AtPath::respelled(facts, spelling);
                self.checks.all_hold(route.checks, &respelled, &mut rng.clone())
            };
            let Some(spelling) = spellings.find(matches) else {
                continue;
            };

            let entry = &self.entries[route.position as usize];
            found.push((entry, spelling));
            if entry.route.then.end.is_some() && !entry.route.when.clients.is_empty() {
                break;
            }
        }
        found
    }
}
