//! The same request gets the same result, whether the client and the node use HTTP/1.1 or HTTP/2. The node for HTTP/2
//! is a second peer in front of the one for HTTP/1.1. `bad_answers.rs` has the malformed responses.

use std::net::SocketAddr;

use cluster_tests::http2::{self, Http2};
use cluster_tests::node::{Behavior, TestNode, Then};
use cluster_tests::pattern::Pattern;
use cluster_tests::peer::Peer;
use cluster_tests::raw::RawClient;
use cluster_tests::settings::{Pool, Settings};
use http::{HeaderMap, Request};

/// The body of a request.
#[derive(Clone, Copy, Debug)]
enum Body {
    None,
    Counted(usize),
    Unknown(usize),
    WithTrailer(usize),
}

/// The status, the length of the body, and the trailer `x-sum` of a response; `None`: it breaks off.
type Outcome = Option<(u16, usize, Option<String>)>;

/// Sends a request with this method, path and body.
type Client = fn(SocketAddr, &str, &str, Body) -> Outcome;

fn data(body: Body) -> Vec<u8> {
    match body {
        Body::None => Vec::new(),
        Body::Counted(bytes) | Body::Unknown(bytes) | Body::WithTrailer(bytes) => Pattern::shared().body(bytes),
    }
}

fn over_http1(to: SocketAddr, method: &str, path: &str, body: Body) -> Outcome {
    let (data, chunks) = (data(body), "Transfer-Encoding: chunked\r\n\r\n");
    let (framing, end) = match body {
        Body::None => ("\r\n".to_owned(), ""),
        Body::Counted(bytes) => (format!("Content-Length: {bytes}\r\n\r\n"), ""),
        Body::Unknown(0) => (chunks.to_owned(), "0\r\n\r\n"),
        Body::Unknown(bytes) => (format!("{chunks}{bytes:x}\r\n"), "\r\n0\r\n\r\n"),
        Body::WithTrailer(bytes) => (format!("{chunks}{bytes:x}\r\n"), "\r\n0\r\nx-sum: 7\r\n\r\n"),
    };
    let head = format!("{method} {path} HTTP/1.1\r\nHost: test\r\nX-Own-Name: 1\r\n{framing}");
    let response = RawClient::connect(to)
        .request([head.as_bytes(), &data, end.as_bytes()].concat())
        .ok()?;
    let trailer = response
        .trailers
        .iter()
        .find_map(|line| Some(line.to_lowercase().strip_prefix("x-sum: ")?.to_owned()));
    Some((response.status, response.body.len(), trailer))
}

fn over_http2(to: SocketAddr, method: &str, path: &str, body: Body) -> Outcome {
    let client = Http2::connect(to);
    let request = Request::builder()
        .method(method)
        .uri(format!("http://test{path}"))
        .header("x-own-name", "1");
    let request = if let Body::Counted(bytes) = body {
        request.header("content-length", bytes)
    } else {
        request
    };
    let request = request.body(()).expect("a request");
    let response = client.run(async {
        let mut sender = client.sender().ready().await?;
        let (response, mut stream) = sender.send_request(request, matches!(body, Body::None))?;
        // The response may come first, and end the request.
        let _ = match body {
            Body::None => Ok(()),
            Body::WithTrailer(_) => http2::send_all(&mut stream, &data(body), false).await.and_then(|()| {
                stream.send_trailers(HeaderMap::from_iter([(
                    http::HeaderName::from_static("x-sum"),
                    7.into(),
                )]))
            }),
            _ => http2::send_all(&mut stream, &data(body), true).await,
        };
        http2::whole(response.await?).await
    });
    let response = response.ok()?;
    let trailer = response
        .trailers
        .get("x-sum")
        .map(|sum| sum.to_str().expect("a text").to_owned());
    Some((response.status, response.body.len(), trailer))
}

