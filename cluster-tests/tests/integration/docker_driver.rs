//! The Docker driver with a real Docker engine.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use cluster_tests::docker::{self, Engine};
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for, wait_until};
use evenkeel_core::model::{ClusterId, NodeId, PlanId, Term};
use evenkeel_driver::{
    ContainerOwner, Docker, DockerSettings, Driver, DriverAction, Effect, EffectNode, EffectResult, EffectServer,
    NodeUsage, PublishMode,
};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, UnixStream};
use tokio::task::JoinSet;

/// The socket of the Docker engine.
const ENGINE_SOCKET: &str = "/var/run/docker.sock";
/// The read timeout of connections to nodes.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns a node name that no other test process uses, because all of them share the engine.
fn node(name: &str) -> String {
    format!("{name}-{}", std::process::id())
}

/// Returns settings for nodes on loopback that respond with their name and plan.
fn settings(image: &str) -> DockerSettings {
    DockerSettings {
        command: ["--name", "{node}.{intent}", "--listen", "0.0.0.0:8000"]
            .map(str::to_owned)
            .to_vec(),
        publish: PublishMode::At(Ipv4Addr::LOCALHOST.into()),
        start_timeout: Duration::from_secs(60),
        stop_timeout: Duration::from_secs(1),
        ..DockerSettings::of_image(image, docker::PORT)
    }
}

fn driver(settings: DockerSettings) -> Docker {
    let owner = ContainerOwner {
        former_clusters: Arc::new(Vec::new),
        peer: "ams-1".parse().expect("a peer"),
        folder: "/var/lib/evenkeel".into(),
        cluster: Arc::new(|| Some(ClusterId([7; 16]))),
    };
    Docker::new(settings, owner).expect("the settings are valid")
}

fn effect(action: DriverAction, node: &str, revision: u64) -> Effect {
    Effect {
        action,
        plan_id: PlanId::of_revision(revision),
        term: Term::new(7).expect("a term"),
        node: EffectNode {
            id: node.parse().expect("a node"),
            pool: "exits".parse().expect("a pool"),
            region: "us".parse().expect("a region"),
            address: Some("127.0.0.1:1".to_owned()),
        },
        from: None,
        to: None,
        again: false,
    }
}

/// Requests the name of a node that was just started.
#[track_caller]
fn name_at(address: &str) -> String {
    let address: SocketAddr = address.parse().expect("an address");
    let request_name = || -> std::io::Result<String> {
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(READ_TIMEOUT))?;
        stream.write_all(b"GET / HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n")?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response.lines().last().unwrap_or_default().to_owned())
    };
    // The container runs, but its server may start to listen a moment later.
    wait_for("a response from the node", WAIT_TIMEOUT, || {
        request_name().ok().filter(|name| !name.is_empty())
    })
    .0
}

#[track_caller]
fn name_of(done: &EffectResult) -> String {
    name_at(done.address.as_deref().expect("the node has an address"))
}

