//! Peers that get too little CPU time, or whose wall clock changes: they report no healthy peer as dead and no node as
//! down, and they recover as soon as they run.

#![expect(clippy::unwrap_used, reason = "in a test, where it cannot go on it is to stop")]

use std::io::{Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use cluster_tests::cluster::{Cluster, ClusterOptions, Shape};
use cluster_tests::environment::is_soak;
use cluster_tests::stability::StabilityCheck;
use cluster_tests::time_limit::is_exact;
use cluster_tests::turns::{run_alone, run_beside_others};
use cluster_tests::wait::{WAIT_TIMEOUT, pause};
use cluster_tests::{need, procfs, report};
use evenkeel::sys;
use rustix::process::Signal;

const STARVED: usize = 0;

fn start_three_peers(preset: &'static str) -> Cluster {
    let cluster = Cluster::start(Shape {
        peers: 3,
        nodes: 2,
        preset,
        health: None,
    });
    cluster.wait_for_agreement(WAIT_TIMEOUT);
    cluster
}

/// Returns the log lines of a peer after the first `since` lines.
fn log_lines_since(cluster: &Cluster, peer: usize, since: usize) -> Vec<String> {
    cluster.log(peer).lines().skip(since).map(str::to_owned).collect()
}

fn log_length(cluster: &Cluster, peer: usize) -> usize {
    cluster.log(peer).lines().count()
}

/// Asserts that the other two peers see each other alive and all nodes up.
#[track_caller]
fn assert_other_peers_are_healthy(cluster: &Cluster) {
    for by in [1, 2] {
        for of in [1, 2] {
            assert_eq!(cluster.peer_state_at(by, of).as_deref(), Some("alive"));
        }
        for node in 0..2 {
            assert_eq!(
                cluster.node_state_at(by, node),
                ("up".to_owned(), "admitted".to_owned())
            );
        }
    }
}

/// Asserts that no log reports a node as down, or a peer other than the starved one as dead.
#[track_caller]
fn assert_no_false_reports(cluster: &Cluster, since: [usize; 3]) {
    for (peer, since) in since.into_iter().enumerate() {
        for line in log_lines_since(cluster, peer, since) {
            assert!(!line.contains("node is down"), "{}: {line}", cluster.id(peer));
            let is_about_starved_peer = peer != STARVED && line.contains(&format!("peer={}", cluster.id(STARVED)));
            assert!(
                !line.contains("peer is dead") || is_about_starved_peer,
                "{}: {line}",
                cluster.id(peer)
            );
        }
    }
}

#[test]
#[ignore = "system: needs root"]
fn a_peer_with_little_cpu_time_reports_no_false_failure() {
    run_beside_others(|| {
        // The slices add up to about the CPU time that the peer needs, but each comes late: health checks, links and
        // timers are late again and again, and messages of other peers wait.
        const SLICE: Duration = Duration::from_millis(15);
        const BETWEEN_SLICES: Duration = Duration::from_millis(300);
        const STARVED_FOR: Duration = Duration::from_secs(10);
        let mut cluster = start_three_peers("lan");
        let log_starts = [0, 1, 2].map(|peer| log_length(&cluster, peer));
        let pid = cluster.peer(STARVED).pid();
        let cpu_time_before = procfs::cpu_time(pid);
        let began = sys::now();
        let mut slices = 0;
        while began.elapsed() < STARVED_FOR {
            cluster.peer(STARVED).process().signal(Signal::STOP);
            pause(BETWEEN_SLICES);
            assert_other_peers_are_healthy(&cluster);
            cluster.peer(STARVED).process().signal(Signal::CONT);
            pause(SLICE);
            slices += 1;
        }
        let share = (procfs::cpu_time(pid) - cpu_time_before).as_secs_f64() / began.elapsed().as_secs_f64();
        report::figure(
            "time slices, and CPU time in percent of a core",
            format!("{slices}, {:.1}", 100.0 * share),
        );
        let delays = log_lines_since(&cluster, STARVED, log_starts[STARVED])
            .iter()
            .filter(|line| line.contains("too little CPU time"))
            .count();
        report::figure("reports of the starved peer about too little CPU time", delays);
        assert!(delays > 0, "the peer must report a lack of CPU time");
        let took = cluster.wait_for_agreement(WAIT_TIMEOUT);
        report::figure(
            "time until all peers agree after the starvation ends",
            format!("{took:?}"),
        );
        assert_no_false_reports(&cluster, log_starts);
    });
}

/// Source code of a library that adds an offset, read from a file, to the wall clock of its process.
const CLOCK_LIBRARY_SOURCE: &str = r#"
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static volatile int64_t *offset_s;

__attribute__((constructor)) static void map_offset(void) {
    const char *path = getenv("TEST_CLOCK_FILE");
    int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    if (file < 0) return;
    void *mapped = mmap(NULL, sizeof(int64_t), PROT_READ, MAP_SHARED, file, 0);
    close(file);
    if (mapped != MAP_FAILED) offset_s = mapped;
}

static int64_t offset(void) { return offset_s ? *offset_s : 0; }

int clock_gettime(clockid_t id, struct timespec *at) {
    int result = syscall(SYS_clock_gettime, id, at);
    if (result == 0 && (id == CLOCK_REALTIME || id == CLOCK_REALTIME_COARSE || id == CLOCK_TAI)) at->tv_sec += offset();
    return result;
}

int gettimeofday(struct timeval *restrict at, void *restrict zone) {
    (void)zone;
    struct timespec now;
    int result = clock_gettime(CLOCK_REALTIME, &now);
    if (result == 0 && at) { at->tv_sec = now.tv_sec; at->tv_usec = now.tv_nsec / 1000; }
    return result;
}

time_t time(time_t *at) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (at) *at = now.tv_sec;
    return now.tv_sec;
}
"#;

