//! Index of all routes of a catalog, so that a request is checked only against routes for its listener, host and path.
//!
//! Routes are identified by their position in the order in which they are checked: by priority, then as configured. The
//! lists of candidates for a request are in that order and are merged.

mod checked_fields;
mod host_index;
mod host_routes;
mod possible_ends;
mod spellings;
mod unreachable;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

pub(super) use host_routes::HostRoutes;
pub use possible_ends::EndSearch;
pub use unreachable::{UnreachableReason, is_only_for_health_path};

use self::checked_fields::checked_fields;
use self::host_index::{CandidateLists, HostIndex, HostIndexBuilder, HostKey, PathKey, reverse_host};
use self::spellings::Spellings;
use super::cache_outcome::CacheCounts;
use super::checks::{ChecksBuilder, ConditionChecks, IndexedConditions, ListRange};
use super::earlier::MatchFrequency;
use super::facts::{RequestFacts, Undecrypted};
use crate::model::bounds::HOST_BYTES_MAX;
use crate::model::{
    Actions, CachePolicy, Conditions, FieldName, FinalAction, HostPattern, ListenerName, PathPattern, Route,
    StaticFiles,
};
use crate::settings::Switch;
use crate::sys::Rng;

/// Maximum number of index entries for one route. If its listeners, hosts and paths have more combinations, the index
/// is less specific, and the route is checked for more requests than necessary.
const PLACES_PER_ROUTE_MAX: usize = 256;

/// Index of all routes of a catalog. The default has no routes.
#[derive(Debug, Default)]
pub struct Table {
    entries: Box<[Arc<RouteEntry>]>,
    /// Data of each route that is read first. It is kept together, apart from the rest of the route.
    headers: Box<[RouteHeader]>,
    checks: ConditionChecks,
    by_listener: HashMap<ListenerName, HostIndex>,
    /// Routes that name no listener.
    all_listeners: HostIndex,
    /// Routes for connections that are not HTTP: they name a listener and have no condition that only HTTP can meet.
    tcp_routes: HashMap<ListenerName, Vec<u32>>,
    /// Routes that name no listener and have no such condition. They also decide which TLS connections HTTP listeners
    /// pass through.
    shared_routes: Vec<u32>,
    /// Listeners with one of `tcp_routes` that compares the server name.
    with_server_names: HashSet<ListenerName>,
    with_rewrites: HostRoutes,
    with_guards: HostRoutes,
    with_checked_fields: HostRoutes,
    /// The headers that any check sets.
    checked_fields: Vec<FieldName>,
    protected_spellings: Spellings,
    limited_spellings: Spellings,
    has_passthrough: bool,
    has_protections: bool,
    has_limited_paths: bool,
    /// The headers in which logins name the user; empty if no route has a login.
    identity_fields: Vec<FieldName>,
    /// The highest [`RouteEntry::version`] in this table and those that it has replaced.
    last_version: u64,
    has_cache: bool,
}

#[derive(Clone, Copy, Debug)]
struct RouteHeader {
    /// Conditions that the index has not checked.
    checks: ListRange,
    /// True if the route has a final action, so that no later route is checked.
    ends: bool,
    is_passthrough: bool,
    /// True if chance decides whether the route matches.
    is_random: bool,
}

/// A route that is enabled.
#[derive(Debug)]
pub struct RouteEntry {
    /// Configuration of the route.
    pub route: Route,
    /// Hash of the route's name, which is the same at every peer. Makes different routes select different shares of
    /// clients.
    seed: u64,
    /// Position of the route in its table.
    position: u32,
    /// Number of requests that the route's limits rejected since the peer started or the route was added.
    pub limited: Arc<LimitRejections>,
    /// The requests for which this was the last matching route of its site, since the same time.
    pub site_counts: Arc<SiteCounts>,
    /// `None` unless the route switches the cache on.
    pub cache_counts: Option<Arc<CacheCounts>>,
    /// A number that no other route of this peer has ever had, nor this one before its last change.
    pub version: u64,
}

