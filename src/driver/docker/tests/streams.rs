//! Tests responses that are not a single JSON value: events and logs.

use std::pin::pin;

use futures_util::StreamExt;

use super::*;

fn response(body: &[u8]) -> EngineResponse {
    EngineResponse::Bytes([&b"HTTP/1.1 200 OK\r\n\r\n"[..], body].concat())
}

#[tokio::test]
async fn events_are_read_one_after_another_until_the_stream_ends() {
    let engine = FakeEngine::start(|request, _| {
        let events = b"{\"Action\":\"die\",\"Actor\":{\"ID\":\"a1\"}}\n{\"Action\":\"start\"}\n";
        (request == "GET /events").then(|| response(events))
    });
    let engine = engine.await;
    let driver = engine.driver();
    let client = driver.connect().await.unwrap();
    let mut events = pin!(client.events());
    let ended = events
        .next()
        .await
        .unwrap()
        .unwrap()
        .expect("the event has a container");
    assert_eq!(
        (ended.id.as_str(), ended.has_ended, ended.is_removed),
        ("a1", true, false)
    );
    assert!(
        events.next().await.unwrap().unwrap().is_none(),
        "the event has no container"
    );
    let error = events.next().await.unwrap().unwrap_err().to_string();
    assert!(error.ends_with("the event stream ended"), "{error}");
    for filter in [
        "%22type%22%3A%5B%22container%22%5D",
        "%22label%22%3A%5B%22evenkeel.node%22%5D",
    ] {
        assert!(engine.requests()[1].contains(filter), "{:?}", engine.requests());
    }
}

#[tokio::test]
async fn the_error_of_a_container_has_the_end_of_its_log() {
    for (fields, log) in [
        ("", &b"\x01\0\0\0\0\0\0\x04one\n\x02\0\0\0\0\0\0\x04two\n"[..]),
        // With a terminal, the log has no frames.
        ("", &b"one\r\ntwo\r\n"[..]),
        // The engine closes the connection too early.
        ("Content-Length: 100\r\n", &b"one\ntwo\n"[..]),
    ] {
        let response = [&b"HTTP/1.1 200 OK\r\n"[..], fields.as_bytes(), b"\r\n", log].concat();
        let engine = start_working_engine(move |request, _| match request {
            "GET /containers/aaaaaaaaaaaa/json" => {
                Some(inspect_response(NEW, &json!({"Status": "exited", "ExitCode": 3})))
            }
            "GET /containers/aaaaaaaaaaaa/logs" => Some(EngineResponse::Bytes(response.clone())),
            _ => None,
        });
        assert_switch_fails(&engine.await, "it exited with code 3; end of its log: one / two").await;
    }
}
