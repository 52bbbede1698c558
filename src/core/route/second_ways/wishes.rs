//! The conditions other than the listener, the host and the path, which a client can meet on purpose.

use crate::model::{ClientPattern, Conditions, FinalAction, Route};

/// One way to match a route, or to be an exception of it.
pub(super) struct Wish<'a> {
    pub(super) route: &'a Route,
    /// The conditions that the request has to meet together: an outer group, and one branch of each `any` in it.
    pub(super) groups: Vec<&'a Conditions>,
    /// The element of `not` that the request matches; `None`: it matches the route.
    pub(super) exception: Option<&'a Conditions>,
}

impl<'a> Wish<'a> {
    /// Returns the addresses from which the request has to come; `None`: it may come from any.
    pub(super) fn clients(&self) -> Option<&'a [ClientPattern]> {
        let mut lists = self.groups.iter().map(|&when| when.clients.as_slice());
        lists.rfind(|clients| !clients.is_empty())
    }
}

/// The wishes for the routes of one host.
#[derive(Default)]
pub(super) struct Wishes<'a> {
    /// A request meets at most one of these, because the first destination ends its routing.
    pub(super) destinations: Vec<Wish<'a>>,
    pub(super) rewrites: Vec<Wish<'a>>,
    /// Those that avoid a protection, or a destination that hides later ones.
    pub(super) exceptions: Vec<Wish<'a>>,
}

impl<'a> Wishes<'a> {
    pub(super) fn add_route(&mut self, route: &'a Route) {
        let Route { when, then, .. } = route;
        let is_for_strangers = |wish: &Wish<'_>| wish.clients().is_none();

        if matches!(then.end, Some(FinalAction::Forward(_) | FinalAction::Files(_))) {
            self.destinations.extend(find_wishes(route, when, None));
        } else if then.end.is_none() && then.rewrite.is_some() {
            self.rewrites
                .extend(find_wishes(route, when, None).filter(is_for_strangers));
        }

        if then.end.is_some() || then.protects() {
            for exception in find_exceptions(when) {
                let wishes = find_wishes(route, exception, Some(exception));
                self.exceptions.extend(wishes.filter(is_for_strangers));
            }
        }
    }
}

/// Returns the elements of `not` that leave out some of the strangers who ask for the same page.
pub(super) fn find_exceptions(when: &Conditions) -> Vec<&Conditions> {
    let own = when
        .not
        .iter()
        .filter(|exception| exception.clients.is_empty() && selects_visitors(exception));
    own.chain(when.any.iter().flat_map(find_exceptions)).collect()
}

fn selects_visitors(when: &Conditions) -> bool {
    when.selects_visitors() || when.any.iter().any(selects_visitors)
}

fn find_wishes<'a>(
    route: &'a Route,
    when: &'a Conditions,
    exception: Option<&'a Conditions>,
) -> impl Iterator<Item = Wish<'a>> {
    // A token is a credential, which strangers do not have.
    let is_possible =
        |groups: &Vec<&Conditions>| !groups.is_empty() && groups.iter().all(|when| when.claims.is_empty());
    let branches = list_branches(when).into_iter().filter(is_possible);
    branches.map(move |groups| Wish {
        route,
        groups,
        exception,
    })
}

/// Returns, for each way through the nested `any`, the groups on it that select visitors.
fn list_branches(when: &Conditions) -> Vec<Vec<&Conditions>> {
    let mut branches: Vec<Vec<&Conditions>> = when.any.iter().flat_map(list_branches).collect();
    if branches.is_empty() {
        branches.push(Vec::new());
    }
    branches.dedup();

    if when.selects_visitors() {
        for branch in &mut branches {
            branch.insert(0, when);
        }
    }
    branches
}
