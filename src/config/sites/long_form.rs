//! Makes the pools, the routes, the folders and the certificate of a site.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::Path;

use evenkeel_core::model::{HostPattern, Route, SiteName, StableSort};
use evenkeel_core::settings::{DocumentValue, ValueContent};

use super::checks::complete_checks;
use super::conditions::{PathCondition, SiteConditions, SiteHost};
use super::keys::{KeyUse, PassedKeys, Site};
use super::last_slash::prefix_to_complete;
use super::table_builder::TableBuilder;
use crate::config::short_forms::generated_name;

/// The elements that sites add to the lists of a catalog.
#[derive(Default)]
pub(super) struct LongForm {
    pub(super) pools: Vec<DocumentValue>,
    /// The routes that come before all written ones.
    pub(super) first_routes: Vec<DocumentValue>,
    pub(super) last_routes: Vec<DocumentValue>,
    pub(super) certificates: Vec<DocumentValue>,
    /// The elements of `[[shared.files]]`.
    pub(super) folders: Vec<DocumentValue>,
    /// Each pool, route and folder as messages name it, with the site or path that it was made for.
    pub(super) labels: Vec<(String, String)>,
}

/// The reason why a route or a pool is made.
#[derive(Clone, Copy)]
enum Purpose {
    /// Serves the requests.
    Destination,
    /// Adds the last slash to a path.
    LastSlash,
    /// Redirects to HTTPS.
    Https,
    /// Applies the login or the limit with this key.
    Protection(&'static str),
    Headers,
}

impl Purpose {
    /// Returns the word at the end of a generated name.
    fn suffix(self) -> &'static str {
        match self {
            Self::Destination => "",
            Self::LastSlash => "slash",
            Self::Https => "https",
            Self::Protection(key) => key,
            Self::Headers => "headers",
        }
    }
}

/// A whole site, or one of its paths.
struct Scope<'s> {
    site: &'s Site,
    hosts: &'s [SiteHost],
    /// Empty for the whole site.
    path: &'s str,
    keys: &'s PassedKeys,
}

impl<'s> Scope<'s> {
    fn is_whole_site(&self) -> bool {
        self.path.is_empty()
    }

    fn is_below(&self, outer: &Scope<'_>) -> bool {
        self.path
            .strip_prefix(outer.path)
            .is_some_and(|rest| rest.starts_with('/'))
    }

    /// Returns the conditions for its requests, including those for longer paths.
    fn conditions(&self) -> SiteConditions<'s> {
        let path = if self.is_whole_site() {
            PathCondition::Any
        } else {
            PathCondition::Subtree(self.path)
        };

        SiteConditions {
            hosts: self.hosts,
            path,
            only_http: false,
            excluded_paths: Vec::new(),
        }
    }

    /// Returns the name of a pool, route or folder: `shop.example.com_admin__login`. It must never change, because
    /// drains, cookies and histories are known by it.
    fn name(&self, purpose: Purpose) -> String {
        let place = format!("{}{}", self.site.name(), self.path);
        let is_plain = place
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'-' | b'/'));
        let readable = place.replace('*', "any").replace('/', "_").replace(['[', ']'], "0");

        let suffix = purpose.suffix();
        let separator = if suffix.is_empty() { "" } else { "__" };
        generated_name(
            &format!("{readable}{separator}{suffix}"),
            &format!("{place} {suffix}"),
            !is_plain,
        )
    }

    /// Returns the site or path as messages name it.
    fn label(&self) -> String {
        if self.is_whole_site() {
            format!("site \"{}\"", self.site.name())
        } else {
            format!("site \"{}\" path \"{}\"", self.site.name(), self.path)
        }
    }

    /// Returns the folder of `files` if it is an absolute path, and not a name.
    fn folder_root(&self) -> Option<&Path> {
        let files = self.keys.table.get("files")?;
        let folder = match files.as_table() {
            Some(table) => table.get("folder")?,
            None => files,
        };

        match &folder.content {
            ValueContent::Text(text) if text.starts_with('/') => Some(Path::new(text)),
            _ => None,
        }
    }

    /// Starts a table that has the line of the site or path.
    fn table(&self) -> TableBuilder<'s> {
        TableBuilder::new(&self.keys.origin)
    }

    /// Turns plain addresses into `{ REGION = [ADDRESSES] }` if the site has a region.
    fn place_in_region(&self, nodes: DocumentValue) -> DocumentValue {
        let has_only_addresses = nodes.elements().iter().all(|node| node.as_table().is_none());
        match &self.site.region {
            Some(region) if has_only_addresses => self.table().list(region.as_str(), nodes.elements().to_vec()).build(),
            _ => nodes,
        }
    }

    /// Expands a value that is short for `{ key = value }`. A table stays as it is.
    fn expand_to_table(&self, key: &str, value: DocumentValue) -> DocumentValue {
        if value.as_table().is_some() {
            value
        } else {
            self.table().value(key, value).build()
        }
    }
}

