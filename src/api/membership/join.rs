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
use evenkeel_cluster::guard::CarryRule;
use evenkeel_cluster::link::{Invitation, InvitationError, TrustSource};
use evenkeel_control::problems::LAN_ROUND_TRIP_MAX;
use evenkeel_core::keys::KeyRing;
use evenkeel_core::model::{Preset, RegionName};
use evenkeel_core::sys::{self, decode_text};
use serde_json::json;
use tokio::time::sleep;
use toml_edit::Array;
use zeroize::Zeroizing;

use super::carrier::{self, Inviter};
use super::gaps::MachineGaps;
use super::leave::has_other_running_server;
use super::machine::{AddressArgs, MachineArgs, written_listen};
use super::own_address::NetworkPosition;
use super::settings_file::{SettingsFile, file_error};
use super::{ClusterDetails, MachineResponse, carrier_settings, catalog_template, witness};
use crate::api::addresses::allow::{GRANT_EFFECT, check_service, grant_capabilities};
use crate::api::client::{CliError, confirm, format_warnings};
use crate::api::operation::join_values;
use crate::peer::NextStart;

/// Maximum size of the text that contains the invitation.
const INPUT_BYTES_MAX: u64 = 16 * 1024;
/// Time for the restarted peer to meet its cluster, and for the leader to add electors, in a local network.
const JOINED_WITHIN: Duration = Duration::from_secs(30);
/// Number of round trips that a slow line adds to that time.
const JOINING_ROUND_TRIPS: u32 = 15;
/// The leader gets one of this many parts of that time to choose electors. Only it knows which peers it can dial.
const CHOOSING_TIME_DIVISOR: u32 = 3;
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
The machine gets the catalog with its shared settings. The command names what the machine still lacks. An unedited \
catalog.toml of the package becomes a comment that points to `evenkeel edit`.
With --carry-to, it tests both UDP ports, makes a new region private, and removes the listeners of the package. The \
machine gets the cluster key, but no vote, no shared settings and no private keys of sites.")]
pub(crate) struct JoinArgs {
    /// File with the invitation; default: a prompt, or standard input
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// Region of this peer; sets peer.region
    #[arg(long)]
    region: Option<RegionName>,
    /// Only carry traffic to these addresses, such as a server at home: 192.168.1.20:8000; adds to peer.carry_to
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',', value_parser = carrier::parse_rule)]
    #[arg(requires = "region", conflicts_with_all = ["witness", "allow_addresses"])]
    carry_to: Vec<CarryRule>,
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

impl JoinArgs {
    /// Returns the region of a peer that joins with `--carry-to`.
    fn carrier_region(&self) -> Option<&RegionName> {
        if self.carry_to.is_empty() {
            None
        } else {
            self.region.as_ref()
        }
    }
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
    if let Some(region) = args.carrier_region() {
        carrier::check_machine(&file, &machine)?;
        carrier_settings::write(&mut file, region, &args.carry_to)?;
    }
    if args.allow_addresses {
        check_service(machine.setup.process).await?;
    }

    let invitation = read_invitation(args.file.as_deref())?;
    let (admission, address, round_trip) = invitation
        .present(&machine.id)
        .await
        .map_err(|error| invitation_error(&error))?;
    let inviter = Inviter {
        invitation: &invitation,
        address,
        round_trip,
    };
    let keys = Zeroizing::new(admission.keys);
    let mut details = read_details(admission.details)?;
    let is_carrier = joins_as_carrier(args, &file, &details);
    let mut warnings = Vec::new();
    if !is_carrier && !args.witness {
        warnings.extend(ordinary_peer_warning(args.region.as_ref(), &details));
    }

    let is_new_member = !is_member(&machine, &details) || has_separate_catalog(args, &machine);
    if is_new_member {
        if !is_member(&machine, &details) {
            check_that_cluster_is_left(&machine)?;
        }
        check_that_nothing_is_lost(args, &machine)?;
    }

