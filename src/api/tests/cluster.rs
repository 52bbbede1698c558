//! Requests to a peer that is in a cluster.

use evenkeel_cluster::carry::{TrunkSettings, Trunks};
use evenkeel_cluster::link::TrustSource;
use evenkeel_cluster::wire::TrunkEnd;
use evenkeel_core::keys::KeyRing;
use evenkeel_core::model::{ClusterId, Revision};

use super::*;

/// Returns trunks that nothing dials, so that they have neither a thread nor a port.
fn unused_trunks() -> Trunks {
    let settings = TrunkSettings {
        cluster: "prod".parse().unwrap(),
        own: TrunkEnd {
            id: "ams-1".parse().unwrap(),
            incarnation: 3,
        },
        listen: "10.0.0.1:7941".parse().unwrap(),
        threads: 1,
    };
    let trust = TrustSource::Keys(KeyRing::of_loopback(&settings.cluster));
    Trunks::new(settings, trust)
}

/// A link with a fixed state, which is all that the API reads.
#[derive(Debug)]
struct FixedLink(LinksSnapshot);

impl Link for FixedLink {
    fn send(&self, _: MessageTarget, _: Channel, _: bytes::Bytes) {
        unreachable!("the API sends no messages to peers");
    }

    fn ask(&self, _: PeerId, _: bytes::Bytes, _: Duration) -> LinkFuture<'_, Result<bytes::Bytes, PeerRequestError>> {
        unreachable!("the API sends no requests to peers");
    }

    fn can_dial(&self, _: PeerId, _: std::net::SocketAddr) -> LinkFuture<'_, bool> {
        unreachable!("the API dials no peer");
    }

    fn known(&self) -> LinksSnapshot {
        self.0.clone()
    }

    fn events(&self) -> LinkEvents {
        unreachable!("the API does not wait for events of links");
    }

    fn identify(&self, _: std::net::SocketAddr) -> Option<PeerId> {
        unreachable!("the API dials no peer");
    }

    fn set_cluster_id(&self, _: Option<ClusterId>) {
        unreachable!("the API does not set the cluster id");
    }

    fn set_timings(&self, _: std::collections::BTreeMap<PeerId, evenkeel_cluster::link::LinkTiming>) {
        unreachable!("the API changes no timers");
    }

    fn set_gate(&self, _: evenkeel_cluster::link::LinkGate) {
        unreachable!("the API keeps no peer out");
    }

    fn other_cluster_at(&self, _: std::net::SocketAddr) -> LinkFuture<'_, Option<ClusterId>> {
        unreachable!("the API dials no peer");
    }

    fn forget(&self, _: &PeerId) {
        unreachable!("the API forgets no peer");
    }

    fn close(&self) -> LinkFuture<'_, ()> {
        unreachable!("the API closes no link");
    }
}

/// Returns the peer of [`handles`] in a cluster: `fra-1` is alive and has a link, `waw-1` is dead, and a peer with
/// another key was rejected.
pub(crate) fn in_cluster() -> Handles {
    let now = sys::now();
    let row = |id: &str, state| PeerRow {
        region: Some("eu-west".parse().unwrap()),
        state,
        api: Some("127.0.0.1:8080".into()),
        software: Some("evenkeel 0.1.0".into()),
        incarnation: 7,
        ..PeerRow::new(id.parse().unwrap(), "10.0.0.2:7940".parse().unwrap(), now)
    };
    let mut counts = LinkCounts::default();
    counts.refusals[RejectReason::WrongKey as usize] = 3;
    let gossip = &mut counts.channels[Channel::Gossip as usize];
    (gossip.sent, gossip.late) = (7, 2);
    let links = LinksSnapshot {
        peers: vec![PeerLink {
            id: "fra-1".parse().unwrap(),
            region: "eu-west".parse().unwrap(),
            address: "10.0.0.2:7940".parse().unwrap(),
            remote: None,
            incarnation: 7,
            software: "evenkeel 0.1.0".into(),
            state: LinkState::Up,
            since: now,
            dropped: 2,
            rtt: Some(Duration::from_micros(1_250)),
            min_rtt: None,
            bytes_sent: 10,
            bytes_received: 20,
            datagrams_received: 3,
            heard_at: None,
            dial_refusal: None,
        }],
        refusals: vec![SeenRefusal {
            reason: RejectReason::WrongKey,
            address: "10.0.0.9:5000".parse().unwrap(),
            by_other: false,
            count: 3,
            last: now,
        }],
        silent_addresses: Vec::new(),
        taken_ids: Vec::new(),
        counts,
        aliases: Vec::new(),
        cluster_id: None,
    };
    let peers = Arc::new(vec![row("fra-1", PeerState::Alive), row("waw-1", PeerState::Dead)]);
    let cluster = ClusterHandles {
        trunks: unused_trunks(),
        quic: None,
        name: "prod".parse().unwrap(),
        preset: evenkeel_core::model::Preset::Lan,
        advertise: "10.0.0.1:7940".parse().unwrap(),
        api: "127.0.0.1:8080".into(),
        incarnation: 3,
        link: Arc::new(FixedLink(links)),
        gossip: Arc::<gossip::GossipCounters>::default(),
    };
    let handles = Handles {
        cluster: Some(cluster),
        ..handles()
    };
    handles.context().state.update(|state| state.peers = peers);
    handles
}

