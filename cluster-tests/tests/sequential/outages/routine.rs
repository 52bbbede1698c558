//! Routine work notifies nobody, and neither do peers and pools that serve nothing on purpose.

use std::fs::{self, File};
use std::thread;

use cluster_tests::binary;
use cluster_tests::certificates::Authority;
use cluster_tests::node::TestNode;
use cluster_tests::process::Spawn;
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{pause, wait_until};
use rustix::process::Signal;

use super::clients::{Visitors, get};
use super::machines::{CLUSTER_PORT, Machines, SEEDS, address, http_listener};
use super::{NOTIFIED_AFTER, SHORT_TIMERS};

/// A peer that is not a seed.
const FOURTH_PEER: usize = 3;
const TRANSIENT_PEER: usize = 4;
const SHOP_SITES: [&str; 2] = ["shop.test", "files.test"];

/// A cluster whose sites have visitors.
struct Shop {
    _visitors: Visitors,
    nodes: Vec<TestNode>,
    machines: Machines,
}

impl Shop {
    fn start(more_catalog: &str) -> Self {
        let mut machines = Machines::new();
        machines.write("www/index.html", "Welcome");
        for peer in SEEDS {
            machines.configure(peer, &serving_sections(&machines, peer));
        }

        let nodes = TestNode::start_many(2);
        let catalog = format!(
            r"
            [[site]]
            host = 'files.test'
            files = 'public'

            [[site]]
            host = 'shop.test'
            health = {{ type = 'http', path = '/health', interval = '500ms', timeout = '3s' }}
            nodes = ['{}', '{}']
            {more_catalog}
            ",
            nodes[0].address(),
            nodes[1].address()
        );
        machines.found_cluster(SHORT_TIMERS, &catalog);
        Self {
            _visitors: Visitors::start(&SHOP_SITES, &Authority::new()),
            nodes,
            machines,
        }
    }

    /// Asserts that the cluster is healthy and has sent nothing, although it would report an outage.
    #[track_caller]
    fn assert_quiet(&self) {
        let machines = &self.machines;
        pause(NOTIFIED_AFTER);
        assert!(machines.notifications().is_empty(), "{}", machines.describe(0));
        assert!(machines.are_healthy(), "{}", machines.describe(0));

        fs::remove_dir_all(machines.path("www")).expect("the folder exists");
        machines.wait_until("a notification", || !machines.notifications().is_empty());
        let first = &machines.notifications()[0];
        assert_eq!(
            [&first["condition"], &first["level"]],
            ["folder_missing", "critical"],
            "{first}"
        );
    }
}

fn serving_sections(machines: &Machines, peer: usize) -> String {
    let folder = format!("[[files]]\nname = 'public'\nroot = {:?}\n", machines.path("www"));
    let driver = "[[driver]]\nname = 'apps'\ntype = 'exec'\ncommand = ['/bin/true']\n";
    http_listener(peer) + &folder + driver
}

#[test]
#[ignore = "system: needs root"]
fn rolling_restarts_and_a_join_notify_nobody() {
    run_beside_others(|| {
        let mut shop = Shop::start("");
        let machines = &mut shop.machines;

        for peer in SEEDS {
            machines.stop(peer);
            machines.start(&[peer]);
            machines.wait_until("healthy peers", || machines.are_healthy());
        }
        for peer in SEEDS {
            machines.succeed(peer, "restart");
        }

        machines.configure_alone(FOURTH_PEER, &serving_sections(machines, FOURTH_PEER));
        machines.start(&[FOURTH_PEER]);
        machines.write("invitation", &machines.succeed(0, "invite"));
        let mut join = machines.command(
            FOURTH_PEER,
            &format!("join --listen {}", address(FOURTH_PEER, CLUSTER_PORT)),
        );
        let joined = join
            .stdin(File::open(machines.path("invitation")).unwrap())
            .output()
            .unwrap();
        assert!(joined.status.success(), "{joined:?}");
        machines.wait_until("the site at the new peer", || {
            get("shop.test", FOURTH_PEER).is_some_and(|response| response.status == 200)
        });

        shop.assert_quiet();
    });
}

#[test]
#[ignore = "system: needs root"]
fn a_deployment_with_slow_restarts_notifies_nobody() {
    run_beside_others(|| {
        let mut shop = Shop::start("");
        let Shop { machines, nodes, .. } = &mut shop;
        // The script asks this test to restart a node, and waits until the node has stopped.
        let script = "touch restart-$EVENKEEL_PORT\nwhile [ -e restart-$EVENKEEL_PORT ]; do sleep 0.1; done";
        machines.write("restart.sh", script);
        let request_file = |node: &TestNode| machines.path(&format!("restart-{}", node.address().port()));

        let mut deploy = machines.command(1, "deploy shop.test -- /bin/sh restart.sh");
        let deploying = thread::spawn(move || deploy.output().unwrap());
        for _ in 0..nodes.len() {
            wait_until("the script", || nodes.iter().any(|node| request_file(node).exists()));
            let position = nodes.iter().position(|node| request_file(node).exists()).unwrap();
            let address = nodes[position].address();
            let request = request_file(&nodes.remove(position));
            fs::remove_file(request).unwrap();

            pause(NOTIFIED_AFTER);
            nodes.push(TestNode::start_at("new version", address));
        }
        let deployed = deploying.join().unwrap();
        assert!(deployed.status.success(), "{deployed:?}");

        shop.assert_quiet();
    });
}

#[test]
#[ignore = "system: needs root"]
fn a_witness_a_transient_peer_and_a_sleeping_pool_are_no_outage() {
    run_beside_others(|| {
        let mut shop = Shop::start(
            r"
            [[site]]
            host = 'rare.test'
            pool = 'sleeping'

            [[pool]]
            name = 'sleeping'
            scaling = { driver = 'apps', regions = ['default'], min_nodes = 0 }
            ",
        );
        let machines = &mut shop.machines;

        machines.configure(FOURTH_PEER, "");
        machines.start(&[FOURTH_PEER]);
        let service = Spawn::new("service", &binary::test_service(), Signal::KILL)
            .args([
                "orders-1",
                "orders",
                "127.0.0.1:0",
                &machines.cluster_section(TRANSIENT_PEER),
            ])
            .start(tempfile::tempdir().unwrap());
        wait_until("the transient peer", || service.log().contains("Serving at"));

        shop.assert_quiet();
        let problems = shop.machines.peers[&0].json("/api/v1/problems").to_string();
        for word in ["listeners_differ", "lb-4", "orders-1", "rare.test"] {
            assert!(!problems.contains(word), "{word} in {problems}");
        }
    });
}
