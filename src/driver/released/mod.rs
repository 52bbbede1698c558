//! Compares the records of executors and the orders of leaders with those of released versions.

use std::sync::Arc;

use evenkeel_core::model::{NodeId, PlanId, Term};
use evenkeel_testing::{Rewrite, Sample, check, rewrite};

use super::fence::Fence;
use super::{DriverAction, Effect, EffectNode, EffectServer, ExecutorRequest, ExecutorResponse, MeasurementRequest};

#[test]
fn fences_and_requests_stay_compatible_with_released_versions() {
    let node = || "web-1".parse::<NodeId>().unwrap();
    // A file has a header, which must not change, and JSON, which may get more keys.
    let body = br#"{"node":"web-1","term":7,"plan":null}"#.to_vec();
    let file = Sample::bytes(
        "fence_file",
        body,
        |body| Fence::add_header(body),
        move |file| {
            let fence = Fence::decode(&node(), file).map_err(|error| error.to_string())?;
            assert_eq!((fence.node(), fence.term().get()), (&node(), 7));
            Ok::<_, String>(file[20..].to_vec())
        },
    );
    let server = |id: &str, address: &str, labels: &[(&str, &str)]| EffectServer {
        id: id.parse().unwrap(),
        address: address.to_owned(),
        labels: labels
            .iter()
            .map(|(key, value)| (Arc::from(*key), Arc::from(*value)))
            .collect(),
    };
    let effect = Effect {
        action: DriverAction::Switch,
        plan_id: PlanId::of_revision(42),
        term: Term::new(7).unwrap(),
        node: EffectNode {
            id: "web-1".parse().unwrap(),
            pool: "web".parse().unwrap(),
            region: "eu-west".parse().unwrap(),
            address: Some("https://10.0.1.10:8000".to_owned()),
        },
        from: Some(server("rack-1", "10.0.0.1", &[("rack", "7")])),
        to: Some(server("rack-2", "10.0.0.2:51820", &[])),
        again: true,
    };
    let order = ExecutorRequest::Act {
        driver: "vpn".parse().unwrap(),
        effect: Box::new(effect),
    };
    let samples = [file, Sample::json("order/act/switch", order)];
    let json: &[(&str, Rewrite)] = &[
        ("fence", rewrite::<Fence>),
        ("order", rewrite::<ExecutorRequest>),
        ("order_answer", rewrite::<ExecutorResponse>),
        ("measure", rewrite::<(NodeId, MeasurementRequest)>),
    ];
    check(concat!(env!("CARGO_MANIFEST_DIR"), "/released"), &samples, json);
}
