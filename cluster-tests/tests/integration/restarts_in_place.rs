//! Restarts by `evenkeel restart`: clients notice nothing, and a peer whose new process fails goes on.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use cluster_tests::api::{ApiResponse, Request};
use cluster_tests::cluster::{Cluster, Shape};
use cluster_tests::environment::is_soak;
use cluster_tests::http2::{Http2, get, whole};
use cluster_tests::load::{Load, Plan, failures};
use cluster_tests::node::{NodeResponse, TestNode};
use cluster_tests::peer::{CommandOutput, Peer, evenkeel, write_settings};
use cluster_tests::process::Spawn;
use cluster_tests::raw::RawClient;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::{WAIT_TIMEOUT, pause, pause_until, wait_for, wait_until};
use cluster_tests::websocket::WebSocket;
use cluster_tests::{binary, ports, procfs, report};
use evenkeel::sys::{self, DataFolder};
use h2::Reason;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tempfile::TempDir;

/// Size of the parts of a response by a test node.
const PART_BYTES: u64 = 16 * 1024;

/// A peer whose process tests replace.
struct RestartingPeer {
    peer: Peer,
    settings: Settings,
    /// The program, which tests replace too.
    program: PathBuf,
    folder: TempDir,
}

impl RestartingPeer {
    fn start(node: &TestNode, lines: &[&str]) -> Self {
        let settings = Settings::one("web", "http", [node.address()]);
        Self::start_with(lines.iter().fold(settings, |settings, line| settings.peer_line(*line)))
    }

    fn start_with(settings: Settings) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder can be created");
        let program = folder.path().join("evenkeel");
        symlink(binary::evenkeel(), &program).expect("a link to the program can be created");
        let settings = settings.with_data_folder(folder.path());
        Self {
            peer: Peer::start_binary(&program, &settings),
            settings,
            program,
            folder,
        }
    }

    fn address(&self) -> SocketAddr {
        self.peer.listener("web")
    }

    /// Writes the settings with this line for the next process.
    fn write_settings(&mut self, line: &str) {
        let text = self.settings.clone().peer_line(line).evenkeel_toml();
        write_settings(self.peer.process().folder(), &text);
    }

    /// Replaces the program by a shell script.
    fn replace_program(&self, script: &str) {
        let new = self.folder.path().join("new");
        fs::write(&new, format!("#!/bin/sh\n{script}\n")).expect("the script can be written");
        fs::set_permissions(&new, fs::Permissions::from_mode(0o755)).expect("the script can be made executable");
        fs::rename(new, &self.program).expect("the program can be replaced");
    }

    fn restore_program(&self) {
        fs::remove_file(&self.program).expect("the program can be removed");
        symlink(binary::evenkeel(), &self.program).expect("a link to the program can be created");
    }

    /// Runs `evenkeel restart`.
    fn restart(&self) -> CommandOutput {
        evenkeel(&["restart", "--api", &self.peer.api().to_string()], &[])
    }

    /// Replaces the file of the program and sends SIGUSR2, as an upgrade of the Debian package does.
    #[track_caller]
    fn upgrade(&self) {
        let new = self.folder.path().join("new");
        fs::copy(binary::evenkeel(), &new).expect("the program can be copied");
        fs::rename(new, &self.program).expect("the program can be replaced");
        let old = self.current_process().expect("the peer responds");
        send_signal(old, Signal::USR2);
        wait_until("the new process", || {
            self.current_process().is_some_and(|process| process != old)
        });
    }

    /// Returns the id of the process that responds at the API.
    fn current_process(&self) -> Option<u64> {
        let response = self.peer.try_send("/api/v1/restart").ok()?;
        serde_json::from_slice::<Value>(&response.body).ok()?["process"].as_u64()
    }

    /// Asserts that some process has locked the data folder.
    #[track_caller]
    fn assert_data_in_use(&self) {
        assert!(
            DataFolder::open_and_lock(&self.folder.path().join("state")).is_err(),
            "no process uses the data folder"
        );
    }
}

