//! The history of a peer: after `kill -9`, with damaged files, on a full or read-only disk, and combined with that of
//! other peers.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use cluster_tests::cluster::{Cluster, Shape};
use cluster_tests::disk::Disk;
use cluster_tests::environment::is_soak;
use cluster_tests::load::{Load, Plan};
use cluster_tests::node::TestNode;
use cluster_tests::past_traffic::write_month_of_new_names;
use cluster_tests::peer::{Peer, evenkeel};
use cluster_tests::raw::get_once;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::time_limit::assert_in_time;
use cluster_tests::turns::{run_alone, run_beside_others};
use cluster_tests::wait::{WAIT_TIMEOUT, pause, wait_for, wait_until};
use cluster_tests::{procfs, report};
use evenkeel::sys;
use serde_json::Value;

/// Reads all pages of a list and returns their items.
fn fetch_all(peer: &Peer, path: &str) -> Vec<Value> {
    let (mut items, mut after) = (Vec::new(), String::new());
    loop {
        let page = peer.json(&format!("{path}{after}"));
        items.extend(
            page["items"]
                .as_array()
                .unwrap_or_else(|| panic!("{path}: {page}"))
                .iter()
                .cloned(),
        );
        match page["next"].as_str() {
            Some(next) => after = format!("&after={next}"),
            None => return items,
        }
    }
}

fn count_kind(events: &[Value], kind: &str) -> usize {
    events.iter().filter(|event| event["kind"] == kind).count()
}

/// Reads the value of a metric from `/metrics`.
fn metric(peer: &Peer, name: &str) -> f64 {
    let page = peer.get("/metrics").text();
    let line = page
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
    line.unwrap_or_else(|| panic!("no {name} in {page}"))
}

/// Returns settings with many idle nodes, of which a peer records one sample each per second.
fn settings_with_idle_nodes(nodes: u16, memory: &Path) -> Settings {
    let address = |node: u16| {
        let [high, low] = (node + 1).to_be_bytes();
        ([127, 1, high, low], 9).into()
    };
    let pool = Pool::new("many").unchecked().nodes((0..nodes).map(address));
    Settings::default().with_data_folder(memory).serve("http", pool)
}

fn start(settings: &Settings) -> Peer {
    Peer::start_file(
        &format!(
            r#"{}[history]
interval = "1s"
"#,
            settings.evenkeel_toml()
        ),
        &[],
    )
}

#[test]
#[ignore = "system: measures time"]
fn timed_samples_older_than_two_seconds_survive_kill_9() {
    run_beside_others(|| {
        const NODES: u16 = 500;
        let kills = if is_soak() { 20 } else { 5 };
        let memory = tempfile::tempdir().unwrap();
        let settings = settings_with_idle_nodes(NODES, memory.path());
        let began_ms = sys::wall_now_ms();
        let mut runs: Vec<(u64, u64)> = Vec::new();
        let (mut slowest_start, mut slowest_read) = (Duration::ZERO, Duration::ZERO);
        for _ in 0..=kills {
            let mut peer = start(&settings);
            let ready = sys::now();
            let ready_ms = sys::wall_now_ms();
            slowest_start = slowest_start.max(peer.ready_after());
            assert_in_time("the start", peer.ready_after(), Duration::from_secs(3));
            let newest_sample_ms = |peer: &Peer| {
                let path = "/api/v1/history/samples?node=many-500&resolution=measured&since=-1m";
                peer.json(path)["items"]
                    .as_array()
                    .and_then(|items| items.last()?["at_ms"].as_u64())
            };
            if let Some((_, killed_ms)) = runs.last() {
                wait_until("the samples from before the restart", || {
                    newest_sample_ms(&peer).is_some_and(|at_ms| at_ms + 4_000 >= *killed_ms)
                });
                slowest_read = slowest_read.max(ready.elapsed());
            }
            wait_until("three more seconds of samples", || {
                newest_sample_ms(&peer).is_some_and(|at_ms| at_ms >= ready_ms + 3_000)
            });
            runs.push((ready_ms, sys::wall_now_ms()));
            peer.process().kill();
        }
        let peer = start(&settings);
        let samples = fetch_all(
            &peer,
            &format!("/api/v1/history/samples?resolution=measured&since={began_ms}"),
        );
        let mut nodes_by_second: BTreeMap<u64, BTreeSet<&str>> = BTreeMap::new();
        for sample in &samples {
            let (node, at_ms) = (
                sample["node"].as_str().expect("a sample has a node"),
                sample["at_ms"].as_u64().expect("a sample has a time"),
            );
            // After a delay of the peer, one sample covers several seconds.
            for second in 0..sample["interval_s"].as_u64().expect("a sample has a length") {
                let is_new = nodes_by_second.entry(at_ms + second * 1_000).or_default().insert(node);
                assert!(is_new, "two samples of {node} cover the same second");
            }
        }
        let mut checked = 0;
        for (ready_ms, killed_ms) in runs {
            // From the first full second of this run to the last one that ended over two seconds before the kill.
            let first = (ready_ms / 1_000 + 2) * 1_000;
            for second in (first..killed_ms - 3_000).step_by(1_000) {
                let nodes = nodes_by_second.get(&second).map_or(0, BTreeSet::len);
                assert_eq!(
                    nodes,
                    usize::from(NODES),
                    "nodes with a sample {} ms before the kill",
                    killed_ms - second
                );
                checked += nodes;
            }
        }
        assert!(checked > 0);
        assert_eq!(
            count_kind(&fetch_all(&peer, "/api/v1/history/events?since=-1h"), "history_damaged"),
            0
        );
        report::figure("kills", kills + 1);
        report::figure("slowest start to ready", format!("{slowest_start:?}"));
        report::figure(
            "slowest from ready until the earlier records can be read",
            format!("{slowest_read:?}"),
        );
        report::figure("records that were kept as required", checked);
    });
}

