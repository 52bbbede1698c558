//! The keys of `[[site]]` and `[[site.path]]`.

use std::collections::HashMap;

use evenkeel_core::model::bounds::{PATHS_PER_SITE_MAX, ROUTE_VALUES_MAX};
use evenkeel_core::model::{ClientPattern, HostPattern, RedirectStatus, RegionName, SiteName, parse_typed_host};
use evenkeel_core::settings::{
    Bool, Custom, Declaration, DocumentTable, DocumentValue, Field, OneOrMore, SectionReader, SettingType, Text,
    ValueContent, ValueError, ValueOrigin, inline, integer, list, quote, section,
};

use self::KeyUse::{Destination, OfProtections, Pool, Protection, Rewrite, Setting};
use super::paths::PathScope;

/// The place to which the value of a key is passed on.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum KeyUse {
    /// The final action of a route. There can be only one, but `files` can have a pool beside it.
    Destination,
    /// The route of the destination, which may then have none.
    Rewrite,
    /// The pool that is made for `nodes`.
    Pool,
    /// A route before all written ones. A longer path replaces the value.
    Protection,
    /// The routes of the logins, checks and refusals. A longer path replaces the value.
    OfProtections,
    /// A route before all written ones. A longer path adds its own value, which has the last word.
    Setting,
}

/// The keys that a site and a path both have, with their texts in the reference.
const KEYS: [(&str, KeyUse, &str); 32] = [
    (
        "nodes",
        Destination,
        "Addresses of the nodes, which get a pool of their own.",
    ),
    (
        "pool",
        Destination,
        "A `[[pool]]` that gets the requests, for the keys of a pool that a site lacks.",
    ),
    (
        "files",
        Destination,
        "Responds with files. A text is short for `{ folder = TEXT }`. The folder is the name of a `[[files]]`, or an \
         absolute path, for which the catalog gets a `[[shared.files]]`. Beside `nodes` or `pool`, these get the \
         requests for which there is no file.",
    ),
    (
        "redirect",
        Destination,
        "Redirects the client. A URL is short for `{ to = URL }`.",
    ),
    ("answer", Destination, "Responds with a fixed text."),
    (
        "refuse",
        Destination,
        "Rejects requests with this status, before any written route can serve them.",
    ),
    ("rewrite", Rewrite, "Changes the path."),
    ("health", Pool, "Health checks of the nodes."),
    ("sticky", Pool, "Keeps a session on its node."),
    ("strategy", Pool, "Strategy that selects a node."),
    ("http2", Pool, "Sends requests to the nodes over HTTP/2."),
    ("connect_timeout", Pool, "Timeout for connections to the nodes."),
    ("tls", Pool, "The `[[tls]]` profile for connections to the nodes."),
    (
        "clients",
        Protection,
        "Lets only these clients pass. All others get 403.",
    ),
    (
        "login",
        Protection,
        "Lets only users pass who have logged in. Needs HTTPS.",
    ),
    ("check", Protection, "Asks an authorization server about each request."),
    (
        "exact_paths",
        OfProtections,
        "Lets `login`, `check`, `clients`, `refuse` and limits of a path apply only to that spelling, and not with other \
         capitals or another last slash.",
    ),
    (
        "second_way",
        Setting,
        "Says that its nodes or files are meant to be reached without the protections that they have elsewhere.",
    ),
    ("rate_limit", Protection, "Limits the number of requests in a period."),
    (
        "connection_limit",
        Protection,
        "Limits the number of concurrent requests.",
    ),
    ("max_body", Protection, "Maximum size of a request body."),
    ("request_headers", Setting, "Changes headers of the request."),
    ("answer_headers", Setting, "Changes headers of the response."),
    (
        "success_headers",
        Setting,
        "Changes headers of responses with a status below 400.",
    ),
    (
        "security_headers",
        Setting,
        "Adds a set of security headers to responses.",
    ),
    ("cookies", Setting, "Adds flags to the cookies that nodes set."),
    (
        "map_location",
        Setting,
        "Corrects a `Location` header that names the address of a node.",
    ),
    (
        "response_timeout",
        Setting,
        "Time that a node may take for the headers of its response.",
    ),
    ("buffer_responses", Setting, "Reads responses ahead of slow clients."),
    (
        "cache",
        Setting,
        "Stores the responses of nodes: `true`, `false` or a table. That of a path replaces all keys of its site.",
    ),
    (
        "compression",
        Setting,
        "Compresses responses. `true` also works at listeners without `compression`.",
    ),
    (
        "access_log",
        Setting,
        "Logs requests, if the listener has an access log.",
    ),
];
const DESTINATIONS: &[&str] = &["nodes", "pool", "files", "redirect", "answer", "refuse"];

