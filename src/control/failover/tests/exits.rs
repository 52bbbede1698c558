//! Exit nodes in several countries for hours of simulated time, while servers fail and recover, containers restart
//! and leaders die. Countries are strict: a node may only run on servers of its own country.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use evenkeel_core::sys::Rng;
use evenkeel_driver::DriverAction;
use serde_json::{Value, json};

use super::world::{TICK_INTERVAL, World};

const COUNTRIES: [&str; 4] = ["fr", "de", "jp", "br"];
const SERVERS: usize = 4;
/// Active connections of each country. Those of the first one need three nodes, by the default of 50 for each node.
const CONNECTIONS: [u32; 4] = [110, 5, 20, 0];
const STEP: Duration = Duration::from_secs(1);
/// Time between two failures of servers. Each country has one in an hour, because a node may move three times an hour.
const BETWEEN_FAILURES: Duration = Duration::from_secs(900);
/// Time until a failed server works again.
const SERVER_FAILS_FOR: Duration = Duration::from_secs(2_400);
const CONTAINER_RESTARTS_FOR: Duration = Duration::from_secs(5);
const DOWN_FOR: Duration = Duration::from_secs(10);
/// Longest time without a node in a country that has working servers: `down_for`, and a `cooldown` of 5 minutes if the
/// first move fails on another server. The rest is for a new leader.
const UNSERVED_MAX: Duration = Duration::from_secs(DOWN_FOR.as_secs() + 300 + 10);

struct Exits {
    world: World,
    rng: Rng,
    /// Addresses that do not work until a time.
    failed: Vec<(Instant, String)>,
    /// Number of server failures of each node.
    failures: BTreeMap<String, usize>,
    /// Time since which countries have had no usable node.
    unserved: BTreeMap<&'static str, Instant>,
}

impl Exits {
    fn new(seed: u64) -> Self {
        let address = |country: usize, server: usize| format!("10.0.{country}.{server}:80");
        let countries = || COUNTRIES.iter().enumerate();
        let nodes = countries().map(|(at, country)| {
            let (id, server) = (format!("{country}-1"), format!("{country}-s0"));
            json!({ "id": id, "address": address(at, 0), "region": country, "server": server })
        });
        let servers = countries().flat_map(|(at, country)| {
            (0..SERVERS).map(move |server| {
                json!({ "id": format!("{country}-s{server}"), "region": country, "address": address(at, server) })
            })
        });
        let world = World::new(&json!({
            "pool": [{
                "name": "exits",
                "failover": { "driver": "vpn", "down_for": format!("{}s", DOWN_FOR.as_secs()) },
                "scaling": { "driver": "vpn" },
                "node": nodes.collect::<Vec<Value>>(),
            }],
            "server": servers.collect::<Vec<Value>>(),
        }));
        let (failed, failures, unserved) = (Vec::new(), BTreeMap::new(), BTreeMap::new());
        Self {
            world,
            rng: Rng::from_seed(seed),
            failed,
            failures,
            unserved,
        }
    }

    /// Returns the nodes of a country, each with its address.
    fn nodes_of(&self, country: &str) -> Vec<(String, String)> {
        let ids = self.world.node_ids().into_iter();
        let server = |id: &str| {
            self.world
                .server(id)
                .map(|server| server.to_string())
                .unwrap_or_default()
        };
        let of_country = ids.filter(|id| server(id).starts_with(country));
        of_country.map(|id| (id.clone(), self.world.address(&id))).collect()
    }

    fn is_working(&self, address: &str) -> bool {
        !self.world.dead.contains(address) && !self.world.deaf.contains(address)
    }

    fn fail(&mut self, address: String, lasts: Duration, is_deaf: bool) {
        let addresses = if is_deaf {
            &mut self.world.deaf
        } else {
            &mut self.world.dead
        };
        addresses.insert(address.clone());
        self.failed.push((self.world.now + lasts, address));
    }

    /// Fails the server of a node, and sometimes also another server, which still accepts connections, so that the node
    /// moves there in vain.
    fn fail_server(&mut self, country: &str) {
        let nodes = self.nodes_of(country);
        let (id, address) = nodes[self.rng.below(nodes.len())].clone();
        let is_deaf = self.rng.below(3) == 0;
        self.fail(address.clone(), SERVER_FAILS_FOR, is_deaf);
        *self.failures.entry(id).or_default() += 1;
        let at = COUNTRIES.iter().position(|of| *of == country).expect("a country");
        let other = format!("10.0.{at}.{}:80", self.rng.below(SERVERS));
        let is_free = nodes.iter().all(|(_, used)| *used != other);
        if is_free && self.rng.below(2) == 0 {
            self.fail(other, SERVER_FAILS_FOR, true);
        }
    }

