//! Breaks one thing after another, and in the end loses all machines.
//!
//! `CLUSTER_SEED=7` sets the order of the faults and their machines, and `CLUSTER_FAULTS=Cut,NoPath` selects some.

use std::time::Duration;

use cluster_tests::environment::variable;
use cluster_tests::receiver::open_alerts;
use cluster_tests::report;
use cluster_tests::wait::pause;
use evenkeel::sys;

use super::cluster::{Cluster, MACHINES, with_machines};
use super::faults::{Fault, FaultKind};
use super::sites::SHOP;

/// Time for which a fault lasts that needs no report.
const SHORT_FAULT: Duration = Duration::from_secs(5);

#[test]
#[ignore = "soak: builds the release, needs docker and pebble, and takes 15 minutes"]
fn soak_an_upgraded_cluster_with_all_features_survives_faults_and_losses() {
    with_machines(None, |cluster| {
        cluster.install_latest_release();
        cluster.upgrade();
        cluster.add_features();

        for fault in choose_faults(&mut cluster.rng) {
            try_fault(cluster, fault);
        }
        cluster.replace_machine();
        cluster.lose_all_machines_and_restore();
    });
}

fn choose_faults(rng: &mut fastrand::Rng) -> Vec<Fault> {
    let mut faults = Vec::from(FaultKind::ALL.map(|kind| Fault {
        kind,
        victim: rng.usize(..MACHINES.len()),
    }));
    rng.shuffle(&mut faults);

    if let Some(selected) = variable("CLUSTER_FAULTS") {
        let selected = selected.to_string_lossy();
        faults.retain(|fault| selected.split(',').any(|name| name == format!("{:?}", fault.kind)));
    }
    faults
}

fn try_fault(cluster: &mut Cluster<'_>, fault: Fault) {
    let name = format!("{:?} at {}", fault.kind, MACHINES[fault.victim]);
    cluster.ledger.lock().take_failures();

    fault.cause(cluster);
    match fault.reported_name() {
        Some(reported_name) => {
            if let Err(missing) = wait_for_reports(cluster, fault, reported_name) {
                report::print_error(&cluster.describe());
                cluster.ledger.lock().add_violation(format!("{name}: {missing}"));
            }
        }
        None => pause(SHORT_FAULT),
    }
    expect_others_served(cluster, fault, &name);
    cluster.publish(&cluster.machines[(fault.victim + 1) % MACHINES.len()]);

    fault.repair(cluster);
    cluster.wait_until_well(&name);
    cluster.expect_no_crash();
    wait_for_missed_purge(cluster);
    if fault.is_unnoticed() {
        cluster.ledger.lock().expect_no_failure(&name);
    }
}

/// Waits until clients notice a fault, and both an alert and `evenkeel health` at each machine name it.
fn wait_for_reports(cluster: &Cluster<'_>, fault: Fault, name: &str) -> Result<(), String> {
    let caused_at = sys::now();
    if let Some(site) = fault.broken_site()
        && !cluster.holds_in_time(|| cluster.ledger.lock().is_failing(site))
    {
        return Err(format!("{site} does not fail"));
    }

    let has_alert = || {
        let notifications = cluster.notifications();
        let alerts = open_alerts(&notifications);
        alerts.iter().any(|alert| alert["text"].to_string().contains(name))
    };
    if !cluster.holds_in_time(has_alert) {
        return Err(format!("no alert names {name}"));
    }
    cluster.report(&format!("an alert {:.1?} after {:?}", caused_at.elapsed(), fault.kind));

    for (index, machine) in cluster.machines.iter().enumerate() {
        let is_named = || machine.try_sh("evenkeel health").contains(name);
        if fault.spares(index) && !cluster.holds_in_time(is_named) {
            return Err(format!("health at {} does not name {name}", MACHINES[index]));
        }
    }
    Ok(())
}

/// Waits until all clients that the fault spares have been served during it.
fn expect_others_served(cluster: &Cluster<'_>, fault: Fault, name: &str) {
    let since = sys::now();
    let mut unserved = Vec::new();
    let mut outages = String::new();
    let are_served = cluster.holds_in_time(|| {
        let ledger = cluster.ledger.lock();
        unserved = ledger.unserved_since(since);
        unserved.retain(|visitor| !fault.excuses(*visitor));
        if !unserved.is_empty() {
            outages = ledger.describe_outages();
        }
        unserved.is_empty()
    });

    if are_served {
        cluster.report(&format!("the others were served within {:.1?}", since.elapsed()));
        if since.elapsed() > SHORT_FAULT {
            cluster.report(&format!("the last outages:\n{outages}"));
        }
    } else {
        report::print_error(&cluster.describe());
        cluster
            .ledger
            .lock()
            .add_violation(format!("{name}: not served: {unserved:?}"));
    }
}

/// Waits until each peer has applied the last purge, without another one.
fn wait_for_missed_purge(cluster: &Cluster<'_>) {
    let version = cluster.ledger.lock().version;
    for mut client in cluster.clients_of(SHOP) {
        let is_new = || client.get_public_page("/page/0", "") == Ok(version);
        assert!(cluster.holds_in_time(is_new), "a peer has missed a purge");
    }
    cluster.ledger.lock().purged_version = version;
}
