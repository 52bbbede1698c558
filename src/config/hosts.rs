//! Warnings about the hosts of routes: logins that another host avoids, hosts without a certificate, and hosts of
//! labels that get no requests.

use std::collections::HashSet;
use std::{iter, ptr};

use evenkeel_control::discovery::is_route_of_label;
use evenkeel_core::model::{Catalog, Conditions, FinalAction, HostPattern, PoolName, Route, Scheme};
use evenkeel_core::route::{EndSearch, Table, matches_pattern};
use evenkeel_core::settings::DocumentReader;
use evenkeel_proxy::{ListenerSettings, Protocol};

use crate::peer::PeerSettings;

/// Stands for the hosts that no route names.
pub(super) const OTHER_HOST: &str = "other-host.invalid";

/// A way in which HTTP requests arrive. A file with only a catalog has no listeners.
#[derive(Clone, Copy)]
struct Entrance<'p> {
    listener: Option<&'p ListenerSettings>,
    scheme: Scheme,
}

impl Entrance<'_> {
    /// Narrows `when` to the requests for `host` that arrive at this listener with this scheme. Returns `None` if
    /// `when` requires another listener or scheme.
    fn restrict(self, when: &Conditions, host: &HostPattern) -> Option<Conditions> {
        if when.scheme.is_some_and(|scheme| scheme != self.scheme) {
            return None;
        }

        let listeners = match self.listener {
            None => when.listeners.clone(),
            Some(ListenerSettings { name, .. }) if when.listeners.is_empty() || when.listeners.contains(name) => {
                vec![name.clone()]
            }
            Some(_) => return None,
        };
        let server_names = if self.scheme.is_secure() {
            vec![host.clone()]
        } else {
            Vec::new()
        };

        Some(Conditions {
            listeners,
            scheme: Some(self.scheme),
            hosts: vec![host.clone()],
            server_names,
            ..when.clone()
        })
    }
}

/// The pool that gets a request.
#[derive(Clone, Copy, Eq, Hash, PartialEq)]
enum ReachedPool<'p> {
    Named(&'p PoolName),
    /// The pool of a listener that is not in this file.
    OfUnknownListener,
}

/// The routes of a catalog with the ways in which requests reach them.
struct Hosts<'p> {
    peer: &'p PeerSettings,
    catalog: &'p Catalog,
    /// The enabled routes, in the order in which they are checked.
    routes: Vec<&'p Route>,
    entrances: Vec<Entrance<'p>>,
    other_host: HostPattern,
}

/// Warns of routes whose hosts do not work as they seem to. `table` has the routes of the peer's catalog.
pub(super) fn warn_of_hosts(reader: &mut DocumentReader, peer: &PeerSettings, table: &Table) {
    let Ok(other_host) = OTHER_HOST.parse() else { return };
    let hosts = Hosts {
        peer,
        catalog: &peer.catalog,
        routes: table.entries().iter().map(|entry| &entry.route).collect(),
        entrances: find_entrances(&peer.proxy.listeners),
        other_host,
    };

    hosts.warn_of_avoided_logins(reader, &EndSearch::new(table));

    // A search has a limited number of steps, and the first one may have used them up.
    let search = EndSearch::new(table);
    if let Some(route) = hosts.find_route_that_hides_labels(&search) {
        let message = "it takes the requests for all hosts, so containers with the label evenkeel.host get none; give \
                       it priority = 65535";
        warn_of_route(reader, route, message);
    }
    hosts.warn_of_missing_certificates(reader, &search);
}

fn warn_of_route(reader: &mut DocumentReader, route: &Route, message: impl Into<String>) {
    reader.warn(&format!("route \"{}\"", route.name), message);
}

fn find_entrances(listeners: &[ListenerSettings]) -> Vec<Entrance<'_>> {
    const SCHEMES: [Scheme; 2] = [Scheme::Http, Scheme::Https];

    if listeners.is_empty() {
        return SCHEMES.map(|scheme| Entrance { listener: None, scheme }).to_vec();
    }

    let mut entrances = Vec::new();
    for listener in listeners {
        for scheme in SCHEMES {
            if matches!(listener.protocol, Protocol::Http(_)) && listener.may_have_scheme(scheme) {
                entrances.push(Entrance {
                    listener: Some(listener),
                    scheme,
                });
            }
        }
    }
    entrances
}

impl<'p> Hosts<'p> {
    /// Warns of logins that a client avoids by asking for another host.
    fn warn_of_avoided_logins(&self, reader: &mut DocumentReader, search: &EndSearch<'p>) {
        for (position, route) in self.routes.iter().enumerate() {
            if !is_protecting(route) {
                continue;
            }

            let bypass = self.check_login_for_bypass(search, position);
            if !search.has_steps_left() {
                let message = "there are too many routes to check whether other hosts avoid this and later logins";
                warn_of_route(reader, route, message);
                return;
            }
            if let Some(message) = bypass {
                warn_of_route(reader, route, message);
            }
        }
    }

