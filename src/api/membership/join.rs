//! `evenkeel join`: gets the cluster key with an invitation, and makes the peer on this machine a member.
//!
//! It can be killed at any step and run again: the key file comes first, then the settings, then the request to move
//! the own data aside, and last the restart. Until that request, every start keeps the data.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, BufRead, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use evenkeel_cluster::link::{Invitation, InvitationError, TrustSource};
use evenkeel_control::problems::LAN_ROUND_TRIP_MAX;
use evenkeel_core::keys::KeyRing;
use evenkeel_core::model::{Preset, RegionName};
use evenkeel_core::sys::{self, decode_text};
use serde_json::json;
use tokio::time::sleep;
use toml_edit::Array;
use zeroize::Zeroizing;

use super::gaps::MachineGaps;
use super::machine::{AddressArgs, MachineArgs};
use super::settings_file::{SettingsFile, file_error};
use super::{ClusterDetails, MachineResponse, witness};
use crate::api::addresses::allow::{GRANT_EFFECT, check_service, grant_capabilities};
use crate::api::client::{CliError, confirm, format_warnings};
use crate::api::operation::join_values;
use crate::peer::NextStart;

/// Maximum size of the text that contains the invitation.
const INPUT_BYTES_MAX: u64 = 16 * 1024;
/// Time for the restarted peer to meet its cluster, and for the leader to add electors.
const JOINED_WITHIN: Duration = Duration::from_secs(30);
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The keys of `[cluster]` that belong to a previous cluster of the machine.
const REPLACED_KEYS: [&str; 7] = [
    "name",
    "election_timeout",
    "electors",
    "expect",
    "authority_file",
    "certificate_file",
    "certificate_key_file",
];

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Get the invitation with `evenkeel invite` on a machine of the cluster. This command writes the key file and [cluster] \
in the settings, and restarts the peer without downtime. If it is interrupted, run it again.
The machine gets the catalog with its shared settings. The command names what the machine still lacks.")]
pub(crate) struct JoinArgs {
    /// File with the invitation; default: a prompt, or standard input
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// Region of this peer; sets peer.region
    #[arg(long)]
    region: Option<RegionName>,
    /// Join although this machine has a catalog, users or certificates; a copy stays in its data folder
    #[arg(long)]
    discard: bool,
    /// Only vote: serve no clients and get no private keys; turns listeners and addresses in the settings into comments
    #[arg(long)]
    witness: bool,
    /// Let this machine hold floating addresses without asking, as `evenkeel addresses allow` does
    #[arg(long, conflicts_with = "witness")]
    allow_addresses: bool,
    #[command(flatten)]
    address: AddressArgs,
    #[command(flatten)]
    machine: MachineArgs,
}

/// Runs `evenkeel join`: exchanges an invitation for the cluster's keys, restarts the peer with new settings if
/// necessary, and waits until the peer has joined.
pub(crate) async fn join(args: &JoinArgs) -> Result<(), CliError> {
    let machine = args.machine.read_state().await?;
    let mut file = args.machine.read_settings(&machine)?;
    // Fail before the invitation is used, if possible. A peer with a `[cluster]` may already be a member and lose
    // nothing, which only the inviter's response can tell.
    if !machine.has_cluster {
        check_that_nothing_is_lost(args, &machine)?;
    }
    if args.witness {
        witness::remove_serving_sections(&mut file, &machine)?;
    }
    if args.allow_addresses {
        check_service(machine.setup.process).await?;
    }

    let invitation = read_invitation(args.file.as_deref())?;
    let (admission, round_trip) = invitation
        .present(&machine.id)
        .await
        .map_err(|error| invitation_error(&error))?;
    let keys = Zeroizing::new(admission.keys);
    let mut details = serde_json::from_value::<ClusterDetails>(admission.details).map_err(unusable_cluster)?;
    let mut warnings = Vec::new();

    let is_new_member = !is_member(&machine, &details);
    if is_new_member {
        check_that_nothing_is_lost(args, &machine)?;
    }

    if is_new_member || member_needs_new_settings(args, &machine) {
        check_that_id_is_free(&machine, &details)?;
        check_keys(&keys, &machine, &details)?;

        if details.preset != Preset::Wan && round_trip > LAN_ROUND_TRIP_MAX {
            details.preset = Preset::Wan;
            warnings.push(wan_preset_warning(&details, round_trip));
        }

        write_settings(args, &mut file, &machine, &details)?;
        file.write_keys(&keys, args.machine.service_account(&machine)?)?;
        file.save()?;

        let next_start = if is_new_member {
            NextStart::Discard
        } else {
            NextStart::Keep
        };
        args.machine.prepare_next_start(next_start).await?;
        args.machine.restart(&machine).await?;
    }

    finish(args, &details, warnings).await
}

