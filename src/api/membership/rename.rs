//! `evenkeel rename`: gives the peer on this machine another id. That makes a new peer of a cloned machine.

use clap::Args;
use evenkeel_core::model::PeerId;
use serde_json::json;

use super::MachineResponse;
use super::machine::MachineArgs;
use crate::api::client::CliError;

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Writes peer.id into the settings, and restarts the peer without downtime. In a cluster, it then takes the catalog of \
the others, has no vote, and keeps its history. A peer that runs alone keeps its catalog, and gets a new cluster id.")]
pub(crate) struct RenameArgs {
    /// The new id, which no other peer has
    #[arg(value_name = "NEW-ID")]
    id: PeerId,
    #[command(flatten)]
    machine: MachineArgs,
}

/// Runs `evenkeel rename`.
pub(crate) async fn rename(args: &RenameArgs) -> Result<(), CliError> {
    let machine = args.machine.read_state().await?;
    let request = &args.machine.request;
    let id = &args.id;
    if machine.id == *id {
        return request.print(
            &json!({ "id": id, "changed": false }),
            &format!("The id is {id} already\n"),
        );
    }
    check_rename(&machine, id)?;

    let mut file = args.machine.read_settings(&machine)?;
    file.set("peer", "id", id.as_str());
    if let Some(folder) = &machine.setup.folder_named_after_id {
        file.set("peer", "data_dir", folder.to_string_lossy().as_ref());
    }
    file.save()?;
    args.machine.restart(&machine).await?;

    let text = format!("{} is now {id}\n", machine.id);
    request.print(&json!({ "id": id, "changed": true }), &text)
}

fn check_rename(machine: &MachineResponse, id: &PeerId) -> Result<(), CliError> {
    let electors = &machine.election.electors;
    let is_elector = |id: &PeerId| electors.iter().any(|elector| elector.id == *id);

    if machine.others.contains(id) || machine.dead.contains(id) || is_elector(id) {
        return Err(CliError::new(
            format_args!("Another peer of the cluster has the id {id}"),
            "Choose one that `evenkeel peers` does not list.",
        ));
    }
    if machine.settings_file.is_none() || machine.setup.has_id_outside_file {
        return Err(CliError::new(
            "This peer has no settings file, or its id comes from a flag or a variable",
            format_args!("Start it again with --id {id}, and with its present folder as --data-dir."),
        ));
    }

    // The vote of a copy is that of the original, which stays.
    if machine.has_cluster && is_elector(&machine.id) && !machine.setup.is_id_taken {
        let hint = if electors.len() <= 1 && machine.others.is_empty() {
            "Run `sudo evenkeel leave` first. The last peer of a cluster keeps its data.".to_owned()
        } else {
            format!("Run `evenkeel retire {}` first.", machine.id)
        };
        return Err(CliError::new(
            format_args!("{} is an elector, and its vote would be lost", machine.id),
            hint,
        ));
    }
    Ok(())
}
