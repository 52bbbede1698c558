//! The one answer to "what protects this?": the protections of the page or the file that a request gets in the end.
//!
//! The routes that match a request protect the path that its client has sent. This adds those of the other spellings of
//! that path (`table/spellings.rs`), and of the other paths of the same page or file (`other_paths.rs`), and the client
//! certificates of other listeners (`client_certificates.rs`). The data plane, `explain` and the search for second ways
//! all ask here.

mod client_certificates;
mod other_paths;

use std::sync::Arc;

pub use self::client_certificates::{HttpsListener, ListenerRequest};
use self::other_paths::{ContentSource, PathSearch};
use super::facts::{AtPath, RequestFacts};
use super::path;
use super::rewrites::served_path;
use super::table::{RouteDecision, RouteEntry, Table};
use crate::model::{Actions, FinalAction, Forward, ForwardTarget, NodeId, PoolName};
use crate::sys::Rng;

/// The facts about pools that routes do not have.
pub trait Pools {
    /// Returns the pool of the listener at which the request has arrived.
    fn of_listener(&self) -> &PoolName;
    /// Returns the pool of a node.
    fn of_node(&self, node: &NodeId) -> Option<&PoolName>;
    /// Returns true if two pools have a node address in common.
    fn share_address(&self, one: &PoolName, other: &PoolName) -> bool;
}

/// A protecting route that matches another path of a page or a file, but not the path of the request.
#[derive(Debug)]
pub struct Protection {
    /// The route with the login, the check or the refusal.
    pub entry: Arc<RouteEntry>,
    /// The path that the route matches and the query of the request, encoded as in a request.
    pub target: Vec<u8>,
}

/// The protections that a request needs in addition to those of its routes.
#[derive(Debug, Default)]
pub struct MissingProtections {
    /// Those of the page or the file that it asks for.
    pub of_request: Vec<Protection>,
    /// Those of the `fallback` file, which apply if that file is sent.
    pub of_fallback: Vec<Protection>,
}

/// A request whose routes are known.
#[derive(Clone, Copy)]
pub struct RoutedRequest<'a> {
    /// All routes.
    pub table: &'a Table,
    /// The routes that match the request.
    pub decision: &'a RouteDecision,
    /// The properties of the request.
    pub facts: &'a dyn RequestFacts,
    /// Path and query after the rewrites.
    pub target: &'a [u8],
    /// The pools to which routes lead.
    pub pools: &'a dyn Pools,
    /// The state from before `decision`, so that routes for a random share of requests match in the same way.
    pub rng: &'a Rng,
}

impl RoutedRequest<'_> {
    /// Returns the protections of what the request gets, as far as its own routes lack them.
    pub fn find_missing_protections(&self) -> MissingProtections {
        let mut missing = MissingProtections::default();
        let Some(head) = self.facts.head() else { return missing };

        if let Some(files) = self.decision.files() {
            let search = PathSearch::new(*self, head, ContentSource::Files(files));
            missing.of_request = search.find_for_requested_file(files);
            if let Some(fallback) = files.substitute() {
                missing.of_fallback = search.find_at_all_paths(&path::file_path(fallback.as_bytes()));
            }
        }

        missing.of_request.extend(self.find_missing_at_nodes());
        missing
    }

    /// Returns the missing protections of the page, if a node may get the request.
    pub fn find_missing_at_nodes(&self) -> Vec<Protection> {
        let mut missing = Vec::new();
        let (Some(head), Some(pool)) = (self.facts.head(), find_pool(self.decision, self.pools)) else {
            return missing;
        };

        for (entry, spelling) in self.table.find_other_spellings(self.decision, self.facts, self.rng) {
            // If `/ops/` is rewritten and `/ops` is not, the node gets two different pages.
            let adds_slash = spelling.len() > head.path.len();
            if !adds_slash || self.has_same_page_at(&spelling) {
                missing.extend(self.protection_if_missing(entry, &spelling));
            }
        }
        if self.table.may_protect_other_paths(head.host()) {
            let search = PathSearch::new(*self, head, ContentSource::Nodes(pool));
            missing.extend(search.find_at_other_paths(&path::normalize(path::without_query(self.target))));
        }
        missing
    }

    /// Returns the limits that the page has under another spelling, or under its own path after a rewrite, each as a
    /// route of its own. Otherwise `/Login` would avoid the limit of `/login`.
    pub fn find_missing_limits(&self) -> Vec<Arc<RouteEntry>> {
        let mut found = self
            .table
            .find_limits_of_other_spellings(self.decision, self.facts, self.rng);
        if let Some(head) = self.facts.head()
            && head.target != self.target
            && let Some(pool) = find_pool(self.decision, self.pools)
        {
            let served = path::normalize(path::without_query(self.target));
            found.extend(PathSearch::new(*self, head, ContentSource::Nodes(pool)).find_limits_without_rewrite(&served));
        }

        found.sort_by_key(|entry| entry.position());
        found.dedup_by_key(|entry| entry.position());
        found.retain(|entry| self.decision.entries().all(|own| own.position() != entry.position()));
        found.iter().map(|entry| Arc::new(entry.to_limits())).collect()
    }

    fn has_same_page_at(&self, client_path: &[u8]) -> bool {
        let facts = AtPath::new(self.facts, client_path);
        let other = self.table.find_past_rejections(&facts, &mut self.rng.clone());
        let own_page = path::normalize(path::without_query(self.target));
        served_path(&other.decision(), client_path).is_none_or(|page| path::is_same_page(&page, &own_page))
    }

    fn protection_if_missing(&self, entry: &Arc<RouteEntry>, client_path: &[u8]) -> Option<Protection> {
        if !lacks_protection(self.decision, &entry.route.then) {
            return None;
        }

        let own_target = self.facts.head()?.target;
        let mut target = path::to_encoded(client_path);
        target.extend_from_slice(&own_target[path::without_query(own_target).len()..]);
        Some(Protection {
            entry: Arc::clone(entry),
            target,
        })
    }
}

/// Returns true if the actions of a route have a protection that the routes of a decision do not have.
pub fn lacks_protection(decision: &RouteDecision, then: &Actions) -> bool {
    then.rejects()
        || (then.login.is_some() && decision.routes().all(|route| route.then.login != then.login))
        || (then.check.is_some() && decision.routes().all(|route| route.then.check != then.check))
}

/// Returns the pool whose nodes may get a request with these routes.
pub(super) fn find_pool<'a>(decision: &'a RouteDecision, pools: &'a dyn Pools) -> Option<&'a PoolName> {
    if decision.dashboard().is_some() {
        return None;
    }
    let Some(end) = &decision.end else {
        return Some(pools.of_listener()).filter(|pool| !pool.is_none());
    };

    match &end.route.then.end {
        Some(FinalAction::Forward(Forward {
            to: ForwardTarget::Node { node, .. },
            ..
        })) => pools.of_node(node),
        _ => end.route.then.destination_pool(),
    }
}