const CLIENTS: Custom<()> = Custom {
    allowed: || {
        format!(
            "{}; or false",
            OneOrMore(ClientPattern::SETTING, ROUTE_VALUES_MAX).allowed()
        )
    },
    parse: |content| match content {
        ValueContent::Boolean(false) => Ok(()),
        _ => OneOrMore(ClientPattern::SETTING, ROUTE_VALUES_MAX)
            .parse_value(content)
            .map(drop),
    },
    show: |()| "...".to_owned(),
};

const TLS_PROFILE: Custom<()> = Custom {
    allowed: || "as in `[[pool]]`".to_owned(),
    parse: |content| {
        match content {
        ValueContent::Text(_) => Ok(()),
        _ => Err(ValueError::new("it is not the name of a [[tls]] profile for connections to nodes")
            .with_hint("for TLS to the nodes, write https:// before their addresses; for clients, write https = true in the [[site]]")),
    }
    },
    show: |()| "...".to_owned(),
};

/// A site without protections has no route that could check this value.
const EXACT_PATHS: Custom<()> = Custom {
    allowed: || Bool.allowed(),
    parse: |content| Bool.parse_value(content).map(drop),
    show: |()| "...".to_owned(),
};

const HOST: Text<HostPattern> = Text::new(
    "host names, \"shop.example.com\", wildcards, \"*.example.com\", and \"*\" for all other hosts",
    parse_typed_host,
    quote,
);

/// The keys of a site or a path that its pool and its routes get, and that are checked there.
pub(super) struct PassedKeys {
    pub(super) table: DocumentTable,
    pub(super) origin: ValueOrigin,
}

impl PassedKeys {
    /// Copies the keys of a site or path without checking their values. Rejects more than one destination.
    fn read(s: &mut SectionReader<'_>) -> Option<Self> {
        Self::declare_keys(s);

        let has_pool = s.is_set("nodes") || s.is_set("pool");
        let is_beside_pool = |key: &str| key == "files" && has_pool;
        let destinations: Vec<_> = DESTINATIONS
            .iter()
            .filter(|key| s.is_set(key) && !is_beside_pool(key))
            .collect();
        if let [first, second, ..] = destinations[..] {
            let hint = "keep one of them, or give the other one a [[site.path]]";
            return s.reject(second, format!("it cannot be combined with {first}"), hint);
        }

        let table = KEYS
            .iter()
            .filter_map(|(name, ..)| Some((*name, s.get(name)?.clone())))
            .collect();
        Some(Self {
            table,
            origin: s.key_origin(""),
        })
    }

    /// Declares all `KEYS` to the reader, so that it accepts them and lists them in the settings reference.
    fn declare_keys(s: &mut SectionReader<'_>) {
        for (name, key_use, doc) in KEYS {
            let allowed = match (name, key_use) {
                ("nodes", _) | (_, Pool) => || "as in `[[pool]]`".to_owned(),
                (_, Protection) => || "as in `[route.then]`, or false".to_owned(),
                _ => || "as in `[route.then]`".to_owned(),
            };
            let setting_type = match name {
                "clients" => CLIENTS,
                "exact_paths" => EXACT_PATHS,
                "tls" => TLS_PROFILE,
                _ => unchecked_value(allowed),
            };
            let field = setting_type.optional("none");
            let field = if key_use == Pool {
                field.only_with_keys("`nodes`", &["nodes"])
            } else {
                field
            };
            field.read(s, Declaration { name, doc });
        }
    }

