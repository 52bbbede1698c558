//! Runs the part against real listeners on loopback, on one thread as in a peer. Tests wait for conditions and print
//! durations.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Mutex as Locked;

use evenkeel_cluster::catalog::AppliedCatalog;
use evenkeel_cluster::link::memory::{MemoryLink, SimulatedNetwork};
use evenkeel_cluster::link::{Channel, Inboxes, Link, LinkEvent, LinkTiming, MessageTarget, PeerIdentity};
use evenkeel_cluster::supervise::{ChildStatusBoard, Supervisor};
use evenkeel_core::model::bounds::CHECKS_IN_FLIGHT_MAX;
use evenkeel_core::model::{
    Check, CheckKind, CheckTarget, Health as Vote, HttpCheck, Member, Node, NodeKey, Observation, Pool, RegionName,
    TcpCheck,
};
use evenkeel_core::probe::{ProbeError, ProbeReport, ProbeSuccess};
use evenkeel_core::sys::Rng;
use evenkeel_core::tls::ClientConfigs;
use evenkeel_core::view::{self, Event as ViewEvent, View, ViewCell, ViewChanges};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::*;
use crate::health::check_addresses::{CheckBackend, PreparedChecks};
use crate::health::hints::Hint;

/// The longest wait for a condition. Only a failure reaches it.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Running health checks and their view, which the test updates in place of the view's part.
struct TestPeer {
    supervisor: Supervisor,
    context: PeerContext,
    outputs: mpsc::Receiver<ViewEvent>,
    suspects: mpsc::Sender<TrafficFailure>,
    /// The link of the peer `x`, with its queues.
    other: (MemoryLink, Inboxes),
}

impl TestPeer {
    async fn new(pools: Vec<Pool>) -> Self {
        Self::with(
            pools,
            CheckBackend::Nodes(ClientConfigs::trusting([]).unwrap().into()),
            &["own"],
        )
        .await
    }

    /// Starts the part. The first of `peers` is the local peer.
    async fn with(pools: Vec<Pool>, backend: CheckBackend, peers: &[&str]) -> Self {
        let catalog = Arc::new(Catalog::new(pools).unwrap());
        let members = cluster(peers);
        let network = SimulatedNetwork::new(7);
        let [(link, inboxes), other] = [peers[0], "x"].map(|id| {
            let (cluster, id, region) = ("prod".parse().unwrap(), id.parse().unwrap(), RegionName::default());
            network.start_peer(
                &PeerIdentity {
                    cluster,
                    id,
                    region,
                    incarnation: 1,
                },
                LinkTiming::WAN,
                None,
            )
        });
        let mut events = link.events();
        other.0.send(
            MessageTarget::Address(link.address()),
            Channel::Gossip,
            "greeting".into(),
        );
        while !matches!(events.next().await, LinkEvent::Up { .. }) {}
        let view = ViewCell::new(view::first_view(&catalog, Arc::clone(&members), sys::now()));
        let (context, _) = PeerContext::new(
            members.own().clone(),
            AppliedCatalog::from_file(Arc::default(), catalog),
        );
        context.state.update(|state| state.members = members);
        let setup = HealthSetup::new(&context, backend, Rng::from_seed(1));
        let (view_events, outputs) = mpsc::channel(64);
        let context = PeerContext {
            view,
            view_events,
            link: Some(Arc::new(link)),
            ..context
        };
        let (suspects, child) = health_child(&context, setup, inboxes.hint);
        let supervisor = Supervisor::start(ChildStatusBoard::default(), Rng::from_seed(1))
            .await
            .unwrap();
        supervisor.add(child).await.unwrap();
        Self {
            supervisor,
            context,
            outputs,
            suspects,
            other,
        }
    }

    fn set_catalog(&self, catalog: Arc<Catalog>) {
        self.context
            .state
            .update(|state| Arc::make_mut(&mut state.applied).catalog = catalog);
    }

    fn view(&self) -> Arc<View> {
        self.context.view.load()
    }

    fn key(&self, node: &str) -> NodeKey {
        self.view().node(&id(node)).unwrap().1.key
    }

    fn observation(&self, node: &str) -> Observation {
        self.view().node(&id(node)).unwrap().1.observation.clone()
    }

    /// Applies outputs to the view until the condition holds. Returns the elapsed time.
    async fn until(&mut self, condition: &str, holds: impl Fn(&View) -> bool) -> Duration {
        let began = sys::now();
        while !holds(&self.view()) {
            let mut events = Vec::new();
            let received = timeout(TIMEOUT, self.outputs.recv_many(&mut events, 64)).await;
            assert!(
                received.is_ok_and(|count| count > 0),
                "timed out waiting for {condition}"
            );
            let (view, mut changes) = (self.view(), ViewChanges::default());
            events.into_iter().for_each(|event| changes.add(&view, event));
            self.context
                .view
                .store(Arc::new(view.with_changes(changes, sys::now())));
        }
        sys::now() - began
    }

