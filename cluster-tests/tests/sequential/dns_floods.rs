//! Costs of DNS queries that only attackers and broken clients send: each needs no more CPU time than an ordinary
//! query, and none needs memory.

use std::io::{Read, Write};
use std::iter::repeat_with;
use std::net::{TcpStream, UdpSocket};
use std::time::Duration;

use cluster_tests::environment::is_soak;
use cluster_tests::peer::Peer;
use cluster_tests::time_limit::assert_at_most;
use cluster_tests::turns::{run_alone, run_beside_others};
use cluster_tests::{procfs, report};
use rustix::process::Pid;
use rustix::thread::{CpuSet, sched_getaffinity, sched_getcpu, sched_setaffinity};

const NAME: &str = "service.example.com";
/// Record types in queries.
const A: u8 = 1;
const IXFR: u8 = 251;
const AXFR: u8 = 252;
/// Maximum length of a name as text. In messages, it has two more bytes.
const NAME_BYTES_MAX: usize = 253;
/// Number of times that each kind of query is measured, in turn.
const ROUNDS: usize = 5;
/// Number of queries of each kind in a round, over UDP and over TCP.
const UDP_QUERIES: usize = 4_000;
const TCP_QUERIES: usize = 1_000;
/// Number of queries that are sent before their responses are read.
const BATCH: usize = 64;
/// Greatest extra cost, as a share of an ordinary query. Two measurements of the same query differ by less.
const EXTRA_COST_MAX: f64 = 0.1;
/// Greatest growth of the memory of a peer, in bytes.
const GROWTH_MAX: u64 = 4 * 1024 * 1024;

/// Starts a peer that answers for [`NAME`] with one address.
fn start_peer(rate_limit: &str) -> Peer {
    let settings = format!(
        r#"
        [api]
        listen = "127.0.0.1:0"

        [dns]
        listen = "127.0.0.1:0"
        public_addresses = "192.0.2.1"
        rate_limit = "{rate_limit}"

        [[dns.name]]
        name = "{NAME}"

        [[pool]]
        name = "web"
        node = [{{ id = "web-1", address = "127.0.0.1:9" }}]
        "#
    );
    Peer::start_file(&settings, &[])
}

/// Returns a query for this name, without EDNS.
fn query(name: &str, record_type: u8) -> Vec<u8> {
    let labels = name.split('.').flat_map(|label| {
        let length = u8::try_from(label.len()).expect("a short label");
        std::iter::once(length).chain(label.bytes())
    });
    [0, 7, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0]
        .into_iter()
        .chain(labels)
        .chain([0, 0, record_type, 0, 1])
        .collect()
}

/// Returns a query whose EDNS record has an option that is longer than the record.
fn query_with_malformed_edns() -> Vec<u8> {
    let mut message = query(NAME, A);
    message[11] = 1;
    message.extend([0, 0, 41, 4, 208, 0, 0, 0, 0, 0, 8, 0, 8, 0, 40, 0, 1, 24, 0]);
    message
}

/// Returns a query whose EDNS record has as many options as fit into a message that is not fragmented.
fn query_with_many_options() -> Vec<u8> {
    let mut message = query(NAME, A);
    message[11] = 1;
    message.extend([0, 0, 41, 4, 208, 0, 0, 0, 0, 4, 76]);
    // 275 empty options.
    message.extend([0_u8, 12, 0, 0].repeat(275));
    message
}

/// Returns a query with an EDNS record whose name is a chain of pointers, each to the one before it.
fn query_with_many_pointers() -> Vec<u8> {
    const POINTERS: u8 = 100;
    let mut message = query(NAME, A);
    message[11] = 2;
    // The chain is the data of another record.
    message.extend([0, 0, 16, 0, 1, 0, 0, 0, 0, 0, 2 * POINTERS]);
    let mut target = 12;
    for _ in 0..=POINTERS {
        let at = u16::try_from(message.len()).expect("a short message");
        message.extend((0xc000_u16 | target).to_be_bytes());
        target = at;
    }
    message.extend([0, 41, 4, 208, 0, 0, 0, 0, 0, 0]);
    message
}