/// Replaces times by `lately`, after a check that each is less than a minute ago.
fn replace_times(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            for (key, value) in fields {
                if ["last_heard_ms", "since_ms", "last_ms_ago"].contains(&key.as_str()) && !value.is_null() {
                    assert!(value.as_u64().is_some_and(|ms| ms < 60_000), "{key}: {value}");
                    *value = json!("lately");
                }
                replace_times(value);
            }
        }
        Value::Array(items) => items.iter_mut().for_each(replace_times),
        _ => {}
    }
}

#[tokio::test]
async fn peers_have_the_expected_json() {
    let (status, mut peers) = json_of(&in_cluster(), "/api/v1/peers").await;
    assert_eq!(status, StatusCode::OK);
    replace_times(&mut peers);
    let own = concat!("evenkeel ", env!("CARGO_PKG_VERSION"));
    let fra = json!({
        "id": "fra-1", "region": "eu-west", "state": "alive", "this": false, "addresses": ["10.0.0.2:7940"],
        "api": "127.0.0.1:8080", "software": "evenkeel 0.1.0", "incarnation": 7, "leaving": false, "doubtful": false,
        "catalog_version": null, "last_heard_ms": "lately",
        "link": {"state": "up", "since_ms": "lately", "rtt_ms": 1.25, "bytes_sent": 10, "bytes_received": 20,
                 "messages_dropped": 2},
        "paths": [], "refused": null, "transient": false, "retired": false
    });
    let waw = json!({
        "id": "waw-1", "region": "eu-west", "state": "dead", "this": false, "addresses": ["10.0.0.2:7940"],
        "api": "127.0.0.1:8080", "software": "evenkeel 0.1.0", "incarnation": 7, "leaving": false, "doubtful": false,
        "catalog_version": null, "last_heard_ms": "lately", "link": null, "paths": [], "refused": null,
        "transient": false, "retired": false
    });
    let expected = json!({
        "items": [
            {"id": null, "region": null, "state": "refused", "this": false, "addresses": ["10.0.0.9:5000"], "api": null,
             "software": null, "incarnation": null, "leaving": false, "doubtful": false, "catalog_version": null,
             "last_heard_ms": "lately", "link": null, "paths": [], "transient": false, "retired": false,
             "refused": {"reason": "wrong_key", "hint": RejectReason::WrongKey.hint(), "by": "this", "count": 3,
                         "last_ms_ago": "lately"}},
            {"id": "ams-1", "region": "default", "state": "alive", "this": true, "addresses": ["10.0.0.1:7940"],
             "api": "127.0.0.1:8080", "software": own, "incarnation": 3, "leaving": false, "doubtful": false,
             "catalog_version": null, "last_heard_ms": null, "link": null, "paths": [], "refused": null,
             "transient": false, "retired": false},
            fra, waw,
        ],
        "next": null, "as_of": "now", "missing_peers": ["waw-1"]
    });
    assert_eq!(peers, expected);
    assert_eq!(
        json_of(&in_cluster(), "/api/v1/peers/fra-1").await.1["link"]["state"],
        "up"
    );
    let (status, unknown) = json_of(&in_cluster(), "/api/v1/peers/fra-2").await;
    assert_eq!(
        (status, &unknown["error"]["code"]),
        (StatusCode::NOT_FOUND, &json!("unknown_peer"))
    );
    assert_eq!(unknown["error"]["hint"], "Did you mean fra-1?");
}