#[tokio::test]
#[ignore = "system: needs docker"]
async fn a_switch_can_be_undone_or_finished() {
    let engine = Engine::here();
    let node = node("made");
    let mut settings = settings(engine.image());
    settings.environment = BTreeMap::from([("VPN".into(), "{server.id} at {server.host}".into())]);
    settings.labels = BTreeMap::from([("exit".into(), "{server.labels.country}".into())]);
    settings.memory_max_bytes = Some(256 << 20);
    let driver = driver(settings);
    let first = engine.run_first(&node, engine.image(), &["--publish", "127.0.0.1::8000"]);

    let mut switch = effect(DriverAction::Switch, &node, 1);
    switch.to = Some(EffectServer {
        id: "vpn-3".parse().expect("a server"),
        address: "10.0.0.3:51820".to_owned(),
        labels: BTreeMap::from([("country".into(), "us".into())]),
    });
    let done = driver.act(&switch).await.expect("the switch succeeds");
    assert_eq!(name_of(&done), format!("{node}.i1"));
    assert_eq!(engine.states(&node), format!("{node}-first exited, {node}.i1 running"));
    let container = engine.inspect(&format!("{node}.i1"));
    let environment = container["Config"]["Env"].as_array().expect("an environment");
    assert!(
        environment.iter().any(|value| value == "VPN=vpn-3 at 10.0.0.3"),
        "{environment:?}"
    );
    let labels = &container["Config"]["Labels"];
    for (label, text) in [
        ("exit", "us"),
        ("evenkeel.node", node.as_str()),
        ("evenkeel.intent", "i1"),
        ("evenkeel.term", "7"),
        ("evenkeel.pool", "exits"),
        ("evenkeel.region", "us"),
        ("evenkeel.before", first.as_str()),
    ] {
        assert_eq!(labels[label], text, "{label}");
    }
    assert_eq!(container["HostConfig"]["Memory"], 256 << 20);

    let repeated = driver
        .act(&Effect {
            again: true,
            ..switch.clone()
        })
        .await
        .expect("the repeated switch succeeds");
    assert_eq!(repeated.address, done.address, "the switch happens only once");
    assert_eq!(engine.count_made_by(&node, "i1"), 1);

    let undo = Effect {
        action: DriverAction::Undo,
        ..switch.clone()
    };
    for _ in 0..2 {
        let done = driver.act(&undo).await.expect("the undo succeeds");
        assert_eq!(name_of(&done), "node", "the original container runs again");
        assert_eq!(engine.states(&node), format!("{node}-first running"));
    }

    switch.plan_id = PlanId::of_revision(2);
    driver.act(&switch).await.expect("the second switch succeeds");
    let finish = Effect {
        action: DriverAction::Finish,
        ..switch.clone()
    };
    for note in [format!("{node}-first removed"), "nothing to remove".to_owned()] {
        let done = driver.act(&finish).await.expect("the finish succeeds");
        assert_eq!((done.address, done.note), (None, note));
        assert_eq!(engine.states(&node), format!("{node}.i2 running"));
    }

    // A node whose container died can be switched, too.
    engine.kill(&format!("{node}.i2"));
    switch.plan_id = PlanId::of_revision(3);
    driver
        .act(&switch)
        .await
        .expect("the switch from a dead container succeeds");
    assert_eq!(engine.states(&node), format!("{node}.i2 exited, {node}.i3 running"));
    let done = driver
        .act(&Effect {
            action: DriverAction::Undo,
            ..switch
        })
        .await
        .expect("the undo succeeds");
    assert_eq!(name_of(&done), format!("{node}.i2"));
    assert_eq!(engine.states(&node), format!("{node}.i2 running"));
}

#[tokio::test]
#[ignore = "system: needs docker"]
async fn a_node_is_started_and_stopped() {
    let engine = Engine::here();
    let node = node("started");
    let driver = driver(DockerSettings {
        publish: PublishMode::Nowhere,
        ..settings(engine.image())
    });
    let mut start = effect(DriverAction::Start, &node, 1);
    start.node.address = None;
    for _ in 0..2 {
        let done = driver.act(&start).await.expect("the start succeeds");
        assert_eq!(
            name_of(&done),
            format!("{node}.i1"),
            "the address of the container is used"
        );
        assert_eq!(engine.states(&node), format!("{node}.i1 running"));
    }
    let other = Effect {
        plan_id: PlanId::of_revision(2),
        ..start.clone()
    };
    let failed = driver.act(&other).await.expect_err("the container is already running");
    assert!(
        failed
            .why
            .contains(&format!("its container {node}.i1 is already running")),
        "{}",
        failed.why
    );
    assert_eq!(engine.states(&node), format!("{node}.i1 running"));

    for _ in 0..2 {
        let done = driver
            .act(&Effect {
                action: DriverAction::Undo,
                ..start.clone()
            })
            .await
            .expect("the undo succeeds");
        assert_eq!(done.address, None, "{}", done.note);
        assert_eq!(engine.states(&node), "");
    }

    driver.act(&start).await.expect("the start succeeds");
    engine.run([
        "run",
        "--detach",
        "--label",
        &format!("evenkeel.node={node}"),
        engine.image(),
    ]);
    for _ in 0..2 {
        driver
            .act(&effect(DriverAction::Stop, &node, 3))
            .await
            .expect("the stop succeeds");
        assert_eq!(engine.states(&node), "");
    }
}

