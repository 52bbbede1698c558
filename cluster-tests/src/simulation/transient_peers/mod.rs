//! The scenario for programs that embed transient peers, offer services and call each other.
//!
//! A *host* is a number with the address of a peer and the port of a service. The first hosts have the ordinary peers.
//! `program.rs` uses the library, `disruptions.rs` has the faults, and `ledger.rs` and `checks.rs` the invariants.

mod checks;
mod disruptions;
mod ledger;
mod program;

use std::collections::BTreeMap;
use std::fmt;
use std::task::Poll;
use std::time::Duration;

use evenkeel::model::PeerId;
use evenkeel::sys::Rng;

use self::disruptions::ScheduledFollowUp;
use self::ledger::{HEARD_WITHIN, ServiceLedger};
use self::program::{POOLS, SimulatedProgram};
use super::Violation;
use super::nodes::NodeCondition;
use super::peers::{Peers, STEP};
use super::process::Process;
use super::scenario::Plan;
use super::setup::{SEEDS, Setup, peer_id};
use super::trace::Trace;

/// The ordinary peers, and four programs.
pub(super) const PEERS_MIN: usize = SEEDS + 4;
/// Number of hosts without a program, so that a new id may or may not have the address of an old one.
const SPARE_HOSTS: usize = 3;
/// Largest cluster that may have the preset `lan`, which gossips ten times as often.
const LAN_PEERS_MAX: usize = 12;
/// Length of a step with the preset `wan`, whose timers allow for slow messages.
const WAN_STEP: Duration = Duration::from_millis(20);
/// Interval at which each program makes a call, and all invariants are checked.
const ROUND: Duration = Duration::from_millis(100);
/// Time between the first starts of two programs.
const START_PAUSE: Duration = Duration::from_millis(300);
/// Average time between two faults of one program. At least half of the programs are then undisturbed.
const FAULT_INTERVAL_OF_PROGRAM: Duration = Duration::from_secs(60);
/// Shortest time between any two faults.
const FAULT_PAUSE_MIN: Duration = Duration::from_secs(3);
/// Time limit for the last faults to end, including the drain of a peer that stops.
const FAULTS_END_WITHIN: Duration = Duration::from_secs(90);
/// Time limit for all peers to forget a program. Gossip keeps a dead peer for about three minutes.
const FORGOTTEN_WITHIN: Duration = Duration::from_secs(240);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);

/// A running simulation.
struct ProgramCluster<'t> {
    peers: Peers,
    /// The latest program of each host.
    programs: BTreeMap<usize, SimulatedProgram>,
    /// The ids of all programs that have started.
    ids: Vec<PeerId>,
    free_hosts: Vec<usize>,
    follow_ups: Vec<ScheduledFollowUp>,
    ledger: ServiceLedger,
    tally: ActivityTally,
    next_progress_at: Duration,
    rng: Rng,
    trace: &'t mut Trace,
}

/// Counts what has happened, to show that the invariants were put to the test.
#[derive(Default)]
struct ActivityTally {
    served_calls: u64,
    refused_calls: u64,
    /// Calls to the open port of a service whose end the caller could not know yet.
    late_calls: u64,
    faults: usize,
    restarts: usize,
}

impl fmt::Display for ActivityTally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} calls served, {} refused, {} before an end was known; {} faults, {} restarts of programs",
            self.served_calls, self.refused_calls, self.late_calls, self.faults, self.restarts
        )
    }
}

/// Runs a simulation, records it in the trace, and returns the hash of the trace.
pub(super) fn simulate(plan: &Plan, trace: &mut Trace) -> Result<u64, Violation> {
    let mut cluster = ProgramCluster::new(plan, trace);
    cluster.start_all(plan.peers)?;
    cluster.run_with_faults(plan)?;
    cluster.recover()?;

    let tally = &cluster.tally;
    cluster.trace.figure("in total", tally);
    if tally.served_calls == 0 || tally.restarts == 0 {
        return Err(Violation(format!(
            "a run without calls or restarts proves nothing: {tally}"
        )));
    }

    cluster.end_all_services();
    cluster.wait_until_nothing_is_left()?;
    Ok(cluster.trace.number(cluster.peers.trace()))
}