    if is_new_member || member_needs_new_settings(args, &machine) {
        check_that_id_is_free(&machine, &details)?;
        check_keys(&keys, &machine, &details)?;

        // With `lan`, a carrier and its partners use the timers of `wan` by themselves, once all are upgraded.
        let suits_distance = details.preset == Preset::Wan || (is_carrier && details.preset == Preset::Lan);
        if !suits_distance && round_trip > LAN_ROUND_TRIP_MAX {
            details.preset = Preset::Wan;
            warnings.push(wan_preset_warning(&details, round_trip));
        }

        write_settings(args, &mut file, &machine, &details, &inviter)?;
        if let Some(region) = args.carrier_region() {
            inviter.prepare_for_carrier(&machine.id, region, &details).await?;
        }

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

    if let Err(error) = catalog_template::replace_if_unedited(file.path()) {
        warnings.push(format!("{error}. Do not apply that file; use `sudo evenkeel edit`."));
    }

    let limit = JOINED_WITHIN + JOINING_ROUND_TRIPS * round_trip;
    let joined = wait_until_joined(&args.machine, &details, limit).await?;
    if let Some(region) = args.carrier_region() {
        return print_result(args, &joined, &carrier_text(&file, &joined, region), &warnings);
    }
    finish(args, &details, joined, warnings).await
}

/// Returns true if the peer will only carry traffic into a private region, by `--carry-to` or by its settings.
fn joins_as_carrier(args: &JoinArgs, file: &SettingsFile, details: &ClusterDetails) -> bool {
    if args.carrier_region().is_some() {
        return true;
    }

    let region = args
        .region
        .as_ref()
        .map(RegionName::as_str)
        .or(file.text("peer", "region"));
    let is_private = details.private_regions.iter().any(|name| Some(name.as_str()) == region);
    is_private && !args.witness && file.value("peer", "carry_to").is_some() && !file.has_section("listener")
}

/// Allows floating addresses if the user wants that, and prints the result.
async fn finish(
    args: &JoinArgs,
    details: &ClusterDetails,
    mut joined: MachineResponse,
    mut warnings: Vec<String>,
) -> Result<(), CliError> {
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
            joined = wait_until_joined(&args.machine, details, JOINED_WITHIN).await?;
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
    print_result(args, &joined, &text, &warnings)
}

fn print_result(args: &JoinArgs, joined: &MachineResponse, text: &str, warnings: &[String]) -> Result<(), CliError> {
    let text = format!("{text}{}", format_warnings(warnings));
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

/// Reads what the inviting peer says about its cluster.
fn read_details(details: serde_json::Value) -> Result<ClusterDetails, CliError> {
    // The response names no version, but this field came with 0.3. Links would refuse the cluster after the join.
    if details.get("traffic_port").is_none() {
        return Err(CliError::new(
            "Cannot join: the cluster runs version 0.2, which does not work together with this one",
            "Upgrade all its peers to version 0.3, and get a new invitation.",
        ));
    }
    serde_json::from_value(details).map_err(unusable_cluster)
}

/// Returns a warning for a peer that is no carrier, if `region` is private.
fn ordinary_peer_warning(region: Option<&RegionName>, details: &ClusterDetails) -> Option<String> {
    let region = region?;
    if !details.private_regions.contains(region) {
        return None;
    }

    Some(format!(
        "region {region} is private, but without --carry-to this is an ordinary peer: with a listener, it gets the \
         private keys of all sites, and may get a vote. For a machine at home, run `sudo evenkeel leave`, and join \
         again with --carry-to."
    ))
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

/// Returns true if the catalog of a machine must not enter the cluster, although it has the id of that cluster. A clone
/// that has run alone may have a higher revision, and would then overrule the others.
fn has_separate_catalog(args: &JoinArgs, machine: &MachineResponse) -> bool {
    let has_led_alone =
        !machine.has_cluster && machine.election.electors.iter().all(|elector| elector.id == machine.id);
    // A machine that reaches other peers has joined in an earlier run of this command.
    has_led_alone || (args.discard && machine.others.is_empty())
}

fn check_that_cluster_is_left(machine: &MachineResponse) -> Result<(), CliError> {
    let has_other_electors = machine.election.electors.iter().any(|elector| elector.id != machine.id);
    let is_alone = !has_other_electors && machine.others.is_empty();
    if machine.has_cluster && machine.election.cluster_id.is_some() && !is_alone {
        return Err(CliError::new("This peer is in another cluster", leave_hint(machine)));
    }
    Ok(())
}

fn check_that_nothing_is_lost(args: &JoinArgs, machine: &MachineResponse) -> Result<(), CliError> {
    if machine.has_data && !args.discard {
        let hint = if args.carry_to.is_empty() {
            "To keep them, run `evenkeel invite` here, and `evenkeel join` on the others. To give them up, add \
             --discard; a copy stays in the data folder."
        } else {
            "Run this command again with --discard; a copy stays in the data folder."
        };
        return Err(CliError::new(
            "This machine has a catalog, users, certificates or bans of its own, and the cluster would replace them",
            hint,
        ));
    }
    Ok(())
}

/// Returns the steps that lead from the present cluster of the machine into another one.
fn leave_hint(machine: &MachineResponse) -> String {
    let steps = if has_other_running_server(machine) {
        "Run `sudo evenkeel leave` first."
    } else {
        "No other server of that cluster responds. If it is gone for good, run `sudo evenkeel leave --force`, and \
         then this command with --discard."
    };

    if machine.setup.carriers.contains(&machine.id) {
        return format!("{steps} Name all addresses in --carry-to again.");
    }
    steps.to_owned()
}

fn check_that_id_is_free(machine: &MachineResponse, details: &ClusterDetails) -> Result<(), CliError> {
    let known_address = details.peers.get(&machine.id);
    let is_elsewhere = known_address.is_some_and(|address| address.ip() != details.seen_at);
    // An earlier run of this command may have got far enough for the others to know this peer.
    let is_id_taken = is_elsewhere && !machine.has_cluster;

    if details.inviter == machine.id || is_id_taken {
        let hint = "Run `sudo evenkeel rename NEW-ID` on this machine, and join again.";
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
        InvitationError::Name(_) => "Check the DNS record, or run `evenkeel invite --advertise IP` there.".to_owned(),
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
    inviter: &Inviter<'_>,
) -> Result<(), CliError> {
    // A peer that follows its settings file would overwrite the cluster's catalog with the catalog in that file.
    file.set("catalog", "follow_file", false);
    if let Some(region) = &args.region {
        file.set("peer", "region", region.as_str());
    }

    let mut address = args.address.clone();
    if address.advertise.is_none() && file.text("cluster", "advertise").is_none() {
        let others = details.peers.iter().filter(|(id, _)| **id != machine.id);
        let position = NetworkPosition {
            seen_at: details.seen_at,
            source: sys::source_address(inviter.address.ip()),
            outgoing: sys::outgoing_address(details.seen_at),
            listen: address.listen.or(written_listen(file)),
            is_carrier: joins_as_carrier(args, file, details),
            taken: others.map(|(_, other)| other).chain(&details.seeds).copied().collect(),
        };
        let chosen = position.choose_addresses(&machine.id)?;
        address.advertise = chosen.advertise;
        if position.listen.is_none() {
            address.listen = chosen.listen;
        }
    }
    address.write(file, machine.has_cluster, details.seen_at)?;

    for key in REPLACED_KEYS {
        file.remove("cluster", key);
    }
    let mut seeds = Array::from_iter(details.seeds.iter().map(ToString::to_string));
    // The name still leads to the cluster after a change of its address.
    if inviter.invitation.has_host_name() {
        seeds.push(inviter.invitation.address.as_str());
    }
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
/// `limit`, having joined is enough, and not having joined is an error.
async fn wait_until_joined(
    args: &MachineArgs,
    details: &ClusterDetails,
    limit: Duration,
) -> Result<MachineResponse, CliError> {
    let began = sys::now();
    let mut choice_due_at = None;
    loop {
        let machine = args.read_state().await?;
        let has_joined = is_member(&machine, details) && !machine.others.is_empty();

        if has_joined && knows_cluster(&machine, details) {
            let now = sys::now();
            let due_at = *choice_due_at.get_or_insert(now + limit / CHOOSING_TIME_DIVISOR);
            if !awaits_electors(&machine, now >= due_at) {
                return Ok(machine);
            }
        }
        if has_joined && began.elapsed() > limit {
            return Ok(machine);
        }

        if began.elapsed() > limit {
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

/// Returns true if the peer knows the leader and all running peers.
fn knows_cluster(machine: &MachineResponse, details: &ClusterDetails) -> bool {
    // The list lacks the inviting peer.
    let expected_others = details.peers.keys().filter(|id| **id != machine.id).count() + 1;
    let knows_all = machine.others.len() >= expected_others;

    let election = &machine.election;
    let has_leader = election.committed_revision.is_some() && election.leader.is_some();
    has_leader && knows_all
}

/// Returns true if the leader is expected to add electors because this peer has joined.
fn awaits_electors(machine: &MachineResponse, is_choice_overdue: bool) -> bool {
    let lacks_electors = machine.adds_electors && machine.election.electors.len() < 3;
    if !lacks_electors || machine.setup.private_non_voters.contains(&machine.id) {
        return false;
    }
    count_possible_electors(machine) >= 3 && (machine.setup.has_chosen_electors || !is_choice_overdue)
}

fn count_possible_electors(machine: &MachineResponse) -> usize {
    let peers = machine.others.iter().chain([&machine.id]);
    peers
        .filter(|id| !machine.setup.private_non_voters.contains(*id))
        .count()
}

fn carrier_text(file: &SettingsFile, machine: &MachineResponse, region: &RegionName) -> String {
    format!(
        "Joined as {}, in the private region {region}. This peer carries traffic to {}.\n\
         It has the cluster key, but no vote, no listeners and no private keys of sites.\n\
         To publish a server, write region = \"{region}\" in its [[site]], and apply the catalog.\n",
        machine.id,
        join_values(carrier_settings::written_rules(file))
    )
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
    } else if machine.setup.private_non_voters.contains(id) {
        format!("Only {electors} can vote; in a private region, the leader gives no vote to {id}.")
    } else if !machine.setup.private_non_voters.is_empty() && count_possible_electors(machine) < 3 {
        format!("Only {electors} can vote. Three electors need three peers that do more than carry traffic.")
    } else if peer_count < 3 {
        "With a third one, any machine may fail, if all can dial each other.".to_owned()
    } else {
        format!("Only {electors} can vote. The leader adds only peers that it can dial: check firewalls and NAT.")
    };

    format!("Joined as {id}. {peer_count} peers; the leader is {leader}. {outlook}\n")
}

#[cfg(test)]
mod tests {
    use super::super::setup::MachineSetup;
    use super::*;

    /// Returns the third peer of a cluster whose only elector is `a`.
    fn third_peer() -> MachineResponse {
        let election = json!({ "term": 1, "since": "", "electors": [{ "id": "a" }], "warnings": [] });
        let machine = json!({
            "id": "c", "group": 0, "follow_file": false, "drain_ms": 0, "listeners": [], "has_cluster": true,
            "founds_alone": false, "has_data": false, "has_only_secrets": false, "adds_electors": true,
            "others": ["a", "b"], "dead": [], "held_addresses": [], "election": election,
            "setup": MachineSetup::default(),
        });
        serde_json::from_str(&machine.to_string()).unwrap()
    }

    #[test]
    fn a_join_expects_no_vote_in_a_private_region() {
        let mut machine = third_peer();
        machine.setup.private_non_voters.push("b".parse().unwrap());
        assert!(!awaits_electors(&machine, false));
        assert!(joined_text(&machine).ends_with("do more than carry traffic.\n"));

        machine.setup.private_non_voters.push("c".parse().unwrap());
        assert!(joined_text(&machine).ends_with("gives no vote to c.\n"));
    }

    #[test]
    fn a_peer_without_a_running_server_is_told_all_steps_at_once() {
        let mut machine = third_peer();
        assert_eq!(leave_hint(&machine), "Run `sudo evenkeel leave` first.");

        machine.others.clear();
        assert!(leave_hint(&machine).ends_with("leave --force`, and then this command with --discard."));
    }

    #[test]
    fn an_ordinary_peer_is_warned_only_in_a_private_region() {
        let text = r#"{ "inviter": "a", "seen_at": "192.0.2.1", "name": "evenkeel", "preset": "lan",
            "has_cookie_key_file": false, "peers": {}, "seeds": [], "listeners": [], "traffic_port": 7941,
            "private_regions": ["home"] }"#;
        let details: ClusterDetails = serde_json::from_str(text).unwrap();
        let warning = |region: &str| ordinary_peer_warning(Some(&region.parse().unwrap()), &details);

        assert!(warning("home").unwrap().contains("an ordinary peer"));
        assert_eq!(warning("eu"), None);
    }

    #[test]
    fn a_join_waits_long_only_for_electors_that_the_leader_has_chosen() {
        let mut machine = third_peer();
        assert!(awaits_electors(&machine, false));
        assert!(!awaits_electors(&machine, true));
        assert!(joined_text(&machine).contains("Only a can vote. The leader adds only peers that it can dial"));

        machine.setup.has_chosen_electors = true;
        assert!(awaits_electors(&machine, true));
    }

    #[test]
    fn a_cluster_of_version_0_2_is_refused() {
        let released = r#"{ "inviter": "a", "seen_at": "192.0.2.1", "name": "evenkeel", "preset": "lan",
            "has_cookie_key_file": false, "peers": {}, "seeds": [], "listeners": [] }"#;

        let error = read_details(serde_json::from_str(released).unwrap()).err().unwrap();

        assert!(error.to_string().contains("runs version 0.2"), "{error}");
    }
}
