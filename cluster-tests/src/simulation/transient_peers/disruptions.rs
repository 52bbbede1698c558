//! The faults of programs and of ordinary peers, and the restarts that follow them.

use std::time::Duration;

use super::ProgramCluster;
use super::ledger::{ANNOUNCED_WITHIN, HEARD_WITHIN};
use crate::simulation::nodes::NodeCondition;
use crate::simulation::setup::SEEDS;
use crate::simulation::{choose, random_time};

/// Shortest and longest duration of a fault. Some end before the others notice them, and some outlast a lease.
const FAULT_MS: (usize, usize) = (2_000, 20_000);
/// Shortest and longest time after which another program takes the port of a killed service.
const TAKEOVER_MS: (usize, usize) = (400, 1_500);

/// The faults in the order in which they repeat, so that a short run has each of them.
const DISRUPTIONS: [Disruption; 9] = [
    Disruption::Kill { keeps_id: false },
    Disruption::Stop { keeps_id: true },
    Disruption::CutOneLink,
    Disruption::KillOrdinary,
    Disruption::Withdraw,
    Disruption::Kill { keeps_id: true },
    Disruption::CutOff,
    Disruption::Stop { keeps_id: false },
    Disruption::Starve,
];

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Disruption {
    Kill {
        keeps_id: bool,
    },
    Stop {
        keeps_id: bool,
    },
    /// The program drops its registration, and leaves its port open.
    Withdraw,
    Starve,
    CutOff,
    /// Two peers hear of each other only through gossip.
    CutOneLink,
    KillOrdinary,
}

/// A later step of a fault. A host gets no other fault while it has one of these.
#[derive(Clone, Copy, Debug)]
pub(super) enum FollowUp {
    TakeOverPort,
    Restart {
        keeps_id: bool,
    },
    Register,
    Wake,
    Reconnect,
    RestoreLink(usize),
    /// Only keeps other faults away until a link is up again, or a registration has spread.
    Settle,
}

/// A step of a fault with its time.
pub(super) struct ScheduledFollowUp {
    at: Duration,
    host: usize,
    action: FollowUp,
}

