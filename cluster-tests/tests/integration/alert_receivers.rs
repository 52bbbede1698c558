//! Delivery of alerts to a real Alertmanager, and to test servers in place of chat and paging services.

use std::net::SocketAddr;
use std::time::Duration;

use cluster_tests::alertmanager::Alertmanager;
use cluster_tests::node::{Behavior, TestNode};
use cluster_tests::peer::{CommandOutput, Peer, evenkeel};
use cluster_tests::ports;
use cluster_tests::raw::{RawClient, get_once};
use cluster_tests::receiver::{PostedMessage, WebhookServer};
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::{WAIT_TIMEOUT, pause, wait_for, wait_until};
use rustix::process::Signal;
use serde_json::{Value, json};

const HEALTH: &str =
    "{ type = \"http\", path = \"/health\", interval = \"100ms\", timeout = \"3s\", rise = 1, fall = 2 }";
const SHORT_DELAYS: &str = r#"down_for = "500ms"
clear_after = "1s"
"#;
/// A secret in the path, the headers or the routing key of the webhooks. No output may contain it.
const SECRET: &str = "S3cretW0rd";

/// Returns a pool of one node with a health check.
fn pool(name: &str, node: &TestNode) -> Pool {
    Pool::new(name).checked(HEALTH).nodes([node.address()])
}

fn webhook(name: &str, url: &str, lines: &str) -> String {
    format!(
        r#"
        [[webhook]]
        name = "{name}"
        url = "{url}"
        {lines}
        "#
    )
}

fn run(api: SocketAddr, arguments: &[&str]) -> CommandOutput {
    evenkeel(arguments, &[("EVENKEEL_API", &api.to_string()), ("LOGNAME", "ada")])
}

fn alerts(peer: &Peer) -> Vec<Value> {
    peer.json("/api/v1/alerts")["items"]
        .as_array()
        .cloned()
        .expect("a list")
}

#[test]
#[ignore = "system: needs prometheus-alertmanager"]
fn alertmanager_receives_groups_and_resolves_alerts() {
    let nodes = ["web-1", "shop-1"].map(TestNode::start);
    let chat = WebhookServer::start();
    let alertmanager = Alertmanager::start(&chat.url("/"));
    let settings = Settings::default()
        .serve("http", pool("web", &nodes[0]))
        .serve("http", pool("shop", &nodes[1]));
    let hook = webhook("am", &alertmanager.url(), "format = \"alertmanager\"");
    let file = format!(
        "{}[alerts]\nnotify = [\"am\"]\n{SHORT_DELAYS}{hook}",
        settings.evenkeel_toml()
    );
    let peer = Peer::start_file(&file, &[]);

    nodes
        .iter()
        .for_each(|node| node.set_behavior("/health", Behavior::status(503)));
    let firing = chat.wait("one message with the alerts of both pools", |message| {
        let body = &message.body;
        body["groupLabels"]["alertname"] == "node_down" && body["alerts"].as_array().map(Vec::len) == Some(2)
    });
    let firing = firing.body;
    let alert = firing["alerts"]
        .as_array()
        .expect("a list")
        .iter()
        .find(|alert| alert["labels"]["pool"] == "web");
    let alert = alert.expect("an alert of pool web");
    let label_value = |label: &str| alert["labels"][label].as_str().unwrap_or_default().to_owned();
    assert_eq!(
        (label_value("severity"), label_value("source")),
        ("warning".into(), "evenkeel".into()),
        "{alert}"
    );
    assert!(
        alert["annotations"]["summary"]
            .as_str()
            .is_some_and(|summary| summary.contains("web")),
        "{alert}"
    );

    nodes.iter().for_each(TestNode::reset_behavior);
    // The alerts may resolve one after the other, each with its own message.
    for alert in firing["alerts"].as_array().expect("a list") {
        assert_eq!(alert["status"], "firing");
        chat.wait("the same alert to be resolved", |message| {
            let alerts = message.body["alerts"].as_array().expect("a list");
            alerts
                .iter()
                .any(|other| other["fingerprint"] == alert["fingerprint"] && other["status"] == "resolved")
        });
    }
    wait_until("the end of all alerts", || alerts(&peer).is_empty());
}

