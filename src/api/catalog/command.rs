//! `evenkeel catalog`: shows the catalog, its differences to a file and its history, and rolls it back.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use evenkeel_cluster::catalog::{CatalogDiff, JsonObject};
use evenkeel_core::model::bounds::API_BODY_BYTES_MAX;
use hyper::Method;
use serde_json::{Value, json};

use crate::api::client::call::{describe_revision, format_warnings, send_write, with_warnings, write_error};
use crate::api::client::connection::ApiConnection;
use crate::api::client::error::{CliError, print_result};
use crate::api::client::format::{as_rows, format_value};
use crate::api::client::table::{Column, format_list, format_table};
use crate::api::client::transport::{ApiResponse, RequestContent, block_on, get, send};
use crate::api::client::{RequestArgs, confirm};
use crate::config;

#[derive(Clone, Debug, Args)]
pub(crate) struct CatalogArgs {
    #[command(subcommand)]
    command: CatalogCommand,
}

#[derive(Clone, Debug, Subcommand)]
enum CatalogCommand {
    /// Print the catalog as JSON, without runtime state such as drains
    Show(RequestArgs),
    /// Show what `apply` would change
    Diff(DiffArgs),
    /// List 20 of the last changes: what, when, by whom and through which peer
    History(RevisionArgs),
    /// Roll back to an earlier revision
    Rollback(RollbackArgs),
}

#[derive(Clone, Debug, Args)]
struct DiffArgs {
    /// Settings file, or a file with only the catalog sections
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    request: RequestArgs,
}

#[derive(Clone, Debug, Args)]
struct RevisionArgs {
    /// Show only this revision, with its changes
    #[arg(value_name = "REVISION")]
    revision: Option<u64>,
    #[command(flatten)]
    request: RequestArgs,
}

#[derive(Clone, Debug, Args)]
struct RollbackArgs {
    /// Revision to restore, from `evenkeel catalog history`
    #[arg(value_name = "REVISION")]
    revision: u64,
    /// Show the difference and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    request: RequestArgs,
}

/// Runs `evenkeel catalog` and its subcommands.
pub(crate) fn catalog(args: &CatalogArgs, color: bool) -> Result<(), CliError> {
    match &args.command {
        CatalogCommand::Show(request) => {
            let body = block_on(get(&request.api, "/api/v1/catalog"))?.into_body()?;
            print_result(request, &body, || format!("{:#}\n", body["desired"]))
        }
        CatalogCommand::Diff(DiffArgs { file, request }) => {
            let desired = read_catalog_file(file)?;
            let (difference, _) = block_on(fetch_difference(&request.api, &desired))?;
            print_result(request, &json!(difference), || match difference.is_empty() {
                true => format!("{difference}No differences\n"),
                false => difference.to_string(),
            })
        }
        CatalogCommand::History(RevisionArgs { revision: None, request }) => {
            let body = block_on(get(&request.api, "/api/v1/catalog/history"))?.into_body()?;
            print_result(request, &body, || {
                format_list(&REVISION_COLUMNS, as_rows(&body["items"]), "No revisions yet", color)
            })
        }
        CatalogCommand::History(RevisionArgs { revision: Some(revision), request }) => {
            let body = block_on(get(&request.api, &format!("/api/v1/catalog/history/{revision}")))?.into_body()?;
            print_result(request, &body, || revision_text(&body, color))
        }
        CatalogCommand::Rollback(args) => roll_back(args),
    }
}

const REVISION_COLUMNS: [Column<Value>; 5] = [
    (">REVISION", |revision| format_value(&revision["revision"])),
    ("TIME", |revision| format_value(&revision["at"])),
    ("BY", |revision| format_value(&revision["by"])),
    ("PEER", |revision| format_value(&revision["via"])),
    ("CHANGE", |revision| format_value(&revision["what"])),
];

/// Formats one revision of the catalog with its changes.
fn revision_text(revision: &Value, color: bool) -> String {
    let table = format_table(&REVISION_COLUMNS, [revision], color);
    let difference: Option<CatalogDiff> = serde_json::from_value(revision["difference"].clone()).unwrap_or_default();
    match difference {
        None if revision["revision"] == 1 => format!("{table}\nThis is the first revision\n"),
        None => format!("{table}\nChanges unknown: the previous revision is not available\n"),
        Some(difference) if difference.is_empty() => format!("{table}\nNo changes to the settings in the catalog\n"),
        Some(difference) => format!("{table}\n{difference}"),
    }
}