#[tokio::test]
#[ignore = "system: needs docker"]
async fn a_container_that_exits_fails_the_switch_with_its_log() {
    let engine = Engine::here();
    let node = node("failing");
    let mut settings = settings(engine.image());
    settings.command.push("--no-such-word".into());
    let driver = driver(settings);
    engine.run_first(&node, engine.image(), &["--publish", "127.0.0.1::8000"]);
    let switch = effect(DriverAction::Switch, &node, 1);
    for _ in 0..2 {
        let error = driver.act(&switch).await.expect_err("the container exits immediately");
        for text in [
            &format!("container {node}.i1"),
            "it exited with code 2",
            "unexpected argument '--no-such-word'",
        ] {
            assert!(error.why.contains(text), "{text}: {}", error.why);
        }
        assert!(!error.why.contains('\n'), "{}", error.why);
        assert_eq!(engine.states(&node), format!("{node}-first exited, {node}.i1 exited"));
    }
    let done = driver
        .act(&Effect {
            action: DriverAction::Undo,
            ..switch
        })
        .await
        .expect("the undo succeeds");
    assert_eq!(name_of(&done), "node");
    assert_eq!(engine.states(&node), format!("{node}-first running"));
}

#[tokio::test]
#[ignore = "system: needs docker"]
async fn a_container_that_cannot_be_created_leaves_the_node_running() {
    let engine = Engine::here();
    let node = node("missing");
    engine.run_first(&node, engine.image(), &["--publish", "127.0.0.1::8000"]);
    let assert_fails = async |settings: DockerSettings, action: DriverAction, text: &str| {
        let error = driver(settings)
            .act(&effect(action, &node, 1))
            .await
            .expect_err("the action fails");
        assert!(error.why.contains(text), "{}", error.why);
        assert!(
            error.why.contains("/var/run/docker.sock") || text.contains('{'),
            "{}",
            error.why
        );
    };
    let missing = DockerSettings {
        image: "127.0.0.1:1/no/such:image".into(),
        ..settings(engine.image())
    };
    assert_fails(
        missing.clone(),
        DriverAction::Switch,
        "has no image 127.0.0.1:1/no/such:image; pull it on this machine",
    )
    .await;
    assert_fails(
        DockerSettings { pull: true, ..missing },
        DriverAction::Switch,
        "cannot pull image 127.0.0.1:1/no/such:image",
    )
    .await;
    let mut needs_server = settings(engine.image());
    needs_server.environment.insert("VPN".into(), "{server.host}".into());
    assert_fails(needs_server, DriverAction::Switch, "{server.host} has no value").await;
    assert_eq!(engine.states(&node), format!("{node}-first running"));

    // A plan that created no container must not remove the old one.
    assert_fails(
        settings(engine.image()),
        DriverAction::Finish,
        "cannot remove the old containers",
    )
    .await;
    let undo = effect(DriverAction::Undo, &node, 1);
    let done = driver(settings(engine.image()))
        .act(&undo)
        .await
        .expect("an undo without changes succeeds");
    assert_eq!(name_of(&done), "node");
    assert_eq!(engine.states(&node), format!("{node}-first running"));
}

#[tokio::test]
#[ignore = "system: needs docker"]
async fn a_switch_succeeds_only_when_the_container_is_healthy() {
    let engine = Engine::here();
    let node = node("health");
    let driver = driver(settings(engine.image_with_health()));
    let done = driver
        .act(&effect(DriverAction::Switch, &node, 1))
        .await
        .expect("the switch succeeds");
    assert!(done.note.contains("is healthy"), "{}", done.note);
    assert_eq!(engine.health(&format!("{node}.i1")), "healthy");

    // A peer created this container and crashed before it started it. The container never becomes healthy.
    let name = format!("{node}.i2");
    let labels = [format!("evenkeel.node={node}"), "evenkeel.intent=i2".to_owned()];
    let labels = [["--label", labels[0].as_str()], ["--label", labels[1].as_str()]];
    let arguments = ["create", "--name", &name]
        .into_iter()
        .chain(labels.as_flattened().iter().copied());
    engine.run(arguments.chain([engine.image_with_health()]));
    engine.make_unhealthy(&name);
    let error = driver
        .act(&effect(DriverAction::Switch, &node, 2))
        .await
        .expect_err("the container is unhealthy");
    assert!(error.why.contains("it is unhealthy"), "{}", error.why);
    assert_eq!(engine.states(&node), format!("{node}.i1 exited, {node}.i2 running"));

    let done = driver
        .act(&effect(DriverAction::Undo, &node, 2))
        .await
        .expect("the undo succeeds");
    assert_eq!(name_of(&done), format!("{node}.i1"));
    assert_eq!(
        engine.health(&format!("{node}.i1")),
        "healthy",
        "the undo waits until the old container is healthy"
    );

    // An undo succeeds if the container was already unhealthy before.
    engine.make_unhealthy(&format!("{node}.i1"));
    wait_until("the container to be unhealthy", || {
        engine.health(&format!("{node}.i1")) == "unhealthy"
    });
    let done = driver
        .act(&effect(DriverAction::Undo, &node, 3))
        .await
        .expect("an undo without changes succeeds");
    assert!(done.note.contains("unhealthy, as before"), "{}", done.note);
    let usage = usage_of(&driver, &node).await.expect("the node is running");
    assert_eq!(usage.is_healthy, Some(false));
}

