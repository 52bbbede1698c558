//! A cluster orders and renews certificates at real ACME servers.

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;
use std::time::Duration;

use cluster_tests::acme::{AcmeWorld, Interference, ServerKind, served_certificate};
use cluster_tests::raw::RawClient;
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{pause, wait_for, wait_until};
use evenkeel_core::sys;
use rustls::HandshakeKind;
use serde_json::json;

pub(super) const PEBBLE: ServerKind = ServerKind::Pebble(86_400);
/// Parts of the paths at which Pebble creates accounts and orders.
pub(super) const NEW_ACCOUNT: &str = "sign-me-up";
pub(super) const NEW_ORDER: &str = "order-plz";

pub(super) fn certificate(names: &[&str]) -> String {
    format!("[[certificate]]\nnames = {names:?}\n")
}

/// Returns a name that leads only to a peer that is not the leader.
fn name_of_follower(world: &AcmeWorld, label: &str) -> String {
    format!("{label}.p{}.example.com", (world.leader() + 1) % 3 + 1)
}

#[test]
#[ignore = "system: needs caddy"]
fn three_peers_get_a_certificate_with_one_order_for_each_kind_of_challenge() {
    run_beside_others(|| {
        for (kind, [new_account, new_order]) in [
            (ServerKind::Caddy, ["new-account", "new-order"]),
            (PEBBLE, [NEW_ACCOUNT, NEW_ORDER]),
        ] {
            AcmeWorld::run(kind, 3, |world| {
                let [http, alpn] = ["http", "alpn"].map(|label| name_of_follower(&world, label));
                let wildcard = certificate(&["shop.example.com", "*.shop.example.com"]);
                world.apply(&format!(
                    "{}{}challenge = \"tls-alpn\"\n{wildcard}",
                    certificate(&[&http]),
                    certificate(&[&alpn])
                ));
                for name in [&http, &alpn, "shop.example.com", "any.shop.example.com"] {
                    world.wait_for_certificate(name);
                }
                assert_eq!(
                    [new_account, new_order].map(|path| world.proxy.requests(path).len()),
                    [1, 3],
                    "{kind:?}"
                );
                wait_until("the status", || world.status("shop.example.com")["state"] == "valid");
                let (_, list) = world.command(&["certificates"]);
                assert_eq!(list.matches(" renew at ").count(), 3, "{list}");
                let other = RawClient::connect(AcmeWorld::address(0, 80)).get("/.well-known/acme-challenge/other");
                assert_eq!(other.status, 302, "other tokens take the routes");
            });
        }
    });
}

#[test]
#[ignore = "system: needs pebble"]
fn a_wildcard_is_issued_with_the_printed_record_and_serves_the_names_that_it_covers() {
    run_beside_others(|| {
        AcmeWorld::run(PEBBLE, 1, |mut world| {
            let covered = "mail.apps.example.com";
            world.sections = format!("default = {covered:?}\n");
            world.kill_peer(0);
            world.start_peer(0);
            world.apply(&certificate(&[
                covered,
                "*.apps.example.com",
                "a.mail.apps.example.com",
            ]));
            world.wait_for_certificate(covered);
            let names =
                ["*.apps.example.com", "a.mail.apps.example.com"].map(|of| json!({ "type": "dns", "value": of }));
            assert_eq!(world.proxy.requests(NEW_ORDER), [json!({ "identifiers": names })]);
            // The resolver has this record, and nothing listens at apps.example.com.
            let record = world.status(covered)["dns_records"][0].clone();
            let expected = "_acme-challenge.apps.example.com. NS peers.apps.example.com.";
            assert!(record.as_str().unwrap().starts_with(expected), "{record}");

            let mut client = world.server.client(covered);
            Arc::make_mut(&mut client.config).enable_sni = false;
            assert!(
                served_certificate(0, &client).is_some(),
                "a covered name can be the default"
            );
        });
    });
}

