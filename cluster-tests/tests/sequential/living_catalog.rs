//! Tests that catalog changes under traffic fail no request and close no connection, except at the timeout of a drain.

use std::net::{SocketAddr, TcpListener};
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use cluster_tests::environment::is_soak;
use cluster_tests::load::{Load, Plan, failures};
use cluster_tests::node::TestNode;
use cluster_tests::pattern::Pattern;
use cluster_tests::raw::{End, RawClient};
use cluster_tests::report;
use cluster_tests::time_limit::{assert_in_time, timeout_for};
use cluster_tests::turns::{run_alone, run_beside_others};
use cluster_tests::wait::{WAIT_TIMEOUT, wait_until};
use evenkeel::sys::Rng;
use evenkeel::{api, config, peer};
use evenkeel_core::balance::NodeActivity;
use evenkeel_core::model::{
    AdminState, Catalog, Check, CheckKind, HttpCheck, Node, NodeId, Pool, RegionName, Revision, Strategy, Weight,
};
use evenkeel_core::telemetry::log;
use evenkeel_proxy as proxy;
use evenkeel_proxy::{ConnectionPoolSettings, HttpSettings, ListenerSettings, Protocol, TcpSettings};
use tempfile::TempDir;
use tokio::runtime::Runtime;

const UPGRADE: &str = "GET /upgrade HTTP/1.1\r\nHost: test\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n";

/// Peer that runs in this process, with one listener per pool.
struct Peer {
    running: Option<evenkeel::Peer>,
    runtime: Runtime,
    /// Data folder of the peer.
    _folder: TempDir,
}

impl Peer {
    fn start(catalog: Catalog, tcp: &str) -> Self {
        let listener = |pool: &Pool| ListenerSettings {
            name: pool.name.as_str().parse().expect("a name"),
            address: SocketAddr::from(([127, 0, 0, 1], 0)),
            pool: pool.name.clone(),
            connections_max: 1_000,
            connections_per_client_max: None,
            trusted_proxies: Vec::new(),
            proxy_protocol: false,
            proxy_protocol_required: false,
            tls: None,
            access_log: None,
            protocol: if pool.name.as_str() == tcp {
                Protocol::Tcp(TcpSettings::default())
            } else {
                Protocol::Http(HttpSettings::default())
            },
        };
        let folder = tempfile::tempdir().expect("a temporary folder");
        let settings = config::Settings {
            peer: peer::PeerSettings {
                id: "living".parse().expect("an id"),
                region: RegionName::default(),
                proxy: proxy::ProxySettings {
                    workers: NonZeroUsize::new(2).expect("two"),
                    listeners: catalog.pools().iter().map(listener).collect(),
                    announce: Duration::ZERO,
                    drain: Duration::from_secs(5),
                    idle: ConnectionPoolSettings::default(),
                    connections_max: None,
                    cache_bytes: 16 << 20,
                    traces: None,
                },
                data_dir: folder.path().to_path_buf(),
                tls: Vec::new(),
                drivers: std::collections::BTreeMap::new(),
                receivers: Default::default(),
                geo: None,
                dns: None,
                addresses: Vec::new(),
                sources: Vec::new(),
                lists: Vec::new(),
                providers: Default::default(),
                history: None,
                speed: evenkeel_control::speed_test::PeerSpeedSettings::default(),
                catalog: Catalog::default(),
                desired: Arc::default(),
                text: None,
                follow_file: false,
                shared: Default::default(),
                node_sockets: Vec::new(),
                carry_to: Vec::new(),
                guard_checks: Some(false),
                cluster: None,
            },
            api: api::ApiSettings::of_loopback(0),
            log: log::LogSettings::default(),
        };
        let runtime = Runtime::new().expect("a runtime");
        let running = runtime.block_on(evenkeel::start(settings)).expect("a peer");
        runtime.block_on(running.handles().readiness.settled());
        let handles = running.handles();
        wait_until("the first catalog to be committed", || {
            handles.catalog.applied().revision().is_some()
        });
        running.peer().set_catalog(Arc::new(catalog));
        let peer = Self {
            running: Some(running),
            runtime,
            _folder: folder,
        };
        let view = &peer.running().handles().view;
        wait_until("all nodes to be checked", || {
            view.load().pools().count() > 0 && view.load().is_checked()
        });
        peer
    }

    fn running(&self) -> &evenkeel::Peer {
        self.running.as_ref().expect("the peer is running")
    }

