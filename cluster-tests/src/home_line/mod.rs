//! Rented servers, a home behind NAT, and the line between them. No packet can leave these network namespaces.
//!
//! ```text
//! server-N 198.18.1.N -- internet == apps/distance.py == router 198.18.2.1 -- home 192.168.1.20
//! ```
//!
//! Visitors are in the namespace of the internet. The app at home is a [`TestNode`].

mod machine;
mod visitor;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Command;
use std::time::Duration;

use evenkeel_core::keys::ClusterKey;
use serde_json::Value;
use tempfile::TempDir;

pub use machine::LineMachine;
pub use visitor::{EndlessDownload, open_echo, request_head, status_of};

use crate::network::{Isolation, Namespace};
use crate::node::TestNode;
use crate::process::Process;
use crate::regions::{SECRET, ip};
use crate::wait::wait_until;
use crate::{binary, need, procfs, python};

/// The name of the site.
pub const HOST: &str = "app.p1.example.com";
/// The HTTP listener of the first server.
pub const SITE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(198, 18, 1, 1)), 80);
/// A TCP listener of the first server, which also leads to the app.
pub const TCP_LISTENER: SocketAddr = SocketAddr::new(SITE.ip(), 2_222);
/// A port that the router forwards to the app, for comparisons with plain TCP.
pub const FORWARDED_PORT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(198, 18, 2, 1)), 8_000);
/// The command with which the machine at home joins.
pub const JOIN_AT_HOME: &str = "join --region home --carry-to 192.168.1.20";
/// The catalog with the site. It has no `[[region]]`.
pub const SITE_CATALOG: &str = "
[[site]]
host = 'app.p1.example.com'
region = 'home'
nodes = ['192.168.1.20:8000']
";

const TCP_SECTION: &str = "[[listener]]\nname = 'tcp'\nprotocol = 'tcp'\nlisten = '0.0.0.0:2222'\npool = 'tcp'\n";
const TCP_POOL: &str = "[[pool]]\nname = 'tcp'\nnodes = { home = ['192.168.1.20:8000'] }\n";
const ROUND_TRIP: Duration = Duration::from_millis(30);
const ROUTER_RULES: &str = r#"table ip nat {
chain out { type nat hook postrouting priority 100; oifname "wan2" masquerade random; }
chain in { type nat hook prerouting priority -100; iifname "wan2" tcp dport 8000 dnat to 192.168.1.20; }
chain own { type filter hook input priority 0; iifname "wan2" drop; }
}
"#;
const HIDDEN_APP_RULES: &str = r#"table ip hidden {
chain own { type filter hook input priority 0; iifname "lo" tcp dport 8000 drop; }
}
"#;
const STALL_RULES: &str = r#"table ip stall {
chain through { type filter hook forward priority 0; iifname "wan1" drop; oifname "wan1" drop; }
}
"#;

/// The network with its machines.
#[derive(Debug)]
pub struct HomeLine {
    /// The machines with public addresses, from `server-1` on.
    pub servers: Vec<LineMachine>,
    /// The machine behind the router.
    pub home: LineMachine,
    /// The app on that machine.
    pub app: TestNode,
    distance: Process,
    internet: Namespace,
    router: Namespace,
    folder: TempDir,
}

/// The packets that have arrived at the queue of the uplink.
#[derive(Clone, Copy, Debug)]
pub struct UplinkPackets {
    /// Packets that were sent on.
    pub passed: u64,
    /// Packets for which the queue had no room.
    pub dropped: u64,
}

impl HomeLine {
    /// Creates the network with a round trip of 30 ms, and starts the app. No peer runs yet.
    pub fn new(servers: u8) -> Self {
        need::root();
        for program in ["ip", "tc", "nft", "nsenter", "unshare"] {
            need::program(program);
        }
        // Processes in a namespace have no access to the network, which cargo may need.
        binary::evenkeel();

        let internet = new_router("198.18.1");
        let router = new_router("192.168.1");
        nft(&router, ROUTER_RULES);
        let home = LineMachine::new("home-1", &router, "192.168.1", 20);
        let app = {
            let _there = home.visit();
            TestNode::start_at("app", ([192, 168, 1, 20], 8_000).into())
        };

        let folder = tempfile::tempdir().expect("can create a temporary folder");
        let key = ClusterKey::generate().expect("can generate a cluster key").to_text();
        std::fs::write(folder.path().join("cluster.key"), key.as_bytes()).expect("can write to the temporary folder");

        Self {
            servers: (1..=servers)
                .map(|number| LineMachine::new(&format!("server-{number}"), &internet, "198.18.1", number))
                .collect(),
            home,
            app,
            distance: connect(&internet, &router, ROUND_TRIP),
            internet,
            router,
            folder,
        }
    }

    /// Installs all machines, makes them a cluster by `invite` and `join`, and waits until the app is reachable.
    pub fn publish(servers: u8) -> Self {
        let mut line = Self::new(servers);
        for server in &mut line.servers {
            server.install(TCP_SECTION);
        }
        line.home.install("");

        let first = &line.servers[0];
        for server in &line.servers[1..] {
            server.run("join", &first.invite()).expect("the server joins");
        }
        line.home.run(JOIN_AT_HOME, &first.invite()).expect("the home joins");
        first.apply(&format!("{SITE_CATALOG}{TCP_POOL}"));

        let _visitor = line.visit();
        for address in [SITE, TCP_LISTENER] {
            wait_until("the app", || status_of(address, "GET /") == Ok(200));
        }
        line
    }