type Damage = fn(&mut Vec<u8>);

const DAMAGES: [(&str, Damage); 3] = [
    ("cut off", |bytes| bytes.truncate(bytes.len() / 2)),
    ("flipped", |bytes| {
        // Damages bytes everywhere, because much of the file may be preallocated and unused.
        bytes.iter_mut().step_by(61).for_each(|byte| *byte ^= 0x10);
    }),
    ("zeroed", |bytes| bytes.fill(0)),
];

/// Returns the files with the records of a series.
fn history_files(memory: &Path, series: &str) -> Vec<PathBuf> {
    let windows = fs::read_dir(memory.join("state/history/v1")).expect("the peer has a history folder");
    let windows = windows.map(|window| window.expect("a folder can be read").path());
    let is_of = |path: &PathBuf| {
        path.file_name()
            .is_some_and(|name| name.to_string_lossy().starts_with(series))
    };
    windows.filter(is_of).map(|window| window.join("db")).collect()
}

#[test]
fn a_damaged_history_file_is_reported_once_and_the_peer_serves() {
    let node = TestNode::start("web-1");
    let memory = tempfile::tempdir().unwrap();
    let mut settings = settings_with_idle_nodes(200, memory.path())
        .serve("http", Pool::new("web").unchecked().nodes([node.address()]));
    settings = settings.with_fixed_ports();
    for (what, damage) in DAMAGES {
        let mut peer = start(&settings);
        let record_count = |peer: &Peer| metric(peer, "evenkeel_history_records_total");
        wait_until("the first records", || record_count(&peer) > 10.0);
        assert!(peer.process().terminate().success());
        let damaged = history_files(memory.path(), "samples-1");
        assert_eq!(damaged.len(), 1);
        let mut bytes = fs::read(&damaged[0]).expect("the file can be read");
        damage(&mut bytes);
        fs::write(&damaged[0], bytes).expect("the file can be written");

        let since = sys::wall_now_ms();
        let peer = start(&settings);
        assert_eq!(
            get_once(peer.listener("web"), "/").map(|response| response.status),
            Some(200)
        );
        wait_until("new records", || record_count(&peer) > 10.0);
        let events = || fetch_all(&peer, &format!("/api/v1/history/events?since={since}"));
        wait_until("an event about the damage", || {
            count_kind(&events(), "history_damaged") > 0
        });
        let samples = fetch_all(&peer, "/api/v1/history/samples?node=many-7&resolution=measured");
        assert!(!samples.is_empty());
        assert_eq!(count_kind(&events(), "history_damaged"), 1, "{what}: {:?}", events());
        // Records in other windows are intact.
        let earlier_events = fetch_all(&peer, &format!("/api/v1/history/events?until={since}"));
        assert!(
            count_kind(&earlier_events, "peer_started") >= 1 && count_kind(&earlier_events, "peer_stopped") >= 1,
            "{earlier_events:?}"
        );
        report::figure("a peer continues and reports it if a file was", what);
    }
}

