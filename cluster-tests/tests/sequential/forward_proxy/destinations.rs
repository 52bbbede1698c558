//! The destinations that clients may name, and the rules that choose an exit for them.

use std::io::{self, BufRead, BufReader, Write};
use std::net::SocketAddr;

use cluster_tests::api::{Api, Request};
use cluster_tests::peer::Peer;
use cluster_tests::raw::RawClient;
use cluster_tests::tcp_server;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_until};
use serde_json::{Value, json};

use super::{API, connect, connect_by_socks, listener, node};

/// Starts an exit that connects nowhere. Each tunnel tells the region of the exit and the destination.
fn start_exit(region: &'static str) -> SocketAddr {
    tcp_server::start(move |stream| {
        let (mut stream, mut head) = (BufReader::new(stream), String::new());
        while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head)? > 0 {}
        write!(
            stream.get_mut(),
            "HTTP/1.1 200 OK\r\n\r\n{region} {}",
            head.split(' ').nth(1).unwrap_or_default()
        )?;
        io::Result::Ok(())
    })
}

/// Starts a peer with exits in `jp`, which it prefers, and in `se`.
fn start(more: &str) -> Peer {
    let nodes = node("jp-1", start_exit("jp")) + &node("se-1", start_exit("se"));
    let region = r"
        [[region]]
        name = 'default'
        prefer = ['jp']
        ";
    let toml = format!(
        "{API}{}[[pool]]\nname = 'exits'\n{nodes}{region}{more}",
        listener("exits", "")
    );
    let peer = Peer::start_file(&toml, &[]);
    wait_until("the preferred exit", || {
        read(connect(peer.listener("exits"), "ada", "a.test:1")) == "jp a.test:1"
    });
    peer
}

fn read<E>(tunnel: Result<RawClient, E>) -> String {
    let bytes = tunnel.map(|mut tunnel| tunnel.read_to_end().expect("the tunnel ends"));
    bytes.map_or_else(
        |_| "rejected".to_owned(),
        |bytes| String::from_utf8_lossy(&bytes).into_owned(),
    )
}

#[test]
fn routes_and_exits_get_the_same_name_with_hyphens_anywhere() {
    let route = "when = { listener = 'exits', domain = 'my-*.blog.test' }\nthen = { pool = 'exits', region = 'se' }";
    let peer = start(&format!("[[route]]\nname = 'blogs'\n{route}\n"));
    let proxy = peer.listener("exits");
    for (user, host, expected) in [
        ("build-agent", "-a_.test", "jp -a_.test:443"),
        ("build-agent-region-se", "_a-.test", "se _a-.test:443"),
        ("ada", "My-.Blog.test.", "se my-.blog.test:443"),
        ("ada", "my_.blog.test", "jp my_.blog.test:443"),
        ("ada", "a b.test", "rejected"),
        ("ada", "a.test\r\nb", "rejected"),
        ("ada", "a.test\0.b", "rejected"),
    ] {
        assert_eq!(read(connect(proxy, user, &format!("{host}:443"))), expected, "{host:?}");
        assert_eq!(read(connect_by_socks(proxy, user, host, 443)), expected, "{host:?}");
    }
}

#[test]
fn rules_of_the_controller_choose_the_exit() {
    let peer = start(
        r"
        [[listener]]
        name = 'web'
        listen = '127.0.0.1:0'
        pool = 'web'

        [[pool]]
        name = 'web'
        ",
    );
    let api = Api {
        address: peer.api(),
        namespace: None,
    };
    let create = |name: &str, condition: Value, action: Value| {
        let rule = json!({ "name": name, "condition": condition, "action": action });
        let created = api.request(&Request::write("POST", "/api/load-balancer/rules", rule), WAIT_TIMEOUT);
        let created = created.expect("a response");
        assert_eq!(created.status, 201, "{}", created.json);
        created.json["warnings"].to_string().contains("no effect")
    };
    assert!(!create(
        "radio",
        json!({ "domain": "*.radio.test" }),
        json!({ "country": "se" })
    ));
    assert!(!create("norway", json!({ "country": "no" }), json!({ "node": "se-1" })));
    assert!(!create(
        "site",
        json!({ "domain": "site.test" }),
        json!({ "pool": "web" })
    ));
    assert!(!create(
        "phones",
        json!({ "source_device": "Pixel" }),
        json!({ "country": "se" })
    ));
    assert!(create(
        "tv",
        json!({ "source_device": "TV", "listener": ["exits"] }),
        json!({ "country": "se" })
    ));
    let exit = |user: &str, to: &str| read(connect(peer.listener("exits"), user, to));
    wait_until("the rules", || exit("ada-region-no", "a.test:80") == "se a.test:80");
    assert_eq!(exit("ada", "p1.radio.test:443"), "se p1.radio.test:443");
    assert_eq!(exit("ada", "site.test:443"), "jp site.test:443");
    let rules = peer.json("/api/load-balancer/rules");
    for (name, condition) in [
        ("radio", json!({ "domain": "*.radio.test", "listener": ["exits"] })),
        ("norway", json!({ "country": "no", "listener": ["exits"] })),
        ("site", json!({ "domain": "site.test" })),
        ("phones", json!({ "source_device": "Pixel" })),
    ] {
        let rule = rules.as_array().into_iter().flatten().find(|rule| rule["id"] == name);
        assert_eq!(rule.map(|rule| &rule["condition"]), Some(&condition), "{rules}");
    }
}

#[test]
fn a_name_with_a_misspelled_region_gets_no_exit() {
    let peer = start("");
    let proxy = peer.listener("exits");
    for (user, expected) in [
        ("cy-reigon-se", "rejected"),
        ("cy-Region-fr", "rejected"),
        ("cy_region_se", "rejected"),
        ("cy-country-SE", "rejected"),
        ("cy-session-4-regio-se", "rejected"),
        ("cy-session-4-region-se", "se a.test:443"),
        ("sales-regional-office", "jp a.test:443"),
    ] {
        assert_eq!(read(connect(proxy, user, "a.test:443")), expected, "{user}");
    }
}