/// Waits until the peer has joined, allows floating addresses if the user wants that, and prints the result.
async fn finish(args: &JoinArgs, details: &ClusterDetails, mut warnings: Vec<String>) -> Result<(), CliError> {
    let mut joined = wait_until_joined(&args.machine, details).await?;
    let mut gaps = MachineGaps::find(&args.machine, details).await;

    let allows_addresses = args.allow_addresses || offer_addresses(args, &joined, &gaps).await;
    if allows_addresses {
        let has_restarted = grant_capabilities(joined.setup.process).await.map_err(|error| {
            CliError::new(
                format_args!("This machine has joined, but cannot hold floating addresses yet. {error}"),
                "See `systemctl status evenkeel`, and run `sudo evenkeel addresses allow`.",
            )
        })?;
        if has_restarted {
            joined = wait_until_joined(&args.machine, details).await?;
            gaps = MachineGaps::find(&args.machine, details).await;
        }
    }
    warnings.append(&mut gaps.warnings);

    let mut text = joined_text(&joined);
    if args.witness {
        text += "This peer is a witness: it serves no clients, and gets no private keys.\n";
    }
    if allows_addresses {
        text += &format!("This machine can hold floating addresses. {GRANT_EFFECT}\n");
    }
    text += &format_warnings(&warnings);

    let json = json!({ "id": joined.id, "others": joined.others, "election": joined.election, "warnings": warnings });
    args.machine.request.print(&json, &text)
}

/// Asks whether to grant the capabilities that floating addresses need here. Without a terminal, the answer is no.
async fn offer_addresses(args: &JoinArgs, machine: &MachineResponse, gaps: &MachineGaps) -> bool {
    if gaps.forbidden_addresses.is_empty() || check_service(machine.setup.process).await.is_err() {
        return false;
    }

    let question = format!(
        "To hold {}, the service needs two capabilities. {GRANT_EFFECT}\nGrant them, and restart the service?",
        gaps.forbidden_addresses.join(", ")
    );
    confirm(&args.machine.request, &question).is_ok()
}

/// Returns true if a peer that is already a member must still get its settings and keys written again.
fn member_needs_new_settings(args: &JoinArgs, machine: &MachineResponse) -> bool {
    // A member that reaches no other peer may have missed a change of the cluster key.
    let may_have_old_key = machine.others.is_empty();
    let changes_settings = args.region.is_some() || args.address.listen.is_some() || args.address.advertise.is_some();
    may_have_old_key || changes_settings
}

fn wan_preset_warning(details: &ClusterDetails, round_trip: Duration) -> String {
    format!(
        "{} is {} ms away, so this peer has the preset \"wan\". On every other peer, write preset = \"wan\" in \
         [cluster], and run `sudo evenkeel restart`.",
        details.inviter,
        round_trip.as_millis()
    )
}

fn check_keys(keys: &str, machine: &MachineResponse, details: &ClusterDetails) -> Result<(), CliError> {
    let ring = KeyRing::parse(keys).map_err(unusable_cluster)?;
    TrustSource::Keys(ring)
        .check(&details.name, &machine.id)
        .map_err(unusable_cluster)?;
    Ok(())
}

fn unusable_cluster(why: impl Display) -> CliError {
    CliError::new(format_args!("Cannot join this cluster: {why}"), "Nothing was changed.")
}

fn is_member(machine: &MachineResponse, details: &ClusterDetails) -> bool {
    machine.election.cluster_id.is_some() && machine.election.cluster_id == details.cluster_id
}