impl LongForm {
    /// Adds the pools, routes and certificate that `site` stands for. `certified_names` are the names that already have
    /// a `[[certificate]]` in the file.
    pub(super) fn add_site(
        &mut self,
        site: &Site,
        all_sites: &[Site],
        certified_names: &BTreeSet<SiteName>,
        written_routes: &[DocumentValue],
    ) {
        let hosts: Vec<SiteHost> = site
            .hosts
            .iter()
            .map(|host| SiteHost::new(host, site, all_sites))
            .collect();
        let scopes = scopes_longest_first(site, &hosts);

        if site.dashboard.is_none() {
            // The first matching destination takes a request, so `/api/v2` must come before `/api`.
            for scope in &scopes {
                self.add_last_slash(scope, written_routes);
                self.add_destination(scope, &scopes);
            }
        }

        // Logins, limits and headers apply in the opposite order: the whole site first, then longer and longer paths.
        for scope in scopes.iter().rev() {
            if scope.is_whole_site() && site.https {
                self.add_https_redirect(scope);
                self.add_certificate(scope, certified_names);
            }
            self.add_protections(scope, &scopes);
            self.add_headers(scope);
        }
    }

    fn add_https_redirect(&mut self, whole: &Scope<'_>) {
        let port = whole.site.https_port.map(|port| format!(":{port}")).unwrap_or_default();
        let url = format!("https://{{host}}{port}{{target}}");
        let redirect = whole.table().text("to", &url).number("status", 308).build();

        let when = SiteConditions {
            only_http: true,
            ..whole.conditions()
        };
        let then = whole.table().value("redirect", redirect).build();
        self.add_route(whole, Purpose::Https, &when, then);
    }

    /// Adds a certificate for the hosts that no written one covers.
    fn add_certificate(&mut self, whole: &Scope<'_>, covered: &BTreeSet<SiteName>) {
        let hosts = whole.site.hosts.iter().map(HostPattern::as_str);
        let names: Vec<String> = hosts
            .filter(|host| !is_covered(host, covered))
            .map(str::to_owned)
            .collect();

        if whole.site.orders_certificate && !names.is_empty() {
            let certificate = whole.table().texts("names", &names).text("site", whole.site.name());
            self.certificates.push(certificate.build());
        }
    }

