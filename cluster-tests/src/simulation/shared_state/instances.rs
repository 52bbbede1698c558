//! An instance that renews its lease is listed, and one that has ended it stays away, although its port is open.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::oneshot::error::TryRecvError;

use super::{INSTANCE_NODE, Phase, Subject, World};
use crate::simulation::process::{PendingResponse, Process};
use crate::simulation::{nodes, random_time};

const PATH: &str = "/api/v1/pools/apps/nodes/self";
/// The port of the instance that stays. It renews its lease at the first peer.
const LIVING: u16 = 9_000;
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3);
/// Shortest and longest time for which any other instance stays.
const STAY_MS: (usize, usize) = (100, 4_000);

#[derive(Default)]
pub(super) struct Instances {
    renews_at: Duration,
    last_port: u16,
    /// The instances that are registered, each with the time at which it tries to leave.
    staying: Vec<(u16, Duration)>,
    leaving: Vec<(Departure, PendingResponse)>,
    /// The confirmed departures.
    left: Vec<Departure>,
}

#[derive(Clone, Copy, Debug)]
struct Departure {
    port: u16,
    peer: usize,
    at: Duration,
}

fn register(process: &Process, port: u16, ttl: &str) {
    process.call(
        "PUT",
        PATH,
        &json!({ "address": nodes::address(INSTANCE_NODE).ip(), "port": port, "ttl": ttl }),
    );
}

fn listed_ports(process: &Process) -> BTreeSet<u16> {
    let instances = process.enter(|parts| parts.discovery.instances());
    instances
        .into_iter()
        .filter_map(|instance| Some(instance.address?.port))
        .collect()
}

impl Subject for Instances {
    fn name(&self) -> &'static str {
        "instances"
    }

    fn act(&mut self, world: &mut World<'_>) -> Result<(), String> {
        let now = world.peers.elapsed();
        if let Some(process) = world.peers.responsive(0).filter(|_| self.renews_at <= now) {
            self.renews_at = now + RENEWAL_INTERVAL;
            register(process, LIVING, "9s");
        }
        if let Some(peer) = world.is_due(2_000).then(|| world.pick_peer()).flatten() {
            self.last_port = self.last_port.max(LIVING) + 1;
            world.note(&format_args!("p{peer:02}: register {}", self.last_port));
            world
                .peers
                .process(peer)
                .iter()
                .for_each(|process| register(process, self.last_port, "1h"));
            self.staying
                .push((self.last_port, now + random_time(&mut world.rng, STAY_MS)));
        }
        if let Some(index) = self.staying.iter().position(|(_, at)| *at <= now)
            && let Some(peer) = world.pick_peer()
        {
            let (port, _) = self.staying.swap_remove(index);
            world.note(&format_args!("p{peer:02}: deregister {port}"));
            let path = format!("{PATH}?address={}&port={port}", nodes::address(INSTANCE_NODE).ip());
            let process = world.peers.process(peer);
            // If the peer has not seen the registration, the clocks decide.
            let must_win = !world.faults.has_set_clock || process.is_some_and(|of| listed_ports(of).contains(&port));
            let response = process
                .map(|process| process.call("DELETE", &path, &Value::Null))
                .filter(|_| must_win);
            self.leaving
                .extend(response.map(|response| (Departure { port, peer, at: now }, response)));
        }
        self.leaving
            .retain_mut(|(departure, response)| match response.try_recv() {
                Ok((status, body)) => {
                    world.note(&format_args!("{departure:?}: {status}, removed: {}", body["removed"]));
                    self.left.extend((body["removed"] == true).then_some(*departure));
                    false
                }
                Err(error) => error == TryRecvError::Empty,
            });
        Ok(())
    }

    fn check(&self, world: &World<'_>) -> Result<(), String> {
        let connected: Vec<usize> = world.connected().map(|(peer, _)| peer).collect();
        let is_known = |of: &&Departure| connected.contains(&of.peer) && !world.peers.was_wiped_since(of.peer, of.at);
        for (peer, process) in world.connected() {
            let ports = listed_ports(process);
            if let Some(departure) = self.left.iter().filter(is_known).find(|of| ports.contains(&of.port)) {
                return Err(format!("p{peer:02} lists an instance after {departure:?}"));
            }
            if connected.contains(&0) && !ports.contains(&LIVING) {
                return Err(format!("p{peer:02} lacks the living instance"));
            }
        }
        // While the node of the instances is down, each peer drops those of dead peers in its own time.
        if world.phase == Phase::Healed || world.peers.nodes().is_up_at(nodes::address(INSTANCE_NODE)) {
            world.agreed(|process| listed_ports(process).contains(&LIVING))?;
        }
        Ok(())
    }
}
