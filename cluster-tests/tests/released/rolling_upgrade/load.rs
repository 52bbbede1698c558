//! The clients of a load balancer or of DNS in front of the cluster: they use the peers whose `/health` returns 200.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::thread::Scope;
use std::time::Duration;

use cluster_tests::wait::{StopOnDrop, wait_for, wait_until};
use evenkeel::sys;

use super::Case;
use super::cluster::{Machine, PEERS, send};

/// Number of clients that send one request after the other.
const CLIENTS: usize = 4;
/// How often each case is tried at each peer, before the first and after each upgrade of a peer.
const ROUNDS_BETWEEN: usize = 20;
const ROUNDS_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) struct Load<'c> {
    cases: &'c [&'c dyn Case],
    machines: Vec<Machine>,
    turn: AtomicUsize,
    /// For each peer, the number of times that a case has sent its requests.
    sent: [AtomicUsize; PEERS],
    failures: Mutex<Vec<String>>,
    has_ended: AtomicBool,
}

impl<'c> Load<'c> {
    /// Waits until all peers serve all cases.
    pub(super) fn new(cases: &'c [&'c dyn Case], machines: Vec<Machine>) -> Self {
        for case in cases {
            for machine in &machines {
                wait_until("a permitted request to pass", || case.send_permitted(machine).is_ok());
            }
        }

        Self {
            cases,
            machines,
            turn: AtomicUsize::new(0),
            sent: Default::default(),
            failures: Mutex::default(),
            has_ended: AtomicBool::new(false),
        }
    }

    /// Starts the clients. They end when the returned value is dropped.
    pub(super) fn start<'s>(&'s self, scope: &'s Scope<'s, '_>) -> StopOnDrop<'s> {
        for _ in 0..CLIENTS {
            scope.spawn(|| self.send_requests());
        }
        StopOnDrop(&self.has_ended)
    }

    fn send_requests(&self) {
        while !self.has_ended.load(SeqCst) {
            let turn = self.turn.fetch_add(1, SeqCst);
            let machine = &self.machines[turn % PEERS];
            if send(machine.api, "GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n", 200).is_err() {
                continue;
            }

            if let Err(error) = self.cases[turn / PEERS % self.cases.len()].send_permitted(machine) {
                sys::lock(&self.failures).push(format!("p{}: {error}", machine.index + 1));
            }
            self.sent[machine.index].fetch_add(1, SeqCst);
        }
    }

    pub(super) fn wait_for_requests(&self) {
        let counts = || self.sent.each_ref().map(|sent| sent.load(SeqCst));
        let goals = counts().map(|count| count + ROUNDS_BETWEEN * self.cases.len());
        wait_for("more requests at each peer", ROUNDS_TIMEOUT, || {
            let has_enough = counts().iter().zip(&goals).all(|(count, goal)| count >= goal);
            has_enough.then_some(())
        });
    }

    /// Returns how often a case has sent its requests.
    pub(super) fn expect_no_failure(&self) -> usize {
        let failures = sys::lock(&self.failures);
        let first = &failures[..failures.len().min(10)];
        assert!(first.is_empty(), "{} requests have failed: {first:#?}", failures.len());
        self.sent.iter().map(|sent| sent.load(SeqCst)).sum()
    }
}
