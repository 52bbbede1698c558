//! Preparation of plans: checks them against the constraints, selects a server, and writes them.

use std::time::Instant;

use evenkeel_cluster::catalog::PlanChange;
use evenkeel_core::model::bounds::CANDIDATES_TOLD_MAX;
use evenkeel_core::model::{FailoverDriver, FailoverPolicy, Node, PlanKind, Pool, ServerCandidate};

use super::constraint::{
    ConstraintViolation, ONE_PLAN_IN_A_REGION, PlanProposal, find_owner, find_unavailable_owner, find_violation,
};
use super::facts::Facts;
use super::machine::Machine;
use super::output::{FailoverWrite, Output, ProbeResults};
use super::pending_plan::{PendingPlan, PlanRequest, make_probe, plan_key, sanitize_text, select_executor};
use super::server_ranking::{PlacementRequest, ServerRanking, exclusion_reason, rank_servers};
use super::started_nodes::find_stop_driver;

impl Machine {
    /// Checks a requested plan against the constraints. If it violates none, starts to probe servers for it, or writes
    /// it to the catalog.
    pub(super) fn request_plan(
        &mut self,
        request: &PlanRequest<'_>,
        facts: &Facts<'_>,
        now: Instant,
        out: &mut Vec<Output>,
    ) {
        let by = select_driver(request, facts);
        let proposal = PlanProposal {
            plan: request.plan,
            node: request.node.map(|node| &node.id),
            pool: request.pool,
            region: request.region,
            driver: by.driver(),
            trigger: request.reason.trigger,
            ignores_limits: request.ignores_limits,
            lost: &self.lost,
        };
        let found = find_violation(&proposal, facts).or_else(|| {
            let running = self
                .preparations
                .values()
                .find(|pending| pending.region == *request.region)?;
            let reason = format!(
                "another plan ({}) is about to start in region \"{}\"",
                running.plan.name(),
                request.region
            );
            Some(ConstraintViolation {
                constraint: ONE_PLAN_IN_A_REGION,
                reason,
            })
        });
        if let Some(ConstraintViolation { constraint, reason }) = found {
            return self.reject_plan_request(request, constraint, reason, Vec::new(), (facts, now), out);
        }
        let executor = by.driver().and_then(|driver| select_executor(driver, request, facts));
        let placement = PlacementRequest {
            node: request.node,
            pool: request.pool,
            region: request.region,
            by: &by,
            only: request.to.as_ref(),
            reason: &request.reason,
        };
        let ranked = match request.plan {
            PlanKind::Move | PlanKind::Start => rank_servers(&placement, &self.failed_probes, facts),
            PlanKind::Stop | PlanKind::Unknown => ServerRanking::default(),
        };
        // In a region without servers, a new node needs none.
        let has_servers = !(ranked.best.is_empty() && ranked.excluded.is_empty());
        let needs_server = request.plan == PlanKind::Move || (request.plan == PlanKind::Start && has_servers);
        if needs_server && ranked.best.is_empty() {
            let node = request.node.map(|node| &node.id);
            self.delay_retry(plan_key(request.plan, node, &request.pool.name, request.region), now);
            let reason = match &request.to {
                Some(to) if ranked.excluded.is_empty() => format!("there is no server \"{to}\""),
                Some(to) => format!("server \"{to}\" cannot be used"),
                None => {
                    format!(
                        "region \"{}\" has no other usable server; add a [[server]]",
                        request.region
                    )
                }
            };
            return self.reject_plan_request(request, "candidates", reason, ranked.excluded, (facts, now), out);
        }
        self.last_preparation += 1;
        let number = self.last_preparation;
        let mut pending = PendingPlan {
            began: now,
            plan: request.plan,
            node: request.node.map(|node| node.id.clone()),
            pool: request.pool.name.clone(),
            region: request.region.clone(),
            reason: request.reason.clone(),
            by: request.by.clone(),
            ticket: request.ticket,
            to: request.to.clone(),
            ignores_limits: request.ignores_limits,
            mode: request.mode,
            executor,
            driver: by.driver().cloned(),
            ranked,
            intent: None,
        };
        match needs_server {
            true => {
                let most = request
                    .pool
                    .failover
                    .as_ref()
                    .map_or(FailoverPolicy::default().candidates, |failover| failover.candidates);
                let most = usize::try_from(most).unwrap_or(usize::MAX);
                let rest = pending.ranked.best.split_off(most.min(pending.ranked.best.len()));
                let not_probed = rest.into_iter().map(|server| ServerCandidate {
                    server: server.id,
                    found: "not probed".to_owned(),
                });
                let listed = pending.ranked.best.len() + pending.ranked.excluded.len();
                pending
                    .ranked
                    .excluded
                    .extend(not_probed.take(CANDIDATES_TOLD_MAX.saturating_sub(listed)));
                out.push(Output::Probe(make_probe(
                    number,
                    request.node,
                    request.pool,
                    &pending,
                    facts,
                )));
            }
            false => {
                let intent = Box::new(pending.make_intent(request.node, request.pool, None, Vec::new(), facts));
                pending.intent = Some(intent.clone());
                let progress = PlanChange::Plan {
                    intent,
                    term: facts.term.get(),
                };
                out.push(Output::Write(FailoverWrite::Plan {
                    preparation: number,
                    progress,
                }));
            }
        }
        self.preparations.insert(number, pending);
    }

