//! A listener that only some peers have is a notice, unless its clients would lose it when an address moves.

use std::fs;

use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for, wait_until};
use serde_json::{Value, json};

use super::{IPV4, Site};

const MQTT_LISTENER: &str = r"
[[listener]]
name = 'mqtt'
listen = '0.0.0.0:1883'
protocol = 'tcp'
pool = 'web'
";

#[test]
#[ignore = "system: needs root"]
fn a_listener_of_only_some_peers_is_a_notice() {
    run_beside_others(|| {
        let mut site = Site::start(2, |_| String::new());

        add_listener(&mut site, 0);
        for peer in site.running() {
            let problem = wait_for_problem(&site, peer, "listeners_differ");
            assert_eq!(problem["severity"], "notice", "{problem}");
            wait_until("a healthy peer that names the listener", || {
                let health = site.command(peer, &["health"]);
                health.status.success() && health.out.contains("mqtt")
            });
        }

        add_listener(&mut site, 1);
        wait_for_no_problem(&site);
    });
}

#[test]
#[ignore = "system: needs root"]
fn a_standby_without_a_listener_of_the_holder_is_a_warning() {
    run_beside_others(|| {
        let mut site = Site::with_address(2, IPV4);
        let holder = site.wait_for_holder(IPV4);
        let standby = 1 - holder;

        add_listener(&mut site, holder);
        for peer in site.running() {
            let problem = wait_for_problem(&site, peer, "standby_without_listener");
            assert_eq!(problem["severity"], "warning", "{problem}");
            assert_eq!(problem["of"], json!([site.id(standby)]), "{problem}");

            let health = site.command(peer, &["health"]);
            assert!(
                health.status.code() == Some(1) && health.out.contains("mqtt"),
                "{health:?}"
            );
        }

        add_listener(&mut site, standby);
        wait_for_no_problem(&site);
    });
}

fn add_listener(site: &mut Site, peer: usize) {
    let file = site.peer(peer).process().folder().join("evenkeel.toml");
    let settings = fs::read_to_string(&file).expect("can read the settings");
    fs::write(file, settings + MQTT_LISTENER).expect("can write the settings");
}

#[track_caller]
fn wait_for_problem(site: &Site, peer: usize, code: &str) -> Value {
    let find = || {
        let problems = site.json(peer, "/api/v1/problems");
        problems["items"]
            .as_array()?
            .iter()
            .find(|problem| problem["code"] == code)
            .cloned()
    };
    wait_for(code, WAIT_TIMEOUT, find).0
}

#[track_caller]
fn wait_for_no_problem(site: &Site) {
    for peer in site.running() {
        wait_until("the end of the problem", || {
            let health = site.command(peer, &["health"]);
            health.status.success() && !health.out.contains("mqtt")
        });
    }
}
