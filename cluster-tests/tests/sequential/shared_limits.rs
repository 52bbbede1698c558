//! Limits, places of nodes, bans and lists that apply to all peers together.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};
use std::ops::Range;
use std::thread;
use std::time::Duration;

use cluster_tests::certificates::Authority;
use cluster_tests::cluster::{Cluster, ClusterOptions, Shape};
use cluster_tests::loopback::Loopback;
use cluster_tests::node::{Behavior, TestNode, Then};
use cluster_tests::peer::{Peer, evenkeel};
use cluster_tests::raw::{End, RawClient};
use cluster_tests::turns::{run_alone, run_beside_others};
use cluster_tests::wait::{WAIT_TIMEOUT, pause, pause_until, wait_until};
use cluster_tests::{binary, report, tcp_server};
use evenkeel::sys;

const RATE: usize = 10;
const LIMIT: &str = r#"
    [[route]]
    name = "limit"
    then.answer.status = 200
    then.rate_limit = { rate = "10/s", burst = 10, count = "cluster" }
    "#;
/// The API and the listener of each peer on loopback, for which the test is a trusted proxy.
const LISTENER: &str = r#"
    [api]
    listen = "127.0.0.1:0"

    [[listener]]
    name = "web"
    listen = "127.0.0.1:0"
    pool = "web"
    trusted_proxies = ["127.0.0.1", "192.0.2.9"]
    "#;

fn request_of(client: &str, path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: test\r\nX-Forwarded-For: {client}\r\n\r\n")
}

fn status(peer: &Peer, client: &str, path: &str) -> u16 {
    RawClient::connect(peer.listener("web"))
        .request(request_of(client, path))
        .expect("the peer responds")
        .status
}

fn start_peers(nodes: &str, sections: &str) -> (Loopback, Vec<Peer>, String) {
    let (loopback, program) = (Loopback::new(3), binary::evenkeel());
    let sections = format!(
        r#"{LISTENER}[[pool]]
name = "web"
{nodes}
{sections}"#
    );
    let start = |peer| loopback.spawn(peer, &program, &sections);
    let peers = [0, 1, 2].map(start).map(Peer::await_ready_of).into();
    (loopback, peers, sections)
}

/// Returns the peer that gets a client's request in a round, of which there are 20 in a second.
fn peer_of(client: usize, round: usize) -> usize {
    [round, 0, round / (2 * RATE)][client / 10] + client
}

/// Lets 30 clients send twice their limit to these peers: ten spread evenly, ten to one peer, and ten to another one
/// each second. Returns for each the times of the requests that have passed.
fn send_twice_the_limit(cluster: &Cluster, peers: &[usize], seconds: usize) -> Vec<Vec<Duration>> {
    let addresses: Vec<SocketAddr> = peers.iter().map(|peer| cluster.traffic(*peer)).collect();
    cluster.client().within(|| {
        let mut connections: Vec<RawClient> = addresses.into_iter().map(RawClient::connect).collect();
        let (began, mut passed) = (sys::now(), vec![Vec::new(); 30]);
        for (round, due) in (0..seconds * 2 * RATE).zip((0..).map(|round| Duration::from_millis(50 * round))) {
            pause_until(began + due);
            for (client, times) in passed.iter_mut().enumerate() {
                let connection = &mut connections[peer_of(client, round) % peers.len()];
                let response = connection.request(request_of(&format!("203.0.113.{client}"), "/"));
                times.extend((response.expect("the peer responds").status == 200).then_some(due));
            }
        }
        passed
    })
}

/// Returns the least and the most requests of one client in any period of this many seconds within a range.
fn in_any(seconds: u64, passed: &[Vec<Duration>], range: Range<u64>) -> (usize, usize) {
    let starts = (range.start * 20..=(range.end - seconds) * 20).map(|round| Duration::from_millis(50 * round));
    let periods = starts.map(|from| from..from + Duration::from_secs(seconds));
    let counts = periods.flat_map(|period| {
        passed
            .iter()
            .map(move |times| times.iter().filter(|time| period.contains(*time)).count())
    });
    counts.fold((usize::MAX, 0), |(least, most), count| {
        (least.min(count), most.max(count))
    })
}

