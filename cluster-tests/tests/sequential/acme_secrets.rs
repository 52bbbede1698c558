//! Private keys stay in their files, and clients cannot cause orders.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use cluster_tests::acme::{AcmeWorld, served_certificate};
use cluster_tests::raw::RawClient;
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{pause, wait_until};
use evenkeel_core::tls::read_private_keys;

use super::acme_orders::{NEW_ORDER, PEBBLE, certificate, saved_secrets};

const NAME: &str = "shop.example.com";

fn files_below(folder: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    paths
        .flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] })
        .collect()
}

/// Returns a part of the private keys of the certificate and of the account: as bytes, and in both kinds of base64.
fn key_samples(secrets: &str) -> Vec<Vec<u8>> {
    let of_certificate = read_private_keys(secrets.as_bytes()).expect("the secrets have both keys")[0]
        .secret_der()
        .to_vec();
    let of_account = secrets
        .split("\"key_pkcs8\":\"")
        .nth(1)
        .and_then(|rest| rest.split('"').next())
        .expect("the secrets have both keys");
    let keys = [
        of_certificate,
        URL_SAFE_NO_PAD.decode(of_account).expect("the secrets have both keys"),
    ];
    // In PKCS #8, these bytes are in the middle of the private number, and at the start of the second line of PEM.
    let parts = keys.iter().map(|key| &key[48..66]);
    parts
        .flat_map(|part| {
            [
                part.to_vec(),
                STANDARD.encode(part).into(),
                URL_SAFE_NO_PAD.encode(part).into(),
            ]
        })
        .collect()
}

#[test]
#[ignore = "system: needs pebble"]
fn private_keys_are_only_in_the_files_of_the_secrets() {
    run_beside_others(|| {
        AcmeWorld::run(PEBBLE, 3, |world| {
            world.apply(&certificate(&[NAME]));
            world.wait_for_certificate(NAME);
            let mut places: Vec<(String, Vec<u8>)> =
                vec![("gossip".to_owned(), world.shared.gossip_state(0).into_bytes())];
            assert!(
                places[0].1.windows(8).any(|part| part == b"software"),
                "gossip was read"
            );
            for peer in 0..3 {
                wait_until("the files", || saved_secrets(&world, peer).contains("PRIVATE KEY"));
                let document = world.peer(peer).json("/api/openapi.json");
                let paths = document["paths"].as_object().unwrap().iter();
                let paths =
                    paths.filter(|(path, of)| of["get"].is_object() && !path.contains('{') && !path.contains("stream"));
                for path in paths.map(|(path, _)| path.as_str()).chain([
                    "/ui/",
                    "/ui/certificates",
                    "/api/v1/catalog/history/2",
                ]) {
                    places.push((path.to_owned(), world.peer(peer).get(path).body));
                }
                places.push(("log".to_owned(), world.peer(peer).log().into_bytes()));
                for file in files_below(&world.shared.data_folder(peer)) {
                    match file.parent().is_some_and(|folder| folder.ends_with("secrets")) {
                        true => {
                            assert!(
                                fs::metadata(&file)
                                    .into_iter()
                                    .all(|of| of.permissions().mode() & 0o777 == 0o600)
                            );
                        }
                        false => places.push((file.display().to_string(), fs::read(&file).unwrap_or_default())),
                    }
                    assert!(!file.to_string_lossy().contains("tickets"), "{file:?}");
                }
            }
            let secrets = saved_secrets(&world, 0);
            let samples = key_samples(&secrets);
            let has_key = |bytes: &[u8]| {
                samples
                    .iter()
                    .any(|sample| bytes.windows(sample.len()).any(|part| part == sample))
            };
            assert!(
                has_key(secrets.as_bytes()) && places.len() > 100,
                "the search works, in {} places",
                places.len()
            );
            let found: Vec<&String> = places
                .iter()
                .filter(|(_, bytes)| has_key(bytes))
                .map(|(place, _)| place)
                .collect();
            assert!(found.is_empty(), "{found:?}");
        });
    });
}

#[test]
#[ignore = "system: needs pebble"]
fn a_witness_gets_no_key_and_its_status_hides_no_lost_certificate() {
    run_beside_others(|| {
        AcmeWorld::run(PEBBLE, 3, |mut world| {
            // The resolver finds a peer that answers its challenge, whichever runs.
            let (name, host) = ("*.pair.example.com", "a.pair.example.com");
            world.witnesses.push(0);
            world.kill_peer(0);
            world.start_peer(0);
            world.leader();
            // The other peers may still take it for a peer with listeners.
            world.apply(&certificate(&[name]));
            world.wait_for_certificate(host);
            wait_until("the status at the witness", || {
                saved_secrets(&world, 0).contains("renew_ms")
            });
            assert_eq!(world.status(name)["state"], "valid");
            assert!(
                !saved_secrets(&world, 0).to_lowercase().contains("key"),
                "the witness has a key"
            );

            // Peer 1 misses a renewal, and the only peer with the new certificate is lost.
            let (first, planned) = (served_certificate(1, &world.server.client(host)), world.status(name));
            world.kill_peer(1);
            world.leader();
            // Validity counts in seconds.
            pause(Duration::from_secs(1));
            assert!(world.command(&["certificates", "renew", name]).0);
            wait_until("the renewal", || world.status(name)["expires"] != planned["expires"]);
            world.kill_peer(2);
            world.start_peer(1);
            wait_until("a new order", || {
                served_certificate(1, &world.server.client(host)).is_some_and(|of| Some(of) != first)
            });
        });
    });
}

#[test]
#[ignore = "system: needs pebble"]
fn invented_names_cause_no_order_and_need_no_memory() {
    run_beside_others(|| {
        AcmeWorld::run(PEBBLE, 1, |world| {
            world.apply(&certificate(&["a.p1.example.com"]));
            world.wait_for_certificate("a.p1.example.com");
            let mut client = world.server.client(NAME);
            let mut memory_after = |names: std::ops::Range<u32>| {
                for number in names {
                    client.name = format!("n{number}.p1.example.com").try_into().unwrap();
                    assert!(RawClient::try_connect_tls(AcmeWorld::address(0, 443), &client).is_err());
                }
                let status = fs::read_to_string(format!("/proc/{}/status", world.peer(0).pid())).unwrap();
                status
                    .split("RssAnon:")
                    .nth(1)
                    .and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok())
                    .unwrap()
            };
            let (before_kib, log) = (memory_after(0..1_000), world.peer(0).log());
            let files = files_below(&world.shared.data_folder(0).join("secrets"));
            let after_kib = memory_after(1_000..11_000);
            cluster_tests::report::print_notice(&format!(
                "10,000 invented names: {before_kib} KiB before, {after_kib} KiB after"
            ));
            assert!(
                after_kib < before_kib + 2_048,
                "{before_kib} KiB before, {after_kib} KiB after"
            );
            assert_eq!(files_below(&world.shared.data_folder(0).join("secrets")), files);
            assert!(world.peer(0).log().len() < log.len() + 1_000);
            assert_eq!(world.proxy.requests(NEW_ORDER).len(), 1);
        });
    });
}
