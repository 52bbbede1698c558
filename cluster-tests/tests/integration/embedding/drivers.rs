//! Drivers that a program writes in Rust, on the orders of a real leader.

use std::future::pending;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use cluster_tests::process::Spawn;
use cluster_tests::{binary, ports};
use evenkeel::model::{EventKind, NodeAddress, PlanOutcome};
use evenkeel::sys::lock;
use evenkeel::{DriverError, DriverServer, DriverStep, NodeDriver, Peer, PeerBuilder};
use rustix::process::Signal;
use tempfile::TempDir;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::{get, serve, wait_for_nodes, wait_until};

/// The example gives up before this time.
const EXAMPLE_LIMIT: Duration = Duration::from_secs(200);
const PLAN_LIMIT: Duration = Duration::from_secs(60);

/// What a driver does when it is called to move a node.
#[derive(Clone, Copy, Default)]
enum MoveBehavior {
    #[default]
    Succeed,
    Fail,
    Panic,
    Hang,
}

/// A driver that records its calls.
#[derive(Clone, Default)]
struct ScriptedDriver {
    behavior: MoveBehavior,
    timeout: Option<Duration>,
    /// A move waits for this, so that the test can subscribe to events first.
    may_move: Arc<Notify>,
    calls: Arc<Mutex<Vec<(&'static str, DriverStep)>>>,
}

/// Records that the future of a move is dropped.
struct MoveGuard<'a>(&'a ScriptedDriver, &'a DriverStep);

impl Drop for MoveGuard<'_> {
    fn drop(&mut self) {
        self.0.record("dropped", self.1);
    }
}

impl ScriptedDriver {
    fn new(behavior: MoveBehavior) -> Self {
        Self {
            behavior,
            ..Self::default()
        }
    }

    fn record(&self, call: &'static str, step: &DriverStep) {
        lock(&self.calls).push((call, step.clone()));
    }

    fn call_names(&self) -> Vec<&'static str> {
        lock(&self.calls).iter().map(|(name, _)| *name).collect()
    }
}

impl NodeDriver for ScriptedDriver {
    async fn probe(&self, step: &DriverStep) -> Result<(), DriverError> {
        match &step.to {
            Some(server) if server.labels.contains_key("rack") => Ok(()),
            _ => Err("the server has no rack".into()),
        }
    }

    async fn switch(&self, step: &DriverStep) -> Result<Option<NodeAddress>, DriverError> {
        assert_eq!(std::thread::current().name(), Some("driver"));
        self.record("switch", step);
        let _guard = MoveGuard(self, step);

        self.may_move.notified().await;
        match self.behavior {
            MoveBehavior::Succeed => Ok(Some(serve_text("moved").await)),
            MoveBehavior::Fail => Err("the quota is used up".into()),
            MoveBehavior::Panic => panic!("the test makes the driver panic"),
            MoveBehavior::Hang => pending().await,
        }
    }

    async fn finish(&self, step: &DriverStep) -> Result<(), DriverError> {
        self.record("finish", step);
        Ok(())
    }

    async fn start(&self, step: &DriverStep) -> Result<NodeAddress, DriverError> {
        self.record("start", step);
        Ok(serve_text("started").await)
    }

    async fn stop(&self, step: &DriverStep) -> Result<(), DriverError> {
        self.record("stop", step);
        Ok(())
    }

    async fn undo(&self, step: &DriverStep) -> Result<Option<NodeAddress>, DriverError> {
        self.record("undo", step);
        Ok(Some(serve_text("restored").await))
    }

    fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(Duration::MAX)
    }
}

async fn serve_text(text: &'static str) -> NodeAddress {
    serve(Router::new().fallback(async move || text)).await.into()
}

fn builder_with(driver: &ScriptedDriver, folder: &TempDir) -> PeerBuilder {
    Peer::builder("oslo-1")
        .region("north")
        .data_dir(folder.path())
        .driver("own", driver.clone())
}