    fn listener(&self, name: &str) -> SocketAddr {
        let listeners = self.running().handles().listeners.now();
        listeners
            .iter()
            .find(|listener| listener.name.as_str() == name)
            .expect("a listener")
            .address
    }

    /// Sets the catalog and waits until the peer routes by it.
    fn set_catalog(&self, pools: &[Pool]) {
        self.running()
            .peer()
            .set_catalog(Arc::new(Catalog::new(pools.to_vec()).expect("a catalog")));
        let view = &self.running().handles().view;
        wait_until("the peer to route by the new catalog", || {
            view.load().pools().map(|pool| pool.settings().as_ref()).eq(pools)
        });
    }

    fn activity(&self, node: &str) -> Arc<NodeActivity> {
        let id: NodeId = node.parse().expect("an id");
        Arc::clone(&self.running().handles().view.load().node(&id).expect("a node").1.live)
    }

    fn stop(mut self) {
        if let Some(running) = self.running.take() {
            self.runtime.block_on(running.stop());
        }
    }
}

fn pool(name: &str, nodes: &[(&str, SocketAddr)]) -> Pool {
    let mut pool = Pool::new(name.parse().expect("a name"));
    pool.strategy = Strategy::RoundRobin;
    pool.slow_start = Duration::ZERO;
    let http = HttpCheck::of("/health");
    pool.checks = Check {
        interval: Duration::from_secs(1),
        ..Check::of(CheckKind::Http(http))
    }
    .into();
    pool.nodes = nodes
        .iter()
        .map(|(id, address)| Node::new(id.parse().expect("an id"), (*address).into()))
        .collect();
    pool
}

fn draining(mut pool: Pool, node: &str, timeout: Option<Duration>) -> Pool {
    let node_to_drain = pool
        .nodes
        .iter_mut()
        .find(|known| known.id.as_str() == node)
        .expect("a node");
    node_to_drain.admin = AdminState::Draining {
        begun: Revision::ZERO,
        timeout,
    };
    pool
}

fn expect_echo(tunnel: &mut RawClient, bytes: &str) {
    tunnel.send(bytes).expect("the connection is open");
    assert_eq!(tunnel.bytes(bytes.len()).as_deref(), Ok(bytes.as_bytes()));
}

fn open_tunnel(to: SocketAddr) -> RawClient {
    let mut tunnel = RawClient::connect(to);
    tunnel.send(UPGRADE).expect("a connection");
    assert_eq!(tunnel.head().map(|head| head.status()), Ok(Ok(101)));
    expect_echo(&mut tunnel, "first");
    tunnel
}