    /// Installs another machine at home, and lets it join as a carrier for the app.
    pub fn add_carrier(&self, number: u8) -> LineMachine {
        let mut carrier = LineMachine::new(&format!("home-{number}"), &self.router, "192.168.1", number);
        carrier.install("");
        carrier
            .run(JOIN_AT_HOME, &self.servers[0].invite())
            .expect("the carrier joins");
        carrier
    }

    /// Drops the packets from the peer of [`Self::home`] to the app, without an error for that peer.
    pub fn hide_app_from_first_carrier(&self) {
        nft(&self.home.namespace, HIDDEN_APP_RULES);
    }

    /// Returns a `[cluster]` with the preset `lan`, whose seeds and electors are the servers with these numbers.
    pub fn cluster_section(&self, numbers: &[u8]) -> String {
        let seeds: Vec<String> = numbers.iter().map(|number| format!("198.18.1.{number}:7940")).collect();
        let key = self.folder.path().join("cluster.key");
        format!("[cluster]\nlisten = '0.0.0.0:7940'\nseeds = {seeds:?}\npreset = 'lan'\nkey_file = {key:?}\n")
    }

    /// Makes the calling thread, and the threads that it starts, visitors until the result is dropped.
    pub fn visit(&self) -> Isolation {
        self.internet.visit()
    }

    /// Replaces the line by one with this round trip. The router forgets its mappings.
    pub fn set_round_trip(&mut self, round_trip: Duration) {
        self.distance.kill();
        self.distance = connect(&self.internet, &self.router, round_trip);
    }

    /// Drops all packets between the servers and the home, without an error for their senders.
    pub fn stall(&self) {
        nft(&self.internet, STALL_RULES);
    }

    /// Ends a stall.
    pub fn resume(&self) {
        nft(&self.internet, "delete table ip stall\n");
    }

    /// Gives the uplink of the home a rate, and a queue for this time beyond a burst of 16 KiB.
    pub fn shape(&self, mbit: u32, queue_ms: u32) {
        let command = format!("qdisc replace dev wan2 root tbf rate {mbit}mbit burst 16k latency {queue_ms}ms\n");
        self.router
            .run("tc", &["-batch", "-"], &command)
            .expect("can shape the line");
    }

    /// Returns the counters of the queue since [`Self::shape`].
    pub fn uplink_packets(&self) -> UplinkPackets {
        let _there = self.router.visit();
        let output = Command::new("tc")
            .args(["-s", "-j", "qdisc", "show", "dev", "wan2"])
            .output()
            .expect("tc runs");
        let queues: Value = serde_json::from_slice(&output.stdout).expect("tc prints JSON");
        UplinkPackets {
            passed: queues[0]["packets"].as_u64().expect("tc counts packets"),
            dropped: queues[0]["drops"].as_u64().expect("tc counts drops"),
        }
    }

    /// Returns the bytes on the line in both directions, with their IP headers.
    pub fn bytes(&self) -> u64 {
        let _there = self.router.visit();
        let (received, sent) = procfs::interface_bytes("wan2");
        received + sent
    }

    /// Chooses the kernel's congestion control for new connections to [`FORWARDED_PORT`]: `cubic` or `bbr`.
    pub fn set_tcp_congestion(&self, name: &str) {
        ip(
            &self.home.namespace,
            &format!("route replace default via 192.168.1.254 congctl {name}"),
        );
    }
}

/// Creates a router with a bridge for the addresses that begin with `network`.
fn new_router(network: &str) -> Namespace {
    let router = Namespace::new().expect("can create a network namespace");
    ip(
        &router,
        "link set lo up\nlink add name lan address 02:00:00:00:00:01 type bridge",
    );
    ip(
        &router,
        &format!("address add {network}.254/24 dev lan\nlink set lan up"),
    );
    router
        .within(|| std::fs::write("/proc/sys/net/ipv4/ip_forward", "1"))
        .expect("the router can forward");
    router
}

/// Starts the line. Its two devices exist as long as its process.
fn connect(internet: &Namespace, router: &Namespace, round_trip: Duration) -> Process {
    let _there = internet.visit();
    let distance = python::start("distance.py", ["0", SECRET, &format!("1-2={}", round_trip.as_millis())]);

    ip(internet, &format!("link set wan2 netns {}", router.pid()));
    ip(
        internet,
        "link set wan1 txqueuelen 5000 up\nroute add 198.18.2.0/24 dev wan1",
    );
    ip(router, "address add 198.18.2.1/32 dev wan2");
    ip(router, "link set wan2 txqueuelen 5000 up\nroute add default dev wan2");
    distance
}

#[track_caller]
fn nft(router: &Namespace, rules: &str) {
    router
        .run("nft", &["-f", "-"], rules)
        .expect("the router accepts the rules");
}
