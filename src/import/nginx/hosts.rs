//! Decides which `server` gets a request, and writes each server as a site or as routes.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::rc::Rc;

use evenkeel_core::route::matches_pattern;

use super::client_address::ListenerTrust;
use super::listeners::{self, SharedListener};
use super::scope::BlockScope;
use super::{NginxContext, defaults, server};
use crate::findings::{Closed, Note, RequestGroup};
use crate::output::{ImportedSite, Rule, TomlTable, When, is_standard_listener, remove_unreachable, share_settings};
use crate::patterns::to_patterns;
use crate::source::Directive;

/// The kinds of names, in the order in which nginx tries them. Of two wildcards, the longer one wins.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum NameRank {
    Exact,
    LeadingWildcard(Reverse<usize>),
    TrailingWildcard(Reverse<usize>),
    Regex,
}

#[derive(Clone, Debug, PartialEq)]
struct ServerName {
    pattern: String,
    rank: NameRank,
}

impl ServerName {
    /// Returns false if no host has both names.
    fn may_overlap(&self, other: &Self) -> bool {
        let includes =
            |outer: &Self, inner: &Self| matches_pattern(outer.pattern.as_bytes(), inner.pattern.as_bytes(), true);
        match (self.rank, other.rank) {
            (NameRank::Exact, _)
            | (_, NameRank::Exact)
            | (NameRank::LeadingWildcard(_), NameRank::LeadingWildcard(_)) => {
                includes(self, other) || includes(other, self)
            }
            _ => true,
        }
    }
}

/// A translated `server`.
struct VirtualHost<'d> {
    scope: Rc<BlockScope<'d>>,
    names: Vec<ServerName>,
    /// The positions of its listeners.
    listeners: Vec<usize>,
    /// Those of them at which it gets unknown hosts.
    default_at: Vec<usize>,
    rules: Vec<Rule>,
}

impl VirtualHost<'_> {
    fn patterns(&self) -> Vec<String> {
        self.names.iter().map(|name| name.pattern.clone()).collect()
    }

    /// Returns the status if the server only redirects its hosts to HTTPS.
    fn https_redirect_status(&self) -> Option<u64> {
        let mut left = self.patterns();
        let only_name = if let [name] = &self.names[..] {
            Some(name.pattern.as_str())
        } else {
            None
        };
        for rule in &self.rules {
            let status = rule.https_redirect_status(only_name)?;
            let mut when = rule.when.clone();
            let hosts = when.take("host");
            left.retain(|name| !hosts.is_empty() && !hosts.contains(name));

            if !when.is_always() {
                return None;
            }
            if left.is_empty() {
                return Some(status);
            }
        }
        None
    }
}

/// All servers of `http`.
struct VirtualHosts<'d> {
    listeners: Vec<SharedListener<'d>>,
    /// True for each listener with TLS.
    has_tls: Vec<bool>,
    /// The proxies of each listener.
    trust: Vec<ListenerTrust>,
    hosts: Vec<VirtualHost<'d>>,
}

pub(super) fn translate_servers(context: &mut NginxContext<'_, '_>) {
    let blocks: Vec<&Directive> = context.scope.block.children_named("server").collect();
    let mut all = VirtualHosts {
        listeners: listeners::collect(&blocks, context),
        has_tls: Vec::new(),
        trust: Vec::new(),
        hosts: Vec::new(),
    };

    let mut unreadable_names = BTreeMap::new();
    for (position, block) in blocks.iter().enumerate() {
        let listeners = (0..all.listeners.len()).filter(|&listener| all.listeners[listener].has_server(position));
        let (names, unreadable) = read_names(block);
        unreadable_names.extend(unreadable.map(|directive| (position, directive)));
        all.hosts.push(VirtualHost {
            scope: Rc::clone(&context.scope),
            names,
            listeners: listeners.collect(),
            default_at: Vec::new(),
            rules: Vec::new(),
        });
    }
    all.choose_defaults(context);

    for (position, block) in blocks.iter().enumerate() {
        context.report.requests = all.requests_of(position);
        all.hosts[position].scope = BlockScope::enter(Some(&context.scope), block, context.report);
    }
    all.add_listeners(context);

    for position in 0..blocks.len() {
        all.translate_server(position, &unreadable_names, context);
    }
    all.refuse_null_bytes(context);
    all.write(context);

    context.report.requests = RequestGroup::default();
    defaults::report_for_http(context.report);
}