/// Counters of the requests to a site.
#[derive(Debug, Default)]
pub struct SiteCounts {
    /// Number of all requests.
    pub requests: AtomicU64,
    /// Number of responses with a status of 5xx, except in maintenance, and of incomplete ones.
    pub errors: AtomicU64,
}

impl RouteEntry {
    /// Returns a number that identifies the route. It is the same at every peer, and stays the same when the route is
    /// changed.
    pub fn name_hash(&self) -> u64 {
        self.seed
    }

    pub(super) fn position(&self) -> u32 {
        self.position
    }

    /// Returns the route with only its login and its check, for requests that must not get its other settings.
    #[must_use]
    pub fn to_protection(&self) -> Self {
        self.with_only(Actions {
            login: self.route.then.login.clone(),
            check: self.route.then.check.clone(),
            ..Actions::default()
        })
    }

    /// Returns the route with only its limits, which keep their counters.
    pub(super) fn to_limits(&self) -> Self {
        self.with_only(Actions {
            rate_limit: self.route.then.rate_limit.clone(),
            connection_limit: self.route.then.connection_limit.clone(),
            ..Actions::default()
        })
    }

    fn with_only(&self, then: Actions) -> Self {
        let route = Route {
            name: self.route.name.clone(),
            site: None,
            priority: self.route.priority,
            enabled: true,
            when: Conditions::default(),
            then,
        };
        Self {
            route,
            limited: Arc::clone(&self.limited),
            site_counts: Arc::clone(&self.site_counts),
            cache_counts: None,
            ..*self
        }
    }
}

/// Number of requests, and of connections that are not HTTP, that the limits of a route rejected.
#[derive(Debug, Default)]
pub struct LimitRejections {
    /// Number of rejections by the rate limit.
    pub by_rate: AtomicU64,
    /// Number of rejections by the limit on concurrent requests.
    pub by_connections: AtomicU64,
}

/// Routes that match a request, by their positions.
#[derive(Debug)]
pub struct MatchedRoutes<'t> {
    table: &'t Table,
    before: Vec<u32>,
    end: Option<u32>,
}

impl MatchedRoutes<'_> {
    /// Returns whether one of the routes has a final action.
    pub fn has_end(&self) -> bool {
        self.end.is_some()
    }

    /// Returns the matching routes in order, without copying them.
    pub fn entries(&self) -> impl Iterator<Item = &Arc<RouteEntry>> {
        self.before
            .iter()
            .chain(&self.end)
            .map(|&route_index| &self.table.entries[route_index as usize])
    }

    /// Returns the matching routes themselves, which remain valid when the table is replaced.
    pub fn decision(&self) -> RouteDecision {
        let entry = |&route_index: &u32| Arc::clone(&self.table.entries[route_index as usize]);
        RouteDecision {
            before: self.before.iter().map(entry).collect(),
            end: self.end.as_ref().map(entry),
        }
    }
}

/// Routes that determine how a request is handled.
#[derive(Clone, Debug, Default)]
pub struct RouteDecision {
    /// Matching routes without a final action, in order.
    pub before: Vec<Arc<RouteEntry>>,
    /// Matching route with a final action; `None` if the request goes to the listener's pool.
    pub end: Option<Arc<RouteEntry>>,
}

impl RouteDecision {
    /// Returns the configuration of all matching routes, in order.
    pub fn routes(&self) -> impl Iterator<Item = &Route> {
        self.entries().map(|entry| &entry.route)
    }

    /// Returns all matching routes with their counters, in order.
    pub fn entries(&self) -> impl DoubleEndedIterator<Item = &Arc<RouteEntry>> {
        self.before.iter().chain(&self.end)
    }

    /// Returns true if the request is meant to lack the protections that its destination has on other ways.
    pub fn is_second_way(&self) -> bool {
        self.entries().rev().find_map(|entry| entry.route.then.second_way) == Some(true)
    }

