//! Tests DNS answers with `dig`, `kdig` and the recursive resolver `unbound`, and with the examples in
//! `deploy/examples`.

use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpListener};
use std::process::Command;
use std::time::{Duration, Instant, UNIX_EPOCH};

use cluster_tests::delayed_path::DelayedPath;
use cluster_tests::example::Example;
use cluster_tests::peer::Peer;
use cluster_tests::process::{Process, Spawn};
use cluster_tests::time_limit::{assert_in_time, timeout_for};
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{WAIT_TIMEOUT, pause, pause_until, wait_for, wait_until};
use cluster_tests::{need, ports, report};
use evenkeel::sys;
use rustix::process::Signal;

const NAME: &str = "service.example.com";
/// TTL of the answers in these tests, in place of the 20 s in the example.
const TTL: Duration = Duration::from_secs(2);
/// Time after which no peer may name a lost region any more.
const LOST_WITHIN: Duration = Duration::from_secs(2);
/// The same for a region that is [`FAR_DELAY`] away.
const FAR_LOST_WITHIN: Duration = Duration::from_millis(1_900);
/// Half of a round-trip time of 250 ms.
const FAR_DELAY: Duration = Duration::from_millis(125);

/// The peers of the example: id, region, address in answers, and a client subnet that is nearest to it.
const PEERS: [(&str, &str, &str, &str); 3] = [
    ("nyc-1", "us-east", "198.51.100.10", "198.51.100.0/24"),
    ("ams-1", "eu-west", "203.0.113.10", "203.0.113.0/24"),
    ("sin-1", "ap-south", "192.0.2.10", "2001:db8:1::/48"),
];
const US: usize = 0;
const EU: usize = 1;
const ASIA: usize = 2;

/// Returns the example with a short TTL. The programs of the tests are in us-east by their own address.
fn example() -> Example {
    Example::of("regions-dns.toml")
        .put("ttl = \"20s\"", &format!("ttl = \"{}s\"", TTL.as_secs()))
        .put(
            "continents = [\"NA\", \"SA\"]",
            "continents = [\"NA\", \"SA\"]\nclients = [\"127.0.0.0/8\"]",
        )
        .put("listen = \"0.0.0.0:80\"", "listen = \"127.0.0.1:0\"")
}

/// Starts the example with a peer in each of three regions. Each listens for other peers at its address in `listen`,
/// and they connect to the one in `advertise`.
fn start_regions(example: &Example, listen: [SocketAddr; 3], advertise: [SocketAddr; 3]) -> [Peer; 3] {
    let (listen, advertise) = (
        listen.map(|address| address.to_string()),
        advertise.map(|address| address.to_string()),
    );
    let seeds = advertise.join(",");
    let start = |at: usize| {
        let (id, region, address, _) = PEERS[at];
        let variables = [
            ("EVENKEEL_PEER_ID", id),
            ("EVENKEEL_PEER_REGION", region),
            ("EVENKEEL_CLUSTER_LISTEN", &listen[at]),
            ("EVENKEEL_CLUSTER_ADVERTISE", &advertise[at]),
            ("EVENKEEL_CLUSTER_SEEDS", &seeds),
            ("EVENKEEL_API_LISTEN", "127.0.0.1:0"),
            ("EVENKEEL_DNS_LISTEN", "127.0.0.1:0"),
            ("EVENKEEL_DNS_PUBLIC_ADDRESSES", address),
        ];
        Peer::start_file(example.text(), &variables)
    };
    [0, 1, 2].map(start)
}