    async fn until_vote(&mut self, node: &'static str, vote: Vote) -> Duration {
        self.until(&format!("{node} {vote:?}"), move |view| {
            observed(view, node).vote == Some(vote)
        })
        .await
    }

    async fn stop(self) {
        timeout(TIMEOUT, self.supervisor.stop())
            .await
            .expect("the part stops in time");
    }
}

fn cluster(peers: &[&str]) -> Arc<Members> {
    let member = |id: &&str| Member {
        id: id.parse().unwrap(),
        region: RegionName::default(),
    };
    Arc::new(Members::new(member(&peers[0]), peers[1..].iter().map(member)))
}

fn observed<'a>(view: &'a View, node: &str) -> &'a Observation {
    &view.node(&id(node)).unwrap().1.observation
}

fn id(text: &str) -> NodeId {
    text.parse().unwrap()
}

fn pool(name: &str, check: Check, nodes: &[(&str, String)]) -> Pool {
    let mut pool = Pool::new(name.parse().unwrap());
    pool.checks = check.into();
    pool.nodes = nodes
        .iter()
        .map(|(node, address)| Node::new(id(node), address.parse().unwrap()))
        .collect();
    pool
}

fn tcp() -> Check {
    Check::of(CheckKind::Tcp(TcpCheck::default()))
}

/// Sets an interval longer than any test, so that no regular check runs after the first one.
fn with_long_interval(check: Check) -> Check {
    Check {
        interval: Duration::from_secs(600),
        ..check
    }
}

/// A node that responds to every request with status 200 until it is stopped.
struct Server {
    address: SocketAddr,
    task: JoinHandle<()>,
}

impl Server {
    async fn start(address: &str) -> Self {
        let listener = TcpListener::bind(address).await.unwrap();
        let address = listener.local_addr().unwrap();
        let task = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                respond(&stream).await;
            }
        });
        Self { address, task }
    }

    async fn kill(self) -> String {
        self.task.abort();
        let _ = self.task.await;
        self.address.to_string()
    }
}

async fn respond(stream: &TcpStream) {
    let mut head = [0; 1024];
    while stream.readable().await.is_ok() {
        match stream.try_read(&mut head) {
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
            _ => break,
        }
    }
    let _ = stream.try_write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
}

async fn unused_address() -> String {
    TcpListener::bind("127.0.0.1:0")
        .await
        .unwrap()
        .local_addr()
        .unwrap()
        .to_string()
}

#[tokio::test]
async fn checks_detect_that_a_node_fails_and_recovers() {
    let check = Check {
        interval: Duration::from_millis(500),
        ..Check::of(CheckKind::Http(HttpCheck::of("/")))
    };
    let server = Server::start("127.0.0.1:0").await;
    let mut test = TestPeer::new(vec![pool("web", check, &[("a", server.address.to_string())])]).await;
    test.until_vote("a", Vote::Up).await;
    let up = test.observation("a");
    assert!(up.reached_before && up.latency.is_some() && up.streak >= 1 && up.checks_total >= 1);
    assert!(up.last_result.starts_with("ok 200 in "), "{}", up.last_result);

    let address = server.kill().await;
    let took = test.until_vote("a", Vote::Down).await;
    println!("killed -> down: {} ms (interval 500 ms, fall 3)", took.as_millis());
    assert_eq!(test.observation("a").last_result, "connect: refused");

    let server = Server::start(&address).await;
    let took = test.until_vote("a", Vote::Up).await;
    println!("answers again -> up: {} ms (250 ms, rise 2)", took.as_millis());
    server.kill().await;
    test.stop().await;
}

#[tokio::test]
async fn failed_traffic_triggers_a_check_that_marks_only_dead_nodes_down() {
    let (living, dying) = (Server::start("127.0.0.1:0").await, Server::start("127.0.0.1:0").await);
    let nodes = [
        ("living", living.address.to_string()),
        ("dying", dying.address.to_string()),
    ];
    let mut test = TestPeer::new(vec![pool("web", with_long_interval(tcp()), &nodes)]).await;
    test.until_vote("living", Vote::Up).await;
    test.until_vote("dying", Vote::Up).await;
    dying.kill().await;
    for node in ["living", "dying"] {
        assert!(test.view().node(&id(node)).unwrap().1.live.suspect());
        test.suspects.send(TrafficFailure::Hard(test.key(node))).await.unwrap();
    }
    let took = test.until_vote("dying", Vote::Down).await;
    println!("suspected -> down: {} ms (one check)", took.as_millis());
    test.until("the end of the suspicion of node living", |view| {
        !view.node(&id("living")).unwrap().1.live.is_suspect()
    })
    .await;
    assert_eq!(test.observation("living").vote, Some(Vote::Up));
    assert!(test.view().node(&id("dying")).unwrap().1.live.is_suspect());
    living.kill().await;
    test.stop().await;
}

