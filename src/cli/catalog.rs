//! `evenkeel catalog`: shows the catalog, its differences to a file and its history, and rolls it back.

use std::io::{self, Write};
use std::path::PathBuf;

use clap::{Args, Subcommand};
use evenkeel_cluster::catalog::CatalogDiff;
use hyper::Method;
use serde_json::{Value, json};

use super::catalog_diff::{confirmation_prompt, fetch_difference, if_match_header, read_catalog_file, written_text};
use super::client::{RequestContent, block_on, get};
use super::confirm::confirm;
use super::format::{as_rows, format_value};
use super::options::RequestArgs;
use super::outcome::{CliError, print_result};
use super::table::{Column, format_list, format_table};
use super::write::send_write;

#[derive(Clone, Debug, Args)]
pub(super) struct CatalogArgs {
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
pub(super) fn catalog(args: &CatalogArgs, color: bool) -> Result<(), CliError> {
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