/// Runs `dig` or `kdig` with these arguments, and returns its output.
fn run_dig(program: &str, server: SocketAddr, arguments: &[&str]) -> String {
    let (ip, port) = (format!("@{}", server.ip()), server.port().to_string());
    let mut command = Command::new(need::program(program));
    let output = command
        .args([&ip, "-p", &port])
        .args(arguments)
        .output()
        .expect("the program runs");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Returns the addresses that a client in this subnet gets.
fn resolve(program: &str, server: SocketAddr, subnet: &str) -> Vec<String> {
    let subnet = format!("+subnet={subnet}");
    let output = run_dig(program, server, &["+short", "+time=5", "+retry=0", &subnet, NAME, "A"]);
    output.lines().map(str::to_owned).collect()
}

/// Returns whether the client of each region gets its address in `expected`, in the order of [`PEERS`].
fn answers(program: &str, server: SocketAddr, expected: [&str; 3]) -> bool {
    PEERS
        .iter()
        .zip(expected)
        .all(|(peer, address)| resolve(program, server, peer.3) == [address])
}

/// A recursive resolver that asks the peers.
struct Resolver {
    address: SocketAddr,
    _process: Process,
}

impl Resolver {
    /// Starts `unbound`.
    ///
    /// It selects peers at random, and may wait more than two seconds for one that is lost. By default it would then
    /// drop the query (`discard-timeout`), and expect the client to ask again.
    fn start(servers: &[SocketAddr]) -> Self {
        let program = need::program("unbound");
        let (folder, address) = (tempfile::tempdir().expect("a temporary folder"), ports::free());
        let stubs: String = servers
            .iter()
            .map(|server| format!("  stub-addr: {}@{}\n", server.ip(), server.port()))
            .collect();
        let text = format!(
            r#"
            server:
              interface: {}@{}
              directory: {:?}
              username: ""
              chroot: ""
              pidfile: ""
              use-syslog: no
              do-daemonize: no
              do-not-query-localhost: no
              discard-timeout: 0
              module-config: "subnetcache iterator"
              send-client-subnet: 127.0.0.0/8
              client-subnet-always-forward: yes
            remote-control:
              control-enable: no
            stub-zone:
              name: {NAME}
            {stubs}"#,
            address.ip(),
            address.port(),
            folder.path(),
        );
        let file = folder.path().join("unbound.conf");
        std::fs::write(&file, text).expect("the file is written");
        let spawn = Spawn::new("unbound", &program, Signal::TERM)
            .args(["-d", "-c"])
            .arg(file);
        Self {
            address,
            _process: spawn.start(folder),
        }
    }
}

/// Returns the end of the second of the wall clock to which `at` belongs. `unbound` counts in these seconds: it keeps
/// an answer until the end of the one in which the TTL ends.
fn end_of_second(at: Instant) -> Instant {
    let since_epoch = sys::wall_now().duration_since(UNIX_EPOCH).expect("the clock is set");
    let this_second = sys::now() - Duration::from_nanos(since_epoch.subsec_nanos().into());
    this_second + Duration::from_secs((at - this_second).as_secs() + 1)
}

/// Asks until `until`, and then until no answer has named the lost region for [`LOST_WITHIN`]. Returns the time from
/// the loss to the last answer that named it.
fn watch_answers(lost_at: Instant, until: Instant, names_lost_region: impl Fn() -> bool) -> Duration {
    let deadline = lost_at + timeout_for(until - lost_at);
    let mut last = lost_at;
    loop {
        let asked_at = sys::now();
        if names_lost_region() {
            assert!(asked_at < deadline, "the lost region stays in the answers");
            last = asked_at;
        } else if asked_at >= until.max(last + LOST_WITHIN) {
            return last - lost_at;
        }
    }
}

/// Returns whether the resolver gives a client in the lost region the address of that region.
fn resolver_names_lost_region(resolver: SocketAddr) -> bool {
    let addresses = resolve("dig", resolver, PEERS[EU].3);
    if addresses == [PEERS[EU].2] {
        return true;
    }
    assert_eq!(addresses, [PEERS[US].2], "the region prefers us-east");
    false
}

#[test]
#[ignore = "system: needs dig"]
fn timed_clients_get_the_peer_of_the_nearest_region_that_is_left() {
    run_beside_others(|| {
        let (example, cluster) = (example(), PEERS.map(|_| ports::free()));
        let mut peers = start_regions(&example, cluster, cluster);
        let servers = peers.each_ref().map(Peer::dns);
        let nearest = PEERS.map(|peer| peer.2);
        let answers_nearest = |program: &str| servers.iter().all(|server| answers(program, *server, nearest));
        wait_until("answers with the peer of each region", || answers_nearest("dig"));
        for _ in 0..20 {
            assert!(answers_nearest("kdig"), "a peer that is alive must stay in the answers");
            pause(Duration::from_millis(100));
        }
        for server in servers {
            assert_eq!(
                run_dig("dig", server, &["+short", NAME, "A"]).trim(),
                PEERS[US].2,
                "the sender counts"
            );
        }
        let resolver = Resolver::start(&servers);
        wait_until("answers of the resolver", || answers("dig", resolver.address, nearest));

        // The region loses its power: nothing is sent any more, and connections are not refused.
        let lost_at = sys::now();
        peers[EU].process().signal(Signal::STOP);
        let (address, forgotten_at) = (resolver.address, end_of_second(lost_at + LOST_WITHIN + TTL));
        let watch = std::thread::spawn(move || {
            let until = forgotten_at + Duration::from_secs(2);
            watch_answers(lost_at, until, || resolver_names_lost_region(address))
        });
        pause_until(lost_at + LOST_WITHIN);
        let left = [PEERS[US].2, PEERS[US].2, PEERS[ASIA].2];
        let last_of_peers = watch_answers(lost_at, forgotten_at, || {
            let mut is_named = false;
            for server in [servers[US], servers[ASIA]] {
                for program in ["dig", "kdig"] {
                    let found = PEERS.map(|peer| resolve(program, server, peer.3).join(" "));
                    assert!(found == left || found == nearest, "{found:?}");
                    is_named |= found == nearest;
                }
            }
            pause(Duration::from_millis(200));
            is_named
        });
        let last = watch.join().expect("the resolver has the right answers");
        report::line(&format!(
            "last answer of the resolver with the lost region: after {last:?}"
        ));
        assert_in_time("the lost region at a peer", last_of_peers, LOST_WITHIN);
        assert_in_time("the lost region at the resolver", last, forgotten_at - lost_at);
        assert!(answers("dig", resolver.address, left));
        let path = format!("/api/v1/explain/dns?name={NAME}&from=203.0.113.7");
        let explanation = peers[US].json(&path);
        assert_eq!(explanation["client_region"], "eu-west", "{explanation}");
        assert_eq!(explanation["addresses"][0], PEERS[US].2, "{explanation}");

        peers[EU].process().signal(Signal::CONT);
        wait_until("the region to be back", || {
            resolve("dig", servers[US], PEERS[EU].3) == [PEERS[EU].2]
        });
        // A peer that shuts down says so.
        assert!(peers[EU].process().terminate().success());
        assert_eq!(resolve("dig", servers[US], PEERS[EU].3), [PEERS[US].2]);
    });
}

#[test]
#[ignore = "system: needs dig"]
fn timed_answers_avoid_a_lost_region_as_soon_if_it_is_far_away() {
    run_beside_others(|| {
        let (example, cluster) = (example(), PEERS.map(|_| ports::free()));
        let paths = cluster.map(|address| DelayedPath::new(address, FAR_DELAY));
        let mut peers = start_regions(&example, cluster, paths.each_ref().map(DelayedPath::address));
        let servers = peers.each_ref().map(Peer::dns);
        let nearest = PEERS.map(|peer| peer.2);
        let answers_nearest = || servers.iter().all(|server| answers("dig", *server, nearest));
        wait_for("answers with the peer of each region", 3 * WAIT_TIMEOUT, || {
            answers_nearest().then_some(())
        });
        for _ in 0..30 {
            assert!(answers_nearest(), "a peer that is alive must stay in the answers");
            pause(Duration::from_millis(100));
        }
        let lost_at = sys::now();
        peers[EU].process().signal(Signal::STOP);
        let last = watch_answers(lost_at, lost_at + 2 * LOST_WITHIN, || {
            [US, ASIA]
                .iter()
                .any(|&peer| resolve("dig", servers[peer], PEERS[EU].3) == [PEERS[EU].2])
        });
        report::figure(
            "last answer with a lost region that is 250 ms away",
            format!("after {last:?}"),
        );
        assert_in_time("the lost region at a peer", last, FAR_LOST_WITHIN);
    });
}

#[test]
#[ignore = "system: needs dig"]
fn every_query_for_a_listed_name_succeeds_and_others_are_refused() {
    run_beside_others(|| {
        let settings = format!(
            r#"
            [api]
            listen = "127.0.0.1:0"

            [dns]
            listen = "127.0.0.1:0"
            public_addresses = "192.0.2.1"

            [[dns.name]]
            name = "{NAME}"

            [[pool]]
            name = "web"
            node = [{{ id = "web-1", address = "127.0.0.1:9" }}]
            "#
        );
        let peer = Peer::start_file(&settings, &[]);
        let server = peer.dns();
        for record_type in ["SOA", "NS", "CAA", "AAAA", "TXT", "HTTPS", "A"] {
            for transport in ["+notcp", "+tcp"] {
                let output = run_dig("dig", server, &[transport, NAME, record_type]);
                assert!(
                    output.contains("status: NOERROR") && output.contains(" aa"),
                    "{record_type}:\n{output}"
                );
            }
        }
        for (name, status) in [
            ("www.service.example.com", "NXDOMAIN"),
            ("other.example.com", "REFUSED"),
        ] {
            let output = run_dig("dig", server, &[name, "A"]);
            assert!(output.contains(&format!("status: {status}")), "{output}");
        }
        let transfer = run_dig("dig", server, &[NAME, "AXFR"]);
        assert!(transfer.contains("Transfer failed"), "{transfer}");
        let recursive = run_dig("dig", server, &["+rec", NAME, "A"]);
        assert!(
            recursive.contains("recursion requested but not available"),
            "{recursive}"
        );
        assert_eq!(
            run_dig("dig", server, &["+short", "+subnet=0", NAME, "A"]),
            "192.0.2.1\n"
        );
    });
}

#[test]
#[ignore = "system: needs dig"]
fn mqtt_dns_names_healthy_brokers_of_the_nearest_region() {
    run_beside_others(|| {
        // A listener that accepts connections is a healthy broker for a TCP check.
        let hosts = ["127.1.0.1", "127.1.0.2", "127.1.0.3", "127.1.0.4"];
        let brokers = hosts.map(|host| TcpListener::bind((host, 0)).unwrap());
        let [us, eu_1, eu_2, asia] = brokers.each_ref().map(|broker| broker.local_addr().unwrap());
        let example = Example::of("mqtt-dns.toml")
            .put("type = \"mqtt\"", "type = \"tcp\", interval = \"1s\", fall = 1")
            .node("198.51.100.20:1883", us)
            .node("203.0.113.20:1883", eu_1)
            .node("203.0.113.21:1883", eu_2)
            .node("192.0.2.20:1883", asia);
        let variables = [
            ("EVENKEEL_API_LISTEN", "127.0.0.1:0"),
            ("EVENKEEL_DNS_LISTEN", "127.0.0.1:0"),
        ];
        let peer = Peer::start_file(example.text(), &variables);
        let server = peer.dns();
        let answers = |subnet: &str| -> BTreeSet<String> {
            let subnet = format!("+subnet={subnet}");
            let ask = || {
                run_dig("dig", server, &["+short", &subnet, "mqtt.telemetry.example", "A"])
                    .trim()
                    .to_owned()
            };
            (0..12).map(|_| ask()).collect()
        };
        let expected = |hosts: &[&str]| hosts.iter().map(|host| (*host).to_owned()).collect::<BTreeSet<_>>();
        wait_until("all brokers to be up", || {
            answers("203.0.113.0/24") == expected(&["127.1.0.2", "127.1.0.3"])
        });
        assert_eq!(answers("198.51.100.0/24"), expected(&["127.1.0.1"]));
        assert_eq!(answers("2001:db8:1::/48"), expected(&["127.1.0.4"]));
        let [_us, eu_1, eu_2, _asia] = brokers;
        drop(eu_1);
        wait_until("answers without the lost broker", || {
            answers("203.0.113.0/24") == expected(&["127.1.0.3"])
        });
        drop(eu_2);
        wait_until("answers with another region", || {
            answers("203.0.113.0/24") == expected(&["127.1.0.1"])
        });
    });
}
