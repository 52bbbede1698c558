//! Traffic shifts between regions: after the loss of a region, by operators, and in drills.

use std::time::Duration;

use serde_json::{Value, json};

use super::installation::{Installation, http_listener};
use super::pages::Page;
use super::{Case, CaseContext, SECOND};
use crate::simulation::machine::right_time_ms;
use crate::simulation::nodes::{self, NodeCondition};
use crate::simulation::setup::Setup;

pub(in crate::simulation) const CASES: &[Case] = &[
    (
        "a region recovers",
        a_recovered_region_gets_its_traffic_back_in_steps_despite_a_new_leader,
    ),
    (
        "errors during the return",
        errors_while_traffic_returns_shift_it_away_again,
    ),
    (
        "a drill passes",
        a_drill_shifts_some_traffic_ends_by_itself_and_reports_at_every_peer,
    ),
    (
        "a scheduled drill",
        a_scheduled_drill_ends_when_the_region_that_takes_its_traffic_is_lost,
    ),
    (
        "an operator shifts",
        an_operator_shifts_traffic_to_another_region_and_back,
    ),
];

const US_NODE: usize = 0;
const EU_NODE: usize = 1;
const HOME_PAGE: &str = "http://shop.test/";
const RATE: f64 = 40.0;

// The keys of `[failover]`.
const AFTER: Duration = Duration::from_secs(2);
const STABLE: Duration = Duration::from_secs(4);
const STEP: Duration = Duration::from_secs(2);
/// Time that the checks, the leader and gossip may add to one of these timers.
const DELAY: Duration = Duration::from_secs(2);

/// Starts a cluster with two peers and a node in `us`, and one of each in `eu`.
fn start<'t>(context: &'t mut CaseContext<'_>) -> Installation<'t> {
    let node = |node, region| {
        let (id, address) = (nodes::id(node), nodes::address(node));
        format!("{{ id = '{id}', address = '{address}', region = '{region}' }}")
    };
    let common = format!(
        r"
        [[pool]]
        name = 'web'
        node = [{}, {}]
        health = {{ type = 'http', path = '/health', interval = '250ms', timeout = '500ms', rise = 1, fall = 2 }}
        # Each region has one node. Without this line, peers would avoid a failing node by themselves.
        avoid_failing_nodes = false

        [failover]
        after = '{AFTER:?}'
        stable = '{STABLE:?}'
        step = '{STEP:?}'
        ",
        node(US_NODE, "us"),
        node(EU_NODE, "eu"),
    );
    let setup = Setup {
        peers: 3,
        regions: vec!["us", "us", "eu"],
        common,
        serving: http_listener() + "pool = 'web'\n",
        ..Setup::default()
    };
    Installation::start(setup, context)
}

/// Returns the shift that a peer knows.
fn find_shift(cluster: &mut Installation<'_>, peer: usize) -> Option<Value> {
    cluster.get(peer, "/api/v1/failover")["shifts"].get(0).cloned()
}

fn is_shift_explained(cluster: &mut Installation<'_>) -> bool {
    let explanation = cluster.get(0, &format!("/api/v1/explain?url={HOME_PAGE}"));
    explanation.to_string().contains("region_shifted")
}

/// Asserts that one node serves all requests of the next second.
#[track_caller]
fn assert_traffic_only_at(cluster: &mut Installation<'_>, node: usize) {
    let since = cluster.now();
    cluster.run_for(SECOND);
    cluster.visitors.assert_all_served_since(since);
    let all = cluster.visitors.since(since).count();
    assert_eq!(cluster.visitors.count_served_by(node, since), all);
}

/// Returns the events of the drills of `us` that have ended.
fn ended_drills(cluster: &mut Installation<'_>, peer: usize) -> Vec<Value> {
    cluster.list(peer, "/api/v1/events?kind=drill_ended&region=us")
}

#[track_caller]
fn assert_text_contains(value: &Value, part: &str) {
    assert!(value.as_str().is_some_and(|text| text.contains(part)), "{value}");
}

