//! The scenario for everything that peers share. In each round, clients write and read while random faults occur. The
//! invariants are checked twice: when only lasting faults are left, such as a dead peer, and when all have ended.
//!
//! Each [`Subject`] has its clients and its invariants in one file.

mod address;
mod bound_names;
mod catalog;
mod certificates;
mod changes;
mod confirmations;
mod imports;
mod instances;
mod limits;
mod purges;
mod registers;
mod sessions;
mod summaries;
mod texts;
mod tokens;

use std::collections::BTreeMap;
use std::time::Duration;

use evenkeel::sys::Rng;

use super::faults::FaultInjector;
use super::peers::Peers;
use super::process::Process;
use super::scenario::Plan;
use super::setup::{HTTP_PORT, Setup, peer_id, pool_with_nodes};
use super::trace::Trace;
use super::{Violation, authority, choose, nodes, random_time};

/// The nodes: three of a pool, one machine for instances, and three servers between which a node moves.
const NODES: usize = 7;
const INSTANCE_NODE: usize = 3;
const FIRST_SERVER: usize = 4;
/// Shortest and longest time with faults in a round.
const FAULTS_MS: (usize, usize) = (10_000, 25_000);
/// Time limit after the faults for all peers to agree.
const AGREED_WITHIN: Duration = Duration::from_secs(30);
/// Time limit after the faults for all peers to report no problem.
const HEALTHY_WITHIN: Duration = Duration::from_secs(90);
/// Time in which all peers save what they have agreed on.
const SAVED_WITHIN: Duration = Duration::from_secs(4);
/// A pause of all peers at once, which is longer than the election timeout. After 1.5 s, the kernel may have removed
/// the floating address, and the last peer wakes up to 0.1 s later than the first.
const PAUSE_MS: (usize, usize) = (400, 1_400);
/// Number of steps between two turns of the clients, and between two checks of the invariants after the faults.
const STEPS_PER_TURN: usize = 10;
const STEPS_PER_CHECK: usize = 125;

/// One kind of shared state, with its clients and invariants.
trait Subject {
    fn name(&self) -> &'static str;

    /// Lets the clients act. Returns an error if an invariant is violated that has to hold at all times.
    fn act(&mut self, _world: &mut World<'_>) -> Result<(), String> {
        Ok(())
    }

    /// Returns an error for as long as the peers that hear each other are not right.
    fn check(&self, world: &World<'_>) -> Result<(), String>;

    /// Takes the state on which all peers agree as the start of the next round.
    fn begin_round(&mut self, _world: &mut World<'_>) {}
}

/// The part of a round.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Phase {
    /// Faults begin and end, and clients make changes.
    Faults,
    /// Some faults last: peers are dead or stranded, nodes are down, and clocks are wrong.
    LastingFaults,
    Healed,
}

/// The cluster, as the clients see it.
struct World<'t> {
    peers: Peers,
    faults: FaultInjector,
    phase: Phase,
    rng: Rng,
    trace: &'t mut Trace,
}

impl World<'_> {
    /// Returns true about once in this many milliseconds, while clients make changes.
    fn is_due(&mut self, interval_ms: usize) -> bool {
        self.phase == Phase::Faults && self.rng.below(interval_ms) < 2 * STEPS_PER_TURN
    }

    /// Returns the peers that hear each other when only lasting faults are left.
    fn connected(&self) -> impl Iterator<Item = (usize, &Process)> {
        let connected = self.peers.running().filter(|peer| !self.faults.is_stranded(*peer));
        connected.filter_map(|peer| Some((peer, self.peers.process(peer)?)))
    }

    /// Returns those of [`Self::connected`] that have listeners.
    fn serving(&self) -> impl Iterator<Item = (usize, &Process)> {
        self.connected().filter(|(peer, _)| !self.is_witness(*peer))
    }

    fn is_witness(&self, peer: usize) -> bool {
        self.peers.setup.witness == Some(peer)
    }

    /// Picks a random peer with listeners that responds.
    fn pick_peer(&mut self) -> Option<usize> {
        let responds = |peer: &usize| self.peers.responsive(*peer).is_some() && !self.is_witness(*peer);
        let peers: Vec<usize> = (0..self.peers.count()).filter(responds).collect();
        choose(&mut self.rng, &peers)
    }

    /// Returns the value that all peers with listeners have, if there are any.
    fn agreed<T: PartialEq + std::fmt::Debug>(&self, read: impl Fn(&Process) -> T) -> Result<Option<T>, String> {
        let mut values: Vec<(usize, T)> = self.serving().map(|(peer, process)| (peer, read(process))).collect();
        match values.iter().all(|(_, value)| *value == values[0].1) {
            true => Ok(values.pop().map(|(_, value)| value)),
            false => Err(format!("the peers disagree: {values:?}")),
        }
    }

    fn note(&mut self, what: &impl std::fmt::Display) {
        self.trace.event(self.peers.elapsed(), what);
    }
}

