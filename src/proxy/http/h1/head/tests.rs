use super::*;
use crate::http::message::Length;

#[test]
fn an_absolute_target_must_match_the_connection_scheme() {
    let parse = |scheme: &str, over_tls| {
        let mut head = RequestHead::default();
        let text = format!("GET {scheme}://shop.example/a?b HTTP/1.1\r\nHost: other\r\n\r\n");
        parse_request(text.as_bytes(), over_tls, &mut head)
            .map(|()| (head.target, head.authority))
            .map_err(|error| error.status)
    };
    let accepted = Ok((b"/a?b".to_vec(), b"shop.example".to_vec()));
    assert_eq!(
        (parse("http", false), parse("https", true), parse("HTTPS", true)),
        (accepted.clone(), accepted.clone(), accepted)
    );
    assert_eq!((parse("https", false), parse("http", true)), (Err(421), Err(421)));
}

#[test]
fn only_valid_authorities_are_accepted() {
    let longest = "a".repeat(255);
    for host in ["a", "a.b", "a.b.", "a.b:80", "10.0.0.1", "[::1]:8", "a_b", &longest] {
        assert!(is_authority(host.as_bytes()), "{host}");
    }
    let too_long = "a".repeat(256);
    for host in [
        "", ".", ".a", "a..b", "a..", "..", ":80", "a:b", "a b", "[::1", &too_long,
    ] {
        assert!(!is_authority(host.as_bytes()), "{host}");
    }
}

/// Parses a complete head whose lines end with LF; an error is the status that rejects it.
fn read(text: &str) -> Result<RequestHead, u16> {
    read_bytes(text.replace('\n', "\r\n").as_bytes())
}

fn read_bytes(bytes: &[u8]) -> Result<RequestHead, u16> {
    let start = leading_empty_lines_length(bytes).map_err(|error| error.status)?;
    let bytes = &bytes[start..];
    match HeadScanner::default().find_head_end(bytes) {
        ScanResult::Whole(length) => {
            assert_eq!(length, bytes.len(), "the input must be exactly one head");
            let mut head = RequestHead::default();
            parse_request(bytes, false, &mut head)
                .map(|()| head)
                .map_err(|error| error.status)
        }
        ScanResult::BareLineFeed => Err(400),
        ScanResult::TooLong => Err(too_long_error(bytes).status),
        ScanResult::More => panic!("the input is incomplete"),
    }
}

#[test]
fn the_end_of_a_head_is_found_wherever_it_is_split() {
    let bytes = b"GET / HTTP/1.1\r\nHost: a\r\n\r\nNEXT";
    for first in 0..bytes.len() {
        let mut scan = HeadScanner::default();
        let early = scan.find_head_end(&bytes[..first]);
        let found = if early == ScanResult::More {
            scan.find_head_end(bytes)
        } else {
            early
        };
        assert_eq!(found, ScanResult::Whole(bytes.len() - 4), "first {first} bytes");
    }
}

#[test]
fn every_target_form_gives_path_and_authority() {
    for (text, target, authority) in [
        ("GET /a?b=c HTTP/1.1\nHost: x.example:80\n\n", "/a?b=c", "x.example:80"),
        (
            "GET http://y.example/a HTTP/1.1\nHost: x.example\n\n",
            "/a",
            "y.example",
        ),
        ("GET HTTP://y.example HTTP/1.1\nHost: x\n\n", "/", "y.example"),
        ("GET http://y.example?q HTTP/1.1\nHost: x\n\n", "/?q", "y.example"),
        ("OPTIONS * HTTP/1.1\nHost: x\n\n", "*", "x"),
        ("OPTIONS http://y.example:80 HTTP/1.1\nHost: x\n\n", "*", "y.example:80"),
        ("GET / HTTP/1.1\nHost: [::1]:8080\n\n", "/", "[::1]:8080"),
        ("GET / HTTP/1.0\n\n", "/", ""),
        ("GET / HTTP/1.2\nHost: x\n\n", "/", "x"),
        ("GET / HTTP/1.9\nHost: x\n\n", "/", "x"),
        ("\n\nGET / HTTP/1.1\nHost: x\n\n", "/", "x"),
    ] {
        let head = read(text).unwrap_or_else(|status| panic!("{text:?}: {status}"));
        assert_eq!(head.target, target.as_bytes(), "{text:?}");
        assert_eq!(head.authority, authority.as_bytes(), "{text:?}");
    }
}