/// Returns a query for a name that has the maximum length, ends with `end`, and has this label as often as possible.
fn query_for_longest_name(label: &str, end: &str) -> Vec<u8> {
    let mut name = end.to_owned();
    while name.len() + label.len() < NAME_BYTES_MAX {
        name = format!("{label}.{name}");
    }
    if let Some(rest) = (NAME_BYTES_MAX - name.len()).checked_sub(1).filter(|rest| *rest > 0) {
        name = format!("{}.{name}", "b".repeat(rest));
    }
    query(&name, A)
}

/// Returns a query for a name below [`NAME`] that nobody has asked for before.
fn random_subdomain() -> Vec<u8> {
    query(&format!("{:x}.{NAME}", fastrand::u64(..)), A)
}

/// Returns a query for a name that the peer does not answer for, and that nobody has asked for before.
fn random_domain() -> Vec<u8> {
    query(&format!("{:x}.example", fastrand::u64(..)), A)
}

/// CPU time of the DNS server of a peer, and the number of queries that it has handled in this time.
#[derive(Clone, Copy, Debug, Default)]
struct Cost {
    cpu: Duration,
    queries: f64,
}

impl Cost {
    /// Returns the total cost since the start of a peer.
    fn total(peer: &Peer) -> Self {
        let page = peer.get("/metrics").text();
        let counts = page.lines().filter(|line| line.starts_with("evenkeel_dns_"));
        let queries = counts
            .filter_map(|line| line.rsplit_once(' ')?.1.parse::<f64>().ok())
            .sum();
        Self {
            cpu: procfs::cpu_time_of_threads(peer.pid(), "dns"),
            queries,
        }
    }

    /// Adds the cost of the queries that `send` sends to a peer.
    fn add(&mut self, peer: &Peer, send: impl FnOnce()) {
        let before = Self::total(peer);
        send();
        let after = Self::total(peer);
        self.cpu += after.cpu - before.cpu;
        self.queries += after.queries - before.queries;
    }

    fn of_one(self) -> Duration {
        self.cpu.div_f64(self.queries)
    }
}

/// Sends queries over UDP, a few at a time.
fn send_udp(peer: &Peer, messages: impl Iterator<Item = Vec<u8>>) {
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    socket.connect(peer.dns()).expect("loopback");
    socket
        .set_read_timeout(Some(Duration::from_millis(5)))
        .expect("a timeout");
    let mut messages = messages.peekable();
    while messages.peek().is_some() {
        // All of them exist before the first is sent, because messages that arrive together cost the server less.
        let batch: Vec<Vec<u8>> = messages.by_ref().take(BATCH).collect();
        for message in &batch {
            let _ = socket.send(message);
        }
        let mut response = [0; 512];
        // Not every query gets a response.
        let _ = (0..batch.len()).try_for_each(|_| socket.recv(&mut response).map(|_| ()));
    }
}

/// Sends the same query again and again over one TCP connection.
fn send_tcp(peer: &Peer, message: &[u8]) {
    let mut stream = TcpStream::connect(peer.dns()).expect("the peer accepts TCP");
    stream.set_nodelay(true).expect("a socket option");
    let length = u16::try_from(message.len()).expect("a short message").to_be_bytes();
    let framed = [&length[..], message].concat();
    for _ in 0..TCP_QUERIES {
        stream.write_all(&framed).expect("the connection is open");
        let mut length = [0; 2];
        stream.read_exact(&mut length).expect("a response");
        let mut response = vec![0; u16::from_be_bytes(length).into()];
        stream.read_exact(&mut response).expect("a whole response");
    }
}

/// Runs `send` on the same core as the peer. A query that wakes another core costs over twice as much, which would hide
/// the difference between two queries.
fn on_one_core(peer: &Peer, send: impl FnOnce()) {
    let allowed = sched_getaffinity(None).expect("can read the CPU affinity");
    let mut core = CpuSet::new();
    core.set(sched_getcpu());

    sched_setaffinity(None, &core).expect("can bind this thread to its core");
    for (thread, _) in procfs::cpu_time_by_thread(peer.pid()) {
        // A thread may have ended meanwhile.
        let _ = sched_setaffinity(Pid::from_raw(thread.cast_signed()), &core);
    }

    send();
    sched_setaffinity(None, &allowed).expect("can restore the CPU affinity");
}

