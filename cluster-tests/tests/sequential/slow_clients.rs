//! A slow client does not hold a node, and the buffers for that stay within their limits.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use cluster_tests::api::Request;
use cluster_tests::cluster::{Cluster, ClusterOptions, Shape};
use cluster_tests::disk::Disk;
use cluster_tests::node::TestNode;
use cluster_tests::pattern::Pattern;
use cluster_tests::peer::Peer;
use cluster_tests::process::Spawn;
use cluster_tests::raw::RawClient;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::time_limit::assert_in_time;
use cluster_tests::turns::{run_alone, run_beside_others};
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for, wait_until};
use cluster_tests::{need, ports, procfs};
use evenkeel_core::sys;
use rustix::process::Signal;
use serde_json::json;

const MIB: u64 = 1024 * 1024;
const GIB: u64 = 1024 * MIB;
const LISTENER_LINES: [&str; 1] = ["trusted_proxies = [\"0.0.0.0/0\"]"];

const APP: &str = "def application(request, respond):
    size = 20_000_000 if request['PATH_INFO'] == '/big' else 2
    respond('200 OK', [('Content-Length', str(size))])
    return [(bytes(range(251)) * (size // 251 + 1))[:size]]";

fn settings(node: SocketAddr) -> Settings {
    let settings = Settings::default().serve("http", Pool::new("web").unchecked().nodes([node]));
    LISTENER_LINES.into_iter().fold(settings, Settings::listener_line)
}

/// Requests a path as the client with this number, and reads nothing.
fn begin_download(to: SocketAddr, client: u16, path: &str) -> RawClient {
    let [high, low] = client.to_be_bytes();
    let mut connection = RawClient::connect(to);
    let request = format!("GET {path} HTTP/1.1\r\nHost: a.test\r\nX-Forwarded-For: 10.9.{high}.{low}\r\n\r\n");
    connection.send(request).expect("the peer reads the request");
    connection
}

fn assert_complete(mut download: RawClient, bytes: u64) {
    let response = download.read_response("GET").expect("a whole response");
    assert_eq!((response.status, response.body.len() as u64), (200, bytes));
    assert_eq!(Pattern::shared().difference(0, &response.body), None);
}

/// Returns the space that the files without a name of a process take on the disk.
fn buffer_bytes(pid: u32) -> u64 {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd"))
        .expect("the peer runs")
        .flatten();
    let files = descriptors.filter_map(|descriptor| fs::metadata(descriptor.path()).ok());
    files
        .filter(|file| file.is_file() && file.nlink() == 0)
        .map(|file| 512 * file.blocks())
        .sum()
}

#[test]
#[ignore = "system: needs gunicorn"]
fn timed_a_slow_download_leaves_the_only_worker_of_gunicorn_to_the_next_client() {
    run_beside_others(|| {
        let (folder, address) = (tempfile::tempdir().expect("a folder"), ports::free());
        fs::write(folder.path().join("app.py"), APP).expect("can write the app");
        let spawn = Spawn::new("gunicorn", &need::program("gunicorn"), Signal::TERM)
            .arg("--pythonpath")
            .arg(folder.path());
        let mut gunicorn = spawn
            .args(["--workers", "1", "--bind", &address.to_string(), "app"])
            .start(folder);
        gunicorn.wait_log("a worker", WAIT_TIMEOUT, |log| {
            log.contains("Booting worker").then_some(())
        });

        let peer = Peer::start(&settings(address));
        let next_client = || RawClient::connect(peer.listener("web")).get("/").status;
        assert_eq!(next_client(), 200);

        let mut slow = begin_download(peer.listener("web"), 1, "/big");
        let (_, head) = slow.read_final_head().expect("a response");
        let began = sys::now();
        assert_eq!(next_client(), 200);
        let waited = began.elapsed();
        println!("the next client waited {waited:?}");
        assert_in_time("the next client", waited, Duration::from_secs(1));

        assert_eq!(head.field("content-length"), Some("20000000"));
        let body = slow.bytes(20_000_000).expect("the whole body");
        assert!(
            body.iter()
                .zip((0..251).cycle())
                .all(|(byte, expected)| *byte == expected)
        );
    });
}

#[test]
#[ignore = "system: needs root"]
fn buffers_leave_the_last_gib_of_the_disk_and_a_full_one_damages_no_response() {
    run_beside_others(|| {
        let folder = tempfile::tempdir().expect("a folder");
        let disk = Disk::mount(folder.path(), 1024 * 1024 + 64 * 1024);
        let node = TestNode::start("web");
        let peer = Peer::start(&settings(node.address()).with_data_folder(folder.path()));

        for (has_room, kind) in [(true, "bytes"), (true, "chunked"), (false, "bytes")] {
            if !has_room {
                disk.remount("size=8m");
                disk.fill();
            }

            let full_before = peer.failures("buffers_full");
            let path = format!("/{kind}/{}", 16 * MIB);
            let downloads: Vec<RawClient> = (0..8)
                .map(|client| begin_download(peer.listener("web"), client, &path))
                .collect();
            wait_until("a buffer is full", || peer.failures("buffers_full") > full_before);

            let used = buffer_bytes(peer.pid());
            assert!(used <= 64 * MIB && (used > 0) == has_room, "{used}");
            for download in downloads {
                assert_complete(download, 16 * MIB);
            }
            wait_until("the buffers are gone", || buffer_bytes(peer.pid()) == 0);
        }
    });
}

#[test]
#[ignore = "soak: moves 2 GiB"]
fn soak_a_thousand_slow_clients_stay_within_the_limits_and_stop_neither_changes_nor_elections() {
    run_alone(|| {
        // The three ends share the memory that one kernel has for TCP, and it drops packets when that is used up.
        const BYTES: u64 = 2 * MIB;

        need::open_files(8_192);
        let shape = Shape {
            peers: 3,
            nodes: 1,
            preset: "lan",
            health: None,
        };
        let options = ClusterOptions {
            listener_lines: LISTENER_LINES.map(str::to_owned).to_vec(),
            ..ClusterOptions::default()
        };
        let mut cluster = Cluster::start_with_options(shape, options);
        let ((leader, _), _) = cluster.wait_for_leader(&[0, 1, 2]);
        let others = [(leader + 1) % 3, (leader + 2) % 3];
        let (pid, traffic) = (cluster.peer(others[0]).pid(), cluster.traffic(others[0]));

        let path = format!("/bytes/{BYTES}");
        let downloads: Vec<RawClient> = cluster.client().within(|| {
            (0..1_000)
                .map(|client| begin_download(traffic, client, &path))
                .collect()
        });
        let is_full = || cluster.json(others[0], "/api/health/detailed")["counts"]["buffers_full"].as_u64() > Some(100);
        wait_for("the buffers are full", 3 * WAIT_TIMEOUT, || {
            (is_full() && buffer_bytes(pid) > GIB / 16).then_some(())
        });

        // Both of the others are needed for a majority.
        cluster.kill_peer(leader);
        let (_, election_time) = cluster.wait_for_leader(&others);
        let pool = json!({ "name": "later", "node": [{ "id": "later", "address": "127.0.0.1:9" }] });
        let response = cluster.send(others[0], &Request::write("POST", "/api/v1/pools", pool));
        assert!(response.status < 300, "{}", response.json);

        let (disk, memory) = (buffer_bytes(pid), procfs::peak_resident_bytes(pid));
        println!(
            "{} MiB on the disk, {} MiB of memory, an election in {election_time:?}",
            disk / MIB,
            memory / MIB
        );
        assert!(disk <= GIB && memory < GIB / 2);
        for download in downloads {
            assert_complete(download, BYTES);
        }
    });
}
