//! Failover: when the server of a node dies, the leader moves the node to another server, exactly once.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use cluster_tests::api::Request;
use cluster_tests::cluster::{Cluster, ClusterOptions, Shape};
use cluster_tests::load::{Load, Plan, failures};
use cluster_tests::raw::RawClient;
use cluster_tests::report;
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for, wait_until, wait_until_async};
use evenkeel::model::PeerId;
use evenkeel_cluster::link::{
    Channel, Link, LinkSettings, LinkState, LinkTiming, MessageTarget, PeerIdentity, Protocols, QuicLink, TrustSource,
};
use evenkeel_cluster::wire::{Query, QueryResponse};
use evenkeel_driver::{DriverAction, ExecutorRequest, ExecutorResponse};
use serde_json::{Value, json};

const HEALTH: &str =
    "{ type = \"http\", path = \"/health\", interval = \"250ms\", timeout = \"3s\", rise = 1, fall = 2 }";
/// Address of the spare servers, which run on the host of clients of a cluster with three peers and one node.
const SPARE_ADDRESS: &str = "10.77.0.5";

const SERVERS: &str = "
[[server]]
id = \"s-0\"
region = \"default\"
address = \"10.77.0.4:9000\"
[[server]]
id = \"s-1\"
region = \"default\"
address = \"10.77.0.5:9100\"
[[server]]
id = \"s-2\"
region = \"default\"
address = \"10.77.0.5:9101\"
[[server]]
id = \"s-3\"
region = \"default\"
address = \"10.77.0.5:9102\"
";