#[test]
#[ignore = "system: needs root"]
fn clients_get_their_rate_however_they_spread_over_the_peers() {
    run_alone(|| {
        let listener_lines = vec!["trusted_proxies = [\"10.0.0.0/8\"]".to_owned()];
        let options = ClusterOptions {
            catalog: LIMIT,
            listener_lines,
            ..ClusterOptions::default()
        };
        let shape = Shape {
            peers: 3,
            nodes: 1,
            preset: "lan",
            health: None,
        };
        let mut cluster = Cluster::start_with_options(shape, options);
        cluster.wait_for_agreement(WAIT_TIMEOUT);
        let passed = send_twice_the_limit(&cluster, &[0, 1, 2], 14);
        let ((least, most), (_, peak)) = (in_any(10, &passed, 2..14), in_any(1, &passed, 2..14));
        report::line(&format!(
            "three peers: {least} to {most} requests in 10 s, at most {peak} in 1 s"
        ));
        assert!(
            least >= 9 * RATE && most <= 11 * RATE && peak <= 2 * RATE,
            "{least} {most} {peak}"
        );

        // The bound of the manual for 6 s: the rate, a burst for each peer, and the delay of reports.
        let bound = 6 * RATE + 3 * RATE + 2 * 3;
        let assert_bound = |cluster: &Cluster, phase: &str, peers: &[usize], sides: usize| {
            let (least, most) = in_any(6, &send_twice_the_limit(cluster, peers, 6), 0..6);
            report::line(&format!("{phase}: {least} to {most} requests in 6 s"));
            assert!(most <= bound + (sides - 1) * 6 * RATE, "{phase}: {most}");
        };
        [0, 1].into_iter().for_each(|peer| cluster.network().cut(peer, 2));
        assert_bound(&cluster, "one peer cut off", &[0, 1, 2], 2);
        cluster.kill_peer(2);
        assert_bound(&cluster, "one peer killed", &[0, 1], 1);
        cluster.network().heal();
        cluster.restart_peer(2);
        assert_bound(&cluster, "one peer joining", &[0, 1, 2], 1);
    });
}

#[test]
#[ignore = "system: measures time"]
fn connections_count_at_all_peers() {
    run_beside_others(|| {
        let node = TestNode::start("a");
        let route = r#"
            [[route]]
            name = "limit"
            then.connection_limit = { max = 2, count = "cluster" }
            "#;
        let (_loopback, peers, _) = start_peers(&format!("nodes = [\"{}\"]", node.address()), route);
        let hold = |peer: &Peer| {
            let mut client = RawClient::connect(peer.listener("web"));
            client.send(request_of("203.0.113.7", "/delay/60000")).unwrap();
            client
        };
        let held = [hold(&peers[0]), hold(&peers[1])];
        wait_until("both requests", || node.seen().in_flight == 2);
        wait_until("the limit", || {
            peers.iter().all(|peer| status(peer, "203.0.113.7", "/") == 429)
        });
        assert_eq!(status(&peers[2], "203.0.113.8", "/"), 200);
        held.into_iter().for_each(RawClient::reset);
        wait_until("free places", || {
            peers.iter().all(|peer| status(peer, "203.0.113.7", "/") == 200)
        });
    });
}

#[test]
#[ignore = "system: measures time"]
fn the_places_of_a_node_go_to_the_peers_with_demand() {
    run_beside_others(|| {
        let node = TestNode::start("a");
        let nodes = format!(
            "node = [{{ id = \"a\", address = \"{}\", max_connections_total = 12 }}]",
            node.address()
        );
        let (_loopback, peers, _) = start_peers(&(nodes + "\nqueue_timeout = \"1m\""), "");
        wait_until("three peers", || {
            peers
                .iter()
                .all(|peer| peer.json("/api/v1/peers")["items"][2].is_object())
        });
        pause(Duration::from_secs(2));
        let send = |peer: &Peer| {
            let mut client = RawClient::connect(peer.listener("web"));
            client.send(request_of("203.0.113.7", "/delay/60000")).unwrap();
            client
        };
        let mut clients: Vec<RawClient> = (0..40).map(|_| send(&peers[0])).collect();
        wait_until("all places but one for each other peer", || node.seen().in_flight == 10);
        clients.extend((0..40).map(|number| send(&peers[1 + number % 2])));
        wait_until("the other places", || node.seen().in_flight == 12);
        pause(Duration::from_secs(1));
        // Health checks take no place.
        let seen = node.seen();
        assert_eq!(
            seen.requests
                .iter()
                .filter(|request| request.line.contains("/delay"))
                .count(),
            12,
            "{seen:?}"
        );
    });
}

/// Starts a server that serves one connection at a time, for as long as its client keeps it open. Its first
/// response comes after this delay.
fn start_small_server(mut delay: Duration) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("can listen on loopback");
    let address = listener.local_addr().expect("it has an address");
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(stream.try_clone().expect("can clone a socket"))
                .lines()
                .map_while(Result::ok);
            for _ in lines.filter(String::is_empty) {
                pause(std::mem::take(&mut delay));
                // The peer may have closed the connection.
                let _ = stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n");
            }
        }
    });
    address
}

