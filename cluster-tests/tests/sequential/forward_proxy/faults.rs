//! Exits that fail, move, come and go.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::thread;
use std::time::Duration;

use cluster_tests::api::{Api, Request};
use cluster_tests::forward_proxies::ForwardProxy;
use cluster_tests::loopback::Loopback;
use cluster_tests::peer::Peer;
use cluster_tests::raw::RawClient;
use cluster_tests::turns::run_alone;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_until};
use cluster_tests::{binary, need, ports, report, tcp_server};
use serde_json::{Value, json};

use super::{API, connect, connect_by_socks, listener, node};

const ROUTES: &str = "
[[route]]
name = 'routed'
when = { listener = 'exits', exit_region = 'routed' }
then.region = 'only-dead'
[[route]]
name = 'spared'
when = { listener = 'exits', exit_region = 'spared' }
then = { pool = 'exits', fallback.pool = 'spare' }
";

/// Starts an exit that responds to every request with this text, and keeps the connection open.
fn start_exit(response: &'static str) -> SocketAddr {
    tcp_server::start(move |stream| {
        let (mut stream, mut head) = (BufReader::new(stream), String::new());
        while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head)? > 0 {}
        stream.get_mut().write_all(response.as_bytes())?;
        io::copy(&mut stream, &mut io::sink()).map(drop)
    })
}

#[test]
fn a_failed_exit_is_replaced_within_its_country_or_the_error_says_why() {
    // The response of an exit in each country, and the errors where it is the only one.
    let faults = [
        ("full", Some("HTTP/1.1 200 OK\r\n\r\nheld"), "all exits are full", 1),
        ("slow", Some(""), "the destination was not reached in time", 6),
        ("dead", None, "the exit is down or broken", 3),
        ("broken", Some("SSH-2.0\r\n"), "the exit is down or broken", 3),
        (
            "locked",
            Some("HTTP/1.1 407 No\r\n\r\n"),
            "the exit is down or broken",
            3,
        ),
        (
            "refusing",
            Some("HTTP/1.1 403 No\r\n\r\n"),
            "the exit does not allow this connection",
            2,
        ),
        (
            "offline",
            Some("HTTP/1.1 503 No\r\n\r\n"),
            "the destination cannot be reached",
            4,
        ),
    ];
    let mut toml = format!(
        r"
        {API}
        {}

        [[pool]]
        name = 'exits'
        health.type = 'none'
        exit.timeout = '300ms'
        queue_timeout = '200ms'
        ",
        listener("exits", "tunnel_timeout = '1500ms'")
    );
    for (fault, response, ..) in faults {
        for id in [format!("{fault}-1"), format!("only-{fault}-1")] {
            toml += &node(&id, response.map_or_else(ports::free, start_exit));
            toml += if fault == "full" { "max_connections = 1\n" } else { "" };
        }
        toml += &node(&format!("{fault}-2"), start_exit("HTTP/1.1 200 OK\r\n\r\ngood"));
    }
    let (good, silent) = (|| start_exit("HTTP/1.1 200 OK\r\n\r\ngood"), start_exit(""));
    toml += &format!(
        r"
        [[pool.node]]
        id = 'anywhere'
        address = '{}'
        ",
        good()
    );
    toml += &format!(
        "{}[[pool]]\nname = 'spare'\n{}{ROUTES}",
        node("spared-1", silent),
        node("spared-2", good())
    );
    let peer = Peer::start_file(&format!("[peer]\nregion = 'home'\n{toml}"), &[]);
    let proxy = peer.listener("exits");
    let open = |user: &str| {
        let mut tunnel = connect(proxy, user, "website.test:443")?;
        Ok::<_, String>((tunnel.bytes(4).expect("the name of the exit"), tunnel))
    };
    let mut held = vec![open("region-only-full").expect("a tunnel")];
    held.extend(
        (0..64)
            .filter_map(|session| open(&format!("region-full-session-{session}")).ok())
            .find(|(name, _)| name == b"held"),
    );
    assert_eq!(held.len(), 2);
    assert_eq!(open("region-spared").map(|(name, _)| name).as_deref(), Ok(&b"good"[..]));
    for region in ["home", "routed"] {
        assert!(
            open(&format!("region-{region}")).is_err_and(|error| error.contains("502")),
            "{region}"
        );
    }
    for (fault, _, reason, code) in faults {
        // Some of these sessions belong to each exit.
        for suffix in (0..6)
            .map(|session| format!("-session-{session}"))
            .chain([String::new(), String::new()])
        {
            let name = open(&format!("ada-region-{fault}{suffix}")).map(|(name, _)| name);
            assert_eq!(name.as_deref(), Ok(&b"good"[..]), "{fault}{suffix}");
        }
        let user = format!("ada-region-only-{fault}-session-1");
        let error = open(&user).map(|(name, _)| name).expect_err(fault);
        assert!(error.contains(&format!("502 {reason}")), "{fault}: {error}");
        assert_eq!(
            connect_by_socks(proxy, &user, "website.test", 443).err(),
            Some(code),
            "{fault}"
        );
    }
}

