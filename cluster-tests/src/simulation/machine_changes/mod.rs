//! The scenario for the beginning of a cluster, and for changes of its machines.
//!
//! No term of a cluster may have two leaders, and no confirmed change may be lost. Links are cut at any time. But a
//! disk goes back in time only in a settled cluster: a restored peer cannot tell that it is one unless a peer that it
//! reaches has heard of its later state. For the same reason, a clone with the id of its original reaches all peers.

mod run;
mod seed_lists;

use evenkeel::sys::Rng;
use serde_json::{Value, json};

use self::run::Run;
use self::seed_lists::{SeedLists, addresses_of, alias_of};
use super::Violation;
use super::machine::DiskSnapshot;
use super::peers::Peers;
use super::setup::{Setup, peer_id};
use super::trace::Trace;

/// Number of changes of machines. Each may need a new machine.
const CHANGES: usize = 2;
/// Maximum number of rounds of a retirement. Steps fail while links are cut.
const RETIREMENT_ROUNDS_MAX: usize = 40;

/// Runs a simulation, records it in the trace, and returns the hash of the trace.
pub(super) fn simulate(seed: u64, trace: &mut Trace) -> Result<u64, Violation> {
    let mut rng = Rng::from_seed(seed);
    let count = 3 + rng.below(2);
    let SeedLists { by_peer, founders } = SeedLists::choose(count, &mut rng);
    trace.event(Default::default(), &format_args!("-- seeds {by_peer:?}"));

    let setup = Setup {
        peers: count + CHANGES,
        seeds: by_peer,
        ..Setup::default()
    };
    let peers = Peers::new(setup, 1, &mut rng);
    (0..peers.count()).for_each(|peer| peers.add_alias(alias_of(peer), peer));
    let mut run = Run::new(peers, (0..count).collect(), rng, trace);

    start_in_any_order(&mut run)?;
    if let Some(founders) = founders {
        run.settle()?;
        check_founders(&run, &founders)?;
        wait_for_three_electors(&mut run)?;
        for spare in count..count + CHANGES {
            change_a_machine(&mut run, spare)?;
            run.settle()?;
        }
    } else {
        run.heal();
        run.pass((2_000, 4_000))?;
        check_that_no_change_is_lost(&run)?;
    }

    if let Some(restarted) = run.peers.restarted_part() {
        return Err(Violation(restarted));
    }
    run.trace.figure("confirmed changes", &run.confirmed.len());
    let network = run.peers.trace();
    Ok(run.trace.number(network))
}

fn start_in_any_order(run: &mut Run<'_>) -> Result<(), Violation> {
    run.cut_some_links();
    let mut waiting = run.members.clone();
    while !waiting.is_empty() {
        let peer = waiting.swap_remove(run.rng.below(waiting.len()));
        run.note(&format!("p{peer:02} starts"));
        run.peers.start(peer);
        let range_ms = [(10, 30), (100, 800)][run.rng.below(2)];
        run.pass(range_ms)?;

        if run.rng.below(6) == 0 {
            run.note(&format!("p{peer:02} loses power, and starts again"));
            run.peers.cut_power(peer);
            run.peers.start(peer);
        }
    }
    Ok(())
}

fn check_founders(run: &Run<'_>, founders: &[usize]) -> Result<(), Violation> {
    let electors = run.state(0).and_then(|state| state.election.electors.clone());
    let has_vote = |peer: &usize| electors.as_ref().is_some_and(|all| all.contains(&peer_id(*peer)));
    if founders.iter().all(has_vote) {
        Ok(())
    } else {
        Err(Violation(format!(
            "the founders are {founders:?}, but the electors {electors:?}"
        )))
    }
}

/// Waits until the leader has added electors to fewer than three founders. Only then does a majority keep its disks.
fn wait_for_three_electors(run: &mut Run<'_>) -> Result<(), Violation> {
    for peer in run.members.clone() {
        let electors = run.state(0).and_then(|state| state.election.electors.clone());
        // It would take the leader some seconds, in which nothing else happens.
        if electors.is_some_and(|electors| electors.len() < 3 && !electors.contains(&peer_id(peer))) {
            run.call(0, "POST", "/api/v1/electors", &json!({ "id": peer_id(peer) }))?;
            run.settle()?;
        }
    }
    match run.state(0).and_then(|state| state.election.electors.clone()) {
        Some(electors) if electors.len() >= 3 => Ok(()),
        electors => Err(Violation(format!("the electors are only {electors:?}"))),
    }
}