fn roll_back(args: &RollbackArgs) -> Result<(), CliError> {
    let api = &args.request.api;
    block_on(async {
        let path = format!("/api/v1/catalog/history/{}", args.revision);
        let (current, earlier) = (get(api, "/api/v1/catalog").await?, get(api, &path).await?);
        let (current, earlier) = (current.into_body()?, earlier.into_body()?);
        // The peer computes the difference, because this user may not see all values of the catalog.
        let difference: CatalogDiff = serde_json::from_value(earlier["rollback_difference"].clone())
            .map_err(|error| CliError::new(error, "The peer may run an older version of Evenkeel. Update it."))?;
        if !args.request.json {
            write!(io::stdout(), "{difference}")?;
        }
        if args.dry_run {
            let result = json!({ "changed": false, "difference": difference });
            return print_result(&args.request, &result, String::new);
        }
        if !difference.is_empty() && !args.yes {
            confirm(&args.request, &confirmation_prompt(&difference))?;
        }
        let mut content = RequestContent::from_json(&json!({ "revision": args.revision }));
        content.fields.extend(if_match_header(&current));
        let written = send_write(api, Method::POST, "/api/v1/catalog/rollback", content).await?;
        let result = json!({ "difference": difference, "written": written });
        print_result(&args.request, &result, || written_text(&written))
    })
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Applies [[pool]], [[region]], [[server]], [[route]], [[certificate]], [acme], [failover] and [alerts]. \
What the file does not contain is deleted. Drained nodes stay drained. If somebody else changes the catalog \
before you confirm, nothing is applied.")]
pub(crate) struct ApplyArgs {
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
pub(crate) fn apply(args: &ApplyArgs) -> Result<(), CliError> {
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

/// Reads the catalog sections of a settings file.
pub(crate) fn read_catalog_file(file: &Path) -> Result<JsonObject, CliError> {
    config::read_catalog_sections(file).map_err(|error| CliError::Settings(error.to_string()))
}

/// Returns the changes that would turn the current catalog into `desired`, and the warnings about that.
pub(crate) async fn fetch_difference(
    api: &ApiConnection,
    desired: &JsonObject,
) -> Result<(CatalogDiff, Vec<Value>), CliError> {
    let content = RequestContent::from_json(&json!({ "desired": desired }));
    // The peer would close the connection during the upload, and the error message would not tell why.
    if content.body_length() > API_BODY_BYTES_MAX {
        let message =
            format_args!("The catalog has {} bytes; the maximum is {API_BODY_BYTES_MAX}", content.body_length());
        return Err(CliError::new(message, "Nothing was changed. Make the catalog smaller."));
    }
    let ApiResponse { status, body } = send(api, Method::POST, "/api/v1/catalog/diff", &content).await?;
    if !status.is_success() {
        return Err(write_error(&body, "/api/v1/catalog"));
    }
    let warnings = as_rows(&body["warnings"]).to_vec();
    serde_json::from_value(body)
        .map(|difference| (difference, warnings))
        .map_err(|error| CliError::new(error, "The peer may run another version of Evenkeel. Update the older one."))
}

/// Returns the `If-Match` header that makes a write fail if the catalog has changed since the response `catalog`.
pub(crate) fn if_match_header(catalog: &Value) -> Option<(&'static str, String)> {
    catalog["etag"].as_str().map(|etag| ("if-match", format!("\"{etag}\"")))
}

/// Returns the question with which a command asks for confirmation before it changes the catalog.
pub(crate) fn confirmation_prompt(difference: &CatalogDiff) -> String {
    let (add, change, remove) = difference.count_added_changed_removed();
    format!("{add} to add, {change} to change, {remove} to remove. Apply?")
}

/// Formats the result of a change to the catalog.
pub(crate) fn written_text(written: &Value) -> String {
    let revision = describe_revision(written);
    let line = match written["changed"] == true {
        true => format!("Saved as catalog {revision}"),
        false => format!("No changes: the catalog stays at {revision}"),
    };
    with_warnings(written, &line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_revision_has_no_missing_predecessor() {
        for (revision, expected) in [(1, "\nThis is the first revision\n"), (7, "\nChanges unknown: the previous ")] {
            let text = revision_text(&json!({ "revision": revision, "difference": null }), false);
            assert!(text.contains(expected), "{text}");
        }
    }
}
