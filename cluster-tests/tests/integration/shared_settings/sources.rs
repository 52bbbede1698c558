//! Values from a machine's file and from the catalog, and the way from the one to the other.

use cluster_tests::wait::wait_until;
use serde_json::{Value, json};

use super::{SharingPeers, WEB, encoding, find, report};

#[test]
fn an_own_key_wins_and_settings_shows_each_source() {
    let cluster = SharingPeers::start(&[WEB, &format!("{WEB}compression.algorithms = ['br']")]);
    cluster.apply("[[shared.listener]]\nname = 'web'\ncompression = { min_size = 0, algorithms = ['gzip'] }");

    // The response is so small that the second peer needs the shared `min_size` too.
    for (peer, algorithm) in cluster.peers.iter().zip(["gzip", "br"]) {
        wait_until(algorithm, || {
            encoding(peer.listener("web")).as_deref() == Some(algorithm)
        });
    }

    let answers: Value = serde_json::from_str(&cluster.output(&["settings", "--peer", "p2", "--json"])).unwrap();
    let values = &report(&answers, "p2")["values"];
    let shared = find(values, "key", r#"listener "web" compression.min_size"#);
    let own = find(values, "key", r#"listener "web" compression.algorithms"#);
    assert_eq!(shared["source"], "the catalog", "{answers}");
    assert!(own["source"].to_string().contains("evenkeel.toml"), "{answers}");
}

#[test]
fn the_common_settings_can_be_applied_and_then_removed_from_a_file() {
    let compression = "compression = { min_size = 0, algorithms = ['gzip'] }\n";
    let different = "health_path = '/only-here'\n";
    let common = format!("{WEB}{compression}");
    let mut cluster = SharingPeers::start(&[&common, &format!("{common}{different}")]);

    cluster.apply(&cluster.output(&["settings", "common"]));
    cluster.wait_for_state(1, "web", "used");
    let catalog = cluster.peers[0].json("/api/v1/catalog");
    let shared = find(&catalog["desired"]["shared"]["listener"], "name", "web");
    assert_eq!(shared["compression"], json!({ "min_size": 0, "algorithms": ["gzip"] }));
    assert!(shared["health_path"].is_null(), "{shared}");

    cluster.files[1] = cluster.files[1].replace(compression, "");
    cluster.reload(1);
    wait_until("the value from the catalog", || {
        let answers = cluster.peers[1].json("/api/v1/settings?peer=p2");
        let values = &report(&answers, "p2")["values"];
        find(values, "key", r#"listener "web" compression.min_size"#)["source"] == "the catalog"
    });
    assert_eq!(encoding(cluster.peers[1].listener("web")).as_deref(), Some("gzip"));
}
