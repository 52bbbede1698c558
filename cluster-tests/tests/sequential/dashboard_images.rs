//! Makes the images of the manual: `EVENKEEL_SCREENSHOTS=docs/images`. Without this variable, it does nothing.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use cluster_tests::certificates::Authority;
use cluster_tests::chromium::Chromium;
use cluster_tests::environment::variable;
use cluster_tests::load::{Load, Plan};
use cluster_tests::loopback::Loopback;
use cluster_tests::network;
use cluster_tests::node::{Behavior, NodeProcess, Then};
use cluster_tests::past_traffic::{PastNode, write_last_hour};
use cluster_tests::raw::RawClient;
use cluster_tests::turns::run_alone;
use cluster_tests::wait::pause;

use super::dashboard_setup::DashboardCluster;

/// The peers, with their regions.
const PEERS: [(&str, &str); 3] = [("ams-1", "eu-west"), ("fra-1", "eu-central"), ("nyc-1", "us-east")];

/// The pools, with the region of each node and its requests per second.
const POOLS: [(&str, &[&str], f64); 3] = [
    (
        "shop",
        &["eu-west", "eu-west", "eu-central", "eu-central", "us-east", "us-east"],
        14.0,
    ),
    ("api", &["eu-west", "eu-west", "eu-west"], 9.0),
    ("images", &["us-east", "us-east"], 6.0),
];

/// The images: name, page, width, and whether the colors are dark.
const IMAGES: [(&str, &str, u32, bool); 5] = [
    ("dashboard-overview.png", "/ui/", 1_280, false),
    ("dashboard-requests.png", "/ui/requests", 1_280, false),
    ("dashboard-node.png", "/ui/nodes/shop-3", 1_280, true),
    ("dashboard-pool.png", "/ui/pools/shop", 1_024, false),
    ("dashboard-phone.png", "/ui/", 390, false),
];

/// Returns all nodes, in the order of their pools.
fn nodes() -> Vec<PastNode> {
    let mut nodes = Vec::new();
    for (pool, regions, per_second) in POOLS {
        for (at, &region) in regions.iter().enumerate() {
            nodes.push(PastNode {
                id: format!("{pool}-{}", at + 1),
                pool,
                region,
                per_second,
            });
        }
    }
    nodes
}

/// Returns the settings: a listener with its certificate, a floating address, and a site for each pool.
fn catalog(nodes: &[PastNode], processes: &[NodeProcess], certificate: &Path) -> String {
    let mut text = format!(
        r"
        [[listener]]
        name = 'web'
        listen = '0.0.0.0:0'

        [[address]]
        address = '203.0.113.10/24'

        [[listener]]
        name = 'https'
        listen = '127.0.0.1:0'
        tls.certificates.certificate_file = {certificate:?}
        "
    );
    for (pool, ..) in POOLS {
        text.push_str(&format!(
            r#"
            [[site]]
            host = '{pool}.example.com'
            pool = {pool:?}

            [[pool]]
            name = {pool:?}
            health = {{ type = "http", path = "/health", interval = "500ms", timeout = "400ms" }}
            "#
        ));
        for (node, process) in nodes.iter().zip(processes).filter(|(node, _)| node.pool == pool) {
            let (id, address, region) = (&node.id, process.address(), node.region);
            text.push_str(&format!(
                r#"
                [[pool.node]]
                id = {id:?}
                address = "{address}"
                region = {region:?}
                "#
            ));
        }
    }
    text
}

#[test]
#[ignore = "soak: makes the images of the manual"]
fn soak_images_of_the_manual_are_made() {
    run_alone(|| {
        let _isolation = network::isolate();
        let folder = variable("EVENKEEL_SCREENSHOTS").unwrap_or_else(|| "target/images".into());
        let browser = Chromium::start();
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(folder);
        std::fs::create_dir_all(&folder).expect("can create the folder of the images");
        let nodes = nodes();
        let processes: Vec<NodeProcess> = nodes.iter().map(|node| NodeProcess::start(&node.id)).collect();
        processes
            .iter()
            .for_each(|process| process.set_behavior("*", Behavior::delayed(20)));
        let shared = Loopback::new(3).with_short_timers().with_members(&PEERS);
        write_last_hour(&shared.data_folder(0), PEERS[0].0, &nodes);
        for line in [
            "link add wire up type veth peer name far",
            "link set far up",
            "address add 203.0.113.2/24 dev wire",
        ] {
            assert!(
                Command::new("ip")
                    .args(line.split(' '))
                    .status()
                    .expect("ip runs")
                    .success(),
                "{line}"
            );
        }
        let files = tempfile::tempdir().expect("a temporary folder");
        let certificate = files.path().join("sites.pem");
        std::fs::write(&certificate, Authority::new().issue_for_days(&["*.example.com"], 80)).expect("it is written");
        let sections = catalog(&nodes, &processes, &certificate);
        let cluster = DashboardCluster::start_peers(shared, processes, sections);
        cluster.leader();
        let plan = |peer: usize, place: &str, path: &str, rate: u32| Plan {
            request: format!("GET {path} HTTP/1.1\r\nHost: {place}.example.com\r\n\r\n"),
            ..Plan::get(
                (Ipv4Addr::LOCALHOST, cluster.peer(peer).listener("web").port()).into(),
                rate,
            )
        };
        let mut loads = Vec::new();
        for (pool, regions, per_second) in POOLS {
            #[expect(
                clippy::cast_possible_truncation,
                clippy::cast_sign_loss,
                reason = "the rate is small"
            )]
            let rate = (per_second * regions.len() as f64 / 3.0) as u32;
            loads.extend((0..3).map(|peer| Load::start(&plan(peer, pool, "/", rate))));
        }
        let tab = browser.open(&cluster.page(0, "/ui/"));
        tab.wait_for_text("203.0.113.10");
        for node in &cluster.nodes {
            node.set_behavior("/checkout", Behavior::raw("", Then::Reset));
            node.set_behavior("/search", Behavior::delayed(640));
        }
        for (peer, place, path) in [(1, "api", "/search"), (0, "blog", "/"), (2, "shop", "/checkout")] {
            let Plan { to, request, .. } = plan(peer, place, path, 1);
            RawClient::connect(to).request(request).expect("the peer responds");
        }
        // The averages of the pools cover the last minute.
        pause(Duration::from_secs(75));
        for (name, page, width, is_dark) in IMAGES {
            tab.resize(width, is_dark);
            tab.go_to(&cluster.page(0, page));
            tab.wait_for_script(
                "the data",
                "document.querySelector('main') && !document.querySelector('[data-pending]')",
            );
            pause(Duration::from_secs(5));
            tab.save_screenshot(&folder.join(name));
        }
        loads.into_iter().for_each(|load| drop(load.stop()));
    });
}
