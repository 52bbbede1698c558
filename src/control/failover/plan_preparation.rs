//! Preparation of plans: checks them against the constraints, selects a server, and writes them.

use std::time::Instant;

use evenkeel_cluster::catalog::{Plan, ServerUsers};
use evenkeel_core::model::bounds::CANDIDATES_TOLD_MAX;
use evenkeel_core::model::{
    DriverName, FailoverDriver, FailoverPolicy, Node, PlanKind, Pool, RegionName, Server, ServerCandidate, ServerId,
};

use super::constraint::{
    ConstraintViolation, ONE_PLAN_IN_A_REGION, PlanProposal, find_owner, find_unavailable_owner, find_violation,
};
use super::facts::Facts;
use super::machine::Machine;
use super::output::{Output, ProbeResults};
use super::pending_plan::{PendingPlan, PlanRequest, make_probe, plan_key, sanitize_text, select_executor};
use super::plan_results::Rejection;
use super::server_ranking::{PlacementRequest, ServerRanking, exclusion_reason, rank_servers};
use super::started_nodes::find_stop_driver;

impl Machine {
    /// Begins to prepare a requested plan, or rejects it. A plan that needs a server has its candidates probed first,
    /// and continues in [`Self::on_servers_probed`]. Any other plan is written to the catalog at once.
    pub(super) fn request_plan(
        &mut self,
        request: &PlanRequest<'_>,
        facts: &Facts<'_>,
        now: Instant,
        out: &mut Vec<Output>,
    ) {
        let method = select_driver(request, facts);
        let violation = self.find_request_violation(request, method.driver(), facts);
        if let Some(ConstraintViolation { constraint, reason }) = violation {
            return self.reject_plan_request(request, Rejection::new(constraint, reason), facts, now, out);
        }

        let executor = method
            .driver()
            .and_then(|driver| select_executor(driver, request, facts));
        let ranked = self.rank_servers_for(request, &method, facts);

        let has_servers = !ranked.best.is_empty() || !ranked.excluded.is_empty();
        let needs_server = match request.plan {
            PlanKind::Move => true,
            // In a region without servers, a new node needs none.
            PlanKind::Start => has_servers,
            PlanKind::Stop | PlanKind::Unknown => false,
        };
        if needs_server && ranked.best.is_empty() {
            let node = request.node.map(|node| &node.id);
            self.delay_retry(plan_key(request.plan, node, &request.pool.name, request.region), now);
            let rejection = no_server_rejection(request, ranked.excluded);
            return self.reject_plan_request(request, rejection, facts, now, out);
        }

        self.last_preparation += 1;
        let preparation = self.last_preparation;
        let mut pending = PendingPlan::from_request(request, method.driver().cloned(), executor, ranked, now);

        if needs_server {
            limit_probed_servers(&mut pending.ranked, request.pool);
            let probe = make_probe(request.node, request.pool, &pending, facts);
            out.push(Output::Probe { preparation, probe });
        } else {
            let plan = pending.make_plan(request.node, request.pool, None, Vec::new(), facts);
            out.push(pending.begin_write(preparation, plan, facts));
        }
        self.preparations.insert(preparation, pending);
    }

    /// Returns the first constraint that a request violates, including a conflict with a plan that is being prepared.
    fn find_request_violation(
        &self,
        request: &PlanRequest<'_>,
        driver: Option<&DriverName>,
        facts: &Facts<'_>,
    ) -> Option<ConstraintViolation> {
        let proposal = PlanProposal {
            plan: request.plan,
            node: request.node.map(|node| &node.id),
            pool: request.pool,
            region: request.region,
            driver,
            trigger: request.reason.trigger,
            ignores_limits: request.ignores_limits,
            lost: &self.lost,
        };
        find_violation(&proposal, facts).or_else(|| self.find_competing_preparation(request))
    }

    /// Ranks the servers on which the node of a request could run. The ranking is empty for a plan that stops a node.
    fn rank_servers_for(&self, request: &PlanRequest<'_>, method: &FailoverDriver, facts: &Facts<'_>) -> ServerRanking {
        let placement = PlacementRequest {
            node: request.node,
            pool: request.pool,
            region: request.region,
            by: method,
            only: request.to.as_ref(),
            users: &ServerUsers::new(facts.catalog),
            reason: &request.reason,
        };
        match request.plan {
            PlanKind::Move | PlanKind::Start => rank_servers(&placement, &self.failed_probes, facts),
            PlanKind::Stop | PlanKind::Unknown => ServerRanking::default(),
        }
    }

    /// Returns a violation if another plan is being prepared in the region of a request.
    fn find_competing_preparation(&self, request: &PlanRequest<'_>) -> Option<ConstraintViolation> {
        let other = self
            .preparations
            .values()
            .find(|pending| pending.region == *request.region)?;
        let reason = format!(
            "another plan ({}) is about to start in region \"{}\"",
            other.plan.name(),
            request.region
        );
        Some(ConstraintViolation {
            constraint: ONE_PLAN_IN_A_REGION,
            reason,
        })
    }