/// Starts a peer whose only node is down, because nothing listens at `address`.
async fn start_with_dead_node(driver: &ScriptedDriver, folder: &TempDir, address: SocketAddr) -> Peer {
    let settings = format!(
        r#"
        server = [
            {{ id = "old", region = "north", address = "127.0.0.2" }},
            {{ id = "unfit", region = "north", address = "127.0.0.3" }},
            {{ id = "spare", region = "north", address = "127.0.0.4", labels = {{ rack = "12" }} }},
        ]

        [[pool]]
        name = "mail"
        health = {{ interval = "1s" }}
        failover = {{ driver = "own" }}
        node = [{{ id = "mail-1", region = "north", server = "old", address = "{address}" }}]
        "#
    );
    builder_with(driver, folder)
        .settings(settings)
        .start()
        .await
        .expect("the peer starts")
}

/// Lets the move go on, and returns the outcome and the failure of its plan.
async fn finish_plan(peer: &Peer, driver: &ScriptedDriver) -> (PlanOutcome, Option<String>) {
    let mut events = peer.events();
    driver.may_move.notify_one();
    let ended = async {
        loop {
            if let EventKind::PlanEnded { outcome, failure, .. } = events.next().await.happened {
                return (outcome, failure);
            }
        }
    };
    timeout(PLAN_LIMIT, ended).await.expect("the plan ends")
}

async fn call_node(peer: &Peer) -> String {
    let pool = peer.pool("mail");
    wait_for_nodes(&pool, 1, 0).await;
    get(&pool.http(), "/").await
}

#[tokio::test]
async fn a_driver_moves_a_node_to_the_server_that_passes_its_probe() {
    let folder = tempfile::tempdir().unwrap();
    let driver = ScriptedDriver::default();
    let address = ports::free();
    let peer = start_with_dead_node(&driver, &folder, address).await;

    assert_eq!(finish_plan(&peer, &driver).await, (PlanOutcome::Done, None));
    assert_eq!(driver.call_names(), ["switch", "dropped", "finish"]);
    assert_eq!(call_node(&peer).await, "moved");

    let calls = lock(&driver.calls).clone();
    let mut spare = DriverServer::new("spare", "127.0.0.4").unwrap();
    spare.labels.insert("rack".to_owned(), "12".to_owned());
    let mut expected = DriverStep::new("mail-1", "mail", "north").unwrap();
    expected.address = Some(address.into());
    expected.from = Some(DriverServer::new("old", "127.0.0.2").unwrap());
    expected.to = Some(spare);
    expected.plan = calls[2].1.plan;
    // A busy machine can cause another election, or a second order after a slow write.
    expected.term = calls[0].1.term;
    expected.is_repeated = calls[0].1.is_repeated;
    assert_eq!(calls[0].1, expected);
}

#[tokio::test]
async fn a_move_that_fails_panics_or_hangs_is_rolled_back() {
    let check = async |driver: ScriptedDriver, why: &str| {
        let folder = tempfile::tempdir().unwrap();
        let peer = start_with_dead_node(&driver, &folder, ports::free()).await;

        let failure = format!("Rust driver, called to switch node mail-1: {why}");
        assert_eq!(
            finish_plan(&peer, &driver).await,
            (PlanOutcome::RolledBack, Some(failure))
        );
        assert_eq!(driver.call_names()[..3], ["switch", "dropped", "undo"]);
        assert_eq!(call_node(&peer).await, "restored");
    };
    let hanging = ScriptedDriver {
        timeout: Some(Duration::from_secs(4)),
        ..ScriptedDriver::new(MoveBehavior::Hang)
    };

    tokio::join!(
        check(ScriptedDriver::new(MoveBehavior::Fail), "the quota is used up"),
        check(
            ScriptedDriver::new(MoveBehavior::Panic),
            "it panicked; see the output of the program"
        ),
        check(hanging, "it did not finish within 4 s"),
    );
}

