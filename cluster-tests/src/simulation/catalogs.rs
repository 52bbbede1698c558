//! Simulates catalog changes that reach each peer at a different time, before or after other peers' reports on the
//! nodes.

use std::sync::Arc;
use std::time::Duration;

use evenkeel::sys::Rng;
use evenkeel_core::model::{AdminState, Catalog, Node, NodeId, Pool, Revision, Verdict, Weight};

use super::Violation;
use super::nodes::{self, NodeCondition};
use super::peers::{Peers, STEP};
use super::scenario::Plan;
use super::setup::Setup;
use super::trace::Trace;

/// Time within which a new catalog reaches all peers.
const CATALOG_SPREAD_MS: usize = 3_000;
/// Time limit for all peers to agree on every node after that.
const AGREED_WITHIN: Duration = Duration::from_secs(2);
/// Time limit for all peers to be right about every node after that.
const RIGHT_WITHIN: Duration = Duration::from_secs(15);
/// Share of packets lost during the whole simulation.
const LOSS: f64 = 0.05;

struct Run<'t> {
    peers: Peers,
    rng: Rng,
    trace: &'t mut Trace,
    agreed_max: Duration,
    right_max: Duration,
}

/// Runs a simulation, records it in the trace, and returns the hash of the trace.
pub(super) fn simulate(plan: &Plan, trace: &mut Trace) -> Result<u64, Violation> {
    let mut rng = Rng::from_seed(plan.seed);
    // Without a leader, no catalog is committed that would replace those of the scenario.
    let setup = Setup {
        cluster: r#"electors = ["absent"]"#.to_owned(),
        ..Setup::with_nodes(plan.peers, plan.nodes)
    };
    let mut peers = Peers::new(setup, plan.nodes, &mut rng);
    (0..plan.peers).for_each(|peer| peers.start(peer));
    peers.set_loss(LOSS);
    let mut run = Run {
        peers,
        rng,
        trace,
        agreed_max: Duration::ZERO,
        right_max: Duration::ZERO,
    };
    let mut changes = 0;
    while run.peers.elapsed() < plan.duration {
        changes += 1;
        run.change(changes)?;
    }
    if let Some(restarted) = run.peers.restarted_part() {
        return Err(Violation(restarted));
    }
    run.trace.figure("catalogs", &changes);
    run.trace.figure(
        "all agreed on nodes, ms after the last peer got the catalog at most",
        &run.agreed_max.as_millis(),
    );
    run.trace.figure(
        "all were right about nodes, ms after the last peer got the catalog at most",
        &run.right_max.as_millis(),
    );
    let network = run.peers.trace();
    Ok(run.trace.number(network))
}