/// Starts three peers, and one node on the first of four servers.
fn start_cluster(preset: &'static str, failover: &'static str, sections: Option<fn(usize) -> String>) -> Cluster {
    let shape = Shape {
        peers: 3,
        nodes: 1,
        preset,
        health: Some(HEALTH),
    };
    let special = ClusterOptions {
        node_lines: vec!["server = \"s-0\""],
        pool_lines: vec![failover],
        catalog: SERVERS,
        spares: 3,
        sections,
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start_with_options(shape, special);
    cluster.wait_for_leader(&[0, 1, 2]);
    cluster.wait_for_agreement(WAIT_TIMEOUT);
    cluster
}

fn failover_status(cluster: &Cluster) -> Value {
    let peer = cluster.running()[0];
    cluster.json(peer, "/api/v1/failover")
}

/// Returns the finished plans, newest first.
fn attempts(cluster: &Cluster) -> Vec<Value> {
    failover_status(cluster)["attempts"]
        .as_array()
        .cloned()
        .unwrap_or_default()
}

fn wait_for_attempts(cluster: &Cluster, count: usize) -> Vec<Value> {
    let finished_attempts = || {
        let status = failover_status(cluster);
        let attempts = status["attempts"].as_array()?;
        (attempts.len() >= count && status["plans"].as_array()?.is_empty()).then(|| attempts.clone())
    };
    wait_for("the plan to end", WAIT_TIMEOUT, finished_attempts).0
}

fn request_move(cluster: &Cluster, peer: usize, body: Value) -> (u16, Value) {
    let response = cluster.send(peer, &Request::write("POST", "/api/v1/nodes/web-1/move", body));
    (response.status, response.json)
}

#[test]
#[ignore = "system: needs root"]
fn a_node_moves_to_an_available_server_when_its_server_dies() {
    run_beside_others(|| {
        let mut cluster = start_cluster("wan", "failover = { driver = \"static\", cooldown = \"0s\" }", None);
        let load = cluster
            .client()
            .within(|| Load::start(&Plan::get(cluster.traffic(2), 50)));
        wait_until("traffic", || load.count() > 50);
        // The best remaining server does not respond, and the next one is blacklisted.
        cluster.kill_spare(0);
        let response = cluster.send(
            1,
            &Request::write("POST", "/api/v1/servers/s-2/blacklist", json!({ "reason": "slow" })),
        );
        assert_eq!(response.status, 200, "{:?}", response.json);
        cluster.kill_node(0);
        let (_, took) = wait_for("the node to be up on another server", WAIT_TIMEOUT, || {
            let node = cluster.json(2, "/api/v1/nodes/web-1");
            (node["server"] == "s-3" && node["state"]["verdict"] == "up").then_some(())
        });
        let count = load.count();
        wait_until("more traffic", || load.count() > count + 100);
        let outcomes = load.stop();
        let last: Vec<_> = outcomes.into_iter().rev().take(50).collect();
        assert_eq!(failures(&last, 5), [""; 0]);
        report::figure(
            "time from the death of the server until its node is in use on another server",
            format!("{took:?}"),
        );

        let attempt = &wait_for_attempts(&cluster, 1)[0];
        assert_eq!(attempt["outcome"], "done");
        assert_eq!(attempt["address"], format!("{SPARE_ADDRESS}:9102"));
        assert_eq!(attempt["trigger"], "verdict_down");
        let findings: BTreeMap<&str, &str> = attempt["candidates"]
            .as_array()
            .expect("an attempt lists its candidates")
            .iter()
            .filter_map(|candidate| Some((candidate["server"].as_str()?, candidate["found"].as_str()?)))
            .collect();
        assert!(findings["s-1"].contains("refused"), "{findings:?}");
        assert_eq!(findings["s-2"], "blacklisted: slow");
        assert!(findings["s-3"].starts_with("chosen: "), "{findings:?}");
        for peer in 0..3 {
            let events = cluster.json(peer, "/api/v1/events?node=web-1");
            let events = events["items"].as_array().expect("the value is a list");
            let kinds: Vec<&str> = events.iter().filter_map(|event| event["kind"].as_str()).collect();
            assert_eq!(
                kinds,
                ["verdict_changed", "plan_begun", "plan_ended"],
                "at peer {peer}: {events:?}"
            );
            assert_eq!(
                (&events[0]["verdict"], &events[2]["outcome"]),
                (&"down".into(), &"done".into())
            );
            assert!(events[2]["steps"][0]["term"].as_u64() >= Some(1));
        }
    });
}

#[test]
#[ignore = "system: needs root"]
fn a_fourth_move_within_an_hour_needs_ignore_limits() {
    run_beside_others(|| {
        let cluster = start_cluster("wan", "failover = { cooldown = \"0s\" }", None);
        for (number, peer) in [0, 1, 2].into_iter().enumerate() {
            let (status, response) = request_move(&cluster, peer, json!({}));
            assert_eq!(status, 202, "{response}");
            let attempts = wait_for_attempts(&cluster, number + 1);
            assert_eq!(attempts[0]["outcome"], "done", "{}", attempts[0]);
        }
        let (status, response) = request_move(&cluster, 1, json!({}));
        assert_eq!(status, 409);
        assert_eq!(response["error"]["code"], "refused");
        assert_eq!(
            response["error"]["against"]["constraint"], "moves_per_hour",
            "{response}"
        );
        assert!(
            response["error"]["message"]
                .as_str()
                .is_some_and(|message| message.contains("3 times in the last hour")),
            "{response}"
        );
        // The leader responds before it records the event.
        wait_until("the event of the refusal", || {
            cluster.json(0, "/api/v1/events?kind=plan_refused")["items"][0]["constraint"] == "moves_per_hour"
        });
        let (status, response) = request_move(&cluster, 1, json!({ "ignore_limits": true }));
        assert_eq!(status, 202, "{response}");
    });
}

/// Returns the folder for the journal of a peer's driver. The name of the thread, which is that of the test, makes it
/// unique.
fn journal_folder(peer: usize) -> PathBuf {
    let test = std::thread::current().name().unwrap_or("story").to_owned();
    std::env::temp_dir().join(format!("evenkeel-{test}-{}-{peer}", std::process::id()))
}

/// Writes a driver that records when an action begins and ends, and returns its settings. Files in the journal's folder
/// make it wait or fail.
fn exec_driver(peer: usize) -> String {
    let journal = journal_folder(peer);
    std::fs::create_dir_all(&journal).expect("a temporary folder can be created");
    let script = journal.join("driver");
    let text = format!(
        "#!/usr/bin/python3\nimport json, os, sys, time\nask = json.load(sys.stdin)\nfolder = {journal:?}\ndef \
            note(what):\n    with open(folder + '/journal', 'a') as file:\n        file.write(json.dumps([what, \
            ask['action'], ask['intent'], ask['term'], ask.get('again', False)]) + '\\n')\ndef value(name):\n    \
            try:\n        return open(folder + '/' + name).read().strip()\n    except FileNotFoundError:\n        \
            return ''\nif ask['action'] == 'probe':\n    print(json.dumps({{'note': 'probed'}}))\n    \
            sys.exit(0)\nnote('begin')\nwhile os.path.exists(folder + '/hold'):\n    time.sleep(0.02)\nif \
            value('fail') == ask['action']:\n    print('the hypervisor said no', file=sys.stderr)\n    \
            sys.exit(3)\nnote('end')\nprint(json.dumps({{'address': ask['to']['address']}} if ask['action'] == \
            'switch' else {{}}))\n"
    );
    std::fs::write(&script, text).expect("a temporary folder is writable");
    std::fs::set_permissions(&script, std::os::unix::fs::PermissionsExt::from_mode(0o755))
        .expect("the mode of the script can be changed");
    format!(
        r#"
        [[driver]]
        name = "vpn"
        type = "exec"
        command = [{script:?}]
        probes = true
        "#
    )
}

/// Returns the journal entries of all peers: `(begin, action, plan, term, again)`.
fn read_journals(peers: usize) -> Vec<(String, String, String, u64, bool)> {
    let read_journal = |peer: usize| std::fs::read_to_string(journal_folder(peer).join("journal")).unwrap_or_default();
    let lines: Vec<String> = (0..peers)
        .flat_map(|peer| read_journal(peer).lines().map(str::to_owned).collect::<Vec<_>>())
        .collect();
    lines
        .iter()
        .map(|line| serde_json::from_str(line).expect("the driver writes valid JSON"))
        .collect()
}

fn set_driver_file(name: &str, is_set: bool, text: &str) {
    for peer in 0..3 {
        let file = journal_folder(peer).join(name);
        if is_set {
            std::fs::write(&file, text).expect("a temporary folder is writable");
        } else {
            let _ = std::fs::remove_file(&file);
        }
    }
}

fn remove_journals() {
    for peer in 0..3 {
        let _ = std::fs::remove_dir_all(journal_folder(peer));
    }
}

/// Asserts that every effect ran at most once, and that every plan was either completed or rolled back.
fn assert_plans_ran_once(cluster: &Cluster, context: &str, may_repeat: bool) {
    let attempts = attempts(cluster);
    // A restarted peer repeats the command that ran when the peer was killed, and sets `again`.
    let mut begin_counts: BTreeMap<(String, String), usize> = BTreeMap::new();
    let mut performed: BTreeSet<(String, String)> = BTreeSet::new();
    let mut end_counts: BTreeMap<(String, String), usize> = BTreeMap::new();
    for (phase, action, plan_id, _, again) in read_journals(3) {
        if phase == "end" && !(again && may_repeat) {
            *end_counts.entry((plan_id.clone(), action.clone())).or_default() += 1;
        }
        if phase == "begin" {
            performed.insert((plan_id.clone(), action.clone()));
            // Such a repetition is permitted, because nobody knows how far the first run came.
            *begin_counts.entry((plan_id, action)).or_default() += usize::from(!(again && may_repeat));
        }
    }
    assert!(
        begin_counts.values().all(|count| *count <= 1),
        "{context}: {begin_counts:?}"
    );
    assert!(
        end_counts.values().all(|count| *count <= 1),
        "{context}: {end_counts:?}"
    );
    for attempt in &attempts {
        let plan_id = attempt["intent"].as_str().expect("a plan has an id").to_owned();
        let performed = |action: &str| performed.contains(&(plan_id.clone(), action.to_owned()));
        match attempt["outcome"].as_str().expect("a finished plan has an outcome") {
            "done" => {
                assert!(
                    performed("switch") && performed("finish") && !performed("undo"),
                    "{context}: {begin_counts:?}"
                );
            }
            "rolled_back" => assert!(performed("undo") && !performed("finish"), "{context}: {begin_counts:?}"),
            outcome => panic!("{context}: {outcome}: {attempt}"),
        }
    }
}

#[test]
#[ignore = "system: needs root"]
fn a_failed_switch_is_rolled_back_and_graceful_mode_drains_first() {
    run_beside_others(|| {
        remove_journals();
        let failover =
            "failover = { driver = \"vpn\", mode = \"graceful\", drain_timeout = \"60s\", cooldown = \"0s\" }";
        let cluster = start_cluster("wan", failover, Some(exec_driver));
        wait_for_driver(&cluster);
        set_driver_file("fail", true, "switch");
        let (status, response) = request_move(&cluster, 0, json!({ "mode": "immediate" }));
        assert_eq!(status, 202, "{response}");
        let attempt = wait_for_attempts(&cluster, 1).remove(0);
        assert_eq!(attempt["outcome"], "rolled_back");
        assert!(
            attempt["failure"]
                .as_str()
                .is_some_and(|message| message.contains("the hypervisor said no")),
            "{attempt}"
        );
        assert_eq!(cluster.json(0, "/api/v1/nodes/web-1")["server"], "s-0");
        assert_plans_ran_once(&cluster, "a failing switch", false);

        set_driver_file("fail", false, "");
        // This request stays active until its last byte is sent.
        let mut client = cluster.client().within(|| RawClient::connect(cluster.traffic(0)));
        let incomplete =
            "POST /digest HTTP/1.1\r\nHost: test\r\nTransfer-Encoding: chunked\r\nIncremental: ?1\r\n\r\n5\r\nhell";
        client.send(incomplete).expect("the peer accepts the request");
        wait_until("an active request", || {
            cluster.json(0, "/api/v1/nodes/web-1")["in_flight"].as_u64() >= Some(1)
        });
        let before = read_journals(3).len();
        let (status, response) = request_move(&cluster, 2, json!({}));
        assert_eq!(status, 202, "{response}");
        wait_until("the node to drain", || {
            cluster.json(1, "/api/v1/nodes/web-1")["state"]["admin"] == "draining"
        });
        assert_eq!(
            read_journals(3).len(),
            before,
            "the driver must not run while a request is active"
        );
        client
            .send("o\r\n0\r\n\r\n")
            .expect("the peer reads the rest of the request");
        assert_eq!(
            client.read_response("POST").map(|response| response.status),
            Ok(200),
            "the active request must succeed"
        );
        let attempts = wait_for_attempts(&cluster, 2);
        assert_eq!(attempts[0]["outcome"], "done", "{}", attempts[0]);
        assert_plans_ran_once(&cluster, "graceful", false);
        remove_journals();
    });
}

/// Waits until the leader knows the driver of the peer that has the node. From then on, a move to the node's present
/// server is refused only for lack of candidates.
fn wait_for_driver(cluster: &Cluster) {
    wait_until("the driver to be known to the leader", || {
        let server = cluster.json(0, "/api/v1/nodes/web-1")["server"].clone();
        let response = cluster.send(
            0,
            &Request::write(
                "POST",
                "/api/v1/nodes/web-1/move",
                json!({ "to": server, "ignore_limits": true }),
            ),
        );
        response.json["error"]["against"]["constraint"] == "candidates"
    });
}

/// Returns `Some` if this peer knows at least this many finished plans and no active one.
fn plans_finished(cluster: &Cluster, peer: usize, plans: usize) -> Option<()> {
    let status = cluster.json(peer, "/api/v1/failover");
    let is_finished = status["plans"].as_array()?.is_empty() && status["attempts"].as_array()?.len() >= plans;
    is_finished.then_some(())
}

/// How the leader fails.
#[derive(Clone, Copy, Debug)]
enum LeaderFailure {
    Killed,
    Stopped,
    Cut,
}

#[test]
#[ignore = "system: needs root"]
fn a_new_leader_finishes_each_plan_of_a_failed_leader_once() {
    run_beside_others(|| {
        remove_journals();
        let failover = "failover = { driver = \"vpn\", cooldown = \"0s\", moves_per_hour = 60 }";
        let mut cluster = start_cluster("wan", failover, Some(exec_driver));
        wait_for_driver(&cluster);
        let mut plan_count = 0;
        // Kills come last, because the commands that restarted peers repeat stay in the journal.
        for failure in [LeaderFailure::Stopped, LeaderFailure::Cut, LeaderFailure::Killed] {
            let may_repeat = matches!(failure, LeaderFailure::Killed);
            for step in ["before", "act", "verify"] {
                let ((leader, _), _) = cluster.wait_for_leader(&[0, 1, 2]);
                wait_for_driver(&cluster);
                let others: Vec<usize> = (0..3).filter(|&peer| peer != leader).collect();
                // The driver waits until the leader is gone, so that the leader fails during the effect.
                set_driver_file("hold", step == "act", "");
                let count_ended_switches = || {
                    read_journals(3)
                        .iter()
                        .filter(|(phase, action, ..)| phase == "end" && action == "switch")
                        .count()
                };
                let ended_before = count_ended_switches();
                let response = request_move(&cluster, others[0], json!({ "ignore_limits": true }));
                assert_eq!(response.0, 202, "{}", response.1);
                if step == "act" {
                    wait_until("the switch to begin", || {
                        read_journals(3)
                            .last()
                            .is_some_and(|(phase, action, ..)| phase == "begin" && action == "switch")
                    });
                }
                if step == "verify" {
                    wait_until("the switch to end", || count_ended_switches() > ended_before);
                }
                match failure {
                    LeaderFailure::Killed => cluster.kill_peer(leader),
                    LeaderFailure::Stopped => cluster.peer(leader).process().signal(rustix::process::Signal::STOP),
                    LeaderFailure::Cut => others.iter().for_each(|&other| {
                        cluster
                            .network()
                            .cut(cluster.peer_host(leader), cluster.peer_host(other));
                    }),
                }
                wait_for("a new leader", WAIT_TIMEOUT, || {
                    others
                        .iter()
                        .any(|&peer| {
                            cluster
                                .leader_at(peer)
                                .is_some_and(|(new_leader, _)| new_leader != leader)
                        })
                        .then_some(())
                });
                set_driver_file("hold", false, "");
                plan_count += 1;
                // The new leader waits for an executor that failed with the old one, because the effect may be
                // complete.
                let waits_for_executor = || {
                    let plans = cluster.json(others[0], "/api/v1/failover")["plans"].clone();
                    plans
                        .as_array()
                        .is_some_and(|plans| plans.iter().any(|plan| plan["executor"] == cluster.id(leader)))
                };
                let lost_executor = wait_for("the plan to end or to wait for its executor", WAIT_TIMEOUT, || {
                    plans_finished(&cluster, others[0], plan_count)
                        .map(|()| false)
                        .or_else(|| waits_for_executor().then_some(true))
                });
                report::line(&format!(
                    "{failure:?} at {step}: executor gone with it: {}",
                    lost_executor.0
                ));
                match failure {
                    LeaderFailure::Killed => cluster.restart_peer(leader),
                    LeaderFailure::Stopped => cluster.peer(leader).process().signal(rustix::process::Signal::CONT),
                    LeaderFailure::Cut => cluster.network().heal(),
                }
                cluster.wait_for_leader(&[0, 1, 2]);
                wait_for("the plan to end", WAIT_TIMEOUT, || {
                    plans_finished(&cluster, others[0], plan_count)
                });
                assert_plans_ran_once(&cluster, &format!("{failure:?} at {step}"), may_repeat);
            }
        }
        remove_journals();
    });
}

/// Sends an order to an executor, like a former leader whose order arrives late.
fn send_order(cluster: &Cluster, executor: &str, order: &ExecutorRequest) -> ExecutorResponse {
    let settings = LinkSettings {
        own: PeerIdentity {
            cluster: "evenkeel".parse().expect("a name"),
            id: "late".parse().expect("an id"),
            region: "default".parse().expect("a name"),
            incarnation: 1,
        },
        listen: "0.0.0.0:0".parse().expect("an address"),
        advertise: Some(format!("{SPARE_ADDRESS}:1").parse().expect("an address")),
        trust: TrustSource::Keys(cluster.key_ring()),
        timing: LinkTiming::LAN,
        protocols: Protocols::OWN,
    };
    let query = Query::Order(serde_json::to_vec(order).expect("an order can be serialized"))
        .encode()
        .expect("the query can be encoded");
    let index = (0..3)
        .find(|&peer| cluster.id(peer) == executor)
        .expect("the executor is one of the peers");
    let send = async || {
        let (link, _inboxes) = QuicLink::start(&settings).expect("the link starts");
        link.send(
            MessageTarget::Address(cluster.cluster_address(index)),
            Channel::Gossip,
            b"hello"[..].into(),
        );
        let executor = executor.parse::<PeerId>().expect("an id");
        wait_until_async("a link to the executor", || {
            link.known()
                .peers
                .iter()
                .any(|peer| peer.id == executor && peer.state == LinkState::Up)
        })
        .await;
        let response = link
            .ask(executor, query.into(), WAIT_TIMEOUT)
            .await
            .expect("the executor responds");
        link.close().await;
        let Ok(QueryResponse::Outcome(outcome)) = QueryResponse::decode(&response) else {
            panic!("{response:?}")
        };
        serde_json::from_slice(&outcome).expect("the outcome is valid JSON")
    };
    cluster.client().within(|| {
        // The runtime uses only the current thread, because that thread is in the network namespace of the clients.
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("the runtime starts");
        runtime.block_on(send())
    })
}

#[test]
#[ignore = "system: needs root"]
fn an_executor_rejects_orders_of_a_former_leader() {
    run_beside_others(|| {
        remove_journals();
        let failover = "failover = { driver = \"vpn\", cooldown = \"0s\", moves_per_hour = 60 }";
        let mut cluster = start_cluster("wan", failover, Some(exec_driver));
        wait_for_driver(&cluster);
        assert_eq!(request_move(&cluster, 0, json!({})).0, 202);
        let first_attempt = wait_for_attempts(&cluster, 1).remove(0);
        let executor = first_attempt["executor"]
            .as_str()
            .expect("a finished plan has an executor")
            .to_owned();
        // A new leader moves the node again, and the executor stays the same.
        let ((leader, term), _) = cluster.wait_for_leader(&[0, 1, 2]);
        if cluster.id(leader) == executor {
            cluster.peer(leader).process().signal(rustix::process::Signal::STOP);
            let others: Vec<usize> = (0..3).filter(|&peer| peer != leader).collect();
            wait_until("a new leader", || {
                cluster
                    .leader_at(others[0])
                    .is_some_and(|(_, new_term)| new_term > term)
            });
            cluster.peer(leader).process().signal(rustix::process::Signal::CONT);
        } else {
            cluster.kill_peer(leader);
            cluster.restart_peer(leader);
        }
        wait_until("a later term at every peer", || {
            (0..3).all(|peer| cluster.leader_at(peer).is_some_and(|(_, new_term)| new_term > term))
        });
        wait_for_driver(&cluster);
        assert_eq!(request_move(&cluster, 1, json!({ "ignore_limits": true })).0, 202);
        let second_attempt = wait_for_attempts(&cluster, 2).remove(0);
        assert_eq!(second_attempt["executor"], executor.as_str(), "{second_attempt}");
        let journal_before = read_journals(3);

        let plan_id = first_attempt["intent"].as_str().expect("a plan has an id");
        let order_of = |plan_id: &str, action: DriverAction| {
            let effect = json!({
                "action": action, "intent": plan_id, "term": term,
                "node": { "id": "web-1", "pool": "web", "region": "default", "address": "10.77.0.4:9000" },
                "from": { "id": "s-0", "address": "10.77.0.4:9000" },
                "to": { "id": "s-1", "address": "10.77.0.5:9100" },
            });
            serde_json::from_value(json!({ "act": { "driver": "vpn", "effect": effect } })).expect("a valid order")
        };
        // Orders for the former leader's own plan, for the plan of the new leader, and for a plan newer than both.
        let number = second_attempt["intent"]
            .as_str()
            .and_then(|plan_id| plan_id[1..].parse::<u64>().ok())
            .expect("a plan has an id");
        let newest = format!("i{}", number + 100);
        for (plan_id, action) in [
            (plan_id, DriverAction::Undo),
            (plan_id, DriverAction::Switch),
            (
                second_attempt["intent"].as_str().expect("a plan has an id"),
                DriverAction::Undo,
            ),
            (&newest, DriverAction::Switch),
        ] {
            let response = send_order(&cluster, &executor, &order_of(plan_id, action));
            assert!(
                matches!(response, ExecutorResponse::Stale { .. }),
                "{action} of {plan_id}: {response:?}"
            );
        }
        assert_eq!(read_journals(3), journal_before, "the driver must not run");
        for peer in 0..3 {
            let events = cluster.json(peer, "/api/v1/events?kind=order_refused&node=web-1");
            let events = events["items"].as_array().expect("the value is a list").clone();
            assert!(
                events.len() >= 3 && events.iter().all(|event| event["peer"] == executor.as_str()),
                "{events:?}"
            );
            assert!(
                events
                    .iter()
                    .all(|event| event["term"] == term && event["highest"].as_u64() > Some(term))
            );
        }
        let number = (0..3)
            .find(|&peer| cluster.id(peer) == executor)
            .expect("the executor is one of the peers");
        let expected = format!("its term is {term}");
        assert!(
            cluster.log(number).contains(&expected),
            "the executor must log the term of the order"
        );
        remove_journals();
    });
}
