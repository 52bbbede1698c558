//! Scenarios for a simulated cluster, with the time limits that it must meet.

use std::time::Duration;

use clap::ValueEnum;
use evenkeel::sys::Rng;

use super::faults::FaultInjector;
use super::invariants::{InvariantChecker, Rules};
use super::peers::{Peers, STEP};
use super::setup::Setup;
use super::trace::Trace;
use super::{Violation, cases, catalogs, quiet_peers, random_time, regions, shared_state, traffic, transient_peers};
use super::{machine_changes, unused_peers};

/// Time limit after the last fault for all peers to agree on which peers are alive and on every node.
const AGREED_WITHIN: Duration = Duration::from_secs(2);
/// Time limit after the last fault for all peers to be right about every node. A silent node may need two checks with a
/// timeout of 2 s each.
const RIGHT_WITHIN: Duration = Duration::from_secs(15);
/// Time limit for a new cluster to form.
const JOINED_WITHIN: Duration = Duration::from_secs(2);
/// Time limit for all peers to detect a dead peer: in clusters of up to five peers, and in larger ones.
const DEATH_SEEN_WITHIN: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(2));
/// Time limit for all peers to mark a peer as unreliable when it disagrees with all others, and to trust it again.
const DOUBTED_WITHIN: Duration = Duration::from_secs(15);
/// Number of steps between two checks of all peers.
const STEPS_PER_CHECK: u64 = 5;

/// A scenario that the cluster goes through.
#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub enum Scenario {
    /// Periods with random faults of all kinds, each followed by a period without faults.
    FaultInjector,
    /// One packet in ten is lost; there is no other fault.
    Loss,
    /// Random peers get no CPU time for a while, one at a time.
    Starved,
    /// One peer at a time cannot reach any node.
    Doubtful,
    /// Startup, a quiet period and a dead peer, to measure time and traffic.
    Crowd,
    /// Nodes are added, removed, moved and get new weights. Each peer gets the new catalog at a different time, and
    /// packets are lost.
    Catalogs,
    /// Clients change users, bans, instances, certificates and the catalog, while peers, disks, clocks and the network
    /// fail. It has nodes of its own.
    SharedState,
    /// Five peers in three distant regions with private addresses: two peers have no link, a node fails, and a region
    /// is cut off. It has peers and nodes of its own.
    Regions,
    /// Three peers that have run alone get the same seeds, while they crash and one of them may get a catalog.
    UnusedPeers,
    /// Peers with random lists of seeds found a cluster. Then machines are cloned, restored from snapshots and retired,
    /// while clients change the catalog. It runs one cluster, whatever `--minutes` says, and has no nodes.
    MachineChanges,
    /// Up to four peers without a vote are behind NAT. Their regions become private and public, one of them becomes an
    /// elector, and peers die. It has no nodes.
    QuietPeers,
    /// Three peers are ordinary. The others are in programs that offer services and call each other, while they stop,
    /// crash, restart and are cut off. It needs at least 7 peers, and has nodes of its own.
    TransientPeers,
    /// Clients send 200 requests a second, and check each response, while peers, nodes, disks and the network fail. Some
    /// requests are carried to a private region. It has nodes of its own.
    Traffic,
    /// One fault after the other meets requests, which have to end at the times that the manual promises. It has peers
    /// and nodes of its own.
    Promises,
    /// Nodes die, freeze, hang or fail their requests, and come back. This scenario and the next four have peers and
    /// nodes of their own.
    FailingNodes,
    /// The traffic of a region is shifted: after its loss, by an operator, and in drills.
    Shifts,
    /// Alerts are raised and cleared while leaders die and the receiver is down.
    Alerts,
    /// Sites fail for one reason after the other, which the peers and the receiver have to report. `--minutes` is the
    /// time for which a fault stays after that, and `clear_after` of the alerts.
    Outages,
    /// One cause breaks as many sites as `--nodes` says.
    ManySites,
}

/// The parameters of a simulation.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Seed for all random decisions.
    pub seed: u64,
    /// Number of peers.
    pub peers: usize,
    /// Number of nodes.
    pub nodes: usize,
    /// Virtual duration after startup.
    pub duration: Duration,
    /// The scenario.
    pub scenario: Scenario,
    /// The name of one case, if the scenario has cases.
    pub case: Option<String>,
}

