//! Tests that traffic continues while supervised tasks of a peer are killed under load, and that each task is
//! restarted. The peer is embedded in the test program.
//!
//! No request fails while the tasks for health checks, routing state or the API are down. A killed worker of the data
//! plane closes its own connections only, and new connections are served.

use std::time::{Duration, Instant};

use cluster_tests::load::{Load, LoadStatistics, Outcome, Plan, failures};
use cluster_tests::node::{Behavior, TestNode};
use cluster_tests::pattern::Pattern;
use cluster_tests::peer::write_settings;
use cluster_tests::procfs;
use cluster_tests::raw::RawClient;
use cluster_tests::report;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::time_limit::assert_in_time;
use cluster_tests::turns::{run_alone, run_beside_others};
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for, wait_until};
use evenkeel::config::{self, SettingsSources};
use evenkeel::sys;
use serde_json::Value;
use tempfile::TempDir;
use tokio::runtime::Runtime;

/// Limit of the time until a killed task works again. Its first restart is delayed by 0.1 s, its second by 0.2 s. The
/// faster one counts, because the machine may stand still.
const RESTARTED_WITHIN: Duration = Duration::from_secs(2);

/// Peer that runs in this process.
struct Embedded {
    running: Option<evenkeel::Peer>,
    /// Runtime on which the peer starts and stops.
    runtime: Runtime,
    /// Data folder of the peer.
    _folder: TempDir,
}

impl Embedded {
    fn start(settings: &Settings) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let file = write_settings(
            folder.path(),
            &settings.clone().with_data_folder(folder.path()).evenkeel_toml(),
        );
        let loaded = config::load(&SettingsSources {
            file: Some(file),
            ..SettingsSources::default()
        })
        .expect("settings of a test");
        let runtime = Runtime::new().expect("a runtime starts");
        let running = runtime.block_on(async {
            let running = evenkeel::start(loaded.settings).await.expect("a peer starts");
            running.handles().readiness.settled().await;
            running
        });
        Self {
            running: Some(running),
            runtime,
            _folder: folder,
        }
    }

    fn running(&self) -> &evenkeel::Peer {
        self.running.as_ref().expect("the peer runs until it is stopped")
    }

    fn web(&self) -> std::net::SocketAddr {
        self.running().handles().listeners.now()[0].address
    }

    /// Returns the names of the supervised tasks.
    fn task_names(&self) -> Vec<String> {
        self.running()
            .handles()
            .children
            .children()
            .into_iter()
            .map(|task| task.name)
            .collect()
    }

    fn kill(&self, task: &str) {
        assert!(
            self.runtime.block_on(self.running().peer().kill(task)),
            "{task} was running"
        );
    }

    /// Returns the response of `/api/health/detailed`, or `None` while the API is down.
    fn health(&self) -> Option<Value> {
        let mut client = RawClient::try_connect(self.running().api_address()?).ok()?;
        let request = "GET /api/health/detailed HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
        serde_json::from_slice(&client.request(request).ok()?.body).ok()
    }

    /// Waits until the API shows that the task runs after this many restarts, and that the peer is healthy.
    fn wait_for_restart(&self, task: &str, restarts: u64) -> Duration {
        let find_restarted = || {
            let health = self.health()?;
            let status = health["children"]
                .as_array()?
                .iter()
                .find(|child| child["name"] == task)?;
            let is_restarted = status["state"] == "running" && status["restarts"] == restarts;
            (is_restarted && health["status"] == "healthy" && status["last_failure"] == "it ended: killed")
                .then_some(())
        };
        wait_for(&format!("{task} to be restarted"), WAIT_TIMEOUT, find_restarted).1
    }

    /// Drains and stops the peer. Returns false if connections had to be closed.
    fn stop(mut self) -> bool {
        let running = self.running.take().expect("the peer is stopped only once");
        self.runtime.block_on(running.stop())
    }
}

impl Drop for Embedded {
    /// Stops the peer on its runtime if a test panics.
    fn drop(&mut self) {
        let _within = self.runtime.enter();
        drop(self.running.take());
    }
}

fn settings_for(nodes: &[TestNode]) -> Settings {
    let pool = Pool::new("web").checked_fast().line("strategy = \"round_robin\"");
    Settings::default()
        .serve("http", pool.nodes(nodes.iter().map(TestNode::address)))
        .peer_line("workers = 2")
        .peer_line("announce = \"0s\"")
}

/// Returns the threads of this program that have the name of the worker of a task; none for other tasks.
fn worker_threads(task: &str) -> Vec<u32> {
    let threads_of = |number| procfs::threads_named(std::process::id(), &format!("worker-{number}"));
    task.strip_prefix("proxy-").map(threads_of).unwrap_or_default()
}

/// Makes a node fail its health checks and then pass them again, and waits until traffic follows. This shows that
/// health checks and routing work.
fn expect_health_checks_work(node: &TestNode, load: &Load) {
    // The clients wait while their outcomes are read, so the earlier ones are left out.
    let earlier_count = load.count();
    let responses = || {
        load.inspect(|outcomes| {
            outcomes[earlier_count..]
                .iter()
                .filter(|outcome| outcome.node() == Some(node.name()))
                .count()
        })
    };
    node.set_behavior("/health", Behavior::status(503));
    let mut last_response = (responses(), load.count());
    wait_until("a node that fails its checks to be unused", || {
        if responses() != last_response.0 {
            last_response = (responses(), load.count());
        }
        load.count() - last_response.1 > 60
    });
    node.reset_behavior();
    let count = responses();
    wait_until("a node that passes its checks to be used", || responses() > count);
}

