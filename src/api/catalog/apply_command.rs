//! `evenkeel apply` and `evenkeel catalog diff`: compare a file with the catalog, and replace the catalog by it.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use evenkeel_cluster::catalog::{
    CatalogDiff, Etag, JsonObject, TEXT_BYTES_MAX, TEXT_NOT_STORED, WriteReceipt, limit_counts, site_checks,
};
use evenkeel_core::settings::CatalogLevel;
use serde_json::{Value, json};

use super::command::{add_warnings, confirmation_prompt, fetch_text, find_text_warning, written_text};
use super::new_nodes::check_new_nodes;
use super::remote_access::describe_lockouts;
use super::text::TextResponse;
use super::text_losses::{describe_dropped_comments, describe_expanded_sites};
use super::{CatalogRequest, DiffCatalog, GetCatalog, PutCatalog};
use crate::api::client::{ApiConnection, CliError, RequestArgs, confirm, describe_revision, format_warnings};
use crate::api::health::GetDetailedHealth;
use crate::api::settings::rollout::PeerSurvey;
use crate::config::{self, CatalogSections, SitePlaces, SkippedSection, catalog_text};

/// Exit code of `catalog diff --exit-code` for a file that differs. Errors have 1 and 64.
const DIFFERS: u8 = 2;
const NO_CHANGES: &str = "No changes: the catalog matches the file\n";

#[derive(Clone, Debug, Args)]
pub(crate) struct DiffArgs {
    /// Settings file, or a file with only the catalog sections; - reads the standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Exit with 2 if the catalog differs from the file; comments and layout do not count
    #[arg(long)]
    exit_code: bool,
    #[command(flatten)]
    request: RequestArgs,
}

