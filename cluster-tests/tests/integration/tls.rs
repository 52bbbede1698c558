//! Tests of TLS listeners: certificate selection, versions, client certificates and handshakes, also with `curl` and
//! `openssl`.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use cluster_tests::certificates::{Authority, self_signed};
use cluster_tests::need;
use cluster_tests::node::TestNode;
use cluster_tests::peer::Peer;
use cluster_tests::raw::{End, RawClient};
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::wait_until;
use rcgen::{KeyPair, PKCS_ECDSA_P384_SHA384, PKCS_RSA_SHA256};
use rustls::{NamedGroup, ProtocolVersion};
use tempfile::TempDir;

/// A certificate authority, a folder for files, and a node.
struct Fixture {
    authority: Authority,
    folder: TempDir,
    node: TestNode,
}

impl Fixture {
    fn new() -> Self {
        Self {
            authority: Authority::new(),
            folder: tempfile::tempdir().expect("a temporary folder"),
            node: TestNode::start("a"),
        }
    }

    /// Issues a certificate for these names, and returns the inline table for the settings.
    fn certificate(&self, name: &str, names: &[&str]) -> String {
        let (certificate, key) = self.authority.issue_to(self.folder.path(), name, names);
        format!("{{ certificate_file = {certificate:?}, key_file = {key:?} }}")
    }

    /// Starts a peer whose listener `web` has these TLS settings.
    fn peer(&self, protocol: &'static str, tls: &str) -> Peer {
        let pool = Pool::new("web").unchecked().nodes([self.node.address()]);
        Peer::start(
            &Settings::default()
                .serve(protocol, pool)
                .listener_line(format!("[listener.tls]\n{tls}")),
        )
    }

    /// Returns the setting `certificates` with one certificate for each of two tenants.
    fn two_tenants(&self) -> String {
        let (shop, blog) = (
            self.certificate("shop", &["shop.test"]),
            self.certificate("blog", &["*.blog.test"]),
        );
        format!("certificates = [{shop}, {blog}]")
    }

    /// Sends `GET /` with curl, which trusts the authority.
    fn curl(&self, peer: &Peer, host: &str, more: &[&str]) -> Output {
        let at = peer.listener("web");
        let authority = self.authority.write(self.folder.path());
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--show-error", "--max-time", "10", "--cacert"])
            .arg(authority);
        curl.arg("--resolve")
            .arg(format!("{host}:{}:{}", at.port(), at.ip()))
            .args(more);
        curl.arg(format!("https://{host}:{}/", at.port()))
            .output()
            .expect("curl runs")
    }
}

/// Opens a connection with `openssl s_client`, closes it, and returns the output.
fn s_client(at: SocketAddr, more: &[&str]) -> String {
    let mut openssl = Command::new("openssl");
    openssl
        .args(["s_client", "-connect", &at.to_string()])
        .args(more)
        .stdin(Stdio::null());
    let output = openssl.output().expect("openssl runs");
    let text = [output.stdout, output.stderr].concat();
    String::from_utf8_lossy(&text).into_owned()
}

