//! `evenkeel invite`: makes the peer on this machine a cluster, if it is none yet, and prints an invitation.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use clap::Args;
use evenkeel_cluster::link::Invitation;
use evenkeel_core::keys::ClusterKey;
use evenkeel_core::sys::{self, NameResolver};
use zeroize::Zeroizing;

use super::machine::{AddressArgs, MachineArgs, written_listen};
use super::{CreateInvitation, InvitationResponse, MachineResponse, RevokeInvitations, new_cluster};
use crate::api::client::{CliError, format_count, format_ms};
use crate::config::CLUSTER_PORT;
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
    /// UDP address to listen on for other peers; sets cluster.listen [default: 0.0.0.0:7940]
    #[arg(long, value_name = "ADDRESS")]
    listen: Option<SocketAddr>,
    /// IP address or host name at which the others reach this machine; an IP address sets cluster.advertise
    #[arg(long, value_name = "HOST", value_parser = parse_host)]
    advertise: Option<AdvertisedHost>,
    #[command(flatten)]
    machine: MachineArgs,
}

/// The value of `--advertise`.
#[derive(Clone, Debug)]
enum AdvertisedHost {
    Ip(IpAddr),
    /// It goes into the invitation, and from there into the seeds of the joining machines.
    Name(String),
}

fn parse_host(text: &str) -> Result<AdvertisedHost, String> {
    if let Ok(ip) = text.trim_matches(['[', ']']).parse() {
        return Ok(AdvertisedHost::Ip(ip));
    }
    if !Invitation::is_host_name(text) {
        return Err("write an IP address or a host name, without a port".to_owned());
    }
    Ok(AdvertisedHost::Name(text.to_owned()))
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

    let mut address = AddressArgs {
        listen: args.listen,
        advertise: None,
    };
    match &args.advertise {
        Some(AdvertisedHost::Ip(ip)) => address.advertise = Some(*ip),
        Some(AdvertisedHost::Name(name)) => address = address_for_name(args, &machine, name).await?,
        None => {}
    }

    if args.new_cluster {
        machine = new_cluster::create(&args.machine, &machine).await?;
    }
    if machine.election.cluster_id.is_none() {
        return Err(CliError::new(
            "This peer has no catalog yet",
            machine.election.hint_without_leader(),
        ));
    }

    let changes_address = address.listen.is_some() || address.advertise.is_some();
    if machine.founds_alone || changes_address {
        open_cluster(args, &address, &machine).await?;
    }
    if args.new_cluster {
        // `open_cluster` has restarted the peer. Wait for a leader again, so that `evenkeel restore` can run next.
        new_cluster::wait_until_founded(&args.machine).await?;
    }

    let mut response = request.api.call(&operation).await?.read()?;
    let mut host = response.address.ip().to_string();
    if let Some(AdvertisedHost::Name(name)) = &args.advertise {
        let parsed = response.invitation.parse::<Invitation>();
        let mut invitation = parsed.map_err(|error| CliError::new(error, "Run `sudo evenkeel restart` first."))?;
        invitation.address = format!("{name}:{}", response.address.port());
        response.invitation = invitation.to_text();
        host.clone_from(name);
    }
    request.print(&serde_json::json!(response), &invitation_text(&response, &host))
}

/// Returns the changes with which the peer listens on all addresses of its host name.
async fn address_for_name(args: &InviteArgs, machine: &MachineResponse, name: &str) -> Result<AddressArgs, CliError> {
    let resolved = NameResolver::from_system_files().resolve(name).await.map_err(|error| {
        let hint = "Nothing was changed. Add the name to your DNS, or use an IP address.";
        CliError::new(format_args!("Cannot invite: {error}"), hint)
    })?;
    let has_ipv6 =
        resolved.addresses.iter().any(IpAddr::is_ipv6) && sys::outgoing_address(Ipv6Addr::UNSPECIFIED.into()).is_some();

    let mut address = AddressArgs {
        listen: args.listen,
        advertise: None,
    };
    if !has_ipv6 || args.listen.is_some() {
        return Ok(address);
    }

    let file = args.machine.read_settings(machine)?;
    let all_ipv4 = IpAddr::from(Ipv4Addr::UNSPECIFIED);
    let listen = written_listen(&file).unwrap_or(SocketAddr::new(all_ipv4, CLUSTER_PORT));
    if listen.ip() == all_ipv4 {
        address.listen = Some(SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), listen.port()));
        // The default would become an IPv6 address, which peers with only IPv4 cannot dial.
        if file.text("cluster", "advertise").is_none() {
            address.advertise = sys::outgoing_address(all_ipv4);
        }
    }
    Ok(address)
}

/// Writes `[cluster]`, or the new address in it, and restarts the peer with the catalog that it has.
async fn open_cluster(args: &InviteArgs, address: &AddressArgs, machine: &MachineResponse) -> Result<(), CliError> {
    let mut file = args.machine.read_settings(machine)?;
    let mut own_ip = own_address(address)?;
    // Only `--advertise` changes the family of an address that is written already.
    if address.advertise.is_none()
        && let Some(listen) = written_listen(&file)
    {
        own_ip = listen.ip();
    }

    // Adding `[cluster]` changes the default of `follow_file`, so write down the current value.
    file.set("catalog", "follow_file", machine.follow_file);
    address.write(&mut file, machine.has_cluster, own_ip)?;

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

fn invitation_text(response: &InvitationResponse, host: &str) -> String {
    let invitation = &response.invitation;
    let validity = format_ms(response.valid_ms);
    let port = response.address.port();

    format!(
        "Run `sudo evenkeel join` on each other machine within {validity}, and paste:\n\n{invitation}\n\n\
         They connect to {host} at UDP port {port}. For another address, run this command with --advertise.\n\n\
         To publish a server at home, run this there instead, with the address and the port of that server:\n\n\
         echo {invitation} | sudo evenkeel join --region home --carry-to 192.168.1.20:8000\n"
    )
}