#[tokio::test]
async fn a_suspicion_in_the_view_triggers_a_check_without_a_message() {
    let server = Server::start("127.0.0.1:0").await;
    let check = Check::of(CheckKind::None);
    let mut test = TestPeer::new(vec![pool("web", check, &[("a", server.address.to_string())])]).await;
    test.until_vote("a", Vote::Up).await;
    test.view().node(&id("a")).unwrap().1.live.suspect();
    test.until("a check", |view| observed(view, "a").checks_total > 0).await;
    test.until("the end of the suspicion of node a", |view| {
        !view.node(&id("a")).unwrap().1.live.is_suspect()
    })
    .await;
    assert_eq!(test.observation("a").vote, Some(Vote::Up));
    let address = server.kill().await;
    test.suspects.send(TrafficFailure::Hard(test.key("a"))).await.unwrap();
    test.until_vote("a", Vote::Down).await;
    let server = Server::start(&address).await;
    test.until_vote("a", Vote::Up).await;
    server.kill().await;
    test.stop().await;
}

#[tokio::test]
async fn queued_requests_try_again_once_their_node_has_failed_a_check() {
    // The kernel accepts the connections, and no request gets a response.
    let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let check = Check {
        timeout: Duration::from_millis(200),
        ..with_long_interval(tcp())
    };
    let nodes = [("a", frozen.local_addr().unwrap().to_string())];
    let mut test = TestPeer::new(vec![pool("web", check, &nodes)]).await;
    test.until_vote("a", Vote::Up).await;
    let view = test.view();
    let (pool, node) = view.node(&id("a")).unwrap();
    let mut waiting = pool.live.queue.wait(1).unwrap();
    (&mut waiting).await;
    waiting.keep_waiting();
    assert!(node.live.suspect_silent());
    test.suspects.send(TrafficFailure::Silent(node.key)).await.unwrap();
    timeout(TIMEOUT, &mut waiting).await.expect("another turn");
    assert!(node.live.is_unresponsive());
    test.stop().await;
}

#[tokio::test]
async fn a_panic_in_a_check_affects_no_other_check() {
    let server = Server::start("127.0.0.1:0").await;
    // Adding this timeout to the current time overflows and panics.
    let broken = Check {
        timeout: Duration::MAX,
        ..tcp()
    };
    let pools = vec![
        pool("broken", broken, &[("x", server.address.to_string())]),
        pool("web", tcp(), &[("a", server.address.to_string())]),
    ];
    let mut test = TestPeer::new(pools).await;
    test.until_vote("a", Vote::Up).await;
    test.until("the report of the panic", |view| {
        observed(view, "x").last_result.contains("internal error")
    })
    .await;
    assert_eq!(test.observation("x").vote, None);
    let checks = test.observation("a").checks_total;
    test.suspects.send(TrafficFailure::Hard(test.key("a"))).await.unwrap();
    test.until("another check", move |view| observed(view, "a").checks_total > checks)
        .await;
    server.kill().await;
    test.stop().await;
}

#[tokio::test]
async fn names_are_resolved_and_an_unresolvable_node_is_down() {
    let server = Server::start("127.0.0.1:0").await;
    let nodes = [
        ("local", format!("localhost:{}", server.address.port())),
        ("nowhere", format!("nowhere.invalid:{}", server.address.port())),
    ];
    let mut test = TestPeer::new(vec![pool("web", with_long_interval(tcp()), &nodes)]).await;
    test.until_vote("local", Vote::Up).await;
    let first = test.view().node(&id("local")).unwrap().1.addresses.first().copied();
    assert_eq!(first, Some(server.address), "the responding address comes first");
    test.until_vote("nowhere", Vote::Down).await;
    let nowhere = test.observation("nowhere").last_result;
    assert!(nowhere.starts_with("name does not resolve: "), "{nowhere}");
    timeout(TIMEOUT, test.context.state.wait_for(|state| state.is_checked))
        .await
        .unwrap();
    server.kill().await;
    test.stop().await;
}