#[tokio::test]
async fn no_page_leaves_out_a_refusal_by_the_other_side() {
    let mut handles = in_cluster();
    let cluster = handles.cluster.as_mut().unwrap();
    let mut links = cluster.link.known();
    let own_refusal = links.refusals[0];
    links.refusals.push(SeenRefusal {
        by_other: true,
        ..own_refusal
    });
    cluster.link = Arc::new(FixedLink(links));
    let (_, first) = json_of(&handles, "/api/v1/peers?limit=1").await;
    let after = evenkeel_core::http_client::percent_encode(first["next"].as_str().unwrap());
    let (_, second) = json_of(&handles, &format!("/api/v1/peers?limit=1&after={after}")).await;
    let by = [first, second].map(|page| page["items"][0]["refused"]["by"].clone());
    assert_eq!(by, [json!("this"), json!("other")]);
}

#[tokio::test]
async fn a_peer_without_a_cluster_lists_only_itself() {
    let (peers, _) = ids(&handles(), "/api/v1/peers").await;
    assert_eq!(peers, ["ams-1"]);
    let (_, cluster) = json_of(&handles(), "/api/v1/cluster").await;
    assert_eq!((&cluster["name"], &cluster["gossip"]), (&Value::Null, &Value::Null));
    assert_eq!(
        cluster["peers"],
        json!({"total": 1, "alive": 1, "suspect": 0, "dead": 0, "refused": 0})
    );
}

#[tokio::test]
async fn the_cluster_has_the_expected_json() {
    let handles = in_cluster();
    let (status, cluster) = json_of(&handles, "/api/v1/cluster").await;
    let expected = json!({
        "name": "prod", "preset": "lan", "peer": "ams-1",
        "peers": {"total": 3, "alive": 2, "suspect": 0, "dead": 1, "refused": 1},
        "doubtful": [], "nodes": {"total": 4, "usable": 2, "up": 2, "degraded": 0, "down": 1, "unknown": 1},
        "disagreements": [], "disagreements_unlisted": 0,
        "gossip": {
            "messages_sent_total": 0, "sent_bytes_total": 0, "messages_received_total": 0, "received_bytes_total": 0,
            "rounds_over_budget_total": 0, "unreadable_total": 0, "refused_total": 0, "left_out_total": 0,
            "values_unreadable_total": 0, "peers_refused_total": 0
        },
        "as_of": "now", "missing_peers": ["waw-1"]
    });
    assert_eq!((status, cluster), (StatusCode::OK, expected));
}

/// Returns the view of peer `ams-1` with node `web-1`, after a vote of this peer and one of `fra-1`. Both have reached
/// the node before. `own_vote`: `None` if only `fra-1` checks the node.
fn view_after_votes(own_vote: Option<Health>, other_vote: Health) -> Arc<View> {
    let pools = || vec![pool("web", vec![node("web-1", 8_001)])];
    let own = Member {
        id: "ams-1".parse().unwrap(),
        region: RegionName::default(),
    };
    let other_member = Member {
        id: "fra-1".parse().unwrap(),
        region: RegionName::default(),
    };
    let fra: PeerId = "fra-1".parse().unwrap();
    let now = sys::now();
    let first = view::first_view(
        &Catalog::new(pools()).unwrap(),
        Arc::new(Members::new(own, [other_member])),
        now,
    );
    let key = first.node(&"web-1".parse().unwrap()).unwrap().1.key;
    let observation = Observation {
        vote: own_vote,
        reached_before: true,
        ..Observation::default()
    };
    let report = evenkeel_core::model::NodeHealthReport {
        vote: Some(other_vote),
        reached_before: true,
        ejected: other_vote == Health::Down,
        ..Default::default()
    };
    let mut changes = ViewChanges::default();
    for event in [
        Event::Observed { node: key, observation },
        Event::OwnSwept { at: now },
        Event::Heard {
            observer: fra.clone(),
            page: 0,
            nodes: vec![(key, report)],
        },
        Event::Swept { observer: fra, at: now },
    ] {
        changes.add(&first, event);
    }
    Arc::new(first.with_changes(changes, now))
}

