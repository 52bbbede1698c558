//! Tests of `deploy/examples`, whose files replace configurations of other load balancers.
//!
//! `evenkeel check` accepts each file, and with real servers it behaves like the
//! configuration that it replaces.

use std::collections::BTreeSet;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cluster_tests::dns::NameServer;
use cluster_tests::docker::Engine;
use cluster_tests::example::{Example, Running};
use cluster_tests::http2::Http2;
use cluster_tests::mosquitto::{self, Mosquitto};
use cluster_tests::nginx::Nginx;
use cluster_tests::node::{NodeProcess, TestNode};
use cluster_tests::peer::{Peer, evenkeel};
use cluster_tests::postgres::Postgres;
use cluster_tests::raw::{RawClient, Response, SILENCE_MAX, get_once};
use cluster_tests::wait::{WAIT_TIMEOUT, pause, wait_for, wait_until};
use cluster_tests::web_app::WebApp;
use cluster_tests::websocket::WebSocket;
use cluster_tests::{need, ports};
use rustix::process::Signal;
use serde_json::Value;

/// The most requests that a test sends until a rate limit rejects one.
const BURST_REQUESTS_MAX: usize = 200;

/// Returns the name of the node that sent a response.
fn node(response: &Response) -> &str {
    response
        .field("node")
        .unwrap_or_else(|| panic!("no node responded: {} {}", response.status, response.text()))
}

/// Sends `GET` with these header fields, each of which ends with CR LF.
#[track_caller]
fn get(client: &mut RawClient, path: &str, fields: &str) -> Response {
    client
        .request(format!("GET {path} HTTP/1.1\r\nHost: test\r\n{fields}\r\n"))
        .unwrap_or_else(|e| panic!("{path}: {e:?}"))
}

/// Returns the nodes that respond to `GET path`, which is sent over a new connection each time.
fn nodes(at: SocketAddr, path: &str, times: usize) -> BTreeSet<String> {
    (0..times)
        .map(|_| node(&RawClient::connect(at).get(path)).to_owned())
        .collect()
}

/// Waits until this node responds to `GET path`.
#[track_caller]
fn wait_node(mut connect: impl FnMut() -> RawClient, path: &str, name: &str) {
    wait_until(&format!("a response from {name}"), || {
        connect().get(path).field("node") == Some(name)
    });
}

/// Sends requests until one is rejected. Returns how many succeeded, and the rejection.
fn burst(client: &mut RawClient, path: &str) -> (usize, Response) {
    let send = |succeeded: usize| {
        let response = client.get(path);
        (response.status != 200).then_some((succeeded, response))
    };
    (0..BURST_REQUESTS_MAX)
        .find_map(send)
        .expect("the rate limit rejects a request")
}

fn names(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|&name| name.to_owned()).collect()
}

/// Returns the id of the node that has this address in `nodes` of a pool.
fn node_id(pool: &str, address: SocketAddr) -> String {
    format!("{pool}-{}-{}", address.ip(), address.port())
}

/// Waits until a log has this text, and returns the whole log.
fn wait_log(file: &Path, text: &str) -> String {
    let read = || fs::read_to_string(file).ok().filter(|log| log.contains(text));
    wait_for(&format!("{text} in {}", file.display()), WAIT_TIMEOUT, read).0
}

#[test]
fn check_accepts_every_example() {
    let mut faults = String::new();
    for name in Example::names() {
        let example = Example::of(&name);
        let file = example.write();
        let result = evenkeel(&["check", file.to_str().expect("a plain path")], &[]);
        let output = format!("{}{}", result.out, result.err);
        // Machines without a syslog server have no such socket, and none has the addresses for documentation.
        let is_expected = |line: &str| line.contains("no socket /dev/log") || line.contains("the address 203.0.113.");
        let warnings = output
            .lines()
            .filter(|line| line.contains("warning") && !is_expected(line));
        if !result.status.success() || warnings.count() > 0 {
            faults.push_str(&output);
        }
    }
    assert!(faults.is_empty(), "{faults}");
}

#[test]
#[ignore = "system: needs docker"]
fn vpn_exits_example_replaces_a_failed_exit_within_its_country() {
    let engine = Engine::here();
    let servers = ["us5063", "us5070", "jp210", "jp211"].map(TestNode::start);
    let mut example = Example::of("vpn-exits.toml")
        .put("users = \"*\"", "")
        .put(
            "image = \"vpn-exit:1\"",
            &format!(
                "image = {:?}\ncommand = [\"--name\", \"{{node}}\", \"--listen\", \"0.0.0.0:3128\"]",
                engine.image()
            ),
        )
        // The checks send no requests to other machines.
        .put(
            "way = \"container\", endpoints = [\"https://www.example.com\", \"https://1.1.1.1\"]",
            "way = \"direct\"",
        );
    for server in &servers {
        example = example.node(&format!("{}.example:443", server.name()), server.address());
    }
    let Running {
        peer,
        machine: _machine,
    } = example.start();
    // A test node responds to CONNECT with its name, which arrives as the first bytes of the tunnel.
    let exit = |country: &str| {
        let mut client = RawClient::connect(peer.listener("exits"));
        let login = STANDARD.encode(format!("ada-region-{country}:any"));
        client
            .send(format!(
                "CONNECT website.test:443 HTTP/1.1\r\nProxy-Authorization: Basic {login}\r\n\r\n"
            ))
            .ok()?;
        client.head().ok().filter(|head| head.status() == Ok(200))?;
        let name = std::iter::from_fn(|| client.bytes(1).ok()?.pop()).take_while(|byte| *byte != b'\n');
        String::from_utf8(name.collect()).ok()
    };
    let is_in = |country: &str, name: &str| peer.json(&format!("/api/v1/nodes/{name}"))["region"] == country;
    let has_exit = |country: &str| exit(country).is_some_and(|name| is_in(country, &name));
    wait_for("an exit in each country", Duration::from_secs(60), || {
        (has_exit("us") && has_exit("jp")).then_some(())
    });

    let has_settled = || {
        peer.json("/api/v1/failover")["plans"]
            .as_array()
            .is_some_and(Vec::is_empty)
    };
    wait_for("all failover plans to finish", Duration::from_secs(60), || {
        has_settled().then_some(())
    });
    let first = exit("us").expect("an exit");
    let [container] = engine.containers(&first).try_into().expect("one container");
    engine.kill(&container.name);
    // Until then, requests for this country fail and never use exits of the other one.
    let (mut failed, mut others) = (0, Vec::new());
    let poll = || match exit("us") {
        Some(name) if is_in("us", &name) => Some(()),
        Some(name) => {
            others.push(name);
            None
        }
        None => {
            failed += 1;
            None
        }
    };
    wait_for("the exit to be replaced", Duration::from_secs(60), poll);
    assert!(
        failed > 0 && others.is_empty(),
        "{failed} failed, others went to {others:?}"
    );
    assert!(has_exit("jp"));
    let events = peer.get("/api/v1/events").text();
    assert!(events.contains("us5063") && events.contains("us5070"), "{events}");
}