#[test]
fn each_webhook_format_keeps_one_key_per_alert() {
    let node = TestNode::start("web-1");
    let service = WebhookServer::start();
    let template = "template = '{\"title\": \"{{summary}}\", \"alias\": \"{{key}}\", \"is\": \"{{status}}\"}'";
    let url = |path: &str| service.url(&format!("/{path}/{SECRET}"));
    let hooks = [
        webhook("slack", &url("slack"), "format = \"slack\""),
        webhook("teams", &url("teams"), "format = \"teams\""),
        webhook(
            "pager",
            &url("pager"),
            &format!("format = \"pagerduty\"\nrouting_key = \"{SECRET}\""),
        ),
        webhook("own", &url("own"), &format!("format = \"template\"\n{template}")),
        webhook("plain", &url("plain"), ""),
    ];
    let notify = "notify = [\"slack\", \"teams\", \"pager\", \"own\", \"plain\"]\n";
    let settings = Settings::default()
        .peer_line("id = \"ams-1\"")
        .serve("http", pool("web", &node));
    let file = format!(
        "{}[alerts]\n{notify}{SHORT_DELAYS}{}",
        settings.evenkeel_toml(),
        hooks.concat()
    );
    let peer = Peer::start_file(&file, &[]);

    node.set_behavior("/health", Behavior::status(503));
    let has_value = |path: &'static str, key: &'static str, value: Value| {
        move |message: &PostedMessage| {
            message.target.starts_with(&format!("/{path}/")) && message.body.pointer(key) == Some(&value)
        }
    };
    let key = json!("ams-1/node_down:web");
    let trigger = service
        .wait("a PagerDuty trigger", has_value("pager", "/dedup_key", key.clone()))
        .body;
    assert_eq!(
        (&trigger["event_action"], &trigger["routing_key"]),
        (&json!("trigger"), &json!(SECRET))
    );
    service.wait("a Slack text", |message| {
        let is_node_alert = message.body["text"]
            .as_str()
            .is_some_and(|text| text.contains("1 of 1 node of pool web is down"));
        message.target.starts_with("/slack/") && is_node_alert
    });
    service.wait(
        "a Teams card",
        has_value("teams", "/attachments/0/content/type", json!("AdaptiveCard")),
    );
    service.wait("a message of the template", has_value("own", "/alias", key.clone()));
    service.wait(
        "a message in the default format",
        has_value("plain", "/condition", json!("node_down")),
    );

    node.reset_behavior();
    let is_resolved = has_value("pager", "/event_action", json!("resolve"));
    service.wait("a PagerDuty resolve", |message| {
        is_resolved(message) && message.body["dedup_key"] == key
    });
    let is_resolved = has_value("own", "/is", json!("resolved"));
    service.wait("a resolved message of the template", |message| {
        is_resolved(message) && message.body["alias"] == key
    });
    service.wait(
        "a cleared message in the default format",
        has_value("plain", "/state", json!("cleared")),
    );
    service.wait("a Slack text about the end", |message| {
        let is_end = message.body["text"].as_str().is_some_and(|text| {
            text.starts_with("Resolved after ")
                && text.ends_with("node web-1 of pool web is up again, or no longer in use")
        });
        message.target.starts_with("/slack/") && is_end
    });
    assert!(!peer.log().contains(SECRET), "{}", peer.log());
}

