//! Finds the protections of the static file that a request gets under another path: `/docs/` is `/docs/index.html`,
//! `/a.csv.gz` has the content of `/a.csv`, any path may lead to the `fallback`, `/about` may be `/about.html`,
//! and a rewrite gives a second path.

use std::borrow::Cow;
use std::sync::Arc;

use evenkeel_core::model::{PrefixRewrite, StaticFiles};
use evenkeel_core::route::{MatchedRoutes, RouteDecision, RouteEntry, Table, host_of, path};
use evenkeel_core::sys::Rng;

use super::ambiguity::lacks_protection;
use super::rewrites::{AppliedRewrites, rewrite_target, undo_prefix};
use super::{HttpRequestFacts, resolve_dot_segments};
use crate::http::static_files::names::{file_path, original_of};

/// A protecting route that matches a path of a file, but not the path of the request.
#[derive(Debug)]
pub(crate) struct FileProtection {
    pub(crate) entry: Arc<RouteEntry>,
    /// The path that the route matches, encoded as in a request.
    pub(crate) target: Vec<u8>,
}

/// The protections of the files that a request may get.
#[derive(Default)]
pub(super) struct FileProtections {
    pub(super) of_file: Vec<FileProtection>,
    pub(super) of_fallback: Vec<FileProtection>,
}

impl FileProtections {
    /// Returns the protections that `decision` lacks, and that guard the requested file or the fallback file under
    /// another path. `target` is the target of the request after its rewrites. `rng` has the state from before
    /// `decision`, so that routes for a random share of requests match in the same way.
    pub(super) fn find(
        routes: &Table,
        decision: &RouteDecision,
        files: &StaticFiles,
        facts: &mut HttpRequestFacts<'_>,
        target: &[u8],
        rng: &Rng,
    ) -> Self {
        let request = facts.request;
        let applied = AppliedRewrites::new(decision, resolve_dot_segments(&request.target));
        let rewrites = routes.file_rewrites(host_of(&request.authority));
        let mut search = Search {
            routes,
            decision,
            files,
            applied,
            rewrites: &rewrites,
            facts,
            rng,
        };

        let of_file = search.find_for_requested_file(target);
        let of_fallback = match files.substitute() {
            Some(fallback) => search.find_at_all_paths(&file_path(fallback.as_bytes())),
            None => Vec::new(),
        };
        Self { of_file, of_fallback }
    }
}

/// A request for a file, which is routed again with other paths. Each `find_…` method returns the protections that
/// this request lacks, and that a request for a certain file of the folder has.
struct Search<'s, 'r> {
    routes: &'s Table,
    decision: &'s RouteDecision,
    files: &'s StaticFiles,
    /// The rewrites of this request.
    applied: AppliedRewrites<'s>,
    /// The rewrites of all requests for the same host that can be reversed.
    rewrites: &'s [&'s PrefixRewrite],
    facts: &'s mut HttpRequestFacts<'r>,
    rng: &'s Rng,
}

