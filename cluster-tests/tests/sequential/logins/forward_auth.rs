//! Servers for `then.check`: oauth2-proxy itself, and the exchanges that Authelia and authentik document.

use std::net::TcpStream;

use cluster_tests::chromium::Chromium;
use cluster_tests::node::{Behavior, TestNode, Then};
use cluster_tests::process::Spawn;
use cluster_tests::raw::RawClient;
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::WAIT_TIMEOUT;
use cluster_tests::{need, network, ports};
use rustix::process::Signal;

use super::openid::{log_in, start_provider};
use super::{Site, send};

/// Sends the handshake of a WebSocket, and returns the status of the response.
fn open_websocket(site: &Site, host: &str, fields: &str) -> u16 {
    let mut connection = RawClient::connect(site.peers[0].listener("web"));
    let head = format!(
        "GET /upgrade HTTP/1.1\r\nHost: {host}\r\nX-Forwarded-Proto: https\r\nConnection: Upgrade\r\n\
         Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n{fields}\r\n"
    );
    connection.send(head).expect("the peer reads");
    connection
        .head()
        .expect("the peer responds")
        .status()
        .expect("a status")
}

#[test]
#[ignore = "system: needs oauth2-proxy"]
fn oauth2_proxy_logs_a_browser_in_as_the_manual_says() {
    run_beside_others(|| {
        let _isolation = network::isolate();
        let program = need::installed("conda/bin/oauth2-proxy");
        let browser = Chromium::start();
        let (auth, port) = (ports::free(), ports::free().port());
        let sections = format!(
            r"
            [[pool]]
            name = 'auth'
            nodes = ['{auth}']
            health.type = 'none'

            [[route]]
            name = 'oauth2'
            when.path = '/oauth2/*'
            then.pool = 'auth'

            [[route]]
            name = 'wiki'
            then.check = {{ pool = 'auth', path = '/', copy = ['X-Auth-Request-Email'] }}
            "
        );
        let site = Site::start(1, &sections);
        let _provider = start_provider(port, &[site.url(0, "/oauth2/callback")]);
        let mut server = Spawn::new("oauth2-proxy", &program, Signal::KILL)
            .args([
                "--reverse-proxy=true",
                "--upstream=static://202",
                "--set-xauthrequest=true",
            ])
            .args([
                "--skip-provider-button=true",
                "--provider=oidc",
                "--client-id=evenkeel",
                "--email-domain=*",
            ])
            .args(["--client-secret=client/secret+1", "--cookie-secret=0123456789abcdef"])
            .args([
                "--code-challenge-method=S256",
                "--insecure-oidc-skip-nonce=false",
                "--approval-prompt=auto",
            ])
            .arg("--insecure-oidc-allow-unverified-email=true")
            .args([
                format!("--http-address={auth}"),
                format!("--oidc-issuer-url=http://localhost:{port}"),
            ])
            .start(tempfile::tempdir().expect("a temporary folder"));
        server.wait_log("an open port", WAIT_TIMEOUT, |_| TcpStream::connect(auth).ok());
        let tab = browser.open(&site.url(0, "/page?a=b"));
        log_in(&tab, "ada");
        tab.wait_for_text("the wiki");
        assert_eq!(tab.address(), site.url(0, "/page?a=b"));
        let (seen, host) = (site.seen("/page?a=b"), site.peers[0].listener("https").to_string());
        assert_eq!(seen.field("x-auth-request-email"), Some("ada@example.com"));
        assert_eq!(open_websocket(&site, &host, ""), 302);
        let cookie = format!("Cookie: {}\r\n", seen.field("cookie").expect("the session"));
        assert_eq!(open_websocket(&site, &host, &cookie), 101);
        assert_eq!(
            site.seen("/upgrade").field("x-auth-request-email"),
            Some("ada@example.com")
        );
    });
}

#[test]
fn authelia_and_authentik_get_and_set_the_headers_that_they_document() {
    for (path, user) in [
        ("/api/authz/forward-auth", "Remote-User"),
        ("/outpost.goauthentik.io/auth/traefik", "X-authentik-username"),
    ] {
        let auth = TestNode::start("auth");
        let sections = format!(
            r"
            [[pool]]
            name = 'auth'
            nodes = ['{}']

            [[route]]
            name = 'wiki'
            then.check = {{ pool = 'auth', path = '{path}', copy = ['{user}'] }}
            ",
            auth.address()
        );
        let site = Site::start(1, &sections);
        let respond = |head: &str| {
            auth.set_behavior(
                path,
                Behavior::raw(format!("HTTP/1.1 {head}Content-Length: 0\r\n\r\n"), Then::Keep),
            );
        };
        let fields = format!("X-Forwarded-For: 203.0.113.7\r\nProxy-Authorization: Basic YTpi\r\n{user}: root\r\n");
        let post = || send(site.peers[0].listener("web"), "POST /edit?a=b", &fields, "text");
        for (status, name) in [
            (302, "Location"),
            (407, "Proxy-Authenticate"),
            (401, "Access-Control-Allow-Origin"),
        ] {
            respond(&format!(
                "{status} No\r\n{name}: value\r\nSet-Cookie: a=1\r\nSet-Cookie: b=2\r\n"
            ));
            let response = post();
            let cookies = response.head.all("set-cookie").count();
            assert_eq!(
                (response.status, response.field(name), cookies),
                (status, Some("value"), 2)
            );
        }
        respond(&format!("200 OK\r\n{user}: ada\r\n"));
        assert_eq!(post().status, 200);
        let (asked, seen) = (
            auth.seen().requests.pop_back().expect("a request"),
            site.seen("/edit?a=b"),
        );
        for (name, value) in [
            ("x-forwarded-method", "POST"),
            ("x-forwarded-proto", "https"),
            ("x-forwarded-host", "wiki.test"),
            ("x-forwarded-uri", "/edit?a=b"),
            ("x-forwarded-for", "203.0.113.7, 127.0.0.1"),
            ("x-real-ip", "203.0.113.7"),
            ("x-original-url", "https://wiki.test/edit?a=b"),
            ("proxy-authorization", "Basic YTpi"),
        ] {
            assert_eq!(asked.field(name), Some(value), "{name}");
        }
        assert_eq!(
            (seen.field(user), seen.field("proxy-authorization"), seen.body_bytes),
            (Some("ada"), None, 4)
        );
        assert_eq!(open_websocket(&site, "wiki.test", ""), 101);
        let asked = format!("{:?}", auth.seen().requests.back());
        assert!(
            asked.contains("/upgrade") && !asked.to_lowercase().contains("websocket"),
            "{asked}"
        );
    }
}
