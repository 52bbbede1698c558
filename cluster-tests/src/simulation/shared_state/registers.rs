//! Clients that set and remove users, bans or maintenance at random peers. `changes.rs` says which results are right.

use std::net::Ipv6Addr;
use std::time::Duration;

use evenkeel::sys;
use evenkeel_core::login::UserKind;
use evenkeel_core::route::RouteDecision;
use serde_json::{Value, json};
use tokio::sync::oneshot::error::TryRecvError;

use super::changes::{Change, Changes, Rules};
use super::{Subject, World};
use crate::simulation::process::{PendingResponse, Process};
use crate::simulation::setup::{peer_id, peer_number};

/// Number of users, of banned clients, and of hosts in maintenance.
const KEYS: usize = 3;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Kind {
    Users,
    /// Bans. Short ones last for less than the largest error of a clock.
    Bans {
        are_short: bool,
    },
    Maintenance,
}

impl Kind {
    fn is_ban(self) -> bool {
        matches!(self, Self::Bans { .. })
    }

    fn key(self, number: usize) -> String {
        match self {
            Self::Users => format!("user{number}"),
            Self::Bans { .. } => format!("203.0.113.{number}"),
            Self::Maintenance => format!("site{number}.test"),
        }
    }

    /// Returns the number in the password of a user, in the reason of a ban, or in the address that may pass a
    /// maintenance, as requests at this peer meet it.
    fn read(self, process: &Process, key: &str) -> Option<u32> {
        let text = match self {
            Self::Users => process.parts.logins.password_hash(UserKind::Site, key)?.to_string(),
            Self::Bans { .. } => {
                let bans = process.enter(|parts| parts.limits.bans());
                bans.into_iter().find(|ban| ban.client.to_string() == key)?.reason
            }
            Self::Maintenance => {
                let client = [192, 0, 2, 1].into();
                let routes = RouteDecision::default();
                process.enter(|parts| {
                    parts
                        .context
                        .maintenance
                        .time_left_ms(key.as_bytes(), client, &routes, sys::wall_now_ms)
                })?;
                let (_, list) = process
                    .call("GET", "/api/v1/maintenance", &Value::Null)
                    .try_recv()
                    .ok()?;
                let listed = list["items"].as_array()?.iter().find(|period| period["host"] == key);
                let allowed = listed.and_then(|period| period["allow"][0].as_str()?.parse::<Ipv6Addr>().ok());
                // No change has the number 0, so a refusal without a listed period is a wrong result.
                allowed.map_or(0, Ipv6Addr::to_bits).to_string()
            }
        };
        text.rsplit(['$', ' ']).next()?.parse().ok()
    }

    fn write(self, process: &Process, key: &str, value: Option<u32>) -> PendingResponse {
        match (self, value) {
            (Self::Users, Some(value)) => process.call(
                "POST",
                "/api/v1/site-users",
                &json!({ "users": [format!("{key}:$apr1$salt${value:022}")] }),
            ),
            (Self::Users, None) => process.call("DELETE", &format!("/api/v1/site-users/{key}"), &Value::Null),
            (Self::Bans { are_short }, Some(value)) => {
                let duration = if are_short { "50m" } else { "24h" };
                let ban = json!({ "client": key, "duration": duration, "reason": value.to_string() });
                process.call("POST", "/api/v1/bans", &ban)
            }
            (Self::Bans { .. }, None) => process.call("DELETE", &format!("/api/v1/bans?client={key}"), &Value::Null),
            (Self::Maintenance, Some(value)) => {
                let period = json!({ "duration": "24h", "allow": [Ipv6Addr::from_bits(value.into())] });
                process.call("PUT", &format!("/api/v1/maintenance/{key}"), &period)
            }
            (Self::Maintenance, None) => process.call("DELETE", &format!("/api/v1/maintenance/{key}"), &Value::Null),
        }
    }
}

pub(super) struct Registers {
    kind: Kind,
    last_value: u32,
    changes: [Changes; KEYS],
    /// The requests without a response, each with its key and its position among the changes of that key.
    pending: Vec<(usize, usize, PendingResponse)>,
}

impl Registers {
    pub(super) fn new(kind: Kind) -> Self {
        Self {
            kind,
            last_value: 0,
            changes: Default::default(),
            pending: Vec::new(),
        }
    }