#[tokio::test]
#[ignore = "system: needs docker"]
async fn a_container_joins_all_networks_and_is_reached_on_the_first() {
    let engine = Engine::here();
    let node = node("networks");
    let networks = [format!("{node}-vpn"), format!("{node}-metrics")];
    for network in &networks {
        engine.make_network(network);
    }
    let driver = driver(DockerSettings {
        networks: networks.to_vec(),
        publish: PublishMode::Nowhere,
        ..settings(engine.image())
    });
    let done = driver
        .act(&effect(DriverAction::Switch, &node, 1))
        .await
        .expect("the switch succeeds");
    let container = engine.inspect(&format!("{node}.i1"));
    let joined = container["NetworkSettings"]["Networks"]
        .as_object()
        .expect("the container has networks");
    assert_eq!(joined.len(), 2, "{joined:?}");
    let ip = joined[&networks[0]]["IPAddress"].as_str().expect("an address");
    assert_eq!(done.address, Some(format!("{ip}:8000")));
    assert_eq!(name_of(&done), format!("{node}.i1"));
    // Docker cannot remove a network while a container uses it.
    driver
        .act(&effect(DriverAction::Stop, &node, 2))
        .await
        .expect("the stop succeeds");
}

#[tokio::test]
#[ignore = "system: needs docker"]
async fn by_default_no_other_container_gets_the_address_of_a_killed_node() {
    let engine = Engine::here();
    let driver = driver(DockerSettings {
        publish: PublishMode::Nowhere,
        ..settings(engine.image())
    });
    let start = async |id: &str, pool: &str| {
        let mut start = effect(DriverAction::Start, id, 1);
        start.node.pool = node(pool).parse().expect("a pool");
        driver.act(&start).await.expect("the start succeeds")
    };
    let [killed, sibling, of_other_pool, stranger] = ["killed", "sibling", "other-pool", "stranger"].map(node);

    // Both starts find that their pool has no network yet.
    let (first, second) = tokio::join!(start(&killed, "vpn"), start(&sibling, "vpn"));
    assert_eq!(name_of(&first), format!("{killed}.i1"));
    assert_eq!(name_of(&second), format!("{sibling}.i1"));

    // Without servers of its own, the engine would ask those of the machine past the routes of the container.
    let name_server = engine.inspect(&format!("{sibling}.i1"))["HostConfig"]["Dns"][0].clone();
    let name_server: Ipv4Addr = serde_json::from_value(name_server).expect("a name server");
    assert!(!name_server.is_loopback());

    engine.kill(&format!("{killed}.i1"));
    let address = first.address.expect("the node has an address");
    let neighbor = start(&node("neighbor"), "vpn").await;
    assert_ne!(neighbor.address.as_ref(), Some(&address));
    assert_eq!(name_of(&neighbor), format!("{}.i1", node("neighbor")));

    let stranger = engine.run_first(&stranger, engine.image(), &[]);
    start(&of_other_pool, "shop").await;
    let networks_of = |container: &str| {
        let details = engine.inspect(container);
        let networks = details["NetworkSettings"]["Networks"].as_object();
        networks.expect("the container has networks").clone()
    };
    let own_networks = networks_of(&format!("{sibling}.i1"));
    for container in [stranger, format!("{of_other_pool}.i1")] {
        for (network, endpoint) in networks_of(&container) {
            assert!(!own_networks.contains_key(&network), "{container} is in {network}");
            assert_ne!(
                format!("{}:8000", endpoint["IPAddress"].as_str().expect("an address")),
                address
            );
        }
    }
}