#[test]
#[ignore = "system: needs root"]
fn a_full_disk_fails_no_request_and_a_read_only_disk_no_start() {
    run_beside_others(|| {
        let node = TestNode::start("web-1");
        let memory = tempfile::tempdir().unwrap();
        let disk = Disk::mount(&memory.path().join("state/history"), 4 * 1_024);
        let settings = settings_with_idle_nodes(200, memory.path())
            .serve("http", Pool::new("web").unchecked().nodes([node.address()]));
        let mut peer = start(&settings);
        let load = Load::start(&Plan::get(peer.listener("web"), 100));
        let is_failing = |peer: &Peer| metric(peer, "evenkeel_history_failing") == 1.0;
        let newest_sample_ms = |peer: &Peer| {
            let samples = peer.json("/api/v1/history/samples?node=many-7&resolution=measured&since=-1m");
            samples["items"]
                .as_array()
                .and_then(|items| items.last()?["at_ms"].as_u64())
                .unwrap_or_default()
        };
        wait_until("samples", || newest_sample_ms(&peer) > 0);
        for count in 1..=2 {
            disk.fill();
            wait_for("the metric to show that the history fails", 3 * WAIT_TIMEOUT, || {
                is_failing(&peer).then_some(())
            });
            let events = fetch_all(&peer, "/api/v1/history/events?since=-1h");
            assert_eq!(count_kind(&events, "history_failing"), count, "{events:?}");
            disk.empty();
            let since = sys::wall_now_ms();
            wait_for("the history to recover", 6 * WAIT_TIMEOUT, || {
                (!is_failing(&peer)).then_some(())
            });
            wait_until("new samples", || newest_sample_ms(&peer) > since);
            let events = fetch_all(&peer, "/api/v1/history/events?since=-1h");
            assert_eq!(
                (
                    count_kind(&events, "history_failing"),
                    count_kind(&events, "history_back")
                ),
                (count, count),
                "{events:?}"
            );
        }
        let outcomes = load.stop();
        let failed = outcomes.iter().filter(|outcome| !outcome.is_good()).count();
        assert_eq!(failed, 0, "failed requests of {}", outcomes.len());
        assert!(peer.process().terminate().success());
        // A peer also starts on a read-only disk.
        disk.remount("ro");
        let peer = start(&settings);
        assert_eq!(
            get_once(peer.listener("web"), "/").map(|response| response.status),
            Some(200)
        );
        drop(peer);
    });
}