#[test]
fn regions_example_fails_over_between_regions_except_for_european_data() {
    let (us, mut eu) = (NodeProcess::start("us"), NodeProcess::start("eu"));
    let example = Example::of("regions.toml").put("interval = \"30s\"", "interval = \"250ms\", fall = 1, rise = 1");
    let example = example
        .node("https://us.example.com", us.address())
        .node("https://eu.example.com", eu.address());
    let Running {
        peer,
        machine: _machine,
    } = example.start();
    let address = peer.listener("web");
    let result_of = |path: &str| {
        let response = RawClient::connect(address).get(path);
        if response.status == 200 {
            response.text().trim().to_owned()
        } else {
            response.status.to_string()
        }
    };
    wait_until("responses from both regions", || {
        result_of("/eu/1") == "eu" && matches!(result_of("/").as_str(), "us" | "eu")
    });
    eu.kill();
    wait_until("failover to the other region", || {
        (0..5).all(|_| result_of("/") == "us")
    });
    assert_eq!(result_of("/eu/1"), "502", "European requests never leave the region");
    eu.restart();
    wait_until("the region to recover", || result_of("/eu/1") == "eu");
}

/// Starts servers with these names at 127.0.0.1, 127.0.0.2 and so on, with the same port. Returns them with their
/// addresses and the port.
fn start_at_one_port(names: &[&str]) -> (Vec<TestNode>, Vec<Ipv4Addr>, u16) {
    let first = TestNode::start(names[0]);
    let port = first.address().port();
    let ips: Vec<Ipv4Addr> = (1..)
        .take(names.len())
        .map(|last| Ipv4Addr::new(127, 0, 0, last))
        .collect();
    let others = names
        .iter()
        .zip(&ips)
        .skip(1)
        .map(|(name, ip)| TestNode::start_at(name, (*ip, port).into()));
    (std::iter::once(first).chain(others).collect(), ips, port)
}

/// Starts a peer with the settings of an example, in which host names remain. Only this DNS server resolves them.
fn start_with_dns(dns: &NameServer, example: &Example) -> Peer {
    dns.start_peer(&format!(
        r#"[api]
listen = "127.0.0.1:0"
{}"#,
        example.text()
    ))
}

#[test]
#[ignore = "system: needs root"]
fn regions_example_uses_every_address_of_an_endpoint() {
    let dns = NameServer::start();
    let (_servers, ips, port) = start_at_one_port(&["us", "eu-a", "eu-b"]);
    dns.set("us.example.com", ips[0], 1);
    dns.set_all("eu.example.com", &ips[1..], 1);
    let example = Example::of("regions.toml")
        .put("0.0.0.0:8000", "127.0.0.1:0")
        .put("https://us.example.com", &format!("us.example.com:{port}"))
        .put("https://eu.example.com", &format!("eu.example.com:{port}"));
    let peer = start_with_dns(&dns, &example);
    let listener = peer.listener("web");
    wait_until("both addresses to be used", || {
        nodes(listener, "/eu/1", 8) == names(&["eu-a", "eu-b"])
    });
    dns.set("eu.example.com", ips[2], 1);
    wait_until("the removed address to be unused", || {
        nodes(listener, "/eu/1", 8) == names(&["eu-b"])
    });
}

/// Starts the example for the nginx.conf of 001, with three apps and a backup.
fn start_app_with_api(apps: &[WebApp; 4]) -> Running {
    let mut example = Example::of("nginx-app-with-api.toml");
    for (at, app) in apps.iter().enumerate() {
        example = example.node(&format!("10.0.1.1{at}:8000"), app.address());
    }
    example.start()
}