/// Returns the names of a server, and a `server_name` with a name that routes cannot have.
fn read_names(server: &Directive) -> (Vec<ServerName>, Option<&Directive>) {
    let mut names: Vec<ServerName> = Vec::new();
    let mut unreadable = None;
    for directive in server.children_named("server_name") {
        for text in &directive.args {
            let lower = text.to_ascii_lowercase();
            let leading = NameRank::LeadingWildcard(Reverse(lower.trim_start_matches(['*', '.']).len()));
            let (patterns, rank) = if let Some(regex) = text.strip_prefix('~') {
                (to_patterns(regex, true), NameRank::Regex)
            } else if let Some(domain) = lower.strip_prefix('.') {
                (Some(vec![domain.to_owned(), format!("*{lower}")]), leading)
            } else if lower.starts_with('*') {
                (Some(vec![lower]), leading)
            } else if lower.ends_with('*') {
                (
                    Some(vec![lower.clone()]),
                    NameRank::TrailingWildcard(Reverse(lower.len())),
                )
            } else {
                (Some(vec![lower]), NameRank::Exact)
            };

            match patterns.filter(|patterns| When::hosts("host", patterns).is_some() && text != "_") {
                Some(patterns) => names.extend(patterns.into_iter().map(|pattern| ServerName { pattern, rank })),
                // Such as `_`, which no request has.
                None if rank == NameRank::Exact && !text.contains('$') => {}
                None => unreadable = Some(directive),
            }
        }
    }

    let mut seen = std::collections::BTreeSet::new();
    names.retain(|name| seen.insert(name.pattern.clone()));
    (names, unreadable)
}

impl<'d> VirtualHosts<'d> {
    /// Gives each listener its server for unknown hosts. A server with a domain is that one only if it says so, because
    /// it would take the hosts of other sites in the catalog.
    fn choose_defaults(&mut self, context: &mut NginxContext<'_, 'd>) {
        for (position, listener) in self.listeners.iter().enumerate() {
            let default = listener.default_server();
            let has_domain = self.hosts[default].names.iter().any(|name| name.pattern.contains('.'));
            if !has_domain || listener.marked_default().is_some() {
                self.hosts[default].default_at.push(position);
                continue;
            }

            context.report.requests = RequestGroup {
                ports: vec![listener.address.port()],
                other_than_hosts: listener
                    .servers()
                    .iter()
                    .flat_map(|&server| self.hosts[server].patterns())
                    .collect(),
                ..RequestGroup::default()
            };
            let message =
                "Unknown hosts get 404, and not the first server. For that, add \"*\" to the hosts of a site.";
            context
                .report
                .add(Note::of_default(message).for_statuses(&[404]).any_change("*"));
        }
    }

    fn requests_of(&self, position: usize) -> RequestGroup {
        let host = &self.hosts[position];
        let mut requests = RequestGroup {
            ports: host
                .listeners
                .iter()
                .map(|&listener| self.listeners[listener].address.port())
                .collect(),
            ..RequestGroup::default()
        };
        if host.default_at.is_empty() {
            requests.hosts = host.patterns();
        } else {
            let others = self
                .hosts
                .iter()
                .filter(|other| host.listeners.iter().all(|own| other.listeners.contains(own)));
            let exact = others
                .flat_map(|other| &other.names)
                .filter(|name| name.rank == NameRank::Exact);
            let foreign = exact.filter(|name| !host.names.contains(name));
            requests.other_than_hosts = foreign.take(64).map(|name| name.pattern.clone()).collect();
        }
        requests
    }