/// A proxy to the engine that fails after a number of requests, as if the peer crashed. The engine executes the last
/// request, but its response is lost.
struct FailingProxy {
    address: SocketAddr,
    requests_received: Arc<AtomicUsize>,
}

impl FailingProxy {
    async fn start(requests: usize) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("the listener has an address");
        let requests_received = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&requests_received);
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                // The driver opens a connection for each request.
                let number = count.fetch_add(1, Ordering::SeqCst) + 1;
                tokio::spawn(async move {
                    if number > requests {
                        return;
                    }
                    let mut engine = UnixStream::connect(ENGINE_SOCKET)
                        .await
                        .expect("the engine accepts the connection");
                    if number < requests {
                        let _ = copy_bidirectional(&mut client, &mut engine).await;
                    } else {
                        let (mut from_client, _to_client) = client.split();
                        let (mut response, mut to_engine) = engine.split();
                        let mut discarded = tokio::io::sink();
                        // The engine closes the connection after its response.
                        tokio::select! {
                            _ = tokio::io::copy(&mut response, &mut discarded) => {}
                            _ = tokio::io::copy(&mut from_client, &mut to_engine) => {}
                        }
                    }
                });
            }
        });
        Self {
            address,
            requests_received,
        }
    }

    /// Has a driver begin an action through this proxy, and checks that the action fails.
    async fn act(&self, settings: DockerSettings, effect: &Effect) {
        let engine = format!("http://{}", self.address)
            .parse()
            .expect("a valid address of an engine");
        // The driver asks the failed proxy for the state of its container until this timeout.
        let start_timeout = Duration::from_secs(8);
        let driver = driver(DockerSettings {
            engine,
            start_timeout,
            ..settings
        });
        driver.act(effect).await.expect_err("the proxy fails");
    }
}

/// The requests of a switch until its container runs: ping, list, create, stop, start, inspect.
const SWITCH_REQUESTS: usize = 6;
/// The requests of an undo: ping, list, remove the new container, start the old one, inspect.
const UNDO_REQUESTS: usize = 5;

/// Interrupts a switch after each of its requests; repeating the switch or the undo completes the work.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "system: needs docker"]
async fn an_interrupted_switch_can_be_repeated_or_undone() {
    let engine = Engine::here();
    let engine = Arc::new(engine);
    let mut scenarios = JoinSet::new();
    for requests in 1..=SWITCH_REQUESTS {
        let engine = Arc::clone(&engine);
        scenarios.spawn(async move {
            let node = node(&format!("cut-{requests}"));
            engine.run_first(&node, engine.image(), &["--publish", "127.0.0.1::8000"]);
            let settings = DockerSettings {
                stop_timeout: Duration::ZERO,
                ..settings(engine.image())
            };
            let driver = driver(settings.clone());
            let switch = effect(DriverAction::Switch, &node, 1);
            let again = Effect {
                again: true,
                ..switch.clone()
            };
            let undo = Effect {
                action: DriverAction::Undo,
                ..again.clone()
            };

            let proxy = FailingProxy::start(requests).await;
            proxy.act(settings.clone(), &switch).await;
            let requests_received = proxy.requests_received.load(Ordering::SeqCst);
            // The driver may time out before it inspects a container that starts slowly.
            assert!(
                requests_received >= requests.min(SWITCH_REQUESTS - 1),
                "the switch sent only {requests_received} of {requests} requests"
            );
            let done = driver.act(&again).await.expect("the repeated switch succeeds");
            assert_eq!(name_of(&done), format!("{node}.i1"));
            assert_eq!(engine.states(&node), format!("{node}-first exited, {node}.i1 running"));

            if requests <= UNDO_REQUESTS {
                FailingProxy::start(requests).await.act(settings.clone(), &undo).await;
            }
            let done = driver.act(&undo).await.expect("the repeated undo succeeds");
            assert_eq!(name_of(&done), "node");
            assert_eq!(engine.states(&node), format!("{node}-first running"));

            let second = Effect {
                plan_id: PlanId::of_revision(2),
                ..switch
            };
            FailingProxy::start(requests).await.act(settings, &second).await;
            let done = driver
                .act(&Effect {
                    action: DriverAction::Undo,
                    ..second
                })
                .await
                .expect("the undo of the interrupted switch succeeds");
            assert_eq!(name_of(&done), "node");
            assert_eq!(engine.states(&node), format!("{node}-first running"));
        });
    }
    while let Some(scenario) = scenarios.join_next().await {
        scenario.expect("the scenario succeeds");
    }
}