    /// Adds a route for each login and limit of `scope`. A path below it can override them: if `/admin` has its own
    /// `login`, the route for the login of the whole site excludes `/admin`.
    fn add_protections(&mut self, scope: &Scope<'_>, all_scopes: &[Scope<'_>]) {
        for (key, value) in scope.keys.used_for(KeyUse::Protection) {
            let excluded_paths = all_scopes
                .iter()
                .filter(|inner| inner.is_below(scope) && inner.keys.table.get(key).is_some())
                .map(|inner| inner.path)
                .collect();
            let when = SiteConditions {
                excluded_paths,
                ..scope.conditions()
            };

            let mut then = scope.table().value(key, value);
            if key == "login"
                && let Some(roles) = &scope.site.dashboard
            {
                then = then.value("dashboard", roles.clone());
            }

            self.add_route(scope, Purpose::Protection(key), &when, then.build());
        }
    }

    fn add_headers(&mut self, scope: &Scope<'_>) {
        let actions: Vec<_> = scope.keys.used_for(KeyUse::Headers).collect();
        if !actions.is_empty() {
            let then = scope.table().values(actions).build();
            self.add_route(scope, Purpose::Headers, &scope.conditions(), then);
        }
    }

    /// Adds the route that serves the requests of `scope`, and a pool if the scope has `nodes`.
    fn add_destination(&mut self, scope: &Scope<'_>, all_scopes: &[Scope<'_>]) {
        let origin = &scope.keys.origin;
        // Translates the key and value in the site to a key and value of `[route.then]`.
        let destination = match scope.keys.used_for(KeyUse::Destination).next() {
            Some(("nodes", nodes)) => {
                let pool_name = self.add_pool(scope, nodes);
                Some(("pool", ValueContent::Text(pool_name).at(origin)))
            }
            Some(("files", written)) => {
                let mut files = scope.expand_to_table("folder", written);
                if let ValueContent::Table(table) = &mut files.content
                    && let Some(folder) = table.get_mut("folder")
                    && scope.folder_root().is_some()
                {
                    folder.content = ValueContent::Text(self.add_folder(scope, all_scopes, folder.clone()));
                }
                Some(("files", files))
            }
            Some(("redirect", url)) => Some(("redirect", scope.expand_to_table("to", url))),
            Some(same_as_in_route) => Some(same_as_in_route),
            // Only the paths of this site have destinations. Other requests must not reach the listener's pool.
            None if scope.is_whole_site() => Some(("refuse", ValueContent::from(404).at(origin))),
            None => None,
        };

        let rewrite = scope.keys.used_for(KeyUse::Rewrite);
        let actions: Vec<_> = destination.into_iter().chain(rewrite).collect();
        if !actions.is_empty() {
            let then = scope.table().values(actions).build();
            self.add_route(scope, Purpose::Destination, &scope.conditions(), then);
        }
    }

    /// Adds the shared folder for the absolute path in `files` of a site or path, and returns its name.
    fn add_folder(&mut self, scope: &Scope<'_>, all_scopes: &[Scope<'_>], root: DocumentValue) -> String {
        // A file keeps its login under other paths only if their routes name the same folder.
        let shortest = all_scopes
            .iter()
            .rfind(|other| other.folder_root() == scope.folder_root());
        let owner = shortest.unwrap_or(scope);
        let name = owner.name(Purpose::Destination);

        if owner.path == scope.path {
            self.labels
                .push((format!("shared.files \"{name}\""), format!("{} files", scope.label())));
            self.folders
                .push(scope.table().text("name", &name).value("root", root).build());
        }
        name
    }

    /// Adds the pool for the `nodes` of a site or path, and returns its name.
    fn add_pool(&mut self, scope: &Scope<'_>, nodes: DocumentValue) -> String {
        let name = scope.name(Purpose::Destination);
        self.labels.push((format!("pool \"{name}\""), scope.label()));

        let mut pool = scope
            .table()
            .text("name", &name)
            .text("site", scope.site.name())
            .values(scope.keys.used_for(KeyUse::Pool))
            .value("nodes", scope.place_in_region(nodes))
            .build();
        if let ValueContent::Table(pool) = &mut pool.content {
            complete_checks(pool, scope.site, scope.keys);
        }
        self.pools.push(pool);

        name
    }

    /// Lets a request for `/api` meet the rewrite of `/api/`, because both belong to the path `/api`.
    fn add_last_slash(&mut self, scope: &Scope<'_>, written_routes: &[DocumentValue]) {
        let Some(prefix) = prefix_to_complete(scope.path, scope.keys, written_routes) else {
            return;
        };
        let without_slash = prefix.trim_end_matches('/');
        let rewrite = scope.table().text("prefix", without_slash).text("to", prefix).build();

        let when = SiteConditions {
            path: PathCondition::Exact(scope.path),
            ..scope.conditions()
        };
        let then = scope.table().value("rewrite", rewrite).build();
        self.add_route(scope, Purpose::LastSlash, &when, then);
    }

    /// Adds a route. Destinations and their rewrites come after the written routes, and the others before them.
    fn add_route(&mut self, scope: &Scope<'_>, purpose: Purpose, when: &SiteConditions<'_>, then: DocumentValue) {
        let name = scope.name(purpose);
        self.labels.push((format!("route \"{name}\""), scope.label()));

        let (priority, routes) = match purpose {
            Purpose::Destination | Purpose::LastSlash => (Route::PRIORITY_OF_HOSTS, &mut self.last_routes),
            Purpose::Https | Purpose::Protection(_) | Purpose::Headers => (0, &mut self.first_routes),
        };
        let route = scope
            .table()
            .text("name", &name)
            .text("site", scope.site.name())
            .number("priority", priority)
            .value("when", when.to_document(&scope.keys.origin))
            .value("then", then);
        routes.push(route.build());
    }
}

/// Returns the paths of a site, the longest first, followed by the whole site.
fn scopes_longest_first<'s>(site: &'s Site, hosts: &'s [SiteHost]) -> Vec<Scope<'s>> {
    let whole = Scope {
        site,
        hosts,
        path: "",
        keys: &site.keys,
    };
    let paths = site.paths.iter().map(|part| Scope {
        site,
        hosts,
        path: part.path.as_str(),
        keys: &part.keys,
    });

    let mut scopes: Vec<Scope<'s>> = paths.chain([whole]).collect();
    scopes.stable_sort_by_key(|scope| (Reverse(scope.path.len()), scope.path));
    scopes
}

/// Returns true if the names of certificates include a host, or the wildcard for it.
fn is_covered(host: &str, names: &BTreeSet<SiteName>) -> bool {
    let Ok(name) = host.parse::<SiteName>() else {
        return false;
    };
    names.contains(&name)
        || name
            .covering_wildcard()
            .is_some_and(|wildcard| names.contains(&wildcard))
}
