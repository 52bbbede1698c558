//! Changes of listeners and certificates under load: no request fails, and no WebSocket or download is interrupted.

use std::net::SocketAddr;
use std::time::Duration;

use cluster_tests::certificates::Authority;
use cluster_tests::environment::is_soak;
use cluster_tests::load::{Load, LoadStatistics, Plan, failures};
use cluster_tests::node::TestNode;
use cluster_tests::peer::{Peer, write_settings};
use cluster_tests::ports;
use cluster_tests::raw::{RawClient, TlsClient, get_once};
use cluster_tests::report;
use cluster_tests::settings::{Listener, Pool, Settings};
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for, wait_until};
use rustix::process::Signal;

const REJECTED: &str = "Reload failed: the settings have errors";
const UPDATED: &str = "listeners updated";

/// The number of rounds, each with a new certificate and new settings: in a short run, and in a soak run.
const RELOADS: (u32, u32) = (10, 60);
/// The requests per second of each of the two loads: in a short run, and in a soak run.
const RATE: (u32, u32) = (100, 1_000);
/// The minimum number of requests of each load in a soak run.
const REQUESTS_SOAK: usize = 50_000;
/// The size of the download. The node sends 16 KiB every 5 ms.
const DOWNLOAD_BYTES: usize = 24 * 1024 * 1024;

/// Waits until the log contains `text` at least `times` times.
fn wait_for_log(peer: &mut Peer, text: &str, times: usize) {
    peer.process().wait_log(text, WAIT_TIMEOUT, |log| {
        (log.matches(text).count() >= times).then_some(())
    });
}

/// Returns the certificate that the listener presents to a new connection.
fn presented_certificate(listener: SocketAddr, client: &TlsClient) -> Vec<u8> {
    let raw = RawClient::connect_tls(listener, client);
    raw.tls()
        .and_then(|tls| tls.peer_certificates()?.first())
        .expect("a certificate")
        .to_vec()
}

/// Sends `word` through an echo tunnel, and returns whether it comes back.
fn echoes(tunnel: &mut RawClient, word: &str) -> bool {
    tunnel.send(word).is_ok() && tunnel.bytes(word.len()).is_ok_and(|echo| echo == word.as_bytes())
}

/// Upgrades a connection to an echo tunnel.
fn upgrade(mut raw: RawClient) -> RawClient {
    raw.send("GET /upgrade HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n")
        .expect("the request is sent");
    let head = raw.head().expect("a response");
    assert_eq!(head.status(), Ok(101));
    raw
}

