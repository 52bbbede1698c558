//! Finds *second ways*: requests that reach a node address or a folder without the protections that the same path has
//! there on another way.
//!
//! The search makes requests of a stranger from the hosts, paths and other conditions of the routes (`examples.rs`,
//! `wishes.rs`), combines them (`visits.rs`), and routes them with the code of the data plane (`probe.rs`). So each
//! finding consists of two real requests.
//!
//! First it learns which backends (`backends.rs`) each way reaches. Then it asks for each path of a protected backend on
//! all ways to that backend, and compares their guards (`guard.rs`). Sites that share no backend are never compared.

mod backends;
mod examples;
mod guard;
mod probe;
mod visits;
mod wishes;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use self::backends::{BackendId, Backends};
use self::examples::{HostExamples, example_hosts, with_endings};
use self::guard::Guard;
pub use self::guard::GuardKind;
use self::visits::ExampleVisit;
use super::path;
use super::protections::HttpsListener;
use super::rewrites::find_sources;
use super::table::{HostRoutes, Table};
use crate::model::{Catalog, Conditions, FolderName, ListenerName, PoolName, Route, Scheme};

/// Stands for the hosts that no route names.
pub const OTHER_HOST: &str = "other-host.invalid";
/// Maximum number of requests in one search. A site needs some tens.
const PROBES_MAX: usize = 2_000_000;
/// Maximum number of findings for one host at one listener.
const FINDINGS_PER_WAY_MAX: usize = 32;

/// A listener with one of its schemes.
#[derive(Clone, Debug, PartialEq)]
pub struct Entrance {
    /// The name of the listener.
    pub listener: ListenerName,
    /// The scheme of its clients, which trusted proxies may report.
    pub scheme: Scheme,
    /// The pool of the listener.
    pub pool: PoolName,
    /// False for a `tcp` listener.
    pub is_http: bool,
    /// True if the listener ends TLS itself.
    pub has_tls: bool,
    /// True if clients need a certificate.
    pub requires_certificate: bool,
    /// The names in the certificates that the listener has or will get, such as `*.example.com`.
    pub certified_names: BTreeSet<String>,
    /// The peers and regions that a shared listener is limited to.
    pub machines: Vec<String>,
}

impl HttpsListener for &Entrance {
    fn requires_client_certificate(&self) -> bool {
        self.requires_certificate
    }

    fn pool(&self) -> &PoolName {
        &self.pool
    }

    fn serves_host(&self, host: &str) -> bool {
        let wildcard = host.split_once('.').map(|(_, rest)| format!("*.{rest}"));
        self.certified_names.contains(host.trim_matches(['[', ']']))
            || wildcard.is_some_and(|wildcard| self.certified_names.contains(&wildcard))
    }
}

/// One side of a second way.
#[derive(Clone, Debug)]
pub struct ExampleRequest<'a> {
    /// The listener and the scheme.
    pub entrance: &'a Entrance,
    /// The host, or the server name of a connection.
    pub host: String,
    /// The method and the path; `None`: a connection that the peer does not read.
    pub request: Option<(&'a str, String)>,
    /// The route with the destination; `None`: the pool of the listener.
    pub end: Option<&'a Route>,
}

/// Two requests for the same thing, of which only one meets a protection.
#[derive(Clone, Debug)]
pub struct SecondWay<'a> {
    /// The request without the protection.
    pub open: ExampleRequest<'a>,
    /// The request that meets it.
    pub protected: ExampleRequest<'a>,
    /// The kind of the protection.
    pub kind: GuardKind,
    /// The route with the protection; `None`: the listener has it.
    pub route: Option<&'a Route>,
    /// The node or the folder that both reach, as messages name it.
    pub backend: String,
}

/// The result of a search.
#[derive(Debug, Default)]
pub struct SecondWays<'a> {
    /// The second ways that no route calls intended.
    pub found: Vec<SecondWay<'a>>,
    /// True if the search has stopped at its limit.
    pub is_incomplete: bool,
}

/// The requests for one host at one entrance, or the connections for one server name.
struct Way<'a> {
    entrance: &'a Entrance,
    /// Position in [`WaySearch::hosts`].
    host: usize,
    is_connection: bool,
}

/// A method and a path at a backend.
type Place<'a> = (Vec<u8>, &'a str);

/// The ways to one backend.
#[derive(Default)]
struct WaysToBackend<'a> {
    /// The positions of the ways, each with the subfolder of the backend that it shows.
    ways: BTreeSet<(usize, Vec<u8>)>,
    visits: BTreeMap<Place<'a>, Vec<ExampleVisit<'a>>>,
}

struct WaySearch<'a> {
    table: &'a Table,
    backends: Backends<'a>,
    hosts: Vec<HostExamples<'a>>,
    ways: Vec<Way<'a>>,
    /// The HTTPS listeners; empty if none of them requires client certificates.
    https: Vec<&'a Entrance>,
    probes_left: Cell<usize>,
}