fn a_recovered_region_gets_its_traffic_back_in_steps_despite_a_new_leader(context: &mut CaseContext<'_>) {
    let cluster = &mut start(context);
    let leader = cluster.wait_for_leader();
    // A peer in `us` that keeps running when the leader is killed.
    let peer = usize::from(leader == 0);
    cluster.add_visitor(peer, HOME_PAGE, RATE);
    assert_traffic_only_at(cluster, US_NODE);

    cluster.set_node(US_NODE, NodeCondition::Refuses);
    cluster.run_for(AFTER);
    assert_eq!(find_shift(cluster, peer), None, "a short outage shifts nothing");
    let shift = cluster.wait_for("the shift", DELAY, |cluster| find_shift(cluster, peer));
    assert_eq!(shift["kind"], "lost");

    cluster.set_node(US_NODE, NodeCondition::Up);
    let recovered = cluster.now();
    cluster.run_for(STABLE);
    assert_eq!(cluster.get_node(peer, US_NODE)["state"]["verdict"], "up");
    assert_eq!(
        cluster.visitors.count_served_by(US_NODE, recovered),
        0,
        "it is not stable yet"
    );
    cluster.wait_until("the first step of the return", DELAY, |cluster| {
        find_shift(cluster, peer).is_some_and(|shift| shift["stays_percent"] == 10)
    });

    cluster.peers.kill(leader);
    cluster.wait_until("the end of the shift", 4 * STEP + DELAY, |cluster| {
        find_shift(cluster, peer).is_none()
    });
    assert_traffic_only_at(cluster, US_NODE);
    cluster.visitors.assert_all_served_since(Duration::ZERO);

    let events = cluster.list(peer, "/api/v1/events?region=us");
    let turns: Vec<(&str, u64)> = events
        .iter()
        .filter_map(|event| Some((event["kind"].as_str()?, event["stays_percent"].as_u64()?)))
        .collect();
    let expected = [
        ("shift_begun", 0),
        ("shift_turned", 10),
        ("shift_turned", 25),
        ("shift_turned", 50),
        ("shift_turned", 100),
        ("shift_ended", 100),
    ];
    assert_eq!(turns, expected);
}

fn errors_while_traffic_returns_shift_it_away_again(context: &mut CaseContext<'_>) {
    let cluster = &mut start(context);
    cluster.add_visitor(0, HOME_PAGE, RATE);
    cluster.add_visitor(1, "http://shop.test/sometimes", RATE);
    cluster.set_node(US_NODE, NodeCondition::Refuses);
    cluster.wait_for("the shift", AFTER + DELAY, |cluster| find_shift(cluster, 2));

    cluster.set_node(US_NODE, NodeCondition::Up);
    cluster.pages.set(US_NODE, "/sometimes", Page::Status(500));
    let shift = cluster.wait_for("the end of the return", STABLE + 3 * STEP + DELAY, |cluster| {
        find_shift(cluster, 2).filter(|shift| shift["taken_back"] == 1)
    });
    assert_eq!(
        [&shift["stays_percent"], &shift["returning"]],
        [&json!(0), &json!(false)]
    );
    assert_text_contains(&shift["why"], "responses were errors");

    cluster.pages.set(US_NODE, "/sometimes", Page::Good);
    cluster.wait_until("the end of the shift", 2 * STABLE + 4 * STEP + 2 * DELAY, |cluster| {
        find_shift(cluster, 2).is_none()
    });
}

