//! Warnings about the hosts of routes: hosts without a certificate, and hosts of labels that get no requests.

use std::collections::HashSet;

use evenkeel_control::discovery::is_route_of_label;
use evenkeel_core::model::{Catalog, Conditions, FinalAction, HostPattern, Route, Scheme};
use evenkeel_core::route::second_ways::OTHER_HOST;
use evenkeel_core::route::{EndSearch, Table, matches_pattern};
use evenkeel_core::settings::DocumentReader;
use evenkeel_proxy::{ListenerSettings, Protocol};

use crate::peer::PeerSettings;

/// A way in which HTTP requests arrive. A file with only a catalog has no listeners.
#[derive(Clone, Copy)]
struct HostEntrance<'p> {
    listener: Option<&'p ListenerSettings>,
    scheme: Scheme,
}

impl HostEntrance<'_> {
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

/// The routes of a catalog with the ways in which requests reach them.
struct Hosts<'p> {
    peer: &'p PeerSettings,
    catalog: &'p Catalog,
    /// The enabled routes, in the order in which they are checked.
    routes: Vec<&'p Route>,
    entrances: Vec<HostEntrance<'p>>,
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

fn find_entrances(listeners: &[ListenerSettings]) -> Vec<HostEntrance<'_>> {
    const SCHEMES: [Scheme; 2] = [Scheme::Http, Scheme::Https];

    if listeners.is_empty() {
        return SCHEMES.map(|scheme| HostEntrance { listener: None, scheme }).to_vec();
    }

    let mut entrances = Vec::new();
    for listener in listeners {
        for scheme in SCHEMES {
            if matches!(listener.protocol, Protocol::Http(_)) && listener.may_have_scheme(scheme) {
                entrances.push(HostEntrance {
                    listener: Some(listener),
                    scheme,
                });
            }
        }
    }
    entrances
}

impl<'p> Hosts<'p> {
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

    /// Returns the final routes that the requests for a host may reach at an entrance.
    fn find_ends(
        &self,
        search: &EndSearch<'p>,
        entrance: HostEntrance<'_>,
        host: &HostPattern,
    ) -> Vec<Option<&'p Route>> {
        entrance
            .restrict(&Conditions::default(), host)
            .map(|when| search.find(&when))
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
    fn find_catch_all_route(&self, search: &EndSearch<'p>, entrance: HostEntrance<'_>) -> Option<&'p Route> {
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

pub(super) fn matches_host(pattern: &HostPattern, host: &HostPattern) -> bool {
    matches_pattern(pattern.as_str().as_bytes(), host.as_str().as_bytes(), true)
}