#[test]
#[ignore = "system: needs python3"]
fn nginx_app_with_api_routes_by_path_limits_rates_and_serves_files() {
    let apps = WebApp::start_each(["a", "b", "c", "d"]);
    let Running { peer, machine } = start_app_with_api(&apps);
    let static_folder = machine.path("/var/www/portal/static");
    fs::write(static_folder.join("app.css"), "p {}\n").unwrap();
    let (http, https) = (peer.listener("http"), peer.listener("https"));
    let tls = machine.authority.client("portal.example.com");

    assert!(
        nodes(http, "/api/users", 8).is_subset(&names(&["a", "b", "c"])),
        "the backup gets no requests"
    );
    let response = get(
        &mut RawClient::connect_tls(https, &tls),
        "/api/fields",
        "X-Forwarded-For: 203.0.113.9\r\n",
    );
    let fields: Value = serde_json::from_slice(&response.body).unwrap();
    let forwarded = ["x-real-ip", "x-forwarded-for", "x-forwarded-proto", "host"].map(|name| &fields[name]);
    assert_eq!(forwarded, ["127.0.0.1", "127.0.0.1", "https", "test"], "{fields}");
    assert_eq!(Http2::connect_tls(https, &tls).get("/api/users").unwrap().status, 200);

    let security_headers = |response: &Response| {
        [
            "x-frame-options",
            "x-content-type-options",
            "x-xss-protection",
            "strict-transport-security",
        ]
        .map(|name| response.field(name).unwrap_or_default().to_owned())
    };
    let hsts = "max-age=31536000; includeSubDomains";
    assert_eq!(security_headers(&response), ["DENY", "nosniff", "1; mode=block", hsts]);
    let mut client = RawClient::connect(http);
    let file = client.get("/static/app.css");
    assert_eq!((file.status, file.text().as_str()), (200, "p {}\n"));
    assert_eq!(file.field("cache-control"), Some("public, max-age=31536000, immutable"));
    assert_eq!(security_headers(&file), [""; 4]);
    let health = client.get("/health");
    assert_eq!(
        (health.text().as_str(), health.field("content-type")),
        ("healthy\n", Some("text/plain"))
    );
    assert_eq!(client.get("/elsewhere").status, 404);
    let log = wait_log(&machine.path("/var/log/evenkeel/access.log"), "/elsewhere");
    assert!(
        log.contains("\"GET /static/app.css HTTP/1.1\" 200") && !log.contains("/health"),
        "{log}"
    );

    let (succeeded, rejection) = burst(&mut client, "/api/auth/login");
    assert!(succeeded >= 11, "{succeeded}");
    assert_eq!(rejection.status, 429);
    assert!(rejection.field("retry-after").is_some());
    assert_eq!(
        client.get("/api/users").status,
        200,
        "the API has a separate rate limit"
    );
    let (succeeded, rejection) = burst(&mut client, "/api/users");
    assert!(
        succeeded >= 10,
        "{succeeded} of a burst of 21, of which 11 requests were sent above"
    );
    assert_eq!(rejection.status, 429);
}

#[test]
#[ignore = "system: needs python3"]
fn nginx_app_with_api_fails_over_and_uses_the_backup_last() {
    let mut apps = WebApp::start_each(["a", "b", "c", "d"]);
    let Running {
        peer,
        machine: _machine,
    } = start_app_with_api(&apps);
    let http = peer.listener("http");
    apps[0].set_status("/api/broken", 500);
    for _ in 0..8 {
        assert_eq!(
            RawClient::connect(http).get("/api/broken").status,
            200,
            "the request is retried at another app"
        );
    }

    let connect = || WebSocket::open(RawClient::connect(http), "/ws/chat", "");
    let replies: BTreeSet<String> = (0..10).map(|_| connect().exchange_text("hello")).collect();
    assert_eq!(
        replies.len(),
        1,
        "all connections of one client go to one app: {replies:?}"
    );
    let reply = replies.first().unwrap();
    let at = apps[..3]
        .iter()
        .position(|app| *reply == format!("{}: hello", app.name()))
        .expect("one of the three apps responds");
    apps[at].kill();
    let new_replies: BTreeSet<String> = (0..10).map(|_| connect().exchange_text("hello")).collect();
    assert!(
        new_replies.len() == 1 && !new_replies.contains(reply),
        "{new_replies:?}"
    );
    assert!(
        !nodes(http, "/api/users", 4).contains("d"),
        "two apps are left, so the backup is not used"
    );

    apps[..3].iter_mut().for_each(WebApp::kill);
    wait_node(|| RawClient::connect(http), "/api/users", "d");
    assert_eq!(get_once(http, "/health").unwrap().text(), "healthy\n");
}

#[test]
#[ignore = "system: needs python3"]
fn nginx_fallback_fails_over_from_unhealthy_apps() {
    let mut apps = WebApp::start_each(["a", "b", "c", "d"]);
    let mut example = Example::of("nginx-fallback.toml");
    for (at, app) in apps.iter().enumerate() {
        example = example.node(&format!("10.0.1.1{at}:8000"), app.address());
    }
    let Running {
        peer,
        machine: _machine,
    } = example.start();
    let http = peer.listener("http");
    assert!(nodes(http, "/api/users", 8).is_subset(&names(&["a", "b", "c"])));
    assert_eq!(
        RawClient::connect(http).get("/backend-health").status,
        404,
        "clients cannot reach the health check"
    );

    apps[..3]
        .iter()
        .for_each(|app| app.set_status("/api/health/detailed", 503));
    wait_node(|| RawClient::connect(http), "/api/users", "d");
    apps[3].set_status("/api/health/detailed", 503);
    wait_until("rejections while all health checks fail", || {
        RawClient::connect(http).get("/api/users").status == 503
    });
    apps[3].set_status("/api/health/detailed", 200);
    apps[..3].iter_mut().for_each(WebApp::kill);
    wait_node(|| RawClient::connect(http), "/api/users", "d");
}

