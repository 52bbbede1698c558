//! The leader sends one notification when a condition is raised, and one when it is cleared.

use std::time::Duration;

use serde_json::{Value, json};

use super::installation::{Installation, RECEIVER, http_listener, one_pool, webhook};
use super::pages::Page;
use super::{Case, CaseContext, SECOND};
use crate::simulation::nodes::{self, NodeCondition};
use crate::simulation::setup::Setup;

pub(in crate::simulation) const CASES: &[Case] = &[
    (
        "the leader dies",
        an_alert_is_raised_and_cleared_once_although_the_leader_dies,
    ),
    (
        "there is no leader",
        a_missing_leader_raises_an_alert_and_unsent_alerts_follow,
    ),
    ("a score is critical", a_node_whose_score_is_critical_is_moved_once),
];

/// The default of `down_for`.
const DOWN_FOR: Duration = Duration::from_secs(5);
const CLEAR_AFTER: Duration = Duration::from_secs(5);
const NO_LEADER_FOR: Duration = Duration::from_secs(15);
/// The first pause after a failed notification. The next evaluation of the alerts sends it again.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// Time that the checks, the leader and gossip may add to one of these timers.
const DELAY: Duration = Duration::from_secs(3);

/// Starts three peers with four nodes. Returns the only peer with the webhook too, which is not the leader.
fn start<'t>(context: &'t mut CaseContext<'_>) -> (Installation<'t>, usize) {
    let check = "health = { type = 'http', path = '/health', interval = '250ms', rise = 1, fall = 2 }";
    let mut setup = one_pool(3, 0..4, check);
    setup.common += &format!("[alerts]\nnotify = ['ops']\nclear_after = '{CLEAR_AFTER:?}'\n");
    // The nodes have no region, so alerts must not depend on the region of the leader.
    setup.regions = vec!["here", "there", "elsewhere"];
    let mut cluster = Installation::start(setup, context);

    let sender = (cluster.wait_for_leader() + 1) % 3;
    cluster.peers.setup.own.insert(sender, webhook());
    cluster.peers.start(sender);
    cluster.wait_until_ready();
    (cluster, sender)
}

fn find_alert(cluster: &mut Installation<'_>, peer: usize, condition: &str) -> Option<Value> {
    let alerts = cluster.list(peer, "/api/v1/alerts");
    alerts.into_iter().find(|alert| alert["condition"] == condition)
}

/// Returns the states in the notifications about a condition.
fn notified_states(cluster: &Installation<'_>, condition: &str) -> Vec<Value> {
    let notifications = cluster.notifications().into_iter().map(|received| received.json);
    notifications
        .filter(|json| json["condition"] == condition)
        .map(|json| json["state"].clone())
        .collect()
}

#[track_caller]
fn wait_for_states(cluster: &mut Installation<'_>, condition: &str, states: &[&str], limit: Duration) {
    cluster.wait_until(&format!("{states:?} of {condition}"), limit, |cluster| {
        notified_states(cluster, condition) == states
    });
}

fn an_alert_is_raised_and_cleared_once_although_the_leader_dies(context: &mut CaseContext<'_>) {
    let (cluster, _) = &mut start(context);
    let leader = cluster.wait_for_leader();

    (0..2).for_each(|node| cluster.set_node(node, NodeCondition::Refuses));
    cluster.run_for(DOWN_FOR);
    assert_eq!(find_alert(cluster, leader, "node_down"), None);
    let alerts = cluster.wait_for("the alert at every peer", DELAY, |cluster| {
        // The alert may begin with one of the nodes.
        let find_whole = |peer| find_alert(cluster, peer, "node_down").filter(|alert| alert["count"] == 2);
        (0..3).map(find_whole).collect::<Option<Vec<_>>>()
    });
    assert_eq!(alerts[0]["of"], json!([nodes::id(0), nodes::id(1)]), "{}", alerts[0]);
    let summary = alerts[0]["summary"].as_str().unwrap_or_default();
    assert!(
        summary.starts_with("2 of 4 nodes of pool web are down: n000"),
        "{summary}"
    );
    cluster.wait_until("a notification", SECOND, |cluster| !cluster.notifications().is_empty());
    let raised = notified_states(cluster, "node_down");

    cluster.peers.kill(leader);
    cluster.wait_for_leader();
    (0..2).for_each(|node| cluster.set_node(node, NodeCondition::Up));
    cluster.run_for(CLEAR_AFTER);
    assert_eq!(notified_states(cluster, "node_down"), raised);
    wait_for_states(cluster, "node_down", &["raised", "cleared"], DELAY);
    for peer in (0..3).filter(|peer| *peer != leader) {
        cluster.wait_until("one event of each kind", SECOND, |cluster| {
            let mut events = cluster.list(peer, "/api/v1/events");
            events.retain(|event| event["condition"] == "node_down");
            events
                .iter()
                .map(|event| &event["kind"])
                .eq(["alert_raised", "alert_cleared"])
        });
        assert_eq!(find_alert(cluster, peer, "node_down"), None);
    }

    wait_for_states(cluster, "peer_lost", &["raised"], DELAY);
    cluster.peers.start(leader);
    wait_for_states(cluster, "peer_lost", &["raised", "cleared"], CLEAR_AFTER + DELAY);
    assert_eq!(notified_states(cluster, "node_down"), ["raised", "cleared"]);
}