#[test]
#[ignore = "system: creates load"]
fn many_catalog_changes_fail_no_request_and_close_no_connection() {
    run_alone(|| {
        let nodes: Vec<TestNode> = ["a", "b", "c", "d", "e"]
            .iter()
            .map(|name| TestNode::start(name))
            .collect();
        let sockets: Vec<TestNode> = ["s", "t", "u"].iter().map(|name| TestNode::start(name)).collect();
        let names_and_addresses = |nodes: &[TestNode]| {
            nodes
                .iter()
                .map(|node| (node.name().to_owned(), node.address()))
                .collect::<Vec<_>>()
        };
        let pool_of = |name: &str, nodes: &[(String, SocketAddr)]| {
            pool(
                name,
                &nodes
                    .iter()
                    .map(|(id, address)| (id.as_str(), *address))
                    .collect::<Vec<_>>(),
            )
        };
        let (web, ws) = (names_and_addresses(&nodes), names_and_addresses(&sockets));
        let peer = Peer::start(
            Catalog::new(vec![pool_of("web", &web), pool_of("ws", &ws)]).expect("a catalog"),
            "",
        );
        let load = Load::start(&Plan {
            clients: 32,
            ..Plan::get(peer.listener("web"), 1_000)
        });
        let mut tunnels: Vec<RawClient> = (0..12).map(|_| open_tunnel(peer.listener("ws"))).collect();
        wait_until("traffic", || load.count() > 200);

        let mut rng = Rng::from_seed(0x11fe);
        // Nodes that are not in the catalog, with the number of requests that each had received when its last one
        // ended.
        let mut removed: Vec<(usize, u64)> = Vec::new();
        let changes: usize = if is_soak() { 200 } else { 60 };
        for change in 0..changes {
            for (node, requests) in removed.drain(..) {
                let now = nodes[node].inspect(|seen| seen.requests_total);
                assert_eq!(now, requests, "a removed node got requests before change {change}");
            }
            // The first node always stays. The others are removed and added in random order, and sometimes a second
            // node has the address of the first in the list.
            let (mut present, absent): (Vec<usize>, Vec<usize>) = (1..nodes.len()).partition(|_| rng.below(3) > 0);
            present.push(0);
            let index = rng.below(present.len());
            present.rotate_left(index);
            let mut pools = vec![pool_of(
                "web",
                &present.iter().map(|node| web[*node].clone()).collect::<Vec<_>>(),
            )];
            for node in &mut pools[0].nodes {
                node.weight = u16::try_from(1 + rng.below(5))
                    .ok()
                    .and_then(Weight::new)
                    .expect("a weight");
            }
            if rng.below(4) == 0 {
                pools[0].strategy = Strategy::ALL[rng.below(Strategy::ALL.len())].1;
                let frequent_check = Check {
                    interval: Duration::from_millis(500),
                    ..pools[0].checks.first().clone()
                };
                pools[0].checks = frequent_check.into();
            }
            if rng.below(3) == 0 {
                pools[0]
                    .nodes
                    .push(Node::new("moving".parse().expect("an id"), web[present[0]].1.into()));
            }
            let mut sockets: Vec<(String, SocketAddr)> = ws.clone();
            if rng.below(2) == 0 {
                sockets.remove(1 + rng.below(2));
            }
            let mut sockets = pool_of("ws", &sockets);
            if rng.below(2) == 0 {
                sockets = draining(sockets, "s", None);
            }
            pools.insert(rng.below(2), sockets);
            let before = peer.running().handles().view.load();
            peer.set_catalog(&pools);
            for node in absent {
                // Active requests continue, including those that reached the server through another node with the same
                // address.
                let address = web[node].1.into();
                let views = before
                    .pools()
                    .flat_map(|pool| &pool.nodes)
                    .filter(|view| view.settings().address == address);
                for view in views {
                    wait_until("the last request of a removed node", || view.live.in_flight() == 0);
                }
                removed.push((node, nodes[node].inspect(|seen| seen.requests_total)));
            }
            let count = load.count();
            wait_until("traffic", || load.count() > count + 20);
            let index = change % tunnels.len();
            expect_echo(&mut tunnels[index], "still here");
        }
        let outcomes = load.stop();
        assert_eq!(failures(&outcomes, 10), [""; 0]);
        assert_eq!(
            outcomes.iter().filter(|outcome| outcome.reconnected).count(),
            0,
            "client connections stay open"
        );
        tunnels.iter_mut().for_each(|tunnel| expect_echo(tunnel, "to the end"));
        report::figure(&format!("requests during {changes} catalog changes"), outcomes.len());
        drop(tunnels);
        peer.stop();
    });
}

#[test]
fn a_removed_node_finishes_its_requests_and_its_idle_connections_are_closed() {
    let (a, b) = (TestNode::start("a"), TestNode::start("b"));
    let peer = Peer::start(
        Catalog::new(vec![pool("web", &[("a", a.address())])]).expect("a catalog"),
        "",
    );
    let mut clients: Vec<RawClient> = (0..8).map(|_| RawClient::connect(peer.listener("web"))).collect();
    clients
        .iter_mut()
        .for_each(|client| assert_eq!(client.get("/").status, 200));
    let mut download = RawClient::connect(peer.listener("web"));
    download
        .send("GET /slow/3000000 HTTP/1.1\r\nHost: test\r\n\r\n")
        .expect("a connection");
    let (_, head) = download.read_final_head().expect("a head");
    peer.set_catalog(&[pool("web", &[("b", b.address())])]);
    for client in &mut clients {
        assert_eq!(
            client.get("/").field("node"),
            Some("b"),
            "client connections stay open and use the other node"
        );
    }
    // One connection carries the download, and health checks open and close others.
    wait_until("idle connections to be closed", || {
        a.inspect(|seen| seen.connections_open) <= 1
    });
    let (mut received, mut difference) = (0, None);
    let body = download.body(head.response_framing("GET").expect("a body"), &mut |part| {
        difference = difference.or_else(|| Pattern::shared().difference(received, part));
        received += part.len() as u64;
    });
    assert_eq!((body, difference, received), (Ok(Vec::new()), None, 3_000_000));
    assert_eq!(download.get("/").field("node"), Some("b"));
    let checks = a.inspect(|seen| seen.checks);
    let others = b.inspect(|seen| seen.checks);
    wait_until("health checks of the other node", || {
        b.inspect(|seen| seen.checks) >= others + 3
    });
    assert!(
        a.inspect(|seen| seen.checks) <= checks + 1,
        "a removed node gets no more health checks"
    );
    peer.stop();
}

