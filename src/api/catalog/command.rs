//! `evenkeel catalog`: shows the catalog, its text and its history, and rolls it back.

use std::io::{self, IsTerminal, Write};

use clap::{Args, Subcommand};
use evenkeel_cluster::catalog::{CatalogDiff, TEXT_NOT_STORED, WriteReceipt};
use serde_json::{Value, json};

use super::apply_command::{DiffArgs, show_difference};
use super::text::{GetText, TextResponse};
use super::{ChangeResponse, GetCatalog, GetRevision, ListRevisions, RevisionResponse, RollBack};
use crate::api::client::{
    ApiConnection, CliError, Column, Reply, RequestArgs, confirm, describe_revision, format_list, format_table,
    format_warnings, with_warnings,
};
use crate::config::catalog_text;

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum CatalogCommand {
    /// Print the catalog as JSON, as TOML or as it was written, without runtime state such as drains
    Show(ShowArgs),
    /// Show what `apply` would change
    Diff(DiffArgs),
    /// List 20 of the last changes: what, when, by whom and through which peer
    History(RevisionArgs),
    /// Roll back to an earlier revision
    Rollback(RollbackArgs),
}

#[derive(Clone, Debug, Args)]
pub(crate) struct ShowArgs {
    /// Print a file that `apply` takes; each site is in it as its pools, routes and certificate
    #[arg(long, conflicts_with = "json")]
    toml: bool,
    /// Print the text that was applied, with its comments; fails if the catalog differs from it. Only for admins
    #[arg(long, conflicts_with = "toml")]
    source: bool,
    /// Print the text of this revision, from `evenkeel catalog history`
    #[arg(long, value_name = "REVISION", requires = "source", conflicts_with = "toml")]
    revision: Option<u64>,
    #[command(flatten)]
    request: RequestArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct RevisionArgs {
    /// Show only this revision, with its changes
    #[arg(value_name = "REVISION")]
    revision: Option<u64>,
    #[command(flatten)]
    request: RequestArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct RollbackArgs {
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
pub(crate) async fn catalog(command: &CatalogCommand, color: bool) -> Result<(), CliError> {
    match command {
        CatalogCommand::Show(args) if args.source => show_text(args.revision, &args.request).await,
        CatalogCommand::Show(args) if args.toml => show_as_toml(&args.request).await,
        CatalogCommand::Show(args) => show_as_json(&args.request).await,
        CatalogCommand::Diff(args) => show_difference(args).await,
        CatalogCommand::History(RevisionArgs {
            revision: None,
            request,
        }) => {
            request
                .show(&ListRevisions {}, |list| {
                    format_list(&REVISION_COLUMNS, &list.items, "No revisions yet", color)
                })
                .await
        }
        CatalogCommand::History(RevisionArgs {
            revision: Some(revision),
            request,
        }) => show_revision(*revision, request, color).await,
        CatalogCommand::Rollback(args) => roll_back(args).await,
    }
}

/// Prints the text of the catalog. Fails afterwards if applying that text would change the catalog.
async fn show_text(revision: Option<u64>, request: &RequestArgs) -> Result<(), CliError> {
    let reply = fetch_text(&request.api, revision).await?;
    let stored = reply.read_verbatim()?;
    if io::stdout().is_terminal() {
        request.print(&reply.json, &printable_lines(&stored.source))?;
    } else {
        request.print(&reply.json, &stored.source)?;
    }

    if let Some(error) = &stored.error {
        return Err(CliError::new(
            format_args!("This text cannot be applied: {}", printable_lines(error)),
            "`evenkeel catalog show --toml` prints the catalog in use.",
        ));
    }
    if !stored.difference.is_empty() {
        let difference = printable_lines(stored.difference.to_string().trim_end());
        return Err(CliError::new(
            format_args!("The catalog differs from this text. Applying the text would change:\n{difference}"),
            "`evenkeel edit` keeps such changes of the API, and `evenkeel catalog history` names their authors.",
        ));
    }
    Ok(())
}

/// Gets the text of a revision, or the current text.
pub(super) async fn fetch_text(api: &ApiConnection, revision: Option<u64>) -> Result<Reply<TextResponse>, CliError> {
    api.call(&GetText { revision }).await
}

/// Replaces the control characters that could move the cursor of a terminal. Line breaks and tabs stay.
pub(super) fn printable_lines(text: &str) -> String {
    text.replace(
        |character: char| character.is_control() && !matches!(character, '\n' | '\t'),
        " ",
    )
}

/// Returns the warning of a write that has saved the catalog without its text.
pub(super) fn find_text_warning(written: &WriteReceipt) -> Option<&String> {
    written
        .warnings
        .iter()
        .find(|warning| warning.starts_with(TEXT_NOT_STORED))
}

/// Prints the desired state of the catalog as TOML.
async fn show_as_toml(request: &RequestArgs) -> Result<(), CliError> {
    let catalog = request.api.call(&GetCatalog {}).await?.read_verbatim()?;
    let hint = "`evenkeel catalog show` prints it as JSON.";
    let mut text = toml::to_string(&catalog.desired)
        .map_err(|error| CliError::new(format_args!("The catalog has no form in TOML: {error}"), hint))?;

    // The file may be meant for another cluster, in which these regions would be public.
    if let Some(regions) = catalog.managed.get("private_regions") {
        text += &format!("\n# Private by `evenkeel join`, in this cluster and unless `private = false`: {regions}\n");
    }
    request.print(&Value::Null, &text)
}

/// Prints the desired state of the catalog as JSON, or the whole response with `--json`.
async fn show_as_json(request: &RequestArgs) -> Result<(), CliError> {
    let reply = request.api.call(&GetCatalog {}).await?;
    let desired = if request.json {
        None
    } else {
        Some(reply.read_verbatim()?.desired)
    };
    request.print(&reply.json, &format!("{:#}\n", json!(desired)))
}

/// Prints one revision of the catalog, with its changes.
async fn show_revision(revision: u64, request: &RequestArgs, color: bool) -> Result<(), CliError> {
    let reply = request
        .api
        .call(&GetRevision {
            revision: revision.to_string(),
        })
        .await?;
    // `print_reply` would replace line breaks in the values. The difference quotes them, so it is read verbatim.
    let difference = reply.read_verbatim().ok().and_then(|revision| revision.difference);

    // Only admins get the text, and not every revision has one.
    let mut lines = String::new();
    if !request.json
        && let Ok(text) = fetch_text(&request.api, Some(revision)).await
        && let Some(changed) = text.read_verbatim()?.lines
        && !changed.is_empty()
    {
        lines = format!("\nChanged lines:\n{}", printable_lines(&changed));
    }

    request.print_reply(&reply, |revision| {
        revision_text(RevisionResponse { difference, ..revision }, color) + &lines
    })
}

const REVISION_COLUMNS: [Column<ChangeResponse>; 5] = [
    (">REVISION", |revision| revision.revision.to_string()),
    ("TIME", |revision| revision.at.to_string()),
    ("BY", ChangeResponse::author),
    ("PEER", |revision| revision.via.to_string()),
    ("CHANGE", |revision| revision.what.to_string()),
];

/// Formats one revision of the catalog with its changes.
fn revision_text(revision: RevisionResponse, color: bool) -> String {
    let table = format_table(&REVISION_COLUMNS, [&revision.change], color);
    match revision.difference {
        None if revision.change.revision == 1 => format!("{table}\nThis is the first revision\n"),
        None => format!("{table}\nChanges unknown: the previous revision is not available\n"),
        Some(difference) if difference.is_empty() => format!("{table}\nNo changes to the settings in the catalog\n"),
        Some(difference) => format!("{table}\n{difference}"),
    }
}

async fn roll_back(
    RollbackArgs {
        revision,
        dry_run,
        yes,
        request,
    }: &RollbackArgs,
) -> Result<(), CliError> {
    let etag = request.api.call(&GetCatalog {}).await?.read()?.etag;

    // The peer computes the difference, because this user may not see all values of the catalog.
    let get_revision = GetRevision {
        revision: revision.to_string(),
    };
    let earlier = request.api.call(&get_revision).await?.read_verbatim()?;
    let hint = "The peer may run an older version of Evenkeel. Update it.";
    let difference = earlier
        .rollback_difference
        .ok_or_else(|| CliError::new("The difference is unknown", hint))?;

    let text_change = describe_restored_text(&request.api, *revision).await;
    let warnings = earlier.rollback_warnings;
    let preview = format!(
        "{}{difference}{}",
        text_change.unwrap_or_default(),
        format_warnings(&warnings)
    );

    if *dry_run {
        return request.print(
            &json!({ "changed": false, "difference": difference, "warnings": warnings }),
            &preview,
        );
    }

    if !request.json {
        write!(io::stdout(), "{preview}")?;
    }
    if !difference.is_empty() && !yes {
        confirm(request, &confirmation_prompt(&difference))?;
    }

    let written = request
        .api
        .call_if_match(&RollBack { revision: *revision }, etag)
        .await?;
    request.print(
        &json!({ "difference": difference, "warnings": warnings, "written": written.json }),
        &written_text(&written.read()?),
    )
}

/// Returns the effect of a rollback on the stored text; `None` if it has none, or if this user cannot read the text.
async fn describe_restored_text(api: &ApiConnection, revision: u64) -> Option<String> {
    let current = fetch_text(api, None).await.ok()?.read_verbatim().ok()?;
    let current = current.stored_source()?;
    let restored = fetch_text(api, Some(revision)).await.ok()?.read_verbatim().ok()?;

    let Some(restored) = restored.stored_source() else {
        let warning = format!("Revision {revision} has no text, so this removes the stored text with its comments.");
        return Some(format_warnings(&[warning]));
    };
    let lines = catalog_text::changed_lines(current, restored);
    (!lines.is_empty()).then(|| printable_lines(&lines) + "\n")
}

/// Returns the question with which a command asks for confirmation before it changes the catalog.
pub(super) fn confirmation_prompt(difference: &CatalogDiff) -> String {
    let (add, change, remove) = difference.count_added_changed_removed();
    format!("{add} to add, {change} to change, {remove} to remove. Apply?")
}

/// Adds warnings to the JSON of a command, and returns them as text.
pub(super) fn add_warnings(result: &mut Value, warnings: &[String]) -> String {
    if let Some(list) = result["warnings"].as_array_mut() {
        list.extend(warnings.iter().map(|warning| Value::from(warning.as_str())));
    }
    format_warnings(warnings)
}

/// Formats the result of a change to the catalog.
pub(super) fn written_text(written: &WriteReceipt) -> String {
    let revision = describe_revision(written);
    let line = if written.changed {
        format!("Saved as catalog {revision}")
    } else {
        format!("No changes: the catalog stays at {revision}")
    };
    with_warnings(written, &line)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::tests::complete;
    use serde_json::json;

    #[test]
    fn the_first_revision_has_no_missing_predecessor() {
        for (revision, expected) in [
            (1, "\nThis is the first revision\n"),
            (7, "\nChanges unknown: the previous "),
        ] {
            let text = revision_text(complete(&json!({ "revision": revision, "difference": null })), false);
            assert!(text.contains(expected), "{text}");
        }
    }
}