impl Drop for RestartingPeer {
    fn drop(&mut self) {
        // The first process ends with the test, and the one that has replaced it does not.
        if let Some(process) = self
            .current_process()
            .filter(|process| *process != u64::from(self.peer.pid()))
        {
            kill(process);
        }
    }
}

fn kill(process: u64) {
    send_signal(process, Signal::KILL);
}

fn send_signal(process: u64, signal: Signal) {
    let process = i32::try_from(process)
        .ok()
        .and_then(Pid::from_raw)
        .expect("the id of a process");
    // It may have ended.
    let _ = kill_process(process, signal);
}

/// Sends requests over HTTP/2 one after the other, and connects again when the server has announced the end of the
/// connection.
struct Http2Requests {
    to: SocketAddr,
    client: Http2,
    count: usize,
}

impl Http2Requests {
    fn new(to: SocketAddr) -> Self {
        Self {
            to,
            client: Http2::connect(to),
            count: 0,
        }
    }

    #[track_caller]
    fn send(&mut self) {
        let client = &self.client;
        let sent = client.run(async {
            let mut sender = client.sender().ready().await.ok()?;
            Some(sender.send_request(get("/"), true).ok()?.0)
        });
        let Some(response) = sent else {
            self.client = Http2::connect(self.to);
            return;
        };
        let response = client.run(async { whole(response.await?).await });
        // The client announced that it had seen the first GOAWAY before it sent this request. The peer has not
        // processed it, and clients send such requests again (RFC 9113, section 6.8).
        if response
            .as_ref()
            .is_err_and(|error| error.is_go_away() && error.reason() == Some(Reason::NO_ERROR))
        {
            self.client = Http2::connect(self.to);
            self.send();
            return;
        }
        assert_eq!(
            response
                .map(|response| response.status)
                .map_err(|error| error.to_string()),
            Ok(200)
        );
        self.count += 1;
    }
}

/// Opens a connection that the node echoes, as with a WebSocket.
fn open_tunnel(to: SocketAddr) -> RawClient {
    let mut tunnel = RawClient::connect(to);
    assert_eq!(
        WebSocket::handshake(&mut tunnel, "/upgrade", "").map(|response| response.status),
        Ok(101)
    );
    tunnel
}

#[track_caller]
fn assert_open(tunnel: &mut RawClient) {
    tunnel.send("hello").expect("the tunnel is open");
    assert_eq!(tunnel.bytes(5), Ok(b"hello".to_vec()));
}

/// Restarts a peer several times, one `interval` after the other, while clients send `rate` requests a second. Each
/// restart begins with a new WebSocket and a new download, and both last for the time `long`. The last restart is an
/// upgrade.
fn restart_under_load(restarts: u32, interval: Duration, rate: u32, long: Duration) {
    let node = TestNode::start("a");
    let parts = u64::try_from(long.as_millis()).expect("the time is short") / 100;
    let download = NodeResponse::Pattern {
        status: 200,
        fields: Vec::new(),
        bytes: parts * PART_BYTES,
        chunked: false,
        pause_ms: 100,
    };
    node.set_behavior("/download", download);
    let mut peer = RestartingPeer::start(&node, &["drain = \"90s\""]);
    let address = peer.address();
    let load = Load::start(&Plan::get(address, rate));
    let mut http2 = Http2Requests::new(address);
    let (mut tunnels, mut downloads) = (Vec::new(), Vec::new());
    let began = sys::now();
    for number in 0..restarts {
        pause_until(began + interval * number);
        tunnels.push((sys::now(), open_tunnel(address)));
        downloads.push(thread::spawn(move || {
            RawClient::connect(address).get("/download").body.len()
        }));
        // The kernel distributes connections over the sockets of all workers, whatever their number is now.
        peer.write_settings(["workers = 1", "workers = 3", "workers = 2"][number as usize % 3]);
        let before = peer.current_process();
        thread::scope(|scope| {
            let restart = scope.spawn(|| {
                if number + 1 == restarts {
                    return peer.upgrade();
                }
                let output = peer.restart();
                assert!(output.status.success(), "{output:?}");
            });
            while !restart.is_finished() {
                http2.send();
            }
            restart.join().expect("the restart succeeds");
        });
        assert_ne!(peer.current_process(), before);
        assert!(
            procfs::children(peer.peer.pid()).is_empty(),
            "systemd must be able to adopt the new process"
        );
        peer.assert_data_in_use();
        tunnels.iter_mut().for_each(|(_, tunnel)| assert_open(tunnel));
        tunnels.retain(|(opened, _)| opened.elapsed() < long);
    }
    for (opened, mut tunnel) in tunnels {
        pause_until(opened + long);
        assert_open(&mut tunnel);
    }
    let received: Vec<u64> = downloads
        .into_iter()
        .map(|download| download.join().expect("a download does not panic") as u64)
        .collect();
    assert!(
        received.iter().all(|bytes| *bytes == parts * PART_BYTES),
        "{received:?}"
    );
    let outcomes = load.stop();
    assert_eq!(failures(&outcomes, 10), [""; 0]);
    report::line(&format!(
        "{} requests, {} over HTTP/2, {restarts} restarts",
        outcomes.len(),
        http2.count
    ));
    assert!(
        peer.peer.process().wait(WAIT_TIMEOUT).success(),
        "the first process has finished its requests"
    );
}