#[test]
#[ignore = "system: measures time"]
fn timed_a_drained_node_finishes_its_requests_until_the_timeout_of_the_drain() {
    run_beside_others(|| {
        let nodes: Vec<TestNode> = ["a", "b", "c"].iter().map(|name| TestNode::start(name)).collect();
        let [a, b, c] = &nodes[..] else {
            unreachable!("three were started")
        };
        let relay_server = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let mut relay = pool("relay", &[("r", relay_server.local_addr().expect("an address"))]);
        relay.checks = Check::of(CheckKind::None).into();
        let web = || pool("web", &[("a", a.address())]);
        let calm = || pool("calm", &[("b", b.address())]);
        let peer = Peer::start(
            Catalog::new(vec![web(), calm(), relay.clone()]).expect("a catalog"),
            "relay",
        );

        // Without a timeout, active requests finish and the node gets no new ones.
        let mut slow = RawClient::connect(peer.listener("web"));
        slow.send("GET /delay/800 HTTP/1.1\r\nHost: test\r\n\r\n")
            .expect("a connection");
        wait_until("the request at the node", || a.inspect(|seen| seen.in_flight) >= 1);
        let spare = Node::new("c".parse().expect("an id"), c.address().into());
        let with_spare = |mut pool: Pool| {
            pool.nodes.push(spare.clone());
            pool
        };
        peer.set_catalog(&[draining(with_spare(web()), "a", None), calm(), relay.clone()]);
        let mut other = RawClient::connect(peer.listener("web"));
        assert_eq!(other.get("/").field("node"), Some("c"));
        assert_eq!(slow.read_response("GET").map(|response| response.status), Ok(200));

        // With a timeout, remaining requests and connections are closed when it ends, and only at draining nodes.
        peer.set_catalog(&[web(), calm(), relay.clone()]);
        let mut drained_tunnel = open_tunnel(peer.listener("web"));
        let mut other_tunnel = open_tunnel(peer.listener("calm"));
        let mut tcp = RawClient::connect(peer.listener("relay"));
        let (_node_side, _) = relay_server.accept().expect("a relayed connection");
        tcp.send("x").expect("the connection is open");
        let mut post_client = RawClient::connect(peer.listener("web"));
        post_client
            .send("POST /freeze HTTP/1.1\r\nHost: test\r\nContent-Length: 0\r\n\r\n")
            .expect("a connection");
        let mut get_client = RawClient::connect(peer.listener("web"));
        get_client
            .send("GET /freeze HTTP/1.1\r\nHost: test\r\n\r\n")
            .expect("a connection");
        let activity = peer.activity("a");
        wait_until("three active requests at the node", || activity.in_flight() == 3);
        c.set_behavior("/freeze", cluster_tests::node::NodeResponse::Name);
        let timeout = Some(Duration::from_millis(1_500));
        let drained_at = evenkeel::sys::now();
        let relay_drains = draining(relay.clone(), "r", timeout);
        let web_drains = draining(with_spare(web()), "a", timeout);
        peer.set_catalog(&[web_drains.clone(), draining(calm(), "b", timeout), relay_drains.clone()]);
        expect_echo(&mut drained_tunnel, "before the deadline");
        // Cancels the drain of `b` before its timeout.
        peer.set_catalog(&[web_drains, calm(), relay_drains]);
        let closed_within = Duration::from_secs(4);
        let end = drained_tunnel.end(timeout_for(closed_within));
        assert!(matches!(end, End::Reset | End::Closed));
        assert!(
            drained_at.elapsed() >= Duration::from_millis(1_500),
            "{:?}",
            drained_at.elapsed()
        );
        assert_in_time("the end of the drain", drained_at.elapsed(), closed_within);
        assert!(matches!(tcp.end(WAIT_TIMEOUT), End::Reset | End::Closed));
        let response = get_client.read_response("GET").expect("a response");
        assert_eq!(
            (response.status, response.field("node")),
            (200, Some("c")),
            "an idempotent request is retried at another node"
        );
        let response = post_client.read_response("POST").expect("a response");
        assert_eq!(
            (response.status, response.head.keeps_alive()),
            (504, true),
            "{}",
            response.text()
        );
        assert_eq!(
            post_client.get("/").field("node"),
            Some("c"),
            "the client's connection stays open"
        );
        assert_eq!(activity.in_flight(), 0);
        expect_echo(&mut other_tunnel, "untouched");
        drop(other_tunnel);
        peer.stop();
    });
}
