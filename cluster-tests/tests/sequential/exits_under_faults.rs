//! Exit nodes in several countries while containers restart, servers fail and leaders die. No client uses an exit in
//! another country, every country with a working server is served again, no node moves without a fault, and scaling
//! starts and stops none. `src/control/failover/tests/exits.rs` simulates the same for many hours.
//!
//! `EVENKEEL_SOAK=1` runs the test for 30 minutes with random faults; `FAULTS_SEED` repeats their order.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use cluster_tests::docker::Engine;
use cluster_tests::environment::{is_soak, variable};
use cluster_tests::loopback::Loopback;
use cluster_tests::node::NodeProcess;
use cluster_tests::peer::{Peer, evenkeel};
use cluster_tests::raw::RawClient;
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{StopOnDrop, pause, wait_for};
use cluster_tests::{binary, ports, report};
use evenkeel::sys::{self, Rng};
use serde_json::Value;

const COUNTRIES: [&str; 3] = ["fr", "de", "jp"];
const PEERS: usize = 3;
/// Maximum time after a fault until every country with a working server is served again.
const SERVED_AGAIN_MAX: Duration = Duration::from_secs(60);
/// Pause between two faults of the long run. Nearly every fault moves a node, and a node moves at most 60 times an
/// hour.
const BETWEEN_FAULTS: Duration = Duration::from_secs(25);
/// Time after the last fault in which no node may move.
const QUIET: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// Kills all containers and starts them in another order.
    Restart,
    /// Kills a server and the container that uses it, and restarts the server that failed before.
    Server,
    /// Kills the leader, and restarts it once every country is served.
    Leader,
}

struct Deployment<'e> {
    engine: &'e Engine,
    loopback: Loopback,
    sections: Vec<String>,
    peers: Vec<Option<Peer>>,
    /// Servers by id, for example `fr-a`.
    servers: BTreeMap<String, NodeProcess>,
    failed_server: Option<String>,
    /// Number of faults that stopped the exit of each country. Each one is a reason to move it once.
    exits_stopped: BTreeMap<&'static str, usize>,
    /// All plans that have ended, by id. The API lists only the last ones.
    ended_plans: BTreeMap<String, Value>,
    rng: Rng,
}

fn node_id(country: &str) -> String {
    format!("{country}-{}", std::process::id())
}

impl<'e> Deployment<'e> {
    fn start(engine: &'e Engine, traffic: &[SocketAddr], rng: Rng) -> Self {
        let servers: BTreeMap<String, NodeProcess> = COUNTRIES
            .iter()
            .flat_map(|country| ["a", "b"].map(|letter| format!("{country}-{letter}")))
            .map(|id| (id.clone(), NodeProcess::start(&id)))
            .collect();
        let mut catalog = format!(
            r#"[[driver]]
name = "exits"
type = "docker"
image = {:?}
port = 8000
stop_timeout = "1s"
command = ["--name", "{{node}}", "--listen", "0.0.0.0:8000"]
[[pool]]
name = "exits"
health = {{ type = "http", path = "/health", interval = "250ms", timeout = "500ms", rise = 1, fall = 2 }}
failover = {{ driver = "exits", cooldown = "0s", moves_per_hour = 60, down_for = "3s", verify_timeout = "10s" }}
scaling = {{ driver = "exits", down_for = "5s", cooldown_out = "0s", cooldown_in = "0s" }}
"#,
            engine.image()
        );
        for country in COUNTRIES {
            let id = node_id(country);
            let (name, label) = (format!("{id}-first"), format!("evenkeel.node={id}"));
            let run = ["run", "--detach", "--name", &name, "--label", &label];
            let node = [engine.image(), "--name", &id, "--listen", "0.0.0.0:8000"];
            let container = engine.run(run.into_iter().chain(node)).trim().to_owned();
            let ip = engine.inspect(&container)["NetworkSettings"]["IPAddress"]
                .as_str()
                .expect("the container has an address")
                .to_owned();
            catalog += &format!(
                r#"
                [[pool.node]]
                id = {id:?}
                address = "{ip}:8000"
                region = {country:?}
                server = "{country}-a"
                "#
            );
        }
        for (id, server) in &servers {
            let country = &id[..2];
            catalog += &format!(
                r#"
                [[server]]
                id = {id:?}
                region = {country:?}
                address = "{}"
                "#,
                server.address()
            );
        }
        for country in COUNTRIES {
            catalog += &format!(
                r#"
                [[route]]
                name = {country:?}
                when = {{ host = "{country}.test" }}
                then = {{ pool = "exits", region = {country:?}, strict = true }}
                "#
            );
        }
        let sections: Vec<String> = traffic
            .iter()
            .map(|at| {
                format!(
                    r#"
                    [api]
                    listen = "127.0.0.1:0"

                    [[listener]]
                    name = "exits"
                    listen = "{at}"
                    pool = "exits"
                    {catalog}
                    "#
                )
            })
            .collect();
        let loopback = Loopback::new(PEERS).with_short_timers();
        let spawned: Vec<_> = sections
            .iter()
            .enumerate()
            .map(|(at, of)| loopback.spawn(at, &binary::evenkeel(), of))
            .collect();
        let peers = spawned
            .into_iter()
            .map(|process| Some(Peer::await_ready_of(process)))
            .collect();
        let (exits_stopped, ended_plans) = (BTreeMap::new(), BTreeMap::new());
        Self {
            engine,
            loopback,
            sections,
            peers,
            servers,
            failed_server: None,
            exits_stopped,
            ended_plans,
            rng,
        }
    }

