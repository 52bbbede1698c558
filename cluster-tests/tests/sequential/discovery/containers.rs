//! Containers with labels, on two peers with a real engine each.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster_tests::cluster::{Cluster, ClusterOptions};
use cluster_tests::host_engine::{EngineKind, HostEngine, IMAGE};
use cluster_tests::load::{Load, failures};
use cluster_tests::report;
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{pause, wait_until};

use super::{file, get, items, nodes_text, start_cluster, start_load, wait_for_nodes};

const WIKI: &str = "wiki.example.com";

fn settings(peer: usize) -> String {
    let engine = HostEngine::socket(&file(&peer.to_string()));
    format!(
        r#"
        [[discover]]
        from = "docker"
        hosts = ["*.example.com"]
        engine = {engine:?}
        "#
    )
}

/// Starts a container of a service, which claims a host.
fn run(engine: &HostEngine, name: &str, host: &str, options: &[&str]) {
    let service = name.split('-').next().unwrap_or(name);
    let labels = [
        format!("host={host}"),
        format!("service={service}"),
        "port=8000".to_owned(),
    ];
    let labels = labels.map(|label| format!("--label=evenkeel.{label}"));
    let start = ["run", "--detach", "--restart=unless-stopped", "--name", name];
    // All peers must learn of a stop in this time. Podman has no event for it, which takes up to a second.
    let node = [IMAGE, "--name", name, "--listen", "0.0.0.0:8000", "--finish-ms", "4000"];
    engine.run(&[&start, &labels.each_ref().map(String::as_str)[..], options, &node].concat());
}

/// Waits until the latest requests of each load have reached exactly these containers.
#[track_caller]
fn wait_for_traffic(loads: &[Load], expected: &[&str]) {
    let expected: BTreeSet<&str> = expected.iter().copied().collect();
    let reaches = |load: &Load| {
        load.inspect(|all| {
            all.iter()
                .rev()
                .take(60)
                .filter_map(|of| of.node())
                .collect::<BTreeSet<_>>()
                == expected
        })
    };
    wait_until(&format!("traffic to {expected:?}"), || loads.iter().all(reaches));
}

fn refusals(cluster: &Cluster, peer: usize) -> Vec<String> {
    let instances = items(cluster, peer, "/api/v1/instances");
    instances
        .iter()
        .filter_map(|instance| instance["refusal"].as_str().map(str::to_owned))
        .collect()
}

#[test]
#[ignore = "system: needs root"]
fn containers_of_two_docker_engines_get_traffic_while_they_run() {
    run_beside_others(|| {
        follow_containers(EngineKind::Docker);
    });
}

#[test]
#[ignore = "system: needs root"]
fn containers_of_two_podman_engines_get_traffic_while_they_run() {
    run_beside_others(|| {
        follow_containers(EngineKind::Podman);
    });
}

#[test]
#[ignore = "system: needs root"]
fn other_peers_reach_a_container_without_a_published_port_through_its_peer() {
    run_beside_others(|| {
        let sections = |peer| {
            if peer == 0 {
                settings(peer) + "through_peer = true\n"
            } else {
                String::new()
            }
        };
        let cluster = start_cluster(
            2,
            ClusterOptions {
                sections: Some(sections),
                ..ClusterOptions::default()
            },
        );
        let engine = HostEngine::start(EngineKind::Docker, cluster.network().host(0), file("0"));
        run(&engine, "wiki-1", WIKI, &[]);
        wait_until("the path", || {
            get(&cluster, 1, "/", &format!("Host: {WIKI}")).text() == "wiki-1\n"
        });
        let loads = [0, 1].map(|peer| start_load(&cluster, peer, WIKI));
        run(&engine, "wiki-2", WIKI, &[]);
        wait_for_traffic(&loads, &["wiki-1", "wiki-2"]);
        engine.run(&["stop", "wiki-1"]);
        wait_for_traffic(&loads, &["wiki-2"]);
        assert_eq!(failures(&loads.map(Load::stop).concat(), 5), [""; 0]);
        assert_eq!(refusals(&cluster, 1), [""; 0]);
    });
}

