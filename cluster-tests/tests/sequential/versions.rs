//! Tests that peers of this version work in a cluster with a peer of a later version. The later one speaks a newer
//! protocol beside the old one, sends unknown messages, and has written unknown keys into the catalog.

use std::net::SocketAddr;
use std::num::{NonZeroU8, NonZeroUsize};
use std::sync::Arc;
use std::time::Duration;

use cluster_tests::api::{Api, ApiResponse, Request};
use cluster_tests::peer::Peer;
use cluster_tests::report;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for, wait_until};
use evenkeel::{api, config, peer};
use evenkeel_cluster::catalog::JsonObject;
use evenkeel_cluster::election::Founders;
use evenkeel_cluster::gossip::Seed;
use evenkeel_cluster::link::{Channel, Link, MessageTarget, Protocols, TrustSource};
use evenkeel_core::model::{Catalog, PeerId, RegionName};
use evenkeel_core::telemetry;
use evenkeel_proxy as proxy;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

/// Peer that acts as a later version: the software of this version with additional messages and keys.
struct LaterVersion {
    running: evenkeel::Peer,
    runtime: Runtime,
    _folder: tempfile::TempDir,
}

impl LaterVersion {
    fn start(seed: SocketAddr, desired: JsonObject) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let name = "evenkeel".parse().expect("a name");
        let settings = config::Settings {
            peer: peer::PeerSettings {
                id: "later".parse().expect("an id"),
                region: RegionName::default(),
                data_dir: folder.path().to_path_buf(),
                drivers: std::collections::BTreeMap::new(),
                receivers: Default::default(),
                tls: Vec::new(),
                geo: None,
                dns: None,
                addresses: Vec::new(),
                sources: Vec::new(),
                lists: Vec::new(),
                providers: Default::default(),
                history: None,
                speed: evenkeel_control::speed_test::PeerSpeedSettings::default(),
                proxy: proxy::ProxySettings {
                    workers: NonZeroUsize::MIN,
                    listeners: Vec::new(),
                    announce: Duration::ZERO,
                    drain: Duration::ZERO,
                    idle: proxy::ConnectionPoolSettings::default(),
                    connections_max: None,
                    cache_bytes: 16 << 20,
                    traces: None,
                },
                catalog: Catalog::default(),
                desired: Arc::new(desired),
                text: None,
                follow_file: false,
                shared: Default::default(),
                node_sockets: Vec::new(),
                carry_to: Vec::new(),
                guard_checks: Some(false),
                cluster: Some(peer::ClusterSettings {
                    traffic_port: None,
                    trust: TrustSource::Keys(evenkeel_core::keys::KeyRing::of_loopback(&name)),
                    name,
                    listen: seed,
                    advertise: None,
                    seeds: vec![Seed::Address(seed)],
                    preset: evenkeel_core::model::Preset::Wan,
                    election_timeout: None,
                    protocols: Protocols::new(1, 2).expect("two versions"),
                    cookie_keys: None,
                    founders: Founders::Expect(NonZeroU8::MIN),
                }),
            },
            api: api::ApiSettings::of_loopback(0),
            log: telemetry::log::LogSettings::default(),
        };
        let runtime = Runtime::new().expect("a runtime");
        let running = runtime.block_on(evenkeel::start(settings)).expect("a peer");
        Self {
            running,
            runtime,
            _folder: folder,
        }
    }

    fn link(&self) -> Arc<dyn Link> {
        Arc::clone(
            &self
                .running
                .handles()
                .cluster
                .as_ref()
                .expect("the peer is in a cluster")
                .link,
        )
    }

    /// Sends unknown messages on every channel that carries messages, and an unknown query.
    fn send_unknown_messages(&self, to: &PeerId) {
        let unknown_kind: &[u8] = &[0, 99, 1, 2, 3];
        let unknown_variant: &[u8] = &[0, 4, 0, 0, 3, 200];
        for channel in [Channel::Gossip, Channel::Hint, Channel::Election, Channel::Catalog] {
            for message in [unknown_kind, unknown_variant] {
                self.link()
                    .send(MessageTarget::Peer(to.clone()), channel, message.to_vec().into());
            }
        }
        let link = self.link();
        let response = link.ask(to.clone(), unknown_kind.to_vec().into(), Duration::from_secs(2));
        assert!(self.runtime.block_on(response).is_err(), "no peer knows the query");
    }
}

