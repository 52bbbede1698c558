//! Tests that outages are reported beside a peer of the latest release, whichever version leads.

use std::fs;
use std::time::Duration;

use cluster_tests::binary;
use cluster_tests::loopback::Loopback;
use cluster_tests::node::TestNode;
use cluster_tests::peer::{CommandOutput, Peer, evenkeel};
use cluster_tests::receiver::WebhookServer;
use cluster_tests::released_program::latest_released_program;
use cluster_tests::wait::{pause, wait_until};

/// Time after which a lasting problem has caused its notification. A warning about an outage waits 15 s.
const NOTIFIED_AFTER: Duration = Duration::from_secs(19);

#[test]
#[ignore = "soak: builds the release"]
fn soak_outages_are_reported_beside_a_peer_of_the_latest_release() {
    let old = latest_released_program();
    let new = binary::evenkeel();

    // The first peer is the only seed, and leads.
    for programs in [[&*new, &*new, &*old], [&*old, &*new, &*new]] {
        let receiver = WebhookServer::start();
        let node = TestNode::start("shop");
        let folder = tempfile::tempdir().unwrap();
        let sections = format!(
            r"
            [api]
            listen = '127.0.0.1:0'

            [[listener]]
            name = 'web'
            listen = '127.0.0.1:0'

            [[files]]
            name = 'public'
            root = {:?}

            [[webhook]]
            name = 'ops'
            url = '{}'

            [alerts]
            notify = ['ops']
            lasts_for = '5s'
            clear_after = '1s'

            [[site]]
            host = 'files.test'
            files = 'public'

            [[site]]
            host = 'shop.test'
            nodes = ['{}']
            ",
            folder.path(),
            receiver.url("/"),
            node.address()
        );
        let loopback = Loopback::new(3).with_seeds(1);
        let peers = loopback.start(&programs, &sections);
        peers.iter().for_each(Peer::wait_for_first_commit);
        wait_until_healthy(&peers);
        pause(NOTIFIED_AFTER);
        assert_eq!(notifications(&receiver), [""; 0], "different versions are no outage");

        fs::remove_dir(&folder).unwrap();
        wait_until("a new peer to name the site", || {
            run(&peers[1], "health").out.contains("files.test")
        });
        pause(NOTIFIED_AFTER);
        assert_old_and_new_peers_work(&peers);
        fs::create_dir(&folder).unwrap();
        wait_until_healthy(&peers);
        pause(NOTIFIED_AFTER);

        let expected = ["folder_missing raised", "folder_missing cleared"];
        assert_eq!(notifications(&receiver), expected);

        drop(node);
        receiver.wait("the outage of the pool", |message| {
            message.body["condition"] == "pool_down"
        });
    }
}

/// Asserts that each peer can read the alerts, and follows the catalog that stores them.
fn assert_old_and_new_peers_work(peers: &[Peer]) {
    let revision = |peer: &Peer| peer.json("/api/v1/leader")["committed_revision"].as_u64();
    wait_until("one revision", || {
        peers.iter().all(|peer| revision(peer) == revision(&peers[0]))
    });

    for peer in peers {
        assert_eq!(peer.get("/health").status, 200);
        assert_eq!(peer.get("/api/v1/alerts").status, 200);
        for command in ["sites", "peers", "events"] {
            let output = run(peer, command);
            assert!(output.status.success(), "{command}: {output:?}");
        }
    }
}

fn run(peer: &Peer, command: &str) -> CommandOutput {
    evenkeel(&[command, "--api", &peer.api().to_string()], &[])
}

#[track_caller]
fn wait_until_healthy(peers: &[Peer]) {
    wait_until("healthy peers", || {
        peers.iter().all(|peer| run(peer, "health").status.success())
    });
}

/// Returns the condition and the state of each notification.
fn notifications(receiver: &WebhookServer) -> Vec<String> {
    let messages = receiver.messages().into_iter();
    messages
        .map(|message| {
            ["condition", "state"]
                .map(|key| message.body[key].as_str().unwrap_or_default())
                .join(" ")
        })
        .collect()
}