#[test]
fn alerts_test_prints_the_response_and_no_secret() {
    let service = WebhookServer::start();
    let url = service.url(&format!("/hook/{SECRET}"));
    let pager = format!(
        r#"
        format = "pagerduty"
        routing_key = "{SECRET}"
        headers = {{ X-Token = "{SECRET}" }}
        "#
    );
    let unreachable_address = ports::free();
    let unreachable_url = format!("http://{unreachable_address}/{SECRET}");
    let hooks = [
        webhook("pager", &url, &pager),
        webhook("lost", &unreachable_url, ""),
        webhook("chat", &url, "format = \"slack\""),
    ];
    let command = r#"
        [[command]]
        name = "script"
        command = ["/bin/sh", "-c", "echo heard $EVENKEEL_ALERT"]
        "#;
    let settings = Settings::default()
        .peer_line("id = \"ams-1\"")
        .serve("http", Pool::new("web").unchecked());
    let peer = Peer::start_file(&format!("{}{}{command}", settings.evenkeel_toml(), hooks.concat()), &[]);
    let test = |arguments: &[&str]| run(peer.api(), &[&["alerts", "test"], arguments].concat());

    let printed = test(&["chat"]);
    assert_eq!((printed.status.code(), printed.err.as_str()), (Some(0), ""));
    assert_eq!(
        printed.out,
        "Peer ams-1 sent a test message to chat: the service responded with 200 OK: ok\n"
    );
    assert_eq!(test(&["pager"]).status.code(), Some(0));
    let pager_actions: Vec<Value> = service
        .messages()
        .into_iter()
        .skip(1)
        .map(|message| message.body["event_action"].clone())
        .collect();
    assert_eq!(
        pager_actions,
        ["trigger", "resolve"],
        "the test also resolves its incident"
    );
    let printed = test(&["script", "--json"]);
    let result: Value = serde_json::from_str(&printed.out).expect("the output is JSON");
    assert_eq!(
        (&result["delivered"], &result["answer"]),
        (&json!(true), &json!("exit status: 0: heard test"))
    );

    service.set_response(403, &format!("wrong token {SECRET} at /hook/{SECRET}"));
    let rejected = test(&["pager"]);
    assert_eq!(rejected.status.code(), Some(1));
    assert!(
        rejected
            .err
            .contains("Peer ams-1 could not deliver the test message to pager: the service responded with 403"),
        "{}",
        rejected.err
    );
    assert_eq!(
        rejected.err.lines().count(),
        2,
        "a hint follows the error: {}",
        rejected.err
    );
    let printed = test(&["pager", "--json"]);
    let json: Value = serde_json::from_str(&printed.out).expect("the output is JSON");
    assert_eq!(
        (printed.status.code(), &json["delivered"], &json["status"]),
        (Some(1), &json!(false), &json!(403))
    );
    assert!(json["hint"].is_string());
    let unreachable = test(&["lost"]);
    assert_eq!(unreachable.status.code(), Some(1));
    assert!(
        unreachable
            .err
            .contains("test message to lost: cannot connect: Connection refused"),
        "{}",
        unreachable.err
    );
    let unknown = test(&["pagr"]);
    assert_eq!(
        (unknown.status.code(), unknown.err.lines().count()),
        (Some(1), 2),
        "{}",
        unknown.err
    );

    let api = peer.get("/api/config").text() + &peer.get("/api/v1/events").text();
    for text in [
        &rejected.err,
        &printed.out,
        &unreachable.err,
        &unknown.err,
        &api,
        &peer.log(),
    ] {
        assert!(
            !text.contains(SECRET) && !text.contains(&unreachable_address.to_string()),
            "{text}"
        );
    }
}

/// Starts three electors that send alerts to the webhook `hook`. `url` returns its URL in the file of a peer.
fn start_cluster(url: impl Fn(usize) -> String, node: &TestNode) -> Vec<Peer> {
    let addresses = [ports::free(), ports::free(), ports::free()];
    let seeds = addresses.map(|address| format!("\"{address}\"")).join(", ");
    let settings = |index: usize| {
        let settings = Settings::default()
            .peer_line(format!("id = \"p{index}\""))
            .serve("http", pool("web", node));
        let cluster_section = format!(
            r#"
            [cluster]
            listen = "{}"
            preset = "wan"
            seeds = [{seeds}]
            electors = ["p0", "p1", "p2"]
            "#,
            addresses[index]
        );
        let hook = webhook("hook", &url(index), "");
        format!(
            "{}{cluster_section}[alerts]\nnotify = [\"hook\"]\n{SHORT_DELAYS}{hook}",
            settings.evenkeel_toml()
        )
    };
    (0..3).map(|index| Peer::start_file(&settings(index), &[])).collect()
}

