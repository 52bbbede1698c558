//! Warnings about the hosts of routes: logins that another host avoids, hosts without a certificate, and hosts of
//! labels that get no requests.

use std::collections::HashSet;
use std::ptr;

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
        let listeners = Vec::from_iter(self.listener.map(|listener| listener.name.clone()));
        let is_named = when.listeners.is_empty() || listeners.iter().all(|name| when.listeners.contains(name));
        (is_named && when.scheme.is_none_or(|scheme| scheme == self.scheme)).then(|| Conditions {
            listeners: if listeners.is_empty() {
                when.listeners.clone()
            } else {
                listeners
            },
            scheme: Some(self.scheme),
            hosts: vec![host.clone()],
            server_names: Vec::from_iter(self.scheme.is_secure().then(|| host.clone())),
            ..when.clone()
        })
    }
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
    let listeners = &peer.proxy.listeners;
    let of_http = listeners
        .iter()
        .filter(|listener| matches!(listener.protocol, Protocol::Http(_)))
        .map(Some);
    let entrances = of_http
        .chain(listeners.is_empty().then_some(None))
        .flat_map(|listener| [Scheme::Http, Scheme::Https].map(|scheme| Entrance { listener, scheme }))
        .filter(|of| of.listener.is_none_or(|listener| listener.may_have_scheme(of.scheme)));
    let routes = table.entries().iter().map(|entry| &entry.route).collect();
    let hosts = Hosts {
        peer,
        catalog: &peer.catalog,
        routes,
        entrances: entrances.collect(),
        other_host,
    };
    let mut warn = |route: &Route, message| reader.warn(&format!("route \"{}\"", route.name), message);

    let search = EndSearch::new(table);
    for (position, route) in hosts
        .routes
        .iter()
        .enumerate()
        .filter(|(_, route)| is_protecting(route))
    {
        let message = hosts.describe_open_pool(&search, position);
        if !search.has_steps_left() {
            warn(
                route,
                "there are too many routes to check whether other hosts avoid this and later logins".into(),
            );
            break;
        }
        message.into_iter().for_each(|message| warn(route, message));
    }
    let (search, mut seen) = (EndSearch::new(table), HashSet::new());
    hosts.find_route_that_hides_labels(&search).into_iter().for_each(|route| {
        let message = "it takes the requests for all hosts, so containers with the label evenkeel.host get none; give \
                       it priority = 65535";
        warn(route, message.to_owned());
    });
    if !hosts.routes.iter().any(|route| is_redirect_to_https(route)) {
        return;
    }
    for route in hosts
        .routes
        .iter()
        .filter(|route| !matches!(route.then.end, Some(FinalAction::Refuse(_))))
    {
        let mut names = named_hosts(&route.when)
            .into_iter()
            .filter(|host| !host.as_str().contains('*'));
        let message = names.find_map(|host| {
            let is_redirected = seen.insert(host) && hosts.is_redirected(&search, host);
            is_redirected.then(|| peer.describe_missing_certificate(&peer.catalog, host.as_str()))?
        });
        message
            .into_iter()
            .for_each(|message| warn(route, format!("clients are redirected to HTTPS, but {message}")));
    }
}

impl<'p> Hosts<'p> {
    /// Describes a way on which requests for another host reach a pool that the route at this position protects.
    fn describe_open_pool(&self, search: &EndSearch<'p>, position: usize) -> Option<String> {
        // The requests for a dashboard reach no pool.
        let when = &Some(&self.routes[position])
            .filter(|route| route.then.dashboard.is_none())?
            .when;
        let own = named_hosts(when);
        // A route before the login ends the search for routes, so the login is not meant for its pool.
        let is_behind =
            |end: Option<&Route>| end.is_none_or(|end| self.routes[position..].iter().any(|of| ptr::eq(*of, end)));
        let mut protected = HashSet::new();
        for (&entrance, host) in self
            .entrances
            .iter()
            .flat_map(|of| own.iter().map(move |host| (of, *host)))
        {
            let ends = entrance
                .restrict(when, host)
                .map(|when| search.find(&when, |_| false))
                .unwrap_or_default();
            protected.extend(
                ends.into_iter()
                    .filter(|end| is_behind(*end))
                    .filter_map(|end| self.pool_at(entrance, end)),
            );
        }
        let leads_there = |route: &&&Route| self.pool_of(route).is_some_and(|pool| protected.contains(&Some(pool)));
        let named = self
            .routes
            .iter()
            .filter(leads_there)
            .flat_map(|route| named_hosts(&route.when));
        let is_own = |host: &HostPattern| {
            own.iter()
                .any(|own| matches_pattern(own.as_str().as_bytes(), host.as_str().as_bytes(), true))
        };
        let any_host = Conditions {
            any: Vec::new(),
            listeners: Vec::new(),
            ..when.clone()
        };
        [&self.other_host]
            .into_iter()
            .chain(named)
            .filter(|host| !own.is_empty() && !is_own(host))
            .find_map(|host| {
                self.entrances.iter().find_map(|&entrance| {
                let mut ends = search.find(&entrance.restrict(&any_host, host)?, is_protecting).into_iter();
                let (end, pool) =
                    ends.find_map(|end| Some((end, self.pool_at(entrance, end).filter(|of| protected.contains(of))?)))?;
                let pool = pool.map_or_else(|| "its pool".to_owned(), |pool| format!("pool \"{pool}\""));
                let host = if *host == self.other_host { "any other host" } else { host.as_str() };
                let way = match (end, entrance.listener) {
                    (Some(route), _) => format!("by route \"{}\"", route.name),
                    (None, Some(listener)) => format!("as the pool of listener \"{}\"", listener.name),
                    (None, None) => "as the pool of the listener".to_owned(),
                };
                Some(format!(
                    "requests for {host} reach {pool} without this login, {way}; give the site a pool that only this \
                     route leads to, or require the login for the other hosts too"
                ))
            })
            })
    }

    /// Returns the pool that gets the requests at an end; `Some(None)`: that of a listener which is not known.
    fn pool_at(&self, entrance: Entrance<'p>, end: Option<&'p Route>) -> Option<Option<&'p PoolName>> {
        let of_listener = entrance.listener.map(|listener| &listener.pool);
        end.map_or(
            Some(of_listener).filter(|pool| !pool.is_some_and(PoolName::is_none)),
            |route| self.pool_of(route).map(Some),
        )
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
                .find(|(_, of)| of.id == *node)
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
        let last_end = |&entrance| self.find_ends(search, entrance, &self.other_host).pop().flatten();
        let hiding = self
            .entrances
            .iter()
            .map(|of| last_end(of).filter(|route| route.priority < u16::MAX));
        hiding
            .collect::<Option<Vec<_>>>()?
            .into_iter()
            .find(|route| !is_redirect_to_https(route))
    }

    /// Returns true if requests for a host may be redirected to HTTPS at this peer, and not at a proxy before it.
    fn is_redirected(&self, search: &EndSearch<'p>, host: &HostPattern) -> bool {
        let is_direct = |of: &&Entrance<'_>| of.listener.is_none_or(|listener| listener.trusted_proxies.is_empty());
        let plain = self
            .entrances
            .iter()
            .filter(|of| !of.scheme.is_secure())
            .filter(is_direct);
        plain
            .flat_map(|&entrance| self.find_ends(search, entrance, host))
            .flatten()
            .any(is_redirect_to_https)
    }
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
