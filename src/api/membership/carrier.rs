//! `evenkeel join --carry-to`: a peer in a private region that only carries traffic to its nodes, such as one at home.
//! These are the steps before the machine is changed; `carrier_settings.rs` has the changes.

use std::net::SocketAddr;
use std::time::Duration;

use evenkeel_cluster::guard::CarryRule;
use evenkeel_cluster::link::Invitation;
use evenkeel_core::model::{PeerId, RegionName};
use serde_json::json;

use super::guest_requests::{GuestRequest, GuestRequestError};
use super::port_test::is_port_open;
use super::settings_file::SettingsFile;
use super::{ClusterDetails, MachineResponse};
use crate::api::client::CliError;

/// Time for the test of the traffic port, in addition to two round trips.
const PORT_TEST_TIME: Duration = Duration::from_secs(3);
const UNCHANGED: &str = "Nothing was changed on this machine.";

/// Parses a value of `--carry-to`.
pub(super) fn parse_rule(text: &str) -> Result<CarryRule, String> {
    let host = text.split_once(':').map_or(text, |(host, _)| host);
    if host.eq_ignore_ascii_case("localhost") {
        let address = text.replacen(host, "127.0.0.1", 1);
        return Err(format!("it has a host name; write \"{address}\""));
    }

    (CarryRule::SETTING.parse)(text).map_err(|error| format!("{}; {}", error.why, error.hint.unwrap_or_default()))
}

/// Fails if the peer would have a vote or private keys even without the listeners in its file.
pub(super) fn check_machine(file: &SettingsFile, machine: &MachineResponse) -> Result<(), CliError> {
    if machine.setup.has_dns || file.has_section("dns") || file.has_section("address") {
        return Err(CliError::new(
            "With --carry-to, a peer serves no clients, but the settings have [dns] or [[address]]",
            "Nothing was changed. Remove these sections, run `sudo evenkeel restart`, and join again.",
        ));
    }
    if machine.setup.has_listener_outside_file || machine.setup.has_region_outside_file {
        return Err(CliError::new(
            "This peer has flags or variables for a listener, a pool or its region, which this command cannot change",
            "Nothing was changed. Start the peer without them; `evenkeel settings` shows the source of each value.",
        ));
    }

    let is_elector = machine.election.electors.iter().any(|elector| elector.id == machine.id);
    // An interrupted `join` can leave a peer as the only elector of its own, former cluster.
    let votes_for_others = is_elector && (machine.election.electors.len() > 1 || !machine.others.is_empty());
    if machine.has_cluster && (votes_for_others || !machine.listeners.is_empty()) {
        return Err(CliError::new(
            "This peer is in a cluster, and may have a vote or private keys already",
            "Nothing was changed. Run `sudo evenkeel leave`, and then join with --carry-to.",
        ));
    }
    Ok(())
}

/// The peer that has admitted this machine.
pub(super) struct Inviter<'a> {
    pub(super) invitation: &'a Invitation,
    /// The address at which it has responded.
    pub(super) address: SocketAddr,
    pub(super) round_trip: Duration,
}

impl Inviter<'_> {
    /// Tests the traffic port, and then makes the region private. So the leader never sees the peer `id` in a public
    /// region, where it could become an elector.
    pub(super) async fn prepare_for_carrier(
        &self,
        id: &PeerId,
        region: &RegionName,
        details: &ClusterDetails,
    ) -> Result<(), CliError> {
        let inviter = &details.inviter;
        let port = details.traffic_port;

        self.request(id, &GuestRequest::OpenTrafficPort).await?;
        let ip = self.address.ip();
        let tested = is_port_open(SocketAddr::new(ip, port), PORT_TEST_TIME + 2 * self.round_trip).await;
        let is_open = tested.map_err(|error| {
            CliError::new(
                format_args!("Cannot send to {ip} at UDP port {port}: {error}"),
                format_args!("{UNCHANGED} Check its firewall, and run the command again."),
            )
        })?;
        if !is_open {
            return Err(CliError::new(
                format_args!("Cannot join: no response from {ip} at UDP port {port}, which carries the traffic"),
                format_args!(
                    "{UNCHANGED} On {inviter}, open UDP port {port} like port {}, also in the firewall of your cloud. \
                     Check that no other program uses it, and run the command again.",
                    self.address.port()
                ),
            ));
        }

        self.request(id, &GuestRequest::PrivateRegion(region.clone())).await
    }

    async fn request(&self, id: &PeerId, request: &GuestRequest) -> Result<(), CliError> {
        let response = self.invitation.request(self.address, id, &json!(request)).await;
        let outcome: Result<(), GuestRequestError> = response.map_err(|error| {
            CliError::new(
                format_args!("Cannot join: {error}"),
                format_args!("{UNCHANGED} Run the command again."),
            )
        })?;

        outcome.map_err(|error| {
            CliError::new(
                format_args!("Cannot join: {}", error.message),
                format_args!("{UNCHANGED} {}", error.hint),
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_for_localhost_names_its_address() {
        assert!(
            parse_rule("localhost:8000")
                .unwrap_err()
                .ends_with("write \"127.0.0.1:8000\"")
        );
        assert!(parse_rule("localhost").unwrap_err().ends_with("write \"127.0.0.1\""));
        assert!(!parse_rule("nas:8000").unwrap_err().contains("127.0.0.1"));
    }
}
