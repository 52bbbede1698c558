//! Host names of nodes that have several addresses: each address gets its share, and changes of DNS cost no request.
//!
//! The name server, the peer and each server have a host of their own.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::thread::JoinHandle;
use std::time::Duration;

use cluster_tests::dns::{NameServer, ServerMode};
use cluster_tests::environment::is_soak;
use cluster_tests::load::{Load, Outcome, Plan, failures};
use cluster_tests::loopback::Loopback;
use cluster_tests::network::{Host, Network};
use cluster_tests::node::{SeenRequest, TestNode};
use cluster_tests::peer::{Peer, evenkeel};
use cluster_tests::raw::RawClient;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::{pause, wait_for, wait_until};
use cluster_tests::{binary, report};
use evenkeel::sys;
use serde_json::Value;

/// Requests per second during changes of DNS.
const RATE: u32 = 200;
/// Port of servers whose port is not in DNS.
const PORT: u16 = 9_000;
/// Time for which a name server fails in each of three ways: ten minutes in total with `EVENKEEL_SOAK=1`.
const FAILURE: Duration = Duration::from_secs(5);
const FAILURE_SOAK: Duration = Duration::from_secs(200);
/// Maximum time until a peer asks a failing name server again.
const NEXT_QUERY_MAX: Duration = Duration::from_secs(20);
/// Makes a request that wrongly waits for a server outlast the timeout of its client.
const LONG_QUEUE: &str = "queue_timeout = \"1m\"";

/// A network with a name server, a peer, and servers.
struct Site {
    // Declared before `network`, because processes must end before their hosts are removed.
    peer: Peer,
    dns: NameServer,
    servers: Vec<TestNode>,
    network: Network,
}

impl Site {
    /// Starts a server on each of these ports, with the names `node-0`, `node-1` and so on, and a peer with the node
    /// `web-1` at this address. `set_records` sets the first records of the name server.
    fn start(ports: &[u16], address: &str, set_records: impl FnOnce(&NameServer, &[Ipv4Addr])) -> Self {
        // Processes in a namespace cannot build the program.
        binary::evenkeel();
        let network = Network::of(u8::try_from(ports.len()).expect("a few servers") + 2);
        let dns = NameServer::start_on(network.host(1));
        let start = |(number, port): (usize, &u16)| {
            let host = network.host(number + 2);
            host.within(|| TestNode::start_at(&format!("node-{number}"), SocketAddr::new(host.address(), *port)))
        };
        let servers: Vec<TestNode> = ports.iter().enumerate().map(start).collect();
        let ips: Vec<Ipv4Addr> = (0..ports.len()).map(|number| network.host(number + 2).ipv4()).collect();
        set_records(&dns, &ips);
        let pool = Pool::new("web")
            .checked_fast()
            .line("strategy = \"round_robin\"")
            // The share of a new address would depend on the age of the others.
            .line("slow_start = \"0s\"")
            .node(address, &[]);
        let peer = dns.start_peer_on(
            network.host(0),
            &Settings::default().serve("http", pool).evenkeel_toml(),
        );
        Self {
            peer,
            dns,
            servers,
            network,
        }
    }

    /// Returns the host of the peer, on which its clients run too.
    fn host(&self) -> &Host {
        self.network.host(0)
    }

    /// Returns the addresses of these servers.
    fn ips(&self, servers: &[usize]) -> Vec<Ipv4Addr> {
        servers
            .iter()
            .map(|number| self.network.host(number + 2).ipv4())
            .collect()
    }

    fn start_load(&self) -> Load {
        self.host()
            .within(|| Load::start(&Plan::get(self.peer.listener("web"), RATE)))
    }

    /// Starts requests that each take five seconds. The threads return their status.
    fn start_slow_requests(&self, count: usize) -> Vec<JoinHandle<u16>> {
        let listener = self.peer.listener("web");
        let request = move || RawClient::connect(listener).get("/delay/5000").status;
        self.host()
            .within(|| (0..count).map(|_| std::thread::spawn(request)).collect())
    }

    fn verdicts(&self) -> BTreeMap<String, String> {
        self.host().within(|| verdicts(&self.peer))
    }

    /// Waits until the node has exactly the addresses of these servers, which are up.
    #[track_caller]
    fn await_servers(&self, servers: &[usize]) {
        let up = |number: &usize| (self.servers[*number].address().to_string(), "up".to_owned());
        let expected: BTreeMap<String, String> = servers.iter().map(up).collect();
        wait_until(&format!("the servers {servers:?}"), || self.verdicts() == expected);
    }
}