    fn running(&self) -> impl Iterator<Item = &Peer> {
        self.peers.iter().flatten()
    }

    fn status(&self) -> Value {
        self.running()
            .next()
            .expect("at least one peer runs")
            .json("/api/v1/failover")
    }

    /// Moves each exit once, so that the driver replaces the container that the test has started with one of its own.
    fn hand_over_to_driver(&mut self) {
        let url = format!(
            "http://{}",
            self.running().next().expect("at least one peer runs").api()
        );
        for country in COUNTRIES {
            *self.exits_stopped.entry(country).or_default() += 1;
            let (node, spare) = (node_id(country), format!("{country}-b"));
            wait_for("the exit to be moved", SERVED_AGAIN_MAX, || {
                self.record_plans()?;
                let is_move = |plan: &Value| plan["node"] == node && plan["outcome"] == "done";
                if self.ended_plans.values().any(is_move) {
                    return Some(());
                }
                // The leader refuses the move until it has heard of a driver, and once the node is on its spare.
                evenkeel(&["failover", "move", &node, "--to", &spare, "--api", &url], &[]);
                None
            });
        }
    }

    fn cause(&mut self, fault: Fault) {
        match fault {
            Fault::Restart => self.restart_containers(),
            Fault::Server => self.fail_server(),
            Fault::Leader => self.kill_leader(),
        }
    }

    fn restart_containers(&mut self) {
        for country in COUNTRIES {
            *self.exits_stopped.entry(country).or_default() += 1;
        }
        let all = COUNTRIES
            .iter()
            .flat_map(|country| self.engine.containers(&node_id(country)));
        let mut running: Vec<String> = all
            .filter(|container| container.state == "running")
            .map(|container| container.id)
            .collect();
        // These commands may fail, because a plan may remove a container at any time.
        self.engine
            .try_run(["kill".to_owned()].into_iter().chain(running.iter().cloned()));
        while !running.is_empty() {
            let container = running.swap_remove(self.rng.below(running.len()));
            self.engine.try_run(["start".to_owned(), container]);
        }
    }

    fn fail_server(&mut self) {
        if let Some(previous) = self.failed_server.take() {
            self.servers.get_mut(&previous).expect("the server exists").restart();
        }
        let country = COUNTRIES[self.rng.below(COUNTRIES.len())];
        *self.exits_stopped.entry(country).or_default() += 1;
        let response = self
            .running()
            .next()
            .expect("at least one peer runs")
            .json(&format!("/api/v1/nodes/{}", node_id(country)));
        let server = response["server"].as_str().expect("a node has a server").to_owned();
        self.servers.get_mut(&server).expect("the server exists").kill();
        for container in self.engine.containers(&node_id(country)) {
            self.engine.try_run(["kill", &container.id]);
        }
        self.failed_server = Some(server);
    }

    fn kill_leader(&mut self) {
        let find_leader = || {
            let id = self.running().next()?.json("/api/v1/leader")["leader"]["id"]
                .as_str()?
                .to_owned();
            (0..PEERS).find(|&peer| self.peers[peer].is_some() && self.loopback.id(peer) == id)
        };
        let (leader, _) = wait_for("a leader", SERVED_AGAIN_MAX, find_leader);
        self.peers[leader].take().expect("the leader runs").process().kill();
    }

    /// Waits until every running peer serves every country, and then restarts the peers that do not run.
    #[track_caller]
    fn recover(&mut self, fault: Fault) -> Duration {
        let is_served = |peer: &Peer| {
            COUNTRIES
                .iter()
                .all(|country| find_exit(peer.listener("exits"), country).is_some())
        };
        let what = format!("every country to be served after {fault:?}");
        let (_, took) = wait_for(&what, SERVED_AGAIN_MAX, || self.running().all(is_served).then_some(()));
        for peer in 0..PEERS {
            if self.peers[peer].is_none() {
                let process = self.loopback.spawn(peer, &binary::evenkeel(), &self.sections[peer]);
                self.peers[peer] = Some(Peer::await_ready_of(process));
            }
        }
        took
    }
}

