//! Verifies that a cluster is not disturbed by an attack or a fault elsewhere: liveness, node verdicts, memory and
//! logs.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use evenkeel::sys;

use crate::cluster::Cluster;
use crate::{procfs, report};

/// Number of similar log lines that a peer may write per minute.
const LINES_PER_MINUTE: u32 = 5;

/// Compares a cluster with its initial healthy state.
#[derive(Debug)]
pub struct StabilityCheck {
    began: Instant,
    /// For each peer: resident bytes, and number of log lines.
    before: Vec<(u64, usize)>,
    checks: u32,
}

impl StabilityCheck {
    /// Records the state of a healthy cluster.
    pub fn start(cluster: &mut Cluster) -> Self {
        let before = cluster.running().into_iter().map(|peer| {
            let lines = cluster.log(peer).lines().count();
            (procfs::forget_peak(cluster.peer(peer).pid()), lines)
        });
        Self {
            before: before.collect(),
            began: sys::now(),
            checks: 0,
        }
    }

    /// Checks that every peer sees exactly the running peers, all of them alive, and every node up.
    #[track_caller]
    pub fn check(&mut self, cluster: &Cluster) {
        let running = cluster.running();
        for &by in &running {
            let list = cluster.json(by, "/api/v1/peers");
            let named = list["items"]
                .as_array()
                .expect("the response contains a list")
                .iter()
                .filter(|row| !row["id"].is_null());
            let seen: Vec<(&str, &str)> = named
                .map(|row| (row["id"].as_str().unwrap_or("?"), row["state"].as_str().unwrap_or("?")))
                .collect();
            let ids: Vec<String> = running.iter().map(|&peer| cluster.id(peer)).collect();
            let expected: Vec<(&str, &str)> = ids.iter().map(|id| (id.as_str(), "alive")).collect();
            assert_eq!(seen, expected, "at {} after {:?}", cluster.id(by), self.began.elapsed());
            let nodes = &cluster.json(by, "/api/v1/cluster")["nodes"];
            assert_eq!(nodes["total"], nodes["up"], "at {}: {nodes}", cluster.id(by));
        }
        self.checks += 1;
    }

    /// Checks the cluster once more. Also checks that since the start no peer was considered dead and no node down, no
    /// component restarted, memory grew by at most `bytes`, and similar log lines were rare.
    #[track_caller]
    pub fn finish(mut self, cluster: &mut Cluster, bytes: u64) {
        self.check(cluster);
        let minutes = u32::try_from(self.began.elapsed().as_secs() / 60).unwrap_or(u32::MAX) + 1;
        let ids: Vec<String> = cluster
            .running()
            .iter()
            .map(|&peer| format!("peer={} ", cluster.id(peer)))
            .collect();
        for (at, peer) in cluster.running().into_iter().enumerate() {
            let (resident, lines) = self.before[at];
            let peak = procfs::peak_resident_bytes(cluster.peer(peer).pid());
            let id = cluster.id(peer);
            report::figure(
                &format!("memory of {id}, at the start and at most"),
                format!("{} MiB, {} MiB", resident >> 20, peak >> 20),
            );
            assert!(
                peak.saturating_sub(resident) <= bytes,
                "{id} grew from {resident} to {peak}"
            );
            let log = cluster.log(peer);
            let mut kinds: BTreeMap<String, u32> = BTreeMap::new();
            for line in log.lines().skip(lines) {
                assert!(!is_unexpected(line, &ids), "{id}: {line}");
                *kinds.entry(kind(line)).or_default() += 1;
            }
            for (kind, count) in &kinds {
                report::figure(&format!("lines of {id}"), format!("{count} × {kind}"));
                assert!(*count <= LINES_PER_MINUTE * minutes, "{id} wrote {count} times: {kind}");
            }
            let children = cluster.json(peer, "/api/health/detailed")["children"].clone();
            let quiet = children
                .as_array()
                .expect("the response contains a list")
                .iter()
                .all(|child| child["restarts"] == 0);
            assert!(quiet, "{id}: {children}");
        }
        report::figure(
            "checks of the whole cluster",
            format!("{} in {:?}", self.checks, self.began.elapsed()),
        );
    }

    /// Checks the cluster repeatedly until `is_over` returns true.
    #[track_caller]
    pub fn check_until(&mut self, cluster: &Cluster, is_over: impl Fn() -> bool) {
        while !is_over() {
            self.check(cluster);
            crate::wait::pause(Duration::from_millis(200));
        }
    }
}

/// Returns whether a log line reports an unexpected event. Events of peers outside the cluster are expected.
fn is_unexpected(line: &str, ids: &[String]) -> bool {
    let of_peers = [
        "peer is dead",
        "peer is suspect",
        "lost the link",
        "because it is stopping",
        "does not respond",
    ];
    let always = [
        "node is down",
        "panicked",
        "the loop of gossip ended",
        "Component failed",
        "Component restarted",
    ];
    always.iter().any(|bad| line.contains(bad))
        || of_peers.iter().any(|bad| line.contains(bad)) && ids.iter().any(|id| format!("{line} ").contains(id))
}

/// Returns a log line without its time and numbers, so that similar lines are equal.
fn kind(line: &str) -> String {
    let message = line.split_once(' ').map_or(line, |(_, message)| message);
    message
        .chars()
        .filter(|c| !c.is_ascii_digit())
        .collect::<String>()
        .trim()
        .to_owned()
}
