//! Finds requests in which a node may read another path or host than the routes did, and so skip a protection.

use std::borrow::Cow;
use std::sync::Arc;

use evenkeel_core::model::{FinalAction, Route};
use evenkeel_core::route::protections::{Pools, Protection, RoutedRequest, lacks_protection};
use evenkeel_core::route::rewrites::{AppliedRewrites, may_add_slash, resolve_dot_segments, served_path};
use evenkeel_core::route::{RouteDecision, Table, host_of, path, readings};
use evenkeel_core::sys::Rng;

use super::HttpRequestFacts;

/// Compares the protections of a request with those of its other readings.
pub(super) struct Readings<'a> {
    pub(super) table: &'a Table,
    pub(super) decision: &'a RouteDecision,
    /// The protections that the request gets in addition to those of `decision`.
    pub(super) added: &'a [Protection],
    pub(super) pools: &'a dyn Pools,
    /// The state from before `decision`, so that routes for a random share of requests match in the same way.
    pub(super) rng: &'a Rng,
}

impl Readings<'_> {
    /// Returns true if the node could interpret a request so that it bypasses a protection: a rejection, a login or an
    /// authorization check. For example, some servers read `/public/..;/admin` as `/admin`. Each such reading of
    /// `target`, which the node gets, is routed again. That overwrites the path and the host in `facts`.
    pub(super) fn is_ambiguous(&self, facts: &mut HttpRequestFacts<'_>, target: &[u8]) -> bool {
        let decision = self.decision;
        let final_action = decision.end.as_ref().and_then(|entry| entry.route.then.end.as_ref());
        let reaches_node_or_file = matches!(
            final_action,
            None | Some(FinalAction::Forward(_) | FinalAction::Files(_))
        );
        if !reaches_node_or_file {
            return false;
        }

        // A percent-encoded host may mean any host: URL parsers decode it, and map many Unicode characters to letters.
        if facts.authority.contains(&b'%') {
            return true;
        }

        let rewrites = || decision.routes().filter_map(|route| route.then.rewrite.as_ref());
        let has_other_readings = readings::has_readings(&facts.path, target) || rewrites().any(may_add_slash);
        if !has_other_readings {
            return false;
        }

        let sent_path = path::without_query(target);
        let Some(client_paths) = find_client_paths(decision, &facts.request.target, sent_path) else {
            // The path may mean any path, including a protected one.
            return true;
        };
        let other_paths = client_paths.iter().filter(|path| **path != *facts.path);
        let other_paths: Vec<Vec<u8>> = other_paths.cloned().collect();
        if self.bypasses_protection(facts, &other_paths, |_| true) {
            return true;
        }

        // A node may also read the start of the path as a host: `//images/logo.png` as `/logo.png` at the host `images`.
        let Some(authority) = readings::find_authority(sent_path) else {
            return false;
        };
        if facts.server_name.is_some() {
            facts.server_name = Some(Cow::Owned(host_of(&authority).to_vec()));
        }
        facts.authority = Cow::Owned(authority);

        // A rejecting route counts only if it names hosts. Otherwise a catch-all rejection would block that harmless path.
        let is_relevant = |route: &Route| !route.then.rejects() || route.when.names_hosts();
        !facts.authority.is_ascii() || self.bypasses_protection(facts, &client_paths, is_relevant)
    }

    /// Routes the request with each of `client_paths`, which overwrites the path in `facts`. Returns true if a relevant
    /// route protects one of them in a way that the request lacks.
    fn bypasses_protection(
        &self,
        facts: &mut HttpRequestFacts<'_>,
        client_paths: &[Vec<u8>],
        is_relevant: fn(&Route) -> bool,
    ) -> bool {
        for client_path in client_paths {
            facts.path = Cow::Owned(client_path.clone());
            let matched = self.table.find(&*facts, &mut self.rng.clone());
            let mut routes = matched.entries().map(|entry| &entry.route);
            if routes.any(|route| is_relevant(route) && lacks_protection(self.decision, &route.then)) {
                return true;
            }

            let Some(served) = served_path(self.decision, client_path) else {
                return true;
            };
            let reading = RoutedRequest {
                table: self.table,
                decision: self.decision,
                facts: &*facts,
                target: &path::to_encoded(&served),
                pools: self.pools,
                rng: self.rng,
            };
            for Protection { entry, .. } in reading.find_missing_at_nodes() {
                let is_added = self.added.iter().any(|added| Arc::ptr_eq(&added.entry, &entry));
                if is_relevant(&entry.route) && !is_added {
                    return true;
                }
            }
        }
        false
    }
}

/// Returns the common readings of the path `sent`, as a client would request them. `None`: it may mean any path.
fn find_client_paths(decision: &RouteDecision, client_target: &[u8], sent: &[u8]) -> Option<Vec<Vec<u8>>> {
    let node_paths = readings::find_paths(sent)?;

    // Routes name the paths of clients, so each reading is translated back. One that leaves the `to` of a rewrite may
    // be anything.
    let applied = AppliedRewrites::new(decision, resolve_dot_segments(client_target));
    let translated = node_paths.into_iter().map(|path| applied.undo(path));
    let mut paths = translated.collect::<Option<Vec<_>>>()?;

    // Authorization servers get the path before the rewrites, and applications may get it in a header.
    if let Some(original) = applied.original_target() {
        paths.extend(readings::find_paths(path::without_query(original))?);
    }
    Some(paths)
}
