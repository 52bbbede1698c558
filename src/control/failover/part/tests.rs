use std::pin::Pin;

use evenkeel_cluster::catalog::{CatalogBody, CatalogHandle, CatalogSetup, CatalogSource};
use evenkeel_cluster::election::Leadership;
use evenkeel_cluster::supervise::{ChildStatusBoard, Supervisor};
use evenkeel_core::model::{Electors, EventKind, Member, NodeKey, NodeSpeed, RegionName, Revision};
use evenkeel_core::sys::Rng;
use evenkeel_core::tls::ClientConfigs;
use evenkeel_driver::{Driver, Effect, EffectError, EffectResult, Executor, NodeUsage};
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::*;
use crate::failover::{FailoverHandle, OperationAction, failover_child};

/// A driver whose only node always uses 95 % of its CPU. No health check measures that.
#[derive(Debug)]
struct BusyDriver;

type DriverFuture<'f, T> = Pin<Box<dyn Future<Output = Result<T, EffectError>> + Send + 'f>>;

impl Driver for BusyDriver {
    fn act<'d, 'e, 'f>(&'d self, _: &'e Effect) -> DriverFuture<'f, EffectResult>
    where
        'd: 'f,
        'e: 'f,
        Self: 'f,
    {
        Box::pin(async { Ok(EffectResult::default()) })
    }

