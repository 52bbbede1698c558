//! Tests that the cluster elects a new leader when its leader is killed, hangs or is cut off from the majority. The old
//! leader changes nothing afterwards, and no client request fails.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::ScopedJoinHandle;
use std::time::Duration;

use cluster_tests::api::Request;
use cluster_tests::cluster::{Cluster, Shape};
use cluster_tests::environment::is_soak;
use cluster_tests::load::{Load, Outcome, Plan, failures};
use cluster_tests::time_limit::assert_in_time;
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{StopOnDrop, WAIT_TIMEOUT, pause, wait_for};
use cluster_tests::{network, report};
use evenkeel::sys;
use rustix::process::Signal;
use serde_json::json;

/// Limits of the time until all peers know a new leader.
const MEDIAN_MAX: Duration = Duration::from_millis(500);
const WORST_MAX: Duration = Duration::from_millis(1_200);

/// Returns timers with which busy cores cause no further election. The soak tier reports the times of the default ones.
fn preset_for_one_election() -> &'static str {
    if is_soak() { "lan" } else { "wan" }
}

fn start_cluster(peers: u8, preset: &'static str) -> Cluster {
    let cluster = Cluster::start(Shape {
        peers,
        nodes: 2,
        preset,
        health: None,
    });
    cluster.wait_for_agreement(WAIT_TIMEOUT);
    cluster
}

/// Clients that send requests to peers until they are told to stop.
struct Clients<'s> {
    threads: Vec<ScopedJoinHandle<'s, Vec<Outcome>>>,
    stopping: StopOnDrop<'s>,
}

impl<'s> Clients<'s> {
    /// Sends `rate` requests per second to each of these peers.
    fn start<'e>(
        scope: &'s std::thread::Scope<'s, 'e>,
        cluster: &Cluster,
        peers: &[usize],
        rate: u32,
        stop: &'s AtomicBool,
    ) -> Self {
        let namespace: PathBuf = cluster.client().namespace();
        let start_load = |&peer: &usize| {
            let (to, namespace) = (cluster.traffic(peer), namespace.clone());
            scope.spawn(move || {
                network::enter(&namespace);
                let load = Load::start(&Plan::get(to, rate));
                wait_for("the test to stop its clients", Duration::from_secs(120), || {
                    stop.load(Relaxed).then_some(())
                });
                load.stop()
            })
        };
        Self {
            threads: peers.iter().map(start_load).collect(),
            stopping: StopOnDrop(stop),
        }
    }

    /// Stops the clients, checks that no request failed, and returns the number of requests.
    #[track_caller]
    fn assert_none_failed(self) -> usize {
        drop(self.stopping);
        let outcomes: Vec<Vec<Outcome>> = self
            .threads
            .into_iter()
            .map(|load| load.join().expect("a client thread does not panic"))
            .collect();
        for outcomes in &outcomes {
            let failed = failures(outcomes, 10);
            assert!(failed.is_empty(), "{failed:?}");
        }
        outcomes.iter().map(Vec::len).sum()
    }
}

/// Kills the leader in each round, and measures the time until all other peers know a new one and the time until a
/// write is done that was sent right after the kill.
fn measure_elections(peers: u8, rounds: usize) {
    let mut cluster = start_cluster(peers, "lan");
    let (mut election_times, mut write_times) = (Vec::new(), Vec::new());
    let mut requests = 0;
    for round in 1..=rounds {
        let ((leader, term), _) = cluster.wait_for_leader(&cluster.running());
        let others: Vec<usize> = cluster.running().into_iter().filter(|&peer| peer != leader).collect();
        let stop = AtomicBool::new(false);
        requests += std::thread::scope(|scope| {
            let clients = Clients::start(scope, &cluster, &others, 50, &stop);
            pause(Duration::from_millis(200));
            let killed_at = sys::now();
            cluster.kill_peer(leader);
            let api = cluster.api(others[0]);
            let writer = scope.spawn(move || {
                let put = Request::write("PUT", "/api/v1/regions/here", json!({ "weight": round }));
                (
                    api.request(&put, WAIT_TIMEOUT).expect("a running peer responds"),
                    killed_at.elapsed(),
                )
            });
            wait_for("a new leader", WAIT_TIMEOUT, || {
                let known: Vec<_> = others.iter().map(|&peer| cluster.leader_at(peer)).collect();
                let (new_leader, new_term) = known[0]?;
                (new_leader != leader && new_term > term && known.iter().all(|other| *other == known[0])).then_some(())
            });
            let elected_after = killed_at.elapsed();
            let (response, written_after) = writer.join().expect("the writing thread does not panic");
            // A write does not wait for a leader much longer than `WORST_MAX`, which is checked below.
            let has_given_up = response.status == 503 && elected_after > WORST_MAX;
            assert!(
                matches!(response.status, 200 | 201) || has_given_up,
                "{}",
                response.json
            );
            election_times.push(elected_after);
            write_times.push(written_after);
            clients.assert_none_failed()
        });
        cluster.restart_peer(leader);
        cluster.wait_for_agreement(WAIT_TIMEOUT);
    }
    election_times.sort_unstable();
    write_times.sort_unstable();
    let (median, worst) = (
        election_times[election_times.len() / 2],
        election_times[election_times.len() - 1],
    );
    report::figure(
        &format!("time to a new leader of {peers} peers, {rounds} rounds: median, worst"),
        format!("{median:?}, {worst:?}"),
    );
    report::figure(
        &format!("time of a write sent right after the kill, {peers} peers: median, worst"),
        format!(
            "{:?}, {:?}",
            write_times[write_times.len() / 2],
            write_times[write_times.len() - 1]
        ),
    );
    report::figure("requests during the test, none failed", requests);
    assert_in_time("median election", median, MEDIAN_MAX);
    assert_in_time("worst election", worst, WORST_MAX);
}