fn a_missing_leader_raises_an_alert_and_unsent_alerts_follow(context: &mut CaseContext<'_>) {
    let (cluster, sender) = &mut start(context);
    let (sender, others) = (*sender, [(*sender + 1) % 3, (*sender + 2) % 3]);
    cluster.set_node(RECEIVER, NodeCondition::Refuses);
    cluster.set_node(3, NodeCondition::Refuses);
    cluster.wait_for("the alert", DOWN_FOR + DELAY, |cluster| {
        find_alert(cluster, sender, "node_down")
    });

    others.into_iter().for_each(|peer| cluster.peers.kill(peer));
    // A peer counts from the last message of the leader.
    cluster.run_for(NO_LEADER_FOR - SECOND);
    assert_eq!(find_alert(cluster, sender, "no_leader"), None);
    let alert = cluster.wait_for("the alert without a leader", DELAY, |cluster| {
        find_alert(cluster, sender, "no_leader")
    });
    assert_eq!(alert["level"], "critical");
    let earlier = find_alert(cluster, sender, "node_down");
    assert!(
        earlier.is_some(),
        "the last peer must still show the alerts of the former leader"
    );

    cluster.set_node(RECEIVER, NodeCondition::Up);
    wait_for_states(cluster, "no_leader", &["raised"], RETRY_PAUSE + DELAY);

    // The peer that sent this notification has to send the next one too, although it restarts in between.
    cluster.run_for(SECOND);
    cluster.peers.start(sender);
    cluster.peers.start(others[0]);
    wait_for_states(cluster, "no_leader", &["raised", "cleared"], 15 * SECOND);
    wait_for_states(cluster, "node_down", &["raised"], 15 * SECOND);
    assert_eq!(find_alert(cluster, sender, "no_leader"), None);
}

fn a_node_whose_score_is_critical_is_moved_once(context: &mut CaseContext<'_>) {
    let (id, [first, spare]) = (nodes::id(0), [0, 1].map(nodes::address));
    let common = format!(
        r"
        [[server]]
        id = 's-0'
        region = 'default'
        address = '{first}'

        [[server]]
        id = 's-1'
        region = 'default'
        address = '{spare}'

        [[pool]]
        name = 'web'
        node = [{{ id = '{id}', address = '{first}', server = 's-0' }}]
        failover = {{ hot_for = '1s', cpu_percent = 'never', memory_mb = 20000 }}
        # The node stays up while its connection is bad, so that only its score can move it.
        health = {{ type = 'http', path = '/load', interval = '250ms', timeout = '9s' }}
        "
    );
    let setup = Setup {
        peers: 3,
        common,
        serving: http_listener() + "pool = 'web'\n",
        ..Setup::default()
    };
    let cluster = &mut Installation::start(setup, context);

    cluster
        .pages
        .set(0, "/load", Page::Json(r#"{"cpu_percent":100,"memory_mb":9000}"#));
    // Active requests are part of the score, too.
    cluster.pages.set(0, "/", Page::Hanging);
    (0..25).for_each(|_| cluster.visit(0, "http://shop.test/"));
    cluster.wait_until("the load at another peer", DELAY, |cluster| {
        let node = cluster.get_node(1, 0);
        node["cpu_percent"] == 100.0 && node["connections"].as_u64() >= Some(20)
    });
    cluster.run_for(DELAY);
    assert_eq!(
        cluster.get_node(1, 0)["server"],
        "s-0",
        "load alone must not be critical"
    );

    (0..3).for_each(|peer| cluster.peers.nodes().set_distance(peer, 0, SECOND / 2));
    cluster.wait_until("the move", 30 * SECOND, |cluster| {
        cluster.get_node(1, 0)["server"] == "s-1"
    });
    cluster.wait_until("the end of the plan", 15 * SECOND, |cluster| {
        cluster.get(2, "/api/v1/failover")["plans"] == json!([])
    });
    cluster.run_for(DELAY);

    let status = cluster.get(0, "/api/v1/failover");
    let [attempt] = &status["attempts"].as_array().expect("it is a list")[..] else {
        panic!("the node must move once: {status}");
    };
    assert_eq!([&attempt["trigger"], &attempt["outcome"]], ["score_critical", "done"]);
}
