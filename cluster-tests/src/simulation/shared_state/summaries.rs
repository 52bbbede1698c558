//! Every peer has the current summary of each other peer, and shows no problem that the other peer no longer has.

use serde_json::Value;

use super::{Phase, Subject, World};
use crate::simulation::process::Process;
use crate::simulation::setup::peer_id;

pub(super) struct Summaries;

impl Subject for Summaries {
    fn name(&self) -> &'static str {
        "summaries"
    }

    fn check(&self, world: &World<'_>) -> Result<(), String> {
        if world.phase != Phase::Healed {
            return Ok(());
        }

        for (author, process) in world.connected() {
            check_copies(world, author, process)?;
        }
        check_shown_problems(world)
    }
}

fn check_copies(world: &World<'_>, author: usize, process: &Process) -> Result<(), String> {
    let id = peer_id(author);
    let Some(current) = process.parts.context.state.load().report.summary.clone() else {
        return Err(format!("{id} has no summary"));
    };

    for (reader, process) in world.connected().filter(|(reader, _)| *reader != author) {
        let state = process.parts.context.state.load();
        let row = state.peers.iter().find(|row| row.id == id);
        let copy = row.and_then(|row| row.summary.as_ref());
        if copy != Some(&current) {
            return Err(format!("{id} publishes {current:?}, but p{reader:02} has {copy:?}"));
        }
    }
    Ok(())
}

fn check_shown_problems(world: &World<'_>) -> Result<(), String> {
    let shown: Vec<(usize, Vec<Value>)> = world
        .connected()
        .map(|(peer, process)| (peer, process.problems()))
        .collect();

    for (author, own_problems) in &shown {
        let own_codes = codes_at(*author, own_problems);
        for (reader, problems) in &shown {
            if let Some(stale) = codes_at(*author, problems)
                .iter()
                .find(|code| !own_codes.contains(code))
            {
                return Err(format!(
                    "p{reader:02} shows {stale} for p{author:02}, which does not have it"
                ));
            }
        }
    }
    Ok(())
}

/// Returns the codes of the problems that name a peer.
fn codes_at(peer: usize, problems: &[Value]) -> Vec<&Value> {
    let id = Value::from(peer_id(peer).as_str());
    let names_peer = |problem: &&Value| problem["peers"].as_array().is_some_and(|peers| peers.contains(&id));
    problems
        .iter()
        .filter(names_peer)
        .map(|problem| &problem["code"])
        .collect()
}
