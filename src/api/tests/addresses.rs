//! Tests of nodes whose host name has several addresses.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use evenkeel_core::model::{Health, Instance, Observation};
use evenkeel_core::sys;
use evenkeel_core::view::{Event, ViewChanges};
use serde_json::json;

use super::{handles, healthy_handles, json_of};

#[tokio::test]
async fn a_node_lists_each_address_of_its_host_name() {
    let handles = handles();
    let view = handles.view.load();
    let web = view.node(&"web-1".parse().unwrap()).unwrap().1;
    let instance = |last: u8| Instance {
        addresses: vec![([10, 0, 0, last], 8_001).into()],
        rank: None,
    };
    let instances = vec![instance(1), instance(2)];
    let mut changes = ViewChanges::default();
    changes.add(
        &view,
        Event::Instances {
            node: web.key,
            instances,
        },
    );
    handles.view.store(Arc::new(view.with_changes(changes, sys::now())));
    let view = handles.view.load();
    let second = view
        .pools()
        .flat_map(|pool| pool.instances.iter())
        .find(|node| node.addresses == instance(2).addresses);
    second.unwrap().live.counts.requests.store(4, Relaxed);

    let (_, node) = json_of(&handles, "/api/v1/nodes/web-1").await;
    assert_eq!(node["addresses"], json!(["10.0.0.1:8001", "10.0.0.2:8001"]));
    let per_address = node["per_address"].as_array().unwrap();
    let seen: Vec<_> = per_address
        .iter()
        .map(|of| (&of["address"], &of["verdict"], &of["totals"]["requests"]))
        .collect();
    let (first, second) = (json!("10.0.0.1:8001"), json!("10.0.0.2:8001"));
    assert_eq!(
        seen,
        [
            (&first, &json!("up"), &json!(12)),
            (&second, &json!("unknown"), &json!(4))
        ]
    );
    assert_eq!(
        (&node["totals"]["requests"], &node["state"]["verdict"]),
        (&json!(16), &json!("up"))
    );
    let (_, list) = json_of(&handles, "/api/v1/nodes").await;
    assert_eq!(
        list["items"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|node| node["id"] == "web-1")
            .count(),
        1
    );
}

#[tokio::test]
async fn a_dead_address_of_a_host_name_makes_the_health_degraded() {
    let handles = healthy_handles();
    let apply = |event: Event| {
        let view = handles.view.load();
        let mut changes = ViewChanges::default();
        changes.add(&view, event);
        handles.view.store(Arc::new(view.with_changes(changes, sys::now())));
    };
    let instances = [1, 2].map(|last| Instance {
        addresses: vec![([10, 0, 0, last], 8_001).into()],
        rank: None,
    });
    let web = handles.view.load().node(&"web-1".parse().unwrap()).unwrap().1.key;
    apply(Event::Instances {
        node: web,
        instances: instances.to_vec(),
    });
    for (instance, vote) in instances.iter().zip([Health::Up, Health::Down]) {
        let view = handles.view.load();
        let machine = view
            .pools()
            .flat_map(|pool| pool.instances.iter())
            .find(|node| node.addresses == instance.addresses);
        let observation = Observation {
            vote: Some(vote),
            reached_before: true,
            ..Observation::default()
        };
        apply(Event::Observed {
            node: machine.unwrap().key,
            observation,
        });
    }
    let (_, health) = json_of(&handles, "/api/health").await;
    let message = "1 of 2 addresses of host names in pool web is down: web-1 at 10.0.0.2:8001.";
    assert_eq!(
        health["reasons"],
        json!([{"code": "addresses_missing", "message": message}])
    );
    assert_eq!(health["status"], "degraded");
}
