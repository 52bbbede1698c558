//! `proxy_cache`, with the directives that decide what it stores.

use std::time::Duration;

use evenkeel_core::model::bounds::CACHE_KEPT_MAX;

use super::scope::{BlockScope, parse_time};
use super::server::{LocationVisit, ServerTranslator};
use super::variables::TextPart;
use crate::findings::Note;
use crate::output::{TomlTable, Value};
use crate::source::Directive;

/// The variables on which the key of Evenkeel depends too.
const KEY_VARIABLES: [&str; 13] = [
    "args",
    "document_uri",
    "host",
    "http_host",
    "is_args",
    "proxy_host",
    "query_string",
    "request_method",
    "request_uri",
    "scheme",
    "server_name",
    "server_port",
    "uri",
];
/// The variables of exceptions that keep no page from another person: an upgrade, and the wish for a new copy.
const HARMLESS_EXCEPTIONS: [&str; 3] = ["http_upgrade", "http_pragma", "http_cache_control"];
/// The statuses in `proxy_cache_valid` to which `default` applies.
const DEFAULT_STATUSES: [&str; 9] = ["any", "200", "203", "204", "300", "301", "308", "404", "410"];
/// The value of `stale`. nginx has no limit for a page that is requested.
const STALE_TIME: &str = "1d";

impl<'s, 'd> ServerTranslator<'s, '_, 'd> {
    /// Adds `cache` for a `proxy_cache`, unless nginx keeps pages apart in a way that Evenkeel would not.
    pub(super) fn add_cache(&mut self, visit: &LocationVisit<'s, 'd>, then: &mut TomlTable) {
        let scope = &visit.scope;
        let Some(cache) = scope.get("proxy_cache").filter(|cache| cache.arg(0) != "off") else {
            return;
        };

        // nginx stores a response only while it buffers it.
        if scope.value("proxy_buffering") == Some("off") {
            return;
        }

        if let Some(obstacle) = find_own_rule(visit, cache) {
            let message = "The cache stays off, because it has no such rule. Requests with a cookie or Authorization \
                           share only responses that are marked as public. If that is enough, add cache = true.";
            self.note(with_request_changes(Note::different(obstacle, message)));
            return;
        }

        let mut keys = TomlTable::default();
        if let Some((valid, lifetime)) = default_lifetime(scope) {
            keys.set("default", Value::time(lifetime, CACHE_KEPT_MAX));
            let message = "The shortest time, up to 30 days, applies to the statuses 200, 203, 204, 300, 301, 308, 404 \
                           and 410. It never applies to requests with a cookie or Authorization.";
            self.note(Note::different(valid, message));
        } else if let Some(valid) = scope.get("proxy_cache_valid") {
            let message = "Without a time for status 200, only responses that name their lifetime are stored.";
            self.note(Note::different(valid, message));
        }
        self.add_stale_time(scope, &mut keys);

        if let Some(ignored) = scope.get("proxy_ignore_headers") {
            let message = "The cache always obeys Cache-Control, Expires, Set-Cookie and Vary of the node.";
            self.note(Note::different(ignored, message));
        }

        if let Some(methods) = scope.get("proxy_cache_methods")
            && methods.args.iter().any(|method| method == "POST")
        {
            self.note(Note::different(methods, "Responses to POST are never stored."));
        }

        if keys.is_empty() {
            then.set("cache", true);
        } else {
            then.set("cache", keys);
        }
        let message = "The cache is in the memory of each peer: 256 MiB, unless you set peer.cache_memory. Requests \
                       with a cookie or Authorization share only responses that are marked as public. A response with \
                       X-Accel-Expires is stored only if another header names its lifetime.";
        let note = with_request_changes(Note::different(cache, message));
        self.note(note.response_header("cache-status").response_header("age"));
    }

    fn add_stale_time(&mut self, scope: &BlockScope<'d>, keys: &mut TomlTable) {
        let Some(use_stale) = scope.get("proxy_cache_use_stale").filter(|stale| stale.arg(0) != "off") else {
            return;
        };

        let is_outage = |case: &String| case == "error" || case == "timeout" || case.starts_with("http_5");
        if use_stale.args.iter().any(is_outage) {
            keys.set("stale", STALE_TIME);
        }
        let message = "A stale response takes the place of 500, 502, 503 and 504 for the time in stale. While it is \
                       updated, it is served only if the node has sent stale-while-revalidate.";
        self.note(Note::different(use_stale, message));
    }
}

/// Returns the directive by which nginx chooses the cache, the key or an exception with a variable of its own.
fn find_own_rule<'d>(visit: &LocationVisit<'_, 'd>, cache: &'d Directive) -> Option<&'d Directive> {
    let has_other_variable = |directive: &Directive, known: &[&str]| {
        let mut parts = directive.args.iter().flat_map(|arg| visit.variables.resolve(arg).0);
        parts.any(|part| matches!(part, TextPart::Variable(name) if !known.contains(&name.as_str())))
    };

    if has_other_variable(cache, &[]) {
        return Some(cache);
    }
    if let Some(key) = visit.scope.get("proxy_cache_key")
        && has_other_variable(key, &KEY_VARIABLES)
    {
        return Some(key);
    }

    for name in ["proxy_no_cache", "proxy_cache_bypass"] {
        for exception in visit.scope.all(&[name]) {
            // A text without variables applies to all requests, unless it is empty or 0.
            let is_set = |arg: &String| !matches!(visit.variables.resolve(arg).as_literal(), None | Some("" | "0"));
            if has_other_variable(exception, &HARMLESS_EXCEPTIONS) || exception.args.iter().any(is_set) {
                return Some(exception);
            }
        }
    }
    None
}

/// Returns the shortest time of `proxy_cache_valid` with its directive, if that lets nginx store successful responses.
fn default_lifetime<'d>(scope: &BlockScope<'d>) -> Option<(&'d Directive, Duration)> {
    let mut shortest: Option<(&Directive, Duration)> = None;
    let mut covers_success = false;

    for valid in scope.all(&["proxy_cache_valid"]) {
        let (time, statuses) = valid.args.split_last()?;
        let time = parse_time(time)?;
        let names = |wanted: &[&str]| statuses.is_empty() || statuses.iter().any(|own| wanted.contains(&own.as_str()));

        covers_success |= names(&["any", "200"]);
        if names(&DEFAULT_STATUSES) && shortest.is_none_or(|(_, other)| time < other) {
            shortest = Some((valid, time));
        }
    }
    shortest.filter(|(_, time)| covers_success && !time.is_zero())
}

/// Adds what the cache of nginx changes in the requests to nodes.
fn with_request_changes(note: Note) -> Note {
    note.any_change("method").request_header("range").request_header("if-*")
}
