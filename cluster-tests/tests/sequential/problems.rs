//! `evenkeel health`, `evenkeel alerts`, the dashboard and the API name the same problems with the same words.

use std::time::{Duration, SystemTime};

use cluster_tests::binary;
use cluster_tests::loopback::Loopback;
use cluster_tests::node::{Behavior, TestNode};
use cluster_tests::peer::{Peer, evenkeel};
use cluster_tests::raw::{RawClient, get_once};
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{WAIT_TIMEOUT, pause, wait_until};
use evenkeel::sys;
use serde_json::Value;

const CHECKED: &str = "health = { type = \"http\", path = \"/health\", interval = \"250ms\", rise = 1, fall = 2 }";
/// A missing peer is dated to the last message from it, which was sent before it was killed.
const HEARD_BEFORE_MAX: Duration = Duration::from_secs(2);

fn run(peer: &Peer, arguments: &[&str]) -> String {
    let output = evenkeel(arguments, &[("EVENKEEL_API", &peer.api().to_string())]);
    output.out + &output.err
}

fn items(peer: &Peer, path: &str) -> Vec<Value> {
    peer.json(path)["items"].as_array().cloned().expect("a list")
}

fn text<'v>(value: &'v Value, field: &str) -> &'v str {
    value[field]
        .as_str()
        .unwrap_or_else(|| panic!("{value} has no {field}"))
}

/// Returns the problems that a peer lists, or the first place that shows them differently.
fn same_problems(peer: &Peer) -> Result<Vec<Value>, String> {
    let (problems, alerts) = (items(peer, "/api/v1/problems"), items(peer, "/api/v1/alerts"));
    let (health, alert_table, page) = (run(peer, &["health"]), run(peer, &["alerts"]), peer.get("/ui/").text());
    let require = |is_met: bool, place: &str| is_met.then_some(()).ok_or_else(|| format!("{problems:#?}\n{place}"));
    require(health.lines().count() == problems.len() + 1, &health)?;
    let page = page.replace("<code>", "`").replace("</code>", "`");
    let count_in = |label: &str| {
        let rest = page.split(&format!("aria-label=\"{label}\"")).nth(1);
        let list = rest.and_then(|rest| rest.split("</ul>").next());
        list.unwrap_or_default().matches(" data-key=").count()
    };
    require(
        count_in("Problems") + count_in("More problems") == problems.len(),
        &page,
    )?;
    for problem in &problems {
        let [message, advice, since] = ["message", "advice", "since"].map(|field| text(problem, field));
        let summary = format!("{message} {advice}").trim_end().to_owned();
        require(
            health.lines().any(|line| {
                line.starts_with(&format!("  {summary} ")) && line.ends_with(&format!(" This began at {since}."))
            }),
            &health,
        )?;
        require(
            alert_table
                .lines()
                .any(|line| line.contains(&summary) && line.contains(since)),
            &alert_table,
        )?;
        require(page.contains(&format!(">{message}</")) && page.contains(advice), &page)?;
    }
    for alert in &alerts {
        let is_same = |problem: &Value| {
            (&problem["alert"], &problem["since"]) == (&alert["name"], &alert["since"])
                && problem["alert_raised_at"] == alert["raised_at"]
                && text(alert, "summary").starts_with(text(problem, "message"))
        };
        require(
            problems.iter().any(is_same) && alert_table.contains(text(alert, "raised_at")),
            &alert.to_string(),
        )?;
    }
    Ok(problems)
}

/// Waits until all places show a problem with this code, message and alert, which began after `began`. `keep_up` runs
/// meanwhile.
#[track_caller]
fn expect_problem(
    peer: &Peer,
    (code, message, alert): (&str, &str, Option<&str>),
    began: SystemTime,
    keep_up: impl Fn(),
) {
    let deadline = sys::now() + 6 * WAIT_TIMEOUT;
    let is_expected = |problem: &&Value| {
        problem["code"] == code && text(problem, "message").starts_with(message) && problem["alert"].as_str() == alert
    };
    let problem = loop {
        keep_up();
        let found = same_problems(peer);
        if let Some(problem) = found.iter().flatten().find(is_expected) {
            break problem.clone();
        }
        assert!(
            sys::now() < deadline,
            "no problem {code} with {message:?} and alert {alert:?}: {found:#?}"
        );
        pause(Duration::from_millis(200));
    };
    let time = |field| SystemTime::from(text(&problem, field).parse::<jiff::Timestamp>().expect("a time"));
    assert!(
        (began - HEARD_BEFORE_MAX..=sys::wall_now()).contains(&time("since")),
        "{problem}"
    );
    // A problem is an alert only after a while, unless the alert is the only sign of it.
    assert!(
        alert.is_none() || code == "alert" || time("alert_raised_at") > time("since"),
        "{problem}"
    );
}

