//! `evenkeel join --witness`: a peer without listeners, which votes, serves no clients and gets no private keys.

use super::MachineResponse;
use super::settings_file::SettingsFile;
use crate::api::client::CliError;

/// Removes from `file` all that serves clients, without saving it. It is saved together with `[cluster]`, so the peer
/// never meets the others while it has a listener.
pub(super) fn remove_serving_sections(file: &mut SettingsFile, machine: &MachineResponse) -> Result<(), CliError> {
    if machine.setup.has_dns || file.has_section("dns") {
        return Err(CliError::new(
            "A witness serves no clients, but the settings of this machine have [dns]",
            "Nothing was changed. Remove [dns], run `sudo evenkeel restart`, and join again.",
        ));
    }
    if machine.setup.has_listener_outside_file {
        return Err(CliError::new(
            "A witness serves no clients, but this peer has flags or variables for a listener or a pool",
            "Nothing was changed. Start the peer without them; `evenkeel settings` shows the source of each value.",
        ));
    }
    if machine.has_cluster && !machine.listeners.is_empty() {
        return Err(CliError::new(
            "This peer has listeners and a cluster, so it may have private keys already",
            "Nothing was changed. Run `sudo evenkeel leave`, and then join as a witness.",
        ));
    }

    file.comment_out("listener");
    file.comment_out("address");
    Ok(())
}