    /// Returns true if that is said for the path or the rewrite of the request. The consent of a whole site or listener
    /// is about other hosts, and must not open what the site itself protects.
    pub(super) fn is_second_way_within_host(&self) -> bool {
        let is_specific = |route: &&Route| route.when.names_paths() || route.then.rewrite.is_some();
        let mut routes = self.entries().rev().map(|entry| &entry.route).filter(is_specific);
        routes.find_map(|route| route.then.second_way) == Some(true)
    }

    /// Returns the settings for static files, if the final action serves such files.
    pub fn files(&self) -> Option<&StaticFiles> {
        match &self.end.as_ref()?.route.then.end {
            Some(FinalAction::Files(files)) => Some(files),
            _ => None,
        }
    }

    /// Returns the first host and the counters of the site to which the request belongs.
    pub fn site(&self) -> Option<(&HostPattern, &SiteCounts)> {
        self.entries()
            .rev()
            .find_map(|entry| Some((entry.route.site.as_ref()?, &*entry.site_counts)))
    }

    /// Returns the rules and the counters of the cache, unless it is off for the request.
    pub fn cache(&self) -> Option<(&CachePolicy, &CacheCounts)> {
        let entry = self.entries().rfind(|entry| entry.route.then.cache.is_some())?;
        let Some(Switch::On(policy)) = &entry.route.then.cache else {
            return None;
        };
        Some((policy, entry.cache_counts.as_deref()?))
    }

    /// Returns the route that shows the dashboard for the request. A route that comes before the destinations of sites
    /// may still refuse or redirect the request. No route may serve other content: its scripts could use the dashboard.
    pub fn dashboard(&self) -> Option<&Route> {
        let route = self.routes().find(|route| route.then.dashboard.is_some())?;
        let turns_away = |end: &Route| end.then.rejects() || matches!(end.then.end, Some(FinalAction::Redirect(_)));
        let earlier_end = self
            .end
            .as_ref()
            .filter(|end| end.route.priority < Route::PRIORITY_OF_HOSTS);
        earlier_end.is_none_or(|end| !turns_away(&end.route)).then_some(route)
    }
}

/// Builder for a [`Table`].
#[derive(Default)]
struct TableBuilder {
    entries: Vec<Arc<RouteEntry>>,
    headers: Vec<RouteHeader>,
    checks: ChecksBuilder,
    by_listener: HashMap<ListenerName, HostIndexBuilder>,
    all_listeners: HostIndexBuilder,
    tcp_routes: HashMap<ListenerName, Vec<u32>>,
    shared_routes: Vec<u32>,
    with_server_names: HashSet<ListenerName>,
    last_version: u64,
}

impl TableBuilder {
    /// Adds the next route. `previous` is the route's entry in the table that is replaced; its counters are kept.
    fn add(&mut self, route: &Route, route_index: u32, previous: Option<&RouteEntry>) {
        let indexed = choose_indexed_conditions(route);
        self.index_for_requests(route, indexed, route_index);
        if !route.when.needs_http() {
            self.index_for_connections(route, route_index);
        }

        let seed = xxhash_rust::xxh3::xxh3_64(route.name.as_str().as_bytes());
        // A lookup in the index proves some conditions, such as an exact host. Only the remaining ones need checks.
        let already_checked = conditions_checked_by_index(route, indexed);
        self.headers.push(RouteHeader {
            checks: self.checks.add(&route.when, already_checked, seed),
            ends: route.then.end.is_some(),
            is_passthrough: route.then.is_passthrough(),
            is_random: route.when.is_random(),
        });

        let version = match previous {
            Some(entry) if entry.route == *route => entry.version,
            _ => {
                self.last_version += 1;
                self.last_version
            }
        };
        let has_cache = matches!(route.then.cache, Some(Switch::On(_)));
        let previous_cache_counts = previous.and_then(|entry| entry.cache_counts.clone());
        self.entries.push(Arc::new(RouteEntry {
            version,
            cache_counts: has_cache.then(|| previous_cache_counts.unwrap_or_default()),
            route: route.clone(),
            seed,
            position: route_index,
            limited: previous.map_or_else(Arc::default, |entry| Arc::clone(&entry.limited)),
            site_counts: previous.map_or_else(Arc::default, |entry| Arc::clone(&entry.site_counts)),
        }));
    }