#[test]
fn version_and_connection_options_decide_persistence() {
    for (text, persistent) in [
        ("GET / HTTP/1.1\nHost: x\n\n", true),
        ("GET / HTTP/1.1\nHost: x\nConnection: close\n\n", false),
        ("GET / HTTP/1.1\nHost: x\nConnection: keep-alive, Close\n\n", false),
        ("GET / HTTP/1.0\n\n", false),
        ("GET / HTTP/1.0\nConnection: Keep-Alive\n\n", true),
    ] {
        assert_eq!(read(text).unwrap().persistent, persistent, "{text:?}");
    }
}

#[test]
fn only_supported_upgrades_are_forwarded() {
    for (text, upgrade) in [
        (
            "GET / HTTP/1.1\nHost: x\nConnection: Upgrade\nUpgrade: websocket\n\n",
            true,
        ),
        ("GET / HTTP/1.1\nHost: x\nUpgrade: websocket\n\n", false),
        ("GET / HTTP/1.1\nHost: x\nConnection: Upgrade\n\n", false),
        (
            "GET / HTTP/1.1\nHost: x\nConnection: Upgrade, HTTP2-Settings\nUpgrade: h2c\nHTTP2-Settings: AA\n\n",
            false,
        ),
        (
            "GET / HTTP/1.1\nHost: x\nConnection: Upgrade\nUpgrade: websocket, h2c\n\n",
            false,
        ),
        ("GET / HTTP/1.0\nConnection: Upgrade\nUpgrade: websocket\n\n", false),
        (
            "POST / HTTP/1.1\nHost: x\nContent-Length: 2\nConnection: Upgrade\nUpgrade: tcp\n\n",
            true,
        ),
        (
            "POST / HTTP/1.1\nHost: x\nTransfer-Encoding: chunked\nConnection: Upgrade\nUpgrade: tcp\n\n",
            true,
        ),
        (
            "POST / HTTP/1.1\nHost: x\nContent-Length: 2\nConnection: Upgrade\nUpgrade: h2c\n\n",
            false,
        ),
    ] {
        assert_eq!(read(text).unwrap().upgrade, upgrade, "{text:?}");
    }
}

#[test]
fn ambiguous_and_invalid_body_lengths_are_rejected() {
    let with = |fields: &str| read(&format!("POST / HTTP/1.1\nHost: x\n{fields}\n"));
    for (fields, length) in [
        ("", Length::None),
        ("Content-Length: 0\n", Length::None),
        ("Content-Length: 5\n", Length::Counted(5)),
        ("Content-Length: 0005\n", Length::Counted(5)),
        ("Transfer-Encoding: chunked\n", Length::Chunked),
        ("Transfer-Encoding:  CHUNKED \n", Length::Chunked),
    ] {
        assert_eq!(with(fields).unwrap().length, length, "{fields:?}");
    }
    for (fields, status) in [
        ("Content-Length: 5\nContent-Length: 5\n", 400),
        ("Content-Length: 5\nContent-Length: 6\n", 400),
        ("Content-Length: 5, 5\n", 400),
        ("Content-Length: +5\n", 400),
        ("Content-Length: -5\n", 400),
        ("Content-Length: 0x5\n", 400),
        ("Content-Length: 5 5\n", 400),
        ("Content-Length:\n", 400),
        ("Content-Length: 99999999999999999999\n", 400),
        ("Content-Length: 5\nTransfer-Encoding: chunked\n", 400),
        ("Transfer-Encoding: chunked\nContent-Length: 5\n", 400),
        ("Transfer-Encoding: chunked\nTransfer-Encoding: chunked\n", 400),
        ("Transfer-Encoding: chunked, chunked\n", 400),
        ("Transfer-Encoding: xchunked\n", 400),
        ("Transfer-Encoding: chunked;q=1\n", 400),
        ("Transfer-Encoding: \x0bchunked\n", 400),
        ("Transfer-Encoding: identity\n", 400),
        ("Transfer-Encoding:\n", 400),
        ("Transfer-Encoding: gzip, chunked\n", 501),
        ("Transfer-Encoding: chunked, gzip\n", 400),
    ] {
        assert_eq!(with(fields).map(|head| head.length), Err(status), "{fields:?}");
    }
    assert_eq!(
        read("POST / HTTP/1.0\nTransfer-Encoding: chunked\n\n").map(|head| head.length),
        Err(400)
    );
}

