//! `evenkeel reload`, which `systemctl reload` runs too.

use std::time::Duration;

use clap::Args;
use evenkeel_core::sys;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::sleep;

use super::{BUSY_CODE, Reload, ReloadResponse};
use crate::api::client::transport::ApiRequestError;
use crate::api::client::{ApiCallError, CliError, RequestArgs, report_progress};
use crate::api::operation::Operation;

/// Longest time to wait for a peer that starts or restarts. systemd gives a reload 90 seconds.
const WAIT_MAX: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Does the same as SIGHUP, and waits for the result. Exits with 1 if the peer rejects its settings; the peer keeps \
running. To change the catalog of a cluster, use `evenkeel apply`.")]
pub(crate) struct ReloadArgs {
    /// For service managers: wait for the API of this process, and send SIGHUP if the API does not respond
    #[arg(long, value_name = "PID", value_parser = clap::value_parser!(u32).range(1..), conflicts_with = "json")]
    process: Option<u32>,
    #[command(flatten)]
    request: RequestArgs,
}

/// Runs `evenkeel reload`.
pub(crate) async fn reload(ReloadArgs { process, request }: &ReloadArgs) -> Result<(), CliError> {
    let deadline = sys::now() + WAIT_MAX;
    let mut is_known_to_run = process.is_some();

    let error = loop {
        let error = match request.api.try_call(&Reload {}).await {
            Ok(reply) => return request.print_reply(&reply, |response| reloaded_text(&response)),
            Err(error) => error,
        };

        // A peer has no API for a moment while it starts or restarts.
        let is_busy = error.response().is_some_and(|response| response.code == BUSY_CODE);
        is_known_to_run |= is_busy;
        let is_temporary = is_busy || (is_known_to_run && is_unreachable(&error));
        if !is_temporary || sys::now() >= deadline {
            break error;
        }
        sleep(RETRY_INTERVAL).await;
    };

    match process {
        Some(process) if is_unreachable(&error) => send_hangup(*process),
        _ => Err(error.into_cli_error(&request.api, Reload::ROUTE.path)),
    }
}

fn is_unreachable(error: &ApiCallError) -> bool {
    use ApiRequestError::{Connect, Connection, Timeout};
    matches!(error, ApiCallError::NoResponse(Connect(_) | Connection(_) | Timeout))
}

fn send_hangup(process: u32) -> Result<(), CliError> {
    let id = i32::try_from(process).ok().and_then(Pid::from_raw).ok_or(Errno::SRCH);
    if let Err(error) = id.and_then(|id| kill_process(id, Signal::HUP)) {
        return Err(CliError::new(
            format_args!("Cannot send SIGHUP to process {process}: {error}"),
            "Check that the peer is running, and see its log.",
        ));
    }

    report_progress(format_args!(
        "warning: sent SIGHUP to process {process}, because its API does not respond. Its log has the result."
    ));
    Ok(())
}

fn reloaded_text(response: &ReloadResponse) -> String {
    let mut text = "Settings reloaded\n".to_owned();
    if !response.needs_restart.is_empty() {
        let sections = response.needs_restart.join(", ");
        text += &format!("Changes in {sections} need a restart. Run `evenkeel restart`.\n");
    }
    if response.catalog_pending {
        text += "The catalog of the file is not in use yet; the peer keeps trying. See `evenkeel leader`.\n";
    }
    text
}
