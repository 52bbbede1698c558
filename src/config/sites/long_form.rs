//! Makes the pools, the routes and the certificate of a site.

use std::cmp::Reverse;

use evenkeel_core::model::bounds::ROUTE_VALUES_MAX;
use evenkeel_core::model::{HostPattern, Route, SiteName};
use evenkeel_core::settings::{DocumentTable, DocumentValue, ValueContent};
use serde_json::{Value, json};

use super::checks::complete_checks;
use super::keys::{KeyUse, PassedKeys, Site};
use super::last_slash::prefix_to_complete;
use crate::config::short_forms::generated_name;

/// The purpose of the route that adds the last slash to a path.
const SLASH: &str = "slash";

/// The elements that sites add to the lists of a catalog.
#[derive(Default)]
pub(super) struct LongForm {
    pub(super) pools: Vec<DocumentValue>,
    /// The routes that come before all written ones.
    pub(super) first_routes: Vec<DocumentValue>,
    pub(super) last_routes: Vec<DocumentValue>,
    pub(super) certificates: Vec<DocumentValue>,
    /// Each pool and route as messages name it, with the site or path that it was made for.
    pub(super) labels: Vec<(String, String)>,
}

/// A whole site, or one of its paths.
struct Scope<'s> {
    site: &'s Site,
    /// Empty for the whole site.
    path: &'s str,
    keys: &'s PassedKeys,
    /// The conditions for its requests, including those for longer paths.
    when: Value,
}

impl Scope<'_> {
    /// Returns the name of a pool or route: `shop.example.com_admin__login`. It must never change, because drains,
    /// cookies and histories are known by it.
    fn name(&self, purpose: &str) -> String {
        let (host, separator) = (self.site.hosts[0].as_str(), if purpose.is_empty() { "" } else { "__" });
        let place = format!("{host}{}", self.path);
        let is_plain = place
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'-' | b'/'));
        let readable = place.replace('*', "any").replace('/', "_").replace(['[', ']'], "0");
        generated_name(
            &format!("{readable}{separator}{purpose}"),
            &format!("{place} {purpose}"),
            !is_plain,
        )
    }

    /// Returns a table with the keys of a JSON object, followed by written ones.
    fn table(&self, made: &Value, written: impl IntoIterator<Item = (&'static str, DocumentValue)>) -> DocumentValue {
        let made = made
            .as_object()
            .map(|made| DocumentTable::from_json(made, &self.keys.origin));
        let mut table = made.unwrap_or_default();
        written.into_iter().for_each(|(key, value)| table.set(key, value));
        ValueContent::Table(table).at(&self.keys.origin)
    }
}

impl LongForm {
    /// Adds one of all sites. `covered` has the names of the written certificates.
    pub(super) fn add_site(
        &mut self,
        site: &Site,
        all: &[Site],
        covered: &[SiteName],
        written_routes: &[DocumentValue],
    ) {
        let of_hosts = host_conditions(site, all);
        let paths = site.paths.iter().map(|of| {
            let mut when = of_hosts.clone();
            when["path"] = json!(path_patterns(of.path.as_str()));
            Scope {
                site,
                path: of.path.as_str(),
                keys: &of.keys,
                when,
            }
        });
        let whole = Scope {
            site,
            path: "",
            keys: &site.keys,
            when: of_hosts.clone(),
        };
        let mut scopes: Vec<Scope<'_>> = paths.chain([whole]).collect();
        scopes.sort_by_key(|scope| (Reverse(scope.path.len()), scope.path));

        if site.dashboard.is_none() {
            for scope in &scopes {
                self.add_last_slash(scope, written_routes);
                self.add_destination(scope);
            }
        }

        for scope in scopes.iter().rev() {
            if scope.path.is_empty() && site.https {
                self.add_https(scope, covered);
            }
            self.add_protections(scope, &scopes);
        }
    }

    fn add_https(&mut self, whole: &Scope<'_>, covered: &[SiteName]) {
        let mut when = whole.when.clone();
        when["scheme"] = "http".into();
        let port = whole.site.https_port.map(|port| format!(":{port}")).unwrap_or_default();
        let url = format!("https://{{host}}{port}{{target}}");
        let then = whole.table(&json!({ "redirect": { "to": url, "status": 308 } }), []);
        self.add_route(whole, "https", &when, then);

        let is_covered = |name: SiteName| {
            name.covering_wildcard()
                .iter()
                .chain([&name])
                .any(|of| covered.contains(of))
        };
        let hosts = whole.site.hosts.iter().map(HostPattern::as_str);
        let names: Vec<&str> = hosts.filter(|host| !host.parse().is_ok_and(is_covered)).collect();
        if whole.site.orders_certificate && !names.is_empty() {
            self.certificates
                .push(whole.table(&json!({ "names": names, "site": whole.site.hosts[0].as_str() }), []));
        }
    }

