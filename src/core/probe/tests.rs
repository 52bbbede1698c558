//! Tests of checks with servers on loopback that respond correctly, incorrectly or not at all.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::model::bounds::CHECK_ANSWER_BYTES_MAX;
use crate::model::{
    BodyCheck, ExpectedField, GrpcCheck, Host, HttpCheck, PostgresCheck, ResourceUsage, StatusRange, TlsCheck,
    Transport,
};
use crate::tls::{ClientConfigs, NodeTls};

const SHORT: Duration = Duration::from_secs(1);

/// Starts a server that runs `behave` for each connection.
async fn start_server<F>(behave: impl Fn(TcpStream) -> F + Send + 'static) -> SocketAddr
where
    F: Future<Output = ()> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(behave(stream));
        }
    });
    address
}

/// Starts a server that reads one request head, sends `response`, and closes the connection.
async fn start_server_with(response: &'static [u8]) -> SocketAddr {
    start_server(move |mut stream| async move {
        read_head(&mut stream).await;
        let _ = stream.write_all(response).await;
    })
    .await
}

async fn read_head(stream: &mut TcpStream) -> String {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        match stream.read_u8().await {
            Ok(byte) => head.push(byte),
            Err(_) => break,
        }
    }
    String::from_utf8(head).unwrap()
}

/// Sends nothing until the client closes the connection.
async fn wait_until_closed(mut stream: TcpStream) {
    let mut sink = [0; 1024];
    while matches!(stream.read(&mut sink).await, Ok(1..)) {}
}

fn target(address: SocketAddr) -> CheckTarget {
    CheckTarget {
        node: "web-1".parse().unwrap(),
        address,
        transport: Transport::Plain,
        proxy_protocol: None,
        host: Host::Ip(address.ip()),
        authority: Arc::from(address.to_string()),
    }
}

fn http() -> Check {
    Check::of(CheckKind::Http(HttpCheck::of("/health?x=1")))
}

fn tcp(send: &[u8], expect: &[u8]) -> Check {
    Check::of(CheckKind::Tcp(TcpCheck {
        send: send.into(),
        expect: expect.into(),
    }))
}

fn short(check: Check) -> Check {
    Check {
        timeout: SHORT,
        ..check
    }
}

async fn run_probe(address: SocketAddr, check: &Check) -> ProbeReport {
    run_check(&target(address), check, &ClientConfigs::trusting([]).unwrap().into()).await
}

async fn probe(address: SocketAddr, check: &Check) -> Result<ProbeSuccess, ProbeError> {
    run_probe(address, check).await.outcome
}

/// Returns an address with a closed port.
async fn closed_port() -> SocketAddr {
    TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap()
}

#[tokio::test]
async fn a_check_with_a_good_status_succeeds_and_reports_its_duration() {
    let address = start_server_with(b"HTTP/1.1 204 No Content\r\n\r\n").await;
    let report = run_probe(address, &http()).await;
    assert_eq!(report.outcome, Ok(ProbeSuccess::Status(204)));
    assert!(report.connect.unwrap() <= report.total);
    assert!(report.to_string().starts_with("ok 204 in "), "{report}");
}

#[tokio::test]
async fn the_request_has_the_path_host_and_user_agent() {
    let (sent, mut heads) = tokio::sync::mpsc::channel(2);
    let address = start_server(move |mut stream| {
        let sent = sent.clone();
        async move {
            sent.send(read_head(&mut stream).await).await.unwrap();
            stream
                .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
                .await
                .unwrap();
        }
    })
    .await;
    probe(address, &http()).await.unwrap();
    let head = heads.recv().await.unwrap().to_lowercase();
    assert!(head.starts_with("get /health?x=1 http/1.1\r\n"), "{head}");
    let agent = format!("user-agent: evenkeel/{}\r\n", env!("CARGO_PKG_VERSION"));
    for field in [&format!("host: {address}\r\n"), agent.as_str(), "connection: close\r\n"] {
        assert!(head.contains(field), "{field} in {head}");
    }

    let named = HttpCheck {
        host: Some("shop.test".into()),
        ..HttpCheck::of("/")
    };
    probe(address, &Check::of(CheckKind::Http(named))).await.unwrap();
    assert!(
        heads
            .recv()
            .await
            .unwrap()
            .to_lowercase()
            .contains("host: shop.test\r\n")
    );
}

