//! Mistakes in the settings and in the network.

use std::process::Command;

use cluster_tests::network::Network;
use cluster_tests::peer::{Peer, evenkeel, write_settings};
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::wait_until;
use cluster_tests::{binary, need};
use rustix::process::Signal;

use super::{IPV4, IPV4_SETTINGS, IPV6, IPV6_SETTINGS, Site};

const LISTENER: &str = r#"
    api.listen = "127.0.0.1:0"

    [[listener]]
    name = "web"
    listen = "10.77.0.250:80"
    pool = "web"

    [[pool]]
    name = "web"

    [[route]]
    name = "all"
    then = { answer = { body = "hello" } }
    "#;

#[test]
#[ignore = "system: needs root"]
fn no_peer_takes_an_address_that_a_machine_has_from_elsewhere() {
    run_beside_others(|| {
        let mut site = Site::start(2, |_| [IPV4_SETTINGS, IPV6_SETTINGS].concat());
        (0..2).for_each(|peer| assert!(site.peer(peer).process().terminate().success()));
        let hardware = site
            .client()
            .ip("-brief link show wire")
            .split_whitespace()
            .nth(2)
            .unwrap()
            .to_owned();
        for (host, reason) in [
            (
                site.node_host(0) + 1,
                format!("a machine that is no peer uses it ({hardware})"),
            ),
            (
                0,
                "another program has put it on an interface of this machine".to_owned(),
            ),
        ] {
            let change = |site: &Site, verb: &str| {
                site.network()
                    .host(host)
                    .ip(&format!("address {verb} {IPV4}/32 dev wire"));
                site.network()
                    .host(host)
                    .ip(&format!("address {verb} {IPV6}/128 dev wire nodad"));
            };
            change(&site, "add");
            (0..2).for_each(|peer| site.restart_peer(peer));
            for address in [IPV4, IPV6] {
                let expected = [
                    format!("No peer holds the floating address {address}."),
                    format!("address {address}: {reason}."),
                ];
                wait_until(&reason, || {
                    expected
                        .iter()
                        .all(|text| site.command(0, &["health"]).out.contains(text))
                });
                assert!(site.log(0).contains(&expected[1]) && site.command(1, &["addresses"]).out.contains(&reason));
                assert_eq!(site.hosts_with(address), Vec::from_iter((host == 0).then_some(0)));
            }
            change(&site, "delete");
            for address in [IPV4, IPV6] {
                site.wait_for_response(address);
            }
            site.running()
                .into_iter()
                .for_each(|peer| site.peer(peer).process().signal(Signal::KILL));
            wait_until("the addresses to expire", || {
                [IPV4, IPV6].iter().all(|address| site.hosts_with(*address).is_empty())
            });
        }
    });
}

#[test]
#[ignore = "system: needs root"]
fn a_listener_at_an_address_that_nothing_provides_is_reported() {
    run_beside_others(|| {
        let network = Network::of(1);
        let host = network.host(0);
        for (addresses, is_reported) in [("", true), (IPV4_SETTINGS, false)] {
            let folder = tempfile::tempdir().unwrap();
            let file = write_settings(folder.path(), &[LISTENER, addresses].concat());
            let checked = host.within(|| evenkeel(&["check", file.to_str().unwrap()], &[]));
            let spawn = host
                .spawn("evenkeel", &binary::evenkeel(), Signal::TERM)
                .arg("run")
                .arg("--config")
                .arg(file);
            let peer = Peer::await_ready_of(spawn.start(folder));
            let health = host.within(|| evenkeel(&["health", "--api", &peer.api().to_string()], &[]));
            // keepalived may provide the address later.
            assert!(
                checked.status.success() && health.status.success(),
                "{checked:?} {health:?}"
            );
            for text in [checked.out, peer.log(), health.out] {
                assert_eq!(text.contains("no interface of this machine has"), is_reported, "{text}");
            }
            // A peer without a cluster takes its address too.
            wait_until("the address", || {
                host.ip("address show").contains("10.77.0.250/32") != is_reported
            });
        }
    });
}

#[test]
#[ignore = "system: needs root"]
fn a_peer_without_the_capabilities_names_the_drop_in_file() {
    run_beside_others(|| {
        let (network, setpriv) = (Network::of(1), need::program("setpriv"));
        let folder = tempfile::tempdir().unwrap();
        let file = write_settings(folder.path(), &[LISTENER, IPV4_SETTINGS].concat());
        for capability in ["net_admin", "net_raw"] {
            let mut command = Command::new(&setpriv);
            command
                .arg(format!("--bounding-set=-{capability}"))
                .arg(binary::evenkeel())
                .args(["run", "--config"]);
            let output = network.host(0).within(|| command.arg(&file).output()).unwrap();
            let error = String::from_utf8_lossy(&output.stderr);
            let is_named = error.contains(&capability.to_uppercase()) && error.contains("examples/addresses.conf");
            assert!(!output.status.success() && is_named, "{error}");
        }
    });
}
