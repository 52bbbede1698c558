//! Translates the path of a client to that of a node or a file, and back.

use std::borrow::Cow;

use super::render::{CaptureError, render_path};
use super::table::RouteDecision;
use super::{path, readings};
use crate::model::{PrefixRewrite, RegexRewrite, Rewrite, TemplateSegment};

/// Returns the target that routes are matched against, with dot segments resolved. It is also sent to nodes, unless a
/// route rewrites it, and to authorization servers: they could resolve dot segments differently.
pub fn resolve_dot_segments(target: &[u8]) -> Cow<'_, [u8]> {
    let (path, query) = target.split_at(path::without_query(target).len());
    if !path::has_dot_segments(path) {
        return Cow::Borrowed(target);
    }

    let mut resolved = path::to_encoded(&path::normalize(path));
    resolved.extend_from_slice(query);
    Cow::Owned(resolved)
}

/// Returns the normalized path that a node or a folder gets for that of a client; `None` if the request gets 400.
pub fn served_path(decision: &RouteDecision, client_path: &[u8]) -> Option<Vec<u8>> {
    match rewrite_target(decision, &path::to_encoded(client_path)).ok()? {
        Some(rewritten) => Some(path::normalize(&rewritten).into_owned()),
        None => Some(client_path.to_vec()),
    }
}

/// Applies the rewrites of the routes to the request path, one after the other. Returns `None` if the target does not
/// change.
pub fn rewrite_target(decision: &RouteDecision, target: &[u8]) -> Result<Option<Vec<u8>>, CaptureError> {
    let mut rewritten: Option<Vec<u8>> = None;
    for rewrite in decision.routes().filter_map(|route| route.then.rewrite.as_ref()) {
        let current = rewritten.as_deref().unwrap_or(target);
        if let Some(next) = apply_rewrite(rewrite, current)? {
            rewritten = Some(next);
        }
    }
    Ok(rewritten)
}

/// Returns the target after one rewrite; `None` if the rewrite does not apply to it.
fn apply_rewrite(rewrite: &Rewrite, target: &[u8]) -> Result<Option<Vec<u8>>, CaptureError> {
    let (path, query) = target.split_at(path::without_query(target).len());

    match rewrite {
        Rewrite::Prefix(rewrite) => Ok(replace_prefix(rewrite, path, query)),
        Rewrite::Regex(rewrite) => {
            let normalized = path::normalize(path);
            let Some(captures) = rewrite.regex.captures(&normalized) else {
                return Ok(None);
            };
            Ok(Some([&render_path(rewrite, &captures)?, query].concat()))
        }
    }
}

