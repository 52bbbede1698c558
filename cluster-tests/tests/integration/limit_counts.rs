//! Limits count for the cluster unless they say otherwise, and stored ones keep their meaning.

use std::fs;

use cluster_tests::binary;
use cluster_tests::loopback::Loopback;
use cluster_tests::peer::{Peer, evenkeel};
use cluster_tests::raw::RawClient;
use cluster_tests::wait::wait_until;
use serde_json::{Value, json};

const SETTINGS: &str = "
    [api]
    listen = '127.0.0.1:0'

    [catalog]
    follow_file = false

    [[listener]]
    name = 'web'
    listen = '127.0.0.1:0'
    ";

fn route(name: &str, limit: &str) -> String {
    format!(
        "[[route]]\nname = '{name}'\nwhen.path = '/{name}'\nthen.answer.status = 200\nthen.rate_limit = {{ {limit} }}\n"
    )
}

fn count_of(peer: &Peer, route: &str) -> Value {
    peer.json(&format!("/api/v1/routes/{route}"))["then"]["rate_limit"]["count"].clone()
}

/// Runs `evenkeel apply`, and returns its output.
fn apply(peer: &Peer, catalog: &str) -> String {
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    fs::write(&file, catalog).expect("can write the catalog");
    let arguments = ["apply", "--yes", &file.path().display().to_string()];
    let output = evenkeel(&arguments, &[("EVENKEEL_API", &peer.api().to_string())]);
    assert!(output.status.success(), "{output:?}");
    output.out
}

fn put(peer: &Peer, path: &str, body: &Value) {
    let body = body.to_string();
    let request = format!(
        "PUT {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let response = RawClient::connect(peer.api()).request(request).expect("a response");
    assert!(response.status < 300, "{}", response.text());
}

#[test]
fn what_a_client_uses_at_one_peer_is_missing_at_the_other() {
    let catalog = route("vote", "rate = '1/h', burst = 4") + &route("own", "rate = '1/h', burst = 4, count = 'peer'");
    let (loopback, program) = (Loopback::new(2), binary::evenkeel());
    let peers = loopback.start(&[program.as_path(); 2], &format!("{SETTINGS}\n{catalog}"));
    peers.iter().for_each(Peer::wait_for_first_commit);
    let status = |peer: usize, path: &str| RawClient::connect(peers[peer].listener("web")).get(path).status;

    for path in ["/own", "/vote"] {
        assert_eq!([(); 5].map(|()| status(0, path)), [200, 200, 200, 200, 429]);
    }
    // The first request of a client is not reported.
    wait_until("the report", || {
        let explanation = peers[1].explain("http://test/vote --from 127.0.0.1");
        explanation.contains("1 left") || explanation.contains("0 left")
    });
    assert_eq!([(); 2].map(|()| status(1, "/vote"))[1], 429);
    assert_eq!([(); 4].map(|()| status(1, "/own")), [200; 4]);
}

#[test]
fn a_stored_limit_keeps_its_meaning_until_apply_shows_the_difference() {
    // A settings file leaves a limit with such a burst without `count`.
    let catalog = route("search", "rate = '40/s', burst = 2");
    let peer = Peer::start_file(&format!("{SETTINGS}\n{catalog}"), &[]);
    peer.wait_for_first_commit();
    assert_eq!(count_of(&peer, "search"), Value::Null);

    let limited = json!({ "when": { "path": "/a" }, "then": { "rate_limit": { "rate": "9/m" }, "refuse": 404 } });
    put(&peer, "/api/v1/routes/search", &limited);
    put(&peer, "/api/v1/routes/new", &limited);
    put(
        &peer,
        "/api/v1/catalog",
        &json!({ "desired": peer.json("/api/v1/catalog")["desired"] }),
    );
    assert_eq!(
        [count_of(&peer, "search"), count_of(&peer, "new")],
        [Value::Null, json!("cluster")]
    );

    let output = apply(&peer, &catalog);
    assert!(output.contains("then.rate_limit.count: \"cluster\""), "{output}");
    assert!(apply(&peer, &catalog).contains("No changes"));
    assert_eq!(peer.json("/api/v1/catalog/source")["difference"]["changes"], json!([]));
}