fn follow_containers(kind: EngineKind) {
    let catalog = r#"
        [[pool]]
        name = "wiki.example.com"
        strategy = "round_robin"
        slow_start = "0s"
        health = { type = "http", interval = "250ms" }

        [[route]]
        name = "others"
        priority = 65535
        then = { answer = { status = 404 } }
        "#;
    let options = ClusterOptions {
        sections: Some(settings),
        catalog,
        ..ClusterOptions::default()
    };
    let cluster = start_cluster(2, options);
    let start = |peer| HostEngine::start(kind, cluster.network().host(peer), file(&peer.to_string()));
    let (first, mut second) = (start(0), start(1));

    run(&first, "wiki-1", WIKI, &["--publish=8000"]);
    let took = wait_for_nodes(&cluster, &[0, 1], 1);
    report::figure(
        &format!("from `run` until a container of {kind:?} is up at both peers"),
        format_args!("{took:.2?}"),
    );
    // The other peer reported that problem until its first check passed, and its next report is on the way.
    wait_until("the end of the pool's problem", || {
        let problems = cluster.json(0, "/api/v1/problems").to_string();
        !problems.contains("pool_without_usable_nodes")
    });
    let loads = [0, 1].map(|peer| start_load(&cluster, peer, WIKI));
    for (engine, name) in [
        (&first, "wiki-2"),
        (&first, "wiki-3"),
        (&second, "wiki-4"),
        (&second, "wiki-5"),
    ] {
        run(engine, name, WIKI, &["--publish=8000"]);
    }
    wait_for_traffic(&loads, &["wiki-1", "wiki-2", "wiki-3", "wiki-4", "wiki-5"]);

    // Creation times are whole seconds.
    pause(Duration::from_secs(1));
    run(&second, "blog-1", WIKI, &["--publish=8000"]);
    run(&second, "bank-1", "bank.example.org", &["--publish=8000"]);
    run(&second, "notes-1", "notes.example.com", &[]);
    wait_until("the reasons", || {
        [0, 1].map(|peer| refusals(&cluster, peer).len()) == [3, 2]
    });
    for (peer, expected) in [
        (0, "was created earlier and has the host wiki.example.com"),
        (1, "was created earlier and has the host wiki.example.com"),
        (0, "bank.example.org is not in `hosts`"),
        (0, "only peer p2 can reach it"),
        (1, "docker at p2, only for this peer"),
    ] {
        let text = nodes_text(&cluster, peer);
        assert!(text.contains(expected), "{expected} is not in\n{text}");
    }
    wait_until("the local container", || {
        get(&cluster, 1, "/", "Host: notes.example.com").status == 200
    });
    for (peer, host, status) in [(0, "notes.example.com", 503), (1, "bank.example.org", 404)] {
        assert_eq!(
            get(&cluster, peer, "/", &format!("Host: {host}")).status,
            status,
            "{host}"
        );
    }

    first.run(&["kill", "--signal=WINCH", "wiki-3"]);
    first.run(&["stop", "wiki-1"]);
    wait_for_traffic(&loads, &["wiki-2", "wiki-3", "wiki-4", "wiki-5"]);
    second.restart();
    wait_for_nodes(&cluster, &[0], 4);
    let count = loads[0].count();
    wait_until("requests after the restart", || loads[0].count() > count + 60);
    wait_for_traffic(&loads, &["wiki-2", "wiki-3", "wiki-4", "wiki-5"]);
    let outcomes = loads.map(Load::stop).concat();
    assert_eq!(failures(&outcomes, 5), [""; 0]);
    assert!(
        outcomes
            .iter()
            .all(|outcome| outcome.node().is_some_and(|node| node.starts_with("wiki")))
    );
    report::figure(
        "requests during starts, a stop and a restart of an engine, none failed",
        outcomes.len(),
    );

    // Versions of an image are one service, also after the tag has moved and the list has only the id of one.
    first.run(&["tag", IMAGE, "shop"]);
    let shop = |name| {
        let labels = ["--label=evenkeel.host=shop.example.com", "--label=evenkeel.port=8000"];
        first.run(
            &[
                &["run", "--detach", "--name", name],
                &labels[..],
                &["shop", "--listen", "0.0.0.0:8000"],
            ]
            .concat(),
        );
    };
    shop("shop-old");
    first.run(&["commit", "--pause=false", "shop-old", "shop"]);
    shop("shop-new");
    wait_for_nodes(&cluster, &[0], 6);

    let loads = [0, 1].map(|peer| start_load(&cluster, peer, WIKI));
    wait_for_traffic(&loads, &["wiki-2", "wiki-3", "wiki-4", "wiki-5"]);
    first.run(&["kill", "wiki-2"]);
    wait_for_traffic(&loads, &["wiki-3", "wiki-4", "wiki-5"]);
    let failed = failures(&loads.map(Load::stop).concat(), 100);
    report::figure("failed requests when a container is killed", failed.len());
    assert!(
        failed.len() <= 4,
        "only the active requests of the container fail: {failed:?}"
    );
}