/// Compiles the clock library.
fn build_clock_library(folder: &Path) -> PathBuf {
    let compiler = need::program("cc");
    let (source, library) = (folder.join("clock.c"), folder.join("clock.so"));
    std::fs::write(&source, CLOCK_LIBRARY_SOURCE).unwrap();
    let built = Command::new(compiler)
        .args(["-shared", "-fPIC", "-O1", "-o"])
        .args([&library, &source])
        .output()
        .unwrap();
    assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
    library
}

/// Returns the date and the hour in the timestamp of a peer's API response.
fn day_and_hour(cluster: &Cluster, peer: usize) -> String {
    let timestamp = cluster.json(peer, "/api/v1/cluster")["as_of"]
        .as_str()
        .unwrap()
        .to_owned();
    timestamp[.."2026-01-01T00".len()].to_owned()
}

#[test]
#[ignore = "system: needs cc"]
fn wall_clock_changes_do_not_disturb_the_cluster() {
    run_beside_others(|| {
        let folder = tempfile::tempdir().unwrap();
        let library = build_clock_library(folder.path());
        let clock = folder.path().join("clock");
        let mut file = std::fs::File::create(&clock).unwrap();
        let mut set_offset = |seconds: i64| {
            file.seek(SeekFrom::Start(0)).unwrap();
            file.write_all(&seconds.to_ne_bytes()).unwrap();
        };
        set_offset(0);
        let variables = vec![
            ("LD_PRELOAD", library.into_os_string()),
            ("TEST_CLOCK_FILE", clock.into_os_string()),
        ];
        let shape = Shape {
            peers: 3,
            nodes: 2,
            preset: "lan",
            health: None,
        };
        let mut cluster = Cluster::start_with_options(
            shape,
            ClusterOptions {
                variables,
                ..ClusterOptions::default()
            },
        );
        cluster.wait_for_agreement(WAIT_TIMEOUT);
        let mut stability = StabilityCheck::start(&mut cluster);
        const HOUR: i64 = 3_600;
        for seconds in [HOUR, -HOUR, 24 * HOUR, -24 * HOUR, 0] {
            set_offset(seconds);
            let (first_clock, second_clock) = (day_and_hour(&cluster, 0), day_and_hour(&cluster, 1));
            assert_eq!(
                first_clock == second_clock,
                seconds == 0,
                "the first peer's clock says {first_clock}, the others' {second_clock}"
            );
            // Longer than any state stays fresh, and than a silent peer stays alive.
            let began = sys::now();
            stability.check_until(&cluster, || began.elapsed() > Duration::from_millis(3_500));
        }
        // The limit allows for the history, which opens new windows at each of these times and keeps the previous ones
        // open.
        stability.finish(&mut cluster, 48 << 20);
    });
}

/// A process that uses a whole core until it is dropped.
pub(crate) struct BusyProcess(Child);

impl BusyProcess {
    pub(crate) fn start() -> Self {
        Self(
            Command::new("sh")
                .args(["-c", "while :; do :; done"])
                .spawn()
                .expect("a shell"),
        )
    }
}

impl Drop for BusyProcess {
    fn drop(&mut self) {
        // Both calls may fail if the process has already ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
#[ignore = "soak: needs root"]
fn soak_timed_peers_beside_busy_processes_keep_their_leader() {
    run_alone(|| {
        // A machine that is busy with more than these processes can delay a heartbeat beyond the timers of `lan`.
        let cluster = start_three_peers(if is_exact() { "lan" } else { "wan" });
        let (leader, _) = cluster.wait_for_leader(&[0, 1, 2]);
        let busy = [(); 4].map(|()| BusyProcess::start());
        pause(Duration::from_secs(if is_soak() { 1_800 } else { 15 }));
        drop(busy);
        let (last, _) = cluster.wait_for_leader(&[0, 1, 2]);
        assert_eq!(last, leader, "heartbeats must arrive within the election timeout");
    });
}
