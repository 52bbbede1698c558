//! The gaps that keep a joined machine from serving like the others: shared settings that it cannot use, and sections
//! that only its own file can have.

use std::time::Duration;

use evenkeel_core::sys;
use tokio::time::sleep;

use super::machine::MachineArgs;
use super::{ClusterDetails, MachineResponse};
use crate::api::client::CliError;
use crate::api::settings::{GetSettings, GetSharedSettings, PeerReports};
use crate::peer::{ObstacleCause, SettingsReport, ValueReport};

/// Time for a peer that knows its leader to get the catalog.
const CATALOG_WITHIN: Duration = Duration::from_secs(15);
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The lists of a settings file that cannot be shared, and that usually all peers need.
const LOCAL_LISTS: [&str; 5] = ["oidc", "jwt", "list", "tls", "command"];
const DNS: &str = "[dns]";
/// The sections that a witness does not need.
const SERVING_SECTIONS: [&str; 3] = ["[[oidc]]", "[[jwt]]", DNS];

/// The differences between a machine and its cluster.
#[derive(Default)]
pub(super) struct MachineGaps {
    pub(super) warnings: Vec<String>,
    /// The floating addresses for which the service lacks a capability.
    pub(super) forbidden_addresses: Vec<String>,
}

impl MachineGaps {
    /// Examines a machine that has joined. An error is only a warning, because the machine is a member anyway.
    pub(super) async fn find(args: &MachineArgs, details: &ClusterDetails) -> Self {
        let mut gaps = Self::default();
        if let Err(error) = gaps.add_all(args, details).await {
            gaps.warnings.push(format!(
                "cannot tell whether this machine lacks settings: {error}; see `evenkeel settings`"
            ));
        }

        if details.has_cookie_key_file {
            gaps.warnings.push(format!(
                "{} has `cluster.cookie_key_file`; this peer needs the same file and key",
                details.inviter
            ));
        }
        gaps
    }

    async fn add_all(&mut self, args: &MachineArgs, details: &ClusterDetails) -> Result<(), CliError> {
        let api = &args.request.api;
        let mut machine = wait_for_catalog(args).await?;

        if machine.setup.has_shared_items {
            let reports = api.call(&GetSharedSettings {}).await?.read()?;
            self.add_unused_items(own_report(&reports, &machine)?);
            // The peer has opened its shared listeners by now.
            machine = args.read_state().await?;
        }
        self.add_different_listeners(&machine, details);

        let reports = api.call(&GetSettings { peer: None }).await?.read()?;
        self.add_missing_sections(&machine, &reports)
    }

    fn add_unused_items(&mut self, report: &SettingsReport) {
        if !report.accepts_shared {
            let warning = "this machine does not accept the shared settings of the cluster; write accept_shared = true \
                in [catalog] of its settings, with `file_folders` and `log_folders` for static files and logs, and run \
                `sudo evenkeel reload`";
            self.warnings.push(warning.to_owned());
            return;
        }

        for item in &report.items {
            let Some(obstacle) = &item.obstacle else { continue };
            let mut hint = obstacle.hint.as_str();
            if item.kind == "address" && obstacle.cause == ObstacleCause::CapabilityMissing {
                self.forbidden_addresses.push(item.name.clone());
                hint = "run `sudo evenkeel addresses allow`";
            }

            self.warnings.push(format!(
                "this machine cannot use the shared {} \"{}\": {}; {hint}",
                item.kind, item.name, obstacle.message
            ));
        }
    }

    fn add_different_listeners(&mut self, machine: &MachineResponse, details: &ClusterDetails) {
        // A witness differs on purpose.
        if machine.listeners.is_empty() || details.listeners.is_empty() {
            return;
        }

        for listener in details.listeners.difference(&machine.listeners) {
            self.warnings
                .push(format!("only {} has the listener {listener}", details.inviter));
        }
        for listener in machine.listeners.difference(&details.listeners) {
            self.warnings
                .push(format!("only this peer has the listener {listener}"));
        }
    }

    fn add_missing_sections(&mut self, machine: &MachineResponse, reports: &PeerReports) -> Result<(), CliError> {
        let own = own_report(reports, machine)?;
        let mut known = local_sections(own);
        if machine.setup.has_dns {
            known.push(DNS.to_owned());
        }

        let mut add_if_missing = |section: &String, reason: &str| {
            let is_for_serving = SERVING_SECTIONS.iter().any(|start| section.starts_with(*start));
            if known.contains(section) || (is_for_serving && !own.has_listeners) {
                return;
            }
            known.push(section.clone());
            self.warnings.push(format!(
                "this machine lacks {section}, which {reason}; it cannot be shared, so add it to the settings here"
            ));
        };

        for section in &machine.setup.needed_sections {
            add_if_missing(section, "the catalog needs");
        }
        for answer in &reports.peers {
            let Some(report) = &answer.report else { continue };
            for section in &local_sections(report) {
                add_if_missing(section, &format!("{} has", answer.peer));
            }
        }
        Ok(())
    }
}

async fn wait_for_catalog(args: &MachineArgs) -> Result<MachineResponse, CliError> {
    let began = sys::now();
    loop {
        let machine = args.read_state().await?;
        if !machine.setup.awaits_catalog {
            return Ok(machine);
        }
        if began.elapsed() > CATALOG_WITHIN {
            return Err(CliError::new("the catalog has not arrived", "See `evenkeel leader`."));
        }
        sleep(CHECK_INTERVAL).await;
    }
}

fn own_report<'r>(reports: &'r PeerReports, machine: &MachineResponse) -> Result<&'r SettingsReport, CliError> {
    let own = reports.peers.iter().find(|answer| answer.peer == machine.id.as_str());
    own.and_then(|answer| answer.report.as_ref())
        .ok_or_else(|| CliError::new("the peer did not respond in time", "See its log."))
}

/// Returns the section of each value that cannot be shared, so most sections come several times.
fn local_sections(report: &SettingsReport) -> Vec<String> {
    report.values.iter().filter_map(local_section).collect()
}

/// Returns `[[list]] "scanners"` for the key `list "scanners" url`.
fn local_section(value: &ValueReport) -> Option<String> {
    if value.key.starts_with("dns.") {
        // A peer without the section has its defaults too.
        let is_written = !matches!(value.source.as_str(), "default" | "this machine");
        return is_written.then(|| DNS.to_owned());
    }

    let (list, rest) = value.key.split_once(" \"")?;
    let (name, _) = rest.split_once('"')?;
    LOCAL_LISTS.contains(&list).then(|| format!("[[{list}]] \"{name}\""))
}
