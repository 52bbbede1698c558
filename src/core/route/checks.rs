//! Compiled conditions: the checks that remain after the index has led a request to a route.
//!
//! The checks are stored in arrays of their own, apart from the routes, and equal lists are stored once. So a request
//! that meets one of ten thousand routes reads only the checks, and not the route, which is a hundred times as large.

use std::collections::HashMap;
use std::hash::Hash;
use std::net::IpAddr;
use std::sync::Arc;

use memchr::memmem;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::facts::{RequestFacts, RequestTarget, has_client, has_domain};
use super::glob;
use super::query::{decode_form_value, find_cookie, parameter_values};
use crate::model::{
    ClientPattern, Conditions, DomainPattern, FieldName, HostPattern, ListenerName, Method, NamedMatcher, PathPattern,
    PathRegex, RegionName, Scheme, ShareBasis, TextPattern, TimeWindow, TrafficShare,
};
use crate::sys::Rng;

/// Outermost conditions that the index has already checked.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct IndexedConditions {
    pub(super) listener: bool,
    pub(super) host: bool,
    pub(super) path: bool,
}

/// Range of a list in the array of its type.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub(super) struct ListRange {
    from: u32,
    to: u32,
}

/// A single condition: the request's value must match an entry of a list.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
enum ConditionCheck {
    Listener(ListRange),
    Scheme(Scheme),
    ServerName(ListRange),
    Host(ListRange),
    Path(ListRange),
    PathRegex(ListRange),
    Method(ListRange),
    Header(ListRange),
    Cookie(ListRange),
    Query(ListRange),
    Claim(ListRange),
    UserAgent(ListRange),
    Client(ListRange),
    Region(ListRange),
    Domain(ListRange),
    Port(ListRange),
    ExitRegion(ListRange),
    Time(ListRange),
    /// At least one of these groups of checks holds.
    Any(ListRange),
    /// None of these groups of checks holds.
    Not(ListRange),
    /// The request is in this share of requests or clients, given by its index.
    Share(u32),
}

/// Checks of all routes of a table.
#[derive(Debug, Default)]
pub(super) struct ConditionChecks {
    checks: Box<[ConditionCheck]>,
    /// Groups of checks, for [`ConditionCheck::Any`] and [`ConditionCheck::Not`].
    groups: Box<[ListRange]>,
    listeners: Box<[ListenerName]>,
    /// Hosts and server names.
    hosts: Box<[HostPattern]>,
    paths: Box<[PathPattern]>,
    path_regexes: Box<[PathRegex]>,
    methods: Box<[Method]>,
    headers: Box<[NamedMatcher<FieldName>]>,
    /// Cookies, query parameters and claims.
    names: Box<[NamedMatcher<Arc<str>>]>,
    user_agents: Box<[Arc<str>]>,
    clients: Box<[ClientPattern]>,
    regions: Box<[RegionName]>,
    domains: Box<[DomainPattern]>,
    ports: Box<[u16]>,
    times: Box<[TimeWindow]>,
    /// Shares, each with the seed of its route, so that different routes select different clients.
    shares: Box<[(TrafficShare, u64)]>,
}

/// Builder for [`ConditionChecks`].
#[derive(Default)]
pub(super) struct ChecksBuilder {
    checks: InternedLists<ConditionCheck>,
    groups: InternedLists<ListRange>,
    listeners: InternedLists<ListenerName>,
    hosts: InternedLists<HostPattern>,
    paths: InternedLists<PathPattern>,
    path_regexes: InternedLists<PathRegex>,
    methods: InternedLists<Method>,
    headers: InternedLists<NamedMatcher<FieldName>>,
    names: InternedLists<NamedMatcher<Arc<str>>>,
    user_agents: InternedLists<Arc<str>>,
    clients: InternedLists<ClientPattern>,
    regions: InternedLists<RegionName>,
    domains: InternedLists<DomainPattern>,
    ports: InternedLists<u16>,
    times: InternedLists<TimeWindow>,
    shares: Vec<(TrafficShare, u64)>,
}

/// Lists of one type, without duplicates.
struct InternedLists<T> {
    all: Vec<T>,
    ranges: HashMap<Box<[T]>, ListRange>,
}

impl<T> Default for InternedLists<T> {
    fn default() -> Self {
        Self {
            all: Vec::new(),
            ranges: HashMap::new(),
        }
    }
}

