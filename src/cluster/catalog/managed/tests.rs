use evenkeel_core::model::PlanOutcome;
use evenkeel_core::model::bounds::{ATTEMPTS_MAX, PLANS_MAX};
use serde_json::json;

use super::super::write::{Author, CatalogChange, CatalogWrite, CatalogWriteError};
use super::*;

/// Earlier versions do not know the newer keys, so these keys may be missing and are not written while they are empty.
#[test]
fn the_state_of_earlier_versions_is_read_and_written_unchanged() {
    let stored = json!({ "nodes": { "web-1": { "admin": "draining", "drain_revision": 2, "at_ms": 1, "by": "me" } } });
    let managed: ManagedState = serde_json::from_value(stored.clone()).unwrap();
    assert!(managed.nodes[&"web-1".parse::<NodeId>().unwrap()].is_draining());
    assert_eq!(serde_json::to_value(&managed).unwrap(), stored);
}

/// A leader of release 712bda5 drops unknown keys of a started node, and keeps those of the whole state.
#[test]
fn the_load_of_a_started_node_survives_a_leader_of_an_earlier_release() {
    #[derive(Deserialize, Serialize)]
    struct ReleasedNode {
        pool: String,
        region: String,
        server: Option<String>,
        address: String,
        executor: String,
        driver: Option<String>,
        #[serde(rename = "intent")]
        plan_id: String,
        at_ms: u64,
    }
    #[derive(Deserialize, Serialize)]
    struct ReleasedState {
        started: BTreeMap<String, ReleasedNode>,
        #[serde(flatten)]
        other: JsonObject,
    }
    let stored = json!({
        "nodes": {},
        "started": { "web-i39": {
            "pool": "web", "region": "eu", "server": "rack-3", "address": "10.0.0.3:80", "executor": "ams-1",
            "driver": "vpn", "intent": "i39", "at_ms": 1,
        } },
        "started_loads": { "web-i39": { "requests_per_s": 12.5, "connections": 3.0 } },
    });
    let mut managed: ManagedState = serde_json::from_value(stored.clone()).unwrap();
    assert_eq!(
        managed
            .started_loads
            .values()
            .map(|load| load.connections)
            .collect::<Vec<_>>(),
        [3.0]
    );
    let rewritten: ReleasedState = serde_json::from_value(serde_json::to_value(&managed).unwrap()).unwrap();
    assert_eq!(
        serde_json::to_value(rewritten).unwrap(),
        stored,
        "a key of the started node is lost"
    );

    // The earlier leader stops the node, and does not know its load.
    managed.started.clear();
    managed.prune(&Catalog::default());
    assert_eq!(managed, ManagedState::default());
}

#[test]
fn a_started_node_is_located_where_its_last_move_has_left_it() {
    let started = json!({
        "pool": "web", "region": "eu", "address": "10.0.0.3:80", "executor": "ams-1", "driver": "vpn", "intent": "i39",
        "at_ms": 1,
    });
    let moved_by = |executor: Option<&str>| {
        let moved = json!({
            "address": "10.0.0.4:80", "from_address": "10.0.0.3:80", "executor": executor, "intent": "i42",
        });
        json!({ "moved": moved })
    };
    for (changes, expected) in [
        (json!({}), ("10.0.0.3:80", "ams-1")),
        (moved_by(Some("fra-1")), ("10.0.0.4:80", "fra-1")),
        // The move needed no driver.
        (moved_by(None), ("10.0.0.4:80", "ams-1")),
    ] {
        let stored = json!({ "nodes": { "web-i39": changes }, "started": { "web-i39": started } });
        let managed: ManagedState = serde_json::from_value(stored).unwrap();
        let (id, node) = managed.started.first_key_value().unwrap();
        let (address, executor) = managed.locate_started_node(id, node);
        assert_eq!((address, executor.as_str()), expected);
    }
}

#[test]
fn records_of_containers_end_with_their_node() {
    let mut pool = evenkeel_core::model::Pool::new("exits".parse().unwrap());
    pool.nodes
        .push(Node::new("fr".parse().unwrap(), "172.18.0.2:80".parse().unwrap()));
    let catalog = Catalog::new(vec![pool]).unwrap();
    let container = NodeContainer {
        address: "172.18.0.2:80".to_owned(),
        executor: "ams-1".parse().unwrap(),
        driver: "exits".parse().unwrap(),
        former: BTreeMap::new(),
    };
    assert!(container.is_at(&"172.18.0.2:80".parse().unwrap()) && !container.is_at(&"172.18.0.3:80".parse().unwrap()));
    let record = |id: &str, container: Option<&NodeContainer>| [(id.parse().unwrap(), container.cloned())].into();
    let recorded = |managed: &ManagedState| managed.containers.keys().map(ToString::to_string).collect::<Vec<_>>();

    let mut managed = ManagedState::default();
    managed.record_containers(&record("fr", Some(&container)), &catalog);
    managed.record_containers(&record("de", Some(&container)), &catalog);
    assert_eq!(recorded(&managed), ["fr"], "the catalog has no such node");
    managed.prune(&catalog);
    assert_eq!(recorded(&managed), ["fr"]);
    managed.prune(&Catalog::default());
    assert_eq!(recorded(&managed), [""; 0]);
    managed.record_containers(&record("fr", Some(&container)), &catalog);
    managed.record_containers(&record("fr", None), &catalog);
    assert_eq!(managed, ManagedState::default());
}