impl ProgramCluster<'_> {
    /// Begins the next fault. Returns false if too few peers have recovered from earlier ones.
    pub(super) fn disrupt(&mut self) -> bool {
        let disruption = DISRUPTIONS[self.tally.faults % DISRUPTIONS.len()];
        let victim = if disruption == Disruption::KillOrdinary {
            self.choose_undisturbed(|host| host < SEEDS)
        } else {
            self.choose_undisturbed(|host| host >= SEEDS)
        };
        let Some(host) = victim else { return false };
        let Some(other) = self.choose_undisturbed(|other| other != host) else {
            return false;
        };

        let now = self.peers.elapsed();
        let until = now + random_time(&mut self.rng, FAULT_MS);
        self.note(host, &disruption);
        self.tally.faults += 1;

        let follow_up = match disruption {
            Disruption::Kill { keeps_id } => {
                self.kill(host);
                let taken_at = now + random_time(&mut self.rng, TAKEOVER_MS);
                self.schedule(taken_at, host, FollowUp::TakeOverPort);
                FollowUp::Restart { keeps_id }
            }
            Disruption::KillOrdinary => {
                self.kill(host);
                FollowUp::Restart { keeps_id: true }
            }
            Disruption::Stop { keeps_id } => {
                self.stop(host);
                FollowUp::Restart { keeps_id }
            }
            Disruption::Withdraw => {
                self.withdraw(host);
                self.schedule(until + ANNOUNCED_WITHIN, host, FollowUp::Settle);
                FollowUp::Register
            }
            Disruption::Starve => {
                self.ledger.record_silence(host);
                self.peers.starve(host);
                FollowUp::Wake
            }
            Disruption::CutOff => {
                self.ledger.record_silence(host);
                self.set_cut_off(host, true);
                FollowUp::Reconnect
            }
            Disruption::CutOneLink => {
                self.set_link_cut(host, other, true);
                self.schedule(until + HEARD_WITHIN, host, FollowUp::Settle);
                self.schedule(until + HEARD_WITHIN, other, FollowUp::Settle);
                FollowUp::RestoreLink(other)
            }
        };
        self.schedule(until, host, follow_up);
        true
    }

    /// Takes the steps of faults that are due.
    pub(super) fn follow_up(&mut self) {
        let now = self.peers.elapsed();
        let is_leaving = |host| self.peers.process(host).is_some() && !self.peers.is_running(host);
        let due: Vec<_> = self
            .follow_ups
            .extract_if(.., |next| next.at <= now && !is_leaving(next.host))
            .collect();

        for ScheduledFollowUp { host, action, .. } in due {
            self.note(host, &action);
            match action {
                FollowUp::TakeOverPort => self.peers.nodes().set(host, NodeCondition::Up),
                FollowUp::Restart { keeps_id } => self.restart(host, keeps_id),
                FollowUp::Register => self.programs.get_mut(&host).expect("the program runs").is_withdrawn = false,
                FollowUp::Wake => {
                    self.peers.end_starvation(host);
                    self.ledger.record_recovery(host, now);
                }
                FollowUp::Reconnect => {
                    self.set_cut_off(host, false);
                    self.ledger.record_recovery(host, now);
                }
                FollowUp::RestoreLink(other) => self.set_link_cut(host, other, false),
                FollowUp::Settle => {}
            }
        }
    }

    pub(super) fn kill(&mut self, host: usize) {
        self.ledger.record_end(host, false, self.peers.elapsed());
        self.ledger.record_silence(host);
        self.peers.kill(host);
        self.peers.nodes().set(host, NodeCondition::Refuses);
    }

    /// Stops a peer. The port of its service stays open, so that only the goodbye keeps calls away.
    pub(super) fn stop(&mut self, host: usize) {
        self.ledger.record_end(host, true, self.peers.elapsed());
        self.ledger.record_silence(host);
        self.peers.leave(host);
    }

    pub(super) fn withdraw(&mut self, host: usize) {
        self.ledger.record_end(host, true, self.peers.elapsed());
        let process = self.peers.process(host).expect("the peer runs");
        self.programs
            .get_mut(&host)
            .expect("the program runs")
            .withdraw(process);
    }

    /// Starts a program again. With a new id, it gets any free host, and so perhaps the addresses of another program.
    fn restart(&mut self, host: usize, keeps_id: bool) {
        if host >= SEEDS {
            self.tally.restarts += 1;
        }
        if keeps_id {
            self.start(host);
            return;
        }

        self.free_hosts.push(host);
        let index = self.rng.below(self.free_hosts.len());
        let new_host = self.free_hosts.swap_remove(index);
        self.start_with_new_id(new_host);
    }

    fn choose_undisturbed(&mut self, is_eligible: impl Fn(usize) -> bool) -> Option<usize> {
        let now = self.peers.elapsed();
        let hosts: Vec<usize> = self
            .peers
            .running()
            .filter(|host| is_eligible(*host) && self.ledger.is_heard_since(*host, now))
            .filter(|host| self.follow_ups.iter().all(|next| next.host != *host))
            .collect();
        choose(&mut self.rng, &hosts)
    }

    fn schedule(&mut self, at: Duration, host: usize, action: FollowUp) {
        self.follow_ups.push(ScheduledFollowUp { at, host, action });
    }

    fn set_cut_off(&self, host: usize, is_cut: bool) {
        for other in (0..self.peers.count()).filter(|other| *other != host) {
            self.set_link_cut(host, other, is_cut);
        }
    }

    fn set_link_cut(&self, one: usize, other: usize, is_cut: bool) {
        self.peers.set_cut(one, other, is_cut);
        self.peers.set_cut(other, one, is_cut);
    }
}
