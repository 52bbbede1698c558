use super::*;

/// A request; `has_ended`: the stream ends with the head.
struct TestRequest<'a> {
    method: &'a str,
    uri: &'a str,
    fields: &'a [(&'a str, &'a str)],
    has_ended: bool,
    protocol: Option<&'static str>,
}

impl Default for TestRequest<'_> {
    fn default() -> Self {
        Self {
            method: "GET",
            uri: "https://x.test/",
            fields: &[],
            has_ended: true,
            protocol: None,
        }
    }
}

fn read(request: &TestRequest<'_>) -> Result<RequestHead, u16> {
    let (scheme, rest) = request.uri.split_once("://").unwrap_or(("https", request.uri));
    let (authority, path) = rest.split_at(rest.find(['/', '*']).unwrap_or(rest.len()));
    let protocol = request.protocol.unwrap_or_default();
    let pseudo = [
        (":method", request.method),
        (":scheme", scheme),
        (":authority", authority),
        (":path", path),
        (":protocol", protocol),
    ];
    let mut block = HeaderBlock::default();
    block.ends_stream = request.has_ended;
    for (name, value) in pseudo
        .iter()
        .filter(|(_, value)| !value.is_empty())
        .chain(request.fields)
    {
        block.add(name.as_bytes(), value.as_bytes()).unwrap();
    }
    let mut head = RequestHead::default();
    parse_request(&mut block, &mut Rng::from_seed(1), &mut head).map_err(|error| error.status)?;
    Ok(head)
}

fn rejection_status(request: &TestRequest<'_>) -> Option<u16> {
    read(request).err()
}

fn fields(head: &RequestHead) -> Vec<String> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    head.fields
        .iter()
        .map(|field| format!("{}: {}", text(field.name), text(field.value)))
        .collect()
}

#[test]
fn a_head_is_converted_to_http1_fields() {
    let request = TestRequest {
        uri: "https://x.test:8443/a/b?c=d%20",
        fields: &[
            ("accept", "*/*"),
            ("cookie", "a=1"),
            ("te", "trailers"),
            ("cookie", "b=2"),
            ("cookie", "c=3"),
        ],
        ..TestRequest::default()
    };
    let head = read(&request).unwrap();
    assert_eq!(
        fields(&head),
        [
            "accept: */*",
            "te: trailers",
            "cookie: a=1; b=2; c=3",
            "host: x.test:8443"
        ]
    );
    assert_eq!(
        (&head.target[..], &head.authority[..]),
        (&b"/a/b?c=d%20"[..], &b"x.test:8443"[..])
    );
    assert_eq!(
        (head.method, head.length, head.client_version.is_http2()),
        (Method::Get, Length::None, true)
    );
    assert!(!head.upgrade && !head.expects_continue);
}

#[test]
fn a_request_must_have_exactly_one_valid_host() {
    let with = |uri, fields| TestRequest {
        uri,
        fields,
        ..TestRequest::default()
    };
    let head = read(&with("/", &[("host", "y.test")])).unwrap();
    assert_eq!(
        head.authority, b"y.test",
        "an intermediary may send Host instead of :authority"
    );
    let head = read(&with("https://x.test/", &[("host", "X.TEST")])).unwrap();
    assert_eq!(fields(&head), ["host: x.test"]);
    for request in [
        with("http://x.test:80/", &[("host", "x.test")]),
        with("http://x.test/", &[("host", "X.test:80")]),
        with("https://x.test:443/", &[("host", "x.test")]),
        with("https://[::1]/", &[("host", "[::1]:443")]),
    ] {
        assert_eq!(
            rejection_status(&request),
            None,
            "{} {:?}: the default port",
            request.uri,
            request.fields
        );
    }
    for request in [
        with("/", &[]),
        with("/", &[("host", "")]),
        with("/", &[("host", "a b")]),
        with("/", &[("host", "x.test"), ("host", "x.test")]),
        with("https://x.test/", &[("host", "y.test")]),
        with("https://x.test/", &[("host", "x.test:80")]),
        with("http://x.test:8080/", &[("host", "x.test")]),
        with("https://user@x.test/", &[]),
        with("https://x.test:70000/", &[]),
        with("ftp://x.test/", &[]),
    ] {
        assert_eq!(
            rejection_status(&request),
            Some(400),
            "{} {:?}",
            request.uri,
            request.fields
        );
    }
}