async fn usage_of(driver: &Docker, node: &str) -> Option<NodeUsage> {
    let node: NodeId = node.parse().expect("a node");
    driver
        .usage()
        .await
        .expect("the engine reports the usage")
        .into_iter()
        .find(|usage| usage.node == node)
}

#[tokio::test]
#[ignore = "system: needs docker"]
async fn the_cpu_and_memory_usage_of_a_busy_node_is_reported() {
    let engine = Engine::here();
    let node = node("busy");
    let driver = driver(settings(engine.image()));
    assert_eq!(usage_of(&driver, &node).await, None);
    let done = driver
        .act(&effect(DriverAction::Switch, &node, 1))
        .await
        .expect("the switch succeeds");
    let first = usage_of(&driver, &node).await.expect("the node is running");
    assert_eq!(
        (first.cpu_percent, first.is_healthy),
        (None, None),
        "the first sample has no CPU usage, and there is no health check"
    );
    let mut memory_mb = first.memory_mb;
    let start = evenkeel::sys::now();
    // A busy engine may report the memory of a container late.
    while memory_mb.is_none() && start.elapsed() < WAIT_TIMEOUT {
        memory_mb = usage_of(&driver, &node).await.and_then(|usage| usage.memory_mb);
    }
    let memory_mb = memory_mb.expect("the memory usage is reported");
    assert!((0.1..1_000.0).contains(&memory_mb), "{memory_mb}");

    let address = done.address.expect("an address");
    name_at(&address);
    let mut stream = TcpStream::connect(&address).expect("the node listens");
    stream.set_read_timeout(Some(READ_TIMEOUT)).expect("a socket");
    stream
        .write_all(b"GET /bytes/100000000000 HTTP/1.1\r\nHost: node\r\n\r\n")
        .expect("a request");
    let client = stream.try_clone().expect("a socket");
    let reader = std::thread::spawn(move || std::io::copy(&mut stream, &mut std::io::sink()));
    let start = evenkeel::sys::now();
    let mut cpu_percent_max = 0.0_f64;
    // The node may get little CPU time, because other tests run at the same time.
    while cpu_percent_max < 1.0 {
        assert!(
            start.elapsed() < WAIT_TIMEOUT,
            "a busy node used only {cpu_percent_max} percent of a core"
        );
        let usage = usage_of(&driver, &node).await.expect("the node is running");
        cpu_percent_max = cpu_percent_max.max(usage.cpu_percent.unwrap_or_default());
    }
    assert!(
        cpu_percent_max < 250.0,
        "{cpu_percent_max} percent of a core, by one thread"
    );
    driver
        .act(&effect(DriverAction::Stop, &node, 2))
        .await
        .expect("the stop succeeds");
    let _ = client.shutdown(Shutdown::Both);
    let _ = reader.join();
    assert_eq!(usage_of(&driver, &node).await, None);
}

#[tokio::test]
async fn an_unreachable_engine_is_reported_with_advice() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let socket = folder.path().join("docker.sock");
    let driver_at = |socket: &Path| {
        let engine = socket.to_str().expect("a path").parse().expect("an engine");
        driver(DockerSettings {
            engine,
            ..settings("image")
        })
    };
    for action in [
        DriverAction::Switch,
        DriverAction::Finish,
        DriverAction::Undo,
        DriverAction::Start,
        DriverAction::Stop,
    ] {
        let error = driver_at(&socket)
            .act(&effect(action, "us-1", 1))
            .await
            .expect_err("no engine listens");
        let message = format!(
            "action {action} of node us-1 failed: the Docker engine at unix://{}",
            socket.display()
        );
        assert!(
            error.why.starts_with(&message) && error.why.contains("check that it is running"),
            "{}",
            error.why
        );
    }
    assert!(driver_at(&socket).usage().await.is_err());
}