/// Returns the addresses of the node `web-1` with their verdicts.
fn verdicts(peer: &Peer) -> BTreeMap<String, String> {
    let node = peer.json("/api/v1/nodes/web-1");
    let text = |address: &Value, key: &str| address[key].as_str().expect("a text").to_owned();
    let addresses = node["per_address"].as_array().expect("a list").iter();
    addresses
        .map(|address| (text(address, "address"), text(address, "verdict")))
        .collect()
}

/// Returns how many of these requests each server got.
fn shares<'o>(outcomes: impl IntoIterator<Item = &'o Outcome>) -> BTreeMap<String, usize> {
    let mut shares = BTreeMap::new();
    for node in outcomes.into_iter().filter_map(Outcome::node) {
        *shares.entry(node.to_owned()).or_default() += 1;
    }
    shares
}

/// Waits for this many further requests, and returns how many each server got. The first 100 may belong to the time
/// before.
fn next_shares(load: &Load, count: usize) -> BTreeMap<String, usize> {
    // On a busy machine, the responses to earlier requests arrive seconds later.
    let began = sys::now();
    let is_new = |outcome: &&Outcome| outcome.sent >= began;
    wait_until("further requests", || {
        load.inspect(|outcomes| outcomes.iter().filter(is_new).count() >= 100 + count)
    });
    load.inspect(|outcomes| shares(outcomes.iter().filter(is_new).skip(100).take(count)))
}

#[test]
#[ignore = "system: needs root"]
fn each_address_gets_its_share_while_dns_changes_under_load() {
    let web = |dns: &NameServer, ips: &[Ipv4Addr]| dns.set_all("web.test", &ips[..3], 1);
    let site = Site::start(&[PORT; 4], &format!("web.test:{PORT}"), web);
    let set = |servers: &[usize]| site.dns.set_all("web.test", &site.ips(servers), 1);
    site.await_servers(&[0, 1, 2]);
    let load = site.start_load();
    let all = next_shares(&load, 600);
    assert!(
        all.len() == 3 && all.values().all(|count| count.abs_diff(200) <= 20),
        "{all:?}"
    );

    // These requests last longer than some of their addresses are in DNS.
    let slow = site.start_slow_requests(6);
    let in_flight = || site.host().within(|| site.peer.json("/api/v1/nodes/web-1"))["in_flight"].as_u64();
    wait_until("the slow requests to arrive", || in_flight() >= Some(6));
    set(&[0, 3]);
    site.await_servers(&[0, 3]);
    let later = next_shares(&load, 600);
    assert!(
        later.len() == 2 && later.values().all(|count| count.abs_diff(300) <= 30),
        "{later:?}"
    );
    for request in slow {
        assert_eq!(request.join().expect("the client does not panic"), 200);
    }
    let is_slow = |request: &SeenRequest| request.line.contains("/delay/5000");
    let received = site
        .servers
        .iter()
        .flat_map(|server| server.seen().requests)
        .filter(is_slow)
        .count();
    assert_eq!(received, 6, "a request at a removed address is not sent again");

    // The service has one machine, and then none of the earlier ones.
    set(&[3]);
    wait_until("a single address", || site.verdicts().is_empty());
    set(&[1, 2]);
    site.await_servers(&[1, 2]);
    let last = next_shares(&load, 200);
    assert_eq!(last.keys().collect::<Vec<_>>(), ["node-1", "node-2"]);
    let total = load.stop();
    assert_eq!(failures(&total, 5), [""; 0]);
    let node = site.host().within(|| site.peer.json("/api/v1/nodes/web-1"));
    let counted = node["totals"]["requests"].as_u64().expect("a number");
    // A request that is sent again counts twice.
    let sent = total.len() as u64 + 6;
    assert!(
        (sent..=sent + sent / 100).contains(&counted),
        "{counted} counted for all addresses, {sent} sent"
    );
}

#[test]
#[ignore = "system: needs root"]
fn a_new_address_gets_no_requests_before_it_responds() {
    // Nothing listens yet at the port of the node on the second host.
    let web = |dns: &NameServer, ips: &[Ipv4Addr]| dns.set("web.test", ips[0], 1);
    let site = Site::start(&[PORT, PORT + 1], &format!("web.test:{PORT}"), web);
    let verdict = || site.host().within(|| site.peer.json("/api/v1/nodes/web-1"))["state"]["verdict"].clone();
    wait_until("the node to be up", || verdict() == "up");
    let load = site.start_load();
    let before = site.dns.queries();
    site.dns.set_all("web.test", &site.ips(&[1]), 1);
    wait_until("queries for the new address", || site.dns.queries() >= before + 6);
    assert_eq!(next_shares(&load, 200).keys().collect::<Vec<_>>(), ["node-0"]);

    let host = site.network.host(3);
    let _new = host.within(|| TestNode::start_at("new", SocketAddr::new(host.address(), PORT)));
    wait_until("requests at the new address", || {
        next_shares(&load, 100).keys().eq(["new"])
    });
    assert_eq!(failures(&load.stop(), 5), [""; 0]);
}