/// A plan of a later version may have a kind or a step that this version does not know.
#[test]
fn a_plan_of_a_later_version_is_unknown_and_keeps_its_keys() {
    let stored = json!({ "nodes": {}, "intents": { "i7": {
        "plan": "clone", "node": "web-1", "pool": "web", "region": "us", "step": "think", "trigger": "moon", "more": 1,
    } } });
    let managed: ManagedState = serde_json::from_value(stored).unwrap();
    let plan = managed.plans.values().next().unwrap();
    assert_eq!((plan.kind, plan.step), (PlanKind::Unknown, PlanStep::Unknown));
    assert_eq!(plan.other["more"], 1);
}

#[test]
fn a_new_plan_takes_the_place_of_the_oldest_abandoned_one() {
    let plan = |kind: &str, node: &str, region: &str, step: &str| {
        json!({
            "plan": kind, "node": node, "pool": "web", "region": region, "step": step, "trigger": "verdict_down",
        })
    };
    let full = |step: &str| -> ManagedState {
        let plans = (1..=PLANS_MAX).map(|number| {
            let kind = if number == 1 { "start" } else { "move" };
            (
                format!("i{number}"),
                plan(kind, &format!("old-{number}"), &format!("region-{number}"), step),
            )
        });
        let plans: JsonObject = plans.collect();
        serde_json::from_value(json!({ "nodes": {}, "intents": plans })).unwrap()
    };
    let mut pool = evenkeel_core::model::Pool::new("web".parse().unwrap());
    pool.nodes
        .push(Node::new("web-1".parse().unwrap(), "10.0.0.1:80".parse().unwrap()));
    let catalog = Catalog::new(vec![pool]).unwrap();
    let new_plan = serde_json::from_value(plan("move", "web-1", "eu", "act")).unwrap();
    let change = PlanChange::Plan {
        plan: new_plan,
        term: 1,
    };
    let write = CatalogWrite {
        change: CatalogChange::Plan(change.clone()),
        text: Default::default(),
        edit: None,
        restored: None,
        sudo_user: None,
        if_match: None,
        id: "id-1".parse().unwrap(),
        by: Author::new(""),
        via: "ams".parse().unwrap(),
        at_ms: 5,
    };

    let mut managed = full("abandoned");
    managed.apply_plan_change(&change, 100, &write, &catalog).unwrap();
    assert_eq!(managed.plans.len(), PLANS_MAX);
    assert!(managed.plans.contains_key(&PlanId::of_revision(100)));
    let [ended] = &managed.attempts[..] else {
        panic!("one plan has ended: {:?}", managed.attempts)
    };
    // Plan 1 starts a node.
    assert_eq!(
        (ended.id, ended.outcome),
        (PlanId::of_revision(2), PlanOutcome::Resolved)
    );
    assert!(
        ended
            .plan
            .failure
            .as_ref()
            .is_some_and(|why| why.starts_with("plan i100 took its place")),
        "{ended:?}"
    );

    let refused = full("verify").apply_plan_change(&change, 100, &write, &catalog);
    assert!(
        matches!(refused, Err(CatalogWriteError::Conflict { .. })),
        "{refused:?}"
    );
}

#[test]
fn a_failed_stop_is_remembered_after_many_other_plans() {
    let attempt = |plan: &str, outcome: &str, node: &str| -> PlanAttempt {
        let attempt = json!({
            "id": "i7", "outcome": outcome, "ended_ms": 5, "plan": plan, "node": node, "pool": "web", "region": "us",
            "step": "act", "trigger": "load_low",
        });
        serde_json::from_value(attempt).unwrap()
    };
    let mut managed = ManagedState::default();
    managed.add_attempt(attempt("stop", "failed", "web-i3"));
    managed.add_attempt(attempt("stop", "cancelled", "web-i4"));
    let failed_stops = |managed: &ManagedState| {
        ["web-i3", "web-i4"].map(|node| managed.failed_stop_ms(&node.parse::<NodeId>().unwrap()))
    };
    assert_eq!(failed_stops(&managed), [Some(5), None]);
    for _ in 0..ATTEMPTS_MAX {
        managed.add_attempt(attempt("move", "done", "web-1"));
    }
    assert_eq!(failed_stops(&managed), [Some(5), None]);
}
