//! Admins create and revoke tokens at random peers. A revoked token is refused at all connected peers within seconds,
//! and is never accepted again. All other confirmed tokens are accepted in the end.

use std::collections::BTreeMap;
use std::time::Duration;

use evenkeel_control::tokens::InvalidTokenError;
use serde_json::{Value, json};
use tokio::sync::oneshot::error::TryRecvError;

use super::confirmations::{Confirmations, members_of};
use super::{Phase, Subject, World};
use crate::simulation::process::{PendingResponse, Process};

const PATH: &str = "/api/v1/tokens";
/// Number of names. With few of them, names are reused, also on both sides of a partition.
const NAMES: usize = 3;
/// Time limit for a revocation to reach the peers that hear each other.
const REFUSED_WITHIN: Duration = Duration::from_secs(10);

/// A request without a response.
struct PendingTokenChange {
    name: String,
    is_revocation: bool,
    began: Duration,
    peer: usize,
    /// The peers that were alive for that peer throughout the request.
    members: Vec<usize>,
    response: PendingResponse,
}

/// A token whose secret the client has received.
#[derive(Default)]
struct IssuedToken {
    name: String,
    id: String,
    secret: String,
    created: Confirmations,
    revoked: Confirmations,
    /// True if a revocation of its name may have covered it.
    may_be_revoked: bool,
    /// The latest time at which each peer has refused it as revoked.
    refused_at: BTreeMap<usize, Duration>,
    /// The time since which the connected peers could have told each other of its revocation.
    spreading_since: Option<Duration>,
}

impl IssuedToken {
    fn rejection(&self, process: &Process) -> Option<InvalidTokenError> {
        process.enter(|parts| parts.tokens.verify(&self.secret, evenkeel::sys::wall_now_ms()).err())
    }

    fn is_revocation_known(&self, world: &World<'_>) -> bool {
        world.connected().any(|(peer, _)| self.revoked.is_on_disk(world, peer))
    }

    /// Checks that no peer accepts the token although it has to know of its revocation.
    fn check_refusals(&mut self, world: &World<'_>, is_connected: bool) -> Result<(), String> {
        let now = world.peers.elapsed();
        if is_connected && self.is_revocation_known(world) {
            self.spreading_since.get_or_insert(now);
        } else {
            self.spreading_since = None;
        }
        let is_overdue = self.spreading_since.is_some_and(|since| now > since + REFUSED_WITHIN);

        for peer in world.peers.running() {
            let Some(process) = world.peers.process(peer) else {
                continue;
            };
            if let Some(rejection) = self.rejection(process) {
                if rejection == InvalidTokenError::Revoked {
                    self.refused_at.insert(peer, now);
                }
                continue;
            }

            // A restart loses a revocation that is not on the disk yet.
            let has_refused = self
                .refused_at
                .get(&peer)
                .is_some_and(|at| !world.peers.has_started_since(peer, *at));
            if has_refused || self.revoked.is_on_disk(world, peer) {
                return Err(format!("p{peer:02} accepts the revoked token {} again", self.id));
            }
            if is_overdue && !world.faults.is_stranded(peer) {
                return Err(format!("p{peer:02} learns too late that token {} is revoked", self.id));
            }
        }
        Ok(())
    }
}

#[derive(Default)]
pub(super) struct Tokens {
    issued: Vec<IssuedToken>,
    pending: Vec<PendingTokenChange>,
    /// The latest time at which a revocation of each name was running.
    revoking_at: BTreeMap<String, Duration>,
    /// The phase of the previous turn.
    phase: Option<Phase>,
}

impl Tokens {
    fn begin_change(&mut self, world: &mut World<'_>, peer: usize) {
        let name = format!("token{}", world.rng.below(NAMES));
        let is_revocation = world.rng.below(5) < 2;
        let Some(process) = world.peers.process(peer) else {
            return;
        };

        let members = members_of(process);
        let response = if is_revocation {
            process.call("DELETE", &format!("{PATH}/{name}"), &Value::Null)
        } else {
            process.call("POST", PATH, &json!({ "name": name, "role": "viewer" }))
        };
        let verb = if is_revocation { "revoke" } else { "create" };
        world.note(&format_args!("p{peer:02}: {verb} {name}"));
        self.pending.push(PendingTokenChange {
            name,
            is_revocation,
            began: world.peers.elapsed(),
            peer,
            members,
            response,
        });
    }