#[test]
#[ignore = "system: needs root"]
fn timed_a_killed_leader_is_replaced_within_half_a_second_and_no_request_fails() {
    run_beside_others(|| {
        let rounds = if is_soak() { 50 } else { 8 };
        measure_elections(3, rounds);
        measure_elections(5, rounds);
    });
}

#[test]
#[ignore = "system: needs root"]
fn a_leader_that_hung_for_five_seconds_resumes_as_a_follower() {
    run_beside_others(|| {
        let mut cluster = start_cluster(3, preset_for_one_election());
        let ((old_leader, term), _) = cluster.wait_for_leader(&[0, 1, 2]);
        let others: Vec<usize> = (0..3).filter(|&peer| peer != old_leader).collect();
        let stop = AtomicBool::new(false);
        let requests = std::thread::scope(|scope| {
            let clients = Clients::start(scope, &cluster, &others, 50, &stop);
            let stopped_at = sys::now();
            cluster.peer(old_leader).process().signal(Signal::STOP);
            let ((_, new_term), _) = wait_for("a new leader", WAIT_TIMEOUT, || {
                cluster.leader_at(others[0]).filter(|(leader, _)| *leader != old_leader)
            });
            report::figure("time to a new leader", format!("{:?}", stopped_at.elapsed()));
            assert!(new_term > term);
            // The new leader commits a write, which the old leader must not undo.
            let response = cluster.send(
                others[0],
                &Request::write("PUT", "/api/v1/regions/while-it-hung", json!({})),
            );
            assert_eq!(response.status, 201, "{}", response.json);
            pause(Duration::from_secs(5).saturating_sub(stopped_at.elapsed()));
            let lines_before = cluster.log(old_leader).lines().count();
            let (leader_before, _) = cluster.wait_for_leader(&others);
            cluster.peer(old_leader).process().signal(Signal::CONT);
            let (leader_after, _) = cluster.wait_for_leader(&[0, 1, 2]);
            assert_eq!(leader_after, leader_before, "the leader stays the same");
            let revision = response.json["revision"].clone();
            wait_for("the old leader to apply the write", WAIT_TIMEOUT, || {
                (cluster.json(old_leader, "/api/v1/catalog")["revision"] == revision).then_some(())
            });
            let log = cluster.log(old_leader);
            let new_lines: Vec<&str> = log.lines().skip(lines_before).collect();
            assert!(
                new_lines.iter().all(|line| !line.contains("This peer is the leader")),
                "{new_lines:?}"
            );
            clients.assert_none_failed()
        });
        report::figure("requests during the test, none failed", requests);
        cluster.wait_for_agreement(WAIT_TIMEOUT);
    });
}

/// Cuts off the leader and one other peer from the remaining three. Returns the minority and the majority.
fn cut_off_leader(cluster: &Cluster, leader: usize) -> (Vec<usize>, Vec<usize>) {
    let other = (leader + 1) % 5;
    let minority = vec![leader, other];
    let majority: Vec<usize> = (0..5).filter(|peer| !minority.contains(peer)).collect();
    for &from in &minority {
        for &to in &majority {
            cluster.network().cut(from, to);
        }
    }
    (minority, majority)
}

