//! Finds what one method and path reach on one way, with all combinations of wishes that can change the result.
//!
//! A request meets the conditions of at most one destination and one rewrite on purpose. Exceptions are added one at a
//! time, and only for routes that the request has matched so far. So the number of requests stays far below that of all
//! subsets of the wishes.

use std::{iter, ptr};

use super::WaySearch;
use super::backends::BackendId;
use super::guard::Guard;
use super::wishes::Wish;
use crate::model::{Conditions, Route};

/// Maximum number of routes whose conditions one request meets on purpose.
const WISHES_MAX: usize = 4;

/// A request before its wishes are chosen.
#[derive(Clone, Copy)]
pub(super) struct Example<'a, 'p> {
    pub(super) way: usize,
    pub(super) method: &'a str,
    pub(super) client_path: &'p [u8],
}

/// A request that reaches a backend if it passes its guards.
#[derive(Clone)]
pub(super) struct ExampleVisit<'a> {
    pub(super) way: usize,
    pub(super) method: &'a str,
    pub(super) client_path: Vec<u8>,
    pub(super) end: Option<&'a Route>,
    pub(super) guards: Vec<Guard<'a>>,
    pub(super) reaches: Vec<Reached>,
    /// The elements of `not` that it matches on purpose.
    pub(super) exceptions: Vec<&'a Conditions>,
    /// True if its guards show how the operator wants this path of the backend to be protected.
    pub(super) shows_intent: bool,
    /// False if the operator has decided that it needs no further guards.
    pub(super) can_be_open: bool,
    /// True if it reaches the path only with other capitals.
    pub(super) is_respelled: bool,
}

impl ExampleVisit<'_> {
    fn has_same_end(&self, other: &Self) -> bool {
        self.end.map(ptr::from_ref) == other.end.map(ptr::from_ref)
    }

    /// Returns true if this reaches the same as `other`, and has no guard that `other` lacks.
    fn is_as_open_as(&self, other: &Self) -> bool {
        let has_guard = |guard: &Guard<'_>| other.guards.iter().any(|own| own.is_same(guard));
        self.has_same_end(other) && self.reaches == other.reaches && self.guards.iter().all(has_guard)
    }
}

/// A path at a backend.
#[derive(Clone, PartialEq)]
pub(super) struct Reached {
    pub(super) backend: BackendId,
    pub(super) subfolder: Vec<u8>,
    /// The whole path, with the subfolder.
    pub(super) path: Vec<u8>,
    /// True for the file that is sent in place of a missing one.
    pub(super) is_substitute: bool,
}

impl<'a> WaySearch<'a> {
    /// Returns the visit of a plain request, and those that differ from it because of wishes.
    pub(super) fn visit(&self, way: usize, method: &'a str, client_path: &[u8]) -> Vec<ExampleVisit<'a>> {
        let example = Example {
            way,
            method,
            client_path,
        };
        let wishes = &self.hosts[self.ways[way].host].wishes;

        let mut visits = Vec::new();
        let mut serves_everybody = false;
        for destination in none_or_each(&wishes.destinations, client_path) {
            // A route for some clients is an exception, or it is a protection if all others get nothing.
            if serves_everybody && destination.is_some_and(|wish| wish.clients().is_some()) {
                continue;
            }

            for rewrite in none_or_each(&wishes.rewrites, client_path) {
                let chosen: Vec<&Wish<'a>> = destination.into_iter().chain(rewrite).collect();
                self.visit_with_exceptions(example, &chosen, &wishes.exceptions, &mut visits);
            }
            if destination.is_none() {
                serves_everybody = !visits.is_empty();
            }
        }
        visits
    }

    /// Sends a request with the `chosen` wishes, and then again with each of the `exceptions` from one of its routes.
    fn visit_with_exceptions(
        &self,
        example: Example<'a, '_>,
        chosen: &[&Wish<'a>],
        exceptions: &[Wish<'a>],
        visits: &mut Vec<ExampleVisit<'a>>,
    ) {
        let (decision, visit) = self.send(example, chosen);
        if let Some(visit) = visit {
            add_if_new(visits, visit, chosen);
        }
        if chosen.len() >= WISHES_MAX {
            return;
        }

        for (position, exception) in exceptions.iter().enumerate() {
            let is_in_the_way = decision.routes().any(|route| route.name == exception.route.name);
            let is_decided = chosen.iter().any(|wish| wish.route.name == exception.route.name);
            if is_in_the_way && !is_decided {
                // Routes apply in their order, so avoiding one can only lead to later ones.
                let later = &exceptions[position + 1..];
                self.visit_with_exceptions(example, &[chosen, &[exception]].concat(), later, visits);
            }
        }
    }
}

fn add_if_new<'a>(visits: &mut Vec<ExampleVisit<'a>>, mut visit: ExampleVisit<'a>, wishes: &[&Wish<'a>]) {
    for wish in wishes {
        if let Some(clients) = wish.clients() {
            visit.guards.push(Guard::for_clients(wish.route, clients));
            visit.can_be_open = false;
        }
    }
    if visits.iter().any(|known| known.is_as_open_as(&visit)) {
        return;
    }

    // The guards that only some requests for a destination meet are not meant for all.
    visit.shows_intent = !visits.iter().any(|known| known.has_same_end(&visit));
    visits.push(visit);
}

/// Returns `None`, and then each wish whose route is for a path.
fn none_or_each<'w, 'a>(wishes: &'w [Wish<'a>], path: &'w [u8]) -> impl Iterator<Item = Option<&'w Wish<'a>>> {
    let for_path = wishes.iter().filter(move |wish| wish.route.when.includes_path(path));
    iter::once(None).chain(for_path.map(Some))
}
