//! Finds requests in which a node may read another path or host than the routes did, and so skip a protection.

use std::borrow::Cow;

use evenkeel_core::model::{Actions, FinalAction, Route};
use evenkeel_core::route::{RouteDecision, Table, host_of, path, readings};
use evenkeel_core::sys::Rng;

use super::rewrites::{AppliedRewrites, adds_slash};
use super::{HttpRequestFacts, resolve_dot_segments};

/// Returns true if a common reading of a request meets a protection that `decision` lacks. The node gets `target`.
/// `rng` is as it was before the decision, so that shares are drawn alike. Leaves `facts` with one of the readings.
pub(super) fn is_ambiguous(
    routes: &Table,
    decision: &RouteDecision,
    facts: &mut HttpRequestFacts<'_>,
    target: &[u8],
    rng: &Rng,
) -> bool {
    let end = decision.end.as_ref().and_then(|entry| entry.route.then.end.as_ref());
    if !matches!(end, None | Some(FinalAction::Forward(_) | FinalAction::Files(_))) {
        return false;
    }

    // URL parsers decode a host, and then map many other characters to letters.
    if facts.authority.contains(&b'%') {
        return true;
    }

    let rewrites = || decision.routes().filter_map(|route| route.then.rewrite.as_ref());
    if !readings::has_readings(&facts.path, target) && !rewrites().any(adds_slash) {
        return false;
    }

    let sent_path = path::without_query(target);
    let Some(client_paths) = find_client_paths(decision, &facts.request.target, sent_path) else {
        return true;
    };
    let meets_other_protection = |facts: &mut HttpRequestFacts<'_>, is_relevant: fn(&Route) -> bool| {
        for path in &client_paths {
            facts.path = Cow::Owned(path.clone());
            let other_decision = routes.find(&*facts, &mut rng.clone()).decision();
            for route in other_decision.routes() {
                if is_relevant(route) && lacks_protection(decision, &route.then) {
                    return true;
                }
            }
        }
        false
    };
    if meets_other_protection(facts, |_| true) {
        return true;
    }

    // A node may also read the start of the path as a host.
    let Some(authority) = readings::find_authority(sent_path) else {
        return false;
    };
    if facts.server_name.is_some() {
        facts.server_name = Some(Cow::Owned(host_of(&authority).to_vec()));
    }
    facts.authority = Cow::Owned(authority);

    // A route that rejects all unknown hosts would reject `//images/logo.png`.
    let is_relevant = |route: &Route| !route.then.rejects() || route.when.names_hosts();
    !facts.authority.is_ascii() || meets_other_protection(facts, is_relevant)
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