    fn usage<'d, 'f>(&'d self) -> DriverFuture<'f, Vec<NodeUsage>>
    where
        'd: 'f,
        Self: 'f,
    {
        let usage = json!({ "node": "us-1", "cpu_percent": 95.0, "memory_mb": null, "is_healthy": null });
        Box::pin(async { Ok(vec![serde_json::from_value(usage).unwrap()]) })
    }
}

/// Starts the failover of a peer that applies this catalog and has the driver `vpn`.
async fn start(desired: serde_json::Value) -> (PeerContext, FailoverHandle, Supervisor) {
    let own = Member {
        id: "ams-1".parse().unwrap(),
        region: RegionName::default(),
    };
    let body = CatalogBody::first(serde_json::from_value(desired).unwrap(), &own.id, 0);
    let catalog = Arc::new(body.resolve().unwrap().catalog);
    let source = CatalogSource::Committed {
        revision: Revision::new(1).unwrap(),
        etag: body.etag(),
        body: Arc::new(body),
    };
    let (context, _) = PeerContext::new(
        own,
        AppliedCatalog {
            source,
            catalog,
            ..AppliedCatalog::default()
        },
    );
    let folder = tempfile::tempdir().unwrap();
    let (catalog, _) = CatalogHandle::new(&context, CatalogSetup::in_folder(folder.path(), mpsc::channel(1).0));
    let drivers = [("vpn".parse().unwrap(), Arc::new(BusyDriver) as Arc<dyn Driver>)].into();
    let executor = Executor::new(drivers, folder.path().join("driver"), Rng::from_seed(1));
    let (handle, child) = failover_child(&catalog, executor, ClientConfigs::trusting([]).unwrap().into());
    let supervisor = Supervisor::start(ChildStatusBoard::default(), Rng::from_seed(1))
        .await
        .unwrap();
    supervisor.add(child).await.unwrap();
    (context, handle, supervisor)
}

fn elect(context: &PeerContext, leadership: Leadership) {
    context.state.update(|state| {
        let status = Arc::make_mut(&mut state.election);
        status.electors = Electors::new(["ams-1", "fra-1", "waw-1"].map(|id| id.parse().unwrap())).ok();
        status.takes_changes = matches!(leadership, Leadership::Own { .. });
        (status.leadership, status.since) = (leadership, sys::now());
    });
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_knows_how_long_a_driver_has_reported_a_high_load() {
    let node = json!({ "id": "us-1", "address": "192.0.2.1:80", "region": "us" });
    let pool = json!({ "name": "exits", "failover": { "driver": "vpn", "hot_for": "300s" }, "node": [node] });
    let (context, _, supervisor) = start(json!({ "pool": [pool] })).await;
    // Only exits move without a written limit. A proxy listener makes the nodes of its pool exits.
    let summary = serde_json::from_value(json!({ "setup": { "exit_pools": ["exits"] } })).unwrap();
    context
        .state
        .update(|state| state.report.summary = Some(Arc::new(summary)));
    let events = &context.events;
    let refused_moves = || {
        let events = events.all().into_iter().filter_map(|event| match event.happened {
            EventKind::PlanRefused { trigger, .. } => Some(trigger),
            _ => None,
        });
        events.collect::<Vec<_>>()
    };
    elect(
        &context,
        Leadership::Other {
            leader: "fra-1".parse().unwrap(),
            term: Term::new(1).unwrap(),
        },
    );
    sleep(Duration::from_secs(200)).await;
    elect(
        &context,
        Leadership::Own {
            term: Term::new(2).unwrap(),
            first: false,
        },
    );
    sleep(Duration::from_secs(90)).await;
    assert_eq!(refused_moves(), [""; 0], "the load was not high for 300 s yet");
    // There is no other server, so the move that is due is refused.
    sleep(Duration::from_secs(20)).await;
    assert_eq!(refused_moves(), ["cpu"]);
    supervisor.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_speed_test_moves_no_node_after_its_pool_has_lost_them() {
    for has_speed_tests in [true, false] {
        let node = json!({ "id": "us-1", "address": "192.0.2.1:80", "region": "us" });
        let mut pool = json!({ "name": "exits", "failover": { "driver": "vpn" }, "node": [node] });
        if has_speed_tests {
            pool["speed_test"] = json!({ "way": "socks5", "endpoints": ["https://www.example.com"] });
        }
        let (context, _, supervisor) = start(json!({ "pool": [pool] })).await;
        let node = context
            .view
            .load()
            .node(&"us-1".parse().unwrap())
            .unwrap()
            .1
            .settings()
            .clone();
        let speed = NodeSpeed {
            at_s: 1,
            latency_ms: None,
            download_mbps: None,
            upload_mbps: None,
            reaches_endpoints: Some(false),
        };
        let speeds = [(
            NodeKey::of_placement(&node.id, &node.address, node.server.as_ref()),
            speed,
        )];
        context
            .state
            .update(|state| state.report.speeds = Arc::new(speeds.into()));
        elect(
            &context,
            Leadership::Own {
                term: Term::new(1).unwrap(),
                first: false,
            },
        );
        let events = &context.events;
        sleep(Duration::from_secs(40)).await;
        // There is no other server, so a move is refused.
        let is_refused = events.all().into_iter().any(|event| match event.happened {
            EventKind::PlanRefused { trigger, .. } => trigger == "endpoints_unreachable",
            _ => false,
        });
        assert_eq!(is_refused, has_speed_tests);
        supervisor.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_asks_for_the_drivers_before_it_answers_an_operator() {
    let node = json!({ "id": "us-1", "address": "192.0.2.1:80", "region": "us" });
    let pool = json!({ "name": "exits", "failover": { "driver": "vpn" }, "node": [node] });
    let server = json!({ "id": "spare", "region": "us", "address": "192.0.2.2" });
    let (context, handle, supervisor) = start(json!({ "pool": [pool], "server": [server] })).await;
    elect(
        &context,
        Leadership::Own {
            term: Term::new(1).unwrap(),
            first: false,
        },
    );
    let what = OperationAction::Move {
        node: "us-1".parse().unwrap(),
        to: None,
        mode: None,
        ignores_limits: true,
    };
    let response = handle
        .operate_as_leader(ManualOperation {
            what,
            by: String::new(),
            evidence: None,
        })
        .await;
    // The driver is known, so the leader gets as far as the servers. No election confirms it to those that check them.
    let OperationResponse::Refused(OperationError::Against { constraint, .. }) = &response else {
        panic!("{response:?}")
    };
    assert_eq!(&**constraint, "candidates", "{response:?}");
    supervisor.stop().await;
}