fn check_that_nothing_is_lost(args: &JoinArgs, machine: &MachineResponse) -> Result<(), CliError> {
    let has_other_electors = machine.election.electors.iter().any(|elector| elector.id != machine.id);
    let is_alone = !has_other_electors && machine.others.is_empty();
    if machine.has_cluster && machine.election.cluster_id.is_some() && !is_alone {
        return Err(CliError::new(
            "This peer is in another cluster",
            "Run `sudo evenkeel leave` first.",
        ));
    }

    if machine.has_data && !args.discard {
        return Err(CliError::new(
            "This machine has a catalog, users, certificates or bans of its own, and the cluster would replace them",
            "To keep them, run `evenkeel invite` here, and `evenkeel join` on the others. To give them up, add \
             --discard; a copy stays in the data folder.",
        ));
    }
    Ok(())
}

fn check_that_id_is_free(machine: &MachineResponse, details: &ClusterDetails) -> Result<(), CliError> {
    let known_address = details.peers.get(&machine.id);
    let is_elsewhere = known_address.is_some_and(|address| address.ip() != details.seen_at);
    // An earlier run of this command may have got far enough for the others to know this peer.
    let is_id_taken = is_elsewhere && !machine.has_cluster;

    if details.inviter == machine.id || is_id_taken {
        let hint = "Give this machine another host name, or set `id` in [peer]. Then restart the peer, and join again.";
        return Err(CliError::new(
            format_args!("The cluster has a peer with the id {} already", machine.id),
            hint,
        ));
    }
    Ok(())
}

/// Reads the invitation from a file, or from standard input if `file` is `None` or `-`.
fn read_invitation(file: Option<&Path>) -> Result<Invitation, CliError> {
    let mut bytes = Zeroizing::new(Vec::new());
    let mut input = io::stdin().lock().take(INPUT_BYTES_MAX);

    if let Some(path) = file
        && path != Path::new("-")
    {
        read_invitation_file(path, &mut bytes)?;
    } else if io::stdin().is_terminal() {
        prompt_for_invitation(&mut input, &mut bytes)?;
    } else {
        input.read_to_end(&mut bytes)?;
    }

    decode_text(&bytes)
        .unwrap_or_default()
        .parse()
        .map_err(|error| invitation_error(&error))
}

/// Reads a file into `bytes`. Fails if the user has passed the invitation itself in place of a path.
fn read_invitation_file(path: &Path, bytes: &mut Vec<u8>) -> Result<(), CliError> {
    if path.to_string_lossy().parse::<Invitation>().is_ok() {
        return Err(CliError::new(
            "An invitation cannot be an argument, because all users of this machine can read those",
            "Run `sudo evenkeel join` without it, and paste it at the prompt.",
        ));
    }

    let read_error = |error: io::Error| file_error("read", path, &error);
    let file = File::open(path).map_err(read_error)?;
    file.take(INPUT_BYTES_MAX).read_to_end(bytes).map_err(read_error)?;
    Ok(())
}

/// Shows a prompt, and reads lines into `bytes` until a line is not blank or the input ends.
fn prompt_for_invitation(input: &mut impl BufRead, bytes: &mut Vec<u8>) -> io::Result<()> {
    write!(io::stderr(), "Invitation: ")?;
    while bytes.trim_ascii().is_empty() {
        let bytes_read = input.read_until(b'\n', bytes)?;
        if bytes_read == 0 {
            break;
        }
    }
    Ok(())
}

fn invitation_error(error: &InvitationError) -> CliError {
    let hint = match error {
        InvitationError::Malformed => "Copy the whole line that `evenkeel invite` has printed.".to_owned(),
        InvitationError::Silent(address) => format!(
            "Check that the inviting peer runs, and open UDP port {} between the machines, also in the firewall of \
             your cloud. If its address is another one, run `evenkeel invite --advertise IP` there.",
            address.port()
        ),
        _ => "Nothing was changed. Get a new invitation with `sudo evenkeel invite`.".to_owned(),
    };
    CliError::new(format_args!("Cannot join: {error}"), hint)
}