/// Checks that no query costs more than the first one.
#[track_caller]
fn expect_first_is_dearest(costs: &[(&str, Cost)]) {
    let figures: Vec<String> = costs
        .iter()
        .map(|(what, cost)| format!("{what} {:?}", cost.of_one()))
        .collect();
    report::line(&format!("CPU time of a query: {}", figures.join(", ")));
    let ordinary = costs[0].1.of_one();
    for (what, cost) in costs {
        let extra = cost.of_one().div_duration_f64(ordinary) - 1.0;
        assert_at_most(&format!("extra cost of {what}"), extra, EXTRA_COST_MAX);
    }
}

#[test]
#[ignore = "soak: creates load"]
fn soak_timed_floods_cost_no_more_than_ordinary_queries() {
    run_alone(|| {
        type Source = fn() -> Vec<u8>;
        let kinds: [(&str, Source); 14] = [
            ("ordinary", || query(NAME, A)),
            ("AXFR", || query(NAME, AXFR)),
            ("IXFR", || query(NAME, IXFR)),
            ("incomplete", || query(NAME, A)[..20].to_vec()),
            ("random bytes", || repeat_with(|| fastrand::u8(..)).take(37).collect()),
            ("malformed EDNS", query_with_malformed_edns),
            ("random subdomain", random_subdomain),
            ("random domain", random_domain),
            ("subdomain of 120 labels", || query_for_longest_name("a", NAME)),
            ("domain of 126 labels", || query_for_longest_name("a", "org")),
            ("long subdomain", || query_for_longest_name(&"a".repeat(63), NAME)),
            ("long domain", || query_for_longest_name(&"a".repeat(63), "org")),
            ("many EDNS options", query_with_many_options),
            ("many pointers", query_with_many_pointers),
        ];
        let (peer, limited_peer) = (start_peer("1000000/s"), start_peer("10/s"));
        let mut costs = kinds.map(|(what, _)| (what, Cost::default()));
        let mut limited = Cost::default();
        for _ in 0..ROUNDS {
            for ((_, cost), (_, source)) in costs.iter_mut().zip(kinds) {
                // A long message takes longer to create, and a server that has to wait for it is slower afterwards.
                let messages: Vec<Vec<u8>> = repeat_with(source).take(UDP_QUERIES).collect();
                cost.add(&peer, || send_udp(&peer, messages.into_iter()));
            }
            limited.add(&limited_peer, || {
                send_udp(&limited_peer, repeat_with(kinds[0].1).take(UDP_QUERIES));
            });
        }
        expect_first_is_dearest(&[&costs[..], &[("over the rate limit", limited)]].concat());
    });
}

#[test]
#[ignore = "system: creates load"]
fn timed_a_zone_transfer_over_tcp_costs_no_more_than_an_ordinary_query() {
    run_beside_others(|| {
        let peer = start_peer("1000/s");
        let mut costs = [("ordinary", Cost::default()), ("AXFR", Cost::default())];
        on_one_core(&peer, || {
            for _ in 0..ROUNDS {
                for ((_, cost), record_type) in costs.iter_mut().zip([A, AXFR]) {
                    cost.add(&peer, || send_tcp(&peer, &query(NAME, record_type)));
                }
            }
        });
        expect_first_is_dearest(&costs);
    });
}

#[test]
#[ignore = "system: creates load"]
fn random_names_need_no_memory() {
    run_alone(|| {
        let names = if is_soak() { 1_000_000 } else { 50_000 };
        let peer = start_peer("1000000/s");
        let send = |count: usize| {
            send_udp(
                &peer,
                (0..count).map(|number| {
                    if number % 2 == 0 {
                        random_subdomain()
                    } else {
                        random_domain()
                    }
                }),
            );
        };
        // The first queries fill buffers that stay; that takes more than 10,000 of them.
        send(names);
        let before = procfs::anonymous_bytes(peer.pid());
        let mut cost = Cost::default();
        cost.add(&peer, || send(names));
        let after = procfs::anonymous_bytes(peer.pid());
        report::line(&format!(
            "resident memory: {before} bytes, {after} after {names} random names"
        ));
        assert!(
            cost.queries >= names as f64 * 0.9,
            "only {} queries arrived",
            cost.queries
        );
        assert!(
            after < before + GROWTH_MAX,
            "from {before} to {after} bytes with {names} names"
        );
    });
}
