//! `evenkeel drain` and `undrain`: take a node out of service and back.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use clap::Args;
use evenkeel_cluster::catalog::WriteReceipt;
use evenkeel_core::model::PeerId;
use evenkeel_core::sys;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::GetNode;
use super::drain::{DrainNode, DrainResponse, UndrainNode};
use crate::api::client::{
    CliError, OperationArgs, RequestArgs, describe_revision, format_count, report_progress, with_warnings,
};
use crate::api::operation::join_values;

#[derive(Clone, Debug, Args)]
pub(crate) struct DrainArgs {
    #[command(flatten)]
    drain: DrainNode,
    /// Return immediately, without waiting for active requests
    #[arg(long)]
    no_wait: bool,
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
pub(crate) async fn drain(args: &DrainArgs) -> Result<(), CliError> {
    let request = &args.request;
    let node = &args.drain.node;
    let reply = request.api.call(&args.drain).await?;
    if args.no_wait {
        return request.print_reply(&reply, |written| drain_started_text(node, &written));
    }

    let written = reply.read()?;
    // With `--json`, the warnings are part of the output.
    if !request.json {
        for warning in &written.warnings {
            report_progress(format_args!("warning: {warning}"));
        }
    }

    let (progress, json) = wait_until_drained(request, node, written.applied).await?;
    request.print(
        &json!({ "written": reply.json, "drain": json }),
        &drained_text(node, &progress),
    )?;

    if progress.missing_peers.is_empty() {
        return Ok(());
    }
    Err(CliError::new(
        format_args!(
            "Node {node} may still get requests from {}",
            join_values(&progress.missing_peers)
        ),
        "Check `evenkeel peers`, and run the same command again when all peers respond.",
    ))
}

/// Polls until the drain ends, and shows its progress on a terminal. Returns the last state, parsed and as raw JSON.
///
/// `is_applied` is true if the contacted peer is known to have applied the drain. From then on, a node without a drain
/// is an error, because somebody has undrained it. Until then, the peer gets some time to catch up.
pub(super) async fn wait_until_drained(
    request: &RequestArgs,
    node: &str,
    mut is_applied: bool,
) -> Result<(DrainResponse, Value), CliError> {
    let began = sys::now();
    let is_terminal = io::stderr().is_terminal() && !request.json;

    let last_state = loop {
        let reply = request.api.call(&GetNode { node: node.to_owned() }).await?;
        if let Some(progress) = reply.read()?.shown.drain {
            is_applied = true;
            if is_terminal {
                let _ = write!(io::stderr(), "\r\x1b[K{}", progress_line(&progress));
            }
            if is_drain_finished(&progress, began.elapsed()) {
                break (progress, reply.json_of("drain"));
            }
        } else if let Some(error) = missing_drain_error(is_applied, began.elapsed()) {
            return Err(error);
        }
        sleep(POLL_INTERVAL).await;
    };

    if is_terminal {
        let _ = writeln!(io::stderr());
    }
    Ok(last_state)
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
fn is_drain_finished(progress: &DrainResponse, waited: Duration) -> bool {
    let wait = if peers_without_drain(progress).is_empty() {
        DRAIN_MIN
    } else {
        APPLY_MAX
    };
    progress.in_flight == 0 && waited >= wait
}

/// Returns the peers that respond, but have not applied the drain yet.
fn peers_without_drain(progress: &DrainResponse) -> Vec<PeerId> {
    let responds = |peer: &&PeerId| !progress.unreachable_peers.contains(peer) && !progress.dead_peers.contains(peer);
    progress.missing_peers.iter().filter(responds).cloned().collect()
}

/// Formats the result of `evenkeel drain --no-wait`.
fn drain_started_text(node: &str, written: &WriteReceipt) -> String {
    let revision = describe_revision(written);
    let line = if written.changed {
        format!("Node {node} is now draining (catalog {revision})")
    } else {
        format!("No changes: node {node} was already draining (catalog {revision})")
    };
    with_warnings(written, &line)
}

/// Formats the result of a drain that is complete on every responding peer, and names the other peers.
fn drained_text(node: &str, progress: &DrainResponse) -> String {
    let cut = match progress.cut {
        0 => String::new(),
        cut => {
            let closed = format_count(cut, "request or connection was", "requests or connections were");
            format!("; {closed} closed at the timeout")
        }
    };

    let late = peers_without_drain(progress);
    let mut unreachable = progress.missing_peers.clone();
    unreachable.retain(|peer| !late.contains(peer));
    if late.is_empty() && unreachable.is_empty() {
        return format!("Node {node} is drained on every peer{cut}\n");
    }

    let peers = if late.is_empty() {
        "every reachable peer"
    } else {
        "all other peers"
    };
    let mut text = format!("Node {node} is drained on {peers}{cut}.");
    if !late.is_empty() {
        text += &format!(" {} responded, but did not apply the drain yet.", join_values(&late));
    }
    if !unreachable.is_empty() {
        let when = if unreachable.len() == 1 {
            "it will drain the node when it is"
        } else {
            "they will drain the node when they are"
        };
        text += &format!(" {} did not respond; {when} back.", join_values(&unreachable));
    }
    text + "\n"
}

fn progress_line(progress: &DrainResponse) -> String {
    let by_peer: Vec<String> = progress
        .by_peer
        .iter()
        .filter(|peer| peer.in_flight != 0)
        .map(|peer| format!("{} {}", peer.peer, peer.in_flight))
        .collect();
    let shares = if by_peer.is_empty() {
        String::new()
    } else {
        format!(" ({})", by_peer.join(", "))
    };

    let deadline = match progress.cut_in_ms {
        None => ", no timeout".to_owned(),
        Some(ms) => format!(", timeout in {} s", ms.div_ceil(1_000)),
    };
    let silent = match join_values(&progress.missing_peers) {
        silent if silent.is_empty() => String::new(),
        silent => format!(", no response from {silent}"),
    };
    format!("{} active{shares}{deadline}{silent}", progress.in_flight)
}

/// Runs `evenkeel undrain`.
pub(crate) async fn undrain(args: &OperationArgs<UndrainNode>) -> Result<(), CliError> {
    args.show(|undrain, written| undrained_text(&undrain.node, &written))
        .await
}

/// Formats the result of `evenkeel undrain`.
fn undrained_text(node: &str, written: &WriteReceipt) -> String {
    let revision = describe_revision(written);
    let line = if written.changed {
        format!("Node {node} is no longer draining (catalog {revision})")
    } else {
        format!("No changes: node {node} was not draining (catalog {revision})")
    };
    with_warnings(written, &line)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::tests::complete;
    use serde_json::Value;
    use serde_json::json;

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
            (
                progress(0, [&["fra-1", "waw-1"], &["waw-1"], &["waw-1"]]),
                Some(APPLY_MAX),
            ),
            (progress(1, [&["waw-1"], &["waw-1"], &["waw-1"]]), None),
            // Peers of earlier releases do not list unreachable peers.
            (
                json!({ "in_flight": 0, "missing_peers": ["waw-1"], "dead_peers": ["waw-1"] }),
                Some(DRAIN_MIN),
            ),
            (json!({ "in_flight": 0, "missing_peers": ["waw-1"] }), Some(APPLY_MAX)),
        ] {
            let finished_after = [Duration::ZERO, DRAIN_MIN, APPLY_MAX]
                .into_iter()
                .find(|waited| is_drain_finished(&complete(&progress), *waited));
            assert_eq!(finished_after, expected, "{progress}");
        }
    }

    #[test]
    fn a_drain_that_the_contacted_peer_has_not_applied_yet_is_not_taken_for_a_canceled_one() {
        for (is_applied, waited, expected) in [
            (false, DRAIN_MIN, None),
            (
                false,
                APPLY_MAX,
                Some("The contacted peer has not applied the drain yet"),
            ),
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
            assert_eq!(drained_text("web-1", &complete(&progress)), text);
        }
    }

    #[test]
    fn a_change_of_a_drain_names_the_node_and_the_revision() {
        let written =
            |changed: bool, applied: bool| complete(&json!({ "changed": changed, "revision": 7, "applied": applied }));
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