/// Runs `evenkeel catalog diff`: prints what applying a file would change in the catalog.
pub(super) async fn show_difference(args: &DiffArgs) -> Result<(), CliError> {
    let request = &args.request;
    let file = prepare_file(&args.file, request).await?;
    let body = CatalogRequest::new(file.desired);
    let difference = request
        .api
        .call(&DiffCatalog { body })
        .await?
        .read_verbatim()?
        .difference;

    let summary = if difference.is_empty() { "No differences\n" } else { "" };
    let printed = request.print(
        &json!(difference),
        &(difference_text(&difference, &file.sites) + summary),
    );

    // A closed pipe counts as success, which must not hide the difference.
    if args.exit_code && !difference.is_empty() {
        return Err(CliError::Reported(DIFFERS));
    }
    printed
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Applies [[site]], [[pool]], [[region]], [[server]], [[route]], [[certificate]], [[shared.*]], [acme], [failover] and \
[alerts]. What the file does not contain is deleted. Drained nodes stay drained unless they are renamed. If somebody \
else changes the catalog before you confirm, nothing is applied.
The cluster stores these sections with their comments, for `evenkeel edit`. If only comments or layout differ, they \
are stored without a question.
With shared settings, it first shows whether each peer could use them, and fails if none could. Afterwards, the \
peers try busy ports again, also if nothing has changed.")]
pub(crate) struct ApplyArgs {
    /// Settings file, or a file with only the catalog sections; - reads the standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// Apply shared settings even if no peer can use them yet
    #[arg(long)]
    force: bool,
    /// Show the difference and change nothing
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    #[command(flatten)]
    request: RequestArgs,
}

/// Runs `evenkeel apply`: shows how a file differs from the catalog, asks for confirmation, and replaces the catalog.
pub(crate) async fn apply(args: &ApplyArgs) -> Result<(), CliError> {
    let request = &args.request;
    let mut file = prepare_file(&args.file, request).await?;
    let body = CatalogRequest::new(file.desired.clone());
    let mut compared = request.api.call(&DiffCatalog { body }).await?.read_verbatim()?;
    let difference = compared.difference;
    file.warnings.extend(compared.warnings);

    // Other roles than admin get no text.
    let stored = fetch_text(&request.api, None)
        .await
        .and_then(|reply| reply.read_verbatim());
    let stored_text = stored.as_ref().ok().and_then(TextResponse::stored_source);
    if let Some(stored_text) = stored_text {
        file.spare_short_form(stored_text, &difference);
        if let Some(text) = &file.text {
            let dropped = describe_dropped_comments(&request.api, stored_text, text).await;
            compared.undoes.extend(dropped);
        }
    }

    let mut result = json!({
        "changed": false,
        "source_changed": false,
        "difference": difference,
        "warnings": file.warnings,
        "undoes": compared.undoes,
    });
    let mut preview = difference_text(&difference, &file.sites) + &file.sites.reword(&format_warnings(&file.warnings));
    let survey = PeerSurvey::check(&request.api, &file.desired).await;
    preview += &survey.add_to(&mut result, "peers");
    preview += &format_warnings(&compared.undoes);

    if !args.force
        && !difference.is_empty()
        && let Err(error) = survey.require_usable(&file.desired, &file.replaced)
    {
        request.print(&result, &preview)?;
        return Err(error);
    }

    if args.dry_run {
        if difference.is_empty() {
            if stored.is_ok_and(|stored| file.has_other_text_than(&stored)) {
                preview += "Only comments or layout differ. `apply` would store the text of the file.\n";
            }
            preview += NO_CHANGES;
        }
        return request.print(&result, &preview);
    }
    if difference.is_empty() {
        preview += &apply_only_text(&request.api, &file, stored, &mut result).await;
        preview += NO_CHANGES;

        // Applying the same file again is the way to open a shared port that was busy.
        let retried = survey.retry(&request.api, true).await;
        preview += &retried.add_to(&mut result, "peers_after");
        return request.print(&result, &preview);
    }

    if !request.json {
        write!(io::stdout(), "{preview}")?;
    }
    if !args.yes {
        confirm(request, &confirmation_prompt(&difference))?;
    }

    let written = write_catalog(&request.api, &file, stored_text, &mut result).await?;
    let mut text = check_new_nodes(&request.api, &difference, &mut result).await;
    text += &file.sites.reword(&written_text(&written));

    let retried = survey.retry(&request.api, written.applied).await;
    text += &retried.add_to(&mut result, "peers_after");
    request.print(&result, &text)
}

/// Replaces the catalog, and records that in `result`. The receipt has only the warnings that the preview lacked.
async fn write_catalog(
    api: &ApiConnection,
    file: &PreparedFile,
    previous_text: Option<&str>,
    result: &mut Value,
) -> Result<WriteReceipt, CliError> {
    let reply = api.call_if_match(&file.to_operation(), file.etag).await?;
    let mut written = reply.read_verbatim()?;
    written.warnings.retain(|warning| !file.warnings.contains(warning));

    let stored_text = match find_text_warning(&written) {
        None => file.text.as_deref(),
        Some(_) => None,
    };
    result["changed"] = true.into();
    result["source_changed"] = (stored_text != previous_text).into();
    result["written"] = reply.json;
    Ok(written)
}

/// Stores the text of a file that matches the catalog, records that in `result`, and returns the output. The catalog is
/// already as the user wants it, so a failure is only a warning.
async fn apply_only_text(
    api: &ApiConnection,
    file: &PreparedFile,
    stored: Result<TextResponse, CliError>,
    result: &mut Value,
) -> String {
    let written = match write_changed_text(api, file, stored).await {
        Ok(Some(written)) => written,
        Ok(None) => return String::new(),
        Err(error) => return add_warnings(result, &[format!("{TEXT_NOT_STORED}: {error}")]),
    };

    result["source_changed"] = written.changed.into();
    match find_text_warning(&written) {
        Some(warning) => add_warnings(result, std::slice::from_ref(warning)),
        None if written.changed => format!(
            "Stored the text of the file in {}. `evenkeel catalog history {}` shows the lines that it replaces.\n",
            describe_revision(&written),
            written.revision
        ),
        None => String::new(),
    }
}

/// Writes the catalog if the file has another text than the cluster.
async fn write_changed_text(
    api: &ApiConnection,
    file: &PreparedFile,
    stored: Result<TextResponse, CliError>,
) -> Result<Option<WriteReceipt>, CliError> {
    if file.text.is_none() {
        return Ok(None);
    }
    let stored = stored?;
    if !file.has_other_text_than(&stored) {
        return Ok(None);
    }

    // Without an ETag, this unconfirmed write could replace a catalog that the peer has not received yet.
    if file.etag.is_none() {
        return Err(CliError::new(
            "the peer has no committed catalog; apply the file again when it has a leader",
            "",
        ));
    }

    let reply = api.call_if_match(&file.to_operation(), file.etag).await?;
    reply.read_verbatim().map(Some)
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
    desired: JsonObject,
    /// The catalog's sections as they are written; `None` if they are not to be stored.
    text: Option<String>,
    sites: SitePlaces,
    /// The catalog that it would replace.
    replaced: JsonObject,
    /// The ETag of that catalog.
    etag: Option<Etag>,
    warnings: Vec<String>,
}

impl PreparedFile {
    fn has_other_text_than(&self, stored: &TextResponse) -> bool {
        self.text
            .as_ref()
            .is_some_and(|text| *text != catalog_text::extract(&stored.source))
    }

    /// Warns if the file would replace each `[[site]]` of the stored text by its long form, as the output of
    /// `catalog show --toml` does. If the file changes nothing else, the stored text stays.
    fn spare_short_form(&mut self, stored_text: &str, difference: &CatalogDiff) {
        let Some(cause) = describe_expanded_sites(stored_text, &self.desired, &self.sites) else {
            return;
        };

        if difference.is_empty() {
            self.text = None;
            self.warnings.push(format!("The stored text stays, because {cause}."));
        } else {
            self.warnings.push(format!(
                "The stored text loses [[site]] sections, because {cause}. To keep them, use `evenkeel edit`."
            ));
        }
    }

    fn to_operation(&self) -> PutCatalog {
        let body = CatalogRequest::new(self.desired.clone()).with_text(self.text.clone());
        PutCatalog { body }
    }
}

/// Reads the catalog sections of a settings file.
async fn prepare_file(file: &Path, request: &RequestArgs) -> Result<PreparedFile, CliError> {
    let CatalogSections {
        mut desired,
        sites,
        skipped,
        text,
        ..
    } = config::read_catalog_sections(file).map_err(|error| CliError::Settings(error.to_string()))?;
    let stored = request.api.call(&GetCatalog {}).await?.read()?;

    let mut warnings = describe_skipped(&skipped, request).await;
    // Unlike other writes, a file also gives the default to the limits that are stored without it.
    let level = stored.level.unwrap_or(CatalogLevel::V0_3);
    limit_counts::complete_catalog(&mut desired, &JsonObject::new(), level);
    warnings.extend(site_checks::describe_changed_checks(&desired, &stored.desired));
    warnings.extend(describe_lockouts(&stored.desired, &desired));

    let text = if text.len() > TEXT_BYTES_MAX {
        warnings.push(format!(
            "{TEXT_NOT_STORED}: it is larger than {} MiB; keep the file",
            TEXT_BYTES_MAX >> 20
        ));
        None
    } else {
        Some(text)
    };

    Ok(PreparedFile {
        desired,
        text,
        sites,
        replaced: stored.desired,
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