    /// Returns the keys for one place, without those that a path switches off with `false`.
    pub(super) fn used_for(&self, wanted: KeyUse) -> impl Iterator<Item = (&'static str, DocumentValue)> {
        let names = KEYS.iter().filter(move |(_, key_use, _)| *key_use == wanted);
        let values = names.filter_map(|(name, ..)| Some((*name, self.table.get(name)?.clone())));
        values.filter(move |(_, value)| wanted != Protection || !matches!(value.content, ValueContent::Boolean(false)))
    }

    fn has_login(&self) -> bool {
        self.used_for(Protection).any(|(name, _)| name == "login")
    }
}

/// Returns a setting type that accepts any value, because the pool or route that gets the value checks it.
fn unchecked_value(allowed: fn() -> String) -> Custom<()> {
    Custom {
        allowed,
        parse: |_| Ok(()),
        show: |()| "...".to_owned(),
    }
}

/// Reads the key `dashboard`, which is checked in the route of the login.
fn read_dashboard(s: &mut SectionReader<'_>) -> Option<Option<DocumentValue>> {
    let doc = "Shows the dashboard at the whole host, to the users of `login` who have a role: \
        `{ admins = [\"ada\"], viewers = [\"*\"] }`. The site then has no destination and no paths.";
    let field = unchecked_value(|| "as in `[route.then]`".to_owned());
    field.optional("none").read(s, Declaration { name: "dashboard", doc });
    Some(s.get("dashboard").cloned())
}

section! {
    /// A part of a site.
    pub(super) struct SitePath {
        /// The path with everything below it: `/api` is for `/api` and `/api/users`, but not for `/apis`. `= /api` is
        /// only for `/api`, and `/api*` for all three.
        path: PathScope = PathScope::SETTING.required("/api"),
        keys: PassedKeys = inline(PassedKeys::read),
    }
}

section! {
    /// A site, as it is written.
    pub(super) struct Site(has_acme: bool) {
        /// Hosts of the site. The first one is its name. Each host may be in one site only, and a wildcard leaves out
        /// the hosts of other sites. An international name is converted to its ASCII form. With `"*"`, it is the default
        /// site: it also gets the requests that no other site and no route takes.
        hosts: Vec<HostPattern> = OneOrMore(HOST, ROUTE_VALUES_MAX)
            .required("shop.example.com")
            .unique_by(|hosts| hosts[0].clone())
            .named("host"),
        /// Redirects from HTTP to HTTPS. With `[acme]`, the site also gets a certificate for the hosts that no
        /// `[[certificate]]` covers. Without `[acme]`, set it if the listener has certificate files.
        https: bool = Bool.derived_default(
            has_acme && hosts.as_ref().is_none_or(|hosts| !hosts.iter().all(HostPattern::is_any)),
            "true with `[acme]`, unless the only host is `\"*\"`; else false",
        ),
        /// Port in the redirect to HTTPS: the one that clients connect to, which a router may forward to another one.
        https_port: Option<u16> = integer(1, 65_535).optional("443").only_with("https = true", https),
        /// Status of the redirect to HTTPS. After 308 and 307, clients keep the method and the body.
        https_status: u16 = RedirectStatus.default(308).only_with("https = true", https),
        /// Gives the HTTP checks of the site and its paths the headers `Host` and `X-Forwarded-Proto` of the site's
        /// requests. Keys in `health` win. With `false`, they are like the checks of a `[[pool]]`.
        health_like_requests: bool = Bool.default(true),
        /// Region of the `nodes` of the site and its paths, unless they name their regions themselves.
        region: Option<RegionName> = RegionName::SETTING.optional("none"),
        orders_certificate: bool = Field::fixed(has_acme && https == Some(true)),
        keys: PassedKeys = inline(PassedKeys::read),
        dashboard: Option<DocumentValue> = inline(read_dashboard),
        /// A part of the site with keys of its own. The longest matching path decides. It has the destination, the
        /// login and the limits of the next shorter one, unless it replaces them, or switches one off with `false`.
        paths: Vec<SitePath> = list(SitePath::read).at_most(PATHS_PER_SITE_MAX).named("path"),
    }
    check: Self::check
}

impl Site {
    /// Returns the first host, by which the site is known.
    pub(super) fn name(&self) -> &str {
        self.hosts[0].as_str()
    }

