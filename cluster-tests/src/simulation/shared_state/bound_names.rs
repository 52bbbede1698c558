//! Accounts of an OpenID provider log in with the same names at random peers, and admins release some names. In the end
//! all peers agree on one account for each name. That is the earliest one, and never one whose name was released.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use evenkeel::sys;
use evenkeel_core::login::{NameRegistry, ProviderAccount};
use serde_json::Value;
use tokio::sync::oneshot::error::TryRecvError;

use super::confirmations::{Confirmations, members_of};
use super::{Subject, World};
use crate::simulation::process::{PendingResponse, Process};

/// Time for which logins use the same two names. A bound name no longer changes, so each partition needs free ones.
const NAMES_LAST_S: u64 = 3;

/// The first login of an account that has got a name at its peer. Each account logs in once.
struct Binding {
    name: String,
    /// The wall clock of that peer.
    clock_ms: u64,
    /// The latest time at which each peer was seen to have it.
    seen_at: BTreeMap<usize, Duration>,
    released: Confirmations,
}

impl Binding {
    /// Returns true if a connected peer has it in its memory. A login does not wait for a disk.
    fn is_known(&self, world: &World<'_>) -> bool {
        let has_it = |peer: usize| {
            self.seen_at
                .get(&peer)
                .is_some_and(|at| !world.peers.has_started_since(peer, *at))
        };
        world.serving().any(|(peer, _)| has_it(peer))
    }
}

/// A release without a response.
struct PendingRelease {
    /// The account that had the name at that peer.
    subject: String,
    began: Duration,
    peer: usize,
    /// The peers that were alive for that peer throughout the request.
    members: Vec<usize>,
    response: PendingResponse,
}

#[derive(Default)]
pub(super) struct BoundNames {
    logins: usize,
    /// The bindings by the subjects of their accounts.
    bindings: BTreeMap<String, Binding>,
    /// The names for which a release was requested.
    released_names: BTreeSet<String>,
    pending: Vec<PendingRelease>,
}

/// Returns the subject of the account for each name.
fn owners_at(process: &Process) -> BTreeMap<String, String> {
    let accounts = process.parts.bound_names.accounts().into_iter();
    accounts.map(|account| (account.name, account.subject)).collect()
}

/// Returns the name of this time, of the kind `kept` or `released`.
fn current_name(kind: &str, world: &World<'_>) -> String {
    format!("{kind}{}", world.peers.elapsed().as_secs() / NAMES_LAST_S)
}

impl BoundNames {
    fn log_in(&mut self, world: &mut World<'_>, peer: usize) -> Result<(), String> {
        let kind = if world.rng.below(2) == 0 { "kept" } else { "released" };
        self.logins += 1;
        let account = ProviderAccount {
            issuer: "https://id.test".to_owned(),
            client_id: "wiki".to_owned(),
            subject: format!("account{}", self.logins),
            name: current_name(kind, world),
        };
        let Some(process) = world.peers.process(peer) else {
            return Ok(());
        };

        let is_free = !owners_at(process).contains_key(&account.name);
        let (may_pass, clock_ms) = process.enter(|parts| (parts.bound_names.bind(&account, false), sys::wall_now_ms()));
        let ProviderAccount { subject, name, .. } = account;
        if may_pass != is_free {
            return Err(format!(
                "at p{peer:02}, {name} is free: {is_free}, but {subject} passes: {may_pass}"
            ));
        }

        if may_pass {
            world.note(&format_args!("p{peer:02}: bind {name} to {subject}"));
            let binding = Binding {
                name,
                clock_ms,
                seen_at: BTreeMap::new(),
                released: Confirmations::default(),
            };
            self.bindings.insert(subject, binding);
        }
        self.observe(world, peer)
    }

