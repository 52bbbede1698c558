//! `evenkeel invite`: makes the peer on this machine a cluster, if it is none yet, and prints an invitation.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use clap::Args;
use evenkeel_core::keys::ClusterKey;
use evenkeel_core::sys;
use zeroize::Zeroizing;

use super::machine::{AddressArgs, MachineArgs};
use super::{CreateInvitation, InvitationResponse, MachineResponse, RevokeInvitations, new_cluster};
use crate::api::client::{CliError, format_count, format_ms};
use crate::peer::NextStart;

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
The first time, it creates the cluster key, adds [cluster] to the settings, and restarts the peer without downtime.
Anyone who has the invitation and reaches this machine gets the cluster key. It works for any number of machines, \
until it expires or is revoked, or this peer restarts.")]
pub(crate) struct InviteArgs {
    /// Time for which the invitation is valid, up to 24h [default: 15m]
    #[arg(long = "for", value_name = "DURATION")]
    duration: Option<String>,
    /// End all invitations of this peer; those of other peers stay valid
    #[arg(long, conflicts_with_all = ["duration", "listen", "advertise"])]
    revoke: bool,
    /// First create a new, empty cluster, because all machines of the cluster in the settings are lost
    #[arg(long, conflicts_with = "revoke")]
    new_cluster: bool,
    #[command(flatten)]
    address: AddressArgs,
    #[command(flatten)]
    machine: MachineArgs,
}

/// Runs `evenkeel invite`.
pub(crate) async fn invite(args: &InviteArgs) -> Result<(), CliError> {
    let request = &args.machine.request;
    let mut machine = args.machine.read_state().await?;

    if args.revoke {
        let revoked = request.api.call(&RevokeInvitations {}).await?.read()?;
        let text = format!(
            "Revoked {} of {}.\n\
             Invitations of other peers stay valid. Run this command on each machine that has made one.\n",
            format_count(revoked as u64, "invitation", "invitations"),
            machine.id
        );
        return request.print(&serde_json::json!({ "revoked": revoked, "peer": machine.id }), &text);
    }

    let operation = CreateInvitation {
        duration: args.duration.clone(),
    };
    operation
        .validity()
        .map_err(|_| CliError::new("--for must be a duration from 1s to 24h", "Write --for 15m."))?;

    if args.new_cluster {
        machine = new_cluster::create(&args.machine, &machine).await?;
    }
    if machine.election.cluster_id.is_none() {
        return Err(CliError::new(
            "This peer has no catalog yet",
            machine.election.hint_without_leader(),
        ));
    }

    let changes_address = args.address.listen.is_some() || args.address.advertise.is_some();
    if machine.founds_alone || changes_address {
        open_cluster(args, &machine).await?;
    }
    if args.new_cluster {
        // `open_cluster` has restarted the peer. Wait for a leader again, so that `evenkeel restore` can run next.
        new_cluster::wait_until_founded(&args.machine).await?;
    }

    request.show(&operation, |response| invitation_text(&response)).await
}

/// Writes `[cluster]`, or the new address in it, and restarts the peer with the catalog that it has.
async fn open_cluster(args: &InviteArgs, machine: &MachineResponse) -> Result<(), CliError> {
    let mut file = args.machine.read_settings(machine)?;
    let own_ip = own_address(&args.address)?;

    // Adding `[cluster]` changes the default of `follow_file`, so write down the current value.
    file.set("catalog", "follow_file", machine.follow_file);
    args.address.write(&mut file, machine.has_cluster, own_ip)?;

    if !machine.has_cluster {
        let key = ClusterKey::generate().ok_or_else(|| CliError::new("The system has no random data", "Try again."))?;
        let keys = Zeroizing::new(format!("{}\n", *key.to_text()));
        file.write_keys(&keys, args.machine.service_account(machine)?)?;
    }

    // Others will join this cluster, so the peer must keep it, and must never create a second one.
    if machine.founds_alone {
        args.machine.prepare_next_start(NextStart::Keep).await?;
        file.set("cluster", "existing", true);
    }

    file.save()?;
    args.machine.restart(machine).await
}

/// Returns the address of this machine from the options, or else that of its default route.
fn own_address(args: &AddressArgs) -> Result<IpAddr, CliError> {
    let listen_ip = args.listen.map(|listen| listen.ip()).filter(|ip| !ip.is_unspecified());
    if let Some(ip) = args.advertise.or(listen_ip) {
        return Ok(ip);
    }

    let families: [IpAddr; 2] = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
    families.into_iter().find_map(sys::outgoing_address).ok_or_else(|| {
        let hint = "Add --advertise with the IP address at which the other machines reach this one.";
        CliError::new("This machine has no default route that shows its address", hint)
    })
}

fn invitation_text(response: &InvitationResponse) -> String {
    let invitation = &response.invitation;
    let validity = format_ms(response.valid_ms);
    let ip = response.address.ip();
    let port = response.address.port();

    format!(
        "Run `sudo evenkeel join` on each other machine within {validity}, and paste:\n\n{invitation}\n\n\
         They connect to {ip} at UDP port {port}. For another address, run this command with --advertise.\n"
    )
}
