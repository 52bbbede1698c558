//! Warnings about shared listeners and folders that lead around a login. They need only the catalog, so they are known
//! before any peer opens the port or publishes the folder.

use std::path::Path;

use evenkeel_core::model::{Catalog, Conditions, FinalAction, Route, Scheme, SharedItem, SharedKind};
use evenkeel_core::route::{EndSearch, Table};

use super::hosts::{OTHER_HOST, is_protecting};

/// Adds a warning for each shared listener and each public site that serves what is behind a login.
pub(crate) fn warn_of_shared_bypasses(warnings: &mut Vec<String>, catalog: &Catalog) {
    if catalog.shared().is_empty() {
        return;
    }

    let table = Table::of(catalog.routes());
    let search = EndSearch::new(&table);
    let routes: Vec<&Route> = table.entries().iter().map(|entry| &entry.route).collect();
    for (position, login) in routes.iter().enumerate() {
        // The requests for a dashboard reach no pool and no folder.
        if !is_protecting(login) || login.then.dashboard.is_some() {
            continue;
        }

        for end in search.find(&login.when, |_| false).into_iter().flatten() {
            let is_behind_login = routes[position..].iter().any(|later| later.name == end.name);
            if is_behind_login && (login.site.is_none() || login.site == end.site) {
                warn_of_listeners(warnings, catalog, &search, login, end);
                warn_of_folders(warnings, catalog, &search, end);
            }
        }
    }

    if !search.has_steps_left() {
        warnings.push("there are too many routes to check whether shared settings avoid a login".to_owned());
    }
}

/// Warns of the listeners that have the pool of `end`, which is behind `login`.
fn warn_of_listeners(
    warnings: &mut Vec<String>,
    catalog: &Catalog,
    search: &EndSearch<'_>,
    login: &Route,
    end: &Route,
) {
    let Some(pool) = end.then.destination_pool() else {
        return;
    };

    for item in catalog.shared() {
        if item.kind != SharedKind::Listener || item.text("pool") != Some(pool.as_str()) {
            continue;
        }

        // A peer that already has an HTTP listener warns of it in the same words.
        let way = format!("without this login, as the pool of {}", item.label());
        let is_reported = warnings.iter().any(|warning| warning.contains(&way));
        if !is_reported && avoids_login(search, item, login) {
            warnings.push(format!(
                "route \"{}\": clients reach its nodes {way}; give that shared listener another pool",
                login.name
            ));
        }
    }
}

/// Returns true if requests like those of `login`, but for another host, reach the listener's pool without a login.
fn avoids_login(search: &EndSearch<'_>, listener: &SharedItem, login: &Route) -> bool {
    if listener.text("protocol").is_some_and(|protocol| protocol != "http") {
        return true;
    }
    let Ok(name) = listener.name.parse() else { return false };
    let Ok(host) = OTHER_HOST.parse() else { return false };

    let has_tls = listener.keys.contains_key("tls");
    let mut requests = Conditions {
        listeners: vec![name],
        scheme: Some(if has_tls { Scheme::Https } else { Scheme::Http }),
        hosts: vec![host],
        server_names: Vec::new(),
        ..login.when.clone()
    };
    if !login.when.named_hosts().is_empty() {
        requests.any.clear();
    }
    search.find(&requests, is_protecting).iter().any(Option::is_none)
}

/// Warns of other sites that publish the folder of `protected`. Within a site, the logins of its paths apply.
fn warn_of_folders(warnings: &mut Vec<String>, catalog: &Catalog, search: &EndSearch<'_>, protected: &Route) {
    let Some(protected_root) = shared_root(catalog, protected) else {
        return;
    };

    for route in catalog.routes() {
        let Some(root) = shared_root(catalog, route) else {
            continue;
        };
        if route.site == protected.site || !Path::new(protected_root).starts_with(root) {
            continue;
        }

        let public_ends = search.find(&route.when, is_protecting);
        let is_public = public_ends.iter().flatten().any(|end| end.name == route.name);
        let warning = format!(
            "route \"{}\": it publishes {root}, which includes the files that route \"{}\" has behind a login; use \
             separate folders, or require the login here too",
            route.name, protected.name
        );
        if is_public && !warnings.contains(&warning) {
            warnings.push(warning);
        }
    }
}

/// Returns the path of the shared folder that a route serves.
fn shared_root<'c>(catalog: &'c Catalog, route: &Route) -> Option<&'c str> {
    let Some(FinalAction::Files(files)) = &route.then.end else {
        return None;
    };
    let is_folder = |item: &&SharedItem| item.kind == SharedKind::Files && item.name == files.folder.as_str();
    catalog.shared().iter().find(is_folder)?.text("root")
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use evenkeel_cluster::catalog::AppliedCatalog;
    use serde_json::{Value, json};

    use super::*;

    fn site_route(name: &str, host: &str, then: &Value) -> Value {
        json!({ "name": name, "site": host, "when": { "host": host }, "then": then })
    }

    fn login(host: &str) -> Value {
        let mut route = site_route(host, host, &json!({ "login": { "users": "eve" } }));
        route["priority"] = 0.into();
        route
    }

    fn warnings(routes: &[Value], shared: &Value) -> Vec<String> {
        let desired = json!({ "pool": [{ "name": "wiki" }, { "name": "db" }], "route": routes, "shared": shared });
        let empty = AppliedCatalog::from_file(Arc::default(), Arc::default());
        let catalog = empty.check(desired.as_object().unwrap()).unwrap().catalog;

        let mut warnings = Vec::new();
        warn_of_shared_bypasses(&mut warnings, &catalog);
        warnings
    }

    #[test]
    fn a_shared_listener_with_a_protected_pool_gets_a_warning() {
        let shared = json!({ "listener": [
            { "name": "raw", "protocol": "tcp", "pool": "wiki" },
            { "name": "web", "pool": "wiki" },
            { "name": "db", "protocol": "tcp", "pool": "db" },
        ] });
        let mut routes = vec![
            login("wiki.test"),
            site_route("wiki", "wiki.test", &json!({ "pool": "wiki" })),
        ];

        let found = warnings(&routes, &shared);
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[0].contains("listener \"raw\"") && found[1].contains("listener \"web\""));

        routes.push(json!({ "name": "rest", "priority": 65_535, "then": { "refuse": 404 } }));
        assert_eq!(warnings(&routes, &shared), found[..1]);
    }

    #[test]
    fn a_public_folder_that_includes_a_protected_one_gets_a_warning() {
        let routes = [
            login("wiki.test"),
            site_route("wiki", "wiki.test", &json!({ "files": { "folder": "wiki" } })),
            site_route("www", "www.test", &json!({ "files": { "folder": "www" } })),
            login("www.test"),
        ];

        for (root, count) in [("/srv", 1), ("/srv/wiki/", 1), ("/srv/wi", 0), ("/srv/wiki/public", 0)] {
            let shared = json!({ "files": [{ "name": "wiki", "root": "/srv/wiki" }, { "name": "www", "root": root }] });
            assert_eq!(warnings(&routes[..3], &shared).len(), count, "{root}");
            assert!(warnings(&routes, &shared).is_empty(), "{root}");
        }
    }
}
