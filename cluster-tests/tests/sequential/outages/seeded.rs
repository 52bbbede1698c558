//! Breaks one thing after another, and compares what clients get with what the peers and the receiver report.
//!
//! `CLUSTER_SEED=7` sets the order of the faults and their peers, and `CLUSTER_FAULTS=NoCertificate,DeadProvider` selects some.
//! With `EVENKEEL_SOAK=1`, the seed is random and alerts have their default timers.

use std::time::{Duration, Instant};

use cluster_tests::environment::{is_soak, variable};
use cluster_tests::report;
use cluster_tests::time_limit::{assert_in_time, timeout_for};
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::pause;
use evenkeel::sys;
use serde_json::Value;

use super::REPORTED_WITHIN;
use super::clients::{Visitors, visit};
use super::faults::{Breakage, FaultKind, Installation, SITES};
use super::machines::{Machines, POLL_INTERVAL, peer_id};

const FOLDER_NAMED_WITHIN: Duration = Duration::from_secs(10);

/// The timers of alerts, and the times of the test that depend on them.
struct Pace {
    timers: &'static str,
    /// Time for which a fault stays after its notification, to see a second or a premature one.
    hold: Duration,
    /// Time limit of each step.
    timeout: Duration,
}

const SHORT_PACE: Pace = Pace {
    // An alert about errors would outlast each repair by a minute.
    timers: "lasts_for = '5s'\nclear_after = '1s'\nerrors_percent = 'never'",
    hold: Duration::from_secs(2),
    timeout: timeout_for(REPORTED_WITHIN),
};
const DEFAULT_PACE: Pace = Pace {
    timers: "",
    hold: Duration::from_secs(55),
    timeout: Duration::from_secs(400),
};

#[test]
#[ignore = "system: needs root"]
fn timed_mistakes_in_settings_are_reported_until_clients_are_served_again() {
    run_beside_others(|| {
        run_trials(&FaultKind::IN_SETTINGS);
    });
}

#[test]
#[ignore = "system: needs root"]
fn timed_expired_certificates_and_failing_servers_are_reported_until_clients_are_served_again() {
    run_beside_others(|| {
        run_trials(&FaultKind::OUTSIDE_SETTINGS);
    });
}

fn run_trials(kinds: &[FaultKind]) {
    let pace = if is_soak() { &DEFAULT_PACE } else { &SHORT_PACE };
    let mut installation = Installation::start(pace.timers);
    let visitors = Visitors::start(&SITES, &installation.authority);
    installation.machines.wait_until("all sites", || {
        visitors.failures().is_empty() && installation.machines.are_alerts_resolved()
    });

    let mut violations = Vec::new();
    for fault in choose_faults(kinds) {
        let mut trial = FaultTrial {
            first_notification: installation.machines.notifications().len(),
            installation: &mut installation,
            visitors: &visitors,
            fault: &fault,
            pace,
        };
        for step in [FaultTrial::cause, FaultTrial::repair] {
            if let Err(violation) = step(&mut trial) {
                report::print_error(&format!("{fault:?}: {violation}\n{}", trial.describe()));
                violations.push(format!("{fault:?}: {violation}"));
            }
        }
    }
    assert!(violations.is_empty(), "{violations:#?}");
}

fn choose_faults(kinds: &[FaultKind]) -> Vec<Breakage> {
    let seed = match variable("CLUSTER_SEED") {
        Some(seed) => seed.to_string_lossy().parse().expect("a seed is a decimal number"),
        None if is_soak() => fastrand::u64(..),
        None => 1,
    };
    report::figure("seed", seed);

    let mut rng = fastrand::Rng::with_seed(seed);
    let mut faults: Vec<Breakage> = kinds.iter().map(|kind| Breakage::new(*kind, &mut rng)).collect();
    rng.shuffle(&mut faults);
    if let Some(selected) = variable("CLUSTER_FAULTS") {
        faults.retain(|fault| selected.to_string_lossy().contains(&format!("{:?}", fault.kind)));
    }
    faults
}

/// One fault, from its start until all is healthy again.
struct FaultTrial<'t> {
    installation: &'t mut Installation,
    visitors: &'t Visitors,
    fault: &'t Breakage,
    pace: &'t Pace,
    /// Number of notifications before the fault.
    first_notification: usize,
}