impl Deployment<'_> {
    /// Records the plans that have ended. Returns `None` if another one is running.
    fn record_plans(&mut self) -> Option<()> {
        let status = self.status();
        let ended = status["attempts"].as_array()?.iter();
        self.ended_plans
            .extend(ended.map(|plan| (plan["intent"].to_string(), plan.clone())));
        status["plans"].as_array()?.is_empty().then_some(())
    }

    /// Checks that scaling did nothing, because the load is low and constant, and that each exit moved at most once for
    /// each fault that stopped it.
    fn assert_no_oscillation(&self) {
        let of_scaling = self.ended_plans.values().find(|plan| plan["plan"] != "move");
        assert_eq!(of_scaling, None, "scaling must not react to faults");
        for country in COUNTRIES {
            let is_move = |plan: &&Value| plan["node"] == node_id(country) && plan["outcome"] == "done";
            let moves = self.ended_plans.values().filter(is_move).count();
            let faults = self.exits_stopped.get(country).copied().unwrap_or_default();
            report::line(&format!("{country}: {moves} moves after {faults} faults"));
            assert!(
                moves <= faults,
                "the exit of {country} moved {moves} times after {faults} faults"
            );
        }
    }
}

/// Returns the name of the exit that serves a client of this country; `None` if the request fails.
fn find_exit(address: SocketAddr, country: &str) -> Option<String> {
    let mut client = RawClient::try_connect(address).ok()?;
    let request = format!("GET / HTTP/1.1\r\nHost: {country}.test\r\nConnection: close\r\n\r\n");
    client
        .request(&request)
        .ok()
        .filter(|response| response.status == 200)
        .map(|response| response.text().trim().to_owned())
}

#[test]
#[ignore = "system: needs docker"]
fn clients_use_only_exits_in_their_country_despite_faults() {
    run_beside_others(|| {
        let engine = Engine::here();
        let seed = variable("FAULTS_SEED")
            .and_then(|seed| seed.to_str()?.parse().ok())
            .unwrap_or(sys::wall_now_ms());
        report::figure("FAULTS_SEED", seed);
        let addresses: Vec<SocketAddr> = (0..PEERS).map(|_| ports::free()).collect();
        let mut deployment = Deployment::start(&engine, &addresses, Rng::from_seed(seed));
        deployment.recover(Fault::Restart);
        deployment.hand_over_to_driver();
        deployment.recover(Fault::Restart);

        let (stopped, response_count, wrong_exits) =
            (AtomicBool::new(false), AtomicUsize::new(0), Mutex::new(Vec::new()));
        let mut recovery_times = Vec::new();
        let began = sys::now();
        thread::scope(|scope| {
            let _stop = StopOnDrop(&stopped);
            for country in COUNTRIES {
                for &address in &addresses {
                    let (stopped, response_count, wrong_exits) = (&stopped, &response_count, &wrong_exits);
                    scope.spawn(move || {
                        while !stopped.load(Relaxed) {
                            match find_exit(address, country) {
                                Some(name) if name.starts_with(country) => drop(response_count.fetch_add(1, Relaxed)),
                                Some(name) => {
                                    let exit =
                                        format!("{country} left from {name} {:?} after the start", began.elapsed());
                                    wrong_exits.lock().expect("no client panics").push(exit);
                                }
                                None => {}
                            }
                            pause(Duration::from_millis(50));
                        }
                    });
                }
            }
            let mut faults = [Fault::Restart, Fault::Server, Fault::Restart, Fault::Leader].into_iter();
            while let Some(fault) = next_fault(&mut faults, began, &mut deployment.rng) {
                deployment.cause(fault);
                let took = deployment.recover(fault);
                // A plan may still be cleaning up.
                let _ = deployment.record_plans();
                report::line(&format!(
                    "{:?}: {fault:?}, served again after {took:?}",
                    began.elapsed()
                ));
                recovery_times.push(took);
            }
            wait_for("the last plan to end", SERVED_AGAIN_MAX, || deployment.record_plans());
            let before = deployment.ended_plans.clone();
            pause(QUIET);
            assert_eq!(deployment.record_plans(), Some(()), "no plan may begin without a fault");
            assert_eq!(deployment.ended_plans, before, "no node may move without a fault");
            deployment.assert_no_oscillation();
        });
        recovery_times.sort_unstable();
        report::figure("faults", recovery_times.len());
        report::figure(
            "time until requests are served again, median",
            format!("{:?}", recovery_times[recovery_times.len() / 2]),
        );
        report::figure(
            "time until requests are served again, worst",
            format!("{:?}", recovery_times[recovery_times.len() - 1]),
        );
        report::figure("responses", response_count.load(Relaxed));
        assert!(response_count.load(Relaxed) > 100);
        let wrong_exits = wrong_exits.into_inner().expect("no client panics");
        assert!(
            wrong_exits.is_empty(),
            "{} responses came from another country, the first: {:?}",
            wrong_exits.len(),
            wrong_exits.first()
        );
    });
}

/// Returns the next fault: the given ones first, then random ones for 30 minutes in the long run.
fn next_fault(faults: &mut impl Iterator<Item = Fault>, began: Instant, rng: &mut Rng) -> Option<Fault> {
    let is_over = !is_soak() || began.elapsed() > Duration::from_secs(30 * 60);
    let random = || {
        pause(BETWEEN_FAULTS);
        [Fault::Restart, Fault::Server, Fault::Leader][rng.below(3)]
    };
    faults.next().or_else(|| (!is_over).then(random))
}
