//! Routes without their names, in the order in which they apply.

use std::collections::BTreeSet;

use super::headers::{HEADER_KEYS, HeaderChanges};
use super::table::{TomlTable, Value};
use super::when::When;
use crate::findings::Closed;
use crate::source::{Directive, SourceLine};

/// The keys that decide where a request goes.
pub(super) const DESTINATION_KEYS: [&str; 7] = ["pool", "files", "fallback", "redirect", "answer", "refuse", "rewrite"];
/// The settings that matter only for requests that reach a node.
const NODE_KEYS: [&str; 7] = [
    "request_headers",
    "max_body",
    "response_timeout",
    "buffer_responses",
    "cache",
    "map_location",
    "cookies",
];
/// The other settings that several routes can share.
const RESPONSE_KEYS: [&str; 4] = ["answer_headers", "success_headers", "default_compression", "access_log"];

/// The conditions and the actions of a route.
#[derive(Clone, Debug)]
pub(crate) struct Rule {
    pub(crate) when: When,
    pub(crate) then: TomlTable,
    /// The directive from which it comes.
    pub(crate) directive: String,
    pub(crate) place: SourceLine,
    /// True for the redirect from `/api` to `/api/`, which nginx adds by itself.
    pub(crate) adds_slash: bool,
}

impl Rule {
    /// Creates a rule for all requests.
    pub(crate) fn new(directive: &Directive, then: TomlTable) -> Self {
        Self {
            when: When::default(),
            then,
            directive: directive.name.clone(),
            place: directive.place.clone(),
            adds_slash: false,
        }
    }

    pub(crate) fn refusal(directive: &Directive, status: u16) -> Self {
        Self::new(directive, TomlTable::with_key("refuse", status))
    }

    /// Creates the rule for a block that could not be translated.
    pub(crate) fn closed(directive: &Directive, _: Closed) -> Self {
        directive.dismiss();
        Self::refusal(directive, Closed::STATUS)
    }

    pub(crate) fn redirect(directive: &Directive, to: &str, status: u16) -> Self {
        let redirect = TomlTable::with_key("to", to).with("status", status);
        Self::new(directive, TomlTable::with_key("redirect", redirect))
    }

    /// Restricts the rule to the requests that also match `when`.
    pub(crate) fn only(mut self, when: &When) -> Self {
        self.when = self.when.and(when.clone());
        self
    }

    /// Returns true if no later rule gets the requests of this one.
    pub(crate) fn is_final(&self) -> bool {
        ["pool", "files", "redirect", "answer", "refuse"]
            .iter()
            .any(|key| self.then.has(key))
    }

    /// Returns true if the rule keeps some clients away.
    pub(crate) fn is_guard(&self) -> bool {
        let is_missing = self.then.get("refuse") == Some(&Value::Number(404)) && self.directive == "server";
        ["refuse", "clients", "login", "check"]
            .iter()
            .any(|key| self.then.has(key))
            && !is_missing
    }

    /// Returns the status if the rule redirects to the same URL with HTTPS. `host` may stand for `{host}`.
    pub(crate) fn https_redirect_status(&self, host: Option<&str>) -> Option<u64> {
        let redirect = self.then.table("redirect")?;
        let authority = redirect
            .text("to")?
            .strip_prefix("https://")?
            .strip_suffix("{target}")?;
        let is_same_host = matches!(authority, "{host}" | "{authority}") || Some(authority) == host;
        match redirect.get("status") {
            Some(Value::Number(status)) if is_same_host => Some(*status),
            _ => None,
        }
    }

    /// Returns false if a setting makes no difference for the requests of this rule.
    pub(super) fn is_affected_by(&self, key: &str) -> bool {
        match key {
            "success_headers" => !self.then.has("refuse"),
            "default_compression" => self.then.has("pool") || self.then.has("files"),
            _ if NODE_KEYS.contains(&key) => self.then.has("pool") || self.then.has("fallback"),
            _ => true,
        }
    }

    /// Takes in a rule that comes just before this one and only changes headers or the path. Returns false if that is not possible.
    pub(crate) fn absorb(&mut self, earlier: &Self) -> bool {
        let can_move = |key: &str| HEADER_KEYS.contains(&key) || (key == "rewrite" && !self.then.has(key));
        if !earlier.then.0.iter().all(|(key, _)| can_move(key)) {
            return false;
        }

        if let Some(rewrite) = earlier.then.get("rewrite")
            && (self.then.has("pool") || !self.is_final())
        {
            self.then.set("rewrite", rewrite.clone());
        }
        for key in HEADER_KEYS {
            if self.is_final() && !self.is_affected_by(key) {
                continue;
            }
            let mut changes = HeaderChanges::from_key(&earlier.then, key);
            changes.append(&HeaderChanges::from_key(&self.then, key));
            changes.write_key(&mut self.then, key);
        }
        true
    }
}

/// Removes the rules that get no request.
pub(crate) fn remove_unreachable(rules: &mut Vec<Rule>) {
    let mut taken = BTreeSet::new();
    rules.retain(|rule| {
        let conditions = Value::from(rule.when.to_table()).to_string();
        let is_reached = !rule.when.is_never() && !taken.contains(&conditions);
        if is_reached && rule.is_final() {
            taken.insert(conditions);
        }
        is_reached
    });

    if let Some(last) = rules.iter().position(|rule| rule.is_final() && rule.when.is_always()) {
        rules.truncate(last + 1);
    }
}

/// Moves the settings that all final rules share to a first rule of their own.
pub(crate) fn share_settings(directive: &Directive, rules: &mut Vec<Rule>) {
    let mut shared = TomlTable::default();
    for key in NODE_KEYS.into_iter().chain(RESPONSE_KEYS) {
        let affected = rules.iter().filter(|rule| rule.is_final() && rule.is_affected_by(key));
        let values: Vec<Option<&Value>> = affected.map(|rule| rule.then.get(key)).collect();

        if let [Some(first), _, ..] = values[..]
            && values.iter().all(|value| *value == Some(first))
        {
            shared.set(key, first.clone());
            for rule in rules.iter_mut() {
                rule.then.remove(key);
            }
        }
    }

    if !shared.is_empty() {
        rules.insert(0, Rule::new(directive, shared));
    }
}