impl<T: Clone + Eq + Hash> InternedLists<T> {
    fn intern(&mut self, list: &[T]) -> ListRange {
        if let Some(&range) = self.ranges.get(list) {
            return range;
        }
        let from = index(self.all.len());
        self.all.extend_from_slice(list);
        let place = ListRange {
            from,
            to: index(self.all.len()),
        };
        self.ranges.insert(list.into(), place);
        place
    }

    /// Stores the list, unless it is empty.
    fn add(&mut self, list: &[T]) -> Option<ListRange> {
        if list.is_empty() { None } else { Some(self.intern(list)) }
    }

    /// Stores the list, unless it is empty or the index has already checked it.
    fn add_unless_indexed(&mut self, list: &[T], is_indexed: bool) -> Option<ListRange> {
        if is_indexed { None } else { self.add(list) }
    }
}

fn index(at: usize) -> u32 {
    u32::try_from(at).unwrap_or(u32::MAX)
}

impl ChecksBuilder {
    /// Adds the checks for these conditions, except those that the index has already made. `seed` makes sure that the
    /// shares of different routes select different clients.
    pub(super) fn add(&mut self, when: &Conditions, indexed: IndexedConditions, seed: u64) -> ListRange {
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
        } = when;

        let mut share_check = None;
        if let Some(share) = *share {
            share_check = Some(ConditionCheck::Share(index(self.shares.len())));
            self.shares.push((share, seed));
        }

        let checks = [
            self.listeners
                .add_unless_indexed(listeners, indexed.listener)
                .map(ConditionCheck::Listener),
            scheme.map(ConditionCheck::Scheme),
            self.hosts.add(server_names).map(ConditionCheck::ServerName),
            self.hosts
                .add_unless_indexed(hosts, indexed.host)
                .map(ConditionCheck::Host),
            self.paths
                .add_unless_indexed(paths, indexed.path)
                .map(ConditionCheck::Path),
            self.methods.add(methods).map(ConditionCheck::Method),
            self.path_regexes
                .add(path_regex.as_slice())
                .map(ConditionCheck::PathRegex),
            self.headers.add(headers).map(ConditionCheck::Header),
            self.names.add(cookies).map(ConditionCheck::Cookie),
            self.names.add(queries).map(ConditionCheck::Query),
            self.user_agents.add(user_agents).map(ConditionCheck::UserAgent),
            self.clients.add(clients).map(ConditionCheck::Client),
            self.regions.add(regions).map(ConditionCheck::Region),
            self.domains.add(domains).map(ConditionCheck::Domain),
            self.ports.add(ports).map(ConditionCheck::Port),
            self.regions.add(exit_regions).map(ConditionCheck::ExitRegion),
            self.times.add(times).map(ConditionCheck::Time),
            // Claims come late, because a signature has to be verified for them.
            self.names.add(claims).map(ConditionCheck::Claim),
            self.add_groups(any, seed).map(ConditionCheck::Any),
            self.add_groups(not, seed).map(ConditionCheck::Not),
            // The share comes last, so that it is drawn only for requests that match otherwise.
            share_check,
        ];

        let checks: Vec<ConditionCheck> = checks.into_iter().flatten().collect();
        self.checks.intern(&checks)
    }

    fn add_groups(&mut self, conditions: &[Conditions], seed: u64) -> Option<ListRange> {
        let groups: Vec<ListRange> = conditions
            .iter()
            .map(|condition| self.add(condition, IndexedConditions::default(), seed))
            .collect();
        self.groups.add(&groups)
    }

    pub(super) fn build(self) -> ConditionChecks {
        ConditionChecks {
            checks: self.checks.all.into(),
            groups: self.groups.all.into(),
            listeners: self.listeners.all.into(),
            hosts: self.hosts.all.into(),
            paths: self.paths.all.into(),
            path_regexes: self.path_regexes.all.into(),
            methods: self.methods.all.into(),
            headers: self.headers.all.into(),
            names: self.names.all.into(),
            user_agents: self.user_agents.all.into(),
            clients: self.clients.all.into(),
            regions: self.regions.all.into(),
            domains: self.domains.all.into(),
            ports: self.ports.all.into(),
            times: self.times.all.into(),
            shares: self.shares.into(),
        }
    }
}

impl ConditionChecks {
    /// Returns whether all checks of a list hold.
    pub(super) fn all_hold<F: RequestFacts + ?Sized>(&self, list: ListRange, facts: &F, rng: &mut Rng) -> bool {
        list_items(&self.checks, list)
            .iter()
            .all(|&check| self.check_holds(check, facts, rng))
    }