#[test]
#[ignore = "system: creates load"]
fn clients_do_not_notice_that_a_peer_restarts() {
    let second = Duration::from_secs(1);
    match is_soak() {
        true => restart_under_load(21, 5 * second, 1_000, 60 * second),
        false => restart_under_load(3, second, 200, 4 * second),
    }
}

#[test]
fn a_peer_whose_new_process_fails_goes_on() {
    let node = TestNode::start("a");
    let mut peer = RestartingPeer::start(&node, &[]);
    let load = Load::start(&Plan::get(peer.address(), 100));
    let own = Some(u64::from(peer.peer.pid()));
    let assert_fails = |peer: &RestartingPeer, reason: &str| {
        let output = peer.restart();
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        assert!(output.err.contains("the old process goes on") || output.err.contains("The old process goes on"));
        assert!(output.err.contains(reason), "{reason}: {output:?}");
        assert_eq!(peer.current_process(), own);
        peer.assert_data_in_use();
    };

    fs::remove_file(&peer.program).unwrap();
    assert_fails(&peer, "cannot start");
    peer.replace_program("exit 3");
    assert_fails(&peer, "ended early");
    peer.replace_program("exec sleep 60");
    assert_fails(&peer, "did not respond");
    peer.restore_program();
    peer.write_settings("workers = \"many\"");
    assert_fails(&peer, "workers");

    let mut tunnel = open_tunnel(peer.address());
    // The new process notices this only when the old one has released its own data folder.
    let other = peer.folder.path().join("other");
    let in_use = DataFolder::open_and_lock(&other).unwrap();
    let settings = Settings::one("web", "http", [node.address()]).peer_line(format!("data_dir = {other:?}"));
    write_settings(peer.peer.process().folder(), &settings.evenkeel_toml());
    assert_fails(&peer, "in use");
    drop(in_use);

    peer.write_settings("workers = 1");
    let output = peer.restart();
    assert!(output.status.success(), "{output:?}");
    assert_ne!(peer.current_process(), own);
    assert_eq!(failures(&load.stop(), 5), [""; 0]);
    // The old process ends when the last connection has, also one from before a failed restart.
    pause(Duration::from_secs(1));
    assert_open(&mut tunnel);
    drop(tunnel);
    assert!(peer.peer.process().wait(WAIT_TIMEOUT).success());
}

