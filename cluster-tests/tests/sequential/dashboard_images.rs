//! Makes the images of the manual: `EVENKEEL_SCREENSHOTS=docs/images`. Without this variable, it does nothing.

use std::path::Path;

use cluster_tests::chromium::Chromium;
use cluster_tests::environment::variable;
use cluster_tests::load::{Load, Plan};
use cluster_tests::loopback::Loopback;
use cluster_tests::network;
use cluster_tests::node::{Behavior, NodeProcess};
use cluster_tests::past_traffic::{PastNode, write_last_hour};
use cluster_tests::turns::run_alone;
use serde_json::json;

use super::dashboard_setup::DashboardCluster;

/// The peers, with their regions.
const PEERS: [(&str, &str); 3] = [("ams-1", "eu-west"), ("fra-1", "eu-central"), ("nyc-1", "us-east")];

/// The pools, with the region of each node and its requests per second.
const POOLS: [(&str, &[&str], f64); 3] = [
    ("shop", &["eu-west", "eu-west", "eu-central", "eu-central", "us-east", "us-east"], 14.0),
    ("api", &["eu-west", "eu-central", "us-east"], 9.0),
    ("images", &["eu-west", "us-east"], 4.0),
];

/// The images: name, page, width, and whether the colors are dark.
const IMAGES: [(&str, &str, u32, bool); 4] = [
    ("dashboard-overview.png", "/ui/", 1_280, false),
    ("dashboard-node.png", "/ui/nodes/shop-3", 1_280, true),
    ("dashboard-pool.png", "/ui/pools/shop", 1_024, false),
    ("dashboard-phone.png", "/ui/", 390, false),
];

/// Returns all nodes, in the order of their pools.
fn nodes() -> Vec<PastNode> {
    let mut nodes = Vec::new();
    for (pool, regions, per_second) in POOLS {
        for (at, &region) in regions.iter().enumerate() {
            nodes.push(PastNode { id: format!("{pool}-{}", at + 1), pool, region, per_second });
        }
    }
    nodes
}

/// Returns the catalog: a listener for each pool, the pools with their nodes, and the capacity of a region.
fn catalog(nodes: &[PastNode], processes: &[NodeProcess]) -> String {
    let mut text = "[[region]]\nname = \"us-east\"\ncapacity = \"200/s\"\n".to_owned();
    for (pool, ..) in POOLS {
        text.push_str(&format!(
            "[[listener]]\nname = {pool:?}\nlisten = \"127.0.0.1:0\"\nprotocol = \"http\"\npool = {pool:?}\n\
             [[pool]]\nname = {pool:?}\n\
             health = {{ type = \"http\", path = \"/health\", interval = \"500ms\", timeout = \"400ms\" }}\n"
        ));
        for (node, process) in nodes.iter().zip(processes).filter(|(node, _)| node.pool == pool) {
            let (id, address, region) = (&node.id, process.address(), node.region);
            text.push_str(&format!("[[pool.node]]\nid = {id:?}\naddress = \"{address}\"\nregion = {region:?}\n"));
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
        processes.iter().for_each(|process| process.set_behavior("*", Behavior::delayed(20)));
        let shared = Loopback::new(3).with_short_timers().with_members(&PEERS);
        write_last_hour(&shared.data_folder(0), PEERS[0].0, &nodes);
        let sections = catalog(&nodes, &processes);
        let mut cluster = DashboardCluster::start_peers(shared, processes, sections);
        cluster.leader();
        let loads: Vec<Load> = POOLS
            .iter()
            .map(|(pool, regions, per_second)| {
                #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the rate is small")]
                let rate = (*per_second * regions.len() as f64) as u32;
                Load::start(&Plan::get(cluster.peer(0).listener(pool), rate))
            })
            .collect();
        cluster.change("/api/v1/nodes/api-3/drain", "otto", &json!({}));
        let shift = json!({ "reason": "maintenance of the network", "percent": 50, "duration": "1h" });
        cluster.change("/api/v1/regions/eu-central/shift", "ada", &shift);
        cluster.nodes[2].kill();
        let tab = browser.open(&cluster.page(0, "/ui/"));
        tab.wait_for_text("is down: shop-3");
        for (name, page, width, is_dark) in IMAGES {
            tab.resize(width, is_dark);
            tab.go_to(&cluster.page(0, page));
            tab.wait_for_script("the plots", "document.querySelector('.plot path[d^=M]')");
            tab.save_screenshot(&folder.join(name));
        }
        loads.into_iter().for_each(|load| drop(load.stop()));
    });
}
