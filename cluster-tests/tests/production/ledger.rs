//! Records what clients and nodes have seen, and what of it must never happen.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use cluster_tests::report;
use evenkeel::sys;

/// Time after which an outage needs an alert.
const ALERT_WITHIN: Duration = Duration::from_secs(30);
/// Number of violations and failures whose details are kept.
const DETAILS_MAX: usize = 30;

/// A site, and the machine or address at which a client asks for it.
pub(super) type Visitor = (&'static str, &'static str);

#[derive(Default)]
pub(super) struct Ledger(Mutex<Records>);

#[derive(Default)]
pub(super) struct Records {
    /// The version of the pages that nodes send.
    pub(super) version: u64,
    /// The oldest version of the shop that a peer may still serve.
    pub(super) purged_version: u64,
    /// The number of responses, by the result of the cache.
    pub(super) responses: BTreeMap<String, u64>,
    pub(super) compressed_responses: u64,
    /// The targets of all POST requests that have reached a node.
    pub(super) orders: BTreeSet<String>,
    violations: Vec<String>,
    /// The first failed visits since they were last taken.
    failures: Vec<String>,
    last_visits: BTreeMap<Visitor, Visit>,
    /// The time at which the last successful visit began.
    served_at: BTreeMap<Visitor, Instant>,
}

struct Visit {
    began_at: Instant,
    outage: Option<Outage>,
}

struct Outage {
    began_at: Instant,
    reason: String,
}

impl Ledger {
    pub(super) fn lock(&self) -> MutexGuard<'_, Records> {
        sys::lock(&self.0)
    }
}

impl Records {
    pub(super) fn add_violation(&mut self, violation: String) {
        if self.violations.len() < DETAILS_MAX && !self.violations.contains(&violation) {
            report::print_error(&format!("violation: {violation}"));
            self.violations.push(violation);
        }
    }

    pub(super) fn add_visit(&mut self, visitor: Visitor, began_at: Instant, result: Result<(), String>) {
        if result.is_ok() {
            self.served_at.insert(visitor, began_at);
        }

        let earlier_outage = self.last_visits.remove(&visitor).and_then(|visit| visit.outage);
        let outage = result.err().map(|reason| Outage {
            began_at: earlier_outage.map_or(began_at, |outage| outage.began_at),
            reason,
        });

        if let Some(outage) = &outage
            && self.failures.len() < DETAILS_MAX
        {
            let now = jiff::Timestamp::try_from(sys::wall_now()).expect("the clock is right");
            self.failures.push(format!("{now:.3} {visitor:?}: {}", outage.reason));
        }
        self.last_visits.insert(visitor, Visit { began_at, outage });
    }

    /// Returns the first visits that have failed since the last call.
    pub(super) fn take_failures(&mut self) -> Vec<String> {
        std::mem::take(&mut self.failures)
    }

    /// Records a violation if a visit has failed since the failures were last taken.
    pub(super) fn expect_no_failure(&mut self, during: &str) {
        let failures = self.take_failures();
        if !failures.is_empty() {
            self.add_violation(format!("requests failed during {during}: {failures:#?}"));
        }
    }

    /// Records a violation for each lasting outage. Call it while no alert is open.
    pub(super) fn expect_no_lasting_outage(&mut self, now: Instant) {
        let mut lasting = Vec::new();
        for (visitor, visit) in &self.last_visits {
            if let Some(outage) = &visit.outage
                && visit.began_at > outage.began_at + ALERT_WITHIN
                && now < visit.began_at + ALERT_WITHIN
            {
                lasting.push(format!("no alert although {visitor:?} fails: {}", outage.reason));
            }
        }
        for violation in lasting {
            self.add_violation(violation);
        }
    }

    /// Returns true if each client has begun a visit after this time, and was served.
    pub(super) fn are_all_served_since(&self, since: Instant) -> bool {
        let mut visits = self.last_visits.values();
        visits.all(|visit| visit.began_at > since && visit.outage.is_none())
    }

    /// Returns the clients for which no visit that began after this time has succeeded.
    pub(super) fn unserved_since(&self, since: Instant) -> Vec<Visitor> {
        let is_unserved = |visitor: &Visitor| self.served_at.get(visitor).is_none_or(|at| *at < since);
        self.last_visits.keys().copied().filter(is_unserved).collect()
    }

    pub(super) fn is_failing(&self, site: &str) -> bool {
        let mut visits = self.last_visits.iter();
        visits.any(|(visitor, visit)| visitor.0 == site && visit.outage.is_some())
    }

    pub(super) fn describe_outages(&self) -> String {
        let mut lines = Vec::new();
        for (visitor, visit) in &self.last_visits {
            if let Some(Outage { began_at, reason }) = &visit.outage {
                lines.push(format!("{visitor:?} fails for {:.0?}: {reason}", began_at.elapsed()));
            }
        }
        lines.join("\n")
    }

    pub(super) fn violations(&self) -> &[String] {
        &self.violations
    }
}