#[test]
fn a_drain_waits_for_requests_of_the_old_process() {
    let node = TestNode::start("a");
    let peer = RestartingPeer::start(&node, &[]);
    let api = peer.peer.api().to_string();
    let in_flight = || peer.peer.json("/api/v1/nodes/web-1")["in_flight"].clone();
    let mut upload = RawClient::connect(peer.address());
    upload
        .send("POST /digest HTTP/1.1\r\nHost: test\r\nTransfer-Encoding: chunked\r\nIncremental: ?1\r\n\r\n5\r\nhell")
        .unwrap();
    wait_until("the upload", || in_flight() == 1);
    let output = peer.restart();
    assert!(output.status.success(), "{output:?}");
    wait_until("the report of the old process", || in_flight() == 1);
    wait_until("a leader", || {
        evenkeel(&["leader", "--api", &api], &[]).out.starts_with("Leader: ")
    });
    let output = thread::scope(|scope| {
        let drain = scope.spawn(|| evenkeel(&["drain", "web-1", "--api", &api], &[]));
        wait_until("the drain", || {
            peer.peer.json("/api/v1/nodes/web-1")["state"]["admin"] == "draining"
        });
        pause(Duration::from_secs(2));
        assert!(!drain.is_finished(), "the command waits for the upload");
        upload.send("o\r\n0\r\n\r\n").unwrap();
        assert_eq!(upload.read_response("POST").unwrap().status, 200);
        drain.join().expect("the command runs")
    });
    assert!(
        output.status.success() && output.out.contains("is drained on every peer"),
        "{output:?}"
    );
}

#[test]
fn logs_that_are_rotated_during_a_restart_are_reopened() {
    let node = TestNode::start("a");
    // It responds to no health check, so the new process needs a second until it accepts connections.
    let silent_node = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("access.log");
    let settings = Settings::one("web", "http", [node.address()])
        .listener_line(format!("access_log = {{ to = \"file:{}\" }}", file.display()))
        .serve("http", Pool::new("silent").nodes([silent_node.local_addr().unwrap()]));
    let peer = RestartingPeer::start_with(settings);
    let output = thread::scope(|scope| {
        let restart = scope.spawn(|| peer.restart());
        // The new process has opened the file by then, and signals still go to the old one.
        wait_until("the new process", || {
            peer.peer.log().contains("takes the place of this one")
        });
        fs::rename(&file, folder.path().join("access.log.1")).unwrap();
        send_signal(peer.peer.pid().into(), Signal::USR1);
        restart.join().expect("the command runs")
    });
    assert!(output.status.success(), "{output:?}");
    assert_eq!(RawClient::connect(peer.address()).get("/after").status, 200);
    wait_until("a line in the new file", || {
        fs::read_to_string(&file).is_ok_and(|text| text.contains("/after"))
    });
}

#[test]
fn a_reload_during_a_restart_reaches_the_new_process() {
    // It responds to no health check, so the new process needs a second until it accepts connections.
    let silent_node = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let pool = Pool::new("silent").nodes([silent_node.local_addr().unwrap()]);
    let peer = RestartingPeer::start_with(Settings::default().serve("http", pool));
    let output = thread::scope(|scope| {
        let restart = scope.spawn(|| peer.restart());
        // The new process has read its settings by then, and signals still go to the old one.
        wait_until("the new process", || {
            peer.peer.log().contains("takes the place of this one")
        });
        send_signal(peer.peer.pid().into(), Signal::HUP);
        restart.join().expect("the command runs")
    });
    assert!(output.status.success(), "{output:?}");
    wait_until("the reload", || peer.peer.log().contains("Settings reloaded"));
}

/// The new processes of peers, which do not end with the test by themselves.
#[derive(Default)]
struct NewProcesses(Vec<u64>);

impl Drop for NewProcesses {
    fn drop(&mut self) {
        self.0.iter().copied().for_each(kill);
    }
}

#[test]
fn a_signal_to_a_starting_peer_restarts_it_when_it_is_ready() {
    // It responds to no health check, so the peer needs a second until it accepts connections.
    let silent_node = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let pool = Pool::new("silent").nodes([silent_node.local_addr().unwrap()]);
    let folder = tempfile::tempdir().unwrap();
    let file = write_settings(folder.path(), &Settings::default().serve("http", pool).evenkeel_toml());
    let spawn = Spawn::new("evenkeel", &binary::evenkeel(), Signal::KILL)
        .arg("run")
        .arg("--config")
        .arg(file);
    let mut peer = spawn.start(folder);
    peer.wait_log("the address of the API", WAIT_TIMEOUT, |log| {
        log.contains("\napi ").then_some(())
    });
    peer.signal(Signal::USR2);
    let process = peer.wait_log("the new process", WAIT_TIMEOUT, |log| {
        let (_, rest) = log.split_once("takes the place of this one process=")?;
        rest.split_once('\n')?.0.parse().ok()
    });
    let _process = NewProcesses(vec![process]);
    peer.wait_log("its first connection", WAIT_TIMEOUT, |log| {
        log.contains("The new process accepts connections").then_some(())
    });
}