    fn index_for_requests(&mut self, route: &Route, indexed: IndexedConditions, route_index: u32) {
        if indexed.listener && !route.when.listeners.is_empty() {
            for name in &route.when.listeners {
                let hosts = self.by_listener.entry(name.clone()).or_default();
                add_to_index(hosts, route, indexed, route_index);
            }
        } else {
            add_to_index(&mut self.all_listeners, route, indexed, route_index);
        }
    }

    fn index_for_connections(&mut self, route: &Route, route_index: u32) {
        let when = &route.when;
        if when.listeners.is_empty() {
            self.shared_routes.push(route_index);
        }
        if when.needs_server_name() {
            self.with_server_names.extend(when.listeners.iter().cloned());
        }

        for name in &when.listeners {
            let route_indexes = self.tcp_routes.entry(name.clone()).or_default();
            // A listener may be named twice.
            if route_indexes.last() != Some(&route_index) {
                route_indexes.push(route_index);
            }
        }
    }

    fn build(mut self) -> Table {
        let has_passthrough = self.headers.iter().any(|header| header.is_passthrough);
        let has_protections = self.entries.iter().any(|entry| entry.route.then.protects());
        let has_limited_paths = self.entries.iter().any(|entry| entry.route.limits_paths());
        let has_cache = self.entries.iter().any(|entry| entry.cache_counts.is_some());
        let logins = self.entries.iter().filter_map(|entry| entry.route.then.login.as_ref());
        let identity_fields: HashSet<FieldName> = logins.flat_map(|login| login.fields.names()).cloned().collect();

        let routes = self.entries.iter().map(|entry| &entry.route);
        let checked: HashSet<FieldName> = routes.flat_map(checked_fields).cloned().collect();
        let protected_spellings = Spellings::from_protections(&self.entries, &mut self.checks);
        let limited_spellings = Spellings::from_limits(&self.entries, &mut self.checks);

        let by_listener = self.by_listener.into_iter().map(|(name, hosts)| (name, hosts.build()));
        Table {
            with_rewrites: HostRoutes::new(&self.entries, |route| route.then.rewrite.is_some()),
            with_guards: HostRoutes::new(&self.entries, Route::guards_content),
            with_checked_fields: HostRoutes::new(&self.entries, |route| checked_fields(route).next().is_some()),
            checked_fields: checked.into_iter().collect(),
            protected_spellings,
            limited_spellings,
            entries: self.entries.into(),
            headers: self.headers.into(),
            checks: self.checks.build(),
            by_listener: by_listener.collect(),
            all_listeners: self.all_listeners.build(),
            tcp_routes: self.tcp_routes,
            shared_routes: self.shared_routes,
            with_server_names: self.with_server_names,
            has_passthrough,
            has_protections,
            has_limited_paths,
            identity_fields: identity_fields.into_iter().collect(),
            last_version: self.last_version,
            has_cache,
        }
    }
}

impl Table {
    /// Creates a table of the enabled routes.
    pub fn of(routes: &[Route]) -> Self {
        Self::default().with_routes(routes)
    }

    /// Creates a table of these routes. Routes that are already in this table keep their counters.
    #[must_use]
    pub fn with_routes(&self, routes: &[Route]) -> Self {
        let previous: HashMap<_, _> = self.entries.iter().map(|entry| (&entry.route.name, &**entry)).collect();
        let mut enabled: Vec<&Route> = routes.iter().filter(|route| route.enabled).collect();
        enabled.sort_by_key(|route| route.priority);

        let mut builder = TableBuilder {
            last_version: self.last_version,
            ..TableBuilder::default()
        };
        for (route_index, route) in (0u32..).zip(enabled) {
            builder.add(route, route_index, previous.get(&route.name).copied());
        }
        builder.build()
    }

    /// Returns whether there are no routes, so that no request has to be checked.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns whether a route switches the cache on.
    pub fn has_cache(&self) -> bool {
        self.has_cache
    }

