//! A peer at home opens only the addresses in its `carry_to` to the cluster.

use std::fs;

use cluster_tests::loopback::Loopback;
use cluster_tests::node::TestNode;
use cluster_tests::peer::{Peer, evenkeel};
use cluster_tests::raw::get_once;
use cluster_tests::wait::wait_until;
use cluster_tests::{binary, ports};

/// Starts a public peer with a listener for the pool `app`, and a peer at home that may connect only to `permitted`.
fn start(catalog: &str, permitted: &TestNode) -> (Peer, Peer, Loopback) {
    let sections = || {
        format!(
            r"
            traffic_port = {}

            [api]
            listen = '127.0.0.1:0'
            {catalog}
            ",
            ports::free().port()
        )
    };
    let listener = r"
        [[listener]]
        name = 'web'
        listen = '127.0.0.1:0'
        pool = 'app'
        ";

    let cluster = Loopback::new(2).with_members(&[("vps", "eu"), ("attic", "home")]);
    let public = cluster.spawn(0, &binary::evenkeel(), &(sections() + listener));
    let cluster = cluster.with_peer_lines(format!("carry_to = ['{}']\n", permitted.address()).leak());
    let home = cluster.spawn(1, &binary::evenkeel(), &sections());

    (Peer::await_ready_of(public), Peer::await_ready_of(home), cluster)
}

fn pool_at_home(name: &str, node: &TestNode) -> String {
    format!(
        r"
        [[pool]]
        name = '{name}'
        health = {{ type = 'http', interval = '1s' }}
        speed_test.way = 'direct'
        node = [{{ id = '{name}', address = '{}', region = 'home' }}]
        ",
        node.address()
    )
}

fn has_verdict(peer: &Peer, node: &str, verdict: &str) -> bool {
    peer.json(&format!("/api/v1/nodes/{node}"))["state"]["verdict"] == verdict
}

/// Runs a command at a peer, and returns all that it has printed.
fn run(peer: &Peer, arguments: &[&str]) -> String {
    let output = evenkeel(arguments, &[("EVENKEEL_API", &peer.api().to_string())]);
    output.out + &output.err
}

#[test]
fn checks_and_speed_tests_stay_within_carry_to_and_follow_its_changes() {
    let [app, camera] = ["app", "camera"].map(TestNode::start);
    let pools = pool_at_home("app", &app) + &pool_at_home("camera", &camera);
    let (public, mut home, _cluster) = start(
        &format!(
            r"
            [[region]]
            name = 'home'
            private = true
            {pools}
            "
        ),
        &app,
    );
    let is_served = || get_once(public.listener("web"), "/").is_some_and(|response| response.status == 200);
    wait_until("the permitted node", is_served);
    home.wait_for_first_commit();

    let refusal = format!("{} is not in carry_to of peer attic", camera.address());
    for command in [["check-node", "camera"].as_slice(), &["speed-test", "run", "camera"]] {
        let printed = run(&home, command);
        assert!(printed.contains(&refusal), "{printed}");
    }
    for peer in [&public, &home] {
        wait_until("the advice", || {
            run(peer, &["health"]).contains("Peer attic checks only what `carry_to`")
        });
        assert!(has_verdict(peer, "camera", "unknown"));
    }
    assert_eq!(camera.seen().connections, 0);

    let printed = run(&home, &["certificates", "check", "camera.localhost"]);
    assert!(printed.contains("Use a machine that has listeners"), "{printed}");

    let file = home.process().folder().join("evenkeel.toml");
    let [before, after] = [&app, &camera].map(|node| format!("carry_to = ['{}']", node.address()));
    fs::write(&file, fs::read_to_string(&file).unwrap().replace(&before, &after)).unwrap();
    wait_until("the new permission", || has_verdict(&public, "camera", "up"));
    wait_until("the end of the old permission", || !is_served());

    fs::write(
        &file,
        fs::read_to_string(&file).unwrap().replace(&after, "carry_to = []"),
    )
    .unwrap();
    wait_until("an empty list to permit nothing", || {
        run(&home, &["check-node", "camera"]).contains(&refusal)
    });
}

#[test]
fn another_peer_checks_a_node_that_the_peer_of_its_region_may_not_check() {
    let [app, other] = ["app", "other"].map(TestNode::start);
    let (public, home, _cluster) = start(&pool_at_home("app", &app), &other);
    wait_until("the vote of the public peer", || has_verdict(&home, "app", "up"));

    drop(app);
    wait_until("the failure", || {
        has_verdict(&home, "app", "down") && has_verdict(&public, "app", "down")
    });
}