    /// Adds a route for each login and limit, which leaves out the longer paths that have the same key.
    fn add_protections(&mut self, scope: &Scope<'_>, all: &[Scope<'_>]) {
        let is_below = |other: &&Scope<'_>| {
            other
                .path
                .strip_prefix(scope.path)
                .is_some_and(|of| of.starts_with('/'))
        };
        for (key, value) in scope.keys.used_for(KeyUse::Protection) {
            let replacing = all
                .iter()
                .filter(is_below)
                .filter(|other| other.keys.table.get(key).is_some());
            let left_out: Vec<String> = replacing.flat_map(|other| path_patterns(other.path)).collect();
            let when = without(scope.when.clone(), "path", &left_out);
            let dashboard = scope
                .site
                .dashboard
                .clone()
                .filter(|_| key == "login")
                .map(|roles| ("dashboard", roles));
            self.add_route(
                scope,
                key,
                &when,
                scope.table(&json!({}), [(key, value)].into_iter().chain(dashboard)),
            );
        }
        if scope.keys.used_for(KeyUse::Headers).next().is_some() {
            let then = scope.table(&json!({}), scope.keys.used_for(KeyUse::Headers));
            self.add_route(scope, "headers", &scope.when, then);
        }
    }

    fn add_destination(&mut self, scope: &Scope<'_>) {
        let long = |key: &'static str, value: DocumentValue| match value.as_table() {
            Some(_) => value,
            None => scope.table(&json!({}), [(key, value)]),
        };
        // The pool of the listener is not meant for the rest of a site that consists of paths.
        let rest = scope
            .path
            .is_empty()
            .then(|| ("refuse", ValueContent::from(404).at(&scope.keys.origin)));
        let destination = scope
            .keys
            .used_for(KeyUse::Destination)
            .next()
            .or(rest)
            .map(|written| match written {
                nodes @ ("nodes", _) => {
                    let keys = scope.keys.used_for(KeyUse::Pool).chain([nodes]);
                    let mut pool = scope.table(&self.name_keys(scope, "pool", ""), keys);
                    if let ValueContent::Table(pool) = &mut pool.content {
                        complete_checks(pool, scope.site, scope.keys);
                    }
                    self.pools.push(pool);
                    ("pool", ValueContent::Text(scope.name("")).at(&scope.keys.origin))
                }
                ("files", value) => ("files", long("folder", value)),
                ("redirect", value) => ("redirect", long("to", value)),
                other => other,
            });
        let then: Vec<_> = destination
            .into_iter()
            .chain(scope.keys.used_for(KeyUse::Rewrite))
            .collect();
        if !then.is_empty() {
            self.add_route(scope, "", &scope.when, scope.table(&json!({}), then));
        }
    }

    /// Lets a request for `/api` meet the rewrite of `/api/`, because both belong to the path `/api`.
    fn add_last_slash(&mut self, scope: &Scope<'_>, written_routes: &[DocumentValue]) {
        let Some(prefix) = prefix_to_complete(scope.path, scope.keys, written_routes) else {
            return;
        };
        let without_slash = prefix.trim_end_matches('/');

        let mut when = scope.when.clone();
        when["path"] = scope.path.into();
        let then = scope.table(&json!({ "rewrite": { "prefix": without_slash, "to": prefix } }), []);
        self.add_route(scope, SLASH, &when, then);
    }

    /// Adds a route. Destinations have no `purpose`. They and their rewrites come last, and the others first.
    fn add_route(&mut self, scope: &Scope<'_>, purpose: &str, when: &Value, then: DocumentValue) {
        let mut keys = self.name_keys(scope, "route", purpose);
        let (priority, routes) = match purpose {
            "" | SLASH => (Route::PRIORITY_OF_HOSTS, &mut self.last_routes),
            _ => (0, &mut self.first_routes),
        };
        (keys["priority"], keys["when"]) = (priority.into(), when.clone());
        routes.push(scope.table(&keys, [("then", then)]));
    }

    /// Returns the keys `name` and `site` of a pool or route, and records what it was made for.
    fn name_keys(&mut self, scope: &Scope<'_>, kind: &str, purpose: &str) -> Value {
        let (name, host) = (scope.name(purpose), scope.site.hosts[0].as_str());
        let path = if scope.path.is_empty() {
            String::new()
        } else {
            format!(" path \"{}\"", scope.path)
        };
        self.labels
            .push((format!("{kind} \"{name}\""), format!("site \"{host}\"{path}")));
        json!({ "name": name, "site": host })
    }
}

fn path_patterns(path: &str) -> [String; 2] {
    [path.to_owned(), format!("{path}/*")]
}

/// Returns the conditions for the hosts of a site. Its wildcards leave out the hosts that other sites name.
fn host_conditions(site: &Site, all: &[Site]) -> Value {
    let of_host = |host: &HostPattern| {
        let ending = host.as_str().strip_prefix('*');
        let others = ending
            .iter()
            .flat_map(|_| all)
            .filter(|other| other.hosts != site.hosts);
        let others = others.flat_map(|other| &other.hosts).map(HostPattern::to_string);
        let narrower: Vec<String> = others
            .filter(|of| ending.is_some_and(|ending| of.ends_with(ending)))
            .collect();
        without(json!({ "host": host.as_str() }), "host", &narrower)
    };
    let mut when = json!({ "host": Vec::from_iter(site.hosts.iter().map(HostPattern::as_str)) });
    let each: Vec<Value> = site.hosts.iter().map(of_host).collect();
    if each.iter().any(|of| of.get("not").is_some()) {
        when["any"] = each.into();
    }
    when
}

/// Adds to conditions that a request has none of these hosts or paths.
fn without(mut when: Value, key: &str, values: &[String]) -> Value {
    if !values.is_empty() {
        when["not"] = values
            .chunks(ROUTE_VALUES_MAX)
            .map(|some| json!({ key: some }))
            .collect();
    }
    when
}