    fn read_responses(&mut self, world: &mut World<'_>) -> Result<(), String> {
        // A running revocation may cover every token of its name, even if its response is lost.
        for change in self.pending.iter().filter(|change| change.is_revocation) {
            self.revoking_at.insert(change.name.clone(), world.peers.elapsed());
            for token in &mut self.issued {
                token.may_be_revoked |= token.name == change.name;
            }
        }

        for mut change in std::mem::take(&mut self.pending) {
            let members = world.peers.process(change.peer).map(members_of).unwrap_or_default();
            change.members.retain(|peer| members.contains(peer));

            match change.response.try_recv() {
                Ok((status, body)) => {
                    world.note(&format_args!(
                        "{}: {status}, unreached: {}",
                        change.name, body["unreached"]
                    ));
                    match status {
                        200 => self.record(&change, &body),
                        404 | 408 | 409 | 503.. => {}
                        _ => return Err(format!("the change of {} was refused: {body}", change.name)),
                    }
                }
                Err(TryRecvError::Empty) => self.pending.push(change),
                Err(TryRecvError::Closed) => {}
            }
        }
        Ok(())
    }

    fn record(&mut self, change: &PendingTokenChange, body: &Value) {
        let confirmations = Confirmations::from_response(body, &change.members, change.began);
        if change.is_revocation {
            let ids = body["ids"].to_string();
            for token in self.issued.iter_mut().filter(|token| ids.contains(&token.id)) {
                token.revoked.add(&confirmations);
            }
            return;
        }

        let field = |key: &str| body[key].as_str().expect("the response has the field").to_owned();
        self.issued.push(IssuedToken {
            name: field("name"),
            id: field("id"),
            secret: field("token"),
            created: confirmations,
            may_be_revoked: self.revoking_at.get(&change.name).is_some_and(|at| *at >= change.began),
            ..IssuedToken::default()
        });
    }
}

/// Returns true if the links work, and the peers have found each other again.
fn are_peers_connected(world: &World<'_>) -> bool {
    let knows_all = |process: &Process| {
        let members = members_of(process);
        world.connected().all(|(peer, _)| members.contains(&peer))
    };
    world.phase != Phase::Faults && world.connected().all(|(_, process)| knows_all(process))
}

impl Subject for Tokens {
    fn name(&self) -> &'static str {
        "tokens"
    }

    fn act(&mut self, world: &mut World<'_>) -> Result<(), String> {
        if world.is_due(1_500)
            && let Some(peer) = world.pick_peer()
        {
            self.begin_change(world, peer);
        }
        self.read_responses(world)?;

        // A new phase brings back peers that have missed revocations.
        let is_same_phase = self.phase.replace(world.phase) == Some(world.phase);
        let is_connected = is_same_phase && are_peers_connected(world);
        for token in self.issued.iter_mut().filter(|token| token.may_be_revoked) {
            token.check_refusals(world, is_connected)?;
        }
        Ok(())
    }

    fn check(&self, world: &World<'_>) -> Result<(), String> {
        if !self.pending.is_empty() {
            return Err("a request has no response".to_owned());
        }

        for token in &self.issued {
            let agreed = world.agreed(|process| token.rejection(process));
            let Some(rejection) = agreed.map_err(|why| format!("token {}: {why}", token.id))? else {
                continue;
            };
            let is_right = match rejection {
                None => !token.is_revocation_known(world),
                Some(InvalidTokenError::Revoked) => token.may_be_revoked,
                Some(InvalidTokenError::Unknown) => {
                    !world.serving().any(|(peer, _)| token.created.is_on_disk(world, peer))
                }
                // No clock is wrong by the lifetime of a token.
                Some(InvalidTokenError::Expired) => false,
            };
            if !is_right {
                return Err(format!(
                    "token {} of {} has the rejection {rejection:?}",
                    token.id, token.name
                ));
            }
        }
        Ok(())
    }
}
