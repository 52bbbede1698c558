//! Decoders of untrusted bytes in this crate. Compiled only for tests and with `--cfg fuzzing`.

use evenkeel_core::model::{NodeId, PlanId, Term};
use evenkeel_testing::Target;

use super::effect::{DriverAction, EffectError, EffectResult};
use super::fence::Fence;
use super::order::{ExecutorRequest, ExecutorResponse};

/// All decoders under test.
pub const TARGETS: [Target; 2] = [
    Target {
        name: "fence",
        run: fuzz_fence,
        samples: seed_fences,
    },
    Target {
        name: "order",
        run: fuzz_request,
        samples: seed_requests,
    },
];

fn node_id() -> NodeId {
    "web-1".parse().expect("the sample is valid")
}

fn fence_with_results() -> Fence {
    let mut fence = Fence::new(node_id(), Term::new(7).expect("the sample is valid"));
    let plan_id = PlanId::of_revision(42);
    for (action, outcome) in [
        (
            DriverAction::Switch,
            Ok(EffectResult {
                address: Some("10.0.0.2:51820".to_owned()),
                note: "moved".to_owned(),
            }),
        ),
        (DriverAction::Undo, Err(EffectError::new("the hypervisor said no"))),
    ] {
        fence.record_start(plan_id, action);
        fence.record_result(plan_id, action, &outcome);
    }
    fence
}

fn fuzz_fence(bytes: &[u8]) {
    // The bytes are tested as they are, and with a valid header.
    for file in [bytes.to_vec(), Fence::add_header(bytes).unwrap_or_default()] {
        if let Ok(fence) = Fence::decode(&node_id(), &file) {
            assert_eq!(
                Fence::decode(&node_id(), &fence.encode().expect("a decoded fence can be encoded")),
                Ok(fence)
            );
        }
    }
}

fn seed_fences() -> Vec<Vec<u8>> {
    let file = fence_with_results().encode().expect("the fence can be encoded");
    let body = file.iter().position(|&byte| byte == b'{').map(|at| file[at..].to_vec());
    std::iter::once(file).chain(body).collect()
}

fn fuzz_request(bytes: &[u8]) {
    if let Ok(order) = serde_json::from_slice::<ExecutorRequest>(bytes) {
        let written = serde_json::to_vec(&order).expect("a decoded request can be encoded");
        assert_eq!(
            serde_json::from_slice::<ExecutorRequest>(&written).expect("the encoded request can be decoded"),
            order
        );
    }
    // An answer is only decoded: numbers with a fraction may change when they are encoded again.
    let _ = serde_json::from_slice::<ExecutorResponse>(bytes);
}

fn seed_requests() -> Vec<Vec<u8>> {
    [
        r#""describe""#,
        r#"{"fence":{"node":"web-1","term":7,"challenge":9}}"#,
        r#"{"act":{"driver":"vpn","effect":{"action":"switch","intent":"i42","term":7,
            "node":{"id":"web-1","pool":"web","region":"eu","address":"10.0.1.10:8000"},
            "from":{"id":"a","address":"10.0.0.1"},"to":{"id":"b","address":"10.0.0.2:51820","labels":{"rack":"7"}}}}}"#,
        r#"{"described":{"drivers":[{"name":"vpn","nodes":[{"node":"web-1","cpu_percent":12.5,"memory_mb":80.0}]}]}}"#,
        r#"{"stale":{"term":8,"intent":"i43"}}"#,
    ]
    .map(|text| text.as_bytes().to_vec())
    .to_vec()
}

#[cfg(test)]
#[test]
fn decoders_accept_any_bytes_without_a_panic() {
    evenkeel_testing::check_decoders(&TARGETS);
}