#[test]
fn max_forwards_is_capped_and_invalid_values_are_rejected() {
    let with = |value: &str| read(&format!("OPTIONS / HTTP/1.1\nHost: x\nMax-Forwards: {value}\n\n"));
    for (value, hops) in [
        ("0", 0),
        ("007", 7),
        ("4294967295", u32::MAX),
        ("99999999999", u32::MAX),
    ] {
        assert_eq!(with(value).unwrap().max_forwards, Some(hops), "{value}");
    }
    for value in ["", "-1", "+1", "1 2", "x", "1\nMax-Forwards: 1"] {
        assert_eq!(with(value).map(|head| head.max_forwards), Err(400), "{value:?}");
    }
}

#[test]
fn a_malformed_head_gets_the_matching_error_status() {
    let long = "x".repeat(40_000);
    let many = "X: 1\n".repeat(HEAD_FIELDS_MAX);
    for (text, status) in [
        ("GET  / HTTP/1.1\nHost: x\n\n", 400),
        ("GET / HTTP/1.1 \nHost: x\n\n", 400),
        (" GET / HTTP/1.1\nHost: x\n\n", 400),
        ("GET /a b HTTP/1.1\nHost: x\n\n", 400),
        ("GET / http/1.1\nHost: x\n\n", 400),
        ("GET / HTTP/2.0\nHost: x\n\n", 505),
        ("GET / HTTP/1.x\nHost: x\n\n", 400),
        ("GET / HTTP/1.12\nHost: x\n\n", 400),
        ("GET  / HTTP/1.2\nHost: x\n\n", 400),
        ("GET / HTTP/1.2\n\n", 400),
        ("PRI * HTTP/2.0\n\n", 505),
        ("GET /\n\n", 400),
        ("G[T / HTTP/1.1\nHost: x\n\n", 400),
        ("GET /#top HTTP/1.1\nHost: x\n\n", 400),
        ("GET x.example:80 HTTP/1.1\nHost: x\n\n", 400),
        ("GET * HTTP/1.1\nHost: x\n\n", 400),
        ("GET https://x/ HTTP/1.1\nHost: x\n\n", 421),
        ("GET http://u@x/ HTTP/1.1\nHost: x\n\n", 400),
        ("GET http:///a HTTP/1.1\nHost: x\n\n", 400),
        ("CONNECT x:80 HTTP/1.1\nHost: x:80\n\n", 405),
        ("TRACE / HTTP/1.1\nHost: x\n\n", 405),
        ("GET / HTTP/1.1\n\n", 400),
        ("GET / HTTP/1.1\nHost: x\nHost: x\n\n", 400),
        ("GET / HTTP/1.1\nHost:\n\n", 400),
        ("GET / HTTP/1.1\nHost: x y\n\n", 400),
        ("GET / HTTP/1.1\nHost: u@x\n\n", 400),
        ("GET / HTTP/1.1\nHost: x:port\n\n", 400),
        ("GET / HTTP/1.1\nHost: x:65536\n\n", 400),
        ("GET / HTTP/1.1\nHost: x, y\n\n", 400),
        ("GET / HTTP/1.1\nHost : x\n\n", 400),
        ("GET / HTTP/1.1\nHost: x\n: y\n\n", 400),
        ("GET / HTTP/1.1\nHost: x\nA B: y\n\n", 400),
        ("GET / HTTP/1.1\nHost: x\nno colon\n\n", 400),
        ("GET / HTTP/1.1\nHost: x\n folded\n\n", 400),
        ("GET / HTTP/1.1\n Host: x\n\n", 400),
        ("GET / HTTP/1.1\nHost: x\nX: a\x00b\n\n", 400),
        ("GET / HTTP/1.1\nHost: x\nX: a\rb\n\n", 400),
        ("GET / HTTP/1.1\nHost: x\nX: a\x7fb\n\n", 400),
        ("GET / HTTP/1.1\nHost: x\nExpect: more\n\n", 417),
        (&format!("GET /{long} HTTP/1.1\nHost: x\n\n"), 414),
        (&format!("GET / HTTP/1.1\nHost: x\nX: {long}\n\n"), 431),
        (&format!("GET / HTTP/1.1\nHost: x\n{many}\n"), 431),
        (
            &format!("GET / HTTP/1.1\nHost: x\nConnection: {}\n\n", "a,".repeat(14_000)),
            400,
        ),
        ("\n\n\n\n\n\nGET / HTTP/1.1\nHost: x\n\n", 400),
    ] {
        let shown: String = text.chars().take(60).collect();
        assert_eq!(read(text).map(|_| ()), Err(status), "{shown:?}");
    }
    assert_eq!(read_bytes(b"GET / HTTP/1.1\nHost: x\n\n").map(|_| ()), Err(400));
    assert_eq!(read_bytes(b"\x16\x03\x01\x02\x00\x01").map(|_| ()), Err(400));
}