    /// Returns true if the site gets the requests for all other hosts.
    pub(super) fn is_default(&self) -> bool {
        self.hosts.iter().any(HostPattern::is_any)
    }

    /// Returns the hosts other than `*`.
    pub(super) fn named_hosts(&self) -> impl Iterator<Item = &HostPattern> {
        self.hosts.iter().filter(|host| !host.is_any())
    }

    fn check(&self, s: &mut SectionReader<'_>) {
        self.check_destination(s);
        self.check_region_has_nodes(s);
        self.check_login_has_https(s);
        if self.orders_certificate {
            self.check_certificate_names(s);
        }
        self.check_unique_paths(s);
    }

    fn check_destination(&self, s: &mut SectionReader<'_>) {
        let serves = !self.paths.is_empty() || self.keys.used_for(Destination).next().is_some();
        if self.dashboard.is_some() && serves {
            s.error(
                "dashboard",
                "it takes the whole host",
                "give the paths or the destination another site",
            );
        } else if self.dashboard.is_some() && self.is_default() {
            s.error(
                "dashboard",
                "the default site cannot show it",
                "give the dashboard a host of its own",
            );
        } else if self.dashboard.is_some() && !self.keys.has_login() {
            s.error(
                "dashboard",
                "it needs a login",
                "add login = { users = \"*\" }, or login = { oidc = \"NAME\" }",
            );
        } else if self.dashboard.is_none() && !serves {
            let hint = "add nodes = [\"10.0.1.10:8000\"], or one of pool, files, redirect, answer and refuse";
            s.error("", "it does not say where its requests go", hint);
        }
    }

    fn check_region_has_nodes(&self, s: &mut SectionReader<'_>) {
        let mut all_keys = self.paths.iter().map(|path| &path.keys).chain([&self.keys]);
        if self.region.is_some() && all_keys.all(|keys| keys.table.get("nodes").is_none()) {
            let hint = "remove it; the nodes of a [[pool]] get their region there";
            s.error("region", "the site has no `nodes`", hint);
        }
    }

    fn check_login_has_https(&self, s: &mut SectionReader<'_>) {
        let has_login = self.keys.has_login() || self.paths.iter().any(|path| path.keys.has_login());
        if has_login && !self.https {
            let hint = "add [acme] and remove https = false, or write https = true if the listener has certificates";
            s.error(
                "login",
                "passwords and sessions need HTTPS, which this site does not have",
                hint,
            );
        }
    }

    fn check_certificate_names(&self, s: &mut SectionReader<'_>) {
        for host in self.named_hosts() {
            if host.as_str().parse::<SiteName>().is_err() {
                s.error(
                    "host",
                    format!("no certificate can be ordered for {host}"),
                    "write https = false",
                );
            }
        }
    }

    fn check_unique_paths(&self, s: &mut SectionReader<'_>) {
        let mut origins = HashMap::new();
        for SitePath { path, keys } in &self.paths {
            if let Some(first) = origins.insert(path, &keys.origin) {
                let mut fault = s.fault("path", format!("{path} is in this site twice"));
                fault.origin = keys.origin.clone();
                s.report(fault.with_hint(format!("join it with the one at {first}")));
            }
        }
    }
}

section! {
    /// All sites of a file.
    pub(super) struct Sites(has_acme: bool) {
        /// A site: the short form for a pool, its routes and a certificate. Files have it, and the catalog gets the
        /// long form. Its login, limits and redirect to HTTPS come before all written routes. Its destinations have
        /// priority 65534: after written routes, and before those of labels.
        list: Vec<Site> = list(|s| Site::read(s, has_acme)).named("site"),
    }
    check: Self::check
}

impl Sites {
    fn check(&self, s: &mut SectionReader<'_>) {
        let mut owners = HashMap::new();
        for site in &self.list {
            for host in &site.hosts {
                if let Some(first) = owners.insert(host, &site.keys.origin) {
                    let why = format!("{host} is also a host of the site at {first}");
                    s.reader.error(
                        &format!("site \"{}\" host", site.hosts[0]),
                        why,
                        "remove it in one place",
                    );
                }
            }
        }
    }
}