/// Finds the second ways of a catalog. `table` has its routes, and `roots` the absolute paths of its folders.
pub fn find_second_ways<'a>(
    catalog: &'a Catalog,
    table: &'a Table,
    entrances: &'a [Entrance],
    roots: &HashMap<FolderName, String>,
) -> SecondWays<'a> {
    let is_guard = |route: &Route| route.guards_content() || !route.when.clients.is_empty();
    let has_guards = table.entries().iter().any(|entry| is_guard(&entry.route))
        || entrances.iter().any(|entrance| entrance.requires_certificate);
    if !has_guards {
        return SecondWays::default();
    }

    let search = WaySearch::new(catalog, table, entrances, roots);
    let mut findings = Findings::default();
    for (backend, arrivals) in search.explore() {
        search.compare_ways(backend, arrivals, &mut findings);
    }

    SecondWays {
        found: findings.list,
        is_incomplete: search.probes_left.get() == 0,
    }
}

#[derive(Default)]
struct Findings<'a> {
    list: Vec<SecondWay<'a>>,
    count_by_way: HashMap<usize, usize>,
}

impl Findings<'_> {
    fn has_room(&self, way: usize) -> bool {
        self.count_by_way
            .get(&way)
            .is_none_or(|count| *count < FINDINGS_PER_WAY_MAX)
    }
}

impl<'a> WaySearch<'a> {
    fn new(
        catalog: &'a Catalog,
        table: &'a Table,
        entrances: &'a [Entrance],
        roots: &HashMap<FolderName, String>,
    ) -> Self {
        let is_https = |entrance: &&Entrance| entrance.is_http && entrance.has_tls;
        let mut https: Vec<&Entrance> = entrances.iter().filter(is_https).collect();
        if !https.iter().any(|entrance| entrance.requires_certificate) {
            https.clear();
        }

        let by_host = HostRoutes::new(table.entries(), |_| true);
        let hosts: Vec<HostExamples<'a>> = example_hosts(table, &https)
            .into_iter()
            .map(|name| {
                let positions = by_host.find_positions(name.as_bytes());
                HostExamples::new(name, positions.map(|position| table.route_at(position)))
            })
            .collect();

        let mut ways = Vec::new();
        for entrance in entrances {
            for (host, examples) in hosts.iter().enumerate() {
                // A host that is passed through has no HTTP requests.
                let is_connection = !entrance.is_http || probe::is_passed_through(table, entrance, &examples.name);
                if entrance.is_http || examples.name == OTHER_HOST || examples.is_server_name {
                    ways.push(Way {
                        entrance,
                        host,
                        is_connection,
                    });
                }
            }
        }

        Self {
            table,
            backends: Backends::new(catalog, roots),
            hosts,
            ways,
            https,
            probes_left: Cell::new(PROBES_MAX),
        }
    }

