//! A single peer finds the address of each container of a real engine, wherever the peer runs.

use std::path::Path;

use cluster_tests::host_engine::{EngineKind, HostEngine, IMAGE};
use cluster_tests::network::{self, Network};
use cluster_tests::peer::Peer;
use cluster_tests::raw::RawClient;
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::wait_until;

const PORT_LABEL: &str = "--label=evenkeel.port=8000";

/// Starts a container that listens on a port.
fn run(engine: &HostEngine, name: &str, port: u16, options: &[&str]) {
    let node = [IMAGE, "--listen", &format!("0.0.0.0:{port}")];
    engine.run(&[&["run", "--detach", "--name", name], options, &node].concat());
}

/// Starts a container that claims the host with its name.
fn run_app(engine: &HostEngine, name: &str, options: &[&str]) {
    run(
        engine,
        name,
        8_000,
        &[&[&*format!("--label=evenkeel.host={name}.example.net")], options].concat(),
    );
}

/// Starts a peer in the network namespace of this thread.
fn start_peer(folder: &Path) -> Peer {
    let settings = format!(
        r#"
        [api]
        listen = "127.0.0.1:0"

        [[listener]]
        name = "web"
        listen = "127.0.0.1:0"
        pool = "web"

        [[pool]]
        name = "web"

        [[discover]]
        from = "docker"
        hosts = ["*.example.net"]
        engine = {:?}
        "#,
        HostEngine::socket(folder)
    );
    Peer::start_file(&settings, &[])
}

/// Returns the addresses of the instances whose containers have this name.
fn addresses(peer: &Peer, name: &str) -> Vec<String> {
    let list = peer.json("/api/v1/instances");
    let instances = list["items"].as_array().into_iter().flatten();
    let named = instances.filter(|of| of["id"].as_str().is_some_and(|id| id.starts_with(name)));
    named
        .map(|of| of["address"].as_str().unwrap_or_default().to_owned())
        .collect()
}

/// Waits until the only container with this name responds through the peer, at an address with this beginning.
#[track_caller]
fn wait_for_app(peer: &Peer, name: &str, address: &str) {
    let request = format!("GET / HTTP/1.1\r\nHost: {name}.example.net\r\n\r\n");
    wait_until(&format!("{name} at {address}"), || {
        matches!(&addresses(peer, name)[..], [only] if only.starts_with(address))
            && RawClient::connect(peer.listener("web"))
                .request(&request)
                .is_ok_and(|response| response.status == 200)
    });
}

fn find_addresses(kind: EngineKind) {
    let (hosts, folder) = (Network::of(2), tempfile::tempdir().expect("a temporary folder"));
    let folder = folder.path();
    let engine = HostEngine::start(kind, hosts.host(0), folder.to_owned());
    engine.run(&["network", "create", "--internal", "--subnet=10.91.0.0/24", "database"]);
    engine.run(&["network", "create", "--subnet=10.92.0.0/24", "front"]);
    run(&engine, "tunnel", 9_000, &["--network=front", "--ip=10.92.0.50"]);
    run(&engine, "balancer", 9_000, &["--network=front"]);
    run_app(&engine, "films", &["--network=container:tunnel", PORT_LABEL]);
    // The port is the one that the image exposes.
    run_app(&engine, "forum", &["--network=front"]);
    engine.run(&["network", "connect", "database", "forum"]);
    let job = [
        "--label=evenkeel.host=forum.example.net",
        "--label=com.docker.compose.oneoff=True",
        "--network=front",
    ];
    run(&engine, "forum-migration", 8_000, &job);

    // A peer in a container.
    let pid = engine.run(&["inspect", "--format={{.State.Pid}}", "balancer"]);
    hosts.host(0).within(|| {
        network::enter(Path::new(&format!("/proc/{}/ns/net", pid.trim())));
        let peer = start_peer(folder);
        wait_for_app(&peer, "forum", "10.92.0.");
        wait_for_app(&peer, "films", "10.92.0.50:8000");
    });

    // A peer that reaches no network of the engine, as with a rootless one.
    let published = format!("{}:8123", hosts.host(0).address());
    run_app(&engine, "photos", &[&format!("--publish={published}:8000")]);
    hosts
        .host(1)
        .within(|| wait_for_app(&start_peer(folder), "photos", &published));

    // A peer on the machine.
    run_app(
        &engine,
        "mail",
        &["--network=front", "--health-cmd=test -e /ready", "--health-interval=1s"],
    );
    run_app(&engine, "printer", &["--network=host", PORT_LABEL]);
    hosts.host(0).within(|| {
        let peer = start_peer(folder);
        wait_for_app(&peer, "printer", "127.0.0.1:8000");
        assert_eq!(
            addresses(&peer, "mail"),
            [""; 0],
            "its own health check has not succeeded"
        );
        engine.run(&["exec", "mail", "/bin/sh", "-c", ": > /ready"]);
        if kind == EngineKind::Podman {
            // It leaves the timers of health checks to systemd.
            engine.run(&["healthcheck", "run", "mail"]);
        }
        wait_for_app(&peer, "mail", "10.92.0.");
    });
}

#[test]
#[ignore = "system: needs root"]
fn each_container_of_docker_is_used_at_the_address_that_the_peer_reaches() {
    run_beside_others(|| {
        find_addresses(EngineKind::Docker);
    });
}

#[test]
#[ignore = "system: needs root"]
fn each_container_of_podman_is_used_at_the_address_that_the_peer_reaches() {
    run_beside_others(|| {
        find_addresses(EngineKind::Podman);
    });
}
