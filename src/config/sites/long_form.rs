//! Makes the pools, the routes, the folders and the certificate of a site.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::Path;

use evenkeel_core::model::{HostPattern, Route, SiteName};
use evenkeel_core::settings::{DocumentValue, ValueContent};

use super::checks::complete_checks;
use super::conditions::{SiteConditions, SiteHosts};
use super::keys::{KeyUse, PassedKeys, Site};
use super::last_slash::prefix_to_complete;
use super::paths::{PathExtent, PathScope};
use super::table_builder::DocumentTableBuilder;
use crate::config::short_forms::generated_name;

/// The elements that sites add to the lists of a catalog.
#[derive(Default)]
pub(super) struct LongForm {
    pub(super) pools: Vec<DocumentValue>,
    /// The routes that come before all written ones.
    pub(super) first_routes: Vec<DocumentValue>,
    pub(super) last_routes: Vec<DocumentValue>,
    /// The routes of the default site for all other hosts, which come after those of containers too.
    pub(super) default_routes: Vec<DocumentValue>,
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
    /// Applies headers and other settings.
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
    hosts: &'s SiteHosts,
    path: &'s PathScope,
    keys: &'s PassedKeys,
}

impl<'s> Scope<'s> {
    fn is_whole_site(&self) -> bool {
        self.path.is_whole_site()
    }

    /// Returns true if the site has this scope a second time, because it is also the default site. The first one adds
    /// the pool, the folder and the certificate.
    fn is_copy(&self) -> bool {
        matches!(self.hosts, SiteHosts::Others { .. }) && self.site.named_hosts().next().is_some()
    }

