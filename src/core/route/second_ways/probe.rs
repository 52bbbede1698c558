//! Routes one request of a stranger, and notes what it reaches and what protects it.

use std::net::{IpAddr, Ipv4Addr};

use jiff::Timestamp;

use super::super::facts::{RequestFacts, RequestTarget, Undecrypted};
use super::super::path;
use super::super::protections::{ListenerRequest, Pools, RoutedRequest, find_pool};
use super::super::rewrites::served_path;
use super::super::table::{RouteDecision, RouteEntry, Table};
use super::backends::Backends;
use super::guard::Guard;
use super::visits::{Example, ExampleVisit, Reached};
use super::wishes::Wish;
use super::{Entrance, OTHER_HOST, WaySearch};
use crate::model::{
    ClientPattern, Conditions, FinalAction, ListName, ListenerName, NamedMatcher, NodeId, PoolName, RegionName, Scheme,
    TextPattern,
};
use crate::sys::Rng;

/// An address from the range for benchmarks (RFC 2544), which nobody permits on purpose.
const STRANGER: IpAddr = IpAddr::V4(Ipv4Addr::new(198, 19, 255, 77));

/// The properties of a request or a connection.
#[derive(Clone, Copy)]
struct Probe<'p> {
    entrance: &'p Entrance,
    host: &'p str,
    /// `None` for a connection.
    head: Option<RequestTarget<'p>>,
    /// The conditions that it meets on purpose.
    wanted: &'p [&'p Conditions],
}

impl Probe<'_> {
    /// Returns the innermost condition on the address of the client.
    fn wanted_client(&self) -> Option<&ClientPattern> {
        self.wanted.iter().rev().find_map(|when| when.clients.first())
    }
}

/// The pools of a catalog, for requests at one entrance.
struct PoolsAt<'p>(&'p Entrance, &'p Backends<'p>);

/// Returns true if an HTTPS listener does not decrypt the connections for a name.
pub(super) fn is_passed_through(table: &Table, entrance: &Entrance, host: &str) -> bool {
    if !table.has_passthrough() || !entrance.has_tls {
        return false;
    }
    let connection = Probe {
        entrance,
        host,
        head: None,
        wanted: &[],
    };
    let decision = table
        .find_past_rejections(&connection, &mut Rng::from_seed(0))
        .decision();
    decision.end.is_some_and(|end| end.route.then.is_passthrough())
}

impl<'a> WaySearch<'a> {
    /// Routes a request that meets these wishes. Returns its routes, and its visit if it reaches a backend.
    pub(super) fn send(
        &self,
        example: Example<'a, '_>,
        wishes: &[&Wish<'a>],
    ) -> (RouteDecision, Option<ExampleVisit<'a>>) {
        let Some(probes_left) = self.probes_left.get().checked_sub(1) else {
            return (RouteDecision::default(), None);
        };
        self.probes_left.set(probes_left);

        let way = &self.ways[example.way];
        let host = &self.hosts[way.host].name;
        let wanted: Vec<&Conditions> = wishes.iter().flat_map(|wish| &wish.groups).copied().collect();
        let target = build_target(example.client_path, &wanted);
        let head = RequestTarget {
            method: example.method.as_bytes(),
            authority: host.as_bytes(),
            target: &target,
            path: example.client_path,
        };
        let probe = Probe {
            entrance: way.entrance,
            host,
            head: (!way.is_connection).then_some(head),
            wanted: &wanted,
        };

        let decision = self
            .table
            .find_past_rejections(&probe, &mut Rng::from_seed(0))
            .decision();
        let mut visit = self.follow(example, &probe, &decision);
        if let Some(visit) = &mut visit {
            visit.exceptions.extend(wishes.iter().filter_map(|wish| wish.exception));
        }
        (decision, visit)
    }

    /// Finds what a routed request reaches, and its guards.
    fn follow(
        &self,
        example: Example<'a, '_>,
        probe: &Probe<'_>,
        decision: &RouteDecision,
    ) -> Option<ExampleVisit<'a>> {
        let Example {
            way,
            method,
            client_path,
        } = example;
        let served = served_path(decision, client_path)?;
        let pools = PoolsAt(probe.entrance, &self.backends);
        let mut reaches = self.find_reached(decision, &pools, method, &served);
        if reaches.is_empty() {
            return None;
        }

        let request = RoutedRequest {
            table: self.table,
            decision,
            facts: probe,
            target: &path::to_encoded(&served),
            pools: &pools,
            rng: &Rng::from_seed(0),
        };
        let missing = request.find_missing_protections();
        let added = missing.of_request.iter().map(|protection| &protection.entry);
        let route_of = |entry: &RouteEntry| self.table.route_at(entry.position());
        let mut guards: Vec<Guard<'a>> = decision
            .entries()
            .chain(added)
            .flat_map(|entry| Guard::from_route(route_of(entry)))
            .collect();
        guards.extend(self.find_certificate_guard(probe, decision));

        // The data plane protects such a substitute itself.
        reaches.retain(|reached| !reached.is_substitute || missing.of_fallback.is_empty());
        Some(ExampleVisit {
            way,
            method,
            client_path: client_path.to_vec(),
            end: decision.end.as_deref().map(route_of),
            guards,
            reaches,
            exceptions: Vec::new(),
            shows_intent: true,
            can_be_open: !decision.is_second_way(),
            is_respelled: false,
        })
    }

