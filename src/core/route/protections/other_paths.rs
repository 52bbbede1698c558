//! Finds the protections that a page or a file has under another path of the same host. A rewrite gives both a second
//! path. For files, `/docs/` is also `/docs/index.html`, `/a.csv.gz` has the content of `/a.csv`, any path may lead to
//! the `fallback`, and `/about` may be `/about.html`.

use std::borrow::Cow;
use std::sync::Arc;

use super::super::facts::{AtPath, RequestTarget};
use super::super::path::{self, file_path, original_of};
use super::super::rewrites::{AppliedRewrites, find_sources, resolve_dot_segments, served_path};
use super::super::table::{MatchedRoutes, RouteEntry};
use super::{Protection, RoutedRequest, find_pool};
use crate::model::{FinalAction, PoolName, Rewrite, Route, StaticFiles};

/// The place from which a request gets its response.
#[derive(Clone, Copy)]
pub(super) enum ContentSource<'a> {
    Files(&'a StaticFiles),
    Nodes(&'a PoolName),
}

/// A request that is routed again with other paths. Each `find_…` method returns the protections that this request
/// lacks, and that a request for a certain page or file has. `served` is the path at the node or in the folder.
pub(super) struct PathSearch<'s> {
    request: RoutedRequest<'s>,
    own_path: &'s [u8],
    content: ContentSource<'s>,
    /// The rewrites of this request.
    applied: AppliedRewrites<'s>,
    /// The rewrites of the same host that may lead to the same content.
    rewrites: Vec<&'s Rewrite>,
}

impl<'s> PathSearch<'s> {
    pub(super) fn new(request: RoutedRequest<'s>, head: RequestTarget<'s>, content: ContentSource<'s>) -> Self {
        let routes = request.table.find_rewriting_routes(head.host());
        let rewrites = routes
            .filter(|route| may_lead_to(route, content))
            .filter_map(|route| route.then.rewrite.as_ref())
            // Many pages may share one fixed path, such as `/index.php`. The login of one is not meant for all.
            .filter(|rewrite| !rewrite.has_fixed_result());

        Self {
            request,
            own_path: head.path,
            content,
            applied: AppliedRewrites::new(request.decision, resolve_dot_segments(head.target)),
            rewrites: rewrites.collect(),
        }
    }

    /// Returns the missing protections of the file that the request asks for.
    pub(super) fn find_for_requested_file(&self, files: &StaticFiles) -> Vec<Protection> {
        let requested = path::normalize(path::without_query(self.request.target));
        let mut missing = if requested.ends_with(b"/") {
            // `/docs/` serves `/docs/index.html`, a path that was not routed yet.
            self.find_at_all_paths(&file_path(self.request.target))
        } else {
            let mut missing = self.find_at_other_paths(&requested);
            // `/a.csv.gz` reveals the content of `/a.csv`.
            let uncompressed = original_of(&requested);
            if let Some(uncompressed) = uncompressed {
                missing.extend(self.find_at_all_paths(uncompressed));
            }
            for file in [&*requested].into_iter().chain(uncompressed) {
                missing.extend(self.find_with_other_extension(files, file));
            }
            missing
        };

        missing.retain(|protection| !self.is_exception_of(&protection.entry));
        missing
    }

    /// Looks at `/about.html` for `/about`, and at `/about` for `/about.html`, if the route adds that extension.
    fn find_with_other_extension(&self, files: &StaticFiles, file: &[u8]) -> Vec<Protection> {
        let Some(extension) = files.extension.as_deref().map(str::as_bytes) else {
            return Vec::new();
        };

        let mut missing = self.find_at_all_paths(&[file, extension].concat());
        if let Some(without_extension) = file.strip_suffix(extension) {
            missing.extend(self.find_at_all_paths(without_extension));
        }
        missing
    }

