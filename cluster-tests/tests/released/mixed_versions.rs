//! Tests clusters of different versions: a peer of a release works with two of the current source, whichever of them is
//! the leader.

use std::path::PathBuf;

use cluster_tests::api::{Api, ApiResponse, Request};
use cluster_tests::loopback::Loopback;
use cluster_tests::node::NodeProcess;
use cluster_tests::peer::Peer;
use cluster_tests::raw::RawClient;
use cluster_tests::released_program::released_programs;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for, wait_until};
use cluster_tests::{binary, report};
use serde_json::{Value, json};

/// Index of the peer that runs the release. The others run the program under test.
const OLD: usize = 0;
/// Limit of the elections until the wanted peer wins. A random winner misses it once in a million runs.
const ELECTIONS_MAX: usize = 35;

#[test]
#[ignore = "soak: builds the releases"]
fn soak_a_released_peer_works_with_peers_of_the_current_source() {
    for (release, program) in released_programs() {
        let mut cluster = Cluster::start(program);
        for is_old in [true, false] {
            cluster.elect(is_old);
            report::line(&format!(
                "a peer of {} is the leader",
                if is_old { &release } else { "this source" }
            ));
            cluster.expect_health();
            cluster.expect_writes(is_old);
            cluster.expect_drains();
            cluster.expect_failover();
        }
        cluster.expect_no_new_key_until_the_release_is_gone();
    }
}

/// Cluster of three peers, one of them of the release, with a node that can run on any of four servers.
struct Cluster {
    loopback: Loopback,
    programs: [PathBuf; 3],
    sections: String,
    peers: Vec<Peer>,
    /// One process per server. The process at the address of the node acts as the node.
    servers: Vec<NodeProcess>,
    /// Node that is never moved.
    _spare: NodeProcess,
}

impl Cluster {
    fn start(released: PathBuf) -> Self {
        let servers: Vec<NodeProcess> = (0..4).map(|at| NodeProcess::start(&format!("s-{at}"))).collect();
        let spare = NodeProcess::start("web-2");
        let listed = servers.iter().enumerate().map(|(at, server)| {
            format!(
                r#"
                [[server]]
                id = "s-{at}"
                region = "default"
                address = "{}"
                "#,
                server.address()
            )
        });
        let sections = format!(
            r#"
            [api]
            listen = "127.0.0.1:0"

            [[listener]]
            name = "web"
            listen = "127.0.0.1:0"
            pool = "web"
            {}

            [[pool]]
            name = "web"
            failover = {{ cooldown = "0s" }}
            health = {{ type = "http", path = "/health", interval = "250ms", timeout = "500ms", rise = 1, fall = 2 }}

            [[pool.node]]
            id = "web-1"
            server = "s-0"
            address = "{}"

            [[pool.node]]
            id = "web-2"
            address = "{}"
            "#,
            listed.collect::<String>(),
            servers[0].address(),
            spare.address(),
        );
        let (loopback, now) = (Loopback::new(3).with_short_timers(), binary::evenkeel());
        let programs = [released, now.clone(), now];
        let peers = loopback.start(&programs.each_ref().map(PathBuf::as_path), &sections);
        let cluster = Self {
            loopback,
            programs,
            sections,
            peers,
            servers,
            _spare: spare,
        };
        cluster.wait_everywhere("the first catalog", |peer| {
            peer.json("/api/v1/catalog")["revision"].is_u64()
        });
        cluster
    }

    #[track_caller]
    fn wait_everywhere(&self, what: &str, holds: impl Fn(&Peer) -> bool) {
        wait_until(&format!("{what} at every peer"), || self.peers.iter().all(&holds));
    }

    fn request(&self, peer: usize, request: &Request<'_>) -> ApiResponse {
        let api = Api {
            address: self.peers[peer].api(),
            namespace: None,
        };
        let response = api.request(request, WAIT_TIMEOUT);
        response.unwrap_or_else(|error| {
            panic!(
                "{} {} at {}: {error:?}",
                request.method,
                request.path,
                self.loopback.id(peer)
            )
        })
    }

    /// Returns the leader that all peers agree on.
    fn leader(&self) -> usize {
        let agreed = || {
            let known: Vec<Value> = self
                .peers
                .iter()
                .map(|peer| peer.json("/api/v1/leader")["leader"]["id"].clone())
                .collect();
            let leader = (0..self.peers.len()).find(|&peer| known[0] == self.loopback.id(peer))?;
            known.iter().all(|id| *id == known[0]).then_some(leader)
        };
        wait_for("one leader", WAIT_TIMEOUT, agreed).0
    }

    /// Restarts leaders until the peer of the release leads, or one of the others. Kills every second one instead of
    /// stopping it.
    fn elect(&mut self, is_old: bool) {
        for election in 0..ELECTIONS_MAX {
            let leader = self.leader();
            if (leader == OLD) == is_old {
                return;
            }
            if election % 2 == 0 {
                self.peers[leader].process().kill();
            } else {
                assert_eq!(self.peers[leader].process().terminate().code(), Some(0));
            }
            let others: Vec<usize> = (0..self.peers.len()).filter(|&peer| peer != leader).collect();
            let gone = self.loopback.id(leader);
            wait_until("another leader", || {
                others.iter().all(|&peer| {
                    let id = self.peers[peer].json("/api/v1/leader")["leader"]["id"].clone();
                    id.is_string() && id != gone.as_str()
                })
            });
            let started = self.loopback.spawn(leader, &self.programs[leader], &self.sections);
            self.peers[leader] = Peer::await_ready_of(started);
        }
        panic!("the wanted peer was not elected in {ELECTIONS_MAX} elections");
    }