    /// Warns of hosts that are redirected to HTTPS and have no certificate, at most once for each route.
    fn warn_of_missing_certificates(&self, reader: &mut DocumentReader, search: &EndSearch<'p>) {
        if !self.routes.iter().any(|route| route.is_redirect_to_https()) {
            return;
        }

        let mut seen = HashSet::new();
        for route in &self.routes {
            if matches!(route.then.end, Some(FinalAction::Refuse(_))) {
                continue;
            }

            for host in route.when.named_hosts() {
                if host.as_str().contains('*') {
                    continue;
                }
                let is_new_host = seen.insert(host);
                if !is_new_host {
                    continue;
                }

                if self.is_redirected(search, host)
                    && let Some(message) = self.peer.describe_missing_certificate(self.catalog, host.as_str())
                {
                    warn_of_route(reader, route, format!("clients are redirected to HTTPS, but {message}"));
                    break;
                }
            }
        }
    }

    /// Returns a warning if a client can bypass the login of `self.routes[position]`: by asking for a host that the
    /// login does not cover, the client reaches the same pool.
    fn check_login_for_bypass(&self, search: &EndSearch<'p>, position: usize) -> Option<String> {
        let login_route = self.routes[position];
        let login_hosts = login_route.when.named_hosts();
        // The requests for a dashboard reach no pool.
        if login_route.then.dashboard.is_some() || login_hosts.is_empty() {
            return None;
        }

        let protected = self.find_protected_pools(search, position, &login_hosts);
        let hosts_of_protected_pools = self
            .routes
            .iter()
            .copied()
            .filter(|&route| self.forwards_to_any(route, &protected))
            .flat_map(|route| route.when.named_hosts());

        // Try requests like those that need the login, but at every listener and for other hosts: first a host that no
        // route names, then the hosts of the routes to the protected pools.
        let similar_requests = Conditions {
            any: Vec::new(),
            listeners: Vec::new(),
            ..login_route.when.clone()
        };
        let needs_login = |host: &HostPattern| login_hosts.iter().any(|pattern| matches_host(pattern, host));
        iter::once(&self.other_host)
            .chain(hosts_of_protected_pools)
            .filter(|host| !needs_login(host))
            .find_map(|host| self.find_bypass_for_host(search, &similar_requests, host, &protected))
    }

    fn forwards_to_any(&self, route: &'p Route, pools: &HashSet<ReachedPool<'p>>) -> bool {
        self.pool_of(route)
            .is_some_and(|pool| pools.contains(&ReachedPool::Named(pool)))
    }

    /// Returns the pools that requests for `hosts` reach after they pass the login of `self.routes[position]`.
    fn find_protected_pools(
        &self,
        search: &EndSearch<'p>,
        position: usize,
        hosts: &[&HostPattern],
    ) -> HashSet<ReachedPool<'p>> {
        let login = self.routes[position];
        // A request that ends at an earlier route never gets to the login, so its pool does not count as protected.
        let is_behind_login =
            |final_route: &Route| self.routes[position..].iter().any(|later| ptr::eq(*later, final_route));