#[test]
#[ignore = "system: needs python3"]
fn nginx_lua_sessions_spreads_sessions_and_keeps_them_sticky() {
    let apps = WebApp::start_each(["a", "b", "c"]);
    let mut example = Example::of("nginx-lua-sessions.toml");
    for (at, app) in apps.iter().enumerate() {
        example = example.node(&format!("10.0.1.1{at}:8000"), app.address());
    }
    let Running {
        peer,
        machine: _machine,
    } = example.start();
    let http = peer.listener("http");
    let rejection = WebSocket::handshake(&mut RawClient::connect(http), "/ws", "").unwrap();
    assert_eq!(
        (rejection.status, rejection.text().as_str()),
        (400, "Missing session ID\n")
    );

    let node_of_request = |target: &str, fields: &str| {
        node(&WebSocket::open(RawClient::connect(http), target, fields).response).to_owned()
    };
    // No client keeps a cookie of the peer: the id of the session alone leads to its node.
    let node_of = |session: usize| {
        let (target, cookie) = (
            format!("/ws?session=s{session}"),
            format!("Cookie: sessionid=s{session}\r\n"),
        );
        let at = node_of_request(&target, "");
        for (target, fields) in [(target.as_str(), ""), ("/ws", &cookie), ("/ws?session=other", &cookie)] {
            assert_eq!(node_of_request(target, fields), at, "{target} {fields}");
        }
        at
    };
    let nodes_used: BTreeSet<String> = (0..20).map(node_of).collect();
    assert!(nodes_used.len() > 1, "{nodes_used:?}");
}

#[test]
#[ignore = "system: needs python3"]
fn haproxy_app_with_api_redirects_to_https_and_selects_the_backend() {
    let mut api = WebApp::start_each(["a", "b", "c", "d"]);
    let mut web = WebApp::start_each(["web-1", "web-2", "web-3"]);
    let (one, two) = (Nginx::start_node("static-1"), Nginx::start_node("static-2"));
    let syslog = UdpSocket::bind("127.0.0.1:0").unwrap();
    syslog.set_read_timeout(Some(SILENCE_MAX)).unwrap();
    let example = || {
        let mut example = Example::of("haproxy-app-with-api.toml");
        for (at, app) in api.iter().enumerate() {
            example = example.node(&format!("10.0.1.1{at}:8000"), app.address());
        }
        for (at, app) in web.iter().enumerate() {
            example = example.node(&format!("10.0.1.2{at}:3000"), app.address());
        }
        let example = example
            .node("10.0.1.30:80", one.address())
            .node("10.0.1.31:80", two.address());
        example.put(
            "udp://127.0.0.1:514",
            &format!("udp://{}", syslog.local_addr().unwrap()),
        )
    };
    let Running { peer, machine } = example().start();
    let tls = machine.authority.client("portal.example.com");
    let (succeeded, rejection) = burst(&mut RawClient::connect_tls(peer.listener("https"), &tls), "/health");
    assert!(
        succeeded >= 20 && rejection.status == 429,
        "{succeeded} {}",
        rejection.status
    );
    let mut line = [0; 2048];
    let length = syslog.recv(&mut line).expect("a log message");
    let line = String::from_utf8_lossy(&line[..length]).into_owned();
    assert!(
        line.contains("\"path\":\"/health\"") && line.starts_with("<134>"),
        "facility local0, severity info: {line}"
    );

    // The following requests exceed the original rate limit.
    let Running { peer, machine } = example().put("burst = 20", "burst = 20000").start();
    let tls = machine.authority.client("portal.example.com");
    let connect = || RawClient::connect_tls(peer.listener("https"), &tls);
    let redirect = RawClient::connect(peer.listener("http")).get("/api/users?page=2");
    assert_eq!(
        (redirect.status, redirect.field("location")),
        (302, Some("https://test/api/users?page=2"))
    );
    let nodes_for =
        |path: &str| -> BTreeSet<String> { (0..8).map(|_| node(&connect().get(path)).to_owned()).collect() };
    assert_eq!(nodes_for("/"), names(&["web-1", "web-2"]));
    assert!(nodes_for("/api/users").is_subset(&names(&["a", "b", "c"])));
    assert_eq!(nodes_for("/static/1k"), names(&["static-1", "static-2"]));
    let health = connect().get("/health");
    assert_eq!((health.text().as_str(), health.field("node")), ("OK", None));
    let page = connect().get("/");
    assert_eq!(
        page.field("strict-transport-security"),
        Some("max-age=31536000; includeSubDomains")
    );
    assert_eq!(page.field("x-frame-options"), Some("DENY"));

    // The Upgrade field alone selects the API, even on a path of the web pool.
    let replies: BTreeSet<String> = (0..5)
        .map(|_| WebSocket::open(connect(), "/live", "").exchange_text("hello"))
        .collect();
    assert!(
        replies.len() == 1 && !replies.first().unwrap().starts_with("web"),
        "{replies:?}"
    );

    web[..2].iter_mut().for_each(WebApp::kill);
    wait_node(connect, "/", "web-3");
    api[..3].iter_mut().for_each(WebApp::kill);
    wait_node(connect, "/api/users", "d");
}

