//! `GET /metrics`.

use super::*;
use evenkeel_control::problems::{Problem, ProblemCode};
use evenkeel_core::model::CachePolicy;
use evenkeel_core::route::CacheOutcome;
use evenkeel_core::settings::Switch;

/// Adds a route `api` with a rate limit and a cache.
fn add_limited_route(handles: &Handles) {
    let view = handles.view.load();
    let rate = RateLimit::new(
        LimitKeySource::Route,
        "1/s".parse().unwrap(),
        std::num::NonZeroU32::MIN,
        429,
    )
    .unwrap();
    let then = Actions {
        rate_limit: Some(rate),
        cache: Some(Switch::On(CachePolicy {
            default_lifetime: None,
            stale: Duration::ZERO,
            remove_cookies: Vec::new(),
        })),
        ..Actions::default()
    };
    let route = Route {
        name: "api".parse().unwrap(),
        site: None,
        priority: 1,
        enabled: true,
        when: Conditions::default(),
        then,
    };
    let pools = view.pools().map(|pool| Pool::clone(pool.settings())).collect();
    let catalog = Catalog::of(CatalogParts {
        pools,
        routes: vec![route],
        ..CatalogParts::default()
    })
    .unwrap();
    let mut changes = ViewChanges::default();
    changes.add(&view, Event::Catalog(Arc::new(catalog)));
    handles.view.store(Arc::new(view.with_changes(changes, sys::now())));
}