    /// Notes the bindings of a peer, and checks that it has none whose release it has saved.
    fn observe(&mut self, world: &World<'_>, peer: usize) -> Result<(), String> {
        for (name, subject) in world.peers.process(peer).map(owners_at).unwrap_or_default() {
            let binding = self.bindings.get_mut(&subject).filter(|binding| binding.name == name);
            let binding = binding.ok_or_else(|| format!("p{peer:02} has bound {name} to the wrong {subject}"))?;
            if binding.released.is_on_disk(world, peer) {
                return Err(format!("p{peer:02} has bound the released {name} to {subject} again"));
            }
            binding.seen_at.insert(peer, world.peers.elapsed());
        }
        Ok(())
    }

    fn begin_release(&mut self, world: &mut World<'_>, peer: usize) {
        let Some(process) = world.peers.process(peer) else {
            return;
        };
        let mut owners = Vec::from_iter(owners_at(process));
        owners.retain(|(name, _)| name.starts_with("released"));
        if owners.is_empty() {
            return;
        }

        let (name, subject) = owners.swap_remove(world.rng.below(owners.len()));
        let members = members_of(process);
        let response = process.call("DELETE", &format!("/api/v1/bound-names/{name}"), &Value::Null);
        world.note(&format_args!("p{peer:02}: release {name} of {subject}"));
        self.released_names.insert(name);
        self.pending.push(PendingRelease {
            subject,
            began: world.peers.elapsed(),
            peer,
            members,
            response,
        });
    }

    fn read_responses(&mut self, world: &mut World<'_>) -> Result<(), String> {
        for mut release in std::mem::take(&mut self.pending) {
            let members = world.peers.process(release.peer).map(members_of).unwrap_or_default();
            // A witness gets no names.
            release
                .members
                .retain(|peer| members.contains(peer) && !world.is_witness(*peer));

            match release.response.try_recv() {
                Ok((200, body)) => {
                    let (subject, unreached) = (&release.subject, &body["unreached"]);
                    world.note(&format_args!("{subject} is released, unreached: {unreached}"));
                    let confirmations = Confirmations::from_response(&body, &release.members, release.began);
                    if let Some(binding) = self.bindings.get_mut(subject) {
                        binding.released.add(&confirmations);
                    }
                }
                Ok((404 | 408 | 409 | 503.., _)) | Err(TryRecvError::Closed) => {}
                Ok((_, body)) => return Err(format!("the release of {} was refused: {body}", release.subject)),
                Err(TryRecvError::Empty) => self.pending.push(release),
            }
        }
        Ok(())
    }
}

impl Subject for BoundNames {
    fn name(&self) -> &'static str {
        "bound names"
    }

    fn act(&mut self, world: &mut World<'_>) -> Result<(), String> {
        if world.is_due(400)
            && let Some(peer) = world.pick_peer()
        {
            self.log_in(world, peer)?;
        }
        if world.is_due(1_500)
            && let Some(peer) = world.pick_peer()
        {
            self.begin_release(world, peer);
        }
        self.read_responses(world)
    }

    fn check(&self, world: &World<'_>) -> Result<(), String> {
        if !self.pending.is_empty() {
            return Err("a release has no response".to_owned());
        }
        let Some(owners) = world.agreed(owners_at)? else {
            return Ok(());
        };

        for (subject, binding) in &self.bindings {
            let Binding { name, clock_ms, .. } = binding;
            let owner = owners.get(name);

            let is_released = world
                .serving()
                .any(|(peer, _)| binding.released.is_on_disk(world, peer));
            if is_released && owner == Some(subject) {
                return Err(format!("the release of {name} is undone: it belongs to {subject}"));
            }

            let winner = owner.and_then(|owner| self.bindings.get(owner));
            let is_in_order = winner.is_some_and(|winner| winner.clock_ms <= *clock_ms);
            if !is_in_order && !self.released_names.contains(name) && binding.is_known(world) {
                return Err(format!("{name} belongs to {owner:?}, although {subject} was earlier"));
            }
        }
        Ok(())
    }
}