    /// Requests a plan again that another peer has to prepare now.
    fn prepare_again(
        &mut self,
        number: u64,
        (node, pool): (Option<&Node>, &Pool),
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

    /// Selects the best server that passed its probe, and writes the plan to the catalog. `found`: the results, or the
    /// peer that did not respond.
    pub(super) fn on_servers_probed(
        &mut self,
        number: u64,
        found: ProbeResults,
        facts: &Facts<'_>,
        now: Instant,
        out: &mut Vec<Output>,
    ) {
        for (server, found) in found.iter().flatten() {
            self.failed_probes.record_result(server, found.is_ok(), now);
        }
        let Some(pending) = self
            .preparations
            .get(&number)
            .filter(|pending| pending.intent.is_none())
        else {
            return;
        };
        let node = pending.node.as_ref().map(|id| facts.node(id));
        let (Some(pool), false) = (facts.catalog.pool(&pending.pool), node == Some(None)) else {
            return self.reject_pending_plan(
                number,
                "gone",
                "the node no longer exists".to_owned(),
                Vec::new(),
                (facts, now),
                out,
            );
        };
        let node = node.flatten().map(|(_, node)| node);
        // The peer that runs the node may respond again, and no other one may move the node then.
        let has_owner = |(node, driver): (&Node, _)| {
            let owner = find_owner(&node.id, driver, facts).filter(|owner| pending.executor.as_ref() != Some(owner));
            owner.is_some() && find_unavailable_owner(&node.id, driver, facts).is_none()
        };
        let Some(found) = found
            .ok()
            .filter(|_| !node.zip(pending.driver.as_ref()).is_some_and(has_owner))
        else {
            return self.prepare_again(number, (node, pool), facts, now, out);
        };
        let by = pending
            .driver
            .clone()
            .map_or(FailoverDriver::Static, FailoverDriver::Driver);
        // Users may have put the node in another region while its servers were probed.
        let region = node.and_then(Node::target_region).unwrap_or(&pending.region);
        let placement = PlacementRequest {
            node,
            pool,
            region,
            by: &by,
            only: None,
            reason: &pending.reason,
        };
        let mut candidates = Vec::new();
        let mut chosen = None;
        for server in &pending.ranked.best {
            let found = found.iter().find(|(id, _)| *id == server.id).map(|(_, found)| found);
            // The probes took time, so the servers are checked again.
            let excluded = exclusion_reason(server, &placement, facts).or_else(|| {
                // The probe says nothing about another address, and the server may be in another region now.
                let is_changed = facts.catalog.server(&server.id) != Some(server);
                is_changed.then(|| "it was changed in the catalog during its probe".to_owned())
            });
            let (is_well, words) = match (excluded, found) {
                (Some(why), _) => (false, why),
                (None, Some(Ok(words))) => (true, sanitize_text(words)),
                (None, Some(Err(words))) => (false, sanitize_text(words)),
                // The answers of servers behind the best one are not waited for.
                (None, None) => (
                    false,
                    "its probe was not finished, because a better server had responded".to_owned(),
                ),
            };
            let is_chosen = is_well && chosen.is_none();
            let words = if is_chosen { format!("chosen: {words}") } else { words };
            candidates.push(ServerCandidate {
                server: server.id.clone(),
                found: words,
            });
            if is_chosen {
                chosen = Some(server.id.clone());
            }
        }
        candidates.extend(pending.ranked.excluded.iter().cloned());
        candidates.truncate(CANDIDATES_TOLD_MAX);
        let Some(to) = chosen else {
            let reason = if found.iter().any(|(_, found)| found.is_ok()) {
                "the server that responded cannot be used any more"
            } else {
                let of_region = facts.catalog.servers().iter().filter(|server| server.region == *region);
                self.failed_probes.extend(of_region.map(|server| &server.id), now);
                "no server responded"
            };
            let key = pending.plan_key();
            self.delay_retry(key, now);
            return self.reject_pending_plan(number, "candidates", reason.to_owned(), candidates, (facts, now), out);
        };
        let proposal = PlanProposal {
            plan: pending.plan,
            node: node.map(|node| &node.id),
            pool,
            region: &pending.region,
            driver: pending.driver.as_ref(),
            trigger: pending.reason.trigger,
            ignores_limits: pending.ignores_limits,
            lost: &self.lost,
        };
        if let Some(ConstraintViolation { constraint, reason }) = find_violation(&proposal, facts) {
            return self.reject_pending_plan(number, constraint, reason, candidates, (facts, now), out);
        }
        let intent = Box::new(pending.make_intent(node, pool, Some(&to), candidates, facts));
        if let Some(pending) = self.preparations.get_mut(&number) {
            pending.intent = Some(intent.clone());
        }
        let progress = PlanChange::Plan {
            intent,
            term: facts.term.get(),
        };
        out.push(Output::Write(FailoverWrite::Plan {
            preparation: number,
            progress,
        }));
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