fn replace_prefix(rewrite: &PrefixRewrite, path: &[u8], query: &[u8]) -> Option<Vec<u8>> {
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
pub struct AppliedRewrites<'a>(Vec<(&'a Rewrite, Cow<'a, [u8]>)>);

impl<'a> AppliedRewrites<'a> {
    /// Applies the rewrites of `decision` to the target of a client.
    pub fn new(decision: &'a RouteDecision, mut target: Cow<'a, [u8]>) -> Self {
        let mut applied = Vec::new();
        for rewrite in decision.routes().filter_map(|route| route.then.rewrite.as_ref()) {
            if let Ok(Some(next)) = apply_rewrite(rewrite, &target) {
                applied.push((rewrite, target));
                target = Cow::Owned(next);
            }
        }
        Self(applied)
    }

    /// Returns the target before the first rewrite; `None` if there was no rewrite.
    pub fn original_target(&self) -> Option<&[u8]> {
        self.0.first().map(|(_, target)| &**target)
    }

    /// Returns the decoded beginning of all paths to which these rewrites lead.
    pub(super) fn destination(&self) -> Cow<'a, [u8]> {
        match self.0.last() {
            Some((rewrite, _)) => path::normalize(rewrite.new_beginning().as_bytes()),
            None => Cow::Borrowed(b"/"),
        }
    }

    /// Returns the decoded path that these rewrites change to `path`; `None` if none is found.
    pub fn undo(&self, mut path: Vec<u8>) -> Option<Vec<u8>> {
        for (rewrite, old) in self.0.iter().rev() {
            path = match rewrite {
                Rewrite::Prefix(rewrite) => undo_prefix(rewrite, old, &path)?,
                Rewrite::Regex(rewrite) => undo_regex(rewrite, old, &path)?,
            };
        }
        Some(path)
    }

    /// Returns the target that a client has to request so that the node gets `target`. It stays as it is if that is
    /// unknown.
    pub fn undo_in_url<'t>(&self, target: &'t [u8]) -> Cow<'t, [u8]> {
        let mut undone = Cow::Borrowed(target);
        for (rewrite, _) in self.0.iter().rev() {
            let Some(PrefixRewrite { prefix, to }) = rewrite.as_prefix() else {
                return Cow::Borrowed(target);
            };
            let Some(rest) = undone.strip_prefix(to.as_bytes()) else {
                return Cow::Borrowed(target);
            };

            let slash: &[u8] = if to.ends_with('/') && !prefix.ends_with('/') {
                b"/"
            } else {
                b""
            };
            undone = Cow::Owned(join_target(prefix, &[slash, rest].concat(), b""));
        }
        undone
    }
}

/// Returns true if a rewrite may give one path for two: from `/app` to `/`, `/appadmin` is the same as `/app/admin`.
pub fn may_add_slash(rewrite: &Rewrite) -> bool {
    rewrite.as_prefix().is_none_or(adds_slash)
}

fn adds_slash(rewrite: &PrefixRewrite) -> bool {
    rewrite.to.ends_with('/') && !rewrite.prefix.ends_with('/')
}

/// Returns paths that a rewrite may change to `served`, or to the same with other capitals. The caller has to try them.
pub(super) fn find_sources(rewrite: &Rewrite, served: &[u8]) -> Vec<Vec<u8>> {
    match rewrite {
        Rewrite::Prefix(rewrite) => {
            let to = path::normalize(rewrite.to.as_bytes());
            let respelled = strip_text(served, &to).map(|rest| [&to[..], rest].concat());
            Vec::from_iter(undo_prefix(rewrite, b"/", respelled.as_deref().unwrap_or(served)))
        }
        Rewrite::Regex(rewrite) => {
            let Some(groups) = split_into_groups(rewrite.to.pieces(), served) else {
                return Vec::new();
            };
            // `/{1}` hides whether the group begins with a slash.
            let with_slashes: Vec<_> = groups
                .iter()
                .map(|(group, text)| (*group, [&b"/"[..], &text[..]].concat()))
                .collect();

            let mut sources = rewrite.regex.parts().examples(&groups);
            sources.extend(rewrite.regex.parts().examples(&with_slashes));
            sources.retain(|source| *source == readings::merge_slashes(source) && rewrite.regex.is_match(source));
            sources
        }
    }
}

/// Returns the texts of the groups from which a template makes a path: `7` in group 1 for `/data/{1}.txt` and
/// `/data/7.txt`. Returns `None` if the template cannot make that path.
fn split_into_groups(pieces: &[TemplateSegment], served: &[u8]) -> Option<Vec<(u8, Vec<u8>)>> {
    let mut groups = Vec::new();
    let mut rest = served;
    for (number, piece) in pieces.iter().enumerate() {
        match (piece, &pieces[number + 1..]) {
            (TemplateSegment::Text(text), _) => rest = strip_text(rest, &path::decode(text.as_bytes()))?,
            (TemplateSegment::Capture(group), following) => {
                let length = match following {
                    [TemplateSegment::Text(last)] => rest.len().checked_sub(path::decode(last.as_bytes()).len())?,
                    [TemplateSegment::Text(next), ..] => {
                        let next = path::decode(next.as_bytes());
                        (0..rest.len()).find(|&start| strip_text(&rest[start..], &next).is_some())?
                    }
                    _ => rest.len(),
                };
                groups.push((*group, rest[..length].to_vec()));
                rest = &rest[length..];
            }
            (TemplateSegment::Variable(_) | TemplateSegment::Header(_), _) => {}
        }
    }
    rest.is_empty().then_some(groups)
}