    fn has_host(&self, list: ListRange, name: &[u8]) -> bool {
        list_items(&self.hosts, list)
            .iter()
            .any(|host| glob::matches_pattern(host.as_str().as_bytes(), name, true))
    }

    fn check_holds<F: RequestFacts + ?Sized>(&self, check: ConditionCheck, facts: &F, rng: &mut Rng) -> bool {
        match check {
            ConditionCheck::Listener(list) => list_items(&self.listeners, list).contains(facts.listener()),
            ConditionCheck::Scheme(scheme) => scheme == facts.scheme(),
            ConditionCheck::ServerName(list) => facts.server_name().is_some_and(|name| self.has_host(list, name)),
            ConditionCheck::Host(list) => facts.head().is_some_and(|head| self.has_host(list, head.host())),
            ConditionCheck::Path(list) => facts.head().is_some_and(|head| self.has_path(list, head.path)),
            ConditionCheck::PathRegex(list) => facts.head().is_some_and(|head| self.has_path_regex(list, head.path)),
            ConditionCheck::Method(list) => facts.head().is_some_and(|head| self.has_method(list, head.method)),
            ConditionCheck::Header(list) => facts.head().is_some() && self.has_header(list, facts),
            ConditionCheck::Cookie(list) => facts.head().is_some() && self.has_cookie(list, facts),
            ConditionCheck::Query(list) => facts.head().is_some_and(|head| self.has_parameter(list, head)),
            ConditionCheck::Claim(list) => self.has_claim(list, facts),
            ConditionCheck::UserAgent(list) => facts.head().is_some() && self.has_user_agent(list, facts),
            ConditionCheck::Client(list) => has_client(list_items(&self.clients, list), facts),
            ConditionCheck::Region(list) => facts
                .region()
                .is_some_and(|region| list_items(&self.regions, list).contains(region)),
            ConditionCheck::Domain(list) => has_domain(list_items(&self.domains, list), facts),
            ConditionCheck::Port(list) => facts
                .destination()
                .is_some_and(|to| list_items(&self.ports, list).contains(&to.address.port)),
            ConditionCheck::ExitRegion(list) => {
                let region = facts.destination().and_then(|to| to.exit_region.as_ref());
                region.is_some_and(|region| list_items(&self.regions, list).contains(region))
            }
            ConditionCheck::Time(list) => facts.assumed_chance().unwrap_or_else(|| {
                let now = facts.now();
                list_items(&self.times, list).iter().any(|window| window.holds(now))
            }),
            ConditionCheck::Any(list) => self.any_group_holds(list, facts, rng),
            ConditionCheck::Not(list) => match facts.as_written() {
                // An exception opens only the spelling that it names.
                Some(written) => !self.any_group_holds(list, written, rng),
                None => !self.any_group_holds(list, facts, rng),
            },
            ConditionCheck::Share(position) => facts.assumed_chance().unwrap_or_else(|| {
                let (share, seed) = self.shares[position as usize];
                is_in_share(share, facts.client(), seed, rng)
            }),
        }
    }

    fn any_group_holds<F: RequestFacts + ?Sized>(&self, list: ListRange, facts: &F, rng: &mut Rng) -> bool {
        list_items(&self.groups, list)
            .iter()
            .any(|&group| self.all_hold(group, facts, rng))
    }

    fn has_path(&self, list: ListRange, path: &[u8]) -> bool {
        list_items(&self.paths, list)
            .iter()
            .any(|pattern| glob::matches_pattern(pattern.as_str().as_bytes(), path, false))
    }

    fn has_path_regex(&self, list: ListRange, path: &[u8]) -> bool {
        list_items(&self.path_regexes, list)
            .iter()
            .any(|regex| regex.is_match(path))
    }

    fn has_method(&self, list: ListRange, method: &[u8]) -> bool {
        list_items(&self.methods, list)
            .iter()
            .any(|listed| listed.as_str().as_bytes() == method)
    }

    fn has_header<F: RequestFacts + ?Sized>(&self, list: ListRange, facts: &F) -> bool {
        list_items(&self.headers, list)
            .iter()
            .any(|named| facts.has_field(named.name.as_str(), &mut |value| matches_value(named, value)))
    }