#[test]
#[ignore = "system: measures time"]
fn ten_things_that_break_are_named_with_the_same_words_everywhere() {
    run_beside_others(|| {
        let [web_1, web_2, web_3, shop, slow, api] =
            ["web-1", "web-2", "web-3", "shop-1", "slow-1", "api-1"].map(TestNode::start);
        let node = |id: &str, node: &TestNode, more: &str| {
            format!("{{ id = \"{id}\", address = \"{}\"{more} }}", node.address())
        };
        let pool = |name: &str, lines: &str, nodes: &[String]| {
            format!(
                r#"
                [[listener]]
                name = "{name}"
                listen = "127.0.0.1:0"
                pool = "{name}"

                [[pool]]
                name = "{name}"
                {lines}
                node = [{}]
                "#,
                nodes.join(", ")
            )
        };
        let sections = [
            r#"
            [api]
            listen = "127.0.0.1:0"

            [alerts]
            down_for = "2s"
            connections_percent = "never"
            "#
            .to_owned(),
            pool(
                "web",
                CHECKED,
                &[
                    node("web-1", &web_1, ", region = \"eu\""),
                    node("web-2", &web_2, ", region = \"eu\""),
                    node("web-3", &web_3, ""),
                ],
            ),
            pool("shop", CHECKED, &[node("shop-1", &shop, "")]),
            pool(
                "slow",
                "queue_timeout = \"10m\"",
                &[node("slow-1", &slow, ", max_connections = 1")],
            ),
            pool("api", CHECKED, &[node("api-1", &api, "")]),
            pool("old", CHECKED, &[node("old-1", &web_1, "")]),
        ];
        let (loopback, program) = (Loopback::new(3).with_short_timers(), binary::evenkeel());
        let mut others = loopback.start(&[&program, &program, &program], &sections.concat());
        // The peer with the lowest id raises the alert about a missing leader.
        let peer = others.remove(0);
        wait_until("a healthy cluster", || run(&peer, &["health"]) == "healthy\n");
        assert_eq!(same_problems(&peer), Ok(Vec::new()));
        let check = |expected, cause: &mut dyn FnMut()| {
            let began = sys::wall_now();
            cause();
            expect_problem(&peer, expected, began, || {});
        };
        let command = |arguments: &[&str]| println!("{}", run(&peer, arguments));

        let message = "1 of 2 nodes of pool web in eu is down: web-2 (";
        check(("nodes_missing", message, Some("node_down:web:eu")), &mut || {
            web_2.set_behavior("/health", Behavior::status(503));
        });
        let expected = (
            "pool_without_usable_nodes",
            "Pool shop has no usable node.",
            Some("pool_down:shop"),
        );
        check(expected, &mut || shop.set_behavior("/health", Behavior::status(503)));
        check(("region_shifted", "Traffic of region eu is shifted", None), &mut || {
            command(&["failover", "trigger", "--from", "eu"]);
        });
        check(
            ("nodes_draining", "Node web-3 of pool web is draining", None),
            &mut || command(&["drain", "web-3"]),
        );
        let expected = ("listener_without_pool", "Listener old of this peer rejects", None);
        check(expected, &mut || {
            command(&["api", "--method", "DELETE", "/api/v1/pools/old"]);
        });

        let mut clients = Vec::new();
        for expected in [
            ("nodes_full", "Node slow-1 of pool slow is full", None),
            ("pool_full", "All nodes of pool slow are busy: 1 request waits", None),
        ] {
            check(expected, &mut || {
                let mut client = RawClient::connect(peer.listener("slow"));
                client
                    .send("GET /delay/600000 HTTP/1.1\r\nHost: test\r\n\r\n")
                    .expect("the peer accepts the request");
                clients.push(client);
            });
        }

        api.set_behavior("/broken", Behavior::status(503));
        let expected = (
            "alert",
            "100 % of the responses of pool api are errors",
            Some("errors:api"),
        );
        expect_problem(&peer, expected, sys::wall_now(), || {
            drop(get_once(peer.listener("api"), "/broken"));
        });

        let message = format!("Peer {} has stopped or is unreachable.", loopback.id(2));
        check(("peers_missing", &message, Some("peer_lost")), &mut || {
            others[1].process().kill();
        });
        check(("nobody_leads", "No leader is known.", Some("no_leader")), &mut || {
            others[0].process().kill();
        });
    });
}
