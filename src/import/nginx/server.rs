//! The rules of one server: for each location, what nginx does in its phases.

use std::rc::Rc;

use evenkeel_core::model::PathRegex;

use super::NginxContext;
use super::client_address::ListenerTrust;
use super::locations::{Location, LocationEntry, LocationKind};
use super::scope::{BlockScope, parse_size};
use super::variables::SetVariables;
use crate::findings::{Closed, Note};
use crate::output::{
    Rule, TomlTable, Value, When, is_plain_path, is_redirect_template, literal_template, remove_unreachable,
};
use crate::source::Directive;

/// Maximum number of times that a request is passed from one location to another.
const JUMPS_MAX: usize = 3;
/// Maximum number of visits to locations for one server. Jumps can multiply them.
const VISITS_MAX: usize = 20_000;

/// The name and the listeners of a server, as its blocks need them.
pub(super) struct ServerFacts {
    /// Its first name.
    pub(super) name: Option<String>,
    /// Its ports, each with the name of its listener.
    pub(super) listeners: Vec<(u16, String)>,
    pub(super) has_plain_listener: bool,
    /// The proxies of each of its listeners.
    pub(super) trust: Vec<ListenerTrust>,
}

/// The way in which the path has changed since the request arrived.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) enum PathChange {
    #[default]
    None,
    Prefix {
        prefix: String,
        to: String,
    },
    /// `to` is a template with the groups of `regex`.
    Regex {
        regex: String,
        to: String,
    },
}

impl PathChange {
    pub(super) fn fixed(path: &str) -> Self {
        Self::Regex {
            regex: "^/".to_owned(),
            to: literal_template(path),
        }
    }

    /// Returns the known beginning of the new path, and true if that is the whole path.
    pub(super) fn beginning(&self) -> Option<(&str, bool)> {
        let Self::Regex { to, .. } = self else { return None };
        Some(
            to.split_once('{')
                .map_or((to, true), |(beginning, _)| (beginning, false)),
        )
    }

    /// Returns the change that then also replaces a prefix; `None` if there is none.
    pub(super) fn then_prefix(&self, prefix: &str, to: &str) -> Option<Self> {
        match self {
            _ if prefix == to => Some(self.clone()),
            _ if !is_plain_path(prefix) || !is_plain_path(to) => None,
            Self::None => Some(Self::Prefix {
                prefix: prefix.to_owned(),
                to: to.to_owned(),
            }),
            Self::Prefix { .. } => None,
            Self::Regex { regex, to: earlier } => Some(Self::Regex {
                regex: regex.clone(),
                to: format!("{}{}", literal_template(to), earlier.strip_prefix(prefix)?),
            }),
        }
    }

    pub(super) fn write_key(&self, then: &mut TomlTable) {
        let (key, from, to) = match self {
            Self::None => return,
            Self::Prefix { prefix, to } => ("prefix", prefix, to),
            Self::Regex { regex, to } => ("regex", regex, to),
        };
        then.set(
            "rewrite",
            TomlTable::with_key(key, from.as_str()).with("to", to.as_str()),
        );
    }
}

/// A request on its way through a location.
#[derive(Clone)]
pub(super) struct LocationVisit<'l, 'd> {
    pub(super) location: &'l Location<'d>,
    /// The block of the location, or an `if` in it.
    pub(super) scope: Rc<BlockScope<'d>>,
    pub(super) variables: SetVariables,
    pub(super) path: PathChange,
    /// True after `rewrite ... break`.
    pub(super) is_rewritten_here: bool,
    /// The number of locations that the request has left.
    pub(super) jumps: usize,
}

impl LocationVisit<'_, '_> {
    /// Returns the expression of the location if its groups are those of the path that the client sent.
    pub(super) fn regex(&self) -> Option<&str> {
        if self.path != PathChange::None {
            return None;
        }
        self.location.regex().map(PathRegex::as_str)
    }
}

pub(super) struct ServerTranslator<'s, 'c, 'd> {
    pub(super) context: &'s mut NginxContext<'c, 'd>,
    pub(super) facts: &'s ServerFacts,
    pub(super) root: &'s Location<'d>,
    visits: usize,
}

pub(super) fn translate<'d>(
    scope: &Rc<BlockScope<'d>>,
    facts: &ServerFacts,
    context: &mut NginxContext<'_, 'd>,
) -> Result<Vec<Rule>, Closed> {
    let root = Location::of_server(scope, context.report)?;
    let mut translator = ServerTranslator {
        context,
        facts,
        root: &root,
        visits: 0,
    };
    let mut visit = LocationVisit {
        location: &root,
        scope: Rc::clone(scope),
        variables: SetVariables::default(),
        path: PathChange::None,
        is_rewritten_here: false,
        jumps: 0,
    };
    if let Some(name) = facts.name.as_ref().filter(|name| !name.contains('*')) {
        visit.variables.set("server_name", name);
    }

    translator.context.report.set_paths(&When::default());
    let script = translator.run_script(&mut visit);
    let mut rules = script.rules;
    if !script.has_ended {
        for entry in root.entries().iter().filter(|entry| !entry.when.is_never()) {
            translator.context.report.set_paths(&entry.when);
            let own = translator.entry_rules(entry, &visit);
            rules.extend(own.into_iter().map(|rule| rule.only(&entry.when)));
        }
    }

    root.dismiss_unvisited();
    Ok(rules)
}

