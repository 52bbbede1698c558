//! `then.rewrite`: changes of the path on the way to a node or a file.

use std::sync::Arc;

use super::action::REQUEST_PATH;
use super::path_regex::PathRegex;
use super::template::{Template, TemplateSegment};
use crate::settings::{SectionReader, SettingType, Text, ValueError, quote, section};

/// Setting type for the beginning of a path, which is not a pattern.
const PREFIX: Text<Arc<str>> = Text::new(
    REQUEST_PATH.allowed,
    |text| {
        if text.starts_with('^') {
            Err(ValueError::new("it is a regular expression")
                .with_hint("write the beginning of the path as plain text, or use the key `regex`"))
        } else {
            (REQUEST_PATH.parse)(text)
        }
    },
    quote,
);

/// A change of the path before the request is sent to a node.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Rewrite {
    /// Replaces the beginning of a path.
    Prefix(PrefixRewrite),
    /// Replaces a whole path.
    Regex(RegexRewrite),
}

/// Replaces the beginning of a path. Paths with another beginning are not changed.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct PrefixRewrite {
    /// Beginning of the path to replace.
    pub prefix: Arc<str>,
    /// New beginning of the path.
    pub to: Arc<str>,
}

/// Replaces a path that matches an expression.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct RegexRewrite {
    /// Expression for the normalized path.
    pub regex: PathRegex,
    /// The new path, with only texts and captures.
    pub to: Template,
}

section! {
    /// The keys from which a [`Rewrite`] is made.
    struct RewriteKeys {
        /// Replaces the whole path if this matches it. It is compared like `path_regex` in `when`.
        regex: Option<PathRegex> = PathRegex::key("regex", "none"),
        /// Beginning of the path to replace. Other paths stay unchanged.
        prefix: Arc<str> = PREFIX.required("/api/").only_with("no `regex`", regex.as_ref().map(Option::is_none)),
        /// New beginning of the path. If it ends with a slash, slashes at the beginning of the rest are removed. With
        /// `regex`, it is the whole new path, in which `{1}` to `{9}` stand for the groups in parentheses. The query is
        /// kept.
        to: Arc<str> = REQUEST_PATH.required("/"),
    }
    check: Self::check
}

impl RewriteKeys {
    fn check(&self, s: &mut SectionReader<'_>) {
        if self.prefix.ends_with(['*', '$']) || self.prefix.ends_with("(.*)") {
            let cure = "write only the beginning of the path; the rest is kept";
            s.warn(
                "prefix",
                format!("it is not a pattern, so only paths that begin with exactly this match; {cure}"),
            );
        }
    }
}

impl Rewrite {
    pub(super) fn read(s: &mut SectionReader<'_>) -> Option<Self> {
        let RewriteKeys { regex, prefix, to } = RewriteKeys::read(s)?;
        let Some(regex) = regex else {
            return Some(Self::Prefix(PrefixRewrite { prefix, to }));
        };

        let hint = "write the new path with {1} for the first group, such as \"/v2/{1}\"";
        let is_text_or_capture =
            |piece: &TemplateSegment| matches!(piece, TemplateSegment::Text(_) | TemplateSegment::Capture(_));
        let to = match to.parse::<Template>() {
            Ok(to) if to.pieces().iter().all(is_text_or_capture) => to,
            _ => return s.reject("to", "it has other braces than {1} to {9}", hint),
        };
        if let Some(group) = to
            .last_group()
            .filter(|group| usize::from(*group) > regex.group_count())
        {
            return s.reject(
                "to",
                format!("`regex` has no group {group}"),
                "put that part in parentheses",
            );
        }

        to.warn_of_foreign_variable(s, "to");
        Some(Self::Regex(RegexRewrite { regex, to }))
    }

    /// Returns the rewrite if it replaces a prefix.
    pub fn as_prefix(&self) -> Option<&PrefixRewrite> {
        match self {
            Self::Prefix(rewrite) => Some(rewrite),
            Self::Regex(_) => None,
        }
    }

    /// Returns true if all paths that it changes get the same new path.
    pub fn has_fixed_result(&self) -> bool {
        matches!(self, Self::Regex(rewrite) if rewrite.to.last_group().is_none())
    }

    /// Returns the beginning that all new paths share, percent-encoded.
    pub fn new_beginning(&self) -> &str {
        match self {
            Self::Prefix(rewrite) => &rewrite.to,
            Self::Regex(rewrite) => match rewrite.to.pieces().first() {
                Some(TemplateSegment::Text(text)) => text,
                _ => "/",
            },
        }
    }
}
