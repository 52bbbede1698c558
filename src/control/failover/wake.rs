//! Pools that have no node while they get no requests. Each peer with a waiting request asks the leader for the first
//! node, and the leader makes one plan.

use std::time::{Duration, Instant};

use evenkeel_core::model::{PlanKind, Pool, RegionName};

use super::facts::Facts;
use super::machine::Machine;
use super::operation::OperationError;
use super::output::Output;
use super::scale::{is_cooldown_over, scaling_request};
use super::trigger::PlanReason;

impl Machine {
    /// Starts the first node of a pool, in the `preferred` region if it is scaled there and not shifted.
    pub(super) fn wake_pool(
        &mut self,
        pool: &Pool,
        preferred: &RegionName,
        ticket: u64,
        facts: &Facts<'_>,
        now: Instant,
        out: &mut Vec<Output>,
    ) {
        let regions = pool
            .scaling
            .as_ref()
            .and_then(|scaling| scaling.regions.as_deref())
            .unwrap_or_default();

        // The cooldown between starts does not apply, but the pause after a failed one does.
        let may_start = |region: &&RegionName| {
            is_cooldown_over(pool, region, Duration::ZERO, &[PlanKind::Start], facts)
                && !self.is_retry_delayed(PlanKind::Start, None, &pool.name, region)
        };
        // The lowest rank wins: regions that are not shifted come first, and among equals the preferred region.
        let rank = |region: &&RegionName| (facts.managed.shifts.contains_key(*region), *region != preferred);
        let is_waking = regions.iter().any(|region| self.has_plan_in(region, facts));

        if pool.is_asleep()
            && !is_waking
            && let Some(region) = regions.iter().filter(may_start).min_by_key(rank)
        {
            let reason = PlanReason::new("request_waits", "a request waits, and the pool has no node".to_owned());
            let mut request = scaling_request(PlanKind::Start, None, pool, region, reason);
            request.ticket = Some(ticket);
            self.request_plan(&request, facts, now, out);
        } else {
            let message = format!("pool \"{}\" has a node, or has to wait for another plan", pool.name);
            out.push(Output::refusal(ticket, OperationError::Unavailable { message }));
        }
    }
}