impl<'s, 'd> ServerTranslator<'s, '_, 'd> {
    pub(super) fn note(&mut self, note: Note) {
        self.context.report.add(note);
    }

    pub(super) fn close(&mut self, directive: &Directive, message: impl Into<String>) -> Closed {
        self.context.report.close(directive, message)
    }

    fn entry_rules(&mut self, entry: &LocationEntry<'s, 'd>, at_server: &LocationVisit<'s, 'd>) -> Vec<Rule> {
        let location = entry.location;
        let visit = LocationVisit {
            location,
            scope: Rc::clone(&location.scope),
            ..at_server.clone()
        };

        let mut rule = if entry.adds_slash {
            let url = if is_redirect_template(&location.text) {
                literal_template(&location.text)
            } else {
                "{path}/".to_owned()
            };
            Rule::redirect(location.scope.block, &format!("{url}{{query}}"), 301)
        } else if location.scope.get("internal").is_some() {
            Rule::refusal(location.scope.block, 404)
        } else {
            return self.location_rules(visit);
        };
        rule.adds_slash = entry.adds_slash;
        self.add_response_keys(&visit, &mut rule.then);
        vec![rule]
    }

    /// Returns the rules for the requests that a location passes to another one, with this change of their path.
    pub(super) fn jump(
        &mut self,
        directive: &Directive,
        from: &LocationVisit<'s, 'd>,
        to: &'s Location<'d>,
        path: PathChange,
    ) -> Vec<Rule> {
        if from.jumps == JUMPS_MAX {
            return vec![Rule::closed(
                directive,
                self.close(directive, "The request passes too many locations."),
            )];
        }

        to.scope.dismiss(&["internal"]);
        self.location_rules(LocationVisit {
            location: to,
            scope: Rc::clone(&to.scope),
            variables: from.variables.clone(),
            path,
            is_rewritten_here: false,
            jumps: from.jumps + 1,
        })
    }

    /// Returns the rules for all requests of a location. The last one is final, and has no conditions.
    fn location_rules(&mut self, mut visit: LocationVisit<'s, 'd>) -> Vec<Rule> {
        let block = visit.scope.block;
        visit.location.is_visited.set(true);
        self.visits += 1;
        if self.visits > VISITS_MAX {
            return vec![Rule::closed(
                block,
                self.close(block, "The server has too many rewrites."),
            )];
        }
        if let Some(closed) = visit.scope.closed {
            self.context.report.repeat_closure(closed);
            return vec![Rule::closed(block, closed)];
        }

        // The script of the server has run before the search for a location.
        if visit.location.kind == LocationKind::Server {
            return self.content_rules(&visit);
        }

        let mut rules = Vec::new();
        if let Some(except) = visit.scope.own("limit_except") {
            match self.other_method_rules(except, &visit) {
                Ok(for_others) => rules = for_others,
                Err(closed) => return vec![Rule::closed(block, closed)],
            }
        }

        let script = self.run_script(&mut visit);
        rules.extend(script.rules);
        if script.has_ended {
            visit.scope.dismiss_access_and_forwarding();
        } else {
            // The settings of the last matching `if` apply.
            for (when, scope) in script.variants.into_iter().rev() {
                let own = self.content_rules(&LocationVisit { scope, ..visit.clone() });
                rules.extend(own.into_iter().map(|rule| rule.only(&when)));
            }
            rules.extend(self.content_rules(&visit));
        }
        remove_unreachable(&mut rules);
        rules
    }

    /// Returns the rules for the phases after the script: access, and then nodes or files.
    pub(super) fn content_rules(&mut self, visit: &LocationVisit<'s, 'd>) -> Vec<Rule> {
        let mut visit = visit.clone();
        let block = visit.scope.block;
        let rules = self.access_rules(&mut visit).and_then(|access| {
            if access.refuses_all() {
                visit.scope.dismiss_access_and_forwarding();
                return Ok(access.rules);
            }

            let pass = ["proxy_pass", "grpc_pass"]
                .iter()
                .find_map(|name| visit.scope.own(name).or(visit.location.scope.own(name)));
            if pass.is_none() {
                visit.scope.dismiss_forwarding();
            }
            let content = match pass {
                None if visit.scope.own("stub_status").is_some() => vec![Rule::refusal(block, 404)],
                Some(pass) => vec![self.proxy_rule(&visit, pass, access.check.as_ref())?],
                None => self.file_rules(&visit)?,
            };
            if pass.is_none() && access.check.is_some() && content.iter().any(|rule| rule.then.has("check")) {
                return Err(self.close(
                    block,
                    "A request would pass auth_request in two locations. Keep it in only one.",
                ));
            }
            Ok(access.guard(content))
        });
        rules.unwrap_or_else(|closed| vec![Rule::closed(block, closed)])
    }
}

/// Returns `max_body` for a block; `None` for any size.
pub(super) fn max_body(scope: &BlockScope<'_>) -> Option<Value> {
    const DEFAULT_BYTES: u64 = 1 << 20;

    let bytes = scope
        .value("client_max_body_size")
        .and_then(parse_size)
        .unwrap_or(DEFAULT_BYTES);
    (bytes > 0).then(|| Value::size(bytes))
}
