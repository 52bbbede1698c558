//! Tests that a peer of the latest release and one of the current source share users, bans and certificates, in both
//! directions.

use std::fs;

use cluster_tests::acme::{AcmeWorld, ServerKind, served_certificate};
use cluster_tests::api::{Api, Request};
use cluster_tests::binary;
use cluster_tests::released_program::latest_released_program;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_until};
use serde_json::{Value, json};

use super::shared_state::HASH;

const HOST: &str = "wiki.p1.example.com";
const LIFETIME_S: u32 = 90 * 24 * 3_600;

#[test]
#[ignore = "soak: builds the release"]
fn soak_the_latest_release_shares_users_bans_and_certificates_with_the_current_source() {
    let (old, new) = (latest_released_program(), binary::evenkeel());
    for (first, second) in [(&old, &new), (&new, &old)] {
        AcmeWorld::run_programs(ServerKind::Pebble(LIFETIME_S), vec![first.clone(); 2], |mut world| {
            world.apply(&format!("[[certificate]]\nnames = [\"{HOST}\"]\n"));
            world.wait_for_certificate(HOST);
            let certificate = served_certificate(0, &world.server.client(HOST));
            add(&world, 0, "ada", "203.0.113.1");
            add(&world, 0, "bob", "203.0.113.2");

            // A peer of the other version has none of this on its disk.
            world.kill_peer(1);
            let folder = world.shared.data_folder(1);
            fs::remove_dir_all(folder.join("secrets")).expect("the peer has saved secrets");
            fs::remove_file(folder.join("clients.json")).unwrap_or_default();
            world.programs[1].clone_from(second);
            world.start_peer(1);
            wait_for_state(&world, &["ada", "bob"], &["203.0.113.1", "203.0.113.2"]);
            world.wait_for_certificate(HOST);
            assert_eq!(served_certificate(1, &world.server.client(HOST)), certificate);

            // Each version removes what the other one has added.
            remove(&world, 1, "ada", "203.0.113.1");
            add(&world, 1, "eve", "203.0.113.3");
            wait_for_state(&world, &["bob", "eve"], &["203.0.113.2", "203.0.113.3"]);
            remove(&world, 0, "eve", "203.0.113.3");
            wait_for_state(&world, &["bob"], &["203.0.113.2"]);

            // The other version opens the data folder, without a peer to ask.
            let bans = || fs::read_to_string(world.shared.data_folder(0).join("clients.json")).unwrap_or_default();
            wait_until("both removals of bans to be saved", || {
                bans().matches("\"is_removed\":true").count() == 2
            });
            (0..2).for_each(|peer| world.kill_peer(peer));
            world.programs[0].clone_from(second);
            world.start_peer(0);
            wait_for_state(&world, &["bob"], &["203.0.113.2"]);
            assert_eq!(served_certificate(0, &world.server.client(HOST)), certificate);
        });
    }
}

fn add(world: &AcmeWorld, peer: usize, user: &str, client: &str) {
    write(
        world,
        peer,
        "POST",
        "/api/v1/site-users",
        json!({ "users": [format!("{user}:{HASH}")] }),
    );
    write(
        world,
        peer,
        "POST",
        "/api/v1/bans",
        json!({ "client": client, "duration": "1h" }),
    );
}

fn remove(world: &AcmeWorld, peer: usize, user: &str, client: &str) {
    write(world, peer, "DELETE", &format!("/api/v1/site-users/{user}"), json!({}));
    write(
        world,
        peer,
        "DELETE",
        &format!("/api/v1/bans?client={client}"),
        json!({}),
    );
}

#[track_caller]
fn write(world: &AcmeWorld, peer: usize, method: &str, path: &str, body: Value) {
    let api = Api {
        address: world.peer(peer).api(),
        namespace: None,
    };
    let response = api
        .request(&Request::write(method, path, body), WAIT_TIMEOUT)
        .expect("the peer responds");
    assert!(
        matches!(response.status, 200 | 201),
        "{method} {path}: {}",
        response.json
    );
}

/// Waits until each running peer lists exactly these users and bans.
#[track_caller]
fn wait_for_state(world: &AcmeWorld, users: &[&str], banned: &[&str]) {
    for peer in world.running() {
        let list = |path: &str, key: &str| {
            let response = world.peer(peer).json(path);
            let items = response["items"].as_array().expect("the response is a list");
            let mut values: Vec<String> = items
                .iter()
                .filter_map(|item| item[key].as_str().map(str::to_owned))
                .collect();
            values.sort();
            values
        };
        wait_until(&format!("{users:?} at peer {peer}"), || {
            list("/api/v1/site-users", "name") == users
        });
        wait_until(&format!("{banned:?} at peer {peer}"), || {
            list("/api/v1/bans", "client") == banned
        });
    }
}