#[test]
#[ignore = "system: needs pebble"]
fn no_attempt_is_lost_if_the_authority_lacks_a_challenge_or_refuses_a_replacement() {
    run_beside_others(|| {
        AcmeWorld::run(PEBBLE, 1, |world| {
            let (name, later) = ("c.p1.example.com", jiff::Timestamp::from_second(4_000_000_000).unwrap());
            world.proxy.suggest_renewal([later, later + Duration::from_secs(1)]);
            world
                .proxy
                .interfere(Some(("authZ", Interference::Withhold("http-01"))));
            world.apply(&certificate(&[name]));
            world.wait_for_certificate(name);
            wait_until("the status", || world.status(name)["state"] == "valid");
            assert_eq!(world.proxy.requests(NEW_ORDER).len(), 1);

            let served = || served_certificate(0, &world.server.client(name)).expect("a handshake");
            let first = served();
            world
                .proxy
                .interfere(Some((NEW_ORDER, Interference::RefuseReplacement)));
            assert!(world.command(&["certificates", "renew", name]).0);
            wait_until("the renewal", || served() != first);
            let replaces: Vec<bool> = world
                .proxy
                .requests(NEW_ORDER)
                .iter()
                .map(|of| of["replaces"].is_string())
                .collect();
            assert_eq!(
                (replaces, world.proxy.requests(NEW_ACCOUNT).len()),
                (vec![false, true, false], 1)
            );
            assert!(!world.peer(0).log().contains("order of a certificate failed"));
        });
    });
}

#[test]
#[ignore = "system: needs pebble"]
fn the_next_leader_gets_the_certificate_if_the_leader_is_killed_at_any_step() {
    run_beside_others(|| {
        AcmeWorld::run(PEBBLE, 3, |mut world| {
            world.apply("");
            for (number, step) in [
                NEW_ACCOUNT,
                NEW_ORDER,
                "authZ",
                "chalZ",
                "my-order",
                "finalize",
                "certZ",
            ]
            .into_iter()
            .enumerate()
            {
                let (leader, name) = (world.leader(), name_of_follower(&world, &format!("step{number}")));
                world.proxy.interfere(Some((step, Interference::SwallowOnce)));
                wait_until("the certificate to be added", || {
                    world.command(&["certificates", "add", &name]).0
                });
                wait_until(step, || !world.proxy.is_interfering());
                world.kill_peer(leader);
                world.wait_for_certificate(&name);
                // A peer without secrets has it for its first client, and so has the last, which is as good as new.
                let folder = world.shared.data_folder(leader);
                fs::remove_dir_all(if step == "certZ" {
                    folder
                } else {
                    folder.join("secrets")
                })
                .unwrap_or_default();
                world.start_peer(leader);
                assert!(
                    served_certificate(leader, &world.server.client(&name)).is_some(),
                    "{step}"
                );
            }
            assert_eq!(
                world.proxy.requests(NEW_ACCOUNT).len(),
                2,
                "only the first leader has lost its account"
            );
        });
    });
}

#[test]
#[ignore = "system: needs pebble"]
fn one_of_two_peers_renews_without_a_leader_and_fails_no_handshake() {
    run_beside_others(|| {
        AcmeWorld::run(ServerKind::Pebble(24), 2, |mut world| {
            let name = "a.p1.example.com";
            world.apply(&certificate(&[name]));
            world.wait_for_certificate(name);
            world.kill_peer(1);
            let mut open = RawClient::connect_tls(AcmeWorld::address(0, 443), &world.server.client(name));
            let mut seen = BTreeSet::new();
            wait_for("a renewal", Duration::from_secs(60), || {
                seen.extend([(); 20].map(|()| served_certificate(0, &world.server.client(name)).expect("a handshake")));
                assert_eq!(open.get("/").text(), "hello", "a connection stays open");
                (seen.len() == 2).then_some(())
            });
            // It restarts alone, and needs no other peer and no order for its certificate.
            world.proxy.interfere(Some(("", Interference::Close)));
            wait_until("the file", || saved_secrets(&world, 0).contains("\"at_ms"));
            pause(Duration::from_millis(500));
            world.kill_peer(0);
            world.start_peer(0);
            assert!(served_certificate(0, &world.server.client(name)).is_some_and(|served| seen.contains(&served)));
        });
    });
}

