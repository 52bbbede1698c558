//! A `frontend` or `listen` section: its listeners, and its rules with those of its backends.

use std::net::SocketAddr;

use super::rules::UNKNOWN_CONDITION;
use super::section::ProxySection;
use super::{HaproxyContext, backend, listeners};
use crate::findings::{Closed, Note, RequestGroup};
use crate::output::{Rule, TomlTable, is_standard_listener, remove_unreachable};
use crate::source::Directive;

/// Maximum number of lines in backends, each counted as often as its backend is used.
const REPEATED_LINES_MAX: usize = 50_000;

/// A translated frontend.
pub(super) struct Frontend<'d> {
    pub(super) block: &'d Directive,
    pub(super) is_http: bool,
    /// Its ports, each with the name of its listener, and true for TLS.
    pub(super) listeners: Vec<(u16, String, bool)>,
    /// True if sites fit all its listeners.
    pub(super) is_standard: bool,
    pub(super) rules: Vec<Rule>,
}

impl Frontend<'_> {
    pub(super) fn requests(&self) -> RequestGroup {
        RequestGroup {
            ports: self.listeners.iter().map(|(port, ..)| *port).collect(),
            ..RequestGroup::default()
        }
    }
}

pub(super) struct FrontendTranslator<'t, 'c, 'd> {
    pub(super) context: &'t mut HaproxyContext<'c, 'd>,
    pub(super) is_http: bool,
    /// As in [`Frontend`].
    pub(super) listeners: Vec<(u16, String, bool)>,
    /// The names of the listeners with `accept-proxy`. Only these have trusted proxies.
    pub(super) behind_balancer: Vec<String>,
    /// The senders that can connect to those listeners; empty if no rule names them.
    pub(super) balancers: Vec<String>,
    /// The headers that the rules so far have changed, and `CHANGED_PATH`.
    pub(super) changed: Vec<String>,
}

/// Translates a section and adds its listeners. Returns `None` if it needs none.
pub(super) fn translate<'d>(section: &ProxySection<'d>, context: &mut HaproxyContext<'_, 'd>) -> Option<Frontend<'d>> {
    context.report.requests = RequestGroup::default();
    let addresses = listeners::addresses(section, context);
    context.report.requests.ports = addresses.iter().map(|(address, _)| address.port()).collect();
    if addresses.is_empty() || section.get("disabled").is_some() {
        return None;
    }

    let has_line = |name: &str| section.lines.iter().any(|line| line.name.starts_with(name));
    let forwards = ["server", "use_backend", "default_backend"]
        .iter()
        .any(|name| has_line(name));
    if !forwards && (has_line("stats ") || has_line("http-request use-service")) {
        let note = Note::different(
            section.block,
            "There is no listener for statistics. The API has the dashboard and /metrics.",
        );
        context.report.add(note.change("status", "*", ""));
        return None;
    }

    let is_http = is_http(section, context);
    let mut keys: Vec<(SocketAddr, TomlTable)> = Vec::new();
    for (address, bind) in addresses {
        keys.extend(
            listeners::listener_keys(bind, section, is_http, context)
                .ok()
                .map(|keys| (address, keys)),
        );
    }
    let checks_clients = |keys: &TomlTable| keys.table("tls").is_some_and(|tls| tls.has("client_certificates"));
    let listeners = keys.iter().map(|(address, keys)| {
        (
            address.port(),
            context.output.name_listener(*address, checks_clients(keys)),
            keys.has("tls"),
        )
    });

    let listeners: Vec<(u16, String, bool)> = listeners.collect();
    let behind_balancer = listeners
        .iter()
        .zip(&keys)
        .filter(|(_, (_, keys))| keys.has("proxy_protocol"));

    let mut translator = FrontendTranslator {
        behind_balancer: behind_balancer.map(|((_, name, _), _)| name.clone()).collect(),
        listeners,
        context,
        is_http,
        balancers: Vec::new(),
        changed: Vec::new(),
    };
    let mut rules = translator
        .frontend_rules(section)
        .unwrap_or_else(|closed| vec![Rule::closed(section.block, closed)]);
    remove_unreachable(&mut rules);

    let trusted_proxies = translator.trusted_proxies(section);
    for (_, keys) in keys.iter_mut().filter(|(_, keys)| keys.has("proxy_protocol")) {
        keys.set("trusted_proxies", trusted_proxies.clone());
    }

    let mut frontend = Frontend {
        block: section.block,
        is_http,
        listeners: translator.listeners,
        is_standard: keys
            .iter()
            .all(|(address, keys)| is_standard_listener(*address, keys.has("tls")) && !checks_clients(keys)),
        rules,
    };
    let default_pool = if is_http {
        None
    } else {
        frontend.rules.pop_if(|rule| rule.then.has("pool"))
    };
    for ((address, mut keys), (_, name, _)) in keys.into_iter().zip(&frontend.listeners) {
        keys.0.extend(default_pool.iter().flat_map(|rule| rule.then.0.clone()));
        context.output.add_listener(name, address, keys);
    }
    Some(frontend).filter(|frontend| !frontend.listeners.is_empty())
}

/// Returns true for `mode http`. A part of a configuration often lacks the `defaults` that say so.
fn is_http(section: &ProxySection<'_>, context: &mut HaproxyContext<'_, '_>) -> bool {
    if let Some(mode) = section.get("mode") {
        return mode.arg(0) == "http";
    }

    let needs_http = |line: &&Directive| {
        let tests_request = line
            .args
            .iter()
            .any(|word| word.starts_with("hdr") || word.starts_with("path"));
        line.name.starts_with("http-re") || line.name == "redirect" || tests_request
    };
    let is_http = section.lines.iter().any(needs_http);
    if is_http {
        context.report.add(Note::different(
            section.block,
            "It has no mode, but rules for HTTP, so it is taken to be mode http.",
        ));
    }
    is_http
}