/// Removes a text from the beginning of a path, whatever capitals it has there.
fn strip_text<'p>(path: &'p [u8], text: &[u8]) -> Option<&'p [u8]> {
    let (start, rest) = path.split_at_checked(text.len())?;
    start.eq_ignore_ascii_case(text).then_some(rest)
}

/// Returns the path that a rewrite changes to `read`; `None` if there is none. `old` is the target that it was given.
fn undo_prefix(rewrite: &PrefixRewrite, old: &[u8], read: &[u8]) -> Option<Vec<u8>> {
    let prefix = path::normalize(rewrite.prefix.as_bytes());
    let to = path::normalize(rewrite.to.as_bytes());
    let rest = read
        .strip_prefix(&*to)
        .or_else(|| read.strip_prefix(&*readings::decode_except_slashes(rewrite.to.as_bytes())))?;

    let is_bare = rest.is_empty() && path::normalize(path::without_query(old)) == prefix;
    let slash: &[u8] = if adds_slash(rewrite) && !is_bare { b"/" } else { b"" };
    Some(readings::merge_slashes(&[&*prefix, slash, rest].concat()))
}

/// Returns a path near `old` that a rewrite changes to `read`; `None` if there is none.
///
/// An expression cannot be reversed. So this tries the paths that differ from `old` as `read` differs from its result:
/// by the way in which a server reads them, or by their end, as `a.css` differs from `a.css.gz`.
fn undo_regex(rewrite: &RegexRewrite, old: &[u8], read: &[u8]) -> Option<Vec<u8>> {
    let forward = |path: &[u8]| {
        let rendered = render_path(rewrite, &rewrite.regex.captures(path)?).ok()?;
        Some(readings::merge_slashes(&path::decode(&rendered)))
    };
    let old = path::normalize(path::without_query(old));
    let new = forward(&old)?;

    let mut candidates = Vec::new();
    // The usual spelling comes first, because that is the one which routes protect.
    for spelling in with_slash_before_capture(rewrite, &old)
        .into_iter()
        .chain([old.into_owned()])
    {
        let shared_length = new.iter().zip(read).take_while(|(one, other)| one == other).count();
        if let Some(start) = spelling.strip_suffix(&new[shared_length..]) {
            candidates.push([start, &read[shared_length..]].concat());
        }

        if new != read {
            let mut encoded = Vec::new();
            path::encode(&spelling, &mut encoded);
            candidates.extend(readings::find_paths(&encoded)?);
        }
    }
    candidates
        .into_iter()
        .find(|candidate| forward(candidate).as_deref() == Some(read))
}

/// Returns `path` with the slash that a rewrite puts before one of its captures: `/app/admin` for `/appadmin`, from
/// `^/app(.*)$` to `/{1}`. Returns `None` if it adds no slash.
fn with_slash_before_capture(rewrite: &RegexRewrite, path: &[u8]) -> Option<Vec<u8>> {
    let captures = rewrite.regex.captures(path)?;
    let lacks_slash = |start: &usize| {
        let (before, after) = path.split_at(*start);
        !before.ends_with(b"/") && after.first().is_some_and(|first| *first != b'/')
    };

    let mut starts = rewrite.to.pieces().windows(2).filter_map(|pair| match pair {
        [TemplateSegment::Text(text), TemplateSegment::Capture(group)] if text.ends_with('/') => captures.start(*group),
        _ => None,
    });
    let (before, after) = path.split_at(starts.find(lacks_slash)?);
    Some([before, b"/", after].concat())
}