#[test]
#[ignore = "system: needs python3"]
fn nginx_web_app_redirects_compresses_and_keeps_clients_sticky() {
    let mut apps = WebApp::start_each(["a", "b", "c", "d"]);
    let mut example = Example::of("nginx-web-app.toml").with_test_host();
    for (at, app) in apps.iter().enumerate() {
        example = example.node(&format!("10.0.1.{}:8000", at + 1), app.address());
    }
    let Running { peer, machine } = example.start();
    for folder in ["static", "media"] {
        fs::write(machine.path("/var/www/shop").join(folder).join("a.txt"), folder).unwrap();
    }
    let redirect = RawClient::connect(peer.listener("http")).get("/jobs?id=7");
    assert_eq!(
        (redirect.status, redirect.field("location")),
        (308, Some("https://test/jobs?id=7"))
    );

    let tls = machine.authority.client("shop.example.com");
    let connect = || RawClient::connect_tls(peer.listener("https"), &tls);
    let compressed = get(&mut connect(), "/long", "Accept-Encoding: br, gzip\r\n");
    assert_eq!(
        (compressed.field("content-encoding"), compressed.field("vary")),
        (Some("gzip"), Some("Accept-Encoding"))
    );
    assert_eq!(compressed.body[..2], [0x1f, 0x8b]);
    assert_eq!(
        compressed.field("server"),
        None,
        "the Server field of the app is removed"
    );
    assert_eq!(compressed.field("content-security-policy"), None);
    let health = connect().get("/health/");
    let policy = health.field("content-security-policy").expect("a policy");
    assert!(
        policy.starts_with("default-src 'self'; script-src 'self' 'unsafe-inline'"),
        "{policy}"
    );
    assert_eq!(health.field("x-frame-options"), Some("DENY"));
    for folder in ["static", "media"] {
        let file = connect().get(&format!("/{folder}/a.txt"));
        assert_eq!(
            (file.text().as_str(), file.field("cache-control")),
            (folder, Some("public, max-age=86400"))
        );
    }
    assert_eq!(connect().get("/health/").status, 200);
    let log = wait_log(&machine.path("/var/log/evenkeel/access.log"), "/media/a.txt");
    assert!(!log.contains("/health/"), "{log}");

    let is_up = |app: &WebApp| state(&peer, &node_id("backend", app.address())).contains("\"up\"");
    wait_until("all apps to be up", || apps[..3].iter().all(is_up));
    let nodes_used = || -> BTreeSet<String> { (0..8).map(|_| node(&connect().get("/")).to_owned()).collect() };
    let first = nodes_used();
    assert!(first.len() == 1 && !first.contains("d"), "{first:?}");
    assert_eq!(
        WebSocket::open(connect(), "/live", "").exchange_text("x"),
        format!("{}: x", first.first().unwrap())
    );
    let at = apps.iter().position(|app| first.contains(app.name())).unwrap();
    apps[at].kill();
    assert!(nodes_used().is_disjoint(&first));
    // The table of hashes changes with the verdict, which may move the client once more.
    wait_until("the app to be down", || {
        state(&peer, &node_id("backend", apps[at].address())).contains("\"down\"")
    });
    let second = nodes_used();
    assert!(
        second.len() == 1 && second != first && !second.contains("d"),
        "{second:?}"
    );
    apps[..3].iter_mut().for_each(WebApp::kill);
    wait_node(connect, "/", "d");
}

#[test]
#[ignore = "system: needs curl"]
fn nginx_status_serves_only_metrics_and_only_to_allowed_clients() {
    let curl = need::program("curl");
    let api = ports::free();
    let example = Example::of("nginx-status.toml").put("127.0.0.1:8090", &api.to_string());
    let Running {
        peer,
        machine: _machine,
    } = example.start();
    let address = peer.listener("status");
    let metrics = RawClient::connect(address).get("/metrics");
    assert!(
        metrics.status == 200 && metrics.text().contains("evenkeel_listener_requests_total"),
        "{}",
        metrics.text()
    );
    for request in [
        "GET /api/v1/catalog",
        "GET /health",
        "POST /metrics",
        "GET /metrics/../api/v1/nodes",
    ] {
        let response = RawClient::connect(address)
            .request(format!("{request} HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n"))
            .unwrap();
        assert_eq!(response.status, 403, "{request}");
    }
    let url = format!("http://{address}/metrics");
    let other_client = Command::new(curl)
        .args([
            "-s",
            "--interface",
            "127.0.0.2",
            "-w",
            "%{http_code}",
            "-o",
            "/dev/null",
            &url,
        ])
        .output()
        .unwrap();
    assert_eq!(String::from_utf8_lossy(&other_client.stdout), "403");
}