    pub(super) fn find_at_all_paths(&self, file: &[u8]) -> Vec<Protection> {
        if self.has_one_way() {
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

    fn has_one_way(&self) -> bool {
        self.rewrites.is_empty() && self.applied.original_target().is_none()
    }

    /// Looks at the first path that leads to the file: with the rewrites of the request, without any, or with another.
    fn find_at_own_path(&self, file: &[u8]) -> Vec<Protection> {
        let nearest = self.applied.undo(file.to_vec());
        let others = self.ways().flat_map(|way| paths_through(way, file));

        for client_path in nearest.into_iter().chain(others) {
            if self.serves(&client_path, file) {
                return self.find_at(&client_path, file);
            }
        }
        Vec::new()
    }

    /// Returns the missing protections of the other paths under which clients reach `served`, with or without a rewrite.
    pub(super) fn find_at_other_paths(&self, served: &[u8]) -> Vec<Protection> {
        if self.has_one_way() || self.request.decision.is_second_way_within_host() {
            return Vec::new();
        }

        let spellings = self.spellings_of(served);
        let mut missing = Vec::new();
        for way in self.ways() {
            // Otherwise the users of two paths with different logins would both need both. For example, admins who may
            // see a whole folder should not need the login of each subfolder too.
            if way.is_some() && self.has_own_login() {
                break;
            }

            // Without a rewrite, the protections themselves match the other spellings.
            let wanted = if way.is_some() { &spellings[..] } else { &spellings[..1] };
            for client_path in wanted.iter().flat_map(|spelling| paths_through(way, spelling)) {
                if client_path == self.own_path {
                    continue;
                }
                let mut found = self.find_at(&client_path, served);
                found.retain(|protection| {
                    protection.entry.route.guards_content() && !self.is_published(&protection.entry, way)
                });
                missing.extend(found);
            }
        }
        missing
    }

    /// Returns the routes that limit the requests for a page under its own path, if clients reach it there.
    pub(super) fn find_limits_without_rewrite(&self, served: &[u8]) -> Vec<&'s Arc<RouteEntry>> {
        if !self.serves(served, served) {
            return Vec::new();
        }

        let RoutedRequest { table, facts, rng, .. } = self.request;
        let decision = self.route(served).decision();
        let mut found = table.find_limits_of_other_spellings(&decision, &AtPath::new(facts, served), rng);
        let own = decision.entries().filter(|entry| entry.route.limits_paths());
        found.extend(own.map(|entry| &table.entries()[entry.position() as usize]));
        found
    }

    /// Returns `served`, and then the paths in which a node may read the same page.
    fn spellings_of<'p>(&self, served: &'p [u8]) -> Vec<Cow<'p, [u8]>> {
        let mut spellings = vec![Cow::Borrowed(served)];
        if matches!(self.content, ContentSource::Nodes(_)) {
            if path::has_capitals(served) {
                spellings.push(served.to_ascii_lowercase().into());
            }
            let last = &spellings[spellings.len() - 1];
            spellings.extend(path::with_other_end(last).map(Cow::Owned));
        }
        spellings
    }

    fn has_own_login(&self) -> bool {
        let mut routes = self.request.decision.routes();
        routes.any(|route| route.then.login.is_some() || route.then.check.is_some())
    }

    /// Returns true if the route of the request exists only to show what a protection covers, such as a rewrite from
    /// `/logos/` to `/private/logos/`. It keeps working, and the search for second ways asks the operator about it.
    fn is_published(&self, protection: &Arc<RouteEntry>, way: Option<&Rewrite>) -> bool {
        let mut exposed = self.applied.destination().into_owned();
        if exposed.ends_with(b"/") {
            exposed.push(b'~');
        }
        let covers_all = paths_through(way, &exposed)
            .iter()
            .any(|client_path| self.covers(protection, client_path));

        // A protected page that is served under its own path needs a clearer sign of that intention.
        let Route { when, then, .. } = &protection.route;
        let hides_only_the_name = then.rejects() && !when.permits_clients();
        let is_exception = when.includes_path(self.own_path);
        let is_page = way.is_none() && matches!(self.content, ContentSource::Nodes(_));
        covers_all && (!is_page || hides_only_the_name || is_exception || self.has_own_login())
    }

    fn find_at(&self, client_path: &[u8], served: &[u8]) -> Vec<Protection> {
        let RoutedRequest { table, facts, rng, .. } = self.request;
        let matched = self.route(client_path);
        let mut missing: Vec<Protection> = matched
            .entries()
            .filter_map(|entry| self.request.protection_if_missing(entry, client_path))
            .collect();

        // The path may belong to another pool or folder. Then its protections say nothing about this content.
        if !missing.is_empty() && !self.serves(client_path, served) {
            missing.clear();
        }

        if matches!(self.content, ContentSource::Nodes(_)) {
            let other = AtPath::new(facts, client_path);
            for (entry, spelling) in table.find_other_spellings(&matched.decision(), &other, rng) {
                if self.serves(&spelling, served) {
                    missing.extend(self.request.protection_if_missing(entry, &spelling));
                }
            }
        }
        missing
    }

    /// Returns `None` for the way without a rewrite, and then each rewrite of the host.
    fn ways(&self) -> impl Iterator<Item = Option<&'s Rewrite>> {
        std::iter::once(None).chain(self.rewrites.iter().copied().map(Some))
    }

    /// Returns true if a client that passes all protections gets this page or file at this path.
    fn serves(&self, client_path: &[u8], served: &[u8]) -> bool {
        let other = self.route(client_path).decision();
        let Some(result) = served_path(&other, client_path) else {
            return false;
        };

        match self.content {
            ContentSource::Files(own) => {
                let has_same_folder = other.files().is_some_and(|files| files.folder == own.folder);
                has_same_folder && other.dashboard().is_none() && *file_path(&path::to_encoded(&result)) == *served
            }
            ContentSource::Nodes(own) => {
                let pools = self.request.pools;
                let has_same_node = |pool: &PoolName| pool == own || pools.share_address(pool, own);
                path::is_same_page(&result, served) && find_pool(&other, pools).is_some_and(has_same_node)
            }
        }
    }

    /// Returns true if a protection leaves out just the path of the request, and still covers longer names. Whoever
    /// opens `/app.tar.gz` in a protected site wants it to be open, although `/app.tar` is not.
    fn is_exception_of(&self, protection: &Arc<RouteEntry>) -> bool {
        self.covers(protection, &[self.own_path, b"~"].concat())
    }

    fn covers(&self, protection: &Arc<RouteEntry>, client_path: &[u8]) -> bool {
        self.route(client_path)
            .entries()
            .any(|entry| Arc::ptr_eq(entry, protection))
    }

    fn route(&self, client_path: &[u8]) -> MatchedRoutes<'s> {
        let RoutedRequest { table, facts, rng, .. } = self.request;
        table.find_past_rejections(&AtPath::new(facts, client_path), &mut rng.clone())
    }
}

/// Returns false if a route has another destination. That saves a host with many services the work for each of them.
fn may_lead_to(route: &Route, content: ContentSource<'_>) -> bool {
    match (&route.then.end, content) {
        (None, _) => true,
        (Some(FinalAction::Files(files)), ContentSource::Files(own)) => files.folder == own.folder,
        (Some(_), ContentSource::Files(_)) => false,
        (Some(_), ContentSource::Nodes(own)) => {
            route.then.destination_pool() == Some(own) || route.then.node().is_some()
        }
    }
}

/// Returns the paths at which clients may reach `served` through this rewrite, or without one.
fn paths_through(rewrite: Option<&Rewrite>, served: &[u8]) -> Vec<Vec<u8>> {
    match rewrite {
        Some(rewrite) => find_sources(rewrite, served),
        None => vec![served.to_vec()],
    }
}
