//! Status of failover: active plans and the results of recent ones, shifted regions, and moved, started and blacklisted
//! nodes and servers.

use std::collections::{BTreeMap, BTreeSet};

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use axum::response::{IntoResponse, Response};
use evenkeel_cluster::catalog::{Intent, ManagedDrill, ManagedShift, ManagedState, PlanAttempt};
use evenkeel_core::model::{Catalog, PlanId, RegionName, ScheduledDrill};
use evenkeel_core::sys;
use serde_json::{Value, json};

use super::managed;
use crate::api::operation::error::ApiError;
use crate::api::operation::list::QueryParams;
use crate::api::operation::values::rfc3339_from_ms;
use crate::peer::Handles;

/// `GET /api/v1/failover`, also under the paths of the systems that Evenkeel replaces: returns the status of failover.
pub(crate) async fn status(State(handles): State<Handles>, uri: Uri) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let applied = handles.catalog.applied();
    let status = handles.election_status();
    let none = ManagedState::default();
    let managed = managed(&applied).unwrap_or(&none);
    let now_ms = sys::wall_now_ms();
    let policy = applied.catalog.region_failover_policy();
    let failed = |attempt: &&PlanAttempt| attempt.outcome != evenkeel_core::model::PlanOutcome::Done;
    let pools = applied.catalog.pools().iter().filter(|pool| pool.failover.is_some() || pool.scaling.is_some());
    let pools: Vec<Value> = pools
        .map(|pool| {
            json!({
                "pool": pool.name,
                "failover": pool.failover.as_ref().map(|failover| json!({
                    "enabled": failover.enabled,
                    "driver": failover.by.name(),
                    "mode": failover.mode,
                    "moves_per_hour": failover.moves_per_hour,
                    "cooldown_s": failover.cooldown.as_secs(),
                })),
                "scaling": pool.scaling.as_ref().map(|scaling| json!({
                    "enabled": scaling.enabled,
                    "driver": scaling.driver,
                    "min_nodes": scaling.min_nodes,
                    "max_nodes": scaling.max_nodes,
                })),
            })
        })
        .collect();
    let blacklisted = managed.servers.iter().filter(|(_, entry)| entry.is_blacklisted(now_ms));
    let shown = json!({
        "leader": status.leader(&handles.id),
        "term": status.term,
        "plans": managed.intents.iter().map(|(id, intent)| plan_json(*id, intent)).collect::<Vec<_>>(),
        "attempts": managed.attempts.iter().rev().map(attempt_json).collect::<Vec<_>>(),
        "attempts_failed": managed.attempts.iter().filter(failed).count(),
        "shifts": managed.shifts.iter().map(|(region, shift)| shift_json(region, shift)).collect::<Vec<_>>(),
        "shifts_enabled": policy.enabled,
        "drills": drills_json(&applied.catalog, managed, now_ms),
        "moved": managed.nodes.iter().filter_map(|(id, node)| {
            let moved = node.moved.as_ref()?;
            Some(json!({ "node": id, "server": moved.server, "address": moved.address, "intent": moved.intent }))
        }).collect::<Vec<_>>(),
        "started": managed.started.iter().map(|(id, started)| {
            let (address, peer) = managed.locate_started_node(id, started);
            json!({
                "node": id,
                "pool": started.pool,
                "region": started.region,
                "address": address,
                "peer": peer,
                "at": rfc3339_from_ms(started.at_ms),
            })
        }).collect::<Vec<_>>(),
        "blacklisted": blacklisted.map(|(id, entry)| json!({
            "server": id,
            "until": entry.blacklisted_until_ms.map(rfc3339_from_ms),
            "reason": entry.reason,
            "by": entry.by,
        })).collect::<Vec<_>>(),
        "pools": pools,
        "as_of": rfc3339_from_ms(now_ms),
    });
    Ok(Json(shown).into_response())
}

/// Returns the next and the latest drill of every region that has a schedule or has had a drill.
fn drills_json(catalog: &Catalog, managed: &ManagedState, now_ms: u64) -> Vec<Value> {
    let scheduled: BTreeMap<&RegionName, &ScheduledDrill> =
        catalog.regions().iter().filter_map(|region| Some((&region.name, region.drill.as_ref()?))).collect();
    let names: BTreeSet<&RegionName> = scheduled.keys().copied().chain(managed.drills.keys()).collect();
    let shown = names.into_iter().map(|name| {
        let next_ms = scheduled.get(name).and_then(|scheduled| {
            let now = jiff::Timestamp::from_millisecond(i64::try_from(now_ms).ok()?).ok()?;
            u64::try_from(scheduled.at.next(now)?.as_millisecond()).ok()
        });
        json!({
            "region": name,
            "next": next_ms.map(rfc3339_from_ms),
            "last": managed.drills.get(name).map(drill_json),
        })
    });
    shown.collect()
}

fn drill_json(drill: &ManagedDrill) -> Value {
    let mut shown = json!({
        "began": drill.begun.map(|_| rfc3339_from_ms(drill.at_ms)),
        "by": drill.by,
        "outcome": null,
    });
    if let (Some(shown), Some(end)) = (shown.as_object_mut(), &drill.ended) {
        shown.insert("ended".to_owned(), json!(rfc3339_from_ms(end.at_ms)));
        shown.insert("outcome".to_owned(), json!(end.outcome));
        shown.insert("why".to_owned(), json!(end.why));
        if let Ok(Value::Object(counts)) = serde_json::to_value(end.counts) {
            shown.extend(counts);
        }
    }
    shown
}

fn plan_json(id: PlanId, intent: &Intent) -> Value {
    let steps: Vec<Value> = intent
        .steps
        .iter()
        .map(|record| json!({ "step": record.step, "at": rfc3339_from_ms(record.at_ms), "term": record.term }))
        .collect();
    json!({
        "intent": id,
        "plan": intent.plan,
        "node": intent.node,
        "pool": intent.pool,
        "region": intent.region,
        "step": intent.step,
        "mode": intent.mode,
        "driver": intent.driver.as_ref().map_or(evenkeel_core::model::FailoverDriver::STATIC, |driver| driver.as_str()),
        "executor": intent.executor,
        "from": intent.from,
        "from_address": intent.from_address,
        "to": intent.to,
        "address": intent.address,
        "trigger": intent.trigger,
        "evidence": intent.evidence,
        "by": intent.by,
        "candidates": intent.candidates,
        "steps": steps,
        "failure": intent.failure,
    })
}

fn attempt_json(attempt: &PlanAttempt) -> Value {
    let mut shown = plan_json(attempt.id, &attempt.intent);
    if let Some(shown) = shown.as_object_mut() {
        shown.insert("outcome".to_owned(), json!(attempt.outcome));
        shown.insert("ended".to_owned(), json!(rfc3339_from_ms(attempt.ended_ms)));
    }
    shown
}

fn shift_json(region: &RegionName, shift: &ManagedShift) -> Value {
    json!({
        "region": region,
        "kind": shift.kind,
        "to": shift.to,
        "stays_percent": shift.stays_percent,
        "returning": shift.is_returning,
        "taken_back": shift.taken_back,
        "since": rfc3339_from_ms(shift.at_ms),
        "step_since": rfc3339_from_ms(shift.step_ms),
        "until": shift.until_ms.map(rfc3339_from_ms),
        "by": shift.by,
        "why": shift.why,
    })
}