impl Plan {
    /// Returns an error with a hint if the scenario is too small to show what it checks.
    pub fn check_size(&self) -> Result<(), String> {
        let (flag, value, least) = match self.scenario {
            Scenario::TransientPeers => ("--peers", self.peers, transient_peers::PEERS_MIN),
            // A peer that observes fewer nodes is never doubtful.
            Scenario::Doubtful => ("--nodes", self.nodes, 3),
            // Up to 20 sites have alerts of their own.
            Scenario::ManySites => ("--nodes", self.nodes, 21),
            _ => return Ok(()),
        };
        if value < least {
            return Err(format!("this scenario is too small; use {flag} {least} or more"));
        }
        Ok(())
    }
}

impl Scenario {
    /// Returns the names of its cases. Most scenarios have none.
    pub fn case_names(self) -> Vec<&'static str> {
        self.cases().iter().map(|(name, _)| *name).collect()
    }

    fn cases(self) -> &'static [cases::Case] {
        match self {
            Self::FailingNodes => cases::failing_nodes::CASES,
            Self::Shifts => cases::shifts::CASES,
            Self::Alerts => cases::alerts::CASES,
            Self::Outages => cases::outages::CASES,
            Self::ManySites => cases::many_sites::CASES,
            _ => &[],
        }
    }
}

/// A running simulation.
struct Run<'t> {
    peers: Peers,
    invariants: InvariantChecker,
    trace: &'t mut Trace,
    rng: Rng,
    steps: u64,
}

/// Runs a simulation, records it in the trace, and returns the hash of the trace.
pub fn simulate(plan: &Plan, trace: &mut Trace) -> Result<u64, Violation> {
    // The peers take their random numbers from the generator of the thread.
    fastrand::seed(plan.seed);
    if let Some(name) = &plan.case {
        let case = plan.scenario.cases().iter().find(|case| case.0 == name);
        return cases::simulate(case.expect("the scenario has this case"), plan, trace);
    }
    match plan.scenario {
        Scenario::Catalogs => return catalogs::simulate(plan, trace),
        Scenario::SharedState => return shared_state::simulate(plan, trace),
        Scenario::Regions => return regions::simulate(plan.seed, trace),
        Scenario::UnusedPeers => return unused_peers::simulate(plan, trace),
        Scenario::MachineChanges => return machine_changes::simulate(plan.seed, trace),
        Scenario::QuietPeers => return quiet_peers::simulate(plan, trace),
        Scenario::TransientPeers => return transient_peers::simulate(plan, trace),
        Scenario::Traffic => return traffic::random_faults::simulate(plan, trace),
        Scenario::Promises => return traffic::promises::simulate(plan.seed, trace),
        _ => {}
    }
    let mut rng = Rng::from_seed(plan.seed);
    let peers = Peers::new(Setup::with_nodes(plan.peers, plan.nodes), plan.nodes, &mut rng);
    let mut run = Run {
        peers,
        invariants: InvariantChecker::default(),
        trace,
        rng,
        steps: 0,
    };
    run.start()?;
    let end = run.peers.elapsed() + plan.duration;
    match plan.scenario {
        Scenario::FaultInjector => run.alternate_faults(end)?,
        Scenario::Loss => run.loss(end)?,
        Scenario::Starved => run.starved(end)?,
        Scenario::Doubtful => run.doubtful(end)?,
        Scenario::Crowd => run.crowd(end)?,
        other => unreachable!("{other:?} has a cluster of its own"),
    }
    if let Some(restarted) = run.peers.restarted_part() {
        return Err(Violation(restarted));
    }
    let trace = run.peers.trace();
    Ok(run.trace.number(trace))
}

/// Returns the time limit to detect a dead peer in a cluster of this size, with the preset `lan`.
pub(super) fn death_seen_within(peers: usize) -> Duration {
    if peers <= 5 {
        DEATH_SEEN_WITHIN.0
    } else {
        DEATH_SEEN_WITHIN.1
    }
}

