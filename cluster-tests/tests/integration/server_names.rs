//! Tests of routes by server name, which share one port among a web app, a TLS server and a program without TLS.

use std::io::{self, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use cluster_tests::certificates::Authority;
use cluster_tests::network::isolate;
use cluster_tests::node::TestNode;
use cluster_tests::peer::Peer;
use cluster_tests::process::{Process, Spawn};
use cluster_tests::raw::{End, RawClient};
use cluster_tests::time_limit::{assert_in_time, timeout_for};
use cluster_tests::wait::{WAIT_TIMEOUT, pause, wait_for};
use cluster_tests::{need, ports, procfs, report, tcp_server};
use rustix::process::Signal;
use rustls::ClientConnection;
use tempfile::TempDir;

/// Words on the page of `openssl s_server -www`.
const OPENSSL_PAGE: &str = "Ciphers supported in s_server binary";

/// A peer with two ports. At `https`, mail.test is passed through. At `shared`, a `tcp` listener passes it through too,
/// hands other names to a second HTTPS listener, and the rest to a server that begins with a greeting.
struct Site {
    peer: Peer,
    web: TestNode,
    authority: Authority,
    folder: TempDir,
    _mail: Process,
}

impl Site {
    fn start() -> Self {
        let (authority, folder, web) = (
            Authority::new(),
            tempfile::tempdir().expect("a temporary folder"),
            TestNode::start("web app"),
        );
        let (mail_address, inner) = (ports::free(), ports::free());
        let (certificate, key) = authority.issue_to(folder.path(), "mail", &["mail.test"]);
        let mut mail = Spawn::new("s_server", &need::program("openssl"), Signal::KILL)
            .args(["s_server", "-www", "-accept", &mail_address.to_string()])
            .args(["-cert".as_ref(), certificate.as_path(), "-key".as_ref(), key.as_path()])
            .start(tempfile::tempdir().expect("a temporary folder"));
        mail.wait_log("an open port", WAIT_TIMEOUT, |_| TcpStream::connect(mail_address).ok());
        let ssh = tcp_server::start(|mut stream| {
            stream.write_all(b"hello ")?;
            io::copy(&mut stream.try_clone()?, &mut stream).map(drop)
        });
        // The certificate of the peer also covers the name that is passed through, as a wildcard does.
        let file = authority.issue_in_one(folder.path(), &["shop.test", "mail.test"]);
        let (tls, unchecked) = (
            format!("{{ certificates.certificate_file = {file:?} }}"),
            "health.type = 'none'",
        );
        let toml = format!(
            r#"api.listen = "127.0.0.1:0"
listener = [
  {{ name = "https", listen = "127.0.0.1:0", pool = "web", tls = {tls} }},
  {{ name = "shared", listen = "127.0.0.1:0", pool = "ssh", protocol = "tcp" }},
  {{ name = "inner", listen = "{inner}", pool = "web", tls = {tls}, proxy_protocol = true, trusted_proxies = {local} }},
  {{ name = "tls", listen = "127.0.0.1:0", pool = "ssh", protocol = "tcp", tls = {tls} }},
]
pool = [
  {{ name = "web", nodes = ["{web}"] }},
  {{ name = "mail", nodes = ["https://{mail_address}"], {unchecked} }},
  {{ name = "ssh", nodes = ["{ssh}"], {unchecked} }},
  {{ name = "inner", nodes = ["{inner}"], proxy_protocol = "v2", {unchecked} }},
]
route = [
  {{ name = "block", when.client = "203.0.113.8", then.refuse = 403 }},
  {{ name = "canary", when.share = {{ percent = 50, of = "requests" }}, then.pool = "web" }},
  {{ name = "sites", when.host = "*.test", then.pool = "web" }},
  {{ name = "mail", when.server_name = "mail.test", then = {mail} }},
  {{ name = "tcp-mail", when = {{ listener = ["shared", "tls"], server_name = "mail.test" }}, then = {mail} }},
  {{ name = "tcp-web", when = {{ listener = "shared", server_name = "*" }}, then.pool = "inner" }},
]"#,
            web = web.address(),
            local = "['127.0.0.0/8']",
            mail = "{ pool = 'mail', passthrough = true }",
        );
        Self {
            peer: Peer::start_file(&toml, &[]),
            web,
            authority,
            folder,
            _mail: mail,
        }
    }

    /// Returns the output of a client program that requests `https://host/` at this address.
    fn request(&self, program: &str, host: &str, at: SocketAddr) -> String {
        let (ca, port) = (self.authority.write(self.folder.path()), at.port());
        let mut command = Command::new(need::program(program));
        let url = format!("https://{host}:{port}/");
        match program {
            "curl" => command
                .args([
                    "--silent",
                    "--show-error",
                    "--max-time",
                    "20",
                    "--noproxy",
                    "*",
                    "--resolve",
                ])
                .args([format!("{host}:{port}:{}", at.ip()), url])
                .arg("--cacert")
                .arg(ca),
            "openssl" => command
                .args([
                    "s_client",
                    "-quiet",
                    "-verify_return_error",
                    "-connect",
                    &at.to_string(),
                    "-servername",
                    host,
                ])
                .args(["-verify_hostname", host, "-CAfile"])
                .arg(ca),
            _ => command
                .args([
                    "--headless=new",
                    "--no-sandbox",
                    "--disable-gpu",
                    "--disable-dev-shm-usage",
                    "--no-first-run",
                ])
                .args([
                    "--disable-background-networking",
                    "--no-proxy-server",
                    "--ignore-certificate-errors",
                ])
                .arg(format!("--host-resolver-rules=MAP *.test {}, MAP * ~NOTFOUND", at.ip()))
                .arg(format!(
                    "--user-data-dir={}",
                    self.folder.path().join("profile").display()
                ))
                .args(["--dump-dom", &url]),
        };
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the client starts");
        // Only openssl reads it.
        let _ = write!(
            child.stdin.take().expect("its input is a pipe"),
            "GET / HTTP/1.0\r\nHost: {host}\r\n\r\n"
        );
        let output = child.wait_with_output().expect("the client ends");
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    }

    /// Begins a handshake with a ClientHello of at least 1,800 bytes, and returns that.
    fn long_hello(&self, name: &str) -> (ClientConnection, Vec<u8>) {
        let client = self.authority.client(name);
        let mut config = Arc::unwrap_or_clone(client.config);
        config.alpn_protocols = vec![b"http/1.1".to_vec(), vec![b'x'; 200], vec![b'y'; 200]];
        let (mut tls, mut hello) = (
            ClientConnection::new(Arc::new(config), client.name).expect("the settings are valid"),
            Vec::new(),
        );
        tls.write_tls(&mut hello).expect("a vector takes all bytes");
        assert!(hello.len() >= 1_800, "{} bytes", hello.len());
        (tls, hello)
    }
}

#[test]
#[ignore = "system: needs root"]
fn clients_reach_a_web_app_and_a_tls_server_on_one_port() {
    let _isolation = isolate();
    let site = Site::start();
    for program in ["curl", "openssl", "chromium"] {
        for listener in ["https", "shared"] {
            for (host, expected) in [("shop.test", "web app"), ("mail.test", OPENSSL_PAGE)] {
                let output = site.request(program, host, site.peer.listener(listener));
                assert!(
                    output.contains(expected),
                    "{program} for {host} at {listener}: {output}"
                );
            }
        }
    }
}

#[test]
#[ignore = "system: needs openssl"]
fn a_long_client_hello_may_arrive_in_three_segments() {
    let site = Site::start();
    for (listener, name, expected) in [
        ("https", "mail.test", OPENSSL_PAGE),
        ("https", "shop.test", "web app"),
        ("shared", "mail.test", OPENSSL_PAGE),
        ("shared", "shop.test", "web app"),
        ("tls", "mail.test", OPENSSL_PAGE),
        ("tls", "shop.test", "hello GET"),
    ] {
        let (mut tls, hello) = site.long_hello(name);
        let client = RawClient::connect(site.peer.listener(listener));
        let mut stream = client.stream();
        for segment in hello.chunks(hello.len().div_ceil(3)) {
            stream.write_all(segment).unwrap();
            pause(Duration::from_millis(50));
        }
        let (mut stream, mut received) = (rustls::Stream::new(&mut tls, &mut stream), Vec::new());
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
        while !String::from_utf8_lossy(&received).contains(expected) {
            let mut byte = [0];
            io::Read::read_exact(&mut stream, &mut byte).unwrap_or_else(|error| panic!("{listener} {name}: {error}"));
            received.extend(byte);
        }
    }
}

#[test]
#[ignore = "system: needs openssl"]
fn a_decrypted_request_for_a_name_that_is_passed_through_gets_421() {
    let site = Site::start();
    let mut client = RawClient::connect_tls(site.peer.listener("https"), &site.authority.client("shop.test"));
    for (host, status) in [("mail.test", 421), ("MAIL.test.:443", 421), ("shop.test", 200)] {
        let response = client
            .request(format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n"))
            .unwrap();
        assert_eq!(response.status, status, "{host}");
    }
    assert_eq!(site.web.seen().requests_total, 1);
}

#[test]
#[ignore = "system: needs openssl"]
fn what_is_no_tls_goes_to_the_pool_of_a_tcp_listener() {
    let site = Site::start();
    // The clients of SSH and OpenVPN, and one that waits for its server.
    for first in [
        &b"SSH-2.0-OpenSSH_9.2\r\n"[..],
        b"\0\x0e\x38\x01\x02\x03\x04\x05\x06\x07\x08\0\0\0\0\0",
        b"",
    ] {
        let mut client = RawClient::connect(site.peer.listener("shared"));
        client.send(first).unwrap();
        assert_eq!(client.bytes(6 + first.len()).unwrap(), [b"hello ", first].concat());
    }
    let mut late = RawClient::connect(site.peer.listener("shared"));
    assert_eq!(late.bytes(6).unwrap(), b"hello ");
    late.send(site.long_hello("mail.test").1).unwrap();
    assert_eq!(
        late.end(WAIT_TIMEOUT),
        End::Reset,
        "a late name must not get past its routes"
    );
    let mut client = RawClient::connect(site.peer.listener("tls"));
    client.send("SSH-2.0-OpenSSH_9.2\r\n").unwrap();
    let received = client.read_to_end().unwrap_or_default();
    assert!(
        !received.starts_with(b"hello"),
        "a listener with TLS accepts nothing else"
    );
}

#[test]
#[ignore = "system: needs openssl"]
fn explain_shows_what_happens_to_a_connection() {
    let site = Site::start();
    for (arguments, expected) in [
        (
            "https://mail.test/",
            "Route mail forwards to pool mail without decrypting",
        ),
        (
            "https://mail.test/ --from 203.0.113.8",
            "Route block rejects the request with 403",
        ),
        (
            "https://mail.test/ --server-name shop.test",
            "Route mail rejects the request with 421",
        ),
        ("https://shop.test/", "forwards to pool web: node"),
        (
            "--server-name mail.test",
            "Route tcp-mail forwards to pool mail without decrypting",
        ),
        (
            "--server-name shop.test --listener https",
            "The listener decrypts the connection",
        ),
        (
            "--server-name shop.test --listener shared",
            "The node gets a PROXY header (v2)",
        ),
        ("--listener shared", "The listener forwards to pool ssh"),
        (
            "--listener shared --proxy 10.0.0.1",
            "listener shared reads no PROXY header",
        ),
        ("--server-name a/b", "Invalid server name"),
    ] {
        let text = site.peer.explain(arguments);
        assert!(text.contains(expected), "{arguments}: {text}");
    }
}

#[test]
#[ignore = "system: needs thousands of open files"]
fn timed_half_a_client_hello_occupies_little_memory_for_ten_seconds() {
    const CLIENTS: usize = 1_000;
    need::open_files(4 * CLIENTS as u64);
    let site = Site::start();
    let (_, hello) = site.long_hello("mail.test");
    let before = procfs::forget_peak(site.peer.pid());
    let connect = |number: usize| {
        let mut client = RawClient::connect(site.peer.listener(["https", "shared"][number % 2]));
        client.send(&hello[..hello.len() / 2]).unwrap();
        client
    };
    let mut clients: Vec<RawClient> = (0..CLIENTS).map(connect).collect();
    let (handshake_timeout, delay_max) = (Duration::from_secs(10), Duration::from_secs(5));
    let ((), waited) = wait_for("the timeouts", handshake_timeout + timeout_for(delay_max), || {
        (site.peer.failures("timeouts_handshake") == CLIENTS as u64).then_some(())
    });
    let growth = procfs::peak_resident_bytes(site.peer.pid()).saturating_sub(before);
    report::line(&format!(
        "{CLIENTS} halves of a ClientHello took {} KiB, for {waited:?}",
        growth / 1024
    ));
    assert!(
        clients
            .iter_mut()
            .all(|client| matches!(client.end(WAIT_TIMEOUT), End::Closed | End::Reset))
    );
    assert_in_time(
        "delay of the timeouts",
        waited.saturating_sub(handshake_timeout),
        delay_max,
    );
    assert!(growth < 56 << 20, "{growth} bytes");
}