#[tokio::test]
async fn a_scrape_has_every_metric_exactly_once() {
    let mut handles = in_cluster();
    let address = "192.0.2.10/24".parse().unwrap();
    let floating = evenkeel_control::addresses::FloatingAddress {
        address,
        interface: None,
        prefer: false,
        command: None,
    };
    let own = handles.context().own.id.clone();
    handles.addresses = evenkeel_control::addresses::AddressHandle::new(own, &[floating], Default::default());
    let front = &handles.listeners.now()[0];
    front.failures.timeouts_head.store(5, Relaxed);
    front.failures.timeouts_connect.store(4, Relaxed);
    front.failures.no_node.store(3, Relaxed);
    front.counts.bytes_sent.store(2, Relaxed);
    front.counts.grpc_calls[14].store(3, Relaxed);
    let view = handles.view.load();
    let (_, node) = view.node(&"web-1".parse().unwrap()).unwrap();
    node.live.note_response_time(Duration::from_millis(2));
    let until = std::time::SystemTime::UNIX_EPOCH + Duration::from_secs(7);
    let period = evenkeel_core::tls::ValidityPeriod::new(std::time::SystemTime::UNIX_EPOCH, until);
    handles
        .alerts
        .certificates
        .set(vec![evenkeel_core::tls::CertificateUse::without_names("API", period)]);
    add_limited_route(&handles);
    let desired = json!({ "acme": {}, "certificate": [{ "names": ["shop.example"] }] });
    let ordering = catalog::schema::read_catalog(desired.as_object().unwrap(), catalog::schema::UnknownKeys::Refused);
    handles
        .context()
        .state
        .update(|state| Arc::make_mut(&mut state.applied).catalog = ordering.unwrap().catalog.into());
    let route = Arc::clone(&handles.view.load().routes().entries()[0]);
    route.limited.by_rate.store(6, Relaxed);
    route.cache_counts.as_ref().unwrap().count(CacheOutcome::Hit);
    add_speed_test(&handles, "web-1");
    let outage = Problem {
        unserved: vec!["shop.example".to_owned()],
        ..Problem::new(ProblemCode::ListenerMissing, "", "")
    };
    handles.alerts.found_problems.store(Arc::new(vec![outage]));
    let response = ask(&handles, get("/metrics")).await;
    assert!(
        response.headers()[header::CONTENT_TYPE]
            .to_str()
            .unwrap()
            .starts_with("application/openmetrics-text")
    );
    let page = body(response).await;
    assert!(page.ends_with("# EOF\n"));
    assert!(page.contains(r#"evenkeel_unserved{site="shop.example",peer="",code="listener_missing"} 1"#));

    let short = body(ask(&handles, get("/metrics?short=true")).await).await;
    assert!(short.ends_with("# EOF\n"));
    for (text, is_kept) in [
        ("evenkeel_ready ", true),
        ("evenkeel_alerts{", true),
        ("evenkeel_unserved{", true),
        ("evenkeel_listener_requests_total{", true),
        ("evenkeel_pool_", false),
        ("evenkeel_node_", false),
        ("evenkeel_certificate_", false),
        ("evenkeel_requests_limited", false),
        ("evenkeel_cache_requests", false),
    ] {
        assert_eq!((page.contains(text), short.contains(text)), (true, is_kept), "{text}");
    }

    let samples = page.lines().filter(|line| !line.starts_with('#'));
    let mut expected: Vec<_> = evenkeel_core::telemetry::metrics::ALL
        .iter()
        .map(|metric| metric.name)
        .collect();
    // Those of paths need another process. The tests of private regions have them.
    expected.retain(|name| !name.starts_with("evenkeel_path"));
    // These need a node that has worked under load. The tests of the pace have them.
    expected.retain(|name| !["evenkeel_node_learned_limit", "evenkeel_node_slowness_ratio"].contains(name));
    let named = samples
        .map(|line| line.split(['{', ' ']).next().unwrap())
        .map(|sample| {
            // The samples of a histogram have three suffixes.
            let base_name = ["_bucket", "_sum", "_count"]
                .iter()
                .find_map(|part| sample.strip_suffix(part));
            base_name.filter(|name| expected.contains(name)).unwrap_or(sample)
        });
    let mut shown: Vec<_> = named.collect();
    shown.dedup();
    let (mut sorted, mut sorted_expected) = (shown.clone(), expected);
    sorted.sort_unstable();
    sorted_expected.sort_unstable();
    assert_eq!(
        sorted, sorted_expected,
        "each metric once, with all of its samples together"
    );

    for line in [
        "evenkeel_requests_limited_total{route=\"api\",limit=\"rate\"} 6.0",
        "evenkeel_node_up{pool=\"web\",node=\"web-1\"} 1.0",
        "evenkeel_alerts{condition=\"no_leader\",level=\"critical\",pool=\"\",region=\"\"} 1.0",
        "evenkeel_alerts_silenced{condition=\"no_leader\",level=\"critical\",pool=\"\",region=\"\"} 0.0",
        "evenkeel_node_up{pool=\"web\",node=\"web-2\"} 0.0",
        "evenkeel_node_requests_total{pool=\"web\",node=\"web-1\"} 12.0",
        "evenkeel_node_answers_total{pool=\"web\",node=\"web-1\",class=\"2xx\"} 11.0",
        "evenkeel_node_download_bytes_per_second{pool=\"web\",node=\"web-1\"} 6250000.0",
        "evenkeel_node_upload_bytes_per_second{pool=\"web\",node=\"web-1\"} 250000.0",
        "evenkeel_node_latency_seconds{pool=\"web\",node=\"web-1\"} 0.0015",
        "evenkeel_node_primary{pool=\"web\",node=\"web-1\"} 0.0",
        "evenkeel_node_replication_lag_seconds{pool=\"web\",node=\"web-1\"} 1.5",
        "evenkeel_pool_nodes{pool=\"web\",verdict=\"unknown\"} 1.0",
        "evenkeel_timeouts_total{listener=\"front\",timeout=\"head\"} 5.0",
        "evenkeel_timeouts_total{listener=\"front\",timeout=\"connect\"} 4.0",
        "evenkeel_failures_total{listener=\"front\",kind=\"no_node\"} 3.0",
        "evenkeel_listener_sent_bytes_total{listener=\"front\"} 2.0",
        "evenkeel_node_received_bytes_total{pool=\"web\",node=\"web-1\"} 0.0",
        "# UNIT evenkeel_listener_sent_bytes bytes",
        "# UNIT evenkeel_node_latency_seconds seconds",
        "evenkeel_peers{state=\"alive\"} 2.0",
        "evenkeel_peers{state=\"dead\"} 1.0",
        "evenkeel_peers{state=\"refused\"} 1.0",
        "evenkeel_gossip_sent_bytes_total 0.0",
        "evenkeel_gossip_unreadable_total{what=\"value\"} 0.0",
        "evenkeel_gossip_refused_total{what=\"message\"} 0.0",
        "evenkeel_link_refused_total{reason=\"wrong_key\"} 3.0",
        "evenkeel_link_refused_total{reason=\"version\"} 0.0",
        "evenkeel_link_sent_messages_total{channel=\"gossip\"} 7.0",
        "evenkeel_link_received_bytes_total{channel=\"hint\"} 0.0",
        "evenkeel_link_dropped_messages_total{channel=\"gossip\",why=\"late\"} 2.0",
        "evenkeel_heard_dropped_total 0.0",
        "evenkeel_address_held{address=\"192.0.2.10\"} 0.0",
        "evenkeel_certificate_expiry_time_seconds{certificate=\"API\"} 7.0",
        "evenkeel_child_restarts_total{child=\"view\"} 0.0",
        "evenkeel_listener_requests_total{listener=\"front\"} 0.0",
    ] {
        assert!(page.lines().any(|shown| shown == line), "{line} is not in\n{page}");
    }
    assert!(
        !page.contains("evenkeel_node_latency_seconds{pool=\"web\",node=\"web-3\"}"),
        "the latency was never measured"
    );
}

#[test]
fn every_count_of_a_listener_has_a_metric() {
    let counted: Vec<_> = evenkeel_proxy::ListenerCounts::default()
        .all()
        .map(|(name, _)| name)
        .collect();
    let shown: Vec<_> = evenkeel_core::telemetry::metrics::OF_LISTENER
        .iter()
        .map(|(name, _)| *name)
        .collect();
    assert_eq!(counted, shown);
}

/// Adds a speed test of a node with 50 Mbit/s for the download, and 2 for the upload.
fn add_speed_test(handles: &Handles, id: &str) {
    let view = handles.view.load();
    let node = view.node(&id.parse().unwrap()).unwrap().1.settings();
    let key = NodeKey::of_placement(&node.id, &node.address, node.server.as_ref());
    let speed = evenkeel_core::model::NodeSpeed {
        at_s: 1,
        latency_ms: None,
        download_mbps: Some(50.0),
        upload_mbps: Some(2.0),
        reaches_endpoints: None,
    };
    handles.context().state.update(|state| {
        Arc::make_mut(&mut state.report.speeds).insert(key, speed);
    });
}