    fn begin_change(&mut self, world: &mut World<'_>, peer: usize) {
        let (number, choice) = (world.rng.below(KEYS), world.rng.below(10));
        let (Some(process), key) = (world.peers.process(peer), self.kind.key(number)) else {
            return;
        };
        let shown = self.kind.read(process, &key);
        self.last_value += 1;
        let value = match choice {
            0..4 if shown.is_some() => None,
            // A tool that sets the same password at each run.
            4 => shown.or(Some(self.last_value)),
            _ => Some(self.last_value),
        };
        let members = process
            .parts
            .context
            .state
            .load()
            .members
            .iter()
            .filter_map(|of| peer_number(&of.id))
            .collect();
        let (began, changes) = (world.peers.elapsed(), &mut self.changes[number].0);
        self.pending
            .push((number, changes.len(), self.kind.write(process, &key, value)));
        let clock_ms = world.peers.machine(peer).clock_ms(began);
        // The response to a ban names no other peer.
        let holders = if self.kind.is_ban() { vec![peer] } else { members };
        changes.push(Change {
            value,
            peer,
            shown,
            began,
            ended: None,
            clock_ms,
            holders,
        });
        world.note(&format_args!("p{peer:02}: change {key} from {shown:?} to {value:?}"));
    }
}

impl Subject for Registers {
    fn name(&self) -> &'static str {
        match self.kind {
            Kind::Users => "users",
            Kind::Bans { .. } => "bans",
            Kind::Maintenance => "maintenance",
        }
    }

    fn act(&mut self, world: &mut World<'_>) -> Result<(), String> {
        if let Some(peer) = world.is_due(1_000).then(|| world.pick_peer()).flatten() {
            self.begin_change(world, peer);
        }
        self.pending
            .retain_mut(|(number, position, response)| match response.try_recv() {
                Ok((status, body)) => {
                    let change = &mut self.changes[*number].0[*position];
                    let unreached = body[if self.kind == Kind::Maintenance {
                        "warnings"
                    } else {
                        "unreached"
                    }]
                    .to_string();
                    let (key, peer, value) = (self.kind.key(*number), change.peer, change.value);
                    world.note(&format_args!(
                        "p{peer:02}: {key} to {value:?}: {status}, unreached: {unreached}"
                    ));
                    change
                        .holders
                        .retain(|peer| !unreached.contains(peer_id(*peer).as_str()));
                    change.ended = (status == 200).then(|| world.peers.elapsed());
                    false
                }
                Err(error) => error == TryRecvError::Empty,
            });
        Ok(())
    }

    fn check(&self, world: &World<'_>) -> Result<(), String> {
        let connected: Vec<usize> = world.connected().map(|(peer, _)| peer).collect();
        // A peer that starts with a clock after the end of a ban cannot know that this clock is wrong.
        let may_expire = self.kind == Kind::Bans { are_short: true } && world.faults.has_set_clock;
        let rules = Rules {
            removal_wins: self.kind == Kind::Users,
            // Once a clock was ahead, the bans that follow its ban have later times than any clock shows.
            later_wins: !self.kind.is_ban() || !world.faults.has_set_clock,
            is_connected: &|peer| connected.contains(&peer),
            was_wiped_since: &|peer, since| {
                world.peers.was_wiped_since(peer, since) || may_expire && world.peers.has_started_since(peer, since)
            },
            witness: world.peers.setup.witness.filter(|_| self.kind == Kind::Users),
        };
        if !self.pending.is_empty() {
            return Err("a request has no response".to_owned());
        }
        for (number, changes) in self.changes.iter().enumerate() {
            let key = self.kind.key(number);
            let value = world
                .agreed(|process| self.kind.read(process, &key))
                .map_err(|why| format!("{key}: {why}"))?;
            if let Some(value) = value.filter(|value| !changes.allow(*value, &rules)) {
                return Err(format!("{key} is {value:?} after these changes:{changes}"));
            }
        }
        Ok(())
    }

    fn begin_round(&mut self, world: &mut World<'_>) {
        for (number, changes) in self.changes.iter_mut().enumerate() {
            let value = world
                .serving()
                .next()
                .and_then(|(_, process)| self.kind.read(process, &self.kind.key(number)));
            let (ended, holders) = (world.peers.elapsed(), (0..world.peers.count()).collect());
            let began = ended.saturating_sub(Duration::from_millis(1));
            // No rule about clocks applies to it.
            changes.0 = vec![Change {
                value,
                peer: 0,
                shown: value,
                began,
                ended: Some(ended),
                clock_ms: u64::MAX,
                holders,
            }];
        }
    }
}