#[tokio::test]
async fn the_end_of_a_peer_drops_its_step_and_the_next_peer_repeats_it() {
    let folder = tempfile::tempdir().unwrap();
    let driver = ScriptedDriver::new(MoveBehavior::Hang);
    let address = ports::free();

    let peer = start_with_dead_node(&driver, &folder, address).await;
    wait_until("the step", || driver.call_names() == ["switch"]).await;
    peer.stop().await;
    wait_until("its end", || driver.call_names() == ["switch", "dropped"]).await;

    let peer = start_with_dead_node(&driver, &folder, address).await;
    wait_until("the repeated step", || driver.call_names()[2..] == ["switch"]).await;
    drop(peer);
    wait_until("its end", || driver.call_names()[2..] == ["switch", "dropped"]).await;

    let calls = lock(&driver.calls).clone();
    assert_eq!(calls[2].1.plan, calls[0].1.plan);
    assert!(calls[2].1.is_repeated);
}

#[tokio::test]
async fn scaling_starts_a_node_with_a_driver() {
    let folder = tempfile::tempdir().unwrap();
    let driver = ScriptedDriver::default();
    let settings = "[[pool]]\nname = 'mail'\nscaling = { driver = 'own', regions = ['north'] }";
    let peer = builder_with(&driver, &folder).settings(settings).start().await.unwrap();

    assert_eq!(call_node(&peer).await, "started");
    assert_eq!(driver.call_names(), ["start"]);
    assert_eq!(lock(&driver.calls)[0].1.address, None);
}

#[tokio::test]
async fn scaling_stops_an_idle_node_with_a_driver() {
    let folder = tempfile::tempdir().unwrap();
    let driver = ScriptedDriver::default();
    let settings = "[[pool]]\nname = 'mail'\n\
        scaling = { driver = 'own', regions = ['north'], min_nodes = 0, down_for = '3s', cooldown_in = '0s' }";
    let peer = builder_with(&driver, &folder).settings(settings).start().await.unwrap();
    assert_eq!(
        get(&peer.pool("mail").http(), "/").await,
        "started",
        "a call wakes the pool"
    );

    wait_until("the stop", || driver.call_names() == ["start", "stop"]).await;
    wait_for_nodes(&peer.pool("mail"), 0, 0).await;
    let calls = lock(&driver.calls);
    assert_eq!(calls[1].1.node, calls[0].1.node);
}

#[tokio::test]
async fn a_driver_needs_a_data_folder_and_a_name_of_its_own() {
    let folder = tempfile::tempdir().unwrap();
    let driver = ScriptedDriver::default();
    let ordinary = builder_with(&driver, &folder);

    for (builder, name, expected) in [
        (Peer::builder("oslo-1"), "own", "call `data_dir`"),
        (ordinary.clone(), "own", "another driver has this name"),
        (ordinary.clone(), "static", "this name is reserved"),
        (ordinary, "Own", "'O' is not allowed in a name"),
    ] {
        let error = builder.driver(name, driver.clone()).start().await.unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[test]
fn the_driver_of_the_next_leader_replaces_a_node_once_in_the_example() {
    let example = binary::build_example("failover_in_regions");
    let mut program = Spawn::new("failover_in_regions", &example, Signal::KILL).start(tempfile::tempdir().unwrap());
    let status = program.wait(EXAMPLE_LIMIT);
    let log = program.log();
    assert!(status.success(), "{log}");

    let only_text_after = |label: &str| {
        let mut texts = log.lines().filter_map(|line| Some(line.split_once(label)?.1));
        match (texts.next(), texts.next()) {
            (Some(text), None) => text.to_owned(),
            _ => panic!("{label:?} does not appear exactly once:\n{log}"),
        }
    };
    for region in ["asia", "eu", "us"] {
        assert!(log.contains(&format!("Speed: web-{region} sends ")), "{log}");
    }

    let killed = only_text_after("Killed: ");
    let (old_leader, region) = killed.split_once(" and web-").unwrap();
    let step = only_text_after("Driver: ");
    let action = format!(" starts web-{region} on spare-{region} in term ");
    let (executor, _term) = step.split_once(&action).expect(&log);
    assert_ne!(executor, old_leader, "{log}");
    assert!(log.contains(&format!("peer {executor} is the leader of term")), "{log}");

    for kind in [" plan_begun: ", " plan_ended: "] {
        assert!(only_text_after(kind).contains(&format!("web-{region}")), "{log}");
    }
}
