//! The scenario for peers that are far from each other. Each reaches only the nodes of its own region.

use std::time::Duration;

use evenkeel::model::{PoolName, Verdict};
use evenkeel::sys::{self, Rng};
use evenkeel_core::view::{PickContext, PickRequest, View};
use serde_json::{Value, json};

use super::Violation;
use super::nodes::{self, NodeCondition};
use super::peers::Peers;
use super::setup::Setup;
use super::trace::Trace;

/// The region of each peer. The first three are the electors, and the other two are behind NAT.
const PEER_REGIONS: [&str; 5] = ["north", "north", "north", "east", "south"];
const EAST_PEER: usize = 3;
const SOUTH_PEER: usize = 4;
/// The round trips from the electors to the other peers, in milliseconds.
const DISTANCES_MS: [(usize, u64); 2] = [(EAST_PEER, 180), (SOUTH_PEER, 60)];
/// The region of each machine. The first three are nodes of the pool `web`, and the other two are servers.
const MACHINE_REGIONS: [&str; 5] = ["north", "east", "south", "east", "east"];
const FIRST_SERVER: usize = 3;

struct Run<'t> {
    peers: Peers,
    trace: &'t mut Trace,
}

/// Runs a simulation, records it in the trace, and returns the hash of the trace.
pub(super) fn simulate(seed: u64, trace: &mut Trace) -> Result<u64, Violation> {
    let setup = Setup {
        peers: PEER_REGIONS.len(),
        regions: PEER_REGIONS.to_vec(),
        is_wan: true,
        ..Setup::default()
    };
    let mut run = Run {
        peers: Peers::new(setup, MACHINE_REGIONS.len(), &mut Rng::from_seed(seed)),
        trace,
    };
    run.start()?;
    run.spill_to_the_nearest_region()?;
    run.ask_without_a_link()?;
    run.move_a_distant_node()?;
    run.cut_off_a_region()?;
    run.peers
        .restarted_part()
        .map_or(Ok(run.trace.number(run.peers.trace())), |part| Err(Violation(part)))
}