#[tokio::test]
async fn a_status_outside_of_the_range_fails_the_check() {
    let address = start_server_with(b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\n\r\n").await;
    let report = run_probe(address, &http()).await;
    assert_eq!(report.outcome, Err(ProbeError::Status(503)));
    assert_eq!(report.to_string(), "status 503");
    let only_503 = HttpCheck {
        statuses: StatusRange::new(503, 503).unwrap(),
        ..HttpCheck::of("/")
    };
    assert_eq!(
        probe(address, &Check::of(CheckKind::Http(only_503))).await,
        Ok(ProbeSuccess::Status(503))
    );
}

#[tokio::test]
async fn a_response_must_have_the_expected_header() {
    let address =
        start_server_with(b"HTTP/1.1 200 OK\r\nX-Ready: no\r\nx-ready: yes\r\nContent-Length: 0\r\n\r\n").await;
    for (name, value, is_there) in [
        ("x-ready", None, true),
        ("x-ready", Some("yes"), true),
        ("x-ready", Some("ye"), false),
        ("x-up", None, false),
    ] {
        let header = Some(ExpectedField {
            name: name.parse().unwrap(),
            value: value.map(Into::into),
        });
        let check = Check::of(CheckKind::Http(HttpCheck {
            header,
            ..HttpCheck::of("/")
        }));
        let outcome = probe(address, &check).await;
        assert_eq!(outcome.is_ok(), is_there, "{name} {value:?}: {outcome:?}");
    }
}

#[tokio::test]
async fn a_response_without_the_node_id_is_from_another_server() {
    for (id, is_node) in [("web-1", true), ("web-2", false)] {
        let response = format!("HTTP/1.1 200 OK\r\nX-Node: {id}\r\nContent-Length: 5\r\n\r\n{id}");
        let address = start_server(move |mut stream| {
            let response = response.clone();
            async move {
                read_head(&mut stream).await;
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        })
        .await;
        let header = Some(ExpectedField {
            name: "x-node".parse().unwrap(),
            value: Some("{node}".into()),
        });
        let body = BodyCheck::Contains(b"{node}".as_slice().into());
        for check in [
            Check::of(CheckKind::Http(HttpCheck {
                header,
                ..HttpCheck::of("/")
            })),
            Check::of(CheckKind::Http(HttpCheck {
                body,
                ..HttpCheck::of("/")
            })),
            tcp(b"GET / HTTP/1.1\r\n\r\n", b"X-Node: {node}\r\n"),
        ] {
            let outcome = probe(address, &check).await;
            assert_eq!(outcome.is_ok(), is_node, "{outcome:?}");
            assert!(is_node || outcome.unwrap_err().is_other_server());
        }
    }
}

#[tokio::test]
async fn another_id_in_the_header_counts_more_than_a_bad_status() {
    let header = Some(ExpectedField {
        name: "x-node".parse().unwrap(),
        value: Some("{node}".into()),
    });
    let check = Check::of(CheckKind::Http(HttpCheck {
        header,
        ..HttpCheck::of("/")
    }));
    // The other server is just starting.
    let other =
        start_server_with(b"HTTP/1.1 503 Service Unavailable\r\nX-Node: web-2\r\nContent-Length: 0\r\n\r\n").await;
    assert!(probe(other, &check).await.unwrap_err().is_other_server());
    let error_page = start_server_with(b"HTTP/1.1 502 Bad Gateway\r\nContent-Length: 0\r\n\r\n").await;
    assert_eq!(probe(error_page, &check).await, Err(ProbeError::Status(502)));
}

#[tokio::test]
async fn a_closed_port_is_a_hard_failure() {
    for check in [http(), tcp(b"", b""), Check::of(CheckKind::None)] {
        let report = run_probe(closed_port().await, &check).await;
        assert_eq!(report.outcome, Err(ProbeError::Refused));
        assert_eq!(report.connect, None);
        assert!(report.outcome.unwrap_err().is_hard());
    }
}

#[tokio::test]
async fn a_silent_server_causes_a_timeout_in_the_current_phase() {
    let address = start_server(wait_until_closed).await;
    let report = run_probe(address, &short(http())).await;
    assert_eq!(report.outcome, Err(ProbeError::TimedOut(ProbePhase::Answer)));
    assert!(report.connect.is_some());
    assert_eq!(
        probe(address, &short(tcp(b"PING\r\n", b"PONG"))).await,
        Err(ProbeError::TimedOut(ProbePhase::Answer))
    );
    let mut tls = target(address);
    tls.transport = Transport::Tls;
    let report = run_check(&tls, &short(http()), &ClientConfigs::trusting([]).unwrap().into()).await;
    assert_eq!(report.outcome, Err(ProbeError::TimedOut(ProbePhase::Tls)));
    assert_eq!(report.to_string(), "tls: timed out");
}

#[tokio::test]
async fn early_closes_and_resets_are_distinguished() {
    let closes = start_server(|mut stream| async move {
        read_head(&mut stream).await;
    })
    .await;
    assert_eq!(
        probe(closes, &http()).await,
        Err(ProbeError::Closed(ProbePhase::Answer))
    );
    let cut = start_server_with(b"HTTP/1.1 200 OK\r\nContent-").await;
    assert_eq!(probe(cut, &http()).await, Err(ProbeError::Closed(ProbePhase::Answer)));
    let resets = start_server(|mut stream| async move {
        read_head(&mut stream).await;
        socket2::SockRef::from(&stream)
            .set_linger(Some(Duration::ZERO))
            .unwrap();
    })
    .await;
    assert_eq!(probe(resets, &http()).await, Err(ProbeError::Reset(ProbePhase::Answer)));
}

#[tokio::test]
async fn invalid_http_responses_are_malformed() {
    for garbage in [
        &b"220 mail.test ESMTP\r\n\r\n"[..],
        b"HTTP/1.1 abc OK\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nbroken line\r\n\r\n",
        b"\x00\x01\x02\x03\x04\x05\x06\x07\x08\r\n\r\n",
    ] {
        let outcome = probe(start_server_with(garbage).await, &http()).await;
        assert!(
            matches!(outcome, Err(ProbeError::Malformed(_))),
            "{outcome:?} for {garbage:?}"
        );
    }
}

#[tokio::test]
async fn an_endless_response_head_is_malformed() {
    for endless in [
        &b"X-Filler: 0123456789012345678901234567890123456789\r\n"[..],
        b"0123456789",
    ] {
        let address = start_server(move |mut stream| async move {
            read_head(&mut stream).await;
            let _ = stream.write_all(b"HTTP/1.1 200 OK\r\nX: ").await;
            while stream.write_all(endless).await.is_ok() {}
        })
        .await;
        let outcome = probe(address, &http()).await;
        assert!(matches!(outcome, Err(ProbeError::Malformed(_))), "{outcome:?}");
    }
}

#[tokio::test]
async fn endless_interim_responses_are_malformed() {
    let address = start_server(|mut stream| async move {
        read_head(&mut stream).await;
        while stream.write_all(b"HTTP/1.1 102 Processing\r\n\r\n").await.is_ok() {}
    })
    .await;
    let report = run_probe(address, &http()).await;
    assert_eq!(
        report.outcome,
        Err(ProbeError::Malformed("the response is too large for a check".into()))
    );
    assert!(report.total < Check::default().timeout);
}

#[tokio::test]
async fn interim_responses_are_skipped() {
    let address =
        start_server_with(b"HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").await;
    assert_eq!(probe(address, &http()).await, Ok(ProbeSuccess::Status(200)));
}

#[tokio::test]
async fn a_slow_response_head_causes_a_timeout() {
    let address = start_server(|mut stream| async move {
        let mut pause = tokio::time::interval(Duration::from_millis(20));
        for byte in b"HTTP/1.1 200 OK\r\nX-Slow: ".iter().chain(std::iter::repeat(&b'x')) {
            pause.tick().await;
            if stream.write_all(&[*byte]).await.is_err() {
                return;
            }
        }
    })
    .await;
    assert_eq!(
        probe(address, &short(http())).await,
        Err(ProbeError::TimedOut(ProbePhase::Answer))
    );
}

#[tokio::test]
async fn an_incomplete_body_does_not_delay_a_good_status() {
    let endless = start_server(|mut stream| async move {
        read_head(&mut stream).await;
        let _ = stream
            .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 99999999999\r\n\r\n")
            .await;
        while stream.write_all(&[b'x'; 4096]).await.is_ok() {}
    })
    .await;
    assert_eq!(probe(endless, &http()).await, Ok(ProbeSuccess::Status(200)));
    let stalled = start_server(|mut stream| async move {
        read_head(&mut stream).await;
        let _ = stream
            .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nab")
            .await;
        wait_until_closed(stream).await;
    })
    .await;
    assert_eq!(probe(stalled, &short(http())).await, Ok(ProbeSuccess::Status(200)));
    let (began, patient) = (
        sys::now(),
        Check {
            timeout: Duration::from_secs(60),
            ..http()
        },
    );
    assert_eq!(probe(stalled, &patient).await, Ok(ProbeSuccess::Status(200)));
    assert!(sys::now() - began < patient.timeout);
}

#[tokio::test]
async fn a_tcp_check_finds_bytes_that_arrive_in_parts() {
    let pong = start_server(|mut stream| async move {
        let mut ping = [0; 6];
        stream.read_exact(&mut ping).await.unwrap();
        assert_eq!(&ping, b"PING\r\n");
        stream.set_nodelay(true).unwrap();
        for piece in [&b"+PO"[..], b"N", b"G\r\n"] {
            stream.write_all(piece).await.unwrap();
            tokio::task::yield_now().await;
        }
        wait_until_closed(stream).await;
    })
    .await;
    assert_eq!(
        probe(pong, &tcp(b"PING\r\n", b"+PONG\r\n")).await,
        Ok(ProbeSuccess::Expected)
    );
    assert_eq!(probe(pong, &tcp(b"", b"")).await, Ok(ProbeSuccess::Connected));
    assert_eq!(
        probe(pong, &Check::of(CheckKind::None)).await,
        Ok(ProbeSuccess::Connected)
    );
}

/// The id of a node is usually longer than its placeholder.
#[tokio::test]
async fn a_tcp_check_finds_a_node_id_that_arrives_in_parts() {
    let server = start_server(|mut stream| async move {
        stream.set_nodelay(true).unwrap();
        for piece in [&b"220 mail-frankfurt"[..], b"-1 ESMTP\r\n"] {
            stream.write_all(piece).await.unwrap();
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        wait_until_closed(stream).await;
    })
    .await;
    let node = CheckTarget {
        node: "mail-frankfurt-1".parse().unwrap(),
        ..target(server)
    };
    let report = run_check(
        &node,
        &tcp(b"", b"220 {node}"),
        &ClientConfigs::trusting([]).unwrap().into(),
    )
    .await;
    assert_eq!(report.outcome, Ok(ProbeSuccess::Expected), "{report}");
}

#[tokio::test]
async fn a_tcp_check_fails_without_the_expected_bytes() {
    let silent = start_server_with(b"").await;
    assert_eq!(
        probe(silent, &tcp(b"\r\n\r\n", b"x")).await,
        Err(ProbeError::Closed(ProbePhase::Answer))
    );
    let server = start_server(|mut stream| async move { stream.write_all(b"-ERR").await.unwrap() }).await;
    assert_eq!(
        probe(server, &tcp(b"", b"+OK")).await,
        Err(ProbeError::ExpectedMissing { received: 4 })
    );
    let endless =
        start_server(|mut stream| async move { while stream.write_all(&[b'x'; 4096]).await.is_ok() {} }).await;
    let outcome = probe(endless, &tcp(b"", b"+OK")).await;
    assert!(
        matches!(outcome, Err(ProbeError::ExpectedMissing { received }) if received >= 64 * 1024),
        "{outcome:?}"
    );
}

/// Starts a TLS server with a certificate for `names`, and returns the certificate.
async fn start_tls_server(names: &[&str], response: &'static [u8]) -> (SocketAddr, CertificateDer<'static>) {
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    let issued = rcgen::generate_simple_self_signed(names).unwrap();
    let key = PrivateKeyDer::try_from(issued.signing_key.serialize_der()).unwrap();
    let mut config =
        rustls::ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_protocol_versions(&[&rustls::version::TLS13])
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![issued.cert.der().clone()], key)
            .unwrap();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let address = start_server(move |stream| {
        let acceptor = acceptor.clone();
        async move {
            if let Ok(mut stream) = acceptor.accept(stream).await {
                let mut head = [0; 512];
                let _ = stream.read(&mut head).await;
                let _ = stream.write_all(response).await;
                let _ = stream.shutdown().await;
            }
        }
    })
    .await;
    (address, issued.cert.der().clone())
}

#[tokio::test]
async fn a_tls_certificate_must_be_trusted_and_match_the_name() {
    let (address, certificate) =
        start_tls_server(&["node.test"], b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok").await;
    let trusting = NodeTls::from(ClientConfigs::trusting([certificate]).unwrap());
    let named = |name: &str| CheckTarget {
        transport: Transport::Tls,
        host: Host::Name(name.into()),
        ..target(address)
    };

    let report = run_check(&named("node.test"), &http(), &trusting).await;
    assert_eq!(report.outcome, Ok(ProbeSuccess::Status(200)), "{report}");
    assert_eq!(
        run_check(&named("node.test"), &tcp(b"", b""), &trusting).await.outcome,
        Ok(ProbeSuccess::Connected)
    );

    let report = run_check(&named("other.test"), &http(), &trusting).await;
    assert!(
        matches!(&report.outcome, Err(ProbeError::Tls(why)) if why.contains("not valid for name")),
        "{report}"
    );
    assert!(
        report.to_string().contains("'subjectAltName=DNS:other.test'"),
        "the report explains how to create a valid certificate: {report}"
    );
    assert!(report.connect.is_some(), "the TCP connection was established");

    let report = run_check(
        &named("node.test"),
        &http(),
        &ClientConfigs::trusting([]).unwrap().into(),
    )
    .await;
    assert!(
        matches!(&report.outcome, Err(ProbeError::Tls(why)) if why.contains("UnknownIssuer")),
        "{report}"
    );
}

#[tokio::test]
async fn a_tls_check_of_a_plain_server_fails() {
    let address = start_server(|mut stream| async move {
        let mut hello = [0; 64];
        let _ = stream.read(&mut hello).await;
        let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
        wait_until_closed(stream).await;
    })
    .await;
    let tls = CheckTarget {
        transport: Transport::Tls,
        host: Host::Name("node.test".into()),
        ..target(address)
    };
    let report = run_check(&tls, &http(), &ClientConfigs::trusting([]).unwrap().into()).await;
    assert!(matches!(report.outcome, Err(ProbeError::Tls(_))), "{report}");
}

#[tokio::test]
async fn errors_of_this_peer_are_not_failures_of_the_node() {
    let too_many_files = std::io::Error::from_raw_os_error(rustix::io::Errno::MFILE.raw_os_error());
    assert!(ProbeError::of_connect(&too_many_files).is_own());
    let invalid_path = HttpCheck::of("/a b");
    let error = probe(closed_port().await, &Check::of(CheckKind::Http(invalid_path)))
        .await
        .unwrap_err();
    assert!(error.is_own(), "{error}");
}

#[test]
fn ipv6_addresses_are_unreachable_without_ipv6() {
    let error = std::io::Error::from_raw_os_error(rustix::io::Errno::ADDRNOTAVAIL.raw_os_error());
    for (address, lacks_source, is_own) in [
        ("[2001:db8::1]:80", true, false),
        // All ports of this peer are in use.
        ("[2001:db8::1]:80", false, true),
        ("192.0.2.1:80", false, true),
    ] {
        let error = connect::convert_connect_error(&error, address.parse().unwrap(), |_| lacks_source);
        assert_eq!(
            (error.is_own(), error.is_hard()),
            (is_own, !is_own),
            "{address}: {error}"
        );
    }
}

fn json(field: &str) -> Check {
    let body = BodyCheck::Json(field.parse().unwrap());
    Check::of(CheckKind::Http(HttpCheck {
        body,
        ..HttpCheck::of("/health")
    }))
}

#[tokio::test]
async fn a_json_field_determines_the_health() {
    let text = |found: &str| found.to_owned();
    for (body, field, expected) in [
        (
            r#"{"status":"healthy"}"#,
            "status",
            Ok(ProbeSuccess::Well(text("healthy"))),
        ),
        (
            r#"{"status":"UP","checks":{"db":{"state":"warn"}}}"#,
            "checks.db.state",
            Ok(ProbeSuccess::Degraded(text("warn"))),
        ),
        (
            r#"{"status":"Degraded"}"#,
            "status",
            Ok(ProbeSuccess::Degraded(text("Degraded"))),
        ),
        (r#"{"ok":true}"#, "ok", Ok(ProbeSuccess::Well(text("true")))),
        (r#"{"ok":false}"#, "ok", Err(ProbeError::Unwell(text("false")))),
        (
            r#"{"status":"unhealthy"}"#,
            "status",
            Err(ProbeError::Unwell(text("unhealthy"))),
        ),
        (
            r#"{"state":"up"}"#,
            "status",
            Err(ProbeError::Silent(text("its JSON has no field status"))),
        ),
        (
            r#"{"status":{"a":1}}"#,
            "status",
            Err(ProbeError::Silent(text(r#"field status is {"a":1}, not a word"#))),
        ),
    ] {
        let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len()).into_bytes();
        let address = start_server_with(Box::leak(response.into_boxed_slice())).await;
        assert_eq!(probe(address, &json(field)).await, expected, "{body}");
    }
    let address = start_server_with(b"HTTP/1.1 200 OK\r\n\r\n<html>").await;
    let error = probe(address, &json("status")).await.unwrap_err().to_string();
    assert!(error.starts_with("response: its body is not valid JSON"), "{error}");
    let address = start_server_with(b"HTTP/1.1 503 No\r\nContent-Length: 15\r\n\r\n{\"status\":\"ok\"}").await;
    assert_eq!(
        probe(address, &json("status")).await,
        Err(ProbeError::Status(503)),
        "the status is checked before the body"
    );
    // The next server stalls in the middle of the body; the one after it closes the connection there.
    let address = start_server(|mut stream| async move {
        read_head(&mut stream).await;
        let _ = stream
            .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 50\r\n\r\n{\"status\":")
            .await;
        wait_until_closed(stream).await;
    })
    .await;
    assert_eq!(
        probe(address, &short(json("status"))).await,
        Err(ProbeError::TimedOut(ProbePhase::Answer))
    );
    let address = start_server_with(b"HTTP/1.1 200 OK\r\nContent-Length: 50\r\n\r\n{\"status\":").await;
    assert_eq!(
        probe(address, &json("status")).await,
        Err(ProbeError::Closed(ProbePhase::Answer))
    );
    let address = start_server(|mut stream| async move {
        read_head(&mut stream).await;
        let _ = stream.write_all(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n").await;
        while stream.write_all(&[b' '; 4096]).await.is_ok() {}
    })
    .await;
    let error = probe(address, &json("status")).await.unwrap_err().to_string();
    assert_eq!(
        error, "response: malformed (the response is too large for a check)",
        "the body is limited"
    );
}

#[tokio::test]
async fn resource_usage_is_read_from_json() {
    for (body, cpu_percent, memory_mb, warning) in [
        (r#"{"cpu_percent":12.5,"memory_mb":640}"#, Some(12.5), Some(640.0), None),
        (r#"{"cpu_percent":250}"#, Some(100.0), None, None),
        (
            r#"{"cpu_percent":null,"memory_mb":-1}"#,
            None,
            None,
            Some("field memory_mb is -1, not a number"),
        ),
        (
            r#"{"cpu_percent":"much"}"#,
            None,
            None,
            Some("field cpu_percent is \"much\", not a number"),
        ),
        ("[1]", None, None, None),
        ("<html>", None, None, None),
    ] {
        let head = "HTTP/1.1 200 OK\r\nContent-Type: application/json; charset=utf-8";
        let response = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).into_bytes();
        let report = run_probe(start_server_with(Box::leak(response.into_boxed_slice())).await, &http()).await;
        assert_eq!(report.outcome, Ok(ProbeSuccess::Status(200)), "{body}");
        assert_eq!(report.usage, ResourceUsage { cpu_percent, memory_mb }, "{body}");
        assert!(
            warning.is_none_or(|warning| report.to_string().contains(warning)),
            "{report}"
        );
    }
    // The content type does not matter, and only JSON has a maximum length.
    let long = |begin: &str| format!("{begin}{}", " ".repeat(CHECK_ANSWER_BYTES_MAX));
    for (kind, body, memory_mb, warning) in [
        (
            "Content-Type: text/plain\r\n",
            r#"{"status":"up","memory_mb":512}"#.to_owned(),
            Some(512.0),
            None,
        ),
        (
            "Content-Type: text/html\r\n",
            r#" {"memory_mb":96.5}"#.to_owned(),
            Some(96.5),
            None,
        ),
        (
            "",
            r#"{"memory_mb":"all"}"#.to_owned(),
            None,
            Some("field memory_mb is \"all\", not a number"),
        ),
        (
            "Content-Type: text/plain\r\n",
            long(r#"{"memory_mb":512,"rest":""#),
            None,
            Some("its JSON is larger than 65536 bytes"),
        ),
        ("Content-Type: text/html\r\n", long("<html>"), None, None),
    ] {
        let response = format!("HTTP/1.1 200 OK\r\n{kind}Content-Length: {}\r\n\r\n{body}", body.len()).into_bytes();
        let report = run_probe(start_server_with(Box::leak(response.into_boxed_slice())).await, &http()).await;
        assert_eq!(
            (&report.outcome, report.usage.memory_mb),
            (&Ok(ProbeSuccess::Status(200)), memory_mb),
            "{kind}{report}"
        );
        match warning {
            Some(warning) => assert!(report.to_string().contains(warning), "{report}"),
            None => assert_eq!(report.refused, None),
        }
    }
    // The check succeeds even if the body never arrives.
    let address = start_server(|mut stream| async move {
        read_head(&mut stream).await;
        let head = b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 50\r\n\r\n{\"cpu_percent\":";
        let _ = stream.write_all(head).await;
        wait_until_closed(stream).await;
    })
    .await;
    let report = run_probe(address, &short(http())).await;
    assert_eq!(
        (report.outcome, report.usage),
        (Ok(ProbeSuccess::Status(200)), ResourceUsage::default())
    );
}

#[tokio::test]
async fn a_body_must_contain_the_expected_text() {
    let body = BodyCheck::Contains(b"all well".as_slice().into());
    let check = Check::of(CheckKind::Http(HttpCheck {
        body,
        ..HttpCheck::of("/")
    }));
    let address = start_server_with(b"HTTP/1.1 200 OK\r\nContent-Length: 12\r\n\r\nall well, yo").await;
    assert_eq!(probe(address, &check).await, Ok(ProbeSuccess::Expected));
    let address = start_server_with(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nnope").await;
    assert_eq!(
        probe(address, &check).await,
        Err(ProbeError::ExpectedMissing { received: 4 })
    );
    let chunked = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nall w\r\n3\r\nell\r\n0\r\n\r\n";
    let address = start_server_with(chunked).await;
    assert_eq!(
        probe(address, &check).await,
        Ok(ProbeSuccess::Expected),
        "the text is in two chunks"
    );
}

#[tokio::test]
async fn a_tls_check_verifies_trust_and_expiry_of_the_certificate() {
    let (address, certificate) = start_tls_server(&["node.test"], b"").await;
    let trusting = NodeTls::from(ClientConfigs::trusting([certificate]).unwrap());
    let at = |transport| CheckTarget {
        transport,
        host: Host::Name("node.test".into()),
        ..target(address)
    };
    let check = |min_days| Check::of(CheckKind::Tls(TlsCheck { min_days }));
    for transport in [Transport::Plain, Transport::Tls] {
        let report = run_check(&at(transport.clone()), &check(7), &trusting).await;
        assert!(
            matches!(report.outcome, Ok(ProbeSuccess::Certified { days_left: 8.. })),
            "{transport:?}: {report}"
        );
    }
    let report = run_check(&at(Transport::Tls), &check(u16::MAX), &trusting).await;
    // Certificates by rcgen are valid for 2,000 years.
    assert!(matches!(report.outcome, Ok(ProbeSuccess::Certified { .. })), "{report}");
    let nobody_trusted = NodeTls::from(ClientConfigs::trusting([]).unwrap());
    let report = run_check(&at(Transport::Tls), &check(7), &nobody_trusted).await;
    assert!(matches!(report.outcome, Err(ProbeError::Tls(_))), "{report}");
    let plain = start_server_with(b"HTTP/1.1 200 OK\r\n\r\n").await;
    let report = run_check(
        &CheckTarget {
            address: plain,
            ..at(Transport::Tls)
        },
        &short(check(7)),
        &trusting,
    )
    .await;
    assert!(report.outcome.is_err(), "the server does not support TLS: {report}");
}

/// The certificate of a server, which can be renewed while the server runs.
#[derive(Debug)]
struct RenewableCertificate(ArcSwap<CertifiedKey>);

impl ResolvesServerCert for RenewableCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.load_full())
    }
}

#[tokio::test]
async fn a_tls_check_notices_a_renewed_certificate() {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let issue = |last_year| {
        let mut parameters = rcgen::CertificateParams::new(["node.test".to_owned()]).unwrap();
        parameters.not_after = rcgen::date_time_ymd(last_year, 1, 1);
        let key = rcgen::KeyPair::generate().unwrap();
        let chain = vec![parameters.self_signed(&key).unwrap().der().clone()];
        Arc::new(CertifiedKey::from_der(chain, key.serialize_der().try_into().unwrap(), &provider).unwrap())
    };
    let [old, new] = [2100, 4000].map(issue);
    let trusting = NodeTls::from(ClientConfigs::trusting([old.cert[0].clone(), new.cert[0].clone()]).unwrap());
    let certificate = Arc::new(RenewableCertificate(ArcSwap::new(old)));
    // In TLS 1.2, a session can be resumed even if the client has closed it right after the handshake.
    let config = rustls::ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[&rustls::version::TLS12])
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(Arc::<RenewableCertificate>::clone(&certificate));
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let address = start_server(move |stream| {
        let acceptor = acceptor.clone();
        async move {
            if let Ok(mut stream) = acceptor.accept(stream).await {
                let _ = stream.read(&mut [0; 1]).await;
            }
        }
    })
    .await;
    let node = CheckTarget {
        transport: Transport::Tls,
        host: Host::Name("node.test".into()),
        ..target(address)
    };
    let check = Check::of(CheckKind::Tls(TlsCheck { min_days: u16::MAX }));
    let report = run_check(&node, &check, &trusting).await;
    assert!(matches!(report.outcome, Ok(ProbeSuccess::Ending { .. })), "{report}");
    certificate.0.store(new);
    let report = run_check(&node, &check, &trusting).await;
    assert!(matches!(report.outcome, Ok(ProbeSuccess::Certified { .. })), "{report}");
}

#[tokio::test]
async fn a_grpc_check_fails_without_http2() {
    let grpc = Check::of(CheckKind::Grpc(GrpcCheck::default()));
    let http1 = start_server_with(b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
    let outcome = probe(http1, &grpc).await;
    assert!(
        matches!(
            outcome,
            Err(ProbeError::Malformed(_) | ProbeError::Closed(_) | ProbeError::Reset(_))
        ),
        "{outcome:?}"
    );
    let silent = start_server(wait_until_closed).await;
    assert_eq!(
        probe(silent, &short(grpc.clone())).await,
        Err(ProbeError::TimedOut(ProbePhase::Answer))
    );
    let endless = start_server(|mut stream| async move { while stream.write_all(&[0; 4096]).await.is_ok() {} }).await;
    assert!(probe(endless, &grpc).await.is_err());
}

fn postgres() -> Check {
    let password = Some(b"secret".as_slice().into());
    Check::of(CheckKind::Postgres(PostgresCheck {
        password,
        ..PostgresCheck::default()
    }))
}

/// Returns a message of a PostgreSQL server.
fn message(kind: u8, body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(body.len() + 4).unwrap().to_be_bytes();
    [&[kind], &length[..], body].concat()
}

/// Starts a server that responds to the first message of a client with `response`, and then sends nothing.
async fn start_database(response: Vec<u8>) -> SocketAddr {
    start_server(move |mut stream| {
        let response = response.clone();
        async move {
            let mut request = [0; 512];
            let _ = stream.read(&mut request).await;
            let _ = stream.write_all(&response).await;
            wait_until_closed(stream).await;
        }
    })
    .await
}

#[tokio::test]
async fn a_full_database_is_degraded_and_a_starting_one_fails() {
    let error_message =
        |code: &str, reason: &str| message(b'E', format!("SFATAL\0VFATAL\0C{code}\0M{reason}\0\0").as_bytes());
    let starting = start_database(error_message("57P03", "the database system\nis starting up")).await;
    let declined = Err(ProbeError::Declined("the database system is starting up".into()));
    assert_eq!(probe(starting, &postgres()).await, declined);
    let full = start_database(error_message("53300", "sorry, too many clients already")).await;
    assert!(
        matches!(probe(full, &postgres()).await, Ok(ProbeSuccess::Degraded(text)) if text.contains("too many clients"))
    );
}

#[tokio::test]
async fn a_database_that_closes_during_the_query_is_reported_as_closed() {
    let address = start_server(|mut stream| async move {
        let mut startup = [0; 512];
        let _ = stream.read(&mut startup).await;
        let logged_in = [message(b'R', &[0, 0, 0, 0]), message(b'Z', b"I")].concat();
        stream.write_all(&logged_in).await.unwrap();

        assert_eq!(stream.read_u8().await.unwrap(), b'Q');
        stream.shutdown().await.unwrap();
        wait_until_closed(stream).await;
    })
    .await;

    let outcome = probe(address, &postgres()).await;
    assert_eq!(outcome, Err(ProbeError::Closed(ProbePhase::Answer)));
}

#[tokio::test]
async fn invalid_postgres_responses_fail_the_check_in_time() {
    // The server requests a SCRAM login and then stalls.
    let rounds = message(b'R', b"\0\0\0\x0aSCRAM-SHA-256\0\0");
    for response in [
        b"HTTP/1.1 400 Bad Request\r\n\r\n".to_vec(),
        message(b'R', &[0, 0, 0, 99]),
        message(b'R', &[0, 0, 0, 0]),
        [
            message(b'R', &[0, 0, 0, 0]),
            message(b'Z', b"I"),
            message(b'D', &[0xff, 0xff, 0xff]),
        ]
        .concat(),
        vec![b'N', 0x7f, 0xff, 0xff, 0xff],
        rounds,
    ] {
        let report = run_probe(start_database(response.clone()).await, &short(postgres())).await;
        assert!(
            report.outcome.is_err() && report.total < 20 * SHORT,
            "{response:?}: {report}"
        );
    }
    let plain = start_database(b"N".to_vec()).await;
    let tls = CheckTarget {
        transport: Transport::Tls,
        ..target(plain)
    };
    let report = run_check(&tls, &postgres(), &ClientConfigs::trusting([]).unwrap().into()).await;
    assert_eq!(
        report.outcome,
        Err(ProbeError::Tls("the server does not support TLS".into()))
    );
}

#[tokio::test]
async fn a_check_for_any_response_sends_only_a_ping_over_http_2() {
    let check = Check {
        http2: true,
        ..http().to_response_check()
    };
    let address = start_server(|mut stream| async move {
        let mut greeting = [0; 24 + 9 + 9 + 8];
        stream.read_exact(&mut greeting).await.unwrap();
        // Without a PING after the settings, the check times out.
        if greeting[33..42] == [0, 0, 8, 6, 0, 0, 0, 0, 0] {
            let frames = [
                &[0, 0, 6, 4, 0, 0, 0, 0, 0, 0, 3, 0, 0, 6, 1][..],
                &[0, 0, 8, 6, 1, 0, 0, 0, 0],
                &greeting[42..],
            ];
            stream.write_all(&frames.concat()).await.unwrap();
        }
        wait_until_closed(stream).await;
    });
    assert_eq!(probe(address.await, &check).await, Ok(ProbeSuccess::Connected));
    let frozen = start_server(wait_until_closed).await;
    assert_eq!(
        probe(frozen, &short(check)).await,
        Err(ProbeError::TimedOut(ProbePhase::Answer))
    );
}
