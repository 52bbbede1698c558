//! Measures clusters with many peers, and with many nodes.

use std::fmt::Write;
use std::net::TcpListener;
use std::time::Duration;

use cluster_tests::turns::run_alone;
use cluster_tests::wait::{pause, wait_for};
use cluster_tests::{need, procfs, report};
use evenkeel::sys;

use super::fleet::{FORMED_WITHIN, Fleet};
use crate::cluster_starved::BusyProcess;

/// Time in which all pairs of peers have met.
const WARM_UP: Duration = Duration::from_secs(60);
const MEASURED: Duration = Duration::from_secs(40);
/// Half of what a peer of version 0.3 sends among 48, in bytes a second.
const BYTES_MAX: f64 = 8_000.0;
const LEADER_KNOWN_WITHIN: Duration = Duration::from_secs(10);

/// The figures of an idle cluster.
struct IdleFigures {
    leader_known_after: Duration,
    /// What a peer without a vote sends in a second.
    packets: f64,
    bytes: f64,
}

fn measure_idle_cluster(count: u8) -> IdleFigures {
    let mut fleet = Fleet::new(count, "wan");
    let count = usize::from(count);
    (0..count).for_each(|machine| fleet.start(machine, &[0, 1, 2]));
    let (leader, leader_known_after) = fleet.wait_for_leader();
    pause(WARM_UP);

    let read_counters = |fleet: &Fleet| {
        let read = || {
            (
                procfs::interface_packets_sent("wire"),
                procfs::interface_bytes("wire").1,
            )
        };
        let counters = (3..count).map(|machine| fleet.host(machine).within(read));
        counters.fold([0, 0], |[packets, bytes], sent| [packets + sent.0, bytes + sent.1])
    };
    let before = read_counters(&fleet);
    pause(MEASURED);
    let after = read_counters(&fleet);
    let [packets, bytes] =
        [0, 1].map(|at| (after[at] - before[at]) as f64 / MEASURED.as_secs_f64() / (count - 3) as f64);
    report::line(&format!(
        "{count} peers: all know the leader after {leader_known_after:.1?}; one without a vote sends {packets:.1} packets \
         and {bytes:.0} bytes a second"
    ));

    for (role, machine) in [
        ("peer", count - 1),
        ("peer", count - 2),
        ("peer", count - 3),
        ("leader", leader),
    ] {
        let seen_after = time_death(&mut fleet, machine);
        report::line(&format!(
            "{count} peers: five others see a dead {role} after {seen_after:.1?}"
        ));
    }
    IdleFigures {
        leader_known_after,
        packets,
        bytes,
    }
}

/// Kills a peer. Returns the time until five peers without a vote call it dead, and know a living leader.
fn time_death(fleet: &mut Fleet, machine: usize) -> Duration {
    fleet.peers.remove(&machine);
    let killed_at = sys::now();
    for observer in 3..8 {
        wait_for("the death of a peer", FORMED_WITHIN, || {
            pause(Duration::from_millis(50));
            let leader = &fleet.json(observer, "/api/v1/leader")["leader"];
            let has_leader = leader.is_object() && leader["id"] != super::fleet::id_of(machine);
            (has_leader && fleet.state_at(observer, machine)? == "dead").then_some(())
        });
    }
    killed_at.elapsed()
}

#[test]
#[ignore = "soak: runs 48 peers for two minutes"]
fn soak_an_idle_peer_among_48_sends_about_as_much_as_among_12() {
    run_alone(|| {
        let [small, large] = [12, 48].map(measure_idle_cluster);
        assert!(large.bytes <= BYTES_MAX);
        assert!(large.packets <= 2.0 * small.packets);
        assert!(large.leader_known_after <= LEADER_KNOWN_WITHIN);
    });
}

#[test]
#[ignore = "soak: checks 10,000 nodes on busy cores for ten minutes"]
fn soak_three_peers_with_10_000_nodes_keep_their_leader_on_busy_cores() {
    run_alone(|| {
        const NODES: usize = 10_000;
        const PORTS: usize = 40;
        need::open_files(20_000);
        let mut fleet = Fleet::new(3, "lan");
        (0..3).for_each(|machine| fleet.start(machine, &[0, 1, 2]));
        let (leader, _) = fleet.wait_for_leader();

        // One host has all addresses of a range, and accepts the checks at a few ports.
        fleet.clients().ip("route add local 10.78.0.0/24 dev lo");
        let gateway = fleet.clients().address();
        (0..3).for_each(|machine| drop(fleet.host(machine).ip(&format!("route add 10.78.0.0/24 via {gateway}"))));
        for port in 9_000..9_000 + PORTS {
            let listener = fleet
                .clients()
                .within(|| TcpListener::bind(format!("0.0.0.0:{port}")).unwrap());
            std::thread::spawn(move || listener.incoming().for_each(drop));
        }
        let mut catalog = String::new();
        for pool in 0..PORTS {
            let nodes: Vec<String> = (1..=NODES / PORTS)
                .map(|host| format!("10.78.0.{host}:{}", 9_000 + pool))
                .collect();
            writeln!(catalog, "[[pool]]\nname = 'pool-{pool}'\nnodes = {nodes:?}").unwrap();
        }

        let term = |fleet: &Fleet| fleet.json(leader, "/api/v1/leader")["term"].clone();
        let first_term = term(&fleet);
        fleet.apply(leader, &catalog);
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let _build: Vec<BusyProcess> = (0..cores).map(|_| BusyProcess::start()).collect();
        pause(Duration::from_secs(600));

        let verdicts = &fleet.json(leader, "/api/v1/cluster")["nodes"];
        report::figure("nodes by their verdict", verdicts);
        assert_eq!(verdicts["up"], NODES);
        assert_eq!(term(&fleet), first_term);
    });
}
