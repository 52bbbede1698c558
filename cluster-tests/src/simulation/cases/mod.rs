//! The scenarios that consist of cases. A case is a test in virtual time: it starts a cluster of its own, causes a fault,
//! and asserts what clients, the API and the receiver of alerts show, and when.
//!
//! `installation.rs` runs the cluster, `visitors.rs` has its clients, and `pages.rs` the application of its nodes. Each
//! other file is a scenario.

pub(super) mod alerts;
pub(super) mod failing_nodes;
mod installation;
pub(super) mod many_sites;
pub(super) mod outages;
mod pages;
pub(super) mod shifts;
mod visitors;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use evenkeel::sys::Rng;

use super::Violation;
use super::scenario::Plan;
use super::trace::Trace;

const SECOND: Duration = Duration::from_secs(1);

/// The name of a case, and its function, which panics if the case fails.
pub(super) type Case = (&'static str, fn(&mut CaseContext<'_>));

/// What a case gets from its simulation.
pub(super) struct CaseContext<'t> {
    plan: &'t Plan,
    rng: Rng,
    trace: &'t mut Trace,
}

/// Runs a case, records it in the trace, and returns the hash of the trace.
pub(super) fn simulate((name, run_case): &Case, plan: &Plan, trace: &mut Trace) -> Result<u64, Violation> {
    trace.figure("case", name);
    let rng = Rng::from_seed(plan.seed);
    let mut context = CaseContext { plan, rng, trace };
    match catch_unwind(AssertUnwindSafe(|| run_case(&mut context))) {
        Ok(()) => Ok(trace.number(0)),
        Err(_) => Err(Violation(format!("the case \"{name}\""))),
    }
}
