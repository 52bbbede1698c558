//! Finds the protections of the static file that a request gets under another path: `/docs/` is `/docs/index.html`,
//! `/a.csv.gz` has the content of `/a.csv`, and any path may lead to the `fallback`.

use std::borrow::Cow;
use std::sync::Arc;

use evenkeel_core::model::StaticFiles;
use evenkeel_core::route::{MatchedRoutes, RouteDecision, RouteEntry, Table, path};
use evenkeel_core::sys::Rng;

use super::ambiguity::lacks_protection;
use super::rewrites::{AppliedRewrites, rewrite_target};
use super::{HttpRequestFacts, resolve_dot_segments};
use crate::http::static_files::names::{file_path, original_of};

/// The protecting routes that match the own path of a file, but not the path of the request.
#[derive(Default)]
pub(super) struct FileProtections {
    pub(super) of_file: Vec<Arc<RouteEntry>>,
    pub(super) of_fallback: Vec<Arc<RouteEntry>>,
}

impl FileProtections {
    /// Finds the protections for a request whose target is `target` after its rewrites. `rng` is as it was before the
    /// decision, so that shares are drawn alike.
    pub(super) fn find(
        routes: &Table,
        decision: &RouteDecision,
        files: &StaticFiles,
        facts: &mut HttpRequestFacts<'_>,
        target: &[u8],
        rng: &Rng,
    ) -> Self {
        let mut search = Search { routes, decision, files, facts, rng };
        let mut found = Self::default();

        let requested = path::normalize(path::without_query(target));
        if requested.ends_with(b"/") {
            found.of_file = search.find_missing(&file_path(target));
        } else if let Some(original) = original_of(&requested) {
            found.of_file = search.find_missing(original);
        }
        found.of_file.retain(|entry| !search.is_exception_of(entry));

        if let Some(fallback) = &files.fallback {
            found.of_fallback = search.find_missing(&file_path(fallback.as_bytes()));
        }
        found
    }
}

/// A request for a file, which is routed again with other paths.
struct Search<'s, 'r> {
    routes: &'s Table,
    decision: &'s RouteDecision,
    files: &'s StaticFiles,
    facts: &'s mut HttpRequestFacts<'r>,
    rng: &'s Rng,
}

impl<'s> Search<'s, '_> {
    /// Returns the protections that this request lacks, and that a request for this file of the folder has.
    fn find_missing(&mut self, file: &[u8]) -> Vec<Arc<RouteEntry>> {
        // Routes name the paths of clients, which a rewrite may change.
        let rewrites = AppliedRewrites::new(self.decision, resolve_dot_segments(&self.facts.request.target));
        if rewrites.original_target().is_some()
            && let Some(client_path) = rewrites.undo(file.to_vec())
        {
            let missing = self.find_missing_at(&client_path, file);
            if !missing.is_empty() || self.serves(&client_path, file) {
                return missing;
            }
        }

        self.find_missing_at(file, file)
    }

    fn find_missing_at(&mut self, client_path: &[u8], file: &[u8]) -> Vec<Arc<RouteEntry>> {
        let mut missing = Vec::new();
        for entry in self.route(client_path).entries() {
            if lacks_protection(self.decision, &entry.route.then) {
                missing.push(Arc::clone(entry));
            }
        }

        // The path may belong to a pool or to another folder. Then its protections say nothing about this file.
        if !missing.is_empty() && !self.serves(client_path, file) {
            missing.clear();
        }
        missing
    }

    /// Returns true if a client that passes all protections gets this file at this path.
    fn serves(&mut self, client_path: &[u8], file: &[u8]) -> bool {
        let other = self.route(client_path).decision();
        let has_same_folder = other.files().is_some_and(|files| files.folder == self.files.folder);
        if !has_same_folder || other.dashboard().is_some() {
            return false;
        }

        let mut target = Vec::new();
        path::encode(client_path, &mut target);
        let target = rewrite_target(&other, &target).unwrap_or(target);
        *file_path(&target) == *file
    }

    /// Returns true if a protection leaves out just the path of the request, and still covers longer names. Whoever
    /// opens `/app.tar.gz` in a protected site wants it to be open, although `/app.tar` is not.
    fn is_exception_of(&mut self, protection: &Arc<RouteEntry>) -> bool {
        let longer_name = [&*self.facts.path, b"~"].concat();
        self.route(&longer_name).entries().any(|entry| Arc::ptr_eq(entry, protection))
    }

    fn route(&mut self, client_path: &[u8]) -> MatchedRoutes<'s> {
        let own_path = std::mem::replace(&mut self.facts.path, Cow::Owned(client_path.to_vec()));
        let matched = self.routes.find_past_rejections(&*self.facts, &mut self.rng.clone());
        self.facts.path = own_path;
        matched
    }
}
