//! Replaces all seven machines of a cluster under load, one after the other.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use cluster_tests::load::{Load, Plan, failures};
use cluster_tests::node::TestNode;
use cluster_tests::raw::RawClient;
use cluster_tests::report;
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{pause, wait_for};
use serde_json::{Value, json};

use super::fleet::{FORMED_WITHIN, Fleet, id_of};

const PEERS: usize = 7;
/// The machine that dies before it is retired. It is an elector, and not an heir yet.
const KILLED: usize = 1;
const HTTP_PORT: u16 = 80;
const TCP_PORT: u16 = 6_379;
/// Time in which the last requests of a peer are sampled, and fetched by its heir.
const LAST_SAMPLES_WITHIN: Duration = Duration::from_secs(5);
const EVENTS: &str = "/api/v1/history/events?since=-1h&limit=1000";

fn catalog(nodes: &[SocketAddr], further_pool: &str) -> String {
    let nodes: Vec<String> = nodes.iter().map(SocketAddr::to_string).collect();
    format!(
        r#"
[[shared.listener]]
name = "cache"
listen = "0.0.0.0:{TCP_PORT}"
protocol = "tcp"
pool = "cache"

[[site]]
host = "test"
nodes = {nodes:?}

[[pool]]
name = "cache"
nodes = {nodes:?}

[[pool]]
name = "{further_pool}"
"#
    )
}

/// Clients of both ports of each peer.
#[derive(Default)]
struct Clients {
    loads: BTreeMap<usize, [Load; 2]>,
    /// Number of HTTP requests whose samples must outlive their peers.
    kept_requests: usize,
    requests: usize,
}

impl Clients {
    fn start(&mut self, fleet: &Fleet, machine: usize) {
        let addresses = [HTTP_PORT, TCP_PORT].map(|port| fleet.address(machine, port));
        let loads = fleet.clients().within(|| {
            wait_for("both ports of a peer", FORMED_WITHIN, || {
                let has_port = RawClient::try_connect(addresses[1]).is_ok();
                (has_port && RawClient::connect(addresses[0]).get("/").status == 200).then_some(())
            });
            addresses.map(|address| {
                Load::start(&Plan {
                    clients: 2,
                    ..Plan::get(address, 10)
                })
            })
        });
        self.loads.insert(machine, loads);
    }

    #[track_caller]
    fn stop(&mut self, machine: usize) {
        let [http, tcp] = self
            .loads
            .remove(&machine)
            .expect("the peer has clients")
            .map(Load::stop);
        assert_eq!(failures(&http, 5), [""; 0], "HTTP at {}", id_of(machine));
        assert_eq!(failures(&tcp, 5), [""; 0], "TCP at {}", id_of(machine));
        self.requests += http.len() + tcp.len();
        if machine != KILLED {
            self.kept_requests += http.len();
        }
    }
}

#[test]
#[ignore = "system: needs root"]
fn all_seven_machines_are_replaced_under_load_and_the_past_stays() {
    run_beside_others(|| {
        let mut fleet = Fleet::new(14, "wan");
        fleet.variables.push(("EVENKEEL_HISTORY_INTERVAL", "1s"));
        let addresses = [9_001, 9_002].map(|port| SocketAddr::new(fleet.clients().address(), port));
        let _nodes = addresses.map(|address| fleet.clients().within(|| TestNode::start_at("node", address)));
        (0..PEERS).for_each(|machine| fleet.start(machine, &[0, 1, 2]));
        fleet.wait_for_leader();

        fleet.apply(3, &catalog(&addresses, "earlier"));
        let earlier_revision = fleet.items(3, "/api/v1/catalog/history")[0]["revision"].to_string();
        fleet.apply(4, &catalog(&addresses, "later"));
        let mut clients = Clients::default();
        (0..PEERS).for_each(|machine| clients.start(&fleet, machine));
        pause(LAST_SAMPLES_WITHIN);
        let events_before = fleet.items(0, EVENTS);

        for old in 0..PEERS {
            replace(&mut fleet, &mut clients, old);
        }
        (PEERS..2 * PEERS).for_each(|machine| clients.stop(machine));
        report::figure("requests, of which none failed", clients.requests);

        let last = 2 * PEERS - 1;
        wait_for("no problem", FORMED_WITHIN, || {
            let peers = fleet.items(last, "/api/v1/peers");
            (peers.len() == PEERS && fleet.json(last, "/api/health")["status"] == "healthy").then_some(())
        });
        assert_eq!(fleet.items(last, "/api/v1/electors").len(), 3);
        assert_events_are_kept(&events_before, &fleet.json(last, EVENTS));
        assert_samples_are_kept(&fleet, last, clients.kept_requests);

        let rollback = fleet
            .run(last, &["catalog", "rollback", "--yes", &earlier_revision])
            .unwrap();
        // All revisions since the second `apply` have only changed electors.
        assert_eq!(rollback.matches("This undoes the work").count(), 1, "{rollback}");
        let pools = fleet.items(last, "/api/v1/pools");
        assert!(pools.iter().any(|pool| pool["name"] == "earlier"), "{pools:?}");
    });
}