#[test]
#[ignore = "system: needs root"]
fn a_leader_in_a_minority_steps_down_and_the_majority_elects_another() {
    run_beside_others(|| {
        let cluster = start_cluster(5, preset_for_one_election());
        let ((old_leader, term), _) = cluster.wait_for_leader(&cluster.running());
        let stop = AtomicBool::new(false);
        let requests = std::thread::scope(|scope| {
            let clients = Clients::start(scope, &cluster, &[0, 1, 2, 3, 4], 50, &stop);
            let (minority, majority) = cut_off_leader(&cluster, old_leader);
            let cut_at = sys::now();
            wait_for("the minority to have no leader", WAIT_TIMEOUT, || {
                minority
                    .iter()
                    .all(|&peer| cluster.leader_at(peer).is_none())
                    .then_some(())
            });
            report::figure("time until the leader stepped down", format!("{:?}", cut_at.elapsed()));
            let ((new_leader, new_term), _) = cluster.wait_for_leader(&majority);
            report::figure(
                "time until the majority has a new leader",
                format!("{:?}", cut_at.elapsed()),
            );
            assert!(majority.contains(&new_leader) && new_term > term);

            let region = |name: &str| format!("/api/v1/regions/{name}");
            let committed = cluster.send(majority[0], &Request::write("PUT", &region("of-the-many"), json!({})));
            assert_eq!(committed.status, 201, "{}", committed.json);
            // Until then, the peer would ask one of them to forward the write, and could not know its outcome.
            wait_for("the minority to miss the majority", WAIT_TIMEOUT, || {
                let is_alive = |peer: &usize| cluster.peer_state_at(minority[0], *peer).as_deref() == Some("alive");
                (!majority.iter().any(is_alive)).then_some(())
            });
            let rejected = cluster.send(minority[0], &Request::write("PUT", &region("of-the-few"), json!({})));
            assert_eq!(
                (rejected.status, &rejected.json["error"]["code"]),
                (503, &json!("no_leader")),
                "{}",
                rejected.json
            );
            // Each peer finds out on its own that the others are dead, and counts them as reachable until then.
            wait_for(
                "the other peer of the minority to say that it has no majority",
                WAIT_TIMEOUT,
                || {
                    let leader = cluster.json(minority[1], "/api/v1/leader");
                    leader["waits_for"]
                        .as_str()?
                        .starts_with("no majority: 3 of 5 electors")
                        .then_some(())
                },
            );

            let (leader_before, _) = cluster.wait_for_leader(&majority);
            cluster.network().heal();
            let healed_at = sys::now();
            let (leader_after, _) = cluster.wait_for_leader(&[0, 1, 2, 3, 4]);
            report::figure(
                "time from healing until all peers know one leader",
                format!("{:?}", healed_at.elapsed()),
            );
            assert_eq!(leader_after, leader_before, "the leader stays the same");
            wait_for("all peers to have the same catalog", WAIT_TIMEOUT, || {
                let catalogs = (0..5).map(|peer| cluster.json(peer, "/api/v1/catalog"));
                let mut is_equal = catalogs.map(|catalog| {
                    catalog["revision"] == committed.json["revision"] && catalog["etag"] == committed.json["etag"]
                });
                is_equal.all(|is_equal| is_equal).then_some(())
            });
            let catalog = cluster.json(minority[0], "/api/v1/catalog");
            assert!(!catalog.to_string().contains("of-the-few"), "{catalog}");
            clients.assert_none_failed()
        });
        report::figure("requests during the test, none failed", requests);
        cluster.wait_for_agreement(WAIT_TIMEOUT);
    });
}

#[test]
#[ignore = "system: needs root"]
fn a_late_heartbeat_of_a_deposed_leader_is_rejected_and_logged() {
    run_beside_others(|| {
        /// Limit of the rounds until a heartbeat arrives late, which depends on timing.
        const ROUNDS_MAX: usize = 20;
        let cluster = start_cluster(5, "lan");
        for round in 1..=ROUNDS_MAX {
            let ((old_leader, term), _) = cluster.wait_for_leader(&cluster.running());
            let (_, majority) = cut_off_leader(&cluster, old_leader);
            wait_for("the majority to elect a new leader", WAIT_TIMEOUT, || {
                majority
                    .iter()
                    .any(|&peer| {
                        cluster
                            .leader_at(peer)
                            .is_some_and(|(new_leader, new_term)| new_leader != old_leader && new_term > term)
                    })
                    .then_some(())
            });
            // The link of the old leader now resends the heartbeats that did not get through.
            cluster.network().heal();
            cluster.wait_for_leader(&cluster.running());
            let sender = format!("peer={} term={term} ", cluster.id(old_leader));
            let is_rejection =
                |line: &str| line.contains("Rejected a heartbeat from an earlier term") && line.contains(&sender);
            if majority.iter().any(|&peer| cluster.log(peer).lines().any(is_rejection)) {
                report::figure("a late heartbeat was rejected in round", round);
                return;
            }
        }
        panic!("no late heartbeat was rejected in {ROUNDS_MAX} rounds");
    });
}
