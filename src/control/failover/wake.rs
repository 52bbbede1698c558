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
        let Some(region) = self.select_region_to_wake(pool, preferred, facts) else {
            let message = format!("pool \"{}\" has a node, or has to wait for another plan", pool.name);
            out.push(Output::refusal(ticket, OperationError::Unavailable { message }));
            return;
        };

        let reason = PlanReason::new("request_waits", "a request waits, and the pool has no node".to_owned());
        let mut request = scaling_request(PlanKind::Start, None, pool, region, reason);
        request.ticket = Some(ticket);
        self.request_plan(&request, facts, now, out);
    }

    /// Returns the region for the first node of a sleeping pool, or `None` if the pool is awake or has to wait.
    fn select_region_to_wake<'a>(
        &self,
        pool: &'a Pool,
        preferred: &RegionName,
        facts: &Facts<'_>,
    ) -> Option<&'a RegionName> {
        let regions = pool.scaling.as_ref()?.regions.as_deref()?;
        let has_plan = regions.iter().any(|region| self.has_plan_in(region, facts));
        if has_plan || !pool.is_asleep() {
            return None;
        }

        let ready_regions = regions.iter().filter(|region| {
            // A request is waiting, so zero replaces the pool's cooldown between starts. After a failed start,
            // `is_cooldown_over` still requires a minimum pause, which grows with further failures.
            let is_backoff_over = is_cooldown_over(pool, region, Duration::ZERO, &[PlanKind::Start], facts);
            is_backoff_over && !self.is_retry_delayed(PlanKind::Start, None, &pool.name, region)
        });
        // `false` sorts first: regions that are not shifted win, and among equals the preferred region.
        ready_regions.min_by_key(|&region| {
            let is_shifted = facts.managed.shifts.contains_key(region);
            (is_shifted, region != preferred)
        })
    }
}