    /// Requests a plan again that another peer has to prepare now.
    fn prepare_again(
        &mut self,
        number: u64,
        node: Option<&Node>,
        pool: &Pool,
        facts: &Facts<'_>,
        now: Instant,
        out: &mut Vec<Output>,
    ) {
        let Some(pending) = self.preparations.remove(&number) else {
            return;
        };
        let PendingPlan {
            plan,
            region,
            reason,
            by,
            ticket,
            to,
            mode,
            ignores_limits,
            ..
        } = pending;
        let request = PlanRequest {
            plan,
            node,
            pool,
            region: &region,
            reason,
            by,
            ticket,
            to,
            mode,
            ignores_limits,
        };
        self.request_plan(&request, facts, now, out);
    }

    /// Selects the best server that passed its probe, and writes the plan to the catalog. `results` is an error if
    /// the probing peer did not respond.
    pub(super) fn on_servers_probed(
        &mut self,
        preparation: u64,
        results: ProbeResults,
        facts: &Facts<'_>,
        now: Instant,
        out: &mut Vec<Output>,
    ) {
        for (server, result) in results.as_deref().unwrap_or_default() {
            self.failed_probes.record_result(server, result.is_ok(), now);
        }

        let pending = match self.preparations.get(&preparation) {
            Some(pending) if pending.proposed.is_none() => pending.clone(),
            // The plan was dropped during the probes, or is already being written.
            _ => return,
        };
        let Some((pool, node)) = find_pool_and_node(&pending, facts) else {
            let rejection = Rejection::new("gone", "the node no longer exists".to_owned());
            return self.reject_pending_plan(preparation, rejection, facts, now, out);
        };

        let Ok(results) = results else {
            return self.prepare_again(preparation, node, pool, facts, now, out);
        };
        // The peer that runs the node may have come back during the probes. Only that peer may move the node then.
        if has_other_owner(&pending, facts) {
            return self.prepare_again(preparation, node, pool, facts, now, out);
        }

        match self.plan_on_best_server(&pending, node, pool, &results, facts, now) {
            Ok(plan) => {
                if let Some(pending) = self.preparations.get_mut(&preparation) {
                    out.push(pending.begin_write(preparation, plan, facts));
                }
            }
            Err(rejection) => self.reject_pending_plan(preparation, rejection, facts, now, out),
        }
    }

    /// Returns the plan for the best server that passed its probe, or the reason to reject the plan. If no server can
    /// be used, also delays the next attempt.
    fn plan_on_best_server(
        &mut self,
        pending: &PendingPlan,
        node: Option<&Node>,
        pool: &Pool,
        results: &[(ServerId, Result<String, String>)],
        facts: &Facts<'_>,
        now: Instant,
    ) -> Result<Plan, Rejection> {
        // Users may have put the node in another region while its servers were probed.
        let region = node.and_then(Node::target_region).unwrap_or(&pending.region);
        let (chosen, candidates) = choose_server(pending, node, pool, region, results, facts);
        let Some(server) = chosen else {
            let has_any_responded = results.iter().any(|(_, result)| result.is_ok());
            if !has_any_responded {
                // Servers of the region that failed an earlier probe remain the last choice for longer.
                let servers = facts.catalog.servers().iter().filter(|server| server.region == *region);
                self.failed_probes.extend(servers.map(|server| &server.id), now);
            }
            self.delay_retry(pending.plan_key(), now);
            return Err(failed_probes_rejection(has_any_responded, candidates));
        };

        // The cluster may have changed during the probes, so the constraints are checked again.
        if let Some(ConstraintViolation { constraint, reason }) = self.find_pending_violation(pending, pool, facts) {
            return Err(Rejection {
                constraint,
                reason,
                candidates,
            });
        }
        Ok(pending.make_plan(node, pool, Some(&server), candidates, facts))
    }

    /// Returns the first constraint that a plan in preparation violates now.
    fn find_pending_violation(
        &self,
        pending: &PendingPlan,
        pool: &Pool,
        facts: &Facts<'_>,
    ) -> Option<ConstraintViolation> {
        let proposal = PlanProposal {
            plan: pending.plan,
            node: pending.node.as_ref(),
            pool,
            region: &pending.region,
            driver: pending.driver.as_ref(),
            trigger: pending.reason.trigger,
            ignores_limits: pending.ignores_limits,
            lost: &self.lost,
        };
        find_violation(&proposal, facts)
    }
}

/// Returns the pool of a pending plan, and its node unless the plan starts a new node. Returns `None` if the pool or
/// the node has left the catalog.
fn find_pool_and_node<'a>(pending: &PendingPlan, facts: &Facts<'a>) -> Option<(&'a Pool, Option<&'a Node>)> {
    let pool = facts.catalog.pool(&pending.pool)?;
    let Some(id) = &pending.node else {
        return Some((pool, None));
    };
    let (_, node) = facts.node(id)?;
    Some((pool, Some(node)))
}

