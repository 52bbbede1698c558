//! The clients in a case. Each asks one peer for one page at a fixed rate, whether it gets responses or not.

use std::time::Duration;

use bytes::Bytes;
use http::Request;
use tokio::sync::oneshot;

use super::SECOND;
use super::pages::NODE_HEADER;
use crate::simulation::bodies::whole_body;
use crate::simulation::clients::{ClientOutcome, ConnectionUse, HttpClients};
use crate::simulation::setup::{HTTP_PORT, listener_address};

/// A GET request that has ended.
#[derive(Clone, Debug)]
pub(super) struct Visit {
    pub(super) peer: usize,
    pub(super) url: String,
    pub(super) began: Duration,
    pub(super) took: Duration,
    /// `None`: there was no complete response.
    pub(super) status: Option<u16>,
    /// The node that has responded.
    pub(super) node: Option<usize>,
}

impl Visit {
    pub(super) fn is_served(&self) -> bool {
        self.status == Some(200)
    }

    pub(super) fn ended(&self) -> Duration {
        self.began + self.took
    }
}

struct Visitor {
    peer: usize,
    url: String,
    interval: Duration,
    next_at: Duration,
}

#[derive(Default)]
pub(super) struct Visitors {
    regular: Vec<Visitor>,
    pending: Vec<(Visit, oneshot::Receiver<ClientOutcome>)>,
    ended: Vec<Visit>,
    /// The time of the last step.
    now: Duration,
}

impl Visitors {
    /// Adds a client that asks for a URL from `now` on.
    pub(super) fn add(&mut self, peer: usize, url: &str, interval: Duration, now: Duration) {
        self.regular.push(Visitor {
            peer,
            url: url.to_owned(),
            interval,
            next_at: now,
        });
    }

    /// Ends all clients. The requests that they have sent go on.
    pub(super) fn stop(&mut self) {
        self.regular.clear();
    }

    /// Sends one request.
    pub(super) fn send(&mut self, clients: &HttpClients, peer: usize, url: &str, now: Duration) {
        let request = Request::get(url).body(whole_body(Bytes::new()));
        let to = listener_address(peer, HTTP_PORT);
        let outcome = clients.send(to, ConnectionUse::KeepAlive, request.expect("the URL is valid"));
        let visit = Visit {
            peer,
            url: url.to_owned(),
            began: now,
            took: Duration::ZERO,
            status: None,
            node: None,
        };
        self.pending.push((visit, outcome));
    }

    /// Sends the requests that are due, and records those that have ended.
    pub(super) fn step(&mut self, clients: &HttpClients, now: Duration) {
        self.now = now;
        let mut due = Vec::new();
        for visitor in &mut self.regular {
            while visitor.next_at <= now {
                visitor.next_at += visitor.interval;
                due.push((visitor.peer, visitor.url.clone()));
            }
        }
        for (peer, url) in due {
            self.send(clients, peer, &url, now);
        }

        self.pending.retain_mut(|(visit, outcome)| {
            let Ok(outcome) = outcome.try_recv() else { return true };
            let response = outcome.response.ok();
            self.ended.push(Visit {
                took: outcome.took,
                status: response.as_ref().map(|response| response.status().as_u16()),
                node: response.and_then(|response| response.headers().get(NODE_HEADER)?.to_str().ok()?.parse().ok()),
                ..visit.clone()
            });
            false
        });
    }

    pub(super) fn is_waiting(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Returns the requests that began at this time or later and have ended, in the order of their ends.
    pub(super) fn since(&self, since: Duration) -> impl DoubleEndedIterator<Item = &Visit> {
        self.ended.iter().filter(move |visit| visit.began >= since)
    }

    /// Returns the number of those requests that this node has served.
    pub(super) fn count_served_by(&self, node: usize, since: Duration) -> usize {
        let is_from_node = |visit: &&Visit| visit.is_served() && visit.node == Some(node);
        self.since(since).filter(is_from_node).count()
    }

    /// Asserts that there are such requests, that all were served, and that no other has waited for over a second.
    #[track_caller]
    pub(super) fn assert_all_served_since(&self, since: Duration) {
        assert!(self.since(since).next().is_some(), "no request has ended");
        let failed: Vec<&Visit> = self.since(since).filter(|visit| !visit.is_served()).take(5).collect();
        assert!(failed.is_empty(), "{failed:#?}");

        let mut pending = self.pending.iter().map(|(visit, _)| visit);
        let hanging = pending.find(|visit| visit.began >= since && visit.began + SECOND < self.now);
        assert!(hanging.is_none(), "no response yet: {hanging:#?}");
    }
}