fn settings(id: &str, seed: SocketAddr) -> String {
    format!(
        r#"
        [peer]
        id = "{id}"

        [api]
        listen = "127.0.0.1:0"

        [cluster]
        listen = "127.0.0.1:0"
        seeds = ["{seed}"]
        preset = "wan"
        electors = ["later"]

        [[pool]]
        name = "own"
        node = [{{ id = "own-1", address = "127.0.0.1:9" }}]
        "#
    )
}

fn send(api: SocketAddr, request: &Request<'_>) -> ApiResponse {
    let api = Api {
        address: api,
        namespace: None,
    };
    api.request(request, WAIT_TIMEOUT)
        .unwrap_or_else(|broken| panic!("{} {}: {broken:?}", request.method, request.path))
}

#[test]
fn peers_work_with_a_peer_of_a_later_version_and_keep_its_unknown_keys() {
    let desired = json!({
        "pool": [{ "name": "web", "node": [{ "id": "web-1", "address": "127.0.0.1:9" }], "warp": { "factor": 9 } }],
        "galaxy": [{ "name": "andromeda" }]
    });
    let Value::Object(desired) = desired else {
        unreachable!()
    };
    let seed = cluster_tests::ports::free();
    let later = LaterVersion::start(seed, desired);
    let agreed = later.running.handles().catalog.clone();
    wait_until(
        "the later version to become the leader and to commit its catalog",
        || agreed.applied().revision().is_some(),
    );

    let peers: Vec<Peer> = ["old-1", "old-2"]
        .iter()
        .map(|id| Peer::start_file(&settings(id, seed), &[]))
        .collect();
    for peer in &peers {
        wait_for(
            "a peer of this version to apply the catalog of the later version",
            WAIT_TIMEOUT,
            || {
                let catalog = peer.json("/api/v1/catalog");
                let is_whole = catalog["desired"]["galaxy"][0]["name"] == "andromeda"
                    && catalog["desired"]["pool"][0]["warp"]["factor"] == 9;
                (is_whole && catalog["behind"].is_null()).then_some(())
            },
        );
        let warnings = peer.json("/api/v1/catalog")["warnings"].to_string();
        assert!(warnings.contains("galaxy"), "{warnings}");
        assert!(
            peer.json("/api/v1/nodes").to_string().contains("web-1"),
            "the peer uses the part of the catalog that it knows"
        );
    }

    // Unknown messages and queries are rejected one by one, and no link is closed because of them.
    for id in ["old-1", "old-2"] {
        (0..50).for_each(|_| later.send_unknown_messages(&id.parse().expect("an id")));
    }
    for peer in &peers {
        wait_until("all peers to see each other alive", || {
            let rows = peer.json("/api/v1/peers")["items"].clone();
            rows.as_array()
                .is_some_and(|rows| rows.len() == 3 && rows.iter().all(|row| row["state"] == "alive"))
        });
        assert!(!peer.log().contains("lost the link"), "{}", peer.log());
    }

    // Peers of this version become electors, and one of them becomes the leader. Its writes keep the unknown keys.
    for id in ["old-1", "old-2"] {
        wait_for("the peer to be an elector", WAIT_TIMEOUT, || {
            let request = Request::write("POST", "/api/v1/electors", json!({ "id": id }));
            (send(peers[0].api(), &request).status == 201).then_some(())
        });
    }
    later.runtime.block_on(later.running.stop());
    let (leader, _) = wait_for("a peer of this version to become the leader", WAIT_TIMEOUT, || {
        peers[1].json("/api/v1/leader")["leader"]["id"]
            .as_str()
            .filter(|id| *id != "later")
            .map(str::to_owned)
    });
    report::figure("leader after the later version has left", leader);
    let request = Request::write(
        "PUT",
        "/api/v1/nodes/web-1",
        json!({ "address": "127.0.0.1:10", "weight": 7 }),
    );
    let response = send(peers[1].api(), &request);
    assert_eq!(response.status, 200, "{}", response.json);
    let catalog = peers[1].json("/api/v1/catalog");
    assert_eq!(catalog["desired"]["galaxy"][0]["name"], "andromeda");
    assert_eq!(catalog["desired"]["pool"][0]["warp"]["factor"], 9);
    assert_eq!(catalog["desired"]["pool"][0]["node"][0]["weight"], 7);

    // An unknown key in a write by a user is still an error.
    let misspelled = Request::write(
        "PUT",
        "/api/v1/nodes/web-1",
        json!({ "address": "127.0.0.1:10", "wieght": 7 }),
    );
    let rejected = send(peers[0].api(), &misspelled);
    assert_eq!(
        (
            rejected.status,
            rejected.json["error"]["faults"].as_array().map(Vec::len)
        ),
        (422, Some(1)),
        "{}",
        rejected.json
    );
}
