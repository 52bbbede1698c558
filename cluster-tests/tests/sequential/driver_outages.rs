//! Containers and other nodes that restart and swap their addresses while no driver can report it. No client may reach
//! another country.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use cluster_tests::container_engine::ContainerEngine;
use cluster_tests::loopback::Loopback;
use cluster_tests::node::TestNode;
use cluster_tests::peer::Peer;
use cluster_tests::raw::RawClient;
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{pause, wait_for, wait_until};
use cluster_tests::{binary, ports};
use serde_json::json;

const COUNTRIES: [&str; 2] = ["fr", "de"];
/// Time that a container engine needs at least to start a container after another one has ended.
const CONTAINER_START: Duration = Duration::from_millis(300);
/// Time for the leader to record containers, and for nodes to get new addresses.
const RECORDED_MAX: Duration = Duration::from_secs(30);

/// Returns the settings for nodes of two countries at these addresses.
fn sections(traffic: SocketAddr, addresses: [SocketAddr; 2]) -> String {
    let mut toml = format!(
        r#"
        [api]
        listen = "127.0.0.1:0"

        [[listener]]
        name = "exits"
        listen = "{traffic}"
        pool = "exits"

        [[pool]]
        name = "exits"
        health = {{ type = "tcp", interval = "5s" }}
        "#
    );
    for (country, address) in COUNTRIES.iter().zip(addresses) {
        toml += &format!(
            r#"
            [[pool.node]]
            id = {country:?}
            address = "{address}"
            region = {country:?}

            [[route]]
            name = {country:?}
            when = {{ host = "{country}.test" }}
            then = {{ pool = "exits", region = {country:?}, strict = true }}
            "#
        );
    }
    toml
}

/// Returns the name of the exit that serves a client of this country; `None` if the request fails.
fn find_exit(traffic: SocketAddr, country: &str) -> Option<String> {
    let request = format!("GET / HTTP/1.1\r\nHost: {country}.test\r\nConnection: close\r\n\r\n");
    let response = RawClient::try_connect(traffic).ok()?.request(&request).ok()?;
    (response.status == 200).then(|| response.text().trim().to_owned())
}

fn is_served(traffic: SocketAddr) -> bool {
    COUNTRIES
        .iter()
        .all(|country| find_exit(traffic, country).as_deref() == Some(country))
}

fn is_recorded(peer: &Peer) -> bool {
    let containers = peer.json("/api/v1/catalog")["managed"]["containers"].clone();
    COUNTRIES.iter().all(|country| containers[country]["driver"] == "exits")
}

/// Ends both nodes, and starts each at the address of the other.
fn swap(nodes: [TestNode; 2]) -> [TestNode; 2] {
    let [fr, de] = nodes.each_ref().map(TestNode::address);
    drop(nodes);
    pause(CONTAINER_START);
    [TestNode::start_at("fr", de), TestNode::start_at("de", fr)]
}

fn describe<'a>(nodes: &[TestNode; 2]) -> [(&'a str, SocketAddr); 2] {
    [("fr", nodes[0].address()), ("de", nodes[1].address())]
}

/// Only the first peer has a driver for the containers.
#[test]
#[ignore = "system: measures time"]
fn no_client_reaches_another_country_while_the_peer_with_the_driver_is_off() {
    run_beside_others(|| {
        let engine = ContainerEngine::start();
        let nodes = ["fr", "de"].map(TestNode::start);
        engine.set_containers(&describe(&nodes));
        let loopback = Loopback::new(3);
        let traffic = [ports::free(), ports::free(), ports::free()];
        let addresses = nodes.each_ref().map(TestNode::address);
        let toml = |peer: usize| {
            let driver = if peer == 0 {
                engine.driver_toml("exits")
            } else {
                String::new()
            };
            sections(traffic[peer], addresses) + &driver
        };
        let spawn = |peer: usize| loopback.spawn(peer, &binary::evenkeel(), &toml(peer));
        let spawned = [0, 1, 2].map(spawn);
        let [mut first, second, third] = spawned.map(Peer::await_ready_of);
        wait_for("the containers to be recorded", RECORDED_MAX, || {
            [&first, &second, &third].into_iter().all(is_recorded).then_some(())
        });
        wait_until("every peer to serve both countries", || {
            traffic.into_iter().all(is_served)
        });

        // The containers run on, as during an upgrade of the peer.
        first.process().kill();
        let others = [traffic[1], traffic[2]];
        for _ in 0..30 {
            assert!(
                others.into_iter().all(is_served),
                "the outage of the driver took down its nodes"
            );
            pause(Duration::from_millis(100));
        }
        // A peer that starts meanwhile relies on the other one.
        drop(third);
        let mut third = Peer::await_ready_of(spawn(2));
        wait_until("the new peer to serve both countries", || is_served(traffic[2]));

        let is_over = AtomicBool::new(false);
        thread::scope(|scope| {
            let clients: Vec<_> = (others.iter().flat_map(|peer| COUNTRIES.map(|country| (*peer, country))))
                .map(|(peer, country)| {
                    let is_over = &is_over;
                    scope.spawn(move || {
                        while !is_over.load(Relaxed) {
                            let exit = find_exit(peer, country);
                            assert!(
                                exit.as_deref().is_none_or(|exit| exit == country),
                                "{country} left from {exit:?}"
                            );
                            pause(Duration::from_millis(5));
                        }
                    })
                })
                .collect();
            let nodes = swap(nodes);
            // Longer than the interval of the checks, which both nodes pass.
            pause(Duration::from_secs(8));
            let shown = second.json("/api/v1/nodes/fr/observations").to_string();
            assert!(shown.contains("driver exits of peer p1"), "{shown}");
            third.process().kill();
            third = Peer::await_ready_of(spawn(2));
            pause(Duration::from_secs(1));

            engine.set_containers(&describe(&nodes));
            first = Peer::await_ready_of(spawn(0));
            wait_for("every peer to serve both countries again", RECORDED_MAX, || {
                traffic.into_iter().all(is_served).then_some(())
            });
            is_over.store(true, Relaxed);
            clients
                .into_iter()
                .for_each(|client| client.join().expect("no client reached another country"));
        });
        drop((first, third));
    });
}