    fn expect_health(&self) {
        self.wait_everywhere("alive peers and healthy nodes", |peer| {
            let peers = peer.json("/api/v1/peers");
            let alive = peers["items"]
                .as_array()
                .is_some_and(|all| all.iter().filter(|row| row["state"] == "alive").count() == 3);
            let nodes = peer.json("/api/v1/nodes");
            let up = nodes["items"]
                .as_array()
                .is_some_and(|all| all.iter().all(|node| node["state"]["verdict"] == "up"));

            // A server that a node has left stays dead in this test.
            let health = peer.json("/api/health");
            let has_other_reason = health["reasons"].as_array().is_none_or(|all| {
                all.iter()
                    .any(|reason| reason["code"] != "server_down" && reason["code"] != "no_spare_server")
            });
            alive && up && !has_other_reason
        });
        for peer in &self.peers {
            assert_eq!(RawClient::connect(peer.listener("web")).get("/").status, 200);
        }
    }

    /// Sends a write to each peer, and checks that all peers apply it.
    fn expect_writes(&self, is_old: bool) {
        for peer_index in 0..self.peers.len() {
            let name = format!(
                "{}-by-{}",
                if is_old { "old" } else { "new" },
                self.loopback.id(peer_index)
            );
            let response = self.request(
                peer_index,
                &Request::write("POST", "/api/v1/regions", json!({ "name": name })),
            );
            assert_eq!(response.status, 201, "{}", response.json);
            self.wait_everywhere(&name, |peer| {
                let regions = peer.json("/api/v1/regions");
                regions["items"]
                    .as_array()
                    .is_some_and(|all| all.iter().any(|region| region["name"] == name.as_str()))
            });
        }
    }

    fn expect_no_new_key_until_the_release_is_gone(&mut self) {
        // The release does not know `exact_paths`.
        let route =
            json!({ "name": "wiki", "when": { "path": "/wiki" }, "then": { "refuse": 403, "exact_paths": true } });
        let add = |cluster: &Self| cluster.request(1, &Request::write("POST", "/api/v1/routes", route.clone()));
        let refused = add(self);
        assert!(
            refused.status == 409 && refused.json.to_string().contains("would misread it: p1;"),
            "{}",
            refused.json
        );
        self.peers[OLD].process().kill();
        wait_until("the dead peer", || {
            self.peers[1].get("/api/v1/peers").text().contains("\"dead\"")
        });
        assert_eq!(add(self).status, 409, "a peer that is down counts");
        self.peers[OLD] = Peer::await_ready_of(self.loopback.spawn(OLD, &self.programs[OLD], &self.sections));
        self.expect_health();
        self.peers[OLD].process().terminate();
        wait_until("the route", || add(self).status == 201);
        self.peers[OLD] = Peer::await_ready_of(self.loopback.spawn(OLD, &self.programs[OLD], &self.sections));
        wait_until("the problem", || {
            self.peers[1].get("/api/v1/problems").text().contains("peers_outdated")
        });
    }

    fn expect_drains(&self) {
        for peer_index in 0..self.peers.len() {
            let response = self.request(
                peer_index,
                &Request::write("POST", "/api/v1/nodes/web-2/drain", json!({})),
            );
            assert_eq!(response.status, 200, "{}", response.json);
            self.wait_everywhere("a drained node", |peer| {
                let drain = peer.json("/api/v1/nodes/web-2")["drain"].clone();
                drain["in_flight"] == 0 && drain["missing_peers"] == json!([])
            });
            for peer in &self.peers {
                assert_ne!(
                    RawClient::connect(peer.listener("web")).get("/").text(),
                    "web-2\n",
                    "a drained node gets no new requests"
                );
            }
            let response = self.request(
                peer_index,
                &Request::write("POST", "/api/v1/nodes/web-2/undrain", json!({})),
            );
            assert_eq!(response.status, 200, "{}", response.json);
            self.wait_everywhere("a node in use", |peer| {
                peer.json("/api/v1/nodes/web-2")["drain"].is_null()
            });
        }
    }

    /// Kills the server of a node, and checks that the node moves to another server.
    fn expect_failover(&mut self) {
        let server = self.peers[OLD].json("/api/v1/nodes/web-1")["server"].clone();
        let at = server
            .as_str()
            .and_then(|id| id.strip_prefix("s-")?.parse::<usize>().ok())
            .expect("its server");
        self.servers[at].kill();
        self.wait_everywhere("the node on another server", |peer| {
            let node = peer.json("/api/v1/nodes/web-1");
            node["server"] != server && node["state"]["verdict"] == "up"
        });
        self.wait_everywhere("the end of the plan", |peer| {
            let status = peer.json("/api/v1/failover");
            status["plans"] == json!([]) && status["attempts"][0]["outcome"] == "done"
        });
        self.servers[at].restart();
        self.expect_health();
    }
}
