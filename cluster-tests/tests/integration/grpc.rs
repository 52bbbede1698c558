//! The status of gRPC calls in the access log and in metrics, with a server of grpcio.

use cluster_tests::grpc::Grpc;
use cluster_tests::http2::{self, Http2};
use cluster_tests::peer::Peer;
use cluster_tests::settings::{Pool, Settings};
use http::Request;

use super::access_log::wait_records;

/// Calls a method with one message and these fields, and returns the status.
fn call(client: &Http2, method: &str, message: &str, fields: &[(&str, &str)]) -> String {
    let request = Request::post(format!("http://test/test.Calls/{method}"));
    let fields = [("content-type", "application/grpc+proto"), ("te", "trailers")]
        .iter()
        .chain(fields);
    let request = fields.fold(request, |request, (name, value)| request.header(*name, *value));
    let body = [
        &[0, 0, 0, 0, u8::try_from(message.len()).expect("a short message")],
        message.as_bytes(),
    ]
    .concat();
    let response = client.run(http2::send_request(
        client.sender(),
        request.body(()).expect("a request"),
        &[&body],
    ));
    let response = response.expect("a response");
    assert_eq!(response.status, 200);
    let status = response
        .trailers
        .get("grpc-status")
        .or(response.fields.get("grpc-status"))
        .expect("a status");
    status.to_str().expect("a number").to_owned()
}

#[test]
#[ignore = "system: needs Python packages"]
fn the_status_of_a_call_is_logged_and_counts_for_its_node() {
    let server = Grpc::start(None);
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("access.log");
    let pool = Pool::new("web")
        .unchecked()
        .line("http2 = true")
        .line("response_timeout = \"3s\"")
        .nodes([server.address()]);
    let peer = Peer::start(
        &Settings::default()
            .serve("http", pool)
            .listener_line(format!("access_log = {{ to = \"file:{}\" }}", file.display())),
    );
    let client = Http2::connect(peer.listener("web"));
    let large = "x".repeat(33_000);
    let errors = || {
        let metrics = peer.get("/metrics").text();
        let line = metrics
            .lines()
            .find(|line| line.starts_with("evenkeel_node_answers_total") && line.contains("5xx"));
        line.and_then(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
            .expect("a counter")
    };
    for (number, (method, message, fields, status, own, errors_so_far)) in [
        ("Echo", "", &[][..], 0, None, 0.0),
        ("Fail", "NOT_FOUND", &[], 5, None, 0.0),
        ("Fail", "INTERNAL", &[], 13, None, 1.0),
        ("Fail", "UNAVAILABLE", &[], 14, None, 2.0),
        (
            "Echo",
            "",
            &[("x-note", large.as_str())],
            8,
            Some("request head is too large"),
            2.0,
        ),
        (
            "Wait",
            "",
            &[],
            14,
            Some("the upstream server did not respond in time"),
            2.0,
        ),
        // This client does not watch its deadline. The node does too, and may be faster on a busy machine.
        (
            "Wait",
            "",
            &[("grpc-timeout", "200m")],
            4,
            Some("the deadline of the call has passed"),
            2.0,
        ),
    ]
    .into_iter()
    .enumerate()
    {
        assert_eq!(
            call(&client, method, message, fields),
            status.to_string(),
            "{method} {message}"
        );
        let record = &wait_records(&file, number + 1)[number];
        assert_eq!(
            (&record["status"], &record["grpc_status"]),
            (&200.into(), &status.into()),
            "{record}"
        );
        if fields.is_empty() {
            assert_eq!((record["own"].as_str(), errors()), (own, errors_so_far), "{record}");
        }
    }
}