/// The machine of a single peer restarts with all containers, and the engine responds later than the peer.
#[test]
fn a_restarted_peer_waits_for_the_engine_before_it_uses_containers() {
    let engine = ContainerEngine::start();
    let nodes = ["fr", "de"].map(TestNode::start);
    engine.set_containers(&describe(&nodes));
    let (folder, traffic) = (
        tempfile::tempdir().expect("can create a temporary folder"),
        ports::free(),
    );
    let toml = |driver: &str| {
        let peer = format!(
            r#"
            [peer]
            announce = "0s"
            data_dir = {:?}
            "#,
            folder.path().join("state")
        );
        format!(
            "{peer}{}{driver}",
            sections(traffic, nodes.each_ref().map(TestNode::address))
        )
    };
    let (with_engine, without) = (toml(&engine.driver_toml("exits")), toml(&unreachable_driver()));
    let mut peer = Peer::start_file(&with_engine, &[]);
    wait_for("the containers to be recorded", RECORDED_MAX, || {
        is_recorded(&peer).then_some(())
    });
    assert!(is_served(traffic));

    peer.process().kill();
    let nodes = swap(nodes);
    let mut peer = Peer::start_file(&without, &[]);
    for _ in 0..20 {
        assert_eq!(COUNTRIES.map(|country| find_exit(traffic, country)), [None, None]);
        pause(Duration::from_millis(50));
    }
    peer.process().kill();

    engine.set_containers(&describe(&nodes));
    let peer = Peer::start_file(&with_engine, &[]);
    wait_for("both countries to be served at the new addresses", RECORDED_MAX, || {
        is_served(traffic).then_some(())
    });
    drop(peer);
}

/// Returns the settings of the same driver, whose engine does not respond.
fn unreachable_driver() -> String {
    let engine = format!("http://{}", ports::free());
    format!(
        r#"
        [[driver]]
        name = "exits"
        type = "docker"
        image = "node"
        port = 8000
        engine = {engine:?}
        "#
    )
}

/// Prints the file with the addresses of the nodes. Without the file, the program fails, as before its network is up.
const LOCATE: &str = r#"
    input=$(cat)
    test "$input" = '{"action":"locate"}' || { echo "unexpected input: $input" >&2; exit 1; }
    cat "$NODES"
"#;

/// A machine restarts with its peer and its nodes, which an `exec` driver runs. One node gets the address of the other,
/// and that one gets an address of another network.
#[test]
fn nodes_of_a_program_are_found_at_their_new_addresses_after_a_restart_of_the_machine() {
    let (folder, traffic) = (
        tempfile::tempdir().expect("can create a temporary folder"),
        ports::free(),
    );
    let list = folder.path().join("nodes.json");
    let write_list = |nodes: &[TestNode; 2]| {
        let nodes: BTreeMap<&str, SocketAddr> = describe(nodes).into();
        let text = json!({ "nodes": nodes }).to_string();
        std::fs::write(&list, text).expect("can write to the temporary folder");
    };
    let nodes = ["fr", "de"].map(TestNode::start);
    let [fr, de] = nodes.each_ref().map(TestNode::address);
    write_list(&nodes);
    let toml = format!(
        r#"
        [peer]
        announce = "0s"
        data_dir = {:?}
        {}

        [[driver]]
        name = "exits"
        type = "exec"
        command = ["/bin/sh", "-c", {LOCATE:?}]
        environment = {{ NODES = {list:?} }}
        locates = true
        "#,
        folder.path().join("state"),
        sections(traffic, [fr, de])
    );
    let mut peer = Peer::start_file(&toml, &[]);
    wait_for("the addresses of the nodes to be recorded", RECORDED_MAX, || {
        is_recorded(&peer).then_some(())
    });
    assert!(is_served(traffic));

    peer.process().kill();
    drop(nodes);
    std::fs::remove_file(&list).expect("the program has a list");
    let nodes = [
        TestNode::start_at("fr", SocketAddr::new(Ipv4Addr::new(127, 0, 0, 2).into(), de.port())),
        TestNode::start_at("de", fr),
    ];
    let peer = Peer::start_file(&toml, &[]);
    for _ in 0..40 {
        assert_eq!(COUNTRIES.map(|country| find_exit(traffic, country)), [None, None]);
        pause(Duration::from_millis(50));
    }
    write_list(&nodes);
    wait_for("both countries to be served at the new addresses", RECORDED_MAX, || {
        let exits = COUNTRIES.map(|country| find_exit(traffic, country));
        for (exit, country) in exits.iter().zip(COUNTRIES) {
            assert!(
                exit.as_deref().is_none_or(|exit| exit == country),
                "{country} left from {exit:?}"
            );
        }
        exits.iter().all(Option::is_some).then_some(())
    });
    drop(peer);
}
