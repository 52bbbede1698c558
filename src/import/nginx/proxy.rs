//! `proxy_pass` and `grpc_pass`, with the headers that nodes get.

use std::time::Duration;

use super::locations::LocationKind;
use super::script::path_change;
use super::server::{LocationVisit, PathChange, ServerTranslator, max_body};
use super::upstream::UpstreamPool;
use super::variables::{ScriptText, header_name};
use crate::findings::{Closed, Note};
use crate::output::{HeaderChanges, RESPONSE_TIME_MAX, Rule, TomlTable, Value, is_loopback_node, is_plain_path};
use crate::source::Directive;

/// The headers and values that Evenkeel sends by itself.
const AUTOMATIC_HEADERS: [(&str, &str); 3] = [
    ("x-forwarded-for", "proxy_add_x_forwarded_for"),
    ("x-forwarded-proto", "scheme"),
    ("x-forwarded-host", "http_host"),
];
/// The headers that control the connection to a node, which is Evenkeel's business.
const CONNECTION_HEADERS: [&str; 6] = [
    "connection",
    "upgrade",
    "content-length",
    "keep-alive",
    "proxy-connection",
    "te",
];

/// The place to which a location forwards.
pub(super) struct ProxyDestination {
    pub(super) pool: String,
    pub(super) path: PathChange,
    has_only_loopback_nodes: bool,
}