#[test]
#[ignore = "system: needs openssl"]
fn clients_get_only_the_certificate_of_the_requested_name() {
    let fixture = Fixture::new();
    let peer = fixture.peer("http", &fixture.two_tenants());
    let at = peer.listener("web");
    for name in ["shop.test", "www.blog.test"] {
        let mut client = RawClient::connect_tls(at, &fixture.authority.client(name));
        assert_eq!(client.get("/").text().trim_end(), "a", "{name}");
        let tls = client.tls().expect("the connection uses TLS");
        assert_eq!(tls.protocol_version(), Some(ProtocolVersion::TLSv1_3));
        let group = tls
            .negotiated_key_exchange_group()
            .map(rustls::crypto::SupportedKxGroup::name);
        assert_eq!(
            group,
            Some(NamedGroup::X25519MLKEM768),
            "the key exchange is post-quantum"
        );
    }
    let requests = fixture.node.seen().requests;
    let request = requests.back().expect("a request");
    assert_eq!(request.field("x-forwarded-proto"), Some("https"));
    assert!(
        request
            .field("forwarded")
            .is_some_and(|value| value.ends_with(";proto=https")),
        "{request:?}"
    );

    need::program("openssl");
    need::program("curl");
    for host in ["shop.test", "a.blog.test"] {
        let output = fixture.curl(&peer, host, &[]);
        assert_eq!(
            String::from_utf8_lossy(&output.stdout).trim_end(),
            "a",
            "{host}: {output:?}"
        );
    }
    for protocol in ["h2", "http/1.1", "http/1.0"] {
        let output = s_client(at, &["-servername", "shop.test", "-alpn", protocol]);
        assert!(output.contains(&format!("ALPN protocol: {protocol}\n")), "{output}");
    }
    let before = peer.failures("names_unrecognized");
    for unknown in ["other.test", "blog.test", "a.b.blog.test"] {
        let output = s_client(at, &["-servername", unknown]);
        assert!(output.contains("unrecognized name"), "{unknown}: {output}");
        assert!(
            !output.contains("BEGIN CERTIFICATE"),
            "{unknown} gets no certificate: {output}"
        );
    }
    let output = s_client(at, &["-noservername"]);
    assert!(
        output.contains("unrecognized name") && !output.contains("BEGIN CERTIFICATE"),
        "{output}"
    );
    wait_until("the unrecognized names to be counted", || {
        peer.failures("names_unrecognized") == before + 4
    });
}

#[test]
#[ignore = "system: needs openssl"]
fn clients_without_a_known_name_get_the_address_or_default_certificate() {
    need::program("openssl");
    let fixture = Fixture::new();
    let address = fixture.certificate("address", &["shop.test", "127.0.0.1"]);
    let blog = fixture.certificate("blog", &["blog.test"]);
    let authority = fixture.authority.write(fixture.folder.path());
    let verified = |peer: &Peer, sni: &[&str], name: &[&str]| {
        let ca = authority.to_str().expect("a path in UTF-8");
        let output = s_client(
            peer.listener("web"),
            &[sni, &["-CAfile", ca, "-verify_return_error"], name].concat(),
        );
        assert!(output.contains("Verify return code: 0 (ok)"), "{output}");
    };
    let peer = fixture.peer("http", &format!("certificates = [{blog}, {address}]"));
    verified(&peer, &["-noservername"], &["-verify_ip", "127.0.0.1"]);
    let peer = fixture.peer(
        "http",
        &format!("certificates = [{blog}, {address}]\ndefault = \"BLOG.test\""),
    );
    verified(&peer, &["-noservername"], &["-verify_ip", "127.0.0.1"]);
    verified(
        &peer,
        &["-servername", "other.test"],
        &["-verify_hostname", "blog.test"],
    );
    // A single certificate without a list, with the key in the same file.
    let (certificate, key) = fixture.authority.issue(&["one.test"]);
    let both = fixture.folder.path().join("both.pem");
    std::fs::write(&both, format!("{certificate}{key}")).expect("a temporary folder takes a file");
    let peer = fixture.peer("http", &format!("certificates = {{ certificate_file = {both:?} }}"));
    verified(&peer, &["-servername", "one.test"], &["-verify_hostname", "one.test"]);
    assert!(
        peer.log()
            .contains("every user of this machine can read the private key"),
        "the log warns about a key that every user can read: {}",
        peer.log()
    );
}

#[test]
#[ignore = "system: needs openssl"]
fn old_tls_versions_are_rejected() {
    need::program("openssl");
    let fixture = Fixture::new();
    let peer = fixture.peer("http", &fixture.two_tenants());
    let at = peer.listener("web");
    let with = |version: &str| {
        s_client(
            at,
            &["-servername", "shop.test", version, "-cipher", "DEFAULT:@SECLEVEL=0"],
        )
    };
    for version in ["-tls1", "-tls1_1"] {
        let output = with(version);
        assert!(
            output.contains(" alert ") && !output.contains("BEGIN CERTIFICATE"),
            "{version}: {output}"
        );
    }
    assert!(with("-tls1_2").contains("BEGIN CERTIFICATE"), "TLS 1.2 is supported");
    assert_eq!(peer.failures("handshakes_failed"), 2);
    let strict = fixture.peer("http", &format!("{}\nmin_version = \"1.3\"", fixture.two_tenants()));
    let output = s_client(strict.listener("web"), &["-servername", "shop.test", "-tls1_2"]);
    assert!(output.contains("alert protocol version"), "{output}");
}