struct Run<'t> {
    world: World<'t>,
    subjects: Vec<Box<dyn Subject>>,
    /// The first violation of each subject in this round.
    violations: BTreeMap<&'static str, String>,
}

/// Runs a simulation, records it in the trace, and returns the hash of the trace.
pub(super) fn simulate(plan: &Plan, trace: &mut Trace) -> Result<u64, Violation> {
    let mut rng = Rng::from_seed(plan.seed);
    let witness = Some(plan.peers - 1).filter(|_| plan.peers > 2 && rng.below(2) == 0);
    let peers = Peers::new(setup(plan.peers, witness), NODES, &mut rng);
    let faults = FaultInjector::new(Rng::from_seed(rng.bits()), true);
    let mut world = World {
        peers,
        faults,
        phase: Phase::Healed,
        rng,
        trace,
    };
    witness
        .iter()
        .for_each(|witness| world.note(&format_args!("-- p{witness:02} is a witness")));
    let subjects: Vec<Box<dyn Subject>> = vec![
        Box::new(registers::Registers::new(registers::Kind::Users)),
        Box::new(registers::Registers::new(registers::Kind::Bans {
            are_short: world.rng.below(2) == 0,
        })),
        Box::new(registers::Registers::new(registers::Kind::Maintenance)),
        Box::<instances::Instances>::default(),
        Box::<limits::RateLimit>::default(),
        Box::new(limits::List::new(&world)),
        Box::<sessions::Sessions>::default(),
        Box::<certificates::Certificates>::default(),
        Box::<imports::Imports>::default(),
        Box::<address::FloatingAddress>::default(),
        Box::new(summaries::Summaries),
        Box::<catalog::Leaders>::default(),
        Box::<catalog::Writes>::default(),
        Box::<catalog::Plans>::default(),
        Box::<texts::AppliedTexts>::default(),
        Box::<tokens::Tokens>::default(),
        Box::new(purges::Purges::new(&mut world)),
        Box::<bound_names::BoundNames>::default(),
    ];
    (0..plan.peers).for_each(|peer| world.peers.start(peer));
    let mut run = Run {
        world,
        subjects,
        violations: BTreeMap::new(),
    };
    run.settle();
    let (end, mut agreed_max) = (run.world.peers.elapsed() + plan.duration, Duration::ZERO);
    while run.violations.is_empty() && run.world.peers.elapsed() < end {
        agreed_max = agreed_max.max(run.round());
    }
    if !run.violations.is_empty() {
        let lines: Vec<String> = run
            .violations
            .iter()
            .map(|(subject, why)| format!("\n{subject}: {why}"))
            .collect();
        return Err(Violation(lines.concat()));
    }
    let World { peers, trace, .. } = run.world;
    trace.figure("all agreed, ms after the last fault at most", &agreed_max.as_millis());
    trace.figure("certificates issued", &peers.authority.issued());
    Ok(trace.number(peers.trace()))
}