#[tokio::test]
async fn the_first_round_checks_a_thousand_nodes() {
    // With several servers, no queue of waiting connections overflows.
    let mut servers = Vec::new();
    for _ in 0..25 {
        servers.push(Server::start("127.0.0.1:0").await);
    }
    let dead = unused_address().await;
    let names: Vec<String> = (0..1_000).map(|number| format!("n{number}")).collect();
    let address = |number: usize| match number % 2 {
        0 => servers[number / 2 % servers.len()].address.to_string(),
        _ => dead.clone(),
    };
    let nodes: Vec<(&str, String)> = names
        .iter()
        .enumerate()
        .map(|(number, name)| (name.as_str(), address(number)))
        .collect();
    let began = sys::now();
    let mut test = TestPeer::new(vec![pool("web", with_long_interval(tcp()), &nodes)]).await;
    test.until("a vote on every node", |view| {
        view.pools().all(|pool| pool.nodes.iter().all(has_vote))
    })
    .await;
    timeout(TIMEOUT, test.context.state.wait_for(|state| state.is_checked))
        .await
        .unwrap();
    println!("1,000 nodes checked once: {} ms", (sys::now() - began).as_millis());
    assert_eq!(test.observation("n0").vote, Some(Vote::Up));
    assert_eq!(test.observation("n1").vote, Some(Vote::Down));
    const { assert!(CHECKS_IN_FLIGHT_MAX < 1_000, "the test must exceed the limit") };
    for server in servers {
        server.kill().await;
    }
    test.stop().await;
}

fn has_vote(node: &Arc<NodeView>) -> bool {
    node.observation.vote.is_some()
}

#[tokio::test]
async fn a_restarted_part_keeps_observations_and_waiting_messages() {
    let server = Server::start("127.0.0.1:0").await;
    let mut test = TestPeer::new(vec![pool(
        "web",
        with_long_interval(tcp()),
        &[("a", server.address.to_string())],
    )])
    .await;
    test.until_vote("a", Vote::Up).await;
    let seen = test.observation("a");
    // A message that arrives while the part is down is not lost.
    assert!(test.supervisor.kill("health").await);
    // The restart follows later than this.
    tokio::time::sleep(PAUSE_MIN).await;
    test.suspects.send(TrafficFailure::Hard(test.key("a"))).await.unwrap();
    let address = server.kill().await;
    test.until("the next check", |view| {
        observed(view, "a").checks_total > seen.checks_total
    })
    .await;
    assert!(test.observation("a").reached_before);
    test.until_vote("a", Vote::Down).await;
    println!("{address} down after {} checks", test.observation("a").checks_total);
    test.stop().await;
}

/// Simulated nodes: those at the addresses in `unreachable` refuse connections, all others accept them.
#[derive(Debug, Default)]
struct NodeSimulation {
    unreachable: Locked<BTreeSet<SocketAddr>>,
}

impl PreparedChecks for NodeSimulation {
    fn report(&self, target: &CheckTarget) -> ProbeReport {
        let outcome = if self.unreachable.lock().unwrap().contains(&target.address) {
            Err(ProbeError::Refused)
        } else {
            Ok(ProbeSuccess::Connected)
        };
        let connect = outcome.is_ok().then_some(Duration::from_millis(3));
        ProbeReport {
            connect,
            ..ProbeReport::of(outcome, Duration::from_millis(3))
        }
    }
}

fn simulated_address(number: u8) -> SocketAddr {
    SocketAddr::from(([192, 0, 2, number], 80))
}

#[tokio::test]
async fn failures_are_hinted_to_peers_and_received_hints_trigger_checks() {
    let simulation = Arc::new(NodeSimulation::default());
    let nodes = [
        ("a", simulated_address(1).to_string()),
        ("b", simulated_address(2).to_string()),
    ];
    let backend = CheckBackend::Prepared(Arc::<NodeSimulation>::clone(&simulation));
    let mut test = TestPeer::with(
        vec![pool("web", with_long_interval(tcp()), &nodes)],
        backend,
        &["own", "x", "y"],
    )
    .await;
    test.until_vote("a", Vote::Up).await;
    test.until_vote("b", Vote::Up).await;
    assert_eq!(test.observation("a").latency, Some(Duration::from_millis(3)));

    // Local traffic fails at the first node.
    simulation.unreachable.lock().unwrap().insert(simulated_address(1));
    test.view().node(&id("a")).unwrap().1.live.suspect();
    test.suspects.send(TrafficFailure::Hard(test.key("a"))).await.unwrap();
    test.until_vote("a", Vote::Down).await;
    let hint = timeout(TIMEOUT, test.other.1.hint.recv()).await.unwrap().unwrap();
    assert_eq!(read_hint(&hint), (vec![id("a")], false));

    // Another peer reports the second node, whose next check is due in ten minutes.
    simulation.unreachable.lock().unwrap().insert(simulated_address(2));
    send_hint(
        &test.other.0,
        &Hint {
            to: "own".parse().unwrap(),
            nodes: vec![id("b")],
            silent: Vec::new(),
        },
    );
    test.until_vote("b", Vote::Down).await;
    assert_eq!(test.observation("b").last_result, "connect: refused");
    assert!(
        test.other.1.hint.try_recv().is_err(),
        "hints of other peers are not forwarded"
    );
    let swept = test.view().own_checks_ran_at();
    test.until("a sweep", move |view| view.own_checks_ran_at() > swept)
        .await;
    test.stop().await;
}