impl FaultTrial<'_> {
    /// Causes the fault, and checks that it is reported in time and for as long as it lasts.
    fn cause(&mut self) -> Result<(), String> {
        let fault = self.fault;
        self.installation.cause(fault);
        let caused_at = sys::now();

        self.wait_until("the sites to fail", || self.do_only_broken_sites_fail())?;
        let failed_at = self.visitors.failures().into_values().min().unwrap_or(caused_at);
        let named = self.wait_until("health to name it", || self.machines().all_report(&fault.names()))? - failed_at;
        let notified = self.wait_until("a notification", || !self.notifications("raised").is_empty())? - failed_at;
        report::line(&format!(
            "{fault:?}: named after {named:.1?}, notified after {notified:.1?}"
        ));

        if !fault.broken_sites().is_empty() {
            assert_in_time(&format!("the notification of {fault:?}"), notified, REPORTED_WITHIN);
        }
        if fault.kind == FaultKind::FolderNotInSettings {
            assert_in_time(&format!("naming {fault:?}"), named, FOLDER_NAMED_WITHIN);
        }

        self.wait_until("the alert of the cause", || !self.outage_notifications().is_empty())?;
        if fault.kind == FaultKind::ExpiredCertificate {
            // It has its own timers, so it could arrive between the repair and the time at which peers read the files.
            self.wait_until("the early warning", || self.has_early_warning())?;
        }
        pause(self.pace.hold);
        self.wait_until("the other sites to be served", || self.do_only_broken_sites_fail())?;
        self.check_health()?;
        self.check_notification()
    }

    fn check_health(&self) -> Result<(), String> {
        let machines = self.machines();
        if !machines.all_report(&self.fault.names()) {
            return Err("health no longer names it".to_owned());
        }
        if self.is_at_all_peers() {
            return Ok(());
        }

        let affected: Vec<String> = self.fault.peers.iter().copied().map(peer_id).collect();
        for peer in machines.peers.keys().filter(|peer| !self.fault.peers.contains(peer)) {
            let health = machines.run(*peer, "health");
            if health.status.code() != Some(1) || !affected.iter().all(|id| health.out.contains(id)) {
                return Err(format!("{} is not degraded because of {affected:?}", peer_id(*peer)));
            }
        }
        Ok(())
    }

    fn check_notification(&self) -> Result<(), String> {
        if !self.notifications("cleared").is_empty() {
            return Err("an alert was resolved before the repair".to_owned());
        }
        let raised = self.outage_notifications();
        let [notification] = &raised[..] else {
            return Err(format!("one cause gave {} notifications", raised.len()));
        };

        let is_served_nowhere = self.is_at_all_peers() && !self.fault.broken_sites().is_empty();
        // An expired certificate in use is a critical problem at a single peer too.
        let is_critical = is_served_nowhere || self.fault.kind == FaultKind::ExpiredCertificate;
        let level = if is_critical { "critical" } else { "warning" };
        if notification["level"] != level {
            return Err(format!("the level is not {level}"));
        }

        let text = notification["text"].to_string();
        match self.fault.names().iter().find(|name| !text.contains(*name)) {
            Some(name) => Err(format!("the notification does not name {name}")),
            None => Ok(()),
        }
    }

    /// Repairs the fault, and checks that its alert ends, but not before clients are served.
    fn repair(&mut self) -> Result<(), String> {
        let raised = self.notifications("raised").len();
        self.installation.repair(self.fault);
        let repaired_at = sys::now();

        let is_resolved = || self.machines().are_alerts_resolved();
        let resolved = self.wait_until("the end of the alert", is_resolved)? - repaired_at;
        let were_served = self.fault.broken_sites().iter().all(|site| self.is_served_now(site));
        let is_healthy = || self.visitors.failures().is_empty() && self.machines().are_healthy();
        let healthy = self.wait_until("healthy peers", is_healthy)? - repaired_at;
        report::line(&format!(
            "{:?}: resolved after {resolved:.1?}, healthy by {healthy:.1?}",
            self.fault
        ));

        if !were_served {
            return Err("the alert was resolved while clients failed".to_owned());
        }
        if self.notifications("raised").len() > raised {
            return Err("an alert was raised after the repair".to_owned());
        }
        Ok(())
    }

    /// Returns the time at which a condition holds. Until then, a balancer in front has to keep all peers.
    fn wait_until(&self, what: &str, holds: impl Fn() -> bool) -> Result<Instant, String> {
        let deadline = sys::now() + self.pace.timeout;
        while sys::now() < deadline {
            for (peer, running) in &self.machines().peers {
                if running.get("/health").status != 200 {
                    return Err(format!("/health fails at {}", peer_id(*peer)));
                }
            }
            if holds() {
                return Ok(sys::now());
            }
            pause(POLL_INTERVAL);
        }
        Err(format!("waited in vain for {what}"))
    }

    fn machines(&self) -> &Machines {
        &self.installation.machines
    }

    fn is_at_all_peers(&self) -> bool {
        self.fault.peers.len() == self.machines().peers.len()
    }

    /// Returns true if clients fail exactly where the fault is.
    fn do_only_broken_sites_fail(&self) -> bool {
        let sites = self.fault.broken_sites().iter();
        let expected = sites.flat_map(|site| self.fault.peers.iter().map(move |peer| (*site, *peer)));
        self.visitors.failures().into_keys().eq(expected)
    }

    fn is_served_now(&self, site: &str) -> bool {
        let tls = self.installation.authority.client(site);
        let is_served_at = |peer: &usize| visit(site, *peer, &tls).is_some_and(|response| response.status == 200);
        self.fault.peers.iter().all(is_served_at)
    }

    fn notifications(&self, state: &str) -> Vec<Value> {
        let mut notifications = self.machines().notifications().split_off(self.first_notification);
        notifications.retain(|notification| notification["state"] == state);
        notifications
    }

    /// Returns the raised alerts, except for the early warning.
    fn outage_notifications(&self) -> Vec<Value> {
        let mut raised = self.notifications("raised");
        raised.retain(|notification| notification["condition"].as_str() != self.fault.early_warning());
        raised
    }

    fn has_early_warning(&self) -> bool {
        self.notifications("raised")
            .iter()
            .any(|notification| notification["condition"].as_str() == self.fault.early_warning())
    }

    fn describe(&self) -> String {
        let reports = self.machines().describe(self.first_notification);
        format!("clients fail at {:?}\n{reports}\n", self.visitors.failures().keys())
    }
}
