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
use super::write::{format_warnings, send_write};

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
        let (difference, warnings) = fetch_difference(api, &desired).await?;
        let preview = format!("{difference}{}", format_warnings(&warnings));
        let unchanged = json!({ "changed": false, "difference": difference, "warnings": warnings });
        if difference.is_empty() {
            return print_result(&args.request, &unchanged, || {
                format!("{preview}No changes: the catalog matches the file\n")
            });
        }
        if !args.request.json {
            write!(io::stdout(), "{preview}")?;
        }
        if args.dry_run {
            return print_result(&args.request, &unchanged, String::new);
        }
        if !args.yes {
            confirm(&args.request, &confirmation_prompt(&difference))?;
        }
        let mut content = RequestContent::from_json(&json!({ "desired": desired }));
        content.fields.extend(if_match_header(&current));
        let mut written = send_write(api, Method::PUT, "/api/v1/catalog", content).await?;
        let result = json!({ "changed": true, "difference": difference, "warnings": warnings, "written": written });
        if let Some(after) = written["warnings"].as_array_mut() {
            after.retain(|warning| !warnings.contains(warning));
        }
        print_result(&args.request, &result, || written_text(&written))
    })
}