impl<'s, 'd> ServerTranslator<'s, '_, 'd> {
    /// Returns the rule for a `proxy_pass`. It has the `check`, with the headers that are copied from it.
    pub(super) fn proxy_rule(
        &mut self,
        visit: &LocationVisit<'s, 'd>,
        pass: &Directive,
        check: Option<&TomlTable>,
    ) -> Result<Rule, Closed> {
        let scope = &visit.scope;
        if let Some(try_files) = scope.own("try_files") {
            return Err(self.close(
                try_files,
                "A route cannot forward only the requests for which a file exists.",
            ));
        }

        let destination = self.destination(visit, pass)?;
        let mut then = TomlTable::with_key("pool", destination.pool);
        destination.path.write_key(&mut then);

        if let Some(size) = max_body(scope) {
            then.set("max_body", size);
        }
        let read_time = scope.time(&pass.name.replace("_pass", "_read_timeout"));
        if let Some(time) = read_time.filter(|time| *time != Duration::from_secs(60)) {
            then.set("response_timeout", Value::time(time, RESPONSE_TIME_MAX));
        }
        if scope.value("proxy_buffering") == Some("off") {
            then.set("buffer_responses", false);
        }

        let redirect = scope.get("proxy_redirect");
        if redirect.is_none() {
            let message = "A Location is corrected if it has the address of its node, and not the name of its upstream. Refresh never is.";
            self.note(Note::of_default(message).response_header("refresh"));
        }
        let maps_location = redirect.map_or(!pass.arg(0).contains('$'), |redirect| redirect.arg(0) != "off");
        if maps_location != destination.has_only_loopback_nodes {
            then.set("map_location", maps_location);
        }
        if let Some(redirect) = redirect.filter(|redirect| redirect.args.len() > 1) {
            let message =
                "Only a Location with the address of the node is corrected. Set the public URL in the application.";
            self.note(Note::different(redirect, message).response_header("location"));
        }

        let mut check = check.cloned();
        self.request_headers(visit, pass, check.as_mut())
            .write_key(&mut then, "request_headers");
        if let Some(check) = check {
            then.set("check", check);
        }
        if pass.name == "proxy_pass" {
            scope.dismiss(&["grpc_set_header"]);
            self.add_cache(visit, &mut then);
        } else {
            scope.dismiss(&["proxy_set_header"]);
        }
        if !then.has("cache") {
            scope.dismiss_cache();
        }
        self.add_cookie_flags(visit, &mut then);
        self.add_fallback(visit, &mut then);
        self.add_response_keys(visit, &mut then);
        Ok(Rule::new(visit.scope.block, then))
    }

    /// Adds `fallback` for `error_page 502 = @name`, if that location only forwards the same path to other nodes.
    fn add_fallback(&mut self, visit: &LocationVisit<'s, 'd>, then: &mut TomlTable) {
        if visit.jumps > 0 {
            return;
        }
        let Some(page) = super::response::fallback_page(&visit.scope) else {
            return;
        };
        let Some(named) = self.root.find_named(page.args.last().map_or("", String::as_str)) else {
            return;
        };

        let rules = self.jump(page, visit, named, visit.path.clone());
        let [target] = &rules[..] else { return };
        let is_plain = !target.is_guard() && target.then.get("rewrite") == then.get("rewrite");
        let Some(pool) = target
            .then
            .text("pool")
            .filter(|pool| is_plain && then.text("pool") != Some(pool))
        else {
            return;
        };

        let statuses = page.args.iter().filter_map(|status| status.parse::<u16>().ok());
        let statuses: Vec<u16> = statuses.filter(|status| (500..600).contains(status)).collect();
        then.set("fallback", TomlTable::with_key("pool", pool).with("on", statuses));
        let message = "The other nodes get the same headers, only if a request is safe to repeat, and also after these \
                       statuses from a node. Statuses below 500 stay with the client.";
        self.note(
            Note::different(page, message)
                .change("status", "5*", "*")
                .change("status", "*", "5*"),
        );
    }

    pub(super) fn destination(
        &mut self,
        visit: &LocationVisit<'s, 'd>,
        pass: &Directive,
    ) -> Result<ProxyDestination, Closed> {
        let mut url = visit.variables.resolve(pass.arg(0));
        let keeps_target = url.strip_ending("$request_uri") || url.strip_ending("$uri$is_args$args");
        let keeps_query = url.strip_ending("$is_args$args") || url.strip_ending("$is_args$query_string");

        let beginning = url.beginning().to_owned();
        let (scheme, rest) = beginning.split_once("://").unwrap_or(("grpc", &beginning));
        let authority = match rest.strip_prefix("unix:") {
            Some(socket) => &rest[..socket.find(':').map_or(rest.len(), |end| "unix:".len() + end)],
            None => rest.split('/').next().unwrap_or_default(),
        };
        let path_start = rest[authority.len()..].trim_start_matches(':');
        if path_start.is_empty() && url.as_literal().is_none() {
            let message = "The node depends on a variable. Write a route for each of its values.";
            return Err(self.close(pass, message));
        }

        let path = url.without_beginning(beginning.len() - path_start.len());
        let Some(path) = self.path_at_node(visit, pass, &path, keeps_target, keeps_query) else {
            let message = "A route changes only the path, with texts and groups. The query always stays as it is.";
            return Err(self.close(pass, message));
        };

        if pass.arg(0).contains('$') && !self.context.upstreams.contains_key(authority) {
            let message = "The name of a node is looked up with the servers of the system, and needs no resolver.";
            self.note(Note::of_default(message).change("status", 502, "*"));
        }

        let has_tls = matches!(scheme, "https" | "grpcs");
        let mut pool = UpstreamPool::new(pass, authority, has_tls, &visit.scope, self.context)?;
        if pass.name == "grpc_pass" {
            pool.keys.set("http2", true);
        } else if visit.scope.value("proxy_request_buffering") == Some("off") {
            pool.keys.set("buffer", 0_u64);
        }
        if !self.keeps_host(visit, pass, authority) {
            pool.keys.set("host", "node");
        }

        if !path_start.is_empty() && visit.scope.get("proxy_redirect").is_none() {
            let message = "A Location with the address of a node is also corrected outside the path of proxy_pass.";
            let original = format!("{scheme}://{authority}*");
            self.note(Note::of_default(message).change("response_header:location", original, "*"));
        }

        let has_only_loopback_nodes = pool.nodes.iter().all(is_loopback_node);
        Ok(ProxyDestination {
            pool: self
                .context
                .output
                .pool(pass, authority.trim_start_matches("unix:"), pool.nodes, pool.keys),
            path,
            has_only_loopback_nodes,
        })
    }

    /// Returns the change of the path for the part of the URL after its host; `None` if a route cannot make it.
    fn path_at_node(
        &mut self,
        visit: &LocationVisit<'s, 'd>,
        pass: &Directive,
        path: &ScriptText,
        keeps_target: bool,
        keeps_query: bool,
    ) -> Option<PathChange> {
        let has_variables = pass.arg(0).contains('$');
        let change = match path.as_literal() {
            Some("") if keeps_target && pass.arg(0).ends_with("$request_uri") => return Some(PathChange::None),
            Some("") => return Some(visit.path.clone()),
            Some(_) if visit.is_rewritten_here && !has_variables => return Some(visit.path.clone()),
            Some(prefix) if keeps_target => visit.path.then_prefix("/", &format!("{prefix}/"))?,
            Some(whole) if has_variables => is_plain_path(whole).then(|| PathChange::fixed(whole))?,
            Some(to) => {
                let is_path = matches!(visit.location.kind, LocationKind::Exact | LocationKind::Prefix { .. });
                if !is_path || visit.scope.block.name == "if" {
                    return None;
                }

                let prefix = &visit.location.text;
                if to.ends_with('/') && !prefix.ends_with('/') {
                    let note = Note::different(pass, "The new path has one slash where nginx sends two.");
                    self.note(note.any_change("target"));
                }
                visit.path.then_prefix(prefix, to)?
            }
            None if keeps_target => return None,
            None => path_change(path, visit.regex()?)?,
        };

        if has_variables && !keeps_target && !keeps_query {
            let note = Note::different(pass, "The node gets the query, which nginx drops here.");
            self.note(note.for_targets(r"\?").any_change("target"));
        }
        let note =
            Note::of_default("Where proxy_pass has a path, nginx decodes it and merges slashes. Evenkeel does not.");
        self.note(note.for_unusual_paths().any_change("target").change("status", "*", 400));
        Some(change)
    }

    /// Returns true if nodes get the `Host` of the client, and false if they get their own.
    fn keeps_host(&mut self, visit: &LocationVisit<'s, 'd>, pass: &Directive, authority: &str) -> bool {
        let headers = visit.scope.all(&[&pass.name.replace("_pass", "_set_header")]);
        let header = headers
            .into_iter()
            .find(|header| header.arg(0).eq_ignore_ascii_case("host"));
        let Some(header) = header.filter(|header| header.arg(1) != "$proxy_host") else {
            if self.context.upstreams.contains_key(authority) || authority.starts_with("unix:") {
                let message =
                    "Without a Host of its own, a node gets its address there, and not the name of its upstream.";
                self.note(Note::of_default(message).request_header("host"));
            }
            return false;
        };

        let note = match header.arg(1) {
            "$http_host" => return true,
            "$host" => Note::of_default("Host keeps the port that the client sends, which $host drops.")
                .change("request_header:host", "*", "*:*")
                .change("response_header:location", "*", "*://*:*/*"),
            value if value.starts_with("$host:") || value.starts_with("$server_name") => {
                Note::different(header, "Nodes get the Host that the client sends.")
                    .request_header("host")
                    .response_header("location")
            }
            _ => {
                self.note(Note::different(header, "Host has the address of the node.").request_header("host"));
                return false;
            }
        };
        self.note(note);
        true
    }

    fn request_headers(
        &mut self,
        visit: &LocationVisit<'s, 'd>,
        pass: &Directive,
        mut check: Option<&mut TomlTable>,
    ) -> HeaderChanges {
        let mut changes = HeaderChanges::default();
        for header in visit.scope.all(&[&pass.name.replace("_pass", "_set_header")]) {
            let name = header.arg(0);
            let lower = name.to_ascii_lowercase();
            let value = visit.variables.resolve(header.arg(1));
            let variable = value.as_variable().unwrap_or_default();

            let is_forwarded = lower.starts_with("x-forwarded-") || lower == "x-real-ip";
            let is_passed_on = header_name(variable).is_some_and(|source| source == lower);
            let is_unchanged = is_passed_on && !is_forwarded;
            // The scheme and the host of a trusted proxy would take the place of the peer's, which nginx overwrites.
            let is_automatic = AUTOMATIC_HEADERS.contains(&(lower.as_str(), variable))
                && (lower == "x-forwarded-for" || !self.trusts_proxies());
            if lower == "host" || CONNECTION_HEADERS.contains(&lower.as_str()) || is_unchanged || is_automatic {
                continue;
            }

            if let Some(check) = check.as_deref_mut()
                && let Some(source) = variable.strip_prefix("upstream_").and_then(header_name)
                && copy_from_check(check, name, &source)
            {
                let message = "If a client sends this header itself, it is removed at all paths of the server.";
                self.note(Note::different(header, message).request_header(name).for_paths(&["/*"]));
                continue;
            }

            // The node may have access rules of its own for this address.
            if variable == "remote_addr"
                && let Some(message) = self.find_other_proxies(&visit.scope)
            {
                self.note(Note::unsupported(header, message).request_header(name));
            }

            match value.to_template(None) {
                Ok(template) if template.is_empty() && HeaderChanges::can_remove(name) => changes.remove(name),
                Ok(template) if !is_claim_about_origin(&template) && HeaderChanges::accepts(name, &template) => {
                    if template.contains("{header:") && value.as_variable().is_none() {
                        let note =
                            Note::different(header, "If the request lacks a header in this value, nodes get none.");
                        self.note(note.change(&format!("request_header:{lower}"), "*", ""));
                    }
                    changes.set(name, &template);
                }
                _ if is_passed_on => {
                    let message = "The peer decides this header, and passes on a client's only from trusted_proxies.";
                    self.note(Note::different(header, message).request_header(name));
                }
                _ if is_forwarded || lower == "forwarded" => {
                    if self.trusts_proxies() {
                        changes.discard_claims(name);
                    }
                    let message =
                        "Routes cannot set this value. Nodes get the peer's own value of the header, or none.";
                    self.note(Note::different(header, message).request_header(name));
                }
                _ => {
                    // The node may trust it.
                    if HeaderChanges::can_remove(name) {
                        changes.remove(name);
                    }
                    let note =
                        Note::unsupported(header, "Routes cannot set this value, so nodes do not get the header.");
                    self.note(note.request_header(name));
                }
            }
        }
        changes
    }

    fn add_cookie_flags(&mut self, visit: &LocationVisit<'s, 'd>, then: &mut TomlTable) {
        let mut all_flags = Vec::new();
        for directive in visit
            .scope
            .all(&["proxy_cookie_flags"])
            .into_iter()
            .chain(visit.scope.all(&["proxy_cookie_path"]))
        {
            if directive.args == ["off"] {
                continue;
            }

            match cookie_flags(directive) {
                Some(flags) => {
                    all_flags.push(Value::from(flags));
                    self.note(
                        Note::of_default("The flags of a cookie may have another order.").response_header("set-cookie"),
                    );
                }
                None => {
                    let message = "Routes only add flags to cookies. Set the public path in the application.";
                    self.note(Note::unsupported(directive, message).response_header("set-cookie"));
                }
            }
        }
        if !all_flags.is_empty() {
            then.set("cookies", Value::one_or_more(all_flags));
        }
    }
}