#[test]
fn each_kind_of_body_and_failure_has_the_same_result_in_all_versions() {
    let node = TestNode::start("a");
    let chunked = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nbody\r\n";
    node.set_behavior(
        "/trailer",
        Behavior::raw(format!("{chunked}0\r\nX-Sum: 9\r\n\r\n"), Then::Keep),
    );
    node.set_behavior("/cut", Behavior::raw(chunked, Then::Close));
    node.set_behavior(
        "/until-close",
        Behavior::raw("HTTP/1.1 200 OK\r\n\r\nbody", Then::Close),
    );
    let pool = || {
        Pool::new("web")
            .unchecked()
            .line("response_timeout = \"3s\"")
            .line("max_body = \"3MB\"")
    };
    let inner = Peer::start(&Settings::default().serve("http", pool().nodes([node.address()])));
    let outer =
        Peer::start(&Settings::default().serve("http", pool().line("http2 = true").nodes([inner.listener("web")])));
    let plain = |status, bytes| Some((status, bytes, None));
    let error = |text: &str| {
        plain(
            text[..3].parse().expect("a status"),
            text.len() + "\nRequest id: 3f9a1c07be42\n".len(),
        )
    };
    // The request, the result, and the `Content-Length` at the node if that is certain.
    for (method, path, body, expected, length) in [
        ("GET", "/bytes/300000", Body::None, plain(200, 300_000), Some(None)),
        ("GET", "/chunked/300000", Body::None, plain(200, 300_000), Some(None)),
        ("GET", "/bytes/0", Body::None, plain(200, 0), Some(None)),
        ("GET", "/until-close", Body::None, plain(200, 4), None),
        (
            "GET",
            "/trailer",
            Body::None,
            Some((200, 4, Some("9".to_owned()))),
            None,
        ),
        ("HEAD", "/bytes/500", Body::None, plain(200, 0), None),
        ("DELETE", "/status/204", Body::None, plain(204, 0), Some(None)),
        ("GET", "/status/304", Body::None, plain(304, 0), None),
        ("POST", "/", Body::None, plain(200, 2), Some(Some("0"))),
        ("POST", "/", Body::Counted(0), plain(200, 2), Some(Some("0"))),
        ("POST", "/", Body::Counted(5), plain(200, 2), Some(Some("5"))),
        (
            "POST",
            "/",
            Body::Counted(2_000_000),
            plain(200, 2),
            Some(Some("2000000")),
        ),
        ("POST", "/", Body::Unknown(0), plain(200, 2), None),
        (
            "POST",
            "/",
            Body::Unknown(2_000_000),
            plain(200, 2),
            Some(Some("2000000")),
        ),
        ("PUT", "/", Body::WithTrailer(5), plain(200, 2), Some(Some("5"))),
        (
            "POST",
            "/",
            Body::Counted(3_000_001),
            error("413 Content Too Large: the request body is too large"),
            None,
        ),
        (
            "POST",
            "/",
            Body::Unknown(3_000_001),
            error("413 Content Too Large: the request body is too large"),
            None,
        ),
        (
            "TRACE",
            "/",
            Body::None,
            error("405 Method Not Allowed: TRACE is not allowed"),
            None,
        ),
        (
            "POST",
            "/close",
            Body::None,
            error("502 Bad Gateway: the connection to the upstream server was lost"),
            None,
        ),
        (
            "POST",
            "/reset",
            Body::None,
            error("502 Bad Gateway: the connection to the upstream server was lost"),
            None,
        ),
        ("GET", "/cut", Body::None, None, None),
        (
            "POST",
            "/freeze",
            Body::None,
            error("504 Gateway Timeout: the upstream server did not respond in time"),
            None,
        ),
    ] {
        for (peer, to_node) in [(&inner, "1.1"), (&outer, "2")] {
            for (send, of_client) in [(over_http1 as Client, "1.1"), (over_http2, "2")] {
                let case = format!("{method} {path} {body:?} over HTTP/{of_client} and HTTP/{to_node}");
                node.forget();
                assert_eq!(send(peer.listener("web"), method, path, body), expected, "{case}");
                let Some(seen) = node
                    .seen()
                    .requests
                    .pop_back()
                    .filter(|_| expected.as_ref().is_some_and(|of| of.0 < 400))
                else {
                    continue;
                };
                assert_eq!(seen.body_bytes, data(body).len() as u64, "{case}");
                assert!(seen.trailers.is_empty(), "{case}: {:?}", seen.trailers);
                assert!(
                    seen.fields.iter().any(|(name, _)| name == "X-Own-Name"),
                    "{case}: {:?}",
                    seen.fields
                );
                assert!(
                    length.is_none_or(|length| length == seen.field("content-length")),
                    "{case}: {:?}",
                    seen.fields
                );
            }
        }
    }
}

#[test]
fn a_short_body_without_a_length_gets_one() {
    let node = TestNode::start("a");
    let peer = Peer::start(&Settings::one("web", "http", [node.address()]));
    for send in [over_http1 as Client, over_http2] {
        // On a busy machine, the end of the body may be too late.
        cluster_tests::wait::wait_until("a request with a length", || {
            assert_eq!(
                send(peer.listener("web"), "POST", "/", Body::Unknown(4_321)),
                Some((200, 2, None))
            );
            let seen = node.seen().requests.pop_back().expect("a request");
            (
                seen.field("content-length"),
                seen.field("transfer-encoding"),
                seen.body_bytes,
            ) == (Some("4321"), None, 4_321)
        });
    }
}
