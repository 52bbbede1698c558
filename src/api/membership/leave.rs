//! `evenkeel leave`: takes the peer on this machine out of its cluster. It then runs alone.

use std::fs;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpListener};

use clap::Args;
use serde_json::json;

use super::machine::MachineArgs;
use super::settings_file::{SettingsFile, file_error};
use super::{MachineResponse, carrier_settings};
use crate::api::client::{CliError, confirm, format_warnings, report_progress};
use crate::api::retirement::command::{Retiring, describe_plan, list_warnings};
use crate::peer::NextStart;

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Retires this peer as `evenkeel retire` does. Then it turns [cluster] and [[address]] in its settings into \
comments, and deletes its cluster key, catalog, shared settings, users and certificates. If no other running peer has \
all of these data, it keeps them. It restores the settings that `join --carry-to` has changed. If flags or variables put \
the peer into its cluster, you have to start it again without them.
Take the machine out of your DNS records first. If somebody else may have had its key, change the key of the cluster.")]
pub(crate) struct LeaveArgs {
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// Leave even if something cannot be handed over, such as the vote or the users and certificates
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    machine: MachineArgs,
}

/// Runs `evenkeel leave`.
pub(crate) async fn leave(args: &LeaveArgs) -> Result<(), CliError> {
    let machine = args.machine.read_state().await?;
    let request = &args.machine.request;
    let id = &machine.id;
    if !machine.has_cluster {
        return request.print(
            &json!({ "id": id, "changed": false }),
            &format!("{id} is in no cluster\n"),
        );
    }

    // This command can change neither flags nor variables.
    let file = if machine.setup.has_cluster_outside_file {
        None
    } else {
        Some(args.machine.read_settings(&machine)?)
    };
    // The data go only if a running peer has all of them. A witness has the catalog, but no users or keys.
    let keeps_data = !has_other_running_server(&machine) || machine.has_only_secrets;
    let consequence = if keeps_data {
        "keeps its catalog and users"
    } else {
        "deletes its catalog and users"
    };
    let retiring = Retiring::new(&request.api, id.as_str(), args.force);
    if !args.yes {
        if !is_last_server(&machine) && !request.json {
            report_progress(describe_plan(&retiring.read_plan().await?).trim_end());
        }
        confirm(
            request,
            &format!("Take {id} out of its cluster? It then runs alone, and {consequence}."),
        )?;
    }

    let mut warnings = match hand_over(&retiring, &machine).await {
        Ok(warnings) => warnings,
        Err(error) if args.force => vec![format!("{error}; check `evenkeel electors` in the cluster")],
        Err(error) => {
            let remedy = if machine.others.is_empty() {
                "Start one, or add --force if the cluster is gone for good"
            } else {
                "Correct that and run the command again, or add --force"
            };
            return Err(CliError::new(
                error,
                format_args!("{remedy}. The peer then {consequence}."),
            ));
        }
    };

    let next_start = if keeps_data { NextStart::Keep } else { NextStart::Delete };
    let Some(mut file) = file else {
        args.machine.prepare_next_start(next_start).await?;
        let text = format!(
            "{id} is retired. Stop it now: its cluster comes from flags or variables, such as --seeds. If you start it \
             without them, it runs alone, and {consequence}. With them it joins again, so delete its key file.\n"
        );
        let json = json!({ "id": id, "changed": true, "must_stop": true, "warnings": warnings });
        return request.print(&json, &(text + &format_warnings(&warnings)));
    };

    warnings.extend(carrier_settings::restore(&mut file, is_port_taken)?);

    // With the catalog that it keeps, the peer would claim a shared address that the others may still use.
    if keeps_data && !is_last_server(&machine) && would_take_shared_address(&machine) {
        file.set("catalog", "accept_shared", false);
        let warning = "this peer uses no shared settings now, because they have a floating address of the cluster; \
            remove [[shared.address]] from its catalog, and write accept_shared = true in [catalog] again";
        warnings.push(warning.to_owned());
    }

    args.machine.prepare_next_start(next_start).await?;
    remove_cluster_settings(&mut file, &machine)?;
    args.machine.restart(&machine).await?;

    let text = format!("{id} has left its cluster, and {consequence}. Other peers need it in `seeds` no more.\n");
    request.print(
        &json!({ "id": id, "changed": true, "warnings": warnings }),
        &(text + &format_warnings(&warnings)),
    )
}

/// Returns true if the peer takes a floating address from the catalog, or may do so with its restored settings.
fn would_take_shared_address(machine: &MachineResponse) -> bool {
    let setup = &machine.setup;
    setup.takes_shared_address || (setup.has_shared_address && setup.carriers.contains(&machine.id))
}

fn is_port_taken(port: u16) -> bool {
    TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
}

/// Returns true if another peer runs that does more than carry traffic.
pub(super) fn has_other_running_server(machine: &MachineResponse) -> bool {
    machine.others.iter().any(|id| !machine.setup.carriers.contains(id))
}

/// Returns true if the cluster has no other peer, not even one that is stopped, except for running carriers.
fn is_last_server(machine: &MachineResponse) -> bool {
    let is_only_elector = machine.election.electors.iter().all(|elector| elector.id == machine.id);
    is_only_elector && !has_other_running_server(machine) && machine.dead.is_empty()
}

/// Saves the settings without the cluster, and then deletes its key files.
fn remove_cluster_settings(file: &mut SettingsFile, machine: &MachineResponse) -> Result<(), CliError> {
    let key_files: Vec<_> = ["cookie_key_file", "certificate_key_file"]
        .iter()
        .filter_map(|key| file.named_file(key))
        .chain([file.key_path()])
        .filter(|path| path.exists())
        .collect();

    // Running alone, the peer would claim the floating addresses that the cluster still uses.
    file.comment_out("address");
    file.comment_out("cluster");
    // Removing `[cluster]` changes the default of `follow_file`, so write down the current value.
    file.set("catalog", "follow_file", machine.follow_file);
    file.save()?;

    for path in key_files {
        fs::remove_file(&path).map_err(|error| file_error("delete", &path, &error))?;
    }
    Ok(())
}

/// Retires this peer, unless its cluster ends with it. Returns the warnings.
async fn hand_over(retiring: &Retiring<'_>, machine: &MachineResponse) -> Result<Vec<String>, CliError> {
    if is_last_server(machine) {
        if machine.others.is_empty() {
            return Ok(Vec::new());
        }
        return Err(CliError::new(
            "All other peers only carry traffic, and their sites cannot be reached without a server in the cluster",
            "",
        ));
    }
    if machine.others.is_empty() {
        return Err(CliError::new("No other peer of the cluster is running", ""));
    }
    Ok(list_warnings(&retiring.carry_out().await?))
}
