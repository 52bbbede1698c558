//! A term has one leader, no confirmed write of the catalog is lost, and each step of a plan runs once.

use std::collections::BTreeMap;
use std::time::Duration;

use evenkeel_core::model::Term;
use serde_json::json;
use tokio::sync::oneshot::error::TryRecvError;

use super::{Phase, Subject, World};
use crate::simulation::lock;
use crate::simulation::process::PendingResponse;

#[derive(Default)]
pub(super) struct Leaders(BTreeMap<Term, usize>);

impl Subject for Leaders {
    fn name(&self) -> &'static str {
        "leader"
    }

    fn act(&mut self, world: &mut World<'_>) -> Result<(), String> {
        for peer in 0..world.peers.count() {
            let term = world
                .peers
                .process(peer)
                .and_then(|of| of.parts.context.state.load().election.leads());
            match term.map(|term| (term, self.0.insert(term, peer))) {
                Some((term, None)) => world.note(&format_args!("p{peer:02}: leads in term {term}")),
                Some((term, Some(other))) if other != peer => {
                    return Err(format!("p{other:02} and p{peer:02} lead in term {term}"));
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn check(&self, world: &World<'_>) -> Result<(), String> {
        if world.phase != Phase::Healed {
            return Ok(());
        }
        let leader = world.agreed(|process| process.parts.context.state.load().leader().cloned())?;
        leader
            .flatten()
            .map(drop)
            .ok_or_else(|| "there is no leader".to_owned())
    }
}

/// A client that adds routes to the catalog.
#[derive(Default)]
pub(super) struct Writes {
    count: usize,
    pending: Vec<(String, PendingResponse)>,
    confirmed: Vec<String>,
}

impl Subject for Writes {
    fn name(&self) -> &'static str {
        "catalog"
    }

    fn act(&mut self, world: &mut World<'_>) -> Result<(), String> {
        if let Some(peer) = world.is_due(3_000).then(|| world.pick_peer()).flatten() {
            self.count += 1;
            let name = format!("r{}", self.count);
            world.note(&format_args!("p{peer:02}: add route {name}"));
            let when = json!({ "host": format!("{name}.test") });
            let route = json!({ "priority": 1 + self.count, "when": when, "then": { "pool": "web" } });
            let response = world
                .peers
                .process(peer)
                .map(|of| of.call("PUT", &format!("/api/v1/routes/{name}"), &route));
            self.pending.extend(response.map(|response| (name, response)));
        }
        let mut result = Ok(());
        self.pending.retain_mut(|(name, response)| match response.try_recv() {
            Ok((status, body)) => {
                world.note(&format_args!("route {name}: {status}"));
                match status {
                    200..300 => self.confirmed.push(name.clone()),
                    503 => {}
                    _ => result = Err(format!("route {name} was refused: {body}")),
                }
                false
            }
            Err(error) => error == TryRecvError::Empty,
        });
        result
    }

    fn check(&self, world: &World<'_>) -> Result<(), String> {
        for (peer, process) in world.connected().filter(|_| world.phase == Phase::Healed) {
            let state = process.parts.context.state.load();
            let has = |name: &&String| {
                state
                    .applied
                    .catalog
                    .routes()
                    .iter()
                    .any(|route| route.name.as_str() == *name)
            };
            if let Some(name) = self.confirmed.iter().find(|name| !has(name)) {
                return Err(format!("p{peer:02} lacks the confirmed route {name}"));
            }
        }
        Ok(())
    }
}

/// An operator who moves a node, beside the moves that its failures cause.
#[derive(Default)]
pub(super) struct Plans {
    /// The time at which each effect of the journal was seen first.
    seen_at: Vec<Duration>,
}

impl Subject for Plans {
    fn name(&self) -> &'static str {
        "plans"
    }

    fn act(&mut self, world: &mut World<'_>) -> Result<(), String> {
        if let Some(peer) = world.is_due(6_000).then(|| world.pick_peer()).flatten() {
            world.note(&format_args!("p{peer:02}: move the node"));
            let body = json!({ "ignore_limits": true });
            world
                .peers
                .process(peer)
                .map(|process| process.call("POST", "/api/v1/nodes/moving/move", &body));
        }
        let journal = std::sync::Arc::clone(&world.peers.journal);
        let journal = lock(&journal);
        for (peer, effect) in &journal[self.seen_at.len()..] {
            let (action, plan, again) = (effect.action, effect.plan_id, effect.again);
            world.note(&format_args!("p{peer:02}: {action} of plan {plan}, again: {again}"));
            // A peer that has lost its disk cannot know what it has done.
            let is_repeated = journal.iter().zip(&self.seen_at).any(|((by, earlier), at)| {
                (earlier.plan_id, earlier.action) == (plan, action) && !world.peers.was_wiped_since(*by, *at)
            });
            self.seen_at.push(world.peers.elapsed());
            if is_repeated && !again {
                return Err(format!(
                    "p{peer:02} runs {action} of plan {plan} as if it were the first time"
                ));
            }
        }
        Ok(())
    }

    fn check(&self, _: &World<'_>) -> Result<(), String> {
        Ok(())
    }
}