/// Returns the id of the leader, once all peers have a catalog of the cluster.
fn leader(peers: &[Peer]) -> Option<String> {
    let leader = peers[0].json("/api/v1/leader")["leader"]["id"]
        .as_str()
        .map(str::to_owned);
    leader.filter(|_| {
        peers
            .iter()
            .all(|peer| peer.json("/api/v1/catalog")["revision"].as_u64() >= Some(1))
    })
}

fn index_of(peer: &str) -> usize {
    peer.trim_start_matches('p')
        .parse()
        .expect("the id of a peer ends with its index")
}

/// Each peer has its own way to the service, and that of the leader is broken.
#[test]
fn another_peer_sends_a_message_that_the_leader_cannot_deliver() {
    let (node, chats) = (TestNode::start("web-1"), [(); 3].map(|()| WebhookServer::start()));
    let peers = start_cluster(|peer| chats[peer].url("/"), &node);
    let (leader, _) = wait_for("a leader", 3 * WAIT_TIMEOUT, || leader(&peers));
    chats[index_of(&leader)].set_response(502, "no route");
    node.set_behavior("/health", Behavior::status(503));
    let (message, _) = wait_for("the message from another peer", 3 * WAIT_TIMEOUT, || {
        let mut messages = chats.iter().flat_map(WebhookServer::messages);
        messages.find(|message| message.body["condition"] == "node_down")
    });
    assert_eq!(
        (&message.body["state"], &message.body["peer"]),
        (&json!("raised"), &json!(leader))
    );
}

#[test]
fn a_silence_survives_a_leader_failure_until_it_is_removed() {
    let (node, chat) = (TestNode::start("web-1"), WebhookServer::start());
    let mut peers = start_cluster(|_| chat.url("/"), &node);
    let (old_leader, _) = wait_for("a leader", 3 * WAIT_TIMEOUT, || leader(&peers));
    let printed = run(
        peers[1].api(),
        &[
            "alerts",
            "silence",
            "--pool",
            "web",
            "--for",
            "1h",
            "--reason",
            "new disks",
            "--json",
        ],
    );
    assert_eq!((printed.status.code(), printed.err.as_str()), (Some(0), ""));
    let silence: Value = serde_json::from_str(&printed.out).expect("the output is JSON");
    let id = silence["silence"].as_str().expect("the silence has an id");

    node.set_behavior("/health", Behavior::status(503));
    let is_silenced = |peer: &Peer| {
        let node_down = alerts(peer).into_iter().find(|alert| alert["condition"] == "node_down");
        node_down.is_some_and(|alert| alert["silence"]["id"] == id && alert["silence"]["reason"] == "new disks")
    };
    wait_until("every peer to show the silenced alert", || {
        peers.iter().all(is_silenced)
    });
    let listed = run(peers[2].api(), &["alerts", "silences"]).out;
    assert!(
        listed.contains(id) && listed.contains("new disks") && listed.contains("ada"),
        "{listed}"
    );

    let mut old_leader_peer = peers.remove(index_of(&old_leader));
    old_leader_peer.process().signal(Signal::KILL);
    let new_leader = || leader(&peers).filter(|id| *id != old_leader);
    wait_for("a new leader", 3 * WAIT_TIMEOUT, new_leader);
    // This is longer than a new leader waits before it sends alerts.
    pause(Duration::from_secs(3));
    let message_count = || {
        chat.messages()
            .into_iter()
            .filter(|message| message.body["pool"] == "web")
            .count()
    };
    assert_eq!(message_count(), 0, "{:?}", chat.messages());
    wait_until("both peers to show the silenced alert", || {
        peers.iter().all(is_silenced)
    });

    let ended = run(peers[0].api(), &["alerts", "unsilence", id]);
    assert_eq!((ended.status.code(), ended.err.as_str()), (Some(0), ""));
    chat.wait("the alert that is still active", |message| {
        message.body["condition"] == "node_down" && message.body["state"] == "raised"
    });
    let again = run(peers[0].api(), &["alerts", "unsilence", id]);
    assert_eq!(
        (again.status.code(), again.err.lines().count()),
        (Some(1), 2),
        "{}",
        again.err
    );
}

