//! Finds requests in which a node may read another path or host than the routes did, and so skip a protection.

use std::borrow::Cow;

use evenkeel_core::model::{Actions, FinalAction, Route};
use evenkeel_core::route::{RouteDecision, Table, host_of, path, readings};
use evenkeel_core::sys::Rng;

use super::rewrites::{AppliedRewrites, may_add_slash};
use super::{HttpRequestFacts, resolve_dot_segments};

/// Returns true if the node could interpret a request so that it bypasses a protection: a rejection, a login or an
/// authorization check. For example, some servers read `/public/..;/admin` as `/admin`. Each such reading of `target`,
/// which the node gets, is routed again and compared with `decision`. That overwrites the path and the host in `facts`.
///
/// `rng` has the state from before `decision`, so that routes for a random share of requests match in the same way.
pub(super) fn is_ambiguous(
    routes: &Table,
    decision: &RouteDecision,
    facts: &mut HttpRequestFacts<'_>,
    target: &[u8],
    rng: &Rng,
) -> bool {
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
    if bypasses_protection(routes, decision, facts, &client_paths, rng, |_| true) {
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
    !facts.authority.is_ascii() || bypasses_protection(routes, decision, facts, &client_paths, rng, is_relevant)
}

/// Routes the request with each of `client_paths`, which overwrites the path in `facts`. Returns true if a relevant
/// route matches that has a protection which `decision` lacks.
fn bypasses_protection(
    routes: &Table,
    decision: &RouteDecision,
    facts: &mut HttpRequestFacts<'_>,
    client_paths: &[Vec<u8>],
    rng: &Rng,
    is_relevant: fn(&Route) -> bool,
) -> bool {
    for path in client_paths {
        facts.path = Cow::Owned(path.clone());
        let other_decision = routes.find(&*facts, &mut rng.clone()).decision();
        for route in other_decision.routes() {
            if is_relevant(route) && lacks_protection(decision, &route.then) {
                return true;
            }
        }
    }
    false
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

/// Returns true if the actions of a route have a protection that the routes of a decision do not have.
pub(super) fn lacks_protection(decision: &RouteDecision, then: &Actions) -> bool {
    then.rejects()
        || (then.login.is_some() && decision.routes().all(|route| route.then.login != then.login))
        || (then.check.is_some() && decision.routes().all(|route| route.then.check != then.check))
}
