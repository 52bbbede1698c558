//! An obstacle at one peer stops neither its other settings nor other peers.

use std::net::TcpListener;

use cluster_tests::ports;
use cluster_tests::wait::wait_until;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{SharingPeers, WEB, encoding, find, is_closed, is_served, item, report, shared_port};

#[test]
fn a_busy_port_is_reported_and_stays_untried_until_the_next_apply() {
    // With an address of its own, the first peer stands for a machine on which the port is free.
    let mut cluster = SharingPeers::start(&["[[listener]]\nname = 'shop'\nlisten = '127.0.0.1:0'", WEB]);
    let busy = ports::free();
    let other = ports::free();
    let owner = TcpListener::bind(busy).unwrap();
    let mut catalog = format!("[[shared.listener]]\nname = 'shop'\nlisten = '{busy}'\npool = 'app'\n");
    catalog += &shared_port("other", other, "p2");

    // On an overloaded machine, a peer may count as silent.
    let mut applied = Value::Null;
    wait_until("the answer of the second peer", || {
        applied = cluster.apply(&catalog);
        report(&applied, "p2").is_object()
    });
    assert_eq!(
        item(&applied, "p2", "shop")["obstacle"]["cause"],
        "port_busy",
        "{applied}"
    );
    assert_eq!(item(&applied, "p2", "other")["state"], "used", "{applied}");

    wait_until("the other ports", || {
        is_served(other) && is_served(cluster.peers[0].listener("shop"))
    });
    wait_until("the problem at the first peer", || {
        let health = cluster.peers[0].json("/api/health");
        find(&health["reasons"], "code", "shared_setting_unused")["peers"] == json!(["p2"])
    });

    // After a reboot, the owner of the port may start later than the peer.
    drop(owner);
    cluster.reboot(1);
    assert_eq!(
        cluster.wait_for_state(1, "shop", "unused")["obstacle"]["cause"],
        "port_busy"
    );
    wait_until("the other port", || is_served(other));
    wait_until("the link between the peers", || {
        report(&cluster.peers[0].json("/api/v1/shared-settings"), "p2").is_object()
    });
    assert!(is_closed(busy));

    assert_eq!(cluster.apply(&catalog)["changed"], false);
    wait_until("the port", || is_served(busy));
    wait_until("the end of the problem", || {
        !cluster.has_problem("shared_setting_unused")
    });
}

#[test]
fn an_unusable_listener_keeps_its_last_good_form_also_after_a_reboot() {
    let mut cluster = SharingPeers::start(&[WEB]);
    let shop = ports::free();
    let listener = shared_port("shop", shop, "p1");
    cluster.apply(&format!(
        "{listener}compression = {{ min_size = 0, algorithms = ['gzip'] }}"
    ));
    wait_until("the port", || is_served(shop));

    let forbidden = cluster.path("outside.log");
    cluster.force(&format!("{listener}access_log.to = 'file:{}'", forbidden.display()));
    cluster.wait_for_state(0, "shop", "last_good");
    assert_eq!(encoding(shop).as_deref(), Some("gzip"));

    cluster.reboot(0);
    cluster.wait_for_state(0, "shop", "last_good");
    assert_eq!(encoding(shop).as_deref(), Some("gzip"));
    assert!(!forbidden.exists());
}

#[test]
fn a_frozen_peer_is_named_blocks_nothing_and_follows_later() {
    let mut cluster = SharingPeers::start(&[WEB, WEB]);
    let first = ports::free();
    let second = ports::free();

    cluster.peers[1].process().signal(Signal::STOP);
    let applied = cluster.apply(&(shared_port("first", first, "p1") + &shared_port("second", second, "p2")));
    assert_eq!(
        *find(&applied["peers"], "peer", "p2"),
        json!({ "peer": "p2", "report": null })
    );
    wait_until("the port of the first peer", || is_served(first));

    cluster.peers[1].process().signal(Signal::CONT);
    wait_until("the port of the second peer", || is_served(second));
}

#[test]
fn a_rollback_takes_effect_while_the_own_file_is_broken() {
    let mut cluster = SharingPeers::start(&[WEB]);
    let right = ports::free();
    let wrong = ports::free();
    let first = cluster.apply(&shared_port("shop", right, "p1"));
    cluster.apply(&shared_port("shop", wrong, "p1"));
    wait_until("the wrong port", || is_served(wrong) && is_closed(right));

    cluster.files[0] += "[[listener";
    cluster.reload(0);
    wait_until("the rejected file", || cluster.has_problem("reload_rejected"));

    cluster.roll_back_to(&first);
    wait_until("the right port", || is_served(right) && is_closed(wrong));
    assert!(is_served(cluster.peers[0].listener("web")));
    assert!(cluster.has_problem("reload_rejected"));
}

#[test]
fn a_change_that_no_peer_can_use_fails_before_it_is_written() {
    let cluster = SharingPeers::start(&[WEB]);
    let site = |folder: &str| format!("[[site]]\nhost = 'test'\nfiles = {:?}\n", cluster.path(folder));
    cluster.apply(&site("www/docs"));
    let stored = || cluster.peers[0].json("/api/v1/catalog")["desired"].clone();
    let before = stored();

    let owner = TcpListener::bind("127.0.0.1:0").unwrap();
    for (sections, reason) in [
        (site("www/dcos"), "dcos"),
        (
            shared_port("busy", owner.local_addr().unwrap(), "p1"),
            "another program",
        ),
        (shared_port("lost", ports::free(), "p9"), "meant for no peer"),
    ] {
        for flag in ["--yes", "--dry-run"] {
            let refused = cluster.run(&["apply", flag, &cluster.write_catalog(&sections)]);
            assert_eq!(refused.status.code(), Some(1), "{refused:?}");
            assert!(refused.err.contains(reason), "{refused:?}");
        }
    }
    assert_eq!(stored(), before);

    // Once it is stored, an unusable item blocks no other change.
    cluster.force(&site("www/later"));
    assert_eq!(
        cluster.apply(&(site("www/later") + &cluster.pool("more")))["changed"],
        true
    );
}