#[test]
#[ignore = "system: needs python3"]
fn haproxy_web_app_keeps_sessions_by_cookie_and_has_error_pages() {
    let mut apps = WebApp::start_each(["a", "b", "c", "d"]);
    let (one, two) = (Nginx::start_node("static-1"), Nginx::start_node("static-2"));
    let folder = tempfile::tempdir().unwrap();
    let socket = folder.path().join("log");
    let syslog = UnixDatagram::bind(&socket).unwrap();
    syslog.set_read_timeout(Some(SILENCE_MAX)).unwrap();
    let mut example = Example::of("haproxy-web-app.toml")
        .with_test_host()
        .put("\"syslog\"", &format!("\"syslog:unix:{}\"", socket.display()));
    for (at, app) in apps.iter().enumerate() {
        example = example.node(&format!("10.0.1.{}:8000", at + 1), app.address());
    }
    let example = example
        .node("10.0.2.1:80", one.address())
        .node("10.0.2.2:80", two.address());
    let Running { peer, machine } = example.start();
    let redirect = RawClient::connect(peer.listener("http")).get("/jobs?id=7");
    assert_eq!(
        (redirect.status, redirect.field("location")),
        (308, Some("https://test/jobs?id=7"))
    );
    let mut line = [0; 2048];
    let length = syslog.recv(&mut line).expect("a log message");
    assert!(String::from_utf8_lossy(&line[..length]).contains("\"status\":308"));

    let tls = machine.authority.client("shop.example.com");
    let connect = || RawClient::connect_tls(peer.listener("https"), &tls);
    let mut nodes_used = BTreeSet::new();
    let mut session = (String::new(), String::new());
    for _ in 0..6 {
        let first = connect().get("/");
        assert_eq!(
            first.field("cache-control"),
            Some("private"),
            "responses that set the cookie are not cached"
        );
        let cookie = first
            .field("set-cookie")
            .and_then(|set| set.split(';').next())
            .expect("a cookie")
            .to_owned();
        assert!(cookie.starts_with("SERVERID="), "{cookie}");
        for _ in 0..4 {
            let again = get(&mut connect(), "/", &format!("Cookie: {cookie}\r\n"));
            assert_eq!((node(&again), again.field("set-cookie")), (node(&first), None));
        }
        nodes_used.insert(node(&first).to_owned());
        session = (cookie, node(&first).to_owned());
    }
    assert_eq!(
        nodes_used,
        names(&["a", "b", "c"]),
        "new sessions are assigned by round robin"
    );

    let file = connect().get("/static/1k");
    assert!(node(&file).starts_with("static-"));
    assert_eq!(
        (file.field("cache-control"), file.field("expires")),
        (Some("max-age=86400, public"), None)
    );
    assert_eq!(connect().get("/health/").status, 200);
    let compressed = get(&mut connect(), "/long", "Accept-Encoding: gzip\r\n");
    assert_eq!(compressed.field("content-encoding"), Some("gzip"));

    let (cookie, session_node) = session;
    let at = apps.iter().position(|app| app.name() == session_node).unwrap();
    apps[at].kill();
    let moved = get(&mut connect(), "/", &format!("Cookie: {cookie}\r\n"));
    assert!(
        moved.status == 200 && node(&moved) != session_node,
        "the session moves to another app"
    );
    apps[..3].iter_mut().for_each(WebApp::kill);
    wait_node(connect, "/", "d");
    apps[3].kill();
    wait_until("the error page", || connect().get("/").text() == "<p>502.html</p>");
    assert_eq!(
        connect().get("/health/").status,
        502,
        "the health path fails as well when no app is left"
    );
}

#[test]
#[ignore = "system: needs python3"]
fn aws_alb_balances_over_targets_and_drains_one() {
    let apps = WebApp::start_each(["a", "b"]);
    let example = Example::of("aws-alb.toml")
        .with_test_host()
        .node("10.0.1.1:8000", apps[0].address());
    let Running { peer, machine } = example.node("10.0.1.2:8000", apps[1].address()).start();
    let redirect = RawClient::connect(peer.listener("http")).get("/a?b=c");
    assert_eq!(
        (redirect.status, redirect.field("location")),
        (308, Some("https://test/a?b=c"))
    );
    let tls = machine.authority.client("shop.example.com");
    let nodes_used = || -> BTreeSet<String> {
        let connect = || RawClient::connect_tls(peer.listener("https"), &tls);
        (0..8).map(|_| node(&connect().get("/")).to_owned()).collect()
    };
    assert_eq!(nodes_used(), names(&["a", "b"]));
    wait_until("the first catalog", || {
        peer.json("/api/v1/catalog")["source"] == "cluster"
    });
    let api = peer.api().to_string();
    let id = node_id("shop.example.com", apps[0].address());
    let output = evenkeel(&["drain", &id, "--timeout", "60s", "--api", &api], &[]);
    assert!(
        output.status.success() && output.out.contains("is drained"),
        "{}{}",
        output.out,
        output.err
    );
    assert_eq!(nodes_used(), names(&["b"]));
}

