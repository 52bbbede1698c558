//! Warnings about the hosts of routes: logins that another host avoids, hosts without a certificate, and hosts of
//! labels that get no requests.

use std::collections::HashSet;
use std::{iter, ptr};

use evenkeel_control::discovery::is_route_of_label;
use evenkeel_core::model::{
    Catalog, Conditions, FinalAction, Forward, ForwardTarget, HostPattern, PoolName, Route, Scheme, TemplateSegment,
    TemplateVariable,
};
use evenkeel_core::route::{EndSearch, Table, matches_pattern};
use evenkeel_core::settings::DocumentReader;
use evenkeel_proxy::{ListenerSettings, Protocol};

use crate::peer::PeerSettings;

/// Stands for the hosts that no route names.
const OTHER_HOST: &str = "other-host.invalid";

/// A way in which HTTP requests arrive. A file with only a catalog has no listeners.
#[derive(Clone, Copy)]
struct Entrance<'p> {
    listener: Option<&'p ListenerSettings>,
    scheme: Scheme,
}

impl Entrance<'_> {
    /// Restricts conditions to the requests for a host that arrive here; `None` if none of these matches.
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

            let open_pool = self.describe_open_pool(search, position);
            if !search.has_steps_left() {
                let message = "there are too many routes to check whether other hosts avoid this and later logins";
                warn_of_route(reader, route, message);
                return;
            }
            if let Some(message) = open_pool {
                warn_of_route(reader, route, message);
            }
        }
    }

    /// Warns of hosts that are redirected to HTTPS and have no certificate, at most once for each route.
    fn warn_of_missing_certificates(&self, reader: &mut DocumentReader, search: &EndSearch<'p>) {
        if !self.routes.iter().any(|route| is_redirect_to_https(route)) {
            return;
        }

        let mut seen = HashSet::new();
        for route in &self.routes {
            if matches!(route.then.end, Some(FinalAction::Refuse(_))) {
                continue;
            }

            for host in named_hosts(&route.when) {
                if host.as_str().contains('*') || !seen.insert(host) {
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

    /// Describes a way on which requests for another host reach a pool that the route at this position protects.
    fn describe_open_pool(&self, search: &EndSearch<'p>, position: usize) -> Option<String> {
        let login = self.routes[position];
        let own_hosts = named_hosts(&login.when);
        // The requests for a dashboard reach no pool.
        if login.then.dashboard.is_some() || own_hosts.is_empty() {
            return None;
        }

        let protected = self.find_protected_pools(search, position, &own_hosts);
        let leads_to_protected = |route: &'p Route| {
            self.pool_of(route)
                .is_some_and(|pool| protected.contains(&ReachedPool::Named(pool)))
        };
        let hosts_of_protected_pools = self
            .routes
            .iter()
            .copied()
            .filter(|&route| leads_to_protected(route))
            .flat_map(|route| named_hosts(&route.when));

        let any_host = Conditions {
            any: Vec::new(),
            listeners: Vec::new(),
            ..login.when.clone()
        };
        let needs_login = |host: &HostPattern| own_hosts.iter().any(|own| matches_host(own, host));
        iter::once(&self.other_host)
            .chain(hosts_of_protected_pools)
            .filter(|host| !needs_login(host))
            .find_map(|host| self.find_open_way(search, &any_host, host, &protected))
    }

    /// Returns the pools that requests for these hosts reach after the login at this position.
    fn find_protected_pools(
        &self,
        search: &EndSearch<'p>,
        position: usize,
        hosts: &[&HostPattern],
    ) -> HashSet<ReachedPool<'p>> {
        let login = self.routes[position];
        // A route before the login ends the search for routes, so the login is not meant for its pool.
        let is_behind_login = |end: &Route| self.routes[position..].iter().any(|later| ptr::eq(*later, end));

        let mut protected = HashSet::new();
        for &entrance in &self.entrances {
            for when in hosts.iter().filter_map(|host| entrance.restrict(&login.when, host)) {
                for end in search.find(&when, |_| false) {
                    if end.is_none_or(is_behind_login)
                        && let Some(pool) = self.pool_at(entrance, end)
                    {
                        protected.insert(pool);
                    }
                }
            }
        }
        protected
    }

    /// Returns the warning for the first way on which requests for a host reach a protected pool without any login.
    fn find_open_way(
        &self,
        search: &EndSearch<'p>,
        when: &Conditions,
        host: &HostPattern,
        protected: &HashSet<ReachedPool<'p>>,
    ) -> Option<String> {
        for &entrance in &self.entrances {
            let Some(when) = entrance.restrict(when, host) else {
                continue;
            };

            for end in search.find(&when, is_protecting) {
                if let Some(pool) = self.pool_at(entrance, end)
                    && protected.contains(&pool)
                {
                    return Some(self.describe_open_way(host, entrance, end, pool));
                }
            }
        }
        None
    }

    fn describe_open_way(
        &self,
        host: &HostPattern,
        entrance: Entrance<'_>,
        end: Option<&Route>,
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
        let way = match (end, entrance.listener) {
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
        let Some(FinalAction::Forward(Forward { to, .. })) = &route.then.end else {
            return None;
        };
        match to {
            ForwardTarget::Pool(pool) => Some(pool),
            ForwardTarget::Node { node, .. } => self
                .catalog
                .nodes()
                .find(|(_, candidate)| candidate.id == *node)
                .map(|(pool, _)| &pool.name),
        }
    }

    /// Returns the final routes that the requests for a host may reach at an entrance.
    fn find_ends(&self, search: &EndSearch<'p>, entrance: Entrance<'_>, host: &HostPattern) -> Vec<Option<&'p Route>> {
        entrance
            .restrict(&Conditions::default(), host)
            .map(|when| search.find(&when, |_| false))
            .unwrap_or_default()
    }

    /// Returns a route that comes before those of labels and leaves them no requests, if containers may have labels.
    fn find_route_that_hides_labels(&self, search: &EndSearch<'p>) -> Option<&'p Route> {
        let reads_labels = self
            .peer
            .sources
            .iter()
            .any(|source| source.source(&self.peer.id).kind() == "docker");
        if !reads_labels && !self.routes.iter().any(|route| is_route_of_label(route)) {
            return None;
        }

        // The labels are hidden only if such a route ends the search at every entrance.
        let mut hiding = Vec::new();
        for &entrance in &self.entrances {
            let last_end = self.find_ends(search, entrance, &self.other_host).pop().flatten()?;
            if last_end.priority == u16::MAX {
                return None;
            }
            hiding.push(last_end);
        }

        hiding.into_iter().find(|route| !is_redirect_to_https(route))
    }

    /// Returns true if requests for a host may be redirected to HTTPS at this peer, and not at a proxy before it.
    fn is_redirected(&self, search: &EndSearch<'p>, host: &HostPattern) -> bool {
        let is_direct = |listener: &ListenerSettings| listener.trusted_proxies.is_empty();
        self.entrances
            .iter()
            .filter(|entrance| !entrance.scheme.is_secure() && entrance.listener.is_none_or(is_direct))
            .flat_map(|&entrance| self.find_ends(search, entrance, host))
            .flatten()
            .any(is_redirect_to_https)
    }
}

pub(super) fn matches_host(pattern: &HostPattern, host: &HostPattern) -> bool {
    matches_pattern(pattern.as_str().as_bytes(), host.as_str().as_bytes(), true)
}

/// Returns true if a route lets only some users pass.
pub(super) fn is_protecting(route: &Route) -> bool {
    route.then.login.is_some() || route.then.check.is_some()
}

/// Returns true if a route redirects to the same host with HTTPS.
fn is_redirect_to_https(route: &Route) -> bool {
    use TemplateSegment::{Text, Variable};
    use TemplateVariable::{Authority, Host};

    let Some(FinalAction::Redirect(redirect)) = &route.then.end else {
        return false;
    };
    match redirect.to.pieces() {
        [Text(scheme), Variable(Host | Authority), ..] => &**scheme == "https://",
        [Text(url), ..] => {
            let host = url
                .strip_prefix("https://")
                .and_then(|rest| rest.split(['/', ':']).next());
            matches!(&route.when.hosts[..], [only] if host == Some(only.as_str()))
        }
        _ => false,
    }
}

/// Returns the hosts and server names of which a request must have one.
fn named_hosts(when: &Conditions) -> Vec<&HostPattern> {
    when.hosts
        .iter()
        .chain(&when.server_names)
        .chain(when.any.iter().flat_map(named_hosts))
        .collect()
}
