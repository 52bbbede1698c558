//! Translates the path of a client to that of a node or a file, and back.

use std::borrow::Cow;

use evenkeel_core::model::Rewrite;
use evenkeel_core::route::{RouteDecision, path, readings};

/// Applies the rewrites of the routes to the start of the request path, one after the other. Returns `None` if the
/// target does not change.
pub(super) fn rewrite_target(decision: &RouteDecision, target: &[u8]) -> Option<Vec<u8>> {
    let mut rewritten: Option<Vec<u8>> = None;
    for rewrite in decision.routes().filter_map(|route| route.then.rewrite.as_ref()) {
        let current = rewritten.as_deref().unwrap_or(target);
        if let Some(next) = apply_rewrite(rewrite, current) {
            rewritten = Some(next);
        }
    }
    rewritten
}

/// Returns the target after one rewrite; `None` if the rewrite does not apply to it.
fn apply_rewrite(rewrite: &Rewrite, target: &[u8]) -> Option<Vec<u8>> {
    let (path, query) = target.split_at(path::without_query(target).len());

    let rewritten = match path.strip_prefix(rewrite.prefix.as_bytes()) {
        Some(rest) => join_target(&rewrite.to, rest, query),
        // The route matched the normalized path, so the prefix may be written differently in this one.
        None => {
            let plain = path::normalize(path);
            let rest = plain.strip_prefix(path::normalize(rewrite.prefix.as_bytes()).as_ref())?;
            let mut encoded = Vec::with_capacity(rest.len());
            path::encode(rest, &mut encoded);
            join_target(&rewrite.to, &encoded, query)
        }
    };

    // A rewrite can create a dot segment: `/app` to `/public/` turns `/app../admin` into `/public/../admin`. That would
    // bypass the routes that protect `/admin`.
    if path::has_dot_segments(path::without_query(&rewritten)) {
        return None;
    }
    Some(rewritten)
}

/// Joins a new prefix, the rest of a path and its query, without doubling the slash after the prefix.
fn join_target(prefix: &str, rest: &[u8], query: &[u8]) -> Vec<u8> {
    // Two slashes would form an empty segment. At the start of a path, some programs take the following segment for a
    // host.
    let extra_slashes = if prefix.ends_with('/') {
        rest.iter().take_while(|&&byte| byte == b'/').count()
    } else {
        0
    };
    [prefix.as_bytes(), &rest[extra_slashes..], query].concat()
}

/// The rewrites that have changed the target of a request, each with the target that it was given.
pub(super) struct AppliedRewrites<'a>(Vec<(&'a Rewrite, Cow<'a, [u8]>)>);

impl<'a> AppliedRewrites<'a> {
    pub(super) fn new(decision: &'a RouteDecision, mut target: Cow<'a, [u8]>) -> Self {
        let mut applied = Vec::new();
        for rewrite in decision.routes().filter_map(|route| route.then.rewrite.as_ref()) {
            if let Some(next) = apply_rewrite(rewrite, &target) {
                applied.push((rewrite, target));
                target = Cow::Owned(next);
            }
        }
        Self(applied)
    }

    /// Returns the target before the first rewrite; `None` if there was no rewrite.
    pub(super) fn original_target(&self) -> Option<&[u8]> {
        self.0.first().map(|(_, target)| &**target)
    }

    /// Returns the decoded beginning of all paths to which these rewrites lead.
    pub(super) fn destination(&self) -> Cow<'a, [u8]> {
        match self.0.last() {
            Some((rewrite, _)) => path::normalize(rewrite.to.as_bytes()),
            None => Cow::Borrowed(b"/"),
        }
    }

    /// Returns the decoded path that these rewrites change to `path`; `None` if there is none.
    pub(super) fn undo(&self, mut path: Vec<u8>) -> Option<Vec<u8>> {
        for (rewrite, old) in self.0.iter().rev() {
            path = undo_rewrite(rewrite, old, &path)?;
        }
        Some(path)
    }
}

/// Returns true if a rewrite gives one path for two: from `/app` to `/`, `/appadmin` is the same as `/app/admin`.
pub(super) fn adds_slash(rewrite: &Rewrite) -> bool {
    rewrite.to.ends_with('/') && !rewrite.prefix.ends_with('/')
}

/// Returns the path that a rewrite changes to `read`; `None` if there is none. `old` is the target that it was given.
pub(super) fn undo_rewrite(rewrite: &Rewrite, old: &[u8], read: &[u8]) -> Option<Vec<u8>> {
    let prefix = path::normalize(rewrite.prefix.as_bytes());
    let to = path::normalize(rewrite.to.as_bytes());
    let rest = read
        .strip_prefix(&*to)
        .or_else(|| read.strip_prefix(&*readings::decode_except_slashes(rewrite.to.as_bytes())))?;

    let is_bare = rest.is_empty() && path::normalize(path::without_query(old)) == prefix;
    let slash: &[u8] = if adds_slash(rewrite) && !is_bare { b"/" } else { b"" };
    Some(readings::merge_slashes(&[&*prefix, slash, rest].concat()))
}