#[test]
#[ignore = "system: needs root"]
fn timed_remaining_peers_list_events_in_order_and_name_missing_peers() {
    run_beside_others(|| {
        let health =
            "{ type = \"http\", path = \"/health\", interval = \"250ms\", timeout = \"1s\", rise = 1, fall = 2 }";
        let mut cluster = Cluster::start(Shape {
            peers: 3,
            nodes: 2,
            preset: "lan",
            health: Some(health),
        });
        let verdicts = |cluster: &Cluster, verdict: &str| {
            let events = cluster.json(0, "/api/v1/history/events?kind=verdict_changed&node=web-1");
            let items = events["items"].as_array().cloned().expect("the value is a list");
            items
                .into_iter()
                .filter(|event| event["verdict"] == verdict)
                .collect::<Vec<_>>()
        };
        let is_reported_by_all = |event: &Value| event["told_by"].as_array().is_some_and(|by| by.len() == 3);
        // A late vote would change the verdict once more.
        let all_vote = |cluster: &Cluster, verdict: &str| {
            (0..3).all(|peer| {
                let observations = cluster.json(peer, "/api/v1/nodes/web-1/observations");
                observations["items"].as_array().is_some_and(|votes| {
                    votes.len() == 3 && votes.iter().all(|observation| observation["vote"] == verdict)
                })
            })
        };
        wait_until("all peers to vote up", || all_vote(&cluster, "up"));
        for (change, verdict) in ["down", "up", "down", "up"].into_iter().enumerate() {
            if verdict == "down" {
                cluster.kill_node(0);
            } else {
                cluster.start_node(0);
            }
            wait_until("an event that all peers report", || {
                verdicts(&cluster, verdict)
                    .iter()
                    .filter(|event| is_reported_by_all(event))
                    .count()
                    > change / 2
            });
            wait_until("all peers to agree on the verdict", || all_vote(&cluster, verdict));
        }
        let request = cluster_tests::api::Request::write("PUT", "/api/v1/regions/later", serde_json::json!({}));
        assert_eq!(cluster.send(1, &request).status, 201);
        let ((leader, term), _) = cluster.wait_for_leader(&[0, 1, 2]);
        let killed = (leader + 1) % 3;
        wait_until("the change at every peer", || {
            (0..3).all(|peer| cluster.json(peer, "/api/v1/catalog").to_string().contains("later"))
        });
        // A peer writes events to disk within half a second.
        pause(Duration::from_secs(1));
        cluster.kill_peer(killed);
        let remaining: Vec<usize> = (0..3).filter(|peer| *peer != killed).collect();
        let read_events = |cluster: &Cluster, peer: usize| {
            let response = cluster.json(peer, "/api/v1/history/events?since=-1h");
            (
                response["items"].as_array().cloned().expect("the value is a list"),
                response["missing_peers"].clone(),
            )
        };
        let loss_summary = format!("peer {} is lost", cluster.id(killed));
        for peer in remaining {
            wait_until("an event about the lost peer", || {
                read_events(&cluster, peer)
                    .0
                    .iter()
                    .any(|event| event["summary"] == loss_summary)
            });
            let (events, missing) = read_events(&cluster, peer);
            assert_eq!(missing, serde_json::json!([cluster.id(killed)]));
            assert!(
                events.is_sorted_by_key(|event| event["at"].as_str().map(str::to_owned)),
                "{events:?}"
            );
            let ids: BTreeSet<&str> = events.iter().filter_map(|event| event["id"].as_str()).collect();
            assert_eq!(ids.len(), events.len());
            let summaries: Vec<&str> = events.iter().filter_map(|event| event["summary"].as_str()).collect();
            let count_summaries = |prefix: &str| summaries.iter().filter(|summary| summary.starts_with(prefix)).count();
            for (prefix, expected) in [
                ("node web-1 is down, it was up", 2),
                ("node web-1 is up, it was down", 2),
                ("node web-2", 0),
                ("peer p1 started", 1),
                ("peer p2 started", 1),
                ("peer p3 started", 1),
                (&format!("peer {} is the leader of term {term}", cluster.id(leader)), 1),
                ("the catalog is at revision", 2),
                (&loss_summary, 1),
            ] {
                assert_eq!(count_summaries(prefix), expected, "{prefix}: {summaries:#?}");
            }
        }
        cluster.restart_peer(killed);
        wait_until("the events of the restarted peer", || {
            let (events, missing) = read_events(&cluster, leader);
            missing == serde_json::json!([])
                && events
                    .iter()
                    .any(|event| event["verdict"] == "down" && is_reported_by_all(event))
        });
        // A response waits only briefly for a peer that hangs, and lists it as missing.
        let began = sys::now();
        let pid = cluster.peer(killed).pid();
        signal(pid, "STOP");
        let (_, missing) = read_events(&cluster, leader);
        let took = began.elapsed();
        signal(pid, "CONT");
        assert_eq!(missing, serde_json::json!([cluster.id(killed)]));
        assert_in_time("a response while a peer hangs", took, Duration::from_secs(3));
        report::figure("time of a response while a peer hangs", format!("{took:?}"));
    });
}

fn signal(pid: u32, name: &str) {
    let done = Command::new("kill")
        .args([format!("-{name}"), pid.to_string()])
        .status();
    assert!(done.is_ok_and(|status| status.success()));
}