impl Run<'_> {
    /// Starts all peers within a second, and waits until they have formed a cluster.
    fn start(&mut self) -> Result<(), Violation> {
        let pause = Duration::from_secs(1) / u32::try_from(self.peers.count()).unwrap_or(u32::MAX);
        for peer in 0..self.peers.count() {
            self.peers.start(peer);
            self.run_until(self.peers.elapsed() + pause)?;
        }
        let started = self.peers.elapsed();
        let joined = self.run_until_correct(JOINED_WITHIN, "all to join", |run| {
            run.invariants.disagree_on_peers(&run.peers)
        })?;
        self.run_until_correct(JOINED_WITHIN, "all to check all nodes", |run| {
            let unready = run.peers.running().find(|peer| !run.peers.is_checked(*peer));
            unready
                .map(|peer| format!("p{peer:02} does not"))
                .or_else(|| run.invariants.wrong_on_nodes(&run.peers))
        })?;
        let ready = self.peers.elapsed() - started;
        self.trace
            .figure("joined, ms after the last start", &joined.as_millis());
        self.trace
            .figure("all nodes known to all, ms after the last start", &ready.as_millis());
        Ok(())
    }

    /// Alternates periods with and without faults.
    fn alternate_faults(&mut self, end: Duration) -> Result<(), Violation> {
        let mut injector = FaultInjector::new(Rng::from_seed(self.rng.bits()), false);
        let (mut agreed_max, mut right_max) = (Duration::ZERO, Duration::ZERO);
        while self.peers.elapsed() < end {
            let faults_end = self.peers.elapsed() + self.seconds(5, 25);
            while self.peers.elapsed() < faults_end {
                injector.tick(&mut self.peers, self.trace);
                self.step()?;
            }
            injector.clear(&mut self.peers, self.trace);
            let cleared = self.peers.elapsed();
            let nodes = |run: &Self| run.invariants.disagree_on_verdicts(&run.peers);
            let agreed = self.run_until_correct(AGREED_WITHIN, "all to agree on nodes", nodes)?;
            agreed_max = agreed_max.max(agreed);
            // Messages sent before the faults ended may still arrive, so liveness is checked only after the time limit.
            self.run_until(cleared + AGREED_WITHIN)?;
            if let Some(wrong) = self.invariants.disagree_on_peers(&self.peers) {
                return Err(Violation(format!(
                    "{} ms after the last fault {wrong}",
                    AGREED_WITHIN.as_millis()
                )));
            }
            // Moderate packet loss must not make peers look dead.
            let loss = self.rng.below(100);
            self.peers.set_loss(loss as f64 / 1_000.0);
            self.invariants.rules.no_death = true;
            self.run_until_correct(RIGHT_WITHIN, "all to be right about nodes", |run| {
                run.invariants.wrong_on_nodes(&run.peers)
            })?;
            right_max = right_max.max(self.peers.elapsed() - cleared);
            self.run_until(self.peers.elapsed() + Duration::from_secs(5))?;
            if let Some(wrong) = self.invariants.wrong_on_nodes(&self.peers) {
                return Err(Violation(format!("without faults, {wrong}")));
            }
            self.invariants.rules.no_death = false;
            self.peers.set_loss(0.0);
        }
        self.trace.figure(
            "all agreed on nodes, ms after the last fault at most",
            &agreed_max.as_millis(),
        );
        self.trace.figure(
            "all were right about nodes, ms after the last fault at most",
            &right_max.as_millis(),
        );
        let down_wrongly = self.invariants.down_wrongly_max.as_millis();
        self.trace
            .figure("a reachable node wrongly down, ms at most", &down_wrongly);
        Ok(())
    }

    fn loss(&mut self, end: Duration) -> Result<(), Violation> {
        self.peers.set_loss(0.1);
        self.invariants.rules = Rules {
            no_death: true,
            no_down: true,
            no_accusation: true,
        };
        self.run_until(end)?;
        self.trace
            .figure("false deaths at 10 % loss", &self.invariants.deaths_wrongly);
        Ok(())
    }

    fn starved(&mut self, end: Duration) -> Result<(), Violation> {
        self.invariants.rules = Rules {
            no_down: true,
            no_accusation: true,
            ..Rules::default()
        };
        let mut starved = 0;
        while self.peers.elapsed() < end {
            let peer = self.rng.below(self.peers.count());
            // From a pause after which all peers call it dead to one that is hardly noticed.
            let ms = 12_800 >> (starved % 8);
            let lasts = Duration::from_millis(ms + self.rng.below(100) as u64);
            let now = self.peers.elapsed();
            self.trace
                .event(now, &format_args!("-- p{peer:02} starved for {} ms", lasts.as_millis()));
            self.peers.starve(peer);
            self.run_until(now + lasts)?;
            self.peers.end_starvation(peer);
            starved += 1;
            self.trace
                .event(self.peers.elapsed(), &format_args!("-- p{peer:02} wakes"));
            let awake = self.seconds(1, 6);
            self.run_until(self.peers.elapsed() + awake)?;
        }
        let settled = |run: &Self| run.invariants.disagree_on_peers(&run.peers);
        let healed = self.run_until_correct(AGREED_WITHIN, "all to agree on peers", settled)?;
        self.trace.figure("peers starved", &starved);
        self.trace.figure(
            "all agree on peers, ms after the last pause of 1 to 6 s",
            &healed.as_millis(),
        );
        Ok(())
    }

    fn doubtful(&mut self, end: Duration) -> Result<(), Violation> {
        self.invariants.rules = Rules {
            no_death: true,
            no_down: true,
            no_accusation: true,
        };
        while self.peers.elapsed() < end {
            let peer = self.rng.below(self.peers.count());
            self.trace
                .event(self.peers.elapsed(), &format_args!("-- p{peer:02} cut from all nodes"));
            self.set_cut_from_all(peer, true);
            let marked = self.run_until_correct(DOUBTED_WITHIN, "all to mark it as unreliable", |run| {
                let does_not_doubt = |of: &usize| run.invariants.doubtful(*of) != [peer];
                run.peers
                    .running()
                    .find(does_not_doubt)
                    .map(|of| format!("p{of:02} does not"))
            })?;
            self.trace
                .figure("marked as unreliable by all, ms", &marked.as_millis());
            let lasts = self.seconds(5, 60);
            self.run_until(self.peers.elapsed() + lasts)?;
            self.trace
                .event(self.peers.elapsed(), &format_args!("-- p{peer:02} reaches nodes again"));
            self.set_cut_from_all(peer, false);
            let trusted = self.run_until_correct(DOUBTED_WITHIN, "all to trust it again", |run| {
                let doubts = |of: &usize| !run.invariants.doubtful(*of).is_empty();
                run.peers.running().find(doubts).map(|of| format!("p{of:02} does not"))
            })?;
            self.trace.figure("trusted again by all, ms", &trusted.as_millis());
        }
        Ok(())
    }

    fn crowd(&mut self, end: Duration) -> Result<(), Violation> {
        let count = self.peers.count();
        let started = self.peers.elapsed();
        let sent = |run: &Self| (0..count).map(|peer| run.peers.bytes_sent(peer)).sum::<u64>();
        let (sent_before, checks_before) = (sent(self), self.peers.connections_to_nodes());
        self.invariants.rules = Rules {
            no_death: true,
            no_down: true,
            no_accusation: true,
        };
        self.run_until(end)?;
        let seconds = (self.peers.elapsed() - started).as_secs_f64();
        let per_peer = |total: u64| (total as f64 / seconds / count as f64).round();
        self.trace
            .figure("bytes sent, a second and peer", &per_peer(sent(self) - sent_before));
        self.trace.figure(
            "checks, a second and peer",
            &per_peer(self.peers.connections_to_nodes() - checks_before),
        );
        self.invariants.rules.no_death = false;
        let dead = self.rng.below(count);
        self.trace
            .event(self.peers.elapsed(), &format_args!("-- p{dead:02} killed"));
        self.peers.kill(dead);
        let within = death_seen_within(count);
        let seen = self.run_until_correct(within, "all to see the dead peer", |run| {
            run.invariants.disagree_on_peers(&run.peers)
        })?;
        self.trace.figure("a death seen by all, ms", &seen.as_millis());
        Ok(())
    }

    fn set_cut_from_all(&self, peer: usize, is_cut: bool) {
        let nodes = self.peers.nodes();
        (0..nodes.count()).for_each(|node| nodes.set_cut(peer, node, is_cut));
    }

    /// Runs the simulation until `wrong` returns `None`, and returns how long that took.
    fn run_until_correct(
        &mut self,
        within: Duration,
        what: &str,
        wrong: impl Fn(&Self) -> Option<String>,
    ) -> Result<Duration, Violation> {
        let began = self.peers.elapsed();
        loop {
            self.run_until(self.peers.elapsed() + STEP * u32::try_from(STEPS_PER_CHECK).unwrap_or(1))?;
            let took = self.peers.elapsed() - began;
            match wrong(self) {
                None => return Ok(took),
                Some(why) if took > within => {
                    return Err(Violation(format!(
                        "waited {} ms in vain for {what}: {why}",
                        within.as_millis()
                    )));
                }
                Some(_) => {}
            }
        }
    }

    fn run_until(&mut self, until: Duration) -> Result<(), Violation> {
        while self.peers.elapsed() < until {
            self.step()?;
        }
        Ok(())
    }

    fn step(&mut self) -> Result<(), Violation> {
        self.peers.step();
        self.steps += 1;
        if self.steps.is_multiple_of(STEPS_PER_CHECK) {
            self.invariants.check(&self.peers, self.trace)
        } else {
            Ok(())
        }
    }

    fn seconds(&mut self, least: usize, most: usize) -> Duration {
        random_time(&mut self.rng, (least * 1_000, most * 1_000))
    }
}