impl<'s> Search<'s, '_> {
    /// Returns the missing protections of the file that `target` leads to.
    fn find_for_requested_file(&mut self, target: &[u8]) -> Vec<FileProtection> {
        let requested = path::normalize(path::without_query(target));
        let mut missing = if requested.ends_with(b"/") {
            // `/docs/` serves `/docs/index.html`, a path that was not routed yet.
            self.find_at_all_paths(&file_path(target))
        } else {
            let mut missing = self.find_at_other_paths(&requested);
            // `/a.csv.gz` reveals the content of `/a.csv`.
            let uncompressed = original_of(&requested);
            if let Some(uncompressed) = uncompressed {
                missing.extend(self.find_at_all_paths(uncompressed));
            }
            for file in [&*requested].into_iter().chain(uncompressed) {
                missing.extend(self.find_with_other_extension(file));
            }
            missing
        };

        missing.retain(|protection| !self.is_exception_of(&protection.entry));
        missing
    }

    /// Looks at `/about.html` for `/about`, and at `/about` for `/about.html`, if the route adds that extension.
    fn find_with_other_extension(&mut self, file: &[u8]) -> Vec<FileProtection> {
        let Some(extension) = self.files.extension.as_deref().map(str::as_bytes) else {
            return Vec::new();
        };

        let mut missing = self.find_at_all_paths(&[file, extension].concat());
        if let Some(without_extension) = file.strip_suffix(extension) {
            missing.extend(self.find_at_all_paths(without_extension));
        }
        missing
    }

    fn find_at_all_paths(&mut self, file: &[u8]) -> Vec<FileProtection> {
        if self.rewrites.is_empty() && self.applied.original_target().is_none() {
            return self.find_at(file, file);
        }

        let mut missing = self.find_at_own_path(file);
        for other in self.find_at_other_paths(file) {
            if !missing.iter().any(|known| Arc::ptr_eq(&known.entry, &other.entry)) {
                missing.push(other);
            }
        }
        missing
    }

    /// Looks at the first path that leads to the file: with the rewrites of the request, without any, or with another.
    fn find_at_own_path(&mut self, file: &[u8]) -> Vec<FileProtection> {
        let nearest = self.applied.undo(file.to_vec());
        let others = self.ways_to_folder().filter_map(|way| path_through(way, file));

        for client_path in nearest.into_iter().chain(others) {
            if self.serves(&client_path, file) {
                return self.find_at(&client_path, file);
            }
        }
        Vec::new()
    }

    /// Returns the missing protections of the other paths under which clients reach `file`, with or without a rewrite.
    fn find_at_other_paths(&mut self, file: &[u8]) -> Vec<FileProtection> {
        // A request with its own login or check needs no further ones. For example, admins who may see a whole folder
        // should not need the login of each subfolder too.
        let has_own_login = self
            .decision
            .routes()
            .any(|route| route.then.login.is_some() || route.then.check.is_some());
        let has_one_way = self.rewrites.is_empty() && self.applied.original_target().is_none();
        if has_one_way || has_own_login {
            return Vec::new();
        }

        let exposed_prefix = self.applied.destination();
        let mut missing = Vec::new();
        for rewrite in self.ways_to_folder() {
            let Some(client_path) = path_through(rewrite, file) else {
                continue;
            };

            for protection in self.find_at(&client_path, file) {
                // If the protection covers everything that the rewrites of this request expose, they publish those
                // files on purpose. Example: a rewrite from `/logos/` to `/private/logos/`.
                let is_published = path_through(rewrite, &exposed_prefix)
                    .is_some_and(|client_prefix| self.covers(&protection.entry, &client_prefix));
                if !is_published {
                    missing.push(protection);
                }
            }
        }
        missing
    }

    fn find_at(&mut self, client_path: &[u8], file: &[u8]) -> Vec<FileProtection> {
        let mut missing = Vec::new();
        for entry in self.route(client_path).entries() {
            if lacks_protection(self.decision, &entry.route.then) {
                let mut target = Vec::new();
                path::encode(client_path, &mut target);
                missing.push(FileProtection {
                    entry: Arc::clone(entry),
                    target,
                });
            }
        }

        // The path may belong to a pool or to another folder. Then its protections say nothing about this file.
        if !missing.is_empty() && !self.serves(client_path, file) {
            missing.clear();
        }
        missing
    }

    /// Returns `None` for the way without a rewrite, and then each rewrite of the host.
    fn ways_to_folder(&self) -> impl Iterator<Item = Option<&'s PrefixRewrite>> + use<'s> {
        std::iter::once(None).chain(self.rewrites.iter().copied().map(Some))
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
        match rewrite_target(&other, &target) {
            Ok(rewritten) => *file_path(&rewritten.unwrap_or(target)) == *file,
            Err(_) => false,
        }
    }

    /// Returns true if a protection leaves out just the path of the request, and still covers longer names. Whoever
    /// opens `/app.tar.gz` in a protected site wants it to be open, although `/app.tar` is not.
    fn is_exception_of(&mut self, protection: &Arc<RouteEntry>) -> bool {
        let longer_name = [&*self.facts.path, b"~"].concat();
        self.covers(protection, &longer_name)
    }

    fn covers(&mut self, protection: &Arc<RouteEntry>, client_path: &[u8]) -> bool {
        self.route(client_path)
            .entries()
            .any(|entry| Arc::ptr_eq(entry, protection))
    }

    fn route(&mut self, client_path: &[u8]) -> MatchedRoutes<'s> {
        let own_path = std::mem::replace(&mut self.facts.path, Cow::Owned(client_path.to_vec()));
        let matched = self.routes.find_past_rejections(&*self.facts, &mut self.rng.clone());
        self.facts.path = own_path;
        matched
    }
}

/// Returns the path at which clients reach a file through this rewrite, or without one.
fn path_through(rewrite: Option<&PrefixRewrite>, file: &[u8]) -> Option<Vec<u8>> {
    match rewrite {
        Some(rewrite) => undo_prefix(rewrite, b"/", file),
        None => Some(file.to_vec()),
    }
}
