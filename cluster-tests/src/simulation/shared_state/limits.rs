//! Clients below a limit of the cluster pass, and lists of clients follow their files.

use std::fs;
use std::net::{IpAddr, Ipv4Addr};

use evenkeel::sys;
use evenkeel_core::rate_limit::{CounterScope, LimitKey};

use super::{Subject, World};

/// Number of requests in a round that may be rejected, which are those of one second.
const REJECTED_MAX: u32 = 50;

/// A client that sends 50 requests a second to the floating address, whose route allows 60.
#[derive(Default)]
pub(super) struct RateLimit {
    rejected: u32,
}

impl Subject for RateLimit {
    fn name(&self) -> &'static str {
        "limits"
    }

    fn act(&mut self, world: &mut World<'_>) -> Result<(), String> {
        let holder = world.peers.segment.client_target(world.peers.now());
        let Some((holder, process)) = holder.and_then(|peer| Some((peer, world.peers.responsive(peer)?))) else {
            return Ok(());
        };
        let is_rejected = process.enter(|parts| {
            parts.context.view.load().routes().entries().iter().any(|entry| {
                let scope = CounterScope::Route(entry.name_hash());
                let limit = entry.route.then.rate_limit.as_ref();
                limit.is_some_and(|limit| {
                    parts
                        .limits
                        .limiter
                        .pass(scope, limit, LimitKey::All, sys::now())
                        .is_err()
                })
            })
        });
        self.rejected += u32::from(is_rejected);
        match self.rejected > REJECTED_MAX {
            true => Err(format!(
                "{} requests below the limit were rejected, the last by p{holder:02}",
                self.rejected
            )),
            false => Ok(()),
        }
    }

    fn check(&self, _: &World<'_>) -> Result<(), String> {
        Ok(())
    }

    fn begin_round(&mut self, _: &mut World<'_>) {
        self.rejected = 0;
    }
}

/// A list with one client. Each machine has the same file.
pub(super) struct List {
    client: Ipv4Addr,
}

impl List {
    pub(super) fn new(world: &World<'_>) -> Self {
        let list = Self {
            client: Ipv4Addr::new(198, 18, 0, 1),
        };
        list.write(world);
        list
    }

    fn write(&self, world: &World<'_>) {
        for peer in 0..world.peers.count() {
            fs::write(world.peers.machine(peer).list_file(), self.client.to_string()).expect("can write the list");
        }
    }
}

impl Subject for List {
    fn name(&self) -> &'static str {
        "lists"
    }

    fn act(&mut self, world: &mut World<'_>) -> Result<(), String> {
        if world.is_due(4_000) {
            self.client = Ipv4Addr::from_bits(self.client.to_bits() + 1);
            world.note(&format_args!("the list has {}", self.client));
            self.write(world);
        }
        Ok(())
    }

    fn check(&self, world: &World<'_>) -> Result<(), String> {
        let (name, client) = ("blocked".parse().expect("the name is valid"), IpAddr::from(self.client));
        match world
            .serving()
            .find(|(_, of)| !of.parts.context.view.load().client_lists().contains(&name, client))
        {
            Some((peer, _)) => Err(format!("p{peer:02} lacks {client}")),
            None => Ok(()),
        }
    }
}