impl<'d> FrontendTranslator<'_, '_, 'd> {
    fn frontend_rules(&mut self, section: &ProxySection<'d>) -> Result<Vec<Rule>, Closed> {
        section.enter(self.context.report)?;

        let mut rules = Vec::new();
        let mut for_all_responses = TomlTable::default();
        self.add_response_headers(section, "http-after-response", &mut for_all_responses);
        if !for_all_responses.is_empty() && self.is_http {
            rules.push(Rule::new(section.block, for_all_responses));
        }
        rules.extend(self.sender_rules(section)?);
        rules.extend(self.request_rules(section)?);

        for line in section.all("use_backend") {
            let when = if line.arg(0).contains('%') {
                None
            } else {
                self.try_condition(section, line)
            };
            let Some(when) = when else {
                // Earlier lines have taken their requests.
                rules.push(Rule::closed(line, self.close(line, UNKNOWN_CONDITION)));
                return Ok(rules);
            };
            rules.extend(
                self.backend_rules(section, line)
                    .into_iter()
                    .map(|rule| rule.only(&when)),
            );
        }

        match section.get("default_backend") {
            Some(line) => rules.extend(self.backend_rules(section, line)),
            None if section.block.name == "listen" => rules.push(self.pool_rule(section, section)?),
            None => rules.push(Rule::refusal(section.block, 503)),
        }
        Ok(rules)
    }

    /// Returns the rules for the backend that a line names. The last one is final, and has no conditions.
    fn backend_rules(&mut self, frontend: &ProxySection<'d>, line: &Directive) -> Vec<Rule> {
        let is_named = |section: &&ProxySection<'d>| section.block.name != "frontend" && section.name() == line.arg(0);
        let Some(backend) = self.context.sections.iter().find(is_named) else {
            return vec![Rule::closed(
                line,
                self.close(line, "There is no backend with this name in the file."),
            )];
        };

        let has_http_rules = backend
            .lines
            .iter()
            .any(|line| line.name.starts_with("http-re") || line.name == "redirect" || line.name.starts_with("stats "));
        let is_http_backend = backend.get("mode").is_some_and(|mode| mode.arg(0) == "http");
        if has_http_rules && !self.is_http && is_http_backend {
            return vec![Rule::closed(
                line,
                self.close(
                    line,
                    "A TCP listener has no rules for HTTP. Write mode http in the frontend.",
                ),
            )];
        }
        if self.context.repeated_lines > REPEATED_LINES_MAX {
            return vec![Rule::closed(
                line,
                self.close(line, "The backends have too many lines, counted once for each use."),
            )];
        }
        self.context.repeated_lines += backend.block.children.len() + 1;

        let changed_before = self.changed.len();
        let rules = backend.enter(self.context.report).and_then(|()| {
            let mut rules = self.request_rules(backend)?;
            rules.push(self.pool_rule(frontend, backend)?);
            Ok(rules)
        });
        self.changed.truncate(changed_before);

        let mut rules = rules.unwrap_or_else(|closed| vec![Rule::closed(backend.block, closed)]);
        join_settings(&mut rules);
        rules
    }

    fn pool_rule(&mut self, frontend: &ProxySection<'d>, backend: &ProxySection<'d>) -> Result<Rule, Closed> {
        if backend.get("disabled").is_some() {
            return Ok(Rule::refusal(backend.block, 503));
        }
        let Some(pool) = backend::pool(backend, self.is_http, self.context)? else {
            return Ok(Rule::refusal(backend.block, 503));
        };

        let mut then = TomlTable::with_key("pool", pool);
        if !self.is_http {
            return Ok(Rule::new(backend.block, then));
        }

        self.add_response_headers(backend, "http-response", &mut then);
        if !std::ptr::eq(frontend, backend) {
            self.add_response_headers(frontend, "http-response", &mut then);
            self.add_response_headers(backend, "http-after-response", &mut then);
        }

        let either = |name: &str| backend.get(name).or(frontend.get(name));
        if let Some(compression) = either("compression") {
            then.set("default_compression", true);
            let note = Note::different(
                compression,
                "Texts from 1 KiB on are compressed, also with Brotli and Zstandard.",
            );
            self.context.report.add(
                ["content-encoding", "vary", "etag"]
                    .into_iter()
                    .fold(note, Note::response_header),
            );
        }
        if let Some((option, name)) =
            either("option forwardfor").and_then(|option| Some((option, option.arg_after("header")?)))
        {
            let mut changes = crate::output::HeaderChanges::default();
            if !crate::output::HeaderChanges::accepts(name, "{client}") {
                return Err(self.close(option, "Routes cannot set this header."));
            }
            changes.set(name, "{client}");
            changes.write_key(&mut then, "request_headers");
        }
        Ok(Rule::new(backend.block, then))
    }
}

/// Lets each rule take in the one before it, if that has the same conditions and only changes headers or the path.
pub(super) fn join_settings(rules: &mut Vec<Rule>) {
    for mut rule in std::mem::take(rules) {
        if rules
            .last()
            .is_some_and(|earlier| earlier.when == rule.when && rule.absorb(earlier))
        {
            rules.pop();
        }
        rules.push(rule);
    }
}
