//! Tests traffic shifts between regions: after the loss of a region, by operators, and in drills.

use cluster_tests::api::Request;
use cluster_tests::cluster::{Cluster, ClusterOptions, Shape};
use cluster_tests::load::{Load, Plan, failures};
use cluster_tests::node::Behavior;
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for, wait_until};
use serde_json::{Value, json};

const HEALTH: &str =
    "{ type = \"http\", path = \"/health\", interval = \"250ms\", timeout = \"500ms\", rise = 1, fall = 2 }";

const POLICY: &str = "
[failover]
after = \"1s\"
stable = \"3s\"
step = \"1s\"
";

/// Starts a cluster with two peers and a node in `us`, and one of each in `eu`.
fn start_cluster(preset: &'static str) -> Cluster {
    let shape = Shape {
        peers: 3,
        nodes: 2,
        preset,
        health: Some(HEALTH),
    };
    let special = ClusterOptions {
        peer_regions: vec!["us", "us", "eu"],
        node_regions: vec!["us", "eu"],
        // Each region has one node. Without this line, peers would avoid a failing node by themselves.
        pool_lines: vec!["avoid_failing_nodes = false"],
        catalog: POLICY,
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start_with_options(shape, special);
    cluster.wait_for_leader(&[0, 1, 2]);
    cluster.wait_for_agreement(WAIT_TIMEOUT);
    cluster
}

fn start_load(cluster: &Cluster, peer: usize, path: &str) -> Load {
    let request = format!("GET {path} HTTP/1.1\r\nHost: shop.example\r\n\r\n");
    cluster.client().within(|| {
        Load::start(&Plan {
            request,
            ..Plan::get(cluster.traffic(peer), 100)
        })
    })
}

/// Returns the number of requests that this peer sent to a node.
fn served_by(cluster: &Cluster, peer: usize, node: &str) -> u64 {
    let totals = cluster.json(peer, &format!("/api/v1/nodes/{node}"))["totals"]["requests"].as_u64();
    totals.unwrap_or_default()
}

fn shifts(cluster: &Cluster, peer: usize) -> Vec<Value> {
    cluster.json(peer, "/api/v1/failover")["shifts"]
        .as_array()
        .cloned()
        .expect("a list")
}

/// Returns the kind of each shift event of `us`, with the percentage of traffic that stays in the region.
fn shift_events(cluster: &Cluster, peer: usize) -> Vec<(String, u64)> {
    let events = cluster.json(peer, "/api/v1/events?region=us");
    let of = |event: &Value| Some((event["kind"].as_str()?.to_owned(), event["stays_percent"].as_u64()?));
    events["items"]
        .as_array()
        .expect("a list")
        .iter()
        .filter_map(of)
        .collect()
}

#[test]
#[ignore = "system: needs root"]
fn a_recovered_region_gets_its_traffic_back_in_steps_despite_a_new_leader() {
    run_beside_others(|| {
        let mut cluster = start_cluster("lan");
        let ((leader, _), _) = cluster.wait_for_leader(&[0, 1, 2]);
        // A peer in `us` that is not the leader, and keeps running when the leader is killed.
        let peer = usize::from(leader == 0);
        let load = start_load(&cluster, peer, "/");
        wait_until("traffic in the peer's own region", || {
            served_by(&cluster, peer, "web-1") > 50
        });
        cluster.kill_node(0);
        wait_until("the shift", || {
            shifts(&cluster, peer).iter().any(|shift| shift["kind"] == "lost")
        });
        cluster.start_node(0);
        wait_until("the node to be up again", || cluster.node_state_at(peer, 0).0 == "up");
        let (us_requests, eu_requests) = (served_by(&cluster, peer, "web-1"), served_by(&cluster, peer, "web-2"));
        wait_until("traffic in the other region", || {
            served_by(&cluster, peer, "web-2") > eu_requests + 100
        });
        assert_eq!(
            served_by(&cluster, peer, "web-1"),
            us_requests,
            "the region gets no traffic before it is stable"
        );
        wait_until("the first step of the return", || {
            shifts(&cluster, peer).iter().any(|shift| shift["stays_percent"] == 10)
        });
        cluster.kill_peer(leader);
        wait_until("the end of the shift", || shifts(&cluster, peer).is_empty());
        let us_requests = served_by(&cluster, peer, "web-1");
        wait_until("traffic in the peer's own region again", || {
            served_by(&cluster, peer, "web-1") > us_requests + 100
        });
        let expected = [
            ("shift_begun", 0),
            ("shift_turned", 10),
            ("shift_turned", 25),
            ("shift_turned", 50),
            ("shift_turned", 100),
            ("shift_ended", 100),
        ];
        assert_eq!(
            shift_events(&cluster, peer),
            expected.map(|(kind, stays)| (kind.to_owned(), stays))
        );
        let outcomes = load.stop();
        let last: Vec<_> = outcomes.into_iter().rev().take(500).collect();
        assert_eq!(failures(&last, 5), [""; 0]);
    });
}

#[test]
#[ignore = "system: needs root"]
fn errors_while_traffic_returns_to_a_region_shift_it_away_again() {
    run_beside_others(|| {
        let mut cluster = start_cluster("lan");
        let loads = [start_load(&cluster, 0, "/"), start_load(&cluster, 1, "/sometimes")];
        cluster.kill_node(0);
        wait_until("the shift", || !shifts(&cluster, 2).is_empty());
        cluster.start_node(0);
        cluster.set_node_behavior(0, "/sometimes", Behavior::status(500));
        let (shift, _) = wait_for("the traffic to be shifted away again", 3 * WAIT_TIMEOUT, || {
            shifts(&cluster, 2).into_iter().find(|shift| shift["taken_back"] == 1)
        });
        assert_eq!(
            (&shift["stays_percent"], &shift["returning"]),
            (&json!(0), &json!(false)),
            "{shift}"
        );
        assert!(
            shift["why"]
                .as_str()
                .is_some_and(|why| why.contains("responses were errors")),
            "{shift}"
        );
        cluster.set_node_behavior(0, "/sometimes", Behavior::default());
        wait_until("the end of the shift", || shifts(&cluster, 2).is_empty());
        loads.into_iter().for_each(|load| drop(load.stop()));
    });
}

/// Returns the events of finished drills of `us`, as one peer reports them.
fn drills(cluster: &Cluster, peer: usize) -> Vec<Value> {
    let events = cluster.json(peer, "/api/v1/events?kind=drill_ended&region=us");
    events["items"].as_array().cloned().expect("a list")
}

#[test]
#[ignore = "system: needs root"]
fn a_drill_shifts_some_traffic_ends_by_itself_and_reports_at_every_peer() {
    run_beside_others(|| {
        // A new leader would count the responses from zero.
        let mut cluster = start_cluster("wan");
        let load = start_load(&cluster, 0, "/");
        wait_until("traffic in the peer's own region", || {
            served_by(&cluster, 0, "web-1") > 50
        });
        assert_eq!(served_by(&cluster, 0, "web-2"), 0);
        let body = json!({ "percent": 50, "duration": "10s" });
        let response = cluster.send(2, &Request::write("POST", "/api/v1/regions/us/drill", body.clone()));
        assert_eq!(response.status, 200, "{:?}", response.json);
        let response = cluster.send(1, &Request::write("POST", "/api/v1/regions/eu/drill", body));
        assert_eq!(
            response.status, 409,
            "only one drill runs at a time: {:?}",
            response.json
        );
        wait_until("traffic in the other region", || served_by(&cluster, 0, "web-2") > 50);
        let is_reported = || (0..3).all(|peer| drills(&cluster, peer).len() == 1).then_some(());
        wait_for("the result of the drill at every peer", 3 * WAIT_TIMEOUT, is_reported);
        let drill_event = drills(&cluster, 1).remove(0);
        assert_eq!(drill_event["outcome"], "passed", "{drill_event}");
        let count = |key: &str| drill_event[key].as_u64().expect("a count");
        assert!(
            count("answers_here") > 100 && count("answers_elsewhere") > 100,
            "{drill_event}"
        );
        assert_eq!(
            (count("errors_here"), count("errors_elsewhere")),
            (0, 0),
            "{drill_event}"
        );
        let is_shifted = || {
            cluster
                .json(0, "/api/v1/explain?url=http://shop.example/")
                .to_string()
                .contains("region_shifted")
        };
        wait_until("no shift", || shifts(&cluster, 0).is_empty() && !is_shifted());
        let (us_requests, eu_requests) = (served_by(&cluster, 0, "web-1"), served_by(&cluster, 0, "web-2"));
        wait_until("traffic in the peer's own region again", || {
            served_by(&cluster, 0, "web-1") > us_requests + 100
        });
        assert_eq!(
            served_by(&cluster, 0, "web-2"),
            eu_requests,
            "the other region gets no more traffic"
        );
        assert_eq!(failures(&load.stop(), 5), [""; 0]);

        // A scheduled drill starts by itself, and ends when the region that takes the traffic is lost.
        let minute = evenkeel::sys::wall_now_ms() / 60_000 % 1_440;
        let start_time = format!("{:02}:{:02}", minute / 60, minute % 60);
        let region = json!({ "name": "us", "drill": { "at": start_time, "for": "1h", "to": "eu" } });
        let response = cluster.send(2, &Request::write("PUT", "/api/v1/regions/us", region));
        assert_eq!(response.status, 201, "{:?}", response.json);
        wait_until("the drill", || {
            shifts(&cluster, 0).iter().any(|shift| shift["kind"] == "drill")
        });
        let status = cluster.json(0, "/api/v1/failover")["drills"][0].clone();
        assert!(status["region"] == "us" && status["next"].is_string(), "{status}");
        assert_eq!(status["last"]["outcome"], Value::Null, "{status}");
        cluster.kill_node(1);
        wait_until("the end of the drill", || drills(&cluster, 0).len() == 2);
        let drill_event = drills(&cluster, 0).remove(1);
        assert_eq!(drill_event["outcome"], "stopped", "{drill_event}");
        assert!(
            drill_event["why"]
                .as_str()
                .is_some_and(|why| why.contains("region \"eu\"")),
            "{drill_event}"
        );
        for (path, body, status) in [
            ("mars", json!({}), 404),
            ("us", json!({ "percent": 51 }), 422),
            ("us", json!({ "duration": "1s" }), 422),
            ("us", json!({ "to": "us" }), 409),
            ("us", json!({ "for": "1m" }), 422),
        ] {
            let response = cluster.send(
                0,
                &Request::write("POST", &format!("/api/v1/regions/{path}/drill"), body.clone()),
            );
            assert_eq!(response.status, status, "{path} {body}: {:?}", response.json);
        }
    });
}

#[test]
#[ignore = "system: needs root"]
fn an_operator_shifts_traffic_to_another_region_and_back() {
    run_beside_others(|| {
        let cluster = start_cluster("lan");
        let load = start_load(&cluster, 0, "/");
        let served = |node| served_by(&cluster, 0, node);
        wait_until("traffic in the peer's own region", || served("web-1") > 50);
        assert_eq!(served("web-2"), 0);
        let shift_request = json!({ "from_region": "us", "to_region": "eu" });
        let response = cluster.send(2, &Request::write("POST", "/api/v1/lb/failover/trigger", shift_request));
        assert_eq!(response.status, 200, "{:?}", response.json);
        wait_until("traffic in the other region", || served("web-2") > 50);
        let shift = cluster.json(0, "/api/v1/failover")["shifts"][0].clone();
        assert_eq!(
            (&shift["region"], &shift["kind"], &shift["stays_percent"]),
            (&json!("us"), &json!("operator"), &json!(0))
        );
        assert!(shift["until"].is_string(), "{shift}");
        let (us_requests, eu_requests) = (served("web-1"), served("web-2"));
        wait_until("more traffic in the other region", || {
            served("web-2") > eu_requests + 100
        });
        assert_eq!(served("web-1"), us_requests, "no traffic stays in the region");
        let explained = cluster.json(0, "/api/v1/explain?url=http://shop.example/");
        assert!(explained.to_string().contains("region_shifted"), "{explained}");
        let response = cluster.send(
            1,
            &Request {
                body: None,
                ..Request::write("DELETE", "/api/v1/regions/us/shift", json!({}))
            },
        );
        assert_eq!(response.status, 200, "{:?}", response.json);
        wait_until("traffic in the peer's own region again", || {
            served("web-1") > us_requests + 50
        });
        assert_eq!(failures(&load.stop(), 5), [""; 0]);
        for (body, status) in [
            (json!({ "from_region": "mars" }), 404),
            (json!({ "from_region": "us", "to_region": "us" }), 409),
            (json!({ "from_region": "us", "duration": "1000d" }), 422),
            (json!({ "region": "us" }), 422),
        ] {
            let response = cluster.send(0, &Request::write("POST", "/api/v1/lb/failover/trigger", body.clone()));
            assert_eq!(response.status, status, "{body}: {:?}", response.json);
        }
    });
}