#[test]
#[ignore = "system: needs curl"]
fn a_node_gets_the_certificate_of_the_client_and_no_forged_one() {
    need::program("curl");
    let fixture = Fixture::new();
    let ca = fixture.authority.write(fixture.folder.path());
    let (certificate, key) = fixture
        .authority
        .issue_to(fixture.folder.path(), "client", &["client.test"]);
    let tls = format!(
        "{}\nclient_certificates = {{ ca_file = {ca:?}, required = false }}\n\
         [[route]]\nname = 'a'\nthen.request_headers.set.Client-Cert = '{{client_certificate}}'",
        fixture.two_tenants()
    );
    let peer = fixture.peer("http", &tls);

    let pem = std::fs::read_to_string(&certificate).expect("a file");
    let der: String = pem.lines().skip(1).take_while(|line| !line.starts_with('-')).collect();
    let own = [
        "--cert",
        certificate.to_str().expect("UTF-8"),
        "--key",
        key.to_str().expect("UTF-8"),
    ];
    for (arguments, expected) in [(&own[..], Some(der.as_str())), (&[], None)] {
        let output = fixture.curl(
            &peer,
            "shop.test",
            &[arguments, &["--header", "Client-Cert: forged"]].concat(),
        );
        assert!(output.status.success(), "{output:?}");
        let seen = fixture.node.seen().requests.pop_back().expect("a request");
        assert_eq!(seen.field("client-cert"), expected);
    }
}

#[test]
#[ignore = "system: needs curl"]
fn client_certificates_are_verified_and_can_be_required() {
    need::program("curl");
    let fixture = Fixture::new();
    let ca = fixture.authority.write(fixture.folder.path());
    let (certificate, key) = fixture
        .authority
        .issue_to(fixture.folder.path(), "client", &["client.test"]);
    let (untrusted_certificate, untrusted_key) =
        Authority::new().issue_to(fixture.folder.path(), "stranger", &["client.test"]);
    let as_text = |path: &Path| path.to_str().expect("a path in UTF-8").to_owned();
    let own = ["--cert", &as_text(&certificate), "--key", &as_text(&key)].map(str::to_owned);
    let untrusted = [
        "--cert",
        &as_text(&untrusted_certificate),
        "--key",
        &as_text(&untrusted_key),
    ]
    .map(str::to_owned);
    for (required, accepts_none, error) in [(true, false, "certificate required"), (false, true, "")] {
        let tls = format!(
            "{}\nclient_certificates = {{ ca_file = {ca:?}, required = {required} }}",
            fixture.two_tenants()
        );
        let peer = fixture.peer("http", &tls);
        let send_request = |arguments: &[String]| {
            let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
            fixture.curl(&peer, "shop.test", &arguments)
        };
        assert!(send_request(&own).status.success(), "{:?}", send_request(&own));
        let without_certificate = send_request(&[]);
        assert_eq!(
            without_certificate.status.success(),
            accepts_none,
            "{without_certificate:?}"
        );
        assert!(
            String::from_utf8_lossy(&without_certificate.stderr).contains(error),
            "{without_certificate:?}"
        );
        assert!(
            !send_request(&untrusted).status.success(),
            "a certificate of another authority is rejected"
        );
    }
}

