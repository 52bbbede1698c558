//! Simulated nodes. They know nothing of balancers, and go on working for clients that have left.

use std::collections::VecDeque;

/// The behavior of a node at one time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Behavior {
    pub(super) workers: usize,
    /// Number of requests that run at full speed. More workers than cores share them.
    pub(super) cores: usize,
    /// Factor for the time of each request; infinite while the node pauses.
    pub(super) slowness: f64,
    /// Share of the requests that it refuses at once, and their status.
    pub(super) refusals: f64,
    pub(super) status: u16,
}

impl Behavior {
    pub(super) const fn with_workers(workers: usize) -> Self {
        Self {
            workers,
            cores: usize::MAX,
            slowness: 1.0,
            refusals: 0.0,
            status: 500,
        }
    }

    pub(super) fn slowed(self, slowness: f64) -> Self {
        Self { slowness, ..self }
    }
}

/// The requests at one node: the number of each attempt, with the seconds of work that it still needs.
#[derive(Debug, Default)]
pub(super) struct SimulatedServer {
    running: Vec<(usize, f64)>,
    waiting: VecDeque<(usize, f64)>,
}

impl SimulatedServer {
    pub(super) fn accept(&mut self, attempt: usize, work: f64) {
        self.waiting.push_back((attempt, work));
    }

    /// Works for some seconds, and adds the attempts that end meanwhile to `ended`.
    pub(super) fn work(&mut self, behavior: Behavior, seconds: f64, ended: &mut Vec<usize>) {
        while self.running.len() < behavior.workers
            && let Some(next) = self.waiting.pop_front()
        {
            self.running.push(next);
        }

        let share_of_core = (behavior.cores as f64 / self.running.len() as f64).min(1.0);
        self.running.retain_mut(|(attempt, left)| {
            *left -= seconds * share_of_core / behavior.slowness;
            if *left <= 0.0 {
                ended.push(*attempt);
            }
            *left > 0.0
        });
    }
}