    fn has_cookie<F: RequestFacts + ?Sized>(&self, list: ListRange, facts: &F) -> bool {
        list_items(&self.names, list).iter().any(|named| {
            facts.has_field("cookie", &mut |field| {
                find_cookie(field, named.name.as_bytes()).is_some_and(|value| matches_value(named, value))
            })
        })
    }

    fn has_parameter(&self, list: ListRange, head: RequestTarget<'_>) -> bool {
        list_items(&self.names, list).iter().any(|named| {
            parameter_values(head.query(), named.name.as_bytes())
                .any(|value| matches_value(named, &decode_form_value(value)))
        })
    }

    fn has_claim<F: RequestFacts + ?Sized>(&self, list: ListRange, facts: &F) -> bool {
        list_items(&self.names, list)
            .iter()
            .any(|named| facts.has_claim(&named.name, &mut |value| matches_value(named, value)))
    }

    fn has_user_agent<F: RequestFacts + ?Sized>(&self, list: ListRange, facts: &F) -> bool {
        list_items(&self.user_agents, list).iter().any(|part| {
            facts.has_field("user-agent", &mut |value| {
                memmem::find(value, part.as_bytes()).is_some()
            })
        })
    }
}

impl Conditions {
    /// Returns whether a path is among those that the conditions name, whatever `not` leaves out.
    pub(super) fn includes_path(&self, path: &[u8]) -> bool {
        let matches = |pattern: &PathPattern| glob::matches_pattern(pattern.as_str().as_bytes(), path, false);
        (self.paths.is_empty() || self.paths.iter().any(matches))
            && self.path_regex.as_ref().is_none_or(|regex| regex.is_match(path))
            && (self.any.is_empty() || self.any.iter().any(|when| when.includes_path(path)))
    }
}

fn list_items<T>(all: &[T], list: ListRange) -> &[T] {
    &all[list.from as usize..list.to as usize]
}

fn is_in_share(share: TrafficShare, client: IpAddr, seed: u64, rng: &mut Rng) -> bool {
    let number = match share.of {
        ShareBasis::Requests => rng.bits(),
        ShareBasis::Clients => match client.to_canonical() {
            IpAddr::V4(ip) => xxh3_64_with_seed(&ip.octets(), seed),
            IpAddr::V6(ip) => xxh3_64_with_seed(&ip.octets(), seed),
        },
    };
    share.percent.holds(number)
}

fn matches_value<N>(named: &NamedMatcher<N>, value: &[u8]) -> bool {
    let is_match = |pattern: &TextPattern| glob::matches_pattern(pattern.as_str().as_bytes(), value, named.ignore_case);
    named.values.is_empty() || named.values.iter().any(is_match)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_share_equal_checks() {
        let when = |range: &str| Conditions {
            methods: vec!["GET".parse().unwrap(), "HEAD".parse().unwrap()],
            clients: vec![range.parse().unwrap()],
            ..Conditions::default()
        };
        let mut builder = ChecksBuilder::default();
        let first = builder.add(&when("10.0.0.0/8"), IndexedConditions::default(), 1);
        assert_eq!(builder.add(&when("10.0.0.0/8"), IndexedConditions::default(), 2), first);
        assert_ne!(
            builder.add(&when("192.0.2.0/24"), IndexedConditions::default(), 3),
            first
        );
        let checks = builder.build();
        assert_eq!(
            (checks.checks.len(), checks.methods.len(), checks.clients.len()),
            (4, 2, 2)
        );
    }

    #[test]
    fn indexed_conditions_are_not_checked_again() {
        let when = Conditions {
            hosts: vec!["a.example".parse().unwrap()],
            ..Conditions::default()
        };
        let checked = IndexedConditions {
            host: true,
            ..IndexedConditions::default()
        };
        let no_checks = ListRange::default();
        assert_eq!(ChecksBuilder::default().add(&when, checked, 1), no_checks);
        assert_ne!(
            ChecksBuilder::default().add(&when, IndexedConditions::default(), 1),
            no_checks
        );
    }

    #[test]
    fn each_route_selects_its_own_share_of_clients() {
        let share = TrafficShare {
            percent: crate::model::Percent::new(50.0).unwrap(),
            of: ShareBasis::Clients,
        };
        let when = Conditions {
            share: Some(share),
            ..Conditions::default()
        };
        let mut builder = ChecksBuilder::default();
        assert_ne!(
            builder.add(&when, IndexedConditions::default(), 1),
            builder.add(&when, IndexedConditions::default(), 2)
        );
    }
}
