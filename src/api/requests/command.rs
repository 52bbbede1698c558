//! `evenkeel requests`: the latest failed and slow requests, or new ones as they happen.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use evenkeel_core::telemetry::failed_requests::FailedRequest;
use serde_json::Value;
use tokio::time::sleep;

use super::{ListRequests, RequestResponse, describe_attempt};
use crate::api::client::{CliError, OperationArgs, Reply, RequestArgs, missing_peers_text, or_dash, report_progress};
use crate::api::operation::join_values;
use crate::peer::requests::REQUESTS_MAX;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Number of requests that `--follow` remembers, so that it prints each one once.
const REMEMBERED_MAX: usize = 20_000;

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Lists responses with 5xx, requests that a peer refused, requests that needed another node, and responses that came \
later than `response_ms` of the alerts (500 ms). Each peer keeps up to 2,048 in memory, until it restarts.
Failed TLS handshakes are listed too, with TLS in place of the method.

Examples:
  evenkeel requests --site shop.example.com --status 5xx
  evenkeel requests 3f9a1c07be42               # the id on an error page")]
pub(crate) struct RequestsArgs {
    /// Print new requests as they happen, until Ctrl-C
    #[arg(long)]
    follow: bool,
    #[command(flatten)]
    list: OperationArgs<ListRequests>,
}

/// Runs `evenkeel requests`.
pub(crate) async fn requests(RequestsArgs { follow, list }: &RequestsArgs) -> Result<(), CliError> {
    if *follow {
        return print_new_requests(&list.request, &list.operation).await;
    }
    list.show(|filter, response| list_text(filter, &response.items) + &missing_peers_text(&response.missing_peers))
        .await
}

/// Formats the requests, the oldest first, or says why there are none.
fn list_text(filter: &ListRequests, requests: &[RequestResponse]) -> String {
    if !requests.is_empty() {
        return requests.iter().rev().map(request_text).collect::<Vec<_>>().join("\n");
    }

    let text = if filter.id.is_some() {
        "No request has this id. Newer ones have replaced it, or its peer has restarted.\n"
    } else if filter.site.is_some() || filter.client.is_some() || filter.status.is_some() {
        "No failed or slow request matches. Check the filter, or leave it out to see all of them.\n"
    } else {
        "No failed or slow request is known\n"
    };
    text.to_owned()
}

/// Prints the latest requests, and then each new one. With `--json`, each is one line.
async fn print_new_requests(args: &RequestArgs, list_latest: &ListRequests) -> Result<(), CliError> {
    let list_all = ListRequests {
        count: Some(REQUESTS_MAX),
        ..list_latest.clone()
    };
    let backlog = args.api.call(&list_all).await?;
    let mut reply = args.api.call(list_latest).await?;

    // Each poll returns the whole backlog again. Skip it, except for the latest requests, which the first pass prints.
    let mut keys_to_skip: BTreeSet<_> = request_items(&backlog).iter().map(request_key).collect();
    for item in request_items(&reply) {
        keys_to_skip.remove(&request_key(&item));
    }

    let mut last_warning = None;
    loop {
        print_each_once(args, request_items(&reply), &mut keys_to_skip)?;

        sleep(POLL_INTERVAL).await;
        let warning = match args.api.try_call(&list_all).await {
            Ok(next) => {
                reply = next;
                let missing = join_values(reply.read()?.missing_peers);
                (!missing.is_empty()).then(|| format!("no response from {missing}"))
            }
            // A revoked or expired token does not become valid again.
            Err(error) if error.is_unauthenticated() => return Err(error.into_cli_error(&args.api, "")),
            Err(error) => Some(format!("{}; trying again", error.into_cli_error(&args.api, ""))),
        };

        if warning != last_warning
            && let Some(text) = &warning
        {
            report_progress(format_args!("warning: {text}"));
        }
        last_warning = warning;
    }
}

/// Prints the requests that are not in `keys_to_skip`, the oldest first, and adds their keys to that set.
fn print_each_once(
    args: &RequestArgs,
    newest_first: Vec<Value>,
    keys_to_skip: &mut BTreeSet<RequestKey>,
) -> Result<(), CliError> {
    for item in newest_first.into_iter().rev() {
        let is_new = keys_to_skip.insert(request_key(&item));
        if is_new {
            args.print_reply(&Reply::new(item), |request| request_text(&request))?;
        }
    }
    // Keys sort by time, so this forgets the oldest requests.
    while keys_to_skip.len() > REMEMBERED_MAX {
        keys_to_skip.pop_first();
    }
    Ok(())
}

/// Returns the requests in a reply as JSON, the newest first.
fn request_items<T>(reply: &Reply<T>) -> Vec<Value> {
    reply.json["items"].as_array().cloned().unwrap_or_default()
}

/// The time and the id of a request, which together identify it.
type RequestKey = (Option<u64>, String);

fn request_key(item: &Value) -> RequestKey {
    (item["at_ms"].as_u64(), item["id"].to_string())
}

/// Formats a request: one line that names it, its cause, and a line for each attempt.
fn request_text(listed: &RequestResponse) -> String {
    let FailedRequest {
        id,
        client,
        method,
        host,
        path,
        status,
        duration_ms,
        attempts,
        ..
    } = &listed.request;
    let RequestResponse { at, peer, .. } = listed;
    let status = or_dash(*status);
    let target = if method.is_empty() {
        "(unreadable)".to_owned()
    } else {
        format!("{method} {host}{path}")
    };

    let mut text = format!("{at}  {status}  {target}  {duration_ms:.0} ms  client {client}  peer {peer}  id {id}\n");
    text += &format!("  {}\n", listed.describe_cause());
    for attempt in attempts {
        text += &format!("  {}\n", describe_attempt(attempt));
    }
    text
}
