//! `evenkeel invite --new-cluster`: lets a peer that waits for a lost cluster create a new one.
//!
//! The peer founds it alone, like a peer that was just installed. `invite` then sets `cluster.existing` again, so that
//! the next loss of its data folder creates no second cluster.

use std::time::Duration;

use evenkeel_core::sys;
use tokio::time::sleep;

use super::MachineResponse;
use super::machine::MachineArgs;
use crate::api::client::CliError;

/// The keys of `[cluster]` that make a peer with an empty data folder wait for others.
const WAITING_KEYS: [&str; 4] = ["existing", "seeds", "electors", "expect"];
const FOUNDED_WITHIN: Duration = Duration::from_secs(30);
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Founds a cluster, and returns the state of the peer in it.
pub(super) async fn create(args: &MachineArgs, machine: &MachineResponse) -> Result<MachineResponse, CliError> {
    // This is a new installation, or an earlier run was interrupted.
    if machine.founds_alone {
        return wait_until_founded(args).await;
    }

    if machine.election.cluster_id.is_some() || machine.election.leader.is_some() {
        return Err(CliError::new(
            "Nothing was changed, because this peer has a cluster",
            "To add machines, leave out --new-cluster. If electors are lost, see docs/manual/recovery.md.",
        ));
    }

    let mut file = args.read_settings(machine)?;
    for key in WAITING_KEYS {
        file.remove("cluster", key);
    }
    file.save()?;

    args.restart(machine).await?;
    wait_until_founded(args).await
}

/// Waits until the new cluster has a catalog and a leader.
pub(super) async fn wait_until_founded(args: &MachineArgs) -> Result<MachineResponse, CliError> {
    let began = sys::now();

    while began.elapsed() < FOUNDED_WITHIN {
        let machine = args.read_state().await?;
        if machine.election.committed_revision.is_some() && machine.election.leader.is_some() {
            return Ok(machine);
        }
        sleep(CHECK_INTERVAL).await;
    }

    Err(CliError::new(
        "The peer has not created a cluster",
        "`evenkeel leader` shows what it waits for.",
    ))
}