    fn scopes_of(&self, listener: usize) -> Vec<&BlockScope<'d>> {
        self.listeners[listener]
            .servers()
            .iter()
            .map(|&server| &*self.hosts[server].scope)
            .collect()
    }

    fn add_listeners(&mut self, context: &mut NginxContext<'_, 'd>) {
        for (position, listener) in self.listeners.iter().enumerate() {
            context.report.requests = RequestGroup::of_port(listener.address.port());
            let scopes = self.scopes_of(position);
            let default = &self.hosts[listener.default_server()].scope;
            let trust = ListenerTrust::new(listener, &scopes, context);
            listeners::add_http_listener(listener, &scopes, default, &trust, context);

            let has_tls = listeners::has_tls(listener, &scopes);
            self.has_tls.push(has_tls);
            self.trust.push(trust);
        }
    }

    fn translate_server(
        &mut self,
        position: usize,
        unreadable_names: &BTreeMap<usize, &Directive>,
        context: &mut NginxContext<'_, 'd>,
    ) {
        let host = &self.hosts[position];
        if host.listeners.is_empty() {
            host.scope.block.dismiss();
            return;
        }
        context.report.requests = self.requests_of(position);

        let rules = self.check_server(position, unreadable_names, context).and_then(|()| {
            let ports = host
                .listeners
                .iter()
                .map(|&own| (self.listeners[own].address.port(), self.listeners[own].name.clone()));
            let facts = server::ServerFacts {
                name: host.names.first().map(|name| name.pattern.clone()),
                listeners: ports.collect(),
                has_plain_listener: host.listeners.iter().any(|&own| !self.has_tls[own]),
                trust: host.listeners.iter().map(|&own| self.trust[own].clone()).collect(),
            };
            server::translate(&host.scope, &facts, context)
        });

        let mut rules = rules.unwrap_or_else(|closed| vec![Rule::closed(host.scope.block, closed)]);
        remove_unreachable(&mut rules);

        // In PCRE, `$` also matches before a last newline, and `.` does not match one.
        let has_regex = rules.iter().any(|rule| rule.when.uses(&["path_regex"]));
        if has_regex && rules.iter().any(Rule::is_guard) {
            rules.insert(0, Rule::refusal(host.scope.block, 400).only(&When::path_regex(r"\n")));
            context.report.requests = self.requests_of(position);
            let note =
                Note::of_default("Where a server has expressions and access rules, a path with a newline gets 400.");
            context
                .report
                .add(note.for_targets("%0[aA]").change("status", "*", 400));
        }
        self.hosts[position].rules = rules;
    }

    /// Adds a route for the paths with `%00`, if an access rule depends on the end of a path. nginx rejects them all, and
    /// some nodes read `/dump.sql%00` as `/dump.sql`.
    fn refuse_null_bytes(&self, context: &mut NginxContext<'_, 'd>) {
        let tests_end = |rule: &Rule| {
            rule.when.uses(&["path_regex"]) || rule.when.all_texts("path").iter().any(|path| !path.ends_with('*'))
        };
        let mut rules = self.hosts.iter().flat_map(|host| &host.rules);
        let Some(guard) = rules.find(|rule| rule.is_guard() && tests_end(rule)) else {
            return;
        };

        let refusal = Rule {
            when: When::path_regex(r"\x00"),
            then: TomlTable::with_key("refuse", 400_u16),
            ..guard.clone()
        };
        context
            .output
            .add_routes("null-byte", vec![refusal], &When::default(), false, context.report);
    }

    /// Returns an error if the server could get requests that it must not serve.
    fn check_server(
        &self,
        position: usize,
        unreadable_names: &BTreeMap<usize, &Directive>,
        context: &mut NginxContext<'_, 'd>,
    ) -> Result<(), Closed> {
        let host = &self.hosts[position];
        for (&other, directive) in unreadable_names {
            // The hosts with that name would otherwise reach a later expression, or the default server.
            let has_later_regex = other < position && host.names.iter().any(|name| name.rank == NameRank::Regex);
            let gets_hosts = |listener: &usize| {
                host.default_at.contains(listener) || (has_later_regex && host.listeners.contains(listener))
            };
            if other == position || self.hosts[other].listeners.iter().any(gets_hosts) {
                let message = "Routes cannot have this name, so its server refuses all requests, and so do those that \
                               would get its hosts. Write names with * instead.";
                return Err(context.report.close(directive, message));
            }
        }

        if !host.listeners.iter().any(|&listener| self.has_tls[listener]) {
            host.scope.dismiss(&listeners::HANDSHAKE_GUARDS);
        }
        for &listener in host.listeners.iter().filter(|&&listener| self.has_tls[listener]) {
            listeners::check_client_certificates(&host.scope, &self.scopes_of(listener), context)?;
        }
        for &listener in &host.listeners {
            self.listeners[listener].check_address_families(position, context.report)?;
        }
        for directive in host
            .scope
            .block
            .children_named("server_name")
            .filter(|directive| directive.has_arg(""))
        {
            context.report.add(Note::different(
                directive,
                "A request without Host counts as one for an unknown host.",
            ));
        }
        host.scope.closed.map_or(Ok(()), Err)
    }

    fn at_listeners(&self, listeners: &[usize]) -> When {
        When::one_of(
            "listener",
            listeners.iter().map(|&listener| self.listeners[listener].name.clone()),
        )
    }

    /// Returns the servers that win over a name of this server for some hosts, each with its name.
    fn rivals(&self, position: usize, name: &ServerName) -> Vec<(&VirtualHost<'d>, &ServerName)> {
        let mut rivals = Vec::new();
        for (other_position, other) in self.hosts.iter().enumerate() {
            let shares_listener = other
                .listeners
                .iter()
                .any(|listener| self.hosts[position].listeners.contains(listener));
            if other_position == position || !shares_listener {
                continue;
            }

            let wins =
                |other: &&ServerName| (other.rank, other_position) < (name.rank, position) && other.may_overlap(name);
            rivals.extend(other.names.iter().filter(wins).map(|other_name| (other, other_name)));
        }
        rivals
    }

    /// Returns the requests that a server gets by its names.
    fn named_requests(&self, position: usize) -> When {
        let host = &self.hosts[position];
        let with_name = |name: &ServerName| When::one_of("host", [name.pattern.clone()]);

        let lost_to = |rivals: &[(&VirtualHost<'d>, &ServerName)]| {
            When::any_of(rivals.iter().map(|(other, other_name)| {
                let is_everywhere = host.listeners.iter().all(|own| other.listeners.contains(own));
                with_name(other_name).and(if is_everywhere {
                    When::default()
                } else {
                    self.at_listeners(&other.listeners)
                })
            }))
        };
        let rivals: Vec<_> = host.names.iter().map(|name| self.rivals(position, name)).collect();
        let all_rivals = rivals.concat();

        // One list of exceptions is enough if no rival has a host that another name of this server wins.
        let wins_some = |name: &ServerName| {
            all_rivals
                .iter()
                .any(|(_, other)| name.rank <= other.rank && other.may_overlap(name))
        };
        let by_name = if host.names.iter().any(wins_some) {
            When::any_of(
                host.names
                    .iter()
                    .zip(&rivals)
                    .map(|(name, rivals)| with_name(name).and_not(lost_to(rivals))),
            )
        } else {
            When::one_of("host", host.patterns()).and_not(lost_to(&all_rivals))
        };
        self.at_listeners(&host.listeners).and(by_name)
    }

    fn write(&self, context: &mut NginxContext<'_, 'd>) {
        let mut is_in_site = vec![false; self.hosts.len()];
        let mut has_default_in_site = is_in_site.clone();
        for position in 0..self.hosts.len() {
            if let Some((servers, has_default)) = self.add_site(position, context) {
                for server in servers {
                    is_in_site[server] = true;
                    has_default_in_site[server] = has_default;
                }
            }
        }

        for (position, host) in self.hosts.iter().enumerate() {
            context.report.requests = self.requests_of(position);
            let has_domain = host.names.iter().any(|name| name.pattern.contains('.'));
            if !is_in_site[position] && (has_domain || host.default_at != host.listeners) {
                self.add_routes(host, &self.named_requests(position), false, context);
            }
            if !has_default_in_site[position] {
                self.add_routes(host, &self.at_listeners(&host.default_at), true, context);
            }
        }
    }

    fn add_routes(&self, host: &VirtualHost<'d>, when: &When, is_default: bool, context: &mut NginxContext<'_, 'd>) {
        if when.is_never() {
            return;
        }

        let mut rules = host.rules.clone();
        share_settings(host.scope.block, &mut rules);
        let prefix = host.names.first().map_or("default", |name| &name.pattern);
        context
            .output
            .add_routes(prefix, rules, when, is_default, context.report);
    }

    /// Writes a server as a site if it can be one. Returns the servers in the site, and true if it has unknown hosts.
    ///
    /// A site applies at all listeners, so these must be the usual ones, and the server must have them all. Another
    /// server with the same names may redirect to it.
    fn add_site(&self, position: usize, context: &mut NginxContext<'_, 'd>) -> Option<(Vec<usize>, bool)> {
        let host = &self.hosts[position];
        let is_standard =
            |(listener, has_tls): (&SharedListener<'_>, &bool)| is_standard_listener(listener.address, *has_tls);
        let checks_clients = host.scope.value("ssl_verify_client").is_some_and(|mode| mode != "off");
        if host.listeners.is_empty() || checks_clients || !self.listeners.iter().zip(&self.has_tls).all(is_standard) {
            return None;
        }

        let has_only_tls = host.listeners.iter().all(|&listener| self.has_tls[listener]);
        let mut servers = vec![position];
        let mut rules = host.rules.clone();
        let mut redirect_status = None;
        if host.listeners.len() < self.listeners.len() {
            if !has_only_tls {
                return None;
            }
            let partner = self.redirecting_partner(position)?;
            redirect_status = self.hosts[partner].https_redirect_status();
            servers.push(partner);
        } else if self.has_tls.contains(&true) && rules.first()?.when == When::scheme(false) {
            redirect_status = Some(rules.remove(0).https_redirect_status(None)?);
        }

        let members = || servers.iter().map(|&server| &self.hosts[server]);
        let has_rivals = |&server: &usize| host.names.iter().any(|name| !self.rivals(server, name).is_empty());
        let is_plain_name = |name: &ServerName| matches!(name.rank, NameRank::Exact | NameRank::LeadingWildcard(_));
        if servers.iter().any(has_rivals) || !host.names.iter().all(is_plain_name) {
            return None;
        }

        let has_default = members().all(|member| member.default_at == member.listeners)
            && members().skip(1).all(|partner| partner.rules.len() == 1);
        let mut patterns = host.patterns();
        patterns.extend(has_default.then(|| "*".to_owned()));
        if patterns.is_empty() {
            return None;
        }
        let mut site = ImportedSite::new(
            &host.scope.block.place,
            &patterns,
            has_only_tls || redirect_status.is_some(),
            &rules,
        )?;
        site.keep_redirect_status(redirect_status);

        context.report.requests = self.requests_of(position);
        site.report_differences(context.report);
        context.output.add_site(site);
        Some((servers, has_default))
    }

    /// Returns the server without TLS that redirects the names of this server to HTTPS.
    fn redirecting_partner(&self, position: usize) -> Option<usize> {
        let own = &self.hosts[position];
        self.hosts.iter().position(|other| {
            let has_same_names =
                other.names.len() == own.names.len() && other.names.iter().all(|name| own.names.contains(name));
            let is_plain = matches!(other.listeners[..], [listener] if !self.has_tls[listener]);
            has_same_names && is_plain && other.https_redirect_status().is_some()
        })
    }
}
