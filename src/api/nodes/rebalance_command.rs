//! `evenkeel rebalance`: closes long-lived connections on overloaded nodes.

use clap::Args;
use hyper::Method;
use serde_json::json;

use crate::api::client::RequestArgs;
use crate::api::client::error::{CliError, print_result};
use crate::api::client::format::{as_rows, format_value, join_values};
use crate::api::client::transport::{RequestContent, block_on, percent_encode, send};

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Closes only WebSocket and TCP connections, on nodes that have more than their share, by weight. Skips pools \
that use sticky sessions, hashing or PostgreSQL checks.")]
pub(crate) struct RebalanceArgs {
    /// Region of the nodes
    #[arg(value_name = "REGION")]
    region: String,
    /// Only this pool; default: all pools with nodes in the region
    #[arg(long)]
    pool: Option<String>,
    #[command(flatten)]
    request: RequestArgs,
}

/// Runs `evenkeel rebalance`.
pub(crate) fn rebalance(args: &RebalanceArgs) -> Result<(), CliError> {
    let pool = args.pool.as_ref().map(|pool| format!("?pool={}", percent_encode(pool))).unwrap_or_default();
    let path = format!("/api/load-balancer/rebalance/{}{pool}", percent_encode(&args.region));
    let content = RequestContent::from_json(&json!({}));
    let body = block_on(send(&args.request.api, Method::POST, &path, &content))?.into_body()?;
    print_result(&args.request, &body, || {
        let missing = match join_values(&body["missing_peers"]) {
            missing if missing.is_empty() => missing,
            missing => format!("; no response from {missing}"),
        };
        let skipped = as_rows(&body["skipped_pools"]).iter().map(|skipped| {
            let (pool, reason) = (format_value(&skipped["pool"]), format_value(&skipped["reason"]));
            format!("Skipped pool {pool}: with {reason}, its clients would return to the same nodes\n")
        });
        let closed = format_value(&body["rebalanced_connections"]);
        format!("Connections closed for rebalancing: {closed}{missing}\n{}", skipped.collect::<String>())
    })
}
