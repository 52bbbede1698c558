//! The conditions of `if`, also those on the result of a `map` or a `geo`.

use std::collections::BTreeMap;

use super::variables::{ScriptText, SetVariables, header_name};
use crate::output::When;
use crate::patterns::{to_path_regex, to_patterns};
use crate::source::Directive;

const COMMON_METHODS: [&str; 8] = ["GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS", "TRACE", "CONNECT"];

/// A translated condition.
pub(super) struct IfCondition {
    pub(super) when: When,
    /// The expression for the path whose groups the block can use.
    pub(super) regex: Option<String>,
    /// True if the original also compares the query, and this does not.
    pub(super) ignores_query: bool,
}

/// The values to which conditions can refer.
pub(super) struct ConditionSources<'s> {
    pub(super) variables: &'s SetVariables,
    /// The `map` and `geo` blocks, by their variables.
    pub(super) maps: &'s BTreeMap<String, &'s Directive>,
    /// The ports of the server, each with the name of its listener.
    pub(super) listeners: &'s [(u16, String)],
}

/// The way in which a value is compared.
#[derive(Clone, Copy)]
enum ValueComparison<'t> {
    Equals(&'t str),
    /// An expression, and true if it ignores case.
    Matches(&'t str, bool),
}

impl ConditionSources<'_> {
    /// Translates the condition of an `if`; `None` if routes have no such condition.
    pub(super) fn translate(&self, block: &Directive) -> Option<IfCondition> {
        let words = without_parentheses(&block.args)?;
        let subject = self.variables.resolve(words.first()?);

        let (comparisons, is_negated) = match &words[1..] {
            // A variable alone is true unless it is empty or 0.
            [] => (vec![ValueComparison::Equals(""), ValueComparison::Equals("0")], true),
            [operator, value] => {
                let comparison = match operator.trim_start_matches('!') {
                    "=" if !value.contains('$') => ValueComparison::Equals(value),
                    "~" => ValueComparison::Matches(value, false),
                    "~*" => ValueComparison::Matches(value, true),
                    _ => return None,
                };
                (vec![comparison], operator.starts_with('!'))
            }
            _ => return None,
        };

        let variable = subject.as_variable();
        let when = match variable.and_then(|name| self.maps.get(name)) {
            Some(map) => self.compare_map(map.used(), &comparisons)?,
            None => {
                let each = comparisons.iter().map(|comparison| self.compare(&subject, *comparison));
                When::any_of(each.collect::<Option<Vec<_>>>()?)
            }
        };

        Some(IfCondition {
            regex: if is_negated {
                None
            } else {
                when.texts("path_regex").pop()
            },
            when: if is_negated { when.negated() } else { when },
            ignores_query: variable == Some("request_uri"),
        })
    }

    fn compare(&self, subject: &ScriptText, comparison: ValueComparison<'_>) -> Option<When> {
        if let Some(text) = subject.as_literal() {
            return Some(When::from_bool(comparison.holds_for(text)?));
        }

        let variable = subject.as_variable()?;
        let ignores_case = matches!(comparison, ValueComparison::Matches(_, true));
        match variable {
            "scheme" => comparison.choose(&[("http", When::scheme(false)), ("https", When::scheme(true))]),
            "https" => comparison.choose(&[("", When::scheme(false)), ("on", When::scheme(true))]),
            "server_port" => {
                let by_listener =
                    |(port, name): &(u16, String)| (port.to_string(), When::one_of("listener", [name.clone()]));
                comparison.choose(&self.listeners.iter().map(by_listener).collect::<Vec<_>>())
            }
            "host" | "http_host" => When::hosts("host", &comparison.patterns(true)?),
            "request_method" => match comparison {
                ValueComparison::Equals(method) => When::methods(&[method.to_owned()]),
                // A method has no wildcards, but `~ POST` hardly means `POSTS`.
                ValueComparison::Matches(..) => {
                    let patterns = comparison.patterns(false)?;
                    let is_whole = |pattern: &String| {
                        !pattern.contains('*') || COMMON_METHODS.contains(&pattern.trim_matches('*'))
                    };
                    let methods: Vec<String> = patterns
                        .iter()
                        .map(|method| method.trim_matches('*').to_uppercase())
                        .collect();
                    if patterns.iter().all(is_whole) {
                        When::methods(&methods)
                    } else {
                        None
                    }
                }
            },
            "remote_addr" => When::clients(&comparison.patterns(false)?),
            "uri" | "document_uri" | "request_uri" => match comparison {
                _ if variable == "request_uri" && comparison.text().contains(['?', '%', '=', '&']) => None,
                ValueComparison::Equals(path) => When::path(path, false),
                ValueComparison::Matches(regex, _) => Some(When::path_regex(&to_path_regex(regex, ignores_case)?)),
            },
            _ => {
                let (key, name) = match variable.split_once('_')? {
                    ("http", _) => ("header", header_name(variable)?),
                    ("cookie", name) => ("cookie", name.to_owned()),
                    ("arg", name) => ("query", name.to_owned()),
                    _ => return None,
                };

                // For nginx, a missing value is an empty one.
                let has_value = When::named(key, &name, &comparison.patterns(false)?, ignores_case)?;
                let is_missing = When::named(key, &name, &[], false)?.negated();
                Some(When::any_of([
                    has_value,
                    is_missing.and(When::from_bool(comparison.holds_for("")?)),
                ]))
            }
        }
    }

    /// Returns the requests for which the result of a `map` or a `geo` passes one of the comparisons.
    fn compare_map(&self, map: &Directive, comparisons: &[ValueComparison<'_>]) -> Option<When> {
        let passes = |value: &str| {
            let literal = Some(value).filter(|value| !value.contains('$'))?;
            let results = comparisons.iter().map(|comparison| comparison.holds_for(literal));
            Some(results.collect::<Option<Vec<bool>>>()?.contains(&true))
        };
        let default = map
            .children_named("default")
            .next_back()
            .map_or("", |entry| entry.arg(0));
        let default_passes = passes(default)?;

        let mut exceptions = Vec::new();
        for entry in map.children.iter().filter(|entry| entry.name != "default") {
            // If all entries differ from the default, their order does not matter.
            if entry.used().args.len() != 1 || entry.name == "include" || passes(entry.arg(0))? == default_passes {
                return None;
            }
            exceptions.push(self.match_entry(map, &entry.name)?);
        }

        let is_exception = When::any_of(exceptions);
        Some(if default_passes {
            is_exception.negated()
        } else {
            is_exception
        })
    }

    fn match_entry(&self, map: &Directive, key: &str) -> Option<When> {
        if map.name == "geo" {
            return if map.args.len() == 1 {
                When::clients(&[key.to_owned()])
            } else {
                None
            };
        }

        let subject = ScriptText::parse(map.arg(0));
        let exact = format!("^{}$", crate::patterns::escape(key));
        let comparison = match (key.strip_prefix("~*"), key.strip_prefix('~')) {
            _ if subject.as_variable() == Some("request_uri") => return None,
            (Some(regex), _) => ValueComparison::Matches(regex, true),
            (None, Some(regex)) => ValueComparison::Matches(regex, false),
            // The texts of a map ignore case.
            (None, None) => ValueComparison::Matches(&exact, true),
        };

        // nginx tries no expression for an empty value.
        if key.starts_with('~') && comparison.holds_for("")? {
            return None;
        }
        self.compare(&subject, comparison)
    }
}

impl ValueComparison<'_> {
    fn text(&self) -> &str {
        match self {
            Self::Equals(text) | Self::Matches(text, _) => text,
        }
    }

    fn holds_for(self, value: &str) -> Option<bool> {
        match self {
            Self::Equals(text) => Some(text == value),
            Self::Matches(regex, ignores_case) => {
                let regex: evenkeel_core::model::PathRegex = to_path_regex(regex, ignores_case)?.parse().ok()?;
                Some(regex.is_match(value.as_bytes()))
            }
        }
    }

    /// Returns the requests of those values that pass, for a variable that has only these.
    fn choose(self, values: &[(impl AsRef<str>, When)]) -> Option<When> {
        let mut passing = Vec::new();
        for (value, when) in values {
            if self.holds_for(value.as_ref())? {
                passing.push(when.clone());
            }
        }
        Some(if passing.len() == values.len() {
            When::default()
        } else {
            When::any_of(passing)
        })
    }

    fn patterns(self, is_for_hosts: bool) -> Option<Vec<String>> {
        match self {
            Self::Equals(text) => (!text.contains('*')).then(|| vec![text.to_owned()]),
            Self::Matches(regex, _) => to_patterns(regex, is_for_hosts),
        }
    }
}

/// Returns the words of a condition, whose parentheses may or may not be words of their own.
fn without_parentheses(args: &[String]) -> Option<Vec<String>> {
    let mut words = args.to_vec();

    let first = words.first_mut()?;
    *first = first.strip_prefix('(')?.to_owned();
    if first.is_empty() {
        words.remove(0);
    }

    let last = words.last_mut()?;
    *last = last.strip_suffix(')')?.to_owned();
    if last.is_empty() {
        words.pop();
    }
    Some(words)
}