#[test]
#[ignore = "system: creates load"]
fn timed_a_killed_task_is_restarted_while_traffic_continues() {
    run_beside_others(|| {
        const ROUNDS: u64 = 2;
        // The nodes take turns, because one that keeps failing its checks stays out for up to a minute.
        let nodes = TestNode::start_many(30);
        let peer = Embedded::start(&settings_for(&nodes));
        let load = Load::start(&Plan::get(peer.web(), 300));
        wait_until("traffic", || load.count() > 100);
        let tasks = peer.task_names();
        for expected in ["view", "health", "proxy-0", "proxy-1", "api"] {
            assert!(
                tasks.iter().any(|task| task == expected),
                "{expected} is a supervised task: {tasks:?}"
            );
        }

        let mut failing_nodes = nodes.iter().cycle();
        let mut worker_outages: Vec<(Instant, Instant)> = Vec::new();
        let mut fastest = vec![Duration::MAX; tasks.len()];
        for round in 1..=ROUNDS {
            for (task, fastest) in tasks.iter().zip(&mut fastest) {
                let old_threads = worker_threads(task);
                let killed_at = sys::now();
                peer.kill(task);
                let took = peer.wait_for_restart(task, round);
                *fastest = took.min(*fastest);
                if task.starts_with("proxy-") {
                    // On a busy machine, the old thread still closes its connections when its successor already works.
                    wait_until("the end of the killed thread", || {
                        let threads = worker_threads(task);
                        old_threads.iter().any(|old| !threads.contains(old))
                    });
                    worker_outages.push((killed_at, sys::now()));
                }
                report::line(&format!("{task} was killed and works again after {took:?}"));
                expect_health_checks_work(failing_nodes.next().unwrap(), &load);
                // The clients of the load keep their connections, and would not notice a closed port.
                let of_new_client = RawClient::connect(peer.web()).request("GET / HTTP/1.1\r\nHost: test\r\n\r\n");
                assert_eq!(of_new_client.map(|response| response.status), Ok(200), "{task}");
            }
        }
        for (task, fastest) in tasks.iter().zip(fastest) {
            assert_in_time(&format!("the restart of {task}"), fastest, RESTARTED_WITHIN);
        }
        let outcomes = load.stop();
        let failed: Vec<&Outcome> = outcomes.iter().filter(|outcome| !outcome.is_good()).collect();
        report::line(&format!(
            "{}; {} failed while a worker was down",
            LoadStatistics::of(&outcomes),
            failed.len()
        ));
        // A request may fail if it was active, or its connection not yet accepted, when a worker was killed.
        let is_during_outage = |outcome: &Outcome| {
            worker_outages
                .iter()
                .any(|&(killed_at, replaced_at)| outcome.sent <= replaced_at && outcome.ended >= killed_at)
        };
        let unexpected: Vec<Outcome> = failed
            .into_iter()
            .filter(|outcome| !is_during_outage(outcome))
            .cloned()
            .collect();
        assert_eq!(failures(&unexpected, 10), [""; 0]);
        assert!(
            peer.stop(),
            "killed tasks leave no connection behind that prevents a drain"
        );
    });
}

#[test]
#[ignore = "system: creates load"]
fn a_killed_worker_closes_only_its_own_connections() {
    run_alone(|| {
        const BYTES: u64 = 3_000_000;
        const CLIENTS: usize = 24;
        let nodes = TestNode::start_many(2);
        let peer = Embedded::start(&settings_for(&nodes));
        // The node sends each download slowly enough to take about a second.
        let mut clients: Vec<RawClient> = (0..CLIENTS).map(|_| RawClient::connect(peer.web())).collect();
        for client in &mut clients {
            client
                .send(format!("GET /slow/{BYTES} HTTP/1.1\r\nHost: test\r\n\r\n"))
                .unwrap();
        }
        let framings: Vec<_> = clients
            .iter_mut()
            .map(|client| {
                client
                    .read_final_head()
                    .expect("a head")
                    .1
                    .response_framing("GET")
                    .expect("a framing")
            })
            .collect();
        peer.kill("proxy-0");
        let (mut completed, mut cut) = (0, 0);
        for (mut client, framing) in clients.into_iter().zip(framings) {
            let (mut received, mut difference) = (0, None);
            let body = client.body(framing, &mut |chunk| {
                difference = difference.or_else(|| Pattern::shared().difference(received, chunk));
                received += chunk.len() as u64;
            });
            assert_eq!(difference, None, "the received bytes are correct");
            match body {
                Ok(_) => {
                    assert_eq!(received, BYTES);
                    assert_eq!(client.get("/").status, 200, "its connection stays open");
                    completed += 1;
                }
                Err(_) => cut += 1,
            }
        }
        report::line(&format!(
            "of {CLIENTS} downloads {cut} ended with their worker and {completed} completed"
        ));
        // The kernel distributes connections over workers by a hash: all 24 on one of two workers happens once in 8
        // million runs.
        assert!(cut > 0 && completed > 0, "{cut} cut, {completed} completed");
        peer.wait_for_restart("proxy-0", 1);
        for _ in 0..CLIENTS {
            assert_eq!(
                RawClient::connect(peer.web()).get("/").status,
                200,
                "new connections are served"
            );
        }
        wait_until("no active request or connection to be counted", || {
            let health = peer.health().expect("the API is running");
            health["pools"][0]["in_flight"] == 0 && health["listeners"][0]["counts"]["connections_open"] == 0
        });
    });
}
