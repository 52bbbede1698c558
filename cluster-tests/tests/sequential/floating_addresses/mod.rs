//! Tests of floating addresses, with real ARP and neighbor discovery between hosts at one switch.

mod failures;
mod handovers;
mod listeners;
mod obstacles;
mod shared;

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::ops::{Deref, DerefMut};
use std::time::Duration;

use cluster_tests::cluster::{Cluster, ClusterOptions, Shape, TRAFFIC_PORT};
use cluster_tests::network::Host;
use cluster_tests::peer::{CommandOutput, evenkeel};
use cluster_tests::time_limit::timeout_for;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for};
use serde_json::Value;

const IPV4: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 77, 0, 250));
const IPV6: IpAddr = IpAddr::V6(Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, 0x250));
const IPV4_SETTINGS: &str = r#"[[address]]
address = "10.77.0.250/24"
"#;
const IPV6_SETTINGS: &str = r#"[[address]]
address = "fd77::250/64"
"#;
/// Time after which the client of a measurement tries again.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(100);
/// Longest time from any fault of the holder until the address answers again.
const TAKEOVER_MAX: Duration = Duration::from_millis(2_500);
/// Longest time for which the address of a killed peer stays on its interface.
const EXPIRY_MAX: Duration = Duration::from_secs(4);

/// A cluster with one node, whose peers and client also have IPv6 addresses.
struct Site {
    cluster: Cluster,
    peers: usize,
}

impl Site {
    /// Starts peers that have these further sections in their settings.
    fn start(peers: u8, sections: fn(usize) -> String) -> Self {
        let options = ClusterOptions {
            has_ipv6: true,
            sections: Some(sections),
            ..ClusterOptions::default()
        };
        let cluster = Cluster::start_with_options(
            Shape {
                peers,
                nodes: 1,
                preset: "lan",
                health: None,
            },
            options,
        );
        let site = Self {
            cluster,
            peers: peers.into(),
        };
        for (number, host) in (1..).zip((0..site.peers).map(|peer| site.host(peer)).chain([site.client()])) {
            host.ip(&format!("address add fd77::{number}/64 dev wire nodad"));
        }
        site.wait_for_agreement(WAIT_TIMEOUT);
        site
    }

    /// Starts peers that share one address.
    fn with_address(peers: u8, address: IpAddr) -> Self {
        Self::start(
            peers,
            if address.is_ipv4() {
                |_| IPV4_SETTINGS.into()
            } else {
                |_| IPV6_SETTINGS.into()
            },
        )
    }

    fn host(&self, peer: usize) -> &Host {
        self.network().host(self.peer_host(peer))
    }

    /// Returns the peers that have the address on an interface.
    fn hosts_with(&self, address: IpAddr) -> Vec<usize> {
        (0..self.peers)
            .filter(|peer| {
                !self
                    .host(*peer)
                    .ip(&format!("-oneline address show to {address}"))
                    .is_empty()
            })
            .collect()
    }

    /// Returns what a peer says about an address.
    fn describe(&self, peer: usize, address: IpAddr) -> Value {
        let list = self.json(peer, "/api/v1/addresses");
        let mut all = list["items"].as_array().into_iter().flatten();
        all.find(|of| of["address"] == address.to_string())
            .cloned()
            .unwrap_or_default()
    }

    /// Waits until one machine has the address and all other running peers could take it. Returns the holder.
    #[track_caller]
    fn wait_for_holder(&self, address: IpAddr) -> usize {
        let running = self.running();
        let holder = || {
            let [holder] = self.hosts_with(address)[..] else {
                return None;
            };
            let described = self.describe(running[0], address);
            let is_ready = |peer: &Value| {
                let state = if peer["peer"] == self.id(holder) {
                    "holding"
                } else {
                    "standby"
                };
                peer["state"] == state && peer["usable_pools"] == 1
            };
            let ready = described["peers"]
                .as_array()?
                .iter()
                .filter(|peer| is_ready(peer))
                .count();
            (described["holder"] == self.id(holder) && ready == running.len()).then_some(holder)
        };
        wait_for("one holder, and all other peers on standby", WAIT_TIMEOUT, holder).0
    }

    /// Waits until the client gets a response at the address, and returns how long that took.
    #[track_caller]
    fn wait_for_response(&self, address: IpAddr) -> Duration {
        let wait = || {
            wait_for("a response at the floating address", timeout_for(TAKEOVER_MAX), || {
                is_answered(address).then_some(())
            })
        };
        self.client().within(wait).1
    }

    /// Runs a command at a peer.
    fn command(&self, peer: usize, arguments: &[&str]) -> CommandOutput {
        let api = self.api(peer).address.to_string();
        self.host(peer)
            .within(|| evenkeel(&[arguments, &["--api", &api]].concat(), &[]))
    }

    /// Kills all peers, and waits until the kernel removes the address. Returns how long that took.
    #[track_caller]
    fn end(mut self, address: IpAddr) -> Duration {
        (0..self.peers).for_each(|peer| self.kill_peer(peer));
        let (_, took) = wait_for("the address to expire", timeout_for(EXPIRY_MAX), || {
            self.hosts_with(address).is_empty().then_some(())
        });
        took
    }
}

impl Deref for Site {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl DerefMut for Site {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }
}

fn listener_at(address: IpAddr) -> SocketAddr {
    (address, TRAFFIC_PORT).into()
}

/// Sends a request on a new connection, and returns true if a node responds at once.
fn is_answered(address: IpAddr) -> bool {
    let mut status = [0; 12];
    let exchanged = TcpStream::connect_timeout(&listener_at(address), ATTEMPT_TIMEOUT).and_then(|mut stream| {
        stream.set_read_timeout(Some(ATTEMPT_TIMEOUT))?;
        stream.write_all(b"GET / HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n")?;
        stream.read_exact(&mut status)
    });
    exchanged.is_ok() && status == *b"HTTP/1.1 200"
}
