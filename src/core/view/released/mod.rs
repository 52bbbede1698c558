//! Compares requests to rebalance, and results that all peers have to compute alike, with those of released versions.

use super::RebalanceScope;
use super::observers::ObservedNode;
use super::session_hash::{HashCandidate, SessionTables};
use crate::balance::hash;
use crate::model::{Member, Members, Node, ObserverPolicy};
use evenkeel_testing::{Sample, check, rewrite};

#[test]
fn observers_session_hashes_and_rebalance_requests_match_released_peers() {
    let member = |number: u32| Member {
        id: format!("p{number}").parse().unwrap(),
        region: "eu".parse().unwrap(),
    };
    let members = Members::new(member(0), (1..20).map(member));
    let node = |number: u32| {
        let node = Node::new(format!("web-{number}").parse().unwrap(), "10.0.0.1:80".parse().unwrap());
        ObservedNode::new(&node, ObserverPolicy::Divided)
    };
    // If peers chose different observers, some nodes would have none.
    let observers = (0..8).map(|number| {
        let node = node(number);
        let observers: Vec<&str> = node
            .observers(&members)
            .iter()
            .map(|member| member.id.as_str())
            .collect();
        format!("{}:{}", observers.join(","), node.responsible_peer(&members).id)
    });
    // If peers used different tables, a session would change its node whenever another peer gets the request.
    let key = |at: u32| hash::hash_bytes(format!("web-{at}").as_bytes());
    let weights = (0..).zip([1, 2, 3, 1, 2, 3, 1]);
    let candidates = weights.map(|(at, weight)| HashCandidate {
        at,
        key: key(at),
        weight,
        region: None,
    });
    let tables = SessionTables::from_candidates(candidates.collect(), None);
    let node_of_session = |session: u32| {
        tables
            .global_table()
            .find_node(hash::hash_bytes(&session.to_be_bytes()), |_| true)
            .unwrap()
            .to_string()
    };
    let samples = [
        Sample::computed("observers", observers.collect::<Vec<_>>().join(" ")),
        Sample::computed("homes", (0..64).map(node_of_session).collect::<String>()),
    ];
    check(
        concat!(env!("CARGO_MANIFEST_DIR"), "/view/released"),
        &samples,
        &[("rebalance", rewrite::<RebalanceScope>)],
    );
}