#[test]
#[ignore = "system: needs curl"]
fn a_self_signed_client_certificate_is_accepted_only_if_listed() {
    need::program("curl");
    let fixture = Fixture::new();
    let path = |name: &str| {
        fixture
            .folder
            .path()
            .join(name)
            .to_str()
            .expect("a path in UTF-8")
            .to_owned()
    };
    let [listed, other] = ["named", "other"].map(|name| {
        let key = KeyPair::generate().expect("a key");
        let certificate = self_signed(&[], &key);
        std::fs::write(path(name), format!("{certificate}{}", key.serialize_pem())).expect("a file");
        certificate
    });
    assert_ne!(listed, other);
    // The file has an authority and a client certificate, joined without a newline.
    std::fs::write(path("ca"), format!("{}{listed}", fixture.authority.pem().trim_end())).expect("a file");
    let tls = format!(
        "{}\nclient_certificates = {{ ca_file = {:?} }}",
        fixture.two_tenants(),
        path("ca")
    );
    let peer = fixture.peer("http", &tls);
    let send_request = |name: &str| fixture.curl(&peer, "shop.test", &["--cert", &path(name)]);
    assert!(send_request("named").status.success(), "{:?}", send_request("named"));
    assert!(
        !send_request("other").status.success(),
        "a self-signed certificate that is not listed is rejected"
    );
}

#[test]
#[ignore = "system: needs openssl"]
fn a_name_can_have_an_ecdsa_and_an_rsa_certificate() {
    need::program("openssl");
    let fixture = Fixture::new();
    let [ecdsa, rsa] = [("ecdsa", &PKCS_ECDSA_P384_SHA384), ("rsa", &PKCS_RSA_SHA256)].map(|(name, kind)| {
        let key = KeyPair::generate_for(kind).expect("a key");
        let file = fixture.folder.path().join(name);
        std::fs::write(&file, self_signed(&["shop.test"], &key) + &key.serialize_pem()).expect("a file");
        format!("{{ certificate_file = {file:?} }}")
    });
    for certificates in [format!("[{ecdsa}, {rsa}]"), format!("[{rsa}, {ecdsa}]")] {
        let peer = fixture.peer(
            "tcp",
            &format!("certificates = {certificates}\ndefault = \"shop.test\""),
        );
        for cipher in ["ECDHE-ECDSA-AES256-GCM-SHA384", "ECDHE-RSA-CHACHA20-POLY1305"] {
            for name in [&["-servername", "shop.test"][..], &["-noservername"]] {
                let output = s_client(peer.listener("web"), &[name, &["-tls1_2", "-cipher", cipher]].concat());
                assert!(
                    output.contains(&format!("Cipher is {cipher}")),
                    "{name:?}, {certificates}: {output}"
                );
            }
        }
    }
}

#[test]
fn a_tcp_listener_terminates_tls_and_supports_half_close() {
    let fixture = Fixture::new();
    let peer = fixture.peer("tcp", &fixture.two_tenants());
    let mut client = RawClient::connect_tls(peer.listener("web"), &fixture.authority.client("shop.test"));
    let body = vec![b'x'; 300_000];
    let head = format!(
        "POST /echo HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\nConnection: close\r\n\r\n",
        body.len()
    );
    client
        .send([head.as_bytes(), &body].concat())
        .expect("the peer reads from the connection");
    client.shutdown_write();
    let response = client.read_response("POST").expect("a response after the half close");
    assert!(response.body == body);
    assert_eq!(
        client.end(Duration::from_secs(5)),
        End::Closed,
        "the peer closes TLS in order"
    );

    // A client that disconnects without a TLS close also ends its connection.
    let client = RawClient::connect_tls(peer.listener("web"), &fixture.authority.client("shop.test"));
    let open = || peer.json("/api/health/detailed")["listeners"][0]["counts"]["connections_open"].as_u64();
    wait_until("the connection to be open", || open() == Some(1));
    client.reset();
    wait_until("the connection to be closed", || open() == Some(0));
}

#[test]
fn bodies_of_any_size_pass_over_tls_in_both_directions() {
    let fixture = Fixture::new();
    let peer = fixture.peer("http", &fixture.two_tenants());
    let mut client = RawClient::connect_tls(peer.listener("web"), &fixture.authority.client("shop.test"));
    for length in [0, 1, 16_383, 16_384, 16_385, 70_000, 3_000_000] {
        let body: Vec<u8> = (0..length)
            .map(|at: u32| at.wrapping_mul(2_654_435_761).to_le_bytes()[3])
            .collect();
        let head = format!("POST /echo HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n");
        let response = client
            .request([head.as_bytes(), &body].concat())
            .unwrap_or_else(|error| panic!("{length} bytes: {error:?}"));
        assert!(response.status == 200 && response.body == body, "{length} bytes");
    }
}