impl<'t> ProgramCluster<'t> {
    fn new(plan: &Plan, trace: &'t mut Trace) -> Self {
        let mut rng = Rng::from_seed(plan.seed);
        let hosts = plan.peers + SPARE_HOSTS;
        let setup = Setup {
            peers: hosts,
            is_wan: plan.peers > LAN_PEERS_MAX || plan.seed.is_multiple_of(2),
            ..Setup::default()
        };

        Self {
            peers: Peers::new(setup, hosts, &mut rng),
            programs: BTreeMap::new(),
            ids: Vec::new(),
            free_hosts: (plan.peers..hosts).collect(),
            follow_ups: Vec::new(),
            ledger: ServiceLedger::new(),
            tally: ActivityTally::default(),
            next_progress_at: PROGRESS_INTERVAL,
            rng,
            trace,
        }
    }

    /// Starts the programs while the ordinary peers still choose their electors.
    fn start_all(&mut self, peers: usize) -> Result<(), Violation> {
        for host in 0..SEEDS {
            self.start(host);
        }
        for host in SEEDS..peers {
            self.start_with_new_id(host);
            self.run_for(START_PAUSE)?;
        }
        self.run_for(HEARD_WITHIN)
    }

    fn run_with_faults(&mut self, plan: &Plan) -> Result<(), Violation> {
        let programs = u32::try_from(plan.peers - SEEDS).expect("a cluster is small");
        let pause = FAULT_PAUSE_MIN.max(FAULT_INTERVAL_OF_PROGRAM / programs);

        let end = self.peers.elapsed() + plan.duration;
        while self.peers.elapsed() < end {
            let has_begun = self.disrupt();
            self.run_for(if has_begun { pause } else { ROUND })?;
        }
        Ok(())
    }

    /// Lets all faults end. Then every peer must have a leader, and be able to use the service of every program.
    fn recover(&mut self) -> Result<(), Violation> {
        let deadline = self.peers.elapsed() + FAULTS_END_WITHIN;
        while !self.follow_ups.is_empty() {
            if self.peers.elapsed() > deadline {
                return Err(Violation("a peer that was stopped has not ended".to_owned()));
            }
            self.run_for(ROUND)?;
        }
        self.run_for(HEARD_WITHIN)?;

        let programs = self.peers.running().count() - SEEDS;
        self.check_each_peer(|_, process| {
            let context = &process.parts.context;
            if context.state.load().leader().is_none() {
                return Err("has no leader after the faults".to_owned());
            }

            let view = context.view.load();
            let nodes = view.pools().flat_map(|pool| &pool.nodes);
            let usable = nodes
                .filter(|node| node.is_usable() && !self.ledger.has_ended(&node.settings().id))
                .count();
            if usable != programs {
                return Err(format!("can use {usable} of {programs} services after the faults"));
            }
            Ok(())
        })
    }

    /// Ends the services in all three ways. One program keeps running, to show what a transient peer keeps.
    fn end_all_services(&mut self) {
        self.trace.event(self.peers.elapsed(), &"-- all services end");
        let hosts: Vec<usize> = self.peers.running().filter(|host| *host >= SEEDS).collect();
        for (index, host) in hosts.into_iter().enumerate() {
            match index {
                0 => self.withdraw(host),
                1 | 2 => self.stop(host),
                _ => self.kill(host),
            }
        }
    }

    fn wait_until_nothing_is_left(&mut self) -> Result<(), Violation> {
        let began = self.peers.elapsed();
        let living: Vec<PeerId> = self.peers.running().map(|host| self.id_at(host)).collect();
        let ended: Vec<PeerId> = self.ids.iter().filter(|id| !living.contains(id)).cloned().collect();

        loop {
            self.run_for(Duration::from_secs(5))?;
            let waited = self.peers.elapsed() - began;
            let outcome = self.check_each_peer(|_, process| {
                let leftovers = checks::find_leftovers(process, &ended);
                if leftovers.is_empty() {
                    return Ok(());
                }
                Err(format!("still has {}", leftovers.join(", ")))
            });

            if outcome.is_ok() {
                self.trace.figure("nothing left, s after the end", &waited.as_secs());
                return Ok(());
            }
            if waited >= FORGOTTEN_WITHIN {
                return outcome;
            }
        }
    }

