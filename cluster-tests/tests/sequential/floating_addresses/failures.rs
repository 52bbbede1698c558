//! The holder of an address fails, or the network is partitioned.

use std::net::IpAddr;
use std::time::Duration;

use cluster_tests::environment::is_soak;
use cluster_tests::load::{Load, Plan, failures};
use cluster_tests::process::Process;
use cluster_tests::time_limit::{assert_in_time, is_exact};
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{WAIT_TIMEOUT, pause, wait_for, wait_until};
use cluster_tests::{need, procfs, report};
use rustix::process::{Pid, Signal, kill_process};

use super::{EXPIRY_MAX, IPV4, IPV6, Site, TAKEOVER_MAX, listener_at};

#[derive(Clone, Copy, Debug)]
enum Fault {
    Killed,
    Frozen,
    CutOff,
}

/// Each fault, with the limit for the median time until the address answers again.
const FAULTS: [(Fault, Duration); 3] = [
    (Fault::Killed, Duration::from_secs(1)),
    (Fault::Frozen, TAKEOVER_MAX),
    (Fault::CutOff, TAKEOVER_MAX),
];
/// The limit in the manual for the time in which two machines have an address after a partition.
const CONFLICT_MAX: Duration = Duration::from_secs(1);

impl Fault {
    /// Lets a peer fail while clients send requests, and returns the time until the address answers again. The function
    /// `signal_others` gets the signal for other programs on its machine.
    fn measure(self, site: &mut Site, peer: usize, address: IpAddr, signal_others: impl Fn(Signal)) -> Duration {
        let load = site
            .client()
            .within(|| Load::start(&Plan::get(listener_at(address), 100)));
        wait_until("responses", || load.count() >= 20);
        match self {
            Self::Killed => {
                signal_others(Signal::KILL);
                site.kill_peer(peer);
            }
            Self::Frozen => {
                signal_others(Signal::STOP);
                site.peer(peer).process().signal(Signal::STOP);
            }
            Self::CutOff => site.network().set_plugged(peer, false),
        }
        site.wait_for_response(address)
    }

    fn repair(self, site: &mut Site, peer: usize) {
        match self {
            Self::Killed => site.restart_peer(peer),
            Self::Frozen => site.peer(peer).process().signal(Signal::CONT),
            Self::CutOff => site.network().set_plugged(peer, true),
        }
    }
}

/// Prints the times, and returns their median and maximum.
fn report_times(name: &str, mut times: Vec<Duration>) -> (Duration, Duration) {
    times.sort_unstable();
    let (median, worst) = (times[times.len() / 2], times[times.len() - 1]);
    report::figure(
        name,
        format_args!("median {median:.2?}, worst {worst:.2?}, {} rounds", times.len()),
    );
    (median, worst)
}

fn measure_failures(peers: u8, address: IpAddr) {
    let mut site = Site::with_address(peers, address);
    for (fault, median_max) in FAULTS {
        let mut times = Vec::new();
        for _ in 0..if is_soak() {
            7
        } else if matches!(fault, Fault::Killed) {
            3
        } else {
            1
        } {
            let failed = site.wait_for_holder(address);
            times.push(fault.measure(&mut site, failed, address, |_| ()));
            fault.repair(&mut site, failed);
            assert_ne!(
                site.wait_for_holder(address),
                failed,
                "the address does not return after {fault:?}"
            );
            let took = site.wait_for_response(address);
            assert_in_time(&format!("a response after the repair of {fault:?}"), took, CONFLICT_MAX);
        }
        let (median, worst) = report_times(&format!("{address} at {peers} peers, {fault:?}"), times);
        assert_in_time(&format!("median takeover after {fault:?}"), median, median_max);
        assert_in_time(&format!("worst takeover after {fault:?}"), worst, TAKEOVER_MAX);
    }
    assert_in_time("expiry of the address", site.end(address), EXPIRY_MAX);
}

#[test]
#[ignore = "system: needs root"]
fn timed_another_peer_takes_an_ipv4_address_when_its_holder_fails() {
    run_beside_others(|| {
        measure_failures(2, IPV4);
        if is_soak() {
            measure_failures(3, IPV4);
        }
    });
}

#[test]
#[ignore = "system: needs root"]
fn timed_another_peer_takes_an_ipv6_address_when_its_holder_fails() {
    run_beside_others(|| {
        measure_failures(3, IPV6);
        if is_soak() {
            measure_failures(2, IPV6);
        }
    });
}