    /// Returns the client certificates that a request needs, at its own listener or because of another one.
    fn find_certificate_guard(&self, probe: &Probe<'_>, decision: &RouteDecision) -> Option<Guard<'a>> {
        let entrance = probe.entrance;
        let Some(head) = probe.head else {
            // An HTTPS listener cannot ask for a certificate on a connection that it passes through.
            return (entrance.requires_certificate && !entrance.is_http).then(|| Guard::for_certificates(true));
        };
        let request = ListenerRequest {
            decision,
            head,
            listener_pool: &entrance.pool,
            has_tls: entrance.has_tls,
        };
        let https = self.https.iter().copied();

        if entrance.requires_certificate {
            // The listener also shows the public sites, because sites are at all listeners.
            let is_its_own = decision
                .end
                .as_ref()
                .is_none_or(|end| !end.route.when.listeners.is_empty());
            let is_meant = (is_its_own && !request.is_challenge()) || request.is_only_for_certificates(https);
            return Some(Guard::for_certificates(is_meant));
        }

        // A peer refuses requests only for the listeners that it has itself.
        let is_beside = |other: &&Entrance| other.machines.is_empty() || other.machines == entrance.machines;
        let counted = https.filter(|other| !other.requires_certificate || is_beside(other));
        request
            .lacks_client_certificate(counted)
            .then(|| Guard::for_certificates(false))
    }

    fn find_reached(&self, decision: &RouteDecision, pools: &dyn Pools, method: &str, served: &[u8]) -> Vec<Reached> {
        let fallback_pool = match decision.end.as_ref().and_then(|end| end.route.then.end.as_ref()) {
            Some(FinalAction::Forward(forward)) => forward.fallback.as_ref().map(|fallback| &fallback.pool),
            _ => None,
        };
        let all_pools = find_pool(decision, pools).into_iter().chain(fallback_pool);
        let mut reaches: Vec<Reached> = all_pools
            .flat_map(|pool| self.backends.of_pool(pool))
            .map(|&backend| Reached {
                backend,
                subfolder: Vec::new(),
                path: served.to_vec(),
                is_substitute: false,
            })
            .collect();

        if let Some(files) = decision.files()
            && let Some((backend, subfolder)) = self.backends.of_folder(&files.folder)
            && decision.dashboard().is_none()
            && method == "GET"
        {
            let substitute = files.substitute().map(|file| path::decode(file.as_bytes()));
            let requested = Some(served).filter(|file| !is_hidden(file));
            for (file, is_substitute) in [(requested, false), (substitute.as_deref(), true)] {
                reaches.extend(file.map(|file| Reached {
                    backend: *backend,
                    subfolder: subfolder.clone(),
                    path: [&subfolder[..], file].concat(),
                    is_substitute,
                }));
            }
        }
        reaches
    }
}

/// Returns true if no folder serves this file, because a name in its path begins with a dot.
fn is_hidden(file: &[u8]) -> bool {
    let rest = file.strip_prefix(b"/.well-known").unwrap_or(file);
    rest.windows(2).any(|pair| pair == b"/.")
}

fn build_target(client_path: &[u8], wanted: &[&Conditions]) -> Vec<u8> {
    let mut target = path::to_encoded(client_path);
    for (number, query) in wanted.iter().filter_map(|when| when.queries.first()).enumerate() {
        target.push(if number == 0 { b'?' } else { b'&' });
        target.extend_from_slice(format!("{}={}", query.name, example_value(query)).as_bytes());
    }
    target
}

fn example_value<N>(matcher: &NamedMatcher<N>) -> String {
    let pattern = matcher.values.first().map_or("*", TextPattern::as_str);
    pattern.replace('*', "1")
}

impl RequestFacts for Probe<'_> {
    fn listener(&self) -> &ListenerName {
        &self.entrance.listener
    }

