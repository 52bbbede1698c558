//! After a theft, the cluster replaces its account and its certificates, and then revokes the old ones.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cluster_tests::acme::{AcmeWorld, Interference, served_certificate};
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::wait_until;
use serde_json::json;

use super::acme_orders::{NEW_ACCOUNT, NEW_ORDER, PEBBLE, certificate};

const KEPT: &str = "kept.p1.example.com";
/// A name that has left the catalog, while its certificate is still valid.
const FORMER: &str = "former.p1.example.com";
const REVOKE: [&str; 3] = ["certificates", "revoke", "--yes"];

#[track_caller]
fn assert_refused(world: &AcmeWorld, command: &[&str], reason: &str) {
    let (has_succeeded, output) = world.command(command);
    assert!(!has_succeeded && output.contains(reason), "{output}");
    assert_eq!(world.proxy.requests("revoke-cert").len(), 0);
}

fn served(world: &AcmeWorld, name: &str) -> Vec<u8> {
    world.wait_for_certificate(name);
    served_certificate(0, &world.server.client(name)).expect("a handshake")
}

#[test]
#[ignore = "system: needs pebble"]
fn stolen_certificates_are_revoked_only_when_all_peers_have_those_of_a_new_account() {
    run_beside_others(|| {
        AcmeWorld::run(PEBBLE, 3, |mut world| {
            let both = certificate(&[KEPT]) + &certificate(&[FORMER]);
            world.apply(&both);
            let stolen = [KEPT, FORMER].map(|name| served(&world, name));
            world.apply(&certificate(&[KEPT]));
            assert_refused(&world, &REVOKE, "replace-account` first");

            world.proxy.interfere(Some(("my-account", Interference::RateLimit(1))));
            assert_refused(
                &world,
                &["certificates", "replace-account"],
                "Cannot replace the account",
            );

            world.proxy.interfere(Some((NEW_ORDER, Interference::Close)));
            let (has_succeeded, output) = world.command(&["certificates", "replace-account"]);
            assert!(
                has_succeeded && output.starts_with("The cluster orders 1 certificate "),
                "{output}"
            );
            assert_eq!(
                world.proxy.requests("my-account").pop(),
                Some(json!({ "status": "deactivated" }))
            );
            wait_until("a failed order", || world.status(KEPT)["error"].is_string());
            assert_refused(&world, &REVOKE, "no new certificate for kept.p1.example.com");

            world.proxy.interfere(None);
            assert!(world.command(&["certificates", "renew", KEPT]).0);
            wait_until("the replacement", || served(&world, KEPT) != stolen[0]);
            assert_eq!(world.proxy.requests(NEW_ACCOUNT).len(), 2);

            let follower = if world.leader() == 1 { 2 } else { 1 };
            world.kill_peer(follower);
            assert_refused(
                &world,
                &REVOKE,
                &format!("not confirmed by {}", world.shared.id(follower)),
            );
            world.start_peer(follower);
            assert_refused(&world, &REVOKE[..2], "Confirmation required");
            wait_until("the revocation", || world.command(&REVOKE).0);

            let revocations = world.proxy.requests("revoke-cert");
            assert_eq!(revocations.len(), 2);
            for certificate in &stolen {
                assert!(
                    revocations.contains(&json!({ "certificate": URL_SAFE_NO_PAD.encode(certificate), "reason": 1 }))
                );
            }

            world.apply(&both);
            assert!(
                served(&world, FORMER) != stolen[1],
                "a revoked certificate is in use again"
            );
        });
    });
}
