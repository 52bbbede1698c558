//! Regular expressions for paths. They are matched in linear time, and their size and number are limited.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::str::FromStr;
use std::sync::{Arc, OnceLock};

use regex::bytes::{Captures, Regex, RegexBuilder};

use super::regex_parts::RegexParts;
use crate::model::bounds::{REGEX_BYTES_MAX, REGEX_MEMORY_BYTES_MAX, REGEXES_MAX};
use crate::settings::{Field, SettingType, Text, check_length};

const EXPRESSION: Text<String> = Text::new(
    "a regular expression of at most 1024 bytes, in single quotes: '^/api/(v1|v2)/'",
    |text| Ok(check_length(text, 1, REGEX_BYTES_MAX)?.to_owned()),
    |text| format!("{text:?}"),
);

/// A regular expression for a normalized path.
#[derive(Clone, Debug)]
pub struct PathRegex(Arc<Regex>, Arc<OnceLock<RegexParts>>);

/// The reason why a text is not a valid regular expression for paths.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum RegexError {
    /// The text, or the compiled expression, exceeds its limit.
    #[error("the expression is too large")]
    TooLarge,
    /// The expression has the flag `u`.
    #[error("the flag u is not available, because paths are compared as bytes")]
    Unicode,
    /// The syntax is wrong, as the text says.
    #[error("it is not a valid regular expression: {0}")]
    Syntax(String),
}

impl RegexError {
    fn hint(&self) -> &'static str {
        match self {
            Self::TooLarge => "split it over several routes, or use + in place of a long repetition such as {1,500}",
            Self::Unicode => "remove the flag",
            Self::Syntax(_) => "look-ahead and back references are not available; `not` in `when` excludes paths",
        }
    }
}

impl PathRegex {
    /// Declares the key `name`. `absent` describes what happens without it.
    pub(super) fn key(name: &'static str, absent: &'static str) -> Field<'static, Option<Self>> {
        let text = EXPRESSION.optional(absent);
        text.then(move |text, s| {
            let Some(text) = text else { return Some(None) };

            // Counting comes first, because compiling takes most of the time to read a catalog.
            s.reader.regexes += 1;
            if s.reader.regexes > REGEXES_MAX {
                let why = format!("the catalog has more than {REGEXES_MAX} regular expressions");
                return s.reject(name, why, "join expressions with |, or use patterns with *");
            }

            match text.parse::<Self>() {
                Ok(regex) => Some(Some(regex)),
                Err(error) => s.reject(name, error.to_string(), error.hint()),
            }
        })
    }

    /// Returns the expression as it is written.
    pub fn as_str(&self) -> &str {
        self.0.as_str()
    }

    /// Returns whether the expression matches anywhere in the path.
    pub fn is_match(&self, path: &[u8]) -> bool {
        self.0.is_match(path)
    }

    /// Returns the parts of the path that the groups match; `None` if the expression does not match.
    pub fn captures<'p>(&self, path: &'p [u8]) -> Option<PathCaptures<'p>> {
        self.0.captures(path).map(PathCaptures)
    }

    /// Returns the syntax tree, which only the expressions of protections and rewrites need.
    pub fn parts(&self) -> &RegexParts {
        self.1.get_or_init(|| RegexParts::parse(self.as_str()))
    }

    /// Returns the number of groups in parentheses.
    pub fn group_count(&self) -> usize {
        self.0.captures_len() - 1
    }
}

/// The parts of a path that the groups of a [`PathRegex`] match.
#[derive(Debug)]
pub struct PathCaptures<'p>(Captures<'p>);

impl<'p> PathCaptures<'p> {
    /// Returns the text of a group, which is empty if the group is not part of the match.
    pub fn text(&self, group: u8) -> &'p [u8] {
        self.0.get(group.into()).map_or(&[], |found| found.as_bytes())
    }

    /// Returns the position in the path at which a group begins.
    pub fn start(&self, group: u8) -> Option<usize> {
        self.0.get(group.into()).map(|found| found.start())
    }
}

impl FromStr for PathRegex {
    type Err = RegexError;

    fn from_str(text: &str) -> Result<Self, RegexError> {
        if text.len() > REGEX_BYTES_MAX {
            return Err(RegexError::TooLarge);
        }
        // A program that embeds a peer may have the tables of Unicode, but all peers must accept the same catalogs.
        if has_unicode_flag(text) {
            return Err(RegexError::Unicode);
        }

        let compiled = RegexBuilder::new(text)
            .unicode(false)
            // Otherwise `%0A` in a path would lead around `^/admin/.*$`.
            .dot_matches_new_line(true)
            .size_limit(REGEX_MEMORY_BYTES_MAX)
            .dfa_size_limit(REGEX_MEMORY_BYTES_MAX)
            .build();
        match compiled {
            Ok(regex) => Ok(Self(Arc::new(regex), Arc::default())),
            Err(regex::Error::CompiledTooBig(_)) => Err(RegexError::TooLarge),
            Err(error) => {
                // The lines before the last one repeat the expression.
                let message = error.to_string();
                let reason = message.lines().last().unwrap_or_default().trim_start_matches("error: ");
                Err(RegexError::Syntax(reason.to_owned()))
            }
        }
    }
}

fn has_unicode_flag(text: &str) -> bool {
    text.split("(?").skip(1).any(|rest| {
        let length = rest.bytes().take_while(u8::is_ascii_alphabetic).count();
        let (flags, after) = rest.split_at(length);
        flags.contains('u') && after.starts_with([')', ':', '-'])
    })
}

impl PartialEq for PathRegex {
    fn eq(&self, other: &Self) -> bool {
        self.as_str() == other.as_str()
    }
}

impl Eq for PathRegex {}

impl Hash for PathRegex {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_str().hash(state);
    }
}

impl fmt::Display for PathRegex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_matched_as_bytes() {
        let regex: PathRegex = "(?i)^/admin/(.*)$".parse().unwrap();
        assert_eq!(regex.captures(b"/Admin/a\n\xff").unwrap().text(1), b"a\n\xff");
        assert!(!regex.is_match(b"/x/admin/"));
        assert!("^/größe".parse::<PathRegex>().unwrap().is_match("/größe".as_bytes()));
    }

    #[test]
    fn large_and_invalid_expressions_are_rejected() {
        let error = |text: &str| text.parse::<PathRegex>().unwrap_err();
        assert_eq!(error("(a{1,500}){1,500}"), RegexError::TooLarge);
        assert_eq!(error(&"a".repeat(REGEX_BYTES_MAX + 1)), RegexError::TooLarge);
        assert_eq!(error("(?iu:a)"), RegexError::Unicode);
        assert_eq!(error("(a"), RegexError::Syntax("unclosed group".to_owned()));
        assert!(matches!(error("^/(?!api)"), RegexError::Syntax(_)));
    }
}