#[tokio::test]
async fn disagreements_about_a_node_list_the_verdict_of_each_peer() {
    let handles = in_cluster();
    handles.view.store(view_after_votes(Some(Health::Up), Health::Down));
    let (_, cluster) = json_of(&handles, "/api/v1/cluster").await;
    let expected = json!([{"node": "web-1", "up": ["ams-1"], "degraded": [], "down": ["fra-1"]}]);
    assert_eq!(cluster["disagreements"], expected);
    let (_, seen) = json_of(&handles, "/api/v1/nodes/web-1/observations").await;
    assert_eq!(seen["items"][1]["observer"], "fra-1");
    assert_eq!(
        (&seen["items"][1]["ejected"], &seen["items"][1]["last_result"]),
        (&json!(true), &Value::Null)
    );
}

#[tokio::test]
async fn checks_accept_the_regions_that_the_api_lists() {
    let handles = handles();
    let member = |id: &str, region: &str| Member {
        id: id.parse().unwrap(),
        region: region.parse().unwrap(),
    };
    // The node has no region of its own, so it is in the region of the first peer.
    let members = Members::new(member("ams-1", "eu"), [member("a-1", "us-east")]);
    let catalog = Catalog::new(vec![pool("web", vec![node("web-1", 8_001)])]).unwrap();
    handles
        .view
        .store(Arc::new(view::first_view(&catalog, Arc::new(members), sys::now())));
    let (_, list) = json_of(&handles, "/api/v1/lb/regions").await;
    assert_eq!(list["regions"][0]["region"], "us-east");
    // With the correct name, the peer would connect to the node.
    let request = Request::post("/api/v1/lb/health/check?region=us-eats").header(header::HOST, "localhost");
    let response = ask(&handles, request.body(Body::empty()).unwrap()).await;
    assert_eq!(response.status(), StatusCode::NOT_FOUND);
    let error = body(response).await;
    assert!(error.contains("Did you mean us-east?"), "{error}");
}

#[tokio::test]
async fn a_node_that_fails_the_checks_of_this_peer_is_ejected_locally() {
    let handles = handles();
    handles.view.store(view_of(
        vec![pool("web", vec![node("web-1", 8_001), node("web-2", 8_002)])],
        vec![
            observed(&node("web-1", 8_001), Health::Down),
            observed(&node("web-2", 8_002), Health::Up),
        ],
    ));
    for (node, local) in [("web-1", "ejected"), ("web-2", "admitted")] {
        let (_, body) = json_of(&handles, &format!("/api/v1/nodes/{node}")).await;
        assert_eq!(body["state"]["local"], local, "{node}");
    }
}

#[tokio::test]
async fn a_dead_peer_makes_the_health_degraded() {
    let (_, report) = json_of(&in_cluster(), "/api/health/detailed").await;
    let reason = json!({"code": "peers_missing", "message": "Peer waw-1 has stopped or is unreachable."});
    assert!(report["reasons"].as_array().unwrap().contains(&reason), "{report}");
    assert_eq!(
        report["checks"]["peers"],
        json!({"status": "degraded", "error": reason["message"]})
    );
    assert_eq!(report["checks"]["leader"]["status"], "degraded");
}

#[tokio::test]
async fn a_node_that_responds_to_no_request_makes_the_health_degraded() {
    let handles = healthy_handles();
    let live = Arc::clone(&handles.view.load().node(&"api-1".parse().unwrap()).unwrap().1.live);
    live.suspect_silent();
    let (_, health) = json_of(&handles, "/api/health").await;
    assert_eq!(health["status"], "healthy", "the node may only be slow");
    live.confirm_silence(sys::now().checked_sub(Duration::from_secs(5)).unwrap());
    let (status, health) = json_of(&handles, "/api/health").await;
    let message = "Node api-1 of pool api does not respond to requests.";
    assert_eq!((status, &health["status"]), (StatusCode::OK, &json!("degraded")));
    assert_eq!(
        health["reasons"],
        json!([{"code": "nodes_not_responding", "message": message}])
    );
    let (_, problems) = json_of(&handles, "/api/v1/problems?pool=api").await;
    let since: jiff::Timestamp = problems["items"][0]["since"].as_str().unwrap().parse().unwrap();
    let passed = jiff::Timestamp::try_from(sys::wall_now())
        .unwrap()
        .duration_since(since);
    assert!((5..60).contains(&passed.as_secs()), "{health}");
    live.clear_suspicion();
    let (_, health) = json_of(&handles, "/api/health").await;
    assert_eq!(health["status"], "healthy");
}

