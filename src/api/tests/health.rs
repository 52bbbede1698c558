//! Readiness and the health report.

use super::*;

#[tokio::test]
async fn health_says_whether_the_peer_is_ready_and_why_not() {
    let handles = empty_handles();
    assert_eq!(
        json_of(&handles, "/health").await,
        (
            StatusCode::SERVICE_UNAVAILABLE,
            json!({"status": "not_ready", "reason": "starting"})
        )
    );
    handles.readiness.set_ready();
    assert_eq!(
        json_of(&handles, "/health").await,
        (StatusCode::OK, json!({"status": "ready", "reason": null}))
    );
    handles.readiness.set_draining();
    assert_eq!(json_of(&handles, "/health").await.1["reason"], "draining");
}

#[tokio::test]
async fn a_peer_is_not_ready_if_a_critical_child_has_given_up() {
    for (name, state, code, reason) in [
        ("api", ChildState::GivenUp, 200, Value::Null),
        ("view", ChildState::Restarting, 200, Value::Null),
        ("view", ChildState::GivenUp, 503, json!("part_given_up")),
    ] {
        let handles = handles();
        handles.children.add(child(name, state));
        let (status, health) = json_of(&handles, "/health").await;
        assert_eq!(
            (status.as_u16(), &health["reason"]),
            (code, &reason),
            "{name} {state:?}"
        );
        let (_, report) = json_of(&handles, "/api/health").await;
        assert_eq!(report["ready"], code == 200, "{name} {state:?}");
        let page = body(ask(&handles, get("/metrics")).await).await;
        assert!(
            page.contains(if code == 200 {
                "evenkeel_ready 1.0"
            } else {
                "evenkeel_ready 0.0"
            }),
            "{name} {state:?}"
        );
    }
}

#[tokio::test]
async fn pools_without_usable_nodes_make_the_health_degraded_or_unhealthy() {
    let handles = healthy_handles();
    let healthy = json!({
        "status": "healthy", "timestamp": "now", "ready": true, "reasons": [], "other_problems": [], "pools_total": 2,
        "pools_without_usable_nodes": [],        "children_given_up": []
    });
    assert_eq!(json_of(&handles, "/api/health").await, (StatusCode::OK, healthy));

    let dead = || pool("dead", vec![node("dead-1", 1), node("dead-2", 2)]);
    handles.view.store(view_of(
        vec![pool("web", vec![node("web-1", 3)]), dead()],
        vec![
            observed(&node("web-1", 3), Health::Degraded),
            observed(&node("dead-1", 1), Health::Down),
        ],
    ));
    let (status, health) = json_of(&handles, "/api/health").await;
    assert_eq!((status, &health["status"]), (StatusCode::OK, &json!("degraded")));
    assert_eq!(health["pools_without_usable_nodes"], json!(["dead"]));
    let message =
        "Pool dead has no usable node. Requests are still sent to its nodes, and fail if none of them responds.";
    let reason = json!([{"code": "pool_without_usable_nodes", "message": message}]);
    assert_eq!(health["reasons"], reason);

    handles
        .view
        .store(view_of(vec![dead()], vec![observed(&node("dead-1", 1), Health::Down)]));
    let (status, health) = json_of(&handles, "/api/health").await;
    assert_eq!(
        (status, &health["status"]),
        (StatusCode::SERVICE_UNAVAILABLE, &json!("unhealthy"))
    );

    // No request goes to the nodes of `spare`.
    handles.view.store(view_of(
        vec![
            pool("web", vec![node("web-1", 3)]),
            pool("spare", vec![node("spare-1", 4)]),
        ],
        vec![
            observed(&node("web-1", 3), Health::Down),
            observed(&node("spare-1", 4), Health::Up),
        ],
    ));
    let (status, health) = json_of(&handles, "/api/health").await;
    assert_eq!(
        (status, &health["status"]),
        (StatusCode::SERVICE_UNAVAILABLE, &json!("unhealthy"))
    );
}

#[tokio::test]
async fn a_pool_without_nodes_that_gets_no_requests_does_not_affect_the_health() {
    let mut handles = healthy_handles();
    // One of its names has the addresses of the pool.
    handles.dns = None;
    let view_with_route = |listener: &str| {
        let when = Conditions {
            listeners: vec![listener.parse().unwrap()],
            ..Conditions::default()
        };
        let then = Actions {
            end: Some(FinalAction::Refuse(404)),
            ..Actions::default()
        };
        let route = Route {
            name: "all".parse().unwrap(),
            site: None,
            priority: 1,
            enabled: true,
            when,
            then,
        };
        let pools = vec![pool("web", Vec::new())];
        let catalog = Catalog::of(CatalogParts {
            pools,
            routes: vec![route],
            ..CatalogParts::default()
        })
        .unwrap();
        let own = Member {
            id: "ams-1".parse().unwrap(),
            region: RegionName::default(),
        };
        Arc::new(view::first_view(&catalog, Arc::new(Members::alone(own)), sys::now()))
    };
    let message = "Pool web has no usable node. New requests are rejected.";
    let reason = json!([{"code": "pool_without_usable_nodes", "message": message}]);
    for (listener, code, status, reasons) in [
        ("front", StatusCode::OK, "healthy", json!([])),
        ("other", StatusCode::SERVICE_UNAVAILABLE, "unhealthy", reason),
    ] {
        handles.view.store(view_with_route(listener));
        let (found, health) = json_of(&handles, "/api/health").await;
        assert_eq!(
            (found, &health["status"], &health["reasons"]),
            (code, &json!(status), &reasons),
            "{listener}"
        );
        assert_eq!(health["pools_without_usable_nodes"], json!(["web"]), "{listener}");
    }
}

