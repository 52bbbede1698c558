//! The scenario for peers that have run alone since their installation, and get a `[cluster]` with the same seeds.
//!
//! They restart in any order, and crash at any moment. In most rounds, a user applies a catalog at one of them, also at
//! any moment. In the end they must be one cluster with three electors, which has that catalog if it was confirmed.

use std::time::Duration;

use evenkeel::sys::Rng;
use serde_json::json;

use super::peers::Peers;
use super::process::PendingResponse;
use super::scenario::Plan;
use super::setup::{SEEDS, Setup};
use super::trace::Trace;
use super::{Violation, random_time};

/// Time limit after the last fault for three electors with a leader.
const FORMED_WITHIN: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug)]
enum Action {
    /// The peer gets its `[cluster]`, and restarts.
    AddCluster,
    Apply,
    Kill,
    CutPower,
}

/// Runs a simulation, records it in the trace, and returns the hash of the trace.
pub(super) fn simulate(plan: &Plan, trace: &mut Trace) -> Result<u64, Violation> {
    let (mut rng, mut elapsed, mut rounds, mut confirmed, mut hash) =
        (Rng::from_seed(plan.seed), Duration::ZERO, 0, 0, 0);
    while elapsed < plan.duration {
        let setup = Setup {
            peers: SEEDS,
            alone: (0..SEEDS).collect(),
            ..Setup::default()
        };
        let mut peers = Peers::new(setup, 1, &mut rng);
        confirmed += u32::from(run_round(&mut peers, &mut rng, trace)?);
        (elapsed, rounds, hash) = (elapsed + peers.elapsed(), rounds + 1, hash ^ peers.trace());
    }
    trace.figure("clusters formed", &rounds);
    trace.figure("of these, with a confirmed catalog", &confirmed);
    Ok(trace.number(hash))
}

/// Forms one cluster. Returns true if a catalog was confirmed to its user.
fn run_round(peers: &mut Peers, rng: &mut Rng, trace: &mut Trace) -> Result<bool, Violation> {
    let mut actions: Vec<(Action, usize)> = (0..SEEDS).map(|peer| (Action::AddCluster, peer)).collect();
    actions.extend((rng.below(4) > 0).then(|| (Action::Apply, rng.below(SEEDS))));
    actions.extend((0..rng.below(5)).map(|_| ([Action::Kill, Action::CutPower][rng.below(2)], rng.below(SEEDS))));
    (0..SEEDS).for_each(|peer| peers.start(peer));
    let mut response: Option<PendingResponse> = None;
    let mut last: Option<(Action, usize)> = None;
    while !actions.is_empty() {
        let (action, mut peer) = actions.swap_remove(rng.below(actions.len()));
        // Crashes hit the files of the previous action most often within the next milliseconds.
        let range = [(0, 20), (0, 300), (500, 1_500)][rng.below(3)];
        if let (Action::Kill | Action::CutPower, Some((_, before)), 20) = (action, last, range.1) {
            peer = before;
        }
        let until = peers.elapsed() + random_time(rng, range);
        while peers.elapsed() < until {
            peers.step();
        }
        trace.event(peers.elapsed(), &format_args!("p{peer:02}: {action:?}"));
        last = Some((action, peer));
        match action {
            Action::AddCluster => peers.setup.alone.retain(|alone| *alone != peer),
            Action::CutPower => peers.cut_power(peer),
            Action::Kill => {}
            Action::Apply => {
                let catalog = json!({ "desired": { "pool": [{ "name": "applied" }] } });
                response = peers
                    .process(peer)
                    .map(|process| process.call("PUT", "/api/v1/catalog", &catalog));
                continue;
            }
        }
        peers.start(peer);
    }

    let (until, mut is_confirmed) = (peers.elapsed() + FORMED_WITHIN, false);
    loop {
        (0..10).for_each(|_| peers.step());
        is_confirmed |= response
            .as_mut()
            .is_some_and(|of| of.try_recv().is_ok_and(|(status, _)| status == 200));
        match find_flaw(peers, is_confirmed) {
            None => {
                return peers
                    .restarted_part()
                    .map_or(Ok(is_confirmed), |part| Err(Violation(part)));
            }
            Some(flaw) if peers.elapsed() > until => return Err(Violation(flaw)),
            Some(_) => {}
        }
    }
}

/// Describes a peer that is not yet as it should be in the end.
fn find_flaw(peers: &Peers, is_confirmed: bool) -> Option<String> {
    let state = |peer| peers.process(peer).expect("all peers run").parts.context.state.load();
    (0..SEEDS).find_map(|peer| {
        let (own, first) = (state(peer), state(0));
        let electors = own.election.electors.as_ref().map(ToString::to_string);
        let has_cluster =
            own.leader().is_some() && own.election.cluster.is_some() && own.election.cluster == first.election.cluster;
        let has_catalog = own.applied.desired().contains_key("pool");
        (!has_cluster || electors.as_deref() != Some("p00,p01,p02") || (is_confirmed && !has_catalog)).then(|| {
            format!(
                "p{peer:02} has the catalog: {has_catalog}, of {is_confirmed}; {:?}",
                own.election
            )
        })
    })
}
