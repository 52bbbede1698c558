//! `evenkeel addresses allow`: gives the systemd service of this machine the capabilities for floating addresses.
//!
//! `evenkeel restart` cannot do that, because a new process has only the capabilities of the process that starts it.

use std::fs::{self, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use clap::Args;
use evenkeel_core::sys::{self, ReplaceOptions};
use rustix::thread::CapabilitySet;
use serde_json::json;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use crate::api::client::address::ApiAddress;
use crate::api::client::child_process::command_without_credentials;
use crate::api::client::{ApiConnection, CliError, RequestArgs, report_progress};
use crate::api::membership::is_peer_ready;

/// The consequences to which the operator agrees.
pub(crate) const GRANT_EFFECT: &str = "With CAP_NET_ADMIN and CAP_NET_RAW, the peer and its commands can change the \
    network settings of this machine, and read its traffic.";

const SERVICE: &str = "evenkeel.service";
const SERVICE_SOCKET: &str = "/run/evenkeel/commands.sock";
const DROP_IN_PATH: &str = "/etc/systemd/system/evenkeel.service.d/addresses.conf";
/// The settings of `deploy/systemd/addresses.conf`, which is not part of the published crate.
///
/// They name all address families: in a unit that has no such list, this one becomes the whole list.
const DROP_IN: &str = "[Service]
AmbientCapabilities=CAP_NET_ADMIN CAP_NET_RAW
CapabilityBoundingSet=CAP_NET_ADMIN CAP_NET_RAW
RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX AF_NETLINK AF_PACKET
";

/// Longest time for `systemctl`, which waits for active requests in a restart.
const SYSTEMCTL_MAX: Duration = Duration::from_secs(300);
const READY_WITHIN: Duration = Duration::from_secs(90);
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
const LOG_HINT: &str = "See `systemctl status evenkeel` and `journalctl -u evenkeel`.";

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Run it with sudo on each machine. It grants CAP_NET_ADMIN and CAP_NET_RAW in \
/etc/systemd/system/evenkeel.service.d/addresses.conf, and restarts the service unless the peer has them already.")]
pub(super) struct AllowAddressesArgs {
    /// Print JSON, for scripts
    #[arg(long)]
    json: bool,
}

/// Runs `evenkeel addresses allow`.
pub(super) async fn allow(args: &AllowAddressesArgs) -> Result<(), CliError> {
    let has_restarted = grant_capabilities(None).await?;

    let json = json!({
        "file": DROP_IN_PATH,
        "capabilities": ["CAP_NET_ADMIN", "CAP_NET_RAW"],
        "restarted": has_restarted,
    });
    let when = if has_restarted { "now" } else { "already" };
    let text = format!(
        "This machine can {when} hold floating addresses. {GRANT_EFFECT}\n\
         To undo this, delete {DROP_IN_PATH}, and run `systemctl daemon-reload; systemctl restart evenkeel`.\n"
    );

    let request = RequestArgs {
        api: ApiConnection::default(),
        json: args.json,
    };
    request.print(&json, &text)
}

/// Checks that this command can change the service. `peer_process`: the process that has to be the service.
pub(crate) async fn check_service(peer_process: Option<u32>) -> Result<(), CliError> {
    let without_service = |why: &str| {
        CliError::new(
            format_args!("Cannot allow floating addresses: {why}"),
            "Start the peer with the capabilities CAP_NET_ADMIN and CAP_NET_RAW. A container needs the network of its \
             host, and --cap-add NET_ADMIN.",
        )
    };

    if !Path::new("/run/systemd/system").is_dir() {
        return Err(without_service("this machine does not run systemd"));
    }
    if !rustix::process::geteuid().is_root() {
        return Err(CliError::new(
            "Cannot allow floating addresses: only root can change the service",
            "Run the command with sudo.",
        ));
    }
    if read_property("LoadState").await? != "loaded" {
        return Err(without_service("systemd has no usable evenkeel.service"));
    }
    if let Some(process) = peer_process
        && read_property("MainPID").await? != process.to_string()
    {
        return Err(without_service("the peer does not run as evenkeel.service"));
    }
    Ok(())
}

/// Gives the service the capabilities, after [`check_service`]. Returns true if that took a restart.
pub(crate) async fn grant_capabilities(peer_process: Option<u32>) -> Result<bool, CliError> {
    check_service(peer_process).await?;

    write_drop_in(Path::new(DROP_IN_PATH)).map_err(|error| {
        CliError::new(
            format_args!("Cannot write {DROP_IN_PATH}: {error}"),
            "Check the file and its disk, and run the command again.",
        )
    })?;
    // An interrupted run may have written the file without telling systemd.
    run_systemctl(&["daemon-reload"]).await?;
    if service_has_capabilities().await? {
        return Ok(false);
    }

    report_progress("Restarting the service: new connections wait, and long connections end.");
    run_systemctl(&["restart", SERVICE]).await?;
    wait_until_ready().await?;

    if !service_has_capabilities().await? {
        return Err(CliError::new(
            "The service has restarted, but has not got CAP_NET_ADMIN and CAP_NET_RAW",
            "`systemctl cat evenkeel` shows whether another file removes them. A container needs them itself.",
        ));
    }
    Ok(true)
}

/// Adds the settings to the file unless it has them. Lines that the operator has written stay.
fn write_drop_in(path: &Path) -> io::Result<()> {
    let old = match fs::read_to_string(path) {
        Ok(old) => old,
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        Err(error) => return Err(error),
    };
    if old.contains(DROP_IN) {
        return Ok(());
    }

    let text = format!("{old}\n# Written by `evenkeel addresses allow`.\n# {GRANT_EFFECT}\n{DROP_IN}");
    let options = ReplaceOptions {
        mode: 0o600,
        must_be_new: false,
        syncs: true,
        removes_on_error: true,
    };
    fs::create_dir_all(path.with_file_name(""))?;
    sys::replace_file(path, &path.with_extension("being-written"), options, |file| {
        file.write_all(text.trim_start().as_bytes())?;
        // systemd warns of files that only root can read.
        file.set_permissions(Permissions::from_mode(0o644))
    })?;
    Ok(())
}

/// Asks the kernel and not the peer, which cannot start with an address of its own until it has the capabilities.
async fn service_has_capabilities() -> Result<bool, CliError> {
    let process = read_property("MainPID").await?;
    let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
    Ok(has_capabilities(&status))
}

fn has_capabilities(process_status: &str) -> bool {
    let digits = process_status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let bits = u64::from_str_radix(digits.unwrap_or_default().trim(), 16).unwrap_or(0);
    CapabilitySet::from_bits_retain(bits).contains(CapabilitySet::NET_ADMIN | CapabilitySet::NET_RAW)
}

async fn wait_until_ready() -> Result<(), CliError> {
    let api = ApiConnection::from(ApiAddress::Unix(SERVICE_SOCKET.into()));
    let began = sys::now();

    while !is_peer_ready(&api).await {
        if began.elapsed() > READY_WITHIN || read_property("ActiveState").await? == "failed" {
            return Err(CliError::new(
                "Floating addresses are allowed, but the peer is not ready after its restart",
                LOG_HINT,
            ));
        }
        sleep(CHECK_INTERVAL).await;
    }
    Ok(())
}

async fn read_property(name: &str) -> Result<String, CliError> {
    run_systemctl(&["show", "--value", "--property", name, SERVICE]).await
}

/// Runs `systemctl`, and returns its output.
async fn run_systemctl(arguments: &[&str]) -> Result<String, CliError> {
    let mut command = Command::from(command_without_credentials("systemctl"));
    command.args(arguments).stdin(Stdio::null()).kill_on_drop(true);

    let why = match timeout(SYSTEMCTL_MAX, command.output()).await {
        Ok(Ok(output)) if output.status.success() => {
            return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
        }
        Ok(Ok(output)) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Ok(Err(error)) => error.to_string(),
        Err(_elapsed) => "it did not end in time".to_owned(),
    };
    Err(CliError::new(
        format_args!("`systemctl {}` failed: {why}", arguments.join(" ")),
        LOG_HINT,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_drop_in_has_the_settings_of_the_example() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/systemd/addresses.conf");
        let example = fs::read_to_string(path).unwrap();
        assert_eq!(&example[example.find("[Service]").unwrap()..], DROP_IN);
    }

    #[test]
    fn each_drop_in_keeps_the_sockets_of_a_unit_without_a_list() {
        let families_in = |file: &str| {
            let text = fs::read_to_string(format!("{}/deploy/systemd/{file}", env!("CARGO_MANIFEST_DIR"))).unwrap();
            let list = text
                .lines()
                .find_map(|line| line.strip_prefix("RestrictAddressFamilies="));
            Vec::from_iter(list.unwrap().split(' ').map(str::to_owned))
        };

        for file in ["addresses.conf", "commands.conf"] {
            assert!(
                families_in(file).starts_with(&families_in("evenkeel.service")),
                "{file}"
            );
        }
    }

    #[test]
    fn the_settings_are_written_once_and_other_lines_stay() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("evenkeel.service.d/addresses.conf");
        let write = || {
            write_drop_in(&path).unwrap();
            fs::read_to_string(&path).unwrap()
        };

        let first = write();
        assert!(first.ends_with(DROP_IN), "{first}");
        assert_eq!(write(), first);

        fs::write(&path, "[Service]\nNice=1").unwrap();
        assert_eq!(write(), format!("[Service]\nNice=1\n{first}"));
    }

    #[test]
    fn a_process_needs_both_capabilities_in_effect() {
        assert!(has_capabilities("Name:\tevenkeel\nCapEff:\t0000000000003400\n"));
        assert!(!has_capabilities(
            "CapPrm:\t0000000000003400\nCapEff:\t0000000000001400\n"
        ));
        assert!(!has_capabilities(""));
    }
}
