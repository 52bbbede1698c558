//! Tests services with embedded peers: in three private regions, and as replicas that come and go.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use cluster_tests::environment::is_soak;
use cluster_tests::load::{Load, Outcome, Plan, failures};
use cluster_tests::loopback::Loopback;
use cluster_tests::peer::Peer;
use cluster_tests::process::{Process, Spawn};
use cluster_tests::raw::get_once;
use cluster_tests::regions::{REGIONS, Regions, WEB};
use cluster_tests::turns::{run_alone, run_beside_others};
use cluster_tests::wait::{WAIT_TIMEOUT, pause, wait_until};
use cluster_tests::{binary, procfs, report};
use evenkeel::sys;
use evenkeel_core::peer_trunk::TRUNK_WAIT_MAX;
use rustix::process::Signal;
use serde_json::json;
use tokio::task::JoinSet;

/// The service `orders` of each region. That of `stock` has the next address.
const ORDERS: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::new(10, 99, 0, 1)), 8_100);

/// The regions, with one ordinary peer, and the services by their hosts: `orders` on the first, `stock` on the second.
struct Shop {
    services: BTreeMap<String, Process>,
    regions: Regions,
    /// Requests per second of each load.
    rate: u32,
}

impl Shop {
    fn start() -> Self {
        let mut regions = Regions::new(0.0);
        let private = REGIONS
            .map(|name| {
                format!(
                    r"
                    [[region]]
                    name = {name:?}
                    private = true
                    "
                )
            })
            .concat();
        let listener = r"
            [[listener]]
            name = 'web'
            listen = '127.0.0.1:8000'
            pool = 'orders'
            ";
        // The times of responses depend on the tests that run beside this one.
        let alerts = "[alerts]\nresponse_ms = 30000\n";
        regions.start(&["eu-1"], |_| {
            format!("carry_to = ['10.99.0.0/24']\n{listener}{private}{alerts}")
        });
        let mut shop = Self {
            services: BTreeMap::new(),
            regions,
            rate: 40,
        };
        REGIONS
            .iter()
            .flat_map(|region| [1, 2].map(|n| format!("{region}-{n}")))
            .for_each(|host| shop.run(&host, 1));
        shop.regions.wait_for_nodes("eu-1", 6);
        // The services need as long for their paths to each other.
        pause(Duration::from_secs(3));
        shop
    }

    fn run(&mut self, host: &str, version: u8) {
        let pool = if host.ends_with('1') { "orders" } else { "stock" };
        let process = self
            .regions
            .start_service(host, &format!("{}.{pool}.{version}", &host[..2]), pool);
        self.services.insert(host.to_owned(), process);
    }

    fn load(&self, host: &str, to: SocketAddr, method: &str) -> Load {
        let request = format!("{method} /stock HTTP/1.1\r\nHost: test\r\nContent-Length: 4\r\n\r\nbody");
        let _there = self.regions.visit(host);
        let load = Load::start(&Plan {
            request,
            ..Plan::get(to, self.rate)
        });
        wait_until("traffic", || load.count() >= 40);
        load
    }
}

/// Asserts that all requests were served, and returns the regions of the two services of each.
#[track_caller]
fn routes<'a>(outcomes: impl IntoIterator<Item = &'a Outcome>) -> BTreeSet<String> {
    let outcomes: Vec<Outcome> = outcomes.into_iter().cloned().collect();
    assert_eq!(
        failures(&outcomes, 5),
        Vec::<String>::new(),
        "of {} requests",
        outcomes.len()
    );
    let texts = outcomes
        .iter()
        .filter_map(|outcome| Some(outcome.response.as_ref().ok()?.text()));
    texts
        .map(|text| text.split(' ').map(|id| &id[..2]).collect::<Vec<_>>().join(" "))
        .collect()
}

fn only(route: &str) -> BTreeSet<String> {
    BTreeSet::from([route.to_owned()])
}

