//! Each name gets its certificate, whatever happens to other names: files, imports, bad aliases and rate limits.

use std::time::Duration;

use cluster_tests::acme::{AcmeWorld, Interference, ServerKind, served_certificate};
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{wait_for, wait_until};
use evenkeel_core::sys;
use evenkeel_core::tls::ValidityPeriod;
use serde_json::{Value, json};

use super::acme_orders::{NEW_ORDER, PEBBLE, certificate};

const MAIN: &str = "main.p1.example.com";
const ALIAS: &str = "alias.example.org";

/// Returns the number of orders for exactly these names.
fn count_orders(world: &AcmeWorld, names: &[&str]) -> usize {
    let identifiers: Value = names
        .iter()
        .map(|name| json!({ "type": "dns", "value": name }))
        .collect();
    world
        .proxy
        .requests(NEW_ORDER)
        .iter()
        .filter(|order| order["identifiers"] == identifiers)
        .count()
}

#[test]
#[ignore = "system: needs pebble"]
fn one_listener_serves_a_file_an_imported_and_an_ordered_certificate() {
    run_beside_others(|| {
        AcmeWorld::run(PEBBLE, 1, |mut world| {
            let [in_file, imported] = ["file.example.org", "bought.p1.example.com"];
            let folder = tempfile::tempdir().unwrap();
            let file = world.other_authority().issue_in_one(folder.path(), &[in_file]);
            world.sections = format!("certificates = {{ certificate_file = {file:?} }}\n");
            world.kill_peer(0);
            world.start_peer(0);

            let (chain, key) = world.other_authority().issue_to(folder.path(), "bought", &[imported]);
            assert!(
                world
                    .command(&["certificates", "import", chain.to_str().unwrap(), key.to_str().unwrap()])
                    .0
            );
            world.apply(&certificate(&[imported, MAIN]));

            world.wait_for_certificate(MAIN);
            for name in [in_file, imported] {
                assert!(
                    served_certificate(0, &world.other_authority().client(name)).is_some(),
                    "{name}"
                );
            }
            assert_eq!(
                count_orders(&world, &[imported, MAIN]),
                0,
                "an imported name is not ordered"
            );

            assert!(world.command(&["certificates", "remove-import", "--yes", imported]).0);
            world.wait_for_certificate(imported);
        });
    });
}

#[test]
#[ignore = "system: needs pebble"]
fn bad_aliases_are_left_out_and_their_retries_issue_nothing() {
    run_beside_others(|| {
        AcmeWorld::run(PEBBLE, 1, |world| {
            let names = [MAIN, "closed.example.com", "blocked.example.com", ALIAS];
            world.apply(&certificate(&names));
            world.wait_for_certificate(MAIN);

            let status = world.status(MAIN);
            assert_eq!(status["state"], "valid");
            assert_eq!(
                status["left_out"],
                json!(["blocked.example.com", "closed.example.com", ALIAS])
            );
            let expected = "There is no valid certificate for closed.example.com, alias.example.org:";
            wait_until(expected, || {
                world.peer(0).get("/api/v1/problems").text().contains(expected)
            });

            let attempts = count_orders(&world, &names);
            assert!(world.command(&["certificates", "renew", MAIN]).0);
            wait_until("another attempt", || count_orders(&world, &names) > attempts);
            wait_until("its end", || world.status(MAIN)["next_step_at"].is_string());

            // Without the aliases, the certificate that the cluster has is the wanted one.
            world.apply(&certificate(&[MAIN]));
            wait_until("a planned renewal", || world.status(MAIN)["next_step"] == "renew");
            assert!(world.status(MAIN)["next_step_at"].is_string());
            assert_eq!(world.proxy.requests("finalize").len(), 1);
        });
    });
}

#[test]
#[ignore = "system: needs pebble"]
fn the_main_name_fails_no_handshake_when_its_alias_moves_away() {
    run_beside_others(|| {
        AcmeWorld::run(ServerKind::Pebble(60), 1, |mut world| {
            let at_peer = format!("{ALIAS}. 1 A 127.0.0.11");
            world.set_records(&at_peer);
            world.apply(&certificate(&[MAIN, ALIAS]));
            world.wait_for_certificate(ALIAS);

            world.set_records(&format!("{ALIAS}. 1 A 127.0.0.99"));
            let mut of_alias: Vec<Vec<u8>> = Vec::new();
            wait_for(
                "the end of the certificate of the alias",
                Duration::from_secs(180),
                || {
                    let served = served_certificate(0, &world.server.client(ALIAS));
                    served_certificate(0, &world.server.client(MAIN)).expect("a handshake for the main name");

                    let Some(served) = served else { return Some(()) };
                    if of_alias.last() != Some(&served) {
                        of_alias.push(served);
                    }
                    None
                },
            );

            let last = of_alias.last().expect("a certificate of the alias");
            let end_ms = ValidityPeriod::from_certificate(last).unwrap().end_ms();
            assert!(end_ms <= sys::wall_now_ms(), "the alias has lost a valid certificate");
            // Pebble reuses one of a hundred authorizations even if that is off. The alias then gets another certificate,
            // and is left out once more when that one is due.
            let orders = count_orders(&world, &[MAIN]);
            assert!((1..=of_alias.len()).contains(&orders), "{orders} orders");
            let expected = "There is no valid certificate for alias.example.org:";
            wait_until(expected, || world.peer(0).get("/api/health").text().contains(expected));

            world.set_records(&at_peer);
            assert!(world.command(&["certificates", "renew", ALIAS]).0);
            world.wait_for_certificate(ALIAS);
            assert_eq!(world.status(MAIN)["left_out"], json!([]));
        });
    });
}

#[test]
#[ignore = "system: needs pebble"]
fn neither_a_hanging_order_nor_the_limit_of_another_domain_delays_a_certificate() {
    run_beside_others(|| {
        AcmeWorld::run(PEBBLE, 1, |world| {
            let hanging = certificate(&["slow.p1.example.com"]);
            world.proxy.interfere(Some((NEW_ORDER, Interference::SwallowOnce)));
            world.apply(&hanging);
            wait_until("the order", || !world.proxy.is_interfering());

            world
                .proxy
                .interfere(Some((NEW_ORDER, Interference::DomainLimit("example.net"))));
            let limited: String = (0..9)
                .map(|number| certificate(&[&format!("n{number}.example.net")]))
                .collect();
            world.apply(&format!("{hanging}{limited}{}", certificate(&[MAIN])));
            world.wait_for_certificate(MAIN);

            assert_eq!(count_orders(&world, &["n0.example.net"]), 1);
            assert_eq!(count_orders(&world, &["n8.example.net"]), 0, "the limited domain waits");
        });
    });
}

#[test]
#[ignore = "system: needs pebble"]
fn a_name_whose_dns_record_cannot_be_written_is_left_out() {
    run_beside_others(|| {
        AcmeWorld::run(PEBBLE, 1, |mut world| {
            world.sections = r"
                [[command]]
                name = 'dns'
                command = ['/bin/false']
                "
            .to_owned();
            world.kill_peer(0);
            world.start_peer(0);

            world.apply(&format!(
                "dns_command = 'dns'\n{}",
                certificate(&[MAIN, "*.example.org"])
            ));
            world.wait_for_certificate(MAIN);
            assert_eq!(world.status(MAIN)["left_out"], json!(["*.example.org"]));
        });
    });
}
