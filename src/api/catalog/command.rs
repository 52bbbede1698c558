//! `evenkeel catalog`: shows the catalog, its differences to a file and its history, and rolls it back.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use evenkeel_cluster::catalog::{CatalogDiff, Etag, WriteReceipt, site_checks};
use evenkeel_core::settings::CatalogLevel;
use serde_json::{Value, json};

use super::{
    CatalogRequest, ChangeResponse, DiffCatalog, DiffResponse, GetCatalog, GetRevision, ListRevisions, PutCatalog,
    RevisionResponse, RollBack,
};
use crate::api::client::{
    CliError, Column, RequestArgs, confirm, describe_revision, format_list, format_table, format_warnings,
    with_warnings,
};
use crate::api::health::GetDetailedHealth;
use crate::api::settings::rollout::PeerSurvey;
use crate::config::{self, CatalogSections, SitePlaces, SkippedSection};

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum CatalogCommand {
    /// Print the catalog as JSON or TOML, without runtime state such as drains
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
    #[command(flatten)]
    request: RequestArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct DiffArgs {
    /// Settings file, or a file with only the catalog sections; - reads the standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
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
        CatalogCommand::Show(ShowArgs { toml: true, request }) => show_as_toml(request).await,
        CatalogCommand::Show(ShowArgs { request, .. }) => show_as_json(request).await,
        CatalogCommand::Diff(DiffArgs { file, request }) => show_difference(file, request).await,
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

/// Prints what applying a settings file would change in the catalog.
async fn show_difference(file: &Path, request: &RequestArgs) -> Result<(), CliError> {
    let PreparedFile { body, sites, .. } = prepare_file(file, request).await?;
    let difference = request
        .api
        .call(&DiffCatalog { body })
        .await?
        .read_verbatim()?
        .difference;
    let summary = if difference.is_empty() { "No differences\n" } else { "" };
    request.print(&json!(difference), &(difference_text(&difference, &sites) + summary))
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
    request.print_reply(&reply, |revision| {
        revision_text(RevisionResponse { difference, ..revision }, color)
    })
}

const REVISION_COLUMNS: [Column<ChangeResponse>; 5] = [
    (">REVISION", |revision| revision.revision.to_string()),
    ("TIME", |revision| revision.at.to_string()),
    ("BY", |revision| revision.by.to_string()),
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

    if *dry_run {
        return request.print(
            &json!({ "changed": false, "difference": difference }),
            &difference.to_string(),
        );
    }

    if !request.json {
        write!(io::stdout(), "{difference}")?;
    }
    if !difference.is_empty() && !yes {
        confirm(request, &confirmation_prompt(&difference))?;
    }

    let written = request
        .api
        .call_if_match(&RollBack { revision: *revision }, etag)
        .await?;
    request.print(
        &json!({ "difference": difference, "written": written.json }),
        &written_text(&written.read()?),
    )
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Applies [[site]], [[pool]], [[region]], [[server]], [[route]], [[certificate]], [[shared.*]], [acme], [failover] and \
[alerts]. What the file does not contain is deleted. Drained nodes stay drained unless they are renamed. If somebody \
else changes the catalog before you confirm, nothing is applied.
With shared settings, it first shows whether each peer could use them. Afterwards, the peers try busy ports again, \
also if nothing has changed.")]
pub(crate) struct ApplyArgs {
    /// Settings file, or a file with only the catalog sections; - reads the standard input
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

/// Runs `evenkeel apply`: shows how a file differs from the catalog, asks for confirmation, and replaces the catalog.
pub(crate) async fn apply(
    ApplyArgs {
        file,
        yes,
        dry_run,
        request,
    }: &ApplyArgs,
) -> Result<(), CliError> {
    let PreparedFile {
        body,
        sites,
        etag,
        mut warnings,
    } = prepare_file(file, request).await?;
    let diff = DiffCatalog { body };
    let DiffResponse {
        difference,
        warnings: warnings_of_peer,
    } = request.api.call(&diff).await?.read_verbatim()?;
    warnings.extend(warnings_of_peer);

    let mut result = json!({ "changed": false, "difference": difference, "warnings": warnings });
    let mut preview = difference_text(&difference, &sites) + &sites.reword(&format_warnings(&warnings));
    let survey = PeerSurvey::check(&request.api, &diff.body.desired).await;
    preview += &survey.add_to(&mut result, "peers");

    if difference.is_empty() {
        preview += "No changes: the catalog matches the file\n";
    }
    if *dry_run {
        return request.print(&result, &preview);
    }
    if difference.is_empty() {
        // Applying the same file again is the way to open a shared port that was busy.
        let retried = survey.retry(&request.api, true).await;
        preview += &retried.add_to(&mut result, "peers_after");
        return request.print(&result, &preview);
    }

    if !request.json {
        write!(io::stdout(), "{preview}")?;
    }
    if !yes {
        confirm(request, &confirmation_prompt(&difference))?;
    }

    let reply = request.api.call_if_match(&PutCatalog { body: diff.body }, etag).await?;
    let mut written = reply.read_verbatim()?;
    // Warnings from the preview are not printed a second time.
    written.warnings.retain(|warning| !warnings.contains(warning));
    result["changed"] = true.into();
    result["written"] = reply.json;

    let retried = survey.retry(&request.api, written.applied).await;
    let text = sites.reword(&written_text(&written)) + &retried.add_to(&mut result, "peers_after");
    request.print(&result, &text)
}

/// Formats the difference to a file, with the lines of its sites.
fn difference_text(difference: &CatalogDiff, sites: &SitePlaces) -> String {
    let place = |site: &str| {
        format!(
            " ({})",
            sites.origin(site).map_or("removed".to_owned(), ToString::to_string)
        )
    };
    let mut text = String::new();
    // Writing to a string cannot fail.
    let _ = difference.write_with_places(&mut text, place);
    text
}

/// The catalog of a file, as the cluster can take it.
struct PreparedFile {
    body: CatalogRequest,
    sites: SitePlaces,
    /// The ETag of the catalog that it would replace.
    etag: Option<Etag>,
    warnings: Vec<String>,
}

/// Reads the catalog sections of a settings file, and fits its sites to the versions of the peers.
async fn prepare_file(file: &Path, request: &RequestArgs) -> Result<PreparedFile, CliError> {
    let CatalogSections {
        mut desired,
        sites,
        skipped,
    } = config::read_catalog_sections(file).map_err(|error| CliError::Settings(error.to_string()))?;
    let stored = request.api.call(&GetCatalog {}).await?.read()?;

    let mut warnings = describe_skipped(&skipped, request).await;
    if stored.level.is_none_or(|level| level < CatalogLevel::V0_3) {
        warnings.extend(site_checks::leave_out_new_keys(&mut desired, &stored.desired));
    }
    warnings.extend(site_checks::describe_changed_checks(&desired, &stored.desired));

    Ok(PreparedFile {
        body: CatalogRequest::new(desired),
        sites,
        etag: stored.etag,
        warnings,
    })
}

/// Returns the warnings about sections of a file that are not applied.
async fn describe_skipped(skipped: &[SkippedSection], request: &RequestArgs) -> Vec<String> {
    // If the peer does not name its listeners, each one gets a warning, and the catalog is still applied.
    let mut open_listeners = Vec::new();
    if skipped.iter().any(|section| section.unless_listener.is_some())
        && let Ok(reply) = request.api.call(&GetDetailedHealth {}).await
        && let Ok(health) = reply.read()
    {
        open_listeners = health.listeners;
    }

    let is_open = |name: &str| open_listeners.iter().any(|listener| listener.name.as_str() == name);
    let missing = skipped
        .iter()
        .filter(|section| !section.unless_listener.as_deref().is_some_and(is_open));
    missing.map(|section| section.warning.to_string()).collect()
}

/// Returns the question with which a command asks for confirmation before it changes the catalog.
fn confirmation_prompt(difference: &CatalogDiff) -> String {
    let (add, change, remove) = difference.count_added_changed_removed();
    format!("{add} to add, {change} to change, {remove} to remove. Apply?")
}

/// Formats the result of a change to the catalog.
fn written_text(written: &WriteReceipt) -> String {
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