#[test]
#[ignore = "system: needs root"]
fn a_name_server_that_fails_changes_nothing() {
    let web = |dns: &NameServer, ips: &[Ipv4Addr]| dns.set_all("web.test", ips, 1);
    let site = Site::start(&[PORT; 2], &format!("web.test:{PORT}"), web);
    site.await_servers(&[0, 1]);
    let load = site.start_load();
    for mode in [ServerMode::Silent, ServerMode::Failing, ServerMode::Empty] {
        let before = site.dns.queries();
        site.dns.set_mode(mode);
        pause(if is_soak() { FAILURE_SOAK } else { FAILURE });
        let is_asked = || (site.dns.queries() >= before + 2).then_some(());
        wait_for(
            &format!("queries to a server that is {mode:?}"),
            NEXT_QUERY_MAX,
            is_asked,
        );
        site.await_servers(&[0, 1]);
    }
    let outcomes = load.stop();
    report::line(&format!("{} requests while the name server failed", outcomes.len()));
    assert_eq!(failures(&outcomes, 5), [""; 0]);
    let shares = shares(&outcomes);
    assert!(
        shares.len() == 2 && shares.values().all(|count| count * 9 >= outcomes.len() * 4),
        "{shares:?}"
    );

    site.dns.set_all("web.test", &site.ips(&[1]), 1);
    site.dns.set_mode(ServerMode::Normal);
    wait_until("the next response to count", || site.verdicts().is_empty());
}

#[test]
#[ignore = "system: needs root"]
fn a_peer_starts_with_its_last_addresses_while_no_name_server_responds() {
    let (dns, folder) = (NameServer::start(), tempfile::tempdir().expect("a temporary folder"));
    let servers = [TestNode::start("one"), TestNode::start("two")];
    let names = ["one", "two"];
    let pools = names.iter().zip(&servers).map(|(name, server)| {
        dns.set(&format!("{name}.test"), Ipv4Addr::LOCALHOST, 1);
        Pool::new(name)
            .checked_fast()
            .node(&format!("{name}.test:{}", server.address().port()), &[])
    });
    let settings = Settings::default().with_data_folder(folder.path());
    let toml = pools
        .fold(settings, |settings, pool| settings.serve("http", pool))
        .evenkeel_toml();
    let responds = |peer: &Peer| {
        names
            .iter()
            .all(|name| RawClient::connect(peer.listener(name)).get("/").status == 200)
    };
    let mut peer = dns.start_peer(&toml);
    wait_until("both nodes to respond", || responds(&peer));
    let saved = || std::fs::read_to_string(folder.path().join("state/names.json")).unwrap_or_default();
    wait_for("the saved names", NEXT_QUERY_MAX, || {
        names.iter().all(|name| saved().contains(name)).then_some(())
    });

    peer.process().kill();
    dns.set_mode(ServerMode::Silent);
    let peer = dns.start_peer(&toml);
    // The peer waits for a response first, because the addresses may belong to other servers by now.
    wait_until("both nodes to respond at their last addresses", || responds(&peer));
}

#[test]
#[ignore = "system: needs root"]
fn srv_records_set_ports_weights_and_priorities() {
    const NAME: &str = "_http._tcp.web.test";
    const PORTS: [u16; 3] = [9_001, 9_002, 9_003];
    const SERVICES: [(u16, u16, u16, &str); 3] = [
        (10, 3, PORTS[0], "a.test"),
        (10, 1, PORTS[1], "b.test"),
        (20, 1, PORTS[2], "c.test"),
    ];
    let set_records = |dns: &NameServer, ips: &[Ipv4Addr]| {
        SERVICES
            .iter()
            .zip(ips)
            .for_each(|(service, ip)| dns.set(service.3, *ip, 1));
        dns.set_services(NAME, &SERVICES, 1);
    };
    let site = Site::start(&PORTS, NAME, set_records);
    site.await_servers(&[0, 1, 2]);
    let load = site.start_load();
    let by_weight = next_shares(&load, 400);
    let share = |name: &str| by_weight.get(name).copied().unwrap_or_default();
    assert!(
        share("node-0").abs_diff(300) <= 20 && share("node-1").abs_diff(100) <= 20,
        "{by_weight:?}"
    );
    assert_eq!(
        share("node-2"),
        0,
        "instances with a higher priority number are backups"
    );

    // The weights change, and then only the backup is left.
    site.dns
        .set_services(NAME, &[(10, 1, PORTS[0], "a.test"), (10, 1, PORTS[1], "b.test")], 1);
    site.await_servers(&[0, 1]);
    let equal = next_shares(&load, 400);
    assert!(
        equal.len() == 2 && equal.values().all(|count| count.abs_diff(200) <= 20),
        "{equal:?}"
    );
    site.dns.set_services(NAME, &SERVICES[2..], 1);
    site.await_servers(&[2]);
    assert_eq!(next_shares(&load, 100).keys().collect::<Vec<_>>(), ["node-2"]);
    assert_eq!(failures(&load.stop(), 5), [""; 0]);
}

