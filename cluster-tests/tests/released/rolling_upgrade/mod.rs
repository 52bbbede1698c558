//! Tests a rolling upgrade under load: the peers of a release are replaced one by one by the current source, with their
//! data folders, and no permitted request fails. Each [`Case`] is something that the release gets wrong, or that only
//! the release accepts from an operator.

mod cache;
mod client_certificates;
mod cluster;
mod containers;
mod decisions;
mod followed_file;
mod load;
mod open_api;
mod openid;
mod paths;
mod postgres;
mod uploads;
mod users;

use std::path::Path;
use std::thread;

use cluster_tests::released_program::released_programs;
use cluster_tests::report;

use self::cluster::{Cluster, Machine, PEERS};
use self::load::Load;

/// A part of the cluster, with its nodes and its clients. Each has nodes of its own, or it would open a second way.
trait Case: Sync {
    /// Returns sections for the settings file of one machine.
    fn settings(&self, _machine: &Machine) -> String {
        String::new()
    }

    /// Returns sections of the catalog.
    fn catalog(&self, machines: &[Machine]) -> String;

    /// Runs while all peers have the release.
    fn prepare(&self, _cluster: &Cluster) {}

    /// Sends requests that both versions permit.
    fn send_permitted(&self, machine: &Machine) -> Result<(), String>;

    /// Runs before the peer with this index is stopped.
    fn before_stop(&self, _cluster: &Cluster, _peer: usize) {}

    /// Checks the upgraded cluster, after the end of the load.
    fn expect_afterwards(&self, cluster: &mut Cluster);
}

#[test]
#[ignore = "soak: builds the releases"]
fn soak_a_rolling_upgrade_under_load_loses_no_request() {
    for (release, program) in released_programs() {
        let cases: [&dyn Case; 9] = [
            &paths::Paths::start(),
            &cache::Cache::start(),
            &uploads::Uploads::start(),
            &users::Users::start(),
            &openid::OpenId::start(),
            &client_certificates::ClientCertificates::start(),
            &open_api::OpenApi,
            // These change the catalog afterwards.
            &followed_file::FollowedFile,
            &decisions::Decisions::start(),
        ];
        upgrade_under_load(&release, &program, &cases);
    }
}

#[test]
#[ignore = "soak: builds the releases, and needs docker and PostgreSQL"]
fn soak_containers_and_databases_are_served_during_a_rolling_upgrade() {
    for (release, program) in released_programs() {
        let cases: [&dyn Case; 2] = [&postgres::Databases::start(), &containers::Containers::start()];
        upgrade_under_load(&release, &program, &cases);
    }
}

fn upgrade_under_load(release: &str, program: &Path, cases: &[&dyn Case]) {
    let mut cluster = Cluster::start(program, cases);
    for case in cases {
        case.prepare(&cluster);
    }

    let load = Load::new(cases, cluster.machines.clone());
    thread::scope(|scope| {
        let _clients = load.start(scope);
        load.wait_for_requests();
        for peer in 0..PEERS {
            for case in cases {
                case.before_stop(&cluster, peer);
            }
            cluster.restart_with_current_source(peer);
            load.wait_for_requests();
        }
    });
    let sent = load.expect_no_failure();

    for case in cases {
        case.expect_afterwards(&mut cluster);
    }
    report::figure(
        &format!("rounds of requests during the upgrade from {release}, none of them lost"),
        sent,
    );
}
