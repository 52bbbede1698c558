//! Runs scaling and the remedies of alerts for hours at a constant load, with the documented defaults. The number of
//! nodes has to settle: no step may lead to a state that asks for the opposite step.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_cluster::catalog::{AlertChange, CatalogChange};
use evenkeel_core::balance::score::HealthScore;
use evenkeel_core::model::{Alert, AlertCondition, AlertLevel, AlertPolicy, AlertSubject, Remedy, ResourceUsage};
use evenkeel_driver::DriverAction;
use serde_json::{Value, json};

use super::world::{TICK_INTERVAL, World};
use crate::failover::operation::{ManualOperation, OperationAction};
use crate::failover::trigger::REMEDY;

/// Time between two evaluations.
const STEP: Duration = Duration::from_secs(10);
/// Factor between the limit of an alert and the value at which it ends.
const BAND: f64 = 0.9;

/// The constant load of a pool.
#[derive(Clone, Copy, Debug)]
enum Load {
    /// Short requests per second. A node can process 100 of them, and becomes slow before that.
    Requests(f64),
    /// Clients with long-lived connections.
    Clients(f64),
}

/// Measured values of a node.
struct Measurements {
    connections: f64,
    usage: ResourceUsage,
    latency_ms: f64,
    response_ms: f64,
    errors_percent: f64,
    speed_mbps: f64,
}

impl Load {
    /// Returns the number of requests and new connections in a period.
    fn requests_in(self, period: Duration) -> u64 {
        let (Self::Requests(per_s) | Self::Clients(per_s)) = self;
        // A client connects again every ten minutes.
        let per_s = if matches!(self, Self::Clients(_)) {
            per_s / 600.0
        } else {
            per_s
        };
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "a few thousand requests"
        )]
        let count = (per_s * period.as_secs_f64()).round() as u64;
        count
    }

    /// Returns the values of each node if this many nodes share the load.
    fn share(self, nodes: usize) -> Measurements {
        let usage = |cpu: f64, memory_mb| ResourceUsage {
            cpu_percent: Some(cpu.min(100.0)),
            memory_mb: Some(memory_mb),
        };
        match self {
            Self::Requests(per_s) => {
                let utilization = per_s / 100.0 / nodes as f64;
                // Mean time in a queue, as a multiple of the service time of 20 ms.
                let waits = 1.0 / (1.0 - utilization.min(0.995));
                Measurements {
                    connections: utilization * 2.0 * waits,
                    usage: usage(100.0 * utilization, 40.0 + 600.0 * utilization.min(1.0)),
                    latency_ms: 2.0 * waits,
                    response_ms: 60.0 * waits,
                    errors_percent: 100.0 * (1.0 - 1.0 / utilization.max(1.0)),
                    speed_mbps: 9.0 / utilization,
                }
            }
            Self::Clients(count) => {
                let clients = count / nodes as f64;
                Measurements {
                    connections: clients,
                    usage: usage(4.0 * clients, 40.0 + 20.0 * clients),
                    latency_ms: if clients > 15.0 { 300.0 } else { 10.0 },
                    response_ms: 40.0 * clients,
                    errors_percent: (clients - 12.0).max(0.0),
                    speed_mbps: 150.0 / clients,
                }
            }
        }
    }
}

/// An alert about the pool, evaluated as `docs/reference/alerts.md` describes it.
struct TestAlert {
    subject: AlertSubject,
    /// Time since which the value has been on the other side of its limit.
    since: Option<Instant>,
    /// Revision in which the active alert began.
    begun: Option<u64>,
}

impl TestAlert {
    fn new(condition: AlertCondition) -> Self {
        let (pool, region) = (Some("exits".parse().unwrap()), Some("us".parse().unwrap()));
        Self {
            subject: AlertSubject {
                condition,
                pool,
                region,
            },
            since: None,
            begun: None,
        }
    }

