//! Tests of the file for Docker Compose, and of the dashboard in containers.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use cluster_tests::docker::Engine;
use cluster_tests::package::{Cleanup, SOURCE, own_name, package};
use cluster_tests::raw::get_once;
use cluster_tests::wait::{WAIT_TIMEOUT, pause, wait_for, wait_until};
use cluster_tests::{need, ports, report};
use serde_json::Value;

use super::peer_states;

/// Time between two requests of a client.
const REQUEST_EVERY: Duration = Duration::from_millis(10);
/// Time limit of a command. Votes go to volumes on the disk on which other tests unpack whole systems.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

/// A project of docker-compose.
struct Compose {
    program: PathBuf,
    /// Ports at which the peers accept requests.
    ports: [u16; 3],
    dashboard_port: u16,
    project: String,
    image: String,
}

impl Compose {
    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command
            .current_dir(Path::new(SOURCE).join("deploy/container"))
            .env("EVENKEEL_IMAGE", &self.image);
        command.envs(
            (1..)
                .zip(self.ports)
                .map(|(peer, port)| (format!("EVENKEEL_PORT_{peer}"), port.to_string())),
        );
        command.env("EVENKEEL_DASHBOARD_PORT", self.dashboard_port.to_string());
        command
            .args(["--file", "compose.yaml", "--project-name", &self.project])
            .args(arguments);
        command
    }

    #[track_caller]
    fn run(&self, arguments: &[&str]) -> String {
        let output = self.command(arguments).output().expect("docker-compose runs");
        assert!(
            output.status.success(),
            "{arguments:?}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Runs `evenkeel` in the container of a peer, until it succeeds: it fails while the peer starts.
    #[track_caller]
    fn evenkeel(&self, peer: &str, arguments: &[&str]) -> String {
        let mut command = self.command(&[&["exec", "-T", peer, "evenkeel"], arguments].concat());
        let (output, _) = wait_for(&format!("{arguments:?} to succeed at {peer}"), COMMAND_TIMEOUT, || {
            let output = command.output().expect("docker-compose runs");
            if !output.status.success() {
                report::line(&String::from_utf8_lossy(&output.stderr));
            }
            output
                .status
                .success()
                .then(|| String::from_utf8_lossy(&output.stdout).into_owned())
        });
        output
    }

    /// Stops the services one after the other. Docker 20.10 can deadlock when containers leave a network at the same
    /// time, as they do with `down`.
    fn stop_each(&self) {
        let Ok(services) = self.command(&["ps", "--services"]).output() else {
            return;
        };
        for service in String::from_utf8_lossy(&services.stdout).lines() {
            // The `down` that follows stops whatever is left.
            let _ = self.command(&["stop", service]).output();
        }
    }
}

impl Drop for Compose {
    fn drop(&mut self) {
        if thread::panicking()
            && let Ok(logs) = self
                .command(&["logs", "--no-color", "peer-1", "peer-2", "peer-3"])
                .output()
        {
            report::line(&String::from_utf8_lossy(&logs.stdout));
        }
        self.stop_each();
        let _ = self.command(&["down", "--volumes"]).output();
    }
}

/// Requests of one client, by their outcome.
#[derive(Debug, Default)]
struct Requests {
    /// Answered by the client's own peer.
    answered: AtomicUsize,
    /// Failed there, and answered by another peer.
    repeated: AtomicUsize,
    /// Failed at every peer.
    failed: AtomicUsize,
}

/// Three clients that send requests all the time, each to its own peer.
///
/// A request to a peer that is killed can fail: no other peer sees it. So each client knows the addresses of all peers
/// and repeats a failed request at the next one, as browsers do with a name that has several addresses.
struct Clients {
    requests: Arc<[Requests; 3]>,
    is_stopped: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Clients {
    fn start(ports: [u16; 3]) -> Self {
        let requests: Arc<[Requests; 3]> = Arc::default();
        let is_stopped: Arc<AtomicBool> = Arc::default();
        let client = |own: usize| {
            let (requests, is_stopped) = (Arc::clone(&requests), Arc::clone(&is_stopped));
            thread::spawn(move || {
                while !is_stopped.load(Relaxed) {
                    let attempts = ports.iter().cycle().skip(own).take(ports.len());
                    let outcome = match attempts.copied().position(is_answered) {
                        Some(0) => &requests[own].answered,
                        Some(_) => &requests[own].repeated,
                        None => &requests[own].failed,
                    };
                    outcome.fetch_add(1, Relaxed);
                    pause(REQUEST_EVERY);
                }
            })
        };
        let threads = (0..ports.len()).map(client).collect();
        Self {
            requests,
            is_stopped,
            threads,
        }
    }

    /// Waits until the clients of the first and the last peer, which are never killed, have sent 50 more requests each.
    fn wait_for_requests(&self) {
        let answered = || [0, 2].map(|client: usize| self.requests[client].answered.load(Relaxed));
        let before = answered();
        wait_until("more responses", || {
            answered().iter().zip(before).all(|(now, before)| *now >= before + 50)
        });
    }

    /// Ends the clients, and returns how many requests of each were repeated, and how many failed.
    fn stop(mut self) -> [(usize, usize); 3] {
        self.is_stopped.store(true, Relaxed);
        for client in self.threads.drain(..) {
            client.join().expect("a client does not panic");
        }
        [0, 1, 2].map(|client: usize| {
            let requests = &self.requests[client];
            (requests.repeated.load(Relaxed), requests.failed.load(Relaxed))
        })
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.is_stopped.store(true, Relaxed);
    }
}

/// Sends a request to a peer, and returns whether a node responded.
fn is_answered(port: u16) -> bool {
    let response = get_once(SocketAddr::from((Ipv4Addr::LOCALHOST, port)), "/");
    response.is_some_and(|response| response.status == 200 && response.text().starts_with("node-"))
}

#[test]
#[ignore = "system: needs docker"]
fn a_compose_cluster_serves_while_a_peer_and_a_node_are_killed() {
    let engine = Engine::here();
    let program = need::program("docker-compose");
    let image = own_name("compose");
    let mut cleanup = Cleanup::new(&engine);
    cleanup.images.push(image.clone());
    package(&["--tag", &image, "image"]);
    let ports = [(); 3].map(|()| ports::free().port());
    let compose = Compose {
        program,
        ports,
        dashboard_port: ports::free().port(),
        project: own_name("project"),
        image,
    };
    compose.run(&["up", "--detach"]);
    let peers_at = |peer: &str| peer_states(&compose.evenkeel(peer, &["peers", "--json"]));
    let states = |states: [&str; 3]| -> Vec<(String, String)> {
        (1..)
            .zip(states)
            .map(|(number, state)| (format!("peer-{number}"), state.to_owned()))
            .collect()
    };
    for peer in ["peer-1", "peer-2", "peer-3"] {
        wait_for("three peers that see each other alive", WAIT_TIMEOUT, || {
            (peers_at(peer) == states(["alive"; 3])).then_some(())
        });
    }
    for port in ports {
        wait_until("a response from a node", || is_answered(port));
    }
    let peer = compose.run(&["ps", "--quiet", "peer-1"]);
    expect_dashboard(&engine, &format!("{}:/keys", peer.trim()), compose.dashboard_port);

    // The first election needs all peers. A change shows that it is over.
    compose.evenkeel("peer-1", &["drain", "node-3"]);
    compose.evenkeel("peer-1", &["undrain", "node-3"]);

    // Requests go on before, during and after each kill.
    let clients = Clients::start(ports);
    clients.wait_for_requests();
    compose.run(&["kill", "peer-2"]);
    clients.wait_for_requests();
    wait_for("the killed peer to be marked dead", WAIT_TIMEOUT, || {
        (peers_at("peer-1") == states(["alive", "dead", "alive"])).then_some(())
    });
    compose.run(&["kill", "node-1"]);
    wait_for("the move of the killed node to its spare", COMMAND_TIMEOUT, || {
        compose
            .evenkeel("peer-1", &["nodes"])
            .contains("spare-1:9001")
            .then_some(())
    });
    clients.wait_for_requests();
    let [first, killed, last] = clients.stop();
    assert_eq!(
        [first, last],
        [(0, 0); 2],
        "requests that were repeated or failed at peers that were not killed"
    );
    assert!(killed.0 > 0, "requests were sent to the peer that was killed");
    assert_eq!(killed.1, 0, "requests that failed at every peer");

    // The second start reuses the existing cluster key.
    compose.run(&["up", "--detach"]);
    wait_for("the killed peer to be back", WAIT_TIMEOUT, || {
        (peers_at("peer-1") == states(["alive"; 3])).then_some(())
    });
    // The peers share a volume, but each has its own socket for commands.
    for peer in ["peer-1", "peer-2", "peer-3"] {
        let cluster = compose.evenkeel(peer, &["api", "/api/v1/cluster"]);
        let cluster: Value = serde_json::from_str(&cluster).expect("JSON");
        assert_eq!(cluster["peer"], peer);
    }
    replace_containers(&engine, &compose);
}

#[test]
#[ignore = "system: needs docker"]
fn the_dashboard_of_a_container_can_be_opened() {
    let engine = Engine::here();
    let (name, port) = (own_name("dashboard"), ports::free().port());
    let mut cleanup = Cleanup::new(&engine);
    cleanup.images.push(name.clone());
    package(&["--tag", &name, "image"]);
    // The volume of this container holds the files, and is removed with it.
    let setup = format!("{name}-setup");
    cleanup.containers.extend([name.clone(), setup.clone()]);
    let lines = engine.run([
        "run",
        "--name",
        &setup,
        &name,
        "dashboard-setup",
        "/var/lib/evenkeel/api",
    ]);
    let folder = tempfile::tempdir().unwrap();
    let (file, defaults) = (
        folder.path().join("evenkeel.toml"),
        Path::new(SOURCE).join("deploy/container/evenkeel.toml"),
    );
    fs::write(&file, fs::read_to_string(defaults).unwrap() + &lines).unwrap();
    let (publish, volume) = (
        format!("127.0.0.1:{port}:8080"),
        format!("{}:/etc/evenkeel/evenkeel.toml:ro", file.display()),
    );
    cleanup.start(
        &name,
        &[
            "--publish",
            &publish,
            "--volumes-from",
            &setup,
            "--volume",
            &volume,
            &name,
        ],
    );
    expect_dashboard(&engine, &format!("{name}:/var/lib/evenkeel/api"), port);
}

/// Asserts that the dashboard at a port needs a login, and accepts the password in this folder of a container.
fn expect_dashboard(engine: &Engine, files: &str, port: u16) {
    let curl = need::program("curl");
    let folder = tempfile::tempdir().expect("a temporary folder");
    for name in ["admin.password", "api.pem"] {
        engine.run([
            "cp",
            &format!("{files}/{name}"),
            folder.path().to_str().expect("a temporary folder"),
        ]);
    }
    let password = fs::read_to_string(folder.path().join("admin.password")).expect("the password was copied");
    let page = |login: &[&str]| {
        let mut command = Command::new(&curl);
        command
            .args(["--silent", "--location", "--max-time", "10", "--cacert", "api.pem"])
            .args(login);
        let output = command
            .arg(format!("https://localhost:{port}/ui/"))
            .current_dir(folder.path())
            .output();
        String::from_utf8_lossy(&output.expect("curl runs").stdout).into_owned()
    };
    wait_until("the login page", || page(&[]).contains("Log in to Evenkeel"));
    let overview = page(&["--user", &format!("admin:{}", password.trim())]);
    assert!(overview.contains("admin (admin)"), "{overview}");
}

/// Asserts that Docker starts the containers again with the machine, and that new containers keep a change.
fn replace_containers(engine: &Engine, compose: &Compose) {
    let peer = compose.run(&["ps", "--quiet", "peer-1"]);
    assert_eq!(
        engine.inspect(peer.trim())["HostConfig"]["RestartPolicy"]["Name"],
        "unless-stopped"
    );
    compose.evenkeel("peer-1", &["drain", "node-3"]);
    compose.stop_each();
    compose.run(&["down"]);
    compose.run(&["up", "--detach"]);
    wait_until("the restored drain", || {
        compose.evenkeel("peer-1", &["nodes"]).contains("draining")
    });
}