    /// Returns whether a route passes TLS connections through.
    pub fn has_passthrough(&self) -> bool {
        self.has_passthrough
    }

    /// Returns whether a route rejects requests, or has a login or a check.
    pub fn has_protections(&self) -> bool {
        self.has_protections
    }

    /// Returns true if a route limits the requests for certain paths.
    pub fn has_limited_paths(&self) -> bool {
        self.has_limited_paths
    }

    /// Returns the headers in which logins name the user; empty if no route has a login.
    pub fn identity_fields(&self) -> &[FieldName] {
        &self.identity_fields
    }

    /// Returns whether the routes of a `tcp` listener need the server names of its connections.
    pub fn needs_server_name(&self, listener: &ListenerName) -> bool {
        !self.with_server_names.is_empty() && self.with_server_names.contains(listener)
    }

    /// Returns the enabled routes in the order in which they are checked.
    pub fn entries(&self) -> &[Arc<RouteEntry>] {
        &self.entries
    }

    /// Finds the routes that match a request, up to the first one with a final action.
    pub fn find<F: RequestFacts + ?Sized>(&self, facts: &F, rng: &mut Rng) -> MatchedRoutes<'_> {
        self.find_until(facts, rng, |_| true)
    }

    pub(super) fn route_at(&self, position: u32) -> &Route {
        &self.entries[position as usize].route
    }

    /// Finds routes like [`Self::find`], but goes on after the refusals of certain paths and clients. The last route
    /// then shows what they protect.
    pub(super) fn find_past_rejections<F: RequestFacts + ?Sized>(&self, facts: &F, rng: &mut Rng) -> MatchedRoutes<'_> {
        self.find_until(facts, rng, |position| {
            let route = self.route_at(position);
            !(route.then.rejects() && (route.guards_content() || route.is_block_list()))
        })
    }

    /// Returns the first host of the site to which `host` belongs at a listener. Other conditions are not checked.
    pub fn find_site(&self, listener: &ListenerName, host: &[u8]) -> Option<&HostPattern> {
        let mut buffer = [0; HOST_BYTES_MAX];
        let reversed_host = reverse_host(host, &mut buffer);
        let mut lists = CandidateLists::default();
        for hosts in self.by_listener.get(listener).into_iter().chain([&self.all_listeners]) {
            hosts.visit_candidates(reversed_host, b"/", &mut |route_indexes| lists.add(route_indexes));
        }

        let matches_host =
            |pattern: &HostPattern| super::glob::matches_pattern(pattern.as_str().as_bytes(), host, true);
        std::iter::from_fn(|| lists.next())
            .map(|index| &self.entries[index as usize].route)
            .filter(|route| route.when.hosts.iter().any(matches_host))
            .find_map(|route| route.site.as_ref())
    }

    /// Returns the routes with a rewrite that requests for a host may match. Other conditions are not checked.
    pub(super) fn find_rewriting_routes(&self, host: &[u8]) -> impl Iterator<Item = &Route> + use<'_> {
        self.with_rewrites.find(self, host)
    }

    /// Returns true if a host has both rewrites and protections.
    pub(super) fn may_protect_other_paths(&self, host: &[u8]) -> bool {
        self.find_rewriting_routes(host).next().is_some() && self.with_guards.find(self, host).next().is_some()
    }

    /// Finds the matching routes, up to the first one with a final action for whose position `stops` returns true.
    fn find_until<F: RequestFacts + ?Sized>(
        &self,
        facts: &F,
        rng: &mut Rng,
        stops: impl Fn(u32) -> bool,
    ) -> MatchedRoutes<'_> {
        let mut candidates = CandidateLists::default();
        self.collect_candidates(facts, &mut candidates);

        let mut matched = MatchedRoutes {
            table: self,
            before: Vec::new(),
            end: None,
        };
        while let Some(route_index) = candidates.next() {
            let header = self.headers[route_index as usize];
            // Only whole TLS connections can be passed through, not HTTP requests.
            if header.is_passthrough && facts.head().is_some() {
                continue;
            }
            // Chance must not decide whether a TLS connection is decrypted. The decision has to be the same each time,
            // because a decrypted request for a name that is passed through is rejected with 421.
            if header.is_random && facts.undecrypted().is_some() {
                continue;
            }
            if !self.checks.all_hold(header.checks, facts, rng) {
                continue;
            }

            if header.ends && stops(route_index) {
                matched.end = Some(route_index);
                break;
            }
            matched.before.push(route_index);
        }
        matched
    }

    /// Adds the routes that may match a request or a non-HTTP connection to `candidates`.
    fn collect_candidates<'t, F: RequestFacts + ?Sized>(&'t self, facts: &F, candidates: &mut CandidateLists<'t>) {
        match facts.head() {
            Some(head) => {
                let mut buffer = [0; HOST_BYTES_MAX];
                let host = reverse_host(head.host(), &mut buffer);
                let listener_index = if self.by_listener.is_empty() {
                    None
                } else {
                    self.by_listener.get(facts.listener())
                };
                for hosts in listener_index.into_iter().chain([&self.all_listeners]) {
                    hosts.visit_candidates(host, head.path, &mut |route_indexes| candidates.add(route_indexes));
                }
            }
            None => {
                candidates.add(self.tcp_routes.get(facts.listener()).map_or(&[], Vec::as_slice));
                if facts.undecrypted() == Some(Undecrypted::Https) {
                    candidates.add(&self.shared_routes);
                }
            }
        }
    }

    /// Finds the final routes that earlier connections with these facts may have taken, whatever the time and the share
    /// of each. `None` stands for the listener's pool. The connections are not HTTP.
    pub fn find_possible_final_routes<F: RequestFacts + ?Sized>(&self, facts: &F) -> Vec<Option<Arc<RouteEntry>>> {
        let mut ends = Vec::new();
        for &route_index in self.tcp_routes.get(facts.listener()).into_iter().flatten() {
            let entry = &self.entries[route_index as usize];
            if entry.route.then.end.is_none() {
                continue;
            }

            let frequency = MatchFrequency::of_connections(&entry.route.when, facts);
            if frequency != MatchFrequency::Never {
                ends.push(Some(Arc::clone(entry)));
            }
            if frequency == MatchFrequency::Always {
                return ends;
            }
        }

        ends.push(None);
        ends
    }
}