#[test]
#[ignore = "system: needs thousands of open files"]
fn tunnels_on_other_exits_stay_while_exits_are_moved_scaled_and_restarted() {
    run_alone(|| {
        need::open_files(10_000);
        let echo = tcp_server::start(|mut stream| {
            let std::net::IpAddr::V4(exit) = stream.peer_addr()?.ip() else {
                return Ok(());
            };
            stream.write_all(&exit.octets()[3..])?;
            io::copy(&mut &stream, &mut &stream).map(drop)
        });
        let exits = (1..=8).map(|last| ForwardProxy::socks_from(Ipv4Addr::new(127, 0, 1, last), None));
        let mut exits: Vec<_> = exits.collect();
        let server = |at: usize| {
            format!(
                r"
                [[server]]
                id = 's{at}'
                region = 'us'
                address = '{}'
                ",
                exits[at - 1].address()
            )
        };
        let mut sections = format!(
            r"
            {API}
            {}
            {}
            {}

            [[pool]]
            name = 'exits'
            exit.protocol = 'socks5'
            failover.cooldown = '0s'
            health = {{ interval = '500ms', rise = 1 }}
            {}
            server = 's1'
            ",
            listener("exits", ""),
            server(1),
            server(7),
            node("us-1", exits[0].address()),
        );
        sections.extend((2..=6).map(|at| node(&format!("us-{at}"), exits[at - 1].address())));
        let (loopback, program) = (Loopback::new(3), binary::evenkeel());
        let peers = loopback.start(&[program.as_path(); 3], &sections);
        peers[0].wait_for_first_commit();
        let proxies = [0, 1, 2].map(|at| peers[at].listener("exits"));
        let open = |number: usize| {
            let (proxy, user) = (proxies[number % 3], format!("ada-region-us-session-{number}"));
            let tunnel = if number.is_multiple_of(2) {
                connect(proxy, &user, &echo.to_string())
            } else {
                connect_by_socks(proxy, &user, "127.0.0.1", echo.port()).map_err(|code| code.to_string())
            };
            let mut tunnel = tunnel.expect("a tunnel");
            (tunnel.bytes(1).expect("the number of the exit")[0], tunnel)
        };
        let mut tunnels: Vec<(u8, RawClient)> = thread::scope(|scope| {
            let clients =
                (0..20).map(|of| scope.spawn(move || (of * 100..(of + 1) * 100).map(open).collect::<Vec<_>>()));
            clients
                .collect::<Vec<_>>()
                .into_iter()
                .flat_map(|client| client.join().expect("its tunnels"))
                .collect()
        });

        let write = |method: &str, path: &str, body: Value| {
            let api = Api {
                address: peers[0].api(),
                namespace: None,
            };
            let response = api
                .request(&Request::write(method, path, body), WAIT_TIMEOUT)
                .expect("a response");
            assert!(response.status < 300, "{path}: {}", response.json);
        };
        let is_in_use = |exit: u8| (0..60).any(|number| open(number).0 == exit);
        write("POST", "/api/v1/nodes/us-1/move", json!({ "to": "s7" }));
        write(
            "POST",
            "/api/v1/nodes?pool=exits",
            json!({ "id": "us-8", "region": "us", "address": exits[7].address() }),
        );
        write("DELETE", "/api/v1/nodes/us-2", json!({}));
        exits[2].process().kill();
        exits[2] = ForwardProxy::socks_from(Ipv4Addr::new(127, 0, 1, 3), None);
        write(
            "PUT",
            "/api/v1/nodes/us-3",
            json!({ "id": "us-3", "region": "us", "address": exits[2].address() }),
        );
        wait_until("the new exits", || {
            [3, 7, 8].into_iter().all(is_in_use) && !is_in_use(1) && !is_in_use(2)
        });

        tunnels.retain(|(exit, _)| *exit > 3);
        let others = tunnels.len();
        tunnels.retain_mut(|(_, tunnel)| {
            tunnel.set_timeout(Duration::from_secs(5));
            tunnel.send("ping").is_ok() && tunnel.bytes(4).is_ok_and(|bytes| bytes == b"ping")
        });
        report::line(&format!(
            "{} of {others} tunnels on other exits have stayed",
            tunnels.len()
        ));
        assert!(others > 800 && tunnels.len() == others);
    });
}
