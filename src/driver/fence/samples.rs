//! Sample effects for tests.

use std::collections::BTreeMap;
use std::sync::Arc;

use evenkeel_core::model::{NodeId, PlanId, Term};

use crate::{DriverAction, Effect, EffectNode, EffectServer};

pub(crate) fn term(number: u64) -> Term {
    Term::new(number).expect("the sample is valid")
}

pub(crate) fn plan_id(number: u64) -> PlanId {
    PlanId::of_revision(number)
}

pub(crate) fn node(id: &str) -> NodeId {
    id.parse().expect("the sample is valid")
}

/// Returns a step of a plan for node `web-1`, requested by the leader of a term.
pub(crate) fn effect((of_term, of_plan): (u64, u64), action: DriverAction) -> Effect {
    Effect {
        action,
        plan_id: plan_id(of_plan),
        term: term(of_term),
        node: EffectNode {
            id: node("web-1"),
            pool: "web".parse().expect("the sample is valid"),
            region: "eu-west".parse().expect("the sample is valid"),
            address: Some("10.0.1.10:8000".to_owned()),
        },
        from: Some(server("host-1", "10.0.0.1")),
        to: Some(server("host-2", "10.0.0.2:51820")),
        again: false,
    }
}

pub(crate) fn server(id: &str, address: &str) -> EffectServer {
    EffectServer {
        id: id.parse().expect("the sample is valid"),
        address: address.to_owned(),
        labels: BTreeMap::from([(Arc::from("rack"), Arc::from("7"))]),
    }
}