#[test]
fn every_peer_shows_the_current_share_of_errors_and_one_message_is_sent() {
    let (node, chat) = (TestNode::start("web-1"), WebhookServer::start());
    node.set_behavior("/broken", Behavior::status(503));
    let peers = start_cluster(|_| chat.url("/"), &node);
    let get = |path: &str| drop(get_once(peers[0].listener("web"), path));
    let error_percent = |peer: &Peer| {
        let alert = alerts(peer).into_iter().find(|alert| alert["condition"] == "errors")?;
        let (value, summary) = (alert["value"].as_f64()?, alert["summary"].as_str()?.to_owned());
        assert!(
            summary.starts_with(&format!("{value} % of the responses of pool web")),
            "{summary}"
        );
        Some(value)
    };
    wait_for("the alert at every peer", 6 * WAIT_TIMEOUT, || {
        ["/", "/broken"].into_iter().for_each(get);
        peers
            .iter()
            .all(|peer| error_percent(peer).is_some_and(|percent| percent < 70.0))
            .then_some(())
    });
    wait_for("the new share of errors at every peer", 6 * WAIT_TIMEOUT, || {
        (0..20).for_each(|_| get("/broken"));
        peers
            .iter()
            .all(|peer| error_percent(peer).is_some_and(|percent| percent > 80.0))
            .then_some(())
    });
    let messages = chat
        .messages()
        .into_iter()
        .filter(|message| message.body["condition"] == "errors");
    let mut states: Vec<(Value, Value)> = messages
        .map(|message| (message.body["id"].clone(), message.body["state"].clone()))
        .collect();
    // A message whose response came too late is sent again with the same id.
    states.dedup();
    let repeated = states.windows(2).filter(|pair| pair[0].1 == pair[1].1).count();
    assert_eq!(
        repeated, 0,
        "a value that changes is no reason for another message: {states:?}"
    );
    assert_eq!(states.first().map(|(_, state)| state), Some(&json!("raised")));
}

#[test]
fn an_alert_about_rejected_clients_names_the_cause() {
    let node = TestNode::start("web-1");
    let address = node.address().to_string();
    let full = Pool::new("full")
        .unchecked()
        .line("queue = 0")
        .node(&address, &["max_connections = 1"]);
    let capped = Pool::new("capped").unchecked().node(&address, &["region = \"eu\""]);
    let settings = Settings::default()
        .serve("http", full)
        .serve("http", capped)
        .evenkeel_toml();
    let peer = Peer::start_file(
        &format!(
            r#"
            {settings}

            [[region]]
            name = "eu"
            capacity = "1/s"
            "#
        ),
        &[],
    );
    let mut busy = RawClient::connect(peer.listener("full"));
    busy.send("GET /delay/600000 HTTP/1.1\r\nHost: test\r\n\r\n")
        .expect("the peer accepts the request");
    wait_until("the node to get the request", || !node.seen().requests.is_empty());
    for (pool, cause) in [
        (
            "full",
            "its only node full-1 has reached `max_connections`, and it has no queue",
        ),
        (
            "capped",
            "the region has reached its `capacity`: eu (1 request per second)",
        ),
    ] {
        let (alert, _) = wait_for("an alert about rejected clients", 3 * WAIT_TIMEOUT, || {
            (0..5).for_each(|_| drop(get_once(peer.listener(pool), "/")));
            alerts(&peer)
                .into_iter()
                .find(|alert| alert["condition"] == "errors" && alert["pool"] == pool)
        });
        assert!(
            alert["summary"].as_str().is_some_and(|summary| summary.contains(cause)),
            "{alert}"
        );
    }
}