fn a_drill_shifts_some_traffic_ends_by_itself_and_reports_at_every_peer(context: &mut CaseContext<'_>) {
    let cluster = &mut start(context);
    cluster.add_visitor(0, HOME_PAGE, RATE);
    assert_traffic_only_at(cluster, US_NODE);

    let drill = json!({ "percent": 50, "duration": "10s" });
    cluster.succeed(2, "POST", "/api/v1/regions/us/drill", &drill);
    let (status, response) = cluster.call(1, "POST", "/api/v1/regions/eu/drill", &drill);
    assert_eq!(status, 409, "only one drill runs at a time: {response}");
    cluster.run_for(9 * SECOND);
    assert!(ended_drills(cluster, 0).is_empty() && is_shift_explained(cluster));
    cluster.wait_until("the result at every peer", SECOND + DELAY, |cluster| {
        (0..3).all(|peer| ended_drills(cluster, peer).len() == 1)
    });

    let result = ended_drills(cluster, 1).remove(0);
    let count = |key: &str| result[key].as_u64().expect("it is a number");
    assert_eq!(result["outcome"], "passed", "{result}");
    assert!(
        count("answers_here") > 100 && count("answers_elsewhere") > 100,
        "{result}"
    );
    assert_eq!([count("errors_here"), count("errors_elsewhere")], [0, 0], "{result}");

    cluster.wait_until("no shift", DELAY, |cluster| {
        find_shift(cluster, 0).is_none() && !is_shift_explained(cluster)
    });
    assert_traffic_only_at(cluster, US_NODE);
    cluster.visitors.assert_all_served_since(Duration::ZERO);

    for (region, drill, expected) in [
        ("mars", json!({}), 404),
        ("us", json!({ "percent": 51 }), 422),
        ("us", json!({ "duration": "1s" }), 422),
        ("us", json!({ "to": "us" }), 409),
        ("us", json!({ "for": "1m" }), 422),
    ] {
        let (status, response) = cluster.call(0, "POST", &format!("/api/v1/regions/{region}/drill"), &drill);
        assert_eq!(status, expected, "{region} {drill}: {response}");
    }
}

fn a_scheduled_drill_ends_when_the_region_that_takes_its_traffic_is_lost(context: &mut CaseContext<'_>) {
    let cluster = &mut start(context);
    let minute = right_time_ms(cluster.now()) / 60_000 % 1_440;
    let at = format!("{:02}:{:02}", minute / 60, minute % 60);
    let region = json!({ "name": "us", "drill": { "at": at, "for": "1h", "to": "eu" } });
    cluster.succeed(2, "PUT", "/api/v1/regions/us", &region);

    let shift = cluster.wait_for("the drill", 15 * SECOND, |cluster| find_shift(cluster, 0));
    assert_eq!(shift["kind"], "drill");
    let status = &cluster.get(0, "/api/v1/failover")["drills"][0];
    assert!(status["region"] == "us" && status["next"].is_string(), "{status}");
    assert_eq!(status["last"]["outcome"], Value::Null, "{status}");

    cluster.set_node(EU_NODE, NodeCondition::Refuses);
    let result = cluster.wait_for("the end of the drill", AFTER + DELAY, |cluster| {
        ended_drills(cluster, 0).pop()
    });
    assert_eq!(result["outcome"], "stopped", "{result}");
    assert_text_contains(&result["why"], r#"region "eu""#);
}

fn an_operator_shifts_traffic_to_another_region_and_back(context: &mut CaseContext<'_>) {
    const TRIGGER: &str = "/api/v1/lb/failover/trigger";
    let cluster = &mut start(context);
    cluster.add_visitor(0, HOME_PAGE, RATE);
    assert_traffic_only_at(cluster, US_NODE);

    cluster.succeed(2, "POST", TRIGGER, &json!({ "from_region": "us", "to_region": "eu" }));
    cluster.wait_until("the shift", SECOND, is_shift_explained);
    let shift = find_shift(cluster, 0).expect("the peer knows the shift");
    assert_eq!([&shift["region"], &shift["kind"]], ["us", "operator"]);
    assert!(shift["stays_percent"] == 0 && shift["until"].is_string(), "{shift}");
    assert_traffic_only_at(cluster, EU_NODE);

    cluster.succeed(1, "DELETE", "/api/v1/regions/us/shift", &Value::Null);
    cluster.wait_until("the end of the shift", 4 * STEP + DELAY, |cluster| {
        !is_shift_explained(cluster)
    });
    assert_traffic_only_at(cluster, US_NODE);
    cluster.visitors.assert_all_served_since(Duration::ZERO);

    for (shift, expected) in [
        (json!({ "from_region": "mars" }), 404),
        (json!({ "from_region": "us", "to_region": "us" }), 409),
        (json!({ "from_region": "us", "duration": "1000d" }), 422),
        (json!({ "region": "us" }), 422),
    ] {
        let (status, response) = cluster.call(0, "POST", TRIGGER, &shift);
        assert_eq!(status, expected, "{shift}: {response}");
    }
}