    /// Raises or ends the alert. The remedy runs when it begins.
    fn update(&mut self, measured: &Measurements, policy: &AlertPolicy, world: &mut World) {
        let AlertPolicy {
            limits,
            hot_for,
            lasts_for,
            clear_after,
            ..
        } = policy;
        let latency = Duration::from_secs_f64(measured.latency_ms / 1_000.0);
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "a few hundred connections"
        )]
        let score = HealthScore::new(Some(latency), measured.usage).for_connections(measured.connections as u32);
        // Traffic is measured over a minute.
        let minute = &Duration::from_secs(60);
        let (value, limit, lasts) = match self.subject.condition {
            AlertCondition::Errors => (measured.errors_percent, limits.errors_percent, minute),
            AlertCondition::ResponseTime => (measured.response_ms, limits.response_ms, minute),
            AlertCondition::Connections => (measured.connections, limits.connections, lasts_for),
            AlertCondition::Cpu => (measured.usage.cpu_percent.unwrap(), limits.cpu_percent, hot_for),
            AlertCondition::Memory => (measured.usage.memory_mb.unwrap(), limits.memory_mb, hot_for),
            AlertCondition::Latency => (measured.latency_ms, limits.latency_ms, lasts_for),
            AlertCondition::Speed => (-measured.speed_mbps, limits.speed_mbps.map(|least| -least), minute),
            _ => (f64::from(-score), limits.health_score.map(|least| -least), lasts_for),
        };
        let limit = limit.unwrap();
        let band = if limit < 0.0 { 1.0 / BAND } else { BAND };
        let (holds, lasts) = match self.begun {
            None => (value > limit, lasts),
            Some(_) => (value <= limit * band, clear_after),
        };
        let since = *self.since.get_or_insert(world.now);
        if !holds {
            self.since = None;
        } else if world.now - since >= *lasts {
            self.since = None;
            self.begun = if let Some(begun) = self.begun {
                let name = self.subject.to_string();
                world
                    .write(CatalogChange::Alert(vec![AlertChange::Clear {
                        name,
                        begun,
                        notify: Vec::new(),
                    }]))
                    .unwrap();
                None
            } else {
                Some(self.raise(world))
            };
        }
    }

    fn raise(&self, world: &mut World) -> u64 {
        let summary = "the limit is exceeded".to_owned();
        let (subject, level) = (self.subject.clone(), AlertLevel::Warning);
        let alert = Alert {
            subject,
            level,
            of: Vec::new(),
            count: 1,
            value: None,
            summary,
        };
        let remedy = Some(Remedy::Scale);
        let raised = AlertChange::Raise {
            alert,
            notify: Vec::new(),
            remedy,
            strategy: None,
        };
        let begun = world.write(CatalogChange::Alert(vec![raised])).unwrap();
        let (pool, region) = ("exits".parse().unwrap(), "us".parse().unwrap());
        let what = OperationAction::Scale { pool, region, up: true };
        let by = format!("alert {}", self.subject);
        world.ask_operation(ManualOperation {
            what,
            evidence: Some(by.clone()),
            by,
        });
        begun
    }
}

/// Numbers of plans in a run.
#[derive(Debug, Eq, PartialEq)]
struct PlanCounts {
    starts: usize,
    stops: usize,
    /// Starts that were the remedy of an alert.
    remedies: usize,
}

/// Runs a pool with one node under a load that may depend on the time.
fn run_pool(
    scaling: &Value,
    remedy: Option<AlertCondition>,
    lasts: Duration,
    load_at: impl Fn(Duration) -> Load,
) -> PlanCounts {
    let remedies: BTreeMap<&str, &str> = remedy.iter().map(|condition| (condition.name(), "scale")).collect();
    let mut world = World::new(&json!({ "pool": [{
        "name": "exits",
        "scaling": scaling,
        "alerts": { "remedies": remedies },
        "node": [{ "id": "us-1", "address": "192.0.2.1:80", "region": "us" }],
    }] }));
    let policy = Arc::clone(
        world
            .body
            .resolve()
            .unwrap()
            .catalog
            .alerts(Some(&"exits".parse().unwrap())),
    );
    let mut alert = remedy.map(TestAlert::new);
    let begin = world.now;
    while world.now < begin + lasts {
        let load = load_at(world.now - begin);
        let ids = world.node_ids();
        let measured = load.share(ids.len());
        for id in ids {
            #[expect(
                clippy::cast_possible_truncation,
                clippy::cast_sign_loss,
                reason = "a few hundred connections"
            )]
            world
                .connections
                .insert(id.clone(), measured.connections.round() as u32);
            world.cpu.insert(id.clone(), measured.usage.cpu_percent.unwrap());
            world.memory.insert(id, measured.usage.memory_mb.unwrap());
        }
        if let Some(alert) = &mut alert {
            alert.update(&measured, &policy, &mut world);
        }
        let requests = world.requests.entry("exits".parse().unwrap()).or_default();
        *requests.entry("us".parse().unwrap()).or_default() += load.requests_in(STEP);
        if world.body.managed.plans.is_empty() {
            // The driver takes some time to start a node.
            world.hand.slow = 1;
        }
        world.pass(STEP - TICK_INTERVAL);
        world.look();
    }
    let count = |action| world.hand.starts.keys().filter(|(_, of)| *of == action).count();
    let remedies = world
        .body
        .managed
        .attempts
        .iter()
        .filter(|attempt| attempt.plan.trigger == REMEDY);
    PlanCounts {
        starts: count(DriverAction::Start),
        stops: count(DriverAction::Stop),
        remedies: remedies.count(),
    }
}