#[test]
#[ignore = "system: creates load"]
fn changing_listeners_and_certificates_interrupts_no_client() {
    let (authority, folder, node) = (
        Authority::new(),
        tempfile::tempdir().expect("a folder"),
        TestNode::start("a"),
    );
    let (certificate, key) = authority.issue_to(folder.path(), "shop", &["shop.test"]);
    let tls = format!("[listener.tls]\ncertificates = {{ certificate_file = {certificate:?}, key_file = {key:?} }}");
    let (reloads, rate) = if is_soak() {
        (RELOADS.1, RATE.1)
    } else {
        (RELOADS.0, RATE.0)
    };
    let (secure, plain, temporary) = (ports::free(), ports::free(), ports::free());
    let settings = |round: u32| {
        let mut settings = Settings::default().serve("http", Pool::new("web").unchecked().nodes([node.address()]));
        let listener = |name: &str, listen: SocketAddr, lines: &[String]| Listener {
            name: name.to_owned(),
            listen,
            protocol: "http",
            pool: "web".to_owned(),
            lines: lines.to_vec(),
            tls: None,
        };
        // Every other round changes a timeout and adds a listener, which the next round removes.
        let changing = format!("head_timeout = \"{}s\"", 10 + round % 2);
        settings.listeners = vec![
            listener("secure", secure, &[changing.clone(), tls.clone()]),
            listener("plain", plain, &[changing]),
        ];
        if round % 2 == 1 {
            settings.listeners.push(listener("coming", temporary, &[]));
        }
        settings.evenkeel_toml()
    };
    let mut peer = Peer::start_file(&settings(0), &[]);
    let client = authority.client("shop.test");
    let mut tunnel = upgrade(RawClient::connect_tls(secure, &client));
    let mut plain_tunnel = upgrade(RawClient::connect(plain));
    let download = std::thread::spawn({
        let client = client.clone();
        move || {
            let mut raw = RawClient::connect_tls(secure, &client);
            raw.request(format!("GET /slow/{DOWNLOAD_BYTES} HTTP/1.1\r\nHost: a\r\n\r\n"))
                .map(|response| response.body.len())
        }
    });
    let loads = [
        Load::start(&Plan::get(secure, rate).over_tls(client.clone())),
        Load::start(&Plan::get(plain, rate)),
    ];
    wait_until("100 responses", || loads.iter().all(|load| load.count() > 100));

    for round in 1..=reloads {
        let before = presented_certificate(secure, &client);
        let updates = peer.log().matches(UPDATED).count();
        // The peer detects the new certificate without a signal.
        authority.issue_to(folder.path(), "shop", &["shop.test"]);
        wait_until("the new certificate", || {
            presented_certificate(secure, &client) != before
        });
        wait_for_log(&mut peer, UPDATED, updates + 1);
        let updates = peer.log().matches(UPDATED).count();
        write_settings(peer.process().folder(), &settings(round));
        peer.process().signal(Signal::HUP);
        wait_for_log(&mut peer, UPDATED, updates + 1);
        if round % 2 == 1 {
            wait_until("the new listener", || {
                get_once(temporary, "/").is_some_and(|response| response.status == 200)
            });
        } else {
            wait_until("the listener to close", || RawClient::try_connect(temporary).is_err());
        }
        let word = format!("round {round}");
        assert!(echoes(&mut tunnel, &word) && echoes(&mut plain_tunnel, &word), "{word}");
        let counts: Vec<usize> = loads.iter().map(Load::count).collect();
        wait_until("50 more responses", || {
            loads
                .iter()
                .zip(&counts)
                .all(|(load, before)| load.count() > before + 50)
        });
    }
    if is_soak() {
        let done = || loads.iter().all(|load| load.count() >= REQUESTS_SOAK);
        wait_for("all requests of the soak run", Duration::from_secs(120), || {
            done().then_some(())
        });
    }
    assert_eq!(
        download.join().expect("the client thread succeeds"),
        Ok(DOWNLOAD_BYTES),
        "the download completes"
    );
    assert!(echoes(&mut tunnel, "the end") && echoes(&mut plain_tunnel, "the end"));
    for load in loads {
        let outcomes = load.stop();
        report::line(&format!("{}, {reloads} × 2 reloads", LoadStatistics::of(&outcomes)));
        assert_eq!(failures(&outcomes, 10), [""; 0]);
    }
}

#[test]
fn renaming_a_pool_fails_no_request() {
    let node = TestNode::start("a");
    let (at, relay_address) = (ports::free(), ports::free());
    let settings_with_pool = |pool: &str| {
        let mut settings = Settings::one(pool, "http", [node.address()]);
        settings.listeners[0].listen = at;
        settings.listeners[0].name = "web".to_owned();
        let web = settings.listeners[0].clone();
        settings.listeners.push(Listener {
            name: "relay".to_owned(),
            listen: relay_address,
            protocol: "tcp",
            ..web
        });
        settings.evenkeel_toml()
    };
    let mut peer = Peer::start_file(&settings_with_pool("first"), &[]);
    let load = Load::start(&Plan::get(at, RATE.0));
    wait_until("100 responses", || load.count() > 100);
    let mut upload = RawClient::connect(at);
    upload
        .send("POST /digest HTTP/1.1\r\nHost: test\r\nContent-Length: 5\r\n\r\nhell")
        .expect("the peer reads it");
    for (round, pool) in ["second", "third", "first", "second"].into_iter().enumerate() {
        write_settings(peer.process().folder(), &settings_with_pool(pool));
        wait_for_log(&mut peer, UPDATED, round + 1);
        wait_until("the renamed pool", || {
            peer.get(&format!("/api/v1/pools/{pool}")).status == 200
        });
        let count = load.count();
        wait_until("50 more responses", || load.count() > count + 50);
        assert_eq!(
            RawClient::connect(relay_address).get("/").status,
            200,
            "through the TCP relay to {pool}"
        );
    }
    assert_eq!(failures(&load.stop(), 10), [""; 0]);
    upload.send("o").expect("the peer reads it");
    assert_eq!(
        upload.read_response("POST").expect("a response").status,
        200,
        "the upload was read before"
    );
}