    /// Returns the conditions for its requests, including those for longer paths.
    fn conditions(&self) -> SiteConditions<'s> {
        SiteConditions {
            hosts: self.hosts,
            path: self.path,
            only_http: false,
            excluded_paths: Vec::new(),
            excluded_clients: None,
        }
    }

    /// Returns the conditions for its requests, without those for the longer paths whose keys replace its own.
    fn conditions_without(&self, all_scopes: &[Self], replaces: impl Fn(&PassedKeys) -> bool) -> SiteConditions<'s> {
        let inner_scopes = all_scopes.iter().filter(|inner| self.path.includes(inner.path));
        SiteConditions {
            excluded_paths: inner_scopes
                .filter(|inner| replaces(inner.keys))
                .map(|inner| inner.path)
                .collect(),
            ..self.conditions()
        }
    }

    /// Starts the `then` of a protection, with `exact_paths` of this scope or of the nearest one around it.
    fn protection_table(&self, all_scopes: &[Self]) -> DocumentTableBuilder<'s> {
        let mut around = all_scopes
            .iter()
            .filter(|outer| outer.path == self.path || outer.path.includes(self.path));
        let nearest = around.find_map(|outer| outer.keys.used_for(KeyUse::OfProtections).next());
        self.table().values(nearest)
    }

    /// Returns the name of a pool, route or folder: `shop.example.com_admin__login`. It must never change, because
    /// drains, cookies and histories are known by it.
    fn name(&self, purpose: Purpose) -> String {
        self.name_with_suffix(purpose.suffix())
    }

    fn route_name(&self, purpose: Purpose) -> String {
        match purpose.suffix() {
            suffix if !self.is_copy() => self.name_with_suffix(suffix),
            "" => self.name_with_suffix("default"),
            suffix => self.name_with_suffix(&format!("default_{suffix}")),
        }
    }

    fn name_with_suffix(&self, suffix: &str) -> String {
        let place = format!("{}{}", self.site.name(), self.path);
        let is_plain = place
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'-' | b'/'));
        let readable = place
            .replace('*', "any")
            .replace("= ", "")
            .replace('/', "_")
            .replace(['[', ']'], "0");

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
    fn table(&self) -> DocumentTableBuilder<'s> {
        DocumentTableBuilder::new(&self.keys.origin)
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
        for hosts in SiteHosts::of_site(site, all_sites) {
            let scopes = scopes_longest_first(site, &hosts);

            // Logins, limits and headers apply to the whole site first, then to longer and longer paths.
            for scope in scopes.iter().rev() {
                if scope.is_whole_site() && site.https {
                    self.add_https_redirect(scope);
                    self.add_certificate(scope, certified_names);
                }
                self.add_protections(scope, &scopes);
                self.add_settings(scope);
                self.add_refusals(scope, &scopes);
            }

            if site.dashboard.is_none() {
                // The first matching destination takes a request, so `/api/v2` must come before `/api`.
                for scope in &scopes {
                    self.add_last_slash(scope, &scopes, written_routes);
                    self.add_destination(scope, &scopes);
                }
            }
        }
    }

    fn add_https_redirect(&mut self, whole: &Scope<'_>) {
        let port = whole.site.https_port.map(|port| format!(":{port}")).unwrap_or_default();
        let url = format!("https://{{host}}{port}{{target}}");
        let status = whole.site.https_status;
        let redirect = whole.table().text("to", &url).number("status", status).build();

        let when = SiteConditions {
            only_http: true,
            ..whole.conditions()
        };
        let then = whole.table().value("redirect", redirect).build();
        self.add_route(whole, Purpose::Https, &when, then);
    }

    /// Adds a certificate for the hosts that no written one covers.
    fn add_certificate(&mut self, whole: &Scope<'_>, covered: &BTreeSet<SiteName>) {
        let hosts = whole.site.named_hosts().map(HostPattern::as_str);
        let names: Vec<String> = hosts
            .filter(|host| !is_covered(host, covered))
            .map(str::to_owned)
            .collect();

        if whole.site.orders_certificate && !whole.is_copy() && !names.is_empty() {
            let certificate = whole.table().texts("names", &names).text("site", whole.site.name());
            self.certificates.push(certificate.build());
        }
    }

    /// Adds a route for each login and limit of `scope`. A path below it can override them: if `/admin` has its own
    /// `login`, the route for the login of the whole site excludes `/admin`.
    fn add_protections<'s>(&mut self, scope: &Scope<'s>, all_scopes: &[Scope<'s>]) {
        for (key, value) in scope
            .keys
            .used_for(KeyUse::Protection)
            .filter(|(key, _)| *key != "clients")
        {
            let when = scope.conditions_without(all_scopes, |inner| inner.table.get(key).is_some());

            let mut then = scope.protection_table(all_scopes).value(key, value);
            if key == "login"
                && let Some(roles) = &scope.site.dashboard
            {
                then = then.value("dashboard", roles.clone());
            }

            self.add_route(scope, Purpose::Protection(key), &when, then.build());
        }
    }

    /// Adds the routes for `clients` and `refuse`. Like a login, they come before all written routes.
    fn add_refusals<'s>(&mut self, scope: &Scope<'s>, all_scopes: &[Scope<'s>]) {
        if let Some((key, clients)) = scope
            .keys
            .used_for(KeyUse::Protection)
            .find(|(key, _)| *key == "clients")
        {
            let when = SiteConditions {
                excluded_clients: Some(clients),
                ..scope.conditions_without(all_scopes, |inner| inner.table.get(key).is_some())
            };
            let then = scope.protection_table(all_scopes).number("refuse", 403).build();
            self.add_route(scope, Purpose::Protection(key), &when, then);
        }

        if let Some(status) = scope.keys.table.get("refuse") {
            let when =
                scope.conditions_without(all_scopes, |inner| inner.used_for(KeyUse::Destination).next().is_some());
            let then = scope
                .protection_table(all_scopes)
                .value("refuse", status.clone())
                .build();
            self.add_route(scope, Purpose::Protection("refuse"), &when, then);
        }
    }

    fn add_settings(&mut self, scope: &Scope<'_>) {
        let mut actions: Vec<_> = scope.keys.used_for(KeyUse::Setting).collect();

        // In a route, `compression = true` only leaves the decision to the listener.
        let compression = actions.iter().find(|(key, _)| *key == "compression");
        if let Some((_, value)) = compression
            && matches!(value.content, ValueContent::Boolean(true))
        {
            actions.push(("default_compression", value.clone()));
        }

        if !actions.is_empty() {
            let then = scope.table().values(actions).build();
            self.add_route(scope, Purpose::Headers, &scope.conditions(), then);
        }
    }

    /// Adds the route that serves the requests of `scope`, and a pool if the scope has `nodes`.
    fn add_destination(&mut self, scope: &Scope<'_>, all_scopes: &[Scope<'_>]) {
        let origin = &scope.keys.origin;
        let has_files = scope.keys.table.get("files").is_some();

        // Translates the keys and values in the site to those of `[route.then]`.
        let mut destination = Vec::new();
        for (key, value) in scope.keys.used_for(KeyUse::Destination) {
            let (key, value) = match key {
                "nodes" => ("pool", ValueContent::Text(self.add_pool(scope, value)).at(origin)),
                "files" => (key, self.complete_files(scope, all_scopes, value)),
                "redirect" => (key, scope.expand_to_table("to", value)),
                "refuse" => return,
                _ => (key, value),
            };
            if key == "pool" && has_files {
                destination.push(("fallback", scope.table().value(key, value).build()));
            } else {
                destination.push((key, value));
            }
        }
        // Only the paths of this site have destinations. Other requests must not reach the listener's pool.
        if destination.is_empty() && scope.is_whole_site() {
            destination.push(("refuse", ValueContent::from(404).at(origin)));
        }

        let rewrite = scope.keys.used_for(KeyUse::Rewrite);
        let actions: Vec<_> = destination.into_iter().chain(rewrite).collect();
        if !actions.is_empty() {
            // An `answer` with an error protects its path.
            let is_answer = actions.iter().any(|(key, _)| *key == "answer");
            let table = if is_answer {
                scope.protection_table(all_scopes)
            } else {
                scope.table()
            };
            let then = table.values(actions).build();
            self.add_route(scope, Purpose::Destination, &scope.conditions(), then);
        }
    }

    /// Returns `files` of a route for `files` of a site or path.
    fn complete_files(&mut self, scope: &Scope<'_>, all_scopes: &[Scope<'_>], written: DocumentValue) -> DocumentValue {
        let mut files = scope.expand_to_table("folder", written);
        if let ValueContent::Table(table) = &mut files.content
            && let Some(folder) = table.get_mut("folder")
            && scope.folder_root().is_some()
        {
            folder.content = ValueContent::Text(self.add_folder(scope, all_scopes, folder.clone()));
        }
        files
    }

    /// Adds the shared folder for the absolute path in `files` of a site or path, and returns its name.
    fn add_folder(&mut self, scope: &Scope<'_>, all_scopes: &[Scope<'_>], root: DocumentValue) -> String {
        // A file keeps its login under other paths only if their routes name the same folder.
        let shortest = all_scopes
            .iter()
            .rfind(|other| other.folder_root() == scope.folder_root());
        let owner = shortest.unwrap_or(scope);
        let name = owner.name(Purpose::Destination);

        if owner.path == scope.path && !scope.is_copy() {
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
        if scope.is_copy() {
            return name;
        }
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
    fn add_last_slash(&mut self, scope: &Scope<'_>, all_scopes: &[Scope<'_>], written_routes: &[DocumentValue]) {
        // A single path with or without the slash may have a login that the other form lacks.
        let is_one_form = |other: &Scope<'_>| {
            other.path.extent == PathExtent::Exact && other.path.text.trim_end_matches('/') == scope.path.text
        };
        if scope.path.extent != PathExtent::Subtree || all_scopes.iter().any(is_one_form) {
            return;
        }
        let Some(prefix) = prefix_to_complete(&scope.path.text, scope.keys, written_routes) else {
            return;
        };
        let without_slash = prefix.trim_end_matches('/');
        let rewrite = scope.table().text("prefix", without_slash).text("to", prefix).build();

        let exact_path = PathScope {
            extent: PathExtent::Exact,
            ..scope.path.clone()
        };
        let when = SiteConditions {
            path: &exact_path,
            ..scope.conditions()
        };
        let then = scope.table().value("rewrite", rewrite).build();
        self.add_route(scope, Purpose::LastSlash, &when, then);
    }

    /// Adds a route. Destinations and their rewrites come after the written routes, and the others before them.
    fn add_route(&mut self, scope: &Scope<'_>, purpose: Purpose, when: &SiteConditions<'_>, then: DocumentValue) {
        let name = scope.route_name(purpose);
        self.labels.push((format!("route \"{name}\""), scope.label()));

        let (priority, routes) = match purpose {
            _ if matches!(scope.hosts, SiteHosts::Others { .. }) => (u16::MAX, &mut self.default_routes),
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
fn scopes_longest_first<'s>(site: &'s Site, hosts: &'s SiteHosts) -> Vec<Scope<'s>> {
    static WHOLE_SITE: PathScope = PathScope::WHOLE_SITE;
    let whole = Scope {
        site,
        hosts,
        path: &WHOLE_SITE,
        keys: &site.keys,
    };
    let paths = site.paths.iter().map(|part| Scope {
        site,
        hosts,
        path: &part.path,
        keys: &part.keys,
    });

    let mut scopes: Vec<Scope<'s>> = paths.chain([whole]).collect();
    scopes.sort_by_key(|scope| (Reverse(scope.path.text.len()), &scope.path.text, scope.path.extent));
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