#[test]
#[ignore = "system: measures time"]
fn a_server_with_one_connection_answers_all_requests() {
    run_beside_others(|| {
        // After the delay, the first connection becomes idle while the node is already suspected.
        for (count, key, delay_ms) in [(3, ", max_connections_total = 1", 0), (1, "", 0), (1, "", 1_000)] {
            let server = start_small_server(Duration::from_millis(delay_ms));
            let node = format!("node = [{{ id = \"a\", address = \"{server}\"{key} }}]");
            let (loopback, program) = (
                Loopback::new(count).with_peer_lines("workers = 4\n"),
                binary::evenkeel(),
            );
            let sections = format!(
                r#"{LISTENER}[[pool]]
name = "web"
{node}
"#
            );
            let peers = loopback.start(&vec![&*program; count], &sections);
            thread::scope(|scope| {
                for peer in peers.iter().flat_map(|peer| [peer.listener("web"); 4]) {
                    scope
                        .spawn(move || (0..10).for_each(|_| assert_eq!(RawClient::connect(peer).get("/").status, 200)));
                }
            });
        }
    });
}

#[test]
fn a_ban_applies_at_all_peers_and_never_to_their_own_addresses() {
    let node = TestNode::start("a");
    let sections = r#"
        [[route]]
        name = "login"
        when.path = "/login"
        then.rate_limit = { rate = "1/h", ban = "10m", count = "cluster" }

        [[pool]]
        name = "other"
        nodes = ["192.0.2.5:80"]
        health.type = "none"

        [[listener]]
        name = "relay"
        listen = "127.0.0.1:0"
        protocol = "tcp"
        pool = "web"
        proxy_protocol = true
        trusted_proxies = ["127.0.0.1"]
        "#;
    let (loopback, mut peers, sections) = start_peers(&format!("nodes = [\"{}\"]", node.address()), sections);
    wait_until("three peers", || {
        peers
            .iter()
            .all(|peer| peer.json("/api/v1/peers")["items"][2].is_object())
    });
    for client in ["127.0.0.5", "192.0.2.5", "192.0.2.9", "2001:db8::1", "203.0.113.7"] {
        assert_eq!([(); 2].map(|()| status(&peers[0], client, "/login")), [200, 429]);
    }
    let is_everywhere = |peers: &[Peer], client: &str, expected: u16| {
        wait_until(&format!("{expected} for {client}"), || {
            peers.iter().all(|of| status(of, client, "/") == expected)
        })
    };
    report::line(&format!("the ban took {:?}", is_everywhere(&peers, "203.0.113.7", 403)));
    is_everywhere(&peers, "2001:db8::2", 403);
    for client in ["127.0.0.5", "192.0.2.5", "192.0.2.9", "203.0.113.8"] {
        is_everywhere(&peers, client, 200);
    }
    let mut relayed = RawClient::connect(peers[1].listener("relay"));
    relayed.send("PROXY TCP4 203.0.113.7 192.0.2.1 5000 443\r\n").unwrap();
    assert_eq!(relayed.end(WAIT_TIMEOUT), End::Reset);
    assert!(
        peers[1]
            .explain("http://test/ --from 203.0.113.7")
            .contains("The client is banned")
    );

    for (arguments, expected) in [
        ("bans", "exceeded a limit of route login"),
        (
            "bans add 198.51.100.9/24 --for 2h --reason scans",
            "198.51.100.0/24 is banned until",
        ),
        (
            "bans add 192.0.2.0/24",
            "it includes a peer, a node, a loopback address or a trusted proxy",
        ),
        ("bans add 198.18.0.1 --for 1y", "Invalid value for \"duration\""),
        ("bans remove 2001:db8::1", "it is a part of the ban of 2001:db8::/64"),
        ("bans remove 203.0.113.7", "The ban of 203.0.113.7 is removed"),
        ("bans add 198.18.0.1 --for 1s", "is banned until"),
    ] {
        let line = format!("{arguments} --api {}", peers[1].api());
        let output = evenkeel(&line.split(' ').collect::<Vec<_>>(), &[]);
        assert!(
            output.out.contains(expected) || output.err.contains(expected),
            "{arguments}: {output:?}"
        );
    }
    for (client, expected) in [("198.51.100.1", 403), ("203.0.113.7", 200), ("198.18.0.1", 200)] {
        is_everywhere(&peers, client, expected);
    }
    assert_eq!(
        status(&peers[0], "203.0.113.7", "/login"),
        200,
        "another peer has lifted the ban, with its count"
    );

    // A peer that has lost its bans gets them from the others, and one that is alone has them from its file.
    let file = loopback.data_folder(2).join("clients.json");
    peers[2].process().kill();
    let _ = std::fs::remove_file(&file);
    peers[2] = Peer::await_ready_of(loopback.spawn(2, &binary::evenkeel(), &sections));
    is_everywhere(&peers, "198.51.100.1", 403);
    wait_until("the file", || {
        std::fs::read_to_string(&file).is_ok_and(|text| text.contains("198.51.100.0"))
    });
    peers.iter_mut().for_each(|peer| peer.process().kill());
    let alone = Peer::await_ready_of(loopback.spawn(2, &binary::evenkeel(), &sections));
    assert_eq!(status(&alone, "198.51.100.1", "/"), 403);
}