    fn start_with_new_id(&mut self, host: usize) {
        // With a fixed width, no id is a part of another one.
        let id: PeerId = format!("app-{:05}", self.ids.len()).parse().expect("the id is valid");
        self.ids.push(id.clone());
        self.peers.setup.transient.insert(host, id);
        self.start(host);
    }

    fn start(&mut self, host: usize) {
        self.note(host, &format_args!("starts on host {host}"));
        self.peers.start(host);
        self.ledger.record_recovery(host, self.peers.elapsed());
        if host >= SEEDS {
            self.programs.insert(host, SimulatedProgram::default());
        }
    }

    fn run_for(&mut self, duration: Duration) -> Result<(), Violation> {
        let until = self.peers.elapsed() + duration;
        while self.peers.elapsed() < until {
            self.run_round()?;
        }

        match self.peers.restarted_part() {
            Some(part) => Err(Violation(part)),
            None => Ok(()),
        }
    }

    fn run_round(&mut self) -> Result<(), Violation> {
        let step = if self.peers.setup.is_wan { WAN_STEP } else { STEP };
        let now = self.peers.elapsed() + ROUND;
        while self.peers.elapsed() < now {
            self.peers.step_by(step);
        }

        self.follow_up();
        for host in SEEDS..self.peers.count() {
            self.run_program(host).map_err(|flaw| self.violation(host, &flaw))?;
        }

        if self.next_progress_at <= now {
            self.next_progress_at += PROGRESS_INTERVAL;
            self.trace.figure(&format!("after {} s", now.as_secs()), &self.tally);
        }

        self.check_each_peer(|host, process| {
            checks::check_votes(process)?;
            self.ledger.check_view(host, &process.parts.context.view.load(), now)
        })
    }

    /// Lets the program of a host register its service and make a call.
    fn run_program(&mut self, host: usize) -> Result<(), String> {
        let Some(process) = self.peers.responsive(host) else {
            return Ok(());
        };
        let program = self.programs.get_mut(&host).expect("the host has a program");
        let now = self.peers.elapsed();

        if let Some(id) = program.register_if_due(process, host) {
            self.trace.event(now, &format_args!("{id} is registered"));
            self.peers.nodes().set(host, NodeCondition::Up);
            self.ledger.record_registration(id, host, now);
        }

        let Poll::Ready(refused_by) = program.poll_refusal(process) else {
            return Ok(());
        };
        if let Some(id) = refused_by {
            self.ledger.record_refusal(host, &id, now);
            self.tally.refused_calls += 1;
        }

        let pool = POOLS[self.rng.below(POOLS.len())];
        let Some(node) = program.pick(process, pool) else {
            return Ok(());
        };
        let id = node.id();
        self.ledger.check_call(host, id, now)?;

        if self.peers.nodes().condition(self.ledger.host_of(id)) == NodeCondition::Refuses {
            program.connect(node);
            return Ok(());
        }

        process.enter(|_| node.succeeded());
        if self.ledger.has_ended(id) {
            self.tally.late_calls += 1;
        } else {
            self.tally.served_calls += 1;
        }

        // The end of a call reads the clock of its peer.
        process.enter(|_| drop(node));
        Ok(())
    }

    fn check_each_peer(&self, check: impl Fn(usize, &Process) -> Result<(), String>) -> Result<(), Violation> {
        for host in 0..self.peers.count() {
            if let Some(process) = self.peers.responsive(host) {
                check(host, process).map_err(|flaw| self.violation(host, &flaw))?;
            }
        }
        Ok(())
    }

    fn id_at(&self, host: usize) -> PeerId {
        self.peers
            .setup
            .transient
            .get(&host)
            .cloned()
            .unwrap_or_else(|| peer_id(host))
    }

    fn violation(&self, host: usize, flaw: &str) -> Violation {
        Violation(format!(
            "at {} ms, {} {flaw}",
            self.peers.elapsed().as_millis(),
            self.id_at(host)
        ))
    }

    fn note(&mut self, host: usize, what: &impl fmt::Debug) {
        let id = self.id_at(host);
        self.trace
            .event(self.peers.elapsed(), &format_args!("-- {id}: {what:?}"));
    }
}