#[test]
#[ignore = "system: needs root and network namespaces"]
fn calls_stay_in_their_region_and_go_to_the_nearest_one_when_its_instances_are_killed() {
    run_beside_others(|| {
        let mut shop = Shop::start();
        let shown = shop.regions.command("eu-1", "nodes").out;
        for region in REGIONS {
            assert!(
                ["orders", "stock"]
                    .iter()
                    .all(|pool| shown.contains(&format!("{pool}-{region}.{pool}.1-8100"))),
                "{shown}"
            );
            assert_eq!(
                routes(&shop.load(&format!("{region}-1"), ORDERS, "GET").stop()),
                only(&format!("{region} {region}"))
            );
        }
        // From `ap`, `eu` is nearer than `us`. From `eu`, `us` is nearer than `ap`.
        for (from, to, killed, before, after) in [
            ("ap-1", ORDERS, &["ap-2"][..], "ap ap", "ap eu"),
            ("eu-1", WEB, &["eu-1", "eu-2"], "eu eu", "us us"),
        ] {
            let load = shop.load(from, to, "GET");
            let killing = sys::now();
            // A process often stalls before it is killed, and then has more requests than the retry budget allows.
            shop.services[killed[0]].signal(Signal::STOP);
            pause(Duration::from_millis(300));
            killed
                .iter()
                .for_each(|host| shop.services.remove(*host).unwrap().kill());
            let dead = sys::now();
            pause(Duration::from_secs(5));
            let outcomes = load.stop();
            routes(&outcomes);
            assert_eq!(routes(outcomes.iter().filter(|of| of.ended < killing)), only(before));
            let later = || outcomes.iter().filter(|outcome| outcome.sent > dead);
            let detours: Vec<_> = later()
                .filter(|outcome| routes([*outcome]) != only(after))
                .map(|outcome| (outcome.sent - dead, outcome.took()))
                .collect();
            assert_eq!(routes(later()), only(after), "sent after, and took: {detours:.0?}");
            report::figure(
                "longest call",
                format!("{:.0?}", outcomes.iter().map(Outcome::took).max().unwrap()),
            );
        }
        // The last instance is in a region without an ordinary peer, and is reached through its own.
        shop.run("ap-2", 2);
        let load = shop.load("us-1", ORDERS, "GET");
        wait_until("the new instance", || {
            shop.regions.command("eu-1", "nodes").out.contains("ap.stock.2")
        });
        pause(Duration::from_secs(5));
        shop.services.remove("us-2").unwrap().kill();
        pause(Duration::from_secs(3));
        assert_eq!(
            routes(&load.stop()),
            BTreeSet::from(["us ap".to_owned(), "us us".to_owned()])
        );
        let count = || {
            shop.regions.json("eu-1", "/api/v1/nodes")["items"]
                .as_array()
                .unwrap()
                .len()
        };
        wait_until("the end of the killed registrations", || count() == 3);
    });
}

#[test]
#[ignore = "system: needs root and network namespaces"]
fn a_rolling_restart_of_all_services_fails_no_call() {
    run_alone(|| {
        // Seven peers under load take most of a core. With less, the queues grow until requests time out.
        let mut shop = Shop {
            rate: 20,
            ..Shop::start()
        };
        let through_peer = shop.load("eu-1", WEB, "POST");
        for host in ["us-2", "us-1", "ap-2", "ap-1", "eu-2", "eu-1"] {
            // The `orders` of this region calls another one while its `stock` restarts.
            let direct = host
                .ends_with('2')
                .then(|| shop.load(&host.replace('2', "1"), ORDERS, "POST"));
            let (mut old, began) = (shop.services.remove(host).unwrap(), sys::now());
            old.signal(Signal::TERM);
            assert!(
                old.wait(WAIT_TIMEOUT).success() && old.log().contains("drained true"),
                "{}",
                old.log()
            );
            let stopped = began.elapsed();
            shop.run(host, 2);
            shop.regions.wait_for_nodes("eu-1", 6);
            report::figure(
                "stop, and restart until usable",
                format!("{stopped:.1?}, {:.1?}", began.elapsed()),
            );
            direct
                .into_iter()
                .for_each(|load| assert_eq!(routes(&load.stop()).len(), 2, "{host}"));
        }
        let outcomes = through_peer.stop();
        assert!(routes(&outcomes).contains("us us"));
        report::figure("requests through the ordinary peer", outcomes.len());
        wait_until("no problems", || {
            shop.regions.json("eu-1", "/api/v1/problems")["items"] == json!([])
        });
    });
}

#[test]
#[ignore = "system: needs root and network namespaces"]
fn a_call_waits_for_a_path_as_long_as_for_a_node() {
    run_beside_others(|| {
        let mut shop = Shop::start();
        shop.regions.block_sent_traffic("us-1");
        let mut nearby = shop.services.remove("us-2").unwrap();
        nearby.signal(Signal::TERM);
        assert!(nearby.wait(WAIT_TIMEOUT).success());
        // Before that, a call waits for the silent paths to return, and only for the rest of this time.
        pause(TRUNK_WAIT_MAX + Duration::from_secs(2));
        let (_there, began) = (shop.regions.visit("us-1"), sys::now());
        let response = get_once(ORDERS, "/stock").unwrap();
        assert!(response.text().contains("there is no path"), "{}", response.text());
        assert!(began.elapsed() >= Duration::from_secs(5), "{:?}", began.elapsed());
    });
}

#[test]
#[ignore = "system: needs root and network namespaces"]
fn the_first_example_joins_a_cluster_and_connects_to_a_service() {
    run_beside_others(|| {
        let example = binary::build_example("first_service");
        let mut regions = Regions::new(0.0);
        regions.start(&["eu-1"], |_| String::new());
        let _stock = regions.start_service("eu-1", "stock-1", "stock");
        let folder = tempfile::tempdir().unwrap();
        std::fs::copy(regions.key_file(), folder.path().join("cluster.key")).unwrap();
        regions.add_address("eu-1", "eu-2", "10.0.0.1");
        let _there = regions.visit("eu-2");
        let spawn = Spawn::new("example", "env".as_ref(), Signal::KILL)
            .arg("-C")
            .arg(folder.path())
            .arg(&example);
        let mut program = spawn.start(folder);
        assert!(program.wait(WAIT_TIMEOUT).success(), "{}", program.log());
        assert_eq!(program.log(), "Connected to stock-stock-1-8100\n");
    });
}