fn replace(fleet: &mut Fleet, clients: &mut Clients, old: usize) {
    let new = old + PEERS;
    fleet.start(new, &[old + 1, old + 2]);
    clients.start(fleet, new);

    if old == KILLED {
        clients.stop(old);
        fleet.peers.remove(&old);
        wait_for("the death of the peer", FORMED_WITHIN, || {
            (fleet.state_at(old + 1, old)? == "dead").then_some(())
        });
        fleet.wait_for_leader();
    }
    wait_for("the new peer", FORMED_WITHIN, || fleet.state_at(old + 1, new));

    let printed = fleet
        .run(old + 1, &["retire", &id_of(old), "--yes"])
        .expect("the peer is retired");
    assert_eq!(printed.contains("are lost"), old == KILLED, "{printed}");
    if old != KILLED {
        clients.stop(old);
        pause(LAST_SAMPLES_WITHIN);
        let mut peer = fleet.peers.remove(&old).expect("the peer runs");
        assert!(peer.process().terminate().success());
    }
}

fn assert_events_are_kept(before: &[Value], after: &Value) {
    assert_eq!((&after["missing_peers"], &after["next"]), (&json!([]), &Value::Null));
    let after = after["items"].as_array().expect("a list");
    let count = |events: &[Value], like: &Value| {
        events
            .iter()
            .filter(|event| event["summary"] == like["summary"])
            .count()
    };

    // Only these happen once. Each new peer finds the nodes up, and there are further leaders.
    for kind in ["catalog_changed", "peer_started", "leader_changed", "peer_retired"] {
        let of_kind: Vec<&Value> = after.iter().filter(|event| event["kind"] == kind).collect();
        let ids: BTreeSet<String> = of_kind.iter().map(|event| event["id"].to_string()).collect();
        assert_eq!(ids.len(), of_kind.len(), "{of_kind:#?}");
        for event in before.iter().filter(|event| event["kind"] == kind) {
            assert_eq!(count(after, event), count(before, event), "{event}");
        }
    }
    assert!(before.iter().any(|event| event["kind"] == "catalog_changed"));
    assert!(before.iter().all(|event| count(after, event) > 0));

    let count_kind = |kind: &str| after.iter().filter(|event| event["kind"] == kind).count();
    assert_eq!(count_kind("peer_started"), 2 * PEERS);
    assert_eq!(count_kind("peer_retired"), PEERS);
    assert_eq!(count_kind("peer_lost"), 1, "{after:#?}");
}

fn assert_samples_are_kept(fleet: &Fleet, machine: usize, sent: usize) {
    pause(LAST_SAMPLES_WITHIN);
    let totals = fleet.json(machine, "/api/v1/history/samples?since=-30m&resolution=all&pool=test");
    assert_eq!(totals["missing_peers"], json!([id_of(KILLED)]));

    let totals = totals["items"].as_array().expect("a list");
    let counted: u64 = totals.iter().filter_map(|total| total["requests"].as_u64()).sum();
    report::figure("HTTP requests in the history, and sent", format!("{counted}, {sent}"));
    // Each peer also got one request that showed it to be ready, and may have missed the first of its site's.
    assert!(
        counted.abs_diff(sent as u64) <= 2 * PEERS as u64 * 10,
        "{counted} of {sent}"
    );
}