impl Run<'_> {
    fn change(&mut self, number: usize) -> Result<(), Violation> {
        let count = self.peers.count();
        for _ in 0..self.rng.below(3) {
            let node = self.rng.below(self.peers.nodes().count());
            let condition = if self.rng.below(3) == 0 {
                NodeCondition::Refuses
            } else {
                NodeCondition::Up
            };
            self.peers.nodes().set(node, condition);
        }
        let catalog = Arc::new(self.catalog());
        let began = self.peers.elapsed();
        self.trace.event(
            began,
            &format_args!("-- catalog {number} of {} nodes", catalog.nodes().count()),
        );
        // Sometimes a peer restarts with the initial catalog, and gets this one like the others.
        let restarts = (self.rng.below(5) == 0).then(|| self.rng.below(count));
        if let Some(peer) = restarts {
            self.trace
                .event(began, &format_args!("-- p{peer:02} killed and started"));
            self.peers.start(peer);
        }
        let mut update_times: Vec<(Duration, usize)> = (0..count)
            .map(|peer| {
                (
                    began + Duration::from_millis(self.rng.below(CATALOG_SPREAD_MS) as u64),
                    peer,
                )
            })
            .collect();
        update_times.sort_unstable();
        for (at, peer) in update_times {
            self.run_until(at);
            self.trace.event(at, &format_args!("-- p{peer:02} gets the catalog"));
            self.peers.set_catalog(peer, &catalog);
        }
        let updated = self.peers.elapsed();
        let agreed = self.run_until_correct(AGREED_WITHIN, |run| run.disagree(&catalog))?;
        self.agreed_max = self.agreed_max.max(agreed);
        self.run_until_correct(RIGHT_WITHIN, |run| run.wrong(&catalog))?;
        self.right_max = self.right_max.max(self.peers.elapsed() - updated);
        Ok(())
    }

    /// Returns a catalog with two pools in random order, where most nodes keep their address.
    fn catalog(&mut self) -> Catalog {
        let count = self.peers.nodes().count();
        let mut pools = ["web", "api"].map(|name| Pool::new(name.parse().expect("the name is valid")));
        let mut numbers: Vec<usize> = (0..count).collect();
        (1..count).for_each(|at| numbers.swap(at, self.rng.below(at + 1)));
        for number in numbers {
            // One node in five is missing.
            if self.rng.below(5) == 0 {
                continue;
            }
            let place = if self.rng.below(8) == 0 {
                self.rng.below(count)
            } else {
                number
            };
            let mut node = Node::new(nodes::id(number), nodes::address(place).into());
            node.weight = u16::try_from(1 + self.rng.below(9))
                .ok()
                .and_then(Weight::new)
                .expect("the weight is valid");
            node.admin = match self.rng.below(12) {
                0 => AdminState::Draining {
                    begun: Revision::ZERO,
                    timeout: Some(Duration::from_secs(1)),
                },
                1 => AdminState::Disabled,
                _ => AdminState::Enabled,
            };
            let pool = if self.rng.below(9) == 0 {
                1 - number % 2
            } else {
                number % 2
            };
            pools[pool].nodes.push(node);
        }
        if self.rng.below(2) == 0 {
            pools.swap(0, 1);
        }
        Catalog::new(pools.into()).expect("the IDs are unique")
    }

    /// Returns a peer that has another catalog or disagrees on a node.
    fn disagree(&self, catalog: &Catalog) -> Option<String> {
        let enabled = |node: &&Node| node.admin != AdminState::Disabled;
        let mut ids: Vec<&NodeId> = catalog
            .nodes()
            .map(|(_, node)| node)
            .filter(enabled)
            .map(|node| &node.id)
            .collect();
        ids.sort_unstable();
        let first = self.peers.verdicts(0)?;
        for peer in self.peers.running() {
            let verdicts = self.peers.verdicts(peer)?;
            if !verdicts.keys().eq(ids.iter().copied()) {
                return Some(format!("p{peer:02} has different nodes"));
            }
            if let Some((id, verdict)) = verdicts.iter().find(|(id, verdict)| first.get(*id) != Some(*verdict)) {
                return Some(format!(
                    "{id} is {} according to p{peer:02} and not according to p00",
                    verdict.name()
                ));
            }
        }
        None
    }

    /// Returns a node on which the peers are wrong.
    fn wrong(&self, catalog: &Catalog) -> Option<String> {
        self.disagree(catalog).or_else(|| {
            let verdicts = self.peers.verdicts(0)?;
            let wrong = catalog.nodes().map(|(_, node)| node).find(|node| {
                let is_up = node
                    .address
                    .literal()
                    .is_some_and(|address| self.peers.nodes().is_up_at(address));
                verdicts
                    .get(&node.id)
                    .is_some_and(|verdict| is_up != (*verdict == Verdict::Up))
            });
            wrong.map(|node| {
                format!(
                    "all peers call {} {}, which is wrong",
                    node.id,
                    verdicts[&node.id].name()
                )
            })
        })
    }

    fn run_until_correct(
        &mut self,
        within: Duration,
        wrong: impl Fn(&Self) -> Option<String>,
    ) -> Result<Duration, Violation> {
        let began = self.peers.elapsed();
        loop {
            let took = self.peers.elapsed() - began;
            match wrong(self) {
                None => return Ok(took),
                Some(why) if took > within => {
                    return Err(Violation(format!(
                        "{} ms after all peers got the catalog {why}",
                        within.as_millis()
                    )));
                }
                Some(_) => self.run_until(self.peers.elapsed() + 5 * STEP),
            }
        }
    }

    fn run_until(&mut self, until: Duration) {
        while self.peers.elapsed() < until {
            self.peers.step();
        }
    }
}