/// Returns true if a template has a header in which a client can claim another address or URL.
fn is_claim_about_origin(template: &str) -> bool {
    template.contains("{header:x-forwarded-") || template.contains("{header:x-real-ip")
}

/// Lets a check copy a header of its response to the request. Returns false if the request cannot have that name.
fn copy_from_check(check: &mut TomlTable, name: &str, source: &str) -> bool {
    let lower = name.to_ascii_lowercase();
    let names_origin = [
        "x-forwarded-for",
        "x-forwarded-host",
        "x-forwarded-proto",
        "x-forwarded-port",
        "x-real-ip",
        "via",
    ];
    if names_origin.contains(&lower.as_str()) || !HeaderChanges::accepts(name, "") {
        return false;
    }

    let renamed = check.table("copy_as").cloned().unwrap_or_default();
    check.set("copy_as", renamed.with(name, source));
    true
}

/// Returns the flags that `proxy_cookie_flags` adds, or a `proxy_cookie_path` such as `/ "/; Secure"`.
fn cookie_flags(directive: &Directive) -> Option<TomlTable> {
    let mut flags = TomlTable::default();
    let words: Vec<&str> = if directive.name == "proxy_cookie_path" {
        let (path, attributes) = directive.arg(1).split_once(';').unwrap_or((directive.arg(1), ""));
        (path == directive.arg(0)).then(|| attributes.split(';').collect())?
    } else {
        match directive.arg(0) {
            "~" | "~.*" | "~^" => {}
            name if name.contains(['~', '*', '$']) => return None,
            name => flags.set("name", name),
        }
        directive.args.iter().skip(1).map(String::as_str).collect()
    };

    let keys_before = flags.0.len();
    for word in words {
        match word.trim().to_ascii_lowercase().as_str() {
            "secure" => flags.set("secure", true),
            "httponly" => flags.set("http_only", true),
            word @ ("samesite=lax" | "samesite=strict" | "samesite=none") => {
                flags.set("same_site", &word["samesite=".len()..]);
            }
            _ => return None,
        }
    }
    (flags.0.len() > keys_before).then_some(flags)
}