    fn step(&mut self) {
        let now = self.world.now;
        let (over, failed): (Vec<_>, Vec<_>) = std::mem::take(&mut self.failed)
            .into_iter()
            .partition(|(until, _)| *until <= now);
        self.failed = failed;
        for (_, address) in over {
            if self.failed.iter().all(|(_, failed)| *failed != address) {
                self.world.dead.remove(&address);
                self.world.deaf.remove(&address);
            }
        }
        for (country, connections) in COUNTRIES.iter().zip(CONNECTIONS) {
            let nodes = self.nodes_of(country);
            let (working, failed): (Vec<_>, Vec<_>) =
                nodes.into_iter().partition(|(_, address)| self.is_working(address));
            let share = connections / u32::try_from(working.len().max(1)).expect("a few nodes");
            self.world
                .connections
                .extend(working.iter().map(|(id, _)| (id.clone(), share)));
            self.world.connections.extend(failed.into_iter().map(|(id, _)| (id, 0)));
            if !working.is_empty() {
                self.unserved.remove(country);
                continue;
            }
            let since = *self.unserved.entry(country).or_insert(now);
            assert!(
                now - since <= UNSERVED_MAX,
                "{country} has no exit for {:?}",
                now - since
            );
        }
        self.world.pass(STEP - TICK_INTERVAL);
        self.world.look();
        for id in self.world.node_ids() {
            let (server, country) = (self.world.server(&id).expect("a server"), self.country_of(&id));
            assert!(
                server.as_str().starts_with(&country),
                "{id} of {country} is on {server}"
            );
        }
    }

    /// Returns the country in which a node was configured or started.
    fn country_of(&self, id: &str) -> String {
        let managed = &self.world.body.managed;
        let started = managed.started.get(id).map(|started| &started.region);
        let starting = || {
            managed
                .plans
                .values()
                .find(|plan| plan.node.as_str() == id)
                .map(|plan| &plan.region)
        };
        started
            .or_else(starting)
            .map_or_else(|| id[..2].to_owned(), ToString::to_string)
    }
}

#[test]
fn every_country_keeps_its_own_exits_through_many_faults() {
    let (seeds, hours) = if evenkeel_testing::is_soak() { (2, 6) } else { (1, 2) };
    for seed in 1..=seeds {
        let mut exits = Exits::new(seed);
        let begin = exits.world.now;
        let mut failure_at = begin + BETWEEN_FAILURES;
        for number in 0.. {
            while exits.world.now < failure_at {
                exits.step();
                if exits.rng.below(600) == 0 {
                    exits.world.elect();
                }
                if exits.rng.below(1_200) == 0 {
                    let all = exits.world.node_ids();
                    all.iter()
                        .for_each(|id| exits.fail(exits.world.address(id), CONTAINER_RESTARTS_FOR, false));
                }
            }
            if exits.world.now - begin > Duration::from_secs(hours * 3_600) {
                break;
            }
            exits.fail_server(COUNTRIES[number % COUNTRIES.len()]);
            failure_at += BETWEEN_FAILURES;
        }
        assert_plans(&exits);
        assert!(exits.world.deaths > 2 && exits.failures.values().sum::<usize>() >= 2 * COUNTRIES.len());
    }
}

/// Checks that nodes moved only because of failures, and that the constant load started the nodes that it needs once.
fn assert_plans(exits: &Exits) {
    let count = |action| exits.world.hand.starts.keys().filter(|(_, of)| *of == action).count();
    assert_eq!((count(DriverAction::Start), count(DriverAction::Stop)), (2, 0));
    let moves = |id: &str| {
        let effects = exits
            .world
            .hand
            .effects
            .iter()
            .filter(|effect| effect.action == DriverAction::Switch);
        let plans = effects
            .filter(|effect| effect.node.id.as_str() == id)
            .map(|effect| effect.plan_id);
        plans.collect::<BTreeSet<_>>().len()
    };
    for id in exits.world.node_ids() {
        let failures = exits.failures.get(&id).copied().unwrap_or_default();
        // One move for each failure, and another one if the node moved to the other failed server first.
        assert!(
            (failures..=2 * failures).contains(&moves(&id)),
            "{id}: {} moves after {failures} failures",
            moves(&id)
        );
    }
}