#[test]
fn all_peers_use_the_lists_that_the_leader_reads() {
    let (node, folder) = (TestNode::start("a"), tempfile::tempdir().unwrap());
    let write = |text: &str| {
        std::fs::write(folder.path().join("draft"), text).unwrap();
        std::fs::rename(folder.path().join("draft"), folder.path().join("list")).unwrap();
    };
    write("# scanners\r\n203.0.113.0/28\r\n");
    let feed = tcp_server::start(|mut stream| {
        BufReader::new(&stream)
            .lines()
            .map_while(Result::ok)
            .find(String::is_empty);
        stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 19\r\n\r\n198.51.100.7 ; bad\n")
    });
    let sections = format!(
        r#"
        [[list]]
        name = "own"
        file = {:?}
        interval = "1s"

        [[list]]
        name = "feed"
        url = "http://{feed}/a"

        [[route]]
        name = "block"
        when.client = ["@own", "@feed"]
        then.refuse = 403
        "#,
        folder.path().join("list")
    );
    let (_loopback, peers, _) = start_peers(&format!("nodes = [\"{}\"]", node.address()), &sections);
    let wait_for = |expected: [u16; 3]| {
        let statuses = |peer| ["203.0.113.7", "203.0.113.99", "198.51.100.7"].map(|client| status(peer, client, "/"));
        wait_until(&format!("{expected:?}"), || {
            peers.iter().all(|peer| statuses(peer) == expected)
        });
    };
    wait_for([403, 200, 403]);
    write("203.0.113.99\n");
    wait_for([200, 403, 403]);
    write("203.0.113.7\n<html>\n");
    let problems = || {
        peers
            .iter()
            .map(|peer| peer.json("/api/v1/problems").to_string())
            .collect::<String>()
    };
    wait_until("the problem", || {
        problems().contains("cannot read list own: line 2 is no address")
    });
    wait_for([200, 403, 403]);
}

#[test]
fn a_list_is_read_after_five_redirects_from_a_server_with_a_private_authority() {
    let (node, authority, folder) = (TestNode::start("a"), Authority::new(), tempfile::tempdir().unwrap());
    let [feed, other] = ["feed", "other"].map(|name| TestNode::start_tls(name, &authority.server(&["127.0.0.1"])));
    let redirect = |path: &str, to: &str| {
        let response = format!("HTTP/1.1 302 Found\r\nLocation: {to}\r\nContent-Length: 0\r\n\r\n");
        feed.set_behavior(path, Behavior::raw(response, Then::Close));
    };
    (1..6).for_each(|step| redirect(&format!("/{step}"), &format!("{}#top", step + 1)));
    redirect("/0", &format!("https://{}/1", feed.address()));
    redirect("/plain", &format!("http://{}/", node.address()));
    redirect("/local", &format!("https://{}/", other.address()));
    let body = "{\"cidr\":\"198.51.100.64/26\"}\n{\"cidr\":\"172.20.0.0/16\"}\n{\"type\":\"metadata\"}\n";
    let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    feed.set_behavior("/6", Behavior::raw(response, Then::Close));
    let list = |path| {
        format!(
            r"
            [[list]]
            name = 'l{path}'
            url = 'https://{}/{path}'
            tls = 'own'
            ",
            feed.address()
        )
    };
    let settings = format!(
        r"
        {LISTENER}

        [[pool]]
        name = 'web'
        nodes = ['{}']

        [[tls]]
        name = 'own'
        ca_file = {:?}
        {}

        [[route]]
        name = 'block'
        when.client = '@l1'
        then.refuse = 403
        ",
        node.address(),
        authority.write(folder.path()),
        ["0", "1", "plain", "local"].map(list).concat()
    );
    let peer = Peer::start_file(&settings, &[]);
    wait_until("the list", || status(&peer, "198.51.100.70", "/") == 403);
    assert_eq!(status(&peer, "198.51.100.7", "/"), 200);
    wait_until("the warning", || peer.log().contains("172.20.0.0/16"));
    for problem in [
        "list l0: there are more than 5 redirects",
        "list lplain: a redirect leads from HTTPS to HTTP",
        "list llocal: a redirect leads to a loopback address",
    ] {
        wait_until(problem, || peer.json("/api/v1/problems").to_string().contains(problem));
    }
    assert!(other.seen().requests.is_empty());
}
