//! Programs that connect to PostgreSQL by themselves get the servers that listeners would pick.

use std::collections::BTreeSet;

use cluster_tests::api::{Api, Request};
use cluster_tests::postgres::Postgres;
use cluster_tests::wait::WAIT_TIMEOUT;
use evenkeel::{CallError, Peer, Pool};
use tokio::task::block_in_place;

use super::{builder, wait_for_nodes, wait_until};

/// Returns the nodes of several picks, with and without a session.
async fn picked(pool: &Pool) -> Vec<String> {
    let mut ids = BTreeSet::new();
    for key in 0..12_u8 {
        for pool in [pool.clone(), pool.session([key])] {
            ids.insert(pool.pick().await.expect("a node").id().to_string());
        }
    }
    Vec::from_iter(ids)
}

fn endpoints(peer: &Peer, query: &str) -> Vec<String> {
    let api = Api {
        address: peer.api_address().expect("the peer has an API"),
        namespace: None,
    };
    let path = format!("/api/v1/endpoints?{query}");
    let response = block_in_place(|| api.request(&Request::get(&path), WAIT_TIMEOUT));
    let body = response.expect("the API responds").json;

    let items = body["items"].as_array().unwrap_or_else(|| panic!("{body}"));
    Vec::from_iter(items.iter().filter_map(|item| item["id"].as_str()).map(str::to_owned))
}

async fn wait_for_writer_endpoints(peer: &Peer, expected: &[&str]) {
    wait_until(&format!("the endpoints {expected:?}"), || {
        endpoints(peer, "pool=db") == expected
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "system: needs postgresql"]
async fn picks_and_endpoints_follow_the_primary_and_never_offer_a_former_one() {
    let first = Postgres::start();
    let mut second = first.replica();
    let settings = format!(
        r"
        api.listen = '127.0.0.1:0'

        [[pool]]
        name = 'db'
        health = {{ type = 'postgres', user = 'postgres' }}
        queue_timeout = '1s'
        node = [{{ id = 'first', address = '{}' }}, {{ id = 'second', address = '{}' }}]
        ",
        first.address(),
        second.address()
    );
    let peer = builder("app", &[]).settings(settings).start().await.unwrap();
    let (writes, reads) = (peer.pool("db"), peer.pool("db").for_reads());
    wait_for_nodes(&writes, 2, 0).await;

    wait_for_writer_endpoints(&peer, &["first"]).await;
    assert_eq!(picked(&writes).await, ["first"]);
    assert_eq!(picked(&reads).await, ["second"]);
    assert_eq!(endpoints(&peer, "pool=db&role=reader"), ["second"]);

    second.promote();
    wait_for_writer_endpoints(&peer, &["second"]).await;
    assert_eq!(picked(&writes).await, ["second"]);
    assert_eq!(picked(&reads).await, ["second"]);
    assert_eq!(endpoints(&peer, "pool=db&role=reader"), ["second"]);

    second.process().kill();
    wait_for_writer_endpoints(&peer, &[]).await;
    let error = writes.pick().await.unwrap_err();
    assert!(matches!(error, CallError::NoNode(_)), "{error}");
}