#[test]
#[ignore = "system: needs root"]
fn timed_peers_that_do_not_hear_each_other_agree_by_their_announcements() {
    run_beside_others(|| {
        for address in [IPV4, IPV6] {
            let site = Site::with_address(2, address);
            let mut first = site.wait_for_holder(address);
            // The other peer takes the address while it is cut off, but no client follows it.
            site.network().set_plugged(1 - first, false);
            wait_until("two holders", || site.hosts_with(address).len() == 2);
            site.network().set_plugged(1 - first, true);
            assert_eq!(site.wait_for_holder(address), first);

            let load = site
                .client()
                .within(|| Load::start(&Plan::get(listener_at(address), 100)));
            site.network().cut(0, 1);
            pause(Duration::from_secs(3));
            let (holders, mut outcomes) = (site.hosts_with(address), load.stop());
            if holders != [first] {
                // On a busy machine an announcement can be late. The address then moves, which breaks connections.
                assert!(
                    !is_exact(),
                    "an announcement was late, and the address is at {holders:?}"
                );
                outcomes.retain(|outcome| outcome.response.is_ok());
                (first, _) = wait_for("one holder", WAIT_TIMEOUT, || match site.hosts_with(address)[..] {
                    [holder] => Some(holder),
                    _ => None,
                });
            }
            assert_eq!(failures(&outcomes, 5), [""; 0]);

            site.network().set_plugged(first, false);
            wait_until("two holders", || site.hosts_with(address).len() == 2);
            site.wait_for_response(address);
            // After that, the new holder announces the address only because it does not hear the other peer.
            pause(Duration::from_millis(3_500));
            site.network().set_plugged(first, true);
            let conflict = wait_until("one holder", || site.hosts_with(address) == [1 - first]);
            let conflict = conflict + site.wait_for_response(address);
            report::figure(
                &format!("two holders of {address} after a partition"),
                format_args!("{conflict:.2?}"),
            );
            assert_in_time("two holders after a partition", conflict, CONFLICT_MAX);
            assert_in_time("expiry of the address", site.end(address), EXPIRY_MAX);
        }
    });
}

/// Starts keepalived with its default timers on the machine of a peer.
fn start_keepalived(site: &Site, peer: usize) -> Process {
    let (program, folder) = (
        need::program("keepalived"),
        tempfile::tempdir().expect("a temporary folder"),
    );
    let file = |name: &str| folder.path().join(name);
    let settings = format!(
        "vrrp_instance web {{\ninterface wire\nvirtual_router_id 51\npriority {}\nvirtual_ipaddress {{\n{IPV4}\n}}\n}}\n",
        101 - peer
    );
    std::fs::write(file("keepalived.conf"), settings).expect("the file is written");
    let spawn = site
        .host(peer)
        .spawn("keepalived", &program, Signal::TERM)
        .args(["--dont-fork", "--dont-respawn"]);
    let spawn = spawn
        .arg("--use-file")
        .arg(file("keepalived.conf"))
        .arg("--pid")
        .arg(file("pid"));
    spawn.arg("--vrrp_pid").arg(file("vrrp.pid")).start(folder)
}

#[test]
#[ignore = "soak: measures another program"]
fn soak_keepalived_is_measured_in_the_same_way() {
    run_beside_others(|| {
        for (fault, _) in FAULTS {
            let mut times = Vec::new();
            for _ in 0..7 {
                let mut site = Site::start(2, |_| String::new());
                let [first, _second] = [0, 1].map(|peer| start_keepalived(&site, peer));
                wait_for("keepalived to take the address", WAIT_TIMEOUT, || {
                    (site.hosts_with(IPV4) == [0]).then_some(())
                });
                // Its failures would otherwise all come at the same time after an advertisement.
                pause(Duration::from_millis(143) * u32::try_from(times.len()).expect("there are few rounds"));
                let processes = [procfs::children(first.pid()), vec![first.pid()]].concat();
                let signal_all = |signal: Signal| {
                    let ids = processes
                        .iter()
                        .filter_map(|id| Pid::from_raw(i32::try_from(*id).ok()?));
                    // A process may have ended.
                    ids.for_each(|id| _ = kill_process(id, signal));
                };
                times.push(fault.measure(&mut site, 0, IPV4, signal_all));
                signal_all(Signal::KILL);
            }
            let (median, _) = report_times(&format!("keepalived at 2 peers, {fault:?}"), times);
            assert!(
                median > Duration::from_secs(2),
                "keepalived waits for three advertisements"
            );
        }
    });
}