impl Run<'_> {
    fn start(&mut self) -> Result<(), Violation> {
        for (peer, own) in PEER_REGIONS.iter().enumerate() {
            let machines = MACHINE_REGIONS.iter().enumerate();
            machines.for_each(|(machine, region)| self.peers.nodes().set_cut(peer, machine, region != own));
            self.peers.start(peer);
        }
        for (peer, ms) in DISTANCES_MS {
            (0..EAST_PEER).for_each(|elector| self.peers.set_distance(elector, peer, Duration::from_millis(ms)));
        }
        self.peers.set_cut(EAST_PEER, SOUTH_PEER, true);
        self.peers.set_cut(SOUTH_PEER, EAST_PEER, true);
        self.wait_for("the first leader of peers without pools", 8, |peers| {
            peers
                .process(0)
                .is_some_and(|of| of.parts.context.state.load().election.committed.is_some())
        })?;
        self.call(0, "PUT", "/api/v1/catalog", &json!({ "desired": catalog() }))?;
        self.wait_for("all nodes are up", 30, |peers| {
            let is_up = |peer| {
                peers
                    .verdicts(peer)
                    .is_some_and(|of| of.into_values().eq([Verdict::Up; 4]))
            };
            peers.running().all(is_up)
        })
    }

    fn spill_to_the_nearest_region(&mut self) -> Result<(), Violation> {
        let pool: PoolName = "web".parse().expect("the name is valid");
        let request = PickRequest::one_of(&pool, PickContext::of([192, 0, 2, 1].into(), sys::now()));
        self.wait_for("the nearest region would take over", 5, |peers| {
            read_view(peers, |view| {
                view.region_order(&request)
                    .iter()
                    .map(|name| name.as_str())
                    .eq(["north", "south"])
            })
        })
    }

    fn ask_without_a_link(&mut self) -> Result<(), Violation> {
        let node = format!("/api/v1/nodes/{}", nodes::id(0));
        self.call(EAST_PEER, "POST", &format!("{node}/drain"), &json!({}))?;
        self.wait_for("all peers know the drain", 10, |peers| {
            let drains = |peer| {
                peers
                    .process(peer)?
                    .parts
                    .context
                    .view
                    .load()
                    .node(&nodes::id(0))?
                    .1
                    .drain_left()
            };
            peers.running().all(|peer| drains(peer).is_some())
        })?;
        let progress = &self.call(EAST_PEER, "GET", &node, &Value::Null)?["drain"];
        if progress["missing_peers"] != json!([]) {
            return Err(Violation(format!(
                "a peer without a link to the other one cannot ask it: {progress}"
            )));
        }
        self.call(EAST_PEER, "POST", &format!("{node}/undrain"), &Value::Null)
            .map(drop)
    }

    fn move_a_distant_node(&mut self) -> Result<(), Violation> {
        self.peers.nodes().set(FIRST_SERVER, NodeCondition::Refuses);
        let id = "moving".parse().expect("the name is valid");
        let has_moved = |view: &View| {
            view.node(&id)
                .is_some_and(|(_, of)| of.is_usable() && of.addresses == [nodes::address(FIRST_SERVER + 1)])
        };
        self.wait_for("the node of another region is up on its spare server", 60, |peers| {
            read_view(peers, has_moved)
        })
    }

    fn cut_off_a_region(&mut self) -> Result<(), Violation> {
        let shifts = |peers: &Peers| read_view(peers, |view| view.regions().shifts().len());
        for (is_cut, what, limit_s) in [
            (true, "a silent region is shifted", 90),
            (false, "its shift has ended", 20),
        ] {
            for elector in 0..EAST_PEER {
                self.peers.set_cut(elector, EAST_PEER, is_cut);
                self.peers.set_cut(EAST_PEER, elector, is_cut);
            }
            self.wait_for(what, limit_s, |peers| shifts(peers) == usize::from(is_cut))?;
        }
        Ok(())
    }

    /// Sends a request to the API of a peer, and returns the body of its successful response.
    fn call(&mut self, peer: usize, method: &str, path: &str, body: &Value) -> Result<Value, Violation> {
        let mut pending = self
            .peers
            .process(peer)
            .expect("all peers run")
            .call(method, path, body);
        let mut response = None;
        self.wait_for(&format!("{method} {path}"), 15, |_| {
            response = pending.try_recv().ok();
            response.is_some()
        })?;
        match response {
            Some((200..300, body)) => Ok(body),
            other => Err(Violation(format!("{method} {path}: {other:?}"))),
        }
    }

    fn wait_for(&mut self, what: &str, limit_s: u64, mut holds: impl FnMut(&Peers) -> bool) -> Result<(), Violation> {
        let began = self.peers.elapsed();
        while !holds(&self.peers) {
            if self.peers.elapsed() > began + Duration::from_secs(limit_s) {
                return Err(Violation(format!("waited {limit_s} s in vain for this: {what}")));
            }
            (0..10).for_each(|_| self.peers.step());
        }
        self.trace
            .figure(&format!("{what}, ms"), &(self.peers.elapsed() - began).as_millis());
        Ok(())
    }
}

/// Reads the view of the first peer.
fn read_view<T>(peers: &Peers, read: impl FnOnce(&View) -> T) -> T {
    read(&peers.process(0).expect("all peers run").parts.context.view.load())
}

fn catalog() -> Value {
    let machine =
        |id: String, at: usize| json!({ "id": id, "address": nodes::address(at), "region": MACHINE_REGIONS[at] });
    let web: Vec<Value> = (0..FIRST_SERVER)
        .map(|at| machine(nodes::id(at).to_string(), at))
        .collect();
    let servers: Vec<Value> = (FIRST_SERVER..MACHINE_REGIONS.len())
        .map(|at| machine(format!("s{at}"), at))
        .collect();
    let mut moving = machine("moving".to_owned(), FIRST_SERVER);
    moving["server"] = servers[0]["id"].clone();
    let moving = json!({ "name": "moving", "failover": { "driver": "static" }, "node": [moving] });
    json!({ "server": servers, "pool": [{ "name": "web", "node": web }, moving] })
}