#[tokio::test]
async fn a_node_that_is_excluded_makes_the_health_degraded() {
    let handles = healthy_handles();
    let live = Arc::clone(&handles.view.load().node(&"api-1".parse().unwrap()).unwrap().1.live);
    live.set_excluded(true);
    let (status, health) = json_of(&handles, "/api/health").await;
    let message = "Node api-1 of pool api fails requests and is excluded.";
    assert_eq!((status, &health["status"]), (StatusCode::OK, &json!("degraded")));
    assert_eq!(
        health["reasons"],
        json!([{"code": "nodes_excluded", "message": message}])
    );
    // If the node responds to no request at all, there is only one reason.
    live.confirm_silence(sys::now());
    let (_, health) = json_of(&handles, "/api/health").await;
    assert_eq!(health["reasons"].as_array().unwrap().len(), 1, "{health}");
    live.clear_suspicion();
    live.set_excluded(false);
    let (_, health) = json_of(&handles, "/api/health").await;
    assert_eq!(health["status"], "healthy");
}

#[tokio::test]
async fn a_node_that_only_this_peer_cannot_reach_makes_the_health_degraded() {
    let handles = healthy_handles();
    let message = "Node web-1 of pool web is up for other peers, but this peer cannot reach it.";
    let reason = json!({"code": "nodes_out_of_reach", "message": message});
    for (own_vote, is_lost) in [(Health::Down, true), (Health::Up, false)] {
        handles.view.store(view_after_votes(Some(own_vote), Health::Up));
        let (_, health) = json_of(&handles, "/api/health").await;
        assert_eq!(
            health["reasons"].as_array().unwrap().contains(&reason),
            is_lost,
            "{health}"
        );
        assert!(!is_lost || health["status"] == "degraded", "{health}");
    }
    // If only other peers check the node, failed connections show that, but not while the node may be restarting.
    handles.view.store(view_after_votes(None, Health::Up));
    let live = Arc::clone(&handles.view.load().node(&"web-1".parse().unwrap()).unwrap().1.live);
    live.suspect();
    for (seconds, is_lost) in [(30, true), (0, false)] {
        let responded_at = sys::now().checked_sub(Duration::from_secs(seconds)).unwrap();
        live.note_response(responded_at, responded_at);
        let (_, health) = json_of(&handles, "/api/health").await;
        assert_eq!(
            health["reasons"].as_array().unwrap().contains(&reason),
            is_lost,
            "{health}"
        );
    }
}

#[tokio::test]
async fn a_former_primary_is_marked_and_makes_the_health_degraded() {
    use evenkeel_core::model::{Check, CheckKind, PostgresCheck};
    let nodes = [node("web-1", 8_001), node("web-2", 8_002)];
    let mut web = pool("web", nodes.to_vec());
    web.checks = Check::of(CheckKind::Postgres(PostgresCheck::default())).into();
    let primary = |node: &Node, timeline| {
        let Event::Observed { node, observation } = observed(node, Health::Up) else {
            unreachable!()
        };
        let replication = Some(ReplicationState {
            role: PostgresRole::Primary,
            timeline,
        });
        Event::Observed {
            node,
            observation: Observation {
                replication,
                ..observation
            },
        }
    };
    let handles = healthy_handles();
    handles
        .view
        .store(view_of(vec![web], vec![primary(&nodes[0], 2), primary(&nodes[1], 3)]));
    let (_, list) = json_of(&handles, "/api/v1/nodes").await;
    let former = [0, 1].map(|at| &list["items"][at]["former_primary"]);
    assert_eq!(former, [&json!(true), &json!(false)], "{list}");
    let (_, health) = json_of(&handles, "/api/health").await;
    let message = "Node web-1 of pool web still acts as the primary, although another node was promoted later.";
    let reason = json!({"code": "former_primary", "message": message});
    assert!(health["reasons"].as_array().unwrap().contains(&reason), "{health}");
    assert_eq!(health["status"], "degraded");
}