        let mut protected = HashSet::new();
        for &entrance in &self.entrances {
            for when in hosts.iter().filter_map(|host| entrance.restrict(&login.when, host)) {
                for final_route in find_final_routes(search, &when) {
                    // Without a final route, the request passes all routes and goes to the pool of the listener.
                    if final_route.is_none_or(is_behind_login)
                        && let Some(pool) = self.pool_at(entrance, final_route)
                    {
                        protected.insert(pool);
                    }
                }
            }
        }
        protected
    }

    /// Returns a warning if requests for `host` that match `when` can reach a `protected` pool without any login.
    fn find_bypass_for_host(
        &self,
        search: &EndSearch<'p>,
        when: &Conditions,
        host: &HostPattern,
        protected: &HashSet<ReachedPool<'p>>,
    ) -> Option<String> {
        for &entrance in &self.entrances {
            let Some(requests) = entrance.restrict(when, host) else {
                continue;
            };

            // The search leaves out the requests that match a protecting route.
            for final_route in search.find(&requests, is_protecting) {
                if let Some(pool) = self.pool_at(entrance, final_route)
                    && protected.contains(&pool)
                {
                    return Some(self.describe_bypass(host, entrance, final_route, pool));
                }
            }
        }
        None
    }

    /// Formats the warning that requests for `host` reach `pool` without a login.
    fn describe_bypass(
        &self,
        host: &HostPattern,
        entrance: Entrance<'_>,
        final_route: Option<&Route>,
        pool: ReachedPool<'_>,
    ) -> String {
        let host = if *host == self.other_host {
            "any other host"
        } else {
            host.as_str()
        };
        let pool = match pool {
            ReachedPool::Named(name) => format!("pool \"{name}\""),
            ReachedPool::OfUnknownListener => "its pool".to_owned(),
        };
        let way = match (final_route, entrance.listener) {
            (Some(route), _) => format!("by route \"{}\"", route.name),
            (None, Some(listener)) => format!("as the pool of listener \"{}\"", listener.name),
            (None, None) => "as the pool of the listener".to_owned(),
        };

        format!(
            "requests for {host} reach {pool} without this login, {way}; give the site a pool that only this route \
             leads to, or require the login for the other hosts too"
        )
    }

    /// Returns the pool that gets the requests at a final route, or that of the listener if there is no such route.
    fn pool_at(&self, entrance: Entrance<'p>, end: Option<&'p Route>) -> Option<ReachedPool<'p>> {
        match (end, entrance.listener) {
            (Some(route), _) => self.pool_of(route).map(ReachedPool::Named),
            (None, Some(listener)) if listener.pool.is_none() => None,
            (None, Some(listener)) => Some(ReachedPool::Named(&listener.pool)),
            (None, None) => Some(ReachedPool::OfUnknownListener),
        }
    }

    /// Returns the pool to which a route forwards.
    fn pool_of(&self, route: &'p Route) -> Option<&'p PoolName> {
        let Some(node) = route.then.node() else {
            return route.then.destination_pool();
        };
        let mut nodes = self.catalog.nodes();
        nodes
            .find(|(_, candidate)| candidate.id == *node)
            .map(|(pool, _)| &pool.name)
    }

    /// Returns the final routes that the requests for a host may reach at an entrance.
    fn find_ends(&self, search: &EndSearch<'p>, entrance: Entrance<'_>, host: &HostPattern) -> Vec<Option<&'p Route>> {
        entrance
            .restrict(&Conditions::default(), host)
            .map(|when| find_final_routes(search, &when))
            .unwrap_or_default()
    }

    /// Returns a catch-all route that takes all requests before they reach the routes generated from Docker labels.
    /// Returns `None` if there is no such route, or if labels are not used.
    fn find_route_that_hides_labels(&self, search: &EndSearch<'p>) -> Option<&'p Route> {
        let reads_labels = self
            .peer
            .sources
            .iter()
            .any(|source| source.source(&self.peer.id).kind() == "docker");
        let uses_labels = reads_labels || self.routes.iter().any(|route| is_route_of_label(route));
        if !uses_labels {
            return None;
        }

        // The labels are hidden only if every listener and scheme has a catch-all route.
        let mut catch_all_routes = Vec::new();
        for &entrance in &self.entrances {
            let catch_all = self.find_catch_all_route(search, entrance)?;
            let comes_after_labels = catch_all.priority == u16::MAX;
            if comes_after_labels {
                return None;
            }
            catch_all_routes.push(catch_all);
        }

        catch_all_routes.into_iter().find(|route| !route.is_redirect_to_https())
    }

    /// Returns the last route that requests for an unknown host can reach at an entrance. Returns `None` if some of
    /// these requests pass all routes and go to the pool of the listener.
    fn find_catch_all_route(&self, search: &EndSearch<'p>, entrance: Entrance<'_>) -> Option<&'p Route> {
        self.find_ends(search, entrance, &self.other_host).pop().flatten()
    }

    /// Returns true if requests for a host may be redirected to HTTPS at this peer, and not at a proxy before it.
    fn is_redirected(&self, search: &EndSearch<'p>, host: &HostPattern) -> bool {
        let is_direct = |listener: &ListenerSettings| listener.trusted_proxies.is_empty();
        self.entrances
            .iter()
            .filter(|entrance| !entrance.scheme.is_secure() && entrance.listener.is_none_or(is_direct))
            .flat_map(|&entrance| self.find_ends(search, entrance, host))
            .flatten()
            .any(Route::is_redirect_to_https)
    }
}

/// Returns all final routes that requests with these conditions may reach; `None` stands for the listener's pool.
fn find_final_routes<'p>(search: &EndSearch<'p>, when: &Conditions) -> Vec<Option<&'p Route>> {
    search.find(when, |_| false)
}

pub(super) fn matches_host(pattern: &HostPattern, host: &HostPattern) -> bool {
    matches_pattern(pattern.as_str().as_bytes(), host.as_str().as_bytes(), true)
}

/// Returns true if a route lets only some users pass.
pub(super) fn is_protecting(route: &Route) -> bool {
    route.then.login.is_some() || route.then.check.is_some()
}