#[tokio::test]
async fn member_changes_redistribute_the_checks() {
    let backend = CheckBackend::Prepared(Arc::new(NodeSimulation::default()));
    let names: Vec<String> = (0..40).map(|number| format!("n{number}")).collect();
    let nodes: Vec<(&str, String)> = names
        .iter()
        .map(|name| (name.as_str(), simulated_address(1).to_string()))
        .collect();
    let peers = ["own", "p1", "p2", "p3", "p4", "p5", "p6", "p7"];
    let mut test = TestPeer::with(vec![pool("web", tcp(), &nodes)], backend, &peers).await;
    let count_votes = |view: &View| {
        view.pools()
            .flat_map(|pool| &pool.nodes)
            .filter(|node| node.observation.vote.is_some())
            .count()
    };
    test.until("the first votes", |view| count_votes(view) > 5).await;
    timeout(TIMEOUT, test.context.state.wait_for(|state| state.is_checked))
        .await
        .unwrap();
    assert!(count_votes(&test.view()) < 30);
    test.context.state.update(|state| state.members = cluster(&["own"]));
    test.until("a vote on every node", |view| count_votes(view) == 40).await;
    test.context.state.update(|state| state.members = cluster(&peers));
    test.until("the removal of votes on nodes of other observers", |view| {
        count_votes(view) < 30
    })
    .await;
    test.stop().await;
}

#[tokio::test]
async fn a_catalog_change_may_reach_the_part_or_the_view_first() {
    let mut listeners = Vec::new();
    for _ in 0..4 {
        // A TCP check needs no more than a connection that the kernel accepts.
        listeners.push(TcpListener::bind("127.0.0.1:0").await.unwrap());
    }
    let addresses: Vec<String> = listeners
        .iter()
        .map(|listener| listener.local_addr().unwrap().to_string())
        .collect();
    let pools = |names: &[&str]| {
        let nodes = names
            .iter()
            .zip(&addresses)
            .map(|(name, address)| (*name, address.clone()));
        vec![pool("web", tcp(), &nodes.collect::<Vec<_>>())]
    };
    let catalog = |names: &[&str]| Arc::new(Catalog::new(pools(names)).unwrap());
    let mut test = TestPeer::new(pools(&["a"])).await;
    test.until_vote("a", Vote::Up).await;
    let update_view = |test: &TestPeer, names: &[&str]| {
        let (view, mut changes) = (test.view(), ViewChanges::default());
        changes.add(&view, ViewEvent::Catalog(catalog(names)));
        test.context
            .view
            .store(Arc::new(view.with_changes(changes, sys::now())));
    };

    // The part gets the catalog first. The view drops observations of the new node until it has the catalog too.
    test.set_catalog(catalog(&["a", "b"]));
    test.until("a dropped observation of node b", |view| view.dropped_reports() >= 2)
        .await;
    update_view(&test, &["a", "b"]);
    test.until_vote("b", Vote::Up).await;

    // The view gets the catalog first.
    update_view(&test, &["a", "b", "c"]);
    test.set_catalog(catalog(&["a", "b", "c"]));
    test.until_vote("c", Vote::Up).await;
    assert_eq!(test.observation("a").vote, Some(Vote::Up));
    assert!(test.context.state.load().is_checked);

    // A restarted part uses the latest catalog.
    assert!(test.supervisor.kill("health").await);
    // The restart follows later than this.
    tokio::time::sleep(PAUSE_MIN).await;
    test.set_catalog(catalog(&["a", "b", "c", "d"]));
    update_view(&test, &["a", "b", "c", "d"]);
    test.until_vote("d", Vote::Up).await;
    assert!(test.context.state.load().is_checked);
    test.stop().await;
}