/// Returns the values in all files of a peer's secrets.
pub(super) fn saved_secrets(world: &AcmeWorld, peer: usize) -> String {
    let files = fs::read_dir(world.shared.data_folder(peer).join("secrets"))
        .into_iter()
        .flatten()
        .flatten();
    let secrets =
        files.filter_map(|file| serde_json::from_slice::<serde_json::Value>(&fs::read(file.path()).ok()?).ok());
    secrets
        .filter_map(|secret| Some(format!("{}\n", secret["value"].as_str()?)))
        .collect()
}

#[test]
#[ignore = "system: needs pebble"]
fn a_certificate_is_renewed_when_the_authority_suggests_it() {
    run_beside_others(|| {
        // Without the suggestion, the renewal would come after a minute.
        AcmeWorld::run(ServerKind::Pebble(100), 3, |world| {
            let (name, now) = ("shop.example.com", jiff::Timestamp::try_from(sys::wall_now()).unwrap());
            world.proxy.suggest_renewal([now, now + Duration::from_secs(1)]);
            world.apply(&certificate(&[name]));
            world.wait_for_certificate(name);
            let mut seen = BTreeSet::new();
            wait_for("the renewal at all peers", Duration::from_secs(40), || {
                let served =
                    [0, 1, 2].map(|peer| served_certificate(peer, &world.server.client(name)).expect("a handshake"));
                seen.extend(served.clone());
                (seen.len() == 2 && served.iter().all(|of| *of == served[0])).then_some(())
            });
            let orders = world.proxy.requests(NEW_ORDER);
            assert_eq!(
                orders
                    .iter()
                    .map(|order| order["replaces"].is_string())
                    .collect::<Vec<_>>(),
                [false, true]
            );
        });
    });
}

#[test]
#[ignore = "system: needs pebble"]
fn a_session_is_resumed_at_every_peer_and_names_can_change() {
    run_beside_others(|| {
        AcmeWorld::run(PEBBLE, 3, |world| {
            let name = "shop.example.com";
            world.apply(&certificate(&[name]));
            world.wait_for_certificate(name);
            let client = world.server.client(name);
            let kinds = [0, 1, 2].map(|peer| {
                let mut connection = RawClient::connect_tls(AcmeWorld::address(peer, 443), &client);
                connection.get("/");
                connection.tls().unwrap().handshake_kind() == Some(HandshakeKind::Resumed)
            });
            assert_eq!(kinds, [false, true, true]);

            // The earlier certificate serves until there is one with all names.
            assert!(world.command(&["certificates", "add", name, "closed.example.com"]).0);
            wait_until("a failed order", || world.status(name)["error"].is_string());
            world.wait_for_certificate(name);
            assert!(world.command(&["certificates", "remove", name]).0);
            wait_until("the end of the site", || {
                served_certificate(0, &world.server.client(name)).is_none()
            });
        });
    });
}

#[test]
#[ignore = "system: needs pebble"]
fn the_file_of_one_peer_serves_all_until_it_is_renewed() {
    run_beside_others(|| {
        AcmeWorld::run(PEBBLE, 3, |mut world| {
            let (name, folder) = ("shop.example.com", tempfile::tempdir().unwrap());
            let file = folder.path().join("shop.pem");
            fs::write(&file, world.other_authority().issue_for_days(&[name], 90)).unwrap();
            world.sections = format!("certificates = {{ certificate_file = {file:?} }}\n");
            let leader = world.leader();
            world.kill_peer((leader + 1) % 3);
            world.start_peer((leader + 1) % 3);
            // The leader has no file. It may begin an order, which fails.
            world.proxy.interfere(Some(("", Interference::Close)));
            world.apply(&certificate(&[name]));
            for peer in 0..3 {
                wait_until("the file", || {
                    served_certificate(peer, &world.other_authority().client(name)).is_some()
                });
            }
            wait_until("its renewal to be planned", || {
                world.status(name)["next_step"] == "renew"
            });
            world.proxy.interfere(None);
            assert!(world.command(&["certificates", "renew", name]).0);
            world.wait_for_certificate(name);
        });
    });
}
