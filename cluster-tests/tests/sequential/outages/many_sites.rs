//! One cause that breaks 1,000 sites sends one message, and one more at its end.

use std::fs;

use cluster_tests::node::TestNode;
use cluster_tests::report;
use cluster_tests::time_limit::assert_in_time;
use cluster_tests::turns::run_alone;
use cluster_tests::wait::pause;
use evenkeel::sys;

use super::clients::all_respond;
use super::machines::{Machines, SEEDS, http_listener};
use super::{NOTIFIED_AFTER, REPORTED_WITHIN, SHORT_TIMERS};

const SITE_COUNT: usize = 1_000;

#[test]
#[ignore = "system: needs root"]
fn timed_a_folder_of_a_thousand_sites_sends_one_message() {
    run_alone(|| {
        let mut machines = Machines::new();
        start_sites(&mut machines, "files = 'public'");

        fs::remove_dir_all(machines.path("www")).unwrap();
        assert_one_alert(&machines);

        machines.write("www/index.html", "Welcome");
        assert_one_resolution(&machines);
    });
}

#[test]
#[ignore = "soak: needs root"]
fn soak_timed_a_server_of_a_thousand_sites_sends_one_message() {
    run_alone(|| {
        let mut machines = Machines::new();
        let node = TestNode::start("shared");
        let address = node.address();
        start_sites(&mut machines, &format!("nodes = ['{address}']"));

        drop(node);
        assert_one_alert(&machines);

        let _node = TestNode::start_at("shared", address);
        assert_one_resolution(&machines);
    });
}

fn host(number: usize) -> String {
    format!("site-{number:03}.test")
}

fn are_sites_served() -> bool {
    (0..SITE_COUNT)
        .step_by(37)
        .all(|number| all_respond(&host(number), 200))
}

fn start_sites(machines: &mut Machines, destination: &str) {
    machines.write("www/index.html", "Welcome");
    let folder = format!("[[files]]\nname = 'public'\nroot = {:?}", machines.path("www"));
    for peer in SEEDS {
        machines.configure(peer, &(http_listener(peer) + &folder));
    }

    let site = |number| format!("[[site]]\nhost = '{}'\n{destination}\n", host(number));
    machines.found_cluster(SHORT_TIMERS, &(0..SITE_COUNT).map(site).collect::<String>());
    machines.wait_until("the sites", are_sites_served);
}

fn assert_one_alert(machines: &Machines) {
    let broken_at = sys::now();
    machines.wait_until("a notification", || !machines.notifications().is_empty());
    let took = broken_at.elapsed();
    assert_in_time("the notification", took, REPORTED_WITHIN);

    pause(NOTIFIED_AFTER);
    let notifications = machines.notifications();
    let reports = machines.describe(0);
    report::line(&format!("after {took:.1?}: {}", notifications[0]["text"]));
    assert_eq!(notifications.len(), 1, "{reports}");
    assert_eq!(notifications[0]["level"], "critical", "{reports}");
    assert!(notifications[0].to_string().len() < 4_000, "{}", notifications[0]);
    assert!(machines.all_report(&[host(0)]), "{reports}");
}

fn assert_one_resolution(machines: &Machines) {
    machines.wait_until("the end of the alert", || machines.notifications().len() > 1);
    assert!(are_sites_served(), "{}", machines.describe(0));

    machines.wait_until("healthy peers", || machines.are_healthy());
    let notifications = machines.notifications();
    let states: Vec<_> = notifications
        .iter()
        .map(|notification| &notification["state"])
        .collect();
    assert_eq!(states, ["raised", "cleared"], "{}", machines.describe(0));
}