/// Starts and stops replicas with new ids, ten at a time. Each serves a call through the first ordinary peer.
fn come_and_go(ids: std::ops::Range<u32>, cluster: &Loopback) {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let (settings, listener) = (
        cluster.settings_of_transient_peer(),
        cluster_tests::node::TestNode::start("replica"),
    );
    let run = async |id: u32, settings: String, port: u16| {
        let peer = evenkeel::Peer::builder(format!("replica-{id}"))
            .settings(settings)
            .start()
            .await
            .expect("a peer");
        assert!(
            peer.warnings().iter().all(|warning| warning.key != "cluster.seeds"),
            "{:?}",
            peer.warnings()
        );
        let _registration = peer.register("web", port).await.expect("a registration");
        peer.pool("web")
            .pick()
            .await
            .expect("a node")
            .connect()
            .await
            .expect("a connection");
        assert!(peer.stop().await);
    };
    for group in Vec::from_iter(ids).chunks(10) {
        let replicas = || {
            group
                .iter()
                .map(|id| run(*id, settings.clone(), listener.address().port()))
                .collect::<JoinSet<()>>()
        };
        runtime.block_on(async { replicas().join_all().await });
    }
}

#[test]
#[ignore = "system: needs both cores"]
fn many_replicas_come_and_go_and_leave_nothing_behind() {
    run_alone(|| {
        let (cluster, program) = (Loopback::new(3).with_peer_lines("workers = 1\n"), binary::evenkeel());
        let sections = r"
            [api]
            listen = '127.0.0.1:0'

            [[listener]]
            name = 'web'
            listen = '127.0.0.1:0'
            pool = 'web'
            ";
        let peers = cluster.start(&[program.as_path(); 3], sections);
        peers.iter().for_each(Peer::wait_for_first_commit);
        let (settings, folder) = (cluster.settings_of_transient_peer(), tempfile::tempdir().unwrap());
        let lasting = Spawn::new("service", &binary::test_service(), Signal::KILL);
        let _lasting = lasting.args(["lasting", "web", "127.0.0.1:0", &settings]).start(folder);
        let own_kib = |pid| (procfs::resident_bytes(pid) - procfs::resident_file_bytes(pid)) / 1_024;
        let resident = || peers.iter().map(|peer| own_kib(peer.pid())).collect::<Vec<_>>();
        let files = || {
            peers
                .iter()
                .map(|peer| procfs::open_files(peer.pid()))
                .collect::<Vec<_>>()
        };
        let (began, at_first, files_before) = (sys::now(), resident(), files());
        let replicas = if is_soak() { 200 } else { 20 };
        come_and_go(0..replicas / 2, &cluster);
        let halfway = resident();
        come_and_go(replicas / 2..replicas, &cluster);
        report::figure(
            &format!("{replicas} starts and stops"),
            format!("{:.0?}", began.elapsed()),
        );
        for peer in &peers {
            let count = |path: &str| peer.json(path)["items"].as_array().unwrap().len();
            wait_until("the goodbyes", || {
                (count("/api/v1/peers"), count("/api/v1/nodes")) == (4, 1)
            });
            assert_eq!(
                [
                    &peer.json("/api/v1/problems")["items"],
                    &peer.json("/api/v1/alerts")["items"]
                ],
                [&json!([]); 2]
            );
            let events = peer.json("/api/v1/events?limit=1000").to_string();
            assert!(
                !events.contains("peer_lost") && !events.contains("alert_raised"),
                "{events}"
            );
            assert_eq!(get_once(peer.listener("web"), "/").unwrap().text(), "lasting\n");
        }
        let dials = || {
            peers
                .iter()
                .map(|peer| {
                    peer.get("/metrics")
                        .text()
                        .lines()
                        .filter(|of| of.contains("dials"))
                        .collect::<String>()
                })
                .collect::<Vec<_>>()
        };
        wait_until("the end of all dials", || {
            let before = dials();
            pause(Duration::from_secs(3));
            assert!(!before[0].is_empty());
            dials() == before
        });
        let at_last = resident();
        report::figure(
            "KiB of the peers at first, halfway and at last",
            format!("{at_first:?}, {halfway:?}, {at_last:?}"),
        );
        // Gossip still remembers the starts of two minutes, and the allocator keeps what the bursts have needed.
        assert!(
            at_last
                .iter()
                .zip(&at_first)
                .all(|(last, first)| *last < first + 32 * 1_024),
            "{at_last:?}"
        );
        assert!(
            files()
                .iter()
                .zip(&files_before)
                .all(|(now, before)| *now <= before + 4),
            "{files_before:?}, {:?}",
            files()
        );
    });
}
