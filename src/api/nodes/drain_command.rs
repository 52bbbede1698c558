//! `evenkeel drain` and `undrain`: take a node out of service and back.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use clap::Args;
use evenkeel_core::sys;
use hyper::Method;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::api::client::RequestArgs;
use crate::api::client::call::{describe_revision, send_write, with_warnings};
use crate::api::client::error::{CliError, print_result};
use crate::api::client::format::{as_rows, format_count, format_value, join_values};
use crate::api::client::transport::{RequestContent, block_on, get, percent_encode};

#[derive(Clone, Debug, Args)]
pub(crate) struct DrainArgs {
    /// The node
    #[arg(value_name = "NODE")]
    node: String,
    /// Time for active requests to finish, such as 30s; then their connections are closed. Default: no limit
    #[arg(long, value_name = "TIME")]
    timeout: Option<String>,
    /// Return immediately, without waiting for active requests
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    request: RequestArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct UndrainArgs {
    /// The node
    #[arg(value_name = "NODE")]
    node: String,
    #[command(flatten)]
    request: RequestArgs,
}

/// Pause between two requests for the progress of a drain. Each request makes the peer query all others at the same
/// time, and takes half a second if one does not respond.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Minimum duration of a drain. This includes requests that a peer was just sending to the node, and gives a slow peer
/// time for a second response.
const DRAIN_MIN: Duration = Duration::from_secs(1);
/// Time that a responding peer has to apply the drain.
const APPLY_MAX: Duration = Duration::from_secs(10);

/// Runs `evenkeel drain`.
pub(crate) fn drain(args: &DrainArgs) -> Result<(), CliError> {
    let path = format!("/api/v1/nodes/{}/drain", percent_encode(&args.node));
    let body = args.timeout.as_ref().map_or_else(|| json!({}), |timeout| json!({ "timeout": timeout }));
    block_on(async {
        let written = send_write(&args.request.api, Method::POST, &path, RequestContent::from_json(&body)).await?;
        if args.no_wait {
            return print_result(&args.request, &written, || drain_started_text(&args.node, &written));
        }
        // With `--json`, the warnings are part of the output.
        for warning in as_rows(&written["warnings"]).iter().filter(|_| !args.request.json) {
            let _ = writeln!(io::stderr(), "warning: {}", format_value(warning));
        }
        let progress = wait_until_drained(args, written["applied"] != false).await?;
        print_result(&args.request, &json!({ "written": written, "drain": progress }), || {
            drained_text(&args.node, &progress)
        })?;
        let missing = join_values(&progress["missing_peers"]);
        if missing.is_empty() {
            return Ok(());
        }
        Err(CliError::new(
            format_args!("Node {} may still get requests from {missing}", args.node),
            "Check `evenkeel peers`, and run the same command again when all peers respond.",
        ))
    })
}

/// Waits for the end of the drain, shows its progress on a terminal, and returns its last state. The contacted peer has
/// applied the drain if `is_applied` is true; otherwise, this waits for that first.
async fn wait_until_drained(args: &DrainArgs, mut is_applied: bool) -> Result<Value, CliError> {
    let path = format!("/api/v1/nodes/{}", percent_encode(&args.node));
    let (began, is_terminal) = (sys::now(), io::stderr().is_terminal() && !args.request.json);
    let progress = loop {
        let body = get(&args.request.api, &path).await?.into_body()?;
        let progress = &body["drain"];
        if progress.is_null() {
            if let Some(error) = missing_drain_error(is_applied, began.elapsed()) {
                return Err(error);
            }
            sleep(POLL_INTERVAL).await;
            continue;
        }
        is_applied = true;
        if is_terminal {
            let _ = write!(io::stderr(), "\r\x1b[K{}", progress_line(progress));
        }
        if is_drain_finished(progress, began.elapsed()) {
            break progress.clone();
        }
        sleep(POLL_INTERVAL).await;
    };
    if is_terminal {
        let _ = writeln!(io::stderr());
    }
    Ok(progress)
}

/// Returns the error if the contacted peer does not drain the node after `evenkeel drain` has waited for the time
/// `waited`; `None`: the peer may still apply the drain.
fn missing_drain_error(is_applied: bool, waited: Duration) -> Option<CliError> {
    if is_applied {
        return Some(CliError::new(
            "The node is no longer draining",
            "Somebody may have undrained it: check `evenkeel catalog history`.",
        ));
    }
    (waited >= APPLY_MAX).then(|| {
        CliError::new(
            "The contacted peer has not applied the drain yet",
            "Check `evenkeel peers`, and run the same command again when the peer is up to date.",
        )
    })
}

/// Returns true if `evenkeel drain` can stop waiting, after it has waited for the time `waited`.
fn is_drain_finished(progress: &Value, waited: Duration) -> bool {
    let wait = if peers_without_drain(progress).is_empty() { DRAIN_MIN } else { APPLY_MAX };
    progress["in_flight"] == 0 && waited >= wait
}

/// Returns the peers that respond, but have not applied the drain yet.
fn peers_without_drain(progress: &Value) -> Vec<String> {
    // Peers of earlier releases list only dead peers.
    let unreachable = [&progress["unreachable_peers"], &progress["dead_peers"]].map(as_rows);
    let responds = |peer: &&Value| !unreachable.iter().any(|peers| peers.contains(peer));
    as_rows(&progress["missing_peers"]).iter().filter(responds).map(format_value).collect()
}

/// Formats the result of `evenkeel drain --no-wait`.
fn drain_started_text(node: &str, written: &Value) -> String {
    let revision = describe_revision(written);
    let line = match written["changed"] == true {
        true => format!("Node {node} is now draining (catalog {revision})"),
        false => format!("No changes: node {node} was already draining (catalog {revision})"),
    };
    with_warnings(written, &line)
}

/// Formats the result of a drain that is complete on every responding peer, and names the other peers.
fn drained_text(node: &str, progress: &Value) -> String {
    let cut = match progress["cut"].as_u64() {
        None | Some(0) => String::new(),
        Some(cut) => {
            let closed = format_count(cut, "request or connection was", "requests or connections were");
            format!("; {closed} closed at the timeout")
        }
    };
    let late = peers_without_drain(progress);
    let mut unreachable = peer_names(&progress["missing_peers"]);
    unreachable.retain(|peer| !late.contains(peer));
    let peers = match (late.is_empty(), unreachable.is_empty()) {
        (true, true) => return format!("Node {node} is drained on every peer{cut}\n"),
        (true, false) => "every reachable peer",
        (false, _) => "all other peers",
    };
    let mut text = format!("Node {node} is drained on {peers}{cut}.");
    if !late.is_empty() {
        text += &format!(" {} responded, but did not apply the drain yet.", late.join(", "));
    }
    if !unreachable.is_empty() {
        let when = if unreachable.len() == 1 {
            "it will drain the node when it is"
        } else {
            "they will drain the node when they are"
        };
        text += &format!(" {} did not respond; {when} back.", unreachable.join(", "));
    }
    text + "\n"
}

fn progress_line(progress: &Value) -> String {
    let by_peer: Vec<String> = as_rows(&progress["by_peer"])
        .iter()
        .filter(|peer| peer["in_flight"] != 0)
        .map(|peer| format!("{} {}", format_value(&peer["peer"]), format_value(&peer["in_flight"])))
        .collect();
    let shares = if by_peer.is_empty() { String::new() } else { format!(" ({})", by_peer.join(", ")) };
    let deadline = match progress["cut_in_ms"].as_u64() {
        None => ", no timeout".to_owned(),
        Some(ms) => format!(", timeout in {} s", ms.div_ceil(1_000)),
    };
    let silent = match peer_names(&progress["missing_peers"]) {
        silent if silent.is_empty() => String::new(),
        silent => format!(", no response from {}", silent.join(", ")),
    };
    format!("{} active{shares}{deadline}{silent}", format_value(&progress["in_flight"]))
}

fn peer_names(list: &Value) -> Vec<String> {
    as_rows(list).iter().map(format_value).collect()
}

/// Runs `evenkeel undrain`.
pub(crate) fn undrain(args: &UndrainArgs) -> Result<(), CliError> {
    let path = format!("/api/v1/nodes/{}/undrain", percent_encode(&args.node));
    let written = block_on(send_write(&args.request.api, Method::POST, &path, RequestContent::default()))?;
    print_result(&args.request, &written, || undrained_text(&args.node, &written))
}

/// Formats the result of `evenkeel undrain`.
fn undrained_text(node: &str, written: &Value) -> String {
    let revision = describe_revision(written);
    let line = match written["changed"] == true {
        true => format!("Node {node} is no longer draining (catalog {revision})"),
        false => format!("No changes: node {node} was not draining (catalog {revision})"),
    };
    with_warnings(written, &line)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the progress of a drain: the active requests, and the peers that are missing, unreachable and dead.
    fn progress(in_flight: u64, [missing, unreachable, dead]: [&[&str]; 3]) -> Value {
        json!({
            "in_flight": in_flight, "missing_peers": missing, "unreachable_peers": unreachable, "dead_peers": dead,
        })
    }

    #[test]
    fn a_drain_waits_longer_only_for_a_peer_that_responds() {
        for (progress, expected) in [
            (progress(0, [&[], &[], &[]]), Some(DRAIN_MIN)),
            (progress(0, [&["waw-1"], &["waw-1"], &["waw-1"]]), Some(DRAIN_MIN)),
            // The peer has just died, and no peer has detected it yet.
            (progress(0, [&["waw-1"], &["waw-1"], &[]]), Some(DRAIN_MIN)),
            (progress(0, [&["fra-1", "waw-1"], &["waw-1"], &["waw-1"]]), Some(APPLY_MAX)),
            (progress(1, [&["waw-1"], &["waw-1"], &["waw-1"]]), None),
            // Peers of earlier releases do not list unreachable peers.
            (json!({ "in_flight": 0, "missing_peers": ["waw-1"], "dead_peers": ["waw-1"] }), Some(DRAIN_MIN)),
            (json!({ "in_flight": 0, "missing_peers": ["waw-1"] }), Some(APPLY_MAX)),
        ] {
            let finished_after =
                [Duration::ZERO, DRAIN_MIN, APPLY_MAX].into_iter().find(|waited| is_drain_finished(&progress, *waited));
            assert_eq!(finished_after, expected, "{progress}");
        }
    }

    #[test]
    fn a_drain_that_the_contacted_peer_has_not_applied_yet_is_not_taken_for_a_canceled_one() {
        for (is_applied, waited, expected) in [
            (false, DRAIN_MIN, None),
            (false, APPLY_MAX, Some("The contacted peer has not applied the drain yet")),
            (true, Duration::ZERO, Some("The node is no longer draining")),
        ] {
            let text = missing_drain_error(is_applied, waited).map(|error| match error {
                CliError::Failed { message, .. } => message,
                other => panic!("{other:?}"),
            });
            assert_eq!(text.as_deref(), expected);
        }
    }

    #[test]
    fn the_result_of_a_drain_names_the_missing_peers() {
        let mut with_closed = progress(0, [&["waw-1"], &["waw-1"], &[]]);
        with_closed["cut"] = json!(2);
        for (progress, text) in [
            (progress(0, [&[], &[], &[]]), "Node web-1 is drained on every peer\n"),
            (
                with_closed,
                "Node web-1 is drained on every reachable peer; 2 requests or connections were closed at the timeout. \
                 waw-1 did not respond; it will drain the node when it is back.\n",
            ),
            (
                progress(0, [&["fra-1", "waw-1"], &["fra-1", "waw-1"], &["waw-1"]]),
                "Node web-1 is drained on every reachable peer. \
                 fra-1, waw-1 did not respond; they will drain the node when they are back.\n",
            ),
            (
                progress(0, [&["fra-1", "waw-1"], &["waw-1"], &[]]),
                "Node web-1 is drained on all other peers. fra-1 responded, but did not apply the drain yet. \
                 waw-1 did not respond; it will drain the node when it is back.\n",
            ),
        ] {
            assert_eq!(drained_text("web-1", &progress), text);
        }
    }

    #[test]
    fn a_change_of_a_drain_names_the_node_and_the_revision() {
        let written = |changed: bool, applied: bool| json!({ "changed": changed, "revision": 7, "applied": applied });
        assert_eq!(
            drain_started_text("web-1", &written(true, true)),
            "Node web-1 is now draining (catalog revision 7)\n"
        );
        assert_eq!(
            undrained_text("web-1", &written(true, false)),
            "Node web-1 is no longer draining (catalog revision 7, which the contacted peer has not applied yet)\n"
        );
        assert_eq!(
            undrained_text("web-1", &written(false, true)),
            "No changes: node web-1 was not draining (catalog revision 7)\n"
        );
    }
}
