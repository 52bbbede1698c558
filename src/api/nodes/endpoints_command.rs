//! `evenkeel endpoints`: the best nodes for a client.

use clap::Args;
use serde_json::Value;

use crate::api::client::RequestArgs;
use crate::api::client::error::{CliError, print_result};
use crate::api::client::format::{as_rows, format_number, format_value};
use crate::api::client::table::{Column, format_list};
use crate::api::client::transport::{block_on, get, percent_encode};

#[derive(Clone, Debug, Args)]
pub(crate) struct EndpointsArgs {
    /// Client address; default: the address of this machine, as the peer sees it
    #[arg(long, value_name = "ADDRESS")]
    from: Option<String>,
    /// Only this pool
    #[arg(long)]
    pool: Option<String>,
    #[command(flatten)]
    request: RequestArgs,
}

const COLUMNS: [Column<Value>; 7] = [
    ("ADDRESS", |node| format_value(&node["address"])),
    ("NODE", |node| format_value(&node["id"])),
    ("POOL", |node| format_value(&node["pool"])),
    ("REGION", |node| format_value(&node["region"])),
    (">SCORE", |node| format_number(&node["health_score"], "")),
    (">LATENCY", |node| format_number(&node["latency_ms"], " ms")),
    (">CONNECTIONS", |node| format_value(&node["connections"])),
];

/// Runs `evenkeel endpoints`.
pub(crate) fn endpoints(args: &EndpointsArgs, color: bool) -> Result<(), CliError> {
    let parameters = [("from", &args.from), ("pool", &args.pool)].into_iter();
    let query: Vec<String> =
        parameters.filter_map(|(name, value)| Some(format!("{name}={}", percent_encode(value.as_ref()?)))).collect();
    let path = format!("/api/v1/endpoints?{}", query.join("&"));
    let body = block_on(get(&args.request.api, &path))?.into_body()?;
    print_result(&args.request, &body, || endpoints_text(&body, color))
}

fn endpoints_text(body: &Value, color: bool) -> String {
    let list = format_list(&COLUMNS, as_rows(&body["items"]), "No healthy nodes", color);
    format!("Region of the client: {}\n{list}", format_value(&body["region"]))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_list_without_endpoints_says_so() {
        let node = json!({ "id": "web-1", "address": "10.0.0.1:80", "latency_ms": 1.25 });
        let shown = endpoints_text(&json!({ "region": "eu", "items": [node] }), false);
        assert!(shown.starts_with("Region of the client: eu\nADDRESS") && shown.contains("web-1"), "{shown}");
        let empty = endpoints_text(&json!({ "region": "eu", "items": [] }), false);
        assert_eq!(empty, "Region of the client: eu\nNo healthy nodes\n");
    }
}