/// Checks peers whose lists may have founded several clusters: one of them has each confirmed change.
fn check_that_no_change_is_lost(run: &Run<'_>) -> Result<(), Violation> {
    let has_pool = |name: &str, peer: usize| {
        let state = run.state(peer).expect("all peers run");
        state
            .applied
            .catalog
            .pools()
            .iter()
            .any(|pool| pool.name.as_str() == name)
    };
    let is_lost = |name: &&String| run.members.iter().all(|peer| !has_pool(name, *peer));
    match run.confirmed.iter().find(is_lost) {
        Some(name) => Err(Violation(format!("no peer has the confirmed pool {name}"))),
        None => Ok(()),
    }
}

fn change_a_machine(run: &mut Run<'_>, spare: usize) -> Result<(), Violation> {
    let peer = run.choose_member();
    let kind = run.rng.below(4);
    if kind == 0 {
        return replace(run, peer, spare);
    }

    run.note(&format!("a snapshot of p{peer:02} is taken"));
    let snapshot = run.peers.machine(peer).take_snapshot();
    run.cut_some_links();
    run.pass((200, 1_500))?;
    run.settle()?;

    if kind == 1 {
        run.note(&format!("p{peer:02} is restored from its snapshot"));
        run.peers.cut_power(peer);
        run.peers.machine(peer).restore(&snapshot);
        run.peers.start(peer);
        run.cut_some_links();
        run.pass((500, 2_000))
    } else {
        start_clone(run, peer, &snapshot, spare, kind == 2)
    }
}

/// Starts a copy of `original` on the machine `spare`. With `keeps_id`, it gets its own id only after a while.
fn start_clone(
    run: &mut Run<'_>,
    original: usize,
    snapshot: &DiskSnapshot,
    spare: usize,
    keeps_id: bool,
) -> Result<(), Violation> {
    run.peers.machine(spare).restore(snapshot);
    let seeds = run.peers.setup.seeds[&original].clone();
    run.peers.setup.seeds.insert(spare, seeds);

    if keeps_id {
        run.note(&format!("p{spare:02} starts as a clone of p{original:02}, with its id"));
        run.peers.setup.borrowed_ids.insert(spare, original);
        run.peers.start(spare);
        run.cut_some_links();
        run.heal_links_of(spare);
        run.pass((500, 2_500))?;
        run.peers.setup.borrowed_ids.remove(&spare);
    }

    run.note(&format!(
        "p{spare:02} starts as a clone of p{original:02}, with an id of its own"
    ));
    run.peers.start(spare);
    run.members.push(spare);
    run.cut_some_links();
    run.pass((500, 1_500))
}

/// Starts a new peer on the machine `spare`, and retires `old`, dead or alive.
fn replace(run: &mut Run<'_>, old: usize, spare: usize) -> Result<(), Violation> {
    run.note(&format!("p{spare:02} starts in place of p{old:02}"));
    run.members.retain(|peer| *peer != old);
    let seeds = addresses_of(&run.members[..2], &mut run.rng);
    run.peers.setup.seeds.insert(spare, seeds);
    run.peers.start(spare);
    run.members.push(spare);
    run.pass((500, 1_000))?;

    if run.rng.below(2) == 0 {
        run.note(&format!("p{old:02} dies"));
        run.peers.cut_power(old);
    }
    run.cut_some_links();
    run.pass((100, 1_500))?;

    for round in 0..RETIREMENT_ROUNDS_MAX {
        // Like a user who runs the command again after each failure, at any peer.
        let at = run.choose_member();
        if take_retirement_step(run, at, old)? && round > 1 {
            run.note(&format!("p{old:02} is retired, and switched off"));
            run.peers.cut_power(old);
            return Ok(());
        }
        if round == 1 {
            run.heal();
        }
        run.pass((100, 400))?;
    }
    Err(Violation(format!("p{old:02} cannot be retired")))
}

/// Takes the next step of a retirement through the API of the peer `at`. Returns true if there is none.
fn take_retirement_step(run: &mut Run<'_>, at: usize, old: usize) -> Result<bool, Violation> {
    let path = format!("/api/v1/peers/{}/retirement", peer_id(old));
    let Some(plan) = run.call(at, "POST", &path, &json!({}))? else {
        return Ok(false);
    };

    let step = &plan["steps"][0];
    run.note(&format!("p{at:02} plans {step}"));
    match step["step"].as_str() {
        None => return Ok(true),
        Some("add_elector") => run.call(at, "POST", "/api/v1/electors", &json!({ "id": step["peer"] }))?,
        Some("remove_elector") => run.call(
            at,
            "DELETE",
            &format!("/api/v1/electors/{}", peer_id(old)),
            &Value::Null,
        )?,
        Some(other) => return Err(Violation(format!("a cluster without nodes has the step {other}"))),
    };
    Ok(false)
}
