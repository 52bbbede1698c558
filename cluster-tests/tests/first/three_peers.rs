//! The life of a cluster on loopback: three peers elect a leader, share changes and health, proxy, and fail over.

use cluster_tests::api::{Api, Request};
use cluster_tests::loopback::Loopback;
use cluster_tests::node::TestNode;
use cluster_tests::peer::Peer;
use cluster_tests::raw::get_once;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for, wait_until};
use cluster_tests::{binary, ports};
use serde_json::json;

/// Returns the settings for one node, which is on the first of these servers.
fn sections(servers: [&TestNode; 2]) -> String {
    let [first, spare] = servers.map(TestNode::address);
    format!(
        r"
        [api]
        listen = '127.0.0.1:0'

        [[listener]]
        name = 'web'
        listen = '127.0.0.1:0'
        pool = 'web'

        [[server]]
        id = 'first'
        region = 'default'
        address = '{first}'

        [[server]]
        id = 'spare'
        region = 'default'
        address = '{spare}'

        [[pool]]
        name = 'web'
        failover = {{ driver = 'static' }}
        health = {{ type = 'tcp', interval = '250ms', timeout = '10s', rise = 1, fall = 2 }}
        node = [{{ id = 'web-1', address = '{first}', server = 'first' }}]
        "
    )
}

/// Waits until all peers have a committed catalog and the same leader, in a term after `after`. Returns its id and term.
fn wait_for_leader(peers: &[Peer], after: u64) -> (String, u64) {
    let leader_at = |peer: &Peer| {
        peer.json("/api/v1/catalog")["revision"].as_u64()?;
        let known = peer.json("/api/v1/leader");
        Some((
            known["leader"]["id"].as_str()?.to_owned(),
            known["term"].as_u64().filter(|term| *term > after)?,
        ))
    };
    let agreed =
        || leader_at(&peers[0]).filter(|first| peers.iter().all(|peer| leader_at(peer).as_ref() == Some(first)));
    wait_for("one leader", 3 * WAIT_TIMEOUT, agreed).0
}

#[track_caller]
fn wait_until_all_use(peers: &[Peer], server: &TestNode) {
    for peer in peers {
        wait_until(&format!("the node on server {}", server.name()), || {
            let node = peer.json("/api/v1/nodes/web-1");
            node["server"] == server.name() && node["state"]["verdict"] == "up"
        });
        let response = get_once(peer.listener("web"), "/").expect("the peer responds");
        assert_eq!((response.status, response.field("node")), (200, Some(server.name())));
    }
}

#[test]
fn a_new_leader_moves_a_dead_node_and_the_old_one_catches_up() {
    let (first, spare) = (TestNode::start_at("first", ports::free()), TestNode::start("spare"));
    let (cluster, program, sections) = (Loopback::new(3), binary::evenkeel(), sections([&first, &spare]));
    let mut peers = cluster.start(&[program.as_path(); 3], &sections);
    wait_until_all_use(&peers, &first);

    let (leader, term) = wait_for_leader(&peers, 0);
    let killed = (0..3).find(|&peer| cluster.id(peer) == leader).unwrap();
    drop(peers.remove(killed));
    wait_until_all_use(&peers, &first);
    wait_for_leader(&peers, term);

    drop(first);
    wait_until_all_use(&peers, &spare);
    peers.push(Peer::await_ready_of(cluster.spawn(killed, &program, &sections)));
    wait_until_all_use(&peers, &spare);
    for peer in &peers {
        wait_until("the end of the plan", || {
            peer.json("/api/v1/failover")["plans"] == json!([])
        });
        let attempts = &peer.json("/api/v1/failover")["attempts"];
        assert_eq!(
            (&attempts[0]["outcome"], &attempts[1]),
            (&json!("done"), &json!(null)),
            "{attempts}"
        );
    }
}

#[test]
fn changes_at_any_peer_reach_all_and_survive_the_death_of_all() {
    let [first, spare] = ["first", "spare"].map(TestNode::start);
    let (cluster, program, sections) = (Loopback::new(3), binary::evenkeel(), sections([&first, &spare]));
    let mut peers = cluster.start(&[program.as_path(); 3], &sections);
    let (_, term) = wait_for_leader(&peers, 0);
    for (number, peer) in peers.iter().enumerate() {
        let pool = json!({ "name": format!("added-{number}") });
        let api = Api {
            address: peer.api(),
            namespace: None,
        };
        let response = api
            .request(&Request::write("POST", "/api/v1/pools", pool), WAIT_TIMEOUT)
            .unwrap();
        assert_eq!(response.status, 201, "{}", response.json);
    }
    let has_all = |peer: &Peer| (0..3).all(|number| peer.get(&format!("/api/v1/pools/added-{number}")).status == 200);
    wait_until("the pools at all peers", || peers.iter().all(has_all));

    peers.clear();
    let peers = cluster.start(&[program.as_path(); 3], &sections);
    wait_for_leader(&peers, term);
    wait_until("the pools after the restart", || peers.iter().all(has_all));
    wait_until_all_use(&peers, &first);
}