#[test]
fn localhost_is_one_node() {
    let server = TestNode::start("local");
    let pool = Pool::new("web")
        .checked_fast()
        .node(&format!("localhost:{}", server.address().port()), &[]);
    let peer = Peer::start(&Settings::default().serve("http", pool));
    wait_until("the node to be up", || {
        peer.json("/api/v1/nodes/web-1")["state"]["verdict"] == "up"
    });
    assert!(verdicts(&peer).is_empty());
    assert_eq!(RawClient::connect(peer.listener("web")).get("/").status, 200);
}

#[test]
#[ignore = "system: needs root"]
fn a_peer_whose_only_address_is_dead_sends_it_no_requests() {
    let (wrong, right) = (NameServer::start(), NameServer::start());
    let (server, spare) = (TestNode::start("live"), TestNode::start("spare"));
    let port = server.address().port();
    // Nothing listens at the address that the first peer gets.
    let dead = Ipv4Addr::new(127, 0, 0, 9);
    wrong.set("web.test", dead, 1);
    right.set("web.test", Ipv4Addr::LOCALHOST, 1);
    let name = format!("web.test:{port}");
    let web = Pool::new("web")
        .checked_fast()
        .line(LONG_QUEUE)
        .node(&name, &[])
        .node(&spare.address().to_string(), &["backup = true"]);
    let closed = Pool::new("closed")
        .checked_fast()
        .line(LONG_QUEUE)
        .line("panic = \"closed\"")
        .node(&name, &[]);
    let open = Pool::new("open").checked_fast().line(LONG_QUEUE).node(&name, &[]);
    let settings = Settings::default()
        .serve("http", web)
        .serve("http", closed)
        .serve("http", open)
        .evenkeel_toml();
    let sections = &settings[settings.find("[api]").expect("this section follows [peer]")..];
    let cluster = Loopback::new(3);
    let started = [&wrong, &right, &right].into_iter().enumerate();
    let started: Vec<_> = started
        .map(|(peer, dns)| dns.spawn_peer(&cluster.toml(peer, sections)))
        .collect();
    let peers: Vec<Peer> = started.into_iter().map(Peer::await_ready_of).collect();

    let verdict = |peer: &Peer| peer.json("/api/v1/nodes/web-1")["state"]["verdict"].clone();
    let is_settled = || verdict(&peers[0]) == "down" && peers[1..].iter().all(|peer| verdict(peer) == "up");
    let has_votes = |peer: &Peer| {
        let votes = peer.json("/api/v1/nodes/web-1/observations");
        votes["items"].as_array().is_some_and(|votes| votes.len() == 3)
    };
    wait_until("the state at each peer", || is_settled() && peers.iter().all(has_votes));
    for _ in 0..10 {
        assert!(is_settled(), "the votes of the others are about another address");
        pause(Duration::from_millis(100));
    }
    assert_eq!(
        verdicts(&peers[0]),
        [(format!("{dead}:{port}"), "down".to_owned())].into()
    );
    let table = evenkeel(&["nodes", "--pool", "web", "--api", &peers[0].api().to_string()], &[]).out;
    let has_row = |line: &str| line.contains(&format!("{dead}:{port}")) && line.contains("down");
    assert!(table.lines().any(has_row), "{table}");

    let ask = |peer: &Peer, pool: &str| {
        let response = RawClient::connect(peer.listener(pool)).get("/");
        (response.status, response.field("node").unwrap_or_default().to_owned())
    };
    for _ in 0..20 {
        assert_eq!(ask(&peers[0], "web"), (200, "spare".to_owned()));
        assert_eq!(ask(&peers[1], "web"), (200, "live".to_owned()));
    }
    let node = peers[0].json("/api/v1/nodes/web-1");
    assert_eq!(node["totals"]["requests"], 0, "{node}");
    assert_eq!(ask(&peers[0], "closed").0, 503);
    assert_eq!(ask(&peers[0], "open").0, 502);
}