/// Starts an MQTT example with these brokers, some of which may be down.
fn brokers(name: &str, mqtt: [SocketAddr; 3], websockets: [SocketAddr; 3]) -> Running {
    let mut example = Example::of(name);
    // Here, each broker has another port for MQTT, so its node for WebSockets needs `check_port`.
    let mut websocket_nodes = Vec::new();
    for (number, (mqtt, websockets)) in (1..).zip(mqtt.into_iter().zip(websockets)) {
        example = example.node(&format!("mosquitto-{number}:1883"), mqtt);
        let port = mqtt.port();
        let entry = format!(r#"{{ id = "websocket-{number}", address = "{websockets}", check_port = {port} }}"#);
        websocket_nodes.push(entry);
    }
    example = example.put(
        r#"nodes = ["mosquitto-1:9001", "mosquitto-2:9001", "mosquitto-3:9001"]"#,
        &format!("node = [{}]", websocket_nodes.join(", ")),
    );
    if name == "nginx-mqtt.toml" {
        example = example.put("127.0.0.1:8090", "127.0.0.1:0");
    }
    example.start()
}

/// Publishes a retained message with this client id, and returns whether that succeeded.
fn publish(at: SocketAddr, id: &str, topic: &str, message: &str) -> bool {
    let mut publish = mosquitto::client("mosquitto_pub", at);
    publish
        .args(["-i", id, "-r", "-t", topic, "-m", message])
        .stderr(Stdio::null());
    publish.status().expect("mosquitto_pub runs").success()
}

/// Subscribes with this client id, and returns the first message.
fn subscribed(at: SocketAddr, id: &str, topic: &str) -> String {
    let mut subscribe = mosquitto::client("mosquitto_sub", at);
    let output = subscribe
        .args(["-i", id, "-t", topic, "-C", "1", "-W", "20"])
        .output()
        .expect("mosquitto_sub runs");
    String::from_utf8_lossy(&output.stdout).trim_end().to_owned()
}

/// Asserts that a subscriber stays connected while it is idle for longer than the 3 seconds that the original
/// configuration allows, and that it then receives a message.
fn assert_idle_subscriber_stays(listener: SocketAddr, brokers: &mut [&mut Mosquitto]) {
    let mut subscribe = mosquitto::client("mosquitto_sub", listener);
    subscribe
        .args(["-i", "silent", "-k", "60", "-t", "later", "-C", "1", "-W", "20"])
        .stdout(Stdio::piped());
    let subscriber = subscribe.spawn().expect("mosquitto_sub runs");
    let is_subscribed = |broker: &mut Mosquitto| broker.process().log().contains("Sending SUBACK to silent");
    let find_broker = || brokers.iter_mut().position(|broker| is_subscribed(broker));
    let (at, _) = wait_for("the subscription", WAIT_TIMEOUT, find_broker);
    pause(Duration::from_secs(4));
    let is_disconnected = |broker: &mut Mosquitto| broker.process().log().contains("Client silent ");
    assert!(!is_disconnected(brokers[at]), "{}", brokers[at].process().log());
    assert!(publish(brokers[at].address(), "direct", "later", "still there"));
    let output = subscriber.wait_with_output().expect("mosquitto_sub ends");
    assert_eq!(String::from_utf8_lossy(&output.stdout).trim_end(), "still there");
}

fn state(peer: &Peer, node: &str) -> String {
    peer.json(&format!("/api/v1/nodes/{node}"))["state"].to_string()
}

/// An MQTT CONNECT packet without a client id.
const CONNECT: &[u8] = b"\x10\x0c\x00\x04MQTT\x04\x02\x00\x3c\x00\x00";
/// The response that accepts [`CONNECT`].
const CONNACK: &[u8] = b"\x20\x02\x00\x00";

#[test]
#[ignore = "system: needs mosquitto"]
fn nginx_mqtt_keeps_mqtt_clients_sticky_and_idle_ones_connected() {
    let (mut one, mut two, mut three) = (Mosquitto::start(), Mosquitto::start(), Mosquitto::start());
    let (mqtt, websockets) = (
        [&one, &two, &three].map(Mosquitto::address),
        [&one, &two, &three].map(Mosquitto::websockets),
    );
    let Running {
        peer,
        machine: _machine,
    } = brokers("nginx-mqtt.toml", mqtt, websockets);
    let listener = peer.listener("mqtt");
    for id in ["device-1", "device-2", "device-3", "device-4", "device-5", "device-6"] {
        assert!(publish(listener, id, id, "hello"));
        assert_eq!(subscribed(listener, id, id), "hello", "{id} returns to the same broker");
    }
    assert_idle_subscriber_stays(listener, &mut [&mut one, &mut two, &mut three]);

    let raw = RawClient::connect(peer.listener("mqtt-websocket"));
    let mut socket = WebSocket::open(raw, "/mqtt", "Sec-WebSocket-Protocol: mqtt\r\n");
    assert_eq!(socket.exchange_bytes(CONNECT).as_deref(), Ok(CONNACK));

    let status = peer.listener("status");
    let status_of = |path: &str| get_once(status, path).expect("a response").status;
    assert_eq!(["/health", "/mqtt-status", "/"].map(status_of), [200, 200, 404]);
    // A stopped process still accepts connections, so a plain TCP check would succeed.
    one.process().signal(Signal::STOP);
    let first = node_id("mqtt", mqtt[0]);
    let is_down = |node: &str| state(&peer, node).contains("down");
    wait_until("the unresponsive broker to be marked down", || {
        is_down(&first) && is_down("websocket-1")
    });
    one.process().signal(Signal::CONT);
    wait_until("the broker to recover", || !is_down(&first));
    for broker in [&mut one, &mut two, &mut three] {
        broker.process().kill();
    }
    wait_until("all brokers to be marked down", || status_of("/mqtt-status") == 503);
    assert_eq!(status_of("/health"), 200);
}

#[test]
#[ignore = "system: needs mosquitto"]
fn haproxy_mqtt_balances_mqtt_clients_and_fails_over() {
    let (mut one, mut two) = (Mosquitto::start(), Mosquitto::start());
    let (closed_port, other_closed_port) = (ports::free(), ports::free());
    let mqtt = [one.address(), two.address(), closed_port];
    let Running {
        peer,
        machine: _machine,
    } = brokers(
        "haproxy-mqtt.toml",
        mqtt,
        [one.websockets(), two.websockets(), other_closed_port],
    );
    let listener = peer.listener("mqtt");
    let missing = node_id("mqtt", closed_port);
    wait_until("the missing broker to be marked down", || {
        state(&peer, &missing).contains("down")
    });
    let subscriptions = |broker: &mut Mosquitto| broker.process().log().matches("Sending SUBACK to quiet-").count();
    let mut subscribers = Vec::new();
    for (count, id) in ["quiet-1", "quiet-2", "quiet-3", "quiet-4"].into_iter().enumerate() {
        let mut subscribe = mosquitto::client("mosquitto_sub", listener);
        subscribers.push(subscribe.args(["-i", id, "-t", "none", "-W", "60"]).spawn().unwrap());
        wait_until("the subscription", || {
            subscriptions(&mut one) + subscriptions(&mut two) > count
        });
    }
    assert_eq!(
        (subscriptions(&mut one), subscriptions(&mut two)),
        (2, 2),
        "least connections balances the clients"
    );
    assert_idle_subscriber_stays(listener, &mut [&mut one, &mut two]);
    for client in &mut subscribers {
        client.kill().unwrap();
        client.wait().unwrap();
    }

    let raw = RawClient::connect(peer.listener("mqtt-websocket"));
    let mut socket = WebSocket::open(raw, "/mqtt", "Sec-WebSocket-Protocol: mqtt\r\n");
    assert_eq!(socket.exchange_bytes(CONNECT).as_deref(), Ok(CONNACK));
    one.process().kill();
    assert!(
        publish(listener, "a", "topic", "hello"),
        "the remaining broker accepts the message"
    );
    assert_eq!(subscribed(listener, "b", "topic"), "hello");
}

#[test]
#[ignore = "system: needs python3"]
fn nginx_api_routes_by_path_and_keeps_websockets_sticky() {
    let mut apps = WebApp::start_each(["a", "b", "c"]);
    let mut example = Example::of("nginx-api.toml");
    for (at, app) in apps.iter().enumerate() {
        example = example.node(&format!("telemetry-{}:8080", at + 1), app.address());
    }
    let Running {
        peer,
        machine: _machine,
    } = example.start();
    let http = peer.listener("http");
    assert_eq!(nodes(http, "/api/messages", 30), names(&["a", "b", "c"]));
    let response = RawClient::connect(http).get("/api/fields");
    let fields: Value = serde_json::from_slice(&response.body).unwrap();
    assert_eq!(
        (&fields["x-real-ip"], &fields["x-forwarded-proto"]),
        (&"127.0.0.1".into(), &"http".into())
    );
    let health = RawClient::connect(http).get("/health");
    assert!(
        health.status == 200 && health.field("node").is_some(),
        "a server responds to the health check"
    );
    assert_eq!(RawClient::connect(http).get("/").status, 404);

    let connect = || WebSocket::open(RawClient::connect(http), "/ws/live", "");
    let mut first = connect();
    let reply = first.exchange_text("hello");
    assert!((0..9).all(|_| connect().exchange_text("hello") == reply));
    pause(Duration::from_secs(4));
    assert_eq!(first.exchange_text("hello"), reply, "an idle WebSocket stays open");
    let at = apps
        .iter()
        .position(|app| reply == format!("{}: hello", app.name()))
        .unwrap();
    apps[at].kill();
    let new_reply = connect().exchange_text("hello");
    assert!(new_reply != reply && (0..9).all(|_| connect().exchange_text("hello") == new_reply));
    assert_eq!(RawClient::connect(http).get("/api/messages").status, 200);
}

#[test]
#[ignore = "system: needs root"]
fn kubernetes_ingress_uses_every_pod_of_a_service() {
    let dns = NameServer::start();
    let (one, two) = (Mosquitto::start(), Mosquitto::start());
    let (_pods, ips, port) = start_at_one_port(&["a", "b", "c"]);
    let service = "telemetry.production.svc.cluster.local";
    dns.set_all(service, &ips, 1);
    dns.set("pod.test", Ipv4Addr::LOCALHOST, 1);
    let brokers = [&one, &two].map(|broker| (0, 50, broker.address().port(), "pod.test"));
    dns.set_services(&format!("_mqtt._tcp.{service}"), &brokers, 1);
    let example = Example::of("kubernetes-ingress.toml")
        .with_test_host()
        .put("0.0.0.0:80\"", "127.0.0.1:0\"")
        .put("0.0.0.0:1883", "127.0.0.1:0")
        .put("local:8080", &format!("local:{port}"));
    let peer = start_with_dns(&dns, &example);
    let http = peer.listener("http");
    let node_of = |path: &str| node(&RawClient::connect(http).get(path)).to_owned();
    let nodes_of_paths = || {
        (0..30)
            .map(|number| node_of(&format!("/{number}")))
            .collect::<BTreeSet<_>>()
    };
    wait_until("all pods to get requests", || {
        nodes_of_paths() == names(&["a", "b", "c"])
    });
    let first = node_of("/devices");
    assert!(
        (0..9).all(|_| node_of("/devices") == first),
        "the URI determines the pod"
    );

    let mqtt = peer.listener("mqtt");
    wait_until("both brokers to be up", || {
        let addresses = peer.json("/api/v1/nodes/mqtt")["per_address"].clone();
        addresses
            .as_array()
            .is_some_and(|all| all.len() == 2 && all.iter().all(|one| one["verdict"] == "up"))
    });
    for id in ["device-1", "device-2", "device-3", "device-4"] {
        assert!(publish(mqtt, id, id, "hello"));
        assert_eq!(subscribed(mqtt, id, id), "hello", "{id} returns to the same broker");
    }
}

#[test]
#[ignore = "system: needs postgresql"]
fn postgresql_example_writes_to_the_primary_and_reads_from_replicas() {
    let primary = Postgres::start();
    primary.create_user("evenkeel", "change-me");
    let replica = primary.replica();
    let example = Example::of("postgresql.toml").node("postgresql-1:5432", primary.address());
    let example = example
        .node("postgresql-2:5432", replica.address())
        .node("postgresql-3:5432", ports::free());
    let Running {
        peer,
        machine: _machine,
    } = example.start();
    let server_port = |listener: &str| {
        let mut psql = primary.client("psql", peer.listener(listener));
        let output = psql.args(["-At", "-c", "select inet_server_port()"]).output().unwrap();
        String::from_utf8_lossy(&output.stdout).trim().parse::<u16>().ok()
    };
    let own_ports = (Some(primary.address().port()), Some(replica.address().port()));
    wait_until("the roles of both servers to be known", || {
        (server_port("write"), server_port("read")) == own_ports
    });
    for _ in 0..4 {
        assert_eq!((server_port("write"), server_port("read")), own_ports);
    }
    drop(replica);
    wait_until("reads to move to the primary", || {
        server_port("read") == Some(primary.address().port())
    });
    assert_eq!(server_port("write"), Some(primary.address().port()));
}