/// Runs a pool at each of several constant loads, and checks that no node is stopped.
fn assert_settles(scaling: &Value, remedy: Option<AlertCondition>) {
    let requests = [80.0, 90.0, 97.0, 120.0, 190.0, 250.0].map(Load::Requests);
    let clients = [13.0, 16.0, 18.0, 27.0, 55.0, 130.0].map(Load::Clients);
    let loads = requests
        .into_iter()
        .chain(clients)
        .rev()
        .step_by(evenkeel_testing::size(2, 1));
    let lasts = Duration::from_secs(evenkeel_testing::size(3_600, 7_200));
    let runs: Vec<(Load, PlanCounts)> = loads
        .map(|load| (load, run_pool(scaling, remedy, lasts, |_| load)))
        .collect();
    assert!(
        runs.iter().all(|(_, counts)| counts.stops == 0),
        "{scaling}, {remedy:?}: {runs:#?}"
    );
    assert!(
        runs.iter().any(|(_, counts)| counts.starts > 0),
        "{scaling}, {remedy:?}: no load was too high"
    );
    let has_remedy = runs.iter().any(|(_, counts)| counts.remedies > 0);
    assert_eq!(has_remedy, remedy.is_some(), "{scaling}, {remedy:?}");
}

#[test]
fn a_pool_settles_with_each_trigger_of_scaling() {
    for scaling in [
        json!({ "driver": "vpn" }),
        json!({ "driver": "vpn", "cpu": {} }),
        json!({ "driver": "vpn", "memory": {} }),
        json!({ "driver": "vpn", "target": { "of": "connections", "value": 20 } }),
        json!({ "driver": "vpn", "target": { "of": "cpu", "value": 60 } }),
        json!({ "driver": "vpn", "target": { "of": "memory", "value": 400 } }),
    ] {
        assert_settles(&scaling, None);
    }
}

#[test]
fn a_pool_settles_with_the_remedy_of_each_alert() {
    for condition in [
        AlertCondition::Errors,
        AlertCondition::ResponseTime,
        AlertCondition::Connections,
        AlertCondition::Cpu,
        AlertCondition::Memory,
        AlertCondition::Latency,
        AlertCondition::Speed,
        AlertCondition::HealthScore,
    ] {
        assert_settles(&json!({ "driver": "vpn" }), Some(condition));
    }
}

#[test]
fn additional_nodes_stop_when_the_load_has_fallen() {
    for (low, high) in [
        (Load::Requests(30.0), Load::Requests(250.0)),
        (Load::Clients(5.0), Load::Clients(130.0)),
    ] {
        for remedy in [None, Some(AlertCondition::ResponseTime)] {
            let is_high = |time: Duration| (600..2_400).contains(&time.as_secs());
            let load_at = |time| if is_high(time) { high } else { low };
            let counts = run_pool(&json!({ "driver": "vpn" }), remedy, Duration::from_secs(7_200), load_at);
            assert_eq!((counts.starts, counts.stops), (2, 2), "{high:?} {remedy:?}");
        }
    }
}