    /// Sends the example requests of each way, and sorts them by the backends that they reach.
    fn explore(&self) -> BTreeMap<BackendId, WaysToBackend<'a>> {
        let mut by_backend: BTreeMap<BackendId, WaysToBackend<'a>> = BTreeMap::new();
        for (position, way) in self.ways.iter().enumerate() {
            let host = &self.hosts[way.host];
            for (method, client_path) in host.requests(way.is_connection) {
                for visit in self.visit(position, method, client_path) {
                    for reached in &visit.reaches {
                        let arrivals = by_backend.entry(reached.backend).or_default();
                        arrivals.ways.insert((position, reached.subfolder.clone()));

                        let mut visit = visit.clone();
                        visit.shows_intent &= !reached.is_substitute;
                        let visits = arrivals.visits.entry((reached.path.clone(), method)).or_default();
                        visits.push(visit);
                    }
                }
            }
        }
        by_backend
    }

    /// Asks for each known path of a backend on all ways to it, and notes the ways that lack a guard.
    fn compare_ways(&self, backend: BackendId, mut arrivals: WaysToBackend<'a>, findings: &mut Findings<'a>) {
        let is_guarded = |visits: &[ExampleVisit<'_>]| visits.iter().any(|visit| !visit.guards.is_empty());
        let guarded = arrivals.visits.iter().filter(|(_, visits)| is_guarded(visits));
        let guarded_paths: Vec<&[u8]> = guarded.map(|((served, _), _)| &served[..]).collect();
        if guarded_paths.is_empty() {
            return;
        }

        let known_paths = arrivals.visits.keys().map(|(served, _)| &served[..]);
        for served in with_endings(known_paths, &guarded_paths) {
            arrivals.visits.entry((served, "GET")).or_default();
        }

        // Findings need a way that the operator has not decided about.
        let mut undecided: HashSet<usize> = arrivals.ways.iter().map(|(way, _)| *way).collect();
        undecided.retain(|way| !self.hosts[self.ways[*way].host].is_second_way);

        for (place, mut visits) in arrivals.visits {
            undecided.retain(|way| findings.has_room(*way));
            if undecided.is_empty() || self.probes_left.get() == 0 {
                return;
            }

            for (way, subfolder) in &arrivals.ways {
                self.visit_place(*way, backend, subfolder, &place, &mut visits);
            }
            self.compare_visits(backend, &visits, findings);
        }
    }

    /// Adds the requests on one way that reach a place.
    fn visit_place(
        &self,
        way: usize,
        backend: BackendId,
        subfolder: &[u8],
        (served, method): &Place<'a>,
        visits: &mut Vec<ExampleVisit<'a>>,
    ) {
        let Some(wanted) = served.strip_prefix(subfolder).filter(|rest| rest.starts_with(b"/")) else {
            return;
        };
        let host = &self.hosts[self.ways[way].host];
        let is_folder = self.backends.is_folder(backend);

        let mut spellings = vec![wanted.to_vec()];
        if !is_folder {
            // An exception such as `not.path` is exact, and the node may not be.
            spellings.push(wanted.to_ascii_uppercase());
            spellings.dedup();
        }

        for (number, spelling) in spellings.into_iter().enumerate() {
            for client_path in find_client_paths(host, spelling) {
                for mut visit in self.visit(way, method, &client_path) {
                    let mut paths = visit.reaches.iter().filter(|reached| reached.backend == backend);
                    let is_same = |found: &[u8]| found == served || (number > 0 && path::is_same_page(found, served));
                    if !paths.any(|reached| !reached.is_substitute && is_same(&reached.path)) {
                        continue;
                    }

                    // `/PUBLIC` has the login of its site, which says nothing about `/public`.
                    visit.shows_intent &= number == 0;
                    visit.is_respelled = number > 0;
                    visits.push(visit);
                }
            }
        }
    }

    fn compare_visits(&self, backend: BackendId, visits: &[ExampleVisit<'a>], findings: &mut Findings<'a>) {
        let mut guards: Vec<(&Guard<'a>, &ExampleVisit<'a>)> = Vec::new();
        for visit in visits.iter().filter(|visit| visit.shows_intent) {
            for guard in &visit.guards {
                let is_known = guards.iter().any(|(known, _)| known.is_same(guard));
                if !is_known && guards.len() < FINDINGS_PER_WAY_MAX && guard.is_meant {
                    guards.push((guard, visit));
                }
            }
        }

        let mut reported = HashSet::new();
        for open in visits.iter().filter(|visit| visit.can_be_open) {
            for (number, (guard, protected)) in guards.iter().enumerate() {
                let is_exact = open.is_respelled && guard.route.is_some_and(|route| route.then.exact_paths);
                if is_exact || open.guards.iter().any(|own| own.covers(guard)) || !findings.has_room(open.way) {
                    continue;
                }
                if self.is_exception(open, guard, protected) {
                    continue;
                }
                if !reported.insert((open.way, open.end.map(|route| &route.name), number)) {
                    continue;
                }

                *findings.count_by_way.entry(open.way).or_default() += 1;
                findings.list.push(SecondWay {
                    open: self.describe(open),
                    protected: self.describe(protected),
                    kind: guard.kind(),
                    route: guard.route,
                    backend: self.backends.describe(backend).to_owned(),
                });
            }
        }
    }

    /// Returns true if the `open` request lacks a guard only because the guard itself lets such requests pass.
    fn is_exception(&self, open: &ExampleVisit<'a>, guard: &Guard<'a>, protected: &ExampleVisit<'a>) -> bool {
        let is_same_host = self.ways[open.way].host == self.ways[protected.way].host;
        let is_made_by_guard = |used: &&Conditions| {
            let made = guard.exceptions();
            // The exceptions of two routes of one host may overlap without being equal.
            made.contains(used) || (is_same_host && !made.is_empty())
        };
        open.exceptions.iter().any(is_made_by_guard)
    }

    fn describe(&self, visit: &ExampleVisit<'a>) -> ExampleRequest<'a> {
        let way = &self.ways[visit.way];
        let client_path = String::from_utf8_lossy(&path::to_encoded(&visit.client_path)).into_owned();
        ExampleRequest {
            entrance: way.entrance,
            host: self.hosts[way.host].name.clone(),
            request: (!way.is_connection).then_some((visit.method, client_path)),
            end: visit.end,
        }
    }
}

/// Returns the paths that the rewrites of a host may change to `served`, through at most two of them.
fn find_client_paths(host: &HostExamples<'_>, served: Vec<u8>) -> BTreeSet<Vec<u8>> {
    let mut paths = BTreeSet::new();
    for (number, (rewrite, _)) in host.rewrites.iter().enumerate() {
        for source in find_sources(rewrite, &served) {
            let earlier = host.rewrites[..number].iter().filter(|(_, is_final)| !is_final);
            paths.extend(earlier.flat_map(|(rewrite, _)| find_sources(rewrite, &source)));
            paths.insert(source);
        }
    }

    paths.insert(served);
    paths
}