#[test]
fn an_incomplete_handshake_times_out() {
    let fixture = Fixture::new();
    let peer = fixture.peer(
        "http",
        &format!("{}\nhandshake_timeout = \"1s\"", fixture.two_tenants()),
    );
    let mut silent = RawClient::connect(peer.listener("web"));
    let mut partial = RawClient::connect(peer.listener("web"));
    partial
        .send([22, 3, 1, 2, 0, 1])
        .expect("the peer reads from the connection");
    for client in [&mut silent, &mut partial] {
        assert!(matches!(client.end(Duration::from_secs(10)), End::Closed | End::Reset));
    }
    wait_until("both handshake timeouts to be counted", || {
        peer.failures("timeouts_handshake") == 2
    });
    let mut plain = RawClient::connect(peer.listener("web"));
    plain
        .send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
        .expect("the peer reads from the connection");
    assert!(matches!(
        plain.end(Duration::from_secs(10)),
        End::Closed | End::Reset | End::Bytes(_)
    ));
    wait_until("the request without TLS to be counted", || {
        peer.failures("handshakes_failed") == 1
    });
}

#[test]
fn tls_sessions_are_resumed_and_counted() {
    let fixture = Fixture::new();
    let peer = fixture.peer("http", &fixture.two_tenants());
    let client = fixture.authority.client("shop.test");
    for _ in 0..3 {
        let mut raw = RawClient::connect_tls(peer.listener("web"), &client);
        assert_eq!(raw.get("/").status, 200);
    }
    let counts = &peer.json("/api/health/detailed")["listeners"][0]["counts"];
    assert_eq!(
        (
            counts["handshakes_total"].as_u64(),
            counts["handshakes_resumed"].as_u64()
        ),
        (Some(3), Some(2))
    );
}

#[test]
#[ignore = "system: needs sslscan"]
fn sslscan_finds_no_old_version_and_no_weak_cipher() {
    let program = need::program("sslscan");
    let fixture = Fixture::new();
    let peer = fixture.peer("http", &fixture.two_tenants());
    let result = Command::new(program)
        .args(["--no-colour", "--sni-name=shop.test"])
        .arg(peer.listener("web").to_string())
        .output()
        .expect("sslscan runs");
    let output = String::from_utf8_lossy(&result.stdout).into_owned();
    let words = |line: &str| line.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
    let versions: Vec<Vec<String>> = output
        .lines()
        .map(words)
        .filter(|words| matches!(words.get(1).map(String::as_str), Some("enabled" | "disabled")))
        .collect();
    let is_enabled = |version: &str| {
        versions
            .iter()
            .find(|words| words[0] == version)
            .map(|words| words[1] == "enabled")
    };
    for (version, enabled) in [
        ("SSLv2", false),
        ("SSLv3", false),
        ("TLSv1.0", false),
        ("TLSv1.1", false),
        ("TLSv1.2", true),
        ("TLSv1.3", true),
    ] {
        assert_eq!(is_enabled(version), Some(enabled), "{version}: {output}");
    }
    // Every cipher suite has forward secrecy and authenticated encryption.
    let suites: Vec<Vec<String>> = output
        .lines()
        .map(words)
        .filter(|words| matches!(words.first().map(String::as_str), Some("Preferred" | "Accepted")))
        .collect();
    assert!(suites.len() >= 6, "{output}");
    for suite in &suites {
        let name = &suite[4];
        assert!(name.starts_with("TLS_") || name.starts_with("ECDHE-"), "{name}");
        assert!(
            name.contains("GCM") || name.contains("POLY1305") || name.contains("CHACHA20"),
            "{name}"
        );
    }
    for expected in [
        "Session renegotiation not supported",
        "TLSv1.3 not vulnerable to heartbleed",
        "TLSv1.2 not vulnerable to heartbleed",
    ] {
        assert!(output.contains(expected), "{expected}: {output}");
    }
    assert!(
        output.contains("Subject:  shop.test") || output.contains("DNS:shop.test"),
        "{output}"
    );
    assert!(
        !output.contains("blog.test"),
        "the output does not mention the other tenant: {output}"
    );
}