#[test]
fn invalid_certificates_and_listeners_do_not_replace_working_ones() {
    let (authority, folder, node) = (
        Authority::new(),
        tempfile::tempdir().expect("a folder"),
        TestNode::start("a"),
    );
    let (certificate, key) = authority.issue_to(folder.path(), "shop", &["shop.test"]);
    let tls = format!("[listener.tls]\ncertificates = {{ certificate_file = {certificate:?}, key_file = {key:?} }}");
    let settings = Settings::one("web", "http", [node.address()]).listener_line(tls);
    let mut peer = Peer::start(&settings);
    let (listener, client) = (peer.listener("web"), authority.client("shop.test"));
    let first = presented_certificate(listener, &client);
    let mut open = RawClient::connect_tls(listener, &client);

    // The certificate does not match the key, as while an operator replaces both files.
    let (other, _) = Authority::new().issue(&["shop.test"]);
    std::fs::write(&certificate, other).expect("a file");
    wait_for_log(&mut peer, "its private key does not belong to the certificate", 1);
    assert!(presented_certificate(listener, &client) == first && open.get("/").status == 200);
    std::fs::write(&certificate, "no certificate").expect("a file");
    wait_for_log(&mut peer, "there is no certificate in it", 1);
    std::fs::remove_file(&certificate).expect("a file");
    wait_for_log(&mut peer, "there is no such file", 1);
    wait_for_log(&mut peer, REJECTED, 3);
    assert!(presented_certificate(listener, &client) == first && open.get("/").status == 200);
    authority.issue_to(folder.path(), "shop", &["shop.test"]);
    wait_until("the new certificate", || {
        presented_certificate(listener, &client) != first
    });
    assert_eq!(
        open.get("/").status,
        200,
        "the connection with the old certificate stays open"
    );

    // Another socket already listens on this address.
    let other_socket = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = other_socket.local_addr().expect("its address");
    let mut moved = settings.clone();
    moved.listeners[0].listen = address;
    let second = presented_certificate(listener, &client);
    write_settings(peer.process().folder(), &moved.evenkeel_toml());
    wait_for_log(&mut peer, "not every listener can be started", 1);
    wait_for_log(&mut peer, "stop the other process", 1);
    assert!(presented_certificate(listener, &client) == second && open.get("/").status == 200);
}

#[test]
fn a_changed_symlink_loads_the_new_certificate() {
    let (authority, folder, node) = (
        Authority::new(),
        tempfile::tempdir().expect("a folder"),
        TestNode::start("a"),
    );
    // Kubernetes mounts secrets like this: the files link to a folder through a symlink that is replaced.
    let at = |name: &str| folder.path().join(name);
    for version in ["v1", "v2"] {
        std::fs::create_dir(at(version)).expect("a folder");
        authority.issue_to(&at(version), "tls", &["shop.test"]);
    }
    let link = |target: &str, name: &str| std::os::unix::fs::symlink(target, at(name)).expect("a link");
    link("v1", "..data");
    link("..data/tls.pem", "tls.crt");
    link("..data/tls.key", "tls.key");
    let (certificate, key) = (at("tls.crt"), at("tls.key"));
    let tls = format!("[listener.tls]\ncertificates = {{ certificate_file = {certificate:?}, key_file = {key:?} }}");
    let peer = Peer::start(&Settings::one("web", "http", [node.address()]).listener_line(tls));
    let client = authority.client("shop.test");
    let first = presented_certificate(peer.listener("web"), &client);
    link("v2", "..new");
    std::fs::rename(at("..new"), at("..data")).expect("the link is replaced");
    wait_until("the new certificate", || {
        presented_certificate(peer.listener("web"), &client) != first
    });
    assert!(!peer.log().contains(REJECTED), "{}", peer.log());
}
