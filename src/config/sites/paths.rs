//! The paths of a site, and the way in which one includes another.

use std::fmt;

use evenkeel_core::model::PathPattern;
use evenkeel_core::settings::{Text, ValueError, parse_text, quote};

/// The requests that a path stands for. Of two paths with the same text, the earlier kind is the narrower one.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub(super) enum PathExtent {
    /// `= /api`: only that path.
    Exact,
    /// `/api`: the path with everything below it.
    Subtree,
    /// `/api*`: all paths that begin with it.
    Prefix,
}

/// The value of `path` in a `[[site.path]]`, or the whole site.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(in crate::config) struct PathScope {
    /// Empty for the whole site.
    pub(super) text: String,
    pub(super) extent: PathExtent,
}

impl PathScope {
    pub(super) const WHOLE_SITE: Self = Self {
        text: String::new(),
        extent: PathExtent::Subtree,
    };

    pub(super) const SETTING: Text<Self> = Text::new(
        "a path with those below it, \"/api\"; a single path, \"= /api\"; or any beginning of paths, \"/api*\"",
        Self::parse,
        quote,
    );

    fn parse(written: &str) -> Result<Self, ValueError> {
        let (text, extent) = if let Some(path) = written.strip_prefix('=') {
            (path.trim_start(), PathExtent::Exact)
        } else if let Some(prefix) = written.strip_suffix('*').filter(|prefix| !prefix.ends_with('/')) {
            (prefix, PathExtent::Prefix)
        } else {
            (
                written.trim_end_matches("/*").trim_end_matches('/'),
                PathExtent::Subtree,
            )
        };

        if text.is_empty() {
            return Err(ValueError::new("it is the whole site").with_hint("write these keys in [[site]] itself"));
        }
        if text.contains('*') {
            return Err(ValueError::new("it has a wildcard").with_hint("use a [[route]] for patterns"));
        }
        let text = parse_text::<PathPattern>(text)?.to_string();
        Ok(Self { text, extent })
    }

    /// Returns the one spelling of a written path by which it is known.
    pub(in crate::config) fn normalize(written: &str) -> String {
        Self::parse(written).map_or_else(|_| written.to_owned(), |scope| scope.to_string())
    }

    pub(super) fn is_whole_site(&self) -> bool {
        self.text.is_empty()
    }

    /// Returns true if this has all requests of `inner`, and further ones.
    pub(super) fn includes(&self, inner: &Self) -> bool {
        match (inner.text.strip_prefix(&self.text), self.extent) {
            (Some(""), _) => inner.extent < self.extent,
            (Some(rest), PathExtent::Subtree) => rest.starts_with('/'),
            (Some(_), PathExtent::Prefix) => true,
            (None, _) | (_, PathExtent::Exact) => false,
        }
    }

    /// Returns the patterns for `when.path`.
    pub(super) fn patterns(&self) -> Vec<String> {
        let text = &self.text;
        match self.extent {
            PathExtent::Exact => vec![text.clone()],
            PathExtent::Subtree => vec![text.clone(), format!("{text}/*")],
            PathExtent::Prefix => vec![format!("{text}*")],
        }
    }
}

impl fmt::Display for PathScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.extent {
            PathExtent::Exact => write!(f, "= {}", self.text),
            PathExtent::Subtree => f.write_str(&self.text),
            PathExtent::Prefix => write!(f, "{}*", self.text),
        }
    }
}
