//! Recovery of servers. No health check reaches a server that a failed node has left, so the leader probes it as it
//! would before a move, and ends the [`Evacuation`] in the catalog when the probe passes.

use std::time::{Duration, Instant};

use evenkeel_cluster::catalog::Evacuation;
use evenkeel_core::model::{DriverName, Node, PlanId, Pool, Server};
use evenkeel_driver::{DriverAction, Effect};

use super::constraint::find_owner;
use super::facts::Facts;
use super::output::{FailoverWrite, Output, ProbeMethod, ServerProbe};
use super::plan_steps::{effect_server, make_effect_without_plan};

/// Time until the first probe. The alert about the server is the notification of the move, so it needs time to be sent.
const FIRST_PROBE_AFTER: Duration = Duration::from_secs(20);
/// Interval of probes with the health checks of a pool.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Interval of probes by a driver, which may run a program and logs each failure.
const DRIVER_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of probes in one interval. More servers take turns, so that drivers have room for new plans.
const PROBES_PER_INTERVAL: u32 = 10;

/// The schedule of the probes of servers that count as down.
#[derive(Debug, Default)]
pub(super) struct RecoveryProbes {
    /// Time of the next probe for each evacuation.
    due: Vec<(PlanId, Instant)>,
    paused_until: Option<Instant>,
}

impl RecoveryProbes {
    /// Returns the probe that has been due for longest, or the end of an evacuation that has nothing left to probe.
    pub(super) fn tick(&mut self, facts: &Facts<'_>, now: Instant) -> Option<Output> {
        let evacuations = &facts.managed.evacuations;
        self.follow_catalog(evacuations, now);

        let (plan, due_at) = self.due.iter_mut().min_by_key(|(_, due_at)| *due_at)?;
        if now < *due_at || self.paused_until.is_some_and(|until| now < until) {
            return None;
        }
        let evacuation = evacuations.iter().find(|moved| moved.plan == *plan)?;

        let subject = find_subject(evacuation, facts);
        let driver = subject.and_then(|(pool, ..)| pool.failover.as_ref()?.by.driver());
        let interval = if driver.is_some() {
            DRIVER_INTERVAL
        } else {
            CHECK_INTERVAL
        };
        *due_at = now + interval;
        self.paused_until = Some(now + interval / PROBES_PER_INTERVAL);

        let Some((pool, node, server)) = subject else {
            return Some(Output::Write(FailoverWrite::EndEvacuation(*plan)));
        };
        let by = match driver {
            Some(driver) => driver_probe(driver, pool, node, server, facts)?,
            None => ProbeMethod::Check(vec![facts.managed.address_on_server(&server.address, node)]),
        };
        let probe = ServerProbe {
            pool: pool.name.clone(),
            servers: vec![server.clone()],
            by,
        };
        Some(Output::ProbeRecovery { plan_id: *plan, probe })
    }

    fn follow_catalog(&mut self, evacuations: &[Evacuation], now: Instant) {
        self.due
            .retain(|(plan, _)| evacuations.iter().any(|moved| moved.plan == *plan));
        for moved in evacuations {
            if self.due.iter().all(|(plan, _)| *plan != moved.plan) {
                self.due.push((moved.plan, now + FIRST_PROBE_AFTER));
            }
        }
    }
}

/// Returns the moved node with its pool and its old server; `None` if users have removed one of them, or the failover.
fn find_subject<'a>(evacuation: &Evacuation, facts: &Facts<'a>) -> Option<(&'a Pool, &'a Node, &'a Server)> {
    let server = facts.catalog.server(evacuation.from.as_ref()?)?;
    let (pool, node) = facts.node(&evacuation.node)?;
    pool.failover.is_some().then_some((pool, node, server))
}

/// Returns the probe of a server by a driver, if possible at the peer that runs the node; `None`: no peer has the
/// driver now.
fn driver_probe(
    driver: &DriverName,
    pool: &Pool,
    node: &Node,
    server: &Server,
    facts: &Facts<'_>,
) -> Option<ProbeMethod> {
    let owner = find_owner(&node.id, driver, facts);
    let with_driver = facts
        .executors
        .iter()
        .filter(|(_, peer)| peer.drivers.contains_key(driver));
    let (executor, _) =
        with_driver.max_by_key(|(id, peer)| (owner.as_ref() == Some(*id), peer.region == server.region))?;

    let current_server = node.server.as_ref().and_then(|id| facts.catalog.server(id));
    let address = Some(node.address.to_string());
    let effect = Effect {
        from: current_server.map(effect_server),
        to: Some(effect_server(server)),
        ..make_effect_without_plan(DriverAction::Probe, pool, node, address, facts)
    };
    Some(ProbeMethod::Driver {
        executor: executor.clone(),
        driver: driver.clone(),
        effects: vec![effect],
    })
}
