//! `evenkeel apply`: updates the catalog from a file, after it has shown the differences.

use std::io::{self, Write};
use std::path::PathBuf;

use clap::Args;
use hyper::Method;
use serde_json::json;

use super::catalog_diff::{confirmation_prompt, fetch_difference, if_match_header, read_catalog_file, written_text};
use super::client::{RequestContent, block_on, get};
use super::confirm::confirm;
use super::options::RequestArgs;
use super::outcome::{CliError, print_result};
use super::write::send_write;

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Applies [[pool]], [[region]], [[server]], [[route]], [[certificate]], [acme], [failover] and [alerts]. \
What the file does not contain is deleted. Drained nodes stay drained. If somebody else changes the catalog \
before you confirm, nothing is applied.")]
pub(super) struct ApplyArgs {
    /// Settings file, or a file with only the catalog sections
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// Show the difference and change nothing
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    #[command(flatten)]
    request: RequestArgs,
}

/// Runs `evenkeel apply`.
pub(super) fn apply(args: &ApplyArgs) -> Result<(), CliError> {
    let desired = read_catalog_file(&args.file)?;
    let api = &args.request.api;
    block_on(async {
        let current = get(api, "/api/v1/catalog").await?.into_body()?;
        let difference = fetch_difference(api, &desired).await?;
        if difference.is_empty() {
            return print_result(&args.request, &json!({ "changed": false, "difference": difference }), || {
                format!("{difference}No changes: the catalog matches the file\n")
            });
        }
        if !args.request.json {
            write!(io::stdout(), "{difference}")?;
        }
        if args.dry_run {
            return print_result(&args.request, &json!({ "changed": false, "difference": difference }), String::new);
        }
        if !args.yes {
            confirm(&args.request, &confirmation_prompt(&difference))?;
        }
        let mut content = RequestContent::from_json(&json!({ "desired": desired }));
        content.fields.extend(if_match_header(&current));
        let written = send_write(api, Method::PUT, "/api/v1/catalog", content).await?;
        let result = json!({ "changed": true, "difference": difference, "written": written });
        print_result(&args.request, &result, || written_text(&written))
    })
}
