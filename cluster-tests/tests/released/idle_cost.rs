//! Measures idle peers beside those of release 0.2, at the same time: a peer alone, and three with the preset `lan`.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_tests::environment::variable;
use cluster_tests::home_line::{HomeLine, LineMachine};
use cluster_tests::released_program::{BINARY, released_program};
use cluster_tests::wait::{pause, wait_until};
use cluster_tests::{binary, procfs, report};

const LISTENER: &str = "[[listener]]\nname = 'web'\nlisten = '0.0.0.0:80'\n";
/// Time in which the work of the start ends, and the threads for it.
const WARM_UP: Duration = Duration::from_secs(15);
/// Two samples of the history fall into this time.
const MEASURED: Duration = Duration::from_secs(60);

/// The counters of a group of peers.
#[derive(Default)]
struct IdleCounters {
    cpu_ns_by_thread: BTreeMap<u32, u64>,
    wake_ups_by_thread: BTreeMap<u32, u64>,
    packets: u64,
    bytes: u64,
}

/// The cost of an average peer of a group, in a second.
struct IdleCost {
    cpu_ms: f64,
    wake_ups: f64,
    packets: f64,
    bytes: f64,
}

/// Peers that are measured together.
struct IdleGroup<'a> {
    machines: &'a [LineMachine],
    pids: Vec<u32>,
}

impl<'a> IdleGroup<'a> {
    fn new(machines: &'a [LineMachine]) -> Self {
        let mut pids = Vec::new();
        for machine in machines {
            machine.wait_for_first_commit();
            wait_until("all peers", || {
                machines.len() == 1 || machine.living_peers() == machines.len()
            });
            pids.push(machine.pid().expect("the peer runs"));
        }
        Self { machines, pids }
    }

    /// Reads the counters without waking a peer.
    fn read(&self) -> IdleCounters {
        let mut counters = IdleCounters::default();
        for (machine, &pid) in self.machines.iter().zip(&self.pids) {
            for (thread, time) in procfs::cpu_time_by_thread(pid) {
                let nanoseconds = u64::try_from(time.as_nanos()).expect("the time is short");
                counters.cpu_ns_by_thread.insert(thread, nanoseconds);
                counters
                    .wake_ups_by_thread
                    .insert(thread, procfs::wake_ups(pid, thread));
            }

            let _there = machine.visit();
            counters.packets += procfs::interface_packets_sent("wire");
            counters.bytes += procfs::interface_bytes("wire").1;
        }
        counters
    }

    fn cost_since(&self, before: &IdleCounters) -> IdleCost {
        let after = self.read();
        let rate = |total: u64| total as f64 / MEASURED.as_secs_f64() / self.machines.len() as f64;
        IdleCost {
            cpu_ms: rate(increase(&before.cpu_ns_by_thread, &after.cpu_ns_by_thread)) / 1e6,
            wake_ups: rate(increase(&before.wake_ups_by_thread, &after.wake_ups_by_thread)),
            packets: rate(after.packets - before.packets),
            bytes: rate(after.bytes - before.bytes),
        }
    }
}

/// Adds up the increases of all threads that still exist.
fn increase(before: &BTreeMap<u32, u64>, after: &BTreeMap<u32, u64>) -> u64 {
    after
        .iter()
        .map(|(thread, count)| count.saturating_sub(before.get(thread).copied().unwrap_or(0)))
        .sum()
}

fn print_comparison(name: &str, old: &IdleCost, new: &IdleCost) {
    for (version, cost) in [("0.2", old), ("this source", new)] {
        report::line(&format!(
            "{name}, {version}, per peer and second: {:.2} ms of CPU, {:.1} wake-ups, {:.1} packets, {:.0} bytes sent",
            cost.cpu_ms, cost.wake_ups, cost.packets, cost.bytes
        ));
    }
}

#[test]
#[ignore = "soak: builds the release, and measures for a minute"]
fn soak_idle_peers_cost_a_fraction_of_release_0_2() {
    let old = released_program("e8904392");
    let new = binary::evenkeel();
    let mut line = HomeLine::new(8);
    line.servers[0].start_with(&old, LISTENER);
    line.servers[1].start_with(&new, LISTENER);
    for (program, numbers) in [(&old, [3, 4, 5]), (&new, [6, 7, 8])] {
        let settings = line.cluster_section(&numbers) + LISTENER;
        for number in numbers {
            line.servers[usize::from(number) - 1].start_with(program, &settings);
        }
    }

    let groups = [0..1, 1..2, 2..5, 5..8].map(|range| IdleGroup::new(&line.servers[range]));
    pause(WARM_UP);
    let before = groups.each_ref().map(IdleGroup::read);
    pause(MEASURED);
    let [old_alone, new_alone, old_three, new_three] = [0, 1, 2, 3].map(|at| groups[at].cost_since(&before[at]));

    print_comparison("alone", &old_alone, &new_alone);
    print_comparison("three", &old_three, &new_three);
    assert!(new_three.bytes <= old_three.bytes / 2.0);

    // A release that the test builds is not optimized.
    if variable(BINARY).is_none() {
        report::line(&format!(
            "To compare CPU times, set {BINARY} to a program with the same profile."
        ));
        return;
    }
    assert!(new_alone.cpu_ms <= old_alone.cpu_ms / 5.0);
    assert!(new_three.cpu_ms <= old_three.cpu_ms / 2.0);
}