#[test]
fn history_commands_print_tables() {
    let node = TestNode::start("web-1");
    let memory = tempfile::tempdir().unwrap();
    let pool = Pool::new("web").checked_fast().nodes([node.address()]);
    let peer = start(&Settings::default().with_data_folder(memory.path()).serve("http", pool));
    let load = Load::start(&Plan::get(peer.listener("web"), 100));
    let api = peer.api().to_string();
    let run = |line: &str| {
        let printed = evenkeel(
            &[&line.split_whitespace().collect::<Vec<_>>()[..], &["--api", &api]].concat(),
            &[],
        );
        assert!(printed.status.success(), "{line}: {}", printed.err);
        printed.out
    };
    let requests = || {
        run("history samples --node web-1 --since -1h")
            .lines()
            .nth(1)
            .map(str::to_owned)
    };
    wait_until("the requests in the table", || {
        requests().is_some_and(|line| line.contains("100"))
    });
    let samples = run("history samples --since -1h");
    assert!(
        samples.starts_with("TIME ") && samples.lines().count() == 2 && samples.contains("web-1"),
        "{samples}"
    );
    let events = run("history events --since -1h --kind peer_started");
    assert!(events.lines().count() == 2 && events.contains("started"), "{events}");
    let (region, _) = wait_for("a second interval in the history of the region", WAIT_TIMEOUT, || {
        let regions = peer.json("/api/v1/lb/health/history?region=default&since=-1h&resolution=measured");
        regions["items"].get(1).cloned()
    });
    assert_eq!(
        (&region["status"], &region["nodes"]),
        (&"healthy".into(), &1.into()),
        "{region}"
    );
    load.stop();
    report::line(&run("history samples --node web-1 --since -1h"));
    report::line(&run("events"));
}

#[test]
#[ignore = "soak: takes minutes"]
fn soak_queries_of_a_month_with_ever_new_nodes_need_bounded_memory() {
    run_alone(|| {
        const GROWTH_MIB_MAX: u64 = 100;
        const QUERIES: [&str; 6] = [
            "/api/v1/history/samples?since=-720h&resolution=all",
            "/api/v1/regions/default/forecast",
            "/ui/?range=month",
            "/ui/events?range=month",
            "/ui/pools/web?range=month",
            "/ui/nodes/web-1?range=month",
        ];

        let names_per_hour = if is_soak() { 360 } else { 12 };
        let rounds = if is_soak() { 20 } else { 3 };
        let folder = tempfile::tempdir().unwrap();
        write_month_of_new_names(&folder.path().join("state"), "p1", names_per_hour);
        let node = TestNode::start("web");
        let settings = Settings::default()
            .peer_line("id = \"p1\"")
            .with_data_folder(folder.path())
            .serve("http", Pool::new("web").nodes([node.address()]));
        // Otherwise half of the growth is freed memory that the allocator keeps, which varies from run to run.
        let peer = Peer::start_file(&settings.evenkeel_toml(), &[("MIMALLOC_PURGE_DELAY", "0")]);

        // The pages of the program that the queries load do not count.
        let idle = procfs::forget_peak(peer.pid()) - procfs::resident_file_bytes(peer.pid());
        for _ in 0..rounds {
            // On a busy machine, a report of an unoptimized build can time out.
            let (month, _) = wait_for("a complete report", 6 * WAIT_TIMEOUT, || {
                let month = peer.json("/api/v1/report?hours=744");
                (month["missing_peers"] == Value::Array(Vec::new())).then_some(month)
            });
            assert_eq!(month["summary"]["requests"], 30 * 24 * names_per_hour, "{month}");
            for path in QUERIES {
                assert_eq!(peer.get(path).status, 200, "{path}");
            }
        }

        let peak = procfs::peak_resident_bytes(peer.pid()) - procfs::resident_file_bytes(peer.pid());
        let growth_mib = peak.saturating_sub(idle) >> 20;
        report::figure("memory for the queries of a month", format!("{growth_mib} MiB"));
        assert!(growth_mib <= GROWTH_MIB_MAX, "the peer has grown by {growth_mib} MiB");
    });
}
