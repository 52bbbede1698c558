//! Tests of OpenTelemetry traces: the spans at a collector, and the trace context that nodes get.

use std::net::SocketAddr;

use cluster_tests::node::{Behavior, TestNode, Then};
use cluster_tests::peer::Peer;
use cluster_tests::process::Process;
use cluster_tests::raw::RawClient;
use cluster_tests::settings::Settings;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for, wait_until};
use cluster_tests::{ports, python};
use serde_json::Value;

const TRACE_ID: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

/// Starts a peer with these nodes that exports traces to this collector.
fn start_traced(nodes: impl IntoIterator<Item = SocketAddr>, collector: SocketAddr, lines: &str) -> Peer {
    let settings = Settings::one("web", "http", nodes).peer_line("id = \"ams-1\"");
    let traces = format!(
        r#"
[traces]
to = "http://{collector}"
{lines}"#
    );
    Peer::start_file(&format!("{}{traces}", settings.evenkeel_toml()), &[])
}

/// Returns whether a span is the first retry of a request.
fn is_retry(span: &Value) -> bool {
    span["attributes"]["http.request.resend_count"] == 1
}

/// Waits until the collector has the span of a retry, and returns all spans. The spans of a request arrive together
/// and in order.
#[track_caller]
fn wait_spans(collector: &Process) -> Vec<Value> {
    let exported = || -> Vec<Value> {
        let log = collector.log();
        // The collector may be printing another line.
        let (lines, _) = log.rsplit_once('\n').unwrap_or_default();
        let spans = lines.lines().filter_map(|line| line.strip_prefix("span "));
        spans
            .map(|span| serde_json::from_str(span).expect("a span is JSON"))
            .collect()
    };
    wait_for("spans at the collector", WAIT_TIMEOUT, || {
        Some(exported()).filter(|exported| exported.iter().any(is_retry))
    })
    .0
}

/// Returns the field `traceparent` of the last request that a node got.
#[track_caller]
fn last_traceparent(node: &TestNode) -> String {
    let traceparent = node.inspect(|seen| {
        seen.requests
            .back()
            .and_then(|last| last.field("traceparent").map(str::to_owned))
    });
    traceparent.expect("a node gets the trace context")
}

#[test]
#[ignore = "system: needs Python packages"]
fn a_retried_request_is_one_trace_with_a_span_for_each_attempt() {
    let collector_at = ports::free();
    let collector = python::start("collector.py", [collector_at.to_string()]);
    let (bad, good) = (TestNode::start("bad"), TestNode::start("good"));
    bad.set_behavior("/cart?token=secret", Behavior::raw("", Then::Reset));
    let peer = start_traced(
        [bad.address(), good.address()],
        collector_at,
        "follow = \"everybody\"\n",
    );
    let mut client = RawClient::connect(peer.listener("web"));
    let request = format!(
        "GET /cart?token=secret HTTP/1.1\r\nHost: shop.example:81\r\ntraceparent: \
            00-{TRACE_ID}-00f067aa0ba902b7-01\r\n\r\n"
    );
    wait_until("a retried request", || {
        assert_eq!(client.request(&request).expect("a response").text(), "good\n");
        peer.json("/api/v1/pools/web")["retries_total"] != 0
    });
    let spans = wait_spans(&collector);
    let retry = spans
        .iter()
        .find(|span| is_retry(span))
        .expect("the collector has the span of a retry");
    let server_span = spans
        .iter()
        .find(|span| span["span"] == retry["parent"])
        .expect("the span of the request");
    assert_eq!(
        (&server_span["trace"], &server_span["parent"]),
        (&TRACE_ID.into(), &"00f067aa0ba902b7".into())
    );
    assert_eq!(
        (&server_span["kind"], &server_span["name"]),
        (&"SPAN_KIND_SERVER".into(), &"GET".into())
    );
    for (key, value) in [
        ("url.path", "/cart"),
        ("server.address", "shop.example"),
        ("evenkeel.node", "web-2"),
    ] {
        assert_eq!(server_span["attributes"][key], value, "{key} of {server_span}");
    }
    assert_eq!(server_span["attributes"]["http.response.status_code"], 200);
    assert_eq!(
        (
            &server_span["resource"]["service.name"],
            &server_span["resource"]["service.instance.id"]
        ),
        (&"evenkeel".into(), &"ams-1".into())
    );
    let attempts: Vec<&Value> = spans
        .iter()
        .filter(|span| span["parent"] == server_span["span"])
        .collect();
    assert_eq!(attempts.len(), 2, "{spans:?}");
    assert!(attempts.iter().all(|span| span["kind"] == "SPAN_KIND_CLIENT"));
    assert_eq!(
        (&attempts[0]["is_error"], &attempts[1]["is_error"]),
        (&true.into(), &false.into())
    );
    let parent = format!("00-{TRACE_ID}-{}-01", retry["span"].as_str().expect("an id"));
    assert_eq!(
        last_traceparent(&good),
        parent,
        "the parent is the span of the attempt that reached the node"
    );
    assert!(!collector.log().contains("secret"));
}

#[test]
fn the_peer_decides_on_sampling_and_a_missing_collector_fails_no_request() {
    let collector_at = ports::free();
    let node = TestNode::start("a");
    let peer = start_traced([node.address()], collector_at, "sample = 0.000001\n");
    let mut client = RawClient::connect(peer.listener("web"));
    let request = format!("GET / HTTP/1.1\r\nHost: a\r\ntraceparent: 00-{TRACE_ID}-00f067aa0ba902b7-01\r\n\r\n");
    assert_eq!(client.request(request).unwrap().status, 200);
    let traceparent = last_traceparent(&node);
    assert!(
        traceparent.starts_with(&format!("00-{TRACE_ID}-")) && traceparent.ends_with("-00"),
        "{traceparent}"
    );
    assert!(
        !traceparent.contains("00f067aa0ba902b7"),
        "an unsampled request gets a new parent id: {traceparent}"
    );

    let recording_peer = start_traced([node.address()], collector_at, "");
    let mut client = RawClient::connect(recording_peer.listener("web"));
    (0..20).for_each(|_| assert_eq!(client.get("/").status, 200));
    let dropped = "evenkeel_traces_dropped_spans_total{why=\"refused\"} 40";
    wait_until("the dropped spans to be counted", || {
        recording_peer.get("/metrics").text().contains(dropped)
    });
}