/// Explains why no server is left to probe for a request.
fn no_server_rejection(request: &PlanRequest<'_>, excluded: Vec<ServerCandidate>) -> Rejection {
    let reason = match &request.to {
        Some(to) if excluded.is_empty() => format!("there is no server \"{to}\""),
        Some(to) => format!("server \"{to}\" cannot be used"),
        None => format!(
            "region \"{}\" has no other usable server; add a [[server]]",
            request.region
        ),
    };
    Rejection {
        constraint: "candidates",
        reason,
        candidates: excluded,
    }
}

/// Explains why none of the probed servers was chosen.
fn failed_probes_rejection(has_any_responded: bool, candidates: Vec<ServerCandidate>) -> Rejection {
    let reason = if has_any_responded {
        "the server that responded cannot be used any more"
    } else {
        "no server responded"
    };
    Rejection {
        constraint: "candidates",
        reason: reason.to_owned(),
        candidates,
    }
}

/// Keeps as many of the best servers as the pool probes at most, and lists the others as excluded.
fn limit_probed_servers(ranked: &mut ServerRanking, pool: &Pool) {
    let most = pool
        .failover
        .as_ref()
        .map_or(FailoverPolicy::default().candidates, |failover| failover.candidates);
    let most = usize::try_from(most).unwrap_or(usize::MAX);
    let rest = ranked.best.split_off(most.min(ranked.best.len()));

    let room = CANDIDATES_TOLD_MAX.saturating_sub(ranked.best.len() + ranked.excluded.len());
    for server in rest.into_iter().take(room) {
        ranked.excluded.push(ServerCandidate {
            server: server.id,
            found: "not probed".to_owned(),
        });
    }
}

/// Returns whether an available peer runs the node of a plan, and is not the executor of the plan.
fn has_other_owner(pending: &PendingPlan, facts: &Facts<'_>) -> bool {
    let Some(node) = &pending.node else { return false };
    let Some(driver) = &pending.driver else { return false };
    let owner = find_owner(node, driver, facts);
    owner.is_some() && owner != pending.executor && find_unavailable_owner(node, driver, facts).is_none()
}

/// Returns the best server that has passed its probe and can still be used, and the finding for each server.
fn choose_server(
    pending: &PendingPlan,
    node: Option<&Node>,
    pool: &Pool,
    region: &RegionName,
    probes: &[(ServerId, Result<String, String>)],
    facts: &Facts<'_>,
) -> (Option<ServerId>, Vec<ServerCandidate>) {
    let method = pending
        .driver
        .clone()
        .map_or(FailoverDriver::Static, FailoverDriver::Driver);
    let placement = PlacementRequest {
        node,
        pool,
        region,
        by: &method,
        only: None,
        users: &ServerUsers::new(facts.catalog),
        reason: &pending.reason,
    };

    let mut candidates = Vec::new();
    let mut chosen = None;
    for server in &pending.ranked.best {
        let found = match assess_probed_server(server, probes, &placement, facts) {
            Ok(report) if chosen.is_none() => {
                chosen = Some(server.id.clone());
                format!("chosen: {report}")
            }
            Ok(report) => report,
            Err(why_unusable) => why_unusable,
        };
        candidates.push(ServerCandidate {
            server: server.id.clone(),
            found,
        });
    }

    candidates.extend(pending.ranked.excluded.iter().cloned());
    candidates.truncate(CANDIDATES_TOLD_MAX);
    (chosen, candidates)
}

/// Returns the report of the server's probe if the server can be used, or else the reason why it cannot.
fn assess_probed_server(
    server: &Server,
    probes: &[(ServerId, Result<String, String>)],
    placement: &PlacementRequest<'_>,
    facts: &Facts<'_>,
) -> Result<String, String> {
    // The catalog may have changed during the probes.
    if let Some(why) = exclusion_reason(server, placement, facts) {
        return Err(why);
    }
    if facts.catalog.server(&server.id) != Some(server) {
        // The probe says nothing about a new address or region of the server.
        return Err("it was changed in the catalog during its probe".to_owned());
    }

    let Some((_, result)) = probes.iter().find(|(id, _)| *id == server.id) else {
        return Err("its probe was not finished, because a better server had responded".to_owned());
    };
    match result {
        Ok(report) => Ok(sanitize_text(report)),
        Err(failure) => Err(sanitize_text(failure)),
    }
}

/// Returns the driver that carries out a requested plan; [`FailoverDriver::Static`] if the plan only changes the
/// catalog.
fn select_driver(request: &PlanRequest<'_>, facts: &Facts<'_>) -> FailoverDriver {
    let driver = match (request.plan, request.node) {
        (PlanKind::Stop, Some(node)) => find_stop_driver(&node.id, request.pool, facts),
        (PlanKind::Start | PlanKind::Stop, _) => request.pool.scaling.as_ref().map(|scaling| &scaling.driver),
        (PlanKind::Move | PlanKind::Unknown, _) => return request.pool.failover.clone().unwrap_or_default().by,
    };
    driver.cloned().map_or(FailoverDriver::Static, FailoverDriver::Driver)
}