#[test]
fn a_peer_that_shuts_down_rejects_a_restart_at_once() {
    let node = TestNode::start("a");
    let peer = RestartingPeer::start(&node, &[]);
    let tunnel = open_tunnel(peer.address());
    send_signal(peer.peer.pid().into(), Signal::TERM);
    wait_until("the shutdown", || peer.peer.log().contains("Shutting down"));
    let output = peer.restart();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(output.err.contains("Cannot restart this peer"), "{output:?}");
    drop(tunnel);
}

#[test]
fn a_restart_succeeds_when_the_api_gets_another_port() {
    let node = TestNode::start("a");
    let mut peer = RestartingPeer::start(&node, &[]);
    let address = ports::free();
    let [old, new] = ["127.0.0.1:0", &address.to_string()].map(|listen| {
        format!(
            r#"[api]
listen = "{listen}""#
        )
    });
    let text = peer.settings.evenkeel_toml().replace(&old, &new);
    write_settings(peer.peer.process().folder(), &text);
    let output = peer.restart();
    // The first line is `Process 2214 has checked its settings`.
    let process = output.err.split_whitespace().nth(1).and_then(|id| id.parse().ok());
    let _process = NewProcesses(process.into_iter().collect());
    assert!(output.status.success(), "{output:?}");
    assert!(
        output.out.contains(&format!("has changed to http://{address}\n")),
        "{output:?}"
    );
    let status = evenkeel(&["status", "--api", &address.to_string()], &[]);
    assert!(status.status.success(), "{status:?}");
}

#[test]
#[ignore = "system: needs root"]
fn peers_restart_one_after_the_other() {
    let cluster = Cluster::start(Shape {
        peers: 3,
        nodes: 1,
        preset: "lan",
        health: None,
    });
    cluster.wait_for_leader(&[0, 1, 2]);
    let mut processes = NewProcesses::default();
    let is_restarted = |peer: usize, begun: &ApiResponse| {
        let status = cluster
            .api(peer)
            .request(&Request::get("/api/v1/restart"), WAIT_TIMEOUT);
        status.is_ok_and(|now| now.json["process"] == begun.json["new_process"] && now.json["restarting"] == false)
    };

    // Of two requests at the same moment, one has to wait.
    let apis = [0, 1].map(|peer| cluster.api(peer));
    let responses = thread::scope(|scope| {
        let requests = apis.map(|api| scope.spawn(move || api.request(&restart(), WAIT_TIMEOUT)));
        requests.map(|request| request.join().unwrap().expect("the API responds"))
    });
    processes.0.extend(
        responses
            .iter()
            .filter_map(|response| response.json["new_process"].as_u64()),
    );
    let [first, second] = if responses[0].status == 202 { [0, 1] } else { [1, 0] };
    assert_eq!(
        (responses[first].status, responses[second].status),
        (202, 409),
        "{responses:?}"
    );
    assert_eq!(responses[second].json["error"]["code"], "peer_restarting");

    let (response, _) = wait_for("the turn of the second peer", WAIT_TIMEOUT, || {
        let response = cluster.send(second, &restart());
        processes.0.extend(response.json["new_process"].as_u64());
        (response.status == 202).then_some(response)
    });
    assert!(is_restarted(first, &responses[first]), "the first peer must be ready");
    wait_until("the restart of the second peer", || is_restarted(second, &response));
    cluster.wait_for_leader(&[0, 1, 2]);
}

fn restart() -> Request<'static> {
    Request::write("POST", "/api/v1/restart", json!({}))
}