#[tokio::test]
async fn a_failed_child_makes_the_health_degraded_or_unhealthy() {
    for (name, state, status, code) in [
        ("api", ChildState::Running, "healthy", 200),
        ("api", ChildState::Restarting, "degraded", 200),
        ("api", ChildState::GivenUp, "degraded", 200),
        ("view", ChildState::Restarting, "degraded", 200),
        ("view", ChildState::GivenUp, "unhealthy", 503),
    ] {
        let handles = healthy_handles();
        handles.children.add(child(name, state));
        for path in ["/api/health", "/api/health/detailed"] {
            let (actual, health) = json_of(&handles, path).await;
            assert_eq!(
                (actual.as_u16(), health["status"].as_str()),
                (code, Some(status)),
                "{name} {state:?}"
            );
            assert_eq!(
                health["children_given_up"].as_array().unwrap().len(),
                usize::from(state == ChildState::GivenUp)
            );
        }
    }
}

#[tokio::test]
async fn the_detailed_health_names_unavailable_nodes() {
    let handles = healthy_handles();
    let nodes: Vec<Node> = (1..=20)
        .map(|number| node(&format!("web-{number:02}"), 8_000 + number))
        .collect();
    for (down, expected) in [
        (1, "1 of 19 nodes of pool web is down: web-01 (ok 200 in 1.5 ms)."),
        (
            2,
            "2 of 19 nodes of pool web are down: web-01 (ok 200 in 1.5 ms), web-02 (ok 200 in 1.5 ms).",
        ),
        (12, "web-03 (ok 200 in 1.5 ms) and 9 more."),
    ] {
        let mut nodes = nodes.clone();
        // An operator disabled this node, so it does not count as unavailable.
        nodes[19].admin = AdminState::Disabled;
        let vote = |(index, node)| {
            observed(
                node,
                if index < down || index == 19 {
                    Health::Down
                } else {
                    Health::Up
                },
            )
        };
        let votes = nodes.iter().enumerate().map(vote).collect();
        handles.view.store(view_of(vec![pool("web", nodes)], votes));
        let (status, report) = json_of(&handles, "/api/health/detailed").await;
        assert_eq!((status, &report["status"]), (StatusCode::OK, &json!("degraded")));
        let message = report["reasons"][0]["message"].as_str().unwrap();
        assert!(message.ends_with(expected), "{message}");
        let checks = &report["checks"];
        assert_eq!(checks["nodes"], json!({"status": "degraded", "error": message}));
        assert_eq!(checks["listeners"], json!({"status": "healthy", "error": null}));
        assert_eq!(checks.as_object().unwrap().len(), 7);
        assert_eq!(
            json_of(&handles, "/health").await.0,
            StatusCode::OK,
            "the peer itself is ready"
        );
    }
}

#[tokio::test]
async fn the_detailed_health_shows_the_peer_children_listeners_and_pools() {
    let handles = handles();
    handles.listeners.now()[0].failures.no_node.store(3, Relaxed);
    let (status, report) = json_of(&handles, "/api/health/detailed").await;
    assert_eq!(status, StatusCode::OK);
    assert_eq!(
        report["peer"],
        json!({"id": "ams-1", "region": "default", "version": env!("CARGO_PKG_VERSION")})
    );
    let view = json!({
        "name": "view", "state": "running", "critical": true, "restarts": 0, "last_failure": null,
        "events": 7, "longest_step_ms": 1.5, "queue": 2,
    });
    assert_eq!(report["children"], json!([view]));
    let listener = &report["listeners"][0];
    assert_eq!(
        (&listener["name"], &listener["address"]),
        (&json!("front"), &json!("127.0.0.1:8000"))
    );
    assert_eq!(listener["counts"]["requests_total"], 0);
    assert_eq!(report["pools"][1]["nodes"]["down"], 1);
    assert_eq!(report["counts"]["timeouts_connect"], 0);
    assert_eq!(report["counts"]["no_node"], 3);
    assert!(report["uptime_seconds"].is_u64());
}