impl Run<'_> {
    /// Runs a round, and returns the time that the peers needed to agree after its faults.
    fn round(&mut self) -> Duration {
        self.subjects
            .iter_mut()
            .for_each(|subject| subject.begin_round(&mut self.world));
        self.world.phase = Phase::Faults;
        let time = random_time(&mut self.world.rng, FAULTS_MS);
        self.run_for(time);
        let World {
            peers,
            faults,
            trace,
            phase,
            ..
        } = &mut self.world;
        faults.clear(peers, trace);
        *phase = Phase::LastingFaults;
        self.wait_for_agreement();
        let World {
            peers,
            faults,
            trace,
            phase,
            ..
        } = &mut self.world;
        faults.clear_all(peers, trace);
        *phase = Phase::Healed;
        let agreed = self.settle();
        self.pause_all();
        agreed
    }

    /// Waits until the peers agree and report no problem. Returns the time until they agreed.
    fn settle(&mut self) -> Duration {
        let agreed = self.wait_for_agreement();
        let end = self.world.peers.elapsed() + HEALTHY_WITHIN;
        while let Some(problem) = self.find_problem().filter(|_| self.violations.is_empty()) {
            if self.world.peers.elapsed() > end {
                self.violations.insert("problems", problem);
            }
            self.run_for(Duration::from_secs(1));
        }
        self.run_for(SAVED_WITHIN);
        // A change that a peer has kept from the others may have turned up meanwhile.
        self.wait_for_agreement();
        self.violations
            .extend(self.world.peers.restarted_part().map(|restarted| ("parts", restarted)));
        agreed
    }

    fn wait_for_agreement(&mut self) -> Duration {
        let began = self.world.peers.elapsed();
        loop {
            (0..STEPS_PER_CHECK / STEPS_PER_TURN).for_each(|_| self.turn());
            let took = self.world.peers.elapsed() - began;
            let open = self
                .subjects
                .iter()
                .filter(|subject| !self.violations.contains_key(subject.name()));
            let wrong: Vec<_> = open
                .filter_map(|of| Some((of.name(), of.check(&self.world).err()?)))
                .collect();
            if wrong.is_empty() || took > AGREED_WITHIN {
                let (phase, at) = (self.world.phase, self.world.peers.elapsed().as_millis());
                self.violations.extend(
                    wrong
                        .into_iter()
                        .map(|(name, why)| (name, format!("{phase:?} at {at}: {why}"))),
                );
                return took;
            }
        }
    }

    fn find_problem(&self) -> Option<String> {
        self.world.connected().find_map(|(peer, process)| {
            let problems = process.problems();
            let problem = problems.iter().find(|problem| problem["severity"] != "notice")?;
            Some(format!("p{peer:02} reports: {}", problem["message"]))
        })
    }

    /// Pauses all peers at once, as a busy host does. That must change no role.
    fn pause_all(&mut self) {
        let roles = |World { peers, .. }: &World<'_>| {
            let term = peers
                .process(0)
                .map(|process| process.parts.context.state.load().election.term);
            (term, peers.segment.holders(peers.now()))
        };
        let (before, time) = (roles(&self.world), random_time(&mut self.world.rng, PAUSE_MS));
        self.world
            .note(&format_args!("-- all peers starved for {} ms", time.as_millis()));
        (0..self.world.peers.count()).for_each(|peer| self.world.peers.starve(peer));
        self.run_for(time);
        for peer in 0..self.world.peers.count() {
            self.world.peers.end_starvation(peer);
            self.turn();
        }
        self.run_for(Duration::from_secs(2));
        let after = roles(&self.world);
        if after != before {
            self.violations.insert(
                "pause",
                format!("the term and the holders changed from {before:?} to {after:?}"),
            );
        }
    }

    fn run_for(&mut self, time: Duration) {
        let end = self.world.peers.elapsed() + time;
        while self.world.peers.elapsed() < end {
            self.turn();
        }
    }

    fn turn(&mut self) {
        for _ in 0..STEPS_PER_TURN {
            let World {
                peers,
                faults,
                trace,
                phase,
                ..
            } = &mut self.world;
            if *phase == Phase::Faults {
                faults.tick(peers, trace);
            }
            peers.step();
        }
        for subject in &mut self.subjects {
            if let Err(why) = subject.act(&mut self.world) {
                let at = self.world.peers.elapsed().as_millis();
                self.violations
                    .entry(subject.name())
                    .or_insert_with(|| format!("at {at}: {why}"));
            }
        }
    }
}

fn setup(peers: usize, witness: Option<usize>) -> Setup {
    let electors: Vec<String> = (0..peers).map(|peer| peer_id(peer).to_string()).collect();
    let server = |number| {
        format!(
            r#"
            [[server]]
            id = "s{number}"
            region = "default"
            address = "{}"
            "#,
            nodes::address(number)
        )
    };
    let servers: String = (FIRST_SERVER..NODES).map(server).collect();
    let (web, first_server, authority) = (
        pool_with_nodes("web", 0..INSTANCE_NODE),
        nodes::address(FIRST_SERVER),
        authority::URL,
    );
    let cached_host = purges::HOST;
    let common = format!(
        r#"{web}{servers}
        [[pool]]
        name = "apps"
        health = {{ type = "tcp", interval = "1s" }}

        [[pool]]
        name = "moving"
        failover = {{ driver = "recording", cooldown = "0s", moves_per_hour = 60, verify_timeout = "10s" }}
        node = [{{ id = "moving", address = "{first_server}", server = "s{FIRST_SERVER}", region = "default" }}]

        [[driver]]
        name = "recording"
        type = "exec"
        command = ["/bin/true"]

        [[route]]
        name = "limited"
        priority = 1
        when = {{ host = "limited.test" }}
        then = {{ rate_limit = {{ rate = "60/s", burst = 60, per = "route", count = "cluster" }} }}

        [[route]]
        name = "cached"
        priority = 2
        when = {{ host = "{cached_host}" }}
        then = {{ pool = "web", cache = true }}

        [[list]]
        name = "blocked"
        file = LIST_FILE
        interval = "1s"

        [acme]
        email = "ops@example.com"
        directory = "{authority}/directory"

        [[certificate]]
        names = ["shop.test"]
        "#
    );
    let serving = format!(
        r#"
        [[listener]]
        name = "http"
        listen = "0.0.0.0:{HTTP_PORT}"
        pool = "web"

        [[address]]
        address = "10.2.0.1/24"
        "#
    );
    let cluster = format!("electors = {electors:?}");
    Setup {
        peers,
        cluster,
        common,
        serving,
        witness,
        ..Setup::default()
    }
}