#[tokio::test]
async fn a_peer_without_a_leader_is_degraded_and_ready() {
    let handles = in_cluster();
    for path in ["/api/health", "/api/health/detailed"] {
        let (status, health) = json_of(&handles, path).await;
        let reasons = health["reasons"].as_array().unwrap();
        let reason = reasons.iter().find(|reason| reason["code"] == "nobody_leads").unwrap();
        assert!(
            reason["message"].as_str().unwrap().contains("traffic is not affected"),
            "{reason}"
        );
        assert_eq!(
            (status, &health["status"], &health["ready"]),
            (StatusCode::OK, &json!("degraded"), &json!(true))
        );
    }
    let (_, report) = json_of(&handles, "/api/health/detailed").await;
    assert_eq!(
        (&report["leader"]["leader"], &report["catalog"]["revision"]),
        (&Value::Null, &Value::Null)
    );
    let page = body(ask(&handles, get("/metrics")).await).await;
    for line in [
        "evenkeel_election_leader_known 0.0",
        "evenkeel_electors 0.0",
        "evenkeel_catalog_revision 0.0",
    ] {
        assert!(page.lines().any(|shown| shown == line), "{line}: {page}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_region_without_an_alternative_cannot_be_shifted() {
    let post = |path: String| {
        Request::post(path)
            .header(header::HOST, "localhost")
            .body(Body::empty())
            .unwrap()
    };
    let alone = handles();
    set_catalog(
        &alone,
        catalog::CatalogSource::File {
            desired: Arc::default(),
        },
        Catalog::new(vec![pool("web", vec![node("web-1", 8_001)])]).unwrap(),
    );
    for action in ["shift", "drill"] {
        let response = ask(&alone, post(format!("/api/v1/regions/default/{action}"))).await;
        assert_eq!(response.status(), StatusCode::CONFLICT, "{action}");
        let error = body(response).await;
        assert!(
            error.contains("no pool has nodes both there and in another region"),
            "{error}"
        );
        // With nodes in two regions, the request reaches the leader, which is missing here.
        let response = ask(&handles(), post(format!("/api/v1/regions/default/{action}"))).await;
        assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE, "{action}");
    }
}

/// Scaling started the node on `fra-1`. When that peer was lost, this one moved the node to its own machine.
#[tokio::test]
async fn a_started_node_belongs_to_the_peer_that_has_moved_it() {
    let managed = json!({
        "nodes": { "web-i39": { "moved": {
            "address": "10.0.0.1:8002", "from_address": "10.0.0.1:8001", "executor": "ams-1", "intent": "i42",
        } } },
        "started": { "web-i39": {
            "pool": "web", "region": "eu-west", "address": "10.0.0.1:8001", "executor": "fra-1", "intent": "i39",
            "at_ms": 1,
        } },
    });
    let committed = catalog::CatalogBody {
        managed: serde_json::from_value(managed).unwrap(),
        ..catalog::CatalogBody::default()
    };
    let source = catalog::CatalogSource::Committed {
        revision: Revision::new(42).unwrap(),
        etag: catalog::Etag::of(&committed.desired),
        body: Arc::new(committed),
    };
    let handles = handles();
    set_catalog(&handles, source, Catalog::default());

    let (_, status) = json_of(&handles, "/api/v1/failover").await;
    let started = &status["started"][0];
    assert_eq!(
        (&started["address"], &started["peer"]),
        (&json!("10.0.0.1:8002"), &json!("ams-1"))
    );
    // Its peer is alive, so the node has to be stopped.
    let request = Request::delete("/api/v1/nodes/web-i39").header(header::HOST, "localhost");
    let response = ask(&handles, request.body(Body::empty()).unwrap()).await;
    assert_eq!(response.status(), StatusCode::CONFLICT);
    let error = body(response).await;
    assert!(error.contains("because the scaling of pool"), "{error}");
}
