//! `GET /api/v1/explain/dns`.

use evenkeel_control::dns::{DnsHandle, DnsServer, DnsSettings, DnsSockets, DnsSources, NameSettings};
use evenkeel_core::model::Instance;

use super::*;

/// Returns the handle to a DNS server without sockets. It answers for `edge.example` with the address of this peer, and
/// for `nodes.example` with those of the pool `web`.
pub(crate) fn dns_handle(context: &PeerContext) -> DnsHandle {
    let name = |name: &str, pool: Option<&str>| NameSettings {
        name: name.parse().unwrap(),
        pool: pool.map(|pool| pool.parse().unwrap()),
        ttl: Duration::from_secs(20),
        count: std::num::NonZeroUsize::MIN,
    };
    let settings = DnsSettings {
        listen: Vec::new(),
        public_addresses: vec!["192.0.2.1".parse().unwrap()],
        rate_limit: "10/s".parse().unwrap(),
        names: vec![name("edge.example", None), name("nodes.example", Some("web"))],
    };
    let readiness = evenkeel_cluster::readiness::Readiness::default();
    readiness.set_ready();
    let sources = DnsSources {
        settings: watch::channel(Arc::new(settings)).1,
        context: PeerContext {
            readiness,
            ..context.clone()
        },
        distances: watch::channel(Arc::default()).1,
    };
    DnsServer::new(DnsSockets::bind(&[]).unwrap(), sources, GeoCell::default()).handle()
}

#[tokio::test]
async fn a_dns_answer_is_explained() {
    let handles = handles();
    let (status, explanation) = json_of(&handles, "/api/v1/explain/dns?name=Edge.example&from=203.0.113.7").await;
    let expected = json!({
        "peer": "ams-1", "name": "edge.example", "pool": null, "client": "203.0.113.7", "client_region": "default",
        "ttl_s": 20, "addresses": ["192.0.2.1"], "regions": [{"region": "default", "result": "chosen"}],
        "candidates": [{
            "id": "ams-1", "region": "default", "rank": "usable", "picked": true, "addresses": ["192.0.2.1"],
            "weight": 1.0, "excluded": [],
        }],
    });
    assert_eq!((status, explanation), (StatusCode::OK, expected));
    let (_, none) = json_of(&handles, "/api/v1/explain/dns?name=edge.example&type=AAAA").await;
    assert_eq!(none["addresses"], json!([]));
}

#[tokio::test]
async fn each_address_of_a_host_name_is_explained() {
    let mut handles = handles();
    let view = handles.view.load();
    let (_, web) = view.node(&"web-1".parse().unwrap()).unwrap();
    let instance = |last: u8| Instance {
        addresses: vec![([10, 0, 0, last], 8_001).into()],
        rank: None,
    };
    let mut changes = ViewChanges::default();
    changes.add(
        &view,
        Event::Instances {
            node: web.key,
            instances: vec![instance(1), instance(2)],
        },
    );
    let resolved = view.with_changes(changes, sys::now());
    let observation = Observation {
        vote: Some(Health::Down),
        ..Observation::default()
    };
    let mut changes = ViewChanges::default();
    let second = instance(2).key(&web.settings().id, &web.settings().address);
    changes.add(
        &resolved,
        Event::Observed {
            node: second,
            observation,
        },
    );
    handles.view.store(Arc::new(resolved.with_changes(changes, sys::now())));
    handles.dns = Some(dns_handle(handles.context()));

    let (_, explanation) = json_of(&handles, "/api/v1/explain/dns?name=nodes.example").await;
    assert_eq!(explanation["addresses"], json!(["10.0.0.1"]), "{explanation}");
    let candidates = explanation["candidates"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|of| of["id"] == "web-1");
    let seen: Vec<Value> = candidates
        .map(|of| json!([of["addresses"], of["rank"], of["picked"], of["excluded"]]))
        .collect();
    let down = json!([{"reason": "down", "by": ["ams-1"]}]);
    assert_eq!(
        seen,
        [
            json!([["10.0.0.1"], "usable", true, []]),
            json!([["10.0.0.2"], "last_resort", false, down])
        ]
    );
}

#[tokio::test]
async fn a_name_that_is_not_listed_is_an_error() {
    let mut handles = handles();
    for (query, status, hint) in [
        ("", StatusCode::BAD_REQUEST, "such as www.example.com"),
        ("name=*.example", StatusCode::BAD_REQUEST, "list every name"),
        ("name=edge.example&type=MX", StatusCode::BAD_REQUEST, "A or AAAA"),
        ("name=other.example", StatusCode::NOT_FOUND, "edge.example"),
    ] {
        let (found, error) = json_of(&handles, &format!("/api/v1/explain/dns?{query}")).await;
        assert_eq!(found, status, "{query}");
        assert!(error["error"]["hint"].as_str().unwrap().contains(hint), "{error}");
    }
    handles.dns = None;
    let (status, error) = json_of(&handles, "/api/v1/explain/dns?name=edge.example").await;
    assert_eq!(
        (status, &error["error"]["code"]),
        (StatusCode::NOT_FOUND, &json!("no_dns"))
    );
}
