//! Conditions of routes that are written as regular expressions. They are valid texts, but match no request.

use super::condition::Conditions;
use crate::model::{PathPattern, TextPattern};
use crate::settings::ValueError;

/// Hint for a regular expression in place of a pattern.
const REGEX_HINT: &str = "only * matches any characters, as in \"/api/*\"; write a list for alternatives";
/// The same for a path.
const PATH_REGEX_HINT: &str = "only * matches any characters, as in \"/api/*\"; for an expression, use `path_regex`";

/// Returns the error for an invalid path that is probably a regular expression.
pub(super) fn error_if_regex(text: &str) -> Option<ValueError> {
    looks_like_regex(text).then(|| ValueError::new("it is a regular expression").with_hint(PATH_REGEX_HINT))
}

/// Returns true if a text is probably a regular expression for paths, or a path of nginx with `^~`. Other paths can
/// contain some of the same characters: `/a+b`, `/file.html`, `/pages/[id].js`.
pub(super) fn looks_like_regex(text: &str) -> bool {
    const PARTS: [&str; 14] = [
        "/.*", "/.+", "(.*)", "(.+)", "[^", "[0-9]", "[a-z", "[A-Z", "[\\", "\\.", "\\d+", "\\d{", "\\w+", "\\w{",
    ];
    let in_brackets = text
        .split_once('(')
        .and_then(|(_, rest)| rest.split_once(')'))
        .map(|(inside, _)| inside);
    ["^", "~ ", "~* ", ".*"].iter().any(|start| text.starts_with(start))
        || text.ends_with('$')
        || PARTS.iter().any(|part| text.contains(part))
        || in_brackets.is_some_and(|inside| inside.contains('|'))
}

/// Returns a warning for each condition that looks like a regular expression. `is_refused`: no node gets the requests.
pub(super) fn explain_regexes(conditions: &Conditions, is_refused: bool) -> Vec<String> {
    let Conditions {
        paths,
        user_agents,
        headers,
        cookies,
        queries,
        any,
        not,
        ..
    } = conditions;

    let regex_paths = paths
        .iter()
        .map(PathPattern::as_str)
        .filter(|path| is_mistaken_path(path, is_refused));

    let header_values = headers.iter().flat_map(|header| &header.values);
    let other_values = cookies.iter().chain(queries).flat_map(|condition| &condition.values);
    let regex_values = header_values
        .chain(other_values)
        .map(TextPattern::as_str)
        .filter(|text| text.starts_with('^') || text.starts_with(".*") || text.contains("(.*)"));

    let mut warnings = Vec::new();
    for text in regex_paths {
        warnings.push(format!(
            "\"{text}\" looks like a regular expression, but {PATH_REGEX_HINT}"
        ));
    }
    for text in regex_values {
        warnings.push(format!("\"{text}\" looks like a regular expression, but {REGEX_HINT}"));
    }
    for text in user_agents
        .iter()
        .filter(|text| text.contains('*') || text.starts_with('^'))
    {
        warnings.push(format!(
            "user_agent \"{text}\" is a pattern, but plain text is searched; remove * and ^"
        ));
    }
    for nested in any.iter().chain(not) {
        warnings.extend(explain_regexes(nested, is_refused));
    }
    warnings
}

/// Returns a path that looks like a regular expression, among those that select requests. `not` leaves requests out.
pub(super) fn find_regex_path(conditions: &Conditions, is_refused: bool) -> Option<&str> {
    let mut paths = conditions.paths.iter().map(PathPattern::as_str);
    paths.find(|path| is_mistaken_path(path, is_refused)).or_else(|| {
        let mut alternatives = conditions.any.iter();
        alternatives.find_map(|nested| find_regex_path(nested, is_refused))
    })
}

fn is_mistaken_path(path: &str, is_refused: bool) -> bool {
    // `/.*` looks like a regular expression, but is the right pattern for refusing hidden files such as `/.env`.
    looks_like_regex(path) && !(is_refused && matches_hidden_files(path))
}

/// Returns true for path patterns such as `/.*` and `/*/.*`, which match files whose names begin with a dot.
fn matches_hidden_files(path: &str) -> bool {
    path.split_once("/.*")
        .is_some_and(|(folder, _)| folder.is_empty() || folder.ends_with('*'))
}
