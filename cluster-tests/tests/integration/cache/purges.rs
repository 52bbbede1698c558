//! Purges at all peers. The simulation has them with cuts, restarts and wrong clocks.

use cluster_tests::binary;
use cluster_tests::loopback::Loopback;
use cluster_tests::peer::Peer;
use cluster_tests::raw::RawClient;
use cluster_tests::wait::wait_until;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::origin::Origin;
use super::{ONE_MINUTE, begin, finish, get, outcome, output_of, run, settings, start_peer, summary};

pub(super) fn wait_for_members(peers: &[Peer]) {
    for peer in peers {
        peer.wait_for_first_commit();
        wait_until("all peers", || {
            peer.json("/api/v1/cache")["peers"].as_array().map(Vec::len) == Some(peers.len())
        });
    }
}

#[test]
fn a_purge_removes_all_variants_of_its_pages_at_all_peers_and_no_others() {
    const TARGETS: [&str; 4] = ["/", "/products/7", "/products/7?color=red", "/products/8"];
    let origin = Origin::start(|call| {
        let product = call.head.target().get(10..11).unwrap_or("none");
        let headers = format!("{ONE_MINUTE} | Vary: X-Size | Cache-Tag: shop, product-{product}");
        call.respond(200, &headers, "page")
    });
    let cluster = Loopback::new(3);
    let program = binary::evenkeel();
    let mut peers = cluster.start(&[program.as_path(); 3], &settings(&origin, "cache = true"));
    wait_for_members(&peers);

    // Requests each page, which stores it again, and returns those that were missing.
    let missing_at = |peer: &Peer, headers: &str| {
        let is_missing = |target: &&str| outcome(&get(peer, target, headers)) == "miss";
        Vec::from_iter(TARGETS.into_iter().filter(is_missing))
    };
    for (number, (selection, expected)) in [
        ("--all", &TARGETS[..]),
        ("https://shop.test/products/7", &TARGETS[1..2]),
        ("https://shop.test/products/*", &TARGETS[1..]),
        ("--tag product-7", &TARGETS[1..3]),
        ("https://other.test/*", &[]),
        ("--site shop.test", &TARGETS[..]),
    ]
    .into_iter()
    .enumerate()
    {
        let output = output_of(&peers[number % 3], &format!("cache purge {selection}"));
        assert!(output.starts_with("Purged at 3 of 3 peers\n"), "{output}");
        for peer in &peers {
            for headers in ["X-Size: 1", "X-Size: 2"] {
                assert_eq!(missing_at(peer, headers), expected, "{selection}");
            }
        }
    }

    // A peer that was not reached catches up, also if the peer that was asked is gone by then.
    peers[2].process().signal(Signal::STOP);
    let incomplete = run(&peers[0], "cache purge --tag product-8");
    peers[0].process().kill();
    peers[2].process().signal(Signal::CONT);

    assert_eq!(incomplete.status.code(), Some(1));
    assert!(
        incomplete.out.contains("2 of 3") && incomplete.err.contains("p3"),
        "{incomplete:?}"
    );
    wait_until("the purge at the peer that is back", || {
        missing_at(&peers[2], "X-Size: 1") == ["/products/8"]
    });

    // A peer that was shut down may be running again behind a cut.
    assert!(peers[2].process().terminate().success());
    let result: Value = serde_json::from_str(&run(&peers[1], "cache purge --all --json").out).unwrap();
    assert_eq!(result["unreached"], json!(["p1", "p3"]));
}

#[test]
fn a_purge_beats_a_fetch_that_is_under_way() {
    for selection in ["http://shop.test/", "--tag home"] {
        let origin = Origin::numbering("Cache-Control: max-age=60 | Surrogate-Key: all home");
        let peer = start_peer(&origin, "cache = true");
        origin.hold_from(1);

        let early = begin(&peer, "GET /", "");
        origin.wait_for_requests(1);
        output_of(&peer, &format!("cache purge {selection}"));
        let late = begin(&peer, "GET /", "");
        origin.release();

        assert_eq!(summary(&finish(early)), "purged: 1");
        assert_eq!(summary(&finish(late)), "miss: 2");
        assert_eq!(summary(&get(&peer, "/", "")), "hit: 2");
    }
}

#[test]
fn a_purge_token_can_do_nothing_else() {
    let origin = Origin::numbering(ONE_MINUTE);
    let peer = start_peer(
        &origin,
        "cache = true

        [[route]]
        name = 'api'
        when.host = 'lb.test'
        then = { login.users = '*', dashboard = { admins = 'ada', api = true } }",
    );
    let purger = output_of(&peer, "tokens create cms --role purge");
    let viewer = output_of(&peer, "tokens create monitor --role viewer");

    let status_of = |token: &str, request: &str, body: &str| {
        let headers = format!(
            "Host: lb.test\r\nX-Forwarded-Proto: https\r\nAuthorization: Bearer {}\r\n\
             Content-Type: application/json\r\nContent-Length: {}",
            token.trim(),
            body.len()
        );
        let mut client = RawClient::connect(peer.listener("web"));
        let response = client.request(format!("{request} HTTP/1.1\r\n{headers}\r\n\r\n{body}"));
        response.unwrap().status
    };
    let everything = r#"{"all":true}"#;

    get(&peer, "/", "");
    assert_eq!(status_of(&viewer, "POST /api/v1/cache/purge", everything), 403);
    assert_eq!(summary(&get(&peer, "/", "")), "hit: 1");
    assert_eq!(status_of(&purger, "POST /api/v1/cache/purge", everything), 200);
    assert_eq!(summary(&get(&peer, "/", "")), "miss: 2");

    for request in [
        "GET /api/v1/cache",
        "GET /api/v1/catalog",
        "DELETE /api/v1/tokens/monitor",
    ] {
        assert_eq!(status_of(&purger, request, ""), 403, "{request}");
    }
}

#[test]
fn a_purge_that_could_select_nothing_is_refused_or_gets_a_warning() {
    let origin = Origin::numbering(ONE_MINUTE);
    let peer = start_peer(&origin, "cache = true");

    for (selection, hint) in [
        ("", "names nothing"),
        (" /products/*", "does not begin with a host"),
        (" https://shop.test/*.css", "before its end"),
        (" --site shop.test --tag a", "cannot be combined"),
        (" --site shpo.test", "shop.test"),
    ] {
        let output = run(&peer, &format!("cache purge{selection}"));
        assert!(!output.status.success() && output.err.contains(hint), "{output:?}");
    }

    assert!(output_of(&peer, "cache purge shop.test").contains("only the start page"));
    let result: Value = serde_json::from_str(&output_of(&peer, "cache purge https://shpo.test/ --json")).unwrap();
    assert!(
        result["warnings"][0].as_str().unwrap().contains("shpo.test"),
        "{result}"
    );
}