/// Decides which conditions of a route become entries of the index.
fn choose_indexed_conditions(route: &Route) -> IndexedConditions {
    let when = &route.when;
    let listeners = when.listeners.len().max(1);
    let hosts = when.hosts.len().max(1);
    let paths = when.paths.len().max(1);
    IndexedConditions {
        listener: listeners * hosts * paths <= PLACES_PER_ROUTE_MAX,
        host: hosts * paths <= PLACES_PER_ROUTE_MAX,
        path: true,
    }
}

/// Returns the conditions that need no check once the index has led to the route.
fn conditions_checked_by_index(route: &Route, planned: IndexedConditions) -> IndexedConditions {
    let when = &route.when;
    IndexedConditions {
        listener: planned.listener,
        host: planned.host
            && when
                .hosts
                .iter()
                .all(|host| !matches!(HostKey::from_pattern(host), HostKey::Checked(_))),
        path: when
            .paths
            .iter()
            .all(|path| !matches!(PathKey::from_pattern(path), PathKey::Checked(_))),
    }
}

/// Adds a route to `index` under each combination of its hosts and paths. If the route has no hosts, or `indexed`
/// leaves them out, the route becomes a candidate for every host. The same holds for paths.
fn add_to_index(index: &mut HostIndexBuilder, route: &Route, indexed: IndexedConditions, route_index: u32) {
    let hosts: &[HostPattern] = if indexed.host { &route.when.hosts } else { &[] };
    let paths: &[PathPattern] = if indexed.path { &route.when.paths } else { &[] };
    index.add(hosts, paths, route_index);
}

#[cfg(test)]
mod tests;