    fn scheme(&self) -> Scheme {
        self.entrance.scheme
    }

    fn undecrypted(&self) -> Option<Undecrypted> {
        (self.entrance.is_http && self.head.is_none()).then_some(Undecrypted::Https)
    }

    fn server_name(&self) -> Option<&[u8]> {
        let has_name = self.entrance.has_tls || (!self.entrance.is_http && self.host != OTHER_HOST);
        has_name.then_some(self.host.as_bytes())
    }

    fn client(&self) -> IpAddr {
        match self.wanted_client() {
            Some(ClientPattern::Range(range)) => range.address(),
            _ => STRANGER,
        }
    }

    fn is_listed(&self, list: &ListName) -> bool {
        matches!(self.wanted_client(), Some(ClientPattern::List(name)) if name == list)
    }

    fn region(&self) -> Option<&RegionName> {
        self.wanted.iter().find_map(|when| when.regions.first())
    }

    fn now(&self) -> Timestamp {
        Timestamp::UNIX_EPOCH
    }

    fn assumed_chance(&self) -> Option<bool> {
        let needs_luck = |when: &&Conditions| when.share.is_some() || !when.times.is_empty();
        Some(self.wanted.iter().any(needs_luck))
    }

    fn head(&self) -> Option<RequestTarget<'_>> {
        self.head
    }

    fn has_field(&self, name: &str, is_it: &mut dyn FnMut(&[u8]) -> bool) -> bool {
        let mut values: Vec<String> = Vec::new();
        for when in self.wanted {
            let headers = when.headers.iter().filter(|header| header.name.as_str() == name);
            values.extend(headers.map(example_value));
            if name == "cookie" {
                let cookies = when.cookies.iter();
                values.extend(cookies.map(|cookie| format!("{}={}", cookie.name, example_value(cookie))));
            } else if name == "user-agent" {
                values.extend(when.user_agents.iter().map(ToString::to_string));
            }
        }
        values.iter().any(|value| is_it(value.as_bytes()))
    }
}

impl Pools for PoolsAt<'_> {
    fn of_listener(&self) -> &PoolName {
        &self.0.pool
    }

    fn of_node(&self, node: &NodeId) -> Option<&PoolName> {
        self.1.pool_of_node(node)
    }

    fn share_address(&self, one: &PoolName, other: &PoolName) -> bool {
        let of_other = self.1.of_pool(other);
        self.1.of_pool(one).iter().any(|backend| of_other.contains(backend))
    }
}