/// Puts the settings for joining the cluster into `file`, without saving it. `write_keys` adds the key file.
fn write_settings(
    args: &JoinArgs,
    file: &mut SettingsFile,
    machine: &MachineResponse,
    details: &ClusterDetails,
) -> Result<(), CliError> {
    // A peer that follows its settings file would overwrite the cluster's catalog with the catalog in that file.
    file.set("catalog", "follow_file", false);
    if let Some(region) = &args.region {
        file.set("peer", "region", region.as_str());
    }

    // A peer that would not find its address by itself advertises the one at which the inviter saw it.
    let knows_own_address = args.address.listen.is_some_and(|listen| !listen.ip().is_unspecified())
        || file.text("cluster", "advertise").is_some()
        || sys::outgoing_address(details.seen_at) == Some(details.seen_at);
    let mut address = args.address.clone();
    if address.advertise.is_none() && !knows_own_address {
        address.advertise = Some(details.seen_at);
    }
    address.write(file, machine.has_cluster, details.seen_at)?;

    for key in REPLACED_KEYS {
        file.remove("cluster", key);
    }
    let seeds = Array::from_iter(details.seeds.iter().map(ToString::to_string));
    file.set("cluster", "seeds", seeds);
    file.set("cluster", "existing", true);

    if details.name.as_str() != "evenkeel" {
        file.set("cluster", "name", details.name.as_str());
    }
    if details.preset != Preset::default() || file.text("cluster", "preset").is_some() {
        file.set("cluster", "preset", details.preset.name());
    }
    if let Some(ms) = details.election_timeout_ms {
        file.set("cluster", "election_timeout", format!("{ms}ms"));
    }
    Ok(())
}

/// Waits until the peer has joined the cluster and the election has settled, and returns the state of the peer. After
/// `JOINED_WITHIN`, having joined is enough, and not having joined is an error.
async fn wait_until_joined(args: &MachineArgs, details: &ClusterDetails) -> Result<MachineResponse, CliError> {
    let began = sys::now();
    loop {
        let machine = args.read_state().await?;
        let has_joined = is_member(&machine, details) && !machine.others.is_empty();
        if has_joined && (is_settled(&machine, details) || began.elapsed() > JOINED_WITHIN) {
            return Ok(machine);
        }

        if began.elapsed() > JOINED_WITHIN {
            let port = details
                .seeds
                .first()
                .map_or(crate::config::CLUSTER_PORT, std::net::SocketAddr::port);
            let hint = format!("It goes on trying. Open UDP port {port} in both directions, and see `evenkeel peers`.");
            return Err(CliError::new(
                "The peer has the key and the settings, but has not met its cluster",
                hint,
            ));
        }

        sleep(CHECK_INTERVAL).await;
    }
}

/// Returns true if the peer knows the leader and all running peers, and the leader adds no more electors.
fn is_settled(machine: &MachineResponse, details: &ClusterDetails) -> bool {
    // The list lacks the inviting peer.
    let expected_others = details.peers.keys().filter(|id| **id != machine.id).count() + 1;
    let knows_all = machine.others.len() >= expected_others;

    let election = &machine.election;
    let has_leader = election.committed_revision.is_some() && election.leader.is_some();
    let awaits_electors = machine.adds_electors && machine.others.len() > 1 && election.electors.len() < 3;

    has_leader && knows_all && !awaits_electors
}

fn joined_text(machine: &MachineResponse) -> String {
    let MachineResponse {
        id,
        others,
        election,
        adds_electors,
        ..
    } = machine;

    let leader = election
        .leader
        .as_ref()
        .map_or("not known; see `evenkeel leader`", |leader| leader.id.as_str());
    let electors = join_values(election.electors.iter().map(|elector| &elector.id));
    let peer_count = others.len() + 1;
    let outlook = if election.electors.len() >= 3 {
        format!("The electors are {electors}, so any one machine may fail.")
    } else if !*adds_electors {
        format!("Only {electors} can vote; for three electors, use `evenkeel electors add`.")
    } else if peer_count < 3 {
        "With a third one, any machine may fail.".to_owned()
    } else {
        "Not yet three electors: check that all peers reach each other.".to_owned()
    };

    format!("Joined as {id}. {peer_count} peers; the leader is {leader}. {outlook}\n")
}