#[test]
fn invalid_targets_and_unsupported_methods_are_rejected() {
    let long = format!("https://x.test/{}", "a".repeat(TARGET_BYTES_MAX));
    for (method, uri, status) in [
        ("GET", "https://x.test/\u{7f}", Some(400)),
        ("GET", "https://x.test/\"{}", None),
        ("GET", &long, Some(414)),
        ("TRACE", "https://x.test/", Some(405)),
        ("CONNECT", "x.test:443", Some(405)),
        ("OPTIONS", "https://x.test*", None),
        ("GET", "https://x.test*", Some(400)),
    ] {
        assert_eq!(
            rejection_status(&TestRequest {
                method,
                uri,
                ..TestRequest::default()
            }),
            status,
            "{method} {uri:.40}"
        );
    }
}

#[test]
fn content_length_and_end_of_stream_decide_the_body_length() {
    for (fields, has_ended, length) in [
        (&[][..], true, Ok(Length::None)),
        (&[], false, Ok(Length::Chunked)),
        (&[("content-length", "5")], false, Ok(Length::Counted(5))),
        (&[("content-length", "0")], false, Ok(Length::None)),
        (&[("content-length", "0")], true, Ok(Length::None)),
        (&[("content-length", "5")], true, Err(400)),
        (&[("content-length", "5"), ("content-length", "5")], false, Err(400)),
        (&[("content-length", "+5")], false, Err(400)),
        (&[("content-length", "5, 5")], false, Err(400)),
    ] {
        let request = TestRequest {
            method: "POST",
            fields,
            has_ended,
            ..TestRequest::default()
        };
        assert_eq!(read(&request).map(|head| head.length), length, "{fields:?} {has_ended}");
    }
    let waits = TestRequest {
        method: "POST",
        fields: &[("expect", "100-continue")],
        has_ended: false,
        ..TestRequest::default()
    };
    assert!(read(&waits).unwrap().expects_continue);
}

#[test]
fn invalid_and_excessive_fields_are_rejected() {
    let many: Vec<(String, String)> = (0..=HEAD_FIELDS_MAX)
        .map(|n| (format!("x-{n}"), String::new()))
        .collect();
    let many: Vec<(&str, &str)> = many.iter().map(|(name, value)| (&name[..], &value[..])).collect();
    for (fields, status) in [
        (&[("x-a", " 1")][..], 400),
        (&[("x-a", "1\t")], 400),
        (&[("expect", "more")], 417),
        (&many, 431),
    ] {
        assert_eq!(
            rejection_status(&TestRequest {
                fields,
                ..TestRequest::default()
            }),
            Some(status),
            "{:?}",
            fields[0]
        );
    }
}

#[test]
fn a_websocket_connect_becomes_an_http1_upgrade() {
    let request = |protocol, fields, has_ended| TestRequest {
        method: "CONNECT",
        uri: "https://x.test/chat",
        protocol: Some(protocol),
        fields,
        has_ended,
    };
    let fields_sent = &[
        ("sec-websocket-version", "13"),
        ("sec-websocket-key", "mine"),
        ("origin", "https://x.test"),
    ];
    let head = read(&request("websocket", fields_sent, false)).unwrap();
    assert_eq!(
        (&head.method, head.length, head.upgrade),
        (&Method::Get, Length::None, true)
    );
    assert_eq!(head.fields.first_value(b"upgrade"), Some(&b"websocket"[..]));
    assert_eq!(
        head.fields.first_value(b"sec-websocket-key").map(<[u8]>::len),
        Some(24),
        "16 bytes in Base64"
    );
    assert_eq!(rejection_status(&request("connect-udp", &[], false)), Some(501));
    assert_eq!(rejection_status(&request("websocket", &[], true)), Some(400));
    assert_eq!(
        rejection_status(&request("websocket", &[("content-length", "5")], false)),
        Some(400)
    );
}
